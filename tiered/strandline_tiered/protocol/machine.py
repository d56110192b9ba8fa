"""Decides what a partition's leader uploads, publishes and deletes in the bucket.

Successive leaders write to the same directory of the bucket. A deposed leader may not know yet that it is deposed, and
its requests may arrive at any later time. This protocol ensures that no leader deletes data that another still needs,
without relying on locks or conditional writes.

The module is a state machine without I/O. The archiver calls `begin` and then `step` for each event. It executes the
returned effects, and feeds their results back as events. `messages` defines both, and `rules` holds the safety rules.

The leader collects changes in a private *draft*, and *publishes* them by writing the draft as a new manifest (see
`formats.manifest`). The protocol has four steps:

    1. A new leader stores its *claim*, an empty object that is named after its epoch. Only then does it list the
       manifests and load the newest one below its epoch.
    2. The leader uploads segments from that manifest's end offset. It writes its own manifests one at a time, each
       with a new sequence.
    3. After each manifest, the leader *checks for a successor* by listing the claims and manifests of higher epochs.
       If there are none, every future leader will claim after this manifest was stored, and will therefore load it
       or a descendant. The manifest is then *confirmed*.
    4. If the listing shows a claim or manifest of a higher epoch, the leader is *superseded* and stops.

Only a confirmed manifest authorizes deletions. Replicas may delete the local records that it contains, and the leader
may delete the objects that it no longer references. Such an object passes through three fields of `ArchiverState`:

    dropped from the draft --> garbage --a manifest without it is confirmed--> condemned --> deleting

A scrub lists the whole partition, and condemns the unreferenced objects that this process has missed, such as the uploads
of a leader that crashed. To *spill* is to move old entries from the draft into a page, and to *unspill* is to load them
back.

After an unclean election, the leader is *recovering*, and its log may be shorter than the manifest or diverge from it.
The log is then reset to be empty at the offset of the next upload. The leader accepts records only after it has
confirmed a manifest of its own, because a deposed leader's late manifest could otherwise contradict them. Without such
an election, a mismatch means that the log or the manifest comes from another copy of the cluster
(docs/design/tiering.md#a-newer-bucket). The leader then changes neither, and is *stuck*. See `Mismatch`.

A compacted log is uploaded through appends and rewrites (see `replacement`) instead of step 2, and the replicas keep
all its records (docs/design/tiering.md#compacted-topics). An append and a rewrite may be in progress at the same time, so
that a long rewrite does not delay new records. See docs/design/tiering.md#claim-then-read-write-then-look.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from uuid import UUID

from strandline_tiered.formats.epochs import History, divergence_offset, epoch_at
from strandline_tiered.formats.keys import ClaimName, ManifestName, Name, PageName, SegmentName
from strandline_tiered.formats.manifest import (
    PAGE_ENTRIES,
    TAIL_ENTRIES,
    EntriesRemoved,
    Entry,
    LogStartRaised,
    Manifest,
    Mended,
    PageRef,
    PageRemoved,
    Part,
    PolicyChanged,
    Replaced,
    Spilled,
    Stamped,
    Unspilled,
    Uploaded,
    apply,
    empty_manifest,
    has_parts,
    parts_above,
    removable,
    spillable,
)
from strandline_tiered.protocol.messages import (
    UNCOMPACTED,
    CheckSuccessor,
    Compaction,
    Damaged,
    Delete,
    Deleted,
    Effect,
    Event,
    Failed,
    ListAll,
    Listed,
    ListManifests,
    ManifestRead,
    ManifestRebuilt,
    MetadataLost,
    NotFound,
    PageNeeded,
    PageRead,
    PageStored,
    PutClaim,
    PutManifest,
    PutPage,
    RaiseLogStart,
    RangeUploaded,
    ReadManifest,
    ReadPage,
    Release,
    Repair,
    RepairDue,
    Repaired,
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
from strandline_tiered.protocol.replacement import Replacement, rewrite_starts
from strandline_tiered.protocol.rules import RULES, Rules

MAX_CONDEMNED = 8000
"""Maximum number of names queued for deletion. Further objects are left to a scrub."""

MAX_DELETE = 1000
"""S3's limit on the keys in one delete request."""


class ArchiverPhase(Enum):
    """The phase of the protocol within one leader epoch.

    CLAIMING --claim stored--> LISTING --no manifest exists------------+
                               |     ^                                 |
                 newest manifest     manifest was deleted              |
                               v     |                                 v
                               LOADING --manifest matches the log----> READY

    any phase except STUCK --a claim or manifest of a higher epoch--> SUPERSEDED
    LOADING --the manifest is corrupt or contradicts the local log--> STUCK
    STUCK --an administrator deletes all records that are not in the local log--> LISTING
    STUCK --the manifest is rebuilt, or an administrator accepts its replacement--> READY

    A leader with a complete compacted log replaces a corrupt manifest instead of becoming STUCK.
    """

    CLAIMING = "claiming"
    LISTING = "listing"
    LOADING = "loading"
    READY = "ready"
    SUPERSEDED = "superseded"
    STUCK = "stuck"


class Mismatch(Enum):
    """How the log of a stuck leader differs from a readable manifest."""

    BEHIND = "behind"
    """The manifest has every record of the log, and more. The leader stops appending, and recovers in a new epoch."""
    DIVERGED = "diverged"
    """Each copy has records that the other lacks, so an administrator must choose."""


@dataclass(frozen=True, slots=True)
class LocalLog:
    """A snapshot of the leader's log, taken for one step.

    `log_start` is the first offset visible to readers, and `start_offset` is the first offset on disk. `sealed` lists
    the sealed segments in order. It may omit those that end at or below the manifest's end offset.

    `is_compacted` is true if the topic's cleanup policy contains `compact`. `stable_sealed_end` is the end of the last
    sealed segment that lies completely below the last stable offset.
    """

    log_start: int
    start_offset: int
    end_offset: int
    high_watermark: int
    last_stable_offset: int
    epochs: History = ()
    sealed: tuple[SealedSegment, ...] = ()
    is_compacted: bool = False
    compaction: Compaction = UNCOMPACTED
    stable_sealed_end: int = 0

    @property
    def is_whole_compacted_log(self) -> bool:
        """Whether the log is compacted and has all its records on disk, so that the bucket holds only a copy."""
        return self.is_compacted and self.start_offset <= self.log_start


