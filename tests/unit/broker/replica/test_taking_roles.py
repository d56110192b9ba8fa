"""A broker applies its roles while the cluster state keeps changing."""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from types import FrameType
from typing import Any
from uuid import UUID

import pytest
from tests.harness.log.support import NOW_MS
from tests.harness.replica.managers import manager_of
from tests.harness.replica.support import state_of
from tests.virtual.async_plugin import run_with
from tests.virtual.manual_clock import ManualClock
from tests.virtual.sim_disk import SimDisk

from strandline_broker.log.manager import LogManager
from strandline_broker.replica.manager import ReplicaManager
from strandline_cluster.model import (
    CLUSTER_STATE,
    PARTITION_SET,
    ClusterState,
    Leaving,
    PartitionState,
    derive_topic_id,
    new_partition_set,
)
from strandline_cluster.views.cache import ClusterCache

pytestmark = run_with(asyncio.run)


LED = state_of((0, 1), leader=0)
FOLLOWED = state_of((0, 1), (1, 1), leader=1)


class Broker:
    """Replicas of broker 0; `on_persist` is called with the number of each cluster state that is written."""

    def __init__(self) -> None:
        self.view: Any = ClusterCache("dev")
        self._objects: dict[str, dict[str, Any]] = {}
        self.on_persist: Callable[[int], None] = lambda count: None
        self.persisted = 0
        self.opened: list[str] = []
        logs = LogManager(SimDisk(), ManualClock(wall_ms=NOW_MS))
        logs.open()
        open_or_create = logs.open_or_create

        def note(name: str, *arguments: Any) -> Any:
            self.opened.append(name)
            return open_or_create(name, *arguments)

        logs.open_or_create = note  # type: ignore[method-assign]
        self.manager = manager_of(logs, self.view, persist_view=self._persist)

    def _persist(self, _: ClusterCache) -> Callable[[], None]:
        def save() -> None:
            self.persisted += 1
            self.on_persist(self.persisted)

        return save

    def set(self, name: str, *states: PartitionState) -> None:
        """Let the cluster state have a topic."""
        made = new_partition_set(
            cluster="dev",
            topic_id=derive_topic_id("u", name),
            topic_name=name,
            slice_index=0,
            config={},
            partitions=states,
        )
        self._objects[name] = made.to_object()
        self.view.replace(PARTITION_SET, self._objects.values())

    def delete(self, name: str, *, back: bool = False) -> None:
        """Let the operator delete a topic, or bring it `back`."""
        self._objects[name]["spec"]["deleting"] = not back
        self.view.replace(PARTITION_SET, self._objects.values())

    def leave(self, leaving_round: int) -> None:
        """Let broker 0 leave the cluster; 0: let it stay."""
        leaving = {0: Leaving(leaving_round)} if leaving_round else {}
        self.view.replace(CLUSTER_STATE, [ClusterState("dev", leaving=leaving).to_object()])

    def is_led(self, name: str) -> bool:
        """Say whether partition 0 of a topic is led."""
        partition = self.manager.table.find(name, 0)
        return partition is not None and partition.is_leader


def test_a_stream_of_new_topics_keeps_no_partition_from_being_led() -> None:
    broker = Broker()
    broker.set("t", LED)
    led: list[bool] = []

    def another(count: int) -> None:
        led.append(broker.is_led("t"))
        if count < 10:
            broker.set(f"t{count}", LED)

    broker.on_persist = another
    asyncio.run(broker.manager.reconcile())
    assert led == [False, *[True] * 9]
    assert all(broker.is_led(f"t{count}") for count in range(1, 10))


def test_only_the_changed_partition_is_reexamined() -> None:
    broker = Broker()
    broker.set("t", LED, LED, FOLLOWED)
    asyncio.run(broker.manager.reconcile())
    told: list[int] = []
    broker.manager.on_roles = lambda keys: told.extend(index for _, index in keys)
    broker.set("t", LED, replace(FOLLOWED, leader_epoch=2), FOLLOWED)
    asyncio.run(broker.manager.reconcile())
    assert told == [1]
    assert [partition.is_leader for partition in broker.manager.table] == [True, False, False]


