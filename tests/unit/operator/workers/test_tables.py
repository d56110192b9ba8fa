"""The operator runs a Table's writer only where that is safe, and the Table's conditions stay true."""

import asyncio
import random
from dataclasses import replace

import pytest
from tests.harness.operator.kubernetes.builders import SETTINGS, cluster_of, named
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.harness.operator.worker_stage import CORE, staging
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.bucket.restore_status import (
    ANNOTATION_RESTORE,
    ANNOTATION_TEMPORARY,
    RestorePhase,
    RestoreStatus,
)
from strandline_cluster.model import (
    API_VERSION,
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    MIRROR,
    TABLE,
    ClusterState,
    Resource,
    cluster_state_name,
    new_object,
)
from strandline_cluster.stores.kubernetes_api import Denied, NotServed
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.kubernetes.worker_pod import COPIED_FROM_VARIABLE, worker_children
from strandline_operator.workers.mirrors import Mirrors
from strandline_operator.workers.tables import Tables, writer_image

SPEC = {
    "clusterRef": {"name": "demo"},
    "topic": "orders",
    "table": "shop.orders",
    "catalog": {"secretName": "old"},
}
DEPLOYMENT = "/apis/apps/v1/namespaces/shop/deployments/move-table"
PROGRESS = {
    "lag": 7,
    "rows": 100,
    "errorRows": 2,
    "lastCommitTime": "1970-01-01T00:01:00Z",
    "partialRows": 2,
    "failedRows": 0,
    "lastErrorTime": "1970-01-01T00:00:30Z",
    "lastErrorCause": "a new field",
}
METRICS = ("lag_offsets", "rows", "error_rows", "last_commit_timestamp_seconds")
TIERING = {"bucket": "records", "prefix": "demo", "credentialsSecret": {"name": "bucket-keys"}}
ROLE = "eks.amazonaws.com/role-arn"
staged = staging(Tables, SPEC, {"phase": "Writing", **PROGRESS})


def replicas(stage):
    return stage.api.objects[DEPLOYMENT]["spec"]["replicas"]


def assert_progress_is_unknown(stage):
    assert PROGRESS.keys().isdisjoint(stage.status)
    assert [stage.metric(f"table_{name}") for name in METRICS] == [None] * 4


@staged
async def test_the_status_and_the_metrics_repeat_only_a_current_report(stage):
    await stage.start()
    assert PROGRESS.items() <= stage.status.items()
    assert stage.conditions["Ready"]["message"] == "100 rows committed, 2 with errors"
    assert [stage.metric(f"table_{name}") for name in METRICS] == [7, 100, 2, 60]
    assert (stage.metric("table_partial_rows"), stage.metric("table_failed_rows")) == (2, 0)
    assert stage.metric("table_last_error_timestamp_seconds", cause="a new field") == 30
    stage.now_s += 61
    assert await stage.ready() == ("Unknown", "WriterNotReporting")
    assert "deployment/move-table" in stage.conditions["Ready"]["message"]
    assert_progress_is_unknown(stage)
    labels = {
        "object_namespace": "shop",
        "type": "Ready",
        "status": "Unknown",
        "reason": "WriterNotReporting",
    }
    assert stage.metric("condition", kind=TABLE, **labels) == 1


@staged
async def test_a_pod_that_crashes_or_is_missing_invalidates_a_recent_report(stage):
    await stage.start()
    for reason in ("CrashLoopBackOff", "ImagePullBackOff"):
        await stage.set_pod(
            {"containerStatuses": [{"name": "writer", "state": {"waiting": {"reason": reason}}}]}
        )
        assert await stage.ready() == ("False", "PodsNotRunning")
        assert reason in stage.conditions["Ready"]["message"]
    await stage.api.remove(f"{CORE}/pods/pod")
    assert await stage.ready() == ("False", "PodsNotRunning")
    assert_progress_is_unknown(stage)


@staged
async def test_the_writer_stops_while_its_cluster_is_suspended(stage):
    await stage.start()
    await stage.patch(CLUSTER, "demo", "/spec/suspended", True)
    assert (await stage.ready(), replicas(stage)) == (("False", "Suspended"), 0)
    assert_progress_is_unknown(stage)
    await stage.patch(CLUSTER, "demo", "/spec/suspended", False)
    assert (await stage.ready(), replicas(stage)) == (("True", "Ready"), 1)


