"""Merges of small objects keep every record readable, whatever happens meanwhile (docs/design/tiering.md#merges)."""

import asyncio
import random
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
from tests.harness.histories.merges import append_with_hidden_time, check_merge, restored_at, store_objects
from tests.harness.replica.archiver_world import Always, run_in_archiver_world
from tests.harness.replica.merging import Quiet
from tests.harness.replica.tiered_support import KEYS, NOW_MS, LoopClock, led
from tests.harness.replica.transactional import end, read_committed_remote, write
from tests.virtual.faulty_store import Fault, Kind

from strandline_backup.restore.filler import has_marker
from strandline_backup.restore.plan import FoundPartition
from strandline_broker.log.state.transactions import decode_aborted, encode_aborted
from strandline_broker.replica.remote_reads import RemoteReads
from strandline_broker.tiering import archiver
from strandline_broker.tiering.divergence import load_offloaded
from strandline_broker.tiering.merging import merger
from strandline_broker.tiering.uploader import Pace
from strandline_tiered.formats.keys import ManifestName, PageName, SegmentName
from strandline_tiered.formats.manifest_format import encode_manifest
from strandline_tiered.formats.point_cut import Cut, OpenTransaction
from strandline_tiered.formats.segment_object import build, parse_trailer
from strandline_tiered.protocol.machine import Context, step
from strandline_tiered.protocol.messages import Repair, RepairDue, Repaired, RewriteDue
from strandline_tiered.protocol.point_pins import Pins
from strandline_tiered.protocol.rebuild import find_entries
from strandline_tiered.reading.verify import Verifier
from strandline_tiered.stores.object_store import PartsSource

MERGED = [(0, 19), (19, 20)]
DAY_MS = 86_400_000


async def twenty(world):
    quiet = Quiet(world)
    await quiet.upload(20)
    return quiet


async def with_abort(world):
    """Return twenty objects. Producer 5 aborts offset 8 at offset 10, and commits offset 12 at offset 13."""
    quiet = Quiet(world)
    await quiet.upload(8)
    write(quiet.partition, [b"aborted"], (5, 0, 0))
    await quiet.upload(1)
    end(quiet.partition, 5, 0, commit=False)
    await quiet.upload(1)
    write(quiet.partition, [b"committed"], (5, 0, 1), timestamp=NOW_MS + 5)
    end(quiet.partition, 5, 0, commit=True)
    await quiet.upload(10)
    return quiet


async def alter_abort(quiet, offset, **fields):
    """Change the only aborted transaction of an object."""
    key, bucket = quiet.manifest.find(offset).key(KEYS), quiet.world.bucket
    content = bucket.objects[key]
    trailer = parse_trailer(content, len(content))
    (abort,) = decode_aborted(trailer.aborted_transactions)
    companions = trailer.companions._replace(aborted_transactions=encode_aborted([abort._replace(**fields)]))
    await bucket.put(
        key, build(trailer.footer.info, PartsSource([content[: trailer.footer.log_bytes]]), companions)
    )


def old_log(quiet, start, end_offset):
    """Return the log of an old backup."""
    partition = led(0, epoch=quiet.partition.leader_epoch)
    write(partition, [b"old"] * end_offset)
    partition.start_tiering()  # A tiered log keeps the epochs of its offloaded records.
    partition.log.advance_start(start)
    assert (partition.log.start_offset, partition.log.end_offset) == (start, end_offset)
    return partition.log


@pytest.mark.parametrize("seed", range(5))
def test_readers_get_the_same_results_after_a_merge(seed):
    run_in_archiver_world(partial(check_merge, seed=seed))


def test_the_inputs_stay_until_a_manifest_is_confirmed_and_no_point_needs_them():
    async def scenario(world):
        quiet = await twenty(world)
        await quiet.begin_merge()
        world.store.plan = Always("list")
        await asyncio.sleep(5)
        assert (quiet.ranges, len(world.names(SegmentName))) == (MERGED, 21)
        quiet.archiver.set_pins(Pins())
        world.store.plan = None
        await quiet.settle()
        assert len(world.names(SegmentName)) == 21
        quiet.archiver.set_pins(Pins(None))
        quiet.archiver.delete_unpinned()
        await quiet.settle()
        assert len(world.names(SegmentName)) == 2
        assert await quiet.offsets() == list(range(20))

    run_in_archiver_world(scenario)


