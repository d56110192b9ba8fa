"""Chooses the timeout of writes to the API server. The module does no I/O, and its times are monotonic seconds.

A short timeout lets a broker retry a stalled renewal before its Lease expires. But an admission webhook that hangs delays
every write by up to 30 s, and the API server abandons a write whose client has given up. With only the short timeout, no
write would complete. After one timeout, all writes therefore get a long timeout until they are fast again.

Reads never queue behind writes.
"""

from typing import Final

SLOW_WRITE_TIMEOUT_S: Final = 35.0
"""The long timeout. The API server itself ends a write after 34 s."""
# A webhook may delay only some kinds, so a fast write proves a recovery only this long after the last slow write.
_RECOVERY_S: Final = 60.0


class WriteTimeout:
    """The timeout for the writes of one client."""

    def __init__(self, short_s: float) -> None:
        self._short_s = short_s
        # When the last slow write ended, or None while the short timeout applies.
        self._slow_at: float | None = None

    @property
    def seconds(self) -> float:
        """The timeout for the next write."""
        return self._short_s if self._slow_at is None else max(self._short_s, SLOW_WRITE_TIMEOUT_S)

    def record(self, duration_s: float, now: float) -> None:
        """Record a write that has ended in any way. A write that came close to the short timeout counts as slow."""
        if duration_s > self._short_s / 2:
            self._slow_at = now
        elif self._slow_at is not None and now - self._slow_at >= _RECOVERY_S:
            self._slow_at = None
