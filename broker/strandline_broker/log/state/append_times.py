"""Tracks when the records of a log were appended, by the broker's clock, in the file `append-times`.

Two deadlines count from the append of a record: the active segment must be rolled after `segment.ms`, and the records of
a tiered log must be uploaded to the bucket in time. The records' own timestamps cannot be used for this, because
producers choose them, and they may be years old, in the future or absent.

Storing a time for every append would be too expensive, so the log keeps a few *marks*. A mark says that the records from
its offset on were appended at its time or later. With marks at offset 0 for 10:00 and at offset 500 for 10:05, the record
at offset 300 counts as appended at 10:00. The computed age of a record can thus be too high, but never too low.

The log sets a mark with the first append to each segment, so other appends cost nothing. A follower of a tiered partition
uses its leader's marks instead, because it may copy a record long after the leader has appended it. It sets its own marks
until a leader sends some, which a leader of an earlier version never does.

The file is never synced, because a lost mark can only make records look older. Either the previous mark applies, or the
age is unknown, which callers treat as overdue. See docs/design/tiering.md#what-is-uploaded.

Followers receive the times as ages, which they subtract from the time of their request, so neither another clock nor a
delayed response postpones a deadline. When the wall clock is set back, a running broker shifts the stored times. If the
broker is down, a step that is smaller than the record's age goes unnoticed, and delays the upload by that much.
"""

import logging
import struct
import zlib
from bisect import bisect_right
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.log.disk.files import write_end
from strandline_broker.log.names import APPEND_TIMES
from strandline_protocol.fetch_tags import AppendAge

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.log.disk.changes import FileChanges
    from strandline_broker.seams.disk import Disk

logger = logging.getLogger(__name__)

#: The most marks that a log keeps. The limit keeps the file small, and also the Fetch responses that carry the marks.
MAX_MARKS: Final = 16
_VERSION: Final = 1
# The file consists of a CRC-32 of the rest, a header with the version and `uploaded_end`, and then the marks.
_CHECKSUM: Final = struct.Struct(">I")
_HEADER: Final = struct.Struct(">hq")
_MARK: Final = struct.Struct(">qq?")


class Mark(NamedTuple):
    """A statement that the records from `offset` on were appended at `time_ms` or later."""

    offset: int
    time_ms: int
    is_known: bool
    """False if the real time is lost. `time_ms` is then when the broker found the records, and they may be much older."""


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
        """The offset below which the records are known to be in the bucket, so that their marks are no longer needed.

        The value may lag behind the uploads. It is never a reason to delete records.
        """
        self.newest_offset = -1
        """The offset of the last mark; -1 if there is none."""
        # A time in the future means that the clock was set back while the broker was down, so the real age is unknown.
        marks = [
            mark if mark.time_ms <= now_ms else Mark(mark.offset, now_ms, is_known=False)
            for mark in self._marks
        ]
        if has_records and not marks:
            # The file is lost, or a version that did not keep it has written the log.
            marks = [Mark(0, now_ms, is_known=False)]
        self._set_and_store(marks)

    def age_ms(self, offset: int, now_ms: int, unknown_ms: int) -> int:
        """Return the highest age that the record at `offset` can have, or 0 if the log has no marks.

        If the append time is unknown, the record counts as having been `unknown_ms` old at the time of its mark. A caller
        passes its deadline here in order to treat such a record as overdue.
        """
        if not self._marks:
            return 0
        mark = self._marks[self._index_of(offset)]
        is_known = mark.is_known and mark.offset <= offset
        age_ms = max(now_ms - mark.time_ms, 0)
        return age_ms if is_known else age_ms + unknown_ms

    def ages(self, now_ms: int) -> tuple[AppendAge, ...]:
        """Return the marks in the form that a leader sends to its followers.

        Each time is converted to an age, so the clocks of the two brokers need not agree.
        """
        return tuple(
            AppendAge(offset, max(now_ms - time_ms, 0), known) for offset, time_ms, known in self._marks
        )

    def has_mark(self, offset: int) -> bool:
        """Return whether a mark begins exactly at `offset`."""
        return 0 <= offset <= self.newest_offset and self._marks[self._index_of(offset)].offset == offset

    def mark_next_append(self) -> None:
        """Stop relying on a leader's marks, and set a mark with the next append even if it does not begin a segment."""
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
        """Adopt the marks that the leader has sent, and stop setting marks for this log's own appends.

        `ages` must not be empty. `segment_base` is the base offset of the active segment, whose mark must be kept.
        """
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
        """Move all marks by `delta_ms`, because the wall clock has jumped by that much. The ages then stay the same."""
        self._set_and_store([mark._replace(time_ms=mark.time_ms + delta_ms) for mark in self._marks])

    def _index_of(self, offset: int) -> int:
        """Return the index of the mark that applies to `offset`, or 0 if the offset lies below all marks."""
        return max(bisect_right(self._marks, offset, key=lambda mark: mark.offset) - 1, 0)

    def _replace_from(self, newer: list[Mark], segment_base: int) -> None:
        """Add the marks in `newer`, which replace all marks from their first offset on, and drop the unneeded marks.

        A mark is still needed if it covers records that are not uploaded yet, or the start of the active segment at
        `segment_base`. The last mark is always kept, because it covers future appends.
        """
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
        self._set_and_store(kept)

    def _set_and_store(self, marks: list[Mark]) -> None:
        """Use `marks` from now on, and queue a write of the file if they differ from the current ones."""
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
        # Overwrite the file in place. Emptying it first would free its block, and ext4 would then write the new block to
        # the disk at once instead of leaving it in the cache.
        write_end(self._disk, self._path, 0, encode_times(StoredTimes(self.uploaded_end, self._marks)))

    def _warn_unwritten(self, error: OSError) -> None:
        logger.warning("%s cannot be written; after a restart, records may look older: %s", self._path, error)
