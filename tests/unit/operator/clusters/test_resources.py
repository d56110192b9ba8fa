"""The loop over a Cluster's objects, against an API server in memory."""

import asyncio
from typing import cast

import pytest
from tests.harness.open_cluster import opened
from tests.harness.operator.clusters.bench import PODS, ROOT, SERVICES, Bench, bench
from tests.harness.operator.clusters.pods import no_cordons, pod
from tests.harness.operator.kubernetes.builders import SETTINGS, blueprint_of_spec
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import CLUSTER, LEASE, BrokerLease, BrokerPhase, Object, new_object
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied, KubernetesApi
from strandline_operator.clusters import resources
from strandline_operator.clusters.rolling import RollingUpdate, Turns
from strandline_operator.controller.brokers.stops import Facts
from strandline_operator.controller.runtime import loop
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import config_map

pytestmark = run_with(run_with_virtual_threads)


ZONE = "topology.kubernetes.io/zone"


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """What changes no condition, but its message, would wait fifteen seconds for its turn."""
    monkeypatch.setattr(loop, "STATUS_INTERVAL_S", 0.0)


async def test_a_cluster_gets_its_objects_and_after_that_nothing_is_written() -> None:
    async with bench() as b:
        await b.until(lambda: ROOT in b.api.objects)
        await b.until(lambda: b.controller.view.cluster and b.controller.view.cluster.status.get("bootstrap"))
        assert b.controller.view.cluster is not None
        status = b.controller.view.cluster.status
        assert status["bootstrap"] == "demo-bootstrap.shop.svc:9092"
        assert status["listeners"] == [
            {"name": "PLAIN", "type": "ClusterIP", "bootstrap": "demo-bootstrap.shop.svc:9092"}
        ]
        assert [path for path in b.api.objects if "/secrets/" in path]
        assert [n.reason for n in b.notices if n.reason == "BrokersStarted"]
        before = list(b.api.writes)
        b.loop._wake.set()
        await b.until(lambda: not b.loop._wake.is_set())
        await asyncio.sleep(0.05)
        assert b.api.writes == before


async def test_pods_remember_the_number_of_brokers_when_the_stateful_set_is_gone() -> None:
    async with bench(replicas=1) as b:
        await b.until(lambda: ROOT in b.api.objects)
        await b.api.put(f"{PODS}/demo-broker-4", pod(4))
        # No time may pass, or the controller releases the four empty brokers, and one replica is correct.
        while not b.loop.pods.pods:
            await asyncio.sleep(0)
        await b.api.remove(ROOT)
        b.loop._wake.set()
        while ROOT not in b.api.objects:
            await asyncio.sleep(0)
        assert b.api.objects[ROOT]["spec"]["replicas"] == 5


async def test_a_foreign_object_is_reported_and_left_alone() -> None:
    b = Bench()
    foreign = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "demo-bootstrap"},
        "spec": {"a": 1},
    }
    await b.store.create(CLUSTER, new_object(CLUSTER, "demo", opened({"replicas": 1})))
    await b.api.put(f"{SERVICES}/demo-bootstrap", foreign)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work()) for work in (b.controller.run, b.loop.run, b.loop.pods.run)]
        await b.until(lambda: "ResourceConflict" in b.conditions())
        assert b.conditions()["ResourceConflict"].startswith("Service demo-bootstrap exists")
        assert b.service("demo-bootstrap")["spec"] == {"a": 1}
        for task in tasks:
            task.cancel()
    await b.store.close()


async def test_a_pod_gets_its_rack_as_soon_as_it_has_a_node() -> None:
    async with bench(rack={"topologyKey": ZONE}) as b:
        node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": {ZONE: "z1"}}}
        await b.api.put("/api/v1/nodes/n1", node)
        await b.until(lambda: ROOT in b.api.objects)
        await b.api.put(f"{PODS}/demo-broker-1", pod(1))
        await b.until(lambda: b.loop.pods.pods)
        placed = pod(1)
        placed["spec"] = {"nodeName": "n1"}
        await b.api.put(f"{PODS}/demo-broker-1", placed)

        def annotation() -> str | None:
            annotations = b.api.objects[f"{PODS}/demo-broker-1"]["metadata"].get("annotations", {})
            found: str | None = annotations.get("strandline.io/placement")
            return found

        await b.until(annotation)
        assert annotation() == '{"rack":"z1"}'


