"""Reconciles one Cluster's Kubernetes objects: it observes them, plans, and writes the differences.

The loop is level-triggered. It runs when the Cluster or a pod changes, and every 30 s. A pass may be interrupted at any
point, and the next pass continues. Anything that a pass cannot do is reported in the Cluster's status.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final, TypeVar

from strandline_cluster.backoff import Backoff
from strandline_cluster.kubernetes_api import ApiRejection, Denied
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    BrokerLease,
    Cluster,
    ClusterState,
    Object,
)
from strandline_cluster.reasons import Effect, Reason
from strandline_cluster.store import Unavailable
from strandline_cluster.suspension import suspension_of
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_cluster.view import Change
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.conditions import Problem, is_namespace_terminating, plural, rejection
from strandline_operator.controller.loop import Controller
from strandline_operator.controller.scaling import may_remove
from strandline_operator.controller.world import ANNOTATION_PAUSED, is_paused
from strandline_operator.kopf_app.issuer import Issuance, issue_certificates
from strandline_operator.kopf_app.listeners import (
    authentication_problems,
    closing_problems,
    read_routes,
    route_problems,
)
from strandline_operator.kopf_app.restore import (
    authorization_problems,
    removal_of_restore,
    restore_pod_problems,
    volume_problems,
)
from strandline_operator.kopf_app.rolling import Progress, RollingUpdate, Turns
from strandline_operator.kopf_app.volumes import grow_volumes
from strandline_operator.kubernetes.addresses import (
    ANNOTATION_PLACEMENT,
    cluster_bootstrap,
    disallowed_rack_key,
    hosts_to_certify,
    listener_statuses,
    needs_node,
    placement,
)
from strandline_operator.kubernetes.blueprint import (
    TLS_ROUTE,
    TMP_VOLUME,
    Blueprint,
    OperatorSettings,
    blueprint_of,
)
from strandline_operator.kubernetes.chosen_settings import chosen_settings
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.exposure import outdated_services, withhold_endpoints
from strandline_operator.kubernetes.objects import (
    ANNOTATION_EVICTABLE_VOLUMES,
    children,
    credentials_secret,
    merged_template,
    new_token,
    token_secret,
)
from strandline_operator.kubernetes.plan import Apply, Blocked, Key, Remove, Step, is_owned, key_of, plan
from strandline_operator.kubernetes.pod_overlay import MergedTemplate
from strandline_operator.kubernetes.pods import PodWatcher, broker_id_of, is_ready, never_ran, waiting_reason
from strandline_operator.kubernetes.restore_pod import restore_children

logger = logging.getLogger(__name__)

# The length limit for a pod's reason in the status.
_MAX_REASON = 300
# A pod that still exists this long after its grace period is on a node that does not respond.
_OVERDUE_MS: Final = 30_000
# The number of `spec.pod` fields that a condition names.
_MAX_FIELDS: Final = 12
T = TypeVar("T")
# The kinds that are listed by the Cluster's label. The operator may not list Secrets.
LISTED_KINDS: Final = (
    "ServiceAccount",
    "Role",
    "RoleBinding",
    "ConfigMap",
    "Service",
    "PodDisruptionBudget",
    "NetworkPolicy",
    "StatefulSet",
)
RESYNC_S: Final = 30.0
# The poll interval for changes that no watch reports, such as a load balancer's address.
_FAST_POLL_S: Final = 1.0
# The poll interval while waiting for a user or another controller: a Secret, a node or a volume.
_SLOW_POLL_S: Final = 5.0
# The minimum delay before a rejected request is retried, regardless of changes.
_MIN_REJECTION_DELAY_S: Final = 1.0
# The number of brokers that fail to start whose Events are read.
_MAX_EXPLAINED_PODS: Final = 3
# No object has this resourceVersion, so an apply with it creates a missing object but changes no existing one.
NO_VERSION: Final = "1"
# Without these a new pod does not start, lacks permissions, or uses an object of another owner.
_NEEDED_BY_PODS: Final = ("ServiceAccount", "Role", "RoleBinding", "ConfigMap")
_PAUSED: Final = Problem(
    Reason.PAUSED,
    "the objects of this Cluster are not updated, and its brokers are not restarted; elections continue. Remove the "
    f"annotation {ANNOTATION_PAUSED} to resume",
    Effect.NOTE,
)
_PAUSED_IN_RECOVERY: Final = Problem(
    Reason.PAUSED,
    f"the recovery cannot start brokers or grant them permissions; remove the annotation {ANNOTATION_PAUSED}",
    Effect.BLOCKED,
)


class ResourceLoop:
    """Reconciles the Kubernetes objects of one Cluster. `run` needs a task beside the controller's."""

    def __init__(
        self,
        client: KubernetesClient,
        controller: Controller,
        namespace: str,
        cluster_name: str,
        settings: OperatorSettings,
        *,
        notify: Callable[[Notice], None],
        rng: random.Random,
        turns: Turns | None = None,
        on_pass: Callable[[float, bool], None] = lambda duration_s, failed: None,
    ) -> None:
        """`on_pass` is called after every pass with its duration in seconds and whether it failed."""
        self._on_pass = on_pass
        self._client = client
        self._controller = controller
        self._namespace = namespace
        self._cluster_name = cluster_name
        self._settings = settings
        self._notify = notify
        self._rng = rng
        self._wake = asyncio.Event()
        self._token_tried = False
        self._credentials_tried = False
        # The namespace is being deleted. That cannot be undone, so the loop only waits for the Cluster's deletion.
        self._namespace_terminating = False
        # The requests that the API server rejected in this pass.
        self._rejected: list[Problem] = []
        self._issuance = Issuance()
        turns = turns if turns is not None else Turns(settings.clusters_at_once)
        self._rolling = RollingUpdate(client, controller, namespace, cluster_name, notify, turns)
        self.pods = PodWatcher(
            client,
            namespace,
            cluster_name,
            on_change=self._wake.set,
            on_ended=controller.process_ended,
            rng=rng,
        )

    async def run(self) -> None:
        """Reconcile until cancelled. Never raises because of the API server."""
        stop_listening = self._controller.view.on_change(self._on_change)
        self._controller.mark_platform_outdated()
        backoff = Backoff(self._rng)
        try:
            while True:
                # Without the partitions, a pass could restart a broker that they need.
                await self._controller.view.wait_fresh()
                # Without the pods, a pass would overlook brokers whose StatefulSet is gone.
                await self.pods.listed.wait()
                self._wake.clear()
                delay_s = await self._try_pass(backoff)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(delay_s):
                        await self._wake.wait()
        finally:
            stop_listening()
            self._rolling.close()

    def _on_change(self, change: Change) -> None:
        # Changes of the status are ignored.
        if change.kind == CLUSTER and (
            change.old is None or _spec_version(change.old) != _spec_version(change.new)
        ):
            self._wake.set()
            # Otherwise the status would report a spec as applied that no pass has seen.
            self._controller.mark_platform_outdated()
        if isinstance(change.new, ClusterState) and change.substantial:
            self._wake.set()  # A broker may have to be removed or restored.
        if isinstance(change.new, BrokerLease) and change.new.frozen is not None and change.substantial:
            self._wake.set()  # Its view may name brokers that must be started.

    async def _try_pass(self, backoff: Backoff) -> float:
        """Run one pass, and return the delay until the next."""
        clock = asyncio.get_running_loop().time
        started_at, delay_s, failed = clock(), 0.0, True
        try:
            delay_s = await self._pass()
            failed = bool(self._rejected)
        except (ApiRejection, Denied) as error:
            logger.warning("cannot read the objects of Cluster %s: %s", self._cluster_name, error)
            self._controller.report_platform_error(rejection("a read of the Cluster's objects", str(error)))
        except Unavailable as error:
            logger.warning("the objects of Cluster %s are not reconciled yet: %s", self._cluster_name, error)
        except Exception:
            logger.exception("reconciling the objects of Cluster %s failed", self._cluster_name)
        self._on_pass(clock() - started_at, failed)
        if not failed:
            backoff.reset()
            if self._issuance.due is not None:
                return min(delay_s, max(_FAST_POLL_S, self._issuance.due.timestamp() - time.time()))
            return delay_s
        # The minimum delay keeps constant changes from turning a failure into a busy loop.
        delay_s = backoff.next_s()
        floor_s = _MIN_REJECTION_DELAY_S if self._rejected else min(delay_s, _MIN_REJECTION_DELAY_S)
        await asyncio.sleep(floor_s)
        return max(0.0, delay_s - floor_s)

    async def _pass(self) -> float:
        """Reconcile once, and return the seconds until the next pass unless a watch reports a change."""
        self._rejected, self._issuance = [], Issuance()
        cluster = self._controller.view.cluster
        if cluster is None or cluster.meta.deletion_timestamp is not None or self._namespace_terminating:
            return RESYNC_S
        observed = await self._observe(cluster.uid)
        state = await self._read_state()
        if state is None:
            return RESYNC_S  # The controller would mistake new claims for those of a lost cluster.
        pods, leases = self.pods.pods.values(), self._controller.view.leases
        blueprint = blueprint_of(cluster, self._namespace, self._settings, observed, pods, state, leases)
        await self._issue_certificates(blueprint, observed)
        if is_paused(cluster.meta):
            return await self._paused_pass(blueprint, observed, state)
        await self._attempt(f"Secret {blueprint.token_secret}", self._ensure_token(blueprint), default=None)
        if blueprint.has_users and not self._credentials_tried:
            what = "the Secret for the credentials of users"
            await self._attempt(what, self._ensure_credentials(blueprint), default=None)
        if (state.restoring and not blueprint.writes_back) or authorization_problems(
            blueprint, observed, state
        ):
            return await self._restore_pass(blueprint, observed, state)
        desired, route_obstacle = await self._observe_desired(blueprint, children(blueprint), observed)
        desired = withhold_endpoints(blueprint, desired, observed, self.pods.pods.values())
        steps = [*removal_of_restore(blueprint, observed), *plan(desired, observed, cluster.uid)]
        blocked = [step for step in steps if isinstance(step, Blocked)]
        template = merged_template(blueprint)
        if template.rejected:
            # The pods keep their former spec, so the Services and permissions that they use must not change either.
            steps = [one for one in steps if isinstance(one, Apply) and key_of(one.object) not in observed]
        missing = await self._missing_secrets(blueprint, steps)
        closing = outdated_services(blueprint, desired, observed)
        unapplied = await self._execute_all(
            steps, observed, hold=bool(missing or closing or template.rejected)
        )
        unapplied = "spec.pod" if template.rejected else unapplied
        if missing or closing or unapplied:
            await self._follow_suspension(blueprint, observed, state)
        placed = await self._attempt(
            "the placement annotation of a pod", self._place(blueprint, observed), default=True
        )
        stateful_set = observed.get(("StatefulSet", blueprint.set_name))
        ended = await self._attempt(
            "a read of the removed brokers' pods", self._report_present(stateful_set, state), default=False
        )
        growing = await self._attempt(
            "the expansion of volumes", grow_volumes(self._client, blueprint, self._notify), default=()
        )
        rolled = None if cluster.suspended or not blueprint.replicas else stateful_set
        restart = self._rolling.step(rolled, self.pods.pods.values(), unapplied=unapplied)
        rolling = await self._attempt("the restart of a broker", restart, default=Progress(done=True))
        problems = [
            *removals(blueprint, state, self.pods.pods.values(), now_ms=int(time.time() * 1000)),
            *outside_problems(blueprint, blocked),
            *template_problems(template, serving=stateful_set is not None),
        ]
        unrouted = list(route_problems(blueprint, observed, route_obstacle))
        problems += [*growing, *rolling.problems, *unrouted, *closing_problems(closing)]
        if missing:
            problems.append(missing_secrets(blueprint, missing, serving=stateful_set is not None))
        warnings = await self._warnings(blueprint) if stateful_set is not None else {}
        problems += pod_problems(self.pods.pods.values(), warnings, state)
        self._report_status(blueprint, observed, (*problems, *self._rejected))
        if closing or not (placed and rolling.done and ended) or any(one.leaving for one in blocked):
            return _FAST_POLL_S
        awaits_pods = len(self.pods.pods) < blueprint.replicas or any(map(never_ran, self.pods.pods.values()))
        return _SLOW_POLL_S if missing or unrouted or awaits_pods else RESYNC_S

    async def _issue_certificates(self, blueprint: Blueprint, observed: dict[Key, Object]) -> None:
        """Issue and renew certificates. Every kind of pass does this, before a new broker or address needs them."""
        services = {name: obj for (kind, name), obj in observed.items() if kind == "Service"}
        hosts = hosts_to_certify(blueprint, services)
        issuing = issue_certificates(self._client, blueprint, hosts, self._notify, datetime.now(UTC))
        self._issuance = await self._attempt("the listeners' certificates", issuing, default=Issuance())

    async def _paused_pass(
        self, blueprint: Blueprint, observed: dict[Key, Object], state: ClusterState | None
    ) -> float:
        """Do only what brokers need in order to run. Return the seconds until the next pass."""
        await self._follow_suspension(blueprint, observed, state)
        placed = await self._attempt(
            "the placement annotation of a pod", self._place(blueprint, observed), default=True
        )
        paused = _PAUSED_IN_RECOVERY if blueprint.writes_back else _PAUSED
        self._report_status(blueprint, observed, (paused, *self._rejected))
        return RESYNC_S if placed else _FAST_POLL_S

    async def _restore_pass(
        self, blueprint: Blueprint, observed: dict[Key, Object], state: ClusterState
    ) -> float:
        """Run the restore pod instead of the brokers. Return the seconds until the next pass."""
        template = merged_template(blueprint)
        problems = [
            *template_problems(template, serving=False),
            *authorization_problems(blueprint, observed, state),
        ]
        # A running cluster whose ClusterState was deleted must not be advised to delete its volumes.
        if state.restoring and ("StatefulSet", blueprint.set_name) not in observed:
            problems += await volume_problems(self._client, blueprint)
        with_pod = bool(blueprint.cluster.spec.get("tiering")) and not any(
            one.effect.is_stalled for one in problems
        )
        desired, _ = await self._observe_desired(
            blueprint, restore_children(blueprint, with_pod=with_pod), observed
        )
        steps = plan(desired, observed, blueprint.cluster.uid)
        await self._execute_all(steps, observed, hold=False)
        problems += outside_problems(blueprint, [step for step in steps if isinstance(step, Blocked)])
        if with_pod:
            problems += await restore_pod_problems(self._client, blueprint, self._newest_warning)
        self._report_status(blueprint, observed, (*problems, *self._rejected))
        return _SLOW_POLL_S

    async def _follow_suspension(
        self, blueprint: Blueprint, observed: dict[Key, Object], state: ClusterState | None
    ) -> None:
        """Stop or wake the brokers although the StatefulSet must keep its template. The controller relies on this."""
        key = ("StatefulSet", blueprint.set_name)
        found = observed.get(key)
        if found is None or not suspension_of(state).brokers or not is_owned(found, blueprint.cluster.uid):
            return
        if bool(found["spec"]["replicas"]) != bool(blueprint.replicas):
            version = {"resourceVersion": found["metadata"]["resourceVersion"]}
            patch = {"metadata": version, "spec": {"replicas": blueprint.replicas}}
            resize = self._client.merge(key[0], self._namespace, key[1], patch)
            observed[key] = await self._attempt(" ".join(key), resize, default=found) | {"kind": key[0]}

    async def _attempt(self, what: str, work: Awaitable[T], *, default: T) -> T:
        """Run one step of a pass. A rejection by the API server becomes a problem, and later steps still run."""
        try:
            return await work
        except (ApiRejection, Denied) as error:
            logger.warning("Cluster %s/%s: %s: %s", self._namespace, self._cluster_name, what, error)
            text = error.message if isinstance(error, Denied) else str(error)
            self._namespace_terminating |= is_namespace_terminating(text)
            self._rejected.append(rejection(what, text, ready=bool(self.pods.pods)))
            return default

    async def _execute_all(self, steps: Sequence[Step], observed: dict[Key, Object], *, hold: bool) -> str:
        """Execute a plan. Return the first object that pods need and that could not be applied, or an empty string.

        The ConfigMap and the StatefulSet stay unchanged if there is such an object, and with `hold`.
        """
        unapplied = ""
        for step in steps:
            kind, name = key_of(step.object) if isinstance(step, Apply) else (step.kind, step.name)
            if (hold or unapplied) and kind in ("ConfigMap", "StatefulSet"):
                continue
            rejections_before = len(self._rejected)
            await self._attempt(f"{kind} {name}", self._execute(step, observed), default=None)
            if kind in _NEEDED_BY_PODS and (
                isinstance(step, Blocked) or len(self._rejected) > rejections_before
            ):
                unapplied = unapplied or f"{kind} {name}"
        return unapplied

    async def _missing_secrets(self, blueprint: Blueprint, steps: Sequence[Step]) -> list[str]:
        """Return the missing Secrets that new pods would need. This is checked only if the StatefulSet is to change."""
        if not any(isinstance(step, Apply) and step.object["kind"] == "StatefulSet" for step in steps):
            return []
        names = dict.fromkeys(name for one in blueprint.listeners for name in one.secrets)
        return [name for name in names if await self._client.is_missing("Secret", self._namespace, name)]

    async def _warnings(self, blueprint: Blueprint) -> dict[str, str]:
        """Return the newest warning Event, by pod, for the first brokers whose pods are missing or do not start."""
        found: dict[str, str] = {}
        explained = 0
        for name in map(blueprint.pod_name, range(blueprint.replicas)):
            pod = self.pods.pods.get(name)
            if explained == _MAX_EXPLAINED_PODS or (
                pod is not None and (not never_ran(pod) or waiting_reason(pod))
            ):
                continue
            explained += 1
            about = ("Pod", name) if pod is not None else ("StatefulSet", blueprint.set_name)
            since = pod["metadata"].get("creationTimestamp", "") if pod is not None else self.pods.newest
            text = await self._newest_warning(
                *about, since=since, naming="" if pod is not None else f"Pod {name} "
            )
            if text:
                found[name] = text
        return found

    async def _newest_warning(self, kind: str, name: str, *, since: str, naming: str) -> str:
        fields = {"involvedObject.kind": kind, "involvedObject.name": name, "type": "Warning"}
        try:
            events, _ = await self._client.list("Event", self._namespace, fields=fields)
        except (ApiRejection, Denied) as error:
            logger.info("Events of %s %s/%s cannot be read: %s", kind, self._namespace, name, error)
            return ""
        warnings = [(_time_of(event), str(event.get("message", ""))) for event in events]
        return max(
            ((time, text) for time, text in warnings if time >= since and naming in text), default=("", "")
        )[1]

    async def _read_state(self) -> ClusterState | None:
        """Return the ClusterState. It is read from the store again if brokers are being removed or stopped.

        The StatefulSet was read first. An operator that restores a broker changes the StatefulSet after the ClusterState,
        so this pass's write of a stale StatefulSet fails.
        """
        view = self._controller.view
        is_shrinking = removing(view.state) or suspension_of(view.state).is_stopped
        if is_shrinking and not await view.refresh(CLUSTER_STATE):
            raise Unavailable("the ClusterState cannot be read")
        return view.state

    async def _report_present(self, stateful_set: Object | None, state: ClusterState | None) -> bool:
        """Report the brokers that have an ordinal or a pod. Return whether no broker is being removed.

        During a removal the StatefulSet and the pods are read again, because only data newer than `state` proves that the
        broker has ended.
        """
        pods, awaited = list(self.pods.pods.values()), removing(state)
        if awaited and stateful_set is not None:
            stateful_set = await self._client.get(
                "StatefulSet", self._namespace, stateful_set["metadata"]["name"]
            )
            pods, _ = await self._client.list("Pod", self._namespace, {LABEL_CLUSTER: self._cluster_name})
        if stateful_set is None:
            return not awaited
        status, now = stateful_set.get("status") or {}, self._controller.view.state
        # Until then, pods may still be created from the previous spec.
        settled = (status.get("observedGeneration") or 0) >= stateful_set["metadata"].get("generation", 0)
        if not awaited or (
            settled and now is not None and state is not None and now.leaving == state.leaving
        ):
            ordinals = range(max(stateful_set["spec"]["replicas"], status.get("replicas") or 0))
            in_pods = {broker_id for pod in pods if (broker_id := broker_id_of(pod)) is not None}
            self._controller.report_present(in_pods.union(ordinals))
        return not awaited

    async def _observe(self, owner_uid: str) -> dict[Key, Object]:
        labels = {LABEL_CLUSTER: self._cluster_name}
        # A failed TaskGroup leaves its task marked as cancelling. Python before 3.11.3 then treats a timeout in `run` as a
        # cancellation (CPython issue 102780), so this uses `gather`.
        lists = await asyncio.gather(
            *(self._client.list(kind, self._namespace, labels) for kind in LISTED_KINDS),
            return_exceptions=True,
        )
        found: dict[Key, Object] = {}
        for outcome in lists:
            if isinstance(outcome, BaseException):
                raise outcome  # The failures usually have one cause.
            found |= {key_of(obj): obj for obj in outcome[0]}
        # The StatefulSet holds the number of brokers, so it must be found even if its label was removed.
        name = f"{self._cluster_name}-broker"
        if ("StatefulSet", name) not in found:
            unlabelled = await self._client.get("StatefulSet", self._namespace, name)
            if unlabelled is not None and is_owned(unlabelled, owner_uid):
                found["StatefulSet", name] = {**unlabelled, "kind": "StatefulSet"}
        return found

    async def _observe_desired(
        self, blueprint: Blueprint, desired: list[Object], observed: dict[Key, Object]
    ) -> tuple[list[Object], str]:
        """Add the routes to `observed`, and the desired objects that lack the label, which may have another owner.

        Returns the desired objects that can be applied, and why routes cannot be applied, or an empty string.
        """
        routes = await read_routes(self._client, blueprint)
        observed |= routes.found
        if routes.obstacle:
            desired = [obj for obj in desired if obj["kind"] != TLS_ROUTE]
        for obj in desired:
            if key_of(obj) not in observed:
                kind, name = key_of(obj)
                found = await self._client.get(kind, self._namespace, name)
                if found is not None:
                    observed[key_of(obj)] = {**found, "kind": kind}
        return desired, routes.obstacle

    async def _ensure_token(self, blueprint: Blueprint) -> None:
        """Create the inter-broker Secret if it is missing. It is never changed or logged.

        The operator may create this Secret but not read it, so it tries at its start and while a pod may be waiting for it.
        """
        pods = self.pods.pods.values()
        if self._token_tried and len(pods) >= blueprint.replicas and all(is_ready(pod) for pod in pods):
            return
        self._token_tried = True
        created = await self._client.create(token_secret(blueprint, new_token()))
        if created is not None:
            logger.info("created the Secret %s", blueprint.token_secret)

    async def _ensure_credentials(self, blueprint: Blueprint) -> None:
        """Create the Secret for user credentials if it is missing, because brokers may only update it."""
        if await self._client.create(credentials_secret(blueprint)) is not None:
            logger.info("created the Secret for the credentials of users of %s", blueprint.name)
        self._credentials_tried = True

    async def _execute(self, step: Step, observed: dict[Key, Object]) -> None:
        match step:
            case Apply(obj, reason):
                kind, name = key_of(obj)
                if kind == "StatefulSet":
                    await self._apply_stateful_set(obj, observed, reason)
                    return
                stored = await self._client.apply(obj)
                observed[kind, name] = {**stored, "kind": kind}
                logger.info("applied %s %s/%s (%s)", kind, self._namespace, name, reason)
            case Remove(kind, name, uid):
                await self._client.delete(kind, self._namespace, name, uid)
                observed.pop((kind, name), None)
                logger.info("removed %s %s/%s, no longer needed", kind, self._namespace, name)
            case Blocked():
                pass  # The status reports it.

    async def _apply_stateful_set(self, obj: Object, observed: dict[Key, Object], reason: str) -> None:
        """Apply the StatefulSet unless it changed after this pass read it. A stale write could remove brokers."""
        key = key_of(obj)
        before = observed.get(key)
        version = before["metadata"]["resourceVersion"] if before is not None else NO_VERSION
        try:
            stored = await self._client.apply(
                {**obj, "metadata": {**obj["metadata"], "resourceVersion": version}}
            )
        except ApiRejection as rejection:
            if rejection.code != 409:
                raise
            logger.info("StatefulSet %s/%s changed concurrently; retrying", self._namespace, key[1])
            self._wake.set()
            return
        observed[key] = {**stored, "kind": "StatefulSet"}
        logger.info("applied StatefulSet %s/%s (%s)", self._namespace, key[1], reason)
        number, former = obj["spec"]["replicas"], before["spec"]["replicas"] if before is not None else 0
        if key[1] != f"{self._cluster_name}-broker" or not number:
            return
        if before is None:
            message = f"started {plural(number, 'broker')} as StatefulSet {key[1]}"
            self._notify(Notice(CLUSTER, self._cluster_name, "BrokersStarted", message))
        elif number < former:
            brokers = f"broker {number}" if former == number + 1 else f"brokers {number} to {former - 1}"
            message = f"removing {brokers}: they hold no partitions; their PersistentVolumeClaims stay"
            self._notify(Notice(CLUSTER, self._cluster_name, "BrokersRemoved", message))

    async def _place(self, blueprint: Blueprint, observed: dict[Key, Object]) -> bool:
        """Annotate each pod with its rack and external addresses. Return whether all of them are known."""
        services = {name: obj for (kind, name), obj in observed.items() if kind == "Service"}
        nodes: dict[str, Object | None] = {}
        complete = True
        for pod in list(self.pods.pods.values()):
            broker_id, node_name = broker_id_of(pod), (pod.get("spec") or {}).get("nodeName")
            if broker_id is None or not node_name or pod["metadata"].get("deletionTimestamp"):
                continue
            if needs_node(blueprint) and node_name not in nodes:
                nodes[node_name] = await self._client.get("Node", "", node_name)
            wanted = placement(blueprint, broker_id, nodes.get(node_name), services)
            current = pod["metadata"].get("annotations") or {}
            if wanted is None or wanted.count('"host"') < sum(one.external for one in blueprint.listeners):
                complete = False
            # In the template, this annotation would restart the brokers. A value from `spec.pod.annotations` stays.
            changes = (
                {} if ANNOTATION_EVICTABLE_VOLUMES in current else {ANNOTATION_EVICTABLE_VOLUMES: TMP_VOLUME}
            )
            if wanted is not None and wanted != current.get(ANNOTATION_PLACEMENT, "{}"):
                changes[ANNOTATION_PLACEMENT] = wanted
            if changes:
                await self._annotate(pod, changes)
        return complete

    async def _annotate(self, pod: Object, annotations: Mapping[str, str]) -> None:
        metadata = pod["metadata"]
        patch = {"metadata": {"uid": metadata["uid"], "annotations": annotations}}
        try:
            await self._client.merge("Pod", self._namespace, metadata["name"], patch)
        except ApiRejection as rejection:
            if rejection.code not in (404, 409):  # The pod was replaced.
                raise
        else:
            logger.info("annotated pod %s/%s: %s", self._namespace, metadata["name"], annotations)

    def _report_status(
        self, blueprint: Blueprint, observed: dict[Key, Object], problems: tuple[Problem, ...]
    ) -> None:
        services = {name: obj for (kind, name), obj in observed.items() if kind == "Service"}
        problems += tuple(authentication_problems(blueprint, observed))
        problems = (*self._issuance.problems, *problems)
        listeners = listener_statuses(blueprint, services, self.pods.pods.values(), self._issuance.expiries)
        has_ready_pod = any(is_ready(pod) for pod in self.pods.pods.values() if broker_id_of(pod) is not None)
        self._controller.report_platform(
            cluster_bootstrap(blueprint), problems, listeners, blueprint.image, has_ready_pod
        )
        newest = self._controller.view.cluster
        if newest is not None and _spec_version(newest) != _spec_version(blueprint.cluster):
            self._controller.mark_platform_outdated()  # The spec changed during this pass.


