"""Validates the batches that a mirror copies from another cluster, and converts them for this log. It does no I/O.

A mirror's copier fetches batches from a partition of the *source* cluster and sends them to this partition's leader
with AppendMirrored. The batches keep their offsets. The handler of that request uses this module as follows:

- `validate_batches` checks the headers, and moves the producer ids into a range that local producers do not use.
- `validate_records` checks the records inside the batches, if the cleaner will have to read them.
- `check_open_transactions` limits the producer state that the batches create.
- `join_batches` returns the bytes to append.

The copier is an ordinary client, so the limits of `log.batches.validate` apply. The rules for producers do not, because a
source's batch may be a transaction marker, may have lost records to compaction, and keeps its timestamps and its codec.

The source may have gaps between its batches. Recovery, verification and followers treat a gap as damage unless this
log's own compaction explains it, so each gap is covered with a *filler*, a batch without records. For example, between
source batches with the offsets 0-9 and 50-59, this log gets a filler with the offsets 10-49.

The client library kafka-go panics at two consecutive empty batches, so one filler replaces a gap together with the
source's empty batches next to it. Those only preserve the state of producers, which never write to this log. See
docs/design/tools.md#mirrors.
"""

import struct
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.limits import LimitReached
from strandline_broker.log.batches.inspection import MAX_INLINE_BYTES, pause
from strandline_broker.log.batches.validate import check_batch_limits, invalid_record
from strandline_protocol.append_mirrored import FILLER_OFFSETS, MIRRORED_PRODUCER_BIT
from strandline_protocol.batch import (
    COMPRESSION_MASK,
    HEADER_SIZE,
    MAGIC,
    MAGIC_OFFSET,
    NO_TIMESTAMP,
    PRODUCER_ID_OFFSET,
    BatchHeader,
    build_batch,
    crc_ok,
    iter_records,
    read_end_txn_marker,
    read_header,
    scan_batch,
    set_crc,
    set_leader_epoch,
    set_max_timestamp_and_crc,
)
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError, TooLargeError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from strandline_broker.log.config import LogConfig
    from strandline_broker.log.log import Log

MAX_OFFSET: Final = 1 << 62
"""The highest base offset that is accepted. It leaves half of the 64-bit range for later records."""
MAX_GAP: Final = 1 << 44
"""The most offsets that a batch may skip. A segment spans at most 2**31 offsets, so a large gap creates many segments."""
MAX_APPEND_OFFSETS: Final = 16 * FILLER_OFFSETS
"""Most offsets that one append adds to a log, which limits the segments that it creates."""
MAX_BATCHES: Final = 500
"""Most batches that are validated and written without yielding to other clients."""
MAX_OPEN_TRANSACTIONS: Final = 10_000
"""Limit for one partition. No coordinator limits copied transactions, and their producers cannot be evicted."""
_MAX_CONTROL_BYTES: Final = 1 << 10
"""The size limit of a control batch. A real one holds a single marker and is much smaller."""
_PRODUCER_ID: Final = struct.Struct(">q")


class MirroredBatch(NamedTuple):
    """A validated batch. `header` has the producer id that this log stores."""

    header: BatchHeader
    data: memoryview


def validate_batches(records: memoryview, first_offset: int, config: LogConfig) -> list[MirroredBatch]:
    """Validate up to `MAX_BATCHES` batches from the start of `records`, and return them. Raises KafkaError.

    No batch may begin below `first_offset`. The caller passes the bytes after the returned batches to another call.
    `records` is changed in place: each producer id gets `MIRRORED_PRODUCER_BIT`, so that it cannot collide with the id
    of a local producer, and the checksum is updated.
    """
    batches: list[MirroredBatch] = []
    position, next_offset = 0, first_offset
    while position < len(records) and len(batches) < MAX_BATCHES:
        header = _header_at(records, position)
        data = records[position : position + header.size]
        check_batch_limits(header, config)
        if not crc_ok(data):
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"wrong checksum at offset {header.base_offset}")
        _check_offsets(header, next_offset)
        if header.is_transactional and header.producer_id < 0:
            raise invalid_record(f"the transactional batch at offset {header.base_offset} has no producer id")
        if header.is_control:
            _check_marker(header, data)
        if 0 <= header.producer_id < MIRRORED_PRODUCER_BIT:
            _PRODUCER_ID.pack_into(data, PRODUCER_ID_OFFSET, header.producer_id | MIRRORED_PRODUCER_BIT)
            set_crc(data)
            header = read_header(data)
        batches.append(MirroredBatch(header, data))
        position, next_offset = position + header.size, header.next_offset
    if position < len(records) and any(header.record_count for header, _ in batches):
        # More batches follow, possibly after a gap. Leave the trailing empty batches to the next call, so that one filler
        # can replace both them and that gap.
        while not batches[-1].header.record_count:
            batches.pop()
    return batches


def _header_at(records: memoryview, position: int) -> BatchHeader:
    """Return the header of the batch at `position`. Raises KafkaError unless a whole v2 batch begins there."""
    remaining_bytes = len(records) - position
    if remaining_bytes > MAGIC_OFFSET:
        magic = records[position + MAGIC_OFFSET]
        if magic != MAGIC:
            raise KafkaError(
                ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
                f"magic {magic}: only record batch format v2 is supported",
            )
    if remaining_bytes >= HEADER_SIZE:
        header = read_header(records, position)
        if HEADER_SIZE <= header.size <= remaining_bytes:
            return header
    raise invalid_record(f"the last {remaining_bytes} bytes do not begin with a whole batch")


