"""Which failed logs are reopened, and which force the process to exit."""

import asyncio
import errno
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

import pytest
from tests.harness.log.support import NOW_MS, make_batch
from tests.harness.replica.managers import manager_of, view_of
from tests.harness.replica.support import state_of
from tests.virtual.async_plugin import run_with
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.manager import LogManager
from strandline_broker.replica.manager import ReplicaManager
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_broker.seams.disk import DiskError
from strandline_broker.server.log_failures import LogFailures
from strandline_cluster.model import PARTITION_SET, PartitionState

pytestmark = run_with(asyncio.run)


LED = state_of((0, 1), (1, 1), leader=0)
FOLLOWED = state_of((0, 1), (1, 1), leader=1)
ALONE = state_of((0, 1), leader=0)


def _manager(disk: SimDisk, flush: FlushMode, state: PartitionState) -> ReplicaManager:
    clock = ManualClock()
    logs = LogManager(disk, clock)
    logs.open()
    # A resumed leader does not wait for its followers.
    return manager_of(logs, view_of(state), incarnation="next", resumable_incarnation="i", flush=flush)


def _cut_last_byte(disk: SimDisk) -> None:
    segment = disk.open(f"t-0/{0:020}.log")
    segment.truncate(len(disk.read_bytes(f"t-0/{0:020}.log")) - 1)
    segment.close()


async def _with_records(manager: ReplicaManager, synced: int, unsynced: int) -> Partition:
    """Return the partition once its log holds so many records, with or without a sync."""
    await manager.reconcile()
    partition = manager.table.partition("t", 0)
    log = partition.log
    log.stage(memoryview(make_batch(synced)), 1, NOW_MS)
    log.write_staged()
    log.sync()
    if unsynced:
        log.stage(memoryview(make_batch(unsynced)), 1, NOW_MS)
        log.write_staged()
    assert (log.synced_end, log.end_offset) == (synced, synced + unsynced)
    return partition


@pytest.mark.parametrize(
    ("flush", "state", "unsynced", "kept"),
    [
        (FlushMode.REPLICATED, FOLLOWED, 2, False),
        (FlushMode.REPLICATED, LED, 2, False),
        (FlushMode.REPLICATED, FOLLOWED, 0, True),
        (FlushMode.REPLICATED, ALONE, 2, True),
        (FlushMode.FSYNC, FOLLOWED, 2, True),
        (FlushMode.FSYNC, LED, 2, True),
    ],
)
async def test_a_failed_log_is_reopened_unless_it_lost_acknowledged_records(
    flush: FlushMode, state: PartitionState, unsynced: int, *, kept: bool
) -> None:
    manager = _manager(SimDisk(), flush, state)
    partition = await _with_records(manager, 3, unsynced)
    partition.log.fail("test")
    assert manager.has_lost(partition) is not kept
    assert await manager.revive(partition, NOW_MS) is kept
    assert bool(partition.log.failed) is not kept
    if kept:
        assert partition.log.end_offset == 3
        return
    # Not even an election brings it back.
    await manager.reconcile()
    assert not partition.is_leader
    assert await manager.revive(partition, NOW_MS) is False


async def test_the_high_watermark_of_a_sole_replica_returns_to_its_reopened_log_end() -> None:
    manager = _manager(SimDisk(), FlushMode.REPLICATED, ALONE)
    partition = await _with_records(manager, 3, 2)
    partition.advance_high_watermark()
    assert partition.high_watermark == 5
    partition.log.fail("test")
    assert await manager.revive(partition, NOW_MS)
    assert (partition.high_watermark, partition.log.end_offset) == (3, 3)


async def test_a_synced_log_that_ends_lower_when_it_is_reopened_counts_as_lost() -> None:
    disk = SimDisk()
    manager = _manager(disk, FlushMode.FSYNC, FOLLOWED)
    partition = await _with_records(manager, 3, 0)
    partition.log.fail("test")
    _cut_last_byte(disk)
    assert await manager.revive(partition, NOW_MS) is False
    assert "below 3" in partition.log.failed


async def test_the_acknowledged_offset_is_remembered_across_failed_reopens() -> None:
    disk = SimDisk()
    manager = _manager(disk, FlushMode.FSYNC, FOLLOWED)
    partition = await _with_records(manager, 3, 0)
    partition.log.fail("test")
    _cut_last_byte(disk)
    for operation in ("truncate", "datasync"):
        disk.fail_next(operation, errno.EIO, times=100)
    assert await manager.revive(partition, NOW_MS) is True
    assert partition.log.failed
    disk.clear_faults()
    assert await manager.revive(partition, NOW_MS) is False


def _failures(renew: Callable[[], Awaitable[object]]) -> tuple[ReplicaManager, LogFailures, list[str]]:
    def nothing() -> None:
        pass

    ends: list[str] = []
    manager = _manager(SimDisk(), FlushMode.REPLICATED, FOLLOWED)
    return (
        manager,
        LogFailures(
            manager,
            before_retry=nothing,
            after_retry=nothing,
            renew_generation=renew,
            stop_process=ends.append,
            clock=ManualClock(),
        ),
        ends,
    )


def test_the_process_ends_once_and_only_after_the_generation_is_on_disk() -> None:
    renewals: list[str] = []

    async def renew() -> None:
        renewals.append("tried")
        if len(renewals) == 1:
            raise DiskError(5, "Input/output error")

    async def main() -> None:
        manager, failures, ends = _failures(renew)
        partition = await _with_records(manager, 1, 1)
        partition.log.fail("test")
        await failures.retry()
        assert (len(renewals), ends) == (1, [])
        await asyncio.gather(failures.retry(), failures.retry())
        assert len(renewals) == 2
        assert [reason.startswith("the log of t-0 failed and lost records") for reason in ends] == [True]

    asyncio.run(main())


def test_a_stop_records_what_was_not_yet_recorded() -> None:
    renewals: list[str] = []

    async def renew() -> None:
        renewals.append("renewed")

    async def main() -> None:
        manager, failures, ends = _failures(renew)
        partition = await _with_records(manager, 1, 1)
        await failures.before_stop()
        assert renewals == [], "nothing failed"
        partition.log.fail("test")
        await failures.before_stop()
        await failures.before_stop()
        assert (len(renewals), ends) == (1, [])

    asyncio.run(main())


async def test_a_leader_that_stops_before_stepping_down_cannot_resume() -> None:
    manager = _manager(SimDisk(), FlushMode.FSYNC, LED)
    partition = await _with_records(manager, 3, 2)
    before = manager.may_be_resumed
    partition.log.fail("test")
    assert await manager.revive(partition, NOW_MS)
    assert not partition.is_leader
    stepping_down = manager.may_be_resumed
    view: Any = manager._view
    (part,) = view.partition_sets()
    elected = replace(LED, leader=1, leader_epoch=LED.leader_epoch + 1, partition_epoch=1)
    view.replace(PARTITION_SET, [replace(part, partitions=(elected,)).to_object()])
    await manager.reconcile()
    # Its next life would otherwise lead on in the epoch in which its log was cut.
    assert (before, stepping_down, manager.may_be_resumed) == (True, False, True)
