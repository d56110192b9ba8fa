"""Builds the objects of a Cluster that is being restored from a bucket (ADR 14). This module does no I/O.

A new Cluster with a bucket restores the data of an earlier cluster, if there is one, before any broker starts. In that
phase the operator runs a single *restore pod* instead of the brokers. The pod runs `strandline tier bootstrap`, in a
StatefulSet of its own.

The pod must reach the bucket as a broker would, so its template is derived from the brokers' template:

- It keeps their ServiceAccount, bucket credentials, scheduling and `spec.pod` additions, except for the sidecars and the
  rules that place the brokers relative to each other.
- It has none of their other Secrets, and has an emptyDir in place of their data volume.
- It has other labels, so that no Service, PodDisruptionBudget or watch mistakes it for a broker.
- If the data comes from another bucket, called the *source*, the pod also mounts that bucket's credentials and CA.
"""

from typing import Any, Final

from strandline_cluster.access.tenancy import matches
from strandline_cluster.bucket.restore_status import REQUIRED, BootstrapSpec
from strandline_cluster.model import GROUP, LABEL_CLUSTER, MALFORMED, Object
from strandline_cluster.validation.quantity import parse_quantity
from strandline_operator.kubernetes import objects
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.names import DATA_VOLUME, PERMISSIONS_CONTAINER

# The restore pod has the Cluster's name in this label, instead of in the label that brokers have.
LABEL_RESTORES: Final = f"{GROUP}/restores"
_SOURCE_KEYS_DIRECTORY: Final = "/etc/strandline/source-credentials"
_SOURCE_CA_DIRECTORY: Final = "/etc/strandline/source-ca"
_BROKER_ONLY_FIELDS: Final = ("ports", "startupProbe", "readinessProbe", "livenessProbe", "lifecycle")
_REQUIRED_TERMS: Final = "requiredDuringSchedulingIgnoredDuringExecution"
_EPHEMERAL_STORAGE: Final = "ephemeral-storage"
# The temporary files of a restore (`strandline_backup.restore.spool.SPOOL_BYTES`), plus 1 GiB for logs and /tmp.
STORAGE_REQUEST: Final = "5Gi"
# A restore also downloads the tails (`strandline_backup.restore.tails.piece_store.SCRATCH_BYTES`).
STORAGE_REQUEST_WITH_TAILS: Final = "9Gi"


def restore_set_name(cluster: str) -> str:
    """Return the name of the StatefulSet. Its only pod has the suffix `-0`."""
    return f"{cluster}-restore"


def restore_children(blueprint: Blueprint, *, with_pod: bool, was_evicted: bool = False) -> list[Object]:
    """Return the objects of a Cluster during its restore. They never include the brokers' StatefulSet.

    With `with_pod`, they include the restore pod's StatefulSet, and the Role has the permissions that this pod needs.
    The caller passes False while the restore cannot start, for example because the Cluster has no bucket.
    `was_evicted` means that a kubelet has evicted an earlier restore pod of this Cluster.
    """
    children = [obj for obj in objects.children(blueprint) if obj["kind"] != "StatefulSet"]
    if not with_pod:
        return children
    role = next(obj for obj in children if obj["kind"] == "Role")
    # The restore creates these objects from the bucket, and deletes those that an earlier attempt has left behind.
    resources = ["accessrules", "partitionsets", "topics"]
    role["rules"].append({"apiGroups": [GROUP], "resources": resources, "verbs": ["create", "delete"]})
    role["rules"].append({"apiGroups": [GROUP], "resources": ["topics"], "verbs": ["patch"]})
    return [*children, _stateful_set(blueprint, _storage_request(blueprint, was_evicted=was_evicted))]


def _stateful_set(blueprint: Blueprint, storage_request: str) -> Object:
    template = objects.pod_template(blueprint)
    selector = {"app.kubernetes.io/component": "restore", LABEL_RESTORES: blueprint.name}
    labels = {key: value for key, value in template["metadata"]["labels"].items() if key != LABEL_CLUSTER}
    labels |= objects.identity_labels(BootstrapSpec.of(blueprint.cluster.spec).source or {})
    spec = {
        "replicas": 1,
        "serviceName": blueprint.headless_service,
        # With OrderedReady, Kubernetes would wait for a pod that cannot start, instead of applying a corrected
        # template.
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": selector},
        "template": {
            "metadata": {**template["metadata"], "labels": labels | selector},
            "spec": _pod_spec(blueprint, template["spec"], template["metadata"]["labels"], storage_request),
        },
    }
    return blueprint.object("apps/v1", "StatefulSet", restore_set_name(blueprint.name), spec=spec)


