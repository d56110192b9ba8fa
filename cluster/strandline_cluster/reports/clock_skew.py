"""When the brokers and the operator consider two wall clocks to disagree, and how they describe the difference."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from strandline_cluster.model import BrokerLease
from strandline_cluster.validation.quantity import parse_time_ms

MAX_SKEW_MS: Final = 30_000
"""Two clocks agree if they differ by at most this much."""
REPORT_AFTER_S: Final = 10.0
"""How long clocks must disagree to be a problem. Clocks that jump together disagree until all are read again."""

_UNITS_MS: Final = {"days": 86_400_000, "hours": 3_600_000, "minutes": 60_000}


def describe_skew(skew_ms: int) -> str:
    """Return words such as `about 30 days ahead of`. They are coarse, because each new text is written to a status."""
    direction = "ahead of" if skew_ms > 0 else "behind"
    for unit, unit_ms in _UNITS_MS.items():
        count = round(abs(skew_ms) / unit_ms)
        if count >= 2:
            return f"about {count} {unit} {direction}"
    return f"about a minute {direction}"


def newest_renewal_ms(leases: Iterable[BrokerLease]) -> int:
    """Return a time that the clock of one of these brokers has reached, or 0 if none is known."""
    newest_ms = 0
    for lease in leases:
        if lease.renew_time:
            with suppress(ValueError):
                newest_ms = max(newest_ms, parse_time_ms(lease.renew_time))
    return newest_ms
