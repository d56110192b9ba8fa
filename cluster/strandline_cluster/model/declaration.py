"""Finds out from a Topic's metadata whether a user has applied a manifest to it, and what that manifest declares.

A Topic object does not always come from a manifest. When a Kafka client creates a topic, a broker creates the Topic with
the client's settings and the label `strandline.io/created-by` (the *clients' label*). A user may later apply a manifest for
the same Topic, for example from Git, and the operator must then let the manifest take the topic over.

The object's fields do not show that this has happened, because an apply keeps every field that the manifest omits,
including the label. The evidence is in the metadata. Kubernetes records in `managedFields` which tool (*field manager*) has
set which fields, and says that the tool *owns* them. A tool may also add a label or an annotation to the objects that it
manages (a *tracking mark*). `read_manifest` looks for these traces, in this order:

    tool                                  trace                                    shows the manifest's fields
    server-side apply (Flux, Helm 4)      an `Apply` entry in `managedFields`      yes
    client-side apply (kubectl, Argo CD)  the last-applied annotation              yes
    Helm 3                                a tracking mark, and an `Update` entry   only those that it has changed

`kubectl annotate`, `label`, `patch` and `edit` leave none of these traces, so they do not count as a manifest.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from strandline_cluster.model.objects import GROUP, LABEL_CREATED_BY, MALFORMED, ObjectMeta

ANNOTATION_LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
"""The whole manifest as JSON, which a client-side apply stores on the object."""
ANNOTATION_RESTORED_FROM: Final = f"{GROUP}/restored-from"
"""Marks an object that a restore from a bucket created. The value identifies the source of the restore."""
ANNOTATION_ADOPTED_CONFIG: Final = f"{GROUP}/adopted-config"
"""The keys of `spec.config` that came from the existing topic and not from a manifest, separated by commas.

They are recorded when a Topic takes an existing topic over.
"""
ANNOTATION_LABEL_REMOVED: Final = f"{GROUP}/created-by-removed"
"""Records that the operator has already removed the clients' label from this Topic.

If the label appears again, a user has set it on purpose, so the operator leaves it.
"""
ANNOTATION_DELETED_BY_CLIENT: Final = f"{GROUP}/deleted-by-client"
"""Records that a broker deletes the Topic because a Kafka client sent DeleteTopics.

The value is the Topic's UID, so that the annotation has no effect on a copy of the Topic, which has another UID.
"""

# The tracking marks of Helm, Argo CD and Flux.
_HELM_RELEASE: Final = "meta.helm.sh/release-name"
_ARGO_CD_MARKS: Final = ("argocd.argoproj.io/tracking-id", "argocd.argoproj.io/instance")
_FLUX_MARKS: Final = ("kustomize.toolkit.fluxcd.io/name", "helm.toolkit.fluxcd.io/name")
# The default tracking mark of Argo CD 2. It is weak evidence, because Helm charts and users set this label too.
_INSTANCE_LABEL: Final = "app.kubernetes.io/instance"
# The prefix of the field managers of brokers, the operator and restores.
_STRANDLINE_MANAGER_PREFIX: Final = "strandline"

ManagedFields = Sequence[Mapping[str, Any]]
"""The entries of `metadata.managedFields`. Each lists the fields that one manager owns as a tree, for example:

    {"manager": "helm", "operation": "Update", "fieldsV1": {"f:spec": {"f:config": {"f:retention.ms": {}}}}}
