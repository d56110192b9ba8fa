"""Converts Avro records to and from JSON, for `consume`, `produce` and the console. It runs in the worker process.

Avro's own JSON encoding is awkward to read and type, so this module uses a plainer one:

| Avro type | JSON |
|---|---|
| union of null and string | `"text"`, instead of `{"string": "text"}` |
| union of several records | `{"shop.Refund": {...}}`, because the fields alone may not identify the record |
| bytes, fixed | a string in Base64 |
| date, time, timestamp | a string in ISO 8601 |
| decimal | a number with all its digits |

The object that names a union's branch is called a *wrapper*. Encoding accepts a wrapper for every union.

The library fastavro reads and writes the bytes. It rounds or changes some values without an error, so this module
replaces some of its readers, and checks and converts every value before fastavro writes it.
"""

import base64
import functools
import io
import json
import math
import re
import struct
from collections.abc import Callable, Collection, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

import fastavro
from fastavro.read import LOGICAL_READERS

from strandline_client import exact_json
from strandline_client.exact_json import Number
from strandline_client.schemas import avro_plain
from strandline_client.schemas.avro_schema import DEFAULT, Parser, shown_name
from strandline_client.schemas.model import Schema, SchemaError
from strandline_client.schemas.scalars import from_base64, mismatch, to_float, unexpected

_INTEGER_BITS: Final = {"int": 32, "long": 64}
_JSON_TYPES: Final = frozenset({str, int, bool, type(None)})
"""The types of values that `to_json` leaves as they are."""
_NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")
_FRACTION_DIGITS: Final = {"millis": 3, "micros": 6, "nanos": 9}
"""For each time unit, how many decimal places of a second it holds."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
# A date and time in ISO 8601. `datetime.fromisoformat` alone is too lenient: it takes any character between the date and
# the time, and reads the fraction in "10:30.5" as half a second instead of half a minute.
_ISO_TIME: Final = re.compile(
    r"(?P<whole>\d{4}-?(?:\d\d-?\d\d|W\d\d-?\d)(?:[Tt _]\d\d(?::?\d\d(?P<seconds>:?\d\d)?)?)?)"
    r"(?(seconds)(?:[.,](?P<fraction>\d+))?)(?P<zone> ?(?:[Zz]|[+-]\d\d(?::?[0-5]\d){0,2}))?",
    re.ASCII,
)
# A value may fit several branches of a union. The text "abcd" is also valid Base64, and a float also takes a large
# integer, but rounds it. Such branches are tried last, by ascending rank; see `_branch_rank` for the ranks 0 and 1.
_LAST_BRANCHES: Final = {"bytes": 2, "fixed": 2, "double": 3, "float": 4}


def _or_stored_value(read: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a reader of a logical type, so that it returns the stored value if Python's type cannot hold the result.

    For example, the largest long is a valid Avro timestamp, but is too late for a `datetime`.
    """

    def read_or_keep(data: Any, *schemas: Any) -> Any:
        try:
            return read(data, *schemas)
        except OverflowError, ValueError:
            return data

    return read_or_keep


def _shorten_float(value: float, *_: Any) -> float:
    """Return the shortest number that is stored as the same 32 bits: 19.99 instead of 19.989999771118164."""
    stored = struct.pack("<f", value)
    for digits in range(6, 10):
        rounded = float(f"{value:.{digits}g}")
        if struct.pack("<f", rounded) == stored:
            return rounded
    return value


def _read_decimal(data: bytes, schema: Any, *_: Any) -> Decimal:
    """Keep every digit. fastavro rounds to the declared precision, which not every writer enforces."""
    return Decimal(f"{int.from_bytes(data, signed=True)}e{-schema.get('scale', 0)}")


def _read_time(units: int, schema: Any, *_: Any) -> time | int:
    """Show a number outside the day as it is stored. fastavro reads minus five minutes as 00:55."""
    microseconds = units * 1000 if schema["logicalType"] == "time-millis" else units
    moment = datetime.min + timedelta(microseconds=microseconds)  # noqa: DTZ901 - only its time is used
    return moment.time() if moment.date() == date.min else units


