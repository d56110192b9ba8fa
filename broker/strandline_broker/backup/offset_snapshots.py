"""Writes snapshots of committed group offsets to the bucket, so that consumers can resume after a restore.

The internal topic `__consumer_offsets` is not uploaded like other topics. Instead, the leader of each of its partitions
periodically stores the current offsets as one object, a *snapshot*. The start offsets of share groups are saved in the
same way, from the partitions of `__share_group_state`. A *slot* is a partition of one of these topics that this broker
leads, together with the coordinator that holds its state in memory.

`OffsetSnapshots` decides when to write:

- A slot gets a snapshot when its offsets have changed and the configured interval has elapsed.
- The first snapshot of a leader epoch is always written unless the partition is empty. The previous leader may have
  accepted commits after its last snapshot, or that snapshot may have been lost. After an election it is written within
  `TAKEOVER_S`, so that frequent elections do not keep restarting the interval.
- A failed write is retried later under a higher sequence number.
- Older snapshots are *collected*, which means deleted, periodically, unless they have commits that the log has lost.

`Capture` produces the bytes. It fixes the offsets of one instant, and then encodes them in steps of `STEP_S` while
commits continue. A commit never waits for it, and at most pays for a copy of its group. Only one snapshot is in progress
at a time, so memory is limited to twice the largest partition of `__consumer_offsets`.

A leader keeps the last snapshot of an earlier epoch if its `endOffset` is after the end of that epoch in the log. This
check misses a loss if the elected replica has as many divergent records of its own.
"""

import asyncio
import heapq
import itertools
import logging
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, cast
from uuid import UUID

from strandline_broker.coordinator.slot import Phase, Slot
from strandline_broker.group.requests import ZERO_UUID
from strandline_broker.log.state.epochs import LeaderEpochs
from strandline_broker.problems import Kind, Lasting, PartitionId, Problems, Tier
from strandline_broker.share import exhausted
from strandline_broker.tiering.gate import UNDISPUTED, Ownership
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.partitions.internal_topics import SHARE_GROUP_STATE
from strandline_tiered.formats.flush_digest import offsets_digest
from strandline_tiered.formats.keys import OffsetsName, PartitionKeys
from strandline_tiered.formats.offsets_snapshot import CommittedOffset, OffsetsEncoder, encode_topic
from strandline_tiered.formats.share_ranges import encode_ranges, exhausted_ranges
from strandline_tiered.protocol.newest_objects import collect_offsets, problem_of
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError, put_verified

if TYPE_CHECKING:
    import random
    from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping

    from strandline_broker.group.offsets import Cut
    from strandline_broker.group.records import OffsetValue
    from strandline_broker.group.shard import GroupShard
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock
    from strandline_broker.share.coordinator.operations import Stored
    from strandline_broker.share.coordinator.shard import ShareShard
    from strandline_broker.share.state import SharePartitionKey

logger = logging.getLogger(__name__)

type OffsetsSlot = "Slot[GroupShard] | Slot[ShareShard]"
# A group, a topic, and the offset of each partition, which is None if it is invalid.
type _TopicOffsets = "tuple[str, str, Mapping[int, CommittedOffset | None]]"

STEP_S = 0.002
"""How long the encoding works before it lets other tasks run."""
COLLECT_EVERY = 10
"""A leader collects older snapshots after its first snapshot, and then once in this many."""
TAKEOVER_S = 5.0
"""A new leader spreads the first snapshots of its partitions over this time."""
FIRST_RETRY_S = 1.0
LONGEST_RETRY_S = 60.0
_PROBLEM_KEY = "offsets snapshot"
_SORT_RUN_LENGTH = 4096
"""The number of group ids that are sorted in one step."""
_PAUSE_EVERY = 256
"""The conversion of share partitions offers a pause at least once in this many."""
# The format cannot store a larger partition number. See `_as_committed`.
_MAX_PARTITION = (1 << 31) - 1
_NOT_WRITTEN = -1
"""The value of `written_changes` while this leader has no usable snapshot of the slot in the bucket."""


