"""Compares the partitions that topics had with those in the store (docs/design/cluster.md#lost-objects). Pure.

If one of a topic's slices is deleted by mistake, the topic looks as if it were new or smaller. This module keeps the
controller from acting on that appearance.

A *lost partition* belongs to a slice that has disappeared although its topic was not deleted. Three witnesses can know
that:

    witness                 knows                               lacks
    the brokers' reports    every topic, across restarts        the last seconds
    the controller's view   every topic, at once                losses from before the controller's start
    the recorded status     Topic objects and internal topics   topics without a Topic

A lost partition is never created again, because it would start empty while the brokers have its records. An administrator
either lets the brokers write their copies of the slices back, or *abandons* a topic, which frees its name. Each choice
has an incident as its id. The administrator chooses by putting that id into the Cluster's annotation
`strandline.io/accept`.

All three witnesses miss an internal topic that is lost just after its creation and just before a controller starts. A
controller therefore creates an internal topic only after every live broker has renewed its Lease. Further rules are:

- A report names about 250 slices, and counts the partitions of the others. While it omits any, no topic is created or
  adopted.
- These are no losses: a hidden or purged topic, a slice that a restore from the bucket has not started, and a topic that
  a chosen history lacks. A view that may have missed purges, because the list of purged ids has overflowed, forgets its
  lost slices.
- Only a topic without any slice can be abandoned. Unlike a purge, that deletes no records, because the deletion of a
  namespace removes PartitionSets and Topics in any order.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple
from uuid import UUID

from strandline_cluster.lifecycle.recovery import is_accepted
from strandline_cluster.model import ANNOTATION_ACCEPT, CLUSTER, CLUSTER_STATE, TOPIC_FINALIZER, Topic
from strandline_cluster.model.lost_slices import (
    ANNOTATION_ABANDONED_TOPICS,
    MAX_ABANDONED_TOPICS,
    LossReport,
    LostSlice,
    format_abandoned,
)
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import first_names, name_brokers, plural
from strandline_cluster.stores.patches import patch_annotation
from strandline_operator.controller.actions import Action, Notice, Patch
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.topics.ownership import heir_of
from strandline_operator.controller.topics.undelete import parse_topic_id
from strandline_operator.controller.world import TopicSets, World

INTERNAL_STATUS_KEY: Final = "internalTopics"
"""The field of the Cluster's status that records the partition counts of the internal topics."""
_MAX_NAMED: Final = 20


@dataclass(frozen=True, slots=True)
class Loss:
    """The lost partitions of one topic."""

    topic_name: str
    # None if only the status of an internal topic shows the loss.
    topic_id: UUID | None
    # The number of lost partitions.
    missing: int
    # The slices that remain, if any.
    stored: TopicSets | None
    # Whether the Cluster reports the loss. A tenant may be able to write its Topic's status, which then proves nothing.
    is_confirmed: bool

    @property
    def partition_count(self) -> int:
        """The number of partitions that the topic had."""
        return self.missing + _partition_count(self.stored)

    @property
    def can_be_abandoned(self) -> bool:
        """Whether the whole topic is lost, and the cluster can do without it."""
        return self.stored is None and self.topic_name not in INTERNAL_TOPICS


class _RecordedTopic(NamedTuple):
    """What a status records about a topic. The defaults mean that it records nothing."""

    topic_id: UUID | None = None
    """None for an internal topic, of which the status records only the number of partitions."""
    partition_count: int = 0


# -- finding losses --


def find_loss(world: World, name: str) -> Loss | None:
    """Return the lost partitions of the topic with this name, or None if it has lost none.

    This combines the three witnesses in the module's table: `reported` comes from the brokers, `vanished` from the
    controller's view, and `recorded` from a status.
    """
    stored, topic = world.live_sets(name), world.owner(name)
    reported = _missing_slices(world, world.reported_slices.get(name, ()), stored)
    vanished = _missing_slices(world, world.vanished_by_name.get(name, ()), stored)
    recorded = _recorded_topic(world, name, stored)
    missing_by_status = recorded.partition_count - _partition_count(stored)

    witnessed = [*reported, *vanished]
    if not witnessed:
        if missing_by_status <= 0:
            return None
        # The status is the only evidence, and a tenant may be able to write the status of its own Topic.
        is_confirmed = topic is None or not topic.is_foreign
        return Loss(name, recorded.topic_id, missing_by_status, stored, is_confirmed)

    # Witnesses list their losses oldest first. If several topics of this name are lost, the newest is reported first.
    topic_id = witnessed[-1].topic_id
    missing = _count_partitions(witnessed, topic_id)
    if recorded.topic_id is None or recorded.topic_id == topic_id:
        missing = max(missing, missing_by_status)
    if missing <= 0:
        return None
    # After a restore of the store, the controller sees slices vanish before the brokers announce the older store. For a
    # topic without a Topic, it therefore waits for a broker's report.
    is_confirmed = bool(reported) or topic is not None
    return Loss(name, topic_id, missing, stored, is_confirmed)


