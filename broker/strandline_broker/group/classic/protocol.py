"""The classic rebalance protocol: how members join, sync, send heartbeats, leave and expire.

Whenever a member joins, leaves or changes its metadata, the partitions must be divided again. This *rebalance* has two
phases. In both, a request that must wait for other members is parked.

1. *Join phase.* The members learn of the rebalance from their heartbeats, and send JoinGroup. These requests are parked
   until all members have rejoined or the rebalance timeout expires. All responses then announce the new generation, and the
   response to one member, the leader, also lists the members.
2. *Sync phase.* Every member sends SyncGroup, and the leader's request has the assignment. The coordinator writes it to the
   log. Once that record is committed, each member receives its part.

A new client first obtains a member id, and then repeats its JoinGroup with that id (KIP-394). In between it is a *pending
member*. A *static member* (KIP-345) has a configured group instance id instead, with which a restarted client resumes its
membership without a rebalance. All other members are called *dynamic*.

Three kinds of timers keep a failed client from blocking the group:

| timer | set for | when it fires |
|---|---|---|
| `SESSION` | each member and pending member | the member is removed, unless it is excused by a parked request |
| `JOIN` | the join phase | the phase ends without the dynamic members that have not rejoined |
| `SYNC` | the sync phase | the members that have not sent SyncGroup are removed, and a new rebalance starts |

`GroupShard` calls these functions. They change a `ClassicGroup`, whose module has the state diagram, and put responses,
records and timers into `out`, the `Outbox` of the current request or timer.

Source: Kafka 4.2, `GroupMetadataManager`: `classicGroupJoinToClassicGroup` and below, `prepareRebalance`,
`completeClassicGroupJoin`, `classicGroupSyncToClassicGroup`, `expirePendingSync`,
`updateStaticMemberThenRebalanceOrCompleteJoin`, `classicGroupHeartbeat`, `classicGroupLeave`,
`expireClassicGroupMemberHeartbeat`; KIP-800 (reasons).
"""

import random
from collections.abc import Mapping
from dataclasses import dataclass

from strandline_broker.group import requests
from strandline_broker.group.classic.group import (
    PREVIOUS_STATES,
    ClassicGroup,
    GroupState,
    InitialWait,
    Member,
    Protocols,
    Waiter,
    join_success,
    sync_success,
)
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.rebalances import Cause
from strandline_broker.group.records import MAX_STRING_BYTES
from strandline_broker.group.requests import (
    UNKNOWN_MEMBER_ID,
    HeartbeatRequest,
    JoinRequest,
    LeaveRequest,
    LeavingMember,
    SyncRequest,
)
from strandline_broker.machine import Ticket, TimerKey
from strandline_broker.seams.randomness import new_uuid
from strandline_protocol.errors import ErrorCode, quoted, quoted_all

# The kinds of timers, which are the first element of a timer's key.
SESSION = "session"
JOIN = "join"
SYNC = "sync"

#: JoinGroup has SkipAssignment from this version on (KIP-814).
_FIRST_VERSION_WITH_SKIP_ASSIGNMENT = 9

#: From this version on, a dynamic member must obtain a member id before it joins (KIP-394).
KNOWN_MEMBER_ID_REQUIRED = 4
#: Limit on members that received an id but have not joined with it, because some clients never return.
MAX_PENDING_MEMBERS = 10_000
#: Keeps a rebalance timeout of 0 from extending the join phase in a busy loop.
_MIN_JOIN_EXTENSION_MS = 1_000
_UUID_LENGTH = 36
#: A member id is a name, a hyphen and a UUID, and must fit into a string of the group record.
_MAX_NAME_BYTES = MAX_STRING_BYTES - _UUID_LENGTH - 1


def check_join(request: JoinRequest, min_session_timeout_ms: int, max_session_timeout_ms: int) -> ErrorCode:
    """Validate the parts of a JoinGroup that do not depend on the group's state. Return the error, or NONE."""
    if not request.group_id or len(request.group_id.encode()) > MAX_STRING_BYTES:
        return ErrorCode.INVALID_GROUP_ID
    if not min_session_timeout_ms <= request.session_timeout_ms <= max_session_timeout_ms:
        return ErrorCode.INVALID_SESSION_TIMEOUT
    if len((request.group_instance_id or "").encode()) > _MAX_NAME_BYTES:
        return ErrorCode.INVALID_REQUEST
    names = [request.protocol_type, *(name for name, _ in request.protocols)]
    if any(len(name.encode()) > MAX_STRING_BYTES for name in names):
        return ErrorCode.INVALID_REQUEST
    return ErrorCode.NONE


