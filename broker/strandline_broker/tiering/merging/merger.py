"""Decides when the leader of a partition merges small objects, and carries out each merge (docs/design/tiering.md#merges).

To the tiering protocol, a merge is a repair: new objects replace some parts of the manifest, and hold the same records.
The protocol decides whether the result still fits, and when the old objects may be deleted. This module deletes nothing.

    a run is due ──▶ wait for a slot ──▶ `RepairDue` ──▶ `execute` reads and stores ──▶ `Repaired`

The slot comes first, because the protocol starts no repair and no page while a merge is in progress. One merge replaces
either one run of the manifest's own entries (see `runs`), or one page with all its due runs.

The newest run goes first, because retention can keep voiding a merge of the oldest. No upload, flush or point waits for a
merge to end. A scrub precedes the first merge of an epoch, so that no manifest of an earlier leader outlives the objects
that it lists.

Merges need uploads that are switched on, a confirmed manifest, and the permission to delete. A partition starts none
while it is hidden, aligns, awaits a repair, has failing uploads, or has 1,000 objects that await deletion.

After a failure, the other runs go first. A run that has failed five times is reported as `BucketOperationFailing`.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from strandline_broker.log.housekeeping.fragmentation import Windows, windows_of
from strandline_broker.problems import Kind
from strandline_broker.replica.remote import RemoteError
from strandline_broker.tiering.merging.joining import MergedObject, MergeInput
from strandline_broker.tiering.merging.runs import Run, RunRules, due_runs
from strandline_broker.tiering.repair import obsolete_names
from strandline_cluster.network.backoff import Backoff
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.manifest import Entry, PageRef, Part, find_in
from strandline_tiered.protocol.messages import Event, Failed, Repair, RepairDue, Repaired, ScrubDue
from strandline_tiered.protocol.rebuild import store_page
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStoreError

if TYPE_CHECKING:
    import random

    from strandline_broker.tiering.archiver_interface import ArchiverInterface
    from strandline_broker.tiering.merging.transfers import MergeTransfers
    from strandline_broker.tiering.scrub import BucketScrub
    from strandline_tiered.formats.keys import Name

logger = logging.getLogger(__name__)

MAX_AWAITING_DELETION: Final = 1000
"""No merge starts while this many objects await their deletion, because the protocol's queue is limited."""
_REPORTED_FAILURES: Final = 5
"""The status reports a merge that has failed this many times."""
_PROBLEM_KEY: Final = "merges"
_SCRUB_POLL_S: Final = 0.1
_FIRST_RETRY_S: Final = 5.0
_LONGEST_RETRY_S: Final = 600.0


