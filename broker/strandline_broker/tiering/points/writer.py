"""Decides when to take a restore point, and what to do after a failed attempt. `publisher` stores and announces the result.

Only one broker, the *writer*, takes restore points. It is the leader of partition 0 of `__consumer_offsets`. A point is
named by the writer's epoch and a sequence number, so the points of a new writer outrank those of its predecessor.

The writer works in *turns*, about one per interval. A successful turn has these steps:

1. Load the previous point from the bucket.
2. Turn on *protection* in an annotation on ClusterState. Brokers then delete no object that the newest point needs.
3. Run an `Attempt`, in which each partition leader uploads its part of the point.
4. Store the point, *announce* it in the annotation, and delete older points.

Protection delays deletions until the next point, so it must not stay on when no next point is coming. If points are
turned off, or the point has expired and no new one can be taken, the writer *withdraws* the point.

An attempt that would miss a partition that the previous point covers is a *setback*. The cause may be brief, such as a
change of leader, so the writer keeps the previous point and retries. After `MAX_SETBACKS`, it accepts the smaller point.

A flush needs a point of its own. While a flush waits, the writer abandons an attempt that spreads its rolls over time, and
retries sooner after a setback.

A DeleteRecords request waits for an attempt, which in turn may wait for an open transaction. The writer then abandons the
attempt, but only once for each point, because applications such as Kafka Streams delete records periodically. That is not
a setback, so a deletion never costs the point a partition. See docs/design/restore.md#restore-points.

Tails continue the newest point, and can postpone the next one (docs/design/tails.md#the-span).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.seams.waiting import wait_for_event
from strandline_broker.tiering.points.attempt import Attempt, BlockedDeletionError, CoverageError
from strandline_broker.tiering.points.messages import AttemptError, Request, Step
from strandline_broker.tiering.points.publisher import BEFORE_FIRST_POINT
from strandline_cluster.bucket.flush import MAX_PROBLEM_LENGTH
from strandline_cluster.bucket.restore_points import LIFETIME_INTERVALS, lifetime_ms, points_of
from strandline_cluster.formats import FORMAT_6
from strandline_cluster.model import LEASE, PartitionSet
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.partitions.internal_topics import TRANSACTION_STATE
from strandline_cluster.stores.store import StoreError
from strandline_tiered.formats.envelope import UnsupportedVersion
from strandline_tiered.formats.restore_point import POINTS_FAILED, Point, PointTopic
from strandline_tiered.stores.object_store import ObjectStoreError

if TYPE_CHECKING:
    import random
    from collections.abc import Callable
    from uuid import UUID

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.points.messages import Links
    from strandline_broker.tiering.points.order import AttemptOrder
    from strandline_broker.tiering.points.publisher import PointPublisher
    from strandline_broker.tiering.tails.keeper import TailKeeper
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

MIN_INTERVAL_MS = 1_000
DEFAULT_INTERVAL_RANGE_MS = (60_000, 24 * 3_600_000)
"""The limits of the default interval, which is otherwise the longest time that a record may wait for its upload."""
PERIOD_SHARE = 0.95
"""The time between attempts, as a share of the interval.

An attempt uploads every partition. By coming slightly early, it precedes an upload deadline of the same length, which
would otherwise seal an additional segment.
"""
MAX_SETBACKS = 2
"""The number of attempts that are abandoned before a point may lose a partition."""
RETRY_SHARE = 0.1
"""The longest pause before a failed attempt is repeated, as a share of the interval."""
LONGEST_RETRY_S = 30.0
FLUSH_RETRY_S = 3.0
"""The pause after a setback while a flush waits. `MAX_SETBACKS` such pauses end before the flush counts as blocked."""
FIRST_POINT_RETRY_S = 2.0
"""The pause after a setback while tails wait for a cluster's first point. After a restore, leaders start one by one."""
FIRST_INCOMPLETE_RETRY_S = 5.0
"""No tail follows a point with uncovered partitions. The next point then comes after this time, which doubles each time."""
REPORT_AFTER_FAILURES = 3
"""After this many failed attempts since the last point, the problem is published in the annotation."""
_PAUSE_AFTER_WITHDRAWAL_S = 1.0
_POSTPONEMENT_POLL_S = 1.0
_FAILURES = (AttemptError, StoreError, ObjectStoreError, UnsupportedVersion)


