"""Verification finds damaged tails, and does not mistake the work of a running cluster for damage."""

import pytest
from tests.harness.tiered.bucket_support import OLD, ORDERS, log_of, put_partition, put_topic
from tests.harness.tiered.stored_tails import EPOCH, name_of, piece, put_point, put_tail, time_of
from tests.virtual.async_plugin import run_with
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_broker.tiering.batch_check import BatchCheck
from strandline_tiered.formats.keys import tails_prefix
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.reading.tail_check import check_tails
from strandline_tiered.reading.verify import PointCheck, Verifier
from strandline_tiered.tails.chain import delete_tails_below, list_tails

pytestmark = run_with(run_with_virtual_threads)

BOTH_DEPTHS = pytest.mark.parametrize("log_check", [None, BatchCheck], ids=["shallow", "deep"])


async def filled(store=None):
    """Return a bucket with point 7 at offset 20, and tails 8 and 9 up to offsets 30 and 50."""
    store = store or MemoryStore()
    await put_partition(store, ORDERS.partition(0), (0, 20))
    await put_topic(store, ORDERS, 1)
    await put_point(store, 7, 20)
    await put_tail(store, 8, [piece(20, 30)])
    await put_tail(store, 9, [piece(30, 40), piece(40, 50)])
    return store


@BOTH_DEPTHS
async def test_abandoned_objects_and_tails_below_the_point_are_no_findings(log_check):
    store = await filled()
    store.objects[name_of(6).tail_key(OLD)] = b"awaits its deletion"
    store.objects[name_of(10).batches_key(OLD, 2, 0)] = b"abandoned"
    await put_tail(store, 11, [piece(50, 55)], previous=9)
    findings = []
    (chain,) = (await Verifier(store, findings.append, log_check=log_check).run()).chains
    assert findings == []
    assert (chain.tails, chain.point_at_ms, chain.restorable_at_ms) == (3, time_of(7), time_of(11))


@BOTH_DEPTHS
@pytest.mark.parametrize(
    ("key", "content", "problem"),
    [
        (name_of(9).batches_key(OLD, 0, 1), None, "is missing"),
        (name_of(9).batches_key(OLD, 0, 1), b"short", "has 5 bytes instead of"),
        (name_of(9).tail_key(OLD), None, "is missing"),
        (name_of(9).tail_key(OLD), b"garbage", "is unreadable"),
    ],
)
async def test_a_broken_chain_ends_before_the_damage(log_check, key, content, problem):
    store = await filled()
    await put_tail(store, 10, [piece(50, 55)])
    del store.objects[key]
    if content is not None:
        store.objects[key] = content
    findings = []
    totals = await Verifier(store, findings.append, log_check=log_check).run()
    (finding,) = findings
    assert f"{key} {problem}" in finding.meaning
    assert (totals.damaged, totals.chains[0].restorable_at_ms) == (1, time_of(8))


async def test_damaged_tails_are_no_finding_about_the_point():
    store = await filled()
    del store.objects[name_of(8).tail_key(OLD)]
    findings = []
    assert await Verifier(store, findings.append).check_point(OLD) == PointCheck(name_of(7))
    assert findings == [], "a broker would retract the point"


def with_flipped_bit(data: bytes) -> bytes:
    return data[:-1] + bytes([data[-1] ^ 1])


