"""Passes a Kafka topic from one Topic object to another without touching its records (docs/design/control-loop.md).

A Topic object is either *declared*, which means that a manifest defines it, or it was created for a Kafka client's
request and has a label that says so. Several objects can name the same topic, but only one of them owns it. This module
does no I/O, and returns the writes for three cases:

- *Takeover.* A declared Topic precedes one that a Kafka client created (`Topic.precedence`). It adopts the topic, and the
  client's object is removed.
- *Move into Git.* If a manifest is applied to the client's object itself, the object loses the clients' label.
- *Rename.* A deleted Topic with `deletionPolicy: Delete` leaves its topic to an *heir*: a declared Topic of the same topic
  name in the same namespace. A GitOps tool may delete the old object before it creates the new one, so a Topic that such
  a tool tracks waits for an heir. The wait starts at the `deletionTimestamp`, so it survives a restart of the operator.

After the wait, a consistent list confirms that there is no heir, because a watch may lag. Brokers annotate a Topic for
DeleteTopics, which neither waits nor has an heir.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from strandline_cluster.model import LABEL_CREATED_BY, TOPIC, TOPIC_FINALIZER, Topic
from strandline_cluster.model.declaration import (
    ANNOTATION_ADOPTED_CONFIG,
    ANNOTATION_LABEL_REMOVED,
    is_tracked,
    is_tracked_by_argo_cd,
)
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.validation.quantity import format_time, parse_time_ms
from strandline_operator.controller.actions import Action, Delete, Notice, Patch, permit_during_hold
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.world import World

HEIR_WAIT_MS: Final = 30_000
"""How long a deleted Topic that a GitOps tool tracks waits for an heir before its topic is deleted."""


def remove_taken_over(world: World, topic: Topic, owner: Topic) -> Iterator[Action]:
    """Remove the Topic of a Kafka client, once the declared Topic `owner` has adopted its topic.

    The removal takes two calls. The first yields the removal of the finalizer, and a later one yields the deletion.
    """
    is_taken_over = topic.is_from_client and owner.is_declared and not owner.is_foreign
    has_adopted = TOPIC_FINALIZER in owner.meta.finalizers and not owner.deleting
    if not (is_taken_over and has_adopted) or world.live_sets(topic.topic_name) is None:
        return
    unchanged = (("/metadata/resourceVersion", topic.resource_version),)
    if TOPIC_FINALIZER in topic.meta.finalizers:
        # Without the finalizer, the object's deletionPolicy cannot apply even if `owner` vanishes now.
        remaining = [name for name in topic.meta.finalizers if name != TOPIC_FINALIZER]
        operation = {"op": "replace", "path": "/metadata/finalizers", "value": remaining}
        yield Patch(TOPIC, topic.name, topic.uid, unchanged, (operation,))
        return
    message = f"took over the topic {topic.topic_name}, which a Kafka client created; its Topic {topic.name} is removed"
    notice = Notice(TOPIC, owner.name, "TakenOver", message)
    # The Topic has no finalizer any more, so its deletion affects no records.
    yield permit_during_hold(Delete(TOPIC, topic.name, topic.uid, unchanged, notices=(notice,)))


def remove_client_label(topic: Topic) -> Iterator[Action]:
    """Remove the label that the Topic's manifest lacks, and record the settings that only the client has asked for."""
    if topic.manifest is None or not topic.has_outdated_label:
        return
    annotations = topic.meta.annotations | {ANNOTATION_LABEL_REMOVED: "true"}
    undeclared = topic.config.keys() - topic.manifest.config_keys
    if undeclared:
        annotations[ANNOTATION_ADOPTED_CONFIG] = ",".join(sorted(undeclared))
    message = (
        f"a manifest now declares the topic {topic.topic_name}, so the label {LABEL_CREATED_BY} is removed; with "
        "kafkaAdmin CreatedByKafka, clients can change the topic only if the manifest has that label"
    )
    yield Patch(
        TOPIC,
        topic.name,
        topic.uid,
        (("/metadata/resourceVersion", topic.resource_version),),
        (
            {"op": "remove", "path": pointer("metadata", "labels", LABEL_CREATED_BY)},
            {"op": "add", "path": "/metadata/annotations", "value": annotations},
        ),
        notices=(Notice(TOPIC, topic.name, "Declared", message),),
    )


