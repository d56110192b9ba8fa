"""Decodes a column of Avro records into an Arrow array. It runs in the worker process.

The library fastavro reads one record at a time into Python objects, and `pyarrow.array` turns them into an array.
Native decoders would be faster, but those that exist mix up the fields of neighbouring records after a bad one, or lack
logical types.

Converting every value in Python would be slow. So fastavro gets a rewritten schema, which describes the same bytes but
makes it return what pyarrow needs:

- Dates and times lose their logical type, so they are read as plain numbers, which is how Arrow stores them.
- Each branch of a union is wrapped in a record with one field, which is named after the branch. A record adds no bytes
  in Avro, and the value is read as `{"long": 7}`, which is the struct that represents a union in the column.

For each type in the schema, a `_Plan` holds the rewritten schema, the type in the column (its *shape*), and a
conversion function for the few types that still need one, such as decimals.
"""

import io
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

import fastavro
import pyarrow as pa
from fastavro.read import LOGICAL_READERS

from strandline_client import exact_json
from strandline_client.schemas import avro
from strandline_client.schemas.avro_schema import ALIASES, COLUMN_TYPE, shown_name
from strandline_client.schemas.columnar import casts, shapes
from strandline_client.schemas.columnar.model import DecodedColumn, Leniency, decode_each
from strandline_client.schemas.columnar.shapes import ListOf, MapOf, Origin, Record, Scalar, Shape, Union
from strandline_client.schemas.model import SchemaError

MAX_EMPTY_ITEMS: Final = 10_000
"""The limit for a record's array items that take no bytes, such as nulls. Ten bytes can declare billions of them."""
_PRIMITIVES: Final = {
    shape.name: shape
    for shape in (
        shapes.NULL,
        shapes.BOOLEAN,
        shapes.INT,
        shapes.LONG,
        shapes.FLOAT,
        shapes.DOUBLE,
        shapes.STRING,
        shapes.BYTES,
    )
}
_TIME_TYPES: Final = {
    "date": pa.date32(),
    "time-millis": pa.time32("ms"),
    "time-micros": pa.time64("us"),
    "timestamp-millis": pa.timestamp("ms", "UTC"),
    "timestamp-micros": pa.timestamp("us", "UTC"),
    "timestamp-nanos": pa.timestamp("ns", "UTC"),
    "local-timestamp-millis": pa.timestamp("ms"),
    "local-timestamp-micros": pa.timestamp("us"),
    "local-timestamp-nanos": pa.timestamp("ns"),
}
_UNITS_PER_DAY: Final = {"time-millis": 86_400 * 10**3, "time-micros": 86_400 * 10**6}
_DURATION: Final = Record("duration", dict.fromkeys(("months", "days", "milliseconds"), shapes.UNSIGNED_INT))
"""Avro's logical type "duration", which is three unsigned 32-bit integers."""
_BIG_DECIMAL: Final = fastavro.parse_schema(
    {
        "type": "record",
        "name": "BigDecimal",
        "fields": [{"name": "unscaled", "type": "bytes"}, {"name": "scale", "type": "int"}],
    }
)
"""The content of the bytes of Avro's logical type "big-decimal"."""


def _read_counted(value: Any, schema: Any, *_: Any) -> Any:
    """Count one array item that takes no bytes, and return the item.

    fastavro reads a whole array in one call, so only a reader for a logical type can stop it in the middle.
    `_plan_array` therefore wraps such items in a record with the invented logical type "counted", and puts the counting
    function into that record's attribute "count".
    """
    return schema["count"](value["item"])


LOGICAL_READERS["record-counted"] = _read_counted


class _Plan(NamedTuple):
    """How the values of one Avro type are read."""

    shape: Shape
    schema: Any
    """The schema for fastavro."""
    convert: Callable[[Any], Any] | None = None
    """Turns a value from fastavro into one for pyarrow, and is never called for null. None means that none is needed."""
    is_empty: bool = False
    """Whether a value takes no bytes, so that the size of a record does not limit how many an array can have."""


