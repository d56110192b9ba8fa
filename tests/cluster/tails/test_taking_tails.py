"""Brokers take tails at their interval, catch up after failures, and say when they cannot."""

import asyncio
from collections import Counter
from itertools import pairwise

import pytest
from tests.harness.brokers.in_process import INTERNAL_PARTITIONS, eventually, now, until
from tests.harness.group.group_requests import NEWEST, commit_body
from tests.harness.points.cluster import SMALL_SEGMENTS, Failing, source
from tests.harness.restore.bootstrapping import site
from tests.harness.tails.observing import (
    POINT_INTERVAL_S,
    TAIL_INTERVAL_S,
    CountedStore,
    chain_of,
    next_point,
    restorable_age_s,
    with_tails,
    writing,
)
from tests.harness.txn.cluster import create, delete, leader_of, request, undelete
from tests.virtual.faulty_store import Kind

from strandline_broker.backup.cuts.frozen import FrozenPartitions
from strandline_broker.backup.cuts.messages import ChainEndedError, Step
from strandline_broker.backup.tails import live_chain, part
from strandline_broker.backup.writer import collection, point_schedule, throttle
from strandline_broker.backup.writer.throttle import DELAY_SHARE
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import CLUSTER_STATE, PARTITION_SET
from strandline_cluster.partitions.internal_topics import partition_for
from strandline_operator.controller.bucket.flush import request_flush
from strandline_protocol.apis import ApiKey
from strandline_protocol.batch import iter_batches
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.tails.chain import load_batches

FRESH_S = TAIL_INTERVAL_S + 1
RARE_POINTS_S = 600


async def tailed_offsets(cluster):
    """Return the base offsets of all batches in the chain."""
    offsets = []
    for head in (await chain_of(cluster)).heads:
        for ref in head.objects:
            for piece in (await load_batches(cluster.memory, cluster.cluster_id, head, ref)).pieces:
                offsets += [header.base_offset for _, header in iter_batches(piece.data)]
    return offsets


async def becomes_fresh(cluster):
    await eventually(lambda: restorable_age_s(cluster), lambda age_s: age_s < 0.5)


def other_than_writer(cluster):
    return next(number for number, broker in cluster.three.brokers.items() if broker is not cluster.writer)


async def restart_without_tails(cluster):
    three = cluster.three
    for broker_id in range(3):
        await three.stop(broker_id)
        broker = await three.start(broker_id, tiering_tail_interval_ms="0")
        await until(lambda: broker.tiering.store.ownership.may_remove_objects)  # noqa: B023 - used at once


async def test_tails_turn_the_points_on_and_store_each_batch_once_without_a_roll(tmp_path):
    async with with_tails(tmp_path, interval_s=None) as cluster:
        await cluster.create("t")
        for _ in range(3):
            await cluster.write("t", b"a", b"b")
            await asyncio.sleep(FRESH_S)
        assert await tailed_offsets(cluster) == list(range(6))
        assert not cluster.keys(".seg")


async def test_a_cluster_without_the_setting_stores_nothing_for_tails(tmp_path):
    async with source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"a")
        point = await cluster.take_point()
        assert not cluster.keys("/tails/")
        assert b"ends" not in cluster.memory.objects[point.name.key(cluster.cluster_id)]
        assert "tail" not in cluster.three.made.controller.view.state.restore_point.lower()


async def store_requests(directory, minutes, **settings):
    """Return the requests that idle brokers send to the cluster store."""
    directory.mkdir()
    counts = Counter()
    async with source(directory, RARE_POINTS_S, lease_renew_ms="1500", rebalance=True, **settings) as cluster:
        await cluster.create("t", partitions=3)
        for broker in cluster.three.brokers.values():
            counted = CountedStore(cluster.store, counts)
            broker.view._store = broker.cuts._announcer._store = counted
            broker.cuts.writer._publisher._store = counted
        await asyncio.sleep(15)
        counts.clear()
        await asyncio.sleep(minutes * 60)
        return Counter(counts), len(cluster.keys(".tail"))


