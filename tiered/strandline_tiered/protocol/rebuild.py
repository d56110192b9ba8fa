"""Rebuilds a damaged or missing manifest or page from the footers of the segment objects (design 7.9).

Every segment object holds committed records, and its footer describes it completely. The only objects that must not be
used are those whose records an unclean election has replaced, and the leader's epoch history identifies them. The
objects of a compacted log cannot be combined freely (see `replacement`), so the callers exclude such logs.
"""

from __future__ import annotations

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

_EARLIER_OBJECTS = 8
"""How many of the objects that begin at or below the first offset may contain it. Retries leave a few duplicates."""


async def find_entries(
    store: ObjectStore, keys: PartitionKeys, records: range, epochs: History, excluded: Collection[Name] = ()
) -> tuple[Entry, ...]:
    """Return contiguous entries from the start of `records` on, as far as the objects reach. Raises ObjectStoreError."""
    sizes: dict[SegmentName, int] = {}
    async for info in store.list(keys.prefix):
        listed_name = keys.parse(info.key)
        if isinstance(listed_name, SegmentName) and listed_name not in excluded:
            sizes[listed_name] = info.size
    names = sorted(sizes)
    earlier_count = sum(name.base_offset <= records.start for name in names)
    # The objects whose footers are not read yet, by base offset.
    waiting = deque(names[max(earlier_count - _EARLIER_OBJECTS, 0) :])
    entries: list[Entry] = []
    # `cursor` is the first offset that `entries` lacks, and `candidates` are the usable objects that contain it.
    candidates: list[Entry] = []
    cursor = records.start
    while cursor < records.stop:
        while waiting and waiting[0].base_offset <= cursor:
            name = waiting.popleft()
            entry = await _describe(store, keys, name, sizes[name])
            # An uploader cannot have had records of a later epoch than its own, so such an object has diverged.
            if entry is not None and epoch_at(epochs, entry.end_offset - 1) <= name.leader_epoch:
                candidates.append(entry)
        candidates = [entry for entry in candidates if cursor < entry.end_offset <= records.stop]
        if not candidates:
            break
        # A later leader uploads only what the manifest lacks, so an earlier leader's object is the unreferenced one.
        candidates.sort(key=lambda entry: (entry.name.leader_epoch, entry.end_offset), reverse=True)
        next_base = waiting[0].base_offset if waiting else records.stop
        best = await _choose(store, keys, candidates, next_base)
        if entries and entries[-1].name == best.name:
            # The previous round shortened this object, but no other object replaces its end. Extend its entry.
            cursor = entries.pop().start_offset
        entries.append(best.clipped(cursor))
        cursor = best.end_offset
    return tuple(entries)


async def _choose(store: ObjectStore, keys: PartitionKeys, ranked: Sequence[Entry], next_base: int) -> Entry:
    """Return the first intact entry, or else the first one up to `next_base`, where another object begins.

    Objects are read only if they overlap, because one may replace a damaged one, and the scrub deletes the unused one.
    """
    if len(ranked) == 1 and ranked[0].end_offset <= next_base:
        return ranked[0]
    for entry in ranked:
        with contextlib.suppress(NoSuchObject, FormatError):
            await check_deeply(store, keys, entry, None)
            return entry
    return replace(ranked[0], end_offset=min(ranked[0].end_offset, next_base))


async def _describe(store: ObjectStore, keys: PartitionKeys, name: SegmentName, size: int) -> Entry | None:
    """Return the entry of a whole object, or None if the object is damaged or gone."""
    try:
        footer = parse_footer(await store.get(keys.key(name), max(size - FOOTER_BYTES, 0), size), size)
    except (NoSuchObject, FormatError):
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
    """Return an unwritten manifest of the objects from the start of `records` on. Raises ObjectStoreError."""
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
