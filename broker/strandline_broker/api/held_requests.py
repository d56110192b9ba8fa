"""Briefly holds requests for partitions that this broker is about to lead.

The cluster state names a new leader before that broker has saved the state to disk and opened the log. In the meantime all
brokers already direct clients to it. Rejecting these requests could reorder records: a non-idempotent producer's next
in-flight batch would be written before the batch that it retries.

A request is held as a whole and later handled as if it had just arrived. Its connection is paused, which preserves the
request order and avoids a copy. A request waits no longer than its own timeout. Each partition also has a limit, measured
from the first request for it:

- `PENDING_LEADER_WAIT_S` if the cluster state names this broker as the leader.
- `UNKNOWN_PARTITION_WAIT_S` if the partition is unknown here, because another broker may have seen it a few milliseconds
  earlier.

After that, requests for the partition fail immediately until this broker leads it. A log that cannot be opened must not
delay a producer's writes to other partitions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.api.fetch_sessions import can_name_topic
from strandline_broker.wire.apis import ApiKey

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable, Mapping
    from typing import Any

    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.manager import ReplicaManager

PENDING_LEADER_WAIT_S: Final = 15.0
UNKNOWN_PARTITION_WAIT_S: Final = 1.0
_WAIT_EXPIRY_S: Final = 60.0
"""Time after which an unsuccessful wait for a partition is forgotten, so that requests wait for it again."""
_MAX_AWAITED: Final = 10_000

PartitionName = tuple[str | bytes, int]
"""A topic name or id, and a partition index."""

_WHOLE_TOPIC: Final = -1
"""Takes the place of the partition index in a wait that all unknown partitions of a topic share."""

REQUESTED_PARTITIONS: Final[Mapping[ApiKey, Callable[[Any], Iterable[PartitionName]]]] = {
    ApiKey.LIST_OFFSETS: lambda body: (
        (topic.name, part.partition_index) for topic in body.topics for part in topic.partitions
    ),
    ApiKey.DELETE_RECORDS: lambda body: (
        (topic.name, part.partition_index) for topic in body.topics for part in topic.partitions
    ),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: lambda body: (
        (topic.topic, part.partition) for topic in body.topics for part in topic.partitions
    ),
    ApiKey.DESCRIBE_PRODUCERS: lambda body: (
        (topic.name, index) for topic in body.topics for index in topic.partition_indexes
    ),
}
"""For each cold API that needs a leader, a function that lists the partitions of a request."""


class _Held(NamedTuple):
    """A held request. The entry outlives the hold, so that a request which is held again keeps its deadline."""

    correlation_id: int
    deadline: float
    """The time at which the request's own timeout ends."""
    awaited: list[PartitionName]
    timer: asyncio.TimerHandle
    """Resumes the connection. It is cancelled once the connection has been resumed."""


class HeldRequests:
    """The held requests of a broker, at most one per connection. All times are in loop time."""

    def __init__(self, replicas: ReplicaManager, loop: asyncio.AbstractEventLoop) -> None:
        self._replicas = replicas
        self._loop = loop
        self._held: dict[Connection, _Held] = {}
        # Time of the first request for each partition that this broker does not lead yet.
        self._awaited_since: dict[PartitionName, float] = {}

    def __len__(self) -> int:
        return sum(not held.timer.cancelled() for held in self._held.values())

    def hold(
        self,
        connection: Connection,
        correlation_id: int,
        partitions: Iterable[PartitionName],
        timeout_s: float,
    ) -> bool:
        """Hold a request if it must wait for a partition, and return whether it does. If so, the caller returns `HOLD`.

        `timeout_s` is measured from the first time that this request was held.
        """
        if connection.listener.internal:
            return False  # brokers retry on their own, and request many partitions at once
        now = self._loop.time()
        awaited = []
        for name in partitions:
            wait_ends_at = self._track_wait(name, now)
            if wait_ends_at > now:
                awaited.append(name)
        former = self._held.pop(connection, None)
        if former is not None:
            former.timer.cancel()
        if not awaited:
            return False
        deadline = now + timeout_s
        if former is not None and former.correlation_id == correlation_id:
            deadline = former.deadline  # the same request is held again
        if deadline <= now:
            return False
        last_wait_ends_at = max(self._track_wait(name, now) for name in awaited)
        timer = self._loop.call_at(min(deadline, last_wait_ends_at), self._resume, connection)
        self._held[connection] = _Held(correlation_id, deadline, awaited, timer)
        return True

    def _track_wait(self, name: PartitionName, now: float) -> float:
        """Start, continue or end the wait for a partition. Return the time at which it ends, or 0 if there is none."""
        topic, index = name
        if self._replicas.is_about_to_lead(topic, index):
            max_wait_s = PENDING_LEADER_WAIT_S
        elif can_name_topic(topic) and self._replicas.may_be_new(topic, index):
            # One wait per topic, because a producer may try each partition in turn.
            name = (topic, _WHOLE_TOPIC)
            max_wait_s = UNKNOWN_PARTITION_WAIT_S
        else:
            self._awaited_since.pop(name, None)
            return 0.0
        since = self._awaited_since.get(name)
        if since is None or now - since > _WAIT_EXPIRY_S:
            if len(self._awaited_since) >= _MAX_AWAITED:
                return 0.0
            since = self._awaited_since[name] = now
        return since + max_wait_s

    def roles_changed(self) -> None:
        """Resume the requests that no longer have a partition to wait for."""
        now = self._loop.time()
        for connection, held in list(self._held.items()):
            if held.timer.cancelled():
                # The request has been resumed. Its entry is needed only until its deadline.
                if held.deadline <= now:
                    del self._held[connection]
            elif not any(self._track_wait(name, now) > now for name in held.awaited):
                self._resume(connection)
        self._forget_finished_waits(now)

    def _forget_finished_waits(self, now: float) -> None:
        for name, since in list(self._awaited_since.items()):
            topic, index = name
            if now - since > _WAIT_EXPIRY_S:
                del self._awaited_since[name]
                continue
            if index != _WHOLE_TOPIC and not self._replicas.is_about_to_lead(topic, index):
                del self._awaited_since[name]

    def _resume(self, connection: Connection) -> None:
        self._held[connection].timer.cancel()
        connection.resume()

    def connection_lost(self, connection: Connection) -> None:
        """Discard the held request of a closed connection."""
        held = self._held.pop(connection, None)
        if held is not None:
            held.timer.cancel()
