"""The hazards of tails. Each scenario passes, and must break a promise when its rule is switched off.

A scenario states its promises with `expect`, and checks its own setup with `assert`. A mutant counts as caught only if
it breaks a promise, so a patch that merely crashes a broker or stalls the scenario does not. See
docs/design/backup.md#tails.
"""

import asyncio
import contextlib
import itertools
from functools import partial
from unittest import mock

from tests.harness.brokers.in_process import until
from tests.harness.brokers.trio import TOPIC
from tests.harness.group.group_requests import coordinator
from tests.harness.mirror import mirrored
from tests.harness.mutation.patching import patched
from tests.harness.points import mutants as point_mutants
from tests.harness.points.cluster import COMPACTED, SMALL_SEGMENTS, Failing, consume, once_before
from tests.harness.points.hazards import CLEANER, Hazard, in_background, numbers
from tests.harness.tails import mutants
from tests.harness.tails.cluster import tail_source
from tests.harness.txn.cluster import leader_of
from tests.virtual.faulty_store import Kind
from tests.virtual.store import MemoryStore
from tests.virtual.unavailable_store import BrokerStore

from strandline_broker.backup.cuts.messages import Step
from strandline_broker.backup.tails.attempt import DIGEST_TIMEOUT_S
from strandline_broker.backup.writer import announcer
from strandline_broker.server import cleaning
from strandline_operator.controller.bucket.flush import request_flush
from strandline_tiered.formats.keys import parse_tail_key

UNCLEAN = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
UPLOAD_DEADLINE_S = 8


class BrokenPromiseError(AssertionError):
    """The cluster or its restore has done what the design rules out."""


def expect(is_kept, violation):
    if not is_kept:
        raise BrokenPromiseError(violation)


def expect_values(restored, topic, expected):
    values = restored.values(topic)
    expect(values == expected, f"{topic} is restored as {values} instead of {expected}")


def expect_a_result_for_each_input(restored):
    offset, results = restored.offsets["input", 0], restored.values("results")
    expect(offset <= len(results), f"the group resumes at offset {offset}, but {len(results)} results exist")


def table_of(records):
    """Return the last value of each key that is not deleted."""
    last_values = {record.key: record.value for record in records}
    return {key: value for key, value in last_values.items() if value is not None}


async def copy_record(cluster, number):
    """Write the result of an input record, and then commit its offset."""
    await cluster.write("results", b"%d" % number)
    await cluster.commit_offset("input", number + 1)


async def never(*_):
    await asyncio.Event().wait()


# -- the steps of a tail --


async def commits_across_brokers(directory):
    """Transfers commit continuously, while each step of a tail reaches the brokers at different times."""
    async with tail_source(directory) as cluster:
        await cluster.create("input", "debits", "credits")
        await cluster.write("input", *numbers(0, 60))
        producer, groups = await cluster.producer(), await coordinator(cluster.three)
        await cluster.start_chain()

        async def transfer():
            for number in range(60):
                await producer.send("debits", b"%d" % number)
                await producer.send("credits", b"%d" % number)
                await producer.commit_offset(groups, "g", "input", number + 1)
                await producer.end()

        cluster.before_tail_step = lambda _, broker_id: asyncio.sleep(0.03 * broker_id)
        buckets = []
        async with in_background(transfer()) as transfers:
            for _ in range(2):
                await asyncio.sleep(0.1)
                await cluster.take_tail()
                buckets.append(cluster.lose())
            assert not transfers.done()
        for bucket in buckets:
            restored = await cluster.restore(bucket)
            debited, credited = restored.values("debits"), restored.values("credits")
            offset = restored.offsets["input", 0]
            expect(
                debited == credited == numbers(0, offset),
                f"a transaction is split: {len(debited)} debits, {len(credited)} credits, and the offset {offset}",
            )


