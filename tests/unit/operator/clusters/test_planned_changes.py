"""The Cluster's conditions and pods during rolling updates, scaling and changes of the pod template."""

import asyncio
import copy
from dataclasses import replace

import pytest
from tests.harness.operator.clusters.bench import PODS, ROOT, bench
from tests.harness.operator.clusters.pods import pod
from tests.harness.operator.kubernetes.builders import SETTINGS, blueprint_of_spec
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import LEASE, BrokerLease, BrokerPhase, ClusterState, Leaving
from strandline_cluster.reports.reasons import Effect
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.clusters import rolling
from strandline_operator.clusters.resource_problems import removals
from strandline_operator.controller.runtime import loop
from strandline_operator.kubernetes.pods import is_idle, never_ran

pytestmark = run_with(run_with_virtual_threads)


CRASHING = {"name": "extra", "ready": False, "state": {"waiting": {"reason": "CrashLoopBackOff"}}}
UNBOUND = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "unbound claims"}
RBAC = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop"
HOST_PATH = {"volumes": [{"name": "node", "hostPath": {"path": "/mnt"}}]}


@pytest.fixture(autouse=True)
def immediate_status(monkeypatch):
    monkeypatch.setattr(loop, "STATUS_INTERVAL_S", 0.0)


def broker_pod(broker_id, revision, *, sidecar=None):
    obj = pod(broker_id, conditions=[{"type": "Ready", "status": str(sidecar is None)}])
    obj["metadata"]["labels"]["controller-revision-hash"] = revision
    obj["spec"] = {"nodeName": "n1", "containers": [{"name": "broker"}]}
    obj["status"]["containerStatuses"][0]["ready"] = True
    obj["status"]["containerStatuses"] += [sidecar] if sidecar else []
    return obj


async def put(b, obj):
    await b.api.put(f"{PODS}/{obj['metadata']['name']}", obj)


async def put_pending(b, broker_id, revision, **status):
    await put(b, {**broker_pod(broker_id, revision), "status": {"conditions": [UNBOUND], **status}})


async def acquire_lease(b, broker_id, revision):
    if old := b.controller.view.leases.get(broker_id):
        await b.store.delete_if(LEASE, old.name, uid=old.uid)
    lease = BrokerLease(broker_id, revision, 5, {}, cluster="demo", state=BrokerPhase.RUNNING)
    await b.store.create(LEASE, lease.to_object())


async def start(b, broker_id, revision, **options):
    await acquire_lease(b, broker_id, revision)
    await put(b, broker_pod(broker_id, revision, **options))


async def stop(b, broker_id):
    b.controller.process_ended(broker_id, b.controller.view.leases[broker_id].incarnation)
    await b.until(lambda: broker_id not in b.controller.live())


async def set_revision(b, revision):
    await b.api.put(
        ROOT, {**b.api.objects[ROOT], "status": {"updateRevision": revision, "observedGeneration": 9}}
    )
    b.loop._wake.set()


async def start_all(b, **options):
    await b.until(lambda: ROOT in b.api.objects)
    await set_revision(b, "one")
    for broker_id in range(2):
        await start(b, broker_id, "one", **options)
    await asyncio.sleep(2)


async def evicted(b, broker_id):
    await b.until(lambda: f"{PODS}/demo-broker-{broker_id}" not in b.api.objects)


def record_readiness(b):
    seen = {"Ready" in b.conditions()}
    b.controller.view.on_change(lambda _: seen.add("Ready" in b.conditions()))
    return seen


@pytest.mark.parametrize("last", [False, True], ids=["first broker", "last broker"])
async def test_a_cluster_stays_ready_through_a_rolling_update(last):
    async with bench() as b:
        await start_all(b)
        seen = record_readiness(b)
        await set_revision(b, "two")
        if last:
            await put(b, broker_pod(1, "two"))
        await evicted(b, 0)
        await stop(b, 0)
        await put_pending(b, 0, "two")
        await asyncio.sleep(2)
        assert "1 of 2 brokers run" in b.conditions()["Ready"]
        assert "RollingUpdate" in b.conditions()
        await acquire_lease(b, 0, "two")
        await asyncio.sleep(2)  # The pod's status lags.
        await put(b, broker_pod(0, "two"))
        await asyncio.sleep(2)
        assert ("RollingUpdate" not in b.conditions()) == last
        assert seen == {True}


