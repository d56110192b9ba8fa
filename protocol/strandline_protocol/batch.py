"""Reads, changes and builds record batches, the unit in which Kafka sends and stores records (message format v2).

A batch is a header of 61 bytes, followed by its records, which may be compressed. `BatchHeader` lists the header's
fields in their order. The checksum covers everything after its own field:

    base offset, length, leader epoch, magic, CRC | attributes, ..., record count, records
                                                  |<--------- covered by the CRC --------->|

Each record stores its offset and timestamp as differences from those in the header. The broker can therefore assign
offsets to a whole batch by changing one field, without decompressing anything.

The broker stores batches as it receives them. It overwrites the base offset and the partition leader epoch, which the
checksum deliberately excludes. If it corrects the largest timestamp, or sets it for `message.timestamp.type=LogAppendTime`,
it also recomputes the checksum.

The second half of this module builds batches and decodes their records, for internal topics, the command line and tests.
That takes microseconds per record, which is too slow for validation, compaction and lookups. Those use `scanner`.

Source: Apache Kafka, `DefaultRecordBatch`, `DefaultRecord`, `EndTransactionMarker`, `ControlRecordType`.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from crc32c import crc32c
from librt.strings import read_i8, read_i16_be, read_i32_be, read_i64_be, read_u32_be

from strandline_protocol.compression import MAX_DECOMPRESSED_BYTES, Compression, compress, decompress
from strandline_protocol.errors import DecodeError
from strandline_protocol.primitives import (
    MALFORMED,
    Buffer,
    encode_uvarint,
    encode_varint,
    read_varint,
    read_varlong,
)
from strandline_protocol.scanner import Scanner

# The byte position of each field in the header.
BASE_OFFSET_OFFSET: Final = 0
LENGTH_OFFSET: Final = 8
LEADER_EPOCH_OFFSET: Final = 12
MAGIC_OFFSET: Final = 16
CRC_OFFSET: Final = 17
ATTRIBUTES_OFFSET: Final = 21
LAST_OFFSET_DELTA_OFFSET: Final = 23
BASE_TIMESTAMP_OFFSET: Final = 27
MAX_TIMESTAMP_OFFSET: Final = 35
PRODUCER_ID_OFFSET: Final = 43
PRODUCER_EPOCH_OFFSET: Final = 51
BASE_SEQUENCE_OFFSET: Final = 53
RECORD_COUNT_OFFSET: Final = 57
HEADER_SIZE: Final = 61
"""Bytes before the records; also the size of an empty batch."""
LOG_OVERHEAD: Final = 12
"""Base offset and length, which the length field does not count."""
MAGIC: Final = 2
"""The version of the message format, which Kafka calls the magic byte. No other version is supported."""

# The bits of the attributes field.
COMPRESSION_MASK: Final = 0x07
LOG_APPEND_TIME_FLAG: Final = 0x08
TRANSACTIONAL_FLAG: Final = 0x10
CONTROL_FLAG: Final = 0x20
DELETE_HORIZON_FLAG: Final = 0x40
_DEFINED_ATTRIBUTES: Final = 0x7F

NO_TIMESTAMP: Final = -1
NO_PRODUCER_ID: Final = -1
NO_PRODUCER_EPOCH: Final = -1
NO_SEQUENCE: Final = -1
MAX_SEQUENCE: Final = 0x7FFFFFFF

HEADER: Final = struct.Struct(">qiibIhiqqqhii")
"""The fields of `BatchHeader`."""
HeaderFields = tuple[int, int, int, int, int, int, int, int, int, int, int, int, int]
"""The fields of `BatchHeader` as a plain tuple, for which compiled code creates no objects."""
_UINT32: Final = struct.Struct(">I")
_INT16: Final = struct.Struct(">h")
_INT32: Final = struct.Struct(">i")
_INT64: Final = struct.Struct(">q")
_unpack_header: Final = HEADER.unpack_from
_unpack_crc: Final = _UINT32.unpack_from
_new: Final = tuple.__new__  # creates a NamedTuple without the Python call of its constructor

NEXT_OFFSET: Final = -1
"""A `Record.offset` that makes `build_batch` use the previous record's offset plus one."""
_ABORT_MARKER: Final = 0
_COMMIT_MARKER: Final = 1
_CONTROL_KEY: Final = struct.Struct(">hh")  # version, type of the control record
_CONTROL_VALUE: Final = struct.Struct(">hi")  # version, coordinator epoch


