"""Selects the pieces that continue a partition's manifest. The restore and `tier verify --deep` both use it.

A leader epoch has one leader, so two logs that have the same epoch at an offset are identical up to that offset. A piece
therefore *joins* the records before it if both agree on the epoch of the last of those records. After an unclean
election, the bucket can have two *branches* of a log, which differ from some offset on. Their epochs differ too, so their
pieces never join.

    manifest    |----------------|
    tail 8             |------------|            overlaps the manifest, and is used from its end on
    tail 9                          |-----|      joins tail 8
    tail 14                         |--------|   a later branch, which replaces tail 9

A restore point's own pieces continue the manifest first. Like the manifest, they stay, and a piece that overlaps them is
used from their end on. Records below the log start are invisible, so nothing needs to join them.
"""

import struct
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import NO_EPOCH, epoch_at
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.tails.batches import Piece

_MAX_PIECE_OFFSETS: Final = 1 << 30
"""A segment's indexes store offsets as 32-bit differences."""
_BATCH: Final = struct.Struct(">qii7xi30xi")
"""From a batch header: the base offset, the length after that field, the epoch, the last offset delta and the records."""
_BATCH_PREFIX_BYTES: Final = 12


class KnownEpoch(NamedTuple):
    """The leader epoch of one offset. If compaction has removed that offset, `epoch` may be only a lower limit."""

    epoch: int
    is_exact: bool = True

    def allows(self, epoch: int) -> bool:
        """Whether the offset may have been written in this epoch."""
        return epoch == self.epoch if self.is_exact else epoch >= self.epoch

    def refined(self, piece: Piece, end: LogEnd | None) -> KnownEpoch:
        """Return the exact epoch at the end of a piece, if its tail or point records it in `end`."""
        if end is not None and end.offset == piece.end_offset and self.allows(end.epoch):
            return KnownEpoch(end.epoch)
        return self


class CheckedPiece[Location](NamedTuple):
    """A `Piece` that has passed `check_order`, without its batches."""

    tail: PointName
    """The name of its tail, or of the restore point that names it."""
    start_offset: int
    end_offset: int
    previous_epoch: int
    last_epoch: KnownEpoch
    """The epoch of the offset before `end_offset`."""
    batches: Location
    """Where the caller finds the batches again."""


class _Batch(NamedTuple):
    base_offset: int
    last_offset: int
    epoch: int
    record_count: int


def _batches_of(data: bytes | memoryview) -> Iterator[_Batch]:
    position = 0
    while position < len(data):
        base_offset, length, epoch, last_offset_delta, record_count = _BATCH.unpack_from(data, position)
        yield _Batch(base_offset, base_offset + last_offset_delta, epoch, record_count)
        position += _BATCH_PREFIX_BYTES + length


def check_order(piece: Piece) -> KnownEpoch:
    """Check the offsets and epochs of a piece with intact batches, and return the epoch at its end. Raises FormatError."""
    if piece.end_offset - piece.start_offset > _MAX_PIECE_OFFSETS:
        raise FormatError(f"a piece has the offsets {piece.start_offset} to {piece.end_offset - 1}")
    # A log may start within its first batch.
    next_offset = 0 if piece.previous_epoch == NO_EPOCH else piece.start_offset
    epoch, is_exact = max(piece.previous_epoch, 0), False
    for batch in _batches_of(piece.data):
        is_within_piece = piece.start_offset <= batch.last_offset < piece.end_offset
        if not is_within_piece or batch.base_offset < next_offset or batch.epoch < epoch:
            raise FormatError(f"the batch at offset {batch.base_offset} is out of order")
        next_offset, epoch = batch.last_offset + 1, batch.epoch
        # An empty batch can stand in for the records of several epochs.
        is_exact = next_offset == piece.end_offset and batch.record_count > 0
    return KnownEpoch(epoch, is_exact)