# fastavro converts logical types with the functions in the global table `LOGICAL_READERS`, whose keys are
# `<type>-<logical type>`. Without an entry, it returns a value as it is stored. That is wanted for UUIDs, whose spelling
# fastavro would change, and for nanoseconds, which a `datetime` cannot hold.
for _name in ("string-uuid", "fixed-uuid", "long-timestamp-nanos", "long-local-timestamp-nanos"):
    LOGICAL_READERS.pop(_name, None)
# Avro has no logical type "float". `avro_schema` adds it to every float, so that this reader is called.
LOGICAL_READERS["float-float"] = _shorten_float
LOGICAL_READERS.update(dict.fromkeys(("bytes-decimal", "fixed-decimal"), _read_decimal))
LOGICAL_READERS.update(dict.fromkeys(("int-time-millis", "long-time-micros"), _read_time))
LOGICAL_READERS.update({name: _or_stored_value(read) for name, read in LOGICAL_READERS.items()})


class _Choices(list[Any]):
    """The branches of a union or the symbols of an enum, as a list that rejects negative indexes.

    A record stores its choice as an index. In a damaged record that index may be negative. An ordinary list would count
    it from the end, and fastavro would return a wrong value instead of an error.
    """

    def __getitem__(self, index: Any) -> Any:
        if index < 0:
            raise IndexError(index)
        return list.__getitem__(self, index)

    def __len__(self) -> int:
        """Return 0, because fastavro's compiled code adds the length to a negative index before it calls `__getitem__`."""
        return 0


def _with_choices(schema: Any) -> Any:
    """Return a copy of a parsed schema in which each union and enum has `_Choices`."""
    if isinstance(schema, list):
        return _Choices(map(_with_choices, schema))
    if isinstance(schema, str):
        return schema
    copy = dict(schema)
    for key in ("items", "values", "symbols"):
        if key in schema:
            copy[key] = _with_choices(schema[key])
    if "fields" in schema:
        copy["fields"] = [field | {"type": _with_choices(field["type"])} for field in schema["fields"]]
    return copy


def read_value(data: bytes, wrapper: Any, *, names_records: bool) -> Any:
    """Return the one value that `data` encodes. Raises SchemaError if bytes are missing or left over.

    `wrapper` is a schema from `Avro.wrapper_for_reading`. With `names_records`, a record in a union of several records
    is returned as a pair of its name and its fields, from which `to_json` builds the JSON that names the branch.
    """
    stream = io.BytesIO(data)
    try:
        record: Any = fastavro.schemaless_reader(
            stream, wrapper, None, return_record_name=names_records, return_record_name_override=names_records
        )
    except EOFError, IndexError:
        raise SchemaError("the data is truncated, or was written with another schema") from None
    extra = len(data) - stream.tell()
    if extra:
        raise SchemaError(f"{extra} {'byte follows' if extra == 1 else 'bytes follow'} the end of the data")
    return record["value"]


