"""Restarts a Cluster's brokers until all run its current spec, in an order that keeps enough replicas in sync.

A StatefulSet would replace its pods without regard to their partitions. The brokers' StatefulSet therefore uses the
strategy `OnDelete`, and this module deletes the pods. A pod is *outdated* if it was created from an earlier template.
`next_restart` decides which outdated pod is next, and makes no requests. `RollingUpdate` carries the decision out, and
`Turns` keeps many Clusters from restarting at once.

`stops.reason_to_wait` decides whether a broker may be stopped. With its rules, `next_restart` chooses in this order:

1. An outdated pod that does not serve is replaced at once, because no client depends on it. Either no broker runs in it,
   or the broker is neither ready nor holds its Lease.
2. If a broker is not ready, the update waits without a time limit, because the broker may be recovering its logs. Ready
   means in sync in all its partitions. But if the unready brokers are outdated themselves, and no more than may restart
   together, they go first, because the old spec may be their problem.
3. Otherwise the first broker that all its partitions can spare is restarted. A partition can spare a broker if it keeps
   `min.insync.replicas` without it, or if all its other replicas are in sync. A serving broker also waits for new
   addresses, faults and drains (see `stops`).

A bad change therefore stops at the first broker, and reverting the change repairs that broker. A failing sidecar
container also stops the update at the first updated pod. In an outdated pod only the broker's readiness matters, because
the update may be the fix for the sidecar.

The update waits only for *expected* brokers. A broker is not expected if a scale-down is removing it, or if it has never
run. Such brokers come last in the order. But no serving broker is restarted while a pod is unschedulable, because that
pod would take its node. An update that changes the affinity, the spread or the requests is exempt, because it may be
what makes room.

A large cluster restarts a *batch* of brokers of one rack or node together (`companions`), once an updated broker is
ready. The PodDisruptionBudget still allows only one disrupted pod, because it cannot tell which pods share partitions.
So only the first pod of a batch is evicted, which checks the budget, and the others are deleted, which does not. The
budget thus admits a batch only while no other pod is disrupted, and admits no other eviction until the whole batch is
ready.

No partition has two current or planned replicas in one batch.

The pods show which Cluster has a turn (`clustersAtOnce`). A turn lasts from the first pod that an operator's change
replaces until no pod is outdated and one is ready. An update that has begun needs no other turn, and one that only waits
for a node holds none.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from strandline_cluster.model import (
    CLUSTER,
    LABEL_CLUSTER,
    BrokerIdentity,
    Object,
)
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import name_brokers
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.brokers.elections import expected_brokers
from strandline_operator.controller.brokers.stops import (
    Cause,
    Facts,
    Partition,
    Stop,
    Wait,
    can_spare,
    partitions_of,
    reason_to_wait,
)
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.config_maps import ANNOTATION_CONFIG
from strandline_operator.kubernetes.images import satisfies
from strandline_operator.kubernetes.names import COMPONENT, CONTAINER, FIELD_MANAGER
from strandline_operator.kubernetes.origin import changed_by_operator
from strandline_operator.kubernetes.pods import (
    broker_id_of,
    container_failure,
    have_same_scheduling,
    is_idle,
    is_ready,
    is_unschedulable,
    only_sidecar_is_unready,
)
from strandline_operator.kubernetes.revisions import REVISION_LABEL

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
        read_cordons: Callable[[], Awaitable[Mapping[str, int]]],
    ) -> None:
        self._read_cordons = read_cordons
        self._turns = turns
        self._client = client
        self._controller = controller
        self._namespace = namespace
        self._cluster_name = cluster_name
        self._notify = notify
        # The UIDs of the pods that were deleted last. The watch shows a deletion with a delay, and until then such a pod
        # still looks ready. No decision is made in that time, or a second broker could be restarted.
        self._replaced_uids: set[str] = set()
        # The report of the last restart, which is repeated while the watch lags.
        self._problems: tuple[Problem, ...] = ()
        # The brokers that were restarted last, each until it is ready again or the deadline passes.
        self._restarting: set[int] = set()
        # When `RESTART_ALLOWANCE_S` ends for the last restart, on the event loop's clock.
        self._restart_deadline = 0.0

    async def step(self, stateful_set: Object | None, pods: Iterable[Object], facts: Facts) -> Progress:
        """Restart the next broker or batch if that is safe, and return the progress. Raises ApiRejection, Unavailable.

        The caller passes None as `stateful_set` if there is none or if the brokers are being stopped. The update then
        ends, and another Cluster can have its turn. `facts` needs neither the partitions nor the cordons.
        """
        if stateful_set is None:
            self._restarting.clear()
            self.close()
            return Progress(done=True)
        brokers = _broker_pods(stateful_set, pods)
        # Forget the replaced pods that are gone. A restore of etcd can bring a pod back before the watch has shown its
        # deletion, so the others are forgotten at the deadline. Otherwise the update would wait forever.
        self._replaced_uids &= {broker.pod["metadata"]["uid"] for broker in brokers}
        if asyncio.get_running_loop().time() > self._restart_deadline:
            self._replaced_uids.clear()
        self._restarting = {
            broker_id
            for broker_id in self._restarting
            if not self._restart_is_over(broker_id, stateful_set, brokers, facts)
        }
        progress = await self._advance(stateful_set, brokers, facts)
        if not self._restarting:
            revision = (stateful_set.get("status") or {}).get("updateRevision")
            if any(_revision(broker.pod) == revision for broker in brokers):
                return progress
            waiting = tuple(replace(problem, has_begun=False) for problem in progress.problems)
            return replace(progress, problems=waiting)
        problems = list(progress.problems)
        # The last broker's pod is up to date before the broker is ready, so `_advance` no longer reports it.
        if all(problem.reason is not Reason.ROLLING_UPDATE for problem in problems):
            problems.append(_problem(f"waiting for {name_brokers(self._restarting)} to be ready"))
        # Each problem is repeated for each restarting broker. The status thus knows which brokers are unavailable on
        # purpose, and keeps the Cluster ready.
        restarting_ids = sorted(self._restarting)
        problems_by_broker: list[Problem] = []
        for problem in problems:
            problems_by_broker += [replace(problem, broker=broker_id) for broker_id in restarting_ids]
        return Progress(done=False, problems=tuple(problems_by_broker))

    def _restart_is_over(
        self, broker_id: int, stateful_set: Object, pods: Sequence[BrokerPod], facts: Facts
    ) -> bool:
        """Return whether a restarted broker is back, has failed to start, was removed, or has taken too long."""
        if broker_id >= stateful_set["spec"]["replicas"]:
            return True
        for broker in pods:
            if broker.broker_id != broker_id or broker.pod["metadata"]["uid"] in self._replaced_uids:
                continue
            is_back = broker.ready and broker_id in self._controller.live()
            # A new broker lacked a node before the update too, so its wait is not part of the update.
            awaits_first_node = is_unschedulable(broker.pod) and broker_id not in facts.registered_ids
            if is_back or awaits_first_node or container_failure(broker.pod):
                return True
        return asyncio.get_running_loop().time() > self._restart_deadline

    async def _advance(self, stateful_set: Object, brokers: Sequence[BrokerPod], facts: Facts) -> Progress:
        """Restart the next broker if that is safe and this Cluster's turn. Otherwise report what the update waits for."""
        if not is_settled(stateful_set):
            message = "Kubernetes has not acted on the last change of the StatefulSet yet"
            return Progress(done=False, problems=(Problem(Reason.APPLYING, message, Effect.CHANGING),))
        if any(
            broker.pod["metadata"]["uid"] in self._replaced_uids and not broker.ending for broker in brokers
        ):
            # The watch has not shown the last restart yet.
            return Progress(done=False, problems=self._problems)
        view = self._controller.view
        expected = expected_brokers(stateful_set["spec"]["replicas"], view.leases, view.state)
        if any(_revision(broker.pod) != stateful_set["status"]["updateRevision"] for broker in brokers):
            facts = replace(facts, partitions=partitions_of(view.partition_sets()))
        outcome = next_restart(stateful_set, brokers, expected, facts)
        if isinstance(outcome, Restart) and outcome.broker_id in facts.live:
            # Each Node costs a request, so cordons are read only when nothing else delays the restart.
            cordons = await self._read_cordons()
            if cordons:
                outcome = next_restart(
                    stateful_set, brokers, expected, replace(facts, cordoned_since_ms=cordons)
                )
        cluster = f"{self._namespace}/{self._cluster_name}"
        if is_in_turn(stateful_set, brokers):
            self._turns.resume(cluster)
        elif _only_lacks_a_node(stateful_set, brokers):
            self._turns.release(cluster)
        match outcome:
            case Restart():
                if changed_by_operator(stateful_set):
                    turn_holder = await self._take_turn(cluster)
                    if turn_holder:
                        reason = f"brokers restart when Cluster {turn_holder} has applied the operator's last change"
                        return Progress(done=False, problems=(_problem(reason),))
                return await self._restart(outcome)
            case Wait(message=message):
                return Progress(done=False, problems=(_problem(message),))
            case None:
                # The last broker may be the only one, so the change is unproven until some broker is ready with it.
                if not expected or any(broker.ready for broker in brokers):
                    self._turns.release(cluster)
                return Progress(done=True)

    async def _take_turn(self, cluster: str) -> str:
        """Take a turn. Return an empty string on success, or else the name of a Cluster that must finish first."""
        if self._turns.is_held_by(cluster):
            return ""
        # A new operator process does not know which Clusters have a turn until they have had a pass, and a paused
        # Cluster never reports its turn. So the pods of all Clusters are checked before a turn is taken as free.
        others: set[str] = set()
        if self._turns.is_free:
            others = await clusters_in_turn(self._client, self._turns.namespace)
        return self._turns.take(cluster, others)

    def close(self) -> None:
        """Release this Cluster's turn."""
        self._turns.release(f"{self._namespace}/{self._cluster_name}")

    async def _restart(self, restart: Restart) -> Progress:
        """Evict or delete the chosen pod. If that is accepted, delete its companions and post an Event."""
        metadata = restart.pod["metadata"]
        if restart.use_eviction:
            is_accepted = await self._client.evict(self._namespace, metadata["name"], metadata["uid"])
        else:
            is_accepted = await self._client.delete("Pod", self._namespace, metadata["name"], metadata["uid"])
        if not is_accepted:
            reason = f"the disruption budget blocks the eviction of broker {restart.broker_id}"
            return Progress(done=False, problems=(_problem(reason),))
        self._replaced_uids, self._restarting = {metadata["uid"]}, {restart.broker_id}
        self._restart_deadline = asyncio.get_running_loop().time() + RESTART_ALLOWANCE_S
        for other in restart.companions:
            metadata = other.pod["metadata"]
            is_deleted = await self._client.delete("Pod", self._namespace, metadata["name"], metadata["uid"])
            if is_deleted:
                self._replaced_uids.add(metadata["uid"])
                self._restarting.add(other.broker_id)
        message = f"restarting {name_brokers(self._restarting)}: {restart.reason}"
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
    """Limits how many Clusters restart brokers at once after a change of the operator or of its Helm values.

    Such a change can alter the pods of every Cluster, so a bad one could break them all together. A Cluster therefore
    needs a *turn* before it restarts a broker for that reason, and keeps the turn until its update has succeeded. A bad
    change thus stops at the first Clusters. A change to a Cluster's own spec needs no turn.

    Turns are not stored, because a Cluster's pods show whether its update has begun (`is_in_turn`). This object only
    keeps two Clusters from taking the same turn before the first one's restart is visible. It names a Cluster
    `namespace/name`.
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
    """The decision to replace a broker's pod now."""

    broker_id: int
    pod: Object
    reason: str
    """How the pod differs from the current template, for the Event and the status."""
    use_eviction: bool
    """Whether to evict the pod, which the disruption budget may reject. Otherwise the pod is deleted."""
    companions: tuple[BrokerPod, ...] = ()
    """The other pods of the batch. They are deleted too, unless the eviction is rejected."""


