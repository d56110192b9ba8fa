import struct

import pytest
from tests.harness.log.batch_shapes import (
    FRAMINGS,
    MALFORMED_RECORDS,
    UNUSUAL_RECORDS,
    batch_at,
    raw_batch,
    raw_record,
)
from tests.harness.log.support import NOW_MS, make_batch, many_records

from strandline_broker import limits
from strandline_broker.log.batches.validate import (
    DeepValidationRequiredError,
    validate_client_batch,
    validate_records,
)
from strandline_broker.log.config import BATCH_RECORDS_MIN, LogConfig
from strandline_protocol.batch import (
    CONTROL_FLAG,
    LOG_APPEND_TIME_FLAG,
    TRANSACTIONAL_FLAG,
    Record,
    build_batch,
    crc_ok,
    iter_records,
    read_header,
    set_crc,
)
from strandline_protocol.compression import Compression, compress
from strandline_protocol.errors import ErrorCode, KafkaError
from strandline_protocol.primitives import encode_varint


def refused(batch: bytearray, config: LogConfig | None = None, *, renew_crc: bool = False) -> ErrorCode:
    if renew_crc:
        set_crc(batch)
    with pytest.raises(KafkaError) as caught:
        validate_client_batch(memoryview(batch), config or LogConfig(), NOW_MS)
    assert caught.value.message
    return caught.value.code


def patched(offset: int, layout: str, value: int, **arguments: int) -> bytearray:
    batch = make_batch(3, **arguments)  # type: ignore[arg-type]
    struct.pack_into(layout, batch, offset, value)
    return batch


def test_a_good_batch_is_returned_as_it_is() -> None:
    batch = make_batch(3)
    before = bytes(batch)
    view, header = validate_client_batch(memoryview(batch), LogConfig(), NOW_MS)
    assert view.obj is batch
    assert bytes(batch) == before
    assert header == tuple(read_header(batch))


def test_every_flipped_bit_that_the_checksum_covers_is_corrupt() -> None:
    batch = make_batch(1)
    for position in range(21, len(batch)):
        broken = bytearray(batch)
        broken[position] ^= 0x10
        assert refused(broken) is ErrorCode.CORRUPT_MESSAGE


def test_exactly_one_whole_batch() -> None:
    batch = make_batch(2)
    assert refused(batch + make_batch(1)) is ErrorCode.INVALID_RECORD
    assert refused(batch[:-1]) is ErrorCode.INVALID_RECORD
    assert refused(bytearray(60)) is ErrorCode.INVALID_RECORD
    assert refused(bytearray()) is ErrorCode.INVALID_RECORD
    assert refused(patched(8, ">i", -1)) is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize("magic", [0, 1, 3, -1])
def test_only_format_v2(magic: int) -> None:
    assert refused(patched(16, ">b", magic)) is (
        ErrorCode.INVALID_RECORD if magic in (0, 1) else ErrorCode.CORRUPT_MESSAGE
    )


def test_base_offset_must_be_zero() -> None:
    assert refused(patched(0, ">q", 1)) is ErrorCode.INVALID_RECORD


@pytest.mark.parametrize(("count", "delta"), [(0, 2), (3, 1), (2, 2), (-1, -2), (4, 2)])
def test_record_count_and_last_offset_delta_agree(count: int, delta: int) -> None:
    batch = patched(57, ">i", count)
    struct.pack_into(">i", batch, 23, delta)
    assert refused(batch, renew_crc=True) is ErrorCode.INVALID_RECORD