async def test_tails_cost_one_read_and_one_write_of_the_cluster_state_a_minute_and_no_list(tmp_path):
    without, _ = await store_requests(tmp_path / "off", 2)
    counts, tails = await store_requests(tmp_path / "on", 2, tiering_tail_interval_ms="10000")
    assert tails >= 13
    assert counts - without == {("get", CLUSTER_STATE): 2, ("patch_if", CLUSTER_STATE): 2}
    assert not counts["list", PARTITION_SET]


async def test_a_broker_that_leads_nothing_causes_no_list(tmp_path):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        other = other_than_writer(cluster)
        await cluster.three.stop(other)
        await cluster.three.start(other)
        await asyncio.sleep(10)
        counts = Counter()
        cluster.writer.view._store = CountedStore(cluster.store, counts)
        await asyncio.sleep(3 * FRESH_S)
        assert other not in {ref.broker_id for ref in (await chain_of(cluster)).heads[-1].objects}
        assert await restorable_age_s(cluster) < FRESH_S
        assert not counts["list", PARTITION_SET]


async def test_a_damaged_batch_is_repaired_before_a_tail_has_it(tmp_path):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        await becomes_fresh(cluster)
        await cluster.write("t", b"<intact>")
        leader = await leader_of(cluster.three, "t")
        segment = leader.replicas.partition("t", 0).log.active
        segment.file.pwrite(b"<broken>", segment.file.pread(segment.size, 0).index(b"<intact>"))
        segment.shared_read = None
        await eventually(lambda: tailed_offsets(cluster), lambda offsets: offsets == [0])
        stored = b"".join(cluster.memory.objects[key] for key in cluster.keys("/tails/"))
        assert (b"<intact>" in stored, b"<broken>" in stored) == (True, False)


async def test_a_tail_catches_up_with_records_that_were_offloaded_meanwhile(tmp_path, monkeypatch):
    monkeypatch.setattr(part, "MAX_BATCHES_BYTES", 500)
    async with with_tails(tmp_path, RARE_POINTS_S, log_retention_check_interval_ms="500") as cluster:
        await cluster.create("t", config=SMALL_SEGMENTS | {"local.retention.bytes": "1"})
        await becomes_fresh(cluster)
        cluster.faulty.plan = Failing("/tails/")
        await cluster.write("t", *[b"x" * 100] * 20)
        log = (await leader_of(cluster.three, "t")).replicas.partition("t", 0).log
        await until(lambda: log.start_offset > 10)
        cluster.faulty.plan = None
        await becomes_fresh(cluster)
        assert await tailed_offsets(cluster) == list(range(20))
        assert max(ref.number for head in (await chain_of(cluster)).heads for ref in head.objects) > 3


async def test_a_denied_prefix_shows_within_a_minute_and_clears(tmp_path):
    async with with_tails(tmp_path, tiering_tail_interval_ms="10000") as cluster:
        await becomes_fresh(cluster)
        cluster.faulty.plan, denied_at = Failing("/tails/", Kind.REFUSED), now()
        await asyncio.sleep(25)
        await eventually(cluster.status, lambda status: "cannot write to the bucket" in status["message"])
        assert now() - denied_at < 60
        for _ in range(2):  # Each point starts a chain, which must not hide the problem.
            await next_point(cluster)
            await asyncio.sleep(2)
            assert "cannot write to the bucket" in (await cluster.status())["message"]
        cluster.faulty.plan = None
        await until(lambda: not cluster.state.tail_problem)
        assert (await chain_of(cluster)).heads


async def test_a_new_writer_continues_the_chain(tmp_path):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"a")
        await asyncio.sleep(FRESH_S)
        point, former = cluster.state.name, cluster.writer.config.broker_id
        await cluster.three.crash(former)
        await cluster.write("t", b"b")
        await eventually(lambda: tailed_offsets(cluster), lambda offsets: offsets == [0, 1])
        assert cluster.state.name == point


