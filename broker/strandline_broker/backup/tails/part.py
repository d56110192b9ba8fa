"""Stores one broker's part of a tail: the new batches of its partitions, and the offsets of its groups.

Nothing is rolled. The batches are read from the logs into one `.batches` object, or into several if there are many. See
docs/design/backup.md#taking-a-tail.

A broker waits for the high watermark to reach each cut, and reads from the previous end or the log start, whichever is
higher. It verifies the batches, and uploads them through the gate and within the upload bandwidth. It reads the smallest
backlogs first, so that a large one makes only its own partition lag.

A tail has the groups whose offsets have changed since the stored point's cut, including deleted groups. A coordinator
that took no part in that point stores all of its groups. An unchanged snapshot is not stored again unless a point has
begun since, and the tail only names the object that has it.
"""

import asyncio
import contextlib
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from strandline_broker.backup.cuts.frozen import (
    MAX_BLOCKED_DELETION_S,
    FrozenPartitions,
    end_at,
    log_start_of,
)
from strandline_broker.backup.cuts.lags import BACKLOG
from strandline_broker.backup.cuts.messages import Request, TailPartStored
from strandline_broker.backup.cuts.pieces import (
    UPLOADS_AT_ONCE,
    LagError,
    PieceReader,
    obstacle_to_continuing,
)
from strandline_broker.seams.waiting import Pacer
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.uncovered import Uncovered
from strandline_tiered.stores.object_store import put_verified
from strandline_tiered.stores.workers import for_each
from strandline_tiered.tails.batches import MAX_BATCHES_BYTES, EarlierObject, Piece, encode_batches

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping, Sequence

    from strandline_broker.backup.tails.offsets import Snapshot, TailOffsets
    from strandline_broker.coordinator.slot import Slot
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.restore_point import PartitionId

STALLED_AFTER_S = 2.0
"""The partitions whose high watermarks are below their cuts lag if none of those moves for this long."""
MAX_REPLICATION_WAIT_S = 10.0
"""The limit of the whole wait for followers that lag but make progress."""
MIN_READING_LIMIT_S = 5.0
"""A broker reads a large backlog for the interval between tails, but at least for this long."""
NOT_REPLICATED = "its last records are not replicated"
_REPLICATION_POLL_S = 0.02
# Other tasks get a turn after about a millisecond of work, which is measured in units of one verified batch.
_WORK_PER_STEP = 500
_WORK_PER_PARTITION = 3
_WORK_PER_READ = 25
_BYTES_PER_WORK = 2048
_NEW_PARTITION = LogEnd()


