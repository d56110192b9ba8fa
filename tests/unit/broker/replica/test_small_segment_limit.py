"""Which segments a broker offloads when it has too many small ones, or too few inodes."""

import pytest
from tests.harness.replica.tiered_support import NOW_MS, LoopClock, append, led
from tests.virtual.virtual_time import virtually

from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping import retention, small_segments
from strandline_broker.log.housekeeping.retention import LocalRetention
from strandline_broker.log.log import Log
from strandline_broker.server.inodes import free_inodes_for_start
from strandline_protocol.fetch_tags import NO_GUARD


def add_segments(partition, count):
    log = partition.log
    for _ in range(count):
        append(partition, log.end_offset // 3, 1)
        log.roll(NOW_MS)
    log.tier.raise_tiered_through(log.end_offset)


def quiet(count, **config):
    """Return a partition with this many small segments of three records, all of which are released."""
    partition = led(0)
    partition.start_tiering()
    partition.log.config = LogConfig(retention_ms=-1, **config)
    add_segments(partition, count)
    return partition


class Broker:
    def __init__(self, *partitions):
        self.logs = [partition.log for partition in partitions]
        self.retention = LocalRetention(
            self.logs,
            clock=LoopClock(),
            high_watermark_of=lambda log: log.end_offset,
            request_check=lambda log, offset: None,
        )
        self._limit = small_segments.SmallSegmentLimit(self.logs, lambda log, offset: None)

    async def check(self, times=5):
        """Apply the limit, and return the number of sealed segments of each log."""
        for _ in range(times):
            await self._limit.check()
            await self.retention.check_logs()
        return [len(log.segments) - 1 for log in self.logs]


@pytest.mark.parametrize(
    ("limit", "expected"),
    [
        (220, [40, 80, 100]),
        (219, [40, 48, 100]),
        (164, [32, 32, 100]),
        (132, [32, 32, 68]),
        (0, [32, 32, 32]),
    ],
)
def test_the_largest_surplus_goes_first_and_a_local_retention_last(monkeypatch, limit, expected):
    monkeypatch.setattr(small_segments, "MAX_SMALL_SEGMENTS", limit)

    async def test():
        assert (
            await Broker(quiet(40), quiet(80), quiet(100, local_retention_bytes=1 << 30)).check() == expected
        )

    virtually(test)


def test_large_unreleased_unchecked_and_held_segments_stay(monkeypatch):
    monkeypatch.setattr(small_segments, "MAX_SMALL_SEGMENTS", 0)

    async def test():
        broker = Broker(quiet(50, segment_bytes=1000), quiet(50), quiet(50), quiet(50))
        _, unreleased, unchecked, held = broker.logs
        unreleased.tier.tiered_through = 3
        unchecked.boundaries.set_guard(NO_GUARD._replace(checked_through=6))
        held.boundaries.set_guard(NO_GUARD._replace(ranges=((9, 12),)))
        assert await broker.check() == [50, 49, 48, 47]

    virtually(test)


def test_old_segments_leave_gradually_but_faster_than_new_ones_arrive(monkeypatch):
    monkeypatch.setattr(small_segments, "MAX_SMALL_SEGMENTS", 0)

    async def test():
        partition = quiet(120)
        broker = Broker(partition)
        assert await broker.check(times=1) == [88]
        add_segments(partition, 50)
        assert await broker.check(times=1) == [56]

    virtually(test)


def test_a_deletion_needs_no_free_inode_and_takes_the_snapshots_along():
    async def test():
        broker = Broker(quiet(10))
        (log,) = broker.logs
        log.disk.max_inodes = 1000
        log.disk.max_inodes = log.disk.inodes().used
        assert await broker.retention.free_inodes(1000, is_exhausted=True) == 40
        assert [name for name in log.disk.listdir(log.directory) if name.endswith(".snapshot")] == [
            f"{30:020d}.snapshot"
        ]

    virtually(test)


@pytest.mark.parametrize("is_at_start", [False, True])
def test_the_producers_of_offloaded_batches_survive_a_shortage_of_inodes(is_at_start):
    log = quiet(1).log
    for _ in range(6):
        marker = {"producer_id": 8, "producer_epoch": 0, "coordinator_epoch": 0, "transaction_version": 1}
        log.stage_marker(1, NOW_MS, committed=True, **marker)
        log.write_staged()
        log.roll(NOW_MS)
    retention.delete_oldest(log, 2)
    log.close()
    if is_at_start:
        log.disk.max_inodes = 50
        free_inodes_for_start(log.disk)
    else:
        log.snapshots.remove_expendable(log.start_offset)
    # All snapshots are above this high watermark and follow a marker, so the load prefers the oldest one.
    opened = Log.open(log.disk, log.directory, log.config, now_ms=NOW_MS, clean=True, high_watermark=0)
    assert list(opened.snapshots) == [4, 8, 9]
    assert {producer.producer_id for producer in opened.producers} == {7, 8}


def test_segments_that_must_stay_together_keep_their_indexes(monkeypatch):
    monkeypatch.setattr(retention, "_without_splitting_removals", lambda log, count: 2)

    async def test():
        broker = Broker(quiet(10))
        (log,) = broker.logs
        assert await broker.retention.free_inodes(1000, is_exhausted=True) == 8
        assert sum(name.endswith(".timeindex") for name in log.disk.listdir(log.directory)) == 8

    virtually(test)


def test_a_week_of_deadlines_leaves_only_the_allowance(monkeypatch):
    monkeypatch.setattr(small_segments, "MAX_SMALL_SEGMENTS", 0)

    async def test():
        partition = quiet(32, message_timestamp_after_max_ms=1 << 40)
        broker = Broker(partition)
        for _ in range(2100):
            add_segments(partition, 1)
            assert await broker.check(times=1) == [32]
        assert len(list(partition.log.disk.files())) < 4 * 32 + 10

    virtually(test)
