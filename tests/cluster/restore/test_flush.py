"""A flush on three real brokers: the data that it uploads, the failures that it survives, and its report."""

import asyncio
import contextlib
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.raw_client import PRODUCE_V, produce, row
from tests.harness.brokers.trio import TOPIC, patch_spec, trio
from tests.harness.group.group_requests import coordinator
from tests.harness.tiered.tiered_trio import Away, write
from tests.harness.txn.cluster import FIRST, Producer, leader_of, request
from tests.virtual.faulty_store import Fault, FaultyStore, Kind
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_backup.restore.cluster_reader import read_cluster
from strandline_broker.backup import cluster_recorder
from strandline_broker.coordinator.runtime import CoordinatorRuntime
from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_cli.commands.tier_flush import result_lines
from strandline_cluster.bucket.flush import ANNOTATION_REQUEST
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CREATED_BY_KAFKA_ADMIN,
    LABEL_CREATED_BY,
    PARTITION_SET,
    AccessRules,
)
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.stores.patches import swap_annotation
from strandline_cluster.stores.store import retry_on_conflict
from strandline_cluster.views.view import ClusterView
from strandline_operator.clusters.deletion import (
    DEADLINE_S,
    flush_before_deletion,
    wait_for_deletion_mark,
)
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_tiered.formats.flush_digest import contents_digest
from strandline_tiered.formats.keys import (
    ManifestName,
    OffsetsName,
    SegmentName,
    TopicManifestName,
    parse_key,
)
from strandline_tiered.formats.offsets_snapshot import TopicPartition
from strandline_tiered.protocol.newest_objects import load_newest_record


class Flushing:
    """Three brokers with a topic that only a flush uploads, and the contents of their bucket."""

    def __init__(self, three, memory, faulty):
        self.three, self.memory, self.faulty = three, memory, faulty
        self.store = three.made.store
        self.cluster_id = UUID(three.brokers[0].cluster_id)

    async def flush(self, request="one", **limits):
        return await request_flush(self.store, "test", request, **{"timeout_s": 60, **limits})

    async def annotate(self, request):
        async def attempt():
            cluster = await self.store.get(CLUSTER, "test")
            await swap_annotation(self.store, CLUSTER, cluster, ANNOTATION_REQUEST, request)

        await retry_on_conflict(attempt)

    async def status(self, accept):
        async def read():
            return (await self.store.get(CLUSTER, "test")).get("status", {}).get("flush", {})

        return await eventually(read, accept)

    async def record(self):
        return await load_newest_record(self.memory, self.cluster_id)

    async def manifests(self):
        found = await read_cluster(self.memory, self.cluster_id)
        return {
            (topic.keys, partition.keys.partition): partition.manifest
            for topic in found
            for partition in topic.partitions
            if partition.manifest is not None
        }

    async def end(self, topic=TOPIC):
        ends = {
            keys.topic: one.end_offset for (keys, index), one in (await self.manifests()).items() if not index
        }
        return ends.get(topic, 0)

    async def snapshots(self):
        found = await read_cluster(self.memory, self.cluster_id)
        return [one.offsets for topic in found for one in topic.partitions if one.offsets]

    async def digest(self):
        ends = [
            (keys.topic_id, index, one.upload_from) for (keys, index), one in (await self.manifests()).items()
        ]
        return contents_digest(ends, await self.snapshots())

    async def delete_cluster(self, policy):
        await patch_spec(self.store, CLUSTER, "test", "deletionPolicy", policy)
        uid = (await self.store.get(CLUSTER, "test"))["metadata"]["uid"]
        finalizer = {"op": "add", "path": "/metadata/finalizers", "value": ["strandline.io/cluster"]}
        await self.store.patch_if(CLUSTER, "test", uid=uid, tests=[], operations=[finalizer])
        await self.three.made.stop_controller()
        await self.store.delete_if(CLUSTER, "test", uid=uid)
        return uid


@contextlib.asynccontextmanager
async def flushing(directory, *, partitions=1, replicas=3):
    memory = MemoryStore()
    faulty = FaultyStore(memory, None)
    async with trio(directory, bucket=faulty, tiering_offsets_snapshot_interval_ms="3600000") as three:
        await three.made.create_topic(TOPIC, partitions, {"retention.ms": "-1"}, replicas=replicas)
        await three.in_sync(replicas)
        yield Flushing(three, memory, faulty)


