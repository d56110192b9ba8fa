"""Decodes a column of Protobuf messages into an Arrow array. It runs in the worker process.

The library ptars converts many messages to Arrow at once, and is fast, but is not exact for every input. So it gets
only cleaned messages and a simplified schema:

1. Google's runtime *normalizes* each message, by parsing it and serializing it again. A bad message thus fails in its
   own row. If the bytes set a oneof or a map key twice, only the last value remains. ptars alone would keep both
   values, and would drop undeclared fields without an error.
2. ptars reads the normalized messages with a *simplified schema*. That schema describes the same bytes, but has no
   maps, enums, recursion or well-known types, because ptars would round timestamps and fail on some maps. For example,
   an enum is declared as an integer, and a map as a list of entries.
3. Arrow's functions *restore* the real types, for example by replacing an enum's numbers with their names.

For each field and message, a `_Plan` holds its declaration in the simplified schema, the function that restores it, and
its type in the column (its *shape*).

A number that an open enum does not declare becomes its digits. A message with undeclared fields keeps the declared ones,
and its row has an error.

A column has the messages that the sampled records use, or else the schema's first message.
"""

import functools
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from typing import Any, Final, NamedTuple

import ptars
import pyarrow as pa
import pyarrow.compute as pc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import DecodeError

from strandline_client import exact_json
from strandline_client.schemas.columnar import casts, shapes
from strandline_client.schemas.columnar.model import DecodedColumn, Group, Leniency, decode_each
from strandline_client.schemas.columnar.shapes import ListOf, MapOf, Origin, Record, Scalar, Shape
from strandline_client.schemas.model import SchemaError
from strandline_client.schemas.protobuf import Protobuf

_SCALARS: Final = {
    Field.CPPTYPE_BOOL: shapes.BOOLEAN,
    Field.CPPTYPE_INT32: shapes.INT,
    Field.CPPTYPE_INT64: shapes.LONG,
    Field.CPPTYPE_UINT32: shapes.UNSIGNED_INT,
    Field.CPPTYPE_UINT64: shapes.UNSIGNED_LONG,
    Field.CPPTYPE_FLOAT: shapes.FLOAT,
    Field.CPPTYPE_DOUBLE: shapes.DOUBLE,
    Field.CPPTYPE_STRING: shapes.STRING,
}
_TIMES: Final = {
    "google.protobuf.Timestamp": Scalar("timestamp_nanos", pa.timestamp("ns", "UTC")),
    "google.protobuf.Duration": Scalar("duration", pa.duration("ns")),
}
_WRAPPERS: Final = "google/protobuf/wrappers.proto"
"""The file of Google's messages that wrap one scalar, such as Int32Value. In a column, they become that scalar."""
_DECIMAL: Final = "confluent.type.Decimal"
_NANOS_PER_SECOND: Final = 10**9
_NANOS_PER_UNIT: Final = {"ns": 1, "us": 1000}
_OUT_OF_RANGE: Final = {
    "ns": "a Timestamp is outside the years 1678 to 2261, or a Duration exceeds 292 years",
    "us": "a Timestamp is outside the range of microseconds",
}
_MIN_PARTIAL_RECORDS: Final = 10
"""How many records with undeclared fields show that a message is in use. Fewer may just be damaged."""


class _Plan(NamedTuple):
    """How the values of one field or message are read."""

    shape: Shape
    restore: Callable[[pa.Array], pa.Array]
    """Turns the array that ptars returns into one that `casts.fit` converts to `shape`. Raises ValueError."""
    stored_type: int
    """The field's type in the simplified schema."""
    stored_message: str | None = None
    """The name of the field's message in the simplified schema."""


class _SplitRows(NamedTuple):
    """The rows of a column, split by their message type.

    A schema can declare several messages. Each row begins with *indexes* that select one; see `Protobuf.split`.
    """

    by_message: dict[str, dict[int, bytes]]
    """For each message's full name, the data after the indexes by row number."""
    failures: dict[int, str]
    """The errors of the rows whose indexes are invalid, by row number."""


