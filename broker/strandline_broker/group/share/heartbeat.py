"""Handles ShareGroupHeartbeat, the one request with which a member joins, stays in and leaves a share group (KIP-932).

The member epoch in the request says what the member wants. It is 0 to join, -1 to leave, and otherwise the epoch from the
last response. Unless the member leaves, the coordinator takes these steps:

1. Store the member's subscription, and raise the group epoch if the subscription has changed.
2. Compute the *target*, which is the set of partitions that each member should consume, if it is outdated.
3. Give the member its whole target at once. Members may share a partition, so no other member has to release it first.
4. Restart the member's session timer. If that timer expires, `on_timer` removes the member.

The functions do no I/O. They add records and timers to an `Outbox`, which the caller carries out.

Source: Kafka 4.2, `GroupMetadataManager.shareGroupHeartbeat`, `GroupCoordinatorService`, `KafkaApis`.
"""

from collections.abc import Iterable

from strandline_broker.group.modern import target
from strandline_broker.group.modern.group import JOIN_EPOCH, LEAVE_EPOCH, Part
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.records import MAX_STRING_BYTES
from strandline_broker.group.registry import GroupRegistry
from strandline_broker.group.requests import MutableBody, ShareHeartbeatRequest, consumer_heartbeat
from strandline_broker.group.share.group import ShareGroup
from strandline_broker.group.share.records import Current, Member
from strandline_broker.machine import TimerKey
from strandline_protocol.errors import ErrorCode, KafkaError, quoted

#: The first element of a session timer's key, which is (SESSION, group id, member id).
SESSION = "share-session"
#: The length of a UUID as text.
_MAX_MEMBER_ID_LENGTH = 36
#: The shortest heartbeat interval, which a member gets when the wait for its partitions has just begun.
_MIN_INTERVAL_MS = 50


def validate(request: ShareHeartbeatRequest) -> None:
    """Check the fields that do not depend on the group. Raises KafkaError(INVALID_REQUEST)."""
    problem = _find_invalid_field(request)
    if problem is not None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, problem)


def _find_invalid_field(request: ShareHeartbeatRequest) -> str | None:
    """Return the error message for the first invalid field, or None if the request is valid."""
    if not 0 < len(request.member_id) <= _MAX_MEMBER_ID_LENGTH:
        return "Invalid member id in the request."
    texts = {"MemberId": request.member_id, "GroupId": request.group_id, "RackId": request.rack_id}
    for field, text in texts.items():
        if text is not None and not text.strip():
            return f"{field} can't be empty."
        if text is not None and len(text.encode()) > MAX_STRING_BYTES:
            return f"{field} can't be longer than {MAX_STRING_BYTES} bytes."
    if request.member_epoch == JOIN_EPOCH and not request.topic_names:
        return "SubscribedTopicNames must be set in first request."
    if request.member_epoch < LEAVE_EPOCH:
        return "MemberEpoch is invalid."
    return None


def heartbeat(groups: GroupRegistry, request: ShareHeartbeatRequest, out: Outbox) -> MutableBody:
    """Handle a valid heartbeat and return its response. Raises KafkaError, after which the caller undoes `out`."""
    member_id, epoch = request.member_id, request.member_epoch
    if epoch == JOIN_EPOCH:
        groups.create_share_group(request.group_id, out)
    elif epoch != LEAVE_EPOCH and groups.get(request.group_id) is None:
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Share group {request.group_id} not found.")
    group = groups.share_group(request.group_id)
    if member_id not in group.members:
        _check_new_member(group, request, out)
    if epoch == LEAVE_EPOCH:
        _remove_member(group, member_id, "it has left", out)
        return consumer_heartbeat(member_id, LEAVE_EPOCH, 0, None)
    initial = group.current(member_id)
    _check_epoch(initial, epoch)
    resubscribed = _update_subscription(group, request, out)
    target.update_target(group, out)
    if resubscribed or initial.epoch != group.assignment_epoch:
        _assign_target(group, member_id, out)
    renew_sessions(group, [member_id], out)
    current = group.current(member_id)
    # To keep responses small, the assignment is sent only if the member may not have it. A member may have missed a
    # response if it sends another epoch than its current one, or if it sends its subscription, which a client does again
    # after an error or a timeout.
    may_be_outdated = request.topic_names is not None or epoch != initial.epoch
    has_changed = current is not initial and current.assigned != initial.assigned
    assignment = current.assigned if may_be_outdated or has_changed else None
    return consumer_heartbeat(member_id, current.epoch, _next_interval_ms(group, out), assignment)


def _check_new_member(group: ShareGroup, request: ShareHeartbeatRequest, out: Outbox) -> None:
    """Raise KafkaError unless a member that the group does not know is asking to join, and the group has room for it."""
    limit = out.config.share_max_size
    if request.member_epoch != LEAVE_EPOCH and len(group.members) >= limit:
        raise KafkaError(
            ErrorCode.GROUP_MAX_SIZE_REACHED,
            f"The share group has reached its maximum capacity of {limit} members.",
        )
    if request.member_epoch != JOIN_EPOCH:
        raise KafkaError(
            ErrorCode.UNKNOWN_MEMBER_ID,
            f"Member {request.member_id} is not a member of group {group.group_id}.",
        )


