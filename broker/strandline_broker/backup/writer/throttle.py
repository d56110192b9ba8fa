"""Postpones the next tail if tails at their interval would cost the clients too much (docs/design/backup.md#taking-a-tail).

Two costs of a tail do not depend on its new records: the pause of commits, and the changed offsets of groups.

Pauses in which a commit has waited may take a fifth of the time. A broker puts at most 1 MB of offsets a second into tails.
Only the last attempt counts, so tails return to their interval as soon as an overload ends.
"""

import math

from strandline_broker.backup.writer.facts import Wait

DELAY_SHARE = 0.2
"""The share of the time that pauses may take in which a commit waits."""
OFFSETS_BYTES_PER_S = 1_000_000
"""The rate at which one broker may put committed offsets into tails.

An offset has about 80 bytes, and takes the event loop about 5 microseconds. This rate thus needs 6 % of a core.
"""
_SLOW_PAUSES = "each one delays commits for long, so the next one waits; look for a slow broker"
_MANY_OFFSETS = (
    "so many committed offsets have changed since the restore point that each tail waits; "
    "lower tiering_restore_point_interval_ms, or raise tiering_tail_interval_ms"
)


class Throttle:
    """Remembers the costs of the last attempt, even if it failed. The times are monotonic seconds."""

    def __init__(self) -> None:
        self._delays_within_share_at = -math.inf
        self._offsets_within_rate_at = -math.inf

    def note_delay(self, delay_s: float, now: float) -> None:
        """Note how long a pause that has just ended has delayed commits."""
        self._delays_within_share_at = now - delay_s + delay_s / DELAY_SHARE

    def note_offsets(self, size: int, began: float) -> None:
        """Note the most bytes of offsets that any broker had in an attempt."""
        self._offsets_within_rate_at = began + size / OFFSETS_BYTES_PER_S

    def wait(self) -> Wait:
        """Return the longer of the two waits."""
        return max(
            Wait(self._delays_within_share_at, _SLOW_PAUSES),
            Wait(self._offsets_within_rate_at, _MANY_OFFSETS),
        )
