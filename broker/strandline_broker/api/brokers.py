"""Selects the brokers that responses advertise to clients. All functions are pure.

A broker is advertised if its Lease is held and its state is `running` or `draining`. Its address is that of the listener
which the client connected to. Liveness does not depend on time here: the controller removes a dead broker from the ISR and
moves its leaderships, and a client that cannot reach it tries another broker. Only `controller_id` and
`offline_replicas` consider stale Leases.

The responding broker (`own_id`) always lists itself, although the store may still show its previous run or its startup. A
client that receives an empty broker list drops the broker it is connected to, and librdkafka never recovers from that.
"""

from __future__ import annotations

from collections.abc import Collection
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from strandline_broker.txn.transaction import EPOCH_PER_TRANSACTION
from strandline_cluster.formats import FORMAT_5
from strandline_cluster.model import NO_LEADER, BrokerLease, BrokerPhase, PartitionState
from strandline_cluster.view import ClusterCache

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


def live_brokers(view: ClusterCache, listener: str, own_id: int = -1) -> list[BrokerAddress]:
    """Return the live brokers that advertise `listener`, sorted by id."""
    return [
        BrokerAddress(broker_id, *lease.listeners[listener], lease.rack)
        for broker_id, lease in sorted(view.leases.items())
        if (is_live(lease) or broker_id == own_id) and listener in lease.listeners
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


def controller_id(view: ClusterCache, listener: str, own_id: int, stale: AbstractSet[int]) -> int:
    """Return the broker that clients send admin requests to, or -1.

    Every broker accepts admin requests, so this is the live broker with the lowest id. A broker whose machine is lost keeps
    its Lease, and admin clients try no other broker, so the `stale` brokers, which have stopped renewing, come last.
    """
    broker_ids = [broker.broker_id for broker in live_brokers(view, listener, own_id)]
    return min(set(broker_ids) - stale or broker_ids, default=-1)


def leader_endpoints(view: ClusterCache, listener: str, leaders: Collection[int]) -> list[BrokerAddress]:
    """Return the addresses of `leaders` for the hints of KIP-951. Clients ignore a leader without an address."""
    return [broker for broker in live_brokers(view, listener) if broker.broker_id in leaders]


def offline_replicas(
    state: PartitionState, reachable: AbstractSet[int], stale: AbstractSet[int]
) -> list[int]:
    """Return the replicas of a partition to report as offline.

    `stale` holds the brokers that have stopped renewing their Leases (`ClusterView.stale_brokers`). Such a broker is
    still reported as online if it is in the ISR and the partition has a leader.
    """
    in_sync = state.isr_ids if state.leader != NO_LEADER else ()
    return [
        replica
        for replica in state.replicas
        if replica not in reachable or (replica in stale and replica not in in_sync)
    ]
