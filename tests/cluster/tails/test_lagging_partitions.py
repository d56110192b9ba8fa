"""A partition's trouble costs only that partition, and no healthy load stops tails."""

import asyncio

import pytest
from tests.harness.brokers.in_process import eventually, now, until
from tests.harness.group.group_requests import NEWEST, coordinator
from tests.harness.points.cluster import Failing, once_before
from tests.harness.tails.cluster import tail_source
from tests.harness.tails.lag_hazards import (
    crash_lonely_broker,
    take_point_for_flush,
    transfer,
    with_lonely_topic,
)
from tests.harness.tails.observing import (
    POINT_INTERVAL_S,
    TAIL_INTERVAL_S,
    chain_of,
    next_point,
    restorable_age_s,
    with_tails,
    writing,
)
from tests.harness.txn.cluster import create, delete, request
from tests.virtual.faulty_store import Fault, Kind

from strandline_broker import problems
from strandline_broker.backup.cuts.lags import BACKLOG
from strandline_broker.backup.cuts.messages import Step
from strandline_broker.backup.tails import part
from strandline_broker.backup.tails.attempt import TailAttempt
from strandline_broker.backup.writer import assembly, carrying, collection, point_schedule
from strandline_cluster.bucket import restore_points
from strandline_protocol.apis import ApiKey
from strandline_tiered.formats.keys import PointName, parse_tail_key
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.tails.chain import load_batches

FRESH_S = TAIL_INTERVAL_S + 1
RARE_POINTS_S = 600


class Matching:
    """A fault plan for one operation on the keys that contain a text."""

    def __init__(self, operation, text, fault):
        self._operation, self._text, self._fault = operation, text, fault

    def draw(self, operation, key):
        return self._fault if operation == self._operation and self._text in key else None


async def stays_fresh(cluster, seconds, limit_s=FRESH_S):
    for _ in range(seconds):
        assert await restorable_age_s(cluster) < limit_s
        await asyncio.sleep(1)


def lower_tails(cluster):
    return [key for key in cluster.keys("/tails/") if parse_tail_key(key) < cluster.state.name]


async def test_an_offline_partition_lags_through_points_and_continues_when_it_returns(tmp_path):
    async with with_tails(tmp_path) as cluster:
        await cluster.create("lonely", replicas=1)
        await cluster.create("busy")
        await next_point(cluster)
        await cluster.write("lonely", b"<before>")
        await asyncio.sleep(FRESH_S)
        broker_id = await crash_lonely_broker(cluster)
        await asyncio.sleep(5)
        async with writing(cluster, "busy"):
            await stays_fresh(cluster, 2 * POINT_INTERVAL_S)
        await next_point(cluster)
        await asyncio.sleep(1)
        assert "newest records of 1 partition (offline: lonely:0)" in (await cluster.status())["message"]
        assert cluster.writer.cuts.terms.report().lagging_count == 1
        assert (lower_tails(cluster), len(cluster.keys("/pieces/"))) == ([], 1)

        cluster.faulty.plan = Failing("/topics/lonely-")
        await cluster.three.start(broker_id)
        await cluster.write("lonely", b"<after>")
        await until(lambda: not cluster.state.lagging_count)
        await asyncio.sleep(FRESH_S)
        assert (await cluster.restore()).values("lonely") == [b"<before>", b"<after>"]
        cluster.faulty.plan = None
        await until(lambda: not cluster.keys("/pieces/") and not cluster.state.uncovered_count)


async def test_a_lost_piece_does_not_make_every_later_point_unusable(tmp_path):
    async with with_tails(tmp_path, tiering_scrub_interval_ms="5000") as cluster:
        await cluster.create("lonely", replicas=1)
        await next_point(cluster)
        await cluster.write("lonely", b"value")
        await asyncio.sleep(FRESH_S)
        await crash_lonely_broker(cluster)
        await until(lambda: cluster.keys("/pieces/") and cluster.state.uncovered_count)
        await cluster.memory.delete(list(cluster.keys("/pieces/")))
        await eventually(
            lambda: load_newest_point(cluster.memory, cluster.cluster_id), lambda point: not point.pieces
        )
        assert (await cluster.restore()).status["phase"] == "Completed"