async def copying_consumer(directory):
    """A consumer copies a record before each request of the steps Offsets and Cut."""
    async with tail_source(directory) as cluster:
        await cluster.create("input", "results")
        await cluster.write("input", *numbers(0, 10))
        await cluster.start_chain()
        done, turn = itertools.count(), asyncio.Lock()

        async def process(step, _):
            if step in (Step.OFFSETS, Step.CUT):
                async with turn:
                    await copy_record(cluster, next(done))

        cluster.before_tail_step = process
        await cluster.take_tail()
        expect_a_result_for_each_input(await cluster.restore())


async def commits_during_collect_of_point(directory):
    """A tail captures the offsets before a point has encoded its own capture, and then the group commits."""
    async with tail_source(directory) as cluster:
        await cluster.create("input", "results")
        await cluster.write("input", *numbers(0, 2))
        await cluster.start_chain()
        await copy_record(cluster, 0)

        async def take_tail_and_commit():
            await cluster.take_tail()
            await copy_record(cluster, 1)

        cluster.before_point_step = once_before(Step.COLLECT, take_tail_and_commit)
        await cluster.take_point()
        expect_a_result_for_each_input(await cluster.restore(cluster.lose_without_tails()))


async def deposed_leader_without_api(directory):
    """The writer leads every partition, and is replaced while it reaches only the bucket. Its successor has no tail yet."""
    async with tail_source(directory) as cluster:
        three = cluster.three
        await cluster.create(TOPIC)
        await three.stop(0)
        connection = BrokerStore(MemoryStore(three.made.machines.server))
        deposed = await three.start(0, store=connection)
        await cluster.move_all_leaders_to(0)
        await cluster.start_chain()
        await cluster.write(TOPIC, b"0")
        await cluster.take_tail()

        cluster.before_tail_step = never
        connection.cut_off()
        cluster.isolate(0)
        await until(lambda: three.leader() is not deposed)
        await asyncio.sleep(2)
        assert await three.write(b"1") == [0]
        acknowledged_ms = cluster.now_ms
        assert three.partition(0).is_leader

        cluster.before_tail_step = None
        cluster.request_tail(deposed)
        await asyncio.sleep(DIGEST_TIMEOUT_S + 2)
        is_promised = await cluster.restorable_at_ms() >= acknowledged_ms
        expect_values(await cluster.restore(), TOPIC, [b"0", b"1"] if is_promised else [b"0"])


async def leader_fails_with_unreplicated_records(directory):
    async with tail_source(directory) as cluster:
        three = cluster.three
        await cluster.create(TOPIC)
        await cluster.move_all_leaders_to(0)
        await cluster.start_chain()
        await cluster.write(TOPIC, b"0")
        await cluster.take_tail()

        cluster.isolate(0)
        assert await three.write(b"unreplicated", acks=1) == [0]
        cluster.request_tail()
        await asyncio.sleep(DIGEST_TIMEOUT_S + 1)
        await three.crash(0)
        await cluster.write(TOPIC, b"1")
        await cluster.try_tail()
        expect_values(await cluster.restore(), TOPIC, [b"0", b"1"])


# -- the freeze --


async def delayed_tail(cluster, meanwhile):
    """Take a tail, and run `meanwhile` before its Collect."""
    cluster.before_tail_step = once_before(Step.COLLECT, meanwhile)
    await cluster.take_tail()


async def delayed_point(cluster, meanwhile):
    """Take a point. Before its Collect, a tail freezes and unfreezes the partitions, and then `meanwhile` runs."""

    async def take_tail_first():
        await cluster.take_tail()
        await meanwhile()

    cluster.before_point_step = once_before(Step.COLLECT, take_tail_first)
    await cluster.take_point()


