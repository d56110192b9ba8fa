"""Downloads and verifies the pieces of tails and of a restore point, and finds the pieces of one partition again.

The objects arrive in any order, and each has pieces of many partitions. Each piece gets a record in the scratch file. The
record links to the partition's previous record, so the memory grows with the partitions and not with the pieces.
"""

import asyncio
import logging
import struct
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from strandline_backup.restore.tails.piece_store import PieceStore
from strandline_backup.restore.tails.scratch import Extent
from strandline_protocol.batch import (
    MAGIC,
    BatchHeader,
    crc_ok,
    iter_batches,
    iter_records,
    read_end_txn_marker,
)
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName, parse_pieces_key, pieces_prefix
from strandline_tiered.formats.log_ends import LogEnds
from strandline_tiered.formats.restore_point import PartitionId, Point
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE, ObjectSlots
from strandline_tiered.stores.object_store import ObjectStore, Rejected
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.batches import Batches, Piece
from strandline_tiered.tails.chain import load_batches, load_pieces, load_pieces_at, load_tail
from strandline_tiered.tails.joining import CheckedPiece, KnownEpoch, check_order
from strandline_tiered.tails.tail import TailHead

logger = logging.getLogger(__name__)

UNREADABLE: Final = (FormatError, Rejected)
"""The errors after which a restore continues without a tail. It retries after any other error."""
FORMER_POINT: Final = PointName(0, 0)
"""The name under which the pieces of withdrawn, lost and replaced points are kept. It is below every tail."""
_LARGE_OBJECTS_AT_ONCE: Final = 6
_RECORD: Final = struct.Struct(">qqqqqq?qqIiqqIi")
"""The fields of a `ScratchPiece`, and then the extent of the partition's previous record."""
_NO_RECORD: Final = Extent(0, 0, 0)


type ScratchPiece = CheckedPiece[Extent]


class _Object(NamedTuple):
    """A downloaded object of the tail or restore point `cut`."""

    key: str
    size: int
    cut: PointName
    batches: Batches


def describe_unreadable(error: Exception, key: str) -> str:
    """Return a clause for one of `UNREADABLE` that occurred at a key. A FormatError has the key already."""
    return f"the bucket denies access to {key}: {error}" if isinstance(error, Rejected) else str(error)


