"""Works out how far a cluster has come with adding, draining or removing brokers. Makes no requests.

A broker is *emptied* if the Cluster's spec drains it, or if its id is no longer below `spec.replicas`. The controller moves
partitions off such brokers, and onto new ones, with an *automatic* Rebalance that it creates itself.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from strandline_cli.store import summary
from strandline_cluster import transitions
from strandline_cluster.model import (
    BrokerLease,
    BrokerPhase,
    Cluster,
    ClusterState,
    PartitionSet,
    Rebalance,
)
from strandline_cluster.reasons import Reason


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot of the objects that scaling involves."""

    cluster: Cluster
    state: ClusterState | None
    leases: Mapping[int, BrokerLease]
    rebalances: Sequence[Rebalance]
    slices: Sequence[PartitionSet]

    @property
    def running_brokers(self) -> frozenset[int]:
        """The brokers whose Leases report that they are running."""
        return frozenset(
            lease.broker_id
            for lease in self.leases.values()
            if lease.held and lease.state is BrokerPhase.RUNNING
        )

    @property
    def brokers_to_empty(self) -> frozenset[int]:
        """The brokers that the Cluster's spec drains or removes."""
        known = self.leases.keys() | (self.state.leaving.keys() if self.state is not None else set())
        return self.cluster.drained | {broker_id for broker_id in known if broker_id >= self.cluster.replicas}

    @property
    def rejected_rebalance(self) -> Rebalance | None:
        """The automatic Rebalance for these brokers, if the controller has rejected it."""
        return next(
            (
                rebalance
                for rebalance in self.rebalances
                if is_rejected(rebalance)
                and summary.is_automatic(rebalance)
                and rebalance.leaving == self.brokers_to_empty
            ),
            None,
        )

    @property
    def undo_commands(self) -> str:
        """The commands that cancel the drain or removal."""
        commands = []
        if leaving := self.brokers_to_empty - set(range(self.cluster.replicas)):
            commands.append(f"strandline scale {max(leaving) + 1}")
        if self.cluster.drained:
            commands.append(f"strandline uncordon {' '.join(map(str, sorted(self.cluster.drained)))}")
        return "; ".join(commands)

    def unfinished(self) -> str:
        """Describe the remaining work, or return an empty string if brokers and partitions match the Cluster's spec."""
        cluster = self.cluster
        desired_ids = frozenset(range(cluster.replicas))
        if active := self.active_rebalances:
            return summary.rebalance_line(active[0], self.slices)
        if missing := desired_ids - self.running_brokers:
            reason = summary.condition(cluster.status, Reason.WAITING_FOR_BROKERS).get("message", "")
            return f"waiting for {summary.brokers_text(missing)} to serve{f'; {reason}' if reason else ''}"
        if occupied := self.brokers_to_empty & self._assigned_brokers():
            return f"planning how to empty {summary.brokers_text(occupied)}"
        if occupied := self.brokers_to_empty & self._brokers_with_deleted_topics():
            reported = summary.condition(cluster.status, Reason.REBALANCING).get("message", "")
            return (
                reported
                if "deleted topics" in reported
                else f"moving deleted topics off {summary.brokers_text(occupied)}"
            )
        if leaving := self.brokers_to_empty - cluster.drained:
            return f"waiting for {summary.brokers_text(leaving)} to stop"
        if cluster.rebalance_automatic and (unused := self._unused_brokers()):
            return f"planning which partitions move to {summary.brokers_text(unused)}"
        moving = len(summary.reassignments(self.slices))
        return f"{moving} partition{'s' * (moving != 1)} being moved" if moving else ""

    @property
    def known_brokers(self) -> frozenset[int]:
        """The brokers that have a Lease or that the Cluster's spec names."""
        return frozenset(range(self.cluster.replicas)).union(
            self.leases, self.cluster.cordoned, self.cluster.drained
        )

    @property
    def active_rebalances(self) -> list[Rebalance]:
        """The Rebalances that are being planned or executed."""
        return [rebalance for rebalance in self.rebalances if summary.is_active(rebalance)]

    def _assigned_brokers(self) -> set[int]:
        """Return the brokers that will hold replicas of served topics when the current moves have ended."""
        broker_ids: set[int] = set()
        for _, _, state in summary.partitions(slice_ for slice_ in self.slices if not slice_.deleting):
            broker_ids.update(transitions.target_of(state))
        return broker_ids

    def _brokers_with_deleted_topics(self) -> set[int]:
        broker_ids: set[int] = set()
        for _, _, state in summary.partitions(slice_ for slice_ in self.slices if slice_.deleting):
            broker_ids.update(state.replicas)
        return broker_ids

    def _unused_brokers(self) -> set[int]:
        """Return the brokers that accept partitions, but that no Rebalance has spread partitions to yet."""
        if self.state is None or self.state.spread_over is None:
            return set()
        accepting = set(range(self.cluster.replicas)) - self.cluster.drained - self.cluster.cordoned
        return accepting - self.state.spread_over


def is_rejected(rebalance: Rebalance) -> bool:
    """Return whether the controller has rejected a Rebalance."""
    return rebalance.status.get("phase") == "Refused"