class Avro:
    """A compiled Avro schema, which implements `Format`."""

    def __init__(self, schema: Schema) -> None:
        parser = Parser()
        for _, text in schema.references:
            parser.parse(text)
        self.wrapper = parser.parse(schema.text)
        """A record whose only field has the schema; see `Parser.parse`."""
        self.named = parser.named
        """The records, enums and fixed types by their full names."""
        wrapped_type = self.wrapper["fields"][0]["type"]
        self.root: Any = self.resolve(wrapped_type)
        """The definition of the schema's outermost type."""
        self._read_schema = self.wrapper_for_reading(wrapped_type)

    @functools.cached_property
    def _fits(self) -> avro_plain.Test:
        return avro_plain.compile_test(self.root, self.resolve)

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
        value = exact_json.loads_plain(text)
        if value is None or not self._fits(value):
            value = self._convert(exact_json.loads(text, unique_names=True), self.root, "", is_default=False)
        if self.is_raw:
            return bytes(value)
        stream = io.BytesIO()
        fastavro.schemaless_writer(stream, self.wrapper, {"value": value})
        return stream.getvalue()

    def mistyped_fields(self, row: Mapping[str, Any], names: Collection[str], message: str) -> set[str]:
        """See `Format.mistyped_fields`."""
        records = [branch for branch in self._branches(self.root) if "fields" in branch]
        if len(records) != 1:
            raise SchemaError("CSV needs a schema with one record type; convert the file to JSON")
        return {
            field["name"]
            for field in records[0]["fields"]
            if field["name"] in names and not self._accepts_cell(field, row[field["name"]])
        }

    def _accepts_cell(self, field: Any, value: Any) -> bool:
        """Return whether a field accepts a reading of a cell. Raises SchemaError for a date that is only a number."""
        path = f".{field['name']}"
        try:
            self._convert(value, field["type"], path, is_default=False)
        except SchemaError:
            # As numbers, 20261224 and a spreadsheet's 46380 would both be stored as days since 1970.
            is_date = any(branch.get("logicalType") == "date" for branch in self._branches(field["type"]))
            if is_date and isinstance(value, str) and value.strip():
                raise unexpected(path, "a date such as 2026-12-24", value) from None
            return False
        return True

    def _branches(self, schema: Any) -> list[Any]:
        """Return the definitions of a union's types, or the one definition of any other type."""
        return list(map(self.resolve, schema)) if isinstance(schema, list) else [self.resolve(schema)]

    @property
    def is_raw(self) -> bool:
        """Whether the schema is `bytes`, with any logical type, for which Confluent's serializers write no length."""
        return isinstance(self.root, dict) and self.root["type"] == "bytes"

    def resolve(self, schema: Any) -> Any:
        """Return a union as a list, and any other type as its definition."""
        return self.named.get(schema, {"type": schema}) if isinstance(schema, str) else schema

    def _convert(self, value: Any, schema: Any, path: str, *, is_default: bool) -> Any:
        """Check parsed JSON against a type, and return the value that fastavro writes for it. Raises SchemaError.

        `path` locates the value for error messages, as in `.lines.0.sku`. `is_default` means that the value is a
        field's default from the schema, and not the user's input. Defaults follow Avro's specification: their bytes are
        Latin-1 instead of Base64, and the branches of a union are tried in their declared order.
        """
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
        except ValueError, ArithmeticError:
            raise unexpected(path, _describe(schema), value) from None

    def _convert_record(self, value: dict[str, Any], schema: Any, path: str, *, is_default: bool) -> Any:
        fields = {field["name"]: field for field in schema["fields"]}
        unknown_names = value.keys() - fields.keys()
        if unknown_names:
            name = next(iter(unknown_names))
            raise mismatch(path, f"{_describe(schema)} has no field {name!r}; it has {', '.join(fields)}")
        record = {}
        for name, field in fields.items():
            field_path = f"{path}.{name}"
            if name in value:
                record[name] = self._convert(value[name], field["type"], field_path, is_default=is_default)
            elif DEFAULT in field:
                default = exact_json.loads(json.dumps(field[DEFAULT]).encode())
                record[name] = self._convert(default, field["type"], field_path, is_default=True)
            else:
                raise mismatch(path, f"the field {name!r} is missing, and has no default")
        return record

    def _convert_union(self, value: Any, union: list[Any], path: str, *, is_default: bool) -> tuple[str, Any]:
        """Return the name of the first branch that accepts the value, and the converted value."""
        branches = {
            shown_name(branch.get("name", branch["type"])): branch for branch in map(self.resolve, union)
        }
        attempts = _union_attempts(branches, value, is_default=is_default)
        errors = []
        for name, given in attempts:
            try:
                branch = branches[name]
                return branch.get("name", name), self._convert(given, branch, path, is_default=is_default)
            except SchemaError as error:
                errors.append(error)
        # Every branch has failed. A branch's own error is more precise than a list of all branches, so it is reported if
        # the user clearly meant that branch: it was the only candidate, or the first attempt unwrapped the value.
        names_a_branch = bool(attempts) and attempts[0].value is not value
        if len(attempts) == 1 or names_a_branch:
            raise errors[0]
        raise unexpected(path, " or ".join(branches), value)


