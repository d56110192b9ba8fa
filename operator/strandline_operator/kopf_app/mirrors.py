"""Reconciles all Mirrors that the operator watches: it runs their copiers and keeps their conditions true.

A *copier* is the pod that copies a Mirror's topics. It writes a *report* of its progress to `status.copier`, and the
operator derives the rest of the status from that report. A Mirror's *children* are the copier's Deployment and the objects
that the Deployment needs.

Kopf does not watch Mirrors, because `helm upgrade` installs no CRDs and Kopf looks for them only once. This controller
waits for the CRD, and nothing else depends on it. A Mirror has no finalizer. Kubernetes deletes its objects with it, and
the topics stay as they are.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from strandline_cluster.backoff import Backoff
from strandline_cluster.kubernetes_api import ApiRejection, Denied
from strandline_cluster.model import CLUSTER, MIRROR, Cluster, Object, Resource
from strandline_cluster.reasons import Effect, Listing, Reason
from strandline_cluster.store import ClusterStore, NotFound, Operation, StoreError, Unavailable
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.conditions import Problem, rejection
from strandline_operator.controller.mirror_status import OPERATOR_FIELDS, REPORT_INTERVAL_S, mirror_status
from strandline_operator.controller.work_queue import Key, Result, WorkQueue
from strandline_operator.kopf_app.metrics import Observed, ObservedByCluster
from strandline_operator.kubernetes.blueprint import OperatorSettings
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.mirror_pod import (
    LABEL_MIRROR,
    child_name,
    is_suspended,
    mirror_children,
    open_address,
    secret_names,
)
from strandline_operator.kubernetes.plan import Apply, Blocked, Remove, plan
from strandline_operator.kubernetes.plan import Key as ChildKey
from strandline_operator.kubernetes.pods import is_ready, waiting_reason

logger = logging.getLogger(__name__)

_CHILD_KINDS: Final = ("ServiceAccount", "Role", "RoleBinding", "NetworkPolicy", "Deployment")
# The poll interval while a Mirror waits for its Cluster, a Secret or its pod.
_WAITING_POLL_S: Final = 3.0
_MAX_REASON: Final = 500


class _Reconciled(NamedTuple):
    """A Mirror as last reconciled, and when its current report arrived, on the operator's monotonic clock."""

    observed: Observed
    cluster: str
    report_at: float


