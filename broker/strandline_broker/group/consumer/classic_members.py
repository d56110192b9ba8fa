"""Serves clients of the classic protocol that are members of a consumer group (KIP-848).

An application switches to the consumer protocol with a rolling restart, so for a while its group has members of both
protocols. The coordinator computes the assignment for all of them, and moves each member towards its *target*, the
partitions that it should end up with. A classic member knows nothing of this. It sees ordinary rebalances, in which it is
never the leader:

1. Heartbeat returns REBALANCE_IN_PROGRESS when the member can take a step towards its target.
2. The member sends JoinGroup, which takes that step. The response has the member's epoch in place of a generation.
3. The member sends SyncGroup, which returns the partitions that it may consume now.

No request waits for another member. A member that does not send the next request within its rebalance timeout is removed.

`GroupShard` calls these functions. Each returns the response or raises KafkaError, after which the shard undoes the changes
that were recorded in `out`.

Source: Kafka 4.2, `GroupMetadataManager.classicGroupJoinToConsumerGroup` and its siblings.
"""

import random

from strandline_broker.group import requests
from strandline_broker.group.classic.group import CONSUMER_PROTOCOL_TYPE
from strandline_broker.group.classic.protocol import KNOWN_MEMBER_ID_REQUIRED
from strandline_broker.group.consumer import embedded, membership, migration, patterns, reconciliation
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.consumer.heartbeat import new_member_id
from strandline_broker.group.consumer.membership import JOIN, SYNC
from strandline_broker.group.consumer.records import ClassicMetadata, Member, MemberState
from strandline_broker.group.modern import target
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.records import MAX_STRING_BYTES
from strandline_broker.group.registry import GroupRegistry
from strandline_broker.group.requests import (
    HeartbeatRequest,
    JoinRequest,
    LeaveRequest,
    MutableBody,
    SyncRequest,
)
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError


def join(
    groups: GroupRegistry, group: ConsumerGroup, request: JoinRequest, rng: random.Random, out: Outbox
) -> MutableBody:
    """Handle JoinGroup: add or update the member, and move it one step towards its target.

    The group becomes a classic group again if this request replaces its last member of the consumer protocol, which happens
    when a static member restarts with the classic protocol.
    """
    if out.config.consumer_migration_policy == "disabled":  # since Kafka 4.2.2
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    member_id = request.member_id or new_member_id(rng)
    instance_id = request.group_instance_id
    membership.check_size(group, member_id, out)
    subscription = _read_subscription(group, request)
    if not request.member_id and instance_id is None and request.api_version >= KNOWN_MEMBER_ID_REQUIRED:
        # A new dynamic member is only given its id, and must join again with it (KIP-394).
        body = requests.join_error(member_id, ErrorCode.MEMBER_ID_REQUIRED)
        return requests.for_join_version(body, request.api_version)

    # A static member that joins without a member id has restarted, and takes over from the member with its instance id.
    previous_member_id = group.static_members.get(instance_id or "")
    if request.member_id and instance_id is not None:
        group.require_member(member_id, instance_id)
    elif previous_member_id is not None:
        membership.replace_static_member(group, previous_member_id, member_id, out)
    old = group.members.get(member_id) or Member()
    new = old._replace(
        instance_id=instance_id or old.instance_id,
        rack_id=subscription.rack_id or old.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        topic_names=subscription.topics,
        pattern="",
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        classic=ClassicMetadata(request.session_timeout_ms, request.protocols),
    )
    membership.update_member(group, member_id, new, out)
    patterns.drop_if_unused(group, old.pattern, out)
    resubscribed = (new.topic_names, new.pattern) != (old.topic_names, old.pattern)

    has_restarted_as_classic = previous_member_id is not None and old.classic is None
    if has_restarted_as_classic and migration.may_downgrade(group, (), out):
        # No member with the consumer protocol remains.
        if not resubscribed:
            membership.reconcile(group, member_id, subscription.owned, out, resubscribed=False)
        membership.stop_timers(group, list(group.members), out)
        migration.downgrade(groups, group, (), out)
    else:
        group.update_epoch(out, bump=resubscribed)
        target.update_target(group, out)
        membership.reconcile(group, member_id, subscription.owned, out, resubscribed=resubscribed)
        membership.renew_session(group, member_id, out)
        # The member has rejoined in time. Its next deadline is for the SyncGroup.
        out.cancel((JOIN, group.group_id, member_id))
        out.arm((SYNC, group.group_id, member_id), request.rebalance_timeout_ms)

    # No member is the leader, so the leader's id and the member list stay empty. `join_error` supplies those empty fields.
    return requests.join_error(member_id, ErrorCode.NONE) | {
        "generation_id": group.current(member_id).epoch,
        "protocol_type": CONSUMER_PROTOCOL_TYPE,
        "protocol_name": request.protocols[0][0],
    }


