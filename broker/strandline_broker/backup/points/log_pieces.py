"""Stores the records from a manifest's end to a cut as pieces of a point (docs/design/backup.md#the-next-point).

A segment is uploaded only when all of its transactions have ended, which can take many minutes. The leader then stores the
batches that the manifest lacks, so that the point need not wait. It keeps the previous point's pieces as far as they still
continue the manifest, so each batch is stored once.
"""

import asyncio
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.cuts.pieces import PIECE_BYTES, PieceReader, obstacle_to_continuing
from strandline_protocol.batch import iter_batches
from strandline_tiered.formats.epochs import NO_EPOCH, epoch_at
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.point_pieces import Origin, PiecesRef
from strandline_tiered.stores.object_store import put_verified
from strandline_tiered.tails.batches import MAX_BATCHES_BYTES, Piece, encode_batches

if TYPE_CHECKING:
    from collections.abc import Sequence

    from strandline_broker.replica.partition import Partition
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.keys import ManifestName, PointName


class PiecesPlan(NamedTuple):
    """What the bucket has of a partition. New pieces lead from `stored_end` to `end`."""

    manifest: ManifestName | None
    kept: tuple[PiecesRef, ...]
    stored_end: LogEnd
    end: LogEnd


def plan_pieces(archiver: Archiver, end: LogEnd, previous: Sequence[PiecesRef]) -> PiecesPlan | None:
    """Return how pieces can cover a partition up to `end`, or None if they cannot. `previous` are the last point's."""
    partition, manifest = archiver.partition, archiver.state.stored
    if partition.high_watermark < end.offset or archiver.losses:
        return None
    if manifest is not None and manifest.end_offset > end.log_start:
        name = manifest.name
        uploaded = LogEnd(manifest.end_offset, epoch_at(manifest.epochs, manifest.end_offset - 1))
    elif partition.log.start_offset <= end.log_start:
        name, uploaded = None, LogEnd()
    else:
        return None  # Only the bucket has the first records, and this leader has no stored manifest.
    kept = tuple(ref for ref in previous if ref.end_offset > max(uploaded.offset, end.log_start))
    if kept and _continue(kept, max(uploaded.offset, end.log_start), partition, end):
        return PiecesPlan(name, kept, _end_of(kept), end)
    return None if obstacle_to_continuing(partition, uploaded, end) else PiecesPlan(name, (), uploaded, end)


def _end_of(refs: Sequence[PiecesRef]) -> LogEnd:
    return LogEnd(refs[-1].end_offset, refs[-1].last_epoch)


def _continue(refs: Sequence[PiecesRef], first_offset: int, partition: Partition, end: LogEnd) -> bool:
    """Return whether stored pieces have this log's records from `first_offset` on, and the log continues them."""
    has_gap = any(earlier.end_offset < later.start_offset for earlier, later in pairwise(refs))
    return (
        refs[0].start_offset <= first_offset
        and not has_gap
        and not obstacle_to_continuing(partition, _end_of(refs), end)
    )


async def store_from_log(tiering: Tiering, point: PointName, reader: PieceReader) -> list[PiecesRef]:
    """Store all that a reader has, one object at a time. Raises LagError, ObjectStoreError."""
    refs: list[PiecesRef] = []
    while not reader.is_done:
        pieces, size = [], 0
        while not reader.is_done and size + PIECE_BYTES <= MAX_BATCHES_BYTES:
            pieces.append(await reader.read())
            size += len(pieces[-1].data)
            await asyncio.sleep(0)
        refs.append(await store_pieces(tiering, point, Origin.LOG, len(refs), pieces))
    return refs


async def store_pieces(
    tiering: Tiering, point: PointName, origin: Origin, number: int, pieces: Sequence[Piece]
) -> PiecesRef:
    """Store consecutive pieces of one partition as one object. Raises ObjectStoreError."""
    first, last = pieces[0], pieces[-1]
    content = encode_batches(point, pieces, {})
    size = sum(map(len, content))
    last_epoch = max((header.leader_epoch for _, header in iter_batches(last.data)), default=NO_EPOCH)
    ref = PiecesRef(
        first.partition, point, origin, number, first.start_offset, last.end_offset, last_epoch, size
    )
    await tiering.uploader.pace.take(size)
    await put_verified(tiering.store, ref.key(tiering.cluster_id), content)
    return ref
