"""Fuzz targets for the objects of tails, and for the restore point at whose ends they start.

Each input is the body of an object, and gets a valid checksum. A wrong length would reject almost every mutation of a
JSON head, so the targets named `-head` take the head and the rest separated by a line feed, and compute the length.
"""

import struct
from collections.abc import Callable
from functools import partial
from uuid import UUID

from tests.fuzz.target import Target

from strandline_tiered.formats.envelope import HEADER_SIZE, FormatError, seal
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import OffsetsName, PointName
from strandline_tiered.formats.lags import Lag
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.offsets_snapshot import (
    CommittedOffset,
    OffsetsSnapshot,
    TopicPartition,
    encode_offsets,
)
from strandline_tiered.formats.point_cut import OpenTransaction
from strandline_tiered.formats.point_pieces import Origin, PiecesRef, Replaced
from strandline_tiered.formats.restore_point import (
    POINT_MAGIC,
    Point,
    PointTopic,
    decode_point,
    encode_point,
)
from strandline_tiered.formats.uncovered import Uncovered
from strandline_tiered.tails import batches, tail
from strandline_tiered.tails.batches import Piece, decode_batches, encode_batches
from strandline_tiered.tails.tail import (
    BatchesRef,
    StoredTail,
    TailHead,
    decode_tail,
    decode_tail_head,
    encode_tail,
)

_HEAD_LENGTH = struct.Struct(">I")
_NAME, _PREVIOUS = PointName(4, 9), PointName(4, 7)
_ORDERS, _OPTED_OUT, _OFFSETS = UUID(int=2), UUID(int=3), UUID(int=4)
_TOPICS = {_ORDERS: PointTopic("orders", 2), _OPTED_OUT: PointTopic("scratch", 1)}
_UNCOVERED = {(_OPTED_OUT, 0): Uncovered.OPTED_OUT}
_ENDS = {(_ORDERS, 0): LogEnd(20, 3, 5, (OpenTransaction(1000, 2, 17),)), (_ORDERS, 1): LogEnd()}
_SNAPSHOT = OffsetsSnapshot(
    1, OffsetsName(4, 2), 9, {"g": {TopicPartition("orders", 0): CommittedOffset(5, 1, "m", 7)}}
)

_LAGS = {(_ORDERS, 1): Lag("offline", PointName(4, 2), 500)}
_REFS = (PiecesRef((_ORDERS, 0), _PREVIOUS, Origin.LOG, 0, 10, 20, 3, 300),)

_POINT = encode_point(
    Point(
        _PREVIOUS,
        1000,
        2000,
        (0, 1),
        _TOPICS,
        _UNCOVERED,
        ends=_ENDS,
        lagging=_LAGS,
        splits=frozenset(_LAGS),
        pieces={(_ORDERS, 0): _REFS},
        replaced=(Replaced(_REFS, 3000),),
    )
)
_LAGGING_TAIL = encode_tail(
    StoredTail(TailHead(_NAME, _PREVIOUS, 1500, version=tail.VERSION), _TOPICS, _UNCOVERED, _ENDS, _LAGS)
)
_TAIL = encode_tail(
    StoredTail(
        TailHead(_NAME, _PREVIOUS, 1500, (BatchesRef(0, 0, 300), BatchesRef(1, 0, 90))),
        _TOPICS,
        _UNCOVERED,
        _ENDS,
    )
)
_BATCHES = b"".join(
    encode_batches(
        _NAME,
        [Piece((_ORDERS, 0), 10, 20, 3, b"batches"), Piece((_ORDERS, 1), 0, 1, NO_EPOCH, b"more")],
        {(_OFFSETS, index): [encode_offsets(_SNAPSHOT)] for index in (1, 2)},
        {(_OFFSETS, 2): ["g", "deleted"]},
    )
)


def _point_body(body: bytes) -> None:
    point = decode_point(seal(POINT_MAGIC, 1, body))
    assert decode_point(encode_point(point)) == point


def _tail_body(body: bytes, version: int = tail.FULL_VERSION) -> None:
    data = seal(tail.MAGIC, version, body)
    stored = decode_tail(_NAME, data)
    assert stored.head.previous < _NAME, "a chain cannot have a cycle"
    assert decode_tail_head(_NAME, data) == stored.head
    assert decode_tail(_NAME, encode_tail(stored)) == stored


def _batches_body(body: bytes) -> None:
    content = decode_batches(_NAME, seal(batches.MAGIC, batches.VERSION, body))
    assert all(piece.start_offset < piece.end_offset for piece in content.pieces)
    assert sum(len(piece.data) for piece in content.pieces) <= len(body)
    assert decode_batches(_NAME, b"".join(encode_batches(_NAME, content.pieces, {}))).pieces == content.pieces
    content.decode_offsets()
    for changes in content.offset_changes:
        changes.apply({(_OFFSETS, 1): _SNAPSHOT})


def _head_target(name: str, decode_body: Callable[[bytes], None], stored: bytes) -> Target:
    def decode(data: bytes) -> None:
        head, _, rest = data.partition(b"\n")
        decode_body(_HEAD_LENGTH.pack(len(head)) + head + rest)

    head_start = HEADER_SIZE + _HEAD_LENGTH.size
    head_end = head_start + _HEAD_LENGTH.unpack_from(stored, HEADER_SIZE)[0]
    return Target(name, decode, (FormatError,), (stored[head_start:head_end] + b"\n" + stored[head_end:],))


TAIL_TARGETS = (
    Target("point-body", _point_body, (FormatError,), (_POINT[HEADER_SIZE:],)),
    Target("tail-body", _tail_body, (FormatError,), (_TAIL[HEADER_SIZE:],)),
    _head_target("tail-head", _tail_body, _TAIL),
    _head_target("lagging-tail-head", partial(_tail_body, version=tail.VERSION), _LAGGING_TAIL),
    Target("tail-batches-body", _batches_body, (FormatError,), (_BATCHES[HEADER_SIZE:],)),
    _head_target("tail-batches-head", _batches_body, _BATCHES),
)
