"""Stores one broker's part of a tail: the new batches of its partitions, and the offsets of its groups.

Nothing is rolled. The batches are read from the logs into one `.batches` object, or into several if there are many. See
docs/design/tails.md#taking-a-tail.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline_broker.seams.waiting import Pacer
from strandline_broker.tiering.offset_snapshots import Capture
from strandline_broker.tiering.points.cuts import MAX_BLOCKED_DELETION_S
from strandline_broker.tiering.points.frozen import LEADER_CHANGED, FrozenPartitions, end_at, log_start_of
from strandline_broker.tiering.points.messages import AttemptError, ChainTooLargeError, Request, Response
from strandline_broker.tiering.tails.pieces import PieceReader, check_continuation
from strandline_tiered.formats.keys import OffsetsName
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.stores.object_store import put_verified
from strandline_tiered.tails.batches import MAX_BATCHES_BYTES, Piece, encode_batches

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from strandline_broker.coordinator.slot import Slot
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.log_ends import LogEnds
    from strandline_tiered.formats.restore_point import PartitionId

STALLED_AFTER_S = 2.0
"""The attempt fails if the high watermarks below their cuts do not move for this long."""
MAX_REPLICATION_WAIT_S = 10.0
"""The limit of the whole wait for followers that lag but make progress."""
_REPLICATION_POLL_S = 0.02
# Other tasks get a turn after about a millisecond of work, which is measured in units of one verified batch.
_WORK_PER_STEP = 500
_WORK_PER_PARTITION = 3
_WORK_PER_READ = 25
_BYTES_PER_WORK = 2048
_NEW_PARTITION = LogEnd()


class _Snapshot(NamedTuple):
    slot: Slot[Any]
    leader_epoch: int
    changes: int
    """The coordinator's `offset_changes` at the capture."""
    parts: Sequence[bytes]


class SnapshotCache:
    """The encoded offsets of the last tail, so that the next one encodes only the partitions that have changed."""

    def __init__(self) -> None:
        self._snapshots: dict[PartitionId, _Snapshot] = {}
        self._used_bytes = 0

    def keep_unchanged(self, slots: Mapping[PartitionId, Slot[Any]]) -> dict[PartitionId, Sequence[bytes]]:
        """Forget the snapshots that are outdated or belong to other slots, and return the rest."""
        self._snapshots = {
            key: snapshot
            for key, snapshot in self._snapshots.items()
            if slots.get(key) is snapshot.slot
            and snapshot.slot.epoch == snapshot.leader_epoch
            and snapshot.slot.machine.offset_changes == snapshot.changes
        }
        return {key: snapshot.parts for key, snapshot in self._snapshots.items()}

    def add(self, key: PartitionId, snapshot: _Snapshot) -> None:
        """Keep a snapshot until its offsets change."""
        self._snapshots[key] = snapshot

    def note_use(self, parts: Sequence[bytes]) -> None:
        """Count a snapshot that a tail will store, whether it is new or unchanged."""
        self._used_bytes += sum(map(len, parts))

    def take_used_bytes(self) -> int:
        """Return the size of the snapshots that were used since the last call."""
        used_bytes, self._used_bytes = self._used_bytes, 0
        return used_bytes


class TailPartitions(FrozenPartitions):
    """The partitions of one broker in a tail. The attempt fails unless all of them can be read up to their cuts."""

    def __init__(self, tiering: Tiering, clock: Clock, previous_ends: LogEnds) -> None:
        super().__init__(tiering)
        self._clock = clock
        self._previous_ends = previous_ends
        self._pacer = Pacer(_WORK_PER_STEP)
        # For each frozen partition that delays a DeleteRecords request, when that was first noticed.
        self._deletions_since: dict[PartitionId, float] = {}

    async def wait_until_committed(self) -> None:
        """Wait until every high watermark has reached its cut. Raises AttemptError."""
        began = moved_at = self._clock.monotonic()
        lags = self._lags(self._frozen)
        while lags:
            now = self._clock.monotonic()
            if now > moved_at + STALLED_AFTER_S or now > began + MAX_REPLICATION_WAIT_S:
                partition = self._frozen[next(iter(lags))].partition
                raise AttemptError(
                    f"the last records of {partition.topic}-{partition.index} are not replicated"
                )
            await asyncio.sleep(_REPLICATION_POLL_S)
            former, lags = lags, self._lags(lags)
            if lags != former:
                moved_at = self._clock.monotonic()

    def _lags(self, keys: Mapping[PartitionId, object]) -> dict[PartitionId, int]:
        """Return by how many offsets the high watermark is below the cut, for those partitions where it is."""
        lags = {key: self._cuts[key].end_offset - self._frozen[key].partition.high_watermark for key in keys}
        return {key: lag for key, lag in lags.items() if lag > 0}

    async def read(self, add: Callable[[Piece], Awaitable[None]]) -> None:
        """Pass the pieces of each partition to `add`, and unfreeze the partition. Raises AttemptError."""
        waiting = deque(self._frozen)
        reordered_at = self._clock.monotonic()
        while waiting:
            key = waiting.popleft()
            await self._read_partition(key, self._frozen[key], add)
            self._unfreeze(key)
            if self._clock.monotonic() > reordered_at + STALLED_AFTER_S:
                # A tail that catches up can take long, and DeleteRecords requests wait for the end of the freeze.
                waiting = deque(sorted(waiting, key=self._has_waiting_deletion, reverse=True))
                reordered_at = self._clock.monotonic()

    def blocks_deletion(self) -> bool:
        """Note the waiting DeleteRecords requests, and return whether one has waited for `MAX_BLOCKED_DELETION_S`."""
        now = self._clock.monotonic()
        self._deletions_since = {
            key: self._deletions_since.get(key, now)
            for key in filter(self._has_waiting_deletion, self._frozen)
        }
        return any(now > since + MAX_BLOCKED_DELETION_S for since in self._deletions_since.values())

    def _has_waiting_deletion(self, key: PartitionId) -> bool:
        return self._frozen[key].partition.has_waiting_deletion()

    async def _read_partition(
        self, key: PartitionId, archiver: Archiver, add: Callable[[Piece], Awaitable[None]]
    ) -> None:
        await self._pacer.advance(_WORK_PER_PARTITION)
        self._check_serving(key, archiver)
        partition, cut = archiver.partition, self._cuts[key]
        previous = self._previous_ends.get(key, _NEW_PARTITION)
        end = end_at(partition, cut.end_offset, max(previous.log_start, log_start_of(archiver)))
        check_continuation(partition, previous, end)
        reader = PieceReader(key, partition, previous, end)
        while not reader.is_done:
            piece = await reader.read()
            self._check_serving(key, archiver)  # A follower may have truncated the log.
            await add(piece)
            await self._pacer.advance(
                _WORK_PER_READ + reader.batch_count + len(piece.data) // _BYTES_PER_WORK
            )
        self.ends[key] = (
            end._replace(open_transactions=cut.open_transactions) if cut.open_transactions else end
        )

    def _check_serving(self, key: PartitionId, archiver: Archiver) -> None:
        if not self._is_serving(key, archiver):
            raise AttemptError(f"{archiver.partition.topic}-{archiver.partition.index}: {LEADER_CHANGED}")


