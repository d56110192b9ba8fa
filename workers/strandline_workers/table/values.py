"""Decodes the values of a topic for a Table's writer, although their schemas may change at any time.

An export to a file chooses one type before its first row. A table cannot do that, because it follows the topic
indefinitely. So the records of each schema are decoded to that schema's own type, and are returned as a *group*: the
numbers of the rows, with their values and errors. The converter then extends the table for each group.

The spec selects one of three ways to decode: with the schemas in a registry, as JSON with declared columns, or in a
plain format. A *shape* is the decoder's description of the type that it should produce.

A record that cannot be decoded becomes a row with an error, and stays that way in the table. If the registry is at
fault and not the record, the decoder therefore raises an exception, so that the writer retries later.
"""

import functools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from strandline_client.errors import CommandError
from strandline_client.schemas.codec import schema_id_of
from strandline_client.schemas.columnar import json_unknown, shapes
from strandline_client.schemas.columnar.catalog import Catalog, Rejected, SchemaRows
from strandline_client.schemas.columnar.client import ColumnWorker, UnusableSchemaError
from strandline_client.schemas.columnar.json_values import shape_of
from strandline_client.schemas.columnar.model import DecodedColumn, Leniency
from strandline_client.schemas.columnar.plain import decode_plain
from strandline_client.schemas.columnar.shapes import Record, Scalar, Shape, Union
from strandline_client.schemas.model import JSON, PROTOBUF, LimitError, Schema, SchemaError
from strandline_client.schemas.registry import Registry
from strandline_client.schemas.registry_settings import open_registry
from strandline_cluster.model import column_types
from strandline_cluster.model.table import TableReason, TableSpec
from strandline_workers.table import json_columns
from strandline_workers.table.column_notes import Column
from strandline_workers.table.errors import ProblemError

_MAX_CACHED_SHAPES: Final = 1_000
_MAX_INDEX_BYTES: Final = 256
"""The indexes that select a Protobuf message are within this many bytes, because protoc limits nesting."""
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


