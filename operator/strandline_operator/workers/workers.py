"""The common controller for Mirrors and Tables, the two kinds of resource that each need a pod of their own.

A *worker* is the pod that does a resource's work, such as the copier of a Mirror. A resource's *children* are the
worker's Deployment and the objects that the Deployment needs. `WorkerController` reconciles a resource in two steps, and
its subclasses in `mirrors` and `tables` supply the details of each kind:

1. It checks the spec and applies the children.
2. It writes the resource's status. The status has two authors: the worker regularly writes a *report* of its progress to
   one field, and the operator derives the conditions and the other fields from that report and its age.

Kopf does not watch these kinds. It looks for CRDs only at startup, and `helm upgrade` installs none, so the CRD of a
newer kind may be missing. Each controller has its own watch instead, which retries until the CRD exists and delays
nothing else.

The resources have no finalizer. Kubernetes deletes their children with them, and the data that the worker wrote stays.
"""

import asyncio
import contextlib
import logging
import random
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, Final, NamedTuple

from strandline_cluster.model import (
    CLUSTER,
    LABEL_CLUSTER,
    LEASE,
    MALFORMED,
    BrokerLease,
    Cluster,
    Object,
    Resource,
)
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.reports.reasons import Effect, Listing, Reason
from strandline_cluster.reports.workers import REPORT_INTERVAL_S, WorkerKind
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied
from strandline_cluster.stores.store import ClusterStore, NotFound, Operation, StoreError, Unavailable
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.runtime.work_queue import Key, Result, WorkQueue
from strandline_operator.controller.status.conditions import Problem, rejection
from strandline_operator.controller.status.worker_status import worker_status
from strandline_operator.controller.users.administrator import generated_administrator
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.config_maps import mounted_config
from strandline_operator.kubernetes.names import broker_set_name
from strandline_operator.kubernetes.observed import observe
from strandline_operator.kubernetes.openings import opening_problem
from strandline_operator.kubernetes.plan import Apply, Blocked, Remove, plan
from strandline_operator.kubernetes.plan import Key as ChildKey
from strandline_operator.kubernetes.pod_progress import stall_time_of
from strandline_operator.kubernetes.pods import is_ready, waiting_reason
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.kubernetes.worker_pod import WorkerPod, is_suspended, owner_label, worker_children
from strandline_operator.monitoring.metrics import Observed, ObservedByCluster

logger = logging.getLogger(__name__)

_CHILD_KINDS: Final = ("ServiceAccount", "Role", "RoleBinding", "NetworkPolicy", "Deployment")
# The poll interval while a resource waits for its Cluster, a Secret or its pod.
_WAITING_POLL_S: Final = 3.0
# The length to which Kubernetes' explanation for a pod is cut in the status.
_MAX_REASON_LENGTH: Final = 500


class _Reconciled(NamedTuple):
    """What the controller remembers of a resource's last reconciliation, for the metrics and to time its reports."""

    observed: Observed
    cluster: str
    """The name of the resource's Cluster."""
    report_at: float
    """When the current report arrived, on the operator's monotonic clock."""