class ProtobufColumns:
    """Implements `ColumnFormat` for one Protobuf schema."""

    def __init__(self, compiled: Protobuf, leniency: Leniency) -> None:
        self._leniency = leniency
        self._protobuf = compiled
        self._readers: dict[str, _MessageReader] = {}

    def message_names(self, sample: pa.Array) -> list[str]:
        """See `ColumnFormat.message_names`."""
        names = []
        for name, messages in self._split_rows(sample).by_message.items():
            # The indexes of a damaged record may name any message, so a message needs one valid record.
            min_partial = min(_MIN_PARTIAL_RECORDS, len(sample))
            if _has_valid_message(self._protobuf.message_class(name), messages.values(), min_partial):
                names.append(name)
        return names

    def message_of_each(self, column: pa.Array) -> pa.Array:
        """See `ColumnFormat.message_of_each`."""
        names: list[str | None] = [None] * len(column)
        for name, rows in self._split_rows(column).by_message.items():
            for row in rows:
                names[row] = name
        return pa.array(names, pa.string())

    def shapes(self, message_names: list[str]) -> list[Shape]:
        """Return the shapes of the named messages, or that of the first message if the schema has none of them.

        `message_names` are those in the sample, so they may come from the records of another version of the schema.
        """
        declared = self._protobuf.message_names
        names = [name for name in declared if name in message_names]
        if not names:
            # The package may differ between versions.
            short_names = {_short_name(name) for name in message_names}
            names = [name for name in declared if _short_name(name) in short_names]
        if not names:
            names = declared[:1]
        return [self._reader(name).shape for name in names]

    def decode(self, column: pa.Array, target: Shape) -> DecodedColumn:
        """See `ColumnFormat.decode`."""
        target_type = shapes.arrow_type(target)
        # Most producers write only the first message, whose indexes are a single zero.
        if self._protobuf.message_names and pc.all(pc.starts_with(column, "\0")).as_py():
            data = pc.binary_replace_slice(column, 0, 1, b"")
            return self._decode_message(self._protobuf.message_names[0], data, target)
        by_name, failures = self._split_rows(column)
        groups = []
        for name, messages in by_name.items():
            result = self._decode_message(name, pa.array(messages.values(), pa.binary()), target)
            groups.append(Group(pa.array(list(messages)), result))
        if failures:
            result = DecodedColumn(pa.nulls(len(failures), target_type), pa.array(list(failures.values())))
            groups.append(Group(pa.array(list(failures)), result))
        return DecodedColumn.interleave(len(column), groups)

    def _split_rows(self, column: pa.Array) -> _SplitRows:
        by_name: dict[str, dict[int, bytes]] = defaultdict(dict)
        failures = {}
        for row, data in enumerate(column.to_pylist()):
            try:
                name, message = self._protobuf.split(data)
                by_name[name][row] = message
            except SchemaError as error:
                failures[row] = str(error)
        return _SplitRows(by_name, failures)

    def _decode_message(self, name: str, column: pa.Array, target: Shape) -> DecodedColumn:
        target_type = shapes.arrow_type(target)
        try:
            reader = self._reader(name)
        except SchemaError as error:
            return DecodedColumn.failed(len(column), target_type, str(error))
        if shapes.fitting_part(reader.shape, target, drops_unknown=False) == shapes.NULL:
            return DecodedColumn.failed(len(column), target_type, f"{name}: {shapes.MISFIT}")
        misfits: list[str] | None = None if self._leniency.ignores_unknown_fields else []
        normalize = _normalizer(self._protobuf.message_class(name), misfits)
        decoded = decode_each(column, normalize, reader.array_type, reader.to_array, misfits)
        return casts.fit(decoded, reader.shape, target, self._leniency)

    def _reader(self, name: str) -> _MessageReader:
        if name not in self._readers:
            self._readers[name] = _MessageReader(self._protobuf, name, self._leniency)
        return self._readers[name]


def _short_name(full_name: str) -> str:
    return full_name.rpartition(".")[2]


def _has_valid_message(message_class: Any, messages: Iterable[bytes], min_partial: int) -> bool:
    """Return whether one message is whole, or `min_partial` have both declared and undeclared fields."""
    misfits: list[str] = []
    normalize = _normalizer(message_class, misfits)
    partial_count = 0
    for data in messages:
        misfits.clear()
        try:
            partial_count += bool(normalize(data))
        except DecodeError:
            continue
        if not misfits or partial_count >= min_partial:
            return True
    return False


def _normalizer(message_class: Any, misfits: list[str] | None) -> Callable[[bytes], bytes]:
    """Return a function that parses a message and serializes it again, with sorted maps.

    The function raises DecodeError for invalid bytes. It drops the fields that the schema does not declare, and notes
    that in `misfits` if the caller passes a list.
    """
    parse = message_class.FromString

    def normalize(data: bytes) -> bytes:
        message = parse(data)
        size = len(message.SerializePartialToString())
        message.DiscardUnknownFields()
        known: bytes = message.SerializePartialToString(deterministic=True)
        if len(known) != size and misfits is not None:
            misfits.append(f"it has {size - len(known)} bytes in fields that the schema does not declare")
        return known

    return normalize