class Mirrors:
    """A controller with one key per Mirror. `watch` and `run` each need a task."""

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
        self._settings = settings
        self._rng = rng
        self._monotonic = monotonic
        self._now_ms = now_ms
        self._queue = WorkQueue(monotonic, rng, first_retry_s=0.5)
        self._reconciled: dict[Key, _Reconciled] = {}

    def observed(self) -> ObservedByCluster:
        """Return the Mirrors for the metrics."""
        return [((key.namespace, seen.cluster), [seen.observed]) for key, seen in self._reconciled.items()]

    async def watch(self) -> None:
        """Enqueue every Mirror that changes, until cancelled. Never raises because of the API server."""
        namespace, backoff = self._settings.namespace or None, Backoff(self._rng, first_s=1.0, cap_s=10.0)
        logged = ""
        while True:
            try:
                mirrors, version = await self._client.list(MIRROR, namespace)
                logged = ""
                for mirror in mirrors:
                    self._enqueue(mirror)
                async with contextlib.aclosing(self._client.watch(MIRROR, namespace, version)) as events:
                    async for event in events:
                        self._enqueue(event.object)
                backoff.reset()
            except (ApiRejection, Unavailable) as error:
                if logged != (logged := type(error).__name__):
                    logger.warning(
                        "cannot watch Mirrors; other kinds are unaffected. If the CRD is missing, install it with: "
                        "kubectl apply --server-side --force-conflicts -f crds/ (%s)",
                        error,
                    )
            await asyncio.sleep(backoff.next_s())

    async def run(self) -> None:
        """Reconcile until cancelled."""
        await self._queue.run(self.reconcile)

    def _enqueue(self, mirror: Object) -> None:
        self._queue.add(Key(MIRROR, mirror["metadata"]["namespace"], mirror["metadata"]["name"]))

    async def reconcile(self, key: Key) -> Result:
        """Apply one Mirror's objects and write its status."""
        store = self._open_store(key.namespace)
        try:
            mirror = Resource.from_object(await store.get(MIRROR, key.name))
            if mirror.meta.deletion_timestamp is not None:
                raise NotFound(key.name)
            problems = await self._try_to_run_copier(mirror, key.namespace, store)
            await self._publish_status(key, mirror, problems, store)
        except NotFound:
            self._reconciled.pop(key, None)
            return Result()
        except StoreError as error:
            logger.info("Mirror %s/%s is not reconciled yet: %s", key.namespace, key.name, error)
            return Result(retry=True)
        is_waiting = any(problem.effect is not Effect.IDLE for problem in problems)
        return Result(requeue_after_s=_WAITING_POLL_S if is_waiting else REPORT_INTERVAL_S)

    async def _publish_status(
        self, key: Key, mirror: Resource, problems: list[Problem], store: ClusterStore
    ) -> None:
        """Derive the Mirror's status, keep it for the metrics, and write it."""
        report_at = self._report_time(key, mirror, waiting=bool(problems))
        report_age_s = self._monotonic() - report_at
        status = mirror_status(mirror, problems, report_age_s=report_age_s, now_ms=self._now_ms())
        observed = Observed(MIRROR, mirror.meta, {**status, "copier": mirror.status.get("copier")})
        self._reconciled[key] = _Reconciled(observed, mirror.cluster, report_at)
        if operations := _status_patch(mirror.status, status):
            await store.patch_if(
                MIRROR,
                mirror.meta.name,
                uid=mirror.meta.uid,
                tests=[("/metadata/generation", mirror.meta.generation)],
                operations=operations,
                subresource="status",
            )

    def _report_time(self, key: Key, mirror: Resource, *, waiting: bool) -> float:
        """Return when the current report arrived. Without a report, return when the pod was first seen to run."""
        now, previous, report = self._monotonic(), self._reconciled.get(key), mirror.status.get("copier")
        if previous is None or previous.observed.meta.uid != mirror.meta.uid:
            # Only the first report after the operator's start is judged by the clock of the copier's node.
            age_ms = self._now_ms() - parse_time_ms(report["observedAt"]) if report else 0
            return now - max(age_ms, 0) / 1000
        is_new = report != previous.observed.status["copier"] or (not report and waiting)
        return now if is_new else previous.report_at

    async def _try_to_run_copier(
        self, mirror: Resource, namespace: str, store: ClusterStore
    ) -> list[Problem]:
        try:
            return await self._run_copier(mirror, namespace, store)
        except (ApiRejection, Denied) as error:
            reason = error.message if isinstance(error, Denied) else str(error)
            return [rejection("a request for the Mirror's objects", reason)]

    async def _run_copier(self, mirror: Resource, namespace: str, store: ClusterStore) -> list[Problem]:
        """Apply the Mirror's objects, and return what keeps its copier from running."""
        try:
            cluster = Cluster.from_object(await store.get(CLUSTER, mirror.cluster))
        except NotFound:
            message = f"there is no Cluster {mirror.cluster} in this namespace; a Mirror must be in its Cluster's namespace"
            return [Problem(Reason.CLUSTER_NOT_FOUND, message)]
        if problem := self._spec_problem(mirror, cluster, namespace):
            return [problem]
        name = child_name(mirror.meta.name)
        children = await self._read_children(namespace, name)
        deployment = children.get(("Deployment", name))
        # A running pod would see a Secret only about a minute after its creation, so the Deployment waits for it.
        if deployment is None and (problem := await self._find_missing_secret(mirror, namespace)):
            return [problem]
        desired = mirror_children(mirror, cluster, namespace, self._settings)
        for step in plan(desired, children, mirror.meta.uid):
            if isinstance(step, Blocked):
                # The pod must not run with a ServiceAccount or a Role of another owner.
                return [_conflict(children[step.kind, name])]
            await self._execute(step, namespace, name)
        if is_suspended(cluster):
            message = f"Cluster {cluster.name} is suspended; the copy resumes when it wakes"
            return [Problem(Reason.SUSPENDED, message)]
        pods, _ = await self._client.list("Pod", namespace, {LABEL_MIRROR: mirror.meta.name})
        return _pod_problems(deployment or {}, pods)

    async def _read_children(self, namespace: str, name: str) -> dict[ChildKey, Object]:
        children = {}
        for kind in _CHILD_KINDS:
            if (child := await self._client.get(kind, namespace, name)) is not None:
                children[kind, name] = {**child, "kind": kind}
        return children

    async def _find_missing_secret(self, mirror: Resource, namespace: str) -> Problem | None:
        for side, secret in secret_names(mirror).items():
            if await self._client.is_missing("Secret", namespace, secret):
                message = f"there is no Secret {secret} (spec.{side}); create it in this namespace"
                return Problem(Reason.SECRET_NOT_FOUND, message)
        return None

    async def _execute(self, step: Apply | Remove, namespace: str, name: str) -> None:
        if isinstance(step, Apply):
            await self._client.apply(step.object)
            logger.info("applied %s %s/%s (%s)", step.object["kind"], namespace, name, step.reason)
        else:
            await self._client.delete(step.kind, namespace, name, step.uid)

    def _spec_problem(self, mirror: Resource, cluster: Cluster, namespace: str) -> Problem | None:
        if not mirror.spec.get("source"):
            message = (
                "spec.source is missing; set source.secretName to a Secret with the key client.properties"
            )
            return Problem(Reason.INVALID_CONFIG, message)
        if not mirror.spec.get("target") and open_address(cluster, namespace, self._settings) is None:
            message = (
                f"Cluster {cluster.name} has no ClusterIP listener without TLS and authentication; set "
                "target.secretName to the Secret of a User"
            )
            return Problem(Reason.NO_LISTENER, message)
        if not cluster.status.get("clusterId"):
            return Problem(
                Reason.WAITING_FOR_BROKERS,
                f"Cluster {cluster.name} has not started yet",
                listing=Listing.OWN_CONDITION,
            )
        return None


