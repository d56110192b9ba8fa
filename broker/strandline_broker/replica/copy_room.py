"""Decides which new replicas may copy records to this broker's volume (design section 6.11).

A *copy* is a new replica that is catching up with its leader. More replicas, a reassignment, a drain and a replaced volume
all end in the fetcher of the receiving broker, so the fetcher consults `CopyRoom` before it appends a copy's records.

    0 ─────────────── start line ── pause line ── threshold ───────── the whole volume
                      83 %          84 %          85 %: producers are throttled

A copy starts only if it fits below the start line, together with the copies ahead of it. Uploaded segments count as room,
because the broker deletes them above that line. A running copy continues while it fits below the pause line. A copy of
unknown size starts, and no copy writes beyond the pause line.

A replica that has all committed records never waits. That includes every member of the ISR, even one that the leader has
only just added. A replica that was in sync before is not a copy at all.

This module does no I/O. `server.copy_admission` supplies the measurements. Times are in seconds of one monotonic clock.
"""

from __future__ import annotations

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
"""How often a waiting copy that has records fetches, although it must drop the records in the response."""
_MAX_MARGIN_BYTES: Final = 1 << 30
"""Limits the margin on a volume without a threshold, which is often a large disk that other programs share."""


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
    """The order in which copies get room."""

    AWAITED = auto()
    """The partition rejects `acks=all` until a replica catches up."""
    REPLACEMENT = auto()
    """The partition is under-replicated, because this broker has lost its volume."""
    ADDED = auto()
    """A reassignment adds the replica."""


class Decision(Enum):
    """Whether a copy fits on the volume."""

    PENDING = auto()
    FITS = auto()
    LACKS_ROOM = auto()


@dataclass(slots=True, eq=False)
class Copy:
    """A new replica on this broker."""

    partition: Partition
    urgency: Urgency
    resume: Callable[[], None]
    """Makes the fetcher retry the partition at once."""
    remaining_bytes: int | None = None
    """What the copy still needs on the volume; None if that is unknown."""
    sized_at: float | None = None
    """When the leader last responded to the request for the size; None before its first response."""
    decision: Decision = Decision.PENDING
    first_held_at: float | None = None
    """When the leader first had records that the copy was not allowed to append."""
    last_held_at: float = -math.inf
    """When the leader last had such records."""

    def note_size(self, remaining_bytes: int | None, now: float) -> None:
        """Record the leader's response. None means that the leader's version does not report sizes."""
        self.remaining_bytes, self.sized_at = remaining_bytes, now

    def is_overdue(self, now: float) -> bool:
        """Return whether the copy has waited long enough to start without a size."""
        return self.first_held_at is not None and now - self.first_held_at >= DECISION_TIMEOUT_S


class CopyRoom:
    """The copies of one broker. `urgency_of` returns None for a replica that is not new."""

    def __init__(
        self, urgency_of: Callable[[Partition], Urgency | None], on_new_copy: Callable[[], None]
    ) -> None:
        self._urgency_of = urgency_of
        self._on_new_copy = on_new_copy
        # By topic id and index, because a partition is opened again when its topic is deleted or undeleted.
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
        """Register a followed partition if it is a new replica. A copy keeps its decision when its leader changes."""
        copy = self._copies.get(_key(partition))
        if copy is not None:
            copy.partition, copy.resume = partition, resume
            return
        urgency = self._urgency_of(partition)
        if urgency is not None:
            self._copies[_key(partition)] = Copy(partition, urgency, resume)
            self._on_new_copy()

    def may_fetch(self, partition: Partition, now: float) -> bool:
        """Return whether to fetch a partition that is known to lag.

        A copy that needs no room always fetches, because its leader may let it skip records that are in the bucket.
        A waiting copy that has records fetches now and then. Only a response tells it that they have been uploaded or
        deleted since, and they may take the room that it waits for.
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
        """Share the room among the copies, and resume those that may write again.

        `room` is None if the volume cannot be measured. `deletable_bytes` is the size of the uploaded segments.
        `copied_bytes` is the value of that attribute from before the measurement.
        """
        held = [copy for copy in self if not self._may_write(copy, now)]
        self._pause_at_bytes = math.inf if room is None else copied_bytes + room.to_pause_line
        needed_bytes = self._share(room, deletable_bytes, now)
        self.lacking_bytes = 0
        if room is not None and needed_bytes:
            self.lacking_bytes = max(needed_bytes - room.to_start_line - deletable_bytes, 0)
        for copy in held:
            if self.may_fetch(copy.partition, now):
                copy.resume()

    def _share(self, room: Room | None, deletable_bytes: int, now: float) -> int:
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


def _fits(copy: Copy, size: int, room: Room | None, extra_bytes: int) -> bool:
    """Return whether a copy fits into the room. `extra_bytes` is what can be deleted, less what other copies reserve."""
    if room is None or size == 0:
        return True
    # A running copy gets more room, so that it does not stop and start.
    free_bytes = room.to_pause_line if copy.decision is Decision.FITS else room.to_start_line
    return size <= free_bytes + extra_bytes
