"""Rebuilds a damaged or missing manifest or page from the segment objects (docs/design/tiering.md#damage-and-repair).

The records are still in the bucket when only their list is lost. Every segment object holds committed records, and its
footer has everything that a manifest entry needs. A leader can therefore list the objects and chain them together by
offset. Two kinds of object complicate this:

- Retries, repairs, merges and leader changes leave objects that overlap, so the rebuild must choose among them.
- An unclean election may have replaced the records of an object. The leader's epoch history identifies such objects,
  and they are never used.

The objects of a compacted log cannot be combined freely (see `replacement`), so the callers exclude such logs.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import History, epoch_at, extended, without_before
from strandline_tiered.formats.keys import Name, PartitionKeys, SegmentName
from strandline_tiered.formats.manifest import (
    Entry,
    Manifest,
    PageRef,
    Spilled,
    apply,
    empty_manifest,
    spillable,
)
from strandline_tiered.formats.manifest_format import make_page
from strandline_tiered.formats.segment_object import FOOTER_BYTES, parse_footer
from strandline_tiered.reading.segment_check import check_deeply
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, put_verified
from strandline_tiered.stores.workers import run_workers

_FOOTERS_AT_ONCE = 32


async def find_entries(
    store: ObjectStore, keys: PartitionKeys, records: range, epochs: History, excluded: Collection[Name] = ()
) -> tuple[Entry, ...]:
    """Return contiguous entries for the offsets in `records`, from the segment objects in the bucket.

    The result ends early, or is empty, if no usable object contains the next offset. `epochs` is the leader's epoch
    history. The objects in `excluded` are ignored. Raises ObjectStoreError.
    """
    sizes = await list_segments(store, keys, excluded)
    # The objects whose footers are not read yet, by base offset. Even those far below the start are examined. A merged
    # object can begin before any number of its inputs, and must be preferred because their deletion may be in flight.
    unexamined = deque(sorted(sizes))
    entries: list[Entry] = []
    # `cursor` is the first offset that `entries` lacks, and `candidates` are the usable objects that contain it.
    candidates: list[Entry] = []
    cursor = records.start
    while cursor < records.stop:
        reached: dict[SegmentName, int] = {}
        while unexamined and unexamined[0].base_offset <= cursor:
            name = unexamined.popleft()
            reached[name] = sizes[name]
        # If the leader's history assigns an object's last offset to a later epoch than the uploader's, an unclean
        # election has replaced the object's records.
        candidates += [
            entry
            for entry in await entries_from_footers(store, keys, reached)
            if epoch_at(epochs, entry.end_offset - 1) <= entry.name.leader_epoch
        ]
        candidates = [entry for entry in candidates if cursor < entry.end_offset <= records.stop]
        if not candidates:
            break
        # A later leader uploads only what the manifest lacks, so an earlier leader's object is the unreferenced one.
        candidates.sort(key=lambda entry: (entry.name.leader_epoch, entry.end_offset), reverse=True)
        next_base = unexamined[0].base_offset if unexamined else records.stop
        best = await _choose_entry(store, keys, candidates, next_base)
        if entries and entries[-1].name == best.name:
            # The previous iteration shortened this object, but no other object replaces its end. Extend its entry.
            cursor = entries.pop().start_offset
        entries.append(best.clipped(cursor))
        cursor = best.end_offset
    return tuple(entries)


async def _choose_entry(
    store: ObjectStore, keys: PartitionKeys, ranked: Sequence[Entry], next_base: int
) -> Entry:
    """Choose the entry with which the chain continues. `ranked` has the candidates, with the preferred one first.

    `next_base` is the offset at which the next object begins. A single candidate that does not overlap that object is
    accepted without being read. Where objects overlap, one may be the repair of another, and a scrub will delete the
    unused one. The candidates are then read in full, and the first intact one is returned.

    If all are damaged, the preferred one is shortened to `next_base`, so that the next object supplies the rest.
    """
    if len(ranked) == 1 and ranked[0].end_offset <= next_base:
        return ranked[0]
    for entry in ranked:
        with contextlib.suppress(NoSuchObject, FormatError):
            await check_deeply(store, keys, entry, None)
            return entry
    return replace(ranked[0], end_offset=min(ranked[0].end_offset, next_base))


async def list_segments(
    store: ObjectStore, keys: PartitionKeys, excluded: Collection[Name]
) -> dict[SegmentName, int]:
    """Return the size of each segment object of a partition, apart from `excluded`. Raises ObjectStoreError."""
    sizes: dict[SegmentName, int] = {}
    async for info in store.list(keys.prefix):
        listed_name = keys.parse(info.key)
        if isinstance(listed_name, SegmentName) and listed_name not in excluded:
            sizes[listed_name] = info.size
    return sizes


async def entries_from_footers(
    store: ObjectStore, keys: PartitionKeys, sizes: dict[SegmentName, int]
) -> list[Entry]:
    """Return the entries of the usable objects among `sizes`, in the order of their names."""
    unread = iter(sizes.items())
    entries: list[Entry] = []

    async def read() -> None:
        for name, size in unread:
            entry = await _entry_from_footer(store, keys, name, size)
            if entry is not None:
                entries.append(entry)

    await run_workers(min(len(sizes), _FOOTERS_AT_ONCE), read)
    return sorted(entries, key=lambda entry: entry.name)


async def _entry_from_footer(
    store: ObjectStore, keys: PartitionKeys, name: SegmentName, size: int
) -> Entry | None:
    """Return the entry of a whole object, or None if the object is damaged or gone."""
    try:
        footer = parse_footer(await store.get(keys.key(name), max(size - FOOTER_BYTES, 0), size), size)
    except NoSuchObject, FormatError:
        return None
    info = footer.info
    identity = (info.topic_id, info.partition, info.leader_epoch, info.base_offset)
    if identity != (keys.topic_id, keys.partition, name.leader_epoch, name.base_offset):
        return None
    return Entry(
        start_offset=info.base_offset,
        end_offset=info.end_offset,
        name=name,
        object_bytes=size,
        log_bytes=footer.log_bytes,
        start_position=0,
        base_timestamp=info.base_timestamp,
        max_timestamp=info.max_timestamp,
        has_aborted_transactions=footer.has_aborted,
    )


async def store_page(
    store: ObjectStore, keys: PartitionKeys, entries: Sequence[Entry], leader_epoch: int, object_id: UUID
) -> PageRef:
    """Store a page of these entries and return its reference. Raises ObjectStoreError."""
    page, data = make_page(tuple(entries), leader_epoch, object_id)
    await put_verified(store, keys.key(page.name), (data,))
    return page


async def rebuild_manifest(
    store: ObjectStore,
    keys: PartitionKeys,
    records: range,
    epochs: History,
    leader_epoch: int,
    new_id: Callable[[], UUID],
) -> Manifest:
    """Return a new manifest for the offsets in `records`, as far as `find_entries` finds objects for them.

    If the manifest is large, its pages are stored in the bucket, under `leader_epoch` and ids from `new_id`. The
    manifest itself is not stored. Raises ObjectStoreError.
    """
    manifest = empty_manifest(keys.topic_id, keys.partition, records.start)
    entries = await find_entries(store, keys, records, epochs)
    if not entries:
        return manifest
    end = entries[-1].end_offset
    history = without_before(extended((), epochs, end), records.start)
    manifest = replace(manifest, parts=entries, end_offset=end, high_watermark=end, epochs=history)
    while True:
        page_entries = spillable(manifest)
        if not page_entries:
            return manifest
        page = await store_page(store, keys, page_entries, leader_epoch, new_id())
        manifest = apply(manifest, Spilled(page))