"""


class AppliedManifest(NamedTuple):
    """What the manifest that was applied to a Topic is known to declare."""

    has_client_label: bool
    """Whether it has the label `strandline.io/created-by`, and so leaves the topic to Kafka clients."""
    config_keys: frozenset[str]
    """The keys of its `spec.config`."""


def needs_managed_fields(metadata: Mapping[str, Any]) -> bool:
    """Return whether the `managedFields` of a Topic must be kept, because a decision about the Topic depends on them.

    That is the case if the Topic or some of its settings may not come from a manifest, or if it is being deleted
    (`is_deleted_by_client`). For all other Topics they are dropped.
    """
    annotations = metadata.get("annotations") or {}
    return (
        LABEL_CREATED_BY in (metadata.get("labels") or {})
        or ANNOTATION_RESTORED_FROM in annotations
        or ANNOTATION_ADOPTED_CONFIG in annotations
        or "deletionTimestamp" in metadata
    )


def read_manifest(meta: ObjectMeta, managed_fields: ManagedFields) -> AppliedManifest | None:
    """Return the manifest that was applied to a Topic, or None if the Topic has no trace of an apply."""
    by_other_tools = [entry for entry in managed_fields if not _is_by_strandline(entry)]
    # An apply without a spec only sets metadata or the status, as policy engines do.
    applies = [
        entry for entry in by_other_tools if entry.get("operation") == "Apply" and _owns(entry, "spec")
    ]
    if applies:
        return _declared_by(applies)
    manifest = _read_last_applied(meta)
    if manifest is not None:
        return manifest
    if _has_mark(meta, (_HELM_RELEASE, *_ARGO_CD_MARKS, *_FLUX_MARKS)):
        return _declared_by(by_other_tools)
    return None


def is_tracked_by_argo_cd(meta: ObjectMeta) -> bool:
    """Return whether an Application of Argo CD may track an object."""
    # On an object of a Helm release, the instance label probably comes from the chart and not from Argo CD.
    has_default_mark = _INSTANCE_LABEL in meta.labels and _HELM_RELEASE not in meta.annotations
    return has_default_mark or _has_mark(meta, _ARGO_CD_MARKS)


def is_tracked(meta: ObjectMeta) -> bool:
    """Return whether Argo CD or Flux tracks an object.

    These tools delete (*prune*) an object whose manifest has left Git. Unlike Helm, they may do so before they apply the
    object that replaces it, so such a deletion may be only the first half of a move.
    """
    return is_tracked_by_argo_cd(meta) or _has_mark(meta, _FLUX_MARKS)


def is_deleted_by_client(meta: ObjectMeta, managed_fields: ManagedFields) -> bool:
    """Return whether a Topic is being deleted for a DeleteTopics request."""
    if meta.deletion_timestamp is None:
        return False
    if meta.annotations.get(ANNOTATION_DELETED_BY_CLIENT) == meta.uid:
        return True
    # Older brokers write no annotation. But if a broker had to change `spec.deletionPolicy` to delete the topic, it owns
    # that field. If only Strandline owns the field, the deletion is therefore attributed to a Kafka client.
    owners = [entry for entry in managed_fields if _owns(entry, "spec", "deletionPolicy")]
    return bool(owners) and all(map(_is_by_strandline, owners))


def _has_mark(meta: ObjectMeta, marks: Sequence[str]) -> bool:
    return any(mark in meta.labels or mark in meta.annotations for mark in marks)


def _read_last_applied(meta: ObjectMeta) -> AppliedManifest | None:
    """Return the manifest that a client-side apply has stored, or None if the annotation is missing or malformed."""
    if ANNOTATION_LAST_APPLIED not in meta.annotations:
        return None
    try:
        manifest = json.loads(meta.annotations[ANNOTATION_LAST_APPLIED])
        labels = manifest["metadata"].get("labels") or {}
        config = manifest["spec"].get("config") or {}
        return AppliedManifest(LABEL_CREATED_BY in labels, frozenset(config))
    except (*MALFORMED, RecursionError):
        return None  # A tool would have written a valid manifest, so this value is no evidence of an apply.


def _declared_by(entries: ManagedFields) -> AppliedManifest:
    """Return the manifest that consists of the fields that these entries of `managedFields` own."""
    keys: set[str] = set()
    for entry in entries:
        # A key is `f:<name>` for a field, or `.` for the map itself.
        owned = _fields_at(entry, "spec", "config") or {}
        keys.update(key for key in owned if key != ".")
    return AppliedManifest(
        has_client_label=any(_owns(entry, "metadata", "labels", LABEL_CREATED_BY) for entry in entries),
        config_keys=frozenset(key.removeprefix("f:") for key in keys),
    )


def _is_by_strandline(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of `managedFields` is that of a Strandline component."""
    return str(entry.get("manager", "")).startswith(_STRANDLINE_MANAGER_PREFIX)


def _owns(entry: Mapping[str, Any], *path: str) -> bool:
    """Return whether an entry of `managedFields` owns the field at `path`, or any part of that field."""
    return _fields_at(entry, *path) is not None


def _fields_at(entry: Mapping[str, Any], *path: str) -> Mapping[str, Any] | None:
    """Return what an entry of `managedFields` owns below a field, or None if it owns no part of the field."""
    fields: Mapping[str, Any] = entry.get("fieldsV1") or {}
    for name in path:
        if f"f:{name}" not in fields:
            return None
        fields = fields[f"f:{name}"]
    return fields
