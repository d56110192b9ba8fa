"""Encodes the `.batches` objects, in which a broker stores its share of a tail (docs/formats.md). Does no I/O.

An object has *pieces*, each with consecutive record batches of one partition. A broker's last object of a tail also has
its snapshots of group offsets and share state. The head is JSON, and gives the size of each piece and snapshot:

    length of the head u32 | head | piece | piece | ... | snapshot | snapshot | ...

In version 2, a snapshot may have only the groups that have changed since the restore point, and an unchanged
snapshot is not repeated. The pieces of a point use the same format, without snapshots.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot, decode_offsets
from strandline_tiered.formats.restore_point import PartitionId

MAGIC = b"SLTB"
VERSION = 2
_VERSION_WITHOUT_CHANGES = 1
MAX_BATCHES_BYTES = 16 << 20
"""The limit of an object's pieces together. Only a single batch may exceed it."""


class Piece(NamedTuple):
    """All retained batches of a partition from `start_offset` to below `end_offset`.

    Every batch lies within that range, and compaction may have left gaps. Within a tail, a partition's first piece starts
    at the previous end, or at the batch that contains the log start if that is later. Each further piece starts where the
    one before it ends.
    """

    partition: PartitionId
    start_offset: int
    end_offset: int
    previous_epoch: int
    """The leader epoch of the record before `start_offset`, or `NO_EPOCH` if that record is deleted."""
    data: bytes | memoryview


class OffsetChanges(NamedTuple):
    """The groups of one partition of an internal topic that have changed since a restore point's cut."""

    topic_id: UUID
    group_ids: frozenset[str]
    data: memoryview
    """A snapshot with all offsets of these groups. A group that it lacks has none."""

    def apply(self, snapshots: Mapping[PartitionId, OffsetsSnapshot]) -> OffsetsSnapshot:
        """Return the whole snapshot, given any snapshots from between the point and the tail. Raises FormatError."""
        changed = decode_offsets(bytes(self.data))
        base = snapshots.get((self.topic_id, changed.partition))
        groups = base.groups if base is not None else {}
        unchanged = {group: offsets for group, offsets in groups.items() if group not in self.group_ids}
        return replace(changed, groups={**unchanged, **changed.groups})


class EarlierObject(NamedTuple):
    """An object of the same broker in an earlier tail of the chain."""

    tail: PointName
    number: int


class Batches(NamedTuple):
    """The content of a `.batches` object."""

    pieces: Sequence[Piece]
    encoded_offsets: Sequence[tuple[UUID, memoryview]]
    """The full snapshots, each with the id of its internal topic. Only those of a chain's last tail need decoding."""
    offset_changes: Sequence[OffsetChanges] = ()
    same_offsets: Mapping[PartitionId, EarlierObject] = MappingProxyType({})
    """The partitions whose snapshot is not repeated, each with the object that has it."""

    def located_pieces(self, object_bytes: int) -> Iterator[tuple[Piece, int]]:
        """Yield each piece with the position of its batches in the object, whose size is `object_bytes`."""
        snapshots = [
            *(data for _, data in self.encoded_offsets),
            *(changes.data for changes in self.offset_changes),
        ]
        position = object_bytes - sum(map(len, snapshots)) - sum(len(piece.data) for piece in self.pieces)
        for piece in self.pieces:
            yield piece, position
            position += len(piece.data)

    def decode_offsets(self) -> dict[PartitionId, OffsetsSnapshot]:
        """Return the full snapshots. An unchanged snapshot keeps its earlier name and time. Raises FormatError."""
        snapshots = {}
        for topic_id, data in self.encoded_offsets:
            snapshot = decode_offsets(bytes(data))
            snapshots[topic_id, snapshot.partition] = snapshot
        return snapshots


