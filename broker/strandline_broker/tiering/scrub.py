"""Finds the damaged and missing objects of one partition, and passes them to `BucketRepair`.

A bucket can lose or damage an object after it has accepted it. A repair is possible only while some replica still has the
records, so the leader looks for damage early, and once more before the local copies are deleted. It has three checks:

| check | when | what it reads |
|---|---|---|
| listing | at each scrub and flush, and while objects seem or are missing | the keys, the manifest and its pages |
| last check | before replicas drop their local copies | their objects, or only the footers if the store checked them |
| suspicion | after a read failed its checksum, or the previous leader knew of damage | the whole object |

A *guarded range* has offsets that every replica keeps on its volume because its objects are unusable. A *successor* is a
leader of a later epoch. It may delete objects that this leader's manifest still lists, so a missing object counts as damage
only if the bucket shows no successor.

The archiver's own periodic scrub deletes the objects that no manifest references. It passes its listing through
`examine` first, so that the same listing also reveals missing objects. See docs/design/tiering.md#damage-and-repair.

The last check is skipped within 3 s of the upload. A new leader keeps the guarded ranges until it has read the objects
itself, and repeats the last checks of the records on its volume.
"""

import logging
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.problems import Kind, Lasting, Tier
from strandline_broker.tiering.batch_check import BatchCheck
from strandline_broker.tiering.merging.salvage import possible_sources
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import ClaimName, Name, SegmentName
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part
from strandline_tiered.formats.manifest_format import load_page
from strandline_tiered.protocol.messages import ListAll, Listed, MetadataLost
from strandline_tiered.protocol.newest_objects import problem_of
from strandline_tiered.protocol.rules import RULES
from strandline_tiered.reading.segment_check import check_deeply, check_segment
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from strandline_broker.tiering.archiver_interface import ArchiverInterface
    from strandline_broker.tiering.repair import BucketRepair

logger = logging.getLogger(__name__)

LOSSES_INTERVAL_S = 30.0
"""Minimum interval between the listings that failed reads cause."""
LOSSES_RECHECK_S = 300.0
"""Additional delay before checking whether lost objects have been put back."""
RETRY_S = 5.0
"""The pause before a check that failed or could not finish is repeated."""
FRESH_S = 3.0
"""An object that was verified this recently by its upload needs no last check."""
_MAX_FRESH = 64
"""The number of recent uploads that are remembered for `FRESH_S`."""
_MAX_SUSPECTS = 64
"""The most ranges that wait to be read in full. While there are this many, further failed reads add none."""
_READS = 2
"""An object is damaged only if this many reads fail, because a response can be damaged in transit."""
_FAILED_CHECK_KEY: Final = "last check"
_FAILED_CHECK_IS_LASTING: Final = Lasting(attempts=3)
_MISSING: Final = ""
"""The `Damage.problem` of an object that does not exist."""


class _Unusable(NamedTuple):
    """A segment object or page that is missing or damaged."""

    listed_in: Name
    """The manifest's part that references the object: the object itself, or a page."""
    part: Part
    problem: str
    """See `Damage.problem`."""


def _entries_of(manifest: Manifest, pages: dict[Name, tuple[Entry, ...]]) -> list[Entry]:
    """Return the entries of a manifest and of its readable pages, in order."""
    entries: list[Entry] = []
    for part in manifest.parts:
        entries += (part,) if isinstance(part, Entry) else pages.get(part.name, ())
    return entries


