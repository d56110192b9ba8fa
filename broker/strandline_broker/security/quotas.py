"""Kafka's client quotas: finds the quota of a client, measures its usage and computes its delay. Pure.

A quota applies to a user, a client id, both, or a default. For each limit, the most specific matching quota applies:

    1  user and client id               5  default user, default client id
    2  user, default client id          6  default user
    3  user                             7  client id
    4  default user, client id          8  default client id

The entity determines which clients share a quota. All clients of a user share a user quota (3, 6), and all clients with one
client id share a client id quota (7, 8). A default is not a shared pool; it applies to each user or client id separately.

Usage is measured over a window of ten full seconds plus the current one. A client that exceeds its quota is not rejected,
but delayed until its average is back at the limit. At 1 MB/s, an initial burst of 12 MB causes a delay of 2 s. The meter
records the end of that pause, so that a client cannot escape it by reconnecting.

Fetched bytes are admitted before they are sent. A response that would exceed the quota is withheld and not counted.

Partition creations and deletions use a token bucket instead (KIP-599), because one request may affect thousands of
partitions. A `Bucket` refills at the quota's rate and holds eleven seconds of tokens. A client may overdraw it once, and is
then rejected until the balance is no longer negative.

Source: Apache Kafka 4.2, `ClientQuotaManager`, `QuotaUtils`, `Rate`, `TokenBucket`. Times are arguments, in seconds of a
monotonic clock.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypeVar

from strandline_cluster.quotas import DEFAULT, Entity, Limit, Quota

WHOLE_SECONDS: Final = 10
"""Full seconds in the window, in addition to the current second."""
MAX_DELAY_S: Final = 600.0
"""Longest pause of a connection. Kafka has no limit, but clients time out much earlier."""
MAX_METERS: Final = 10_000
"""Most meters per limit. Beyond this, the least recently requested meter is evicted."""
MAX_QUOTAS: Final = 500
"""Most entities for which Kafka clients may set quotas. All of them are stored in a single object."""
MAX_NAME_BYTES: Final = 512
"""Longest user name or client id in a quota."""


class Meter:
    """The usage within the window of the clients that share one limit. `entity` identifies their quota."""

    __slots__ = ("_now", "_past", "_samples", "_second", "_used_second", "entity", "limit", "paused_until")

    def __init__(self) -> None:
        self.limit = math.inf
        self.entity = Entity()
        self._samples = [0.0] * WHOLE_SECONDS
        self._past = 0.0
        self._now = 0.0
        self._second = 0
        self._used_second = 0
        self.paused_until = 0.0

    def use(self, amount: float, now: float) -> float:
        """Record usage, and return the client's pause in seconds."""
        delay_s = self._excess_s(amount, now)
        self._now += amount
        self._used_second = self._second
        if delay_s:
            self.paused_until = max(self.paused_until, now + delay_s)
        return delay_s

    def admit(self, amount: float, now: float) -> tuple[bool, float]:
        """Count `amount` only if the quota allows it. Return whether it does, and the client's pause in seconds.

        An amount that exceeds a whole window is admitted when the window is empty. Otherwise a consumer could never get
        past a large batch.
        """
        wait_s = self.wait_s(amount, now)
        return (False, wait_s) if wait_s else (True, self.use(amount, now))

    def wait_s(self, amount: float, now: float) -> float:
        """Return the pause before `admit` may count `amount`, or 0."""
        if now < self.paused_until:
            return self.paused_until - now
        excess_s = self._excess_s(amount, now)
        if excess_s and self._past + self._now:
            return min(excess_s, self._used_second + WHOLE_SECONDS + 1 - now)
        return 0.0

    def _excess_s(self, amount: float, now: float) -> float:
        """Advance the window to `now`, and return the pause that using `amount` would cause."""
        second = int(now)
        if second != self._second:
            self._move_to(second)
        delay_s = (self._past + self._now + amount) / self.limit - (WHOLE_SECONDS + now - second)
        return min(max(delay_s, 0.0), MAX_DELAY_S)

    def _move_to(self, second: int) -> None:
        samples = self._samples
        samples[self._second % WHOLE_SECONDS] = self._now
        # Clear the seconds without usage that are still inside the window.
        for empty in range(max(self._second + 1, second - WHOLE_SECONDS), second):
            samples[empty % WHOLE_SECONDS] = 0.0
        self._past, self._now, self._second = sum(samples), 0.0, second


class MeterPair:
    """A client's own meter and its tenant's. Both count all usage, and the longer pause applies."""

    __slots__ = ("_own", "_shared", "entity")

    def __init__(self, own: Meter, shared: Meter) -> None:
        self._own = own
        self._shared = shared
        self.entity = own.entity
        """The quota that caused the last pause."""

    @property
    def limit(self) -> float:
        """The lower limit."""
        return min(self._own.limit, self._shared.limit)

    @property
    def paused_until(self) -> float:
        """The end of the longer pause."""
        return max(self._own.paused_until, self._shared.paused_until)

    def use(self, amount: float, now: float) -> float:
        """See `Meter.use`."""
        own_s, shared_s = self._own.use(amount, now), self._shared.use(amount, now)
        self.entity = (self._shared if shared_s > own_s else self._own).entity
        return max(own_s, shared_s)

    def admit(self, amount: float, now: float) -> tuple[bool, float]:
        """See `Meter.admit`."""
        for meter in (self._own, self._shared):
            if wait_s := meter.wait_s(amount, now):
                self.entity = meter.entity
                return False, wait_s
        return True, self.use(amount, now)


