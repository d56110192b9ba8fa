"""The age of a record that is not in the bucket counts from its append, whatever happens to the brokers afterwards."""

import asyncio
import contextlib

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.raw_client import PRODUCE_V, produce, row
from tests.harness.brokers.trio import TOPIC, patch_spec, trio
from tests.harness.tiered.tiered_trio import Away
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore

from strandline_broker.monitoring.metrics import MetricsRegistry, take_snapshot
from strandline_broker.monitoring.reports import TopicTier
from strandline_cluster import model
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_tiered.formats.keys import SegmentName, parse_key

DEADLINE_S = 40
SLACK_S = 2


class Tiered:
    """A tiered partition and its bucket."""

    def __init__(self, three, objects, bucket):
        self.three, self.bucket = three, bucket
        self._objects = objects.objects

    @property
    def leader_id(self):
        return self.three.leader().config.broker_id

    @property
    def segment_count(self):
        keys = [parse_key(key) for key in self._objects]
        return sum(key is not None and isinstance(key.name, SegmentName) for key in keys)

    @property
    def reported_age_s(self):
        """The value of `strandline_tier_unprotected_age_seconds`."""
        tier = TopicTier()
        tier.add(self.three.leader().tiering.stats(self.three.partition(self.leader_id)))
        return tier.unprotected_age_s

    async def write(self, timestamp=1_000):
        """Produce one record and return the time of its acknowledgement."""
        batch = bytes(build_batch([Record(timestamp=timestamp, value=b"value")]))
        async with self.three.client(self.three.leader()) as client:
            assert (
                row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce(TOPIC, {0: batch}))).error_code == 0
            )
        return now()

    async def restart_leader(self, *, crash):
        broker_id = self.leader_id
        await (self.three.crash(broker_id) if crash else self.three.stop(broker_id))
        await self.three.start(broker_id)
        await until(lambda: self.three.leader() is not None and broker_id in self.three.isr())

    async def assert_uploaded_at_deadline(self, written_at, *, segments=1):
        await asyncio.sleep(written_at + DEADLINE_S - SLACK_S - now())
        assert self.segment_count == segments - 1, "sealed too early"
        assert self.reported_age_s == pytest.approx(now() - written_at, abs=1)
        await asyncio.sleep(2 * SLACK_S)
        assert (self.segment_count, self.reported_age_s) == (segments, 0)


@contextlib.asynccontextmanager
async def tiered(directory, replicas):
    objects = MemoryStore()
    bucket = FaultyStore(objects)
    async with trio(directory, bucket=bucket, tiering_max_unuploaded_age_ms=str(DEADLINE_S * 1000)) as three:
        await three.made.create_topic(TOPIC, replicas=replicas, config={"retention.ms": "-1"})
        await three.in_sync(replicas)
        yield Tiered(three, objects, bucket)


@pytest.mark.parametrize("crash", [False, True])
@pytest.mark.parametrize("replicas", [1, 3])
async def test_restarts_neither_delay_the_upload_nor_seal_early(tmp_path, replicas, crash):
    async with tiered(tmp_path, replicas) as topic:
        written_at = await topic.write()
        for _ in range(3):
            await asyncio.sleep(5)
            await topic.restart_leader(crash=crash)
            await topic.write()
        await topic.assert_uploaded_at_deadline(written_at)


async def test_a_topic_that_has_opted_out_exports_no_age_for_the_alert(tmp_path):
    async with tiered(tmp_path, 1) as topic:

        def has_age():
            metrics = MetricsRegistry().render(take_snapshot(topic.three.leader()))
            return b"strandline_tier_unprotected_age_seconds{" in metrics

        await topic.write()
        assert has_age()
        await patch_spec(
            topic.three.made.store, model.TOPIC, TOPIC, "config", {"remote.storage.enable": "false"}
        )
        await asyncio.sleep(SLACK_S)
        assert not has_age()


@pytest.mark.parametrize("ahead_ms", [None, -(10**11), 3_000_000])
async def test_the_deadline_ignores_timestamps_and_the_time_that_the_segment_was_empty(tmp_path, ahead_ms):
    async with tiered(tmp_path, 1) as topic:
        await asyncio.sleep(10)
        written_at = await topic.write(
            -1 if ahead_ms is None else topic.three.leader().clock.now_ms() + ahead_ms
        )
        await asyncio.sleep(5)
        await topic.restart_leader(crash=True)
        await topic.assert_uploaded_at_deadline(written_at)


async def test_a_replica_that_copied_the_record_later_knows_its_age(tmp_path):
    async with tiered(tmp_path, 3) as topic:
        three = topic.three
        late, other = sorted({0, 1, 2} - {topic.leader_id})
        await three.crash(late)
        await three.in_sync(2)
        written_at = await topic.write()
        await asyncio.sleep(15)
        await three.start(late)
        await three.in_sync(3)
        await three.stop(other)
        await three.crash(topic.leader_id)
        await until(lambda: three.leader() is three.brokers[late])
        await topic.assert_uploaded_at_deadline(written_at)


async def test_a_move_does_not_delay_the_upload(tmp_path):
    async with tiered(tmp_path, 1) as topic:
        three = topic.three
        await topic.assert_uploaded_at_deadline(await topic.write())
        written_at = await topic.write()
        await asyncio.sleep(10)
        target = (topic.leader_id + 1) % 3
        partitions = ({"partition_index": 0, "replicas": (target,)},)
        request = {"topics": ({"name": TOPIC, "partitions": partitions},), "timeout": 5000}
        async with three.client(three.leader()) as client:
            await client.ask(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, request)
        await until(lambda: three.isr() == (target,))
        await topic.assert_uploaded_at_deadline(written_at, segments=2)


async def test_a_new_leader_counts_from_the_first_record_after_the_bucket(tmp_path):
    async with tiered(tmp_path, 3) as topic:
        await topic.assert_uploaded_at_deadline(await topic.write())
        written_at = await topic.write()
        await asyncio.sleep(5)
        await topic.restart_leader(crash=True)
        await topic.assert_uploaded_at_deadline(written_at, segments=2)


async def test_sealed_segments_keep_their_age_while_the_bucket_is_unavailable(tmp_path):
    async with tiered(tmp_path, 1) as topic:
        await topic.assert_uploaded_at_deadline(await topic.write())
        topic.bucket.plan = Away()
        written_at = await topic.write()
        await asyncio.sleep(DEADLINE_S + 30)
        await topic.write()
        await topic.restart_leader(crash=True)
        await asyncio.sleep(40)
        assert topic.reported_age_s == pytest.approx(now() - written_at, abs=1)
        assert topic.three.leader().view.leases[topic.leader_id].storage.unprotected_since


async def test_a_clock_that_is_set_back_does_not_delay_the_upload(tmp_path):
    async with tiered(tmp_path, 1) as topic:
        written_at = await topic.write()
        await asyncio.sleep(10)
        topic.three.leader().clock.machine.jump_ms -= 3_600_000
        await topic.assert_uploaded_at_deadline(written_at)
