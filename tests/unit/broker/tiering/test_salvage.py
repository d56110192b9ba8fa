"""A leader that loads a manifest from before a merge gets the records back from the merged object.

See docs/design/tiering.md#merges.
"""

import asyncio
import random
from dataclasses import replace
from functools import partial
from unittest.mock import AsyncMock

import pytest
from tests.harness.replica.archiver_world import Always, run_in_archiver_world
from tests.harness.replica.merging import Quiet
from tests.harness.replica.support import lead_alone
from tests.harness.replica.tiered_support import KEYS
from tests.harness.replica.transactional import end, write

from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_broker.tiering import archiver
from strandline_broker.tiering.merging import salvage
from strandline_broker.tiering.scrub import BucketScrub
from strandline_tiered.formats.epochs import history_of
from strandline_tiered.formats.keys import ManifestName, SegmentName
from strandline_tiered.formats.manifest_format import encode_manifest
from strandline_tiered.protocol.messages import PageNeeded
from strandline_tiered.protocol.point_pins import Pins
from strandline_tiered.stores.object_store import Unavailable


@pytest.fixture
def small_pages(monkeypatch):
    monkeypatch.setattr(archiver, "Context", partial(archiver.Context, tail_entries=6, page_entries=6))


async def go_back_to(quiet, older, local_start):
    """Offload the records below `local_start`, and elect a leader that finds only the manifest `older`."""
    if local_start > quiet.log.start_offset:
        delete_oldest(quiet.log, quiet.log.segment_of(local_start))
    world = quiet.world
    for name in world.names(ManifestName):
        del world.bucket.objects[KEYS.key(name)]
    world.bucket.objects[KEYS.key(older.name)] = encode_manifest(older)
    await quiet.archiver.close()
    lead_alone(quiet.partition, quiet.partition.leader_epoch + 1)
    quiet.archiver, quiet.tier = world.archive(quiet.partition)


async def with_lost_manifest(world):
    """Return a leader whose manifest lists 19 deleted inputs, and the key of their merged object."""
    quiet = Quiet(world)
    await quiet.upload(20)
    older = quiet.manifest
    await quiet.merge()
    key = quiet.manifest.parts[0].key(KEYS)
    await go_back_to(quiet, older, 20)
    while quiet.archiver.state.confirmed is None:
        await asyncio.sleep(0)
    assert not quiet.archiver.repair.damage
    return quiet, key


async def scrub(quiet):
    for _ in range(4):
        quiet.archiver.scrub()
        await asyncio.sleep(2)
        await quiet.settle()


async def assert_healed(quiet, offsets):
    await scrub(quiet)
    assert not quiet.archiver.repair.damage
    assert await quiet.offsets() == list(offsets)
    assert len(quiet.world.names(SegmentName)) == quiet.manifest.entry_count


def test_the_records_return_without_a_report_of_a_loss(caplog):
    async def scenario(world):
        quiet, key = await with_lost_manifest(world)
        await assert_healed(quiet, range(20))
        assert quiet.ranges == [(0, 19), (19, 20)]
        assert key not in world.bucket.objects, "a deletion of this key could have been in flight"

    run_in_archiver_world(scenario)
    assert "are lost" not in caplog.text


async def with_deletions_in_flight(world):
    """Return a leader whose manifest lists the inputs of a merge, and the keys whose deletion has yet to arrive."""
    quiet = Quiet(world)
    await quiet.upload(20)
    older, before = quiet.manifest, dict(world.bucket.objects)
    await quiet.merge()
    world.may_merge = False
    in_flight = [key for key in before if key not in world.bucket.objects and "/manifests/" not in key]
    world.bucket.objects.update({key: before[key] for key in in_flight})
    await go_back_to(quiet, older, 20)
    await scrub(quiet)
    return quiet, in_flight


@pytest.mark.parametrize("log_start", [0, 5, 18])
@pytest.mark.parametrize("has_pages", [False, True])
def test_the_source_outlasts_late_deletions_of_all_its_inputs(request, has_pages, log_start):
    if has_pages:
        request.getfixturevalue("small_pages")

    async def scenario(world):
        quiet, in_flight = await with_deletions_in_flight(world)
        quiet.tier.request_log_start(log_start)
        await quiet.settle()
        await quiet.reelect()
        await scrub(quiet)
        await world.bucket.delete(in_flight)
        await assert_healed(quiet, range(log_start, 20))

    run_in_archiver_world(scenario)


def test_the_source_is_deleted_once_its_inputs_are_merged_again():
    async def scenario(world):
        quiet, _ = await with_deletions_in_flight(world)
        assert len(world.names(SegmentName)) == 21
        await quiet.merge()
        await assert_healed(quiet, range(20))

    run_in_archiver_world(scenario)


def test_an_unreadable_source_is_kept_and_stops_no_merge(monkeypatch):
    async def fail(*_):
        raise Unavailable("the object is archived")

    async def scenario(world):
        quiet, _ = await with_deletions_in_flight(world)
        monkeypatch.setattr(salvage, "entries_from_footers", fail)
        await quiet.reelect()
        await quiet.merge()
        assert quiet.ranges == [(0, 19), (19, 20)]
        assert len(world.names(SegmentName)) == 3

    run_in_archiver_world(scenario)


