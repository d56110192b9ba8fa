"""Which broker writes each topic manifest, with what contents, and when."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any
from uuid import UUID

import pytest
from tests.harness.replica.support import state_of
from tests.harness.replica.tiered_support import LoopClock
from tests.virtual.faulty_store import Fault, FaultyStore, Kind, ScriptedFaults
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_time import virtually

from strandline_broker.problems import Problems
from strandline_broker.tiering import topic_records
from strandline_broker.tiering.topic_records import (
    SUBSTITUTE_SEQUENCES,
    TopicRecorder,
    is_recorded,
    topics_to_record,
)
from strandline_cluster.model import (
    CLUSTER_STATE,
    PARTITION_SET,
    SLICE_SIZE,
    ClusterState,
    PartitionSet,
    PartitionState,
    new_partition_set,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.stores.store import Event, EventType
from strandline_cluster.views.view import ClusterView
from strandline_tiered.formats.keys import MAX_SEQUENCE, TopicKeys, TopicManifestName
from strandline_tiered.formats.topic_manifest import TopicManifest, decode_topic_manifest
from strandline_tiered.protocol.newest_objects import load_newest_topic_manifest, write_topic_manifest

CLUSTER = UUID(int=1)
TOPIC_ID = UUID(int=2)
KEYS = TopicKeys(CLUSTER, "orders", TOPIC_ID)
OURS = state_of((0, 1), (1, 1), leader=0, epoch=4)
DELETED_AT = "2026-01-02T03:04:05Z"
DELETED_AT_MS = 1_767_323_045_000


def slice_of(
    *states: PartitionState, index: int = 0, topic: str = "orders", topic_id: UUID = TOPIC_ID
) -> PartitionSet:
    return new_partition_set(
        cluster="c",
        topic_id=topic_id,
        topic_name=topic,
        slice_index=index,
        config={"retention.ms": "5"},
        partitions=states,
    )


ORDERS = slice_of(OURS, OURS, OURS)


def recorded(*sets: PartitionSet, purged: tuple[UUID, ...] = ()) -> dict[UUID, TopicManifest]:
    return topics_to_record(sets, purged, 0, "i")


def test_the_leader_of_the_first_partition_records_the_topic() -> None:
    assert recorded(ORDERS) == {
        TOPIC_ID: TopicManifest(
            topic="orders",
            topic_id=TOPIC_ID,
            name=TopicManifestName(4, 0),
            topic_epoch=0,
            partitions=3,
            replicas=2,
            config={"retention.ms": "5"},
        )
    }
    elsewhere = replace(OURS, leader=1)
    assert recorded(slice_of(elsewhere, OURS)) == {}
    assert recorded(slice_of(replace(OURS, leader_incarnation="before"))) == {}
    assert recorded(slice_of(OURS, elsewhere)).keys() == {TOPIC_ID}


def test_all_slices_count_and_the_first_supplies_the_config() -> None:
    full = slice_of(*[OURS] * SLICE_SIZE)
    more = replace(slice_of(OURS, OURS, index=1), config={"retention.ms": "not yet"})
    (found,) = recorded(more, full).values()
    assert found.partitions == SLICE_SIZE + 2
    assert found.config == {"retention.ms": "5"}
    assert recorded(more) == {}


def test_a_reassignment_under_way_changes_the_replicas_once() -> None:
    moving = replace(OURS, replicas=(2, 3, 0, 1), adding=(2, 3), removing=(0, 1))
    (found,) = recorded(slice_of(moving)).values()
    assert found.replicas == 2
    (found,) = recorded(slice_of(replace(OURS, target=(0, 1, 2)))).values()
    assert found.replicas == 3


def test_a_deleted_topic_has_a_tombstone_until_it_is_purged() -> None:
    deleted = transitions.mark_deleting(ORDERS, DELETED_AT)
    (found,) = recorded(deleted).values()
    assert found.deleted_at_ms == DELETED_AT_MS
    (found,) = recorded(replace(deleted, deleting_since=None)).values()
    assert found.deleted_at_ms == 0
    (found,) = recorded(transitions.unmark_deleting(deleted)).values()
    assert found.deleted_at_ms is None
    assert recorded(deleted, purged=(TOPIC_ID,)) == {}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, True),
        ({"name": TopicManifestName(4, 9), "topic_epoch": 3, "written_at_ms": 4}, True),
        ({"name": TopicManifestName(3, 9)}, False),
        ({"partitions": 4}, False),
        ({"deleted_at_ms": 0}, False),
    ],
)
def test_each_epoch_rewrites_the_topic_manifest(change: dict[str, Any], expected: bool) -> None:
    (wanted,) = recorded(ORDERS).values()
    assert is_recorded(wanted, replace(wanted, **change)) is expected
    assert not is_recorded(wanted, None)


class World:
    """A recorder, the view that it follows, and a bucket."""

    def __init__(self) -> None:
        self.view = ClusterView(None, "c", rng=random.Random(0))  # type: ignore[arg-type]
        self.bucket = MemoryStore()
        self.store = FaultyStore(self.bucket)
        self.problems = Problems(LoopClock().now_ms)
        self.recorder = TopicRecorder(
            self.store,
            CLUSTER,
            view=self.view,
            problems=self.problems,
            broker_id=0,
            incarnation="i",
            clock=LoopClock(),
            rng=random.Random(0),
        )
        self._task = asyncio.get_running_loop().create_task(self.recorder.run())

    def see(self, *sets: PartitionSet) -> None:
        for part in sets:
            event = Event(EventType.MODIFIED, part.to_object())
            change = self.view.apply(PARTITION_SET, event)
            if change is not None:
                self.view._deliver([change])

    def purge(self, *ids: UUID) -> None:
        state = ClusterState("c", purged_topic_ids=ids)
        self.view.apply(CLUSTER_STATE, Event(EventType.MODIFIED, state.to_object()))

    def stored(self) -> list[tuple[int, int]]:
        names = [decode_topic_manifest(data).name for data in self.bucket.objects.values()]
        return sorted((name.leader_epoch, name.sequence) for name in names)

    async def newest(self, keys: TopicKeys = KEYS) -> TopicManifest:
        found = await load_newest_topic_manifest(self.bucket, keys)
        assert found is not None
        return found

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)


def scenario(test: Callable[[World], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        world = World()
        await asyncio.sleep(0)
        await test(world)
        await world.close()

    virtually(main)


def test_every_change_is_written_and_only_changes_are() -> None:
    async def test(world: World) -> None:
        world.see(ORDERS)
        await asyncio.sleep(1)
        assert (await world.newest()).config == {"retention.ms": "5"}
        world.see(
            replace(ORDERS, partitions=(replace(OURS, isr=OURS.isr[:1]), replace(OURS, leader=1), OURS))
        )
        assert world.recorder.written == 1, "the ISR is nobody's business"
        assert not world.recorder._changed.is_set()
        changed = transitions.change_config(ORDERS, {"retention.ms": "6"})
        world.see(changed)
        await asyncio.sleep(1)
        newest = await world.newest()
        assert (newest.config, newest.topic_epoch) == ({"retention.ms": "6"}, changed.topic_epoch)
        world.see(replace(changed, partitions=(OURS,) * 5))
        await asyncio.sleep(1)
        assert (await world.newest()).partitions == 5
        assert world.stored() == [(4, 2), (4, 3)], "older ones are collected"

    scenario(test)


def test_a_topic_is_deleted_and_brought_back() -> None:
    async def test(world: World) -> None:
        world.see(ORDERS)
        await asyncio.sleep(1)
        deleted = transitions.mark_deleting(ORDERS, DELETED_AT)
        world.see(deleted)
        await asyncio.sleep(1)
        assert (await world.newest()).deleted_at_ms == DELETED_AT_MS
        world.see(transitions.unmark_deleting(deleted))
        await asyncio.sleep(1)
        newest = await world.newest()
        assert (newest.deleted_at_ms, newest.name) == (None, TopicManifestName(4, 3))

    scenario(test)


def test_a_manifest_of_a_deposed_leader_is_never_the_newest() -> None:
    """Nothing changed between its epoch and this one; still this one writes first thing."""

    async def test(world: World) -> None:
        world.see(slice_of(replace(OURS, leader=1)))
        await asyncio.sleep(1)
        assert not world.bucket.objects
        world.see(slice_of(replace(OURS, leader_epoch=5)))
        await asyncio.sleep(1)
        (late,) = topics_to_record([slice_of(replace(OURS, leader=1))], (), 1, "i").values()
        late = replace(late, name=TopicManifestName(4, 88), deleted_at_ms=7)
        await write_topic_manifest(world.bucket, KEYS, late)
        newest = await world.newest()
        assert (newest.deleted_at_ms, newest.name.leader_epoch) == (None, 5)

    scenario(test)


def test_no_name_is_used_twice_whatever_comes_and_goes() -> None:
    async def test(world: World) -> None:
        world.see(ORDERS)
        await asyncio.sleep(1)
        gone = world.view.apply(PARTITION_SET, Event(EventType.DELETED, ORDERS.to_object()))
        assert gone is not None
        world.view._deliver([gone])
        await asyncio.sleep(1)
        world.see(transitions.change_config(ORDERS, {}))
        await asyncio.sleep(1)
        assert (await world.newest()).config == {}
        assert world.stored() == [(4, 1), (4, 2)]

    scenario(test)


def test_pending_manifests_survive_a_bucket_outage() -> None:
    async def test(world: World) -> None:
        others = [slice_of(OURS, topic=f"t{n}", topic_id=UUID(int=100 + n)) for n in range(20)]
        world.store.plan = ScriptedFaults([Fault(Kind.UNAVAILABLE)] * 50 + [None] * 999, operations=("put",))
        world.see(ORDERS, *others)
        await asyncio.sleep(1)
        assert world.recorder.pending == 21
        assert world.recorder.failures == 21
        # Changes do not make it try more often.
        for number in range(100):
            world.see(replace(ORDERS, partitions=(OURS,) * (number + 1)))
        assert world.recorder.failures == 21
        await asyncio.sleep(60)
        assert (world.recorder.pending, world.recorder.failures) == (0, 50)
        assert (await world.newest()).partitions == 100
        for part in others:
            await world.newest(TopicKeys(CLUSTER, part.topic_name, part.topic_id))

    scenario(test)


def test_older_manifests_that_could_not_be_collected_go_with_the_next() -> None:
    async def test(world: World) -> None:
        world.see(ORDERS)
        await asyncio.sleep(1)
        world.store.plan = ScriptedFaults([Fault(Kind.REFUSED)] * 2, operations=("delete",))
        for number in range(2, 4):
            world.see(transitions.change_config(ORDERS, {"n": str(number)}))
            await asyncio.sleep(1)
        assert world.recorder.pending == 0
        assert (world.recorder.failures, len(world.stored())) == (1, 3)
        world.store.plan = None
        world.see(transitions.change_config(ORDERS, {"n": "4"}))
        await asyncio.sleep(1)
        assert world.stored() == [(4, 3), (4, 4)]

    scenario(test)


def test_no_manifest_is_written_for_a_purged_topic() -> None:
    async def test(world: World) -> None:
        world.purge(TOPIC_ID)
        world.see(transitions.mark_deleting(ORDERS, DELETED_AT))
        await asyncio.sleep(1)
        assert not world.bucket.objects

    scenario(test)


def test_an_undelete_outranks_a_tombstone_whose_write_had_an_unknown_outcome() -> None:
    async def test(world: World) -> None:
        world.see(ORDERS)
        await asyncio.sleep(1)
        world.store.plan = ScriptedFaults([Fault(Kind.LOST_ANSWER)], operations=("put",))
        deleted = transitions.mark_deleting(ORDERS, DELETED_AT)
        world.see(deleted)
        while not world.recorder.failures:
            await asyncio.sleep(0.001)
        world.see(transitions.unmark_deleting(deleted))
        assert not world.recorder.is_current(ORDERS)
        await asyncio.sleep(60)
        assert (await world.newest()).deleted_at_ms is None

    scenario(test)


def offsets_topic(leader: int, epoch: int) -> PartitionSet:
    state = replace(OURS, leader=leader, leader_epoch=epoch)
    return slice_of(state, topic="__consumer_offsets", topic_id=UUID(int=3))


def test_a_substitute_records_an_offline_topic_and_ranks_between_its_leaders() -> None:
    async def test(world: World) -> None:
        offline = slice_of(transitions.depose(OURS))
        steps = [
            [ORDERS, offsets_topic(1, 0)],
            [offline, offsets_topic(0, 1)],
            [transitions.change_config(offline, {"retention.ms": "-1"})],
            [offsets_topic(0, 3)],  # a delayed write from epoch 2 must not win
            [slice_of(replace(OURS, leader_epoch=6))],
        ]
        names = []
        for sets in steps:
            world.see(*sets)
            await asyncio.sleep(1)
            names.append((await world.newest()).name)
        size = SUBSTITUTE_SEQUENCES
        assert names[1:4] == [(5, 2 * size + 1), (5, 2 * size + 2), (5, 4 * size + 1)]
        assert (names[0].leader_epoch, names[4].leader_epoch) == (4, 6)

    scenario(test)


@pytest.mark.parametrize(
    ("successor", "next_name"),
    [(offsets_topic(0, 2), (5, 3 * 4 + 1)), (slice_of(replace(OURS, leader_epoch=6)), (6, 2))],
    ids=["next substitute", "next leader"],
)
def test_a_substitute_never_uses_the_names_of_its_successor(
    monkeypatch: pytest.MonkeyPatch, successor: PartitionSet, next_name: tuple[int, int]
) -> None:
    monkeypatch.setattr(topic_records, "SUBSTITUTE_SEQUENCES", 4)

    async def test(world: World) -> None:
        offline = slice_of(transitions.depose(OURS))
        world.see(offsets_topic(0, 1))
        for retention_ms in range(1, 6):
            offline = transitions.change_config(offline, {"retention.ms": str(retention_ms)})
            world.see(offline)
            await asyncio.sleep(1)
        newest = await world.newest()
        assert (newest.name, newest.config) == ((5, 2 * 4 + 3), {"retention.ms": "3"})
        assert (world.recorder.pending, world.recorder.is_failing(TOPIC_ID)) == (1, True)
        await asyncio.sleep(topic_records.LONGEST_RETRY_S)
        world.problems.prune(is_hosted=lambda _: False, is_led=lambda _: False)
        (problem,) = world.problems
        assert "orders" in problem.cause
        assert "until partition 0 has a leader" in problem.cause

        world.see(successor)
        await asyncio.sleep(topic_records.LONGEST_RETRY_S)
        newest = await world.newest()
        assert (newest.name, newest.config) == (next_name, {"retention.ms": "5"})
        assert (world.recorder.pending, list(world.problems)) == (0, [])

    scenario(test)


def test_a_substitute_writes_no_sequence_that_a_key_cannot_hold() -> None:
    last_epoch = MAX_SEQUENCE // SUBSTITUTE_SEQUENCES - 1

    async def test(world: World) -> None:
        world.see(slice_of(transitions.depose(OURS)), offsets_topic(0, last_epoch))
        await asyncio.sleep(1)
        last_name = (await world.newest()).name
        assert last_name == (5, MAX_SEQUENCE - SUBSTITUTE_SEQUENCES + 2)
        world.see(offsets_topic(0, last_epoch + 1))
        await asyncio.sleep(1)
        assert ((await world.newest()).name, world.recorder.pending) == (last_name, 1)

    scenario(test)
