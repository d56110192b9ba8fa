"""Validates a batch from a producer before the leader appends it, and recompresses it if the topic requires that.

The leader reads every record, because one malformed record stops a partition's consumers. It also computes the batch's
largest timestamp, which retention and lookups use and which some clients omit. This module does no I/O.

Reading a small batch *inline*, on the event loop, is cheaper than using a thread. But a large batch would delay all
other clients, and a few compressed bytes may expand to a large batch. Validation therefore has up to three steps:

1. `validate_client_batch` checks the header. If the records are within the inline limits, it checks them too and is done.
2. Otherwise it raises `DeepValidationRequiredError`, and the caller runs `validate_records` in a thread.
3. The caller passes the result to `validate_client_batch` again, with `checked` set so that the records are not read twice.

A batch beyond `LogConfig.max_decompressed_bytes` is rejected, so no produced batch is stored unread.

Source: Kafka `LogValidator`, `UnifiedLog.analyzeAndValidateRecords`, `ProduceRequest.validateRecords`.
"""

import struct
from typing import TYPE_CHECKING, Final

from crc32c import crc32c

from strandline_broker.limits import LimitReached
from strandline_broker.log.batches.inspection import (
    INLINE_RECORDS,
    MAX_INLINE_BYTES,
    MAX_INLINE_RECORDS,
    Pause,
    pause,
)
from strandline_broker.log.config import LONG_MAX, LogConfig
from strandline_broker.log.integrity.damage import MAX_BATCH_BYTES
from strandline_broker.seams.threads import sharing_gil
from strandline_protocol.append_mirrored import MIRRORED_PRODUCER_BIT
from strandline_protocol.batch import (
    ATTRIBUTES_OFFSET,
    COMPRESSION_MASK,
    CONTROL_FLAG,
    HEADER_SIZE,
    LENGTH_OFFSET,
    LOG_APPEND_TIME_FLAG,
    LOG_OVERHEAD,
    MAGIC,
    NO_TIMESTAMP,
    TRANSACTIONAL_FLAG,
    BatchHeader,
    HeaderFields,
    crc_ok,
    read_header,
    read_header_fields,
    set_crc,
    set_max_timestamp_and_crc,
)
from strandline_protocol.compression import Compression, compress, decompress
from strandline_protocol.errors import DecodeError, ErrorCode, KafkaError, TooLargeError
from strandline_protocol.scanner import Scanner

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strandline_broker.log.producers import Verification
    from strandline_protocol.primitives import Buffer

_RESTRICTED_FLAGS: Final = TRANSACTIONAL_FLAG | CONTROL_FLAG
_LAST_CODEC: Final = int(Compression.ZSTD)
_GZIP: Final = int(Compression.GZIP)
_ATTRIBUTES: Final = struct.Struct(">h")
_LENGTH: Final = struct.Struct(">i")
_MAX_RECORD_ERRORS: Final = 10_000
"""Maximum invalid records that a response lists. This covers every record in a batch of typical size."""
_MAX_UNREAD_ERRORS: Final = 8
"""An error that is found in the header lists the batch's records only if there are at most this many."""

_MAX_INLINE_CONVERSION_BYTES: Final = 128 << 10
"""The most decompressed bytes that the event loop converts to another codec. Compressing is slow, so the limit is low."""
_MAX_INLINE_GZIP_BYTES: Final = 256 << 10
"""The most bytes that the event loop decompresses from gzip, which takes several times as long as the other work."""
_MAX_SIZE_FIELD_BYTES: Final = 5
"""The longest encoding of the varint that precedes each record with its size."""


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
) -> tuple[memoryview, HeaderFields]:
    """Validate a client's batch. Return the batch to store and its header fields in wire order.

    The result is the same buffer, unless the topic requires a different codec. The largest timestamp is corrected in place,
    or set to `now_ms` with `message.timestamp.type=LogAppendTime`. `checked` is the configuration against which the
    records have already been validated, if any. A transactional batch requires a `verification` and may omit the sequence.

    Raises DeepValidationRequiredError if the records must be inspected in a thread. Raises KafkaError with INVALID_RECORD,
    CORRUPT_MESSAGE, MESSAGE_TOO_LARGE, RECORD_LIST_TOO_LARGE, INVALID_TIMESTAMP, UNSUPPORTED_COMPRESSION_TYPE or a code of
    `_check_flags`. The error lists any individual invalid records, so the client can fail those and resend the others.
    """
    size = len(batch)
    if size < HEADER_SIZE:
        raise invalid_record(f"{size} bytes are too short for a record batch")
    header = read_header_fields(batch)
    base_offset, length, _, magic, crc, attributes, last_delta, _, _, producer_id, _, sequence, count = header
    if magic != MAGIC or length + LOG_OVERHEAD != size:
        raise _framing_error(batch, length, magic)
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
    if attributes & COMPRESSION_MASK > _LAST_CODEC:
        raise KafkaError(
            ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"compression type {attributes & COMPRESSION_MASK}"
        )
    # If the topic's configuration has changed since a thread validated the records, they are validated again.
    if checked is not config:
        if count > INLINE_RECORDS:
            raise DeepValidationRequiredError(config)
        try:
            corrected = _check_and_correct(batch, header, config, now_ms, None)
        except TooLargeError as error:
            raise DeepValidationRequiredError(config) from error
        if corrected is not None:
            batch, header = corrected, read_header_fields(corrected)
    if config.log_append_time:
        set_max_timestamp_and_crc(batch, now_ms)
        header = read_header_fields(batch)
    if len(batch) > config.segment_bytes:
        raise _too_large(ErrorCode.RECORD_LIST_TOO_LARGE, len(batch), "segment.bytes", config.segment_bytes)
    return batch, header


