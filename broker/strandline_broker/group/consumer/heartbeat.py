"""Handles ConsumerGroupHeartbeat, the one request with which a member joins, stays in and leaves a group (KIP-848).

The coordinator computes a *target assignment* for the whole group, and uses the responses to move each member towards its
part. The *group epoch* increases with every change that calls for a new target. A member has its own epoch, which it
repeats in each request. Three values of that field have a special meaning:

| member epoch | meaning |
|---|---|
| 0 | The member joins, or joins again after an error. |
| -1 | The member leaves. |
| -2 | A static member, which has a configured instance id, restarts. It keeps its partitions for one session timeout. |

A request carries only the fields that have changed since the previous one. Unless the member leaves, there are three steps:

1. Store the member's subscription. Increase the group epoch if a subscription or a subscribed topic has changed.
2. Compute the target assignment if it is older than the group epoch (`modern.target`).
3. Move this member towards its target (`reconciliation`).

No step waits for another member, so a member whose target is unchanged never stops consuming.

Source: Kafka 4.2, `GroupMetadataManager.consumerGroupHeartbeat`, `GroupCoordinatorService`.
"""

import base64
import random

from strandline_broker.group.consumer import membership, migration, patterns
from strandline_broker.group.consumer.group import STATIC_LEAVE_EPOCH, ConsumerGroup
from strandline_broker.group.consumer.records import NOTHING, Current, Member, Owned
from strandline_broker.group.modern import target
from strandline_broker.group.modern.assignors import ASSIGNORS
from strandline_broker.group.modern.group import JOIN_EPOCH, LEAVE_EPOCH, Part
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.rebalances import Cause
from strandline_broker.group.records import MAX_STRING_BYTES
from strandline_broker.group.registry import GroupRegistry
from strandline_broker.group.requests import ConsumerHeartbeatRequest, MutableBody, consumer_heartbeat
from strandline_broker.group.share.group import ShareGroup
from strandline_broker.seams.randomness import new_uuid
from strandline_protocol.errors import ErrorCode, KafkaError

#: From this version on, the client generates its member id (KIP-1082).
_CLIENT_GENERATES_ID = 1


def new_member_id(rng: random.Random) -> str:
    """Return a random member id, as a UUID in URL-safe base64 without padding, which is how Kafka prints one."""
    return base64.urlsafe_b64encode(new_uuid(rng).bytes).decode().rstrip("=")


def validate(request: ConsumerHeartbeatRequest) -> None:
    """Check the fields that do not depend on the group. Raises KafkaError INVALID_REQUEST, UNSUPPORTED_ASSIGNOR."""
    problem = _validation_problem(request)
    if problem is not None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, problem)
    if request.assignor is not None and request.assignor not in ASSIGNORS:
        raise KafkaError(
            ErrorCode.UNSUPPORTED_ASSIGNOR,
            f"ServerAssignor {request.assignor} is not supported. Supported assignors: {', '.join(ASSIGNORS)}.",
        )


def _validation_problem(request: ConsumerHeartbeatRequest) -> str | None:
    """Return the reason why a heartbeat is invalid, or None if it is valid."""
    epoch = request.member_epoch
    # In version 0, the coordinator generates the id, so a joining member has none yet.
    needs_id = request.api_version >= _CLIENT_GENERATES_ID or epoch > 0 or epoch == LEAVE_EPOCH
    may_omit_id = not needs_id and not request.member_id
    # The keys are the names that Kafka's messages use. A value of None is absent and is not checked.
    texts = {
        "MemberId": None if may_omit_id else request.member_id,
        "GroupId": request.group_id,
        "InstanceId": request.instance_id,
        "RackId": request.rack_id,
    }
    for field, text in texts.items():
        if text is not None and not text.strip():
            return f"{field} can't be empty."
    for field, text in (*texts.items(), ("SubscribedTopicRegex", request.pattern)):
        if text is not None and len(text.encode()) > MAX_STRING_BYTES:
            return f"{field} can't be longer than {MAX_STRING_BYTES} bytes."
    if epoch == JOIN_EPOCH:
        if request.rebalance_timeout_ms == -1:
            return "RebalanceTimeoutMs must be provided in first request."
        if request.owned is None or request.owned:
            return "TopicPartitions must be empty when (re-)joining."
        if request.topic_names is None and request.pattern is None:
            return "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
    if epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
        return "InstanceId can't be null."
    if epoch < STATIC_LEAVE_EPOCH:
        return "MemberEpoch is invalid."
    return None


