"""Which partitions are tiered."""

import asyncio
import threading
from pathlib import Path
from typing import Any

import pytest
from tests.harness.replica.managers import manager_of, view_of
from tests.harness.replica.support import state_of
from tests.virtual.async_plugin import run_with
from tests.virtual.manual_clock import ManualClock

from strandline_broker.log.manager import LogManager
from strandline_broker.replica.manager import ReplicaManager
from strandline_broker.replica.partition import FlushMode
from strandline_broker.seams.local_disk import LocalDisk

pytestmark = run_with(asyncio.run)


STATE = state_of((0, 1))


def _manager(
    path: Path,
    config: dict[str, str],
    *,
    has_bucket: bool,
    disk: LocalDisk | None = None,
    **options: Any,
) -> ReplicaManager:
    clock = ManualClock()
    logs = LogManager(disk or LocalDisk(path), clock)
    logs.open()
    view = view_of(STATE, config=config)
    return manager_of(logs, view, flush=FlushMode.REPLICATED, has_bucket=has_bucket, **options)


@pytest.mark.parametrize(
    ("config", "has_bucket", "tiered"),
    [
        ({}, True, True),
        ({"remote.storage.enable": "true"}, True, True),
        ({"remote.storage.enable": "false"}, True, False),
        ({"cleanup.policy": "compact"}, True, True),
        ({"cleanup.policy": "compact,delete"}, True, True),
        ({}, False, False),
    ],
)
async def test_unset_means_on_where_there_is_a_bucket(
    tmp_path: Path, config: dict[str, str], has_bucket: bool, tiered: bool
) -> None:
    manager = _manager(tmp_path, config, has_bucket=has_bucket)
    await manager.reconcile()
    assert (manager.table.partition("t", 0).tier is not None) is tiered


async def test_a_tiered_partition_stays_tiered(tmp_path: Path) -> None:
    first = _manager(tmp_path, {}, has_bucket=True)
    await first.reconcile()
    again = _manager(tmp_path, {"remote.storage.enable": "false"}, has_bucket=False)
    await again.reconcile()
    partition = again.table.partition("t", 0)
    assert partition.tier is not None
    partition.log.fail("broken by the test")
    assert await again.revive(partition, 0)
    assert partition.tier.log_start == 0


def test_new_tiered_logs_do_not_sync_on_the_event_loop(tmp_path: Path) -> None:
    synced_on_loop: list[bool] = []

    class Disk(LocalDisk):
        def sync_dir(self, path: str) -> None:
            synced_on_loop.append(threading.current_thread() is threading.main_thread())
            super().sync_dir(path)

    manager = _manager(tmp_path, {}, has_bucket=True, disk=Disk(tmp_path), run_blocking=asyncio.to_thread)
    synced_on_loop.clear()
    asyncio.run(manager.reconcile())
    assert manager.table.partition("t", 0).tier is not None
    assert synced_on_loop
    assert not any(synced_on_loop)