def _time_of(event: Object) -> str:
    """Return the time of an Event's last occurrence, in the API server's format."""
    return str(
        event.get("lastTimestamp") or event.get("eventTime") or event["metadata"].get("creationTimestamp", "")
    )


def _spec_version(obj: object) -> tuple[int, bool] | None:
    return (obj.meta.generation, is_paused(obj.meta)) if isinstance(obj, Cluster) else None


def outside_problems(blueprint: Blueprint, blocked: Sequence[Blocked]) -> Iterator[Problem]:
    """Yield the parts of the spec that cannot be applied, and foreign objects with conflicting names."""
    rack_key = disallowed_rack_key(blueprint)
    if rack_key:
        message = (
            f"spec.rack.topologyKey {rack_key} is not one of the allowed rack labels "
            f"({', '.join(blueprint.settings.rack_keys)}), so brokers have no rack; add it to the operator's value "
            "brokers.rackKeys, or use another label"
        )
        yield Problem(Reason.TOPOLOGY_KEY_REFUSED, message)
    problems = chosen_settings(blueprint.cluster.spec).problems
    if problems:
        message = f"spec.brokerConfig: {'; '.join(problems)} (brokers run without these settings)"
        yield Problem(Reason.INVALID_CONFIG, message, Effect.CHANGE_BLOCKED)
    for one in blocked:
        if one.leaving:
            message = f"{one.kind} {one.name} of the former Cluster of this name is still being removed"
            yield Problem(Reason.CREATING, message)
        else:
            message = f"{one.kind} {one.name} exists and belongs to another owner; remove or rename it"
            yield Problem(Reason.RESOURCE_CONFLICT, message)


