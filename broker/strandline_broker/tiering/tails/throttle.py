"""Postpones the next tail if tails at their interval would cost the clients too much (docs/design/tails.md#taking-a-tail).

Two costs of a tail do not depend on its new records: the pause of commits, and the snapshots of all committed offsets.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from strandline_broker.seams.clock import Clock

DELAY_SHARE = 0.01
"""The share of the time that pauses may take in which a commit waits."""
DELAY_ALLOWANCE_S = 2.0
"""Such pauses may exceed their share by this much, so that a few slow ones postpone no tail."""
OFFSETS_BYTES_PER_S = 1_000_000
"""The rate at which one broker may put committed offsets into tails.

An offset has about 80 bytes, and takes the event loop about 5 microseconds. This rate thus needs 6 % of a core.
"""
_SLOW_PAUSES = "each one delays commits for long, so the next one waits; look for a slow broker"
_MANY_OFFSETS = (
    "each one has all committed offsets, which are so many that the next one waits; "
    "delete unused groups, or raise tiering_tail_interval_ms"
)


class Wait(NamedTuple):
    """The time until the next attempt may begin, which is negative if it has passed, and the cause as a clause."""

    seconds: float
    reason: str


class Throttle:
    """Adds up the costs of the attempts, including the failed ones. The times are monotonic seconds."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._delays_within_share_at = 0.0
        self._offsets_within_rate_at = 0.0

    def note_delay(self, delay_s: float) -> None:
        """Note how long an attempt has delayed commits."""
        counted_from = max(self._delays_within_share_at, self._clock.monotonic())
        self._delays_within_share_at = counted_from + delay_s / DELAY_SHARE

    def note_offsets(self, size: int, began: float) -> None:
        """Note the most bytes of offsets that any broker had in an attempt."""
        self._offsets_within_rate_at = began + size / OFFSETS_BYTES_PER_S

    def wait(self) -> Wait:
        """Return the longer of the two waits."""
        now = self._clock.monotonic()
        return max(
            Wait(self._delays_within_share_at - DELAY_ALLOWANCE_S / DELAY_SHARE - now, _SLOW_PAUSES),
            Wait(self._offsets_within_rate_at - now, _MANY_OFFSETS),
        )
