"""Converts Protobuf records to and from JSON, for `consume`, `produce` and the console. It runs in the worker process.

The JSON is Protobuf's standard mapping, with the field names of the schema. That mapping writes 64-bit numbers as
strings.

A schema can declare several messages, so a record must say which one it is. After the schema id, it has the *path* of
that message: the index of a top-level message, and then one more index for each level of nesting. The record stores the
length of the path and then the indexes, all as zigzag varints:

    message Order {}         path (0,)      stored as 0, a short form for this common case
    message Refund {         path (1,)      stored as 1, 1
        message Line {}      path (1, 0)    stored as 2, 1, 0
    }

Clients disagree on whether the hidden message that protoc adds for each map has an index. Encoding counts only the
messages in the text, as Confluent's Java client does. Decoding prefers that count, but also accepts the other one.
"""

import io
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from google.protobuf import descriptor_pool, json_format, message_factory

from strandline_client import exact_json
from strandline_client.schemas.model import Schema, SchemaError
from strandline_client.schemas.proto_compiler import adapt_to_runtime, compile_files
from strandline_client.schemas.proto_values import accepts_cell, checked_message

_FIRST_MESSAGE = (0,)


class Protobuf:
    """A compiled Protobuf schema, which implements `Format`."""

    def __init__(self, schema: Schema, scratch: Path) -> None:
        self._pool = descriptor_pool.DescriptorPool()
        files = compile_files(schema, scratch)
        root = files[-1]
        self._name_by_path = dict(_paths_and_names(root.message_type, root.package))
        """The full name of each message by the path that encoding writes."""
        self.message_names = list(self._name_by_path.values())
        """The full names of the messages, in the order of the text."""
        # Some clients also count the hidden messages of maps. Their paths are accepted too, but if a path exists in both
        # counts, the one above wins.
        paths_counting_maps = _paths_and_names(root.message_type, root.package, counts_maps=True)
        self._name_by_readable_path = dict(paths_counting_maps) | self._name_by_path
        adapt_to_runtime(files)
        for file in files:
            self._pool.Add(file)

    def decode(self, data: bytes) -> tuple[bytes, str]:
        """See `Format.decode`."""
        name, serialized = self.split(data)
        message = self.message_class(name).FromString(serialized)
        document = self.to_json(message)
        # Protobuf keeps fields that the schema does not declare, and the JSON omits them. Almost any bytes parse as such
        # fields, so a damaged record would look like a valid one with default values. Their size is shown to reveal that.
        size = message.ByteSize()
        message.DiscardUnknownFields()
        unknown_bytes = size - message.ByteSize()
        if unknown_bytes:
            document["@unknownFieldBytes"] = unknown_bytes
        return exact_json.dumps(document), name

    def split(self, data: bytes) -> tuple[str, bytes]:
        """Return the full name of the message that the indexes select, and the data after them."""
        stream = io.BytesIO(data)
        count = _read_index(stream)
        path = tuple(_read_index(stream) for _ in range(count)) if count else _FIRST_MESSAGE
        name = self._name_by_readable_path.get(path)
        if name is None:
            raise SchemaError(f"the schema has no message with the indexes {list(path)}")
        return name, stream.read()

    def to_json(self, message: Any) -> Any:
        """Return a message as a value for `exact_json.dumps`."""
        document = json_format.MessageToDict(
            message,
            always_print_fields_with_no_presence=True,
            preserving_proto_field_name=True,
            descriptor_pool=self._pool,
        )
        return _in_schema_order(document, message.DESCRIPTOR)

    def encode(self, text: bytes, message: str) -> bytes:
        """See `Format.encode`."""
        path = self._path_of(message) if message else _FIRST_MESSAGE
        if path not in self._name_by_path:
            raise SchemaError("the schema has no message")
        parsed = self.message_class(self._name_by_path[path])()
        value = checked_message(exact_json.loads(text, unique_names=True), parsed.DESCRIPTOR, "")
        json_format.ParseDict(value, parsed, descriptor_pool=self._pool)
        indexes = (0,) if path == _FIRST_MESSAGE else (len(path), *path)
        return b"".join(map(_index_bytes, indexes)) + bytes(parsed.SerializeToString())

    def mistyped_fields(self, row: Mapping[str, Any], names: Collection[str], message: str) -> set[str]:
        """See `Format.mistyped_fields`."""
        path = self._path_of(message) if message else _FIRST_MESSAGE
        if path not in self._name_by_path:
            return set()  # `encode` reports that the schema has no message.
        descriptor = self._pool.FindMessageTypeByName(self._name_by_path[path])
        return {name for name in names if not accepts_cell(descriptor, name, row[name])}

    def _path_of(self, message: str) -> tuple[int, ...]:
        """Return the indexes of the message with this full name, or else of the only one whose name ends with it."""
        paths = [path for path, name in self._name_by_path.items() if name == message]
        if not paths:
            paths = [path for path, name in self._name_by_path.items() if name.endswith(f".{message}")]
        if len(paths) != 1:
            raise SchemaError(f"--message must be one of {', '.join(self._name_by_path.values())}")
        return paths[0]

    def message_class(self, name: str) -> Any:
        """Return the class of the message with this full name."""
        return message_factory.GetMessageClass(self._pool.FindMessageTypeByName(name))


def _in_schema_order(document: Any, descriptor: Any) -> Any:
    """Put the top-level fields in the order of the schema, because the library puts those with default values last."""
    if not isinstance(document, dict):
        return document
    in_order = {field.name: document[field.name] for field in descriptor.fields if field.name in document}
    return in_order | document


def _paths_and_names(
    messages: Iterable[Any], scope: str, path: tuple[int, ...] = (), *, counts_maps: bool = False
) -> Iterator[tuple[tuple[int, ...], str]]:
    """Yield the indexes and the full name of each message, including nested ones.

    The entry types that protoc adds for maps are omitted, and have an index only with `counts_maps`.
    """
    counted = (message for message in messages if counts_maps or not message.options.map_entry)
    for index, message in enumerate(counted):
        if message.options.map_entry:
            continue
        name = f"{scope}.{message.name}".lstrip(".")
        yield (*path, index), name
        yield from _paths_and_names(message.nested_type, name, (*path, index), counts_maps=counts_maps)


def _read_index(stream: io.BytesIO) -> int:
    """Read a zigzag varint of at most five bytes. Raises SchemaError if it is truncated, too long or negative."""
    value = 0
    # Each byte has seven bits of the value, lowest first. Zigzag encoding puts the sign in the value's lowest bit.
    for shift in range(0, 35, 7):
        byte = stream.read(1)
        if not byte:
            break
        value |= (byte[0] & 0x7F) << shift
        if byte[0] < 0x80:  # the last byte
            if value & 1:  # a negative number
                break
            return value >> 1
    raise SchemaError("the message indexes after the schema id are invalid")


def _index_bytes(index: int) -> bytes:
    """Return an index as a zigzag varint."""
    value = index << 1
    data = bytearray()
    while value >= 0x80:
        data.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*data, value])
