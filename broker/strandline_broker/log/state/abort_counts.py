"""Records how many aborted transactions each segment has, so that recovery notices a lost transaction index.

A segment's *transaction index*, the `.txnindex` file, has one entry for each abort marker in the segment.
`read_committed` consumers depend on it to skip aborted records. A segment without aborts has no such file, so a file that
was removed or emptied would go unnoticed, and those consumers would receive the aborted records.

Each log therefore keeps the small file `abort-counts`, which lists the base offset and the number of entries of each
index. Recovery compares the indexes with it (`first_incomplete`), and rebuilds them by replaying the log from the first
segment that has too few entries.

The file need not be written for every abort. Recovery always replays the batches after the latest snapshot of the
producer state, so it is enough to write the file before each snapshot. It is also written after a truncation, after
segments were replaced, and after the repair of an index. A crash can leave the file out of date, which does no harm:

| the file was written before | effect on recovery |
|---|---|
| a truncation or a compaction that dropped entries | one unnecessary replay |
| a compaction that merged segments | none, because a count applies to the segment that now contains its offset |
| the deletion of segments | none, because offsets below the first segment are ignored |
"""

import logging
from bisect import bisect_right
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.log.state.small_files import ABORT_COUNTS, FileState, Reading

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.log.segments.segment import Segment
    from strandline_broker.log.state.checkpoints import AbortsBySegment
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)


def count_aborts(segments: Sequence[Segment]) -> AbortsBySegment:
    """Return the number of entries in each segment's transaction index file. Segments without entries are omitted."""
    counts: AbortsBySegment = {}
    for segment in segments:
        index = segment.transactions
        if index is not None and index.flushed_count:
            counts[segment.base_offset] = index.flushed_count
    return counts


def first_incomplete(segments: Sequence[Segment], recorded: Reading[AbortsBySegment]) -> Segment | None:
    """Return the first segment whose transaction index may have lost entries, or None if all indexes are complete.

    `recorded` is the result of reading `abort-counts`. If that file is damaged, no index can be checked, so the result is
    the log's first segment. A missing file means that no aborts are expected.
    """
    if recorded.state is FileState.DAMAGED:
        return segments[0]
    bases = [segment.base_offset for segment in segments]
    # Compaction may have merged segments since the file was written, so add each count to the segment that now contains
    # the recorded base offset.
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
    """Keeps the `abort-counts` file of an open log up to date. A log that never had an abort has no such file.

    The methods do not wait for the disk. They add the write to the log's `FileChanges`, where a thread runs it.
    """

    __slots__ = ("_changes", "_directory", "_disk", "_queued_counts", "stored")

    def __init__(
        self, disk: Disk, changes: FileChanges, directory: str, recorded: Reading[AbortsBySegment]
    ) -> None:
        self._disk = disk
        self._changes = changes
        self._directory = directory
        self.stored = recorded.value
        """The content of the file, or None if there is no file or its content is unknown."""
        self._queued_counts: AbortsBySegment | None = recorded.value if recorded.exists else {}
        """What the file will contain after all queued writes, or None if it is damaged or the last write has failed.

        None differs from any counts, so it makes the next `update` write the file.
        """

    @property
    def is_unwritten(self) -> bool:
        """Whether the file is damaged or its last write has failed, so that the next `update` writes it."""
        return self._queued_counts is None

    def update(self, segments: Sequence[Segment]) -> None:
        """Queue a write of the file if the counts have changed, or if the previous write has failed."""
        counts = count_aborts(segments)
        if counts != self._queued_counts:
            self._queue_write(counts)

    def store_again(self) -> None:
        """Queue a write of the latest counts, because the periodic check has found the file damaged.

        This does nothing while `is_unwritten` is true. The counts are then unknown, and the caller must use `update`.
        """
        if self._queued_counts is not None:
            self._queue_write(self._queued_counts)

    def _queue_write(self, counts: AbortsBySegment) -> None:
        def done() -> None:
            self.stored = counts

        def failed(error: OSError) -> None:
            logger.warning("%s: cannot write %s: %s", self._directory, ABORT_COUNTS.name, error)
            self.stored = self._queued_counts = None

        self._queued_counts = counts
        write = partial(ABORT_COUNTS.write, self._disk, self._directory, counts)
        self._changes.add(write, done, failed, background=True)
