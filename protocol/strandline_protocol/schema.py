"""Compiles Kafka's message schemas into readers and writers, for the APIs without a hand-written codec.

Callers get the codec of a message from `struct_of`. They decode with `read_message`, which returns a dataclass, and
encode with `Struct.write`, which takes a mapping from field names to values. A field that the mapping omits gets its
default, and a field that only other versions have is ignored. A handler can therefore build one mapping for all
versions of its response.

kio provides the schemas as one frozen dataclass per message and version, generated from Kafka's definitions. kio's reader
is unsafe for network input because it allocates whatever a length field claims, so twenty bytes can kill the process. Its
writer requires complete entities of exact types. Both directions are therefore compiled here from the dataclasses, and the
tests use kio's codec as an independent oracle.

A `Struct` is one version of a message or nested structure: a list of fields, each with a reader and a writer. A reader
advances a `Cursor`. A writer appends to a bytearray, and `Struct.write` converts its exceptions into an EncodeError that
names the field.

Values have kio's types: `timedelta` for durations, an aware `datetime` or None (-1 on the wire) for timestamps, and UUID or
None (zero on the wire). Error codes use this package's `ErrorCode`. Writers also accept integers for milliseconds and 16
bytes for a UUID.

Importing kio takes a tenth of a second, so only `cold` imports this module, on first use.

Source: the protocol guide, KIP-482 (flexible versions), KIP-893 (nullable structs).
"""

import dataclasses
import datetime
import importlib
import struct
import sys
import types
import typing
import uuid
from collections.abc import Callable, Mapping, Sized
from functools import cache
from typing import Any, Final, NamedTuple

from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import (
    DecodeError,
    EncodeError,
    ErrorCode,
    ResponseTooLarge,
    UnsupportedVersion,
)
from strandline_protocol.primitives import (
    INT16,
    INT32,
    MALFORMED,
    NO_UUID,
    Buffer,
    EncodedRow,
    ErrorNotingBuffer,
    encode_compact_string,
    encode_string,
    encode_uvarint,
    read_compact_length,
    read_compact_nullable_string,
    read_nullable_string,
    read_tagged_fields,
    read_uvarint,
    skip_tagged_fields,
)

# Hide Hypothesis while importing kio. If it is installed, kio sets up test data, which takes a third of a broker's startup.
_HYPOTHESIS = "hypothesis"
sys.modules.setdefault(_HYPOTHESIS, typing.cast("types.ModuleType", None))
from kio.index import load_request_schema, load_response_schema  # noqa: E402
from kio.schema.index import api_key_map, schema_name_map  # noqa: E402

if sys.modules[_HYPOTHESIS] is None:
    del sys.modules[_HYPOTHESIS]

MAX_ELEMENTS: Final = 200_000
"""Maximum array elements in one message. Many tiny elements would need far more memory than the frame."""
EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
MILLISECOND: Final = datetime.timedelta(milliseconds=1)
_MIN_DURATION_MS: Final = datetime.timedelta.min // MILLISECOND
_MAX_DURATION_MS: Final = datetime.timedelta.max // MILLISECOND
_ERRORS: Final = {int(code): code for code in ErrorCode}
MAX_MESSAGE_BYTES: Final = 128 << 20
"""Maximum size of an encoded message. Handlers whose responses may approach it reject parts of the request earlier."""
Writer = Callable[[bytearray, Any], None]
"""A function that appends the encoding of a value to a buffer."""
_NULL_STRING: Final = INT16.pack(-1)
_NULL_BYTES: Final = INT32.pack(-1)
_COMPACT_NULL: Final = b"\x00"
# By Kafka type, the value of a field whose schema names no default. See `implicit_default` for the other types.
_IMPLICIT_DEFAULTS: Final[dict[str | None, object]] = {
    "string": "",
    "bytes": b"",
    "records": b"",
    "uuid": None,
    "bool": False,
    "datetime_i64": 0,
    "float64": 0.0,
}
NEVER_NULL: Final = frozenset(
    {
        (ApiKey.CREATE_TOPICS, "topics.configs"),
        (ApiKey.DESCRIBE_TOPIC_PARTITIONS, "topics.partitions.eligible_leader_replicas"),
        (ApiKey.DESCRIBE_TOPIC_PARTITIONS, "topics.partitions.last_known_elr"),
    }
)
"""Response arrays that are sent as empty instead of null, because clients iterate over them although they are nullable."""
_ENCODING_FAULTS: Final = (struct.error, TypeError, AttributeError, ValueError, OverflowError)
"""What writers raise for a value of the wrong type or range. `Struct.write` converts these to EncodeError."""