def encode_batches(
    name: PointName,
    pieces: Sequence[Piece],
    offsets: Mapping[PartitionId, Sequence[bytes]],
    changed_groups: Mapping[PartitionId, Collection[str]] = MappingProxyType({}),
    same_offsets: Mapping[PartitionId, EarlierObject] = MappingProxyType({}),
) -> tuple[bytes, ...]:
    """Encode an object of the tail `name`, as parts whose concatenation is the object.

    `offsets` holds the encoded snapshots, each in parts. Those in `changed_groups` have only these groups.
    """
    topic_ids: dict[UUID, int] = {}
    rows = []
    for (topic_id, index), start_offset, end_offset, previous_epoch, data in pieces:
        topic_number = topic_ids.setdefault(topic_id, len(topic_ids))
        rows.append((topic_number, index, start_offset, end_offset, previous_epoch, len(data)))
    snapshot_rows = []
    for key, parts in offsets.items():
        topic_id, _ = key
        row: list[Any] = [str(topic_id), sum(map(len, parts))]
        if key in changed_groups:
            row.append(sorted(changed_groups[key]))
        snapshot_rows.append(row)
    head = {
        "name": list(name),
        "topics": list(map(str, topic_ids)),
        "pieces": rows,
        "offsets": snapshot_rows,
    }
    if same_offsets:
        head["sameOffsets"] = [
            [str(topic_id), index, *tail, number]
            for (topic_id, index), (tail, number) in same_offsets.items()
        ]
    body = [bytes(piece.data) for piece in pieces]
    for parts in offsets.values():
        body.extend(parts)
    return envelope.seal_with_head(
        MAGIC, VERSION if changed_groups or same_offsets else _VERSION_WITHOUT_CHANGES, head, body
    )


def decode_batches(name: PointName, data: bytes) -> Batches:
    """Decode an object of the tail `name`, without checking its batches. Raises FormatError or UnsupportedVersion."""
    head, rest = envelope.unseal_with_head(MAGIC, VERSION, data)
    body = _Body(rest)
    try:
        topic_ids = dict(enumerate(envelope.uuid(text, "topic id") for text in head["topics"]))
        pieces = [_piece_of(row, topic_ids, body) for row in head["pieces"]]
        offsets, changes = [], []
        for text, size, *rest in head["offsets"]:
            topic_id, snapshot = envelope.uuid(text, "topic id"), body.take(size)
            if rest:
                (group_ids,) = rest
                changes.append(OffsetChanges(topic_id, frozenset(map(str, group_ids)), snapshot))
            else:
                offsets.append((topic_id, snapshot))
        same_offsets = {
            (envelope.uuid(text, "topic id"), envelope.number(index, "partition")): EarlierObject(
                PointName(*envelope.numbers(epoch, sequence)), envelope.number(number, "number")
            )
            for text, index, epoch, sequence, number in head.get("sameOffsets", ())
        }
        if tuple(head["name"]) != name or not body.is_used_up:
            raise FormatError("it belongs to another tail, or has extra bytes")
    except envelope.MALFORMED as error:
        raise FormatError(f"SLTB: {error!r}") from error
    return Batches(pieces, offsets, changes, same_offsets)


class _Body:
    """The bytes after the head, which are handed out in order."""

    def __init__(self, data: memoryview) -> None:
        self._data = data
        self._position = 0

    def take(self, size: int) -> memoryview:
        start = self._position
        self._position += envelope.number(size, "size")
        if self._position > len(self._data):
            raise FormatError("its head lists more bytes than it has")
        return self._data[start : self._position]

    @property
    def is_used_up(self) -> bool:
        return self._position == len(self._data)


def _piece_of(row: Sequence[Any], topic_ids: Mapping[int, UUID], body: _Body) -> Piece:
    topic_number, index, start_offset, end_offset, previous_epoch, size = row
    return Piece(
        (topic_ids[topic_number], envelope.number(index, "partition")),
        envelope.number(start_offset, "start offset"),
        envelope.number(end_offset, "end offset", least=start_offset + 1),
        envelope.number(previous_epoch, "leader epoch", least=NO_EPOCH),
        body.take(size),
    )
