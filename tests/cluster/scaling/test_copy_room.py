"""No new replica copies records that do not fit on its volume, whichever change has created the replica."""

import asyncio
import contextlib

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.problem_polls import problems_of
from tests.harness.brokers.raw_client import PRODUCE_V, batch, produce, row
from tests.harness.brokers.trio import Trio, ask, patch_spec, trio
from tests.harness.tiered.tiered_trio import Away
from tests.virtual.faulty_store import FaultyStore
from tests.virtual.memory_store import MemoryStore
from tests.virtual.sim_disk import DEFAULT_CAPACITY_BYTES, SimDisk
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.api.handlers import list_offsets
from strandline_broker.replica.disk_pressure import Pressure
from strandline_broker.replica.probe import PartitionProbe
from strandline_broker.server.broker import Broker
from strandline_cluster.model import CLUSTER, REBALANCE, TOPIC
from strandline_cluster.settings.cluster_settings import REASSIGNMENT_MAX_PARTITIONS
from strandline_operator.controller.runtime.health_poller import HealthPoller
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

RECORD_BYTES = 100 << 10
MIB = 1 << 20
REPORTED_S = 22
"""A broker reports a wait after 10 s, and the operator polls every 10 s."""
UNTIERED = {"remote.storage.enable": "false", "retention.ms": "-1"}
TIERED = {"internal.segment.bytes": str(2 * RECORD_BYTES), "retention.ms": "-1"}


class Site:
    """Three polled brokers. Copies start below 83 % of a volume with a bucket, and below 93 % without one."""

    def __init__(self, three: Trio) -> None:
        self.three, self.store = three, three.made.store
        self.start_line = 0.93 if three.made.bucket is None else 0.83

    async def poll(self, lease, path):
        if lease.broker_id not in self.three.brokers:
            raise TimeoutError
        return problems_of(self.three.brokers[lease.broker_id], path)

    def state(self, topic, index=0):
        return self.three.made.controller.view.partition(topic, index)

    def isr(self, topic, index=0):
        return set(self.state(topic, index).isr_ids)

    def log_bytes(self, broker_id, topic, index=0):
        partition = self.three.brokers[broker_id].replicas.find(topic, index)
        return partition.log.size_bytes if partition is not None else 0

    def leave_room(self, broker_id, room_bytes):
        """Resize a volume so that this much is free below the start line."""
        disk = self.three.made.disk(broker_id)
        disk.capacity = DEFAULT_CAPACITY_BYTES
        disk.capacity = round((disk.capacity - disk.free_bytes() + room_bytes) / self.start_line)

    def usage(self, broker_id):
        disk = self.three.made.disk(broker_id)
        return 1 - disk.free_bytes() / disk.capacity

    async def create(self, topic, replicas, records, config=UNTIERED):
        """Create a topic of one partition on these brokers, with records of `RECORD_BYTES`."""
        await self.three.made.create_topic(topic, 1, config, replicas=len(replicas))
        await until(lambda: all(one.view.partition(topic, 0) for one in self.three.brokers.values()))
        await self.reassign(topic, replicas)
        await until(
            lambda: self.state(topic).replicas == tuple(replicas) and self.isr(topic) == set(replicas)
        )
        await asyncio.sleep(1)
        await self.write(topic, records)

    async def write(self, topic, records):
        async with self.three.client(self.three.brokers[self.state(topic).leader]) as client:
            for _ in range(records):
                body = produce(topic, {0: batch(bytes(RECORD_BYTES))})
                assert row(await client.ask(ApiKey.PRODUCE, PRODUCE_V, body)).error_code == ErrorCode.NONE

    async def reassign(self, topic, replicas):
        partitions = [{"partition_index": 0, "replicas": replicas}]
        body = {"topics": [{"name": topic, "partitions": partitions}], "timeout": 5000}
        body["allow_replication_factor_change"] = True
        response = await ask(self.three, ApiKey.ALTER_PARTITION_REASSIGNMENTS, 1, body)
        assert response.responses[0].partitions[0].error_code == ErrorCode.NONE

    async def shortage(self, kind, name):
        """Return the message of an object's `NoRoomForReplica`, or None."""
        problems = (await self.store.get(kind, name))["status"].get("problems", ())
        return next((entry["message"] for entry in problems if entry["reason"] == "NoRoomForReplica"), None)

    async def condition(self, kind, name, condition_type):
        conditions = (await self.store.get(kind, name))["status"]["conditions"]
        return next(entry for entry in conditions if entry["type"] == condition_type)

    async def replace_volume(self, broker_id, capacity):
        await self.three.stop(broker_id)
        self.three.made.machines.disks[broker_id] = SimDisk(capacity=capacity)
        await self.three.start(broker_id)


