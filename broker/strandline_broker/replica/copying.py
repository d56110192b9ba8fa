"""Adaptive rate limit for replicas that are out of sync and have no configured throttle.

A new replica must copy its whole partition, and a broker that was down must catch up. The brokers involved also serve
producers. Each broker therefore derives a rate from its own produce latency (`CopyPace`) and applies it both as a leader
and as a follower (`CopyLimit`):

    latency is at its baseline      ──▶ raise the rate
    clearly more requests are slow  ──▶ halve the rate, but never below the floor

The limit does not apply to:
- members of the ISR;
- replicas of a partition that rejects `acks=all` until another replica has caught up;
- replicas with a Kafka replication throttle (`replica.throttle`), which applies instead.

The floor is above the produce rate of the copied partitions, because a slower copy would never finish.

This module does no I/O. Times are arguments, in seconds of one monotonic clock.
"""

from __future__ import annotations

from enum import Enum
from itertools import pairwise
from math import sqrt
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.net.metrics import DURATION_BOUNDS_S
from strandline_broker.replica.throttle import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.throttle import ReplicationThrottle
    from strandline_cluster.model import PartitionState

UPDATE_INTERVAL_S: Final = 1.0
"""Time between two calls of `Copying.update`."""
FIRST_RATE: Final = 64.0 * (1 << 20)
MIN_RATE: Final = 2.0 * (1 << 20)
MAX_RATE: Final = 4.0 * (1 << 30)
"""The initial, minimum and maximum rate, in bytes per second."""
FLOOR_FACTOR: Final = 1.5
"""The floor is this multiple of the produce rate of the copied partitions, plus `MIN_RATE`."""

_SLOW_FACTOR: Final = 1.3
"""A request is slow if it exceeds the baseline p99 by this factor."""
_SLOW_SHARE: Final = 0.01
_TOLERANCE: Final = 1.25
"""Slow requests are ignored up to this multiple of their expected share."""
_MIN_REQUESTS: Final = 100
_MAX_WINDOW_S: Final = 5.0
"""An evaluation waits for `_MIN_REQUESTS` requests, but for at most `_MAX_WINDOW_S` seconds."""
_BASELINE_SAMPLES: Final = 60
"""Number of evaluations over which the baseline p99 is averaged."""
_IDLE_RESET_S: Final = 30.0
"""After this long without copying, the rate is reset to `FIRST_RATE`."""
_MIN_UTILIZATION: Final = 1 / 8
"""The rate is raised only if more than this fraction of it is used. Otherwise the rate is not the bottleneck."""
_NEAR_FLOOR: Final = 2.0
"""Up to this multiple of the floor, copying is slow enough for the baseline latency to be measured."""
_BURST_S: Final = 0.02
MIN_FETCH_BYTES: Final = 64 << 10
_FETCH_DURATION_S: Final = 0.004
"""One fetch carries this many seconds' worth of the rate, but at least `MIN_FETCH_BYTES` bytes."""
_TRACKING_TIMEOUT_S: Final = 5.0
"""A partition that is not requested for this long is no longer tracked. Throttled followers retry every second."""


def _quantile(counts: Sequence[int], share: float) -> float:
    """Return the `share` quantile of a latency histogram, interpolated within its bucket."""
    rank = share * sum(counts)
    for (low, high), count in zip(pairwise((0.0, *DURATION_BOUNDS_S)), counts, strict=False):
        if rank <= count:
            fraction = rank / count if count else 1.0
            return low + (high - low) * fraction
        rank -= count
    return DURATION_BOUNDS_S[-1]


def _slower_than(counts: Sequence[int], seconds: float) -> float:
    """Return how many requests took longer than `seconds`, interpolated within the bucket that contains it."""
    slower = float(counts[-1])  # the requests beyond the last bound
    for (low, high), count in zip(pairwise((0.0, *DURATION_BOUNDS_S)), counts, strict=False):
        fraction_above = (high - seconds) / (high - low)
        slower += count * min(1.0, max(0.0, fraction_above))
    return slower