def unique_protocols(protocols: Protocols) -> Protocols:
    """Drop repeated protocol names and keep the first of each, because the group counts a member once per protocol."""
    metadata_by_name: dict[str, bytes] = {}
    for name, metadata in protocols:
        metadata_by_name.setdefault(name, metadata)
    if len(metadata_by_name) == len(protocols):
        return protocols
    return tuple(metadata_by_name.items())


def join(group: ClassicGroup, ticket: Ticket, request: JoinRequest, rng: random.Random, out: Outbox) -> None:
    """Respond to a JoinGroup, or park it."""
    if not _has_room(group, request.member_id, out.config.max_size):
        if request.member_id:
            remove_member(group, request.member_id, out)
        _reject_join(ticket, request, UNKNOWN_MEMBER_ID, ErrorCode.GROUP_MAX_SIZE_REACHED, out)
    elif not group.supports(request.protocol_type, request.protocols):
        _reject_join(ticket, request, request.member_id, ErrorCode.INCONSISTENT_GROUP_PROTOCOL, out)
    elif request.member_id == UNKNOWN_MEMBER_ID:
        _join_new(group, ticket, request, rng, out)
    else:
        _join_known(group, ticket, request, out)


def _has_room(group: ClassicGroup, member_id: str, max_size: int) -> bool:
    """Whether the limits on the group's size admit this JoinGroup. `member_id` is empty for a new client."""
    if not member_id and len(group.pending_join) >= MAX_PENDING_MEMBERS:
        return False
    if group.state is GroupState.EMPTY:
        return True
    member = group.members.get(member_id)
    if group.state is GroupState.PREPARING_REBALANCE:
        # Count only the members that have rejoined, so that an oversized group sheds the last ones to rejoin.
        waiting = member is not None and member.awaiting_join is not None
        return waiting or group.awaiting_join_count < max_size
    return member is not None or len(group.members) < max_size


def _reject_join(ticket: Ticket, request: JoinRequest, member_id: str, error: ErrorCode, out: Outbox) -> None:
    out.reply(ticket, requests.for_join_version(requests.join_error(member_id, error), request.api_version))


def _join_new(
    group: ClassicGroup, ticket: Ticket, request: JoinRequest, rng: random.Random, out: Outbox
) -> None:
    """Handle a JoinGroup without a member id: generate one, and add the client or tell it to join again with that id."""
    instance_id = request.group_instance_id
    prefix = request.client_id if instance_id is None else instance_id
    member_id = f"{_truncate_id_prefix(prefix)}-{new_uuid(rng)}"
    if instance_id is not None:
        if instance_id in group.static_members:
            rejoin_static(group, ticket, request, member_id, out)
        else:
            _add_member(group, ticket, request, member_id, out)
    elif request.api_version >= KNOWN_MEMBER_ID_REQUIRED:
        # A client that times out before it learns its id joins again as a new member. Sending the id first keeps such
        # retries from adding members. The session timer removes the pending member if the client never returns.
        group.pending_join.add(member_id)
        out.arm(session_key(group, member_id), request.session_timeout_ms)
        _reject_join(ticket, request, member_id, ErrorCode.MEMBER_ID_REQUIRED, out)
    else:
        _add_member(group, ticket, request, member_id, out)


def _join_known(group: ClassicGroup, ticket: Ticket, request: JoinRequest, out: Outbox) -> None:
    """Handle a JoinGroup with a member id, from a pending member or from a member that rejoins."""
    member_id = request.member_id
    if member_id in group.pending_join:
        if request.group_instance_id is not None:
            # Static members never get an id in advance.
            _reject_join(ticket, request, member_id, ErrorCode.UNKNOWN_SERVER_ERROR, out)
        else:
            _add_member(group, ticket, request, member_id, out)
        return
    error = group.validate_member(member_id, request.group_instance_id)
    if error is not ErrorCode.NONE:
        _reject_join(ticket, request, member_id, error, out)
        return
    member = group.members[member_id]
    reason = _rebalance_reason(group, member, request)
    if reason is None:
        # Repeat the earlier JoinGroup response, which may have been lost.
        body = join_success(group, member_id)
        # The assignment is settled, so nothing is left to compute from the member list.
        if group.state is GroupState.STABLE:
            body["members"] = []
        out.reply(ticket, requests.for_join_version(body, request.api_version))
        return
    group.update(member, request.protocols, (request.rebalance_timeout_ms, request.session_timeout_ms))
    group.park_join(member, Waiter(ticket, request.api_version), out)
    if group.state is not GroupState.PREPARING_REBALANCE:
        out.note_trigger(group.group_id, Cause.REJOINED, member.member_id, member, request.reason)
    rebalance_or_complete(group, reason, out)


