"""Back-pressure on producers while the disk fills with records that cannot be deleted yet.

Records must stay on disk until they are uploaded. If the bucket is unavailable or slower than the producers, the broker
throttles producers at one usage threshold and rejects them at a second:

    FREE ──used ≥ throttle──▶ THROTTLED ──used ≥ refuse──▶ REFUSED
      ◀──used < throttle - HYSTERESIS──    ◀──used < refuse - HYSTERESIS──

While the level is THROTTLED, all producers share one rate: the space left below the second threshold, divided by
`HORIZON_S`. With 3 GB left, they may write 10 MB per second. The rate is recomputed every second, so it falls as the disk
fills. Producers that together stay below it notice nothing. Above the second threshold, only producers are rejected.
Replication, coordinators and consumers continue until the disk is full (ADR 0010).

Throttling works like Kafka's quotas (KIP-219): the broker serves the request, reports the throttle time and pauses the
connection. Rejection uses KAFKA_STORAGE_ERROR, as a full disk does. The Java client, librdkafka, franz-go and kafkajs then
refresh their metadata and retry the batch in order, with the same sequence number, until its delivery timeout.
THROTTLING_QUOTA_EXCEEDED would be fatal for librdkafka, and NOT_ENOUGH_REPLICAS would suggest that brokers are down.

This module does no I/O. Times are arguments, in seconds of one monotonic clock. See
docs/design/tiering.md#reading-limits-faults.
"""

from enum import StrEnum
from typing import Final

from strandline_protocol.errors import ErrorCode, KafkaError

HYSTERESIS: Final = 0.02
"""Fraction of the disk by which usage must fall below a threshold before the level is lowered."""
HORIZON_S: Final = 300.0
"""Time in which throttled producers would fill the disk up to the rejection threshold."""
MIN_RATE: Final = 64 << 10
"""Minimum throttled rate, in bytes per second."""
BURST_S: Final = 1.0
"""Producers may run this far ahead of the rate before they are paused."""
MAX_PAUSE_S: Final = 1.0
"""Longest pause of a connection. It is short because each pipelined request waits for all earlier pauses."""
MAX_DEBT_S: Final = 10.0
"""The most that producers can owe. Their *debt* is the time by which their writes are ahead of the allowed rate.

A pause is at most `MAX_PAUSE_S`, so many connections together can exceed the rate even though each of them pauses. Without
this limit, their debt would keep growing, and pauses would continue long after the load has fallen.
"""
NEVER: Final = 100
"""The percentage that disables a threshold."""
_UNREACHABLE_RATIO: Final = 2.0
"""The usage ratio of a disabled threshold. No disk reaches it, even with `HYSTERESIS`."""


class Pressure(StrEnum):
    """How disk usage affects producers. The values are visible to users."""

    FREE = "free"
    THROTTLED = "throttled"
    REFUSED = "refused"


