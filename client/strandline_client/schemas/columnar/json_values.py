"""Decodes a column of JSON texts into an Arrow array of a given type (its *shape*). It runs in the worker process.

A field that is unknown or does not fit is left out, and its row gets an error beside the other fields. No value is
changed to fit, except that a fraction is rounded to the nearest float. There are two paths:

1. The fast path gives the whole column to Arrow's JSON parser. That parser cannot say which row is bad, rounds large
   integers in a field of doubles, and lacks some types. So its result is used only if none of that can have happened.
   If the parser meets an unknown field, it runs again and skips such fields, and `json_unknown` finds their rows.
2. Otherwise, the slow path parses the column again in Python, one row at a time. It checks each value with a
   *converter*, a function that is built once for each part of the shape.

The number of passes thus does not depend on the number of bad rows. In the converters, `path` locates the value for
error messages, as in `.lines.*.sku`, and `misfits` receives the error of the current row.
"""

import functools
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, Final

import orjson
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json

from strandline_client import exact_json
from strandline_client.exact_json import Number
from strandline_client.schemas.columnar import casts, json_unknown, shapes
from strandline_client.schemas.columnar.field_names import original_name
from strandline_client.schemas.columnar.model import DecodedColumn, Leniency, decode_each
from strandline_client.schemas.columnar.shapes import ListOf, MapOf, Record, Scalar, Shape, Union
from strandline_client.schemas.model import SchemaError, reason_of
from strandline_client.schemas.scalars import mismatch, to_float, unexpected

MAX_EXACT_INTEGER: Final = 2**53
"""A double holds every integer up to this one."""
# A number that may be too small for a double: one with an exponent of three digits, or with hundreds of leading zeros.
_TINY_NUMBER: Final = r"[0-9][eE]-[0-9]{3,}\s*([,\]}]|$)|\.0{200}"
_MAX_EXPONENT: Final = 100
"""No integer or decimal type has this many digits. The check keeps 1e999999999 from being expanded."""

_Convert = Callable[[Any], Any]
"""Turns parsed JSON, other than null, into a value for `pyarrow.array`, or into None if it does not fit."""
_UNKNOWN_FIELD: Final = "unexpected field"
"""How Arrow's parser reports an unknown field. The converters note the same text, which is replaced afterwards."""


def parse(data: bytes) -> Any:
    """Parse one value, with every digit of its numbers. Raises SchemaError."""
    try:
        return exact_json.loads(data, unique_names=True)
    except ValueError as error:
        raise SchemaError(f"it is not valid JSON ({error})") from None