def template_problems(template: MergedTemplate, *, serving: bool) -> Iterator[Problem]:
    """Yield the fields of `spec.pod` that are rejected or ignored."""

    def listed(fields: Sequence[str]) -> str:
        more = f"; and {len(fields) - _MAX_FIELDS} more" if len(fields) > _MAX_FIELDS else ""
        return "; ".join(field[:_MAX_REASON] for field in fields[:_MAX_FIELDS]) + more

    if template.rejected:
        effect = "The brokers keep their current spec" if serving else "No broker starts"
        message = f"spec.pod is rejected: {listed(template.rejected)}. {effect} until this is corrected"
        yield Problem(
            Reason.POD_TEMPLATE_REJECTED, message, Effect.NEEDS_ACTION if serving else Effect.BLOCKED
        )
    if template.ignored:
        message = f"ignored in spec.pod: {listed(template.ignored)}"
        yield Problem(Reason.POD_FIELDS_IGNORED, message)


def removing(state: ClusterState | None) -> list[int]:
    """Return the brokers that are being removed or are already gone."""
    return (
        [broker_id for broker_id in state.leaving if may_remove(state, broker_id)]
        if state is not None
        else []
    )


def removals(
    blueprint: Blueprint, state: ClusterState | None, pods: Collection[Object], *, now_ms: int
) -> Iterator[Problem]:
    """Yield the removed brokers whose pods still exist."""
    ids = set(removing(state)).intersection(map(broker_id_of, pods))
    if not ids:
        return
    for pod in pods:
        deadline = pod["metadata"].get("deletionTimestamp")
        if broker_id_of(pod) in ids and deadline and now_ms > parse_time_ms(deadline) + _OVERDUE_MS:
            node = (pod.get("spec") or {}).get("nodeName", "")
            message = (
                f"the scale-down is stuck: pod {pod['metadata']['name']} on node {node} should have terminated by "
                f"{deadline}. Bring the node back, or if it is powered off, run: kubectl taint node {node} "
                "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
            )
            yield Problem(Reason.REBALANCING, message, Effect.NEEDS_ACTION)
    names = ", ".join(map(blueprint.pod_name, sorted(ids)))
    message = f"waiting for the pods of removed brokers to terminate: {names}"
    if ids.intersection(range(blueprint.cluster.replicas)):
        message += "; they will be recreated, because spec.replicas was raised again"
    yield Problem(Reason.REBALANCING, message)


