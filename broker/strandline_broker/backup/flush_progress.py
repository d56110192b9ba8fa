"""Flushes the partitions that one broker leads, and summarizes their progress in a report (docs/design/backup.md#flush).

A flush must finish even while clients keep writing. When a leader first sees the flush, it therefore fixes a *target* for
each partition, which is the log end offset at that moment. A partition is flushed when the bucket has its data up to the
target. The steps depend on the topic:

- For records, roll the active segment, and wait until the archiver has a *confirmed* manifest that reaches the target. A
  manifest is confirmed when it is stored and a later listing has shown no newer leader.
- For group offsets, wait until the transactions below the target have ended, and then for a snapshot of the offsets.

`flush.FlushService` calls `FlushProgress.advance` repeatedly. The archivers, `OffsetSnapshots` and `TopicRecorder` do all
the writing, and each call only looks at their current state and prompts them. A new leader therefore starts from scratch,
and needs nothing from its predecessor.

An object may have vanished since its upload, such as through a lifecycle rule. Each flush therefore also lists the
objects of every partition and reads the broker's snapshots and topic manifests, and waits for the repair of what is
missing.

A commit is acknowledged before its markers are written. A leader therefore waits for the transactions that are open at
its target, and moves the target past their markers unless more transactions are open.
"""

import asyncio
import logging
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.log.config import LONG_MAX
from strandline_broker.replica.partition import Alignment, Marker, Partition
from strandline_broker.tiering.compacted import has_removed_records
from strandline_broker.tiering.scrub import BucketScrub
from strandline_cluster.bucket.flush import (
    Duties,
    Duty,
    FlushReport,
    FlushState,
    describe,
    uploads_records,
    uploads_snapshots,
)
from strandline_protocol.errors import KafkaError
from strandline_tiered.formats.flush_digest import combine, format_digest, partition_digest
from strandline_tiered.protocol.machine import ArchiverPhase
from strandline_tiered.stores.object_store import ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from strandline_broker.backup.keeper import BucketKeeper
    from strandline_broker.backup.offset_snapshots import OffsetsSlot
    from strandline_broker.problems import PartitionId
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering

logger = logging.getLogger(__name__)

MAX_REPORTED_PROBLEMS = 5
_STEP_S = 0.002
"""How long `advance` works before it lets other tasks run."""
_CHECKS_AT_ONCE = 16
"""The limit of concurrent checks that stored objects still exist."""
_RETRY_S = 1.0
_NOT_STARTED = "the leader has not started to upload"
OPEN_TRANSACTION = "open transaction of producer"
_BUCKET_FAILS = "requests to the bucket are failing"
_UNCHECKED = "the objects in the bucket cannot be verified"


class _Waiting(NamedTuple):
    """A partition is not flushed yet. `problem` is empty while it is making progress."""

    problem: str = ""


class _Flushed(NamedTuple):
    """A partition's target is in the bucket."""

    digest: int = 0
    """Identifies the flushed data, so that two phases can be compared. It is 0 for a partition that does not count."""
    changed: bool = False
    """Whether clients have written beyond the target, which means that the flush is not quiescent."""


@dataclass(slots=True)
class _Check:
    """A check that stored objects still exist. It is repeated until it has reached a result."""

    is_done: bool = False
    has_failed: bool = False
    """Whether an attempt has ended without a result."""

    async def run(self, attempt: Callable[[], Awaitable[bool]], slots: asyncio.Semaphore) -> None:
        """Call `attempt` until it returns True."""
        while True:
            async with slots:
                self.is_done = await attempt()
            if self.is_done:
                return
            await asyncio.sleep(_RETRY_S)
            self.has_failed = True

    @property
    def problem(self) -> str:
        """Why an unfinished check has no result, or an empty string during its first attempt."""
        return _UNCHECKED if self.has_failed else ""


@dataclass(slots=True)
class _Target:
    """The data that one partition must upload for this flush. The optional fields are set as the flush advances."""

    owner: object
    """The archiver or group slot that uploads. Another owner means another leadership, which needs a new target."""
    end: int
    """The log end when the owner first saw the flush."""
    markers_end: int | None = None
    """The high watermark when the transactions below `end` had finished. Their commit and abort markers lie below it."""
    changes: int | None = None
    """For group offsets: the number of offset changes that the snapshot must include."""
    digest: int | None = None
    """The digest of the uploaded data, once the bucket has reached the target."""
    outdated_copy_ms: int | None = None
    """For a compacted log: `Manifest.copied_at_ms` of the copy that has erased values, and that the flush replaces."""
    listing: _Check | None = None
    """For records: the check that the uploaded objects still exist."""


