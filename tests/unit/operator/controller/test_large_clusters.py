"""A decision examines only the partitions that need action."""

import gc
import sys
from collections.abc import Callable
from dataclasses import replace
from types import FrameType
from uuid import UUID

from tests.harness.operator.decider import Decider

from strandline_cluster.model import (
    CLUSTER,
    TOPIC,
    TOPIC_FINALIZER,
    BrokerIdentity,
    Cluster,
    ClusterState,
    PartitionSet,
    Topic,
    new_object,
    new_partition_set,
)
from strandline_cluster.partitions import placement
from strandline_operator.controller.actions import Priority
from strandline_operator.controller.decisions import Decision, decide
from strandline_operator.controller.status.topic_sizes import TopicBytes
from strandline_operator.controller.world import TopicInventory, World, group_sets

BROKERS = tuple(BrokerIdentity(number, f"i{number}", 5) for number in range(3))


def world(partitions: int) -> World:
    topic = new_object(
        TOPIC, "orders", {"clusterRef": {"name": "demo"}, "partitions": partitions, "replicas": 3}
    )
    topic["metadata"] |= {"uid": "t", "finalizers": [TOPIC_FINALIZER]}
    cluster = new_object(CLUSTER, "demo", {"replicas": 3, "retentionGracePeriod": "0s"})
    cluster["metadata"]["uid"] = "c"
    slice_ = new_partition_set(
        cluster="demo",
        topic_id=UUID(int=1),
        topic_name="orders",
        slice_index=0,
        config={},
        default_min_isr=2,
        partitions=tuple(placement.assign(partitions, 3, BROKERS)),
    )
    return World(
        "demo",
        0,
        cluster=Cluster.from_object(cluster),
        topics=(Topic.from_object(topic),),
        sets=group_sets([replace(slice_, uid="s")], {}),
        state=ClusterState(cluster="demo", cluster_id="c"),
        live=BROKERS,
        known_brokers=3,
    )


def calls(now: World) -> tuple[int, Decision]:
    """Return how many functions one more decision calls."""
    decide(now)
    return count_calls(lambda: decide(now))


def count_calls(decide_once: Callable[[], Decision]) -> tuple[int, Decision]:
    count = 0

    def note(frame: FrameType, event: str, argument: object) -> None:
        nonlocal count
        count += event == "call"

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        decision = decide_once()
    finally:
        sys.setprofile(before)
    return count, decision


def test_partitions_that_need_nothing_cost_nothing() -> None:
    gc.disable()  # what it finalizes would be counted as well
    try:
        calls(world(6))  # what is worked out once for all is not counted
        (few, _), (many, decision) = calls(world(6)), calls(world(96))
    finally:
        gc.enable()
    assert many == few
    assert decision.statuses[0].patch.operations[0]["value"]["partitions"] == 96


def test_one_partition_that_needs_a_leader_is_found_among_many() -> None:
    now = world(96)
    head: PartitionSet = now.sets[0].head
    lost = replace(head.partitions[50], leader_incarnation="another")
    partitions = (*head.partitions[:50], lost, *head.partitions[51:])
    changed = replace(now, sets=group_sets([replace(head, partitions=partitions)], {}))
    (patch,) = [action for action in decide(changed).actions if action.kind == "PartitionSet"]
    paths = [operation["path"] for operation in patch.operations]
    assert paths
    assert all(path.startswith("/spec/partitions/50") for path in paths)


def test_the_loss_of_a_node_with_16_brokers_takes_one_write_for_each_slice_and_precedes_other_work() -> None:
    brokers = tuple(BrokerIdentity(number, 5, f"i{number}", node=f"n{number // 16}") for number in range(48))
    now, load, slices = world(6), placement.Load(), []
    for number in range(8):
        states = tuple(placement.assign(12, 3, brokers, load=load))
        slices.append(
            replace(
                now.sets[0].head,
                name=f"s{number}",
                topic_id=UUID(int=number),
                topic_name=f"t{number}",
                partitions=states,
            )
        )
        load.replace((), slices[-1:])
    # The Topic has no slice, so its creation is due as well.
    actions = decide(replace(now, sets=group_sets(slices, {}), live=brokers[16:], known_brokers=48)).actions
    assert sorted(action.name for action in actions) == [part.name for part in slices]
    for patch in actions:
        assert patch.priority is Priority.ELECTION
        changed = {operation["path"].split("/")[3] for operation in patch.operations}
        assert changed == set(map(str, range(12))), "every partition had one replica on the node"


