"""Finds the time up to which a cluster's tails are usable, for `tier ls` and `tier verify` (docs/design/backup.md#tails).

The default check loads the chain of the newest restore point, which compares the sizes of all its objects. A *deep* check
also reads them. It verifies every batch, and checks by the restore's own rules (`joining`) that each partition's pieces
lead from the point to the last tail.

Brokers may run meanwhile. They store further tails, and delete all of them after the next point. Damage is therefore
reported only if the point is still the newest afterwards. Abandoned `.batches` objects and tails below the point are
normal, and are ignored.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import EpochStart
from strandline_tiered.formats.keys import SegmentName
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import NO_TIMESTAMP, Entry, empty_manifest
from strandline_tiered.formats.restore_point import PartitionId, Point, load_newest_point
from strandline_tiered.reading.segment_check import MakeLogCheck
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.stores.workers import run_workers
from strandline_tiered.tails.batches import Piece
from strandline_tiered.tails.chain import Chain, load_batches, load_chain, load_tail
from strandline_tiered.tails.joining import CheckedPiece, Continuation, check_order, join
from strandline_tiered.tails.tail import BatchesRef, StoredTail, on_point

_ATTEMPTS = 5
"""The number of checks that a running cluster may overtake before the result is given as unconfirmed."""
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
    is_confirmed: bool = True
    """False if later tails seemed unusable in every check, but the running cluster's changes may explain that."""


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
        overview = replace(_overview_of(cluster_id, point, Chain(chain.heads)), is_confirmed=False)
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


class _Location(NamedTuple):
    """A piece's object, and its position among that object's pieces."""

    ref: BatchesRef
    number: int


type _Pieces = dict[PartitionId, list[CheckedPiece[_Location]]]


async def _intact_part(
    store: ObjectStore, cluster_id: UUID, point: Point, chain: Chain, log_check: MakeLogCheck
) -> Chain:
    """Return the chain up to its first damaged tail, with that damage as its problem."""
    previous: Point | StoredTail = point
    for position, head in enumerate(chain.heads):
        try:
            tail = on_point(await load_tail(store, cluster_id, head.name), point)
            pieces = await _read_pieces(store, cluster_id, tail, log_check)
            await _check_continuity(store, cluster_id, previous, tail, pieces)
        except FormatError as error:
            return Chain(chain.heads[:position], str(error))
        previous = tail
    return chain


async def _read_pieces(
    store: ObjectStore, cluster_id: UUID, tail: StoredTail, log_check: MakeLogCheck
) -> _Pieces:
    """Verify all objects of a tail, and return each partition's pieces in the stored order. Raises FormatError."""
    pieces: _Pieces = {}
    errors: list[str] = []
    remaining = iter(tail.head.objects)

    async def work() -> None:
        for ref in remaining:
            try:
                checked = await _check_object(store, cluster_id, tail, ref, log_check)
            except FormatError as error:
                errors.append(str(error))
                continue
            for partition, piece in checked:
                pieces.setdefault(partition, []).append(piece)

    await run_workers(_OBJECTS_AT_ONCE, work)
    if errors:
        raise FormatError(min(errors))
    return {partition: sorted(members) for partition, members in pieces.items()}


async def _check_object(
    store: ObjectStore, cluster_id: UUID, tail: StoredTail, ref: BatchesRef, log_check: MakeLogCheck
) -> list[tuple[PartitionId, CheckedPiece[_Location]]]:
    """Verify the batches and snapshots of one object. Raises FormatError, whose message begins with the key."""
    batches, checked = await load_batches(store, cluster_id, tail.head, ref), []
    try:
        batches.decode_offsets()
        for changes in batches.offset_changes:
            changes.apply({})
        for number, piece in enumerate(batches.pieces):
            check_piece(piece, log_check)
            last_epoch = check_order(piece).refined(piece, tail.ends.get(piece.partition))
            offsets, location = (piece.start_offset, piece.end_offset), _Location(ref, number)
            checked.append(
                (
                    piece.partition,
                    CheckedPiece(tail.head.name, *offsets, piece.previous_epoch, last_epoch, location),
                )
            )
    except FormatError as error:
        raise FormatError(f"{tail.head.key_of(cluster_id, ref)} is damaged: {error}") from error
    return checked


def check_piece(piece: Piece, log_check: MakeLogCheck) -> None:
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


async def _check_continuity(
    store: ObjectStore, cluster_id: UUID, previous: Point | StoredTail, tail: StoredTail, pieces: _Pieces
) -> None:
    """Raise FormatError unless the tail continues every partition that does not lag from its previous end."""

    async def read(location: _Location) -> bytes | memoryview:
        return (await load_batches(store, cluster_id, tail.head, location.ref)).pieces[location.number].data

    previous_ends = previous.ends or {}
    for partition, end in tail.ends.items():
        has_unknown_start = partition in previous.uncovered and partition not in previous_ends
        if partition in tail.lagging or has_unknown_start:
            continue
        start, own_pieces = previous_ends.get(partition, LogEnd()), pieces.get(partition, [])
        log = empty_manifest(*partition, start.log_start)
        log = replace(log, end_offset=start.offset, epochs=(EpochStart(start.epoch, 0),))
        continuation = await join(log, own_pieces, end, read, None)
        # A tail that began before the point was stored repeats some of the point's records.
        may_overlap = isinstance(previous, Point) or partition in previous.lagging
        if own_pieces and own_pieces[0].start_offset < start.offset and not may_overlap:
            problem = f"the offsets from {own_pieces[0].start_offset} are stored twice"
        elif not continuation.is_whole or end.offset < start.offset:
            problem = _describe_break(continuation, own_pieces, end)
        else:
            continue
        topic_id, index = partition
        topic = tail.topics[topic_id].name if topic_id in tail.topics else topic_id
        raise FormatError(
            f"{tail.head.name.tail_key(cluster_id)} does not fit: in {topic}-{index}, {problem}"
        )


def _describe_break(
    continuation: Continuation[_Location], pieces: Iterable[CheckedPiece[_Location]], end: LogEnd
) -> str:
    """Return why a partition's pieces do not lead to `end`."""
    reached = continuation.pieces[-1].end_offset if continuation.pieces else continuation.start_offset
    following = next((piece for piece in pieces if piece.end_offset > reached), None)
    if following is None and reached == end.offset:
        return f"the records do not end in leader epoch {end.epoch}"
    if following is None or following.end_offset > end.offset:
        return f"the records end at offset {following.end_offset if following else reached} instead of {end.offset}"
    if following.start_offset > reached:
        return f"offsets {reached} to {following.start_offset - 1} are missing"
    return f"the records from offset {reached} belong to another history of the log"