class JsonColumns:
    """Decodes JSON of one shape."""

    def __init__(self, shape: Shape, leniency: Leniency) -> None:
        self._shape = shape
        self._leniency = leniency
        self._misfits: list[str] = []
        self._convert = _converter(shape, "", self._misfits)
        self._find_unknown = json_unknown.finder(shapes.NULL if leniency.ignores_unknown_fields else shape)
        self._python_type = shapes.arrow_type(shapes.with_strings(shape, _is_read_as_string))
        """The type that the slow path builds first. It has strings for dates, times and JSON text."""
        self._parser_schema = pa.schema([("v", shapes.arrow_type(_parser_shape(shape)))])

    def decode(self, column: pa.Array, target: Shape) -> DecodedColumn:
        """Decode a column without nulls. The shape must fit `target`."""
        try:
            parsed = self._decode_at_once(column)
        except pa.ArrowInvalid, pa.ArrowNotImplementedError, orjson.JSONDecodeError, _InDoubtError:
            parsed = decode_each(column, self._read_row, self._python_type, misfits=self._misfits)
        # Both paths leave dates and times as strings, and a cast parses them. Unlike Arrow's JSON parser, a cast rejects
        # a missing or unexpected time zone.
        return casts.fit(parsed, self._shape, target, self._leniency)

    def _read_row(self, data: bytes) -> Any:
        """Return one record as a value for `pyarrow.array`. A field that does not fit is reported before an unknown one."""
        document = parse(data)
        value = None if document is None else self._convert(document)
        if self._misfits and self._misfits[0] == _UNKNOWN_FIELD:
            error = self._find_unknown(document)
            self._misfits[:] = [error] if error else []
        return value

    def _decode_at_once(self, column: pa.Array) -> DecodedColumn:
        """Take the fast path. Raises _InDoubtError, or an error of either parser."""
        try:
            return DecodedColumn.without_errors(self._parse_column(column, "error"))
        except pa.ArrowInvalid as error:
            if _UNKNOWN_FIELD not in str(error):
                raise
        values = self._parse_column(column, "ignore")
        # Arrow does not validate what it skips, so the rows are parsed again even if unknown fields are ignored.
        errors = [self._find_unknown(orjson.loads(data)) for data in column.to_pylist()]
        return DecodedColumn(values, pa.array(errors, pa.string()))

    def _parse_column(self, column: pa.Array, on_unknown_field: str) -> pa.Array:
        """Parse all rows at once with Arrow's parser. Raises _InDoubtError, or an error of Arrow."""
        # Arrow's parser reads one object per line, so each value becomes the line {"v":VALUE}.
        #
        # A damaged value must not move other values to the wrong rows. No value can swallow the next line, because `}\n{`
        # is invalid inside a string, an object or an array. So each value gives at least one row, and if the counts are
        # equal, each value has given exactly one.
        lines = pc.binary_join_element_wise(b'{"v":', column, b"}\n", b"")
        # The third buffer of a binary array has all its values back to back, which is the text to parse.
        text = lines.buffers()[2].slice(0, lines.total_values_length)
        reading = pyarrow.json.ReadOptions(use_threads=False, block_size=text.size + 1)
        parsing = pyarrow.json.ParseOptions(self._parser_schema, unexpected_field_behavior=on_unknown_field)
        table = pyarrow.json.read_json(pa.BufferReader(text), reading, parsing)
        if table.num_rows != len(column):
            raise _InDoubtError
        values = table.column(0).combine_chunks()
        values.validate()
        if _may_have_changed_numbers(values, column):
            raise _InDoubtError
        return values


def _may_have_changed_numbers(values: pa.Array, texts: pa.Array) -> bool:
    """Return whether the parser may have rounded a large integer, or read a tiny number as zero."""
    has_zero = False
    for doubles in _arrays_of_doubles(values):
        magnitudes = pc.min_max(pc.abs(doubles)).as_py()
        if magnitudes["max"] is not None and magnitudes["max"] >= MAX_EXACT_INTEGER:
            return True
        if magnitudes["min"] == 0:
            has_zero = True
    if not has_zero:
        return False
    # A zero is either a real zero or a number such as 1e-400. Only the text can tell, and searching it is slow, so that
    # is done last.
    return bool(pc.any(pc.match_substring_regex(texts, _TINY_NUMBER)).as_py())


class _InDoubtError(Exception):
    """Arrow's parser may have moved or changed a value."""


def _arrays_of_doubles(array: pa.Array) -> Iterator[pa.Array]:
    if pa.types.is_float64(array.type):
        yield array
    elif pa.types.is_list(array.type):
        yield from _arrays_of_doubles(array.values)
    elif pa.types.is_struct(array.type):
        for index in range(array.type.num_fields):
            yield from _arrays_of_doubles(array.field(index))


def _is_time(data_type: pa.DataType) -> bool:
    return bool(pa.types.is_timestamp(data_type) or pa.types.is_date(data_type))


def _is_text(data_type: pa.DataType) -> bool:
    return bool(pa.types.is_string(data_type) or pa.types.is_large_string(data_type))


def _is_read_as_string(scalar: Scalar) -> bool:
    return scalar == shapes.JSON_TEXT or _is_time(scalar.type)


def _parser_shape(shape: Shape) -> Shape:
    """Return the shape for Arrow's parser.

    A type that the parser cannot read exactly becomes the type null. Any value there then fails the parser, so that
    Python reads the column.
    """
    if isinstance(shape, ListOf):
        return ListOf(_parser_shape(shape.item))
    if isinstance(shape, Record) and shape.fields:
        return Record(shape.name, {name: _parser_shape(field) for name, field in shape.fields.items()})
    if not isinstance(shape, Scalar) or shape == shapes.JSON_TEXT:
        return shapes.NULL
    if _is_time(shape.type) or _is_text(shape.type):
        return shapes.STRING
    is_exact = pa.types.is_integer(shape.type) or shape.type in (pa.bool_(), pa.float64())
    return shape if is_exact else shapes.NULL