class _MessageReader:
    """Converts normalized messages of one type to an array."""

    def __init__(self, compiled: Protobuf, name: str, leniency: Leniency) -> None:
        self._leniency = leniency
        self._protobuf = compiled
        self._size_limit = shapes.SizeLimit()
        self._is_recursive = functools.cache(_is_recursive)
        # The simplified schema, which `_plan_fields` fills. It uses proto2, for which ptars returns null for every absent
        # field. `_plan_scalar` fills in the default value where the real schema asks for it.
        self._file = descriptor_pb2.FileDescriptorProto(name="simplified.proto", syntax="proto2")
        self._root = self._plan_message(compiled.message_class(name).DESCRIPTOR, 0)
        self.shape = self._root.shape
        self._handler: Any = None
        """The converter of ptars. It is None if the whole message becomes JSON text."""
        if self._root.stored_message is not None:
            pool = descriptor_pool.DescriptorPool()
            pool.Add(self._file)
            root = pool.FindMessageTypeByName(self._root.stored_message)
            self._handler = ptars.HandlerPool([root.file]).get_for_message(root)
        self.array_type = self.to_array([None]).type

    def to_array(self, messages: list[bytes | None]) -> pa.Array:
        """Return one value for each message, and null for None. Raises ValueError."""
        stored = pa.array(messages, pa.binary())
        if self._handler is not None:
            # A null row is read as an empty message, and is made null again below.
            batch = self._handler.array_to_record_batch(stored.fill_null(b""))
            fields = dict(zip(batch.schema.names, batch.columns, strict=True))
            stored = shapes.struct_array(fields, stored.is_null())
        return self._root.restore(stored)

    def _plan_message(self, message: Any, depth: int) -> _Plan:
        """Return the plan for a message, which becomes a record, a scalar (for some standard types) or JSON text."""
        # An Arrow type cannot contain itself, so a recursive message becomes JSON text. The user's outermost message is
        # exempt, so that it keeps its fields, and only its nested occurrences become JSON.
        is_own_root = depth == 0 and not message.full_name.startswith("google.protobuf.")
        needs_json = _has_fields_that_ptars_drops(message) or (
            not is_own_root and self._is_recursive(message)
        )
        if needs_json:
            # A nested message is encoded like a field of bytes. So ptars returns it unparsed, and `_to_json` parses it.
            return _Plan(shapes.JSON_TEXT, functools.partial(self._to_json, message), Field.TYPE_BYTES)
        plan = self._plan_fields(message, depth)
        if message.full_name in _TIMES:
            shape = _TIMES[message.full_name]
            if self._leniency.cuts_nanoseconds:
                shape = shapes.without_nanoseconds(shape)
            return plan._replace(shape=shape, restore=lambda array: _to_time(plan.restore(array), shape))
        if message.full_name == _DECIMAL:
            shape = Scalar("big_decimal", pa.string())
            return plan._replace(shape=shape, restore=lambda array: _to_decimal_text(plan.restore(array)))
        if message.file.name == _WRAPPERS:
            assert isinstance(plan.shape, Record), "a message is a record"
            return plan._replace(
                shape=plan.shape.fields["value"], restore=lambda array: plan.restore(array).flatten()[0]
            )
        return plan

    def _plan_fields(self, message: Any, depth: int) -> _Plan:
        """Add a message to the simplified schema, and return the plan that reads it as a record."""
        plans = {field.name: self._plan_field(field, depth + 1) for field in message.fields}
        stored = self._file.message_type.add(name=f"Message{len(self._file.message_type)}")
        for field in message.fields:
            plan = plans[field.name]
            stored.field.add(
                name=f"field{field.number}",
                number=field.number,
                label="LABEL_REPEATED" if field.is_repeated else "LABEL_OPTIONAL",
                type=plan.stored_type,
                type_name=None if plan.stored_message is None else f".{plan.stored_message}",
            )

        def restore(array: pa.Array) -> pa.Array:
            fields = {
                field.name: plans[field.name].restore(array.field(f"field{field.number}"))
                for field in message.fields
            }
            return shapes.struct_array(fields, array.is_null())

        origin = Origin(message.full_name, numbers={field.name: field.number for field in message.fields})
        shape = Record(message.name, {name: plan.shape for name, plan in plans.items()}, origin)
        return _Plan(shape, restore, Field.TYPE_MESSAGE, stored.name)

    def _plan_field(self, field: Any, depth: int) -> _Plan:
        self._size_limit.count(depth)
        if field.message_type is None:
            plan = _plan_scalar(field)
        elif field.message_type.GetOptions().map_entry:
            return _plan_map(self._plan_fields(field.message_type, depth))
        else:
            message_depth = depth + 1 if field.is_repeated else depth  # A list is a level of its own.
            plan = self._plan_message(field.message_type, message_depth)
        if not field.is_repeated:
            return plan
        return plan._replace(
            shape=ListOf(plan.shape),
            restore=lambda array: pa.ListArray.from_arrays(array.offsets, plan.restore(array.values)),
        )

    def _to_json(self, message: Any, array: pa.Array) -> pa.Array:
        parse = message_factory.GetMessageClass(message).FromString
        texts = decode_each(
            array, lambda data: exact_json.dumps(self._protobuf.to_json(parse(data))), pa.string()
        )
        return casts.checked(*texts)


