"""Checks whether a Cluster can be restored from its bucket, and explains why a restore does not progress.

A new Cluster can start from the records that an earlier Cluster uploaded to a bucket
(docs/design/backup.md#restoring-from-the-manifest). Before any broker starts, the operator runs a *restore pod*, which
recreates the cluster's state in Kubernetes. That pod has a StatefulSet of its own, which `kubernetes.restore_pod` builds.

`ResourceLoop` calls the functions here at three points:

1. Before the restore pod starts, `volume_problems` and `authorization_problems` look for reasons to wait for the user.
2. While the pod should be running, `restore_pod_problems` reports why it is not, and `eviction_problems` why it
   has started again.
3. After the restore, `removal_of_restore` removes the pod.
"""

from collections.abc import Awaitable, Callable, Mapping

from strandline_cluster.bucket.restore_status import (
    ANNOTATION_NEEDS_AUTHORIZATION,
)
from strandline_cluster.model import LABEL_CLUSTER, ClusterState, Object
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import plural
from strandline_operator.controller.status.conditions import NEVER, Problem
from strandline_operator.kubernetes.access import authorizer_settings
from strandline_operator.kubernetes.blueprint import Blueprint
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.plan import Key, Remove, is_owned
from strandline_operator.kubernetes.pod_progress import long_wait_for_scheduler, stall_time_of
from strandline_operator.kubernetes.pods import never_ran, waiting_reason
from strandline_operator.kubernetes.restore_pod import STORAGE_REQUEST_WITH_TAILS, restore_set_name

# The length to which Kubernetes' explanation for a pod is cut in the status.
_MAX_REASON_LENGTH = 500


def authorization_problems(
    blueprint: Blueprint, observed: Mapping[Key, Object], state: ClusterState | None
) -> list[Problem]:
    """Return a problem if the restored cluster enforced ACLs, but the new Cluster's spec leaves them off.

    The brokers would give every client access to the restored records, so they do not start until the user has decided.
    The command `tier restore` marks the ClusterState for this check.
    """
    has_authorization = blueprint.cluster.authorization is not None or bool(
        authorizer_settings(blueprint.cluster)
    )
    if state is None or not state.needs_authorization or has_authorization:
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
    """Return a problem if volumes of an earlier Cluster of this name have outlived its state.

    Those volumes may hold records that never reached the bucket. A restore would lose them, so the user must choose.
    """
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
    client: KubernetesClient, blueprint: Blueprint, newest_warning: Callable[..., Awaitable[str]], now_ms: int
) -> list[Problem]:
    """Return a problem if there is a known reason why the restore pod is not running.

    The reason comes from the pod's status, or else from an Event. `newest_warning` takes an object's kind and name, and
    returns the message of its newest warning Event since the given time, or an empty string.
    """
    set_name = restore_set_name(blueprint.name)
    name = f"{set_name}-0"
    # Older Events belong to an earlier Cluster of the same name.
    since = blueprint.cluster.meta.creation_timestamp
    pod = await client.get("Pod", blueprint.namespace, name)
    if pod is None:
        reason = await newest_warning("StatefulSet", set_name, since=since)
    else:
        reason = waiting_reason(pod)
        if not reason and never_ran(pod):
            reason = await newest_warning("Pod", name, since=since) or long_wait_for_scheduler(pod, now_ms)
    if not reason:
        return []
    message = f"the restore pod {name} is not running: {reason[:_MAX_REASON_LENGTH]}"
    stalls_at_ms = stall_time_of(pod) if pod is not None else None
    return [Problem(Reason.PODS_NOT_RUNNING, message, stalls_at_ms=stalls_at_ms)]


async def eviction_problems(
    blueprint: Blueprint, newest_warning: Callable[..., Awaitable[str]]
) -> list[Problem]:
    """Return a problem if a kubelet has evicted the restore pod, for example for its temporary files.

    The StatefulSet replaces an evicted pod at once, so only the Event shows the eviction. The Event outlasts a correction,
    so the problem has no deadline.
    """
    name = f"{restore_set_name(blueprint.name)}-0"
    since = blueprint.cluster.meta.creation_timestamp
    eviction = await newest_warning("Pod", name, since=since, reason="Evicted")
    if not eviction:
        return []
    message = (
        f"the restore pod {name} was evicted and starts again: {eviction[:_MAX_REASON_LENGTH].rstrip('. ')}. If this "
        "repeats, request more of that resource, or use larger nodes. A source with tails needs "
        f"{STORAGE_REQUEST_WITH_TAILS} of ephemeral-storage in spec.pod.resources"
    )
    return [Problem(Reason.PODS_NOT_RUNNING, message, stalls_at_ms=NEVER)]
