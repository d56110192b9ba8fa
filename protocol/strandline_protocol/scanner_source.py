"""The record scanner: the broker's loops over each record of a batch, and over each batch of a whole log.

Import it through `scanner`. `Scanner` reads the records of one batch. The subclasses of `BatchScanner` read a chunk of
a log, which can have millions of batches with one record each.

This is plain Python. The build also compiles it with Cython, which takes the C types from `scanner_source.pxd` and checks
every index and every addition (ADR 18). Both forms must give the same results, so the code follows three rules:

- No position is negative, because Python would count it from the end.
- No integer exceeds 64 bits, not even in an intermediate result.
- A method that the `.pxd` declares `nogil` uses no Python object, except to raise an error.

A record consists of these fields. Each number is a zigzag varint, and a negative size means null.

    size, attributes (one byte), timestamp delta, offset delta, key size, key, value size, value,
    header count, and for each header: name size, name, value size, value

Source: Kafka `DefaultRecord.readFrom`, `ByteUtils.readVarint`, `MemoryRecords.filterTo`.
"""

import struct
from array import array
from collections.abc import Callable, Container
from contextlib import nullcontext
from hashlib import blake2b
from types import SimpleNamespace
from typing import TYPE_CHECKING

from crc32c import crc32c

from strandline_protocol.errors import DecodeError, TooLargeError

if TYPE_CHECKING:
    import cython

    from strandline_protocol.copy_limits import CopyLimits
    from strandline_protocol.primitives import Buffer

# The compiler resolves these two names itself. The uncompiled form gets a stand-in, so that it runs without Cython.
globals()["cython"] = SimpleNamespace(nogil=nullcontext(), compiled=False)

_INT64_MAX = 0x7FFFFFFFFFFFFFFF
_INT64_MIN = -_INT64_MAX - 1
_UINT32_MAX = 0xFFFFFFFF
_NO_TIMESTAMP = -1
_DIGEST_BYTES = 32
_EMPTY_DIGEST = blake2b(digest_size=_DIGEST_BYTES)
_INDEX_BYTES_PER_BOUND = 20
"""A `RecordIndex` has at most 2.5 numbers for each number in its `bounds`."""
_MAX_INDEXED_HEADERS = 1 << 22
"""The limit for one record. The index of a header is up to 24 times as large as the header."""

# The layout of a batch. `batch` explains it, and cannot be imported here because it imports this module.
_HEADER = struct.Struct(">qiibIhiqqqhii")
_HEADER_SIZE = 61
_LOG_OVERHEAD = 12
_LENGTH_OFFSET = 8
_LEADER_EPOCH_OFFSET = 12
_MAGIC_OFFSET = 16
_CRC_OFFSET = 17
_ATTRIBUTES_OFFSET = 21
_LAST_OFFSET_DELTA_OFFSET = 23
_BASE_TIMESTAMP_OFFSET = 27
_MAX_TIMESTAMP_OFFSET = 35
_PRODUCER_ID_OFFSET = 43
_PRODUCER_EPOCH_OFFSET = 51
_RECORD_COUNT_OFFSET = 57
_MAGIC = 2
_COMPRESSION_MASK = 0x07
_LOG_APPEND_TIME_FLAG = 0x08
_TRANSACTIONAL_FLAG = 0x10
_CONTROL_FLAG = 0x20
_DELETE_HORIZON_FLAG = 0x40
# The types of control records, and the sizes of a marker's key and value in version 0.
_COMMIT_MARKER = 1  # an abort is 0
_NO_MARKER = 2
_MARKER_KEY_BYTES = 4
_MARKER_VALUE_BYTES = 6

_MAX_COPIED_RECORDS = 16
"""The limit for a routine batch of a cleaning. If only some records stay, the caller must select them a second time."""


def key_identity(key: bytes) -> bytes:
    """Return the form of a key that the cleaner's offset map stores: a short key itself, or else a longer digest."""
    if len(key) < _DIGEST_BYTES:
        return key
    digest = _EMPTY_DIGEST.copy()  # faster than the constructor
    digest.update(key)
    return digest.digest()


def _wrapping_sum(left: int, right: int) -> int:
    """Add two 64-bit integers as Java does, so that the broker sees the same timestamp as a consumer."""
    if right > 0 and left > _INT64_MAX - right:
        return (left + _INT64_MIN) + (right + _INT64_MIN)
    if right < 0 and left < _INT64_MIN - right:
        return (left - _INT64_MIN) + (right - _INT64_MIN)
    return left + right


class Int64List:
    """A list of 64-bit integers in one buffer, to which the compiled form appends without creating an object."""

    def __init__(self) -> None:
        self._storage = array("q", [0]) * 256
        self._items = self._storage  # in the compiled form, a typed view of the storage
        self.size = 0

    def append(self, number: int) -> None:
        """Add a number at the end."""
        if self.size == len(self._items):
            self._storage = self._storage * 2
            self._items = self._storage
        self._items[self.size] = number
        self.size += 1

    def view(self) -> memoryview:
        """Return the numbers without copying them."""
        return memoryview(self._storage)[: self.size]