async def purge_every_second(attempt, directory):
    """Kafka Streams deletes the records of a repartition topic that it has processed since the cut."""
    async with tail_source(directory) as cluster:
        await cluster.create("repartition")
        await cluster.start_chain()
        await cluster.write("repartition", *numbers(0, 15))
        await cluster.commit_offset("repartition", 10)
        purges = []

        async def purge():
            for offset in (11, 12, 13):
                await cluster.commit_offset("repartition", offset)
                purges.append(asyncio.ensure_future(cluster.delete_records("repartition", offset)))
                await asyncio.sleep(1)

        await attempt(cluster, purge)
        await asyncio.gather(*purges)
        restored = await cluster.restore()
        assert restored.offsets == {("repartition", 0): 10}
        unread = restored.values("repartition")[-5:]
        expect(unread == numbers(10, 15), f"the group resumes at offset 10, but the records are {unread}")


async def compaction_after_the_cut(attempt, directory):
    """A value below the cut is superseded before a manifest or the tail has it."""
    async with tail_source(directory, **CLEANER) as cluster:
        await cluster.create("changelog", config=COMPACTED)
        await cluster.start_chain()
        cluster.faulty.plan = Failing(".seg")
        await cluster.write("changelog", b"1", key=b"k")
        await cluster.write("changelog", b"1", key=b"other")

        async def supersede_and_clean():
            await cluster.write("changelog", b"2", key=b"k")
            await cluster.write("changelog", *numbers(0, 8), key=b"filler")
            await asyncio.sleep(3)
            cluster.faulty.plan = None

        await attempt(cluster, supersede_and_clean)
        table = table_of((await cluster.restore()).records["changelog", 0])
        expect(table == {b"k": b"1", b"other": b"1"}, f"the restored table {table} never existed")


# -- partitions that cannot continue --


async def unclean_election(directory):
    """The new leader's log is longer than the last tail before the next attempt reaches it."""
    async with tail_source(directory) as cluster:
        three = cluster.three
        await cluster.create(TOPIC, replicas=2, config=UNCLEAN)
        await cluster.create("other")
        leader_id = (await three.in_sync(2)).config.broker_id
        (follower_id,) = set(three.isr()) - {leader_id}
        await cluster.write(TOPIC, b"0")
        await cluster.start_chain()
        await three.stop(follower_id)
        await cluster.write(TOPIC, b"replaced")
        await cluster.take_tail()

        has_grown = asyncio.Event()
        cluster.before_tail_step = lambda *_: has_grown.wait()
        await three.crash(leader_id)
        await three.start(follower_id)
        await cluster.write(TOPIC, b"1", b"2")
        await three.start(leader_id)
        has_grown.set()
        await cluster.write("other", b"later")
        await cluster.take_tail()
        restored = await cluster.restore()
        expect_values(restored, TOPIC, [b"0", b"replaced"])
        expect_values(restored, "other", [b"later"])

        await cluster.start_chain()
        expect_values(await cluster.restore(), TOPIC, numbers(0, 3))


async def tombstone_removed_between_tails(directory):
    """The tails are so late that the cleaner's minimum retention of tombstones has passed."""
    with mock.patch.object(cleaning, "TOMBSTONE_TAIL_INTERVALS", 0):
        await _remove_tombstone_between_tails(directory)


async def _remove_tombstone_between_tails(directory):
    async with tail_source(directory, **CLEANER) as cluster:
        await cluster.create("table", config=COMPACTED | {"delete.retention.ms": "0"})
        await cluster.start_chain()
        await cluster.write("table", b"old", key=b"deleted")
        await cluster.take_tail()

        await cluster.write("table", None, key=b"deleted")
        log = (await cluster.partition("table")).log
        for _ in range(3):  # One cleaning finds the tombstone, and a later one removes it.
            await cluster.write("table", *[b"new"] * 8, key=b"filler")
            await asyncio.sleep(2)
        assert log.compaction.offsets.removed_below > 1
        await cluster.take_tail()
        table = table_of((await cluster.restore()).records["table", 0])
        expect(table == {b"deleted": b"old"}, f"the restored table {table} never existed")

        await cluster.start_chain()
        table = table_of((await cluster.restore()).records["table", 0])
        expect(table == {b"filler": b"new"}, f"the next point restores the table {table}")