def heartbeat(
    groups: GroupRegistry, request: ConsumerHeartbeatRequest, rng: random.Random, out: Outbox
) -> MutableBody:
    """Handle a valid heartbeat and return its response. Raises KafkaError, after which the caller undoes `out`."""
    group = _get_or_create_group(groups, request, out)
    if request.member_epoch < 0:
        return _leave(groups, group, request, out)
    member_id = request.member_id or new_member_id(rng)
    membership.check_size(group, member_id, out)
    # Compiling is costly, and a pattern that another member already uses is known to be valid.
    if request.pattern and request.pattern not in group.patterns:
        patterns.validate(request.pattern)
    if request.member_epoch == JOIN_EPOCH:
        _take_over_static_member(group, member_id, request.instance_id, out)
    else:
        group.require_member(member_id, request.instance_id)
        _check_epoch(group.current(member_id), request)

    assigned_before = group.current(member_id).assigned
    resubscribed = _update_subscription(group, member_id, request, out)
    target.update_target(group, out)
    membership.reconcile(group, member_id, request.owned, out, resubscribed=resubscribed)
    membership.renew_session(group, member_id, out)

    current = group.current(member_id)
    # The response has the assignment only if it has changed, or if the client may have missed it. A client signals the
    # latter by sending all fields, as it does after an error or a timeout.
    is_full_request = (
        request.rebalance_timeout_ms != -1
        and request.owned is not None
        and (request.topic_names is not None or request.pattern is not None)
    )
    # Most heartbeats leave the same object in place, and the identity check then saves the comparison.
    has_changed = current.assigned is not assigned_before and current.assigned != assigned_before
    return consumer_heartbeat(
        member_id,
        current.epoch,
        group.heartbeat_interval_ms(out.config),
        current.assigned if is_full_request or has_changed else None,
    )


def _get_or_create_group(
    groups: GroupRegistry, request: ConsumerHeartbeatRequest, out: Outbox
) -> ConsumerGroup:
    """Return the consumer group that a heartbeat names. Raises KafkaError.

    A joining member creates the group if the id is unused or belongs to an empty classic group. A classic group with
    members is converted, and its members stay (see `migration`).
    """
    existing = groups.get(request.group_id)
    if isinstance(existing, ConsumerGroup):
        return existing
    if request.member_epoch != JOIN_EPOCH or isinstance(existing, ShareGroup):
        problem = "not found" if existing is None else "is not a consumer group"
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {request.group_id} {problem}.")
    if existing is None or existing.is_empty:
        group = ConsumerGroup(request.group_id, groups.cluster)
        groups.replace(group, out)
    else:
        group = migration.upgrade(groups, existing, out)
        membership.start_timers(group, group.members, out)
    return group


def _take_over_static_member(
    group: ConsumerGroup, member_id: str, instance_id: str | None, out: Outbox
) -> None:
    """If a joining client has the instance id of an existing member, give it that member's place and partitions.

    The existing member must have announced its restart with epoch -2. Otherwise a client with another member id is a second
    process with the same instance id, and gets UNRELEASED_INSTANCE_ID. A known member may always rejoin with epoch 0.
    """
    previous_id = group.static_members.get(instance_id or "")
    if previous_id is None:
        return
    # The classic protocol has no way to announce a restart, so a classic member can always be replaced.
    if group.members[previous_id].classic is None and group.current(previous_id).epoch != STATIC_LEAVE_EPOCH:
        if previous_id == member_id:
            return  # the same process, which was fenced or has missed the response to its join
        raise KafkaError(
            ErrorCode.UNRELEASED_INSTANCE_ID,
            f"Static member {member_id} with instance id {instance_id} cannot join the group because the instance id "
            f"is owned by {previous_id} member.",
        )
    if member_id != previous_id and member_id in group.members:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"MemberId {member_id} belongs to another member.")
    membership.replace_static_member(group, previous_id, member_id, out)