@dataclass(slots=True)
class _Progress:
    """The snapshots of one slot. The times are monotonic seconds."""

    due_at: float
    """The earliest time of the next snapshot."""
    next_interval_s: float
    """The wait after the next snapshot. It is shorter once, so that a broker's partitions are not all due together."""
    backoff: Backoff
    written_changes: int = _NOT_WRITTEN
    """The coordinator's `offset_changes`, a counter of its changes, at the last stored snapshot, or `_NOT_WRITTEN`."""
    digest: int = 0
    """The flush digest of that snapshot."""
    key: str = ""
    """The key of that snapshot, or an empty string if there is no usable one."""
    damage: str = ""
    """Why that snapshot is unusable, until another one replaces it."""
    is_failing: bool = False
    """Whether the last write has failed."""
    stale_since: float | None = None
    """When a poll first saw changes that no snapshot has, or None if there are none."""
    written_count: int = 0
    is_collection_due: bool = True
    """Whether the older snapshots are deleted after the next write."""
    has_logged_invalid_offsets: bool = False
    has_logged_loss: bool = False
    """This flag and the previous one limit their warnings to one for each slot."""

    def note_stored(self, key: str, changes: int, digest: int) -> None:
        self.key = key
        self.written_changes = changes
        self.digest = digest
        self.damage = ""
        self.stale_since = None
        self.is_failing = False
        self.backoff.reset()
        self.written_count += 1
        if self.written_count % COLLECT_EVERY == 0:
            self.is_collection_due = True

    def note_damage(self, problem: str) -> None:
        """Forget the stored snapshot, and make its replacement due at once."""
        self.damage = problem
        self.key = ""
        self.written_changes = _NOT_WRITTEN
        self.due_at = 0.0


