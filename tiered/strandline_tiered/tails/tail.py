"""Encodes the `.tail` object, which completes a tail (docs/design/backup.md#tails, docs/formats.md). Does no I/O.

A tail has the record batches that all partitions received since the previous tail. The brokers store them in `.batches`
objects first. The `.tail` object then lists those objects, and says where each partition ends.

The body has two JSON documents, so that a reader can follow a long chain without parsing every partition's end:

    length of the head u32 | head | topics, uncovered partitions and ends

Version 2 compresses the second document, and adds lagging partitions and changes of offsets.
"""

import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple
from uuid import UUID

import orjson

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.lags import Lags, lags_of, lags_to_json, partitions_of, partitions_to_json
from strandline_tiered.formats.log_ends import LogEnds, ends_of, ends_to_json
from strandline_tiered.formats.restore_point import (
    PartitionId,
    Point,
    PointTopic,
    group_by_reason,
    reasons_of,
    topics_of,
    topics_to_json,
)

MAGIC = b"SLTL"
VERSION = 2
FULL_VERSION = 1
"""The version of a tail that covers every partition and has all offsets. Stored chains can still have it."""
_MAX_DOCUMENT_BYTES = 256 << 20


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
    version: int = FULL_VERSION
    is_whole: bool = True
    """Whether no lagging partition can split a transaction. The tail's cut is whole if its point is whole too."""
    offsets_since: PointName = PointName(0, 0)
    """In version 2, the point since whose cut the tail has the changes of offsets."""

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
    """The partitions without an end, each with the reason: those left out on purpose, and some lagging ones."""
    ends: LogEnds
    """The ends of all other partitions, except those of internal topics."""
    lagging: Lags = field(default_factory=dict)
    """The partitions whose newest records are missing. Pieces that the tail has of them are to be ignored."""
    splits: frozenset[PartitionId] = frozenset()
    """The partitions that lag here or in the point, and whose transactions may be split."""


def on_point(tail: StoredTail, point: Point) -> StoredTail:
    """Return a tail above a point with the point's ends for the partitions that have lagged since before the point.

    Tails continue while a point is uploading, so they can carry an end that the point has overtaken. That includes a
    partition that lags in the point, if the point has its end from a tail whose upload seemed to fail.
    """
    point_ends = point.ends or {}
    overtaken = {
        partition: lag._replace(cut=point.name, since_ms=point.taken_at_ms)
        for partition, lag in tail.lagging.items()
        if lag.cut < point.name < tail.head.name
        and partition in point_ends
        and partition not in point.lagging
    }
    overtaken |= {
        partition: lag._replace(cut=in_point.cut, since_ms=in_point.since_ms)
        for partition, in_point in point.lagging.items()
        if (lag := tail.lagging.get(partition)) is not None
        and lag.cut < in_point.cut < point.name < tail.head.name
        and partition in point_ends
    }
    if not overtaken:
        return tail
    return replace(
        tail,
        uncovered={
            partition: reason for partition, reason in tail.uncovered.items() if partition not in overtaken
        },
        ends={**tail.ends, **{partition: point_ends[partition] for partition in overtaken}},
        lagging={**tail.lagging, **overtaken},
    )


def encode_tail(tail: StoredTail) -> bytes:
    """Return the object's bytes."""
    head: dict[str, Any] = {
        "name": list(tail.head.name),
        "previous": list(tail.head.previous),
        "takenAtMs": tail.head.taken_at_ms,
        "objects": [list(ref) for ref in tail.head.objects],
        "lastPurge": list(tail.head.last_purge),
    }
    partitions: dict[str, Any] = {
        "topics": topics_to_json(tail.topics),
        "uncovered": group_by_reason(tail.uncovered),
        "ends": ends_to_json(tail.ends),
    }
    if tail.head.version == FULL_VERSION:
        assert not tail.lagging, "version 1 covers every partition"
        document = orjson.dumps(partitions)
    else:
        head |= {"whole": tail.head.is_whole, "offsetsSince": list(tail.head.offsets_since)}
        partitions |= {"lagging": lags_to_json(tail.lagging), "splits": partitions_to_json(tail.splits)}
        document = zlib.compress(orjson.dumps(partitions), level=1)
    return b"".join(envelope.seal_with_head(MAGIC, tail.head.version, head, [document]))


def decode_tail_head(name: PointName, data: bytes) -> TailHead:
    """Check the object of the tail `name`, and decode only its head. Raises FormatError or UnsupportedVersion."""
    fields, _ = envelope.unseal_with_head(MAGIC, VERSION, data)
    return _head_of(name, fields, envelope.version_of(data))


def decode_tail(name: PointName, data: bytes) -> StoredTail:
    """Decode the object of the tail `name`. Raises FormatError or its subclass UnsupportedVersion."""
    head_fields, rest = envelope.unseal_with_head(MAGIC, VERSION, data)
    head = _head_of(name, head_fields, envelope.version_of(data))
    try:
        if head.version == FULL_VERSION:
            fields = orjson.loads(rest) | {"lagging": (), "splits": {}}
        else:
            fields = orjson.loads(_decompress(rest))
        return StoredTail(
            head,
            topics_of(fields["topics"]),
            reasons_of(fields["uncovered"]),
            ends_of(fields["ends"]),
            lags_of(fields["lagging"]),
            partitions_of(fields["splits"]),
        )
    except envelope.MALFORMED as error:
        raise FormatError(f"SLTL: {error!r}") from error


def _decompress(data: memoryview) -> bytes:
    decompressor = zlib.decompressobj()
    try:
        document = decompressor.decompress(data, _MAX_DOCUMENT_BYTES)
    except zlib.error as error:
        raise FormatError(f"its partitions cannot be decompressed: {error}") from error
    if not decompressor.eof or decompressor.unused_data:
        raise FormatError("its partitions are truncated or too large, or it has extra bytes")
    return document


def _head_of(name: PointName, fields: Mapping[str, Any], version: int) -> TailHead:
    try:
        head = TailHead(
            PointName(*envelope.numbers(*fields["name"])),
            PointName(*envelope.numbers(*fields["previous"])),
            envelope.number(fields["takenAtMs"], "takenAtMs"),
            tuple(BatchesRef(*envelope.numbers(*ref)) for ref in fields["objects"]),
            PointName(*envelope.numbers(*fields["lastPurge"])),
            version,
            version == FULL_VERSION or fields["whole"] is True,
            PointName(*envelope.numbers(*fields.get("offsetsSince", (0, 0)))),
        )
    except envelope.MALFORMED as error:
        raise FormatError(f"SLTL: {error!r}") from error
    if head.name != name or head.previous >= name:
        raise FormatError(f"SLTL: its content identifies it as {head.name}, after {head.previous}")
    return head