class CopyPace:
    """Derives this broker's copy rate from its produce latency.

    `rate` is in bytes per second. `baseline_s` is the produce p99 while nothing is copied or the rate is near the
    floor. Latency that rises for other reasons thus becomes the new baseline. Without a baseline, the floor applies.
    """

    def __init__(self) -> None:
        self.rate = FIRST_RATE
        self.baseline_s: float | None = None
        self._baseline_samples = 0
        # The cumulative histogram at the last call of `update`.
        self._last_histogram: Sequence[int] = ()
        # The current window, which ends with an evaluation: its latency histogram, its copied bytes and its start.
        self._counts = [0] * (len(DURATION_BOUNDS_S) + 1)
        self._window_bytes = 0
        self._window_start: float | None = None
        # Whether the previous window had no produce requests.
        self._had_no_requests = False
        # How long nothing has been copied.
        self._idle_s = 0.0
        # The rate at which copying last slowed down producers.
        self._congested_rate = MAX_RATE
        # Cumulative number of slow requests above the tolerated share.
        self._excess = 0.0

    def update(self, produced: Sequence[int], copied: int, floor: float, now: float) -> None:
        """Add the latest measurements, and adjust the rate once there are enough.

        `produced` is the cumulative histogram of produce latency over `DURATION_BOUNDS_S`. `copied` is the number of bytes
        copied since the last call, and `floor` is the minimum rate.
        """
        if self._window_start is None:
            self._window_start, self._last_histogram = now, tuple(produced)
            return
        previous, self._last_histogram = self._last_histogram, tuple(produced)
        self._counts = [
            count + new - old
            for count, new, old in zip(self._counts, self._last_histogram, previous, strict=True)
        ]
        self._window_bytes += copied
        elapsed, requests = now - self._window_start, sum(self._counts)
        if 0 < requests < _MIN_REQUESTS and elapsed < _MAX_WINDOW_S:
            # Too few requests for a percentile, so the window continues.
            self.rate = max(self.rate, floor)
            return
        used_rate = self._window_bytes / elapsed if elapsed > 0 else 0.0
        self._adjust_rate(used_rate, elapsed, requests, floor)
        self._window_start = now
        self._counts = [0] * len(self._counts)
        self._window_bytes = 0

    def _adjust_rate(self, used_rate: float, elapsed: float, requests: int, floor: float) -> None:
        """Evaluate a window of `elapsed` seconds, in which `used_rate` bytes per second were copied."""
        had_no_requests = self._had_no_requests
        self._had_no_requests = requests == 0
        if used_rate == 0:
            self._idle_s += elapsed
            if self._idle_s >= _IDLE_RESET_S:
                self.rate, self._congested_rate = FIRST_RATE, MAX_RATE
            self._update_baseline(requests)
            return
        self._idle_s = 0.0
        if requests == 0:
            # One interval without requests may mean that all producers are waiting for responses.
            if had_no_requests:
                self._raise_rate(used_rate, quickly=True)
        elif self.baseline_s is None:
            self.rate = 0.0  # raised to the floor below, where the baseline is measured
        elif self._detect_slowdown(requests):
            self._congested_rate = min(self.rate, 4 * used_rate)
            self.rate = self._congested_rate / 2
        else:
            # Rise slowly if little of the rate is used, because a higher rate then acts only later, through larger fetches.
            is_well_used = used_rate > self.rate / 2
            is_far_from_congestion = self.rate < self._congested_rate / 2
            self._raise_rate(used_rate, quickly=is_well_used and is_far_from_congestion)
        if self.rate <= _NEAR_FLOOR * floor:
            self._update_baseline(requests)
        self.rate = max(self.rate, floor)

    def _detect_slowdown(self, requests: int) -> bool:
        """Add this window's slow requests to the excess. Return whether the excess is more than chance explains.

        The excess accumulates, so a small slowdown is detected after several windows. A detection resets it.
        """
        assert self.baseline_s is not None
        usual = _SLOW_SHARE * requests
        slow = _slower_than(self._counts, _SLOW_FACTOR * self.baseline_s)
        self._excess = max(0.0, self._excess + slow - _TOLERANCE * usual)
        chance_limit = 1 + 2 * sqrt(usual)  # about two standard deviations of the usual count
        if self._excess <= chance_limit:
            return False
        self._excess = 0.0
        return True

    def _raise_rate(self, used_rate: float, *, quickly: bool) -> None:
        """Raise the rate if enough of it is used."""
        if used_rate > _MIN_UTILIZATION * self.rate:
            self.rate = min(MAX_RATE, self.rate * (2.0 if quickly else 1.1))

    def _update_baseline(self, requests: int) -> None:
        """Include this window's p99 in the baseline, which is a moving average."""
        if requests == 0:
            return
        self._baseline_samples = min(self._baseline_samples + 1, _BASELINE_SAMPLES)
        p99 = _quantile(self._counts, 1 - _SLOW_SHARE)
        if self.baseline_s is None:
            self.baseline_s = p99
        else:
            self.baseline_s += (p99 - self.baseline_s) / self._baseline_samples


