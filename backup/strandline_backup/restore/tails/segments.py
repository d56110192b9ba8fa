"""Builds segment objects from the pieces that continue a manifest. This module writes only to the scratch file.

Each object must list every aborted transaction that overlaps it, even if the marker is in a later object. The first
pass therefore walks over all batches, divides them into segments, and follows the transactions. The second pass builds
one object at a time. The batches stay where they are in the `PieceStore`, and only the trailer is added.

An object's name is a hash of its content, so two attempts never write different bytes under one key (invariant 4).
"""

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from crc32c import crc32c

from strandline_backup.restore.tails.download import ScratchPiece, is_commit_marker
from strandline_backup.restore.tails.piece_store import PieceStore
from strandline_backup.restore.tails.scratch import Extent
from strandline_broker.log.state.transactions import AbortedTransaction, Transactions, encode_aborted
from strandline_broker.seams.threads import sharing_gil
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_protocol.batch import NO_TIMESTAMP, BatchHeader, build_batch, iter_batches
from strandline_tiered.formats.epochs import NO_EPOCH, EpochStart, History
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.manifest import Entry
from strandline_tiered.formats.point_cut import Cut, OpenTransaction
from strandline_tiered.formats.point_objects import aborted_index, producer_snapshot
from strandline_tiered.segment_builder import SegmentContent, build_segment
from strandline_tiered.tails.joining import Continuation

SEGMENT_BYTES = 64 << 20
"""A segment ends before the piece that would make it larger. The segment that is being built is in memory."""
_SEGMENT_OFFSETS: Final = 1 << 30
"""A segment ends once it spans this many offsets, because its indexes store them as 32-bit differences."""
_INDEX_INTERVAL_BYTES: Final = 4096


class ScratchSegment(NamedTuple):
    """A segment object whose content is the concatenation of `extents`."""

    entry: Entry
    extents: Sequence[Extent]


@dataclass(slots=True)
class _Draft:
    """The batches of one segment, and the state of the log at its end."""

    start_offset: int
    end_offset: int
    extents: list[Extent] = field(default_factory=list)
    log_bytes: int = 0
    max_timestamp: int = NO_TIMESTAMP
    epochs: History = ()
    open_transactions: tuple[OpenTransaction, ...] = ()

    def has_room_for(self, extent: Extent) -> bool:
        is_too_wide = self.end_offset - self.start_offset >= _SEGMENT_OFFSETS
        return self.log_bytes + extent.size <= SEGMENT_BYTES and not is_too_wide


class _Walk:
    """The leader epochs and transactions of a log, up to the last batch that `add` has received."""

    def __init__(self, epochs: History, open_transactions: Sequence[OpenTransaction]) -> None:
        self.epochs = epochs
        self.open: dict[int, OpenTransaction] = {}
        """By producer id, oldest first."""
        self._transactions = Transactions()
        for transaction in open_transactions:
            self._begin(transaction)

    @property
    def aborted(self) -> list[AbortedTransaction]:
        return self._transactions.aborted

    def add(self, header: BatchHeader, batch: memoryview, start_offset: int) -> None:
        """Follow the next batch. `start_offset` is where the previous batch ended."""
        if not self.epochs:
            self.epochs = (EpochStart(header.leader_epoch, min(start_offset, header.base_offset)),)
        elif header.leader_epoch > self.epochs[-1].epoch:
            self.epochs += (EpochStart(header.leader_epoch, header.base_offset),)
        if header.is_control:
            self._end(header, is_commit_marker(batch))
        elif header.is_transactional and header.producer_id not in self.open:
            self._begin(OpenTransaction(header.producer_id, header.producer_epoch, header.base_offset))

    def _begin(self, transaction: OpenTransaction) -> None:
        self.open[transaction.producer_id] = transaction
        self._transactions.begin(transaction.producer_id, transaction.first_offset)

    def _end(self, marker: BatchHeader, is_commit: bool | None) -> None:
        if is_commit is None or marker.producer_id not in self.open:
            return
        first_offset = self.open.pop(marker.producer_id).first_offset
        self._transactions.end(marker.producer_id, first_offset, marker.base_offset, committed=is_commit)
        self._transactions.keep()
        self._transactions.settle(marker.next_offset)