@dataclass(frozen=True, slots=True)
class BrokerPod:
    """One broker's pod, with the facts that a rolling update needs."""

    broker_id: int
    pod: Object
    ready: bool
    """Whether the pod is ready. An outdated pod also counts as ready if only a sidecar is not."""
    idle: bool
    """Whether no broker process runs in the pod."""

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
    """Return whether a Cluster's pods show that it is using a turn (see `Turns`).

    That is the case from when the operator's last change reaches the first broker until no pod is outdated and at least
    one is ready. A wait for a new broker's node can last for days and is no sign of a bad change, so it holds no turn.
    """
    replicas = stateful_set["spec"]["replicas"]
    if not replicas or not changed_by_operator(stateful_set) or not is_settled(stateful_set):
        return False
    revision = stateful_set["status"]["updateRevision"]
    present = [broker for broker in pods if broker.broker_id < replicas and not broker.ending]
    outdated = [broker for broker in present if _revision(broker.pod) != revision]
    # A pod that is missing or terminating returns with the change.
    has_begun = len(outdated) < replicas
    has_succeeded = not outdated and any(broker.ready for broker in present)
    return has_begun and not has_succeeded and not _only_lacks_a_node(stateful_set, pods)


def _only_lacks_a_node(stateful_set: Object, pods: Sequence[BrokerPod]) -> bool:
    """Return whether an update waits for the unschedulable pods of new brokers, while all that it has replaced are ready.

    New brokers have the highest ids, and an update begins with the lowest. If a replaced pod finds no node, the next
    Cluster's might not either, so that update keeps its turn.
    """
    revision, replicas = stateful_set["status"]["updateRevision"], stateful_set["spec"]["replicas"]
    present = [broker for broker in pods if broker.broker_id < replicas and not broker.ending]
    outdated = [broker for broker in present if _revision(broker.pod) != revision]
    unready_ids = {
        broker.broker_id for broker in present if _revision(broker.pod) == revision and not broker.ready
    }
    if len(present) < replicas or not outdated or not unready_ids:
        return False
    if min(unready_ids) < max(broker.broker_id for broker in outdated):
        return False
    return all(unready_ids <= _rivals_for_node(broker, present) for broker in outdated)


