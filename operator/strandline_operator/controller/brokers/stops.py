"""Decides whether a broker may be stopped now, and gives the reason if it may not. Pure.

A broker is stopped on purpose in three ways (`Stop`). The caller collects what it knows in `Facts`, and calls
`reason_to_wait`. `_RULES` lists what each kind of stop waits for, and the first rule that objects provides the message
for the Cluster's status.

An eviction needs no rule about readiness, because Kubernetes enforces that one through the disruption budget. A removal
needs no rule about the other brokers, because an empty broker serves no partition.

Some waits have a time limit, because the stop may be the cure. For example, a drain may move a broker off the node
whose DNS fails. `Facts` has the time at which each of these waits began.

A fault does not close the budget while a pod is unready and has no Lease, because Kubernetes then evicts only that pod.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

from strandline_cluster.model import BrokerIdentity, PartitionSet, PartitionState
from strandline_cluster.partitions.transitions import effective_min_isr, generation_matches
from strandline_cluster.reports.wording import first_names, name_brokers
from strandline_cluster.validation.quantity import format_time

FAULT_WAIT_MS: Final = 300_000
"""How long a ready pod without a Lease, or failing DNS, delays restarts and evictions."""
CORDON_WAIT_MS: Final = 180_000
"""How long a rolling update yields to one cordon. A node may stay cordoned although no drain is running."""
SCHEDULING_WAIT_MS: Final = 60_000
"""How long a rolling update or a scale-up waits to learn whether a broker's pod finds a node."""
# The number of brokers, partitions or nodes that a message names.
_MAX_NAMES: Final = 3


class Stop(Enum):
    """The ways in which a broker is stopped on purpose."""

    RESTART = auto()
    """A rolling update replaces the broker's pod."""
    EVICTION = auto()
    """The disruption budget lets a drain evict a pod. The budget cannot tell brokers apart, so this concerns all."""
    REMOVAL = auto()
    """A scale-down removes the broker."""


class Cause(Enum):
    """What a stop waits for."""

    LOST_PARTITIONS = auto()
    ASSIGNED_REPLICAS = auto()
    RETIREMENT = auto()
    UNSCHEDULABLE_POD = auto()
    UNREADY_BROKER = auto()
    MIN_ISR = auto()
    PREREQUISITE = auto()
    API_SERVER = auto()
    NEW_ADDRESS = auto()
    MISSING_LEASE = auto()
    DNS = auto()
    SCHEDULER = auto()
    CORDON = auto()


@dataclass(frozen=True, slots=True)
class Wait:
    """The reason why a broker may not be stopped yet."""

    cause: Cause
    message: str


class Partition(NamedTuple):
    """A partition that a stop may affect."""

    name: str
    state: PartitionState
    min_insync_replicas: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What is known about a cluster. No default delays a stop. Times are wall-clock milliseconds."""

    now_ms: int = 0
    live: Mapping[int, BrokerIdentity] = field(default_factory=dict)
    """The brokers that hold their Leases and have finished their recovery, by id."""
    registered_ids: Collection[int] = ()
    """The brokers that have run before, and so have a Lease, even if it has expired."""
    partitions: Sequence[Partition] = ()

    # Pods.
    idle_ids: Collection[int] = ()
    """The brokers whose pods exist but serve no client, such as dead or crashing ones."""
    unready_ids: Collection[int] = ()
    """The brokers that should be running and are not ready."""
    may_restart_unready: bool = False
    """Whether the unready brokers may be restarted, because their outdated spec may be their problem."""
    starting_ids: Collection[int] = ()
    """The brokers whose pods have just arrived on a node. They may be ready before the operator has seen their Leases."""
    unschedulable_ids: Collection[int] = ()
    """The brokers whose pods fit on no node, and could take the node of a broker that stops."""
    unscheduled_since_ms: Mapping[int, int] = field(default_factory=dict)
    """The brokers whose pods the scheduler has neither placed nor rejected, by id."""
    terminating_ids: Collection[int] = ()
    """The brokers whose pods are terminating, and are still within their grace period."""
    overdue_ids: Collection[int] = ()
    """The brokers whose pods are still terminating after their grace period, as on a dead node."""
    cordoned_since_ms: Mapping[str, int] = field(default_factory=dict)
    """The cordoned nodes that have a broker, by name. The time is when a rolling update first yielded to the cordon."""
    prerequisite: str = ""
    """What a new pod would lack. The text completes the sentence "brokers are not restarted until ..."."""

    # Connections.
    new_address_ids: Collection[int] = ()
    """The brokers that clients may not reach yet."""
    leaseless_since_ms: Mapping[int, int] = field(default_factory=dict)
    """The brokers without a Lease whose pods are ready, by id. Kubernetes needs up to 50 s to notice a dead node."""
    dns_failing_since_ms: int | None = None
    """None unless some broker's lookups of the brokers' Service fail."""
    disconnected_ids: Collection[int] = ()
    """The brokers that respond although their Leases have expired."""
    is_store_impaired: bool = False
    """Whether most brokers cannot renew their Leases in time."""
    is_store_older: bool = False
    """Whether etcd was restored from a backup, and the cluster's state is not recovered yet."""

    # Scale-downs.
    has_lost_partitions: bool = False
    assigned_ids: Collection[int] = ()
    """The leaving brokers that some partition still refers to."""
    unretired_ids: Collection[int] = ()
    """The leaving brokers that have not promised to serve nothing (see `scaling`)."""


