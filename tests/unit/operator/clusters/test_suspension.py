"""`spec.suspended` with the real controller and resource loop, a fake Kubernetes and fake brokers."""

import asyncio

import pytest
from tests.harness.brokers.trio import patch_spec
from tests.harness.open_cluster import opened
from tests.harness.operator.clusters.scaling_stage import PODS, STATEFUL_SET, Stage, staged
from tests.harness.operator.clusters.suspending import conditions, delete_with_policy, suspend, until, wake
from tests.harness.operator.kubernetes.builders import SETTINGS, cluster_of
from tests.virtual.loop import VirtualLoop
from tests.virtual.virtual_run import run_with_processes

from strandline_cluster.bucket.flush import to_annotation
from strandline_cluster.lifecycle.suspension import MAX_EARLIER_STOPS, Suspension, suspension_of
from strandline_cluster.model import CLUSTER, TOPIC, BrokerLease, ClusterState, new_object
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_operator.controller.brokers import suspension
from strandline_operator.controller.runtime.loop import PLACEMENT_WAIT_S
from strandline_operator.controller.world import World
from strandline_operator.kubernetes.blueprint import blueprint_of


def test_a_suspension_is_no_scale_down_whatever_the_replica_count_does():
    async def scenario(stage: Stage):
        objects, parts = {path for path in stage.api.objects if not path.startswith(PODS)}, stage.parts()
        await suspend(stage)
        for replicas in (7, 1, 3):
            await stage.scale(replicas)
            await asyncio.sleep(2)
            assert conditions(stage) == ("Suspended", ["Suspended"])
        stage.operators[0].kill()
        stage.start_operator()
        await asyncio.sleep(12)
        assert (stage.pods(), stage.state().leaving, sorted(stage.leases())) == ({}, {}, [0, 1, 2, 3, 4])
        assert stage.parts() == parts
        assert set(stage.api.objects) == objects
        assert conditions(stage, TOPIC, "orders") == ("Suspended", ["Suspended"])
        await wake(stage)
        await until(lambda: stage.state().leaving)
        return stage.places, sorted(stage.state().leaving), [notice.reason for notice in stage.notices]

    places, leaving, events = staged(scenario)
    assert (places, leaving) == ([5, 0, 5], [3, 4]), "all brokers wake, and the scale-down then drains them"
    assert events == ["BrokersStarted", "Suspended", "Waking", "Awake"]


def test_settings_are_stored_at_once_and_a_new_topic_waits_for_the_wake():
    async def scenario(stage: Stage):
        await suspend(stage)
        spec = {"clusterRef": {"name": "demo"}, "partitions": 2, "replicas": 3}
        await stage.store.create(TOPIC, new_object(TOPIC, "late", spec))
        await until(lambda: conditions(stage, TOPIC, "late") == ("Suspended", ["Suspended"]))
        await patch_spec(stage.store, TOPIC, "orders", "config", {"retention.ms": "-1"})
        await until(lambda: any(part.config.get("retention.ms") == "-1" for part in stage.parts()))
        await wake(stage)
        await until(lambda: conditions(stage, TOPIC, "late") == ("Ready", ["Ready"]))

    staged(scenario)


@pytest.mark.parametrize(("policy", "pod_count"), [("Delete", 5), ("Retain", 0)])
def test_only_the_policy_delete_starts_the_pods_of_a_deleted_cluster(policy, pod_count):
    async def scenario(stage: Stage):
        await suspend(stage)
        stage.operators[0].kill()
        await patch_spec(stage.store, CLUSTER, "demo", "tiering", {"bucket": "b"})
        await delete_with_policy(stage.store, "demo", policy)
        stage.start_operator(serves_deleted=True)
        await asyncio.sleep(30)
        return len(stage.pods())

    assert staged(scenario) == pod_count


def start_slowly(stage, *, first_s, interval_s):
    """Let the brokers start one after another."""
    first_at, serve = stage.loop.time() + first_s, stage.serve

    async def serve_when_due(broker_id, life):
        if stage.loop.time() >= first_at + broker_id * interval_s:
            await serve(broker_id, life)

    stage.serve = serve_when_due


def brokers_of(stage, topic):
    parts = [part for part in stage.parts() if part.topic_name == topic]
    return {broker_id for part in parts for state in part.partitions for broker_id in state.replicas}


def test_a_topic_that_was_created_meanwhile_is_not_placed_on_the_first_brokers_that_wake(monkeypatch):
    monkeypatch.setattr(suspension, "KEEP_ROLES_MS", 1_000)

    async def scenario(stage: Stage):
        await suspend(stage)
        spec = {"clusterRef": {"name": "demo"}, "partitions": 5, "replicas": 1}
        await stage.store.create(TOPIC, new_object(TOPIC, "late", spec))
        start_slowly(stage, first_s=PLACEMENT_WAIT_S, interval_s=1)
        await wake(stage)
        await until(lambda: brokers_of(stage, "late"))
        return brokers_of(stage, "late")

    assert staged(scenario) == set(range(5))


