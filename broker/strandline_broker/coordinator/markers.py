"""Delivers the markers of decided transactions to the partition leaders, retrying until each is confirmed.

A transaction ends when each of its partitions has a marker. Once a shard of the transaction coordinator has decided the
outcome, it passes the decision to `MarkerSender`. On the partition's leader, `MarkerWriter` appends the marker. Each marker
goes through these states:

    decided ──▶ queued for the leader ───────sent────▶ confirmed, or the topic was purged: reported to the shard
                     ▲                          └──▶ rejected, timed out, or no leader: retried after `RETRY_S`
                     └──────────────────────────────────────────┘

One task per destination broker sends the queued markers, up to `MAX_PARTITIONS` per request. There is no retry limit,
because an outcome that reaches only some partitions would break atomicity. Delivery stops only when the shard is unloaded,
and the next coordinator then resumes it from the log.

Hidden partitions also get markers, because the transaction would otherwise still be open after an undelete. A new topic can
reuse the name of a hidden one, so markers are addressed by topic id. A partition that was recorded without a topic id gets
one marker for each topic that has its name. A partition is skipped only if it was purged (`coordinator.purged`).

Source: Apache Kafka 4.2, `TransactionMarkerChannelManager`, `TransactionMarkerRequestCompletionHandler`.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.limits import RateLimitedLog
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.replica.partition import Marker
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.model import NO_LEADER
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.produce import ProduceResult, new_result

if TYPE_CHECKING:
    from uuid import UUID

    from strandline_broker.coordinator.groups import GroupCoordinator
    from strandline_broker.coordinator.purged import PurgedPartitions
    from strandline_broker.machine import Body, Decision, Ticket
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.cache import TopicView
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

RETRY_S: Final = 0.1
REQUEST_TIMEOUT_S: Final = 5.0
"""Timeout of one request. Its markers are then resent to the current leaders."""
MAX_PARTITIONS: Final = 2_000
"""Markers in one request."""
# The version of the WriteTxnMarkers requests.
_VERSION = 2
#: With these errors the partition has seen a newer producer or coordinator epoch, so the marker is not retried.
_FENCED_ERRORS = (ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_COORDINATOR_FENCED)

type WriteMarker = "Callable[[TxnPartition, Marker, Ticket], None]"
"""Writes a marker to a partition that this broker leads, and completes the ticket with the outcome."""


class Job(NamedTuple):
    """A decision, the marker for its partitions, and the `owner` to which confirmations are reported."""

    owner: Hashable
    decision: Decision
    marker: Marker


class _Delivery(NamedTuple):
    """The marker of a job for one of its partitions. `marked` holds the topic ids that have confirmed it."""

    job: Job
    partition: TxnPartition
    marked: frozenset[UUID] = frozenset()


class _Attempt(NamedTuple):
    """A delivery to one topic, whose id `target` always includes."""

    delivery: _Delivery
    target: TxnPartition


class _RequestEntry(NamedTuple):
    """An attempt in a WriteTxnMarkers request. `topic_name` includes the topic id."""

    attempt: _Attempt
    topic_name: str


class _LocalTicket:
    """The `machine.Ticket` of a marker that this broker writes itself."""

    __slots__ = ("_done",)

    def __init__(self, done: Callable[[ErrorCode], None]) -> None:
        self._done: Callable[[ErrorCode], None] | None = done

    def respond(self, _body: Body) -> None:
        """Report that the marker is committed."""
        self.reject(ErrorCode.NONE)

    def reject(self, code: ErrorCode) -> None:
        """Report the outcome. Later calls have no effect."""
        done, self._done = self._done, None
        if done is not None:
            done(code)


class _Append:
    """The `replica.partition.AppendWaiter` of one marker."""

    __slots__ = ("_ticket", "acks", "waits_below_min_isr")

    def __init__(self, ticket: Ticket) -> None:
        self.acks = -1
        self.waits_below_min_isr = True
        self._ticket = ticket

    def partition_done(self, row: ProduceResult) -> None:
        """Pass the outcome on."""
        if row.error_code:
            self._ticket.reject(ErrorCode(row.error_code))
        else:
            self._ticket.respond({})


class MarkerWriter:
    """Writes markers into partitions that this broker leads."""

    def __init__(
        self,
        replicas: PartitionTable,
        groups: GroupCoordinator,
        clock: Clock,
        is_behind_bucket: Callable[[], bool],
    ) -> None:
        """`is_behind_bucket` returns whether the bucket may have records that the logs lack.

        See docs/design/tiering.md#a-newer-bucket.
        """
        self._is_behind_bucket = is_behind_bucket
        self._replicas = replicas
        self._groups = groups
        self._clock = clock

    def write(self, target: TxnPartition, marker: Marker, ticket: Ticket) -> None:
        """Write a marker to one partition. `ticket` is completed when the marker is committed or has failed."""
        key = target.topic_id.bytes if target.has_id else target.topic
        index = target.partition
        if target.topic == CONSUMER_OFFSETS:
            self._groups.write_marker(index, marker, ticket)
            return
        try:
            partition = self._replicas.find_for_broker(key, index)
            if partition is None:
                raise self._replicas.absence_error(key, index)
            if partition.tier is not None and self._is_behind_bucket():
                # The log would diverge from the bucket, which may also have the transaction's real outcome.
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the bucket is newer than this cluster")
            row = new_result(index)
            partition.write_marker(_Append(ticket), row, marker, self._clock.now_ms())
        except KafkaError as error:
            ticket.reject(error.code)
            return
        if partition.write_staged():
            partition.log.sync_soon()


class MarkerSender:
    """Sends the markers of this broker's transaction coordinator and tracks them until they are confirmed."""

    def __init__(
        self,
        own_id: int,
        *,
        view: ClusterView,
        purged: PurgedPartitions,
        write: WriteMarker,
        connect: Callable[[int], Awaitable[PeerConnection]],
        confirmed: Callable[[Job, Iterable[TxnPartition]], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Create an idle sender. It calls `confirmed` with the partitions of a job that no longer need a marker."""
        self._own_id = own_id
        self._view = view
        self._purged = purged
        self._write = write
        self._connect = connect
        self._confirmed = confirmed
        self._loop = loop
        self._owners: dict[Hashable, int] = {}
        """The owners between `send` and `forget`, with their coordinator epochs. Markers of other owners are dropped."""
        # Queues, sending tasks and connections are by broker id. A queue exists only while its task runs.
        self._queues: dict[int, deque[_Attempt]] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._links: dict[int, BrokerLink] = {}
        self._to_retry: list[_Delivery] = []
        self._retry: asyncio.TimerHandle | None = None
        self._log = RateLimitedLog(logger, loop.time)
        self.retries = 0
        """Markers that had to be sent again."""

    @property
    def waiting(self) -> int:
        """Number of markers that are queued or waiting for a retry."""
        return len(self._to_retry) + sum(map(len, self._queues.values()))

    def send(self, owner: Hashable, coordinator_epoch: int, decision: Decision) -> None:
        """Deliver a decision to all its partitions, retrying until `forget(owner)` is called."""
        producer_id, epoch = decision.producer
        marker = Marker(
            producer_id, epoch, coordinator_epoch, decision.committed, decision.transaction_version
        )
        self._owners[owner] = coordinator_epoch
        job = Job(owner, decision, marker)
        self._dispatch([_Delivery(job, partition) for partition in sorted(decision.partitions)])

    def forget(self, owner: Hashable) -> None:
        """Stop delivering an owner's markers."""
        self._owners.pop(owner, None)

    async def close(self) -> None:
        """Cancel all deliveries and close the connections."""
        self._owners.clear()
        if self._retry is not None:
            self._retry.cancel()
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._purged.close()
        for link in self._links.values():
            link.close()

    # -- routing -------------------------------------------------------------------------------------------------------

    def _dispatch(self, deliveries: Iterable[_Delivery]) -> None:
        """Queue each marker for its leader, or retry later if there is none. Report those that are finished."""
        finished = []
        for delivery in deliveries:
            if delivery.job.owner not in self._owners:
                continue  # the shard was unloaded
            topic = self._unmarked_topic(delivery)
            has_marked_all = topic is None and bool(delivery.marked)
            if self._may_skip(delivery.partition) or has_marked_all:
                finished.append(delivery)
            elif topic is None:
                # The view lacks the topic, which does not prove that it was purged.
                self._purged.request_audit(delivery.partition)
                self._retry_later([delivery])
            else:
                self._route(delivery, topic)
        if finished:
            # Deferred, because the caller may be a shard in the middle of a change.
            self._loop.call_soon(self._report, finished)

    def _unmarked_topic(self, delivery: _Delivery) -> TopicView | None:
        """Return the next topic that needs the marker, or None if the view has no such topic."""
        for topic in self._topics_of(delivery.partition):
            if topic.topic_id not in delivery.marked:
                return topic
        return None

    def _may_skip(self, partition: TxnPartition) -> bool:
        """Whether a transaction may complete without a marker in this partition."""
        return partition in self._purged and not self._topics_of(partition)

    def _topics_of(self, partition: TxnPartition) -> list[TopicView]:
        """Return the visible and hidden topics that may hold records of the transaction in this partition."""
        view = self._view
        visible = view.topic_by_name(partition.topic)
        hidden = view.hidden_named(partition.topic)
        same_name = hidden if visible is None else [visible, *hidden]
        candidates = [topic for topic in same_name if partition.partition < topic.partition_count]
        if partition.has_id:
            return [topic for topic in candidates if topic.topic_id == partition.topic_id]
        return candidates

    def _route(self, delivery: _Delivery, topic: TopicView) -> None:
        state = topic.partition(delivery.partition.partition)
        assert state is not None, "`_topics_of` returns only topics that have the partition"
        state = self._view.successors.redirect(topic.topic_id, delivery.partition.partition, state)
        attempt = _Attempt(delivery, delivery.partition._replace(topic_id=topic.topic_id))
        if state.leader == NO_LEADER:
            self._retry_later([delivery])
        elif state.leader == self._own_id:
            self._write_locally(attempt)
        else:
            self._queues.setdefault(state.leader, deque()).append(attempt)
            if state.leader not in self._tasks:
                self._tasks[state.leader] = self._loop.create_task(self._send_to(state.leader))

    def _write_locally(self, attempt: _Attempt) -> None:
        def done(code: ErrorCode) -> None:
            # Deferred, because the partition or a shard is in the middle of a change.
            self._loop.call_soon(self._settle, [(attempt, code)])

        self._write(attempt.target, attempt.delivery.job.marker, _LocalTicket(done))

    def _retry_later(self, deliveries: Iterable[_Delivery]) -> None:
        self._to_retry.extend(deliveries)
        if self._retry is None:
            self._retry = self._loop.call_later(RETRY_S, self._resend)

    def _resend(self) -> None:
        self._retry = None
        deliveries, self._to_retry = self._to_retry, []
        self._dispatch(deliveries)

    # -- sending -------------------------------------------------------------------------------------------------------

    async def _send_to(self, leader: int) -> None:
        """Send a broker's queued markers until the queue is empty."""
        queue = self._queues[leader]
        link = self._links.setdefault(leader, BrokerLink(leader, self._connect))
        try:
            while queue:
                attempts = [queue.popleft() for _ in range(min(len(queue), MAX_PARTITIONS))]
                attempts = [attempt for attempt in attempts if attempt.delivery.job.owner in self._owners]
                if attempts:
                    await self._send_request(leader, link, attempts)
        finally:
            del self._tasks[leader], self._queues[leader]

    async def _send_request(self, leader: int, link: BrokerLink, attempts: list[_Attempt]) -> None:
        """Send markers in one request, and settle them. If the request fails, retry all of them later."""
        entries = [_RequestEntry(attempt, attempt.target.qualified_name) for attempt in attempts]
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                response = await link.request(ApiKey.WRITE_TXN_MARKERS, _VERSION, _request(entries))
        except (PeerError, TimeoutError) as error:
            reason = error if isinstance(error, PeerError) else f"broker {leader} did not respond in time"
            self._log.log(logging.WARNING, "unsent", f"transaction markers are delayed: {reason}")
            self.retries += len(attempts)
            self._retry_later(attempt.delivery for attempt in attempts)
        except Exception:
            # Retry even after a bug, so that no transaction is left partly complete.
            logger.exception("sending markers to broker %d failed", leader)
            self._retry_later(attempt.delivery for attempt in attempts)
        else:
            self._settle(_outcomes(entries, response))

    def _settle(self, outcomes: Iterable[tuple[_Attempt, ErrorCode]]) -> None:
        """Continue with the deliveries that were confirmed, and retry the others."""
        finished, continued = [], []
        for (delivery, target), code in outcomes:
            if code in _FENCED_ERRORS:
                marker = delivery.job.marker
                self._log.log(
                    logging.WARNING,
                    "over",
                    f"{target.topic}-{target.partition} rejected the marker of producer {marker.producer_id}, epoch "
                    f"{marker.producer_epoch}: {code.name}",
                )
            elif code is not ErrorCode.NONE:
                self.retries += 1
                self._retry_later([delivery])
                continue
            if delivery.partition.has_id:
                finished.append(delivery)
            else:
                # Another topic of the same name may need the marker too.
                continued.append(delivery._replace(marked=delivery.marked | {target.topic_id}))
        self._report(finished)
        self._dispatch(continued)

    def _report(self, finished: Iterable[_Delivery]) -> None:
        """Tell each job's owner which partitions no longer need a marker."""
        # Group by the identity of the job, so that each job gets one report.
        by_job: dict[int, tuple[Job, list[TxnPartition]]] = {}
        for job, partition, _ in finished:
            _, partitions = by_job.setdefault(id(job), (job, []))
            partitions.append(partition)
        for job, partitions in by_job.values():
            if job.owner in self._owners:
                self._confirmed(job, partitions)


def _request(entries: Iterable[_RequestEntry]) -> Mapping[str, Any]:
    by_marker: dict[Marker, dict[str, list[int]]] = {}
    for attempt, topic_name in entries:
        indexes_by_topic = by_marker.setdefault(attempt.delivery.job.marker, {})
        indexes_by_topic.setdefault(topic_name, []).append(attempt.target.partition)
    return {
        "markers": [
            {
                "producer_id": marker.producer_id,
                "producer_epoch": marker.producer_epoch,
                "transaction_result": marker.committed,
                "coordinator_epoch": marker.coordinator_epoch,
                "transaction_version": marker.transaction_version,
                "topics": [{"name": name, "partition_indexes": indexes} for name, indexes in topics.items()],
            }
            for marker, topics in by_marker.items()
        ]
    }


def _outcomes(entries: Iterable[_RequestEntry], response: Any) -> list[tuple[_Attempt, ErrorCode]]:
    """Match attempts with their error codes. A partition that the response omits is not confirmed."""
    codes: dict[tuple[int, str, int], ErrorCode] = {}
    for marker in response.markers:
        for topic in marker.topics:
            for row in topic.partitions:
                codes[marker.producer_id, topic.name, row.partition_index] = row.error_code
    outcomes = []
    for attempt, topic_name in entries:
        key = attempt.delivery.job.marker.producer_id, topic_name, attempt.target.partition
        outcomes.append((attempt, codes.get(key, ErrorCode.UNKNOWN_SERVER_ERROR)))
    return outcomes
