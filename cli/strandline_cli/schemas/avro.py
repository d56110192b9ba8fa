"""Avro as the JSON that people write: a union's value has no wrapper, bytes are Base64, and times are ISO 8601.

A union of several records keeps the wrapper of Avro's JSON encoding, `{"shop.Refund": {...}}`, because the value alone
may not identify the type. Encoding accepts that wrapper for every union.
"""

from __future__ import annotations

import base64
import io
import json
import math
import re
import struct
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import fastavro
from fastavro.read import LOGICAL_READERS

from strandline_cli.client import exact_json
from strandline_cli.client.exact_json import Number
from strandline_cli.schemas.avro_schema import DEFAULT, Parser, shown_name
from strandline_cli.schemas.model import Schema, SchemaError
from strandline_cli.schemas.scalars import from_base64, mismatch, to_float, unexpected

_BITS: Final = {"int": 32, "long": 64}
_NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")
_FRACTION_DIGITS: Final = {"millis": 3, "micros": 6, "nanos": 9}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
# Python would take any character as the separator, and read the fraction of a minute as that of a second.
_ISO_TIME: Final = re.compile(
    r"(?P<whole>\d{4}-?(?:\d\d-?\d\d|W\d\d-?\d)(?:[Tt _]\d\d(?::?\d\d(?P<seconds>:?\d\d)?)?)?)"
    r"(?(seconds)(?:[.,](?P<fraction>\d+))?)(?P<zone> ?(?:[Zz]|[+-]\d\d(?::?[0-5]\d){0,2}))?",
    re.ASCII,
)
# A value may fit several branches of a union. These branches could change it, so they are tried last, in this order.
_LAST_BRANCHES: Final = {"bytes": 2, "fixed": 2, "double": 3, "float": 4}


def _or_stored_value(read: Callable[..., Any]) -> Callable[..., Any]:
    """Show a value that Python's type cannot hold, such as the largest long as a timestamp, as it is stored."""

    def run(data: Any, *schemas: Any) -> Any:
        try:
            return read(data, *schemas)
        except (OverflowError, ValueError):
            return data

    return run


def _shorten_float(value: float, *_: Any) -> float:
    """Return the shortest number that is stored as the same 32 bits: 19.99 instead of 19.989999771118164."""
    stored = struct.pack("<f", value)
    candidates = (float(f"{value:.{digits}g}") for digits in range(6, 10))
    return next((number for number in candidates if struct.pack("<f", number) == stored), value)


def _read_decimal(data: bytes, schema: Any, *_: Any) -> Decimal:
    """Keep every digit. fastavro rounds to the declared precision, which not every writer enforces."""
    return Decimal(f"{int.from_bytes(data, signed=True)}e{-schema.get('scale', 0)}")


def _read_time(units: int, schema: Any, *_: Any) -> time | int:
    """Show a number outside the day as it is stored. fastavro reads minus five minutes as 00:55."""
    microseconds = units * 1000 if schema["logicalType"] == "time-millis" else units
    moment = datetime.min + timedelta(microseconds=microseconds)  # noqa: DTZ901 - only its time is used
    return moment.time() if moment.date() == date.min else units


# These values are shown as they are stored. fastavro would change the spelling of a UUID.
for _name in ("string-uuid", "fixed-uuid", "long-timestamp-nanos", "long-local-timestamp-nanos"):
    LOGICAL_READERS.pop(_name, None)
LOGICAL_READERS["float-float"] = _shorten_float
LOGICAL_READERS.update(dict.fromkeys(("bytes-decimal", "fixed-decimal"), _read_decimal))
LOGICAL_READERS.update(dict.fromkeys(("int-time-millis", "long-time-micros"), _read_time))
LOGICAL_READERS.update({name: _or_stored_value(read) for name, read in LOGICAL_READERS.items()})


class _Choices(list[Any]):
    """The branches of a union or the symbols of an enum. fastavro would count a damaged, negative index from the end."""

    def __getitem__(self, index: Any) -> Any:
        if index < 0:
            raise IndexError(index)
        return list.__getitem__(self, index)

    def __len__(self) -> int:
        """Compiled code adds the length to a negative index before it calls `__getitem__`."""
        return 0


def _with_choices(schema: Any) -> Any:
    """Return a copy of a parsed schema in which each union and enum has `_Choices`."""
    if isinstance(schema, list):
        return _Choices(map(_with_choices, schema))
    if isinstance(schema, str):
        return schema
    copy = schema | {
        key: _with_choices(schema[key]) for key in schema.keys() & {"items", "values", "symbols"}
    }
    if "fields" in schema:
        copy["fields"] = [field | {"type": _with_choices(field["type"])} for field in schema["fields"]]
    return copy


