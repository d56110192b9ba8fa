"""A Table, which writes a topic to an Iceberg table: its spec, and the status that its writer reports.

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
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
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
"""At least one level of namespace, and the table's name."""
_TOPIC_PATTERN: Final = r"[A-Za-z0-9._-]{1,249}"
# `clusterRef`, `source` and `catalog` are for the operator.
_FIELDS: Final = (
    "clusterRef",
    "source",
    "catalog",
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
    KEEP_RAW = "KeepRaw"
    """They become rows with `error` and `raw`."""


class TableIdentity(NamedTuple):
    """The Table that may write an Iceberg table. The namespace is empty if a local manifest has none."""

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
        namespace = _text("metadata", metadata, "namespace") if metadata.get("namespace") else ""
        return cls(namespace, _text("metadata", metadata, "name"))


class AcceptedLoss(NamedTuple):
    """Offsets that the table may lack. Both ends are included, as in the message of the stall."""

    partition: int
    first_offset: int
    last_offset: int


@dataclass(frozen=True)
class Values:
    """How to decode the values of the records."""

    format: str | None = "bytes"
    """One of `VALUE_FORMATS`, or None if the schema registry decodes them."""
    columns: Struct | None = None
    """The fields of JSON values. With a registry, they replace the types of JSON Schema records."""
    registry_url: str | None = None
    registry_secret: str | None = None
    """The Secret with the registry's credentials, for the operator."""
    on_incompatible: OnIncompatible = OnIncompatible.STALL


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
        """The consumer group whose offsets show the table's progress. The writer never reads them."""
        return f"{self.table}.table"

    @classmethod
    def from_manifest(cls, manifest: object) -> TableSpec:
        """Parse a whole Table object. Raises TableSpecError."""
        if not isinstance(manifest, Mapping) or manifest.get("kind") != "Table":
            raise TableSpecError("kind: expected a manifest with `kind: Table`")
        spec = _mapping("spec", manifest.get("spec"), _FIELDS)
        topic, table = _text("spec", spec, "topic"), _text("spec", spec, "table")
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
            values=_values(spec.get("values")),
            key_format=_choice("spec.keys", keys, "format", KEY_FORMATS) or "bytes",
            commit_interval_ms=_commit_interval_ms(spec.get("commitInterval", DEFAULT_COMMIT_INTERVAL)),
            accepted_losses=tuple(_accepted_losses(spec)),
        )


def _mapping(path: str, value: object, known: tuple[str, ...]) -> Mapping[str, Any]:
    """Return the fields of an object, which may be missing."""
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
    """Yield the path and the fields of each object in a list, which may be missing."""
    if value is None:
        return
    if not isinstance(value, list) or len(value) > limit:
        raise TableSpecError(f"{path}: expected a list of at most {limit} entries with {', '.join(known)}")
    for index, entry in enumerate(value):
        yield f"{path}[{index}]", _mapping(f"{path}[{index}]", entry, known)


def _text(path: str, fields: Mapping[str, Any], name: str) -> str:
    value = fields.get(name)
    if value is None:
        raise TableSpecError(f"{path}.{name}: this field is required")
    if not isinstance(value, str) or not value:
        raise TableSpecError(f"{path}.{name}: expected text; put a number in quotes")
    return value


def _number(path: str, fields: Mapping[str, Any], name: str) -> int:
    value = fields.get(name)
    if type(value) is not int or value < 0:
        raise TableSpecError(f"{path}.{name}: expected a number from 0 on, without quotes")
    return value


def _choice(path: str, fields: Mapping[str, Any], name: str, choices: tuple[str, ...]) -> str | None:
    value: str | None = fields.get(name)
    if value is not None and value not in choices:
        raise TableSpecError(f"{path}.{name}: expected one of {', '.join(choices)}")
    return value


def _values(value: object) -> Values:
    path = "spec.values"
    fields = _mapping(path, value, ("format", "columns", "schemaRegistry", "onIncompatible"))
    format_name = _choice(path, fields, "format", VALUE_FORMATS)
    columns = _columns(fields.get("columns"))
    on_incompatible = OnIncompatible(
        _choice(path, fields, "onIncompatible", tuple(OnIncompatible)) or OnIncompatible.STALL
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
    return _registry_values(fields["schemaRegistry"], columns, on_incompatible)


def _registry_values(value: object, columns: Struct | None, on_incompatible: OnIncompatible) -> Values:
    path = "spec.values.schemaRegistry"
    registry = _mapping(path, value, ("url", "secretName"))
    url = _text(path, registry, "url")
    if not re.fullmatch(r"https?://[^\s@,?#]+", url):
        raise TableSpecError(f"{path}.url: expected one URL without a password, such as http://registry:8081")
    secret = _text(path, registry, "secretName") if "secretName" in registry else None
    return Values(
        format=None,
        columns=columns,
        registry_url=url,
        registry_secret=secret,
        on_incompatible=on_incompatible,
    )


def _columns(value: object) -> Struct | None:
    columns = []
    for path, entry in _entries("spec.values.columns", value, ("name", "type"), MAX_COLUMNS):
        name, text = _text(path, entry, "name"), _text(path, entry, "type")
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
            partition=_number(path, entry, "partition"),
            first_offset=_number(path, entry, "firstOffset"),
            last_offset=_number(path, entry, "lastOffset"),
        )
        if loss.last_offset < loss.first_offset:
            raise TableSpecError(f"{path}.lastOffset: must not be below firstOffset")
        yield loss


# -- the status ---------------------------------------------------------------------------------------------------------


class TableReason(StrEnum):
    """Why the writer makes no progress. It keeps checking, and continues as soon as the cause is gone."""

    # Stalls, which last until the user acts.
    RECORDS_LOST = "RecordsLost"
    TOMBSTONES_MAY_BE_MISSING = "TombstonesMayBeMissing"
    DIVERGED = "Diverged"
    TOPIC_RECREATED = "TopicRecreated"
    SCHEMA_INCOMPATIBLE = "SchemaIncompatible"
    FOREIGN_TABLE = "ForeignTable"
    """The table has rows without a checkpoint, or another format version or partitioning."""
    OWNED_BY_ANOTHER_TABLE = "OwnedByAnotherTable"
    CHECKPOINT_LOST = "CheckpointLost"
    WAREHOUSE_NOT_ALLOWED = "WarehouseNotAllowed"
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
        return self not in _WAITS


_WAITS: Final = frozenset(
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


class OpenTransaction(NamedTuple):
    """The oldest open transaction of a partition. The table gets no later record of that partition until it ends."""

    partition: int
    first_offset: int


@dataclass(frozen=True)
class TableStatus:
    """What a writer reports. None means unknown."""

    lag: int | None = None
    """The offsets between the table's checkpoint and the high watermarks, including those that await the next commit."""
    rows: int | None = None
    """The rows that the Table has committed since the table was created. Other engines may have deleted some."""
    error_rows: int | None = None
    """How many of `rows` have an error."""
    last_commit_ms: int | None = None
    """Also None before the first commit. It does not advance while the topic is idle."""
    open_transactions: tuple[OpenTransaction, ...] = ()
    problem: TableProblem | None = None
    warning: str | None = None
    """A failure that does not stop the writer, such as a denied commit of the group's offsets."""