@staged
async def test_no_writer_runs_during_a_restore_or_for_a_temporary_cluster(stage):
    await stage.start()
    await stage.store.create(CLUSTER_STATE, ClusterState("demo").to_object())

    async def restore(phase, **more):
        annotations = {ANNOTATION_RESTORE: RestoreStatus.of(phase).text, **more}
        await stage.patch(CLUSTER_STATE, cluster_state_name("demo"), "/metadata/annotations", annotations)
        return await stage.ready(), replicas(stage)

    assert await restore(RestorePhase.RESTORING) == (("False", "Restoring"), 0)
    assert_progress_is_unknown(stage)
    temporary = {ANNOTATION_TEMPORARY: "true"}
    assert await restore(RestorePhase.COMPLETED, **temporary) == (("False", "TemporaryCluster"), 0)
    assert_progress_is_unknown(stage)
    assert await restore(RestorePhase.COMPLETED) == (("True", "Ready"), 1)


@staged
async def test_the_writer_of_a_copy_starts_only_with_the_id_of_the_source(stage):
    def variables():
        return stage.api.objects[DEPLOYMENT]["spec"]["template"]["spec"]["containers"][0].get("env")

    await stage.start()
    restore = RestoreStatus.of(RestorePhase.COMPLETED, sourceClusterId="production")
    state = ClusterState("demo").to_object()
    state["metadata"]["annotations"] = {ANNOTATION_RESTORE: restore.text}
    await stage.store.create(CLUSTER_STATE, state)
    await stage.patch(CLUSTER, "demo", "/spec/bootstrap", {"source": {"bucket": "records"}})
    assert (await stage.ready(), replicas(stage)) == (("False", "Restoring"), 0)
    await stage.patch(CLUSTER, "demo", "/status/restore", restore.fields)
    assert (await stage.ready(), replicas(stage)) == (("True", "Ready"), 1)
    assert variables() == [{"name": COPIED_FROM_VARIABLE, "value": "production"}]
    await stage.patch(CLUSTER, "demo", "/spec/bootstrap", {})
    assert (await stage.ready(), variables()) == (("True", "Ready"), None), (
        "the Cluster has replaced its source"
    )


@staged
async def test_the_pod_follows_its_cloud_identity(stage):
    await stage.start()
    templates = []
    for wanted in ({ROLE: "a"}, {ROLE: "b"}, {"azure.workload.identity/client-id": "c"}):
        await stage.patch(TABLE, "move", "/spec/serviceAccount", {"annotations": wanted})
        await stage.ready()
        applied = stage.api.objects[f"{CORE}/serviceaccounts/move-table"]["metadata"]["annotations"]
        assert wanted.items() <= applied.items()
        templates.append(str(stage.api.objects[DEPLOYMENT]["spec"]["template"]))
    assert len(set(templates)) == 3, "each change replaces the pod"
    assert ["azure.workload.identity/use" in template for template in templates] == [False, False, True]


@staged
async def test_an_unusable_spec_gets_no_pod(stage):
    await stage.add_cluster(tiering=TIERING, serviceAccount={"annotations": {ROLE: "brokers"}})
    await stage.add_secret()
    for change, message in (
        ({"catalog": None}, "spec.catalog is missing"),
        ({"source": {"secretName": "bucket-keys"}}, "spec.source names the Secret of the Cluster's bucket"),
        ({"values": {"format": "json", "columns": [{"name": "a", "type": "text"}]}}, "columns[0].type"),
        ({"serviceAccount": {"annotations": {ROLE: "brokers"}}}, "an identity of its own"),
        ({"commitInterval": "2h"}, "from 1s to 1h"),
    ):
        await stage.patch(TABLE, "move", "/spec", SPEC | change)
        assert await stage.ready() == ("False", "InvalidConfig")
        assert message in stage.conditions["Stalled"]["message"]
    await stage.patch(TABLE, "move", "/spec", SPEC)
    stage.restart_operator(replace(SETTINGS, image="strandline@sha256:0"))
    assert await stage.ready() == ("False", "InvalidConfig")
    assert "tables.image" in stage.conditions["Stalled"]["message"]
    assert DEPLOYMENT not in stage.api.objects


@staged
async def test_a_cluster_with_passwords_needs_a_source_and_its_secret(stage):
    await stage.add_cluster(
        listeners=[{"name": "A", "port": 9092, "authentication": {"type": "scram-sha-512"}}]
    )
    await stage.add_secret()
    assert await stage.ready() == ("False", "NoListener")
    await stage.patch(TABLE, "move", "/spec/source", {"secretName": "reader"})
    assert await stage.ready() == ("False", "SecretNotFound")
    assert "reader (spec.source)" in stage.conditions["Ready"]["message"]


