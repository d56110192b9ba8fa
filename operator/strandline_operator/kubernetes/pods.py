"""Reads the status of a Cluster's pods, and watches the pods for brokers that exit.

The functions answer questions about one pod, such as whether it is ready and why it is not running. `PodWatcher` keeps
the pods of one Cluster in memory.

The watcher also tells the controller when a broker's process has ended, so that the controller need not wait for the
broker's Lease to expire. That report must name the right process, because the restarted broker may already hold the
Lease. Each incarnation of a broker has its own id:

1. The broker writes its incarnation id to its container's termination message (`termination_message_file`).
2. When the container exits, the kubelet copies that message to the pod's status.
3. The watcher finds the id there, and reports it once.

The disappearance of a pod is not reported as an exit. A force-deleted pod may still be running on its node, and only
its Lease can show that it has stopped.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Iterable, Iterator

from strandline_cluster.model import LABEL_CLUSTER, BrokerLease, Endpoint, Object
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.stores.kubernetes_api import ApiRejection
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.kubernetes.client import KubernetesClient, WatchEvent
from strandline_operator.kubernetes.names import CONTAINER
from strandline_operator.kubernetes.services import HTTP_PORT_NAME

logger = logging.getLogger(__name__)

# Kubernetes labels each pod of a StatefulSet with its ordinal, which is the broker's id.
POD_INDEX_LABEL = "apps.kubernetes.io/pod-index"
# Begins the line of a termination message that has the incarnation id.
_INCARNATION_PREFIX = "incarnation="


def broker_id_of(pod: Object) -> int | None:
    """Return the pod's broker id, or None if it is not a broker pod."""
    text = (pod["metadata"].get("labels") or {}).get(POD_INDEX_LABEL, "")
    return int(text) if text.isascii() and text.isdigit() else None


def termination_lines(pod: Object) -> Iterator[str]:
    """Yield the lines of the broker's termination messages in the previous and the current container state."""
    status = broker_status(pod)
    for state in (status.get("lastState"), status.get("state")):
        terminated = (state or {}).get("terminated") or {}
        yield from (terminated.get("message") or "").splitlines()


def ended_incarnations(pod: Object) -> Iterator[str]:
    """Yield the incarnations that the pod's status shows as exited."""
    for line in termination_lines(pod):
        if line.startswith(_INCARNATION_PREFIX):
            yield line.removeprefix(_INCARNATION_PREFIX).strip()


def container_statuses(pod: Object) -> list[Object]:
    """Return the statuses of the pod's init containers and containers."""
    status = pod.get("status") or {}
    return [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]


def broker_status(pod: Object) -> Object:
    """Return the status of the broker's container, which is empty until the pod is scheduled."""
    for status in container_statuses(pod):
        if status.get("name") == CONTAINER:
            return status
    return {}


def is_ready(pod: Object) -> bool:
    """Return whether the pod is ready, which means that its broker is in sync in all its partitions."""
    if pod["metadata"].get("deletionTimestamp"):
        return False
    conditions = (pod.get("status") or {}).get("conditions") or ()
    return any(
        condition.get("type") == "Ready" and condition.get("status") == "True" for condition in conditions
    )


def is_starting(pod: Object, *, now_ms: int, within_s: float) -> bool:
    """Return whether a broker's pod has arrived on its node in the last `within_s`, and is not ready yet."""
    start_time = (pod.get("status") or {}).get("startTime")
    if broker_id_of(pod) is None or not start_time or is_ready(pod):
        return False
    return abs(now_ms - parse_time_ms(start_time)) < 1000 * within_s  # The node's clock may be ahead.


def is_in_grace_period(pod: Object, now_ms: int) -> bool:
    """Return whether a pod is terminating and is not overdue. Its deletionTimestamp is the end of the grace period."""
    ends_at = pod["metadata"].get("deletionTimestamp")
    return bool(ends_at) and now_ms < parse_time_ms(ends_at)


def node_of(pod: Object) -> str:
    """Return the name of the pod's node, or an empty string if it has none yet."""
    return str((pod.get("spec") or {}).get("nodeName") or "")


def is_unschedulable(pod: Object) -> bool:
    """Return whether the scheduler has found no node for a pod."""
    if pod["metadata"].get("deletionTimestamp"):
        return False
    return any(
        condition.get("type") == "PodScheduled" and condition.get("reason") == "Unschedulable"
        for condition in (pod.get("status") or {}).get("conditions") or ()
    )


