"""Share consumers on replicated logs: failover, truncation, transactions, compaction and tiered storage."""

import asyncio

import pytest
from tests.harness.brokers.damage import flip_in, repairs
from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import FETCH_V, fetch, row
from tests.harness.brokers.trio import TOPIC, states, trio
from tests.harness.share.share_client import ACCEPT, RECORD_LIMIT, RELEASE, Ack, acquired, delivered
from tests.harness.share.share_queue import Queue
from tests.harness.tiered import tiered_trio
from tests.harness.tiered.compacted_trio import table
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.manual_clock import ManualClock
from tests.virtual.memory_store import MemoryStore

from strandline_broker.problems import Kind
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import iter_batches
from strandline_protocol.errors import ErrorCode

UNCLEAN = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
TIERING = {"log_retention_check_interval_ms": "1000"}


async def at_leader(three, start_offset=None, **config):
    await until(lambda: three.leader() is not None)
    q = Queue(three.made, three.leader())
    if start_offset is not None:
        await q.initialize(start_offset)
    if config:
        await q.configure(**config)
    return q


async def test_a_damaged_batch_is_delivered_only_after_its_repair(tmp_path):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=3)
        await three.in_sync(3)
        q = await at_leader(three, 0)
        await q.produce(1)
        await q.produce(1, value=b"<job>")
        flip_in(three, q.broker.config.broker_id, b"<job>")
        worker = await q.worker()
        assert acquired(await worker.fetch()) == [(0, 0, 1)]
        assert acquired(await worker.fetch()) == []
        await asyncio.sleep(3)
        assert repairs(q.broker)
        assert acquired(await worker.fetch()) == [(1, 1, 1)]


async def test_the_next_leader_continues_from_the_stored_state(tmp_path):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=3)
        await three.in_sync(3)
        q = await at_leader(three, 0)
        await q.produce(4)
        a = await q.worker()
        assert acquired(await a.fetch()) == [(0, 3, 1)]
        assert await a.acknowledge(Ack(1, 2, [ACCEPT, RELEASE])) is ErrorCode.NONE
        assert acquired(await a.fetch()) == [(2, 2, 2)]
        waiting = await a.park()
        stopping = asyncio.create_task(three.stop(q.broker.config.broker_id))
        response = await waiting
        await stopping
        hint, leader_id = row(response).current_leader, three.leader().config.broker_id
        assert (row(response).error_code, hint.leader_id) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, leader_id)
        assert [node.node_id for node in response.node_endpoints] == [leader_id]
        b = await (await at_leader(three)).worker()
        assert acquired(await b.fetch()) == [(0, 0, 1), (2, 2, 2), (3, 3, 1)]


@pytest.mark.parametrize("new_records", [0, 2, 9])
async def test_records_that_take_the_offsets_of_lost_ones_are_delivered(tmp_path, new_records):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=2, config=UNCLEAN)
        leader = (await three.in_sync(2)).config.broker_id
        (follower,) = set(states(three)[0].replicas) - {leader}
        q = await at_leader(three, 0)
        await q.produce(2)
        await three.crash(follower)
        await three.in_sync(1)
        await q.produce(4, value=b"lost")
        a = await q.worker()
        assert acquired(await a.fetch()) == [(0, 5, 1)]
        assert await a.acknowledge(Ack(0, 3), Ack(5, 5)) is ErrorCode.NONE
        await three.crash(leader)
        await three.start(follower)
        await until(lambda: states(three)[0].leader == follower)
        await three.start(leader)
        await three.in_sync(2)
        q = await at_leader(three)
        await q.produce(*[1] * new_records, value=b"new")
        b = await q.worker()
        found = await b.drain()
        await q.produce(1, value=b"new")
        found += await b.drain()
        assert found == [(offset, b"new", 1) for offset in range(2, 3 + new_records)]
        assert await q.start_offset() == 3 + new_records


async def test_records_that_a_returning_leader_never_replicated_are_delivered(tmp_path):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=2, config=UNCLEAN)
        first = (await three.in_sync(2)).config.broker_id
        (second,) = set(states(three)[0].replicas) - {first}

        async def hand_over(old, new):
            await three.crash(old)
            await three.start(new)
            await until(lambda: three.leader() is three.brokers[new])
            return await at_leader(three)

        q = await at_leader(three, 0)
        await q.produce(2)
        await three.crash(second)
        await three.in_sync(1)
        await q.produce(2, value=b"first")
        q = await hand_over(first, second)
        await q.produce(4, value=b"second")
        assert len(await (await q.worker()).drain()) == 6
        q = await hand_over(second, first)
        assert await (await q.worker()).drain() == [(2, b"first", 1), (3, b"first", 1)]


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
@pytest.mark.parametrize("is_tiered", [False, True])
async def test_markers_are_never_delivered_and_aborted_records_only_if_uncommitted(
    tmp_path, isolation, is_tiered
):
    config = tiered_trio.CONFIG if is_tiered else {}
    async with table(tmp_path, MemoryStore(), config) as t:
        for value, producer_id in ((b"aborted", 1), (b"committed", 2), (b"plain", None), (b"aborted", 1)):
            await t.put(b"k", value, producer_id=producer_id)
        await t.end_transaction(1, committed=False)
        await t.put(b"k", b"second", producer_id=1)
        await t.end_transaction(2, committed=True)
        await t.end_transaction(1, committed=True)
        if is_tiered:
            await t.upload()
        await t.put(b"k", b"open", producer_id=3)
        await until(lambda: t.leader.log.start_offset == (8 if is_tiered else 0))
        q = await at_leader(t.three, 0, isolation_level=isolation)
        a = await q.worker()
        first = await a.fetch(max_wait=2000, max_records=2)
        sent = [header.base_offset for _, header in iter_batches(row(first).records)]
        assert await a.acknowledge(Ack(sent[0], sent[1])) is ErrorCode.NONE
        offsets = sent + [delivery.offset for delivery in await a.drain()]
        waiting = await a.park()
        await t.end_transaction(3, committed=True)
        if isolation == "read_committed":
            assert offsets == [1, 2, 5]
            assert delivered(await asyncio.wait_for(waiting, 1)) == [(8, b"open", 1)]
            assert await a.acknowledge(Ack(8, 8)) is ErrorCode.NONE
        else:
            assert (offsets, acquired(await waiting)) == ([0, 1, 2, 3, 5, 8], [])
        assert await q.start_offset() == 10


