"""ShareGroupHeartbeat, with which a member joins, stays in and leaves a share group (KIP-932), and the members' sessions.

Epoch 0 joins and -1 leaves. Every other heartbeat stores the member's subscription, computes the target assignment if it is
outdated, and gives the member its whole target at once.

Source: Kafka 4.2, `GroupMetadataManager.shareGroupHeartbeat`, `GroupCoordinatorService`, `KafkaApis`.
"""

from __future__ import annotations

from collections.abc import Iterable

from strandline_broker.errors import ErrorCode, KafkaError, quoted
from strandline_broker.group.modern import target
from strandline_broker.group.modern.group import JOIN_EPOCH, LEAVE_EPOCH, Part
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.records import MAX_STRING_BYTES
from strandline_broker.group.registry import GroupRegistry
from strandline_broker.group.requests import MutableBody, ShareHeartbeatRequest, consumer_heartbeat
from strandline_broker.group.share.group import ShareGroup
from strandline_broker.group.share.records import Current, Member
from strandline_broker.machine import TimerKey

SESSION = "share-session"
#: The length of a UUID as text.
_MAX_MEMBER_ID_LENGTH = 36
#: The first heartbeat interval of a member that waits for partitions.
_MIN_INTERVAL_MS = 50


def validate(request: ShareHeartbeatRequest) -> None:
    """Check the fields that do not depend on the group. Raises KafkaError(INVALID_REQUEST)."""
    problem = _problem(request)
    if problem is not None:
        raise KafkaError(ErrorCode.INVALID_REQUEST, problem)


def _problem(request: ShareHeartbeatRequest) -> str | None:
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
    before = group.current(member_id)
    _check_epoch(before, epoch)
    resubscribed = _update_subscription(group, request, out)
    target.update_target(group, out)
    if resubscribed or before.epoch != group.assignment_epoch:
        _reconcile(group, member_id, out)
    renew_sessions(group, [member_id], out)
    current = group.current(member_id)
    # A client sends its subscription after an error or a timeout, when it may have missed a response.
    may_be_outdated = request.topic_names is not None or epoch != before.epoch
    has_changed = current is not before and current.assigned != before.assigned
    assignment = current.assigned if may_be_outdated or has_changed else None
    return consumer_heartbeat(member_id, current.epoch, _next_interval_ms(group, out), assignment)


def _check_new_member(group: ShareGroup, request: ShareHeartbeatRequest, out: Outbox) -> None:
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
    """Accept the member's epoch, its previous epoch in case it has missed a response, and 0 so that it can rejoin."""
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
    names = old.topic_names if request.topic_names is None else request.topic_names
    new = Member(request.rack_id or old.rack_id, request.client_id, request.client_host, names)
    if new != old:
        group.write(Part.MEMBER, member_id, new, out)
    resubscribed = names is not old.topic_names and names != old.topic_names
    group.update_epoch(out, bump=resubscribed)
    return resubscribed


def _reconcile(group: ShareGroup, member_id: str, out: Outbox) -> None:
    """Give a member its target.

    While a newer target is being computed, the stored one may have partitions that the member must not get. Those are
    omitted.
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
    """Return the heartbeat interval. It is short while an assignment is on its way, and grows if that takes long."""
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
    """Handle a timer with the group's id. Timers of an earlier group of another type are ignored."""
    if key[0] == target.ASSIGN:
        target.continue_target(group, out)
    elif key[0] == SESSION and key[2] in group.members:
        _remove_member(group, key[2], "its session expired", out)


def _remove_member(group: ShareGroup, member_id: str, reason: str, out: Outbox) -> None:
    out.note(f"group {quoted(group.group_id)}: removing member {quoted(member_id)}, because {reason}")
    out.cancel((SESSION, group.group_id, member_id))
    out.when_failed(lambda _, out: renew_sessions(group, [member_id], out))
    for part in (Part.CURRENT, Part.TARGET, Part.MEMBER):
        group.write(part, member_id, None, out)
    group.update_epoch(out, bump=True)
