"""Limits how fast out-of-sync replicas copy records, so that copying does not slow down producers.

A new replica must copy its whole partition, and a broker that was down must catch up. That traffic competes with producers
on both brokers. Kafka leaves it to an administrator to set a throttle. Here, each broker finds a rate itself. It compares
its produce latency with a *baseline*, which is the p99 latency while it copies little or nothing:

    latency is at its baseline      ──▶ raise the rate
    clearly more requests are slow  ──▶ halve the rate, but never below the floor

The *floor* is above the rate at which producers write to the copied partitions, because a slower copy would never finish.

Three classes share the work. `CopyPace` chooses the rate. `CopyLimit` enforces it in one direction, either for the records
that this broker sends as a leader or for those that it fetches as a follower. `Copying` connects the pace to both limits,
and is updated once a second.

The limit does not apply to:
- members of the ISR;
- replicas of a partition that rejects `acks=all` until another replica has caught up;
- replicas of a demoted broker, which must stay ready to rejoin;
- replicas with a Kafka replication throttle (`replica.throttle`), which applies instead.

This module does no I/O. Times are arguments, in seconds of one monotonic clock.
"""

from enum import Enum
from itertools import pairwise
from math import sqrt
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.net.metrics import DURATION_BOUNDS_S
from strandline_broker.replica.throttle import ReplicationThrottle, TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from strandline_broker.replica.partition import Partition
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
"""The share of requests that is expected to be slow anyway. It is 1 % because the baseline is the 99th percentile."""
_TOLERANCE: Final = 1.25
"""Slow requests are ignored up to this multiple of their expected share."""
_MIN_REQUESTS: Final = 100
_MAX_WINDOW_S: Final = 5.0
"""A window of measurements stays open until it has `_MIN_REQUESTS` requests, but for at most `_MAX_WINDOW_S` seconds."""
_BASELINE_SAMPLES: Final = 60
"""Number of windows over which the baseline p99 is averaged."""
_IDLE_RESET_S: Final = 30.0
"""After this long without copying, the rate is reset to `FIRST_RATE`."""
_MIN_UTILIZATION: Final = 1 / 8
"""The rate is raised only if more than this fraction of it is used. Otherwise the rate is not the bottleneck."""
_NEAR_FLOOR: Final = 2.0
"""Up to this multiple of the floor, copying is slow enough for the baseline latency to be measured."""
_BURST_S: Final = 0.02
"""Copying may run this many seconds ahead of the rate before a replica is delayed."""
MIN_FETCH_BYTES: Final = 64 << 10
_FETCH_DURATION_S: Final = 0.004
"""One fetch carries this many seconds' worth of the rate, but at least `MIN_FETCH_BYTES` bytes."""
_MAX_FETCH_FACTOR: Final = 4
"""To reach the floor, a fetch may carry this multiple of `replica.fetch.max.bytes`, which limits the in-sync replicas."""
_TRACKING_TIMEOUT_S: Final = 5.0
"""A partition that is not requested for this long is no longer tracked. Throttled followers retry every second."""