def reason_to_wait(stop: Stop, broker_id: int | None, facts: Facts) -> Wait | None:
    """Return why a broker may not be stopped now, or None if it may. `broker_id` is None for an eviction."""
    for rule in _RULES[stop]:
        wait = rule(broker_id, facts)
        if wait is not None:
            return wait
    return None


def brokers_between_pods(facts: Facts) -> set[int]:
    """Return the brokers that are about to need a node for their next pod. The pod of a new broker could take it first."""
    return {*facts.terminating_ids, *_unexpired(facts.unscheduled_since_ms, SCHEDULING_WAIT_MS, facts.now_ms)}


def partitions_of(sets: Iterable[PartitionSet]) -> list[Partition]:
    """Return the partitions of the topics that are not deleted."""
    return [
        Partition(f"{slice_.topic_name}-{number}", state, slice_.min_insync_replicas)
        for slice_ in sets
        if not slice_.deleting
        for number, state in enumerate(slice_.partitions, slice_.first_partition)
    ]


def can_spare(partition: Partition, broker_id: int, live: Mapping[int, BrokerIdentity]) -> bool:
    """Return whether a partition keeps enough replicas in sync while a broker restarts.

    Another replica counts only if it is in the ISR and its broker is live with the same log generation, because a broker
    that has lost its data gets a new generation.
    """
    state = partition.state
    if broker_id not in state.replicas:
        return True
    others_in_sync = sum(ref.broker_id != broker_id and generation_matches(ref, live) for ref in state.isr)
    # If `min.insync.replicas` equals the replication factor, no broker could ever be restarted. So it is enough that all
    # other replicas are in sync.
    needed = min(effective_min_isr(partition.min_insync_replicas, state), len(state.replicas) - 1)
    return others_in_sync >= needed


def _is_serving(broker_id: int | None, facts: Facts) -> bool:
    """Return whether clients would notice the stop of a broker. An eviction may affect any broker."""
    if broker_id is None:
        return bool(facts.live)
    return broker_id in facts.live and broker_id not in facts.idle_ids


def _unexpired(since_ms: Mapping[int, int], limit_ms: int, now_ms: int) -> list[int]:
    return [broker_id for broker_id, began_ms in since_ms.items() if now_ms < began_ms + limit_ms]


def _at_most(began_ms: int, limit_ms: int) -> str:
    return f"at most until {format_time(began_ms + limit_ms)}"


def _lost_partitions(_: int | None, facts: Facts) -> Wait | None:
    if not facts.has_lost_partitions:
        return None
    message = "no broker is removed while partitions are lost, because it may have their records; see PartitionsLost"
    return Wait(Cause.LOST_PARTITIONS, message)


