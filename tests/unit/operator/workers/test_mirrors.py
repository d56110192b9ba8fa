"""The operator runs a Mirror's copier, and its conditions stay true."""

import asyncio
import random

import pytest
from tests.harness.operator.kubernetes.builders import SETTINGS, cluster_of, named
from tests.harness.operator.worker_stage import CORE, RUNNING, staging

from strandline_cluster.model import API_VERSION, CLUSTER, LABEL_CLUSTER, MIRROR, Resource, new_object
from strandline_cluster.stores.kubernetes_api import Denied
from strandline_operator.controller.runtime.work_queue import Key
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.kubernetes.worker_pod import worker_children
from strandline_operator.workers.mirrors import Mirrors

SPEC = {"clusterRef": {"name": "demo"}, "source": {"secretName": "old"}, "topics": [{"prefix": "shop."}]}
DEPLOYMENT = "/apis/apps/v1/namespaces/shop/deployments/move-mirror"
staged = staging(Mirrors, SPEC, {"phase": "Following", "topicCount": 2, "lag": 7, "lagSeconds": 1})


@staged
async def test_the_pod_is_created_once_the_cluster_and_the_secret_exist(stage):
    assert await stage.ready() == ("False", "ClusterNotFound")
    await stage.add_cluster()
    assert await stage.ready() == ("False", "SecretNotFound")
    assert DEPLOYMENT not in stage.api.objects
    await stage.add_secret()
    await stage.ready()
    assert (stage.status["phase"], DEPLOYMENT in stage.api.objects) == ("Pending", True)
    writes, version = list(stage.api.writes), (await stage.store.list(MIRROR))[1]
    await stage.ready()
    assert (stage.api.writes, (await stage.store.list(MIRROR))[1]) == (writes, version)


@staged
async def test_a_running_mirror_outlives_the_secret_of_its_source(stage):
    await stage.start()
    await stage.api.remove(f"{CORE}/secrets/old")
    assert await stage.ready() == ("True", "Ready")


@staged
async def test_a_cluster_with_passwords_needs_a_target(stage):
    await stage.add_cluster(
        listeners=[{"name": "A", "port": 9092, "authentication": {"type": "scram-sha-512"}}]
    )
    assert await stage.ready() == ("False", "NoListener")


@staged
async def test_the_pod_never_gets_a_service_account_of_another_owner(stage):
    await stage.add_cluster()
    await stage.add_secret()
    await stage.api.put(f"{CORE}/serviceaccounts/move-mirror", {"metadata": {"name": "move-mirror"}})
    assert await stage.ready() == ("False", "ResourceConflict")
    assert len(stage.api.objects) == 2


@staged
async def test_a_missing_permission_is_reported(stage):
    await stage.add_cluster()
    await stage.add_secret()
    stage.api.refusals["deployments"] = Denied(403, "deployments.apps is forbidden")
    assert await stage.ready() == ("False", "RequestRefused")
    assert "helm upgrade" in stage.conditions["Stalled"]["message"]


@staged
async def test_a_stale_report_makes_the_lag_unknown_even_after_an_operator_restart(stage):
    await stage.start()
    assert (stage.status["lag"], stage.metric("mirror_lag_offsets"), stage.metric("mirror_lag_seconds")) == (
        7,
        7,
        1,
    )
    stage.now_s += 61
    for _ in range(2):
        assert await stage.ready() == ("Unknown", "CopierNotReporting")
        assert (stage.status["phase"], stage.status.get("lag"), stage.status["copier"]["lag"]) == (
            "Unknown",
            None,
            7,
        )
        assert stage.metric("mirror_lag_offsets") is None
        stage.restart_operator()
    await stage.ready()
    await stage.report(observedAt="2001-01-01T00:00:00Z")
    assert await stage.ready() == ("True", "Ready"), "the clock of the copier's node does not matter"


@staged
async def test_a_pod_that_never_reports_is_noticed(stage):
    await stage.add_cluster()
    await stage.add_secret()
    await stage.set_pod(RUNNING)
    await stage.ready()
    stage.now_s += 61
    assert await stage.ready() == ("Unknown", "CopierNotReporting")


