"""Decides the replicas of topics that were created with the default replication factor. Pure.

`spec.replicas` is a requirement: a Topic waits for that many brokers, and a scale-down below it is rejected. The default is
a *target* instead, which the topic's PartitionSets store (`DefaultFactor`). With a target of 3 on three brokers:

    event                                   replicas    reported as
    created while a broker is cordoned      2           under-replicated
    the broker accepts replicas again       3
    scaled down to two brokers, or a drain  2           the Event ProtectionReduced; rejected if the default is explicit
    scaled up again                         3
    the Topic gets spec.replicas            as declared the target is removed

Topics without a target, such as restored ones and those of earlier versions, keep their replicas.

The operator reads the default from `spec.brokerConfig`, or else from the Leases of the live brokers. It is never written
to a Topic's spec, except beside a `min.insync.replicas` above 1 that an earlier CRD would reject or that an adoption
adds.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple
from uuid import UUID

from strandline_cluster.model import (
    ANNOTATION_DEFAULT_REPLICAS,
    CLUSTER,
    PARTITION_SET,
    DefaultFactor,
    PartitionState,
    Topic,
)
from strandline_cluster.model.partition_set import MIN_ISR
from strandline_cluster.partitions.default_replicas import (
    default_factor,
    expected_factor,
    min_insync_replicas,
)
from strandline_cluster.partitions.transitions import default_min_isr, is_reassigning, target_of
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import plural
from strandline_cluster.stores.json_patch import pointer
from strandline_operator.controller.actions import Notice, Patch
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.topics.adoption import current_replicas
from strandline_operator.controller.world import TopicSets, World

# The user's replica assignment: the brokers of each listed partition.
Assignment = Mapping[int, tuple[int, ...]]


class Sizing(NamedTuple):
    """The number of replicas that new partitions get now, and their target if they have one."""

    factor: int
    """May be below the target while some brokers accept no replicas."""
    default: DefaultFactor | None = None
    """The target to grow to later, or None if the topic has a fixed number of replicas."""

    @property
    def counted_replicas(self) -> int:
        """The replicas that each partition counts toward `broker.max.partitions`."""
        return self.default.counted_replicas if self.default is not None else self.factor


def cluster_default(world: World) -> DefaultFactor:
    """Return the default of new topics, before it is capped at the number of brokers.

    Brokers announce a default replication factor in their Leases. If the live brokers disagree, the highest value is
    considered.
    """
    leases = (world.leases[broker_id] for broker_id in world.live_by_id if broker_id in world.leases)
    announced = max((lease.default_replication_factor for lease in leases), default=0)
    return default_factor(world.cluster, announced)


def target_of_topic(world: World, sets: TopicSets) -> DefaultFactor | None:
    """Return the target of an existing topic, unless `spec.replicas` of its Topic replaces it."""
    default = sets.head.default_factor
    if default is None:
        return None
    topic = world.owner(sets.topic_name)
    if topic is not None and topic.declares_replicas:
        return None
    return default


def nominal_replicas(world: World, topic: Topic, sets: TopicSets | None) -> int:
    """Return the replication factor that a Topic has when enough brokers are available."""
    if topic.declares_replicas:
        return topic.replicas
    if sets is None:
        return cluster_default(world).replicas
    default = sets.head.default_factor
    return default.replicas if default is not None else current_replicas(sets)


def size_new_topic(world: World, topic: Topic, config: Mapping[str, str], assignment: Assignment) -> Sizing:
    """Return the replicas of a new topic. `config` is its effective config. Too few brokers may be available for them."""
    assert world.cluster is not None
    if topic.declares_replicas:
        return Sizing(topic.replicas)
    declared_min_isr = min_insync_replicas(topic.config)
    if assignment:
        first_partition = min(assignment)
        factor = min(len(assignment[first_partition]), world.cluster.replicas)
        return Sizing(max(factor, declared_min_isr))
    default = cluster_default(world).capped(max(world.cluster.replicas, declared_min_isr))
    return _size_for_target(
        world, default, min(_required_brokers(world, topic, config, default), default.replicas)
    )


def size_new_partitions(
    world: World, topic: Topic, sets: TopicSets, factor: int, assignment: Assignment
) -> Sizing:
    """Return the replicas of the partitions that a topic gains. `factor` is that of its existing partitions."""
    default = target_of_topic(world, sets)
    if default is None or any(number >= sets.partition_count for number in assignment):
        return Sizing(factor, default)
    return _size_for_target(
        world, default, min(_required_brokers(world, topic, sets.head.config, default), factor)
    )


def _required_brokers(world: World, topic: Topic, config: Mapping[str, str], target: DefaultFactor) -> int:
    """Return the number of brokers without which a topic must not start, which is its `min.insync.replicas`.

    A topic that a Kafka client creates must meet the minimum in `config`, which includes the Cluster's default, because
    the client would never see a warning in the Topic's conditions. A topic from a manifest must meet only the minimum
    that it declares itself. It starts with a warning, so that it does not block a GitOps sync. If nothing sets a minimum,
    every topic waits for the default one of the replicas that it can reach.
    """
    if MIN_ISR not in config:
        return default_min_isr(expected_factor(world.cluster, topic.topic_name, target))
    return min_insync_replicas(config if topic.created_by_kafka_admin else topic.config)


def _size_for_target(world: World, default: DefaultFactor, required: int) -> Sizing:
    """Return as many replicas of the target as brokers accept now, but at least `required`."""
    return Sizing(max(required, min(default.replicas, len(world.usable))), default)


def missing_brokers(world: World, subject: str, required: int) -> Problem:
    """Return the problem of new partitions that wait for the brokers that their `min.insync.replicas` requires."""
    assert world.cluster is not None
    configured = world.cluster.replicas
    need = f"{subject} cannot start with fewer than {plural(required, 'replica')} (min.insync.replicas)"
    if required > configured:
        message = (
            f"{need}, but the Cluster has {plural(configured, 'broker')}; add brokers, or lower that setting"
        )
        return Problem(Reason.NOT_ENOUGH_BROKERS, message)
    message = (
        f"{need}, and new replicas are accepted by {len(world.usable)} of {plural(configured, 'broker')}; start or "
        "uncordon a broker"
    )
    return Problem(Reason.NOT_ENOUGH_BROKERS, message, Effect.WAITING)


def forget_target(topic: Topic, sets: TopicSets) -> Iterator[Patch]:
    """Remove the target of a Topic with `spec.replicas`, so that a later removal of that field moves nothing."""
    if not topic.declares_replicas:
        return
    path = pointer("metadata", "annotations", ANNOTATION_DEFAULT_REPLICAS)
    for slice_ in sets.slices:
        if slice_.default_factor is not None:
            tests = ((path, slice_.default_factor.to_annotation()),)
            yield Patch(PARTITION_SET, slice_.name, slice_.uid, tests, ({"op": "remove", "path": path},))


def grown_factor(world: World, sets: TopicSets, state: PartitionState) -> int | None:
    """Return the higher number of replicas that a partition can get now, or None.

    A partition finishes its other moves first. It keeps a number of replicas that a Kafka client chose.
    """
    stored = sets.head.default_factor
    if stored is None or len(state.replicas) >= stored.replicas:
        return None
    is_busy = is_reassigning(state) or not world.emptied.isdisjoint(state.replicas)
    if is_busy or state.overrides_factor or not world.settled or target_of_topic(world, sets) is None:
        return None
    possible = {*state.replicas, *(broker.broker_id for broker in world.usable)}
    if len(possible) <= len(state.replicas):
        return None
    return min(stored.replicas, len(possible))


def reachable_targets(world: World) -> dict[UUID, int]:
    """Return, by topic id, the targets for which enough brokers accept replicas."""
    targets = {}
    for sets in world.sets:
        default = target_of_topic(world, sets)
        if default is not None and default.replicas <= len(world.usable):
            targets[sets.topic_id] = default.replicas
    return targets


def expected_replicas(world: World, sets: TopicSets) -> int:
    """Return the number of replicas below which a topic counts as under-replicated, or 0 if it has no target."""
    return expected_factor(world.cluster, sets.topic_name, target_of_topic(world, sets))


def scale_down_floors(world: World, pending: Iterable[Topic] = ()) -> dict[UUID, int]:
    """Return, by topic id, the fewest replicas that a topic may keep when brokers are removed or drained.

    Only topics whose target is the built-in default are listed, because no user has asked for their replication factor.
    Such a topic may shrink to the `min.insync.replicas` that its Topic declares. `pending` holds Topics that take the
    place of the stored Topics for the same topic names.
    """
    replacements = {topic.topic_name: topic for topic in pending}
    floors = {}
    for sets in world.sets:
        default = sets.head.default_factor
        if default is None or not default.is_built_in:
            continue
        topic = replacements.get(sets.topic_name) or world.owner(sets.topic_name)
        if topic is None:
            floors[sets.topic_id] = 1
        elif not topic.declares_replicas:
            floors[sets.topic_id] = min_insync_replicas(topic.config)
    return floors


def reduction_notices(
    world: World, sets: TopicSets, changed: Collection[PartitionState]
) -> tuple[Notice, ...]:
    """Return an Event if `changed` holds the first partition of a topic that gives up a replica for a leaving broker."""
    if sets.deleting:
        return ()
    default = target_of_topic(world, sets)
    if default is None:
        return ()
    before = min(len(target_of(state)) for slice_ in sets.slices for state, _ in slice_.groups)
    after = min(len(target_of(state)) for state in changed)
    if after >= before:
        return ()
    message = (
        f"topic {sets.topic_name}: the replication factor falls from {before} to {after}, because too few brokers "
        f"remain; it returns to {default.replicas} when there are enough"
    )
    return (Notice(CLUSTER, world.cluster_name, "ProtectionReduced", message, warning=True),)


def minimum_problems(topic: Topic, sets: TopicSets) -> list[Problem]:
    """Return a warning if a topic has fewer replicas than its `min.insync.replicas`, which then applies only in part."""
    minimum, replicas = sets.head.min_insync_replicas, current_replicas(sets)
    if replicas >= minimum:
        return []
    if sets.head.default_factor is not None and sets.head.default_factor.replicas >= minimum:
        advice = "the topic gains replicas when more brokers accept them"
    else:
        advice = f"{'raise' if topic.declares_replicas else 'set'} spec.replicas"
    message = (
        f"the topic has {plural(replicas, 'replica')} and min.insync.replicas is {minimum}, so {replicas} is in "
        f"effect; {advice}"
    )
    return [Problem(Reason.TOO_FEW_REPLICAS, message)]