def read_value(data: bytes, wrapper: Any, *, names_records: bool) -> Any:
    """Read all of `data` with a schema from `Avro.wrapper_for_reading`. `names_records` is needed for `to_json`."""
    stream = io.BytesIO(data)
    try:
        record: Any = fastavro.schemaless_reader(
            stream, wrapper, None, return_record_name=names_records, return_record_name_override=names_records
        )
    except (EOFError, IndexError):
        raise SchemaError("the data is truncated, or was written with another schema") from None
    if extra := len(data) - stream.tell():
        raise SchemaError(f"{extra} {'byte follows' if extra == 1 else 'bytes follow'} the end of the data")
    return record["value"]


class Avro:
    """See `Format`."""

    def __init__(self, schema: Schema) -> None:
        parser = Parser()
        for _, text in schema.references:
            parser.parse(text)
        self.wrapper = parser.parse(schema.text)
        self.named = parser.named
        self.root: Any = self.resolve(self.wrapper["fields"][0]["type"])
        self._read_schema = self.wrapper_for_reading(self.wrapper["fields"][0]["type"])

    def wrapper_for_reading(self, root: Any) -> Any:
        """Return the schema with which `read_value` reads the type `root`, and rejects negative indexes."""
        return self.wrapper | {
            "fields": [{"name": "value", "type": _with_choices(root)}],
            "__named_schemas": {name: _with_choices(named) for name, named in self.named.items()},
        }

    def decode(self, data: bytes) -> tuple[bytes, str]:
        """See `Format.decode`."""
        if self.is_raw:
            value = _read_decimal(data, self.root) if "logicalType" in self.root else data
            return exact_json.dumps(to_json(value)), ""
        value = read_value(data, self._read_schema, names_records=True)
        name = self.root.get("name", "") if isinstance(self.root, dict) else ""
        return exact_json.dumps(to_json(value)), shown_name(name)

    def encode(self, text: bytes, message: str) -> bytes:
        """See `Format.encode`."""
        value = self._convert(exact_json.loads(text, unique_names=True), self.root, "", is_default=False)
        if self.is_raw:
            return bytes(value)
        stream = io.BytesIO()
        fastavro.schemaless_writer(stream, self.wrapper, {"value": value})
        return stream.getvalue()

    @property
    def is_raw(self) -> bool:
        """Whether the schema is `bytes`, with any logical type, for which Confluent's serializers write no length."""
        return isinstance(self.root, dict) and self.root["type"] == "bytes"

    def resolve(self, schema: Any) -> Any:
        """Return a union as a list, and any other type as its definition."""
        return self.named.get(schema, {"type": schema}) if isinstance(schema, str) else schema

    def _convert(self, value: Any, schema: Any, path: str, *, is_default: bool) -> Any:
        """Return JSON as the value that fastavro writes. `is_default` marks a default, whose bytes are Latin-1."""
        schema = self.resolve(schema)
        if isinstance(schema, list):
            return self._convert_union(value, schema, path, is_default=is_default)
        kind = schema["type"]
        if kind in ("record", "error") and isinstance(value, dict):
            return self._convert_record(value, schema, path, is_default=is_default)
        if kind == "array" and isinstance(value, list):
            return [
                self._convert(item, schema["items"], f"{path}.{index}", is_default=is_default)
                for index, item in enumerate(value)
            ]
        if kind == "map" and isinstance(value, dict):
            return {
                name: self._convert(item, schema["values"], f"{path}.{name}", is_default=is_default)
                for name, item in value.items()
            }
        try:
            return _scalar(value, schema, is_default=is_default)
        except (ValueError, ArithmeticError):
            raise unexpected(path, _describe(schema), value) from None

    def _convert_record(self, value: dict[str, Any], schema: Any, path: str, *, is_default: bool) -> Any:
        fields = {field["name"]: field for field in schema["fields"]}
        for name in value.keys() - fields.keys():
            raise mismatch(path, f"{_describe(schema)} has no field {name!r}; it has {', '.join(fields)}")
        record = {}
        for name, field in fields.items():
            if name not in value and DEFAULT not in field:
                raise mismatch(path, f"the field {name!r} is missing, and has no default")
            given = value[name] if name in value else exact_json.loads(json.dumps(field[DEFAULT]).encode())
            record[name] = self._convert(
                given, field["type"], f"{path}.{name}", is_default=is_default or name not in value
            )
        return record

    def _convert_union(self, value: Any, union: list[Any], path: str, *, is_default: bool) -> tuple[str, Any]:
        branches = {
            shown_name(branch.get("name", branch["type"])): branch for branch in map(self.resolve, union)
        }
        attempts = [(name, value) for name in branches if (name == "null") == (value is None)]
        if not is_default:
            attempts.sort(key=lambda attempt: _branch_rank(branches[attempt[0]], value))
        if isinstance(value, dict) and len(value) == 1 and value.keys() <= branches.keys():
            # A map may have a key such as "string", but hardly one that is the name of a type in the same union.
            (wrapped,) = value.items()
            attempts.insert(0 if "name" in branches[wrapped[0]] else len(attempts), wrapped)
        errors = []
        for name, given in attempts:
            try:
                branch = branches[name]
                return branch.get("name", name), self._convert(given, branch, path, is_default=is_default)
            except SchemaError as error:
                errors.append(error)
        if len(errors) == 1 or (errors and attempts[0][1] is not value):
            raise errors[0]
        raise unexpected(path, " or ".join(branches), value)