class _UnionReading(NamedTuple):
    """A way to read JSON as a value of a union."""

    branch_name: str
    value: Any
    """The JSON itself, or its content if it is taken for a wrapper."""


def _union_attempts(branches: dict[str, Any], value: Any, *, is_default: bool) -> list[_UnionReading]:
    """Return the ways to read `value` as one of the branches, in the order in which to try them."""
    if value is None:
        names = [name for name in branches if name == "null"]
    else:
        names = [name for name in branches if name != "null"]
    if not is_default:
        names.sort(key=lambda name: _branch_rank(branches[name], value))
    attempts = [_UnionReading(name, value) for name in names]

    may_be_wrapper = isinstance(value, dict) and len(value) == 1 and value.keys() <= branches.keys()
    if not may_be_wrapper:
        return attempts
    key, content = next(iter(value.items()))
    unwrapped = _UnionReading(key, content)
    # `{"string": "a"}` may be a wrapper, but also a map with the key "string", so the plain readings come first. A map
    # hardly has a key such as "shop.Refund", so for a named type the wrapper comes first.
    is_named_type = "name" in branches[key]
    if is_named_type:
        return [unwrapped, *attempts]
    return [*attempts, unwrapped]


def _branch_rank(branch: Any, value: Any) -> int:
    """Return the rank of a union's branch for this value. Branches with lower ranks are tried first.

    Most branches have rank 0. For a number, a date or time has rank 1, so that a plain integer type is preferred.
    """
    if branch["type"] in _INTEGER_BITS and "logicalType" in branch and isinstance(value, Number):
        return 1
    return _LAST_BRANCHES.get(branch["type"], 0)


def _scalar(value: Any, schema: Any, *, is_default: bool) -> Any:
    """Convert a value of a type without children. Raises ValueError or ArithmeticError."""
    kind = schema["type"]
    if kind == "null" and value is None:
        return None
    if kind == "boolean" and isinstance(value, bool):
        return value
    if kind == "enum" and isinstance(value, str) and value in schema["symbols"]:
        return value
    if kind == "string" and isinstance(value, str):
        if schema.get("logicalType") == "uuid" and not is_default:
            UUID(value)  # Raises ValueError for other text.
        return value
    if kind in _INTEGER_BITS:
        return _integer(value, schema)
    if kind in ("float", "double"):
        return _floating_point(value, is_single=kind == "float")
    if kind in ("bytes", "fixed"):
        return _binary(value, schema, is_default=is_default)
    raise ValueError(kind)


def _integer(value: Any, schema: Any) -> int:
    """Convert a number, or the ISO 8601 text of a date or time, to an int or a long."""
    logical = schema.get("logicalType")
    if isinstance(value, Number):
        number = int(value.text)
    elif logical and isinstance(value, str) and not value.isdigit():
        number = _time_units(value, logical)
    else:
        raise ValueError(value)
    limit = 1 << (_INTEGER_BITS[schema["type"]] - 1)
    if not -limit <= number < limit:
        raise ValueError(value)
    return number


def _floating_point(value: Any, *, is_single: bool) -> float:
    if isinstance(value, Number):
        return to_float(value.text, is_single=is_single)
    if value in _NOT_FINITE:
        return to_float(value, is_single=is_single)
    raise ValueError(value)


