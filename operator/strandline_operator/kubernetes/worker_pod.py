"""Builds the Kubernetes objects that run a worker: the copier of a Mirror, or the writer of a Table. Pure.

A worker connects to foreign systems, so its pod shares nothing with the brokers: no ServiceAccount, no bucket credentials
and no `spec.pod` additions. It runs the operator's version, because the two share the resource's status.

The pod belongs to a Deployment, which replaces it after the loss of its node. Each kind of worker must therefore tolerate a
second instance. The objects lack the Cluster's label, so that no Service or watch mistakes them for a broker's.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from strandline_cluster.model import API_VERSION, GROUP, KINDS, Cluster, Object, ObjectMeta
from strandline_cluster.reasons import Reason
from strandline_cluster.workers import WorkerKind
from strandline_operator.controller.world import is_paused
from strandline_operator.kubernetes import objects
from strandline_operator.kubernetes.blueprint import (
    FIELD_MANAGER,
    KEEP_ANNOTATIONS,
    TMP_VOLUME,
    Blueprint,
    OperatorSettings,
)

# Each Secret is mounted in the subdirectory that `volume_name` returns.
SECRETS_DIRECTORY: Final = "/etc/strandline"
_RBAC: Final = "rbac.authorization.k8s.io"


@dataclass(frozen=True, slots=True)
class WorkerPod:
    """The parts of a worker's pod that depend on its kind."""

    worker: WorkerKind
    image: str
    arguments: Sequence[str]
    """The options of `strandline <kind> serve`, after the resource's name and UID."""
    secrets: Mapping[str, str]
    """The names of the Secrets to mount, by the field of the spec that names them."""
    cluster_labels: Mapping[str, str]
    """The labels by which the Cluster's NetworkPolicy admits the pod."""


def owner_label(worker: WorkerKind) -> str:
    """Return the label whose value is the name of a worker's resource."""
    return f"{GROUP}/{worker.component}"


def secret_names(spec: Mapping[str, Any], fields: Sequence[str]) -> dict[str, str]:
    """Return the `secretName` of each field that has one. A field is a path such as `values.schemaRegistry`."""
    names = {}
    for field in fields:
        value = spec
        for part in field.split("."):
            value = value.get(part) or {}
        if "secretName" in value:
            names[field] = value["secretName"]
    return names


def volume_name(field: str) -> str:
    """Return the name of the volume with the Secret of a field of the spec."""
    return field.rpartition(".")[2].lower()


def open_address(cluster: Cluster, namespace: str, settings: OperatorSettings) -> str | None:
    """Return the address of a listener inside Kubernetes that needs no client settings, if the Cluster has one."""
    blueprint = Blueprint(cluster, namespace, settings, cluster.replicas)
    for listener in blueprint.listeners:
        if listener.security_protocol == "PLAINTEXT" and not listener.external:
            return f"{blueprint.service_host(blueprint.bootstrap_service)}:{listener.port}"
    return None


def is_suspended(cluster: Cluster) -> bool:
    """Return whether the Cluster's workers must stop. A paused Cluster ignores `spec.suspended`, so its status decides."""
    if not is_paused(cluster.meta):
        return cluster.suspended
    conditions = cluster.status.get("conditions") or ()
    return any((entry["type"], entry["status"]) == (Reason.SUSPENDED, "True") for entry in conditions)