class Cursor:
    """The state of decoding one message: the buffer, the position in it, and the remaining budget.

    The *budget* is the number of array elements that the rest of the message may still have. All arrays of the message
    share it, so nested arrays cannot multiply the limit of `MAX_ELEMENTS`.
    """

    __slots__ = ("budget", "buf", "pos")

    def __init__(self, buf: Buffer, pos: int) -> None:
        self.buf = buf
        self.pos = pos
        self.budget = MAX_ELEMENTS

    def take(self, length: int) -> Buffer:
        """Return the next `length` bytes without copying them. Raises DecodeError if fewer are left."""
        start = self.pos
        end = start + length
        if length < 0 or end > len(self.buf):
            raise DecodeError(f"{length} bytes where {len(self.buf) - start} are left")
        self.pos = end
        return self.buf[start:end]

    def read_within(self, data: Buffer, read: Reader) -> Any:
        """Read the contents of a tagged field. Its array elements count against the same budget."""
        inner = Cursor(data, 0)
        inner.budget = self.budget
        value = read(inner)
        self.budget = inner.budget
        return value

    def spend(self, count: int) -> None:
        """Charge the elements of an array to the budget before reading them.

        Raises DecodeError if they exceed the budget or cannot fit into the remaining bytes.
        """
        self.budget -= count
        if count > len(self.buf) - self.pos or self.budget < 0:
            raise DecodeError(f"array of {count} elements in {len(self.buf) - self.pos} bytes")

    def skip_tagged_fields(self) -> None:
        """Skip a block of tagged fields."""
        self.pos = skip_tagged_fields(self.buf, self.pos)


Reader = Callable[[Cursor], Any]
"""A function that decodes the value at a cursor, and advances the cursor past the value."""


# --- readers ---


def _number_reader(layout: str) -> Reader:
    compiled = struct.Struct(layout)
    unpack, size = compiled.unpack_from, compiled.size

    def read(cursor: Cursor) -> Any:
        (value,) = unpack(cursor.buf, cursor.pos)
        cursor.pos += size
        return value

    return read


def _converting_reader(read_number: Reader, convert: Callable[[int], object]) -> Reader:
    def read(cursor: Cursor) -> object:
        return convert(read_number(cursor))

    return read


def _to_duration(milliseconds: int) -> datetime.timedelta:
    # An int64 can exceed the range of a timedelta, which is nearly three million years, so clamp it.
    return datetime.timedelta(milliseconds=max(_MIN_DURATION_MS, min(milliseconds, _MAX_DURATION_MS)))


def _to_time(milliseconds: int) -> datetime.datetime | None:
    if milliseconds == -1:
        return None
    try:
        return EPOCH + datetime.timedelta(milliseconds=milliseconds)
    except OverflowError as error:
        raise DecodeError(f"timestamp {milliseconds} ms is out of range") from error


def _to_error(code: int) -> ErrorCode:
    return _ERRORS.get(code, ErrorCode.UNKNOWN_SERVER_ERROR)


def _read_uuid(cursor: Cursor) -> uuid.UUID | None:
    data = bytes(cursor.take(16))
    return None if data == NO_UUID else uuid.UUID(bytes=data)


def _read_string(cursor: Cursor) -> str | None:
    value, cursor.pos = read_nullable_string(cursor.buf, cursor.pos)
    return value


def _read_compact_string(cursor: Cursor) -> str | None:
    value, cursor.pos = read_compact_nullable_string(cursor.buf, cursor.pos)
    return value


def _read_bytes(cursor: Cursor) -> bytes | None:
    (length,) = INT32.unpack_from(cursor.buf, cursor.pos)
    cursor.pos += 4
    return None if length == -1 else bytes(cursor.take(length))


def _read_compact_bytes(cursor: Cursor) -> bytes | None:
    length, cursor.pos = read_compact_length(cursor.buf, cursor.pos)
    return None if length < 0 else bytes(cursor.take(length))