@dataclass(frozen=True, slots=True)
class PendingUpload:
    """An upload of [start_offset, end_offset). `entry` is set once it has finished and waits for earlier uploads."""

    start_offset: int
    end_offset: int
    entry: Entry | None = None


@dataclass(frozen=True, slots=True)
class Garbage:
    """An object that no manifest from sequence `since` on references. It is deletable once such a manifest is confirmed."""

    name: Name
    since: int


@dataclass(frozen=True, slots=True)
class ArchiverState:
    """The tiering state of one partition in one leader epoch."""

    topic_id: UUID
    partition: int
    leader_epoch: int
    may_write: bool
    """False if the leader has resumed its epoch after a clean stop. It then only claims and reads.

    See docs/design/cluster.md#epochs.
    """
    recovering: bool
    """The election was unclean or may have lost data, and no leader has recovered since."""
    phase: ArchiverPhase

    draft: Manifest | None = None
    """The content of the next manifest."""
    is_dirty: bool = False
    """The draft differs from the last manifest written, or must be written again."""
    published: Manifest | None = None
    """The manifest that readers use: the newest one known to be in the bucket, or an empty or rebuilt one. See `stored`."""
    confirmed: Manifest | None = None
    """The newest manifest of this epoch after which a listing showed no successor."""
    sequence: int = 0
    """The highest sequence used so far."""
    loading: ManifestName | None = None
    """The manifest that is being read."""
    writing: Manifest | None = None
    """The manifest that is being stored."""
    confirming: Manifest | None = None
    """The manifest for which a successor check is in progress."""

    uploads: tuple[PendingUpload, ...] = ()
    """The segment uploads that are not in the draft yet, in the order of their offsets."""
    append: Replacement | None = None
    """The replacement in progress that starts at the draft's end."""
    rewrite: Replacement | None = None
    """The replacement in progress that starts below the draft's end."""
    retired_pages: tuple[PageRef, ...] = ()
    """Pages that a rewrite has dropped from the draft. They are still read, to learn which segments are garbage."""
    is_spilling: bool = False
    """A `PutPage` is in progress."""
    is_unspilling: bool = False
    """The draft's first part is a page, and a `ReadPage` was issued to load its entries back into the draft."""
    is_scrubbing: bool = False
    """The `ListAll` of a scrub is in progress."""

    garbage: tuple[Garbage, ...] = ()
    """Unreferenced objects that await the confirmation of a manifest."""
    condemned: tuple[Name, ...] = ()
    """Objects whose deletion is authorized. They wait for the next delete request, or for a newer restore point."""
    deleting: tuple[Name, ...] = ()
    """The objects of the delete request in progress."""

    repairing: tuple[Part, ...] = ()
    """The parts whose objects a repair or a merge is replacing."""
    is_final_copy: bool = False
    """The topic is no longer compacted, and the rewrite in progress began after that change. See `_record_policy`."""
    problem: str = ""
    """Why the archiver is stuck, or why retention cannot proceed."""
    rebuild_from: int | None = None
    """Set if the archiver is stuck and may rebuild the manifest. It is the log start of the rebuilt manifest."""
    mismatch: Mismatch | None = None
    """Set if the archiver is stuck because the log contradicts the manifest `loading`."""
    abandoned_below: int = 0
    """The offset below which an administrator deleted the records while the archiver was stuck."""

    @property
    def stored(self) -> Manifest | None:
        """The published manifest, if its name refers to an object. An empty or rebuilt one has sequence 0 until then."""
        return self.published if self.published is not None and self.published.name.sequence else None

    @property
    def tiered_through(self) -> int | None:
        """The offset below which replicas may delete local data and new replicas need none. None until confirmed."""
        return self.confirmed.end_offset if self.confirmed is not None else None


@dataclass(frozen=True, slots=True)
class Context:
    """The inputs of a step besides the state and the event."""

    local: LocalLog
    now_ms: int
    """The wall clock. It is only recorded in manifests, and no decision depends on it."""
    max_uploads: int = 2
    """The limit on segment uploads that are running or waiting for earlier ones. With 0, no upload of any kind starts."""
    tail_entries: int = TAIL_ENTRIES
    """A page is spilled once more than this many entries follow the last page. See `spillable`."""
    page_entries: int = PAGE_ENTRIES
    """The number of entries in a new page."""
    rules: Rules = RULES
    deletable: frozenset[Name] | None = None
    """The condemned objects that no restore point needs, or None if points are off. See `point_pins`."""


type Step = tuple[ArchiverState, tuple[Effect, ...]]
"""The next state, and the effects that the archiver must execute."""


def begin(
    topic_id: UUID, partition: int, leader_epoch: int, *, may_write: bool = True, recovering: bool = False
) -> Step:
    """Return the initial state and effects of a leader epoch. See `ArchiverState` for the flags.

    A leader that resumes an epoch also writes the claim, because its previous incarnation may have stopped before the
    claim was stored. Without a claim, a deposed leader could still confirm a manifest and delete objects that this
    leader is reading.
    """
    state = ArchiverState(topic_id, partition, leader_epoch, may_write, recovering, ArchiverPhase.CLAIMING)
    return state, (PutClaim(ClaimName(leader_epoch)),)


def may_append(state: ArchiverState, rules: Rules = RULES) -> bool:
    """Whether the leader may accept records from producers."""
    needs_recovery = state.recovering or state.mismatch is Mismatch.BEHIND
    return rules.may_append(needs_recovery, state.confirmed is not None)


def step(state: ArchiverState, event: Event, context: Context) -> Step:
    """Return the state after an event, and the effects to execute.

    A step has two stages. The first only applies the event to the state, apart from direct follow-up requests. The
    second examines the new state and starts all work that has become possible. A failed upload, for example, is simply
    forgotten in the first stage, and the second stage plans it again.
    """
    state, effects = _handle(state, event, context)
    for effect in effects:
        if isinstance(effect, ResetLocalLog):
            # The old log is about to be discarded, so the rest of this step must not upload any of it.
            context = replace(context, local=_log_after_reset(effect, context.local))
    if _is_writer(state):
        # After every event, start whatever work has become possible. The order matters, because the first six
        # functions change the draft or plan its changes, and `_write_manifest` then publishes the draft.
        for start_work in (
            _record_policy,
            _absorb_uploads,
            _absorb_replacements,
            _plan_uploads,
            _plan_replacements,
            _plan_pages,
            _write_manifest,
            _check_successor,
            _delete_condemned,
        ):
            state, new_effects = start_work(state, context)
            effects += new_effects
    return state, effects


