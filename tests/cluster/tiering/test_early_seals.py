"""Retention, local retention and a filling volume have segments sealed before the upload deadline."""

import asyncio
import contextlib

import pytest
from tests.harness.brokers.in_process import until
from tests.harness.brokers.raw_client import PRODUCE_V, produce, row
from tests.harness.brokers.trio import TOPIC, patch_spec, trio
from tests.harness.tiered.tiered_trio import Away, read_all
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.housekeeping import sealing
from strandline_broker.replica.disk_pressure import Pressure
from strandline_cluster import model
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.errors import ErrorCode
from strandline_tiered.formats.keys import SegmentName, parse_key

RECORD_BYTES = 10_000
VOLUME_BYTES = 100 * RECORD_BYTES
CHECK_INTERVAL_S = 10


@pytest.fixture(autouse=True)
def small_minimums(monkeypatch):
    """Scale the minimum sizes down, as the volumes are."""
    monkeypatch.setattr(sealing, "MIN_SEAL_BYTES", 2 * RECORD_BYTES)
    monkeypatch.setattr("strandline_broker.server.disk_space.MIN_SEAL_BYTES", 2 * RECORD_BYTES)
    monkeypatch.setattr(sealing, "MIN_RETENTION_SEAL_BYTES", 10 * RECORD_BYTES)


class Volume(SimDisk):
    """A disk that reports `size_bytes`, of which its segments and `other_bytes` are used."""

    size_bytes = 1 << 40
    other_bytes = 0

    def free_bytes(self):
        used = sum(len(inode.data) for path, inode in self.files() if path.endswith(".log"))
        return max(self.size_bytes - self.other_bytes - used, 0)

    def total_bytes(self):
        return self.size_bytes


class Tiered:
    """A topic with three replicas, the brokers' volumes and the bucket."""

    def __init__(self, three, volumes, objects, bucket):
        self.three, self.volumes, self.bucket = three, volumes, bucket
        self._objects = objects.objects

    @property
    def leader_id(self):
        return self.three.leader().config.broker_id

    @property
    def follower_id(self):
        return (self.leader_id + 1) % 3

    @property
    def segment_count(self):
        keys = [parse_key(key) for key in self._objects]
        return sum(key is not None and isinstance(key.name, SegmentName) for key in keys)

    @property
    def local_records(self):
        """The number of records on each volume."""
        return [self.three.partition(broker_id).log.size_bytes // RECORD_BYTES for broker_id in range(3)]

    def report(self, broker_id):
        return self.three.made.controller.view.leases[broker_id].storage

    def shrink_volumes(self, *broker_ids):
        for broker_id in broker_ids:
            self.volumes[broker_id].size_bytes = VOLUME_BYTES

    async def write(self, count, *, pause_s=0.0, partitions=1):
        """Produce records to the partitions in turn. No broker may restrict producers meanwhile, if there are pauses."""
        for number in range(count):
            index = number % partitions
            leader = self.three.leader(index)
            record = Record(timestamp=leader.clock.now_ms(), key=b"%d" % number, value=bytes(RECORD_BYTES))
            async with self.three.client(leader) as client:
                request = produce(TOPIC, {index: bytes(build_batch([record]))})
                assert row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, request)).error_code == ErrorCode.NONE
            if pause_s:
                await asyncio.sleep(pause_s)
                levels = {broker.disk_watch.pressure.level for broker in self.three.brokers.values()}
                assert levels == {Pressure.FREE}

    async def configure(self, config):
        await patch_spec(self.three.made.store, model.TOPIC, TOPIC, "config", config)


@contextlib.asynccontextmanager
async def tiered(directory, config=None, *, partitions=1):
    objects = MemoryStore()
    bucket = FaultyStore(objects)
    interval_ms = str(CHECK_INTERVAL_S * 1000)
    async with trio(directory, bucket=bucket, log_retention_check_interval_ms=interval_ms) as three:
        volumes = [Volume() for _ in range(3)]
        for broker_id, volume in enumerate(volumes):
            await three.stop(broker_id)
            await three.start(broker_id, disk=volume)
        await three.made.create_topic(TOPIC, partitions, config, replicas=3)
        for index in range(partitions):
            await three.in_sync(3, index)
        yield Tiered(three, volumes, objects, bucket)


# -- a filling volume --------------------------------------------------------------------------------------------------


async def test_producers_write_three_times_the_volume_unrestricted_and_all_replicas_share_each_object(
    tmp_path,
):
    async with tiered(tmp_path, partitions=3) as topic:
        topic.shrink_volumes(0, 1, 2)
        await topic.write(300, pause_s=0.1, partitions=3)
        assert topic.segment_count <= 300 / 10, "an object has a tenth of the volume on average"
        assert len(await read_all(topic.three, topic.three.leader())) == 100


