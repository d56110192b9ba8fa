"""Metadata reports partitions as unavailable, not as deleted, while their PartitionSets are lost."""

import asyncio

import pytest
from tests.harness.in_process import run, until
from tests.harness.older_store import site_with_topic
from tests.harness.trio import TOPIC, ask

from strandline_broker.api import lost_partitions
from strandline_broker.errors import ErrorCode
from strandline_broker.wire.apis import ApiKey
from strandline_cluster.model import CLUSTER_STATE, PARTITION_SET, SLICE_SIZE
from strandline_cluster.model import TOPIC as TOPIC_KIND


async def describe(site, name=TOPIC, *, auto_create=False):
    """Return a topic's metadata, and check that DescribeTopicPartitions agrees."""
    topics = {"topics": [{"name": name}]}
    request = topics | {"allow_auto_topic_creation": auto_create}
    (metadata,) = (await ask(site.three, ApiKey.METADATA, 9, request)).topics
    (described,) = (await ask(site.three, ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, topics)).topics
    assert described.error_code == metadata.error_code
    assert [row.leader_id for row in described.partitions] == [row.leader_id for row in metadata.partitions]
    return metadata


async def lose_slice(site, name, index):
    part = site.three.brokers[0].view.topics[name].slices[index]
    site.server.delete_if(PARTITION_SET, part.name, part.uid, ())
    await asyncio.sleep(1)


@pytest.mark.parametrize("auto_create", [False, True])
def test_clients_retry_until_a_lost_topic_returns(tmp_path, auto_create):
    async def scenario():
        async with site_with_topic(tmp_path) as site:
            await lose_slice(site, TOPIC, 0)
            for _ in range(3):
                topic = await describe(site, auto_create=auto_create)
                assert topic.error_code == ErrorCode.LEADER_NOT_AVAILABLE
                await asyncio.sleep(1)
            site.delete(CLUSTER_STATE)
            await site.recovered()
            assert (await describe(site)).error_code == ErrorCode.NONE
            await site.assert_serves(b"old")

    run(scenario())


def test_a_lost_topic_that_does_not_return_becomes_unknown(tmp_path, monkeypatch):
    monkeypatch.setattr(lost_partitions, "AWAITED_FOR_S", 3.0)

    async def scenario():
        async with site_with_topic(tmp_path) as site:
            await lose_slice(site, TOPIC, 0)
            assert (await describe(site)).error_code == ErrorCode.LEADER_NOT_AVAILABLE
            await asyncio.sleep(3)
            assert (await describe(site)).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    run(scenario())


@pytest.mark.parametrize("lost_index", [1, 2])
def test_a_topic_keeps_its_partition_count_when_a_later_slice_is_lost(tmp_path, lost_index):
    count = 2 * SLICE_SIZE + 3

    async def scenario():
        async with site_with_topic(tmp_path) as site:
            await site.made.create_topic("wide", count)
            await until(lambda: site.three.brokers[0].view.partition("wide", count - 1) is not None)
            await asyncio.sleep(1)
            assert all(row.leader_id >= 0 for row in (await describe(site, "wide")).partitions)
            await lose_slice(site, "wide", lost_index)
            rows = (await describe(site, "wide")).partitions
            assert [row.partition_index for row in rows] == list(range(count))
            served, lost = rows[: lost_index * SLICE_SIZE], rows[lost_index * SLICE_SIZE :]
            assert {row.error_code for row in served} == {ErrorCode.NONE}
            assert {(row.error_code, row.leader_id) for row in lost} == {(ErrorCode.LEADER_NOT_AVAILABLE, -1)}

    run(scenario())


@pytest.mark.parametrize("validate_only", [False, True])
def test_a_change_that_is_rejected_during_the_loss_is_not_stored_for_later(tmp_path, validate_only):
    retention = {"name": "retention.ms", "config_operation": 0, "value": "1"}
    resource = {"resource_type": 2, "resource_name": "wide", "configs": [retention]}
    alter = {"resources": [resource], "validate_only": validate_only}
    growth = {"name": "wide", "count": SLICE_SIZE + 5, "assignments": None}
    grow = {"topics": [growth], "timeout": 5000, "validate_only": validate_only}

    async def scenario():
        async with site_with_topic(tmp_path) as site:
            await site.made.create_topic("wide", SLICE_SIZE + 3)
            await asyncio.sleep(10)  # until the status has the number of partitions
            before = await site.made.store.get(TOPIC_KIND, "wide")
            await lose_slice(site, "wide", 1)
            await asyncio.sleep(10)
            (altered,) = (await ask(site.three, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, alter)).responses
            (grown,) = (await ask(site.three, ApiKey.CREATE_PARTITIONS, 3, grow)).results
            for result in (altered, grown):
                assert result.error_code == ErrorCode.INVALID_REQUEST
                assert "no longer in the store" in result.error_message
            assert (await site.made.store.get(TOPIC_KIND, "wide"))["spec"] == before["spec"]

    run(scenario())
