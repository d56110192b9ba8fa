"""What the source has committed, and the comparison of every batch that the target commits with it.

A probe reads each leader's log when its high watermark advances, before compaction or retention can change it. Neither
the copier nor a fetch is involved. An unclean election replaces records, so `u` has one history for each leader epoch.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from tests.simulation.mirroring.schedule import COMPACTED, TIERED, UNCLEAN

from strandline_broker.replica.partition import Alignment, Partition
from strandline_protocol.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_protocol.batch import BatchHeader, Record, iter_batches, iter_records, read_end_txn_marker

if TYPE_CHECKING:
    from tests.simulation.journal import Journal, TopicPartition

OWN = b"own"
"""The prefix of the keys that producers write to the target."""


class Entry(NamedTuple):
    """A record or a marker. `producer` is the transaction's producer id with bit 62 set, or None."""

    record: Record
    producer: int | None
    is_marker: bool


def entries_of(header: BatchHeader, batch: bytes | memoryview) -> Iterator[Entry]:
    """Yield the entries of one batch."""
    producer = header.producer_id | MIRRORED_PRODUCER_BIT if header.is_transactional else None
    return (Entry(record, producer, header.is_control) for record in iter_records(batch))


def _batches(partition: Partition, offset: int) -> Iterator[tuple[BatchHeader, bytes]]:
    while found := partition.read(offset, 1 << 20, min_one_batch=True):
        data = found.read()
        for start, header in iter_batches(data):
            yield header, data[start : start + header.size]
            offset = header.next_offset


@dataclass
class History:
    """The committed entries of a source partition. An entry's index is its offset."""

    entries: list[Entry] = field(default_factory=list)
    times: list[float] = field(default_factory=list)
    """When each entry was committed."""

    def end_at(self, time: float) -> int:
        """Return the high watermark at a time."""
        return bisect_right(self.times, time)

    def outcomes(self, end: int) -> dict[int, bool | None]:
        """Return whether each record below `end` is committed by a marker below `end`; None if its transaction is open."""
        found: dict[int, bool | None] = {}
        open_offsets = defaultdict(list)
        for offset, (record, producer, is_marker) in enumerate(self.entries[:end]):
            if is_marker:
                found |= dict.fromkeys(open_offsets.pop(producer, ()), read_end_txn_marker(record)[0])
            elif producer is None:
                found[offset] = True
            else:
                found[offset] = None
                open_offsets[producer].append(offset)
        return found


@dataclass
class Copy:
    """What a target partition has committed."""

    histories: list[History] | None = None
    """The histories that have all its copied entries; None before the first one."""
    checked: int = 0
    end: int = 0
    """The end of the copied batches."""
    offsets: set[int] = field(default_factory=set)
    """The offsets of the copied entries. The source's compaction has removed the others."""
    has_own: bool = False
    """Whether the target has appended a record or a marker of its own."""


