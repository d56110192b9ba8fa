"""Flipped bits on the volumes of three brokers are repaired from a good copy, or else reported as a loss."""

import asyncio
import errno
import random
import re
from uuid import UUID

import pytest
from tests.harness.brokers.damage import damage_reports, files, flip_in, losses, repairs, segment_with
from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce, row
from tests.harness.brokers.trio import TOPIC, states, trio
from tests.harness.log.support import make_batch
from tests.harness.tiered.tiered_trio import Away, read_all, texts, tier, write
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore

from strandline_broker.log.state.checksums import is_intact
from strandline_broker.log.state.small_files import SMALL_FILES
from strandline_broker.problems import Tier
from strandline_broker.replica import former_copies
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import HEADER_SIZE, Record, build_batch
from strandline_protocol.errors import ErrorCode

CONFIG = {"internal.segment.bytes": "4000", "index.interval.bytes": "500", "retention.ms": "-1"}
THREE_PER_SEGMENT = {"internal.segment.bytes": "1200", "retention.ms": "-1"}
RECORDS = 30


def record(number):
    return texts(number, number + 1)[0][:14]


async def filled(three, replicas=3, **config):
    await three.made.create_topic(TOPIC, replicas=replicas, config=CONFIG | config)
    leader = await three.in_sync(replicas)
    await write(three, 0, RECORDS)
    await asyncio.sleep(0.1)  # followers learn the high watermark
    return leader


async def scrub(three):
    """Scrub all volumes, and wait for the repairs."""
    for broker in three.brokers.values():
        await broker.scrub.scrub()
    await until(lambda: not any(log.damage for broker in three.brokers.values() for log in broker.logs))
    await asyncio.sleep(0.1)


async def assert_all_read_back(three):
    for broker_id in states(three)[0].replicas:
        assert await read_all(three, three.brokers[broker_id]) == texts(0, RECORDS)
        assert not damage_reports(three.brokers[broker_id])
    assert not losses(three)


# -- every kind of file ------------------------------------------------------------------------------------------------

KINDS = {
    "meta.json",
    "cluster-state.json",
    "isr-attempts.json",
    "given-up.json",
    "recovery-point-offset-checkpoint",
    "log-start-offset-checkpoint",
    "replication-offset-checkpoint",
    "cleaner-offset-checkpoint",
    ".log",
    ".index",
    ".timeindex",
    ".txnindex",
    ".snapshot",
    *(file.name for file in SMALL_FILES),
}
AFTER_CLEAN_STOP = {"clean-stop.json", ".kafka_cleanshutdown"}
WITH_OWN_CHECKSUM = {"cluster-state.json", ".snapshot"}
"""These files are dropped if they are damaged, because their content can be derived again."""
LOG_START = 3


def kind_of(path):
    return re.sub(r"^\d{20}", "", path.rpartition("/")[2])


async def with_every_kind_of_file(three):
    """Write a tiered topic with an aborted transaction and deleted records. Return all files of broker 0."""
    await filled(three)
    partition = three.leader().replicas.find(TOPIC, 0)
    log, epoch, now_ms = partition.log, partition.leader_epoch, three.made.machines.clock.now_ms()
    aborted = make_batch(producer=(7, 0, 0), transactional=True)
    log.stage(memoryview(aborted), epoch, now_ms, None, partition.verify(7, 0, 0))
    log.stage_marker(
        epoch,
        now_ms,
        producer_id=7,
        producer_epoch=0,
        coordinator_epoch=0,
        committed=False,
        transaction_version=1,
    )
    log.write_staged()
    await write(three, RECORDS + 2, RECORDS + 20)
    await partition.delete_records(LOG_START)
    await three.stop(0)
    disk = three.made.disk(0)
    disk.write_atomic("given-up.json", former_copies.encode({(UUID(int=1), 0): 4}))
    broker = await three.start(0)
    await three.in_sync(3)
    own = three.partition(0).log
    own.compaction.reset(LOG_START)
    broker.logs.checkpoints.note_cleaned(own, LOG_START, own.sync_round)
    await broker._base.disk_threads.run(
        lambda: broker.replication.keeper._persist(broker.replication.keeper._on_disk)
    )
    await asyncio.sleep(6)  # the checkpoints


