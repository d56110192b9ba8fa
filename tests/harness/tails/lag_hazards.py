"""The hazards of partitions that lag, and of the pieces of points. `hazards` explains how scenarios state promises."""

import asyncio
import contextlib

from tests.harness.brokers.in_process import until
from tests.harness.mutation.patching import patched
from tests.harness.points.cluster import Failing
from tests.harness.points.hazards import Hazard
from tests.harness.tails import mutants
from tests.harness.tails.cluster import tail_source
from tests.harness.tails.hazards import HAZARDS, UNCLEAN, UPLOAD_DEADLINE_S, expect, expect_values, with_span
from tests.harness.txn.cluster import leader_of

from strandline_broker.backup.cuts import pieces
from strandline_broker.backup.writer import assembly, point_schedule
from strandline_broker.txn.written_topics import TopicCounts, WrittenTopics
from strandline_tiered.tails.chain import load_pieces

LONGER_THAN_A_FALLBACK_S = 65
"""A restore returns to a whole cut that is at most a minute older than the newest one."""


@contextlib.asynccontextmanager
async def with_lonely_topic(directory, **settings):
    """Yield a cluster with a chain and an empty producer. `lonely` has one replica, and `shared` has three."""
    async with tail_source(directory, lease_renew_ms="1000", **settings) as cluster:
        await cluster.create("lonely", replicas=1)
        await cluster.create("shared")
        producer = await cluster.producer()
        await cluster.start_chain()
        yield cluster, producer


async def transfer(producer, value, topics=("lonely", "shared")):
    for topic in topics:
        await producer.send(topic, value)
    await producer.end()
    await producer.completed()


async def crash_lonely_broker(cluster):
    broker_id = (await leader_of(cluster.three, "lonely")).config.broker_id
    await cluster.three.crash(broker_id)
    await until(lambda: cluster.writer and cluster.writer.view.partition("lonely", 0).leader < 0)
    return broker_id


async def expect_no_split(cluster):
    restored = await cluster.restore()
    if restored.status["phase"] != "Stalled":
        expect_values(restored, "shared", restored.values("lonely"))
    return restored


# -- whole transactions --


async def forgotten_topic(directory):
    """Transactions continue beside an offline topic that none of them has written."""
    async with with_lonely_topic(directory) as (cluster, producer):
        await transfer(producer, b"0", ["shared"])
        await crash_lonely_broker(cluster)
        await transfer(await cluster.producer(), b"1", ["shared"])
        await cluster.take_tail()
        expect_values(await cluster.restore(), "shared", [b"0", b"1"])


async def commit_before_the_crash(directory):
    """A transaction commits after the last whole tail. Its coordinator may die with the partition, and restarts anyway."""
    async with with_lonely_topic(directory) as (cluster, producer):
        cluster.faulty.plan = Failing("/tails/")
        await transfer(producer, b"0")
        await cluster.restart_in_turn()
        await crash_lonely_broker(cluster)
        cluster.faulty.plan = None
        await until(lambda: not cluster.state.tail_problem)
        await cluster.take_tail()
        restored = await expect_no_split(cluster)
        assert restored.status["phase"] == "Completed"


async def coordinator_forgets(directory):
    """The transactional id expires while the partition is offline."""
    async with with_lonely_topic(directory) as (cluster, producer):
        await transfer(producer, b"0")
        await crash_lonely_broker(cluster)
        await cluster.take_tail()
        with patched([(TopicCounts, "total", lambda *_: WrittenTopics())]):
            await asyncio.sleep(LONGER_THAN_A_FALLBACK_S)
            await cluster.take_tail()
            restored = await expect_no_split(cluster)
        assert restored.status["phase"] == "Stalled"
        assert "transactions in 1 partition may be split" in (await cluster.status())["message"]


async def record_of_an_earlier_format(directory):
    """The record of the transactional id does not say which topics it has written."""
    async with with_lonely_topic(directory) as (cluster, producer):
        for broker in cluster.three.brokers.values():
            for shard in broker.transactions.shards():
                shard._with_written_topics = lambda _, next_state: next_state._replace(written=None)
        await transfer(producer, b"0")
        await crash_lonely_broker(cluster)
        await cluster.take_tail()
        await expect_no_split(cluster)


async def point_while_split(directory):
    """A point would delete the last whole cut."""
    async with with_lonely_topic(directory, tail_interval_s=5) as (cluster, producer):
        await transfer(producer, b"0")
        await cluster.take_tail()
        await crash_lonely_broker(cluster)
        for _ in range(point_schedule.MAX_SETBACKS + 2):
            await asyncio.sleep(3)
            cluster.writer.cuts.writer.request()
        await asyncio.sleep(10)
        restored = await cluster.restore()
        expect(restored.status["phase"] == "Completed", "the last whole cut is gone")
        expect_values(restored, "shared", [b"0"])


