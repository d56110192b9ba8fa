"""The operator's client for built-in Kubernetes objects, such as pods, Services and StatefulSets.

The controller reads and writes topics and partition state through `KubernetesStore`, which has typed objects. This
client serves the rest of the operator, and treats objects as plain JSON values. Both use `KubernetesApi` for their
requests, so they have the same limits and raise the same errors.

To follow the objects of a kind, a caller lists them and then watches from the version of that list:

    pods, version = await client.list("Pod", namespace, labels)
    async for event in client.watch("Pod", namespace, version, labels):
        ...
"""

import contextlib
import logging
from collections.abc import AsyncGenerator, Mapping
from typing import Final, NamedTuple

import orjson

from strandline_cluster.model import KINDS, NAMESPACE, Object
from strandline_cluster.stores.kubernetes_api import (
    JSON,
    ApiRejection,
    Denied,
    KubernetesApi,
    LineSplitter,
    NotServed,
    error_in_stream,
)
from strandline_cluster.stores.store import Unavailable
from strandline_operator.kubernetes.names import FIELD_MANAGER
from strandline_operator.kubernetes.services import GATEWAY_API_VERSION

logger = logging.getLogger(__name__)

_APPLY_PATCH: Final = "application/apply-patch+yaml"
_MERGE_PATCH: Final = "application/merge-patch+json"
# With this Accept header, the API server returns only an object's metadata.
_METADATA_ONLY: Final = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
# A list is read in pages of this many objects, and each page has its own timeout.
_PAGE_SIZE: Final = 500
_PAGE_TIMEOUT_S: Final = 30.0
# The API server is asked to end each watch after this time.
_WATCH_DURATION_S: Final = 300
# Even if nothing changes, the API server sends a bookmark event on a watch every minute. A watch that is idle for
# longer than that has lost its connection.
_IDLE_TIMEOUT_S: Final = 75.0


class Resource(NamedTuple):
    """The API version, plural name and scope of a kind."""

    api_version: str
    plural: str
    namespaced: bool = True


# The kinds that the client can address. `_path` builds their URLs from this table.
RESOURCES: Final[dict[str, Resource]] = {
    **{kind: Resource(info.api_version, info.plural, kind != NAMESPACE) for kind, info in KINDS.items()},
    "ConfigMap": Resource("v1", "configmaps"),
    "Deployment": Resource("apps/v1", "deployments"),
    "Event": Resource("v1", "events"),
    "NetworkPolicy": Resource("networking.k8s.io/v1", "networkpolicies"),
    "Node": Resource("v1", "nodes", namespaced=False),
    "PersistentVolumeClaim": Resource("v1", "persistentvolumeclaims"),
    "Pod": Resource("v1", "pods"),
    "PodDisruptionBudget": Resource("policy/v1", "poddisruptionbudgets"),
    "Role": Resource("rbac.authorization.k8s.io/v1", "roles"),
    "RoleBinding": Resource("rbac.authorization.k8s.io/v1", "rolebindings"),
    "Service": Resource("v1", "services"),
    "ServiceAccount": Resource("v1", "serviceaccounts"),
    "StatefulSet": Resource("apps/v1", "statefulsets"),
    "StorageClass": Resource("storage.k8s.io/v1", "storageclasses", namespaced=False),
    "TLSRoute": Resource(GATEWAY_API_VERSION, "tlsroutes"),
}


class WatchEvent(NamedTuple):
    """A watch event: ADDED, MODIFIED or DELETED, with the object's latest state."""

    type: str
    object: Object