def _rebalance_reason(group: ClassicGroup, member: Member, request: JoinRequest) -> str | None:
    """Return why a member's JoinGroup requires a rebalance, or None if it does not."""
    client_reason = quoted(request.reason or "none")
    if group.state is GroupState.PREPARING_REBALANCE:
        return f"member {quoted(member.member_id)} rejoins; client reason: {client_reason}"
    if group.state is GroupState.STABLE and group.leader_id == member.member_id:
        # A leader also rejoins for changes that no member's metadata shows, such as new partitions.
        return f"leader {quoted(member.member_id)} rejoins; client reason: {client_reason}"
    if member.protocols != request.protocols:
        return f"member {quoted(member.member_id)} has new metadata; client reason: {client_reason}"
    return None


def _add_member(
    group: ClassicGroup, ticket: Ticket, request: JoinRequest, member_id: str, out: Outbox
) -> None:
    """Add a new member, park its JoinGroup, and start a rebalance unless one is running."""
    member = Member(
        member_id,
        request.group_instance_id,
        request.client_id,
        request.client_host,
        request.rebalance_timeout_ms,
        request.session_timeout_ms,
        request.protocol_type,
        request.protocols,
        is_new=True,
    )
    # A member that arrives during the initial delay of an empty group extends that delay. See `on_join_timer`.
    if group.state is GroupState.PREPARING_REBALANCE and group.previous_state is GroupState.EMPTY:
        group.new_member_added = True
    group.add(member, Waiter(ticket, request.api_version))
    # A new member sends no heartbeats yet, and a lost connection goes unnoticed while its request is parked. This timeout
    # keeps clients that give up and retry from filling the group with abandoned members.
    out.arm(session_key(group, member_id), out.config.new_member_join_timeout_ms)
    out.note_trigger(group.group_id, Cause.JOINED, member.member_id, member, request.reason)
    reason = quoted(request.reason or "none")
    rebalance_or_complete(group, f"new member {quoted(member_id)}; client reason: {reason}", out)


def _truncate_id_prefix(prefix: str) -> str:
    """Cut a client's name so that a member id made from it fits into the group record. A split character is dropped."""
    data = prefix.encode()
    return prefix if len(data) <= _MAX_NAME_BYTES else data[:_MAX_NAME_BYTES].decode(errors="ignore")


@dataclass(frozen=True, slots=True)
class _BeforeRejoin:
    """The state before a static member rejoined, for rolling back if the write fails."""

    member_id: str
    leader_id: str | None
    protocols: Protocols
    timeouts_ms: tuple[int, int]
    """The rebalance timeout and the session timeout."""


def rejoin_static(
    group: ClassicGroup, ticket: Ticket, request: JoinRequest, new_member_id: str, out: Outbox
) -> None:
    """Let a restarted client take over the static member that has its group instance id.

    The member gets `new_member_id`, which fences the previous process. If the group is stable and its protocol stays the
    same, the member keeps its assignment, and the other members notice nothing. Otherwise it takes part in a rebalance.
    """
    instance_id = request.group_instance_id
    assert instance_id is not None
    old_member_id = group.static_members[instance_id]
    old = group.members[old_member_id]
    before = _BeforeRejoin(
        old_member_id, group.leader_id, old.protocols, (old.rebalance_timeout_ms, old.session_timeout_ms)
    )
    out.cancel(session_key(group, old_member_id))
    member = group.rename_static(instance_id, new_member_id, out)
    group.update(member, request.protocols, (request.rebalance_timeout_ms, request.session_timeout_ms))
    waiter = Waiter(ticket, request.api_version)
    group.park_join(member, waiter, out)
    renew_session(group, member, out)
    out.note(
        f"group {quoted(group.group_id)}: static member {quoted(instance_id)} is now {quoted(new_member_id)}, "
        f"was {quoted(old_member_id)}"
    )
    reason = f"static member {quoted(instance_id)} rejoins; client reason: {quoted(request.reason or 'none')}"
    if group.state is GroupState.STABLE and group.select_protocol() == group.protocol_name:
        _write_new_id(group, member, waiter, before, out)
        return
    _note_restart(group, old_member_id, member, out)
    if group.state is GroupState.PREPARING_REBALANCE:
        complete_if_all_joined(group, out)
    else:
        # Either the group is stable and the member's new metadata changes the selected protocol. Or the group is in the
        # sync phase, in which the leader assigns partitions to the old member id, so the new id would get none.
        prepare_rebalance(group, reason, out)