async def test_an_api_server_outage_is_retried(caplog: pytest.LogCaptureFixture) -> None:
    b = Bench()
    b.api.away = True
    b.loop.pods.listed.set()  # it was there before
    await b.store.create(CLUSTER, new_object(CLUSTER, "demo", opened({"replicas": 1})))
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work()) for work in (b.controller.run, b.loop.run, b.loop.pods.run)]
        await b.until(lambda: b.controller.view.cluster)
        await asyncio.sleep(0.05)
        b.api.away = False
        await b.until(lambda: ROOT in b.api.objects)
        assert "not reconciled yet: away" in caplog.text
        assert "Traceback" not in caplog.text, "it is nothing unexpected"
        for task in tasks:
            task.cancel()
    await b.store.close()


def test_outdated_brokers_are_evicted_one_by_one_with_a_reason() -> None:
    def made(broker_id: int, revision: str, *, ready: bool = True) -> Object:
        obj = pod(broker_id, conditions=[{"type": "Ready", "status": "True" if ready else "False"}])
        obj["metadata"]["labels"]["controller-revision-hash"] = revision
        obj["spec"] = {"nodeName": "n1", "containers": [{"name": "broker", "image": "old"}]}
        return obj

    async def scenario() -> None:
        async with bench() as b:
            await b.until(lambda: ROOT in b.api.objects)
            for broker_id in range(2):
                lease = BrokerLease(broker_id, "a", 5, {}, cluster="demo", state=BrokerPhase.RUNNING)
                await b.store.create(LEASE, lease.to_object())
                await b.api.put(f"{PODS}/demo-broker-{broker_id}", made(broker_id, "one"))
            status = {"updateRevision": "two", "observedGeneration": 1}
            await b.api.put(ROOT, {**b.api.objects[ROOT], "status": status})
            b.loop._wake.set()
            await b.until(lambda: f"{PODS}/demo-broker-0" not in b.api.objects)
            await b.api.put(f"{PODS}/demo-broker-0", made(0, "two", ready=False))
            await b.until_said("RollingUpdate", "waiting for broker 0")
            assert f"{PODS}/demo-broker-1" in b.api.objects
            await b.api.put(f"{PODS}/demo-broker-0", made(0, "two"))
            await b.until(lambda: f"{PODS}/demo-broker-1" not in b.api.objects)
            await b.api.put(f"{PODS}/demo-broker-1", made(1, "two"))
            await b.until(lambda: "RollingUpdate" not in b.conditions())
            messages = [n.message for n in b.notices if n.reason == "BrokerRestarted"]
            assert [message.split(": ")[0] for message in messages] == [
                "restarting broker 0",
                "restarting broker 1",
            ]
            assert "image old becomes example.org/strandline:1.2.3" in messages[0]

    run_with_virtual_threads(scenario())


async def test_an_unprocessed_spec_is_reported_as_reconciling() -> None:
    async with bench() as b:
        await b.until(lambda: ROOT in b.api.objects)
        status = {"updateRevision": "one", "observedGeneration": 1}
        await b.api.put(ROOT, {**b.api.objects[ROOT], "status": status})
        b.loop._wake.set()
        await b.until_said("Reconciling", "0 of 2 brokers run")
        b.api.away = True
        await b.respec(config={"retention.ms": "1"})
        await b.until(
            lambda: b.controller.view.cluster and b.controller.view.cluster.status["observedGeneration"] == 2
        )
        assert b.conditions()["Reconciling"] == "applying the spec to the brokers"
        b.api.away = False
        await b.until_said("Reconciling", "0 of 2 brokers run")