@contextlib.asynccontextmanager
async def site(directory, bucket=None):
    async with trio(directory, bucket=bucket) as three:
        demo = Site(three)
        polling = asyncio.create_task(HealthPoller(three.made.controller, demo.poll, now).run())
        try:
            yield demo
        finally:
            polling.cancel()


@pytest.mark.parametrize("has_bucket", [False, True])
async def test_more_replicas_wait_for_room_and_start_by_themselves(tmp_path, has_bucket):
    async with site(tmp_path, MemoryStore() if has_bucket else None) as demo:
        await demo.create("orders", [1, 2], 1)
        await demo.create("archive", [0], 30)
        for broker_id in (1, 2):
            demo.leave_room(broker_id, MIB)
        await patch_spec(demo.store, TOPIC, "archive", "replicas", 3)
        await asyncio.sleep(REPORTED_S)

        assert [demo.log_bytes(broker_id, "archive") for broker_id in (1, 2)] == [0, 0]
        lacks = "the volume of broker {} lacks 1.9 MiB for its new replicas".format
        message = f"archive-0 on brokers 1 and 2: {lacks(1)}; {lacks(2)}"
        assert await demo.shortage(TOPIC, "archive") == await demo.shortage(CLUSTER, "test") == message
        progress = await demo.condition(TOPIC, "archive", "Reassigning")
        assert "waiting for room for archive-0, because the volume of broker" in progress["message"]
        assert (await demo.condition(CLUSTER, "test", "Ready"))["status"] == "True"
        assert (await demo.condition(TOPIC, "orders", "Ready"))["reason"] == "Ready"
        await demo.write("orders", 1)
        await demo.write("archive", 1)

        for broker_id in (1, 2):
            demo.leave_room(broker_id, 4 * MIB)
        await until(lambda: demo.isr("archive") == {0, 1, 2})
        await asyncio.sleep(12)
        assert await demo.shortage(CLUSTER, "test") is None


async def test_a_reassignment_waits_across_a_restart_and_can_be_cancelled(tmp_path):
    async with site(tmp_path) as demo:
        await demo.create("archive", [0], 30)
        demo.leave_room(1, MIB)
        await demo.reassign("archive", [1])
        await asyncio.sleep(2)
        for broker_id in (1, 0):
            await demo.three.stop(broker_id)
            await asyncio.sleep(10)
            await demo.three.start(broker_id)
        await asyncio.sleep(REPORTED_S)
        assert demo.log_bytes(1, "archive") == 0
        assert await demo.shortage(TOPIC, "archive") is not None

        await demo.reassign("archive", None)
        await asyncio.sleep(12)
        assert demo.state("archive").replicas == (0,)
        assert await demo.shortage(TOPIC, "archive") is None


async def test_a_drain_waits_and_its_rebalance_says_why(tmp_path):
    async with site(tmp_path) as demo:
        await demo.create("archive", [0, 2], 30)
        demo.leave_room(1, MIB)
        await patch_spec(demo.store, CLUSTER, "test", "drainedBrokers", [2])
        await asyncio.sleep(2 * REPORTED_S)
        assert demo.log_bytes(1, "archive") == 0
        message = (await demo.store.get(REBALANCE, "test-1"))["status"]["message"]
        assert "waiting for room for archive-0, because the volume of broker 1 lacks 1.9 MiB" in message

        demo.leave_room(1, 4 * MIB)
        await until(lambda: set(demo.state("archive").replicas) == {0, 1})


async def test_a_replaced_volume_gets_the_replicas_that_fit_even_after_a_restart(tmp_path):
    async with site(tmp_path) as demo:
        await demo.create("archive", [0, 1], 30)
        await demo.create("orders", [0, 1], 5)
        await demo.replace_volume(1, 3 * MIB)
        for _ in range(2):
            await asyncio.sleep(REPORTED_S)
            assert (demo.isr("orders"), demo.isr("archive")) == ({0, 1}, {0})
            assert demo.log_bytes(1, "archive") == 0
            assert "archive-0 on broker 1" in await demo.shortage(CLUSTER, "test")
            await demo.three.stop(1)
            await demo.three.start(1)

        demo.leave_room(1, 4 * MIB)
        await until(lambda: demo.isr("archive") == {0, 1})