def _non_null_reader(read_nullable: Reader) -> Reader:
    def read(cursor: Cursor) -> Any:
        value = read_nullable(cursor)
        if value is None:
            raise DecodeError("null in a non-nullable field")
        return value

    return read


def _make_readers() -> dict[tuple[str, bool, bool], Reader]:
    """Return readers by (type, flexible, nullable)."""
    int16, int32, int64 = _number_reader(">h"), _number_reader(">i"), _number_reader(">q")
    fixed_size: dict[str, Reader] = {
        "int8": _number_reader(">b"),
        "int16": int16,
        "int32": int32,
        "int64": int64,
        "uint16": _number_reader(">H"),
        "float64": _number_reader(">d"),
        "bool": _number_reader(">?"),
        "uuid": _read_uuid,
        "error_code": _converting_reader(int16, _to_error),
        "timedelta_i32": _converting_reader(int32, _to_duration),
        "timedelta_i64": _converting_reader(int64, _to_duration),
        "datetime_i64": _converting_reader(int64, _to_time),
    }
    readers: dict[tuple[str, bool, bool], Reader] = {}
    for flexible in (False, True):
        # A type of fixed size has the same encoding everywhere.
        for kafka_type, read in fixed_size.items():
            readers[kafka_type, flexible, True] = read
            readers[kafka_type, flexible, False] = read
        read_text: Reader = _read_compact_string if flexible else _read_string
        read_data: Reader = _read_compact_bytes if flexible else _read_bytes
        for kafka_type, read in (("string", read_text), ("bytes", read_data), ("records", read_data)):
            readers[kafka_type, flexible, True] = read
            readers[kafka_type, flexible, False] = _non_null_reader(read)
    return readers


READERS: Final = _make_readers()


def array_reader(read_element: Reader, *, flexible: bool, nullable: bool) -> Reader:
    """Return a reader that decodes an array into a tuple."""

    def read(cursor: Cursor) -> tuple[Any, ...] | None:
        if flexible:
            count, cursor.pos = read_uvarint(cursor.buf, cursor.pos)
            count -= 1
        else:
            (count,) = INT32.unpack_from(cursor.buf, cursor.pos)
            cursor.pos += 4
        if count < 0:
            if count == -1 and nullable:
                return None
            raise DecodeError(f"array of {count} elements")
        cursor.spend(count)
        return tuple([read_element(cursor) for _ in range(count)])

    return read


def nullable_struct_reader(read_struct: Reader) -> Reader:
    """Return a reader for a nullable structure, which is preceded by a presence byte (KIP-893)."""

    def read(cursor: Cursor) -> Any:
        marker = cursor.buf[cursor.pos]
        cursor.pos += 1
        is_null = marker > 0x7F  # a negative int8
        return None if is_null else read_struct(cursor)

    return read


# --- writers ---


def _number_writer(layout: str, convert: Callable[[Any], object] | None = None) -> Writer:
    pack = struct.Struct(layout).pack
    if convert is None:

        def write(out: bytearray, value: Any) -> None:
            out += pack(value)
    else:

        def write(out: bytearray, value: Any) -> None:
            out += pack(convert(value))

    return write


def _from_duration(value: Any) -> Any:
    return value // MILLISECOND if isinstance(value, datetime.timedelta) else value


def _from_time(value: Any) -> Any:
    if value is None:
        return -1
    return (value - EPOCH) // MILLISECOND if isinstance(value, datetime.datetime) else value


_pack_error_code = struct.Struct(">h").pack


def _write_error_code(out: bytearray, value: Any) -> None:
    out += _pack_error_code(int(value))
    if value and isinstance(out, ErrorNotingBuffer):
        out.on_error(value)


def _write_uuid(out: bytearray, value: Any) -> None:
    data: object
    if value is None:
        data = NO_UUID
    elif isinstance(value, uuid.UUID):
        data = value.bytes
    else:
        data = value
    if not isinstance(data, bytes) or len(data) != 16:
        raise TypeError(f"not a UUID: {value!r}")
    out += data


def _write_string(out: bytearray, value: Any) -> None:
    out += encode_string(value)


def _write_compact_string(out: bytearray, value: Any) -> None:
    out += encode_compact_string(value)


