"""Encodes and decodes the small text files in which a broker stores offsets, leader epochs and topic ids.

Most of them use the format of Kafka's `CheckpointFile`, so that Kafka's tools can read them. It has a line with the
version, which is 0, a line with the number of entries, and then one line for each entry. This file says that leader epoch
3 began at offset 0 and epoch 5 at offset 1200:

    0
    2
    3 0
    5 1200

| file | one entry |
|---|---|
| the four checkpoints of the whole volume, which are named below | `<topic> <partition> <offset>` |
| `leader-epoch-checkpoint` | `<epoch> <start offset>` |
| `tier-holds` | `<start offset> <end offset>` |
| `abort-counts` | `<base offset> <count>` |
| `log-start-offset`, `tier-log-start`, `compaction-history` | one or more numbers, on a single line |

In a checkpoint of the whole volume, the entry `@<topic id> 0 0` gives the topic id of the entries after it. Kafka and
earlier versions read it as offset 0 of a partition that does not exist.

`partition.metadata` has a format of its own: the lines `version: 0` and `topic_id: <22 characters of URL-safe base64>`.

The files are written with `Disk.write_atomic`, so a reader finds either the old content or the new content. A file ends
with a checksum (`checksums.py`), unless an earlier version wrote it or it is one of Kafka's files and has no entries.
"""

import base64
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING
from uuid import UUID

from strandline_broker.log.state.checksums import has_checksum, verified, with_checksum

if TYPE_CHECKING:
    from strandline_broker.seams.disk import Disk

# Each of these files has one offset for every partition on the volume: the offset below which the log is synced, the log
# start offset, the high watermark, and the offset below which the log is compacted.
RECOVERY_POINTS = "recovery-point-offset-checkpoint"
LOG_STARTS = "log-start-offset-checkpoint"
HIGH_WATERMARKS = "replication-offset-checkpoint"
CLEANER_OFFSETS = "cleaner-offset-checkpoint"
_TOPIC_ID_PREFIX = "@"  # not legal in a topic name

TopicPartition = tuple[str, int]
AbortsBySegment = dict[int, int]
"""The number of entries in each transaction index, by the base offset of its segment."""
GuardedRanges = tuple[tuple[int, int], ...]
"""The offset ranges [start, end) that a tiered log must keep on its disk, because the bucket's copy is unusable."""


class CorruptCheckpoint(ValueError):  # noqa: N818 # named for the condition
    """The content of a checkpoint file is malformed, or does not match its checksum."""


@dataclass(frozen=True, slots=True)
class OffsetEntries:
    """The content of a checkpoint of the whole volume."""

    offsets: Mapping[TopicPartition, int]
    topic_ids: Mapping[TopicPartition, UUID]
    """The topic ids of those entries that have one."""


def _encode(lines: Iterable[str]) -> bytes:
    """Return a checkpoint file that Kafka can read, with one entry for each of `lines`."""
    entries = list(lines)
    content = "\n".join(["0", str(len(entries)), *entries, ""]).encode()
    # The checksum consists of white space, which Kafka's parser accepts only after an entry. A file without entries needs
    # no checksum, because any damage to its two lines is a syntax error.
    return with_checksum(content) if entries else content


def _decode(data: bytes) -> list[list[str]]:
    """Return the fields of each entry of a checkpoint. Raises CorruptCheckpoint.

    A file of zero bytes counts as having no entries. One flipped bit is corrected if the file has a checksum.
    """
    try:
        lines = verified(data).decode("ascii").split("\n")
        if not data:
            return []
        if lines[0] != "0":
            raise CorruptCheckpoint(f"unknown version {lines[0]!r}")
        count = int(lines[1])
        entries = [line.split() for line in lines[2:] if line]
    except (ValueError, IndexError) as error:
        raise CorruptCheckpoint(str(error)) from error
    if len(entries) != count:
        raise CorruptCheckpoint(f"{count} entries expected, {len(entries)} found")
    return entries


def _decode_rows(data: bytes, width: int) -> list[list[int]]:
    """Return the entries of a checkpoint that has `width` numbers on each line. Raises CorruptCheckpoint."""
    entries = _decode(data)
    if any(len(fields) != width for fields in entries):
        raise CorruptCheckpoint(f"expected {width} numbers on each line")
    try:
        return [list(map(int, fields)) for fields in entries]
    except ValueError as error:
        raise CorruptCheckpoint(str(error)) from error


def _encode_pairs(pairs: tuple[tuple[int, int], ...]) -> bytes:
    """Encode a checkpoint that has two numbers on each line and always has a checksum."""
    header = b"0\n%d\n" % len(pairs)
    lines = b"".join(b"%d %d\n" % pair for pair in pairs)
    return with_checksum(header + lines)


def encode_offsets(
    offsets: Mapping[TopicPartition, int], topic_ids: Mapping[TopicPartition, UUID] | None = None
) -> bytes:
    """Encode an offset checkpoint. The entries without a topic id come first."""
    lines_by_id: dict[UUID | None, list[str]] = {None: []}
    for (topic, partition), offset in sorted(offsets.items()):
        topic_id = topic_ids.get((topic, partition)) if topic_ids else None
        lines_by_id.setdefault(topic_id, []).append(f"{topic} {partition} {offset}")
    lines = []
    for topic_id, topic_lines in lines_by_id.items():
        if topic_id is not None:
            lines.append(f"{_TOPIC_ID_PREFIX}{_encode_topic_id(topic_id)} 0 0")
        lines.extend(topic_lines)
    return _encode(lines)


