"""Decodes the values of a topic for a Table's writer, although their schemas may change at any time.

An export to a file chooses one type before its first row. A table cannot do that, because it follows the topic
indefinitely. So the records of each schema are decoded to that schema's own type, and are returned as a *group*: the
numbers of the rows, with their values and errors. The converter then extends the table for each group.

The spec selects one of three ways to decode: with the schemas in a registry, as JSON with declared columns, or in a
plain format. A *shape* is the decoder's description of the type that it should produce.

A record that cannot be decoded becomes a row with an error, and stays that way in the table. If the registry is at
fault and not the record, the decoder therefore raises an exception, so that the writer retries later.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import click
import pyarrow as pa
import pyarrow.compute as pc

from strandline_cli.schemas.codec import schema_id_of
from strandline_cli.schemas.columnar import field_names, shapes
from strandline_cli.schemas.columnar.catalog import Catalog, Rejected, SchemaRows
from strandline_cli.schemas.columnar.client import ColumnWorker, UnusableSchemaError
from strandline_cli.schemas.columnar.json_values import shape_of
from strandline_cli.schemas.columnar.model import DecodedColumn, Group
from strandline_cli.schemas.columnar.plain import decode_plain
from strandline_cli.schemas.columnar.shapes import Shape
from strandline_cli.schemas.model import JSON, PROTOBUF, LimitError, Schema, SchemaError
from strandline_cli.schemas.options import open_registry
from strandline_cli.schemas.registry import Registry
from strandline_cli.table.errors import ProblemError
from strandline_cluster.model import column_types
from strandline_cluster.model.table import TableReason, TableSpec

_MAX_CACHED_SHAPES: Final = 1_000
_DENIAL: Final = "the registry denies access"
"""The beginning of a row's error if the registry has denied the lookup of its schema."""
_PRIMITIVES: Final = {
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "float": pa.float32(),
    "double": pa.float64(),
    "string": pa.string(),
    "date": pa.date32(),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
    "json": pa.json_(),
}


def arrow_type(declared: column_types.ColumnType) -> pa.DataType:
    """Return the Arrow type of a declared column."""
    if isinstance(declared, column_types.Primitive):
        return _PRIMITIVES[declared.name]
    if isinstance(declared, column_types.Decimal):
        return pa.decimal128(declared.precision, declared.scale)
    if isinstance(declared, column_types.ListOf):
        return pa.list_(arrow_type(declared.element))
    if isinstance(declared, column_types.MapOf):
        return pa.map_(pa.string(), arrow_type(declared.value))
    return pa.struct([(column.name, arrow_type(column.type)) for column in declared.columns])


