"""Gives each of a broker's epochs as the writer its own schedules, and supplies their facts.

The writer is the leader of partition 0 of `__consumer_offsets`. A *term* is one epoch in that role. Points and tails are
named by the epoch and a sequence number, so those of a new writer outrank those of its predecessor. Nothing that a schedule
has counted outlives its term.
"""

import asyncio
import logging
import math
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.writer.age import has_leader, lag_age_s
from strandline_broker.backup.writer.facts import Facts, Wait
from strandline_broker.backup.writer.point_schedule import PointSchedule, PointSettings
from strandline_broker.backup.writer.tail_schedule import Ended, TailReport, TailSchedule
from strandline_broker.seams.waiting import wait_for_event
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, TRANSACTION_STATE

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

MIN_INTERVAL_MS = 1_000
DEFAULT_INTERVAL_RANGE_MS = (60_000, 24 * 3_600_000)
"""The limits of the default interval, which is otherwise the longest time that a record may wait for its upload."""
_MIN_WAIT_S = 0.001
"""A timer can fire slightly early, and the remaining time may be too short to move the clock."""


class Term(NamedTuple):
    """One epoch as the writer."""

    epoch: int
    points: PointSchedule
    tails: TailSchedule


class Terms:
    """The terms of one broker. `epoch` returns its epoch as the writer, or None while another broker is the writer."""

    def __init__(
        self,
        config: BrokerConfig,
        view: ClusterView,
        epoch: Callable[[], int | None],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._config = config
        self._view = view
        self._epoch = epoch
        self._clock = clock
        self._rng = rng
        shortest_ms, longest_ms = DEFAULT_INTERVAL_RANGE_MS
        default_ms = min(max(config.tiering_max_unuploaded_age_ms, shortest_ms), longest_ms)
        self._settings = PointSettings(config.tiering_tail_span_ms, default_ms)
        self._term: Term | None = None
        # It is set and replaced whenever a schedule may have another step.
        self._changed = asyncio.Event()
        view.on_change(lambda _: self.wake())

    def current(self) -> Term | None:
        """Return the term of the present epoch, or None unless this broker is the writer."""
        epoch = self._epoch()
        if epoch is None or self._view.state is None or not self._view.leases:
            self._term = None
        elif self._term is None or self._term.epoch != epoch:
            facts = self.facts()
            tails = TailSchedule(self._config.tail_interval_ms, facts, self._rng)
            self._term = Term(epoch, PointSchedule(self._settings, tails, facts, self._rng), tails)
        return self._term

    async def next_term(self) -> Term:
        """Return the current term as soon as there is one."""
        while (term := self.current()) is None:
            await self._changed.wait()
        return term

    def facts(self) -> Facts:
        """Return the facts of this moment."""
        clock, cluster = self._clock, self._view.cluster
        return Facts(
            clock.monotonic(),
            clock.now_ms(),
            clock.earliest_ms(),
            self._point_interval_ms(),
            points_of(self._view.state),
            is_terminating=cluster is None or cluster.meta.deletion_timestamp is not None,
        )

    def _point_interval_ms(self) -> int:
        config, view = self._config, self._view
        # The setting is 0 for off, positive for an explicit interval and negative for the default.
        configured_ms = config.tiering_restore_point_interval_ms
        if configured_ms >= 0:
            return max(configured_ms, MIN_INTERVAL_MS) if configured_ms else 0
        # Without tails, only transactions need points.
        uses_transactions = TRANSACTION_STATE in view.topics or (view.state and view.state.uses_transactions)
        return self._settings.default_interval_ms if uses_transactions or config.tail_interval_ms else 0

    def wake(self) -> None:
        """End all waits. Call this after a request, and after an outcome that concerns the other schedule."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait(self, wait: Wait) -> None:
        """Wait until a schedule may have another step."""
        seconds = max(wait.until - self._clock.monotonic(), _MIN_WAIT_S)
        await wait_for_event(self._changed, None if seconds == math.inf else seconds)

    def request_point(self) -> None:
        """Begin an attempt as soon as possible, if this broker is the writer."""
        if (term := self.current()) is not None:
            term.points.request()
            self.wake()

    def end_chain(self, term: Term, ended: Ended) -> None:
        """Stop the tails until the next point."""
        if term.tails.chain is not None:
            logger.warning("tails stop until the next restore point, because %s", ended.reason)
        term.tails.end_chain(ended)
        self.wake()

    def report(self) -> TailReport | None:
        """Return the metrics, or None if tails are off or another broker reports them."""
        term, facts = self.current(), self.facts()
        if term is None:
            return self._report_without_writer(facts)
        report = term.tails.report(facts)
        if report is None:
            return None
        return report._replace(age_s=max(report.age_s, lag_age_s(term.tails.chain, self._view, facts.now_ms)))

    def _report_without_writer(self, facts: Facts) -> TailReport | None:
        """Report the last announcement if tails have stopped because no broker is the writer."""
        points = facts.announced
        overdue_at_ms = points.overdue_at_ms(suspension_of(self._view.state).woke_at_ms)
        if not points.tail_interval_ms or facts.now_ms < overdue_at_ms:
            return None
        if has_leader(self._view, CONSUMER_OFFSETS, 0):
            return None
        age_ms = facts.now_ms - (points.restorable_at_ms or points.since_ms)
        return TailReport(age_ms / 1000, points.tail_interval_ms / 1000, 0, points.lagging_count)
