"""Requests about transactions, through codec and handler, to a shard whose records are committed at once."""

import asyncio
from collections.abc import Callable, Iterator
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from tests.harness.api.support import FakeBroker, add_topic, broker, lease, led, partition_set
from tests.harness.txn.support import Driver
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.api.handlers.api_versions import features
from strandline_broker.coordinator.additions import SharedAdditions
from strandline_broker.coordinator.commit_pause import CommitPause
from strandline_broker.coordinator.transactions import TransactionCoordinator
from strandline_broker.machine import Effects, Ticket
from strandline_broker.replica.partition import Marker
from strandline_broker.txn.shard import TransactionShard
from strandline_broker.txn_partition import TxnPartition
from strandline_cluster.model import LEASE
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(run_with_virtual_threads)


NONE = ErrorCode.NONE


class Coordinator:
    """What handlers see of `coordinator.transactions`, with one shard for all ids."""

    def __init__(self) -> None:
        self.driver = Driver()
        self.is_loading = False
        self._additions = SharedAdditions(self._submit_addition)
        self.commit_pause = CommitPause(asyncio.get_running_loop())

    add_partitions = TransactionCoordinator.add_partitions
    admit = TransactionCoordinator.admit
    _submit_addition = TransactionCoordinator._submit_addition

    def shard(self, _name: str) -> TransactionShard:
        return self.driver.shard

    def shards(self) -> Iterator[TransactionShard]:
        yield self.driver.shard

    async def new_producer_id(self, name: str, *, may_begin: bool = False) -> int:
        self.driver.next_id += 1
        return self.driver.next_id if self.driver.shard.needs_producer_id(name) else -1

    def run(self, _name: str, ticket: Ticket, operation: Callable[[TransactionShard, int], Effects]) -> None:
        effects = operation(self.driver.shard, self.driver.now_ms)
        for waiter, body in (*effects.replies, *effects.committed):
            assert waiter is ticket
            ticket.respond(body)
        effects.replies, effects.committed = [], []
        self.driver.carry_out(effects)


class Groups:
    def partition_of(self, _group: str) -> int:
        return 7


async def init(fake: FakeBroker, version: int = 5, **body: Any) -> tuple[ErrorCode, int, int]:
    fields = {"transactional_id": "x", "transaction_timeout": timedelta(seconds=60), **body}
    answer = await fake.call(ApiKey.INIT_PRODUCER_ID, version, fields)
    return answer.error_code, answer.producer_id, answer.producer_epoch


async def add(fake: FakeBroker, version: int, producer: tuple[int, int], *topics: str) -> list[ErrorCode]:
    named = [{"name": topic, "partitions": [0]} for topic in topics]
    body = {
        "v3_and_below_transactional_id": "x",
        "v3_and_below_producer_id": producer[0],
        "v3_and_below_producer_epoch": producer[1],
        "v3_and_below_topics": named,
    }
    answer = await fake.call(ApiKey.ADD_PARTITIONS_TO_TXN, version, body)
    rows = answer.results_by_topic_v3_and_below
    assert [row.name for row in rows] == list(topics)
    return [row.results_by_partition[0].partition_error_code for row in rows]


@pytest.mark.parametrize("version", range(4))
async def test_a_version_1_client_completes_a_transaction(version: int) -> None:
    async with broker() as fake:
        fake.transactions, fake.groups = Coordinator(), Groups()
        await add_topic(fake, partition_set("t", [led(0)]))
        assert await init(fake) == (NONE, 1001, 0)
        assert await add(fake, version, (1001, 0), "t", "absent", "__consumer_offsets") == [
            ErrorCode.OPERATION_NOT_ATTEMPTED,
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ]
        assert await add(fake, version, (1001, 0), "t") == [NONE]
        producer = {"transactional_id": "x", "producer_id": 1001, "producer_epoch": 0}
        answer = await fake.call(ApiKey.ADD_OFFSETS_TO_TXN, version, {**producer, "group_id": "g"})
        assert answer.error_code is NONE
        answer = await fake.call(ApiKey.END_TXN, version, {**producer, "committed": True})
        assert answer.error_code is NONE
        (decision,) = fake.transactions.driver.decided
        names = {partition.by_name for partition in decision.partitions}
        assert names == {TxnPartition("t", 0), TxnPartition("__consumer_offsets", 7)}