class Standing(Enum):
    """The state of a replica that determines whether it is rate-limited."""

    IN_SYNC = "in sync"
    """The replica is in the ISR and is never limited."""
    LAGGING = "lagging"
    AWAITED = "awaited"
    """The replica is out of sync, and `acks=all` requests are rejected until a replica catches up."""


def standing(state: PartitionState, min_isr: int, broker_id: int) -> Standing:
    """Return the standing of a broker's replica. `min_isr` is the effective minimum."""
    if broker_id in state.isr_ids:
        return Standing.IN_SYNC
    return Standing.AWAITED if len(state.isr) < min_isr else Standing.LAGGING


class _Sample(NamedTuple):
    """A sample of the counters of a copied partition."""

    produced_bytes: int
    replicated_bytes: int
    log_end: int
    leader_high_watermark: int


class CopyLimit:
    """Limits the out-of-sync replication traffic of one broker in one direction, as a leader or as a follower.

    `standing_of` returns the standing of a broker's replica of a partition.
    """

    def __init__(
        self, throttle: ReplicationThrottle, standing_of: Callable[[Partition, int], Standing]
    ) -> None:
        self._throttle = throttle
        self._standing_of = standing_of
        self._bucket = TokenBucket(_BURST_S)
        # The time of the last request for each partition that is being copied.
        self._requested_at: dict[Partition, float] = {}
        self._samples: dict[Partition, _Sample] = {}
        self.copied_bytes = 0
        """Bytes copied by out-of-sync replicas."""
        self.held_back = 0
        """The number of times that a replica was delayed, for metrics."""

    @property
    def rate(self) -> float | None:
        """Bytes per second; None until the rate is first set."""
        return self._bucket.rate

    def rate_of(self, partition: Partition) -> float | None:
        """Return a partition's limit in bytes per second, or None if it is not being copied or has no limit."""
        if partition not in self._requested_at:
            return None
        is_throttled = self._throttle.applies_to(partition.topic, partition.index)
        return self._throttle.rate if is_throttled else self._bucket.rate

    def wait_s(self, partition: Partition, broker_id: int, now: float) -> float:
        """Return how many seconds a broker's replica must wait before it copies more, and track it as being copied."""
        standing = self._standing_of(partition, broker_id)
        if standing is Standing.IN_SYNC:
            return 0.0
        self._requested_at[partition] = now
        if self._throttle.applies_to(partition.topic, partition.index):
            return self._throttle.wait_s(partition.topic, partition.index, now)
        if standing is not Standing.LAGGING:
            return 0.0
        wait_s = self._bucket.wait_s(now)
        if wait_s > 0:
            self.held_back += 1
        return wait_s

    def max_fetch_bytes(self, partition: Partition, broker_id: int, usual: int) -> int:
        """Return the maximum fetch size for a broker's replica. A large fetch would delay the logs synced with it."""
        if (
            partition not in self._requested_at
            or self._standing_of(partition, broker_id) is not Standing.LAGGING
        ):
            return usual
        rate = self._bucket.rate
        if rate is None or self._throttle.applies_to(partition.topic, partition.index):
            return usual
        return min(usual, max(MIN_FETCH_BYTES, int(_FETCH_DURATION_S * rate)))

    def count_bytes(self, partition: Partition, broker_id: int, byte_count: int, now: float) -> None:
        """Count bytes that a broker copied, whether its replica is in sync or not."""
        is_throttled = self._throttle.applies_to(partition.topic, partition.index)
        if is_throttled:
            in_sync = self._standing_of(partition, broker_id) is Standing.IN_SYNC
            self._throttle.count_bytes(partition.topic, partition.index, byte_count, now, in_sync=in_sync)
        if (
            partition in self._requested_at
            and self._standing_of(partition, broker_id) is not Standing.IN_SYNC
        ):
            self.copied_bytes += byte_count
            if not is_throttled:
                self._bucket.spend(byte_count, now)

    def update(self, now: float) -> int:
        """Sample the copied partitions and return how many bytes producers have added to them since the last call."""
        written = 0
        before, self._samples = self._samples, {}
        for partition, requested_at in list(self._requested_at.items()):
            if now - requested_at > _TRACKING_TIMEOUT_S:
                del self._requested_at[partition]
                continue
            sample = _Sample(
                partition.bytes_in,
                partition.replicated_in,
                partition.log.end_offset,
                partition.leader_high_watermark,
            )
            self._samples[partition] = sample
            if partition in before:
                written += _written(partition, before[partition], sample)
        return written

    def set_rate(self, rate: float, now: float) -> None:
        """Change the limit."""
        self._bucket.set_rate(rate, now)


