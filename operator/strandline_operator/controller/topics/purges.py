"""Decides when deleted topics are purged, which removes their records permanently. The module does no I/O.

No new purge starts during a hold, because the Topics may still come from an old backup.

A deleted topic is hidden, and can be undeleted until its grace period ends (see `lifecycle`). Its purge has two steps. The
controller first records the topic's id in `ClusterState.purgedTopicIds`, which lets brokers delete the records. A later
decision deletes the topic's slices.

A topic is purged early if it has a replica on a full disk, or if new partitions need the room of hidden ones.

Only a decision that creates partitions enforces the limit on hidden ones. It purges hidden topics until the rest fit, or
until it has purged two partitions for each new one. Rejecting the creation instead would stop clients that create and
delete many topics for a whole grace period. A topic is not purged while a Topic is about to undelete it.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from uuid import UUID

from strandline_cluster.access import tenancy
from strandline_cluster.access.tenancy import Usage
from strandline_cluster.model import CLUSTER, CLUSTER_STATE, MAX_PURGED_IDS, PARTITION_SET, ClusterState
from strandline_cluster.reports.wording import first_names
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.actions import Action, Delete, Notice, Patch, Priority, permit_during_hold
from strandline_operator.controller.topics.slices import Placer
from strandline_operator.controller.topics.undelete import awaits_replacement, undelete_target
from strandline_operator.controller.users.tenants import admission_problem, limiting_tenant
from strandline_operator.controller.world import TopicSets, World, is_paused


def decide_purges(world: World, examined: Iterable[TopicSets], placer: Placer) -> tuple[list[Action], bool]:
    """Record the ids of topics whose grace period has ended, and delete the slices of recorded topics.

    `examined` must include every recorded topic. The second result is whether a full disk causes an early purge.
    """
    actions: list[Action] = []
    for sets in examined:
        if sets.topic_id in world.purged:
            actions += _delete_purged(sets)
    if world.recovery.is_held:
        return actions, False
    due = sorted(
        (sets.topic_name, sets.topic_id)
        for sets in world.inventory.deleted.values()
        if sets.topic_id not in world.purged
        and world.has_certainly_passed(sets.purge_at_ms)
        and not world.may_be_undeleted(sets)
        and not _is_being_undeleted(world, sets)
        and not _awaits_its_name(world, sets)
    )
    early = None
    if world.full_brokers and not due and world.state is not None:
        early = _longest_deleted(world)
    notices: tuple[Notice, ...] = ()
    if early is not None:
        due = [(early.topic_name, early.topic_id)]
        message = (
            f"disks of brokers {sorted(world.full_brokers)} are full: topic {early.topic_name} ({early.topic_id}), deleted "
            f"{format_time(early.deleted_at_ms)}, is purged now instead of after {format_time(early.purge_at_ms)}"
        )
        notices = (Notice(CLUSTER, world.cluster_name, "ErasedToMakeRoom", message, warning=True),)
    displaced = _displaced(world, placer, {topic_id for _, topic_id in due})
    if displaced:
        due += [(sets.topic_name, sets.topic_id) for sets in displaced]
        names = first_names([sets.topic_name for sets in displaced])
        message = f"deleted topics exceed the limit on hidden partitions; these are purged early: {names}"
        notices += (Notice(CLUSTER, world.cluster_name, "ErasedToMakeRoom", message, warning=True),)
    if due and world.state is not None:
        actions.append(_record_purged(world.state, [topic_id for _, topic_id in due], notices))
    return actions, early is not None


def _delete_purged(sets: TopicSets) -> Iterator[Action]:
    """Delete the slices of a topic whose purge the ClusterState has recorded."""
    message = f"topic {sets.topic_name} ({sets.topic_id}) is purged"
    for slice_ in sets.slices:
        notices = (Notice(PARTITION_SET, slice_.name, "Purged", message),) if slice_ is sets.head else ()
        deletion = Delete(PARTITION_SET, slice_.name, slice_.uid, notices=notices)
        # The purge is already recorded, so a hold can no longer save the records.
        yield permit_during_hold(deletion)


def _displaced(world: World, placer: Placer, due: set[UUID]) -> list[TopicSets]:
    """Return the deleted topics to purge early, so that the partitions created in this pass have room.

    The partitions of deleted topics are hidden but still use the brokers' resources, so their number is limited. The
    topics in `due` are being purged anyway and do not count. See docs/design/log.md#hidden-partitions.
    """
    if not placer.new_partitions:
        return []
    deleted = world.inventory.deleted
    hidden = [deleted[topic_id] for topic_id in deleted.keys() - due - world.purged]
    hidden_by_namespace: Counter[str] = Counter()
    for sets in hidden:
        hidden_by_namespace[sets.namespace] += sets.partition_count
    partitions, replicas = hidden_by_namespace.total(), sum(sets.replica_count for sets in hidden)
    if placer.room.fits_hidden(partitions, replicas):
        return []
    # Two partitions are purged for each new one, so an excess shrinks gradually instead of all at once.
    min_hidden_partitions = partitions - 2 * placer.new_partitions
    displaced = []
    # The namespace with the most hidden partitions loses its topics first, beginning with the earliest deleted.
    hidden.sort(key=lambda sets: (-hidden_by_namespace[sets.namespace], sets.deleted_at_ms, sets.topic_id))
    for sets in hidden:
        if partitions <= min_hidden_partitions or placer.room.fits_hidden(partitions, replicas):
            break
        if not world.may_be_undeleted(sets) and not _is_being_undeleted(world, sets):
            displaced.append(sets)
            partitions -= sets.partition_count
            replicas -= sets.replica_count
    return displaced


def _is_being_undeleted(world: World, sets: TopicSets) -> bool:
    """Return whether a Topic is about to undelete this topic. It may have been applied while no controller ran."""
    topic = world.owner(sets.topic_name)
    if topic is None or topic.deleting or is_paused(topic.meta) or world.cluster is None:
        return False
    tenant = limiting_tenant(world, topic)
    if tenant is not None:
        # A tenant must not keep a deleted topic forever with a request that cannot be fulfilled.
        used = world.inventory.usage.get(tenant.namespace, Usage())
        if admission_problem(world, topic) or tenancy.size_rejection(
            tenant, used, Usage(1, sets.partition_count), hidden=Usage()
        ):
            return False
    return world.live_sets(sets.topic_name) is None and undelete_target(world, topic) is sets


def _awaits_its_name(world: World, sets: TopicSets) -> bool:
    """Return whether a Topic undeletes this topic once an empty topic of its name can be replaced.

    That may take until consumers stop, so it postpones only the regular purge, and not one that makes room.
    """
    topic, served = world.owner(sets.topic_name), world.live_sets(sets.topic_name)
    if topic is None or served is None or topic.deleting or is_paused(topic.meta):
        return False
    return undelete_target(world, topic) is sets and awaits_replacement(world, topic, served)


def _longest_deleted(world: World) -> TopicSets | None:
    """Return the earliest deleted topic that has a replica on a full broker."""
    waiting = [
        sets
        for sets in world.inventory.deleted.values()
        if sets.topic_id not in world.purged
        and not _is_being_undeleted(world, sets)
        and any(
            not world.full_brokers.isdisjoint(state.replicas)
            for slice_ in sets.slices
            for state in slice_.partitions
        )
    ]
    return min(waiting, key=lambda sets: (sets.deleted_at_ms, sets.topic_id), default=None)


def _record_purged(state: ClusterState, due: list[UUID], notices: tuple[Notice, ...]) -> Patch:
    """Return the write that adds the ids in `due` to the ClusterState, which keeps only the last `MAX_PURGED_IDS` ids."""
    before = [str(topic_id) for topic_id in state.purged_topic_ids]
    after = [*before, *map(str, due)][-MAX_PURGED_IDS:]
    path = "/spec/purgedTopicIds"
    return Patch(
        CLUSTER_STATE,
        state.name,
        state.uid,
        ((path, before),),
        ({"op": "replace", "path": path, "value": after},),
        priority=Priority.RECORD_PURGE,
        notices=notices,
    )
