"""Compares Topics with the recovered PartitionSets during a hold (see `hold`). Pure.

After the store was restored from a backup, the brokers have written their newer PartitionSets back, but the Topics may
still be old. Applying an old Topic could shorten a retention or delete a topic. The controller prevents that during the
hold.

A Topic that differs from its PartitionSets is not applied, and reports its differences until its manifest is corrected.

A Topic that a Kafka client created has no manifest. The controller therefore *rewrites* its spec from its PartitionSets,
once for each incident. The Topic is current from then on, so the client's later changes apply.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from strandline_cluster.access import tenancy
from strandline_cluster.model import GROUP, TOPIC, TOPIC_FINALIZER, Topic
from strandline_cluster.settings.config_losses import config_losses
from strandline_operator.controller.actions import Action, Delete, Patch, permit_during_hold
from strandline_operator.controller.rollback.hold import describe_change, held_problem
from strandline_operator.controller.rollback.hold_guard import changes_topic_config, deletes_topic
from strandline_operator.controller.rollback.lost_topics import find_loss
from strandline_operator.controller.topics.adoption import current_replicas
from strandline_operator.controller.topics.lifecycle import (
    Outcome,
    desired_config,
    prepare,
    was_deleted,
)
from strandline_operator.controller.topics.ownership import heir_of, owner_or_heir
from strandline_operator.controller.topics.undelete import undelete_target
from strandline_operator.controller.world import ANNOTATION_UNDELETE, TopicSets, World

ANNOTATION_REWRITTEN: Final = f"{GROUP}/rewritten"
"""The incident after which a Topic was last rewritten."""


def decide_held(world: World, topic: Topic) -> Outcome | None:
    """Return the decision about a Topic that the hold affects, or None if the usual rules apply."""
    if not world.recovery.is_held or world.cluster is None or world.owner(topic.topic_name) is not topic:
        return None
    sets = world.live_sets(topic.topic_name)
    if needs_rewrite(world, topic):
        return Outcome([_rewrite_action(world, topic, sets)])
    if not topic.deleting and find_loss(world, topic.topic_name) is not None:
        return None  # The usual rules neither adopt nor change a topic that has lost partitions.
    changes = _changes(world, topic, sets)
    if not changes:
        return None
    outcome = Outcome(problems=[held_problem(changes)])
    if sets is not None and not topic.deleting:
        # An adoption changes only the Topic, and may resolve the differences.
        adoption = prepare(world, topic, sets)
        if adoption is not None:
            outcome.actions.append(adoption)
    return outcome


def permit_if_current(world: World, topic: Topic, action: Action) -> Action:
    """Return the action, marked as permitted during the hold if the backup cannot be its cause.

    Without the mark, the writer rejects an action that deletes a topic or changes its config (see `hold_guard`).
    """
    if not world.recovery.is_held or not isinstance(action, Patch):
        return action
    if deletes_topic(action) and _is_rewritten(world, topic):
        # The Topic was not being deleted when it was rewritten, so its deletion was requested during the hold.
        return permit_during_hold(action)
    if changes_topic_config(action) and not _changes(world, topic, world.live_sets(topic.topic_name)):
        # Either the Topic was rewritten, or it agrees with the first slice and the other slices are catching up.
        return permit_during_hold(action)
    return action


def differences(world: World, name: str) -> list[str]:
    """Return what the end of the hold would do to the topic of this name."""
    topic, sets = world.owner(name), world.live_sets(name)
    changes = _changes(world, topic, sets) if topic is not None else []
    owner = sets.head.owner if sets is not None else None
    if owner is not None:
        manager = owner_or_heir(world, name)
        declared = tenancy.next_owner(world.tenancy, name, owner, manager, world.listed_tenants)
        readers = declared.shared_with if declared is not None else ()
        if readers != owner.shared_with:
            changes.append(describe_change("spec.sharedWith", owner.shared_with, readers))
    label = _qualified_name(topic) if topic is not None else name
    return [f"Topic {label}: {change}" for change in changes]


def _qualified_name(topic: Topic) -> str:
    """Return a Topic's name, with its namespace if it belongs to a tenant."""
    return f"{topic.foreign_namespace}/{topic.name}" if topic.foreign_namespace else topic.name


