"""Holds the record batches that a Table's writer has fetched but not yet turned into rows.

Each write to a Parquet file becomes a row group, and small row groups are slow to query. The writer therefore collects
the results of many fetches in a *backlog* before it writes them. An *excerpt* is one such result: consecutive batches of
one partition.

The writer may have to commit when only a part of the backlog is written, for example because the data files are full.
The backlog then tells it the *position* of each partition, that is, how far the written rows reach.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from strandline_client.reading.source import Excerpt
from strandline_protocol.batch import iter_batches
from strandline_workers.table.checkpoint import BatchDigest, Position

_FULL_BYTES: Final = 6 << 20
"""A backlog of this size is large enough to be written."""
_OVERHEAD_BYTES: Final = 1 << 10
"""An estimate of an excerpt's memory apart from its data, so that many tiny excerpts also fill the backlog."""


class _Entry(NamedTuple):
    """An excerpt, with the positions of its partition before and after it."""

    excerpt: Excerpt
    before: Position
    after: Position


class Backlog:
    """Excerpts in the order in which they were fetched. Their rows are written in that order too."""

    def __init__(self) -> None:
        self._entries: list[_Entry] = []
        self._bytes = 0

    @property
    def excerpts(self) -> list[Excerpt]:
        """The excerpts in their order."""
        return [entry.excerpt for entry in self._entries]

    @property
    def is_full(self) -> bool:
        """Whether the excerpts must be written before more are fetched."""
        return self._bytes >= _FULL_BYTES

    def add(self, excerpt: Excerpt, before: Position) -> Position:
        """Append an excerpt that begins at a position, and return the position at its end."""
        after = _position_at(excerpt, excerpt.offsets.stop, before)
        self._entries.append(_Entry(excerpt, before, after))
        self._bytes += len(excerpt.data) + _OVERHEAD_BYTES
        return after

    def positions_after(self, partition: int, offset: int) -> Mapping[int, Position]:
        """Return the positions that are reached when all rows up to and including this record are written.

        Rows are written in the order of the excerpts. So earlier excerpts count in full, the record's own excerpt counts
        up to the record, and later excerpts do not count. A partition that has only later excerpts is absent from the
        result.
        """
        positions = {}
        for excerpt, before, after in self._entries:
            if excerpt.partition == partition and offset in excerpt.offsets:
                positions[partition] = _position_at(excerpt, offset + 1, before)
                return positions
            positions[excerpt.partition] = after
        raise AssertionError("every row comes from an excerpt")


def _position_at(excerpt: Excerpt, next_offset: int, before: Position) -> Position:
    """Return the position after reading an excerpt up to, but not including, `next_offset`.

    The position gets the digest of the last batch that was read, and keeps the other fields of `before`.
    """
    for _, header in iter_batches(excerpt.data):
        if header.next_offset >= next_offset:
            return before._replace(next_offset=next_offset, last_batch=BatchDigest.of(header))
    raise AssertionError("an excerpt's batches cover its offsets")
