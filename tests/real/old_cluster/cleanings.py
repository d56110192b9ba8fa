"""Calculates what the cleaner has left of a compacted log that applications write to at a steady rate. Pure.

Such a log has three parts, from the oldest to the newest:

    | markers that wait for their delete horizon | the live records | the dirty part, which no cleaning has reached |

A cleaning is due when the dirty part is large enough beside the other two. It removes the obsolete records, and keeps their
transaction markers. The next cleaning gives these markers a delete horizon, and the first one after that time removes them.
"""

from typing import NamedTuple

from tests.real.old_cluster.workload import DAY_MS, MINUTE_MS

BACKOFF_MS = 15_000
_SETTLED_AFTER_RETENTIONS = 7
"""The size of a log repeats itself after this many times the markers' retention."""


class Rules(NamedTuple):
    """When a broker cleans a log, and how long it keeps the markers."""

    marker_retention_ms: int
    min_seal_bytes: int
    """The size from which the active segment is sealed, so that the cleaner can reach it."""
    dirty_to_clean: float = 1.0
    """The size that the dirty part must also have, as a multiple of the rest."""


CHANGELOG_RULES = Rules(DAY_MS, 1 << 20)
RULES = {
    # These applications always exceed a broker's 4 MiB of unsealed bytes. That leaves 80 KiB for each of their 100 logs,
    # which is half of that on average.
    "current": Rules(5 * MINUTE_MS, 80 << 10, dirty_to_clean=1 / 7),
    "kafka": Rules(DAY_MS, 100 << 20),
}
"""For the coordinators' logs."""


class Traffic(NamedTuple):
    """What a log receives and what it must keep."""

    bytes_per_ms: float
    marker_bytes_per_ms: float
    """The size of the markers as the cleaner leaves them."""
    live_bytes: float


class Markers(NamedTuple):
    """The markers that applications wrote between two cleanings. Times are milliseconds since the cluster's creation."""

    start_ms: int
    end_ms: int
    horizon_ms: int | None


class CompactedLog(NamedTuple):
    """A log whose dirty part has all writes from `dirty_from_ms` on."""

    markers: list[Markers]
    dirty_from_ms: int


def compacted_log(traffic: Traffic, age_ms: int, rules: Rules, *, phase: float) -> CompactedLog:
    """Return a log at the given age. `phase` is the part of the time between two cleanings that has passed, from 0 to 1."""

    retention_ms = rules.marker_retention_ms

    def period_ms(markers: list[Markers]) -> int:
        marker_ms = sum(group.end_ms - group.start_ms for group in markers)
        clean_bytes = traffic.live_bytes + marker_ms * traffic.marker_bytes_per_ms
        dirty_bytes = max(rules.min_seal_bytes, rules.dirty_to_clean * clean_bytes)
        return round(dirty_bytes / traffic.bytes_per_ms) + BACKOFF_MS

    if not traffic.marker_bytes_per_ms:
        return CompactedLog([], max(0, age_ms - round(phase * period_ms([]))))
    markers: list[Markers] = []
    cleaned_ms = max(0, age_ms - _SETTLED_AFTER_RETENTIONS * retention_ms)
    while cleaned_ms + period_ms(markers) <= age_ms:
        previous_ms, cleaned_ms = cleaned_ms, cleaned_ms + period_ms(markers)
        with_horizons = [
            group._replace(horizon_ms=group.horizon_ms or cleaned_ms + retention_ms) for group in markers
        ]
        markers = [group for group in with_horizons if group.horizon_ms > cleaned_ms]
        markers.append(Markers(previous_ms, cleaned_ms, None))
    # Moving the cleanings in time gives the log its phase, so that its size does not depend on the exact age.
    shift_ms = age_ms - round(phase * period_ms(markers)) - cleaned_ms
    shifted = [
        Markers(max(0, start_ms + shift_ms), end_ms + shift_ms, horizon_ms and horizon_ms + shift_ms)
        for start_ms, end_ms, horizon_ms in markers
        if end_ms + shift_ms > 0
    ]
    return CompactedLog(shifted, max(0, cleaned_ms + shift_ms))