def _is_writer(state: ArchiverState) -> bool:
    """Whether the leader has loaded a manifest and may change the bucket."""
    return state.phase is ArchiverPhase.READY and state.may_write


def _log_after_reset(reset: ResetLocalLog, old: LocalLog) -> LocalLog:
    start = reset.start_offset
    return LocalLog(reset.log_start, start, start, start, start, reset.epochs, is_compacted=old.is_compacted)


def _handle(state: ArchiverState, event: Event, context: Context) -> Step:
    """Apply one event. The guards discard results that belong to an earlier phase or request."""
    if state.phase in (ArchiverPhase.SUPERSEDED, ArchiverPhase.STUCK):
        return _handle_stopped(state, event, context)
    if isinstance(event, RepairDue | Repaired | MetadataLost):
        return _handle_damage(state, event, context)
    match event:
        case Stored(PutClaim()) if state.phase is ArchiverPhase.CLAIMING:
            return replace(state, phase=ArchiverPhase.LISTING), (ListManifests(),)
        case Stored(PutManifest(manifest)) if manifest == state.writing:
            return replace(state, writing=None, published=manifest), ()
        case Listed(ListManifests(), names) if state.phase is ArchiverPhase.LISTING:
            return _load_newest_manifest(state, names, context)
        case Listed(CheckSuccessor(name), names) if (
            state.confirming is not None and name == state.confirming.name
        ):
            return _finish_successor_check(state, names, context)
        case Listed(ListAll(), names, paged) if state.is_scrubbing:
            return _finish_scrub(state, names, paged, context)
        case ManifestRead(name, manifest) if state.phase is ArchiverPhase.LOADING and name == state.loading:
            if manifest.name != name:
                return _stuck(state, f"{name} contains the partition manifest {manifest.name}")
            return _adopt_manifest(state, manifest, context, records_differ=event.records_differ)
        case NotFound(ReadManifest()) if state.phase is ArchiverPhase.LOADING:
            # A newer manifest replaced this one after the listing, so list again.
            return replace(state, phase=ArchiverPhase.LISTING, loading=None), (ListManifests(),)
        case Damaged(ReadManifest(name), problem, is_newer) if state.phase is ArchiverPhase.LOADING:
            return _handle_unreadable_manifest(state, f"{name}: {problem}", context, is_newer=is_newer)
        case SegmentUploaded(entry):
            return _with_upload(state, entry), ()
        case RangeUploaded():
            return _with_range(state, event, context.rules), ()
        case RewriteDue(start_offset) if _is_writer(state):
            return _begin_rewrite(state, start_offset, context.local), ()
        case RaiseLogStart(log_start) if _is_writer(state):
            return _raise_log_start(state, min(log_start, context.local.high_watermark), context), ()
        case PageNeeded() if _is_writer(state):
            return _begin_unspill(state)
        case PageStored(page):
            return _finish_spill(state, page, context), ()
        # A page is read for one of two reasons: a rewrite has retired it, or retention needs its entries.
        case PageRead(page, entries) if page in state.retired_pages:
            return _discard_retired_page(state, page, entries, context.rules)
        case NotFound(ReadPage(page)) | Damaged(ReadPage(page)) if page in state.retired_pages:
            return _discard_retired_page(state, page, (), context.rules)
        case PageRead(page) | NotFound(ReadPage(page)) | Damaged(ReadPage(page)) if _is_replaced(state, page):
            return state, ()
        case PageRead(page, entries):
            return _finish_unspill(state, page, entries, context), ()
        case NotFound(ReadPage(page)):
            # Retention cannot proceed until the page is repaired, but all other work continues.
            problem = f"{page.name} is missing from the bucket"
            return replace(state, problem=problem), (Report(problem),)
        case Damaged(ReadPage(page), problem):
            return replace(state, problem=problem), (Report(f"{page.name}: {problem}"),)
        case ScrubDue() if _is_writer(state) and not state.is_scrubbing:
            return _begin_scrub(state, context)
        case Deleted(names) if names == state.deleting:
            return replace(state, deleting=()), ()
        case Failed(effect):
            return _handle_failure(state, effect)
        case _:  # LogChanged, and stale results
            return state, ()


def _handle_stopped(state: ArchiverState, event: Event, context: Context) -> Step:
    """Ignore every event, except for the two that can resume a stuck archiver."""
    if state.phase is ArchiverPhase.STUCK and isinstance(event, RaiseLogStart):
        return _abandon_records(state, event.log_start, context)
    is_replaceable = state.rebuild_from is not None or state.mismatch is Mismatch.DIVERGED
    if is_replaceable and isinstance(event, ManifestRebuilt):
        return _adopt_rebuilt_manifest(state, event.manifest, context)
    return state, ()


def _handle_damage(
    state: ArchiverState, event: RepairDue | Repaired | MetadataLost, context: Context
) -> Step:
    """Handle the events about repairs and merges. They are ignored unless the leader has a draft and may write."""
    if state.draft is None or not state.may_write:
        return state, ()
    match event:
        case MetadataLost(ClaimName() as claim):
            return state, (PutClaim(claim),)
        # The newest manifest is lost. The draft has its content, so write the draft again under a new name.
        case MetadataLost():
            return replace(state, is_dirty=True), ()
        case RepairDue(parts, is_merge):
            repair = Repair(parts, is_merge)
            # Repairs run one at a time. They also wait for a spill, because its page may contain one of the entries.
            if state.repairing or state.is_spilling or not _fits_draft(state, repair):
                return state, ()
            return replace(state, repairing=parts), (repair,)
        case Repaired():
            return _finish_repair(state, event, context), ()


def _fits_draft(state: ArchiverState, repair: Repair) -> bool:
    """Whether the result of a repair or merge could enter the draft now."""
    assert state.draft is not None
    # A rewrite must start at a boundary between parts, which a merge could remove.
    joins_parts = repair.is_merge or len(repair.parts) > 1
    if joins_parts and (state.draft.compacted or state.rewrite is not None):
        return False
    return has_parts(state.draft, repair.parts)