def _write_new_id(
    group: ClassicGroup, member: Member, waiter: Waiter, before: _BeforeRejoin, out: Outbox
) -> None:
    """Store a static member's new id without a rebalance, and respond to its JoinGroup when the outcome is known.

    If the write fails, the member gets its old id, protocols and timeouts back.
    """

    def is_still_parked() -> bool:
        # Otherwise a rebalance has started since, and is responsible for this request.
        return group.state is GroupState.STABLE and member.awaiting_join is waiter

    def on_committed(out: Outbox) -> None:
        # After a failed write the client retries, which is no further restart.
        _note_restart(group, before.member_id, member, out)
        if not is_still_parked():
            return
        is_leader = group.leader_id == member.member_id
        body = join_success(group, member.member_id, skip_assignment=is_leader)
        if waiter.api_version < _FIRST_VERSION_WITH_SKIP_ASSIGNMENT:
            # An old client cannot be told to skip the assignment. Reporting the leader's id from before the restart has the
            # same effect, because a restarted leader then takes itself for a follower.
            body |= {"leader": before.leader_id or "", "members": [], "skip_assignment": False}
        group.respond_to_join(member, out, body)
        # The session timer may have fired without effect while the request was parked.
        renew_session(group, member, out)

    def on_failed(error: ErrorCode, out: Outbox) -> None:
        if not is_still_parked():
            return
        body = join_success(group, member.member_id)
        body |= {
            "error_code": error,
            "member_id": UNKNOWN_MEMBER_ID,
            "leader": before.leader_id or "",
            "members": [],
        }
        group.respond_to_join(member, out, body)
        group.update(member, before.protocols, before.timeouts_ms)
        out.cancel(session_key(group, member.member_id))
        assert member.group_instance_id is not None
        group.rename_static(member.group_instance_id, before.member_id, out)
        renew_session(group, member, out)

    group.write(group.assignments(), out)
    out.when_committed(on_committed)
    out.when_failed(on_failed)


def rebalance_or_complete(group: ClassicGroup, reason: str, out: Outbox) -> None:
    """After a change of membership or metadata, start a rebalance or try to complete the current join phase."""
    if group.state in PREVIOUS_STATES[GroupState.PREPARING_REBALANCE]:
        prepare_rebalance(group, reason, out)
    else:
        complete_if_all_joined(group, out)


def prepare_rebalance(group: ClassicGroup, reason: str, out: Outbox) -> None:
    """Start the join phase for the next generation, and abandon the sync phase if one is running.

    `reason` is for the log. The join phase completes within this call if no member is missing.
    """
    if group.state is GroupState.COMPLETING_REBALANCE:
        reset_assignments(group, ErrorCode.REBALANCE_IN_PROGRESS, out)
    group.pending_sync.clear()
    out.cancel(sync_key(group))
    was_empty = group.state is GroupState.EMPTY
    group.transition_to(GroupState.PREPARING_REBALANCE, out.now_ms)
    out.note(
        f"group {quoted(group.group_id)}: preparing to rebalance generation {group.generation} ({reason})"
    )
    if was_empty:
        # The instances of an application usually start together. Waiting for them saves one rebalance for each.
        delay_ms = out.config.initial_rebalance_delay_ms
        group.new_member_added = False
        group.initial_wait = InitialWait(delay_ms, remaining_ms=max(group.rebalance_timeout_ms - delay_ms, 0))
        out.arm(join_key(group), delay_ms)
    elif group.has_all_members_joined:
        complete_join(group, out)
    else:
        out.arm(join_key(group), group.rebalance_timeout_ms)


