"""Finds the time up to which a cluster's tails are usable, for `tier ls` and `tier verify` (docs/design/tails.md).

The default check loads the chain of the newest restore point, which compares the sizes of all its objects. A *deep* check
also reads them. It verifies every batch, and checks that each partition's pieces leave no gap between the point and the
last tail.

Brokers may run meanwhile. They store further tails, and delete all of them after the next point. Damage is therefore
reported only if the point is still the newest afterwards. Abandoned `.batches` objects and tails below the point are
normal, and are ignored.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import SegmentName
from strandline_tiered.formats.log_ends import LogEnd, LogEnds
from strandline_tiered.formats.manifest import NO_TIMESTAMP, Entry
from strandline_tiered.formats.restore_point import PartitionId, Point, load_newest_point
from strandline_tiered.reading.segment_check import MakeLogCheck
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.stores.workers import for_each
from strandline_tiered.tails.batches import Piece
from strandline_tiered.tails.chain import Chain, load_batches, load_chain, load_tail
from strandline_tiered.tails.tail import BatchesRef, StoredTail, TailHead

_ATTEMPTS = 5
"""The number of checks that a running cluster may overtake before the result is given without a problem."""
_OBJECTS_AT_ONCE = 4
_MAX_EPOCH = (1 << 31) - 1


@dataclass(frozen=True, slots=True)
class ChainOverview:
    """The usable tails after a cluster's newest restore point. Times are Unix milliseconds."""

    cluster_id: UUID
    point_at_ms: int
    restorable_at_ms: int
    """The time of the last usable tail, or of the point if there is none."""
    tails: int
    size: int
    """The bytes of the tails' `.batches` objects."""
    problem: str = ""
    """Why a later tail cannot be used, as a clause that begins with a key."""


async def check_tails(
    store: ObjectStore, cluster_id: UUID, log_check: MakeLogCheck | None = None
) -> ChainOverview | None:
    """Check a cluster's tails, deeply if `log_check` is given. Raises Rejected, Unavailable.

    Returns None if the cluster has no restore point that tails could continue.
    """
    overview = None
    for _ in range(_ATTEMPTS):
        point = await _load_base(store, cluster_id)
        if point is None:
            return None
        chain = await load_chain(store, cluster_id, point.name)
        # A listing is not atomic, so it can miss a new tail and still have that tail's successor.
        is_settled = (
            not chain.problem or chain.problem == (await load_chain(store, cluster_id, point.name)).problem
        )
        if is_settled and log_check is not None:
            chain = await _intact_part(store, cluster_id, point, chain, log_check)
        if not chain.problem or (is_settled and await _load_base(store, cluster_id) == point):
            return _overview_of(cluster_id, point, chain)
        overview = _overview_of(cluster_id, point, Chain(chain.heads))
    return overview


async def _load_base(store: ObjectStore, cluster_id: UUID) -> Point | None:
    """Return the newest restore point, if it was taken while tails were on."""
    try:
        point = await load_newest_point(store, cluster_id)
    except FormatError:
        return None  # The check of the point reports this.
    return point if point is not None and not point.withdrawn and point.ends is not None else None


def _overview_of(cluster_id: UUID, point: Point, chain: Chain) -> ChainOverview:
    restorable_at_ms = chain.heads[-1].taken_at_ms if chain.heads else point.taken_at_ms
    return ChainOverview(
        cluster_id, point.taken_at_ms, restorable_at_ms, len(chain.heads), chain.size, chain.problem
    )


# -- the deep check ----------------------------------------------------------------------------------------------------


class _Range(NamedTuple):
    """A piece without its batches."""

    partition: PartitionId
    start_offset: int
    end_offset: int
    previous_epoch: int


async def _intact_part(
    store: ObjectStore, cluster_id: UUID, point: Point, chain: Chain, log_check: MakeLogCheck
) -> Chain:
    """Return the chain up to its first damaged tail, with that damage as its problem."""
    ends = point.ends or {}
    for position, head in enumerate(chain.heads):
        try:
            tail = await load_tail(store, cluster_id, head.name)
            ranges = await _read_ranges(store, cluster_id, head, log_check)
        except FormatError as error:
            return Chain(chain.heads[:position], str(error))
        try:
            _check_continuity(ends, tail, ranges, may_overlap=head.previous < point.name)
        except FormatError as error:
            return Chain(chain.heads[:position], f"{head.name.tail_key(cluster_id)} does not fit: {error}")
        ends = tail.ends
    return chain