def _finish_repair(state: ArchiverState, event: Repaired, context: Context) -> ArchiverState:
    """Put the new parts into the draft, and record the objects that they replace as garbage."""
    draft, repair = state.draft, event.effect
    assert draft is not None
    state = replace(state, repairing=())
    if not _fits_draft(state, repair):
        # Retention or a rewrite has intervened. A scrub collects the new objects.
        return state
    # If the old part is the page that retention was reading, that read is no longer needed.
    is_unspilling = state.is_unspilling and repair.parts[0] != draft.parts[0]
    state = replace(
        state,
        draft=apply(draft, Mended(repair.parts, event.parts)),
        is_dirty=True,
        is_unspilling=is_unspilling,
        problem=state.problem if is_unspilling else "",
    )
    return _remove_expired_entries(_with_garbage(state, event.obsolete, context.rules), context)


def _handle_failure(state: ArchiverState, effect: Effect) -> Step:
    """Handle an effect that failed. Either repeat it at once, or clear its state so that it can be planned again."""
    match effect:
        case PutClaim() | ListManifests() | ReadManifest() | ReadPage():
            return state, (effect,)
        case Delete(names) if names == state.deleting:
            return state, (effect,)
        case Upload(start_offset):
            kept = tuple(pending for pending in state.uploads if pending.start_offset != start_offset)
            return replace(state, uploads=kept), ()
        case UploadRange(_, is_rewrite):
            idle = replace(_replacement_of(state, effect), is_uploading=False)
            return _with_replacement(state, idle, is_rewrite=is_rewrite), ()
        case PutManifest(manifest) if manifest == state.writing:
            return replace(state, writing=None, is_dirty=True), ()
        case Repair():
            return replace(state, repairing=()), ()
        case CheckSuccessor():
            return replace(state, confirming=None), ()
        case PutPage():
            return replace(state, is_spilling=False), ()
        case ListAll():
            return replace(state, is_scrubbing=False), ()
        case _:
            return state, ()


def _load_newest_manifest(state: ArchiverState, names: tuple[Name, ...], context: Context) -> Step:
    """Load the newest manifest below this epoch, or start with an empty one if there is none."""
    rules = context.rules
    if state.may_write and rules.is_epoch_used(names, state.leader_epoch):
        return _superseded(state)
    loadable = [
        name
        for name in names
        if isinstance(name, ManifestName) and rules.is_loadable(name, state.leader_epoch, state.may_write)
    ]
    if loadable:
        loading = max(loadable)
        return replace(state, phase=ArchiverPhase.LOADING, loading=loading), (ReadManifest(loading),)
    if rules.shows_successor(names, state.leader_epoch):
        # The successor may have collected all older manifests, so the bucket must not be treated as empty.
        return _superseded(state)
    empty = empty_manifest(state.topic_id, state.partition, context.local.log_start)
    return _adopt_manifest(state, empty, context)


def _adopt_manifest(
    state: ArchiverState, manifest: Manifest, context: Context, *, records_differ: bool = False
) -> Step:
    """Adopt a manifest as the draft and become READY, unless it conflicts with the local log.

    The first matching row applies:

        the manifest belongs to another partition                  stuck
        there is a gap between the manifest and the local log      stuck, but a rebuild may fill the gap
        the log is shorter or diverges after a clean election      stuck, with a `Mismatch`
        the log is shorter or diverges after an unclean election   READY, and the log is reset
        the log continues the manifest                             READY

    See `ManifestRead` for `records_differ`.
    """
    local, rules = context.local, context.rules
    log_start = max(local.log_start, state.abandoned_below)
    if (manifest.topic_id, manifest.partition) != (state.topic_id, state.partition):
        return _stuck(
            state, f"{manifest.name} belongs to topic id {manifest.topic_id}, partition {manifest.partition}"
        )
    if local.start_offset > max(manifest.upload_from, log_start):
        # Some records are neither in the bucket nor in the local log.
        bucket_summary = (
            f"{manifest.name} ends at {manifest.end_offset}"
            if manifest.parts
            else "the bucket has no records"
        )
        problem = f"{bucket_summary}, the local log begins at {local.start_offset}"
        return _stuck(_allow_rebuild(state, max(manifest.log_start, log_start), local), problem)
    # The offset up to which the local log and the manifest have the same records.
    agreed_end = min(manifest.end_offset, local.end_offset)
    if local.start_offset < manifest.end_offset and manifest.epochs:
        agreed_end = divergence_offset(manifest.epochs, manifest.end_offset, local.epochs, local.end_offset)
    effects: tuple[Effect, ...] = ()
    needs_reset = rules.must_reset_log(agreed_end, manifest.end_offset)
    if not needs_reset:
        # If the local log ends below the manifest's log start, new records would get offsets that are already deleted.
        needs_reset = rules.must_reset_log(local.end_offset, manifest.upload_from)
    if records_differ and not state.recovering:
        problem = f"{manifest.name} and the local log have different records at the same offsets"
        return _stuck(replace(state, mismatch=Mismatch.DIVERGED), problem)
    if needs_reset and not state.recovering:
        problem = _describe_mismatch(manifest, agreed_end, local)
        if rules.may_replace_manifest(local.is_whole_compacted_log, is_intact=True):
            return _start_new_copy(state, problem, context)
        return _stuck(replace(state, mismatch=_classify_mismatch(manifest, agreed_end, context)), problem)
    # The cleaner may have removed a record in favor of a later one, which the election has then lost. The log now has
    # neither, so it must be downloaded from the bucket.
    is_incomplete = bool(manifest.parts) and local.end_offset < local.compaction.superseded_below
    if state.recovering and (needs_reset or is_incomplete or _is_blank(state, manifest, local)):
        last_part = manifest.parts[-1] if manifest.parts else None
        log_start = max(manifest.log_start, log_start)
        effects = (
            ResetLocalLog(max(manifest.upload_from, log_start), log_start, manifest.epochs, last_part),
        )
    state = replace(
        state,
        phase=ArchiverPhase.READY,
        loading=None,
        draft=manifest,
        published=manifest,
        # Write the loaded content again under this epoch if anything waits for a confirmed manifest: the deletion of local
        # records, the end of the recovery, or a higher log start for the replicas.
        is_dirty=bool(manifest.parts) or state.recovering or manifest.log_start > local.log_start,
    )
    if state.may_write:
        state = _raise_log_start(state, log_start, context)
    return state, effects


def _describe_mismatch(manifest: Manifest, agreed_end: int, local: LocalLog) -> str:
    if agreed_end >= manifest.end_offset:
        return f"{manifest.name} has log start {manifest.log_start}; the local log ends at {local.end_offset}"
    return f"{manifest.name} ends at {manifest.end_offset}; the local log matches it only up to {agreed_end}"


