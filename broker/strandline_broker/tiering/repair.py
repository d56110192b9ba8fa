"""Repairs the damaged and missing objects of one partition from any good copy (docs/design/tiering.md#damage-and-repair).

A bucket can lose or damage an object after it has accepted it, while replicas may still have the same records on their
volumes. Each archiver has a `BucketRepair`, to which `BucketScrub` passes the unusable objects that it finds:

    found ──▶ every replica keeps the records ──┬── the leader has them ─────▶ uploaded under a new key and manifest
                                                ├── unlisted objects have them ──▶ copied from there (`merging.salvage`)
                                                ├── an in-sync follower has them ──▶ that follower becomes the leader
                                                └── no replica has them ─────▶ reported as lost

The module uses these terms:

- The *draft* is the content of the next manifest.
- A *guarded range* has offsets that every replica keeps on its volume in spite of local retention. A new leader inherits
  the ranges of its predecessor, until it has verified their objects.
- A *review* compares the known damage with the newest manifest, forgets what has been replaced, and takes the next step.

Every review decides again from the current state, so a lost range is still repaired if a replica that has it returns. A
replaced object is deleted like any other that the manifest no longer lists, so the damaged copy stays until the manifest
with its replacement is safely stored.
"""

import logging
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from strandline_broker.problems import Kind, Tier
from strandline_broker.replica.partition import Alignment
from strandline_broker.replica.remote import RemoteError
from strandline_protocol.errors import KafkaError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import ClaimName, ManifestName, Name, SegmentName
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef, Part, find_in
from strandline_tiered.protocol.messages import (
    Event,
    Failed,
    MetadataLost,
    PutClaim,
    PutManifest,
    Repair,
    RepairDue,
    Repaired,
    RewriteDue,
)
from strandline_tiered.protocol.rebuild import find_entries, store_page
from strandline_tiered.protocol.replacement import rewrite_starts
from strandline_tiered.reading.losses import Loss, above, merged, readable_from
from strandline_tiered.stores.object_store import ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline_broker.tiering.archiver_interface import ArchiverInterface
    from strandline_broker.tiering.merging.chains import Chain
    from strandline_broker.tiering.merging.salvage import Salvage

logger = logging.getLogger(__name__)

REVIEW_INTERVAL_S = 1.0
LOST_REVIEW_INTERVAL_S = 30.0
"""The interval while all damage is reported as lost, which may concern thousands of objects."""
FOLLOWER_REPORT_S = 10.0
"""How long the leader waits for in-sync followers to report their local start."""
MAX_GUARDED_RANGES = 16
"""The most guarded ranges that followers receive. If there are more, the oldest ones are merged into a single range."""
MAX_LOGGED = 3
"""The number of damaged objects, and of lost ranges, that are logged at a time."""
_SWITCH_UPLOADS_ON = (
    "switch the topic's uploads on, because the repair of a compacted log also uploads its newer records"
)


@dataclass(slots=True)
class Damage:
    """An entry or page of the manifest whose object is missing or damaged."""

    part: Part
    problem: str
    """Why the object is unusable. It is empty if the object is missing."""
    found_at: float
    """When the damage was found, in monotonic seconds."""
    listed_in: Name | None = None
    """The manifest's part that was last seen to reference the object: the object's own entry, or a page."""
    is_rebuildable: bool = True
    """For a page: False once the segment objects have proved insufficient to rebuild it."""


def obsolete_names(old_objects: Collection[Part], new_entries: Collection[Entry]) -> tuple[Name, ...]:
    """Return the old objects that become garbage once the new entries have replaced them."""
    kept_names = {entry.name for entry in new_entries}
    # An object with an `origin` lies under another cluster's prefix, so this cluster must not delete it.
    return tuple(old.name for old in old_objects if not old.origin and old.name not in kept_names)


