"""Checks JSON before the Protobuf library reads it, because the library changes many values that do not fit.

For example, it skips characters that are not Base64, truncates 1.5 for an enum, and reads `[]` as an empty message. The
functions here take the result of `exact_json.loads`, and return a form that the library stores exactly.
"""

from __future__ import annotations

import base64
import functools
import json
import math
import re
from decimal import Decimal
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor

from strandline_cli.client.exact_json import Number
from strandline_cli.schemas.scalars import from_base64, mismatch, to_float, unexpected

_INTEGERS: Final = {
    FieldDescriptor.CPPTYPE_INT32: range(-(2**31), 2**31),
    FieldDescriptor.CPPTYPE_ENUM: range(-(2**31), 2**31),
    FieldDescriptor.CPPTYPE_INT64: range(-(2**63), 2**63),
    FieldDescriptor.CPPTYPE_UINT32: range(2**32),
    FieldDescriptor.CPPTYPE_UINT64: range(2**64),
}
_EXPECTED: Final = {
    FieldDescriptor.TYPE_BOOL: "true or false",
    FieldDescriptor.TYPE_BYTES: "bytes in Base64",
    FieldDescriptor.TYPE_DOUBLE: "a number in the range of a double",
    FieldDescriptor.TYPE_FLOAT: "a number in the range of a float",
    FieldDescriptor.TYPE_STRING: "a string",
}
# The well-known types whose JSON is a string, with the pattern of that string and an example.
_TEXT_TYPES: Final = {
    "google.protobuf.Duration": (r"[+-]?\d+(\.\d{0,9}0*)?s", "1.000000001s"),
    "google.protobuf.FieldMask": (r".*", "name,homeAddress.city"),
    "google.protobuf.Timestamp": (
        r"[\d-]+T[\d:]+(\.\d{0,9})?(Z|[+-][0-2]?\d:[0-5]\d)",
        "2026-12-24T18:00:00Z",
    ),
}
_JSON_TYPES: Final = ("google.protobuf.Struct", "google.protobuf.Value", "google.protobuf.ListValue")
_ANY: Final = "google.protobuf.Any"
_WRAPPERS_FILE: Final = "google/protobuf/wrappers.proto"


def checked_message(value: Any, descriptor: Any, path: str) -> Any:
    """Check the JSON of a message. Raises SchemaError."""
    name = descriptor.full_name
    if descriptor.file.name == _WRAPPERS_FILE:
        return _checked_item(value, descriptor.fields_by_name["value"], path)
    if name in _JSON_TYPES:
        return _checked_json(value, path)
    if name in _TEXT_TYPES:
        pattern, example = _TEXT_TYPES[name]
        if not isinstance(value, str) or not re.fullmatch(pattern, value):
            raise unexpected(path, f'a {descriptor.name} such as "{example}"', value)
        return value
    if not isinstance(value, dict):
        raise unexpected(path, f"{name} as a JSON object", value)
    if name == _ANY and value:
        return _checked_any(value, descriptor.file.pool, path)
    return _checked_members(value, descriptor, path)


def _checked_members(value: dict[str, Any], descriptor: Any, path: str) -> dict[str, Any]:
    """Check the members of an ordinary message. A field has two spellings, and may appear with only one of them."""
    name = descriptor.full_name
    fields = _fields_by_spelling(descriptor)
    checked: dict[str, Any] = {}
    key_by_number: dict[int, str] = {}
    for key, member in value.items():
        if key not in fields:
            raise mismatch(
                path, f"{name} has no field {key!r}; it has {', '.join(descriptor.fields_by_name)}"
            )
        field = fields[key]
        if field.number in key_by_number:
            raise mismatch(path, f"{key_by_number[field.number]!r} and {key!r} are the same field")
        key_by_number[field.number] = key
        checked[key] = None if member is None else _checked_field(member, field, f"{path}.{key}")
    return checked


@functools.lru_cache(maxsize=1000)
def _fields_by_spelling(descriptor: Any) -> dict[str, Any]:
    fields = {spelling: field for field in descriptor.fields for spelling in (field.name, field.json_name)}
    if descriptor.is_extendable:
        fields |= {
            f"[{field.full_name}]": field for field in descriptor.file.pool.FindAllExtensions(descriptor)
        }
    return fields