async def test_a_pass_that_began_before_the_spec_changed_does_not_call_it_done() -> None:
    async with bench() as b:
        await b.until(lambda: ROOT in b.api.objects)
        before = b.controller.view.cluster
        assert before is not None
        await b.respec(flush="Replicated")
        await b.until(lambda: b.controller.view.cluster and b.controller.view.cluster.flush_replicated)
        b.loop._report_status(Blueprint(before, "shop", SETTINGS, 2), {}, ())
        assert "Applying" in [problem.reason for problem in b.controller.reports.platform.problems]


def test_a_restart_is_reported_before_the_pod_shows_it() -> None:
    def made(broker_id: int) -> Object:
        obj = pod(broker_id, conditions=[{"type": "Ready", "status": "True"}])
        obj["metadata"]["uid"] = f"u{broker_id}"
        obj["spec"] = {"containers": []}
        return obj

    async def scenario() -> None:
        api = FakeApi()
        pods = [made(0), made(1)]
        await api.put(f"{PODS}/demo-broker-0", pods[0])
        b = Bench()
        rolling = RollingUpdate(
            KubernetesClient(cast(KubernetesApi, api)),
            b.controller,
            "shop",
            "demo",
            b.notices.append,
            Turns(1),
            no_cordons,
        )
        stateful_set: Object = {
            "metadata": {"generation": 2},
            "spec": {"replicas": 2, "template": {"metadata": {}, "spec": {}}},
            "status": {"updateRevision": "two", "observedGeneration": 1},
        }
        unseen = await rolling.step(stateful_set, pods, Facts())
        assert not unseen.done
        assert [problem.reason for problem in unseen.problems] == ["Applying"]
        stateful_set["status"]["observedGeneration"] = 2
        for _ in range(2):
            progress = await rolling.step(stateful_set, pods, Facts())
            assert [problem.message.split(":")[0] for problem in progress.problems] == ["restarting broker 0"]
        assert len(b.notices) == 1
        await b.store.close()

    run_with_virtual_threads(scenario())


async def test_volumes_grow_one_by_one_claim_and_the_template_stays() -> None:
    async with bench(storage={"size": "10Gi"}) as b:
        await b.until(lambda: ROOT in b.api.objects)
        claims = "/api/v1/namespaces/shop/persistentvolumeclaims"
        labels = {"strandline.io/cluster": "demo"}
        for broker_id, storage_class in enumerate(("fast", "local")):
            await b.api.put(
                f"{claims}/data-demo-broker-{broker_id}",
                {
                    "metadata": {"name": f"data-demo-broker-{broker_id}", "labels": labels},
                    "spec": {
                        "storageClassName": storage_class,
                        "resources": {"requests": {"storage": "10Gi"}},
                    },
                },
            )
        classes = "/apis/storage.k8s.io/v1/storageclasses"
        await b.api.put(f"{classes}/fast", {"metadata": {"name": "fast"}, "allowVolumeExpansion": True})
        await b.respec(storage={"size": "15Gi"})
        await b.until(lambda: "VolumesCannotGrow" in b.conditions())
        sizes = [
            b.api.objects[f"{claims}/data-demo-broker-{i}"]["spec"]["resources"]["requests"]["storage"]
            for i in range(2)
        ]
        assert sizes == ["15Gi", "10Gi"]
        assert "data-demo-broker-1" in b.conditions()["VolumesCannotGrow"]
        (template,) = b.api.objects[ROOT]["spec"]["volumeClaimTemplates"]
        assert template["spec"]["resources"]["requests"]["storage"] == "10Gi"


TLS = [{"name": "SECURE", "port": 9093, "tls": {"secretName": "demo-tls"}}]
SECRETS = "/api/v1/namespaces/shop/secrets"


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    """Look again at once for what people or the API server are awaited for."""
    for name in ("_FAST_POLL_S", "_SLOW_POLL_S", "_MIN_REJECTION_DELAY_S"):
        monkeypatch.setattr(resources, name, 0.01)