def _branch_rank(branch: Any, value: Any) -> int:
    """Return when a union's branch is tried. A number becomes a date or time only if no plain integer type fits."""
    if branch["type"] in _BITS and "logicalType" in branch and isinstance(value, Number):
        return 1
    return _LAST_BRANCHES.get(branch["type"], 0)


def _scalar(value: Any, schema: Any, *, is_default: bool) -> Any:
    """Convert a value of a type without children. Raises ValueError or ArithmeticError."""
    kind, logical = schema["type"], schema.get("logicalType")
    digits = value.text if isinstance(value, Number) else None
    if (kind == "null" and value is None) or (kind == "boolean" and isinstance(value, bool)):
        return value
    if isinstance(value, str) and (kind == "string" or (kind == "enum" and value in schema["symbols"])):
        if logical == "uuid" and not is_default:
            UUID(value)
        return value
    if kind in _BITS and (digits or (logical and isinstance(value, str) and not value.isdigit())):
        number = int(digits) if digits else _time_units(value, logical)
        if -(1 << _BITS[kind] - 1) <= number < 1 << _BITS[kind] - 1:
            return number
    if kind in ("float", "double") and (digits or value in _NOT_FINITE):
        return to_float(digits or value, is_single=kind == "float")
    if logical == "decimal" and not is_default:
        return _decimal(digits or value, schema)
    if kind in ("bytes", "fixed") and isinstance(value, str):
        if is_default:
            data = value.encode("latin-1")
        else:
            data = UUID(value).bytes if logical == "uuid" and "-" in value else from_base64(value)
        if len(data) == schema.get("size", len(data)):
            return data
    raise ValueError(kind)


def _time_units(text: str, logical: str) -> int:
    """Return a date or time in ISO 8601 as the number that Avro stores. Raises ValueError instead of rounding."""
    if logical == "date":
        return (date.fromisoformat(text) - _EPOCH.date()).days
    kind, _, unit = logical.rpartition("-")
    match = _ISO_TIME.fullmatch(f"1970-01-01T{text.removeprefix('T')}" if kind == "time" else text)
    if match is None:
        raise ValueError(text)
    zone, fraction = (match["zone"] or "").strip().upper(), (match["fraction"] or "").rstrip("0")
    moment, places = datetime.fromisoformat(match["whole"] + zone), _FRACTION_DIGITS[unit]
    needs_zone = kind == "timestamp"
    if len(fraction) > places or bool(zone) != needs_zone or bool(moment.tzinfo) != needs_zone:
        raise ValueError(text)
    seconds = (moment.replace(tzinfo=moment.tzinfo or UTC) - _EPOCH) // timedelta(seconds=1)
    return int(seconds * 10**places) + int(fraction.ljust(places, "0"))


def _decimal(digits: Any, schema: Any) -> bytes:
    """Return the unscaled value as Avro stores it. Raises ValueError instead of rounding."""
    if not isinstance(digits, str) or not re.fullmatch(r"-?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,3})?", digits):
        raise ValueError(digits)
    numerator, denominator = Decimal(digits).as_integer_ratio()
    unscaled, remainder = divmod(numerator * 10 ** schema.get("scale", 0), denominator)
    if remainder or len(str(abs(unscaled))) > schema.get("precision", math.inf):
        raise ValueError(digits)
    size = (unscaled + (unscaled < 0)).bit_length() // 8 + 1
    return int(unscaled).to_bytes(schema.get("size", size), signed=True)


def _describe(schema: Any) -> str:
    kind, logical = schema["type"], schema.get("logicalType", "")
    if kind == "enum":
        return f"one of {', '.join(schema['symbols'])}"
    if logical == "decimal":
        return f"a decimal with precision {schema.get('precision', 'unlimited')} and scale {schema.get('scale', 0)}"
    if kind in _BITS and logical:
        return (
            f"{logical} as a number or in ISO 8601{' with a zone' if logical.startswith('timestamp') else ''}"
        )
    if kind in ("bytes", "fixed"):
        return f"{schema.get('size', '')} bytes in Base64".strip()
    return shown_name(schema.get("name") or logical or kind)


def to_json(value: Any) -> Any:
    """Return a value that fastavro has read in the types that `exact_json` writes."""
    match value:
        case dict():
            return {name: to_json(item) for name, item in value.items()}
        case list():
            return [to_json(item) for item in value]
        case tuple():
            return {shown_name(value[0]): to_json(value[1])}
        case bytes():
            return base64.b64encode(value).decode()
        case Decimal():
            return Number(format(value, "f"))
        case float() if not math.isfinite(value):
            return json.dumps(value)
        case date() | time():
            return value.isoformat().replace("+00:00", "Z")
    return value
