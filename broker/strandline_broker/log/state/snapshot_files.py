"""Keeps track of the producer snapshot files of an open log, and writes and removes them.

To reject duplicates and follow transactions, a log remembers the latest batches of each producer. Rebuilding that
*producer state* from all batches would make a restart slow. A *snapshot* is a file with the state below one offset, so
that recovery replays only the later batches. `producers.py` describes the format.

The log decides when to take a snapshot. `SnapshotFiles` updates its list of offsets at once, and queues the disk calls
as *steps* of the log's `FileChanges`, which a thread runs in order. After each successful write, the snapshots
before the newest `SNAPSHOTS_KEPT` are removed, except those at the segments of a tiered log. Retention removes the
snapshots of deleted segments.
"""

import logging
from bisect import bisect_right, insort
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from strandline_broker.log.disk.files import ClosedFile, write_file
from strandline_broker.log.producers import SNAPSHOTS_KEPT, snapshot_path

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.log.segments.segment import Segment
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)
SMALL_SNAPSHOT_BYTES: Final = 16 << 10
"""A tiered log keeps a snapshot of this size for every segment, however small the segments are."""


def segment_snapshots(offsets: list[int], segments: list[Segment], snapshot_bytes: int) -> set[int]:
    """Return the offsets at which a tiered log keeps old snapshots, if each has about `snapshot_bytes`.

    Large snapshots of small segments would multiply the size of the log. They are therefore kept only once per
    `snapshot_bytes` of batches, which are as quick to replay. The oldest usable snapshot stays if earlier batches are gone.
    """
    if snapshot_bytes <= SMALL_SNAPSHOT_BYTES:
        snapshot_bytes = 0
    usable = {offset for offset in offsets if offset >= segments[0].base_offset}
    kept = {min(usable)} if usable and segments[0].base_offset > 0 else set()
    replay_bytes = 0
    for previous, segment in pairwise(segments):
        replay_bytes += previous.size
        if segment.base_offset in usable and replay_bytes >= snapshot_bytes:
            kept.add(segment.base_offset)
            replay_bytes = 0
    return kept


def expendable_snapshots(offsets: list[int], first_segment_offset: int) -> list[int]:
    """Return those of the ascending `offsets` whose snapshots only shorten a replay.

    The two newest snapshots stay. So does the oldest usable one, which has the producers of offloaded batches.
    """
    oldest_usable = next((offset for offset in offsets if offset >= first_segment_offset), None)
    return [offset for offset in offsets[:-2] if offset != oldest_usable]