class BucketRepair:
    """The known damage of one archiver's partition, and the work to repair it."""

    def __init__(self, archiver: ArchiverInterface, salvage: Salvage) -> None:
        self._salvage = salvage
        self._archiver = archiver
        self._partition = archiver.partition
        self._keys = archiver.keys
        self._partition_id = (archiver.keys.topic_id, archiver.keys.partition)
        self._review_at = 0.0
        self._is_reviewing = False
        self._inherited_ranges = archiver.tier.guard.ranges
        # Why the claim or the manifest is being written again, until the new one is stored.
        self._replaced_metadata: dict[type[Name], str] = {}
        self.damage: dict[Name, Damage] = {}
        """The unusable objects that the manifest still references."""
        self.losses: tuple[Loss, ...] = ()
        """The records of which no good copy is known."""

    # -- findings ------------------------------------------------------------------------------------------------------

    def add(self, unusable: Collection[tuple[Part, str]]) -> None:
        """Record unusable objects, each with its `Damage.problem`, and make all replicas keep their records."""
        new = [(part, problem) for part, problem in unusable if part.name not in self.damage]
        for part, problem in new:
            self.damage[part.name] = Damage(part, problem, self._archiver.clock.monotonic())
        for part, _ in new[:MAX_LOGGED]:
            logger.error("%r: %s", self._partition, self._describe(self.damage[part.name]))
        self._publish_guarded_ranges()
        self.review_soon()

    def forget(self, names: Collection[Name]) -> None:
        """Forget objects that have proved usable, because an administrator has put them back."""
        for name in self.damage.keys() & names:
            del self.damage[name]
            self.review_soon()

    def note_unreferenced(self, names: Collection[SegmentName]) -> None:
        """Consider the unreferenced objects of a listing, which an administrator may have put back from a backup."""
        if self.damage:
            self._salvage.note_listing(names, self._unusable_parts())
            self.review_soon()

    def drop_inherited_ranges(self, checked: range) -> None:
        """Release the part of the previous leader's guarded ranges that this leader has verified.

        A range that starts within `checked` shrinks to its part after `checked`. For example, verifying the offsets 0 to
        149 turns the range (100, 200) into (150, 200). Damage that the verification has found keeps its own range.
        """
        remaining: list[tuple[int, int]] = []
        for start, end in self._inherited_ranges:
            unchecked_from = checked.stop if start in checked else start
            if unchecked_from < end:
                remaining.append((unchecked_from, end))
        if tuple(remaining) != self._inherited_ranges:
            self._inherited_ranges = tuple(remaining)
            self._publish_guarded_ranges()

    def _describe(self, damage: Damage) -> str:
        part = damage.part
        state = f"is damaged ({damage.problem})" if damage.problem else "is missing from the bucket"
        return f"{part.key(self._keys)}, with records {part.start_offset} to {part.end_offset - 1}, {state}"

    def _damage_by_offset(self) -> list[Damage]:
        return sorted(self.damage.values(), key=lambda damage: damage.part.start_offset)

    def _publish_guarded_ranges(self) -> None:
        """Tell the replicas which offsets to keep: those of all known damage, and the inherited ranges."""
        damaged = [(damage.part.start_offset, damage.part.end_offset) for damage in self.damage.values()]
        ranges = sorted({*damaged, *self._inherited_ranges})
        if len(ranges) > MAX_GUARDED_RANGES:
            # The newest ranges stay exact, because only they are likely to be on a volume. The others become one range.
            merged_count = len(ranges) - (MAX_GUARDED_RANGES - 1)
            older, newest = ranges[:merged_count], ranges[merged_count:]
            older_start = min(start for start, _ in older)
            older_end = max(end for _, end in older)
            ranges = [(older_start, older_end), *newest]
        self._archiver.tier.guard_ranges(tuple(ranges))

    # -- claims and manifests ------------------------------------------------------------------------------------------

    def restore_metadata(self, event: MetadataLost, problem: str) -> None:
        """Have the archiver write a missing or damaged manifest or claim again, if it may write.

        A *claim* is the empty object with which a leader announces its epoch. Neither object needs records from a volume.
        """
        if self._archiver.state.may_write:
            logger.error("%r: %s; writing it again", self._partition, problem)
            self._replaced_metadata[type(event.name)] = problem
            self._archiver.handle(event)

    def note_rebuilt(self, problem: str) -> None:
        """Remember that the next manifest replaces an unusable one."""
        self._replaced_metadata[ManifestName] = f"the partition manifest was unusable ({problem})"

    def note_stored(self, effect: PutClaim | PutManifest) -> None:
        """Report the repair, if this write has replaced an unusable object."""
        name_type: type[Name] = ClaimName if isinstance(effect, PutClaim) else ManifestName
        problem = self._replaced_metadata.pop(name_type, None)
        if problem is not None:
            self.record_repair(problem)

    # -- decisions -----------------------------------------------------------------------------------------------------

    def poll(self) -> None:
        """Review the damage if that is due."""
        if (self.damage or self.losses) and self._archiver.clock.monotonic() >= self._review_at:
            self.review_soon()

    def review_soon(self) -> None:
        """Compare the damage with the newest manifest, and take the next step."""
        if not self._is_reviewing:
            self._is_reviewing = True
            self._archiver.spawn(self._review())

    async def _review(self) -> None:
        archiver = self._archiver
        try:
            # Repeat the comparison if another manifest was published, or more damage was found, while the bucket was read.
            manifest = None
            while manifest is not archiver.state.published or self._awaits_search():
                manifest = archiver.state.published
                assert manifest is not None, "damage is found in a loaded manifest"
                await self._drop_replaced(manifest)
                if self._awaits_search():
                    await self._search_sources()
        except (ObjectStoreError, FormatError) as error:
            logger.info("%r: cannot read the bucket for a repair: %s", self._partition, error)
        finally:
            self._is_reviewing = False
            self._review_at = archiver.clock.monotonic() + REVIEW_INTERVAL_S
        # During an alignment, the leader's log may lack records or be in the middle of a download.
        if archiver.has_ended or self._partition.log.failed or self._partition.alignment is Alignment.LOG:
            return
        if not self.damage:
            self._salvage.forget_searches()
        self._publish_guarded_ranges()
        self._take_next_step()

    def _unusable_parts(self) -> list[Part]:
        return [damage.part for damage in self.damage.values()]

    def _awaits_search(self) -> bool:
        return self._salvage.is_search_due(self._unusable_parts())

    async def _search_sources(self) -> None:
        """Search the bucket, and try a page's rebuild again if it has gained objects. Raises ObjectStoreError."""
        new_objects = await self._salvage.search(self._unusable_parts())
        for damage in self.damage.values():
            if not damage.is_rebuildable:
                start, end = damage.part.start_offset, damage.part.end_offset
                damage.is_rebuildable = any(
                    new.start_offset < end and start < new.end_offset for new in new_objects
                )

    async def _drop_replaced(self, manifest: Manifest) -> None:
        """Forget the damaged objects that the manifest no longer references. Raises ObjectStoreError, FormatError.

        If such an object's records are still retained, another object has replaced it, which is reported as a repair. For
        an object that is still referenced, this updates `Damage.listed_in`, because its entry may have moved into a page.
        """
        for name, damage in list(self.damage.items()):
            damaged = damage.part
            is_retained = damaged.end_offset > manifest.log_start
            # A repair may have replaced only the object's last records, or only its first ones.
            if await self._locate(damage, manifest, max(damaged.start_offset, manifest.log_start)):
                continue
            if await self._locate(damage, manifest, damaged.end_offset - 1):
                continue
            # `forget` may have removed the object while a page was read.
            was_known = self.damage.pop(name, None) is not None
            if was_known and is_retained:
                self.record_repair(self._describe(damage))

    async def _locate(self, damage: Damage, manifest: Manifest, offset: int) -> bool:
        """Return whether the manifest may still have the damaged object at `offset`, and update `damage` if it does."""
        damaged, part = damage.part, manifest.find(offset)
        if part is None:
            return False
        if isinstance(part, PageRef) and part.name == damage.listed_in:
            return True  # pages are immutable, so this one still references the object
        current: Part | None = part
        if (
            isinstance(part, PageRef)
            and isinstance(damaged, Entry)
            and damaged.end_offset > manifest.log_start
        ):
            if part.name in self.damage:
                return True  # the page is unreadable too, so the entry cannot be looked up
            current = find_in(await self._archiver.reader.page(part.key(self._keys), part), offset)
        if current is None or current.name != damaged.name:
            return False
        damage.part, damage.listed_in = current, part.name
        return True

    def record_repair(self, problem: str) -> None:
        """Report that the stored manifest no longer depends on the object that `problem` describes."""
        logger.warning("%r: repaired: %s", self._partition, problem)
        self._archiver.problems.record_repair(self._partition_id, Tier.BUCKET, f"replaced because {problem}")

    def _take_next_step(self) -> None:
        """Decide for each damaged object who can repair it, report the records that are lost, and start one action.

        The leader first repairs what it can itself, oldest first. Only when nothing of that is left does it hand the
        leadership to a follower that has records which the leader lacks.
        """
        archiver = self._archiver
        assert archiver.state.published is not None
        log_start = archiver.state.published.log_start
        successors: tuple[int, ...] = ()
        repairable: list[Damage] = []
        lost: list[Loss] = []
        for damage in self._damage_by_offset():
            part = damage.part
            if self._salvage.awaits_search(part):
                continue  # the search has failed, and the next review repeats it
            start = max(part.start_offset, log_start)
            repairable_from = self._repairable_from(damage, start)
            holders = self._followers_with_records(part.end_offset)
            follower_start = min(holders.values(), default=part.end_offset)
            if repairable_from < part.end_offset or self._salvage.chain_for(part) is not None:
                repairable.append(damage)
            elif holders:
                successors = tuple(holders)
            # Records are lost up to the first one that the leader can replace, a follower has, or the local log has.
            local_start = max(start, self._partition.log.start_offset)
            gap = self._salvage.remaining_gap(
                part, range(start, min(repairable_from, follower_start, local_start))
            )
            if gap and not self._awaits_reports(damage):
                lost.append(Loss(gap.start, gap.stop, part.key(self._keys), 1, damage.problem))
        self._set_losses(merged(lost))
        archiver.leading.successors = () if repairable else successors
        self._report_damage()
        if repairable:
            self._start_repair(repairable[0])
        elif successors:
            self._partition.request_store_update()

    def _needs_rewrite(self, part: Part) -> bool:
        """Return whether the part can be repaired only by a *rewrite*, a new upload of the log from some offset on.

        The cleaner may have removed some of the part's records locally, because later records supersede them. Replacing
        this part alone could leave the bucket with neither the old nor the new value of a key
        (docs/design/tiering.md#compacted-topics).
        """
        log, draft = self._partition.log, self._archiver.state.draft
        assert draft is not None
        is_local = part.end_offset > log.start_offset
        return is_local and (draft.compacted or part.start_offset < log.compaction.superseded_below)

    def _repairable_from(self, damage: Damage, start: int) -> int:
        """Return the offset from which this leader can replace an object. It is the object's end if the leader cannot."""
        part, local_start, draft = damage.part, self._partition.log.start_offset, self._archiver.state.draft
        assert draft is not None
        if self._needs_rewrite(part):
            earliest_rewrite = rewrite_starts(draft, local_start, 0)[0]
            return start if earliest_rewrite <= start else part.end_offset
        if isinstance(part, PageRef):
            # A page is replaced as a whole, either from its segment objects or from the local log.
            return start if damage.is_rebuildable or local_start <= start else part.end_offset
        if self._salvage.source_of(part) is not None:
            return start
        return min(max(start, local_start), part.end_offset)

    def _in_sync_followers(self) -> list[int]:
        leadership = self._partition.leadership
        isr = leadership.state.isr_ids if leadership is not None else ()
        return [broker_id for broker_id in isr if broker_id != self._partition.leader_id]

    def _followers_with_records(self, end: int) -> dict[int, int]:
        """Return the local starts of the in-sync followers with records below `end` that the leader lacks, lowest first."""
        starts = self._archiver.leading.follower_starts
        lacking_below = min(end, self._partition.log.start_offset)
        reported = sorted(
            (starts[broker_id], broker_id) for broker_id in self._in_sync_followers() if broker_id in starts
        )
        return {broker_id: start for start, broker_id in reported if start < lacking_below}

    def _awaits_reports(self, damage: Damage) -> bool:
        """Whether it is too early to declare a loss, because an in-sync follower has yet to report its local start."""
        if self._archiver.clock.monotonic() >= damage.found_at + FOLLOWER_REPORT_S:
            return False
        starts = self._archiver.leading.follower_starts
        return any(broker_id not in starts for broker_id in self._in_sync_followers())

    def _start_repair(self, damage: Damage) -> None:
        """Ask the archiver to replace a damaged object, unless it is busy with another change of the manifest."""
        archiver, state = self._archiver, self._archiver.state
        assert state.draft is not None
        # The draft may already have the replacement. The review after its manifest shows what is left.
        if state.is_dirty or state.writing is not None or state.rewrite is not None:
            return
        if self._needs_rewrite(damage.part):
            archiver.handle(RewriteDue(damage.part.start_offset))
            return
        part = state.draft.find(max(damage.part.start_offset, state.draft.log_start))
        if part is not None and part.name == damage.listed_in:
            inputs = self._salvage.inputs_around(part, state.draft.parts) if isinstance(part, Entry) else ()
            archiver.handle(RepairDue(inputs or (part,)))

    # -- reports -------------------------------------------------------------------------------------------------------

    def pending_damage(self) -> list[Damage]:
        """Return the damage that awaits a repair, oldest first."""
        # Lost records have their own condition. Volumes hold the newest records, so only later damage can be repaired.
        lost_until = self.losses[-1].end_offset if self.losses else 0
        return [damage for damage in self._damage_by_offset() if damage.part.end_offset > lost_until]

    def _report_damage(self) -> None:
        """Report the oldest damage that still awaits a repair. If there is none, clear the report and review less often."""
        problems = self._archiver.problems
        pending = self.pending_damage()
        if pending:
            next_step = self._advice_for(pending[0])
            problems.report(
                Kind.OBJECT_DAMAGED, self._describe(pending[0]), self._partition_id, next_step=next_step
            )
        else:
            problems.clear(Kind.OBJECT_DAMAGED, self._partition_id)
            self._review_at += LOST_REVIEW_INTERVAL_S

    def _advice_for(self, damage: Damage) -> str:
        """Return what an administrator may have to do for the repair, or an empty string."""
        if self._needs_rewrite(damage.part) and not self._archiver.should_copy:
            return _SWITCH_UPLOADS_ON
        successors = self._archiver.leading.successors
        if not successors:
            return ""
        return (
            f"Broker {successors[0]} has the records, and must become the leader to upload them. It cannot lead while it "
            "is stopping or demoted, or while its volume is full or stalled. Keep that volume, and fix the broker"
        )

    def manifest_changed(self, manifest: Manifest) -> None:
        """Forget the losses below a new log start at once, and follow the repairs."""
        if self.damage or self.losses:
            self._set_losses(above(self.losses, manifest.log_start))
            self.review_soon()

    def _set_losses(self, losses: tuple[Loss, ...]) -> None:
        """Publish the losses to readers, and report the new ones."""
        archiver, remote = self._archiver, self._archiver.remote
        assert remote is not None, "losses come from a loaded manifest"
        former, self.losses = self.losses, losses
        remote.losses = losses
        log_start = remote.manifest.log_start
        readable = readable_from(losses, log_start)
        archiver.leading.lost_until = readable if readable > log_start else 0
        known_ends = {loss.end_offset for loss in former}
        new_losses = [loss for loss in losses if loss.end_offset not in known_ends]
        for loss in new_losses[:MAX_LOGGED]:
            what = f"records {loss.start_offset} to {loss.end_offset - 1}"
            archiver.problems.record_loss(self._partition_id, Tier.BUCKET, f"{what}: {loss.cause}")
            logger.error(
                "%r: %s are lost, because no in-sync replica has them and %s; restore the objects, or delete the "
                "records below %d",
                self._partition, what, loss.cause, loss.end_offset,
            )  # fmt: skip
        if former and not losses:
            logger.warning("%r: no records are lost in the bucket any more", self._partition)

    # -- uploads -------------------------------------------------------------------------------------------------------

    async def execute(self, effect: Repair) -> tuple[Event, Exception | None]:
        """Store the replacements of the parts' unusable objects. Return the resulting event, and the error if it failed."""
        part = effect.parts[0]
        # `replacements` go into the manifest. `old_objects` and `new_entries` determine which objects become garbage.
        replacements: tuple[Part, ...]
        old_objects: tuple[Part, ...]
        try:
            if isinstance(part, Entry):
                old_entries = tuple(entry for entry in effect.parts if isinstance(entry, Entry))
                new_entries = await self._replace_damaged(old_entries)
                replacements = new_entries
                old_objects = old_entries
            else:
                old_entries, new_entries = await self._old_and_new_entries(part)
                uploader, epoch = self._archiver.uploader, self._archiver.leader_epoch
                new_page = await store_page(uploader.store, self._keys, new_entries, epoch, uploader.new_id())
                replacements = (new_page,)
                old_objects = (part, *old_entries)
        except (RemoteError, KafkaError, ObjectStoreError, FormatError) as error:
            return Failed(effect), error
        return Repaired(effect, replacements, obsolete_names(old_objects, new_entries)), None

    async def _old_and_new_entries(self, page: PageRef) -> tuple[tuple[Entry, ...], tuple[Entry, ...]]:
        """Return the entries of a page as far as they are known, and the entries of its replacement."""
        damage = self.damage.get(page.name)
        if damage is None:
            # The page itself is intact, so only its damaged entries are replaced.
            old_entries = await self._archiver.reader.page(page.key(self._keys), page)
            return old_entries, await self._replace_damaged(old_entries)
        if damage.is_rebuildable:
            rebuilt = await self._rebuild_entries(page)
            if rebuilt:
                return rebuilt, rebuilt
            damage.is_rebuildable = False
        start = max(page.start_offset, self._partition.log_start_offset)
        return (), await self._upload(start, page.end_offset)

    async def _rebuild_entries(self, page: PageRef) -> tuple[Entry, ...]:
        """Return the entries of an unreadable page from the segment objects, or none if those are insufficient."""
        state, log = self._archiver.state, self._partition.log
        assert state.draft is not None
        # If the page comes from an older manifest, retention may have deleted its first objects.
        start = (
            page.start_offset
            if log.compaction.superseded_below
            else max(page.start_offset, state.draft.log_start)
        )
        records = range(start, page.end_offset)
        dropped = {*state.condemned, *state.deleting, *(item.name for item in state.garbage)}
        store, epochs = self._archiver.uploader.store, self._archiver.local_epochs
        entries = await find_entries(store, self._keys, records, epochs, dropped)
        found_end = entries[-1].end_offset if entries else start
        if found_end != page.end_offset:
            # A merged object may reach beyond the page.
            source = self._salvage.source_of(page, found_end)
            if source is None:
                return ()
            entries = (*entries, await self._salvage.copy(source, found_end, page.end_offset))
        # A compacted log may have been uploaded several times, so different sets of objects can cover the same offsets.
        # The manifest has the total size of the page's objects, which shows whether these are the right ones.
        has_same_size = sum(entry.object_bytes for entry in entries) == page.object_bytes
        if log.compaction.superseded_below and not has_same_size:
            return ()
        return entries

    async def _replace_damaged(self, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """Return adjacent entries after the damaged ones are replaced, from unlisted objects or the local log."""
        result = list(entries)
        for entry in entries:
            if entry.name not in self.damage or entry not in result:
                continue
            old: tuple[Entry, ...]
            source = self._salvage.source_of(entry)
            if source is None:
                old, new = (entry,), await self._replace_entry(entry)
            else:
                old = self._salvage.inputs_around(entry, result)
                new = (await self._salvage.copy(source, old[0].start_offset, old[-1].end_offset),)
            first = result.index(old[0])
            result[first : first + len(old)] = new
        return tuple(result)

    async def _replace_entry(self, entry: Entry) -> tuple[Entry, ...]:
        """Return the entries that replace one. The old object keeps the records that the leader lacks."""
        chain = self._salvage.chain_for(entry)
        if chain is not None:
            return await self._replace_with_chain(entry, chain)
        start = max(entry.start_offset, self._partition.log.start_offset)
        if start >= entry.end_offset:
            return (entry,)
        lacks_retained_records = start > max(entry.start_offset, self._partition.log_start_offset)
        uploaded = await self._upload(start, entry.end_offset)
        if lacks_retained_records:
            return (replace(entry, end_offset=start), *uploaded)
        return uploaded

    async def _replace_with_chain(self, entry: Entry, chain: Chain) -> tuple[Entry, ...]:
        """Return the entries that replace one. The old object keeps the records before or after the chain."""
        draft = self._archiver.state.draft
        assert draft is not None
        copies = await self._salvage.copy_chain(chain)
        if chain.end_offset < entry.end_offset:
            return (*copies, entry.clipped(chain.end_offset))
        if chain.start_offset > max(entry.start_offset, draft.log_start):
            return (replace(entry, end_offset=chain.start_offset), *copies)
        return copies

    async def _upload(self, start: int, end: int) -> tuple[Entry, ...]:
        """Upload local records, one object per segment, because replicas roll at different offsets."""
        log = self._partition.log
        if log.active.base_offset < end:
            has_rolled = log.roll(self._archiver.clock.now_ms())
            if has_rolled:
                log.sync_soon()
        entries: list[Entry] = []
        while start < end:
            entry = await self._archiver.uploader.upload_again(self._partition, self._keys, start, end)
            entries.append(entry)
            start = entry.end_offset
        return tuple(entries)
