"""Downloads tails, verifies their pieces, and finds the pieces of one partition again.

The objects arrive in any order, and each has pieces of many partitions. All pieces go into one scratch file. A record
after each piece links to the partition's previous record, so the memory grows with the partitions and not with the pieces.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from strandline_broker.errors import DecodeError
from strandline_broker.wire.batch import (
    MAGIC,
    BatchHeader,
    crc_ok,
    iter_batches,
    iter_records,
    read_end_txn_marker,
)
from strandline_cli.restore.tails.scratch import Extent, ScratchFile
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.log_ends import LogEnds
from strandline_tiered.formats.restore_point import PartitionId
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE, ObjectSlots
from strandline_tiered.stores.object_store import ObjectStore, Rejected
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.batches import Piece
from strandline_tiered.tails.chain import load_batches, load_tail
from strandline_tiered.tails.tail import BatchesRef, TailHead

UNREADABLE: Final = (FormatError, Rejected)
"""The errors after which a restore continues without a tail. It retries after any other error."""
_LARGE_OBJECTS_AT_ONCE: Final = 6
_MAX_PIECE_OFFSETS: Final = 1 << 30
"""A segment's indexes store offsets as 32-bit differences."""
_RECORD: Final = struct.Struct(">qqqqqq?qqIqqI")
"""The fields of a `ScratchPiece`, and then the extent of the partition's previous record."""
_NO_RECORD: Final = Extent(0, 0, 0)


class KnownEpoch(NamedTuple):
    """The leader epoch of one offset. If compaction has removed that offset, `epoch` may be only a lower limit."""

    epoch: int
    is_exact: bool = True

    def allows(self, epoch: int) -> bool:
        """Whether the offset may have been written in this epoch."""
        return epoch == self.epoch if self.is_exact else epoch >= self.epoch


class ScratchPiece(NamedTuple):
    """A verified `Piece` whose batches are in the scratch file."""

    tail: PointName
    start_offset: int
    end_offset: int
    previous_epoch: int
    last_epoch: KnownEpoch
    """The epoch of the offset before `end_offset`."""
    batches: Extent


def describe_unreadable(error: Exception, key: str) -> str:
    """Return a clause for one of `UNREADABLE` that occurred at a key. A FormatError has the key already."""
    return f"the bucket denies access to {key}: {error}" if isinstance(error, Rejected) else str(error)


class Download:
    """The pieces of one cluster for which `is_wanted(partition, name of the tail)` is true."""

    def __init__(
        self,
        store: ObjectStore,
        cluster_id: UUID,
        scratch: ScratchFile,
        is_wanted: Callable[[PartitionId, PointName], bool],
    ) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._scratch = scratch
        self._is_wanted = is_wanted
        self._slots = ObjectSlots(OBJECTS_AT_ONCE, _LARGE_OBJECTS_AT_ONCE)
        self._writing = asyncio.Lock()
        self._last_records: dict[PartitionId, Extent] = {}
        self._fetched: set[PointName] = set()
        """The tails that were requested, including the damaged ones."""
        self.damaged: dict[PointName, str] = {}
        """Why a tail cannot be used, as a clause that names a key."""

    async def fetch(self, heads: Iterable[TailHead]) -> None:
        """Download the tails that were not requested before. Raises Unavailable, SourceFailed."""
        new_heads = [head for head in heads if head.name not in self._fetched]
        self._fetched.update(head.name for head in new_heads)
        remaining = ((head, ref) for head in new_heads for ref in head.objects)

        async def work() -> None:
            for head, ref in remaining:
                try:
                    async with self._slots.slot(ref.size):
                        await self._fetch_object(head, ref)
                except UNREADABLE as error:
                    self.damaged[head.name] = describe_unreadable(error, head.key_of(self._cluster_id, ref))

        await run_workers(OBJECTS_AT_ONCE if new_heads else 0, work)

    async def _fetch_object(self, head: TailHead, ref: BatchesRef) -> None:
        batches = await load_batches(self._store, self._cluster_id, head, ref)
        pieces = [piece for piece in batches.pieces if self._is_wanted(piece.partition, head.name)]
        try:
            last_epochs = await asyncio.to_thread(lambda: list(map(_verify, pieces)))
        except (FormatError, DecodeError) as error:
            raise FormatError(f"{head.key_of(self._cluster_id, ref)} is damaged: {error}") from error
        if not all(epoch.is_exact for epoch in last_epochs):
            ends = (await load_tail(self._store, self._cluster_id, head.name)).ends
            last_epochs = [
                _refined(epoch, piece, ends) for epoch, piece in zip(last_epochs, pieces, strict=True)
            ]
        async with self._writing:
            await asyncio.to_thread(self._write, head.name, pieces, last_epochs)

    def _write(self, tail: PointName, pieces: Sequence[Piece], last_epochs: Sequence[KnownEpoch]) -> None:
        for piece, last_epoch in zip(pieces, last_epochs, strict=True):
            batches = self._scratch.append(piece.data)
            link = self._last_records.get(piece.partition, _NO_RECORD)
            record = _RECORD.pack(
                *tail,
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
            tail, link = PointName(*fields[:2]), Extent(*fields[10:])
            start_offset, end_offset, previous_epoch = fields[2:5]
            last_epoch, batches = KnownEpoch(*fields[5:7]), Extent(*fields[7:10])
            if tail not in self.damaged:
                pieces.append(
                    ScratchPiece(tail, start_offset, end_offset, previous_epoch, last_epoch, batches)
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
    if piece.end_offset - piece.start_offset > _MAX_PIECE_OFFSETS:
        raise FormatError(f"a piece has the offsets {piece.start_offset} to {piece.end_offset - 1}")
    data = memoryview(piece.data)
    # A log may start within its first batch.
    next_offset = 0 if piece.previous_epoch == NO_EPOCH else piece.start_offset
    epoch = max(piece.previous_epoch, 0)
    verified_bytes, is_exact = 0, False
    for position, header in iter_batches(data):
        _verify_batch(header, data[position : position + header.size])
        is_within_piece = piece.start_offset < header.next_offset <= piece.end_offset
        if not is_within_piece or header.base_offset < next_offset or header.leader_epoch < epoch:
            raise FormatError(f"the batch at offset {header.base_offset} is out of order")
        verified_bytes, next_offset, epoch = position + header.size, header.next_offset, header.leader_epoch
        # An empty batch can stand in for the records of several epochs.
        is_exact = next_offset == piece.end_offset and header.record_count > 0
    if verified_bytes != len(data):
        raise FormatError(f"the piece at offset {piece.start_offset} ends within a batch")
    return KnownEpoch(epoch, is_exact)


def _verify_batch(header: BatchHeader, batch: memoryview) -> None:
    if header.magic != MAGIC or header.last_offset_delta < 0 or not crc_ok(batch):
        raise FormatError(f"the batch at offset {header.base_offset} fails its checksum")
    if header.is_control:
        is_commit_marker(batch)


def _refined(last_epoch: KnownEpoch, piece: Piece, ends: LogEnds) -> KnownEpoch:
    """Return the exact epoch at the end of a piece if its tail records it."""
    end = ends.get(piece.partition)
    if end is not None and end.offset == piece.end_offset and last_epoch.allows(end.epoch):
        return KnownEpoch(end.epoch)
    return last_epoch