def test_pages_are_merged_too(monkeypatch):
    async def scenario(world):
        quiet = Quiet(world)
        await quiet.upload(45)
        old_pages = set(world.names(PageName))
        await quiet.merge()
        assert len(old_pages) == len(set(world.names(PageName)) - old_pages) == 3
        assert len(world.names(SegmentName)) == quiet.manifest.entry_count == 9
        assert await quiet.offsets() == list(range(45))

    monkeypatch.setattr(archiver, "Context", partial(Context, tail_entries=10, page_entries=10))
    run_in_archiver_world(scenario)


@pytest.mark.parametrize("obstacle", ["uploads off", "compacted", "hidden", "contested", "deletions wait"])
def test_a_merge_needs_permission(obstacle, monkeypatch):
    async def scenario(world):
        quiet = await twenty(world)
        match obstacle:
            case "uploads off":
                quiet.configure(remote_log_copy_disable=True)
            case "compacted":
                quiet.configure(cleanup_policy=frozenset({"compact"}))
            case "hidden":
                quiet.partition.hidden = True
            case "contested":
                monkeypatch.setattr(archiver.Ownership, "may_remove_objects", False)
            case "deletions wait":
                monkeypatch.setattr(merger, "MAX_AWAITING_DELETION", 1)
                quiet.archiver.set_pins(Pins())
                await quiet.upload(1)
        await quiet.merge()
        assert world.merges.stored_objects == 0

    run_in_archiver_world(scenario)


def test_a_merge_that_waits_for_its_slot_blocks_no_repair():
    async def scenario(world):
        quiet = await twenty(world)
        world.may_merge = True
        async with world.merges.merge_slot(0), world.merges.merge_slot(0):
            quiet.archiver.poll_log()
            await asyncio.sleep(1)
            del world.bucket.objects[quiet.manifest.find(3).key(KEYS)]
            quiet.archiver.scrub()
            await asyncio.sleep(1)
            assert len(quiet.ranges) == len(await quiet.offsets()) == 20
        await quiet.settle()
        assert quiet.ranges == MERGED

    run_in_archiver_world(scenario)


def test_an_upload_does_not_wait_for_the_bandwidth_of_a_merge():
    async def scenario(world):
        quiet = Quiet(world)
        for _ in range(20):
            write(quiet.partition, [bytes(50_000)])
            await quiet.upload(1)
        world.uploader.pace = Pace(100_000, LoopClock())
        await quiet.begin_merge()
        await asyncio.sleep(1)
        upload = asyncio.create_task(quiet.upload(1))
        await asyncio.sleep(2)
        assert (quiet.tier.tiered_through, world.merges.stored_objects) == (41, 0)
        await upload

    run_in_archiver_world(scenario)


def test_a_damaged_input_is_repaired_and_not_copied():
    async def scenario(world):
        quiet = await twenty(world)
        key = quiet.manifest.find(9).key(KEYS)
        world.bucket.objects[key] = world.bucket.objects[key].replace(b"k", b"K", 1)
        await quiet.merge()
        await asyncio.sleep(2)
        await quiet.settle()
        assert key not in world.bucket.objects
        assert quiet.ranges[0] == (0, 9)
        assert await quiet.offsets() == list(range(20))

    run_in_archiver_world(scenario)


def test_a_merged_object_is_read_back_although_the_store_confirms_it(monkeypatch):
    async def scenario(world):
        quiet = await twenty(world)
        put = world.bucket.put
        with monkeypatch.context() as patch:
            patch.setattr(world.bucket, "put", lambda key, *_, **__: put(key, (b"other",)))
            await quiet.merge()
        assert (len(quiet.ranges), quiet.archiver.failures, quiet.archiver.is_failing) == (20, 1, False)
        await asyncio.sleep(5)
        await quiet.settle()
        assert quiet.ranges == MERGED

    run_in_archiver_world(scenario)


def test_a_deletion_of_an_input_voids_the_merge():
    async def scenario(world):
        quiet = await twenty(world)
        await quiet.begin_merge()
        quiet.tier.request_log_start(2)
        await quiet.settle()
        quiet.archiver.scrub()
        await quiet.settle()
        assert [name.base_offset for name in world.names(SegmentName)] == [2, 19]
        assert await quiet.offsets() == list(range(2, 20))

    run_in_archiver_world(scenario)