def needs_rewrite(world: World, topic: Topic) -> bool:
    """Return whether a Topic of a Kafka client may still have its spec from the backup."""
    if not _is_from_client(topic) or topic.deleting or _is_rewritten(world, topic):
        return False
    hold = world.recovery.hold
    if hold is None or not hold.is_recreated:
        return True
    # Recreated objects have no status. If its topic is deleted, such a Topic looks like a client's request for a new
    # topic of the same name. It is therefore compared like any other Topic.
    is_deleted = world.live_sets(topic.topic_name) is None and bool(world.deleted_sets(topic.topic_name))
    return not is_deleted


def _is_from_client(topic: Topic) -> bool:
    return topic.created_by_kafka_admin and not topic.is_foreign


def _is_rewritten(world: World, topic: Topic) -> bool:
    return (
        _is_from_client(topic) and topic.meta.annotations.get(ANNOTATION_REWRITTEN) == world.recovery.incident
    )


def _changes(world: World, topic: Topic, sets: TopicSets | None) -> list[str]:
    """Describe what applying a Topic would change. `sets` is the topic that serves its name now, if any."""
    if _is_rewritten(world, topic):
        return []
    if topic.deleting:
        if sets is not None and _deletes_records(world, topic):
            return ["the topic is deleted with its records, unless you set deletionPolicy to Retain"]
        return []
    if sets is None:
        return _changes_to_deleted_topic(world, topic)
    if sets.head.slice_index != 0:
        return []  # The topic is still being created.
    return list(_spec_changes(world, topic, sets))


def _deletes_records(world: World, topic: Topic) -> bool:
    """Return whether the deletion of a Topic also deletes its topic."""
    return (
        topic.deletion_policy == "Delete"
        and TOPIC_FINALIZER in topic.meta.finalizers
        and heir_of(world, topic) is None
    )


def _changes_to_deleted_topic(world: World, topic: Topic) -> list[str]:
    """Describe how a Topic whose name is not served would undo a deletion. A Topic for a new name has no changes."""
    if undelete_target(world, topic) is not None:
        return ["it brings a deleted topic back"]
    if world.deleted_sets(topic.topic_name):
        return [
            f"the topic was deleted, and its records return only with the annotation {ANNOTATION_UNDELETE}"
        ]
    if was_deleted(world, topic):
        return ["it declares a topic that was deleted"]
    return []


def _spec_changes(world: World, topic: Topic, sets: TopicSets) -> Iterator[str]:
    """Yield the changes of the partition count, the replication factor and the config."""
    replicas = current_replicas(sets)
    current = sets.head.config
    if not topic.declares_replicas:
        topic = replace(topic, replicas=replicas)
    if topic.partitions != sets.partition_count:
        yield describe_change("spec.partitions", sets.partition_count, topic.partitions)
    if topic.replicas != replicas:
        yield describe_change("spec.replicas", replicas, topic.replicas)
    declared = desired_config(world, topic, sets, problems=[])
    if declared is None:
        return  # An invalid configuration is never applied.
    losses = list(config_losses(current, declared))
    yield from losses
    for name in sorted(current.keys() | declared.keys()):
        is_described = any(loss.startswith(f"{name} ") for loss in losses)
        if current.get(name) != declared.get(name) and not is_described:
            yield describe_change(name, current.get(name), declared.get(name))


def _rewrite_action(world: World, topic: Topic, sets: TopicSets | None) -> Action:
    """Return the write that copies the recovered values into a Topic, or that removes the Topic of a deleted topic."""
    unchanged = (("/metadata/resourceVersion", topic.resource_version),)
    if sets is None and was_deleted(world, topic):
        # The topic is already deleted. Only the backup has brought its Topic back.
        return permit_during_hold(Delete(TOPIC, topic.name, topic.uid, unchanged))
    values: dict[str, Any] = {
        "/metadata/annotations": topic.meta.annotations | {ANNOTATION_REWRITTEN: world.recovery.incident}
    }
    if sets is not None:
        values["/spec/partitions"] = max(topic.partitions, sets.partition_count)
        # A value that the topic only inherits from the Cluster stays out of the spec.
        config = {
            name: value
            for name, value in sets.head.config.items()
            if name in topic.config or value != world.topic_defaults.get(name)
        }
        values["/spec/config"] = config
        if topic.declares_replicas or sets.head.default_factor is None:
            values["/spec/replicas"] = current_replicas(sets)
    operations = tuple({"op": "add", "path": path, "value": value} for path, value in values.items())
    return Patch(TOPIC, topic.name, topic.uid, unchanged, operations)