class AvroColumns:
    """Implements `ColumnFormat` for one Avro schema. The constructor builds a `_Plan` for each type in the schema."""

    def __init__(self, compiled: avro.Avro, leniency: Leniency) -> None:
        self._leniency = leniency
        self._misfits: list[str] = []
        """Why values of the current record were left out."""
        self._avro = compiled
        self._size_limit = shapes.SizeLimit()
        self._recursive_names = _recursive_records(compiled.named)
        self._has_json = False
        """Whether the schema has a recursive record, which becomes JSON text."""
        self._empty_item_count = 0
        """How many items without bytes the current record has so far."""
        self._root = self._plan(compiled.root, 0, is_root=True)
        self._schema = compiled.wrapper_for_reading(self._root.schema)
        self._shape = self._root.shape
        if leniency.cuts_nanoseconds:
            self._shape = shapes.with_scalars(self._shape, shapes.without_nanoseconds)

    def message_of_each(self, column: pa.Array) -> pa.Array:
        """See `ColumnFormat.message_of_each`."""
        return pa.nulls(len(column), pa.string())

    def message_names(self, sample: pa.Array) -> list[str]:
        """See `ColumnFormat.message_names`."""
        return []

    def shapes(self, message_names: list[str]) -> list[Shape]:
        """See `ColumnFormat.shapes`."""
        return [self._shape]

    def decode(self, column: pa.Array, target: Shape) -> DecodedColumn:
        """See `ColumnFormat.decode`."""
        # `pyarrow.array` cannot build Arrow's JSON type, so JSON text is built as strings, and cast afterwards.
        python_shape = shapes.with_strings(self._root.shape, lambda scalar: scalar == shapes.JSON_TEXT)
        decoded = decode_each(column, self._read, shapes.arrow_type(python_shape), misfits=self._misfits)
        return casts.fit(decoded, self._shape, target, self._leniency)

    def _read(self, data: bytes) -> Any:
        """Return one record as a value for `pyarrow.array`."""
        self._empty_item_count = 0
        if self._avro.is_raw:
            value: Any = data
        else:
            value = avro.read_value(data, self._schema, names_records=self._has_json)
        convert = self._root.convert
        return value if convert is None or value is None else convert(value)

    def _plan(self, schema: Any, depth: int, *, is_root: bool = False) -> _Plan:
        """Return the plan for a type that is `depth` levels deep. Raises SchemaError if the schema is too large.

        An Arrow type cannot contain itself, so a recursive record becomes JSON text. The exception is the schema's
        outermost record (`is_root`), which keeps its fields. Only its nested occurrences become JSON.
        """
        self._size_limit.count(depth)
        schema = self._avro.resolve(schema)
        if isinstance(schema, list):
            return self._plan_union(schema, depth, is_root=is_root)
        kind = schema["type"]
        if kind == "array":
            return self._plan_array(self._plan(schema["items"], depth + 1))
        if kind == "map":
            return _plan_map(self._plan(schema["values"], depth + 1))
        if kind not in ("record", "error"):
            return _plan_scalar(schema, self._misfits)
        if schema["name"] in self._recursive_names and not is_root:
            self._has_json = True
            return _Plan(shapes.JSON_TEXT, schema, lambda value: exact_json.dumps(avro.to_json(value)))
        fields = {field["name"]: self._plan(field["type"], depth + 1) for field in schema["fields"]}
        if len(fields) < len(schema["fields"]):
            raise SchemaError(f"the record {shown_name(schema['name'])} has two fields with the same name")
        return _plan_record(schema, fields)

    def _plan_array(self, item: _Plan) -> _Plan:
        items = item.schema
        if item.is_empty:
            counted = {"logicalType": "counted", "count": self._count_empty_item}
            items = _record_schema({"item": items}) | counted
        plan = _Plan(ListOf(item.shape), {"type": "array", "items": items})
        convert_item = item.convert
        if convert_item is None:
            return plan

        def convert(values: list[Any]) -> list[Any]:
            return [None if value is None else convert_item(value) for value in values]

        return plan._replace(convert=convert)

    def _count_empty_item(self, item: Any) -> Any:
        self._empty_item_count += 1
        if self._empty_item_count > MAX_EMPTY_ITEMS:
            raise SchemaError(f"it has more than {MAX_EMPTY_ITEMS:,} array items without data")
        return item

    def _plan_union(self, union: list[Any], depth: int, *, is_root: bool) -> _Plan:
        """Return the plan for a union, which becomes a struct with one field for each branch other than null."""
        branches = [self._plan(branch, depth + 1, is_root=is_root) for branch in union]
        typed = {index: branch for index, branch in enumerate(branches) if branch.shape != shapes.NULL}
        if len(typed) <= 1:
            # Every Arrow value may be null, so an optional value needs no union.
            only = next(iter(typed.values()), _Plan(shapes.NULL, "null"))
            return _Plan(only.shape, [branch.schema for branch in branches], only.convert)
        name_counts = Counter(branch.shape.name for branch in typed.values())
        schemas: list[Any] = ["null"] * len(union)
        fields: dict[str, _Plan] = {}
        for index, branch in typed.items():
            name = branch.shape.name
            if name_counts[name] > 1:
                # The short name is ambiguous, so the field gets the type's full name.
                definition = self._avro.resolve(union[index])
                name = shown_name(definition.get("name", definition["type"])).replace(".", "_")
            if name in fields:
                raise SchemaError(f"a union has the type {name} twice")
            schemas[index] = _record_schema({name: branch.schema})
            fields[name] = branch

        def convert(value: Any) -> dict[str, Any]:
            # If the schema has JSON text, fastavro reports record names, and returns each branch as a (name, record) pair.
            branch_record = value[1] if isinstance(value, tuple) else value
            ((name, member),) = branch_record.items()
            convert_member = fields[name].convert
            return {name: convert_member(member) if convert_member else member}

        return _Plan(Union({name: branch.shape for name, branch in fields.items()}), schemas, convert)


