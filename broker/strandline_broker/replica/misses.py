"""Remembers which offsets of a partition consumers have passed over after OFFSET_OUT_OF_RANGE.

If retention deletes records before a consumer has read them, the consumer's fetch fails, and it resumes at a later
offset. Its commits do not show this, because they look the same as if it had read everything. Only the leader sees the
failed fetch, so the leader records two ranges. The *miss* reaches from the failed fetch to the log start. The jump
reaches from there to the consumer's next fetch, which is its *resumption*:

    fetch offset                 log start                      the consumer's next fetch
    ─────┼───────────────────────────┼──────────────────────────────────────┼────────────
              miss: deleted records       jump: records that still exist

Both ranges prove that a consumer had not received these offsets. The jump is empty with `auto.offset.reset=earliest`. Group
coordinators need that proof to count lost and skipped records (`group.losses`).

A fetch names no group, so consumers that fail at the same offset share one entry. If they resume at different offsets, the
lowest applies, so that a group which reads on from the log start is not charged with the jump of another.

Only leaders record misses. A loss is therefore not counted if a client resets its position at a follower's error, which
librdkafka does not do. A consumer that seeks backwards lowers the count of skipped records only if it commits an offset
before the end of the jump.
"""

from typing import Final, NamedTuple

MAX_MISSES: Final = 64
"""The most misses to keep per partition. Coordinators request a miss within seconds of a commit, so old ones can go."""
SHARED_RESUMPTION_S: Final = 60.0
"""How long a consumer's resumption also applies to others. By then, its own group has usually committed."""


class _Resumption(NamedTuple):
    """The first fetch of a consumer after a miss."""

    offset: int
    at: float
    """Seconds on the monotonic clock."""


class Misses:
    """The newest misses and jumps of one partition, by the offset at which the miss starts. They are not stored."""

    __slots__ = ("_ends", "_resumptions")

    def __init__(self) -> None:
        self._ends: dict[int, int] = {}  # the end of each miss, the most recently noted one last
        self._resumptions: dict[int, _Resumption] = {}

    def add(self, fetch_offset: int, log_start: int, now: float) -> None:
        """Record the miss of a consumer that has fetched below the log start, at the monotonic time `now`.

        If an earlier consumer resumed from the same offset more than `SHARED_RESUMPTION_S` ago, its resumption is
        forgotten, so that the new consumer's own jump can be recorded.
        """
        self._ends.pop(fetch_offset, None)  # so that the miss moves to the end of the order
        self._ends[fetch_offset] = log_start
        earlier = self._resumptions.get(fetch_offset)
        if earlier is not None and now > earlier.at + SHARED_RESUMPTION_S:
            del self._resumptions[fetch_offset]
        if len(self._ends) > MAX_MISSES:
            oldest = next(iter(self._ends))
            del self._ends[oldest]
            self._resumptions.pop(oldest, None)

    def add_resumption(self, miss_start: int, fetch_offset: int, log_start: int, now: float) -> None:
        """Note the next fetch of the consumer whose miss starts at `miss_start`."""
        if miss_start not in self._ends:
            return
        # Records that were deleted between the two fetches belong to the miss.
        self._ends[miss_start] = max(self._ends[miss_start], min(fetch_offset, log_start))
        earlier = self._resumptions.get(miss_start)
        if earlier is None or fetch_offset <= earlier.offset:
            self._resumptions[miss_start] = _Resumption(fetch_offset, now)

    def first_from(self, offset: int) -> tuple[int, int]:
        """Return the start and the end of the first miss that starts at or after `offset`, or (-1, -1)."""
        later_misses = [(start, end) for start, end in self._ends.items() if start >= offset]
        return min(later_misses, default=(-1, -1))

    def jump_after(self, miss_start: int) -> range:
        """Return the offsets of the jump that follows a miss. The range is empty if there was none."""
        resumption = self._resumptions.get(miss_start)
        return range(0) if resumption is None else range(self._ends[miss_start], resumption.offset)
