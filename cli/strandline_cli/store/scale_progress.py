"""Works out how far a cluster has come with adding, draining or removing brokers. Makes no requests.

A broker is *emptied* if the Cluster's spec drains it, or if its id is no longer below `spec.replicas`. The controller moves
partitions off such brokers, and onto new ones, with an *automatic* Rebalance that it creates itself.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from strandline_cli.store import summary
from strandline_cluster.model import (
    BrokerLease,
    BrokerPhase,
    Cluster,
    ClusterState,
    PartitionSet,
    Rebalance,
)
from strandline_cluster.partitions import transitions
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import name_brokers, plural


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The objects that scaling involves, as read at one time. A command takes new snapshots to follow the progress."""

    cluster: Cluster
    state: ClusterState | None
    """The controller's record of the cluster, or None if it has not written one yet."""
    leases: Mapping[int, BrokerLease]
    """The Lease in which each broker reports its state, by broker id."""
    rebalances: Sequence[Rebalance]
    slices: Sequence[PartitionSet]
    """The PartitionSets, each of which holds the state of consecutive partitions of one topic."""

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
        known = set(self.leases)
        if self.state is not None:
            known.update(self.state.leaving)
        return self.cluster.drained | {broker_id for broker_id in known if broker_id >= self.cluster.replicas}

    @property
    def rejected_rebalance(self) -> Rebalance | None:
        """The automatic Rebalance that would empty `brokers_to_empty`, if the controller has rejected it."""
        for rebalance in self.rebalances:
            is_rejected_automatic = is_rejected(rebalance) and summary.is_automatic(rebalance)
            if is_rejected_automatic and rebalance.leaving == self.brokers_to_empty:
                return rebalance
        return None

    @property
    def undo_commands(self) -> str:
        """The commands that cancel the drain or removal."""
        commands = []
        removed = self.brokers_to_empty - set(range(self.cluster.replicas))
        if removed:
            commands.append(f"strandline scale {max(removed) + 1}")
        if self.cluster.drained:
            commands.append(f"strandline uncordon {' '.join(map(str, sorted(self.cluster.drained)))}")
        return "; ".join(commands)

    def unfinished(self) -> str:
        """Describe the remaining work, or return an empty string if brokers and partitions match the Cluster's spec.

        Only the first unfinished step is described. The steps are checked in this order: a running Rebalance, brokers
        that have yet to start, replicas on brokers that must be emptied, removed brokers that have yet to stop, new
        brokers without partitions, and any other reassignment.
        """
        cluster = self.cluster
        active = self.active_rebalances
        if active:
            return summary.rebalance_line(active[0], self.slices)

        not_running = frozenset(range(cluster.replicas)) - self.running_brokers
        if not_running:
            waiting = f"waiting for {name_brokers(not_running)} to serve"
            reason = summary.condition(cluster.status, Reason.WAITING_FOR_BROKERS).get("message", "")
            return f"{waiting}; {reason}" if reason else waiting

        with_served_topics = self.brokers_to_empty & self._assigned_brokers()
        if with_served_topics:
            return f"planning how to empty {name_brokers(with_served_topics)}"

        with_deleted_topics = self.brokers_to_empty & self._brokers_with_deleted_topics()
        if with_deleted_topics:
            reported: str = summary.condition(cluster.status, Reason.REBALANCING).get("message", "")
            if "deleted topics" in reported:
                return reported
            return f"moving deleted topics off {name_brokers(with_deleted_topics)}"

        # A drained broker keeps running, so only the removed ones must stop.
        stopping = self.brokers_to_empty - cluster.drained
        if stopping:
            return f"waiting for {name_brokers(stopping)} to stop"

        unused = self._unused_brokers()
        if unused and cluster.rebalance_automatic:
            return f"planning which partitions move to {name_brokers(unused)}"

        moving_count = len(summary.reassignments(self.slices))
        return f"{plural(moving_count, 'partition')} being moved" if moving_count else ""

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
        """Return the brokers that hold replicas of deleted topics, which are kept for an undelete."""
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