class FlushProgress:
    """One broker's part of one flush. The owner calls `close` when the flush has ended or is superseded."""

    def __init__(
        self, replicas: PartitionTable, tiering: Tiering, keeper: BucketKeeper, clock: Clock, *, erases: bool
    ) -> None:
        """With `erases`, the flush also removes the compacted values that have a deadline from the bucket."""
        self._erases = erases
        self._replicas = replicas
        self._tiering = tiering
        self._keeper = keeper
        self._clock = clock
        self._targets: dict[PartitionId, _Target] = {}
        self._check_slots = asyncio.Semaphore(_CHECKS_AT_ONCE)
        self._tasks: list[asyncio.Task[None]] = []
        self._metadata_check = self._start_check(self._verify_metadata)

    def close(self) -> None:
        """Cancel the unfinished checks."""
        for task in self._tasks:
            task.cancel()

    def _start_check(self, attempt: Callable[[], Awaitable[bool]]) -> _Check:
        check = _Check()
        self._tasks.append(asyncio.create_task(check.run(attempt, self._check_slots)))
        return check

    async def _verify_metadata(self) -> bool:
        """Have missing or damaged snapshots and topic manifests written again. Return whether all were checked."""
        try:
            await self._keeper.snapshots.verify()
            await self._keeper.topics.verify()
        except ObjectStoreError as error:
            logger.info("the flush cannot verify the snapshots and topic manifests, retrying: %s", error)
            return False
        return True

    async def advance(self, flush: FlushState, assigned: Duties) -> FlushReport:
        """Advance every partition as far as possible, without waiting for the bucket, and return the report."""
        for task in self._tasks:
            if task.done():
                task.result()  # raises an unexpected error
        self._tasks = [task for task in self._tasks if not task.done()]
        flushed: list[_Flushed] = []
        blocked: dict[str, list[tuple[str, int]]] = {}
        step_end = self._clock.monotonic() + _STEP_S
        for duty in assigned:
            result = self._advance_partition(duty)
            if isinstance(result, _Flushed):
                flushed.append(result)
            elif result.problem:
                blocked.setdefault(result.problem, []).append((duty.part.topic_name, duty.partition))
            if self._clock.monotonic() >= step_end:
                await asyncio.sleep(0)
                step_end = self._clock.monotonic() + _STEP_S
        report = FlushReport(flush.id, flush.phase, pending=len(assigned) - len(flushed))
        if report.pending:
            return report._replace(problems=_summarize(blocked))
        return report._replace(
            covered=assigned.coverage,
            contents=format_digest(combine(result.digest for result in flushed)),
            changed=any(result.changed for result in flushed),
        )

    def _advance_partition(self, duty: Duty) -> _Waiting | _Flushed:
        part = duty.part
        result = self._flush_data(duty)
        if isinstance(result, _Waiting):
            return result
        if duty.partition == 0:
            # The leader of partition 0 also writes the topic's manifest.
            topics = self._keeper.topics
            if not topics.is_current(part):
                return _Waiting(_BUCKET_FAILS if topics.is_failing(part.topic_id) else "")
            if not self._metadata_check.is_done:
                return _Waiting(self._metadata_check.problem)
        # A restore omits deleted topics, and their purge must not change the digest.
        return _Flushed() if part.deleting else result

    def _flush_data(self, duty: Duty) -> _Waiting | _Flushed:
        """Advance the upload of a partition's records or group offsets, if it uploads either."""
        part = duty.part
        has_snapshots = uploads_snapshots(part)
        if not has_snapshots and not uploads_records(part):
            return _Flushed()
        partition = self._replicas.find_for_broker(part.topic_id.bytes, duty.partition)
        if partition is None or not partition.is_leader or partition.leader_epoch != duty.leader_epoch:
            return _Waiting("the elected leader is not serving")
        if partition.log.failed:
            return _Waiting("the leader's log has failed")
        key = (part.topic_id, duty.partition)
        if has_snapshots:
            return self._flush_offsets(key, partition)
        return self._flush_records(key, partition)

    def _get_or_set_target(self, key: PartitionId, owner: object, partition: Partition) -> _Target:
        target = self._targets.get(key)
        if target is None or target.owner is not owner:
            # Use the log end, because a new leader's high watermark may lag behind the committed records.
            target = self._targets[key] = _Target(owner, partition.log.end_offset)
        return target

    # -- records -------------------------------------------------------------------------------------------------------

    def _flush_records(self, key: PartitionId, partition: Partition) -> _Waiting | _Flushed:
        """Roll the active segment, and check whether a confirmed manifest has reached the target."""
        archiver = self._tiering.archiver(key)
        if archiver is None or archiver.has_ended or not archiver.belongs_to(partition):
            return _Waiting(_NOT_STARTED)
        if partition.alignment is Alignment.LOG or not archiver.copies:
            return _Waiting(archiver_problem(archiver))
        target, log = self._get_or_set_target(key, archiver, partition), partition.log
        if target.markers_end is None and partition.last_stable_offset >= target.end:
            target.markers_end = partition.high_watermark
            if partition.last_stable_offset == log.end_offset:
                # Include the markers of the transactions that were still open, unless more transactions have begun.
                target.end = log.end_offset
        if target.digest is None:
            try:
                if log.active.base_offset < target.end:
                    has_rolled = log.roll(self._clock.now_ms())
                    if has_rolled:
                        log.sync_soon()
            except KafkaError as error:
                return _Waiting(f"the active segment cannot be rolled ({error.code.name})")
            archiver.poll_log()
            uploaded_end = _confirmed_end(archiver, target.end)
            if uploaded_end is None or archiver.repair.damage:
                # The target may lie inside a sealed segment, which is uploaded only as a whole.
                problem = archiver_problem(archiver) or commit_problem(partition, log.active.base_offset)
                return _Waiting(problem)
            try:
                if self._erases and not _advance_erasure(archiver, target):
                    return _Waiting(archiver_problem(archiver))
            except KafkaError as error:
                return _Waiting(f"the compacted log cannot be read ({error.code.name})")
            target.digest = partition_digest(*key, uploaded_end)
            if uploaded_end:
                target.listing = self._start_check(partial(_check_objects, archiver))
        if archiver.repair.damage:
            return _Waiting(archiver_problem(archiver))
        if target.listing is not None and not target.listing.is_done:
            return _Waiting(archiver_problem(archiver) or target.listing.problem)
        return _Flushed(target.digest, changed=log.end_offset != target.end)

    # -- group offsets -------------------------------------------------------------------------------------------------

    def _flush_offsets(self, key: PartitionId, partition: Partition) -> _Waiting | _Flushed:
        """Wait until the transactions below the target are applied, and then for a snapshot that includes them."""
        snapshots = self._keeper.snapshots
        slot = snapshots.slot_of(partition)
        if slot is None:
            return _Waiting(commit_problem(partition, partition.log.end_offset))
        target = self._get_or_set_target(key, slot, partition)
        if target.markers_end is None:
            if partition.last_stable_offset < target.end:
                return _Waiting(commit_problem(partition, target.end))
            target.markers_end = partition.high_watermark
        if target.changes is None:
            # The last stable offset moves as soon as a marker is committed, but the coordinator applies the marker later.
            # Wait until no append below `markers_end` is pending, or the snapshot could lack the transaction's offsets.
            if slot.appends and slot.appends[0].base_offset < target.markers_end:
                return _Waiting()
            target.changes = slot.machine.offset_changes
        if target.digest is None:
            digest = snapshots.saved_digest(slot, target.changes)
            if digest is None:
                snapshots.expedite(slot)
                return _Waiting(_BUCKET_FAILS if snapshots.is_failing(slot) else "")
            if not self._metadata_check.is_done:
                return _Waiting(self._metadata_check.problem)
            target.digest = digest
        changed = slot.machine.offset_changes != target.changes or _has_open_transaction(slot)
        return _Flushed(target.digest, changed)