def _written(partition: Partition, before: _Sample, after: _Sample) -> int:
    """Return the bytes produced between two samples, multiplied on a leader by the number of out-of-sync replicas.

    A follower estimates the bytes from the leader's high watermark.
    """
    if partition.leadership is not None:
        state = partition.leadership.state
        out_of_sync_count = len(state.replicas) - len(state.isr)
        return (after.produced_bytes - before.produced_bytes) * out_of_sync_count
    records = after.leader_high_watermark - before.leader_high_watermark
    if records <= 0 or before.leader_high_watermark < 0:
        return 0
    # The average record size comes from the records that were just copied or, if there are none, from the whole log.
    copied_records = after.log_end - before.log_end
    if copied_records > 0:
        return (after.replicated_bytes - before.replicated_bytes) * records // copied_records
    log = partition.log
    return log.size_bytes * records // max(1, log.end_offset - log.start_offset)


class Copying:
    """The leader and follower limits of one broker, which use the same rate."""

    def __init__(self, leader: CopyLimit, follower: CopyLimit) -> None:
        self.leader = leader
        self.follower = follower
        self.pace = CopyPace()
        self._copied_bytes = 0
        self._updated_at: float | None = None

    @property
    def directions(self) -> Mapping[str, CopyLimit]:
        """Both limits, keyed by this broker's role."""
        return {"leader": self.leader, "follower": self.follower}

    def rate_of(self, partition: Partition) -> float | None:
        """Return the limit for a partition that is being copied to or from here, in bytes per second; None for others."""
        return (self.leader if partition.is_leader else self.follower).rate_of(partition)

    def update(self, produced: Sequence[int], now: float) -> None:
        """Update the rate and apply it to both limits. See `CopyPace.update` for `produced`."""
        elapsed = now - self._updated_at if self._updated_at is not None else UPDATE_INTERVAL_S
        self._updated_at = now
        produced_bytes = self.leader.update(now)
        produced_bytes += self.follower.update(now)
        produce_rate = produced_bytes / max(elapsed, UPDATE_INTERVAL_S / 2)
        floor = MIN_RATE + FLOOR_FACTOR * produce_rate
        copied = self.leader.copied_bytes + self.follower.copied_bytes
        self.pace.update(produced, copied - self._copied_bytes, floor, now)
        self._copied_bytes = copied
        for limit in self.directions.values():
            limit.set_rate(self.pace.rate, now)
