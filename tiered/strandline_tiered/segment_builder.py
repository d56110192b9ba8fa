"""Assembles a segment object and its manifest entry from record batches in memory. This module does no I/O.

A merge builds an object from several others. A restore builds one from the pieces of tails, or in the place of lost
records. Such an object may become the only copy of its records, so `build_segment` verifies it as a reader would.

This package does not parse record batches, so the caller supplies their headers and a `LogCheck`.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol
from uuid import UUID, uuid5

from strandline_tiered.formats.epochs import History
from strandline_tiered.formats.keys import PartitionKeys, SegmentName
from strandline_tiered.formats.manifest import NO_TIMESTAMP, Entry
from strandline_tiered.formats.segment_object import Companions, SegmentInfo, build, encode_indexes
from strandline_tiered.reading.segment_check import MakeLogCheck, check_parts
from strandline_tiered.stores.object_store import PartsSource


class Header(Protocol):
    """What the builder needs from the header of a record batch."""

    @property
    def base_offset(self) -> int:
        """The batch's first offset."""

    @property
    def last_offset(self) -> int:
        """The batch's last offset."""

    @property
    def max_timestamp(self) -> int:
        """The largest timestamp of its records in ms, or -1."""

    @property
    def size(self) -> int:
        """The bytes of the whole batch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentContent:
    """What a new object holds. The last three fields are those of `Companions`."""

    log: bytes = field(repr=False)
    """One or more whole batches."""
    offsets: range
    """The offsets of the entry. DeleteRecords can make them start within the first batch."""
    leader_epoch: int
    """The epoch in the object's name. No batch may have a higher one."""
    aborted_transactions: bytes
    epochs: History
    producers: bytes = b""


class ChosenName(NamedTuple):
    """The parts of an object's name that a leader chooses."""

    object_id: UUID
    newest_ms: int
    """The time from which retention measures the age of the records."""


class BuiltSegment(NamedTuple):
    """A verified object, whose bytes are the content's log and then `trailer`."""

    entry: Entry
    trailer: bytes


class _LogIndex(NamedTuple):
    """The result of one pass over a log. The entries have the forms of `Trailer.index_entries`."""

    first_header: Header
    max_timestamp: int
    offset_entries: list[tuple[int, int]]
    time_entries: list[tuple[int, int]]


def build_segment(
    keys: PartitionKeys,
    content: SegmentContent,
    headers: Iterable[tuple[int, Header]],
    make_check: MakeLogCheck,
    *,
    index_interval_bytes: int | None,
    name: ChosenName | None = None,
) -> BuiltSegment:
    """Return the entry and the trailer of an object. Raises FormatError if a reader would reject the object.

    `headers` yields the position and the header of each batch. If `index_interval_bytes` is None, both indexes are empty.
    Without `name`, the object's id is a hash of its bytes, so that two attempts never write different bytes under one key.
    """
    log, offsets, leader_epoch = content.log, content.offsets, content.leader_epoch
    index = _index_log(headers, len(log), len(log) if index_interval_bytes is None else index_interval_bytes)
    base_offset = min(offsets.start, index.first_header.base_offset)
    indexes = b"", b""
    if index_interval_bytes is not None:
        indexes = encode_indexes(base_offset, index.offset_entries, index.time_entries)
    companions = Companions(*indexes, content.aborted_transactions, content.epochs, content.producers)
    timestamps = index.first_header.max_timestamp, index.max_timestamp
    info = SegmentInfo(keys.topic_id, keys.partition, leader_epoch, base_offset, offsets.stop, *timestamps)
    built = build(info, PartsSource([log]), companions)
    trailer = bytes(built.read(len(log), built.size - len(log)))
    if name is None:
        segment_name = SegmentName(base_offset, leader_epoch, _id_of_bytes(keys.topic_id, log, trailer))
    else:
        segment_name = SegmentName(base_offset, leader_epoch, name.object_id).with_newest_ms(name.newest_ms)
    has_aborted = bool(content.aborted_transactions)
    entry = Entry(
        offsets.start, offsets.stop, segment_name, built.size, len(log), 0, *timestamps, has_aborted
    )
    check = make_check(entry)
    check.expect_indexes(check_parts(keys, entry, log, trailer))
    check.feed(memoryview(log))
    check.end()
    return BuiltSegment(entry, trailer)


def _id_of_bytes(topic_id: UUID, log: bytes, trailer: bytes) -> UUID:
    digest = hashlib.sha256(log)
    digest.update(trailer)
    return uuid5(topic_id, digest.hexdigest())


def _index_log(headers: Iterable[tuple[int, Header]], log_bytes: int, interval_bytes: int) -> _LogIndex:
    """As in a sealed segment, the time index has the largest timestamp up to each indexed batch, and up to the end."""
    first_header: Header | None = None
    offset_entries: list[tuple[int, int]] = []
    time_entries: list[tuple[int, int]] = []
    indexed_position = 0
    indexed_timestamp = max_timestamp = NO_TIMESTAMP
    offset_of_max = 0
    for position, header in headers:
        if first_header is None:
            first_header = header
        if header.max_timestamp > max_timestamp:
            max_timestamp, offset_of_max = header.max_timestamp, header.last_offset
        is_indexed = position - indexed_position > interval_bytes
        if is_indexed:
            offset_entries.append((header.last_offset, position))
            indexed_position = position
        is_last = position + header.size == log_bytes
        if (is_indexed or is_last) and max_timestamp > indexed_timestamp:
            time_entries.append((max_timestamp, offset_of_max))
            indexed_timestamp = max_timestamp
    assert first_header is not None, "a segment has at least one batch"
    return _LogIndex(first_header, max_timestamp, offset_entries, time_entries)
