"""The cleaner's work on one batch: pure functions that index its keys, filter its records and write the new batch.

`wire.scanner` reads the records, and retained records are copied byte for byte. Timestamps are re-encoded only when a batch
gets a delete horizon (KIP-534), because they become relative to the horizon.

A batch that loses records keeps its offset range, producer epoch, sequence numbers, leader epoch, codec and timestamp type.
It also keeps its base timestamp, whereas Kafka resets that to the timestamp of the first retained record. Record timestamps
are relative to the base timestamp in both cases.

Source: Kafka `MemoryRecords.filterTo`, `DefaultRecord`, `DefaultRecordBatch.writeEmptyHeader`, KIP-534.
"""

from __future__ import annotations

from typing import NamedTuple

from strandline_broker.errors import DecodeError
from strandline_broker.wire.batch import (
    COMPRESSION_MASK,
    DELETE_HORIZON_FLAG,
    HEADER,
    HEADER_SIZE,
    LOG_OVERHEAD,
    NO_TIMESTAMP,
    BatchHeader,
    set_crc,
)
from strandline_broker.wire.compression import Compression, compress
from strandline_broker.wire.scanner import Scanner


def index_keys(
    latest: dict[bytes, int],
    max_keys: int,
    data: bytes,
    position: int,
    end: int,
    header: BatchHeader,
    start_offset: int,
) -> int:
    """Add the keys of the records in `data[position:end]` to `latest`, skipping records below `start_offset`.

    Returns the offset after the batch, or the offset of the first record whose key does not fit into `latest`. Raises
    DecodeError for malformed records.
    """
    try:
        scanner = Scanner(data, position, end, header.record_count, header.base_timestamp)
        all_keys_fit = scanner.index_keys(data, latest, max_keys, header.base_offset, start_offset)
    except DecodeError as error:
        raise _malformed(header, error) from error
    return header.next_offset if all_keys_fit else header.base_offset + scanner.offset_delta


class Selection(NamedTuple):
    """The retained records of a batch, uncompressed. `tombstones` is true if any of them has a null value."""

    records: bytes
    max_timestamp: int
    kept: int
    tombstones: bool
    keyless: int
    """The number of records that were dropped because they have no key."""


def select_records(
    latest: dict[bytes, int],
    mapped_end: int,
    data: bytes,
    position: int,
    end: int,
    header: BatchHeader,
    *,
    drop_tombstones: bool,
) -> Selection:
    """Select the records in `data[position:end]` to retain.

    A record below `mapped_end` is retained unless `latest` has a later offset for its key. All records from `mapped_end` on
    are retained. Raises DecodeError for malformed records.
    """
    try:
        scanner = Scanner(data, position, end, header.record_count, header.base_timestamp)
        records = scanner.select(data, latest, header.base_offset, mapped_end, drop_tombstones)
    except DecodeError as error:
        raise _malformed(header, error) from error
    max_timestamp = header.max_timestamp if header.is_log_append_time else scanner.max_timestamp
    return Selection(
        records, max_timestamp, scanner.retained_count, scanner.has_tombstones, scanner.keyless_count
    )


def _malformed(header: BatchHeader, error: DecodeError) -> DecodeError:
    return DecodeError(f"malformed record in the batch at {header.base_offset}: {error}")


def rewrite_batch(
    selection: Selection, header: BatchHeader, new_horizon_ms: int | None
) -> tuple[bytearray, int]:
    """Build a batch from a non-empty selection, and return it with its largest timestamp.

    If `new_horizon_ms` is given, this delete horizon becomes the base timestamp.
    """
    body, base_timestamp, max_timestamp = selection.records, header.base_timestamp, selection.max_timestamp
    attributes = header.attributes
    if new_horizon_ms is not None:
        body = Scanner(body, 0, len(body), selection.kept, base_timestamp).rebase(body, new_horizon_ms)
        base_timestamp = new_horizon_ms
        attributes |= DELETE_HORIZON_FLAG
    payload = compress(Compression(header.compression), body)
    batch = bytearray(HEADER_SIZE + len(payload))
    batch[HEADER_SIZE:] = payload
    _write_header(batch, header, attributes, base_timestamp, max_timestamp, selection.kept)
    return batch, max_timestamp


def empty_batch(header: BatchHeader) -> bytearray:
    """Return a batch without records that keeps offsets, producer, sequences and the largest timestamp."""
    batch = bytearray(HEADER_SIZE)
    attributes = header.attributes & ~(COMPRESSION_MASK | DELETE_HORIZON_FLAG)
    _write_header(batch, header, attributes, NO_TIMESTAMP, header.max_timestamp, 0)
    return batch


def _write_header(
    batch: bytearray,
    header: BatchHeader,
    attributes: int,
    base_timestamp: int,
    max_timestamp: int,
    record_count: int,
) -> None:
    HEADER.pack_into(
        batch,
        0,
        header.base_offset,
        len(batch) - LOG_OVERHEAD,
        header.leader_epoch,
        header.magic,
        0,  # the checksum, which `set_crc` fills in
        attributes,
        header.last_offset_delta,
        base_timestamp,
        max_timestamp,
        header.producer_id,
        header.producer_epoch,
        header.base_sequence,
        record_count,
    )
    set_crc(batch)
