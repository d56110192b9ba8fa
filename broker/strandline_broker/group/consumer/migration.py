"""Converts a running classic group into a consumer group (an *upgrade*), and back (a *downgrade*).

This lets an application change its group protocol with a rolling restart. The group is upgraded when the first member that
uses ConsumerGroupHeartbeat joins, and downgraded when the last such member is gone. In between, `classic_members` serves
the members that still use the classic protocol.

The classic generation becomes the epoch of the group and of its members, and a downgrade turns the group epoch into the
generation. Classic members can therefore keep committing with the number that they know. The tombstones of the old group
and the records of the new one are in one batch, so a crash leaves one group or the other.

An upgrade builds three records per member. For a large group that would block the event loop, so the work is split into
steps of a few milliseconds:

1. The heartbeat of the joining member calls `upgrade`, which converts the first step of members into an `UpgradeDraft`.
   For a small group that is all, and the upgrade completes at once.
2. Otherwise the member gets COORDINATOR_LOAD_IN_PROGRESS. The `UPGRADE` timer converts the other steps, while the classic
   group keeps running.
3. The member retries. `upgrade` converts the members that have changed meanwhile, and replaces the group.
4. If no retry arrives, the `DROP_DRAFT` timer discards the draft.

Every conversion to a classic group starts a rebalance, which survives a failover. Meanwhile the group's record has
members but no leader, and a coordinator that loads this record rebalances. Kafka reads it as a stable group.

Source: Kafka 4.2, `ConsumerGroup.fromClassicGroup`, `ClassicGroup.fromConsumerGroup`.
"""

from collections.abc import Collection
from functools import partial
from typing import NamedTuple

from strandline_broker.group import requests
from strandline_broker.group.classic import group as classic_group
from strandline_broker.group.classic import protocol as classic_protocol
from strandline_broker.group.classic.group import CONSUMER_PROTOCOL_TYPE, ClassicGroup, GroupState
from strandline_broker.group.consumer import embedded
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.consumer.records import ClassicMetadata, Current, Member
from strandline_broker.group.modern.assignors import Assignment
from strandline_broker.group.modern.group import GroupEpoch, Part
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.modern.steps import STEP_WORK
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.registry import GroupRegistry
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError, quoted

# The kinds of this module's timers. Their keys are (kind, group id).
UPGRADE = "upgrade"
DROP_DRAFT = "drop-upgrade-draft"
#: How long a draft waits for the joining member's retry.
_DRAFT_LIFETIME_MS = 30_000
# The estimated cost of converting one member, and of each topic in its assignment. One unit is about a microsecond, and a
# step ends after `STEP_WORK` units.
_MEMBER_WORK = 50
_TOPIC_WORK = 4
#: The three records of a member: its metadata, its target assignment and its current assignment.
_MEMBER_PARTS = (Part.MEMBER, Part.TARGET, Part.CURRENT)


class _Source(NamedTuple):
    """The values from which a member's records were built. If any of them changes, the member is converted again."""

    generation: int
    protocols: classic_group.Protocols
    assignment: bytes
    rebalance_timeout_ms: int
    session_timeout_ms: int