def test_a_skipped_state_is_applied_when_it_returns() -> None:
    broker = Broker()
    broker.set("t", FOLLOWED)
    asyncio.run(broker.manager.reconcile())
    led = replace(LED, leader_epoch=2)
    broker.set("t", led)
    broker.on_persist = lambda _: broker.set("t", replace(FOLLOWED, leader_epoch=3))

    def restore(_: object) -> None:
        broker.on_persist = lambda _: None
        broker.set("t", led)

    broker.manager.on_roles = restore
    asyncio.run(broker.manager.reconcile())
    assert broker.is_led("t")


def test_a_new_topic_costs_one_write_of_the_cluster_state() -> None:
    broker = Broker()
    broker.set("t", LED)
    asyncio.run(broker.manager.reconcile())
    assert broker.is_led("t")
    assert broker.persisted == 1


def test_an_epoch_that_is_over_does_not_begin() -> None:
    broker = Broker()
    broker.set("t", FOLLOWED)
    asyncio.run(broker.manager.reconcile())
    partition = broker.manager.table.partition("t", 0)
    epochs: list[int] = []
    lead = type(partition).lead

    def note(self: Any, own: Any, state: PartitionState, *arguments: Any) -> None:
        epochs.append(state.leader_epoch)
        lead(self, own, state, *arguments)

    def move(count: int) -> None:
        if count == 2:
            broker.set("t", state_of((0, 1), (1, 1), leader=1, epoch=3))

    broker.on_persist = move
    broker.set("t", state_of((0, 1), (1, 1), leader=0, epoch=2))
    type(partition).lead = note  # type: ignore[method-assign, assignment]
    try:
        asyncio.run(broker.manager.reconcile())
    finally:
        type(partition).lead = lead  # type: ignore[method-assign]
    assert epochs == []
    assert (partition.leader_id, partition.leader_epoch) == (1, 3)


def test_logs_that_are_led_are_opened_first() -> None:
    broker = Broker()
    broker.set("__consumer_offsets", LED)
    broker.set("copied", FOLLOWED)
    broker.set("led", LED)
    asyncio.run(broker.manager.reconcile())
    assert broker.opened == ["led", "copied", "__consumer_offsets"]


async def test_a_broker_that_retired_takes_no_role_until_its_round_is_over() -> None:
    broker = Broker()
    manager = broker.manager
    broker.set("t", LED)
    await manager.reconcile()
    broker.leave(1)
    assert await manager.retire() == 0, "it still leads"
    broker.set("t", state_of((1, 1), leader=1, epoch=2))
    assert await manager.retire() == 0, "it has not stopped serving yet"
    await manager.reconcile()
    assert manager.may_be_resumed
    assert await manager.retire() == 1
    assert await manager.retire() == 0, "once is enough"

    broker.set("late", LED)
    await manager.reconcile()
    assert manager.table.find("late", 0) is None
    assert not manager.is_about_to_lead("late", 0), "clients are not kept waiting"
    assert not manager.may_be_resumed, "the next start would lead with what is on disk"

    broker.leave(2)
    await manager.reconcile()
    assert broker.is_led("late")
    assert await manager.retire() == 0


async def test_a_broker_that_learns_late_of_its_retirement_drops_its_roles() -> None:
    broker = Broker()
    broker.set("t", LED)
    broker.leave(1)
    await broker.manager.reconcile()
    assert broker.is_led("t")
    broker.manager.stay_retired(1)
    await broker.manager.reconcile()
    assert broker.manager.table.find("t", 0) is None


def test_each_of_many_new_partitions_gets_its_role_once(monkeypatch: pytest.MonkeyPatch) -> None:
    broker = Broker()
    for name in ("a", "b", "c"):
        broker.set(name, *[LED] * 100)
    looks: Counter[str] = Counter()
    apply = ReplicaManager._apply

    def note(self: Any, partition: Any, *arguments: Any) -> None:
        looks[f"{partition.topic}-{partition.index}"] += 1
        apply(self, partition, *arguments)

    monkeypatch.setattr(ReplicaManager, "_apply", note)
    asyncio.run(broker.manager.reconcile())
    assert len(looks) == 300
    assert set(looks.values()) == {1}
    broker.set("b", *[LED] * 99, FOLLOWED)
    asyncio.run(broker.manager.reconcile())
    assert looks["a-0"] == 1, "only a topic that changed is looked at again"
    assert not broker.manager.table.partition("b", 99).is_leader


