"""Initializes and deletes share state on behalf of a broker's share groups.

A share group's record is kept by the group coordinator, but its share state is kept by share coordinators that may be on
other brokers. No single write can update both. A *change* therefore has three steps, and a new coordinator can resume it
after any of them:

1. Commit to the group's record that the partitions are being initialized or deleted.
2. Call the share coordinator of each partition.
3. Commit to the group's record which of the calls succeeded.

`group.share.lifecycle` makes the decisions, and this module calls the share coordinators. A group with work has one task,
which runs one change at a time: administrators' requests first, then whatever the group's record still lists as unfinished.
The task retries with backoff, and exits when nothing is left or this broker no longer coordinates the group.

While a group has members, the task also *audits* it: it checks periodically that the state still exists. State is lost if
a partition of `__share_group_state` is recovered from an older snapshot, and the partition's leader could then never
serve the group.

Source: Apache Kafka 4.2, `GroupCoordinatorService`.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol
from uuid import UUID
from weakref import WeakKeyDictionary

from strandline_broker.group.share import lifecycle
from strandline_broker.group.share.lifecycle import StateChange
from strandline_broker.limits import RateLimitedLog
from strandline_broker.share.state import UNSET, SharePartitionKey, ShareStateStore
from strandline_protocol.errors import ErrorCode, KafkaError, quoted
from strandline_protocol.share import TopicIdPartition

if TYPE_CHECKING:
    from strandline_broker.group.outbox import Outbox
    from strandline_broker.group.registry import GroupRegistry
    from strandline_broker.group.shard import GroupShard
    from strandline_broker.group.share.group import ShareGroup
    from strandline_broker.machine import Body, Effects, Ticket

logger = logging.getLogger(__name__)

AUDIT_INTERVAL_S: Final = 300.0
"""Long, because an audit costs an append to each partition of `__share_group_state` that it reads."""
_AUDIT_RETRY_S: Final = 20.0
_FIRST_BACKOFF_S: Final = 0.05
_MAX_BACKOFF_S: Final = 5.0
#: One group makes a *round of calls* concurrently. The size of a round and the number of rounds
#: that may run at once together limit the calls that are in flight to the share coordinators.
_CALLS_PER_ROUND: Final = 200
_MAX_ROUNDS: Final = 32
# Administrators' requests that one group may have queued. Further requests are rejected with a retriable error.
_MAX_REQUESTS_PER_GROUP: Final = 16

#: The outcome of one call for each partition.
type Outcomes = Mapping[TopicIdPartition, ErrorCode]


class GroupShards(Protocol):
    """The part of `coordinator.groups.GroupCoordinator` that this module uses."""

    def shard(self, group_id: str) -> GroupShard:
        """Return the shard of a group, for reading. Raises KafkaError."""
        ...

    def run(self, group_id: str, ticket: Ticket, operation: Callable[[GroupShard, int], Effects]) -> None:
        """Run an operation on the group's shard, or fail `ticket` if the shard is unavailable."""
        ...

    def reserve_share_state(self, group_id: str, partition_count: int) -> None:
        """Reserve memory for a share group's new partitions. Raises KafkaError."""
        ...


@dataclass(slots=True)
class _Worker:
    """The task of one group, and the administrators' requests that wait for it."""

    task: asyncio.Task[None] = field(init=False)
    requests: deque[tuple[Ticket, Callable[[], Awaitable[Body]]]] = field(default_factory=deque)
    # `submit` sets this event to end a backoff early. The task clears it before each attempt at unfinished changes.
    has_request: asyncio.Event = field(default_factory=asyncio.Event)


class _FutureTicket:
    """A `machine.Ticket` that completes a future."""

    def __init__(self) -> None:
        self.future: asyncio.Future[Body] = asyncio.get_running_loop().create_future()

    def respond(self, body: Body) -> None:
        """See `Ticket.respond`."""
        if not self.future.done():
            self.future.set_result(body)

    def reject(self, code: ErrorCode) -> None:
        """See `Ticket.reject`."""
        self.respond({"error_code": code})


