"""Large clusters restart several brokers of one node or rack together."""

import random
from dataclasses import replace
from types import SimpleNamespace
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.harness import search
from tests.harness.operator.clusters.pods import no_cordons
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import BrokerIdentity, PartitionState, ReplicaRef, new_partition_set
from strandline_operator.clusters.rolling import Restart, RollingUpdate, Turns, broker_pod, next_restart
from strandline_operator.controller.brokers.elections import preferred_batch_size
from strandline_operator.controller.brokers.stops import Facts, partitions_of

pytestmark = run_with(run_with_virtual_threads)


class Fleet:
    """Ready brokers, four to a node, of which `updated` run the new revision."""

    def __init__(self, count, *, racks=3, updated=(0,)):
        self.stateful_set = {
            "metadata": {"generation": 1},
            "spec": {"replicas": count, "template": {"metadata": {}, "spec": {}}},
            "status": {"updateRevision": "new", "observedGeneration": 1},
        }
        self.live = {
            one: BrokerIdentity(
                one, 5, "a", f"rack-{one // 4 % racks}" if racks else None, node=f"node-{one // 4}"
            )
            for one in range(count)
        }
        self.pods = {one: pod(one, "new" if one in updated else "old") for one in range(count)}
        self.sets = []

    def add_topic(self, states, minimum=2):
        config = {"min.insync.replicas": str(minimum)}
        self.sets.append(
            new_partition_set(
                cluster="demo",
                topic_id=UUID(int=1),
                topic_name="t",
                slice_index=0,
                config=config,
                partitions=tuple(states),
            )
        )

    def facts(self, **more):
        return Facts(live=self.live, **more)

    def batch(self):
        pods = [broker_pod(one, obj, self.stateful_set) for one, obj in self.pods.items()]
        outcome = next_restart(
            self.stateful_set, pods, set(self.live), self.facts(partitions=partitions_of(self.sets))
        )
        if not isinstance(outcome, Restart):
            return []
        return [outcome.broker_id, *(one.broker_id for one in outcome.companions)]


def pod(broker_id, revision, *, ready=True):
    labels = {"controller-revision-hash": revision, "apps.kubernetes.io/pod-index": str(broker_id)}
    status = {
        "conditions": [{"type": "Ready", "status": str(ready)}],
        "containerStatuses": [{"name": "broker", "state": {"running": {}}, "ready": ready}],
    }
    metadata = {"name": f"b{broker_id}", "uid": f"{revision}{broker_id}", "labels": labels}
    return {"metadata": metadata, "spec": {}, "status": status}


def partition(replicas, isr=None, target=()):
    members = tuple(ReplicaRef(one, 5) for one in isr or replicas)
    state = PartitionState(
        replicas=tuple(replicas),
        leader=members[0].broker_id,
        leader_epoch=0,
        leader_incarnation="a",
        isr=members,
    )
    return replace(state, target=tuple(target))


def test_a_batch_begins_with_one_node_and_continues_in_its_rack():
    assert Fleet(48).batch() == [1, 2, 3, 12, 13, 14]
    assert Fleet(48, racks=0).batch() == [1, 2, 3]
    assert Fleet(24).batch() == [1, 2, 3]
    assert Fleet(23).batch() == [1]


def test_a_bad_change_stops_at_the_first_broker():
    fleet = Fleet(48, updated=())
    assert fleet.batch() == [0]
    fleet.pods[0] = pod(0, "new", ready=False)
    assert fleet.batch() == []


def test_reverting_a_change_repairs_a_batch_that_serves_but_is_not_ready():
    fleet = Fleet(24)
    fleet.pods |= {one: pod(one, "bad", ready=False) for one in (5, 6)}
    assert fleet.batch() == [5]
    fleet.pods[5] = pod(5, "new", ready=False)
    assert fleet.batch() == []
    fleet.pods[5] = pod(5, "new")
    assert fleet.batch() == [6]
    fleet.pods |= {one: pod(one, "old", ready=False) for one in (7, 8, 9)}
    assert fleet.batch() == [], "more brokers are unready than a batch explains"


def test_a_batch_omits_brokers_that_share_a_partition_or_are_needed():
    fleet = Fleet(48)
    fleet.add_topic(
        [partition([1, 2, 4]), partition([3, 4, 8], [3, 4]), partition([12, 4, 8], target=[1, 4, 8])]
    )
    assert fleet.batch() == [1, 13, 14, 15, 24, 25]


