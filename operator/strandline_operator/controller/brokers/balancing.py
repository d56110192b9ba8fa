"""Connects the brokers' load measurements to the planner, for a Cluster with `spec.rebalance: Continuous`.

Ordinary plans balance only the number and size of replicas. A few busy partitions can overload one broker even so. With
continuous balancing, the controller also moves partitions by *load*, the fraction of time in which a broker's event loop is
busy. `load_history` averages the load over a *window* (15 minutes by default) and finds the overloaded brokers.

The functions here perform no I/O, and answer three questions:

- Should the operator start a Rebalance now? See `needs_relief`.
- Which loads and sizes should the planner use? See `measured_loads` and `measured_sizes`.
- Which overload can no plan cure, so that the user must be told? See `hot_partitions`.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Final

from strandline_cluster.model import BrokerIdentity, RebalanceMode
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings.cluster_settings import LOAD_WINDOW, setting_or_default
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_operator.controller.brokers.elections import expected_brokers
from strandline_operator.controller.brokers.planner import HOT_LOAD, NO_LOADS, Loads, Sizes
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World

MAX_MOVES: Final = 20
"""The most moves in a Rebalance that the operator starts because of overload."""
_PAUSE_WINDOWS: Final = 4
"""After a Rebalance for overload has ended, the next one waits for this many windows. By default that is an hour."""


def is_enabled(world: World) -> bool:
    """Return whether the Cluster is balanced by load."""
    return world.cluster is not None and world.cluster.rebalance_by_load


def is_degraded(expected: Collection[int], live: Mapping[int, BrokerIdentity]) -> bool:
    """Return whether an expected broker is down, draining or demoted, so that other brokers carry its load."""
    return any(broker_id not in live or live[broker_id].election_rank for broker_id in expected)


def needs_relief(world: World) -> bool:
    """Return whether the operator should create a Rebalance for overloaded brokers now.

    Overload alone is not enough. While a broker is unavailable, the others carry its load only temporarily, so moving
    partitions would not help. A new Rebalance also waits until the previous ones have ended and their effect was measured.
    """
    cluster = world.cluster
    if cluster is None or not cluster.rebalance_by_load or not world.measurements.overloaded:
        return False
    if is_degraded(expected_brokers(cluster.replicas, world.leases, world.state), world.live_by_id):
        return False
    window_ms = 1000 * setting_or_default(cluster.config, LOAD_WINDOW)
    for rebalance in world.rebalances or ():
        if rebalance.mode is RebalanceMode.DRY_RUN:
            continue
        # The measurements describe the old placement until a whole window has passed since the Rebalance ended.
        pause_ms = window_ms * (_PAUSE_WINDOWS if rebalance.is_for_overload else 1)
        if not rebalance.ended:
            return False
        if world.now_ms < parse_time_ms(rebalance.status["completionTime"]) + pause_ms:
            return False
    return True


def measured_loads(world: World) -> Loads:
    """Return the measured loads in the planner's form, by topic name instead of topic id.

    Deleted topics are left out. The result is empty unless the Cluster is balanced by load.
    """
    if not is_enabled(world):
        return NO_LOADS
    names = {sets.topic_id: sets.topic_name for sets in world.sets if not sets.deleting}
    partitions = {
        (names[topic_id], number): load
        for (topic_id, number), load in world.measurements.partitions.items()
        if topic_id in names
    }
    return Loads(partitions, world.measurements.other)


def measured_sizes(world: World) -> Sizes:
    """Return the partition sizes that the planner should use.

    `World.sizes` assumes that all partitions of a topic are equally large. If the Cluster is balanced by load and the
    brokers have reported their replicas' sizes, those replace the estimate, so that a plan sees which partitions fill a
    volume.
    """
    sizes, measurements = world.sizes, world.measurements
    if not is_enabled(world) or not measurements.typical_bytes:
        return sizes
    stored, local = {}, {}
    for sets in world.sets:
        if sets.deleting:
            continue
        for slice_ in sets.slices:
            for number, state in enumerate(slice_.partitions, slice_.first_partition):
                key = sets.topic_name, number
                # Brokers report only their largest replicas. Any other replica counts as typical for its brokers.
                typical_sizes = [measurements.typical_bytes.get(broker_id, 0) for broker_id in state.replicas]
                typical = sum(typical_sizes) // max(1, len(typical_sizes))
                stored[key] = measurements.largest.get((sets.topic_id, number), typical)
                # If part of the partition is in the bucket, a new replica copies only the rest, so the estimate for that
                # rest stays. Otherwise it copies everything that is on the volume.
                local[key] = sizes.local[key] if sizes.tiered.get(key) else stored[key]
    return replace(sizes, stored=stored, local=local)


def hot_partitions(world: World) -> Iterator[Problem]:
    """Yield one HotPartition problem that names the partitions which overload their leaders by themselves, if any.

    Such a partition would overload any broker that it moved to, so only the user can remove the cause.
    """
    names = []
    for topic_id, number in world.measurements.hot:
        sets = world.inventory.by_id.get(topic_id)
        if sets is not None and not sets.deleting:
            names.append(f"{sets.topic_name}-{number}")
    names.sort()
    if names:
        subject = f"partition {names[0]} uses" if len(names) == 1 else f"each of {first_names(names)} uses"
        message = (
            f"{subject} over {100 * HOT_LOAD:.0f} % of a broker, so more brokers do not help: add partitions to the "
            "topic, spread its keys more evenly, or give the broker more CPU if a limit or a busy node delays it"
        )
        yield Problem(Reason.HOT_PARTITION, message)
