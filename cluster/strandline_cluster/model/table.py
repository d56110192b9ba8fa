"""The Table resource, which asks for the records of a topic to be copied continuously into an Apache Iceberg table.

A process called the *writer* consumes the topic, turns each record into a row, and commits the new rows at intervals. With
each commit it stores a *checkpoint* in the Iceberg table: the offsets up to which the table has the topic's records.
"Table" with a capital letter is the resource, and "table" is the Iceberg table.

The first half of this module parses the spec into a `TableSpec`. It checks every field itself, because a writer can also
run from a local manifest that no API server has validated. For example:

    spec:
      topic: orders
      table: shop.orders
      keys: {format: text}
      values:
        format: json
        columns: [{name: id, type: long}, {name: tags, type: list<string>}]
        onIncompatible: KeepRaw
      commitInterval: 10m
      acceptedLosses: [{partition: 0, firstOffset: 100, lastOffset: 199}]

The second half defines the `TableStatus` that the writer reports. If the writer cannot continue until the user acts, for
example because retention has deleted records that the table lacks, it *stalls* and reports a `TableReason`.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final, NamedTuple

from strandline_cluster.model.column_types import Column, Struct, parse_type, struct_of
from strandline_cluster.validation.quantity import parse_duration_ms

VALUE_FORMATS: Final = ("bytes", "text", "json")
KEY_FORMATS: Final = ("bytes", "text", "int", "long", "uuid")
DEFAULT_COMMIT_INTERVAL: Final = "10m"
MIN_COMMIT_INTERVAL_MS: Final = 1_000
MAX_COMMIT_INTERVAL_MS: Final = 3_600_000
MAX_COLUMNS: Final = 1_000
MAX_ACCEPTED_LOSSES: Final = 1_000
TABLE_PATTERN: Final = r"^[A-Za-z0-9_-]{1,128}(\.[A-Za-z0-9_-]{1,128}){1,7}$"
"""The name of an Iceberg table: one to seven levels of namespace and then the table's own name, separated by dots."""
_TOPIC_PATTERN: Final = r"[A-Za-z0-9._-]{1,249}"
# All fields of the spec. Only the operator reads `clusterRef`, `source`, `catalog` and `serviceAccount`, so this module
# accepts them without looking inside.
_FIELDS: Final = (
    "clusterRef",
    "source",
    "catalog",
    "serviceAccount",
    "topic",
    "table",
    "keys",
    "values",
    "commitInterval",
    "acceptedLosses",
)

# -- the spec -----------------------------------------------------------------------------------------------------------


class TableSpecError(ValueError):
    """The manifest is not a valid Table. The message names the field."""


class OnIncompatible(StrEnum):
    """What happens to records whose type the table's column cannot take."""

    STALL = "Stall"
    """The writer stops at the record until the user acts."""
    KEEP_RAW = "KeepRaw"
    """The record becomes a row with the reason in the column `error` and the original bytes in the column `raw`."""


class TableIdentity(NamedTuple):
    """The namespace and name of a Table resource. The namespace is empty if a local manifest has none.

    The writer records this identity in the Iceberg table, and stalls if the table has another one. A staging copy of a
    manifest can therefore not write to production's table by accident.
    """

    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.namespace}/{self.name}" if self.namespace else self.name

    @classmethod
    def from_manifest(cls, manifest: Mapping[str, Any]) -> TableIdentity:
        """Read the metadata of a Table. Raises TableSpecError."""
        metadata = manifest.get("metadata")
        if not isinstance(metadata, Mapping):
            raise TableSpecError("metadata: expected a mapping with `name`")
        namespace = _required_text("metadata", metadata, "namespace") if metadata.get("namespace") else ""
        return cls(namespace, _required_text("metadata", metadata, "name"))


class AcceptedLoss(NamedTuple):
    """A range of offsets that the user allows the table to lack.

    The writer stalls if records were removed from the topic before it could copy them. Its message names the range, and the
    user lets it continue by adding that range to `spec.acceptedLosses`. Both ends are included, as in the message.
    """

    partition: int
    first_offset: int
    last_offset: int