class ValueDecoder:
    """Decodes columns of record values. Its methods block.

    Schemas are applied in a worker process. The decoder starts that process and connects to the registry on first use.
    """

    def __init__(self, spec: TableSpec, registry_properties: Path | None) -> None:
        self._values = spec.values
        self._subject = f"{spec.topic}-value"
        self._registry_properties = registry_properties
        self._declared = None if spec.values.columns is None else shape_of(arrow_type(spec.values.columns))
        """The shape of `spec.values.columns`, or None if the spec declares no columns."""
        self._worker = ColumnWorker()
        self._catalog: Catalog | None = None
        """The schemas that were looked up in the registry. This is unrelated to the Iceberg catalog."""
        self._first_shapes: dict[int, Shape] = {}
        """The shape of each schema, by id. For a Protobuf schema with several messages, it is that of the first
        message."""

    def close(self) -> None:
        """Stop the worker process."""
        self._worker.stop()

    def decode(self, column: pa.Array, *, is_first: bool) -> list[Group]:
        """Return groups of rows, each with its own type. A tombstone may be in no group. Raises ProblemError.

        `is_first` says that the table has no decoded value yet.
        """
        try:
            if self._values.format is None:
                return list(self._decode_registered(column, is_first=is_first))
            if self._declared is None:
                all_rows = pa.arange(0, len(column))
                return [Group(all_rows, decode_plain(column, self._values.format))]
            rows = pc.indices_nonzero(column.is_valid())
            return [Group(rows, self._decode_json(column.drop_null(), self._declared))]
        except (SchemaError, click.ClickException) as error:
            raise ProblemError(
                TableReason.REGISTRY_UNAVAILABLE, f"cannot decode the values: {error}"
            ) from None

    def _decode_json(self, data: pa.Array, shape: Shape) -> DecodedColumn:
        if not len(data):
            return DecodedColumn.without_errors(pa.nulls(0, shapes.arrow_type(shape)))
        values, errors = _within_limits(data, lambda part: self._worker.decode_json(part, shape, shape))
        # The worker's error advises passing a schema, but a Table's user declares columns in the spec instead.
        advice = "declare it in spec.values.columns"
        return DecodedColumn(values, pc.replace_substring(errors, "pass a schema that has it", advice))

    # -- with a registry ---------------------------------------------------------------------------------------------

    def _decode_registered(self, column: pa.Array, *, is_first: bool) -> Iterator[Group]:
        by_schema, rejected = self._group_by_schema(column, is_first=is_first)
        yield Group(rejected.rows, DecodedColumn(pa.nulls(len(rejected.rows)), rejected.reasons))
        for schema, rows, data in by_schema:
            for positions, (values, errors) in self._decode_schema(schema, data):
                values = field_names.rename(values, field_names.with_distinct_names(values.type))
                errors = pc.binary_join_element_wise(f"schema {schema.id} cannot decode it", errors, ": ")
                yield Group(rows.take(positions), DecodedColumn(values, errors))

    def _group_by_schema(self, column: pa.Array, *, is_first: bool) -> tuple[list[SchemaRows], Rejected]:
        """Split the rows by their schemas. Raises SchemaError if the registry, and not the records, may be at fault."""
        if self._catalog is not None:
            by_schema, rejected = self._catalog.group(column)
            if not _count_ids(column.take(rejected.rows)):
                return by_schema, rejected
        # This is the first call, or some schema ids are unknown. A `Catalog` remembers failed lookups and limits their
        # number, but an id may have been registered since. A new `Catalog` looks the ids up again.
        assert self._values.registry_url is not None
        registry = open_registry(self._values.registry_url, self._registry_properties)
        self._catalog = Catalog(registry, self._subject)
        by_schema, rejected = self._catalog.group(column)
        if not self._catalog.versions:
            self._check_registry(registry, column, rejected, has_known_ids=bool(by_schema), is_first=is_first)
        return by_schema, rejected

    def _check_registry(
        self, registry: Registry, column: pa.Array, rejected: Rejected, *, has_known_ids: bool, is_first: bool
    ) -> None:
        """Raise SchemaError if a registry that lacks the subject is probably the wrong one, or denies access.

        The rejected records would otherwise be committed as errors, although they may be valid.

        `has_known_ids` is whether the registry knew the schema of any record. `is_first` is as in `decode`.
        """
        for reason in rejected.reasons.unique().to_pylist():
            if reason.startswith(_DENIAL):
                raise SchemaError(reason)
        unknown_id_count = _count_ids(column.take(rejected.rows))
        if has_known_ids or unknown_id_count == 0:
            return
        # Nothing was ever decoded, and most rejected records look as if they have a schema id. That suggests a wrong
        # URL.
        if is_first and unknown_id_count > len(rejected.rows) / 2:
            raise SchemaError(
                f"{registry.url} has neither {self._subject} nor the records' schemas; check the URL"
            )
        # The subject's absence proves nothing, because producers may name their subjects after the record types.
        if not is_first and registry.is_empty():
            raise SchemaError(
                f"{registry.url} has no schemas, although the table has decoded values; check the URL and any proxy, or "
                "restore the registry's schemas with their ids"
            )

    def _decode_schema(self, schema: Schema, data: pa.Array) -> list[Group]:
        """Decode the records of one schema. The groups' rows are positions in `data`."""
        positions = pa.arange(0, len(data))
        try:
            first = Group(positions, self._decode_as(schema, data, self._first_shape(schema)))
            return self._decode_other_messages(schema, data, first) if schema.type == PROTOBUF else [first]
        except (UnusableSchemaError, LimitError) as error:
            return [Group(positions, DecodedColumn.failed(len(data), pa.null(), str(error)))]

    def _decode_other_messages(self, schema: Schema, data: pa.Array, first: Group) -> list[Group]:
        """Decode the records that failed as the schema's first message. Each other message has its own type."""
        failed = data.filter(first.result.errors.is_valid())
        if len(failed) == 0:
            return [first]
        groups = []
        # The rows that have failed as the latest message are tried as the next one. At the end, they stay errors.
        latest = first
        for name in self._worker.message_names(schema, failed):
            has_failed = latest.result.errors.is_valid()
            if not has_failed.true_count:
                break
            groups.append(_select(latest, pc.invert(has_failed)))
            positions = latest.rows.filter(has_failed)
            shape = self._worker.shapes(schema, [name])[0]
            latest = Group(positions, self._decode_as(schema, data.take(positions), shape))
        return [*groups, latest]

    def _first_shape(self, schema: Schema) -> Shape:
        if schema.id not in self._first_shapes:
            if len(self._first_shapes) >= _MAX_CACHED_SHAPES:
                self._first_shapes.clear()
            self._first_shapes[schema.id] = self._find_first_shape(schema)
        return self._first_shapes[schema.id]

    def _find_first_shape(self, schema: Schema) -> Shape:
        if schema.type != JSON:
            declared_shapes = self._worker.shapes(schema, [])
            if not declared_shapes:
                raise UnusableSchemaError("it declares no message")
            return declared_shapes[0]
        if self._declared is not None:
            return self._declared
        # No sample is used, so that a column's type does not depend on the records that happen to come first.
        shape = self._worker.infer_json(pa.array([], pa.binary()), [schema])
        return shapes.JSON_TEXT if shape == shapes.NULL else shape

    def _decode_as(self, schema: Schema, data: pa.Array, shape: Shape) -> DecodedColumn:
        if schema.type == JSON:
            return self._decode_json(data, shape)
        return _within_limits(data, lambda part: self._worker.decode(part, schema, shape))


def _count_ids(column: pa.Array) -> int:
    """Return how many values begin like a schema id."""
    return sum(schema_id_of(head) is not None for head in pc.binary_slice(column, 0, 8).to_pylist())


def _select(group: Group, mask: pa.Array) -> Group:
    values, errors = group.result
    return Group(group.rows.filter(mask), DecodedColumn(values.filter(mask), errors.filter(mask)))


def _within_limits(data: pa.Array, decode: Callable[[pa.Array], DecodedColumn]) -> DecodedColumn:
    """Decode a column, and split it in halves for as long as it exceeds the worker's limits.

    Raises LimitError only if a single record exceeds them.
    """
    try:
        return decode(data)
    except LimitError:
        if len(data) == 1:
            raise
    middle = len(data) // 2
    return DecodedColumn.concatenate(
        [_within_limits(data[:middle], decode), _within_limits(data[middle:], decode)]
    )