def worker_children(
    pod: WorkerPod, owner: ObjectMeta, namespace: str, settings: OperatorSettings, *, is_stopped: bool
) -> list[Object]:
    """Return the objects of the resource `owner`. The Deployment comes last, because its pod needs the others."""
    worker = pod.worker
    name = worker.child_name(owner.name)
    selector = {"app.kubernetes.io/component": worker.component, owner_label(worker): owner.name}
    labels = selector | {
        "app.kubernetes.io/name": "strandline",
        "app.kubernetes.io/part-of": "strandline",
        "app.kubernetes.io/managed-by": FIELD_MANAGER,
        **pod.cluster_labels,
    }
    reference = {"apiVersion": API_VERSION, "kind": worker.kind, "name": owner.name, "uid": owner.uid}
    metadata = {
        "name": name,
        "namespace": namespace,
        "labels": labels,
        "annotations": dict(KEEP_ANNOTATIONS),
        # Blocking the owner's deletion would require permission on its finalizers.
        "ownerReferences": [{**reference, "controller": True, "blockOwnerDeletion": False}],
    }

    def child(api_version: str, kind: str, **parts: Any) -> Object:
        return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **parts}

    # A worker may only read its own resource and write that resource's status.
    own_resource = {"apiGroups": [GROUP], "resourceNames": [owner.name]}
    plural = KINDS[worker.kind].plural
    rules = [
        {**own_resource, "resources": [plural], "verbs": ["get"]},
        {**own_resource, "resources": [f"{plural}/status"], "verbs": ["patch"]},
    ]
    children = [
        child("v1", "ServiceAccount", automountServiceAccountToken=False),
        child(f"{_RBAC}/v1", "Role", rules=rules),
        child(
            f"{_RBAC}/v1",
            "RoleBinding",
            roleRef={"apiGroup": _RBAC, "kind": "Role", "name": name},
            subjects=[{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
        ),
    ]
    if settings.network_policy:
        # A worker accepts no connections. Its egress stays open, because only its Secrets name its peers.
        policy = {"podSelector": {"matchLabels": selector}, "policyTypes": ["Ingress"]}
        children.append(child("networking.k8s.io/v1", "NetworkPolicy", spec=policy))
    deployment = {
        "replicas": 0 if is_stopped else 1,
        "revisionHistoryLimit": 1,
        # Recreate would wait for a pod on a lost node.
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}},
        "selector": {"matchLabels": selector},
        "template": {
            "metadata": {"labels": labels, "annotations": {objects.ANNOTATION_EVICTABLE_VOLUMES: TMP_VOLUME}},
            "spec": _pod_spec(pod, owner, settings),
        },
    }
    return [*children, child("apps/v1", "Deployment", spec=deployment)]


def _pod_spec(pod: WorkerPod, owner: ObjectMeta, settings: OperatorSettings) -> dict[str, Any]:
    secrets = {volume_name(field): name for field, name in pod.secrets.items()}
    identity = [f"--name={owner.name}", f"--uid={owner.uid}"]
    container = {
        "name": pod.worker.role,
        "image": pod.image,
        "imagePullPolicy": settings.image_pull_policy,
        "command": ["strandline", pod.worker.component, "serve", *identity, *pod.arguments],
        "resources": settings.resources,
        "securityContext": objects.container_security_context(),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            {"name": TMP_VOLUME, "mountPath": "/tmp"},  # noqa: S108 - a volume of this pod
            *(
                {"name": volume, "mountPath": f"{SECRETS_DIRECTORY}/{volume}", "readOnly": True}
                for volume in secrets
            ),
        ],
    }
    spec: dict[str, Any] = {
        "serviceAccountName": pod.worker.child_name(owner.name),
        "automountServiceAccountToken": True,
        "enableServiceLinks": False,
        "securityContext": objects.pod_security_context(settings),
        "containers": [container],
        "volumes": [
            {"name": TMP_VOLUME, "emptyDir": {"sizeLimit": "64Mi"}},
            # The Secrets are optional, so that a worker starts without them and reports what it lacks. A Mirror's
            # forced promotion must even work after the source's Secret is gone.
            *(
                {"name": volume, "secret": {"secretName": name, "defaultMode": 0o440, "optional": True}}
                for volume, name in secrets.items()
            ),
        ],
    }
    if settings.image_pull_secrets:
        spec["imagePullSecrets"] = [{"name": name} for name in settings.image_pull_secrets]
    return spec
