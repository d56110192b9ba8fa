"""Interprets the annotation `strandline.io/undelete`, with which a Topic asks for a deleted topic back.

A deleted topic is hidden from clients, but keeps its records until its grace period ends. This module does no I/O. It
finds the requested topic and explains why a request cannot be fulfilled, and `lifecycle` performs the undelete. In this
module, `served` is the topic that clients currently see under the requested name.

"true" means the last deleted topic of that name, and a topic id means that topic. The annotation usually stays in the
manifest afterwards.

A GitOps tool or a producer often creates a new topic of the same name before anybody notices the deletion. If the new
topic has never had a record, the undelete *replaces* it: the new topic is deleted, and the usual undelete follows.
Otherwise the Topic stalls, because a person must choose between the two. A record may arrive between the check and the
deletion, so the replaced topic can itself be undeleted for a day.

The replacement also waits while groups have members on the new topic, because these would keep their positions in it.
"""

import base64
from collections.abc import Iterator
from typing import Final
from uuid import UUID

from strandline_cluster.model import GROUP, TOPIC, Topic, derive_topic_id
from strandline_cluster.model.declaration import is_tracked
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.stores.patches import patch_annotation
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.actions import Action, Notice, Patch
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.topics.slices import hide_slice
from strandline_operator.controller.world import ANNOTATION_UNDELETE, TopicSets, World, is_paused
from strandline_protocol.errors import quoted

ANNOTATION_REPLACES: Final = f"{GROUP}/undelete-replaces"
"""The id of the new topic that a request of "true" is to replace. Once deleted, it would be the last deleted topic."""
MAX_CHECK_AGE_MS: Final = 3_000
"""An older report that a topic has no records is not acted on."""
_REPLACED_GRACE_PERIOD: Final = "24h"
# The values of `strandline.io/undelete` other than a topic id.
_YES: Final = frozenset({"", "true", "yes", "y", "on", "1"})
_NO: Final = frozenset({"false", "no", "n", "off", "0"})
# The number of deleted topics that a message lists.
_LISTED_MAX: Final = 10
# Kafka's tools write ids in base64.
_KAFKA_ID_LENGTH: Final = 22


def undelete_target(world: World, topic: Topic) -> TopicSets | None:
    """Return the deleted topic that a Topic requests, if it exists."""
    request = _undelete_request(topic)
    if request is None:
        return None
    deleted = _deleted_for(world, topic)
    if request in _YES:
        return next((sets for sets in deleted if not _is_marked(topic, sets)), None)
    wanted = parse_topic_id(request)
    return next((sets for sets in deleted if sets.topic_id == wanted), None)


def _deleted_for(world: World, topic: Topic) -> tuple[TopicSets, ...]:
    """Return the deleted topics that a Topic may undelete, the most recently deleted first."""
    deleted = world.deleted_sets(topic.topic_name)
    if not topic.is_foreign:
        return deleted
    tenant = world.tenancy.tenants.get(topic.meta.namespace)
    return tuple(sets for sets in deleted if tenant is not None and tenant.may_own(sets.head.owner))


def _blocks_undelete(world: World, topic: Topic, served: TopicSets) -> bool:
    """Return whether the topic `served` has the name of a deleted topic that a Topic requests."""
    if undelete_target(world, topic) is None:
        return False
    if _undelete_request(topic) not in _YES or _is_marked(topic, served):
        return True
    # "true" is fulfilled if the Topic has undeleted or inherited its topic, but not if it took a client's topic over.
    return _has_created(topic, served) or _takes_over_new_topic(world, topic, served)


def _takes_over_new_topic(world: World, topic: Topic, served: TopicSets) -> bool:
    """Return whether another Topic, which belongs to a Kafka client, has created the topic `served`."""
    # `strandline apply` asks about a Topic that is not stored yet, so the name may have none.
    others = (other for other in world.inventory.topics_named.get(topic.topic_name, ()) if other is not topic)
    return any(other.is_from_client and _has_created(other, served) for other in others)


def _has_created(topic: Topic, sets: TopicSets) -> bool:
    """Return whether this Topic object created the topic. The id of a new topic is derived from its creator's UID."""
    return sets.topic_id == derive_topic_id(topic.uid, topic.topic_name)


