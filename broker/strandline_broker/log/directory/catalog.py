"""What a broker knows about its logs: one `LogRecord` for each log directory.

A record stands for a directory and not for a partition, because a directory may lack its topic id, and a copied directory
has the same id as the original. The record's key corresponds to the directory's name (`names.py`), so the key changes when
the topic is deleted or undeleted. Code outside `log/` therefore names a log by its topic id and partition.

A log's *recovery point* is the offset up to which it is known to be durable. A lost log ends below that offset,
or its directory is missing, for example because the volume was replaced. The cluster must learn of this, because the
replica no longer has records that it acknowledged. The checkpoint therefore keeps the old recovery point, and every start
finds the loss again, until the caller has recorded the loss in the cluster store and calls `forget_losses`.

Only `Catalog` changes a record. It has no lock, because the event loop reads it while threads open and rename logs. Those
threads change different records, and a query iterates over a `dict.copy`, which no other thread can interrupt.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING

from strandline_broker.log.names import hidden_log_key

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from uuid import UUID

    from strandline_broker.log.log import Log
    from strandline_broker.log.state.checkpoints import TopicPartition
    from strandline_broker.problems import PartitionId


class DirectoryState(Enum):
    """What a log's directory contains, which also decides where the record's topic id comes from."""

    IDENTIFIED = auto()
    """The directory has a topic id."""
    UNIDENTIFIED = auto()
    """The directory may have records, but its id is absent or unreadable. A checkpoint may supply the id."""
    BLANK = auto()
    """The directory has neither an id nor records, because its creation is incomplete. Any topic may take it."""
    MISSING = auto()
    """The directory was removed or emptied, so the log is lost. A checkpoint may supply the id."""


class LogState(Enum):
    """Whether a directory's log is in use. A start opens every directory, so even an emptied one has an open log.

    NEW -----> OPEN <----> CLOSED
                ^            |
                +- OFFLINE <-+
    """

    NEW = auto()
    """This process has created the log, so the first opening can skip recovery."""
    OPEN = auto()
    CLOSED = auto()
    OFFLINE = auto()
    """The start could not open the log, and no retry has succeeded."""


@dataclass(slots=True, eq=False)
class LogRecord:
    """The state of one log directory. An offset is None if the log has no entry for that checkpoint."""

    key: TopicPartition
    directory_state: DirectoryState = DirectoryState.BLANK
    topic_id: UUID | None = None
    state: LogState = LogState.CLOSED
    log: Log | None = None
    """The log while it is open."""
    offline_reason: str | None = None
    needs_recovery: bool = False
    """Whether the log is offline or its close has failed. The next start must then recover it."""
    lost_at: int | None = None
    """The offset that a lost log had reached, or None if the log is not lost."""
    # The next three fields apply while the log is not open. An open log has the current values itself.
    closed_recovery_point: int | None = None
    closed_start: int | None = None
    closed_epoch: int | None = None
    high_watermark: int | None = None
    """The high watermark at the last checkpoint or close."""
    cleaned_offset: int | None = None
    """The offset at which the log's *dirty* part begins, which is the part that is not yet compacted."""

    @property
    def partition_id(self) -> PartitionId:
        """The topic id and the partition. The record must have a topic id."""
        assert self.topic_id is not None
        _, partition = self.key
        return self.topic_id, partition

    @property
    def is_identified(self) -> bool:
        """Whether the topic id comes from the directory itself."""
        return self.directory_state is DirectoryState.IDENTIFIED

    @property
    def is_occupied(self) -> bool:
        """Whether the directory has the log of some topic."""
        return self.directory_state in (DirectoryState.IDENTIFIED, DirectoryState.UNIDENTIFIED)

    @property
    def may_be_lost(self) -> bool:
        """Whether the log is lost, or is offline so that a loss has not been ruled out."""
        return self.lost_at is not None or self.state is LogState.OFFLINE

    @property
    def last_epoch(self) -> int | None:
        """The log's newest leader epoch, or None if this process has not read the log."""
        log = self.log
        return self.closed_epoch if log is None else log.last_epoch


