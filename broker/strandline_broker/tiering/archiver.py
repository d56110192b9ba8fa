"""Tiers one partition in one epoch: carries out what the tiering protocol asks for, and tells it what came of it.

`strandline_tiered.protocol` decides everything (design section 7.3); `Archiver` is its hands: the bucket, the local
log, time. It tells the protocol of one thing after the other, on the loop's thread, and runs what the protocol asks
for as tasks: at most `max_uploads` uploads and one task for each other kind of effect. After a failure it holds the
answer back for a while, with jitter, so that a bucket that is away is not asked in a loop; nothing else waits.

    roles changed ──▶ Archiver(...).begin() ──▶ hear(event) ⇄ tasks ──▶ close(): the epoch ended here

All archivers of a broker share one `SegmentUploader`, which sends few segments at once and at a bounded rate. It
reads a segment in pieces while it is sent. For each upload its indexes and producers are in memory, and the pieces
that the store has under way: never a segment.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from typing import TYPE_CHECKING

from strandline_broker.cluster.backoff import Backoff
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.log.producers import CorruptSnapshot, ProducerState, note_batch, snapshot_path
from strandline_broker.log.producers import decode as decode_snapshot
from strandline_broker.log.producers import encode as encode_snapshot
from strandline_broker.log.scan import CorruptBatch
from strandline_broker.log.transactions import encode_aborted
from strandline_broker.replica.partition import Recovery
from strandline_broker.replica.remote import RemoteError, RemoteUnavailable
from strandline_broker.replica.tier import Renewal
from strandline_broker.wire.fetch import TierStart
from strandline_tiered.envelope import FormatError
from strandline_tiered.epochs import history_of
from strandline_tiered.keys import ClaimName, ManifestName, SegmentName
from strandline_tiered.losses import above, losses_of, readable_from
from strandline_tiered.manifest import Entry, PageRef
from strandline_tiered.object_store import ObjectStoreError
from strandline_tiered.protocol import ArchiverPhase, Context, LocalLog, begin, may_append, step
from strandline_tiered.protocol_messages import (
    Deleted,
    Event,
    Failed,
    ListAll,
    Listed,
    LogChanged,
    PageNeeded,
    RaiseLogStart,
    Release,
    Report,
    ResetLocalLog,
    ScrubDue,
    SealedSegment,
    SegmentUploaded,
    Upload,
)
from strandline_tiered.protocol_rules import RULES
from strandline_tiered.segment_object import Companions, SegmentInfo, build

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Coroutine
    from concurrent.futures import Executor
    from typing import Any
    from uuid import UUID

    from strandline_broker.log.log import Log
    from strandline_broker.log.segment import Segment
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import File
    from strandline_broker.tiering.bucket_log import BucketLog, BucketReader
    from strandline_tiered.effects import BucketEffects
    from strandline_tiered.keys import Name, PartitionKeys
    from strandline_tiered.losses import Loss
    from strandline_tiered.manifest import Manifest, Part
    from strandline_tiered.object_store import ObjectStore
    from strandline_tiered.protocol import ArchiverState
    from strandline_tiered.protocol_messages import Effect
    from strandline_tiered.segment_object import SegmentObject

logger = logging.getLogger(__name__)

FIRST_RETRY_S = 0.2
LONGEST_RETRY_S = 30.0
MAX_LOGGED_LOSSES = 3
LOSSES_INTERVAL_S = 30.0
"""Shortest time between two listings because of objects that are not there."""
LOSSES_AGAIN_S = 300.0
"""Time until it is looked whether somebody brought lost objects back."""
NEWCOMERS_WAIT_S = 15.0
"""How long new replicas wait at most until the bucket has the open segment."""
START_VALID_S = 30.0
"""How long it holds where new replicas begin, once it is worked out."""
SEAL_FROM_BYTES = 1 << 20
"""A smaller open segment is copied rather than sealed: each segment is an object."""
MAX_START_BYTES = 1 << 20
"""Producers whose state is larger are not sent between brokers: new replicas read them in the bucket."""
_LOOK_INTERVAL_S = 0.05
_SAID_AGAIN = (LogChanged, RaiseLogStart, PageNeeded, ScrubDue)
"""Events that may be left out: they come again, or are looked for."""


class Archiver:
    """The hands of the tiering protocol for one partition in one epoch. `state` is the protocol's, for reports."""

    def __init__(
        self,
        partition: Partition,
        keys: PartitionKeys,
        *,
        bucket: BucketEffects,
        uploader: SegmentUploader,
        reader: BucketReader,
        clock: Clock,
        loop: asyncio.AbstractEventLoop,
        rng: random.Random,
        may_write: bool,
        max_uploads: int,
        wants_epoch: bool = False,
    ) -> None:
        """`wants_epoch`: nobody else will give this leader an epoch in which it may write: it has to ask itself."""
        assert partition.tier is not None, "only tiered partitions are archived"
        self.partition = partition
        self.leader_epoch = partition.leader_epoch
        self.keys = keys
        self._tier = partition.tier
        self._bucket = bucket
        self._uploader = uploader
        self._reader = reader
        self._leadership = partition.leadership
        self._remote: BucketLog | None = None
        self._clock = clock
        self._loop = loop
        self._rng = rng
        self._may_write = may_write
        self._max_uploads = max_uploads
        self._wants_epoch = wants_epoch
        # In the order of their beginning, in which they are ended.
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._backoffs: dict[type[Effect], Backoff] = {}
        # Heard while the local log is being replaced: the protocol must not look at it before.
        self._held_back: list[Event] | None = None
        self._seen: tuple[int, int, bool] = (-1, -1, False)
        self._closed = False
        self._is_preparing = False
        self._ends_transactions = False
        self._start_until = float("-inf")
        self.state: ArchiverState
        self.problem = ""
        """Why the local log is not replaced yet."""
        self.failures = 0
        """Effects that failed, for metrics."""
        self.losses: tuple[Loss, ...] = ()
        """Records that the bucket does not have any more, though the manifest names them."""
        self._look_for_losses_at = 0.0
        self.has_died = False
        """Whether an unexpected error left the protocol without the answer that it waits for: another has to begin."""

    def is_of(self, partition: Partition) -> bool:
        """Whether this is the archiver of what a partition leads now: of this epoch, and without a break in between."""
        return partition is self.partition and partition.leadership is self._leadership

    @property
    def copies(self) -> bool:
        """Whether new segments go to the bucket: neither the topic's configuration nor its log stands against it."""
        return self._may_write and self.should_copy and not self.partition.log.failed

    @property
    def should_copy(self) -> bool:
        """Whether the topic's configuration sends new segments to the bucket."""
        config = self.partition.log.config
        return config.tierable and not config.remote_log_copy_disable

    def begin(self) -> None:
        """Claim the epoch, also where it was resumed, and look what there is."""
        assert self.keys.partition == self.partition.index, "these are its keys"
        self.state, effects = begin(
            self.keys.topic_id,
            self.keys.partition,
            self.leader_epoch,
            may_write=self._may_write,
            recovering=self.partition.recovery is Recovery.LOG,
        )
        self._tier.on_wanted = self._raise_log_start
        self._tier.on_newcomer = self._newcomer
        self._carry_out(effects)

    async def close(self) -> None:
        """Do nothing more in this epoch; what was sent may still land."""
        self._closed = True
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    # -- what happens --------------------------------------------------------------------------------------------------

    def look_at_log(self) -> None:
        """Take note of what the local log has become; cheap, to be called again and again."""
        log = self.partition.log
        base = log.active.base_offset
        # A sealed segment waits for the last stable offset, which can pass it long after the high watermark.
        seen = (base, min(self.partition.last_stable_offset, base), self.copies)
        if seen != self._seen and not log.failed:
            self._seen = seen
            self.hear(LogChanged())
        if self.losses and self._clock.monotonic() >= self._look_for_losses_at + LOSSES_AGAIN_S:
            self._look_for_losses()

    def scrub(self) -> None:
        """Look for objects in the bucket that nothing needs."""
        self.hear(ScrubDue())

    def _raise_log_start(self) -> None:
        self.hear(RaiseLogStart(self._tier.wanted_log_start))

    def hear(self, event: Event) -> None:
        """Take the protocol's next step."""
        if self._is_over:
            return
        if self._held_back is not None:
            if not isinstance(event, _SAID_AGAIN):
                self._held_back.append(event)
            return
        former = self.state.phase
        was_ready = former is ArchiverPhase.READY
        before = self.state.published
        self.state, effects = step(self.state, event, self._context())
        if self.state.phase is ArchiverPhase.READY and (not was_ready or self.state.published is not before):
            assert self.state.published is not None
            self._read_by(self.state.published)
        self._carry_out(effects)
        self._ask_for_epoch(event)
        if self._replaces_log:
            return
        # Somebody may have given records up before this leader was stuck.
        began = self.state.phase is not former and self.state.phase in (
            ArchiverPhase.READY,
            ArchiverPhase.STUCK,
        )
        if began and self._tier.wanted_log_start:
            self._raise_log_start()
        if self.partition.recovery is Recovery.LOG and may_append(self.state) and not self._ends_transactions:
            parts = self.state.published.parts if self.state.published is not None else ()
            if parts and self.partition.log.first_unstable_offset < parts[-1].end_offset:
                assert self._remote is not None, "it reads by what is published"
                self._ends_transactions = True
                self._spawn(self._end_transactions(self._remote, parts[-1].end_offset))
            else:
                self._serve()

    async def _end_transactions(self, remote: BucketLog, end: int) -> None:
        """End the transactions whose markers this log has lost, and only then serve anybody.

        Nothing is uploaded before it is known how its transactions ended. So where one is open that begins below `end`, the
        end of the last object, its marker is gone with the records behind it. That object lists it if it was aborted.
        """
        partition = self.partition
        backoff = Backoff(self._rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
        while True:
            try:
                aborted = {
                    (one.producer_id, one.first_offset) for one in await remote.aborted_transactions(end - 1)
                }
                if self._is_over:
                    return
                partition.end_transactions(end, aborted, self._clock.now_ms())
                break
            except (RemoteError, KafkaError) as error:
                self.problem = f"it is not known yet how transactions ended: {error}"
                logger.warning("%r: %s", partition, self.problem)
            await asyncio.sleep(backoff.next_s())
        self.problem = ""
        self._serve()

    def _serve(self) -> None:
        """Let the partition be led in earnest: its log agrees with the bucket."""
        partition = self.partition
        logger.info(
            "%r: its log, which ends at %d, is in line with the bucket", partition, partition.log.end_offset
        )
        partition.recovered()

    def _ask_for_epoch(self, event: Event) -> None:
        """Ask for a higher epoch where this one can write nothing more although the store may still give it to this leader.

        Where another was elected, the store refuses. Where it was not, it is a store that was put back: the bucket has been
        written in epochs that it does not know.
        """
        former = self._tier.renewal
        if self.state.phase is ArchiverPhase.SUPERSEDED and isinstance(event, Listed):
            epochs = [name.leader_epoch for name in event.names if isinstance(name, ClaimName | ManifestName)]
            self._tier.renewal = Renewal(max(epochs), recovering=True)
            logger.warning("%r: the bucket was written in epoch %d", self.partition, max(epochs))
        elif self._wants_epoch and self.state.phase in (ArchiverPhase.READY, ArchiverPhase.STUCK):
            # Only once the bucket answers: until then another epoch would not help.
            self._tier.renewal = Renewal(self.leader_epoch, recovering=False)
        if self._tier.renewal != former:
            self.partition.request_store_update()

    @property
    def _replaces_log(self) -> bool:
        return self._held_back is not None

    @property
    def _is_over(self) -> bool:
        """Whether this epoch has ended here, or the archiver was closed."""
        return self._closed or not self.is_of(self.partition)

    def _read_by(self, manifest: Manifest) -> None:
        if self._remote is None:
            self._tier.remote = self._remote = self._reader.log_of(self.keys, manifest)
            self._remote.on_gone = self._look_for_losses
        else:
            self._remote.manifest = manifest
        if self.losses:
            self._lost(above(self.losses, manifest.log_start))

    def _context(self) -> Context:
        partition, log = self.partition, self.partition.log
        draft = self.state.draft
        segments = log.segments
        first = log.segment_of(draft.upload_from) if draft is not None else 0
        sealed = tuple(
            SealedSegment(segments[number].base_offset, segments[number + 1].base_offset)
            for number in range(first, min(first + self._max_uploads + 1, len(segments) - 1))
            if segments[number].size
        )
        local = LocalLog(
            log_start=partition.log_start_offset,
            start_offset=log.start_offset,
            end_offset=log.end_offset,
            high_watermark=partition.high_watermark,
            last_stable_offset=partition.last_stable_offset,
            epochs=history_of(log.epochs.entries),
            sealed=sealed,
        )
        return Context(local, self._clock.now_ms(), self._max_uploads if self.copies else 0)

    # -- what is asked for ---------------------------------------------------------------------------------------------

    def _carry_out(self, effects: tuple[Effect, ...]) -> None:
        for effect in effects:
            match effect:
                case Release():
                    self._release(effect)
                case Report(problem):
                    logger.error("%r: tiering: %s", self.partition, problem)
                case ResetLocalLog():
                    self._held_back = []
                    self._spawn(self._reset(effect))
                case Upload():
                    self._spawn(self._upload(effect))
                case _:
                    self._spawn(self._ask_bucket(effect))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        if not task.cancelled() and task.exception() is not None:
            self.has_died = True
            self.failures += 1
            logger.error("%r: tiering failed, it begins again", self.partition, exc_info=task.exception())

    def _release(self, release: Release) -> None:
        """Let this broker and its followers delete what is in the bucket for good."""
        confirmed = self.state.confirmed
        assert confirmed is not None, "released is what was confirmed"
        last = confirmed.parts[-1] if confirmed.parts else None
        segment_key = last.key(self.keys) if isinstance(last, Entry) else ""
        try:
            self.partition.raise_log_start(release.log_start)
        except KafkaError as error:
            logger.error("%r: its log start stays: %s", self.partition, error)
        self._tier.authorise(release.tiered_through, segment_key)

    async def _ask_bucket(self, effect: Any) -> None:
        manifest = self.state.published
        event = await self._bucket.carry_out(effect)
        if isinstance(event, Listed) and isinstance(effect, ListAll) and manifest is not None:
            await self._compare(manifest, event.names)
        if isinstance(event, Deleted):
            for name in event.names:
                self._reader.segments.forget(self.keys.key(name))
        await self._answer(effect, event, self._bucket.last_failure)

    async def _upload(self, effect: Upload) -> None:
        event: Event
        failure: Exception | None = None
        try:
            event = SegmentUploaded(await self._uploader.upload(self.partition, self.keys, effect))
        except (RemoteError, KafkaError) as error:
            event, failure = Failed(effect), error
        await self._answer(effect, event, failure)

    async def _answer(self, effect: Effect, event: Event, failure: Exception | None) -> None:
        backoff = self._backoffs.get(type(effect))
        if isinstance(event, Failed):
            self.failures += 1
            if backoff is None:
                backoff = self._backoffs[type(effect)] = Backoff(
                    self._rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S
                )
                logger.warning("%r: %s failed: %s", self.partition, type(effect).__name__, failure)
            await asyncio.sleep(backoff.next_s())
        elif backoff is not None:
            del self._backoffs[type(effect)]
        self.hear(event)

    # -- new replicas --------------------------------------------------------------------------------------------------

    def _newcomer(self) -> bool:
        """Return whether it is worked out where new replicas begin; if not, or not any more, do that now."""
        start = self._tier.start
        if self._clock.monotonic() < self._start_until and (
            start is None or start.offset >= self.partition.log.start_offset
        ):
            return True
        if not self._is_preparing:
            self._is_preparing = True
            self._spawn(self._prepare_start())
        return False

    async def _prepare_start(self) -> None:
        """Let new replicas begin behind the bucket, when the open segment is there, too: they copy only what follows.

        The state there comes from this log, so that they need no bucket. One that is away is not waited for either: they
        copy more then.
        """
        try:
            sealed_end = self._seal()
            until = self._clock.monotonic() + NEWCOMERS_WAIT_S
            while self._is_awaited(sealed_end) and self._clock.monotonic() < until:
                await asyncio.sleep(_LOOK_INTERVAL_S)
                self.look_at_log()
            self._tier.start = await self._start_here()
        except (OSError, CorruptBatch, KafkaError) as error:
            logger.warning("%r: new replicas ask the bucket where to begin: %s", self.partition, error)
            self._tier.start = None
        finally:
            self._is_preparing = False
            self._start_until = self._clock.monotonic() + START_VALID_S

    def _seal(self) -> int:
        """Seal the open segment if it is worth an object; return where the sealed part ends. Raises KafkaError."""
        log = self.partition.log
        if self.copies and not self._backoffs and log.active.size >= SEAL_FROM_BYTES:
            log.roll(self._clock.now_ms())
            log.sync_soon()
            self.look_at_log()
        return log.active.base_offset

    def _is_awaited(self, sealed_end: int) -> bool:
        """Whether the bucket will soon have everything below an offset, and has not yet."""
        return (
            self._tier.tiered_through < sealed_end
            and self.copies
            and not self._backoffs
            and self.state.phase not in (ArchiverPhase.SUPERSEDED, ArchiverPhase.STUCK)
        )

    async def _start_here(self) -> TierStart | None:
        """Return the end of the bucket's part, and the state there; None if that is too large to be sent.

        What this broker has deleted is in the bucket for good, also while its manifest cannot be loaded. Raises OSError,
        CorruptBatch.
        """
        log = self.partition.log
        offset = max(self._tier.tiered_through, log.start_offset)
        epochs = tuple(entry for entry in log.epochs.entries if entry[1] < offset)
        segments, snapshots = log.segments[: log.segment_of(offset) + 1], list(log.snapshots)
        producers = await self._loop.run_in_executor(
            self._uploader.executor, producers_at, log, segments, snapshots, offset
        )
        return TierStart(offset, epochs, producers) if len(producers) <= MAX_START_BYTES else None

    # -- what others deleted -------------------------------------------------------------------------------------------

    def _look_for_losses(self) -> None:
        """See whether objects are lost: a reader did not find one, or some were, and may be back."""
        now = self._clock.monotonic()
        if self._is_over or now < self._look_for_losses_at:
            return
        self._look_for_losses_at = now + LOSSES_INTERVAL_S
        self._spawn(self._list_losses())

    async def _list_losses(self) -> None:
        manifest = self.state.published
        event = await self._bucket.carry_out(ListAll())
        if isinstance(event, Listed) and manifest is not None:
            await self._compare(manifest, event.names)

    async def _compare(self, manifest: Manifest, names: tuple[Name, ...]) -> None:
        """Find what a manifest names, and a later listing lacks. A successor may have had no need of it."""
        if RULES.shows_successor(names, self.leader_epoch):
            return
        there = frozenset(names)
        parts: list[Part] = []
        for part in manifest.parts:
            if isinstance(part, PageRef) and part.name in there:
                try:
                    parts += await self._reader.page(part.key(self.keys), part)
                except (ObjectStoreError, FormatError) as error:
                    logger.info("%r: not looked for losses in %s: %s", self.partition, part.name, error)
            else:
                parts.append(part)
        published = self.state.published
        if self._is_over or published is None:
            return
        # A page that was taken apart meanwhile is missing rightly, and so is what retention took.
        missing = {part.name for part in manifest.parts} - {part.name for part in published.parts}
        parts = [part for part in parts if part.name not in missing]
        self._lost(above(losses_of(parts, there, self.keys), published.log_start))

    def _lost(self, losses: tuple[Loss, ...]) -> None:
        """Let readers, and people, know what is lost now."""
        assert self._remote is not None, "a manifest names it"
        former, self.losses = self.losses, losses
        self._remote.losses = losses
        log_start = self._remote.manifest.log_start
        readable = readable_from(losses, log_start)
        self._tier.lost_until = readable if readable > log_start else 0
        if [loss.key for loss in losses] == [loss.key for loss in former]:
            return
        for loss in losses[:MAX_LOGGED_LOSSES]:
            logger.error(
                "%r: records %d to %d are lost, %d objects from %s on are gone from the bucket: bring them back, or delete "
                "the records up to %d", self.partition, loss.start_offset, loss.end_offset - 1, loss.objects, loss.key,
                loss.end_offset,
            )  # fmt: skip
        if not losses:
            logger.warning("%r: nothing is missing in the bucket any more", self.partition)

    async def _reset(self, effect: ResetLocalLog) -> None:
        """Replace the local log, which an unclean election left behind the bucket, and only then go on."""
        backoff = Backoff(self._rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
        while True:
            try:
                tail = await self._reader.state_at(self.keys, effect.last, effect.epochs)
                if self._is_over:
                    return
                self._tier.raise_log_start(effect.log_start)
                self.partition.start_over(effect.start_offset, tail)
                break
            except (RemoteError, KafkaError) as error:
                self.problem = f"the local log is not replaced yet: {error}"
                logger.warning("%r: %s", self.partition, self.problem)
            await asyncio.sleep(backoff.next_s())
        self.problem = ""
        held_back, self._held_back = self._held_back or [], None
        for event in held_back:
            self.hear(event)
        self.hear(LogChanged())
        if self._tier.wanted_log_start:
            self._raise_log_start()


class SegmentUploader:
    """Sends the segments of all archivers of a broker: few at once, and at a bounded rate."""

    def __init__(
        self,
        store: ObjectStore,
        *,
        executor: Executor,
        clock: Clock,
        new_id: Callable[[], UUID],
        max_uploads: int,
        bytes_per_second: int,
    ) -> None:
        self._store = store
        self.executor = executor
        self._new_id = new_id
        self._turn = asyncio.Semaphore(max_uploads)
        self._pace = Pace(bytes_per_second, clock)
        # For metrics.
        self.uploads = 0
        self.uploaded_bytes = 0
        self.under_way = 0

    async def upload(self, partition: Partition, keys: PartitionKeys, effect: Upload) -> Entry:
        """Upload a sealed segment under a new name; return its entry.

        Raises RemoteUnavailable, KafkaError(KAFKA_STORAGE_ERROR) where the segment cannot be read.
        """
        async with self._turn:
            self.under_way += 1
            try:
                return await self._upload(partition, keys, effect)
            except ObjectStoreError as error:
                raise RemoteUnavailable(str(error)) from error
            except (OSError, CorruptBatch) as error:
                raise KafkaError(
                    ErrorCode.KAFKA_STORAGE_ERROR, f"{partition.log.directory}: {error}"
                ) from error
            finally:
                self.under_way -= 1

    async def _upload(self, partition: Partition, keys: PartitionKeys, effect: Upload) -> Entry:
        log, wanted = partition.log, effect.segment
        number = log.segment_of(wanted.base_offset)
        segment = log.segments[number]
        if segment is log.active or segment.base_offset != wanted.base_offset:
            raise KafkaError(
                ErrorCode.KAFKA_STORAGE_ERROR, f"{log.directory}: {wanted} is no sealed segment any more"
            )
        leader_epoch = partition.leader_epoch
        # Everything that is read of the log here is read at once: it may go on, or end, while this waits.
        file, log_bytes = segment.file, segment.size
        start_position = segment.position_of(effect.start_offset)
        base_timestamp, max_timestamp = segment.load_first_timestamp(), segment.max_timestamp
        indexes = segment.offset_index.to_bytes(), segment.time_index.to_bytes()
        epochs = history_of(entry for entry in log.epochs.entries if entry[1] < wanted.end_offset)
        segments, snapshots = log.segments[: number + 1], list(log.snapshots)
        # Every outcome is known: nothing above the last stable offset is uploaded.
        aborted = encode_aborted(log.aborted_transactions(wanted.base_offset, wanted.end_offset))
        info = SegmentInfo(
            keys.topic_id,
            keys.partition,
            leader_epoch,
            wanted.base_offset,
            wanted.end_offset,
            base_timestamp,
            max_timestamp,
        )

        def prepare() -> SegmentObject:
            producers = producers_at(log, segments, snapshots, wanted.end_offset)
            companions = Companions(*indexes, aborted, epochs, producers)
            return build(info, FileSource(file, log_bytes), companions)

        source = await asyncio.get_running_loop().run_in_executor(self.executor, prepare)
        name = SegmentName(wanted.base_offset, leader_epoch, self._new_id())
        await self._pace.take(source.size)
        await self._store.put(keys.key(name), source)
        self.uploads += 1
        self.uploaded_bytes += source.size
        return Entry(
            effect.start_offset,
            wanted.end_offset,
            name,
            source.size,
            log_bytes,
            start_position,
            base_timestamp,
            max_timestamp,
            has_aborted_transactions=bool(aborted),
        )


def producers_at(log: Log, segments: list[Segment], snapshots: list[int], offset: int) -> bytes:
    """Return the producer snapshot at `offset`, in the last of `segments`: the one on the disk, or made from an older one.

    Blocks. What was written before the oldest segment here is not known then, as after a recovery. Raises OSError,
    CorruptBatch.
    """
    producers = ProducerState()
    covered = segments[0].base_offset
    for snapshot in (
        snapshots[bisect_right(snapshots, offset) - 1 :: -1] if snapshots and snapshots[0] <= offset else ()
    ):
        if snapshot < covered:
            break
        try:
            data = log.disk.read_bytes(snapshot_path(log.directory, snapshot))
            entries = decode_snapshot(data)
        except (FileNotFoundError, CorruptSnapshot):
            continue
        if snapshot == offset:
            return data
        producers.load(entries, snapshot, log.now_ms)
        covered = snapshot
        break
    for segment in segments[max(bisect_right(segments, covered, key=lambda one: one.base_offset) - 1, 0) :]:
        for position, header in segment.headers():
            if covered <= header.base_offset < offset:
                note_batch(producers, segment, position, header)
    producers.settle()
    return encode_snapshot(producers)


class FileSource:
    """See `strandline_tiered.object_store.Source`: the file of a sealed segment."""

    __slots__ = ("_file", "size")

    def __init__(self, file: File, size: int) -> None:
        self._file = file
        self.size = size

    def read(self, start: int, length: int) -> bytes:
        """See `Source.read`."""
        return self._file.pread(length, start)


class Pace:
    """Lets bytes through at a rate, on average: an upload waits until those before it would have passed."""

    def __init__(self, bytes_per_second: int, clock: Clock) -> None:
        """`bytes_per_second` is 0 for no limit."""
        self._rate = bytes_per_second
        self._clock = clock
        self._free_at = 0.0

    async def take(self, byte_count: int) -> None:
        """Wait for one's turn."""
        if self._rate > 0:
            now = self._clock.monotonic()
            turn = max(now, self._free_at)
            self._free_at = turn + byte_count / self._rate
            if turn > now:
                await asyncio.sleep(turn - now)
