"""Tells how long ago each committed offset was written, and how long ago it last changed.

The two differ because many clients keep committing the same offset. Both are known for every group, also for one whose
consumers assign their own partitions and never become members.
"""

from typing import NamedTuple

from strandline_broker.group.records import OffsetKey, OffsetValue


class CommitAges(NamedTuple):
    """The ages of one committed offset."""

    commit_ms: int
    progress_ms: int
    """The time since the offset changed. A new coordinator may report less, because old commits are compacted."""


class RepeatedCommits:
    """Remembers the time of the first commit of each offset that was committed again."""

    def __init__(self) -> None:
        # By group and topic, and then by partition. Every entry has a committed offset, and those are limited.
        self._first_ms: dict[tuple[str, str], dict[int, int]] = {}

    def note_commit(self, key: OffsetKey, replaced: OffsetValue | None, value: OffsetValue) -> None:
        """Note that `value` is now the committed offset."""
        if replaced is not None and replaced.offset == value.offset:
            by_partition = self._first_ms.setdefault((key.group_id, key.topic), {})
            by_partition.setdefault(key.partition, replaced.commit_timestamp_ms)
        else:
            self.forget(key)

    def forget(self, key: OffsetKey) -> None:
        """Note that an offset has changed or was deleted."""
        by_partition = self._first_ms.get((key.group_id, key.topic))
        if by_partition is not None:
            by_partition.pop(key.partition, None)
            if not by_partition:
                del self._first_ms[key.group_id, key.topic]

    def ages(self, key: OffsetKey, value: OffsetValue, now_ms: int) -> CommitAges:
        """Return the ages of the committed offset `value`."""
        by_partition = self._first_ms.get((key.group_id, key.topic), {})
        first_ms = by_partition.get(key.partition, value.commit_timestamp_ms)
        return CommitAges(max(0, now_ms - value.commit_timestamp_ms), max(0, now_ms - first_ms))
