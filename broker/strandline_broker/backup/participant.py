"""One broker's steps in an attempt to take a restore point (docs/design/backup.md#restore-points) or a tail.

One broker, the *writer*, sends these steps to all leaders:

| step    | the participant |
|---------|-----------------|
| Prepare | pins the objects that the point may need, and freezes its assigned partitions (`cuts.frozen`) |
| Hold    | parks new transaction commits, and waits for the markers of earlier ones |
| Offsets | captures the offsets of its groups |
| Cut     | notes where each partition ends |
| Release | lets the commits continue, and reports the topics that transactions have written |
| Collect | uploads the partitions and stores its *part* of the point; the writer repeats this step until that is done |

A transaction commits by writing a marker to each of its partitions. Between Hold and Release, no broker is in the middle
of that, so the ends of all partitions agree on which transactions are committed. Offsets comes before Cut, so that the
results of the records that a group has consumed are in the logs before any log is cut. Only commits wait during the pause.
Aborts, produce requests and fetches continue, and the slow uploads come after it.

To *pin* an object is to keep it from being deleted (`deletions`). A *frozen* partition loses no records to retention or
compaction. A partition of which the point gets no consistent state is reported to the writer as *uncovered*. That
includes a partition whose commit marker is still missing when Hold stops waiting.

The steps run in the order of the table. The attempt ends early if a step fails, the writer sends Abandon, a newer attempt
begins, or the writer stops sending requests. Ending it releases the commits and unfreezes the partitions.

A tail has the same steps, but pins nothing and stores another kind of part (docs/design/backup.md#taking-a-tail). After its
Release, an attempt survives newer attempts of the other kind, so a broker can be in one attempt of each kind.
"""

import asyncio
from typing import TYPE_CHECKING, Any, Protocol
from uuid import UUID

from strandline_broker.backup.cuts.messages import (
    AttemptError,
    Digested,
    Done,
    Failed,
    Held,
    Outcome,
    PointPartStored,
    Prepared,
    Released,
    Request,
    Response,
    Step,
    TailCost,
    TailPartStored,
    Uploading,
)
from strandline_broker.backup.points.part import PointPart
from strandline_broker.backup.tails.offsets import TailOffsets
from strandline_broker.backup.tails.part import TailPart
from strandline_broker.coordinator.slot import Phase, Slot
from strandline_broker.seams.waiting import Pacer
from strandline_broker.txn.written_topics import merged
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS, SNAPSHOT_TOPICS
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.restore_point import PartitionId
from strandline_tiered.stores.object_store import ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from strandline_broker.backup.cuts.frozen import FrozenPartitions
    from strandline_broker.backup.offset_snapshots import OffsetsSlot
    from strandline_broker.backup.points.deletions import PinKeeper
    from strandline_broker.backup.tails.leaders import LeaderDigests
    from strandline_broker.coordinator.transactions import TransactionCoordinator
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering
    from strandline_broker.txn_partition import TxnPartition
    from strandline_cluster.views.view import ClusterView

PAUSE_LIMIT_S = 1.0
"""The longest time for which commits are parked. The pause then ends by itself, and the attempt fails at Release."""
MARKERS_LIMIT_S = 0.5
"""How long the pause waits for the markers of earlier commits."""
STUCK_COMMIT_MS = 2_000
"""The pause does not wait for a commit that has lacked a marker for this long."""
WRITER_TIMEOUT_S = 15.0
"""An attempt ends after this long without a request."""
COLLECT_WAIT_S = 1.0
"""How long one Collect request waits for the uploads before it tells the writer to repeat the request."""
_MARKERS_POLL_S = 0.001
_FROZEN_PER_STEP = 200
"""Prepare lets other tasks run after this many partitions."""
_ORDER = tuple(Step)
_ENDED = "it has ended the attempt"