class BatchHeader(NamedTuple):
    """The fixed part of a record batch. Timestamps are milliseconds since the epoch."""

    base_offset: int
    length: int
    """The number of bytes after the length field. See `size`."""
    leader_epoch: int
    """The epoch of the partition leader that appended the batch."""
    magic: int
    crc: int
    attributes: int
    """The compression type and the flags. The properties below decode them."""
    last_offset_delta: int
    """The batch's last offset minus `base_offset`. After compaction, the batch may span more offsets than it has
    records.
    """
    base_timestamp: int
    """The time to which the records' timestamps are relative. It is the first record's, unless `has_delete_horizon`."""
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    """The producer's sequence number of the first record, by which the broker detects duplicates, or `NO_SEQUENCE`."""
    record_count: int

    @property
    def size(self) -> int:
        """Size of the whole batch in bytes."""
        return self.length + LOG_OVERHEAD

    @property
    def last_offset(self) -> int:
        """Offset of the last record; the batch covers it even if compaction removed that record."""
        return self.base_offset + self.last_offset_delta

    @property
    def next_offset(self) -> int:
        """The first offset after the batch."""
        return self.base_offset + self.last_offset_delta + 1

    @property
    def last_sequence(self) -> int:
        """Sequence of the last record, -1 without an idempotent producer; sequences wrap at 2**31."""
        if self.base_sequence == NO_SEQUENCE:
            return NO_SEQUENCE
        return (self.base_sequence + self.last_offset_delta) & MAX_SEQUENCE

    @property
    def compression(self) -> int:
        """Compression type: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd; 5 to 7 are not defined."""
        return self.attributes & COMPRESSION_MASK

    @property
    def is_log_append_time(self) -> bool:
        """Whether `max_timestamp` was set by the broker and applies to every record."""
        return self.attributes & LOG_APPEND_TIME_FLAG != 0

    @property
    def is_transactional(self) -> bool:
        """Whether the batch belongs to a transaction."""
        return self.attributes & TRANSACTIONAL_FLAG != 0

    @property
    def is_control(self) -> bool:
        """Whether the batch holds control records, such as transaction markers, instead of user records."""
        return self.attributes & CONTROL_FLAG != 0

    @property
    def lacks_max_timestamp(self) -> bool:
        """Whether the header shows that `max_timestamp` is wrong, so that only the records can tell the newest time.

        That is the case if the field is unset, or older than the first record.
        """
        if self.record_count <= 0:
            return False
        if self.max_timestamp < 0:
            return True
        base_is_first_timestamp = not self.attributes & (LOG_APPEND_TIME_FLAG | DELETE_HORIZON_FLAG)
        return base_is_first_timestamp and self.max_timestamp < self.base_timestamp

    @property
    def has_delete_horizon(self) -> bool:
        """Whether `base_timestamp` is the time at which the cleaner may drop tombstones (KIP-534)."""
        return self.attributes & DELETE_HORIZON_FLAG != 0


def read_header(buf: Buffer, pos: int = 0) -> BatchHeader:
    """Read the header at `pos` without validating it. Raises DecodeError if fewer than 61 bytes are left."""
    try:
        return _new(BatchHeader, _unpack_header(buf, pos))
    except struct.error as error:
        raise DecodeError(f"record batch header at {pos} needs {HEADER_SIZE} bytes") from error


def read_header_fields(buf: memoryview, pos: int = 0) -> HeaderFields:
    """Like `read_header`, for the code that runs for every appended batch."""
    data = buf[pos : pos + HEADER_SIZE].tobytes()
    if len(data) < HEADER_SIZE:
        raise DecodeError(f"record batch header at {pos} needs {HEADER_SIZE} bytes")
    return (
        read_i64_be(data, BASE_OFFSET_OFFSET),
        read_i32_be(data, LENGTH_OFFSET),
        read_i32_be(data, LEADER_EPOCH_OFFSET),
        read_i8(data, MAGIC_OFFSET),
        read_u32_be(data, CRC_OFFSET),
        read_i16_be(data, ATTRIBUTES_OFFSET),
        read_i32_be(data, LAST_OFFSET_DELTA_OFFSET),
        read_i64_be(data, BASE_TIMESTAMP_OFFSET),
        read_i64_be(data, MAX_TIMESTAMP_OFFSET),
        read_i64_be(data, PRODUCER_ID_OFFSET),
        read_i16_be(data, PRODUCER_EPOCH_OFFSET),
        read_i32_be(data, BASE_SEQUENCE_OFFSET),
        read_i32_be(data, RECORD_COUNT_OFFSET),
    )