async def visible_state(three, broker_id):
    """Return what consumers can learn from one replica."""
    partition = three.partition(broker_id)
    await until(lambda: partition.high_watermark == RECORDS + 20)
    log = partition.log
    return (
        await read_all(three, three.brokers[broker_id], LOG_START),
        [(entry.producer_id, entry.first_offset) for entry in log.aborted_transactions(RECORDS, RECORDS + 1)],
        [
            await log.offset_for_timestamp(1_700_000_000_000 + number, log.end_offset)
            for number in range(RECORDS)
        ],
        (partition.log_start_offset, log.start_offset, log.epochs.entries[0], log.compaction.offsets[:2]),
        three.brokers[broker_id].own_ref,
    )


@pytest.mark.parametrize("when", ["running", "stopped", "crashed"])
async def test_one_flipped_bit_in_any_file_changes_nothing_that_clients_see(tmp_path, when):
    rng = random.Random(when)
    async with trio(tmp_path, bucket=MemoryStore(), replica_fetch_wait_max_ms="5000") as three:
        await with_every_kind_of_file(three)
        expected = await visible_state(three, 0)
        assert expected[1] == [(7, RECORDS)]
        for kind in sorted(KINDS | AFTER_CLEAN_STOP if when == "stopped" else KINDS):
            if when != "running":
                await (three.stop(0) if when == "stopped" else three.crash(0))
            path, inode = rng.choice(
                [
                    (path, inode)
                    for path, inode in files(three, 0).items()
                    if kind_of(path) == kind and inode.data and not path.startswith("__")
                ]
            )
            before = bytes(inode.data)
            # The first batches are below the log start, and the last field of an aborted transaction is a hint.
            low, high = {".log": (len(before) // 2, len(before)), ".txnindex": (0, 26)}.get(
                kind, (0, len(before))
            )
            inode.flip(rng.randrange(low, high), 1 << rng.randrange(8))
            if when != "running":
                await three.start(0)
                await three.in_sync(3)
            await scrub(three)
            assert await visible_state(three, 0) == expected, path
            if when == "running" and kind not in WITH_OWN_CHECKSUM:
                repaired = bytes(files(three, 0)[path].data)
                assert (
                    is_intact(repaired) if kind in ("compaction-history", "meta.json") else repaired == before
                ), path
            assert not damage_reports(three.brokers[0]), path
        assert not losses(three)


# -- batches -----------------------------------------------------------------------------------------------------------


async def test_every_field_of_a_batch_is_repaired_without_an_election(tmp_path):
    async with trio(tmp_path) as three:
        leader = await filled(three)
        before = states(three)
        inode = segment_with(three, leader.config.broker_id, record(14))
        intact = bytes(inode.data)
        start = intact.rindex((14).to_bytes(8), 0, intact.index(record(14)))
        for position in range(start, start + HEADER_SIZE + 1):
            inode.flip(position, 1 << position % 8)
            await scrub(three)
            assert inode.data == inode.durable == intact, position - start
        assert repairs(leader)[-1].startswith("records 14 to 14 from broker")
        assert states(three) == before
        partition_id = (UUID(bytes=three.partition(0).topic_id), 0)

        def verified_copies():
            return {(partition, tier) for partition, tier, _ in leader.problems.verifications()}

        assert (partition_id, Tier.VOLUME) not in verified_copies()
        await scrub(three)
        assert (partition_id, Tier.VOLUME) in verified_copies()


@pytest.mark.parametrize("replicas", [2, 3])
@pytest.mark.parametrize("crashes", [False, True])
async def test_replicas_that_are_all_damaged_in_different_places_lose_nothing(tmp_path, replicas, crashes):
    async with trio(tmp_path) as three:
        await filled(three, replicas)
        members = states(three)[0].replicas
        for number, broker_id in enumerate(members):
            flip_in(three, broker_id, record(4 + number))
            flip_in(three, broker_id, record(RECORDS - 1 - number))
        if crashes:
            for broker_id in members:
                await three.crash(broker_id)
            await asyncio.gather(*(three.start(broker_id) for broker_id in members))
            await three.in_sync(replicas)
        await scrub(three)
        await assert_all_read_back(three)


@pytest.mark.parametrize(
    ("position", "source"), [(8, "its own records"), (15, "its own records"), (HEADER_SIZE, "broker")]
)
async def test_a_batch_that_contains_the_log_start_is_repaired(tmp_path, position, source):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=3, config=CONFIG)
        leader = await three.in_sync(3)
        async with three.client(leader) as client:
            for values in ((b"deleted", b"kept"), (b"next",)):
                await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: batch(*values)}))
        await leader.replicas.find(TOPIC, 0).delete_records(1)
        await until(lambda: all(three.partition(number).log.start_offset for number in three.brokers))
        inode = segment_with(three, leader.config.broker_id, b"kept")
        intact = bytes(inode.data)
        inode.flip(position)
        await scrub(three)
        assert inode.data == intact
        assert repairs(leader)[0].startswith(f"records 0 to 1 from {source}")