class RecordIndex:
    """Locates the fields of many records, so that a reader can build columns without an object for each record.

    The *data* is the concatenation of `parts`. A *field* is a key, a value, or the name or value of a header. It is stored
    as a number `n`, and its bytes are `data[bounds[n]:bounds[n + 1]]`. A null field is -1.
    """

    def __init__(self, max_bytes: int) -> None:
        """Create an index that is full when it and its data take `max_bytes`."""
        self._max_bytes = max_bytes
        self._data_bytes = 0
        self.parts: list[Buffer] = []
        self.bounds = Int64List()
        """Ascending positions in the data."""

        # One number for each record.
        self.offsets = Int64List()
        self.timestamps = Int64List()
        self.keys = Int64List()
        self.values = Int64List()
        self.header_bounds = Int64List()
        """Record `n` has the headers from `header_bounds[n]` up to `header_bounds[n + 1]`."""
        self.header_bounds.append(0)

        # One number for each header.
        self.header_names = Int64List()
        self.header_values = Int64List()

    def is_full(self) -> bool:
        """Return whether the index accepts no further record."""
        return self._data_bytes + _INDEX_BYTES_PER_BOUND * self.bounds.size >= self._max_bytes

    def _add_field(self, start: int, size: int) -> int:
        """Return the number of a new field. `start` is relative to the record that follows the data."""
        self.bounds.append(self._data_bytes + start)
        self.bounds.append(self._data_bytes + start + max(size, 0))
        return self.bounds.size - 2 if size >= 0 else -1