class Bucket:
    """The token bucket for partition mutations of the clients that share one limit. `entity` identifies their quota."""

    __slots__ = ("_filled_at", "_left", "entity", "limit", "paused_until")

    def __init__(self) -> None:
        self.limit = math.inf
        self.entity = Entity()
        self._left = math.inf
        self._filled_at = 0.0
        self.paused_until = 0.0

    def take(self, amount: float, now: float, *, strict: bool) -> float:
        """Take `amount` tokens, and return the client's pause in seconds.

        If `strict` is set, an overdrawn bucket gives no tokens and returns a pause, and any other bucket returns 0.
        """
        left = self._left + (now - self._filled_at) * self.limit
        self._left, self._filled_at = min(left, self.limit * (WHOLE_SECONDS + 1)), now
        if not strict or self._left >= 0:
            self._left -= amount
            if strict:
                return 0.0
        delay_s = min(max(-self._left / self.limit, 0.0), MAX_DELAY_S)
        self.paused_until = now + delay_s
        return delay_s


_Tracker = TypeVar("_Tracker", Meter, Bucket)


class QuotaRegistry:
    """The quotas of a cluster, and the meters of the clients that they limit."""

    def __init__(self, quotas: Iterable[Quota] = ()) -> None:
        self._limits: dict[Limit, dict[Entity, float]] = {limit: {} for limit in Limit}
        self._meters: dict[Limit, dict[Entity, Meter]] = {limit: {} for limit in Limit}
        self._buckets: dict[Entity, Bucket] = {}
        self.replace(quotas)

    def replace(self, quotas: Iterable[Quota]) -> None:
        """Replace all quotas, keeping the recorded usage. If an entity has several quotas, the last one applies."""
        for limits in self._limits.values():
            limits.clear()
        for quota in quotas:
            for limit, value in quota.limits.items():
                self._limits[limit][quota.entity] = value
        for limit, limits in self._limits.items():
            if not limits:
                self._meters[limit].clear()
        if not self._limits[Limit.MUTATION]:
            self._buckets.clear()

    def limits(self, limit: Limit) -> Mapping[Entity, float]:
        """Return the value of this limit for each entity that has one."""
        return self._limits[limit]

    def meter(self, limit: Limit, user: str, client_id: str, aliases: Sequence[str] = ()) -> Meter | None:
        """Return the meter of a client, or None if it has no such limit. `aliases` are other spellings of `user`."""
        return self._find_or_create(self._meters[limit], Meter, limit, (user, *aliases), client_id)

    def bucket(self, user: str, client_id: str, aliases: Sequence[str] = ()) -> Bucket | None:
        """Return the bucket of a client, or None if it may create and delete any number of partitions."""
        return self._find_or_create(self._buckets, Bucket, Limit.MUTATION, (user, *aliases), client_id)

    def _find_or_create(
        self,
        trackers: dict[Entity, _Tracker],
        create: Callable[[], _Tracker],
        limit: Limit,
        users: Sequence[str],
        client_id: str,
    ) -> _Tracker | None:
        """Return the meter or bucket of a client, set to the limit of the most specific matching quota."""
        limits = self._limits[limit]
        if not limits:
            return None
        for named, sharing in _precedence(users, client_id):
            value = limits.get(named)
            if value is not None:
                found = trackers.pop(sharing, None)
                if found is None:
                    if len(trackers) >= MAX_METERS:
                        del trackers[next(iter(trackers))]
                    found = create()
                trackers[sharing] = found  # reinsert as the most recent entry
                if value > found.limit:
                    found.paused_until = 0.0  # raising a quota ends the pause that the lower one caused
                found.limit, found.entity = value, named
                return found
        return None


def _precedence(users: Sequence[str], client_id: str) -> list[tuple[Entity, Entity]]:
    """Return the entities that match a client, most specific first, each with the entity that shares its meter."""
    # Truncate to one more than the limit, so that an overlong name never matches a quota.
    users, client_id = [user[: MAX_NAME_BYTES + 1] for user in users], client_id[: MAX_NAME_BYTES + 1]
    both, whole_user, any_user = Entity(users[0], client_id), Entity(users[0]), Entity(None, client_id)
    return [
        *((Entity(user, client_id), both) for user in users),
        *((Entity(user, DEFAULT), both) for user in users),
        *((Entity(user), whole_user) for user in users),
        (Entity(DEFAULT, client_id), both),
        (Entity(DEFAULT, DEFAULT), both),
        (Entity(DEFAULT), whole_user),
        (any_user, any_user),
        (Entity(None, DEFAULT), any_user),
    ]
