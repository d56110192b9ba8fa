"""What the leaders delivered to one share group, what its workers acknowledged, and the rules that connect the two."""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import combinations
from typing import TYPE_CHECKING, NamedTuple

from tests.harness.share.share_client import ACCEPT, GAP, REJECT, RELEASE, RENEW
from tests.simulation.combined.history import Outcome
from tests.simulation.excuses import CountExcuse, Excuse

from strandline_broker.log.state.epochs import LeaderEpochs

if TYPE_CHECKING:
    from tests.checks.committed_reads import Seen
    from tests.simulation.combined.checks import Finding
    from tests.simulation.combined.history import GroupPartition, History
    from tests.simulation.journal import TopicPartition

DELIVERY_LIMIT = 3
LOCK_S = 3.0


@dataclass(eq=False)
class Session:
    """A share session. `open_at` is the send time of its last successful request, so it was still open then."""

    open_at: float = -math.inf


@dataclass
class Delivery:
    """One offset that a leader acquired for a member. A probe adds it, because the response may be lost."""

    log: TopicPartition
    offset: int
    member: str
    count: int
    leader_epoch: int
    acquired_at: float
    id: bytes = b""
    """The record's id. It is empty if the offset has no record, or if the response was lost."""
    share_partition: object = field(default=None, repr=False)
    """The loaded share partition that made the delivery."""
    requested_at: float = -math.inf
    """The send time of the fetch, if its response has arrived."""
    session: Session = field(default_factory=Session, repr=False)
    renewed_at: float = -math.inf
    """The send time of the last confirmed renewal."""
    ack_type: int | None = None
    ack_sent_at: float = math.inf
    confirmed_at: float = math.inf
    is_ack_rejected: bool = False
    """Whether the leader responded that it did not apply the acknowledgement."""

    @property
    def is_finished(self) -> bool:
        """Whether the member accepted or rejected the record, and the leader may have applied that."""
        return self.ack_type in (ACCEPT, REJECT) and not self.is_ack_rejected

    @property
    def locked_until(self) -> float:
        """The time until which the member certainly held the lock."""
        expires_at = max(self.acquired_at, self.renewed_at) + LOCK_S
        return min(expires_at, self.ack_sent_at, self.session.open_at)

    def confirm(self, ack_type: int, sent_at: float, now: float) -> None:
        """Note that the leader has confirmed an acknowledgement."""
        if ack_type != RENEW:
            self.confirmed_at = now
        elif now < self.acquired_at + LOCK_S:
            # A later confirmation proves no lock, because a leader ignores offsets that the group has finished.
            self.renewed_at = sent_at


@dataclass
class Reset:
    """An offset reset, from its first request to its confirmation."""

    offset: int
    began_at: float
    ended_at: float = math.inf


class Election(NamedTuple):
    """The start of a leader epoch in a partition that may lose records."""

    log: TopicPartition
    leader_epoch: int


class Required(NamedTuple):
    """A record that the group must finish."""

    log: TopicPartition
    offset: int
    id: bytes


