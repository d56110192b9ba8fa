"""Sends operations on share state to their coordinators: the `ShareStateStore` of a broker.

Share state is stored in a partition of `__share_group_state`, whose leader is its *coordinator*. `ShareStateClient` hides
where that coordinator is. Each method starts a *call* and returns a future. A call makes one attempt after another while
the coordinator is moving, loading or unreachable, and fails if it has no result after `DEADLINE_S`.

An operation for this broker goes straight to its coordinator. The others wait in a queue per broker until the loop
iteration ends, and those of one API and one group then share a request. A request occupies its connection until its records
are committed, so each broker gets several connections. The queues are independent, and a slow broker delays only its own.

Source: Apache Kafka 4.2, `PersisterStateManager`.
"""

import asyncio
import functools
import itertools
import logging
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.coordinator.share import ResultTicket, ShareCoordinator
from strandline_broker.limits import LimitReached, RateLimitedLog
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_broker.share.coordinator import messages
from strandline_broker.share.coordinator.operations import (
    DELETE,
    INITIALIZE,
    NO_ORDER,
    READ,
    SUMMARIZE,
    WRITE,
    Operation,
    Order,
    result_of,
)
from strandline_broker.share.state import UNSET, SharePartitionKey, ShareState, ShareSummary
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable, Sequence

    from strandline_broker.share.exhausted import Span
    from strandline_protocol.apis import ApiKey

logger = logging.getLogger(__name__)
DEADLINE_S: Final = 8.0
"""Time for a call with all its retries."""
MAX_CALLS: Final = 200_000
"""The most calls that may be unfinished at once. Further calls fail immediately."""
MAX_QUEUED: Final = 50_000
"""Calls that wait for a connection to one broker."""
MAX_CONNECTIONS: Final = 16
"""Connections to one broker."""
_MAX_REQUEST_WEIGHT: Final = 1_000
"""Limits the size of a request. Each call weighs 1, plus 1 for each state batch that it carries."""
# The delay between the attempts of a call starts at the first value and doubles up to the second.
_FIRST_RETRY_S: Final = 0.02
_MAX_RETRY_S: Final = 0.5
_RETRIABLE: Final = frozenset(
    (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.COORDINATOR_NOT_AVAILABLE)
)


class _Call:
    """An operation that has not finished. `index` is its partition of `__share_group_state`, once that is known."""

    __slots__ = ("deadline", "failure", "future", "index", "operation", "retry_s")

    def __init__(self, operation: Operation, future: asyncio.Future[Any], deadline: float) -> None:
        self.operation = operation
        self.future = future
        self.deadline = deadline
        self.index = UNSET
        self.retry_s = _FIRST_RETRY_S
        self.failure = "no response"
        """Why the last attempt failed. The caller gets this text if the deadline passes."""


