"""Checks the JSON that a user wants to encode as Protobuf, before Google's library reads it.

The library silently changes many values that do not fit. For example, it skips characters that are not Base64,
truncates 1.5 for an enum, and reads `[]` as an empty message. `produce` would then write other data than the user gave
it.

`checked_message` walks the result of `exact_json.loads` together with the message's descriptor. It raises SchemaError
for a value that does not fit, and otherwise returns the JSON in a form that the library stores exactly. In every
function, `path` locates the value for error messages, as in `.lines.0.sku`.

Most messages are JSON objects. The exceptions are Google's *well-known types*, such as Timestamp, which have their own
forms.
"""

import base64
import functools
import json
import math
import re
from decimal import Decimal
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor

from strandline_client.exact_json import Number
from strandline_client.schemas.model import SchemaError
from strandline_client.schemas.scalars import from_base64, mismatch, to_float, unexpected

_INTEGER_RANGES: Final = {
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
"""What each type accepts, for the message "expected ..., not ..."."""
# The well-known types whose JSON is a string, with the pattern of that string and an example.
_TEXT_TYPES: Final = {
    "google.protobuf.Duration": (r"[+-]?\d+(\.\d{0,9}0*)?s", "1.000000001s"),
    "google.protobuf.FieldMask": (r".*", "name,homeAddress.city"),
    "google.protobuf.Timestamp": (
        r"[\d-]+T[\d:]+(\.\d{0,9})?(Z|[+-][0-2]?\d:[0-5]\d)",
        "2026-12-24T18:00:00Z",
    ),
}
_JSON_CONTAINERS: Final = ("google.protobuf.Struct", "google.protobuf.ListValue")
_JSON_TYPES: Final = (*_JSON_CONTAINERS, "google.protobuf.Value")
"""The well-known types that hold arbitrary JSON."""
_ANY: Final = "google.protobuf.Any"
_WRAPPERS_FILE: Final = "google/protobuf/wrappers.proto"
"""The file of the well-known types that wrap one scalar, such as Int32Value. Their JSON is just that scalar."""


def checked_message(value: Any, descriptor: Any, path: str) -> Any:
    """Return the JSON of a message in the form for the library. Raises SchemaError if it does not fit the descriptor."""
    name = descriptor.full_name
    if descriptor.file.name == _WRAPPERS_FILE:
        return _checked_single_value(value, descriptor.fields_by_name["value"], path)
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


def accepts_cell(descriptor: Any, name: str, value: Any) -> bool:
    """Return whether a message's field accepts a reading of a CSV cell."""
    field = _fields_by_spelling(descriptor).get(name)
    if field is None or value is None:
        return True  # `checked_message` reports an unknown field, and null leaves a field unset.
    # CSV has a column for each alternative of a oneof, and only the filled one may be set.
    is_alternative = field.containing_oneof is not None and len(field.containing_oneof.fields) > 1
    if is_alternative and value == "":
        return False
    if field.message_type and field.message_type.full_name in _JSON_CONTAINERS:
        return not isinstance(value, str)
    try:
        _checked_field(value, field, "")
    except SchemaError:
        return False
    return True


def _checked_members(value: dict[str, Any], descriptor: Any, path: str) -> dict[str, Any]:
    """Check the JSON object of an ordinary message.

    A field may be spelled with its name or with its JSON name (`order_id` or `orderId`), but not with both at once.
    """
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
    """Return a message's fields by each key that JSON may use. An extension's key is its full name in brackets."""
    fields = {spelling: field for field in descriptor.fields for spelling in (field.name, field.json_name)}
    if descriptor.is_extendable:
        fields |= {
            f"[{field.full_name}]": field for field in descriptor.file.pool.FindAllExtensions(descriptor)
        }
    return fields


def _checked_any(value: dict[str, Any], pool: Any, path: str) -> dict[str, Any]:
    """Check an Any, which holds a message of the type that its member "@type" names."""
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
    except ValueError, ArithmeticError:
        raise unexpected(path, _EXPECTED[FieldDescriptor.TYPE_DOUBLE], value) from None


def _checked_field(value: Any, field: Any, path: str) -> Any:
    """Check the whole value of a field, which may be a map, a list or a single value."""
    if field.message_type and field.message_type.GetOptions().map_entry:
        return _checked_map(value, field.message_type.fields_by_name, path)
    if not field.is_repeated:
        return _checked_single_value(value, field, path)
    if not isinstance(value, list):
        raise unexpected(path, "an array", value)
    return [_checked_single_value(item, field, f"{path}.{index}") for index, item in enumerate(value)]


def _checked_map(value: Any, entry_fields: Any, path: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise unexpected(path, "a JSON object", value)
    checked = {}
    for key, item in value.items():
        # JSON keys are strings, so "1" and "01" are different keys for the same integer. Normalizing reveals that.
        if entry_fields["key"].cpp_type in _INTEGER_RANGES:
            key = str(_checked_single_value(key, entry_fields["key"], path))
        if key in checked:
            raise mismatch(path, f"the map has the key {key} twice")
        checked[key] = _checked_single_value(item, entry_fields["value"], f"{path}.{key}")
    return checked


def _checked_single_value(value: Any, field: Any, path: str) -> Any:
    if field.message_type:
        return checked_message(value, field.message_type, path)
    try:
        return _scalar(value, field)
    except ValueError, ArithmeticError:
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
    # Protobuf's JSON mapping allows a number to be written as a string too.
    digits = value.text if isinstance(value, Number) else value
    if isinstance(digits, str) and field.cpp_type in _INTEGER_RANGES:
        exact = Decimal(digits)
        allowed = _INTEGER_RANGES[field.cpp_type]
        if allowed.start <= exact < allowed.stop and exact == int(exact):
            return int(exact)
    if isinstance(digits, str) and field.type in (field.TYPE_FLOAT, field.TYPE_DOUBLE):
        number = to_float(digits, is_single=field.type == field.TYPE_FLOAT)
        # The library takes the other values only as the strings "NaN", "Infinity" and "-Infinity".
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
    if field.cpp_type in _INTEGER_RANGES:
        allowed = _INTEGER_RANGES[field.cpp_type]
        return f"an integer from {allowed.start} to {allowed.stop - 1}"
    return _EXPECTED[field.type]