def _checked_any(value: dict[str, Any], pool: Any, path: str) -> dict[str, Any]:
    members = dict(value)
    url = members.pop("@type", None)
    try:
        descriptor = pool.FindMessageTypeByName(str(url).rpartition("/")[2])
    except KeyError:
        raise unexpected(f"{path}.@type", "a message of the schema or its imports", url) from None
    # A well-known type with its own JSON form is under the key "value". Other messages have their fields beside "@type".
    has_own_form = (
        descriptor.full_name in (_ANY, *_JSON_TYPES, *_TEXT_TYPES) or descriptor.file.name == _WRAPPERS_FILE
    )
    if not has_own_form:
        return {"@type": url, **checked_message(members, descriptor, path)}
    if members.keys() != {"value"}:
        raise unexpected(path, 'exactly "@type" and "value"', value)
    return {"@type": url, "value": checked_message(members["value"], descriptor, f"{path}.value")}


def _checked_json(value: Any, path: str) -> Any:
    """Check the content of a Struct, in which every number is a double."""
    if isinstance(value, dict):
        return {key: _checked_json(member, f"{path}.{key}") for key, member in value.items()}
    if isinstance(value, list):
        return [_checked_json(item, f"{path}.{index}") for index, item in enumerate(value)]
    try:
        return to_float(value.text, is_single=False) if isinstance(value, Number) else value
    except (ValueError, ArithmeticError):
        raise unexpected(path, _EXPECTED[FieldDescriptor.TYPE_DOUBLE], value) from None


def _checked_field(value: Any, field: Any, path: str) -> Any:
    if field.message_type and field.message_type.GetOptions().map_entry:
        return _checked_map(value, field.message_type.fields_by_name, path)
    if not field.is_repeated:
        return _checked_item(value, field, path)
    if not isinstance(value, list):
        raise unexpected(path, "an array", value)
    return [_checked_item(item, field, f"{path}.{index}") for index, item in enumerate(value)]


def _checked_map(value: Any, entry_fields: Any, path: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise unexpected(path, "a JSON object", value)
    checked = {}
    for key, item in value.items():
        if entry_fields["key"].cpp_type in _INTEGERS:
            key = str(_checked_item(key, entry_fields["key"], path))
        if key in checked:
            raise mismatch(path, f"the map has the key {key} twice")
        checked[key] = _checked_item(item, entry_fields["value"], f"{path}.{key}")
    return checked


def _checked_item(value: Any, field: Any, path: str) -> Any:
    if field.message_type:
        return checked_message(value, field.message_type, path)
    try:
        return _scalar(value, field)
    except (ValueError, ArithmeticError):
        raise unexpected(path, _describe(field), value) from None


def _scalar(value: Any, field: Any) -> Any:
    """Convert a value that is not a message. Raises ValueError or ArithmeticError."""
    if field.type == field.TYPE_BOOL and isinstance(value, bool):
        return value
    if value is None and field.enum_type and field.enum_type.full_name == "google.protobuf.NullValue":
        return 0
    if isinstance(value, str):
        if field.type == field.TYPE_STRING or (field.enum_type and value in field.enum_type.values_by_name):
            return value
        if field.type == field.TYPE_BYTES:
            return _normalized_base64(value)
    digits = value.text if isinstance(value, Number) else value
    if isinstance(digits, str) and field.cpp_type in _INTEGERS:
        exact = Decimal(digits)
        allowed = _INTEGERS[field.cpp_type]
        if allowed.start <= exact < allowed.stop and exact == int(exact):
            return int(exact)
    if isinstance(digits, str) and field.type in (field.TYPE_FLOAT, field.TYPE_DOUBLE):
        number = to_float(digits, is_single=field.type == field.TYPE_FLOAT)
        return number if math.isfinite(number) else json.dumps(number)
    raise ValueError(field.name)


def _normalized_base64(text: str) -> str:
    """Return Base64 in the URL-safe alphabet, with padding. Raises ValueError.

    The JSON mapping allows both alphabets, with or without padding. The `base64` command adds line breaks.
    """
    standard = text.translate(str.maketrans("-_", "+/", "\r\n")).rstrip("=")
    padding = "=" * (-len(standard) % 4)
    return base64.urlsafe_b64encode(from_base64(standard + padding)).decode()


def _describe(field: Any) -> str:
    if field.enum_type:
        return f"one of {', '.join(field.enum_type.values_by_name)}"
    if field.cpp_type in _INTEGERS:
        allowed = _INTEGERS[field.cpp_type]
        return f"an integer from {allowed.start} to {allowed.stop - 1}"
    return _EXPECTED[field.type]