def has_stored(cluster, value):
    return any(value in data for data in cluster.memory.objects.values())


async def test_the_intact_pieces_beside_a_lost_one_stay_until_their_partition_returns(tmp_path, monkeypatch):
    monkeypatch.setattr(assembly, "KEEP_MS", 0)
    async with with_lonely_topic(tmp_path) as (cluster, _):
        cluster.faulty.plan = Failing("/topics/lonely-")
        monkeypatch.setattr(carrying, "MAX_BATCHES_BYTES", 1)
        for value in (b"<intact>", b"<lost>"):
            await cluster.write("lonely", value)
            await cluster.take_tail()
        broker_id = await crash_lonely_broker(cluster)
        await take_point_for_flush(cluster)
        await asyncio.sleep(1)
        former = cluster.state.name
        await cluster.memory.delete([max(cluster.keys("/pieces/"))])
        await cluster.writer.cuts.writer.verify()
        await until(lambda: cluster.state.name > former)
        for _ in range(2):
            await take_point_for_flush(cluster)
        monkeypatch.setattr(collection, "KEEP_MS", -3_600_000)
        await cluster.writer.cuts.writer.sweep()
        assert (has_stored(cluster, b"<intact>"), has_stored(cluster, b"<lost>")) == (True, False)

        cluster.faulty.plan = None
        await cluster.three.start(broker_id)
        await until(lambda: not cluster.keys("/pieces/"))
        assert (await cluster.restore()).values("lonely") == [b"<intact>", b"<lost>"]


async def test_a_point_keeps_the_records_of_a_tail_whose_upload_seemed_to_fail(tmp_path):
    async with with_lonely_topic(tmp_path) as (cluster, _):
        # The writer must survive the crash, because its successor would load the chain from the bucket.
        broker_id = cluster.writer.view.partition("lonely", 0).leader
        await cluster.three.stop(broker_id)
        await cluster.three.start(broker_id)
        await cluster.write("lonely", b"0")
        await cluster.take_tail()
        assert cluster.writer.config.broker_id != broker_id
        await cluster.write("lonely", b"1")
        count = len(cluster.keys(".tail"))
        cluster.faulty.plan = Failing(".tail", Kind.LOST_ANSWER)
        cluster.request_tail()
        await until(lambda: len(cluster.keys(".tail")) > count)
        cluster.faulty.plan = Failing(".tail")
        await crash_lonely_broker(cluster)

        async def take_tail():
            cluster.faulty.plan = None
            await cluster.take_tail()

        # This tail continues from the end that the writer knows, which is below the point's.
        cluster.before_point_step = once_before(Step.COLLECT, take_tail)
        for _ in range(2):
            await take_point_for_flush(cluster)
            await asyncio.sleep(1)
            assert (await cluster.restore()).values("lonely") == [b"0", b"1"]