@pytest.mark.usefixtures("hasty")
async def test_nothing_changes_for_brokers_before_their_secret_is_there() -> None:
    async with bench() as b:
        await b.until(lambda: ROOT in b.api.objects)
        before = b.api.objects[ROOT], b.broker_config()
        await b.respec(listeners=TLS)
        await b.until_said("SecretNotFound", "there is no Secret demo-tls (listener SECURE)")
        assert (b.api.objects[ROOT], b.broker_config()) == before
        assert f"{SECRETS}/demo-tls" not in b.api.objects, "asking makes none"
        await b.api.put(f"{SECRETS}/demo-tls", {"metadata": {"name": "demo-tls"}})
        await b.until(lambda: b.api.objects[ROOT] != before[0])
        await b.until(lambda: "SecretNotFound" not in b.conditions())


async def test_where_clients_log_in_there_is_a_secret_for_their_credentials() -> None:
    path = f"{SECRETS}/demo-scram-credentials"
    async with bench() as b:
        await b.until(lambda: ROOT in b.api.objects)
        assert path not in b.api.objects
        ca = {"type": "tls", "clientCa": {"secretName": "partners"}}
        partners = {"name": "B", "port": 9094, "tls": {"secretName": "tls"}, "authentication": ca}
        login = {"name": "A", "port": 9093, "authentication": {"type": "scram-sha-512"}}
        await b.api.put(f"{SECRETS}/tls", {"metadata": {"name": "tls"}})
        await b.respec(listeners=[login, partners])
        await b.until(lambda: path in b.api.objects)
        secret = b.api.objects[path]
        assert "ownerReferences" not in secret["metadata"], "users outlive a Cluster that went by accident"
        assert list(secret["data"]) == ["salt-secret"]
        await b.until_said("SecretNotFound", "there is no Secret partners (listener B)")
        await b.api.remove(path)
        await asyncio.sleep(11)
        assert path in b.api.objects


@pytest.mark.usefixtures("hasty")
async def test_a_new_cluster_waits_for_its_secret_too() -> None:
    async with bench(listeners=TLS) as b:
        await b.until_said("SecretNotFound", "no broker starts until then")
        assert ROOT not in b.api.objects
        await b.respec(listeners=[{"name": "PLAIN", "port": 9092}])
        await b.until(lambda: ROOT in b.api.objects)


@pytest.mark.usefixtures("hasty")
async def test_a_rejected_object_is_reported_and_the_rest_is_applied() -> None:
    b = Bench()
    quota = 'services "demo-bootstrap" is forbidden: exceeded quota: few'
    b.api.refusals = {"/services/": Denied(403, quota)}
    await b.store.create(CLUSTER, new_object(CLUSTER, "demo", opened({"replicas": 1})))
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work()) for work in (b.controller.run, b.loop.run, b.loop.pods.run)]
        await b.until_said("RequestRefused", "exceeded quota: few; raise the ResourceQuota")
        assert ROOT in b.api.objects
        b.api.refusals = {}
        await b.until(lambda: f"{SERVICES}/demo-bootstrap" in b.api.objects)
        await b.until(lambda: "RequestRefused" not in b.conditions())
        b.api.refusals = {"statefulsets": ApiRejection(422, "Invalid", "spec.template: Duplicate value")}
        await b.respec(flush="Replicated")
        await b.until_said(
            "RequestRefused", "StatefulSet demo-broker: spec.template: Duplicate value; correct"
        )
        for task in tasks:
            task.cancel()
    await b.store.close()