async def test_a_flush_uploads_the_tail_and_its_digest_reveals_later_writes(tmp_path):
    async with flushing(tmp_path, partitions=2) as cluster:
        await cluster.three.made.create_topic("scratch", config={"remote.storage.enable": "false"})
        await write(cluster.three, 0, 3)
        assert await cluster.end() == 0
        status = await cluster.flush()
        assert status.is_complete
        assert status.flush.opted_out == ("scratch",)
        assert await cluster.end() == 3
        found = await read_cluster(cluster.memory, cluster.cluster_id)
        assert {topic.keys.topic for topic in found if topic.manifest} == {
            TOPIC,
            "scratch",
            CONSUMER_OFFSETS,
        }
        flush = (await cluster.record()).flush
        assert (flush.quiescent, flush.written_after, flush.contents) == (
            False,
            False,
            await cluster.digest(),
        )
        # Nothing was written, but part of a transaction could be in the topic that opted out.
        assert status.flush.quiescent
        assert "preserves exactly-once" not in " ".join(result_lines(status))

        await write(cluster.three, 3, 4)
        await eventually(cluster.record, lambda record: record.flush.written_after)
        assert (await cluster.flush("two")).is_complete
        assert await cluster.end() == 4
        assert flush.contents != await cluster.digest() == (await cluster.record()).flush.contents


@pytest.mark.parametrize("kind", [SegmentName, ManifestName, TopicManifestName, OffsetsName])
async def test_a_flush_replaces_objects_that_have_vanished_since_their_upload(tmp_path, kind):
    async with flushing(tmp_path) as cluster:
        await write(cluster.three, 0, 3)
        producer = await Producer(cluster.three).init()
        await producer.commit_offset(await coordinator(cluster.three), "g", TOPIC, 2)
        await producer.end()
        await cluster.flush()
        objects, digest = cluster.memory.objects, await cluster.digest()
        await asyncio.sleep(10)

        def stored():
            return [key for key in objects if (parsed := parse_key(key)) and isinstance(parsed.name, kind)]

        assert stored()
        for key in stored():
            del objects[key]
        assert (await cluster.flush("two")).is_complete
        assert stored()
        assert await cluster.digest() == digest


async def test_a_flush_reads_several_topic_manifests_at_once(tmp_path, monkeypatch):
    async with flushing(tmp_path) as cluster:
        for number in range(24):
            await cluster.three.made.create_topic(f"topic-{number}", 1, replicas=1)
        await cluster.flush()
        get = cluster.memory.get

        async def slow_get(key, *arguments, **options):
            if (parsed := parse_key(key)) and isinstance(parsed.name, TopicManifestName):
                await asyncio.sleep(2)
            return await get(key, *arguments, **options)

        monkeypatch.setattr(cluster.memory, "get", slow_get)
        assert (await cluster.flush("two", timeout_s=10)).is_complete


async def test_a_flush_does_not_complete_while_offloaded_records_are_missing(tmp_path):
    async with flushing(tmp_path, replicas=1) as cluster:
        await write(cluster.three, 0, 3)
        await cluster.flush()
        delete_oldest(cluster.three.leader().replicas.find(TOPIC, 0).log, 1)
        await asyncio.sleep(10)
        (key,) = (key for key in cluster.memory.objects if key.endswith(".seg"))
        del cluster.memory.objects[key]
        status = await cluster.flush("two", timeout_s=15)
        assert not status.is_complete
        assert "objects are missing from the bucket" in str(status)


async def test_in_a_large_cluster_only_the_writer_lists_the_partition_sets_for_a_flush(tmp_path, monkeypatch):
    async with flushing(tmp_path, partitions=3) as cluster:
        await write(cluster.three, 0, 3)
        monkeypatch.setattr("strandline_cluster.views.cache.LARGE_SLICE_COUNT", 1)
        listing, refresh = set(), ClusterView.refresh

        async def noted(view, kind):
            if kind == PARTITION_SET:
                listing.add(view)
            return await refresh(view, kind)

        monkeypatch.setattr(ClusterView, "refresh", noted)
        assert (await cluster.flush()).is_complete
        assert await cluster.end() == 3
        assert listing == {
            broker.view for broker in cluster.three.brokers.values() if broker.keeper.record.epoch
        }


async def test_an_open_transaction_is_named_and_its_markers_and_offsets_are_flushed_once_it_commits(tmp_path):
    async with flushing(tmp_path) as cluster:
        three = cluster.three
        producer = await Producer(three).init()
        await producer.send(TOPIC, FIRST)
        await producer.commit_offset(await coordinator(three), "g", TOPIC, 7)
        status = await cluster.flush(blocked_timeout_s=3)
        assert not status.is_complete
        problems = " ".join(status.problems)
        assert f"open transaction of producer {producer.identity['producer_id']}" in problems
        assert "t:0" in problems
        assert f"{CONSUMER_OFFSETS}:" in problems
        assert (await cluster.record()).flush is None

        await producer.end()
        await cluster.status(lambda flush: flush.get("completedRequest") == "one")
        assert await cluster.end() == 2, "the record and its marker"
        (snapshot,) = await cluster.snapshots()
        assert snapshot.groups["g"][TopicPartition(TOPIC, 0)].offset == 7
        flush = (await cluster.record()).flush
        assert (flush.quiescent, flush.contents) == (True, await cluster.digest())