def _partition_count(stored: TopicSets | None) -> int:
    return stored.partition_count if stored is not None else 0


def _missing_slices(world: World, slices: Iterable[LostSlice], stored: TopicSets | None) -> list[LostSlice]:
    """Return the slices that the store still lacks, of a topic that was neither deleted nor replaced."""
    stored_indexes = {slice_.slice_index for slice_ in stored.slices} if stored is not None else set()
    missing = []
    for lost in slices:
        is_replaced = stored is not None and stored.topic_id != lost.topic_id
        if is_replaced or lost.slice_index in stored_indexes:
            continue
        if not _has_ended(world, lost.topic_id):
            missing.append(lost)
    return missing


def _count_partitions(slices: Iterable[LostSlice], topic_id: UUID) -> int:
    """Count the partitions of a topic in these lost slices.

    Several witnesses may list the same slice, and some may have seen it before the topic grew. Each slice therefore
    counts once, with its largest size.
    """
    sizes: dict[int, int] = {}
    for lost in slices:
        if lost.topic_id == topic_id:
            sizes[lost.slice_index] = max(lost.partition_count, sizes.get(lost.slice_index, 0))
    return sum(sizes.values())


def _recorded_topic(world: World, name: str, stored: TopicSets | None) -> _RecordedTopic:
    """Return what a status records for the current topic of this name."""
    if name in INTERNAL_TOPICS:
        status = world.cluster.status if world.cluster is not None else {}
        partition_counts = status.get(INTERNAL_STATUS_KEY) or {}
        return _RecordedTopic(partition_count=int(partition_counts.get(name, 0)))
    topic = world.owner(name)
    if topic is None:
        return _RecordedTopic()
    if stored is None and not world.leases:
        # A cluster in which no broker has registered is new, and the status describes its predecessor.
        return _RecordedTopic()
    topic_id = _recorded_id(topic)
    if stored is None and _has_ended(world, topic_id):
        return _RecordedTopic()
    if stored is not None and topic_id not in (None, stored.topic_id):
        return _RecordedTopic()  # The status describes an earlier topic of this name.
    return _RecordedTopic(topic_id, int(topic.status.get("partitions") or 0))


def _recorded_id(topic: Topic) -> UUID | None:
    return parse_topic_id(topic.status.get("topicId") or "")


def _has_ended(world: World, topic_id: UUID | None) -> bool:
    """Return whether a topic was deleted or given up, so that its absence is no loss."""
    is_abandoned = topic_id in world.abandoned and topic_id not in world.inventory.by_id
    return topic_id in world.purged or topic_id in world.inventory.deleted or is_abandoned


def omitted_partitions(world: World) -> int:
    """Return the number of lost partitions that the report of a running broker has no room to name."""
    reports = (report for broker_id, report in world.loss_reports.items() if broker_id in world.alive)
    return max((report.omitted_partitions for report in reports if _is_current(world, report)), default=0)


def _is_current(world: World, report: LossReport) -> bool:
    """Return whether the store still lacks a slice of a broker's report. A report may be a few seconds out of date."""
    return any(_missing_slices(world, [lost], world.live_sets(lost.topic_name)) for lost in report.slices)


def offline_count(world: World, loss: Loss) -> int:
    """Return how many partitions a loss makes unavailable.

    Brokers do not serve the slices after a missing one. The partitions of those slices are therefore added to the lost
    partitions if they have a live leader, which would otherwise make them look available.
    """
    if loss.stored is None:
        return loss.missing
    count = loss.missing
    for position, slice_ in enumerate(loss.stored.slices):
        is_after_gap = slice_.slice_index != position
        if is_after_gap:
            count += sum(state.leader in world.live_by_id for state in slice_.partitions)
    return count


# -- Topics --