def test_a_rewrite_that_starts_within_the_run_voids_the_merge():
    async def scenario(world):
        quiet = await twenty(world)
        state, context, parts = quiet.archiver.state, quiet.archiver._context(), quiet.manifest.parts
        merged = Repaired(Repair(parts[:19], is_merge=True), (replace(parts[0], end_offset=19),), ())
        for event in (RepairDue(parts[:19], is_merge=True), RewriteDue(7), merged):
            state, _ = step(state, event, context)
        assert (state.rewrite.start_offset, state.draft.parts, state.repairing) == (7, parts, ())

    run_in_archiver_world(scenario)


@pytest.mark.parametrize(
    ("hidden_ms", "expected"),
    [
        (NOW_MS + 7, [(19, NOW_MS + 7)]),
        (NOW_MS + DAY_MS, [(10, NOW_MS - 9), (19, NOW_MS + DAY_MS)]),
        (-1, [(19, NOW_MS)]),
    ],
)
def test_the_time_of_an_old_name_is_learned_from_the_records(hidden_ms, expected):
    async def scenario(world):
        quiet = Quiet(world)
        for offset in range(20):
            if offset == 10:
                append_with_hidden_time(quiet, hidden_ms)
            else:
                write(quiet.partition, [b"value"], timestamp=NOW_MS - 9)
        await store_objects(quiet, range(21), random.Random(0), timeless_share=1)
        await quiet.merge()
        assert [(entry.end_offset, entry.name.newest_ms) for entry in quiet.manifest.parts[:-1]] == expected

    run_in_archiver_world(scenario)


def test_the_offset_of_a_lost_marker_hides_no_later_transaction():
    async def scenario(world):
        quiet = await with_abort(world)
        await alter_abort(quiet, 8, last_offset=15)
        await quiet.merge()
        assert len(quiet.ranges) == 2
        assert (12, b"committed") in await read_committed_remote(quiet.cold_log(), 11)

    run_in_archiver_world(scenario)


def test_objects_that_disagree_about_a_transaction_stay_apart():
    async def scenario(world):
        quiet = await with_abort(world)
        await alter_abort(quiet, 10, producer_id=6)
        await quiet.merge()
        assert quiet.ranges == [(0, 10), (10, 23), (23, 24)]
        assert 8 not in await quiet.offsets()

    run_in_archiver_world(scenario)


def test_a_fetch_gets_the_aborts_of_its_records_although_the_object_is_split_meanwhile(monkeypatch):
    async def scenario(world):
        quiet = await with_abort(world)
        split = quiet.manifest
        await quiet.merge()
        remote, get = quiet.cold_log(), world.bucket.get

        def split_and_get(*arguments):
            remote.manifest = split
            return get(*arguments)

        monkeypatch.setattr(world.bucket, "get", split_and_get)
        reads = RemoteReads(LoopClock(), asyncio.get_running_loop())
        read = reads.get_or_start(quiet.partition, remote, 0, 1 << 20, may_start=True)
        await read.task
        assert b"aborted" in bytes(read.data)
        assert [abort.first_offset for abort in read.aborted] == [8]

    run_in_archiver_world(scenario)


def test_a_rebuild_prefers_a_merged_object_to_inputs_that_await_deletion():
    async def scenario(world):
        quiet = await twenty(world)
        quiet.archiver.set_pins(Pins())
        await quiet.merge()
        world.store.plan = SimpleNamespace(draw=lambda *_: Fault(Kind.SLOW, 1))
        async with asyncio.timeout(10):  # the footers are read concurrently
            entries = await find_entries(world.store, KEYS, range(15, 20), quiet.manifest.epochs)
        assert [entry.name for entry in entries] == [part.name for part in quiet.manifest.parts]

    run_in_archiver_world(scenario)


@pytest.mark.parametrize("log_end", [10, 30])
def test_an_old_backup_uses_only_its_own_part_of_a_merged_object(log_end):
    async def scenario(world):
        quiet = await with_abort(world)
        await quiet.merge()
        manifest = await load_offloaded(world.store, KEYS, old_log(quiet, 10, log_end), 0)
        at_point = await restored_at(quiet, manifest, Cut(10, None, (OpenTransaction(5, 0, 8),)))
        for remote in (quiet.cold_log(manifest), at_point):
            assert [offset for offset, _ in await read_committed_remote(remote, 0, 1 << 20)] == [*range(8), 9]
            assert await remote.offset_for_timestamp(NOW_MS + 5, 30) is None
        assert not await has_marker(world.store, FoundPartition(KEYS, 0, manifest), manifest.parts[0], 10)
        state = await world.reader.trailer_state(manifest.parts[0].key(KEYS), 10)
        assert [(producer.producer_id, producer.txn_first_offset) for producer in state.producers] == [(5, 8)]
        assert await world.merges.read(quiet.cold_log(manifest), KEYS, manifest.parts[0]) is None
        shorter = await load_offloaded(world.store, KEYS, old_log(quiet, 8, log_end), 0)
        assert await quiet.cold_log(shorter).aborted_transactions(0) == []

    run_in_archiver_world(scenario)


