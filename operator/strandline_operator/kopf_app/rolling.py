"""Restarts brokers until all run the Cluster's current spec.

A StatefulSet replaces pods without regard to their partitions, so it uses `OnDelete`. The pure `next_restart` picks a
broker only while all others are ready, which means in sync in all their partitions. Each partition then keeps
`min.insync.replicas` if it has a replica to spare. There is no time limit for a broker to start or recover its logs.

An outdated pod that does not serve is replaced at once: either no broker runs in it, or its Lease is not `running`. An
outdated pod that serves but is not ready goes first. A bad change therefore stops at the first broker, and reverting the
change repairs that broker.

A failing sidecar stops the update at the first updated pod. In an outdated pod only the broker's readiness matters, because
the update may be the fix for the sidecar.

The update does not wait for leaving brokers, or for brokers that have never run because no node has room for them. Leaving
brokers are restarted last.

A large cluster restarts several brokers of one rack or node together (`companions`), once an updated broker is ready. The
disruption budget stays at one pod, because it cannot tell which pods share partitions. Only the first pod of a batch is
evicted, and the others are then deleted. The budget therefore admits a batch only while no other pod is disrupted, and
admits no other eviction until the whole batch is ready.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from strandline_cluster.model import (
    CLUSTER,
    LABEL_CLUSTER,
    BrokerIdentity,
    Object,
    PartitionSet,
    PartitionState,
)
from strandline_cluster.reasons import Effect, Reason
from strandline_cluster.recovery import is_store_older
from strandline_cluster.transitions import effective_min_isr
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.brokers.elections import expected_brokers
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.status.conditions import Problem, name_brokers
from strandline_operator.kubernetes.blueprint import COMPONENT, CONTAINER, FIELD_MANAGER, changed_by_operator
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.config_maps import ANNOTATION_CONFIG
from strandline_operator.kubernetes.pods import (
    broker_id_of,
    container_failure,
    is_idle,
    is_ready,
    only_sidecar_is_unready,
)
from strandline_operator.kubernetes.revisions import REVISION_LABEL

_NAMED: Final = 3
# The Cluster stays Ready for this long while a restarted broker is unavailable.
RESTART_ALLOWANCE_S: Final = 300.0
# Smaller clusters restart one broker at a time.
MIN_BROKERS_FOR_BATCHES: Final = 24
# At most one in this many brokers restarts at a time, because the others must carry its load.
BROKERS_PER_RESTART: Final = 8


class RollingUpdate:
    """The rolling update of one Cluster. Call `step` in every pass over its objects."""

    def __init__(
        self,
        client: KubernetesClient,
        controller: Controller,
        namespace: str,
        cluster_name: str,
        notify: Callable[[Notice], None],
        turns: Turns,
    ) -> None:
        self._turns = turns
        self._client = client
        self._controller = controller
        self._namespace = namespace
        self._cluster_name = cluster_name
        self._notify = notify
        # The UIDs of the last replaced pods. Nothing more is decided until the watch shows their deletion.
        self._replaced: set[str] = set()
        self._problems: tuple[Problem, ...] = ()
        # The brokers that were restarted last, each until it is ready again or the deadline passes.
        self._restarting: set[int] = set()
        self._restart_deadline = 0.0

    async def step(
        self, stateful_set: Object | None, pods: Iterable[Object], *, wait_until: str = ""
    ) -> Progress:
        """Restart a broker if one is due. Raises ApiRejection, Unavailable.

        No broker is restarted if `wait_until` is given. It describes the condition that must hold first.
        `stateful_set` is None if there is none or if the Cluster is suspended. Other Clusters then get its turn.
        """
        if stateful_set is None:
            self._restarting.clear()
            self.close()
            return Progress(done=True)
        known = _broker_pods(stateful_set, pods)
        # A restore of etcd can bring a replaced pod back, even before the watch has shown its deletion.
        self._replaced &= {broker.pod["metadata"]["uid"] for broker in known}
        if asyncio.get_running_loop().time() > self._restart_deadline:
            self._replaced.clear()
        self._restarting = {
            broker_id
            for broker_id in self._restarting
            if not self._restart_is_over(broker_id, stateful_set, known)
        }
        progress = await self._advance(stateful_set, known, wait_until)
        if not self._restarting:
            return progress
        problems = list(progress.problems)
        # The last broker's pod is up to date before the broker is ready, so `_advance` no longer reports it.
        if all(one.reason is not Reason.ROLLING_UPDATE for one in problems):
            problems.append(_problem(f"waiting for {name_brokers(sorted(self._restarting))} to be ready"))
        each = (replace(one, broker=broker_id) for one in problems for broker_id in sorted(self._restarting))
        return Progress(done=False, problems=tuple(each))

    def _restart_is_over(self, broker_id: int, stateful_set: Object, pods: Sequence[BrokerPod]) -> bool:
        """Return whether a restarted broker is back, has failed to start, was removed, or has taken too long."""
        if broker_id >= stateful_set["spec"]["replicas"]:
            return True
        for one in pods:
            if one.broker_id != broker_id or one.pod["metadata"]["uid"] in self._replaced:
                continue
            if (one.ready and one.broker_id in self._controller.live()) or container_failure(one.pod):
                return True
        return asyncio.get_running_loop().time() > self._restart_deadline

    async def _advance(self, stateful_set: Object, known: Sequence[BrokerPod], wait_until: str) -> Progress:
        if not is_settled(stateful_set):
            message = "Kubernetes has not acted on the last change of the StatefulSet yet"
            return Progress(done=False, problems=(Problem(Reason.APPLYING, message, Effect.CHANGING),))
        if any(one.pod["metadata"]["uid"] in self._replaced and not one.ending for one in known):
            return Progress(done=False, problems=self._problems)
        view = self._controller.view
        expected = expected_brokers(stateful_set["spec"]["replicas"], view.leases, view.state)
        outcome = next_restart(stateful_set, known, view.partition_sets(), self._controller.live(), expected)
        cluster = f"{self._namespace}/{self._cluster_name}"
        if is_in_turn(stateful_set, known):
            self._turns.resume(cluster)
        if wait_until and isinstance(outcome, Restart):
            outcome = Wait(f"brokers are not restarted until {wait_until}")
        is_serving = isinstance(outcome, Restart) and outcome.broker_id in self._controller.live()
        if is_serving and is_store_older(view.state, view.leases):
            outcome = Wait("brokers are not restarted until the cluster's state is recovered")
        match outcome:
            case Restart():
                first = await self._take_turn(cluster) if changed_by_operator(stateful_set) else ""
                if first:
                    reason = f"brokers restart when Cluster {first} has applied the operator's last change"
                    return Progress(done=False, problems=(_problem(reason),))
                return await self._restart(outcome)
            case Wait(reason):
                return Progress(done=False, problems=(_problem(reason),))
            case None:
                # The last broker may be the only one, so the change is unproven until some broker is ready with it.
                if not expected or any(broker.ready for broker in known):
                    self._turns.release(cluster)
                return Progress(done=True)

    async def _take_turn(self, cluster: str) -> str:
        """Take a turn, or return the name of a Cluster that must finish first."""
        if self._turns.is_held_by(cluster):
            return ""
        # After a restart of the operator, the Cluster that has the turn may not have had a pass yet, or may be paused.
        others = await clusters_in_turn(self._client, self._turns.namespace) if self._turns.is_free else ()
        return self._turns.take(cluster, others)

    def close(self) -> None:
        """Release this Cluster's turn."""
        self._turns.release(f"{self._namespace}/{self._cluster_name}")

    async def _restart(self, restart: Restart) -> Progress:
        metadata = restart.pod["metadata"]
        if restart.use_eviction:
            going = await self._client.evict(self._namespace, metadata["name"], metadata["uid"])
        else:
            going = await self._client.delete("Pod", self._namespace, metadata["name"], metadata["uid"])
        if not going:
            reason = f"the disruption budget blocks the eviction of broker {restart.broker_id}"
            return Progress(done=False, problems=(_problem(reason),))
        self._replaced, self._restarting = {metadata["uid"]}, {restart.broker_id}
        self._restart_deadline = asyncio.get_running_loop().time() + RESTART_ALLOWANCE_S
        for other in restart.companions:
            metadata = other.pod["metadata"]
            if await self._client.delete("Pod", self._namespace, metadata["name"], metadata["uid"]):
                self._replaced.add(metadata["uid"])
                self._restarting.add(other.broker_id)
        message = f"restarting {name_brokers(sorted(self._restarting))}: {restart.reason}"
        self._notify(Notice(CLUSTER, self._cluster_name, "BrokerRestarted", message))
        self._problems = (_problem(message),)
        return Progress(done=False, problems=self._problems)