@pytest.mark.parametrize(
    ("flag", "code"),
    [
        (CONTROL_FLAG, ErrorCode.INVALID_RECORD),
        (TRANSACTIONAL_FLAG, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        (5, ErrorCode.UNSUPPORTED_COMPRESSION_TYPE),
    ],
)
def test_flags_that_clients_may_not_set(flag: int, code: ErrorCode) -> None:
    assert refused(patched(21, ">h", flag), renew_crc=True) is code


def test_idempotent_batches_need_a_sequence() -> None:
    batch = make_batch(1, producer=(5, 0, 0))
    struct.pack_into(">i", batch, 53, -1)
    assert refused(batch, renew_crc=True) is ErrorCode.INVALID_RECORD


def test_sizes() -> None:
    batch = make_batch(1, size=100)
    exact = LogConfig(max_message_bytes=len(batch))
    validate_client_batch(memoryview(batch), exact, NOW_MS)
    assert refused(batch, LogConfig(max_message_bytes=len(batch) - 1)) is ErrorCode.MESSAGE_TOO_LARGE
    assert refused(batch, LogConfig(segment_bytes=len(batch) - 1)) is ErrorCode.RECORD_LIST_TOO_LARGE


def test_timestamps_within_limits() -> None:
    config = LogConfig(message_timestamp_after_max_ms=1000, message_timestamp_before_max_ms=2000)
    for timestamp in (NOW_MS - 2000, NOW_MS, NOW_MS + 1000, -1):
        validate_client_batch(memoryview(make_batch(timestamp=timestamp)), config, NOW_MS)
    assert refused(make_batch(timestamp=NOW_MS + 1001), config) is ErrorCode.INVALID_TIMESTAMP
    assert refused(make_batch(timestamp=NOW_MS - 2001), config) is ErrorCode.INVALID_TIMESTAMP
    assert refused(make_batch(timestamp=NOW_MS + 3_600_001)) is ErrorCode.INVALID_TIMESTAMP
    # The first record is fine, the last is not.
    assert refused(make_batch(3, timestamp=NOW_MS + 999), config) is ErrorCode.INVALID_TIMESTAMP


def test_log_append_time_is_patched_with_a_new_checksum_and_checks_no_client_time() -> None:
    config = LogConfig(message_timestamp_type="LogAppendTime", message_timestamp_before_max_ms=0)
    batch = make_batch(2, timestamp=5)
    view, header = validate_client_batch(memoryview(batch), config, NOW_MS)
    assert crc_ok(view)
    assert header[8] == NOW_MS
    assert [record.timestamp for record in iter_records(view)] == [NOW_MS, NOW_MS]


@pytest.mark.parametrize("source", list(Compression))
@pytest.mark.parametrize("target", ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])
def test_conversion_to_the_topics_codec(source: Compression, target: str) -> None:
    config = LogConfig(compression_type=target)
    batch = make_batch(20, size=200, compression=source, producer=(9, 1, 7))
    expected = list(iter_records(batch))
    view, header = validate_client_batch(memoryview(batch), config, NOW_MS)
    stored = read_header(view)
    assert stored.compression == (source if config.codec is None else config.codec)
    assert tuple(stored) == header
    assert crc_ok(view)
    assert list(iter_records(view)) == expected
    assert (stored.producer_id, stored.producer_epoch, stored.base_sequence) == (9, 1, 7)


def test_conversion_creates_no_batch_that_followers_cannot_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline_broker.log.batches.validate.MAX_BATCH_BYTES", 1000)
    batch = make_batch(1, size=5000, compression=Compression.GZIP)
    assert refused(batch, LogConfig(compression_type="uncompressed")) is ErrorCode.MESSAGE_TOO_LARGE


def test_conversion_judges_the_size_again_and_rejects_what_does_not_decompress() -> None:
    batch = make_batch(1, size=5000, compression=Compression.GZIP)
    config = LogConfig(compression_type="uncompressed", max_message_bytes=1000)
    assert refused(batch, config) is ErrorCode.MESSAGE_TOO_LARGE
    batch[70:] = bytes(len(batch) - 70)
    assert refused(batch, LogConfig(compression_type="lz4"), renew_crc=True) is ErrorCode.INVALID_RECORD


@pytest.mark.parametrize("compression", [Compression.NONE, Compression.LZ4])
def test_compacted_topics_want_keys(compression: Compression) -> None:
    config = LogConfig(cleanup_policy=frozenset({"compact"}))
    validate_client_batch(memoryview(make_batch(2, compression=compression)), config, NOW_MS)
    assert refused(make_batch(2, compression=compression, key=None), config) is ErrorCode.INVALID_RECORD


def test_the_records_to_blame_are_named() -> None:
    records = [Record(-1, NOW_MS, b"k" if number % 10 else None, b"v", ()) for number in range(100)]
    batch = build_batch(records)
    with pytest.raises(KafkaError) as caught:
        validate_client_batch(memoryview(batch), LogConfig(cleanup_policy=frozenset({"compact"})), NOW_MS)
    assert caught.value.code is ErrorCode.INVALID_RECORD
    assert [index for index, _ in caught.value.record_errors] == list(range(0, 100, 10))
    assert all("key" in text for _, text in caught.value.record_errors)

    late = NOW_MS + 7_200_000
    records = [Record(-1, late if number == 2 else NOW_MS, None, b"v", ()) for number in range(5)]
    with pytest.raises(KafkaError) as caught:
        validate_client_batch(memoryview(build_batch(records)), LogConfig(), NOW_MS)
    assert caught.value.code is ErrorCode.INVALID_TIMESTAMP
    ((index, text),) = caught.value.record_errors
    assert (index, str(late) in text) == (2, True)


