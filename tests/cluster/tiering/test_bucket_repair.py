"""One flipped bit or one vanished object at a time, in each kind of object in the bucket, with three brokers."""

import asyncio
import contextlib
from functools import partial
from uuid import UUID

import pytest
from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.problem_polls import problems_of
from tests.harness.brokers.raw_client import FETCH_V, fetch, row
from tests.harness.brokers.trio import TOPIC, ask, trio
from tests.harness.tiered.tiered_trio import Away, local_starts, read_all, started, texts, tier, tiered, write
from tests.virtual.faulty_store import Fault, FaultyStore, Kind
from tests.virtual.memory_store import MemoryStore

from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_broker.problems import Kind as ProblemKind
from strandline_broker.problems import Tier
from strandline_broker.seams.disk import Inodes
from strandline_broker.tiering import archiver, scrub
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_operator.controller.runtime.health_poller import HealthPoller
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode
from strandline_tiered.protocol.machine import ArchiverPhase, Context
from strandline_tiered.protocol.newest_objects import problem_of
from strandline_tiered.protocol.rebuild import find_entries
from strandline_tiered.reading.verify import Verifier

COUNT = 40
KEEP = {"local.retention.bytes": "-1", "local.retention.ms": "-1"}


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(archiver, "Context", partial(Context, tail_entries=2, page_entries=2))
    monkeypatch.setattr(scrub, "FRESH_S", 0.0)


class Site:
    """A tiered topic whose sealed segments are all in the bucket."""

    def __init__(self, three, bucket, store):
        self.three, self.bucket, self.store = three, bucket, store

    @property
    def archiver(self):
        leader = self.three.leader()
        return (
            next((found for found in leader.tiering if found.keys.topic == TOPIC), None) if leader else None
        )

    def is_ready(self):
        return self.archiver is not None and self.archiver.state.confirmed is not None

    def keys(self, suffix, marker=f"/{TOPIC}-"):
        return sorted(key for key in self.bucket.objects if key.endswith(suffix) and marker in key)

    def damage(self, key, position):
        """Flip a bit, or remove the object if `position` is None."""
        data = bytearray(self.bucket.objects.pop(key))
        if position is not None:
            data[position] ^= 4
            self.bucket.objects[key] = bytes(data)

    def count(self, what):
        return sum(getattr(broker.problems, what)[Tier.BUCKET] for broker in self.three.brokers.values())

    async def repaired(self, count=1):
        await until(lambda: self.count("repairs") >= count)

    async def offload(self):
        """Let local retention delete every sealed segment on every replica."""
        config = {"name": "local.retention.bytes", "config_operation": 0, "value": "1"}
        resource = {"resource_type": 2, "resource_name": TOPIC, "configs": [config]}
        await ask(
            self.three, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, {"resources": [resource], "validate_only": False}
        )
        await tiered(self.three, COUNT - 10)

    async def assert_intact(self):
        assert await read_all(self.three, self.three.leader()) == texts(0, COUNT)
        findings = []
        await Verifier(self.bucket, findings.append, log_check=BatchCheck).run()
        assert [finding for finding in findings if finding.is_damage] == []
        assert self.count("losses") == 0

    async def status(self, field):
        async def fetch_report(lease, path):
            return problems_of(self.three.brokers[lease.broker_id], path)

        await HealthPoller(self.three.made.controller, fetch_report, now).poll()
        async with asyncio.timeout(70):
            while field not in (status := (await self.three.made.store.get("Topic", TOPIC))["status"]):
                await asyncio.sleep(1)
        return str(status[field])


@contextlib.asynccontextmanager
async def site(directory, *, scrub_ms=2000):
    bucket = MemoryStore(checks_checksums=False)
    store = FaultyStore(bucket)
    settings = {
        "tiering_scrub_interval_ms": str(scrub_ms),
        "tiering_offsets_snapshot_interval_ms": "1000",
        "log_retention_check_interval_ms": "500",
    }
    async with trio(directory, bucket=store, **settings) as three:
        await started(three, **{**KEEP, "internal.segment.bytes": "2000", "index.interval.bytes": "500"})
        await write(three, 0, COUNT)
        found = Site(three, bucket, store)
        await until(lambda: all(tier(three, n).tiered_through >= COUNT - 5 for n in three.brokers))
        await asyncio.sleep(1)
        yield found


class Denied:
    """A fault plan that rejects every upload of a segment."""

    def draw(self, operation, key):
        return Fault(Kind.REFUSED) if operation == "put" and key.endswith(".seg") else None


