"""Tells a pod that starts slowly from a pod that will not start without help.

The operator reports a pod that is not running in the status of its Cluster, Mirror or Table. At first the report says
only that the pod is awaited. After a deadline the pod counts as *stalled*, which tells an administrator to act. This
module computes that deadline and describes the cause. It does no I/O.

A pod *makes progress* when one of its conditions changes: it is scheduled, gets its sandbox, is initialized, or becomes
ready. Deadlines count from the last progress. That time is in the pod's status, so a restart of the operator does not
reset a deadline, whereas replacing the pod does.

| the pod | stalls after |
|---|---|
| has a container that cannot be pulled, created or kept running | `FAILURE_DEADLINE_MS` |
| waits for a node, a volume, a sidecar or its termination, or its broker has lost its Lease | `WAIT_DEADLINE_MS` |
| runs an init container, which may be copying a volume | `INIT_DEADLINE_MS` |
| pulls an image without an error, or its broker recovers logs or catches up | never |

`stall_time_of` returns a deadline even for the last row. A broker's pod is reported only if there is also a reason to
give, and `silent_failure` gives none in those cases.
"""

from typing import Final

from strandline_cluster.model import Object
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.status.conditions import NEVER
from strandline_operator.kubernetes.pods import (
    broker_status,
    container_failure,
    container_statuses,
    describe_exit,
    is_ready,
    only_sidecar_is_unready,
    repeated_crash,
)

# By this time the kubelet has tried a failing container three or four times, so the failure is unlikely to be
# transient.
FAILURE_DEADLINE_MS: Final = 90_000
# An autoscaler needs several minutes for a node, and a volume needs six minutes to leave a failed node.
WAIT_DEADLINE_MS: Final = 600_000
INIT_DEADLINE_MS: Final = 3_600_000
# The status mentions an init container or the scheduler once a pod has waited for it this long.
_LONG_WAIT_MS: Final = 60_000
# A container that has crashed repeatedly counts as failing until it has run for this long.
_PROBATION_MS: Final = 60_000
_DEFAULT_SCHEDULER: Final = "default-scheduler"


def stall_time_of(pod: Object) -> float:
    """Return the wall-clock time in milliseconds from which a pod that is still not running counts as stalled.

    The result is `NEVER` if the pod has no timestamp to count from.
    """
    terminates_at = pod["metadata"].get("deletionTimestamp")
    if terminates_at:
        return parse_time_ms(terminates_at) + WAIT_DEADLINE_MS
    progress_ms = _last_progress_ms(pod)
    if progress_ms is None:
        return NEVER
    if container_failure(pod) or repeated_crash(pod) or _restarted_container(pod) is not None:
        return progress_ms + FAILURE_DEADLINE_MS
    if _running_init_container(pod) is not None:
        return progress_ms + INIT_DEADLINE_MS
    return progress_ms + WAIT_DEADLINE_MS


def long_init_container(pod: Object, now_ms: int) -> str:
    """Describe an init container that has kept the pod waiting for a long time, or return an empty string."""
    status = _running_init_container(pod)
    if status is None or _running_for_less_than(status, _LONG_WAIT_MS, now_ms):
        return ""
    name, metadata = status["name"], pod["metadata"]
    return f"init container {name} has not finished; see kubectl logs {metadata['name']} --container {name}"


def long_wait_for_scheduler(pod: Object, now_ms: int) -> str:
    """Describe a pod that the scheduler has neither placed nor rejected for a long time, or return an empty string.

    The scheduler waits ten minutes for a new volume before it reports anything, for example if the CSI driver is missing.
    """
    if pod["metadata"].get("deletionTimestamp"):
        return ""
    status, created_at = pod.get("status") or {}, pod["metadata"].get("creationTimestamp")
    spec = pod.get("spec") or {}
    is_undecided = (
        status.get("phase") == "Pending" and not status.get("conditions") and not spec.get("nodeName")
    )
    if not is_undecided or not created_at or now_ms < parse_time_ms(created_at) + _LONG_WAIT_MS:
        return ""
    scheduler = spec.get("schedulerName", _DEFAULT_SCHEDULER)
    message = f"the scheduler {scheduler} has not given it a node"
    claim_names = [
        volume["persistentVolumeClaim"]["claimName"]
        for volume in spec.get("volumes") or ()
        if "persistentVolumeClaim" in volume
    ]
    if scheduler != _DEFAULT_SCHEDULER or not claim_names:
        message += "; check that this scheduler runs"
    if claim_names:
        message += f"; it may be waiting for a volume, see kubectl describe pvc {' '.join(claim_names)}"
    return message


