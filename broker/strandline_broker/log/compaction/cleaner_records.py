"""Compacts a single record batch. `cleaner_worker.py` calls these functions for each batch, and does all the I/O.

Compaction keeps only the latest record for each key, and needs two passes over the log:

1. `index_keys` fills the *offset map*, named `latest` here, which has the highest offset of each key.
2. `select_records` picks the records of a batch that no later record supersedes. `rewrite_batch` builds a new batch from
   them. If none is left but the batch's header is still needed, `empty_batch` builds a batch without records.

A tombstone must stay long enough for consumers to see it. The first cleaning that retains a tombstone therefore gives its
batch a *delete horizon* (KIP-534), the time after which a later cleaning may remove the tombstone. The horizon is stored in
place of the batch's base timestamp. Record timestamps are relative to that field, so they are encoded again at this point.
In all other cases, records are copied byte for byte.

A batch that loses records keeps its offset range, producer epoch, sequence numbers, leader epoch, codec and timestamp type.
It also keeps its base timestamp, whereas Kafka resets that to the timestamp of the first retained record. Record timestamps
are relative to the base timestamp in both cases.

Source: Kafka `MemoryRecords.filterTo`, `DefaultRecord`, `DefaultRecordBatch.writeEmptyHeader`, KIP-534.
"""

from typing import NamedTuple

from strandline_protocol.batch import (
    COMPRESSION_MASK,
    DELETE_HORIZON_FLAG,
    HEADER,
    HEADER_SIZE,
    LOG_OVERHEAD,
    NO_TIMESTAMP,
    BatchHeader,
    set_crc,
)
from strandline_protocol.compression import Compression, compress
from strandline_protocol.errors import DecodeError
from strandline_protocol.scanner import Scanner


def index_keys(
    latest: dict[bytes, int],
    max_keys: int,
    data: bytes,
    position: int,
    end: int,
    header: BatchHeader,
    start_offset: int,
) -> int:
    """Enter the offset of each record of a batch into `latest`, which may hold at most `max_keys` keys.

    `data[position:end]` are the batch's uncompressed records. Those below `start_offset` are skipped, because an earlier
    cleaning has covered them.

    Return the offset up to which the map is now complete. That is the offset after the batch or, if the map is full, the
    offset of the first record whose key did not fit. Raises DecodeError for malformed records.
    """
    try:
        scanner = Scanner(data, position, end, header.record_count, header.base_timestamp)
        all_keys_fit = scanner.index_keys(data, latest, max_keys, header.base_offset, start_offset)
    except DecodeError as error:
        raise _malformed(header, error) from error
    return header.next_offset if all_keys_fit else header.base_offset + scanner.offset_delta


class Selection(NamedTuple):
    """The records of one batch that survive a cleaning."""

    records: bytes
    """The encoded records, uncompressed."""
    max_timestamp: int
    kept: int
    """The number of records in `records`."""
    tombstones: bool
    """Whether any of them is a tombstone, so that the batch needs a delete horizon."""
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
    """Select the records to retain from `data[position:end]`, which are the uncompressed records of a batch.

    `latest` covers the log up to `mapped_end`, so all records from that offset on are retained. A record below it is
    dropped if `latest` has a later offset for its key, or if it has no key. The caller sets `drop_tombstones` if the
    batch's tombstones may be removed too. Raises DecodeError for malformed records.
    """
    try:
        scanner = Scanner(data, position, end, header.record_count, header.base_timestamp)
        records = scanner.select(data, latest, header.base_offset, mapped_end, drop_tombstones)
    except DecodeError as error:
        raise _malformed(header, error) from error
    # With LogAppendTime, the header's timestamp applies to all records, whatever their own timestamps say.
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
    """Return a batch without records that has the offsets, producer, sequences and largest timestamp of `header`.

    The cleaner leaves such a batch when it has removed all records but the header is still needed, for example because it
    has a producer's last sequence number.
    """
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
    """Fill in the header and the checksum of `batch`. Fields that are not arguments are copied from the old `header`."""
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
