"""Tells a pod that starts slowly from a pod that will not start without help. Pure.

A pod *makes progress* when one of its conditions changes: it is scheduled, gets its sandbox, is initialized, or becomes
ready. Deadlines count from the last progress. The pod stores that time, so they survive a restart of the operator, and a
pod that is replaced begins again.

| the pod | stalls after |
|---|---|
| has a container that cannot be pulled, created or kept running | `FAILURE_DEADLINE_MS` |
| waits for a node, a volume, a sidecar or its termination, or its broker has lost its Lease | `WAIT_DEADLINE_MS` |
| runs an init container, which may be copying a volume | `INIT_DEADLINE_MS` |
| pulls an image without an error, or its broker recovers logs or catches up | never |
"""

from __future__ import annotations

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

# The kubelet has tried three or four times by then.
FAILURE_DEADLINE_MS: Final = 90_000
# An autoscaler needs several minutes for a node, and a volume needs six minutes to leave a failed node.
WAIT_DEADLINE_MS: Final = 600_000
INIT_DEADLINE_MS: Final = 3_600_000
# An init container is named once it has run for this long.
_LONG_INIT_MS: Final = 60_000
# A container that has crashed repeatedly counts as failing until it has run for this long.
_PROBATION_MS: Final = 60_000


def stall_time_of(pod: Object) -> float:
    """Return the wall-clock milliseconds at which a pod that does not run has waited too long, or `NEVER`."""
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
    if status is None or _running_for_less_than(status, _LONG_INIT_MS, now_ms):
        return ""
    name, metadata = status["name"], pod["metadata"]
    return f"init container {name} has not finished; see kubectl logs {metadata['name']} --container {name}"


def silent_failure(pod: Object, now_ms: int, *, holds_lease: bool) -> str:
    """Describe why a pod that is past its deadline and shows no error needs help, or return an empty string."""
    if is_ready(pod):
        return ""
    if pod["metadata"].get("deletionTimestamp"):
        return f"it does not terminate; check its node {(pod.get('spec') or {}).get('nodeName', '')}"
    restarted = _restarted_container(pod)
    if restarted is not None:
        # A container in a crash loop runs briefly at every attempt, which must not clear the `Stalled` condition.
        if _running_for_less_than(restarted, _PROBATION_MS, now_ms):
            last_exit = describe_exit(restarted["lastState"]["terminated"])
            return f"container {restarted['name']} keeps restarting: {last_exit}"
        if _running_for_less_than(restarted, WAIT_DEADLINE_MS, now_ms):
            return ""
    if only_sidecar_is_unready(pod):
        names = [status["name"] for status in container_statuses(pod) if not status.get("ready")]
        return f"container {', '.join(names)} does not become ready; check its log and its readiness probe"
    # A broker recovers its logs before it takes its Lease, and passes the startup probe only after that.
    if holds_lease or not broker_status(pod).get("started"):
        return ""
    return "its broker has lost its Lease; check the pod's log and its node"


def waiting_since(pod: Object) -> str:
    """Return the time from which a pod's Events can explain its wait. Scheduling resolves the warnings before it."""
    for condition in (pod.get("status") or {}).get("conditions") or ():
        is_scheduled = condition.get("type") == "PodScheduled" and condition.get("status") == "True"
        if is_scheduled and condition.get("lastTransitionTime"):
            return str(condition["lastTransitionTime"])
    return str(pod["metadata"].get("creationTimestamp", ""))


def _last_progress_ms(pod: Object) -> int | None:
    times = [pod["metadata"].get("creationTimestamp")]
    conditions = (pod.get("status") or {}).get("conditions") or ()
    times += (condition.get("lastTransitionTime") for condition in conditions)
    return max((parse_time_ms(time) for time in times if time), default=None)


def _running_init_container(pod: Object) -> Object | None:
    """Return the status of the init container that the pod waits for. Sidecars are init containers that keep running."""
    specs = (pod.get("spec") or {}).get("initContainers") or ()
    sidecars = {spec.get("name") for spec in specs if spec.get("restartPolicy") == "Always"}
    statuses: list[Object] = (pod.get("status") or {}).get("initContainerStatuses") or []
    for status in statuses:
        is_awaited = status.get("name") not in sidecars or not status.get("started")
        if is_awaited and "running" in (status.get("state") or {}):
            return status
    return None


def _restarted_container(pod: Object) -> Object | None:
    """Return the status of an unready container that runs again after repeated restarts and a recent failure."""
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