class ShareStateClient:
    """See `share.state.ShareStateStore`."""

    def __init__(
        self,
        own_id: int,
        coordinator: ShareCoordinator,
        *,
        connect: Callable[[int], Awaitable[PeerConnection]],
        group_position: Callable[[str], tuple[int, int] | None],
        rng: random.Random,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """`group_position` returns the leader epoch and log end offset of a group's partition, if this broker leads it."""
        self._own_id = own_id
        self._coordinator = coordinator
        self._connect = connect
        self._group_position = group_position
        self._rng = rng
        self._loop = loop
        self._log = RateLimitedLog(logger, loop.time)
        self._sequence = itertools.count()
        # The unfinished calls, as an ordered set. All calls get the same time, so the order of insertion is also the
        # order of their deadlines, and `expire` can stop at the first call that is not overdue.
        self._calls: dict[_Call, None] = {}
        self._links: dict[int, _Link] = {}
        self._closed = False

    def initialize(
        self, key: SharePartitionKey, state_epoch: int, start_offset: int, record_epoch: int = UNSET
    ) -> asyncio.Future[None]:
        """See `ShareStateStore`."""
        state = ShareState(state_epoch, start_offset, record_epoch, UNSET, ())
        return self._start(Operation(INITIALIZE, key, state=state, order=self._next_order(key)))

    def read(self, key: SharePartitionKey, leader_epoch: int) -> asyncio.Future[ShareState]:
        """See `ShareStateStore`."""
        return self._start(Operation(READ, key, leader_epoch))

    def write(
        self, key: SharePartitionKey, leader_epoch: int, update: ShareState, *, replace: bool = False
    ) -> asyncio.Future[None]:
        """See `ShareStateStore`."""
        return self._start(Operation(WRITE, key, leader_epoch, update, replace))

    def remove_exhausted(self, key: SharePartitionKey, spans: Sequence[Span]) -> asyncio.Future[None]:
        """See `ShareStateStore`."""
        return self._start(Operation(WRITE, key, requeued=spans))

    def summarize(self, key: SharePartitionKey) -> asyncio.Future[ShareSummary | None]:
        """See `ShareStateStore`."""
        return self._start(Operation(SUMMARIZE, key))

    def delete(self, key: SharePartitionKey) -> asyncio.Future[None]:
        """See `ShareStateStore`."""
        return self._start(Operation(DELETE, key, order=self._next_order(key)))

    def _next_order(self, key: SharePartitionKey) -> Order:
        position = self._group_position(key.group_id)
        return NO_ORDER if position is None else Order(*position, next(self._sequence))

    def _start(self, operation: Operation) -> asyncio.Future[Any]:
        call = _Call(operation, self._loop.create_future(), self._loop.time() + DEADLINE_S)
        if self._closed:
            self._finish(call, KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the broker is stopping"))
        elif len(self._calls) >= MAX_CALLS:
            self._finish(call, _too_many_calls(MAX_CALLS))
        else:
            self._calls[call] = None
            self._route(call)
        return call.future

    def _route(self, call: _Call) -> None:
        """Start an attempt at the current coordinator of the call."""
        if call.future.done():
            return
        try:
            if call.index == UNSET:
                call.index = self._coordinator.partition_of(call.operation.key)
            broker_id = self._coordinator.leader_of(call.index)
        except KafkaError as error:
            self._settle(call, error)
            return
        if broker_id == self._own_id:
            ticket = ResultTicket(functools.partial(self._settle, call))
            self._coordinator.submit(call.index, call.operation, ticket)
            return
        link = self._links.get(broker_id)
        if link is None:
            link = self._links[broker_id] = _Link(broker_id, self._connect, self._settle, self._loop)
        is_queued = link.add(call)
        if not is_queued:
            self._finish(call, _too_many_calls(MAX_QUEUED))

    def _settle(self, call: _Call, result: messages.Result) -> None:
        """Finish a call with the result of an attempt, or schedule the next attempt."""
        if not isinstance(result, KafkaError) or result.code not in _RETRIABLE:
            self._finish(call, result)
            return
        if call.future.done():
            return  # the call has expired or was cancelled
        call.failure = str(result)
        delay_s = call.retry_s * self._rng.uniform(0.5, 1.0)
        self._loop.call_later(delay_s, self._route, call)
        call.retry_s = min(2 * call.retry_s, _MAX_RETRY_S)

    def _finish(self, call: _Call, result: messages.Result) -> None:
        self._calls.pop(call, None)
        if call.future.done():
            return
        if isinstance(result, KafkaError):
            # Each caller gets an exception of its own, because raising one extends its traceback.
            call.future.set_exception(KafkaError(result.code, result.message))
        else:
            call.future.set_result(result_of(call.operation, result))

    def expire(self) -> None:
        """Fail overdue calls, and stop waiting for former coordinators. Call this a few times per second."""
        now = self._loop.time()
        overdue_calls = list(itertools.takewhile(lambda call: call.deadline <= now, self._calls))
        for call in overdue_calls:
            message = f"the share coordinator is unavailable ({call.failure})"
            if not call.future.done():
                self._log.log(logging.WARNING, "deadline", f"{call.operation.api.display_name}: {message}")
            self._finish(call, KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, message))
        for link in self._links.values():
            link.abandon_requests(self._coordinator.leader_of)

    async def close(self) -> None:
        """Fail all calls and close the connections."""
        self._closed = True
        for call in list(self._calls):
            self._finish(call, KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the broker is stopping"))
        await asyncio.gather(*(link.close() for link in self._links.values()))


def _too_many_calls(limit: int) -> KafkaError:
    return LimitReached(
        "share_state_calls",
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        f"{limit} operations wait for share coordinators: check the partitions of __share_group_state",
    )


class _Link:
    """The queues for one broker, the requests in flight to it, and its idle connections."""

    def __init__(
        self,
        broker_id: int,
        connect: Callable[[int], Awaitable[PeerConnection]],
        settle: Callable[[_Call, messages.Result], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._broker_id = broker_id
        self._connect = connect
        self._settle = settle
        self._loop = loop
        # By API and group, in the order in which they get a connection.
        self._queues: dict[tuple[ApiKey, str], deque[_Call]] = {}
        self._queued = 0
        # Each task sends one request at a time until the queues are empty. The value holds the calls of that request.
        self._senders: dict[asyncio.Task[Any], list[_Call]] = {}
        self._idle: list[PeerConnection] = []

    def add(self, call: _Call) -> bool:
        """Queue a call, which is later passed to `settle`. Return False if the queues are full."""
        if self._queued >= MAX_QUEUED:
            return False
        self._queued += 1
        queue_key = call.operation.api, call.operation.key.group_id
        if queue_key not in self._queues:
            self._queues[queue_key] = deque()
            self._add_sender()
        self._queues[queue_key].append(call)
        return True

    def _add_sender(self) -> None:
        if len(self._senders) < MAX_CONNECTIONS:
            calls: list[_Call] = []
            self._senders[self._loop.create_task(self._send_all(calls))] = calls

    async def _send_all(self, calls: list[_Call]) -> None:
        """Send requests until the queues are empty. `calls` is shared with `_senders`, and holds the request in flight."""
        task = asyncio.current_task()
        assert task is not None
        try:
            while self._queues:
                calls += self._dequeue_request()
                if calls:
                    results = await self._exchange([call.operation for call in calls])
                    for call, result in zip(calls, results, strict=True):
                        self._settle(call, result)
                    calls.clear()
        finally:
            self._senders.pop(task, None)

    def _dequeue_request(self) -> list[_Call]:
        """Remove the calls for one request from the oldest queue. What remains of that queue becomes the newest."""
        queue_key = next(iter(self._queues))
        queue = self._queues.pop(queue_key)
        calls, weight = [], 0
        while queue and weight < _MAX_REQUEST_WEIGHT:
            call = queue.popleft()
            self._queued -= 1
            if not call.future.done():
                calls.append(call)
                weight += 1 + len(call.operation.state.batches) + len(call.operation.requeued)
        if queue:
            self._queues[queue_key] = queue
            self._add_sender()
        return calls

    async def _exchange(self, operations: list[Operation]) -> list[messages.Result]:
        """Send one request, and return a result for each operation. A failure becomes the result of all of them."""
        api = operations[0].api
        connection: PeerConnection | None = None
        try:
            request = messages.encode_request(operations)
            connection = self._idle.pop() if self._idle else await self._connect(self._broker_id)
            response = await connection.request(api, messages.VERSIONS[api], request)
            results = messages.decode_response(operations, response)
        except (PeerError, DecodeError) as error:
            self._close_idle()  # a broker that restarted has closed them all
            return [KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(error))] * len(operations)
        except Exception:
            logger.exception("%s to broker %d failed", api.display_name, self._broker_id)
            return [KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR)] * len(operations)
        else:
            self._idle.append(connection)
            connection = None  # it stays open
            return results
        finally:
            if connection is not None:
                connection.close()

    def abandon_requests(self, leader_of: Callable[[int], int]) -> None:
        """Cancel the requests that have no caller or whose coordinator has moved, because the broker may be frozen."""
        for task, calls in list(self._senders.items()):
            if not calls or self._is_worth_waiting_for(calls, leader_of):
                continue
            task.cancel()
            del self._senders[task]
            for call in calls:
                self._settle(call, KafkaError(ErrorCode.NOT_COORDINATOR))
            if self._queues:
                self._add_sender()

    def _is_worth_waiting_for(self, calls: list[_Call], leader_of: Callable[[int], int]) -> bool:
        """Whether a request still has a caller, and none of its partitions is known to have another leader."""
        indexes = {call.index for call in calls if not call.future.done()}
        if not indexes:
            return False
        try:
            return all(leader_of(index) == self._broker_id for index in indexes)
        except KafkaError:
            return True  # there is no successor yet

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    async def close(self) -> None:
        """Cancel the requests and close the connections."""
        tasks = list(self._senders)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._close_idle()