class Scanner:
    """One pass over the decompressed records of a batch. Every method raises DecodeError for a malformed record."""

    def __init__(self, data: Buffer, start: int, end: int, count: int, base_timestamp: int) -> None:
        """Prepare to read `count` records that fill `data[start:end]`."""
        self._data = data
        if start < 0 or start > end or end > len(self._data) or count < 0:
            raise DecodeError(f"cannot read {count} records from position {start} to {end}")
        self._end = end
        self._base_timestamp = base_timestamp
        self._position = start
        self._headers_left = _INT64_MAX
        self.remaining = count
        """The number of records that are still to be read."""

        # The current record. Its bytes are `data[_record_start:_record_end]`.
        self._record_start = start
        self._record_end = start
        self._key_start = start
        self.key_size = -1
        self.offset_delta = -1
        self.timestamp = _NO_TIMESTAMP

        # The results. Each method names those that it sets.
        self.min_timestamp = _INT64_MAX
        """The smallest timestamp other than -1, which means that a record has none."""
        self.max_timestamp = _NO_TIMESTAMP
        self.max_timestamp_offset_delta = -1
        """The offset delta of the first record that has `max_timestamp`."""
        self.max_record_bytes = 0
        """The largest size field of a record."""
        self.keyless_count = 0
        self.retained_count = 0
        self.has_tombstones = False

    def _restart(self, start: int, end: int, count: int, base_timestamp: int) -> None:
        """Move on to another batch in the same buffer, which is much cheaper than a new scanner."""
        self._end = end
        self._base_timestamp = base_timestamp
        self._record_end = start
        self.remaining = count
        self.offset_delta = -1
        self.max_timestamp = _NO_TIMESTAMP
        self.keyless_count = self.retained_count = 0
        self.has_tombstones = False

    # -- fields and records ------------------------------------------------------------------------------------------

    def _read_byte(self) -> int:
        position = self._position
        if position >= self._record_end:
            raise DecodeError("a record is truncated")
        self._position = position + 1
        return self._data[position]

    def _read_int16(self) -> int:
        """Read two bytes as an unsigned number."""
        high = self._read_byte()
        return high << 8 | self._read_byte()

    def _read_varint(self) -> int:
        """Read a 32-bit number."""
        position = self._position
        if position >= self._record_end:  # `_read_byte`, inlined for the uncompiled form
            raise DecodeError("a record is truncated")
        self._position = position + 1
        first = self._data[position]
        magnitude = first >> 1 if first < 0x80 else self._read_magnitude(first, 31)
        return ~magnitude if first & 1 else magnitude

    def _read_magnitude(self, first: int, bits: int) -> int:
        """Read the rest of a varint that begins with the byte `first`. Return the `bits` bits above its sign bit."""
        magnitude = (first & 0x7F) >> 1
        shift = 6
        while shift + 7 < bits:
            byte = self._read_byte()
            magnitude |= (byte & 0x7F) << shift
            if byte < 0x80:
                return magnitude
            shift += 7
        byte = self._read_byte()
        if byte >> (bits - shift):
            raise DecodeError("a varint has too many bits")
        return magnitude | byte << shift

    def _read_through_key(self) -> None:
        """Move to the next record, and read it up to the size of its value."""
        self._record_start = self._record_end
        self._position = self._record_end
        self._record_end = self._end
        if self._position == self._end:
            raise DecodeError("the batch has fewer records than its header claims")
        size = self._read_varint()
        if size < 0 or size > self._end - self._position:
            raise DecodeError("the size of a record is negative or exceeds the batch")
        if size > self.max_record_bytes:
            self.max_record_bytes = size
        self._record_end = self._position + size
        self._position += 1  # the attributes are unused
        first = self._read_byte()
        magnitude = first >> 1 if first < 0x80 else self._read_magnitude(first, 63)
        self.timestamp = _wrapping_sum(self._base_timestamp, ~magnitude if first & 1 else magnitude)
        self.offset_delta = self._read_varint()
        self.key_size = self._read_varint()
        self._key_start = self._position
        if self.key_size > 0:
            self._position += self.key_size
        if self._position >= self._record_end:
            raise DecodeError("a key exceeds its record")
        self.remaining -= 1

    def _skip_value(self) -> None:
        """Skip a size and that many bytes. The next read or the end of the record reveals a size that is too large."""
        size = self._read_varint()
        if size > 0:
            self._position += size

    def _skip_headers(self, count: int) -> None:
        if count < 0 or count > self._record_end - self._position:
            raise DecodeError("the header count of a record is negative or exceeds the record")
        if count > self._headers_left:
            raise TooLargeError("the records of the batch have too many headers")
        self._headers_left -= count
        while count:
            name_size = self._read_varint()
            if name_size < 0:
                raise DecodeError("a record header has no name")
            self._position += name_size
            self._skip_value()
            count -= 1

    def _check_end(self) -> None:
        if self._record_end != self._end:
            raise DecodeError("bytes follow the last record of the batch")

    def advance(self) -> bool:
        """Set `key_size`, `offset_delta` and `timestamp` from the next record. Return False after the last record."""
        if not self.remaining:
            return False
        self._read_through_key()
        return True

    # -- validation and lookups --------------------------------------------------------------------------------------

    def validate(self, last_offset_delta: int, max_headers: int, pause: Callable[[], int] | None) -> None:
        """Check every field of every record, and that the offset deltas increase from 0 up to `last_offset_delta`.

        Sets `min_timestamp`, `max_timestamp`, `max_record_bytes` and `keyless_count`. Raises TooLargeError if the records
        have more than `max_headers` headers in total.

        A thread passes `pause`. The scan then runs in steps without the GIL. It calls `pause` before each step, and the
        result is the number of records in that step.
        """
        self._headers_left = max_headers
        if pause is None:
            self._validate(self.remaining, last_offset_delta)
        else:
            while self.remaining:
                count = pause()
                with cython.nogil:
                    self._validate(count, last_offset_delta)
        self._check_end()

    def _validate(self, count: int, last_offset_delta: int) -> None:
        stop = max(self.remaining - count, 0)
        while self.remaining > stop:
            previous_delta = self.offset_delta
            self._read_through_key()
            self._skip_value()
            header_count = self._read_varint()
            if header_count:
                self._skip_headers(header_count)
            if self._position != self._record_end:
                raise DecodeError("the fields of a record do not match its size")
            if self.offset_delta <= previous_delta or self.offset_delta > last_offset_delta:
                raise DecodeError("the offset delta of a record is out of order")
            if self.key_size < 0:
                self.keyless_count += 1
            if self.timestamp > self.max_timestamp:
                self.max_timestamp = self.timestamp
            if self.timestamp < self.min_timestamp and self.timestamp != _NO_TIMESTAMP:
                self.min_timestamp = self.timestamp

    def search(
        self, timestamp: int, first_delta: int, end_delta: int, pause: Callable[[], int] | None
    ) -> None:
        """Read up to the first record at or after `timestamp` whose offset delta is in `[first_delta, end_delta)`.

        Sets `max_timestamp` and `max_timestamp_offset_delta` from the records in that range that were read. They describe
        the wanted record if it exists, and otherwise the newest record. See `validate` for `pause`.
        """
        if pause is None:
            self._search(self.remaining, timestamp, first_delta, end_delta)
        else:
            while self.remaining:
                count = pause()
                with cython.nogil:
                    self._search(count, timestamp, first_delta, end_delta)

    def _search(self, count: int, timestamp: int, first_delta: int, end_delta: int) -> None:
        stop = max(self.remaining - count, 0)
        while self.remaining > stop:
            self._read_through_key()
            if self.offset_delta < first_delta or self.offset_delta >= end_delta:
                continue
            if self.timestamp > self.max_timestamp or self.max_timestamp_offset_delta < 0:
                self.max_timestamp = self.timestamp
                self.max_timestamp_offset_delta = self.offset_delta
                if self.timestamp >= timestamp:
                    self.remaining = 0

    # -- columns -----------------------------------------------------------------------------------------------------

    def index_records(
        self,
        data: Buffer,
        index: RecordIndex,
        base_offset: int,
        start_offset: int,
        end_offset: int,
        log_append_time: int,
    ) -> None:
        """Add the records with offsets in `[start_offset, end_offset)` to `index`, until `remaining` is 0 or it is full.

        `data` is the constructor's buffer again. `log_append_time` replaces the records' timestamps, unless it is -1. After
        an error, the index is unusable.
        """
        part_start = self._record_end
        while self.remaining and not index.is_full():
            self._read_through_key()
            offset = _wrapping_sum(base_offset, self.offset_delta)
            if offset >= start_offset and offset < end_offset:
                index.offsets.append(offset)
                index.timestamps.append(self.timestamp if log_append_time == -1 else log_append_time)
                index.keys.append(index._add_field(self._key_start - self._record_start, self.key_size))
                index.values.append(self._index_field(index))
                self._index_headers(index)
            index._data_bytes += self._record_end - self._record_start
        index.parts.append(data[part_start : self._record_end])
        if not self.remaining:
            self._check_end()

    def _index_field(self, index: RecordIndex) -> int:
        """Read a size and that many bytes, and return their number as a field of `index`."""
        size = self._read_varint()
        field = index._add_field(self._position - self._record_start, size)
        if size > 0:
            self._position += size
        return field

    def _index_headers(self, index: RecordIndex) -> None:
        count = self._read_varint()
        if count < 0 or count > self._record_end - self._position:
            raise DecodeError("the header count of a record is negative or exceeds the record")
        if count > _MAX_INDEXED_HEADERS:
            raise TooLargeError("a record has too many headers")
        while count:
            name = self._index_field(index)
            if name < 0:
                raise DecodeError("a record header has no name")
            index.header_names.append(name)
            index.header_values.append(self._index_field(index))
            count -= 1
        if self._position != self._record_end:
            raise DecodeError("the fields of a record do not match its size")
        index.header_bounds.append(index.header_names.size)

    # -- compaction --------------------------------------------------------------------------------------------------
    # `data` is the constructor's buffer again, as `bytes`, whose slices can be dictionary keys. `latest` is the offset map,
    # which has the latest offset for each `key_identity`.

    def index_keys(
        self, data: bytes, latest: dict[bytes, int], max_keys: int, base_offset: int, start_offset: int
    ) -> bool:
        """Add the keys from `start_offset` on to `latest`. Stop at a record whose key does not fit, and return False."""
        while self.remaining:
            self._read_through_key()
            offset = _wrapping_sum(base_offset, self.offset_delta)
            if self.key_size >= 0 and offset >= start_offset:
                key = key_identity(data[self._key_start : self._position])
                if len(latest) >= max_keys and key not in latest:
                    return False
                latest[key] = offset
        return True

    def select(
        self, data: bytes, latest: dict[bytes, int], base_offset: int, mapped_end: int, drop_tombstones: bool
    ) -> bytes:
        """Return the retained records. Below `mapped_end`, superseded records and records without a key are dropped.

        Sets `keyless_count` from the dropped records, and `retained_count`, `has_tombstones` and `max_timestamp` from the
        retained ones.
        """
        runs = []
        run_start = self._record_end
        while self.remaining:
            self._read_through_key()
            offset = _wrapping_sum(base_offset, self.offset_delta)
            if offset >= mapped_end or self._retain(data, latest, offset, drop_tombstones):
                self.retained_count += 1
                if self.timestamp > self.max_timestamp:
                    self.max_timestamp = self.timestamp
            else:
                if run_start < self._record_start:
                    runs.append(data[run_start : self._record_start])
                run_start = self._record_end
        self._check_end()
        runs.append(data[run_start : self._end])
        return b"".join(runs)

    def _retain(self, data: bytes, latest: dict[bytes, int], offset: int, drop_tombstones: bool) -> bool:
        """Decide whether the current record stays, and count it."""
        if self.key_size < 0:
            self.keyless_count += 1
            return False
        latest_offset = latest.get(key_identity(data[self._key_start : self._position]), -1)
        if latest_offset > offset:
            return False
        if self._read_varint() < 0:
            if drop_tombstones:
                return False
            self.has_tombstones = True
        return True

    def rebase(self, data: bytes, base_timestamp: int) -> bytes:
        """Return the records with timestamp deltas that are relative to `base_timestamp`, which must not be negative."""
        records = bytearray()
        while self.remaining:
            self._read_through_key()
            fields = bytearray(1)  # the attributes
            _append_varint(fields, _wrapping_sum(self.timestamp, -base_timestamp))
            _append_varint(fields, self.offset_delta)
            _append_varint(fields, self.key_size)
            _append_varint(records, len(fields) + self._record_end - self._key_start)
            records += fields
            records += data[self._key_start : self._record_end]
        return bytes(records)


