"""Selects the brokers that responses advertise to clients.

A broker is advertised if its Lease is held and its state is `running` or `draining`. Its address is that of the listener
which the client connected to.

A broker whose machine is lost keeps its Lease, which becomes *stale*. Once the controller has moved its leaderships, the
broker is *fenced* and is omitted, as in Kafka. Clients would otherwise wait for it when they list groups or transactions.
A stale leader is still advertised, because it may have lost only its connection to the store.

The responding broker (`own_id`) always lists itself, although the store may still show its previous run or its startup. A
client that receives an empty broker list drops the broker it is connected to, and librdkafka never recovers from that.
"""

from __future__ import annotations

from collections.abc import Collection
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from strandline_broker.txn.transaction import EPOCH_PER_TRANSACTION
from strandline_cluster.cache import ClusterCache
from strandline_cluster.formats import FORMAT_5
from strandline_cluster.model import NO_LEADER, BrokerLease, BrokerPhase, PartitionState
from strandline_cluster.view import ClusterView

_SERVING = (BrokerPhase.RUNNING, BrokerPhase.DRAINING)


class BrokerAddress(NamedTuple):
    """A broker's advertised address and rack."""

    broker_id: int
    host: str
    port: int
    rack: str | None


def is_live(lease: BrokerLease | None) -> bool:
    """Return whether a broker's Lease shows that it is running and has finished recovery."""
    return lease is not None and lease.held and lease.state in _SERVING


def live_ids(view: ClusterView, own_id: int) -> frozenset[int]:
    """Return the ids of the responding broker and of the live brokers that are not fenced."""
    fenced = view.fenced_brokers()
    return frozenset(
        broker_id
        for broker_id, lease in view.leases.items()
        if broker_id == own_id or (is_live(lease) and broker_id not in fenced)
    )


def live_brokers(view: ClusterView, listener: str, own_id: int = -1) -> list[BrokerAddress]:
    """Return the live brokers that advertise `listener`, sorted by id. The broker `own_id` always counts as live."""
    live = live_ids(view, own_id)
    return [
        BrokerAddress(broker_id, *lease.listeners[listener], lease.rack)
        for broker_id, lease in sorted(view.leases.items())
        if broker_id in live and listener in lease.listeners
    ]


def transaction_version(view: ClusterCache) -> int:
    """Return the highest transaction version that all brokers support, or 0 if any has no transaction support.

    Stopped brokers are ignored, because they may restart with any version.
    """
    if not view.leases and view.detects_rollbacks:
        return EPOCH_PER_TRANSACTION  # the store has lost the Leases
    return min((lease.transaction_version for lease in view.leases.values() if lease.held), default=0)


def group_version(view: ClusterCache) -> int:
    """Return 1 if every broker, even one that is down, can load consumer groups (KIP-848), and 0 otherwise."""
    return int(view.format_version >= FORMAT_5)


def share_version(view: ClusterCache) -> int:
    """Return 1 if every broker, even one that is down, supports share groups (KIP-932), and 0 otherwise."""
    return int(view.format_version >= FORMAT_5)


def controller_id(view: ClusterView, listener: str, own_id: int, stale: AbstractSet[int]) -> int:
    """Return the broker that clients send admin requests to, or -1.

    Every broker accepts admin requests, so this is the live broker with the lowest id. Admin clients try no other
    broker, so the `stale` brokers come last.
    """
    broker_ids = [broker.broker_id for broker in live_brokers(view, listener, own_id)]
    fresh_ids = [broker_id for broker_id in broker_ids if broker_id not in stale]
    if fresh_ids:
        return min(fresh_ids)
    return min(broker_ids, default=-1)


def leader_endpoints(view: ClusterView, listener: str, leaders: Collection[int]) -> list[BrokerAddress]:
    """Return the addresses of `leaders` for the hints of KIP-951. Clients ignore a leader without an address."""
    return [broker for broker in live_brokers(view, listener) if broker.broker_id in leaders]


def offline_replicas(
    state: PartitionState, reachable: AbstractSet[int], stale: AbstractSet[int]
) -> list[int]:
    """Return the replicas of a partition to report as offline.

    `stale` holds the brokers that have stopped renewing their Leases (`ClusterView.stale_brokers`). Until it is fenced,
    such a broker is reported as online if it is in the ISR and the partition has a leader.
    """
    in_sync = state.isr_ids if state.leader != NO_LEADER else ()
    offline = []
    for replica in state.replicas:
        is_stale_outside_isr = replica in stale and replica not in in_sync
        if replica not in reachable or is_stale_outside_isr:
            offline.append(replica)
    return offline