def _framing_error(data: memoryview, length: int, magic: int) -> KafkaError:
    """Return Kafka's error for data that is not exactly one batch of format v2."""
    size = length + LOG_OVERHEAD
    if magic != MAGIC:
        code = ErrorCode.INVALID_RECORD if 0 <= magic < MAGIC else ErrorCode.CORRUPT_MESSAGE
        return KafkaError(code, f"magic {magic}: only record batch format v2 is supported")
    if HEADER_SIZE <= size < len(data) and crc_ok(data[:size]):
        return invalid_record("exactly one record batch per partition is allowed")
    code = ErrorCode.INVALID_RECORD if size > len(data) else ErrorCode.CORRUPT_MESSAGE
    return KafkaError(code, f"the batch header claims {size} bytes, but {len(data)} were sent")


def _check_producer(producer_id: int, sequence: int, attributes: int) -> None:
    """Check a batch that has a reserved producer id or no sequence. Only a transactional batch may omit its sequence."""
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
    codec = header.attributes & COMPRESSION_MASK
    if codec > _LAST_CODEC:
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
    """Raise KafkaError unless a batch with the control or transactional flag is a valid transactional batch."""
    if attributes & CONTROL_FLAG:
        raise invalid_record("clients may not write control records")
    if verification is None:
        raise KafkaError(
            ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            "a transactional batch needs a transactional id in the request",
        )
    if producer_id < 0:
        raise invalid_record("a transactional batch needs a producer id")


def validate_records(batch: memoryview, config: LogConfig, now_ms: int) -> memoryview:
    """Validate the records of a batch with a valid header, and return the batch to store. Call it in a thread.

    Raises KafkaError like `validate_client_batch`.
    """
    header = read_header(batch)
    try:
        return _check_and_correct(batch, header, config, now_ms, pause) or batch
    except TooLargeError as error:
        # If records of the maximum size would fit into the batch's limit, one record must exceed that size.
        max_record_bytes = config.max_decompressed_message_bytes + _MAX_SIZE_FIELD_BYTES
        valid_records_fit = header.record_count * max_record_bytes < config.max_decompressed_bytes
        if header.compression and valid_records_fit:
            raise _record_too_large(config) from error
        text = f"{error}: lower the producer's batch size"
        raise LimitReached("unpacked_batch", ErrorCode.MESSAGE_TOO_LARGE, text) from error


def _check_and_correct(
    batch: memoryview, header: HeaderFields, config: LogConfig, now_ms: int, pause: Pause
) -> memoryview | None:
    """Validate the records. Return the corrected or converted batch, or None if it is unchanged.

    `pause` shows where the call runs. On the event loop it is None, the low inline limits apply, and TooLargeError means
    that a thread must do the work. In a thread it is a function that lets other threads run, the topic's limits apply,
    and TooLargeError means that the batch must be rejected. Raises KafkaError for invalid records.
    """
    _, _, _, _, _, attributes, last_delta, base_timestamp, max_timestamp, _, _, _, count = header
    codec = attributes & COMPRESSION_MASK
    target_codec = config.codec
    if target_codec is not None and target_codec == codec:
        target_codec = None
    if attributes & LOG_APPEND_TIME_FLAG:
        _check_claimed_append_time(max_timestamp, count, config, now_ms)
    max_headers = INLINE_RECORDS
    if pause is not None:
        max_headers = config.max_batch_records if config.restricts_records else LONG_MAX
    records: Buffer = batch
    start = HEADER_SIZE
    try:
        if codec or target_codec is not None:
            max_bytes = config.max_decompressed_bytes if pause else _max_inline_bytes(codec, target_codec)
            records, start = decompress(codec, batch[HEADER_SIZE:], max_bytes, strict=True), 0
        scanner = Scanner(records, start, len(records), count, base_timestamp)
        scanner.validate(last_delta, max_headers, pause)
    except TooLargeError:
        raise
    except DecodeError as error:
        raise invalid_record(f"the producer's library wrote malformed records: {error}") from error
    if codec and scanner.max_record_bytes > config.max_decompressed_message_bytes:
        raise _record_too_large(config)
    newest_timestamp = scanner.max_timestamp
    # Unless the topic restricts its records, only a timestamp too far in the future can be invalid.
    may_be_invalid = (
        config.restricts_records or newest_timestamp - now_ms > config.message_timestamp_after_max_ms
    )
    if may_be_invalid and _has_invalid_record(scanner, config, now_ms):
        # The first scan kept only totals. A second scan finds the individual records for the error.
        raise _record_errors(
            Scanner(records, start, len(records), count, base_timestamp), config, now_ms, pause
        )
    corrected = None if target_codec is None else _convert(batch, records, target_codec, config)
    if newest_timestamp != max_timestamp or attributes & LOG_APPEND_TIME_FLAG:
        corrected = corrected or batch
        set_max_timestamp_and_crc(corrected, newest_timestamp, log_append_time=False)
    return corrected


