"""The objects of quiet partitions follow their bytes and not their age, and merges change no result.

See docs/design/tiering.md#merges.
"""

import asyncio
from functools import partial

import pytest
from tests.harness.brokers import in_process
from tests.harness.histories.merges import check_merge
from tests.harness.points.cluster import source
from tests.harness.replica.archiver_world import World, run_in_archiver_world
from tests.harness.replica.merging import Quiet
from tests.harness.search import FULL, seeds
from tests.virtual.loop import VirtualLoop
from tests.virtual.virtual_run import run_with_processes

from strandline_broker.log.housekeeping import small_segments
from strandline_tiered.formats.keys import PageName, SegmentName
from strandline_tiered.stores.counting_store import CountingStore, Prices, monthly_cost

DEADLINES = 2100
DEADLINE_MS = 285_000


def count_requests(world: World):
    counting = world.store._store = CountingStore(world.bucket)
    return counting.counts


@pytest.mark.parametrize("seed", seeds(1000, in_slice=30))
def test_readers_get_the_same_results_after_a_merge(seed):
    run_in_archiver_world(partial(check_merge, seed=seed))


def test_a_week_of_deadlines_leaves_few_objects_and_costs_little_more(record_property):
    async def scenario(world):
        counts, quiet = count_requests(world), Quiet(world)

        async def upload(deadlines):
            """Return the bill for one deadline, and the most entries."""
            bill_before, most_entries = monthly_cost(0, counts, 1, Prices()).requests, 0
            for _ in range(deadlines):
                await quiet.upload(1, DEADLINE_MS)
                most_entries = max(most_entries, quiet.manifest.entry_count)
            return (monthly_cost(0, counts, 1, Prices()).requests - bill_before) / deadlines, most_entries

        await upload(1)
        plain_bill, _ = await upload(9)
        world.may_merge = True
        bill, most_entries = await upload(DEADLINES - 10)
        gets_before = counts.gets
        assert await quiet.offsets() == list(range(DEADLINES))
        record_property(
            "result",
            f"{most_entries} entries, {counts.gets - gets_before} GETs, bill {bill / plain_bill:.3f}",
        )
        assert most_entries <= 40
        assert counts.gets - gets_before <= 120
        assert bill <= 1.2 * plain_bill

    run_in_archiver_world(scenario)


def test_a_week_of_unmerged_objects_heals_at_the_permitted_pace(record_property):
    async def scenario(world):
        quiet = Quiet(world)
        await quiet.upload(DEADLINES, DEADLINE_MS)
        await quiet.reelect()
        assert quiet.manifest.entry_count == DEADLINES
        assert world.names(PageName)
        began = in_process.now()
        await quiet.merge()
        record_property(
            "result", f"{quiet.manifest.entry_count} entries after {in_process.now() - began:.0f} s"
        )
        assert len(world.names(SegmentName)) == quiet.manifest.entry_count < 40
        assert in_process.now() - began >= (world.merges.merged_inputs - 1) / 50
        assert await quiet.offsets() == list(range(DEADLINES))

    run_in_archiver_world(scenario)


def test_a_cluster_uploads_on_time_and_keeps_few_entries(tmp_path, monkeypatch, record_property):
    """A record every two seconds stands for one every 285 s, and retention is shortened by the same factor."""

    async def scenario(_):
        settings = {"log_cleaner_backoff_ms": "2000", "log_retention_check_interval_ms": "1000"}
        async with source(
            tmp_path, interval_s=0, tiering_max_unuploaded_age_ms="1000", **settings
        ) as cluster:
            await cluster.create("t", partitions=3, config={"retention.ms": "4244000"})
            await cluster.create("table", config={"cleanup.policy": "compact"})
            brokers = cluster.three.brokers.values()
            entries, segments = {"t": 0, "table": 0}, {"t": 0, "table": 0}
            for number in range(DEADLINES if FULL else 150):
                for topic, index in (("t", 0), ("t", 1), ("t", 2), ("table", 0)):
                    await cluster.write(topic, b"value", key=b"%d" % number, index=index)
                await asyncio.sleep(2)
                archivers = [archiver for broker in brokers for archiver in broker.tiering]
                assert [archiver.state.confirmed.end_offset for archiver in archivers] == [number + 1] * 4
                for archiver in archivers:
                    topic, index = archiver.keys.topic, archiver.keys.partition
                    logs = [broker.replicas.partition(topic, index).log for broker in brokers]
                    entries[topic] = max(entries[topic], archiver.state.confirmed.entry_count)
                    segments[topic] = max(segments[topic], *(len(log.segments) for log in logs))
            record_property("result", f"entries {entries}, segments {segments}")
            assert entries["t"] <= 40
            assert segments["t"] <= 35
            assert max(entries["table"], segments["table"]) < 80

    monkeypatch.setattr(small_segments, "MAX_SMALL_SEGMENTS", 0)
    monkeypatch.setattr(small_segments, "CHECK_INTERVAL_S", 1.0)
    run_with_processes(scenario, VirtualLoop(limit_s=3 * DEADLINES))
