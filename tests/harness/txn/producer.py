"""A transactional producer for in-process brokers."""

import asyncio
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import produce, row
from tests.harness.brokers.trio import TOPIC, Trio, patch_spec

from strandline_broker.server.broker import Broker
from strandline_cluster.model import CLUSTER
from strandline_cluster.settings.cluster_settings import AUTO_LEADER_REBALANCE, TRANSACTIONS_PARTITIONS
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode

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
                [Record(timestamp=1, key=value, value=value)], **self.who, base_sequence=0, transactional=True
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


async def few_partitions(three: Trio) -> None:
    config = {TRANSACTIONS_PARTITIONS: "2", AUTO_LEADER_REBALANCE: "false"}
    await patch_spec(three.made.store, CLUSTER, "test", "config", config)
