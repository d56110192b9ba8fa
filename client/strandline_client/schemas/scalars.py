"""Strict conversions of JSON values, and the errors for values that do not fit, which several formats share.

Python's own conversions accept too much: `float("1e999")` is infinity, and the Base64 decoder skips invalid characters.
A record must hold what the user wrote, so the conversions here raise ValueError or ArithmeticError instead. The caller
knows where the value is in the record, and turns that exception into a SchemaError with `unexpected`.
"""

import base64
import math
import struct
from decimal import Decimal
from typing import Any

from strandline_client import exact_json
from strandline_client.schemas.model import SchemaError


def to_float(digits: str, *, is_single: bool) -> float:
    """Return the nearest float with 32 bits (`is_single`) or 64 bits for the text of a number.

    Ordinary rounding is accepted. A number that is so large or so small that it would become infinity or zero is not.
    """
    exact, number = Decimal(digits), float(digits)
    if is_single:
        (number,) = struct.unpack("<f", struct.pack("<f", number))
    if math.isinf(number) != exact.is_infinite() or (number == 0) != exact.is_zero():
        raise ValueError(digits)
    return number


def from_base64(text: str) -> bytes:
    """Decode Base64, and raise ValueError unless encoding the result gives the same text.

    Python's decoder skips other characters and left-over bits, so by itself it would accept most plain text.
    """
    data = base64.b64decode(text)
    if base64.b64encode(data).decode() != text:
        raise ValueError(text)
    return data


def mismatch(path: str, text: str) -> SchemaError:
    """Return an error with the message `text` for the value at `path`.

    A path has a dot before each field name or index, as in `.lines.0.sku`. It is empty for the outermost value.
    """
    return SchemaError(f"{path[1:]}: {text}" if path else text)


def unexpected(path: str, expected: str, value: Any) -> SchemaError:
    """Return the error for a value that does not fit its type."""
    return mismatch(path, f"expected {expected}, not {exact_json.dumps(value).decode()[:60]}")
