"""The periodic tiering tasks of a broker: sealing by age, retention and scrubs."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from typing import Any, cast
from unittest.mock import PropertyMock
from uuid import UUID

import pytest
from tests.harness.log.batch_shapes import batch_at, raw_batch
from tests.harness.replica.managers import table_of
from tests.harness.replica.support import lead_alone
from tests.harness.replica.tiered_support import KEYS, NOW_MS, InlineThreads, LoopClock, Waiter, append, led
from tests.harness.tiered.bucket_objects import write_offsets
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_time import virtually

from strandline_broker.config.broker import load
from strandline_broker.log.config import LogConfig
from strandline_broker.log.housekeeping.retention import apply_retention
from strandline_broker.log.log import Log
from strandline_broker.log.segments.segment import Segment
from strandline_broker.replica.partition import Partition
from strandline_broker.replica.remote import RemoteCorrupt
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.tiering.bucket import Tiering
from strandline_broker.tiering.bucket_log import BucketLog
from strandline_protocol.produce import new_result
from strandline_tiered.formats.keys import OffsetsName, PartitionKeys, SegmentName
from strandline_tiered.formats.offsets_snapshot import CommittedOffset, OffsetsSnapshot, TopicPartition
from strandline_tiered.stores.counting_store import RequestCounts

OWN = ["broker_id=0", "data_dir=/d", "store=sqlite:/s"]


class World:
    """A broker that leads one partition, and a bucket."""

    def __init__(self, partition: Partition, *assignments: str, bucket: MemoryStore | None = None) -> None:
        self.partition = partition
        self.tier: PartitionTier = partition.start_tiering()
        self.bucket = bucket or MemoryStore()
        self.synced: list[Log] = []
        partition.log.request_sync = self.synced.append
        self.purged_ids = frozenset[UUID]()
        self.tiering = Tiering(
            load(None, [*OWN, *assignments], {}),
            self.bucket,
            counts=RequestCounts(),
            cluster_id=str(KEYS.cluster_id),
            incarnation="i",
            clock=LoopClock(),
            rng=random.Random(1),
            threads=InlineThreads(),
            purged_ids=lambda: self.purged_ids,
        )
        self.tiering.roles_changed(table_of(partition))
        self._task = asyncio.get_running_loop().create_task(self.tiering.run())

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)
        await self.tiering.close()

    def bases(self) -> list[int]:
        names = [KEYS.parse(key) for key in self.bucket.objects]
        return sorted(name.base_offset for name in names if isinstance(name, SegmentName))


def run(test: Callable[[], Coroutine[Any, Any, None]]) -> None:
    virtually(test)


def test_a_quiet_partition_is_uploaded_when_its_records_are_old_enough() -> None:
    async def test() -> None:
        world = World(led(), "tiering_max_unuploaded_age_ms=60000")
        log = world.partition.log
        await asyncio.sleep(59)
        base = log.active.base_offset
        assert log.active.size > 0
        assert world.tier.tiered_through == base
        await asyncio.sleep(3)
        assert world.tier.tiered_through == log.end_offset > base
        assert world.synced == [log]
        count = len(log.segments)
        await asyncio.sleep(600)
        assert len(log.segments) == count, "an empty segment is never sealed"
        await world.close()

    run(test)


def test_tiering_restarts_after_an_unexpected_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        partition = led()
        world = World(partition, "tiering_max_unuploaded_age_ms=60000")
        upload = world.tiering.uploader.upload

        async def fail(*arguments: Any) -> None:
            monkeypatch.setattr(world.tiering.uploader, "upload", upload)
            raise RuntimeError("a bug")

        monkeypatch.setattr(world.tiering.uploader, "upload", fail)
        await asyncio.sleep(5)
        assert world.tier.require_leading().renewal is not None, (
            "the next to write does so in an epoch of its own"
        )
        lead_alone(partition, 2)
        world.tiering.roles_changed(table_of(partition))
        await asyncio.sleep(120)
        assert world.tier.tiered_through == partition.log.end_offset
        assert world.tiering.failures >= 1
        await world.close()

    run(test)


def test_a_topic_that_is_not_copied_is_not_sealed_for_it() -> None:
    async def test() -> None:
        partition = led()
        partition.log.config = LogConfig(segment_bytes=1000, remote_log_copy_disable=True)
        world = World(partition, "tiering_max_unuploaded_age_ms=60000")
        await asyncio.sleep(300)
        assert partition.log.active.size > 0
        assert world.bases() == []
        await world.close()

    run(test)


def test_retention_deletes_by_size_and_by_age() -> None:
    async def test() -> None:
        partition = led()
        config = LogConfig(segment_bytes=1000, retention_bytes=partition.log.size_bytes // 2, retention_ms=-1)
        partition.log.config = config
        world = World(partition)
        await asyncio.sleep(60)
        start = partition.log_start_offset
        assert 50 <= start <= 70
        assert min(world.bases()) == start
        # The records are of the seconds behind NOW_MS: all are older than a minute by then.
        partition.log.config = LogConfig(segment_bytes=1000, retention_bytes=-1, retention_ms=60_000)
        await asyncio.sleep(600)
        assert partition.log_start_offset == partition.log.end_offset
        assert world.bases() == []
        await world.close()

    run(test)


@pytest.mark.parametrize("opt_out", [{"remote_storage_enable": False}, {"remote_log_copy_disable": True}])
def test_retention_continues_after_uploads_are_switched_off(opt_out: dict[str, Any]) -> None:
    async def test() -> None:
        world = World(led())
        partition, log = world.partition, world.partition.log
        await asyncio.sleep(10)
        uploaded_end = world.tier.tiered_through
        log.config = LogConfig(segment_bytes=1000, local_retention_bytes=1, **opt_out)
        append(partition, 40, 40)
        total_bytes = log.size_bytes
        for _ in range(3):
            await asyncio.sleep(10)
            apply_retention(log, LoopClock().now_ms(), log.end_offset)
        assert (partition.log_start_offset, log.start_offset) == (0, uploaded_end)

        log.config = LogConfig(retention_bytes=total_bytes // 4, **opt_out)
        await asyncio.sleep(10)
        assert 170 <= partition.log_start_offset <= 180
        assert world.bases() == []

        log.config = LogConfig(retention_ms=60_000, **opt_out)
        await asyncio.sleep(220)  # the record at offset n has the timestamp n seconds
        assert 195 <= partition.log_start_offset <= 210
        await asyncio.sleep(60)
        apply_retention(log, LoopClock().now_ms(), log.end_offset)
        assert log.size_bytes == 0
        await world.close()

    run(test)


def test_retention_waits_while_the_log_is_being_recovered(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        world = World(led())
        partition = world.partition
        await asyncio.sleep(10)
        partition.log.config = LogConfig(retention_bytes=0, remote_log_copy_disable=True)
        with monkeypatch.context() as unfinished:
            unfinished.setattr(Partition, "finish_alignment", lambda _: None)
            partition.await_alignment()
            await asyncio.sleep(30)
        assert partition.log_start_offset == 0
        partition.finish_alignment()
        await asyncio.sleep(10)
        assert partition.log_start_offset == partition.log.end_offset
        await world.close()

    run(test)


def test_an_unreadable_time_index_only_delays_retention(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        partition = led()
        partition.log.config = LogConfig(retention_ms=60_000, remote_log_copy_disable=True)
        world = World(partition)
        with monkeypatch.context() as unreadable:
            unreadable.setattr(Segment, "max_timestamp", PropertyMock(side_effect=OSError("I/O error")))
            await asyncio.sleep(300)
        assert (partition.log_start_offset, world.tier.require_leading().renewal) == (0, None)
        assert "retention cannot read a time index" in caplog.text
        await asyncio.sleep(20)
        assert partition.log_start_offset == partition.log.end_offset
        await world.close()

    run(test)


def test_retention_continues_when_a_lagging_high_watermark_has_caught_up() -> None:
    async def test() -> None:
        world = World(led(), "tiering_max_unuploaded_age_ms=60000")
        partition = world.partition
        await asyncio.sleep(300)
        partition.log.config = LogConfig(retention_ms=1)
        for high_watermark in (30, partition.log.end_offset):
            partition.high_watermark = high_watermark
            await asyncio.sleep(10)
            assert partition.log_start_offset == high_watermark
        await world.close()

    run(test)


@pytest.mark.parametrize("names_have_times", [True, False])
def test_objects_expire_by_their_records_if_headers_lack_times(
    monkeypatch: pytest.MonkeyPatch, *, names_have_times: bool
) -> None:
    if names_have_times:
        monkeypatch.delattr(BucketLog, "batches_of")  # no object needs to be read
    else:
        monkeypatch.setattr(SegmentName, "with_newest_ms", lambda name, _: name)
    old_ms = NOW_MS - 1_000_000
    segments = [
        [batch_at(old_ms)],
        [batch_at(old_ms, max_timestamp=old_ms), batch_at(NOW_MS - 100_000)],
        [raw_batch(b"noise", 1, old_ms, max_timestamp=-1)],
    ]

    async def test() -> None:
        partition = led(0)
        log = partition.log
        log.config = LogConfig(retention_ms=200_000)
        for batches in segments:
            for batch in batches:
                partition.stage(
                    cast("Any", Waiter()), new_result(0), memoryview(batch), NOW_MS, checked=log.config
                )
                partition.write_staged()
            log.roll(NOW_MS)
        world = World(partition)
        for log_start in (1, 3, 4):
            await asyncio.sleep(90)
            assert partition.log_start_offset == log_start
        await world.close()

    run(test)


@pytest.mark.parametrize("local_retention_ms", [-2, 1], ids=["repairable", "lost"])
def test_a_missing_object_without_a_time_does_not_stop_retention(
    monkeypatch: pytest.MonkeyPatch, local_retention_ms: int
) -> None:
    monkeypatch.setattr(SegmentName, "with_newest_ms", lambda name, _: name)

    async def test() -> None:
        world = World(led())
        log = world.partition.log
        log.config = LogConfig(retention_ms=200_000, local_retention_ms=local_retention_ms)
        for _ in range(3):
            await asyncio.sleep(30)
            apply_retention(log, LoopClock().now_ms(), log.end_offset)
        assert (log.start_offset > 0) == (local_retention_ms > 0)
        del world.bucket.objects[min(key for key in world.bucket.objects if key.endswith(".seg"))]
        uploaded_end = world.tier.tiered_through
        await asyncio.sleep(400)
        assert world.tier.log_start >= uploaded_end > 0
        await world.close()

    run(test)


def test_scrubs_come_by_the_clock() -> None:
    async def test() -> None:
        former = World(led())
        await asyncio.sleep(10)
        await former.close()
        stray = KEYS.key(SegmentName(0, 1, UUID(int=99)))
        former.bucket.objects[stray] = b"a late upload"
        partition = led()
        lead_alone(partition, 2)
        world = World(partition, "tiering_scrub_interval_ms=3600000", bucket=former.bucket)
        await asyncio.sleep(300)
        assert stray in world.bucket.objects
        await asyncio.sleep(3 * 3600)
        assert stray not in world.bucket.objects
        assert len(world.bases()) == len(set(world.bases())) > 0
        await world.close()

    run(test)


def test_the_newest_offsets_snapshot_is_loaded_or_an_error_is_raised() -> None:
    async def test() -> None:
        world = World(led())
        keys = PartitionKeys(KEYS.cluster_id, "o", UUID(int=8), 4)
        assert await world.tiering.newest_offsets(*keys[1:]) is None
        groups = {"g": {TopicPartition("t", 0): CommittedOffset(3, 1, "", 5)}}
        for sequence in (1, 2):
            snapshot = OffsetsSnapshot(4, OffsetsName(7, sequence), 9, groups)
            await write_offsets(world.bucket, keys, snapshot)
        found = await world.tiering.newest_offsets(*keys[1:])
        assert found is not None
        assert (found.name, found.groups) == (OffsetsName(7, 2), groups)
        world.bucket.objects[keys.key(OffsetsName(7, 3))] = b"damaged"
        with pytest.raises(RemoteCorrupt):
            await world.tiering.newest_offsets(*keys[1:])
        await world.close()

    virtually(test)


def test_the_last_written_epoch_is_forgotten_only_when_the_topic_is_purged() -> None:
    async def test() -> None:
        partition = led()
        world = World(partition)
        world.tiering.roles_changed(table_of())
        world.purged_ids = frozenset({UUID(int=999)})
        await asyncio.sleep(5)
        assert list(world.tiering._last_written_epoch) == [(KEYS.topic_id, 0)]
        world.purged_ids |= {KEYS.topic_id}
        await asyncio.sleep(5)
        assert not world.tiering._last_written_epoch
        # The replica manager may learn of the purge later.
        world.tiering.roles_changed(table_of(partition))
        assert not world.tiering.archiver((KEYS.topic_id, 0)).state.may_write
        assert not world.tiering._last_written_epoch
        await world.close()

    run(test)