@pytest.mark.parametrize(
    ("pieces", "end", "problem"),
    [
        ([piece(50, 60)._replace(data=with_flipped_bit(log_of(50, 60, EPOCH)))], None, "match its checksum"),
        ([piece(50, 60)._replace(data=log_of(55, 65, EPOCH))], None, "outside the expected range"),
        ([piece(55, 60)], None, "in orders-0, offsets 50 to 54 are missing"),
        ([piece(50, 55), piece(60, 65)], None, "offsets 55 to 59 are missing"),
        ([piece(60, 65)], LogEnd(65, EPOCH, log_start=55), "offsets 55 to 59 are missing"),
        ([piece(45, 60)], None, "the offsets from 45 are stored twice"),
        ([piece(50, 60)._replace(previous_epoch=3)], None, "from offset 50 belong to another history"),
        ([piece(50, 55), piece(55, 60)._replace(previous_epoch=3)], None, "from offset 55 belong to another"),
        ([piece(50, 60)._replace(data=log_of(50, 60, EPOCH - 1))], None, "offset 50 is out of order"),
        ([piece(50, 60)], LogEnd(60, EPOCH + 1), "do not end in leader epoch 5"),
        ([], LogEnd(50, EPOCH + 1), "do not end in leader epoch 5"),
        ([piece(50, 60)], LogEnd(65, EPOCH), "end at offset 60 instead of 65"),
        ([], LogEnd(45, EPOCH), "end at offset 50 instead of 45"),
    ],
)
async def test_only_a_deep_check_finds_wrong_contents(pieces, end, problem):
    store = await filled()
    await put_tail(store, 10, pieces, end=end)
    assert (await check_tails(store, OLD)).problem == ""
    chain = await check_tails(store, OLD, BatchCheck)
    assert problem in chain.problem
    assert chain.problem.startswith(f"{tails_prefix(OLD)}0000000001-0000000010")
    assert chain.restorable_at_ms == time_of(9)


@pytest.mark.parametrize(
    ("pieces", "end"),
    [
        pytest.param([], LogEnd(50, EPOCH), id="idle"),
        pytest.param([piece(60, 70)], LogEnd(70, EPOCH, log_start=60), id="records were deleted"),
        pytest.param([], LogEnd(70, log_start=70), id="all records were deleted"),
        pytest.param([piece(50, 70)._replace(data=log_of(60, 65, EPOCH))], None, id="compacted"),
        pytest.param([piece(50, 70)._replace(data=b"")], None, id="compacted completely"),
    ],
)
async def test_a_deep_check_accepts_deleted_records(pieces, end):
    store = await filled()
    await put_tail(store, 10, pieces, end=end)
    chain = await check_tails(store, OLD, BatchCheck)
    assert (chain.problem, chain.tails) == ("", 3)


@pytest.mark.parametrize(("start", "problem"), [(50, ""), (60, "offsets 55 to 59 are missing")])
async def test_the_first_tail_may_start_before_the_point_but_not_after_it(start, problem):
    store = await filled()
    await put_point(store, 10, 55)
    await put_tail(store, 11, [piece(start, 70)], previous=9)
    chain = await check_tails(store, OLD, BatchCheck)
    assert chain.problem.endswith(problem)
    assert chain.tails == (0 if problem else 1)


class Overtaking(MemoryStore):
    """Stores the next point and deletes the tails just before the read of `trigger_key`."""

    trigger_key = None

    async def get(self, key, start=0, end=None):
        if key == self.trigger_key:
            self.trigger_key = None
            await put_point(self, 10, 50)
            await delete_tails_below(self, await list_tails(self, OLD), name_of(10))
            await put_tail(self, 11, [piece(50, 55)])
        return await super().get(key, start, end)


@pytest.mark.parametrize("key", [name_of(8).tail_key(OLD), name_of(9).batches_key(OLD, 0, 1)])
async def test_tails_that_a_running_cluster_deletes_are_no_damage(key):
    store = await filled(Overtaking())
    store.trigger_key = key
    chain = await check_tails(store, OLD, BatchCheck)
    assert (chain.problem, chain.point_at_ms, chain.restorable_at_ms) == ("", time_of(10), time_of(11))


async def test_a_tail_that_was_stored_during_the_listing_is_not_missing():
    class SlowListing(MemoryStore):
        passed_key = name_of(8).tail_key(OLD)

        async def list(self, prefix, *, after=""):
            async for info in super().list(prefix, after=after):
                if info.key == self.passed_key:
                    self.passed_key = None
                else:
                    yield info

    chain = await check_tails(await filled(SlowListing()), OLD)
    assert (chain.problem, chain.tails) == ("", 2)
