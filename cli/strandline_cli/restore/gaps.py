"""Finds the missing and damaged objects of a partition, and describes the partition without them (design 7.7).

An asynchronously replicated bucket receives objects in any order, so a manifest may arrive before its segments. A *gap* is
a range of offsets that the manifest lists and that no usable object has. Records keep their offsets:

| range without its object | restored as |
|---|---|
| an older manifest has a usable object, from before a rewrite, a repair or a spill | that object |
| a gap that later records follow | a filler (`filler.py`) |
| a gap at the end | nothing; the partition ends earlier, as if the records had not been uploaded |
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from strandline_broker.tiering.batch_check import BatchCheck
from strandline_cli.restore.filler import ObjectEnd, build_filler, has_marker, lost_markers, read_object_end
from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion
from strandline_tiered.formats.epochs import epoch_at
from strandline_tiered.formats.keys import ManifestName, Name
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part, PartT
from strandline_tiered.reading.inspection import newest_manifest, read_manifest, read_page
from strandline_tiered.reading.segment_check import check_deeply, check_segment
from strandline_tiered.restore.plan import FoundPartition, Gap
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore

MAX_OLDER_MANIFESTS = 100
"""A replica of a bucket may keep every manifest that was ever written, so only the newest ones are searched."""
_ATTEMPTS = 5


async def without_unusable_objects(
    store: ObjectStore, partition: FoundPartition, *, is_at_point: bool, deep: bool
) -> FoundPartition:
    """Return the partition with only its usable objects, and with its `gaps`. Only reads. Raises Rejected, Unavailable.

    Without `deep`, an object is usable if it has the right size. An unreadable manifest stays the partition's `problem`.
    """
    keys = partition.keys
    for _ in range(_ATTEMPTS):
        try:
            if not is_at_point:
                partition = await _with_newest_manifest(store, partition)
            if partition.manifest is None:
                return partition
            listed = [(keys.parse(info.key), info.size) async for info in store.list(keys.prefix)]
            sizes = {name: size for name, size in listed if name}
            search = _Search(store, partition, sizes, deep=deep)
            result = await search.run(may_use_older=not is_at_point)
            if not result.gaps or is_at_point:
                return result
            # A running source deletes the objects that a newer manifest has dropped, and those are no gaps.
            current_name = await newest_manifest(store, keys)
            if current_name == partition.manifest.name:
                return result
            problem = "the source keeps replacing the manifest"
        except (FormatError, NoSuchObject) as error:
            problem = str(error)
            if isinstance(error, FormatError):
                deep = True  # An object is damaged, so the next attempt reads all objects.
    return replace(partition, problem=partition.problem or f"{keys.prefix}: {problem}")


async def _with_newest_manifest(store: ObjectStore, partition: FoundPartition) -> FoundPartition:
    """Return the partition with its newest manifest, whose pages may be unread. Raises FormatError, ObjectStoreError."""
    name = await newest_manifest(store, partition.keys)
    if name is None or (partition.manifest is not None and partition.manifest.name == name):
        return partition
    manifest = await read_manifest(store, partition.keys, name)
    return FoundPartition(partition.keys, max(partition.highest_epoch, name.leader_epoch), manifest)


class _Search:
    """Compares one manifest with `sizes`, a later listing. Its methods raise FormatError and ObjectStoreError."""

    def __init__(
        self, store: ObjectStore, partition: FoundPartition, sizes: Mapping[Name, int], *, deep: bool
    ) -> None:
        assert partition.manifest is not None
        self._store = store
        self._partition = partition
        self._keys = partition.keys
        self._manifest = partition.manifest
        self._sizes = sizes
        self._deep = deep
        self._pages = dict(partition.pages)
        self._examined: set[Name] = set(partition.unreadable)
        # The usable entries above the log start, in order.
        self._entries: list[Entry] = []
        self._has_older_copy = False

    async def run(self, *, may_use_older: bool) -> FoundPartition:
        """Return the partition as it can be restored."""
        manifest = self._manifest
        for part in manifest.parts:
            for entry in await self._entries_of(part):
                if entry.end_offset <= manifest.log_start:
                    continue
                is_usable = await self._examine(entry)
                if is_usable:
                    self._entries.append(entry)
        if may_use_older:
            older = [name for name in self._sizes if isinstance(name, ManifestName) and name < manifest.name]
            for name in sorted(older, reverse=True)[:MAX_OLDER_MANIFESTS]:
                gaps = self._gaps()
                if gaps:
                    await self._take_from_older(name, gaps)
        return await self._result()

    def _gaps(self) -> list[range]:
        """Return the offsets that the manifest lists and that the usable entries do not cover."""
        manifest = self._manifest
        first_listed = manifest.parts[0].start_offset if manifest.parts else manifest.end_offset
        covered_until = max(manifest.log_start, first_listed)
        gaps = []
        for entry in self._entries:
            if covered_until < entry.start_offset:
                gaps.append(range(covered_until, entry.start_offset))
            covered_until = entry.end_offset
        if covered_until < manifest.end_offset:
            gaps.append(range(covered_until, manifest.end_offset))
        return gaps

    async def _entries_of(self, part: Part) -> Sequence[Entry]:
        """Return the entry itself or the entries of a page. An unusable page has none."""
        if isinstance(part, Entry):
            return (part,)
        if part.name not in self._pages:
            try:
                self._pages[part.name] = await read_page(self._store, self._keys, part)
            except UnsupportedVersion:
                raise
            except (FormatError, NoSuchObject):
                self._pages[part.name] = ()
        return self._pages[part.name]

    async def _examine(self, entry: Entry) -> bool:
        """Mark an object as examined, and return whether it is usable.

        An object is usable only the first time, because retention relies on one entry for each object.
        """
        if entry.name in self._examined:
            return False
        self._examined.add(entry.name)
        stored = self._partition.stored_entry(entry)
        if not stored.origin and self._sizes.get(stored.name) != stored.object_bytes:
            return False
        try:
            if self._deep:
                await check_deeply(self._store, self._keys, stored, BatchCheck)
            elif stored.origin:
                await check_segment(self._store, self._keys, stored)
        except UnsupportedVersion:
            raise
        except (FormatError, NoSuchObject):
            return False
        return True

    async def _take_from_older(self, name: ManifestName, gaps: Sequence[range]) -> None:
        """Add the usable entries of an older manifest, as far as they lie in a gap."""
        try:
            older = await read_manifest(self._store, self._keys, name)
        except (FormatError, NoSuchObject):
            return
        for gap in gaps:
            for part in _overlapping(older.parts, gap):
                for entry in _overlapping(await self._entries_of(part), gap):
                    await self._add_older_entry(older, entry, gap)
        self._entries.sort(key=lambda entry: entry.start_offset)

    async def _add_older_entry(self, older: Manifest, entry: Entry, gap: range) -> None:
        """Add the part of an older manifest's entry that lies in a gap, if it is safe to use."""
        clipped = replace(entry.clipped(gap.start), end_offset=min(entry.end_offset, gap.stop))
        last_offset = entry.end_offset - 1
        if epoch_at(older.epochs, last_offset) != epoch_at(self._manifest.epochs, last_offset):
            return  # The two manifests have different histories at these offsets.
        is_usable = await self._examine(clipped)
        if not is_usable:
            return
        if older.compacted and await self._lacks_abort_marker(clipped):
            return
        self._entries.append(clipped)
        self._has_older_copy |= older.compacted

    async def _lacks_abort_marker(self, older: Entry) -> bool:
        """Return whether an older object has aborted records whose marker the cleaner has removed from a newer one."""
        if not older.has_aborted_transactions:
            return False
        end_offset = self._manifest.end_offset
        for marker_offset in await self._abort_offsets(older):
            nearest = min(marker_offset, end_offset - 1)
            for newer in _overlapping(self._entries, range(nearest, nearest + 1)):
                if newer.start_offset < older.end_offset:
                    continue  # This object does not come after the older one.
                if marker_offset in await self._abort_offsets(newer):
                    continue  # This object still lists the aborted transaction.
                if not await has_marker(self._store, self._partition, newer, marker_offset):
                    return True
        return False

    async def _object_end(self, entry: Entry) -> ObjectEnd:
        return await read_object_end(self._store, self._partition, entry)

    async def _abort_offsets(self, entry: Entry) -> list[int]:
        object_end = await self._object_end(entry)
        return [aborted.last_offset for aborted in object_end.aborted]

    async def _end_of_run(self, run: Sequence[Entry], before_run: ObjectEnd) -> ObjectEnd:
        """Return the transactions that are open after adjacent entries."""
        state = before_run
        for entry in run:
            if entry is run[-1] or (self._manifest.compacted and entry.has_aborted_transactions):
                object_end = await self._object_end(entry)
                state = object_end.with_aborts_of(state)
        return state

    async def _result(self) -> FoundPartition:
        """Return the partition with its usable entries, and with a filler for each gap that needs one."""
        store, partition, manifest = self._store, self._partition, self._manifest
        runs = _runs(self._entries)
        ending_at = {run[-1].end_offset: run for run in runs}
        starting_at = {run[0].start_offset: run for run in runs}
        entries, end_offset = list(self._entries), manifest.end_offset
        gaps, fillers, transactions = [], {}, ObjectEnd()
        for gap in self._gaps():
            run_before, run_after = ending_at.get(gap.start, []), starting_at.get(gap.stop, [])
            transactions = await self._end_of_run(run_before, transactions)
            if transactions.end_offset > gap.start:
                # A repair had replaced this object's last records, so it is damaged. Its transactions describe another end.
                self._entries.remove(run_before[-1])
                return await self._result()
            gaps.append(Gap(gap.start, gap.stop, len(transactions.committed_later)))
            if not run_after and await self._may_end_after(run_before, transactions):
                end_offset = gap.start
                continue
            markers = await lost_markers(store, partition, gap, transactions, run_after)
            filler, content = build_filler(manifest, gap, markers, transactions)
            entries.append(filler)
            fillers[filler.name] = content
        parts = self._with_intact_pages(entries)
        epochs = tuple(start for start in manifest.epochs if start.start_offset < end_offset)
        return replace(
            partition,
            manifest=replace(manifest, parts=parts, end_offset=end_offset, epochs=epochs),
            pages=self._pages,
            problem="",
            gaps=tuple(gaps),
            fillers=fillers,
            has_older_copy=self._has_older_copy,
        )

    async def _may_end_after(self, run: Sequence[Entry], transactions: ObjectEnd) -> bool:
        """Return whether the partition can end after these entries, without a filler.

        The last object must list every abort that the new leader has to write.
        """
        if not run:
            return True
        return transactions == await self._object_end(run[-1])

    def _with_intact_pages(self, entries: Sequence[Entry]) -> tuple[Part, ...]:
        """Return the entries in order, with the manifest's pages in place of the entries that they still describe."""
        parts: set[Part] = set(entries)
        for page in self._manifest.parts:
            if not isinstance(page, PageRef):
                continue
            page_entries = self._pages[page.name]
            if page_entries and parts.issuperset(page_entries):
                parts.difference_update(page_entries)
                parts.add(page)
        return tuple(sorted(parts, key=lambda part: part.start_offset))


def _overlapping(parts: Sequence[PartT], offsets: range) -> list[PartT]:
    return [part for part in parts if part.start_offset < offsets.stop and part.end_offset > offsets.start]


def _runs(entries: Sequence[Entry]) -> list[list[Entry]]:
    """Divide ordered entries at the gaps between them."""
    runs: list[list[Entry]] = []
    for entry in entries:
        if not runs or runs[-1][-1].end_offset != entry.start_offset:
            runs.append([])
        runs[-1].append(entry)
    return runs