class Observer:
    """The histories of the source's partitions, and the copies in the current target."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._histories: dict[TopicPartition, dict[tuple[bytes, int], History]] = defaultdict(dict)
        self.copies: dict[TopicPartition, Copy] = defaultdict(Copy)
        self._lost_copies: dict[TopicPartition, Copy] = {}
        self.highest_copied: dict[TopicPartition, int] = defaultdict(int)
        """Also counts a target that was lost."""
        self.source_starts: dict[TopicPartition, int] = defaultdict(int)
        """The highest log start offsets that the source's leaders have had."""

    def histories(self, key: TopicPartition) -> list[History]:
        """Return all histories of a partition."""
        return list(self._histories[key].values()) or [History()]

    def current(self, key: TopicPartition) -> History:
        """Return the history of the newest topic and leader epoch."""
        found = self._histories[key]
        newest_id = next(reversed(found), (b"", 0))[0]
        return found.get(max((name for name in found if name[0] == newest_id), default=None), History())

    def is_recreated(self, key: TopicPartition) -> bool:
        """Return whether the source has had several topics of this name."""
        return len({topic_id for topic_id, _ in self._histories[key]}) > 1

    def lose_target(self) -> None:
        """Start again with the copies of a restored target."""
        self._lost_copies, self.copies = self.copies, defaultdict(Copy)

    def observe(self, partition: Partition, *, in_source: bool) -> None:
        """Read the batches that a leader has newly committed."""
        if partition.topic not in (TIERED, COMPACTED, UNCLEAN) or partition.alignment is Alignment.LOG:
            return
        key = (partition.topic, partition.index)
        if in_source:
            self._extend_history(key, partition)
            return
        copy = self.copies[key]
        if not copy.checked:
            # A restored log begins where the bucket ends. The bucket has the history that the lost target copied.
            copy.checked = copy.end = partition.log.start_offset
            if copy.end and key in self._lost_copies:
                copy.histories = self._lost_copies[key].histories
        if copy.checked < partition.high_watermark:
            for header, batch in _batches(partition, copy.checked):
                self._check_batch(key, partition, header, list(entries_of(header, batch)))
                copy.checked = header.next_offset
        self.highest_copied[key] = max(self.highest_copied[key], copy.end)

    def _extend_history(self, key: TopicPartition, partition: Partition) -> None:
        name = (partition.topic_id, partition.leader_epoch if partition.topic == UNCLEAN else 0)
        history = self._histories[key].setdefault(name, History())
        if len(history.entries) < partition.high_watermark:
            for header, batch in _batches(partition, len(history.entries)):
                assert header.base_offset == len(history.entries), "the probe has missed a batch"
                history.entries += entries_of(header, batch)
            history.times += [self._journal.time()] * (len(history.entries) - len(history.times))

    def _check_batch(
        self, key: TopicPartition, partition: Partition, header: BatchHeader, entries: list[Entry]
    ) -> None:
        journal, copy = self._journal, self.copies[key]
        where = f"{key} at offset {header.base_offset}"
        histories = [
            history
            for history in copy.histories or self.histories(key)
            if header.next_offset <= len(history.entries)
            and all(history.entries[entry.record.offset] == entry for entry in entries)
        ]
        if key[0] == UNCLEAN and not histories and not copy.has_own:
            histories = self._continuations(key, header, entries)
        is_own = any(entry.is_marker or entry.record.key.startswith(OWN) for entry in entries)
        if not histories and is_own:
            copy.has_own = True
            if partition.log.config.is_following:
                journal.violation("written while following", where)
            return
        if not histories or copy.has_own:
            journal.violation(
                "diverged", f"{where}: no history of the source has {entries} after the earlier batches"
            )
            return
        journal.count("batches copied")
        if len(entries) < header.next_offset - copy.end:
            journal.count("gaps copied")
            is_first_start = copy.histories is None and header.next_offset <= self.source_starts[key]
            if key[0] != COMPACTED and not is_first_start:
                journal.violation("records skipped", where)
        copy.end = header.next_offset
        copy.offsets.update(entry.record.offset for entry in entries)
        if entries:
            copy.histories = histories

    def _continuations(self, key: TopicPartition, header: BatchHeader, entries: list[Entry]) -> list[History]:
        """Return the histories of later epochs that have both the copied entries and the new ones."""
        copy = self.copies[key]
        known = copy.histories[0].entries[: copy.end] if copy.histories else []
        wanted = known + entries
        return [history for history in self.histories(key) if history.entries[: header.next_offset] == wanted]

    def continues(self, key: TopicPartition) -> bool:
        """Return whether the source's current log begins with everything that the target has copied."""
        copy = self.copies[key]
        known = copy.histories[0].entries[: copy.end] if copy.histories else []
        return self.current(key).entries[: len(known)] == known

    def history_of_copy(self, key: TopicPartition) -> History:
        """Return a history that has the copied entries."""
        histories = self.copies[key].histories
        return histories[-1] if histories else self.current(key)