def _append_varint(target: bytearray, number: int) -> None:
    magnitude = ~number if number < 0 else number
    byte = (magnitude & 0x3F) << 1 | (1 if number < 0 else 0)
    magnitude >>= 6
    while magnitude:
        target.append(byte | 0x80)
        byte = magnitude & 0x7F
        magnitude >>= 7
    target.append(byte)


class BatchScanner:
    """A position in a chunk of a log. Each subclass has the loop of one job, which handles the ordinary batches.

    A loop stops before any batch that is damaged, incomplete or unusual, and changes nothing for that batch. The caller
    then handles the batch with its general code. A loop therefore never decides what damage means.
    """

    def __init__(self, data: bytes) -> None:
        """Prepare to read the batches that begin at the start of `data`."""
        self._data = data
        self._view = memoryview(data)
        self._records = Scanner(data, 0, 0, 0, 0)
        self.position = 0
        """Where the next batch begins."""

        # The header of the batch at `position`, after `_read_header`.
        self._base_offset = self._end_offset = self._leader_epoch = self._crc = self._attributes = 0
        self._base_timestamp = self._max_timestamp = self._producer_id = self._record_count = 0
        self._length = self._magic = self._producer_epoch = self._last_offset_delta = self._batch_end = 0

    def skip_batches(self) -> None:
        """Move past all whole batches that have a plausible header."""
        while self._read_header():
            self.position = self._batch_end

    def skip_intact_batches(self, first_offset: int, end_offset: int, gaps_below: int) -> None:
        """Move past the batches that a consumer at `first_offset` may receive from a log that ends at `end_offset`.

        They have correct checksums and rising offsets. Offsets may be missing only up to `gaps_below`.
        """
        next_offset = first_offset
        while self._read_header() and next_offset < self._end_offset <= end_offset:
            if (
                self._base_offset < next_offset and self.position
            ):  # a consumer may start within the first batch
                return
            if self._base_offset > next_offset and (
                self._base_offset > gaps_below or self._overlaps_next_batch()
            ):
                return
            if not self._has_valid_checksum():
                return
            next_offset = self._end_offset
            self.position = self._batch_end

    def _overlaps_next_batch(self) -> bool:
        """Damage that raises a base offset looks like a gap, unless the chunk has a next batch that it then overlaps."""
        has_next_batch = self._batch_end + _HEADER_SIZE <= len(self._data)
        return has_next_batch and self._number_at(self._batch_end, 8) < self._end_offset

    def find_last_markers(self, producer_ids: Container[int], last_markers: dict[int, int]) -> None:
        """Like `skip_batches`, but also enter the offset of each control batch of these producers into `last_markers`."""
        while self._read_header():
            if self._attributes & _CONTROL_FLAG and self._producer_id in producer_ids:
                last_markers[self._producer_id] = self._base_offset
            self.position = self._batch_end

    def _read_header(self) -> bool:
        """Read the header at `position`. Return whether it is plausible and the chunk has its whole batch."""
        if self.position + _HEADER_SIZE > len(self._data):
            return False
        if cython.compiled:
            self._decode_header()
        else:
            self._unpack_header()
        self._batch_end = self.position + _LOG_OVERHEAD + self._length
        if (
            self._magic != _MAGIC
            or self._length < _HEADER_SIZE - _LOG_OVERHEAD
            or self._batch_end > len(self._data)
        ):
            return False
        if self._last_offset_delta < 0 or not 0 <= self._base_offset < _INT64_MAX - self._last_offset_delta:
            return False
        self._end_offset = self._base_offset + self._last_offset_delta + 1
        return True

    def _decode_header(self) -> None:
        """Set the header's fields without creating objects, which is fast only in the compiled form."""
        self._base_offset = self._number_at(self.position, 8)
        self._length = self._number_at(self.position + _LENGTH_OFFSET, 4)
        self._leader_epoch = self._number_at(self.position + _LEADER_EPOCH_OFFSET, 4)
        self._magic = self._number_at(self.position + _MAGIC_OFFSET, 1)
        self._crc = self._number_at(self.position + _CRC_OFFSET, 4) & _UINT32_MAX
        self._attributes = self._number_at(self.position + _ATTRIBUTES_OFFSET, 2)
        self._last_offset_delta = self._number_at(self.position + _LAST_OFFSET_DELTA_OFFSET, 4)
        self._base_timestamp = self._number_at(self.position + _BASE_TIMESTAMP_OFFSET, 8)
        self._max_timestamp = self._number_at(self.position + _MAX_TIMESTAMP_OFFSET, 8)
        self._producer_id = self._number_at(self.position + _PRODUCER_ID_OFFSET, 8)
        self._producer_epoch = self._number_at(self.position + _PRODUCER_EPOCH_OFFSET, 2)
        self._record_count = self._number_at(self.position + _RECORD_COUNT_OFFSET, 4)

    def _unpack_header(self) -> None:
        """Set the same fields in the way that is fast in the uncompiled form."""
        (
            self._base_offset,
            self._length,
            self._leader_epoch,
            self._magic,
            self._crc,
            self._attributes,
            self._last_offset_delta,
            self._base_timestamp,
            self._max_timestamp,
            self._producer_id,
            self._producer_epoch,
            _,
            self._record_count,
        ) = _HEADER.unpack_from(self._data, self.position)

    def _number_at(self, position: int, size: int) -> int:
        """Return a signed big-endian number of `size` bytes."""
        number = self._records._data[position]
        if number >= 0x80:
            number -= 0x100
        for index in range(position + 1, position + size):
            number = number * 0x100 + self._records._data[index]
        return number

    def _has_valid_checksum(self) -> bool:
        return crc32c(self._view[self.position + _ATTRIBUTES_OFFSET : self._batch_end]) == self._crc

    def _rewind_records(self) -> None:
        self._records._restart(
            self.position + _HEADER_SIZE, self._batch_end, self._record_count, self._base_timestamp
        )

    def _has_ordinary_records(self) -> bool:
        """Return whether the batch's records are uncompressed and well-formed, and all have a key."""
        if self._attributes & _COMPRESSION_MASK or self._record_count < 0:
            return False
        self._rewind_records()
        try:
            self._records._validate(self._record_count, self._last_offset_delta)
            self._records._check_end()
        except DecodeError:
            return False
        return self._records.keyless_count == 0

    def _marker_type(self) -> int:
        """Return the type of a control batch that has one transaction marker of version 0, and otherwise `_NO_MARKER`."""
        records = self._records
        if self._record_count != 1 or not self._has_ordinary_records():
            return _NO_MARKER
        if records.key_size != _MARKER_KEY_BYTES:
            return _NO_MARKER
        records._position = records._key_start
        key_version = records._read_int16()
        marker_type = records._read_int16()
        if key_version != 0 or marker_type > _COMMIT_MARKER:
            return _NO_MARKER
        if records._read_varint() != _MARKER_VALUE_BYTES or records._read_int16() != 0:
            return _NO_MARKER
        return marker_type