def many(topics: int) -> TopicInventory:
    """Return so many topics, each with a Topic object that has the status which it should have."""
    inventory = TopicInventory()
    for number in range(topics):
        one = world(6)
        topic, slice_ = one.topics[0], one.sets[0].head
        meta = replace(topic.meta, name=f"t{number}", uid=f"t{number}")
        slice_ = replace(slice_, name=f"t{number}", topic_name=f"t{number}", topic_id=UUID(int=number))
        topic = replace(topic, meta=meta, topic_name=f"t{number}")
        inventory.put_topic(topic.name, topic)
        inventory.put_slice(slice_.name, slice_)
    now = replace(world(6), topics=inventory.topics, sets=inventory.sets)
    for status in decide(now).statuses:
        topic = next((one for one in inventory.topics if one.name == status.patch.name), None)
        if topic is not None:
            shown = status.patch.operations[0]["value"]
            inventory.put_topic(topic.name, replace(topic, status=shown))
    return inventory


def test_a_change_costs_the_same_however_many_topics_there_are() -> None:
    def cost_of_one_more_partition(topics: int) -> tuple[int, Decision]:
        inventory, decider = many(topics), Decider()

        def now() -> World:
            return replace(world(6), topics=inventory.topics, sets=inventory.sets, shared_inventory=inventory)

        assert not decider.decide(now()).actions
        slice_ = inventory.by_id[UUID(int=3)].head
        lost = replace(slice_.partitions[0], leader_incarnation="another")
        inventory.put_slice(slice_.name, replace(slice_, partitions=(lost, *slice_.partitions[1:])))
        changed = now()
        return count_calls(lambda: decider.decide(changed))

    cost_of_one_more_partition(5)  # what is worked out once for all is not counted
    gc.disable()
    try:
        (few, _), (much, decision) = map(cost_of_one_more_partition, (5, 200))
    finally:
        gc.enable()
    assert [action.name for action in decision.actions] == ["t3"]
    assert much == few


def test_statuses_that_wait_for_their_turn_are_not_worked_out_again() -> None:
    def cost_of_another_pass(topics: int) -> int:
        inventory, decider = many(topics), Decider()
        sizes = {sets.topic_id: TopicBytes(1 << 20) for sets in inventory.sets}
        now = replace(
            world(6), topics=inventory.topics, sets=inventory.sets, shared_inventory=inventory, tiers=sizes
        )
        first = decider.decide(now)
        assert sum(status.patch.kind == TOPIC for status in first.statuses) == topics
        cost, again = count_calls(lambda: decider.decide(now))
        assert again == first
        return cost

    cost_of_another_pass(5)  # what is worked out once for all is not counted
    gc.disable()
    try:
        assert cost_of_another_pass(5) == cost_of_another_pass(50)
    finally:
        gc.enable()


def test_statuses_of_topics_that_waited_come_afterwards_and_that_of_the_cluster_at_once() -> None:
    inventory, decider = many(3), Decider()
    now = replace(world(6), topics=inventory.topics, sets=inventory.sets, shared_inventory=inventory)
    decider.decide(now)
    now = replace(now, tiers={sets.topic_id: TopicBytes(1 << 20) for sets in inventory.sets})

    def written(now: World) -> list[str]:
        decision = decider.decide(now)
        assert decision == decide(replace(now, shared_inventory=None))
        return sorted(status.patch.name for status in decision.statuses)

    waiting = replace(now, defer_topic_statuses=True)
    assert written(waiting) == written(waiting) == ["demo"]
    assert written(now) == ["demo", "t0", "t1", "t2"]
    assert written(waiting) == ["demo"]
    assert written(now) == ["demo", "t0", "t1", "t2"]