def complete_if_all_joined(group: ClassicGroup, out: Outbox) -> None:
    """Complete the join phase if all members have joined. The initial delay of an empty group is never cut short."""
    if (
        group.state is GroupState.PREPARING_REBALANCE
        and group.previous_state is not GroupState.EMPTY
        and group.has_all_members_joined
    ):
        complete_join(group, out)


def on_join_timer(group: ClassicGroup, out: Outbox) -> None:
    """Complete the join phase, or extend the initial delay if new members arrived during it."""
    if group.state is not GroupState.PREPARING_REBALANCE:
        return
    wait = group.initial_wait
    if wait is None or not group.new_member_added or wait.remaining_ms == 0:
        complete_join(group, out)
        return
    # Members are still arriving, so wait once more. All delays together are limited by the rebalance timeout.
    group.new_member_added = False
    next_delay_ms = min(out.config.initial_rebalance_delay_ms, wait.remaining_ms)
    group.initial_wait = InitialWait(next_delay_ms, remaining_ms=max(wait.remaining_ms - wait.delay_ms, 0))
    out.arm(join_key(group), next_delay_ms)


def complete_join(group: ClassicGroup, out: Outbox) -> None:
    """End the join phase: start the next generation, and respond to all parked JoinGroup requests.

    Dynamic members that have not rejoined are removed. Static members may be restarting, so they stay until their sessions
    expire. If no member is left, the group becomes empty. Otherwise the sync phase begins.
    """
    out.cancel(join_key(group))
    missing = [member for member in group.members.values() if member.awaiting_join is None]
    for member in missing:
        if member.group_instance_id is None:
            out.note_trigger(group.group_id, Cause.REBALANCE_TIMEOUT, member.member_id, member)
            remove_member(group, member.member_id, out)
            out.note(
                f"group {quoted(group.group_id)}: member {quoted(member.member_id)} did not rejoin in time"
            )
    group.initial_wait = None
    has_leader = group.elect_joined_leader()
    if not has_leader and group.members:
        # Only static members remain, and none rejoined. Wait until one does or their sessions expire.
        out.arm(join_key(group), max(group.rebalance_timeout_ms, _MIN_JOIN_EXTENSION_MS))
        return
    group.init_next_generation(out.now_ms)
    if group.state is GroupState.EMPTY:
        out.note(f"group {quoted(group.group_id)}: empty in generation {group.generation}")
        # Losing this record is harmless. The previous generation returns after a failover, and its members expire.
        group.write({}, out)
        return
    out.note(
        f"group {quoted(group.group_id)}: generation {group.generation} of {len(group.members)} members, "
        f"protocol {quoted(group.protocol_name)}, leader {quoted(group.leader_id)}"
    )
    for member in group.members.values():
        group.respond_to_join(member, out, join_success(group, member.member_id))
        renew_session(group, member, out)
        member.is_new = False
        group.pending_sync.add(member.member_id)
    out.arm(sync_key(group), group.rebalance_timeout_ms)


def record_sync(group: ClassicGroup, member_id: str, out: Outbox) -> None:
    """Note that a member has sent its SyncGroup, and stop the sync timer once all members have."""
    group.pending_sync.discard(member_id)
    if not group.pending_sync:
        out.cancel(sync_key(group))


def on_sync_timer(group: ClassicGroup, out: Outbox) -> None:
    """Remove the members that joined but did not sync in time, and rebalance."""
    if group.state not in (GroupState.COMPLETING_REBALANCE, GroupState.STABLE) or not group.pending_sync:
        return
    missing = sorted(group.pending_sync)
    for member_id in missing:
        _note_departure(group, member_id, Cause.REBALANCE_TIMEOUT, out)
        remove_member(group, member_id, out)
    prepare_rebalance(group, f"members {quoted_all(missing)} did not sync in time", out)


def set_assignments(group: ClassicGroup, assignments: Mapping[str, bytes], out: Outbox) -> None:
    """Apply the leader's assignment and respond to all parked SyncGroup requests."""
    assert group.state is GroupState.COMPLETING_REBALANCE, group.state
    for member in group.members.values():
        member.assignment = assignments.get(member.member_id, b"")
        was_parked = group.respond_to_sync(member, out, sync_success(group, member))
        if was_parked:
            renew_session(group, member, out)


