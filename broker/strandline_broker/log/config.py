"""The topic settings that affect a log, parsed into typed values.

A topic's configuration is a mapping of strings. `LogConfig.from_topic_config` parses the keys that concern the log once,
so that an append reads plain attributes. A `LogConfig` is immutable. When the topic's configuration changes, the log gets
a new object, so no code ever sees half of a change.

Each field is named after its setting, with underscores for dots: `segment.bytes` is `segment_bytes`. The names and
defaults are Kafka's, except for the settings of mirrors, which only Strandline has.

Source: Kafka `LogConfig`, `TopicConfig`.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from typing import Any

from strandline_protocol.compression import MAX_DECOMPRESSED_BYTES, Compression

LONG_MAX = (1 << 63) - 1
UNLIMITED_RECORD_BYTES = (1 << 31) - 9
"""Kafka's default of `max.decompressed.message.bytes`, which is the size of the largest Java array."""
_DAY_MS = 24 * 60 * 60 * 1000

# `max.message.bytes` limits a batch after compression, and a small compressed batch can hold a huge amount of data. The
# next four constants derive two further limits from that setting.
UNPACKED_BYTES_MIN = 32 << 20
"""The uncompressed size that a batch written by a coordinator may always have."""
UNPACKED_PER_MESSAGE_BYTE = 16
"""A coordinator's batch may also have this multiple of `max.message.bytes` before compression, if that is more."""
BATCH_RECORDS_MIN = 250_000
"""The number of records that a batch may always have."""
_BYTES_PER_RECORD = 5
"""A batch may also have one record per this many bytes of `max.message.bytes`, if that is more.

The smallest record has 7 bytes, so only a compressed batch can exceed this limit.
"""

#: The codec for each value of `compression.type`. None means that batches keep the codec that their producer chose.
_CODECS: dict[str, Compression | None] = {
    "producer": None,
    "uncompressed": Compression.NONE,
    "none": Compression.NONE,
    "gzip": Compression.GZIP,
    "snappy": Compression.SNAPPY,
    "lz4": Compression.LZ4,
    "zstd": Compression.ZSTD,
}