def _check_epoch(current: Current, epoch: int) -> None:
    """Raise KafkaError(FENCED_MEMBER_EPOCH) if a heartbeat has an epoch that the member cannot rightly have.

    Besides its current epoch, a member may send its previous one, because it may have missed the response with the new
    epoch. It may also send 0 in order to join again.
    """
    if epoch in (current.epoch, current.previous_epoch, JOIN_EPOCH):
        return
    comparison = f"member epoch ({epoch}) than the one known by the group coordinator ({current.epoch})"
    if epoch > current.epoch:
        problem = f"greater {comparison}"
    else:
        problem = f"smaller {comparison}, and it does not match the previous member epoch ({current.previous_epoch})"
    raise KafkaError(
        ErrorCode.FENCED_MEMBER_EPOCH,
        f"The share group member has a {problem}. The member must abandon all its partitions and rejoin.",
    )


def _update_subscription(group: ShareGroup, request: ShareHeartbeatRequest, out: Outbox) -> bool:
    """Store the request's fields and update the group epoch. Return whether the subscription has changed."""
    member_id = request.member_id
    if member_id not in group.members:
        out.note(
            f"group {quoted(group.group_id)}: member {quoted(member_id)} joins from {request.client_host}"
        )
    old = group.members.get(member_id) or Member()
    # A client omits the subscription and the rack if they are unchanged.
    names = old.topic_names if request.topic_names is None else request.topic_names
    new = Member(request.rack_id or old.rack_id, request.client_id, request.client_host, names)
    if new != old:
        group.write(Part.MEMBER, member_id, new, out)
    resubscribed = names is not old.topic_names and names != old.topic_names
    group.update_epoch(out, bump=resubscribed)
    return resubscribed


def _assign_target(group: ShareGroup, member_id: str, out: Outbox) -> None:
    """Move a member to the group's assignment epoch, and make its target its current assignment.

    While a newer target is being computed, the stored one can be outdated. The member therefore does not get partitions
    whose topic is deleted or no longer subscribed, or whose share state is not ready.
    """
    subscribed_names = group.members[member_id].topic_names
    assigned = {}
    for topic_id, partitions in group.targets.get(member_id, {}).items():
        topic = group.cluster.by_id.get(topic_id)
        if topic is None or topic.name not in subscribed_names:
            continue
        ready = partitions & group.assignable.get(topic_id, frozenset())
        if ready:
            assigned[topic_id] = ready
    old = group.current(member_id)
    previous_epoch = old.previous_epoch if old.epoch == group.assignment_epoch else old.epoch
    new = Current(group.assignment_epoch, previous_epoch, assigned)
    if new != old:
        group.write(Part.CURRENT, member_id, new, out)


def _next_interval_ms(group: ShareGroup, out: Outbox) -> int:
    """Return how long the member should wait before its next heartbeat.

    A member learns of new partitions only from a heartbeat's response, so the normal interval would delay its start.
    While the group waits for partitions, the interval is a quarter of the time waited so far. A short wait is thus
    noticed quickly, and a long one does not cause a flood of heartbeats.
    """
    interval_ms = group.heartbeat_interval_ms(out.config)
    waited_ms = group.track_wait(out.now_ms)
    if waited_ms is None:
        return interval_ms
    backoff_ms = max(waited_ms // 4, _MIN_INTERVAL_MS)
    return min(backoff_ms, interval_ms)


def renew_sessions(group: ShareGroup, member_ids: Iterable[str], out: Outbox) -> None:
    """Restart the session timers of members."""
    for member_id in member_ids:
        out.arm((SESSION, group.group_id, member_id), group.session_timeout_ms(out.config))


def on_timer(group: ShareGroup, key: TimerKey, out: Outbox) -> None:
    """Handle an expired timer: continue the computation of the target, or remove a member whose session has expired.

    Timers are found by group id, and a deleted group of another type may have had the same id. Its timers are ignored.
    """
    if key[0] == target.ASSIGN:
        target.continue_target(group, out)
    elif key[0] == SESSION and key[2] in group.members:
        _remove_member(group, key[2], "its session expired", out)


def _remove_member(group: ShareGroup, member_id: str, reason: str, out: Outbox) -> None:
    out.note(f"group {quoted(group.group_id)}: removing member {quoted(member_id)}, because {reason}")
    out.cancel((SESSION, group.group_id, member_id))
    # If the append fails, the removal is undone. The member then needs a session timer again, or it would never expire.
    out.when_failed(lambda _, out: renew_sessions(group, [member_id], out))
    for part in (Part.CURRENT, Part.TARGET, Part.MEMBER):
        group.write(part, member_id, None, out)
    group.update_epoch(out, bump=True)