async def first_transaction_after_the_return(directory):
    """A partition lags in the point, returns, and uploads its half of a transaction that no tail has."""
    with patched([(point_schedule, "MAX_SETBACKS", 0)]):
        async with with_lonely_topic(directory) as (cluster, _):
            broker_id = await crash_lonely_broker(cluster)
            assert (await cluster.take_point()).is_whole
            cluster.faulty.plan = Failing("/points/")
            await cluster.three.start(broker_id)
            await transfer(await cluster.producer(), b"0")
            await cluster.take_tail()
            is_whole = (await cluster.newest_tail()).head.is_whole
            expect(not is_whole, "a cut counts as whole, although a restore cannot end `lonely` at it")
            await expect_no_split(cluster)


# -- the pieces of a point --


async def open_transaction(directory):
    """A transaction stays open across two points, and then commits."""
    with patched([(point_schedule, "MAX_SETBACKS", 0)]):
        async with tail_source(directory, 40, lease_renew_ms="1000") as cluster:
            await cluster.create("sink")
            await cluster.write("sink", b"uploaded")
            await cluster.start_chain()
            producer = await cluster.producer()
            for value in (b"<first>", b"<second>"):
                await producer.send("sink", value)
                await take_point_for_flush(cluster)
            await asyncio.sleep(1)
            stored = b"".join(cluster.memory.objects[key] for key in cluster.keys("/pieces/"))
            expect(stored.count(b"<first>") == stored.count(b"<second>") == 1, "a batch is not stored once")
            expect_values(await cluster.restore(), "sink", [b"uploaded"])

            cluster.faulty.plan = Failing(".seg")
            await producer.end()
            await cluster.take_tail()
            for target in ("Point", "Newest"):
                expect_values(
                    await cluster.restore(target=target), "sink", [b"uploaded", b"<first>", b"<second>"]
                )
            cluster.faulty.plan = None
            await until(lambda: not cluster.keys("/pieces/"))


async def take_point_for_flush(cluster):
    """Take a point that does not wait for the rolls' pace, and that accepts a smaller coverage."""
    former = cluster.state.name
    cluster.writer.cuts.writer.flush_problem(f"after {former}")
    await until(lambda: cluster.state.name != former)


async def point_after_unclean_election(directory):
    """Only a tail has the records of a lost volume. Points keep them for `keep_s` instead of a day."""
    keep_s = 60
    async with tail_source(directory, lease_renew_ms="1000") as cluster:
        three = cluster.three
        await cluster.create("lonely", replicas=1, config=UNCLEAN)
        await cluster.write("lonely", b"uploaded")
        await cluster.start_chain()
        await cluster.write("lonely", b"<lost>")
        await cluster.take_tail()
        broker_id = await crash_lonely_broker(cluster)
        del three.made.machines.disks[broker_id]
        await three.start(broker_id)
        await cluster.write("lonely", b"new")
        with patched([(assembly, "KEEP_MS", keep_s * 1000)]):
            await cluster.take_point()
        point = await cluster.take_point()
        await asyncio.sleep(1)
        objects = [await load_pieces(cluster.memory, cluster.cluster_id, ref) for ref in point.piece_refs()]
        kept = b"".join(piece.data for batches in objects for piece in batches.pieces)
        expect(b"<lost>" in kept, "the only copy of a record is deleted")
        assert b"uploaded" not in kept
        expect_values(await cluster.restore(), "lonely", [b"uploaded", b"new"])

        await asyncio.sleep(keep_s)
        await cluster.take_point()
        await until(lambda: not cluster.keys("/pieces/"))


# -- the upload deadline --


async def lag_with_a_span(directory):
    """No tail can read a partition, whose records must then be uploaded by the deadline."""

    async def fail(_):
        raise pieces.LagError(pieces.UNREADABLE)

    async with with_span(directory) as cluster:
        await cluster.create("lagging")
        with patched([(pieces.PieceReader, "read", fail)]):
            await cluster.write("lagging", b"0")
            await until(lambda: cluster.state.lagging_count)
            await asyncio.sleep(1.5 * UPLOAD_DEADLINE_S)
            await cluster.write("lagging", b"1")
            await asyncio.sleep(1.5 * UPLOAD_DEADLINE_S)
            expect_values(await cluster.restore(target="Newest"), "lagging", [b"0", b"1"])


ALL_HAZARDS = HAZARDS | {
    "forgotten-topic": Hazard(forgotten_topic, mutants.every_lag_splits),
    "commit-before-the-crash": Hazard(commit_before_the_crash, mutants.written_topics_are_ignored),
    "new-coordinator": Hazard(commit_before_the_crash, mutants.topics_are_not_stored),
    "coordinator-forgets": Hazard(coordinator_forgets, mutants.verdict_is_forgotten),
    "record-of-an-earlier-format": Hazard(record_of_an_earlier_format, mutants.unknown_counts_as_whole),
    "point-while-split": Hazard(point_while_split, mutants.split_point_is_not_postponed),
    "transaction-after-the-return": Hazard(
        first_transaction_after_the_return, mutants.point_lags_do_not_count
    ),
    "open-transaction": Hazard(open_transaction, mutants.no_pieces_from_the_log),
    "point-after-unclean-election": Hazard(point_after_unclean_election, mutants.no_pieces_from_the_chain),
    "lag-with-a-span": Hazard(lag_with_a_span, mutants.age_limit_covers_lagging_partition),
}