def has_unflushed_writes(tiering: Tiering, keeper: BucketKeeper) -> bool:
    """Whether this broker has records or group offsets that are known to be missing from the bucket."""
    if keeper.snapshots.has_unsaved_changes:
        return True
    for archiver in tiering:
        manifest = archiver.state.published
        if not archiver.should_copy or manifest is None:
            continue
        if archiver.partition.log.end_offset > manifest.upload_from:
            return True
    return False


async def _check_objects(archiver: Archiver) -> bool:
    """Search a listing for the partition's missing objects, and have them repaired. Return False to be called again."""
    if archiver.has_ended:
        return True
    return await BucketScrub(archiver, archiver.repair).check_listing()


def _advance_erasure(archiver: Archiver, target: _Target) -> bool:
    """Have the copy of a cleaned log replaced if its topic sets `max.compaction.lag.ms`, and return whether that is done.

    One replacement is enough, so that a busy cleaner cannot hold up the flush. Raises KafkaError.
    """
    log, state = archiver.partition.log, archiver.state
    draft, published = state.draft, state.published
    if (
        draft is None
        or published is None
        or not draft.compacted
        or log.config.max_compaction_lag_ms == LONG_MAX
    ):
        return True
    if state.rewrite is not None or published.copied_at_ms != draft.copied_at_ms:
        return False
    is_replaced = target.outdated_copy_ms not in (None, draft.copied_at_ms)
    if is_replaced or not has_removed_records(log, draft):
        return True
    target.outdated_copy_ms = draft.copied_at_ms
    archiver.check_rewrite(refreshes_now=True)
    return False


