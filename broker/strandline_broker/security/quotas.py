"""Kafka's client quotas: finds the quota of a client, measures its usage and computes its delay. Pure.

A quota applies to a user, a client id, both, or a default. For each limit, the most specific matching quota applies:

    1  user and client id               5  default user, default client id
    2  user, default client id          6  default user
    3  user                             7  client id
    4  default user, client id          8  default client id

A quota's entity determines which clients share the quota. All clients of a user share a user quota (3, 6), and all clients
with one client id share a client id quota (7, 8). A default is not a shared pool; it applies to each user or client id
separately.

A `Meter` measures the usage of the clients that share a quota, over a window of ten full seconds plus the current one.
A client that exceeds its quota is not rejected, but delayed until its average is back at the limit. At 1 MB/s, an
initial burst of 12 MB causes a delay of 2 s. The meter records the end of that pause, so that a client cannot escape it by
reconnecting.

Fetched bytes are admitted before they are sent. A response that would exceed the quota is withheld and not counted.

Partition creations and deletions use a token bucket instead (KIP-599), because one request may affect thousands of
partitions. A `Bucket` refills at the quota's rate and holds eleven seconds of tokens. A client may overdraw it once, and is
then rejected until the balance is no longer negative.

Source: Apache Kafka 4.2, `ClientQuotaManager`, `QuotaUtils`, `Rate`, `TokenBucket`. Times are arguments, in seconds of a
monotonic clock.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from strandline_cluster.access.quotas import DEFAULT, Entity, Limit, Quota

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

    __slots__ = (
        "_current_usage",
        "_last_used_second",
        "_past_usage",
        "_samples",
        "_second",
        "entity",
        "limit",
        "paused_until",
    )

    def __init__(self) -> None:
        self.limit = math.inf
        """The allowed usage per second."""
        self.entity = Entity()
        # The usage in each full second of the window. Second `s` has the index `s % WHOLE_SECONDS`.
        self._samples = [0.0] * WHOLE_SECONDS
        # The sum of `_samples`.
        self._past_usage = 0.0
        # The current second, which is not in `_samples` yet, and the usage in it.
        self._second = 0
        self._current_usage = 0.0
        self._last_used_second = 0
        self.paused_until = 0.0
        """The time at which the clients' pause ends."""

    def use(self, amount: float, now: float) -> float:
        """Record usage, and return the client's pause in seconds."""
        delay_s = self._excess_s(amount, now)
        self._current_usage += amount
        self._last_used_second = self._second
        if delay_s:
            self.paused_until = max(self.paused_until, now + delay_s)
        return delay_s

    def admit(self, amount: float, now: float) -> tuple[bool, float]:
        """Count `amount` only if the quota allows it. Return whether it does, and the client's pause in seconds.

        An amount that exceeds a whole window is admitted when the window is empty. Otherwise a consumer could never get
        past a large batch.
        """
        wait_s = self.wait_s(amount, now)
        if wait_s:
            return False, wait_s
        return True, self.use(amount, now)

    def wait_s(self, amount: float, now: float) -> float:
        """Return how many seconds the client must wait before `admit` accepts `amount`, or 0 if it would accept it now.

        This records no usage.
        """
        if now < self.paused_until:
            return self.paused_until - now
        excess_s = self._excess_s(amount, now)
        if excess_s and self._past_usage + self._current_usage != 0:
            # An empty window admits any amount, so the wait ends at the latest when the last usage leaves the window.
            until_empty_s = self._last_used_second + WHOLE_SECONDS + 1 - now
            return min(excess_s, until_empty_s)
        return 0.0

    def _excess_s(self, amount: float, now: float) -> float:
        """Advance the window to `now`, and return the pause that using `amount` would cause."""
        second = int(now)
        if second != self._second:
            self._move_to(second)
        usage = self._past_usage + self._current_usage + amount
        window_s = WHOLE_SECONDS + now - second
        # At the allowed rate, this usage would take `usage / limit` seconds. The pause makes up the difference.
        delay_s = usage / self.limit - window_s
        return min(max(delay_s, 0.0), MAX_DELAY_S)

    def _move_to(self, second: int) -> None:
        """Store the usage of the current second as a sample, and begin `second`."""
        samples = self._samples
        samples[self._second % WHOLE_SECONDS] = self._current_usage
        # Clear the seconds without usage that are still inside the window.
        for idle_second in range(max(self._second + 1, second - WHOLE_SECONDS), second):
            samples[idle_second % WHOLE_SECONDS] = 0.0
        self._past_usage = sum(samples)
        self._current_usage = 0.0
        self._second = second