async def test_damage_anywhere_in_a_segment_is_repaired_before_its_local_copies_are_deleted(tmp_path):
    async with site(tmp_path, scrub_ms=3_600_000) as found:
        keys = found.keys(".seg")
        log_bytes = found.archiver.state.published.entries[0].log_bytes
        # A batch's offset, a record, the block checksum, the offset index, the producers, the footer, and all of it.
        positions = (7, 200, log_bytes, log_bytes + 7, -160, -20, None)
        for key, position in zip(keys, positions, strict=False):
            found.damage(key, position)
        await found.offload()
        await until(lambda: not set(keys[: len(positions)]) & set(found.bucket.objects))
        await found.assert_intact()
        assert found.count("repairs") == len(positions)
        assert "is damaged" in await found.status("repaired")


async def test_every_kind_of_metadata_is_written_again(tmp_path):
    async with site(tmp_path) as found:
        await ask(found.three, ApiKey.FIND_COORDINATOR, 2, {"key": "g", "key_type": 0})
        offsets = {"name": TOPIC, "partitions": [{"partition_index": 0, "committed_offset": 3}]}
        body = {
            "group_id": "g",
            "generation_id_or_member_epoch": -1,
            "member_id": "",
            "topics": [offsets],
        }
        while not found.keys(".offsets", ""):
            for broker in found.three.brokers.values():
                async with found.three.client(broker) as client:
                    await client.ask(ApiKey.OFFSET_COMMIT, 8, body)
            await asyncio.sleep(1)
        await found.offload()
        kinds = [(".page",), (".manifest",), (".topic",), (".offsets", ""), (".cluster", "")]
        # Byte 5 is the version, whose damage must not look like an object of a newer release.
        cases = [(kind, position) for kind in kinds for position in (5, -1, None)]
        for number, (kind, position) in enumerate([*cases, ((".claim",), None)], 1):
            found.damage(found.keys(*kind)[-1], position)
            await found.repaired(number)
            await asyncio.sleep(0.5)
            assert kind == (".claim",) or not await problem_of(found.bucket, found.keys(*kind)[-1])
        assert found.keys(".claim")
        await found.assert_intact()


@pytest.mark.parametrize("position", [30, None])
async def test_a_new_leader_rebuilds_the_manifest_from_the_segments(tmp_path, position):
    async with site(tmp_path, scrub_ms=3_600_000) as found:
        await found.offload()
        (key,) = found.keys(".manifest")
        found.damage(key, position)
        await found.three.crash(found.three.leader().config.broker_id)
        await found.repaired()
        assert found.archiver.state.phase is ArchiverPhase.READY
        await found.assert_intact()


async def test_a_new_leader_repeats_the_checks_of_the_records_that_it_still_has(tmp_path):
    """Its manifest may name other objects, if the one that recorded a repair has vanished."""
    async with site(tmp_path, scrub_ms=3_600_000) as found:
        three = found.three
        found.archiver.tier.note_checked(10)
        await until(lambda: all(tier(three, n).guard.checked_through == 10 for n in three.brokers))
        found.damage(found.keys(".seg")[1], 200)
        await three.crash(three.leader().config.broker_id)
        await until(found.is_ready)
        await found.offload()
        assert found.count("repairs") == 1


async def test_a_rebuild_prefers_the_replacement_of_a_damaged_object(tmp_path):
    """Restore points keep a replaced object, so a rebuild can find both."""
    async with site(tmp_path, scrub_ms=3_600_000) as found:
        keys, epochs = found.archiver.keys, found.archiver.local_epochs
        key = found.keys(".seg")[1]
        intact, name = found.bucket.objects[key], keys.parse(key)
        for object_id in (UUID(int=0), UUID(int=(1 << 128) - 1)):
            found.bucket.objects[damaged := keys.key(name._replace(object_id=object_id))] = intact
            found.damage(damaged, 200)
        assert (await find_entries(found.bucket, keys, range(15), epochs))[1].name == name

        # The leader had only the end of the damaged object's records.
        for other in found.keys(".seg")[1:4]:
            del found.bucket.objects[other]
        found.bucket.objects[key] = intact
        found.damage(key, 200)
        end = await found.archiver.uploader.upload_again(found.archiver.partition, keys, 7, 10)
        entries = await find_entries(found.bucket, keys, range(5, 10), epochs)
        assert entries[-1].name == end.name