@pytest.mark.parametrize("cause", ["image", "timeout", "other broker"])
def test_a_restart_that_goes_wrong_ends_readiness(cause, monkeypatch):
    monkeypatch.setattr(rolling, "RESTART_ALLOWANCE_S", 5.0 if cause == "timeout" else 300.0)

    async def scenario():
        async with bench() as b:
            await start_all(b)
            await set_revision(b, "two")
            await evicted(b, 0)
            await asyncio.sleep(1)
            assert "Ready" in b.conditions()
            await stop(b, 1 if cause == "other broker" else 0)
            if cause == "image":
                failing = {"name": "broker", "state": {"waiting": {"reason": "ErrImagePull"}}}
                await put_pending(b, 0, "two", containerStatuses=[failing])
            await b.until(lambda: "Ready" not in b.conditions())

    run_with_virtual_threads(scenario())


async def test_a_cluster_stays_ready_through_a_scale_up():
    async with bench() as b:
        await start_all(b)
        seen = record_readiness(b)
        await b.respec(replicas=4)
        await put_pending(b, 2, "one")
        await asyncio.sleep(2)
        assert "2 of 4 brokers run" in b.conditions()["Ready"]
        assert "unbound claims" in b.conditions()["Ready"]
        assert seen == {True}
        await stop(b, 1)
        await b.until(lambda: "Ready" not in b.conditions())


async def test_a_rejected_template_changes_nothing_until_it_is_corrected():
    async with bench() as b:
        await start_all(b)
        before = copy.deepcopy(b.api.objects)
        await b.respec(pod=HOST_PATH, listeners=[{"name": "OTHER", "port": 9093}])
        await b.until_said("PodTemplateRejected", "volumes[node].hostPath")
        assert {"Ready", "Stalled"} <= b.conditions().keys()
        assert b.api.objects == before
        await b.respec(pod={"env": [{"name": "STRANDLINE_FLUSH", "value": "Replicated"}]})
        await b.until_said("PodFieldsIgnored", "env[STRANDLINE_FLUSH]")
        assert "Stalled" not in b.conditions()
        assert b.api.objects[ROOT] != before[ROOT]


async def test_a_new_cluster_with_a_rejected_template_gets_no_pods():
    async with bench(pod=HOST_PATH) as b:
        await b.until_said("PodTemplateRejected", "No broker starts")
        assert ROOT not in b.api.objects


async def test_failing_sidecars_stop_an_update_but_not_their_own_fix():
    async with bench() as b:
        await start_all(b, sidecar=CRASHING)
        await b.until_said("PodsNotRunning", "container extra: CrashLoopBackOff")
        await set_revision(b, "two")
        await evicted(b, 0)
        await put(b, broker_pod(0, "two", sidecar=CRASHING))
        await asyncio.sleep(3)
        assert f"{PODS}/demo-broker-1" in b.api.objects
        await put(b, broker_pod(0, "two"))
        await evicted(b, 1)


def test_a_running_sidecar_is_not_a_running_broker():
    obj = pod(state={"waiting": {"reason": "ErrImagePull"}})
    obj["status"]["containerStatuses"].append({"name": "extra", "state": {"running": {}}})
    assert never_ran(obj)
    assert is_idle(obj)


def test_a_removed_pod_on_a_dead_node_is_reported_with_the_remedy():
    obj = broker_pod(3, "one")
    obj["metadata"]["deletionTimestamp"] = deadline = "2026-01-01T00:00:00Z"
    state = ClusterState("demo", leaving={3: Leaving(1, removing=True)})

    def first(delay_ms):
        return next(removals(blueprint_of_spec(), state, [obj], now_ms=parse_time_ms(deadline) + delay_ms))

    assert not first(0).effect.is_stalled
    assert first(60_000).effect is Effect.NEEDS_ACTION
    assert "kubectl taint node n1 " in first(60_000).message


async def test_a_pod_that_a_restore_of_etcd_brings_back_is_replaced_again():
    async with bench() as b:
        await start_all(b)
        snapshot = copy.deepcopy(b.api.objects[f"{PODS}/demo-broker-0"])
        await set_revision(b, "two")
        await evicted(b, 0)
        await asyncio.sleep(2)
        await put(b, snapshot)
        await evicted(b, 0)


def test_a_former_service_account_keeps_its_role_until_its_last_broker_has_restarted():
    async def accounts_after_start(b, broker_id, account):
        started = broker_pod(broker_id, "one")
        started["spec"]["serviceAccountName"] = account
        await put(b, started)
        await asyncio.sleep(1)
        return {subject["name"] for subject in b.api.objects[f"{RBAC}/rolebindings/demo-broker"]["subjects"]}

    async def scenario():
        async with bench() as b:
            await start_all(b)
            await accounts_after_start(b, 1, "demo-broker")
            assert await accounts_after_start(b, 0, "never-bound") == {"demo-broker"}
            await b.respec(serviceAccount={"name": "cloud"})
            assert await accounts_after_start(b, 0, "cloud") == {"cloud", "demo-broker"}
            assert await accounts_after_start(b, 1, "cloud") == {"cloud"}

    run_with_virtual_threads(scenario())


