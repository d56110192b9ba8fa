"""Reports partitions whose replicas are in too few racks, with the remedy that fits the cause. Pure.

A rack is usually a zone. If two of three replicas share one, its outage stops the writes that need two in-sync replicas.
Most regions have three zones, so a partition that spans three racks is not reported, even if it has more replicas.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from strandline_cluster.partitions.transitions import target_of
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names, name_brokers
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import TopicSets, World

_ENOUGH_RACKS: Final = 3


def broker_racks(world: World) -> dict[int, str]:
    """Return the racks by broker id. A broker that is down keeps its last rack, so a restart changes nothing.

    A rack that is the broker's node is left out, because `shared_machines` reports it.
    """
    brokers = world.located.values()
    return {broker.broker_id: broker.rack for broker in brokers if broker.rack and broker.rack != broker.node}


def lacks_racks(sets: TopicSets, rack_of: Mapping[int, str]) -> bool:
    """Return whether a partition of the topic spans too few racks. A broker without a rack counts as a rack of its own."""
    if not rack_of:
        return False
    for slice_ in sets.slices:
        for state, _ in slice_.groups:
            replicas = target_of(state)
            racks = {rack_of.get(broker_id, broker_id) for broker_id in replicas}
            if len(racks) < min(len(replicas), _ENOUGH_RACKS):
                return True
    return False


def shared_racks(world: World, topic_names: Collection[str]) -> Iterator[Problem]:
    """Yield RacksShared for the topics that `lacks_racks` has found, if there are any."""
    if topic_names:
        subject = f"partitions of {first_names(sorted(topic_names), 3)}"
        yield Problem(Reason.RACKS_SHARED, f"{subject} have two replicas in one rack. {_advice(world)}")


def _advice(world: World) -> str:
    rack_of = broker_racks(world)
    open_racks = {rack for broker_id, rack in rack_of.items() if broker_id not in world.closed}
    if len(open_racks) >= _ENOUGH_RACKS:
        return "There are enough racks: apply a Rebalance with mode Run (strandline rebalance --run)"
    racks = sorted(rack_of.values())
    if len(set(racks)) >= _ENOUGH_RACKS:
        return (
            "The brokers of another rack are drained, cordoned or leaving: let one of them accept replicas, then apply a "
            "Rebalance with mode Run"
        )
    fullest = max(racks, key=racks.count)
    sharing = sorted(broker_id for broker_id, rack in rack_of.items() if rack == fullest)
    return (
        f"Rack {fullest} has {name_brokers(sharing)}. Move one to another rack, with a new volume if its volume cannot "
        "follow, or add a broker there"
    )