class ShareLifecycle:
    """The changes of share state that are in progress on this broker."""

    def __init__(self, groups: GroupShards, store: ShareStateStore, loop: asyncio.AbstractEventLoop) -> None:
        self._groups = groups
        self._store = store
        self._loop = loop
        self._workers: dict[str, _Worker] = {}
        self._rounds = asyncio.Semaphore(_MAX_ROUNDS)
        self._next_audit_s: WeakKeyDictionary[ShareGroup, float] = WeakKeyDictionary()
        self._log = RateLimitedLog(logger, loop.time, burst=20, lines_per_s=1)

    def resume(self, group_id: str) -> None:
        """Start the group's task if it has work. Call this after a heartbeat, a change of topics, or a load."""
        if group_id in self._workers:
            return
        group = self._find(group_id)
        if group is not None and (lifecycle.has_pending(group) or self._needs_audit(group)):
            self._start_worker(group_id)

    def warn_if_consumer_group(self, group_id: str, client_host: str) -> None:
        """Log that a share consumer uses the id of a consumer group, because librdkafka hides the error message."""
        try:
            shard = self._groups.shard(group_id)
        except KafkaError:
            return  # the heartbeat has this error too
        if shard.has_group(group_id) and not shard.is_share_group(group_id):
            text = (
                f"group {quoted(group_id)}: rejecting a share consumer from {client_host}, because the id belongs to "
                "a consumer group; use another group id, or delete the group"
            )
            self._log.log(logging.WARNING, "group-type", text)

    def submit(self, group_id: str, ticket: Ticket, request: Callable[[], Awaitable[Body]]) -> None:
        """Run `request` when the group has no other change in progress, and respond with its result or its KafkaError.

        The request calls `reset_offsets`, `delete_offsets` or `delete_group`.
        """
        worker = self._workers.get(group_id)
        if worker is None:
            worker = self._start_worker(group_id)
        if len(worker.requests) >= _MAX_REQUESTS_PER_GROUP:
            ticket.reject(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
            return
        worker.requests.append((ticket, request))
        worker.has_request.set()

    async def close(self) -> None:
        """Stop all tasks, and fail the waiting requests with NOT_COORDINATOR."""
        workers = list(self._workers.values())
        for worker in workers:
            worker.task.cancel()
            for ticket, _ in worker.requests:
                ticket.reject(ErrorCode.NOT_COORDINATOR)
        await asyncio.gather(*(worker.task for worker in workers), return_exceptions=True)

    # -- requests of administrators ------------------------------------------------------------------------------------

    async def reset_offsets(
        self,
        group_id: str,
        start_offsets: Mapping[TopicIdPartition, int],
        leader_epochs: Mapping[TopicIdPartition, int],
    ) -> Outcomes:
        """Set the start offsets of an empty group. The result omits topics that were just deleted. Raises KafkaError.

        `leader_epochs` are those of the partitions when the request arrived.
        """

        def begin(groups: GroupRegistry, out: Outbox) -> StateChange:
            change = lifecycle.begin_reset(group_id, start_offsets, groups, out)
            return change._replace(leader_epochs=leader_epochs)

        return _raise_if_fenced(await self._change(group_id, begin, start_offsets))

    async def delete_offsets(self, group_id: str, topic_ids: Collection[bytes] | None) -> Outcomes:
        """Delete an empty group's state for some topics, or all. The result omits stateless topics. Raises KafkaError."""
        begin = partial(lifecycle.begin_deletion, group_id, topic_ids)
        return _raise_if_fenced(await self._change(group_id, begin))

    async def delete_group(self, group_id: str) -> Body:
        """Delete an empty group's state and then the group. Return its entry in DeleteGroups. Raises KafkaError."""
        outcomes = await self.delete_offsets(group_id, None)
        error = first_error(outcomes.values())
        if error:
            raise KafkaError(error)
        ticket = _FutureTicket()
        self._groups.run(group_id, ticket, lambda shard, now_ms: shard.delete_group(ticket, group_id, now_ms))
        return {"group_id": group_id, **await ticket.future}

    # -- the task of a group -------------------------------------------------------------------------------------------

    def _start_worker(self, group_id: str) -> _Worker:
        worker = self._workers[group_id] = _Worker()
        worker.task = self._loop.create_task(self._work(group_id, worker))
        return worker

    async def _work(self, group_id: str, worker: _Worker) -> None:
        backoff_s = _FIRST_BACKOFF_S
        try:
            while True:
                if worker.requests:
                    # The request stays in the queue while it runs, so that `close` and a failure can reject it.
                    ticket, request = worker.requests[0]
                    await _serve(ticket, request)
                    worker.requests.popleft()
                    continue
                group = self._find(group_id)
                if group is None:
                    return
                if lifecycle.has_pending(group):
                    worker.has_request.clear()
                    has_succeeded = await self._resume_changes(group)
                    if not has_succeeded:
                        await self._back_off(group, worker, backoff_s)
                        backoff_s = min(backoff_s * 2, _MAX_BACKOFF_S)
                elif self._needs_audit(group):
                    await self._audit(group)
                else:
                    return
        except Exception:
            logger.exception("group %s: cannot change its share state", quoted(group_id))
            for ticket, _ in worker.requests:
                ticket.reject(ErrorCode.UNKNOWN_SERVER_ERROR)
        finally:
            del self._workers[group_id]

    async def _back_off(self, group: ShareGroup, worker: _Worker, delay_s: float) -> None:
        """Wait after a failed change, until the delay ends or a request arrives. An audit that is due runs first."""
        if self._needs_audit(group):
            await self._audit(group)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(worker.has_request.wait(), delay_s)

    def _find(self, group_id: str) -> ShareGroup | None:
        """Return a share group if this broker coordinates it."""
        try:
            return self._groups.shard(group_id).share_group(group_id)
        except KafkaError:
            return None

    def _needs_audit(self, group: ShareGroup) -> bool:
        return not group.is_empty and self._loop.time() >= self._next_audit_s.get(group, 0)

    async def _audit(self, group: ShareGroup) -> None:
        """Initialize the partitions whose state is lost, and schedule the next audit."""
        # Assume failure and schedule an early retry. Only an audit that finds nothing wrong sets the long interval.
        self._next_audit_s[group] = self._loop.time() + _AUDIT_RETRY_S
        group_id = group.group_id
        lost: list[TopicIdPartition] = []

        async def check(partition: TopicIdPartition) -> None:
            if await self._store.summarize(_key(group, partition)) is None:
                lost.append(partition)

        visible = [topic_id for topic_id in group.assignable if topic_id in group.cluster.by_id]
        partitions = [(topic_id, index) for topic_id in visible for index in group.assignable[topic_id]]
        outcomes = await self._call_all(group, partitions, check)
        if lost:
            self._warn(
                group_id, f"the share state of {len(lost)} partitions is lost, and is initialized again"
            )
            await self._try_change(group_id, partial(lifecycle.begin_repair, group_id, lost))
        elif not first_error(outcomes.values()):
            self._next_audit_s[group] = self._loop.time() + AUDIT_INTERVAL_S

    async def _resume_changes(self, group: ShareGroup) -> bool:
        """Try the initializations and the deletions, even if one kind fails. Return whether all succeeded."""
        group_id = group.group_id
        has_succeeded = True
        wanted = lifecycle.pending_initializations(group)
        if wanted:
            begin = partial(lifecycle.resume_initializations, group_id)
            has_succeeded = await self._try_change(group_id, begin, wanted)
        if lifecycle.pending_deletions(group):
            has_succeeded &= await self._try_change(group_id, partial(lifecycle.resume_deletions, group_id))
        return has_succeeded

    async def _try_change(
        self,
        group_id: str,
        begin: Callable[[GroupRegistry, Outbox], StateChange],
        wanted: Collection[TopicIdPartition] = (),
    ) -> bool:
        """Run a change for which no client waits, and return whether it succeeded."""
        try:
            outcomes = await self._change(group_id, begin, wanted)
            error = first_error(outcomes.values())
        except KafkaError as failure:
            error = failure.code
        if error and error is not ErrorCode.NOT_COORDINATOR:
            self._warn(group_id, f"cannot initialize or delete share state, retrying: {error.name}")
        return not error

    def _warn(self, group_id: str, problem: str) -> None:
        self._log.log(logging.WARNING, "share-state", f"group {quoted(group_id)}: {problem}")

    # -- one change ----------------------------------------------------------------------------------------------------

    async def _change(
        self,
        group_id: str,
        begin: Callable[[GroupRegistry, Outbox], StateChange],
        wanted: Collection[TopicIdPartition] = (),
    ) -> Outcomes:
        """Commit the start of a change, call the share coordinators, and commit which of the calls succeeded.

        Memory is reserved first for the `wanted` partitions that are new to the group.
        """
        group = self._find(group_id)
        new_partitions = [partition for partition in wanted if group is None or not group.lists(*partition)]
        if new_partitions:
            self._groups.reserve_share_state(group_id, len(new_partitions))
        change = await self._commit(group_id, begin)
        outcomes = await self._call_all(change.group, change.partitions, partial(self._call, change))
        succeeded = [partition for partition, error in outcomes.items() if not error]
        if succeeded:
            await self._commit(group_id, partial(lifecycle.finish, change, succeeded))
        return outcomes

    async def _commit[T](self, group_id: str, step: Callable[[GroupRegistry, Outbox], T]) -> T:
        """Run a step on the group's shard, and return its result once its records are committed. Raises KafkaError."""
        ticket = _FutureTicket()
        self._groups.run(group_id, ticket, lambda shard, now_ms: shard.run_step(ticket, step, now_ms))
        body = await ticket.future
        if body["error_code"]:
            raise KafkaError(body["error_code"], body.get("error_message", ""))
        result: T = body["result"]
        return result

    async def _call_all(
        self,
        group: ShareGroup,
        partitions: Collection[TopicIdPartition],
        call: Callable[[TopicIdPartition], Awaitable[None]],
    ) -> Outcomes:
        """Make a call for each partition, in rounds. After a round without any success, the rest fail likewise."""
        outcomes: dict[TopicIdPartition, ErrorCode] = {}

        async def attempt(partition: TopicIdPartition) -> ErrorCode:
            try:
                self._check_coordinator(group)
                await call(partition)
            except KafkaError as error:
                return error.code
            return ErrorCode.NONE

        ordered = list(partitions)
        for start in range(0, len(ordered), _CALLS_PER_ROUND):
            batch = ordered[start : start + _CALLS_PER_ROUND]
            async with self._rounds:
                errors = await asyncio.gather(*map(attempt, batch))
            outcomes.update(zip(batch, errors, strict=True))
            if all(errors):
                return dict.fromkeys(ordered, errors[0]) | outcomes
        return outcomes

    def _check_coordinator(self, group: ShareGroup) -> None:
        """Raise KafkaError(NOT_COORDINATOR) if another coordinator may have changed the group since a change began."""
        if self._find(group.group_id) is not group:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)

    async def _call(self, change: StateChange, partition: TopicIdPartition) -> None:
        key = _key(change.group, partition)
        if change.deletes:
            await self._store.delete(key)
            return
        start_offset = change.start_offsets.get(partition, UNSET)
        if start_offset == UNSET and partition in change.added:
            summary = await self._store.summarize(key)
            if summary is None:
                self._check_coordinator(change.group)
                start_offset = 0
        leader_epoch = change.leader_epochs.get(partition, UNSET)
        await self._store.initialize(key, change.state_epoch, start_offset, leader_epoch)


def first_error(errors: Collection[ErrorCode]) -> ErrorCode:
    """Return the first error, or NONE."""
    return next(filter(None, errors), ErrorCode.NONE)


def _raise_if_fenced(outcomes: Outcomes) -> Outcomes:
    """Return the outcomes, or raise KafkaError(NOT_COORDINATOR) if a call was fenced, so that the client retries.

    A coordinator runs one change of a group at a time, so only its successor can have overtaken a call.
    """
    if ErrorCode.FENCED_STATE_EPOCH in outcomes.values():
        raise KafkaError(ErrorCode.NOT_COORDINATOR)
    return outcomes


def _key(group: ShareGroup, partition: TopicIdPartition) -> SharePartitionKey:
    topic_id, index = partition
    return SharePartitionKey(group.group_id, UUID(bytes=topic_id), index)


async def _serve(ticket: Ticket, request: Callable[[], Awaitable[Body]]) -> None:
    try:
        ticket.respond(await request())
    except KafkaError as error:
        ticket.reject(error.code)
