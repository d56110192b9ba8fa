"""Logs that fail to open at startup are retried, and checked for lost records once they open."""

import asyncio
from pathlib import Path
from uuid import UUID

import pytest
from tests.harness.log.support import append, make_batch
from tests.harness.replica.managers import manager_of, view_of
from tests.harness.replica.support import state_of
from tests.virtual.async_plugin import run_with
from tests.virtual.manual_clock import ManualClock

from strandline_broker.log.config import LogConfig
from strandline_broker.log.manager import LogManager
from strandline_broker.replica.opening import RETRY_FIRST_S, RETRY_MAX_S, UnopenedLogs
from strandline_broker.seams.local_disk import LocalDisk
from strandline_cluster.model import PartitionState, derive_topic_id
from strandline_protocol.errors import ErrorCode

pytestmark = run_with(asyncio.run)


KEY = (UUID(int=1), 0)
TOPIC_ID = derive_topic_id("u", "t")
FOLLOWED = state_of((0, 1), (1, 1), leader=1)
ALONE = state_of((0, 1), leader=0)
SEGMENT = f"{0:020}.log"


def test_attempts_come_later_and_later() -> None:
    logs, now = UnopenedLogs(), 100.0
    delays = []
    for attempt in range(9):
        assert not logs.waits(KEY, now)
        assert logs.any_due(now) is (attempt > 0)
        delays.append(logs.record_failure(KEY, f"reason {attempt}", now))
        assert logs.waits(KEY, now + delays[-1] - 0.1)
        assert not logs.any_due(now + delays[-1] - 0.1)
        now += delays[-1]
    assert delays == [min(RETRY_FIRST_S * 2**n, RETRY_MAX_S) for n in range(9)]
    assert logs.reason(KEY) == "reason 8"
    assert list(logs) == [KEY]
    logs.discard(KEY)
    logs.discard(KEY)
    assert KEY not in logs
    assert logs.record_failure(KEY, "anew", now) == RETRY_FIRST_S


class Start:
    """A broker's logs as one start finds them; the log of t-0 is broken, and can be mended."""

    def __init__(self, directory: Path, state: PartitionState = FOLLOWED) -> None:
        self.home = directory / "t-0"
        self.aside = directory.with_name("aside")
        disk = LocalDisk(directory)
        self._write(disk)
        self.home.rename(self.aside)
        self.home.write_text("not a directory")
        self.clock = ManualClock()
        self.logs = LogManager(disk, self.clock)
        self.logs.open()
        self.manager = manager_of(self.logs, view_of(state), clock=self.clock)

    def _write(self, disk: LocalDisk) -> None:
        logs = LogManager(disk, ManualClock())
        logs.open()
        log = logs.open_or_create("t", 0, TOPIC_ID, LogConfig())
        append(log, make_batch(3))
        log.sync()
        logs.checkpoints.capture({(TOPIC_ID, 0): 3}).write()

    def mend(self) -> None:
        self.home.unlink()
        self.aside.rename(self.home)


async def test_a_log_that_cannot_be_opened_is_tried_again(tmp_path: Path) -> None:
    start = Start(tmp_path / "data")
    await start.manager.reconcile()
    ((topic, index, reason),) = start.manager.table.unopened()
    assert (topic, index) == ("t", 0)
    assert "t-0" in reason
    assert start.manager.table.absence_error("t", 0).code is ErrorCode.KAFKA_STORAGE_ERROR
    start.clock.advance(RETRY_FIRST_S)
    await start.manager.open_unopened()
    start.mend()
    start.clock.advance(2 * RETRY_FIRST_S - 0.1)
    await start.manager.open_unopened()
    assert start.manager.table.find("t", 0) is None, "the second attempt failed, the third comes later"
    start.clock.advance(0.1)
    await start.manager.open_unopened()
    partition = start.manager.table.partition("t", 0)
    assert (partition.log.end_offset, partition.high_watermark) == (3, 3)
    assert partition.leader_id == 1
    assert list(start.manager.table.unopened()) == []
    assert start.logs.close()


async def test_a_stop_without_that_log_is_not_clean(tmp_path: Path) -> None:
    start = Start(tmp_path / "data")
    await start.manager.reconcile()
    assert not start.logs.close()


@pytest.mark.parametrize("state", [FOLLOWED, ALONE])
@pytest.mark.parametrize("at_once", [True, False], ids=["at once", "later"])
async def test_a_log_that_lost_records_while_unopened_is_not_served(
    tmp_path: Path, state: PartitionState, *, at_once: bool
) -> None:
    start = Start(tmp_path / "data", state)
    segment = start.aside / SEGMENT
    segment.write_bytes(segment.read_bytes()[:-1])
    if not at_once:
        await start.manager.reconcile()
        # What was durable is still known after others were written down.
        start.logs.checkpoints.capture().write()
    start.mend()
    start.clock.advance(RETRY_FIRST_S)
    await start.manager.reconcile()
    partition = start.manager.table.partition("t", 0)
    assert partition.leader_id == -1
    assert len(start.manager.old_logs.pending()) == 1


def test_checkpoints_remember_logs_that_are_not_open(tmp_path: Path) -> None:
    start = Start(tmp_path / "data")
    start.logs.checkpoints.capture().write()
    start.mend()
    segment = start.home / SEGMENT
    segment.write_bytes(segment.read_bytes()[:-1])
    again = LogManager(LocalDisk(tmp_path / "data"), ManualClock())
    again.open()
    assert list(again.catalog.losses()) == [("t", 0)]
