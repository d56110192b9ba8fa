"""A transaction has the same outcome in all partitions, whatever happens to its coordinator."""

from pathlib import Path

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import FETCH_V, fetch, row, values
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.harness.txn.producer import Producer, few_partitions

from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode


async def committed(three: Trio, index: int) -> list[bytes | None]:
    """Return what a reader of committed records gets from a partition, control records left out."""
    leader = three.leader(index)
    assert leader is not None
    async with three.client(leader) as client:
        body = {**fetch(TOPIC, {index: 0}), "isolation_level": 1}
        answer = row(await client.ask(ApiKey.FETCH, FETCH_V, body))
    aborted = {one.producer_id for one in answer.aborted_transactions or ()}
    return [] if aborted else [value for _, value in values(answer)][:1]


def is_stable(three: Trio, index: int) -> bool:
    leader = three.leader(index)
    partition = leader.replicas.find(TOPIC, index) if leader is not None else None
    return partition is not None and partition.last_stable_offset == partition.log.end_offset == 2


@pytest.mark.parametrize("commit", [True, False])
async def test_a_decision_outlives_the_coordinator_that_made_it(tmp_path: Path, commit: bool) -> None:
    async with trio(tmp_path) as three:
        await few_partitions(three)
        await three.made.create_topic(TOPIC, partitions=3, replicas=3)
        producer = Producer(three)
        await producer.begin()
        await producer.send(b"x", 0, 1, 2)
        coordinator = await producer.coordinator()
        coordinator.transactions.markers.send = lambda *_: None  # type: ignore[method-assign]
        await producer.end(commit=commit)
        assert [await committed(three, index) for index in range(3)] == [[], [], []]
        await three.crash(coordinator.config.broker_id)
        await until(lambda: all(is_stable(three, index) for index in range(3)))
        expected: list[bytes | None] = [b"x"] if commit else []
        assert [await committed(three, index) for index in range(3)] == [expected] * 3


async def test_the_first_producer_waits_until_there_are_partitions_for_transactions(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await few_partitions(three)
        await three.made.create_topic(TOPIC, replicas=3)
        assert three.made.controller.view.topic_by_name(TRANSACTION_STATE) is None
        producer = Producer(three)
        await producer.begin()
        assert ErrorCode.COORDINATOR_NOT_AVAILABLE in producer.seen
        made = three.made.controller.view.topic_by_name(TRANSACTION_STATE)
        assert made is not None
        assert made.config["min.insync.replicas"] == "2"