def _is_marked(topic: Topic, sets: TopicSets) -> bool:
    """Return whether the Topic records `sets` as the new topic that its undelete is to replace."""
    return topic.meta.annotations.get(ANNOTATION_REPLACES) == str(sets.topic_id)


def topics_to_replace(world: World) -> Iterator[TopicSets]:
    """Yield the topics that an undelete would replace if they have never had a record."""
    deleted_names = {sets.topic_name for sets in world.inventory.deleted.values()}
    for name in sorted(deleted_names):
        served = world.live_sets(name)
        if served is None:
            continue
        topic = world.owner(name)
        if topic is None:
            continue
        if not topic.deleting and not is_paused(topic.meta) and _blocks_undelete(world, topic, served):
            yield served


def awaits_replacement(world: World, topic: Topic, served: TopicSets) -> bool:
    """Return whether the topic `served` blocks an undelete, and is not known to have had records."""
    check = world.record_checks.get(served.topic_id)
    return (check is None or not check.has_records) and _blocks_undelete(world, topic, served)


def mark_replacement(world: World, topic: Topic, served: TopicSets) -> Iterator[Action]:
    """Yield the write of `ANNOTATION_REPLACES`, if the Topic needs that annotation.

    A request of "true" means the last deleted topic. Once `served` has been deleted to free the name, `served` itself
    would be that topic. The annotation records its id first, so that `undelete_target` skips it.

    A Topic that takes over a client's new topic gets the annotation even without a request. Only the client's Topic
    shows that the topic is new, and the takeover removes that object.
    """
    if _is_marked(topic, served) or not _deleted_for(world, topic):
        return
    is_requested = _undelete_request(topic) in _YES and _blocks_undelete(world, topic, served)
    if is_requested or _takes_over_new_topic(world, topic, served):
        mark = patch_annotation(
            ANNOTATION_REPLACES, "", str(served.topic_id), has_annotations=bool(topic.meta.annotations)
        )
        unchanged = (("/metadata/resourceVersion", topic.resource_version),)
        yield Patch(TOPIC, topic.name, topic.uid, unchanged, tuple(mark.operations))


def _lacks_mark(topic: Topic, served: TopicSets) -> bool:
    return _undelete_request(topic) in _YES and not _is_marked(topic, served)


def delete_replaced(world: World, topic: Topic, served: TopicSets) -> Iterator[Action]:
    """Delete a topic that blocks an undelete, if its leaders have just reported that it is empty and unused."""
    check = world.record_checks.get(served.topic_id)
    if check is None or check.has_records or check.readers:
        return
    if world.now_ms - check.started_at_ms > MAX_CHECK_AGE_MS:
        return
    if world.recovery.is_held or _lacks_mark(topic, served) or not _blocks_undelete(world, topic, served):
        return
    message = (
        f"the new topic {topic.topic_name} ({served.topic_id}) has never had a record, and is deleted to make way for the "
        "undelete"
    )
    for slice_ in served.slices:
        if not slice_.deleting:
            notices = (Notice(TOPIC, topic.name, "Replaced", message),) if slice_ is served.head else ()
            yield hide_slice(slice_, world.now_ms, _REPLACED_GRACE_PERIOD, notices)


def undelete_problems(world: World, topic: Topic, served: TopicSets | None) -> list[Problem]:
    """Report why an undelete request is not fulfilled, and the alternatives. `served` is the topic with that name."""
    request = _undelete_request(topic)
    if request is None:
        return _predecessor_problems(world, topic, served) if served is not None else []
    if served is not None and _blocks_undelete(world, topic, served):
        return [_blocked_undelete(world, topic, served)]
    if request in _YES or (served is not None and parse_topic_id(request) == served.topic_id):
        return []  # The request is fulfilled, or there is no deleted topic and a new one is created.
    message = f'no deleted topic {topic.topic_name} has the id "{request}"; {describe_deleted(_deleted_for(world, topic))}'
    if served is not None:
        return [Problem(Reason.NOT_UNDELETED, f"{message}. The Topic keeps the topic {served.topic_id}")]
    message += f". Without {ANNOTATION_UNDELETE} a new, empty topic is created"
    return [Problem(Reason.NOT_UNDELETED, message, Effect.BLOCKED)]


