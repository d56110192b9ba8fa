"""Waits until the bucket has the records of a restore point, for the partitions that this broker leads.

`cuts.frozen` explains how a partition is frozen and cut. The partition is *covered* once a stored manifest, the list of its
objects in the bucket, reaches the cut (docs/design/backup.md#restore-points):

    frozen --Cut--> cut --a stored manifest reaches the cut--> covered
       |             |
       +-------------+--leadership lost, or the upload takes too long--> uncovered

A partition is unfrozen as soon as it is covered or uncovered. This module rolls the active segment, and leaves the upload
to the partition's `Archiver`. A roll costs several syncs, so the logs take turns instead of competing with producers all
at once. While tails are on, `log_pieces` covers a partition whose upload is blocked.

The order of the rolls is fixed, so each log keeps its period. A late roll can include a transaction that began after the
cut, so a log counts as blocked only from its own turn. A flush and a log with a waiting DeleteRecords are never paced.
"""

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.backup.cuts.frozen import (
    MAX_BLOCKED_DELETION_S,
    FrozenPartitions,
    end_at,
    log_start_of,
)
from strandline_broker.backup.cuts.pieces import UPLOADS_AT_ONCE, LagError, PieceReader, has_replaced
from strandline_broker.backup.flush_progress import archiver_problem, commit_problem
from strandline_broker.backup.points.log_pieces import PiecesPlan, plan_pieces, store_from_log
from strandline_broker.tiering.pacing import gap_within
from strandline_protocol.errors import KafkaError
from strandline_tiered.formats.point_cut import Cut
from strandline_tiered.formats.point_pieces import PiecesRef, by_partition
from strandline_tiered.formats.restore_point import PartitionId
from strandline_tiered.formats.uncovered import Uncovered
from strandline_tiered.stores.workers import run_workers

if TYPE_CHECKING:
    from collections.abc import Iterator

    from strandline_broker.backup.cuts.messages import Request
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.log_ends import LogEnd

BLOCKED_SHARE = 0.25
"""A partition whose upload is blocked is left uncovered after this share of the interval between points."""
MAX_BLOCKED_S = 900.0
"""The upper limit of that wait, for long intervals."""
PIECES_AFTER_S = 10.0
"""A point that may have pieces waits at most this long for a blocked upload. Most transactions end sooner.

A partition that pieces cannot cover then lags, because other partitions may be waiting for the point.
"""
MIN_UPLOAD_LIMIT_S = 300.0
"""Uploads that make progress get the whole interval, and at least this long."""
ROLLING_PERIOD_S = 30.0
"""The time over which a point's rolls are spread. The point is stored that much later, so a restore can lose more."""
ROLLS_PER_S = 10
"""The period is longer if it would need more rolls than this. A roll and its upload take 20 to 40 ms of CPU."""
ROLLING_SHARE = 0.25
"""The period never exceeds this share of the interval."""
POLL_INTERVAL_S = 0.2
_GOLDEN_RATIO = 1.618033988749895
_YIELD_AFTER_S = 0.002
"""How long a pass over the partitions may run before it lets other tasks use the event loop."""