async def test_the_pieces_of_an_offline_partition_are_restored_after_their_point_is_withdrawn(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(restore_points, "MIN_LIFETIME_MS", 0)
    async with with_tails(tmp_path, 10) as cluster:
        await cluster.create("lonely", replicas=1)
        await cluster.write("lonely", b"uploaded")
        await next_point(cluster)
        await next_point(cluster)
        await cluster.write("lonely", b"in pieces")
        await asyncio.sleep(FRESH_S)
        await crash_lonely_broker(cluster)
        await until(lambda: cluster.keys("/pieces/") and cluster.state.uncovered_count)
        cluster.faulty.plan = Failing(".part")
        await until(lambda: not cluster.state.name)
        assert (await cluster.restore(target="Newest")).values("lonely") == [b"uploaded", b"in pieces"]

        cluster.faulty.plan = None
        for _ in range(2):
            await next_point(cluster)
        assert (await cluster.restore()).values("lonely") == [b"uploaded", b"in pieces"]


async def test_a_purge_deletes_the_pieces_of_an_open_transaction(tmp_path):
    async with with_tails(tmp_path) as cluster:
        await create(cluster.three, "sink", grace="0s")
        await (await cluster.producer()).send("sink", b"open")
        await until(lambda: cluster.keys("/pieces/"))
        await stays_fresh(cluster, 5)
        assert (cluster.state.problem, cluster.state.uncovered_count) == ("", 0)
        await delete(cluster.three, "sink")
        await until(lambda: not cluster.keys("/pieces/"))


async def test_deleting_the_topic_that_splits_the_point_makes_the_next_tail_whole(tmp_path):
    async with tail_source(tmp_path, lease_renew_ms="1000") as cluster:
        await create(cluster.three, "lonely", replicas=1)
        await cluster.create("shared")
        await cluster.start_chain()
        await transfer(await cluster.producer(), b"0")
        await crash_lonely_broker(cluster)
        await take_point_for_flush(cluster)
        await until(lambda: cluster.state.split_count)
        await delete(cluster.three, "lonely")
        await cluster.take_tail()
        await until(lambda: not cluster.state.split_count)
        assert (await cluster.restore()).values("shared") == [b"0"]


async def test_a_backlog_that_does_not_fit_lags_alone_until_an_early_point(tmp_path, monkeypatch):
    monkeypatch.setattr(part, "MAX_BATCHES_BYTES", 300_000)
    async with with_tails(tmp_path, RARE_POINTS_S) as cluster:
        await cluster.create("backfill", "ledger")
        await cluster.move_all_leaders_to(0)
        await asyncio.sleep(FRESH_S)
        cluster.faulty.plan = Matching("put", ".batches", Fault(Kind.SLOW, 1.0))
        began, point = now(), cluster.state.name
        async with writing(cluster, "ledger"):
            await cluster.write("backfill", *[b"x" * 200_000] * 60)
            tail = await eventually(cluster.newest_tail, lambda tail: tail.lagging)
            assert [
                (tail.topics[topic_id].name, lag.reason) for (topic_id, _), lag in tail.lagging.items()
            ] == [("backfill", BACKLOG)]
            await asyncio.sleep(FRESH_S)
            while cluster.state.name == point:
                await stays_fresh(cluster, 1, FRESH_S + 1)
        assert now() - began < point_schedule.EARLY_POINT_GAP_S + 10
        await cluster.write("backfill", b"later")
        await asyncio.sleep(2 * FRESH_S)
        assert len((await cluster.restore()).values("backfill")) == 61


async def test_a_broker_uploads_several_objects_of_a_tail_at_once(tmp_path, monkeypatch):
    monkeypatch.setattr(part, "MAX_BATCHES_BYTES", 300_000)
    async with tail_source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.start_chain()
        await cluster.write("t", *[b"x" * 200_000] * 9)
        cluster.faulty.plan, began = Matching("put", ".batches", Fault(Kind.SLOW, 1.0)), now()
        await cluster.take_tail()
        assert 3 <= now() - began < 4


async def test_slow_listings_of_tails_delay_no_tail(tmp_path):
    async with with_tails(tmp_path, 5) as cluster:
        cluster.faulty.plan = Matching("list", "/tails/", Fault(Kind.SLOW, 8.0))
        await stays_fresh(cluster, 20)


async def test_a_deletion_of_tails_that_keeps_failing_is_reported_and_catches_up(tmp_path):
    def is_reported():
        return any(
            problem.kind is problems.Kind.BUCKET_OPERATION_FAILING and "old tails" in problem.cause
            for problem in cluster.writer.problems
        )

    async with with_tails(tmp_path, 5) as cluster:
        cluster.faulty.plan = Matching("list", "/tails/", Fault(Kind.REFUSED))
        await until(is_reported)
        cluster.faulty.plan = None
        await until(lambda: not is_reported() and not lower_tails(cluster))


async def stored_groups(cluster, index=-1):
    """Return the groups that a tail has in full snapshots, and those that it has as changes."""
    head, full, changed = (await chain_of(cluster)).heads[index], set(), set()
    for ref in head.objects:
        batches = await load_batches(cluster.memory, cluster.cluster_id, head, ref)
        full.update(group for snapshot in batches.decode_offsets().values() for group in snapshot.groups)
        changed.update(group for changes in batches.offset_changes for group in changes.group_ids)
    return full, changed


async def test_a_tail_has_only_the_groups_that_changed_since_the_point_unless_the_coordinator_is_new(
    tmp_path,
):
    async with tail_source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"0", b"1")
        await cluster.commit_offset("t", 1)
        await cluster.start_chain()
        assert await stored_groups(cluster) == (set(), set())
        assert (await cluster.restore()).offsets == {("t", 0): 1}

        await cluster.commit_offset("t", 2)
        await cluster.take_tail()
        assert await stored_groups(cluster) == (set(), {"g"})
        for _ in range(2):
            await cluster.take_tail()
        assert await stored_groups(cluster) == (set(), set())
        for target in ("Point", "Newest"):
            assert (await cluster.restore(target=target)).offsets == {("t", 0): 2}

        await cluster.restart_in_turn()
        await cluster.take_tail()
        assert any(
            full == {"g"}
            for full, _ in [
                await stored_groups(cluster, index) for index in range(len((await chain_of(cluster)).heads))
            ]
        )

        await cluster.start_chain()
        key = ApiKey.DELETE_GROUPS
        await request(
            cluster.three, await coordinator(cluster.three), key, NEWEST[key], {"groups_names": ["g"]}
        )
        await cluster.take_tail()
        assert (await cluster.restore()).offsets == {}


