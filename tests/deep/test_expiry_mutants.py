"""Rules against early expiry that `test_clock_mutants.py` does not reach, each with a small scenario and a mutant."""

import asyncio
import random
from datetime import datetime
from types import SimpleNamespace

import pytest
from tests.harness.brokers.trio import patch_spec, trio
from tests.harness.brokers.wrong_clocks import MONTH_MS, coordinator_starts_ahead
from tests.harness.mutation.source_mutant import mutate
from tests.harness.points.cluster import Failing, source
from tests.harness.replica.tiered_support import (
    KEYS,
    NOW_MS,
    Inline,
    InlineThreads,
    Waiter,
    led,
    sealed,
    uploader,
)
from tests.harness.tiered.bucket_objects import verify_segment
from tests.harness.txn.cluster import FIRST, Producer, create
from tests.virtual.memory_store import MemoryStore
from tests.virtual.seams import SimClock
from tests.virtual.virtual_run import run_on_virtual_time

from strandline_broker.backup.writer.point_schedule import REPORT_AFTER_FAILURES, PointSchedule
from strandline_broker.coordinator import transactions
from strandline_broker.coordinator.id_limit import IdLimit
from strandline_broker.log.producers import decode, snapshot_path
from strandline_broker.rollback.write_back import WriteBack
from strandline_broker.seams.clock import AgreedClock
from strandline_broker.tiering.bucket import Tiering
from strandline_broker.tiering.retention import RetentionPauses
from strandline_broker.tiering.uploader import SegmentUploader
from strandline_broker.txn import series
from strandline_cluster.model import CLUSTER, PARTITION_SET, PartitionSet, Recovery
from strandline_cluster.settings.cluster_settings import TRANSACTIONS_PARTITIONS
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.produce import new_result
from strandline_tiered.protocol.messages import Upload
from strandline_tiered.stores.object_store import PartsSource


def disputed_clock(true_ms, *, skew_ms=MONTH_MS):
    """Return a wrong clock that is unconfirmed, because another clock reports the true time."""
    machine = SimClock(asyncio.get_running_loop())
    machine.jump_ms = true_ms + skew_ms - machine.now_ms()
    clock = AgreedClock(machine)
    clock.mark_unconfirmed([clock.machine_lead_ms() - skew_ms])
    return clock


async def point_withdrawal(directory, monkeypatch):
    async with source(directory) as cluster:
        terms, clock = cluster.writer.cuts.terms, disputed_clock(cluster.writer.clock.now_ms())
        monkeypatch.setattr(terms, "_clock", clock)
        cluster.faulty.plan = Failing(".part")

        async def survives_failures():
            for _ in range(REPORT_AFTER_FAILURES):
                terms.request_point()
                await asyncio.sleep(2)
            return cluster.state.protects

        assert await survives_failures(), "too early"
        clock.trust_machine()
        assert not await survives_failures()


async def retention_pause(directory, monkeypatch):
    async with trio(directory) as three:
        broker, clock = three.brokers[0], disputed_clock(NOW_MS)
        state = SimpleNamespace(suspension="", restored_as_of="2023-11-14T00:00:00Z", restored_at_ms=NOW_MS)
        tiering = Tiering.open(
            broker.config,
            MemoryStore(),
            broker.cluster_id,
            incarnation="test",
            clock=clock,
            rng=random.Random(0),
            threads=InlineThreads(),
            disk=None,
            view=SimpleNamespace(state=state, cluster=None),
            problems=broker.problems,
        )
        assert tiering.retention._pauses.is_paused(), "too early"
        clock.trust_machine()
        assert not tiering.retention._pauses.is_paused()