async def test_a_flush_waits_for_the_markers_of_a_commit_that_was_acknowledged(tmp_path, monkeypatch):
    async with flushing(tmp_path) as cluster:
        three = cluster.three
        producer = await Producer(three).init()
        await producer.send(TOPIC, FIRST)
        await producer.commit_offset(await coordinator(three), "g", TOPIC, 7)
        # The coordinator applies its marker long after the last stable offset has passed it.
        settle_soon, loop = CoordinatorRuntime._settle_soon, asyncio.get_running_loop()

        def settle_late(runtime, slot):
            loop.call_later(3 if slot.partition.topic == CONSUMER_OFFSETS else 0, settle_soon, runtime, slot)

        monkeypatch.setattr(CoordinatorRuntime, "_settle_soon", settle_late)
        await producer.end()
        status = await cluster.flush()
        (snapshot,) = await cluster.snapshots()
        assert snapshot.groups["g"][TopicPartition(TOPIC, 0)].offset == 7
        assert status.flush.quiescent


def test_a_flush_stores_the_access_state(tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_recorder, "SETTLE_S", 3600.0)

    async def test():
        async with flushing(tmp_path) as cluster:
            await asyncio.sleep(2)
            rules = AccessRules("test", CREATED_BY_KAFKA_ADMIN, ())
            await cluster.store.create(ACCESS_RULES, rules.to_object())
            assert (await cluster.flush()).is_complete
            assert rules.name in (await cluster.record()).contents.access_rules

    run_on_virtual_time(test())


def test_denied_deletions_are_reported_and_do_not_block_a_flush(tmp_path):
    class DeniesDeletions:
        def draw(self, operation, key):
            return Fault(Kind.REFUSED) if operation == "delete" else None

    async def test():
        async with flushing(tmp_path) as cluster:

            def causes():
                brokers = cluster.three.brokers.values()
                return {problem.cause[:33] for broker in brokers for problem in broker.problems}

            def records():
                return sum(key.endswith(".cluster") for key in cluster.memory.objects)

            await asyncio.sleep(2)
            cluster.faulty.plan = DeniesDeletions()
            await write(cluster.three, 0, 3)
            assert (await cluster.flush()).is_complete
            await asyncio.sleep(1)
            assert causes() == {"the bucket denies delete requests"}
            assert records() <= 3
            cluster.faulty.plan = None
            await asyncio.sleep(cluster_recorder.COLLECT_RETRY_S + 6)
            assert (causes(), records()) == (set(), 1)

    run_on_virtual_time(test())


async def test_a_flush_covers_a_compacted_topic(tmp_path):
    async with flushing(tmp_path) as cluster:
        three = cluster.three
        await three.made.create_topic("table", config={"cleanup.policy": "compact"}, replicas=3)
        batch = bytes(build_batch([Record(timestamp=1, key=b"k", value=b"v")]))
        leader = await leader_of(three, "table")
        response = await request(three, leader, ApiKey.PRODUCE, PRODUCE_V, produce("table", {0: batch}))
        assert not row(response).error_code
        status = await cluster.flush()
        assert await cluster.end("table") == 1
        assert (status.flush.opted_out, status.flush.contents) == ((), await cluster.digest())


async def test_a_flush_under_load_completes_but_is_not_quiescent(tmp_path):
    async with flushing(tmp_path) as cluster:
        await write(cluster.three, 0, 2)
        flush = asyncio.create_task(cluster.flush())
        while not flush.done():
            await cluster.three.write(b"more")
            await asyncio.sleep(0.1)
        assert flush.result().is_complete
        assert not flush.result().flush.quiescent
        assert await cluster.end() >= 2


async def test_an_annotation_survives_a_bucket_outage_and_the_crash_of_every_broker(tmp_path):
    async with flushing(tmp_path) as cluster:
        three = cluster.three
        await write(three, 0, 3)
        cluster.faulty.plan = Away()
        await cluster.annotate("nightly")
        await asyncio.sleep(20)
        status = await cluster.status(lambda flush: flush.get("problems"))
        assert status["phase"] == "Uploading"
        assert "bucket" in status["problems"][0]
        await three.made.stop_controller()
        for broker_id in range(3):
            await three.crash(broker_id)
        cluster.faulty.plan = None
        await three.made.start_controller()
        await asyncio.gather(*map(three.start, range(3)))
        await cluster.status(lambda flush: flush.get("completedRequest") == "nightly")
        assert await cluster.end() == 3