def reset_assignments(group: ClassicGroup, error: ErrorCode, out: Outbox) -> None:
    """Clear the assignments and fail all parked SyncGroup requests with `error`."""
    assert group.state is GroupState.COMPLETING_REBALANCE, group.state
    for member in group.members.values():
        member.assignment = b""
        was_parked = group.respond_to_sync(member, out, requests.sync_error(error))
        if was_parked:
            renew_session(group, member, out)


def sync(group: ClassicGroup, ticket: Ticket, request: SyncRequest, out: Outbox) -> None:
    """Respond to a SyncGroup, or park it."""
    error = _sync_error(group, request)
    if error is not ErrorCode.NONE:
        out.reply(ticket, requests.sync_error(error))
        return
    member = group.members[request.member_id]
    record_sync(group, request.member_id, out)
    if group.state is GroupState.STABLE:
        out.reply(ticket, sync_success(group, member))
        return
    group.park_sync(member, Waiter(ticket, request.api_version), out)
    if group.leader_id == request.member_id:
        _write_assignments(group, request, out)


def _sync_error(group: ClassicGroup, request: SyncRequest) -> ErrorCode:
    """Return the error for a SyncGroup, or NONE if it comes from a member of the current generation and may proceed."""
    if group.state is GroupState.EMPTY:
        return ErrorCode.UNKNOWN_MEMBER_ID
    error = group.validate_member(request.member_id, request.group_instance_id)
    if error is not ErrorCode.NONE:
        return error
    if request.generation_id != group.generation:
        return ErrorCode.ILLEGAL_GENERATION
    if _contradicts(request.protocol_type, group.protocol_type):
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    if _contradicts(request.protocol_name, group.protocol_name):
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    if group.state is GroupState.PREPARING_REBALANCE:
        return ErrorCode.REBALANCE_IN_PROGRESS
    return ErrorCode.NONE


def _contradicts(requested: str | None, chosen: str | None) -> bool:
    """Whether a request names another value than the group has chosen. Old clients send None, which matches anything."""
    return requested is not None and chosen is not None and requested != chosen


def _write_assignments(group: ClassicGroup, request: SyncRequest, out: Outbox) -> None:
    """Store the leader's assignment. The parked SyncGroup requests get their responses when the outcome is known."""
    assignments = dict(request.assignments)
    unassigned = [member_id for member_id in group.members if member_id not in assignments]
    if unassigned:
        out.note(f"group {quoted(group.group_id)}: the leader assigned nothing to {quoted_all(unassigned)}")

    def is_still_awaited() -> bool:
        # Another rebalance may begin while the record is replicated. It answers the parked requests itself.
        return group.state is GroupState.COMPLETING_REBALANCE and group.generation == request.generation_id

    def on_committed(out: Outbox) -> None:
        if is_still_awaited():
            set_assignments(group, assignments, out)
            group.transition_to(GroupState.STABLE, out.now_ms)
            out.note_assignment(group.group_id)

    def on_failed(error: ErrorCode, out: Outbox) -> None:
        if is_still_awaited():
            reset_assignments(group, error, out)
            rebalance_or_complete(group, f"{error.name} when storing the assignment", out)

    group.write(assignments, out)
    out.when_committed(on_committed)
    out.when_failed(on_failed)


def heartbeat(group: ClassicGroup, request: HeartbeatRequest, out: Outbox) -> ErrorCode:
    """Renew a member's session and tell it whether to rejoin."""
    error = group.validate_member(request.member_id, request.group_instance_id)
    if error is not ErrorCode.NONE:
        return error
    if request.generation_id != group.generation:
        return ErrorCode.ILLEGAL_GENERATION
    renew_session(group, group.members[request.member_id], out)
    if group.state is GroupState.PREPARING_REBALANCE:
        return ErrorCode.REBALANCE_IN_PROGRESS
    return ErrorCode.NONE