async def test_compaction_gaps_and_empty_batches_do_not_stall_the_start_offset(tmp_path):
    async with table(tmp_path, MemoryStore()) as t:
        await t.put(b"a", b"old")
        await t.put(b"b", b"old")
        q = await at_leader(t.three, 0)
        a = await q.worker()
        assert acquired(await a.fetch()) == [(0, 1, 1)]
        assert await a.acknowledge(Ack(0, 1, RELEASE)) is ErrorCode.NONE
        await t.put_batch(b"a", b"c", b"b")
        await t.put(b"c", b"new")
        await t.clean()
        found = await a.drain(max_records=2, share_acquire_mode=RECORD_LIMIT)
        assert [(d.offset, d.delivery_count) for d in found] == [(2, 1), (4, 1), (5, 1), (8, 1)]
        assert await q.start_offset() == t.leader.high_watermark


@pytest.mark.parametrize(("strategy", "first"), [("earliest", 0), ("by_duration", 17), ("latest", 60)])
async def test_a_new_group_starts_by_its_strategy_and_reads_through_both_tiers(tmp_path, strategy, first):
    async with trio(tmp_path, bucket=MemoryStore(), **TIERING) as three:
        await tiered_trio.started(three)
        await tiered_trio.write(three, 0, 60)
        leader = await tiered_trio.tiered(three, 40)
        now_ms = tiered_trio.FIRST_MS + 17 + 90_500
        leader.open_share_delivery().env.clock = ManualClock(wall_ms=now_ms)
        q = await at_leader(three, -1, auto_offset_reset=strategy.replace("tion", "tion:PT1M30.5S"))
        a, reads = await q.worker(), leader.handlers.fetch.remote_reads
        found = await a.drain(max_records=3)
        assert [delivery.value for delivery in found] == tiered_trio.texts(first, 60)
        assert reads.reads <= 6, "one read from the bucket serves several fetches"
        assert await q.start_offset() == 60


async def test_a_bucket_outage_is_reported_and_skips_nothing(tmp_path):
    bucket = FaultyStore(MemoryStore())
    async with trio(tmp_path, bucket=bucket, **TIERING) as three:
        await tiered_trio.started(three)
        await tiered_trio.write(three, 0, 30)
        await tiered_trio.tiered(three, 20)
        a = await (await at_leader(three, 0)).worker()
        bucket.plan = tiered_trio.Away()
        responses = [await a.fetch(max_wait=8000) for _ in range(12)]
        assert not any(map(acquired, responses))
        assert row(responses[-1]).error_code is ErrorCode.KAFKA_STORAGE_ERROR
        bucket.plan = None
        assert [delivery.value for delivery in await a.drain()] == tiered_trio.texts(0, 30)


@pytest.mark.parametrize(
    ("strategy", "outcome"),
    [("earliest", "restored"), ("earliest", "deleted"), ("by_duration:P36500D", "restored")],
)
async def test_a_group_waits_for_a_missing_object_and_reports_it(tmp_path, strategy, outcome):
    bucket = MemoryStore()
    async with trio(tmp_path, bucket=bucket, tiering_scrub_interval_ms="2000", **TIERING) as three:
        await tiered_trio.started(three)
        await tiered_trio.write(three, 0, 60)
        leader = await tiered_trio.tiered(three, 40)
        partition = leader.partition(TOPIC, 0)
        remote = partition.tier.remote
        key = remote._segment_ref(await remote._entry(0)).key
        backup = bucket.objects[key]
        await bucket.delete([key])
        async with three.client(leader) as client:  # a failed read starts the search for missing objects
            await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 0}, max_wait_ms=500))
        await until(lambda: partition.earliest_offset > 0)
        first = partition.earliest_offset if outcome == "deleted" else 0

        def blocked():
            return [
                problem.cause for problem in leader.problems if problem.kind is Kind.SHARE_PARTITION_BLOCKED
            ]

        a = await (await at_leader(three, -1, auto_offset_reset=strategy)).worker()
        responses = [await a.fetch(max_wait=1000) for _ in range(4)]
        assert not any(map(acquired, responses))
        assert row(responses[-1]).error_code in (
            ErrorCode.KAFKA_STORAGE_ERROR,
            ErrorCode.OFFSET_NOT_AVAILABLE,
        )
        assert blocked()[0].startswith("share group 'g' waits for records that cannot be read")
        if outcome == "deleted":
            await partition.delete_records(first)
        else:
            bucket.objects[key] = backup
        await until(lambda: partition.earliest_offset == partition.log_start_offset == first)
        assert [delivery.value for delivery in await a.drain()] == tiered_trio.texts(first, 60)
        assert not blocked()
