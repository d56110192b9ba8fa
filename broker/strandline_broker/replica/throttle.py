"""Replication throttles (KIP-73): rate limits for the replicas that a topic's configuration lists.

A broker has one `ReplicationThrottle` as a leader and one as a follower. As in Apache Kafka, the topic configuration
selects the replicas and the broker configuration sets the rate. A follower in the ISR is never delayed, but its bytes count
toward the limit. If the rate is below the produce rate of the throttled partitions, other replicas never catch up.

This module does no I/O. Times are arguments, in seconds of one monotonic clock. Source: Apache Kafka,
`ReplicationQuotaManager` and `ReplicaManager.shouldLeaderThrottle`. Kafka measures the rate over 11 one-second windows,
whereas this module uses a token bucket.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple

LEADER_REPLICAS: Final = "leader.replication.throttled.replicas"
FOLLOWER_REPLICAS: Final = "follower.replication.throttled.replicas"
LEADER_RATE: Final = "leader.replication.throttled.rate"
FOLLOWER_RATE: Final = "follower.replication.throttled.rate"

BURST_S: Final = 1.0
"""How many seconds of unused rate a throttle can save up for a burst."""
MAX_WAIT_S: Final = 1.0
"""A throttled replica retries after at most this long, because the rate may have been raised."""
IN_SYNC_DEBT_S: Final = 10.0
"""The most debt that in-sync replicas can cause, in seconds at the configured rate.

Their bytes count toward the limit, but they never wait. Without this limit, fast producers would build up an ever
larger debt, which would block the other replicas long after the producers have slowed down.
"""
_MAX_CACHED_LISTS: Final = 1024
_ALL_REPLICAS: Final = "*"


class TokenBucket:
    """A token bucket of bytes, refilled at `rate` bytes per second. A rate of None means no limit.

    The size of a transfer is known only afterwards. The caller therefore transfers whenever `wait_s` returns 0, and
    then calls `spend`. That can make the balance negative, which is a *debt*. For example, at 1 MB/s, a transfer of 3
    MB from a bucket with 1 MB leaves a debt of 2 MB, so the next transfer waits for two seconds.
    """

    __slots__ = ("_burst_s", "_refilled_at", "_tokens", "rate")

    def __init__(self, burst_s: float = BURST_S) -> None:
        """Create a bucket that holds at most `burst_s` seconds' worth of tokens."""
        self._burst_s = burst_s
        self.rate: float | None = None
        """Bytes per second, None for no limit."""
        self._tokens = 0.0
        self._refilled_at = 0.0

    def set_rate(self, rate: float | None, now: float) -> None:
        """Change the rate. A new limit starts with a full bucket, and an existing debt is repaid at the new rate."""
        if rate == self.rate:
            return
        if rate is None:
            self._tokens = 0.0
        elif self.rate is None:
            self._tokens = self._burst_s * rate
        else:
            self._refill(now)
            self._tokens = min(self._tokens, self._burst_s * rate)
        self.rate = rate
        self._refilled_at = now

    def _refill(self, now: float) -> None:
        assert self.rate is not None
        self._tokens = min(self._burst_s * self.rate, self._tokens + (now - self._refilled_at) * self.rate)
        self._refilled_at = now

    def wait_s(self, now: float) -> float:
        """Return the seconds until the next transfer is allowed, at most `MAX_WAIT_S`."""
        if self.rate is None:
            return 0.0
        self._refill(now)
        if self._tokens > 0:
            return 0.0
        if self.rate == 0:
            return MAX_WAIT_S
        # Wait for one byte more than the debt, because an empty bucket allows no transfer.
        return min(MAX_WAIT_S, (1.0 - self._tokens) / self.rate)

    def spend(self, byte_count: int, now: float, max_debt_s: float | None = None) -> None:
        """Deduct transferred bytes, except those that would raise the debt above `max_debt_s` seconds' worth."""
        if self.rate is None:
            return
        self._refill(now)
        if max_debt_s is None:
            self._tokens -= byte_count
            return
        # The bytes that can still be deducted before the debt reaches its limit.
        credit = self._tokens + max_debt_s * self.rate
        if credit > 0:
            self._tokens -= min(byte_count, credit)


class Replica(NamedTuple):
    """One partition on one broker."""

    partition: int
    broker_id: int


class ThrottledReplicas(NamedTuple):
    """A parsed `*.replication.throttled.replicas` value: either every replica of the topic or the named ones."""

    every: bool
    named: frozenset[Replica]

    def has(self, partition: int, broker_id: int) -> bool:
        """Return whether the replica of `partition` on `broker_id` is included."""
        return self.every or (partition, broker_id) in self.named


@lru_cache(maxsize=_MAX_CACHED_LISTS)
def parse_throttled_replicas(text: str) -> ThrottledReplicas:
    """Parse `*` or `partition:broker,...`. Invalid items, which can only have bypassed the admin API, are ignored."""
    named = set()
    for item in text.split(","):
        index, _, broker_id = item.strip().partition(":")
        if index.isdecimal() and broker_id.isdecimal():
            named.add(Replica(int(index), int(broker_id)))
    return ThrottledReplicas(text.strip() == _ALL_REPLICAS, frozenset(named))


class ReplicationThrottle:
    """A broker's throttle in one direction. `replicas_of` returns a topic's list of throttled replicas."""

    __slots__ = ("_broker_id", "_bucket", "_replicas_of", "held_back", "passed_bytes")

    def __init__(self, broker_id: int, replicas_of: Callable[[str], str]) -> None:
        self._broker_id = broker_id
        self._replicas_of = replicas_of
        self._bucket = TokenBucket()
        self.passed_bytes = 0
        """Bytes transferred for throttled replicas, for metrics."""
        self.held_back = 0
        """The number of times that a replica was delayed, for metrics."""

    @property
    def rate(self) -> float | None:
        """Bytes per second, None for no limit."""
        return self._bucket.rate

    def set_rate(self, rate: float | None, now: float) -> None:
        """Change the limit."""
        self._bucket.set_rate(rate, now)

    def applies_to(self, topic: str, partition: int) -> bool:
        """Whether this broker's replica of a partition is throttled."""
        if self._bucket.rate is None:
            return False
        text = self._replicas_of(topic)
        return bool(text) and parse_throttled_replicas(text).has(partition, self._broker_id)

    def wait_s(self, topic: str, partition: int, now: float) -> float:
        """Return how many seconds an out-of-sync replica must wait before it copies more."""
        if not self.applies_to(topic, partition):
            return 0.0
        wait_s = self._bucket.wait_s(now)
        if wait_s > 0:
            self.held_back += 1
        return wait_s

    def count_bytes(
        self, topic: str, partition: int, byte_count: int, now: float, *, in_sync: bool = False
    ) -> None:
        """Count bytes that were copied, whether the replica is in sync or not."""
        if self.applies_to(topic, partition):
            self.passed_bytes += byte_count
            self._bucket.spend(byte_count, now, IN_SYNC_DEBT_S if in_sync else None)
