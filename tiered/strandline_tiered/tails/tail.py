"""Encodes the `.tail` object, which completes a tail (docs/design/tails.md, docs/formats.md). Does no I/O.

A tail has the record batches that all partitions received since the previous tail. The brokers store them in `.batches`
objects first. The `.tail` object then lists those objects, and says where each partition ends.

The body has two JSON documents, so that a reader can follow a long chain without parsing every partition's end:

    length of the head u32 | head | topics, uncovered partitions and ends
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple
from uuid import UUID

import orjson

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.log_ends import LogEnds, ends_of, ends_to_json
from strandline_tiered.formats.restore_point import (
    PartitionId,
    PointTopic,
    group_by_reason,
    reasons_of,
    topics_of,
    topics_to_json,
)

MAGIC = b"SLTL"
VERSION = 1


class BatchesRef(NamedTuple):
    """One `.batches` object of a tail."""

    broker_id: int
    number: int
    """The position among this broker's objects, from 0. Its last object also has its snapshots of offsets."""
    size: int


class TailHead(NamedTuple):
    """A tail's place in its chain, and its objects."""

    name: PointName
    previous: PointName
    """The tail or the restore point at whose ends this tail starts."""
    taken_at_ms: int
    """Every record and commit that was acknowledged before this Unix time is in the chain up to this tail."""
    objects: tuple[BatchesRef, ...] = ()
    """Ordered by broker and number."""
    last_purge: PointName = PointName(0, 0)
    """The newest tail, up to this one, that was the first to lack a purged topic. Lower tails may have its records."""

    @property
    def size(self) -> int:
        """The bytes of the `.batches` objects."""
        return sum(ref.size for ref in self.objects)

    def key_of(self, cluster_id: UUID, ref: BatchesRef) -> str:
        """Return the key of one of the objects."""
        return self.name.batches_key(cluster_id, ref.broker_id, ref.number)


@dataclass(frozen=True, slots=True)
class StoredTail:
    """The content of a `.tail` object."""

    head: TailHead
    topics: Mapping[UUID, PointTopic]
    """The topics that existed and were not deleted."""
    uncovered: Mapping[PartitionId, str]
    """The partitions of opted-out and mirrored topics, and of some deleted ones, each with the reason."""
    ends: LogEnds
    """The ends of all other partitions, except those of internal topics."""


def encode_tail(tail: StoredTail) -> bytes:
    """Return the object's bytes."""
    head = {
        "name": list(tail.head.name),
        "previous": list(tail.head.previous),
        "takenAtMs": tail.head.taken_at_ms,
        "objects": [list(ref) for ref in tail.head.objects],
        "lastPurge": list(tail.head.last_purge),
    }
    partitions = {
        "topics": topics_to_json(tail.topics),
        "uncovered": group_by_reason(tail.uncovered),
        "ends": ends_to_json(tail.ends),
    }
    return b"".join(envelope.seal_with_head(MAGIC, VERSION, head, [orjson.dumps(partitions)]))


def decode_tail_head(name: PointName, data: bytes) -> TailHead:
    """Check the object of the tail `name`, and decode only its head. Raises FormatError or UnsupportedVersion."""
    fields, _ = envelope.unseal_with_head(MAGIC, VERSION, data)
    return _head_of(name, fields)


def decode_tail(name: PointName, data: bytes) -> StoredTail:
    """Decode the object of the tail `name`. Raises FormatError or its subclass UnsupportedVersion."""
    head_fields, rest = envelope.unseal_with_head(MAGIC, VERSION, data)
    head = _head_of(name, head_fields)
    try:
        fields = orjson.loads(rest)
        return StoredTail(
            head, topics_of(fields["topics"]), reasons_of(fields["uncovered"]), ends_of(fields["ends"])
        )
    except envelope.MALFORMED as error:
        raise FormatError(f"SLTL: {error!r}") from error


def _head_of(name: PointName, fields: Mapping[str, Any]) -> TailHead:
    try:
        head = TailHead(
            PointName(*envelope.numbers(*fields["name"])),
            PointName(*envelope.numbers(*fields["previous"])),
            envelope.number(fields["takenAtMs"], "takenAtMs"),
            tuple(BatchesRef(*envelope.numbers(*ref)) for ref in fields["objects"]),
            PointName(*envelope.numbers(*fields["lastPurge"])),
        )
    except envelope.MALFORMED as error:
        raise FormatError(f"SLTL: {error!r}") from error
    if head.name != name or head.previous >= name:
        raise FormatError(f"SLTL: its content identifies it as {head.name}, after {head.previous}")
    return head