def read_offset_entries(disk: Disk, path: str) -> OffsetEntries:
    """Read an offset checkpoint. A missing file counts as empty. Raises CorruptCheckpoint."""
    try:
        return _decode_offset_entries(disk.read_bytes(path))
    except FileNotFoundError:
        return OffsetEntries({}, {})
    except ValueError as error:
        raise CorruptCheckpoint(f"{path}: {error}") from error


def _decode_offset_entries(data: bytes) -> OffsetEntries:
    offsets: dict[TopicPartition, int] = {}
    topic_ids: dict[TopicPartition, UUID] = {}
    topic_id: UUID | None = None
    for topic, partition, offset in _decode(data):
        if topic.startswith(_TOPIC_ID_PREFIX):
            topic_id = _decode_topic_id(topic.removeprefix(_TOPIC_ID_PREFIX))
            continue
        key = (topic, int(partition))
        offsets[key] = int(offset)
        if topic_id is not None:
            topic_ids[key] = topic_id
    return OffsetEntries(offsets, topic_ids)


def read_offsets(disk: Disk, path: str) -> dict[TopicPartition, int]:
    """Read an offset checkpoint without its topic ids. Raises CorruptCheckpoint."""
    return dict(read_offset_entries(disk, path).offsets)


def encode_epochs(epochs: Iterable[tuple[int, int]]) -> bytes:
    """Encode (epoch, start offset) pairs as a leader epoch checkpoint."""
    return _encode(f"{epoch} {start}" for epoch, start in epochs)


def decode_epochs(data: bytes) -> list[tuple[int, int]]:
    """Decode a leader epoch checkpoint. Raises CorruptCheckpoint."""
    return [(epoch, start) for epoch, start in _decode_rows(data, 2)]


def encode_guarded_ranges(ranges: GuardedRanges) -> bytes:
    """Encode a `tier-holds` file. Kafka does not read it, so it has a checksum even without entries."""
    return _encode_pairs(ranges)


def decode_guarded_ranges(data: bytes) -> GuardedRanges:
    """Decode a `tier-holds` file. Raises CorruptCheckpoint."""
    # This file is always written with a checksum. Without one it was cut short, and must not pass for "no ranges".
    if not has_checksum(data):
        raise CorruptCheckpoint("the file is incomplete")
    return tuple((start, end) for start, end in _decode_rows(data, 2))


def encode_abort_counts(counts: AbortsBySegment) -> bytes:
    """Encode an `abort-counts` file. Kafka does not read it, so it has a checksum even without entries."""
    return _encode_pairs(tuple(counts.items()))


def decode_abort_counts(data: bytes) -> AbortsBySegment:
    """Decode an `abort-counts` file. Raises CorruptCheckpoint."""
    # This file is always written with a checksum. Without one it was cut short, and must not pass for "no aborts".
    if not has_checksum(data):
        raise CorruptCheckpoint("the file is incomplete")
    return {base_offset: count for base_offset, count in _decode_rows(data, 2)}  # noqa: C416 # the rows are lists


def encode_single_offset(offset: int) -> bytes:
    """Encode a checkpoint that holds one offset."""
    return encode_numbers([offset])


def decode_single_offset(data: bytes) -> int:
    """Decode a checkpoint that holds one offset. Raises CorruptCheckpoint."""
    return decode_numbers(data, 1)[0]


def encode_numbers(numbers: Iterable[int]) -> bytes:
    """Encode a checkpoint that holds one line of numbers."""
    return _encode([" ".join(map(str, numbers))])


def decode_numbers(data: bytes, count: int) -> list[int]:
    """Decode a checkpoint that holds one line of `count` numbers. Raises CorruptCheckpoint."""
    rows = _decode_rows(data, count)
    if len(rows) != 1:
        raise CorruptCheckpoint(f"1 entry expected, {len(rows)} found")
    return rows[0]


def encode_partition_metadata(topic_id: UUID) -> bytes:
    """Encode a `partition.metadata` file."""
    return with_checksum(f"version: 0\ntopic_id: {_encode_topic_id(topic_id)}".encode())


def decode_partition_metadata(data: bytes) -> UUID:
    """Return the topic id of a `partition.metadata` file. Raises CorruptCheckpoint."""
    try:
        lines = verified(data).decode("ascii").splitlines()
        values = dict(line.split(": ", 1) for line in lines if line)
        return _decode_topic_id(values["topic_id"].strip())
    except (ValueError, KeyError) as error:
        raise CorruptCheckpoint(f"partition.metadata: {error}") from error


def _encode_topic_id(topic_id: UUID) -> str:
    return base64.urlsafe_b64encode(topic_id.bytes).rstrip(b"=").decode()


def _decode_topic_id(text: str) -> UUID:
    # Kafka omits the padding of base64, but Python's decoder requires it.
    return UUID(bytes=base64.urlsafe_b64decode(text + "=="))