def awaits_scheduler(pod: Object | None) -> bool:
    """Return whether the scheduler has neither placed nor rejected a pod. None stands for a missing pod."""
    return pod is None or not (node_of(pod) or is_unschedulable(pod))


def have_same_scheduling(pod: Object, other: Object) -> bool:
    """Return whether two pods have the same affinity, spread constraints and resource requests."""
    return _scheduling_fields(pod) == _scheduling_fields(other)


def _scheduling_fields(pod: Object) -> Object:
    spec = pod.get("spec") or {}
    requesters = [spec, *(spec.get("initContainers") or ()), *(spec.get("containers") or ())]
    requests = [(requester.get("resources") or {}).get("requests") for requester in requesters]
    return {
        "affinity": spec.get("affinity") or {},
        "spread": spec.get("topologySpreadConstraints") or [],
        "requests": list(filter(None, requests)),
    }


def only_unready_brokers_run(pods: Iterable[Object]) -> bool:
    """Return whether some broker has passed its startup probe, but no broker's pod is ready."""
    brokers = [pod for pod in pods if broker_id_of(pod) is not None]
    return any(broker_status(pod).get("started") for pod in brokers) and not any(map(is_ready, brokers))


def only_sidecar_is_unready(pod: Object) -> bool:
    """Return whether the broker is ready, and another container keeps the pod from being ready."""
    if not broker_status(pod).get("ready"):
        return False
    return not all(status.get("ready") for status in container_statuses(pod))


def container_failure(pod: Object) -> str:
    """Return why a container of the pod cannot start, or an empty string. The broker's reason comes first."""
    broker_first = sorted(container_statuses(pod), key=lambda status: status.get("name") != CONTAINER)
    for entry in broker_first:
        waiting = (entry.get("state") or {}).get("waiting") or {}
        reason = waiting.get("reason", "")
        if reason and reason not in ("ContainerCreating", "PodInitializing"):
            last_exit = (entry.get("lastState") or {}).get("terminated")
            is_crashing = reason == "CrashLoopBackOff"
            detail = describe_exit(last_exit) if is_crashing and last_exit else waiting.get("message", "")
            return f"{_container_label(entry)}{reason}: {detail}".rstrip(": ")
    return ""


def _container_label(status: Object) -> str:
    """Return the prefix that names a container in a message. Messages about the broker's own container have none."""
    return "" if status.get("name") == CONTAINER else f"container {status.get('name')}: "


def describe_exit(terminated: Object) -> str:
    """Return why a container exited, with the last line of its termination message."""
    if terminated.get("reason") == "OOMKilled":
        return "OOMKilled; raise the container's memory request and limit"
    lines = (terminated.get("message") or "").splitlines()
    messages = [line.strip() for line in lines if line.strip() and not line.startswith(_INCARNATION_PREFIX)]
    detail = f": {messages[-1]}" if messages else "; see kubectl logs --previous"
    return f"exit code {terminated.get('exitCode')}{detail}"


def waiting_reason(pod: Object) -> str:
    """Return why a pod's containers are not running, as `kubectl describe` reports it, or an empty string."""
    return _start_obstacle(pod) or repeated_crash(pod)


def repeated_crash(pod: Object) -> str:
    """Describe a container that has exited with an error after an earlier restart, or return an empty string.

    The kubelet reports CrashLoopBackOff only some time after each exit. Until then, `container_failure` finds nothing.
    """
    if pod["metadata"].get("deletionTimestamp"):
        return ""
    for entry in container_statuses(pod):
        terminated = (entry.get("state") or {}).get("terminated") or {}
        if terminated.get("exitCode") and entry.get("restartCount"):
            return f"{_container_label(entry)}{describe_exit(terminated)}"
    return ""


def _start_obstacle(pod: Object) -> str:
    """Return why a container cannot start or why the pod cannot be scheduled, or an empty string."""
    failure = container_failure(pod)
    if failure:
        return failure
    for condition in (pod.get("status") or {}).get("conditions") or ():
        if condition.get("type") == "PodScheduled" and condition.get("status") == "False":
            return f"{condition.get('reason', '')}: {condition.get('message', '')}".rstrip(": ")
    return ""


def never_ran(pod: Object) -> bool:
    """Return whether the broker container has never started, for example for lack of a node, an image or a Secret."""
    status = broker_status(pod)
    states = (status.get("state") or {}).keys() | (status.get("lastState") or {}).keys()
    return not status.get("restartCount") and states.isdisjoint(("running", "terminated"))