@pytest.mark.parametrize("suffix", [".batches", ".tail"])
async def test_a_lost_object_is_replaced_within_one_interval_of_the_points(tmp_path, suffix):
    async with with_tails(tmp_path, tiering_tail_span_ms="3600000") as cluster:
        await cluster.create("t")
        await next_point(cluster)
        point = cluster.state.name
        await cluster.write("t", b"a", b"b")
        await asyncio.sleep(2 * FRESH_S)
        await cluster.memory.delete([min(cluster.keys(suffix))])
        assert (await chain_of(cluster)).problem
        await eventually(lambda: chain_of(cluster), lambda chain: not chain.problem)
        await becomes_fresh(cluster)
        # A point may have replaced the chain, because the writer continues only from a recent tail.
        assert cluster.state.name != point or await tailed_offsets(cluster) == [0, 1]


async def test_tails_cover_a_deleted_topic_so_that_an_undelete_keeps_transactions_whole(tmp_path):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await create(cluster.three, "t")
        await cluster.create("u")
        producer = await cluster.producer()
        await becomes_fresh(cluster)
        await producer.send("t", b"debit")
        await producer.send("u", b"credit")
        await producer.end()
        await delete(cluster.three, "t")
        await asyncio.sleep(2 * FRESH_S)
        await undelete(cluster.three, "t")
        await asyncio.sleep(2 * FRESH_S)
        assert await restorable_age_s(cluster) < FRESH_S
        restored = await cluster.restore()
        assert (restored.values("t"), restored.values("u")) == ([b"debit"], [b"credit"])


async def test_an_offline_deleted_topic_lags_unnoticed_and_continues_after_its_undelete(tmp_path):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await create(cluster.three, "t", partitions=3, replicas=1)
        await delete(cluster.three, "t")
        other, point = other_than_writer(cluster), cluster.state.name
        await cluster.three.crash(other)
        await asyncio.sleep(30)
        assert await restorable_age_s(cluster) < FRESH_S
        assert not cluster.state.lagging_count
        await cluster.three.start(other)
        await undelete(cluster.three, "t", partitions=3, replicas=1)
        for index in range(3):
            await cluster.write("t", b"value", index=index)
        await eventually(lambda: tailed_offsets(cluster), lambda offsets: offsets == [0, 0, 0])
        assert cluster.state.name == point


async def test_a_slow_tail_gives_way_to_delete_records(tmp_path, monkeypatch):
    monkeypatch.setattr(part, "MAX_BATCHES_BYTES", 200_000)
    monkeypatch.setattr(part, "MIN_READING_LIMIT_S", RARE_POINTS_S)  # as with a long interval between tails
    async with with_tails(tmp_path, RARE_POINTS_S, tiering_upload_max_bytes_per_second="50000") as cluster:
        await cluster.create("t")
        await becomes_fresh(cluster)
        await cluster.write("t", *[b"x" * 100_000] * 30)
        await asyncio.sleep(FRESH_S)
        began = now()
        await cluster.delete_records("t", 1)
        assert 10 < now() - began < 20


async def test_periodic_deletions_postpone_each_slow_tail_only_once(tmp_path, monkeypatch):
    monkeypatch.setattr(part, "MAX_BATCHES_BYTES", 200_000)
    monkeypatch.setattr(part, "MIN_READING_LIMIT_S", RARE_POINTS_S)  # as with a long interval between tails
    monkeypatch.setattr(part, "MAX_BLOCKED_DELETION_S", 0.5)
    async with with_tails(tmp_path, RARE_POINTS_S, tiering_upload_max_bytes_per_second="200000") as cluster:
        await cluster.create("t")
        await becomes_fresh(cluster)
        await cluster.write("t", *[b"x"] * 10, *[b"x" * 200_000] * 10)
        deletions = []
        for offset in range(1, 10):
            deletions.append(asyncio.ensure_future(cluster.delete_records("t", offset)))
            await asyncio.sleep(2.5)
        assert 19 in await tailed_offsets(cluster)
        await asyncio.gather(*deletions)

        await cluster.write("t", *[b"x" * 200_000] * 10)
        await asyncio.sleep(FRESH_S)
        async with asyncio.timeout(4):
            await cluster.delete_records("t", 10)


