"""The state machine for all groups and committed offsets that hash to one partition of `__consumer_offsets`.

The broker that leads such a partition coordinates its groups, and keeps one `GroupShard` for it. The shard finds the group
that a request names, and passes the request to the module for that type of group: `classic`, `consumer` (KIP-848) or
`share` (KIP-932). Requests about offsets go to `offsets`.

The shard uses no clock and no I/O, so tests can run it deterministically. Its life has these steps:

1. The runtime calls `GroupShard.replay` for every record of the partition, and then `GroupShard.loaded`.
2. It feeds the shard *inputs*: requests and timers, each with the current time. A request comes with a ticket. Each input
   returns `Effects`, which list the records to append, the responses to send and the timers to set.
3. It reports the outcome of each append with `GroupShard.append_committed` or `GroupShard.append_failed`.
4. It calls `GroupShard.unload` when the broker loses the partition.

The shard keeps the ticket of a parked request, and responds during a later input.

Consumer groups and share groups change their state as soon as they append a record, before the record is committed. A
failover could lose that state, so no member may learn of it yet. Their responses therefore wait for the shard's newest
pending append, even if the request itself writes nothing. If a heartbeat's group has no uncommitted change, that append
only has to prove the leadership.
"""

import random
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, Protocol

from strandline_broker.group import displaced_offsets, offsets, requests
from strandline_broker.group.assignments import AssignedPartition, assigned_partitions, has_unsubscribed
from strandline_broker.group.awaited import AwaitedMember, awaited_members
from strandline_broker.group.classic import group as classic_group
from strandline_broker.group.classic import protocol as classic_protocol
from strandline_broker.group.classic.group import ClassicGroup
from strandline_broker.group.commit_ages import CommitAges
from strandline_broker.group.config import GroupConfig
from strandline_broker.group.consumer import classic_members, heartbeat, membership, migration
from strandline_broker.group.consumer import records as consumer_records
from strandline_broker.group.consumer.group import ConsumerGroup
from strandline_broker.group.join_offsets import JoinOffsets
from strandline_broker.group.losses import LossLedger, is_same_topic
from strandline_broker.group.modern.group import ModernGroup, recount
from strandline_broker.group.modern.metadata import ClusterMetadata
from strandline_broker.group.offsets import Cut, DeletedTopics, DormantOffset, OffsetStore
from strandline_broker.group.outbox import Append, FailureBody, Outbox, response_error
from strandline_broker.group.rebalances import Trigger
from strandline_broker.group.records import (
    MAX_STRING_BYTES,
    GroupKey,
    JoinKey,
    LossKey,
    OffsetKey,
    OffsetValue,
    decode_group_value,
    decode_key,
    decode_loss_value,
    decode_offset_value,
    encode_offset_key,
)
from strandline_broker.group.registry import GroupRegistry
from strandline_broker.group.requests import (
    CommitRequest,
    ConsumerHeartbeatRequest,
    DeleteOffsetsRequest,
    FetchOffsetsRequest,
    HeartbeatRequest,
    JoinRequest,
    LeaveRequest,
    ShareHeartbeatRequest,
    SyncRequest,
)
from strandline_broker.group.share import heartbeat as share_heartbeat
from strandline_broker.group.share import lifecycle
from strandline_broker.group.share import records as share_records
from strandline_broker.group.share.group import ShareGroup
from strandline_broker.group.share.lifecycle import NamedPartition
from strandline_broker.machine import EXPIRY, Body, Effects, ProducerEpoch, Ticket, TimerKey
from strandline_broker.timer_table import TimerTable
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_tiered.formats.offsets_snapshot import Groups

#: The timer that continues to remove the offsets of deleted topics.
DELETED_TOPICS: TimerKey = ("deleted-topics",)
#: Both jobs run in steps: one input writes about this many records and visits at most this many groups, and then sets
#: its timer to fire again at once. That keeps batches small and lets requests run in between.
_STEP_RECORDS = 500
_STEP_GROUPS = 200
#: Limit on the responses that wait for one append. It is reached only if clients keep retrying while nothing commits.
_MAX_WAITING_REPLIES = 50_000
#: The shard proves this many times per session timeout that it still leads. See `_reply_when_confirmed`.
_CONFIRMATIONS_PER_SESSION = 3
#: No such proof follows this many pending appends, because each stays in memory while a follower stalls.
_MAX_UNCOMMITTED_APPENDS = 1_000


class Observer(Protocol):
    """Learns of changes in a shard's groups. It is called during an input, so it must not call the shard."""

    def note_assignment(self, group_id: str) -> None:
        """Note that members of a group may have received partitions."""

    def note_trigger(self, group_id: str, trigger: Trigger) -> None:
        """Note that a change of a member makes its group rebalance."""


class GroupSize(NamedTuple):
    """What one group contributes to the broker's limits."""

    group_id: str
    members: int
    metadata_bytes: int
    offsets: int


