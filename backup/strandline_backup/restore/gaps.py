"""Works out how to restore a partition some of whose objects are missing or damaged.

A segment object that a manifest lists can be absent from the bucket. For example, an asynchronously replicated bucket
receives objects in any order, so a manifest may arrive before its segments.

A *gap* is a range of offsets that the manifest lists and that no usable object has. `without_unusable_objects` finds the
gaps, and returns a manifest that can be restored. All remaining records keep their offsets:

| range without its object | restored as |
|---|---|
| an older manifest lists a usable object for these offsets | that object |
| a gap that later records follow | a *filler*, an object with empty batches (`filler.py`) |
| a gap at the end | nothing; the partition ends earlier, as if the records had not been uploaded |

See docs/design/backup.md#restoring-from-the-manifest.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace

from strandline_backup.restore.filler import (
    ObjectEnd,
    build_filler,
    has_marker,
    lost_markers,
    read_object_end,
)
from strandline_backup.restore.plan import FoundPartition, Gap
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion
from strandline_tiered.formats.epochs import epoch_at
from strandline_tiered.formats.keys import ManifestName, Name
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part
from strandline_tiered.reading.inspection import newest_manifest, read_manifest, read_page
from strandline_tiered.reading.segment_check import check_deeply, check_segment
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore

MAX_OLDER_MANIFESTS = 100
"""A replica of a bucket may keep every manifest that was ever written, so only the newest ones are searched."""
_ATTEMPTS = 5
"""How often the search of a partition is tried. It starts again after an error, or if the manifest was replaced."""

Extend = Callable[[FoundPartition], Awaitable[FoundPartition]]


async def without_unusable_objects(
    store: ObjectStore, partition: FoundPartition, *, is_at_point: bool, deep: bool, extend: Extend
) -> FoundPartition:
    """Return the partition with only its usable objects, and with its `gaps`. This writes nothing.

    `is_at_point` means that a restore point has fixed the manifest, so neither a newer nor an older one may be used.
    With `deep`, every object is read and verified. Otherwise, an object with the right size counts as usable. `extend`
    adds the tails to a newer manifest.

    If no attempt succeeds, as with an unreadable manifest, the result has a `problem`. Raises Rejected and Unavailable.
    """
    keys = partition.keys
    for _ in range(_ATTEMPTS):
        try:
            if not is_at_point:
                partition = await _with_newest_manifest(store, partition, extend)
            if partition.manifest is None:
                return partition
            listed = [(keys.parse(info.key), info.size) async for info in store.list(keys.prefix)]
            sizes = {name: size for name, size in listed if name}
            search = _UsableObjectSearch(store, partition, sizes, deep=deep)
            result = await search.run(may_use_older=not is_at_point)
            if not result.gaps or is_at_point:
                return result
            # A running source deletes the objects that a newer manifest no longer lists. The gaps are therefore real only
            # if this manifest is still the newest.
            current_name = await newest_manifest(store, keys)
            if current_name == partition.manifest.name:
                return result
            problem = "the source keeps replacing the partition manifest"
        except (FormatError, NoSuchObject) as error:
            problem = str(error)
            if isinstance(error, FormatError):
                deep = True  # An object is damaged, so the next attempt reads all objects.
    return replace(partition, problem=partition.problem or f"{keys.prefix}: {problem}")


async def _with_newest_manifest(
    store: ObjectStore, partition: FoundPartition, extend: Extend
) -> FoundPartition:
    """Return the partition with its newest manifest, whose pages may be unread. Raises FormatError, ObjectStoreError."""
    name = await newest_manifest(store, partition.keys)
    if name is None or (partition.manifest is not None and partition.manifest.name == name):
        return partition
    manifest = await read_manifest(store, partition.keys, name)
    return await extend(
        FoundPartition(partition.keys, max(partition.highest_epoch, name.leader_epoch), manifest)
    )


class _UsableObjectSearch:
    """One search for the usable objects of one manifest. Its methods raise FormatError and ObjectStoreError.

    `sizes` has the size of each object of the partition. It must come from a listing that began after the manifest was
    read, or objects that were uploaded in between would appear to be missing.
    """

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
        # The entries of each page that has been read. An unusable page has none.
        self._pages = dict(partition.pages)
        # The objects that must not be considered again, because they are unusable or already in use.
        self._examined: set[Name] = set(partition.unreadable)
        # The usable entries above the log start, in order.
        self._entries: list[Entry] = []
        # Whether an object from an older, compacted manifest is used, which can bring back outdated values of keys.
        self._has_older_copy = False

    async def run(self, *, may_use_older: bool) -> FoundPartition:
        """Collect the usable objects, fill gaps from older manifests if allowed, and return the partition to restore."""
        manifest = self._manifest
        for part in manifest.parts:
            for entry in await self._entries_of(part):
                if entry.end_offset <= manifest.log_start:
                    continue
                is_usable = await self._claim_if_usable(entry)
                if is_usable:
                    self._entries.append(entry)
        if may_use_older:
            older = [name for name in self._sizes if isinstance(name, ManifestName) and name < manifest.name]
            for name in sorted(older, reverse=True)[:MAX_OLDER_MANIFESTS]:
                gaps = self._gaps()
                if gaps:
                    await self._fill_from_older_manifest(name, gaps)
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
            except FormatError, NoSuchObject:
                self._pages[part.name] = ()
        return self._pages[part.name]

    async def _claim_if_usable(self, entry: Entry) -> bool:
        """Mark an object as examined, and return whether the restored manifest may list it.

        A second call for the same object returns False. Retention deletes an object together with its entry, so no
        object may have two entries.
        """
        if entry.name in self._examined:
            return False
        self._examined.add(entry.name)
        stored = self._partition.stored_entry(entry)
        # An object with an `origin` belongs to another partition, so the listing lacks it. A request below checks it.
        if not stored.origin and self._sizes.get(stored.name) != stored.object_bytes:
            return False
        try:
            if self._deep:
                await check_deeply(self._store, self._keys, stored, BatchCheck)
            elif stored.origin:
                await check_segment(self._store, self._keys, stored)
        except UnsupportedVersion:
            raise  # A newer release wrote the object. It is not damaged, so it must not become a gap.
        except FormatError, NoSuchObject:
            return False
        return True

    async def _fill_from_older_manifest(self, name: ManifestName, gaps: Sequence[range]) -> None:
        """Add the usable entries of an older manifest, as far as they lie in a gap."""
        try:
            older = await read_manifest(self._store, self._keys, name)
        except FormatError, NoSuchObject:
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
        is_usable = await self._claim_if_usable(clipped)
        if not is_usable:
            return
        if older.compacted and await self._lacks_abort_marker(clipped):
            return
        self._entries.append(clipped)
        self._has_older_copy |= older.compacted

    async def _lacks_abort_marker(self, older: Entry) -> bool:
        """Return whether using an older object could expose aborted records.

        Compaction removes aborted records, and later their abort marker. If the older object still has the records, but
        a newer object has already lost the marker, nothing would mark the records as aborted.
        """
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

    async def _transactions_after(self, run: Sequence[Entry], before_run: ObjectEnd) -> ObjectEnd:
        """Return the state of the transactions after a run of adjacent entries, given the state before the run.

        The last object normally has the whole state. In a compacted partition it may omit aborts that earlier objects
        list, so those objects are read too.
        """
        state = before_run
        for entry in run:
            if entry is run[-1] or (self._manifest.compacted and entry.has_aborted_transactions):
                object_end = await self._object_end(entry)
                state = object_end.with_aborts_of(state)
        return state

    async def _result(self) -> FoundPartition:
        """Return the partition with its usable entries, and with a filler for each gap that needs one."""
        store, partition, manifest = self._store, self._partition, self._manifest
        runs = _contiguous_runs(self._entries)
        ending_at = {run[-1].end_offset: run for run in runs}
        starting_at = {run[0].start_offset: run for run in runs}
        entries = list(self._entries)
        end_offset = manifest.end_offset
        gaps = []
        fillers = {}
        transactions = ObjectEnd()  # The state at the start of the current gap.
        for gap in self._gaps():
            run_before, run_after = ending_at.get(gap.start, []), starting_at.get(gap.stop, [])
            transactions = await self._transactions_after(run_before, transactions)
            if transactions.end_offset > gap.start:
                # The object before the gap extends into the gap. A repair had replaced its last records, so it is
                # damaged, and its list of transactions applies to another offset. The gaps are computed again without
                # this object.
                self._entries.remove(run_before[-1])
                return await self._result()
            gaps.append(Gap(gap.start, gap.stop, len(transactions.committed_later)))
            if not run_after and await self._may_end_after(run_before, transactions):
                end_offset = gap.start
                continue
            markers = await lost_markers(store, partition, gap, transactions, run_after)
            filler, content = build_filler(self._keys, manifest, gap, markers, transactions)
            entries.append(filler)
            fillers[filler.name] = content
        parts = self._with_intact_pages(entries)
        epochs = tuple(start for start in manifest.epochs if start.start_offset < end_offset)
        return replace(
            partition,
            manifest=replace(manifest, parts=parts, end_offset=end_offset, epochs=epochs),
            pages=self._pages,
            problem="",
            gaps=(*gaps, *partition.gaps),
            fillers=fillers,
            has_older_copy=self._has_older_copy,
        )

    async def _may_end_after(self, run: Sequence[Entry], transactions: ObjectEnd) -> bool:
        """Return whether the partition can simply end after these entries, when nothing follows the gap.

        The new leader learns from the last object which open transactions to abort. If that object does not list all of
        them, a filler is needed to record the others.
        """
        if not run:
            return True
        return transactions == await self._object_end(run[-1])

    def _with_intact_pages(self, entries: Sequence[Entry]) -> tuple[Part, ...]:
        """Return the parts of the restored manifest, in offset order.

        A page whose entries are all still in use is kept as a page. All other entries are listed directly.
        """
        parts: set[Part] = set(entries)
        for page in self._manifest.parts:
            if not isinstance(page, PageRef):
                continue
            page_entries = self._pages[page.name]
            if page_entries and parts.issuperset(page_entries):
                parts.difference_update(page_entries)
                parts.add(page)
        return tuple(sorted(parts, key=lambda part: part.start_offset))


def _overlapping[PartT: (Entry, Part)](parts: Sequence[PartT], offsets: range) -> list[PartT]:
    return [part for part in parts if part.start_offset < offsets.stop and part.end_offset > offsets.start]


def _contiguous_runs(entries: Sequence[Entry]) -> list[list[Entry]]:
    """Group ordered entries into *runs*, in which each entry begins where the previous one ends."""
    runs: list[list[Entry]] = []
    for entry in entries:
        if not runs or runs[-1][-1].end_offset != entry.start_offset:
            runs.append([])
        runs[-1].append(entry)
    return runs
