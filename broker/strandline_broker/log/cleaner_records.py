"""The cleaner's inner loop: pure functions that index the keys of a batch and filter its records.

For speed, only a record's length, offset and key and the first byte of its value are decoded, and retained records are
copied byte for byte. Timestamps are re-encoded only when a batch gets a delete horizon (KIP-534), because they become
relative to the horizon.

A batch that loses records keeps its offset range, producer epoch, sequence numbers, leader epoch, codec and timestamp type.
It also keeps its base timestamp, whereas Kafka resets that to the timestamp of the first retained record. Record timestamps
are relative to the base timestamp in both cases.

Source: Kafka `MemoryRecords.filterTo`, `DefaultRecord`, `DefaultRecordBatch.writeEmptyHeader`, KIP-534.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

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
from strandline_broker.wire.primitives import (
    MALFORMED,
    encode_uvarint,
    encode_varint,
    read_varint,
    read_varlong,
)

MAX_PLAIN_KEY_BYTES: Final = 31
"""Longer keys are represented by a 32-byte digest, which therefore cannot collide with a plain key."""
_DIGEST_BYTES: Final = 32

Run = tuple[int, int]
"""The byte range [start, end) of consecutive retained records."""


def key_identity(key: bytes) -> bytes:
    """Return the form of a key that the offset map stores."""
    return key if len(key) <= MAX_PLAIN_KEY_BYTES else blake2b(key, digest_size=_DIGEST_BYTES).digest()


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
    base_offset = header.base_offset
    all_keys_fit = len(latest) + header.record_count <= max_keys
    try:
        for _ in range(header.record_count):
            byte = data[position]
            if byte < 0x80:
                record_end = position + 1 + (byte >> 1)
                position += 2
            elif (high := data[position + 1]) < 0x80:
                record_end = position + 2 + ((byte & 0x7F | high << 7) >> 1)
                position += 3
            else:
                record_end, position = _read_long_length(data, position)
            while data[position] >= 0x80:  # skip the timestamp
                position += 1
            position += 1
            delta = data[position]
            if delta < 0x80:
                offset = base_offset + (delta >> 1)
                position += 1
            elif (high := data[position + 1]) < 0x80:
                offset = base_offset + ((delta & 0x7F | high << 7) >> 1)
                position += 2
            else:
                delta, position = read_varint(data, position)
                offset = base_offset + delta
            length = data[position]
            if length < 0x80:
                position += 1
                length = length >> 1 if not length & 1 else -1
            else:
                length, position = read_varint(data, position)
            if not position + length < record_end <= end:
                raise _malformed(header, offset)
            if length >= 0 and offset >= start_offset:
                key = data[position : position + length]
                if length > MAX_PLAIN_KEY_BYTES:
                    key = blake2b(key, digest_size=_DIGEST_BYTES).digest()
                if not all_keys_fit and len(latest) >= max_keys and key not in latest:
                    return offset
                latest[key] = offset
            position = record_end
    except MALFORMED as error:
        raise DecodeError(f"malformed record in the batch at {base_offset}: {error}") from error
    return header.next_offset


class Selection(NamedTuple):
    """The retained records of a batch. `tombstones` is true if any of them has a null value."""

    runs: list[Run]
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
        selection, position = _select(latest, mapped_end, data, position, end, header, drop_tombstones)
    except MALFORMED as error:
        raise DecodeError(f"malformed record in the batch at {header.base_offset}: {error}") from error
    if position != end:
        raise DecodeError(f"{end - position} bytes follow the records of the batch at {header.base_offset}")
    return selection


def _select(
    latest: dict[bytes, int],
    mapped_end: int,
    data: bytes,
    position: int,
    end: int,
    header: BatchHeader,
    drop_tombstones: bool,
) -> tuple[Selection, int]:
    """Drop superseded and keyless records below `mapped_end`. Return the selection and the position after the records."""
    base_offset = header.base_offset
    runs, run_start = list[Run](), -1
    kept = keyless = tombstones = 0
    for _ in range(header.record_count):
        byte = data[start := position]
        if byte < 0x80:
            record_end = position + 1 + (byte >> 1)
            position += 2
        elif (high := data[position + 1]) < 0x80:
            record_end = position + 2 + ((byte & 0x7F | high << 7) >> 1)
            position += 3
        else:
            record_end, position = _read_long_length(data, position)
        while data[position] >= 0x80:
            position += 1
        position += 1
        delta = data[position]
        if delta < 0x80:
            offset = base_offset + (delta >> 1)
            position += 1
        elif (high := data[position + 1]) < 0x80:
            offset = base_offset + ((delta & 0x7F | high << 7) >> 1)
            position += 2
        else:
            delta, position = read_varint(data, position)
            offset = base_offset + delta
        length = data[position]
        if length < 0x80:
            position += 1
            length = length >> 1 if not length & 1 else -1
        else:
            length, position = read_varint(data, position)
        value = position + length if length > 0 else position
        if not value < record_end <= end:
            raise _malformed(header, offset)
        position = record_end
        if offset < mapped_end:
            if length < 0:
                keyless += 1
                retained = False
            else:
                key = data[value - length : value]
                if length > MAX_PLAIN_KEY_BYTES:
                    key = blake2b(key, digest_size=_DIGEST_BYTES).digest()
                retained = latest.get(key, -1) <= offset
                if retained and data[value] == 1:  # a tombstone: 1 encodes the value length -1
                    retained = not drop_tombstones
                    tombstones += retained
            if not retained:
                if run_start >= 0:
                    runs.append((run_start, start))
                    run_start = -1
                continue
        kept += 1
        if run_start < 0:
            run_start = start
    if run_start >= 0:
        runs.append((run_start, position))
    return Selection(runs, kept, tombstones > 0, keyless), position


def _read_long_length(data: bytes, position: int) -> tuple[int, int]:
    """Return the end and the timestamp position of a record whose length field is longer than two bytes."""
    size, position = read_varint(data, position)
    return position + size, position + 1


def _malformed(header: BatchHeader, offset: int) -> DecodeError:
    return DecodeError(f"malformed record at {offset} in the batch at {header.base_offset}")


def rewrite_batch(
    data: bytes, selection: Selection, header: BatchHeader, new_horizon_ms: int | None
) -> tuple[bytearray, int]:
    """Build a batch from a non-empty selection of `data`, and return it with its largest timestamp.

    If `new_horizon_ms` is given, this delete horizon becomes the base timestamp. Raises DecodeError.
    """
    try:
        if new_horizon_ms is None:
            base_timestamp = header.base_timestamp
            body = b"".join([data[start:end] for start, end in selection.runs])
            largest = NO_TIMESTAMP if header.is_log_append_time else _largest_delta(data, selection.runs)
        else:
            base_timestamp = new_horizon_ms
            body, largest = _rebase(data, selection.runs, header.base_timestamp - new_horizon_ms)
    except MALFORMED as error:
        raise DecodeError(f"malformed record in the batch at {header.base_offset}: {error}") from error
    max_timestamp = header.max_timestamp if header.is_log_append_time else base_timestamp + largest
    attributes = header.attributes | (0 if new_horizon_ms is None else DELETE_HORIZON_FLAG)
    payload = compress(Compression(header.compression), body)
    batch = bytearray(HEADER_SIZE + len(payload))
    batch[HEADER_SIZE:] = payload
    _write_header(batch, header, attributes, base_timestamp, max_timestamp, selection.kept)
    return batch, max_timestamp


def _largest_delta(data: bytes, runs: list[Run]) -> int:
    """Return the largest timestamp of the records in `runs`, relative to their batch's base."""
    largest = None
    for position, end in runs:
        while position < end:
            byte = data[position]
            if byte < 0x80:
                record_end = position + 1 + (byte >> 1)
                position += 2
            else:
                size, position = read_varint(data, position)
                record_end = position + size
                position += 1
            byte = data[position]
            if byte < 0x80:
                delta = byte >> 1 if not byte & 1 else -(byte + 1 >> 1)
            elif (high := data[position + 1]) < 0x80 and not byte & 1:
                delta = (byte & 0x7F | high << 7) >> 1
            else:
                delta, _ = read_varlong(data, position)
            if largest is None or delta > largest:
                largest = delta
            position = record_end
    assert largest is not None, "a batch without records has no largest timestamp"
    return largest


def _rebase(data: bytes, runs: list[Run], shift: int) -> tuple[bytes, int]:
    """Return the records with `shift` added to their timestamp deltas, and the largest new delta."""
    parts: list[bytes] = []
    largest = None
    for position, end in runs:
        while position < end:
            size, position = read_varint(data, position)
            record_end = position + size
            delta, rest = read_varlong(data, position + 1)
            delta += shift
            timestamp = encode_varint(delta)
            parts.append(encode_uvarint(1 + len(timestamp) + record_end - rest << 1))
            parts.append(data[position : position + 1])
            parts.append(timestamp)
            parts.append(data[rest:record_end])
            if largest is None or delta > largest:
                largest = delta
            position = record_end
    assert largest is not None, "a batch without records has no largest timestamp"
    return b"".join(parts), largest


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
        0,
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