def iter_batches(buf: Buffer, pos: int = 0) -> Iterator[tuple[int, BatchHeader]]:
    """Yield (position, header) of each complete batch from `pos` on; an incomplete last one is left out.

    A Fetch response may end in the middle of a batch, so a short tail is not an error. Raises DecodeError for an impossible
    length, because the following batches cannot be located.
    """
    end = len(buf)
    while pos + HEADER_SIZE <= end:
        header = _new(BatchHeader, _unpack_header(buf, pos))
        length = header.length
        if length < HEADER_SIZE - LOG_OVERHEAD:
            raise DecodeError(f"record batch at {pos} has length {length}")
        if pos + LOG_OVERHEAD + length > end:
            return
        yield pos, header
        pos += LOG_OVERHEAD + length


def crc_ok(batch: memoryview) -> bool:
    """Return whether the CRC-32C is correct, without copying. The buffer must hold exactly one batch."""
    if len(batch) < HEADER_SIZE:
        return False
    stored: int = _unpack_crc(batch, CRC_OFFSET)[0]
    return stored == crc32c(batch[ATTRIBUTES_OFFSET:])


def set_leader_epoch(batch: memoryview | bytearray, epoch: int) -> None:
    """Overwrite the partition leader epoch in place; the checksum does not cover it."""
    _INT32.pack_into(batch, LEADER_EPOCH_OFFSET, epoch)


def set_max_timestamp_and_crc(
    batch: memoryview | bytearray, max_timestamp: int, *, log_append_time: bool = True
) -> None:
    """Overwrite the timestamp type and the maximum timestamp in place, and recompute the checksum.

    With `message.timestamp.type=LogAppendTime`, consumers apply this timestamp to every record of the batch.
    """
    (attributes,) = _INT16.unpack_from(batch, ATTRIBUTES_OFFSET)
    attributes &= _DEFINED_ATTRIBUTES  # as in Kafka
    if log_append_time:
        attributes |= LOG_APPEND_TIME_FLAG
    else:
        attributes &= ~LOG_APPEND_TIME_FLAG
    _INT16.pack_into(batch, ATTRIBUTES_OFFSET, attributes)
    _INT64.pack_into(batch, MAX_TIMESTAMP_OFFSET, max_timestamp)
    set_crc(batch)


def set_crc(batch: memoryview | bytearray) -> None:
    """Compute the checksum of a batch and store it in place."""
    _UINT32.pack_into(batch, CRC_OFFSET, crc32c(memoryview(batch)[ATTRIBUTES_OFFSET:]))


class Record(NamedTuple):
    """One record. `timestamp` is milliseconds since the epoch; a null key or value is None."""

    offset: int = NEXT_OFFSET
    timestamp: int = NO_TIMESTAMP
    key: bytes | None = None
    value: bytes | None = None
    headers: tuple[tuple[str, bytes | None], ...] = ()