class LogEntry:
    """A record that a coordinator replays, or a transaction marker."""

    def __init__(
        self,
        key: bytes | None,
        value: bytes | None,
        offset: int,
        timestamp_ms: int,
        producer_id: int,
        is_commit: bool = False,
    ) -> None:
        self.key = key
        """None for a marker."""
        self.value = value
        self.offset = offset
        self.timestamp_ms = timestamp_ms
        self.producer_id = producer_id
        """-1 unless the entry belongs to that producer's transaction."""
        self.is_commit = is_commit
        """Whether the entry is a marker that commits its transaction."""


class ReplayScanner(BatchScanner):
    """Decodes a coordinator's log, and omits the markers that end no transaction with records."""

    def __init__(self, data: bytes, next_offset: int, open_producers: set[int]) -> None:
        """`open_producers` has the producers with records since their last marker. The scanner updates it."""
        BatchScanner.__init__(self, data)
        self._open_producers = open_producers
        self.next_offset = next_offset
        """The offset after the last batch that was read."""
        self.record_count = 0
        """The number of records that were read, including all markers."""

    def read_entries(self, log_end_offset: int, limit: int) -> list[LogEntry]:
        """Read ordinary batches, up to `limit` records in total. An empty batch counts as one record."""
        entries: list[LogEntry] = []
        while limit > 0 and self._read_header():
            is_in_order = self.next_offset <= self._base_offset and self._end_offset <= log_end_offset
            if not is_in_order or self._record_count > limit or not self._has_valid_checksum():
                break
            if self._attributes & _CONTROL_FLAG and self._record_count:
                marker_type = self._marker_type()
                if marker_type == _NO_MARKER:
                    break
                self._add_marker(entries, marker_type)
            elif self._has_ordinary_records():
                self._add_records(entries)
            else:
                break
            limit -= max(self._record_count, 1)
            self.record_count += self._record_count
            self.next_offset = self._end_offset
            self.position = self._batch_end
        return entries

    def _add_marker(self, entries: list[LogEntry], marker_type: int) -> None:
        if self._producer_id in self._open_producers:
            self._open_producers.remove(self._producer_id)
            is_commit = marker_type == _COMMIT_MARKER
            entries.append(
                LogEntry(None, None, self._base_offset, self._max_timestamp, self._producer_id, is_commit)
            )

    def _add_records(self, entries: list[LogEntry]) -> None:
        producer_id = -1
        if self._attributes & _TRANSACTIONAL_FLAG and self._record_count:
            producer_id = self._producer_id
            self._open_producers.add(producer_id)
        records = self._records
        self._rewind_records()
        while records.remaining:
            records._read_through_key()
            key = self._data[records._key_start : records._position]
            value_size = records._read_varint()
            value_start = records._position
            value = self._data[value_start : value_start + value_size] if value_size >= 0 else None
            timestamp = self._max_timestamp if self._attributes & _LOG_APPEND_TIME_FLAG else records.timestamp
            offset = self._base_offset + records.offset_delta
            entries.append(LogEntry(key, value, offset, timestamp, producer_id))


