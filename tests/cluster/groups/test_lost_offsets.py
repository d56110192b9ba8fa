"""Committed offsets after an election that loses records of `__consumer_offsets`."""

import asyncio

import pytest
from tests.harness.brokers import in_process
from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.trio import patch_spec, trio
from tests.harness.group.group_requests import ask, commit_body, committed, coordinator, rows
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup import offset_snapshots
from strandline_broker.tiering import removals
from strandline_cluster.model import PARTITION_SET
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_tiered.formats.offsets_snapshot import TopicPartition, decode_offsets


async def commit_and_save(three, offset):
    """Commit an offset, and return the key of the snapshot that has it."""
    bucket = three.made.bucket
    client = await three.made.connect(await coordinator(three))
    await eventually(
        lambda: ask(client, ApiKey.OFFSET_COMMIT, commit_body({0: offset})),
        lambda response: rows(response) == [(0, ErrorCode.NONE)],
    )
    await asyncio.sleep(3)
    key = max(key for key in bucket.objects if key.endswith(".offsets"))
    assert decode_offsets(bucket.objects[key]).groups["g"][TopicPartition("t", 0)].offset == offset
    return key


async def replace_all_volumes(three):
    for broker_id in range(3):
        await three.crash(broker_id)
        del three.made.machines.disks[broker_id]
    for broker_id in range(3):
        await three.start(broker_id)
    (part,) = three.brokers[0].view.topic_by_name(CONSUMER_OFFSETS).slices
    config = {**part.config, "unclean.leader.election.enable": "true"}
    await patch_spec(three.made.store, PARTITION_SET, part.name, "config", config)


async def fail_over(three):
    former = await coordinator(three)
    await until(lambda: all(slot.partition.isr_size == 3 for slot in former.groups.active_slots()))
    (broker_id,) = [key for key, one in three.brokers.items() if one is former]
    await three.crash(broker_id)
    await three.start(broker_id)


@pytest.mark.parametrize("is_lost", [True, False])
def test_only_a_snapshot_of_lost_commits_is_kept_and_reported(tmp_path, monkeypatch, caplog, is_lost):
    async def scenario():
        bucket = MemoryStore()
        async with trio(tmp_path, bucket=bucket, tiering_offsets_snapshot_interval_ms="1000") as three:
            await three.made.create_topic("t", replicas=3)
            key = await commit_and_save(three, 70)
            await (replace_all_volumes if is_lost else fail_over)(three)
            if is_lost:
                await asyncio.sleep(removals.WAIT_S + 5)  # all brokers were down, so removals wait
            client = await three.made.connect(await coordinator(three))
            # The topic may have lost records too, so offset 70 could skip the records that replace them.
            assert await committed(client) == ({} if is_lost else {("t", 0): 70})
            for offset in (1, 2, 3):
                await commit_and_save(three, offset)
            assert (key in bucket.objects, caplog.text.count(key)) == (is_lost, is_lost)
            await fail_over(three)
            for offset in (4, 5):
                await commit_and_save(three, offset)
            assert (key in bucket.objects) == is_lost
            assert sum(key.endswith(".offsets") for key in bucket.objects) == 2 + is_lost

    notices = []
    monkeypatch.setattr(
        in_process,
        "Controller",
        lambda *args, **parts: Controller(*args, **parts | {"hooks": Hooks(notices.append)}),
    )
    monkeypatch.setattr(offset_snapshots, "COLLECT_EVERY", 1)
    run_on_virtual_time(scenario())
    assert any("offsets are not loaded from the bucket" in notice.message for notice in notices) == is_lost
