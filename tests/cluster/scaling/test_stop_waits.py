"""What restarts and evictions wait for, for how long, and what the status says meanwhile."""

import pytest
from tests.harness.operator.clusters.fake_kubernetes import BUDGET, NAME, NODES
from tests.harness.operator.clusters.production_stage import on_production

from strandline_cluster.model import CLUSTER
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_operator.clusters.stop_facts import ANNOTATION_WAITS


async def until_said(stage, condition, text):
    await stage.until(lambda: text in stage.conditions().get(condition, ""), limit_s=90)


def test_a_drain_waits_for_a_dead_broker_whose_own_node_stays_drainable():
    async def scenario(stage):
        await stage.wait(60)  # A pod that is unready within a minute of its start closes the budget too.
        stage.power_off("node-2")
        assert await stage.until(lambda: stage.kubernetes.max_unavailable() == 0) <= 12
        await until_said(stage, "EvictionsBlocked", "broker 2 has no Lease although its pod is ready")
        other_drain, own_drain = await stage.drain("node-0"), await stage.drain("node-2")
        stage.restart_operator()
        await stage.until(own_drain.done, limit_s=40)
        await stage.wait(400)
        assert "waiting for broker 2 to be ready" in stage.conditions()["EvictionsBlocked"]
        assert stage.kubernetes.max_unavailable() == 1
        assert not other_drain.done()

    on_production(scenario)


def test_a_crashing_brokers_node_can_be_drained_while_dns_hangs():
    async def scenario(stage):
        await stage.wait(60)
        stage.hang_dns()
        await until_said(stage, "EvictionsBlocked", "DNS does not respond")
        stage.brokers.crashing_ids.add(1)
        drain = await stage.drain("node-1")
        await stage.until(drain.done, limit_s=10)

    on_production(scenario)


@pytest.mark.parametrize("fault", ["dns", "lease"])
def test_a_fault_closes_the_budget_for_five_minutes_despite_a_new_operator(fault):
    async def scenario(stage):
        if fault == "dns":
            stage.hang_dns()
        else:
            stage.brokers.dead_nodes["node-2"] = stage.now_ms() + 3_600_000  # The pod stays ready.
        await stage.until(lambda: stage.kubernetes.max_unavailable() == 0, limit_s=12)
        stage.loop.call_later(200, stage.restart_operator)
        assert 299 <= await stage.until(lambda: stage.kubernetes.max_unavailable() == 1) <= 306
        await stage.wait(2)
        assert "EvictionsBlocked" not in stage.conditions()

        stage.repair_dns()
        stage.brokers.dead_nodes.clear()
        await stage.until(
            lambda: ANNOTATION_WAITS not in stage.kubernetes.objects[BUDGET]["metadata"]["annotations"]
        )

    on_production(scenario)


def test_an_update_waits_five_minutes_for_dns():
    async def scenario(stage):
        stage.hang_dns()
        await stage.until(lambda: stage.kubernetes.max_unavailable() == 0)
        began_at = stage.loop.time()
        await stage.wait(240)
        await stage.change_setting()
        await until_said(stage, "RollingUpdate", "DNS does not respond")
        stage.restart_operator()
        await stage.until(lambda: stage.stops)
        assert 299 <= stage.loop.time() - began_at <= 303

    on_production(scenario)


def test_failing_lookups_of_other_hosts_delay_nothing():
    async def scenario(stage):
        stage.brokers.hanging_hosts = ["example-records.s3.amazonaws.com"]
        await until_said(stage, "Ready", "DNS does not respond")
        await stage.change_setting()
        assert await stage.until(lambda: stage.stops) <= 3

    on_production(scenario)


def test_an_update_waits_for_a_pending_broker_until_the_cluster_is_scaled_back():
    async def scenario(stage):
        await stage.kubernetes.remove_free_nodes()
        await stage.scale_by(1)
        await stage.change_setting()
        for condition in ("RollingUpdate", "EvictionsBlocked"):
            await until_said(
                stage, condition, "no node has room for broker 3; add a node, or lower spec.replicas"
            )
        assert not stage.stops
        await stage.scale_by(-1)
        await stage.until(stage.is_finished)
        assert [stage.kubernetes.node_of(broker_id) for broker_id in range(3)] == [
            "node-0",
            "node-1",
            "node-2",
        ]

    on_production(scenario, address_wait_s=5)


def test_a_withdrawn_update_does_not_wait_for_a_pending_broker():
    async def scenario(stage):
        await stage.kubernetes.remove_free_nodes()
        await stage.scale_by(1)
        settings = dict(stage.spec.get("brokerConfig", {}))
        await stage.change_setting()
        await until_said(stage, "RollingUpdate", "no node has room for broker 3")
        await stage.patch_spec(CLUSTER, NAME, brokerConfig=settings)
        await stage.wait(20)
        assert "RollingUpdate" not in stage.conditions()
        await until_said(stage, "EvictionsBlocked", "no node has room for broker 3")
        assert not stage.stops

    on_production(scenario)


def test_a_drained_broker_without_a_node_gets_no_advice_to_scale_down():
    async def scenario(stage):
        await stage.kubernetes.remove_free_nodes()
        await stage.drain("node-0")
        await until_said(stage, "EvictionsBlocked", "no node has room for broker 0")
        message = stage.conditions()["EvictionsBlocked"]
        assert "uncordon" in message
        assert "spec.replicas" not in message

    on_production(scenario, address_wait_s=5)