class BucketMerger:
    """The merges of one archiver, which calls `poll` regularly and `execute` for the protocol's effect."""

    def __init__(
        self, archiver: ArchiverInterface, scrub: BucketScrub, transfers: MergeTransfers, rng: random.Random
    ) -> None:
        self._archiver = archiver
        self._scrub = scrub
        self._transfers = transfers
        self._keys = archiver.keys
        self._backoff = Backoff(rng, first_s=_FIRST_RETRY_S, cap_s=_LONGEST_RETRY_S)
        self._retry_at = 0.0
        # Exists while a merge waits for its slot or runs, and is set when `execute` ends.
        self._finished: asyncio.Event | None = None
        # The manifest, the settings and the guarded ranges for which nothing was due.
        self._idle_for: tuple[object, ...] = ()
        # The pages that have no due run, and `RunRules.barriers`. Both are limited to the manifest's own parts.
        self._finished_pages: set[Name] = set()
        self._barriers: set[int] = set()
        # How often each due run or page has failed, by its start offset.
        self._failures: dict[int, int] = {}
        self._partition_id = (archiver.keys.topic_id, archiver.keys.partition)
        self._keep_failures_of([])  # this broker may have reported failures in the previous epoch

    # -- decisions -----------------------------------------------------------------------------------------------------

    def poll(self) -> None:
        """Start a merge if one is due. This is cheap enough to call frequently."""
        archiver = self._archiver
        confirmed = archiver.state.confirmed
        if confirmed is None or self._finished is not None:
            return
        if self._failures and not archiver.may_merge:
            self._keep_failures_of([])
        situation = (confirmed.name, archiver.partition.log.config, archiver.tier.guard.ranges)
        if situation == self._idle_for or not self._may_start():
            return
        self._forget_replaced_parts()
        candidates = self._candidates()
        self._keep_failures_of(candidates)
        if candidates:
            self._finished = asyncio.Event()
            archiver.spawn(self._merge_in_slot(self._finished, sum(map(_input_count, candidates))))
        else:
            self._idle_for = situation

    def _may_start(self) -> bool:
        archiver, state = self._archiver, self._archiver.state
        if archiver.clock.monotonic() < self._retry_at:
            return False
        awaiting_deletion = len(state.garbage) + len(state.condemned) + len(state.deleting)
        return awaiting_deletion < MAX_AWAITING_DELETION and archiver.may_merge

    def _forget_replaced_parts(self) -> None:
        draft = self._archiver.state.draft
        assert draft is not None
        self._finished_pages.intersection_update(part.name for part in draft.parts)
        self._barriers.intersection_update(part.start_offset for part in draft.parts)

    def _keep_failures_of(self, candidates: list[tuple[Part, ...]]) -> None:
        """Forget the failures of all other merges, and withdraw their report."""
        starts = {parts[0].start_offset for parts in candidates}
        self._failures = {start: count for start, count in self._failures.items() if start in starts}
        if max(self._failures.values(), default=0) < _REPORTED_FAILURES:
            self._archiver.problems.clear(Kind.BUCKET_OPERATION_FAILING, self._partition_id, key=_PROBLEM_KEY)

    def _record_failure(self, start_offset: int, error: Exception) -> None:
        self._failures[start_offset] = self._failures.get(start_offset, 0) + 1
        if self._failures[start_offset] == _REPORTED_FAILURES:
            cause = f"small objects cannot be merged: {error}"
            self._archiver.problems.report(
                Kind.BUCKET_OPERATION_FAILING, cause, self._partition_id, key=_PROBLEM_KEY
            )

    def _windows(self) -> Windows:
        return windows_of(
            self._archiver.partition.log.config, f"{self._keys.topic_id}-{self._keys.partition}"
        )

    def _rules(self) -> RunRules:
        archiver = self._archiver
        draft, confirmed = archiver.state.draft, archiver.state.confirmed
        assert draft is not None
        assert confirmed is not None
        return RunRules(
            archiver.partition.log.config,
            self._windows(),
            log_start=draft.log_start,
            last_entry_start=confirmed.parts[-1].start_offset if confirmed.parts else 0,
            guarded_ranges=archiver.tier.guard.ranges,
            barriers=frozenset(self._barriers),
        )

    def _due_parts(self) -> tuple[Part, ...]:
        """Return the newest candidate among those with the fewest failures, or an empty tuple.

        The oldest run comes last, because retention may keep removing its entries, which voids each merge of it.
        """

        def priority(parts: tuple[Part, ...]) -> tuple[int, int]:
            start = parts[0].start_offset
            return -self._failures.get(start, 0), start

        return max(self._candidates(), key=priority, default=())

    def _candidates(self) -> list[tuple[Part, ...]]:
        """Return the due runs and the unfinished pages."""
        draft, rules = self._archiver.state.draft, self._rules()
        assert draft is not None
        candidates: list[tuple[Part, ...]] = [*due_runs(draft.parts, rules)]
        pages = [part for part in draft.parts if isinstance(part, PageRef) and rules.is_worth_reading(part)]
        candidates += [(page,) for page in pages if page.name not in self._finished_pages]
        return candidates

    async def _merge_in_slot(self, finished: asyncio.Event, due_inputs: int) -> None:
        archiver = self._archiver
        try:
            async with self._transfers.merge_slot(due_inputs):
                if not archiver.has_scrubbed:
                    await self._scrub_first()
                # The wait may have been long, so everything is decided again.
                parts = self._due_parts()
                if not parts or archiver.state.repairing or not self._may_start():
                    return
                archiver.handle(RepairDue(parts, is_merge=True))
                if archiver.state.repairing == parts:
                    await finished.wait()
        finally:
            self._finished = None

    async def _scrub_first(self) -> None:
        """Have the manifests that earlier leaders left behind deleted before any input, or else postpone the merge.

        Such a manifest takes effect again if the newest one vanishes, so it must not outlive the objects that it lists.
        """
        archiver = self._archiver
        archiver.handle(ScrubDue())
        while archiver.state.is_scrubbing and archiver.may_merge:  # noqa: ASYNC110 - the protocol has no callback
            await asyncio.sleep(_SCRUB_POLL_S)
        if not archiver.has_scrubbed:
            self._postpone()

    def _postpone(self) -> None:
        self._retry_at = self._archiver.clock.monotonic() + self._backoff.next_s()

    # -- execution -----------------------------------------------------------------------------------------------------

    async def execute(self, effect: Repair) -> tuple[Event, Exception | None]:
        """Store the merged objects. Return the resulting event, and the error if the merge failed."""
        finished = self._finished
        assert finished is not None, "a merge starts in its slot"
        try:
            event = await self._merge_parts(effect)
        except (ObjectStoreError, RemoteError, FormatError) as error:
            self._record_failure(effect.parts[0].start_offset, error)
            self._postpone()
            return Failed(effect), error
        finally:
            finished.set()
        self._backoff.reset()
        return event, None

    async def _merge_parts(self, effect: Repair) -> Event:
        """Return `Repaired`, or `Failed` if nothing could be merged."""
        first = effect.parts[0]
        if isinstance(first, PageRef):
            return await self._merge_page(effect, first)
        run = tuple(part for part in effect.parts if isinstance(part, Entry))
        merged = await self._merge_run(run)
        if not merged:
            return Failed(effect)
        entries = _with_merged(run, merged)
        return Repaired(effect, entries, obsolete_names(run, entries))

    async def _merge_page(self, effect: Repair, page: PageRef) -> Event:
        archiver, uploader = self._archiver, self._archiver.uploader
        assert archiver.remote is not None
        old_entries = await archiver.remote.entries_of(page)
        merged: list[Entry] = []
        for run in due_runs(old_entries, self._rules()):
            merged += await self._merge_run(run)
        if not merged:
            if archiver.may_merge:
                self._finished_pages.add(page.name)
            return Failed(effect)
        entries = _with_merged(old_entries, merged)
        new_page = await store_page(
            uploader.store, self._keys, entries, archiver.leader_epoch, uploader.new_id()
        )
        return Repaired(effect, (new_page,), obsolete_names((page, *old_entries), entries))

    async def _merge_run(self, run: Run) -> list[Entry]:
        """Store the run as one object, or as several if some inputs cannot be joined. Return the new entries."""
        archiver, windows = self._archiver, self._windows()
        stored: list[Entry] = []
        merged: MergedObject | None = None
        for entry in run:
            await self._transfers.wait_for_turn(_input_count(archiver.state.repairing))
            if not archiver.may_merge:
                return stored  # a repair, for example, must not wait for the rest
            merge_input = await self._read(entry)
            if merge_input is None:
                self._barriers.update((entry.start_offset, entry.end_offset))
            elif merged is None:
                merged = MergedObject(merge_input)
            elif merged.accepts(merge_input, windows):
                merged.add(merge_input)
            else:
                self._barriers.add(entry.start_offset)
                stored += await self._store(merged)
                merged = MergedObject(merge_input)
        if merged is not None:
            stored += await self._store(merged)
        return stored

    async def _read(self, entry: Entry) -> MergeInput | None:
        """Return an entry's content, or None if its object must stay as it is."""
        archiver = self._archiver
        assert archiver.remote is not None
        try:
            return await self._transfers.read(archiver.remote, self._keys, entry)
        except NoSuchObject:
            # Retention or a later leader may have deleted the object. The scrub tells that from a loss.
            self._scrub.list_soon()
        except FormatError as error:
            logger.warning(
                "%r: %s is not merged, because it is damaged: %s", archiver.partition, entry.name, error
            )
        self._scrub.suspect(entry.end_offset - 1)
        return None

    async def _store(self, merged: MergedObject) -> list[Entry]:
        """Store an object and return its entry, unless it would only be a copy of one input."""
        if len(merged.entries) == 1:
            return []
        archiver = self._archiver
        interval_bytes = archiver.partition.log.config.index_interval_bytes
        return [await self._transfers.store(merged, self._keys, archiver.leader_epoch, interval_bytes)]


def _input_count(parts: tuple[Part, ...]) -> int:
    return sum(part.count if isinstance(part, PageRef) else 1 for part in parts)


def _with_merged(old_entries: tuple[Entry, ...], merged: list[Entry]) -> tuple[Entry, ...]:
    """Return the entries after each merged one has replaced its inputs."""
    new_entries = tuple(merged)
    kept = [entry for entry in old_entries if find_in(new_entries, entry.start_offset) is None]
    return tuple(sorted((*kept, *merged), key=lambda entry: entry.start_offset))
