"""Scaling relies on the API server to reject a stale write to a StatefulSet."""

import asyncio

import pytest
from tests.harness.operator.kubernetes.builders import blueprint_of_spec
from tests.harness.operator.kubernetes.full_pod import FULL_POD
from tests.real.servers.kubernetes_api import open_api
from tests.real.waiting import HANG_TIMEOUT_S
from tests.virtual.async_plugin import run_with

from strandline_cluster.model import CLUSTER, Object, new_object
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_operator.clusters.resources import NO_VERSION
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import stateful_set
from strandline_operator.kubernetes.plan import difference, stamped

pytestmark = pytest.mark.kubernetes


POD = {
    "resources": {"requests": {"cpu": 2, "memory": "4Gi"}, "limits": {"memory": "8Gi"}},
    "nodeSelector": {"pool": "kafka"},
    "tolerations": [{"key": "kafka", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 60}],
    "affinity": {
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [
                    {"matchExpressions": [{"key": "disk", "operator": "In", "values": ["ssd"]}]}
                ]
            }
        }
    },
    "priorityClassName": "system-cluster-critical",
    "annotations": {"sidecar.istio.io/inject": "false"},
}


@run_with(asyncio.run)
async def test_pod_settings_reach_the_stateful_set(kubeconfig: str, namespace: str) -> None:
    client = KubernetesClient(open_api(kubeconfig))
    try:
        spec = {"replicas": 1, "pod": POD, "brokerConfig": {"tiering_uploads_max": 8}}
        obj = new_object(CLUSTER, "picky", spec)
        obj["metadata"]["namespace"] = namespace
        stored = await client.apply(obj)
        assert stored["spec"]["pod"] == POD
        made = stateful_set(blueprint_of_spec(stored["spec"]))
        made["metadata"] |= {"name": "picky", "namespace": namespace, "resourceVersion": NO_VERSION}
        del made["metadata"]["ownerReferences"]
        template = (await client.apply(made))["spec"]["template"]["spec"]
        assert template["affinity"] == POD["affinity"]
        assert template["tolerations"] == POD["tolerations"]
        assert template["containers"][0]["resources"]["requests"] == {"cpu": "2", "memory": "4Gi"}
    finally:
        await client.close()


def test_a_merged_pod_template_is_accepted_stable_and_removable(kubeconfig: str, namespace: str) -> None:
    def wanted(spec: Object) -> Object:
        made = stateful_set(blueprint_of_spec(spec))
        made["metadata"] |= {"name": "merged", "namespace": namespace}
        del made["metadata"]["ownerReferences"]
        return stamped(made)

    async def scenario() -> None:
        client = KubernetesClient(open_api(kubeconfig))
        try:
            rack = {"topologyKey": "topology.kubernetes.io/zone", "followerReads": True}
            obj = new_object(CLUSTER, "merged", {"replicas": 1, "pod": FULL_POD, "rack": rack})
            obj["metadata"]["namespace"] = namespace
            spec = (await client.apply(obj))["spec"]
            assert (spec["pod"], spec["rack"]) == (FULL_POD, rack)
            for version, containers in ((spec, 2), ({**spec, "pod": {}}, 1)):
                stored = await client.apply(wanted(version))
                template = stored["spec"]["template"]
                assert len(template["spec"]["containers"]) == containers
                assert difference(wanted(version), {**stored, "kind": "StatefulSet"}) == ""
                # A Pod is validated more strictly than a template.
                template["spec"]["volumes"].append({"name": "data", "emptyDir": {}})
                template["spec"]["serviceAccountName"] = "merged"
                account = {"name": "merged", "namespace": namespace}
                await client.apply({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account})
                metadata = {"name": f"merged-with-{containers}", "namespace": namespace}
                await client.apply({"apiVersion": "v1", "kind": "Pod", **template, "metadata": metadata})
        finally:
            await client.close()

    asyncio.run(scenario())


def test_a_late_write_changes_no_stateful_set(kubeconfig: str, namespace: str) -> None:
    def wanted(replicas: int, version: str) -> Object:
        made = stateful_set(blueprint_of_spec({"replicas": replicas, "podSpread": "Required"}))
        made["metadata"] |= {"namespace": namespace, "resourceVersion": version}
        del made["metadata"]["ownerReferences"]  # to nobody, so it would be collected
        return made

    async def scale(client: KubernetesClient, name: str) -> Object:
        """Write with the current version, which a StatefulSet controller changes with each status."""
        async with asyncio.timeout(HANG_TIMEOUT_S):
            while True:
                current = await client.get("StatefulSet", namespace, name)
                assert current is not None
                try:
                    return await client.apply(wanted(5, current["metadata"]["resourceVersion"]))
                except ApiRejection as rejection:
                    if rejection.code != 409:
                        raise

    async def scenario() -> None:
        client = KubernetesClient(open_api(kubeconfig))
        try:
            made = await client.apply(wanted(3, NO_VERSION))
            scaled = await scale(client, made["metadata"]["name"])
            for version in (NO_VERSION, made["metadata"]["resourceVersion"]):
                with pytest.raises(ApiRejection) as refusal:
                    await client.apply(wanted(3, version))
                assert refusal.value.code == 409
            found = await client.get("StatefulSet", namespace, scaled["metadata"]["name"])
            assert found is not None
            assert found["spec"]["replicas"] == 5
        finally:
            await client.close()

    asyncio.run(scenario())