class OffsetSnapshots:
    """Writes one broker's snapshots. Call `poll` about once a second. The counters are for metrics."""

    def __init__(
        self,
        store: ObjectStore,
        cluster_id: UUID,
        *,
        incarnation: str,
        slots: Callable[[], Iterable[OffsetsSlot]],
        interval_s: float,
        clock: Clock,
        rng: random.Random,
        problems: Problems | None = None,
        ownership: Ownership = UNDISPUTED,
    ) -> None:
        """`slots` returns the active slots. Snapshots are written only in epochs assigned to this `incarnation`."""
        self._problems = problems if problems is not None else Problems(clock.now_ms)
        self._ownership = ownership
        self._store = store
        self._cluster_id = cluster_id
        self._incarnation = incarnation
        self._slots = slots
        self._interval_s = interval_s
        self._clock = clock
        self._rng = rng
        self._progress: dict[OffsetsSlot, _Progress] = {}
        # Shared by all partitions and epochs, so that this incarnation never reuses a name.
        self._sequence = itertools.count(1)
        self._write_lock = asyncio.Lock()
        self.written = 0
        self.written_bytes = 0
        self.failures = 0
        """Number of failed writes and collections. Both are retried."""

    @property
    def stale_s(self) -> float:
        """The longest time, in seconds, that any partition's committed offsets have been waiting for a snapshot."""
        since = [
            progress.stale_since for progress in self._progress.values() if progress.stale_since is not None
        ]
        return self._clock.monotonic() - min(since) if since else 0.0

    @property
    def has_unsaved_changes(self) -> bool:
        """Whether any offsets have changed since this broker stored a snapshot of them."""
        for slot, progress in self._progress.items():
            if progress.written_changes != _NOT_WRITTEN and _has_changed(slot, progress):
                return True
        return False

    def stored_keys(self) -> list[str]:
        """Return the key of the last snapshot that this broker has stored for each of its slots."""
        return [progress.key for progress in self._progress.values() if progress.key]

    def slot_of(self, partition: Partition) -> OffsetsSlot | None:
        """Return a partition's slot, or None until this broker may write its snapshots."""
        for slot in self._progress:
            if slot.partition is partition and self._may_write(slot):
                return slot
        return None

    def saved_digest(self, slot: OffsetsSlot, changes: int) -> int | None:
        """Return the digest of the stored snapshot, or None until it includes the slot's first `changes` changes."""
        progress = self._progress[slot]
        is_saved = progress.written_changes >= changes or not _has_changed(slot, progress)
        return progress.digest if is_saved else None

    def expedite(self, slot: OffsetsSlot) -> None:
        """Write the slot's next snapshot without waiting for the interval or for a long backoff."""
        progress = self._progress[slot]
        delay_s = FIRST_RETRY_S if progress.is_failing else 0.0
        progress.due_at = min(progress.due_at, self._clock.monotonic() + delay_s)

    def is_failing(self, slot: OffsetsSlot) -> bool:
        """Whether the last attempt to write the slot's snapshot failed."""
        return self._progress[slot].is_failing

    async def poll(self) -> None:
        """Write the due snapshots one at a time. A failed one is deferred and does not block the others."""
        self._track_slots()
        for slot, progress in list(self._progress.items()):
            if progress.stale_since is None or self._clock.monotonic() < progress.due_at:
                continue
            try:
                await self._write(slot, progress)
            except ObjectStoreError as error:
                delay_s = self._schedule_retry(progress)
                cause = f"the snapshot of group offsets cannot be written: {error}"
                self._problems.failing(
                    Kind.UPLOADS_FAILING, cause, _id_of(slot), after=Lasting(attempts=4), key=_PROBLEM_KEY
                )
                logger.warning(
                    "%r: cannot write the offsets snapshot, retrying in %.0f s: %s",
                    slot.partition,
                    delay_s,
                    error,
                )
            except Exception:
                self._schedule_retry(progress)
                logger.exception("%r: cannot write the offsets snapshot", slot.partition)

    def _schedule_retry(self, progress: _Progress) -> float:
        """Count a failed write, schedule its retry, and return the delay."""
        self.failures += 1
        progress.is_failing = True
        delay_s = progress.backoff.next_s()
        progress.due_at = self._clock.monotonic() + delay_s
        return delay_s

    async def verify(self) -> None:
        """Have the snapshots written again that are missing or damaged. Raises ObjectStoreError."""
        for slot, progress in list(self._progress.items()):
            key = progress.key
            if not key:
                continue
            problem = await problem_of(self._store, key)
            # A snapshot that was replaced during the read may have been deleted legitimately.
            if problem and key == progress.key and self._may_write(slot):
                logger.error("%r: %s; writing it again", slot.partition, problem)
                progress.note_damage(problem)

    async def write_all(self) -> None:
        """Write all changed snapshots before shutdown, even if they are not due. Raises ObjectStoreError."""
        self._track_slots()
        for slot, progress in list(self._progress.items()):
            if progress.stale_since is not None:
                await self._write(slot, progress)

    def _track_slots(self) -> None:
        """Make `_progress` match the slots that this broker may write, and note since when each has had unsaved changes."""
        now = self._clock.monotonic()
        former, self._progress = self._progress, {}
        for slot in self._slots():
            if not self._may_write(slot):
                continue
            progress = former.get(slot)
            if progress is None:
                progress = self._schedule_first(slot, now)
            self._progress[slot] = progress
            if not _has_changed(slot, progress):
                progress.stale_since = None
            elif progress.stale_since is None:
                progress.stale_since = now

    def _schedule_first(self, slot: OffsetsSlot, now: float) -> _Progress:
        """Return the schedule of a new slot.

        A random fraction spreads a broker's slots over the interval. A slot that has inherited records from an earlier
        leader needs its first snapshot soon, so the fraction then also shortens the wait for its second snapshot.
        """
        fraction, leadership = self._rng.uniform(0.1, 1.0), slot.partition.leadership
        backoff = Backoff(self._rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
        has_earlier_records = leadership is not None and leadership.epoch_start > 0
        if has_earlier_records and self._interval_s > TAKEOVER_S:
            return _Progress(now + fraction * TAKEOVER_S, fraction * self._interval_s, backoff)
        return _Progress(now + fraction * self._interval_s, self._interval_s, backoff)

    def _may_write(self, slot: OffsetsSlot) -> bool:
        """Return whether this broker may write the slot's snapshots now.

        The coordinator must have loaded its complete state. The leader epoch must have been assigned to this run of the
        broker, because a restarted broker does not know which names it has already used in an epoch. The partition must
        not be `recovering`, because its leader must then read the newest snapshot before it replaces that snapshot.
        """
        leadership = slot.partition.leadership
        return (
            slot.phase is Phase.ACTIVE
            and slot.leading
            and not slot.broken
            and leadership is not None
            and leadership.state.leader_incarnation == self._incarnation
            and not leadership.state.recovering
        )

    async def _write(self, slot: OffsetsSlot, progress: _Progress) -> None:
        async with self._write_lock:
            if not self._may_write(slot):
                return
            partition = slot.partition
            keys = PartitionKeys(
                self._cluster_id, partition.topic, UUID(bytes=partition.topic_id), partition.index
            )
            name = OffsetsName(slot.epoch, next(self._sequence))
            changes = slot.machine.offset_changes
            encoded = await self._encode(slot, progress, name)
            if not self._may_write(slot):
                return  # the epoch has ended during the encoding
            await put_verified(self._store, keys.key(name), encoded.parts)
            if progress.damage:
                self._problems.record_repair(_id_of(slot), Tier.BUCKET, f"replaced because {progress.damage}")
            self._problems.clear(Kind.UPLOADS_FAILING, _id_of(slot), key=_PROBLEM_KEY)
            self.written += 1
            self.written_bytes += sum(map(len, encoded.parts))
            progress.note_stored(keys.key(name), changes, encoded.digest)
            progress.due_at = self._clock.monotonic() + progress.next_interval_s
            progress.next_interval_s = self._interval_s
            if progress.is_collection_due:
                await self._delete_older_snapshots(slot, progress, keys, name)

    async def _delete_older_snapshots(
        self, slot: OffsetsSlot, progress: _Progress, keys: PartitionKeys, name: OffsetsName
    ) -> None:
        """Delete the snapshots before `name`, except those with commits that an election has lost."""
        if not slot.leading:
            return
        # The epochs are copied, because the log may be truncated while the requests are in flight.
        log = slot.partition.log
        epochs, log_end = LeaderEpochs(log.epochs.entries), log.end_offset

        def epoch_end(epoch: int) -> int:
            _, end_offset = epochs.end_offset(epoch, log_end)
            return end_offset

        # Group offsets that an election has lost are not loaded automatically, so their snapshot is kept for the
        # administrator, and `epoch_end` serves to recognize it. Share state is loaded from its snapshot after a loss, so
        # none of its older snapshots needs to be kept.
        is_share_state = slot.partition.topic == SHARE_GROUP_STATE
        outranked = partial(self._ownership.note_outranked, keys.topic_id, keys.partition, name.leader_epoch)
        try:
            kept = await collect_offsets(
                self._store, keys, name, None if is_share_state else epoch_end, outranked
            )
        except ObjectStoreError as error:
            self.failures += 1
            logger.info("%r: cannot delete older offsets snapshots: %s", slot.partition, error)
            return
        progress.is_collection_due = False
        if kept and not progress.has_logged_loss:
            progress.has_logged_loss = True
            logger.warning(
                "%r: an election lost committed offsets. Their snapshot stays in the bucket: %s. "
                "Reset the affected groups from it, and then delete it",
                slot.partition,
                ", ".join(map(keys.key, kept)),
            )

    async def _encode(self, slot: OffsetsSlot, progress: _Progress, name: OffsetsName) -> Encoded:
        encoded = await Capture(slot, "snapshot").encode(name, self._clock.now_ms())
        if encoded.invalid_count and not progress.has_logged_invalid_offsets:
            progress.has_logged_invalid_offsets = True
            logger.warning(
                "%r: %d committed offsets are invalid and were not saved",
                slot.partition,
                encoded.invalid_count,
            )
        return encoded


class Encoded(NamedTuple):
    """The pieces of a snapshot, its flush digest, and the number of invalid offsets that it omits."""

    parts: tuple[bytes, ...]
    digest: int
    invalid_count: int


class Capture:
    """A slot's offsets and their log position at one instant, which can be encoded while commits continue.

    `reader` names the purpose of the capture. A slot supports one capture for each reader at a time, so the next capture
    with the same `reader` invalidates this one. `group_ids` limits the capture to these groups.
    """

    def __init__(self, slot: OffsetsSlot, reader: str, group_ids: Collection[str] | None = None) -> None:
        self._partition = slot.partition.index
        self._end_offset = slot.settled_through
        # The offsets are converted lazily. The topics of each group are in ascending order.
        if slot.partition.topic == SHARE_GROUP_STATE:
            self._offsets = _start_offsets(cast("ShareShard", slot.machine).copy_committed(), group_ids)
        else:
            self._offsets = _committed_offsets(
                cast("GroupShard", slot.machine).cut_offsets(reader, group_ids)
            )

    async def encode(self, name: OffsetsName, now_ms: int) -> Encoded:
        """Encode the snapshot in steps. Call this once."""
        step_timer = _StepTimer()
        groups: dict[str, list[bytes]] = {}
        invalid_count = digest = 0
        for group, topic, offsets in self._offsets:
            stored = {partition: offset for partition, offset in offsets.items() if offset is not None}
            invalid_count += len(offsets) - len(stored)
            if stored:
                encoded = encode_topic(topic, stored)
                groups.setdefault(group, []).append(encoded)
                digest += offsets_digest(group, encoded)
            await step_timer.yield_if_expired()
        encoder = OffsetsEncoder(self._partition, name, self._end_offset, written_at_ms=now_ms)
        async for group in _in_order(groups, step_timer):
            encoder.add_group(group, groups.pop(group))
        return Encoded(encoder.finish(), digest, invalid_count)


def _id_of(slot: OffsetsSlot) -> PartitionId:
    return UUID(bytes=slot.partition.topic_id), slot.partition.index


def _has_changed(slot: OffsetsSlot, progress: _Progress) -> bool:
    """Return whether a slot needs a snapshot. Without a stored one, every partition that has ever had a record does."""
    if progress.written_changes == _NOT_WRITTEN:
        return slot.partition.log.end_offset > 0
    return slot.machine.offset_changes != progress.written_changes


def _committed_offsets(cut: Cut) -> Iterator[_TopicOffsets]:
    while True:
        captured = cut.take()
        if captured is None:
            return
        group, topics = captured
        for topic in sorted(topics):
            offsets = {index: _as_committed(index, value) for index, (_, value) in topics[topic].items()}
            yield group, topic, offsets


def _start_offsets(
    states: Mapping[SharePartitionKey, Stored], group_ids: Collection[str] | None
) -> Iterator[_TopicOffsets]:
    """Yield the start offsets by topic id, because a deleted topic and its successor may have the same name."""
    groups: dict[str, dict[UUID, dict[int, CommittedOffset]]] = {}
    for number, (key, stored) in enumerate(states.items()):
        group, topic_id, index = key
        state = stored.state
        if state.start_offset >= 0 and (group_ids is None or group in group_ids):
            dropped = exhausted_ranges(exhausted.decode(state.exhausted))
            ranges = encode_ranges([*dropped, *state.batches], state.epochs)
            offset = CommittedOffset(state.start_offset, state.record_epoch, ranges, -1, topic_id=topic_id)
            groups.setdefault(group, {}).setdefault(topic_id, {})[index] = offset
        if state.batches or state.exhausted or number % _PAUSE_EVERY == 0:
            yield group, "", {}  # an entry without offsets only lets the caller yield to the event loop
    for group, topics in groups.items():
        for topic_id in sorted(topics):
            yield group, str(topic_id), topics[topic_id]


def _as_committed(partition: int, value: OffsetValue) -> CommittedOffset | None:
    """Convert an offset for a snapshot.

    Return None for a negative offset or invalid partition, which clients can commit.
    """
    if value.offset < 0 or not 0 <= partition <= _MAX_PARTITION:
        return None
    return CommittedOffset(
        value.offset,
        max(value.leader_epoch, -1),
        value.metadata,
        max(value.commit_timestamp_ms, -1),
        max(value.expire_timestamp_ms, -1),
        None if value.topic_id == ZERO_UUID else value.topic_id,
    )


async def _in_order(ids: Iterable[str], step_timer: _StepTimer) -> AsyncIterator[str]:
    """Yield `ids` in order without blocking the loop on one long sort. The caller may remove the yielded ids."""
    unsorted = list(ids)
    runs = []
    for first in range(0, len(unsorted), _SORT_RUN_LENGTH):
        runs.append(sorted(unsorted[first : first + _SORT_RUN_LENGTH]))
        await step_timer.yield_if_expired()
    for group in heapq.merge(*runs):
        yield group
        await step_timer.yield_if_expired()


class _StepTimer:
    """Yields to the event loop whenever a step's time is used up."""

    __slots__ = ("_end", "_loop")

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._end = self._loop.time() + STEP_S

    async def yield_if_expired(self) -> None:
        if self._loop.time() >= self._end:
            await asyncio.sleep(0)
            self._end = self._loop.time() + STEP_S
