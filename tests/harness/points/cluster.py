"""Three brokers that take restore points, with control over every step, and the restore of their bucket."""

import asyncio
import contextlib
from dataclasses import dataclass, field
from datetime import timedelta
from uuid import UUID

from tests.checks.committed_reads import read_committed
from tests.harness.brokers.in_process import eventually, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, fetch, produce, row
from tests.harness.brokers.trio import trio
from tests.harness.group.group_requests import NEWEST, commit_body, committed, coordinates, coordinator
from tests.harness.mutation.patching import patched
from tests.harness.restore.bootstrapping import site
from tests.harness.txn.cluster import Producer, leader_of, request
from tests.virtual.faulty_store import Fault, FaultyStore, Kind
from tests.virtual.memory_store import MemoryStore

from strandline_broker.backup.cuts.links import Links
from strandline_broker.replica.partition import Alignment
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import ACCESS_RULES, CLUSTER
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import Record, build_batch
from strandline_tiered.formats.restore_point import load_newest_point

KEEP = {"retention.ms": "-1"}
SMALL_SEGMENTS = {"internal.segment.bytes": "300"}
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", **SMALL_SEGMENTS}


class Failing:
    """A fault plan that fails the writes of the keys which contain a text."""

    def __init__(self, text, kind=Kind.UNAVAILABLE):
        self._text, self._kind = text, kind

    def draw(self, operation, key):
        return Fault(self._kind) if operation == "put" and self._text in key else None


def once_before(wanted_step, action):
    """Return a hook that runs `action` before the first request of a step. All requests of that step wait for it."""
    tasks = []

    async def hook(step, _):
        if step is wanted_step:
            if not tasks:
                tasks.append(asyncio.ensure_future(action()))
            await tasks[0]

    return hook


class Source:
    """The cluster that will be lost. `before_step(step, broker_id)` is awaited before each request of the writer."""

    def __init__(self, three, memory, faulty, directory):
        self.three, self.memory, self.faulty = three, memory, faulty
        self.store = three.made.store
        self.cluster_id = UUID(three.brokers[0].cluster_id)
        self.before_step = None
        self._directory = directory

    @property
    def state(self):
        return points_of(self.three.made.controller.view.state)

    @property
    def writer(self):
        """The broker that takes the points."""
        return next((b for b in self.three.brokers.values() if b.keeper.record.epoch is not None), None)

    async def status(self):
        return (await self.store.get(CLUSTER, "test"))["status"].get("restorePoint", {})

    async def before_request(self, request, broker_id):
        if self.before_step is not None:
            await self.before_step(request.step, broker_id)

    def once_before(self, wanted_step, action):
        """Run `action` before the next request of a step. The requests to all brokers wait for it."""
        self.before_step = once_before(wanted_step, action)

    async def create(self, *names, partitions=1, replicas=3, config=()):
        for name in names:
            await self.three.made.create_topic(name, partitions, KEEP | dict(config), replicas=replicas)
        for name in names:
            for index in range(partitions):
                await leader_of(self.three, name, index)

    async def producer(self, transactional_id="app"):
        return await Producer(self.three, transactional_id=transactional_id).init()

    async def write(self, topic, *values, key=None, index=0):
        """Write one batch for each value, outside transactions."""
        for value in values:
            now_ms = self.three.made.machines.clock.now_ms()
            body = produce(topic, {index: build_batch([Record(timestamp=now_ms, key=key, value=value)])})

            async def attempt(body=body):
                leader = await leader_of(self.three, topic, index)
                return row(await request(self.three, leader, ApiKey.PRODUCE, PRODUCE_V, body)).error_code

            await eventually(attempt, lambda code: not code)

    async def commit_offset(self, topic, offset):
        body, key = commit_body({0: offset}, topic=topic), ApiKey.OFFSET_COMMIT
        response = await request(self.three, await coordinator(self.three), key, NEWEST[key], body)
        assert not response.topics[0].partitions[0].error_code

    async def delete_records(self, topic, offset):
        partitions = [{"partition_index": 0, "offset": offset}]
        body = {"topics": [{"name": topic, "partitions": partitions}], "timeout": timedelta(seconds=30)}
        response = await request(
            self.three, await leader_of(self.three, topic), ApiKey.DELETE_RECORDS, 2, body
        )
        assert not response.topics[0].partitions[0].error_code

    async def take_point(self):
        """Request a point, and return it when it is announced."""
        await until(lambda: self.writer is not None)
        now_ms = self.three.made.machines.clock.now_ms()
        self.writer.cuts.writer.request()
        await until(lambda: self.state.taken_at_ms >= now_ms)
        return await load_newest_point(self.memory, self.cluster_id)

    def keys(self, text):
        return {key for key in self.memory.objects if text in key}

    def lose(self):
        """Return the bucket as it is now."""
        bucket = MemoryStore()
        bucket.objects.update(self.memory.objects)
        return bucket

    async def restore(self, bucket=None, target="Point", **spec):
        return await restore(self._directory, bucket or self.lose(), self.cluster_id, target, **spec)


