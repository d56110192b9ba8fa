"""Records what compaction has removed from a log, in the file `compaction-history`.

Each replica compacts its log by itself, which is a danger for a follower that lags. Suppose that the follower has copied
a record, and the leader then removes both that record and the tombstone that deletes it. The follower never receives the
tombstone, and keeps the deleted value forever. To detect such cases, each log tracks its `CompactionOffsets`:

- `compacted_below`: records may be missing because later records or markers below this offset superseded them.
- `removed_below`: tombstones and transaction markers below this offset may be missing.
- `removals`: a counter that rises whenever the log loses tombstones or markers.

A leader sends these values in its Fetch responses. A follower that copies compacted records inherits their gaps, so it
raises its own offsets to the leader's. It also notes the leader's epoch and counter as the *source* of its copy. While
both stay the same, the leader has removed no further tombstone, so the copy can safely continue. `replica.compaction`
decides from all this when a follower must discard its log and start over (docs/design/log.md#compaction-and-replicas).

The file is durable before the log changes, so after a crash it may overstate what is missing but never understates it.
The cleaner's thread and the threads that run the log's file changes both write it, under a lock.
"""

import logging
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.names import COMPACTION_HISTORY
from strandline_broker.log.state.checkpoints import decode_numbers, encode_numbers
from strandline_protocol.fetch_tags import NEVER_COMPACTED, CompactionOffsets

if TYPE_CHECKING:
    import threading
    from collections.abc import Callable, Iterator

    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)
NO_SOURCE: Final = (-1, -1)
"""The `source` of a log that has not copied compacted records from a leader."""


class StoredHistory(NamedTuple):
    """The content of the file. `CompactionHistory` explains the fields."""

    offsets: CompactionOffsets
    source: tuple[int, int]


def encode_history(history: StoredHistory) -> bytes:
    """Encode a `compaction-history` file."""
    return encode_numbers((*history.offsets, *history.source))


def decode_history(data: bytes) -> StoredHistory:
    """Decode a `compaction-history` file. Raises CorruptCheckpoint."""
    *offsets, source_epoch, source_removals = decode_numbers(data, 5)
    return StoredHistory(CompactionOffsets(*offsets), (source_epoch, source_removals))