def shape_of(data_type: pa.DataType, depth: int = 0) -> Shape:
    """Return the shape for a caller's type. Raises SchemaError if JSON cannot be read as that type."""
    if depth > shapes.MAX_DEPTH:
        raise SchemaError(f"the schema has more than {shapes.MAX_DEPTH} levels")
    if pa.types.is_struct(data_type):
        fields = {original_name(field): shape_of(field.type, depth + 1) for field in data_type}
        if len(fields) < data_type.num_fields:
            raise SchemaError(f"the schema has two fields with the same name in {data_type}")
        return Record("object", fields)
    if pa.types.is_map(data_type) and _is_text(data_type.key_type):
        return MapOf(data_type.key_type, shape_of(data_type.item_type, depth + 1))
    if pa.types.is_list(data_type) or pa.types.is_large_list(data_type):
        return ListOf(shape_of(data_type.value_type, depth + 1))
    if isinstance(data_type, pa.JsonType):
        return shapes.JSON_TEXT
    if _scalar_reader(data_type) is None:
        raise SchemaError(
            f"JSON cannot be read as {data_type}; use a struct, list, map with string keys, string, boolean, integer, "
            "float32, float64, decimal128, date, timestamp or pyarrow.json_()"
        )
    return Scalar(str(data_type), data_type)


def _note(misfits: list[str], path: str, expected: str, value: Any) -> None:
    """Note that a value does not fit, unless the row has such an error already."""
    if misfits and misfits[0] != _UNKNOWN_FIELD:
        return
    try:
        error = unexpected(path, expected, value)
    except ValueError as unprintable:  # For example, the value has half of a surrogate pair.
        error = mismatch(path, f"expected {expected}, not this value ({unprintable})")
    misfits[:] = [reason_of(error)]


def _converter(shape: Shape, path: str, misfits: list[str]) -> _Convert:
    if isinstance(shape, Scalar):
        return _scalar_converter(shape, path, misfits)
    if isinstance(shape, Record):
        return _record_converter(shape, path, misfits)
    if isinstance(shape, Union):
        return _union_converter(shape, path, misfits)
    if isinstance(shape, ListOf):
        return _list_converter(shape, path, misfits)
    return _map_converter(shape, path, misfits)


def _list_converter(shape: ListOf, path: str, misfits: list[str]) -> _Convert:
    convert_item = _converter(shape.item, f"{path}.*", misfits)

    def convert(value: Any) -> Any:
        if type(value) is not list:
            _note(misfits, path, "an array", value)
            return None
        return [None if item is None else convert_item(item) for item in value]

    return convert


def _map_converter(shape: MapOf, path: str, misfits: list[str]) -> _Convert:
    convert_item = _converter(shape.value, f"{path}.*", misfits)

    def convert(value: Any) -> Any:
        if type(value) is not dict:
            _note(misfits, path, "an object", value)
            return None
        return {_to_text(name): None if item is None else convert_item(item) for name, item in value.items()}

    return convert


def _record_converter(shape: Record, path: str, misfits: list[str]) -> _Convert:
    fields = {name: _converter(field, f"{path}.{name}", misfits) for name, field in shape.fields.items()}

    def convert(value: Any) -> Any:
        if type(value) is not dict:
            _note(misfits, path, "an object", value)
            return None
        record = {}
        for name, member in value.items():
            if name in fields:
                record[name] = None if member is None else fields[name](member)
            elif not misfits:
                misfits.append(_UNKNOWN_FIELD)
        return record

    return convert