async def _read_ranges(
    store: ObjectStore, cluster_id: UUID, head: TailHead, log_check: MakeLogCheck
) -> dict[PartitionId, list[_Range]]:
    """Verify all objects of a tail, and return each partition's ranges in the stored order. Raises FormatError."""
    ranges_by_object: dict[BatchesRef, list[_Range]] = {}
    errors: list[str] = []

    async def refs() -> AsyncIterator[BatchesRef]:
        for ref in head.objects:
            yield ref

    async def read(ref: BatchesRef) -> None:
        try:
            ranges_by_object[ref] = await _check_object(store, cluster_id, head, ref, log_check)
        except FormatError as error:
            errors.append(str(error))

    await for_each(refs(), read, at_once=_OBJECTS_AT_ONCE)
    if errors:
        raise FormatError(min(errors))
    ranges_by_partition: dict[PartitionId, list[_Range]] = {}
    for ref in head.objects:
        for piece_range in ranges_by_object[ref]:
            ranges_by_partition.setdefault(piece_range.partition, []).append(piece_range)
    return ranges_by_partition


async def _check_object(
    store: ObjectStore, cluster_id: UUID, head: TailHead, ref: BatchesRef, log_check: MakeLogCheck
) -> list[_Range]:
    """Verify the batches and snapshots of one object. Raises FormatError, whose message begins with the key."""
    batches = await load_batches(store, cluster_id, head, ref)
    try:
        batches.decode_offsets()
        for piece in batches.pieces:
            _check_batches(piece, log_check)
    except FormatError as error:
        raise FormatError(f"{head.key_of(cluster_id, ref)} is damaged: {error}") from error
    return [
        _Range(piece.partition, piece.start_offset, piece.end_offset, piece.previous_epoch)
        for piece in batches.pieces
    ]


def _check_batches(piece: Piece, log_check: MakeLogCheck) -> None:
    """Verify a piece as if it were the log of a segment. Raises FormatError."""
    if not piece.data:
        return  # Compaction has removed all its batches.
    entry = Entry(
        piece.start_offset,
        piece.end_offset,
        SegmentName(piece.start_offset, _MAX_EPOCH, UUID(int=0)),
        object_bytes=len(piece.data),
        log_bytes=len(piece.data),
        start_position=0,
        base_timestamp=NO_TIMESTAMP,
        max_timestamp=NO_TIMESTAMP,
    )
    check = log_check(entry)
    check.feed(memoryview(piece.data))
    check.end()


def _check_continuity(
    previous_ends: LogEnds, tail: StoredTail, ranges: Mapping[PartitionId, list[_Range]], *, may_overlap: bool
) -> None:
    """Raise FormatError unless the tail continues every partition from its previous end.

    `may_overlap` is for a tail whose predecessor is older than the point, so that it repeats some of the point's records.
    """
    for partition, end in tail.ends.items():
        previous = previous_ends.get(partition, LogEnd())
        problem = _join_problem(previous, ranges.get(partition, ()), end, may_overlap=may_overlap)
        if problem:
            topic_id, index = partition
            topic = tail.topics[topic_id].name if topic_id in tail.topics else topic_id
            raise FormatError(f"in {topic}-{index}, {problem}")


def _join_problem(
    previous: LogEnd, ranges: Iterable[_Range], end: LogEnd, *, may_overlap: bool
) -> str | None:
    """Return why a partition's ranges do not lead from `previous` to `end`. Offsets below the log start may be absent."""
    reached = previous.offset
    for piece_range in ranges:
        start = piece_range.start_offset
        if start > max(reached, end.log_start):
            return f"offsets {max(reached, end.log_start)} to {start - 1} are missing"
        if start < reached and not may_overlap:
            return f"the offsets from {start} are stored twice"
        are_epochs_known = NO_EPOCH not in (previous.epoch, piece_range.previous_epoch)
        if start == previous.offset and are_epochs_known and piece_range.previous_epoch != previous.epoch:
            return f"offset {start} follows leader epoch {piece_range.previous_epoch} instead of {previous.epoch}"
        reached = max(reached, piece_range.end_offset)
    reached = max(reached, end.log_start)
    if reached != end.offset:
        return f"the records end at offset {reached} instead of {end.offset}"
    return None