async def promotion_and_new_writer(directory):
    """A promoted topic lags until the next point, which the span must not postpone, also for a new writer."""
    interval_s = 20
    async with tail_source(directory, interval_s, tail_interval_s=5, span_s=3600) as cluster:
        three = cluster.three
        await cluster.create(TOPIC, config=mirrored.FOLLOWING | SMALL_SEGMENTS)
        await cluster.create("credits")
        await three.in_sync(3)
        await mirrored.copy(three, 0, mirrored.data(0, b"copied"))
        producer = await cluster.producer()
        await cluster.take_tail()
        await cluster.start_chain()
        assert cluster.state.interval_ms == 3_600_000

        await mirrored.promote(three)
        await until(lambda: cluster.state.lagging_count)
        writer_id = cluster.writer.config.broker_id
        await three.stop(writer_id)
        await three.start(writer_id)
        await asyncio.sleep(interval_s + 5)
        await cluster.take_tail()

        # Only the promoted topic has small segments, so only its half of these transactions is uploaded.
        cluster.before_step = never
        for value in numbers(0, 4):
            await producer.send(TOPIC, value)
            await producer.send("credits", value)
            await producer.end()
        await asyncio.sleep(2)
        restored = await cluster.restore()
        expect(restored.status["phase"] == "Completed", restored.status["message"])
        expect_values(restored, TOPIC, [b"copied", *restored.values("credits")])
        point = restored.status["point"]
        expect(not point.get("uncovered"), f"the restore is not consistent for {point.get('uncovered')}")


# -- deletions in the bucket --


async def abandoned_point(directory):
    async with tail_source(directory) as cluster:
        await cluster.create(TOPIC)
        await cluster.start_chain()
        await cluster.write(TOPIC, b"0")
        await cluster.take_tail()
        cluster.faulty.plan = Failing(".part")
        cluster.writer.cuts.writer.request()
        await until(lambda: cluster.state.problem)
        expect_values(await cluster.restore(), TOPIC, [b"0"])


async def offline_partition(directory):
    """A tail has the only copy of a record, and then its partition lags in a point, which deletes that tail."""
    async with tail_source(directory, interval_s=10, tail_interval_s=2) as cluster:
        await cluster.create("offline", replicas=1)
        await cluster.write("offline", b"0")
        await cluster.start_chain()
        await cluster.write("offline", b"1")
        await cluster.take_tail()
        await cluster.three.crash((await leader_of(cluster.three, "offline")).config.broker_id)
        await until(lambda: cluster.state.uncovered_count)
        await asyncio.sleep(1)
        assert not [key for key in cluster.keys("/tails/") if parse_tail_key(key) < cluster.state.name]
        for target in ("Point", "Newest"):
            expect_values(await cluster.restore(target=target), "offline", [b"0", b"1"])


async def retention_with_a_span(directory):
    """Several partitions are active, so each point spreads its rolls over a time in which tails begin."""
    span_s, partitions = 20, 9
    async with tail_source(directory, 12, tail_interval_s=1, span_s=span_s, **CLEANER) as cluster:
        await cluster.create("busy", partitions=partitions)
        await cluster.create("brief", config={"retention.ms": "3000"})

        async def load():
            while True:
                for index in range(partitions):
                    await cluster.write("busy", b"more", index=index)
                await asyncio.sleep(5)

        await cluster.take_tail()
        await cluster.write("brief", b"expired record")
        await cluster.take_point()
        assert cluster.state.interval_ms == span_s * 1000
        objects = cluster.keys("/brief-") & cluster.keys(".seg")
        assert objects
        async with in_background(load()):
            partition = await cluster.partition("brief")
            await until(lambda: partition.log_start_offset == 1)
            await asyncio.sleep(2 * span_s)
        expect(not objects & cluster.keys(".seg"), "an expired object is in the bucket after two spans")


# -- the upload deadline --