class CompactionHistory:
    """The compaction offsets of one log, and the leader's log that it was last copied from."""

    __slots__ = (
        "_disk",
        "_lock",
        "_path",
        "leader_removed_below",
        "offsets",
        "replays",
        "source",
        "stored",
        "superseded_below",
    )

    def __init__(
        self,
        disk: Disk,
        directory: str,
        lock: threading.Lock,
        stored: StoredHistory | None,
        unknown_below: int,
    ) -> None:
        """Start from `stored`, which is the content of the file, or None if the file is missing or damaged.

        `unknown_below` is normally 0. If the file is damaged, the caller passes the log end, and anything below that
        offset then counts as possibly removed. `lock` keeps a write from overlapping with the deletion of the log.
        """
        self._disk = disk
        self._path = f"{directory}/{COMPACTION_HISTORY}"
        self._lock = lock
        self.offsets = NEVER_COMPACTED
        self.source = NO_SOURCE
        """The leader epoch and that leader's removal count when compacted records were last copied."""
        self.leader_removed_below = 0
        """The `removed_below` that a leader last sent, up to which a follower may remove tombstones. It is not stored."""
        self.replays = 0
        """The number of readers that are inside `replaying`. No tombstone or marker is removed while there are any."""
        self.stored = stored
        """What the file should contain, or None if there is no valid file."""
        if stored is not None:
            self.offsets, self.source = stored
        elif unknown_below:
            self.offsets = CompactionOffsets(unknown_below, unknown_below, unknown_below)
        self.superseded_below = self.offsets.compacted_below
        """The offset below which this log's records may have been compacted, for the uploads to the bucket.

        A cleaning raises `compacted_below` to the high watermark, but this offset only to the end of the range that it
        has really covered. It is not stored, so it falls back to `compacted_below` after a restart.
        """

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Keep all tombstones and markers while the caller reads the log from its start."""
        self.replays += 1
        try:
            yield
        finally:
            self.replays -= 1

    def prepare_cleaning(
        self, compacted_below: int, removed_below: int, is_aborted: Callable[[], bool]
    ) -> None:
        """Durably raise the two offsets before a cleaning removes anything. Blocks. Raises DiskError.

        The offsets never decrease here, so the caller passes 0 for one that should stay as it is. Nothing is written if
        `is_aborted` returns true, because the log may then have been reset or deleted.
        """
        with self._lock:
            if not is_aborted():
                self._store(self._raised(compacted_below, removed_below), self.source)

    def note_mapped(self, end_offset: int) -> None:
        """Raise `superseded_below`, because the log is about to lack records that others below `end_offset` supersede."""
        self.superseded_below = max(self.superseded_below, end_offset)

    def count_removal(self) -> None:
        """Raise the removal count, at the moment when a segment loses tombstones or markers."""
        self.offsets = self.offsets._replace(removals=self.offsets.removals + 1)

    def cover_untracked_cleaning(self, cleaned_offset: int) -> None:
        """Assume that any record or tombstone below `cleaned_offset` may be missing. Blocks.

        This is for a log that an earlier version compacted or copied without keeping a history. A failed write is only
        logged, and the offsets still apply in memory.
        """
        with self._lock:
            self.offsets = self._raised(cleaned_offset, cleaned_offset)
            self.note_mapped(cleaned_offset)
            try:
                self._store(self.offsets, self.source)
            except OSError as error:
                logger.warning("%s cannot be written; the next start will retry: %s", self._path, error)

    def must_learn(self, leader: CompactionOffsets, leader_epoch: int, log_end: int) -> bool:
        """Return whether `learn` must record the leader's offsets before its records are appended at `log_end`."""
        if log_end >= leader.compacted_below:
            return False  # compaction has not touched the records that the follower copies next
        offsets = self._raised(leader.compacted_below, leader.removed_below)
        return offsets != self.offsets or (leader_epoch, leader.removals) != self.source

    def learn(self, leader: CompactionOffsets, leader_epoch: int) -> None:
        """Record the leader's offsets, with the leader as their source. Blocks. Raises DiskError."""
        with self._lock:
            offsets = self._raised(leader.compacted_below, leader.removed_below)
            self._store(offsets, (leader_epoch, leader.removals))
        self.note_mapped(leader.compacted_below)

    def was_reset_to(self, offset: int) -> bool:
        """Return whether the history is as `reset(offset)` leaves it."""
        offsets = self.offsets
        return (
            offsets.compacted_below == offset and offsets.removed_below == offset and self.source == NO_SOURCE
        )

    def reset(self, offset: int) -> None:
        """Set both offsets to `offset`, even if that lowers them, and forget the source. Blocks. Raises DiskError.

        A follower does this when it starts over. A leader with an incomplete log does it to make all followers start
        over.
        """
        with self._lock:
            # A log that was never compacted and is reset to 0 has nothing to record, so it gets no file.
            if offset or self.offsets.compacted_below:
                self._store(CompactionOffsets(offset, offset, self.offsets.removals + 1), NO_SOURCE)
        self.leader_removed_below = 0
        self.superseded_below = offset

    def store(self) -> None:
        """Write the file again from memory. Blocks. Raises DiskError."""
        with self._lock:
            self._store(self.offsets, self.source)

    def _raised(self, compacted_below: int, removed_below: int) -> CompactionOffsets:
        """Return this log's offsets, each raised to at least the given value."""
        own = self.offsets
        return CompactionOffsets(
            max(own.compacted_below, compacted_below), max(own.removed_below, removed_below), own.removals
        )

    def _store(self, offsets: CompactionOffsets, source: tuple[int, int]) -> None:
        """Write the file, and use the new values once the write has succeeded. The caller must hold the lock."""
        # `count_removal` runs on the event loop and cannot write the file. Every removal is preceded by a write here, so
        # the file gets the count that the removal will produce. A restart then never returns to a count that followers
        # have already seen with fewer tombstones removed.
        stored = StoredHistory(offsets._replace(removals=offsets.removals + 1), source)
        self._disk.write_atomic(self._path, encode_history(stored))
        self.offsets, self.source, self.stored = offsets, source, stored
