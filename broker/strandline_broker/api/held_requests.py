"""Requests that come before this broker leads what they are for: they wait a moment, instead of being refused.

The cluster state names a new leader first; then the leader keeps that state on its disk and opens the log. Meanwhile every
broker sends clients here. A refusal would be wrong, and harmful: a client without idempotence that has the next records
under way finds them written before those that it sends again.

A request waits as a whole and is handled later as if it had just arrived; its connection rests, so that the order stays and
nothing is kept twice. How long, at most: as long as the request says, and for each partition

- `COMING_S` from the first request on, where the cluster state names this broker;
- `UNHEARD_S`, where this broker has not heard of the partition: another one may have, some milliseconds earlier.

After that requests for it are refused at once, until it is led: a log that cannot be led must not hold up what a producer
sends to other partitions.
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

COMING_S: Final = 15.0
UNHEARD_S: Final = 1.0
_FORGOTTEN_S: Final = 60.0
"""So long it counts that a partition was waited for in vain."""
_MAX_AWAITED: Final = 10_000

PartitionName = tuple[str | bytes, int]
"""A topic's name or id, and the number of a partition."""

_ANY: Final = -1

NAMED_BY: Final[Mapping[ApiKey, Callable[[Any], Iterable[PartitionName]]]] = {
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
"""The partitions whose leader a request is for, by API; Produce and Fetch know their own."""


class _Held(NamedTuple):
    correlation_id: int
    deadline: float
    awaited: list[PartitionName]
    timer: asyncio.TimerHandle


class HeldRequests:
    """At most one for each connection. Times are the event loop's."""

    def __init__(self, replicas: ReplicaManager, loop: asyncio.AbstractEventLoop) -> None:
        self._replicas = replicas
        self._loop = loop
        self._held: dict[Connection, _Held] = {}
        # Since when partitions are waited for that this broker does not lead.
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
        """Return whether a request has to wait for one of its partitions: its handler then returns `HOLD` and does nothing.

        `timeout_s` counts from the first time that this request was held.
        """
        if connection.listener.internal:
            return False  # brokers ask again by themselves, and for many partitions at once
        now = self._loop.time()
        awaited = [name for name in partitions if self._end_of_wait(name, now) > now]
        former = self._held.pop(connection, None)
        if former is not None:
            former.timer.cancel()
        if not awaited:
            return False
        is_same = former is not None and former.correlation_id == correlation_id
        deadline = former.deadline if former is not None and is_same else now + timeout_s
        if deadline <= now:
            return False
        until = min(deadline, max(self._end_of_wait(name, now) for name in awaited))
        timer = self._loop.call_at(until, self._resume, connection)
        self._held[connection] = _Held(correlation_id, deadline, awaited, timer)
        return True

    def _end_of_wait(self, name: PartitionName, now: float) -> float:
        """Return until when requests for a partition wait; 0 for one that nobody has to wait for."""
        if self._replicas.is_coming(*name):
            patience_s = COMING_S
        elif can_name_topic(name[0]) and self._replicas.is_unheard_of(*name):
            name = (name[0], _ANY)  # once for all of them: a producer may ask for one after the other
            patience_s = UNHEARD_S
        else:
            self._awaited_since.pop(name, None)
            return 0.0
        since = self._awaited_since.get(name)
        if since is None or now - since > _FORGOTTEN_S:
            if len(self._awaited_since) >= _MAX_AWAITED:
                return 0.0
            since = self._awaited_since[name] = now
        return since + patience_s

    def roles_changed(self) -> None:
        """Let those requests go on that wait for nothing any more."""
        now = self._loop.time()
        for connection, held in list(self._held.items()):
            if held.timer.cancelled():
                if held.deadline <= now:
                    del self._held[connection]
            elif not any(self._end_of_wait(name, now) > now for name in held.awaited):
                self._resume(connection)
        for name, since in list(self._awaited_since.items()):
            if now - since > _FORGOTTEN_S or not (name[1] == _ANY or self._replicas.is_coming(*name)):
                del self._awaited_since[name]

    def _resume(self, connection: Connection) -> None:
        self._held[connection].timer.cancel()
        connection.resume()

    def connection_lost(self, connection: Connection) -> None:
        """Forget what waits on a connection that is gone."""
        held = self._held.pop(connection, None)
        if held is not None:
            held.timer.cancel()
