"""Keeps the Kubernetes objects of one Cluster in line with its spec: the StatefulSet, Services, ConfigMaps and so on.

Each Cluster has two loops. The *controller* manages Kafka's state, such as partition leaders, and writes the Cluster's
status. The `ResourceLoop` in this module manages the objects that make brokers run. It reads the controller's cached
view of the cluster, and hands whatever it cannot do to the controller as problems for the status.

A *pass* is one reconciliation. It runs when the Cluster or a pod changes, and at least every `RESYNC_S`. Each pass
starts from what the API server has, so a pass may be interrupted at any point and the next one continues. Two values go
through all its steps:

- The *blueprint* is the Cluster's spec together with the operator's settings and the number of brokers that must run
  now.
- `observed` holds the existing objects by kind and name. Each write updates it, so later steps see the result.

Every pass first reads the objects, and ends there if the Cluster is open without saying so (see `kubernetes.openings`).
Otherwise it makes sure that the bootstrap Services have endpoints, adjusts the disruption budget, and renews certificates.
It then continues in one of three ways:

    method          when                                   what it does
    _paused_pass    the Cluster has the pause annotation   only what brokers need in order to run
    _restore_pass   the Cluster waits for a restore        runs the restore pod instead of brokers
    _normal_pass    otherwise                              applies the spec, expands volumes, restarts outdated brokers

If the API server *rejects* a step, for example because of a resource quota, the pass reports that and continues with the
next step (`_attempt`). If the API server is unavailable, the pass ends and is retried with a backoff.

The objects change under these rules, so that running brokers keep working:

- No broker is restarted for a new operator version, or while its ServiceAccount, Role, RoleBinding or ConfigMap cannot be
  applied. Restarts also wait while a claim is being deleted or the claims cannot be read, because a deleted claim's
  volume ends with its pod.
- Every image gets the same template, because a return to an older image retains that template.
- A broker keeps its permissions until it has restarted with another ServiceAccount or without password authentication.
- A broker's Services and TLSRoutes exist before the broker starts and until its pod is gone. Every pass checks
  the listeners' Secrets, and no broker is restarted while its new pod would lack one. A missing Gateway API is a
  condition, and blocks nothing else.
- The bootstrap Services have an endpoint while any broker serves, even if the Cluster is paused. This needs the operator,
  and the API server, without which no pod's readiness changes either.
- Claims belong to a Cluster by the StatefulSet's names, never by their labels, which a copy has too.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import chain
from typing import Final

from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    BrokerLease,
    BrokerPhase,
    Cluster,
    ClusterState,
    Object,
)
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import name_brokers, plural
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied
from strandline_cluster.stores.store import Unavailable
from strandline_cluster.views.cache import Change
from strandline_operator.clusters.access_problems import unstated_access
from strandline_operator.clusters.image_problems import image_problems
from strandline_operator.clusters.issuer import Issuance, issue_certificates
from strandline_operator.clusters.listener_cas import expiring_cas
from strandline_operator.clusters.listeners import (
    authentication_problems,
    closed_listener_problems,
    exposure_problems,
    read_routes,
    route_problems,
)
from strandline_operator.clusters.resource_problems import (
    deleted_secrets,
    missing_secrets,
    outside_problems,
    pod_problems,
    removals,
    removed_broker_ids,
    template_problems,
)
from strandline_operator.clusters.restore import (
    authorization_problems,
    eviction_problems,
    removal_of_restore,
    restore_pod_problems,
    volume_problems,
)
from strandline_operator.clusters.risks import platform_risks
from strandline_operator.clusters.rolling import Progress, RollingUpdate, Turns
from strandline_operator.clusters.stop_facts import StopFacts
from strandline_operator.clusters.volumes import deletion_problems, grow_volumes, read_claims
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.brokers.stops import (
    Cause,
    Facts,
    Stop,
    Wait,
    brokers_between_pods,
    reason_to_wait,
)
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.runtime.manager import machine_time_ms
from strandline_operator.controller.status.conditions import Problem, is_namespace_terminating, rejection
from strandline_operator.controller.world import ANNOTATION_PAUSED, is_paused
from strandline_operator.kubernetes.access import AUTHORIZER_SETTING, authorizer_settings
from strandline_operator.kubernetes.addresses import (
    ANNOTATION_PLACEMENT,
    cluster_bootstrap,
    hosts_to_certify,
    listener_statuses,
    needs_node,
    placement,
)
from strandline_operator.kubernetes.blueprint import Blueprint, blueprint_of
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.client_listeners import TLS_ROUTE
from strandline_operator.kubernetes.config_maps import mounted_config, stored_settings
from strandline_operator.kubernetes.exposure import Exposure, expose, plan_exposure, with_former_addresses
from strandline_operator.kubernetes.names import TMP_VOLUME
from strandline_operator.kubernetes.objects import (
    ANNOTATION_EVICTABLE_VOLUMES,
    children,
    config_map,
    credentials_secret,
    disruption_budget,
    merged_template,
    new_token,
    token_secret,
)
from strandline_operator.kubernetes.observed import observe
from strandline_operator.kubernetes.openings import opening_problem
from strandline_operator.kubernetes.plan import (
    ANNOTATION_APPLIED,
    Apply,
    Blocked,
    Key,
    Remove,
    Step,
    is_owned,
    key_of,
    stamped,
)
from strandline_operator.kubernetes.pod_overlay import MergedTemplate
from strandline_operator.kubernetes.pod_progress import waiting_since
from strandline_operator.kubernetes.pods import (
    PodWatcher,
    broker_id_of,
    is_ready,
    never_ran,
    only_unready_brokers_run,
    waiting_reason,
)
from strandline_operator.kubernetes.restore_pod import restore_children
from strandline_operator.kubernetes.revisions import mounted_secrets, removal_of_config_maps
from strandline_operator.kubernetes.services import is_bootstrap
from strandline_operator.kubernetes.settings import OperatorSettings

logger = logging.getLogger(__name__)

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
# The longest time between two passes. Most kinds are not watched, so this is also when a manual change is undone.
RESYNC_S: Final = 30.0
# The poll interval for changes that no watch reports, such as a load balancer's address.
_FAST_POLL_S: Final = 1.0
# The poll interval while waiting for a user or another controller: a Secret, a node or a volume.
_SLOW_POLL_S: Final = 5.0
# The minimum delay before a rejected request is retried, regardless of changes.
_MIN_REJECTION_DELAY_S: Final = 1.0
# A pass reads the Events of at most this many pods that do not start, because each pod costs a request.
_MAX_EXPLAINED_PODS: Final = 3
# No object has this resourceVersion, so an apply with it creates a missing object but changes no existing one.
NO_VERSION: Final = "1"
# If an object of these kinds cannot be applied, the StatefulSet stays unchanged. A new pod would otherwise fail to
# start, lack permissions, or use an object of another owner.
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


@dataclass(frozen=True, slots=True)
class _Obstacles:
    """What kept a pass from applying the whole spec. Each field is empty if it is no obstacle."""

    conflicts: Sequence[Blocked]
    """Desired objects whose names are taken by objects of another owner."""
    missing_secrets: Sequence[str]
    """The names of the listeners' Secrets that do not exist."""
    deleted_secrets: Sequence[str]
    """The missing Secrets that the StatefulSet's template already mounts, so that a restarted pod could not start."""
    exposure: Exposure
    """Tells which objects must admit fewer clients before the brokers' configuration changes."""
    unapplied: str
    """What new pods need but could not be applied: the kind and name of the first such object, or a rejected field."""
    routes: str
    """Why the TLSRoutes cannot be applied."""

    @property
    def keep_stateful_set_unchanged(self) -> bool:
        """Whether the StatefulSet had to stay unchanged."""
        return bool(self.missing_secrets or self.exposure.too_wide or self.unapplied)

    @property
    def has_foreign_stateful_set(self) -> bool:
        """Whether the StatefulSet's name, and so the names of the claims, belong to another owner."""
        return any(conflict.kind == "StatefulSet" for conflict in self.conflicts)

    @property
    def may_clear_soon(self) -> bool:
        """Whether an obstacle only waits for Kubernetes to finish a change."""
        return bool(self.exposure.too_wide) or any(conflict.leaving for conflict in self.conflicts)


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
        serves_deleted: bool = False,
        now_ms: Callable[[], int] = machine_time_ms,
        on_pass: Callable[[float, bool], None] = lambda duration_s, failed: None,
    ) -> None:
        """Prepare the loop. Besides `run`, the caller must run `pods.run`, which watches the Cluster's pods.

        `notify` posts an Event. `turns` is shared by all Clusters, and limits how many of them restart brokers at once.
        `on_pass` is called after every pass with its duration in seconds and whether it failed.

        The loop normally leaves a deleted Cluster alone. With `serves_deleted` it creates that Cluster's objects again,
        so that the brokers can upload their newest records before the deletion finishes.
        """
        self._serves_deleted = serves_deleted
        self._on_pass = on_pass
        self._now_ms = now_ms
        self._client = client
        self._controller = controller
        self._namespace = namespace
        self._cluster_name = cluster_name
        self._settings = settings
        self._notify = notify
        self._rng = rng
        # Set to request a pass: by `_on_change`, by the pod watcher, and after a conflict over the StatefulSet. `run`
        # clears it before each pass and waits for it afterwards, so a change during a pass causes another pass.
        self._wake = asyncio.Event()
        # Whether the loop has tried to create the inter-broker Secret.
        self._token_tried = False
        # Whether the Secret for the credentials of users existed at the last check.
        self._credentials_exist = False
        # The namespace is being deleted. That cannot be undone, so the loop only waits for the Cluster's deletion.
        self._namespace_terminating = False
        # Whether the API server has rejected a disruption budget of 0 during the current wait.
        self._is_eviction_block_rejected = False
        # Why no broker may be evicted as of this pass, or None if one may.
        self._eviction_wait: Wait | None = None
        self._was_restore_evicted = False
        # The requests that the API server rejected in this pass.
        self._rejected: list[Problem] = []
        # The results of this pass's certificate checks, which `_report_status` adds to the status.
        self._issuance = Issuance()
        self._expiring_cas: list[Problem] = []
        turns = turns if turns is not None else Turns(settings.clusters_at_once, settings.namespace)
        self.pods = PodWatcher(
            client,
            namespace,
            cluster_name,
            on_change=self._wake.set,
            on_ended=controller.process_ended,
            rng=rng,
        )
        self._stop_facts = StopFacts(client, controller, self.pods, now_ms)
        self._rolling = RollingUpdate(
            client, controller, namespace, cluster_name, notify, turns, self._stop_facts.read_cordons
        )

    async def run(self) -> None:
        """Reconcile until cancelled. Never raises because of the API server."""
        stop_listening = self._controller.view.on_change(self._on_change)
        self._controller.on_observation = self._on_observation
        self._controller.reports.mark_platform_outdated()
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

    def _on_observation(self) -> None:
        """Request a pass if the controller has learned something that closes or opens the disruption budget."""
        if self._stop_facts.have_changed():
            self._wake.set()

    def _on_change(self, change: Change) -> None:
        """Request a pass if a change in the controller's view can affect the Kubernetes objects."""
        if change.kind == CLUSTER and _changes_spec(change):
            self._wake.set()
            # Otherwise the status would report a spec as applied that no pass has seen.
            self._controller.reports.mark_platform_outdated()
        if isinstance(change.new, ClusterState) and change.substantial:
            self._wake.set()  # A broker may have to be removed or restored.
        if isinstance(change.new, BrokerLease) and change.new.frozen is not None and change.substantial:
            # A broker freezes its view when etcd was restored from a backup. That view may name brokers which the
            # restored StatefulSet lacks, and which must be started for the recovery.
            self._wake.set()
        if (
            isinstance(change.new, BrokerLease)
            and change.new.state is BrokerPhase.STARTING
            and change.substantial
        ):
            self._wake.set()  # Evictions must be blocked before the new process is ready.

    async def _try_pass(self, backoff: Backoff) -> float:
        """Run one pass, log a failure, and return the seconds until the next pass is due.

        The delay grows after each failed pass. After a successful pass, it is shortened if a certificate is due earlier.
        """
        clock = asyncio.get_running_loop().time
        started_at = clock()
        delay_s = 0.0
        failed = True
        try:
            delay_s = await self._pass()
            failed = bool(self._rejected)
        except (ApiRejection, Denied) as error:
            logger.warning("cannot read the objects of Cluster %s: %s", self._cluster_name, error)
            self._controller.reports.set_platform_error(
                rejection("a read of the Cluster's objects", str(error))
            )
        except Unavailable as error:
            logger.warning("the objects of Cluster %s are not reconciled yet: %s", self._cluster_name, error)
        except Exception:
            logger.exception("reconciling the objects of Cluster %s failed", self._cluster_name)
        self._on_pass(clock() - started_at, failed)
        if failed:
            return await self._back_off(backoff)
        backoff.reset()
        if self._issuance.due is None:
            return delay_s
        until_certificates_due_s = max(_FAST_POLL_S, self._issuance.due.timestamp() - self._now_ms() / 1000)
        return min(delay_s, until_certificates_due_s)

    async def _back_off(self, backoff: Backoff) -> float:
        """Sleep for the minimum delay after a failed pass, and return the rest of the backoff.

        A change cuts only that rest short. Otherwise constant changes would turn a failure into a busy loop.
        """
        delay_s = backoff.next_s()
        minimum_s = _MIN_REJECTION_DELAY_S if self._rejected else min(delay_s, _MIN_REJECTION_DELAY_S)
        await asyncio.sleep(minimum_s)
        return max(0.0, delay_s - minimum_s)

    async def _pass(self) -> float:
        """Reconcile once, and return the seconds until the next pass unless a watch reports a change."""
        self._rejected, self._issuance = [], Issuance()
        cluster = self._controller.view.cluster
        if cluster is None or self._namespace_terminating:
            return RESYNC_S
        if cluster.meta.deletion_timestamp is not None and not self._serves_deleted:
            return RESYNC_S
        observed = await self._observe(cluster.uid)
        if self._stall_for_openings(cluster, observed):
            return RESYNC_S
        await self._keep_bootstrap_endpoints(observed, cluster.uid)
        state = await self._read_state()
        if state is None:
            # The controller has yet to create the ClusterState. If brokers got their volume claims first, it would find
            # volumes without a state and conclude that the state of an existing cluster was lost.
            return RESYNC_S
        pods, leases = self.pods.pods.values(), self._controller.view.leases
        blueprint = blueprint_of(cluster, self._namespace, self._settings, observed, pods, state, leases)
        self._stop_facts.begin_pass(blueprint, _own_budget(blueprint, observed))
        facts = self._stop_facts.collect(blueprint, observed.get(("StatefulSet", blueprint.set_name)))
        self._eviction_wait = reason_to_wait(Stop.EVICTION, None, facts)
        if _closes_budget(self._eviction_wait):
            blueprint = await self._block_evictions(blueprint, observed)
        else:
            await self._allow_evictions(blueprint, observed)
        await self._issue_certificates(blueprint, observed)
        delay_s = await self._continue_pass(blueprint, observed, state)
        await self._stop_facts.forget_lifted_cordons()
        budget = _own_budget(blueprint, observed)
        if budget is not None:
            await self._stop_facts.store(budget)
        return min(delay_s, self._budget_check_delay_s(facts))

    def _stall_for_openings(self, cluster: Cluster, observed: Mapping[Key, Object]) -> bool:
        """Report a Cluster that is open without saying so, and return whether it is. Its status keeps its addresses."""
        existing = observe(cluster.name, self._namespace, observed, self.pods.pods.values())
        problem = opening_problem(cluster, existing, self._controller.view.leases.values(), self._settings)
        if problem is not None:
            self._controller.reports.set_platform_error(problem)
        return problem is not None

    async def _continue_pass(
        self, blueprint: Blueprint, observed: dict[Key, Object], state: ClusterState
    ) -> float:
        """Run the kind of pass that the Cluster needs, and return the seconds until the next pass."""
        if is_paused(blueprint.cluster.meta):
            return await self._paused_pass(blueprint, observed, state)
        await self._attempt(f"Secret {blueprint.token_secret}", self._ensure_token(blueprint), default=None)
        if blueprint.has_users:
            what = "the Secret for the credentials of users"
            await self._attempt(what, self._ensure_credentials(blueprint), default=None)
        # While brokers write their state back after a restore of etcd, they must run whatever the ClusterState says.
        awaits_restore = state.restoring and not blueprint.writes_back
        if awaits_restore or authorization_problems(blueprint, observed, state):
            return await self._restore_pass(blueprint, observed, state)
        return await self._normal_pass(blueprint, observed, state)

    async def _normal_pass(
        self, blueprint: Blueprint, observed: dict[Key, Object], state: ClusterState
    ) -> float:
        """Apply the spec, update pods and volumes, and report the result. Return the seconds until the next pass."""
        blueprint, growth_problems = self._delay_growth(blueprint, observed)
        template = merged_template(blueprint)
        obstacles = await self._apply_spec(blueprint, template, observed)
        # The number of brokers is normally applied with the rest of the StatefulSet, which may not have happened.
        if obstacles.keep_stateful_set_unchanged or self._rejected:
            await self._follow_suspension(blueprint, observed, state)
        all_placed = await self._attempt(
            "the placement annotation of a pod", self._annotate_placements(blueprint, observed), default=True
        )
        stateful_set = observed.get(("StatefulSet", blueprint.set_name))
        removals_done = await self._attempt(
            "a read of the removed brokers' pods",
            self._report_present_brokers(stateful_set, state),
            default=False,
        )
        claims = await self._attempt(
            "a read of the claims", read_claims(self._client, blueprint), default=None
        )
        known_claims: Sequence[Object] = claims or ()
        own_claims = () if obstacles.has_foreign_stateful_set else known_claims
        expansion = grow_volumes(self._client, blueprint, own_claims, self._notify)
        expansion_problems = await self._attempt("the expansion of volumes", expansion, default=())
        is_stopping = blueprint.cluster.suspended or not blueprint.replicas
        # Brokers that are about to stop need no rolling update, and None tells `RollingUpdate.step` so.
        running_set = None if is_stopping else stateful_set
        # The earlier steps have taken time, so the facts are collected again.
        facts = replace(
            self._stop_facts.collect(blueprint, stateful_set),
            prerequisite=_restart_condition(obstacles, claims),
        )
        restart = self._rolling.step(running_set, self.pods.pods.values(), facts)
        rollout = await self._attempt("the restart of a broker", restart, default=Progress(done=True))
        serving = stateful_set is not None
        pod_warnings = await self._read_pod_warnings(blueprint) if serving else {}

        pods, now_ms = self.pods.pods.values(), self._now_ms()
        routing_problems = list(route_problems(blueprint, observed, obstacles.routes))
        problems = [
            *removals(blueprint, state, pods, now_ms=now_ms),
            *unstated_access(blueprint, serving=serving),
            *image_problems(blueprint, pods, self._controller.view.leases.values()),
            *outside_problems(blueprint, obstacles.conflicts),
            *template_problems(template, serving=serving),
            *deletion_problems(known_claims),
            *expansion_problems,
            *rollout.problems,
            *growth_problems,
            *routing_problems,
            *exposure_problems(obstacles.exposure),
        ]
        if obstacles.deleted_secrets:
            problems.append(deleted_secrets(obstacles.deleted_secrets))
        elif obstacles.missing_secrets:
            problems.append(missing_secrets(blueprint, obstacles.missing_secrets, serving=serving))
        problems += pod_problems(
            pods,
            pod_warnings,
            state,
            stateful_set=stateful_set,
            holds_lease=self._controller.holds,
            now_ms=now_ms,
        )
        self._report_status(blueprint, observed, (*problems, *self._rejected))

        # No watch reports most of what the pass may be waiting for, so the next pass comes sooner in those cases.
        if obstacles.may_clear_soon or growth_problems or not (all_placed and rollout.done and removals_done):
            return _FAST_POLL_S
        awaits_pods = len(pods) < blueprint.replicas or any(map(never_ran, pods))
        awaits_objects = obstacles.missing_secrets or obstacles.exposure.waiting_ports or routing_problems
        return _SLOW_POLL_S if awaits_objects or awaits_pods else RESYNC_S

    def _delay_growth(
        self, blueprint: Blueprint, observed: dict[Key, Object]
    ) -> tuple[Blueprint, list[Problem]]:
        """Add no broker while an existing one is between two pods, because the new pod could take its node.

        Returns the blueprint for the rest of the pass, and the problem that explains a delay. A recovery is not delayed.
        """
        stateful_set = observed.get(("StatefulSet", blueprint.set_name))
        if stateful_set is None or blueprint.replicas <= stateful_set["spec"]["replicas"]:
            return blueprint, []
        replicas = stateful_set["spec"]["replicas"]
        facts = self._stop_facts.collect(blueprint, stateful_set)
        awaited_ids = brokers_between_pods(facts).intersection(range(replicas), self._controller.view.leases)
        if not awaited_ids or facts.is_store_older or blueprint.writes_back:
            return blueprint, []
        message = f"brokers are added when the next pod of {name_brokers(awaited_ids)} has a node"
        return replace(blueprint, replicas=replicas), [Problem(Reason.REBALANCING, message)]

    async def _apply_spec(
        self, blueprint: Blueprint, template: MergedTemplate, observed: dict[Key, Object]
    ) -> _Obstacles:
        """Write the objects that differ from the spec, as far as that is safe."""
        desired, route_obstacle = await self._observe_desired(blueprint, children(blueprint), observed)
        pods = list(self.pods.pods.values())
        exposure = expose(blueprint, desired, observed, pods)
        _, config_name = key_of(config_map(blueprint))
        steps = [
            *removal_of_restore(blueprint, observed),
            *plan_exposure(blueprint, exposure, observed),
            *removal_of_config_maps(blueprint, config_name, observed, pods),
        ]
        conflicts = [step for step in steps if isinstance(step, Blocked)]
        rejected_field = "spec.pod" if template.rejected else ""
        if any(unstated_access(blueprint, serving=True)):
            rejected_field = "spec.listeners"
            steps = [step for step in steps if not _leads_outside(blueprint, step)]
        if rejected_field:
            steps = [step for step in steps if _is_safe_for_former_pods(step, observed)]
        absent_secrets = await self._missing_secrets(blueprint)
        stateful_set = observed.get(("StatefulSet", blueprint.set_name))
        mounted = set() if stateful_set is None else mounted_secrets(stateful_set["spec"]["template"])
        # A new template must wait if its pods could not start, or would drop authentication on a port that is still
        # open to too many clients.
        skip_stateful_set = bool(absent_secrets or exposure.too_wide or rejected_field)
        unapplied = await self._execute_all(steps, observed, skip_stateful_set=skip_stateful_set)
        return _Obstacles(
            conflicts=conflicts,
            missing_secrets=absent_secrets,
            deleted_secrets=[name for name in absent_secrets if name in mounted],
            exposure=exposure,
            unapplied=rejected_field or unapplied,
            routes=route_obstacle,
        )

    def _budget_check_delay_s(self, facts: Facts) -> float:
        """Return the seconds until the budget may have to open although no watch has reported a change."""
        wait = self._eviction_wait
        if wait is None or not _closes_budget(wait):
            return RESYNC_S
        if wait.cause is Cause.NEW_ADDRESS and not facts.starting_ids:
            return max(self._controller.new_addresses().values(), default=0.0)
        return _SLOW_POLL_S

    async def _block_evictions(self, blueprint: Blueprint, observed: dict[Key, Object]) -> Blueprint:
        """Try to set the disruption budget to 0, and return the blueprint for the rest of the pass.

        An admission policy may forbid that value. The budget then stays at 1, so that a restart does not stall the Cluster.
        """
        if self._is_eviction_block_rejected:
            return blueprint
        blocking = replace(blueprint, blocks_evictions=True)
        try:
            await self._adjust_disruption_budget(blocking, observed)
        except (ApiRejection, Denied) as error:
            logger.warning(
                "Cluster %s/%s: evictions cannot be delayed; allow maxUnavailable: 0 in its budget: %s",
                self._namespace,
                self._cluster_name,
                error,
            )
            self._is_eviction_block_rejected = True
            return blueprint
        return blocking

    async def _allow_evictions(self, blueprint: Blueprint, observed: dict[Key, Object]) -> None:
        self._is_eviction_block_rejected = False
        change = self._adjust_disruption_budget(blueprint, observed)
        await self._attempt(f"PodDisruptionBudget {blueprint.set_name}", change, default=None)

    async def _adjust_disruption_budget(self, blueprint: Blueprint, observed: dict[Key, Object]) -> None:
        """Block or allow evictions. This is a step of its own, so that a block also ends while the spec is not applied."""
        wanted = stamped(disruption_budget(blueprint))
        existing = observed.get(key_of(wanted))
        if existing is None or not is_owned(existing, blueprint.cluster.uid):
            return
        max_unavailable = existing["spec"].get("maxUnavailable")
        if max_unavailable == wanted["spec"]["maxUnavailable"]:
            return
        applied_digest = (existing["metadata"].get("annotations") or {}).get(ANNOTATION_APPLIED)
        was_applied = applied_digest == wanted["metadata"]["annotations"][ANNOTATION_APPLIED]
        if was_applied or max_unavailable not in (0, 1):
            return  # A user has changed the budget, which a pause must preserve.
        wait = self._eviction_wait
        step = Apply(
            wanted, wait.message if wait and blueprint.blocks_evictions else "evictions need not wait"
        )
        await self._execute(step, observed)

    async def _keep_bootstrap_endpoints(self, observed: dict[Key, Object], owner_uid: str) -> None:
        """Make the bootstrap Services publish unready pods, but only while no pod is ready.

        A broker that is missing from one ISR is unready, although it serves clients. A single leader that its followers
        cannot reach thus makes all pods unready. The field is patched by itself, so that it also changes while the spec
        is paused or rejected.
        """
        publishes_unready = only_unready_brokers_run(self.pods.pods.values())
        for name, service in _services_by_name(observed).items():
            if not is_owned(service, owner_uid) or not is_bootstrap(service):
                continue
            if service["spec"].get("publishNotReadyAddresses", False) == publishes_unready:
                continue
            logger.info(
                "Service %s/%s: publishNotReadyAddresses=%s", self._namespace, name, publishes_unready
            )
            patch = {"spec": {"publishNotReadyAddresses": publishes_unready}}
            change = self._client.merge("Service", self._namespace, name, patch)
            stored = await self._attempt(f"Service {name}", change, default=service)
            observed["Service", name] = {**stored, "kind": "Service"}

    async def _issue_certificates(self, blueprint: Blueprint, observed: dict[Key, Object]) -> None:
        """Issue and renew certificates, check for expiring CAs, and keep both results for `_report_status`.

        Every kind of pass does this first, because a new broker or address needs its certificate, and because a
        certificate must not expire while the Cluster is paused.
        """
        services = _services_by_name(observed)
        hosts = hosts_to_certify(blueprint, services)
        now = datetime.fromtimestamp(self._now_ms() / 1000, UTC)
        issuing = issue_certificates(self._client, blueprint, hosts, self._notify, now)
        self._issuance = await self._attempt("the listeners' certificates", issuing, default=Issuance())
        self._expiring_cas = await expiring_cas(self._client, blueprint, now)

    async def _paused_pass(
        self, blueprint: Blueprint, observed: dict[Key, Object], state: ClusterState | None
    ) -> float:
        """Reconcile a paused Cluster, and return the seconds until the next pass.

        The spec is not applied during a pause. This method only follows a suspension, gives new pods their placement
        and reports the status. The caller has already renewed any certificates that were due.
        """
        await self._follow_suspension(blueprint, observed, state)
        placed = await self._attempt(
            "the placement annotation of a pod", self._annotate_placements(blueprint, observed), default=True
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
            *unstated_access(blueprint, serving=False),
            *authorization_problems(blueprint, observed, state),
        ]
        # A running cluster whose ClusterState was deleted must not be advised to delete its volumes.
        if state.restoring and ("StatefulSet", blueprint.set_name) not in observed:
            problems += await volume_problems(self._client, blueprint)
        has_bucket = bool(blueprint.cluster.spec.get("tiering"))
        with_pod = has_bucket and not any(problem.effect.is_stalled for problem in problems)
        evictions = await eviction_problems(blueprint, self._newest_warning) if with_pod else []
        self._was_restore_evicted |= bool(evictions)  # The Event expires, perhaps before the restore ends.
        children = restore_children(blueprint, with_pod=with_pod, was_evicted=self._was_restore_evicted)
        desired, _ = await self._observe_desired(blueprint, children, observed)
        # Brokers still run if only their ClusterState was deleted.
        exposure = expose(blueprint, desired, observed, self.pods.pods.values())
        steps = plan_exposure(blueprint, exposure, observed)
        if any(unstated_access(blueprint, serving=False)):
            steps = [step for step in steps if not _leads_outside(blueprint, step)]
        await self._execute_all(steps, observed, skip_stateful_set=False)
        problems += outside_problems(blueprint, [step for step in steps if isinstance(step, Blocked)])
        if with_pod:
            problems += await restore_pod_problems(
                self._client, blueprint, self._newest_warning, self._now_ms()
            )
            problems += evictions
        self._report_status(blueprint, observed, (*problems, *self._rejected))
        return _SLOW_POLL_S

    async def _follow_suspension(
        self, blueprint: Blueprint, observed: dict[Key, Object], state: ClusterState | None
    ) -> None:
        """Scale the StatefulSet to zero or back for a suspension, and change nothing else in it.

        A suspended Cluster keeps its data but runs no brokers. The controller relies on this loop to stop and wake them,
        even while a pause or an obstacle keeps the rest of the StatefulSet from being applied.
        """
        key = ("StatefulSet", blueprint.set_name)
        stateful_set = observed.get(key)
        if stateful_set is None or not suspension_of(state).brokers:
            return
        if not is_owned(stateful_set, blueprint.cluster.uid):
            return
        runs_brokers = bool(stateful_set["spec"]["replicas"])
        should_run_brokers = bool(blueprint.replicas)
        if runs_brokers == should_run_brokers:
            return
        version = stateful_set["metadata"]["resourceVersion"]
        patch = {"metadata": {"resourceVersion": version}, "spec": {"replicas": blueprint.replicas}}
        resize = self._client.merge("StatefulSet", self._namespace, blueprint.set_name, patch)
        stored = await self._attempt(f"StatefulSet {blueprint.set_name}", resize, default=stateful_set)
        observed[key] = {**stored, "kind": "StatefulSet"}

    async def _attempt[T](self, what: str, work: Awaitable[T], *, default: T) -> T:
        """Await one step of a pass and return its result, or `default` if the API server rejects or denies a request.

        The rejection is added to `_rejected`, so it appears in the status and the pass counts as failed, but later steps
        still run. `what` names the step in that message. Other errors propagate and end the pass.
        """
        try:
            return await work
        except (ApiRejection, Denied) as error:
            logger.warning("Cluster %s/%s: %s: %s", self._namespace, self._cluster_name, what, error)
            text = error.message if isinstance(error, Denied) else str(error)
            self._namespace_terminating |= is_namespace_terminating(text)
            self._rejected.append(rejection(what, text, ready=bool(self.pods.pods)))
            return default

    async def _execute_all(
        self, steps: Sequence[Step], observed: dict[Key, Object], *, skip_stateful_set: bool
    ) -> str:
        """Execute the steps in order, and continue after a rejected one.

        Returns the kind and name of the first object that pods need and that could not be applied, or an empty string.
        After such an object, steps for a StatefulSet are skipped. With `skip_stateful_set`, they are skipped in any
        case.
        """
        unapplied = ""
        for step in steps:
            kind, name = key_of(step.object) if isinstance(step, Apply) else (step.kind, step.name)
            if (skip_stateful_set or unapplied) and kind == "StatefulSet":
                continue
            rejections_before = len(self._rejected)
            await self._attempt(f"{kind} {name}", self._execute(step, observed), default=None)
            has_failed = isinstance(step, Blocked) or len(self._rejected) > rejections_before
            is_needed_by_pods = kind in _NEEDED_BY_PODS and not isinstance(step, Remove)
            if has_failed and is_needed_by_pods and not unapplied:
                unapplied = f"{kind} {name}"
        return unapplied

    async def _missing_secrets(self, blueprint: Blueprint) -> list[str]:
        """Return the listeners' Secrets that do not exist. No pod can start without them."""
        names = dict.fromkeys(chain.from_iterable(listener.secrets for listener in blueprint.listeners))
        missing = []
        for name in names:
            is_missing = await self._client.is_missing("Secret", self._namespace, name)
            if is_missing:
                missing.append(name)
        return missing

    async def _read_pod_warnings(self, blueprint: Blueprint) -> dict[str, str]:
        """Return the newest warning Event, by pod, for the first brokers whose pods are missing or do not start."""
        pod_names = map(blueprint.pod_name, range(blueprint.replicas))
        unexplained = [name for name in pod_names if _needs_explanation(self.pods.pods.get(name))]
        warnings = {}
        for name in unexplained[:_MAX_EXPLAINED_PODS]:
            pod = self.pods.pods.get(name)
            if pod is None:
                # The StatefulSet's Events say why it cannot create a pod.
                warning = await self._newest_warning(
                    "StatefulSet", blueprint.set_name, since=self.pods.newest, naming=f"Pod {name} "
                )
            else:
                warning = await self._newest_warning("Pod", name, since=waiting_since(pod))
            if warning:
                warnings[name] = warning
        return warnings

    async def _newest_warning(
        self, kind: str, name: str, *, since: str, naming: str = "", reason: str = ""
    ) -> str:
        """Return the message of an object's newest warning Event, or an empty string if none can be read.

        Only Events that are not older than the timestamp `since` and whose message contains `naming` are considered.
        If `reason` is given, they must also have that reason.
        """
        fields = {"involvedObject.kind": kind, "involvedObject.name": name, "type": "Warning"}
        if reason:
            fields["reason"] = reason
        try:
            events, _ = await self._client.list("Event", self._namespace, fields=fields)
        except (ApiRejection, Denied) as error:
            logger.info("Events of %s %s/%s cannot be read: %s", kind, self._namespace, name, error)
            return ""
        return _newest_message(events, since=since, naming=naming)

    async def _read_state(self) -> ClusterState | None:
        """Return the ClusterState, or None if there is none yet. Call this after the StatefulSet has been read.

        The cached state is good enough unless it says that brokers may be removed or stopped. Acting on an outdated copy
        could then stop a broker that is needed again, so the state is read from the store.

        Another operator process may still bring a broker back after this read. It changes the ClusterState first and the
        StatefulSet second. This pass read them in the opposite order and writes the StatefulSet only if it is unchanged,
        so it cannot overwrite that change.
        """
        view = self._controller.view
        is_shrinking = removed_broker_ids(view.state) or suspension_of(view.state).is_stopped
        if is_shrinking:
            is_refreshed = await view.refresh(CLUSTER_STATE)
            if not is_refreshed:
                raise Unavailable("the ClusterState cannot be read")
        return view.state

    async def _report_present_brokers(self, stateful_set: Object | None, state: ClusterState | None) -> bool:
        """Tell the controller which brokers have a pod or will get one. Return True if no broker is being removed.

        The controller deletes the stored state of a removed broker only when the broker is missing from this report.
        """
        if not removed_broker_ids(state):
            if stateful_set is not None:
                self._controller.reports.set_present(
                    _present_broker_ids(stateful_set, self.pods.pods.values())
                )
            return True
        if state is not None and stateful_set is not None:
            await self._report_present_during_removal(stateful_set["metadata"]["name"], state)
        return False

    async def _report_present_during_removal(self, set_name: str, state: ClusterState) -> None:
        """Report the present brokers from fresh reads, or report nothing if the reads are inconclusive.

        The cached pods may be older than the removal in `state`. They could lack a pod that has started since, and the
        controller would then delete the state of a running broker.
        """
        stateful_set = await self._client.get("StatefulSet", self._namespace, set_name)
        pods, _ = await self._client.list("Pod", self._namespace, {LABEL_CLUSTER: self._cluster_name})
        if stateful_set is None:
            return
        status = stateful_set.get("status") or {}
        observed_generation = status.get("observedGeneration") or 0
        if observed_generation < stateful_set["metadata"].get("generation", 0):
            return  # Pods may still be created from the previous spec.
        latest_state = self._controller.view.state
        if latest_state is None or latest_state.leaving != state.leaving:
            return  # The reads may be older than the present removals.
        self._controller.reports.set_present(_present_broker_ids(stateful_set, pods))

    async def _observe(self, owner_uid: str) -> dict[Key, Object]:
        """Return the Cluster's existing objects, by kind and name. `owner_uid` is the Cluster's UID."""
        labels = {LABEL_CLUSTER: self._cluster_name}
        # `run` handles a failure by its type, which a TaskGroup would hide in an ExceptionGroup.
        lists = await asyncio.gather(
            *(self._client.list(kind, self._namespace, labels) for kind in LISTED_KINDS),
            return_exceptions=True,
        )
        observed: dict[Key, Object] = {}
        for outcome in lists:
            if isinstance(outcome, BaseException):
                raise outcome  # The failures usually have one cause.
            objects, _ = outcome
            observed |= {key_of(obj): obj for obj in objects}
        # The StatefulSet holds the number of brokers, so it must be found even if its label was removed.
        name = f"{self._cluster_name}-broker"
        if ("StatefulSet", name) not in observed:
            unlabelled = await self._client.get("StatefulSet", self._namespace, name)
            if unlabelled is not None and is_owned(unlabelled, owner_uid):
                observed["StatefulSet", name] = {**unlabelled, "kind": "StatefulSet"}
        return observed

    async def _observe_desired(
        self, blueprint: Blueprint, desired: list[Object], observed: dict[Key, Object]
    ) -> tuple[list[Object], str]:
        """Complete `observed` with the objects that `_observe` could not find, before the pass plans its writes.

        These are the TLSRoutes, and any object that has the name of a desired object but lacks the Cluster's label. Such
        an object may belong to another owner, and must then not be overwritten.

        Returns two values: the desired objects, without the routes if the operator cannot manage routes, and the reason
        for that, or an empty string.
        """
        routes = await read_routes(self._client, blueprint)
        observed |= routes.existing
        if routes.obstacle:
            desired = [obj for obj in desired if obj["kind"] != TLS_ROUTE]
        for obj in desired:
            if key_of(obj) not in observed:
                kind, name = key_of(obj)
                unlabelled = await self._client.get(kind, self._namespace, name)
                if unlabelled is not None:
                    observed[key_of(obj)] = {**unlabelled, "kind": kind}
        return desired, routes.obstacle

    async def _ensure_token(self, blueprint: Blueprint) -> None:
        """Create the Secret with which brokers authenticate each other, if it is missing. It is never changed or logged.

        The operator may create this Secret but not read it, so it can only attempt the creation, which has no effect if
        the Secret exists. It does so in its first pass, and whenever a pod is missing or unready and may be waiting for
        the Secret.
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
        secret = credentials_secret(blueprint)
        if self._credentials_exist:
            # If the Secret has been deleted, this pass only notes that, and the next pass creates it. The users
            # controller can thus restore the Secret with its entries before an empty one takes its place. The read is
            # optional, because an installation may deny all reads of Secrets.
            with contextlib.suppress(Denied):
                stored = await self._client.metadata("Secret", self._namespace, secret["metadata"]["name"])
                self._credentials_exist = stored is not None
            return
        if await self._client.create(secret) is not None:
            logger.info("created the Secret for the credentials of users of %s", blueprint.name)
        self._credentials_exist = True

    async def _execute(self, step: Step, observed: dict[Key, Object]) -> None:
        """Apply or remove one object, and record the result in `observed`."""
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
        _, name = key
        before = observed.get(key)
        version = before["metadata"]["resourceVersion"] if before is not None else NO_VERSION
        try:
            stored = await self._client.apply(
                {**obj, "metadata": {**obj["metadata"], "resourceVersion": version}}
            )
        except ApiRejection as rejection:
            if rejection.code != 409:
                raise
            logger.info("StatefulSet %s/%s changed concurrently; retrying", self._namespace, name)
            self._wake.set()
            return
        observed[key] = {**stored, "kind": "StatefulSet"}
        logger.info("applied StatefulSet %s/%s (%s)", self._namespace, name, reason)
        notice = _scaling_notice(self._cluster_name, before, obj)
        if notice is not None:
            self._notify(notice)

    async def _annotate_placements(self, blueprint: Blueprint, observed: dict[Key, Object]) -> bool:
        """Write each scheduled pod's *placement*, which is its rack and its external addresses, to an annotation.

        The broker reads the annotation (see `kubernetes.addresses`). Returns False if some placement is still
        incomplete, for example because a load balancer has no address yet.
        """
        services = _services_by_name(observed)
        nodes: dict[str, Object | None] = {}
        complete = True
        for pod in list(self.pods.pods.values()):
            broker_id, node_name = broker_id_of(pod), (pod.get("spec") or {}).get("nodeName")
            if broker_id is None or not node_name or pod["metadata"].get("deletionTimestamp"):
                continue
            if needs_node(blueprint) and node_name not in nodes:
                nodes[node_name] = await self._client.get("Node", "", node_name)
            placement_json = placement(blueprint, broker_id, nodes.get(node_name), services)
            if placement_json is None or not _has_all_addresses(blueprint, placement_json):
                complete = False
            if placement_json is not None:
                placement_json = with_former_addresses(blueprint, pod, placement_json)
            changes = _annotation_changes(pod, placement_json)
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
        """Hand the pass's `problems`, the problems that every kind of pass reports, and the addresses to the controller."""
        services = _services_by_name(observed)
        problems = (
            *self._issuance.problems,
            *problems,
            *authentication_problems(blueprint, observed),
            *closed_listener_problems(blueprint),
            *self._expiring_cas,
            *_eviction_problems(self._eviction_wait, _own_budget(blueprint, observed)),
        )
        listeners = listener_statuses(blueprint, services, self.pods.pods.values(), self._issuance.expiries)
        has_ready_pod = any(is_ready(pod) for pod in self.pods.pods.values() if broker_id_of(pod) is not None)
        self._controller.reports.set_platform(
            cluster_bootstrap(blueprint),
            problems,
            listeners,
            blueprint.image,
            has_ready_pod,
            default_authorization=_has_default_authorization(blueprint, observed),
            risks=tuple(platform_risks(blueprint)),
        )
        newest = self._controller.view.cluster
        if newest is not None and _spec_version(newest) != _spec_version(blueprint.cluster):
            self._controller.reports.mark_platform_outdated()  # The spec changed during this pass.