async def test_the_bucket_repairs_records_that_are_damaged_on_every_volume(tmp_path):
    async with trio(tmp_path, bucket=MemoryStore()) as three:
        leader = await filled(three)
        await until(lambda: tier(three, leader.config.broker_id).tiered_through > 5)
        for broker_id in three.brokers:
            flip_in(three, broker_id, record(4))
        await scrub(three)
        await assert_all_read_back(three)
        assert "from the bucket" in repairs(leader)[0]


async def test_records_without_a_good_copy_are_reported_and_never_served(tmp_path):
    async with trio(tmp_path) as three:
        leader = await filled(three)
        for broker_id in three.brokers:
            flip_in(three, broker_id, record(14))
        for broker in three.brokers.values():
            await broker.scrub.scrub()
        await until(lambda: losses(three))
        assert losses(three) == ["records 14 to 14"]
        assert "no good copy exists" in damage_reports(leader)[0]
        async with three.client(leader) as client:
            response = await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 14}))
        assert row(response).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        assert await read_all(three, leader, 15) == texts(15, RECORDS)

        await leader.replicas.find(TOPIC, 0).delete_records(15)
        await until(lambda: not any(map(damage_reports, three.brokers.values())))


async def test_nothing_is_reported_lost_while_a_replica_is_down(tmp_path):
    async with trio(tmp_path) as three:
        leader = await filled(three, 2)
        follower_id = states(three)[0].replicas[1]
        await three.stop(follower_id)
        flip_in(three, leader.config.broker_id, record(14))
        await leader.scrub.scrub()
        await asyncio.sleep(20)
        assert damage_reports(leader)
        await three.start(follower_id)
        await until(lambda: not damage_reports(leader))
        await assert_all_read_back(three)


async def test_nothing_is_reported_lost_while_a_replica_cannot_open_its_log(tmp_path):
    async with trio(tmp_path) as three:
        leader = await filled(three, 2)
        follower_id = states(three)[0].replicas[1]
        disk = three.made.disk(follower_id)
        await three.stop(follower_id)
        disk.fail_next("open", errno.EIO, path_part=f"{TOPIC}-0/0", times=1_000_000)
        await three.start(follower_id)
        flip_in(three, leader.config.broker_id, record(14))
        await leader.scrub.scrub()
        await asyncio.sleep(5)
        assert not losses(three)
        disk.clear_faults()
        await until(lambda: repairs(leader))
        assert await read_all(three, leader) == texts(0, RECORDS)


@pytest.mark.parametrize(
    ("replicas", "affected", "log_start"),
    [(1, 1, LOG_START), (3, 1, LOG_START), (3, 3, LOG_START), (3, 1, 0)],
)
async def test_removing_the_oldest_segment_file_loses_no_other_segment(
    tmp_path, replicas, affected, log_start
):
    async with trio(tmp_path) as three:
        await filled(three, replicas)
        await three.leader().replicas.find(TOPIC, 0).delete_records(log_start)
        broker_ids = states(three)[0].replicas[:affected]
        for broker_id in broker_ids:
            await three.stop(broker_id)
        for broker_id in broker_ids:
            paths = [path for path in files(three, broker_id) if re.match(rf"{TOPIC}-.*\.log", path)]
            three.made.disk(broker_id).remove(paths[0])
        await asyncio.gather(*map(three.start, broker_ids))
        if affected < replicas:
            await until(lambda: repairs(three.brokers[broker_ids[0]]))
            start = log_start
        else:
            await until(lambda: losses(three) or three.log_ends()[broker_ids[0]] < RECORDS)
            start = int(paths[1][-24:-4])
            assert losses(three) == [f"records {log_start} to {start - 1}"]
            await three.leader().replicas.find(TOPIC, 0).delete_records(start)
            await until(lambda: not any(map(damage_reports, three.brokers.values())))
        await three.in_sync(replicas)
        await until(lambda: three.partition(broker_ids[0]).high_watermark == RECORDS)
        assert await read_all(three, three.brokers[broker_ids[0]], start) == texts(start, RECORDS)


