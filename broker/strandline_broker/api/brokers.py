"""Decides what responses tell clients about the brokers: their addresses, their availability and their features.

Each broker holds a *Lease*, an object in the cluster store that it keeps renewing. The Lease has the broker's state and
the addresses of its listeners. A client is given the addresses for the listener that the client itself connected to.

A broker whose machine is lost cannot release its Lease, so a Lease that is held does not prove that the broker runs:

| term | meaning | advertised to clients |
|---|---|---|
| *live* | The Lease is held, and the state is `running` or `draining`. | yes, unless it is fenced |
| *stale* | The Lease is held, but is no longer renewed. | yes, because it may have lost only the store |
| *fenced* | It is stale, and leads no partition any more. | no, as in Kafka |

If a fenced broker were advertised, clients would wait for it whenever they list groups or transactions.

The responding broker (`own_id`) always lists itself, although the store may still show its previous run or its startup. A
client that receives an empty broker list drops the broker it is connected to, and librdkafka never recovers from that.
"""

from collections.abc import Collection
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from strandline_cluster.model import NO_LEADER, BrokerLease, BrokerPhase, PartitionState
from strandline_cluster.views.view import ClusterView

_SERVING_PHASES = (BrokerPhase.RUNNING, BrokerPhase.DRAINING)


class BrokerAddress(NamedTuple):
    """A broker's advertised address and rack."""

    broker_id: int
    host: str
    port: int
    rack: str | None


def is_live(lease: BrokerLease | None) -> bool:
    """Return whether a broker's Lease shows that it is running and has finished recovery."""
    return lease is not None and lease.held and lease.state in _SERVING_PHASES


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


def controller_id(view: ClusterView, listener: str, own_id: int, stale: AbstractSet[int]) -> int:
    """Return the broker to report as Kafka's controller, to which clients send admin requests, or -1 if there is none.

    In Strandline every broker accepts admin requests, so this is simply the live broker with the lowest id. An admin
    client tries no other broker, so one of the `stale` brokers, which may be down, is chosen only as a last resort.
    """
    broker_ids = [broker.broker_id for broker in live_brokers(view, listener, own_id)]
    fresh_ids = [broker_id for broker_id in broker_ids if broker_id not in stale]
    if fresh_ids:
        return min(fresh_ids)
    return min(broker_ids, default=-1)


def leader_endpoints(view: ClusterView, listener: str, leaders: Collection[int]) -> list[BrokerAddress]:
    """Return the addresses of `leaders`, for an error response that names a partition's new leader (KIP-951).

    Such a hint saves the client a Metadata request. Clients ignore a hint whose leader has no address in the response.
    """
    return [broker for broker in live_brokers(view, listener) if broker.broker_id in leaders]


def offline_replicas(
    state: PartitionState, reachable: AbstractSet[int], stale: AbstractSet[int]
) -> list[int]:
    """Return the replicas of a partition to report as offline.

    A replica is offline if its broker is not among the `reachable` ones. `stale` holds the brokers that have stopped
    renewing their Leases (`ClusterView.stale_brokers`). Such a broker may have lost only its connection to the store, so
    its replica still counts as online while it is in the ISR of a partition that has a leader.
    """
    in_sync = state.isr_ids if state.leader != NO_LEADER else ()
    offline = []
    for replica in state.replicas:
        is_stale_outside_isr = replica in stale and replica not in in_sync
        if replica not in reachable or is_stale_outside_isr:
            offline.append(replica)
    return offline
