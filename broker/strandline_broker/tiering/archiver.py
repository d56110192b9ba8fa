"""Keeps the bucket up to date with one partition, for as long as this broker leads it in one leader epoch.

The leader uploads each sealed segment, and writes the partition's manifest. Local segments may be deleted afterwards, and
their records are then *offloaded*: they exist only in the bucket.

The rules that make this safe across leader changes are a pure state machine, the *protocol*
(`strandline_tiered.protocol.machine`, docs/design/tiering.md#claim-then-read-write-then-look). `Archiver` is the loop
around it that does the I/O:

    an event ──▶ `Archiver.handle` ──▶ the protocol's next state, and its effects
        ▲                                                                 │
        └────── the result ◀── a task executes each effect ◀──────────────┘

An *event* says what has happened, such as "the log has changed" or "the upload failed". An *effect* says what to do, such
as "upload this segment". Events are delivered one at a time on the event loop. At most `max_uploads` uploads run at once,
and one task for each other kind of effect. The protocol retries as soon as it hears of a failure, so the archiver delays
each `Failed` event with a backoff.

The protocol's state has three manifests: the *draft* of the next one, the *published* one that readers use, and the
*confirmed* one, which was stored before any later leader appeared. Only a confirmed manifest permits deletions. Objects
whose deletion it permits are *condemned*.

The archiver delegates to these parts. They own their state, and have no reference to the archiver:

| part | job |
|---|---|
| `ArchiverTasks` | ties the background work to one leadership |
| `EffectRetries` | decides when a failed effect may be retried |
| `Aligner` | makes a new leader's log agree with the bucket, if necessary by replacing the log in a *reset* |
| `ReplicaStart` | computes where new replicas start |
| `MoveCheck` | has objects checked before a reassignment drops the last local copy of their records |
| `ForeignManifests` | protects the records from a manifest that another copy of the cluster has written |
"""

import asyncio
import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline_broker.log.config import LONG_MAX
from strandline_broker.log.housekeeping.sealing import MIN_SEAL_BYTES
from strandline_broker.problems import Kind, Problems
from strandline_broker.replica.partition import Alignment, Partition
from strandline_broker.replica.remote import RemoteError
from strandline_broker.replica.tier import Renewal
from strandline_broker.tiering.aligner import Aligner
from strandline_broker.tiering.archiver_tasks import ArchiverTasks
from strandline_broker.tiering.compacted import RefreshSchedule, rewrite_start
from strandline_broker.tiering.download import LeadershipEndedError
from strandline_broker.tiering.effect_retries import EffectRetries, new_backoff
from strandline_broker.tiering.foreign_manifests import ForeignManifests
from strandline_broker.tiering.gate import UNDISPUTED, Ownership
from strandline_broker.tiering.merging.merger import BucketMerger
from strandline_broker.tiering.merging.salvage import Salvage
from strandline_broker.tiering.move_check import MoveCheck
from strandline_broker.tiering.repair import BucketRepair
from strandline_broker.tiering.replica_start import ReplicaStart
from strandline_broker.tiering.scrub import BucketScrub
from strandline_broker.tiering.uploader import SegmentUploader, compaction_of, stable_sealed_end
from strandline_protocol.errors import KafkaError
from strandline_tiered.formats.epochs import History, history_of
from strandline_tiered.formats.keys import ClaimName, ManifestName, PartitionKeys, SegmentName
from strandline_tiered.formats.manifest import Entry, Manifest
from strandline_tiered.protocol.machine import (
    ArchiverPhase,
    ArchiverState,
    Context,
    LocalLog,
    Mismatch,
    begin,
    may_append,
    step,
)
from strandline_tiered.protocol.messages import (
    Damaged,
    Deleted,
    Effect,
    Event,
    Failed,
    ListAll,
    Listed,
    LogChanged,
    ManifestRead,
    ManifestRebuilt,
    NotFound,
    PageNeeded,
    RaiseLogStart,
    ReadPage,
    Release,
    Repair,
    RepairDue,
    Report,
    ResetLocalLog,
    RewriteDue,
    ScrubDue,
    SealedSegment,
    SegmentUploaded,
    Stored,
    Upload,
    UploadRange,
)
from strandline_tiered.protocol.point_pins import Pins
from strandline_tiered.protocol.rebuild import rebuild_manifest
from strandline_tiered.stores.object_store import ObjectStoreError

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Coroutine

    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket_log import BucketLog, BucketReader
    from strandline_broker.tiering.merging.transfers import MergeTransfers
    from strandline_tiered.protocol.effects import BucketEffects
    from strandline_tiered.reading.losses import Loss