def pod_problems(
    pods: Iterable[Object], warnings: Mapping[str, str], state: ClusterState | None = None
) -> Iterator[Problem]:
    """Yield why brokers are not running. `warnings` are the newest Events by pod, including pods that do not exist.

    A leaving broker does not make the Cluster unready, and a broker that is being removed is not reported.
    """
    leaving = state.leaving if state is not None else {}
    reasons = {name: (False, reason) for name, reason in warnings.items()}
    for pod in pods:
        broker_id, reason = broker_id_of(pod), waiting_reason(pod)
        if reason and (broker_id is None or not may_remove(state, broker_id)):
            reasons[str(pod["metadata"]["name"])] = (broker_id in leaving, reason)
    for name, (leaves, reason) in sorted(reasons.items(), key=lambda item: (item[1][0], item[0])):
        message = f"pod {name} is not running: {reason[:_MAX_REASON]}"
        index = name.rpartition("-")[2]
        broker = int(index) if index.isdecimal() else None
        yield Problem(
            Reason.PODS_NOT_RUNNING, message, Effect.CHANGING if leaves else Effect.WAITING, broker=broker
        )


def missing_secrets(blueprint: Blueprint, names: Sequence[str], *, serving: bool) -> Problem:
    """Return the problem for missing Secrets. `serving` brokers keep their current spec until the Secrets exist."""
    wanted = {name: f"listener {one.name}" for one in blueprint.listeners for name in one.secrets}
    named = ", ".join(f"{name} ({wanted[name]})" for name in names)
    then = "brokers keep their current spec until then" if serving else "no broker starts until then"
    message = (
        f"there is no Secret {named}: create it in this namespace, or name another one in the spec; {then}"
    )
    if set(names) <= {listener.tls_secret for listener in blueprint.listeners if listener.operator_issues}:
        message = f"waiting for the operator to issue Secret {named}, see the condition Stalled; {then}"
    return Problem(Reason.SECRET_NOT_FOUND, message, Effect.CHANGING if serving else Effect.WAITING)