@staged
async def test_a_crashed_pod_invalidates_a_recent_report(stage):
    await stage.start()
    await stage.set_pod(
        {"containerStatuses": [{"name": "copier", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}
    )
    assert await stage.ready() == ("False", "PodsNotRunning")
    assert "CrashLoopBackOff" in stage.conditions["Ready"]["message"]
    assert "lag" not in stage.status


@staged
async def test_the_copier_stops_while_its_cluster_is_suspended(stage):
    await stage.start()
    await stage.patch(CLUSTER, "demo", "/spec/suspended", True)
    assert await stage.ready() == ("False", "Suspended")
    assert (stage.api.objects[DEPLOYMENT]["spec"]["replicas"], stage.status.get("lag")) == (0, None)
    assert [stage.conditions[kind]["status"] for kind in ("Stalled", "Reconciling")] == ["False", "False"]
    await stage.patch(CLUSTER, "demo", "/spec/suspended", False)
    await stage.ready()
    assert stage.api.objects[DEPLOYMENT]["spec"]["replicas"] == 1


@staged
async def test_the_copier_follows_the_brokers_of_a_paused_cluster(stage):
    """A paused Cluster is neither suspended nor woken."""
    await stage.start()
    await stage.patch(CLUSTER, "demo", "/metadata/annotations", {"strandline.io/paused": "true"})
    await stage.patch(CLUSTER, "demo", "/spec/suspended", True)
    assert await stage.ready() == ("True", "Ready")
    assert stage.api.objects[DEPLOYMENT]["spec"]["replicas"] == 1
    await stage.patch(CLUSTER, "demo", "/spec/suspended", False)
    await stage.patch(CLUSTER, "demo", "/status/conditions", [{"type": "Suspended", "status": "True"}])
    assert await stage.ready() == ("False", "Suspended")
    assert stage.api.objects[DEPLOYMENT]["spec"]["replicas"] == 0


@staged
async def test_a_changed_spec_is_not_ready_until_the_copier_reports_it(stage):
    await stage.start()
    deployment = stage.api.objects[DEPLOYMENT]
    await stage.patch(MIRROR, "move", "/spec/promote", [{"prefix": "shop."}])
    assert await stage.ready() == ("False", "Applying")
    assert stage.api.objects[DEPLOYMENT] == deployment, "a promotion restarts no pod"


@staged
async def test_findings_become_conditions_and_metrics_until_the_mirror_is_deleted(stage):
    await stage.start()
    await stage.report(findings=[{"reason": "ForcedPromotion", "message": "lag 7", "severity": "Note"}])
    assert await stage.ready() == ("True", "ForcedPromotion")
    await stage.report(findings=[{"reason": "Diverged", "message": "copy it again", "severity": "Stalled"}])
    assert await stage.ready() == ("False", "Diverged")
    labels = {
        "kind": MIRROR,
        "object_namespace": "shop",
        "type": "Stalled",
        "status": "True",
        "reason": "Diverged",
    }
    assert stage.metric("condition", **labels) == 1
    await stage.store.delete_if(
        MIRROR, "move", uid=(await stage.store.get(MIRROR, "move"))["metadata"]["uid"]
    )
    await stage.controller.reconcile(Key(MIRROR, "shop", "move"))
    assert stage.metric("condition", **labels) is None


@staged
async def test_the_watch_waits_for_the_crd(stage):
    stage.api.unserved.add(API_VERSION)
    tasks = [asyncio.create_task(stage.controller.watch()), asyncio.create_task(stage.controller.run())]
    await asyncio.sleep(300)
    stage.api.unserved.clear()
    await stage.api.put(
        f"/apis/{API_VERSION}/mirrors/move", {"metadata": {"name": "move", "namespace": "shop"}}
    )
    await asyncio.sleep(30)
    assert not any(task.done() for task in tasks)
    assert (await stage.store.get(MIRROR, "move"))["status"]["phase"] == "Pending"
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


def children_of(settings=SETTINGS):
    spec = {
        "tiering": {"bucket": "records", "credentialsSecret": {"name": "bucket-keys"}},
        "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "bucket-role"}},
        "pod": {"env": [{"name": "BUCKET_TOKEN", "value": "1"}]},
    }
    cluster = cluster_of(spec)
    cluster.status["clusterId"] = "id"
    mirror = Resource.from_object(
        new_object(MIRROR, "move", SPEC | {"target": {"secretName": "new"}}, uid="u")
    )
    pod = Mirrors(None, None, settings, random.Random(1)).pod(mirror, cluster, "shop")
    return worker_children(pod, mirror.meta, "shop", settings, is_stopped=False)


def test_the_pod_has_only_its_two_secrets_and_its_own_mirror():
    children = children_of()
    assert "bucket" not in str(children).lower()
    assert not any(LABEL_CLUSTER in child["metadata"]["labels"] for child in children)
    pod = named(children, "Deployment", "move-mirror")["spec"]["template"]["spec"]
    assert [volume["secret"]["secretName"] for volume in pod["volumes"][1:]] == ["old", "new"]
    rules = named(children, "Role", "move-mirror")["rules"]
    assert [(rule["resources"], rule["verbs"], rule["resourceNames"]) for rule in rules] == [
        (["mirrors"], ["get"], ["move"]),
        (["mirrors/status"], ["patch"], ["move"]),
    ]


@pytest.mark.parametrize("openshift", [False, True])
def test_openshift_assigns_the_ids(openshift):
    children = children_of(OperatorSettings(platform_assigns_ids=openshift))
    context = named(children, "Deployment", "move-mirror")["spec"]["template"]["spec"]["securityContext"]
    assert context["runAsNonRoot"]
    assert context.keys().isdisjoint({"runAsUser", "runAsGroup", "fsGroup"}) == openshift