def _binary(value: Any, schema: Any, *, is_default: bool) -> bytes:
    """Convert Base64, a decimal or a UUID to a value of the type `bytes` or `fixed`."""
    logical = schema.get("logicalType")
    if logical == "decimal" and not is_default:
        return _decimal(value.text if isinstance(value, Number) else value, schema)
    if type(value) is not str:
        raise ValueError(value)
    if is_default:
        data = value.encode("latin-1")
    elif logical == "uuid" and "-" in value:
        data = UUID(value).bytes
    else:
        data = from_base64(value)
    if "size" in schema and len(data) != schema["size"]:
        raise ValueError(value)
    return data


def _time_units(text: str, logical: str) -> int:
    """Return a date or time in ISO 8601 as the number that Avro stores. Raises ValueError instead of rounding."""
    if logical == "date":
        return (date.fromisoformat(text) - _EPOCH.date()).days
    kind, _, unit = logical.rpartition("-")
    # A time of day is read as a time on the first day of the epoch.
    date_and_time = f"1970-01-01T{text.removeprefix('T')}" if kind == "time" else text
    match = _ISO_TIME.fullmatch(date_and_time)
    if match is None:
        raise ValueError(text)
    zone = (match["zone"] or "").strip().upper()
    fraction = (match["fraction"] or "").rstrip("0")
    moment = datetime.fromisoformat(match["whole"] + zone)
    places = _FRACTION_DIGITS[unit]
    if len(fraction) > places:
        raise ValueError(text)
    # A timestamp is an instant, so it needs a zone. A local timestamp or a time of day cannot store one.
    needs_zone = kind == "timestamp"
    if bool(zone) != needs_zone or bool(moment.tzinfo) != needs_zone:
        raise ValueError(text)
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    seconds = (moment - _EPOCH) // timedelta(seconds=1)
    return int(seconds * 10**places) + int(fraction.ljust(places, "0"))


def _decimal(digits: Any, schema: Any) -> bytes:
    """Return the unscaled value as Avro stores it. Raises ValueError instead of rounding."""
    if not isinstance(digits, str) or not re.fullmatch(r"-?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,3})?", digits):
        raise ValueError(digits)
    numerator, denominator = Decimal(digits).as_integer_ratio()
    unscaled, remainder = divmod(numerator * 10 ** schema.get("scale", 0), denominator)
    if remainder or len(str(abs(unscaled))) > schema.get("precision", math.inf):
        raise ValueError(digits)
    # Two's complement holds one more negative number than positive ones: -128 needs as many bits as 127.
    magnitude = -unscaled - 1 if unscaled < 0 else unscaled
    shortest_size = magnitude.bit_length() // 8 + 1
    return int(unscaled).to_bytes(schema.get("size", shortest_size), signed=True)


def _describe(schema: Any) -> str:
    """Return what a type accepts, for the message "expected ..., not ..."."""
    kind, logical = schema["type"], schema.get("logicalType", "")
    if kind == "enum":
        return f"one of {', '.join(schema['symbols'])}"
    if logical == "decimal":
        return f"a decimal with precision {schema.get('precision', 'unlimited')} and scale {schema.get('scale', 0)}"
    if kind in _INTEGER_BITS and logical:
        zone = " with a zone" if logical.startswith("timestamp") else ""
        return f"{logical} as a number or in ISO 8601{zone}"
    if kind in ("bytes", "fixed"):
        return f"{schema.get('size', '')} bytes in Base64".strip()
    return shown_name(schema.get("name") or logical or kind)


def to_json(value: Any) -> Any:
    """Return a value that fastavro has read in the types that `exact_json` writes."""
    match value:
        case dict():
            return {
                name: item if type(item) in _JSON_TYPES else to_json(item) for name, item in value.items()
            }
        case list():
            return [item if type(item) in _JSON_TYPES else to_json(item) for item in value]
        case float():
            return value if math.isfinite(value) else json.dumps(value)
        case tuple():  # A record in a union is a pair of its name and its fields.
            return {shown_name(value[0]): to_json(value[1])}
        case bytes():
            return base64.b64encode(value).decode()
        case Decimal():
            return Number(format(value, "f"))
        case date() | time():
            return value.isoformat().replace("+00:00", "Z")
        case _:
            return value
