"""Derives the segment objects of a restore to a point from the stored ones (design 7.8).

A derived object has its source's log up to the cut. It lists the transactions that were open at the cut as aborted,
whatever their later outcome was, because a reader of the bucket trusts each object's own list. The same source and cut
always give the same name and bytes.
"""

from __future__ import annotations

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
    Tail,
    indexes_below,
    object_bytes_of,
    parse_tail,
)
from strandline_tiered.stores.object_store import ObjectStore

# Kafka's formats. From a batch header: the base offset, the length after that field, and the largest timestamp.
_BATCH = struct.Struct(">qi23xq")
_BATCH_PREFIX_BYTES = 12
_ABORTED = struct.Struct(">hqqqq")
_SNAPSHOT_HEADER = struct.Struct(">hI")
_PRODUCER = struct.Struct(">qhiqiqiq")
_SCAN_BYTES = 64 << 10


class DerivedObject(NamedTuple):
    """A derived object. Its log is the first `entry.log_bytes` of the source, which `source_tail` verifies."""

    entry: Entry
    info: SegmentInfo
    companions: Companions
    source_tail: Tail


def first_changed_offset(cut: Cut) -> int:
    """Return the offset above which an object must not end, or it has to be derived."""
    return min((transaction.first_offset for transaction in cut.open_transactions), default=cut.end_offset)


async def derive(store: ObjectStore, key: str, derivation: Derivation) -> DerivedObject:
    """Read the tail of the source at `key`, and the batch headers near the cut. Raises FormatError, ObjectStoreError."""
    source, cut = derivation
    tail = parse_tail(await store.get(key, source.log_bytes, source.object_bytes), source.object_bytes)
    info, companions, log_bytes = tail.footer.info, tail.companions, source.log_bytes
    if source.end_offset > cut.end_offset:
        log_bytes, scanned_ms = await _find_cut(store, key, tail, cut.end_offset)
        if log_bytes <= source.start_position:
            raise FormatError(f"{key} has no batch below offset {cut.end_offset}")
        offset_index, time_index, indexed_ms = indexes_below(companions, cut.end_offset - info.base_offset)
        info = info._replace(end_offset=cut.end_offset, max_timestamp=max(scanned_ms, indexed_ms))
        companions = companions._replace(
            offset_index=offset_index,
            time_index=time_index,
            epochs=tuple(epoch for epoch in companions.epochs if epoch.start_offset < cut.end_offset),
        )
    if info.end_offset == cut.end_offset:
        companions = companions._replace(
            producers=_producer_snapshot(cut.open_transactions, info.max_timestamp)
        )
    aborted = _aborted_index(companions.aborted_transactions, info.end_offset, cut)
    companions = companions._replace(aborted_transactions=aborted)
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
    return DerivedObject(entry, info, companions, tail)


async def _find_cut(store: ObjectStore, key: str, tail: Tail, offset: int) -> tuple[int, int]:
    """Return the position of the batch at `offset`, and the largest timestamp between the last index entry and it.

    These bytes are verified later, when the log is copied.
    """
    position, max_timestamp = tail.position_of(offset - 1), NO_TIMESTAMP
    data, data_start = b"", position
    while position + _BATCH.size <= tail.footer.log_bytes:
        if position + _BATCH.size > data_start + len(data):
            data, data_start = await store.get(key, position, position + _SCAN_BYTES), position
        if len(data) < _BATCH.size:
            break
        base_offset, length, timestamp = _BATCH.unpack_from(data, position - data_start)
        if base_offset == offset:
            return position, max_timestamp
        if base_offset > offset or length <= 0:
            break
        position, max_timestamp = position + _BATCH_PREFIX_BYTES + length, max(max_timestamp, timestamp)
    raise FormatError(f"{key} has no batch that begins at offset {offset}")


def _aborted_index(stored: bytes, object_end: int, cut: Cut) -> bytes:
    """Return the aborts whose markers are below the cut, and then the open transactions that overlap the object.

    The new leader writes the markers of the open transactions from the cut on, oldest first.
    """
    entries = [
        (version, producer_id, first_offset, marker_offset, stable_offset)
        for version, producer_id, first_offset, marker_offset, stable_offset in _ABORTED.iter_unpack(stored)
        if marker_offset < cut.end_offset
    ]
    transactions = cut.open_transactions
    for number, transaction in enumerate(transactions):
        if transaction.first_offset < object_end:
            marker_offset = cut.end_offset + number
            stable_offset = next(
                (later.first_offset for later in transactions[number + 1 :]), marker_offset + 1
            )
            entries.append(
                (0, transaction.producer_id, transaction.first_offset, marker_offset, stable_offset)
            )
    return b"".join(_ABORTED.pack(*entry) for entry in entries)


def _producer_snapshot(transactions: Sequence[OpenTransaction], timestamp: int) -> bytes:
    """Return a snapshot with only these producers. The others are unknown, so any sequence is accepted from them."""
    body = len(transactions).to_bytes(4) + b"".join(
        _PRODUCER.pack(producer_id, epoch, -1, -1, 0, timestamp, -1, first_offset)
        for producer_id, epoch, first_offset in transactions
    )
    return _SNAPSHOT_HEADER.pack(1, crc32c(body)) + body
