"""The observations that the resource loop needs while a Cluster is restored from the bucket (design 7.7)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from strandline_cluster.model import LABEL_CLUSTER, ClusterState, Object
from strandline_cluster.reasons import Reason
from strandline_cluster.restore_status import ANNOTATION_NEEDS_AUTHORIZATION
from strandline_cluster.wording import plural
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.plan import Key, Remove, is_owned
from strandline_operator.kubernetes.pod_progress import stall_time_of
from strandline_operator.kubernetes.pods import never_ran, waiting_reason
from strandline_operator.kubernetes.restore_pod import restore_set_name

_MAX_REASON = 500


def authorization_problems(
    blueprint: Blueprint, observed: Mapping[Key, Object], state: ClusterState | None
) -> list[Problem]:
    """Return a problem if `tier restore` copied a cluster with ACLs, and new brokers would not enforce any."""
    if state is None or not state.needs_authorization or blueprint.cluster.authorization is not None:
        return []
    if ("StatefulSet", blueprint.set_name) in observed:
        return []  # The brokers exist already.
    message = (
        "the restored cluster had authorization enabled. Add spec.authorization, or allow every client everything by "
        f"removing the annotation {ANNOTATION_NEEDS_AUTHORIZATION} from the ClusterState"
    )
    return [Problem(Reason.RESTORE_STALLED, message)]


def removal_of_restore(blueprint: Blueprint, observed: Mapping[Key, Object]) -> list[Remove]:
    """Return the step that removes the restore pod, if it still exists."""
    name = restore_set_name(blueprint.name)
    obj = observed.get(("StatefulSet", name))
    if obj is None or obj["metadata"].get("deletionTimestamp") or not is_owned(obj, blueprint.cluster.uid):
        return []
    return [Remove("StatefulSet", name, obj["metadata"]["uid"])]


async def volume_problems(client: KubernetesClient, blueprint: Blueprint) -> list[Problem]:
    """Return a problem if volumes of an earlier Cluster of this name have outlived its state."""
    claims, _ = await client.list(
        "PersistentVolumeClaim", blueprint.namespace, {LABEL_CLUSTER: blueprint.name}
    )
    if not claims:
        return []
    message = (
        f"an earlier Cluster {blueprint.name} left {plural(len(claims), 'volume')} but no ClusterState. Volumes may hold "
        "records that the bucket lacks. To start from the volumes, delete the Cluster with deletionPolicy Retain, its "
        "ClusterState and its PartitionSets, and apply the Cluster again. "
        "To restore from the bucket and lose those records, run: kubectl delete "
        f"persistentvolumeclaims --namespace {blueprint.namespace} --selector {LABEL_CLUSTER}={blueprint.name}"
    )
    return [Problem(Reason.RESTORE_STALLED, message)]


async def restore_pod_problems(
    client: KubernetesClient, blueprint: Blueprint, newest_warning: Callable[..., Awaitable[str]]
) -> list[Problem]:
    """Return why the restore pod is not running. `newest_warning` reads the Events of an object."""
    set_name = restore_set_name(blueprint.name)
    name = f"{set_name}-0"
    since = blueprint.cluster.meta.creation_timestamp
    pod = await client.get("Pod", blueprint.namespace, name)
    if pod is None:
        reason = await newest_warning("StatefulSet", set_name, since=since)
    else:
        reason = waiting_reason(pod)
        if not reason and never_ran(pod):
            reason = await newest_warning("Pod", name, since=since)
    if not reason:
        return []
    message = f"the restore pod {name} is not running: {reason[:_MAX_REASON]}"
    stalls_at_ms = stall_time_of(pod) if pod is not None else None
    return [Problem(Reason.PODS_NOT_RUNNING, message, stalls_at_ms=stalls_at_ms)]
