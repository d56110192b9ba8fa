"""Carries out the steps of `point_schedule` on the writer. `publisher` stores and announces the results.

Taking a point has these steps (docs/design/backup.md#restore-points):

1. Load the previous point from the bucket.
2. Turn on *protection* in an annotation on ClusterState. Brokers then delete no object that the newest point needs.
3. Run a `PointAttempt`, in which each partition leader uploads its part of the point.
4. Copy from the old tails what only they have (`assembly`).
5. Store the point, *announce* it in the annotation, and delete older points and tails.
"""

import contextlib
import logging
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.cuts.attempt import BlockedDeletionError
from strandline_broker.backup.cuts.messages import AttemptError, Request, Step
from strandline_broker.backup.points.attempt import CoverageError, Demands, PointAttempt
from strandline_broker.backup.writer.assembly import Assembled, still_kept, with_lags
from strandline_broker.backup.writer.carrying import load_old_chain
from strandline_broker.backup.writer.collection import TailCollector
from strandline_broker.backup.writer.facts import Wait
from strandline_broker.backup.writer.point_schedule import (
    ReportProblem,
    TakePoint,
    TurnOff,
    Withdraw,
    has_work,
)
from strandline_broker.backup.writer.publisher import BEFORE_FIRST_POINT, PointPublisher
from strandline_cluster.bucket.flush import MAX_PROBLEM_LENGTH
from strandline_cluster.bucket.restore_points import lifetime_ms
from strandline_cluster.model import PartitionSet
from strandline_cluster.stores.store import StoreError
from strandline_tiered.formats.envelope import FormatError, UnsupportedVersion
from strandline_tiered.formats.restore_point import Point, PointTopic, load_newest_point
from strandline_tiered.stores.object_store import ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import Callable
    from uuid import UUID

    from strandline_broker.backup.cuts.lags import Start
    from strandline_broker.backup.cuts.links import Links
    from strandline_broker.backup.writer.order import AttemptOrder
    from strandline_broker.backup.writer.terms import Term, Terms
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tasks import Tasks
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.keys import PointName

logger = logging.getLogger(__name__)

_FAILURES = (AttemptError, StoreError, ObjectStoreError, UnsupportedVersion)


class _FlushWaitsError(AttemptError):
    """A paced attempt was abandoned, so that the attempt for a flush can begin."""


class _Basis(NamedTuple):
    """What an attempt builds on."""

    previous: Point
    is_announced: bool
    """Whether the previous point is announced. Otherwise it may have been retracted, because it lacks an object."""
    start: Start | None
    """The last cut in the bucket, if it is needed and the writer has no live chain."""