def _record_schema(fields: dict[str, Any]) -> dict[str, Any]:
    members = [{"name": name, "type": schema} for name, schema in fields.items()]
    return {"type": "record", "name": "strandline_record", "fields": members}


def _origin_of(record: dict[str, Any]) -> Origin:
    names = {field["name"] for field in record["fields"]}
    aliases = {
        field["name"]: [alias for alias in field[ALIASES] if alias not in names] for field in record["fields"]
    }
    former_names = tuple(alias.rpartition(".")[2] for alias in record[ALIASES])
    old_names = {alias for field in record["fields"] for alias in field[ALIASES] if alias != field["name"]}
    taken_aliases = frozenset(old_names & names)
    return Origin(shown_name(record["name"]), former_names, aliases, taken_aliases=taken_aliases)


def _plan_record(schema: dict[str, Any], fields: dict[str, _Plan]) -> _Plan:
    conversions = [(field, plan.convert) for field, plan in fields.items() if plan.convert]

    def convert(record: dict[str, Any]) -> dict[str, Any]:
        for field, convert_field in conversions:
            value = record[field]
            if value is not None:
                record[field] = convert_field(value)
        return record

    return _Plan(
        Record(
            _short_name(schema), {field: plan.shape for field, plan in fields.items()}, _origin_of(schema)
        ),
        _record_schema({field: plan.schema for field, plan in fields.items()}),
        convert if conversions else None,
        is_empty=all(plan.is_empty for plan in fields.values()),
    )


def _plan_map(item: _Plan) -> _Plan:
    plan = _Plan(MapOf(pa.string(), item.shape), {"type": "map", "values": item.schema})
    convert_item = item.convert
    if convert_item is None:
        return plan

    def convert(values: dict[str, Any]) -> dict[str, Any]:
        return {key: None if value is None else convert_item(value) for key, value in values.items()}

    return plan._replace(convert=convert)


