"""Sending transaction markers to partition leaders and queries to other coordinators, over scripted connections."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, cast

import pytest
from tests.harness.api.support import lease, led, partition_set
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.coordinator import markers, transaction_gate
from strandline_broker.coordinator.markers import Job, MarkerSender
from strandline_broker.coordinator.purged import PurgedPartitions
from strandline_broker.coordinator.transaction_gate import CoordinatorGate
from strandline_broker.coordinator.transactions import TransactionCoordinator
from strandline_broker.machine import Decision, ProducerEpoch, Ticket
from strandline_broker.net.peers import PeerError
from strandline_broker.replica.partition import Marker
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.model import LEASE, PARTITION_SET, PartitionSet
from strandline_cluster.views.cache import ClusterCache
from strandline_cluster.views.view import ClusterView
from strandline_protocol import cold
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


NONE = ErrorCode.NONE
_HEADER_BYTES = 9
PRODUCER = ProducerEpoch(7, 3)


class Peer:
    """Another broker: `answer` makes the body for a decoded request; None breaks the connection."""

    def __init__(self, answer: Callable[[Any], dict[str, Any] | None]) -> None:
        self.answer = answer
        self.requests: list[Any] = []
        self.connections = 0

    async def request(self, key: ApiKey, version: int, body: bytes) -> memoryview:
        request = cold.decode_request(key, version, memoryview(body), 0)
        self.requests.append(request)
        await asyncio.sleep(0)
        answer = self.answer(request)
        if answer is None:
            raise PeerError("gone")
        return memoryview(cold.encode_response(key, version, 0, answer))[_HEADER_BYTES:]

    def close(self) -> None:
        pass


class Cluster:
    """A view, and the brokers behind it."""

    def __init__(self, **peers: Peer) -> None:
        self.view = ClusterCache("dev")
        self.peers = {int(name.removeprefix("b")): peer for name, peer in peers.items()}
        self.view.replace(LEASE, [lease(number) for number in range(3)])

    def topics(self, *sets: PartitionSet) -> None:
        self.view.replace(PARTITION_SET, [one.to_object() for one in sets])

    async def connect(self, broker_id: int) -> Any:
        if broker_id not in self.peers:
            raise PeerError("no such broker")
        self.peers[broker_id].connections += 1
        return self.peers[broker_id]


class Bench:
    """A sender on broker 0."""

    def __init__(self, cluster: Cluster) -> None:
        self.confirmed: dict[str, set[tuple[str, int]]] = {}
        self.here: list[tuple[str, int, Marker]] = []
        self.codes_here: list[ErrorCode] = []
        self.sender = MarkerSender(
            0,
            view=cast("ClusterView", cluster.view),
            purged=PurgedPartitions(cluster.view, None, asyncio.get_running_loop()),
            write=self._write,
            connect=cluster.connect,
            confirmed=self._confirmed,
            loop=asyncio.get_running_loop(),
        )

    def _write(self, target: TxnPartition, marker: Marker, ticket: Ticket) -> None:
        self.here.append((target.topic, target.partition, marker))
        code = self.codes_here.pop(0) if self.codes_here else NONE
        if code is NONE:
            ticket.respond({})
        else:
            ticket.reject(code)

    def _confirmed(self, job: Job, partitions: Iterable[tuple[str, int]]) -> None:
        self.confirmed.setdefault(job.decision.transactional_id, set()).update(one[:2] for one in partitions)

    async def until(self, name: str, *partitions: tuple[str, int]) -> None:
        async with asyncio.timeout(10):
            while self.confirmed.get(name, set()) != set(partitions):
                await asyncio.sleep(0.001)


def decision(name: str, *partitions: tuple[str, int], producer_id: int = 7) -> Decision:
    return Decision(
        name, ProducerEpoch(producer_id, 3), True, 2, frozenset(TxnPartition(*one) for one in partitions)
    )


def written(request: Any, code: ErrorCode = NONE) -> dict[str, Any]:
    return {
        "markers": [
            {
                "producer_id": marker.producer_id,
                "topics": [
                    {
                        "name": topic.name,
                        "partitions": [
                            {"partition_index": index, "error_code": code}
                            for index in topic.partition_indexes
                        ],
                    }
                    for topic in marker.topics
                ],
            }
            for marker in request.markers
        ]
    }


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(markers, "RETRY_S", 0.001)


async def test_each_leader_gets_its_markers_in_one_request() -> None:
    peer = Peer(written)
    cluster = Cluster(b1=peer)
    cluster.topics(partition_set("t", [led(0), led(1), led(1)]))
    bench = Bench(cluster)
    bench.sender.send("shard", 9, decision("x", ("t", 0), ("t", 1), ("t", 2)))
    bench.sender.send("shard", 9, decision("y", ("t", 2), producer_id=8))
    await bench.until("x", ("t", 0), ("t", 1), ("t", 2))
    await bench.until("y", ("t", 2))
    marker = Marker(7, 3, 9, committed=True, transaction_version=2)
    assert bench.here == [("t", 0, marker)]
    (request,) = peer.requests
    first, second = request.markers
    assert (first.producer_id, first.coordinator_epoch, first.transaction_version) == (7, 9, 2)
    assert first.topics[0].partition_indexes == (1, 2)
    assert second.producer_id == 8
    bench.sender.send("shard", 9, decision("z", ("t", 1)))
    await bench.until("z", ("t", 1))
    assert peer.connections == 1
    await bench.sender.close()


async def test_markers_are_retried_while_leaders_fail_and_change() -> None:
    answers = iter([None, None, ErrorCode.NOT_LEADER_OR_FOLLOWER])

    def failing(request: Any) -> dict[str, Any] | None:
        code = next(answers, None)
        if code is not None:
            cluster.topics(partition_set("t", [led(2), led(0)]))
        return None if code is None else written(request, code)

    first, second = Peer(failing), Peer(written)
    cluster = Cluster(b1=first, b2=second)
    cluster.topics(partition_set("t", [led(1), led(-1)]))
    bench = Bench(cluster)
    bench.codes_here = [ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.KAFKA_STORAGE_ERROR]
    bench.sender.send("shard", 9, decision("x", ("t", 0), ("t", 1)))
    await bench.until("x", ("t", 0), ("t", 1))
    assert len(first.requests) == 3
    assert len(bench.here) == 3
    assert bench.sender.waiting == 0
    await bench.sender.close()


async def test_a_shard_that_is_unloaded_sends_nothing_more() -> None:
    cluster = Cluster()
    bench = Bench(cluster)
    bench.sender.send("shard", 9, decision("x", ("t", 0)))
    bench.sender.forget("shard")
    cluster.topics(partition_set("t", [led(0)]))
    await asyncio.sleep(0.02)
    assert (bench.here, bench.sender.waiting) == ([], 0)
    await bench.sender.close()


# -- questions to other coordinators -------------------------------------------------------------------------------------


class Elsewhere:
    """All transactional ids are coordinated by broker 1."""

    def broker_of(self, _name: str) -> int:
        return 1


def admitted(request: Any) -> dict[str, Any]:
    return {
        "error_code": NONE,
        "results_by_transaction": [
            {
                "transactional_id": one.transactional_id,
                "topic_results": [
                    {
                        "name": topic.name,
                        "results_by_partition": [
                            {"partition_index": index, "partition_error_code": NONE}
                            for index in topic.partitions
                        ],
                    }
                    for topic in one.topics
                ],
            }
            for one in request.transactions
        ],
    }


def gate_to(peer: Peer | None) -> CoordinatorGate:
    cluster = Cluster() if peer is None else Cluster(b1=peer)
    coordinator = cast("TransactionCoordinator", Elsewhere())
    return CoordinatorGate(0, coordinator, cluster.connect, asyncio.get_running_loop())


async def test_questions_that_gather_go_out_together() -> None:
    peer = Peer(admitted)
    gate = gate_to(peer)

    def ask(name: str, index: int, *, add: bool = True) -> Awaitable[Any]:
        return gate.admit(name, *PRODUCER, [TxnPartition("t", index)], add=add)

    answers = await asyncio.gather(ask("x", 0), ask("x", 1), ask("y", 0, add=False), ask("z", 0))
    assert answers == [
        {TxnPartition("t", 0): NONE},
        {TxnPartition("t", 1): NONE},
        {TxnPartition("t", 0): NONE},
        {TxnPartition("t", 0): NONE},
    ]
    names = [[(one.transactional_id, one.verify_only) for one in r.transactions] for r in peer.requests]
    assert names == [[("x", False), ("y", True), ("z", False)], [("x", False)]]
    await gate.close()


async def test_an_unreachable_coordinator_is_reported_as_unavailable(monkeypatch: pytest.MonkeyPatch) -> None:
    away = {TxnPartition("t", 0): ErrorCode.COORDINATOR_NOT_AVAILABLE}
    for peer in (None, Peer(lambda _: None)):
        gate = gate_to(peer)
        assert await gate.admit("x", *PRODUCER, [TxnPartition("t", 0)], add=True) == away
        await gate.close()
    monkeypatch.setattr(transaction_gate, "REQUEST_TIMEOUT_S", 0.001)
    silent = Peer(admitted)

    async def never(*_: Any) -> memoryview:
        await asyncio.Event().wait()
        raise AssertionError

    silent.request = never  # type: ignore[method-assign]
    gate = gate_to(silent)
    assert await gate.admit("x", *PRODUCER, [TxnPartition("t", 0)], add=True) == away
    await gate.close()
    monkeypatch.setattr(transaction_gate, "MAX_WAITING", 0)
    assert await gate_to(Peer(admitted)).admit("x", *PRODUCER, [TxnPartition("t", 0)], add=True) == away


def test_a_dead_connection_does_not_block_later_checks() -> None:
    class DeadAtFirst(Peer):
        async def request(self, key: ApiKey, version: int, body: bytes) -> memoryview:
            if self.connections == 1:
                await asyncio.Event().wait()
            return await super().request(key, version, body)

    async def scenario() -> None:
        gate, partition = gate_to(DeadAtFirst(admitted)), TxnPartition("t", 0)
        for code in (ErrorCode.COORDINATOR_NOT_AVAILABLE, NONE):
            assert await gate.admit("x", *PRODUCER, [partition], add=True) == {partition: code}
        await gate.close()

    run_with_virtual_threads(scenario())


def test_a_connection_that_opens_slowly_serves_the_next_check() -> None:
    async def connect(_: int) -> Peer:
        await asyncio.sleep(transaction_gate.REQUEST_TIMEOUT_S + 1)
        return Peer(admitted)

    async def scenario() -> None:
        gate = CoordinatorGate(0, Elsewhere(), connect, asyncio.get_running_loop())
        partition = TxnPartition("t", 0)
        for code in (ErrorCode.COORDINATOR_NOT_AVAILABLE, NONE):
            assert await gate.admit("x", *PRODUCER, [partition], add=True) == {partition: code}
        await gate.close()

    run_with_virtual_threads(scenario())