class VerifyScanner(BatchScanner):
    """Verifies the checksums and offsets of a segment's batches, and does the routine part of `SegmentCheck`.

    A batch is *routine* if it needs no index entry, lies in the known leader epoch, and is no abort marker. The caller sets
    the public fields before each call of `pass_routine`, and reads them afterwards. All offsets are absolute.
    """

    def __init__(
        self,
        data: bytes,
        end_offset: int,
        gaps_below: int,
        first_offsets: dict[int, int],
        markers: dict[int, int],
        max_markers: int,
    ) -> None:
        """Prepare for a segment that ends at `end_offset`. The scanner updates the dictionaries of `SeenTransactions`."""
        BatchScanner.__init__(self, data)
        self._segment_end_offset = end_offset
        self._gaps_below = gaps_below
        self._first_offsets = first_offsets
        self._markers = markers
        self._max_markers = max_markers
        self.next_offset = 0
        """The offset at which the batch at `position` should begin."""
        self.last_gap_end = 0
        """The base offset of the last batch that follows a gap."""
        self.largest_timestamp = _NO_TIMESTAMP
        self.largest_timestamp_offset = 0
        """The last offset of the first batch that has `largest_timestamp`."""
        self.epoch = -1
        self.epoch_end_offset = 0
        """Batches that end at or below this offset should have the leader epoch `epoch`."""

    def pass_routine(self, stop_position: int, stop_offset: int) -> bool:
        """Pass the routine batches that begin before `stop_position` and end at or below `stop_offset`.

        Return whether the batch at which the scan has stopped is intact, apart from its leader epoch.
        """
        stop_offset = min(stop_offset, self.epoch_end_offset)
        while self._read_header() and self._has_valid_offsets() and self._has_valid_checksum():
            if self.position >= stop_position or self._end_offset > stop_offset:
                return True
            if self._leader_epoch != self.epoch:
                return True
            if self._attributes & _TRANSACTIONAL_FLAG and not self._track_transaction():
                return True
            if self._base_offset > self.next_offset:
                self.last_gap_end = self._base_offset
            if self._max_timestamp > self.largest_timestamp:
                self.largest_timestamp = self._max_timestamp
                self.largest_timestamp_offset = self._end_offset - 1
            self.next_offset = self._end_offset
            self.position = self._batch_end
        return False

    def _has_valid_offsets(self) -> bool:
        """Return whether the batch follows the previous one, directly or after a gap that compaction explains."""
        if self._end_offset > self._segment_end_offset:
            return False
        if self._base_offset == self.next_offset:
            return True
        if self._base_offset < self.next_offset or self._base_offset > self._gaps_below:
            return False
        # Damage that raises a base offset looks like a gap, unless the batch then overlaps the next one.
        if self._batch_end + _HEADER_SIZE > len(self._data):
            return False
        return self._number_at(self._batch_end, 8) >= self._end_offset

    def _track_transaction(self) -> bool:
        """Note a batch of a transaction or its commit marker. Return False for any other control batch."""
        if not self._attributes & _CONTROL_FLAG:
            if self._record_count:
                self._first_offsets.setdefault(self._producer_id, self._base_offset)
            return True
        if len(self._markers) >= self._max_markers or self._marker_type() != _COMMIT_MARKER:
            return False
        self._first_offsets.pop(self._producer_id, None)
        self._markers[self._producer_id] = self._base_offset
        return True