def _blocked_undelete(world: World, topic: Topic, served: TopicSets) -> Problem:
    taken = f"the name belongs to the topic {served.topic_id}, created at {served.head.creation_timestamp}"
    offer = describe_deleted(_deleted_for(world, topic))
    check = world.record_checks.get(served.topic_id)
    if check is not None and check.readers:
        groups = _name_groups(world, topic, check.readers)
        message = (
            f"{taken}, which is replaced once these groups have no members on it: {groups}. "
            "Stop their consumers, which would otherwise repeat or skip records"
        )
        return Problem(Reason.UNDELETE_WAITS_FOR_CONSUMERS, message, Effect.NEEDS_ACTION)
    if check is None or not check.has_records:
        message = (
            f"{taken}, which is replaced once all its leaders report that it has never had a record; {offer}"
        )
        return Problem(Reason.NOT_UNDELETED, message, Effect.DEGRADED)
    message = (
        f'{taken}, which has had records; {offer}. To keep this topic, set {ANNOTATION_UNDELETE} to "false". To '
        "restore a deleted one, delete this topic (deletionPolicy Delete), then apply it with that id in the annotation. "
        "The records of this topic are then purged after its grace period, so copy the ones that you need first"
    )
    return Problem(Reason.NOT_UNDELETED, message, Effect.NEEDS_ACTION)


def _name_groups(world: World, topic: Topic, groups: tuple[str, ...]) -> str:
    """Return the names of groups for a Topic's status. A tenant does not learn the names of other owners' groups."""
    tenant = world.tenancy.tenants.get(topic.meta.namespace) if topic.is_foreign else None
    names = [quoted(group) for group in groups if tenant is None or group.startswith(tenant.prefix)]
    if len(names) < len(groups):
        names.append("groups of other owners")
    return first_names(names, _LISTED_MAX)


def _predecessor_problems(world: World, topic: Topic, served: TopicSets) -> list[Problem]:
    """Report that a Topic has a new topic, while an earlier topic of its name can still be undeleted."""
    deleted = _deleted_for(world, topic)
    is_new = _has_created(topic, served) or _is_marked(topic, served)
    if not deleted or ANNOTATION_UNDELETE in topic.meta.annotations or not is_new:
        return []
    message = (
        f"this is a new topic without the earlier records; {describe_deleted(deleted)}. The annotation "
        f'{ANNOTATION_UNDELETE}: "true" brings the first of these back, unless the new topic has had records'
    )
    # A GitOps tool recreates a deleted Topic unasked, so `Ready` mentions the loss.
    effect = Effect.WARNING if is_tracked(topic.meta) else Effect.NOTE
    return [Problem(Reason.PREDECESSOR_DELETED, message, effect)]


def _undelete_request(topic: Topic) -> str | None:
    """Return the normalized undelete annotation, or None if it requests nothing."""
    text = topic.meta.annotations.get(ANNOTATION_UNDELETE)
    if text is None:
        return None
    request = text.strip()
    if request.lower() in _NO:
        return None
    if request.lower() in _YES:
        return request.lower()
    return request  # A topic id in base64 is case-sensitive.


def parse_topic_id(text: str) -> UUID | None:
    """Parse a topic id as the status or Kafka's tools show it. Return None if it is invalid."""
    try:
        if len(text) == _KAFKA_ID_LENGTH:
            return UUID(bytes=base64.urlsafe_b64decode(f"{text}=="))
        return UUID(text)
    except ValueError:
        return None


def describe_deleted(deleted: tuple[TopicSets, ...]) -> str:
    """Return the ids of deleted topics of one name, with the times of their deletion and purge."""
    if not deleted:
        return "no deleted topic of this name is left"
    listed = [
        f"{sets.topic_id} (deleted {format_time(sets.deleted_at_ms)}, kept until {format_time(sets.purge_at_ms)})"
        for sets in deleted
    ]
    return f"deleted topics of this name: {first_names(listed, _LISTED_MAX)}"