logger = logging.getLogger(__name__)

NEW_REPLICA_WAIT_S = 15.0
"""Maximum time that a new replica waits for the upload of the active segment."""
KEEP_TOMBSTONES_S = 30.0
"""How long the cleaner keeps tombstones for uploads while requests to the bucket fail."""
_POLL_INTERVAL_S = 0.05
"""How often the archiver checks whether the upload that a new replica waits for has finished."""
_DROPPABLE_EVENTS = (LogChanged, RaiseLogStart, PageNeeded, ScrubDue, RewriteDue, RepairDue)
"""Events that may be dropped during a log reset, because they are generated again later."""


class _LogSummary(NamedTuple):
    """The facts about the log that can give the protocol new work. `Archiver.poll_log` sends an event when one changes."""

    active_base_offset: int
    stable_offset: int
    """The last stable offset, up to the end of the sealed segments."""
    copies: bool
    is_compacted: bool
    is_aligning: bool
    has_deletable_objects: bool


class Archiver:
    """Executes the tiering protocol's effects for one partition in one leader epoch.

    The owner calls `begin` once, `poll_log` regularly, and `close` when the leadership ends. It may read `state` for
    reports. `BucketScrub`, `BucketRepair` and `BucketMerger` use the members that `ArchiverInterface` lists.

    The arguments that set the archiver's behaviour are:

    - `may_write` is False if the leader has resumed its epoch after a restart. It then only claims the epoch and reads.
    - `max_uploads` is the number of segments that may be uploaded at the same time.
    - `wants_epoch` makes the leader request a new epoch in which it may write, because the controller will not assign
      one.
    - `distrusts_epochs` means that this broker found another writer's objects in its previous epoch. Equal leader epochs
      then do not prove that the log and a manifest have the same records.
    - `ownership` says whether this cluster owns the bucket, and whether it may delete there.
    - `may_lose_records` returns whether the topic has `unclean.leader.election.enable`. A reset may then skip records
      that are damaged in the bucket.
    """

    def __init__(
        self,
        partition: Partition,
        keys: PartitionKeys,
        *,
        bucket: BucketEffects,
        uploader: SegmentUploader,
        merges: MergeTransfers,
        reader: BucketReader,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        rng: random.Random,
        may_write: bool,
        max_uploads: int,
        wants_epoch: bool = False,
        distrusts_epochs: bool = False,
        ownership: Ownership = UNDISPUTED,
        problems: Problems | None = None,
        may_lose_records: Callable[[], bool] = lambda: False,
    ) -> None:
        assert partition.tier is not None, "only tiered partitions are archived"
        self.partition = partition
        self.leader_epoch = partition.leader_epoch
        self.keys = keys
        self.tier = partition.tier
        self.leading = partition.tier.require_leading()
        self.bucket = bucket
        self.uploader = uploader
        self.reader = reader
        self.remote: BucketLog | None = None
        """Reads the records that the published manifest lists. None until the protocol has adopted a manifest."""
        self.clock = clock
        self._rng = rng
        self._may_write = may_write
        self._max_uploads = max_uploads
        self._wants_epoch = wants_epoch
        self._ownership = ownership
        self._refreshes = RefreshSchedule(keys, self.leader_epoch, clock.now_ms())
        # What `check_rewrite` saw when it last found that no rewrite was worthwhile.
        self._rewrite_inputs: tuple[int, ...] = ()
        self.awaits_refresh = False
        """Whether `check_rewrite` has found a weekly refresh necessary. The owner then gives `refresh` a turn."""
        self._has_refresh_turn = False
        # None normally. While the local log is being reset, the protocol must not see the old log, so this is a list in
        # which the events wait until the reset has finished.
        self._queued_events: list[Event] | None = None
        self._log_summary: _LogSummary | None = None
        self.state: ArchiverState
        self.pins = Pins(deletable=None)
        """Which condemned objects may be deleted, given that restore points may still need some. See `set_pins`."""
        self._failed_effects = 0
        self.problems = problems if problems is not None else Problems(clock.now_ms)
        self.tasks = ArchiverTasks(partition, loop)
        self._retries = EffectRetries(partition, keys, problems=self.problems, clock=clock, rng=rng)
        self.repair = BucketRepair(self, Salvage(self, merges))
        self._scrub = BucketScrub(self, self.repair)
        self._merger = BucketMerger(self, self._scrub, merges, rng)
        self._foreign = ForeignManifests(
            partition,
            keys,
            self.tasks,
            store=uploader.store,
            reader=reader,
            clock=clock,
            rng=rng,
            ownership=ownership,
            distrusts_epochs=distrusts_epochs,
        )
        self._replica_start = ReplicaStart(partition, uploader.executor, clock)
        self._move_check = MoveCheck(partition, clock, self._scrub)
        self.aligner = Aligner(
            partition,
            keys,
            self.tasks,
            reader=reader,
            problems=self.problems,
            clock=clock,
            rng=rng,
            may_lose_records=may_lose_records,
            on_damage=self._scrub.suspect,
        )
        self.has_scrubbed = False
        """Whether a scrub of this epoch has passed a complete listing to the protocol."""

    @property
    def failures(self) -> int:
        """The number of failed effects and unexpected errors, for metrics."""
        return self._failed_effects + self.tasks.failures

    def belongs_to(self, partition: Partition) -> bool:
        """Whether this archiver belongs to the partition's current, uninterrupted leadership."""
        return self.tasks.belongs_to(partition)

    @property
    def copies(self) -> bool:
        """Whether new segments are uploaded: the epoch is writable, the topic enables it, and the log has not failed."""
        return self._may_write and self.should_copy and not self.partition.log.failed

    @property
    def should_copy(self) -> bool:
        """Whether the topic's configuration sends new segments to the bucket."""
        config = self.partition.log.config
        return config.tierable and not config.remote_log_copy_disable

    @property
    def is_failing(self) -> bool:
        """Whether a request that uploads depend on has failed and waits for its retry."""
        return self._retries.is_failing

    @property
    def losses(self) -> tuple[Loss, ...]:
        """Records whose objects are missing or damaged, and of which no in-sync replica has a copy."""
        return self.repair.losses

    @property
    def local_epochs(self) -> History:
        """The leader epochs of the local log."""
        return history_of(self.partition.log.epochs.entries)

    def begin(self) -> None:
        """Start the protocol, and register the callbacks through which the partition reaches the archiver.

        The protocol's first effect is the *claim*, an empty object that shows former leaders that their epochs are over.
        A leader that has resumed its epoch repeats the claim.
        """
        assert self.keys.partition == self.partition.index, "the keys belong to this partition"
        self.state, effects = begin(
            self.keys.topic_id,
            self.keys.partition,
            self.leader_epoch,
            may_write=self._may_write,
            recovering=self.partition.alignment is Alignment.LOG,
        )
        self.leading.on_log_start_requested = self._raise_log_start
        self.leading.on_new_replica = self._ensure_start_offset
        self.leading.admit_added_replica = self._move_check.admit
        self.leading.describe_move_wait = self._move_check.describe_wait
        self.leading.removal_limit = self._removal_limit
        self.tier.require_checks()
        self._foreign.delay_appends_after_takeover(self.state)
        # This broker may have led the previous epoch too.
        self.problems.clear(Kind.OBJECT_DAMAGED, (self.keys.topic_id, self.keys.partition))
        self._scrub.clear_check_failure()
        self._start_effects(effects)

    async def close(self) -> None:
        """Cancel all work. Requests that were already sent may still land."""
        await self.tasks.close()
        self.uploader.forget(self.partition, self.leader_epoch)

    # -- events --------------------------------------------------------------------------------------------------------

    def poll_log(self) -> None:
        """Notify the protocol if the local log has changed. This is cheap enough to call frequently."""
        log = self.partition.log
        base = log.active.base_offset
        # A sealed segment waits for the last stable offset, which can pass it long after the high watermark.
        stable = min(self.partition.last_stable_offset, base)
        may_delete = bool(self.state.condemned) and self._may_delete
        summary = _LogSummary(base, stable, self.copies, log.config.compact, self._is_aligning, may_delete)
        if summary != self._log_summary and not log.failed:
            self._log_summary = summary
            self.handle(LogChanged())
        if self.remote is None:
            self._foreign.serve_offloaded_if_blocked(self.state)
            if self._foreign.begin_replacement(self.state):
                self.spawn(self._replace_manifest())
        self._move_check.poll()
        self._scrub.poll()
        self.repair.poll()
        self._merger.poll()

    @property
    def _is_aligning(self) -> bool:
        """Whether the leader serves no request until its log agrees with the bucket."""
        return self.partition.alignment is Alignment.LOG

    @property
    def _may_delete(self) -> bool:
        """Whether the cluster may delete condemned objects now.

        The bucket's gate (`tiering.gate`) would postpone an early deletion by itself. But a restore point may pin the
        object during that delay, and the gate cannot check the pins. So no deletion is issued in the first place.
        """
        return self._ownership.may_delete_records and self._ownership.may_remove_objects

    @property
    def may_merge(self) -> bool:
        """Whether small objects may be merged now. Their deletion must be permitted, and all other work comes first."""
        state, partition = self.state, self.partition
        if state.phase is not ArchiverPhase.READY or state.draft is None or self.has_ended:
            return False
        if partition.log.config.compact or state.draft.compacted or partition.hidden:
            return False
        if self._is_aligning or self.is_failing or self.repair.pending_damage():
            return False
        return self.copies and self._may_delete and not self._ownership.is_shut

    def set_pins(self, pins: Pins) -> None:
        """Replace the pins. The protocol's next step deletes the objects that they no longer protect."""
        self.pins = pins

    def delete_unpinned(self) -> None:
        """Start deleting the condemned objects that the present pins do not protect."""
        self.handle(LogChanged())

    def scrub(self) -> None:
        """Start a search for unreferenced objects."""
        self.handle(ScrubDue())

    def check_rewrite(self, *, refreshes_now: bool = False) -> None:
        """Start a rewrite of a compacted log if it saves enough space, or for `refreshes_now`. Raises KafkaError.

        The cleaner removes records only from the local log. A *rewrite* uploads the cleaned records again, in place of
        the larger objects in the bucket.
        """
        state, log, now_ms = self.state, self.partition.log, self.clock.now_ms()
        draft = state.draft
        if draft is None or not draft.compacted or not self.copies:
            return
        is_busy = state.rewrite or state.is_spilling or state.is_dirty or state.writing is not None
        if is_busy or self._is_aligning:
            return
        # Measuring reads the log, so it is repeated only after a cleaning or an upload.
        sealed_bytes = log.size_bytes - log.active.size
        lag_ms = log.config.max_compaction_lag_ms
        is_refresh_due = refreshes_now or self._refreshes.is_due(lag_ms, draft.copied_at_ms, now_ms)
        inputs = (sealed_bytes, len(log.segments), draft.size, is_refresh_due)
        has_turn, self._has_refresh_turn = self._has_refresh_turn, False
        if inputs == self._rewrite_inputs and not (has_turn or refreshes_now):
            return
        start = rewrite_start(log, draft, is_refresh_due=is_refresh_due)
        is_weekly = is_refresh_due and lag_ms == LONG_MAX
        self.awaits_refresh = start is not None and is_weekly and not has_turn
        if self.awaits_refresh:
            # The other reasons for a rewrite need no turn.
            start = rewrite_start(log, draft, is_refresh_due=False)
        if start is None:
            self._rewrite_inputs = inputs
        else:
            self.awaits_refresh, self._rewrite_inputs = False, ()
            self.handle(RewriteDue(start))

    def refresh(self) -> None:
        """Start the weekly refresh if it is still needed. A busy archiver keeps its turn. Raises KafkaError."""
        self.awaits_refresh, self._has_refresh_turn = False, True
        self.check_rewrite()

    @property
    def waits_for_active_segment(self) -> bool:
        """Whether the upload of a compacted log cannot finish until the active segment is sealed.

        There are two such cases. A rewrite must replace records of the active segment that are already in the bucket. Or
        the cleaner has removed records from sealed segments in favour of newer ones in the active segment, so that the
        sealed segments alone would lack those keys.
        """
        log, draft = self.partition.log, self.state.draft
        if draft is None:
            return False
        base = log.active.base_offset
        is_partly_uploaded = base < draft.end_offset
        if self.state.rewrite is not None and is_partly_uploaded and not self._is_aligning:
            return True
        has_sealed_backlog = draft.upload_from < base
        return has_sealed_backlog and base < log.compaction.superseded_below

    def _removal_limit(self) -> int:
        """Return the offset from which the log cleaner must keep tombstones for now.

        If the cleaner removed a tombstone before its upload, the bucket would keep the deleted key's old value, and only
        a rewrite could correct that. The result is 0 to keep all tombstones, and `LONG_MAX` to keep none for the bucket's
        sake.
        """
        state = self.state
        keeps_failing = self._retries.failing_s > KEEP_TOMBSTONES_S
        if not self.copies or keeps_failing or state.phase in (ArchiverPhase.STUCK, ArchiverPhase.SUPERSEDED):
            return LONG_MAX  # no upload is expected soon, so the cleaner does not wait
        if state.draft is None:
            return 0  # the manifest is not loaded yet, so any record may still need its upload
        next_append = state.append.end_offset if state.append else state.draft.upload_from
        next_rewrite = state.rewrite.end_offset if state.rewrite else LONG_MAX
        next_offset = min(next_append, next_rewrite)
        # An upload in progress is abandoned if the cleaner removes any further tombstone while that upload is still below
        # `removed_below`, the end of the earlier removals. Keep all tombstones until it has passed.
        if next_offset < self.partition.log.compaction.offsets.removed_below:
            return 0
        return next_offset

    def _raise_log_start(self) -> None:
        self.handle(RaiseLogStart(self.leading.wanted_log_start))

    def handle(self, event: Event) -> None:
        """Deliver an event to the protocol and execute the resulting effects.

        While the local log is being reset, events are queued, or dropped if they will be generated again.
        """
        if self.has_ended:
            return
        if self._queued_events is not None:
            if not isinstance(event, _DROPPABLE_EVENTS):
                self._queued_events.append(event)
            return
        former = self.state
        self.state, effects = step(former, event, self._context())
        self._foreign.note_step(self.state)
        was_ready = former.phase is ArchiverPhase.READY
        has_new_manifest = not was_ready or self.state.published is not former.published
        if self.state.phase is ArchiverPhase.READY and has_new_manifest:
            assert self.state.published is not None
            self._publish_to_readers(self.state.published)
        self._start_effects(effects)
        self._request_epoch_if_needed(event)
        if self._is_replacing_log:
            return  # one of the effects has started a reset, which ends with another event
        phase = self.state.phase
        if phase is not former.phase and phase in (ArchiverPhase.READY, ArchiverPhase.STUCK):
            self._on_loaded()
        if self._is_aligning and may_append(self.state):
            self.aligner.finish(self.state.published, self.remote)

    def _on_loaded(self) -> None:
        """Start the work that had to wait until the protocol was ready or stuck."""
        if self.state.rebuild_from is not None:
            self.spawn(self._rebuild_manifest(self.state.rebuild_from))
        if self.state.phase is ArchiverPhase.STUCK and self.state.recovering:
            self.aligner.report_stuck(self.state.problem)
        # Repeat a log start request that the protocol ignored while it was still loading.
        if self.leading.wanted_log_start:
            self._raise_log_start()

    def _request_epoch_if_needed(self, event: Event) -> None:
        """Ask the cluster store for a new leader epoch if the archiver cannot write to the bucket in this one.

        There are three cases, in the order of the branches below:

        1. The bucket has objects of a higher epoch. Usually another leader was elected, and the cluster store rejects the
           request. If none was, the store was restored from a backup and does not know that epoch.
        2. The bucket has all records of the log, and more. The leader stops serving, and aligns its log in the new epoch.
        3. The archiver was created with `wants_epoch`.
        """
        former = self.leading.renewal
        if self.state.phase is ArchiverPhase.SUPERSEDED and isinstance(event, Listed):
            epochs = [name.leader_epoch for name in event.names if isinstance(name, ClaimName | ManifestName)]
            highest_epoch = max(epochs)
            self.spawn(self._foreign.request_epoch_above(highest_epoch))
            logger.warning("%r: the bucket was written in epoch %d", self.partition, highest_epoch)
        elif self.state.mismatch is Mismatch.BEHIND and self._may_write:
            self.leading.renewal = Renewal(self.leader_epoch, recovering=True)
            self.partition.await_alignment()
        elif self._wants_epoch and self.state.phase in (ArchiverPhase.READY, ArchiverPhase.STUCK):
            # Wait until the bucket has responded, because a new epoch does not help while it is unavailable.
            self.leading.renewal = Renewal(self.leader_epoch, recovering=False)
        if self.leading.renewal != former:
            self.partition.request_store_update()

    @property
    def _is_replacing_log(self) -> bool:
        return self._queued_events is not None

    @property
    def has_ended(self) -> bool:
        """Whether the leadership has ended or the archiver was closed."""
        return self.tasks.has_ended

    def _publish_to_readers(self, manifest: Manifest) -> None:
        """Let fetches and the repair use a new manifest. The first manifest also creates the reader of the bucket."""
        if self.remote is None:
            self.leading.remote = self.remote = self.reader.log_of(self.keys, manifest)
            self.remote.on_gone = self._scrub.list_soon
            self.remote.on_corrupt = self._scrub.suspect
        else:
            self.remote.manifest = manifest
        self.repair.manifest_changed(manifest)

    def _context(self) -> Context:
        """Describe the local log and the limits for one step of the protocol."""
        partition, log = self.partition, self.partition.log
        draft = self.state.draft
        segments = log.segments
        first = log.segment_of(draft.upload_from) if draft is not None else 0
        # The protocol gets only the next few segments, so that a step stays cheap during a backlog.
        stop = min(first + self._max_uploads + 1, len(segments) - 1)
        sealed = tuple(
            SealedSegment(segments[number].base_offset, segments[number + 1].base_offset)
            for number in range(first, stop)
            if segments[number].size
        )
        local = LocalLog(
            log_start=partition.log_start_offset,
            start_offset=log.start_offset,
            end_offset=log.end_offset,
            high_watermark=partition.high_watermark,
            last_stable_offset=partition.last_stable_offset,
            epochs=self.local_epochs,
            sealed=sealed,
            is_compacted=log.config.compact,
            compaction=compaction_of(log),
            stable_sealed_end=0 if self._is_aligning else stable_sealed_end(partition),
        )
        max_uploads = self._max_uploads if self.copies else 0
        return Context(
            local,
            self.clock.now_ms(),
            max_uploads,
            deletable=self.pins.deletable if self._may_delete else frozenset(),
        )

    # -- effects -------------------------------------------------------------------------------------------------------

    def _start_effects(self, effects: tuple[Effect, ...]) -> None:
        for effect in effects:
            self._retries.note_started(effect)
            match effect:
                case Release():
                    self._release(effect)
                case Report(problem):
                    logger.error("%r: tiering: %s", self.partition, problem)
                case Repair(is_merge=True):
                    self.spawn(self._run_merge(effect))
                case Repair():
                    self.spawn(self._run_repair(effect))
                case ResetLocalLog():
                    self._queued_events = []
                    self.spawn(self._reset_local_log(effect))
                case Upload() | UploadRange():
                    self.spawn(self._upload(effect))
                case _:
                    self.spawn(self._run_bucket_effect(effect))

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` until it ends or the archiver is closed. An unexpected error makes the archiver restart."""
        self.tasks.spawn(work)

    def _release(self, release: Release) -> None:
        """Allow this broker and its followers to delete local data that the confirmed manifest covers."""
        confirmed = self.state.confirmed
        assert confirmed is not None, "only a confirmed manifest releases data"
        last = confirmed.parts[-1] if confirmed.parts else None
        segment_key = last.key(self.keys) if isinstance(last, Entry) else ""
        try:
            self.partition.raise_log_start(release.log_start)
        except KafkaError as error:
            logger.error("%r: cannot raise the log start offset: %s", self.partition, error)
        self.tier.authorize(release.tiered_through, segment_key, is_copy=confirmed.compacted)

    async def _run_bucket_effect(self, effect: Any) -> None:
        """Execute an effect that is a plain request to the bucket, and deliver its result to the protocol.

        Some results are completed first, or are also of interest to the scrub, the repair or the cache of segments.
        """
        # Take the manifest before the request. If the effect is a listing, the scrub looks for objects that the manifest
        # has and the listing lacks. A later manifest could name objects that were uploaded after the listing.
        manifest = self.state.published
        event = await self.bucket.execute(effect)
        failure: Exception | None = self.bucket.last_failure
        if isinstance(event, ManifestRead):
            try:
                records_differ = await self._foreign.records_differ(event.manifest, self.state)
                event = replace(event, records_differ=records_differ)
            except (ObjectStoreError, RemoteError, KafkaError, OSError) as error:
                event, failure = Failed(effect), error
        if isinstance(event, Listed) and isinstance(effect, ListAll) and manifest is not None:
            event = await self._scrub.examine(manifest, event)
            # The protocol deletes the listed objects that no manifest references. Hide those that the other cluster of a
            # takeover may have written, so that they are kept.
            own_names = tuple(name for name in event.names if not self.precedes_takeover(name.leader_epoch))
            event = replace(event, names=own_names)
            self.has_scrubbed |= bool(own_names)
        if isinstance(event, Stored):
            self.repair.note_stored(event.effect)
        if isinstance(event, NotFound | Damaged) and isinstance(effect, ReadPage):
            self._scrub.suspect(effect.page.end_offset - 1)
        if isinstance(event, Deleted):
            keys = [self.keys.key(name) for name in event.names if isinstance(name, SegmentName)]
            self.reader.segments.forget(*keys)
        await self._deliver_result(effect, event, failure)

    async def _reset_local_log(self, effect: ResetLocalLog) -> None:
        """Replace the local log, and then deliver the events that were queued meanwhile."""
        try:
            await self.aligner.reset_log(effect, self.remote)
        except LeadershipEndedError:
            return
        queued = self._queued_events or []
        self._queued_events = None
        for event in queued:
            self.handle(event)
        self.handle(LogChanged())
        if self.leading.wanted_log_start:
            self._raise_log_start()

    async def _run_repair(self, effect: Repair) -> None:
        event, failure = await self.repair.execute(effect)
        await self._deliver_result(effect, event, failure)

    async def _run_merge(self, effect: Repair) -> None:
        """Execute a merge. The merger has its own backoff, so that a failure does not keep a repair waiting."""
        event, failure = await self._merger.execute(effect)
        if failure is not None:
            self._failed_effects += 1
            logger.warning("%r: cannot merge small objects, retrying later: %s", self.partition, failure)
        self.handle(event)

    async def _upload(self, effect: Upload | UploadRange) -> None:
        event: Event
        failure: Exception | None = None
        try:
            if isinstance(effect, UploadRange):
                event = await self.uploader.upload_range(self.partition, self.keys, effect)
            else:
                event = SegmentUploaded(await self.uploader.upload(self.partition, self.keys, effect))
                self._scrub.note_upload(event.entry)
        except (RemoteError, KafkaError) as error:
            event, failure = Failed(effect), error
        await self._deliver_result(effect, event, failure)

    async def _deliver_result(self, effect: Effect, event: Event, failure: Exception | None) -> None:
        """Deliver the result of an effect. A failure is delivered only after a backoff, because the protocol retries it."""
        if isinstance(event, Failed):
            self._failed_effects += 1
            await self._retries.back_off(effect, failure)
            self.handle(event)
            self._retries.forget_unless_retried(effect)
        else:
            self._retries.note_success(effect)
            self.handle(event)

    # -- new replicas --------------------------------------------------------------------------------------------------

    def _ensure_start_offset(self) -> bool:
        """Return whether the start offset for new replicas is ready. If it is missing or stale, start computing it."""
        if self._replica_start.is_ready:
            return True
        if self._replica_start.begin_refresh():
            self.spawn(self._prepare_start())
        return False

    async def _prepare_start(self) -> None:
        """Upload the active segment, so that new replicas can start at the bucket's end and copy only newer records.

        If the bucket is unavailable, they start at an earlier offset instead of waiting.
        """
        with self._replica_start.refreshing():
            sealed_end = self._roll_for_new_replica()
            until = self.clock.monotonic() + NEW_REPLICA_WAIT_S
            while self._is_upload_pending(sealed_end) and self.clock.monotonic() < until:
                await asyncio.sleep(_POLL_INTERVAL_S)
                self.poll_log()
            await self._replica_start.compute()

    def _roll_for_new_replica(self) -> int:
        """Roll the active segment if it is large enough, and return the end of the sealed segments. Raises KafkaError."""
        log = self.partition.log
        if log.config.compact:
            return 0  # a new replica copies the whole local log, so it waits for no upload
        if self.copies and not self.is_failing and log.active.size >= MIN_SEAL_BYTES:
            log.seal(self.clock.now_ms())
            self.poll_log()
        return log.active.base_offset

    def _is_upload_pending(self, sealed_end: int) -> bool:
        """Whether uploads up to `sealed_end` are unfinished but making progress."""
        return (
            self.tier.tiered_through < sealed_end
            and self.copies
            and not self.is_failing
            and self.state.phase not in (ArchiverPhase.SUPERSEDED, ArchiverPhase.STUCK)
        )

    # -- unusable manifests --------------------------------------------------------------------------------------------

    async def _rebuild_manifest(self, log_start: int) -> None:
        """Replace an unusable manifest with one that lists the segment objects, if they continue the local log."""
        backoff = new_backoff(self._rng)
        store, new_id, problem = self.uploader.store, self.uploader.new_id, self.state.problem
        while self.state.rebuild_from == log_start:
            records = range(log_start, self.partition.log.end_offset)
            try:
                manifest = await rebuild_manifest(
                    store, self.keys, records, self.local_epochs, self.leader_epoch, new_id
                )
            except ObjectStoreError as error:
                logger.warning("%r: cannot rebuild the partition manifest yet: %s", self.partition, error)
                await asyncio.sleep(backoff.next_s())
                continue
            if self.state.rebuild_from == log_start:
                self.handle(ManifestRebuilt(manifest))
                if self.state.phase is ArchiverPhase.READY:
                    self.repair.note_rebuilt(problem)
            return

    # -- manifests of another copy of the cluster (docs/design/tiering.md#a-newer-bucket) ------------------------------

    @property
    def divergence(self) -> str:
        """The id of a diverging manifest that awaits an administrator's decision, or an empty string."""
        return self._foreign.incident_id(self.state)

    def precedes_takeover(self, epoch: int) -> bool:
        """Whether the other cluster of an accepted takeover may have written in this epoch. Scrubs keep its objects."""
        return self._foreign.precedes_takeover(epoch)

    async def _replace_manifest(self) -> None:
        """Replace a diverging manifest with one of only the offloaded records. Uploads then continue from its end."""
        manifest = await self._foreign.find_offloaded()
        if manifest is not None:
            logger.warning(
                "%r: the local log replaces %s from offset %d",
                self.partition,
                self.state.loading,
                manifest.end_offset,
            )
            self.handle(ManifestRebuilt(manifest))
