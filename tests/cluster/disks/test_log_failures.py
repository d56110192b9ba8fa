"""A log fails on a running broker, and the cluster stops relying on any records that it lost."""

import errno
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.harness.replica import transactional
from tests.virtual.sim_disk import SimDisk

from strandline_broker.replica.partition import Partition
from strandline_broker.server.broker import Broker
from strandline_broker.server.volume import CLEAN_STOP_FILE, load

LOST = (
    "the log of t-0 failed and lost records that other brokers rely on; this broker exits and will restart with a new log "
    "generation"
)
MIN_ISR_2 = {"min.insync.replicas": "2"}


async def restarted(three: Trio, broker_id: int) -> tuple[Broker, Partition, SimDisk]:
    """Start a broker again, and wait until all replicas are in sync."""
    broker = await three.start(broker_id)
    await three.in_sync(3)
    partition = three.partition(broker_id)
    assert partition is not None
    return broker, partition, three.made.disk(broker_id)


@pytest.mark.parametrize("role", ["follower", "leader"])
async def test_a_broker_that_lost_acknowledged_records_gets_a_new_generation(
    tmp_path: Path, role: str
) -> None:
    async with trio(tmp_path, flush="Replicated") as three:
        await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
        leader = (await three.in_sync(3)).config.broker_id
        victim = (leader + 1) % 3
        await three.stop(victim)
        await three.in_sync(2)
        broker, partition, disk = await restarted(three, victim)
        if role == "leader":
            for other in three.brokers.keys() - {victim}:
                await three.stop(other)
            await until(lambda: partition.is_leader)
            for other in {0, 1, 2} - {victim}:
                await three.start(other)
            await three.in_sync(3)
        assert await three.write(b"a", b"b", b"c") == [0, 0, 0]
        generation = broker.own_ref.generation
        await until(lambda: partition.log.end_offset == 3)

        disk.fail_next("datasync", errno.EIO, times=1_000_000)
        partition.log.sync_soon()
        await until(lambda: bool(partition.log.failed))
        await broker.log_failures.retry()
        assert three.made.lost == [], "what cannot be recorded must not be forgotten by a new start"
        disk.clear_faults()
        await broker.log_failures.retry()
        await until(lambda: bool(three.made.lost))
        assert three.made.lost == [LOST]
        recorded = load(disk)
        assert recorded is not None
        assert recorded.generation != generation
        # Until it ends it neither serves nor copies that partition, whoever is elected.
        assert partition.log.failed
        await three.stop(victim)
        await three.in_sync(2)
        assert await three.write(b"d") == [0]

        again = await three.start(victim)
        assert again.own_ref.generation == recorded.generation
        await three.in_sync(3)
        assert three.log_ends() == {0: 4, 1: 4, 2: 4}
        leading = three.leader()
        assert leading is not None
        assert await three.read(leading) == [b"a", b"b", b"c", b"d"]


async def test_a_failed_log_without_losses_keeps_its_generation(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
        victim = ((await three.in_sync(3)).config.broker_id + 1) % 3
        await three.stop(victim)
        await three.in_sync(2)
        broker, partition, disk = await restarted(three, victim)
        assert await three.write(b"a") == [0]
        await until(lambda: partition.log.synced_end == 1)
        generation = broker.own_ref.generation

        disk.fail_next("datasync", errno.EIO, times=1_000_000)
        assert await three.write(b"b", acks=1) == [0]
        await until(lambda: bool(partition.log.failed))
        disk.clear_faults()
        await broker.log_failures.retry()
        assert not partition.log.failed
        assert three.made.lost == []
        assert broker.own_ref.generation == generation
        await three.in_sync(3)
        await until(lambda: three.log_ends() == {0: 2, 1: 2, 2: 2})


async def test_a_leader_that_stops_before_stepping_down_does_not_resume_its_epoch(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
        stopped = (await three.in_sync(3)).config.broker_id
        partition = three.partition(stopped)
        assert partition is not None
        await three.stop((stopped + 1) % 3)
        assert three.made.disk((stopped + 1) % 3).exists(CLEAN_STOP_FILE)
        partition.unfit_epoch = 99  # its log failed while it led, and no later epoch has been heard of
        await three.stop(stopped)
        assert not three.made.disk(stopped).exists(CLEAN_STOP_FILE)


async def test_a_leader_whose_disk_does_not_come_back_is_succeeded(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
        leader = await three.in_sync(3)
        victim = leader.config.broker_id
        assert await three.write(b"a") == [0]
        partition = three.partition(victim)
        assert partition is not None
        disk = three.made.disk(victim)
        disk.fail_next("listdir", errno.EIO, path_part=partition.log.directory, times=1000)
        partition.log.fail("the test broke the disk")
        await leader.log_failures.retry()
        await until(lambda: (found := three.leader()) is not None and found is not leader)
        await until(lambda: len(three.isr()) == 2 and victim not in three.isr())
        assert await three.write(b"b") == [0]
        assert await three.read(await three.in_sync(2)) == [b"a", b"b"]
        assert partition.log.failed
        disk.clear_faults()
        await leader.log_failures.retry()
        await three.in_sync(3)


async def test_a_broker_that_cannot_open_a_log_leads_only_without_an_alternative(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
        await three.in_sync(3)
        assert await three.write(b"a") == [0]
        await until(lambda: set(three.log_ends().values()) == {1})
        # All stop while nobody moves leaderships: the ISR stays.
        await three.made.stop_controller()
        victim = (await three.in_sync(3)).config.broker_id
        for broker_id in list(three.brokers):
            await three.crash(broker_id, seen=False)
        three.made.disk(victim).remove_tree(f"{TOPIC}-0")
        three.made.disk(victim).write_atomic(f"{TOPIC}-0", b"not a directory")
        broker = await three.start(victim)
        await three.made.start_controller()
        view = broker.view
        await until(lambda: (state := view.partition(TOPIC, 0)) is not None and state.leader == victim)

        for other in {0, 1, 2} - {victim}:
            await three.start(other)
        await until(lambda: len(three.isr()) == 2 and victim not in three.isr())
        assert await three.write(b"b") == [0]
        assert await three.read(await three.in_sync(2)) == [b"a", b"b"]


async def test_a_reopened_follower_keeps_its_last_stable_offset(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        await three.made.create_topic(TOPIC, replicas=3)
        leader = three.partition((await three.in_sync(3)).config.broker_id)
        broker = three.brokers[(leader.leader_id + 1) % 3]
        await until(lambda: len(three.log_ends()) == 3)
        follower = broker.replicas.find(TOPIC, 0)
        transactional.write(leader, [b"a"], (7, 0, 0))
        transactional.end(leader, 7, 0, commit=True)
        leader.log.sync_soon()
        await until(lambda: follower.last_stable_offset == 2)
        follower.log.fail("a test")
        assert await broker.replica_manager.revive(follower, broker.clock.now_ms())
        assert follower.last_stable_offset == 2, "nothing would wake a fetch that waits at a lower offset"