def test_the_role_follows_the_running_brokers_while_their_template_is_rejected():
    async def patchable_resources(b):
        await asyncio.sleep(3)
        rules = b.api.objects[f"{RBAC}/roles/demo-broker"]["rules"]
        return {rule["resources"][0] for rule in rules if "patch" in rule["verbs"]}

    async def scenario():
        listener = {"name": "USERS", "port": 9093, "authentication": {"type": "scram-sha-512"}}
        async with bench(listeners=[listener], kafkaAdmin="All") as b:
            before = await patchable_resources(b)
            await b.respec(pod=HOST_PATH, listeners=[], kafkaAdmin="None")
            assert before - await patchable_resources(b) == {"accessrules", "topics"}
            await b.respec(pod={})
            assert before - await patchable_resources(b) == {"accessrules", "topics", "secrets"}

    run_with_virtual_threads(scenario())


async def test_other_clusters_wait_until_the_only_broker_is_ready_with_the_operators_change():
    async with bench(replicas=1) as b:
        await b.until(lambda: ROOT in b.api.objects)
        await start(b, 0, "one")
        b.loop._settings = replace(SETTINGS, resources={"requests": {"memory": "900Ti"}})
        await set_revision(b, "two")
        await evicted(b, 0)
        await put_pending(b, 0, "two")
        await asyncio.sleep(3)
        assert b.loop._rolling._turns.take("shop/next") == "shop/demo"
        await start(b, 0, "two")
        await asyncio.sleep(1)
        assert b.loop._rolling._turns.take("shop/next") == ""


def test_an_update_does_not_destroy_the_volume_of_a_deleted_claim():
    path = "/api/v1/namespaces/shop/persistentvolumeclaims/data-demo-broker-0"
    metadata = {"name": "data-demo-broker-0", "deletionTimestamp": "2026-01-01T00:00:00Z"}

    async def scenario():
        async with bench() as b:
            await start_all(b)
            await b.api.put(path, {"metadata": metadata, "spec": {"volumeName": "v0"}})
            await set_revision(b, "two")
            await asyncio.sleep(3)
            assert f"{PODS}/demo-broker-0" in b.api.objects
            await b.api.remove(path)
            await evicted(b, 0)

    run_with_virtual_threads(scenario())


async def test_an_update_waits_while_the_claims_cannot_be_read(monkeypatch):
    async with bench() as b:
        await start_all(b)
        list_objects = b.api._list

        async def deny_claims(path, query):
            if path.endswith("/persistentvolumeclaims"):
                raise ApiRejection(403, "Forbidden", "cannot list persistentvolumeclaims")
            return await list_objects(path, query)

        monkeypatch.setattr(b.api, "_list", deny_claims)
        await set_revision(b, "two")
        await asyncio.sleep(10)
        assert f"{PODS}/demo-broker-0" in b.api.objects
        monkeypatch.undo()
        await evicted(b, 0)


def test_a_rejected_expansion_does_not_hide_a_deleted_claim():
    claims = "/api/v1/namespaces/shop/persistentvolumeclaims"
    spec = {"volumeName": "v", "storageClassName": "fast", "resources": {"requests": {"storage": "1Gi"}}}
    deleted = {"name": "data-demo-broker-0", "deletionTimestamp": "2026-01-01T00:00:00Z"}

    async def scenario():
        async with bench() as b:
            await start_all(b)
            storage_class = {"metadata": {"name": "fast"}, "allowVolumeExpansion": True}
            b.api.objects["/apis/storage.k8s.io/v1/storageclasses/fast"] = storage_class
            b.api.refusals["persistentvolumeclaims"] = ApiRejection(403, "Forbidden", "exceeded quota")
            await b.api.put(f"{claims}/data-demo-broker-0", {"metadata": deleted, "spec": spec})
            too_small = {"metadata": {"name": "data-demo-broker-1"}, "spec": spec}
            await b.api.put(f"{claims}/data-demo-broker-1", too_small)
            await set_revision(b, "two")
            await asyncio.sleep(3)
            assert f"{PODS}/demo-broker-0" in b.api.objects
            await b.api.remove(f"{claims}/data-demo-broker-0")
            await evicted(b, 0)

    run_with_virtual_threads(scenario())
