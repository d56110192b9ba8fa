"""The state of a classic group, and the operations that keep it consistent.

In a classic group, the clients divide the partitions among themselves, and the coordinator only organizes the exchange. One
such exchange is a *rebalance*. All members send JoinGroup, the coordinator starts a new *generation* and names one member
as the *leader*, and the leader's SyncGroup brings everyone's assignment. This module has the data and the elementary
changes. `classic.protocol` decides when to make them.

A JoinGroup or SyncGroup that must wait for other members is parked in its `Member`. Only this module responds to parked
requests, which ensures that each gets exactly one response.

```
                 all members gone, or removed from the group
          +----------------------------------------------------+
          v                                                    |
       EMPTY ----------- first member joins ---------> PREPARING_REBALANCE <------------------+
          |                                                |        ^                         |
          |                      all members joined, or timeout     | a member joins, leaves, |
          |                                                v        | fails, changes          | the same
          |                                       COMPLETING_REBALANCE                        |
          |                                                |                                  |
          |                       leader's assignment is committed                            |
          |                                                v                                  |
          |                                             STABLE -------------------------------+
          v
        DEAD   from every state: deleted, expired, or the partition went to another broker
```

The table shows what happens to each request in each state. "Response" means that a JoinGroup is answered at once with the
current generation, and "rebalance" that the group enters PREPARING_REBALANCE.

| state | join | sync | heartbeat | leave | commit by a member |
|---|---|---|---|---|---|
| EMPTY | new: parked | UNKNOWN_MEMBER_ID | UNKNOWN_MEMBER_ID | UNKNOWN_MEMBER_ID | UNKNOWN_MEMBER_ID |
| PREPARING_REBALANCE | parked | REBALANCE_IN_PROGRESS | REBALANCE_IN_PROGRESS | removed | accepted |
| COMPLETING_REBALANCE | same metadata: response; else rebalance | parked | accepted | rebalance | REBALANCE_IN_PROGRESS |
| STABLE | follower, same metadata: response; else rebalance | current assignment | accepted | rebalance | accepted |

Admin tools and consumers that assign their own partitions commit without a member id and generation. Such commits are
accepted only in EMPTY.

Each member lists its assignment protocols in order of preference. The group needs a protocol that all members support, and
each member votes for its first choice among those.

Source: Kafka 4.2, `ClassicGroup` (also `selectProtocol`, `computeSubscribedTopics`), `ClassicGroupMember`,
`ClassicGroupState`. Cooperative rebalancing (KIP-429) is up to the clients, and needs nothing here.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, ClassVar, NamedTuple

from strandline_broker.group import requests
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.records import GroupValue, MemberValue, encode_group_key, encode_group_value
from strandline_broker.group.requests import MutableBody
from strandline_broker.machine import Ticket
from strandline_protocol import primitives as p
from strandline_protocol.errors import DecodeError, ErrorCode

#: The assignment protocols that a member supports, such as "range", as (name, metadata) pairs in order of preference. For a
#: consumer, the metadata is its encoded subscription.
Protocols = tuple[tuple[str, bytes], ...]
#: The protocol type of consumers. The metadata of other types, such as Kafka Connect's, is opaque.
CONSUMER_PROTOCOL_TYPE = "consumer"


class GroupState(Enum):
    """A state; its value is the name that ListGroups and DescribeGroups show."""

    EMPTY = "Empty"
    PREPARING_REBALANCE = "PreparingRebalance"
    COMPLETING_REBALANCE = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"


@dataclass(frozen=True, slots=True, eq=False)
class Waiter:
    """A parked request: the ticket through which it gets its response, and the API version that the client used."""

    ticket: Ticket
    api_version: int


@dataclass(slots=True, eq=False)
class Member:
    """The identity, protocols, assignment and parked requests of a member."""

    member_id: str
    group_instance_id: str | None
    """The configured name of a *static* member, which keeps its place across restarts (KIP-345). None for a dynamic one."""
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    protocol_type: str
    protocols: Protocols
    assignment: bytes = b""
    """What the leader assigned to this member, in the clients' own encoding."""
    awaiting_join: Waiter | None = None
    """The parked JoinGroup. Only `ClassicGroup` may set it, because the group counts the waiting members."""
    awaiting_sync: Waiter | None = None
    """The parked SyncGroup."""
    is_new: bool = False
    """True until the member's first join completes."""

    @property
    def has_satisfied_heartbeat(self) -> bool:
        """Whether the member stays in the group although its session deadline has passed.

        A client cannot send heartbeats while its request is parked, so a parked request counts as a sign of life. That does
        not apply to a new member. Its client may time out and join again without a member id, and each such retry would
        leave an abandoned member behind.
        """
        if self.is_new:
            return False
        return self.awaiting_join is not None or self.awaiting_sync is not None

    def metadata(self, protocol: str) -> bytes:
        """Return the member's metadata for `protocol`, which it must support."""
        for name, metadata in self.protocols:
            if name == protocol:
                return metadata
        raise AssertionError(f"member {self.member_id} does not support the chosen protocol {protocol!r}")

    def vote(self, candidates: Collection[str]) -> str:
        """Return the member's preferred protocol among `candidates`, of which it must support at least one."""
        for name, _ in self.protocols:
            if name in candidates:
                return name
        raise AssertionError(f"member {self.member_id} supports none of {sorted(candidates)}")

    def to_record(self, protocol: str, assignment: bytes) -> MemberValue:
        """Return the member's entry in the group record."""
        return MemberValue(
            self.member_id,
            self.group_instance_id,
            self.client_id,
            self.client_host,
            self.rebalance_timeout_ms,
            self.session_timeout_ms,
            self.metadata(protocol),
            assignment,
        )

    @staticmethod
    def from_record(value: MemberValue, protocol_type: str, protocol: str | None) -> Member:
        """Rebuild a member from the group record, which stores only the selected protocol."""
        timeout_ms = value.rebalance_timeout_ms
        return Member(
            value.member_id,
            value.group_instance_id,
            value.client_id,
            value.client_host,
            value.session_timeout_ms if timeout_ms == -1 else timeout_ms,
            value.session_timeout_ms,
            protocol_type,
            ((protocol or "", value.subscription),),
            value.assignment,
        )