def _classify_mismatch(manifest: Manifest, agreed_end: int, context: Context) -> Mismatch:
    """Decide whether the log is merely behind the manifest, or has records that the manifest lacks."""
    local = context.local
    # Two copies of a cluster may have begun the same epoch at different offsets. If the last supposedly common record has
    # different epochs on the two sides, no record can be assumed to be common.
    if epoch_at(manifest.epochs, agreed_end - 1) != epoch_at(local.epochs, agreed_end - 1):
        agreed_end = 0
    is_behind = context.rules.is_prefix(max(agreed_end, local.start_offset), local.end_offset)
    return Mismatch.BEHIND if is_behind else Mismatch.DIVERGED


def _start_new_copy(state: ArchiverState, problem: str, context: Context) -> Step:
    """Ignore the unusable manifest of a compacted log, which is complete on disk. A later scrub deletes its objects."""
    empty = empty_manifest(state.topic_id, state.partition, context.local.log_start)
    state, effects = _adopt_manifest(state, empty, context)
    return state, (Report(f"{problem}; the compacted log is uploaded again"), *effects)


def _is_blank(state: ArchiverState, manifest: Manifest, local: LocalLog) -> bool:
    """Whether the log is empty and has no earlier epochs, which is the state after an interrupted reset."""
    is_empty = local.start_offset == local.end_offset
    return (
        is_empty
        and bool(manifest.epochs)
        and all(entry.epoch >= state.leader_epoch for entry in local.epochs)
    )


def _abandon_records(state: ArchiverState, log_start: int, context: Context) -> Step:
    """Resume a stuck archiver if an administrator deletes all records that are not in the local log.

    Missing objects then no longer matter. The deletion is explicit, not inferred from their absence, and like any other
    it takes effect when a manifest with the new log start is confirmed
    (docs/design/tiering.md#claim-then-read-write-then-look).
    """
    log_start = min(log_start, context.local.high_watermark)
    if state.mismatch is Mismatch.BEHIND:
        return state, ()
    if not state.may_write or log_start <= state.abandoned_below or log_start < context.local.start_offset:
        return state, ()
    state = replace(state, phase=ArchiverPhase.LISTING, abandoned_below=log_start, loading=None)
    state = replace(state, problem="", rebuild_from=None, mismatch=None)
    return state, (ListManifests(),)


def _handle_unreadable_manifest(
    state: ArchiverState, problem: str, context: Context, *, is_newer: bool
) -> Step:
    """Stop at an unreadable manifest, unless the local log has every record that is still needed.

    That is the case for a complete compacted log, or after an administrator has deleted all other records.
    """
    if state.abandoned_below and state.abandoned_below >= context.local.start_offset:
        empty = empty_manifest(state.topic_id, state.partition, state.abandoned_below)
        return _adopt_manifest(state, empty, context)
    may_replace = context.rules.may_replace_manifest(context.local.is_whole_compacted_log, is_intact=is_newer)
    if may_replace and not state.recovering:
        return _start_new_copy(state, problem, context)
    if not is_newer:
        state = _allow_rebuild(state, max(context.local.log_start, state.abandoned_below), context.local)
    return _stuck(state, problem)


def _allow_rebuild(state: ArchiverState, log_start: int, local: LocalLog) -> ArchiverState:
    """Record whether the archiver may rebuild the manifest from the segment objects (see `rebuild`).

    A rebuild relies on the leader's epoch history, which cannot be trusted while the leader is recovering. It also
    cannot combine the objects of a log from which the cleaner has removed records.
    """
    is_allowed = state.may_write and not state.recovering and local.compaction.superseded_below <= log_start
    return replace(state, rebuild_from=log_start if is_allowed else None)


def _adopt_rebuilt_manifest(state: ArchiverState, manifest: Manifest, context: Context) -> Step:
    """Continue from a rebuilt manifest if the local log continues it, and stay stuck otherwise."""
    state = replace(state, rebuild_from=None)
    if context.local.start_offset > manifest.upload_from:
        return state, ()
    state, effects = _adopt_manifest(replace(state, problem="", mismatch=None), manifest, context)
    return replace(state, is_dirty=True), effects


def _record_policy(state: ArchiverState, context: Context) -> Step:
    """Record in the draft whether the topic is compacted.

    A copy may hold records that the cleaner has removed, and consumers would read them again once the log is offloaded.
    The draft therefore stays marked after `compact` is removed, until a rewrite has replaced the whole copy.
    """
    draft, local = state.draft, context.local
    assert draft is not None
    is_compacted = local.is_compacted
    if is_compacted and state.is_final_copy:
        state = replace(state, is_final_copy=False)
    if draft.compacted == is_compacted:
        return state, ()
    if not is_compacted:
        # The topic has lost `compact`, and the draft is still marked.
        rewrite_start = rewrite_starts(draft, local.start_offset, 0)[0]
        superseded_below = local.compaction.superseded_below
        if context.rules.may_hold_removed_records(rewrite_start, draft.end_offset, superseded_below):
            if state.rewrite is None and not state.is_spilling:
                state = replace(state, rewrite=Replacement(rewrite_start, is_whole=True), is_final_copy=True)
            return state, ()
        if state.append is not None:
            return state, ()  # The append may have read records before the cleaner removed them.
    is_dirty = state.is_dirty or bool(draft.parts)
    return replace(state, draft=apply(draft, PolicyChanged(is_compacted)), is_dirty=is_dirty), ()


def _absorb_uploads(state: ArchiverState, context: Context) -> Step:
    """Move finished uploads into the draft, in the order of their offsets.

    Uploads run concurrently, but a manifest may have no gap. A finished upload therefore waits for the earlier ones.
    """
    assert state.draft is not None
    draft, uploads = state.draft, state.uploads
    obsolete: list[Name] = []
    while uploads:
        entry = uploads[0].entry
        if entry is None or uploads[0].start_offset > draft.upload_from:
            break  # The upload is still running, or an earlier range is missing.
        uploads = uploads[1:]
        if entry.end_offset <= draft.upload_from:
            # The draft no longer needs any record of this upload.
            obsolete.append(entry.name)
        else:
            draft = apply(draft, Uploaded(entry.clipped(draft.upload_from), context.local.epochs))
    is_dirty = state.is_dirty or draft is not state.draft
    state = replace(state, draft=draft, uploads=uploads, is_dirty=is_dirty)
    return _with_garbage(state, obsolete, context.rules), ()


