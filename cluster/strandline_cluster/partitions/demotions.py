"""Reads the demotion from the cluster's objects, for the brokers and the controller. This module does no I/O.

A demotion does not reuse `draining`, which can shrink an ISR to one member, forbids a rejoin, and stops all preferred
elections. The *floor* of an ISR is the larger of 2 and `min.insync.replicas`. A demotion has these effects:

- Elections prefer a healthy ISR member to a demoted one, and a demoted one to a draining one.
- An unreachable leader that is alone in an ISR below its minimum is replaced by an ELR member, as a dead one would be.
- A demoted follower stays out of each ISR whose healthy members reach the floor. It rejoins any other ISR, or to complete
  a move, which needs no controller.
- A draining member stays until the demoted one has rejoined, or until its shutdown deadline. A follower that cannot write
  to its disk stays only for `min.insync.replicas`.
"""

from collections.abc import Mapping

from strandline_cluster.model import BrokerIdentity, BrokerLease, ClusterState
from strandline_cluster.model.demotion import Demotion, parse_demotion
from strandline_cluster.model.slow_peers import SlowCause


def last_demotion(state: ClusterState | None) -> Demotion | None:
    """Return the current or last demotion, or None if the cluster has had none."""
    return parse_demotion(state.demotion) if state is not None else None


def demoted_id(state: ClusterState | None, leases: Mapping[int, BrokerLease]) -> int | None:
    """Return the id of the broker that is demoted now, if any."""
    demotion = last_demotion(state)
    if demotion is None or demotion.broker_id not in leases:
        return None
    return demotion.broker_id if demotion.applies_to(leases[demotion.broker_id]) else None


def with_demotion(broker: BrokerIdentity, state: ClusterState | None) -> BrokerIdentity:
    """Add the demotion, if it applies, to an identity that was read from a Lease."""
    demotion = last_demotion(state)
    if demotion is None or not demotion.applies_to(broker):
        return broker
    return broker._replace(demoted=True, unreachable=demotion.cause is SlowCause.UNREACHABLE)
