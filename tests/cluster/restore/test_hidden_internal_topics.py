"""A write-back hides the internal topics that a controller has created during a slow restore of the cluster store."""

import asyncio
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.points.cluster import source

from strandline_cluster.model import PARTITION_SET
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, TRANSACTION_STATE
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.bucket.flush import request_flush

HIDDEN_ID = UUID(int=7)


async def add_hidden_copy(three, topic_name):
    made, view = three.made, three.brokers[0].view
    original = await made.store.get(PARTITION_SET, view.topic_by_name(topic_name).partition_set(0).name)
    metadata = {"name": "hidden-copy-0", "labels": original["metadata"]["labels"]}
    hidden = {
        "topicId": str(HIDDEN_ID),
        "deleting": True,
        "deletingSince": format_time(made.machines.clock.now_ms()),
    }
    await made.store.create(
        PARTITION_SET, original | {"metadata": metadata, "spec": original["spec"] | hidden}
    )
    await until(lambda: HIDDEN_ID in view.hidden_topics)
    await asyncio.sleep(5)


@pytest.mark.parametrize("topic_name", [CONSUMER_OFFSETS, TRANSACTION_STATE])
async def test_a_hidden_internal_topic_blocks_neither_a_flush_nor_its_restore_point(tmp_path, topic_name):
    async with source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.producer()
        await add_hidden_copy(cluster.three, topic_name)
        await cluster.write("t", b"value")
        status = await asyncio.wait_for(request_flush(cluster.store, "test", "hidden"), 60)
        assert status.is_complete, status.reasons
        await cluster.write("t", b"later")
        await cluster.take_point()
        assert HIDDEN_ID in cluster.three.brokers[0].view.hidden_topics
        assert (await cluster.restore()).values("t") == [b"value", b"later"]
