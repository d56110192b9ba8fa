"""Computes the digests of the committed records that only the source's tails have. This module only reads.

It shares no logic with the restore, which joins pieces from the oldest on and lists the aborted transactions. This module
reads the tails from the newest to the oldest. It thus meets each marker before the records of its transaction, and a later
branch of a log before an earlier one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from strandline_broker.errors import DecodeError
from strandline_broker.wire.batch import crc_ok, iter_batches, iter_records, read_end_txn_marker
from strandline_cli.drill.digest import Digest, Span, read_aborts
from strandline_cli.restore.source import Source
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.point_cut import OpenTransaction
from strandline_tiered.formats.restore_point import PartitionId
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.batches import Batches, Piece
from strandline_tiered.tails.chain import load_batches
from strandline_tiered.tails.tail import BatchesRef, TailHead

_OBJECTS_AT_ONCE: Final = 8


class TailSpan(NamedTuple):
    """The offsets of one partition that a restore must bring back from the tails up to `tail`."""

    key: str
    """The key of that tail."""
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


async def digest_tails(
    source: Source, heads: Sequence[TailHead], spans: Iterable[TailSpan]
) -> dict[TailSpan, Digest]:
    """Return the digests of the spans that `heads` cover completely. Raises FormatError, ObjectStoreError."""
    readers = {
        span.partition: _BackwardReader(span, await _uncommitted_at_end(source, span)) for span in spans
    }
    digests: dict[TailSpan, Digest] = {}
    objects = [(head, ref) for head in reversed(heads) for ref in reversed(head.objects)]
    for first in range(0, len(objects), _OBJECTS_AT_ONCE):
        if not readers:
            break
        window = objects[first : first + _OBJECTS_AT_ONCE]
        for (head, ref), batches in zip(window, await _load(source, window), strict=True):
            for piece in reversed(batches.pieces):
                reader = readers.get(piece.partition)
                if reader is None:
                    continue
                try:
                    reader.add(head.name, piece)
                except DecodeError as error:
                    raise FormatError(f"{head.key_of(source.cluster_id, ref)}: {error}") from error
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


async def _load(source: Source, objects: Sequence[tuple[TailHead, BatchesRef]]) -> list[Batches]:
    remaining = enumerate(objects)
    loaded: dict[int, Batches] = {}

    async def work() -> None:
        for index, (head, ref) in remaining:
            loaded[index] = await load_batches(source.bucket, source.cluster_id, head, ref)

    await run_workers(len(objects), work)
    return [loaded[index] for index in range(len(objects))]