class UpgradeDraft:
    """The consumer group that a classic group will become, and the records of its members. No request sees the draft."""

    def __init__(self, group_id: str, cluster: ClusterMetadata) -> None:
        self.group = ConsumerGroup(group_id, cluster)
        # By member id, the encoded (key, value) records that `upgrade` will append.
        self.records: dict[str, list[tuple[bytes, bytes | None]]] = {}
        # By member id, what those records were built from.
        self._sources: dict[str, _Source] = {}

    def catch_up(self, classic: ClassicGroup) -> bool:
        """Convert one step of the members that are new or have changed. Return whether the draft is now complete.

        Raises KafkaError(GROUP_ID_NOT_FOUND) if a member cannot be converted.
        """
        departed_ids = self._sources.keys() - classic.members.keys()
        for member_id in departed_ids:
            del self._sources[member_id], self.records[member_id]
            for part in _MEMBER_PARTS:
                self.group.apply(part, member_id, None)
        work = 0
        for member_id, classic_member in classic.members.items():
            # This is a plain tuple with the fields of `_Source`, because every step compares it for every member.
            source = (
                classic.generation,
                classic_member.protocols,
                classic_member.assignment,
                classic_member.rebalance_timeout_ms,
                classic_member.session_timeout_ms,
            )
            if self._sources.get(member_id) == source:
                continue
            if work >= STEP_WORK:
                return False
            work += self._convert_and_store(classic, classic_member)
            self._sources[member_id] = _Source(*source)
        return True

    def _convert_and_store(self, classic: ClassicGroup, classic_member: classic_group.Member) -> int:
        """Add a member to the draft or replace it there, and return the units of work that this took.

        The member's classic assignment becomes both its target and its current assignment, so no partition moves.
        """
        member, assignment = _to_consumer_member(self.group.cluster, classic, classic_member)
        epoch = classic.generation
        owned = {topic_id: dict.fromkeys(sorted(indexes), epoch) for topic_id, indexes in assignment.items()}
        records = self.records[classic_member.member_id] = []
        values = member, assignment, Current(epoch, epoch, assigned=owned)
        for part, value in zip(_MEMBER_PARTS, values, strict=True):
            records.append(self.group.encode(part, classic_member.member_id, value))
            self.group.apply(part, classic_member.member_id, value)
        assignment_work = sum(_TOPIC_WORK + len(indexes) // 2 for indexes in assignment.values())
        return _MEMBER_WORK + len(member.topic_names) + assignment_work


def continue_upgrade(classic: ClassicGroup, out: Outbox) -> None:
    """Build the next step of the group's draft, if it has one. The `UPGRADE` timer calls this."""
    if classic.upgrade_draft is None:
        return
    try:
        is_complete = classic.upgrade_draft.catch_up(classic)
    except KafkaError as error:
        # The joining member's retry stops at the same member, and receives this error.
        out.note(f"group {quoted(classic.group_id)}: {quoted(error.message)}")
        return
    if not is_complete:
        out.arm((UPGRADE, classic.group_id), 0)


def upgrade(groups: GroupRegistry, classic: ClassicGroup, out: Outbox) -> ConsumerGroup:
    """Replace a classic group that has members with a consumer group, and return the new group.

    The caller starts the members' timers. Raises KafkaError GROUP_ID_NOT_FOUND if the group cannot be upgraded, and
    COORDINATOR_LOAD_IN_PROGRESS if the draft needs more steps, in which case the client retries.
    """
    if out.config.consumer_migration_policy not in ("bidirectional", "upgrade"):
        raise _cannot_upgrade(classic, "online upgrade is disabled")
    if not classic.uses_consumer_protocol:
        raise _cannot_upgrade(classic, "the group does not use the consumer embedded protocol")
    if len(classic.members) > out.config.consumer_max_size:
        raise _cannot_upgrade(classic, "the group size exceeds the consumer group maximum size")
    draft: UpgradeDraft = classic.upgrade_draft or UpgradeDraft(classic.group_id, groups.cluster)
    is_complete = draft.catch_up(classic)
    if not is_complete:
        classic.upgrade_draft = draft
        out.arm((UPGRADE, classic.group_id), 0)
        out.arm((DROP_DRAFT, classic.group_id), _DRAFT_LIFETIME_MS)
        raise KafkaError(
            ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
            f"Group {classic.group_id} is being upgraded to a consumer group.",
        )
    classic.upgrade_draft = None
    _fail_parked_requests(classic, out)
    group, epoch = draft.group, classic.generation
    groups.replace(group, out)
    # These records need no undo of their own, because undoing `replace` discards the whole group.
    for member_id in classic.members:
        for key, value in draft.records[member_id]:
            out.record(key, value)
    # If the classic group was in a rebalance or left partitions unassigned, no leader will finish that work now, so the
    # group needs a new target. A hash of 0 looks like a change of the subscribed topics. The current heartbeat therefore
    # increases the group epoch even if it changes no subscription, as when a static member restarts.
    is_finished = classic.state is GroupState.STABLE and group.is_fully_assigned
    metadata_hash = groups.cluster.hash_of(group.subscribed_topics) if is_finished else 0
    group.write(Part.EPOCH, "", GroupEpoch(epoch, metadata_hash), out)
    group.write(Part.TARGET_EPOCH, "", epoch, out)
    out.note(f"group {quoted(group.group_id)}: upgrading to the consumer protocol in generation {epoch}")
    return group


def _fail_parked_requests(classic: ClassicGroup, out: Outbox) -> None:
    """Respond to the parked requests with REBALANCE_IN_PROGRESS, so that their members rejoin the consumer group."""
    error = ErrorCode.REBALANCE_IN_PROGRESS
    for member in classic.members.values():
        was_parked = classic.respond_to_join(member, out, requests.join_error(member.member_id, error))
        if not was_parked:
            was_parked = classic.respond_to_sync(member, out, requests.sync_error(error))
        if was_parked:
            # A parked member may have no timer, and needs one if the upgrade is undone.
            classic_protocol.renew_session(classic, member, out)


def _to_consumer_member(
    cluster: ClusterMetadata, classic: ClassicGroup, classic_member: classic_group.Member
) -> tuple[Member, Assignment]:
    """Return a classic member as a member of a consumer group, with its partitions. Raises KafkaError."""
    # The member's first protocol is the fallback, because a group has no protocol before its first generation, and a
    # rejoining member may have dropped the group's protocol.
    _, preferred_metadata = classic_member.protocols[0]
    metadata = dict(classic_member.protocols).get(classic.protocol_name or "", preferred_metadata)
    try:
        subscription = embedded.decode_subscription(metadata, cluster)
        assignment, has_user_data = embedded.decode_assignment(classic_member.assignment, cluster)
    except DecodeError as error:
        raise _cannot_upgrade(classic, "the embedded consumer protocol is malformed") from error
    if has_user_data:
        raise _cannot_upgrade(
            classic,
            "an unsupported custom assignor is in use. Switch to a default assignor before the upgrade",
        )
    member = Member(
        instance_id=classic_member.group_instance_id,
        rack_id=subscription.rack_id,
        client_id=classic_member.client_id,
        client_host=classic_member.client_host,
        topic_names=subscription.topics,
        rebalance_timeout_ms=classic_member.rebalance_timeout_ms,
        classic=ClassicMetadata(classic_member.session_timeout_ms, classic_member.protocols),
    )
    return member, assignment


def _cannot_upgrade(classic: ClassicGroup, reason: str) -> KafkaError:
    return KafkaError(
        ErrorCode.GROUP_ID_NOT_FOUND,
        f"Cannot upgrade classic group {classic.group_id} to consumer group because {reason}.",
    )


def may_downgrade(group: ConsumerGroup, leaving: Collection[str], out: Outbox) -> bool:
    """Whether the group can become a classic group once the `leaving` members are gone.

    At least one member must remain, all remaining members must be classic, and they must fit the size limit of classic
    groups. The migration policy must allow it, and a downgrade of about this size must not have failed before.
    """
    remaining = len(group.members) - len(leaving)
    leaving_classic = sum(group.members[member_id].classic is not None for member_id in leaving)
    remaining_classic = group.classic_count - leaving_classic
    if group.max_downgrade_members is not None and remaining > group.max_downgrade_members:
        return False
    if out.config.consumer_migration_policy not in ("bidirectional", "downgrade"):
        return False
    return remaining == remaining_classic and 0 < remaining <= out.config.max_size


def downgrade(groups: GroupRegistry, group: ConsumerGroup, leaving: Collection[str], out: Outbox) -> None:
    """Replace a consumer group with a classic group that has all its members except the `leaving` ones.

    The caller has checked `may_downgrade` and stopped the members' timers. A rebalance starts. Until it completes, a
    member's assignment is what the member still owns, because another upgrade would treat all other partitions as free.

    Kafka skips that rebalance if a static member has restarted with the same subscription. But only a rebalance tells a
    member that it is the leader, and in a classic group it is the leader's task to notice new partitions.
    """
    classic = ClassicGroup(
        group.group_id,
        GroupState.STABLE,
        state_timestamp_ms=out.now_ms,
        generation=group.epoch,
        readable=True,
    )
    for member_id, member in group.members.items():
        if member_id not in leaving:
            classic.add(_to_classic_member(member_id, member))
    protocol = classic.select_protocol()
    classic.protocol_name = protocol
    # `compute_subscribed_topics` would decode every subscription again, which is most of the time of a large downgrade.
    subscriptions = {group.members[member_id].topic_names for member_id in classic.members}
    classic.subscribed_topics = frozenset().union(*subscriptions)
    for classic_member in classic.members.values():
        owned = _owned_partitions(group.current(classic_member.member_id))
        classic_member.assignment = embedded.encode_assignment(
            owned, classic_member.metadata(protocol), groups.cluster
        )
        classic_protocol.renew_session(classic, classic_member, out)
    groups.replace(classic, out)
    # The record lacks the departed members, so no session would expire and start the rebalance again after a failover.
    classic.write(classic.assignments(), out, needs_rebalance=True)
    out.when_failed(partial(_postpone_oversized_downgrade, group, len(classic.members)))
    out.note(f"group {quoted(group.group_id)}: downgrading to the classic protocol in epoch {group.epoch}")
    classic_protocol.prepare_rebalance(classic, "the last member with the consumer protocol is gone", out)


def _owned_partitions(current: Current) -> dict[bytes, list[int]]:
    """Return a member's partitions by topic id, including those that it is revoking."""
    owned = {topic_id: list(indexes) for topic_id, indexes in current.assigned.items()}
    for topic_id, indexes in current.revoking.items():
        owned.setdefault(topic_id, []).extend(indexes)
    return owned


def _to_classic_member(member_id: str, member: Member) -> classic_group.Member:
    assert member.classic is not None, "`may_downgrade` checked this"
    return classic_group.Member(
        member_id,
        member.instance_id,
        member.client_id,
        member.client_host,
        member.rebalance_timeout_ms,
        member.classic.session_timeout_ms,
        CONSUMER_PROTOCOL_TYPE,
        member.classic.protocols,
    )


def _postpone_oversized_downgrade(
    group: ConsumerGroup, member_count: int, error: ErrorCode, out: Outbox
) -> None:
    """After a downgrade that did not fit into one batch, keep the consumer group until half of its members are gone.

    The downgrade was part of removing a member, so that removal has failed too. Without this limit, every new attempt would
    fail in the same way, and the departed member would keep its partitions.
    """
    if error is ErrorCode.UNKNOWN_SERVER_ERROR:  # `response_error` maps MESSAGE_TOO_LARGE to this
        group.max_downgrade_members = member_count // 2
        out.note(f"group {quoted(group.group_id)}: too large to downgrade, so it stays a consumer group")