#: The valid predecessors of each state.
PREVIOUS_STATES: dict[GroupState, frozenset[GroupState]] = {
    GroupState.EMPTY: frozenset({GroupState.PREPARING_REBALANCE}),
    GroupState.PREPARING_REBALANCE: frozenset(
        {GroupState.STABLE, GroupState.COMPLETING_REBALANCE, GroupState.EMPTY}
    ),
    GroupState.COMPLETING_REBALANCE: frozenset({GroupState.PREPARING_REBALANCE}),
    GroupState.STABLE: frozenset({GroupState.COMPLETING_REBALANCE}),
    GroupState.DEAD: frozenset(GroupState),
}


class ProtocolCounts:
    """The number of members that support each protocol, maintained so that a join need not scan all members."""

    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()

    def add(self, protocols: Protocols) -> None:
        """Count the protocols of a member that joins."""
        for name, _ in protocols:
            self._counts[name] += 1

    def remove(self, protocols: Protocols) -> None:
        """Subtract the protocols of a member that leaves."""
        for name, _ in protocols:
            self._counts[name] -= 1
            if not self._counts[name]:
                del self._counts[name]

    def supported_by_all(self, member_count: int) -> set[str]:
        """Return the protocols that every one of `member_count` members supports."""
        return {name for name, count in self._counts.items() if count == member_count}

    def any_supported_by_all(self, protocols: Protocols, member_count: int) -> bool:
        """Return whether one of `protocols` is supported by every member."""
        return any(self._counts.get(name, 0) == member_count for name, _ in protocols)


class InitialWait(NamedTuple):
    """The delay before an empty group's first assignment. It is extended for as long as new members arrive."""

    delay_ms: int
    """The length of the current delay."""
    remaining_ms: int
    """The part of the rebalance timeout that is left for extensions."""