async def test_tails_that_fail_at_their_last_object_waste_a_limited_multiple_of_the_backlog(tmp_path):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        cluster.faulty.plan = Failing(".tail")
        await cluster.write("t", b"x" * 100_000)
        await asyncio.sleep(60)
        before = len(cluster.keys("-0-0.batches"))
        await asyncio.sleep(60)
        assert len(cluster.keys("-0-0.batches")) - before <= 4


async def test_the_pauses_of_points_postpone_no_tail(tmp_path):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        cluster.writer.transactions.commit_pause.delaying_s += 60
        await asyncio.sleep(4 * FRESH_S)
        assert await restorable_age_s(cluster) < FRESH_S


async def test_turning_tails_and_points_off_uploads_the_records_before_it_deletes_the_tails(tmp_path):
    async with with_tails(tmp_path, interval_s=None) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"<precious>")
        await asyncio.sleep(FRESH_S)
        await restart_without_tails(cluster)
        await until(lambda: not cluster.state.protects and not cluster.keys("/tails/"))
        assert any(b"<precious>" in cluster.memory.objects[key] for key in cluster.keys(".seg"))


async def test_turning_points_off_keeps_the_tails_of_an_offline_partition_for_a_day(tmp_path, monkeypatch):
    monkeypatch.setattr(point_schedule, "MAX_SETBACKS", 0)
    async with with_tails(tmp_path, interval_s=None) as cluster:
        three = cluster.three
        await cluster.create("t", replicas=1)
        await becomes_fresh(cluster)
        await cluster.write("t", b"precious")
        await asyncio.sleep(FRESH_S)
        await three.crash((await leader_of(three, "t")).config.broker_id)
        for broker_id in list(three.brokers):
            await three.stop(broker_id)
            settings = {"tiering_tail_interval_ms": "0", "tiering_scrub_interval_ms": "5000"}
            broker = await three.start(broker_id, **settings)
            await until(lambda: broker.tiering.store.ownership.may_remove_objects)  # noqa: B023 - used at once
        await until(lambda: not cluster.state.protects)
        await asyncio.sleep(6)
        assert (await cluster.restore(target="Newest")).values("t") == [b"precious"]
        three.made.machines.clock.jump_ms += collection.KEEP_MS
        await until(lambda: not cluster.keys("/tails/"))


async def test_a_large_chain_gets_a_point_and_no_pause(tmp_path, monkeypatch):
    monkeypatch.setattr(live_chain, "LARGE_CHAIN_BYTES", 50_000)
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"x" * 60_000)
        point = cluster.state.name
        for _ in range(round(point_schedule.EARLY_POINT_GAP_S) + 5):
            assert await restorable_age_s(cluster) < FRESH_S
            await asyncio.sleep(1)
        assert cluster.state.name != point
        assert (await chain_of(cluster)).size < 50_000


async def test_slow_pauses_make_tails_rarer_only_while_they_last(tmp_path):
    pause_s, slow_count = 0.8, 6
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        producer, cut_at = await cluster.producer(), []

        async def commit():
            await producer.send("t", b"value")
            await producer.end()

        async def slow_cut(step, broker_id):
            if step is Step.CUT and broker_id == 0:
                cut_at.append(now())
                commits.append(asyncio.ensure_future(commit()))
                await asyncio.sleep(pause_s if len(cut_at) <= slow_count else 0)

        commits, cluster.before_step = [], slow_cut
        while len(cut_at) < slow_count + 2:
            await asyncio.sleep(1)
        await asyncio.gather(*commits)
        gaps_s = [later - earlier for earlier, later in pairwise(cut_at)]
        expected_s = [pause_s / DELAY_SHARE] * slow_count + [TAIL_INTERVAL_S]
        assert gaps_s[: slow_count + 1] == pytest.approx(expected_s, rel=0.15)


