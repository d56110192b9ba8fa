"""Compiles the text of a Protobuf schema into *descriptors*, from which Google's runtime builds message classes.

Registries serve `.proto` text, and not all of them can serve descriptors instead. They also accept schemas that the
compiler protoc and the Python runtime reject. Records with such schemas must still be readable, so it takes four steps:

1. `proto_text` removes what does not affect the encoding, and adds a unique suffix to names that could collide.
2. protoc compiles the result in a scratch directory.
3. `compile_files` removes the suffixes from the descriptors.
4. `adapt_to_runtime` changes what the runtime would still reject.

In this module, a *scope* is the descriptor of a file or of a message. Both can declare messages, enums and extensions.
"""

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

from strandline_client.schemas import proto_text
from strandline_client.schemas.model import Schema, SchemaError

_ROOT: Final = "strandline-root.proto"
"""The file name for the schema's own text, which has no name in the registry."""
_DESCRIPTOR: Final = "google/protobuf/descriptor.proto"
_FILE_NAME: Final = re.compile(r"\w[\w.-]*(/\w[\w.-]*)*", re.ASCII)
"""The names of references that are used. Each becomes a path in the scratch directory, so it must not lead out of it."""
# A schema may import these files of Confluent without a reference, because registries have them built in. The field
# numbers are those of confluent-kafka 2.16.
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
    """Return the descriptors of the schema and of all files that it imports. Raises SchemaError.

    Each file comes after its imports, so the schema itself is the last one. `scratch` is an empty directory.
    """
    sources, missing = _collect_sources(schema)
    try:
        files = _run_protoc(sources, scratch)
    except SchemaError as error:
        message = _without_suffix(str(error)).rstrip(".")
        # An unavailable import was removed, which is harmless unless the schema uses its types. protoc then reports only
        # an unknown type, so the message names the likely cause.
        if missing:
            message += f"; the import {missing[0]!r} is not a relative file name among its references"
        raise SchemaError(message) from None
    for _, scope in _scopes(files):
        _restore_names(scope)
    return files


def adapt_to_runtime(files: list[Any]) -> None:
    """Change the descriptors in place, so that the runtime's descriptor pool accepts them.

    This adds messages, and turns others into map entries. Records select their message by its position in the schema,
    so the caller must note those positions first.
    """
    scopes = list(_scopes(files))
    for _, scope in scopes:
        # protoc rejects the option `map_entry` in text, so `proto_text` has replaced it with this harmless option. Now
        # the real one can be set. `getattr` is needed because the options of a file lack the attribute.
        if getattr(scope.options, "no_standard_descriptor_accessor", False):
            scope.options.map_entry = True
    new_names = _move_colliding_enums(scopes)
    for _, scope in scopes:
        for field in _fields(scope):
            if field.type_name in new_names:
                field.type_name = new_names[field.type_name]


def _move_colliding_enums(scopes: list[tuple[str, Any]]) -> dict[str, str]:
    """Move each enum whose values collide with other names into a new message. Return a map from old to new full names.

    For example, two enums in one file may both have the value UNKNOWN. Java accepts that, because a value belongs to
    its enum. In this runtime, a value belongs to the enum's parent, so the second enum needs a parent of its own.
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
                parent = _messages_in(scope).add(name=f"{enum.name}_Scope", enum_type=[enum])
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
        pending += [(f"{name}.{child.name}", child) for child in _messages_in(scope)]


def _messages_in(scope: Any) -> Any:
    return scope.message_type if isinstance(scope, descriptor_pb2.FileDescriptorProto) else scope.nested_type


def _fields(scope: Any) -> list[Any]:
    return [*getattr(scope, "field", ()), *scope.extension]


def _without_suffix(text: str) -> str:
    return proto_text.SUFFIX.sub("", text)


def _restore_names(scope: Any) -> None:
    """Remove the suffixes from the names in a scope.

    JSON may spell a field with its name or with its JSON name (`order_id` or `orderId`). If a JSON name could also mean
    another field, the field keeps only its own name.
    """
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


def _collect_sources(schema: Schema) -> tuple[dict[str, str], list[str]]:
    """Return the reduced text of the schema and of all files that it imports, by file name, and the missing imports.

    Imports that are missing are removed from the text, so protoc has no reason to look for a file anywhere else.
    """
    references = {name: text for name, text in schema.references if _FILE_NAME.fullmatch(name)}
    references[_ROOT] = schema.text

    def text_of(name: str) -> str | None:
        return references[name] if name in references else _built_in_text(name)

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
            sources[name] = _built_in_text(name) or ""
            continue
        text = text_of(name)
        if text is None:
            missing.append(name)
        else:
            reduced = proto_text.reduce(text, is_available, suffix_numbers)
            sources[name] = reduced.text
            pending += reduced.imports
    return sources, missing


def _built_in_text(name: str) -> str | None:
    """Return the text of one of Google's or Confluent's standard files, or None for any other name."""
    if re.fullmatch(r"google/protobuf/\w+\.proto", name):
        file = resources.files("grpc_tools") / "_proto" / name
    elif re.fullmatch(r"google/type/\w+\.proto", name):
        file = resources.files("google.type") / Path(name).name
    else:
        return _CONFLUENT.get(name)
    return file.read_text("utf-8") if file.is_file() else None


def _run_protoc(sources: dict[str, str], scratch: Path) -> list[Any]:
    """Compile the sources in `scratch`, and return their descriptors. Raises SchemaError for protoc's first error."""
    folder, output, log = scratch / "sources", scratch / "descriptors", scratch / "log"
    for name, text in sources.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, "utf-8")
    # protoc runs as C++ code in this process, and writes its errors directly to file descriptor 2. To read them, that
    # descriptor points to a file while protoc runs.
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