class BucketScrub:
    """The checks of one archiver's objects. At most one runs at a time, besides the protocol's own scrub."""

    def __init__(self, archiver: ArchiverInterface, repair: BucketRepair) -> None:
        self._archiver = archiver
        self._repair = repair
        self._keys = archiver.keys
        self._store = archiver.uploader.store
        # Whether `_check_objects` is running, and the earliest time at which it may start again.
        self._is_checking = False
        self._retry_at = 0.0
        self._next_listing_at = 0.0
        # Whether the last attempt to check an object has failed.
        self._has_check_failed = False
        # When the most recent uploads ended, oldest first.
        self._uploaded_at: dict[Name, float] = {}
        # The object that has most recently passed a last check.
        self._last_passed: Name | None = None
        # The ranges to read in full, each with the offset at which its check resumes. Replicas keep guarding the ranges
        # of the previous leader until they are checked.
        self._suspects = {(start, end): start for start, end in archiver.tier.guard.ranges}

    @property
    def is_check_blocked(self) -> bool:
        """Whether the last check cannot advance, because reads fail or the manifest is not loaded."""
        return self._has_check_failed or self._archiver.remote is None

    def note_upload(self, entry: Entry) -> None:
        """Remember that an upload has just verified an object."""
        self._uploaded_at[entry.name] = self._archiver.clock.monotonic()
        if len(self._uploaded_at) > _MAX_FRESH:
            del self._uploaded_at[next(iter(self._uploaded_at))]

    def suspect(self, offset: int) -> None:
        """Verify the object that holds `offset`, because a read has failed its checksum."""
        known = self._repair.damage.values()
        is_known = any(damage.part.start_offset <= offset < damage.part.end_offset for damage in known)
        if not is_known and len(self._suspects) < _MAX_SUSPECTS:
            self._suspects[offset, offset + 1] = offset
            self.poll()

    def list_soon(self) -> None:
        """Start a rate-limited search for missing objects."""
        now = self._archiver.clock.monotonic()
        if not self._archiver.has_ended and now >= self._next_listing_at:
            self._next_listing_at = now + LOSSES_INTERVAL_S
            self._archiver.spawn(self._list())

    def poll(self) -> None:
        """Start the checks that are due."""
        archiver = self._archiver
        if self._has_check_failed and not (self._suspects or archiver.tier.wanted_check):
            self.clear_check_failure()  # retention has deleted the records
        if not (self._suspects or archiver.tier.wanted_check or self._repair.damage):
            return
        now = archiver.clock.monotonic()
        if self._is_checking or now < self._retry_at or archiver.remote is None or archiver.has_ended:
            return
        if self._repair.losses and now >= self._next_listing_at + LOSSES_RECHECK_S:
            self.list_soon()
        if self._suspects or archiver.tier.wanted_check:
            self._is_checking = True
            archiver.spawn(self._check_objects())

    # -- listings ------------------------------------------------------------------------------------------------------

    async def _list(self) -> None:
        await self.check_listing()

    async def check_listing(self) -> bool:
        """Pass the missing objects to the repair. Return whether the check was complete and the manifest is intact."""
        manifest = self._archiver.state.published
        event = await self._archiver.bucket.execute(ListAll())
        if not isinstance(event, Listed) or manifest is None:
            return False
        if RULES.shows_successor(event.names, self._archiver.leader_epoch):
            return False
        verified = await self.examine(manifest, event, is_for_deletion=False)
        return bool(verified.names)

    async def examine(self, manifest: Manifest, listed: Listed, *, is_for_deletion: bool = True) -> Listed:
        """Report the objects of `manifest` that are missing from a later listing, and return the listing for the archiver.

        The archiver deletes the listed objects that the manifest does not reference. If the manifest could not be
        verified, the returned listing therefore has no names, so that nothing is deleted. A listing that shows a
        successor is returned unchanged. Without `is_for_deletion`, the requests for `possible_sources` are omitted.
        """
        archiver = self._archiver
        if RULES.shows_successor(listed.names, archiver.leader_epoch):
            return listed
        present = frozenset(listed.names)
        # The entries of each page, or the page's problem.
        pages: dict[Name, tuple[Entry, ...] | str] = {}
        try:
            for part in manifest.parts:
                if isinstance(part, PageRef):
                    pages[part.name] = await self._read_page(part)
            is_intact = await self._check_metadata(manifest, present)
            unusable = await self._report_findings(manifest, present, pages)
        except ObjectStoreError as error:
            logger.warning("%r: the scrub cannot read the bucket: %s", archiver.partition, error)
            return Listed(listed.effect, ())
        archiver.problems.record_verification((self._keys.topic_id, self._keys.partition), Tier.BUCKET)
        readable = {name: entries for name, entries in pages.items() if isinstance(entries, tuple)}
        # The protocol knows only the manifest's own parts, so it must be told which objects the pages reference.
        paged = frozenset(readable).union(entry.name for entries in readable.values() for entry in entries)
        unreferenced = present.difference(paged, (part.name for part in manifest.parts))
        self._repair.note_unreferenced([name for name in unreferenced if isinstance(name, SegmentName)])
        names = self._without_possible_copies(listed.names, unusable) if is_intact else ()
        if is_for_deletion and not manifest.compacted:
            sources = await possible_sources(archiver, names, _entries_of(manifest, readable))
            names = tuple(name for name in names if name not in sources)
        return Listed(listed.effect, names, paged)

    def _without_possible_copies(
        self, names: tuple[Name, ...], unusable: list[_Unusable]
    ) -> tuple[Name, ...]:
        """Hide the segments that may hold the records of unusable objects, so that they are not deleted.

        If the newest manifest has vanished, this leader may have loaded an older one that lists the deleted inputs of
        a merge. The merged object is then unreferenced, although it is the only copy. So are the inputs of a lost merged
        object that an administrator has put back.
        """
        # The repair does not learn of an object whose entry has moved into or out of a page during the scrub.
        found_ends = [finding.part.end_offset for finding in unusable]
        # The guarded ranges cover all known damage, and that of the previous leader until it is verified.
        guarded_ends = [end for _, end in self._archiver.tier.guard.ranges]
        kept_below = max((*found_ends, *guarded_ends), default=0)
        return tuple(
            name for name in names if not isinstance(name, SegmentName) or name.base_offset >= kept_below
        )

    async def _read_page(self, page: PageRef) -> tuple[Entry, ...] | str:
        """Return a page's entries, or its `Damage.problem`. The cache is not used. Raises ObjectStoreError."""
        problem = ""
        for _ in range(_READS):
            try:
                return load_page(page, await self._store.get(page.key(self._keys)))
            except NoSuchObject:
                return _MISSING
            except FormatError as error:
                problem = str(error)
        return problem

    async def _check_metadata(self, manifest: Manifest, present: frozenset[Name]) -> bool:
        """Have the claim and the manifest written again if necessary, and return whether the manifest is intact."""
        archiver = self._archiver
        problem = ""
        if manifest.name.sequence:  # sequence 0 stands for a partition without a stored manifest
            problem = await problem_of(self._store, self._keys.key(manifest.name))
        claim = ClaimName(archiver.leader_epoch)
        if claim not in present:
            self._repair.restore_metadata(
                MetadataLost(claim), f"{self._keys.key(claim)} is missing from the bucket"
            )
        # A manifest that was replaced meanwhile may have been deleted.
        if problem and archiver.state.published is manifest:
            self._repair.restore_metadata(MetadataLost(manifest.name), problem)
        return not problem or archiver.state.published is not manifest

    async def _report_findings(
        self, manifest: Manifest, present: frozenset[Name], pages: dict[Name, tuple[Entry, ...] | str]
    ) -> list[_Unusable]:
        """Report and return a manifest's unusable objects, and forget those that were put back. Raises ObjectStoreError."""
        repair = self._repair
        unusable: list[_Unusable] = []
        usable: list[Name] = []
        for part in manifest.parts:
            entries = (part,) if isinstance(part, Entry) else pages[part.name]
            if isinstance(entries, str):
                unusable.append(_Unusable(part.name, part, problem=entries))
                continue
            if isinstance(part, PageRef):
                usable.append(part.name)
            for entry in entries:
                # An entry with an `origin` lies under another cluster's prefix, which the listing does not cover.
                if not entry.origin and entry.name not in present:
                    unusable.append(_Unusable(part.name, entry, _MISSING))
                elif entry.name in repair.damage:
                    # An administrator may have put back a good copy.
                    problem = await self._problem_of(entry, in_full=True)
                    if problem is None:
                        usable.append(entry.name)
        repair.forget(usable)
        await self._pass_to_repair(unusable)
        return unusable

    async def _pass_to_repair(self, unusable: list[_Unusable]) -> None:
        """Pass objects to the repair, unless their deletion was legitimate. Raises ObjectStoreError."""
        archiver = self._archiver
        if unusable and await archiver.bucket.has_successor():
            return  # the successor may have deleted the objects legitimately
        published = archiver.state.published
        if archiver.has_ended or published is None:
            return
        # The manifest may have changed during the check. A part may have expired or been replaced, or a page may have
        # been dissolved into its entries. Such objects are deleted on purpose, so they are no damage.
        current_names = {part.name for part in published.parts}
        still_needed = [
            (part, problem)
            for listed_in, part, problem in unusable
            if listed_in in current_names and part.end_offset > published.log_start
        ]
        if still_needed or self._repair.damage or self._repair.losses:
            self._repair.add(still_needed)

    # -- reads ---------------------------------------------------------------------------------------------------------

    async def _check_objects(self) -> None:
        """Read the suspected ranges, and then do the last check up to `wanted_check`, for which retention waits."""
        archiver, tier = self._archiver, self._archiver.tier
        try:
            for start, end in list(self._suspects):
                await self._check_suspect(start, end)
            if tier.wanted_check and not archiver.has_ended:
                await self._check_before_deletion(tier.guard.checked_through, tier.wanted_check)
        except ObjectStoreError as error:
            self._retry_at = archiver.clock.monotonic() + RETRY_S
            logger.info("%r: cannot verify objects, retrying: %s", archiver.partition, error)
            self._note_check_failure(error)
        finally:
            self._is_checking = False

    def _note_check_failure(self, error: ObjectStoreError) -> None:
        """Remember a failed read, and report it if a move or a filling volume has skipped the last check."""
        archiver, tier = self._archiver, self._archiver.tier
        self._has_check_failed = True
        unchecked_from = max(tier.guard.checked_through, tier.log_start)
        if archiver.has_ended or unchecked_from >= min(
            archiver.partition.log.start_offset, tier.tiered_through
        ):
            return
        archiver.problems.failing(
            Kind.BUCKET_OPERATION_FAILING,
            f"the leader has no local copy of records whose objects it cannot check: {error}",
            (self._keys.topic_id, self._keys.partition),
            after=_FAILED_CHECK_IS_LASTING,
            key=_FAILED_CHECK_KEY,
        )

    def clear_check_failure(self) -> None:
        """Forget a failed read, and end its problem."""
        self._has_check_failed = False
        partition_id = (self._keys.topic_id, self._keys.partition)
        self._archiver.problems.clear(Kind.BUCKET_OPERATION_FAILING, partition_id, key=_FAILED_CHECK_KEY)

    async def _check_before_deletion(self, start: int, end: int) -> None:
        """Verify the objects of records that local retention wants to delete, and let every replica delete them."""
        archiver = self._archiver
        manifest = archiver.state.published
        assert manifest is not None
        async for listed_in, part, problem in self._check_parts(manifest, start, end, in_full=False):
            if problem is not None:
                await self._pass_to_repair([_Unusable(listed_in, part, problem)])
            # Once the repair knows an unusable object, a guarded range protects its records, so the check may pass it.
            is_unprotected = problem is not None and part.name not in self._repair.damage
            if archiver.has_ended or is_unprotected:
                break
            # A merged object also holds segments that are deleted much later. Each of them needs a check of its own.
            log = archiver.partition.log
            holds_later_segments = log.segment_of(part.end_offset) > log.segment_of(end)
            archiver.tier.note_checked(end if holds_later_segments else part.end_offset)
            self._last_passed = part.name if problem is None else None
            self.clear_check_failure()
        else:
            archiver.tier.note_checked(min(end, manifest.upload_from))
        if archiver.tier.wanted_check == end:
            # The check has not reached its end, and repeating it at once would not help.
            self._retry_at = archiver.clock.monotonic() + RETRY_S

    async def _check_suspect(self, start: int, end: int) -> None:
        """Read the remaining objects of a suspected range in full, and then forget the range. Raises ObjectStoreError.

        A replica that has lost its file `tier-holds` must assume that all its records are guarded, so the range can be very
        long. After each intact object, the check therefore reports the damage so far, releases the offsets up to there,
        saves its position, and does a waiting last check. Repairs and local retention need not wait for the end, and a
        failed request does not restart the check.
        """
        archiver, tier = self._archiver, self._archiver.tier
        manifest = archiver.state.published
        assert manifest is not None
        # The unusable objects since the last intact one.
        unusable: list[_Unusable] = []
        resume_at = self._suspects[start, end]
        async for listed_in, part, problem in self._check_parts(manifest, resume_at, end, in_full=True):
            if problem is not None:
                unusable.append(_Unusable(listed_in, part, problem))
                continue
            is_narrowed = await self._narrow_guarded_ranges(range(start, part.end_offset), unusable)
            if not is_narrowed:
                return
            unusable = []
            self._suspects[start, end] = part.end_offset
            if tier.wanted_check and archiver.clock.monotonic() >= self._retry_at:
                await self._check_before_deletion(tier.guard.checked_through, tier.wanted_check)
        is_narrowed = await self._narrow_guarded_ranges(range(start, end), unusable)
        if is_narrowed:
            del self._suspects[start, end]

    async def _narrow_guarded_ranges(self, checked: range, unusable: list[_Unusable]) -> bool:
        """Within `checked`, guard the unusable objects instead of the inherited ranges. Raises ObjectStoreError.

        Return False if the objects must be checked again, because the manifest or the leader has changed meanwhile.
        """
        await self._pass_to_repair(unusable)
        are_all_guarded = all(item.part.name in self._repair.damage for item in unusable)
        if self._archiver.has_ended or not are_all_guarded:
            self._retry_at = self._archiver.clock.monotonic() + RETRY_S
            return False
        self._repair.drop_inherited_ranges(checked)
        return True

    async def _check_parts(
        self, manifest: Manifest, start: int, end: int, *, in_full: bool
    ) -> AsyncIterator[tuple[Name, Part, str | None]]:
        """Yield the fields of `_Unusable` for each object of a range. An intact object has the problem None.

        Raises ObjectStoreError.
        """
        start = max(start, manifest.log_start)
        while start < end:
            part = manifest.first_from(start)
            if part is None or part.start_offset >= end:
                return
            entries = (part,) if isinstance(part, Entry) else await self._read_page(part)
            if isinstance(entries, str):
                yield part.name, part, entries
            else:
                for entry in entries:
                    if entry.end_offset > start and entry.start_offset < end:
                        yield part.name, entry, await self._problem_of(entry, in_full=in_full)
            start = part.end_offset

    async def _problem_of(self, entry: Entry, *, in_full: bool) -> str | None:
        """Return None if an object is intact, `_MISSING` if it does not exist, and otherwise a description of its damage.

        With `in_full`, the whole object is always read. Without it, an object that was just uploaded is not read at all.
        Only the footer is read if this leader uploaded the object and the store confirmed its checksum, or if the
        object has passed the previous last check. Raises ObjectStoreError.
        """
        archiver = self._archiver
        uploaded_at = self._uploaded_at.get(entry.name)
        is_fresh = uploaded_at is not None and archiver.clock.monotonic() < uploaded_at + FRESH_S
        if is_fresh and not in_full:
            return None
        # This leader verified the batches of its own uploads. Another leader may have run an earlier version that did
        # not, so the batches of its objects are verified as well as the object's checksums.
        is_own = entry.name.leader_epoch == archiver.leader_epoch and archiver.state.may_write
        is_verified = (is_own and archiver.uploader.store_checks) or entry.name == self._last_passed
        problem = ""
        for _ in range(_READS):
            try:
                if is_verified and not in_full:
                    await check_segment(self._store, self._keys, entry)
                else:
                    async with archiver.uploader.read_slots:
                        await check_deeply(self._store, self._keys, entry, None if is_own else BatchCheck)
            except NoSuchObject:
                return _MISSING
            except FormatError as error:
                problem = str(error)
            else:
                return None
        return problem
