"""Stores a restore point and tails of real batches for one partition, to test the tools that inspect a bucket."""

from collections.abc import Sequence

from tests.harness.tiered.bucket_support import OLD, ORDERS, WRITTEN_MS, log_of

from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.restore_point import Point, PointTopic, encode_point
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.tails.batches import Piece, encode_batches
from strandline_tiered.tails.tail import BatchesRef, StoredTail, TailHead, encode_tail

EPOCH = 4
PARTITION = (ORDERS.topic_id, 0)
_TOPICS = {ORDERS.topic_id: PointTopic(ORDERS.topic, 1)}


def name_of(sequence: int) -> PointName:
    return PointName(1, sequence)


def time_of(sequence: int) -> int:
    """Return when the point or tail with this sequence number was taken."""
    return WRITTEN_MS + 10_000 * sequence


def piece(start: int, end: int) -> Piece:
    return Piece(PARTITION, start, end, EPOCH, log_of(start, end, EPOCH))


async def put_point(store: ObjectStore, sequence: int, end: int) -> None:
    """Store a point without parts, after which tails may start at offset `end`."""
    taken_at_ms = time_of(sequence)
    ends = {PARTITION: LogEnd(end, EPOCH)}
    point = Point(name_of(sequence), taken_at_ms, taken_at_ms + 3_600_000, topics=_TOPICS, ends=ends)
    await store.put(point.name.key(OLD), (encode_point(point),))


async def put_tail(
    store: ObjectStore,
    sequence: int,
    pieces: Sequence[Piece],
    *,
    previous: int | None = None,
    end: LogEnd | None = None,
) -> None:
    """Store a tail with one object for each piece. By default, it follows `sequence - 1` and ends with its last piece."""
    name = name_of(sequence)
    refs = []
    for number, stored_piece in enumerate(pieces):
        parts = encode_batches(name, [stored_piece], {})
        await store.put(name.batches_key(OLD, 0, number), parts)
        refs.append(BatchesRef(0, number, sum(map(len, parts))))
    head = TailHead(
        name, name_of(sequence - 1 if previous is None else previous), time_of(sequence), tuple(refs)
    )
    ends = {PARTITION: end or LogEnd(pieces[-1].end_offset, EPOCH)}
    await store.put(name.tail_key(OLD), (encode_tail(StoredTail(head, _TOPICS, {}, ends)),))
