"""The share coordinator and its client on three brokers."""

import asyncio
import contextlib
from uuid import UUID

import pytest
from tests.harness.in_process import run, until
from tests.harness.trio import patch_spec, trio

from strandline_broker.cluster.cluster_settings import SHARE_STATE_PARTITIONS
from strandline_broker.cluster.internal_topics import SHARE_GROUP_STATE
from strandline_broker.cluster.model import CLUSTER
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.share.state import UNSET, DeliveryState, SharePartitionKey, StateBatch

TOPIC_ID = UUID(int=7)
KEYS = [SharePartitionKey(group, TOPIC_ID, index) for group in ("a", "b") for index in range(6)]
ACKNOWLEDGED = StateBatch(12, 14, DeliveryState.ACKNOWLEDGED, 1)


@contextlib.asynccontextmanager
async def share_trio(directory):
    """Yield three brokers whose state topic will have three partitions."""
    async with trio(directory) as three:
        config = (await three.made.store.get(CLUSTER, "test"))["spec"]["config"]
        await patch_spec(three.made.store, CLUSTER, "test", "config", {**config, SHARE_STATE_PARTITIONS: "3"})
        yield three


def coordinator_of(broker, key):
    return broker.share_coordinator.leader_of(broker.share_coordinator.partition_of(key))


async def code_of(call):
    with pytest.raises(KafkaError) as raised:
        await call
    return raised.value.code


def test_state_is_shared_by_all_brokers_and_survives_its_coordinator(tmp_path):
    async def scenario():
        async with share_trio(tmp_path) as three:
            first, second = three.brokers[0].share_state, three.brokers[1].share_state
            await asyncio.sleep(5)
            assert three.brokers[0].view.topic_by_name(SHARE_GROUP_STATE) is None
            await asyncio.gather(*(first.initialize(key, 1, UNSET) for key in KEYS))
            assert {coordinator_of(three.brokers[0], key) for key in KEYS} == {0, 1, 2}
            states = await asyncio.gather(*(second.read(key, 4) for key in KEYS))
            updates = [s._replace(start_offset=10, record_epoch=3, batches=(ACKNOWLEDGED,)) for s in states]
            await asyncio.gather(*(second.write(key, 4, u) for key, u in zip(KEYS, updates, strict=True)))

            await three.crash(2)
            for key, update in zip(KEYS, updates, strict=True):
                assert await first.read(key, 5) == update._replace(delivery_complete_count=3)
                assert await code_of(second.write(key, 4, update)) is ErrorCode.FENCED_LEADER_EPOCH
                await first.write(key, 5, update._replace(start_offset=2, batches=()), replace=True)
                assert await second.summarize(key) == (1, 5, 2, 0, update.generation)
                await first.delete(key)
                assert await second.summarize(key) is None
                assert await code_of(second.read(key, 5)) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            await until(
                lambda: not any(slot.appends for slot in three.brokers[0].share_coordinator.active_slots())
            )

    run(scenario())