@search.examples(200)
@given(st.integers(0, 2**32), st.integers(20, 60), st.integers(0, 3), st.integers(1, 3))
def test_no_batch_affects_a_partition_more_than_one_restart(seed, count, racks, minimum):
    rng, fleet, states = random.Random(seed), Fleet(count, racks=racks), []
    for _ in range(rng.randrange(1, 60)):
        replicas = rng.sample(range(count), rng.randint(1, 4))
        isr = replicas[: rng.randint(1, len(replicas))] if rng.random() < 0.1 else replicas
        states.append(partition(replicas, isr, rng.sample(range(count), 3) if rng.random() < 0.1 else ()))
    fleet.add_topic(states, minimum)
    restarted = [0]
    while batch := fleet.batch():
        assert len(batch) <= (count // 8 if count >= 24 else 1)
        assert len({fleet.live[one].rack or fleet.live[one].node for one in batch}) == 1
        for state in states:
            assert len({*state.replicas, *state.target}.intersection(batch)) <= 1
            if set(state.replicas).intersection(batch):
                assert len(set(state.isr_ids).difference(batch)) >= min(minimum, len(state.replicas) - 1)
        restarted += batch
        fleet.pods |= {one: pod(one, "new") for one in batch}
    lagging = {one for state in states if len(state.isr) < len(state.replicas) for one in state.replicas}
    assert len(set(restarted)) == len(restarted)
    assert set(range(count)).difference(restarted) <= lagging, (
        "only a partition that lacks a replica blocks a restart"
    )


class Pods:
    """The client's calls that remove pods. `budget` is the number of evictions that the disruption budget allows."""

    def __init__(self):
        self.budget, self.calls = 0, []

    async def evict(self, namespace, name, uid):
        self.calls += [f"evict {name}"] * self.budget
        return bool(self.budget)

    async def delete(self, kind, namespace, name, uid):
        self.calls.append(f"delete {name}")
        return True


async def test_the_disruption_budget_admits_a_whole_batch_or_none_of_it():
    fleet, client, turns = Fleet(24), Pods(), Turns(1)
    view = SimpleNamespace(
        partition_sets=list, leases=dict.fromkeys(fleet.live, SimpleNamespace(frozen=None)), state=None
    )
    controller = SimpleNamespace(view=view, live=lambda: fleet.live)
    update = RollingUpdate(client, controller, "shop", "demo", lambda notice: None, turns, no_cordons)

    async def step(**facts):
        progress = await update.step(fleet.stateful_set, fleet.pods.values(), fleet.facts(**facts))
        return progress.problems[0].message, [problem.broker for problem in progress.problems]

    assert "not restarted until they can renew their Leases" in (await step(is_store_impaired=True))[0]
    assert await step() == ("the disruption budget blocks the eviction of broker 1", [None])
    assert client.calls == []
    client.budget = 1
    waiting = await update.step(fleet.stateful_set, fleet.pods.values(), fleet.facts(new_address_ids=[0]))
    assert waiting.problems[0].message == "waiting for clients to resolve the new address of broker 0"
    assert await step() == ("restarting brokers 1, 2 and 3: its pod template changed", [1, 2, 3])
    fleet.pods |= {1: pod(1, "new"), 2: pod(2, "new")}
    assert (await step())[1] == [3], "the watch does not show the last deletion yet"
    fleet.pods[3] = pod(3, "new", ready=False)
    assert await step() == ("waiting for broker 3 to be ready", [3])
    assert client.calls == ["evict b1", "delete b2", "delete b3"]

    turns.take("shop/demo")
    assert (await update.step(None, (), Facts())).done
    assert turns.take("shop/other") == "", "a suspended Cluster gives up its turn"


@pytest.mark.parametrize(("brokers", "size"), [(3, 20), (24, 48), (100, 200), (300, 256)])
def test_leaderships_return_faster_in_a_larger_cluster(brokers, size):
    assert preferred_batch_size(brokers) == size


async def test_a_disconnected_broker_is_not_restarted_while_it_is_in_an_isr():
    fleet, client = Fleet(24), Pods()
    fleet.pods[1] = pod(1, "old", ready=False)
    leases = dict.fromkeys(fleet.live, SimpleNamespace(frozen=None))
    del fleet.live[1]
    state = SimpleNamespace(isr_ids=(1,))
    orders = SimpleNamespace(
        deleting=False, partitions=[state], first_partition=0, topic_name="orders", min_insync_replicas=1
    )
    view = SimpleNamespace(partition_sets=lambda: [orders], leases=leases, state=None)
    controller = SimpleNamespace(view=view, live=lambda: fleet.live)
    update = RollingUpdate(client, controller, "shop", "demo", lambda notice: None, Turns(1), no_cordons)
    await update.step(fleet.stateful_set, fleet.pods.values(), fleet.facts(disconnected_ids=[1]))
    assert client.calls == []
    state.isr_ids = (0,)
    await update.step(
        fleet.stateful_set, fleet.pods.values(), fleet.facts(disconnected_ids=[1], new_address_ids=[0])
    )
    assert client.calls == ["delete b1"]


@pytest.mark.parametrize(("revision", "has_begun"), [("old", False), ("new", True)])
async def test_a_waiting_update_has_begun_if_a_pod_is_up_to_date(revision, has_begun):
    fleet = Fleet(24)
    fleet.pods[0] = pod(0, revision)
    leases = dict.fromkeys(fleet.live, SimpleNamespace(frozen=None))
    view = SimpleNamespace(partition_sets=list, leases=leases, state=None)
    controller = SimpleNamespace(view=view, live=lambda: fleet.live)
    update = RollingUpdate(Pods(), controller, "shop", "demo", lambda notice: None, Turns(1), no_cordons)
    progress = await update.step(fleet.stateful_set, fleet.pods.values(), fleet.facts(is_store_impaired=True))
    assert [problem.has_begun for problem in progress.problems] == [has_begun]
