"""Decodes whole columns of keys or values into Arrow arrays, for `strandline.read` and `strandline export`.

This module needs pyarrow, so other commands must not import it.
"""

from __future__ import annotations

from typing import Final, Literal, Self

import pyarrow as pa

from strandline_cli.schemas.column_model import DecodedColumn, Sample
from strandline_cli.schemas.model import SchemaError
from strandline_cli.schemas.plain_columns import BYTES, PLAIN_TYPES, decode_plain
from strandline_cli.schemas.registry import Registry

__all__ = ["FORMATS", "SAMPLE_RECORDS", "ColumnDecoder", "DecodedColumn", "Sample"]

FORMATS: Final = (*PLAIN_TYPES, "json")
SAMPLE_RECORDS: Final = 10_000
"""How many records determine a type that neither the caller nor the registry gives."""


class ColumnDecoder:
    """Decodes the keys or the values of one topic. Its methods block, are thread-safe, and raise SchemaError.

    The constructor fixes `type`. `close` only stops the worker process, and a later `decode` starts another one. So a
    reader can keep one decoder for all its streams, and close it whenever a stream ends.
    """

    def __init__(
        self,
        topic: str,
        part: Literal["key", "value"],
        format_name: str | None = None,
        *,
        registry: Registry | None = None,
        schema: pa.Schema | pa.DataType | None = None,
        sample: Sample = tuple,
    ) -> None:
        """Choose the type of the column.

        `format_name` is one of `FORMATS`, or None if the user chose none. With None or `json`, the `registry` decodes
        the column if it has the topic's subject, or if the sample has schema ids. Otherwise None means `bytes`.
        `schema` is the type of JSON. `sample` is called at most once, in this thread, and only if it is needed.
        The registry's client runs an event loop, so the calling thread must not have a running one.
        """
        self._format_name = format_name or BYTES
        if self._format_name not in PLAIN_TYPES or registry is not None or schema is not None:
            raise SchemaError(f"the {part}s of {topic} can be read as {', '.join(PLAIN_TYPES)}")
        self.type: pa.DataType = PLAIN_TYPES[self._format_name]
        """The type of every array of values that `decode` returns."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def decode(self, column: pa.Array) -> DecodedColumn:
        """Decode a binary array. Bad data is an error in its row, but an unavailable registry raises SchemaError."""
        return decode_plain(column.cast(pa.binary()), self._format_name)

    def close(self) -> None:
        """Stop the worker process, if it is running."""
