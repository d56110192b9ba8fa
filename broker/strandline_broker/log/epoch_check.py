"""Checks leader epochs that come from a file without a checksum against the batches (design section 6.7).

A verification takes a batch whose epoch differs from the log's epochs for damaged. One flipped bit in the
`leader-epoch-checkpoint` of an earlier version would thus make a whole epoch unreadable. Neither side has a checksum, so
the majority decides: one flipped bit changes the epoch of only one batch.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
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
        return header.base_offset >= start_offset and (
            header.leader_epoch not in (-1, epochs.epoch_of(header.base_offset))
        )

    starts = [start_offset, *(start for _, start in epochs.entries), segments[-1].next_offset]
    edges = sorted({offset for start in starts for offset in (start - 1, start) if offset >= start_offset})
    if not any(map(differs, _headers_at(segments, edges))):
        return False
    return len(list(islice(filter(differs, _all_headers(segments)), 2))) > 1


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
