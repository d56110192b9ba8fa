"""Gets the records of unusable objects back from *sources*, objects that the manifest does not list.

If the newest manifest vanishes during a leader change, the successor may load an older one that lists the deleted inputs
of a merge. The merged object is then the only copy of their records:

    manifest   | missing | missing | missing | uploaded again |
    source     |-------------------------------------|
    copy       |-----------------------------|

The opposite happens if a merged object is lost, and an administrator puts back a backup from before the merge. The inputs
are then the sources (see `chains`), and may have only some of the records:

    manifest   |              missing              |
    sources    |-----|-----|-----|-----|
    result     |         copy          |  missing  |

The leader stores a copy of the needed records under a new name, instead of listing the source itself. A deletion of the
source that is still in flight then does no harm, and no two entries name the same object.

The deletion of the inputs may be in flight too, so `possible_sources` keeps a scrub from deleting a source beforehand.
See docs/design/tiering.md#merges.

The last copied batch must have the epoch that the manifest gives its offset, because an unclean election may have
replaced the records. Compacted records and objects from before a takeover are never copied. A chain between two gaps of
one entry is kept but not copied, until DeleteRecords gives up the first gap. A source that has proved damaged is ignored
until a listing lacks it. A partly repaired entry counts toward `retention.bytes` with its whole former size.
"""

import contextlib
import itertools
import logging
from bisect import bisect_left
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.housekeeping.fragmentation import Windows
from strandline_broker.tiering.merging.chains import Chain, chains_within
from strandline_broker.tiering.merging.joining import MergedObject, MergeInput
from strandline_broker.tiering.merging.runs import MAX_RUN_BYTES
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.epochs import epoch_at
from strandline_tiered.formats.keys import Name, SegmentName
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part
from strandline_tiered.protocol.rebuild import entries_from_footers, list_segments
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from strandline_broker.tiering.archiver_interface import ArchiverInterface
    from strandline_broker.tiering.merging.transfers import MergeTransfers

logger = logging.getLogger(__name__)

_ONE_WINDOW: Final = Windows(LONG_MAX, 0)
"""The records of a chain were in one object before, so joining them delays no retention."""


async def possible_sources(
    archiver: ArchiverInterface, listed: Collection[Name], entries: Sequence[Entry]
) -> set[SegmentName]:
    """Return the unreferenced objects among `listed` that an earlier leader may have merged from some of `entries`.

    `entries` are those of a manifest and its pages, in order. The bucket does not show whether that leader has requested
    their deletion, so its merged object must stay until the manifest no longer lists them.
    """
    referenced = {entry.name for entry in entries}
    # Compacted records are never copied, and their older objects may have values that a tombstone has deleted.
    superseded_below = archiver.partition.log.compaction.superseded_below
    inputs = [entry for entry in entries if entry.end_offset > superseded_below]
    if not inputs:
        return set()
    oldest_epoch = min(entry.name.leader_epoch for entry in inputs)
    candidates = {
        name
        for name in listed
        if isinstance(name, SegmentName)
        and name not in referenced
        and oldest_epoch <= name.leader_epoch < archiver.leader_epoch
        and not archiver.precedes_takeover(name.leader_epoch)
    }
    if not candidates:
        return set()
    store, keys = archiver.uploader.store, archiver.keys
    try:
        unreferenced = await list_segments(store, keys, referenced)
        sizes = {name: size for name, size in unreferenced.items() if name in candidates}
        objects = await entries_from_footers(store, keys, sizes)
    except ObjectStoreError as error:
        logger.warning(
            "%r: the scrub keeps unreferenced objects that it cannot read: %s", archiver.partition, error
        )
        return candidates
    return {source.name for source in objects if _may_be_merged_from(source, inputs)}


def _may_be_merged_from(source: Entry, entries: Sequence[Entry]) -> bool:
    """Return whether an object has all records of one of `entries` and more, and is not older than that entry."""
    if source.log_bytes > MAX_RUN_BYTES:
        return False
    first = bisect_left(entries, source.start_offset, key=lambda entry: entry.start_offset)
    for entry in itertools.islice(entries, first, None):
        if entry.end_offset > source.end_offset:
            break
        has_same_records = (entry.start_offset, entry.end_offset) == (source.start_offset, source.end_offset)
        if entry.name.leader_epoch <= source.name.leader_epoch and not has_same_records:
            return True
    return False


