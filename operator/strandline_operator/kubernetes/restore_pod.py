"""Builds the objects of a Cluster that is being restored from a bucket (ADR 14). Pure.

The restore pod derives from the brokers' template, so it has their ServiceAccount, bucket credentials, scheduling and
`spec.pod` additions. It has none of their other Secrets, and an emptyDir in place of their volume. Its labels differ, so
that no Service, PodDisruptionBudget or watch mistakes it for a broker.
"""

from __future__ import annotations

from typing import Any, Final

from strandline_cluster.model import GROUP, LABEL_CLUSTER, Object
from strandline_cluster.restore_status import BootstrapSpec
from strandline_cluster.validation.quantity import parse_quantity
from strandline_operator.kubernetes import objects
from strandline_operator.kubernetes.blueprint import DATA_VOLUME, PERMISSIONS_CONTAINER, Blueprint

LABEL_RESTORES: Final = f"{GROUP}/restores"
_SOURCE_KEYS_DIRECTORY: Final = "/etc/strandline/source-credentials"
_SOURCE_CA_DIRECTORY: Final = "/etc/strandline/source-ca"
_BROKER_ONLY: Final = ("ports", "startupProbe", "readinessProbe", "livenessProbe", "lifecycle")
_STORAGE: Final = "ephemeral-storage"
# The temporary files of a restore (`strandline_tiered.restore.spool.SPOOL_BYTES`), plus 1 GiB for logs and /tmp.
STORAGE_REQUEST: Final = "5Gi"


def restore_set_name(cluster: str) -> str:
    """Return the name of the StatefulSet. Its only pod has the suffix `-0`."""
    return f"{cluster}-restore"


def restore_children(blueprint: Blueprint, *, with_pod: bool) -> list[Object]:
    """Return the Cluster's objects without the brokers' StatefulSet, and with the permissions that a restore needs."""
    children = [obj for obj in objects.children(blueprint) if obj["kind"] != "StatefulSet"]
    if not with_pod:
        return children
    role = next(obj for obj in children if obj["kind"] == "Role")
    resources = ["accessrules", "partitionsets", "topics"]
    role["rules"].append({"apiGroups": [GROUP], "resources": resources, "verbs": ["create", "delete"]})
    role["rules"].append({"apiGroups": [GROUP], "resources": ["topics"], "verbs": ["patch"]})
    return [*children, _stateful_set(blueprint)]


def _stateful_set(blueprint: Blueprint) -> Object:
    template = objects.pod_template(blueprint)
    selector = {"app.kubernetes.io/component": "restore", LABEL_RESTORES: blueprint.name}
    labels = {key: value for key, value in template["metadata"]["labels"].items() if key != LABEL_CLUSTER}
    labels |= objects.identity_labels(BootstrapSpec.of(blueprint.cluster.spec).source or {})
    spec = {
        "replicas": 1,
        "serviceName": blueprint.headless_service,
        # With OrderedReady, a pod that cannot start would block the corrected template.
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": selector},
        "template": {
            "metadata": {**template["metadata"], "labels": labels | selector},
            "spec": _pod_spec(blueprint, template["spec"]),
        },
    }
    return blueprint.object("apps/v1", "StatefulSet", restore_set_name(blueprint.name), spec=spec)


def _pod_spec(blueprint: Blueprint, broker: dict[str, Any]) -> dict[str, Any]:
    """Return the spec of the restore pod, given that of a broker's pod."""
    bootstrap = BootstrapSpec.of(blueprint.cluster.spec)
    dropped_volumes = objects.broker_only_volumes(blueprint)
    source_volumes = objects.bucket_volumes(
        bootstrap.source or {}, "source", _SOURCE_KEYS_DIRECTORY, _SOURCE_CA_DIRECTORY
    )
    container = _restore_container(
        _without_mounts(broker["containers"][0], dropped_volumes),
        _restore_command(blueprint.name, bootstrap, source_volumes),
        source_volumes,
    )
    init_containers = [
        _without_mounts(init_container, dropped_volumes)
        for init_container in broker.get("initContainers", ())
        if init_container["name"] != PERMISSIONS_CONTAINER
    ]
    volumes = [volume for volume in broker["volumes"] if volume["name"] not in dropped_volumes]

    spec = {
        key: value
        for key, value in broker.items()
        if key not in ("topologySpreadConstraints", "initContainers")
    }
    if init_containers:
        spec["initContainers"] = init_containers
    spec["containers"] = [container]
    spec["volumes"] = [*volumes, {"name": DATA_VOLUME, "emptyDir": {}}, *source_volumes.values()]
    return spec


def _without_mounts(container: Object, volume_names: set[str]) -> Object:
    mounts = [mount for mount in container.get("volumeMounts", ()) if mount["name"] not in volume_names]
    return {**container, "volumeMounts": mounts}


def _restore_command(
    cluster_name: str, bootstrap: BootstrapSpec, source_volumes: dict[str, Object]
) -> list[str]:
    command = ["strandline", "tier", "bootstrap", f"--cluster-name={cluster_name}"]
    if bootstrap.as_of:
        # An older image would ignore the Cluster's field and restore the latest state. This option makes it fail instead.
        command.append(f"--as-of={bootstrap.as_of}")
    if _SOURCE_KEYS_DIRECTORY in source_volumes:
        command.append(f"--source-credentials-directory={_SOURCE_KEYS_DIRECTORY}")
    if _SOURCE_CA_DIRECTORY in source_volumes:
        command.append(f"--source-ca-file={_SOURCE_CA_DIRECTORY}/{objects.BUCKET_CA_FILE}")
    return command


def _restore_container(broker: Object, command: list[str], source_volumes: dict[str, Object]) -> Object:
    """Return the broker's container, changed to run `command`. `source_volumes` is keyed by mount path."""
    container = {key: value for key, value in broker.items() if key not in _BROKER_ONLY}
    container["command"] = command
    source_mounts = [
        {"name": volume["name"], "mountPath": path, "readOnly": True}
        for path, volume in source_volumes.items()
    ]
    container["volumeMounts"] = [*container["volumeMounts"], *source_mounts]
    # Objects from another bucket pass through temporary files, which are too large for /tmp.
    environment = [variable for variable in container["env"] if variable["name"] != "TMPDIR"]
    container["env"] = [*environment, {"name": "TMPDIR", "value": objects.VOLUME_DIRECTORY}]
    container["resources"] = _with_storage(container["resources"])
    container["terminationMessagePolicy"] = "FallbackToLogsOnError"
    return container


def _with_storage(resources: dict[str, Any]) -> dict[str, Any]:
    """Return the brokers' resources with room for the emptyDir. Without it, the kubelet could evict the pod repeatedly."""

    def raised(amounts: dict[str, Any]) -> dict[str, Any]:
        return amounts | {_STORAGE: max(STORAGE_REQUEST, str(amounts.get(_STORAGE, 0)), key=parse_quantity)}

    limits = resources.get("limits") or {}
    result = {**resources, "requests": raised(resources.get("requests") or {})}
    if _STORAGE in limits:
        result["limits"] = raised(limits)
    return result
