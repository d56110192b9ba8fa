"""Builds the Kubernetes objects of a Mirror. Pure.

The copier connects to a foreign cluster, so its pod shares nothing with the brokers: no ServiceAccount, no bucket
credentials and no `spec.pod` additions. It runs the operator's image, because the two share the Mirror's status.

The pod belongs to a Deployment, which replaces it after the loss of its node. That is safe, because brokers reject the
appends of a second copier. The objects lack the Cluster's label, so that no Service or watch mistakes them for a broker's.
"""

from __future__ import annotations

from typing import Any, Final

from strandline_cluster.model import API_VERSION, GROUP, MIRROR, Cluster, Object, Resource
from strandline_cluster.reasons import Reason
from strandline_operator.controller.world import is_paused
from strandline_operator.kubernetes import objects
from strandline_operator.kubernetes.blueprint import (
    FIELD_MANAGER,
    KEEP_ANNOTATIONS,
    TMP_VOLUME,
    Blueprint,
    OperatorSettings,
)

LABEL_MIRROR: Final = f"{GROUP}/mirror"
# The Secrets of `spec.source` and `spec.target` are mounted in subdirectories with those names.
SECRETS_DIRECTORY: Final = "/etc/strandline"
SIDES: Final = ("source", "target")
_RBAC: Final = "rbac.authorization.k8s.io"


def child_name(mirror: str) -> str:
    """Return the name of each of a Mirror's objects."""
    return f"{mirror}-mirror"


def secret_names(mirror: Resource) -> dict[str, str]:
    """Return the names of the Mirror's Secrets by side."""
    return {side: mirror.spec[side]["secretName"] for side in SIDES if mirror.spec.get(side)}


def open_address(cluster: Cluster, namespace: str, settings: OperatorSettings) -> str | None:
    """Return the address of a listener inside Kubernetes that needs no client settings, if the Cluster has one."""
    blueprint = Blueprint(cluster, namespace, settings, cluster.replicas)
    for listener in blueprint.listeners:
        if listener.security_protocol == "PLAINTEXT" and not listener.external:
            return f"{blueprint.service_host(blueprint.bootstrap_service)}:{listener.port}"
    return None


def is_suspended(cluster: Cluster) -> bool:
    """Return whether the Cluster's copiers must stop. A paused Cluster ignores `spec.suspended`, so its status decides."""
    if not is_paused(cluster.meta):
        return cluster.suspended
    conditions = cluster.status.get("conditions") or ()
    return any((entry["type"], entry["status"]) == (Reason.SUSPENDED, "True") for entry in conditions)


def mirror_children(
    mirror: Resource, cluster: Cluster, namespace: str, settings: OperatorSettings
) -> list[Object]:
    """Return the Mirror's objects. The Deployment comes last, because its pod needs the others."""
    name = child_name(mirror.meta.name)
    selector = {"app.kubernetes.io/component": "mirror", LABEL_MIRROR: mirror.meta.name}
    labels = selector | {
        "app.kubernetes.io/name": "strandline",
        "app.kubernetes.io/part-of": "strandline",
        "app.kubernetes.io/managed-by": FIELD_MANAGER,
        objects.LABEL_MIRRORS_INTO: cluster.name,
    }
    owner = {"apiVersion": API_VERSION, "kind": MIRROR, "name": mirror.meta.name, "uid": mirror.meta.uid}
    metadata = {
        "name": name,
        "namespace": namespace,
        "labels": labels,
        "annotations": dict(KEEP_ANNOTATIONS),
        # Blocking the owner's deletion would require permission on its finalizers.
        "ownerReferences": [{**owner, "controller": True, "blockOwnerDeletion": False}],
    }

    def child(api_version: str, kind: str, **parts: Any) -> Object:
        return {"apiVersion": api_version, "kind": kind, "metadata": metadata, **parts}

    own = {"apiGroups": [GROUP], "resourceNames": [mirror.meta.name]}
    rules = [
        {**own, "resources": ["mirrors"], "verbs": ["get"]},
        {**own, "resources": ["mirrors/status"], "verbs": ["patch"]},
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
        # The copier accepts no connections. Its egress stays open, because only the Secret names the source.
        policy = {"podSelector": {"matchLabels": selector}, "policyTypes": ["Ingress"]}
        children.append(child("networking.k8s.io/v1", "NetworkPolicy", spec=policy))
    deployment = {
        "replicas": 0 if is_suspended(cluster) else 1,
        "revisionHistoryLimit": 1,
        # Recreate would wait for a pod on a lost node.
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}},
        "selector": {"matchLabels": selector},
        "template": {
            "metadata": {"labels": labels, "annotations": {objects.ANNOTATION_EVICTABLE_VOLUMES: TMP_VOLUME}},
            "spec": _pod_spec(mirror, _command(mirror, cluster, namespace, settings), settings),
        },
    }
    return [*children, child("apps/v1", "Deployment", spec=deployment)]


def _command(mirror: Resource, cluster: Cluster, namespace: str, settings: OperatorSettings) -> list[str]:
    command = ["strandline", "mirror", "serve", f"--name={mirror.meta.name}", f"--uid={mirror.meta.uid}"]
    command.append(f"--cluster-id={cluster.status['clusterId']}")
    if not mirror.spec.get("target"):
        command.append(f"--server={open_address(cluster, namespace, settings)}")
    return command


def _pod_spec(mirror: Resource, command: list[str], settings: OperatorSettings) -> dict[str, Any]:
    secrets = secret_names(mirror)
    container = {
        "name": "copier",
        "image": settings.image,
        "imagePullPolicy": settings.image_pull_policy,
        "command": command,
        "resources": settings.resources,
        "securityContext": objects.container_security_context(),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            {"name": TMP_VOLUME, "mountPath": "/tmp"},  # noqa: S108 - a volume of this pod
            *(
                {"name": side, "mountPath": f"{SECRETS_DIRECTORY}/{side}", "readOnly": True}
                for side in secrets
            ),
        ],
    }
    spec: dict[str, Any] = {
        "serviceAccountName": child_name(mirror.meta.name),
        "automountServiceAccountToken": True,
        "enableServiceLinks": False,
        "securityContext": objects.pod_security_context(settings),
        "containers": [container],
        "volumes": [
            {"name": TMP_VOLUME, "emptyDir": {"sizeLimit": "64Mi"}},
            # The Secrets are optional, because a forced promotion must work after the source's Secret is gone.
            *(
                {"name": side, "secret": {"secretName": name, "defaultMode": 0o440, "optional": True}}
                for side, name in secrets.items()
            ),
        ],
    }
    if settings.image_pull_secrets:
        spec["imagePullSecrets"] = [{"name": name} for name in settings.image_pull_secrets]
    return spec