def _union_converter(shape: Union, path: str, misfits: list[str]) -> _Convert:
    """Return a converter that chooses a union's branch by the JSON type of the value.

    No two branches have the same JSON type. The result is a struct in which only that branch's field is set.
    """
    branches = {name: _converter(branch, path, misfits) for name, branch in shape.fields.items()}
    json_types = {"boolean": bool, "long": Number, "double": Number, "string": str, "array": list}
    branch_by_type = {json_types.get(name, dict): name for name in branches}

    def convert(value: Any) -> Any:
        name = branch_by_type.get(type(value))
        if name is None:
            _note(misfits, path, " or ".join(branches), value)
            return None
        return {name: branches[name](value)}

    return convert


def _scalar_converter(shape: Scalar, path: str, misfits: list[str]) -> _Convert:
    read = exact_json.dumps if shape == shapes.JSON_TEXT else _scalar_reader(shape.type)
    assert read is not None, "`shape_of` and the inference choose only such types"

    def convert(value: Any) -> Any:
        try:
            return read(value)
        except ValueError, ArithmeticError:
            _note(misfits, path, str(shape.type), value)
            return None

    return convert


def _scalar_reader(data_type: pa.DataType) -> Callable[[Any], Any] | None:
    """Return the function that converts parsed JSON to this type, or None if the type is not supported.

    The function raises ValueError or ArithmeticError for a value that does not fit.
    """
    if _is_text(data_type) or _is_time(data_type):
        return _to_text
    if pa.types.is_boolean(data_type):
        return _to_boolean
    if pa.types.is_integer(data_type):
        value_count = 1 << data_type.bit_width
        lowest = -(value_count // 2) if pa.types.is_signed_integer(data_type) else 0
        return functools.partial(_to_integer, range(lowest, lowest + value_count))
    if data_type == pa.float64():
        return _to_double
    if data_type == pa.float32():
        return functools.partial(_to_float, is_single=True)
    if pa.types.is_decimal128(data_type) and data_type.scale >= 0:
        return functools.partial(_to_decimal, data_type.precision, data_type.scale)
    return None


def _to_text(value: Any) -> str:
    if type(value) is not str:
        raise ValueError(value)
    if not value.isascii():
        value.encode()  # fails for half of a surrogate pair
    return value


def _to_boolean(value: Any) -> bool:
    if type(value) is not bool:
        raise ValueError(value)
    return value


def _to_integer(allowed: range, value: Any) -> int:
    if type(value) is not Number:
        raise ValueError(value)
    try:
        number = int(value.text)
    except ValueError:
        number = _unscaled(value.text, 0)  # 2.0 and 1e3 are integers too
    if number not in allowed:
        raise ValueError(value)
    return number


def _to_double(value: Any) -> float:
    if type(value) is Number:
        number = float(value.text)
        # Most numbers are neither tiny nor large, and need none of the slow checks.
        if 0 < abs(number) < MAX_EXACT_INTEGER:
            return number
    return _to_float(value, is_single=False)


def _to_float(value: Any, *, is_single: bool) -> float:
    """Round a fraction to the nearest float. A number that is written as an integer must stay exact."""
    if type(value) is not Number:
        raise ValueError(value)
    number = to_float(value.text, is_single=is_single)
    if value.text.lstrip("-").isdigit() and int(value.text) != number:
        raise ValueError(value)
    return number


def _to_decimal(precision: int, scale: int, value: Any) -> Decimal:
    """Read a number, or a string with a number, which is how many producers protect an amount from rounding."""
    number = exact_json.loads(value.encode()) if type(value) is str else value
    if type(number) is not Number:
        raise ValueError(value)
    unscaled = _unscaled(number.text, scale)
    if abs(unscaled) >= 10**precision:
        raise ValueError(value)
    return Decimal(f"{unscaled}e{-scale}")


def _unscaled(digits: str, scale: int) -> int:
    """Return a number times ten to the power of `scale`, such as 1999 for "19.99" and the scale 2.

    Raises ValueError if the result is not an integer.
    """
    number = Decimal(digits)
    if not number:
        return 0
    if abs(number.adjusted()) > _MAX_EXPONENT:
        raise ValueError(digits)
    numerator, denominator = number.as_integer_ratio()
    unscaled, remainder = divmod(numerator * 10**scale, denominator)
    if remainder:
        raise ValueError(digits)
    return int(unscaled)