def test_an_unreadable_source_is_deleted_with_the_records_of_its_epoch(monkeypatch):
    async def scenario(world):
        quiet, _ = await with_deletions_in_flight(world)
        monkeypatch.setattr(salvage, "entries_from_footers", AsyncMock(side_effect=Unavailable("archived")))
        await quiet.upload(2)
        quiet.tier.request_log_start(20)
        await assert_healed(quiet, range(20, 22))

    run_in_archiver_world(scenario)


def test_no_source_is_kept_for_records_that_were_compacted():
    async def scenario(world):
        quiet, _ = await with_deletions_in_flight(world)
        quiet.log.compaction.cover_untracked_cleaning(20)
        await assert_healed(quiet, range(20))

    run_in_archiver_world(scenario)


def test_the_check_of_a_flush_reads_no_source(monkeypatch):
    async def scenario(world):
        quiet, _ = await with_deletions_in_flight(world)
        read = AsyncMock(return_value=[])
        monkeypatch.setattr(salvage, "entries_from_footers", read)
        assert await BucketScrub(quiet.archiver, quiet.archiver.repair).check_listing()
        read.assert_not_called()

    run_in_archiver_world(scenario)


def test_the_source_stays_while_a_restore_point_may_need_it():
    async def scenario(world):
        quiet, key = await with_lost_manifest(world)
        quiet.archiver.set_pins(Pins())
        await scrub(quiet)
        assert await quiet.offsets() == list(range(20))
        assert key in world.bucket.objects

    run_in_archiver_world(scenario)


def test_failing_uploads_only_delay_the_repair():
    async def scenario(world):
        quiet, _ = await with_lost_manifest(world)
        world.store.plan = Always("put")
        for _ in range(20):
            quiet.archiver.scrub()
            await asyncio.sleep(1)
        assert quiet.archiver.repair.damage
        assert not quiet.archiver.losses
        world.store.plan = None
        await assert_healed(quiet, range(20))

    run_in_archiver_world(scenario)


@pytest.mark.parametrize("obstacle", ["damage", "unclean election", "takeover"])
def test_a_doubtful_source_is_kept_but_not_used(obstacle):
    async def scenario(world):
        quiet, key = await with_lost_manifest(world)
        leader = quiet.archiver
        if obstacle == "damage":
            world.bucket.objects[key] = world.bucket.objects[key].replace(b"k", b"K", 1)
        elif obstacle == "takeover":
            leader.precedes_takeover = lambda epoch: epoch < leader.leader_epoch
        else:
            draft = replace(leader.state.draft, epochs=history_of([(leader.leader_epoch, 0)]))
            leader.state = replace(leader.state, draft=draft)
        await scrub(quiet)
        assert [(loss.start_offset, loss.end_offset) for loss in leader.losses] == [(0, 19)]
        assert key in world.bucket.objects

    run_in_archiver_world(scenario)


def test_a_copy_that_ends_within_an_aborted_transaction_knows_that_it_is_open():
    async def scenario(world):
        quiet = Quiet(world)
        await quiet.upload(8)
        write(quiet.partition, [b"aborted"], (5, 0, 0))
        await quiet.upload(1)
        end(quiet.partition, 5, 0, commit=False)
        await quiet.settle()
        older = quiet.manifest
        await quiet.upload(12)
        await quiet.merge()
        expected = await quiet.offsets()
        await go_back_to(quiet, older, 10)
        await assert_healed(quiet, expected)
        state = await world.reader.trailer_state(quiet.manifest.parts[0].key(KEYS), 10)
        assert [(producer.producer_id, producer.txn_first_offset) for producer in state.producers] == [(5, 8)]

    run_in_archiver_world(scenario)


@pytest.mark.usefixtures("small_pages")
def test_a_lost_page_stops_no_deletion_once_its_records_are_given_up():
    async def scenario(world):
        quiet = Quiet(world)
        await quiet.upload(20)
        del world.bucket.objects[quiet.manifest.find(6).key(KEYS)]
        quiet.tier.request_log_start(15)
        await assert_healed(quiet, range(15, 20))
        assert len(world.names(SegmentName)) == 5

    run_in_archiver_world(scenario)


async def random_history(world, seed):
    rng, quiet, manifests = random.Random(seed), Quiet(world), []
    for _ in range(6):
        world.may_merge = rng.random() < 0.4
        await quiet.upload(rng.randrange(1, 20))
        manifests.append(quiet.manifest)
        if rng.random() < 0.3:
            quiet.tier.request_log_start(min(quiet.manifest.log_start + 7, quiet.log.end_offset - 1))
            quiet.archiver.handle(PageNeeded())
            await quiet.settle()
        if rng.random() < 0.2:
            await quiet.reelect()
    await quiet.merge()
    expected, older = await quiet.offsets(), rng.choice(manifests)
    await go_back_to(quiet, older, max(quiet.log.start_offset, older.end_offset - rng.randrange(-1, 4)))
    await assert_healed(quiet, expected)


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("seed", range(6))
def test_any_older_manifest_heals_in_spite_of_pages_retention_and_further_merges(seed, caplog):
    run_in_archiver_world(partial(random_history, seed=seed))
    assert "are lost" not in caplog.text