@dataclass(slots=True, eq=False)
class ClassicGroup:
    """The members and the rebalance state of one classic group. The module's docstring has the state diagram."""

    group_type: ClassVar[str] = "classic"

    group_id: str
    state: GroupState = GroupState.EMPTY
    previous_state: GroupState = GroupState.DEAD
    """The state before `state`. It identifies the first rebalance of an empty group, which waits for more members."""
    state_timestamp_ms: int = -1
    """When the group entered `state`, or -1 if that is unknown."""
    generation: int = 0
    """The number of completed join phases. Members send it with their requests, which exposes those that missed one."""
    protocol_type: str | None = None
    """The kind of members, such as "consumer". None if the group never had members."""
    protocol_name: str | None = None
    """The protocol that was selected for this generation."""
    leader_id: str | None = None
    """The id of the member that computes the assignment. None if the group has no members."""
    members: dict[str, Member] = field(default_factory=dict)
    static_members: dict[str, str] = field(default_factory=dict)
    """The member id for each group instance id."""
    pending_join: set[str] = field(default_factory=set)
    """The ids of *pending members*, which have received a member id but have not joined with it yet (KIP-394)."""
    pending_sync: set[str] = field(default_factory=set)
    """The ids of the members that have not sent SyncGroup in this generation."""
    subscribed_topics: frozenset[str] | None = None
    """The topics that this generation consumes, whose offsets must be kept. None if the subscriptions cannot be read."""
    new_member_added: bool = False
    """Whether a member has joined during the current initial delay."""
    initial_wait: InitialWait | None = None
    """Set only during the initial rebalance delay."""
    readable: bool = False
    """True once a record of the group is committed, so that ListGroups and DescribeGroups show it."""
    must_rebalance_on_load: bool = False
    """Whether the record from which the group was loaded has an unfinished assignment."""
    predecessor: Any = None
    """The group, of any type, that had this id before and whose deletion has failed. See `group.registry`."""
    upgrade_draft: Any = None
    """The `UpgradeDraft` of `consumer.migration`, while the group is being converted to a consumer group."""
    awaiting_join_count: int = 0
    """The number of members with a parked JoinGroup."""
    _protocols: ProtocolCounts = field(default_factory=ProtocolCounts)

    # -- queries -------------------------------------------------------------------------------------------------

    @property
    def is_empty(self) -> bool:
        """Whether the group is in the state Empty."""
        return self.state is GroupState.EMPTY

    @property
    def state_name(self) -> str:
        """The state that ListGroups and DescribeGroups show."""
        return self.state.value

    def member_bytes(self, member_id: str) -> int | None:
        """Return the size of a member's metadata, or None if there is no such member."""
        member = self.members.get(member_id)
        return None if member is None else sum(len(name) + len(data) for name, data in member.protocols)

    def count_members(self) -> tuple[int, int]:
        """Return the number of members, including pending ones, and the size of their metadata."""
        size = sum(self.member_bytes(member_id) or 0 for member_id in self.members)
        return len(self.members) + len(self.pending_join), size

    @property
    def uses_consumer_protocol(self) -> bool:
        """Whether members' metadata can be read as consumers' subscriptions."""
        return self.protocol_type == CONSUMER_PROTOCOL_TYPE

    @property
    def has_all_members_joined(self) -> bool:
        """Whether every member, including pending ones, has joined the next generation."""
        return len(self.members) == self.awaiting_join_count and not self.pending_join

    @property
    def rebalance_timeout_ms(self) -> int:
        """The longest rebalance timeout of any member."""
        return max((member.rebalance_timeout_ms for member in self.members.values()), default=0)

    def is_subscribed_to(self, topic: str) -> bool:
        """Whether a member may be consuming `topic`. True for consumers whose subscription cannot be parsed."""
        if self.subscribed_topics is not None:
            return topic in self.subscribed_topics
        return self.uses_consumer_protocol

    def supports(self, protocol_type: str, protocols: Protocols) -> bool:
        """Whether a member with these protocols is compatible with the group."""
        if self.state is GroupState.EMPTY:
            return bool(protocol_type) and bool(protocols)
        if self.protocol_type != protocol_type:
            return False
        return self._protocols.any_supported_by_all(protocols, len(self.members))

    def validate_member(self, member_id: str, group_instance_id: str | None) -> ErrorCode:
        """Return NONE if a request comes from a current member, and otherwise the error for it.

        FENCED_INSTANCE_ID means that another process has since joined with the same group instance id.
        """
        if group_instance_id is not None:
            existing = self.static_members.get(group_instance_id)
            if existing is None:
                return ErrorCode.UNKNOWN_MEMBER_ID
            if existing != member_id:
                return ErrorCode.FENCED_INSTANCE_ID
        return ErrorCode.NONE if member_id in self.members else ErrorCode.UNKNOWN_MEMBER_ID

    def select_protocol(self) -> str:
        """Return the protocol that the next generation would use."""
        return select_protocol(self.members.values(), self._protocols.supported_by_all(len(self.members)))

    # -- members -------------------------------------------------------------------------------------------------

    def add(self, member: Member, waiter: Waiter | None = None) -> None:
        """Add a member with compatible protocols. The first member becomes the leader.

        `waiter` is the member's JoinGroup, which is parked. It is None for a member that is loaded or converted.
        """
        assert member.member_id not in self.members, "member ids are unique"
        if member.group_instance_id is not None:
            assert member.group_instance_id not in self.static_members, "one member per group instance id"
            self.static_members[member.group_instance_id] = member.member_id
        if not self.members:
            self.protocol_type = member.protocol_type
        if self.leader_id is None:
            self.leader_id = member.member_id
        self.members[member.member_id] = member
        self._protocols.add(member.protocols)
        self._set_join_waiter(member, waiter)
        self.pending_join.discard(member.member_id)

    def update(self, member: Member, protocols: Protocols, timeouts_ms: tuple[int, int]) -> None:
        """Change a member's protocols and its (rebalance, session) timeouts."""
        self._protocols.remove(member.protocols)
        member.protocols = protocols
        self._protocols.add(protocols)
        member.rebalance_timeout_ms, member.session_timeout_ms = timeouts_ms

    def remove(self, member_id: str, out: Outbox) -> None:
        """Remove a member or pending member. Its parked requests get UNKNOWN_MEMBER_ID."""
        member = self.members.get(member_id)
        if member is not None:
            self.respond_to_join(member, out, requests.join_error("", ErrorCode.UNKNOWN_MEMBER_ID))
            self.respond_to_sync(member, out, requests.sync_error(ErrorCode.UNKNOWN_MEMBER_ID))
            del self.members[member_id]
            self._protocols.remove(member.protocols)
            if member.group_instance_id is not None:
                del self.static_members[member.group_instance_id]
        if self.leader_id == member_id:
            self.leader_id = next(iter(self.members), None)
        self.pending_join.discard(member_id)
        self.pending_sync.discard(member_id)

    def rename_static(self, group_instance_id: str, new_member_id: str, out: Outbox) -> Member:
        """Give a static member a new member id because its client has restarted (KIP-345), and return the member.

        The member keeps its assignment and its role as leader. Requests that are parked under the old id get
        FENCED_INSTANCE_ID, which stops the old process if it is still running.
        """
        old_member_id = self.static_members[group_instance_id]
        member = self.members.pop(old_member_id)
        self.respond_to_join(member, out, requests.join_error(old_member_id, ErrorCode.FENCED_INSTANCE_ID))
        self.respond_to_sync(member, out, requests.sync_error(ErrorCode.FENCED_INSTANCE_ID))
        member.member_id = new_member_id
        member.is_new = False
        self.members[new_member_id] = member
        self.static_members[group_instance_id] = new_member_id
        if self.leader_id == old_member_id:
            self.leader_id = new_member_id
        if old_member_id in self.pending_sync:
            self.pending_sync.remove(old_member_id)
            self.pending_sync.add(new_member_id)
        return member

    def elect_joined_leader(self) -> bool:
        """Ensure that the leader is a member with a parked JoinGroup, and return False if there is no such member.

        The leader learns of its task from the JoinGroup response, so a leader that has not rejoined is replaced.
        """
        if self.leader_id is None:
            return False
        if self.members[self.leader_id].awaiting_join is not None:
            return True
        for member in self.members.values():
            if member.awaiting_join is not None:
                self.leader_id = member.member_id
                return True
        return False

    # -- parked requests -----------------------------------------------------------------------------------------

    def park_join(self, member: Member, waiter: Waiter, out: Outbox) -> None:
        """Park a JoinGroup until the next generation. The member's earlier one gets REBALANCE_IN_PROGRESS."""
        self.respond_to_join(
            member, out, requests.join_error(member.member_id, ErrorCode.REBALANCE_IN_PROGRESS)
        )
        self._set_join_waiter(member, waiter)

    def park_sync(self, member: Member, waiter: Waiter, out: Outbox) -> None:
        """Park a SyncGroup until the assignment is known. The member's earlier one gets REBALANCE_IN_PROGRESS."""
        self.respond_to_sync(member, out, requests.sync_error(ErrorCode.REBALANCE_IN_PROGRESS))
        member.awaiting_sync = waiter

    def respond_to_join(self, member: Member, out: Outbox, body: requests.MutableBody) -> bool:
        """Respond to the member's parked JoinGroup, and return whether there was one."""
        waiter = member.awaiting_join
        if waiter is None:
            return False
        self._set_join_waiter(member, None)
        out.reply(waiter.ticket, requests.for_join_version(body, waiter.api_version))
        return True

    def respond_to_sync(self, member: Member, out: Outbox, body: requests.MutableBody) -> bool:
        """Respond to the member's parked SyncGroup, and return whether there was one."""
        waiter = member.awaiting_sync
        if waiter is None:
            return False
        member.awaiting_sync = None
        out.reply(waiter.ticket, body)
        return True

    def _set_join_waiter(self, member: Member, waiter: Waiter | None) -> None:
        """Set or clear a member's parked JoinGroup, and keep `awaiting_join_count` in step."""
        if member.awaiting_join is not None:
            self.awaiting_join_count -= 1
        if waiter is not None:
            self.awaiting_join_count += 1
        member.awaiting_join = waiter

    # -- generations ---------------------------------------------------------------------------------------------

    def transition_to(self, state: GroupState, now_ms: int) -> None:
        """Enter a state that may follow the present one."""
        assert self.state in PREVIOUS_STATES[state], f"{self.group_id}: from {self.state} to {state}"
        self.previous_state = self.state
        self.state = state
        self.state_timestamp_ms = now_ms

    def init_next_generation(self, now_ms: int) -> None:
        """End the join phase: start the next generation with the current members, and select its protocol.

        The group then waits for the leader's assignment, or becomes empty if no member is left.
        """
        self.generation += 1
        self.protocol_name = self.select_protocol() if self.members else None
        self.subscribed_topics = self.compute_subscribed_topics()
        self.pending_sync.clear()
        self.transition_to(GroupState.COMPLETING_REBALANCE if self.members else GroupState.EMPTY, now_ms)

    def compute_subscribed_topics(self) -> frozenset[str] | None:
        """Return the topics to which this generation's members subscribe, or None if they are unknown."""
        if not self.uses_consumer_protocol:
            return None
        if not self.members:
            return frozenset()
        if self.protocol_name is None:
            return None
        protocol = self.protocol_name
        return subscribed_topics(member.metadata(protocol) for member in self.members.values())

    def assignments(self) -> dict[str, bytes]:
        """Return each member's assignment."""
        return {member_id: member.assignment for member_id, member in self.members.items()}

    def write(self, assignments: Mapping[str, bytes], out: Outbox, *, needs_rebalance: bool = False) -> None:
        """Append a record of the whole group. The group becomes `readable` when the record is committed.

        `assignments` is a parameter because the members take over a new assignment only after that commit. With
        `needs_rebalance`, a coordinator that loads the record starts a rebalance.
        """
        protocol = self.protocol_name
        members: tuple[MemberValue, ...] = ()
        if protocol is not None:
            members = tuple(
                member.to_record(protocol, assignments.get(member.member_id, b""))
                for member in self.members.values()
            )
        value = GroupValue(
            self.protocol_type or "",
            self.generation,
            protocol,
            None if needs_rebalance else self.leader_id,
            self.state_timestamp_ms,
            members,
        )
        out.record(encode_group_key(self.group_id), encode_group_value(value))
        out.when_committed(self._became_readable)

    def write_tombstones(self, out: Outbox) -> None:
        """Append the tombstone of the group record."""
        out.record(encode_group_key(self.group_id), None)

    def _became_readable(self, out: Outbox) -> None:
        """Note that the log now has this group, so its predecessor can never return."""
        self.readable = True
        self.predecessor = None