async def write_keyed(three, count):
    """Write records with distinct keys, and seal their last segment."""
    async with three.client(three.leader()) as client:
        for number, text in enumerate(texts(0, count)):
            data = build_batch([Record(-1, 1_700_000_000_000, b"%d" % number, text, ())])
            await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: data}))
    log = three.leader().replicas.find(TOPIC, 0).log
    log.roll(log.now_ms)
    log.sync_soon()


async def restart_without(three, base_offset, *, crashes=False):
    """Restart the leader without one of its segment files, and scrub its volume."""
    broker_id = three.leader().config.broker_id
    await asyncio.sleep(6 if crashes else 1)  # the recovery point, or the uploads
    await (three.crash(broker_id) if crashes else three.stop(broker_id))
    three.made.disk(broker_id).remove(f"{TOPIC}-0/{base_offset:020d}.log")
    broker = await three.start(broker_id)
    await until(lambda: three.partition(broker_id) is not None)
    await broker.scrub.scrub()
    return broker


@pytest.mark.parametrize(
    ("policy", "replicas", "crashes"), [("compact", 2, False), ("compact", 1, False), ("delete", 2, True)]
)
async def test_a_missing_segment_file_is_never_taken_for_a_gap(tmp_path, policy, replicas, crashes):
    async with trio(tmp_path, replica_fetch_wait_max_ms="2000") as three:
        config = {**THREE_PER_SEGMENT, "cleanup.policy": policy}
        await three.made.create_topic(TOPIC, replicas=replicas, config=config)
        await three.in_sync(replicas)
        await write_keyed(three, 6)
        broker = await restart_without(three, 3, crashes=crashes)
        if replicas == 1:
            await until(lambda: losses(three))
            assert losses(three) == ["records 3 to 5"]
            async with three.client(broker) as client:
                assert row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 3}))).error_code
            return
        await until(lambda: repairs(broker))
        await until(lambda: three.partition(broker.config.broker_id).high_watermark == 6)
        assert await read_all(three, broker) == texts(0, 6)


@pytest.mark.parametrize("replicas", [1, 2])
async def test_a_missing_segment_file_of_a_tiered_log_is_replaced_by_another_copy(tmp_path, replicas):
    store = FaultyStore(MemoryStore())
    async with trio(tmp_path, bucket=store, replica_fetch_wait_max_ms="2000") as three:
        await three.made.create_topic(TOPIC, replicas=replicas, config=THREE_PER_SEGMENT)
        await three.in_sync(replicas)
        # Either the follower or the bucket has the only other copy.
        store.plan = Away() if replicas > 1 else None
        await write_keyed(three, 6)
        broker = await restart_without(three, 0)
        await until(lambda: repairs(broker) and not damage_reports(broker))
        store.plan = None
        await until(lambda: tier(three, broker.config.broker_id).tiered_through >= 3)
        assert await read_all(three, three.leader()) == texts(0, 6)
        assert not losses(three)


@pytest.mark.parametrize(("was_tiered", "crashes"), [(True, False), (False, False), (False, True)])
async def test_a_missing_tier_log_start_deletes_no_offloaded_record(tmp_path, was_tiered, crashes):
    bucket = MemoryStore()
    async with trio(tmp_path, bucket=bucket if was_tiered else None) as three:
        config = {**THREE_PER_SEGMENT, "local.retention.bytes": "1"}
        await three.made.create_topic(TOPIC, config=config)
        broker_id = (await three.in_sync(1)).config.broker_id
        await write(three, 0, 7)
        if not was_tiered:
            await three.partition(broker_id).delete_records(6)
        await until(lambda: three.partition(broker_id).log.start_offset == 6)
        await asyncio.sleep(0.1)
        await (three.crash(broker_id) if crashes else three.stop(broker_id))
        if was_tiered:
            three.made.disk(broker_id).remove(f"{TOPIC}-0/tier-log-start")
        three.made.bucket = bucket
        broker = await three.start(broker_id)
        await write(three, 7, 10)
        await until(lambda: tier(three, broker_id).tiered_through == 9)
        start = 0 if was_tiered else 6
        assert three.partition(broker_id).log_start_offset == start
        assert await read_all(three, broker, start) == texts(start, 10)