def build_batch(
    records: Iterable[Record],
    *,
    base_offset: int = 0,
    last_offset: int | None = None,
    compression: Compression = Compression.NONE,
    leader_epoch: int = -1,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
    transactional: bool = False,
    control: bool = False,
    log_append_time_ms: int | None = None,
    delete_horizon_ms: int | None = None,
) -> bytes:
    """Build one batch with its checksum.

    The records' offsets are absolute, and must increase from `base_offset` on. A record whose offset is `NEXT_OFFSET`
    follows the previous one. Most keyword arguments go into the header unchanged. These three are optional:

    - `last_offset` keeps the original end of a batch that lost its last records, or all of them, to compaction.
    - `log_append_time_ms` marks the batch as timed by the broker. Consumers then see this time on every record.
    - `delete_horizon_ms` is when compaction may drop the batch's tombstones. It becomes the base timestamp (KIP-534).

    Raises ValueError for offsets that are out of order.
    """
    entries = list(records)
    first_timestamp = entries[0].timestamp if entries else NO_TIMESTAMP
    base_timestamp = first_timestamp if delete_horizon_ms is None else delete_horizon_ms
    max_timestamp = max((record.timestamp for record in entries), default=NO_TIMESTAMP)
    body = bytearray()
    offset = base_offset - 1
    for record in entries:
        next_offset = offset + 1 if record.offset == NEXT_OFFSET else record.offset
        if next_offset <= offset:
            raise ValueError(f"offset {next_offset} after {offset}")
        offset = next_offset
        data = _encode_record(record, record.timestamp - base_timestamp, offset - base_offset)
        body += encode_uvarint(len(data) << 1)  # the zigzag encoding of a length is twice the length
        body += data
    end = offset if last_offset is None else last_offset
    if end < offset or end < base_offset:
        raise ValueError(f"a batch from {base_offset} with records up to {offset} cannot end at {end}")
    attributes = int(compression)
    if transactional:
        attributes |= TRANSACTIONAL_FLAG
    if control:
        attributes |= CONTROL_FLAG
    if delete_horizon_ms is not None:
        attributes |= DELETE_HORIZON_FLAG
    if log_append_time_ms is not None:
        attributes |= LOG_APPEND_TIME_FLAG
        max_timestamp = log_append_time_ms
    payload = compress(compression, bytes(body))
    batch = bytearray(HEADER_SIZE + len(payload))
    batch[HEADER_SIZE:] = payload
    HEADER.pack_into(
        batch,
        0,
        base_offset,
        len(batch) - LOG_OVERHEAD,
        leader_epoch,
        MAGIC,
        0,  # the checksum, which is computed below
        attributes,
        end - base_offset,
        base_timestamp,
        max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        len(entries),
    )
    set_crc(batch)
    return bytes(batch)


def _decompress_batch(batch: Buffer, max_decompressed_bytes: int) -> tuple[BatchHeader, Buffer]:
    """Return the header of one batch and its records, decompressed. Raises DecodeError."""
    header = read_header(batch)
    if header.magic != MAGIC:
        raise DecodeError(f"record batch has magic {header.magic}, only {MAGIC} is supported")
    if header.size != len(batch) or header.record_count < 0:
        raise DecodeError(
            f"record batch of {len(batch)} bytes claims {header.size} and {header.record_count} records"
        )
    return header, decompress(header.compression, memoryview(batch)[HEADER_SIZE:], max_decompressed_bytes)


def scan_batch(batch: Buffer, max_decompressed_bytes: int = MAX_DECOMPRESSED_BYTES) -> Scanner:
    """Return a scanner for the records of one stored batch. Raises DecodeError or its subclass TooLargeError."""
    header, data = _decompress_batch(batch, max_decompressed_bytes)
    return Scanner(data, 0, len(data), header.record_count, header.base_timestamp)


def iter_records(batch: Buffer, max_decompressed_bytes: int = MAX_DECOMPRESSED_BYTES) -> Iterator[Record]:
    """Yield the records of a batch. The buffer must hold exactly one batch.

    Keys and values are copies. The checksum is not verified (see `crc_ok`). Iteration raises DecodeError if the batch is
    malformed, expands beyond `max_decompressed_bytes` or does not match its header.
    """
    header, data = _decompress_batch(batch, max_decompressed_bytes)
    # With LogAppendTime, the broker's timestamp in the header overrides those that the producer put into the records.
    fixed_timestamp = header.max_timestamp if header.is_log_append_time else None
    pos = 0
    try:
        for _ in range(header.record_count):
            size, pos = read_varint(data, pos)
            end = pos + size
            if size < 0 or end > len(data):
                raise DecodeError(f"record of {size} bytes where {len(data) - pos} are left")
            record = _decode_record(data, pos, end, header.base_offset, header.base_timestamp)
            yield record if fixed_timestamp is None else record._replace(timestamp=fixed_timestamp)
            pos = end
    except MALFORMED as error:
        raise DecodeError(f"malformed record: {error}") from error
    if pos != len(data):
        raise DecodeError(f"{len(data) - pos} bytes follow the last record of a batch")


