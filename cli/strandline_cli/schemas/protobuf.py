"""Protobuf, in its standard JSON mapping with the field names of the schema. That mapping writes 64-bit numbers as strings.

Registries serve `.proto` text. Not all of them can serve descriptors instead, so `protoc` compiles the text here.

The data begins with the path to its message in the schema: a count and that many indexes, as zigzag varints. A count of
zero stands for the first message. The indexes count the messages that the text declares, as Confluent's Java client does.
"""

from __future__ import annotations

import io
import json
import os
import re
from collections.abc import Iterable, Iterator
from decimal import Decimal
from importlib import resources
from pathlib import Path
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc

from strandline_cli.client import exact_json
from strandline_cli.schemas.model import Schema, SchemaError

_ROOT: Final = "strandline-root.proto"
_FILE_NAME: Final = re.compile(r"\w[\w.-]*(/\w[\w.-]*)*", re.ASCII)
_TOKEN: Final = re.compile(
    r"""//[^\n]*|/\*.*?\*/|"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|\w+|\S""", re.DOTALL
)
# Confluent's registry spells out the entry type of a map, which protoc rejects. An option without effect marks it instead.
_MAP_ENTRY: Final = re.compile(r"\boption\s+map_entry\s*=\s*true\s*;")
_MAP_MARKER: Final = "option no_standard_descriptor_accessor = true;"
# Registries know Google's and Confluent's files without a reference. Source of the field numbers: confluent-kafka 2.16.
_CONFLUENT: Final = {
    "confluent/meta.proto": """syntax = "proto3"; package confluent; import "google/protobuf/descriptor.proto";
        message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4; }
        message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }""",
    "confluent/type/decimal.proto": """syntax = "proto3"; package confluent.type;
        message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }""",
}


class Protobuf:
    """See `Format`."""

    def __init__(self, schema: Schema, scratch: Path) -> None:
        self._pool = descriptor_pool.DescriptorPool()
        files = _compile(_sources(schema), scratch)
        root = files[-1]
        self._names = {path: name for path, name, _ in _messages(root.message_type, root.package)}
        # Other clients take the indexes from a descriptor, in which the entry type of each map is a nested message.
        compiled = _messages(root.message_type, root.package, counts_maps=True)
        self._readable = {path: name for path, name, _ in compiled} | self._names
        for file in files:
            for _, _, message in _messages(file.message_type, file.package):
                if message.options.no_standard_descriptor_accessor and message.name.endswith("Entry"):
                    message.options.map_entry = True
            self._pool.Add(file)

    def decode(self, data: bytes) -> tuple[bytes, str]:
        """See `Format.decode`."""
        stream = io.BytesIO(data)
        path = tuple(_read_index(stream) for _ in range(_read_index(stream))) or (0,)
        if (name := self._readable.get(path)) is None:
            raise SchemaError(f"the schema has no message with the indexes {list(path)}")
        message = self._new_message(name)
        message.ParseFromString(stream.read())
        found = json_format.MessageToDict(
            message,
            always_print_fields_with_no_presence=True,
            preserving_proto_field_name=True,
            descriptor_pool=self._pool,
        )
        # Almost any bytes parse as unknown fields, so a damaged record would otherwise look like one with defaults.
        size = message.ByteSize()
        message.DiscardUnknownFields()
        if unknown_bytes := size - message.ByteSize():
            found["@unknownFieldBytes"] = unknown_bytes
        return exact_json.dumps(_in_schema_order(found, message.DESCRIPTOR)), name

    def encode(self, text: bytes, message: str) -> bytes:
        """See `Format.encode`."""
        paths = [path for path, name in self._names.items() if name == message] or [
            path for path, name in self._names.items() if name.endswith(f".{message}")
        ]
        if message and len(paths) != 1:
            raise SchemaError(f"--message must be one of {', '.join(self._names.values())}")
        path = paths[0] if message else (0,)
        if path not in self._names:
            raise SchemaError("the schema has no message")
        name, value = self._names[path], json.loads(text, parse_float=_parse_float)
        # The library would read an empty array or string as a message without fields.
        if not isinstance(value, dict) and not name.startswith("google.protobuf."):
            raise SchemaError(f"expected {name} as a JSON object")
        parsed = json_format.ParseDict(value, self._new_message(name), descriptor_pool=self._pool)
        indexes = (0,) if path == (0,) else (len(path), *path)
        return b"".join(map(_index_bytes, indexes)) + bytes(parsed.SerializeToString())

    def _new_message(self, name: str) -> Any:
        return message_factory.GetMessageClass(self._pool.FindMessageTypeByName(name))()