def _problem(message: str) -> Problem:
    # The Cluster keeps serving during the update.
    return Problem(Reason.ROLLING_UPDATE, message)


@dataclass(frozen=True, slots=True)
class Progress:
    """The result of one step. If `done`, no further step is needed until something changes."""

    done: bool
    problems: tuple[Problem, ...] = ()


class Turns:
    """Limits how many Clusters restart brokers at once after a change of the operator or its values.

    A bad change therefore stops at the first Clusters. A change to a Cluster's own spec needs no turn.

    The pods show which Clusters have a turn (`is_in_turn`). This object only keeps two Clusters from taking the same turn
    before the first one's restart is visible.
    """

    def __init__(self, limit: int, namespace: str = "") -> None:
        self._limit = limit
        # The only namespace with Clusters, or empty for all namespaces.
        self.namespace = namespace
        self._holders: set[str] = set()

    @property
    def is_free(self) -> bool:
        """Whether a turn is left, unless Clusters have turns that this process does not know of."""
        return len(self._holders) < self._limit

    def is_held_by(self, cluster: str) -> bool:
        """Return whether a Cluster has a turn."""
        return cluster in self._holders

    def take(self, cluster: str, observed: Iterable[str] = ()) -> str:
        """Take a turn. Return the name of a Cluster that must finish first, or an empty string on success.

        `observed` are the Clusters whose pods show that they have a turn.
        """
        holders = self._holders.union(observed)
        if cluster not in holders and len(holders) >= self._limit:
            return min(holders)
        self._holders.add(cluster)
        return ""

    def resume(self, cluster: str) -> None:
        """Record the turn of an update that has begun. No limit applies, or two updates could wait for each other."""
        self._holders.add(cluster)

    def release(self, cluster: str) -> None:
        """Release the turn of a Cluster that is finished or deleted."""
        self._holders.discard(cluster)