def select_protocol(members: Collection[Member], candidates: Collection[str]) -> str:
    """Return the candidate with the most votes. In a tie, the vote of the oldest member wins."""
    votes = Counter(member.vote(candidates) for member in members)
    return max(votes, key=votes.__getitem__)


def subscribed_topics(subscriptions: Iterable[bytes]) -> frozenset[str] | None:
    """Return the topics in consumers' subscriptions; None when one of them is not a consumer's subscription.

    Every version of the format starts as version 0 does: int16 version, array of topic names, nullable user data.
    """
    topics: set[str] = set()
    for subscription in subscriptions:
        try:
            (version,) = p.INT16.unpack_from(subscription)
            if version < 0:
                return None
            # The array starts after the 2 bytes of the version, and each name takes at least the 2 bytes of its length.
            count, pos = p.read_array_length(subscription, 2, 2)
            if count < 0:
                return None
            for _ in range(count):
                topic, pos = p.read_string(subscription, pos)
                topics.add(topic)
        except (DecodeError, *p.MALFORMED):
            return None
    return frozenset(topics)


def join_success(group: ClassicGroup, member_id: str, *, skip_assignment: bool = False) -> MutableBody:
    """Return the JoinGroup response for the current generation. Only the leader receives the member list.

    The leader needs the list to compute the assignment. `skip_assignment` tells a static leader that has restarted to leave
    the existing assignment as it is (KIP-814).
    """
    return {
        "error_code": ErrorCode.NONE,
        "generation_id": group.generation,
        "protocol_type": group.protocol_type,
        "protocol_name": group.protocol_name,
        "leader": group.leader_id or "",
        "skip_assignment": skip_assignment,
        "member_id": member_id,
        "members": _joined_members(group) if member_id == group.leader_id else [],
    }


