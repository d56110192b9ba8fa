"""Tells lasting failures from brief ones, so that a broker's status does not report the errors of every failover.

The broker counts failures, for example by API and error code, and does not count successes. `server.response_watch` and
`server.listener_watch` pass these counters to `Streaks.update` at regular intervals. Each such call is a *check*.

A *streak* begins at a check that finds a counter higher than before, and each further increase extends it. It ends when
the counter has not grown for a while, which is the only available sign of recovery. A streak is *lasting*, and worth a
report, once it spans `REPORT_AFTER_S` and includes `MIN_FAILED_CHECKS` checks that found new failures.

For example, a counter that grows at the checks at 0, 10 and 20 s has a lasting streak. A counter that grows by a thousand
at a single check does not. See also docs/design/control-loop.md#status-from-outcomes.
"""

from collections.abc import Hashable, Mapping
from dataclasses import dataclass

from strandline_broker.api.outcomes import MIN_FAILED_CHECKS, REPORT_AFTER_S


@dataclass(slots=True)
class Streak:
    """A period during which one counter kept growing."""

    first_at: float
    """The time of the first check that found new failures, in seconds."""
    last_at: float
    """The time of the latest such check."""
    failed_checks: int = 0
    """How many checks found new failures, regardless of how many failures each one found."""

    @property
    def is_lasting(self) -> bool:
        """Whether the streak is long enough to be reported."""
        return self.last_at - self.first_at >= REPORT_AFTER_S and self.failed_checks >= MIN_FAILED_CHECKS


class Streaks[Key: Hashable]:
    """At most one streak for each counter. A streak ends after `quiet_s` without a failure."""

    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._previous_counts: dict[Key, int] = {}
        self.current: dict[Key, Streak] = {}
        """The streaks that have not ended, whether or not they are lasting yet."""

    def update(self, counts: Mapping[Key, int], now: float) -> None:
        """Make one check: end the streaks that have gone quiet, and begin or extend one for each counter that has grown.

        `counts` has the running totals, not the increases since the previous check.
        """
        self.current = {
            key: streak for key, streak in self.current.items() if now - streak.last_at < self._quiet_s
        }
        for key, count in counts.items():
            if count > self._previous_counts.get(key, 0):
                streak = self.current.setdefault(key, Streak(now, now))
                streak.last_at = now
                streak.failed_checks += 1
        self._previous_counts = dict(counts)

    def end(self, key: Key) -> None:
        """End a streak, so that the next failure begins a new one."""
        del self.current[key]

    def lasting(self) -> list[Key]:
        """Return the counters whose streaks are long enough to be reported."""
        return [key for key, streak in self.current.items() if streak.is_lasting]
