"""Adds, updates and removes the members of a consumer group, and runs their timers.

A consumer group can have members of two protocols. `heartbeat` serves those that send ConsumerGroupHeartbeat (KIP-848), and
`classic_members` serves those that still send JoinGroup. Both use the steps in this module.

A member that fails must not keep its partitions forever, so it has up to four timers. Each removes the member if it fires:

| timer | protocol | the member must | within its |
|---|---|---|---|
| `SESSION` | both | send a heartbeat | session timeout |
| `REVOKE` | consumer | report that it has given up the partitions that were taken from it | rebalance timeout |
| `JOIN` | classic | send JoinGroup after it was told to rejoin | rebalance timeout |
| `SYNC` | classic | send SyncGroup after its JoinGroup | rebalance timeout |

The key of such a timer is (kind, group id, member id). Timers are not stored, so `start_timers` recreates them on loading.

Source: Kafka 4.2, `GroupMetadataManager`.
"""

from collections.abc import Collection, Iterable

from strandline_broker.group.consumer import migration, patterns, reconciliation
from strandline_broker.group.consumer.group import STATIC_LEAVE_EPOCH, ConsumerGroup
from strandline_broker.group.consumer.records import Member, MemberState
from strandline_broker.group.modern import target
from strandline_broker.group.modern.assignors import Assignment
from strandline_broker.group.modern.group import JOIN_EPOCH, Part
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.rebalances import Cause
from strandline_broker.group.registry import GroupRegistry
from strandline_broker.machine import TimerKey
from strandline_protocol.errors import ErrorCode, KafkaError, quoted, quoted_all

SESSION = "consumer-session"
REVOKE = "consumer-revoke"
JOIN = "consumer-join"
SYNC = "consumer-sync"
#: For each kind of member timer, the reason that is logged when it removes the member.
_REMOVAL_REASONS = {
    SESSION: "its session expired",
    REVOKE: "it did not revoke its partitions within the rebalance timeout",
    JOIN: "it did not rejoin within the rebalance timeout",
    SYNC: "it did not sync within the rebalance timeout",
}


def renew_session(group: ConsumerGroup, member_id: str, out: Outbox) -> None:
    """Restart a member's session timer."""
    out.arm((SESSION, group.group_id, member_id), _session_timeout_ms(group, member_id, out))


def _session_timeout_ms(group: ConsumerGroup, member_id: str, out: Outbox) -> int:
    """Return a member's session timeout. A classic member chose its own, and all others have the group's."""
    classic = group.members[member_id].classic
    return group.session_timeout_ms(out.config) if classic is None else classic.session_timeout_ms


def start_timers(group: ConsumerGroup, member_ids: Iterable[str], out: Outbox) -> None:
    """Start the timers of members that have none, and skip any id that is not in the group.

    This is needed after the group was loaded or converted from a classic group, and after a removal was undone.
    """
    for member_id in member_ids:
        if member_id in group.members:
            renew_session(group, member_id, out)
            if group.current(member_id).state is MemberState.UNREVOKED_PARTITIONS:
                out.arm((REVOKE, group.group_id, member_id), _rebalance_timeout_ms(group, member_id))


def stop_timers(group: ConsumerGroup, member_ids: Collection[str], out: Outbox) -> None:
    """Cancel the timers of members that this input removes. They start again if the removal is not written."""
    for member_id in member_ids:
        for kind in _REMOVAL_REASONS:
            out.cancel((kind, group.group_id, member_id))
    out.when_failed(lambda _, out: start_timers(group, member_ids, out))


def _rebalance_timeout_ms(group: ConsumerGroup, member_id: str) -> int:
    """Return a member's rebalance timeout, or 0 if it is negative, as the default of `Member` is."""
    return max(group.members[member_id].rebalance_timeout_ms, 0)


def on_timer(groups: GroupRegistry, group: ConsumerGroup, key: TimerKey, out: Outbox) -> None:
    """Handle an expired timer of this group: continue a long computation, or remove a member that missed a deadline.

    A timer of any other kind was set by a classic group that had this id before, and is ignored.
    """
    kind = key[0]
    if kind == target.ASSIGN:
        target.continue_target(group, out)
    elif kind == patterns.RESOLVE:
        patterns.continue_resolving(group, out)
    elif kind in _REMOVAL_REASONS:
        member_id = key[2]
        if member_id not in group.members:
            return
        if kind == REVOKE and group.current(member_id).state is not MemberState.UNREVOKED_PARTITIONS:
            return  # the member has nothing left to revoke
        cause = Cause.SESSION_TIMEOUT if kind == SESSION else Cause.REBALANCE_TIMEOUT
        remove_members(groups, group, [member_id], _REMOVAL_REASONS[kind], out, cause)


