"""Decides which new replicas may copy records to this broker's volume, so that they do not fill it.

A *copy* is a new replica that is catching up with its leader. Copies arise when a topic gets more replicas, a partition is
reassigned, another broker is drained, or this broker's volume is replaced. If they filled the volume, the broker would
have to throttle its producers (`replica.disk_pressure`). The fetcher therefore consults `CopyRoom` before it appends a
copy's records.

Two *lines* lie just below the usage at which producers are affected. With a threshold of 85 %, they are:

    0 ─────────────── start line ── pause line ── threshold ───────── the whole volume
                      83 %          84 %          85 %: producers are throttled

The copies are ranked by `Urgency`. A copy starts only if all of it fits below the start line, together with the copies
that rank ahead of it. Segments that are already in the bucket count as free space, because the broker deletes them once
usage passes that line. A running copy continues while it fits below the pause line. The distance between the lines keeps a
copy from starting and stopping whenever usage changes a little. A copy whose size is unknown may start, but no copy writes
beyond the pause line.

A replica that has all committed records never waits for room. That includes every member of the ISR, even one that the
leader has only just added. A replica that was in sync before, and has merely fallen behind, is not a copy at all.

This module does no I/O. About once a second, `server.copy_admission` requests the sizes of the copies from their leaders,
measures the volume and calls `CopyRoom.decide`. Times are in seconds of one monotonic clock. See
docs/design/log.md#room-for-new-replicas.

A copy always makes its first fetch, because that makes the leader seal and upload its active segment. A paused copy that
has records fetches every 30 s, and thereby learns that they have been uploaded. After a wait of 10 s, the controller
stops counting the move toward `reassignment.max.partitions`. A broker with a replaced volume stays unready while a
replica waits, so a rolling update restarts no other broker.
"""

import math
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.replica.disk_pressure import HYSTERESIS, NEVER

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline_broker.replica.partition import Partition

DECISION_TIMEOUT_S: Final = 5.0
"""A copy that has waited this long for its leader to report its size starts without it."""
REFETCH_INTERVAL_S: Final = 30.0
"""How often a partly copied replica fetches while it waits for room. `CopyRoom.may_fetch` explains why it does."""
_MAX_MARGIN_BYTES: Final = 1 << 30
"""The largest distance between the start line and a full volume, if the threshold is disabled.

Such a volume is often a large disk that other programs share, on which a margin of 2 % would be needlessly large.
"""