async def write_back_stamp(directory, monkeypatch):
    """The store has an earlier topic of the same name, so the write-back starts that topic's grace period."""
    async with trio(directory) as three:
        await create(three, "out")
        await asyncio.sleep(0.5)
        view = three.brokers[0].view
        known = next(obj for obj in view.saved_objects(PARTITION_SET) if obj["spec"]["topicName"] == "out")
        earlier = known | {"spec": known["spec"] | {"topicId": str(KEYS.topic_id)}}
        write_back = WriteBack(0, three.made.store, view, disputed_clock(NOW_MS, skew_ms=-MONTH_MS))
        *_, hidden = write_back._recovered_slices({"earlier": earlier}, Recovery())
        since = datetime.fromisoformat(PartitionSet.from_object(hidden).deleting_since)
        assert since.timestamp() * 1000 == NOW_MS, "too early"


async def id_expiry(directory, monkeypatch):
    monkeypatch.setattr(series, "MIN_SUCCESSORS", 2)
    async with trio(directory, transactional_ids_max="10", transactional_id_early_expiration_ms="1") as three:
        await patch_spec(three.made.store, CLUSTER, "test", "config", {TRANSACTIONS_PARTITIONS: "1"})
        await create(three, "out")
        for number in range(10):
            producer = await Producer(three, transactional_id=f"sink-0-{number}").init()
            await producer.send("out", FIRST)
            await producer.end()
            await asyncio.sleep(0.02)
        limit = (await producer.coordinator()).transactions.id_limit
        assert limit.count == 10, "too early"
        await Producer(three, transactional_id="billing").init()
        assert limit.expired_idle_ms is not None


async def uploaded_producers(directory, monkeypatch):
    """The producer wrote only to the first segment, and the upload of the second must rebuild its state."""
    partition, store, clock = led(1), MemoryStore(), disputed_clock(NOW_MS)
    log = partition.log
    log.seal(NOW_MS)
    batch = build_batch([Record(value=b"value", timestamp=NOW_MS)])
    partition.stage(Waiter(), new_result(0), memoryview(bytearray(batch)), NOW_MS)
    partition.write_staged()
    log.seal(NOW_MS)
    log.disk.write_atomic(snapshot_path(log.directory, log.end_offset), b"damaged")

    async def upload_and_count_producers():
        uploads = uploader(store)
        uploads.executor, uploads._clock = Inline(), clock
        store.objects.clear()
        for segment in sealed(partition):
            entry = await uploads.upload(partition, KEYS, Upload(segment.base_offset, segment))
        tail = verify_segment(PartsSource([store.objects[entry.key(KEYS)]]))
        return len(decode(tail.companions.producers))

    assert await upload_and_count_producers() == 1, "too early"
    clock.trust_machine()
    assert await upload_and_count_producers() == 0


# The arguments of `mutate`, by scenario.
MUTANTS = {
    point_withdrawal: (PointSchedule, "note_followed_up", ".earliest_ms", ".now_ms"),
    retention_pause: (RetentionPauses, "of", ".earliest_ms", ".now_ms"),
    write_back_stamp: (WriteBack, "_recovered_slices", ".latest_ms", ".now_ms"),
    id_expiry: (IdLimit, "admit_new_id", "return\n", "return self._start_search()\n"),
    uploaded_producers: (SegmentUploader, "_upload", ".earliest_ms", ".now_ms"),
}


@pytest.mark.parametrize("scenario", MUTANTS)
def test_a_scenario_passes_with_its_rule(scenario, monkeypatch, tmp_path):
    run_on_virtual_time(scenario(tmp_path, monkeypatch))


@pytest.mark.parametrize("scenario", MUTANTS)
def test_a_scenario_fails_without_its_rule(scenario, monkeypatch, tmp_path):
    mutate(monkeypatch, *MUTANTS[scenario])
    with pytest.raises(AssertionError, match="too early"):
        run_on_virtual_time(scenario(tmp_path, monkeypatch))


def test_a_coordinator_that_never_doubts_the_time_aborts_a_transaction(monkeypatch, tmp_path):
    monkeypatch.setattr(transactions, "MAX_SKEW_MS", 1 << 62)
    with pytest.raises(AssertionError, match=r"PRODUCER_FENCED|INVALID_PRODUCER_EPOCH|INVALID_TXN_STATE"):
        run_on_virtual_time(coordinator_starts_ahead(tmp_path))