@dataclass(frozen=True, slots=True)
class LogConfig:
    """The settings of one log. As in Kafka, -1 means unlimited for the retention settings."""

    segment_bytes: int = 1 << 30
    segment_ms: int = 7 * _DAY_MS
    segment_jitter_ms: int = 0
    segment_index_bytes: int = 10 << 20
    index_interval_bytes: int = 4096
    retention_ms: int = 7 * _DAY_MS
    retention_bytes: int = -1
    max_message_bytes: int = 1_048_588
    max_decompressed_message_bytes: int = UNLIMITED_RECORD_BYTES
    message_timestamp_type: str = "CreateTime"
    message_timestamp_before_max_ms: int = LONG_MAX
    message_timestamp_after_max_ms: int = 3_600_000
    compression_type: str = "producer"
    cleanup_policy: frozenset[str] = frozenset({"delete"})
    delete_retention_ms: int = _DAY_MS
    min_compaction_lag_ms: int = 0
    max_compaction_lag_ms: int = LONG_MAX
    min_cleanable_dirty_ratio: float = 0.5
    remote_storage_enable: bool | None = None
    """Whether segments are uploaded to the bucket. None means that the topic does not say, which counts as enabled."""
    remote_log_copy_disable: bool = False
    local_retention_ms: int = -2
    """How long uploaded records stay on the local disk. Kafka's special value -2 means as long as `retention_ms`."""
    local_retention_bytes: int = -2
    """The same limit by size. -2 means as much as `retention_bytes`."""
    mirror_source: str = ""
    """Set if the topic is a mirror, which copies a topic of another cluster. Empty for an ordinary topic."""
    mirror_promoted: bool = False
    """Whether the mirror has been turned into an ordinary topic that accepts producers."""
    # Derived values, precomputed because every append reads them.
    codec: Compression | None = field(init=False)
    """The codec that batches must have on disk, or None to keep the producer's codec."""
    log_append_time: bool = field(init=False)
    """Whether the broker's clock sets the record timestamps."""
    restricts_records: bool = field(init=False)
    """Whether validation must check each record, because a key is required or its age or size is limited."""
    max_batch_records: int = field(init=False)
    """Maximum records in a batch. It is limited because finding one record requires scanning the batch."""
    roll_ms: int = field(init=False)
    """The age at which a segment is rolled: `segment.ms`, capped by `max.compaction.lag.ms` in a compacted log."""
    is_following: bool = field(init=False)
    """Whether the topic is a mirror that is not promoted. Its source assigns the offsets, so no client may write."""

    def __post_init__(self) -> None:
        if self.message_timestamp_type not in ("CreateTime", "LogAppendTime"):
            raise ValueError(f"message.timestamp.type={self.message_timestamp_type!r}")
        if self.compression_type not in _CODECS:
            raise ValueError(f"compression.type={self.compression_type!r}")
        if not self.cleanup_policy <= {"delete", "compact"}:
            raise ValueError(f"cleanup.policy={sorted(self.cleanup_policy)!r}")
        if self.segment_bytes < 1 or self.segment_index_bytes < 4 or self.index_interval_bytes < 0:
            raise ValueError("segment.bytes, segment.index.bytes and index.interval.bytes must be positive")
        # The dataclass is frozen, so the derived fields cannot be set by a normal assignment.
        object.__setattr__(self, "codec", _CODECS[self.compression_type])
        object.__setattr__(self, "log_append_time", self.message_timestamp_type == "LogAppendTime")
        limits_age = self.message_timestamp_before_max_ms != LONG_MAX
        limits_size = self.max_decompressed_message_bytes < UNLIMITED_RECORD_BYTES
        object.__setattr__(self, "restricts_records", limits_age or limits_size or self.compact)
        max_batch_records = max(BATCH_RECORDS_MIN, self.max_message_bytes // _BYTES_PER_RECORD)
        object.__setattr__(self, "max_batch_records", max_batch_records)
        roll_ms = self.segment_ms
        if self.compact and self.max_compaction_lag_ms > 0:
            roll_ms = min(roll_ms, self.max_compaction_lag_ms)
        object.__setattr__(self, "roll_ms", roll_ms)
        object.__setattr__(self, "is_following", bool(self.mirror_source) and not self.mirror_promoted)

    @property
    def max_decompressed_bytes(self) -> int:
        """Maximum decompressed size of a batch. A larger one is rejected, because it cannot be validated."""
        return max(self.max_message_bytes, MAX_DECOMPRESSED_BYTES)

    @property
    def max_coordinator_batch_bytes(self) -> int:
        """The largest uncompressed size of a batch that a coordinator writes to its internal topic.

        This is lower than `max_decompressed_bytes`, because the event loop compresses such a batch and serves no client
        meanwhile.
        """
        wanted = max(UNPACKED_BYTES_MIN, self.max_message_bytes * UNPACKED_PER_MESSAGE_BYTE)
        return max(self.max_message_bytes, min(wanted, MAX_DECOMPRESSED_BYTES))

    @property
    def compact(self) -> bool:
        """Whether the log is compacted, so that every record needs a key."""
        return "compact" in self.cleanup_policy

    @property
    def delete(self) -> bool:
        """Whether retention by time and size applies."""
        return "delete" in self.cleanup_policy

    @property
    def only_compact(self) -> bool:
        """Whether only compaction removes records, so that neither retention nor DeleteRecords applies."""
        return self.compact and not self.delete

    @property
    def tierable(self) -> bool:
        """Whether the topic's settings allow uploads. Uploads also need a bucket, and a topic that is not internal."""
        return self.remote_storage_enable is not False

    @property
    def local_retention(self) -> tuple[int, int]:
        """The local retention as (milliseconds, bytes). A setting of -2 selects the total retention (KIP-405)."""
        local_ms, local_bytes = self.local_retention_ms, self.local_retention_bytes
        if local_ms == -2:
            local_ms = self.retention_ms
        if local_bytes == -2:
            local_bytes = self.retention_bytes
        return local_ms, local_bytes

    @property
    def has_local_retention(self) -> bool:
        """Whether `local.retention.ms` or `local.retention.bytes` is set."""
        return self.local_retention_ms != -2 or self.local_retention_bytes != -2

    @classmethod
    def from_topic_config(cls, values: Mapping[str, str]) -> LogConfig:
        """Build the settings from a topic's effective configuration, ignoring keys that do not concern the log.

        Raises ValueError for values that the topic configuration's validators would have rejected.
        """
        parsed: dict[str, Any] = {}
        for key, text in values.items():
            name = key.replace(".", "_")
            if name in _PARSER_BY_FIELD:
                parsed[name] = _PARSER_BY_FIELD[name](text)
        if "internal.segment.bytes" in values:
            # Tests use this setting to get segments below the minimum of `segment.bytes`.
            parsed["segment_bytes"] = int(values["internal.segment.bytes"])
        return cls(**parsed)


def _is_true(text: str) -> bool:
    return text.lower() == "true"


def _parse_set(text: str) -> frozenset[str]:
    return frozenset(part.strip() for part in text.split(",") if part.strip())


_PARSER_BY_TYPE: dict[object, Callable[[str], Any]] = {
    int: int,
    float: float,
    str: str,
    bool: _is_true,
    bool | None: _is_true,
    frozenset[str]: _parse_set,
}
# The field's type selects the parser, so supporting another setting only requires adding a field.
_PARSER_BY_FIELD = {
    setting.name: _PARSER_BY_TYPE[setting.type] for setting in fields(LogConfig) if setting.init
}