def _rivals_for_node(broker: BrokerPod, pods: Sequence[BrokerPod]) -> set[int]:
    """Return the unschedulable brokers for which a broker's restart waits, because they could take its node.

    An unschedulable pod is up to date, or else it is replaced first. So it shows whether the update changes the
    scheduling. The template would not show that, because admission adds defaults and sidecars only to pods.
    """
    return {
        other.broker_id
        for other in pods
        if is_unschedulable(other.pod) and have_same_scheduling(broker.pod, other.pod)
    }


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
    brokers = []
    for pod in pods:
        broker_id = broker_id_of(pod)
        if broker_id is not None:
            brokers.append(broker_pod(broker_id, pod, stateful_set))
    return brokers


def next_restart(
    stateful_set: Object, pods: Sequence[BrokerPod], expected: Collection[int], facts: Facts
) -> Restart | Wait | None:
    """Return the pod to replace next, or the reason to wait, by the rules in the module's docstring.

    The result is None if no pod is outdated, or if the StatefulSet's status does not reflect its template yet.
    `expected` has the ids of the brokers that the update waits for (see `elections.expected_brokers`). This function
    adds to `facts` what `pods` show.
    """
    if not is_settled(stateful_set):
        return None
    revision = stateful_set["status"]["updateRevision"]
    replicas = stateful_set["spec"]["replicas"]
    pods = [broker for broker in pods if broker.broker_id < replicas]  # The others are being removed.
    outdated = [broker for broker in pods if _revision(broker.pod) != revision]
    if not outdated:
        return None
    # Expected brokers come first, and within each group the lowest id.
    outdated.sort(key=lambda broker: (broker.broker_id not in expected, broker.broker_id))
    idle = [broker for broker in outdated if not broker.ending and not _serves(broker, facts.live)]
    ready_ids = {broker.broker_id for broker in pods if broker.ready and not broker.ending}
    unready_ids = set(range(replicas)) - ready_ids
    awaited_ids = unready_ids.intersection(expected)
    max_batch_size = batch_size(len(expected))
    # The outdated spec may be the reason that the awaited brokers are not ready. If one of them is up to date or already
    # terminating, or if they exceed a batch, the update waits instead.
    are_all_outdated = awaited_ids <= {broker.broker_id for broker in outdated if not broker.ending}
    facts = replace(
        facts,
        idle_ids={broker.broker_id for broker in idle},
        unready_ids=awaited_ids,
        may_restart_unready=are_all_outdated and len(awaited_ids) <= max_batch_size,
    )
    first = _first_to_restart(idle or outdated, pods, facts)
    if isinstance(first, Wait):
        return first
    if idle:
        return Restart(first.broker_id, first.pod, why(first.pod, stateful_set), use_eviction=False)

    # The disruption budget would reject an eviction while any other pod is unready, so the pod is then deleted.
    failing_sidecar_ids = {broker.broker_id for broker in pods if only_sidecar_is_unready(broker.pod)}
    other_disrupted_ids = (unready_ids | failing_sidecar_ids) - {first.broker_id}
    # The same holds for a ready pod without a Lease, which has closed the budget itself.
    use_eviction = not other_disrupted_ids and first.broker_id not in facts.leaseless_since_ms
    # A bad change must stop at one broker, so a batch needs an updated broker that is ready.
    is_proven = any(broker.ready and _revision(broker.pod) == revision for broker in pods)
    peers: list[BrokerPod] = []
    if is_proven and not awaited_ids:
        peers = [broker for broker in outdated if broker.broker_id in expected]
    others = companions(first, peers, facts.partitions, facts.live, max_batch_size - 1)
    return Restart(first.broker_id, first.pod, why(first.pod, stateful_set), use_eviction, others)