async def test_a_follower_with_the_only_small_volume_has_its_leader_upload(tmp_path):
    async with tiered(tmp_path) as topic:
        topic.shrink_volumes(topic.follower_id)
        await topic.write(200, pause_s=0.1)
        assert topic.three.partition(topic.leader_id).log.start_offset == 0
        assert topic.local_records[topic.follower_id] < 85
        assert topic.segment_count <= 200 / 20


async def test_a_burst_leaves_all_volumes_although_no_record_follows_it(tmp_path):
    async with tiered(tmp_path) as topic:
        await topic.write(97)
        topic.shrink_volumes(0, 1, 2)
        await until(lambda: topic.local_records == [0, 0, 0])
        assert topic.segment_count == 1


async def test_a_follower_frees_a_segment_that_ends_within_the_active_segment_of_its_leader(tmp_path):
    async with tiered(tmp_path) as topic:
        await topic.write(90)
        follower = topic.three.partition(topic.follower_id)
        follower.log.seal(follower.log.now_ms)
        await topic.write(1)
        topic.shrink_volumes(topic.follower_id)
        await until(lambda: topic.local_records[topic.follower_id] == 1)


async def test_a_small_topic_is_not_sealed_on_a_volume_that_other_data_fills(tmp_path):
    async with tiered(tmp_path) as topic:
        await topic.write(10)
        for volume in topic.volumes:
            volume.size_bytes, volume.other_bytes = 10 * VOLUME_BYTES, 9 * VOLUME_BYTES
        topic.bucket.plan = Away()
        await until(lambda: topic.report(0).producers == "throttled")
        assert topic.report(0).filled_by == "local", "the bucket is unavailable, but that is not the cause"
        topic.bucket.plan = None
        await asyncio.sleep(10)
        assert topic.segment_count == 0


@pytest.mark.parametrize("config", [{"cleanup.policy": "compact"}, {"remote.log.copy.disable": "true"}])
async def test_a_log_that_uploads_do_not_free_is_not_sealed(tmp_path, config):
    async with tiered(tmp_path) as topic:
        await topic.configure(config)
        await asyncio.sleep(2)
        await topic.write(90)
        topic.shrink_volumes(0, 1, 2)
        await until(lambda: all(topic.report(broker_id).filled_by == "local" for broker_id in range(3)))
        assert [len(topic.three.partition(broker_id).log.segments) for broker_id in range(3)] == [1, 1, 1]


async def test_nothing_is_deleted_while_the_bucket_is_unavailable(tmp_path):
    async with tiered(tmp_path) as topic:
        await topic.write(90)
        topic.bucket.plan = Away()
        topic.shrink_volumes(0, 1, 2)
        await asyncio.sleep(15)
        assert [topic.report(broker_id).filled_by for broker_id in range(3)] == 3 * ["backlog"]
        assert topic.local_records == [90, 90, 90]
        topic.bucket.plan = None
        await until(lambda: topic.local_records == [0, 0, 0])
        await until(lambda: topic.report(0).filled_by == "")
        assert topic.segment_count == 1


# -- retention ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("config", [{}, {"remote.storage.enable": "false"}], ids=["tiered", "untiered"])
async def test_expired_records_leave_every_volume_at_the_next_check_without_an_upload(tmp_path, config):
    async with tiered(tmp_path, config) as topic:
        await topic.write(5)
        await asyncio.sleep(CHECK_INTERVAL_S + 5)
        assert topic.local_records == [5, 5, 5]
        await topic.configure({**config, "retention.ms": "1000"})
        await asyncio.sleep(CHECK_INTERVAL_S + 5)
        assert topic.local_records == [0, 0, 0]
        assert topic.three.partition(topic.leader_id).log_start_offset == 5
        assert [broker.tiering.uploader.uploads for broker in topic.three.brokers.values()] == [0, 0, 0]

        await topic.configure({**config, "segment.ms": "1000"})
        await asyncio.sleep(2)
        await topic.write(1)
        await asyncio.sleep(3)
        assert topic.segment_count == (0 if config else 1), "uploads continue after the gap"


@pytest.mark.parametrize("setting", [{"local.retention.ms": "1000"}, {"local.retention.bytes": "1"}])
async def test_local_retention_seals_only_a_segment_that_is_worth_an_object(tmp_path, setting):
    async with tiered(tmp_path, setting) as topic:
        await topic.write(9, pause_s=1)
        assert (topic.segment_count, topic.local_records) == (0, [9, 9, 9])
        await topic.write(1)
        await asyncio.sleep(2)
        await topic.write(1)
        await until(lambda: topic.local_records == [1, 1, 1])
        assert topic.segment_count == 1
        assert len(await read_all(topic.three, topic.three.leader())) == 11
