"""Counts how long the writes of producers and coordinators wait for their acknowledgements.

A wait begins with the append. Quotas and disk pressure delay a request before its append, so they add nothing.
"""

from typing import TYPE_CHECKING, Final

from strandline_broker.net.metrics import Durations

if TYPE_CHECKING:
    from strandline_broker.seams.clock import Clock

SLOW_WRITE_S: Final = 0.5
"""A write that waits longer is slow."""


class WriteWaits:
    """The totals that all partitions of one broker share."""

    __slots__ = ("clock", "durations", "slow_by_follower", "slow_count")

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.durations = Durations()
        self.slow_count = 0
        self.slow_by_follower: dict[int, int] = {}
        """How many of the slow writes each follower was the last to confirm."""

    def add(self, wait_s: float) -> None:
        """Record an acknowledged write."""
        self.durations.add(wait_s)
        if wait_s > SLOW_WRITE_S:
            self.slow_count += 1

    def attribute(self, follower_id: int, slow_count: int) -> None:
        """Record that a follower's fetch has completed this many slow writes."""
        self.slow_by_follower[follower_id] = self.slow_by_follower.get(follower_id, 0) + slow_count
