"""Builds one segment object from the contents of several adjacent ones. This module does no I/O.

The inputs may be the only copies of their records, and are deleted after the merge. Every reader must therefore get the
same results from the new object:

| part of the new object | source |
|---|---|
| record batches | those within each input's entry, unchanged |
| offset index and time index | built from these batches |
| aborted transactions | for each transaction, the last input that it overlaps |
| leader epochs and producer snapshot | the last input |
| time in the name | the newest time of any input |

`parse_input` and `MergedObject.build` examine every batch, so a broker calls them in a thread.
"""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from strandline_broker.log.segments.record_times import newest_record_ms
from strandline_broker.log.state.transactions import AbortedTransaction, decode_aborted, encode_aborted
from strandline_broker.seams.threads import sharing_gil
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_protocol.batch import BatchHeader, iter_batches
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.manifest import Entry
from strandline_tiered.formats.point_cut import OpenTransaction
from strandline_tiered.formats.point_objects import producer_snapshot
from strandline_tiered.reading.segment_check import check_content
from strandline_tiered.segment_builder import ChosenName, SegmentContent, build_segment

if TYPE_CHECKING:
    from uuid import UUID

    from strandline_broker.log.housekeeping.fragmentation import Windows
    from strandline_tiered.formats.keys import PartitionKeys
    from strandline_tiered.formats.segment_object import Companions

_CHECKED_BYTES: Final = 1024
"""A log is verified in steps of this size, so that the thread can release the GIL in between."""


@dataclass(frozen=True, slots=True)
class MergeInput:
    """The verified content of one entry."""

    entry: Entry
    batches: bytes
    first_header: BatchHeader
    last_header: BatchHeader
    aborted: tuple[AbortedTransaction, ...]
    companions: Companions
    newest_ms: int
    """The time from which retention measures the age of the records."""
    has_unknown_time: bool
    """Whether some record has no time. The caller must then raise `newest_ms` to the time of the object's upload."""

    def aborted_across(self, offset: int) -> set[tuple[int, int]]:
        """Return the producer id and first offset of each aborted transaction that is open just before `offset`."""
        return {
            (transaction.producer_id, transaction.first_offset)
            for transaction in self.aborted
            if transaction.first_offset < offset <= transaction.last_offset
        }


def parse_input(
    keys: PartitionKeys, entry: Entry, content: bytes, *, may_cut: bool = False
) -> MergeInput | None:
    """Verify a whole object and return what its entry covers, or None if that cannot be merged. Raises FormatError.

    An entry that ends before its object is accepted only with `may_cut`, because most of its producer state is unknown.
    """
    trailer = check_content(keys, entry, content)
    object_end = trailer.footer.info.end_offset
    is_cut = object_end != entry.end_offset
    if is_cut and not may_cut:
        return None
    log = memoryview(content)[: entry.log_bytes]
    check = _SharingBatchCheck(replace(entry, end_offset=object_end))
    check.feed(log)
    check.end()
    try:
        aborted = tuple(decode_aborted(trailer.aborted_transactions))
    except DecodeError as error:
        raise FormatError(str(error)) from error
    # `start_position` may precede the entry's first batch, so the batches are selected by their offsets.
    selected = [
        (position, header)
        for position, header in sharing_gil(iter_batches(log, entry.start_position))
        if entry.start_offset <= header.last_offset < entry.end_offset
    ]
    if not selected:
        return None
    first_position, first_header = selected[0]
    last_position, last_header = selected[-1]
    batches = bytes(log[first_position : last_position + last_header.size])
    named_ms = entry.name.newest_ms
    times_ms = _hidden_times_ms(batches) if named_ms is None else [named_ms]
    merge_input = MergeInput(
        entry,
        batches,
        first_header,
        last_header,
        aborted,
        trailer.companions,
        newest_ms=max(0, entry.max_timestamp, *times_ms),
        has_unknown_time=any(time_ms < 0 for time_ms in times_ms),
    )
    return _without_later_state(merge_input) if is_cut else merge_input


