"""The operator's wall clock, checked against the API server's, so that one wrong clock ends no grace period.

| the two clocks | the operator's time |
|---|---|
| agree, or there is no API server | its own clock |
| disagree, but have agreed before | the last agreed time, continued with the monotonic clock (`_continue_time`) |
| have disagreed since the start | the API server's clock; a grace period ends only when it has ended by both clocks |

The API server's clock comes from the `Date` header of its responses. While the clocks disagree, the operator stamps with
a later time only if two sources have reached it, of which one is a broker's Lease.

See docs/design/cluster.md#clocks.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from strandline_cluster.model import BrokerLease
from strandline_cluster.reports.clock_skew import (
    MAX_SKEW_MS,
    REPORT_AFTER_S,
    describe_skew,
    newest_renewal_ms,
)


class CheckedTime(NamedTuple):
    """One reading of a `CheckedClock`."""

    now_ms: int
    """The time for timestamps, and for the start of a grace period."""
    unconfirmed_ms: int = 0
    """How much earlier the true time may be."""
    skew: str | None = None
    """Describes a lasting difference between the clocks."""


class CheckedClock:
    """`own_ms` is the machine's clock. `server_ms` returns the API server's time, or None if that is unknown."""

    def __init__(
        self, own_ms: Callable[[], int], monotonic: Callable[[], float], server_ms: Callable[[], int | None]
    ) -> None:
        self._own_ms = own_ms
        self._monotonic = monotonic
        self._server_ms = server_ms
        # The last agreed time minus the monotonic clock.
        self._agreed_lead_ms: int | None = None
        self._skewed_since: float | None = None

    def now_ms(self) -> int:
        """Return the time for a timestamp."""
        return self.compare().now_ms

    def compare(self, leases: Iterable[BrokerLease] = ()) -> CheckedTime:
        """Compare the clocks, remember the outcome, and return the time."""
        own_ms, server_ms, now = self._own_ms(), self._server_ms(), self._monotonic()
        if server_ms is None:
            return CheckedTime(own_ms)
        if abs(own_ms - server_ms) <= MAX_SKEW_MS:
            self._agreed_lead_ms, self._skewed_since = own_ms - round(1000 * now), None
            return CheckedTime(own_ms)

        if self._skewed_since is None:
            self._skewed_since = now
        skew = None
        if now >= self._skewed_since + REPORT_AFTER_S:
            skew = f"the operator's clock is {describe_skew(own_ms - server_ms)} the API server's"
        if self._agreed_lead_ms is not None:
            return _continue_time(self._agreed_lead_ms + round(1000 * now), server_ms, leases, skew)
        # If the API server is behind, a grace period that starts at its time would end when its clock is corrected.
        # So a later time applies if both this process and a broker have reached it.
        now_ms = max(server_ms, min(own_ms, newest_renewal_ms(leases)))
        return CheckedTime(now_ms, now_ms - min(own_ms, server_ms), skew)


def _continue_time(
    agreed_ms: int, server_ms: int, leases: Iterable[BrokerLease], skew: str | None
) -> CheckedTime:
    """Check the last agreed time against the API server, because a monotonic clock can pause or drift too."""
    if abs(agreed_ms - server_ms) <= MAX_SKEW_MS:
        return CheckedTime(agreed_ms, 0, skew)
    # A later time applies if both the API server and a broker have reached it.
    now_ms = max(agreed_ms, min(server_ms, newest_renewal_ms(leases)))
    return CheckedTime(now_ms, now_ms - min(agreed_ms, server_ms), skew)
