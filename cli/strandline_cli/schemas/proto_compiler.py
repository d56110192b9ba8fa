"""Compiles a Protobuf schema. Registries serve `.proto` text, and not all of them can serve descriptors instead.

Registries accept schemas that protoc and the Python runtime reject. So `proto_text` first reduces the text and adds a
unique suffix to each name, protoc compiles the result, and this module removes the suffixes from the descriptors.
A *scope* is the descriptor of a file or of a message. Both can declare messages, enums and extensions.
"""

from __future__ import annotations

import itertools
import os
import re
from collections import Counter
from collections.abc import Iterator
from importlib import resources
from pathlib import Path
from typing import Any, Final

from google.protobuf import descriptor_pb2
from grpc_tools import protoc

from strandline_cli.schemas import proto_text
from strandline_cli.schemas.model import Schema, SchemaError

_ROOT: Final = "strandline-root.proto"
_DESCRIPTOR: Final = "google/protobuf/descriptor.proto"
_FILE_NAME: Final = re.compile(r"\w[\w.-]*(/\w[\w.-]*)*", re.ASCII)
# Registries know Google's and Confluent's files without a reference. Source of the field numbers: confluent-kafka 2.16.
_CONFLUENT: Final = {
    "confluent/meta.proto": """syntax = "proto3"; package confluent;
        message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3; repeated Rule rules = 4; }
        message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }""",
    "confluent/type/decimal.proto": """syntax = "proto3"; package confluent.type;
        message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }""",
    "confluent/type/variant.proto": """syntax = "proto3"; package confluent.type;
        message Variant { bytes metadata = 1; bytes value = 2; }""",
}


def compile_files(schema: Schema, scratch: Path) -> list[Any]:
    """Return the descriptors of all files. Each follows its imports, so the root is the last one."""
    sources, missing = _sources(schema)
    try:
        files = _run_protoc(sources, scratch)
    except SchemaError as error:
        message = _without_suffix(str(error)).rstrip(".")
        if missing:
            message += f"; the import {missing[0]!r} is not a relative file name among its references"
        raise SchemaError(message) from None
    for _, scope in _scopes(files):
        _restore_names(scope)
    return files


def adapt_to_runtime(files: list[Any]) -> None:
    """Change the descriptors so that a pool accepts them. This changes which messages have an index."""
    scopes = list(_scopes(files))
    for _, scope in scopes:
        # `proto_text` has put this marker in the place of the option `map_entry`. A file's options lack the attribute.
        if getattr(scope.options, "no_standard_descriptor_accessor", False):
            scope.options.map_entry = True
    new_names = _move_colliding_enums(scopes)
    for _, scope in scopes:
        for field in _fields(scope):
            if field.type_name in new_names:
                field.type_name = new_names[field.type_name]


def _move_colliding_enums(scopes: list[tuple[str, Any]]) -> dict[str, str]:
    """Wrap each enum whose values collide with other names in a message. Return the new full names by the old ones.

    Java scopes a value by its enum, but this runtime scopes it by the enum's parent.
    """
    used_names = set()
    for prefix, scope in scopes:
        used_names.add(prefix)
        used_names.update(f"{prefix}.{enum.name}" for enum in scope.enum_type)
    new_names = {}
    for prefix, scope in scopes:
        for enum in list(scope.enum_type):
            value_names = {f"{prefix}.{value.name}" for value in enum.value}
            if value_names & used_names:
                parent = _children(scope).add(name=f"{enum.name}_Scope", enum_type=[enum])
                parent.enum_type[0].name = parent.name
                new_names[f"{prefix}.{enum.name}"] = f"{prefix}.{parent.name}.{parent.name}"
                scope.enum_type.remove(enum)
            used_names |= value_names
    return new_names


def _scopes(files: list[Any]) -> Iterator[tuple[str, Any]]:
    """Yield each file and each message, with the prefix of the names in it."""
    pending = [(f".{file.package}".rstrip("."), file) for file in files]
    while pending:
        name, scope = pending.pop()
        yield name, scope
        pending += [(f"{name}.{child.name}", child) for child in _children(scope)]


def _children(scope: Any) -> Any:
    return scope.message_type if isinstance(scope, descriptor_pb2.FileDescriptorProto) else scope.nested_type


def _fields(scope: Any) -> list[Any]:
    return [*getattr(scope, "field", ()), *scope.extension]


def _without_suffix(text: str) -> str:
    return proto_text.SUFFIX.sub("", text)


def _restore_names(scope: Any) -> None:
    """Remove the suffixes. A field loses a JSON name that could also mean another field."""
    for enum in scope.enum_type:
        for value in enum.value:
            value.name = _without_suffix(value.name)
    spellings: Counter[str] = Counter()
    for field in _fields(scope):
        field.name = _without_suffix(field.name)
        field.json_name = _without_suffix(field.json_name)
        spellings.update({field.name, field.json_name})
    for field in _fields(scope):
        if spellings[field.json_name] > 1:
            field.json_name = field.name
    # The name of a oneof appears only in error messages, so it keeps its suffix if a field has the same name.
    for oneof in getattr(scope, "oneof_decl", ()):
        name = _without_suffix(oneof.name)
        if name not in spellings:
            oneof.name = name
            spellings[name] += 1


def _sources(schema: Schema) -> tuple[dict[str, str], list[str]]:
    """Return the text of each file, so that protoc has no reason to look for one elsewhere, and the missing imports."""
    references = {name: text for name, text in schema.references if _FILE_NAME.fullmatch(name)}
    references[_ROOT] = schema.text

    def text_of(name: str) -> str | None:
        return references[name] if name in references else _built_in(name)

    def is_available(name: str) -> bool:
        return text_of(name) is not None

    sources: dict[str, str] = {}
    missing = []
    pending = [_ROOT]
    suffix_numbers = itertools.count()
    while pending:
        name = pending.pop()
        if name in sources:
            continue
        if name == _DESCRIPTOR:
            # protoc interprets options with this file, so its names must stay.
            sources[name] = _built_in(name) or ""
            continue
        text = text_of(name)
        if text is None:
            missing.append(name)
        else:
            reduced = proto_text.reduce(text, is_available, suffix_numbers)
            sources[name] = reduced.text
            pending += reduced.imports
    return sources, missing


def _built_in(name: str) -> str | None:
    if re.fullmatch(r"google/protobuf/\w+\.proto", name):
        file = resources.files("grpc_tools") / "_proto" / name
    elif re.fullmatch(r"google/type/\w+\.proto", name):
        file = resources.files("google.type") / Path(name).name
    else:
        return _CONFLUENT.get(name)
    return file.read_text("utf-8") if file.is_file() else None


def _run_protoc(sources: dict[str, str], scratch: Path) -> list[Any]:
    folder, output, log = scratch / "sources", scratch / "descriptors", scratch / "log"
    for name, text in sources.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, "utf-8")
    # protoc runs in this process, and writes its errors directly to file descriptor 2.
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
        log_text = log.read_text("utf-8", "replace")
        errors = re.findall(r"(?m)^\S+:\d+:\d+: (?!warning).*", log_text)
        message = errors[0] if errors else log_text
        raise SchemaError(message.replace(f"{folder}/", "").replace(f"{_ROOT}:", "line "))
    return list(descriptor_pb2.FileDescriptorSet.FromString(output.read_bytes()).file)
