"""The manifests of one namespace, and a GitOps tool that applies them to a restored store."""

from typing import TYPE_CHECKING

from strandline_cluster.bucket.flush import ANNOTATION_REQUEST
from strandline_cluster.model import CLUSTER, TOPIC, USER, new_object
from strandline_operator.controller.world import ANNOTATION_UNDELETE

if TYPE_CHECKING:
    from tests.virtual.store_server import StoreServer

    from strandline_cluster.model import Object

_DECLARED_ANNOTATIONS = (ANNOTATION_REQUEST, ANNOTATION_UNDELETE)


class Git:
    """The Clusters, Topics and Users that a store has when this object is created."""

    def __init__(self, server: StoreServer) -> None:
        self._server = server
        self._manifests = {key: _manifest(obj) for key, obj in self._stored().items() if not _is_deleted(obj)}

    def _stored(self) -> dict[tuple[str, str], Object]:
        return {
            (kind, obj["metadata"]["name"]): obj
            for kind in (CLUSTER, TOPIC, USER)
            for obj in self._server.list_objects(kind)[0]
        }

    def sync(self) -> bool:
        """Apply the manifests and prune other objects. Return False while a finalizer blocks a manifest."""
        stored = self._stored()
        for (kind, name), obj in stored.items():
            uid, manifest = obj["metadata"]["uid"], self._manifests.get((kind, name))
            if manifest is None:
                self._server.delete_if(kind, name, uid, [])
            elif _manifest(obj) != manifest and not _is_deleted(obj):
                others = {
                    key: value for key, value in _annotations(obj).items() if key not in _DECLARED_ANNOTATIONS
                }
                operations = [
                    {"op": "add", "path": "/spec", "value": manifest["spec"]},
                    {"op": "add", "path": "/metadata/annotations", "value": others | _annotations(manifest)},
                ]
                self._server.patch_if(kind, name, uid, [], operations, None)
        for key, manifest in self._manifests.items():
            if key not in stored:
                self._server.create(key[0], manifest)
        return not any(_is_deleted(obj) for key, obj in stored.items() if key in self._manifests)


def _annotations(obj: Object) -> dict[str, str]:
    return obj["metadata"].get("annotations") or {}


def _is_deleted(obj: Object) -> bool:
    return "deletionTimestamp" in obj["metadata"]


def _manifest(obj: Object) -> Object:
    annotations = {key: value for key, value in _annotations(obj).items() if key in _DECLARED_ANNOTATIONS}
    manifest = new_object(obj["kind"], obj["metadata"]["name"], obj["spec"], annotations=annotations)
    if "namespace" in obj["metadata"]:
        manifest["metadata"]["namespace"] = obj["metadata"]["namespace"]
    return manifest