def _plan_uploads(state: ArchiverState, context: Context) -> Step:
    """Start uploads of the sealed, committed segments after the draft, up to `max_uploads`."""
    assert state.draft is not None
    local = context.local
    if _needs_replacements(state.draft, local):
        return state, ()
    uploadable_end = context.rules.uploadable_end(local.high_watermark, local.last_stable_offset)
    cursor = state.draft.upload_from
    uploads = list(state.uploads)
    planned: list[Effect] = []
    while True:
        pending = _upload_at(uploads, cursor)
        if pending is not None:
            cursor = pending.end_offset
            continue
        if len(uploads) >= context.max_uploads:
            break
        segment = _segment_at(local.sealed, cursor)
        if segment is None or segment.end_offset > uploadable_end:
            break
        uploads.append(PendingUpload(cursor, segment.end_offset))
        planned.append(Upload(cursor, segment))
    if not planned:
        return state, ()
    uploads.sort(key=lambda upload: upload.start_offset)
    return replace(state, uploads=tuple(uploads)), tuple(planned)


def _upload_at(uploads: Sequence[PendingUpload], offset: int) -> PendingUpload | None:
    for upload in uploads:
        if upload.start_offset <= offset < upload.end_offset:
            return upload
    return None


def _segment_at(segments: Sequence[SealedSegment], offset: int) -> SealedSegment | None:
    for segment in segments:
        if segment.base_offset <= offset < segment.end_offset:
            return segment
    return None


def _with_upload(state: ArchiverState, entry: Entry) -> ArchiverState:
    """Record that an upload has finished."""
    uploads = list(state.uploads)
    for index, pending in enumerate(state.uploads):
        if (pending.start_offset, pending.end_offset) == (entry.start_offset, entry.end_offset):
            uploads[index] = replace(pending, entry=entry)
    return replace(state, uploads=tuple(uploads))


def _needs_replacements(draft: Manifest, local: LocalLog) -> bool:
    """Whether new records must be uploaded as a `Replacement`, instead of segment by segment.

    That is necessary if the cleaner may change, or has already changed, records that are not uploaded yet.
    """
    if local.is_compacted or draft.compacted:
        return True
    cleaned_below = max(local.compaction.superseded_below, local.compaction.removed_below)
    return cleaned_below > draft.upload_from


def _replacement_of(state: ArchiverState, effect: UploadRange) -> Replacement:
    replacement = state.rewrite if effect.is_rewrite else state.append
    assert replacement is not None, "a replacement is never abandoned during an upload"
    return replacement


def _with_replacement(state: ArchiverState, new: Replacement | None, *, is_rewrite: bool) -> ArchiverState:
    """Set the rewrite or the append to `new`. None ends it, whether it was completed or abandoned."""
    if not is_rewrite:
        return replace(state, append=new)
    return replace(state, rewrite=new, is_final_copy=state.is_final_copy and new is not None)


def _with_range(state: ArchiverState, event: RangeUploaded, rules: Rules) -> ArchiverState:
    """Add an uploaded range to its replacement, or abandon the replacement if the range does not fit it."""
    old = _replacement_of(state, event.effect)
    new = old.extended(event.entry, event.compaction, rules)
    if new is None:
        state = _with_garbage(state, [entry.name for entry in (*old.entries, event.entry)], rules)
    return _with_replacement(state, new, is_rewrite=event.effect.is_rewrite)


def _begin_rewrite(state: ArchiverState, wanted_start: int, local: LocalLog) -> ArchiverState:
    """Begin a rewrite at the highest permitted offset up to `wanted_start`, unless a rewrite or spill is in progress."""
    assert state.draft is not None
    if state.rewrite is not None or state.is_spilling:
        return state
    first, *later = rewrite_starts(state.draft, local.start_offset, local.compaction.removed_below)
    start = max((offset for offset in later if offset <= wanted_start), default=first)
    return replace(state, rewrite=Replacement(start, is_whole=start == first))


def _absorb_replacements(state: ArchiverState, context: Context) -> Step:
    """Move the complete replacements into the draft, and abandon those that cannot be completed."""
    effects: tuple[Effect, ...] = ()
    for is_rewrite, replacement in ((True, state.rewrite), (False, state.append)):
        draft = state.draft
        assert draft is not None
        if replacement is None or replacement.is_uploading:
            continue
        # An append must continue the draft, and every replacement must still find its next range on disk.
        is_overtaken = not is_rewrite and replacement.start_offset != draft.upload_from
        is_offloaded = max(replacement.end_offset, draft.log_start) < context.local.start_offset
        if is_overtaken or is_offloaded:
            state = _with_garbage(state, [entry.name for entry in replacement.entries], context.rules)
        elif replacement.is_complete(draft, context.rules):
            state, page_reads = _replace_suffix(state, replacement, context)
            if is_rewrite and state.is_final_copy:
                assert state.draft is not None
                state = replace(state, draft=apply(state.draft, PolicyChanged(compacted=False)))
            effects += page_reads
        else:
            continue
        state = _with_replacement(state, None, is_rewrite=is_rewrite)
    return state, effects


def _replace_suffix(state: ArchiverState, replacement: Replacement, context: Context) -> Step:
    """Apply a replacement to the draft. The replaced pages are read, because their objects are garbage too."""
    draft = state.draft
    assert draft is not None
    replaced_parts = parts_above(draft, replacement.entries[0].start_offset)
    pages = tuple(part for part in replaced_parts if isinstance(part, PageRef))
    # Retired pages are read one at a time. If a read is in progress, `_discard_retired_page` starts the next one.
    page_reads = (ReadPage(pages[0]),) if pages and not state.retired_pages else ()
    whole_at_ms = context.now_ms if replacement.is_whole else None
    state = replace(
        state,
        draft=apply(draft, Replaced(replacement.entries, context.local.epochs, whole_at_ms)),
        is_dirty=True,
        is_unspilling=state.is_unspilling and draft.parts[0] not in pages,
        retired_pages=(*state.retired_pages, *pages),
    )
    names = [part.name for part in replaced_parts if isinstance(part, Entry) and not part.origin]
    return _remove_expired_entries(_with_garbage(state, names, context.rules), context), page_reads


def _is_replaced(state: ArchiverState, page: PageRef) -> bool:
    """Whether the page is no longer the draft's first part, because a rewrite removed it while retention read it."""
    return state.draft is not None and page not in state.draft.parts[:1]