@dataclass(frozen=True, slots=True)
class Continuation[Location]:
    """What the tails add to a manifest."""

    log_start: int
    start_offset: int
    """The first offset to add, which is the manifest's end or else the log start."""
    pieces: Sequence[CheckedPiece[Location]]
    """Pieces without gaps, of which the first contains `start_offset`. There are none if the tails add no offset."""
    is_whole: bool
    """Whether the manifest and the pieces have the requested end, in its epoch."""
    first_unjoined: PointName | None
    """The lowest tail or point with a piece that did not join."""


async def join[Location](
    manifest: Manifest,
    pieces: Sequence[CheckedPiece[Location]],
    end: LogEnd,
    read: Callable[[Location], Awaitable[bytes | memoryview]],
    point: PointName | None,
) -> Continuation[Location]:
    """Continue a manifest toward `end`. Raises like `read`, which returns the batches of a piece.

    `pieces` are ordered by tail and offset. Those with the name `point` are the restore point's.
    """
    log_start = max(manifest.log_start, end.log_start)
    start_offset = max(manifest.end_offset, log_start)
    joined: list[CheckedPiece[Location]] = []
    fixed_count = 0  # The joined pieces up to the point's last one, which no tail replaces.
    first_unjoined = None
    for piece in pieces:
        fixed = joined[fixed_count - 1] if fixed_count else None
        if piece.end_offset <= (fixed.end_offset if fixed else start_offset):
            del joined[fixed_count:]  # Any other piece so far belongs to an earlier and longer branch.
            continue
        kept_count = max(_count_up_to(joined, piece.start_offset), fixed_count)
        if fixed and piece.start_offset < fixed.end_offset:
            is_joined = await _continues(fixed.end_offset, fixed.last_epoch.epoch, piece, read)
        elif kept_count:
            is_joined = _follows(joined[kept_count - 1], piece)
        elif start_offset == log_start:
            is_joined = piece.start_offset <= log_start
        else:
            is_joined = await _continues(
                start_offset, epoch_at(manifest.epochs, start_offset - 1), piece, read
            )
        if is_joined:
            joined[kept_count:] = [piece]
            if piece.tail == point:
                fixed_count = len(joined)
        elif first_unjoined is None:
            first_unjoined = piece.tail
    del joined[_count_up_to(joined, end.offset) :]
    if joined:
        is_whole = joined[-1].end_offset == end.offset and joined[-1].last_epoch.allows(end.epoch)
    else:
        is_whole = end.offset <= log_start or _has_end(manifest, end)
    return Continuation(log_start, start_offset, joined, is_whole, first_unjoined)


def _count_up_to[Location](pieces: Sequence[CheckedPiece[Location]], offset: int) -> int:
    return bisect_right(pieces, offset, key=lambda piece: piece.end_offset)


def _has_end(manifest: Manifest, end: LogEnd) -> bool:
    return end.offset <= manifest.end_offset and epoch_at(manifest.epochs, end.offset - 1) == end.epoch


def _follows[Location](earlier: CheckedPiece[Location], piece: CheckedPiece[Location]) -> bool:
    return piece.start_offset == earlier.end_offset and earlier.last_epoch.allows(piece.previous_epoch)


async def _continues[Location](
    end_offset: int,
    stored_epoch: int,
    piece: CheckedPiece[Location],
    read: Callable[[Location], Awaitable[bytes | memoryview]],
) -> bool:
    """Whether a piece that ends after `end_offset` reaches back to it, and agrees on the epoch of the record before it."""
    last_offset = end_offset - 1
    if piece.start_offset >= end_offset:
        return piece.start_offset == end_offset and piece.previous_epoch == stored_epoch
    # If compaction has removed that record from the piece, the batches around it limit its epoch.
    lowest_epoch = piece.previous_epoch
    for batch in _batches_of(await read(piece.batches)):
        if batch.base_offset > last_offset:
            return lowest_epoch <= stored_epoch <= batch.epoch
        if batch.record_count and batch.last_offset >= last_offset:
            return batch.last_offset == last_offset and batch.epoch == stored_epoch
        lowest_epoch = batch.epoch
    return lowest_epoch <= stored_epoch <= piece.last_epoch.epoch
