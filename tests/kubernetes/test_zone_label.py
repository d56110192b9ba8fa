"""The label from which the guide takes `client.rack` has the node's zone once the pod is scheduled."""

import asyncio

import orjson
import pytest
import yaml
from tests.harness.manual.pages import code_blocks
from tests.real.servers.kubernetes_api import open_api, post
from tests.real.waiting import HANG_TIMEOUT_S

pytestmark = pytest.mark.kubernetes
ZONE = "topology.kubernetes.io/zone"


def pod_from_guide(**spec):
    (recipe,) = [block for block in code_blocks("docs/guides/clients.md", "yaml") if "fieldRef" in block]
    container = {"name": "app", "image": "app", **yaml.safe_load(recipe)}
    spec |= {"containers": [container], "serviceAccountName": "app", "schedulerName": "this-test"}
    return {"metadata": {"name": "app"}, "spec": {**spec, "terminationGracePeriodSeconds": 0}}


async def schedule(api, namespace, node):
    """Bind the guide's pod to a node as a scheduler does, and return the pod."""
    await post(api, f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": "app"}})
    pods, trial = f"/api/v1/namespaces/{namespace}/pods", orjson.dumps(pod_from_guide(nodeName=node))
    # The API server reads the node's labels from a cache.
    async with asyncio.timeout(HANG_TIMEOUT_S):
        while True:
            admitted = await api.request("POST", pods, query={"dryRun": "All"}, body=trial)
            if "labels" in admitted["metadata"]:
                break
            await asyncio.sleep(0.1)
    await post(api, pods, pod_from_guide())
    await post(
        api, f"{pods}/app/binding", {"metadata": {"name": "app"}, "target": {"kind": "Node", "name": node}}
    )
    return await api.request("GET", f"{pods}/app")


def test_the_variable_refers_to_the_zone_of_the_node(kubeconfig, namespace):
    async def scenario():
        api, node = open_api(kubeconfig), f"node-of-{namespace}"
        try:
            if int((await api.request("GET", "/version"))["minor"].rstrip("+")) < 35:
                pytest.skip("needs Kubernetes 1.35")
            await post(api, "/api/v1/nodes", {"metadata": {"name": node, "labels": {ZONE: "eu-west-1a"}}})
            try:
                return await schedule(api, namespace, node)
            finally:
                await api.request("DELETE", f"/api/v1/nodes/{node}")
        finally:
            await api.close()

    pod = asyncio.run(scenario())
    (variable,) = pod["spec"]["containers"][0]["env"]
    assert variable["valueFrom"]["fieldRef"]["fieldPath"] == f"metadata.labels['{ZONE}']"
    assert pod["metadata"]["labels"][ZONE] == "eu-west-1a"