@dataclass(frozen=True)
class Values:
    """How to decode the values of the records."""

    format: str | None = "bytes"
    """One of `VALUE_FORMATS`, or None if the schema registry decodes them."""
    columns: Struct | None = None
    """The fields of JSON values, as the user declared them.

    With a schema registry they are optional, and replace the types that the registry gives for records with a JSON Schema.
    """
    registry_url: str | None = None
    registry_secret: str | None = None
    """The name of the Secret with the registry's credentials. Only the operator reads it."""
    on_incompatible: OnIncompatible = OnIncompatible.STALL
    ignore_unknown_fields: bool = False
    """Whether fields that neither `columns` nor the record's schema declares are dropped without an error."""
    spark_types: bool = False
    """Whether new columns get only types that Spark reads."""


@dataclass(frozen=True)
class TableSpec:
    """The fields of a Table that the writer uses."""

    topic: str
    table: str
    """The Iceberg table with its namespace, such as `shop.orders`."""
    values: Values = Values()
    key_format: str = "bytes"
    commit_interval_ms: int = parse_duration_ms(DEFAULT_COMMIT_INTERVAL)
    accepted_losses: tuple[AcceptedLoss, ...] = ()

    @property
    def group(self) -> str:
        """The consumer group in which the writer commits its offsets, so that monitoring tools can show its lag.

        The writer never reads these offsets. It resumes from the checkpoint in the table.
        """
        return f"{self.table}.table"

    @classmethod
    def from_manifest(cls, manifest: object) -> TableSpec:
        """Parse a whole Table object. Raises TableSpecError."""
        if not isinstance(manifest, Mapping) or manifest.get("kind") != "Table":
            raise TableSpecError("kind: expected a manifest with `kind: Table`")
        spec = _mapping("spec", manifest.get("spec"), _FIELDS)
        topic, table = _required_text("spec", spec, "topic"), _required_text("spec", spec, "table")
        if not re.fullmatch(_TOPIC_PATTERN, topic):
            raise TableSpecError("spec.topic: expected the name of one topic")
        if not re.fullmatch(TABLE_PATTERN, table):
            raise TableSpecError(
                "spec.table: expected NAMESPACE.NAME, such as shop.orders, with letters, digits, _ and -"
            )
        keys = _mapping("spec.keys", spec.get("keys"), ("format",))
        return cls(
            topic=topic,
            table=table,
            values=_parse_values(spec.get("values")),
            key_format=_optional_choice("spec.keys", keys, "format", KEY_FORMATS) or "bytes",
            commit_interval_ms=_commit_interval_ms(spec.get("commitInterval", DEFAULT_COMMIT_INTERVAL)),
            accepted_losses=tuple(_accepted_losses(spec)),
        )


def _mapping(path: str, value: object, known: tuple[str, ...]) -> Mapping[str, Any]:
    """Return `value` as a mapping that has only `known` fields. A missing value (None) counts as an empty mapping.

    Like the functions below, this raises TableSpecError. `path` is the value's place in the manifest, for the message.
    """
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise TableSpecError(f"{path}: expected a mapping; the fields are {', '.join(known)}")
    for name in value:
        if name not in known:
            raise TableSpecError(f"{path}.{name}: unknown field; the fields are {', '.join(known)}")
    return value