class Download:
    """The pieces of one cluster for which `is_wanted(partition, name of the tail)` is true."""

    def __init__(
        self,
        store: ObjectStore,
        cluster_id: UUID,
        pieces: PieceStore,
        is_wanted: Callable[[PartitionId, PointName], bool],
    ) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._pieces = pieces
        self._scratch = pieces.scratch
        self._is_wanted = is_wanted
        self._slots = ObjectSlots(OBJECTS_AT_ONCE, _LARGE_OBJECTS_AT_ONCE)
        self._writing = asyncio.Lock()
        self._fetching_former = asyncio.Lock()
        self._last_records: dict[PartitionId, Extent] = {}
        self._fetched: set[PointName] = set()
        """The tails that were requested, including the damaged ones."""
        self.damaged: dict[PointName, str] = {}
        """Why a tail cannot be used, as a clause that names a key."""
        self.lost_pieces: dict[PartitionId, str] = {}
        """The same for the restore point's pieces of a partition."""

    async def fetch_point(self, point: Point) -> None:
        """Download a point's pieces, unless they were requested before. Raises Unavailable, SourceFailed."""
        if point.name in self._fetched:
            return
        self._fetched.add(point.name)
        wanted = [partition for partition in point.pieces if self._is_wanted(partition, point.name)]
        refs = [ref for partition in wanted for ref in point.pieces[partition]]
        self._pieces.expect(sum(ref.size for ref in refs))
        remaining = iter(refs)

        async def work() -> None:
            for ref in remaining:
                key = ref.key(self._cluster_id)
                try:
                    async with self._slots.slot(ref.size):
                        batches = await load_pieces(self._store, self._cluster_id, ref)
                        await self._add_object(_Object(key, ref.size, point.name, batches), point.ends)
                except UNREADABLE as error:
                    self.lost_pieces[ref.partition] = describe_unreadable(error, key)

        await run_workers(min(len(refs), OBJECTS_AT_ONCE), work)

    async def fetch_former_points(self) -> None:
        """Download the wanted pieces of all points as those of `FORMER_POINT`, once. Raises Unavailable, SourceFailed."""
        async with self._fetching_former:
            if FORMER_POINT in self._fetched:
                return
            self._fetched.add(FORMER_POINT)
            try:
                listing = self._store.list(pieces_prefix(self._cluster_id))
                sizes = {info.key: info.size async for info in listing if parse_pieces_key(info.key)}
            except Rejected as error:
                logger.warning("the pieces of former restore points cannot be listed: %s", error)
                return
            self._pieces.expect(sum(sizes.values()))
            for key, size in sizes.items():
                try:
                    async with self._slots.slot(size):
                        batches = await load_pieces_at(self._store, key)
                        await self._add_object(_Object(key, size, FORMER_POINT, batches), ends={})
                except UNREADABLE as error:
                    logger.warning(
                        "the restore continues without pieces: %s", describe_unreadable(error, key)
                    )

    async def fetch(self, heads: Iterable[TailHead]) -> None:
        """Download the tails that were not requested before. Raises Unavailable, SourceFailed."""
        new_heads = [head for head in heads if head.name not in self._fetched]
        self._fetched.update(head.name for head in new_heads)
        self._pieces.expect(sum(head.size for head in new_heads))
        remaining = ((head, ref) for head in new_heads for ref in head.objects)

        async def work() -> None:
            for head, ref in remaining:
                key = head.key_of(self._cluster_id, ref)
                try:
                    async with self._slots.slot(ref.size):
                        batches = await load_batches(self._store, self._cluster_id, head, ref)
                        await self._add_object(_Object(key, ref.size, head.name, batches), ends=None)
                except UNREADABLE as error:
                    self.damaged[head.name] = describe_unreadable(error, key)

        await run_workers(OBJECTS_AT_ONCE if new_heads else 0, work)

    async def _add_object(self, stored: _Object, ends: LogEnds | None) -> None:
        """Verify and keep the wanted pieces. Without the `ends` of their cut, it reads their tail if it needs them."""
        located = stored.batches.located_pieces(stored.size)
        wanted = [
            (piece, position) for piece, position in located if self._is_wanted(piece.partition, stored.cut)
        ]
        pieces = [piece for piece, _ in wanted]
        try:
            last_epochs = await asyncio.to_thread(lambda: list(map(_verify, pieces)))
        except (FormatError, DecodeError) as error:
            raise FormatError(f"{stored.key} is damaged: {error}") from error
        if not all(epoch.is_exact for epoch in last_epochs):
            if ends is None:
                ends = (await load_tail(self._store, self._cluster_id, stored.cut)).ends
            last_epochs = [
                epoch.refined(piece, ends.get(piece.partition))
                for epoch, piece in zip(last_epochs, pieces, strict=True)
            ]
        async with self._writing:
            await asyncio.to_thread(self._write, stored, wanted, last_epochs)

    def _write(
        self, stored: _Object, pieces: Sequence[tuple[Piece, int]], last_epochs: Sequence[KnownEpoch]
    ) -> None:
        for (piece, position), last_epoch in zip(pieces, last_epochs, strict=True):
            batches = self._pieces.add(piece.data, stored.key, position)
            link = self._last_records.get(piece.partition, _NO_RECORD)
            record = _RECORD.pack(
                *stored.cut,
                piece.start_offset,
                piece.end_offset,
                piece.previous_epoch,
                *last_epoch,
                *batches,
                *link,
            )
            self._last_records[piece.partition] = self._scratch.append(record)

    def pieces_of(self, partition: PartitionId) -> list[ScratchPiece]:
        """Return a partition's pieces from the undamaged tails, by tail and offset. Blocks. Raises SourceFailed."""
        pieces = []
        link = self._last_records.get(partition, _NO_RECORD)
        while link != _NO_RECORD:
            fields = _RECORD.unpack(self._scratch.read(link))
            tail, link = PointName(*fields[:2]), Extent(*fields[11:])
            start_offset, end_offset, previous_epoch = fields[2:5]
            last_epoch, batches = KnownEpoch(*fields[5:7]), Extent(*fields[7:11])
            if tail not in self.damaged:
                pieces.append(
                    CheckedPiece(tail, start_offset, end_offset, previous_epoch, last_epoch, batches)
                )
        return sorted(pieces)


def is_commit_marker(batch: memoryview) -> bool | None:
    """Return whether a control batch commits, or None if it is no marker of a transaction. Raises DecodeError."""
    for record in iter_records(batch):
        marker = read_end_txn_marker(record)
        return None if marker is None else marker[0]
    # The cleaner empties a marker only after it has removed all aborted records of the transaction.
    return True


def _verify(piece: Piece) -> KnownEpoch:
    """Check a piece's batches, and return the epoch at its end. Raises FormatError, DecodeError."""
    data, verified_bytes = memoryview(piece.data), 0
    for position, header in iter_batches(data):
        _verify_batch(header, data[position : position + header.size])
        verified_bytes = position + header.size
    if verified_bytes != len(data):
        raise FormatError(f"the piece at offset {piece.start_offset} ends within a batch")
    return check_order(piece)


def _verify_batch(header: BatchHeader, batch: memoryview) -> None:
    if header.magic != MAGIC or header.last_offset_delta < 0 or not crc_ok(batch):
        raise FormatError(f"the batch at offset {header.base_offset} fails its checksum")
    if header.is_control:
        is_commit_marker(batch)
