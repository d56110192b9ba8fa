"""The operator's check of its CRDs, with the schemas that a real API server publishes."""

import asyncio
import subprocess
from functools import partial
from pathlib import Path

import pytest
from tests.real.servers.kubernetes_api import CRDS, install_definitions, open_api, post
from tests.real.waiting import HANG_TIMEOUT_S
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import API_VERSION, CLUSTER, USER, Cluster, new_object
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import Invalid
from strandline_operator.controller.status.crd_gaps import CrdGaps
from strandline_operator.controller.status.crd_problems import first_start_obstacle
from strandline_operator.controller.world import World
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.process.crd_check import CrdCheck

pytestmark = [pytest.mark.kubernetes, run_with(asyncio.run)]

PREVIOUS_COMMIT = "0d5488c8"


@pytest.fixture
def previous_crds(tmp_path: Path) -> list[Path]:
    command = ["git", "archive", PREVIOUS_COMMIT, "crds"]
    archive = subprocess.run(command, cwd=CRDS.parent, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks the commit {PREVIOUS_COMMIT}")
    subprocess.run(["tar", "-x", "-C", str(tmp_path)], input=archive.stdout, check=True)
    return sorted((tmp_path / "crds").glob("*.yaml"))


async def until_described(check: CrdCheck, text: str) -> None:
    """Check until the gaps contain `text`, or until there are none. Schemas are published with a delay."""
    async with asyncio.timeout(HANG_TIMEOUT_S):
        await check.check()
        while text not in check.gaps.describe() or (not text and check.gaps != CrdGaps()):
            await asyncio.sleep(0.2)
            await check.check()


async def test_the_fields_that_earlier_crds_lack_are_named_and_stop_nothing(
    kubeconfig: str, previous_crds: list[Path]
) -> None:
    api = open_api(kubeconfig)
    check = CrdCheck(KubernetesClient(api))
    try:
        await install_definitions(api, previous_crds)
        await until_described(check, "Cluster.spec.retentionGracePeriod")
        spec = {"tiering": {"bucket": "b"}, "bootstrap": {"fromBucket": "Required"}}
        cluster = Cluster.from_object(new_object(CLUSTER, "demo", spec))
        assert first_start_obstacle(World("demo", 0, cluster, crd_gaps=check.gaps)) is None
    finally:
        await install_definitions(api)
        await until_described(check, "")
        await api.close()


async def test_a_status_is_stored_without_an_unknown_field_but_a_spec_is_rejected(
    kubeconfig: str, namespace: str
) -> None:
    store = KubernetesStore(open_api(kubeconfig), namespace)
    try:
        spec = {"clusterRef": {"name": "demo"}, "authentication": {"type": "scram-sha-512"}}
        user = await store.create(USER, new_object(USER, "shop", spec))
        patch = partial(store.patch_if, USER, "shop", uid=user["metadata"]["uid"], tests=[])
        status = {"op": "add", "path": "/status", "value": {"username": "shop", "newerField": 1}}
        stored = await patch(operations=[status], subresource="status")
        assert stored["status"] == {"username": "shop"}
        with pytest.raises(Invalid, match="newerField"):
            await patch(operations=[{"op": "add", "path": "/spec/newerField", "value": 1}])
    finally:
        await store.close()


async def test_a_service_account_without_a_role_may_read_the_schemas(kubeconfig: str) -> None:
    api = open_api(kubeconfig)
    spec = {
        "user": "system:serviceaccount:default:unbound",
        "groups": ["system:authenticated"],
        "nonResourceAttributes": {"verb": "get", "path": f"/openapi/v3/apis/{API_VERSION}"},
    }
    review = await post(api, "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
    await api.close()
    assert review["status"]["allowed"]