COMPACTED = LogConfig(cleanup_policy=frozenset({"compact"}))


@pytest.mark.parametrize("config", [LogConfig(), COMPACTED])
def test_the_record_count_of_a_batch_is_limited(config: LogConfig) -> None:
    with pytest.raises(DeepValidationRequiredError):
        validate_client_batch(memoryview(many_records(BATCH_RECORDS_MIN, record=b"x")), config, NOW_MS)
    assert refused(many_records(BATCH_RECORDS_MIN + 1, record=b"x"), config) is ErrorCode.MESSAGE_TOO_LARGE
    assert config.max_message_bytes // 7 < BATCH_RECORDS_MIN, "what is not compressed always fits"


@pytest.mark.parametrize(
    "config", [COMPACTED, LogConfig(compression_type="lz4"), LogConfig(message_timestamp_before_max_ms=1000)]
)
def test_expensive_validation_is_deferred_to_a_thread(config: LogConfig) -> None:
    batch = memoryview(many_records(50_000))
    with pytest.raises(DeepValidationRequiredError) as caught:
        validate_client_batch(batch, config, NOW_MS)
    assert caught.value.config is config
    looked = validate_records(batch, config, NOW_MS)
    view, header = validate_client_batch(looked, config, NOW_MS, config)
    assert read_header(view).compression == (config.codec or Compression.ZSTD)
    assert tuple(read_header(view)) == header


LOW_LIMIT = 4 << 20


@pytest.fixture
def _low_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strandline_broker.log.config.MAX_DECOMPRESSED_BYTES", LOW_LIMIT)


@pytest.mark.parametrize("codec", [Compression.GZIP, Compression.SNAPPY, Compression.LZ4, Compression.ZSTD])
@pytest.mark.usefixtures("_low_limit")
def test_a_batch_that_decompresses_to_too_much_is_rejected(codec: Compression) -> None:
    size = LOW_LIMIT + 1
    value = encode_varint(size) + bytes(size)
    body = b"\0\0\0\0" + value + b"\0"
    batch = memoryview(many_records(1, codec, record=encode_varint(len(body)) + body))
    config = LogConfig(cleanup_policy=frozenset({"compact"}), max_message_bytes=2 << 20)
    with pytest.raises(DeepValidationRequiredError):
        validate_client_batch(batch, config, NOW_MS)
    with pytest.raises(KafkaError) as caught:
        validate_records(batch, config, NOW_MS)
    assert caught.value.code is ErrorCode.MESSAGE_TOO_LARGE


def test_record_headers_count_too() -> None:
    count = BATCH_RECORDS_MIN + 1
    body = b"\0\0\0\0\1" + encode_varint(count) + b"\0\1" * count
    batch = memoryview(many_records(1, record=encode_varint(len(body)) + body))
    with pytest.raises(KafkaError) as caught:
        validate_records(batch, COMPACTED, NOW_MS)
    assert caught.value.code is ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.parametrize("codec", Compression)
@pytest.mark.parametrize("config", [LogConfig(), LogConfig(compression_type="lz4")])
def test_every_record_is_validated(codec: Compression, config: LogConfig) -> None:
    for name, records in MALFORMED_RECORDS.items():
        batch = raw_batch(compress(codec, records), 2, NOW_MS, attributes=codec)
        assert refused(batch, config) is ErrorCode.INVALID_RECORD, name
    for name, records in UNUSUAL_RECORDS.items():
        batch = raw_batch(compress(codec, records), 2, NOW_MS, attributes=codec)
        stored, _ = validate_client_batch(memoryview(batch), config, NOW_MS)
        assert [record.offset for record in iter_records(stored)] == [0, 1], name


@pytest.mark.parametrize("name", FRAMINGS)
def test_only_framings_that_java_reads_are_accepted(name: str) -> None:
    codec, payload, is_valid = FRAMINGS[name]
    batch = raw_batch(payload, 2, NOW_MS, attributes=codec)
    if is_valid:
        validate_client_batch(memoryview(batch), LogConfig(), NOW_MS)
    else:
        assert refused(batch) is ErrorCode.INVALID_RECORD
    if is_valid or name in ("linked lz4 blocks", "two lz4 frames"):
        assert len(list(iter_records(batch))) == 2, "a stored batch stays readable"