def _pod_spec(
    blueprint: Blueprint, broker_spec: dict[str, Any], broker_labels: dict[str, str], storage_request: str
) -> dict[str, Any]:
    """Return the spec of the restore pod, given that of a broker's pod."""
    bootstrap = BootstrapSpec.of(blueprint.cluster.spec)
    dropped_volumes = objects.broker_only_volumes(blueprint)
    source_volumes = objects.bucket_volumes(
        bootstrap.source or {}, "source", _SOURCE_KEYS_DIRECTORY, _SOURCE_CA_DIRECTORY
    )
    container = _restore_container(
        _without_mounts(broker_spec["containers"][0], dropped_volumes),
        _restore_command(blueprint.name, source_volumes),
        source_volumes,
    )
    container["resources"] = _with_storage(container["resources"], storage_request)
    init_containers = [
        _without_mounts(init_container, dropped_volumes)
        for init_container in broker_spec.get("initContainers", ())
        if init_container["name"] != PERMISSIONS_CONTAINER
    ]
    volumes = [volume for volume in broker_spec["volumes"] if volume["name"] not in dropped_volumes]

    spec = {
        key: value
        for key, value in broker_spec.items()
        if key not in ("topologySpreadConstraints", "affinity", "initContainers")
    }
    if affinity := _restore_affinity(broker_spec.get("affinity", {}), broker_labels):
        spec["affinity"] = affinity
    if init_containers:
        spec["initContainers"] = init_containers
    spec["containers"] = [container]
    spec["volumes"] = [*volumes, {"name": DATA_VOLUME, "emptyDir": {}}, *source_volumes.values()]
    return spec


def _restore_affinity(broker_affinity: Object, broker_labels: dict[str, str]) -> Object:
    """Return the brokers' affinity without the required terms that select the brokers themselves.

    With such an affinity, the restore pod would wait for brokers that start only after it. With such an anti-affinity, it
    would keep a broker off its node while it terminates. The scheduler may then retry that broker only after five minutes
    (kubernetes/kubernetes#134393).
    """
    affinity = dict(broker_affinity)
    try:
        for kind in ("podAffinity", "podAntiAffinity"):
            rules = dict(affinity.pop(kind, None) or {})
            terms = rules.pop(_REQUIRED_TERMS, None) or ()
            if kept_terms := [term for term in terms if not _selects(term, broker_labels)]:
                rules[_REQUIRED_TERMS] = kept_terms
            if rules:
                affinity[kind] = rules
    except MALFORMED:
        return broker_affinity  # The CRD does not validate this field, so the API server names the mistake.
    return affinity


def _selects(term: Object, labels: dict[str, str]) -> bool:
    selector = term.get("labelSelector")
    return selector is not None and matches(selector, labels)


def _without_mounts(container: Object, volume_names: set[str]) -> Object:
    mounts = [mount for mount in container.get("volumeMounts", ()) if mount["name"] not in volume_names]
    return {**container, "volumeMounts": mounts}


def _restore_command(cluster_name: str, source_volumes: dict[str, Object]) -> list[str]:
    command = ["strandline", "tier", "bootstrap", f"--cluster-name={cluster_name}"]
    if _SOURCE_KEYS_DIRECTORY in source_volumes:
        command.append(f"--source-credentials-directory={_SOURCE_KEYS_DIRECTORY}")
    if _SOURCE_CA_DIRECTORY in source_volumes:
        command.append(f"--source-ca-file={_SOURCE_CA_DIRECTORY}/{objects.BUCKET_CA_FILE}")
    return command


def _restore_container(broker: Object, command: list[str], source_volumes: dict[str, Object]) -> Object:
    """Return the broker's container, changed to run `command`. `source_volumes` is keyed by mount path."""
    container = {key: value for key, value in broker.items() if key not in _BROKER_ONLY_FIELDS}
    container["command"] = command
    source_mounts = [
        {"name": volume["name"], "mountPath": path, "readOnly": True}
        for path, volume in source_volumes.items()
    ]
    container["volumeMounts"] = [*container["volumeMounts"], *source_mounts]
    # Objects from another bucket pass through temporary files. Those are too large for the size limit of /tmp, so they
    # go to the emptyDir that replaces the data volume.
    environment = [variable for variable in container["env"] if variable["name"] != "TMPDIR"]
    container["env"] = [*environment, {"name": "TMPDIR", "value": objects.VOLUME_DIRECTORY}]
    container["terminationMessagePolicy"] = "FallbackToLogsOnError"
    return container


def _storage_request(blueprint: Blueprint, *, was_evicted: bool) -> str:
    """Return the scratch space to request. The operator reads no bucket, so the source is taken to be alike.

    A first start has nothing to restore, and must not stay pending on a small node. So unless the spec shows that there is
    a source, the pod uses the node's free space without a request, until a kubelet evicts it.
    """
    bootstrap = BootstrapSpec.of(blueprint.cluster.spec)
    names_source = bool(bootstrap.cluster_id or bootstrap.as_of) or bootstrap.source is not None
    if not (bootstrap.from_bucket == REQUIRED or names_source or was_evicted):
        return "0"
    return STORAGE_REQUEST_WITH_TAILS if blueprint.chosen_settings.has_tails else STORAGE_REQUEST


def _with_storage(resources: dict[str, Any], minimum: str) -> dict[str, Any]:
    """Return the brokers' resources with at least `minimum` of ephemeral storage.

    The emptyDir counts as ephemeral storage, and the kubelet could evict the pod repeatedly for using more than it has
    requested. No limit is added. An existing limit must admit tails, because the source may have them and the kubelet
    would then evict the pod on every node. Even a request of 0 is written, because it would default to that limit.
    """

    def with_storage(amounts: dict[str, Any], least: str) -> dict[str, Any]:
        return amounts | {
            _EPHEMERAL_STORAGE: max(least, str(amounts.get(_EPHEMERAL_STORAGE, 0)), key=parse_quantity)
        }

    limits = resources.get("limits") or {}
    result = {**resources, "requests": with_storage(resources.get("requests") or {}, minimum)}
    if _EPHEMERAL_STORAGE in limits:
        result["limits"] = with_storage(limits, STORAGE_REQUEST_WITH_TAILS)
    return result