@contextlib.asynccontextmanager
async def with_span(directory):
    """Yield a cluster in which tails replace the upload deadline, and no point comes."""
    settings = {"tiering_max_unuploaded_age_ms": str(UPLOAD_DEADLINE_S * 1000)}
    # Announcements must come more often than this short deadline.
    with patched([(announcer, "RENEWAL_S", 1.0)]):
        async with tail_source(directory, tail_interval_s=1, span_s=3600, **settings) as cluster:
            yield cluster


async def tails_are_denied(directory):
    async with with_span(directory) as cluster:
        await cluster.create(TOPIC)
        await cluster.write(TOPIC, b"0")
        await asyncio.sleep(1.5 * UPLOAD_DEADLINE_S)
        assert not cluster.keys(".seg")

        cluster.faulty.plan = Failing("/tails/", Kind.REFUSED)
        await cluster.write(TOPIC, b"1")
        await asyncio.sleep(1.5 * UPLOAD_DEADLINE_S)
        expect_values(await cluster.restore(target="Newest"), TOPIC, [b"0", b"1"])


async def only_replica_loses_its_volume(directory):
    """No election reads a tail, so the partition continues from its manifest."""
    async with with_span(directory) as cluster:
        three = cluster.three
        await cluster.create(TOPIC, replicas=1, config=UNCLEAN)
        await cluster.write(TOPIC, b"0")
        await asyncio.sleep(1.5 * UPLOAD_DEADLINE_S)
        assert cluster.state.tail_at_ms > cluster.now_ms - 4000

        broker_id = three.leader().config.broker_id
        await three.crash(broker_id)
        del three.made.machines.disks[broker_id]
        broker = await three.start(broker_id)
        await cluster.write(TOPIC, b"1")
        values = [seen.value for seen in await consume(broker, await three.made.connect(broker), TOPIC)]
        expect(values == [b"0", b"1"], f"a record older than the upload deadline is lost: {values}")


# -- restoring --


async def transactions_span_the_point(directory):
    """Two transactions are open at the point. One commits and one aborts before the tail, and a third stays open."""
    async with tail_source(directory) as cluster:
        await cluster.create(TOPIC)
        committer, aborter, idler = [await cluster.producer(name) for name in ("a", "b", "c")]
        await committer.send(TOPIC, b"0")
        await aborter.send(TOPIC, b"aborted before the point")
        log = (await cluster.partition(TOPIC)).log

        async def end_after_the_roll():
            await until(lambda: log.active.base_offset == 2)
            await committer.send(TOPIC, b"1")
            await aborter.send(TOPIC, b"aborted after the point")
            await committer.end()
            await aborter.end(commit=False)
            await aborter.completed()

        async with in_background(end_after_the_roll()) as ending:
            await cluster.start_chain()
            await ending
        await idler.send(TOPIC, b"open")
        await cluster.take_tail()

        async def read_from_every_offset(broker, client):
            for offset in range(log.end_offset):
                values = {seen.value for seen in await consume(broker, client, TOPIC, 0, offset)}
                expect(values <= {b"0", b"1"}, f"a consumer that starts at offset {offset} reads {values}")

        expect_values(await cluster.restore(inspect=read_from_every_offset), TOPIC, [b"0", b"1"])


async def commit_between_tail_and_upload(directory):
    """A transaction spans a point's roll and a tail. It then commits, which only the uploaded segment shows."""
    async with tail_source(directory) as cluster:
        await cluster.create(TOPIC)
        await cluster.start_chain()
        producer = await cluster.producer()
        await producer.send(TOPIC, b"0")
        log = (await cluster.partition(TOPIC)).log

        async def commit_after_a_tail():
            await until(lambda: log.active.base_offset == 1)
            await producer.send(TOPIC, b"1")
            await cluster.take_tail()
            await producer.end()

        async with in_background(commit_after_a_tail()) as committing:
            await cluster.take_point()
            await committing
        expect_values(await cluster.restore(target="Newest"), TOPIC, [b"0", b"1"])
        expect_values(await cluster.restore(), TOPIC, [])