def _conflict(child: Object) -> Problem:
    kind_and_name = f"{child['kind']} {child['metadata']['name']}"
    if any(owner.get("kind") == MIRROR for owner in child["metadata"].get("ownerReferences") or ()):
        message = f"{kind_and_name} of the former Mirror of this name is still being removed"
        return Problem(Reason.CREATING, message)
    message = (
        f"{kind_and_name} exists and belongs to another owner; remove it, or give the Mirror another name"
    )
    return Problem(Reason.RESOURCE_CONFLICT, message)


def _pod_problems(deployment: Object, pods: list[Object]) -> list[Problem]:
    if any(map(is_ready, pods)):
        return []
    reasons = [*map(waiting_reason, pods)] + [
        condition.get("message", "")
        for condition in (deployment.get("status") or {}).get("conditions") or ()
        if condition.get("type") == "ReplicaFailure"
    ]
    reason = next(filter(None, reasons), "it is starting, or its node does not respond")
    return [Problem(Reason.PODS_NOT_RUNNING, f"the copier's pod is not running: {reason[:_MAX_REASON]}")]


def _status_patch(stored: Mapping[str, Any], desired: Mapping[str, Any]) -> list[Operation]:
    """Return a JSON patch that changes only the operator's fields, so that a concurrent report of the copier stays."""
    operations: list[Operation] = [] if stored else [{"op": "add", "path": "/status", "value": {}}]
    for field in OPERATOR_FIELDS:
        if field in stored and field not in desired:
            operations.append({"op": "remove", "path": f"/status/{field}"})
        elif desired.get(field) != stored.get(field):
            operations.append({"op": "add", "path": f"/status/{field}", "value": desired[field]})
    return operations
