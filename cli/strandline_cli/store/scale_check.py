"""Checks that brokers can be emptied before a command removes or drains them.

To *empty* a broker is to move all its replicas to other brokers. The controller rejects that if, for example, a topic
has more replicas than brokers would remain. The request would stay in the Cluster's spec even then, and remain in
force. Commands therefore run the controller's planner on a snapshot first, and store only a request that passes.
"""

from collections.abc import Iterable

from strandline_cluster.model import BrokerIdentity, Cluster, Topic
from strandline_cluster.reports.wording import first_names
from strandline_operator.controller.brokers import planner
from strandline_operator.controller.topics.adoption import current_replicas
from strandline_operator.controller.topics.default_replicas import scale_down_floors
from strandline_operator.controller.world import TopicSets, World

# The most topics that a warning names.
_MAX_NAMES = 10


def empties_more(old: Cluster, new: Cluster) -> bool:
    """Return whether a change of the Cluster removes or drains a broker that was in use."""
    return not _remaining(old) <= _remaining(new)


def scale_down_problem(world: World, new: Cluster, pending: Iterable[Topic] = ()) -> str:
    """Return why the controller would reject a change of the Cluster; an empty string if the remaining brokers suffice.

    `pending` are Topics that are applied with the change. Only the controller knows the free space of volumes, so it may
    still reject a change that passes here.
    """
    if world.cluster is None or not empties_more(world.cluster, new):
        return ""
    remaining = _remaining(new)
    if not remaining:
        return "no broker would remain to hold partitions"
    pending = tuple(pending)
    served = [sets for sets in world.sets if not sets.deleting]
    declared_factors = {
        topic.topic_name: topic.replicas for topic in (*world.topics, *pending) if topic.declares_replicas
    }
    # A topic whose Topic lowers the replication factor needs only that many brokers.
    lowered = {}
    for sets in served:
        factor = declared_factors.get(sets.topic_name)
        if factor and factor < current_replicas(sets):
            lowered[sets.topic_id] = factor
    # The plan is discarded and only its rejections matter, so the brokers need no identity besides their ids.
    brokers = tuple(BrokerIdentity(broker_id, 0, "") for broker_id in sorted(remaining))
    objective = planner.Objective(
        brokers,
        brokers_with_replicas(served) - remaining,
        new.cordoned & remaining,
        spread=False,
        floors=scale_down_floors(world, pending),
    )
    slices = (slice_ for sets in served for slice_ in sets.slices)
    return "; ".join(planner.plan(slices, objective, factors=lowered).rejections)


def scale_down_warning(world: World, new: Cluster) -> str:
    """Return a warning that names the topics which lose replicas by a change of the Cluster, or an empty string.

    Two kinds of topic do not prevent a scale-down, but shrink with the cluster: topics that use the built-in default
    replication factor, and deleted topics whose records are not purged yet.
    """
    if world.cluster is None or not empties_more(world.cluster, new):
        return ""
    count = len(_remaining(new))
    floors = scale_down_floors(world)
    reduced = [
        sets for sets in world.sets if sets.topic_id not in world.purged and current_replicas(sets) > count
    ]
    with_default_factor = {
        sets.topic_name for sets in reduced if not sets.deleting and sets.topic_id in floors
    }
    deleted = {sets.topic_name for sets in reduced if sets.deleting}
    sentences = []
    if with_default_factor:
        sentences.append(
            f"the replication factor of topics without spec.replicas falls to {count} until there are more brokers: "
            f"{first_names(sorted(with_default_factor), _MAX_NAMES)}"
        )
    if deleted:
        sentences.append(
            f"the replication factor of deleted topics falls to {count}: {first_names(sorted(deleted), _MAX_NAMES)}. "
            "If you undelete one, raise its spec.replicas when there are more brokers"
        )
    return "; ".join(sentences)


def brokers_with_replicas(topics: Iterable[TopicSets]) -> frozenset[int]:
    """Return the brokers that hold a replica or are about to get one."""
    broker_ids: set[int] = set()
    for sets in topics:
        for slice_ in sets.slices:
            for state, _ in slice_.groups:
                broker_ids.update(state.replicas, state.target)
    return frozenset(broker_ids)


def _remaining(cluster: Cluster) -> frozenset[int]:
    """Return the brokers that may keep partitions: those that the spec neither removes nor drains."""
    return frozenset(range(cluster.replicas)) - cluster.drained