class SnapshotFiles:
    """The producer snapshots in one log's directory. Iterating yields their offsets."""

    __slots__ = (
        "_changes",
        "_disk",
        "_is_log_offline",
        "_next_start",
        "_unwritten",
        "directory",
        "lost_through",
        "offsets",
    )

    def __init__(
        self, disk: Disk, changes: FileChanges, directory: str, is_log_offline: Callable[[], bool]
    ) -> None:
        self._disk = disk
        self._changes = changes
        self.directory = directory
        self._is_log_offline = is_log_offline
        self.offsets: list[int] = []
        """The offsets of the snapshots in ascending order, including those whose write is still queued."""
        self.lost_through = 0
        """The highest offset at which the log is known to have lost a snapshot, or to have started without one."""
        # The offset to which the local start is moving. Its snapshot stays, whatever its size.
        self._next_start = 0
        # The contents of the snapshots whose writes are queued. An outdated file may still have the same name.
        self._unwritten: dict[int, bytes] = {}

    def __iter__(self) -> Iterator[int]:
        return iter(self.offsets)

    def reset(self, offsets: list[int], first_segment_offset: int) -> None:
        """Replace the list of snapshots with those that recovery has found."""
        self.offsets = list(offsets)
        self._unwritten.clear()
        self.lost_through = 0 if first_segment_offset in offsets else first_segment_offset

    def note_lost(self, offset: int) -> None:
        """Record that the log may have to start at `offset` without a snapshot."""
        self.lost_through = max(self.lost_through, offset)

    def read(self, offset: int) -> bytes:
        """Return the contents of a snapshot. Any thread may call this. Raises OSError."""
        return self._unwritten.get(offset) or self._disk.read_bytes(snapshot_path(self.directory, offset))

    def are_all_below(self, offset: int) -> bool:
        """Return whether a snapshot at `offset` would be newer than all existing ones."""
        return not self.offsets or self.offsets[-1] < offset

    def write(
        self,
        offset: int,
        data: bytes,
        check_transactions: Callable[[], None],
        tiered_segments: Callable[[], list[Segment]],
    ) -> ClosedFile | None:
        """Queue the write of a snapshot, and return the file, which the caller must sync afterwards.

        A failed write is logged and the snapshot is dropped. During recovery and shutdown the write runs at once, and
        the result is None if it has failed.

        `check_transactions` raises DiskError if a transaction index could not be written. The snapshot is then not
        written either, because recovery replays only the batches after it and would miss the unwritten aborts.

        `tiered_segments` returns the segments of a tiered log, and none for any other log.
        """
        path = snapshot_path(self.directory, offset)

        def write_snapshot() -> None:
            check_transactions()
            write_file(self._disk, path, data)

        def remove_oldest() -> None:
            self._end_write(offset, data)
            # Later snapshots are not counted, because their writes are still queued and may fail.
            old_offsets = self.offsets[: bisect_right(self.offsets, offset)][:-SNAPSHOTS_KEPT]
            if self._is_log_offline() or not old_offsets:
                return
            segments = tiered_segments()
            kept = segment_snapshots(self.offsets, segments, len(data)) if segments else set()
            for old_offset in old_offsets:
                if old_offset not in kept and old_offset != self._next_start:
                    self._remove_in_background(old_offset)

        self._begin_write(offset, data)
        discard = partial(self._discard, offset, data)
        inline_error = self._changes.add(write_snapshot, remove_oldest, discard, background=True)
        return ClosedFile(self._disk, path) if inline_error is None else None

    def insert(self, offset: int, data: bytes, check_transactions: Callable[[], None] = lambda: None) -> None:
        """Like `write`, for the missing snapshot at a local start. The step also makes the file durable."""

        def write_snapshot() -> None:
            check_transactions()
            self._disk.write_atomic(snapshot_path(self.directory, offset), data)

        if offset in self.offsets:
            return
        self._begin_write(offset, data)
        done, discard = partial(self._end_write, offset, data), partial(self._discard, offset, data)
        self._changes.add(write_snapshot, done, discard, background=True)

    def write_required(self, offset: int, data: bytes) -> None:
        """Durably write a snapshot that no replay could replace. A failure takes the log offline. Raises DiskError."""
        self._begin_write(offset, data)
        write_snapshot = partial(self._disk.write_atomic, snapshot_path(self.directory, offset), data)
        self._changes.add(write_snapshot, partial(self._end_write, offset, data))

    def keep_for_start(self, offset: int) -> None:
        """Keep the snapshot at `offset`, because the local start is moving there, or record that there is none."""
        self._next_start = offset
        if offset not in self.offsets:
            self.note_lost(offset)

    def _begin_write(self, offset: int, data: bytes) -> None:
        # The offset is listed before the file exists, so that a truncation in between removes the file.
        insort(self.offsets, offset)
        self._unwritten[offset] = data

    def _end_write(self, offset: int, data: bytes) -> None:
        if self._unwritten.get(offset) is data:  # otherwise a later write of that offset is queued
            del self._unwritten[offset]

    def _discard(self, offset: int, data: bytes, error: OSError) -> None:
        """Handle a failed write. A partial file would displace a good snapshot, and the scrub would report it."""
        logger.warning("%s: cannot write the producer snapshot at %d: %s", self.directory, offset, error)
        self._end_write(offset, data)
        if not self._is_log_offline() and offset in self.offsets:
            self.note_lost(offset)
            self._remove_in_background(offset)

    def remove_expendable(self, first_segment_offset: int) -> None:
        """Remove the `expendable_snapshots`. A failure is only logged."""
        for offset in expendable_snapshots(self.offsets, first_segment_offset):
            self._remove_in_background(offset)

    def remove_below(self, offset: int) -> None:
        """Remove the snapshots below `offset`, except the log's newest one. A failure is only logged."""
        while len(self.offsets) > 1 and self.offsets[0] < offset:
            self._remove_in_background(self.offsets[0])

    def _remove_in_background(self, offset: int) -> None:
        self.offsets.remove(offset)
        path = snapshot_path(self.directory, offset)
        warn = partial(logger.warning, "cannot remove %s: %s", path)
        self._changes.add(partial(self._disk.remove, path), failed=warn, background=True)

    def remove(self, offset: int) -> None:
        """Remove the snapshot at `offset`. Raises DiskError."""
        self.note_lost(offset)
        self.offsets.remove(offset)
        self._remove_file(offset)

    def remove_above(self, offset: int) -> None:
        """Remove the snapshots above `offset`, newest first. Raises DiskError."""
        while self.offsets and self.offsets[-1] > offset:
            self._remove_file(self.offsets.pop())

    def remove_all(self) -> None:
        """Remove all snapshots, newest first. Raises DiskError."""
        while self.offsets:
            self._remove_file(self.offsets.pop())

    def _remove_file(self, offset: int) -> None:
        """Add a step that removes the file of a snapshot, without changing `offsets`. Raises DiskError."""
        if offset == self._next_start:
            self.note_lost(offset)
        self._changes.add(partial(self._disk.remove, snapshot_path(self.directory, offset)))