def _entries(
    path: str, value: object, known: tuple[str, ...], limit: int
) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the path and the fields of each mapping in a list of at most `limit`. A missing list counts as empty."""
    if value is None:
        return
    if not isinstance(value, list) or len(value) > limit:
        raise TableSpecError(f"{path}: expected a list of at most {limit} entries with {', '.join(known)}")
    for index, entry in enumerate(value):
        yield f"{path}[{index}]", _mapping(f"{path}[{index}]", entry, known)


def _required_text(path: str, fields: Mapping[str, Any], name: str) -> str:
    value = fields.get(name)
    if value is None:
        raise TableSpecError(f"{path}.{name}: this field is required")
    if not isinstance(value, str) or not value:
        raise TableSpecError(f"{path}.{name}: expected text; put a number in quotes")
    return value


def _required_number(path: str, fields: Mapping[str, Any], name: str) -> int:
    value = fields.get(name)
    if type(value) is not int or value < 0:
        raise TableSpecError(f"{path}.{name}: expected a number from 0 on, without quotes")
    return value


def _optional_choice(path: str, fields: Mapping[str, Any], name: str, choices: tuple[str, ...]) -> str | None:
    """Return a field that must be one of `choices`, or None if it is not set."""
    value: str | None = fields.get(name)
    if value is not None and value not in choices:
        raise TableSpecError(f"{path}.{name}: expected one of {', '.join(choices)}")
    return value


def _optional_flag(path: str, fields: Mapping[str, Any], name: str) -> bool:
    value = fields.get(name)
    if not isinstance(value, bool | None):
        raise TableSpecError(f"{path}.{name}: expected true or false, without quotes")
    return bool(value)


def _parse_values(value: object) -> Values:
    """Parse `spec.values`."""
    path = "spec.values"
    known = ("format", "columns", "schemaRegistry", "onIncompatible", "ignoreUnknownFields", "sparkTypes")
    fields = _mapping(path, value, known)
    return replace(
        _parse_decoding(path, fields),
        ignore_unknown_fields=_optional_flag(path, fields, "ignoreUnknownFields"),
        spark_types=_optional_flag(path, fields, "sparkTypes"),
    )


def _parse_decoding(path: str, fields: Mapping[str, Any]) -> Values:
    """Parse how the values are decoded, which is either by a fixed `format` or through a `schemaRegistry`."""
    format_name = _optional_choice(path, fields, "format", VALUE_FORMATS)
    columns = _parse_columns(fields.get("columns"))
    on_incompatible = OnIncompatible(
        _optional_choice(path, fields, "onIncompatible", tuple(OnIncompatible)) or OnIncompatible.STALL
    )
    if fields.get("schemaRegistry") is None:
        if format_name == "json" and columns is None:
            raise TableSpecError(
                f"{path}.columns: declare the JSON's fields, as in [{{name: id, type: long}}]"
            )
        if format_name != "json" and columns is not None:
            raise TableSpecError(f"{path}.columns: needs `format: json` or `schemaRegistry`")
        return Values(format_name or "bytes", columns, on_incompatible=on_incompatible)
    if format_name is not None:
        raise TableSpecError(f"{path}: set either `format` or `schemaRegistry`")
    return _parse_registry_values(fields["schemaRegistry"], columns, on_incompatible)


def _parse_registry_values(value: object, columns: Struct | None, on_incompatible: OnIncompatible) -> Values:
    path = "spec.values.schemaRegistry"
    registry = _mapping(path, value, ("url", "secretName"))
    url = _required_text(path, registry, "url")
    if not re.fullmatch(r"https?://[^\s@,?#]+", url):
        raise TableSpecError(f"{path}.url: expected one URL without a password, such as http://registry:8081")
    secret = _required_text(path, registry, "secretName") if "secretName" in registry else None
    return Values(
        format=None,
        columns=columns,
        registry_url=url,
        registry_secret=secret,
        on_incompatible=on_incompatible,
    )


def _parse_columns(value: object) -> Struct | None:
    """Parse `spec.values.columns`. Return None if no column is declared."""
    columns = []
    for path, entry in _entries("spec.values.columns", value, ("name", "type"), MAX_COLUMNS):
        name, text = _required_text(path, entry, "name"), _required_text(path, entry, "type")
        try:
            columns.append(Column(name, parse_type(text)))
        except ValueError as error:
            raise TableSpecError(f"{path}.type: {error}") from None
    try:
        return struct_of(columns) if columns else None
    except ValueError as error:
        raise TableSpecError(f"spec.values.columns: {error}") from None


def _commit_interval_ms(value: object) -> int:
    try:
        interval_ms = parse_duration_ms(str(value))
    except ValueError:
        interval_ms = 0  # The range check below reports it.
    if not MIN_COMMIT_INTERVAL_MS <= interval_ms <= MAX_COMMIT_INTERVAL_MS:
        raise TableSpecError("spec.commitInterval: expected a duration from 1s to 1h, such as 10m")
    return interval_ms


def _accepted_losses(spec: Mapping[str, Any]) -> Iterator[AcceptedLoss]:
    names = ("partition", "firstOffset", "lastOffset")
    entries = _entries("spec.acceptedLosses", spec.get("acceptedLosses"), names, MAX_ACCEPTED_LOSSES)
    for path, entry in entries:
        loss = AcceptedLoss(
            partition=_required_number(path, entry, "partition"),
            first_offset=_required_number(path, entry, "firstOffset"),
            last_offset=_required_number(path, entry, "lastOffset"),
        )
        if loss.last_offset < loss.first_offset:
            raise TableSpecError(f"{path}.lastOffset: must not be below firstOffset")
        yield loss


# -- the status ---------------------------------------------------------------------------------------------------------


class TableReason(StrEnum):
    """Why the writer makes no progress. It keeps checking, and continues as soon as the cause is gone."""

    # Stalls, which last until the user acts.
    RECORDS_LOST = "RecordsLost"
    """Records were removed from the topic before the writer copied them. See `AcceptedLoss`."""
    TOMBSTONES_MAY_BE_MISSING = "TombstonesMayBeMissing"
    """The writer fell further behind than `delete.retention.ms`, so compaction may have removed deletions of keys."""
    DIVERGED = "Diverged"
    """A restore or an unclean election removed or replaced records that the table already has."""
    TOPIC_RECREATED = "TopicRecreated"
    SCHEMA_INCOMPATIBLE = "SchemaIncompatible"
    FOREIGN_TABLE = "ForeignTable"
    """The table was not made for this writer: it has rows but no checkpoint, or another format version or partitioning."""
    OWNED_BY_ANOTHER_TABLE = "OwnedByAnotherTable"
    """A Table with another `TableIdentity` wrote the table."""
    CHECKPOINT_LOST = "CheckpointLost"
    """The table was replaced, or rolled back to a snapshot that has no checkpoint."""
    WAREHOUSE_NOT_ALLOWED = "WarehouseNotAllowed"
    """The table would be stored under the prefix of the cluster's tiered storage, or inside the writer's pod."""
    # The writer waits for another system.
    TOPIC_NOT_FOUND = "TopicNotFound"
    ACCESS_DENIED = "AccessDenied"
    SOURCE_UNAVAILABLE = "SourceUnavailable"
    CATALOG_UNAVAILABLE = "CatalogUnavailable"
    """The catalog or the table's storage fails, or rejects the settings."""
    REGISTRY_UNAVAILABLE = "RegistryUnavailable"

    @property
    def is_stall(self) -> bool:
        """Whether only the user can remove the cause."""
        return self not in _WAITS_FOR_ANOTHER_SYSTEM