class Catalog:
    """The records of one data directory."""

    def __init__(self) -> None:
        self._by_key: dict[TopicPartition, LogRecord] = {}
        # The other indexes do not contain keys, so a rename leaves them alone.
        self._by_log: dict[Log, LogRecord] = {}
        # The identified directories of each partition. The one that the partition uses is first.
        self._by_partition: dict[PartitionId, tuple[LogRecord, ...]] = {}
        # Each value is an ordered set. It spares the replica manager a scan of all records in every pass.
        self._by_directory_state: dict[DirectoryState, dict[LogRecord, None]] = {
            state: {} for state in DirectoryState
        }

    # -- lookups by partition or by open log -------------------------------------------------------------------

    def __iter__(self) -> Iterator[LogRecord]:
        return iter(self._by_key.copy().values())

    def open_logs(self) -> Iterator[Log]:
        """Yield the logs that are open now; threads may open and close others meanwhile."""
        return iter(self._by_log.copy())

    def record_of(self, log: Log) -> LogRecord | None:
        """Return the record of a log, or None if the log has been closed."""
        return self._by_log.get(log)

    def partition_id_of(self, log: Log) -> PartitionId | None:
        """Return the partition of a log, or None if the log has been closed or its directory has no topic id."""
        record = self._by_log.get(log)
        return record.partition_id if record is not None and record.is_identified else None

    def find(self, partition_id: PartitionId) -> LogRecord | None:
        """Return the record of a partition's directory, visible or hidden, or None if no directory has its topic id."""
        records = self._by_partition.get(partition_id)
        return records[0] if records else None

    def high_watermark(self, partition_id: PartitionId) -> int:
        """Return a partition's high watermark at the last checkpoint or close, or 0 if there is none."""
        record = self.find(partition_id)
        if record is None or record.high_watermark is None:
            return 0
        return record.high_watermark

    def is_lost(self, partition_id: PartitionId) -> bool:
        """Return whether the log in a partition's directory is lost."""
        record = self.find(partition_id)
        return record is not None and record.lost_at is not None

    def is_offline(self, topic: str, partition: int, topic_id: UUID) -> bool:
        """Return whether a directory with this partition's visible or hidden name is offline, whatever its topic id."""
        records = (self.get((topic, partition)), self.get(hidden_log_key(topic, partition, topic_id)))
        return any(record is not None and record.state is LogState.OFFLINE for record in records)

    def identified(self) -> list[LogRecord]:
        """Return the records of the directories that have a topic id."""
        return list(self._by_directory_state[DirectoryState.IDENTIFIED].copy())

    @property
    def identified_count(self) -> int:
        """The number of directories that have a topic id."""
        return len(self._by_directory_state[DirectoryState.IDENTIFIED])

    def occupied(self) -> list[LogRecord]:
        """Return the records of the directories that have the log of some topic."""
        return [*self._by_directory_state[DirectoryState.UNIDENTIFIED].copy(), *self.identified()]

    def missing(self) -> list[LogRecord]:
        """Return the records of the logs whose directories were removed or emptied."""
        return list(self._by_directory_state[DirectoryState.MISSING].copy())

    # -- lookups by key, which only `log/` uses ----------------------------------------------------------------

    def get(self, key: TopicPartition) -> LogRecord | None:
        """Return the record that has this key."""
        return self._by_key.get(key)

    def id_in_directory(self, key: TopicPartition) -> UUID | None:
        """Return the topic id that a directory is known to contain."""
        record = self._by_key.get(key)
        return record.topic_id if record is not None and record.is_identified else None

    def recovery_points(self) -> dict[TopicPartition, int]:
        """Return the recovery points. Closed logs keep theirs, because the next opening needs them to detect a loss."""
        points = {}
        for record in self:
            log = record.log
            offset = record.closed_recovery_point if log is None else log.recovery_point
            if offset is not None:
                points[record.key] = offset
        return points

    def log_starts(self) -> dict[TopicPartition, int]:
        """Return the log start offsets."""
        starts = {}
        for record in self:
            log = record.log
            offset = record.closed_start if log is None else log.start_offset
            if offset is not None:
                starts[record.key] = offset
        return starts

    def high_watermarks(self) -> dict[TopicPartition, int]:
        """Return the high watermarks."""
        return {record.key: offset for record in self if (offset := record.high_watermark) is not None}

    def cleaned_offsets(self) -> dict[TopicPartition, int]:
        """Return the first dirty offset of each log that has been compacted."""
        return {record.key: offset for record in self if (offset := record.cleaned_offset) is not None}

    def losses(self) -> dict[TopicPartition, int]:
        """Return the offset that each lost log had reached."""
        return {record.key: offset for record in self if (offset := record.lost_at) is not None}

    def topic_ids(self) -> dict[TopicPartition, UUID]:
        """Return the known topic ids, whether they come from directories or from checkpoints."""
        return {record.key: topic_id for record in self if (topic_id := record.topic_id) is not None}

    # -- changes of directories --------------------------------------------------------------------------------

    def add(self, records: Iterable[LogRecord]) -> None:
        """Add records with unused keys."""
        for record in records:
            assert record.key not in self._by_key
            self._by_key[record.key] = record
            self._index(record)

    def get_or_add(self, key: TopicPartition) -> LogRecord:
        """Return the record that has this key, after adding a blank one if there is none."""
        if key not in self._by_key:
            self.add([LogRecord(key)])
        return self._by_key[key]

    def identify(self, record: LogRecord, topic_id: UUID) -> None:
        """Record the topic id that was read from a directory or written to it."""
        self._set_directory_state(record, DirectoryState.IDENTIFIED, topic_id)

    def prefer(self, record: LogRecord) -> None:
        """Make `find` return this identified record, even if other directories have the same topic id."""
        others = [other for other in self._by_partition[record.partition_id] if other is not record]
        self._by_partition[record.partition_id] = (record, *others)

    def note_created(self, key: TopicPartition, topic_id: UUID) -> None:
        """Record that a directory with an empty log has become durable."""
        record = self.get_or_add(key)
        self.identify(record, topic_id)
        record.state, record.offline_reason = LogState.NEW, None

    def note_missing(self, record: LogRecord, topic_id: UUID, lost_at: int) -> None:
        """Record that a topic's log had reached `lost_at`, and that its directory is gone."""
        self.note_lost(record, lost_at)
        self._set_directory_state(record, DirectoryState.MISSING, topic_id)

    def dismiss_missing(self, record: LogRecord) -> None:
        """Stop expecting the directory of a missing log, whose loss must have been forgotten."""
        assert record.lost_at is None
        self._set_directory_state(record, DirectoryState.BLANK, None)
        self.remove_if_unused(record)

    def rename(self, record: LogRecord, key: TopicPartition) -> None:
        """Give a record another key. A record that has this key stands for a vanished directory, and is removed."""
        assert record.log is None, "an open log would keep using its former path"
        replaced = self._by_key.get(key)
        if replaced is not None:
            self._remove(replaced)
        self._by_key[key] = record
        del self._by_key[record.key]
        record.key = key

    def note_removed(self, record: LogRecord) -> None:
        """Forget a directory that no longer has a log's name. A missing log keeps its topic id and its loss."""
        self._remove(record)
        if record.directory_state is DirectoryState.MISSING:
            self.add([LogRecord(record.key, DirectoryState.MISSING, record.topic_id, lost_at=record.lost_at)])

    def remove_if_unused(self, record: LogRecord) -> None:
        """Remove a blank record that has no information, because no purge would find it."""
        has_information = record.log is not None or record.needs_recovery or record.lost_at is not None
        if record.directory_state is DirectoryState.BLANK and not has_information:
            self._remove(record)

    def _remove(self, record: LogRecord) -> None:
        self.release_log(record)
        self._unindex(record)
        del self._by_key[record.key]

    def _set_directory_state(self, record: LogRecord, state: DirectoryState, topic_id: UUID | None) -> None:
        if (record.directory_state, record.topic_id) == (state, topic_id):
            return
        self._unindex(record)
        record.topic_id = topic_id  # first, because another thread expects an identified record to have an id
        record.directory_state = state
        self._index(record)

    def _index(self, record: LogRecord) -> None:
        self._by_directory_state[record.directory_state][record] = None
        if record.is_identified:
            others = self._by_partition.get(record.partition_id, ())
            self._by_partition[record.partition_id] = (*others, record)

    def _unindex(self, record: LogRecord) -> None:
        del self._by_directory_state[record.directory_state][record]
        if not record.is_identified:
            return
        others = tuple(other for other in self._by_partition[record.partition_id] if other is not record)
        if others:
            self._by_partition[record.partition_id] = others
        else:
            del self._by_partition[record.partition_id]

    # -- changes of logs ---------------------------------------------------------------------------------------

    def note_opened(self, record: LogRecord, log: Log) -> None:
        """Record that a directory's log is open and recovered."""
        self.release_log(record)
        record.state, record.log = LogState.OPEN, log
        record.offline_reason, record.needs_recovery = None, False
        self._by_log[log] = record

    def note_offline(self, record: LogRecord, reason: str) -> None:
        """Record that the start could not open a log."""
        self.release_log(record)
        record.state, record.offline_reason, record.needs_recovery = LogState.OFFLINE, reason, True

    def note_closing(self, record: LogRecord, log: Log) -> None:
        """Take over the offsets of an open log whose close is about to begin."""
        record.closed_recovery_point, record.closed_start = log.recovery_point, log.start_offset
        record.closed_epoch = log.last_epoch
        self.release_log(record)

    def note_closed(self, record: LogRecord, log: Log, *, is_clean: bool) -> None:
        """Record the outcome of a close, whose last steps may have advanced the offsets."""
        record.closed_recovery_point, record.closed_start = log.recovery_point, log.start_offset
        if not is_clean:
            record.needs_recovery = True

    def release_log(self, record: LogRecord) -> None:
        """Drop a record's open log, if it has one, without taking over the log's offsets."""
        if record.log is not None:
            del self._by_log[record.log]
            record.state, record.log = LogState.CLOSED, None

    def note_lost(self, record: LogRecord, lost_at: int) -> None:
        """Record that a log lacks records below `lost_at`.

        An earlier loss at a higher offset stays, because a start finds a loss only if the log ends below that offset.
        """
        record.lost_at = max(lost_at, record.lost_at or 0)

    def expect_offset(self, record: LogRecord, offset: int) -> None:
        """Make a log count as lost if it ends below `offset`. If the log is not open, its next opening decides."""
        if record.log is None:
            record.closed_recovery_point = max(offset, record.closed_recovery_point or 0)
        elif record.log.end_offset < offset:
            self.note_lost(record, offset)

    def forget_loss(self, record: LogRecord) -> None:
        """End a loss. Only `CheckpointFiles` may call this, because it makes the change durable."""
        record.lost_at = None

    def set_high_watermark(self, record: LogRecord, offset: int | None) -> None:
        """Set the high watermark for the next checkpoint and the next opening."""
        record.high_watermark = offset

    def set_cleaned_offset(self, record: LogRecord, offset: int) -> None:
        """Set the offset at which a log's dirty part begins."""
        record.cleaned_offset = offset

    # -- invariants --------------------------------------------------------------------------------------------

    def check(self) -> None:
        """Assert that each record is consistent and correctly indexed. Tests call this between operations."""
        for key, record in self._by_key.items():
            assert record.key == key
            _check_record(record)
        assert self._by_log == {record.log: record for record in self if record.log is not None}
        for state, members in self._by_directory_state.items():
            assert set(members) == {record for record in self if record.directory_state is state}
        assert all(record in self._by_partition[record.partition_id] for record in self.identified())
        assert sum(map(len, self._by_partition.values())) == self.identified_count
        assert all(self._by_partition.values())


def _check_record(record: LogRecord) -> None:
    assert (record.state is LogState.OPEN) == (record.log is not None), record
    assert (record.state is LogState.OFFLINE) == (record.offline_reason is not None), record
    if record.state is LogState.OFFLINE:
        assert record.needs_recovery, record
    if record.directory_state is DirectoryState.BLANK:
        assert record.topic_id is None, record
    if record.directory_state is DirectoryState.MISSING:
        assert record.lost_at, record
