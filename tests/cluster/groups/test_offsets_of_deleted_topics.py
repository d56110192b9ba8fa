"""A deleted topic's committed offsets are hidden until the topic is undeleted or purged."""

import asyncio
import contextlib

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import trio
from tests.harness.group.group_requests import ConsumerMember, commit_body, committed, coordinator, rows
from tests.harness.points.cluster import source
from tests.harness.txn.cluster import Producer, create, delete, request, undelete

from strandline_broker.group import displaced_offsets
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

DAY_MS = 86_400_000
NO_OFFSET = -1
any_retention = pytest.mark.parametrize("retention_time", [-1, DAY_MS])


@contextlib.asynccontextmanager
async def deleted_topic(directory, *, grace="30d", retention_time=-1):
    """Yield three brokers on which the topic `t` was deleted after the group `g` had committed offset 4."""
    async with trio(directory, offsets_retention_check_interval_ms="2000") as three:
        await create(three, "t", grace=grace)
        body = commit_body({0: 4}) | {"retention_time": retention_time}
        response = await request(three, await coordinator(three), ApiKey.OFFSET_COMMIT, 2, body)
        assert rows(response) == [(0, ErrorCode.NONE)]
        await delete(three, "t")
        yield three


async def fetch_offset(three):
    """Return the offset, which must be the same in a request for this topic and in one for all topics."""
    async with three.client(await coordinator(three)) as client:
        body = {"group_id": "g", "topics": [{"name": "t", "partition_indexes": [0]}]}
        offset = (await client.ask(ApiKey.OFFSET_FETCH, 7, body)).topics[0].partitions[0].committed_offset
        assert (await committed(client)).get(("t", 0), NO_OFFSET) == offset
    return offset


async def shard(three):
    return (await coordinator(three)).groups.shard("g")


async def restart_coordinator(three):
    broker_id = (await coordinator(three)).config.broker_id
    await three.stop(broker_id)
    await three.start(broker_id)


@any_retention
async def test_an_undelete_brings_the_offsets_back_after_a_failover(tmp_path, retention_time):
    async with deleted_topic(tmp_path, retention_time=retention_time) as three:
        assert await fetch_offset(three) == NO_OFFSET
        await restart_coordinator(three)
        assert await fetch_offset(three) == NO_OFFSET
        await undelete(three, "t")
        assert await fetch_offset(three) == 4


async def test_a_new_topic_of_the_name_neither_shows_nor_removes_the_offsets(tmp_path):
    async with deleted_topic(tmp_path) as three:
        (old_id,) = three.brokers[0].view.hidden_topics
        await create(three, "t")
        assert await fetch_offset(three) == NO_OFFSET
        assert (await shard(three)).positions("g") == {}
        assert not (await shard(three)).has_commits("g")

        await ConsumerMember("a").beat(await three.made.connect(await coordinator(three)))
        await asyncio.sleep(1)
        await three.write(b"x")
        await restart_coordinator(three)
        assert (await shard(three)).positions("g") == {"t": {0: 0}}, "the lag counts from the join offset"

        await delete(three, "t")
        await undelete(three, "t", old_id)
        assert await fetch_offset(three) == 4


async def test_the_offsets_do_not_expire_before_the_purge(tmp_path):
    async with deleted_topic(tmp_path) as three:
        three.made.machines.clock.jump_ms += 29 * DAY_MS
        await asyncio.sleep(5)
        assert (await shard(three)).offset_count == 1
        three.made.machines.clock.jump_ms += DAY_MS
        await until(lambda: all(broker.view.purged_ids for broker in three.brokers.values()))
        await asyncio.sleep(0.2)
        assert (await shard(three)).offset_count == 0


@pytest.mark.parametrize(("commits", "offset", "count"), [(True, 1, 1), (False, NO_OFFSET, 0)])
async def test_a_purge_spares_a_transaction_in_the_new_topic(tmp_path, commits, offset, count):
    async with deleted_topic(tmp_path, grace="8s") as three:
        await create(three, "t")
        producer, broker = await Producer(three).init(), await coordinator(three)
        await producer.commit_offset(broker, "g", "t", 1)
        assert not broker.view.purged_ids
        await until(lambda: broker.view.purged_ids)
        await producer.end(commit=commits)
        await asyncio.sleep(3)
        assert (await fetch_offset(three), (await shard(three)).offset_count) == (offset, count)


async def test_a_new_topic_does_not_inherit_an_offset_with_its_own_retention_time(tmp_path):
    async with deleted_topic(tmp_path, retention_time=DAY_MS) as three:
        await create(three, "t")
        await restart_coordinator(three)
        assert await fetch_offset(three) == NO_OFFSET


async def test_a_restore_keeps_the_offsets_hidden(tmp_path):
    async def inspect(broker, client):
        _, topics = broker.groups.shard("g").cut_offsets().take()
        _, value = topics["t"][0]
        assert (value.offset, value.topic_id in broker.view.hidden_topics) == (1, True)

    async with source(tmp_path) as cluster:
        await create(cluster.three, "t")
        await cluster.write("t", b"read", b"unread")
        await cluster.commit_offset("t", 1)
        await cluster.take_point()
        await delete(cluster.three, "t")
        await create(cluster.three, "t")
        await cluster.write("t", b"new")
        await cluster.take_point()
        restored = await cluster.restore(inspect=inspect)
        assert (restored.values("t"), restored.offsets) == ([b"new"], {})


