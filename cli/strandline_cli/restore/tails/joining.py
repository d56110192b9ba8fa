"""Selects the pieces that continue a partition's manifest. This module only reads the scratch file.

A leader epoch has one leader, so two logs that have the same epoch at an offset are identical up to that offset. A piece
therefore *joins* the records before it if both agree on the epoch of the last of those records. After an unclean
election, the bucket can have two *branches* of a log, which differ from some offset on. Their epochs differ too, so their
pieces never join.

    manifest    |----------------|
    tail 8             |------------|            overlaps the manifest, and is used from its end on
    tail 9                          |-----|      joins tail 8
    tail 14                         |--------|   a later branch, which replaces tail 9

Records below the log start are invisible, so nothing needs to join them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from strandline_broker.wire.batch import iter_batches
from strandline_cli.restore.tails.download import ScratchPiece
from strandline_cli.restore.tails.scratch import ScratchFile
from strandline_tiered.formats.epochs import epoch_at
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import Manifest


class Continuation(NamedTuple):
    """What the tails add to a manifest."""

    log_start: int
    start_offset: int
    """The first offset to add, which is the manifest's end or else the log start."""
    pieces: Sequence[ScratchPiece]
    """Adjacent pieces, of which the first contains `start_offset`. There are none if the tails add no offset."""
    is_whole: bool
    """Whether the manifest and the pieces have the requested end, in its epoch."""
    first_unjoined: PointName | None
    """The lowest tail with a piece that did not join."""


def join(
    manifest: Manifest, pieces: Sequence[ScratchPiece], end: LogEnd, scratch: ScratchFile
) -> Continuation:
    """Continue a manifest toward `end`. `pieces` are ordered by tail and offset. Blocks. Raises SourceFailed."""
    log_start = max(manifest.log_start, end.log_start)
    start_offset = max(manifest.end_offset, log_start)
    joined: list[ScratchPiece] = []
    first_unjoined = None
    for piece in pieces:
        if piece.end_offset <= start_offset:
            joined.clear()  # Any piece so far belongs to an earlier and longer branch.
            continue
        kept_count = _count_up_to(joined, piece.start_offset)
        if kept_count:
            is_joined = _follows(joined[kept_count - 1], piece)
        elif start_offset == log_start:
            is_joined = piece.start_offset <= log_start
        else:
            is_joined = _follows_manifest(manifest, piece, scratch)
        if is_joined:
            joined[kept_count:] = [piece]
        elif first_unjoined is None:
            first_unjoined = piece.tail
    del joined[_count_up_to(joined, end.offset) :]
    if joined:
        is_whole = joined[-1].end_offset == end.offset and joined[-1].last_epoch.allows(end.epoch)
    else:
        is_whole = end.offset <= log_start or _has_end(manifest, end)
    return Continuation(log_start, start_offset, joined, is_whole, first_unjoined)


def _count_up_to(pieces: Sequence[ScratchPiece], offset: int) -> int:
    return bisect_right(pieces, offset, key=lambda piece: piece.end_offset)


def _has_end(manifest: Manifest, end: LogEnd) -> bool:
    return end.offset <= manifest.end_offset and epoch_at(manifest.epochs, end.offset - 1) == end.epoch


def _follows(earlier: ScratchPiece, piece: ScratchPiece) -> bool:
    return piece.start_offset == earlier.end_offset and earlier.last_epoch.allows(piece.previous_epoch)


def _follows_manifest(manifest: Manifest, piece: ScratchPiece, scratch: ScratchFile) -> bool:
    """Whether a piece that ends after the manifest reaches back to it, and agrees on the epoch of its last record."""
    last_offset = manifest.end_offset - 1
    stored_epoch = epoch_at(manifest.epochs, last_offset)
    if piece.start_offset >= manifest.end_offset:
        return piece.start_offset == manifest.end_offset and piece.previous_epoch == stored_epoch
    # If compaction has removed that record from the piece, the batches around it limit its epoch.
    lowest_epoch = piece.previous_epoch
    for _, header in iter_batches(scratch.read(piece.batches)):
        if header.base_offset > last_offset:
            return lowest_epoch <= stored_epoch <= header.leader_epoch
        if header.record_count and header.last_offset >= last_offset:
            return header.last_offset == last_offset and header.leader_epoch == stored_epoch
        lowest_epoch = header.leader_epoch
    return lowest_epoch <= stored_epoch <= piece.last_epoch.epoch