class TailPart:
    """See `participant.Part`."""

    def __init__(
        self, broker_id: int, tiering: Tiering, clock: Clock, prepare: Request, cache: SnapshotCache
    ) -> None:
        self._broker_id = broker_id
        self._tiering = tiering
        self._clock = clock
        self._name = prepare.name
        self._max_bytes = prepare.max_bytes
        self._cache = cache
        self.partitions = TailPartitions(tiering, clock, prepare.ends)
        # The encoded snapshots, and the captures that remain to be encoded, each with its entry for the cache.
        self._snapshots: dict[PartitionId, Sequence[bytes]] = {}
        self._captures: dict[PartitionId, tuple[Capture, _Snapshot]] = {}
        # The pieces of the next object, and their size.
        self._pieces: list[Piece] = []
        self._pieces_bytes = 0
        self._stored_sizes: list[int] = []

    def capture_offsets(self, slots: Mapping[PartitionId, Slot[Any]]) -> None:
        """See `participant.Part`."""
        self._snapshots = self._cache.keep_unchanged(slots)
        for key, slot in slots.items():
            if key not in self._snapshots:
                # A point may still be encoding its own capture, which a second one of the same reader would invalidate.
                capture = Capture(slot, "tail")
                self._captures[key] = capture, _Snapshot(slot, slot.epoch, slot.machine.offset_changes, ())

    def blocks_deletion(self) -> bool:
        """See `participant.Part`."""
        return self.partitions.blocks_deletion()

    async def store(self) -> Response:
        """Store the `.batches` objects, and return the new ends."""
        await self.partitions.wait_until_committed()
        await self.partitions.read(self._add)
        await self._encode_offsets()
        await self._store_object(self._snapshots)
        return Response(
            self.partitions.uncovered, ends=self.partitions.ends, object_sizes=tuple(self._stored_sizes)
        )

    async def _add(self, piece: Piece) -> None:
        if self._pieces and self._pieces_bytes + len(piece.data) > MAX_BATCHES_BYTES:
            await self._store_object({})
        self._pieces.append(piece)
        self._pieces_bytes += len(piece.data)

    async def _encode_offsets(self) -> None:
        for parts in self._snapshots.values():
            self._cache.note_use(parts)
        for key, (capture, snapshot) in self._captures.items():
            name = OffsetsName(snapshot.leader_epoch, self._name.sequence)
            encoded = await capture.encode(name, self._clock.now_ms())
            self._snapshots[key] = encoded.parts
            self._cache.add(key, snapshot._replace(parts=encoded.parts))
            self._cache.note_use(encoded.parts)
            await asyncio.sleep(0)  # Each capture has its own time limit, and there can be many.

    async def _store_object(self, snapshots: Mapping[PartitionId, Sequence[bytes]]) -> None:
        content = encode_batches(self._name, self._pieces, snapshots)
        self._pieces, self._pieces_bytes = [], 0
        size = sum(map(len, content))
        if sum(self._stored_sizes) + size > self._max_bytes:
            raise ChainTooLargeError("the tail would exceed the chain's limit")
        await self._tiering.uploader.pace.take(size)
        key = self._name.batches_key(self._tiering.cluster_id, self._broker_id, len(self._stored_sizes))
        await put_verified(self._tiering.store, key, content)
        self._stored_sizes.append(size)
