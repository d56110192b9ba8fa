"""Reports partitions that have two replicas on one machine, with the remedy that fits the cause. Pure.

Replicas on different brokers do not protect against a machine failure if those brokers run on the same machine. `scaling`
adds this problem to the Cluster's status. If there are enough machines, the message recommends a Rebalance. Otherwise it
says how to get another machine.
"""

from collections.abc import Iterator, Mapping

from strandline_cluster.partitions.transitions import target_of
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names, name_brokers
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World


def shared_machines(world: World, *, rebalancing: bool) -> Iterator[Problem]:
    """Yield MachinesShared if the failure of one machine would lose two replicas of a partition.

    `rebalancing` says that a Rebalance is running. The problem is then reported only if there are too few machines.
    """
    # A broker that is down counts on its last machine, so a restart does not change the result.
    known = {broker_id: lease.identity for broker_id, lease in world.leases.items()} | dict(world.live_by_id)
    machine_of = {broker_id: broker.node or str(broker_id) for broker_id, broker in sorted(known.items())}
    if world.cluster is None or len(set(machine_of.values())) == len(machine_of):
        return
    factor_by_topic = dict(_affected_topics(world, machine_of))
    if not factor_by_topic:
        return
    staying = {
        broker_id: machine for broker_id, machine in machine_of.items() if broker_id < world.cluster.replicas
    }
    # A closed broker accepts no new replicas, so its machine cannot help to separate them.
    available = {machine for broker_id, machine in staying.items() if broker_id not in world.closed}
    if max(factor_by_topic.values()) > len(available):
        advice = _shortage_advice(world, staying, available)
    elif rebalancing:
        return  # the running plan may separate them
    else:
        advice = "There are enough machines: apply a Rebalance with mode Run (strandline rebalance --run)"
    message = (
        f"partitions of {first_names(sorted(factor_by_topic), 3)} have two replicas on one machine. {advice}"
    )
    yield Problem(Reason.MACHINES_SHARED, message)


def _affected_topics(world: World, machine_of: Mapping[int, str]) -> Iterator[tuple[str, int]]:
    """Yield the name and replica count of each topic in which replicas of a partition share a machine."""
    for sets in world.sets:
        if sets.deleting:
            continue
        placements = (target_of(state) for slice_ in sets.slices for state, _ in slice_.groups)
        for replicas in placements:
            # An unknown broker counts as a machine of its own.
            machines = {machine_of.get(broker_id, broker_id) for broker_id in replicas}
            if len(machines) < len(replicas):
                yield sets.topic_name, len(replicas)
                break


def _shortage_advice(world: World, machine_of: Mapping[int, str], available: set[str]) -> str:
    """Return how to get more machines that accept replicas."""
    excluded = [broker_id for broker_id, machine in machine_of.items() if machine not in available]
    if excluded:
        return (
            f"The machine of {name_brokers(excluded)} is excluded by spec.drainedBrokers or spec.cordonedBrokers: "
            "remove the entry, then apply a Rebalance with mode Run"
        )
    machines = list(machine_of.values())
    fullest = max(machines, key=machines.count, default="")
    sharing = [broker_id for broker_id, machine in machine_of.items() if machine == fullest]
    if len(sharing) < 2:
        return "Too few brokers remain: raise spec.replicas"
    return (
        f"Machine {fullest} runs {name_brokers(sharing)}. If a machine has no broker, move one there (kubectl delete pod "
        f"{world.cluster_name}-broker-{sharing[-1]}; its volume must be able to follow); otherwise add machines"
    )