def leave(group: ClassicGroup, ticket: Ticket, request: LeaveRequest, out: Outbox) -> None:
    """Remove members. If the group becomes empty, the response waits until its record is committed."""
    results = []
    departed = []
    for leaver in request.members:
        error = _leave_one(group, leaver, out)
        results.append((leaver.member_id, leaver.group_instance_id, error))
        if error is ErrorCode.NONE:
            departed.append(leaver)
    if departed:
        if group.state in (GroupState.STABLE, GroupState.COMPLETING_REBALANCE):
            rebalance_or_complete(group, _describe_departure(departed), out)
        else:
            complete_if_all_joined(group, out)
    out.reply_when_committed(ticket, requests.leave(results, request.api_version), requests.leave_error)


def _describe_departure(departed: list[LeavingMember]) -> str:
    """Return the reason for the rebalance that these members cause, for the log."""
    names = quoted_all([leaver.member_id or str(leaver.group_instance_id) for leaver in departed])
    reasons = {leaver.reason for leaver in departed if leaver.reason}
    return f"{names} left; client reason: {quoted_all(sorted(reasons)) or 'none'}"


def _leave_one(group: ClassicGroup, leaver: LeavingMember, out: Outbox) -> ErrorCode:
    """Remove one member or pending member and return NONE, or return why the request does not identify one."""
    member_id = leaver.member_id
    if not member_id:
        # Admin clients identify static members by instance id alone.
        instance_id = leaver.group_instance_id
        if instance_id is None or instance_id not in group.static_members:
            return ErrorCode.UNKNOWN_MEMBER_ID
        member_id = group.static_members[instance_id]
    elif member_id not in group.pending_join:
        error = group.validate_member(member_id, leaver.group_instance_id)
        if error is not ErrorCode.NONE:
            return error
    _note_departure(group, member_id, Cause.LEFT, out, leaver.reason)
    remove_member(group, member_id, out)
    return ErrorCode.NONE


def on_session_timer(group: ClassicGroup, member_id: str, out: Outbox) -> None:
    """Drop a member whose session deadline has passed, unless it is parked and cannot send heartbeats."""
    member = group.members.get(member_id)
    if member is None and member_id not in group.pending_join:
        return
    if member is not None and member.has_satisfied_heartbeat:
        return
    _note_departure(group, member_id, Cause.SESSION_TIMEOUT, out)
    remove_member(group, member_id, out)
    out.note(f"group {quoted(group.group_id)}: session of member {quoted(member_id)} expired")
    if group.state in (GroupState.STABLE, GroupState.COMPLETING_REBALANCE):
        # A pending member is not part of the generation, so its expiry needs no rebalance.
        if member is not None:
            rebalance_or_complete(group, f"session of member {quoted(member_id)} expired", out)
    elif group.state is GroupState.PREPARING_REBALANCE and group.has_all_members_joined:
        complete_join(group, out)


def _note_departure(
    group: ClassicGroup, member_id: str, cause: Cause, out: Outbox, client_reason: str | None = None
) -> None:
    """Report why a member is about to be removed. A pending member causes no rebalance, and is ignored."""
    if member_id in group.members:
        member = group.members[member_id]
        detection_ms = member.session_timeout_ms if cause is Cause.SESSION_TIMEOUT else 0
        out.note_trigger(group.group_id, cause, member_id, member, client_reason, detection_ms=detection_ms)


def _note_restart(group: ClassicGroup, old_member_id: str, member: Member, out: Outbox) -> None:
    out.note_trigger(group.group_id, Cause.RESTARTED, old_member_id, member)
    out.note_trigger(group.group_id, Cause.JOINED, member.member_id, member)


def session_key(group: ClassicGroup, member_id: str) -> TimerKey:
    """Return the key of the session timer of a member or pending member."""
    return SESSION, group.group_id, member_id


def join_key(group: ClassicGroup) -> TimerKey:
    """Return the key of the join phase's timer."""
    return JOIN, group.group_id


def sync_key(group: ClassicGroup) -> TimerKey:
    """Return the key of the sync phase's timer."""
    return SYNC, group.group_id


def renew_session(group: ClassicGroup, member: Member, out: Outbox) -> None:
    """Restart a member's session timer."""
    out.arm(session_key(group, member.member_id), member.session_timeout_ms)


def remove_member(group: ClassicGroup, member_id: str, out: Outbox) -> None:
    """Remove a member and cancel its timer. The caller decides whether to rebalance."""
    group.remove(member_id, out)
    out.cancel(session_key(group, member_id))
