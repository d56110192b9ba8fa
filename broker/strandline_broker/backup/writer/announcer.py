"""Publishes the state of the tails in the points' annotation on ClusterState (docs/design/backup.md#the-next-point).

The status and the upload deadline depend on the announcement, but the tails do not. It therefore has its own task, which
an unavailable cluster store can delay without harm.
"""

import asyncio
import logging
import math
from typing import TYPE_CHECKING

from strandline_broker.backup.cuts.messages import AttemptError
from strandline_broker.backup.writer.age import Lateness
from strandline_broker.backup.writer.annotation import annotate
from strandline_broker.backup.writer.facts import Wait
from strandline_broker.backup.writer.tail_schedule import TailState
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.stores.store import ClusterStore, StoreError

if TYPE_CHECKING:
    from strandline_broker.backup.writer.terms import Term, Terms
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

RENEWAL_S = 60.0
"""How often a newer time, or another text for a known problem, is announced."""
POLL_INTERVAL_S = 1.0
RETRY_S = 5.0


def is_urgent(announced: TailState, wanted: TailState) -> bool:
    """Return whether an announcement misleads, so that its replacement must not wait for the next renewal."""
    promises_too_much = wanted.tail_at_ms < announced.tail_at_ms
    is_first_tail = bool(wanted.tail_at_ms) and not announced.tail_at_ms
    return (
        promises_too_much
        or is_first_tail
        or wanted.tail_interval_ms != announced.tail_interval_ms
        or bool(wanted.tail_problem) != bool(announced.tail_problem)
        or wanted.lagging != announced.lagging
        or wanted.split_count != announced.split_count
    )


class TailAnnouncer:
    """Keeps the annotation current while this broker is the writer."""

    def __init__(self, terms: Terms, view: ClusterView, store: ClusterStore) -> None:
        self._terms = terms
        self._view = view
        self._store = store

    def _in_view(self) -> TailState:
        points = points_of(self._view.state)
        return TailState(*(getattr(points, name) for name in TailState._fields))

    def _has_work(self, term: Term) -> bool:
        """Whether the term lasts, and tails are on or still announced."""
        return term is self._terms.current() and bool(
            term.tails.interval_ms or self._in_view() != TailState()
        )

    async def run(self) -> None:
        """Announce until cancelled."""
        while True:
            term = await self._terms.next_term()
            if self._has_work(term):
                await self._announce_in(term)
            else:
                await self._terms.wait(Wait(math.inf, "tails are off"))

    async def _announce_in(self, term: Term) -> None:
        # The view may lag behind this broker's own writes, so it is read only at first. A new writer renews at once.
        announced, renew_at = self._in_view(), 0.0
        is_announced_late = points_of(self._view.state).are_tails_late
        lateness = Lateness(is_late=is_announced_late)
        while self._has_work(term):
            facts, report = self._terms.facts(), self._terms.report()
            wanted, now = term.tails.announcement(facts), facts.now
            if report is not None:
                lateness.observe(report.age_s, term.tails.interval_ms, now)
            is_late = report is not None and lateness.is_late
            is_renewal_due = now >= renew_at and wanted != self._in_view()
            has_news = wanted is not None and (is_renewal_due or is_urgent(announced, wanted))
            if has_news or is_late != is_announced_late:
                # The verdict must not wait for a new writer that cannot load the chain.
                fields = wanted._asdict() if wanted is not None else {}
                try:
                    await annotate(
                        self._store, self._view.cluster_name, term.epoch, are_tails_late=is_late, **fields
                    )
                except (StoreError, AttemptError) as error:
                    logger.info("the tails cannot be announced: %s", error)
                    await asyncio.sleep(RETRY_S)
                else:
                    is_announced_late = is_late
                    if wanted is not None:
                        announced, renew_at = wanted, now + RENEWAL_S
            await asyncio.sleep(POLL_INTERVAL_S)