def _discard_retired_page(
    state: ArchiverState, page: PageRef, entries: Sequence[Entry], rules: Rules
) -> Step:
    """Record a replaced page and its objects as garbage, and read the next replaced page."""
    remaining_pages = tuple(other for other in state.retired_pages if other != page)
    parts: tuple[Entry | PageRef, ...] = (*entries, page)
    names = [part.name for part in parts if not part.origin]
    page_reads = (ReadPage(remaining_pages[0]),) if remaining_pages and page == state.retired_pages[0] else ()
    return _with_garbage(replace(state, retired_pages=remaining_pages), names, rules), page_reads


def _plan_replacements(state: ArchiverState, context: Context) -> Step:
    """Begin the replacement that new records need, and upload the next range of each replacement."""
    draft, local = state.draft, context.local
    assert draft is not None
    if context.max_uploads == 0 or (local.is_compacted and not draft.compacted):
        return state, ()
    start = draft.upload_from
    # A rewrite that has reached the draft's end uploads the new records itself.
    is_covered = state.append is not None or (state.rewrite is not None and state.rewrite.end_offset >= start)
    if _needs_replacements(draft, local) and start < local.stable_sealed_end and not is_covered:
        is_whole = start == draft.log_start
        if context.rules.has_needed_tombstones(start, local.compaction.removed_below, is_whole):
            state = replace(state, append=Replacement(start, is_whole))
        else:
            # The cleaner has removed tombstones that the bucket lacks, so an append would revive deleted keys.
            state = _begin_rewrite(state, draft.log_start, local)
    effects: list[Effect] = []
    for is_rewrite, replacement in ((True, state.rewrite), (False, state.append)):
        if replacement is None or replacement.is_uploading:
            continue
        cursor = max(replacement.end_offset, draft.log_start)
        if cursor < local.stable_sealed_end:
            state = _with_replacement(state, replace(replacement, is_uploading=True), is_rewrite=is_rewrite)
            effects.append(UploadRange(cursor, is_rewrite))
    return state, tuple(effects)


def _raise_log_start(state: ArchiverState, log_start: int, context: Context) -> ArchiverState:
    """Raise the draft's log start and remove the entries below it."""
    assert state.draft is not None
    if log_start <= state.draft.log_start:
        return state
    state = replace(state, draft=apply(state.draft, LogStartRaised(log_start)), is_dirty=True)
    return _remove_expired_entries(state, context)


def _remove_expired_entries(state: ArchiverState, context: Context) -> ArchiverState:
    """Drop the entries below the log start from the draft, and record their objects as garbage.

    An object with an origin belongs to another partition, so this leader never deletes it.
    """
    assert state.draft is not None
    expired = [entry.name for entry in removable(state.draft) if not entry.origin]
    state = replace(state, draft=apply(state.draft, EntriesRemoved()))
    return _with_garbage(state, expired, context.rules)


def _begin_unspill(state: ArchiverState) -> Step:
    """Start to read the draft's first part if it is a page, so that retention can expire its entries one by one."""
    assert state.draft is not None
    first = state.draft.parts[0] if state.draft.parts else None
    if state.is_unspilling or not isinstance(first, PageRef):
        return state, ()
    return replace(state, is_unspilling=True), (ReadPage(first),)


def _remove_unreadable_page(state: ArchiverState, context: Context) -> ArchiverState:
    """Drop the first page if it cannot be read and all its records have expired. A scrub collects the objects.

    Such a page is never repaired, and would keep all later objects from being deleted.
    """
    assert state.draft is not None
    has_read_failed = state.is_unspilling and bool(state.problem)
    if not has_read_failed or state.draft.parts[0].end_offset > state.draft.log_start:
        return state
    draft = apply(state.draft, PageRemoved())
    state = replace(state, draft=draft, is_dirty=True, is_unspilling=False, problem="")
    return _remove_expired_entries(state, context)


def _plan_pages(state: ArchiverState, context: Context) -> Step:
    """Load the first page if the log start has passed its beginning, and spill a new page if there are enough entries."""
    state = _remove_unreadable_page(state, context)
    draft = state.draft
    assert draft is not None
    effects: tuple[Effect, ...] = ()
    if draft.parts and draft.parts[0].start_offset < draft.log_start:
        state, effects = _begin_unspill(state)
    # A new page could contain the offset at which the rewrite starts.
    if state.is_spilling or state.rewrite is not None or state.repairing:
        return state, effects
    entries = spillable(draft, context.tail_entries, context.page_entries)
    if not entries:
        return state, effects
    return replace(state, is_spilling=True), (*effects, PutPage(entries))


def _finish_spill(state: ArchiverState, page: PageRef, context: Context) -> ArchiverState:
    """Replace the draft's entries with a reference to the page that now holds them."""
    draft = state.draft
    assert draft is not None
    state = replace(state, is_spilling=False)
    if not page.holds(spillable(draft, context.tail_entries, context.page_entries)):
        # Retention changed the entries while the page was being stored.
        return _with_garbage(state, [page.name], context.rules)
    return replace(state, draft=apply(draft, Spilled(page)), is_dirty=True)


def _finish_unspill(
    state: ArchiverState, page: PageRef, entries: tuple[Entry, ...], context: Context
) -> ArchiverState:
    """Replace the draft's first page with its entries."""
    assert state.draft is not None
    assert page == state.draft.parts[0], "only the first page is read, and it stays first until then"
    state = replace(state, is_unspilling=False, draft=apply(state.draft, Unspilled(entries)), is_dirty=True)
    if not page.origin:
        state = _with_garbage(state, [page.name], context.rules)
    return _remove_expired_entries(state, context)


def _write_manifest(state: ArchiverState, context: Context) -> Step:
    """Write the draft if it has changed and no other manifest is being written."""
    assert state.draft is not None
    assert state.published is not None
    if not state.is_dirty or state.writing is not None:
        return state, ()
    published_name = state.published.name
    # The new manifest supersedes this leader's last attempt, or else the manifest that the leader loaded.
    former = ManifestName(state.leader_epoch, state.sequence) if state.sequence else published_name
    stored_sequence = (
        published_name.sequence if context.rules.is_own(published_name, state.leader_epoch) else 0
    )
    sequence = context.rules.next_sequence(state.sequence, stored_sequence)
    name = ManifestName(state.leader_epoch, sequence)
    stamped = Stamped(name, context.local.high_watermark, context.now_ms)
    manifest = apply(state.draft, stamped)
    # The former manifest can be deleted once the new one is confirmed.
    garbage = state.garbage
    # Sequence 0 is the name of an empty manifest that was never written.
    if former.sequence > 0 and former < name:
        garbage = (*garbage, Garbage(former, sequence))[:MAX_CONDEMNED]
    state = replace(state, sequence=sequence, writing=manifest, is_dirty=False, garbage=garbage)
    return state, (PutManifest(manifest),)