class _FlushWaitsError(AttemptError):
    """A paced attempt was abandoned, so that the attempt for a flush can begin."""


class PointWriter:
    """Takes the points while `epoch` returns this broker's epoch as the writer of the cluster record."""

    def __init__(
        self,
        config: BrokerConfig,
        publisher: PointPublisher,
        tails: TailKeeper,
        *,
        order: AttemptOrder,
        view: ClusterView,
        epoch: Callable[[], int | None],
        open_links: Callable[[], Links],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._config = config
        self._publisher = publisher
        self._tails = tails
        self._order = order
        self._view = view
        self._epoch = epoch
        self._open_links = open_links
        self._clock = clock
        self._backoff = Backoff(rng, first_s=0.5, cap_s=LONGEST_RETRY_S)
        self._requested = asyncio.Event()
        """Ends the pause before the next turn. `request` sets it, and `run` clears it when a turn begins."""
        # Whether a turn has begun since the last point. Tails do not postpone the repetition of such a turn.
        self._is_point_due = False
        # The monotonic time until which tails postpone the retry after a lasting setback.
        self._held_back_until = 0.0
        # The pause after the last point if it cannot start tails because of uncovered partitions, and otherwise infinite.
        self._incomplete_retry_s = math.inf
        # The sequence of the last stored point.
        self._stored_sequence = 0
        # The last flush that requested a point, and the sequence of the first attempt after that request.
        self._flush_id = ""
        self._flush_sequence = 0
        # The attempts since the last point that have failed, and those that lacked only some partitions.
        self._failures = 0
        self._setbacks = 0
        # The monotonic time until which the attempts for a first point follow each other quickly, and must be complete.
        self._retries_quickly_until = 0.0
        # Whether an attempt since the last point was abandoned for a DeleteRecords request.
        self._has_yielded_to_deletion = False
        # Why the last attempts produced no point. It is empty once a later attempt is uploading.
        self._problem = ""
        # The interval that applied at the last turn.
        self._turn_interval_ms = 0
        # The topics of which a PartitionSet has disappeared although they were not deleted.
        self._vanished: dict[UUID, PointTopic] = {}
        view.on_change(self._on_change)

    def _on_change(self, change: Change) -> None:
        # A changed Lease may show that a broker was rolled back to a version without restore points, which makes
        # `interval_ms` 0. That broker deletes objects without regard to the point, so withdraw the point at once.
        if change.kind == LEASE and self._turn_interval_ms and not self.interval_ms:
            self._turn_interval_ms = 0
            self.request()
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

    @property
    def interval_ms(self) -> int:
        """The interval between points, or 0 if they should be off."""
        config, view = self._config, self._view
        configured_ms = config.tiering_restore_point_interval_ms
        # Points need format version 6. The setting is 0 for off, positive for an explicit interval and negative for the
        # default.
        if view.format_version < FORMAT_6 or configured_ms == 0:
            return 0
        if configured_ms > 0:
            return max(configured_ms, MIN_INTERVAL_MS)
        # By default, only a cluster that uses transactions or tails takes points.
        uses_transactions = TRANSACTION_STATE in view.topics or (view.state and view.state.uses_transactions)
        if not uses_transactions and not self._tails.interval_ms:
            return 0
        return self._default_interval_ms

    @property
    def _default_interval_ms(self) -> int:
        shortest_ms, longest_ms = DEFAULT_INTERVAL_RANGE_MS
        return min(max(self._config.tiering_max_unuploaded_age_ms, shortest_ms), longest_ms)

    def request(self) -> None:
        """Begin an attempt as soon as possible."""
        self._requested.set()

    def flush_problem(self, flush_id: str) -> str | None:
        """Tell a flush, which uploads everything to the bucket, whether it must still wait for a point.

        The first call with a new `flush_id` requests a point. Only an attempt that begins after that call counts.
        The result is:

        - None if the flush may continue, because that point is stored or this broker has no point to take;
        - an empty string if the flush must wait and no problem is known;
        - otherwise, why the attempts fail.
        """
        if self._flush_id != flush_id:
            self._flush_id = flush_id
            self._flush_sequence = self._order.sequence + 1
            self._problem = ""
            self.request()
        if not self._is_flush_waiting or not self._has_work():
            return None
        return self._problem

    @property
    def _is_flush_waiting(self) -> bool:
        return self._stored_sequence < self._flush_sequence

    def _on_uploading(self, *, is_paced: bool) -> None:
        """Note that the attempt makes progress. Raises _FlushWaitsError if its pace would delay a flush."""
        self._problem = ""
        if is_paced and self._is_flush_waiting:
            raise _FlushWaitsError

    def _has_work(self) -> bool:
        """Whether this broker is the writer, and must either take points or withdraw the last one."""
        if self._epoch() is None or self._view.state is None or not self._view.leases:
            return False
        if self.interval_ms:
            return True
        points = points_of(self._view.state)
        is_announced = bool(points.protects or points.interval_ms)
        return is_announced and not self._is_terminating

    @property
    def _is_terminating(self) -> bool:
        """Whether the Cluster is being deleted.

        Its PartitionSets and brokers then vanish one by one. The last good point must survive that, so the writer
        neither withdraws it nor replaces it with a point that covers less.
        """
        cluster = self._view.cluster
        return cluster is None or cluster.meta.deletion_timestamp is not None

    async def run(self) -> None:
        """Take points until cancelled."""
        while True:
            await self._view.wait_until(lambda _: self._has_work())
            epoch, points = self._epoch(), points_of(self._view.state)
            self._turn_interval_ms = self.interval_ms
            pause_s = 0.0
            # If a point is announced, wait until the next one is due. But a point expires by the interval with which it
            # was taken, so a changed setting needs a new point at once.
            if points.taken_at_ms and points.interval_ms in (self.interval_ms, self._long_interval_ms):
                pause_s = (self.interval_ms * PERIOD_SHARE - points.age_ms(self._clock.now_ms())) / 1000
            if points.uncovered_count and self._tails.may_start_chain:
                pause_s = min(pause_s, LONGEST_RETRY_S)
            await self._pause(pause_s)
            while epoch is not None and epoch == self._epoch() and self._has_work():
                self._requested.clear()
                pause_s = await self._take_turn(epoch)
                await self._pause(pause_s)

    async def _pause(self, seconds: float) -> None:
        """Wait until the next turn is due or requested. Tails may extend the pause to the announced interval."""
        await wait_for_event(self._requested, seconds)
        ends_at = self._clock.monotonic() + self._long_interval_ms / 1000  # even if the wall clock goes back
        while self._is_postponed() and not self._requested.is_set() and self._clock.monotonic() < ends_at:
            await wait_for_event(self._requested, _POSTPONEMENT_POLL_S)

    @property
    def _long_interval_ms(self) -> int:
        """The interval that a point announces while tails flow."""
        interval_ms = self.interval_ms
        if not interval_ms or not self._tails.interval_ms:
            return interval_ms
        return max(interval_ms, self._config.tiering_tail_span_ms)

    def _is_postponed(self) -> bool:
        """Whether tails replace the point that would otherwise be due."""
        if self._clock.monotonic() < self._held_back_until:
            return self._tails.may_replace_point
        points, long_interval_ms = points_of(self._view.state), self._long_interval_ms
        is_span_announced = self.interval_ms < long_interval_ms == points.interval_ms
        if not is_span_announced or not points.taken_at_ms or self._is_point_due:
            return False
        is_within_span = points.age_ms(self._clock.now_ms()) < long_interval_ms * PERIOD_SHARE
        return is_within_span and self._tails.may_replace_point

    async def _take_turn(self, epoch: int) -> float:
        """Take or withdraw a point, and return the time until the next turn."""
        began, interval_ms = self._clock.monotonic(), self.interval_ms
        self._turn_interval_ms = interval_ms
        self._is_point_due, self._held_back_until = True, 0.0
        interval_s = interval_ms / 1000
        longest_retry_s = LONGEST_RETRY_S
        if interval_ms:
            longest_retry_s = min(interval_s * RETRY_SHARE, LONGEST_RETRY_S)
        try:
            if interval_ms:
                await self._take_point(epoch, interval_ms)
            else:
                await self._turn_off(epoch)
        except _FlushWaitsError:
            return 0.0
        except BlockedDeletionError as error:
            logger.info("the restore point is postponed, because %s", error)
            self._has_yielded_to_deletion = True
            return longest_retry_s
        except CoverageError as error:
            logger.info(
                "the restore point is postponed, because it would not cover all partitions: %s", error
            )
            self._problem = str(error)
            return await self._note_setback(epoch, longest_retry_s, began + interval_s * PERIOD_SHARE)
        except _FAILURES as error:
            with contextlib.suppress(*_FAILURES):  # The next failure repeats this.
                await self._report_failure(epoch, str(error)[:MAX_PROBLEM_LENGTH])
            return min(self._backoff.next_s(), longest_retry_s)
        self._failures = self._setbacks = 0
        self._is_point_due = self._has_yielded_to_deletion = False
        self._problem = ""
        self._backoff.reset()
        period_s = interval_s * PERIOD_SHARE if interval_ms else _PAUSE_AFTER_WITHDRAWAL_S
        return min(began + period_s - self._clock.monotonic(), self._incomplete_retry_s)

    async def _note_setback(self, epoch: int, longest_retry_s: float, next_point_at: float) -> float:
        """Count a setback, and return the time until the retry."""
        if not self._setbacks:
            # The quick retries take as long as the usual ones, so a partition that stays offline delays the point no more.
            self._retries_quickly_until = self._clock.monotonic() + MAX_SETBACKS * longest_retry_s
        self._setbacks += 1
        if self._is_flush_waiting:
            return min(longest_retry_s, FLUSH_RETRY_S)
        if self._is_retrying_quickly:
            return min(longest_retry_s, FIRST_POINT_RETRY_S)
        if self._setbacks > MAX_SETBACKS and self._tails.is_flowing:
            await self._hold_back(epoch, next_point_at)
        return longest_retry_s

    @property
    def _is_retrying_quickly(self) -> bool:
        """Whether tails wait for a first point, and its setbacks have begun only recently."""
        do_tails_wait = self._tails.may_start_chain and not points_of(self._view.state).name
        return (
            do_tails_wait
            and not self._is_flush_waiting
            and self._clock.monotonic() < self._retries_quickly_until
        )

    async def _hold_back(self, epoch: int, until: float) -> None:
        """Publish a lasting setback, and let tails postpone the retry, which would upload all other partitions again."""
        self._held_back_until = until
        with contextlib.suppress(*_FAILURES):  # The next setback repeats this.
            await self._publisher.announce_problem(epoch, self._problem)

    async def _report_failure(self, epoch: int, problem: str) -> None:
        """Publish a failure that has repeated, and withdraw a point that is too old, so that deletions resume."""
        self._failures += 1
        is_repeated = self._failures >= REPORT_AFTER_FAILURES
        logger.log(
            logging.WARNING if is_repeated else logging.INFO, "no restore point was taken: %s", problem
        )
        if not is_repeated:
            return
        self._problem = problem
        points = await self._publisher.announce_problem(epoch, problem)
        if points.protects and points.is_expired(self._clock.earliest_ms()) and not self._is_terminating:
            await self._publisher.withdraw(
                epoch, f"{POINTS_FAILED}: {problem}", are_points_off=not self.interval_ms
            )

    async def _take_point(self, epoch: int, interval_ms: int) -> None:
        """Run the steps in the module's docstring. Raises one of `_FAILURES`, which include every AttemptError."""
        previous = await self._publisher.load_previous(epoch)
        await self._publisher.protect(epoch, interval_ms)
        wants_ends = self._tails.may_start_chain
        with contextlib.closing(self._open_links()) as links:
            async with self._order.turn_to_cut(epoch) as name:
                taken_at_ms = self._clock.now_ms()
                prepare = Request(
                    Step.PREPARE,
                    name,
                    interval_ms=interval_ms,
                    stored=previous.name,
                    is_paced=not self._is_flush_waiting,
                    wants_ends=wants_ends,
                )
                attempt = self._create_attempt(prepare, links, previous)
                await attempt.cut()
            await attempt.collect()
        uncovered_count = attempt.count_uncovered()
        starts_chain = wants_ends and not uncovered_count
        if starts_chain and self._tails.is_flowing:
            interval_ms = self._long_interval_ms or interval_ms
        point = Point(
            name,
            taken_at_ms,
            expires_at_ms=taken_at_ms + lifetime_ms(interval_ms),
            brokers=attempt.brokers,
            topics=attempt.topics,
            uncovered=attempt.uncovered,
            ends=attempt.ends if starts_chain else None,
        )
        await self._publisher.store(point)
        self._schedule_incomplete_retry(prevents_tails=wants_ends and not starts_chain)
        if previous.name == BEFORE_FIRST_POINT:
            await self._publisher.store_proof_of_first_point(name)
        await self._publisher.announce(
            point, interval_ms, uncovered_count, attempt.describe(attempt.uncovered)
        )
        self._stored_sequence = name.sequence
        await self._publisher.delete_older(name, is_complete=not uncovered_count)

    def _schedule_incomplete_retry(self, *, prevents_tails: bool) -> None:
        if not prevents_tails:
            self._incomplete_retry_s = math.inf
        elif self._incomplete_retry_s == math.inf:
            self._incomplete_retry_s = FIRST_INCOMPLETE_RETRY_S
        else:
            self._incomplete_retry_s = min(2 * self._incomplete_retry_s, self.interval_ms / 1000)

    def _create_attempt(self, prepare: Request, links: Links, previous: Point) -> Attempt:
        """Return the attempt. Raises AttemptError if this broker is no longer the writer."""
        attempt = Attempt(
            prepare,
            links,
            self._view,
            known_topics={**self._vanished, **previous.topics},
            may_omit=previous.uncovered if self._must_keep_coverage(previous) else None,
            yields_to_deletion=not self._has_yielded_to_deletion,
            on_uploading=partial(self._on_uploading, is_paced=prepare.is_paced),
        )
        # The attempt has just captured the leader epochs from the view, and verifies them after the cut. If this
        # broker is the writer in that same view, the verification also proves that it was not deposed.
        if prepare.name.epoch != self._epoch():
            raise AttemptError("another broker takes the points now")
        return attempt

    def _must_keep_coverage(self, previous: Point) -> bool:
        """Whether the next point must cover every partition that the previous one covers."""
        if self._setbacks < MAX_SETBACKS or self._is_retrying_quickly or self._is_terminating:
            return True
        # A smaller point would end the chain of tails, which covers all partitions.
        lifetime_left_ms = previous.expires_at_ms - self._clock.now_ms()
        expires_soon = lifetime_left_ms < (previous.expires_at_ms - previous.taken_at_ms) / LIFETIME_INTERVALS
        return self._tails.may_replace_point and not expires_soon and not self._is_flush_waiting

    async def _turn_off(self, epoch: int) -> None:
        """Withdraw the point. If tails continue it, first take a last point, which uploads the records that they have."""
        can_take_point = self._view.format_version >= FORMAT_6 and self._failures < REPORT_AFTER_FAILURES
        if can_take_point and (await self._publisher.load_previous(epoch)).ends is not None:
            await self._take_point(epoch, self._default_interval_ms)
        else:
            await self._publisher.withdraw(
                epoch, "restore points were turned off", are_points_off=True, interval_ms=0
            )

    async def delete_expired_tails(self) -> None:
        """Delete the tails that outlasted the last point, if points are off now. Raises ObjectStoreError."""
        epoch, points = self._epoch(), points_of(self._view.state)
        were_points_turned_off = bool(points.since_ms) and not points.protects and not self.interval_ms
        if epoch is not None and were_points_turned_off:
            await self._publisher.delete_expired_tails(epoch)

    async def verify(self) -> None:
        """Replace the announced point if a restore could not use it. Raises ObjectStoreError."""
        epoch, announced = self._epoch(), points_of(self._view.state).name
        if epoch is None or not announced:
            return
        damage = await self._publisher.find_damage(announced)
        if damage:
            self.request()
            with contextlib.suppress(*_FAILURES):  # The next scrub repeats this.
                await self._publisher.retract(epoch, announced, damage)
