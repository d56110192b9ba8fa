"""The records that the clients of a combined schedule wrote and read. The checks take expected values only from here."""

import math
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from tests.checks.committed_reads import ID_HEADER, Seen
from tests.simulation.journal import TopicPartition

from strandline_protocol.batch import Record
from strandline_tiered.formats.keys import PointName
from strandline_tiered.tails.tail import TailHead


def partition_of(log: TopicPartition) -> TopicPartition:
    """Return the partition of a log as clients name it, such as `("d", 0)` for `("d#2", 0)`."""
    return log[0].partition("#")[0], log[1]


class Outcome(Enum):
    """What the client knows about the end of its transaction."""

    COMMITTED = "committed"
    ABORTED = "aborted"
    """The client aborted the transaction, or never requested the commit."""
    UNKNOWN = "unknown"
    """The client requested the commit and got no confirmation."""


@dataclass(eq=False)
class Transaction:
    """A transaction. A record outside a transaction counts as a transaction with one write."""

    name: str
    outcome: Outcome = Outcome.ABORTED
    writes: list[Write] = field(default_factory=list)


class Ack(NamedTuple):
    """An acknowledgement. `log` holds the topic's label (`Journal.label`), because a name can have several topic ids."""

    log: TopicPartition
    offset: int
    at: float


@dataclass(eq=False)
class Write:
    """A record that a client sent. The id travels in a header, because a tombstone has no value."""

    id: bytes
    transaction: Transaction = field(repr=False)
    key: bytes
    tombstone: bool
    partition: TopicPartition
    ack: Ack | None = None
    appended_at: list[tuple[TopicPartition, int]] = field(default_factory=list)
    """For a tombstone, each log and offset at which a leader appended it. An election may have truncated it there."""

    @property
    def value(self) -> bytes | None:
        """The record's value, which is unique unless it is a tombstone."""
        return None if self.tombstone else self.id

    def record(self) -> Record:
        """Return the record to send."""
        return Record(key=self.key, value=self.value, headers=((ID_HEADER, self.id),))


@dataclass
class Replay:
    """One in-sync replica, read from its start to its end with `read_committed`.

    Records below `deleted_below` are left out, because a client sent DeleteRecords for them. A replay of an earlier
    state has an `end_offset`.
    """

    log: TopicPartition
    replica: str
    compacted: bool
    records: list[Seen]
    deleted_below: int = 0
    end_offset: int | None = None

    def covers(self, offset: int) -> bool:
        """Whether a record at this offset belongs to the replayed range."""
        return offset >= self.deleted_below and (self.end_offset is None or offset < self.end_offset)

    def __str__(self) -> str:
        return f"{self.log[0]}-{self.log[1]} on {self.replica}"

    @property
    def partition(self) -> TopicPartition:
        """The partition as clients name it."""
        return partition_of(self.log)


@dataclass
class OffsetCommit:
    """An offset that a group sent. A commit without an acknowledgement may take effect at any later time."""

    offset: int
    sent_at: float
    acknowledged_at: float = math.inf
    transaction_confirmed_at: float = math.inf
    """An offset in a transaction has this time instead of `acknowledged_at`, because a flush may precede its marker."""
    topic_label: str = ""
    """In a deletable topic, the label of the topic that took the commit. It is empty if that is unknown."""


GroupPartition = tuple[str, TopicPartition]


class Promise(NamedTuple):
    """What a point or a tail must contain, noted when its attempt had frozen the partitions.

    The transactions in `committed` were confirmed before `at`. DeleteRecords had asked for `deleted_below`.
    """

    at: float
    committed: frozenset[Transaction]
    deleted_below: Mapping[TopicPartition, int]
    share_offsets: Mapping[GroupPartition, int] = {}
    """The stored start offsets of the share groups."""
    latest_clock_ms: int = 0
    """The highest time that a broker's clock had shown during the attempt. The attempt must claim no later time."""
    cut_at: float = math.inf
    """When the offsets had been captured."""


class History:
    """All writes of one run, the records that consumers received, and the final replays."""

    def __init__(self) -> None:
        self.transactions: list[Transaction] = []
        self.writes: dict[bytes, Write] = {}
        self.delivered: dict[bytes, str] = {}
        """The id of each record that a consumer received with `read_committed`, and its position."""
        self.replays: list[Replay] = []
        self.commits: dict[GroupPartition, list[OffsetCommit]] = defaultdict(list)
        self.flushed_before = -math.inf
        """When the last completed flush was requested."""
        self.share_offsets: dict[float, dict[GroupPartition, int]] = {}
        """The stored start offsets of share groups at the time of each flush request."""
        self.promises: dict[PointName, Promise] = {}
        """The promise of each attempt to take a point or a tail."""
        self.tails: dict[PointName, TailHead] = {}
        """Every tail that was ever stored."""
        self.covering_tails: dict[TopicPartition, PointName] = {}
        """For each log, the highest tail that was ever stored in which it did not lag."""
        self.covered_logs: dict[PointName, set[TopicPartition]] = {}
        """Every point that was ever stored, with the logs that it covers."""
        self.seen_opted_out: dict[PointName, set[str]] = defaultdict(set)
        """For each attempt, the labels of the topics whose uploads were off in a broker's view during it."""
        self.seen_deleted: dict[PointName, set[str]] = defaultdict(set)
        """The same for the topics that a broker's view lacked."""
        self.deleted_until: dict[str, float] = {}
        """By label, when a topic was last undeleted. The time is infinite while the topic is deleted."""
        self.announced_tail_at = -math.inf
        """When the highest tail that was ever announced had been taken."""

    def add_commit(self, group: str, partition: TopicPartition, offset: int, now: float) -> OffsetCommit:
        """Add an offset that a group is about to commit."""
        commit = OffsetCommit(offset, now)
        self.commits[group, partition].append(commit)
        return commit

    def begin(self, name: str) -> Transaction:
        """Add a transaction."""
        self.transactions.append(Transaction(name))
        return self.transactions[-1]

    def add_write(
        self, transaction: Transaction, partition: TopicPartition, key: bytes, *, tombstone: bool = False
    ) -> Write:
        """Add a record that the client is about to send."""
        write_id = f"{transaction.name}/{len(transaction.writes)}".encode()
        write = self.writes[write_id] = Write(write_id, transaction, key, tombstone, partition)
        transaction.writes.append(write)
        return write

    def acknowledged(self, log: TopicPartition) -> list[tuple[Ack, Write]]:
        """Return the writes that were acknowledged in a log, in the order of their offsets."""
        found = [(write.ack, write) for write in self.writes.values() if write.ack and write.ack.log == log]
        return sorted(found, key=lambda entry: entry[0])