def is_idle(pod: Object) -> bool:
    """Return whether the broker is not running, and either has never started or is blocked by an error.

    Such a broker serves no client, so a rolling update can replace its pod without reducing availability.
    """
    running = "running" in (broker_status(pod).get("state") or {})
    return not running and (never_ran(pod) or _start_obstacle(pod) != "")


class PodWatcher:
    """Keeps the pods of one Cluster in memory while `run` is running.

    It calls `on_change` after every list and every event. It calls `on_ended` with the broker id and the incarnation id
    once for each broker process that has exited.
    """

    def __init__(
        self,
        client: KubernetesClient,
        namespace: str,
        cluster_name: str,
        *,
        on_change: Callable[[], None],
        on_ended: Callable[[int, str], None],
        rng: random.Random,
    ) -> None:
        # The Cluster's pods, by name.
        self.pods: dict[str, Object] = {}
        # Set after the first complete list, and never cleared. Until then, an empty `pods` does not mean that there are
        # none.
        self.listed = asyncio.Event()
        # The latest creationTimestamp of any pod seen so far.
        self.newest = ""
        self._client = client
        self._namespace = namespace
        self._labels = {LABEL_CLUSTER: cluster_name}
        self._on_change = on_change
        self._on_ended = on_ended
        self._rng = rng
        # The incarnations that have been passed to `on_ended`, by pod name. A pod's status shows only the current and
        # the previous state of a container, so older incarnations cannot appear again and are forgotten.
        self._reported: dict[str, tuple[str, ...]] = {}

    def http_endpoint(self, lease: BrokerLease) -> Endpoint | None:
        """Return the HTTP endpoint of the broker with this Lease, or None if it has no pod with an address.

        The address is taken from the pod and not from the Lease. Otherwise, any client that may write Leases could make
        the operator send requests to an address of its choice.
        """
        pod = next((pod for pod in self.pods.values() if broker_id_of(pod) == lease.broker_id), None)
        if pod is None:
            return None
        host = (pod.get("status") or {}).get("podIP")
        if not host:
            return None
        for container in (pod.get("spec") or {}).get("containers") or ():
            if container.get("name") != CONTAINER:
                continue
            for port in container.get("ports") or ():
                if port.get("name") == HTTP_PORT_NAME:
                    return Endpoint(host, port["containerPort"])
        return None

    async def run(self) -> None:
        """Watch the pods until cancelled. API server errors are logged and retried."""
        backoff = Backoff(self._rng)
        # The resource version from which to watch, or None if the pods must be listed first.
        version: str | None = None
        while True:
            try:
                if version is None:
                    pods, version = await self._client.list("Pod", self._namespace, self._labels)
                    self._replace_pods(pods)
                start_version = version
                async with contextlib.aclosing(
                    self._client.watch("Pod", self._namespace, version, self._labels)
                ) as events:
                    async for event in events:
                        version = event.object["metadata"]["resourceVersion"]
                        self._apply_event(event)
                # A watch that ends without an event may be failing, so only one that has delivered events resets the
                # delay.
                if version != start_version:
                    backoff.reset()
            except ApiRejection as rejection:
                # Usually the resource version has expired. Any other problem will recur in the list request.
                logger.info("listing pods again: %s", rejection)
                version = None
            except Unavailable as error:
                logger.warning("cannot watch pods, retrying: %s", error)
                version = None
            await asyncio.sleep(backoff.next_s())

    def _replace_pods(self, pods: list[Object]) -> None:
        self.pods = {pod["metadata"]["name"]: pod for pod in pods}
        self.listed.set()
        for pod in pods:
            self._record_pod(pod)
        self._on_change()

    def _apply_event(self, event: WatchEvent) -> None:
        name = event.object["metadata"]["name"]
        if event.type == "DELETED":
            self.pods.pop(name, None)
        else:
            self.pods[name] = event.object
        self._record_pod(event.object)
        self._on_change()

    def _record_pod(self, pod: Object) -> None:
        """Update `newest`, and call `on_ended` for each exit in the pod's status that has not been reported yet."""
        self.newest = max(self.newest, pod["metadata"].get("creationTimestamp") or "")
        broker_id = broker_id_of(pod)
        if broker_id is None:
            return
        ended = tuple(ended_incarnations(pod))
        already_reported = self._reported.get(pod["metadata"]["name"], ())
        for incarnation in ended:
            if incarnation not in already_reported:
                logger.info("the container of broker %d (%s) has exited", broker_id, incarnation)
                self._on_ended(broker_id, incarnation)
        if ended:
            self._reported[pod["metadata"]["name"]] = ended