def _without_later_state(cut: MergeInput) -> MergeInput:
    """Remove what describes the records after an entry's end.

    As in `BucketReader.trailer_state`, the producer snapshot gets only the open transactions that were aborted later.
    """
    end = cut.entry.end_offset
    open_transactions = [
        OpenTransaction(producer_id, 0, first_offset)
        for producer_id, first_offset in sorted(cut.aborted_across(end))
    ]
    companions = cut.companions._replace(
        epochs=tuple(epoch for epoch in cut.companions.epochs if epoch.start_offset < end),
        producers=producer_snapshot(open_transactions, cut.entry.max_timestamp),
    )
    aborted = tuple(transaction for transaction in cut.aborted if transaction.first_offset < end)
    return replace(cut, aborted=aborted, companions=companions)


class _SharingBatchCheck(BatchCheck):
    """A check that releases the GIL after every few batches."""

    def feed(self, data: memoryview) -> None:
        for start in sharing_gil(range(0, len(data), _CHECKED_BYTES)):
            super().feed(data[start : start + _CHECKED_BYTES])


def _hidden_times_ms(batches: bytes) -> list[int]:
    """Return the newest record time of each batch whose header lacks it (`log.segments.record_times`)."""
    return [
        newest_record_ms(header, batches[position : position + header.size])
        for position, header in sharing_gil(iter_batches(batches))
        if header.lacks_max_timestamp
    ]


class MergedObject:
    """Collects adjacent inputs. It keeps only the first and the last in full, because a producer snapshot can be large."""

    def __init__(self, first: MergeInput) -> None:
        self._first = self._last = first
        self._batches: list[bytes] = []
        self._aborted: list[AbortedTransaction] = []
        self._newest_ms = first.newest_ms
        self.entries: list[Entry] = []
        """The entries that the object replaces."""
        self.add(first)

    def accepts(self, following: MergeInput, windows: Windows) -> bool:
        """Return whether the input can be added without changing what readers get, or leaving the window."""
        boundary = self._last.entry.end_offset
        header = following.first_header
        if following.entry.start_offset != boundary or header.base_offset < boundary:
            return False
        if header.leader_epoch < self._last.last_header.leader_epoch:
            return False
        # After a loss of records, two objects can disagree about a transaction. One list cannot express that.
        if following.aborted_across(boundary) != self._last.aborted_across(boundary):
            return False
        return windows.number_of(following.newest_ms) <= windows.number_of(self._first.newest_ms)

    def add(self, following: MergeInput) -> None:
        """Add an input that `accepts` has approved."""
        start = following.entry.start_offset
        # A marker that was lost in an election is written again at another offset, which only the later input has. The
        # old offset would make consumers skip the producer's next transactions.
        while self._aborted and self._aborted[-1].last_offset >= start:
            self._aborted.pop()
        overlapping = [transaction for transaction in following.aborted if transaction.last_offset >= start]
        self._aborted += sorted(overlapping, key=lambda transaction: transaction.last_offset)
        self._batches.append(following.batches)
        self._newest_ms = max(self._newest_ms, following.newest_ms)
        self._last = following
        self.entries.append(following.entry)

    def build(
        self, keys: PartitionKeys, leader_epoch: int, object_id: UUID, index_interval_bytes: int
    ) -> tuple[Entry, bytes]:
        """Return the object's entry and content, after verifying them as a reader would. Raises FormatError."""
        last = self._last.companions
        content = SegmentContent(
            log=b"".join(self._batches),
            offsets=range(self.entries[0].start_offset, self.entries[-1].end_offset),
            leader_epoch=leader_epoch,
            aborted_transactions=encode_aborted(self._aborted),
            epochs=last.epochs,
            producers=last.producers,
        )
        entry, trailer = build_segment(
            keys,
            content,
            sharing_gil(iter_batches(content.log)),
            _SharingBatchCheck,
            index_interval_bytes=index_interval_bytes,
            name=ChosenName(object_id, self._newest_ms),
        )
        return entry, content.log + trailer