def test_a_scale_up_during_a_restart_leaves_the_node_to_the_restarted_broker():
    async def scenario(stage):
        await stage.kubernetes.remove_free_nodes()
        await stage.change_setting()
        await stage.until(lambda: stage.stops)
        await stage.scale_by(1)
        await until_said(stage, "RollingUpdate", "no node has room")
        assert [stage.kubernetes.node_of(broker_id) for broker_id in (0, 3)] == ["node-0", None]

    on_production(scenario)


def test_an_operators_change_holds_no_turn_while_it_waits_for_a_node():
    async def scenario(stage):
        await stage.kubernetes.remove_free_nodes()
        await stage.scale_by(1)
        await stage.wait(5)
        stage.change_operator(image_pull_secrets=("registry",))
        await until_said(stage, "RollingUpdate", "no node has room for broker 3")
        assert stage.turns.is_free
        await stage.kubernetes.add_missing_nodes()
        await stage.until(lambda: stage.stops)
        assert not stage.turns.is_free

    on_production(scenario, address_wait_s=5)


def test_an_operators_change_keeps_its_turn_while_a_restarted_broker_lacks_a_node():
    async def scenario(stage):
        await stage.kubernetes.remove_free_nodes()
        stage.change_operator(image_pull_secrets=("registry",))
        await stage.until(lambda: stage.stops)
        await stage.kubernetes.set_node_spec("node-0", {"unschedulable": True})
        await until_said(stage, "RollingUpdate", "no node has room for broker 0")
        assert not stage.turns.is_free

    on_production(scenario, address_wait_s=5)


@pytest.mark.parametrize(
    "change",
    [
        {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": []}}},
        {"topologySpreadConstraints": []},
        {"resources": {"requests": {"cpu": "500m"}}},
    ],
    ids=["affinity", "spread", "requests"],
)
def test_an_update_that_may_make_room_does_not_wait_for_a_pending_broker(change):
    async def scenario(stage):
        await stage.kubernetes.remove_free_nodes()
        await stage.scale_by(1)
        await stage.wait(5)
        await stage.patch_spec(CLUSTER, NAME, pod=stage.spec["pod"] | change)
        with pytest.raises(AssertionError, match="the update stopped broker 0, and freed its node"):
            await stage.wait(10)

    on_production(scenario)


def test_a_waiting_drain_gets_the_next_opening_of_the_budget():
    async def scenario(stage):
        await stage.change_setting()
        await stage.until(lambda: stage.stops)
        await stage.wait(17)
        await until_said(stage, "EvictionsBlocked", "the new address of broker 0")
        await stage.drain("node-2")
        await stage.until(lambda: len(stage.stops) == 3)
        assert stage.stops == [(0, "update"), (2, "drain"), (1, "update")]

    on_production(scenario, address_wait_s=30)


@pytest.mark.parametrize(
    "cordon",
    [{"unschedulable": True}, {"taints": [{"key": "karpenter.sh/disrupted"}]}],
    ids=["kubectl", "karpenter"],
)
def test_an_update_yields_to_a_cordon_and_continues_when_it_is_lifted(cordon):
    async def scenario(stage):
        await stage.kubernetes.set_node_spec("node-2", cordon)
        await stage.change_setting()
        await until_said(stage, "RollingUpdate", "waiting for the drain of cordoned node node-2")
        await stage.kubernetes.set_node_spec("node-2", {})
        assert await stage.until(lambda: stage.stops) <= 7

    on_production(scenario)


def test_each_cordon_delays_an_update_for_three_minutes_despite_a_new_operator():
    async def scenario(stage):
        await stage.kubernetes.set_node_spec("node-2", {"unschedulable": True})
        await stage.change_setting()
        stage.loop.call_later(100, stage.restart_operator)
        assert 180 <= await stage.until(lambda: stage.stops) <= 184
        assert await stage.until(lambda: len(stage.stops) == 2) <= 25, (
            "the same cordon delays no further restart"
        )

        await stage.kubernetes.set_node_spec("node-2", {})
        await stage.wait(7)
        await stage.kubernetes.set_node_spec("node-2", {"unschedulable": True})
        await until_said(stage, "RollingUpdate", "cordoned node node-2")

    on_production(scenario, address_wait_s=10)


def test_an_update_continues_if_nodes_cannot_be_read():
    async def scenario(stage):
        request = stage.kubernetes.request

        async def deny_nodes(method, path, **options):
            if path.startswith(NODES):
                raise ApiRejection(403, "Forbidden", "nodes is forbidden")
            return await request(method, path, **options)

        stage.kubernetes.request = deny_nodes
        await stage.change_setting()
        await stage.until(lambda: stage.stops, limit_s=30)

    on_production(scenario)


def test_a_healthy_update_waits_only_for_new_addresses():
    async def scenario(stage):
        await stage.change_setting()
        assert await stage.until(lambda: stage.stops) <= 3
        # The fake broker needs 5 s to stop and start.
        assert await stage.until(lambda: len(stage.stops) == 2) <= 60 + 7

    on_production(scenario)