@pytest.mark.parametrize("led", [True, False])
def test_partitions_that_did_not_change_cost_nothing(led: bool) -> None:
    def calls(partitions: int) -> int:
        """Return how many functions are called for one more topic."""
        broker = Broker()
        broker.set("old", *[LED if led else FOLLOWED] * partitions)
        asyncio.run(broker.manager.reconcile())
        broker.set("new", LED)
        count = 0

        def note(frame: FrameType, event: str, argument: object) -> None:
            nonlocal count
            count += event == "call"

        loop = asyncio.new_event_loop()
        before = sys.getprofile()
        sys.setprofile(note)
        try:
            loop.run_until_complete(broker.manager.reconcile())
        finally:
            sys.setprofile(before)
            loop.close()
        assert broker.is_led("new")
        return count

    assert calls(100) < calls(10) + 50


def test_a_broker_that_stops_opens_no_more_logs() -> None:
    broker = Broker()
    broker.set("old", LED)
    asyncio.run(broker.manager.reconcile())
    broker.manager.stop_opening_logs()
    broker.set("old", FOLLOWED)
    broker.set("new", LED)
    asyncio.run(broker.manager.reconcile())
    assert broker.opened == ["old"]
    assert not broker.is_led("old"), "what is open is handed over"
    assert not broker.manager.is_about_to_lead("new", 0), "nobody waits for what will not come"


def test_requests_wait_for_the_election_of_a_restarted_leader() -> None:
    broker = Broker()
    broker.set("t", replace(LED, leader_incarnation="an earlier one"))
    asyncio.run(broker.manager.reconcile())
    assert not broker.is_led("t")
    assert broker.manager.is_about_to_lead("t", 0)
    broker.manager.table.partition("t", 0).step_down()
    assert not broker.manager.is_about_to_lead("t", 0)


def collections_that_mention(manager: ReplicaManager, topic_id: UUID) -> set[str]:
    """Return the names of all dicts and sets of the manager and its parts that have a key with this topic id."""
    names = set()
    for owner in (manager, manager.table, manager._assignments, manager.old_logs):
        for name, collection in vars(owner).items():
            if not isinstance(collection, dict | set):
                continue
            first_parts = [key[0] if isinstance(key, tuple) else key for key in collection]
            if topic_id in first_parts or topic_id.bytes in first_parts:
                names.add(name)
    return names


@pytest.mark.parametrize("is_absent_first", [False, True])
async def test_a_purge_leaves_no_key_behind(is_absent_first: bool) -> None:
    broker, topic_id = Broker(), derive_topic_id("u", "t")
    manager = broker.manager
    idle = replace(LED, leader_incarnation="an earlier one")
    broker.set("t", LED, FOLLOWED, idle, replace(FOLLOWED, leader=0, leader_epoch=0))
    await manager.reconcile()
    await manager.overrule(truncate=[(topic_id, 1)], set_aside=[])
    assert manager._replicas[topic_id, 1].overruled_epoch == FOLLOWED.leader_epoch
    assert manager._replicas[topic_id, 2].has_logged_idle
    assert manager.table.followed_by(1) == 1
    assert {"_replicas", "_open", "by_key", "_by_key"} <= collections_that_mention(manager, topic_id)

    if is_absent_first:
        broker.view.replace(PARTITION_SET, [])
        await manager.reconcile()
        assert list(manager._replicas) == [(topic_id, 1)], "the PartitionSet may return in the same epoch"
    broker.view.replace(CLUSTER_STATE, [ClusterState("dev", purged_topic_ids=(topic_id,)).to_object()])
    await manager.reconcile()

    assert collections_that_mention(manager, topic_id) == set()
    assert not manager.table.by_key
    assert not manager.table._partition_of
    assert not manager._assignments._by_name
    assert manager.table.followed_by(1) == 0