@pytest.mark.parametrize("kind", ["Role", "RoleBinding"])
def test_no_broker_is_restarted_while_its_permissions_are_rejected(kind: str) -> None:
    path = f"/apis/rbac.authorization.k8s.io/v1/namespaces/shop/{kind.lower()}s/demo-broker"

    async def scenario() -> None:
        async with bench() as b:
            failures: list[bool] = []
            b.loop._on_pass = lambda _, failed: failures.append(failed)
            await b.until(lambda: ROOT in b.api.objects)
            template = b.api.objects[ROOT]["spec"]["template"]
            b.api.refusals = {path: Denied(403, "attempting to grant RBAC permissions not currently held")}
            await b.api.remove(path)
            await b.respec(flush="Replicated")
            # The pods are outdated for another reason as well, such as `kubectl rollout restart`.
            status = {"updateRevision": "two", "observedGeneration": 9}
            await b.api.put(ROOT, {**b.api.objects[ROOT], "status": status})
            await b.api.put(f"{PODS}/demo-broker-0", pod(0) | {"spec": {}})
            await b.until_said("RollingUpdate", f"not restarted until {kind} demo-broker can be applied")
            await asyncio.sleep(60)
            assert f"{PODS}/demo-broker-0" in b.api.objects
            assert b.api.objects[ROOT]["spec"]["template"] == template
            assert failures[-1]
            b.api.refusals = {}
            await b.until(lambda: f"{PODS}/demo-broker-0" not in b.api.objects)
            assert b.api.objects[ROOT]["spec"]["template"] != template
            await b.until(lambda: not failures[-1])

    run_with_virtual_threads(scenario())


CONFIG_NAME = config_map(blueprint_of_spec(opened({})))["metadata"]["name"]


@pytest.mark.parametrize("path", ["serviceaccounts/demo-broker", f"configmaps/{CONFIG_NAME}"])
async def test_no_pod_is_created_with_a_foreign_object(path: str) -> None:
    b = Bench()
    await b.store.create(CLUSTER, new_object(CLUSTER, "demo", opened({"replicas": 1})))
    foreign = {"metadata": {"name": path.rpartition("/")[2]}}
    await b.api.put(f"/api/v1/namespaces/shop/{path}", foreign)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work()) for work in (b.controller.run, b.loop.run, b.loop.pods.run)]
        await b.until(lambda: "ResourceConflict" in b.conditions())
        assert ROOT not in b.api.objects
        for task in tasks:
            task.cancel()
    await b.store.close()


@pytest.mark.usefixtures("hasty")
def test_events_say_why_there_is_no_pod_and_why_one_does_not_start() -> None:
    def event(kind: str, name: str, message: str) -> Object:
        return {
            "metadata": {"name": f"{name}.{len(message)}"},
            "involvedObject": {"kind": kind, "name": name},
            "type": "Warning",
            "message": message,
            "lastTimestamp": "2026-01-01T00:00:09Z",
        }

    async def scenario() -> None:
        async with bench(replicas=1) as b:
            await b.until(lambda: ROOT in b.api.objects)
            refused = event("StatefulSet", "demo-broker", "create Pod demo-broker-0 in ... exceeded quota")
            await b.api.put("/api/v1/namespaces/shop/events/a", refused)
            await b.until_said("PodsNotRunning", "pod demo-broker-0 is not running: create Pod")
            waiting = pod(0, state={"waiting": {"reason": "ContainerCreating"}})
            waiting["metadata"]["creationTimestamp"] = "2026-01-01T00:00:08Z"
            await b.api.put(f"{PODS}/demo-broker-0", waiting)
            mount = event("Pod", "demo-broker-0", "references non-existent secret key: tls.key")
            await b.api.put("/api/v1/namespaces/shop/events/b", mount)
            await b.until_said("PodsNotRunning", "non-existent secret key: tls.key")

    run_with_virtual_threads(scenario())


