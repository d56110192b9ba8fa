"""Decides when the transaction markers of `__consumer_offsets` expire, and when they are worth a cleaning. No I/O.

Every transaction that commits offsets leaves a marker in that topic, and a new group coordinator replays them all while
its clients wait. With `delete.retention.ms` of a day, one Kafka Streams thread would leave 864,000. These markers
therefore expire five minutes after the cleaner has removed the last batch of their transaction. Replicas and replays do not
depend on that time, because the removal limit protects them (`replica.compaction`).

A marker leaves the log in three cleanings, which remove its transaction's batches, set its delete horizon, and remove it.
Only the first one needs new records. So each cleaning reports the markers that it has left (`PendingMarkers`), and the log
is cleaned again once many of them can take their next step. Each such cleaning advances those markers, so the cleanings of
an idle log come to an end.

Each unexpired producer keeps its last marker, so a replica that copies the log rejects the same old epochs as its leader.
A horizon that an earlier version set counts from the time of that cleaning.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_protocol.batch import BatchHeader

MARKER_RETENTION_MS: Final = 5 * 60_000
"""The time that a consumer of the topic has to get from a transaction's records to its marker."""
MIN_MARKERS: Final = 1_000
"""Replaying fewer markers costs less than a cleaning."""
MIN_MARKER_SHARE: Final = 0.25
"""A cleaning rewrites the whole log, so the markers must also be this share of the log's records."""
MARKER_BYTES: Final = 78
"""The size of a marker without a delete horizon."""
RUN_MARKERS: Final = 250
"""The most markers in one `MarkerRun`."""


def marker_expiry_ms(
    marker: BatchHeader, now_ms: int, marker_retention_ms: int, delete_retention_ms: int
) -> int | None:
    """Return when a marker with a delete horizon expires, or None if it needs a new horizon.

    A horizon beyond the marker retention comes from a broker that applied `delete.retention.ms` to markers. Subtracting
    that setting gives the time at which the horizon was set, and the transaction's batches were gone by then.
    """
    horizon_ms = marker.base_timestamp
    if horizon_ms <= now_ms + marker_retention_ms:
        return horizon_ms
    set_at_ms = horizon_ms - delete_retention_ms
    if marker.max_timestamp <= set_at_ms <= now_ms:
        return set_at_ms + marker_retention_ms
    return None  # That time is impossible, so the setting or a clock has changed.


@dataclass(slots=True)
class MarkerRun:
    """Successive markers with a delete horizon. Runs keep the description of millions of markers small."""

    count: int
    end_offset: int
    """The offset after the last marker."""
    expiry_ms: int
    """The time at which all of the markers have expired."""


def add_marker(runs: list[MarkerRun], end_offset: int, expiry_ms: int) -> None:
    """Add the next marker of a log to `runs`. `end_offset` is the offset after that marker."""
    if not runs or runs[-1].count >= RUN_MARKERS:
        runs.append(MarkerRun(1, end_offset, expiry_ms))
        return
    run = runs[-1]
    run.count += 1
    run.end_offset = end_offset
    run.expiry_ms = max(run.expiry_ms, expiry_ms)


@dataclass(frozen=True, slots=True)
class PendingMarkers:
    """The markers that a log's last cleaning has left for later cleanings."""

    without_horizon: int
    """At most this many markers have lost their last batch, and get a delete horizon in the next cleaning."""
    runs: Sequence[MarkerRun]
    """The markers that have a delete horizon."""
    log_records: int
    """All records that the cleaning has retained, including markers."""

    def are_worth_cleaning(self, now_ms: int, removable_below: int) -> bool:
        """Return whether a cleaning would now remove many markers, or start their retention."""
        removable = sum(
            run.count for run in self.runs if run.expiry_ms <= now_ms and run.end_offset <= removable_below
        )
        return self.without_horizon + removable >= max(MIN_MARKERS, self.log_records * MIN_MARKER_SHARE)


def may_have_many_markers(size_bytes: int) -> bool:
    """Return whether segments of this size, which no cleaning has reported on, have room for `MIN_MARKERS`."""
    return size_bytes >= MIN_MARKERS * MARKER_BYTES
