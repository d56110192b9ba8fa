"""Conversions of JSON values that Avro and Protobuf share. They raise ValueError or ArithmeticError for a changed value."""

from __future__ import annotations

import base64
import math
import struct
from decimal import Decimal
from typing import Any

from strandline_cli.client import exact_json
from strandline_cli.schemas.model import SchemaError


def to_float(digits: str, *, is_single: bool) -> float:
    """Round a number to 32 or 64 bits. The result may be infinite or zero only if the number is."""
    exact, number = Decimal(digits), float(digits)
    if is_single:
        (number,) = struct.unpack("<f", struct.pack("<f", number))
    if math.isinf(number) != exact.is_infinite() or (number == 0) != exact.is_zero():
        raise ValueError(digits)
    return number


def from_base64(text: str) -> bytes:
    """Decode Base64. Python's decoder would skip other characters and left-over bits, and so accept most plain text."""
    data = base64.b64decode(text)
    if base64.b64encode(data).decode() != text:
        raise ValueError(text)
    return data


def mismatch(path: str, text: str) -> SchemaError:
    """Return the error for the value at a path such as `.lines.0.sku`."""
    return SchemaError(f"{path[1:]}: {text}" if path else text)


def unexpected(path: str, expected: str, value: Any) -> SchemaError:
    """Return the error for a value that does not fit its type."""
    return mismatch(path, f"expected {expected}, not {exact_json.dumps(value).decode()[:60]}")