def _own_budget(blueprint: Blueprint, observed: Mapping[Key, Object]) -> Object | None:
    budget = observed.get(("PodDisruptionBudget", blueprint.set_name))
    return budget if budget is not None and is_owned(budget, blueprint.cluster.uid) else None


def _closes_budget(wait: Wait | None) -> bool:
    """Return whether a wait needs a budget of 0. A pod that is not ready uses up a budget of 1 by itself."""
    return wait is not None and wait.cause not in (Cause.UNSCHEDULABLE_POD, Cause.UNREADY_BROKER)


def _eviction_problems(wait: Wait | None, budget: Object | None) -> list[Problem]:
    """Return why evictions wait. They do not wait if a user or an admission policy keeps the budget open."""
    if wait is None or budget is None:
        return []
    max_unavailable = budget["spec"].get("maxUnavailable")
    message = f"the disruption budget allows no eviction: {wait.message}"
    if max_unavailable == 0:
        # The status outlives an operator that stops during the wait.
        message += ". If no operator runs, set the budget's maxUnavailable to 1"
    elif _closes_budget(wait) or max_unavailable != 1:
        return []
    return [Problem(Reason.EVICTIONS_BLOCKED, message)]


def _is_safe_for_former_pods(step: Step, observed: Mapping[Key, Object]) -> bool:
    """Return whether a step may run while the pods keep their former spec, because the new one is rejected.

    The objects that those pods use must not change either, so only missing objects are created.
    """
    if not isinstance(step, Apply):
        return False
    kind = step.object["kind"]
    if kind == "ConfigMap":
        return False
    if kind == "Role":
        return True  # The Role keeps what the pods need, and must follow `kafkaAdmin` and recoveries.
    return key_of(step.object) not in observed


