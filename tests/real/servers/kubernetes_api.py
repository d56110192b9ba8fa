"""Helpers for a real API server: CRDs, namespaces and raw requests."""

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import orjson
from tests.real import fast_yaml
from tests.real.waiting import HANG_TIMEOUT_S

from strandline_cluster.stores.kubernetes_access import from_kubeconfig
from strandline_cluster.stores.kubernetes_api import ApiLimits, ApiRejection, KubernetesApi
from strandline_cluster.stores.store import Unavailable

CRDS = Path(__file__).resolve().parents[3] / "crds"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
MERGE_PATCH = "application/merge-patch+json"
# Marks what tests made, so that what an interrupted run left behind can be found: kubectl get ns -l ...
LABEL = {"strandline.io/test": "true"}
# Brokers and the operator retry after a timeout. A test does not, so its timeouts only detect a hang.
LIMITS = ApiLimits(
    queue_s=HANG_TIMEOUT_S,
    connect_s=HANG_TIMEOUT_S,
    request_s=HANG_TIMEOUT_S,
    lease_idle_timeout_s=HANG_TIMEOUT_S,
)


def open_api(kubeconfig: str) -> KubernetesApi:
    return KubernetesApi(from_kubeconfig(Path(kubeconfig)), LIMITS)


async def post(api: KubernetesApi, path: str, body: dict[str, Any]) -> Any:
    return await api.request("POST", path, body=orjson.dumps(body))


async def install_definitions(api: KubernetesApi, paths: Sequence[Path] = ()) -> None:
    """Create or replace CustomResourceDefinitions, by default those of this source tree, and wait until they are served."""
    for path in paths or sorted(CRDS.glob("*.yaml")):
        wanted = fast_yaml.load(path.read_text())
        name, collection = wanted["metadata"]["name"], served_at(wanted)
        try:
            await post(api, DEFINITIONS, wanted)
        except ApiRejection as refusal:
            if refusal.reason != "AlreadyExists":
                raise
            body = orjson.dumps({key: wanted[key] for key in ("apiVersion", "kind", "metadata", "spec")})
            await api.request("PATCH", f"{DEFINITIONS}/{name}", body=body, content_type=MERGE_PATCH)
        await when_served(partial(api.request, "GET", collection))


def served_at(definition: dict[str, Any]) -> str:
    spec = definition["spec"]
    version = spec["versions"][0]["name"]
    return f"/apis/{spec['group']}/{version}/namespaces/default/{spec['names']['plural']}"


async def when_served(request: Callable[[], Awaitable[Any]]) -> Any:
    """Return the response to a request for a kind whose CRD was just created or changed.

    The API server loads a CRD asynchronously. It responds with 404 before it has loaded a new CRD, with 503 while it
    switches to a changed one, and with 429 while it fills its cache.
    """
    async with asyncio.timeout(HANG_TIMEOUT_S):
        while True:
            try:
                return await request()
            except Unavailable:
                await asyncio.sleep(0.1)


async def create_namespace(api: KubernetesApi) -> str:
    name = f"strandline-test-{uuid.uuid4().hex[:12]}"
    await post(api, "/api/v1/namespaces", {"metadata": {"name": name, "labels": LABEL}})
    return name


async def delete_namespace(api: KubernetesApi, name: str) -> None:
    """Ask for the deletion; what is in it goes in the background, once no finalizer of a test keeps it."""
    for plural in ("topics", "clusters"):
        collection = f"/apis/strandline.io/v1alpha1/namespaces/{name}/{plural}"
        for obj in (await when_served(partial(api.request, "GET", collection)))["items"]:
            if obj["metadata"].get("finalizers"):
                await api.request(
                    "PATCH",
                    f"{collection}/{obj['metadata']['name']}",
                    body=b'{"metadata": {"finalizers": null}}',
                    content_type=MERGE_PATCH,
                )
    await api.request("DELETE", f"/api/v1/namespaces/{name}")


async def add(store, obj, path, value):
    """Set one field of a stored object, or of its status."""
    subresource = "status" if path.startswith("/status") else None
    operations = [{"op": "add", "path": path, "value": value}]
    name, uid = obj["metadata"]["name"], obj["metadata"]["uid"]
    return await store.patch_if(
        obj["kind"], name, uid=uid, tests=[], operations=operations, subresource=subresource
    )
