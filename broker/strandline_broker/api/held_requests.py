"""Delays requests for partitions that this broker is about to lead, instead of rejecting them.

After an election, all brokers direct clients to the new leader at once. The leader itself must first save the cluster state
to disk and open the log, so the first requests arrive too early. Rejecting them could reorder records. If a producer
without idempotence has sent batches A and B, and A is rejected just before the log opens, then B is written before the
retry of A.

Such a request is therefore *held*:

1. The dispatcher or handler calls `HeldRequests.hold`. If it returns True, the connection is paused with the request in
   its buffer. This keeps the order of the requests and avoids a copy.
2. The connection is resumed when `roles_changed` finds that the partitions are ready, or when the time is up.
3. The request is handled again as if it had just arrived, so it passes through `hold` again.

A request is never held beyond its own timeout. In addition, each partition has a *wait*, a period that starts with the
first request for the partition and is shared by all later ones. Its length depends on what this broker knows:

- `PENDING_LEADER_WAIT_S` if the cluster state names this broker as the leader.
- `UNKNOWN_PARTITION_WAIT_S` if the partition is unknown here. Another broker may have seen a new partition a few
  milliseconds earlier, and told the client about it.

Once the wait is over, requests for the partition fail immediately. Otherwise one log that cannot be opened would keep
delaying a producer's writes to all other partitions on the same connection.
"""

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_broker.api.fetch_sessions import can_name_topic
from strandline_protocol.apis import ApiKey

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable, Mapping

    from strandline_broker.net.connection import Connection
    from strandline_broker.replica.manager import ReplicaManager

PENDING_LEADER_WAIT_S: Final = 15.0
"""How long requests wait for this broker to open the log of a partition that it has been elected to lead."""
UNKNOWN_PARTITION_WAIT_S: Final = 1.0
"""How long requests wait for an unknown partition to appear. This is short, because the partition may not exist at all."""
_WAIT_EXPIRY_S: Final = 60.0
"""Time after which an unsuccessful wait for a partition is forgotten, so that requests wait for it again."""
_MAX_WAITS: Final = 10_000
"""No new wait starts once this many are remembered, because clients can invent any number of topic names."""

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
"""The APIs whose requests `api.dispatch` holds on behalf of their handlers.

Each has a function that lists the partitions in a decoded request, because the APIs name their fields differently.
"""


class _HeldRequest(NamedTuple):
    """A request that is held, or was held and has been resumed.

    The entry is kept after the connection resumes. If the same request must be held again, it keeps its first deadline.
    """

    correlation_id: int
    """Distinguishes a request that is held again from the connection's next request."""
    deadline: float
    """The time at which the request's own timeout ends."""
    unready_partitions: list[PartitionName]
    """The partitions that the request waits for."""
    timer: asyncio.TimerHandle
    """Resumes the connection when the time is up. Every resumption cancels it, so a cancelled timer means "resumed"."""


class HeldRequests:
    """The held requests of a broker, at most one per connection. All times are in loop time."""

    def __init__(self, manager: ReplicaManager, loop: asyncio.AbstractEventLoop) -> None:
        self._manager = manager
        self._loop = loop
        self._held: dict[Connection, _HeldRequest] = {}
        # Time of the first request for each partition that this broker does not lead yet.
        self._wait_started_at: dict[PartitionName, float] = {}

    def __len__(self) -> int:
        """Return the number of requests that are held now, without those that have been resumed."""
        return sum(not held.timer.cancelled() for held in self._held.values())

    def hold(
        self,
        connection: Connection,
        correlation_id: int,
        partitions: Iterable[PartitionName],
        timeout_s: float,
    ) -> bool:
        """Hold a request if one of its partitions is not ready yet, and return whether the request is now held.

        If the result is True, the caller must return `HOLD` to the connection, which pauses it. Otherwise the caller
        handles the request as usual. `timeout_s` is the request's own timeout, and counts from the first time that the
        request was held.
        """
        if connection.listener.internal:
            return False  # brokers retry on their own, and request many partitions at once
        now = self._loop.time()
        unready_partitions = []
        for name in partitions:
            wait_ends_at = self._track_wait(name, now)
            if wait_ends_at > now:
                unready_partitions.append(name)
        previous_hold = self._held.pop(connection, None)
        if previous_hold is not None:
            previous_hold.timer.cancel()
        if not unready_partitions:
            return False
        deadline = now + timeout_s
        if previous_hold is not None and previous_hold.correlation_id == correlation_id:
            deadline = previous_hold.deadline  # the same request is held again
        if deadline <= now:
            return False
        last_wait_ends_at = max(self._track_wait(name, now) for name in unready_partitions)
        timer = self._loop.call_at(min(deadline, last_wait_ends_at), self._resume, connection)
        self._held[connection] = _HeldRequest(correlation_id, deadline, unready_partitions, timer)
        return True

    def _track_wait(self, name: PartitionName, now: float) -> float:
        """Return the time until which requests may wait for a partition, and update the record of its wait.

        The first call for a partition that is not ready starts the wait. A result that is not after `now` means that
        requests must not wait. It is the end of a wait that is over, or 0 if the partition has no wait.
        """
        topic, index = name
        if self._manager.is_about_to_lead(topic, index):
            max_wait_s = PENDING_LEADER_WAIT_S
        elif can_name_topic(topic) and self._manager.table.may_be_new(topic, index):
            # A producer may try each partition of an unknown topic in turn. With a wait for each partition, the delays
            # would add up, so the partitions share one.
            name = (topic, _WHOLE_TOPIC)
            max_wait_s = UNKNOWN_PARTITION_WAIT_S
        else:
            # Waiting would change nothing, for example because the partition is ready or has another leader.
            self._wait_started_at.pop(name, None)
            return 0.0
        started_at = self._wait_started_at.get(name)
        if started_at is None or now - started_at > _WAIT_EXPIRY_S:
            if len(self._wait_started_at) >= _MAX_WAITS:
                return 0.0
            started_at = self._wait_started_at[name] = now
        return started_at + max_wait_s

    def roles_changed(self) -> None:
        """Resume the requests that have nothing left to wait for. The broker calls this when its replicas change roles."""
        now = self._loop.time()
        for connection, held in list(self._held.items()):
            if held.timer.cancelled():
                # The request has been resumed. Its entry is needed only until its deadline.
                if held.deadline <= now:
                    del self._held[connection]
            elif not any(self._track_wait(name, now) > now for name in held.unready_partitions):
                self._resume(connection)
        self._forget_finished_waits(now)

    def _forget_finished_waits(self, now: float) -> None:
        """Forget the expired waits and those that have become needless, so that the next election gets a full wait.

        The shared wait of an unknown topic belongs to no single partition, so it is kept until it expires.
        """
        for name, started_at in list(self._wait_started_at.items()):
            topic, index = name
            if now - started_at > _WAIT_EXPIRY_S:
                del self._wait_started_at[name]
                continue
            if index != _WHOLE_TOPIC and not self._manager.is_about_to_lead(topic, index):
                del self._wait_started_at[name]

    def _resume(self, connection: Connection) -> None:
        self._held[connection].timer.cancel()
        connection.resume()

    def connection_lost(self, connection: Connection) -> None:
        """Discard the held request of a closed connection."""
        held = self._held.pop(connection, None)
        if held is not None:
            held.timer.cancel()