async def test_copies_to_one_broker_count_together(tmp_path):
    async with site(tmp_path) as demo:
        await demo.create("first", [0], 20)
        await demo.create("second", [2], 20)
        demo.leave_room(1, 3 * MIB)
        await asyncio.gather(demo.reassign("first", [0, 1]), demo.reassign("second", [2, 1]))
        await asyncio.sleep(5)
        assert sorted(demo.log_bytes(1, topic) // RECORD_BYTES for topic in ("first", "second")) == [
            0,
            20,
        ]


async def test_a_waiting_copy_leaves_its_slot_to_other_moves(tmp_path):
    async with site(tmp_path) as demo:
        await demo.create("archive", [0], 30)
        await demo.create("orders", [0], 5)
        config = (await demo.store.get(CLUSTER, "test"))["spec"]["config"]
        await patch_spec(demo.store, CLUSTER, "test", "config", {**config, REASSIGNMENT_MAX_PARTITIONS: "1"})
        demo.leave_room(1, MIB)
        await demo.reassign("archive", [1])
        await asyncio.sleep(1)
        await demo.reassign("orders", [2])
        await asyncio.sleep(1)
        assert demo.state("orders").replicas == (0,), "the only slot is taken"
        await asyncio.sleep(REPORTED_S)
        assert (demo.state("orders").replicas, demo.isr("archive")) == ((2,), {0})