def _quantile(counts: Sequence[int], share: float) -> float:
    """Return the latency in seconds below which the given `share` of the requests lies, such as 0.99 for the p99.

    `counts` is a histogram with one count for each bound in `DURATION_BOUNDS_S`, and a last count for all slower requests.
    The result is interpolated between the two bounds that enclose it.
    """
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

    Measurements are collected in a *window*, which lasts from one adjustment of the rate to the next. When a window ends,
    the first row that applies decides:

    | the window | the rate |
    |---|---|
    | nothing was copied | stays, and returns to `FIRST_RATE` after `_IDLE_RESET_S` |
    | had no produce requests | doubles, if the previous window had none either |
    | there is no baseline yet | drops to the floor, where a baseline can be measured |
    | too many requests were slow | is at least halved |
    | otherwise | doubles or rises by a tenth |

    The rate rises only if enough of it is used (`_MIN_UTILIZATION`).

    `rate` is in bytes per second. `baseline_s` is the average produce p99 of the windows in which nothing was copied or
    the rate was near the floor. If latency rises for a reason other than copying, the rate first falls to the floor. The
    higher latency then becomes the new baseline, and the rate can rise again.
    """

    def __init__(self) -> None:
        self.rate = FIRST_RATE
        self.baseline_s: float | None = None
        self._baseline_samples = 0
        # The cumulative histogram at the last call of `update`.
        self._last_histogram: Sequence[int] = ()
        # The current window, which ends with an evaluation: its latency histogram, its copied bytes and its start.
        self._window_histogram = [0] * (len(DURATION_BOUNDS_S) + 1)
        self._window_bytes = 0
        self._window_start: float | None = None
        # Whether the previous window had no produce requests.
        self._had_no_requests = False
        # How long nothing has been copied.
        self._idle_s = 0.0
        # The rate at which copying last slowed down producers.
        self._congested_rate = MAX_RATE
        # Cumulative number of slow requests above the tolerated share.
        self._excess_slow_requests = 0.0

    def update(self, produced: Sequence[int], copied: int, floor: float, now: float) -> None:
        """Add the latest measurements, and adjust the rate once there are enough.

        `produced` is the cumulative histogram of produce latency over `DURATION_BOUNDS_S`. `copied` is the number of bytes
        copied since the last call, and `floor` is the minimum rate.
        """
        if self._window_start is None:
            self._window_start, self._last_histogram = now, tuple(produced)
            return
        previous, self._last_histogram = self._last_histogram, tuple(produced)
        self._window_histogram = [
            count + new - old
            for count, new, old in zip(self._window_histogram, self._last_histogram, previous, strict=True)
        ]
        self._window_bytes += copied
        elapsed, requests = now - self._window_start, sum(self._window_histogram)
        if 0 < requests < _MIN_REQUESTS and elapsed < _MAX_WINDOW_S:
            # Too few requests for a percentile, so the window continues.
            self.rate = max(self.rate, floor)
            return
        used_rate = self._window_bytes / elapsed if elapsed > 0 else 0.0
        self._adjust_rate(used_rate, elapsed, requests, floor)
        self._window_start = now
        self._window_histogram = [0] * len(self._window_histogram)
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
            # The limit may be far above the rate that is really used, and halving it would then change nothing. It is
            # therefore first capped at a multiple of the used rate.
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
        """Return whether more requests have been slow than chance explains, and update the running count of them.

        Some slow requests are normal, so only those beyond the tolerated share are counted. The count carries over to the
        next window, so a small but lasting slowdown is detected after several windows. A detection resets the count.
        """
        assert self.baseline_s is not None
        usual = _SLOW_SHARE * requests
        slow = _slower_than(self._window_histogram, _SLOW_FACTOR * self.baseline_s)
        self._excess_slow_requests = max(0.0, self._excess_slow_requests + slow - _TOLERANCE * usual)
        chance_limit = 1 + 2 * sqrt(usual)  # about two standard deviations of the usual count
        if self._excess_slow_requests <= chance_limit:
            return False
        self._excess_slow_requests = 0.0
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
        p99 = _quantile(self._window_histogram, 1 - _SLOW_SHARE)
        if self.baseline_s is None:
            self.baseline_s = p99
        else:
            self.baseline_s += (p99 - self.baseline_s) / self._baseline_samples


class Standing(Enum):
    """The state of a replica that determines whether it is rate-limited."""

    IN_SYNC = "in sync"
    """The replica is in the ISR and is never limited."""
    LAGGING = "lagging"
    """The replica is out of sync, but its partition has enough in-sync replicas. Only such replicas get the adaptive limit.
    """
    AWAITED = "awaited"
    """The replica is out of sync, and the partition rejects `acks=all` until a replica catches up, or may soon need it.

    Slowing this replica down would prolong the outage for producers, so only a configured throttle limits it.
    """


def standing(state: PartitionState, min_isr: int, broker_id: int) -> Standing:
    """Return the standing of a broker's replica. `min_isr` is the effective minimum."""
    if broker_id in state.isr_ids:
        return Standing.IN_SYNC
    return Standing.AWAITED if len(state.isr) < min_isr else Standing.LAGGING


class _Sample(NamedTuple):
    """The counters of a copied partition at one moment. Two samples show how much producers have written in between."""

    produced_bytes: int
    replicated_bytes: int
    log_end: int
    leader_high_watermark: int


