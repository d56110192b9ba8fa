"""Builds the segments that a restore to a restore point cannot copy unchanged (docs/design/backup.md#restore-points).

A restore point ends each partition's log at an offset called the *cut*. A stored segment, the *source*, must be replaced
by a *derived* segment in two cases:

- The cut lies within the source. The derived segment has only the record batches below the cut.
- The source overlaps a transaction that was open at the cut. The restored log lacks the end of that transaction, so the
  derived segment lists it as aborted, even if it was committed later. A reader of the bucket trusts each segment's own
  list, and would otherwise deliver these records as committed.

`derive` computes the metadata and the indexes of the new segment, and `segment_copier` writes it. The same source and
cut always give the same name and bytes, so an interrupted restore can repeat the work.
"""

import struct
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple
from uuid import uuid5

from crc32c import crc32c

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.manifest import NO_TIMESTAMP, Entry
from strandline_tiered.formats.point_cut import Cut, Derivation, OpenTransaction
from strandline_tiered.formats.segment_object import (
    Companions,
    SegmentInfo,
    Trailer,
    indexes_below,
    object_bytes_of,
    parse_trailer,
)
from strandline_tiered.stores.object_store import ObjectStore

# Kafka's formats.
_BATCH = struct.Struct(">qi23xq")
"""From a batch header: the base offset, the length after that field, and the largest timestamp."""
_BATCH_PREFIX_BYTES = 12
"""The base offset and the length, which the length does not count."""
_ABORTED = struct.Struct(">hqqqq")
"""The stored form of an `_Abort`, as in Kafka's transaction index."""
_SNAPSHOT_HEADER = struct.Struct(">hI")
"""The header of a producer snapshot: its version and its CRC-32C."""
_PRODUCER = struct.Struct(">qhiqiqiq")
"""Producer id, epoch, last sequence, last offset, offset delta, timestamp, coordinator epoch and first offset."""

_SCAN_BYTES = 64 << 10
"""The number of bytes read at a time while searching the batch headers for the cut."""


class _Abort(NamedTuple):
    """An entry of the index of aborted transactions."""

    version: int
    producer_id: int
    first_offset: int
    marker_offset: int
    stable_offset: int
    """The last stable offset after the marker was written."""


class DerivedObject(NamedTuple):
    """A derived object. Its log is the first `entry.log_bytes` of the source, which `source_trailer` verifies."""

    entry: Entry
    info: SegmentInfo
    companions: Companions
    source_trailer: Trailer


def first_changed_offset(cut: Cut) -> int:
    """Return the first offset that the cut affects. An object that ends after this offset must be derived."""
    return min((transaction.first_offset for transaction in cut.open_transactions), default=cut.end_offset)


async def derive(store: ObjectStore, key: str, derivation: Derivation) -> DerivedObject:
    """Read the trailer of the source at `key`, and the batch headers near the cut. Raises FormatError, ObjectStoreError."""
    source, cut = derivation
    trailer = parse_trailer(await store.get(key, source.log_bytes, source.object_bytes), source.object_bytes)
    info = trailer.footer.info
    companions = trailer.companions
    log_bytes = source.log_bytes
    end_offset = min(source.end_offset, cut.end_offset)
    if info.end_offset > end_offset:
        # The cut or the end of the entry lies within the object, so its log and its indexes are truncated.
        log_bytes, scanned_ms = await _find_cut(store, key, trailer, end_offset)
        if log_bytes <= source.start_position:
            raise FormatError(f"{key} has no batch below offset {end_offset}")
        offset_index, time_index, indexed_ms = indexes_below(companions, end_offset - info.base_offset)
        info = info._replace(end_offset=end_offset, max_timestamp=max(scanned_ms, indexed_ms))
        companions = companions._replace(
            offset_index=offset_index,
            time_index=time_index,
            epochs=tuple(epoch for epoch in companions.epochs if epoch.start_offset < end_offset),
        )
    if info.end_offset == cut.end_offset:
        # This is the last object of the restored log. Its producer snapshot must describe the state at the cut.
        companions = companions._replace(
            producers=producer_snapshot(cut.open_transactions, info.max_timestamp)
        )
    aborted = aborted_index(companions.aborted_transactions, info.end_offset, cut)
    companions = companions._replace(aborted_transactions=aborted)
    # The new name is a hash of the source and the cut, so that a repeated restore derives the same name.
    identity = repr((cut.end_offset, [tuple(transaction) for transaction in cut.open_transactions]))
    entry = replace(
        source,
        end_offset=info.end_offset,
        name=source.name._replace(object_id=uuid5(source.name.object_id, identity)),
        object_bytes=object_bytes_of(log_bytes, companions),
        log_bytes=log_bytes,
        max_timestamp=info.max_timestamp,
        has_aborted_transactions=bool(aborted),
    )
    return DerivedObject(entry, info, companions, trailer)


async def _find_cut(store: ObjectStore, key: str, trailer: Trailer, offset: int) -> tuple[int, int]:
    """Return the position of the batch at `offset`, and the largest timestamp between the last index entry and it.

    These bytes are verified later, when the log is copied.
    """
    position = trailer.position_of(offset - 1)
    max_timestamp = NO_TIMESTAMP
    # The bytes of the last request, which begin at the position `data_start`.
    data = b""
    data_start = position
    while position + _BATCH.size <= trailer.footer.log_bytes:
        if position + _BATCH.size > data_start + len(data):
            data = await store.get(key, position, position + _SCAN_BYTES)
            data_start = position
        if len(data) < _BATCH.size:
            break  # The object is truncated.
        base_offset, length, timestamp = _BATCH.unpack_from(data, position - data_start)
        if base_offset == offset:
            return position, max_timestamp
        if base_offset > offset or length <= 0:
            break
        position += _BATCH_PREFIX_BYTES + length
        max_timestamp = max(max_timestamp, timestamp)
    raise FormatError(f"{key} has no batch that begins at offset {offset}")


def aborted_index(stored: bytes, object_end: int, cut: Cut) -> bytes:
    """Return the aborts whose markers are below the cut, and then the open transactions that overlap the object.

    The new leader writes the markers of the open transactions from the cut on, oldest first.
    """
    stored_aborts = [_Abort(*fields) for fields in _ABORTED.iter_unpack(stored)]
    aborts = [
        abort
        for abort in stored_aborts
        if abort.first_offset < object_end and abort.marker_offset < cut.end_offset
    ]
    transactions = cut.open_transactions
    for number, transaction in enumerate(transactions):
        if transaction.first_offset >= object_end:
            continue
        marker_offset = cut.end_offset + number
        # After this marker, the log is stable up to the next open transaction, or else up to its end.
        is_last = number == len(transactions) - 1
        stable_offset = marker_offset + 1 if is_last else transactions[number + 1].first_offset
        aborts.append(
            _Abort(0, transaction.producer_id, transaction.first_offset, marker_offset, stable_offset)
        )
    return b"".join(_ABORTED.pack(*abort) for abort in aborts)


def producer_snapshot(transactions: Sequence[OpenTransaction], timestamp: int) -> bytes:
    """Return a snapshot with only these producers. The others are unknown, so any sequence is accepted from them."""
    body = len(transactions).to_bytes(4) + b"".join(
        _PRODUCER.pack(producer_id, epoch, -1, -1, 0, timestamp, -1, first_offset)
        for producer_id, epoch, first_offset in transactions
    )
    return _SNAPSHOT_HEADER.pack(1, crc32c(body)) + body
