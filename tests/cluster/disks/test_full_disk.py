"""A broker with a full disk gives up leadership, does not delay producers, and recovers."""

import errno
from pathlib import Path

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC, Trio, trio
from tests.virtual.sim_disk import DEFAULT_CAPACITY_BYTES, SimDisk
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.server import log_failures, view_follower
from strandline_cluster.model import BrokerLease
from strandline_protocol.errors import ErrorCode

MIN_ISR_2 = {"min.insync.replicas": "2"}


def fill(disk: SimDisk) -> None:
    disk.capacity = 0


def free(disk: SimDisk) -> None:
    disk.capacity = DEFAULT_CAPACITY_BYTES


async def disks_in_sync(three: Trio) -> dict[int, SimDisk]:
    """Create the topic, wait until all replicas are in sync, and return the brokers' disks."""
    await three.made.create_topic(TOPIC, config=MIN_ISR_2, replicas=3)
    await three.in_sync(3)
    await until(lambda: len(three.log_ends()) == 3)
    return {broker_id: three.made.disk(broker_id) for broker_id in three.brokers}


def lease_of(three: Trio, seen_by: int, broker_id: int) -> BrokerLease:
    return three.brokers[seen_by].view.leases[broker_id]


async def test_a_leader_without_disk_space_is_succeeded_at_once_and_comes_back(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        disks = await disks_in_sync(three)
        full = (await three.in_sync(3)).config.broker_id
        assert await three.write(b"a") == [0]
        fill(disks[full])
        assert await three.write(b"b") == [ErrorCode.KAFKA_STORAGE_ERROR]
        await until(
            lambda: (
                (found := three.leader()) is not None
                and found.config.broker_id != full
                and len(three.isr()) == 2
            )
        )
        assert full not in three.isr()
        assert await three.write(b"c") == [0]
        # It cannot record who leads now, but it leads no more.
        deposed = three.partition(full)
        assert deposed is not None
        await until(lambda: not deposed.is_leader)
        assert not three.brokers[full].storage.health.writable
        assert not lease_of(three, (full + 1) % 3, full).writable

        free(disks[full])
        leader = await three.in_sync(3)
        assert leader.config.broker_id != full, "leaderships return when all is calm, and not before"
        await until(lambda: set(three.log_ends().values()) == {2})
        assert await three.read(leader) == [b"a", b"c"]
        assert lease_of(three, (full + 1) % 3, full).writable


def test_a_leader_that_cannot_sync_is_succeeded_at_once_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Nothing looks after failed logs but who hears that the disk is writable again.
    for module in (log_failures, view_follower):
        monkeypatch.setattr(module, "RETRY_INTERVAL_S", 3600.0)

    async def scenario() -> None:
        async with trio(tmp_path) as three:
            disks = await disks_in_sync(three)
            ill = (await three.in_sync(3)).config.broker_id
            disks[ill].fail_next("datasync", errno.EIO, times=1_000_000)
            assert await three.write(b"a") == [ErrorCode.KAFKA_STORAGE_ERROR]
            await until(
                lambda: (
                    (found := three.leader()) is not None
                    and found.config.broker_id != ill
                    and ill not in three.isr()
                )
            )
            assert await three.write(b"b") == [0]
            disks[ill].clear_faults()
            leader = await three.in_sync(3)
            await until(lambda: len(set(three.log_ends().values())) == 1)
            assert (await three.read(leader))[-1] == b"b"

    run_on_virtual_time(scenario())


async def test_producers_do_not_wait_for_a_follower_with_a_full_disk(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        disks = await disks_in_sync(three)
        leader = await three.in_sync(3)
        full = (leader.config.broker_id + 1) % 3
        fill(disks[full])
        assert await three.write(b"a", b"b") == [0, 0]
        assert three.leader() is leader
        assert full not in three.isr()
        free(disks[full])
        await three.in_sync(3)
        await until(lambda: set(three.log_ends().values()) == {2})


async def test_a_leader_with_a_full_disk_stays_if_no_replica_can_replace_it(tmp_path: Path) -> None:
    async with trio(tmp_path) as three:
        disks = await disks_in_sync(three)
        leader = await three.in_sync(3)
        full = leader.config.broker_id
        for other in {0, 1, 2} - {full}:
            await three.crash(other)
        fill(disks[full])
        assert await three.write(b"a", acks=1) == [ErrorCode.KAFKA_STORAGE_ERROR]
        await until(lambda: not leader.view.leases[full].writable)
        assert three.leader() is leader
        free(disks[full])
        await until(lambda: leader.view.leases[full].writable)
        assert await three.write(b"a", acks=1) == [0]
