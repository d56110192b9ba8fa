"""The hazards of restore points. Each scenario passes, and must fail when its rule is switched off.

See docs/design/backup.md#restore-points.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from tests.harness.brokers.in_process import now, until
from tests.harness.brokers.trio import patch_spec
from tests.harness.group.group_requests import coordinator
from tests.harness.mutation.patching import patched
from tests.harness.points import mutants
from tests.harness.points.cluster import COMPACTED, SMALL_SEGMENTS, Failing, consume, source
from tests.harness.share.share_client import Ack, ShareMember, configure_group, delivered, start_offsets
from tests.harness.txn.cluster import create, delete, leader_of
from tests.virtual.faulty_store import FaultyStore

from strandline_broker.backup.cuts.messages import Step
from strandline_broker.backup.writer.points import PointWriter
from strandline_broker.log.disk.spares import Spares
from strandline_cluster.access.acl import AclRule
from strandline_cluster.bucket import restore_points
from strandline_cluster.model import (
    ACCESS_RULES,
    CREATED_BY_KAFKA_ADMIN,
    PARTITION_SET,
    TOPIC,
    AccessRules,
)
from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE
from strandline_cluster.stores.patches import patch_partitions
from strandline_operator.controller.bucket.flush import request_flush
from strandline_tiered.formats.keys import points_prefix

CLEANER = {"log_cleaner_backoff_ms": "200", "log_retention_check_interval_ms": "1000"}


class Hazard(NamedTuple):
    """A scenario, which takes a directory, and the patches that switch its rule off."""

    scenario: Callable
    mutant: Callable


def numbers(start, end):
    return [b"%d" % number for number in range(start, end)]


@contextlib.asynccontextmanager
async def in_background(work):
    task = asyncio.ensure_future(work)
    try:
        yield task
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def transfers_at_every_step(directory):
    """Transfers commit continuously, and the cluster is lost at every step of a point."""
    async with source(directory) as cluster:
        await cluster.create("input", "debits", "credits")
        await cluster.write("input", *numbers(0, 60))
        producer, groups = await cluster.producer(), await coordinator(cluster.three)
        buckets = {}

        async def transfer():
            for number in range(60):
                await producer.send("debits", b"%d" % number)
                await producer.send("credits", b"%d" % number)
                await producer.commit_offset(groups, "g", "input", number + 1)
                await producer.end()

        async def slow_step(step, broker_id):
            await asyncio.sleep(0.03 * broker_id)
            buckets[frozenset(cluster.keys(points_prefix(cluster.cluster_id)))] = cluster.lose()

        async with in_background(transfer()) as transfers:
            await asyncio.sleep(0.05)
            await cluster.take_point()
            cluster.before_step = slow_step
            await cluster.take_point()
            assert not transfers.done()
        counts = set()
        for bucket in (*buckets.values(), cluster.lose()):
            restored = await cluster.restore(bucket)
            expected = numbers(0, restored.offsets.get(("input", 0), 0))
            assert (restored.values("debits"), restored.values("credits")) == (expected, expected)
            counts.add(len(expected))
        assert len(counts) == 2


async def plain_offset_after_a_commit(directory):
    async with source(directory) as cluster:
        await cluster.create("input", "results")
        await cluster.write("input", b"0")
        producer = await cluster.producer()
        await producer.send("results", b"0")
        holding = asyncio.Event()

        async def commit():
            await holding.wait()
            await producer.end()
            await cluster.commit_offset("input", 1)

        async def let_the_client_commit():
            holding.set()
            await asyncio.sleep(0.2)

        cluster.once_before(Step.OFFSETS, let_the_client_commit)
        async with in_background(commit()) as client:
            await cluster.take_point()
            await client
        restored = await cluster.restore()
        assert restored.values("results") == numbers(0, restored.offsets.get(("input", 0), 0))


async def results_and_offsets_between_the_steps(directory):
    """A consumer and a share consumer write each result, and then commit or acknowledge its input."""
    async with source(directory) as cluster:
        await cluster.create("t", "results")
        client = await cluster.three.made.connect(await coordinator(cluster.three, "queue"))
        await configure_group(client, {"share.auto.offset.reset": "earliest"}, "queue")
        await cluster.write("t", *numbers(0, 10))
        member = ShareMember("m", group="queue")
        await member.join(client)
        leader = await cluster.three.made.connect(await leader_of(cluster.three, "t"))
        while not delivered(await member.fetch(leader, max_wait=500)):
            pass
        done, turn = itertools.count(), asyncio.Lock()

        async def process(step, _):
            if step in (Step.OFFSETS, Step.CUT):
                async with turn:
                    number = next(done)
                    await cluster.write("results", b"%d" % number)
                    await cluster.commit_offset("t", number + 1)
                    await member.acknowledge(leader, {member.partitions[0]: [Ack(number, number)]})

        cluster.before_step = process
        await cluster.take_point()
        shared = {}

        async def read_start_offsets(broker, connection):
            await until(broker.share_coordinator.active_slots)
            shared.update(await start_offsets(connection, "queue"))

        restored = await cluster.restore(inspect=read_start_offsets)
        assert 0 < restored.offsets["t", 0] <= len(restored.values("results"))
        assert 0 < shared["t", 0] <= len(restored.values("results"))


async def lagging_high_watermark(directory):
    async with source(directory) as cluster:
        await cluster.create("input", "results")
        await cluster.write("input", b"0")
        await cluster.write("results", b"0")
        await cluster.commit_offset("input", 1)
        partition = (await leader_of(cluster.three, "results")).replicas.find("results", 0)

        async def lag_during_the_cut(step, _):
            partition.high_watermark = 0 if step is Step.CUT else 1

        cluster.before_step = lag_during_the_cut
        await cluster.take_point()
        assert (await cluster.restore()).values("results") == [b"0"]


async def disturbed_attempt(step, disturb, directory):
    """The disturbed attempt stores no point, and a later one does."""
    async with source(directory) as cluster:
        if disturb is not create_transaction_state:
            await cluster.producer()
        before = await cluster.take_point()
        cluster.once_before(step, partial(disturb, cluster))
        assert (await cluster.take_point()).name.sequence > before.name.sequence + 1


async def let_the_hold_lapse(_):
    await asyncio.sleep(1.1)


async def move_the_coordinator(cluster):
    (part,) = cluster.three.made.controller.view.topics[TRANSACTION_STATE].slices
    old = part.partitions[0]
    new = replace(old, leader_epoch=old.leader_epoch + 1, partition_epoch=old.partition_epoch + 1)
    tests, operations = patch_partitions(part, {0: new})
    await cluster.store.patch_if(PARTITION_SET, part.name, uid=part.uid, tests=tests, operations=operations)
    await asyncio.sleep(0.3)


async def create_transaction_state(cluster):
    await cluster.producer()


async def transaction_across_objects(directory):
    """A transaction spans several objects and the cut, and commits later. Another one ends before the cut."""
    async with source(directory) as cluster:
        await cluster.create("t", config=SMALL_SEGMENTS)
        late, early = await cluster.producer("late"), await cluster.producer("early")
        for number in range(5):
            await late.send("t", b"late")
            await early.send("t", b"%d" % number)
        await early.end()
        await early.completed()

        async def commit():
            await late.send("t", b"late")
            await late.end()

        cluster.once_before(Step.COLLECT, commit)
        await cluster.take_point()
        assert len(cluster.keys(".seg")) >= 3

        async def read_from_every_offset(broker, client):
            for offset in range(11):
                assert b"late" not in [seen.value for seen in await consume(broker, client, "t", 0, offset)]

        assert (await cluster.restore(inspect=read_from_every_offset)).values("t") == numbers(0, 5)


async def cleaning_before_the_upload(is_open_at_the_cut, directory):
    async with source(directory, **CLEANER) as cluster:
        await cluster.create("changelog", config=COMPACTED)
        cluster.faulty.plan = Failing(".seg")
        await cluster.write("changelog", b"1", key=b"k")
        producer = await cluster.producer()
        if is_open_at_the_cut:
            await producer.send("changelog", b"2", key=b"k")

        async def supersede_and_clean():
            if not is_open_at_the_cut:
                await producer.send("changelog", b"2", key=b"k")
            await producer.end()
            await cluster.write("changelog", *numbers(0, 8), key=b"filler")
            await asyncio.sleep(3)
            cluster.faulty.plan = None

        cluster.once_before(Step.COLLECT, supersede_and_clean)
        await cluster.take_point()
        partition = (await leader_of(cluster.three, "changelog")).replicas.find("changelog", 0)
        await until(lambda: partition.log.compaction.superseded_below > 2)
        await asyncio.sleep(6)
        assert (await cluster.restore()).values("changelog") == [b"1"]


async def purge_of_consumed_records(is_before_the_upload, directory):
    """Kafka Streams deletes the records of a repartition topic that it has processed since the point."""
    async with source(directory) as cluster:
        await cluster.create("repartition")
        await cluster.write("repartition", *numbers(0, 15))
        await cluster.commit_offset("repartition", 10)
        purges = []

        async def purge():
            await cluster.commit_offset("repartition", 15)
            purges.append(asyncio.ensure_future(cluster.delete_records("repartition", 15)))
            await asyncio.sleep(2)

        if is_before_the_upload:
            cluster.once_before(Step.COLLECT, purge)
        await cluster.take_point()
        if not is_before_the_upload:
            await purge()
        await purges[0]
        restored = await cluster.restore()
        assert restored.offsets == {("repartition", 0): 10}
        assert restored.values("repartition")[-5:] == numbers(10, 15)


async def upkeep_after_a_point(directory):
    """A rewrite, a new log start, an unclean election and the successor's scrub delete nothing until the next point."""
    async with source(directory, tiering_scrub_interval_ms="2000", **CLEANER) as cluster:
        three, unclean = cluster.three, {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
        await asyncio.sleep(5)  # until every broker knows that the cluster is no clone
        await cluster.create("t", replicas=2, config=SMALL_SEGMENTS | unclean)
        await cluster.create("table", config=COMPACTED)
        await cluster.write("t", *numbers(0, 8))
        await cluster.write("table", *numbers(0, 8), key=b"k")
        await cluster.take_point()
        needed = cluster.keys("/topics/t-") & cluster.keys(".seg")

        await cluster.write("table", *numbers(8, 30), key=b"k")
        await cluster.delete_records("t", 8)
        leader, follower = three.partition(three.leader().config.broker_id).leadership.state.replicas
        leader, follower = (
            (leader, follower) if three.leader() is three.brokers[leader] else (follower, leader)
        )
        await three.stop(follower)
        await cluster.write("t", b"lost")
        await three.crash(leader)
        await three.start(follower)
        await until(lambda: three.leader() is three.brokers[follower])
        await three.start(leader)
        await asyncio.sleep(8)
        restored = await cluster.restore()
        assert restored.status["phase"] == "Completed"
        assert (restored.values("t"), restored.values("table")[-1]) == (numbers(0, 8), b"7")

        # The successor's scrub deletes the older manifests first, and their objects after the following point.
        for _ in range(2):
            await cluster.take_point()
            await asyncio.sleep(3)
        assert not needed & cluster.keys(".seg")


async def one_tenant_in_trouble(directory):
    """A long transaction, a name that the bucket rejects and an offline partition leave only themselves uncovered."""
    async with source(directory, interval_s=4) as cluster:
        cluster.faulty.plan = Failing("/rejected-")
        await cluster.create("healthy", "slow", "rejected")
        await cluster.create("offline", replicas=1)
        producer = await cluster.producer()
        await producer.send("slow", b"open")
        await cluster.write("rejected", b"0")
        await cluster.three.stop((await leader_of(cluster.three, "offline")).config.broker_id)
        await cluster.write("healthy", *numbers(0, 3))
        await cluster.take_point()
        assert cluster.state.uncovered_count == 3
        assert sorted(text.rpartition(": ")[2] for text in cluster.state.uncovered) == [
            "offline:0",
            "rejected:0",
            "slow:0",
        ]
        restored = await cluster.restore()
        assert restored.values("healthy") == numbers(0, 3)
        assert restored.status["point"]["uncoveredCount"] == 3

        await cluster.delete_records("healthy", 3)
        await until(lambda: not cluster.keys("/healthy-") & cluster.keys(".seg"))


async def no_point_for_a_long_time(directory):
    with patched([(restore_points, "MIN_LIFETIME_MS", 0)]):
        async with source(directory, interval_s=3) as cluster:
            await cluster.create("t")
            await cluster.write("t", b"0")
            await cluster.take_point()
            cluster.faulty.plan = Failing(".part")
            await cluster.delete_records("t", 1)
            await asyncio.sleep(4)
            assert cluster.keys(".seg")
            assert "cannot write to the bucket" in cluster.state.problem
            await until(lambda: not cluster.keys(".seg"))
            assert "withdrawn" in (await cluster.restore()).status["message"]


async def flush_under_load(directory):
    async with source(directory) as cluster:
        await cluster.create("t", "busy")
        await cluster.write("t", *numbers(0, 3))

        async def load():
            while True:
                await cluster.write("busy", b"more")
                await asyncio.sleep(0.1)

        async with in_background(load()):
            status = await request_flush(cluster.store, "test", "now")
        assert status.is_complete
        assert not status.flush.quiescent
        for target in ("Point", "Newest"):
            assert (await cluster.restore(target=target)).values("t") == numbers(0, 3)

        await cluster.write("t", b"3", b"4")
        cluster.faulty.plan = Failing(".part")
        async with in_background(load()):
            status = await request_flush(cluster.store, "test", "incomplete", blocked_timeout_s=3)
        assert "no restore point can be taken" in status.problems[0]
        assert (await cluster.restore()).status["point"]["offsetsLeftBehind"] >= 2


async def changes_after_the_point(directory):
    """An ACL is revoked, a topic is recreated and a partition is added."""
    async with source(directory, tiering_max_unuploaded_age_ms="1000") as cluster:
        fields = {
            "principal": "User:bob",
            "permission": "Allow",
            "operation": "Read",
            "resourceType": "Topic",
        }
        rules = AccessRules(
            "test", CREATED_BY_KAFKA_ADMIN, (AclRule.from_object({**fields, "resourceName": "t"}),)
        )
        await cluster.store.create(ACCESS_RULES, rules.to_object())
        await cluster.create("t")
        old_id = await create(cluster.three, "recreated")
        await cluster.write("t", b"0")
        await cluster.write("recreated", b"old")
        await asyncio.sleep(1)
        await cluster.take_point()

        await patch_spec(cluster.store, ACCESS_RULES, rules.name, "acls", [])
        await delete(cluster.three, "recreated")
        await cluster.create("recreated")
        await patch_spec(cluster.store, TOPIC, "t", "partitions", 2)
        await cluster.write("recreated", b"new")
        await cluster.write("t", b"new", index=1)
        await asyncio.sleep(4)
        restored = await cluster.restore()
        assert not any(obj["spec"].get("acls") for obj in restored.access_rules)
        assert (restored.values("t"), restored.values("t", 1), restored.values("recreated")) == (
            [b"0"],
            [],
            [],
        )
        assert restored.status["point"]["deletedTopics"] == [f"recreated-{old_id}"]


async def source_moves_on_during_the_copy(directory):
    async with source(directory) as cluster:
        await cluster.create("debits", "credits")
        producer = await cluster.producer()

        async def transfer_and_take_a_point(value):
            await producer.send("debits", value)
            await producer.send("credits", value)
            await producer.end()
            await cluster.take_point()

        async def move_on():
            await cluster.delete_records("credits", 2)
            await transfer_and_take_a_point(b"1")
            await asyncio.sleep(2)

        class Slow(FaultyStore):
            moving = None

            async def copy(self, source, key):
                self.moving = self.moving or asyncio.ensure_future(move_on())
                await self.moving
                await super().copy(source, key)

        await transfer_and_take_a_point(b"0")
        restored = await cluster.restore(Slow(cluster.memory))
        assert (restored.values("debits"), restored.values("credits")) == ([b"0", b"1"], [b"1"])


async def rolled_back_brokers(deletes, directory):
    """Brokers of an earlier version take no points, and delete without waiting."""
    with patched([(restore_points, "MIN_LIFETIME_MS", 0)]):
        async with source(directory, interval_s=2, tiering_max_unuploaded_age_ms="1000") as cluster:
            await cluster.create("t")
            await cluster.write("t", b"0")
            await cluster.take_point()
            cluster.before_step = lambda *_: asyncio.Event().wait()
            needed = cluster.keys(".seg")
            if deletes:
                await cluster.delete_records("t", 1)
                await cluster.memory.delete(list(needed))
            else:
                await asyncio.sleep(10)
            await cluster.write("t", b"1")
            await asyncio.sleep(2)
            stalled = (await cluster.restore()).status
            assert stalled["phase"] == "Stalled"
            assert "Newest" in stalled["message"]
            assert (await cluster.restore(target="Newest")).values("t")[-1] == b"1"


async def many_partitions_during_a_rolling_restart(directory):
    """No spare file exists until commits have resumed."""
    async with source(directory, interval_s=10) as cluster:
        await cluster.create("t", partitions=40)
        for index in range(40):
            await cluster.write("t", b"0", index=index)
        times, take, attempts = {}, Spares.take, cluster.writer.cuts.writer._order.sequence

        async def note(step, _):
            times.setdefault(step, now())

        cluster.before_step = note
        with patched(
            [(Spares, "take", lambda self, retry: take(self, retry) if Step.COLLECT in times else None)]
        ):
            assert not (await cluster.take_point()).uncovered
        assert cluster.state.name[1] == attempts + 1
        assert times[Step.COLLECT] - times[Step.HOLD] < 0.1

        for broker_id in range(3):
            await cluster.write("t", b"1", index=broker_id)
            cluster.once_before(Step.COLLECT, partial(asyncio.sleep, 0.1))
            cluster.writer.cuts.writer.request()
            await cluster.three.stop(broker_id)
            await cluster.three.start(broker_id)
            assert not (await cluster.take_point()).uncovered


async def repaired_object(directory):
    async with source(directory, tiering_scrub_interval_ms="2000") as cluster:
        await cluster.create("table", config=COMPACTED)
        await cluster.write("table", b"0", key=b"k")
        point = await cluster.take_point()
        # The repair itself must request the point, because the point's own scrub may be hours away.
        with patched([(PointWriter, "verify", lambda _: asyncio.sleep(0))]):
            await cluster.memory.delete(list(cluster.keys(".seg")))
            await until(lambda: cluster.state.name > point.name)
        assert (await cluster.restore()).values("table") == [b"0"]


HAZARDS = {
    "transfers-at-every-step": Hazard(transfers_at_every_step, mutants.no_hold),
    "plain-offset-after-a-commit": Hazard(plain_offset_after_a_commit, mutants.hold_only_markers),
    "offsets-between-the-steps": Hazard(results_and_offsets_between_the_steps, mutants.cut_before_offsets),
    "lagging-high-watermark": Hazard(lagging_high_watermark, mutants.cut_at_high_watermark),
    "hold-lapses": Hazard(partial(disturbed_attempt, Step.CUT, let_the_hold_lapse), mutants.ignore_lapse),
    "coordinator-moves": Hazard(
        partial(disturbed_attempt, Step.CUT, move_the_coordinator), mutants.no_verification
    ),
    "first-transaction": Hazard(
        partial(disturbed_attempt, Step.HOLD, create_transaction_state), mutants.no_verification
    ),
    "transaction-across-objects": Hazard(transaction_across_objects, mutants.derive_only_the_last_object),
    "cleaning-after-the-cut": Hazard(partial(cleaning_before_the_upload, False), mutants.no_freeze),
    "cleaning-open-at-the-cut": Hazard(partial(cleaning_before_the_upload, True), mutants.no_freeze),
    "purge-before-the-upload": Hazard(partial(purge_of_consumed_records, True), mutants.no_freeze),
    "purge-after-the-point": Hazard(partial(purge_of_consumed_records, False), mutants.no_pins),
    "upkeep-after-a-point": Hazard(upkeep_after_a_point, mutants.new_leader_deletes_at_once),
    "one-tenant-in-trouble": Hazard(one_tenant_in_trouble, mutants.require_all_partitions),
    "no-point-for-a-long-time": Hazard(no_point_for_a_long_time, mutants.never_withdraw),
    "flush-under-load": Hazard(flush_under_load, mutants.flush_without_a_point),
    "changes-after-the-point": Hazard(changes_after_the_point, mutants.keep_new_partitions),
    "source-moves-on": Hazard(source_moves_on_during_the_copy, mutants.reread_single_partitions),
    "rolled-back-and-deleting": Hazard(partial(rolled_back_brokers, True), mutants.fall_back_to_newest),
    "rolled-back-and-ageing": Hazard(partial(rolled_back_brokers, False), mutants.ignore_expiry),
    "many-partitions": Hazard(many_partitions_during_a_rolling_restart, mutants.roll_during_the_hold),
    "repaired-object": Hazard(repaired_object, mutants.no_renewal),
}
