"""An API server accepts the manifests of the guides to MirrorMaker, Kafka Connect, Karapace, Iceberg tables and sizing."""

import asyncio

import orjson
import pytest
import yaml
from tests.harness.manual.pages import ROOT, code_blocks
from tests.real.servers.kubernetes_api import MERGE_PATCH, open_api

pytestmark = pytest.mark.kubernetes
GUIDES = {"mirrormaker": "migration", "connect": "connect", "karapace": "schema-registry"}


def objects_of(tool: str) -> list[dict]:
    """Return the objects in a tool's directory and in its guide. Excerpts in the guide have no kind."""
    texts = [path.read_text() for path in (ROOT / "manifests" / "integrations" / tool).iterdir()]
    if tool in GUIDES:
        texts += code_blocks(f"docs/guides/{GUIDES[tool]}.md", "yaml")
    return [obj for text in texts for obj in yaml.safe_load_all(text) if "kind" in obj]


@pytest.mark.parametrize("tool", [*GUIDES, "table"])
def test_the_manifests_are_valid_and_their_pods_are_restricted(kubeconfig, namespace, tool):
    objects = objects_of(tool)
    assert {"Deployment", "User"} <= {obj["kind"] for obj in objects}
    check_admission(kubeconfig, namespace, objects)


def test_the_job_of_the_sizing_guide_is_valid_and_restricted(kubeconfig, namespace):
    check_admission(kubeconfig, namespace, [yaml.safe_load((ROOT / "manifests/perf-job.yaml").read_text())])


def check_admission(kubeconfig: str, namespace: str, objects: list[dict]) -> None:
    # Pod Security admission rejects only Pods, not the workloads that create them.
    templates = [obj["spec"]["template"] for obj in objects if obj["kind"] in ("Deployment", "Job")]
    pods = [
        {**template, "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}} for template in templates
    ]

    async def scenario():
        api = open_api(kubeconfig)
        labels = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
        account = {"metadata": {"name": "pod"}}
        try:
            path = f"/api/v1/namespaces/{namespace}"
            await api.request("PATCH", path, body=orjson.dumps(labels), content_type=MERGE_PATCH)
            await api.request("POST", f"{path}/serviceaccounts", body=orjson.dumps(account))
            for obj in (*objects, *pods):
                if obj["kind"] == "Pod":
                    obj["spec"] = {**obj["spec"], "serviceAccountName": "pod"}
                group = "api/v1" if obj["apiVersion"] == "v1" else f"apis/{obj['apiVersion']}"
                plural = f"{obj['kind'].lower()}s".replace("ys", "ies")
                await api.request(
                    "POST",
                    f"/{group}/namespaces/{namespace}/{plural}",
                    query={"fieldValidation": "Strict", "dryRun": "All"},
                    body=orjson.dumps(obj),
                )
        finally:
            await api.close()

    asyncio.run(scenario())
