"""Finds the members that a running rebalance waits for, and encodes them for the diagnosis of lag.

A consumer that hangs in the application keeps sending heartbeats, but takes no part in a rebalance. Its group then waits
for the rebalance timeout, which is five minutes by default.

The coordinator adds an entry `strandline.activity.awaited.NUMBER` for each such member to its report
(`coordinator.activity_report`). The value is a JSON array of the fields of `AwaitedMember`, which may grow.
"""

import heapq
import json
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from strandline_broker.group.classic import protocol
from strandline_broker.group.classic.group import ClassicGroup, GroupState
from strandline_broker.group.consumer import membership
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.consumer.records import MemberState
from strandline_broker.group.progress import ID_SUFFIX_LENGTH
from strandline_broker.group.rebalances import MAX_TEXT_LENGTH
from strandline_broker.group.registry import Group
from strandline_broker.timer_table import TimerTable
from strandline_cluster.settings.group_config import ACTIVITY_KEY

MAX_MEMBERS: Final = 100
"""The most members that are reported for one group."""
_ENTRY_PREFIX: Final = f"{ACTIVITY_KEY}.awaited."


class Step(StrEnum):
    """What a member has yet to do."""

    JOIN = "join"
    SYNC = "sync"
    REVOKE = "revoke"


class AwaitedMember(NamedTuple):
    """A member that holds up a rebalance."""

    member_id_suffix: str
    client_id: str
    host: str
    step: str
    """A value of `Step`. A newer broker may report others."""
    waited_ms: int
    left_ms: int
    """The time until the rebalance timeout. A member that stops its heartbeats is removed sooner."""
    is_kept: bool = False
    """Whether the member stays in the group after that timeout, as a static member of a classic group does."""


def awaited_members(group: Group, timers: TimerTable, now_ms: int) -> list[AwaitedMember]:
    """Return the members that a group's rebalance waits for, the longest wait first."""
    members: Iterable[AwaitedMember] = ()
    if isinstance(group, ClassicGroup):
        members = _awaited_in_classic_group(group, timers, now_ms)
    elif isinstance(group, ConsumerGroup):
        members = _awaited_in_consumer_group(group, timers, now_ms)
    return heapq.nlargest(MAX_MEMBERS, members, key=lambda member: member.waited_ms)


def _awaited_in_classic_group(
    group: ClassicGroup, timers: TimerTable, now_ms: int
) -> Iterator[AwaitedMember]:
    if group.state is GroupState.PREPARING_REBALANCE:
        step, deadline_ms = Step.JOIN, timers.deadline_ms(protocol.join_key(group))
        members = [member for member in group.members.values() if member.awaiting_join is None]
    elif group.state is GroupState.COMPLETING_REBALANCE and group.leader_id in group.pending_sync:
        # Only the leader's SyncGroup holds up the others, because it brings the assignment.
        step, deadline_ms = Step.SYNC, timers.deadline_ms(protocol.sync_key(group))
        members = [member for member in group.members.values() if member.member_id == group.leader_id]
    else:
        return
    if deadline_ms is None:
        return
    for member in members:
        yield AwaitedMember(
            member.member_id[-ID_SUFFIX_LENGTH:],
            member.client_id[:MAX_TEXT_LENGTH],
            member.client_host,
            step,
            waited_ms=max(0, now_ms - group.state_timestamp_ms),
            left_ms=max(0, deadline_ms - now_ms),
            is_kept=step is Step.JOIN and member.group_instance_id is not None,
        )


def _awaited_in_consumer_group(
    group: ConsumerGroup, timers: TimerTable, now_ms: int
) -> Iterator[AwaitedMember]:
    for member_id, member in group.members.items():
        # A member with the classic protocol gives up its partitions by joining again.
        kinds = {membership.JOIN: Step.JOIN, membership.SYNC: Step.SYNC}
        if group.current(member_id).state is MemberState.UNREVOKED_PARTITIONS:
            kinds = {membership.REVOKE: Step.REVOKE, **kinds}
        for kind, step in kinds.items():
            deadline_ms = timers.deadline_ms((kind, group.group_id, member_id))
            if deadline_ms is not None:
                left_ms = max(0, deadline_ms - now_ms)
                yield AwaitedMember(
                    member_id[-ID_SUFFIX_LENGTH:],
                    member.client_id[:MAX_TEXT_LENGTH],
                    member.client_host,
                    step,
                    waited_ms=max(0, member.rebalance_timeout_ms - left_ms),
                    left_ms=left_ms,
                )
                break


def encode_awaited(members: Iterable[AwaitedMember]) -> dict[str, str]:
    """Return the entries for these members."""
    return {f"{_ENTRY_PREFIX}{number}": json.dumps(member) for number, member in enumerate(members)}


def decode_awaited(entries: Mapping[str, str]) -> list[AwaitedMember]:
    """Return the members in a response's entries."""
    rows = (json.loads(value) for name, value in entries.items() if name.startswith(_ENTRY_PREFIX))
    return [AwaitedMember(*row[: len(AwaitedMember._fields)]) for row in rows]