class _FetchSize:
    """The bytes that each fetch of one partition must carry, so that its copy is faster than its producers.

    A round of fetches takes milliseconds on an idle broker, and can take a second on a busy one. A size that follows from
    the rate alone would then copy less than producers write, whatever the rate is.
    """

    def __init__(self) -> None:
        self.min_bytes = 0
        # The totals since `min_bytes` was last computed.
        self._produced_bytes = 0
        self._copied_bytes = 0
        self._fetch_count = 0

    def count_fetch(self, byte_count: int) -> None:
        """Count a fetch of an out-of-sync replica."""
        self._copied_bytes += byte_count
        self._fetch_count += 1

    def update(self, produced_bytes: int) -> None:
        """Add the bytes that producers have written, and spread the floor over the fetches of that time."""
        self._produced_bytes += produced_bytes
        if not self._fetch_count:
            return
        floor_bytes = FLOOR_FACTOR * self._produced_bytes
        # A fetch has only whole batches, so it can carry as little as half of its size.
        allowance = 2 if self._copied_bytes < floor_bytes else 1
        self.min_bytes = int(allowance * floor_bytes / self._fetch_count)
        self._produced_bytes = self._copied_bytes = self._fetch_count = 0


class CopyLimit:
    """Limits the out-of-sync replication traffic of one broker in one direction, as a leader or as a follower.

    `standing_of` returns the standing of a broker's replica of a partition.

    For each fetch, the caller waits for `wait_s`, limits the size to `max_fetch_bytes`, and reports the transferred bytes
    to `count_bytes`. In all three methods, `broker_id` is the follower. A partition counts as *being copied* from a call
    of `wait_s` for an out-of-sync replica until `_TRACKING_TIMEOUT_S` passes without another.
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
        self._fetch_sizes: dict[Partition, _FetchSize] = {}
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
        """Return the maximum bytes of one fetch for a broker's replica, which are `usual` for an in-sync replica.

        The follower syncs all logs of a response before it fetches again. One large fetch for a lagging replica would
        therefore delay the in-sync replicas in the same response, and with them their producers. The fetch is larger
        only as far as the floor requires, which can be more than `usual`.
        """
        if partition not in self._requested_at:
            return usual
        standing, rate = self._standing_of(partition, broker_id), self._bucket.rate
        if (
            standing is Standing.IN_SYNC
            or rate is None
            or self._throttle.applies_to(partition.topic, partition.index)
        ):
            return usual
        max_bytes = usual
        if standing is Standing.LAGGING:
            max_bytes = min(usual, max(MIN_FETCH_BYTES, int(_FETCH_DURATION_S * rate)))
        size = self._fetch_sizes.get(partition)
        return max_bytes if size is None else max(max_bytes, min(size.min_bytes, _MAX_FETCH_FACTOR * usual))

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
            size = self._fetch_sizes.get(partition)
            if size is not None:
                size.count_fetch(byte_count)
            if not is_throttled:
                self._bucket.spend(byte_count, now)

    def update(self, now: float) -> int:
        """Sample the copied partitions and return how many bytes producers have added to them since the last call."""
        written = 0
        before, self._samples = self._samples, {}
        for partition, requested_at in list(self._requested_at.items()):
            if now - requested_at > _TRACKING_TIMEOUT_S:
                del self._requested_at[partition]
                self._fetch_sizes.pop(partition, None)
                continue
            sample = _Sample(
                partition.bytes_in,
                partition.replicated_in,
                partition.log.end_offset,
                partition.leader_high_watermark,
            )
            self._samples[partition] = sample
            if partition in before:
                produced_bytes = _produced_bytes_to_copy(partition, before[partition], sample)
                self._fetch_sizes[partition].update(produced_bytes)
                written += produced_bytes
            else:
                self._fetch_sizes[partition] = _FetchSize()
        return written

    def set_rate(self, rate: float, now: float) -> None:
        """Change the limit."""
        self._bucket.set_rate(rate, now)


def _produced_bytes_to_copy(partition: Partition, before: _Sample, after: _Sample) -> int:
    """Return how many more bytes must be copied because of what producers wrote between two samples.

    A leader counts the produced bytes, and must send them once to each out-of-sync replica. A follower does not see the
    producers. It multiplies the advance of the leader's high watermark by an average record size.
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
        """Compute the floor, let the pace adjust the rate, and apply the rate to both limits.

        Call this every `UPDATE_INTERVAL_S`. `produced` is the broker's cumulative histogram of produce latency.
        """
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