def silent_failure(pod: Object, now_ms: int, *, holds_lease: bool) -> str:
    """Describe why a pod needs help although Kubernetes reports no error for it, or return an empty string.

    The caller asks only after the pod's deadline has passed. `holds_lease` is whether the pod's broker has a valid
    Lease.
    """
    if is_ready(pod):
        return ""
    if pod["metadata"].get("deletionTimestamp"):
        node_name = (pod.get("spec") or {}).get("nodeName")
        suspect = f"node {node_name}" if node_name else "finalizers"
        return f"it does not terminate; check its {suspect}"
    restarted = _restarted_container(pod)
    if restarted is not None:
        # A container in a crash loop runs briefly at every attempt, which must not clear the `Stalled` condition.
        if _running_for_less_than(restarted, _PROBATION_MS, now_ms):
            last_exit = describe_exit(restarted["lastState"]["terminated"])
            return f"container {restarted['name']} keeps restarting: {last_exit}"
        # The container has stopped crashing, so it gets the usual time to become ready.
        if _running_for_less_than(restarted, WAIT_DEADLINE_MS, now_ms):
            return ""
    if only_sidecar_is_unready(pod):
        names = [status["name"] for status in container_statuses(pod) if not status.get("ready")]
        return f"container {', '.join(names)} does not become ready; check its log and its readiness probe"
    # A broker that holds its Lease is alive, and may be catching up. A broker that has not passed its startup probe may
    # still be recovering its logs, which it does before it takes the Lease. Any other broker has had a Lease and lost
    # it.
    if holds_lease or not broker_status(pod).get("started"):
        return ""
    return "its broker has lost its Lease; check the pod's log and its node"


def waiting_since(pod: Object) -> str:
    """Return the timestamp from which a pod's Events can explain why the pod is waiting now.

    That is when the pod was scheduled, or else when it was created. A warning from before the scheduling, such as one
    about a lack of nodes, no longer applies.
    """
    for condition in (pod.get("status") or {}).get("conditions") or ():
        is_scheduled = condition.get("type") == "PodScheduled" and condition.get("status") == "True"
        if is_scheduled and condition.get("lastTransitionTime"):
            return str(condition["lastTransitionTime"])
    return str(pod["metadata"].get("creationTimestamp", ""))


def _last_progress_ms(pod: Object) -> int | None:
    times = [pod["metadata"].get("creationTimestamp")]
    for condition in (pod.get("status") or {}).get("conditions") or ():
        # A failure to schedule is no progress. The scheduler may report it only after ten minutes.
        is_unscheduled = condition.get("type") == "PodScheduled" and condition.get("status") == "False"
        if not is_unscheduled:
            times.append(condition.get("lastTransitionTime"))
    return max((parse_time_ms(time) for time in times if time), default=None)


def _running_init_container(pod: Object) -> Object | None:
    """Return the status of the running init container that the pod waits for, or None.

    An init container with `restartPolicy: Always` is a sidecar that keeps running. The pod waits for it only until it
    has started.
    """
    specs = (pod.get("spec") or {}).get("initContainers") or ()
    sidecars = {spec.get("name") for spec in specs if spec.get("restartPolicy") == "Always"}
    statuses: list[Object] = (pod.get("status") or {}).get("initContainerStatuses") or []
    for status in statuses:
        blocks_pod = status.get("name") not in sidecars or not status.get("started")
        if blocks_pod and "running" in (status.get("state") or {}):
            return status
    return None


def _restarted_container(pod: Object) -> Object | None:
    """Return the status of a container that is probably in a crash loop although it is running right now, or None.

    Such a container is not ready, has been restarted more than once, and has failed since the pod's last progress.
    """
    progress_ms = _last_progress_ms(pod) or 0
    for status in container_statuses(pod):
        last_exit = (status.get("lastState") or {}).get("terminated") or {}
        is_retrying = "running" in (status.get("state") or {}) and not status.get("ready")
        has_failed = last_exit.get("exitCode") and status.get("restartCount", 0) > 1
        finished_ms = parse_time_ms(last_exit["finishedAt"]) if last_exit.get("finishedAt") else 0
        if is_retrying and has_failed and finished_ms > progress_ms:
            return status
    return None


def _running_for_less_than(status: Object, duration_ms: int, now_ms: int) -> bool:
    started_at = (status["state"]["running"] or {}).get("startedAt")
    return started_at is not None and now_ms < parse_time_ms(started_at) + duration_ms
