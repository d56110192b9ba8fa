"""One client of each kind that keeps working on an old cluster, and notes how long each of its operations takes.

The clients use raw requests and retry after 20 ms, because a library's backoff would hide the brokers' own pause. They
write at the rates of `tests/real/old_cluster/workload.py`, to the same logs, so that the cleaner has its usual work. An
operation's duration includes all its retries. All clients share one thread.
"""

import asyncio
import random
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

from tests.harness.brokers.raw_client import FETCH_V, Client, fetch, produce, row
from tests.harness.share.share_client import Ack, ShareMember, rows
from tests.real.old_cluster import commits, workload
from tests.real.old_cluster.commits import LogName

from strandline_cluster.partitions.internal_topics import partition_for
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

KINDS = {
    "exactly_once": "an exactly-once application",
    "streams_group": "the group of that application",
    "group": "an ordinary group",
    "slowest_group": "the slowest of 300 groups",
    "transactional": "a transactional producer",
    "slowest_id": "the slowest transactional id",
    "share": "a share group",
    "idempotent": "an idempotent producer",
    "bucket": "a reader of the bucket",
}
_GROUP, _TRANSACTION = 0, 1
"""The key types of FindCoordinator."""
_INTERVAL_S = workload.COMMIT_INTERVAL_MS / 1000
_FIRST_RETRY_S, _LAST_RETRY_S = 0.02, 0.5
_WAIT_SHARE = 0.02
"""A retry waits for this share of the pause so far, so that a long pause does not cause a flood of requests."""
_INTERNAL_PARTITIONS = 50
_ORDINARY_GROUP = workload.GROUPS[0]
"""Among three brokers, this group has the same coordinator as the exactly-once application, but another log."""
_PRODUCE_V = 12
"""From this version on, a batch adds its partition to the transaction."""
_TRANSACTION_TIMEOUT = timedelta(seconds=10)
"""The default of Kafka Streams."""
_TRANSACTION_LOST = (
    ErrorCode.PRODUCER_FENCED,
    ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.INVALID_TXN_STATE,
    ErrorCode.TRANSACTION_ABORTABLE,
)
_CONNECTION_ERRORS = (OSError, asyncio.IncompleteReadError)

Address = tuple[str, int]
Target = LogName | tuple[int, str]
"""A partition's leader, or the coordinator of a key type and a key."""
Operation = Callable[[], Awaitable[object]]


class _TransactionLostError(Exception):
    """The coordinator has aborted a transaction, normally after its timeout."""


class _Router:
    """The connections of one client, and the brokers at which it has found its targets."""

    def __init__(self, brokers: list[Address]) -> None:
        self.brokers = brokers
        self._connections: dict[Address, Client] = {}
        self._addresses: dict[Target, Address] = {}

    async def attempt(self, address: Address, request: Callable[[Client], Awaitable[Any]]) -> Any:
        """Send a request, and return its result, or None if the broker is unavailable."""
        try:
            if address not in self._connections:
                self._connections[address] = Client(*await asyncio.open_connection(*address))
            return await request(self._connections[address])
        except _CONNECTION_ERRORS:
            if connection := self._connections.pop(address, None):
                connection.abort()
            return None

    async def repeat(self, target: Target, request: Callable[[Client], Awaitable[Any]]) -> Any:
        """Send a request to the target's broker until it returns a true result."""
        began = time.monotonic()
        while True:
            address = self._addresses.pop(target, None) or await self._find(target)
            if address and (result := await self.attempt(address, request)):
                self._addresses[target] = address
                return result
            await _back_off(began)

    async def ask(
        self,
        target: Target,
        key: ApiKey,
        version: int,
        body: Mapping[str, Any],
        part: Callable[[Any], Any] | None = None,
    ) -> Any:
        """Return the response, or the `part` of it with the error code, once that has no error."""

        async def request(connection: Client) -> Any:
            response = await connection.ask(key, version, body)
            result = part(response) if part else response
            if result.error_code in _TRANSACTION_LOST:
                raise _TransactionLostError
            return None if result.error_code else result

        return await self.repeat(target, request)

    async def _find(self, target: Target) -> Address | None:
        find = _find_leader if isinstance(target, LogName) else _find_coordinator
        return await self.attempt(random.choice(self.brokers), partial(find, *target))

    def close(self) -> None:
        for connection in self._connections.values():
            connection.abort()