class SegmentBuilder:
    """Builds the segments of a continuation with at least one piece. Call `walk`, and then `build`.

    Both raise like `PieceStore`. `epochs` and `open_transactions` describe the log before the continuation.
    """

    def __init__(
        self,
        store: PieceStore,
        keys: PartitionKeys,
        continuation: Continuation[Extent],
        epochs: History,
        open_transactions: Sequence[OpenTransaction],
    ) -> None:
        self._store = store
        self._scratch = store.scratch
        self._keys = keys
        self._continuation = continuation
        self._walk = _Walk(epochs, open_transactions)
        self._drafts = [_Draft(continuation.start_offset, continuation.start_offset)]
        self._walked_until = continuation.start_offset
        """The end of the last piece that was walked."""

    async def walk(self) -> None:
        """Take the first pass."""
        for pieces in _in_portions(self._continuation.pieces):
            data = await self._store.read([piece.batches for piece in pieces])
            await asyncio.to_thread(self._add_pieces, pieces, data)

    @property
    def epochs(self) -> History:
        """The leader epochs of the extended log."""
        return self._walk.epochs

    @property
    def open_transactions(self) -> Mapping[int, OpenTransaction]:
        """The transactions without a marker at the end of the extended log, by producer id."""
        return self._walk.open

    async def build(
        self, to_abort: tuple[OpenTransaction, ...], to_commit: tuple[OpenTransaction, ...]
    ) -> AsyncIterator[ScratchSegment]:
        """Yield the objects. The new leader will end the open transactions as the two arguments say."""
        last = self._drafts[-1]
        # The leader writes the markers in the order of the snapshot, and `aborted_index` expects the aborts first.
        last.open_transactions = (*to_abort, *to_commit)
        cut = Cut(last.end_offset, None, to_abort)
        for draft in self._drafts:
            later_aborts = (abort for abort in self._walk.aborted if abort.last_offset >= draft.start_offset)
            aborted = aborted_index(encode_aborted(later_aborts), draft.end_offset, cut)
            log = b"".join(await self._store.read(draft.extents))
            yield await asyncio.to_thread(self._build, draft, log, aborted)

    def _add_pieces(self, pieces: Sequence[ScratchPiece], data: Sequence[bytes]) -> None:
        for piece, batches in zip(pieces, data, strict=True):
            self._add_piece(piece, memoryview(batches))
        if pieces[-1] == self._continuation.pieces[-1]:
            self._fill_last_gap()

    def _add_piece(self, piece: ScratchPiece, data: memoryview) -> None:
        """Add the batches that neither the manifest nor an earlier piece has."""
        start_offset, self._walked_until = self._walked_until, piece.end_offset
        skipped_bytes = 0
        for _, header in iter_batches(data):
            is_overlapping = header.base_offset < start_offset < header.next_offset
            if header.base_offset >= start_offset or (
                is_overlapping and start_offset == self._continuation.log_start
            ):
                break
            skipped_bytes += header.size
            if is_overlapping:
                # Only an empty batch can cross the end of the earlier records, because `join` rejects any other.
                self._add_empty_batch(start_offset, header.next_offset, header.leader_epoch)
        extent, data = piece.batches, data[skipped_bytes:]
        if skipped_bytes:
            extent = Extent(extent.position + skipped_bytes, len(data), crc32c(data), extent.location)
        self._add(extent, data)

    def _fill_last_gap(self) -> None:
        """Cover a gap at the end with an empty batch, because a reader needs a batch at or after each offset."""
        last_piece, covered_until = self._continuation.pieces[-1], self._drafts[-1].end_offset
        for start_offset in range(covered_until, last_piece.end_offset, _SEGMENT_OFFSETS):
            end_offset = min(start_offset + _SEGMENT_OFFSETS, last_piece.end_offset)
            self._add_empty_batch(start_offset, end_offset, last_piece.last_epoch.epoch)

    def _add_empty_batch(self, start_offset: int, end_offset: int, epoch: int) -> None:
        epoch = max(epoch, self.epochs[-1].epoch if self.epochs else NO_EPOCH)
        batch = build_batch((), base_offset=start_offset, last_offset=end_offset - 1, leader_epoch=epoch)
        self._add(self._scratch.append(batch), memoryview(batch))

    def _add(self, extent: Extent, data: memoryview) -> None:
        if not extent.size:
            return
        draft = self._drafts[-1]
        if draft.extents and not draft.has_room_for(extent):
            draft.open_transactions = tuple(self._walk.open.values())
            draft = _Draft(draft.end_offset, draft.end_offset)
            self._drafts.append(draft)
        for position, header in iter_batches(data):
            self._walk.add(header, data[position : position + header.size], draft.end_offset)
            draft.end_offset = header.next_offset
            draft.max_timestamp = max(draft.max_timestamp, header.max_timestamp)
        draft.extents.append(extent)
        draft.log_bytes += extent.size
        draft.epochs = self._walk.epochs

    def _build(self, draft: _Draft, log: bytes, aborted: bytes) -> ScratchSegment:
        content = SegmentContent(
            log=log,
            offsets=range(draft.start_offset, draft.end_offset),
            leader_epoch=draft.epochs[-1].epoch,
            aborted_transactions=aborted,
            epochs=draft.epochs,
            producers=producer_snapshot(draft.open_transactions, draft.max_timestamp),
        )
        headers = sharing_gil(iter_batches(log))
        entry, trailer = build_segment(
            self._keys, content, headers, BatchCheck, index_interval_bytes=_INDEX_INTERVAL_BYTES
        )
        return ScratchSegment(entry, [*draft.extents, self._scratch.append(trailer)])


def _in_portions(pieces: Sequence[ScratchPiece]) -> Iterator[list[ScratchPiece]]:
    """Yield consecutive pieces that together are no larger than a segment, or else a single piece."""
    portion: list[ScratchPiece] = []
    portion_bytes = 0
    for piece in pieces:
        if portion and portion_bytes + piece.batches.size > SEGMENT_BYTES:
            yield portion
            portion, portion_bytes = [], 0
        portion.append(piece)
        portion_bytes += piece.batches.size
    yield portion