class ShareHistory:
    """The history of one share group. Each `check_` method yields the broken rule and a description."""

    def __init__(self, excuse: CountExcuse, *, read_committed: bool) -> None:
        self.excuse = excuse
        self.read_committed = read_committed
        self.deliveries: list[Delivery] = []
        """In the order of acquisition."""
        self.resets: dict[TopicPartition, Reset] = {}
        self.elections: dict[Election, int] = {}
        """The offset from which each new leader lacks the records of its predecessor."""
        self.first_deleted_at: dict[str, float] = {}
        """When each topic was first deleted, by its label."""

    def _is_reset_between(self, first: Delivery, second: Delivery) -> bool:
        reset = self.resets.get(first.log)
        if reset is None or first.offset < reset.offset:
            return False
        return first.acquired_at <= reset.ended_at and reset.began_at <= second.acquired_at

    def _is_truncated_between(self, first: Delivery, second: Delivery) -> bool:
        older, newer = sorted((first.leader_epoch, second.leader_epoch))
        return any(
            log == first.log and older < epoch <= newer and end_offset <= first.offset
            for (log, epoch), end_offset in self.elections.items()
        )

    def may_have_dropped(self, delivery: Delivery) -> bool:
        """Return whether a reset or the record's truncation may have followed a delivery."""
        reset = self.resets.get(delivery.log)
        if reset is not None and delivery.acquired_at <= reset.ended_at:
            return True
        return any(
            log == delivery.log and epoch > delivery.leader_epoch and end_offset <= delivery.offset
            for (log, epoch), end_offset in self.elections.items()
        )

    def _pairs(self, key: Callable[[Delivery], Hashable]) -> Iterator[tuple[Delivery, Delivery]]:
        """Yield the pairs of deliveries with the same key, in order, unless a reset separates them."""
        grouped = defaultdict(list)
        for delivery in self.deliveries:
            grouped[key(delivery)].append(delivery)
        for deliveries in grouped.values():
            for first, second in combinations(deliveries, 2):
                if not self._is_reset_between(first, second):
                    yield first, second

    def count_reused_offsets(self) -> int:
        """Count the records that were delivered at the offset of a finished record that the log has lost."""
        finished = {(one.log, one.offset): one.id for one in reversed(self.deliveries) if one.is_finished}
        return sum(one.is_finished and finished[one.log, one.offset] != one.id for one in self.deliveries)

    def check_confirmations(self) -> Iterator[Finding]:
        """A confirmed acknowledgement binds its leader and all later ones. It binds a deposed leader for later fetches."""
        for first, second in self._pairs(lambda one: (one.log, one.offset)):
            is_uncounted = first.ack_type == RELEASE and second.count <= first.count
            if second.acquired_at <= first.confirmed_at or not (first.is_finished or is_uncounted):
                continue
            if self._is_truncated_between(first, second):
                self.excuse(Excuse.UNCLEAN_ELECTION)
            elif second.leader_epoch < first.leader_epoch and second.requested_at <= first.confirmed_at:
                self.excuse(Excuse.STALE_SHARE_DELIVERY)
            else:
                rule = "delivered after acknowledgement" if first.is_finished else "wrong delivery count"
                yield rule, f"{second} after {first}"

    def check_locks(self) -> Iterator[Finding]:
        """A leader must not acquire a record that is locked."""
        for first, second in self._pairs(lambda one: (one.log, one.offset)):
            if second.acquired_at >= first.locked_until:
                continue
            # Deleting a topic releases its locks, and an undelete continues in the same epoch.
            was_deleted = self.first_deleted_at.get(first.log[0], math.inf) <= second.acquired_at
            if first.leader_epoch != second.leader_epoch:
                self.excuse(Excuse.LOCK_LOST_IN_ELECTION)
            elif was_deleted and first.share_partition is not second.share_partition:
                self.excuse(Excuse.LOCK_LOST_IN_UNDELETE)
            else:
                yield "two locks", f"{second} during {first}"

    def check_counts(self) -> Iterator[Finding]:
        """While a share partition stays loaded, every delivery counts, even if its member dies."""
        for first, second in self._pairs(lambda one: (one.share_partition, one.offset)):
            if second.count <= first.count and not self._is_truncated_between(first, second):
                yield "delivery not counted", f"{second} after {first}"

    def check_records(self, history: History) -> Iterator[Finding]:
        """Each record must have the offset that its producer was told, and with `read_committed` must not be aborted."""
        for delivery in self.deliveries:
            write = history.writes.get(delivery.id)
            if write is None:
                continue
            if (
                write.ack is not None
                and write.ack.log == delivery.log
                and write.ack.offset != delivery.offset
            ):
                yield "moved", f"{delivery} was produced at {write.ack.offset}"
            if self.read_committed and write.transaction.outcome is Outcome.ABORTED:
                yield "aborted record", str(delivery)

    def check_finished(self, required: Iterable[Required]) -> Iterator[Finding]:
        """Each record must be accepted or rejected, or reach the delivery limit. After a reset, it must do so again."""
        finished_at: dict[tuple[TopicPartition, int, bytes], float] = {}
        for one in self.deliveries:
            if one.is_finished or (one.count >= DELIVERY_LIMIT and one.ack_type != GAP):
                finished_at[one.log, one.offset, one.id] = one.acquired_at
        for record in required:
            reset = self.resets.get(record.log, Reset(0, -math.inf))
            # A lost response has no id. The probe supplies the id where an offset can be reused.
            at = max(finished_at.get(key, -math.inf) for key in (record, (record.log, record.offset, b"")))
            if record.offset >= reset.offset and at <= reset.began_at:
                yield (
                    "record skipped",
                    f"{record} was neither acknowledged nor delivered {DELIVERY_LIMIT} times",
                )

    def check_exhausted(
        self, required: Iterable[Required], listed: Mapping[TopicPartition, Collection[int]]
    ) -> Iterator[Finding]:
        """Without dead letters, a record that no worker finished must be listed, and no record below the limit may be."""
        finished = {(one.log, one.offset) for one in self.deliveries if one.is_finished}
        for record in required:
            reset = self.resets.get(record.log)
            is_excused = (record.log, record.offset) in finished or (reset and record.offset < reset.offset)
            if not is_excused and record.offset not in listed.get(record.log, ()):
                yield "job forgotten", f"{record} was not finished, and does not wait for a requeue"
        at_limit = {(one.log, one.offset) for one in self.deliveries if one.count >= DELIVERY_LIMIT}
        for log, offsets in listed.items():
            for offset in sorted(offset for offset in offsets if (log, offset) not in at_limit):
                yield "wrong exhausted job", f"{log} offset {offset} did not reach the delivery limit"