async def claim_never_lands(directory):
    """The tails have batches of leaders that could store no manifest."""
    async with tail_source(directory) as cluster:
        three = cluster.three
        await cluster.create(TOPIC)
        await cluster.write(TOPIC, b"0")
        await cluster.start_chain()
        cluster.faulty.plan = Failing(f"/topics/{TOPIC}-")
        for value in numbers(1, 4):
            leader_id = (await three.in_sync(3)).config.broker_id
            await three.stop(leader_id)
            await three.start(leader_id)
            await cluster.write(TOPIC, value)
        await cluster.take_tail()
        last_epoch = (await cluster.partition(TOPIC)).leader_epoch

        async def check_epoch(broker, _):
            epoch = broker.replicas.partition(TOPIC, 0).leader_epoch
            expect(
                epoch > last_epoch, f"the new leader has epoch {epoch}, but a restored batch has {last_epoch}"
            )

        expect_values(await cluster.restore(inspect=check_epoch), TOPIC, numbers(0, 4))


async def records_after_a_flush(directory):
    """No consumer commits after the flush, so the manifests and snapshots still match its digest."""
    async with tail_source(directory) as cluster:
        await cluster.create(TOPIC)
        await cluster.write(TOPIC, b"0")
        status = await request_flush(cluster.store, "test", "now")
        assert status.flush.quiescent
        await cluster.write(TOPIC, b"1")
        await cluster.take_tail()
        for target in ("Point", "Newest"):
            expect_values(await cluster.restore(target=target), TOPIC, [b"0", b"1"])


HAZARDS = {
    "commits-across-brokers": Hazard(commits_across_brokers, point_mutants.no_hold),
    "copying-consumer": Hazard(copying_consumer, mutants.cut_before_offsets),
    "commits-during-a-point": Hazard(commits_during_collect_of_point, mutants.shared_offsets_reader),
    "deposed-leader": Hazard(deposed_leader_without_api, mutants.digest_without_all_replicas),
    "unreplicated-records": Hazard(
        leader_fails_with_unreplicated_records, mutants.no_wait_for_high_watermark
    ),
    "purge-during-a-tail": Hazard(partial(purge_every_second, delayed_tail), point_mutants.no_freeze),
    "purge-during-a-point": Hazard(
        partial(purge_every_second, delayed_point), mutants.freeze_with_one_holder
    ),
    "compaction-during-a-tail": Hazard(
        partial(compaction_after_the_cut, delayed_tail), point_mutants.no_freeze
    ),
    "compaction-during-a-point": Hazard(
        partial(compaction_after_the_cut, delayed_point), mutants.freeze_with_one_holder
    ),
    "unclean-election": Hazard(unclean_election, mutants.no_epoch_check),
    "removed-tombstone": Hazard(tombstone_removed_between_tails, mutants.no_removed_below_check),
    "promotion-and-new-writer": Hazard(promotion_and_new_writer, mutants.no_early_point),
    "abandoned-point": Hazard(abandoned_point, mutants.collect_at_prepare),
    "offline-partition": Hazard(offline_partition, mutants.no_pieces_from_the_chain),
    "retention-with-a-span": Hazard(retention_with_a_span, mutants.tails_mark_pins),
    "denied-tails": Hazard(tails_are_denied, mutants.age_limit_never_lapses),
    "only-replica-loses-its-volume": Hazard(
        only_replica_loses_its_volume, mutants.age_limit_covers_one_replica
    ),
    "transactions-span-the-point": Hazard(transactions_span_the_point, mutants.apply_cut_of_point),
    "commit-after-the-tail": Hazard(commit_between_tail_and_upload, mutants.walk_without_open_transactions),
    "claim-never-lands": Hazard(claim_never_lands, mutants.keep_highest_epoch),
    "records-after-a-flush": Hazard(records_after_a_flush, mutants.flush_shortcut_ignores_tails),
}