@dataclass(frozen=True, slots=True)
class Restart:
    """Replace this pod now. If `use_eviction`, use an eviction, which the disruption budget may reject.

    The `companions` are replaced too, unless the eviction is rejected.
    """

    broker_id: int
    pod: Object
    reason: str
    use_eviction: bool
    companions: tuple[BrokerPod, ...] = ()


@dataclass(frozen=True, slots=True)
class Wait:
    """Brokers must be restarted, but not yet."""

    reason: str


@dataclass(frozen=True, slots=True)
class BrokerPod:
    """The state of one pod. `idle` means that no broker runs in it."""

    broker_id: int
    pod: Object
    ready: bool
    idle: bool

    @property
    def ending(self) -> bool:
        """Whether the pod is being deleted."""
        return bool(self.pod["metadata"].get("deletionTimestamp"))


def broker_pod(broker_id: int, pod: Object, stateful_set: Object) -> BrokerPod:
    """Return the state of a pod as a rolling update sees it."""
    outdated = _revision(pod) != (stateful_set.get("status") or {}).get("updateRevision")
    ready = is_ready(pod) or (outdated and only_sidecar_is_unready(pod))
    return BrokerPod(broker_id, pod, ready, is_idle(pod))


def is_in_turn(stateful_set: Object, pods: Sequence[BrokerPod]) -> bool:
    """Return whether the operator's last change has reached some broker of a Cluster, and has not succeeded yet."""
    replicas = stateful_set["spec"]["replicas"]
    if not replicas or not changed_by_operator(stateful_set) or not is_settled(stateful_set):
        return False
    revision = stateful_set["status"]["updateRevision"]
    present = [broker for broker in pods if broker.broker_id < replicas and not broker.ending]
    outdated = [broker for broker in present if _revision(broker.pod) != revision]
    # A pod that is missing or terminating returns with the change.
    has_begun = len(outdated) < replicas
    has_succeeded = not outdated and any(broker.ready for broker in present)
    return has_begun and not has_succeeded