async def test_many_committed_offsets_make_tails_rarer_even_if_the_attempts_fail(tmp_path, monkeypatch):
    monkeypatch.setattr(throttle, "OFFSETS_BYTES_PER_S", 2_000)
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        begun_at = []

        async def note_attempt(step, broker_id):
            if step is Step.PREPARE_TAIL and broker_id == 0:
                begun_at.append(now())

        await becomes_fresh(cluster)
        body, key = commit_body({0: 1}), ApiKey.OFFSET_COMMIT
        body["topics"][0]["partitions"][0]["committed_metadata"] = "m" * 4_000
        for number in range(12):
            group = f"{number}"
            while partition_for(group, INTERNAL_PARTITIONS):
                group += "x"
            await request(cluster.three, cluster.writer, key, NEWEST[key], body | {"group_id": group})
        cluster.before_step = note_attempt
        await until(lambda: "committed offsets have changed" in cluster.state.tail_problem)
        cluster.faulty.plan = Failing(".batches")
        body["topics"][0]["partitions"][0]["committed_offset"] = 2
        await request(cluster.three, cluster.writer, key, NEWEST[key], body | {"group_id": group})
        await until(lambda: len(begun_at) == 3)
        assert [later - earlier for earlier, later in pairwise(begun_at)] == pytest.approx([25, 25], abs=1)


async def test_the_first_tail_follows_soon_after_the_last_leader_begins_to_serve(tmp_path, monkeypatch):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        assert (await request_flush(cluster.store, "test", "now")).is_complete
        bucket = cluster.lose()
    bootstrap = {"fromBucket": "Required", "clusterId": str(cluster.cluster_id)}
    async with site(tmp_path, bucket, bootstrap=bootstrap) as restored:
        await restored.reaches("Completed")
        serving_at, is_serving = now() + 7, FrozenPartitions._is_serving
        monkeypatch.setattr(
            FrozenPartitions, "_is_serving", lambda *arguments: now() > serving_at and is_serving(*arguments)
        )
        await restored.start_broker(tiering_tail_interval_ms="10000")
        await until(lambda: points_of(restored.view.state).name)
        assert not points_of(restored.view.state).uncovered_count
        await until(lambda: points_of(restored.view.state).tail_at_ms)
        assert 0 < now() - serving_at < 5


async def test_removing_the_setting_and_a_flush_leave_no_tail(tmp_path):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        async with writing(cluster, "t"):
            await restart_without_tails(cluster)
        assert (await request_flush(cluster.store, "test", "now")).is_complete
        await asyncio.sleep(1)
        assert not cluster.keys("/tails/")
        assert "tail" not in cluster.three.made.controller.view.state.restore_point.lower()


async def test_turning_tails_on_takes_a_point_at_once(tmp_path):
    async with source(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("t")
        for broker_id in range(3):
            await cluster.three.stop(broker_id)
            await cluster.three.start(broker_id, tiering_tail_interval_ms="2000")
            await cluster.three.in_sync(3)
        await until(lambda: cluster.state.tail_at_ms and not cluster.state.tail_problem)
        assert (await load_newest_point(cluster.memory, cluster.cluster_id)).ends is not None


async def test_points_keep_their_interval_without_a_span_and_delete_the_lower_tails(tmp_path):
    async with with_tails(tmp_path) as cluster:
        await next_point(cluster)
        former_ms, former_keys = cluster.state.taken_at_ms, cluster.keys("/tails/")
        await next_point(cluster)
        await asyncio.sleep(1)
        assert cluster.state.taken_at_ms - former_ms <= cluster.state.interval_ms == POINT_INTERVAL_S * 1000
        assert not former_keys & cluster.keys("/tails/")


async def test_an_attempt_that_a_point_has_overtaken_does_not_end_the_new_chain(tmp_path, monkeypatch):
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        store = part.TailPart.store

        async def fail_after_a_point(_):
            monkeypatch.setattr(part.TailPart, "store", store)
            await cluster.take_point()
            raise ChainEndedError("the old chain cannot continue")

        monkeypatch.setattr(part.TailPart, "store", fail_after_a_point)
        await next_point(cluster)
        await asyncio.sleep(3 * FRESH_S)
        assert await restorable_age_s(cluster) < FRESH_S
