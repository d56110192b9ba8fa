"""Kafka's small text files: offsets per partition, leader epochs, and the topic id of a partition.

Formats (Kafka `CheckpointFile`): a version (0), the number of entries, then one entry per line:

- `recovery-point-offset-checkpoint`, `log-start-offset-checkpoint`, `replication-offset-checkpoint`,
  `cleaner-offset-checkpoint`: `<topic> <partition> <offset>`
- `leader-epoch-checkpoint`: `<epoch> <start offset>`
- `partition.metadata`: `version: 0` and `topic_id: <22 characters of URL-safe base64>`

The files are written with `Disk.write_atomic`, so a reader finds either the old content or the new content. Each file
ends with a checksum (`checksums.py`), unless an earlier version wrote it.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING
from uuid import UUID

from strandline_broker.log.checksums import verified, with_checksum

if TYPE_CHECKING:
    from strandline_broker.seams.disk import Disk

RECOVERY_POINTS = "recovery-point-offset-checkpoint"
LOG_STARTS = "log-start-offset-checkpoint"
HIGH_WATERMARKS = "replication-offset-checkpoint"
CLEANER_OFFSETS = "cleaner-offset-checkpoint"

TopicPartition = tuple[str, int]


class CorruptCheckpoint(ValueError):  # noqa: N818 # named for the condition
    """A checkpoint file cannot be read."""


def _encode(lines: Iterable[str]) -> bytes:
    entries = list(lines)
    content = "\n".join(["0", str(len(entries)), *entries, ""]).encode()
    # Kafka allows white space only after an entry. Any damage to a file without entries is a syntax error.
    return with_checksum(content) if entries else content


def _decode(data: bytes, path: str) -> list[list[str]]:
    try:
        lines = verified(data).decode("ascii").split("\n")
        if not data:
            return []
        if lines[0] != "0":
            raise CorruptCheckpoint(f"{path}: unknown version {lines[0]!r}")
        count = int(lines[1])
        entries = [line.split() for line in lines[2:] if line]
    except (ValueError, IndexError) as error:
        raise CorruptCheckpoint(f"{path}: {error}") from error
    if len(entries) != count:
        raise CorruptCheckpoint(f"{path}: {count} entries expected, {len(entries)} found")
    return entries


def encode_offsets(offsets: Mapping[TopicPartition, int]) -> bytes:
    """Encode an offset checkpoint."""
    return _encode(f"{topic} {partition} {offset}" for (topic, partition), offset in sorted(offsets.items()))


def read_offsets(disk: Disk, path: str) -> dict[TopicPartition, int]:
    """Read an offset checkpoint. A missing file counts as empty. Raises CorruptCheckpoint."""
    try:
        entries = _decode(disk.read_bytes(path), path)
        return {(topic, int(partition)): int(offset) for topic, partition, offset in entries}
    except FileNotFoundError:
        return {}
    except CorruptCheckpoint:
        raise
    except ValueError as error:
        raise CorruptCheckpoint(f"{path}: {error}") from error


def encode_epochs(epochs: Iterable[tuple[int, int]]) -> bytes:
    """Encode (epoch, start offset) pairs as a leader epoch checkpoint."""
    return _encode(f"{epoch} {start}" for epoch, start in epochs)


def read_epochs(disk: Disk, path: str) -> list[tuple[int, int]]:
    """Read a leader epoch checkpoint. Raises FileNotFoundError, CorruptCheckpoint."""
    try:
        return [(int(epoch), int(start)) for epoch, start in _decode(disk.read_bytes(path), path)]
    except CorruptCheckpoint:
        raise
    except ValueError as error:
        raise CorruptCheckpoint(f"{path}: {error}") from error


def encode_single_offset(offset: int) -> bytes:
    """Encode a checkpoint that holds one offset."""
    return encode_numbers([offset])


def read_single_offset(disk: Disk, path: str) -> int | None:
    """Read a checkpoint that holds one offset, or return None if the file is missing. Raises CorruptCheckpoint."""
    numbers = read_numbers(disk, path, 1)
    return numbers[0] if numbers is not None else None


def encode_numbers(numbers: Iterable[int]) -> bytes:
    """Encode a checkpoint that holds one line of numbers."""
    return _encode([" ".join(map(str, numbers))])


def read_numbers(disk: Disk, path: str, count: int) -> list[int] | None:
    """Read a checkpoint of `count` numbers, or return None if the file is missing. Raises CorruptCheckpoint."""
    try:
        (fields,) = _decode(disk.read_bytes(path), path)
        numbers = [int(field) for field in fields]
    except FileNotFoundError:
        return None
    except CorruptCheckpoint:
        raise
    except ValueError as error:
        raise CorruptCheckpoint(f"{path}: {error}") from error
    if len(numbers) != count:
        raise CorruptCheckpoint(f"{path}: expected {count} numbers, found {len(numbers)}")
    return numbers


def encode_partition_metadata(topic_id: UUID) -> bytes:
    """Encode a `partition.metadata` file."""
    text = base64.urlsafe_b64encode(topic_id.bytes).rstrip(b"=").decode()
    return with_checksum(f"version: 0\ntopic_id: {text}".encode())


def decode_partition_metadata(data: bytes) -> UUID:
    """Return the topic id of a `partition.metadata` file. Raises CorruptCheckpoint."""
    try:
        values = dict(line.split(": ", 1) for line in verified(data).decode("ascii").splitlines() if line)
        return UUID(bytes=base64.urlsafe_b64decode(values["topic_id"].strip() + "=="))
    except (ValueError, KeyError) as error:
        raise CorruptCheckpoint(f"partition.metadata: {error}") from error