def _joined_members(group: ClassicGroup) -> list[MutableBody]:
    protocol = group.protocol_name
    assert protocol is not None, "a generation with members has a protocol"
    return [
        {
            "member_id": member.member_id,
            "group_instance_id": member.group_instance_id,
            "metadata": member.metadata(protocol),
        }
        for member in group.members.values()
    ]


def sync_success(group: ClassicGroup, member: Member) -> MutableBody:
    """Return the SyncGroup response with the member's assignment."""
    return {
        "error_code": ErrorCode.NONE,
        "protocol_type": group.protocol_type,
        "protocol_name": group.protocol_name,
        "assignment": member.assignment,
    }


def describe(group: ClassicGroup) -> MutableBody:
    """Return a group's entry in DescribeGroups. Member metadata is included only if the group is stable."""
    protocol = group.protocol_name if group.state is GroupState.STABLE else None
    return {
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "group_id": group.group_id,
        "group_state": group.state.value,
        "protocol_type": group.protocol_type or "",
        "protocol_data": protocol or "",
        "members": [
            {
                "member_id": member.member_id,
                "group_instance_id": member.group_instance_id,
                "client_id": member.client_id,
                "client_host": member.client_host,
                "member_metadata": member.metadata(protocol) if protocol is not None else b"",
                "member_assignment": member.assignment,
            }
            for member in group.members.values()
        ],
    }