_WAITS_FOR_ANOTHER_SYSTEM: Final = frozenset(
    {
        TableReason.TOPIC_NOT_FOUND,
        TableReason.ACCESS_DENIED,
        TableReason.SOURCE_UNAVAILABLE,
        TableReason.CATALOG_UNAVAILABLE,
        TableReason.REGISTRY_UNAVAILABLE,
    }
)


class TableProblem(NamedTuple):
    """A reason, and a message with the cause and the next step. The message has no credentials."""

    reason: TableReason
    message: str


class NoteReason(StrEnum):
    """What a user should know about a table, although the writer makes progress."""

    SNAPSHOT_GAP = "SnapshotGap"
    """A snapshot has expired before an older one, which makes expiry by some engines unsafe."""
    LONG_HISTORY = "LongHistory"
    """A tag, a branch or a retention policy keeps the writer from expiring many snapshots."""
    ROW_ERRORS = "RowErrors"
    """A recent commit had partial or failed rows."""
    COLUMN_WARNING = "ColumnWarning"
    """A column has an unexpected name, or a type that some engines reject."""


class TableNote(NamedTuple):
    """A reason, and a message with the cause and the next step. The message has no values of records."""

    reason: NoteReason
    message: str


class LastErrors(NamedTuple):
    """The most recent commit that had partial or failed rows."""

    committed_ms: int
    cause: str
    """The commonest cause in that commit, without the values of records."""


class OpenTransaction(NamedTuple):
    """The oldest open transaction of a partition. The table gets no later record of that partition until it ends."""

    partition: int
    first_offset: int


@dataclass(frozen=True)
class TableStatus:
    """The progress and the problems that a writer reports. A number is None while it is unknown."""

    lag: int | None = None
    """How many offsets lie between the table's checkpoint and the high watermarks.

    Records that the writer has read but not yet committed count too.
    """
    rows: int | None = None
    """The rows that the Table has committed since the table was created. Other engines may have deleted some."""
    error_rows: int | None = None
    """How many of `rows` have an error."""
    last_commit_ms: int | None = None
    """The wall-clock time of the last commit, or None before the first. It does not advance while the topic is idle."""
    open_transactions: tuple[OpenTransaction, ...] = ()
    problem: TableProblem | None = None
    """Why the writer makes no progress, or None if nothing stops it."""
    warning: str | None = None
    """A failure that does not stop the writer, such as a denied commit of the group's offsets."""
    notes: tuple[TableNote, ...] = ()
    partial_rows: int | None = None
    """How many of `error_rows` have every field that fits."""
    last_errors: LastErrors | None = None

    @property
    def failed_rows(self) -> int | None:
        """How many of `error_rows` have no value, because it could not be decoded."""
        if self.error_rows is None or self.partial_rows is None:
            return None
        return self.error_rows - self.partial_rows