class GroupShard:
    """Groups and committed offsets of one `__consumer_offsets` partition.

    Replies are complete response bodies, except in APIs that name several groups. There, `fetch_offsets`, the describe
    methods and `delete_group` return the entry for one group, and `list_groups` returns this shard's entries.
    """

    def __init__(
        self, config: GroupConfig, rng: random.Random, cluster: ClusterMetadata | None = None
    ) -> None:
        self.config = config
        self._rng = rng
        self._groups = GroupRegistry(cluster or ClusterMetadata())
        self._offsets = OffsetStore()
        # Keeps `offset_changes` from dropping to 0 when `unload` replaces the offset store.
        self._offset_changes_before_unload = 0
        self._timers = TimerTable()
        # The appends whose outcome is not known yet, oldest first.
        self._pending_appends: dict[Append, None] = {}
        # For each group id, the number of pending appends that change the group.
        self._uncommitted_changes: Counter[str] = Counter()
        # The ids of the groups that the running expiry sweep has not examined yet.
        self._to_sweep: deque[str] = deque()
        # The offsets of deleted topics that still need a tombstone, and the displaced offsets of undeleted topics.
        self._keys_of_deleted_topics: deque[OffsetKey] = deque()
        # When the shard last proved, or began to prove, that it still leads. See `_reply_when_confirmed`.
        self._leadership_confirmed_ms = 0
        self._observer: Observer | None = None

    # -- loading -------------------------------------------------------------------------------------------------

    def replay(
        self, key: bytes, value: bytes | None, *, offset: int, timestamp_ms: int, producer_id: int = -1
    ) -> None:
        """Apply the next record from the log, skipping unknown record types.

        A `value` of None is a tombstone. `offset` and `timestamp_ms` are those of the record itself, and `producer_id` is
        -1 unless the record belongs to a transaction.

        Raises ValueError, leaving the shard unchanged, if a record of a known type is malformed.
        """
        subject = decode_key(key)
        if isinstance(subject, OffsetKey):
            stored = None if value is None else decode_offset_value(value)
            if stored is not None:
                self._groups.record_offset_commit(subject.group_id)
            self._offsets.replay(subject, stored, offset, producer_id)
        elif isinstance(subject, LossKey):
            self.losses.replay(subject.offset_key, None if value is None else decode_loss_value(value))
        elif isinstance(subject, JoinKey):
            self.join_offsets.replay(
                subject.offset_key, None if value is None else decode_offset_value(value)
            )
        elif isinstance(subject, GroupKey):
            self._groups.replay(subject.group_id, None if value is None else decode_group_value(value))
        else:
            self._replay_modern(key, value, timestamp_ms)

    def _replay_modern(self, key: bytes, value: bytes | None, timestamp_ms: int) -> None:
        """Apply a record if it belongs to a consumer group or a share group."""
        consumer_key = consumer_records.KEYS.decode(key)
        if consumer_key is not None:
            decoded = None if value is None else consumer_records.decode_value(consumer_key.part, value)
            self._groups.replay_modern(ConsumerGroup, consumer_key, decoded, timestamp_ms)
            return
        share_key = share_records.KEYS.decode(key)
        if share_key is not None:
            decoded = None if value is None else share_records.decode_value(share_key.part, value)
            self._groups.replay_modern(ShareGroup, share_key, decoded, timestamp_ms)

    def replay_end_transaction(self, producer_id: int, *, committed: bool) -> None:
        """Apply a transaction marker, which commits or discards the pending offsets of `producer_id`."""
        self._offsets.end_transaction(producer_id, committed=committed)

    def missing_offset_records(self, groups: Groups) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records that restore the offsets of a snapshot from the bucket, as far as this shard lacks them.

        The shard is not changed. The caller appends the records and replays them. Raises EncodeError.
        """
        return offsets.missing_records(self._offsets, groups)

    def missing_share_records(
        self, groups: Mapping[str, Iterable[NamedPartition]]
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records that restore share groups which this shard lacks, as groups without members.

        `groups` has, by group id, the partitions whose share state is restored from the bucket. The shard is not changed.
        The caller appends the records and replays them. Raises EncodeError.
        """
        for group_id, partitions in groups.items():
            if not self.has_group(group_id):
                yield from lifecycle.restored_records(ShareGroup(group_id, self._groups.cluster), partitions)

    def loaded(self, now_ms: int) -> Effects:
        """Start the timers after the last record has been replayed.

        Deadlines are not stored, so every member gets a full session timeout to find this coordinator. A classic group that
        exceeds the current size limit is rebalanced, which sheds its surplus members.
        """
        out = self._outbox(now_ms)
        self._leadership_confirmed_ms = now_ms
        for group_id in self.join_offsets.group_ids():
            self.prune_join_offsets(group_id)
        for group in self._groups.all():
            if isinstance(group, ConsumerGroup):
                membership.start_timers(group, group.members, out)
                continue
            if isinstance(group, ShareGroup):
                share_heartbeat.renew_sessions(group, group.members, out)
                continue
            for member in group.members.values():
                classic_protocol.renew_session(group, member, out)
            if len(group.members) > self.config.max_size:
                classic_protocol.prepare_rebalance(
                    group, f"{len(group.members)} members, {self.config.max_size} are allowed", out
                )
            elif group.must_rebalance_on_load:
                classic_protocol.prepare_rebalance(group, "the stored assignment is unfinished", out)
        out.schedule_sweep(self.config.offsets_retention_check_interval_ms)
        return self._finish(out)

    def unload(self) -> list[Ticket]:
        """Drop all state because the broker has lost the partition, and return the requests that still need a response.

        These are the parked requests and those that wait for an append. The caller rejects them with NOT_COORDINATOR. If
        the outcome of such an append is reported later, the shard ignores it.
        """
        tickets = [ticket for append in self._pending_appends for ticket, _ in append.tickets]
        for group in self._groups.all():
            if not isinstance(group, ClassicGroup):
                continue  # only classic groups park requests
            for member in group.members.values():
                waiters = (member.awaiting_join, member.awaiting_sync)
                tickets += [waiter.ticket for waiter in waiters if waiter is not None]
        self._groups = GroupRegistry(self._groups.cluster)
        self._offset_changes_before_unload = self.offset_changes
        self._offsets = OffsetStore()
        self._timers.clear()
        self._pending_appends.clear()
        self._uncommitted_changes.clear()
        self._to_sweep.clear()
        self._keys_of_deleted_topics.clear()
        return tickets

    # -- requests of members -------------------------------------------------------------------------------------

    def consumer_heartbeat(self, ticket: Ticket, request: ConsumerHeartbeatRequest, now_ms: int) -> Effects:
        """Handle a ConsumerGroupHeartbeat that has passed `heartbeat.validate`."""
        handle = partial(heartbeat.heartbeat, self._groups, request, self._rng)
        return self._serve_heartbeat(ticket, request.group_id, handle, now_ms)

    def share_heartbeat(self, ticket: Ticket, request: ShareHeartbeatRequest, now_ms: int) -> Effects:
        """Handle a ShareGroupHeartbeat that has passed `share.heartbeat.validate`."""
        handle = partial(share_heartbeat.heartbeat, self._groups, request)
        return self._serve_heartbeat(ticket, request.group_id, handle, now_ms)

    def _serve_heartbeat(
        self, ticket: Ticket, group_id: str, handle: Callable[[Outbox], Body], now_ms: int
    ) -> Effects:
        """Run `handle` for a heartbeat of a consumer group or share group, and respond once its result is durable.

        If `handle` raises KafkaError, its changes are undone and the error is sent at once.
        """
        out = self._outbox(now_ms)
        try:
            body = handle(out)
        except KafkaError as error:
            out.abort(error.code)
            out.reply(ticket, requests.consumer_heartbeat_error(error.code, error.message))
            return self._finish(out)
        if out.effects.records or group_id in self._uncommitted_changes:
            self._reply_when_durable(ticket, body, requests.consumer_heartbeat_error, out)
        else:
            self._reply_when_confirmed(ticket, group_id, body, out)
        return self._finish(out)

    def _reply_when_confirmed(self, ticket: Ticket, group_id: str, body: Body, out: Outbox) -> None:
        """Respond to a heartbeat whose group has only committed state, once a recent record proves the leadership.

        A coordinator that is cut off from the cluster store does not learn that another broker has replaced it. Without a
        write, it would keep answering heartbeats while the members' sessions expire on the new coordinator. So the shard
        appends a record that changes nothing if it has not written for a while. The followers of a replaced coordinator
        never fetch that record. The heartbeats then time out, and the members look for the new coordinator in time.

        The proof can come before the commit (`coordinator.leadership_proof`), so one stalled follower stops no member.
        """
        group = self._groups.get(group_id)
        append = next(reversed(self._pending_appends), None)
        failure: FailureBody = requests.consumer_heartbeat_error
        if isinstance(group, ModernGroup) and self._is_confirmation_due(group, append, out.now_ms):
            if len(self._pending_appends) >= _MAX_UNCOMMITTED_APPENDS:
                out.reply(ticket, failure(ErrorCode.COORDINATOR_NOT_AVAILABLE))
                return
            self._leadership_confirmed_ms = out.now_ms
            group.rewrite_epoch(out)
            # The heartbeat also succeeds if the append fails. A full disk or a small ISR rejects the record at once, which
            # does not mean that another broker has become the coordinator.
            out.reply_when_committed(ticket, body, lambda _: body)
            out.append.early_replies.append((ticket, body))
            return
        if append is not None and len(append.tickets) < _MAX_WAITING_REPLIES:
            append.early_replies.append((ticket, body))
        self._reply_when_durable(ticket, body, failure, out)

    def _is_confirmation_due(self, group: ModernGroup[Any], newest: Append | None, now_ms: int) -> bool:
        """Return whether the last proof of leadership and the `newest` pending append are both too old for a group."""
        interval_ms = group.session_timeout_ms(self.config) // _CONFIRMATIONS_PER_SESSION
        # The absolute values keep a clock that was set back from suspending the confirmations.
        if newest is not None and abs(now_ms - newest.started_ms) < interval_ms:
            return False
        return abs(now_ms - self._leadership_confirmed_ms) >= interval_ms

    def _reply_when_durable(self, ticket: Ticket, body: Body, failure: FailureBody, out: Outbox) -> None:
        """Respond once the records of this input and of all earlier inputs are committed."""
        append = out.append
        if not out.effects.records and self._pending_appends:
            # Appends are committed in order, so it is enough to wait for the newest one.
            append = next(reversed(self._pending_appends))
        if len(append.tickets) < _MAX_WAITING_REPLIES:
            append.add_reply(ticket, body, failure)
        else:
            out.reply(ticket, failure(ErrorCode.COORDINATOR_NOT_AVAILABLE))

    def _serve_classic_member(
        self, ticket: Ticket, handle: Callable[[], Body], failure: FailureBody, out: Outbox
    ) -> None:
        """Handle a request of the classic protocol in a consumer group, as happens while a group migrates.

        `handle` is a function of `classic_members`. Its response is sent once it is durable. If it raises KafkaError, its
        changes are undone, and `failure` builds the error response.
        """
        try:
            self._reply_when_durable(ticket, handle(), failure, out)
        except KafkaError as error:
            out.abort(error.code)
            out.reply(ticket, failure(error.code))

    def join_group(self, ticket: Ticket, request: JoinRequest, now_ms: int) -> Effects:
        """Handle JoinGroup. The request is parked if it must wait for the next generation."""
        out = self._outbox(now_ms)
        error = classic_protocol.check_join(
            request, self.config.min_session_timeout_ms, self.config.max_session_timeout_ms
        )
        group = self._groups.get(request.group_id)
        # An empty consumer group is replaced by a classic group, which keeps its offsets. A new group has no members, so it
        # cannot know any member id.
        needs_new_group = group is None or (isinstance(group, ConsumerGroup) and group.is_empty)
        if error is ErrorCode.NONE and needs_new_group and request.member_id:
            error = ErrorCode.UNKNOWN_MEMBER_ID

        def failure(error: ErrorCode, member_id: str = request.member_id) -> Body:
            return requests.for_join_version(requests.join_error(member_id, error), request.api_version)

        if error is not ErrorCode.NONE:
            out.reply(ticket, failure(error))
            return self._finish(out)
        if isinstance(group, ShareGroup):
            out.reply(ticket, failure(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, requests.UNKNOWN_MEMBER_ID))
            return self._finish(out)
        if needs_new_group:
            if group is not None:
                self._groups.delete(group, out)
            group = self._groups.create_with_record(request.group_id, out)
        timeout_ms = request.rebalance_timeout_ms
        request = replace(
            request,
            protocols=classic_protocol.unique_protocols(request.protocols),
            rebalance_timeout_ms=request.session_timeout_ms if timeout_ms < 0 else timeout_ms,
        )
        if isinstance(group, ClassicGroup):
            classic_protocol.join(group, ticket, request, self._rng, out)
        elif group is not None:
            join = partial(classic_members.join, self._groups, group, request, self._rng, out)
            self._serve_classic_member(ticket, join, failure, out)
        return self._finish(out)

    def sync_group(self, ticket: Ticket, request: SyncRequest, now_ms: int) -> Effects:
        """Handle SyncGroup. The request is parked if the leader's assignment is not committed yet."""
        out = self._outbox(now_ms)
        group = self._groups.get(request.group_id)
        if not request.group_id:
            out.reply(ticket, requests.sync_error(ErrorCode.INVALID_GROUP_ID))
        elif group is None or isinstance(group, ShareGroup):
            out.reply(ticket, requests.sync_error(ErrorCode.UNKNOWN_MEMBER_ID))
        elif isinstance(group, ConsumerGroup):
            sync = partial(classic_members.sync, group, request, out)
            self._serve_classic_member(ticket, sync, requests.sync_error, out)
        else:
            classic_protocol.sync(group, ticket, request, out)
        return self._finish(out)

    def heartbeat(self, ticket: Ticket, request: HeartbeatRequest, now_ms: int) -> Effects:
        """Handle Heartbeat, which never waits in a classic group."""
        out = self._outbox(now_ms)
        group = self._groups.get(request.group_id)
        if not request.group_id:
            error = ErrorCode.INVALID_GROUP_ID
        elif group is None or isinstance(group, ShareGroup):
            error = ErrorCode.UNKNOWN_MEMBER_ID
        elif isinstance(group, ConsumerGroup):
            renew = partial(classic_members.heartbeat, group, request, out)
            self._serve_classic_member(ticket, renew, requests.error_only, out)
            return self._finish(out)
        else:
            error = classic_protocol.heartbeat(group, request, out)
        out.reply(ticket, requests.error_only(error))
        return self._finish(out)

    def leave_group(self, ticket: Ticket, request: LeaveRequest, now_ms: int) -> Effects:
        """Handle LeaveGroup. If a group record is written, the response waits for its commit."""
        out = self._outbox(now_ms)
        group = self._groups.get(request.group_id)
        if not request.group_id:
            out.reply(ticket, requests.leave_error(ErrorCode.INVALID_GROUP_ID))
        elif group is None or isinstance(group, ShareGroup):
            unknown = ErrorCode.UNKNOWN_MEMBER_ID
            leavers = ((leaver.member_id, leaver.group_instance_id, unknown) for leaver in request.members)
            out.reply(ticket, requests.leave(leavers, request.api_version))
        elif isinstance(group, ConsumerGroup):
            leave = partial(classic_members.leave, self._groups, group, request, out)
            self._serve_classic_member(ticket, leave, requests.leave_error, out)
        else:
            classic_protocol.leave(group, ticket, request, out)
        return self._finish(out)

    # -- requests about offsets ----------------------------------------------------------------------------------

    def commit_offsets(self, ticket: Ticket, request: CommitRequest, now_ms: int) -> Effects:
        """Handle OffsetCommit. The response waits until the offsets are committed."""
        out = self._outbox(now_ms)
        error = offsets.check_commit(self._groups.get(request.group_id), request)
        return self._commit(ticket, request, error, out)

    def commit_transactional_offsets(
        self, ticket: Ticket, request: CommitRequest, producer: ProducerEpoch, now_ms: int
    ) -> Effects:
        """Handle TxnOffsetCommit. The response waits for the append, and the offsets take effect with the transaction."""
        out = self._outbox(now_ms)
        out.in_transaction(producer)
        error = offsets.check_transactional_commit(self._groups.get(request.group_id), request)
        return self._commit(ticket, request, error, out)

    def _commit(self, ticket: Ticket, request: CommitRequest, error: ErrorCode, out: Outbox) -> Effects:
        """Write the offsets of a commit, or reject it with `error`, the result of the caller's membership check."""
        group = self._groups.get(request.group_id)
        if len(request.group_id.encode()) > MAX_STRING_BYTES:
            error = ErrorCode.INVALID_GROUP_ID
        if error is not ErrorCode.NONE:
            out.reply(ticket, requests.commit_error(request, error))
            return self._finish(out)
        offsets.commit(group, self._offsets, ticket, request, out)
        if group is None and out.effects.records:
            self._groups.create_simple(request.group_id, out)
        return self._finish(out)

    def fetch_offsets(self, request: FetchOffsetsRequest) -> Body:
        """Return one group's entry in OffsetFetch, in the layout of version 8 and later, with topic names and ids.

        With `require_stable`, partitions with pending offsets get UNSTABLE_OFFSET_COMMIT, which clients retry.
        """
        group = self._groups.get(request.group_id)
        if isinstance(group, ConsumerGroup):
            error = group.check_fetch(request.member_id, request.member_epoch)
            if error is not ErrorCode.NONE:
                return {"group_id": request.group_id, "error_code": error, "topics": []}
        return offsets.fetch(self._offsets, request, self._groups.cluster)

    def write_proof(self, now_ms: int) -> Effects:
        """Append a record without effect, whose commit proves that this broker still leads the partition.

        The record is the tombstone of an offset that cannot exist, so every reader of the log understands it.
        """
        out = self._outbox(now_ms)
        out.record(encode_offset_key(group_id="", topic="", partition=0), None)
        return self._finish(out)

    def delete_offsets(self, ticket: Ticket, request: DeleteOffsetsRequest, now_ms: int) -> Effects:
        """Handle OffsetDelete. The response waits until the tombstones are committed."""
        out = self._outbox(now_ms)
        group = self._groups.get(request.group_id)
        error = offsets.check_delete(group) if request.group_id else ErrorCode.INVALID_GROUP_ID
        if group is None or error is not ErrorCode.NONE:
            out.reply(ticket, requests.delete_offsets_error(error))
        else:
            offsets.delete(group, self._offsets, ticket, request, out)
        return self._finish(out)

    @property
    def losses(self) -> LossLedger:
        """The counts of records that were deleted before their group read them."""
        return self._offsets.losses

    def store_losses(self, limit: int, now_ms: int) -> Effects:
        """Append at most `limit` changed counts of lost records."""
        out = self._outbox(now_ms)
        self.losses.write(limit, out)
        return self._finish(out)

    # -- progress of members -------------------------------------------------------------------------------------

    def report_to(self, observer: Observer) -> None:
        """Report assignments and rebalances from now on."""
        self._observer = observer

    def groups_with_members(self) -> list[str]:
        """Return the ids of the groups that are not empty."""
        return [group.group_id for group in self._groups.all() if not group.is_empty]

    def assigned_partitions(self, group_id: str) -> Iterable[AssignedPartition]:
        """Return the partitions that the members of a classic group or consumer group own."""
        group = self._groups.get(group_id)
        return () if group is None else assigned_partitions(group, self._groups.cluster)

    def awaited_members(self, group_id: str, now_ms: int) -> list[AwaitedMember]:
        """Return the members that a group's rebalance waits for."""
        group = self._groups.get(group_id)
        return [] if group is None else awaited_members(group, self._timers, now_ms)

    def position(self, key: OffsetKey, topic_id: bytes) -> OffsetValue | None:
        """Return the committed offset or else the join offset, unless it belongs to another topic of the same name."""
        value = self._offsets.position(key)
        if value is None or (value.topic_id.int and value.topic_id.bytes != topic_id):
            return None
        return value

    def positions(self, group_id: str) -> dict[str, dict[int, int]]:
        """Return the offsets from which a group's lag counts, by topic and partition."""
        positions = self.committed_offsets(group_id)
        for (topic, index), offset in self.current_join_offsets(group_id).items():
            positions.setdefault(topic, {}).setdefault(index, offset)
        return positions

    def groups_with_positions(self) -> list[str]:
        """Return the ids of the groups that have committed offsets or join offsets."""
        return list(dict.fromkeys(self.groups_with_offsets() + self.join_offsets.group_ids()))

    def commit_ages(self, group_id: str, now_ms: int) -> dict[tuple[str, int], CommitAges]:
        """See `OffsetStore.commit_ages`."""
        return self._offsets.commit_ages(group_id, now_ms)

    def groups_reading(self, topic: str) -> list[str]:
        """Return the classic groups and consumer groups that have a member which subscribes to a topic."""
        names = []
        for group in self._groups.all():
            if group.is_empty or isinstance(group, ShareGroup) or not group.is_subscribed_to(topic):
                continue
            # A group whose subscription is unknown may read any topic, so only its offsets are evidence.
            is_unknown = isinstance(group, ClassicGroup) and group.subscribed_topics is None
            if not is_unknown or topic in self._offsets.committed.of_group(group.group_id):
                names.append(group.group_id)
        return names

    def has_commits(self, group_id: str) -> bool:
        """Whether a group has a committed offset in any partition."""
        return any(self._offsets.visible_of_group(group_id))

    @property
    def join_offsets(self) -> JoinOffsets:
        """The ends that partitions without a commit had when they were first assigned."""
        return self._offsets.join_offsets

    def current_join_offsets(self, group_id: str) -> dict[tuple[str, int], int]:
        """Return a group's join offsets in existing topics, by topic and partition."""
        return {
            (key.topic, key.partition): value.offset
            for key, value in self.join_offsets.of_group(group_id).items()
            if value.topic_id.bytes in self._groups.cluster.by_id
        }

    def note_join_offset(self, key: OffsetKey, value: OffsetValue) -> None:
        """Set a join offset, unless it became obsolete while the partition's leader was queried."""
        if not self._is_obsolete_join_offset(key, value):
            self._offsets.drop_join_offset(key)  # of an earlier topic with this name
            self.join_offsets.put(key, value)

    def prune_join_offsets(self, group_id: str) -> None:
        """Remove a group's join offsets that no longer apply."""
        for key, value in list(self.join_offsets.of_group(group_id).items()):
            if self._is_obsolete_join_offset(key, value):
                self._offsets.drop_join_offset(key)

    def _is_obsolete_join_offset(self, key: OffsetKey, value: OffsetValue) -> bool:
        group = self._groups.get(key.group_id)
        if group is None or isinstance(group, ShareGroup) or has_unsubscribed(group, key.topic):
            return True
        committed = self._offsets.current(key)
        has_commit = committed is not None and is_same_topic(committed.topic_id, value.topic_id)
        return has_commit or self._offsets.deleted_topics.hides(value)

    def store_join_offsets(self, limit: int, now_ms: int) -> Effects:
        """Append at most `limit` changed join offsets."""
        out = self._outbox(now_ms)
        self.join_offsets.write(limit, out)
        return self._finish(out)

    # -- share state ---------------------------------------------------------------------------------------------

    def share_group(self, group_id: str) -> ShareGroup:
        """Return a share group, for reading. Raises KafkaError(GROUP_ID_NOT_FOUND)."""
        return self._groups.share_group(group_id)

    def share_group_ids(self) -> list[str]:
        """Return the ids of all share groups."""
        return [group.group_id for group in self._groups.all() if isinstance(group, ShareGroup)]

    def share_partitions(self) -> dict[str, list[NamedPartition]]:
        """Return the result of `share_partitions_of` for every share group."""
        return {group_id: self.share_partitions_of(group_id) for group_id in self.share_group_ids()}

    def share_partitions_of(self, group_id: str) -> list[NamedPartition]:
        """Return the partitions for which a group has initialized share state, without those of deleted topics."""
        group = self._groups.get(group_id)
        return lifecycle.initialized_partitions(group) if isinstance(group, ShareGroup) else []

    def run_step(
        self, ticket: Ticket, step: Callable[[GroupRegistry, Outbox], object], now_ms: int
    ) -> Effects:
        """Run `step`, a function of `share.lifecycle` that records progress in creating or deleting a group's share state.

        The share coordinators keep that state, so the caller alternates between requests to them and steps on this shard.
        Once the step's records are committed, the ticket gets a body whose "result" is the step's return value. If the step
        raises KafkaError, its changes are undone and the body has "error_code" and "error_message".
        """
        out = self._outbox(now_ms)
        try:
            body = {"error_code": ErrorCode.NONE, "result": step(self._groups, out)}
            self._reply_when_durable(ticket, body, requests.error_only, out)
        except KafkaError as error:
            out.abort(error.code)
            out.reply(ticket, {"error_code": error.code, "error_message": error.message})
        return self._finish(out)

    # -- sizes and membership, for the coordinator's limits and metrics ------------------------------------------

    @property
    def group_count(self) -> int:
        """Number of groups."""
        return len(self._groups)

    @property
    def offset_count(self) -> int:
        """Number of offsets, those in open transactions included."""
        return self._offsets.count

    @property
    def offset_text(self) -> int:
        """Characters of metadata in all offsets."""
        return self._offsets.text

    def count_members(self) -> tuple[int, int]:
        """Return (members, bytes): the number of members, and the approximate size of their metadata and the group ids.

        Clients that have received a member id but have not joined with it yet count as members.
        """
        count = size = 0
        for group in self._groups.all():
            members, member_bytes = group.count_members()
            count += members
            size += member_bytes + len(group.group_id)
        return count, size

    def group_sizes(self) -> Iterator[GroupSize]:
        """Yield the size of each group. The shard may change during the iteration."""
        for group in list(self._groups.all()):
            members, member_bytes = group.count_members()
            offset_count = sum(map(len, self._offsets.committed.of_group(group.group_id).values()))
            yield GroupSize(group.group_id, members, member_bytes + len(group.group_id), offset_count)

    def offset_metadata_lengths(self) -> Iterator[tuple[str, int]]:
        """Yield the group id and the length of the metadata of each offset. The shard may change during the iteration."""
        for group_id in self._offsets.committed.groups():
            for partitions in list(self._offsets.committed.of_group(group_id).values()):
                for _, value in list(partitions.values()):
                    yield group_id, len(value.metadata)

    def has_group(self, group_id: str) -> bool:
        """Whether the group exists."""
        return self._groups.get(group_id) is not None

    def has_members(self, group_id: str) -> bool:
        """Whether the group exists and is not empty."""
        group = self._groups.get(group_id)
        return group is not None and not group.is_empty

    def is_consumer_group(self, group_id: str) -> bool:
        """Whether the group exists and uses the consumer protocol."""
        return isinstance(self._groups.get(group_id), ConsumerGroup)

    def is_share_group(self, group_id: str) -> bool:
        """Whether the group exists and is a share group."""
        return isinstance(self._groups.get(group_id), ShareGroup)

    def member_bytes(self, group_id: str, member_id: str) -> int | None:
        """Return the size of a member's metadata, or None if there is no such member."""
        group = self._groups.get(group_id)
        return None if group is None else group.member_bytes(member_id)

    def growth_by(self, request: CommitRequest) -> tuple[int, int]:
        """Return how many offsets and how many characters of metadata a commit would add.

        An offset that replaces another adds only the difference in metadata, so the second number may be negative.
        """
        added_offsets = added_characters = 0
        for topic in request.topics:
            for commit in topic.partitions:
                added_characters += len(commit.metadata or "")
                entry = self._offsets.committed.get(OffsetKey(request.group_id, topic.name, commit.partition))
                if entry is None:
                    added_offsets += 1
                else:
                    _, replaced = entry
                    added_characters -= len(replaced.metadata)
        return added_offsets, added_characters

    # -- snapshots -----------------------------------------------------------------------------------------------

    @property
    def offset_changes(self) -> int:
        """A counter that rises with every change of a committed offset, including those that are replayed.

        The writer of snapshots compares it with an earlier value to see whether a new snapshot is needed.
        """
        return self._offset_changes_before_unload + self._offsets.committed.changed.count

    def groups_changed_since(self, offset_changes: int) -> list[str] | None:
        """Return the groups that have changed since `offset_changes` had this value, or None if that is unknown."""
        return self._offsets.committed.changed.since(offset_changes - self._offset_changes_before_unload)

    def cut_offsets(self, reader: str = "", group_ids: Iterable[str] | None = None) -> Cut:
        """Return a view of the committed offsets as they are now, from which a snapshot can be written gradually.

        `reader` names the caller. Each name has one valid view at a time, so this call invalidates its earlier one.
        `group_ids` limits the view to these groups.
        """
        return self._offsets.committed.cut(reader, group_ids)

    def groups_with_offsets(self) -> list[str]:
        """Return the ids of groups that have committed offsets."""
        return self._offsets.committed.groups()

    def committed_offsets(self, group_id: str) -> dict[str, dict[int, int]]:
        """Return the committed offsets of a group by topic and partition, without those of deleted topics."""
        by_topic: dict[str, dict[int, int]] = {}
        for topic, index, value in self._offsets.visible_of_group(group_id):
            by_topic.setdefault(topic, {})[index] = value.offset
        return by_topic

    # -- requests about groups -----------------------------------------------------------------------------------

    def delete_group(self, ticket: Ticket, group_id: str, now_ms: int) -> Effects:
        """Delete an empty group and its offsets; the ticket gets `{"group_id", "error_code"}`.

        The caller deletes a share group's state first.
        """
        out = self._outbox(now_ms)

        def result(error: ErrorCode) -> Body:
            return {"group_id": group_id, "error_code": error}

        group = self._groups.get(group_id)
        if group is None:
            out.reply(ticket, result(ErrorCode.GROUP_ID_NOT_FOUND))
        elif not group.is_empty or (isinstance(group, ShareGroup) and group.state_topics):
            out.reply(ticket, result(ErrorCode.NON_EMPTY_GROUP))
        else:
            for key in self._offsets.keys_of_group(group_id):
                self._offsets.write(key, None, out)
            self._groups.delete(group, out)
            self.prune_join_offsets(group_id)
            out.reply_when_committed(ticket, result(ErrorCode.NONE), result)
        return self._finish(out)

    def describe_group(self, group_id: str, api_version: int = 6) -> Body:
        """One entry of DescribeGroups' `groups`, without authorized operations."""
        group = self._groups.get_readable(group_id)
        if group is None:
            return requests.describe_missing(group_id, api_version)
        if not isinstance(group, ClassicGroup):
            return requests.describe_missing(group_id, api_version, "is not a classic group")
        return classic_group.describe(group)

    def describe_consumer_group(self, group_id: str) -> Body:
        """Return one entry of ConsumerGroupDescribe's `groups`, as `ConsumerGroup.describe` does.

        Raises KafkaError(GROUP_ID_NOT_FOUND).
        """
        group = self._groups.get_readable(group_id)
        if not isinstance(group, ConsumerGroup):
            problem = "not found" if group is None else "is not a consumer group"
            raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id} {problem}.")
        return group.describe()

    def describe_share_group(self, group_id: str) -> Body:
        """Return one entry of ShareGroupDescribe's `groups`, as `ShareGroup.describe` does.

        Raises KafkaError(GROUP_ID_NOT_FOUND).
        """
        return self._groups.share_group(group_id).describe()

    def list_groups(self, states: Collection[str] = (), types: Collection[str] = ()) -> list[dict[str, Any]]:
        """Return the entries of ListGroups. Filters are case-insensitive, and an empty filter matches everything."""
        wanted_states = {state.strip().lower() for state in states}
        wanted_types = {name.strip().lower() for name in types}
        return [
            {
                "group_id": group.group_id,
                "protocol_type": group.protocol_type or "",
                "group_state": group.state_name,
                "group_type": group.group_type,
            }
            for group in self._groups.all_readable()
            if (not wanted_types or group.group_type in wanted_types)
            and (not wanted_states or group.state_name.lower() in wanted_states)
        ]

    # -- outcomes of appends -------------------------------------------------------------------------------------

    def append_committed(self, token: object, now_ms: int) -> Effects:
        """Apply the committed records of the `Effects` with this token. Call this in append order."""
        out = self._outbox(now_ms)
        # The token is the `Append` that `_finish` registered. It is unknown if the shard was unloaded since.
        if isinstance(token, Append) and token in self._pending_appends:
            self._remove_pending(token)
            self._leadership_confirmed_ms = token.started_ms
            self._offsets.committed_changes(token.offsets, token.transaction, token.committer)
            for key, (_, value) in token.offsets:
                if value is not None:
                    self._groups.record_offset_commit(key.group_id)
            for callback in token.on_committed:
                callback(out)
        return self._finish(out)

    def append_failed(self, token: object, error: ErrorCode, now_ms: int) -> Effects:
        """Roll back the `Effects` with this token, whose records could not be written.

        Raises RuntimeError if later appends may depend on them. The runtime then loads the shard again.
        """
        out = self._outbox(now_ms)
        if isinstance(token, Append) and token in self._pending_appends:
            # Undoing restores earlier values, which is correct only if no later input has built on the change.
            if token.undo and token is not next(reversed(self._pending_appends)):
                raise RuntimeError("a change of a group failed after later records were appended")
            self._remove_pending(token)
            self._offsets.failed_changes(token.offsets)
            error = response_error(error)
            for ticket, failure in token.tickets:
                out.reply(ticket, failure(error))
            token.revert(error, out)
        return self._finish(out)

    # -- time and topics -----------------------------------------------------------------------------------------

    def on_timer(self, key: TimerKey, now_ms: int) -> Effects:
        """Handle a timer. Early and cancelled timers are ignored."""
        out = self._outbox(now_ms)
        if key == EXPIRY:
            self._sweep(out)
        elif out.due(key):
            if key == DELETED_TOPICS:
                self._remove_offsets_of_deleted_topics(out)
            else:
                self._on_group_timer(key, out)
        return self._finish(out)

    def _on_group_timer(self, key: TimerKey, out: Outbox) -> None:
        """Handle a timer with the key (kind, group id) or (kind, group id, member id)."""
        kind, group_id = key[0], key[1]
        group = self._groups.get(group_id)
        if group is None:
            return  # deleted meanwhile
        if isinstance(group, ConsumerGroup):
            membership.on_timer(self._groups, group, key, out)
        elif isinstance(group, ShareGroup):
            share_heartbeat.on_timer(group, key, out)
        elif kind == classic_protocol.SESSION:
            classic_protocol.on_session_timer(group, key[2], out)
        elif kind == classic_protocol.JOIN:
            classic_protocol.on_join_timer(group, out)
        elif kind == classic_protocol.SYNC:
            classic_protocol.on_sync_timer(group, out)
        elif kind == migration.UPGRADE:
            migration.continue_upgrade(group, out)
        elif kind == migration.DROP_DRAFT:
            group.upgrade_draft = None

    def topics_deleted(
        self, deleted: DeletedTopics, now_ms: int, topics: Collection[str] | None = None
    ) -> Effects:
        """Hide the offsets of deleted topics immediately, and start to remove those that no undelete can bring back.

        The displaced offsets of undeleted topics start to move back too. A shard that was just loaded may have missed the
        undelete, which can also have happened in the source of a restore.

        `deleted` replaces the argument of the previous call, so it must describe all deleted topics. `topics` names those
        whose offsets need to be searched for now. None searches the offsets of all topics.
        """
        out = self._outbox(now_ms)
        self._offsets.set_deleted_topics(deleted)
        if deleted.ids or deleted.names:
            self._keys_of_deleted_topics.extend(self._offsets.keys_of_deleted(topics))
        if topics is None:
            self._keys_of_deleted_topics.extend(self._offsets.unobstructed_displaced_keys())
        elif aliases := displaced_offsets.current_aliases(topics, self._groups.cluster):
            self._keys_of_deleted_topics.extend(self._offsets.committed.keys_in(aliases))
        self._remove_offsets_of_deleted_topics(out)
        return self._finish(out)

    def _sweep(self, out: Outbox) -> None:
        """Expire the offsets of the next step of groups, and delete the groups that have neither members nor offsets.

        A sweep begins with the ids of all groups in `_to_sweep`, and ends when that queue is empty. Share groups never
        expire, so they only forget the topics that were purged.
        """
        if not self._to_sweep:
            self._to_sweep.extend(self._groups.ids())
        for _ in range(min(_STEP_GROUPS, len(self._to_sweep))):
            if len(out.effects.records) >= _STEP_RECORDS:
                break
            group = self._groups.get(self._to_sweep.popleft())
            if group is None:
                continue
            if isinstance(group, ShareGroup):
                lifecycle.forget_purged(group, out)
                continue
            has_no_offsets = offsets.expire_group(
                group, self._offsets, self._groups.cluster, _STEP_RECORDS, out
            )
            if has_no_offsets and group.is_empty:
                self._groups.delete(group, out)
                self.prune_join_offsets(group.group_id)
            elif len(out.effects.records) >= _STEP_RECORDS:
                # The batch is full, and the group may have more expired offsets. The next step starts with it again.
                self._to_sweep.appendleft(group.group_id)
                out.when_failed(partial(self._skip_in_sweep, group.group_id))
        self._arm_sweep(out)

    def dormant_offsets(self, group_id: str, now_ms: int) -> list[DormantOffset]:
        """Return a group's dormant offsets (`group.offsets`)."""
        keys = (
            OffsetKey(group_id, topic, index) for topic, index, _ in self._offsets.visible_of_group(group_id)
        )
        return [dormant for key in keys if (dormant := self._as_dormant(key, now_ms)) is not None]

    def is_dormant_in(self, group_id: str, topic: str, partitions: Iterable[int], now_ms: int) -> bool:
        """Whether a group has a dormant offset in each of these partitions."""
        return all(self._as_dormant(OffsetKey(group_id, topic, index), now_ms) for index in partitions)

    def expire_dormant(self, dormant: Iterable[DormantOffset], now_ms: int) -> Effects:
        """Delete those of the offsets that have not been used since `dormant_offsets` returned them."""
        out = self._outbox(now_ms)
        for offset in dormant:
            if self._as_dormant(offset.key, now_ms) == offset:
                self._offsets.write(offset.key, None, out)
        return self._finish(out)

    def _as_dormant(self, key: OffsetKey, now_ms: int) -> DormantOffset | None:
        group = self._groups.get(key.group_id)
        if group is None:
            return None
        return offsets.as_dormant(group, self._offsets, key, self._groups.cluster, self.config, now_ms)

    def _skip_in_sweep(self, group_id: str, _error: ErrorCode, out: Outbox) -> None:
        """Leave a group to the next sweep, because an immediate retry of its tombstones would fail in a busy loop."""
        if group_id in self._to_sweep:
            self._to_sweep.remove(group_id)
            self._arm_sweep(out)

    def _arm_sweep(self, out: Outbox) -> None:
        """Schedule the next step at once, or the next sweep after the check interval if this sweep is finished."""
        out.schedule_sweep(0 if self._to_sweep else self.config.offsets_retention_check_interval_ms)

    def _remove_offsets_of_deleted_topics(self, out: Outbox) -> None:
        """Write the next step of tombstones for the offsets of deleted topics, and move back those of undeleted ones."""
        while self._keys_of_deleted_topics and len(out.effects.records) < _STEP_RECORDS:
            key = self._keys_of_deleted_topics.popleft()
            # A client may since have committed for a new topic with the same name.
            if self._offsets.must_remove(key):
                self._offsets.write(key, None, out)
            else:
                displaced_offsets.bring_back(self._offsets, key, self._groups.cluster, out)
        if self._keys_of_deleted_topics:
            out.arm(DELETED_TOPICS, 0)

    def _remove_pending(self, append: Append) -> None:
        del self._pending_appends[append]
        if append.changed_group_ids:
            recount(self._uncommitted_changes, removed=append.changed_group_ids, added=())

    # -- outboxes ------------------------------------------------------------------------------------------------

    def _outbox(self, now_ms: int) -> Outbox:
        return Outbox(self.config, self._timers, now_ms)

    def _finish(self, out: Outbox) -> Effects:
        """End an input: return its effects, and remember its append until the runtime reports the outcome."""
        if self._observer is not None:
            for group_id, trigger in out.triggers:
                self._observer.note_trigger(group_id, trigger)
            if out.assigned_group_id is not None:
                self._observer.note_assignment(out.assigned_group_id)
        effects, append = out.finish()
        if append is not None:
            self._pending_appends[append] = None
            if append.changed_group_ids:
                self._uncommitted_changes.update(append.changed_group_ids)
        return effects