@pytest.mark.parametrize("target", ["Point", "Newest"])
async def test_a_replica_that_lacks_the_newest_point_has_the_offsets_that_changed_before_it(tmp_path, target):
    async with tail_source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"0", b"1")
        await cluster.commit_offset("t", 1)
        await cluster.start_chain()
        await cluster.commit_offset("t", 2)
        await cluster.take_tail()
        replica = cluster.lose()
        # A tail during the point's upload links the later tails to the earlier point.
        cluster.before_point_step = once_before(Step.COLLECT, cluster.take_tail)
        await cluster.start_chain()
        await cluster.write("t", b"2")
        await cluster.take_tail()
        replica.objects.update({key: cluster.memory.objects[key] for key in cluster.keys("/tails/")})
        restored = await cluster.restore(replica, target=target)
        assert (restored.values("t"), restored.offsets) == ([b"0", b"1", b"2"], {("t", 0): 2})


async def test_a_tail_refers_to_no_offsets_that_a_point_deletes_or_that_no_stored_tail_has(tmp_path):
    async with tail_source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"0", b"1")
        await cluster.start_chain()
        await cluster.commit_offset("t", 1)
        await cluster.take_tail()
        cluster.before_point_step = once_before(Step.COLLECT, cluster.take_tail)
        await cluster.take_point()
        await until(lambda: not lower_tails(cluster))
        assert (await cluster.restore()).status["point"]["tails"] == 1

        await cluster.commit_offset("t", 2)
        cluster.faulty.plan = Failing(".batches")
        cluster.request_tail()
        await asyncio.sleep(0.2)
        cluster.faulty.plan = None
        await cluster.take_tail()
        assert (await cluster.restore()).offsets == {("t", 0): 2}


async def test_brokers_store_all_offsets_for_a_writer_that_names_no_point(tmp_path, monkeypatch):
    """A writer of 0.8.0 sends such requests while a stopped broker's Lease has format 10, and a restore relies on them."""
    prepare_request = TailAttempt._prepare_request

    def without_point(attempt, assigned):
        request = prepare_request(attempt, assigned)
        return request._replace(interval_ms=0, stored=PointName(0, 0), previous=None)

    monkeypatch.setattr(TailAttempt, "_prepare_request", without_point)
    async with tail_source(tmp_path) as cluster:
        await cluster.create("t")
        await cluster.write("t", b"0")
        await cluster.commit_offset("t", 1)
        await cluster.start_chain()
        for value in (b"1", b"2"):
            await cluster.write("t", value)
            await cluster.take_tail()
            assert await stored_groups(cluster) == ({"g"}, set())
        assert (await cluster.restore()).values("t") == [b"0", b"1", b"2"]