class PointWriter:
    """Takes the points while this broker is the writer."""

    def __init__(
        self,
        terms: Terms,
        publisher: PointPublisher,
        tiering: Tiering,
        *,
        clock: Clock,
        tasks: Tasks,
        order: AttemptOrder,
        view: ClusterView,
        open_links: Callable[[], Links],
    ) -> None:
        self._terms = terms
        self._publisher = publisher
        self._tiering = tiering
        self._collector = TailCollector(tiering, clock)
        self._tasks = tasks
        self._order = order
        self._view = view
        self._open_links = open_links
        # The topics of which a PartitionSet has disappeared although they were not deleted.
        self._vanished: dict[UUID, PointTopic] = {}
        view.on_change(self._on_change)

    def _on_change(self, change: Change) -> None:
        old = change.old
        if isinstance(old, PartitionSet) and change.new is None and not old.deleting:
            self._note_vanished(old)

    def _note_vanished(self, part: PartitionSet) -> None:
        """Keep a lost slice's partitions in the next points, so that a restore reports them as uncovered."""
        count = part.first_partition + len(part.partitions)
        known = self._vanished.get(part.topic_id, PointTopic("", 0))
        self._vanished[part.topic_id] = PointTopic(part.topic_name, max(count, known.partitions))
        for topic_id in self._vanished.keys() & self._view.purged_ids:
            del self._vanished[topic_id]

    def request(self) -> None:
        """Begin an attempt as soon as possible."""
        self._terms.request_point()

    def flush_problem(self, flush_id: str) -> str | None:
        """Tell a flush, which uploads everything to the bucket, whether it must still wait for a point.

        The first call with a new `flush_id` requests a point. Only an attempt that begins after that call counts.
        The result is:

        - None if the flush may continue, because that point is stored or this broker has no point to take;
        - an empty string if the flush must wait and no problem is known;
        - otherwise, why the attempts fail.
        """
        term = self._terms.current()
        if term is None:
            return None
        term.points.request_for_flush(flush_id)
        self._terms.wake()
        must_wait = term.points.is_flush_waiting and has_work(self._terms.facts())
        return term.points.problem if must_wait else None

    async def run(self) -> None:
        """Take points until cancelled."""
        while True:
            if self._terms.current() is None:
                self._collector.clear_problem()
            term = await self._terms.next_term()
            step = term.points.next_step(self._terms.facts())
            if isinstance(step, Wait):
                await self._terms.wait(step)
            elif isinstance(step, ReportProblem | Withdraw):
                await self._follow_up(term, step)
            else:
                await self._attempt(term, step)

    async def _attempt(self, term: Term, step: TakePoint | TurnOff) -> None:
        schedule, facts = term.points, self._terms.facts
        schedule.note_begun(facts())
        try:
            if isinstance(step, TakePoint):
                await self._take_point(term, step)
            else:
                await self._turn_off(term, step)
        except _FlushWaitsError:
            pass
        except BlockedDeletionError as error:
            logger.info("the restore point is postponed, because %s", error)
            schedule.note_blocked_deletion(facts())
        except CoverageError as error:
            logger.info(
                "the restore point is postponed, because it would not cover all partitions: %s", error
            )
            schedule.note_setback(str(error), facts())
        except _FAILURES as error:
            problem = str(error)[:MAX_PROBLEM_LENGTH]
            schedule.note_failure(problem, facts())
            level = logging.WARNING if schedule.problem == problem else logging.INFO
            logger.log(level, "no restore point was taken: %s", problem)

    async def _follow_up(self, term: Term, step: ReportProblem | Withdraw) -> None:
        current = None
        with contextlib.suppress(*_FAILURES):  # The next failed attempt repeats this.
            if isinstance(step, ReportProblem):
                announced = await self._publisher.announce_problem(term.epoch, step.problem)
                current = self._terms.facts()._replace(announced=announced)
            else:
                are_points_off = not self._terms.facts().point_interval_ms
                await self._publisher.withdraw(term, step.reason, are_points_off=are_points_off)
        term.points.note_followed_up(current)

    async def _take_point(self, term: Term, step: TakePoint) -> None:
        """Run the steps in the module's docstring. Raises one of `_FAILURES`, which include every AttemptError."""
        basis = await self._prepare(term, step)
        previous = basis.previous
        with contextlib.closing(self._open_links()) as links:
            async with self._order.turn_to_cut(term.epoch) as name:
                taken_at_ms = self._terms.facts().now_ms
                attempt = self._create_attempt(term, step, name, links, basis)
                await attempt.cut()
            await attempt.collect()
        point, has_copied_chain = await self._assemble(term, attempt, taken_at_ms, basis)
        interval_ms = term.points.interval_to_announce_ms(step, self._terms.facts())
        point = replace(point, expires_at_ms=taken_at_ms + lifetime_ms(interval_ms))
        await self._publisher.store(point)
        term.tails.note_point(point, self._terms.facts())
        self._terms.wake()
        if previous.name == BEFORE_FIRST_POINT:
            await self._publisher.store_proof_of_first_point(name)
        await self._publisher.announce(
            point, interval_ms, attempt.count_uncovered(), attempt.describe(attempt.uncovered)
        )
        term.points.note_point(step, self._terms.facts())
        await self._publisher.delete_older(name)
        await self._collector.collect(point, previous, has_copied_chain=has_copied_chain)
        if BEFORE_FIRST_POINT.epoch < previous.name.epoch < name.epoch:
            self._tasks.spawn(self._sweep_after_former_writer(point))

    async def _sweep_after_former_writer(self, point: Point) -> None:
        """Delete the tails that a former writer may have left below its last point."""
        try:
            await self._collector.sweep(point)
        except ObjectStoreError as error:
            logger.info("cannot search for older tails; the next scrub retries: %s", error)

    async def _prepare(self, term: Term, step: TakePoint) -> _Basis:
        previous = await self._publisher.load_previous(term)
        announced = await self._publisher.protect(term.epoch, step.interval_ms)
        # The former writer deletes tails and pieces after its announcement, which it can make only until `protect`.
        if announced.name > previous.name:
            raise AttemptError("the former writer has just stored a point")
        needs_old_chain = term.tails.are_on and term.tails.chain is None
        stored = await load_old_chain(self._tiering, previous) if needs_old_chain else None
        return _Basis(previous, announced.name == previous.name, stored.start if stored else None)

    async def _assemble(
        self, term: Term, attempt: PointAttempt, taken_at_ms: int, basis: _Basis
    ) -> Assembled:
        """Return the point, without its expiry."""
        point = Point(
            attempt.name,
            taken_at_ms,
            brokers=attempt.brokers,
            topics=attempt.topics,
            uncovered=attempt.uncovered,
            ends=attempt.ends if term.tails.are_on else None,
            pieces=attempt.pieces,
            tail_interval_ms=term.tails.interval_ms,
            replaced=still_kept(basis.previous, attempt, self._terms.facts().earliest_ms),
        )
        if not term.tails.are_on or not (attempt.lag_reasons() or attempt.replaced):
            return Assembled(point)
        await self._order.wait_for_tail()
        chain = await load_old_chain(self._tiering, basis.previous, below=point.name)
        return await with_lags(self._tiering, point, attempt, chain, trusts_pieces=basis.is_announced)

    def _create_attempt(
        self, term: Term, step: TakePoint, name: PointName, links: Links, basis: _Basis
    ) -> PointAttempt:
        """Return the attempt. Raises AttemptError if this broker is no longer the writer."""
        previous = basis.previous
        start = term.tails.chain.start if term.tails.chain else basis.start
        # Pieces from before a takeover of the bucket may be another cluster's, which has no chain here.
        pieces = previous.pieces if start is not None and basis.is_announced else {}
        prepare = Request(
            Step.PREPARE,
            name,
            interval_ms=step.interval_ms,
            stored=previous.name,
            is_paced=not step.flush_id,
            wants_ends=term.tails.are_on,
            ends=start.ends if start is not None else {},
            takes_pieces=term.tails.are_on,
            pieces=tuple(ref for refs in pieces.values() for ref in refs),
        )
        may_omit = set(previous.uncovered)
        if start is not None and not self._terms.facts().is_terminating:
            may_omit |= start.long_unavailable()
        demands = Demands(
            may_omit if step.keeps_coverage else None,
            previous.splits if step.stays_whole else None,
            start,
        )
        attempt = PointAttempt(
            prepare,
            links,
            self._view,
            known_topics={**self._vanished, **previous.topics},
            demands=demands,
            yields_to_deletion=step.yields_to_deletion,
            on_uploading=partial(self._on_uploading, term, step),
        )
        # The attempt has just captured the leader epochs from the view, and verifies them after the cut. If this
        # broker is the writer in that same view, the verification also proves that it was not deposed.
        if term is not self._terms.current():
            raise AttemptError("another broker takes the points now")
        return attempt

    def _on_uploading(self, term: Term, step: TakePoint) -> None:
        """Note that the attempt makes progress. Raises _FlushWaitsError if its pace would delay a flush."""
        term.points.note_progress()
        if not step.flush_id and term.points.is_flush_waiting:
            raise _FlushWaitsError

    async def _turn_off(self, term: Term, step: TurnOff) -> None:
        if step.last_point is not None and (await self._publisher.load_previous(term)).ends is not None:
            await self._take_point(term, step.last_point)
            return
        await self._publisher.withdraw(
            term, "restore points were turned off", are_points_off=True, interval_ms=0
        )
        term.points.note_done(self._terms.facts())

    async def sweep(self) -> None:
        """Delete all tails and pieces that no restore needs any more. Raises ObjectStoreError."""
        announced = self._terms.facts().announced
        if self._terms.current() is None or not announced.since_ms:
            return
        try:
            point = await load_newest_point(self._tiering.store, self._tiering.cluster_id)
        except FormatError:
            return  # `verify` replaces it.
        # A successor may build on the previous point, unless this one was announced.
        if point is not None and (
            point.name == announced.name or (point.withdrawn and not announced.protects)
        ):
            await self._collector.sweep(point)

    async def verify(self) -> None:
        """Replace the announced point if a restore could not use it. Raises ObjectStoreError."""
        term, announced = self._terms.current(), self._terms.facts().announced.name
        if term is None or not announced:
            return
        damage = await self._publisher.find_damage(announced)
        if damage:
            # The retraction comes first, because a point trusts the pieces of an announced one.
            with contextlib.suppress(*_FAILURES):  # The next scrub repeats this.
                await self._publisher.retract(term, announced, damage)
            self.request()