def build_end_txn_marker(
    *,
    commit: bool,
    producer_id: int,
    producer_epoch: int,
    coordinator_epoch: int,
    timestamp: int,
    base_offset: int = 0,
    leader_epoch: int = -1,
) -> bytes:
    """Build the control batch that ends a transaction in one partition."""
    key = _CONTROL_KEY.pack(0, _COMMIT_MARKER if commit else _ABORT_MARKER)
    value = _CONTROL_VALUE.pack(0, coordinator_epoch)
    return build_batch(
        [Record(timestamp=timestamp, key=key, value=value)],
        base_offset=base_offset,
        leader_epoch=leader_epoch,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        transactional=True,
        control=True,
    )


def read_end_txn_marker(record: Record) -> tuple[bool, int] | None:
    """Decode a record of a control batch as a transaction marker.

    Returns whether the marker is a commit, and the epoch of the coordinator that wrote it. Returns None for a control
    record of another type. Unknown newer versions are accepted, because they may only add trailing fields. Raises
    DecodeError.
    """
    try:
        version, kind = _CONTROL_KEY.unpack_from(record.key or b"")
        if version < 0:
            raise DecodeError(f"control record with key version {version}")
        if kind not in (_ABORT_MARKER, _COMMIT_MARKER):
            return None
        version, coordinator_epoch = _CONTROL_VALUE.unpack_from(record.value or b"")
    except struct.error as error:
        raise DecodeError(f"malformed control record: {error}") from error
    if version < 0:
        raise DecodeError(f"end of transaction with version {version}")
    return kind == _COMMIT_MARKER, coordinator_epoch


def _encode_record(record: Record, timestamp_delta: int, offset_delta: int) -> bytes:
    # The first byte holds the record's attributes, which are unused.
    parts = [b"\x00", encode_varint(timestamp_delta), encode_varint(offset_delta)]
    for data in (record.key, record.value):
        _append_bytes(parts, data)
    parts.append(encode_uvarint(len(record.headers) << 1))
    for name, data in record.headers:
        _append_bytes(parts, name.encode(errors="surrogateescape"))
        _append_bytes(parts, data)
    return b"".join(parts)


def _append_bytes(parts: list[bytes], data: bytes | None) -> None:
    """Append a field with its length as a zigzag varint. Null has the length -1, which is encoded as 1."""
    if data is None:
        parts.append(b"\x01")
    else:
        parts.append(encode_uvarint(len(data) << 1))
        parts.append(data)


def _decode_record(data: Buffer, pos: int, end: int, base_offset: int, base_timestamp: int) -> Record:
    """Decode the record in `data[pos:end]`. `pos` points just after the record's length field."""
    timestamp_delta, pos = read_varlong(data, pos + 1)  # skip the unused attributes
    offset_delta, pos = read_varint(data, pos)
    key, pos = _read_bytes(data, pos, end)
    value, pos = _read_bytes(data, pos, end)
    header_count, pos = read_varint(data, pos)
    if header_count < 0 or header_count > end - pos:
        raise DecodeError(f"record with {header_count} headers in {end - pos} bytes")
    headers: list[tuple[str, bytes | None]] = []
    for _ in range(header_count):
        name, pos = _read_bytes(data, pos, end)
        if name is None:
            raise DecodeError("record header without a name")
        header_value, pos = _read_bytes(data, pos, end)
        # Kafka accepts any bytes as a name.
        headers.append((str(name, "utf-8", "surrogateescape"), header_value))
    if pos != end:
        raise DecodeError("record does not match its length field")
    return Record(base_offset + offset_delta, base_timestamp + timestamp_delta, key, value, tuple(headers))


def _read_bytes(data: Buffer, pos: int, end: int) -> tuple[bytes | None, int]:
    """Decode a field that `_append_bytes` wrote, which must lie before `end`. Return it and the position after it."""
    size, pos = read_varint(data, pos)
    if size < 0:
        return None, pos
    if size > end - pos:
        raise DecodeError(f"field of {size} bytes where {end - pos} are left")
    field_end = pos + size
    return bytes(data[pos:field_end]), field_end
