"""The leader's validation and conversion of client batches. This module does no I/O.

Records are opaque unless the topic requires a different codec, is compacted (every record needs a key) or has a finite
`message.timestamp.before.max.ms`. Inspecting records takes a microsecond or two each, and a small batch may decompress to a
large size. `validate_client_batch` therefore inspects only small batches and raises `DeepValidationRequiredError` for the
others. The caller then runs `validate_records` in a thread and retries.

Unlike Kafka, the broker checks the timestamps of an opaque batch by the maximum that the client put in the header, not
record by record.

Source: Kafka `LogValidator`, `UnifiedLog.analyzeAndValidateRecords`, `ProduceRequest.validateRecords`.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

from crc32c import crc32c

from strandline_broker.errors import DecodeError, ErrorCode, KafkaError, TooLargeError
from strandline_broker.limits import LimitReached
from strandline_broker.log.inspection import MAX_INLINE_BYTES, MAX_INLINE_RECORDS, releasing_gil
from strandline_broker.wire.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_broker.wire.batch import (
    ATTRIBUTES_OFFSET,
    COMPRESSION_MASK,
    CONTROL_FLAG,
    HEADER,
    HEADER_SIZE,
    LENGTH_OFFSET,
    LOG_APPEND_TIME_FLAG,
    LOG_OVERHEAD,
    MAGIC,
    NO_TIMESTAMP,
    TRANSACTIONAL_FLAG,
    iter_record_summaries,
    read_header,
    set_crc,
    set_max_timestamp_and_crc,
)
from strandline_broker.wire.compression import Compression, compress, decompress

if TYPE_CHECKING:
    from strandline_broker.log.config import LogConfig
    from strandline_broker.log.producers import Verification
    from strandline_broker.wire.batch import BatchHeader

_unpack_header = HEADER.unpack_from
_RESTRICTED_FLAGS = LOG_APPEND_TIME_FLAG | TRANSACTIONAL_FLAG | CONTROL_FLAG
_LAST_CODEC = int(Compression.ZSTD)
_ATTRIBUTES = struct.Struct(">h")
_LENGTH = struct.Struct(">i")
_MAX_RECORD_ERRORS = 10_000
"""Maximum invalid records that a response lists. This covers every record in a batch of typical size."""

_MAX_INLINE_CONVERSION_BYTES = 128 << 10

Header = tuple[int, int, int, int, int, int, int, int, int, int, int, int, int]


def invalid_record(message: str) -> KafkaError:
    """Return the error for a malformed batch."""
    return KafkaError(ErrorCode.INVALID_RECORD, message)


class DeepValidationRequiredError(Exception):
    """The batch header is valid, but inspecting the records would block the event loop for too long.

    Run `validate_records` with `config` in a thread, then retry with its result and `checked=config`.
    """

    def __init__(self, config: LogConfig) -> None:
        super().__init__("the records of this batch must be validated in a thread")
        self.config = config


def validate_client_batch(
    batch: memoryview,
    config: LogConfig,
    now_ms: int,
    checked: LogConfig | None = None,
    verification: Verification | None = None,
) -> tuple[memoryview, Header]:
    """Validate a client's batch. Return the batch to store and its header fields in wire order.

    The result is the same buffer, unless the topic requires a different codec. With `message.timestamp.type=LogAppendTime`,
    the timestamp is set to `now_ms` and the checksum is recomputed. `checked` is the configuration against which the
    records have already been validated, if any. A transactional batch requires a `verification` and may omit the sequence.

    Raises DeepValidationRequiredError if the records must be inspected in a thread. Raises KafkaError with INVALID_RECORD,
    CORRUPT_MESSAGE, MESSAGE_TOO_LARGE, RECORD_LIST_TOO_LARGE, INVALID_TIMESTAMP, UNSUPPORTED_COMPRESSION_TYPE or a code of
    `_check_flags`. The error lists any individual invalid records, so the client can fail those and resend the others.
    """
    size = len(batch)
    if size < HEADER_SIZE:
        raise invalid_record(f"{size} bytes are too short for a record batch")
    header = _unpack_header(batch)
    (
        base_offset, length, _, magic, crc, attributes, last_delta, _, max_timestamp, producer_id, _, sequence, count
    ) = header  # fmt: skip
    if magic != MAGIC:
        raise invalid_record(f"magic {magic}: only record batch format v2 is supported")
    if length + LOG_OVERHEAD != size:
        if HEADER_SIZE <= length + LOG_OVERHEAD < size:
            raise invalid_record("exactly one record batch per partition is allowed")
        raise invalid_record(f"the batch header claims {length + LOG_OVERHEAD} bytes, but {size} were sent")
    if base_offset != 0:
        raise invalid_record(f"the base offset of a produced batch must be 0, not {base_offset}")
    if size > config.max_message_bytes:
        raise _too_large(ErrorCode.MESSAGE_TOO_LARGE, size, "max.message.bytes", config.max_message_bytes)
    if crc != crc32c(batch[ATTRIBUTES_OFFSET:]):
        raise KafkaError(ErrorCode.CORRUPT_MESSAGE, "wrong checksum")
    if count <= 0 or count != last_delta + 1:
        raise invalid_record(f"{count} records, but the last offset delta is {last_delta}")
    if count > config.max_batch_records:
        _reject_record_count(count, config)
    if attributes & _RESTRICTED_FLAGS:
        _check_flags(attributes, producer_id, verification)
    if producer_id >= 0 and (sequence < 0 or producer_id >= MIRRORED_PRODUCER_BIT):
        _check_producer(producer_id, sequence, attributes)
    codec = config.codec
    batch_codec = attributes & COMPRESSION_MASK
    if batch_codec > _LAST_CODEC:
        raise KafkaError(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"compression type {batch_codec}")
    append_time = config.log_append_time
    in_future = not append_time and max_timestamp - now_ms > config.message_timestamp_after_max_ms
    if (
        in_future or config.validates_records or (codec is not None and codec != batch_codec)
    ) and checked is not config:
        batch = _validate_records_inline(batch, config, now_ms, count)
        header = _unpack_header(batch)
    if append_time:
        set_max_timestamp_and_crc(batch, now_ms)
        header = _unpack_header(batch)
    if len(batch) > config.segment_bytes:
        raise _too_large(ErrorCode.RECORD_LIST_TOO_LARGE, len(batch), "segment.bytes", config.segment_bytes)
    return batch, header


def _check_producer(producer_id: int, sequence: int, attributes: int) -> None:
    if producer_id >= MIRRORED_PRODUCER_BIT:
        raise invalid_record(
            f"producer id {producer_id} is reserved for mirrors; get one with InitProducerId"
        )
    if not attributes & TRANSACTIONAL_FLAG:
        raise invalid_record(f"invalid sequence {sequence} from producer {producer_id}")


def check_batch_limits(header: BatchHeader, config: LogConfig) -> None:
    """Apply the limits on size, records and codec to a batch that is stored unchanged. Raises KafkaError."""
    size = header.size
    if size > config.max_message_bytes:
        raise _too_large(ErrorCode.MESSAGE_TOO_LARGE, size, "max.message.bytes", config.max_message_bytes)
    if size > config.segment_bytes:
        raise _too_large(ErrorCode.RECORD_LIST_TOO_LARGE, size, "segment.bytes", config.segment_bytes)
    if header.record_count > config.max_batch_records:
        _reject_record_count(header.record_count, config)
    if (codec := header.attributes & COMPRESSION_MASK) > _LAST_CODEC:
        raise KafkaError(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"compression type {codec}")


def _too_large(code: ErrorCode, size: int, setting: str, limit: int) -> KafkaError:
    return KafkaError(code, f"the batch has {size} bytes, but {setting} is {limit}")


def _reject_record_count(count: int, config: LogConfig) -> None:
    raise LimitReached(
        "batch_records",
        ErrorCode.MESSAGE_TOO_LARGE,
        f"a batch of {count} records; with max.message.bytes={config.max_message_bytes} it may have "
        f"{config.max_batch_records}: lower the producer's batch size",
    )


def _check_flags(attributes: int, producer_id: int, verification: Verification | None) -> None:
    if attributes & CONTROL_FLAG:
        raise invalid_record("clients may not write control records")
    if attributes & LOG_APPEND_TIME_FLAG:
        raise KafkaError(
            ErrorCode.INVALID_TIMESTAMP, "a producer may not set the timestamp type to LogAppendTime"
        )
    if verification is None:
        raise KafkaError(
            ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            "a transactional batch needs a transactional id in the request",
        )
    if producer_id < 0:
        raise invalid_record("a transactional batch needs a producer id")


def _timestamp_limits(config: LogConfig, now_ms: int) -> tuple[int, int]:
    return now_ms - config.message_timestamp_before_max_ms, now_ms + config.message_timestamp_after_max_ms


def _out_of_range(timestamp: int, earliest: int, latest: int) -> str:
    return f"timestamp {timestamp} lies outside [{earliest}, {latest}]"


def validate_records(batch: memoryview, config: LogConfig, now_ms: int) -> memoryview:
    """Validate the records of a batch with a valid header, and return it in the topic's codec. Call it in a thread.

    Raises KafkaError like `validate_client_batch`.
    """
    try:
        return _check_and_convert(
            batch, config, now_ms, config.max_decompressed_bytes, config.max_batch_records, release_gil=True
        )
    except TooLargeError as error:
        raise LimitReached(
            "unpacked_batch",
            ErrorCode.MESSAGE_TOO_LARGE,
            f"{error}; max.message.bytes is {config.max_message_bytes}: lower the producer's batch size",
        ) from error


def _validate_records_inline(batch: memoryview, config: LogConfig, now_ms: int, count: int) -> memoryview:
    if count > MAX_INLINE_RECORDS:
        raise DeepValidationRequiredError(config)
    converts = config.codec is not None and config.codec != batch[ATTRIBUTES_OFFSET + 1] & COMPRESSION_MASK
    limit = _MAX_INLINE_CONVERSION_BYTES if converts else MAX_INLINE_BYTES
    try:
        return _check_and_convert(batch, config, now_ms, limit, MAX_INLINE_RECORDS, release_gil=False)
    except TooLargeError as error:
        raise DeepValidationRequiredError(config) from error


def _check_and_convert(
    batch: memoryview, config: LogConfig, now_ms: int, max_bytes: int, max_headers: int, *, release_gil: bool
) -> memoryview:
    """Check and convert a batch. Raises TooLargeError beyond the given limits, KafkaError."""
    codec = config.codec
    max_timestamp = read_header(batch).max_timestamp
    latest = now_ms + config.message_timestamp_after_max_ms
    in_future = not config.log_append_time and max_timestamp > latest
    try:
        if in_future or config.validates_records:
            _check_records(batch, config, now_ms, max_bytes, max_headers, release_gil=release_gil)
        if in_future:  # only the header's timestamp is out of range
            text = _out_of_range(max_timestamp, *_timestamp_limits(config, now_ms))
            raise KafkaError(ErrorCode.INVALID_TIMESTAMP, text)
        if codec is not None and codec != batch[ATTRIBUTES_OFFSET + 1] & COMPRESSION_MASK:
            return _convert(batch, codec, config, max_bytes)
    except TooLargeError:
        raise
    except DecodeError as error:
        raise invalid_record(f"malformed records: {error}") from error
    return batch


def _check_records(
    batch: memoryview, config: LogConfig, now_ms: int, max_bytes: int, max_headers: int, *, release_gil: bool
) -> None:
    """Check every record: its key for a compacted topic, its timestamp against both limits."""
    check_time = not config.log_append_time
    earliest, latest = _timestamp_limits(config, now_ms)
    compact = config.compact
    found: list[tuple[int, str]] = []
    code = ErrorCode.INVALID_RECORD
    heads = iter_record_summaries(batch, max_bytes, max_headers=max_headers)
    for index, (_, timestamp, has_key) in enumerate(releasing_gil(heads) if release_gil else heads):
        if compact and not has_key:
            found.append((index, "a compacted topic does not accept records without a key"))
        elif check_time and timestamp != NO_TIMESTAMP and not earliest <= timestamp <= latest:
            found.append((index, _out_of_range(timestamp, earliest, latest)))
            code = ErrorCode.INVALID_TIMESTAMP
        if len(found) >= _MAX_RECORD_ERRORS:
            break
    if found:
        index, text = found[0]
        raise KafkaError(
            code, f"{len(found)} of the batch's records are not valid; record {index}: {text}", tuple(found)
        )


def _convert(batch: memoryview, codec: Compression, config: LogConfig, max_bytes: int) -> memoryview:
    """Return the batch recompressed with `codec`. The records themselves are unchanged."""
    (attributes,) = _ATTRIBUTES.unpack_from(batch, ATTRIBUTES_OFFSET)
    records = decompress(attributes & COMPRESSION_MASK, batch[HEADER_SIZE:], max_bytes)
    payload = compress(codec, bytes(records))
    size = HEADER_SIZE + len(payload)
    if size > config.max_message_bytes:
        raise KafkaError(
            ErrorCode.MESSAGE_TOO_LARGE,
            f"{size} bytes as {codec.name.lower()}; max.message.bytes is {config.max_message_bytes}",
        )
    converted = bytearray(size)
    converted[:HEADER_SIZE] = batch[:HEADER_SIZE]
    converted[HEADER_SIZE:] = payload
    _LENGTH.pack_into(converted, LENGTH_OFFSET, len(converted) - LOG_OVERHEAD)
    _ATTRIBUTES.pack_into(converted, ATTRIBUTES_OFFSET, attributes & ~COMPRESSION_MASK | codec)
    set_crc(converted)
    return memoryview(converted)
