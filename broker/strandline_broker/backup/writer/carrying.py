"""Copies the records of single partitions from the old chain into a new point (docs/design/backup.md#the-next-point).

A new point deletes the lower tails. They may have the only copy of two kinds of records, which the writer therefore first
stores as pieces of the point:

- the last records of a partition that lags in the point;
- the records that an unclean election has replaced.

It copies only what the partition's newest manifest and the previous point's pieces lack, so each batch is copied once.

Replaced records are kept for 24 hours, and no restore applies them. If the old chain lacks some of a lagging partition's
records, the point has no end for it, and the intact records are kept like replaced ones. Neither kind expires while its
partition lags.
"""

import logging
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.cuts.lags import Start
from strandline_broker.backup.points.log_pieces import store_pieces
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.point_pieces import Origin, PiecesRef
from strandline_tiered.reading.inspection import newest_manifest, read_manifest
from strandline_tiered.stores.object_store import Rejected
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.batches import MAX_BATCHES_BYTES, Piece
from strandline_tiered.tails.chain import (
    FoundTails,
    chain_of,
    find_tails,
    load_batches,
    load_pieces,
    load_tail,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.keys import PartitionKeys, PointName
    from strandline_tiered.formats.log_ends import LogEnd
    from strandline_tiered.formats.restore_point import PartitionId, Point
    from strandline_tiered.tails.tail import TailHead

logger = logging.getLogger(__name__)

_READS_AT_ONCE = 8


class OldChain(NamedTuple):
    """The previous point, and its tails below the new point."""

    point: Point
    heads: tuple[TailHead, ...]
    start: Start
    """The last cut of these."""
    is_intact: bool
    """Whether no later tail is unusable."""


async def load_old_chain(tiering: Tiering, point: Point, below: PointName | None = None) -> OldChain | None:
    """Return the chain of a point, or None if the point has none of this cluster. Raises ObjectStoreError."""
    store, cluster_id = tiering.store, tiering.cluster_id
    if point.ends is None or point.name.epoch < store.ownership.takeover_epoch:
        return None
    found = await find_tails(store, cluster_id, point.name)
    if below is not None:
        found = FoundTails(
            {name: head for name, head in found.whole.items() if name < below},
            {name: problem for name, problem in found.unusable.items() if name < below},
        )
    heads, problem = chain_of(found, cluster_id, point.name)
    try:
        if heads:
            return OldChain(
                point,
                heads,
                Start.at_tail(await load_tail(store, cluster_id, heads[-1].name), point),
                not problem,
            )
    except FormatError as error:
        problem = str(error)
    return OldChain(point, (), Start.at_point(point), not problem)


@dataclass(slots=True)
class _Copy:
    """The progress of one partition."""

    end: LogEnd
    next_offset: int
    """The first offset that is neither stored nor in `buffer`."""
    refs: list[PiecesRef] = field(default_factory=list)
    buffer: list[Piece] = field(default_factory=list)
    buffered_bytes: int = 0
    has_gap: bool = False

    def advance(self, start_offset: int, end_offset: int) -> bool:
        """Move past a range of offsets, and return True, if it adds any up to the end."""
        if not self.next_offset < end_offset <= self.end.offset:
            return False
        self.has_gap |= start_offset > self.next_offset
        self.next_offset = end_offset
        return True


class Copied(NamedTuple):
    """The pieces of one partition. `is_complete` means that they lead from its newest manifest to its end."""

    refs: tuple[PiecesRef, ...]
    is_complete: bool


class ChainCopier:
    """Copies from one chain into the point `name`, with at most two objects' worth of pieces in memory."""

    def __init__(self, tiering: Tiering, chain: OldChain, name: PointName, *, trusts_pieces: bool) -> None:
        """Without `trusts_pieces`, the previous point's pieces are read before they are named again."""
        self._tiering = tiering
        self._chain = chain
        self._name = name
        self._trusts_pieces = trusts_pieces
        self._copies: dict[PartitionId, _Copy] = {}
        self._buffered_bytes = 0

    async def copy(self, partitions: Mapping[PartitionId, PartitionKeys]) -> dict[PartitionId, Copied]:
        """Return the pieces of those partitions that have an end in the chain. Raises ObjectStoreError."""
        remaining = iter(partitions.items())

        async def begin_copies() -> None:
            for key, keys in remaining:
                if key in self._chain.start.ends:
                    self._copies[key] = await self._begin(key, keys)

        await run_workers(_READS_AT_ONCE, begin_copies)
        for head in self._chain.heads:
            try:
                await self._copy_tail(head)
            except FormatError as error:
                logger.error("the restore point cannot keep the records of a tail, because %s", error)
        for copy in self._copies.values():
            await self._store(copy)
        return {
            key: Copied(tuple(copy.refs), copy.next_offset >= copy.end.offset and not copy.has_gap)
            for key, copy in self._copies.items()
        }

    async def _begin(self, key: PartitionId, keys: PartitionKeys) -> _Copy:
        end = self._chain.start.ends[key]
        copy = _Copy(end, end.log_start)
        if end.log_start < end.offset:
            copy.next_offset = max(end.log_start, await self._uploaded_end(keys, end))
        for ref in self._chain.point.pieces.get(key, ()):
            if await self._is_usable(ref) and copy.advance(ref.start_offset, ref.end_offset):
                copy.refs.append(ref)
        return copy

    async def _uploaded_end(self, keys: PartitionKeys, end: LogEnd) -> int:
        """Return the offset up to which the newest manifest has the same records as the chain, or 0 if it is unusable."""
        store = self._tiering.store
        try:
            name = await newest_manifest(store, keys)
            manifest = await read_manifest(store, keys, name) if name is not None else None
        except (FormatError, Rejected) as error:
            logger.warning(
                "the newest manifest of %s-%d cannot be read: %s", keys.topic, keys.partition, error
            )
            return 0
        if manifest is None:
            return 0
        later_epochs = (start_offset for epoch, start_offset in manifest.epochs if epoch > end.epoch)
        return next(later_epochs, manifest.end_offset)

    async def _is_usable(self, ref: PiecesRef) -> bool:
        try:
            if not self._trusts_pieces:
                await load_pieces(self._tiering.store, self._tiering.cluster_id, ref)
        except FormatError as error:
            logger.error("the restore point cannot keep records of the previous one, because %s", error)
            return False
        return True

    async def _copy_tail(self, head: TailHead) -> None:
        store, cluster_id = self._tiering.store, self._tiering.cluster_id
        unfinished = {key: copy for key, copy in self._copies.items() if copy.next_offset < copy.end.offset}
        if not unfinished:
            return
        tail = await load_tail(store, cluster_id, head.name)
        wanted = {
            key: copy
            for key, copy in unfinished.items()
            if key not in tail.lagging and key in tail.ends and tail.ends[key].offset > copy.next_offset
        }
        if not wanted:
            return
        for ref in head.objects:
            for piece in (await load_batches(store, cluster_id, head, ref)).pieces:
                copy = wanted.get(piece.partition)
                if copy is not None and copy.advance(piece.start_offset, piece.end_offset):
                    await self._add(copy, piece)

    async def _add(self, copy: _Copy, piece: Piece) -> None:
        size = len(piece.data)
        if copy.buffered_bytes + size > MAX_BATCHES_BYTES:
            await self._store(copy)
        copy.buffer.append(
            piece._replace(data=bytes(piece.data))
        )  # A view would keep the tail's whole object.
        copy.buffered_bytes += size
        self._buffered_bytes += size
        if self._buffered_bytes > 2 * MAX_BATCHES_BYTES:
            await self._store(max(self._copies.values(), key=lambda other: other.buffered_bytes))

    async def _store(self, copy: _Copy) -> None:
        if not copy.buffer:
            return
        number = sum(ref.point == self._name for ref in copy.refs)
        copy.refs.append(await store_pieces(self._tiering, self._name, Origin.CHAIN, number, copy.buffer))
        self._buffered_bytes -= copy.buffered_bytes
        copy.buffer, copy.buffered_bytes = [], 0