class Salvage:
    """Finds and copies the sources of one archiver, for its `BucketRepair`."""

    def __init__(self, archiver: ArchiverInterface, transfers: MergeTransfers) -> None:
        self._archiver = archiver
        self._transfers = transfers
        # The unusable objects of the last search, and the sources that it has found, with the preferred one first.
        self._searched: set[Name] = set()
        self._sources: list[Entry] = []
        # All unreferenced objects whose footers are known, so that a repeated search reads only those of new objects.
        self._unreferenced: dict[Name, Entry] = {}
        # The objects among them that have proved damaged or foreign. They are ignored until a listing lacks them.
        self._rejected: set[Name] = set()
        self._has_new_objects = False

    @property
    def _draft(self) -> Manifest:
        assert self._archiver.state.draft is not None
        return self._archiver.state.draft

    def _first_retained(self, part: Part) -> int:
        return max(part.start_offset, self._draft.log_start)

    def _applies_to(self, part: Part) -> bool:
        """Return whether the local log lacks records of a part, and another object may supply them."""
        log, start = self._archiver.partition.log, self._first_retained(part)
        # Two objects of a compacted log can have different records for the same offsets.
        was_compacted = self._draft.compacted or start < log.compaction.superseded_below
        return start < log.start_offset and not was_compacted

    def awaits_search(self, unusable: Part) -> bool:
        """Return whether it is still unknown if an object has a source."""
        return unusable.name not in self._searched and self._applies_to(unusable)

    def is_search_due(self, unusable: Iterable[Part]) -> bool:
        """Return whether one of the objects awaits its first search, or a listing has shown further possible sources."""
        if self._has_new_objects:
            return any(map(self._applies_to, unusable))
        return any(map(self.awaits_search, unusable))

    def note_listing(self, unreferenced: Collection[SegmentName], unusable: Collection[Part]) -> None:
        """Make a search due if a listing has objects that the last search did not read, such as those of a backup."""
        for name in self._rejected.difference(unreferenced):
            self._rejected.remove(name)
            self._unreferenced.pop(name, None)
        end = max(part.end_offset for part in unusable)
        if any(name not in self._unreferenced and self._is_candidate(name, end) for name in unreferenced):
            self._has_new_objects = True

    def _is_candidate(self, name: SegmentName, end: int) -> bool:
        # The other cluster of a takeover may have used the same epochs for other records.
        return name.base_offset < end and not self._archiver.precedes_takeover(name.leader_epoch)

    async def search(self, unusable: Collection[Part]) -> list[Entry]:
        """Find the sources for all unusable objects, and return the objects that are new. Raises ObjectStoreError."""
        store, keys = self._archiver.uploader.store, self._archiver.keys
        self._has_new_objects = False
        end = max(part.end_offset for part in unusable)
        sizes = await list_segments(store, keys, await self._referenced_names(end))
        new_sizes = {
            name: size
            for name, size in sizes.items()
            if name not in self._unreferenced and self._is_candidate(name, end)
        }
        new_objects = await entries_from_footers(store, keys, new_sizes)
        objects = [entry for entry in (*self._unreferenced.values(), *new_objects) if entry.name in sizes]
        self._unreferenced = {entry.name: entry for entry in objects}
        # A source is read into memory. No merge reads or creates a larger one.
        self._sources = [
            entry
            for entry in objects
            if entry.log_bytes <= MAX_RUN_BYTES and entry.name not in self._rejected
        ]
        self._sources.sort(key=lambda source: source.end_offset - source.start_offset, reverse=True)
        self._searched = {part.name for part in unusable}
        return new_objects

    def forget_searches(self) -> None:
        """Release the results of all searches, because no object is unusable any more."""
        self._searched.clear()
        self._sources.clear()
        self._unreferenced.clear()
        self._rejected.clear()

    async def _referenced_names(self, end: int) -> set[Name]:
        """Return the objects that the draft is known to list below `end`. Raises ObjectStoreError."""
        archiver = self._archiver
        names: set[Name] = set()
        for part in self._draft.parts:
            names.add(part.name)
            if isinstance(part, PageRef) and part.start_offset < end:
                with contextlib.suppress(NoSuchObject, FormatError):  # the scrub reports an unusable page
                    entries = await archiver.reader.page(part.key(archiver.keys), part)
                    names.update(entry.name for entry in entries)
        return names

    def source_of(self, missing: Part, start: int = 0) -> Entry | None:
        """Return a source that has all of a missing object's retained records from `start` on, or None."""
        if missing.name not in self._searched or not self._applies_to(missing):
            return None
        return next((source for source in self._sources if self._covers(source, missing, start)), None)

    def _chains_of(self, unusable: Part, end: int) -> list[Chain]:
        if (
            isinstance(unusable, PageRef)
            or unusable.name not in self._searched
            or not self._applies_to(unusable)
        ):
            return []
        return chains_within(self._sources, self._first_retained(unusable), end)

    def chain_for(self, unusable: Part) -> Chain | None:
        """Return a chain with an entry's first retained records, or else with its last records, or None.

        A chain in the middle cannot be used, because the entries before and after it would name the same object.
        """
        start, end = self._first_retained(unusable), unusable.end_offset
        for chain in self._chains_of(unusable, end):
            if chain.start_offset == start or chain.end_offset == end:
                return chain
        return None

    def remaining_gap(self, unusable: Part, gap: range) -> range:
        """Return what chains cannot repair of `gap`, which has the first records of an object that no replica has."""
        start, end = gap.start, gap.stop
        for chain in self._chains_of(unusable, gap.stop):
            if chain.start_offset == self._first_retained(unusable):
                start = chain.end_offset
            elif chain.end_offset == gap.stop:
                end = chain.start_offset
        return range(start, end)

    def _covers(self, source: Entry, part: Part, start: int = 0) -> bool:
        start = max(start, self._first_retained(part))
        return source.start_offset <= start < part.end_offset <= source.end_offset

    def inputs_around(self, missing: Entry, parts: Iterable[Part]) -> tuple[Entry, ...]:
        """Return the adjacent entries among `parts` that the source of `missing` replaces, or none without a source.

        The result includes inputs that still exist, because their deletion may be in flight.
        """
        source = self.source_of(missing)
        if source is None:
            return ()

        def is_input(part: Part) -> bool:
            # A later leader may have uploaded other records at these offsets, after an unclean election.
            is_newer = part.name.leader_epoch > source.name.leader_epoch and part.name != missing.name
            return isinstance(part, Entry) and self._covers(source, part) and not is_newer

        for _, group in itertools.groupby(parts, is_input):
            entries = tuple(part for part in group if isinstance(part, Entry))
            if missing in entries:
                return entries
        return ()

    async def copy(self, source: Entry, start: int, end: int) -> Entry:
        """Store a source's records from `start` to `end` as a new object, and return its entry.

        Raises FormatError, ObjectStoreError, RemoteError. A source that is gone or unusable is forgotten.
        """
        (entry,) = await self.copy_chain(Chain((replace(source.clipped(start), end_offset=end),)))
        return entry

    async def copy_chain(self, chain: Chain) -> tuple[Entry, ...]:
        """Store a chain's records in as few new objects as possible, and return their entries. Raises as `copy` does."""
        first, *others = chain.entries
        stored: list[Entry] = []
        async with self._transfers.repair_slots:
            joined, joined_bytes = MergedObject(await self._read(first)), first.size
            for entry in others:
                content = await self._read(entry)
                if joined_bytes + entry.size <= MAX_RUN_BYTES and joined.accepts(content, _ONE_WINDOW):
                    joined.add(content)
                    joined_bytes += entry.size
                else:
                    stored.append(await self._store(joined))
                    joined, joined_bytes = MergedObject(content), entry.size
            stored.append(await self._store(joined))
        return tuple(stored)

    async def _store(self, joined: MergedObject) -> Entry:
        archiver = self._archiver
        interval_bytes = archiver.partition.log.config.index_interval_bytes
        return await self._transfers.store(joined, archiver.keys, archiver.leader_epoch, interval_bytes)

    async def _read(self, wanted: Entry) -> MergeInput:
        """Return the wanted records of a source, and stop using the source if it is gone or unusable."""
        try:
            return await self._read_verified(wanted)
        except (NoSuchObject, FormatError) as error:
            self._sources = [source for source in self._sources if source.name != wanted.name]
            if isinstance(error, FormatError):
                self._rejected.add(wanted.name)
            else:
                self._unreferenced.pop(wanted.name, None)
            raise

    async def _read_verified(self, wanted: Entry) -> MergeInput:
        archiver = self._archiver
        assert archiver.remote is not None
        content = await self._transfers.read(archiver.remote, archiver.keys, wanted, may_cut=True)
        # Two logs that have a record of the same epoch at one offset are identical up to that record.
        last_epoch = epoch_at(self._draft.epochs, wanted.end_offset - 1)
        if content is None or content.last_header.leader_epoch != last_epoch:
            raise FormatError(f"{wanted.name} does not have the records that the partition manifest lists")
        return content