def check_size(group: ConsumerGroup, member_id: str, out: Outbox) -> None:
    """Raise KafkaError(GROUP_MAX_SIZE_REACHED) if the group has no room for a new member."""
    limit = out.config.consumer_max_size
    if len(group.members) >= limit and member_id not in group.members:
        raise KafkaError(
            ErrorCode.GROUP_MAX_SIZE_REACHED,
            f"The consumer group has reached its maximum capacity of {limit} members.",
        )


def replace_static_member(group: ConsumerGroup, old_id: str, new_id: str, out: Outbox) -> None:
    """Move a static member's subscription and partitions from its old member id to the id of its restarted process.

    The group epoch does not change, so the other members notice nothing. The member's own epoch starts again at 0.
    """
    member = group.members[old_id]
    current = group.current(old_id)
    assignment = group.targets.get(old_id, {})
    _write_removal(group, old_id, out)
    stop_timers(group, [old_id], out)
    if current.epoch != STATIC_LEAVE_EPOCH:
        out.note_trigger(group.group_id, Cause.RESTARTED, old_id, member)
    out.note_trigger(group.group_id, Cause.JOINED, new_id, member)
    group.write(Part.MEMBER, new_id, member, out)
    group.write(Part.TARGET, new_id, assignment, out)
    group.write(Part.CURRENT, new_id, current._replace(epoch=JOIN_EPOCH, previous_epoch=JOIN_EPOCH), out)


def update_member(group: ConsumerGroup, member_id: str, member: Member, out: Outbox) -> None:
    """Store a member's metadata if it has changed."""
    previous = group.members.get(member_id)
    if member != previous:
        group.write(Part.MEMBER, member_id, member, out)
    if previous is None:
        out.note(
            f"group {quoted(group.group_id)}: member {quoted(member_id)} joins from {member.client_host}"
        )
        out.note_trigger(group.group_id, Cause.JOINED, member_id, member)
    elif (member.topic_names, member.pattern) != (previous.topic_names, previous.pattern):
        out.note_trigger(group.group_id, Cause.REJOINED, member_id, member)


def reconcile(
    group: ConsumerGroup, member_id: str, reported: Assignment | None, out: Outbox, *, resubscribed: bool
) -> None:
    """Move a member one step towards its target assignment, store the result, and set or cancel its `REVOKE` timer.

    `reported` has the partitions that the member says it owns, or is None if the request left them out. `resubscribed` says
    whether the request has changed the member's subscription. `reconciliation` decides the step.
    """
    current = reconciliation.reconcile(group, member_id, reported, resubscribed=resubscribed)
    changed = current != group.current(member_id)
    if changed:
        group.write(Part.CURRENT, member_id, current, out)
        out.note_assignment(group.group_id)
    key = REVOKE, group.group_id, member_id
    if current.state is not MemberState.UNREVOKED_PARTITIONS:
        out.cancel(key)
    elif group.members[member_id].classic is None and (changed or not out.is_armed(key)):
        # A heartbeat that changes nothing must not extend the deadline. Classic members have `JOIN` and `SYNC` instead.
        out.arm(key, _rebalance_timeout_ms(group, member_id))


def remove_members(
    groups: GroupRegistry,
    group: ConsumerGroup,
    member_ids: Collection[str],
    reason: str,
    out: Outbox,
    cause: Cause = Cause.LEFT,
) -> None:
    """Remove members, and increase the group epoch so that their partitions are assigned to others.

    If only classic members remain, the group is converted to a classic group instead, where that is allowed. `reason`
    completes a log message after the word "because".
    """
    out.note(f"group {quoted(group.group_id)}: removing member {quoted_all(member_ids)}, because {reason}")
    for member_id in member_ids:
        detection_ms = _session_timeout_ms(group, member_id, out) if cause is Cause.SESSION_TIMEOUT else 0
        out.note_trigger(
            group.group_id, cause, member_id, group.members[member_id], detection_ms=detection_ms
        )
    if migration.may_downgrade(group, member_ids, out):
        stop_timers(group, list(group.members), out)
        migration.downgrade(groups, group, member_ids, out)
        return
    stop_timers(group, member_ids, out)
    for member_id in member_ids:
        pattern = group.members[member_id].pattern
        _write_removal(group, member_id, out)
        patterns.drop_if_unused(group, pattern, out)
    group.update_epoch(out, bump=True)
    if group.is_empty:
        group.empty_since_ms = out.now_ms


def _write_removal(group: ConsumerGroup, member_id: str, out: Outbox) -> None:
    """Append and apply the tombstones of a member's three records."""
    for part in (Part.CURRENT, Part.TARGET, Part.MEMBER):
        group.write(part, member_id, None, out)