def _assigned_replicas(broker_id: int | None, facts: Facts) -> Wait | None:
    if broker_id not in facts.assigned_ids:
        return None
    return Wait(
        Cause.ASSIGNED_REPLICAS, f"waiting for the replicas on {name_brokers(facts.assigned_ids)} to move"
    )


def _retirement(broker_id: int | None, facts: Facts) -> Wait | None:
    if broker_id not in facts.unretired_ids:
        return None
    empty_ids = set(facts.unretired_ids).difference(facts.assigned_ids)
    message = f"nothing is left on {name_brokers(empty_ids)}; waiting for the brokers to confirm it"
    return Wait(Cause.RETIREMENT, message)


def _unschedulable_pod(broker_id: int | None, facts: Facts) -> Wait | None:
    if not facts.unschedulable_ids or not _is_serving(broker_id, facts):
        return None
    brokers = name_brokers(facts.unschedulable_ids, _MAX_NAMES)
    are_all_new = set(facts.unschedulable_ids).isdisjoint(facts.registered_ids)
    if are_all_new:
        remedy = "add a node, or lower spec.replicas"
    else:
        # A drain causes this routinely. The volume may be bound to one node, and a scale-down removes the last broker.
        remedy = "uncordon or add a node that can use the existing volume"
    return Wait(Cause.UNSCHEDULABLE_POD, f"no node has room for {brokers}; {remedy}")


def _unready_broker(broker_id: int | None, facts: Facts) -> Wait | None:
    if not facts.unready_ids or broker_id in facts.idle_ids:
        return None
    if facts.may_restart_unready and broker_id in facts.unready_ids:
        return None
    return Wait(
        Cause.UNREADY_BROKER, f"waiting for {name_brokers(facts.unready_ids, _MAX_NAMES)} to be ready"
    )


def _min_isr(broker_id: int | None, facts: Facts) -> Wait | None:
    if broker_id is None or broker_id in facts.idle_ids:
        return None
    names = [
        partition.name for partition in facts.partitions if not can_spare(partition, broker_id, facts.live)
    ]
    if not names:
        return None
    message = (
        f"no broker can be restarted: {first_names(names, _MAX_NAMES)} would have fewer replicas in sync than "
        "min.insync.replicas; repair the brokers that are not in sync"
    )
    return Wait(Cause.MIN_ISR, message)


def _prerequisite(_: int | None, facts: Facts) -> Wait | None:
    if not facts.prerequisite:
        return None
    return Wait(Cause.PREREQUISITE, f"brokers are not restarted until {facts.prerequisite}")


def _api_server(broker_id: int | None, facts: Facts) -> Wait | None:
    if broker_id in facts.live and facts.is_store_older:
        # The stored partitions may be outdated, so they cannot show that a restart is safe.
        return Wait(Cause.API_SERVER, "brokers are not restarted until the cluster's state is recovered")
    if broker_id in facts.live and facts.is_store_impaired:
        # The broker could neither hand over its partitions nor register again.
        message = "brokers are not restarted until they can renew their Leases at the API server"
        return Wait(Cause.API_SERVER, message)
    if broker_id not in facts.disconnected_ids:
        return None
    if any(broker_id in partition.state.isr_ids for partition in facts.partitions):
        # Its next process could not register.
        return Wait(
            Cause.API_SERVER, f"broker {broker_id} is not restarted until it can reach the API server"
        )
    return None


def _new_address(broker_id: int | None, facts: Facts) -> Wait | None:
    """Wait because a stopping broker could hand its partitions to a broker that clients cannot reach yet."""
    if broker_id is None:
        new_ids = {*facts.new_address_ids, *facts.starting_ids}
    else:
        new_ids = set(facts.new_address_ids) if broker_id in facts.live else set()
    if not new_ids:
        return None
    return Wait(
        Cause.NEW_ADDRESS, f"waiting for clients to resolve the new address of {name_brokers(new_ids)}"
    )


def _is_delayed_by_faults(broker_id: int | None, facts: Facts) -> bool:
    """Return whether a missing Lease or failing DNS delays a stop.

    While a pod is idle, Kubernetes evicts no ready pod anyway. A budget of 0 would then only keep the dead or crashing
    broker's own node from being drained.
    """
    if broker_id is None and facts.idle_ids:
        return False
    return _is_serving(broker_id, facts)