@pytest.mark.parametrize(
    ("version", "fenced"), [(1, ErrorCode.INVALID_PRODUCER_EPOCH), (2, ErrorCode.PRODUCER_FENCED)]
)
async def test_older_clients_get_the_fencing_error_of_their_version(version: int, fenced: ErrorCode) -> None:
    async with broker() as fake:
        fake.transactions = Coordinator()
        await add_topic(fake, partition_set("t", [led(0)]))
        await init(fake)
        await init(fake)
        assert await add(fake, version, (1001, 0), "t") == [fenced]
        body = {"transactional_id": "x", "producer_id": 1001, "producer_epoch": 0, "committed": True}
        assert (await fake.call(ApiKey.END_TXN, version, body)).error_code is fenced


async def test_brokers_add_and_verify_several_transactions_in_one_request() -> None:
    async with broker() as fake:
        fake.transactions = Coordinator()
        await init(fake)
        await init(fake, transactional_id="y")

        def entry(name: str, *, producer_id: int, ask: bool) -> dict[str, Any]:
            topics = [{"name": "t", "partitions": [0, 1]}]
            return {
                "transactional_id": name,
                "producer_id": producer_id,
                "producer_epoch": 0,
                "verify_only": ask,
                "topics": topics,
            }

        async def codes(**asked: bool) -> dict[str, set[ErrorCode]]:
            wanted = [entry(name, producer_id=1001 + (name == "y"), ask=ask) for name, ask in asked.items()]
            answer = await fake.call(ApiKey.ADD_PARTITIONS_TO_TXN, 5, {"transactions": wanted})
            return {
                row.transactional_id: {
                    part.partition_error_code for part in row.topic_results[0].results_by_partition
                }
                for row in answer.results_by_transaction
            }

        assert await codes(x=True, y=False) == {"x": {ErrorCode.TRANSACTION_ABORTABLE}, "y": {NONE}}
        assert await codes(x=False, y=True) == {"x": {NONE}, "y": {NONE}}


async def test_a_client_of_version_2_learns_its_next_epoch() -> None:
    async with broker() as fake:
        fake.transactions = Coordinator()
        await init(fake)
        body = {"transactional_id": "x", "producer_id": 1001, "producer_epoch": 0, "committed": False}
        answer = await fake.call(ApiKey.END_TXN, 5, body)
        assert (answer.error_code, answer.producer_id, answer.producer_epoch) == (NONE, 1001, 1)


async def test_transactions_are_shown() -> None:
    async with broker() as fake:
        fake.transactions = Coordinator()
        producer = fake.transactions.driver.begun(TxnPartition("t", 1), TxnPartition("t", 0))
        answer = await fake.call(ApiKey.DESCRIBE_TRANSACTIONS, 0, {"transactional_ids": ["x", "y"]})
        shown, missing = answer.transaction_states
        assert (shown.transaction_state, shown.producer_id) == ("Ongoing", producer.producer_id)
        assert shown.transaction_timeout == timedelta(seconds=60)
        assert shown.topics[0].partitions == (0, 1)
        assert missing.error_code is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        body = {"state_filters": ["Ongoing", "Asleep"], "producer_id_filters": []}
        answer = await fake.call(ApiKey.LIST_TRANSACTIONS, 1, body)
        assert [row.transactional_id for row in answer.transaction_states] == ["x"]
        assert answer.unknown_state_filters == ("Asleep",)


