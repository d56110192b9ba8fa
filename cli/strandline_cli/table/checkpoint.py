"""The checkpoint, which says exactly which records a table has. Every commit stores it as JSON (docs/formats.md)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import orjson

from strandline_broker.wire.batch import BatchHeader
from strandline_cluster.model.table import TableIdentity

KEY: Final = "strandline.checkpoint"
"""The name in a snapshot's summary, and of the table property."""
SEQUENCE_KEY: Final = "strandline.checkpoint.sequence-number"
"""The table property with the sequence number of the snapshot that the property `KEY` describes."""
_VERSION: Final = 1


class BatchDigest(NamedTuple):
    """What identifies a record batch. Compaction changes only `record_count` and `crc`."""

    base_offset: int
    last_offset: int
    leader_epoch: int
    record_count: int
    crc: int

    @classmethod
    def of(cls, header: BatchHeader) -> BatchDigest:
        """Return the digest of a batch."""
        return cls(
            header.base_offset, header.last_offset, header.leader_epoch, header.record_count, header.crc
        )


class Position(NamedTuple):
    """How far one partition has been read."""

    next_offset: int
    last_batch: BatchDigest | None = None
    """The last batch that was read. It may reach beyond `next_offset`."""
    complete_ms: int | None = None
    """A time at which every tombstone for the records below `next_offset` had been read, or was not yet written."""
    tombstone_retention_ms: int | None = None
    """The topic's `delete.retention.ms` at `complete_ms`, if the topic was known to be compacted."""


@dataclass(frozen=True)
class Checkpoint:
    """The table has each committed record below the positions once, and no other record."""

    owner: TableIdentity
    topic: str
    topic_id: str
    positions: Mapping[int, Position]
    rows: int
    """The number of rows that all commits so far have added."""
    error_rows: int
    """How many of those rows have an error."""
    committed_ms: int

    def to_json(self) -> str:
        """Return the stored form."""
        partitions = {
            str(partition): _stored_entry(position) for partition, position in sorted(self.positions.items())
        }
        fields = {
            "version": _VERSION,
            "namespace": self.owner.namespace,
            "name": self.owner.name,
            "topic": self.topic,
            "topicId": self.topic_id,
            "rows": self.rows,
            "errorRows": self.error_rows,
            "committedMs": self.committed_ms,
            "partitions": partitions,
        }
        return orjson.dumps(fields).decode()

    @classmethod
    def from_json(cls, text: str) -> Checkpoint:
        """Parse the stored form. Raises ValueError."""
        try:
            fields = orjson.loads(text)
            if fields["version"] != _VERSION:
                raise ValueError("a newer version of Strandline wrote it")
            return cls(
                TableIdentity(fields["namespace"], fields["name"]),
                fields["topic"],
                fields["topicId"],
                {int(partition): _position(*entry) for partition, entry in fields["partitions"].items()},
                int(fields["rows"]),
                int(fields["errorRows"]),
                int(fields["committedMs"]),
            )
        except (KeyError, TypeError, AttributeError, orjson.JSONDecodeError):
            raise ValueError("it is damaged") from None


def _stored_entry(position: Position) -> list[int | None]:
    """Return a position as a flat list, which ends with the fields of the digest if there is one."""
    entry: list[int | None] = [position.next_offset, position.complete_ms, position.tombstone_retention_ms]
    if position.last_batch is not None:
        entry.extend(position.last_batch)
    return entry


def _position(next_offset: Any, complete_ms: Any, retention_ms: Any, *digest: Any) -> Position:
    """Parse the items of a list from `_stored_entry`."""
    last_batch = BatchDigest(*map(int, digest)) if digest else None
    return Position(int(next_offset), last_batch, _optional(complete_ms), _optional(retention_ms))


def _optional(number: Any) -> int | None:
    return None if number is None else int(number)


def offsets_of(positions: Mapping[int, Position]) -> dict[int, int]:
    """Return the next offset of each partition."""
    return {partition: position.next_offset for partition, position in positions.items()}
