"""While a Cluster is restored, the operator runs the restore pod instead of the brokers."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from tests.harness.operator.clusters.bench import ROOT, bench
from tests.harness.operator.kubernetes.builders import blueprint_of_spec
from tests.virtual.async_plugin import run_with

from strandline_backup.restore.spool import SPOOL_BYTES
from strandline_backup.restore.tails.piece_store import SCRATCH_BYTES
from strandline_cluster.bucket.restore_status import (
    ANNOTATION_NEEDS_AUTHORIZATION,
    ANNOTATION_RESTORE,
    BootstrapSpec,
    RestorePhase,
    RestoreStatus,
)
from strandline_cluster.model import CLUSTER_STATE, ClusterState
from strandline_cluster.stores.patches import annotate_state
from strandline_cluster.validation.quantity import format_time, parse_quantity
from strandline_operator.clusters.restore import restore_pod_problems
from strandline_operator.kubernetes.restore_pod import restore_children

pytestmark = run_with(asyncio.run)


STORAGE = "ephemeral-storage"
RESTORE = ROOT.replace("demo-broker", "demo-restore")
ROLE = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/roles/demo-broker"
TIERING = {"bucket": "events", "prefix": "staging", "region": "eu", "credentialsSecret": {"name": "own"}}
REQUIRED = {"fromBucket": "Required"}
SOURCE = {"prefix": "production", "credentialsSecret": {"name": "read-only"}}


def may_create_partitions(b):
    return any(
        "partitionsets" in one["resources"] and "create" in one["verbs"]
        for one in b.api.objects[ROLE]["rules"]
    )


async def test_brokers_start_after_the_restore_and_without_its_permissions():
    async with bench(tiering=TIERING, bootstrap={"fromBucket": "Required", "source": SOURCE}) as b:
        await b.until(lambda: RESTORE in b.api.objects)
        assert ROOT not in b.api.objects
        assert may_create_partitions(b)
        template = b.api.objects[RESTORE]["spec"]["template"]
        pod = template["spec"]
        assert "strandline.io/cluster" not in template["metadata"]["labels"]
        assert pod["serviceAccountName"] == "demo-broker"
        assert [one["secret"]["secretName"] for one in pod["volumes"] if "secret" in one] == [
            "own",
            "read-only",
        ]
        assert {one["name"] for one in pod["containers"][0]["volumeMounts"]} == {
            one["name"] for one in pod["volumes"]
        }

        await annotate_state(
            b.store, "demo", ANNOTATION_RESTORE, RestoreStatus.of(RestorePhase.COMPLETED).text
        )
        await b.until(lambda: ROOT in b.api.objects)
        assert RESTORE not in b.api.objects
        assert not may_create_partitions(b)


async def test_the_restore_writes_with_the_key_of_the_new_cluster():
    tiering = {**TIERING, "encryption": {"type": "aws:kms", "keyId": "alias/new"}}
    async with bench(tiering=tiering, bootstrap={"fromBucket": "Required", "source": SOURCE}) as b:
        await b.until(lambda: RESTORE in b.api.objects)
        (container,) = b.api.objects[RESTORE]["spec"]["template"]["spec"]["containers"]
        assert {"name": "STRANDLINE_TIERING_ENCRYPTION_TYPE", "value": "aws:kms"} in container["env"]
        assert {"name": "STRANDLINE_TIERING_ENCRYPTION_KEY_ID", "value": "alias/new"} in container["env"]


async def test_volumes_without_state_stall_the_restore():
    async with bench(tiering=TIERING, bootstrap={"fromBucket": "IfPresent"}) as b:
        metadata = {"name": "data-demo-broker-0", "uid": "1", "labels": {"strandline.io/cluster": "demo"}}
        claim = {"kind": "PersistentVolumeClaim", "metadata": metadata}
        b.api.objects["/api/v1/namespaces/shop/persistentvolumeclaims/data-demo-broker-0"] = claim
        await b.until_said("Stalled", "may hold records that the bucket lacks")
        assert not {RESTORE, ROOT} & b.api.objects.keys()


async def test_no_broker_starts_open_after_the_command_restored_a_closed_cluster():
    async with bench(tiering=TIERING) as b:
        state = ClusterState("demo", cluster_id="restored").to_object()
        state["metadata"]["annotations"] = {ANNOTATION_NEEDS_AUTHORIZATION: "true"}
        await b.store.create(CLUSTER_STATE, state)
        await b.until_said("Stalled", "Add spec.authorization")
        assert not {RESTORE, ROOT} & b.api.objects.keys()
        await b.respec(authorization={"type": "simple"})
        await b.until(lambda: ROOT in b.api.objects)


async def test_a_restore_needs_a_bucket():
    async with bench(bootstrap={"fromBucket": "IfPresent"}) as b:
        await b.until_said("Stalled", "add spec.tiering")
        assert not {RESTORE, ROOT} & b.api.objects.keys()


def test_a_source_on_another_server_inherits_no_credentials():
    def source(**fields):
        return BootstrapSpec.of({"tiering": TIERING, "bootstrap": {"source": fields}}).source

    assert source() == {"bucket": "events", "region": "eu", "credentialsSecret": {"name": "own"}}
    assert source(endpointUrl="https://other") == {"bucket": "events", "endpointUrl": "https://other"}


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"requests": {"cpu": "1"}}, {"requests": {"cpu": "1", STORAGE: "9Gi"}}),
        ({"limits": {STORAGE: "100Mi"}}, {"requests": {STORAGE: "9Gi"}, "limits": {STORAGE: "9Gi"}}),
        ({"requests": {STORAGE: "20G"}}, {"requests": {STORAGE: "20G"}}),
    ],
)
def test_the_restore_pod_requests_room_for_its_temporary_files(given, expected):
    blueprint = blueprint_of_spec({"tiering": TIERING, "bootstrap": REQUIRED, "pod": {"resources": given}})
    (container,) = restore_children(blueprint, with_pod=True)[-1]["spec"]["template"]["spec"]["containers"]
    assert container["resources"] == expected
    assert parse_quantity(expected["requests"][STORAGE]) > SPOOL_BYTES


@pytest.mark.parametrize(("interval", "expected"), [("10s", "9Gi"), (0, "5Gi")])
def test_the_restore_pod_also_requests_room_for_tails(interval, expected):
    blueprint = blueprint_of_spec(
        {"tiering": TIERING, "bootstrap": REQUIRED, "brokerConfig": {"tiering.tail.interval.ms": interval}}
    )
    (container,) = restore_children(blueprint, with_pod=True)[-1]["spec"]["template"]["spec"]["containers"]
    assert container["resources"]["requests"][STORAGE] == expected
    assert (parse_quantity(expected) > SPOOL_BYTES + SCRATCH_BYTES) == bool(interval)


@pytest.mark.parametrize("bootstrap", [{}, {"fromBucket": "IfPresent"}])
def test_a_first_start_requests_no_room(bootstrap):
    pod = {"resources": {"limits": {STORAGE: "100Mi"}}}
    blueprint = blueprint_of_spec({"tiering": TIERING, "bootstrap": bootstrap, "pod": pod})
    (container,) = restore_children(blueprint, with_pod=True)[-1]["spec"]["template"]["spec"]["containers"]
    assert container["resources"] == {"requests": {STORAGE: "0"}, "limits": {STORAGE: "9Gi"}}


async def test_a_bucket_alone_runs_the_restore_pod_first():
    async with bench(tiering=TIERING) as b:
        await b.until(lambda: RESTORE in b.api.objects)
        assert ROOT not in b.api.objects
        await annotate_state(b.store, "demo", ANNOTATION_RESTORE, RestoreStatus.of(RestorePhase.SKIPPED).text)
        await b.until(lambda: ROOT in b.api.objects)


def restore_affinity(affinity):
    spec = {"tiering": TIERING, "bootstrap": {"fromBucket": "IfPresent"}, "pod": {"affinity": affinity}}
    *_, stateful_set = restore_children(blueprint_of_spec(spec), with_pod=True)
    return stateful_set["spec"]["template"]["spec"].get("affinity")


def required_terms(*components):
    return {
        "requiredDuringSchedulingIgnoredDuringExecution": [
            {
                "topologyKey": "kubernetes.io/hostname",
                "labelSelector": {"matchLabels": {"app.kubernetes.io/component": component}},
            }
            for component in components
        ]
    }


@pytest.mark.parametrize("kind", ["podAffinity", "podAntiAffinity"])
def test_the_restore_pod_neither_repels_nor_awaits_the_brokers(kind):
    nodes = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{}]}}}
    affinity = nodes | {kind: required_terms("broker", "database")}
    assert restore_affinity(affinity) == nodes | {kind: required_terms("database")}
    assert affinity[kind] == required_terms("broker", "database")
    assert restore_affinity({kind: required_terms("broker")}) is None


@pytest.mark.parametrize("rules", ["none", {"requiredDuringSchedulingIgnoredDuringExecution": ["node"]}])
def test_a_malformed_affinity_is_left_for_the_api_server_to_reject(rules):
    assert restore_affinity({"podAntiAffinity": rules}) == {"podAntiAffinity": rules}


def test_a_restore_pod_that_no_scheduler_takes_is_reported_after_a_minute():
    pod = {
        "metadata": {"creationTimestamp": format_time(0)},
        "spec": {"schedulerName": "volcnao"},
        "status": {"phase": "Pending"},
    }
    client, no_warning = AsyncMock(get=AsyncMock(return_value=pod)), AsyncMock(return_value="")
    blueprint = blueprint_of_spec({"replicas": 1})
    assert not asyncio.run(restore_pod_problems(client, blueprint, no_warning, 59_000))
    (problem,) = asyncio.run(restore_pod_problems(client, blueprint, no_warning, 60_000))
    assert "the scheduler volcnao" in problem.message


async def test_the_status_explains_an_eviction_while_the_next_restore_pod_runs():
    eviction = "The node was low on resource: ephemeral-storage."
    event = {
        "metadata": {"name": "evicted"},
        "involvedObject": {"kind": "Pod", "name": "demo-restore-0"},
        "type": "Warning",
        "reason": "Evicted",
        "message": eviction,
        "lastTimestamp": "2999-01-01T00:00:00Z",
    }
    pod = {
        "metadata": {"name": "demo-restore-0"},
        "status": {"containerStatuses": [{"name": "broker", "state": {"running": {}}}]},
    }
    async with bench(tiering=TIERING) as b:
        b.api.objects["/api/v1/namespaces/shop/events/evicted"] = event
        b.api.objects["/api/v1/namespaces/shop/pods/demo-restore-0"] = pod
        await b.until_said("PodsNotRunning", eviction)
        assert "9Gi of ephemeral-storage in spec.pod.resources" in b.conditions()["PodsNotRunning"]
        assert "Stalled" not in b.conditions()
        (container,) = b.api.objects[RESTORE]["spec"]["template"]["spec"]["containers"]
        assert container["resources"]["requests"][STORAGE] == "9Gi"