class WorkerController(ABC):
    """The controller of all resources of one kind.

    `watch` puts each changed resource into a work queue, and `run` reconciles the queued resources. Each needs a task.
    """

    # Set by each subclass. It names the kind, and the status field that holds the report (`role`).
    worker: ClassVar[WorkerKind]

    def __init__(
        self,
        client: KubernetesClient,
        open_store: Callable[[str], ClusterStore],
        settings: OperatorSettings,
        rng: random.Random,
        *,
        monotonic: Callable[[], float] = time.monotonic,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self._client = client
        self._open_store = open_store
        self.settings = settings
        self._rng = rng
        self._monotonic = monotonic
        self._now_ms = now_ms
        self._queue = WorkQueue(monotonic, rng, first_retry_s=0.5)
        self._reconciled: dict[Key, _Reconciled] = {}

    @abstractmethod
    def spec_problem(self, resource: Resource, cluster: Cluster, namespace: str) -> Problem | None:
        """Return why no pod can be built for the resource, or None."""

    @abstractmethod
    def pod(self, resource: Resource, cluster: Cluster, namespace: str) -> WorkerPod:
        """Return the worker's pod. The resource has no `spec_problem`, and the Cluster has an id."""

    async def stop_reason(self, cluster: Cluster, _store: ClusterStore) -> Problem | None:
        """Return why the Cluster's workers must not run now, or None. Raises StoreError."""
        if is_suspended(cluster):
            message = f"Cluster {cluster.name} is suspended; {self.worker.work} resumes when it wakes"
            return Problem(Reason.SUSPENDED, message)
        return None

    def observed(self) -> ObservedByCluster:
        """Return the resources for the metrics."""
        return [((key.namespace, seen.cluster), [seen.observed]) for key, seen in self._reconciled.items()]

    async def watch(self) -> None:
        """Enqueue every resource that changes, until cancelled. Never raises because of the API server."""
        kind = self.worker.kind
        namespace = self.settings.namespace or None
        backoff = Backoff(self._rng, first_s=1.0, cap_s=10.0)
        # The type of the last error since a successful list. A repeated error is logged only once.
        last_error = ""
        while True:
            try:
                resources, version = await self._client.list(kind, namespace)
                last_error = ""
                for resource in resources:
                    self._enqueue(resource)
                async with contextlib.aclosing(self._client.watch(kind, namespace, version)) as events:
                    async for event in events:
                        self._enqueue(event.object)
                backoff.reset()
            except (ApiRejection, Unavailable) as error:
                if type(error).__name__ != last_error:
                    last_error = type(error).__name__
                    logger.warning(
                        "cannot watch %ss; other kinds are unaffected. If the CRD is missing, install it with: "
                        "kubectl apply --server-side --force-conflicts -f crds/ (%s)",
                        kind,
                        error,
                    )
            await asyncio.sleep(backoff.next_s())

    async def run(self) -> None:
        """Reconcile until cancelled."""
        await self._queue.run(self.reconcile)

    def _enqueue(self, resource: Object) -> None:
        self._queue.add(
            Key(self.worker.kind, resource["metadata"]["namespace"], resource["metadata"]["name"])
        )

    async def reconcile(self, key: Key) -> Result:
        """Apply one resource's objects and write its status.

        Pods and Clusters are not watched here, and a worker that stops reporting causes no event. The result therefore
        asks for another reconciliation for as long as the resource exists, and sooner while the resource waits for
        something.
        """
        store = self._open_store(key.namespace)
        try:
            resource = Resource.from_object(await store.get(self.worker.kind, key.name))
            if resource.meta.deletion_timestamp is not None:
                raise NotFound(key.name)  # A resource that is being deleted is treated as gone.
            problems = await self._try_to_apply_worker(resource, key.namespace, store)
            await self._publish_status(key, resource, problems, store)
        except NotFound:
            self._reconciled.pop(key, None)
            return Result()
        except StoreError as error:
            logger.info("%s %s/%s is not reconciled yet: %s", key.kind, key.namespace, key.name, error)
            return Result(retry=True)
        is_waiting = any(problem.effect is not Effect.IDLE for problem in problems)
        return Result(requeue_after_s=_WAITING_POLL_S if is_waiting else REPORT_INTERVAL_S)

    async def _publish_status(
        self, key: Key, resource: Resource, problems: list[Problem], store: ClusterStore
    ) -> None:
        """Derive the resource's status, keep it for the metrics, and write it."""
        role = self.worker.role
        report_at = self._report_time(key, resource, waiting=bool(problems))
        report_age_s = self._monotonic() - report_at
        status = worker_status(
            self.worker, resource, problems, report_age_s=report_age_s, now_ms=self._now_ms()
        )
        observed = Observed(self.worker.kind, resource.meta, {**status, role: resource.status.get(role)})
        self._reconciled[key] = _Reconciled(observed, resource.cluster, report_at)
        operations = _status_patch(resource.status, status, self.worker.operator_fields)
        if operations:
            await store.patch_if(
                self.worker.kind,
                resource.meta.name,
                uid=resource.meta.uid,
                tests=[("/metadata/generation", resource.meta.generation)],
                operations=operations,
                subresource="status",
            )

    def _report_time(self, key: Key, resource: Resource, *, waiting: bool) -> float:
        """Return when the worker's current report arrived, on this process's monotonic clock.

        The age of the report shows whether the worker is still alive. The clock of the worker's node may be wrong, so a
        report counts as new when this process first sees it. Without a report, the age counts from when the worker could
        have begun to report. `waiting` says that a problem keeps the worker from running.
        """
        now, previous = self._monotonic(), self._reconciled.get(key)
        report = resource.status.get(self.worker.role)
        if previous is None or previous.observed.meta.uid != resource.meta.uid:
            # This process has not seen the resource before, so only the report's own timestamp can tell its age.
            age_ms = self._now_ms() - parse_time_ms(report["observedAt"]) if report else 0
            return now - max(age_ms, 0) / 1000
        if report != previous.observed.status[self.worker.role]:
            return now
        if not report and waiting:
            return now  # The worker cannot report before it runs, so its time has not begun.
        return previous.report_at

    async def _try_to_apply_worker(
        self, resource: Resource, namespace: str, store: ClusterStore
    ) -> list[Problem]:
        """Call `_apply_worker`, and return a request that the API server rejects or denies as a problem."""
        try:
            return await self._apply_worker(resource, namespace, store)
        except (ApiRejection, Denied) as error:
            reason = error.message if isinstance(error, Denied) else str(error)
            return [rejection(f"a request for the {self.worker.kind}'s objects", reason)]

    async def _apply_worker(self, resource: Resource, namespace: str, store: ClusterStore) -> list[Problem]:
        """Apply the resource's objects, and return what keeps its worker from running."""
        kind = self.worker.kind
        try:
            cluster = Cluster.from_object(await store.get(CLUSTER, resource.cluster))
        except NotFound:
            message = (
                f"there is no Cluster {resource.cluster} in this namespace; a {kind} must be in its Cluster's "
                "namespace"
            )
            return [Problem(Reason.CLUSTER_NOT_FOUND, message)]
        spec_problem = self.spec_problem(resource, cluster, namespace)
        if spec_problem is not None:
            return [await self._read_opening_problem(cluster, namespace, store) or spec_problem]
        if not cluster.status.get("clusterId"):
            message = f"Cluster {cluster.name} has not started yet"
            return [Problem(Reason.WAITING_FOR_BROKERS, message, listing=Listing.OWN_CONDITION)]
        pod = self.pod(resource, cluster, namespace)
        name = self.worker.child_name(resource.meta.name)
        children = await self._read_objects(namespace, name, _CHILD_KINDS)
        deployment = children.get(("Deployment", name))
        # A pod that starts before its Secret exists would see the Secret only about a minute after its creation. It is
        # faster to create the Deployment afterwards.
        if deployment is None:
            missing_secret = await self._find_missing_secret(pod, namespace)
            if missing_secret is not None:
                return [missing_secret]
        stop_reason = await self.stop_reason(cluster, store)
        is_stopped = stop_reason is not None
        desired = worker_children(pod, resource.meta, namespace, self.settings, is_stopped=is_stopped)
        steps = plan(desired, children, resource.meta.uid)
        if steps and (problem := await self._read_opening_problem(cluster, namespace, store)):
            return [problem]
        for step in steps:
            if isinstance(step, Blocked):
                # The pod must not run with a ServiceAccount or a Role of another owner.
                return [_conflict(kind, children[step.kind, name])]
            await self._execute(step, namespace, name)
        if stop_reason is not None:
            return [stop_reason]
        pods, _ = await self._client.list("Pod", namespace, {owner_label(self.worker): resource.meta.name})
        return _pod_problems(self.worker, deployment or {}, pods)

    async def _read_opening_problem(
        self, cluster: Cluster, namespace: str, store: ClusterStore
    ) -> Problem | None:
        """Return the problem of a Cluster that is open without saying so.

        The Cluster's status does not suffice, because a new operator may reach the worker before the Cluster.
        """
        name = broker_set_name(cluster.name)
        objects = await self._read_objects(namespace, name, ("StatefulSet", "NetworkPolicy"))
        if ("StatefulSet", name) not in objects:
            return None
        config_name = mounted_config(objects["StatefulSet", name]["spec"]["template"])
        objects |= await self._read_objects(namespace, config_name, ("ConfigMap",))
        leases, _ = await store.list(LEASE, (LABEL_CLUSTER, cluster.name))
        observed = observe(cluster.name, namespace, objects, pods=())
        return opening_problem(cluster, observed, _well_formed(leases), self.settings)

    async def _read_objects(self, namespace: str, name: str, kinds: Sequence[str]) -> dict[ChildKey, Object]:
        objects = {}
        for kind in kinds:
            obj = await self._client.get(kind, namespace, name)
            if obj is not None:
                objects[kind, name] = {**obj, "kind": kind}
        return objects

    async def _find_missing_secret(self, pod: WorkerPod, namespace: str) -> Problem | None:
        for field, secret in pod.secrets.items():
            if await self._client.is_missing("Secret", namespace, secret):
                message = f"there is no Secret {secret} (spec.{field}); create it in this namespace"
                return Problem(Reason.SECRET_NOT_FOUND, message)
        return None

    async def _execute(self, step: Apply | Remove, namespace: str, name: str) -> None:
        if isinstance(step, Apply):
            await self._client.apply(step.object)
            logger.info("applied %s %s/%s (%s)", step.object["kind"], namespace, name, step.reason)
        else:
            await self._client.delete(step.kind, namespace, name, step.uid)


def _well_formed(leases: Iterable[Object]) -> Iterator[BrokerLease]:
    for lease in leases:
        with contextlib.suppress(*MALFORMED):
            yield BrokerLease.from_object(lease)


def no_open_listener(cluster: Cluster, field: str) -> Problem:
    """Return the problem of a worker that cannot connect to its Cluster.

    The Cluster has no listener that works without TLS and credentials, and `spec.<field>` names no Secret that has them.
    """
    message = (
        f"Cluster {cluster.name} has no ClusterIP listener without TLS and authentication; set "
        f"{field}.secretName to the Secret of a User"
    )
    administrator = generated_administrator(cluster)
    if administrator is not None:
        message += f", or to {administrator.name}, which has every permission"
    return Problem(Reason.NO_LISTENER, message)


def _conflict(kind: str, child: Object) -> Problem:
    """Return the problem for an existing object that has a child's name but does not belong to this resource.

    If its owner is of the same `kind`, it is left from a deleted resource of this name, and Kubernetes will remove it.
    """
    kind_and_name = f"{child['kind']} {child['metadata']['name']}"
    if any(owner.get("kind") == kind for owner in child["metadata"].get("ownerReferences") or ()):
        message = f"{kind_and_name} of the former {kind} of this name is still being removed"
        return Problem(Reason.CREATING, message)
    message = (
        f"{kind_and_name} exists and belongs to another owner; remove it, or give the {kind} another name"
    )
    return Problem(Reason.RESOURCE_CONFLICT, message)


def _pod_problems(worker: WorkerKind, deployment: Object, pods: list[Object]) -> list[Problem]:
    """Return nothing if a pod of the worker is ready, and otherwise a problem with the best available reason."""
    if any(map(is_ready, pods)):
        return []
    reasons = [waiting_reason(pod) for pod in pods]
    conditions = (deployment.get("status") or {}).get("conditions") or ()
    reasons += [
        condition.get("message", "") for condition in conditions if condition.get("type") == "ReplicaFailure"
    ]
    reason = next(filter(None, reasons), "it is being scheduled or started, or its node does not respond")
    message = f"the {worker.role}'s pod is not running: {reason[:_MAX_REASON_LENGTH]}"
    stalls_at_ms = max(map(stall_time_of, pods), default=None)
    return [Problem(Reason.PODS_NOT_RUNNING, message, stalls_at_ms=stalls_at_ms)]


def _status_patch(
    stored: Mapping[str, Any], desired: Mapping[str, Any], fields: Sequence[str]
) -> list[Operation]:
    """Return a JSON patch that changes only these fields, so that a concurrent report of the worker stays."""
    operations: list[Operation] = []
    if not stored:
        operations.append({"op": "add", "path": "/status", "value": {}})
    for field in fields:
        if field in stored and field not in desired:
            operations.append({"op": "remove", "path": f"/status/{field}"})
        elif desired.get(field) != stored.get(field):
            operations.append({"op": "add", "path": f"/status/{field}", "value": desired[field]})
    return operations
