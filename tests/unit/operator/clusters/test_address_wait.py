"""Evictions and moves wait while a broker has a new address."""

import asyncio
import time
from dataclasses import replace
from unittest.mock import Mock

import pytest
from tests.harness.operator.clusters.bench import PODS, bench
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import CLUSTER, LABEL_CLUSTER, BrokerIdentity, BrokerLease
from strandline_cluster.partitions.placement import new_partition
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.brokers.elections import Elections
from strandline_operator.controller.brokers.new_addresses import NewAddresses
from strandline_operator.controller.brokers.reassignments import blocker
from strandline_operator.controller.world import ANNOTATION_PAUSED, World
from strandline_operator.kubernetes.pods import POD_INDEX_LABEL
from strandline_operator.kubernetes.settings import OperatorSettings, SettingsError

pytestmark = run_with(run_with_virtual_threads)


BUDGET = "/apis/policy/v1/namespaces/shop/poddisruptionbudgets/demo-broker"


def test_only_the_first_processes_of_a_whole_start_are_exempt():
    addresses = NewAddresses(60)

    def waits_s(now, *incarnations):
        leases = [BrokerLease(number, name, 1, {}) for number, name in enumerate(incarnations)]
        addresses.observe(leases, [lease.identity for lease in leases], now)
        return addresses.client_waits_s(now)

    assert waits_s(0) == {}
    assert waits_s(500, "a") == {}
    assert waits_s(510, "a", "b") == {}
    assert waits_s(520, "a", "restarted") == {1: 60}
    assert waits_s(570, "a", "restarted", "added") == {1: 10, 2: 60}
    assert waits_s(571) == {}
    assert waits_s(572, "x", "y", "z") == {}


@pytest.mark.parametrize(
    ("renewed_at", "waits_s"), [("12:00:45", {0: 15}), ("12:01:00", {}), ("09:00:00", {})]
)
def test_a_new_controller_takes_the_age_from_the_lease(renewed_at, waits_s):
    lease = BrokerLease(0, "a", 1, {}, acquire_time="2026-01-01T12:00:00.000000Z")
    lease = replace(lease, renew_time=f"2026-01-01T{renewed_at}.000000Z")
    addresses = NewAddresses(60)
    addresses.observe([lease], [lease.identity], 7)
    assert addresses.client_waits_s(7) == waits_s


@pytest.mark.parametrize(("has_new_address", "leader"), [(True, 0), (False, 1)])
def test_a_move_keeps_its_leader_until_clients_can_reach_the_next(has_new_address, leader):
    live = (BrokerIdentity(0, 1, "a"), BrokerIdentity(1, 1, "b", has_new_address=has_new_address))
    world = World("demo", 0, live=live)
    copied = replace(
        new_partition((0, 1), dict(world.live_by_id)), replicas=(1, 0), adding=(1,), removing=(0,)
    )
    elections = Elections(world, Mock(advance=lambda sets, number, state: state))
    assert elections._advance(Mock(), Mock(min_insync_replicas=1), 0, copied).leader == leader
    description = blocker(world, Mock(topic_name="orders"), 0, copied).description
    assert ("new address of broker 1" in description) == has_new_address


def starting_pod(age_s):
    return {
        "metadata": {"name": "demo-broker-1", "labels": {LABEL_CLUSTER: "demo", POD_INDEX_LABEL: "1"}},
        "spec": {},
        "status": {"startTime": format_time(int(1000 * (time.time() - age_s)))},
    }


@pytest.mark.parametrize("paused", ["false", "true"])
async def test_evictions_wait_from_the_start_of_a_pod_until_its_address_is_old(paused):
    async with bench() as running:

        def budget():
            return running.api.objects.get(BUDGET, {}).get("spec", {}).get("maxUnavailable")

        await running.until(lambda: budget() == 1)
        await running.api.put(f"{PODS}/demo-broker-1", starting_pod(age_s=0))
        await running.until(lambda: budget() == 0)

        waits_s = {1: 0.01}
        running.controller.new_addresses = lambda: waits_s
        pause = {"op": "add", "path": "/metadata/annotations", "value": {ANNOTATION_PAUSED: paused}}
        uid = running.controller.view.cluster.uid
        await running.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=[pause])
        await running.api.put(f"{PODS}/demo-broker-1", starting_pod(age_s=61))
        await asyncio.sleep(0.1)
        assert budget() == 0
        waits_s.clear()
        await running.until(lambda: budget() == 1)


async def test_a_policy_against_a_budget_of_zero_does_not_stall_the_cluster(caplog):
    async with bench() as running:
        await running.until(lambda: BUDGET in running.api.objects)
        running.api.refusals[BUDGET] = ApiRejection(400, "BadRequest", "a webhook denied the request")
        await running.api.put(f"{PODS}/demo-broker-1", starting_pod(age_s=0))
        await asyncio.sleep(12)
        assert "RequestRefused" not in running.conditions()
        assert caplog.text.count("a webhook denied") == 1

        running.api.refusals.clear()
        await running.api.put(f"{PODS}/demo-broker-1", starting_pod(age_s=61))
        await asyncio.sleep(6)
        await running.api.put(f"{PODS}/demo-broker-1", starting_pod(age_s=0))
        await running.until(lambda: running.api.objects[BUDGET]["spec"]["maxUnavailable"] == 0)


async def test_a_new_pod_keeps_the_budget_that_a_user_has_set_during_a_pause():
    async with bench() as running:
        await running.until(lambda: BUDGET in running.api.objects)
        pause = {"op": "add", "path": "/metadata/annotations", "value": {ANNOTATION_PAUSED: "true"}}
        uid = running.controller.view.cluster.uid
        await running.store.patch_if(CLUSTER, "demo", uid=uid, tests=[], operations=[pause])
        await asyncio.sleep(1)
        running.api.objects[BUDGET]["spec"]["maxUnavailable"] = 2
        await running.api.put(f"{PODS}/demo-broker-1", starting_pod(age_s=0))
        await asyncio.sleep(6)
        assert running.api.objects[BUDGET]["spec"]["maxUnavailable"] == 2


def test_the_wait_is_a_number_of_seconds():
    variable = "STRANDLINE_OPERATOR_ADDRESS_WAIT_S"
    assert OperatorSettings.from_environment({variable: "0"}).address_wait_s == 0
    with pytest.raises(SettingsError, match="whole number of seconds"):
        OperatorSettings.from_environment({variable: "1m"})