@contextlib.asynccontextmanager
async def source(directory, interval_s=600, memory=None, *, source_class=Source, **settings):
    """Yield a cluster that has taken its first point. Without `interval_s`, the setting has its default."""
    memory, send = memory or MemoryStore(), Links.send
    faulty = FaultyStore(memory, None)
    made = []

    async def hooked_send(links, broker_id, message):
        if made:
            await made[0].before_request(message, broker_id)
        return await send(links, broker_id, message)

    if interval_s is not None:
        settings["tiering_restore_point_interval_ms"] = str(interval_s * 1000)
    with patched([(Links, "send", hooked_send)]):
        async with trio(directory, bucket=faulty, **settings) as three:
            made.append(source_class(three, memory, faulty, directory))
            if interval_s:
                await until(lambda: made[0].state.name)
            yield made[0]


@dataclass
class Restored:
    """`status.restore`, and what a `read_committed` consumer and the group `g` find in the new cluster."""

    status: dict
    records: dict = field(default_factory=dict)
    offsets: dict = field(default_factory=dict)
    access_rules: list = field(default_factory=list)

    def values(self, topic, index=0):
        assert self.status["phase"] == "Completed", self.status["message"]
        return [seen.value for seen in self.records[topic, index]]


async def restore(
    directory,
    bucket,
    cluster_id,
    target="Point",
    *,
    inspect=None,
    allow_gaps=False,
    as_of="",
    point_time="",
    **spec,
):
    """Restore into a new cluster of one broker and read everything. `inspect` then gets a connection to the broker."""
    bootstrap = {"fromBucket": "Required", "clusterId": str(cluster_id), "recoveryTarget": target}
    if as_of:
        bootstrap["asOf"] = as_of
    if point_time:
        bootstrap["pointTime"] = point_time
    if allow_gaps:
        bootstrap["allowGaps"] = True
    async with site(directory, bucket, bootstrap=bootstrap, **spec) as place:
        place.start_restore()
        await until(lambda: place.status.get("phase") in ("Completed", "Stalled"))
        restored = Restored(place.status)
        if place.status["phase"] == "Stalled":
            return restored
        broker = await place.start_broker(log_cleaner_enable="false")
        client = await place.made.connect(broker)
        for topic in list(place.view.topics.values()):
            for index in range(0 if topic.topic_name in INTERNAL_TOPICS else topic.partition_count):
                restored.records[topic.topic_name, index] = await consume(
                    broker, client, topic.topic_name, index
                )
        # If the bucket has no group offsets, their topic is created on first use.
        if (offsets_topic := place.view.topics.get("__consumer_offsets")) is not None:
            await coordinates(broker, offsets_topic.partition_count)
            restored.offsets = await committed(client)
        restored.access_rules = (await place.store.list(ACCESS_RULES))[0]
        if inspect is not None:
            await inspect(broker, client)
        return restored


async def consume(broker, client, topic, index=0, offset=None):
    """Wait until a partition has no open transaction, and read it with `read_committed`."""
    await until(
        lambda: (
            (partition := broker.replicas.find(topic, index)) is not None
            and partition.is_leader
            and partition.alignment is Alignment.NONE
            and partition.last_stable_offset == partition.log.end_offset
        )
    )
    partition, records = broker.replicas.partition(topic, index), []
    offset = partition.log_start_offset if offset is None else offset
    while offset < partition.log.end_offset:
        body = fetch(topic, {index: offset}, max_wait_ms=500) | {"isolation_level": 1}
        response = row(await client.ask(ApiKey.FETCH, FETCH_V, body))
        assert not response.error_code, f"{topic}-{index} at {offset}: error {response.error_code}"
        aborted = [(txn.producer_id, txn.first_offset) for txn in response.aborted_transactions or ()]
        seen, offset = read_committed(bytes(response.records or b""), aborted, offset)
        records += seen
    return records