def _check_epoch(current: Current, request: ConsumerHeartbeatRequest) -> None:
    """Raise KafkaError(FENCED_MEMBER_EPOCH) if the request's epoch shows that the member's view is outdated.

    A fenced member must give up all its partitions. That is unnecessary if it has merely missed the response with its new
    epoch, so the previous epoch is accepted in that case.
    """
    epoch = request.member_epoch
    if epoch == current.epoch or _has_missed_response(current, request):
        return
    raise KafkaError(
        ErrorCode.FENCED_MEMBER_EPOCH,
        f"The consumer group member has a {'greater' if epoch > current.epoch else 'smaller'} member epoch ({epoch}) "
        f"than the one known by the group coordinator ({current.epoch}). The member must abandon all its partitions "
        "and rejoin.",
    )


def _has_missed_response(current: Current, request: ConsumerHeartbeatRequest) -> bool:
    """Whether the member sends its previous epoch, and owns only partitions that are still assigned to it."""
    epoch = request.member_epoch
    if epoch != current.previous_epoch or epoch >= current.epoch or request.owned is None:
        return False
    for topic_id, owned_partitions in request.owned.items():
        assigned_partitions = current.assigned.get(topic_id)
        if assigned_partitions is None or not owned_partitions <= assigned_partitions.keys():
            return False
    return True


def _update_subscription(
    group: ConsumerGroup, member_id: str, request: ConsumerHeartbeatRequest, out: Outbox
) -> bool:
    """Store the request's fields and update the group epoch. Return whether the subscription has changed."""
    old = group.members.get(member_id) or Member()
    timeout_ms = request.rebalance_timeout_ms
    new = Member(
        instance_id=request.instance_id or old.instance_id,
        rack_id=request.rack_id or old.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        topic_names=old.topic_names if request.topic_names is None else request.topic_names,
        pattern=old.pattern if request.pattern is None else request.pattern,
        rebalance_timeout_ms=old.rebalance_timeout_ms if timeout_ms == -1 else timeout_ms,
        assignor=request.assignor or old.assignor,
    )
    membership.update_member(group, member_id, new, out)
    patterns.refresh_if_outdated(group, request.may_describe, out)
    # This must follow the refresh, which is rate-limited by the age of the stored results. If the old result were dropped
    # first, a member could bypass that limit by changing its pattern.
    patterns.drop_if_unused(group, old.pattern, out)
    names_changed = new.topic_names is not old.topic_names and new.topic_names != old.topic_names
    pattern_changed = new.pattern != old.pattern
    # A pattern that is not resolved yet increases the epoch when its result arrives.
    is_resolved = not new.pattern or new.pattern in group.resolved
    has_new_topics = names_changed or (pattern_changed and is_resolved)
    # A new group has epoch 0, and needs its first target even if the member subscribes to nothing yet.
    group.update_epoch(out, bump=group.epoch == 0 or has_new_topics)
    return names_changed or pattern_changed


def _leave(
    groups: GroupRegistry, group: ConsumerGroup, request: ConsumerHeartbeatRequest, out: Outbox
) -> MutableBody:
    """Remove a member (epoch -1), or keep a static member's partitions for its restart (epoch -2).

    In the second case the session timer keeps running, and removes the member if it does not return in time.
    """
    member_id = request.member_id
    group.require_member(member_id, request.instance_id)
    if request.member_epoch == LEAVE_EPOCH:
        membership.remove_members(groups, group, [member_id], "it has left", out)
    else:
        current = group.current(member_id)
        # Each partition is stored with the epoch since which the member owns it, and commits are checked against that. The
        # restarted process begins at epoch 0, so it must count as the owner from then on.
        assigned: Owned = {
            topic_id: dict.fromkeys(partitions, JOIN_EPOCH)
            for topic_id, partitions in current.assigned.items()
        }
        departed = current._replace(epoch=STATIC_LEAVE_EPOCH, assigned=assigned, revoking=NOTHING)
        group.write(Part.CURRENT, member_id, departed, out)
        # The other members notice nothing, but this is also how a static member leaves after `max.poll.interval.ms`.
        out.note_trigger(group.group_id, Cause.LEFT, member_id, group.members[member_id])
        out.cancel((membership.REVOKE, group.group_id, member_id))
    return consumer_heartbeat(member_id, request.member_epoch, 0, None)
