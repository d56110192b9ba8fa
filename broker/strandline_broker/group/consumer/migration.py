"""Converts a classic group with members into a consumer group, and back.

A group is upgraded when the first member that uses ConsumerGroupHeartbeat joins, and downgraded when the last one is gone.
The generation becomes the group epoch and the reverse, so classic members can keep committing. One batch holds the
tombstones of the old group and the records of the new one.

Source: Kafka 4.2, `ConsumerGroup.fromClassicGroup`, `ClassicGroup.fromConsumerGroup`.
"""

from __future__ import annotations

from collections.abc import Collection

from strandline_broker.errors import DecodeError, ErrorCode, KafkaError, quoted
from strandline_broker.group import classic_group, classic_protocol, requests
from strandline_broker.group.classic_group import CONSUMER_PROTOCOL_TYPE, ClassicGroup, GroupState
from strandline_broker.group.consumer import embedded
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.consumer.records import ClassicMetadata, Current, Member
from strandline_broker.group.modern.assignors import Assignment
from strandline_broker.group.modern.group import GroupEpoch, Part
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.registry import GroupRegistry


def upgrade(groups: GroupRegistry, classic: ClassicGroup, out: Outbox) -> ConsumerGroup:
    """Replace a classic group that has members. Raises KafkaError(GROUP_ID_NOT_FOUND) if that is not possible."""
    if out.config.consumer_migration_policy not in ("bidirectional", "upgrade"):
        raise _cannot_upgrade(classic, "online upgrade is disabled")
    if not classic.uses_consumer_protocol:
        raise _cannot_upgrade(classic, "the group does not use the consumer embedded protocol")
    if len(classic.members) > out.config.consumer_max_size:
        raise _cannot_upgrade(classic, "the group size exceeds the consumer group maximum size")
    converted = {
        member_id: _convert(groups, classic, member) for member_id, member in classic.members.items()
    }
    retry = ErrorCode.REBALANCE_IN_PROGRESS
    for old in classic.members.values():
        if classic.respond_to_join(
            old, out, requests.join_error(old.member_id, retry)
        ) or classic.respond_to_sync(old, out, requests.sync_error(retry)):
            # A parked member may have no timer, and needs one if the upgrade is undone.
            classic_protocol.renew_session(classic, old, out)
    group = ConsumerGroup(classic.group_id, groups.cluster)
    groups.replace(group, out)
    epoch = classic.generation
    for member_id, (member, assignment) in converted.items():
        owned = {topic_id: dict.fromkeys(sorted(found), epoch) for topic_id, found in assignment.items()}
        group.write(Part.MEMBER, member_id, member, out)
        group.write(Part.TARGET, member_id, assignment, out)
        group.write(Part.CURRENT, member_id, Current(epoch, epoch, assigned=owned), out)
    group.write(Part.EPOCH, "", GroupEpoch(epoch, groups.cluster.hash_of(group.subscribed_topics)), out)
    group.write(Part.TARGET_EPOCH, "", epoch, out)
    out.note(f"group {quoted(group.group_id)}: upgrading to the consumer protocol in generation {epoch}")
    return group


def _convert(
    groups: GroupRegistry, classic: ClassicGroup, old: classic_group.Member
) -> tuple[Member, Assignment]:
    # A group has no protocol before its first generation, and a rejoining member may have dropped it.
    metadata = dict(old.protocols).get(classic.protocol_name or "", old.protocols[0][1])
    try:
        subscription = embedded.decode_subscription(metadata, groups.cluster)
        assignment, has_user_data = embedded.decode_assignment(old.assignment, groups.cluster)
    except DecodeError as error:
        raise _cannot_upgrade(classic, "the embedded consumer protocol is malformed") from error
    if has_user_data:
        raise _cannot_upgrade(
            classic,
            "an unsupported custom assignor is in use. Switch to a default assignor before the upgrade",
        )
    member = Member(
        instance_id=old.group_instance_id,
        rack_id=subscription.rack_id,
        client_id=old.client_id,
        client_host=old.client_host,
        topic_names=subscription.topics,
        rebalance_timeout_ms=old.rebalance_timeout_ms,
        classic=ClassicMetadata(old.session_timeout_ms, old.protocols),
    )
    return member, assignment


def _cannot_upgrade(classic: ClassicGroup, reason: str) -> KafkaError:
    return KafkaError(
        ErrorCode.GROUP_ID_NOT_FOUND,
        f"Cannot upgrade classic group {classic.group_id} to consumer group because {reason}.",
    )


def may_downgrade(group: ConsumerGroup, leaving: Collection[str], out: Outbox) -> bool:
    """Whether the group can become a classic group once the `leaving` members are gone."""
    remaining = len(group.members) - len(leaving)
    classic = group.classic_count - sum(group.members[member_id].classic is not None for member_id in leaving)
    return 0 < remaining == classic <= out.config.max_size and out.config.consumer_migration_policy in (
        "bidirectional",
        "downgrade",
    )


def downgrade(
    groups: GroupRegistry, group: ConsumerGroup, leaving: Collection[str], out: Outbox, *, rebalance: bool
) -> None:
    """Replace a group for which `may_downgrade` holds by a classic group without the `leaving` members."""
    classic = ClassicGroup(
        group.group_id,
        GroupState.STABLE,
        state_timestamp_ms=out.now_ms,
        generation=group.epoch,
        readable=True,
    )
    for member_id, member in group.members.items():
        if member_id not in leaving:
            assert member.classic is not None, "`may_downgrade` checked this"
            classic.add(
                classic_group.Member(
                    member_id,
                    member.instance_id,
                    member.client_id,
                    member.client_host,
                    member.rebalance_timeout_ms,
                    member.classic.session_timeout_ms,
                    CONSUMER_PROTOCOL_TYPE,
                    member.classic.protocols,
                )
            )
    protocol = classic.protocol_name = classic.select_protocol()
    classic.subscribed_topics = classic.compute_subscribed_topics()
    for new in classic.members.values():
        target = group.targets.get(new.member_id, {})
        new.assignment = embedded.encode_assignment(target, new.metadata(protocol), groups.cluster)
        classic_protocol.renew_session(classic, new, out)
    groups.replace(classic, out)
    classic.write(classic.assignments(), out)
    out.note(f"group {quoted(group.group_id)}: downgrading to the classic protocol in epoch {group.epoch}")
    if rebalance:
        classic_protocol.prepare_rebalance(classic, "the last member with the consumer protocol is gone", out)