def _serves(broker: BrokerPod, live: Mapping[int, BrokerIdentity]) -> bool:
    """Return whether a broker runs in the pod, and either is ready or holds its Lease."""
    return not broker.idle and (broker.ready or broker.broker_id in live)


def _first_to_restart(
    candidates: Sequence[BrokerPod], pods: Sequence[BrokerPod], facts: Facts
) -> BrokerPod | Wait:
    """Return the first candidate that the other brokers can spare, or the reason why it or all candidates must wait."""
    waits: dict[Cause, Wait] = {}
    for broker in candidates:
        own_facts = replace(facts, unschedulable_ids=_rivals_for_node(broker, pods))
        wait = reason_to_wait(Stop.RESTART, broker.broker_id, own_facts)
        if wait is None:
            return broker
        if wait.cause not in (Cause.UNREADY_BROKER, Cause.MIN_ISR):
            return wait
        waits.setdefault(wait.cause, wait)
    return waits.get(Cause.MIN_ISR) or waits[Cause.UNREADY_BROKER]


def batch_size(brokers: int) -> int:
    """Return how many brokers of a cluster may restart together."""
    return brokers // BROKERS_PER_RESTART if brokers >= MIN_BROKERS_FOR_BATCHES else 1


def companions(
    first: BrokerPod,
    candidates: Sequence[BrokerPod],
    partitions: Sequence[Partition],
    live: Mapping[int, BrokerIdentity],
    limit: int,
) -> tuple[BrokerPod, ...]:
    """Return at most `limit` candidates that may restart together with `first`, beginning with those on its node.

    A companion is on the node or in the rack of `first`, and could also be restarted alone. No partition has replicas on
    two brokers of the batch, counting the replicas that a reassignment is adding. Each partition is thus affected no
    more than by a single restart.
    """
    if first.broker_id not in live or not limit:
        return ()
    nearby = _nearby(first, candidates, live)
    # For each nearby broker, the brokers with which it shares a partition.
    co_replicas: dict[int, set[int]] = {broker_id: set() for broker_id in nearby}
    indispensable_ids = set()
    for partition in partitions:
        replicas = {*partition.state.replicas, *partition.state.target}
        for broker_id in replicas.intersection(nearby):
            co_replicas[broker_id] |= replicas
            if not can_spare(partition, broker_id, live):
                indispensable_ids.add(broker_id)

    chosen_ids: list[int] = []
    for broker_id in nearby:
        if len(chosen_ids) >= limit:
            break
        shares_partition = not co_replicas[broker_id].isdisjoint([first.broker_id, *chosen_ids])
        if broker_id not in indispensable_ids and not shares_partition:
            chosen_ids.append(broker_id)
    return tuple(nearby[broker_id] for broker_id in chosen_ids)


