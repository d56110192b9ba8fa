"""Reads from a Topic's metadata whether a manifest was applied to it, and what that manifest declares. Pure.

A Topic that a Kafka client creates has the label `strandline.io/created-by` (the *clients' label*) and the client's
settings. A user may later apply a manifest for the same Topic, for example from Git. The object then keeps every field that
the manifest omits, so its fields alone do not show what the manifest declares. Each tool leaves a trace that does:

    tool                                  trace                                    shows the manifest's fields
    server-side apply (Flux, Helm 4)      an `Apply` entry in `managedFields`      yes
    client-side apply (kubectl, Argo CD)  the last-applied annotation              yes
    Helm 3                                a tracking mark, and an `Update` entry   only those that it has changed

`kubectl annotate`, `label`, `patch` and `edit` leave none of these traces.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from strandline_cluster.model.objects import GROUP, LABEL_CREATED_BY, MALFORMED, ObjectMeta

ANNOTATION_LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
ANNOTATION_RESTORED_FROM: Final = f"{GROUP}/restored-from"
ANNOTATION_ADOPTED_CONFIG: Final = f"{GROUP}/adopted-config"
"""The comma-separated keys of `spec.config` that no manifest had declared when the Topic took its topic over."""
ANNOTATION_LABEL_REMOVED: Final = f"{GROUP}/created-by-removed"
"""The operator has removed the clients' label once. A label that returns was set on purpose, and stays."""
ANNOTATION_DELETED_BY_CLIENT: Final = f"{GROUP}/deleted-by-client"
"""The UID of the Topic, which a broker writes for DeleteTopics. A copy of the Topic has another UID."""

_HELM_RELEASE: Final = "meta.helm.sh/release-name"
_ARGO_CD_MARKS: Final = ("argocd.argoproj.io/tracking-id", "argocd.argoproj.io/instance")
_FLUX_MARKS: Final = ("kustomize.toolkit.fluxcd.io/name", "helm.toolkit.fluxcd.io/name")
# The default mark of Argo CD 2. Helm charts set this label too, and so do people.
_INSTANCE_LABEL: Final = "app.kubernetes.io/instance"
# The prefix of the field managers of brokers, the operator and restores.
_OWN_MANAGERS: Final = "strandline"

ManagedFields = Sequence[Mapping[str, Any]]


class AppliedManifest(NamedTuple):
    """What the manifest that was applied to a Topic is known to declare."""

    has_client_label: bool
    """Whether it has the label `strandline.io/created-by`, and so leaves the topic to Kafka clients."""
    config_keys: frozenset[str]
    """The keys of its `spec.config`."""


def needs_managed_fields(metadata: Mapping[str, Any]) -> bool:
    """Return whether a decision about a Topic depends on its `managedFields`, which are otherwise dropped."""
    annotations = metadata.get("annotations") or {}
    return (
        LABEL_CREATED_BY in (metadata.get("labels") or {})
        or ANNOTATION_RESTORED_FROM in annotations
        or ANNOTATION_ADOPTED_CONFIG in annotations
        or "deletionTimestamp" in metadata
    )


def read_manifest(meta: ObjectMeta, managed_fields: ManagedFields) -> AppliedManifest | None:
    """Return the manifest that was applied to a Topic, or None if the Topic has no trace of an apply."""
    by_other_tools = [entry for entry in managed_fields if not _is_own(entry)]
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
    has_default_mark = _INSTANCE_LABEL in meta.labels and _HELM_RELEASE not in meta.annotations
    return has_default_mark or _has_mark(meta, _ARGO_CD_MARKS)


def is_tracked(meta: ObjectMeta) -> bool:
    """Return whether Argo CD or Flux tracks an object. Unlike Helm, they may prune it before they apply its successor."""
    return is_tracked_by_argo_cd(meta) or _has_mark(meta, _FLUX_MARKS)


def is_deleted_by_client(meta: ObjectMeta, managed_fields: ManagedFields) -> bool:
    """Return whether a Topic is being deleted for a DeleteTopics request."""
    if meta.deletion_timestamp is None:
        return False
    if meta.annotations.get(ANNOTATION_DELETED_BY_CLIENT) == meta.uid:
        return True
    # Older brokers write no annotation. They own the policy if they had to change it.
    owners = [entry for entry in managed_fields if _owns(entry, "spec", "deletionPolicy")]
    return bool(owners) and all(map(_is_own, owners))


def _has_mark(meta: ObjectMeta, marks: Sequence[str]) -> bool:
    return any(mark in meta.labels or mark in meta.annotations for mark in marks)


def _read_last_applied(meta: ObjectMeta) -> AppliedManifest | None:
    if ANNOTATION_LAST_APPLIED not in meta.annotations:
        return None
    try:
        manifest = json.loads(meta.annotations[ANNOTATION_LAST_APPLIED])
        labels = manifest["metadata"].get("labels") or {}
        config = manifest["spec"].get("config") or {}
        return AppliedManifest(LABEL_CREATED_BY in labels, frozenset(config))
    except (*MALFORMED, RecursionError):
        return None  # No tool wrote this value.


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


def _is_own(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of `managedFields` is that of a Strandline component."""
    return str(entry.get("manager", "")).startswith(_OWN_MANAGERS)


def _owns(entry: Mapping[str, Any], *path: str) -> bool:
    return _fields_at(entry, *path) is not None


def _fields_at(entry: Mapping[str, Any], *path: str) -> Mapping[str, Any] | None:
    """Return what an entry of `managedFields` owns below a field, or None if it owns no part of the field."""
    fields: Mapping[str, Any] = entry.get("fieldsV1") or {}
    for name in path:
        if f"f:{name}" not in fields:
            return None
        fields = fields[f"f:{name}"]
    return fields