def _plan_scalar(schema: dict[str, Any], misfits: list[str]) -> _Plan:
    """Return the plan for a type without children. A value outside its range becomes null, and is noted in `misfits`."""
    kind = schema["type"]
    logical = schema.get("logicalType") or schema.get(COLUMN_TYPE)
    if kind == "enum":
        return _Plan(Scalar(_short_name(schema), pa.string()), schema)
    # Without the logical type, fastavro returns the stored number or bytes.
    stored = {"type": kind, "name": schema["name"], "size": schema["size"]} if kind == "fixed" else kind
    if logical in _TIME_TYPES:
        shape = Scalar(logical.replace("-", "_"), _TIME_TYPES[logical])
        return _Plan(shape, stored, _time_checker(logical, misfits) if logical in _UNITS_PER_DAY else None)
    if logical == "decimal":
        plan = _plan_decimal(stored, schema.get("precision"), schema["scale"], misfits)
        return plan._replace(is_empty=schema.get("size") == 0)
    if logical == "big-decimal":
        return _Plan(Scalar("big_decimal", pa.string()), stored, _big_decimal_text)
    if logical == "duration":
        return _Plan(_DURATION, stored, _duration_fields)
    if logical == "uuid":
        convert = _uuid_text if kind == "fixed" else None
        return _Plan(Scalar("uuid", pa.string()), stored, convert)
    if kind == "fixed":
        return _Plan(Scalar(_short_name(schema), pa.binary()), stored, is_empty=schema["size"] == 0)
    return _Plan(_PRIMITIVES[kind], stored, is_empty=kind == "null")


def _uuid_text(data: bytes) -> str:
    return str(UUID(bytes=data))


def _time_checker(logical: str, misfits: list[str]) -> Callable[[int], int | None]:
    def check(units: int) -> int | None:
        if not 0 <= units < _UNITS_PER_DAY[logical]:
            misfits.append(f"the {logical} {units} is not a time of day")
            return None
        return units

    return check


def _plan_decimal(stored: Any, precision: int | None, scale: int, misfits: list[str]) -> _Plan:
    """Return the plan for a decimal, whose bytes fastavro reads with the schema `stored`.

    A decimal without a precision, or with more digits than Arrow's 128-bit type holds, becomes a string.
    """

    def to_decimal(data: bytes) -> Decimal:
        return Decimal(f"{int.from_bytes(data, signed=True)}e{-scale}")

    if precision is None or precision > shapes.MAX_DECIMAL_DIGITS:
        return _Plan(Scalar("big_decimal", pa.string()), stored, lambda data: str(to_decimal(data)))
    limit = 10**precision

    def to_checked_decimal(data: bytes) -> Decimal | None:
        if abs(int.from_bytes(data, signed=True)) >= limit:
            misfits.append(f"a decimal has more digits than its precision, {precision}")
            return None
        return to_decimal(data)

    return _Plan(Scalar("decimal", pa.decimal128(precision, scale)), stored, to_checked_decimal)


def _big_decimal_text(data: bytes) -> str:
    """Return the text of a "big-decimal". Each such value has its own scale, so no Arrow decimal fits a column of them."""
    stream = io.BytesIO(data)
    number: Any = fastavro.schemaless_reader(stream, _BIG_DECIMAL, None)
    if stream.tell() != len(data):
        raise SchemaError("a big-decimal has bytes after its scale")
    return str(Decimal(f"{int.from_bytes(number['unscaled'], signed=True)}e{-number['scale']}"))


def _duration_fields(data: bytes) -> dict[str, int]:
    return dict(zip(_DURATION.fields, struct.unpack("<III", data), strict=True))


def _short_name(definition: dict[str, Any]) -> str:
    return str(definition["name"].rpartition(".")[2])


def _recursive_records(named: dict[str, Any]) -> set[str]:
    """Return the full names of the records that can contain themselves."""
    field_types: dict[str, set[str]] = {name: set() for name in named}
    for name, definition in named.items():
        for field in definition.get("fields", ()):
            field_types[name].update(_names_in(field["type"]))

    def types_in(name: str) -> set[str]:
        return field_types.get(name, set())

    return {name for name in named if shapes.contains_itself(name, types_in)}


def _names_in(schema: Any) -> Iterator[str]:
    """Yield the names of the types that a field has directly, or in a union, array or map."""
    if isinstance(schema, str):
        yield schema
    elif isinstance(schema, list):
        for branch in schema:
            yield from _names_in(branch)
    elif "name" in schema:
        yield schema["name"]
    elif "items" in schema:
        yield from _names_in(schema["items"])
    elif "values" in schema:
        yield from _names_in(schema["values"])