async def commit(three, offset):
    response = await request(
        three,
        await coordinator(three),
        ApiKey.OFFSET_COMMIT,
        2,
        commit_body({0: offset}) | {"retention_time": -1},
    )
    assert rows(response) == [(0, ErrorCode.NONE)]


@pytest.mark.parametrize("way", ["commit", "transaction", "aborted transaction"])
@any_retention
async def test_the_offsets_of_both_topics_outlast_a_commit_in_the_new_one(tmp_path, way, retention_time):
    async with deleted_topic(tmp_path, retention_time=retention_time) as three:
        (old_id,) = three.brokers[0].view.hidden_topics
        await create(three, "t")
        new_id = three.brokers[0].view.topic_by_name("t").topic_id
        if way != "commit":
            producer = await Producer(three).init()
            await producer.commit_offset(await coordinator(three), "g", "t", 1)
            await producer.end(commit=way == "transaction")
            await asyncio.sleep(1)
        if way != "transaction":
            await commit(three, 1)
        await restart_coordinator(three)
        assert await fetch_offset(three) == 1
        for topic_id, offset in ((old_id, 4), (new_id, 1)):
            await delete(three, "t")
            await undelete(three, "t", topic_id)
            assert await fetch_offset(three) == offset
            assert (await shard(three)).offset_count == 2


async def test_a_displaced_offset_is_served_before_it_is_moved_back(tmp_path, monkeypatch):
    async with deleted_topic(tmp_path) as three:
        (old_id,) = three.brokers[0].view.hidden_topics
        await create(three, "t")
        await commit(three, 0)
        await delete(three, "t")
        with monkeypatch.context() as patch:
            patch.setattr(displaced_offsets, "bring_back", lambda *_: True)
            await undelete(three, "t", old_id)
            body = {"group_id": "g", "topics": [{"name": "t", "partition_indexes": [0]}]}
            response = await request(three, await coordinator(three), ApiKey.OFFSET_FETCH, 7, body)
            assert response.topics[0].partitions[0].committed_offset == 4
            await commit(three, 5)
        await asyncio.sleep(5)
        assert (await fetch_offset(three), (await shard(three)).offset_count) == (5, 2)


@pytest.mark.parametrize("grace", ["30d", "1s"])
async def test_a_new_coordinator_moves_a_displaced_offset_back_before_its_first_sweep(
    tmp_path, monkeypatch, grace
):
    async with trio(tmp_path) as three:
        await create(three, "t")
        await commit(three, 4)
        await delete(three, "t")
        (old_id,) = three.brokers[0].view.hidden_topics
        await create(three, "t", grace=grace)
        await commit(three, 0)
        await delete(three, "t")
        with monkeypatch.context() as patch:
            patch.setattr(displaced_offsets, "bring_back", lambda *_: True)
            await undelete(three, "t", old_id)
            await asyncio.sleep(5)
        await restart_coordinator(three)
        await asyncio.sleep(1)
        assert await fetch_offset(three) == 4
        assert (await shard(three)).offset_count == (2 if grace == "30d" else 1)


async def test_a_restore_lists_the_displaced_offset_of_a_topic_that_was_undeleted_after_the_point(tmp_path):
    async with source(tmp_path) as cluster:
        await create(cluster.three, "t")
        await cluster.write("t", b"read", b"unread")
        await cluster.commit_offset("t", 1)
        await cluster.take_point()
        await delete(cluster.three, "t")
        (old_id,) = cluster.three.brokers[0].view.hidden_topics
        await create(cluster.three, "t")
        await cluster.commit_offset("t", 0)
        await cluster.take_point()
        await delete(cluster.three, "t")
        await undelete(cluster.three, "t", old_id)
        await asyncio.sleep(5)
        assert (await cluster.restore()).offsets == {("t", 0): 1}


async def test_a_purge_removes_a_displaced_offset(tmp_path):
    async with deleted_topic(tmp_path, grace="8s") as three:
        await create(three, "t")
        await commit(three, 0)
        assert (await shard(three)).offset_count == 2
        await until(lambda: all(broker.view.purged_ids for broker in three.brokers.values()))
        await asyncio.sleep(3)
        assert (await fetch_offset(three), (await shard(three)).offset_count) == (0, 1)


async def test_a_restore_keeps_a_displaced_offset(tmp_path):
    async def inspect(broker, client):
        _, topics = broker.groups.shard("g").cut_offsets().take()
        (old_id,) = broker.view.hidden_topics
        assert {topic: offsets[0][1].offset for topic, offsets in topics.items()} == {
            "t": 0,
            f"t+{old_id.hex}": 1,
        }

    async with source(tmp_path) as cluster:
        await create(cluster.three, "t")
        await cluster.write("t", b"read", b"unread")
        await cluster.commit_offset("t", 1)
        await cluster.take_point()
        await delete(cluster.three, "t")
        await create(cluster.three, "t")
        await cluster.write("t", b"new")
        await cluster.commit_offset("t", 0)
        await cluster.take_point()
        assert (await cluster.restore(inspect=inspect)).offsets == {("t", 0): 0}