async def clusters_in_turn(client: KubernetesClient, namespace: str) -> set[str]:
    """Return `namespace/name` of each Cluster whose pods show a turn. An empty `namespace` means all namespaces."""
    labels = {"app.kubernetes.io/managed-by": FIELD_MANAGER, "app.kubernetes.io/component": COMPONENT}
    stateful_sets, _ = await client.list("StatefulSet", namespace or None, labels)
    clusters = set()
    for stateful_set in filter(changed_by_operator, stateful_sets):
        metadata = stateful_set["metadata"]
        name = metadata["labels"].get(LABEL_CLUSTER)
        if name is None or metadata.get("deletionTimestamp"):
            continue
        pods, _ = await client.list("Pod", metadata["namespace"], {LABEL_CLUSTER: name})
        if is_in_turn(stateful_set, _broker_pods(stateful_set, pods)):
            clusters.add(f"{metadata['namespace']}/{name}")
    return clusters


def _broker_pods(stateful_set: Object, pods: Iterable[Object]) -> list[BrokerPod]:
    return [
        broker_pod(broker_id, pod, stateful_set)
        for pod in pods
        if (broker_id := broker_id_of(pod)) is not None
    ]


def next_restart(
    stateful_set: Object,
    pods: Sequence[BrokerPod],
    sets: Iterable[PartitionSet],
    live: Mapping[int, BrokerIdentity],
    expected: Collection[int],
) -> Restart | Wait | None:
    """Return the next action, or None if all pods are current or the StatefulSet's status is outdated.

    The module's docstring gives the order. Only `expected` brokers are awaited (see `elections.expected_brokers`).
    """
    if not is_settled(stateful_set):
        return None
    revision, replicas = stateful_set["status"]["updateRevision"], stateful_set["spec"]["replicas"]
    pods = [one for one in pods if one.broker_id < replicas]  # The others are being removed.
    outdated = [one for one in pods if _revision(one.pod) != revision]
    outdated.sort(key=lambda one: (one.broker_id not in expected, one.broker_id))
    if not outdated:
        return None
    for one in outdated:
        if not one.ending and (one.idle or not (one.ready or one.broker_id in live)):
            return Restart(one.broker_id, one.pod, why(one.pod, stateful_set), use_eviction=False)
    missing = {*range(replicas)} - {one.broker_id for one in pods if one.ready and not one.ending}
    unready = sorted(missing.intersection(expected))
    if unready:
        # The outdated spec may be the reason that a broker is not ready, or that several of one batch are not.
        outdated = [one for one in outdated if one.broker_id in unready and not one.ending]
        if len(outdated) < len(unready) or len(unready) > batch_size(len(expected)):
            return Wait(f"waiting for broker {', '.join(map(str, unready[:_NAMED]))} to be ready")
    states = list(_states(sets))
    needing: list[str] = []
    for one in outdated:
        blocking = [
            name for name, state, least in states if not _can_spare(state, least, one.broker_id, live)
        ]
        if not blocking:
            # The disruption budget would reject an eviction while any other pod is unready, so the pod is then deleted.
            failing_sidecars = {other.broker_id for other in pods if only_sidecar_is_unready(other.pod)}
            use_eviction = missing | failing_sidecars <= {one.broker_id}
            # A bad change must stop at one broker, so a batch needs an updated broker that is ready.
            is_proven = any(other.ready and _revision(other.pod) == revision for other in pods)
            peers = [other for other in outdated if other.broker_id in expected and is_proven and not unready]
            others = companions(one, peers, states, live, batch_size(len(expected)) - 1)
            return Restart(one.broker_id, one.pod, why(one.pod, stateful_set), use_eviction, others)
        needing = needing or blocking
    named = ", ".join(needing[:_NAMED])
    return Wait(
        f"no broker can be restarted: {named} would have fewer replicas in sync than min.insync.replicas"
    )