class KubernetesClient:
    """Reads and writes Kubernetes objects of the kinds in `RESOURCES`.

    Methods raise ApiRejection if the server rejects the request, and Unavailable if the outcome is unknown. A missing
    permission raises Denied, which is a subclass of Unavailable.

    In a list or watch, a `namespace` of None means all namespaces.
    """

    def __init__(self, api: KubernetesApi) -> None:
        self._api = api

    async def served_resources(self, api_version: str) -> set[str]:
        """Return the plural names that the API server serves in a group and version. This needs no permission."""
        try:
            discovery = await self._api.request("GET", f"/apis/{api_version}")
        except NotServed:
            return set()
        return {resource["name"] for resource in discovery["resources"]}

    async def served_schemas(self, api_version: str) -> dict[str, Object]:
        """Return the OpenAPI schemas of a group and version, by kind. This needs no permission."""
        document = await self._api.request("GET", f"/openapi/v3/apis/{api_version}")
        schemas = {}
        for schema in document["components"]["schemas"].values():
            for name in schema.get("x-kubernetes-group-version-kind") or ():
                if f"{name['group']}/{name['version']}" == api_version:
                    schemas[name["kind"]] = schema
        return schemas

    async def get(self, kind: str, namespace: str, name: str, *, accept: str = JSON) -> Object | None:
        """Return the object, or None if it does not exist."""
        try:
            obj: Object = await self._api.request("GET", _path(kind, namespace, name), accept=accept)
        except ApiRejection as rejection:
            if rejection.code == 404:
                return None
            raise
        return obj

    async def metadata(self, kind: str, namespace: str, name: str) -> Object | None:
        """Return the object with only its metadata, or None if it does not exist. A Secret's data is not transferred."""
        return await self.get(kind, namespace, name, accept=_METADATA_ONLY)

    async def list(
        self,
        kind: str,
        namespace: str | None,
        labels: Mapping[str, str] | None = None,
        *,
        fields: Mapping[str, str] | None = None,
    ) -> tuple[list[Object], str]:
        """Return the objects with these labels and fields, and the version to watch from."""
        objects: list[Object] = []
        query = {
            "limit": str(_PAGE_SIZE),
            **_selector("labelSelector", labels),
            **_selector("fieldSelector", fields),
        }
        while True:
            page = await self._api.request(
                "GET", _path(kind, namespace), query=query, timeout_s=_PAGE_TIMEOUT_S
            )
            # Items of a list carry neither kind nor version.
            type_fields = {"apiVersion": RESOURCES[kind].api_version, "kind": kind}
            objects += ({**type_fields, **item} for item in page["items"])
            version: str = page["metadata"]["resourceVersion"]
            continuation = page["metadata"].get("continue")
            if not continuation:
                return objects, version
            query["continue"] = continuation

    async def watch(
        self, kind: str, namespace: str | None, version: str, labels: Mapping[str, str] | None = None
    ) -> AsyncGenerator[WatchEvent]:
        """Yield the changes after `version`, which comes from `list` or from the last event of a previous watch.

        The stream may end at any time, and the caller then watches again. If the server no longer has the changes since
        `version`, this raises an ApiRejection with `history_expired`, and the caller must list again.
        """
        query = {
            "watch": "1",
            "resourceVersion": version,
            "allowWatchBookmarks": "true",
            "timeoutSeconds": str(_WATCH_DURATION_S),
            **_selector("labelSelector", labels),
        }
        lines = LineSplitter()
        stream = self._api.stream(_path(kind, namespace), query, idle_timeout_s=_IDLE_TIMEOUT_S)
        async with contextlib.aclosing(stream) as chunks:
            async for chunk in chunks:
                for line in lines.feed(chunk):
                    if not line.strip():
                        continue
                    frame = orjson.loads(line)
                    if frame["type"] == "ERROR":
                        raise error_in_stream(frame["object"])
                    if frame["type"] != "BOOKMARK":
                        yield WatchEvent(frame["type"], frame["object"])

    async def apply(self, obj: Object) -> Object:
        """Create or update the object with server-side apply, overriding other field managers."""
        query = {"fieldManager": FIELD_MANAGER, "force": "true", "fieldValidation": "Strict"}
        return await self._write("PATCH", obj, query, _APPLY_PATCH, named=True)

    async def create(self, obj: Object) -> Object | None:
        """Create the object. Returns None if it already exists."""
        try:
            return await self._write("POST", obj, {"fieldManager": FIELD_MANAGER}, JSON, named=False)
        except ApiRejection as rejection:
            if rejection.reason == "AlreadyExists":
                return None
            raise

    async def is_missing(self, kind: str, namespace: str, name: str) -> bool:
        """Return whether the object certainly does not exist. This needs permission to create it, but not to read it.

        The method asks the server for a dry run of creating the object, which succeeds only if the name is free. The
        dry run can also fail for another reason, such as a quota or a webhook without dry-run support. False therefore
        does not prove that the object exists.
        """
        obj = {
            "apiVersion": RESOURCES[kind].api_version,
            "kind": kind,
            "metadata": {"name": name, "namespace": namespace},
        }
        query = {"fieldManager": FIELD_MANAGER, "dryRun": "All"}
        try:
            await self._write("POST", obj, query, JSON, named=False)
        except ApiRejection, Denied:
            return False
        return True

    async def _write(
        self, method: str, obj: Object, query: Mapping[str, str], content_type: str, *, named: bool
    ) -> Object:
        """Send `obj` to its own URL if `named`, or else to its collection. Return the stored object."""
        metadata = obj["metadata"]
        path = _path(obj["kind"], metadata.get("namespace"), metadata["name"] if named else None)
        stored: Object = await self._api.request(
            method, path, query=query, body=orjson.dumps(obj), content_type=content_type
        )
        return stored

    async def merge(
        self, kind: str, namespace: str, name: str, patch: Object, *, timeout_s: float | None = None
    ) -> Object:
        """Apply a JSON merge patch (RFC 7396), and return the changed object.

        If the patch includes `metadata.uid` or `metadata.resourceVersion`, the server rejects it unless the stored
        object has the same value.
        """
        merged: Object = await self._api.request(
            "PATCH",
            _path(kind, namespace, name),
            query={"fieldManager": FIELD_MANAGER},
            body=orjson.dumps(patch),
            content_type=_MERGE_PATCH,
            timeout_s=timeout_s,
        )
        return merged

    async def delete(self, kind: str, namespace: str, name: str, uid: str, version: str = "") -> bool:
        """Delete the object with this UID, and its dependents in the background.

        Returns False if the object no longer exists or, with `version`, if it has changed.
        """
        preconditions = {"uid": uid}
        if version:
            preconditions["resourceVersion"] = version
        body = {
            "kind": "DeleteOptions",
            "apiVersion": "v1",
            "preconditions": preconditions,
            "propagationPolicy": "Background",
        }
        try:
            await self._api.request("DELETE", _path(kind, namespace, name), body=orjson.dumps(body))
        except ApiRejection as rejection:
            if rejection.code in (404, 409):
                return False
            raise
        return True

    async def evict(self, namespace: str, pod: str, uid: str) -> bool:
        """Evict a pod. Returns False if the disruption budget forbids it, or the pod was deleted or replaced.

        Both an exhausted budget and an overloaded server respond with 429. In both cases the caller should retry later.
        """
        body = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": pod, "namespace": namespace},
            "deleteOptions": {"preconditions": {"uid": uid}},
        }
        path = f"{_path('Pod', namespace, pod)}/eviction"
        try:
            await self._api.request("POST", path, body=orjson.dumps(body))
        # Denied is a subclass of Unavailable. Waiting does not fix a missing permission, so the caller must see it.
        except Denied:
            raise
        except Unavailable as error:
            logger.info("pod %s/%s cannot be evicted yet: %s", namespace, pod, error)
            return False
        except ApiRejection as rejection:
            if rejection.code in (404, 409):
                return False
            raise
        return True

    async def close(self) -> None:
        """Close all connections. Pending and later requests fail."""
        await self._api.close()


def _path(kind: str, namespace: str | None, name: str | None = None) -> str:
    """Return the URL path of an object, or of its collection if there is no `name`."""
    resource = RESOURCES[kind]
    path = "/api/v1" if resource.api_version == "v1" else f"/apis/{resource.api_version}"
    if namespace and resource.namespaced:
        path += f"/namespaces/{namespace}"
    path += f"/{resource.plural}"
    if name:
        path += f"/{name}"
    return path


def _selector(parameter: str, wanted: Mapping[str, str] | None) -> dict[str, str]:
    """Return the query parameter that selects these labels or fields, or no parameter if there are none."""
    if not wanted:
        return {}
    return {parameter: ",".join(f"{key}={value}" for key, value in wanted.items())}