async def test_a_copy_needs_no_room_for_the_records_in_the_bucket(tmp_path):
    async with site(tmp_path, MemoryStore()) as demo:
        await demo.create("archive", [0], 30, TIERED)
        await asyncio.sleep(5)
        demo.leave_room(1, MIB // 2)
        await demo.reassign("archive", [0, 1])
        await until(lambda: demo.isr("archive") == {0, 1})


async def test_a_copy_waits_for_records_that_cannot_be_uploaded_until_they_are(tmp_path):
    bucket = FaultyStore(MemoryStore())
    async with site(tmp_path, bucket) as demo:
        await demo.create("archive", [0], 1, TIERED)
        healthy, bucket.plan = bucket.plan, Away()
        await demo.write("archive", 29)
        demo.leave_room(1, MIB // 2)
        await demo.reassign("archive", [0, 1])
        await asyncio.sleep(2 * REPORTED_S)
        assert demo.log_bytes(1, "archive") == 0
        assert "lacks 2." in await demo.shortage(TOPIC, "archive")

        bucket.plan = healthy
        await asyncio.sleep(60)
        assert demo.isr("archive") == {0, 1}


async def test_uploaded_segments_count_as_room(tmp_path):
    async with site(tmp_path, MemoryStore()) as demo:
        await demo.create("uploaded", [1], 150, TIERED)
        await demo.create("archive", [0], 20)
        await asyncio.sleep(5)
        demo.leave_room(1, MIB // 2)
        assert demo.log_bytes(1, "uploaded") > 150 * RECORD_BYTES
        disk, admission = demo.three.made.disk(1), demo.three.brokers[1].replication.admission
        assert admission.room_for_copies(disk.free_bytes(), disk.capacity) > 14 * MIB
        await demo.reassign("archive", [0, 1])
        await asyncio.sleep(30)
        assert demo.isr("archive") == {0, 1}
        assert demo.log_bytes(1, "uploaded") < 140 * RECORD_BYTES


async def test_a_copy_of_unknown_size_starts_and_pauses_before_producers_are_throttled(tmp_path, monkeypatch):
    async with site(tmp_path, MemoryStore()) as demo:
        await demo.create("orders", [1], 150)
        await demo.create("archive", [0], 30)
        for broker in demo.three.brokers.values():
            monkeypatch.setattr(broker, "copy_size", _unsupported)
        await demo.three.stop(1)
        await demo.three.start(1, replica_fetch_max_bytes=str(RECORD_BYTES))
        demo.leave_room(1, MIB)
        await demo.reassign("archive", [0, 1])
        await asyncio.sleep(REPORTED_S + 2)
        assert 0.84 <= demo.usage(1) < 0.85
        assert demo.three.brokers[1].disk_watch.pressure.level is Pressure.FREE
        assert "broker 1 has no room left" in await demo.shortage(TOPIC, "archive")

        demo.leave_room(1, 4 * MIB)
        await until(lambda: demo.isr("archive") == {0, 1})


async def _unsupported(topic_id, index):
    """Respond as a leader of an earlier version does."""
    raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)


@pytest.mark.parametrize("records_before", [0, 5])
async def test_returning_and_in_sync_replicas_never_wait(tmp_path, records_before):
    async with site(tmp_path) as demo:
        await demo.create("ballast", [1], 100)
        await demo.create("orders", [0, 1], records_before)
        await demo.three.stop(1)
        await until(lambda: demo.isr("orders") == {0})
        await demo.write("orders", 3)
        demo.leave_room(1, 0)
        await demo.three.start(1)
        await until(lambda: demo.isr("orders") == {0, 1})
        assert demo.usage(1) > 0.94
        await demo.write("orders", 1)
        assert demo.log_bytes(1, "orders") == demo.log_bytes(0, "orders")


async def test_an_empty_partition_moves_to_a_volume_without_room(tmp_path):
    async with site(tmp_path) as demo:
        await demo.create("ballast", [1], 100)
        await demo.create("orders", [0], 0)
        demo.leave_room(1, -MIB // 4)
        await demo.reassign("orders", [0, 1])
        await until(lambda: demo.isr("orders") == {0, 1})


async def test_the_replicas_of_a_deleted_topic_wait_too_and_the_cluster_says_so(tmp_path):
    async with site(tmp_path) as demo:
        await demo.create("archive", [0, 1], 30)
        response = await ask(
            demo.three, ApiKey.DELETE_TOPICS, 5, {"topic_names": ["archive"], "timeout": 5000}
        )
        assert response.responses[0].error_code == ErrorCode.NONE
        await demo.replace_volume(1, 3 * MIB)
        await asyncio.sleep(REPORTED_S)
        assert demo.usage(1) < 0.5
        assert "deleted topics" in await demo.shortage(CLUSTER, "test")


async def test_clients_cannot_request_the_size_of_a_copy(tmp_path):
    async with site(tmp_path) as demo:
        await demo.create("orders", [0], 1)
        name = demo.three.brokers[0].view.topic_by_name("orders").topic_id.hex
        partitions = [{"partition_index": 0, "current_leader_epoch": -1, "timestamp": list_offsets.COPY_SIZE}]
        body = {
            "replica_id": -1,
            "isolation_level": 0,
            "topics": [{"name": name, "partitions": partitions}],
        }
        response = await ask(demo.three, ApiKey.LIST_OFFSETS, 7, body)
        assert response.topics[0].partitions[0].error_code == ErrorCode.UNSUPPORTED_VERSION


def reject_size_requests(monkeypatch, code):
    async def reject(*_):
        raise KafkaError(code, "no size")

    monkeypatch.setattr(Broker, "copy_size", reject)


def test_a_copy_without_a_size_starts_if_its_first_response_has_no_records(tmp_path, monkeypatch):
    """A response has no records for a partition if other partitions have used up its size limit."""
    reject_size_requests(monkeypatch, ErrorCode.CORRUPT_MESSAGE)
    emptied = []

    class EmptyFirstResponse(PartitionProbe):
        def follower_delay_s(self, partition, replica_id):
            """Withhold the records on arrival of the first fetch, and when its wait ends."""
            if len(emptied) == 2:
                return 0.0
            emptied.append(replica_id)
            return 0.01

    async def scenario():
        async with site(tmp_path) as demo:
            await demo.create("archive", [0], 3)
            demo.three.brokers[0].partition("archive", 0).probe = EmptyFirstResponse()
            await demo.reassign("archive", [0, 1])
            await asyncio.sleep(10)
            assert emptied == [1, 1]
            assert demo.isr("archive") == {0, 1}

    run_on_virtual_time(scenario())


async def test_a_paused_copy_gives_up_its_records_once_they_are_in_the_bucket(tmp_path, monkeypatch):
    bucket = FaultyStore(MemoryStore())
    async with site(tmp_path, bucket) as demo:
        await demo.create("archive", [0], 1, TIERED)
        healthy, bucket.plan = bucket.plan, Away()
        await demo.write("archive", 29)
        demo.leave_room(1, MIB)
        with monkeypatch.context() as patch:
            reject_size_requests(patch, ErrorCode.UNSUPPORTED_VERSION)
            await demo.reassign("archive", [0, 1])
            await asyncio.sleep(30)
        assert MIB <= demo.log_bytes(1, "archive") < 2 * MIB, "the copy has filled the volume"

        bucket.plan = healthy
        await asyncio.sleep(75)
        assert demo.isr("archive") == {0, 1}
