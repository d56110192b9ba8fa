"""A transaction has the same outcome in all partitions, whatever happens to its coordinator."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from tests.harness.in_process import run, until
from tests.harness.raw_client import FETCH_V, fetch, produce, row, values
from tests.harness.trio import TOPIC, Trio, patch_spec, trio

from strandline_broker.errors import ErrorCode
from strandline_broker.server.broker import Broker
from strandline_broker.wire.apis import ApiKey
from strandline_broker.wire.batch import Record, build_batch
from strandline_cluster.cluster_settings import AUTO_LEADER_REBALANCE, TRANSACTIONS_PARTITIONS
from strandline_cluster.internal_topics import TRANSACTION_STATE
from strandline_cluster.model import CLUSTER

ID = "app"
_TRY_AGAIN = (
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.CONCURRENT_TRANSACTIONS,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
)


class Producer:
    """A client with a transactional id, which tries again where Kafka's clients do."""

    def __init__(self, three: Trio) -> None:
        self.three = three
        self.seen: set[ErrorCode] = set()
        self.who: dict[str, Any] = {}

    async def coordinator(self) -> Broker:
        """Return the coordinator once there is one."""
        while True:
            broker = next(iter(self.three.brokers.values()))
            body = {"key_type": 1, "coordinator_keys": [ID]}
            (found,) = (await self._ask(broker, ApiKey.FIND_COORDINATOR, 4, body)).coordinators
            if found.error_code is ErrorCode.NONE and found.node_id in self.three.brokers:
                return self.three.brokers[found.node_id]
            self._again(found.error_code or ErrorCode.COORDINATOR_NOT_AVAILABLE)
            await asyncio.sleep(0.05)

    async def ask(self, key: ApiKey, version: int, body: Mapping[str, Any]) -> Any:
        """Ask the coordinator until it is ready."""
        while True:
            answer = await self._ask(await self.coordinator(), key, version, body)
            code = getattr(answer, "error_code", None)
            if code is None:
                code = answer.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            if code is ErrorCode.NONE:
                return answer
            self._again(code)
            await asyncio.sleep(0.05)

    async def begin(self) -> None:
        body = {"transactional_id": ID, "transaction_timeout": timedelta(seconds=60)}
        answer = await self.ask(ApiKey.INIT_PRODUCER_ID, 4, {**body, "producer_id": -1, "producer_epoch": -1})
        self.who = {"producer_id": answer.producer_id, "producer_epoch": answer.producer_epoch}

    async def send(self, value: bytes, *partitions: int) -> None:
        """Write a record in the open transaction, to each partition."""
        body = {
            "v3_and_below_transactional_id": ID,
            **{f"v3_and_below_{name}": number for name, number in self.who.items()},
            "v3_and_below_topics": [{"name": TOPIC, "partitions": list(partitions)}],
        }
        await self.ask(ApiKey.ADD_PARTITIONS_TO_TXN, 3, body)
        for index in partitions:
            batch = build_batch(
                [Record(timestamp=1, value=value)], **self.who, base_sequence=0, transactional=True
            )
            while True:
                await until(lambda index=index: self.three.leader(index) is not None)
                leader = self.three.leader(index)
                assert leader is not None
                request = {**produce(TOPIC, {index: batch}), "transactional_id": ID}
                code = row(await self._ask(leader, ApiKey.PRODUCE, 9, request)).error_code
                if code is ErrorCode.NONE:
                    break
                self._again(code)

    async def end(self, *, commit: bool = True) -> None:
        await self.ask(ApiKey.END_TXN, 3, {"transactional_id": ID, **self.who, "committed": commit})

    async def _ask(self, broker: Broker, key: ApiKey, version: int, body: Mapping[str, Any]) -> Any:
        async with self.three.client(broker) as client:
            return await client.ask(key, version, body)

    def _again(self, code: ErrorCode) -> None:
        assert code in _TRY_AGAIN, f"{code.name} is fatal for a producer"
        self.seen.add(code)


async def committed(three: Trio, index: int) -> list[bytes | None]:
    """Return what a reader of committed records gets from a partition, control records left out."""
    leader = three.leader(index)
    assert leader is not None
    async with three.client(leader) as client:
        body = {**fetch(TOPIC, {index: 0}), "isolation_level": 1}
        answer = row(await client.ask(ApiKey.FETCH, FETCH_V, body))
    aborted = {one.producer_id for one in answer.aborted_transactions or ()}
    return [] if aborted else [value for _, value in values(answer)][:1]


async def few_partitions(three: Trio) -> None:
    config = {TRANSACTIONS_PARTITIONS: "2", AUTO_LEADER_REBALANCE: "false"}
    await patch_spec(three.made.store, CLUSTER, "test", "config", config)


def is_stable(three: Trio, index: int) -> bool:
    leader = three.leader(index)
    partition = leader.replicas.find(TOPIC, index) if leader is not None else None
    return partition is not None and partition.last_stable_offset == partition.log.end_offset == 2


@pytest.mark.parametrize("commit", [True, False])
def test_a_decision_outlives_the_coordinator_that_made_it(tmp_path: Path, commit: bool) -> None:
    async def scenario() -> None:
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

    run(scenario())


def test_the_first_producer_waits_until_there_are_partitions_for_transactions(tmp_path: Path) -> None:
    async def scenario() -> None:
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

    run(scenario())