def _check_offsets(header: BatchHeader, next_offset: int) -> None:
    base_offset, delta = header.base_offset, header.last_offset_delta
    if not next_offset <= base_offset <= min(next_offset + MAX_GAP, MAX_OFFSET):
        raise invalid_record(f"a batch at offset {base_offset} cannot follow offset {next_offset - 1}")
    if delta < 0 or not 0 <= header.record_count <= delta + 1:
        raise invalid_record(f"{header.record_count} records, but the last offset delta is {delta}")
    if header.record_count == 0 and header.size != HEADER_SIZE and not header.attributes & COMPRESSION_MASK:
        raise invalid_record(f"the batch at offset {base_offset} has bytes but no records")


def _check_marker(header: BatchHeader, data: memoryview) -> None:
    """Accept one transaction marker, or the empty batch that the source's cleaner has left of it."""
    problem = "is not a transaction marker"
    if header.is_transactional and header.last_offset_delta == 0 and header.size <= _MAX_CONTROL_BYTES:
        try:
            if all(read_end_txn_marker(record) for record in iter_records(data, _MAX_CONTROL_BYTES)):
                return
        except DecodeError as error:
            problem = f"is malformed: {error}"
    raise invalid_record(f"the control batch at offset {header.base_offset} {problem}")


def validate_records(batches: Sequence[MirroredBatch], config: LogConfig) -> Sequence[MirroredBatch]:
    """Check that the cleaner will be able to read the records of the first batches, and return the unchecked batches.

    One call scans roughly `MAX_INLINE_BYTES`, so that other connections get their turn in the inspection thread. The
    caller repeats the call with the result until that is empty.

    A record may lack a key, because the source may have stored it before the topic became compacted. Raises KafkaError.
    """
    scanned_bytes = 0
    for index, (header, data) in enumerate(batches):
        if scanned_bytes > MAX_INLINE_BYTES:
            return batches[index:]
        try:
            scanner = scan_batch(data, config.max_decompressed_bytes)
            scanner.validate(
                header.last_offset_delta, config.max_batch_records, pause if header.record_count > 1 else None
            )
        except TooLargeError as error:
            raise LimitReached("unpacked_batch", ErrorCode.MESSAGE_TOO_LARGE, str(error)) from error
        except DecodeError as error:
            raise invalid_record(f"malformed records at offset {header.base_offset}: {error}") from error
        scanned_bytes += header.record_count * scanner.max_record_bytes
    return ()


def check_open_transactions(log: Log, batches: Iterable[MirroredBatch]) -> None:
    """Raise KafkaError(INVALID_RECORD) if the batches would leave more than `MAX_OPEN_TRANSACTIONS` open."""
    headers = [header for header, _ in batches if header.is_transactional]
    if not headers:
        return
    producer_ids = {entry.producer_id for entry in log.producers.open_transactions()}
    for header in headers:
        if not header.is_control:
            producer_ids.add(header.producer_id)
        elif header.record_count:
            producer_ids.discard(header.producer_id)
    if len(producer_ids) > MAX_OPEN_TRANSACTIONS:
        raise invalid_record(f"a partition may have {MAX_OPEN_TRANSACTIONS} open transactions")


def has_no_copied_batch(log: Log) -> bool:
    """Return whether the copy has yet to begin, in which case it may begin wherever the source's log starts.

    The log need not be empty. If the source starts at a very high offset, several appends of fillers are needed to get
    there, and the copier may have been interrupted. Such a log consists of full-length fillers, each only a header.
    """
    fillers, rest = divmod(log.end_offset, FILLER_OFFSETS)
    return rest == 0 and log.size_bytes <= fillers * HEADER_SIZE


def join_batches(
    batches: Sequence[MirroredBatch], first_offset: int, end_offset: int, leader_epoch: int
) -> memoryview:
    """Return the bytes to append: `batches`, and fillers for all other offsets in `[first_offset, end_offset)`.

    Each batch gets `leader_epoch`, in place. The result stops after about `MAX_APPEND_OFFSETS` offsets, so the caller
    must check the log end after the append and continue from there.
    """
    parts: list[bytes | memoryview] = []
    limit_offset, next_offset = first_offset + MAX_APPEND_OFFSETS, first_offset
    empty_batches: list[MirroredBatch] = []  # the source's empty batches from `next_offset` on

    def fill(until: int) -> None:
        """Cover the offsets from `next_offset` up to `until` with empty batches."""
        first_empty = empty_batches[0].header if empty_batches else None
        if (
            first_empty is not None
            and first_empty.base_offset == next_offset
            and first_empty.next_offset == until
        ):
            # One batch of the source covers exactly these offsets, so it needs no replacement.
            parts.append(empty_batches[0].data)
        else:
            # The timestamp shows the copier that the source had a batch here.
            timestamp = max((header.max_timestamp for header, _ in empty_batches), default=NO_TIMESTAMP)
            for base_offset in range(next_offset, min(until, limit_offset), FILLER_OFFSETS):
                last_offset = min(base_offset + FILLER_OFFSETS, until) - 1
                parts.append(_filler(base_offset, last_offset, leader_epoch, timestamp))
        empty_batches.clear()

    for batch in batches:
        header, data = batch
        if header.base_offset >= limit_offset:
            end_offset = header.base_offset
            break
        set_leader_epoch(data, leader_epoch)
        if not header.record_count and header.next_offset <= limit_offset:
            empty_batches.append(batch)
            continue
        if header.base_offset > next_offset:
            fill(header.base_offset)
        parts.append(data)
        next_offset = header.next_offset
    fill(end_offset)
    return memoryview(b"".join(parts))


def _filler(base_offset: int, last_offset: int, leader_epoch: int, max_timestamp: int) -> memoryview:
    data = bytearray(
        build_batch((), base_offset=base_offset, last_offset=last_offset, leader_epoch=leader_epoch)
    )
    set_max_timestamp_and_crc(data, max_timestamp, log_append_time=False)
    return memoryview(data)