@pytest.mark.parametrize("claimed_ms", [-1, NOW_MS - 9, NOW_MS + 10**9])
@pytest.mark.parametrize("config", [LogConfig(), LogConfig(compression_type="gzip")])
def test_the_largest_timestamp_comes_from_the_records(claimed_ms: int, config: LogConfig) -> None:
    batch = batch_at(NOW_MS - 5, NOW_MS, NOW_MS - 9, max_timestamp=claimed_ms, codec=Compression.LZ4)
    stored, header = validate_client_batch(memoryview(batch), config, NOW_MS)
    assert crc_ok(stored)
    assert header == read_header(stored)
    assert read_header(stored).max_timestamp == NOW_MS
    assert (
        refused(batch_at(NOW_MS, NOW_MS + 10**9, max_timestamp=claimed_ms), config)
        is ErrorCode.INVALID_TIMESTAMP
    )


def test_a_producers_log_append_time_flag_is_cleared() -> None:
    batch = raw_batch(raw_record(), 1, NOW_MS, attributes=LOG_APPEND_TIME_FLAG)
    assert refused(batch, LogConfig(message_timestamp_type="LogAppendTime")) is ErrorCode.INVALID_TIMESTAMP
    stored, _ = validate_client_batch(memoryview(batch), LogConfig(), NOW_MS)
    assert stored == raw_batch(raw_record(), 1, NOW_MS)


@pytest.mark.usefixtures("_low_limit")
def test_the_decompressed_size_of_a_record_can_be_limited() -> None:
    def compressed(value_bytes: int) -> bytearray:
        return many_records(1, record=raw_record(value=bytes(value_bytes)))

    config = LogConfig(max_decompressed_message_bytes=50)
    validate_client_batch(memoryview(compressed(43)), config, NOW_MS)
    validate_client_batch(memoryview(make_batch(1, size=1000)), config, NOW_MS)
    assert refused(compressed(44), config) is ErrorCode.INVALID_RECORD
    with pytest.raises(KafkaError, match=r"INVALID_RECORD.*max\.decompressed"):
        validate_records(memoryview(compressed(LOW_LIMIT)), config, NOW_MS)


@pytest.mark.usefixtures("_low_limit")
def test_a_default_topic_rejects_and_counts_a_batch_beyond_the_limit() -> None:
    batch = memoryview(many_records(1, record=raw_record(value=bytes(LOW_LIMIT))))
    before = limits.reached["unpacked_batch"]
    with pytest.raises(KafkaError, match="MESSAGE_TOO_LARGE"):
        validate_records(batch, LogConfig(), NOW_MS)
    assert limits.reached["unpacked_batch"] == before + 1
    validate_records(batch, LogConfig(max_message_bytes=2 * LOW_LIMIT), NOW_MS)


def test_a_default_topic_validates_the_records_of_a_very_large_batch() -> None:
    valid = memoryview(many_records(1, record=raw_record(value=bytes(33 << 20))))
    assert validate_records(valid, LogConfig(), NOW_MS) is valid
    payload = compress(Compression.ZSTD, b"\xff" * (33 << 20))
    malformed = memoryview(raw_batch(payload, 1, NOW_MS, attributes=Compression.ZSTD))
    with pytest.raises(KafkaError, match="INVALID_RECORD"):
        validate_records(malformed, LogConfig(), NOW_MS)


def test_many_empty_blocks_are_not_read_on_the_event_loop() -> None:
    payload = compress(Compression.GZIP, b"") * 5000 + compress(Compression.GZIP, raw_record())
    batch = memoryview(raw_batch(payload, 1, NOW_MS, attributes=Compression.GZIP))
    with pytest.raises(DeepValidationRequiredError):
        validate_client_batch(batch, COMPACTED, NOW_MS)
    assert validate_records(batch, COMPACTED, NOW_MS) is batch


def test_config_from_topic_config() -> None:
    config = LogConfig.from_topic_config(
        {
            "segment.bytes": "1000",
            "internal.segment.bytes": "77",
            "retention.ms": "-1",
            "cleanup.policy": "compact,delete",
            "compression.type": "zstd",
            "min.cleanable.dirty.ratio": "0.25",
            "message.timestamp.type": "LogAppendTime",
            "min.insync.replicas": "2",
        }
    )
    assert (config.segment_bytes, config.retention_ms, config.codec) == (77, -1, Compression.ZSTD)
    assert config.compact
    assert config.delete
    assert config.log_append_time
    assert config.min_cleanable_dirty_ratio == 0.25
    with pytest.raises(ValueError, match="compression"):
        LogConfig.from_topic_config({"compression.type": "rar"})