def divergence(former: list[tuple[int, int]], new: list[tuple[int, int]]) -> int:
    """Return the offset from which a new leader lacks its predecessor's records. Both lists are (epoch, start offset).

    That is below its log end if it has records of its own from an earlier epoch.
    """
    before, after = LeaderEpochs(former), LeaderEpochs(new)
    starts = sorted(start for _, start in (*former, *new))
    return next((start for start in starts if before.epoch_of(start) != after.epoch_of(start)), new[-1][1])


def required_records(log: TopicPartition, records: Iterable[Seen], *, compacted: bool) -> list[Required]:
    """Return the records of a final log that no replica's cleaner can have removed before they were delivered."""
    if compacted:
        records = (seen for seen in {seen.key: seen for seen in records}.values() if seen.value is not None)
    return [Required(log, seen.offset, seen.id) for seen in records]


def check_restored_start_offsets(
    restored: Mapping[GroupPartition, int],
    snapshot: Mapping[GroupPartition, int],
    flushed: Mapping[GroupPartition, int],
    ends: Mapping[TopicPartition, int],
) -> Iterator[Finding]:
    """A restored start offset must be that of the snapshot, clamped to `ends`, and at least that of the last flush.

    After a flush of the idle cluster, it is therefore exactly the final one. A partition that the snapshot lacks starts
    at 0 if the snapshot has another partition of its topic, because it then counts as added.
    """
    added = {(group, log): 0 for group, (topic, _) in snapshot for log in ends if log[0] == topic}
    expected = added | dict(snapshot)
    for key in sorted(restored.keys() | expected.keys() | flushed.keys()):
        if (end := ends.get(key[1])) is None:
            continue
        offset, text = (
            restored.get(key, -1),
            f"share group {key[0]} starts at {restored.get(key)} in {key[1]}",
        )
        if offset != min(expected.get(key, -1), end):
            yield (
                "wrong restored offset",
                f"{text}; the snapshot has {snapshot.get(key)}, and the log ends at {end}",
            )
        elif offset < min(flushed.get(key, -1), end):
            yield (
                "stale restored offset",
                f"{text}, but was at {flushed[key]} before the last completed flush",
            )