def _write_bytes(out: bytearray, value: Any) -> None:
    out += INT32.pack(len(value))
    out += value


def _write_compact_bytes(out: bytearray, value: Any) -> None:
    out += encode_uvarint(len(value) + 1)
    out += value


def _nullable_writer(write_value: Writer, null: bytes) -> Writer:
    def write(out: bytearray, value: Any) -> None:
        if value is None:
            out += null
        else:
            write_value(out, value)

    return write


_FIXED_WRITERS: Final[dict[str, Writer]] = {
    "int8": _number_writer(">b"),
    "int16": _number_writer(">h"),
    "int32": _number_writer(">i"),
    "int64": _number_writer(">q"),
    "uint16": _number_writer(">H"),
    "float64": _number_writer(">d"),
    "bool": _number_writer(">?"),
    "uuid": _write_uuid,
    "error_code": _write_error_code,
    "timedelta_i32": _number_writer(">i", _from_duration),
    "timedelta_i64": _number_writer(">q", _from_duration),
    "datetime_i64": _number_writer(">q", _from_time),
}
# By (type, flexible), the writer and the encoding of null.
_SIZED_WRITERS: Final[dict[tuple[str, bool], tuple[Writer, bytes]]] = {
    ("string", False): (_write_string, _NULL_STRING),
    ("string", True): (_write_compact_string, _COMPACT_NULL),
    ("bytes", False): (_write_bytes, _NULL_BYTES),
    ("bytes", True): (_write_compact_bytes, _COMPACT_NULL),
    ("records", False): (_write_bytes, _NULL_BYTES),
    ("records", True): (_write_compact_bytes, _COMPACT_NULL),
}


def writer_of(kafka_type: str, *, flexible: bool, nullable: bool) -> Writer:
    """Return the writer for a primitive field type."""
    fixed = _FIXED_WRITERS.get(kafka_type)
    if fixed is not None:
        return fixed
    write, null = _SIZED_WRITERS[kafka_type, flexible]
    return _nullable_writer(write, null) if nullable else write


def array_writer(write_element: Writer, *, flexible: bool, nullable: bool, name: str) -> Writer:
    """Return a writer that encodes any sized collection as an array."""

    def write(out: bytearray, value: Any) -> None:
        if value is None:
            if not nullable:
                raise TypeError(f"array {name} must not be null")
            out += _COMPACT_NULL if flexible else _NULL_BYTES
            return
        if isinstance(value, (str, bytes)) or not isinstance(value, Sized):
            raise TypeError(f"expected an array for {name}, got {type(value).__name__}")
        out += encode_uvarint(len(value) + 1) if flexible else INT32.pack(len(value))
        for element in value:  # type: ignore[attr-defined]
            write_element(out, element)
            if len(out) > MAX_MESSAGE_BYTES:
                raise ResponseTooLarge(f"more than {MAX_MESSAGE_BYTES} bytes, in array {name}")

    return write


def nullable_struct_writer(write_struct: Writer) -> Writer:
    """Return a writer for a nullable structure, which is preceded by a presence byte (KIP-893)."""

    def write(out: bytearray, value: Any) -> None:
        if value is None:
            out.append(0xFF)
        else:
            out.append(1)
            write_struct(out, value)

    return write


def implicit_default(kafka_type: str | None, *, nullable: bool, is_array: bool) -> object:
    """Return the value of a field for which the schema names no default."""
    if is_array:
        return ()
    if nullable and kafka_type in ("records", "datetime_i64"):
        return None
    if kafka_type == "error_code":
        return ErrorCode.NONE
    if kafka_type in ("timedelta_i32", "timedelta_i64"):
        return datetime.timedelta()
    return _IMPLICIT_DEFAULTS.get(kafka_type, 0)


class Field(NamedTuple):
    """One field of a message, with its codec."""

    name: str
    read: Reader
    write: Writer
    default: object
    encoded_default: bytes
    """`default` as it is on the wire, encoded once so that an omitted field costs only a copy."""
    struct: Struct | None
    """The structure of the field or of its array elements, or None for a primitive type."""