class KeyScanner(BatchScanner):
    """Fills the cleaner's offset map from the uncompressed batches that no aborted transaction concerns."""

    def __init__(self, data: bytes, latest: dict[bytes, int], aborted_producers: Container[int]) -> None:
        """Prepare to add to the offset map `latest`. The producers are those in an aborted transaction at the moment."""
        BatchScanner.__init__(self, data)
        self._latest = latest
        self._aborted_producers = aborted_producers

    def _is_free_of_aborts(self, next_abort_offset: int) -> bool:
        if not self._attributes & (_TRANSACTIONAL_FLAG | _CONTROL_FLAG):
            return True
        return self._end_offset <= next_abort_offset and self._producer_id not in self._aborted_producers

    def index_routine(self, max_keys: int, start_offset: int, next_abort_offset: int) -> int:
        """Add keys like `Scanner.index_keys`, and return the highest offset after a completed batch, or 0.

        The next aborted transaction begins at `next_abort_offset`. Some keys of the batch at which the scan stops may
        be in the map already, and adding them again gives the same map.
        """
        mapped_end = 0
        while self._read_header():
            if self._end_offset > start_offset:
                if not self._is_free_of_aborts(next_abort_offset):
                    break
                if not self._attributes & _CONTROL_FLAG and not self._index_batch(max_keys, start_offset):
                    break
                mapped_end = max(mapped_end, self._end_offset)
            self.position = self._batch_end
        return mapped_end

    def _index_batch(self, max_keys: int, start_offset: int) -> bool:
        if self._attributes & _COMPRESSION_MASK or self._record_count < 0:
            return False
        self._rewind_records()
        try:
            return self._records.index_keys(
                self._data, self._latest, max_keys, self._base_offset, start_offset
            )
        except DecodeError:
            return False


