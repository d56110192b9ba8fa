"""The names of log files and directories. They match Kafka's, except where marked as Strandline's own.

A data directory has one directory per log, whose name shows the log's state:

| directory | meaning |
|---|---|
| `orders-3` | the log of partition 3 of the topic "orders" |
| `orders-3.<topic id>-stray` | a hidden log: its topic was deleted, but its data is kept until the topic is purged |
| `orders-3.<unique id>-diverged` | a log with committed records that its partition has lost |
| `orders-3.<unique id>-delete` | a directory that is being removed |

The broker identifies a log by the *key* (topic, partition). A new topic may reuse the name of a deleted one, so a hidden
log has a different key, in which "+" and the whole directory name take the place of the topic.

Inside a log's directory, a segment's files are named after its first offset, such as `00000000000000000100.log`.

Source: Kafka `LogFileUtils`, `LocalLog.parseTopicPartitionName`.
"""

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from uuid import UUID

LOG_SUFFIX = ".log"
INDEX_SUFFIX = ".index"
TIME_INDEX_SUFFIX = ".timeindex"
TXN_INDEX_SUFFIX = ".txnindex"
SNAPSHOT_SUFFIX = ".snapshot"
# The next four suffixes are added to a complete file name. They mark a file that awaits removal, the cleaner's unfinished
# output, its finished output that is about to replace segments, and a file that is still being written.
DELETED_SUFFIX = ".deleted"
CLEANED_SUFFIX = ".cleaned"
SWAP_SUFFIX = ".swap"
TEMPORARY_SUFFIX = ".tmp"

SEGMENT_SUFFIXES = (LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX)

LEADER_EPOCH_CHECKPOINT = "leader-epoch-checkpoint"
PARTITION_METADATA = "partition.metadata"
LOG_START_CHECKPOINT = "log-start-offset"
"""Strandline's own: a per-log complement to Kafka's shared checkpoint, so that one log start can be synced alone."""
GUARDED_RANGES = "tier-holds"
"""Strandline's own: the ranges that no replica may delete. Only tiered partitions have this file."""
TIER_LOG_START = "tier-log-start"
"""Strandline's own: the log start across both tiers. Only tiered partitions have this file."""
APPEND_TIMES = "append-times"
"""Strandline's own: when records were appended, by the broker's clock."""
COMPACTION_HISTORY = "compaction-history"
"""Strandline's own: what compaction has removed from the log. Only compacted logs have this file."""
ABORT_COUNTS = "abort-counts"
"""Strandline's own: the number of entries in each transaction index. Only logs that have had an abort have this file."""
SPARE_PREFIX = "spare-segment-"
"""Strandline's own: an empty file in the data directory that will become a segment."""

DELETE_DIR_SUFFIX = "-delete"
STRAY_DIR_SUFFIX = "-stray"
DIVERGED_DIR_SUFFIX = "-diverged"
"""Strandline's own: a log with committed records that its partition has lost. No broker opens it."""
MAX_NAME_BYTES = 255
"""The file name limit of common file systems."""
_HIDDEN_PREFIX = "+"  # not legal in a topic name
_OFFSET_DIGITS = 20
_RENAMED = re.compile(
    rf"(?P<topic>.+)-(?P<partition>[0-9]+)\.[0-9a-f]{{32}}(?:{DELETE_DIR_SUFFIX}|{STRAY_DIR_SUFFIX})"
)


def file_name(offset: int, suffix: str) -> str:
    """Return the name of a segment file or snapshot: the offset in 20 digits, and the suffix."""
    return f"{offset:020d}{suffix}"


def split_name(name: str) -> tuple[int, str]:
    """Return (offset, suffix with its dot) of a file that is named after an offset, or (-1, "") for others."""
    stem, dot, kind = name.partition(".")
    if len(stem) == _OFFSET_DIGITS and stem.isdecimal() and stem.isascii():
        return int(stem), dot + kind
    return -1, ""


def log_directory(topic: str, partition: int) -> str:
    """Return the directory name of a partition, or of a `hidden_log_key`."""
    if topic.startswith(_HIDDEN_PREFIX):
        return topic.removeprefix(_HIDDEN_PREFIX)  # a hidden key contains the whole directory name
    return f"{topic}-{partition}"


def hidden_log_key(topic: str, partition: int, topic_id: UUID) -> tuple[str, int]:
    """Return the key that replaces (topic, partition) for the log of a deleted topic, whose name may be reused."""
    return _HIDDEN_PREFIX + renamed_directory(topic, partition, topic_id.hex, STRAY_DIR_SUFFIX), partition


def is_hidden_key(key: tuple[str, int]) -> bool:
    """Return whether a key is a `hidden_log_key`."""
    topic, _ = key
    return topic.startswith(_HIDDEN_PREFIX)


def parse_hidden_directory(name: str) -> tuple[str, int] | None:
    """Return the `hidden_log_key` of a directory, or None if the directory does not hold a hidden log."""
    if not name.endswith(STRAY_DIR_SUFFIX):
        return None
    parsed = parse_renamed_directory(name)
    if parsed is None:
        return None
    _, partition = parsed
    return _HIDDEN_PREFIX + name, partition


def renamed_directory(topic: str, partition: int, unique: str, suffix: str) -> str:
    """Return the name of a hidden or deleted log directory. `unique` has 32 hexadecimal digits.

    The topic name is truncated if the result would be too long, as in Kafka's `logDeleteDirName`.
    """
    rest = f"-{partition}.{unique}{suffix}"
    return topic[: MAX_NAME_BYTES - len(rest)] + rest


def parse_renamed_directory(name: str) -> tuple[str, int] | None:
    """Return (possibly truncated topic, partition) of a `renamed_directory` name, or None for other names."""
    match = _RENAMED.fullmatch(name)
    return (match["topic"], int(match["partition"])) if match is not None else None


def parse_log_directory(name: str) -> tuple[str, int] | None:
    """Return (topic, partition) of a log directory's name, or None for other directories and files."""
    topic, dash, digits = name.rpartition("-")
    if not dash or not topic or not (digits.isascii() and digits.isdigit()):
        return None
    return topic, int(digits)
