"""The result of decoding a column, and the functions that split a column and join the results again.

A *column* is the keys or the values of many records, as one Arrow array. Its result is later placed beside the offsets
and timestamps of the same records, so row N of the result must belong to row N of the input, even if other rows fail:

    input        values       errors
    {"id": 1}    {"id": 1}    null
    {"id": "x"}  {"id": null} id: expected int64       (a partial row)
    {"id":       null         it is not valid JSON
    null         null         null                     (a tombstone)

Decoders work on parts of a column, such as the rows with one schema. `DecodedColumn.concatenate` and
`DecodedColumn.interleave` put the results of those parts back in the original order.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import pyarrow as pa

from strandline_client.schemas.model import reason_of

Sample = Callable[[], Iterable[pa.Array]]
"""Reads the first keys or values of a topic, as binary arrays. The caller stops iterating when it has enough."""

_PARTS: Final = 16
"""Into how many parts a range of rows is split to find the row that made it fail.

The bad row fails once more at each level of splitting. Halving would need four times as many levels.
"""


class Leniency(NamedTuple):
    """What a decoder may drop from a record without an error."""

    ignores_unknown_fields: bool = False
    cuts_nanoseconds: bool = False
    """Whether timestamps in nanoseconds become microseconds, which also hold the years 1 to 9999."""


STRICT: Final = Leniency()


class DecodedColumn(NamedTuple):
    """One result for each row of a column. A partial row has both a value and an error, and a tombstone has neither."""

    values: pa.Array
    errors: pa.Array
    """Strings that say why a row was not decoded completely."""

    @classmethod
    def without_errors(cls, values: pa.Array) -> DecodedColumn:
        """Return the result for a column in which every row was decoded."""
        return cls(values, pa.nulls(len(values), pa.string()))

    @classmethod
    def failed(cls, length: int, data_type: pa.DataType, reason: str) -> DecodedColumn:
        """Return the result for a column in which every row has the same error."""
        return cls(pa.nulls(length, data_type), pa.repeat(pa.scalar(reason, pa.string()), length))

    @classmethod
    def concatenate(cls, parts: Sequence[DecodedColumn]) -> DecodedColumn:
        """Join the results for consecutive parts of a column. There must be at least one part."""
        if len(parts) == 1:
            return parts[0]
        return cls(
            pa.concat_arrays([part.values for part in parts]),
            pa.concat_arrays([part.errors for part in parts]),
        )

    @classmethod
    def interleave(cls, length: int, groups: Sequence[Group]) -> DecodedColumn:
        """Return the result for a column of `length` rows from the results for disjoint groups of its rows.

        There must be at least one group. A row that is in no group becomes a tombstone.
        """
        import pyarrow.compute as pc

        joined = cls.concatenate([group.result for group in groups])
        if len(groups) == 1 and len(joined.values) == length:
            return joined
        rows = pa.concat_arrays([group.rows.cast(pa.int64()) for group in groups])
        # `rows` maps each joined result to its row. The inverse maps each row to its result, and is null for a row in no
        # group, for which `take` returns null.
        positions = pc.inverse_permutation(rows, max_index=length - 1)
        return cls(joined.values.take(positions), joined.errors.take(positions))


class Group(NamedTuple):
    """The result for some rows of a column, such as those with one schema."""

    rows: pa.Array
    """The positions of the rows in the column, in ascending order."""
    result: DecodedColumn


def decode_each(
    column: pa.Array,
    read: Callable[[bytes], Any],
    data_type: pa.DataType,
    build: Callable[[list[Any]], pa.Array] | None = None,
    misfits: list[str] | None = None,
) -> DecodedColumn:
    """Decode a column one row at a time, so that a bad row becomes an error without affecting any other row.

    First, `read` turns the bytes of each row into a Python object, the *item*. It may raise any exception for bad data.
    Then `build` turns a list of items into an array of `data_type`, with null for None. It raises ValueError or
    OverflowError if any item does not fit, and is then called with smaller lists to find that item. Without `build`,
    the items go directly to `pyarrow.array`.

    If `read` leaves out a part of a record, it appends the reason to `misfits`. The row then has its item and that error.
    """
    items: list[Any] = []
    errors: list[str | None] = [None] * len(column)
    for data in column.to_pylist():
        try:
            items.append(None if data is None else read(data))
        except MemoryError:
            raise  # The worker process has exceeded its limit, which its parent handles.
        except Exception as error:  # noqa: BLE001 - the libraries raise many types for invalid input
            errors[len(items)] = reason_of(error)
            items.append(None)
        if misfits:
            row = len(items) - 1
            errors[row] = errors[row] or misfits[0]
            misfits.clear()

    def build_rows(rows: range) -> Iterator[pa.Array]:
        """Yield arrays for the rows. If an item does not fit, split the rows until only that item becomes an error."""
        part = items[rows.start : rows.stop]
        try:
            yield build(part) if build else pa.array(part, data_type)
        except (ValueError, OverflowError) as error:
            if len(rows) == 1:
                errors[rows.start] = reason_of(error)
                yield pa.nulls(1, data_type)
                return
            for smaller in split(rows):
                yield from build_rows(smaller)

    arrays = list(build_rows(range(len(items))))
    values = arrays[0] if len(arrays) == 1 else pa.concat_arrays(arrays)
    assert len(values) == len(column), "`build` returns one value for each item"
    return DecodedColumn(values, pa.array(errors, pa.string()))


def split(rows: range) -> list[range]:
    """Split at least two rows into smaller ranges, to find the rows that made the whole range fail."""
    size = math.ceil(len(rows) / _PARTS)
    return [rows[start : start + size] for start in range(0, len(rows), size)]


def to_ipc(*arrays: pa.Array) -> bytes:
    """Serialize arrays of the same length for the pipe to or from the worker."""
    batch = pa.record_batch(list(arrays), names=[str(index) for index in range(len(arrays))])
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema) as writer:
        writer.write_batch(batch)
    return bytes(sink.getvalue().to_pybytes())


def from_ipc(data: bytes) -> list[pa.Array]:
    """Return the arrays that `to_ipc` serialized."""
    return list(pa.ipc.open_stream(data).read_next_batch().columns)
