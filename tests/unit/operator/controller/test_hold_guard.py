"""No decision destroys anything during a hold, and the writer stops a decision that would."""

import contextlib
import random
from unittest.mock import Mock

import pytest
from tests.harness.histories.controller import TOPICS, command
from tests.harness.operator.trace_harness import Trace
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import (
    ANNOTATION_RECOVERY,
    CLUSTER,
    CLUSTER_STATE,
    PARTITION_SET,
    TOPIC,
    Hold,
    Recovery,
    RecoveryPhase,
    new_object,
)
from strandline_cluster.stores.patches import annotate_state
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import StoreError
from strandline_operator.controller.actions import Delete, Patch, permit_during_hold
from strandline_operator.controller.rollback.hold_guard import violates_hold
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.controller.runtime.writer import Applied, Writer

STEPS_BEFORE_HOLD = 10
STEPS_DURING_HOLD = 30


class CheckedTrace(Trace):
    """Checks every decision during a hold against the guard."""

    def _decide(self, world):
        decision = super()._decide(world)
        if world.recovery.is_held:
            assert not list(filter(violates_hold, [*decision.actions, *decision.later]))
        return decision


async def run_random_command(trace, rng):
    # A command that is invalid in the current state, such as deleting a missing topic, is rejected.
    with contextlib.suppress(StoreError, LookupError, ValueError):
        await trace.run(command(rng))
    for _ in range(rng.randint(0, 3)):
        await trace.run("step quietly")


def assert_nothing_destroyed(before, after):
    """Compare the stored states, so that the check does not depend on the guard's definition of a destructive action."""
    assert after.purged == before.purged
    assert after.state.leaving == before.state.leaving
    for old in before.sets:
        if old.topic_id in before.purged or old.topic_name not in TOPICS:
            continue
        new = after.inventory.by_id[old.topic_id]
        assert new.partition_count >= old.partition_count
        assert (new.deleting, new.head.config) == (old.deleting, old.head.config)


@pytest.mark.parametrize("seed", range(12))
@run_with(run_with_virtual_threads)
async def test_random_changes_destroy_nothing_during_a_hold(seed):
    rng, trace = random.Random(seed), CheckedTrace()
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(trace.store.close)
        await trace.run("cluster replicas=4")
        for broker_id in range(4):
            await trace.run(f"broker {broker_id} running")
        for name in TOPICS:
            await trace.run(f"topic {name} partitions=3 replicas=2 grace=5s policy=Delete")
        await trace.run("settle quietly")
        for _ in range(STEPS_BEFORE_HOLD):
            await run_random_command(trace, rng)

        # Older credentials need an acceptance, so this hold never ends by itself.
        hold = Hold((await trace.store.get(CLUSTER, "demo"))["spec"], has_older_credentials=True)
        recovery = Recovery("abc", RecoveryPhase.HELD, 1, hold=hold)
        await annotate_state(trace.store, "demo", ANNOTATION_RECOVERY, recovery.to_annotation())
        before = await trace.world()
        for _ in range(STEPS_DURING_HOLD):
            await run_random_command(trace, rng)
            after = await trace.world()
            assert after.recovery.is_held
            assert_nothing_destroyed(before, after)


@pytest.mark.parametrize(
    ("kind", "path", "value", "is_destructive"),
    [
        (PARTITION_SET, "/spec/deleting", True, True),
        (PARTITION_SET, "/spec/deleting", False, False),
        (PARTITION_SET, "/spec/config", {}, True),
        (PARTITION_SET, "/spec/config/retention.ms", "1", True),
        (PARTITION_SET, "/spec", {}, True),
        (PARTITION_SET, "/spec/partitions/0/leader", 1, False),
        (CLUSTER_STATE, "/spec/purgedTopicIds", [], True),
        (CLUSTER_STATE, "/spec/leaving", {}, True),
        (CLUSTER_STATE, "/spec/clusterId", "id", False),
        (TOPIC, "/spec/config", {}, False),
    ],
)
def test_the_guard_judges_a_patch_by_what_it_writes(kind, path, value, is_destructive):
    patch = Patch(kind, "name", "uid", (), ({"op": "add", "path": path, "value": value},))
    assert violates_hold(patch) is is_destructive
    assert not violates_hold(permit_during_hold(patch))


@pytest.mark.parametrize("owner", [None, Key(TOPIC, "", "unmarked")])
@pytest.mark.parametrize("is_held", [True, False])
def test_the_writer_rejects_an_unmarked_deletion_only_during_a_hold(is_held, owner, caplog):
    async def play():
        store = SqliteStore(":memory:")
        try:
            deletions = {}
            for name in ("unmarked", "permitted"):
                created = await store.create(TOPIC, new_object(TOPIC, name, {"clusterRef": {"name": "demo"}}))
                deletions[name] = Delete(TOPIC, name, created["metadata"]["uid"], owner=owner)
            actions = [deletions["unmarked"], permit_during_hold(deletions["permitted"])]
            writer, applied = Writer(store, Mock(), Mock(), lambda: False, Mock()), Applied()

            writer.begin_pass(actions, is_held=is_held)
            await writer.apply(actions, applied)

            remaining, _ = await store.list(TOPIC)
            assert [obj["metadata"]["name"] for obj in remaining] == (["unmarked"] if is_held else [])
            assert applied.failed is is_held
            assert applied.rejected == ({owner} if is_held and owner else set())
        finally:
            await store.close()

    run_with_virtual_threads(play())
    assert ("this is a bug" in caplog.text) is is_held
