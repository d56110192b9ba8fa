"""When the records of a log were appended, by the broker's clock, kept in the file `append-times` (design section 7.2).

The upload deadline and `segment.ms` count from these times. Producers' timestamps cannot replace them, because they may
be years old, in the future or absent.

A *mark* records that the records from its offset on were appended at its time or later. The log sets one with the first
append to a segment, so other appends cost nothing. Followers of a tiered partition use their leader's marks instead.
A follower keeps its own marks until a leader sends some, which a leader of an earlier version never does.

The file is never synced, because a missing mark can only make records look older: the previous mark applies, or the age is
unknown, which callers treat as overdue.
"""

from __future__ import annotations

import logging
import struct
import zlib
from bisect import bisect_right
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.files import write_end
from strandline_broker.log.names import APPEND_TIMES
from strandline_broker.wire.fetch import AppendAge

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.log.changes import FileChanges
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)

MAX_MARKS: Final = 16
_VERSION: Final = 1
_CHECKSUM = struct.Struct(">I")
_HEADER = struct.Struct(">hq")
_MARK = struct.Struct(">qq?")


class Mark(NamedTuple):
    """The records from `offset` on were appended at `time_ms` or later. Unless `is_known`, they may be older."""

    offset: int
    time_ms: int
    is_known: bool


class StoredTimes(NamedTuple):
    """The content of the file. `AppendTimes` explains the fields."""

    uploaded_end: int
    marks: list[Mark]


def encode_times(times: StoredTimes) -> bytes:
    """Encode an `append-times` file."""
    body = _HEADER.pack(_VERSION, times.uploaded_end) + b"".join(_MARK.pack(*mark) for mark in times.marks)
    return _CHECKSUM.pack(zlib.crc32(body)) + body


def decode_times(data: bytes) -> StoredTimes:
    """Decode an `append-times` file. Raises ValueError."""
    body = data[_CHECKSUM.size :]
    try:
        version, uploaded_end = _HEADER.unpack_from(body)
        if _CHECKSUM.unpack_from(data)[0] != zlib.crc32(body) or version != _VERSION:
            raise ValueError("wrong checksum or version")
        return StoredTimes(
            uploaded_end, [Mark(*fields) for fields in _MARK.iter_unpack(body[_HEADER.size :])]
        )
    except struct.error as error:
        raise ValueError(str(error)) from error


