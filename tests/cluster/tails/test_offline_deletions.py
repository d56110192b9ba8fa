"""A topic is deleted or undeleted while partition 0, whose leader would record that in the bucket, is offline."""

import asyncio

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import patch_spec
from tests.harness.points.cluster import Failing
from tests.harness.tails.cluster import tail_source
from tests.harness.tails.lag_hazards import crash_lonely_broker, take_point_for_flush, transfer
from tests.harness.txn.cluster import create, delete

from strandline_cluster.model import TOPIC, new_object


async def begin_undelete(cluster):
    """Apply the Topic again. The harness's `undelete` would wait for partition 0."""
    spec = {"clusterRef": {"name": "test"}, "partitions": 3, "replicas": 1}
    topic = new_object(TOPIC, "lonely", spec, annotations={"strandline.io/undelete": "true"})
    await cluster.store.create(TOPIC, topic)
    await until(lambda: "lonely" in cluster.writer.view.topics)


@pytest.mark.parametrize("has_new_point", [False, True])
async def test_a_deleted_topic_does_not_come_back_with_half_of_a_transaction(tmp_path, has_new_point):
    async with tail_source(tmp_path, lease_renew_ms="1000") as cluster:
        topic_id = await create(cluster.three, "lonely", replicas=1)
        await cluster.create("shared")
        producer = await cluster.producer()
        await transfer(producer, b"whole")
        await cluster.start_chain()
        await transfer(producer, b"split")
        await crash_lonely_broker(cluster)
        await delete(cluster.three, "lonely")
        await (take_point_for_flush(cluster) if has_new_point else cluster.take_tail())
        restored = await cluster.restore()
        assert restored.values("shared") == [b"whole", b"split"]
        assert ("lonely", 0) not in restored.records
        undeletable = f"1 topic came back deleted, and can be undeleted for 24 hours: lonely-{topic_id}"
        assert undeletable in restored.status["warnings"]


async def test_an_undeleted_topic_comes_back_with_the_records_of_its_other_partitions(tmp_path):
    async with tail_source(tmp_path, lease_renew_ms="1000") as cluster:
        await create(cluster.three, "lonely", partitions=3, replicas=1)
        broker_id = cluster.writer.view.partition("lonely", 0).leader
        await cluster.start_chain()
        await delete(cluster.three, "lonely")
        await cluster.take_tail()
        await asyncio.sleep(1)
        await cluster.three.crash(broker_id)
        await asyncio.sleep(20)
        await begin_undelete(cluster)
        await cluster.write("lonely", b"new", index=1)
        await cluster.take_tail()
        restored = await cluster.restore()
        assert restored.values("lonely", 1) == [b"new"]
        assert restored.status["point"]["deletedTopics"] == []


async def test_an_undelete_after_the_last_tail_still_counts(tmp_path):
    async with tail_source(tmp_path, lease_renew_ms="1000") as cluster:
        await create(cluster.three, "lonely", partitions=3, replicas=1)
        await cluster.write("lonely", b"old")
        await cluster.start_chain()
        broker_id = await crash_lonely_broker(cluster)
        await delete(cluster.three, "lonely")
        await cluster.take_tail()
        cluster.faulty.plan = Failing("/tails/")
        await begin_undelete(cluster)
        await cluster.three.start(broker_id)
        await cluster.partition("lonely")
        await asyncio.sleep(1)
        assert (await cluster.restore()).values("lonely") == [b"old"]


@pytest.mark.parametrize("has_new_point", [False, True])
async def test_a_step_back_across_an_undelete_omits_later_uploads(tmp_path, has_new_point):
    async with tail_source(tmp_path, lease_renew_ms="1000") as cluster:
        await create(cluster.three, "lonely", partitions=3, replicas=1)
        await cluster.create("shared")
        producer = await cluster.producer()
        await transfer(producer, b"whole")
        await cluster.start_chain()
        await delete(cluster.three, "lonely")
        await asyncio.sleep(2)
        await (take_point_for_flush(cluster) if has_new_point else cluster.take_tail())
        await begin_undelete(cluster)
        await patch_spec(cluster.store, TOPIC, "lonely", "config", {"segment.ms": "1000"})
        await cluster.partition("lonely")
        await asyncio.sleep(1)
        await transfer(producer, b"split")
        await asyncio.sleep(2)
        await cluster.write("lonely", b"seals the segment")
        await asyncio.sleep(3)
        await crash_lonely_broker(cluster)
        await cluster.take_tail()
        restored = await cluster.restore()
        assert restored.values("lonely") == restored.values("shared") == [b"whole"]
        assert restored.status["warnings"][0].startswith("3 uploaded records from after the point")


@pytest.mark.parametrize("partitions", [1, 3])
async def test_a_change_of_the_config_comes_back(tmp_path, partitions):
    async with tail_source(tmp_path, lease_renew_ms="1000") as cluster:
        await create(cluster.three, "lonely", partitions=partitions, replicas=1)
        await cluster.start_chain()
        await crash_lonely_broker(cluster)
        await patch_spec(cluster.store, TOPIC, "lonely", "config", {"retention.ms": "-1"})
        await asyncio.sleep(5)
        await cluster.take_tail()
        configs = []

        async def note_config(broker, _client):
            configs.append(broker.view.topics["lonely"].slices[0].config)

        await cluster.restore(inspect=note_config)
        assert [config.get("retention.ms") for config in configs] == ["-1"]


async def test_a_restore_of_the_newest_objects_does_not_revive_a_deleted_topic(tmp_path):
    async with tail_source(tmp_path, lease_renew_ms="1000") as cluster:
        await create(cluster.three, "lonely", replicas=1)
        await cluster.write("lonely", b"old")
        await cluster.start_chain()
        await crash_lonely_broker(cluster)
        await delete(cluster.three, "lonely")
        await asyncio.sleep(5)
        restored = await cluster.restore(target="Newest")
        assert restored.status["phase"] == "Completed"
        assert ("lonely", 0) not in restored.records
