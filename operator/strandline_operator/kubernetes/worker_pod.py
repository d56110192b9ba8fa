"""Builds the Kubernetes objects that run a *worker*: the process that copies a Mirror's topics, or that writes a Table.

Each Mirror and each Table has its own worker. `worker_children` returns its ServiceAccount, Role, RoleBinding,
NetworkPolicy and Deployment, without any I/O. The caller describes what differs between the two kinds in a `WorkerPod`.

- A worker connects to foreign systems, so its pod shares nothing with the brokers: no ServiceAccount, no bucket
  credentials and no `spec.pod` additions.
- A worker runs the operator's version, because the two share the status of the worker's resource.
- The pod belongs to a Deployment, which replaces it after the loss of its node. The old pod may still be running then,
  so each kind of worker must tolerate a second instance.
- The objects lack the label that a Cluster's own objects have, so that no Service or watch mistakes them for a
  broker's.
"""

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any, Final

from strandline_cluster.model import API_VERSION, GROUP, KINDS, Cluster, Object, ObjectMeta
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.workers import WorkerKind
from strandline_operator.controller.world import is_paused
from strandline_operator.kubernetes import objects
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.names import FIELD_MANAGER, KEEP_ANNOTATIONS, TMP_VOLUME, checksum
from strandline_operator.kubernetes.settings import OperatorSettings

# Each Secret is mounted in the subdirectory that `volume_name` returns.
SECRETS_DIRECTORY: Final = "/etc/strandline"
ANNOTATION_AZURE_CLIENT: Final = "azure.workload.identity/client-id"
# Gives a Table's writer the id of the cluster of which its Cluster is a copy.
COPIED_FROM_VARIABLE: Final = "STRANDLINE_COPIED_FROM"
_RBAC: Final = "rbac.authorization.k8s.io"


@dataclasses.dataclass(frozen=True, slots=True)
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
    account_annotations: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The annotations that bind the worker's ServiceAccount to a cloud identity."""
    environment: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The container's variables. Unlike a new argument, a new variable does not stop a worker with an older image."""


def owner_label(worker: WorkerKind) -> str:
    """Return the label whose value is the name of a worker's resource."""
    return f"{GROUP}/{worker.component}"


def secret_names(spec: Mapping[str, Any], fields: Sequence[str]) -> dict[str, str]:
    """Return the names of the Secrets that a spec refers to, by field, as `WorkerPod.secrets` needs them.

    Each of `fields` is a dotted path such as `values.schemaRegistry`. A field that is unset or has no `secretName` is
    left out.
    """
    names = {}
    for field in fields:
        value = spec
        for part in field.split("."):
            value = value.get(part) or {}
        if "secretName" in value:
            names[field] = value["secretName"]
    return names


def volume_name(field: str) -> str:
    """Return the name of the volume for a field's Secret, which is the last part of the field's path in lower case."""
    return field.rpartition(".")[2].lower()


def open_address(cluster: Cluster, namespace: str, settings: OperatorSettings) -> str | None:
    """Return the address at which a worker can reach the Cluster without credentials or TLS, or None if there is none.

    The worker uses this address if its resource has no connection settings for the Cluster.
    """
    blueprint = Blueprint(cluster, namespace, settings, cluster.replicas)
    for listener in blueprint.listeners:
        if listener.security_protocol == "PLAINTEXT" and not listener.external:
            return f"{blueprint.service_host(blueprint.bootstrap_service)}:{listener.port}"
    return None


def is_suspended(cluster: Cluster) -> bool:
    """Return whether the Cluster is suspended, so that its workers must stop.

    While a Cluster is paused, a change of `spec.suspended` has no effect on its brokers. The Cluster's status then
    tells whether they are really stopped.
    """
    if not is_paused(cluster.meta):
        return cluster.suspended
    conditions = cluster.status.get("conditions") or ()
    return any((entry["type"], entry["status"]) == (Reason.SUSPENDED, "True") for entry in conditions)


def worker_children(
    pod: WorkerPod, owner: ObjectMeta, namespace: str, settings: OperatorSettings, *, is_stopped: bool
) -> list[Object]:
    """Return the objects that run the worker of `owner`, which is a Mirror or a Table.

    The Deployment comes last, because its pod needs the other objects. With `is_stopped`, it has no pod.
    """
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
    account_metadata = metadata | {"annotations": {**pod.account_annotations, **KEEP_ANNOTATIONS}}
    children = [
        child("v1", "ServiceAccount", metadata=account_metadata, automountServiceAccountToken=False),
        child(f"{_RBAC}/v1", "Role", rules=rules),
        child(
            f"{_RBAC}/v1",
            "RoleBinding",
            roleRef={"apiGroup": _RBAC, "kind": "Role", "name": name},
            subjects=[{"kind": "ServiceAccount", "name": name, "namespace": namespace}],
        ),
    ]
    if settings.network_policy:
        # A policy without ingress rules denies all incoming connections. Outgoing ones are not restricted, because the
        # addresses that a worker connects to are in its Secrets.
        policy = {"podSelector": {"matchLabels": selector}, "policyTypes": ["Ingress"]}
        children.append(child("networking.k8s.io/v1", "NetworkPolicy", spec=policy))
    deployment = {
        "replicas": 0 if is_stopped else 1,
        "revisionHistoryLimit": 1,
        # This stops the old pod before it starts the new one. The strategy Recreate would also wait until the old pod
        # is gone, which a pod on a lost node can delay indefinitely.
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}},
        "selector": {"matchLabels": selector},
        "template": {
            "metadata": _pod_metadata(pod, labels),
            "spec": _pod_spec(pod, owner, settings),
        },
    }
    return [*children, child("apps/v1", "Deployment", spec=deployment)]


def _pod_metadata(pod: WorkerPod, labels: Mapping[str, str]) -> dict[str, Any]:
    annotations = {objects.ANNOTATION_EVICTABLE_VOLUMES: TMP_VOLUME}
    if pod.account_annotations:
        # Cloud providers read the ServiceAccount only at pod admission, so a change must replace the pod.
        annotations[objects.ANNOTATION_IDENTITY] = checksum(pod.account_annotations)
    if ANNOTATION_AZURE_CLIENT in pod.account_annotations:
        labels = {**labels, objects.LABEL_AZURE_IDENTITY: "true"}
    return {"labels": labels, "annotations": annotations}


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
    if pod.environment:
        container["env"] = [{"name": name, "value": value} for name, value in pod.environment.items()]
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
