"""The state of a consumer group (KIP-848), and the checks that the offset APIs make against it.

In a consumer group, the coordinator computes a *target assignment*, and each member moves towards its part of it at its own
pace. What a member owns at the moment is its *current assignment*. Three numbers track the progress:

- The *group epoch* increases whenever the members, their subscriptions or the subscribed topics change.
- The *assignment epoch* is the group epoch for which the target was computed.
- A *member epoch* is the assignment epoch that one member has reached.

`ModernGroup` has the parts that share groups have too. This subclass adds current assignments, subscriptions by regular
expression (*patterns*), and members that still use the classic protocol. The stored state changes only through
`ConsumerGroup.apply`, one record at a time, which also maintains the counts that spare heartbeats a scan of all members.

The state that clients see is not stored, but follows from the epochs:

| state | condition |
|---|---|
| Empty | no members |
| Assigning | the group epoch is ahead of the assignment epoch |
| Reconciling | a member has not reached the assignment epoch, or lacks a part of its target |
| Stable | otherwise |

Source: Kafka 4.2, `ConsumerGroup`; KIP-1251 for commits with an older member epoch.
"""

from collections import Counter
from typing import Any, NamedTuple

from strandline_broker.group.config import GroupConfig
from strandline_broker.group.consumer import records
from strandline_broker.group.consumer.records import Current, Member, MemberState, Owned, Resolved
from strandline_broker.group.modern.assignors import ASSIGNORS, DEFAULT_ASSIGNOR, Assignor
from strandline_broker.group.modern.group import ModernGroup, Part, recount, swap
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.modern.steps import Computation
from strandline_broker.group.outbox import Outbox
from strandline_broker.group.requests import NO_GENERATION, CommitRequest, MutableBody
from strandline_protocol.errors import ErrorCode, KafkaError

#: The epoch of a static member that has left and is expected to return.
STATIC_LEAVE_EPOCH = -2
#: OffsetCommit has member epochs and STALE_MEMBER_EPOCH from this version on.
_COMMIT_WITH_EPOCH = 9
#: The state of a member that has no assignment record yet.
_NO_ASSIGNMENT = Current()
#: Approximate memory for one entry of a set of names.
_ENTRY_BYTES = 32


class Resolution(NamedTuple):
    """One run that matched a group's patterns against the topics. It is kept to tell when the next run is due."""

    patterns: frozenset[str]
    version: int
    """The `ClusterMetadata.pattern_version` at that time, which changes when topics are created or ACLs change."""
    timestamp_ms: int