def _read_subscription(group: ConsumerGroup, request: JoinRequest) -> embedded.Subscription:
    """Check that a JoinGroup fits the group, and return the subscription of its preferred protocol. Raises KafkaError.

    The member must support a protocol that all other classic members support. The coordinator does not use that protocol
    itself, but the group needs one if it becomes a classic group again.
    """
    has_common_protocol = any(
        group.classic_protocols[name] == group.classic_count for name, _ in request.protocols
    )
    if request.protocol_type != CONSUMER_PROTOCOL_TYPE or not has_common_protocol:
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if len(request.member_id.encode()) > MAX_STRING_BYTES:
        raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
    _, preferred_metadata = request.protocols[0]
    try:
        return embedded.decode_subscription(preferred_metadata, group.cluster)
    except DecodeError as error:
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL) from error


def sync(group: ConsumerGroup, request: SyncRequest, out: Outbox) -> MutableBody:
    """Handle SyncGroup: return the partitions that the member may consume, encoded as a leader would have sent them."""
    member_id = request.member_id
    protocol, subscription = _require_classic(group, request).protocols[0]
    if request.protocol_type not in (None, CONSUMER_PROTOCOL_TYPE):
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    if request.protocol_name not in (None, protocol):
        raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    current = group.current(member_id)
    # The group has changed since the member's join, so the member must rejoin. The exception is a member with partitions to
    # revoke. It keeps its old epoch on purpose, and needs this response to learn which partitions to give up.
    if group.epoch > current.epoch and current.state is not MemberState.UNREVOKED_PARTITIONS:
        _start_rejoin_deadline(group, member_id, out)
        raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
    out.cancel((SYNC, group.group_id, member_id))
    membership.renew_session(group, member_id, out)
    return {
        "error_code": ErrorCode.NONE,
        "protocol_type": request.protocol_type,
        "protocol_name": request.protocol_name,
        "assignment": embedded.encode_assignment(current.assigned, subscription, group.cluster),
    }


def heartbeat(group: ConsumerGroup, request: HeartbeatRequest, out: Outbox) -> MutableBody:
    """Handle Heartbeat: renew the session, and raise REBALANCE_IN_PROGRESS if the member should send JoinGroup."""
    member_id = request.member_id
    _require_classic(group, request)
    membership.renew_session(group, member_id, out)
    if _should_rejoin(group, member_id):
        _start_rejoin_deadline(group, member_id, out)
        raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS)
    return requests.error_only(ErrorCode.NONE)


def _should_rejoin(group: ConsumerGroup, member_id: str) -> bool:
    """Whether a JoinGroup would move the member towards its target."""
    current = group.current(member_id)
    if current.epoch < group.epoch:
        return True
    if current.state is MemberState.UNRELEASED_PARTITIONS:
        # The member waits for partitions of other members. Rejoining is worthwhile once all of them are free.
        return not reconciliation.is_waiting_for_release(group, member_id)
    return current.state is not MemberState.STABLE


def leave(groups: GroupRegistry, group: ConsumerGroup, request: LeaveRequest, out: Outbox) -> MutableBody:
    """Handle LeaveGroup. Admin clients also use it to remove members of the consumer protocol."""
    results = []
    # An ordered set, because a request may name a member twice.
    leaving: dict[str, None] = {}
    for leaver in request.members:
        instance_id = leaver.group_instance_id
        # An admin client may name a static member by its instance id alone.
        member_id = leaver.member_id or group.static_members.get(instance_id or "", "")
        error = ErrorCode.NONE
        try:
            group.require_member(member_id, instance_id)
            leaving[member_id] = None
        except KafkaError as rejection:
            error = rejection.code
        results.append((leaver.member_id, instance_id, error))
    if leaving:
        membership.remove_members(groups, group, leaving, "of a LeaveGroup request", out)
    return requests.leave(results, request.api_version)


def _require_classic(group: ConsumerGroup, request: SyncRequest | HeartbeatRequest) -> ClassicMetadata:
    """Return the sender's classic metadata. Raises KafkaError unless it is a classic member and has its current epoch."""
    classic = group.require_member(request.member_id, request.group_instance_id).classic
    if classic is None:
        raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID)
    if request.generation_id != group.current(request.member_id).epoch:
        raise KafkaError(ErrorCode.ILLEGAL_GENERATION)
    return classic


def _start_rejoin_deadline(group: ConsumerGroup, member_id: str, out: Outbox) -> None:
    """Give the member one rebalance timeout to rejoin. A repeated call does not extend the deadline."""
    key = JOIN, group.group_id, member_id
    if not out.is_armed(key):
        out.arm(key, group.members[member_id].rebalance_timeout_ms)