@pytest.mark.parametrize("position", [7, 11, 15, HEADER_SIZE + 9], ids=["offset", "length", "epoch", "value"])
async def test_a_follower_that_is_sent_a_damaged_batch_makes_the_leader_repair_it(tmp_path, position):
    async with trio(tmp_path) as three:
        leader = await filled(three)
        behind = states(three)[0].replicas[2]
        await three.stop(behind)
        assert await three.write(b"the last one") == [0]
        inode = segment_with(three, leader.config.broker_id, b"the last one")
        inode.flip(len(inode.data) - len(batch(b"the last one")) + position, 0x20)
        # Otherwise the follower would get the intact bytes that the other follower was sent.
        leader.replicas.find(TOPIC, 0).log.active.forget_shared_read()
        await three.start(behind)
        await three.in_sync(3)
        assert repairs(leader)
        assert (await read_all(three, three.brokers[behind]))[-2:] == [*texts(29, 30), b"the last one"]


async def test_a_leader_steps_down_and_drops_a_damaged_batch_that_was_never_committed(tmp_path):
    async with trio(tmp_path) as three:
        leader = await filled(three)
        epoch = states(three)[0].leader_epoch
        log = leader.replicas.find(TOPIC, 0).log
        log.stage(memoryview(bytearray(batch(b"in flight"))), epoch, 1_700_000_000_000)
        log.write_staged()
        flip_in(three, leader.config.broker_id, b"in flight")
        await until(lambda: states(three)[0].leader_epoch > epoch and three.leader() is not None)
        await three.in_sync(3)
        assert await three.write(b"again") == [0]
        assert await read_all(three, three.leader()) == [*texts(0, RECORDS), b"again"]
        assert not losses(three)


@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
async def test_a_replica_whose_file_was_cut_short_copies_the_partition_again(tmp_path, role):
    async with trio(tmp_path) as three:
        await filled(three)
        broker_id = states(three)[0].replicas[role]
        await three.stop(broker_id)
        inode = segment_with(three, broker_id, record(4))
        inode.truncate(inode.data.index(record(4)))
        broker = await three.start(broker_id)
        await three.in_sync(3)
        if role == 0:
            for other in set(three.brokers) - {broker_id}:
                await three.stop(other)
                await three.start(other)
                await three.in_sync(3)
            assert three.leader() is broker
        await scrub(three)
        await until(lambda: three.partition(broker_id).high_watermark == RECORDS)
        await three.in_sync(3)
        await assert_all_read_back(three)
        assert "by copying the partition again" in repairs(broker)[-1]


async def test_a_damaged_batch_of_a_compacted_log_is_repaired_before_it_is_cleaned(tmp_path):
    async with trio(tmp_path, log_cleaner_backoff_ms="1000") as three:
        config = {
            "cleanup.policy": "compact",
            "min.cleanable.dirty.ratio": "0.01",
            "internal.segment.bytes": "1000",
        }
        await three.made.create_topic(TOPIC, replicas=3, config=config)
        leader = await three.in_sync(3)

        async def put(*keys):
            async with three.client(leader) as client:
                for key in keys:
                    data = build_batch([Record(-1, 1_700_000_000_000, key, key + b" value" + bytes(200), ())])
                    await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: data}))

        await put(b"a", b"kept", *[b"a"] * 8)
        await until(lambda: leader.cleaning.cleaner.metrics.cleanings)
        await asyncio.sleep(2)
        flip_in(three, leader.config.broker_id, b"kept value")
        await put(*[b"a"] * 8)
        await until(lambda: repairs(leader))
        assert segment_with(three, leader.config.broker_id, b"kept value")
        assert not leader.cleaning.cleaner.uncleanable


# -- logs of earlier versions ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("policy", ["compact", "delete"])
async def test_gaps_that_an_earlier_version_copied_without_a_history_are_not_damage(tmp_path, policy):
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=3, config={"cleanup.policy": policy})
        leader = await three.in_sync(3)
        epoch, (_, second, third) = states(three)[0].leader_epoch, states(three)[0].replicas
        await three.stop(third)
        for broker_id in (leader.config.broker_id, second):
            log = three.partition(broker_id).log
            for offset in (1, 2, 4, 9):
                records = [Record(offset, 1_700_000_000_000, b"%d" % offset, b"kept", ())]
                log.append_follower(memoryview(build_batch(records, base_offset=offset, leader_epoch=epoch)))
            log.sync_soon()
        await three.start(third)
        await three.in_sync(3)
        await until(lambda: set(three.log_ends().values()) == {10})
        await scrub(three)
        assert not any(broker.problems.incidents for broker in three.brokers.values())
        assert {three.partition(n).log.compaction.offsets.compacted_below for n in three.brokers} == {9}