class Part(Protocol):
    """What this broker contributes to a point or a tail."""

    @property
    def partitions(self) -> FrozenPartitions:
        """The assigned partitions, except those of internal topics."""
        ...

    def capture_offsets(self, slots: Mapping[PartitionId, Slot[Any]]) -> None:
        """Capture the group offsets and the share state in memory."""
        ...

    def blocks_deletion(self) -> bool:
        """Return whether a DeleteRecords request may time out unless the attempt ends."""
        ...

    async def store(self) -> PointPartStored | TailPartStored:
        """Write to the bucket, and return the outcome of the last Collect. Raises AttemptError, ObjectStoreError."""
        ...


class _Attempt:
    """The state of one attempt on this broker."""

    def __init__(self, prepare: Request, part: Part) -> None:
        self.name = prepare.name
        self.stored_point = prepare.stored
        self.is_tail = prepare.step is Step.PREPARE_TAIL
        self.part = part
        self.step = Step.PREPARE
        """The last step that began."""
        self.slots: dict[PartitionId, Slot[Any]] = {}
        """The assigned partitions of internal topics, with their coordinators."""
        self.storing: asyncio.Task[Outcome] | None = None
        """The task that stores the part, which the first Collect starts."""
        self.timeout: asyncio.TimerHandle | None = None
        """Ends the attempt unless the writer sends another request."""

    @property
    def is_released(self) -> bool:
        """Whether the attempt is past its pause of commits."""
        return self.step in (Step.RELEASE, Step.COLLECT)

    def is_next_step(self, step: Step) -> bool:
        """Whether a step continues the attempt in the right order. Only Collect may be repeated."""
        if self.step is Step.COLLECT:
            return step is Step.COLLECT
        return step is _ORDER[_ORDER.index(self.step) + 1]