def _leads_outside(blueprint: Blueprint, step: Step) -> bool:
    """Return whether a step applies a Service or a route of an external listener."""
    if not isinstance(step, Apply):
        return False
    kind, name = key_of(step.object)
    internal_names = (blueprint.headless_service, blueprint.bootstrap_service)
    return kind == TLS_ROUTE or (kind == "Service" and name not in internal_names)


def _has_default_authorization(blueprint: Blueprint, observed: Mapping[Key, Object]) -> bool:
    """Return whether the brokers' settings enable ACLs: the stored ones, or those that a new Cluster will get."""
    stateful_set = observed.get(("StatefulSet", blueprint.set_name))
    if stateful_set is None:
        return bool(authorizer_settings(blueprint.cluster))
    stored = observed.get(("ConfigMap", mounted_config(stateful_set["spec"]["template"])), {})
    return AUTHORIZER_SETTING in stored_settings(stored)


def _has_all_addresses(blueprint: Blueprint, placement_json: str) -> bool:
    """Return whether a pod's placement has a host for every external listener."""
    external_listener_count = sum(listener.external for listener in blueprint.listeners)
    # The placement has one "host" key for each listener whose address is known.
    return placement_json.count('"host"') >= external_listener_count


def _restart_condition(obstacles: _Obstacles, claims: Sequence[Object] | None) -> str:
    """Return what a rolling update must wait for, or an empty string if brokers may be restarted.

    The text completes the sentence "brokers are not restarted until ...". `claims` is None if the volume claims could
    not be read.
    """
    if claims is None:
        return "their volume claims can be read"
    # A restart would destroy the volume of a deleted claim.
    if any(deletion_problems(claims)):
        return "the deleted volume claims are replaced"
    if obstacles.deleted_secrets:
        return f"Secret {obstacles.deleted_secrets[0]} exists"
    return f"{obstacles.unapplied} can be applied" if obstacles.unapplied else ""