async def test_concurrent_requests_all_complete_and_a_reverted_request_is_repeated(tmp_path):
    async with flushing(tmp_path) as cluster:
        await write(cluster.three, 0, 1)
        results = await asyncio.gather(*map(cluster.flush, "abc"))
        assert all(status.is_complete for status in results)
        await write(cluster.three, 1, 2)
        # A GitOps tool reverts the annotation to the value of the completed flush before any broker sees it.
        completed = results[-1].flush.request
        waiter = asyncio.create_task(cluster.flush("d"))
        await asyncio.sleep(0)
        await cluster.annotate(completed)
        assert (await waiter).is_complete
        assert await cluster.end() == 2


async def test_offline_partitions_are_named_and_the_rest_is_uploaded(tmp_path):
    async with flushing(tmp_path, partitions=3, replicas=1) as cluster:
        three = cluster.three
        await write(three, 0, 2)
        await until(lambda: all(three.leader(index) for index in range(3)))
        broker_id = three.leader(1).config.broker_id
        await three.crash(broker_id)
        assert (await cluster.flush(blocked_timeout_s=3)).problems == ("offline: t:1",)
        assert await cluster.end() == 2
        record = await eventually(cluster.record, lambda record: record.blocked_flush)
        assert record.blocked_flush.problems == ("offline: t:1",)


async def test_store_writes_do_not_grow_with_the_number_of_partitions(tmp_path, monkeypatch):
    async with flushing(tmp_path, partitions=60, replicas=1) as cluster:
        for index in range(60):
            await cluster.three.write(b"x", index=index)
        states, reports, patch_if = set(), set(), cluster.store.patch_if

        async def counted(kind, name, **arguments):
            stored = await patch_if(kind, name, **arguments)
            annotations = stored["metadata"].get("annotations", {})
            assert kind != "PartitionSet"
            states.add(annotations.get("strandline.io/flush-state"))
            reports.add(annotations.get("strandline.io/flush-report"))
            return stored

        monkeypatch.setattr(cluster.store, "patch_if", counted)
        assert (await cluster.flush()).is_complete
        assert len(await cluster.manifests()) == 60
        assert len(set(filter(None, states))) == 4
        assert 0 < len(set(filter(None, reports))) <= 3 * 3
        assert max(map(len, filter(None, reports))) < 200


async def test_deleting_a_retained_cluster_flushes_without_a_controller_and_within_the_deadline(tmp_path):
    async with flushing(tmp_path) as cluster:
        await write(cluster.three, 0, 3)
        await cluster.delete_cluster("Retain")
        assert (await flush_before_deletion(cluster.store, "test")).reason == "Flushed"
        assert await cluster.end() == 3
        assert (await cluster.record()).deleted_at_ms is None

        await write(cluster.three, 3, 4)
        cluster.faulty.plan = Away()
        async with asyncio.timeout(DEADLINE_S):
            notice = await flush_before_deletion(cluster.store, "test")
        assert notice.reason == "FlushIncomplete"
        assert "t:0" in notice.message


async def test_deleting_a_cluster_with_delete_marks_it_and_flushes_nothing(tmp_path):
    async with flushing(tmp_path) as cluster:
        await write(cluster.three, 0, 3)
        uid = await cluster.delete_cluster("Delete")
        assert await wait_for_deletion_mark(cluster.store, "test", uid)
        assert (await cluster.record()).deleted_at_ms is not None
        assert await cluster.end() == 0


async def test_a_flush_records_a_topic_that_a_client_has_just_created(tmp_path):
    async with flushing(tmp_path) as cluster:
        await asyncio.sleep(2 * cluster_recorder.TOPICS_INTERVAL_S)
        metadata = {"name": "new", "labels": {LABEL_CREATED_BY: CREATED_BY_KAFKA_ADMIN}}
        topic = await cluster.store.get("Topic", TOPIC)
        spec = {name: value for name, value in topic["spec"].items() if name != "topicName"}
        await cluster.store.create("Topic", {**topic, "metadata": metadata, "spec": spec, "status": {}})
        await until(lambda: all("new" in broker.view.topics for broker in cluster.three.brokers.values()))
        assert (await cluster.flush()).is_complete
        assert "new" in (await cluster.record()).contents.client_topics