class ManyIds:
    """A shard with 2,000 transactional ids."""

    def list_transactions(self, *_: object, **__: object) -> list[dict[str, Any]]:
        return [
            {"transactional_id": f"sink-{number}", "producer_id": number, "transaction_state": "Empty"}
            for number in range(2000)
        ]


@pytest.mark.parametrize("moves", [False, True])
async def test_a_long_list_lets_other_work_run_and_is_never_partial(moves: bool) -> None:
    async with broker() as fake:
        shards = [ManyIds()]
        fake.transactions = SimpleNamespace(is_loading=False, shards=lambda: iter(shards))
        body = {"state_filters": [], "producer_id_filters": []}
        listing = asyncio.create_task(fake.call(ApiKey.LIST_TRANSACTIONS, 1, body))
        for _ in range(5):
            await asyncio.sleep(0)
        assert not listing.done()
        if moves:
            shards.clear()
        response = await listing
        expected = (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, 0) if moves else (NONE, 2000)
        assert (response.error_code, len(response.transaction_states)) == expected


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        (None, ["orders-1", "orders-2", "x.y"]),
        ("", ["orders-1", "orders-2", "x.y"]),
        ("orders-.*", ["orders-1", "orders-2"]),
        ("orders", []),
        (".*r.*-.", ["orders-1", "orders-2"]),
        (".*2", ["orders-2"]),
        (r"x\.y", ["x.y"]),
        (r"orders\.1", []),
        ("(a+)+b", None),
        ("x|y", None),
        ("a{2}", None),
        (r"orders-\d", None),
    ],
)
async def test_transactions_are_found_by_a_pattern(pattern: str | None, found: list[str] | None) -> None:
    async with broker() as fake:
        fake.transactions = Coordinator()
        for name in ("orders-1", "orders-2", "x.y"):
            await init(fake, transactional_id=name)
        body = {"state_filters": [], "producer_id_filters": [], "transactional_id_pattern": pattern}
        answer = await fake.call(ApiKey.LIST_TRANSACTIONS, 2, body)
        if found is None:
            assert answer.error_code is ErrorCode.INVALID_REGULAR_EXPRESSION
        else:
            assert [row.transactional_id for row in answer.transaction_states] == found


async def test_markers_are_written_as_they_come() -> None:
    async with broker() as fake:
        marker = {
            "producer_id": 5,
            "producer_epoch": 1,
            "transaction_result": True,
            "coordinator_epoch": 9,
            "transaction_version": 2,
            "topics": [{"name": "t", "partition_indexes": [0, 3]}],
        }
        answer = await fake.call(ApiKey.WRITE_TXN_MARKERS, 2, {"markers": [marker]})
        rows = answer.markers[0].topics[0].partitions
        assert [(row.partition_index, row.error_code) for row in rows] == [(0, NONE), (3, NONE)]
        assert fake.markers == [("t", 0, Marker(5, 1, 9, True, 2)), ("t", 3, Marker(5, 1, 9, True, 2))]


async def test_clients_end_no_transactions_of_others_where_they_administer_nothing() -> None:
    async with broker(cluster={"kafkaAdmin": "None"}) as fake:
        marker = {
            "producer_id": 5,
            "producer_epoch": 1,
            "transaction_result": False,
            "coordinator_epoch": 9,
            "topics": [{"name": "t", "partition_indexes": [0]}],
        }
        answer = await fake.call(ApiKey.WRITE_TXN_MARKERS, 1, {"markers": [marker]})
        assert answer.markers[0].topics[0].partitions[0].error_code is ErrorCode.POLICY_VIOLATION
        assert fake.markers == []


@pytest.mark.parametrize("count", [0, 2])
async def test_all_features_are_on_whatever_the_leases_announce(count: int) -> None:
    async with broker(brokers=0) as fake:
        fake.view.replace(LEASE, [lease(broker_id) for broker_id in range(count)])
        announced = features(fake.view)
        assert dict(announced.finalized) == {"group.version": 1, "share.version": 1, "transaction.version": 2}
        assert announced.finalized_epoch == count
