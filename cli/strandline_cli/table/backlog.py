"""The batches that were fetched but not yet turned into rows. Collecting them keeps the row groups large."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from strandline_broker.wire.batch import iter_batches
from strandline_cli.export.model import Slice
from strandline_cli.table.checkpoint import BatchDigest, Position

_FULL_BYTES: Final = 6 << 20
_OVERHEAD_BYTES: Final = 1 << 10
"""The memory of a slice apart from its data."""


class _Entry(NamedTuple):
    """A slice, with the positions of its partition before and after it."""

    slice: Slice
    before: Position
    after: Position


class Backlog:
    """Slices in the order in which they were fetched. Their rows are written in that order too."""

    def __init__(self) -> None:
        self._entries: list[_Entry] = []
        self._bytes = 0

    @property
    def slices(self) -> list[Slice]:
        """The slices in their order."""
        return [entry.slice for entry in self._entries]

    @property
    def is_full(self) -> bool:
        """Whether the slices must be written before more are fetched."""
        return self._bytes >= _FULL_BYTES

    def add(self, slice_: Slice, before: Position) -> Position:
        """Append a slice that begins at a position, and return the position at its end."""
        after = _position_at(slice_, slice_.offsets.stop, before)
        self._entries.append(_Entry(slice_, before, after))
        self._bytes += len(slice_.data) + _OVERHEAD_BYTES
        return after

    def positions_after(self, partition: int, offset: int) -> Mapping[int, Position]:
        """Return the positions that change if all rows up to and including this record are written."""
        positions = {}
        for slice_, before, after in self._entries:
            if slice_.partition == partition and offset in slice_.offsets:
                positions[partition] = _position_at(slice_, offset + 1, before)
                return positions
            positions[slice_.partition] = after
        raise AssertionError("every row comes from a slice")


def _position_at(slice_: Slice, next_offset: int, before: Position) -> Position:
    """Return the position at an offset of a slice, with the digest of the batch that has the offset before it."""
    for _, header in iter_batches(slice_.data):
        if header.next_offset >= next_offset:
            return before._replace(next_offset=next_offset, last_batch=BatchDigest.of(header))
    raise AssertionError("a slice's batches cover its offsets")
