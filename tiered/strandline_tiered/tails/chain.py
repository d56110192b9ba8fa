"""Finds, loads and deletes the tails in a bucket (docs/design/backup.md#tails).

Each tail names its predecessor. A restore point's *chain* is the highest tail that leads back to the point, together with
the tails in between. Every one of them must be *whole*, which means that all its objects are present.

    point 7 <-- tail 8 <-- tail 9 <-- tail 11        tail 10 was abandoned, and has no .tail object

The first tail may name a predecessor below the point, because tails continue while a point is uploading. That tail then
starts at or before the point's ends. The writer, the restore and `tier verify` all use `load_chain`, so they agree on the
time to which a restore returns.
"""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from itertools import groupby
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    TAIL_SUFFIX,
    PointName,
    parse_pieces_key,
    parse_tail_key,
    tails_prefix,
)
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.point_pieces import PiecesRef
from strandline_tiered.formats.restore_point import PartitionId
from strandline_tiered.protocol.newest_objects import delete_all
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import for_each
from strandline_tiered.tails.batches import Batches, decode_batches
from strandline_tiered.tails.tail import (
    FULL_VERSION,
    BatchesRef,
    StoredTail,
    TailHead,
    decode_tail,
    decode_tail_head,
)

MAX_CHAIN_TAILS = 10_000
"""A chain ends before it has more tails, which limits a restore's requests."""
_READS_AT_ONCE = 16


class FoundTails(NamedTuple):
    """The tails that have a `.tail` object, in ascending order."""

    whole: Mapping[PointName, TailHead]
    unusable: Mapping[PointName, str]
    """Why each of the others is not whole, as a clause that begins with a key."""


class Chain(NamedTuple):
    """The tails with which a restore continues a point."""

    heads: tuple[TailHead, ...] = ()
    """Oldest first. It is empty if no tail follows the point."""
    problem: str = ""
    """Why a higher tail cannot be used, as a clause that begins with a key. It is empty if there is no higher tail."""

    @property
    def size(self) -> int:
        """The bytes of all `.batches` objects."""
        return sum(head.size for head in self.heads)


async def list_tails(store: ObjectStore, cluster_id: UUID, above: PointName | None = None) -> dict[str, int]:
    """Return the size of every object of a tail by its key, also of abandoned tails. Raises Rejected, Unavailable.

    `above` leaves out the tails up to that name. A replica of a bucket may keep all tails that were ever stored.
    """
    after = above.tail_key(cluster_id) if above is not None else ""
    return {
        info.key: info.size
        async for info in store.list(tails_prefix(cluster_id), after=after)
        if parse_tail_key(info.key) is not None
    }


def stored_names(sizes: Mapping[str, int]) -> list[PointName]:
    """Return the tails that have a `.tail` object in a result of `list_tails`, in ascending order."""
    return sorted(filter(None, (parse_tail_key(key) for key in sizes if key.endswith(TAIL_SUFFIX))))


async def find_tails(store: ObjectStore, cluster_id: UUID, above: PointName) -> FoundTails:
    """Read the heads of the tails with higher names, and check their objects' sizes. Raises Rejected, Unavailable."""
    sizes = await list_tails(store, cluster_id, above)
    whole: dict[PointName, TailHead] = {}
    unusable: dict[PointName, str] = {}

    async def names() -> AsyncIterator[PointName]:
        for name in stored_names(sizes):
            yield name

    async def examine(name: PointName) -> None:
        try:
            head = await load_tail_head(store, cluster_id, name)
            await _check_objects(store, cluster_id, head, sizes)
        except FormatError as error:
            unusable[name] = str(error)
        else:
            whole[name] = head

    await for_each(names(), examine, at_once=_READS_AT_ONCE)
    return FoundTails(dict(sorted(whole.items())), dict(sorted(unusable.items())))


async def _check_objects(
    store: ObjectStore, cluster_id: UUID, head: TailHead, listed_sizes: Mapping[str, int]
) -> None:
    """Raise FormatError unless all `.batches` objects of a tail exist with their sizes."""
    for ref in head.objects:
        key = head.key_of(cluster_id, ref)
        size = listed_sizes.get(key)
        if size is None:
            # A listing is not atomic, so it can have passed this key before the tail was stored.
            try:
                size = (await store.head(key)).size
            except NoSuchObject as error:
                raise FormatError(f"{key} is missing") from error
        if size != ref.size:
            raise FormatError(f"{key} has {size} bytes instead of {ref.size}")


def chain_of(found: FoundTails, cluster_id: UUID, point: PointName) -> Chain:
    """Return the chain of a point."""
    linked: dict[PointName, TailHead] = {}
    problems = dict(found.unusable)
    for name, head in found.whole.items():
        if name <= point:
            continue
        if head.previous <= point or head.previous in linked:
            linked[name] = head
        else:
            problems[name] = problems.get(head.previous, f"{head.previous.tail_key(cluster_id)} is missing")
    newest = max(linked, default=point)
    heads = []
    name = newest
    while name in linked:
        heads.append(linked[name])
        name = linked[name].previous
    highest = max(problems, default=point)
    return Chain(tuple(reversed(heads)), problems[highest] if highest > newest else "")