class MeterPair:
    """Applies two quotas to one client: its own, and the one that all clients of its tenant share.

    The pair is used like a single `Meter`. Both meters count all usage, and the longer pause applies.
    """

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
        own_delay_s = self._own.use(amount, now)
        shared_delay_s = self._shared.use(amount, now)
        if shared_delay_s > own_delay_s:
            self.entity = self._shared.entity
            return shared_delay_s
        self.entity = self._own.entity
        return own_delay_s

    def admit(self, amount: float, now: float) -> tuple[bool, float]:
        """See `Meter.admit`."""
        for meter in (self._own, self._shared):
            wait_s = meter.wait_s(amount, now)
            if wait_s:
                self.entity = meter.entity
                return False, wait_s
        return True, self.use(amount, now)


class Bucket:
    """The token bucket for partition mutations of the clients that share one limit. `entity` identifies their quota."""

    __slots__ = ("_balance", "_filled_at", "entity", "limit", "paused_until")

    def __init__(self) -> None:
        self.limit = math.inf
        self.entity = Entity()
        # The number of tokens at the time `_filled_at`. It is negative while the bucket is overdrawn.
        self._balance = math.inf
        self._filled_at = 0.0
        self.paused_until = 0.0

    def take(self, amount: float, now: float, *, strict: bool) -> float:
        """Take `amount` tokens, one for each partition, and return the client's pause in seconds.

        With `strict`, the result is a decision. A pause of 0 means that the tokens were taken, even if that overdraws
        the bucket. Any other pause means that the bucket was already overdrawn, so no tokens were taken and the caller
        must reject the request.

        Without `strict`, the tokens are always taken, and the pause is the time until the balance is back at zero.
        """
        capacity = self.limit * (WHOLE_SECONDS + 1)
        refill = (now - self._filled_at) * self.limit
        self._balance = min(self._balance + refill, capacity)
        self._filled_at = now
        if not strict:
            self._balance -= amount
        elif self._balance >= 0:
            self._balance -= amount
            return 0.0
        delay_s = min(max(-self._balance / self.limit, 0.0), MAX_DELAY_S)
        self.paused_until = now + delay_s
        return delay_s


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

    def _find_or_create[Tracker: (Meter, Bucket)](
        self,
        trackers: dict[Entity, Tracker],
        create: Callable[[], Tracker],
        limit: Limit,
        users: Sequence[str],
        client_id: str,
    ) -> Tracker | None:
        """Return the meter or bucket of a client, set to the limit of the most specific matching quota."""
        limits = self._limits[limit]
        if not limits:
            return None
        for candidate in _candidates(users, client_id):
            value = limits.get(candidate.quota_entity)
            if value is None:
                continue
            tracker = _mark_recently_used(trackers, candidate.sharing_entity, create)
            if value > tracker.limit:
                tracker.paused_until = 0.0  # raising a quota ends the pause that the lower one caused
            tracker.limit = value
            tracker.entity = candidate.quota_entity
            return tracker
        return None


def _mark_recently_used[Tracker: (Meter, Bucket)](
    trackers: dict[Entity, Tracker], entity: Entity, create: Callable[[], Tracker]
) -> Tracker:
    """Move the entity's tracker to the end of `trackers` and return it. A new tracker may evict the first one."""
    tracker = trackers.pop(entity, None)
    if tracker is None:
        if len(trackers) >= MAX_METERS:
            least_recently_used = next(iter(trackers))
            del trackers[least_recently_used]
        tracker = create()
    trackers[entity] = tracker
    return tracker


class _Candidate(NamedTuple):
    """A quota that would apply to a client, if it is set."""

    quota_entity: Entity
    """The entity on which the quota is set. It may contain defaults."""
    sharing_entity: Entity
    """The clients that then share one meter."""


def _candidates(users: Sequence[str], client_id: str) -> list[_Candidate]:
    """Return the quotas that match a client, most specific first. `users` holds the user's name and then its aliases."""
    # Truncate to one more than the limit, so that an overlong name never matches a quota.
    users = [user[: MAX_NAME_BYTES + 1] for user in users]
    client_id = client_id[: MAX_NAME_BYTES + 1]
    same_user_and_client_id = Entity(users[0], client_id)
    same_user = Entity(users[0])
    same_client_id = Entity(None, client_id)
    return [
        *(_Candidate(Entity(user, client_id), same_user_and_client_id) for user in users),
        *(_Candidate(Entity(user, DEFAULT), same_user_and_client_id) for user in users),
        *(_Candidate(Entity(user), same_user) for user in users),
        _Candidate(Entity(DEFAULT, client_id), same_user_and_client_id),
        _Candidate(Entity(DEFAULT, DEFAULT), same_user_and_client_id),
        _Candidate(Entity(DEFAULT), same_user),
        _Candidate(same_client_id, same_client_id),
        _Candidate(Entity(None, DEFAULT), same_client_id),
    ]