class TailPartitions(FrozenPartitions):
    """The partitions of one broker in a tail. Those that cannot be read up to their cuts end up in `uncovered`."""

    def __init__(self, tiering: Tiering, clock: Clock, prepare: Request) -> None:
        super().__init__(tiering)
        self._clock = clock
        self._previous_ends = prepare.ends
        self._reading_limit_s = max(prepare.interval_ms / 1000, MIN_READING_LIMIT_S)
        self._read_bytes = 0
        self._pacer = Pacer(_WORK_PER_STEP)
        # For each frozen partition that delays a DeleteRecords request, when that was first noticed.
        self._deletions_since: dict[PartitionId, float] = {}

    async def wait_until_committed(self) -> None:
        """Wait until every high watermark has reached its cut, and leave the partitions uncovered in which it stalls."""
        began = moved_at = self._clock.monotonic()
        lags = self._lags(self._frozen)
        while lags:
            now = self._clock.monotonic()
            if now > moved_at + STALLED_AFTER_S or now > began + MAX_REPLICATION_WAIT_S:
                for key in lags:
                    self._leave_uncovered(key, NOT_REPLICATED)
                return
            await asyncio.sleep(_REPLICATION_POLL_S)
            former, lags = lags, self._lags(lags)
            if lags != former:
                moved_at = self._clock.monotonic()

    def _lags(self, keys: Mapping[PartitionId, object]) -> dict[PartitionId, int]:
        """Return by how many offsets the high watermark is below the cut, for those partitions where it is."""
        lags = {key: self._cuts[key].end_offset - self._frozen[key].partition.high_watermark for key in keys}
        return {key: lag for key, lag in lags.items() if lag > 0}

    async def read(self) -> AsyncGenerator[Piece]:
        """Yield the pieces of each partition, and unfreeze it. The smallest come first, so that only large ones can lag."""
        began = reordered_at = self._clock.monotonic()
        waiting = deque(await self._by_backlog())
        while waiting:
            key = waiting.popleft()
            try:
                end, reader = self._begin_reading(key)
                while not reader.is_done:
                    yield await self._read_piece(reader, began)
            except LagError as error:
                self._leave_uncovered(key, str(error))
            else:
                self.ends[key] = end
                self._unfreeze(key)
            await self._pacer.advance(_WORK_PER_PARTITION)
            if self._clock.monotonic() > reordered_at + STALLED_AFTER_S:
                # A tail that catches up can take long, and DeleteRecords requests wait for the end of the freeze.
                waiting = deque(sorted(waiting, key=self._has_waiting_deletion, reverse=True))
                reordered_at = self._clock.monotonic()

    async def _by_backlog(self) -> list[PartitionId]:
        """Return the partitions, ordered by an estimate of their new bytes."""
        sizes: dict[PartitionId, float] = {}
        for key, archiver in self._frozen.items():
            log = archiver.partition.log
            new_offsets = self._cuts[key].end_offset - self._previous_ends.get(key, _NEW_PARTITION).offset
            sizes[key] = new_offsets and new_offsets * log.size_bytes / max(
                log.end_offset - log.start_offset, 1
            )
            await self._pacer.advance()
        return sorted(sizes, key=sizes.__getitem__)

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

    def _begin_reading(self, key: PartitionId) -> tuple[LogEnd, PieceReader]:
        """Return a partition's end in this tail, and the reader of its new records. Raises LagError."""
        archiver, previous = self._frozen[key], self._previous_ends.get(key, _NEW_PARTITION)
        if not self._is_serving(key, archiver):
            raise LagError(Uncovered.LEADER_CHANGED)
        partition = archiver.partition
        end = end_at(partition, self._cuts[key], max(previous.log_start, log_start_of(archiver)))
        if obstacle := obstacle_to_continuing(partition, previous, end):
            raise LagError(obstacle)
        return end, PieceReader(key, partition, previous, end, partial(self._is_serving, key, archiver))

    async def _read_piece(self, reader: PieceReader, began: float) -> Piece:
        # If there is little to read, the delay has another cause, and a point would not help.
        if self._read_bytes > MAX_BATCHES_BYTES and self._clock.monotonic() > began + self._reading_limit_s:
            raise LagError(BACKLOG)
        piece = await reader.read()
        self._read_bytes += len(piece.data)
        await self._pacer.advance(_WORK_PER_READ + reader.batch_count + len(piece.data) // _BYTES_PER_WORK)
        return piece


class _Object(NamedTuple):
    number: int
    content: Sequence[bytes]


class TailPart:
    """See `participant.Part`."""

    def __init__(
        self, broker_id: int, tiering: Tiering, clock: Clock, prepare: Request, offsets: TailOffsets
    ) -> None:
        self._broker_id = broker_id
        self._tiering = tiering
        self._clock = clock
        self._name = prepare.name
        self._point = prepare.stored
        self._previous = prepare.previous
        self._offsets = offsets
        self.partitions = TailPartitions(tiering, clock, prepare)
        self._snapshots: dict[PartitionId, Snapshot] = {}
        # The size of each object, by its number.
        self._sizes: list[int] = []

    def capture_offsets(self, slots: Mapping[PartitionId, Slot[Any]]) -> None:
        """See `participant.Part`."""
        self._snapshots = self._offsets.capture(self._point, self._previous, slots)

    def blocks_deletion(self) -> bool:
        """See `participant.Part`."""
        return self.partitions.blocks_deletion()

    async def store(self) -> TailPartStored:
        """Store the `.batches` objects, and return the new ends."""
        await self.partitions.wait_until_committed()
        async with contextlib.aclosing(self._objects()) as objects:
            await for_each(objects, self._put, at_once=UPLOADS_AT_ONCE)
        return TailPartStored(self.partitions.uncovered, self.partitions.ends, tuple(self._sizes))

    async def _objects(self) -> AsyncGenerator[_Object]:
        pieces: list[Piece] = []
        size = 0
        async with contextlib.aclosing(self.partitions.read()) as reading:
            async for piece in reading:
                if pieces and size + len(piece.data) > MAX_BATCHES_BYTES:
                    yield self._encode(pieces, {}, {})
                    pieces, size = [], 0
                pieces.append(piece)
                size += len(piece.data)
        await self._offsets.encode(self._snapshots, self._name, self._clock.now_ms())
        same = {key: snapshot.stored_in for key, snapshot in self._snapshots.items() if snapshot.stored_in}
        new = {key: snapshot for key, snapshot in self._snapshots.items() if key not in same}
        self._offsets.note_object(new.values(), EarlierObject(self._name, len(self._sizes)))
        yield self._encode(pieces, new, same)

    def _encode(
        self,
        pieces: Sequence[Piece],
        snapshots: Mapping[PartitionId, Snapshot],
        same: Mapping[PartitionId, EarlierObject],
    ) -> _Object:
        encoded = {key: snapshot.parts for key, snapshot in snapshots.items()}
        changed = {
            key: snapshot.group_ids for key, snapshot in snapshots.items() if snapshot.group_ids is not None
        }
        content = encode_batches(self._name, pieces, encoded, changed, same)
        self._sizes.append(sum(map(len, content)))
        return _Object(len(self._sizes) - 1, content)

    async def _put(self, stored: _Object) -> None:
        await self._tiering.uploader.pace.take(self._sizes[stored.number])
        key = self._name.batches_key(self._tiering.cluster_id, self._broker_id, stored.number)
        await put_verified(self._tiering.store, key, stored.content)