def topic_problem(world: World, topic: Topic) -> Problem | None:
    """Return why a Topic may neither create, adopt nor change its topic, or None."""
    name = topic.topic_name
    loss = find_loss(world, name)
    if loss is not None:
        message = (
            f"{loss.missing} of {loss.partition_count} partitions are no longer in the store, but the topic was not "
            "deleted; brokers keep their records. The Cluster's condition PartitionsLost says how to bring them back"
        )
        if TOPIC_FINALIZER in topic.meta.finalizers and _recorded_id(topic) == loss.topic_id:
            message += (
                ". To give the records up, set deletionPolicy Delete, delete this Topic and apply it again, which "
                "creates an empty topic"
            )
        return Problem(Reason.PARTITIONS_LOST, message)
    has_topic = world.live_sets(name) is not None
    if not has_topic and _recorded_id(topic) in world.abandoned:
        message = (
            f"the lost topic {name} was given up; delete this Topic, and apply it again for an empty topic"
        )
        return Problem(Reason.PARTITIONS_LOST, message)
    is_managing = has_topic and TOPIC_FINALIZER in topic.meta.finalizers
    if not is_managing and omitted_partitions(world):
        message = (
            "the Cluster has lost more PartitionSets than its brokers can list, and this topic may be among them; see "
            "the Cluster's condition PartitionsLost"
        )
        return Problem(Reason.PARTITIONS_LOST, message, Effect.WAITING)
    return None


def is_deleted_by(world: World, topic: Topic, loss: Loss | None) -> bool:
    """Return whether the deletion of a Topic gives up the lost topic that it has managed.

    The topic is not purged, because the deletion of a namespace removes PartitionSets and Topics in any order.
    """
    if loss is None or not loss.can_be_abandoned or loss.topic_id is None or world.state is None:
        return False
    return (
        topic.deleting
        and topic.deletion_policy == "Delete"
        and TOPIC_FINALIZER in topic.meta.finalizers
        and _recorded_id(topic) == loss.topic_id
        and heir_of(world, topic) is None
    )


# -- the administrator's decisions --


def _digest(*parts: object) -> str:
    return hashlib.sha256(" ".join(map(str, parts)).encode()).hexdigest()[:7]


def write_back_incident(world: World) -> str:
    """Return the id with which an administrator lets the brokers write lost slices back.

    Each recovery changes the id, so an annotation that stays on the Cluster does not approve a later write-back.
    """
    state_uid = world.state.uid if world.state is not None else ""
    return "write-back-" + _digest(state_uid, world.recovery.era)


def _abandonment_incident(losses: Iterable[Loss]) -> str:
    """Return the id with which an administrator gives up exactly these topics.

    If another topic is lost, the id changes, so an earlier approval cannot give up that topic too.
    """
    return "give-up-" + _digest(*sorted(str(loss.topic_id) for loss in losses))


def _abandonable(losses: Iterable[Loss]) -> list[Loss]:
    return [loss for loss in losses if loss.is_confirmed and loss.can_be_abandoned and loss.topic_id]


def _has_copies(world: World) -> bool:
    """Return whether brokers have copies for a write-back."""
    reports = world.loss_reports.values()
    return any(_is_current(world, report) for report in reports)


def expected_writers(world: World) -> set[int]:
    """Return the brokers that may have the newest copy of a lost slice."""
    leaving = world.state.leaving if world.state is not None else {}
    removed = {broker_id for broker_id, entry in leaving.items() if entry.removing}
    broker_count = world.cluster.replicas if world.cluster is not None else 0
    return (world.leases.keys() - removed) | set(range(broker_count))


def _absent_brokers(world: World) -> list[int]:
    return sorted(expected_writers(world) - world.alive)


def is_write_back_due(world: World) -> bool:
    """Return whether an administrator has accepted a write-back, and it can begin now.

    A write-back stops failovers until all brokers have taken part, so it does not begin while a broker is absent.
    """
    return (
        bool(world.loss_reports)
        and is_accepted(world.cluster, write_back_incident(world))
        and not _absent_brokers(world)
        and _has_copies(world)
    )