def _parse_float(digits: str) -> float | int:
    """Parse a number with a point or an exponent. A float would round a 64-bit integer that is written this way."""
    number = float(digits)
    if 2**53 <= abs(number) <= 2**64 and (exact := Decimal(digits)) == int(exact):
        return int(exact)
    return number


def _in_schema_order(found: Any, descriptor: Any) -> Any:
    """Sort the top-level fields, because the library puts those with default values last."""
    if not isinstance(found, dict):
        return found
    return {field.name: found[field.name] for field in descriptor.fields if field.name in found} | found


def _messages(
    messages: Iterable[Any], scope: str, path: tuple[int, ...] = (), *, counts_maps: bool = False
) -> Iterator[tuple[tuple[int, ...], str, Any]]:
    """Yield the indexes, the full name and the descriptor of each message, including nested ones.

    The entry types that protoc adds for maps are omitted, and have an index only with `counts_maps`.
    """
    counted = (message for message in messages if counts_maps or not message.options.map_entry)
    for index, message in enumerate(counted):
        if message.options.map_entry:
            continue
        name = f"{scope}.{message.name}".lstrip(".")
        yield (*path, index), name, message
        yield from _messages(message.nested_type, name, (*path, index), counts_maps=counts_maps)


def _read_index(stream: io.BytesIO) -> int:
    value = 0
    for shift in range(0, 35, 7):
        if not (byte := stream.read(1)):
            break
        value |= (byte[0] & 0x7F) << shift
        if byte[0] < 0x80:
            if value & 1:
                break
            return value >> 1
    raise SchemaError("the message indexes after the schema id are invalid")


def _index_bytes(index: int) -> bytes:
    value, data = index << 1, bytearray()
    while value >= 0x80:
        data.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*data, value])


def _sources(schema: Schema) -> dict[str, str]:
    """Return the text of each file that the schema needs, so that protoc has no reason to look for one elsewhere."""
    references, sources, pending = dict(schema.references), {_ROOT: schema.text}, [schema.text]
    while pending:
        for name in _imports(pending.pop()):
            if not _FILE_NAME.fullmatch(name):
                raise SchemaError(f"the import {name!r} is not a relative file name")
            if name not in sources:
                sources[name] = references[name] if name in references else _built_in(name)
                pending.append(sources[name])
    return sources


def _imports(text: str) -> Iterator[str]:
    tokens = [token for token in _TOKEN.findall(text) if not token.startswith(("//", "/*"))]
    name: str | None = None
    for token in tokens:
        if name is not None and token[0] in "\"'":
            name += token[1:-1]  # Adjacent strings are one string.
        elif name is None or name or token not in ("public", "weak", "option"):
            if name:
                yield name
            name = "" if token == "import" else None  # noqa: S105 - not a password


def _built_in(name: str) -> str:
    if name in _CONFLUENT:
        return _CONFLUENT[name]
    file = None
    if re.fullmatch(r"google/protobuf/\w+\.proto", name):
        file = resources.files("grpc_tools") / "_proto" / name
    elif re.fullmatch(r"google/type/\w+\.proto", name):
        file = resources.files("google.type") / Path(name).name
    if file is None or not file.is_file():
        raise SchemaError(f"the import {name!r} is not among its references")
    return file.read_text("utf-8")


def _compile(sources: dict[str, str], scratch: Path) -> list[Any]:
    """Return the descriptors of all files. Each follows its imports, so the root is the last one."""
    folder, output, log = scratch / "sources", scratch / "descriptors", scratch / "log"
    for name, text in sources.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(_MAP_ENTRY.sub(_MAP_MARKER, text), "utf-8")
    stderr = os.dup(2)
    try:
        with log.open("wb") as file:
            os.dup2(file.fileno(), 2)
        status = protoc.main(
            ["protoc", f"--proto_path={folder}", "--include_imports", f"--descriptor_set_out={output}", _ROOT]
        )
    finally:
        os.dup2(stderr, 2)
        os.close(stderr)
    if status:
        errors = re.findall(r"(?m)^\S+:\d+:\d+: (?!warning).*", text := log.read_text("utf-8", "replace"))
        raise SchemaError(
            (errors[0] if errors else text).replace(f"{folder}/", "").replace(f"{_ROOT}:", "line ")
        )
    return list(descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes()).file)