class Struct:
    """A message, or a structure within one, in one version."""

    __slots__ = (
        "api_key",
        "cls",
        "dropped",
        "fields",
        "flexible",
        "is_request",
        "names",
        "path",
        "tagged",
        "version",
    )

    def __init__(self, cls: type[Any], api_key: int, version: int, path: str, *, is_request: bool) -> None:
        self.cls = cls
        """kio's dataclass. Its instances are called entities."""
        self.api_key = api_key
        self.version = version
        self.path = path
        """The field names that lead to this structure, such as `topics.partitions`. Empty for the message itself."""
        self.is_request = is_request
        self.flexible: bool = cls.__flexible__
        self.fields: list[Field] = []
        """The untagged fields, in the order of the wire."""
        self.tagged: dict[int, Field] = {}
        """The tagged fields, in ascending order of their tags."""
        self.dropped: set[str] = set()
        """Field names that exist only in other versions and are ignored in this one."""
        for declared in dataclasses.fields(cls):
            field = self._compile(declared)
            tag = declared.metadata.get("tag")
            if tag is None:
                self.fields.append(field)
            else:
                self.tagged[tag] = field
        self.tagged = dict(sorted(self.tagged.items()))
        self.names = frozenset(field.name for field in dataclasses.fields(cls))

    def _compile(self, declared: dataclasses.Field[Any]) -> Field:
        """Build the reader and the writer of a field from its type annotation and kio's metadata."""
        element_type, nullable = _without_none(declared.type)
        is_array = typing.get_origin(element_type) is tuple
        if is_array:
            element_type, _ = _without_none(typing.get_args(element_type)[0])
        name = declared.name
        path = f"{self.path}.{name}" if self.path else name
        if (self.api_key, path) in NEVER_NULL and not self.is_request:
            nullable = False
        nested: Struct | None = None
        read: Reader
        write: Writer
        if isinstance(element_type, type) and dataclasses.is_dataclass(element_type):
            nested = Struct(element_type, self.api_key, self.version, path, is_request=self.is_request)
            read, write = nested.read, nested.write
            if nullable and not is_array:
                read, write = nullable_struct_reader(read), nullable_struct_writer(write)
        else:
            kafka_type = declared.metadata["kafka_type"]
            element_nullable = nullable and not is_array
            read = READERS[kafka_type, self.flexible, element_nullable or kafka_type == "uuid"]
            write = writer_of(kafka_type, flexible=self.flexible, nullable=element_nullable)
        if is_array:
            read = array_reader(read, flexible=self.flexible, nullable=nullable)
            write = array_writer(write, flexible=self.flexible, nullable=nullable, name=name)
        default = _default_of(declared, nested, nullable=nullable, is_array=is_array)
        encoded = bytearray()
        write(encoded, _as_mapping(default))
        return Field(name, read, write, default, bytes(encoded), nested)

    def defaults(self) -> Any:
        """Return an entity with every field at its default."""
        return self.cls(**{field.name: field.default for field in (*self.fields, *self.tagged.values())})

    def read(self, cursor: Cursor) -> Any:
        """Read one entity and advance the cursor past it."""
        values = {field.name: field.read(cursor) for field in self.fields}
        if self.flexible and self.tagged:
            values.update(self._read_tagged(cursor))
        elif self.flexible:
            cursor.skip_tagged_fields()
        return self.cls(**values)

    def _read_tagged(self, cursor: Cursor) -> dict[str, object]:
        """Return the values of all tagged fields by name. Absent fields get their default, and unknown tags are ignored."""
        tags, cursor.pos = read_tagged_fields(cursor.buf, cursor.pos)
        values: dict[str, object] = {}
        for tag, field in self.tagged.items():
            if tag in tags:
                values[field.name] = cursor.read_within(tags[tag], field.read)
            else:
                values[field.name] = field.default
        return values

    def write(self, out: bytearray, body: Any) -> None:
        """Append a structure, given as a mapping or an `EncodedRow`. Raises EncodeError, which names the field."""
        if type(body) is EncodedRow:
            out += body
            return
        if not isinstance(body, Mapping):
            raise EncodeError(f"{self}: a mapping is needed, not {type(body).__name__}")
        for name in body:
            if name not in self.names and name not in self.dropped:
                self._ignore_field_of_other_version(name)
        name = ""  # the field that is being written, for the error message
        try:
            for field in self.fields:
                name = field.name
                if name in body:
                    field.write(out, body[name])
                else:
                    out += field.encoded_default
            if self.flexible:
                self._write_tagged(out, body)
        except _ENCODING_FAULTS as error:
            raise EncodeError(f"{self}, field {name}: {error}") from error

    def _write_tagged(self, out: bytearray, body: Mapping[str, object]) -> None:
        """Append the block of tagged fields. A field that has its default value is omitted."""
        count = 0
        block = bytearray()
        for tag, field in self.tagged.items():
            if field.name not in body:
                continue
            data = bytearray()
            field.write(data, body[field.name])
            if data == field.encoded_default:
                continue
            count += 1
            block += encode_uvarint(tag) + encode_uvarint(len(data)) + data
        out += encode_uvarint(count) + block

    def _ignore_field_of_other_version(self, name: str) -> None:
        """Check a field name that this version lacks, and add it to `dropped` so that it is checked only once.

        A caller may pass the fields of all versions. A name that no version has is a mistake in the caller, so it
        raises EncodeError.
        """
        for version in sorted(_versions(self.api_key), reverse=True):
            if version == self.version:
                continue
            counterpart = self._in_version(version)
            if counterpart is not None and name in counterpart.names:
                self.dropped.add(name)
                return
        raise EncodeError(f"{self}: no version has a field {name!r}")

    def _in_version(self, version: int) -> Struct | None:
        """Return the structure at the same path in another version of the message, or None if that version lacks it."""
        current = struct_of(self.api_key, version, is_request=self.is_request)
        if not self.path:
            return current
        for name in self.path.split("."):
            nested = current.struct_at(name)
            if nested is None:
                return None
            current = nested
        return current

    def struct_at(self, name: str) -> Struct | None:
        """Return the structure that a field holds, or None."""
        for field in (*self.fields, *self.tagged.values()):
            if field.name == name:
                return field.struct
        return None

    def __str__(self) -> str:
        kind = "request" if self.is_request else "response"
        return f"{api_key_map[self.api_key]} {kind} version {self.version}, {self.path or 'top level'}"


