"""Decodes columns of bytes, text, integers and UUIDs. This takes linear time, so it needs no worker process."""

from __future__ import annotations

import json
from typing import Final

import pyarrow as pa

from strandline_cli.schemas import key_types
from strandline_cli.schemas.columnar.model import DecodedColumn, decode_each

BYTES: Final = "bytes"
PLAIN_TYPES: Final = {
    BYTES: pa.binary(),
    key_types.TEXT: pa.string(),
    "int": pa.int32(),
    "long": pa.int64(),
    "uuid": pa.string(),
}
"""The Arrow type of each format that has no schema."""


def decode_plain(column: pa.Array, format_name: str) -> DecodedColumn:
    """Decode a binary column in one of the formats of `PLAIN_TYPES`."""
    if format_name == BYTES:
        return DecodedColumn.without_errors(column)
    if format_name == key_types.TEXT:
        try:
            return DecodedColumn.without_errors(column.cast(pa.string()))
        except pa.ArrowInvalid:
            return decode_each(column, _to_text, pa.string())
    return decode_each(
        column, lambda data: json.loads(key_types.to_json(data, format_name)), PLAIN_TYPES[format_name]
    )


def _to_text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise ValueError(f"it is not UTF-8 ({error.reason} at byte {error.start})") from None