@pytest.mark.parametrize("is_suspended", [False, True])
def test_the_first_topics_wait_for_brokers_that_start_late(is_suspended):
    async def main(loop):
        stage = Stage(loop)
        spec = {"replicas": 3, "suspended": is_suspended, "config": {"offsets.topic.num.partitions": "1"}}
        await stage.store.create(CLUSTER, new_object(CLUSTER, "demo", opened(spec)))
        spec = {"clusterRef": {"name": "demo"}, "partitions": 3, "replicas": 1}
        await stage.store.create(TOPIC, new_object(TOPIC, "orders", spec))
        start_slowly(stage, first_s=PLACEMENT_WAIT_S + 1, interval_s=1)
        playing = loop.create_task(stage.play())
        stage.start_operator()
        await asyncio.sleep(PLACEMENT_WAIT_S)
        assert len(stage.pods()) == (0 if is_suspended else 3)
        await wake(stage)
        await until(lambda: brokers_of(stage, "orders") or playing.done())
        return brokers_of(stage, "orders")

    assert run_with_processes(main, VirtualLoop(limit_s=60)) == {0, 1, 2}


@pytest.mark.parametrize(
    "overlay",
    [{"volumes": [{"name": "root", "hostPath": {"path": "/"}}]}, {"priorityClassName": "forbidden"}],
    ids=["by the operator", "by the API server"],
)
def test_brokers_stop_and_wake_although_their_pod_template_is_rejected(overlay):
    async def scenario(stage: Stage):
        request = stage.api.request

        async def with_admission(method, path, **options):
            if b"forbidden" in (options.get("body") or b""):
                raise ApiRejection(422, "Invalid", "a policy rejects this priority class")
            return await request(method, path, **options)

        stage.api.request = with_admission
        template = stage.api.objects[STATEFUL_SET]["spec"]["template"]
        await patch_spec(stage.store, CLUSTER, "demo", "pod", overlay)
        await until(lambda: "Stalled" in conditions(stage)[1])
        await patch_spec(stage.store, CLUSTER, "demo", "suspended", True)
        await until(lambda: not stage.pods())
        await wake(stage)
        await until(lambda: not suspension_of(stage.state()).phase)
        assert stage.api.objects[STATEFUL_SET]["spec"]["template"] == template
        return stage.places

    assert staged(scenario) == [5, 0, 5]


def test_a_wake_in_which_no_broker_starts_becomes_an_outage(monkeypatch):
    monkeypatch.setattr(suspension, "WAKE_TIMEOUT_MS", 3_000)

    async def scenario(stage: Stage):
        await suspend(stage)
        stage.serve = lambda *_: asyncio.sleep(0)
        await wake(stage)
        await until(lambda: conditions(stage)[0] == "Waking")
        await until(lambda: "Waking" not in conditions(stage)[1])
        assert "PartitionsOffline" in conditions(stage)[1]
        assert suspension_of(stage.state()).phase == "Waking", "unclean elections must still wait"

    staged(scenario)


def test_a_cluster_that_is_created_suspended_gets_services_but_no_pods():
    blueprint = blueprint_of(cluster_of({"suspended": True}), "shop", SETTINGS, {}, ())
    assert (blueprint.replicas, blueprint.broker_ids) == (0, range(3))


def test_a_lease_whose_release_arrives_late_counts_as_a_clean_stop():
    state = ClusterState("demo", suspension=to_annotation(Suspension("Suspended", killed=("a", "b"))))
    leases = {0: BrokerLease(0, "a", 1, {}), 1: BrokerLease(1, "", 1, {})}
    world = World("demo", 0, cluster=cluster_of({"suspended": True}), state=state, leases=leases)
    (patch,) = suspension.decide_suspension(world).actions
    (text,) = patch.operations[0]["value"].values()
    assert suspension_of(ClusterState("demo", suspension=text)).killed == ("a",)


def slept(before, from_ms, to_ms):
    """Return the state after one more suspension."""
    state = ClusterState("demo", suspension=to_annotation(before))
    world = World("demo", from_ms, cluster=cluster_of({"suspended": True}), state=state)
    (patch,) = suspension.decide_suspension(world).actions
    (text,) = patch.operations[0]["value"].values()
    return suspension_of(ClusterState("demo", suspension=text))._replace(phase="", woke_at_ms=to_ms)


def test_the_newest_suspensions_are_recorded():
    state = Suspension()
    for start_ms in range(100, 10_000, 100):
        state = slept(state, start_ms, start_ms + 10)
    assert len(state.earlier_stops) == MAX_EARLIER_STOPS
    assert state.total_stopped_ms(10_000, after_ms=9705) == 25
    assert state.total_stopped_ms(10_000, after_ms=9910) == 0
    damaged = ClusterState("demo", suspension='{"phase": "Suspended", "earlierStops": [1]}')
    assert suspension_of(damaged) == Suspension("Suspended")


def test_retention_keeps_up_with_a_suspension_every_night():
    hour_ms, state = 3_600_000, Suspension()
    for day in range(1, 30):
        state = slept(state, (24 * day + 8) * hour_ms, 24 * (day + 1) * hour_ms)
        assert state.retention_delay_ms(state.woke_at_ms) == 16 * hour_ms
    assert state.retention_delay_ms(state.woke_at_ms + 24 * hour_ms) == 0

    brief = slept(state, state.woke_at_ms + hour_ms, state.woke_at_ms + hour_ms + 1)
    assert brief.retention_delay_ms(brief.woke_at_ms) == 15 * hour_ms, (
        "a short suspension keeps the earlier delay"
    )