def test_an_older_manifest_is_not_used_if_a_merge_has_deleted_its_later_objects():
    async def scenario(world):
        quiet = await twenty(world)
        older, first_key = quiet.manifest, quiet.manifest.parts[0].key(KEYS)
        left_behind = {
            KEYS.key(older.name): encode_manifest(older),
            first_key: world.bucket.objects[first_key],
        }
        quiet.tier.request_log_start(1)
        await quiet.merge()
        world.bucket.objects.update(left_behind)
        manifest = await load_offloaded(world.store, KEYS, old_log(quiet, 20, 20), 0)
        assert manifest.parts == quiet.manifest.parts

    run_in_archiver_world(scenario)


def test_no_manifest_of_an_earlier_leader_outlives_the_inputs():
    async def scenario(world):
        quiet = await twenty(world)
        quiet.archiver.set_pins(Pins())
        await quiet.upload(1)
        await quiet.reelect()
        assert len(world.names(ManifestName)) == 2
        await quiet.merge()
        assert world.names(ManifestName) == [quiet.manifest.name]

    run_in_archiver_world(scenario)


def test_a_scrub_keeps_the_merged_object_if_only_a_manifest_of_its_inputs_is_left():
    async def scenario(world):
        quiet = await twenty(world)
        older = quiet.manifest
        await quiet.merge()
        merged = quiet.manifest
        del world.bucket.objects[KEYS.key(merged.name)]
        world.bucket.objects[KEYS.key(older.name)] = encode_manifest(older)
        world.may_merge = False
        await quiet.reelect()
        world.store.plan = Always("put")
        quiet.archiver.scrub()
        await asyncio.sleep(1)
        assert merged.parts[0].name in world.names(SegmentName)
        await quiet.archiver.close()

    run_in_archiver_world(scenario)


def test_a_verification_is_not_overtaken_by_merges():
    async def scenario(world):
        quiet = Quiet(world, retention_bytes=8 * 300)
        await quiet.upload(60)
        findings, get = [], world.bucket.get

        async def slow_get(key, *positions):
            await asyncio.sleep(0.1 if key.endswith(".seg") else 0)
            return await get(key, *positions)

        async def merge_slowly():
            world.may_merge = True
            for _ in range(15):
                quiet.archiver.poll_log()
                await asyncio.sleep(3)

        slow_store = SimpleNamespace(get=slow_get, list=world.bucket.list, folders=world.bucket.folders)
        await asyncio.gather(merge_slowly(), Verifier(slow_store, findings.append, at_once=1).run())
        assert world.merges.stored_objects > 10
        assert [finding for finding in findings if finding.is_damage] == []

    run_in_archiver_world(scenario)


def test_each_local_segment_of_a_merged_object_gets_a_last_check():
    async def scenario(world):
        quiet = await twenty(world)
        await quiet.merge()
        quiet.log.tier.wanted_check = 1
        await quiet.settle()
        assert quiet.tier.guard.checked_through == 1
        del world.bucket.objects[quiet.manifest.parts[0].key(KEYS)]
        quiet.log.tier.wanted_check = 2
        await quiet.settle()
        assert await quiet.offsets() == list(range(20))

    run_in_archiver_world(scenario)


def test_a_run_that_keeps_failing_is_reported_and_blocks_no_other():
    async def scenario(world):
        quiet = Quiet(world, retention_bytes=8 * 300)
        await quiet.upload(10)
        denied = quiet.manifest.find(6).key(KEYS)
        world.store.plan = SimpleNamespace(draw=lambda _, key: Fault(Kind.REFUSED) if key == denied else None)
        for _ in range(6):
            await quiet.merge()
            await asyncio.sleep(600)
        assert quiet.ranges[:2] == [(0, 4), (4, 5)]
        assert [problem.kind for problem in quiet.archiver.problems] == ["BucketOperationFailing"]
        world.store.plan = None
        await quiet.settle()
        assert (quiet.ranges[1], list(quiet.archiver.problems)) == ((4, 8), [])

    run_in_archiver_world(scenario)