class CopyScanner(KeyScanner):
    """Does the routine part of a cleaning's copy. It keeps or removes small batches as a whole, and handles markers.

    The scanner does not know when markers expire. If a marker's transaction has no batch left, the scanner stops and sets
    `needs_example`. The caller decides about that marker, and calls `follow_example`. The scanner then does the same with
    the markers that are *alike*, because they agree in every fact on which the decision can depend.
    """

    def __init__(
        self,
        data: bytes,
        latest: dict[bytes, int],
        aborted_producers: Container[int],
        open_producers: set[int],
        limits: CopyLimits,
    ) -> None:
        """Prepare to copy. `open_producers` has those whose current transaction has had a batch, and is updated."""
        KeyScanner.__init__(self, data, latest, aborted_producers)
        self._open_producers = open_producers
        self._mapped_end = limits.mapped_end
        self._deleted_below = limits.deleted_below
        self._removable_below = limits.removable_below
        self._delete_retention_ms = limits.delete_retention_ms
        self._special_offsets = limits.special_offsets
        self._special_epochs = limits.special_epochs

        # The example, and what happens to the markers that are alike.
        self._example_facts = -1
        self._example_horizon_ms = 0
        self._removes_markers = False
        self._new_horizon_ms = _NO_TIMESTAMP
        self.needs_example = False

        # The results. The caller may take the content of the lists between two calls.
        self.output: list[tuple[Buffer, int, int, int, int]] = []
        """The retained batches, as `Segment.append` takes them."""
        self.marker_ends: list[int] = []
        """The offset after each marker that has followed the example."""
        self.records_read = self.records_kept = self.transactional_batches_removed = 0
        self.has_changes = False
        """Whether a batch was removed or rewritten."""

    def follow_example(self, is_removed: bool, new_horizon_ms: int) -> None:
        """Set what happens to the marker at `position` and those alike. The new delete horizon is -1 if there is none."""
        self._example_facts = self._marker_facts()
        self._example_horizon_ms = self._base_timestamp
        self._removes_markers = is_removed
        self._new_horizon_ms = new_horizon_ms

    def copy_routine(self, end_position: int, next_abort_offset: int) -> None:
        """Handle the routine batches, but never the last one before `end_position`, which may have to stay."""
        self.needs_example = False
        while self._read_header() and self._batch_end < end_position and self._is_routine(next_abort_offset):
            is_handled = self._copy_marker() if self._attributes & _CONTROL_FLAG else self._copy_records()
            if not is_handled:
                return
            self.records_read += self._record_count
            self.position = self._batch_end

    def _is_routine(self, next_abort_offset: int) -> bool:
        if self._attributes & _COMPRESSION_MASK or not 0 < self._record_count <= _MAX_COPIED_RECORDS:
            return False
        if not self._deleted_below < self._end_offset <= self._mapped_end:
            return False
        if self._base_offset in self._special_offsets or self._end_offset - 1 in self._special_offsets:
            return False
        return self._is_free_of_aborts(next_abort_offset) and self._has_valid_checksum()

    def _copy_records(self) -> bool:
        """Keep or remove a data batch. Return False if it has a delete horizon, or if it must be rewritten."""
        if self._attributes & _DELETE_HORIZON_FLAG:
            return False
        records = self._records
        self._rewind_records()
        try:
            records.select(self._data, self._latest, self._base_offset, self._mapped_end, False)  # noqa: FBT003
        except DecodeError:
            return False
        is_removed = records.retained_count == 0
        is_unchanged = records.retained_count == self._record_count and not records.has_tombstones
        if records.keyless_count or not (is_removed or is_unchanged):
            return False
        if self._attributes & _TRANSACTIONAL_FLAG:
            self._open_producers.add(self._producer_id)
            self.transactional_batches_removed += is_removed
        if is_removed:
            self.has_changes = True
        else:
            self._keep_batch()
        return True

    def _copy_marker(self) -> bool:
        if not self._attributes & _TRANSACTIONAL_FLAG or self._record_count != 1:
            return False
        if self._producer_id in self._open_producers:
            self._open_producers.remove(self._producer_id)
            self._keep_batch()
            return True
        if self._special_epochs.get(self._producer_id) == self._producer_epoch:
            return False
        if not self._is_like_example():
            self.needs_example = True
            return False
        if self._removes_markers:
            self.has_changes = True
        elif self._new_horizon_ms == _NO_TIMESTAMP:
            self._keep_batch()
        elif self._has_ordinary_records():
            self._keep_with_new_horizon()
        else:
            return False
        self.marker_ends.append(self._end_offset)
        return True

    def _marker_facts(self) -> int:
        """Return one bit for each fact, apart from its delete horizon, that can decide about the current marker."""
        if not self._attributes & _DELETE_HORIZON_FLAG:
            return 0
        facts = 1
        if self._end_offset <= self._removable_below:
            facts |= 2
        if self._max_timestamp <= _wrapping_sum(self._base_timestamp, -self._delete_retention_ms):
            facts |= 4  # The horizon can come from `delete.retention.ms` (see `marker_expiry_ms`).
        return facts

    def _is_like_example(self) -> bool:
        if self._marker_facts() != self._example_facts:
            return False
        return not self._attributes & _DELETE_HORIZON_FLAG or self._base_timestamp == self._example_horizon_ms

    def _keep_batch(self) -> None:
        self._keep(self._view[self.position : self._batch_end], self._max_timestamp)

    def _keep(self, batch: Buffer, max_timestamp: int) -> None:
        self.output.append((batch, self._base_offset, self._end_offset - 1, max_timestamp, len(batch)))
        self.records_kept += self._record_count

    def _keep_with_new_horizon(self) -> None:
        """Keep the current marker as `cleaner_records.rewrite_batch` builds it. Call `_has_ordinary_records` first."""
        is_log_append_time = self._attributes & _LOG_APPEND_TIME_FLAG != 0
        max_timestamp = self._max_timestamp if is_log_append_time else self._records.max_timestamp
        self._rewind_records()
        batch = bytearray(self._data[self.position : self.position + _HEADER_SIZE])
        batch += self._records.rebase(self._data, self._new_horizon_ms)
        _put_number(batch, _LENGTH_OFFSET, 4, len(batch) - _LOG_OVERHEAD)
        _put_number(batch, _ATTRIBUTES_OFFSET, 2, self._attributes | _DELETE_HORIZON_FLAG)
        _put_number(batch, _BASE_TIMESTAMP_OFFSET, 8, self._new_horizon_ms)
        _put_number(batch, _MAX_TIMESTAMP_OFFSET, 8, max_timestamp)
        _put_number(batch, _CRC_OFFSET, 4, crc32c(batch[_ATTRIBUTES_OFFSET:]))
        self._keep(batch, max_timestamp)
        self.has_changes = True


def _put_number(target: bytearray, position: int, size: int, number: int) -> None:
    """Overwrite `size` bytes with a big-endian number."""
    for index in range(size):
        target[position + index] = (number >> 8 * (size - 1 - index)) & 0xFF
