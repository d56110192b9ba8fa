"""A backup from before a merge repairs the merged object, as far as it has the records (docs/design/tiering.md#merges)."""

import asyncio
import random
from dataclasses import replace
from functools import partial

import pytest
from tests.harness.mutation.source_mutant import mutate
from tests.harness.replica.archiver_world import Always, run_in_archiver_world
from tests.harness.replica.merging import Quiet
from tests.harness.replica.tiered_support import KEYS
from tests.harness.replica.transactional import end, read_committed_remote, write

from strandline_broker.log.housekeeping.retention import delete_oldest
from strandline_broker.tiering import archiver, repair
from strandline_broker.tiering.merging import salvage
from strandline_broker.tiering.scrub import LOSSES_INTERVAL_S, LOSSES_RECHECK_S, BucketScrub
from strandline_tiered.formats.epochs import history_of
from strandline_tiered.formats.keys import SegmentName
from strandline_tiered.formats.manifest import PageRef


class BackedUp(Quiet):
    """A partition whose objects are backed up, merged and offloaded."""

    async def prepare(self, count=20, local_start=None):
        await self.upload(count)
        self.objects = self.world.bucket.objects
        self.backup = {name: self.objects[KEYS.key(name)] for name in self.world.names(SegmentName)}
        await self.merge()
        self.world.may_merge = False
        self.merged_key = self.manifest.parts[0].key(KEYS)
        delete_oldest(self.log, self.log.segment_of(local_start or self.log.end_offset))
        return self

    def put_back(self, base_offsets):
        """Copy objects from the backup, and return their keys."""
        objects = {
            KEYS.key(name): data for name, data in self.backup.items() if name.base_offset in base_offsets
        }
        self.objects.update(objects)
        return set(objects)

    def damage(self, key):
        self.objects[key] = self.objects[key].replace(b"k", b"K", 1)

    async def scrub(self):
        for _ in range(4):
            self.archiver.scrub()
            await asyncio.sleep(2)
            await self.settle()

    @property
    def losses(self):
        return [(loss.start_offset, loss.end_offset) for loss in self.archiver.losses]

    async def assert_healed(self, offsets):
        await self.scrub()
        assert not self.archiver.repair.damage
        assert await self.offsets() == list(offsets)
        await self.reelect()
        await self.scrub()
        assert len(self.world.names(SegmentName)) == self.manifest.entry_count


@pytest.mark.parametrize(("saved", "local_start"), [(20, 20), (14, 14), (14, 10)])
def test_the_backup_and_the_volume_together_repair_without_a_report_of_a_loss(saved, local_start, caplog):
    async def scenario(world):
        site = await BackedUp(world).prepare(local_start=local_start)
        del site.objects[site.merged_key]
        site.put_back(range(saved))
        await site.assert_healed(range(20))

    run_in_archiver_world(scenario)
    assert "are lost" not in caplog.text


def test_a_backup_that_arrives_after_the_report_is_noticed_and_the_rest_stays_reported():
    async def scenario(world):
        site = await BackedUp(world).prepare()
        merged = site.objects.pop(site.merged_key)
        await site.scrub()
        assert site.losses == [(0, 19)]
        site.put_back(range(14))
        await asyncio.sleep(LOSSES_INTERVAL_S + LOSSES_RECHECK_S)
        await site.settle()
        assert (site.ranges, site.losses) == ([(0, 14), (14, 19), (19, 20)], [(14, 19)])
        repaired = site.cold_log(replace(site.manifest, parts=site.manifest.parts[:1], end_offset=14))
        assert await read_committed_remote(repaired, 0, 1 << 20) == [(n, b"%d" % n) for n in range(14)]
        site.objects[site.merged_key] = merged
        await site.assert_healed(range(20))

    run_in_archiver_world(scenario)


def test_records_between_two_gaps_return_when_the_first_gap_is_given_up():
    async def scenario(world):
        site = await BackedUp(world).prepare()
        del site.objects[site.merged_key]
        site.put_back(range(3, 14))
        await site.reelect()
        await site.scrub()
        assert site.losses == [(0, 19)]
        site.tier.request_log_start(3)
        await site.scrub()
        assert site.losses == [(14, 19)]

    run_in_archiver_world(scenario)


def test_a_damaged_object_in_the_backup_loses_only_its_own_records():
    async def scenario(world):
        site = await BackedUp(world).prepare()
        del site.objects[site.merged_key]
        site.put_back(range(20))
        (key,) = site.put_back([5])
        site.damage(key)
        await site.scrub()
        assert (site.ranges, site.losses) == ([(0, 5), (5, 6), (6, 19), (19, 20)], [(5, 6)])
        del site.objects[key]
        await site.scrub()
        site.put_back([5])
        await site.assert_healed(range(20))

    run_in_archiver_world(scenario)