def _is_recursive(message: Any) -> bool:
    return shapes.contains_itself(message, _field_messages)


def _field_messages(message: Any) -> Iterator[Any]:
    return (field.message_type for field in message.fields if field.message_type is not None)


def _has_fields_that_ptars_drops(message: Any) -> bool:
    """Return whether a message has groups or extensions, two features of proto2 that ptars does not read."""
    has_groups = any(field.type == Field.TYPE_GROUP for field in message.fields)
    return has_groups or bool(message.file.pool.FindAllExtensions(message))


def _plan_scalar(field: Any) -> _Plan:
    """Return the plan for a field that is not a message. An enum is read as an integer, and restored to its name."""
    is_enum = field.enum_type is not None
    if is_enum:
        shape = shapes.INT
    elif field.type == Field.TYPE_BYTES:
        shape = shapes.BYTES
    else:
        shape = _SCALARS[field.cpp_type]
    # A field has *presence* if Protobuf can tell "not set" from the default value, and then an absent field is null. Any
    # other field is omitted when it has the default value, so absent means 0 or "", which is filled in. The same applies
    # to the key and the value of a map's entry.
    is_optional = field.has_presence and not field.containing_type.GetOptions().map_entry
    default = None if field.is_repeated or is_optional else pa.scalar(field.default_value, shape.type)

    def fill(array: pa.Array) -> pa.Array:
        if default is None or array.null_count == 0:
            return array
        return array.fill_null(default)

    if not is_enum:
        return _Plan(shape, fill, field.type)
    numbers = pa.array([value.number for value in field.enum_type.values], pa.int32())
    names = pa.array([value.name for value in field.enum_type.values], pa.string())

    def to_names(array: pa.Array) -> pa.Array:
        """Return the first name of each number. An open enum may have other numbers, which become digits."""
        array = fill(array)
        declared_names = names.take(pc.index_in(array, numbers))
        if declared_names.null_count == array.null_count:
            return declared_names
        return pc.coalesce(declared_names, array.cast(pa.string()))

    return _Plan(Scalar(field.enum_type.name, pa.string()), to_names, Field.TYPE_INT32)


def _plan_map(entry: _Plan) -> _Plan:
    """Return the plan for a map, from the plan of its entry. Protobuf encodes a map as a list of key-value messages."""
    assert isinstance(entry.shape, Record), "an entry is a message"

    def restore(array: pa.Array) -> pa.Array:
        entries = entry.restore(array.values)
        return pa.MapArray.from_arrays(array.offsets, entries.field("key"), entries.field("value"))

    shape = MapOf(shapes.arrow_type(entry.shape.fields["key"]), entry.shape.fields["value"])
    return entry._replace(shape=shape, restore=restore)


def _to_time(array: pa.Array, shape: Scalar) -> pa.Array:
    """Convert the seconds and nanoseconds of a Timestamp or Duration to a 64-bit count of the shape's unit."""
    seconds, nanos = array.flatten()
    nanos_per_unit = _NANOS_PER_UNIT[shape.type.unit]
    units_per_second = _NANOS_PER_SECOND // nanos_per_unit
    units = pc.add(pc.multiply(seconds, units_per_second), pc.divide(nanos, nanos_per_unit))
    # A count that overflows wraps around by 2**64, so it is far from the same count as a float.
    estimate = pc.multiply(seconds.cast(pa.float64(), safe=False), float(units_per_second))
    overflows = pc.greater(pc.abs(pc.subtract(estimate, units.cast(pa.float64(), safe=False))), 2.0**63)
    errors = pc.if_else(overflows, _OUT_OF_RANGE[shape.type.unit], None)
    return casts.checked(pc.if_else(overflows, None, units).view(shape.type), errors)


def _to_decimal_text(array: pa.Array) -> pa.Array:
    """Convert Confluent's decimals. Each value has its own scale, so no Arrow decimal fits all of them."""
    texts: list[str | None] = []
    for number in array.to_pylist():
        if number is None:
            texts.append(None)
        else:
            unscaled = int.from_bytes(number["value"], signed=True)
            texts.append(str(Decimal(f"{unscaled}e{-number['scale']}")))
    return pa.array(texts, pa.string())