class ConsumerGroup(ModernGroup[Member]):
    """The members of one consumer group, with their target and current assignments."""

    group_type = "consumer"
    protocol_type = "consumer"

    def __init__(self, group_id: str, cluster: ClusterMetadata) -> None:
        super().__init__(group_id, cluster)
        # The topics that each pattern matches. A new pattern is missing until the module `patterns` has resolved it.
        self.resolved: dict[str, Resolved] = {}
        # The computation of new values for `resolved`, while one is running.
        self.resolving: Computation[dict[str, Resolved]] | None = None
        # The last resolution, if the log rejected its results as too large. It keeps heartbeats from repeating the work.
        self.oversized_result: Resolution | None = None
        # The number of members that subscribe with each pattern.
        self.patterns: Counter[str] = Counter()
        # The number of classic members that support each assignment protocol, and the number of all classic members.
        self.classic_protocols: Counter[str] = Counter()
        self.classic_count = 0
        # None, unless the log has rejected the conversion to a classic group as too large. `migration` then does not try
        # again until the group has shrunk to this size.
        self.max_downgrade_members: int | None = None
        # When the last member was removed. It applies only while the group is empty. No record has this field, so a replay
        # takes the timestamp of the group epoch's record, which every removal writes.
        self.empty_since_ms = 0
        # The sum of `member_bytes` over all members, for the coordinator's memory limit.
        self._members_bytes = 0
        # The number of members that prefer each assignor.
        self._assignor_votes: Counter[str] = Counter()
        # The epoch and current assignment for each member id.
        self._current: dict[str, Current] = {}
        # The number of owners by topic id and partition. It exceeds 1 only while a compacted log is replayed, or if the
        # leader of the classic group before an upgrade gave a partition to several members.
        self._owners: dict[bytes, Counter[int]] = {}

    # -- records -------------------------------------------------------------------------------------------------

    def encode(self, part: Part, name: str, value: Any) -> tuple[bytes, bytes | None]:
        """Return the key and value of a record. A `value` of None is a tombstone."""
        key = records.KEYS.encode(self.group_id, part, name)
        return key, None if value is None else records.encode_value(part, value)

    def apply(self, part: Part, name: str, value: Any) -> Any:
        """Apply one record, and return the previous value, with which another call undoes the change.

        `part` is the type of the record, and determines the type of `value`. `name` is the member id or the pattern that
        the record is about, and is empty for the epochs. A `value` of None is a tombstone.
        """
        previous: Any
        if part is Part.CURRENT:
            previous = swap(self._current, name, value)
            self._index_owners(previous or _NO_ASSIGNMENT, value or _NO_ASSIGNMENT)
        elif part is Part.PATTERN:
            previous = swap(self.resolved, name, value)
            recount(
                self.subscribed_topics, previous.topics if previous else (), value.topics if value else ()
            )
        else:
            previous = super().apply(part, name, value)
            if part is Part.MEMBER:
                self._update_member_counts(previous or Member(), value or Member())
                self._members_bytes += _metadata_bytes(name, value) - _metadata_bytes(name, previous)
        return previous

    def _index_owners(self, old: Current, new: Current) -> None:
        """Update `_owners` for a member's new assignment. A partition that it is still revoking counts as owned."""
        self._move_ownership(old.assigned, new.assigned)
        self._move_ownership(old.revoking, new.revoking)

    def _move_ownership(self, before: Owned, after: Owned) -> None:
        """Update the number of owners for a member whose partitions change from `before` to `after`."""
        if before == after:
            return
        for topic_id in before.keys() | after.keys():
            if topic_id not in self._owners:
                self._owners[topic_id] = Counter()
            owners = self._owners[topic_id]
            old_partitions = before.get(topic_id, {}).keys()
            new_partitions = after.get(topic_id, {}).keys()
            recount(owners, removed=old_partitions - new_partitions, added=new_partitions - old_partitions)
            if not owners:
                del self._owners[topic_id]

    def _update_member_counts(self, old: Member, new: Member) -> None:
        """Update the counts of patterns, assignors and classic protocols for a member that changes."""
        # A member without a pattern or a preferred assignor is not counted, so `filter` drops the empty value.
        recount(self.patterns, filter(None, [old.pattern]), filter(None, [new.pattern]))
        recount(self._assignor_votes, filter(None, [old.assignor]), filter(None, [new.assignor]))
        recount(self.classic_protocols, _protocol_names(old), _protocol_names(new))
        if old.classic is not None:
            self.classic_count -= 1
        if new.classic is not None:
            self.classic_count += 1

    def write_tombstones(self, out: Outbox) -> None:
        """Append a tombstone for every record of the group, in the order that Kafka requires.

        The object itself is not changed, so the registry can put it back if the tombstones are not written.
        """
        for part, names in (
            (Part.CURRENT, self._current),
            (Part.TARGET, self.targets),
            (Part.TARGET_EPOCH, ("",)),
            (Part.MEMBER, self.members),
            (Part.PATTERN, self.resolved),
            (Part.EPOCH, ("",)),
        ):
            for key in records.KEYS.encode_all(self.group_id, part, names):
                out.record(key, None)

    # -- queries -------------------------------------------------------------------------------------------------

    def current(self, member_id: str) -> Current:
        """Return a member's epoch and current assignment."""
        return self._current.get(member_id, _NO_ASSIGNMENT)

    def has_owner(self, topic_id: bytes, partition: int) -> bool:
        """Whether a member has the partition assigned, or has not confirmed its revocation yet."""
        return partition in self._owners.get(topic_id, ())

    @property
    def is_fully_assigned(self) -> bool:
        """Whether every partition of the subscribed topics has an owner."""
        for name in self.subscribed_topics:
            topic = self.cluster.by_name.get(name)
            if topic is None:
                continue
            owned_partitions = self._owners.get(topic.topic_id, ())
            if len(owned_partitions) < topic.partition_count:
                return False
        return True

    @property
    def has_unresolved_pattern(self) -> bool:
        """Whether `subscribed_topics` may still lack the topics that a member's regular expression matches."""
        return not self.patterns.keys() <= self.resolved.keys()

    def matched_topics(self, member: Member) -> frozenset[str]:
        """Return the topics that a member's regular expression matches, or none if it is not resolved yet."""
        resolved = self.resolved.get(member.pattern)
        return frozenset() if resolved is None else resolved.topics

    @property
    def assignor_name(self) -> str:
        """The assignor that most members request. The default wins a tie."""
        return max(ASSIGNORS, key=lambda name: (self._assignor_votes[name], name == DEFAULT_ASSIGNOR))

    def default_times_ms(self, config: GroupConfig) -> tuple[int, int]:
        """Return the broker's (session timeout, heartbeat interval), which apply unless the group's config has its own."""
        return config.consumer_session_timeout_ms, config.consumer_heartbeat_interval_ms

    def assignor(self) -> Assignor:
        """Return the assignor that computes the next target assignment."""
        return ASSIGNORS[self.assignor_name]

    def is_reconciled(self, member_id: str) -> bool:
        """Whether a member has its complete target assignment."""
        current = self.current(member_id)
        return current.state is MemberState.STABLE and current.epoch == self.assignment_epoch

    @property
    def state_name(self) -> str:
        """The state that ListGroups and ConsumerGroupDescribe show."""
        if not self.members:
            return "Empty"
        if self.epoch > self.assignment_epoch:
            return "Assigning"
        return "Stable" if all(map(self.is_reconciled, self.members)) else "Reconciling"

    def member_bytes(self, member_id: str) -> int | None:
        """Return the size of a member's metadata, or None if there is no such member."""
        member = self.members.get(member_id)
        return None if member is None else _metadata_bytes(member_id, member)

    def count_members(self) -> tuple[int, int]:
        """Return the number of members, and the size of their metadata and of the resolved regular expressions."""
        matches = sum(len(result.topics) for result in self.resolved.values())
        return len(self.members), self._members_bytes + _ENTRY_BYTES * matches

    def describe(self) -> MutableBody:
        """Return the group's entry in ConsumerGroupDescribe.

        `members` is an iterator over a snapshot, so the caller can consume it in steps while the group changes.
        """
        snapshot = [
            (member_id, member, self.current(member_id), self.targets.get(member_id, {}))
            for member_id, member in self.members.items()
        ]
        return self.describe_epochs(self.state_name, self.assignor_name) | {
            "members": (
                {
                    "member_id": member_id,
                    "instance_id": member.instance_id,
                    "rack_id": member.rack_id,
                    "member_epoch": current.epoch,
                    "client_id": member.client_id,
                    "client_host": member.client_host,
                    "subscribed_topic_names": sorted(member.topic_names),
                    "subscribed_topic_regex": member.pattern,
                    "assignment": self.describe_assignment(current.assigned),
                    "target_assignment": self.describe_assignment(target),
                    "member_type": int(member.classic is None),  # 0 is classic, 1 is consumer
                }
                for member_id, member, current, target in snapshot
            ),
        }

    # -- checks --------------------------------------------------------------------------------------------------

    def require_member(self, member_id: str, instance_id: str | None) -> Member:
        """Return the member that a request names. Raises KafkaError UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID."""
        if instance_id is not None:
            holder = self.static_members.get(instance_id)
            if holder is None:
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Instance id {instance_id} is unknown.")
            if holder != member_id:
                raise KafkaError(
                    ErrorCode.FENCED_INSTANCE_ID,
                    f"Static member {member_id} with instance id {instance_id} was fenced by member {holder}.",
                )
        if member_id not in self.members:
            raise KafkaError(
                ErrorCode.UNKNOWN_MEMBER_ID, f"Member {member_id} is not a member of group {self.group_id}."
            )
        return self.members[member_id]

    def check_commit(self, request: CommitRequest, *, transactional: bool) -> ErrorCode:
        """Return the error for an OffsetCommit or TxnOffsetCommit, or NONE.

        The check keeps a member from overwriting the offset of a partition that has moved to another member. The request's
        `generation_id` has the member epoch, which must normally be the current one.
        """
        epoch = request.generation_id
        if epoch < 0 and not self.members:
            return (
                ErrorCode.NONE
            )  # a client outside the group, such as an admin tool, may commit while it is empty
        is_anonymous = not request.member_id and request.group_instance_id is None
        if transactional and epoch == NO_GENERATION and is_anonymous:
            return ErrorCode.NONE  # a producer from before KIP-447, which does not name its consumer
        member = self.members.get(request.member_id)
        if member is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if not transactional and member.classic is None and request.api_version < _COMMIT_WITH_EPOCH:
            return ErrorCode.UNSUPPORTED_VERSION
        current = self.current(request.member_id)
        if epoch == current.epoch:
            return ErrorCode.NONE
        # A heartbeat may raise the epoch while a commit is on its way. That commit is safe if its partitions have not
        # changed hands since (KIP-1251).
        if member.classic is None and epoch < current.epoch and _has_owned_since(current, request):
            return ErrorCode.NONE
        # Classic members and transactional producers do not support STALE_MEMBER_EPOCH.
        if transactional or member.classic is not None:
            return ErrorCode.ILLEGAL_GENERATION
        return ErrorCode.STALE_MEMBER_EPOCH

    def check_fetch(self, member_id: str | None, epoch: int) -> ErrorCode:
        """Return the error for an OffsetFetch, or NONE. Admin clients and classic members name no member."""
        if member_id is None and epoch < 0:
            return ErrorCode.NONE
        if member_id is None or member_id not in self.members:
            return ErrorCode.UNKNOWN_MEMBER_ID
        if epoch == self.current(member_id).epoch:
            return ErrorCode.NONE
        is_classic = self.members[member_id].classic is not None
        return ErrorCode.ILLEGAL_GENERATION if is_classic else ErrorCode.STALE_MEMBER_EPOCH


def _metadata_bytes(member_id: str, member: Member | None) -> int:
    """Return the approximate size of the strings and bytes that a client has made the group store for a member."""
    if member is None:
        return 0
    texts = (member_id, member.instance_id, member.rack_id, member.client_id, member.pattern)
    protocols = member.classic.protocols if member.classic is not None else ()
    return (
        sum(len(text or "") for text in texts)
        + sum(map(len, member.topic_names))
        + sum(len(name) + len(metadata) for name, metadata in protocols)
    )


def _protocol_names(member: Member) -> list[str]:
    return [] if member.classic is None else [name for name, _ in member.classic.protocols]


def _has_owned_since(current: Current, request: CommitRequest) -> bool:
    """Whether the member has owned every partition of a commit without interruption since the commit's epoch."""
    for topic in request.topics:
        assigned = current.assigned.get(topic.topic_id.bytes, {})
        revoking = current.revoking.get(topic.topic_id.bytes, {})
        for commit in topic.partitions:
            owned_since_epoch = assigned.get(commit.partition, revoking.get(commit.partition))
            if owned_since_epoch is None or request.generation_id < owned_since_epoch:
                return False
    return True
