"""Decides whether a `leader-epoch-checkpoint` without a checksum can be trusted, by comparing it with the batches.

A log stores each leader epoch twice: in the header of every batch, and in that file, which has the offset at which each
epoch begins. When the broker verifies a segment, it treats a batch as damaged if the two disagree. That is right if the
file has a checksum. But earlier versions wrote the file without one, and one flipped bit in it would make all batches of
an epoch look damaged and become unreadable.

The epoch in a batch header has no checksum either, so the majority decides. One flipped bit in a segment changes the
epoch of only one batch. If two or more batches disagree with the file, the file is wrong. See
docs/design/log.md#damage-on-the-volume.
"""

from contextlib import suppress
from typing import TYPE_CHECKING

from strandline_broker.log.segments.scan import CorruptBatch

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from strandline_broker.log.segments.segment import Segment
    from strandline_broker.log.state.epochs import LeaderEpochs
    from strandline_protocol.batch import BatchHeader


def is_contradicted(epochs: LeaderEpochs, segments: Sequence[Segment], start_offset: int) -> bool:
    """Return whether at least two batches from `start_offset` on disagree with `epochs`. Raises DiskError.

    A wrong entry in the file shows at the start or the end of an epoch, so only the batches there are read at first. All
    headers are read only if one of those batches disagrees.
    """

    def disagrees_with_file(header: BatchHeader) -> bool:
        if header.base_offset < start_offset:
            return False
        # A batch with the epoch -1 has no epoch, so it cannot disagree.
        return header.leader_epoch not in (-1, epochs.epoch_of(header.base_offset))

    edges = _epoch_edges(epochs, start_offset, segments[-1].next_offset)
    if not any(disagrees_with_file(header) for header in _headers_at(segments, edges)):
        return False
    # One differing batch may itself be damaged. A second one outvotes the file.
    differing_count = 0
    for header in _all_headers(segments):
        if disagrees_with_file(header):
            differing_count += 1
            if differing_count > 1:
                return True
    return False


def _epoch_edges(epochs: LeaderEpochs, start_offset: int, end_offset: int) -> list[int]:
    """Return the offsets at which a wrong entry would show: the first and the last offset of each epoch and of the log."""
    boundaries = [start_offset, end_offset]
    boundaries += [epoch_start for _, epoch_start in epochs.entries]
    edges: set[int] = set()
    for boundary in boundaries:
        edges.update((boundary - 1, boundary))
    return sorted(offset for offset in edges if offset >= start_offset)


def _headers_at(segments: Sequence[Segment], offsets: Sequence[int]) -> Iterator[BatchHeader]:
    """Yield the header of the batch at each of `offsets`. Offsets outside the log and unreadable batches are skipped."""
    for segment in segments:
        for offset in offsets:
            if segment.base_offset <= offset < segment.next_offset:
                with suppress(CorruptBatch):
                    yield segment.header_at(segment.position_of(offset))


def _all_headers(segments: Sequence[Segment]) -> Iterator[BatchHeader]:
    """Yield the headers of all batches. If a segment cannot be read to its end, continue with the next one."""
    for segment in segments:
        with suppress(CorruptBatch):
            yield from (header for _, header in segment.intact_headers())
