"""Decodes columns in the *plain* formats, which need no schema: bytes, text, integers and UUIDs.

The work is proportional to the size of the data, whatever its content. So unlike the other formats, these are decoded
in the caller's process, without the limits of the worker process.
"""

import json
from typing import Final

import pyarrow as pa

from strandline_client.schemas import key_types
from strandline_client.schemas.columnar.model import DecodedColumn, decode_each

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
            # The cast does not say which row is invalid, so each row is decoded separately.
            return decode_each(column, _to_text, pa.string())
    return decode_each(
        column, lambda data: json.loads(key_types.to_json(data, format_name)), PLAIN_TYPES[format_name]
    )


def _to_text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise ValueError(f"it is not UTF-8 ({error.reason} at byte {error.start})") from None