class Room(NamedTuple):
    """The bytes that are free below each line. They are negative if the volume's usage is above the line."""

    to_start_line: int
    to_pause_line: int

    @classmethod
    def of(cls, free_bytes: int, total_bytes: int, threshold_percent: int) -> Room:
        """Return the room of a volume whose usage must stay below `threshold_percent`."""
        to_threshold = free_bytes - total_bytes * (100 - threshold_percent) // 100
        margin = round(HYSTERESIS * total_bytes)
        if threshold_percent == NEVER:
            margin = min(margin, _MAX_MARGIN_BYTES)
        return cls(to_start_line=to_threshold - margin, to_pause_line=to_threshold - margin // 2)


class Urgency(IntEnum):
    """How much a partition needs its new replica. If not all copies fit, the members listed first get the room."""

    AWAITED = auto()
    """The partition rejects `acks=all` until a replica catches up."""
    REPLACEMENT = auto()
    """The partition is under-replicated, because this broker has lost its volume."""
    ADDED = auto()
    """A reassignment adds the replica."""


class Decision(Enum):
    """Whether a copy fits on the volume."""

    PENDING = auto()
    """No decision has been made yet, usually because the leader has not reported the size of the copy."""
    FITS = auto()
    LACKS_ROOM = auto()


@dataclass(slots=True, eq=False)
class Copy:
    """A new replica on this broker, with its size and the decision whether it may write.

    A copy is *held* when the leader has sent records that the copy was not allowed to append.
    """

    partition: Partition
    urgency: Urgency
    resume: Callable[[], None]
    """Makes the fetcher retry the partition at once."""
    remaining_bytes: int | None = None
    """The bytes that the copy has yet to write. None if the leader has not responded, or does not report sizes."""
    sized_at: float | None = None
    """When the leader last responded to the request for the size; None before its first response."""
    decision: Decision = Decision.PENDING
    first_held_at: float | None = None
    """When the copy was first held, which starts `DECISION_TIMEOUT_S`. None if it has never been held."""
    last_held_at: float = -math.inf
    """When the copy was last held, which starts `REFETCH_INTERVAL_S`."""

    def note_size(self, remaining_bytes: int | None, now: float) -> None:
        """Record the leader's response. None means that the leader's version does not report sizes."""
        self.remaining_bytes, self.sized_at = remaining_bytes, now

    def is_overdue(self, now: float) -> bool:
        """Return whether the copy has waited long enough to start without a size."""
        return self.first_held_at is not None and now - self.first_held_at >= DECISION_TIMEOUT_S


class CopyRoom:
    """Tracks the copies of one broker, and shares the free space of its volume among them.

    `urgency_of` returns a replica's urgency, or None if the replica is not a copy. `on_new_copy` is called when a copy is
    registered, so that the caller can start measuring. Iterating yields the current copies.
    """

    def __init__(
        self, urgency_of: Callable[[Partition], Urgency | None], on_new_copy: Callable[[], None]
    ) -> None:
        self._urgency_of = urgency_of
        self._on_new_copy = on_new_copy
        # The key is (topic id, index) and not the `Partition`, because a copy outlives that object. The partition is
        # closed and opened again when its topic is deleted or undeleted.
        self._copies: dict[tuple[bytes, int], Copy] = {}
        self.copied_bytes = 0
        """The bytes that all copies have appended since the broker started."""
        # The value of `copied_bytes` at which the volume reaches the pause line.
        self._pause_at_bytes = math.inf
        self.lacking_bytes = 0
        """The space that must be freed so that all copies of known size fit."""

    def __iter__(self) -> Iterator[Copy]:
        return iter(tuple(self._copies.values()))

    def __len__(self) -> int:
        return len(self._copies)

    # -- for the fetcher -----------------------------------------------------------------------------------------------

    def follow(self, partition: Partition, resume: Callable[[], None]) -> None:
        """Register a followed partition if it is a new replica. A sized copy keeps its decision under a new leader."""
        copy = self._copies.get(_key(partition))
        if copy is not None:
            copy.partition, copy.resume = partition, resume
            if copy.sized_at is None:
                # The former leader may have stopped before it reported the size, so the timeout begins again.
                copy.decision, copy.first_held_at = Decision.PENDING, None
            return
        urgency = self._urgency_of(partition)
        if urgency is not None:
            self._copies[_key(partition)] = Copy(partition, urgency, resume)
            self._on_new_copy()

    def may_fetch(self, partition: Partition, now: float) -> bool:
        """Return whether it is worth fetching a partition that is known to lag.

        The result is True if the partition may write. It is also True in three cases in which `admit` may drop the
        records:

        - The copy needs no room. Its leader may let it skip the records that are in the bucket.
        - The copy is undecided and has never been held. Its timeout begins only when the leader has sent records.
        - The copy has stored some records, and has not been held for `REFETCH_INTERVAL_S`. Its own records may occupy the
          room that it waits for. Only a response tells it that they have since been uploaded or deleted.
        """
        copy = self._copies.get(_key(partition))
        if copy is None or copy.remaining_bytes == 0 or self._may_write(copy, now):
            return True
        if copy.decision is Decision.PENDING:
            return copy.first_held_at is None  # the timeout begins only when the leader has sent records
        return now - copy.last_held_at >= REFETCH_INTERVAL_S and partition.log.size_bytes > 0

    def admit(self, partition: Partition, byte_count: int, now: float) -> bool:
        """Return whether a lagging partition may append these bytes, and count them if it may."""
        copy = self._copies.get(_key(partition))
        if copy is None:
            return True
        if not self._may_write(copy, now):
            if copy.first_held_at is None:
                copy.first_held_at = now
            copy.last_held_at = now
            return False
        self.copied_bytes += byte_count
        if copy.remaining_bytes is not None:
            copy.remaining_bytes = max(copy.remaining_bytes - byte_count, 0)
        return True

    def _may_write(self, copy: Copy, now: float) -> bool:
        """Return whether a copy may append now, given the last decision and the bytes copied since then."""
        if self.copied_bytes >= self._pause_at_bytes:
            return False
        if copy.decision is Decision.PENDING:
            return copy.is_overdue(now)
        return copy.decision is Decision.FITS

    # -- decisions -----------------------------------------------------------------------------------------------------

    def refresh(self) -> None:
        """Update the urgencies, and forget the replicas that have joined the ISR or left this broker."""
        for copy in self:
            urgency = self._urgency_of(copy.partition)
            if urgency is None:
                del self._copies[_key(copy.partition)]
            else:
                copy.urgency = urgency

    def decide(self, room: Room | None, deletable_bytes: int, copied_bytes: int, now: float) -> None:
        """Share the room among the copies, update `lacking_bytes`, and resume the copies that may fetch again.

        `room` is None if the volume cannot be measured, and then every copy fits. `deletable_bytes` is the size of the
        local segments that are also in the bucket. The caller reads `copied_bytes` from the attribute of that name before
        it measures the volume, so that bytes copied during the measurement count against the room.
        """
        held = [copy for copy in self if not self._may_write(copy, now)]
        # The volume is measured only now and then, so `admit` counts bytes to find the pause line in between.
        self._pause_at_bytes = math.inf if room is None else copied_bytes + room.to_pause_line
        needed_bytes = self._decide_each_copy(room, deletable_bytes, now)
        self.lacking_bytes = 0
        if room is not None and needed_bytes:
            self.lacking_bytes = max(needed_bytes - room.to_start_line - deletable_bytes, 0)
        for copy in held:
            if self.may_fetch(copy.partition, now):
                copy.resume()

    def _decide_each_copy(self, room: Room | None, deletable_bytes: int, now: float) -> int:
        """Decide for each copy whether it fits after those ahead of it. Return the bytes that all decided copies need."""
        reserved_bytes = needed_bytes = 0
        for copy in sorted(self, key=_precedence):
            if copy.sized_at is None and not copy.is_overdue(now):
                continue  # the leader may still report the size
            size = copy.remaining_bytes or 0  # a copy of unknown size reserves nothing
            needed_bytes += size
            if _fits(copy, size, room, deletable_bytes - reserved_bytes):
                copy.decision = Decision.FITS
                reserved_bytes += size
            else:
                copy.decision = Decision.LACKS_ROOM
        return needed_bytes

    def waiting(self, now: float) -> list[Copy]:
        """Return the copies that lag and may not write, because they do not fit or the volume is at the pause line."""
        return [
            copy
            for copy in self
            if copy.decision is not Decision.PENDING
            and copy.partition.lag != 0
            and not self._may_write(copy, now)
        ]


def _key(partition: Partition) -> tuple[bytes, int]:
    return partition.topic_id, partition.index


def _precedence(copy: Copy) -> tuple[Urgency, bool, int]:
    """Order copies by urgency. Running copies keep their room, and small ones come before large ones."""
    return copy.urgency, copy.decision is not Decision.FITS, copy.remaining_bytes or 0


def _fits(copy: Copy, size: int, room: Room | None, adjustment_bytes: int) -> bool:
    """Return whether a copy of `size` bytes fits below its line.

    `adjustment_bytes` is added to the measured room. It is the size of the deletable segments minus the bytes that are
    reserved for the copies ahead of this one, so it may be negative.
    """
    if room is None or size == 0:
        return True
    # A running copy may use the higher line, so that a small rise in usage does not stop it right after its start.
    free_bytes = room.to_pause_line if copy.decision is Decision.FITS else room.to_start_line
    return size <= free_bytes + adjustment_bytes