class Participant:
    """Serves the writer's requests on one broker."""

    def __init__(
        self,
        broker_id: int,
        tiering: Tiering,
        pins: PinKeeper,
        *,
        view: ClusterView,
        digests: LeaderDigests,
        transactions: TransactionCoordinator,
        offset_slots: Callable[[], Iterable[OffsetsSlot]],
        clock: Clock,
    ) -> None:
        self._broker_id = broker_id
        self._tiering = tiering
        self._pins = pins
        self._view = view
        self._digests = digests
        self._transactions = transactions
        self._offset_slots = offset_slots
        self._clock = clock
        # At most one attempt of each kind, of which at most one is before its Release.
        self._attempts: dict[PointName, _Attempt] = {}
        # The name of the newest attempt that was prepared, so that a late Prepare cannot restart an older one.
        self._newest_prepared = PointName(0, 0)
        self._newest_point = self._newest_tail = PointName(0, 0)
        self._tail_offsets = TailOffsets()
        # The part of `CommitPause.delaying_s` that was reported, or that no tail caused.
        self._reported_delay_ms = 0

    async def serve(self, request: Request) -> Response:
        """Run the requested step, and return the response. A step that is out of order fails without running."""
        outcome = await self._serve(request)
        if request.name != self._newest_tail:
            return Response(outcome)
        return Response(outcome, TailCost(self._take_delay_ms(), self._tail_offsets.take_used_bytes()))

    def _take_delay_ms(self) -> int:
        """Return how long commits were delayed since the last call."""
        total_ms = round(self._transactions.commit_pause.delaying_s * 1000)
        delay_ms, self._reported_delay_ms = total_ms - self._reported_delay_ms, total_ms
        return delay_ms

    async def _serve(self, request: Request) -> Outcome:
        if request.step is Step.DIGEST:
            return Digested(await self._digests.of_view())
        attempt = self._attempts.get(request.name)
        if request.step in (Step.PREPARE, Step.PREPARE_TAIL) and request.name > self._newest_prepared:
            attempt = self._begin(request)
        elif attempt is not None and attempt.is_next_step(request.step):
            attempt.step = request.step
        else:
            # Abandon is never the next step, so it is handled here. The writer ignores the error.
            if attempt is not None and request.step is Step.ABANDON:
                self._end(attempt)
            return Failed(f"{_ENDED}, or has restarted")
        if attempt.timeout is not None:
            attempt.timeout.cancel()
        attempt.timeout = asyncio.get_running_loop().call_later(WRITER_TIMEOUT_S, self._end, attempt)
        try:
            return await self._run(attempt, request)
        except AttemptError as error:
            self._end(attempt)
            return Failed(str(error))

    def _begin(self, prepare: Request) -> _Attempt:
        """Create an attempt, and end those that cannot run beside it."""
        is_tail = prepare.step is Step.PREPARE_TAIL
        for older in list(self._attempts.values()):
            if older.is_tail == is_tail or not older.is_released:
                self._end(older)
        self._newest_prepared = prepare.name
        part = self._begin_tail(prepare) if is_tail else self._begin_point(prepare)
        attempt = self._attempts[prepare.name] = _Attempt(prepare, part)
        return attempt

    def _begin_point(self, prepare: Request) -> Part:
        # The previous attempt may have failed if it is not the stored point.
        is_retry = prepare.stored != self._newest_point
        self._newest_point = prepare.name
        self._pins.mark(prepare.name, prepare.stored)
        return PointPart(self._broker_id, self._tiering, self._clock, prepare, is_retry=is_retry)

    def _begin_tail(self, prepare: Request) -> Part:
        self._newest_tail = prepare.name
        self._take_delay_ms()  # The pauses of points do not count against tails.
        self._tail_offsets.take_used_bytes()  # Nor does an attempt of another writer.
        return TailPart(self._broker_id, self._tiering, self._clock, prepare, self._tail_offsets)

    def end_attempts(self) -> None:
        """Release the commits and unfreeze the partitions of the current attempts."""
        for attempt in list(self._attempts.values()):
            self._end(attempt)

    def _end(self, attempt: _Attempt) -> None:
        if self._attempts.pop(attempt.name, None) is None:
            return
        if attempt.timeout is not None:
            attempt.timeout.cancel()
        if not attempt.is_released:  # Otherwise a running pause belongs to a newer attempt.
            self._transactions.commit_pause.end()
        if attempt.storing is not None:
            attempt.storing.cancel()
        attempt.part.partitions.close()

    def _check_running(self, attempt: _Attempt) -> None:
        """Raise AttemptError if the attempt has ended while a step was waiting."""
        if attempt.name not in self._attempts:
            raise AttemptError(_ENDED)

    async def _run(self, attempt: _Attempt, request: Request) -> Outcome:
        match request.step:
            case Step.PREPARE | Step.PREPARE_TAIL:
                await self._prepare(attempt, request)
                return Prepared(attempt.part.partitions.uncovered)
            case Step.HOLD:
                return await self._hold()
            case Step.OFFSETS:
                self._capture_offsets(attempt)
            case Step.CUT:
                attempt.part.partitions.cut()
            case Step.RELEASE:
                self._release(attempt)
                now_ms = self._clock.now_ms()
                written = merged(shard.written_topics(now_ms) for shard in self._transactions.shards())
                return Released(written, await self._digests.of_view() if attempt.is_tail else "")
            case _:
                return await self._collect(attempt)
        return Done()

    async def _prepare(self, attempt: _Attempt, request: Request) -> None:
        """Freeze the assigned partitions.

        Partitions of internal topics are not frozen. Their state is in a coordinator, whose `Slot` is noted for the
        later steps.
        """
        active: list[Slot[Any]] = [*self._offset_slots(), *self._transactions.active_slots()]
        slots = {(UUID(bytes=slot.partition.topic_id), slot.partition.index): slot for slot in active}
        pacer = Pacer(_FROZEN_PER_STEP)
        for key, leader_epoch in request.assigned.items():
            if key in slots and slots[key].epoch == leader_epoch:
                attempt.slots[key] = slots[key]
            else:
                # An internal partition gets here if its coordinator is not active in the assigned epoch. It has no
                # archiver, so `freeze` reports it as uncovered.
                attempt.part.partitions.freeze(key, leader_epoch)
            await pacer.advance()
            self._check_running(attempt)

    async def _hold(self) -> Held:
        """Park new commits and wait for the markers of earlier ones. Return the partitions that still lack a marker."""
        transactions, clock = self._transactions, self._clock
        transactions.commit_pause.begin(PAUSE_LIMIT_S)
        deadline = clock.monotonic() + MARKERS_LIMIT_S
        stuck_before_ms = clock.now_ms() - STUCK_COMMIT_MS
        while clock.monotonic() < deadline:
            if not self._has_unmarked_commit_after(stuck_before_ms):
                break
            await asyncio.sleep(_MARKERS_POLL_S)
        unmarked = {
            partition for commit in transactions.unmarked_commits() for partition in commit.partitions
        }
        uncovered: dict[PartitionId, str] = {}
        for partition in sorted(unmarked):
            for key in self._ids_of(partition):
                uncovered[key] = "a commit marker is missing"
        return Held(uncovered)

    def _has_unmarked_commit_after(self, time_ms: int) -> bool:
        return any(
            commit.transaction.updated_ms > time_ms for commit in self._transactions.unmarked_commits()
        )

    def _ids_of(self, partition: TxnPartition) -> list[PartitionId]:
        """Return the ids of the partitions to which an entry of a transaction may refer.

        An entry without a topic id has only a name. It may then refer to the current topic or to any deleted topic of
        that name.
        """
        if partition.has_id:
            return [(partition.topic_id, partition.partition)]
        visible = self._view.topic_by_name(partition.topic)
        if visible is None and partition.topic in INTERNAL_TOPICS:
            raise AttemptError(f"it does not know the topic {partition.topic}")
        topics = [visible, *self._view.hidden_named(partition.topic)]
        return [(topic.topic_id, partition.partition) for topic in topics if topic is not None]

    def _capture_offsets(self, attempt: _Attempt) -> None:
        _check_coordinators(attempt)
        slots = {key: slot for key, slot in attempt.slots.items() if slot.partition.topic in SNAPSHOT_TOPICS}
        attempt.part.capture_offsets(slots)
        if not attempt.is_tail:
            self._tail_offsets.note_point(attempt.name, attempt.stored_point, slots)

    def _release(self, attempt: _Attempt) -> None:
        was_still_paused = self._transactions.commit_pause.end()
        if not was_still_paused:
            raise AttemptError(
                f"the steps took longer than the {PAUSE_LIMIT_S:g} s for which commits may wait"
            )
        _check_coordinators(attempt)

    async def _collect(self, attempt: _Attempt) -> Outcome:
        """Start storing this broker's part, unless an earlier Collect has done so, and wait briefly for the result.

        The attempt ends once the result is known. Until then, the response tells the writer to repeat the step.
        """
        if attempt.storing is None:
            attempt.storing = asyncio.get_running_loop().create_task(_store(attempt.part))
        await asyncio.wait([attempt.storing], timeout=COLLECT_WAIT_S)
        self._check_running(attempt)
        if not attempt.storing.done():
            # If the point needs an uncovered partition, the writer ends the attempt before more logs roll in vain.
            part = attempt.part
            return Uploading(part.partitions.uncovered, part.blocks_deletion())
        self._end(attempt)
        return attempt.storing.result()


async def _store(part: Part) -> Outcome:
    try:
        return await part.store()
    except AttemptError as error:
        return Failed(str(error))
    except ObjectStoreError as error:
        return Failed(f"it cannot write to the bucket: {error}")


def _check_coordinators(attempt: _Attempt) -> None:
    """Raise AttemptError if this broker has lost one of the coordinators that it had at Prepare.

    The coordinator's successor is not part of the pause, so it may have sent commit markers while the partitions were
    cut.
    """
    for slot in attempt.slots.values():
        if slot.phase is not Phase.ACTIVE or not slot.leading or slot.broken:
            raise AttemptError(f"it no longer coordinates {slot.partition.topic}-{slot.partition.index}")