def _present_broker_ids(stateful_set: Object, pods: Iterable[Object]) -> set[int]:
    """Return the brokers that have a pod, or an ordinal in the StatefulSet."""
    status = stateful_set.get("status") or {}
    ordinals = range(max(stateful_set["spec"]["replicas"], status.get("replicas") or 0))
    ids_with_pods = {broker_id for broker_id in map(broker_id_of, pods) if broker_id is not None}
    return ids_with_pods.union(ordinals)


def _services_by_name(observed: Mapping[Key, Object]) -> dict[str, Object]:
    return {name: obj for (kind, name), obj in observed.items() if kind == "Service"}


def _annotation_changes(pod: Object, placement_json: str | None) -> dict[str, str]:
    """Return the annotations to write to a pod. `placement_json` is None while the placement is unknown."""
    annotations = pod["metadata"].get("annotations") or {}
    changes = {}
    # This annotation is written to the running pods, because adding it to the template would restart the brokers. If
    # `spec.pod.annotations` has set a value, that value stays.
    if ANNOTATION_EVICTABLE_VOLUMES not in annotations:
        changes[ANNOTATION_EVICTABLE_VOLUMES] = TMP_VOLUME
    if placement_json is not None and placement_json != annotations.get(ANNOTATION_PLACEMENT, "{}"):
        changes[ANNOTATION_PLACEMENT] = placement_json
    return changes


