"""Records how many aborted transactions each segment has, so that recovery notices a lost transaction index.

Only a segment with abort markers has a `.txnindex` file. A removed or emptied file therefore looks like a segment without
aborts, and `read_committed` consumers would get the aborted records. The small file `abort-counts` lists the base offset
and the number of entries of each index. Recovery replays the log from the first segment that has fewer entries than that.

The file is written before each producer snapshot, because recovery replays the batches after the snapshot anyway. It is
also written after a truncation, a swap of segments and a repair of an index. A crash can leave it out of date:

| the file is older than | effect |
|---|---|
| a truncation or a cleaning that dropped entries | one unnecessary replay |
| a cleaning that merged segments | none, because a count applies to the segment that now contains its offset |
| the deletion of segments | none, because offsets below the first segment are ignored |
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.log.small_files import ABORT_COUNTS, FileState

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.log.changes import FileChanges
    from strandline_broker.log.checkpoints import AbortsBySegment
    from strandline_broker.log.segment import Segment
    from strandline_broker.log.small_files import Reading
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)


def count_aborts(segments: Sequence[Segment]) -> AbortsBySegment:
    """Return the sizes of the transaction index files that have entries."""
    counts: AbortsBySegment = {}
    for segment in segments:
        index = segment.transactions
        if index is not None and index.flushed_count:
            counts[segment.base_offset] = index.flushed_count
    return counts


def first_incomplete(segments: Sequence[Segment], recorded: Reading[AbortsBySegment]) -> Segment | None:
    """Return the first segment whose loaded transaction index may have lost entries, or None."""
    if recorded.state is FileState.DAMAGED:
        return segments[0]
    bases = [segment.base_offset for segment in segments]
    expected: Counter[int] = Counter()
    for offset, count in (recorded.value or {}).items():
        if bases[0] <= offset < segments[-1].next_offset:
            containing_base = bases[bisect_right(bases, offset) - 1]
            expected[containing_base] += count
    indexed = count_aborts(segments)
    for segment in segments:
        if indexed.get(segment.base_offset, 0) < expected[segment.base_offset]:
            return segment
    return None


class AbortCounts:
    """Keeps the `abort-counts` file of an open log up to date. A log that never had an abort has no such file."""

    __slots__ = ("_changes", "_directory", "_disk", "_requested", "stored")

    def __init__(
        self, disk: Disk, changes: FileChanges, directory: str, recorded: Reading[AbortsBySegment]
    ) -> None:
        self._disk = disk
        self._changes = changes
        self._directory = directory
        self.stored = recorded.value
        """The content of the file, or None if there is no file or its content is unknown."""
        self._requested: AbortsBySegment | None = recorded.value if recorded.exists else {}
        """The counts after all queued writes, or None if the file is damaged or the last write has failed."""

    @property
    def is_unwritten(self) -> bool:
        """Whether the file is damaged or its last write has failed, so that the next `update` writes it."""
        return self._requested is None

    def update(self, segments: Sequence[Segment]) -> None:
        """Add a step that writes the file, if the counts have changed. The next call retries a failed write."""
        counts = count_aborts(segments)
        if counts != self._requested:
            self._write(counts)

    def store_again(self) -> None:
        """Add a step that replaces a damaged file with the newest counts, if they are known."""
        if self._requested is not None:
            self._write(self._requested)

    def _write(self, counts: AbortsBySegment) -> None:
        def done() -> None:
            self.stored = counts

        def failed(error: OSError) -> None:
            logger.warning("%s: cannot write %s: %s", self._directory, ABORT_COUNTS.name, error)
            self.stored = self._requested = None

        self._requested = counts
        write = partial(ABORT_COUNTS.write, self._disk, self._directory, counts)
        self._changes.add(write, done, failed, background=True)