@pytest.mark.parametrize("max_bytes", [salvage.MAX_RUN_BYTES, 400])
def test_aborted_records_stay_aborted_in_one_copy_or_several(monkeypatch, max_bytes):
    monkeypatch.setattr(salvage, "MAX_RUN_BYTES", max_bytes)

    async def scenario(world):
        site = BackedUp(world)
        for sequence, commit in enumerate([False, True, False]):
            write(site.partition, [b"in a transaction"], (5, 0, sequence))
            await site.upload(4)
            end(site.partition, 5, 0, commit=commit)
        await site.prepare()
        expected = await site.offsets()
        del site.objects[site.merged_key]
        site.put_back(range(100))
        await site.assert_healed(expected)
        assert max(entry.size for entry in site.manifest.parts) <= max_bytes

    run_in_archiver_world(scenario)


@pytest.mark.parametrize("seed", range(6))
def test_a_backup_heals_in_any_order_in_spite_of_pages_retention_and_elections(monkeypatch, seed):
    monkeypatch.setattr(archiver, "Context", partial(archiver.Context, tail_entries=6, page_entries=6))

    async def scenario(world):
        rng = random.Random(seed)
        site = await BackedUp(world).prepare(30)
        log_start = rng.randrange(5)
        site.tier.request_log_start(log_start)
        await site.settle()
        pages = [part.name for part in site.manifest.parts if isinstance(part, PageRef)]
        for name in (*world.names(SegmentName), *rng.sample(pages, seed % 2)):
            del site.objects[KEYS.key(name)]
        order = rng.sample(range(30), 30)
        for first in range(0, 30, 10):
            if rng.random() < 0.3:
                await site.reelect()
            await site.scrub()
            site.put_back(order[first : first + 10])
        await site.assert_healed(range(log_start, 30))

    run_in_archiver_world(scenario)


def test_a_short_segment_ms_prevents_no_merge_without_retention():
    async def scenario(world):
        quiet = Quiet(world, retention_ms=-1, segment_ms=1_800_000)
        await quiet.upload(40, step_ms=600_000)
        await quiet.merge()
        assert quiet.ranges == [(0, 39), (39, 40)]

    run_in_archiver_world(scenario)


# -- the rules that decide about deletions, and their mutants --


async def with_damaged_merge(world):
    """Return a new leader that knows of damage in its predecessor's merged object."""
    site = await BackedUp(world).prepare()
    await site.reelect()
    await site.scrub()
    site.damage(site.merged_key)
    site.archiver.remote.on_corrupt(0)
    await site.scrub()
    assert site.losses == [(0, 19)]
    return site


async def the_backup_outlasts_failing_uploads(world):
    site = await with_damaged_merge(world)
    world.store.plan = Always("put")
    keys = site.put_back(range(19))
    for _ in range(10):
        site.archiver.scrub()
        await asyncio.sleep(1)
    assert keys <= site.objects.keys(), "broken rule: a scrub deleted the backup"
    world.store.plan = None
    await site.assert_healed(range(20))


async def a_partly_repaired_object_stays(world):
    site = await with_damaged_merge(world)
    site.put_back(range(14))
    await site.scrub()
    assert site.ranges[0] == (0, 14)
    assert site.merged_key in site.objects, "broken rule: the only copy of the last records was deleted"


async def records_from_before_an_unclean_election_replace_nothing(world):
    site = await with_damaged_merge(world)
    leader = site.archiver
    draft = replace(leader.state.draft, epochs=history_of([(leader.leader_epoch, 0)]))
    leader.state = replace(leader.state, draft=draft)
    site.put_back(range(2))
    await site.scrub()
    assert site.losses == [(0, 19)], "broken rule: other records were copied"


MUTANTS = {
    the_backup_outlasts_failing_uploads: (BucketScrub, "_without_possible_copies", "*guarded_ends", ""),
    a_partly_repaired_object_stays: (repair, "obsolete_names", " and old.name not in kept_names", ""),
    records_from_before_an_unclean_election_replace_nothing: (
        salvage.Salvage,
        "_read_verified",
        "!= last_epoch",
        "< 0",
    ),
}


@pytest.mark.parametrize("scenario", MUTANTS)
def test_a_rule_holds_and_its_mutant_is_noticed(monkeypatch, scenario):
    run_in_archiver_world(scenario)
    mutate(monkeypatch, *MUTANTS[scenario])
    with pytest.raises(AssertionError, match="broken rule"):
        run_in_archiver_world(scenario)