class AppendTimes:
    """The marks of one log, in the order of their offsets."""

    __slots__ = (
        "_changes",
        "_disk",
        "_follows_leader",
        "_is_write_queued",
        "_marks",
        "_path",
        "_wants_mark",
        "newest_offset",
        "uploaded_end",
    )

    def __init__(
        self,
        disk: Disk,
        changes: FileChanges,
        directory: str,
        now_ms: int,
        *,
        stored: StoredTimes | None,
        has_records: bool,
    ) -> None:
        self._changes = changes
        self._is_write_queued = False
        self._disk = disk
        self._path = f"{directory}/{APPEND_TIMES}"
        self._marks = stored.marks if stored is not None else []
        # Whether the marks come from the leader, so that appends set none.
        self._follows_leader = False
        # Whether the next append sets a mark even if it does not begin a segment.
        self._wants_mark = False
        self.uploaded_end = stored.uploaded_end if stored is not None else 0
        """The last known end offset of the uploaded records. It never causes a deletion."""
        self.newest_offset = -1
        """The offset of the last mark; -1 if there is none."""
        # A time in the future means that the clock was set back while the broker was down.
        marks = [
            mark if mark.time_ms <= now_ms else Mark(mark.offset, now_ms, is_known=False)
            for mark in self._marks
        ]
        if has_records and not marks:
            marks = [Mark(0, now_ms, is_known=False)]
        self._set(marks)

    def age_ms(self, offset: int, now_ms: int, unknown_ms: int) -> int:
        """Return the maximum age of the record at `offset`. `unknown_ms` is added if its append time is unknown."""
        if not self._marks:
            return 0
        mark = self._marks[self._index_of(offset)]
        is_known = mark.is_known and mark.offset <= offset
        age_ms = max(now_ms - mark.time_ms, 0)
        return age_ms if is_known else age_ms + unknown_ms

    def ages(self, now_ms: int) -> tuple[AppendAge, ...]:
        """Return the marks for a follower. They are ages, so the two brokers' clocks need not agree."""
        return tuple(
            AppendAge(offset, max(now_ms - time_ms, 0), known) for offset, time_ms, known in self._marks
        )

    def has_mark(self, offset: int) -> bool:
        """Return whether a mark begins exactly at `offset`."""
        return 0 <= offset <= self.newest_offset and self._marks[self._index_of(offset)].offset == offset

    def mark_next_append(self) -> None:
        """Set marks from now on, the first one with the next append."""
        self._follows_leader = False
        self._wants_mark = True

    def note_append(self, offset: int, now_ms: int, segment_base: int, *, begins_segment: bool) -> None:
        """Set a mark for an append at `offset` to the segment at `segment_base`, if it needs one."""
        if self._follows_leader or not (begins_segment or self._wants_mark):
            return
        self._wants_mark = False
        mark_offset = segment_base if begins_segment else offset
        self._replace_from([Mark(mark_offset, now_ms, is_known=True)], segment_base)

    def learn(self, ages: Sequence[AppendAge], now_ms: int, segment_base: int) -> None:
        """Use the leader's marks, because a follower that catches up appends records long after they were written."""
        self._follows_leader = True
        self._replace_from(
            [Mark(offset, now_ms - age_ms, known) for offset, age_ms, known in ages], segment_base
        )

    def note_uploaded(self, end_offset: int) -> None:
        """Record that the bucket has all records below `end_offset`."""
        if end_offset > self.uploaded_end:
            self.uploaded_end = end_offset
            self.store()

    def shift(self, delta_ms: int) -> None:
        """Move all marks by the same step as the wall clock."""
        self._set([mark._replace(time_ms=mark.time_ms + delta_ms) for mark in self._marks])

    def _index_of(self, offset: int) -> int:
        """Return the index of the mark that applies to `offset`, or 0 if the offset lies below all marks."""
        return max(bisect_right(self._marks, offset, key=lambda mark: mark.offset) - 1, 0)

    def _replace_from(self, newer: list[Mark], segment_base: int) -> None:
        """Replace the marks from the first of `newer` on, and keep only those for the active segment and for uploads."""
        marks = [mark for mark in self._marks if mark.offset < newer[0].offset] + newer
        kept: list[Mark] = []
        for mark, next_mark in pairwise(marks):
            covers_pending_upload = next_mark.offset > self.uploaded_end
            covers_active_base = mark.offset <= segment_base < next_mark.offset
            if covers_pending_upload or covers_active_base:
                kept.append(mark)
        kept.append(marks[-1])

        def ms_since_previous(index: int) -> int:
            return kept[index].time_ms - kept[index - 1].time_ms

        while len(kept) > MAX_MARKS:
            # The previous mark applies instead of a dropped one, so drop the mark that is closest to it in time.
            inner_indexes = range(1, len(kept) - 1)
            del kept[min(inner_indexes, key=ms_since_previous)]
        self._set(kept)

    def _set(self, marks: list[Mark]) -> None:
        self.newest_offset = marks[-1].offset if marks else -1
        if marks != self._marks:
            self._marks = marks
            self.store()

    @property
    def stored(self) -> StoredTimes | None:
        """What the file should contain once the log's steps have finished, or None if the log needs no file."""
        if not self.uploaded_end and not self._marks:
            return None
        return StoredTimes(self.uploaded_end, self._marks)

    def store(self) -> None:
        """Schedule a rewrite of the file. A queued step writes the newest marks, so one such step is enough."""
        if not self._is_write_queued:
            self._is_write_queued = True
            self._changes.add(self._write_file, failed=self._warn_unwritten, background=True)

    def _write_file(self) -> None:
        self._is_write_queued = False
        # Emptying the file first would free its block, and ext4 would write the new one out at once.
        write_end(self._disk, self._path, 0, encode_times(StoredTimes(self.uploaded_end, self._marks)))

    def _warn_unwritten(self, error: OSError) -> None:
        logger.warning("%s cannot be written; after a restart, records may look older: %s", self._path, error)