def _nearby(
    first: BrokerPod, candidates: Sequence[BrokerPod], live: Mapping[int, BrokerIdentity]
) -> dict[int, BrokerPod]:
    """Return the other live candidates on the node of `first`, followed by those in its rack, by broker id."""
    node, rack = live[first.broker_id].node, live[first.broker_id].rack
    others = [broker for broker in candidates if broker is not first and broker.broker_id in live]
    nearby: dict[int, BrokerPod] = {}
    if node:
        nearby |= {broker.broker_id: broker for broker in others if live[broker.broker_id].node == node}
    if rack:
        nearby |= {broker.broker_id: broker for broker in others if live[broker.broker_id].rack == rack}
    return nearby


def is_settled(stateful_set: Object) -> bool:
    """Return whether the StatefulSet's status reflects its current template."""
    status = stateful_set.get("status") or {}
    generation = stateful_set["metadata"].get("generation") or 0
    return bool(status.get("updateRevision")) and (status.get("observedGeneration") or 0) >= generation


def _revision(pod: Object) -> str | None:
    revision: str | None = (pod["metadata"].get("labels") or {}).get(REVISION_LABEL)
    return revision


def why(pod: Object, stateful_set: Object) -> str:
    """Describe the differences between a pod and the current template."""
    template = stateful_set["spec"]["template"]
    before, after = _container(pod["spec"]), _container(template["spec"])
    reasons = []
    if not satisfies(before.get("image", ""), after.get("image", "")):
        reasons.append(f"image {before.get('image')} becomes {after.get('image')}")
    old_annotations = pod["metadata"].get("annotations") or {}
    new_annotations = template["metadata"].get("annotations") or {}
    if old_annotations.get(ANNOTATION_CONFIG) != new_annotations.get(ANNOTATION_CONFIG):
        reasons.append("its configuration changed")
    restarted = "kubectl.kubernetes.io/restartedAt"
    if old_annotations.get(restarted) != new_annotations.get(restarted):
        reasons.append("a restart was requested")
    return "; ".join(reasons) or "its pod template changed"


def _container(spec: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the broker's container in a pod's spec, or an empty mapping."""
    containers: Sequence[Mapping[str, Any]] = spec.get("containers") or ()
    for container in containers:
        if container.get("name") == CONTAINER:
            return container
    return {}