async def test_no_replica_deletes_its_copy_while_the_repair_fails(tmp_path):
    async with site(tmp_path) as found:
        three, key = found.three, found.keys(".seg")[2]
        found.store.plan = Denied()
        found.damage(key, 200)
        offloading = asyncio.create_task(found.offload())
        await until(lambda: min(local_starts(three)) > 0)
        await three.crash(three.leader().config.broker_id)
        await until(found.is_ready)
        for broker in three.brokers.values():
            assert tier(three, broker.config.broker_id)._bounds.deletable_end == 10, (
                "also if the disk is full"
            )
        await asyncio.sleep(3)
        assert local_starts(three) == [10, 10]
        assert key in found.bucket.objects
        assert ProblemKind.OBJECT_DAMAGED in {problem.kind for problem in three.leader().problems}
        found.store.plan = None
        await offloading
        await found.assert_intact()


class Usage:
    """What a volume reports when `ratio` of its bytes or inodes are used, whatever its broker deletes."""

    TOTAL = 10**12
    """The volume is so large that the test's earlier writes predict no growth."""

    def __init__(self, ratio):
        self.used = round(self.TOTAL * ratio)

    def free_bytes(self):
        return self.TOTAL - self.used

    def total_bytes(self):
        return self.TOTAL

    def inodes(self):
        return Inodes(self.TOTAL - self.used, self.used, self.TOTAL)


def fill(broker, resource, ratio):
    watch = broker.disk_watch if resource == "bytes" else broker.inode_watch
    watch._disk = Usage(ratio)
    if resource == "inodes" and watch.inodes is None:
        broker.tasks.keep(watch.run)  # it has ended, because the volume had no limit


@pytest.mark.parametrize("resource", ["bytes", "inodes"])
@pytest.mark.parametrize("is_leader", [True, False])
async def test_a_filling_volume_has_objects_checked_before_it_deletes_their_records(
    tmp_path, resource, is_leader
):
    async with site(tmp_path, scrub_ms=3_600_000) as found:
        three = found.three
        broker = next(broker for broker in three.brokers.values() if (broker is three.leader()) == is_leader)
        log = three.partition(broker.config.broker_id).log
        found.damage(found.keys(".seg")[1], 200)
        fill(broker, resource, 0.835)
        await until(lambda: log.start_offset >= COUNT - 10)
        assert found.count("repairs") == 1
        await found.assert_intact()


@pytest.mark.parametrize("resource", ["bytes", "inodes"])
async def test_an_unreachable_bucket_delays_deletions_only_until_the_threshold_is_near(tmp_path, resource):
    async with site(tmp_path, scrub_ms=3_600_000) as found:
        three = found.three
        found.store.plan = Away()
        for broker in three.brokers.values():
            fill(broker, resource, 0.835)
        await asyncio.sleep(10)
        assert local_starts(three) == [0, 0, 0]
        for broker in three.brokers.values():
            fill(broker, resource, 0.841)
        await asyncio.sleep(2)
        assert min(local_starts(three)) > 0
        assert not any(broker.disk_watch.pressure.rate for broker in three.brokers.values())
        found.store.plan = None


async def test_a_follower_with_the_only_copy_becomes_the_leader(tmp_path):
    async with site(tmp_path) as found:
        three = found.three
        first, holder = three.leader().config.broker_id, three.isr()[-1]
        for broker_id in set(three.brokers) - {holder}:
            delete_oldest(three.partition(broker_id).log, 4)
        found.damage(found.keys(".seg")[1], None)
        await found.repaired()
        assert first != holder == three.leader().config.broker_id
        await found.offload()
        await found.assert_intact()


@pytest.mark.parametrize("position", [200, None])
async def test_the_status_names_records_without_a_good_copy(tmp_path, position):
    async with site(tmp_path) as found:
        await found.offload()
        three, key = found.three, found.keys(".seg")[1]
        intact = found.bucket.objects[key]
        found.damage(key, position)
        code = ErrorCode.NONE
        async with three.client(three.leader()) as client, asyncio.timeout(60):
            while code != ErrorCode.CORRUPT_MESSAGE:
                assert code in (ErrorCode.NONE, ErrorCode.KAFKA_STORAGE_ERROR)
                await asyncio.sleep(0.5)
                code = row(await client.ask(ApiKey.FETCH, FETCH_V, fetch(TOPIC, {0: 5}))).error_code
        assert "records 5 to 9" in await found.status("lost")
        assert await read_all(three, three.leader(), 10) == texts(10, COUNT)
        found.bucket.objects[key] = intact
        await until(lambda: not found.archiver.losses)
        assert await read_all(three, three.leader()) == texts(0, COUNT)