async def load_chain(store: ObjectStore, cluster_id: UUID, point: PointName) -> Chain:
    """Return the chain of a point. Reads no `.batches` object. Raises Rejected, Unavailable."""
    return chain_of(await find_tails(store, cluster_id, point), cluster_id, point)


async def load_tail_head(store: ObjectStore, cluster_id: UUID, name: PointName) -> TailHead:
    """Read the head of a tail. Raises like `load_tail`."""
    return await _load(store, name.tail_key(cluster_id), name, decode_tail_head)


async def load_tail(store: ObjectStore, cluster_id: UUID, name: PointName) -> StoredTail:
    """Read a `.tail` object. Raises FormatError with the key if it is missing or damaged, Rejected, Unavailable."""
    return await _load(store, name.tail_key(cluster_id), name, decode_tail)


async def load_batches(store: ObjectStore, cluster_id: UUID, head: TailHead, ref: BatchesRef) -> Batches:
    """Read one `.batches` object of a tail. Raises like `load_tail`."""
    return await _load(store, head.key_of(cluster_id, ref), head.name, decode_batches)


async def load_pieces(store: ObjectStore, cluster_id: UUID, ref: PiecesRef) -> Batches:
    """Read one object with pieces of a restore point. Raises like `load_tail`."""
    return await _load(store, ref.key(cluster_id), ref.point, decode_batches)


async def load_pieces_at(store: ObjectStore, key: str) -> Batches:
    """Read a listed object with pieces, whose point may be gone. Raises like `load_tail`."""
    name = parse_pieces_key(key)
    assert name is not None, "the caller has parsed the key"
    return await _load(store, key, name, decode_batches)


async def load_chain_offsets(
    store: ObjectStore,
    cluster_id: UUID,
    point: PointName,
    heads: Sequence[TailHead],
    at_point: Mapping[PartitionId, OffsetsSnapshot],
) -> dict[PartitionId, OffsetsSnapshot]:
    """Return the snapshots at the last tail of a point's chain. Raises like `load_tail`.

    Usually only that tail is read. In a replica of a bucket, the chain can pass later points that have not arrived, and
    its tails then have only the changes since those. The tail before each such change of point has the earlier changes.
    """
    snapshots = dict(at_point)
    for _, (*_, last) in groupby(heads, key=lambda head: max(head.offsets_since, point)):
        snapshots = await load_tail_offsets(store, cluster_id, last, snapshots)
    return snapshots


async def load_tail_offsets(
    store: ObjectStore, cluster_id: UUID, head: TailHead, base: Mapping[PartitionId, OffsetsSnapshot]
) -> dict[PartitionId, OffsetsSnapshot]:
    """Return the snapshots of all partitions of the internal topics at a tail. Raises like `load_tail`.

    `base` has the snapshots of the tail's point, or any later ones from before the tail.
    """
    snapshots = {} if head.version == FULL_VERSION else dict(base)
    last_objects = {ref.broker_id: ref for ref in head.objects}
    for ref in last_objects.values():
        batches = await load_batches(store, cluster_id, head, ref)
        snapshots |= _offsets_in(batches, head.key_of(cluster_id, ref), base)
        for earlier in sorted(set(batches.same_offsets.values())):
            key = earlier.tail.batches_key(cluster_id, ref.broker_id, earlier.number)
            stored = _offsets_in(await _load(store, key, earlier.tail, decode_batches), key, base)
            wanted = {partition for partition, holder in batches.same_offsets.items() if holder == earlier}
            if not wanted <= stored.keys():
                raise FormatError(f"{key} lacks offsets to which a later tail refers")
            snapshots |= {partition: stored[partition] for partition in wanted}
    return snapshots


def _offsets_in(
    batches: Batches, key: str, base: Mapping[PartitionId, OffsetsSnapshot]
) -> dict[PartitionId, OffsetsSnapshot]:
    """Return the whole snapshots of the partitions that one object stores. Raises FormatError with the key."""
    try:
        snapshots = batches.decode_offsets()
        for changes in batches.offset_changes:
            snapshot = changes.apply(base)
            snapshots[changes.topic_id, snapshot.partition] = snapshot
    except FormatError as error:
        raise FormatError(f"{key} is unreadable: {error}") from error
    return snapshots


async def _load[Decoded](
    store: ObjectStore, key: str, name: PointName, decode: Callable[[PointName, bytes], Decoded]
) -> Decoded:
    try:
        return decode(name, await store.get(key))
    except NoSuchObject as error:
        raise FormatError(f"{key} is missing") from error
    except FormatError as error:
        raise type(error)(f"{key} is unreadable: {error}") from error


async def delete_tails_below(store: ObjectStore, sizes: Mapping[str, int], point: PointName) -> None:
    """Delete the objects in a result of `list_tails` whose names are below a stored point's. Raises ObjectStoreError."""
    await delete_all(store, [key for key in sizes if (parse_tail_key(key) or point) < point])
