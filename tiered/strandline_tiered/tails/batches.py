"""Encodes the `.batches` objects, in which a broker stores its share of a tail (docs/formats.md). Does no I/O.

An object has *pieces*, each with consecutive record batches of one partition. A broker's last object of a tail also has
its snapshots of group offsets and share state. The head is JSON, and gives the size of each piece and snapshot:

    length of the head u32 | head | piece | piece | ... | snapshot | snapshot | ...
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot, decode_offsets
from strandline_tiered.formats.restore_point import PartitionId

MAGIC = b"SLTB"
VERSION = 1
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


class Batches(NamedTuple):
    """The content of a `.batches` object."""

    pieces: Sequence[Piece]
    encoded_offsets: Sequence[tuple[UUID, memoryview]]
    """The snapshots, each with the id of its internal topic. Only those of a chain's last tail need decoding."""

    def decode_offsets(self) -> dict[PartitionId, OffsetsSnapshot]:
        """Return the snapshots. An unchanged snapshot keeps its earlier name and time. Raises FormatError."""
        snapshots = {}
        for topic_id, data in self.encoded_offsets:
            snapshot = decode_offsets(bytes(data))
            snapshots[topic_id, snapshot.partition] = snapshot
        return snapshots


def encode_batches(
    name: PointName, pieces: Sequence[Piece], offsets: Mapping[PartitionId, Sequence[bytes]]
) -> tuple[bytes, ...]:
    """Encode an object of the tail `name`, as parts whose concatenation is the object.

    `offsets` holds the encoded snapshots, each in parts.
    """
    topic_ids: dict[UUID, int] = {}
    rows = []
    for (topic_id, index), start_offset, end_offset, previous_epoch, data in pieces:
        topic_number = topic_ids.setdefault(topic_id, len(topic_ids))
        rows.append((topic_number, index, start_offset, end_offset, previous_epoch, len(data)))
    head = {
        "name": list(name),
        "topics": list(map(str, topic_ids)),
        "pieces": rows,
        "offsets": [[str(topic_id), sum(map(len, parts))] for (topic_id, _), parts in offsets.items()],
    }
    body = [bytes(piece.data) for piece in pieces]
    for parts in offsets.values():
        body.extend(parts)
    return envelope.seal_with_head(MAGIC, VERSION, head, body)


def decode_batches(name: PointName, data: bytes) -> Batches:
    """Decode an object of the tail `name`, without checking its batches. Raises FormatError or UnsupportedVersion."""
    head, rest = envelope.unseal_with_head(MAGIC, VERSION, data)
    body = _Body(rest)
    try:
        topic_ids = dict(enumerate(envelope.uuid(text, "topic id") for text in head["topics"]))
        pieces = [_piece_of(row, topic_ids, body) for row in head["pieces"]]
        offsets = [(envelope.uuid(text, "topic id"), body.take(size)) for text, size in head["offsets"]]
        if tuple(head["name"]) != name or not body.is_used_up:
            raise FormatError("it belongs to another tail, or has extra bytes")
    except envelope.MALFORMED as error:
        raise FormatError(f"SLTB: {error!r}") from error
    return Batches(pieces, offsets)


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
