"""Computes the digests of the committed records that only the source's tails have. This module only reads.

It shares no logic with the restore, which joins pieces from the oldest on and lists the aborted transactions. This module
reads the tails from the newest to the oldest. It thus meets each marker before the records of its transaction, and a later
branch of a log before an earlier one.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from strandline_backup.drill.digest import Digest, Span, read_aborts
from strandline_backup.restore.source import Source
from strandline_protocol.batch import crc_ok, iter_batches, iter_records, read_end_txn_marker
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName, parse_pieces_key, pieces_prefix
from strandline_tiered.formats.point_cut import OpenTransaction
from strandline_tiered.formats.restore_point import PartitionId, Point
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.batches import Batches, Piece
from strandline_tiered.tails.chain import load_batches, load_pieces, load_pieces_at
from strandline_tiered.tails.tail import TailHead

_OBJECTS_AT_ONCE: Final = 8


class TailSpan(NamedTuple):
    """The offsets of one partition that a restore must bring back from the tails up to `tail`."""

    key: str
    """The key of that tail. A restore point with pieces counts as a tail."""
    tail: PointName
    partition: PartitionId
    offsets: range
    open_transactions: tuple[OpenTransaction, ...]
    """The transactions that are open at the end. Their records must not come back, unless `last_upload` says so."""
    last_upload: Span | None = None
    """Without a restore point, the span before this one. A transaction that overlaps it has the outcome that it lists."""


class _BackwardReader:
    """Builds the digest of one span from pieces that arrive from the highest offset to the lowest."""

    def __init__(self, span: TailSpan, uncommitted: Iterable[int]) -> None:
        self.span = span
        self.digest = Digest()
        self._unread_below = span.offsets.stop
        self._uncommitted = set(uncommitted)
        """The producers whose batches just below the read offsets must not come back."""

    @property
    def is_done(self) -> bool:
        return self._unread_below <= self.span.offsets.start

    def add(self, tail: PointName, piece: Piece) -> None:
        """Use a piece if it has the next lower offsets. Raises DecodeError."""
        if tail > self.span.tail or not piece.start_offset < self._unread_below <= piece.end_offset:
            return
        data = memoryview(piece.data)
        for position, header in reversed(list(iter_batches(data))):
            if not self.span.offsets.start <= header.last_offset < self._unread_below:
                continue
            batch = data[position : position + header.size]
            if not crc_ok(batch):
                raise DecodeError(f"the batch at offset {header.base_offset} fails its checksum")
            if header.is_control:
                self._note_marker(header.producer_id, batch)
            elif not (header.is_transactional and header.producer_id in self._uncommitted):
                self.digest.prepend(header, batch)
        self._unread_below = piece.start_offset

    def _note_marker(self, producer_id: int, batch: memoryview) -> None:
        markers = filter(None, map(read_end_txn_marker, iter_records(batch)))
        if any(not is_commit for is_commit, _ in markers):
            self._uncommitted.add(producer_id)
        else:
            self._uncommitted.discard(producer_id)


class _Object(NamedTuple):
    """An object with pieces of the tail or restore point `cut`."""

    cut: PointName
    key: str
    load: Callable[[], Awaitable[Batches]]


def _objects_of(source: Source, point: Point | None, heads: Sequence[TailHead]) -> list[_Object]:
    """Return the objects of the tails and of the point's pieces, from the newest to the oldest."""
    bucket, cluster_id = source.bucket, source.cluster_id
    objects = [
        _Object(head.name, head.key_of(cluster_id, ref), partial(load_batches, bucket, cluster_id, head, ref))
        for head in heads
        for ref in head.objects
    ]
    if point is not None:
        objects += [
            _Object(point.name, ref.key(cluster_id), partial(load_pieces, bucket, cluster_id, ref))
            for refs in point.pieces.values()
            for ref in refs
        ]
    return sorted(objects, key=lambda stored: stored.cut)[::-1]


async def digest_tails(
    source: Source, point: Point | None, heads: Sequence[TailHead], spans: Iterable[TailSpan]
) -> dict[TailSpan, Digest]:
    """Return the digests of the spans that `heads` and the pieces of points cover. Raises FormatError, ObjectStoreError."""
    readers = {
        span.partition: _BackwardReader(span, await _uncommitted_at_end(source, span)) for span in spans
    }
    if point is not None:
        point = replace(point, pieces={key: refs for key, refs in point.pieces.items() if key in readers})
    objects = _objects_of(source, point, heads)
    digests = await _read(objects, readers)
    if readers:
        # A point that was withdrawn or lost has deleted the tails whose records are in its pieces.
        objects += await _former_objects(source, readers)
        digests |= await _read(sorted(objects, key=lambda stored: stored.cut, reverse=True), readers)
    return digests


async def _former_objects(source: Source, partitions: Iterable[PartitionId]) -> list[_Object]:
    """Return the listed objects with pieces of these partitions. Those of one point are in descending order."""
    infixes = [f"-{topic_id}-{index}-" for topic_id, index in partitions]
    objects = []
    async for info in source.bucket.list(pieces_prefix(source.cluster_id)):
        name = parse_pieces_key(info.key)
        if name is not None and any(infix in info.key for infix in infixes):
            objects.append(_Object(name, info.key, partial(load_pieces_at, source.bucket, info.key)))
    # A key ends with the object's number, which has no leading zeros.
    return sorted(objects, key=lambda stored: (len(stored.key), stored.key), reverse=True)


async def _read(
    objects: Sequence[_Object], readers: dict[PartitionId, _BackwardReader]
) -> dict[TailSpan, Digest]:
    """Pass the objects' pieces to the readers. Remove the readers that finish, and return their digests."""
    digests: dict[TailSpan, Digest] = {}
    for first in range(0, len(objects), _OBJECTS_AT_ONCE):
        if not readers:
            break
        window = objects[first : first + _OBJECTS_AT_ONCE]
        for stored, batches in zip(window, await _load(window), strict=True):
            for piece in reversed(batches.pieces):
                reader = readers.get(piece.partition)
                if reader is None:
                    continue
                try:
                    reader.add(stored.cut, piece)
                except DecodeError as error:
                    raise FormatError(f"{stored.key}: {error}") from error
                if reader.is_done:
                    digests[reader.span] = readers.pop(piece.partition).digest
    return digests


async def _uncommitted_at_end(source: Source, span: TailSpan) -> list[int]:
    """Return the producers of the open transactions that are not known to have committed later."""
    uploaded_end = span.last_upload.offsets.stop if span.last_upload is not None else 0
    aborted = set()
    if span.last_upload is not None and span.open_transactions:
        aborts = await read_aborts(source.bucket, span.last_upload)
        aborted = {abort.producer_id for abort in aborts if abort.last_offset >= uploaded_end}
    return [
        transaction.producer_id
        for transaction in span.open_transactions
        if transaction.first_offset >= uploaded_end or transaction.producer_id in aborted
    ]


async def _load(objects: Sequence[_Object]) -> list[Batches]:
    remaining = enumerate(objects)
    loaded: dict[int, Batches] = {}

    async def work() -> None:
        for index, stored in remaining:
            loaded[index] = await stored.load()

    await run_workers(len(objects), work)
    return [loaded[index] for index in range(len(objects))]
