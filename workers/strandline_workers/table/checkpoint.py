"""The checkpoint, which records exactly which of a topic's records an Iceberg table contains.

A Table's writer copies records from a topic into an Iceberg table. Each commit stores a checkpoint together with the
new rows, in one atomic step. After a crash, the writer continues from the checkpoint, and so neither skips nor repeats
a record.

The checkpoint has a *position* for each partition. Besides the next offset, a position has what the writer needs to
notice two kinds of damage: a log whose records were replaced (see `history`), and tombstones that compaction removed
before they were read (see `losses`). The JSON form is described in docs/formats.md.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import orjson

from strandline_cluster.model.table import LastErrors, TableIdentity
from strandline_protocol.batch import BatchHeader

KEY: Final = "strandline.checkpoint"
"""The key under which the checkpoint is stored, both in a snapshot's summary and in the table's properties."""
SEQUENCE_KEY: Final = "strandline.checkpoint.sequence-number"
"""The table property with the sequence number of the snapshot that the property `KEY` describes."""
_VERSION: Final = 1


class BatchDigest(NamedTuple):
    """The header fields by which the writer later recognizes a record batch in the log.

    Compaction may remove records from the batch, which changes only `record_count` and `crc`.
    """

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
    """The last batch that was read, or None if none was. It reaches beyond `next_offset` if it was read only in part."""
    complete_ms: int | None = None
    """The last wall-clock time at which the table was known to lack no tombstone, or None if there is no such time. A
    tombstone that is written later stays in the topic for at least `delete.retention.ms`."""
    tombstone_retention_ms: int | None = None
    """The topic's `delete.retention.ms` at `complete_ms`, if the topic was known to be compacted."""


@dataclass(frozen=True)
class Checkpoint:
    """The table has each committed record below the positions once, and no other record."""

    owner: TableIdentity
    """The Table that writes the Iceberg table. The writer of any other Table refuses to append to it."""
    topic: str
    topic_id: str
    """The topic's id, which reveals that the topic was deleted and created again under the same name."""
    positions: Mapping[int, Position]
    """By partition number."""
    rows: int
    """The number of rows that all commits so far have added."""
    error_rows: int
    """How many of those rows are partial or failed."""
    committed_ms: int
    """The wall-clock time at which the commit was prepared."""
    partial_rows: int = 0
    """How many of `error_rows` have every field that fits."""
    last_errors: LastErrors | None = None
    cluster_id: str | None = None
    """The cluster from which the writer has read. A restored copy has another id, but the same topic ids."""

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
        if self.cluster_id is not None:
            fields["clusterId"] = self.cluster_id
        if self.partial_rows:
            fields["partialRows"] = self.partial_rows
        if self.last_errors is not None:
            fields["lastErrors"] = {
                "committedMs": self.last_errors.committed_ms,
                "cause": self.last_errors.cause,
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
                {
                    int(partition): _parse_position(*entry)
                    for partition, entry in fields["partitions"].items()
                },
                int(fields["rows"]),
                int(fields["errorRows"]),
                int(fields["committedMs"]),
                int(fields.get("partialRows", 0)),
                _parse_last_errors(fields.get("lastErrors")),
                fields.get("clusterId"),
            )
        except KeyError, TypeError, AttributeError, orjson.JSONDecodeError:
            raise ValueError("it is damaged") from None


def _stored_entry(position: Position) -> list[int | None]:
    """Return a position as a flat list, which ends with the fields of the digest if there is one."""
    entry: list[int | None] = [position.next_offset, position.complete_ms, position.tombstone_retention_ms]
    if position.last_batch is not None:
        entry.extend(position.last_batch)
    return entry


def _parse_position(next_offset: Any, complete_ms: Any, retention_ms: Any, *digest: Any) -> Position:
    """Parse the items of a list from `_stored_entry`."""
    last_batch = BatchDigest(*map(int, digest)) if digest else None
    return Position(int(next_offset), last_batch, _optional_int(complete_ms), _optional_int(retention_ms))


def _parse_last_errors(fields: Any) -> LastErrors | None:
    return None if fields is None else LastErrors(int(fields["committedMs"]), str(fields["cause"]))


def _optional_int(number: Any) -> int | None:
    return None if number is None else int(number)


def offsets_of(positions: Mapping[int, Position]) -> dict[int, int]:
    """Return the next offset of each partition."""
    return {partition: position.next_offset for partition, position in positions.items()}
