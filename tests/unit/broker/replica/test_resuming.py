"""A leader that resumes its epoch immediately counts the replicas that it may have added to the ISR before it stopped."""

import asyncio

import pytest
from tests.harness.log.support import append, make_batch
from tests.harness.replica.managers import TOPIC_ID, manager_of, view_of
from tests.harness.replica.support import state_of
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.manager import LogManager
from strandline_broker.replica.partition import Partition
from strandline_cluster.model import PartitionState

NOW_MS = 1_700_000_000_000
CONFIRMED = state_of((0, 1), partition_epoch=3, replicas=(0, 1))
GROWN = state_of((0, 1), (1, 1), partition_epoch=4, replicas=(0, 1))


async def _start(disk: SimDisk, **options: object) -> tuple[LogManager, Partition]:
    logs = LogManager(disk, ManualClock(wall_ms=NOW_MS))
    logs.open()
    manager = manager_of(logs, view_of(CONFIRMED), **options)
    await manager.reconcile()
    return logs, manager.table.partition("t", 0)


async def _resumed(attempts: list[PartitionState]) -> Partition:
    """Return the partition of a leader that was stopped cleanly before its only record was committed."""
    disk = SimDisk()
    logs, partition = await _start(disk)
    append(partition.log, make_batch(1), epoch=CONFIRMED.leader_epoch)
    assert logs.close()
    _, partition = await _start(
        disk,
        incarnation="new",
        resumable_incarnation=CONFIRMED.leader_incarnation,
        attempts={(TOPIC_ID, 0): attempts},
    )
    return partition


@pytest.mark.parametrize(
    ("attempts", "high_watermark"),
    [
        ([], 1),
        ([GROWN], 0),
        ([state_of((0, 1), (1, 1), partition_epoch=3, replicas=(0, 1))], 1),
        ([state_of((0, 1), (1, 1), epoch=0, partition_epoch=4, replicas=(0, 1))], 1),
    ],
    ids=["nobody else may be in sync", "one may", "one never was", "one was, in an earlier epoch"],
)
def test_the_high_watermark_waits_for_attempts_from_before_the_restart(
    attempts: list[PartitionState], high_watermark: int
) -> None:
    partition = asyncio.run(_resumed(attempts))
    assert partition.is_leader
    assert partition.high_watermark == high_watermark
