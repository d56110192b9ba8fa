"""Restarts brokers one by one until all run what their Cluster asks for.

A StatefulSet replaces pods without looking at what they hold, so it is told not to (`OnDelete`). `next_restart`,
which is pure, takes one broker at a time, and only while every other one is ready, which means in sync in all its
partitions: then each partition keeps as many in-sync replicas as it can do without this broker, `min.insync.replicas`
wherever it has a replica to spare. A broker that starts or recovers its logs is waited for, however long it takes.

An outdated pod that does not serve is replaced at once, because nobody misses it: one in which no broker runs, and
one whose broker has not come up (its Lease is not `running`). One that serves and is not ready goes first. So a
change that brokers cannot run with stops at the first of them, and taking it back heals that one.

A failing sidecar stops the update at the first updated pod. In an outdated pod only the broker's readiness matters, because
the update may be the fix for the sidecar.

Nobody waits for brokers that are to leave the Cluster, nor for those that have never run, because no node has room for
them. Leaving brokers are restarted last.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from strandline_broker.cluster.model import CLUSTER, BrokerIdentity, Object, PartitionSet, PartitionState
from strandline_broker.cluster.transitions import effective_min_isr
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.conditions import Problem, Reason
from strandline_operator.controller.elections import expected_brokers
from strandline_operator.controller.loop import Controller
from strandline_operator.kubernetes.blueprint import CONTAINER, changed_by_operator
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import ANNOTATION_CONFIG
from strandline_operator.kubernetes.pods import (
    broker_id_of,
    container_failure,
    is_idle,
    is_ready,
    only_sidecar_is_unready,
)

REVISION_LABEL: Final = "controller-revision-hash"
_NAMED: Final = 3
# The Cluster stays Ready for this long while a restarted broker is unavailable.
RESTART_ALLOWANCE_S: Final = 300.0


class RollingUpdate:
    """One per Cluster; `step` in every pass over its objects."""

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
        # UID of the pod that was replaced last: until the watch shows that it goes, nothing more is decided.
        self._replaced = ""
        self._problems: tuple[Problem, ...] = ()
        # The broker that was restarted last, until it is ready again or the deadline passes.
        self._restarting: int | None = None
        self._restart_deadline = 0.0

    async def step(
        self, stateful_set: Object | None, pods: Iterable[Object], *, unapplied: str = ""
    ) -> Progress:
        """Restart a broker if one is due. Raises ApiRejection, Unavailable.

        `unapplied` names an object that new pods need and that could not be applied. No broker is restarted then.
        """
        if stateful_set is None:
            return Progress(done=True)
        known = [
            broker_pod(broker_id, pod, stateful_set)
            for pod in pods
            if (broker_id := broker_id_of(pod)) is not None
        ]
        if self._restart_is_over(stateful_set, known):
            self._restarting = None
        progress = await self._advance(stateful_set, known, unapplied)
        if self._restarting is None:
            return progress
        problems = list(progress.problems)
        # The last broker's pod is up to date before the broker is ready, so `_advance` no longer reports it.
        if all(one.reason is not Reason.ROLLING_UPDATE for one in problems):
            problems.append(_problem(f"waiting for broker {self._restarting} to be ready"))
        return Progress(done=False, problems=tuple(replace(one, broker=self._restarting) for one in problems))

    def _restart_is_over(self, stateful_set: Object, pods: Sequence[BrokerPod]) -> bool:
        """Return whether the restarted broker is back, has failed to start, was removed, or has taken too long."""
        if self._restarting is None or self._restarting >= stateful_set["spec"]["replicas"]:
            return True
        for one in pods:
            if one.broker_id != self._restarting or one.pod["metadata"]["uid"] == self._replaced:
                continue
            if (one.ready and one.broker_id in self._controller.live()) or container_failure(one.pod):
                return True
        return asyncio.get_running_loop().time() > self._restart_deadline

    async def _advance(self, stateful_set: Object, known: Sequence[BrokerPod], unapplied: str) -> Progress:
        if not is_settled(stateful_set):
            message = "Kubernetes has not acted on the last change of the StatefulSet yet"
            return Progress(
                done=False, problems=(Problem(Reason.APPLYING, message, ready=True, own_condition=False),)
            )
        if any(one.pod["metadata"]["uid"] == self._replaced and not one.ending for one in known):
            return Progress(done=False, problems=self._problems)
        view = self._controller.view
        outcome = next_restart(
            stateful_set,
            known,
            view.partition_sets(),
            self._controller.live(),
            expected_brokers(stateful_set["spec"]["replicas"], view.leases, view.state),
        )
        cluster = f"{self._namespace}/{self._cluster_name}"
        if unapplied and isinstance(outcome, Restart):
            outcome = Wait(f"brokers are not restarted until {unapplied} can be applied")
        match outcome:
            case Restart():
                first = self._turns.take(cluster) if changed_by_operator(stateful_set) else ""
                if first:
                    reason = (
                        f"brokers restart when Cluster {first} runs what the operator's last change asks for"
                    )
                    return Progress(done=False, problems=(_problem(reason),))
                return await self._restart(outcome)
            case Wait(reason):
                return Progress(done=False, problems=(_problem(reason),))
            case None:
                self._turns.give_back(cluster)
                return Progress(done=True)

    def close(self) -> None:
        """Let others restart their brokers."""
        self._turns.give_back(f"{self._namespace}/{self._cluster_name}")

    async def _restart(self, restart: Restart) -> Progress:
        metadata = restart.pod["metadata"]
        if restart.gentle:
            going = await self._client.evict(self._namespace, metadata["name"], metadata["uid"])
        else:
            going = await self._client.delete("Pod", self._namespace, metadata["name"], metadata["uid"])
        if not going:
            reason = f"the disruption budget does not let broker {restart.broker_id} go now"
            return Progress(done=False, problems=(_problem(reason),))
        self._replaced = metadata["uid"]
        self._restarting = restart.broker_id
        self._restart_deadline = asyncio.get_running_loop().time() + RESTART_ALLOWANCE_S
        message = f"restarting broker {restart.broker_id}: {restart.reason}"
        self._notify(Notice(CLUSTER, self._cluster_name, "BrokerRestarted", message))
        self._problems = (_problem(message),)
        return Progress(done=False, problems=self._problems)


def _problem(message: str) -> Problem:
    # The Cluster serves all the while.
    return Problem(Reason.ROLLING_UPDATE, message, ready=True)


@dataclass(frozen=True, slots=True)
class Progress:
    """What came of one look. `done`: no more looks are needed until something changes."""

    done: bool
    problems: tuple[Problem, ...] = ()


class Turns:
    """Which Clusters may restart brokers because the operator or its values changed: a few at a time.

    A change that brokers cannot run with so stops at the first Clusters. Those that changed themselves need no turn.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._holders: set[str] = set()

    def take(self, cluster: str) -> str:
        """Return the name of a Cluster that has to be done first; empty if this one has its turn."""
        if cluster not in self._holders and len(self._holders) >= self._limit:
            return min(self._holders)
        self._holders.add(cluster)
        return ""

    def give_back(self, cluster: str) -> None:
        """Note that a Cluster is done, or gone."""
        self._holders.discard(cluster)