async def _back_off(began: float) -> None:
    await asyncio.sleep(min(max(_FIRST_RETRY_S, _WAIT_SHARE * (time.monotonic() - began)), _LAST_RETRY_S))


async def _find_leader(topic: str, partition: int, connection: Client) -> Address | None:
    body = {"topics": [{"name": topic}], "allow_auto_topic_creation": False}
    response = await connection.ask(ApiKey.METADATA, 7, body)
    leaders = {state.partition_index: state.leader_id for state in response.topics[0].partitions}
    addresses = {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
    return addresses.get(leaders.get(partition))


async def _find_coordinator(key_type: int, key: str, connection: Client) -> Address | None:
    body = {"key_type": key_type, "coordinator_keys": [key]}
    (found,) = (await connection.ask(ApiKey.FIND_COORDINATOR, 4, body)).coordinators
    return None if found.error_code else (found.host, found.port)


def _first_partition(response: Any) -> Any:
    return response.topics[0].partitions[0]


def _offsets(topic: str, partitions: Collection[int]) -> list[dict[str, Any]]:
    committed = [
        {"partition_index": index, "committed_offset": 0, "committed_metadata": ""} for index in partitions
    ]
    return [{"name": topic, "partitions": committed}]


async def _produce(
    router: _Router, log: LogName, transactional_id: str | None = None, **producer: Any
) -> None:
    record = Record(timestamp=time.time_ns() // 1_000_000, key=b"probe", value=bytes(8))
    batch = build_batch([record], transactional=transactional_id is not None, **producer)
    body = produce(log.topic, {log.partition: batch}) | {"transactional_id": transactional_id}
    await router.ask(log, ApiKey.PRODUCE, _PRODUCE_V, body, row)


class _Producer:
    """An idempotent or a transactional producer."""

    def __init__(self, router: _Router, transactional_id: str | None, outputs: list[LogName]) -> None:
        self._router = router
        self._transactional_id = transactional_id
        self._coordinator: Target = (_TRANSACTION, transactional_id) if transactional_id else outputs[0]
        self._outputs = outputs
        self._identity: dict[str, int] = {}
        self._sent = 0

    async def _initialize(self) -> None:
        body = {"transaction_timeout": _TRANSACTION_TIMEOUT, "producer_id": -1, "producer_epoch": -1}
        await self._ask_coordinator(ApiKey.INIT_PRODUCER_ID, 4, body)

    async def _ask_coordinator(self, key: ApiKey, version: int, body: dict[str, Any]) -> None:
        body = body | {"transactional_id": self._transactional_id}
        response = await self._router.ask(self._coordinator, key, version, body)
        self._identity = {"producer_id": response.producer_id, "producer_epoch": response.producer_epoch}

    async def send(self) -> None:
        """Write one record without a transaction."""
        if not self._identity:
            await self._initialize()
        await _produce(self._router, self._outputs[0], base_sequence=self._sent, **self._identity)
        self._sent += 1

    async def transact(self, group: str, source: LogName, *, aborts_half: bool = False) -> None:
        """Write a record to each output, and the group's offset. Raises _TransactionLostError."""
        if not self._identity:
            await self._initialize()
        identity, self._identity = self._identity, {}  # A lost transaction needs a new epoch.
        for log in self._outputs:
            await _produce(self._router, log, self._transactional_id, base_sequence=0, **identity)
        body = {"transactional_id": self._transactional_id, "group_id": group, **identity}
        body["topics"] = _offsets(source.topic, [source.partition])
        await self._router.ask((_GROUP, group), ApiKey.TXN_OFFSET_COMMIT, 5, body, _first_partition)
        self._sent += 1
        is_aborted = aborts_half and self._sent % 2 == 0
        await self._ask_coordinator(ApiKey.END_TXN, 5, {**identity, "committed": not is_aborted})


async def _commit(router: _Router, group: str, partitions: int) -> None:
    body = {"group_id": group, "generation_id_or_member_epoch": -1, "member_id": ""}
    body["topics"] = _offsets(workload.ORDERS.name, range(partitions))
    await router.ask((_GROUP, group), ApiKey.OFFSET_COMMIT, 8, body, _first_partition)


async def _served_groups(groups: set[str], connection: Client) -> set[str]:
    topics = [{"name": workload.ORDERS.name, "partition_indexes": [0]}]
    body = {"groups": [{"group_id": group, "topics": topics} for group in groups]}
    response = await connection.ask(ApiKey.OFFSET_FETCH, 8, body)
    return {group.group_id for group in response.groups if not group.error_code}


async def _served_ids(ids: set[str], connection: Client) -> set[str]:
    response = await connection.ask(ApiKey.DESCRIBE_TRANSACTIONS, 0, {"transactional_ids": list(ids)})
    served = (ErrorCode.NONE, ErrorCode.TRANSACTIONAL_ID_NOT_FOUND)
    return {state.transactional_id for state in response.transaction_states if state.error_code in served}


async def _visit_all(
    router: _Router, keys: set[str], served: Callable[[set[str], Client], Awaitable[set[str]]]
) -> None:
    """Query the brokers until the coordinator of each key has responded."""
    began, waiting = time.monotonic(), set(keys)
    while True:
        for address in router.brokers:
            waiting -= await router.attempt(address, partial(served, waiting)) or set()
            if not waiting:
                return
        await _back_off(began)


def _one_per_coordinator(keys: Collection[str]) -> set[str]:
    return set({partition_for(key, _INTERNAL_PARTITIONS): key for key in keys}.values())


async def _work_on_job(router: _Router, member: ShareMember, partition: int) -> None:
    """Write a job, receive it, and acknowledge it."""
    log = LogName(workload.JOBS.name, partition)

    async def join(connection: Client) -> bool:
        await member.heartbeat(connection)
        return bool(member.partitions)

    async def receive_and_acknowledge(connection: Client) -> bool:
        # A new share partition begins after the existing records, so each attempt needs a new one.
        await connection.ask(ApiKey.PRODUCE, _PRODUCE_V, produce(log.topic, {partition: job}))
        received = rows(await member.fetch(connection, [key], max_wait=20)).get(key)
        if received is None or not received.acquired_records:
            return False
        acks = [Ack(records.first_offset, records.last_offset) for records in received.acquired_records]
        confirmed = rows(await member.acknowledge(connection, {key: acks})).get(key)
        return confirmed is not None and not confirmed.error_code

    if not member.partitions:
        await router.repeat((_GROUP, member.group), join)
    key = (member.partitions[0][0], partition)
    job = build_batch([Record(timestamp=time.time_ns() // 1_000_000, value=workload.VALUE)])
    await router.repeat(log, receive_and_acknowledge)


async def _read_bucket(router: _Router, partition: int, objects: int) -> None:
    """Read a random object, which the broker has probably not cached."""
    body = fetch(workload.ARCHIVE.name, {partition: random.randrange(objects)}, max_wait_ms=500)

    async def read(connection: Client) -> bool:
        return bool(row(await connection.ask(ApiKey.FETCH, FETCH_V, body)).records)

    await router.repeat(LogName(workload.ARCHIVE.name, partition), read)


class Pause(NamedTuple):
    """One operation. `began` is a value of `time.monotonic()`."""

    began: float
    length_s: float
    kind: str


@dataclass(slots=True)
class _Probe:
    kind: str
    operation: Operation
    interval_s: float = _INTERVAL_S
    finished: list[Pause] = field(default_factory=list)
    lost_transactions: int = 0

    async def run(self) -> None:
        await asyncio.sleep(random.uniform(0, self.interval_s))
        while True:
            began = time.monotonic()
            while not await self._succeeds():
                self.lost_transactions += 1
            self.finished.append(Pause(began, time.monotonic() - began, self.kind))
            await asyncio.sleep(self.interval_s - self.finished[-1].length_s)

    async def _succeeds(self) -> bool:
        try:
            await self.operation()
        except _TransactionLostError:
            return False
        return True


def _all_probes(new_router: Callable[[], _Router], objects: int, *, is_light: bool) -> Iterator[_Probe]:
    for thread in range(1 if is_light else workload.STREAMS_THREADS):
        outputs = [LogName(topic.name, thread) for topic in (workload.TOTALS, workload.CHANGELOG)]
        producer = _Producer(new_router(), commits.streams_id(thread), outputs)
        source = LogName(workload.PAYMENTS.name, thread)
        yield _Probe("exactly_once", partial(producer.transact, workload.STREAMS_GROUP, source))
    yield _Probe("streams_group", partial(_visit_all, new_router(), {workload.STREAMS_GROUP}, _served_groups))
    yield _Probe("group", partial(_commit, new_router(), _ORDINARY_GROUP, 1))
    committing_groups = () if is_light else workload.GROUPS
    for group in committing_groups:
        commit = partial(_commit, new_router(), group, workload.ORDERS.partitions)
        yield _Probe("slowest_group", commit, workload.GROUP_INTERVAL_MS / 1000)
    # Those commits are too rare to meet every short pause.
    groups = _one_per_coordinator(workload.GROUPS)
    yield _Probe("slowest_group", partial(_visit_all, new_router(), groups, _served_groups))
    aborter = _Producer(new_router(), workload.ABORTER, [LogName(workload.ATTEMPTS.name, 0)])
    source = LogName(workload.ORDERS.name, 0)
    yield _Probe("transactional", partial(aborter.transact, workload.ABORTER, source, aborts_half=True))
    ids = _one_per_coordinator([commits.sink_id(number) for number in range(4000)])
    yield _Probe("slowest_id", partial(_visit_all, new_router(), ids, _served_ids))
    for partition in range(1 if is_light else workload.JOBS.partitions):
        member = ShareMember(
            f"probe-{partition}", group=workload.SHARE_GROUPS[0], topics=[workload.JOBS.name]
        )
        yield _Probe("share", partial(_work_on_job, new_router(), member, partition))
    yield _Probe("idempotent", _Producer(new_router(), None, [LogName(workload.EVENTS.name, 0)]).send)
    for partition in range(1 if is_light else workload.ARCHIVE.partitions):
        yield _Probe("bucket", partial(_read_bucket, new_router(), partition, objects), 2 * _INTERVAL_S)


class Probes:
    """Runs the clients of these kinds during a block. `objects` is the end offset of each partition in the bucket.

    With `is_light`, each kind has one client, and the 300 groups only read their offsets. The full load and three brokers
    need more than two cores.
    """

    def __init__(
        self, bootstrap: str, objects: int, kinds: Collection[str] = KINDS, *, is_light: bool = False
    ) -> None:
        self._brokers = [
            (host, int(port)) for host, port in (server.split(":") for server in bootstrap.split(","))
        ]
        self._routers: list[_Router] = []
        probes = _all_probes(self._new_router, objects, is_light=is_light)
        self._probes = [probe for probe in probes if probe.kind in kinds]
        self._is_stopping = False
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), daemon=True)

    def _new_router(self) -> _Router:
        self._routers.append(_Router(self._brokers))
        return self._routers[-1]

    def __enter__(self) -> Probes:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_stopping = True
        self._thread.join()

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(probe.run()) for probe in self._probes]
            while not self._is_stopping:
                await asyncio.sleep(_INTERVAL_S)
            for task in tasks:
                task.cancel()
        for router in self._routers:
            router.close()
        await asyncio.sleep(0)

    def wait_until_served(self, timeout_s: float = 900) -> None:
        """Wait until every client has completed an operation that began after this call. Raises TimeoutError."""
        called = time.monotonic()
        while waiting := {
            probe.kind for probe in self._probes if not probe.finished or probe.finished[-1].began < called
        }:
            assert self._thread.is_alive(), "a client has failed"
            if time.monotonic() > called + timeout_s:
                raise TimeoutError(f"these clients are not served after {timeout_s:.0f} s: {sorted(waiting)}")
            time.sleep(_INTERVAL_S)

    def pauses(self, since: float) -> list[Pause]:
        """Return the operations that ended after `since`, in the order in which they began."""
        operations = (pause for probe in self._probes for pause in probe.finished)
        return sorted(pause for pause in operations if pause.began + pause.length_s >= since)

    def longest_s(self, since: float) -> dict[str, float]:
        """Return each kind's longest operation that ended after `since`."""
        longest = {probe.kind: 0.0 for probe in self._probes}
        for pause in self.pauses(since):
            longest[pause.kind] = max(longest[pause.kind], pause.length_s)
        return longest

    @property
    def lost_transactions(self) -> int:
        """The transactions that a coordinator has aborted."""
        return sum(probe.lost_transactions for probe in self._probes)