def _scaling_notice(cluster_name: str, before: Object | None, after: Object) -> Notice | None:
    """Return the Event for a write that has created the brokers' StatefulSet or has removed some brokers from it."""
    name, replicas = after["metadata"]["name"], after["spec"]["replicas"]
    if name != f"{cluster_name}-broker" or not replicas:
        return None
    if before is None:
        message = f"started {plural(replicas, 'broker')} as StatefulSet {name}"
        return Notice(CLUSTER, cluster_name, "BrokersStarted", message)
    removed_ids = range(replicas, before["spec"]["replicas"])
    if not removed_ids:
        return None
    first_id, last_id = removed_ids[0], removed_ids[-1]
    brokers = f"broker {first_id}" if first_id == last_id else f"brokers {first_id} to {last_id}"
    message = f"removing {brokers}: they hold no partitions; their PersistentVolumeClaims stay"
    return Notice(CLUSTER, cluster_name, "BrokersRemoved", message)


def _needs_explanation(pod: Object | None) -> bool:
    """Return whether a pod is missing, or has not started for a reason that its status does not report."""
    return pod is None or (never_ran(pod) and not waiting_reason(pod))


def _newest_message(events: Iterable[Object], *, since: str, naming: str) -> str:
    """Return the newest message that contains `naming` and is not older than `since`, or an empty string."""
    relevant = [event for event in events if _time_of(event) >= since and naming in _message_of(event)]
    relevant.sort(key=lambda event: (_time_of(event), _message_of(event)))
    return _message_of(relevant[-1]) if relevant else ""


def _message_of(event: Object) -> str:
    return str(event.get("message", ""))


def _time_of(event: Object) -> str:
    """Return the time of an Event's last occurrence, in the API server's format."""
    return str(
        event.get("lastTimestamp") or event.get("eventTime") or event["metadata"].get("creationTimestamp", "")
    )


def _changes_spec(change: Change) -> bool:
    """Return whether a change of the Cluster needs a pass. A change of only its status does not."""
    return change.old is None or _spec_version(change.old) != _spec_version(change.new)


def _spec_version(obj: object) -> tuple[int, bool] | None:
    """Return a value that changes whenever a Cluster's spec or its pause annotation does, or None for other objects.

    The generation alone is not enough, because Kubernetes does not raise it when an annotation changes.
    """
    return (obj.meta.generation, is_paused(obj.meta)) if isinstance(obj, Cluster) else None