@dataclass(frozen=True, slots=True)
class Restart:
    """Replace this pod now. `reason` is for people; `gentle`: by an eviction, which the disruption budget may refuse."""

    broker_id: int
    pod: Object
    reason: str
    gentle: bool


@dataclass(frozen=True, slots=True)
class Wait:
    """Brokers are to be restarted, and now is not the time."""

    reason: str


@dataclass(frozen=True, slots=True)
class BrokerPod:
    """One pod and what is known of it. `idle`: no broker runs in it."""

    broker_id: int
    pod: Object
    ready: bool
    idle: bool

    @property
    def ending(self) -> bool:
        """Whether it is being deleted."""
        return bool(self.pod["metadata"].get("deletionTimestamp"))


def broker_pod(broker_id: int, pod: Object, stateful_set: Object) -> BrokerPod:
    """Return the state of a pod as a rolling update sees it."""
    outdated = _revision(pod) != (stateful_set.get("status") or {}).get("updateRevision")
    ready = is_ready(pod) or (outdated and only_sidecar_is_unready(pod))
    return BrokerPod(broker_id, pod, ready, is_idle(pod))


def next_restart(
    stateful_set: Object,
    pods: Sequence[BrokerPod],
    sets: Iterable[PartitionSet],
    live: Mapping[int, BrokerIdentity],
    expected: Collection[int],
) -> Restart | Wait | None:
    """Return what to do; None if every pod is as it should be, or that cannot be told yet.

    Only `expected` brokers are waited for (`elections.expected_brokers`).
    """
    if not is_settled(stateful_set):
        return None
    revision, replicas = stateful_set["status"]["updateRevision"], stateful_set["spec"]["replicas"]
    pods = [one for one in pods if one.broker_id < replicas]  # the others end anyway
    outdated = [one for one in pods if _revision(one.pod) != revision]
    outdated.sort(key=lambda one: (one.broker_id not in expected, one.broker_id))
    if not outdated:
        return None
    for one in outdated:
        if not one.ending and (one.idle or not (one.ready or one.broker_id in live)):
            return Restart(one.broker_id, one.pod, why(one.pod, stateful_set), gentle=False)
    missing = {*range(replicas)} - {one.broker_id for one in pods if one.ready and not one.ending}
    unready = sorted(missing.intersection(expected))
    if unready:
        # What it runs may be why it does not become ready.
        outdated = [one for one in outdated if [one.broker_id] == unready and not one.ending]
        if not outdated:
            return Wait(f"waiting for broker {', '.join(map(str, unready[:_NAMED]))} to be ready")
    states = list(_states(sets))
    needing: list[str] = []
    for one in outdated:
        blocking = [
            name for name, state, least in states if not _can_spare(state, least, one.broker_id, live)
        ]
        if not blocking:
            # The budget counts every pod, and would refuse this one for as long as one is not ready that nobody expects.
            failing_sidecars = {other.broker_id for other in pods if only_sidecar_is_unready(other.pod)}
            gentle = missing | failing_sidecars <= {one.broker_id}
            return Restart(one.broker_id, one.pod, why(one.pod, stateful_set), gentle=gentle)
        needing = needing or blocking
    named = ", ".join(needing[:_NAMED])
    return Wait(
        f"no broker can be spared: {named} would have fewer replicas in sync than min.insync.replicas"
    )


def is_settled(stateful_set: Object) -> bool:
    """Say whether the StatefulSet's status speaks of its newest template."""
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
    """Say whether the partition keeps its minimum without the broker, or as near to it as it ever can."""
    if broker_id not in state.replicas:
        return True
    others = [
        ref
        for ref in state.isr
        if ref.broker_id != broker_id
        and ref.broker_id in live
        and live[ref.broker_id].generation == ref.generation
    ]
    # With as many replicas as must be in sync no broker could ever be restarted.
    return len(others) >= min(effective_min_isr(minimum, state), len(state.replicas) - 1)


def why(pod: Object, stateful_set: Object) -> str:
    """Return what differs between a pod and what it should be made from."""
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
        reasons.append("a restart was asked for")
    return "; ".join(reasons) or "its pod template changed"


def _container(spec: Mapping[str, Any]) -> Mapping[str, Any]:
    return next((one for one in spec.get("containers") or () if one.get("name") == CONTAINER), {})