def _max_inline_bytes(codec: int, target_codec: Compression | None) -> int:
    if target_codec is not None:
        return _MAX_INLINE_CONVERSION_BYTES
    return _MAX_INLINE_GZIP_BYTES if codec == _GZIP else MAX_INLINE_BYTES


def _record_too_large(config: LogConfig) -> KafkaError:
    return invalid_record(
        f"a decompressed record exceeds max.decompressed.message.bytes, which is {config.max_decompressed_message_bytes}"
    )


def _check_claimed_append_time(timestamp: int, count: int, config: LogConfig, now_ms: int) -> None:
    """Check a batch whose producer set the LogAppendTime flag. Kafka clears the flag if the time is a valid CreateTime."""
    problem = _timestamp_problem(timestamp, config, now_ms)
    if config.log_append_time or timestamp == NO_TIMESTAMP:
        problem = "a producer may not set the timestamp type to LogAppendTime"
    if problem:
        # The header's count is not validated yet, so it must not produce a large response.
        listed_count = count if count <= _MAX_UNREAD_ERRORS else 0
        record_errors = tuple((index, problem) for index in range(listed_count))
        raise KafkaError(ErrorCode.INVALID_TIMESTAMP, problem, record_errors)


def _timestamp_problem(timestamp: int, config: LogConfig, now_ms: int) -> str | None:
    earliest = now_ms - config.message_timestamp_before_max_ms
    latest = now_ms + config.message_timestamp_after_max_ms
    if config.log_append_time or timestamp == NO_TIMESTAMP or earliest <= timestamp <= latest:
        return None
    return f"timestamp {timestamp} lies outside [{earliest}, {latest}]"


def _has_invalid_record(scanned: Scanner, config: LogConfig, now_ms: int) -> bool:
    if scanned.keyless_count and config.compact:
        return True
    oldest = min(scanned.min_timestamp, scanned.max_timestamp)  # -1 if no record has a timestamp
    return bool(
        _timestamp_problem(oldest, config, now_ms)
        or _timestamp_problem(scanned.max_timestamp, config, now_ms)
    )


def _record_errors(scanner: Scanner, config: LogConfig, now_ms: int, pause: Pause) -> KafkaError:
    """Return the error that lists the records without a key or with an invalid timestamp. There must be at least one."""
    if pause is None and scanner.remaining > MAX_INLINE_RECORDS:
        raise TooLargeError(
            "this loop is much slower than the scanner, so it needs the thread for fewer records"
        )
    problems: list[tuple[int, str]] = []
    code = ErrorCode.INVALID_RECORD
    indexes: Iterable[int] = range(scanner.remaining)
    if pause is not None:
        indexes = sharing_gil(indexes)
    for index in indexes:
        scanner.advance()
        if scanner.key_size < 0 and config.compact:
            problems.append((index, "a compacted topic does not accept records without a key"))
        else:
            problem = _timestamp_problem(scanner.timestamp, config, now_ms)
            if problem is not None:
                problems.append((index, problem))
                code = ErrorCode.INVALID_TIMESTAMP
        if len(problems) >= _MAX_RECORD_ERRORS:
            break
    index, text = problems[0]
    return KafkaError(
        code, f"{len(problems)} of the batch's records are not valid; record {index}: {text}", tuple(problems)
    )


def _convert(batch: memoryview, records: Buffer, codec: Compression, config: LogConfig) -> memoryview:
    """Return the batch with its decompressed `records` compressed by `codec`."""
    (attributes,) = _ATTRIBUTES.unpack_from(batch, ATTRIBUTES_OFFSET)
    payload = compress(codec, bytes(records))
    size = HEADER_SIZE + len(payload)
    if size > config.max_message_bytes:
        raise KafkaError(
            ErrorCode.MESSAGE_TOO_LARGE,
            f"{size} bytes as {codec.name.lower()}; max.message.bytes is {config.max_message_bytes}",
        )
    if size > MAX_BATCH_BYTES:
        text = f"{size} bytes as {codec.name.lower()}; brokers replicate batches of up to {MAX_BATCH_BYTES} bytes"
        raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, text)
    converted = bytearray(size)
    converted[:HEADER_SIZE] = batch[:HEADER_SIZE]
    converted[HEADER_SIZE:] = payload
    _LENGTH.pack_into(converted, LENGTH_OFFSET, len(converted) - LOG_OVERHEAD)
    _ATTRIBUTES.pack_into(converted, ATTRIBUTES_OFFSET, attributes & ~COMPRESSION_MASK | codec)
    set_crc(converted)
    return memoryview(converted)