def _missing_lease(broker_id: int | None, facts: Facts) -> Wait | None:
    """Wait because Kubernetes still counts a dead broker as available, and would allow a second broker to stop."""
    leaseless_ids = _unexpired(facts.leaseless_since_ms, FAULT_WAIT_MS, facts.now_ms)
    if not leaseless_ids or not _is_delayed_by_faults(broker_id, facts):
        return None
    newest_id = max(leaseless_ids, key=facts.leaseless_since_ms.__getitem__)
    message = (
        f"broker {newest_id} has no Lease although its pod is ready; check its node and its log "
        f"(waiting {_at_most(facts.leaseless_since_ms[newest_id], FAULT_WAIT_MS)})"
    )
    return Wait(Cause.MISSING_LEASE, message)


def _failed_broker(_: int | None, facts: Facts) -> Wait | None:
    """Explain that Kubernetes evicts no ready pod while a broker that has run before is dead or crashing."""
    failed_ids = {*facts.idle_ids, *facts.overdue_ids}.intersection(facts.registered_ids)
    if not failed_ids or not facts.live:
        return None
    message = f"waiting for {name_brokers(failed_ids, _MAX_NAMES)} to be ready; check the pod and its node"
    return Wait(Cause.UNREADY_BROKER, message)


def _dns(broker_id: int | None, facts: Facts) -> Wait | None:
    """Wait because clients could not find the broker's next pod."""
    began_ms = facts.dns_failing_since_ms
    if began_ms is None or facts.now_ms >= began_ms + FAULT_WAIT_MS:
        return None
    if not _is_delayed_by_faults(broker_id, facts):
        return None
    message = (
        "DNS does not respond to lookups of the brokers' Service; check the DNS servers "
        f"(waiting {_at_most(began_ms, FAULT_WAIT_MS)})"
    )
    return Wait(Cause.DNS, message)


def _scheduler(broker_id: int | None, facts: Facts) -> Wait | None:
    """Wait because a pod that is about to be found unschedulable would take the stopping broker's node too."""
    unscheduled_ids = _unexpired(facts.unscheduled_since_ms, SCHEDULING_WAIT_MS, facts.now_ms)
    if not unscheduled_ids or not _is_serving(broker_id, facts):
        return None
    return Wait(Cause.SCHEDULER, f"waiting for {name_brokers(unscheduled_ids, _MAX_NAMES)} to get a node")


def _cordon(broker_id: int | None, facts: Facts) -> Wait | None:
    """Wait because a drain retries only every few seconds, so an update would take each opening of the budget first.

    The restart of an unready broker does not yield, because the drain waits for that broker too.
    """
    if not _is_serving(broker_id, facts) or broker_id in facts.unready_ids:
        return None
    node = max(facts.cordoned_since_ms, key=facts.cordoned_since_ms.__getitem__, default=None)
    if node is None or facts.now_ms >= facts.cordoned_since_ms[node] + CORDON_WAIT_MS:
        return None
    message = (
        f"waiting for the drain of cordoned node {node}; drain or uncordon it "
        f"(waiting {_at_most(facts.cordoned_since_ms[node], CORDON_WAIT_MS)})"
    )
    return Wait(Cause.CORDON, message)


_RULES: Final[Mapping[Stop, Sequence[Callable[[int | None, Facts], Wait | None]]]] = {
    Stop.RESTART: (
        _unschedulable_pod,
        _unready_broker,
        _min_isr,
        _prerequisite,
        _api_server,
        _new_address,
        _missing_lease,
        _dns,
        _scheduler,
        _cordon,
    ),
    # Kubernetes itself blocks evictions while a pod is unschedulable or has failed. The last two rules only explain that.
    Stop.EVICTION: (_missing_lease, _dns, _new_address, _unschedulable_pod, _failed_broker),
    Stop.REMOVAL: (_lost_partitions, _assigned_replicas, _retirement),
}
