"""Checks leader epochs that come from a file without a checksum against the batches (design section 6.7).

A verification takes a batch whose epoch differs from the log's epochs for damaged. One flipped bit in the
`leader-epoch-checkpoint` of an earlier version would thus make a whole epoch unreadable. Neither side has a checksum, so
the majority decides: one flipped bit changes the epoch of only one batch.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from strandline_broker.log.scan import CorruptBatch

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from strandline_broker.log.epochs import LeaderEpochs
    from strandline_broker.log.segment import Segment
    from strandline_broker.wire.batch import BatchHeader


def is_contradicted(epochs: LeaderEpochs, segments: Sequence[Segment], start_offset: int) -> bool:
    """Return whether the batches from `start_offset` on prove the epochs wrong. Raises DiskError.

    If the epochs are correct, only the first and the last batch of each epoch are read.
    """

    def differs(header: BatchHeader) -> bool:
        if header.base_offset < start_offset:
            return False
        return header.leader_epoch not in (-1, epochs.epoch_of(header.base_offset))

    edges = _epoch_edges(epochs, start_offset, segments[-1].next_offset)
    if not any(differs(header) for header in _headers_at(segments, edges)):
        return False
    # One differing batch may itself be damaged. A second one outvotes the file.
    differing_count = 0
    for header in _all_headers(segments):
        if differs(header):
            differing_count += 1
            if differing_count > 1:
                return True
    return False


def _epoch_edges(epochs: LeaderEpochs, start_offset: int, end_offset: int) -> list[int]:
    """Return the offsets on both sides of each epoch's start and of the log's ends, from `start_offset` on."""
    boundaries = [start_offset, end_offset]
    boundaries += [epoch_start for _, epoch_start in epochs.entries]
    edges: set[int] = set()
    for boundary in boundaries:
        edges.update((boundary - 1, boundary))
    return sorted(offset for offset in edges if offset >= start_offset)


def _headers_at(segments: Sequence[Segment], offsets: Sequence[int]) -> Iterator[BatchHeader]:
    for segment in segments:
        for offset in offsets:
            if segment.base_offset <= offset < segment.next_offset:
                with suppress(CorruptBatch):
                    yield segment.header_at(segment.position_of(offset))


def _all_headers(segments: Sequence[Segment]) -> Iterator[BatchHeader]:
    for segment in segments:
        with suppress(CorruptBatch):
            yield from (header for _, header in segment.intact_headers())
