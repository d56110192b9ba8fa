"""Builds the objects of a Cluster that is being restored (design 7.7, ADR 14). Pure.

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
    dropped = objects.broker_only_volumes(blueprint)

    def without_dropped(container: dict[str, Any]) -> dict[str, Any]:
        mounts = [one for one in container.get("volumeMounts", ()) if one["name"] not in dropped]
        return {**container, "volumeMounts": mounts}

    source = objects.bucket_volumes(
        BootstrapSpec.of(blueprint.cluster.spec).source or {},
        "source",
        _SOURCE_KEYS_DIRECTORY,
        _SOURCE_CA_DIRECTORY,
    )
    container = {
        key: value
        for key, value in without_dropped(broker["containers"][0]).items()
        if key not in _BROKER_ONLY
    }
    container["command"] = ["strandline", "tier", "bootstrap", f"--cluster-name={blueprint.name}"]
    if as_of := BootstrapSpec.of(blueprint.cluster.spec).as_of:
        # An older image would ignore the field and restore the present. It rejects this option.
        container["command"].append(f"--as-of={as_of}")
    if _SOURCE_KEYS_DIRECTORY in source:
        container["command"].append(f"--source-credentials-directory={_SOURCE_KEYS_DIRECTORY}")
    if _SOURCE_CA_DIRECTORY in source:
        container["command"].append(f"--source-ca-file={_SOURCE_CA_DIRECTORY}/{objects.BUCKET_CA_FILE}")
    container["volumeMounts"] += [
        {"name": one["name"], "mountPath": path, "readOnly": True} for path, one in source.items()
    ]
    # Objects from another bucket pass through temporary files, which are too large for /tmp.
    environment = [one for one in container["env"] if one["name"] != "TMPDIR"]
    container["env"] = [*environment, {"name": "TMPDIR", "value": objects.VOLUME_DIRECTORY}]
    container["resources"] = _with_storage(container["resources"])
    container["terminationMessagePolicy"] = "FallbackToLogsOnError"
    spec = {
        key: value
        for key, value in broker.items()
        if key not in ("topologySpreadConstraints", "initContainers")
    }
    if init := [
        without_dropped(one)
        for one in broker.get("initContainers", ())
        if one["name"] != PERMISSIONS_CONTAINER
    ]:
        spec["initContainers"] = init
    volumes = [one for one in broker["volumes"] if one["name"] not in dropped]
    return spec | {
        "containers": [container],
        "volumes": [*volumes, {"name": DATA_VOLUME, "emptyDir": {}}, *source.values()],
    }


def _with_storage(resources: dict[str, Any]) -> dict[str, Any]:
    """Return the brokers' resources with room for the emptyDir. Without it, the kubelet could evict the pod repeatedly."""

    def raised(amounts: dict[str, Any]) -> dict[str, Any]:
        return amounts | {_STORAGE: max(STORAGE_REQUEST, str(amounts.get(_STORAGE, 0)), key=parse_quantity)}

    limits = resources.get("limits") or {}
    return {
        **resources,
        "requests": raised(resources.get("requests") or {}),
        **({"limits": raised(limits)} if _STORAGE in limits else {}),
    }