class ApiWithoutTables(FakeApi):
    """Raises `error` for every request for Tables, as long as it is set."""

    error = None

    async def request(self, method, path, **options):
        if self.error is not None and "/tables" in path:
            raise self.error
        return await super().request(method, path, **options)


@pytest.mark.parametrize("error", [NotServed("404 page not found"), Denied(403, "tables is forbidden")])
@run_with(run_with_virtual_threads)
async def test_other_kinds_work_without_the_crd_or_the_permission_and_tables_work_once_both_exist(
    error, caplog
):
    api, store = ApiWithoutTables(), SqliteStore(":memory:")
    api.error = error
    for kind, plural in ((MIRROR, "mirrors"), (TABLE, "tables")):
        await store.create(kind, new_object(kind, "move", SPEC))
        await api.put(
            f"/apis/{API_VERSION}/{plural}/move", {"metadata": {"name": "move", "namespace": "shop"}}
        )
    tasks = []
    for controller_class in (Mirrors, Tables):
        controller = controller_class(KubernetesClient(api), lambda _: store, SETTINGS, random.Random(1))
        tasks += [asyncio.create_task(controller.watch()), asyncio.create_task(controller.run())]
    await asyncio.sleep(300)
    assert (await store.get(MIRROR, "move"))["status"]["phase"] == "Pending"
    assert not (await store.get(TABLE, "move")).get("status")
    assert caplog.text.count("cannot watch Tables") == 1
    api.error = None
    await asyncio.sleep(15)
    assert (await store.get(TABLE, "move"))["status"]["phase"] == "Pending"
    for task in tasks:
        assert task.cancel(), "no task has ended"
    await asyncio.wait(tasks)
    await store.close()


def test_the_pod_has_only_its_own_secrets_and_its_own_table():
    cluster = cluster_of(
        {
            "tiering": TIERING,
            "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "bucket-role"}},
            "pod": {"env": [{"name": "BUCKET_TOKEN", "value": "1"}]},
        }
    )
    registry = {"schemaRegistry": {"url": "http://registry", "secretName": "schemas"}}
    spec = SPEC | {"source": {"secretName": "reader"}, "values": registry}
    table = Resource.from_object(new_object(TABLE, "move", spec, uid="u"))
    wanted = Tables(None, None, SETTINGS, random.Random(1)).pod(table, cluster, "shop")
    children = worker_children(wanted, table.meta, "shop", SETTINGS, is_stopped=False)
    assert "bucket" not in str(children).lower()
    assert not any(LABEL_CLUSTER in child["metadata"]["labels"] for child in children)
    template = named(children, "Deployment", "move-table")["spec"]["template"]
    assert template["metadata"]["labels"]["strandline.io/reads-from"] == "demo"
    assert {volume["name"]: volume["secret"]["secretName"] for volume in template["spec"]["volumes"][1:]} == {
        "source": "reader",
        "catalog": "old",
        "schemaregistry": "schemas",
    }
    (container,) = template["spec"]["containers"]
    assert container["image"] == f"{SETTINGS.image}-iceberg"
    command = "strandline table serve --name=move --uid=u --reserved-location=s3://records/demo"
    assert container["command"] == command.split()
    rules = named(children, "Role", "move-table")["rules"]
    assert [(rule["resources"], rule["verbs"], rule["resourceNames"]) for rule in rules] == [
        (["tables"], ["get"], ["move"]),
        (["tables/status"], ["patch"], ["move"]),
    ]


@pytest.mark.parametrize(
    ("image", "table_image", "expected"),
    [
        ("registry:5000/strandline:1.2.3", "", "registry:5000/strandline:1.2.3-iceberg"),
        ("registry:5000/strandline", "", "registry:5000/strandline:latest-iceberg"),
        ("strandline:1.2.3@sha256:0", "", None),
        ("strandline@sha256:0", "writer@sha256:1", "writer@sha256:1"),
    ],
)
def test_the_image_follows_that_of_the_operator(image, table_image, expected):
    environment = {"STRANDLINE_OPERATOR_IMAGE": image, "STRANDLINE_OPERATOR_TABLE_IMAGE": table_image}
    assert writer_image(OperatorSettings.from_environment(environment)) == expected
