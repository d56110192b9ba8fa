"""Chooses when logs are sealed for their upload deadline. This module does no I/O.

Partitions that get their first records together reach the deadline together, again and again. To put a gap between their
seals without missing a deadline, some logs must be sealed early. Each is sealed as late as the logs after it permit:

    deadlines                  ABCD          E
    seals             A  B  C  D             E

Their next deadlines are then a gap apart, so no log is early again, and the number of uploads does not rise.
"""

import math
from collections.abc import Mapping
from typing import Final

_EARLY_SHARE: Final = 0.25
"""A log is sealed at most this share of its deadline early."""
_POINT_MARGIN: Final = 1.25
"""A restore point has rolled every log after this many of its intervals."""
_GAP_S: Final = 0.1
_LATE_AFTER_S: Final = 1.0
_LATE_GAP_S: Final = 0.025
"""The gap after a log that has missed its deadline already, for example during an outage."""


def max_lead_s(deadline_s: float, point_interval_s: float) -> float:
    """Return how early a log may be sealed. `point_interval_s` is 0 if the cluster takes no restore points.

    A point that comes in time rolls the log anyway, so an earlier seal would add an object.
    """
    lead_s = _EARLY_SHARE * deadline_s
    if 0 < point_interval_s <= deadline_s:
        return max(0.0, min(lead_s, deadline_s - _POINT_MARGIN * point_interval_s))
    return lead_s


def due_seals[Key](remaining_s: Mapping[Key, float], deadline_s: float, log_count: int) -> dict[Key, float]:
    """Return the logs that must queue for their seals now, in order, each with the gap that follows it.

    `remaining_s` has the time to the deadline of each log that may be sealed. `log_count` counts all logs of the broker.
    """
    gap_s = min(_GAP_S, _EARLY_SHARE * deadline_s / max(1, log_count))
    keys = sorted(remaining_s, key=remaining_s.__getitem__)
    latest_start_s = math.inf
    while keys:
        latest_start_s = min(remaining_s[keys[-1]], latest_start_s - gap_s)
        if latest_start_s < 0:
            break
        keys.pop()
    late_gap_s = min(gap_s, _LATE_GAP_S)
    return {key: late_gap_s if remaining_s[key] < -_LATE_AFTER_S else gap_s for key in keys}