def _confirmed_end(archiver: Archiver, end: int) -> int | None:
    """Return the end of the partition's data in the bucket, or None until a confirmed manifest reaches `end`."""
    state = archiver.state
    if state.confirmed is not None:
        return state.confirmed.upload_from if state.confirmed.upload_from >= end else None
    # A leader that has had nothing to write in its epoch never confirms a manifest. The manifest that it loaded counts
    # instead, provided that no write has begun or is waiting.
    is_idle = state.phase is ArchiverPhase.READY and not state.is_dirty and not state.sequence
    if not is_idle or state.published is None or state.published.upload_from < end:
        return None
    # Sequence 0 marks the empty placeholder of a partition that has no manifest in the bucket.
    return state.published.upload_from if state.published.name.sequence else 0


def archiver_problem(archiver: Archiver) -> str:
    """Return why an archiver does not upload, or an empty string if it does."""
    if archiver.state.phase is ArchiverPhase.STUCK:
        return "tiering is stuck; see the Topic's conditions"
    if archiver.losses:
        return "objects are missing from the bucket or damaged; see the Topic's conditions"
    if archiver.is_failing:
        return _BUCKET_FAILS
    if not archiver.should_copy:
        return _NOT_STARTED
    if archiver.state.phase is ArchiverPhase.SUPERSEDED or not archiver.copies or archiver.tasks.has_died:
        return "the leader needs a new leader epoch before it can upload"
    return ""


def commit_problem(partition: Partition, end: int) -> str:
    """Return why the records below `end` are not stable, or an empty string if they are or soon will be."""
    stable = partition.last_stable_offset
    if stable >= end:
        return ""
    if partition.isr_size < partition.min_isr:
        return "fewer in-sync replicas than min.insync.replicas"
    for producer in partition.producers:
        if 0 <= producer.txn_first_offset < end:
            if partition.log.config.is_following:
                return "open transaction whose end the Mirror has not copied"
            return f"{OPEN_TRANSACTION} {producer.producer_id}"
    return ""


def _has_open_transaction(slot: OffsetsSlot) -> bool:
    """Whether the slot has transactional offsets whose outcome it has not applied."""
    log = slot.partition.log
    if log.first_unstable_offset < log.end_offset:
        return True
    return any(isinstance(append.token, Marker) for append in slot.appends)


def _summarize(blocked: dict[str, list[tuple[str, int]]]) -> tuple[str, ...]:
    """Describe each problem with its topics and partitions. If there are too many, the last text covers the rest."""
    groups = list(blocked.items())
    if len(groups) > MAX_REPORTED_PROBLEMS:
        shown, rest = groups[: MAX_REPORTED_PROBLEMS - 1], groups[MAX_REPORTED_PROBLEMS - 1 :]
        other_partitions = [partition for _, partitions in rest for partition in partitions]
        groups = [*shown, ("further problems", other_partitions)]
    return tuple(describe(problem, partitions) for problem, partitions in groups)