def test_a_paused_cluster_is_left_as_it_is() -> None:
    async def scenario() -> None:
        async with bench() as b:
            await b.until(lambda: ROOT in b.api.objects)
            await annotate(b, "true")
            await b.until(lambda: "Paused" in b.conditions())
            before = b.api.objects[ROOT]
            await b.respec(flush="Replicated")
            await b.until(
                lambda: b.controller.view.cluster and b.controller.view.cluster.meta.generation == 2
            )
            await asyncio.sleep(0.05)
            assert b.api.objects[ROOT] == before
            await annotate(b, "false")
            await b.until(lambda: b.api.objects[ROOT] != before)
            await b.until(lambda: "Paused" not in b.conditions())

    async def annotate(b: Bench, text: str) -> None:
        old = await b.store.get(CLUSTER, "demo")
        value = {"strandline.io/paused": text}
        operations = [{"op": "add", "path": "/metadata/annotations", "value": value}]
        await b.store.patch_if(CLUSTER, "demo", uid=old["metadata"]["uid"], tests=[], operations=operations)

    run_with_virtual_threads(scenario())


def test_clusters_follow_the_operator_a_few_at_a_time() -> None:
    turns = Turns(1)
    assert turns.take("shop/a") == ""
    assert turns.take("shop/a") == ""
    assert turns.take("shop/b") == "shop/a"
    turns.release("shop/a")
    assert turns.take("shop/b") == ""


@pytest.mark.parametrize("old_class", ["fsat", None])
async def test_a_pending_claim_with_an_outdated_storage_class_is_recreated(old_class: str | None) -> None:
    async with bench(storage={"size": "10Gi", "className": "fast"}) as b:
        claims = "/api/v1/namespaces/shop/persistentvolumeclaims"
        labels = {"strandline.io/cluster": "demo"}
        spec = {"storageClassName": old_class, "resources": {"requests": {"storage": "1Gi"}}}
        bound = {**spec, "volumeName": "v1"}
        for broker_id, one, phase in ((0, spec, "Pending"), (1, bound, "Bound")):
            name = f"data-demo-broker-{broker_id}"
            obj = {"metadata": {"name": name, "labels": labels}, "spec": one, "status": {"phase": phase}}
            await b.api.put(f"{claims}/{name}", obj)
        b.loop._wake.set()
        await b.until(lambda: f"{claims}/data-demo-broker-0" not in b.api.objects)
        assert f"{claims}/data-demo-broker-1" in b.api.objects, "it may hold records"


@pytest.mark.usefixtures("hasty")
async def test_nothing_is_tried_again_in_a_namespace_that_is_being_deleted() -> None:
    async with bench() as b:
        await b.until(lambda: ROOT in b.api.objects)
        gone = "unable to create new content in namespace shop because it is being terminated"
        b.api.refusals = {"/secrets": Denied(403, gone)}
        for path in [path for path in b.api.objects if "/secrets/" in path]:
            await b.api.remove(path)
        b.loop._wake.set()
        await b.until_said("RequestRefused", "the namespace is being deleted")
        b.api.refusals = {}
        for broker_id in range(2):
            await b.api.put(f"{PODS}/demo-broker-{broker_id}", pod(broker_id))
        await asyncio.sleep(0.05)
        assert not [path for path in b.api.objects if "/secrets/" in path]


def test_the_autoscaler_may_evict_brokers_without_a_change_of_their_template() -> None:
    key = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"

    async def scenario() -> None:
        async with bench() as b:
            await b.until(lambda: ROOT in b.api.objects)
            scheduled = {"spec": {"nodeName": "node"}}
            own = pod(0) | scheduled
            own["metadata"]["annotations"] = {key: "tmp,cache"}
            await b.api.put(f"{PODS}/demo-broker-0", own)
            await b.api.put(f"{PODS}/demo-broker-1", pod(1) | scheduled)
            await b.until(lambda: b.api.objects[f"{PODS}/demo-broker-1"]["metadata"].get("annotations"))
            found = [b.api.objects[f"{PODS}/demo-broker-{i}"]["metadata"]["annotations"][key] for i in (0, 1)]
            assert found == ["tmp,cache", "tmp"]
            template = b.api.objects[ROOT]["spec"]["template"]
            assert key not in template["metadata"]["annotations"]
            assert [one["name"] for one in template["spec"]["volumes"] if "emptyDir" in one] == ["tmp"]

    run_with_virtual_threads(scenario())