def batch_size(brokers: int) -> int:
    """Return how many brokers of a cluster may restart together."""
    return brokers // BROKERS_PER_RESTART if brokers >= MIN_BROKERS_FOR_BATCHES else 1


def companions(
    first: BrokerPod,
    candidates: Sequence[BrokerPod],
    states: Sequence[tuple[str, PartitionState, int]],
    live: Mapping[int, BrokerIdentity],
    limit: int,
) -> tuple[BrokerPod, ...]:
    """Return at most `limit` candidates that may restart together with `first`, beginning with those of its node.

    They share its node or rack, each of them could restart alone, and no partition has two replicas in the batch. A
    partition is thus affected no more than by a single restart.
    """
    own = live.get(first.broker_id)
    if own is None or not limit:
        return ()
    brokers = [(live[one.broker_id], one) for one in candidates if one is not first and one.broker_id in live]
    nearby = {broker.broker_id: one for broker, one in brokers if own.node and broker.node == own.node}
    nearby |= {broker.broker_id: one for broker, one in brokers if own.rack and broker.rack == own.rack}
    sharing: dict[int, set[int]] = {broker_id: set() for broker_id in nearby}
    needed = set()
    for _, state, minimum in states:
        replicas = {*state.replicas, *state.target}
        for broker_id in replicas.intersection(nearby):
            sharing[broker_id] |= replicas
            if not _can_spare(state, minimum, broker_id, live):
                needed.add(broker_id)
    batch = [first.broker_id]
    for broker_id in nearby:
        if len(batch) <= limit and broker_id not in needed and sharing[broker_id].isdisjoint(batch):
            batch.append(broker_id)
    return tuple(nearby[broker_id] for broker_id in batch[1:])


def is_settled(stateful_set: Object) -> bool:
    """Return whether the StatefulSet's status reflects its current template."""
    status = stateful_set.get("status") or {}
    generation = stateful_set["metadata"].get("generation") or 0
    return bool(status.get("updateRevision")) and (status.get("observedGeneration") or 0) >= generation


def _revision(pod: Object) -> str | None:
    revision: str | None = (pod["metadata"].get("labels") or {}).get(REVISION_LABEL)
    return revision


def _states(sets: Iterable[PartitionSet]) -> Iterable[tuple[str, PartitionState, int]]:
    for slice_ in sets:
        if slice_.deleting:
            continue
        for number, state in enumerate(slice_.partitions, slice_.first_partition):
            yield f"{slice_.topic_name}-{number}", state, slice_.min_insync_replicas


def _can_spare(
    state: PartitionState, minimum: int, broker_id: int, live: Mapping[int, BrokerIdentity]
) -> bool:
    """Return whether a partition keeps `min.insync.replicas`, or all its other replicas, without the broker."""
    if broker_id not in state.replicas:
        return True
    others = [
        ref
        for ref in state.isr
        if ref.broker_id != broker_id
        and ref.broker_id in live
        and live[ref.broker_id].generation == ref.generation
    ]
    # If every replica were required, no broker could ever be restarted.
    return len(others) >= min(effective_min_isr(minimum, state), len(state.replicas) - 1)


def why(pod: Object, stateful_set: Object) -> str:
    """Describe the differences between a pod and the current template."""
    template = stateful_set["spec"]["template"]
    before, after = _container(pod["spec"]), _container(template["spec"])
    reasons = []
    if before.get("image") != after.get("image"):
        reasons.append(f"image {before.get('image')} becomes {after.get('image')}")
    old, new = (part["metadata"].get("annotations") or {} for part in (pod, template))
    if old.get(ANNOTATION_CONFIG) != new.get(ANNOTATION_CONFIG):
        reasons.append("its configuration changed")
    restarted = "kubectl.kubernetes.io/restartedAt"
    if old.get(restarted) != new.get(restarted):
        reasons.append("a restart was requested")
    return "; ".join(reasons) or "its pod template changed"


def _container(spec: Mapping[str, Any]) -> Mapping[str, Any]:
    return next((one for one in spec.get("containers") or () if one.get("name") == CONTAINER), {})