class ValueGroup(NamedTuple):
    """The decoded values of the rows that have one type."""

    rows: pa.Array
    """The positions of the rows in the column, in ascending order."""
    result: DecodedColumn
    shape: Shape = shapes.NULL
    schema_id: int | None = None
    type_names: pa.Array | None = None
    """For each row, the full name of its Avro record or Protobuf message, or the name of its JSON Schema."""
    json_source: SchemaRows | None = None
    """The undecoded records, if their shape comes from a JSON Schema, and so depends on the table's columns."""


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
        self._worker = ColumnWorker(Leniency(spec.values.ignore_unknown_fields, cuts_nanoseconds=True))
        self._catalog: Catalog | None = None
        """The schemas that were looked up in the registry. This is unrelated to the Iceberg catalog."""
        self._shapes_of = functools.lru_cache(_MAX_CACHED_SHAPES)(self._find_shapes)
        self._declared_by = functools.lru_cache(_MAX_CACHED_SHAPES)(self._worker.declared_json)
        self._name_of = functools.lru_cache(_MAX_CACHED_SHAPES)(self._worker.json_name)

    def close(self) -> None:
        """Stop the worker process."""
        self._worker.stop()

    def decode(self, column: pa.Array, destination: Column) -> list[ValueGroup]:
        """Return groups of rows, each with its own type. A tombstone may be in no group. Raises ProblemError.

        `destination` is the table's column `value`.
        """
        with _as_problem():
            if self._values.format is None:
                return list(self._decode_registered(column, destination))
            if self._declared is None:
                result = decode_plain(column, self._values.format)
                shape = Scalar(self._values.format, result.values.type)
                return [ValueGroup(pa.arange(0, len(column)), result, shape)]
            rows = pc.indices_nonzero(column.is_valid())
            return [ValueGroup(rows, self._decode_json(column.drop_null(), self._declared), self._declared)]

    def adapt(self, group: ValueGroup, destination: Column) -> ValueGroup:
        """Decode a group again if an earlier group has added a column that needs another shape. Raises ProblemError."""
        source = group.json_source
        with _as_problem():
            if source is None or self._json_shape(source.schema, destination) == group.shape:
                return group
            return self._decode_type(source, None, destination)

    def _decode_json(self, data: pa.Array, shape: Shape) -> DecodedColumn:
        if not len(data):
            return DecodedColumn.without_errors(pa.nulls(0, shapes.arrow_type(shape)))
        values, errors = _within_limits(data, lambda part: self._worker.decode_json(part, shape, shape))
        # Declaring only the unknown field in the spec would replace all the types of a registered schema.
        where = "the producer's schema" if self._declared is None else "spec.values.columns"
        advice = f"declare it in {where}, or set spec.values.ignoreUnknownFields"
        return DecodedColumn(values, pc.replace_substring(errors, json_unknown.ADVICE, advice))

    # -- with a registry ---------------------------------------------------------------------------------------------

    def _decode_registered(self, column: pa.Array, destination: Column) -> Iterator[ValueGroup]:
        by_schema, rejected = self._group_by_schema(column, is_first=destination.type is None)
        yield ValueGroup(rejected.rows, DecodedColumn(pa.nulls(len(rejected.rows)), rejected.reasons))
        for source in by_schema:
            for message, records in self._group_by_message(source).items():
                yield self._decode_type(records, message, destination)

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

        `has_known_ids` is whether the registry knew the schema of any record. `is_first` says that the table has no
        decoded value yet.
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

    def _group_by_message(self, source: SchemaRows) -> dict[str | None, SchemaRows]:
        """Split the rows of one schema by their Protobuf messages. None stands for the first or only type."""
        schema, rows, data = source
        # Most producers write only the first message, whose indexes are a single zero.
        if schema.type != PROTOBUF or pc.all(pc.starts_with(data, "\0")).as_py():
            return {None: source}
        try:
            names = self._worker.message_of_each(schema, pc.binary_slice(data, 0, _MAX_INDEX_BYTES))
        except UnusableSchemaError:
            return {None: source}  # `_decode_type` reports the schema in each row.
        groups = {}
        for name in names.unique().to_pylist():
            is_member = names.is_null() if name is None else pc.equal(names, name)
            groups[name] = SchemaRows(schema, rows.filter(is_member), data.filter(is_member))
        return groups

    def _decode_type(self, source: SchemaRows, message: str | None, destination: Column) -> ValueGroup:
        """Decode records that have the same schema and message."""
        try:
            if source.schema.type == JSON:
                group = self._decode_json_schema(source, destination)
            else:
                group = self._decode_binary(source, message)
        except (UnusableSchemaError, LimitError) as error:
            group = ValueGroup(source.rows, DecodedColumn.failed(len(source.rows), pa.null(), str(error)))
        values, errors = group.result
        errors = pc.binary_join_element_wise(f"schema {source.schema.id} cannot decode it", errors, ": ")
        return group._replace(result=DecodedColumn(values, errors), schema_id=source.schema.id)

    def _decode_json_schema(self, source: SchemaRows, destination: Column) -> ValueGroup:
        shape = self._declared or self._json_shape(source.schema, destination)
        return ValueGroup(
            source.rows,
            self._decode_json(source.data, shape),
            shape,
            type_names=pa.repeat(pa.scalar(self._name_of(source.schema), pa.string()), len(source.rows)),
            json_source=source if self._declared is None else None,
        )

    def _json_shape(self, schema: Schema, destination: Column) -> Shape:
        # No sample is used, so that a column's type does not depend on the records that happen to come first.
        declared = self._declared_by(schema)
        return json_columns.shape_for(destination, declared.complete, declared.explicit)

    def _decode_binary(self, source: SchemaRows, message: str | None) -> ValueGroup:
        """Decode Avro or Protobuf."""
        declared_shapes = self._shapes_of(source.schema, message)
        if not declared_shapes:
            raise UnusableSchemaError("it declares no message")
        shape = shapes.with_scalars(declared_shapes[0], _in_microseconds)
        result = _within_limits(source.data, lambda part: self._worker.decode(part, source.schema, shape))
        return ValueGroup(source.rows, result, shape, type_names=_type_names(result.values, shape))

    def _find_shapes(self, schema: Schema, message: str | None) -> list[Shape]:
        return self._worker.shapes(schema, [] if message is None else [message])


@contextmanager
def _as_problem() -> Iterator[None]:
    try:
        yield
    except (SchemaError, CommandError) as error:
        raise ProblemError(TableReason.REGISTRY_UNAVAILABLE, f"cannot decode the values: {error}") from None


def _in_microseconds(scalar: Scalar) -> Scalar:
    """Give a timestamp the only unit of Iceberg's format version 2."""
    is_timestamp = pa.types.is_timestamp(scalar.type)
    return Scalar(scalar.name, pa.timestamp("us", scalar.type.tz)) if is_timestamp else scalar


def _type_names(values: pa.Array, shape: Shape) -> pa.Array:
    """Return the full name of each value's record, and null for other values."""
    if isinstance(shape, Union):
        return pc.coalesce(*map(_type_names, values.flatten(), shape.fields.values(), strict=False))
    if not isinstance(shape, Record):
        return pa.nulls(len(values), pa.string())
    names = pa.repeat(shape.origin.full_name, len(values))
    return pc.if_else(values.is_valid(), names, None) if values.null_count else names


def _count_ids(column: pa.Array) -> int:
    """Return how many values begin like a schema id."""
    return sum(schema_id_of(head) is not None for head in pc.binary_slice(column, 0, 8).to_pylist())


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