def find_heir(topic: Topic, candidates: Iterable[Topic]) -> Topic | None:
    """Return the candidate that inherits the topic of a deleted Topic. DeleteTopics leaves nothing to inherit."""
    if topic.is_deleted_by_client:
        return None
    for other in candidates:
        is_same_topic = (other.cluster, other.topic_name) == (topic.cluster, topic.topic_name)
        is_same_namespace = other.foreign_namespace == topic.foreign_namespace
        if is_same_topic and is_same_namespace and other.is_declared and not other.deleting:
            return other
    return None


def heir_of(world: World, topic: Topic) -> Topic | None:
    """Return the known heir of a deleted Topic."""
    return find_heir(topic, world.inventory.topics_named.get(topic.topic_name, ()))


def owner_or_heir(world: World, topic_name: str) -> Topic | None:
    """Return the Topic that manages a topic, or its heir if that Topic is being deleted.

    This Topic decides which tenants may read the topic, so that they keep their access during a rename.
    """
    owner = world.owner(topic_name)
    if owner is None or not owner.deleting:
        return owner
    return heir_of(world, owner) or owner


def heir_deadline_ms(topic: Topic) -> int | None:
    """Return the wall-clock time until which a deleted Topic waits for an heir, or None if it does not wait."""
    deleted_at = topic.meta.deletion_timestamp
    if deleted_at is None or topic.is_deleted_by_client or not is_tracked(topic.meta):
        return None
    return parse_time_ms(deleted_at) + HEIR_WAIT_MS


def waiting_for_heir(topic: Topic, deadline_ms: int) -> Problem:
    """Return the status of a deleted Topic that waits for an heir."""
    message = (
        f"the topic {topic.topic_name} is deleted after {format_time(deadline_ms)}, unless another Topic in this "
        "namespace declares it by then, as in a rename"
    )
    return Problem(Reason.DELETING, message)


def pending_rename(topic: Topic, owner: Topic) -> Problem | None:
    """Return a mere warning if `topic` looks like the new name of `owner`, or None if the two really conflict.

    A second Topic for the same topic is normally not ready. With `PruneLast=true`, however, Argo CD deletes the old
    Topic only once the new one is healthy, so a rename would never finish. The new Topic therefore stays ready if Argo
    CD tracks both objects, the old one is ready, and the new one changes no setting.
    """
    is_tracked_pair = is_tracked_by_argo_cd(topic.meta) and is_tracked_by_argo_cd(owner.meta)
    if not is_tracked_pair or find_heir(owner, [topic]) is None:
        return None
    if not _is_ready(owner) or not _changes_nothing(topic, owner):
        return None
    message = (
        f"the topic {topic.topic_name} belongs to the older Topic {owner.name}, which has the same settings; this Topic "
        "takes over when that one is deleted"
    )
    return Problem(Reason.RESOURCE_CONFLICT, message, Effect.WARNING)


def _is_ready(topic: Topic) -> bool:
    conditions = topic.status.get("conditions") or ()
    return any((entry.get("type"), entry.get("status")) == ("Ready", "True") for entry in conditions)


def _changes_nothing(topic: Topic, owner: Topic) -> bool:
    """Return whether `owner` has every value that `topic` declares. An adoption keeps the others."""
    return (
        topic.partitions in (1, owner.partitions)  # 1 is the schema's default for an omitted field.
        and (not topic.declares_replicas or topic.replicas == owner.replicas)
        and topic.config.items() <= owner.config.items()
        and topic.shared_with == owner.shared_with
    )
