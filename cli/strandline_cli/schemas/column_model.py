"""The result of decoding a column, which the reading process and the worker process share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import pyarrow as pa

Sample = Callable[[], Iterable[pa.Array]]
"""Reads the first keys or values of a topic, as binary arrays. The caller stops iterating when it has enough."""


class DecodedColumn(NamedTuple):
    """One result for each row of a column. A row has a value or an error, and a tombstone has neither."""

    values: pa.Array
    errors: pa.Array
    """Strings that say why a row was not decoded."""

    @classmethod
    def without_errors(cls, values: pa.Array) -> DecodedColumn:
        """Return the result for a column in which every row was decoded."""
        return cls(values, pa.nulls(len(values), pa.string()))

    @classmethod
    def with_errors(cls, values: pa.Array, errors: Mapping[int, str]) -> DecodedColumn:
        """Return the result for the errors by row. Those rows of `values` must be null."""
        if not errors:
            return cls.without_errors(values)
        return cls(values, pa.array(map(errors.get, range(len(values))), pa.string(), size=len(values)))


def decode_each(column: pa.Array, decode: Callable[[bytes], Any], data_type: pa.DataType) -> DecodedColumn:
    """Decode one row at a time, with a function that raises ValueError for bad data."""
    values: list[Any] = []
    errors: dict[int, str] = {}
    for row, data in enumerate(column.to_pylist()):
        try:
            values.append(None if data is None else decode(data))
        except ValueError as error:
            values.append(None)
            errors[row] = str(error)
    return DecodedColumn.with_errors(pa.array(values, data_type), errors)