def _default_of(
    declared: dataclasses.Field[Any], nested: Struct | None, *, nullable: bool, is_array: bool
) -> object:
    """Return the value of a field that a message omits. `nested` is the field's structure, if it has one."""
    is_forbidden_null = declared.default is None and is_array and not nullable  # see `NEVER_NULL`
    if declared.default is not dataclasses.MISSING and not is_forbidden_null:
        return declared.default
    if nested is not None and not is_array:
        return None if nullable else nested.defaults()
    return implicit_default(declared.metadata.get("kafka_type"), nullable=nullable, is_array=is_array)


@cache
def struct_of(api_key: int, version: int, *, is_request: bool) -> Struct:
    """Return the compiled schema of a message. Raises UnsupportedVersion if there is none."""
    if version not in _versions(api_key):
        raise UnsupportedVersion(api_key, version)
    # This package imports both the request's and the response's module, and Python locks a module before its package.
    # Two threads that began with one module each would deadlock, so every thread begins with the package.
    importlib.import_module(f"kio.schema.{api_key_map[api_key]}.v{version}")
    cls = load_request_schema(api_key, version) if is_request else load_response_schema(api_key, version)
    return Struct(cls, api_key, version, "", is_request=is_request)


def read_message(message: Struct, cursor: Cursor) -> Any:
    """Read a whole message. Raises DecodeError."""
    try:
        return message.read(cursor)
    except MALFORMED as error:
        raise DecodeError(f"malformed {message}: {error}") from error


def _versions(api_key: int) -> typing.Collection[int]:
    name = api_key_map.get(api_key)
    return () if name is None else schema_name_map[name].keys()


def _without_none(kind: Any) -> tuple[Any, bool]:
    """Split `X | None` into (X, True)."""
    if isinstance(kind, types.UnionType):
        (inner,) = (arg for arg in typing.get_args(kind) if arg is not types.NoneType)
        return inner, True
    return kind, False


def _as_mapping(value: Any) -> Any:
    """Convert a schema default from a kio entity to the form that writers accept."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: _as_mapping(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if isinstance(value, tuple):
        return [_as_mapping(item) for item in value]
    return value