class DiskPressure:
    """Derives from the disk usage whether producers run freely, are throttled or are rejected.

    `server.disk_space` reports each measurement of the disk to `measured`. The produce path checks `is_rejecting` for each
    batch, and calls `pause_s` for each request. Thresholds are percentages of the disk, and `NEVER` disables one.
    """

    __slots__ = (
        "_other_reason",
        "_paid_at",
        "_rate",
        "_reject_ratio",
        "_throttle_ratio",
        "free_bytes",
        "is_rejecting",
        "level",
        "refused",
        "throttled",
        "total_bytes",
    )

    def __init__(self, throttle_percent: int = NEVER, refuse_percent: int = NEVER) -> None:
        self._throttle_ratio = throttle_percent / 100 if throttle_percent < NEVER else _UNREACHABLE_RATIO
        self._reject_ratio = refuse_percent / 100 if refuse_percent < NEVER else _UNREACHABLE_RATIO
        self._rate = 0.0
        # The monotonic time at which all bytes written so far would have been written at the allowed rate.
        self._paid_at = 0.0
        # The message for producers while `reject_because` applies, and empty at all other times.
        self._other_reason = ""
        self.level = Pressure.FREE
        self.is_rejecting = False
        """Whether the level is REFUSED or `reject_because` applies. This is a field because it is read for every batch."""
        self.free_bytes = -1
        self.total_bytes = -1
        """The last measurement; -1 before the first."""
        self.throttled = 0
        """Requests that were followed by a pause, for metrics."""
        self.refused = 0
        """Batches that were rejected, for metrics."""

    @property
    def used_ratio(self) -> float:
        """Share of the disk that is used, 0 to 1; 0 before it was measured."""
        return 1 - self.free_bytes / self.total_bytes if self.total_bytes > 0 else 0.0

    @property
    def first_threshold(self) -> float:
        """The share of the disk from which producers are restricted. It is above 1 if both thresholds are disabled."""
        return min(self._throttle_ratio, self._reject_ratio)

    @property
    def room_bytes(self) -> int | None:
        """Bytes that can be written before the first threshold is reached; None before the first measurement."""
        if self.total_bytes < 0:
            return None
        return max(0, round(self.free_bytes - self._bytes_above(self.first_threshold)))

    def _bytes_above(self, threshold_ratio: float) -> float:
        """Return how much of the disk is still free when its usage is at a threshold. That is 0 if it is disabled."""
        return max(1 - threshold_ratio, 0.0) * self.total_bytes

    @property
    def wanted_bytes(self) -> int:
        """Bytes of uploaded segments to delete locally so that producers need not be throttled."""
        return self.wanted_bytes_after(0)

    def wanted_bytes_after(self, growth_bytes: float) -> int:
        """Return what `wanted_bytes` will be once `growth_bytes` more are used."""
        used_ratio = self.used_ratio + growth_bytes / max(self.total_bytes, 1)
        return round(self.wanted_ratio(used_ratio) * self.total_bytes)

    def wanted_ratio(self, used_ratio: float) -> float:
        """Return the share of the disk's bytes or inodes to free at this usage.

        Deletion must begin before producers are affected, and should free enough that it does not begin again at once.
        With a first threshold of 85 %, the result is 0 below a usage of 83 %. From there on, it is the share
        that brings the usage down to 81 %. Each of these steps is `HYSTERESIS`.
        """
        threshold = self.first_threshold - HYSTERESIS
        if used_ratio < threshold:
            return 0.0
        return used_ratio - threshold + HYSTERESIS

    def is_near_threshold(self, used_ratio: float) -> bool:
        """Return whether a usage of bytes or inodes is so high that freeing space must not wait for anything.

        With a first threshold of 85 %, that is the case from 84 %, where the copies of new replicas pause. While
        producers are restricted, it is the case from 83 %, because only a lower usage ends the restriction.
        """
        margin = HYSTERESIS / 2 if self.level is Pressure.FREE else HYSTERESIS
        return used_ratio >= self.first_threshold - margin

    @property
    def rate(self) -> float | None:
        """Bytes per second that producers may write while throttled; None at other levels."""
        return self._rate if self.level is Pressure.THROTTLED else None

    def measured(self, free_bytes: int, total_bytes: int) -> bool:
        """Record a measurement. Return whether the level has changed."""
        self.free_bytes, self.total_bytes = free_bytes, total_bytes
        former = self.level
        self.level = self._next_level(self.used_ratio)
        self.is_rejecting = self.level is Pressure.REFUSED or bool(self._other_reason)
        bytes_until_rejection = free_bytes - self._bytes_above(self._reject_ratio)
        self._rate = max(bytes_until_rejection / HORIZON_S, float(MIN_RATE))
        return self.level is not former

    def reject_because(self, reason: str) -> None:
        """Reject all producers with the message `reason`, whatever the disk usage. Pass an empty string to end that.

        `tiering.stamps` uses this while a conflict with the bucket forbids writes. The level does not change.
        """
        self._other_reason = reason
        self.is_rejecting = self.level is Pressure.REFUSED or bool(reason)

    def _next_level(self, used: float) -> Pressure:
        """Return the level for this usage ratio.

        Once a threshold has been passed, usage must fall `HYSTERESIS` below it before the level is lowered. Otherwise the
        level would change with every measurement while usage is close to the threshold.
        """
        reject_from, throttle_from = self._reject_ratio, self._throttle_ratio
        if self.level is Pressure.REFUSED:
            reject_from -= HYSTERESIS
        if self.level is not Pressure.FREE:
            throttle_from -= HYSTERESIS
        if used >= reject_from:
            return Pressure.REFUSED
        if used >= throttle_from:
            return Pressure.THROTTLED
        return Pressure.FREE

    def pause_s(self, byte_count: int, now: float) -> float:
        """Account for `byte_count` produced bytes and return how many seconds the connection must pause.

        A rejected producer gets the longest pause, because it would otherwise retry immediately.
        """
        if self.level is Pressure.FREE:
            return 0.0
        if self.is_rejecting:
            return MAX_PAUSE_S
        # These bytes take `byte_count / rate` seconds at the allowed rate, and are queued after all earlier bytes. The
        # distance from now to the end of that queue is the producers' debt.
        paid_at = max(now, self._paid_at) + byte_count / self._rate
        self._paid_at = min(paid_at, now + MAX_DEBT_S)
        debt_s = self._paid_at - now
        pause_s = min(max(debt_s - BURST_S, 0.0), MAX_PAUSE_S)
        if pause_s > 0:
            self.throttled += 1
        return pause_s

    def reject_batch(self) -> KafkaError:
        """Count a rejected batch and return the error for its producer."""
        if self._other_reason:
            return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, self._other_reason)
        self.refused += 1
        return KafkaError(
            ErrorCode.KAFKA_STORAGE_ERROR,
            f"{self.used_ratio:.0%} of this broker's disk is used; the Cluster's condition DiskPressure has the cause",
        )