class PointPartitions(FrozenPartitions):
    """The partitions of one broker in one attempt. Each ends up in `covered`, or in `uncovered` with a reason."""

    def __init__(self, tiering: Tiering, clock: Clock, prepare: Request) -> None:
        super().__init__(tiering)
        self._prepare = prepare
        self._previous_pieces = by_partition(prepare.pieces)
        # The frozen partitions that pieces will cover.
        self._plans: dict[PartitionId, PiecesPlan] = {}
        self._clock = clock
        # For each frozen partition whose blocked upload delays a DeleteRecords request, the time to report that.
        self._deletion_deadlines: dict[PartitionId, float] = {}
        # The logs that wait for their turn to roll, and when the turns of the others came.
        self._awaiting_turn: set[PartitionId] = set()
        self._turn_at: dict[PartitionId, float] = {}
        self.covered: dict[PartitionId, Cut] = {}
        self.pieces: list[PiecesRef] = []
        self.replaced: set[PartitionId] = set()
        """The covered partitions in which an election has replaced records of the last tail."""

    async def upload(self, interval_s: float, *, is_paced: bool, is_retry: bool = False) -> None:
        """Return when every partition is covered or uncovered. Unless `is_paced`, all logs roll at once.

        A retry rolls at `ROLLS_PER_S` even if it has few logs, so that it can finish before the next change of leader.
        Raises ObjectStoreError.
        """
        began = self._clock.monotonic()
        if is_paced:
            self._queue_rolls(interval_s, 0.0 if is_retry else ROLLING_PERIOD_S)
        while self._frozen:
            yield_at = self._clock.monotonic() + _YIELD_AFTER_S
            for key, archiver in list(self._frozen.items()):
                self._poll(key, archiver, self._turn_at.get(key, began), interval_s)
                if self._clock.monotonic() >= yield_at:
                    await asyncio.sleep(0)
                    yield_at = self._clock.monotonic() + _YIELD_AFTER_S
            if self._plans:
                await run_workers(UPLOADS_AT_ONCE, partial(self._store_pieces, iter(list(self._plans))))
            await asyncio.sleep(POLL_INTERVAL_S if self._frozen else 0)

    def _poll(self, key: PartitionId, archiver: Archiver, turn_at: float, interval_s: float) -> None:
        """Advance a partition, and leave it uncovered if it has waited too long since its turn to roll."""
        now = self._clock.monotonic()
        # DeleteRecords waits for the end of the freeze, and could time out before the log's turn.
        has_waiting_deletion = archiver.partition.has_waiting_deletion()
        has_had_turn = key not in self._awaiting_turn
        problem = self._advance(key, archiver, may_roll=has_had_turn or has_waiting_deletion)
        if key not in self._frozen:
            return
        # While the bucket fails, the end of the freeze would not help the request.
        if not problem or archiver_problem(archiver):
            self._deletion_deadlines.pop(key, None)
        elif has_waiting_deletion:
            self._deletion_deadlines.setdefault(key, now + MAX_BLOCKED_DELETION_S)
        if not has_had_turn:
            return
        blocked_limit_s = min(interval_s * BLOCKED_SHARE, MAX_BLOCKED_S)
        if self._prepare.takes_pieces:
            blocked_limit_s = min(blocked_limit_s, PIECES_AFTER_S)
        if problem and now > turn_at + blocked_limit_s:
            plan = self._plan_pieces(key, archiver) if self._prepare.takes_pieces else None
            if plan is None:
                self._leave_uncovered(key, problem)
            else:
                self._plans[key] = plan
        elif now > turn_at + max(interval_s, MIN_UPLOAD_LIMIT_S):
            self._leave_uncovered(key, "the upload took too long")

    def _plan_pieces(self, key: PartitionId, archiver: Archiver) -> PiecesPlan | None:
        end = end_at(archiver.partition, self._cuts[key], log_start_of(archiver))
        return plan_pieces(archiver, end, self._previous_pieces.get(key, ()))

    async def _store_pieces(self, keys: Iterator[PartitionId]) -> None:
        for key in keys:
            archiver, plan = self._frozen[key], self._plans[key]
            is_serving = partial(self._is_serving, key, archiver)
            reader = PieceReader(key, archiver.partition, plan.stored_end, plan.end, is_serving)
            try:
                refs = await store_from_log(self._tiering, self._prepare.name, reader)
            except LagError as error:
                self._leave_uncovered(key, str(error))
            else:
                self.pieces += (*plan.kept, *refs)
                self._cover(key, self._cuts[key]._replace(manifest=plan.manifest), plan.end)

    def _cover(self, key: PartitionId, cut: Cut, end: LogEnd) -> None:
        self.covered[key], self.ends[key] = cut, end
        previous = self._prepare.ends.get(key)
        if previous is not None and has_replaced(self._frozen[key].partition, previous, end):
            self.replaced.add(key)
        self._unfreeze(key)

    def blocks_deletion(self) -> bool:
        """Return whether a blocked upload has delayed a DeleteRecords request for `MAX_BLOCKED_DELETION_S`."""
        now = self._clock.monotonic()
        for key in self._plans:
            if self._frozen[key].partition.has_waiting_deletion():
                self._deletion_deadlines.setdefault(key, now + MAX_BLOCKED_DELETION_S)
        return any(now > deadline for deadline in self._deletion_deadlines.values())

    def _queue_rolls(self, interval_s: float, wanted_period_s: float) -> None:
        """Give a turn to each log that must roll.

        Every point uses the same order. Otherwise a log could reach its upload deadline between two points, and would
        seal an additional segment.
        """
        keys = [
            key
            for key, archiver in self._frozen.items()
            if archiver.partition.log.active.base_offset < self._cuts[key].end_offset
        ]
        keys.sort(key=_position_in_period)
        period_s = min(max(wanted_period_s, len(keys) / ROLLS_PER_S), interval_s * ROLLING_SHARE)
        gap_s = gap_within(period_s, len(keys))
        self._awaiting_turn.update(keys)
        for key in keys:
            self._tiering.pacer.add(self, key, partial(self._roll_in_turn, key), gap_s)

    def _roll_in_turn(self, key: PartitionId) -> None:
        """Roll a log. The next poll decides whether its partition is covered or blocked."""
        self._awaiting_turn.remove(key)
        self._turn_at[key] = self._clock.monotonic()
        archiver = self._frozen.get(key)
        if archiver is not None and self._is_serving(key, archiver):
            self._hasten_upload(archiver, self._cuts[key])

    def _advance(self, key: PartitionId, archiver: Archiver, *, may_roll: bool) -> str:
        """Mark a partition as covered or uncovered if that is decided, and otherwise push its upload forward.

        Returns what blocks the upload. An empty string means that the partition is decided, or that its upload can
        proceed.
        """
        if not self._is_serving(key, archiver):
            self._leave_uncovered(key, Uncovered.LEADER_CHANGED)
            return ""
        partition, cut, manifest = archiver.partition, self._cuts[key], archiver.state.stored
        log_start = log_start_of(archiver)
        if log_start >= cut.end_offset:
            # No record below the cut remains, so the point needs no manifest.
            covered = Cut(cut.end_offset)
        elif manifest is not None and manifest.end_offset >= cut.end_offset:
            covered = cut._replace(manifest=manifest.name)
        else:
            return self._hasten_upload(archiver, cut) if may_roll else ""
        self._cover(key, covered, end_at(partition, covered, log_start))
        return ""

    def _hasten_upload(self, archiver: Archiver, cut: Cut) -> str:
        """Roll the segment that contains the cut, because only sealed segments are uploaded.

        Returns what blocks the upload of that segment, or an empty string.
        """
        partition, log = archiver.partition, archiver.partition.log
        needs_roll = archiver.copies and log.active.base_offset < cut.end_offset
        try:
            if needs_roll and not self._tiering.has_blocked_backlog(archiver):
                log.seal(self._clock.now_ms())
        except KafkaError as error:
            return f"the active segment cannot be rolled ({error.code.name})"
        archiver.poll_log()
        # The segment that contains the cut is uploaded only as a whole. Later segments do not matter.
        next_segment = min(log.segment_of(cut.end_offset - 1) + 1, len(log.segments) - 1)
        return archiver_problem(archiver) or commit_problem(partition, log.segments[next_segment].base_offset)

    def _unfreeze(self, key: PartitionId) -> None:
        self._deletion_deadlines.pop(key, None)
        self._plans.pop(key, None)
        super()._unfreeze(key)

    def close(self) -> None:
        """Unfreeze the remaining partitions. `upload` must not run afterwards."""
        self._tiering.pacer.clear(self)
        super().close()


def _position_in_period(key: PartitionId) -> float:
    """Return a fixed number from 0 to 1, which keeps the large uploads of a busy topic apart, also on different brokers.

    The fractions of consecutive multiples of the golden ratio are spread evenly, however many there are.
    """
    topic_id, index = key
    return ((topic_id.time_low + index) * _GOLDEN_RATIO) % 1