def _check_successor(state: ArchiverState, context: Context) -> Step:
    """Check for a successor if the newest stored manifest is not confirmed yet."""
    published = state.published
    assert published is not None
    if state.confirming is not None or not context.rules.is_own(published.name, state.leader_epoch):
        return state, ()
    if state.confirmed is not None and state.confirmed.name >= published.name:
        return state, ()
    return replace(state, confirming=published), (CheckSuccessor(published.name),)


def _finish_successor_check(state: ArchiverState, names: tuple[Name, ...], context: Context) -> Step:
    """Stop if there is a successor. Otherwise confirm the manifest, and condemn the garbage that it has dropped."""
    assert state.confirming is not None
    if context.rules.shows_successor(names, state.leader_epoch):
        return _superseded(state)
    confirmed = state.confirming
    deletable = [item.name for item in state.garbage if item.since <= confirmed.name.sequence]
    still_waiting = tuple(item for item in state.garbage if item.since > confirmed.name.sequence)
    state = replace(state, confirmed=confirmed, confirming=None, garbage=still_waiting)
    state = replace(state, condemned=(*state.condemned, *deletable)[:MAX_CONDEMNED])
    return state, (Release(confirmed.end_offset, confirmed.log_start),)


def _delete_condemned(state: ArchiverState, context: Context) -> Step:
    """Delete condemned objects, one request at a time."""
    deletable = context.deletable
    # An empty set means that a restore point may need every condemned object. None means that points are off.
    if state.deleting or not state.condemned or deletable == frozenset():
        return state, ()
    names = tuple(name for name in state.condemned if deletable is None or name in deletable)[:MAX_DELETE]
    if not names:
        return state, ()
    requested = set(names)
    still_condemned = tuple(name for name in state.condemned if name not in requested)
    return replace(state, deleting=names, condemned=still_condemned), (Delete(names),)


def _begin_scrub(state: ArchiverState, context: Context) -> Step:
    """List the whole partition, provided that a manifest of this epoch is stored."""
    assert state.published is not None
    if not context.rules.is_own(state.published.name, state.leader_epoch):
        # Write a manifest now, so that the next scrub can run.
        return replace(state, is_dirty=True), ()
    return replace(state, is_scrubbing=True), (ListAll(),)


def _finish_scrub(
    state: ArchiverState, names: tuple[Name, ...], paged: Collection[Name], context: Context
) -> Step:
    """Condemn unreferenced objects. The listing followed a manifest of this epoch, so it is also a successor check."""
    if context.rules.shows_successor(names, state.leader_epoch):
        return _superseded(state)
    state = replace(state, is_scrubbing=False)
    condemned = uncollected(state, names, paged, context.rules)
    already_queued = {*state.condemned, *state.deleting}
    new = [name for name in condemned if name not in already_queued]
    return replace(state, condemned=(*state.condemned, *new)[:MAX_CONDEMNED]), ()


def uncollected(
    state: ArchiverState, names: tuple[Name, ...], paged: Collection[Name] = (), rules: Rules = RULES
) -> tuple[Name, ...]:
    """Return the manifests, claims, segments and pages that a scrub deletes, given the listing `names`.

    As long as the listing has a manifest of a lower epoch, only the manifests and claims of lower epochs are returned.
    A later scrub then deletes the unreferenced segments and pages.

    `paged` holds the names of the pages that the scrub has read, and of the segments that those pages reference. A page
    that was not read may reference any segment below its end offset, so all these segments are kept.
    """
    # The manifests and claims of lower epochs.
    older_names = [
        name
        for name in names
        if isinstance(name, ManifestName | ClaimName) and name.leader_epoch < state.leader_epoch
    ]
    if any(isinstance(name, ManifestName) for name in older_names):
        return tuple(older_names)
    parts: list[Part] = [*state.retired_pages]
    for manifest in (state.draft, state.published, state.writing, state.confirmed):
        if manifest is not None:
            parts.extend(manifest.parts)
    # Garbage waits for its own confirmation, because the listing may be older than the manifest that dropped it.
    kept = {*paged, *(part.name for part in parts), *(item.name for item in state.garbage)}
    unread = [part for part in parts if isinstance(part, PageRef) and part.name not in paged]
    hidden_below = max((page.end_offset for page in unread), default=0)
    is_settled = _is_settled(state)

    def is_unused(name: Name) -> bool:
        if isinstance(name, ManifestName):
            return state.confirmed is not None and name < state.confirmed.name
        if isinstance(name, SegmentName):
            return name.base_offset >= hidden_below
        return isinstance(name, PageName)

    def is_abandoned(name: Name) -> bool:
        """Whether the leader that stored an unreferenced object can no longer publish it."""
        if rules.is_collectable(name.leader_epoch, state.leader_epoch):
            return True
        return is_settled and name.leader_epoch == state.leader_epoch

    objects = [name for name in names if name not in kept and is_unused(name) and is_abandoned(name)]
    return (*older_names, *objects)


def _is_settled(state: ArchiverState) -> bool:
    """Whether the confirmed manifest references every object that this leader has stored and may still publish.

    Only then can a scrub tell that an unreferenced object of this epoch is left over, and is not about to be published.
    """
    is_storing = bool(state.uploads or state.append or state.rewrite or state.is_spilling or state.repairing)
    is_confirmed = state.confirmed is not None and state.confirmed.name.sequence == state.sequence
    return is_confirmed and not is_storing and not state.is_dirty


def _with_garbage(state: ArchiverState, names: Sequence[Name], rules: Rules) -> ArchiverState:
    """Record objects that the draft no longer references, or never will."""
    if not names:
        return state
    since = rules.unreferenced_from(state.sequence)
    garbage = (*state.garbage, *(Garbage(name, since) for name in names))
    return replace(state, garbage=garbage[:MAX_CONDEMNED])


def _superseded(state: ArchiverState) -> Step:
    """Stop because a successor exists."""
    return replace(state, phase=ArchiverPhase.SUPERSEDED), ()


def _stuck(state: ArchiverState, problem: str) -> Step:
    """Stop because of an inconsistency that retrying cannot fix."""
    return replace(state, phase=ArchiverPhase.STUCK, problem=problem), (Report(problem),)