def record_abandoned(world: World, losses: Collection[Loss]) -> list[Action]:
    """Return the write that updates the list of abandoned topics, if it is outdated.

    The list gains the lost topics that were given up or replaced, and loses those that are in the store again.
    """
    state = world.state
    if state is None:
        return []
    given_up = _given_up(world, losses)
    topic_ids = [topic_id for topic_id in state.abandoned_topic_ids if topic_id not in world.inventory.by_id]
    topic_ids += sorted(loss.topic_id for loss in given_up if loss.topic_id is not None)
    topic_ids += sorted(_replaced_ids(world))
    unique_ids = tuple(dict.fromkeys(topic_ids))
    wanted = unique_ids[-MAX_ABANDONED_TOPICS:]
    if wanted == state.abandoned_topic_ids:
        return []
    tests, operations = patch_annotation(
        ANNOTATION_ABANDONED_TOPICS,
        state.abandoned_topics,
        format_abandoned(wanted),
        has_annotations=state.has_annotations,
    )
    names = first_names(sorted(loss.topic_name for loss in given_up))
    message = f"lost topics were given up, and their names are free: {names}"
    notices = (Notice(CLUSTER, world.cluster_name, "Abandoned", message, warning=True),) if given_up else ()
    return [Patch(CLUSTER_STATE, state.name, state.uid, tuple(tests), tuple(operations), notices=notices)]


def _given_up(world: World, losses: Collection[Loss]) -> list[Loss]:
    """Return the losses that an administrator has accepted on the Cluster, or else those whose Topics were deleted."""
    abandonable = _abandonable(losses)
    if abandonable and is_accepted(world.cluster, _abandonment_incident(abandonable)):
        return abandonable
    deleted = []
    for loss in losses:
        topic = world.owner(loss.topic_name)
        if topic is not None and is_deleted_by(world, topic, loss):
            deleted.append(loss)
    return deleted


def _replaced_ids(world: World) -> set[UUID]:
    """Return the lost topics whose names now belong to other topics. Earlier versions allowed that."""
    replaced = set()
    for name, slices in world.reported_slices.items():
        if world.live_sets(name) is None:
            continue
        for lost in slices:
            if lost.topic_id not in world.inventory.by_id and not _has_ended(world, lost.topic_id):
                replaced.add(lost.topic_id)
    return replaced


# -- the Cluster's status --


def cluster_problems(world: World, losses: Mapping[str, Loss]) -> list[Problem]:
    """Return the problem that names the lost topics, and the ways out."""
    confirmed = [losses[name] for name in sorted(losses) if losses[name].is_confirmed]
    if not confirmed:
        return []
    missing = sum(loss.missing for loss in confirmed) + _unnamed_partitions(world, confirmed)
    names = first_names([loss.topic_name for loss in confirmed], _MAX_NAMED)
    subject = f"{plural(missing, 'partition')} of {names} {'is' if missing == 1 else 'are'}"
    sentences = [
        f"{subject} no longer in the store, although no topic was deleted; brokers keep their records",
        _write_back_advice(world),
    ]
    if world.state is not None and world.state.leaving:
        sentences.append("No broker is removed until then")
    abandonable = _abandonable(confirmed)
    if abandonable:
        names = first_names([loss.topic_name for loss in abandonable], _MAX_NAMED)
        sentences.append(
            f"To give up the records of {names} instead, annotate the Cluster with "
            f"{ANNOTATION_ACCEPT}={_abandonment_incident(abandonable)}"
        )
    return [Problem(Reason.PARTITIONS_LOST, ". ".join(sentences))]


def _write_back_advice(world: World) -> str:
    if not _has_copies(world):
        return "Wait a few seconds for the brokers to offer their copies. If none does, restore the objects from a backup"
    incident = write_back_incident(world)
    advice = f"To let the brokers write their copies back, annotate the Cluster with {ANNOTATION_ACCEPT}={incident}"
    absent = _absent_brokers(world)
    if absent:
        advice += f". The write-back waits for {name_brokers(absent)}"
    return advice


def _unnamed_partitions(world: World, losses: Iterable[Loss]) -> int:
    """Return the number of lost partitions whose topics no witness names."""
    # The partitions that a broker's report omits may be those that the other witnesses name.
    named_by_others = sum(loss.missing for loss in losses if loss.topic_name not in world.reported_slices)
    return max(0, omitted_partitions(world) - named_by_others)


def add_to_totals(world: World, losses: Iterable[Loss], status: dict[str, Any]) -> None:
    """Count lost partitions in a Cluster's status. Internal topics count as offline, but not in the totals."""
    confirmed = [loss for loss in losses if loss.is_confirmed]
    unnamed = _unnamed_partitions(world, confirmed)
    status["offline"] += unnamed + sum(offline_count(world, loss) for loss in confirmed)
    status["partitions"] += unnamed
    for loss in confirmed:
        if loss.topic_name not in INTERNAL_TOPICS:
            status["partitions"] += loss.missing
            if loss.stored is None:
                status["topics"] += 1
