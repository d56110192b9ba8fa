"""Publishes the state of the tails in the points' annotation on ClusterState (docs/design/tails.md#the-span).

The status and the upload deadline depend on the announcement, but the tails do not. It therefore has its own task, which
an unavailable cluster store can delay without harm.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING

from strandline_broker.tiering.points.annotation import annotate
from strandline_broker.tiering.points.messages import AttemptError
from strandline_broker.tiering.tails.keeper import TailState
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.stores.store import StoreError

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.tails.keeper import TailKeeper
    from strandline_cluster.stores.store import ClusterStore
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
        or wanted.are_tails_too_large != announced.are_tails_too_large
    )


class TailAnnouncer:
    """Keeps the annotation current while `epoch` returns this broker's epoch as the writer."""

    def __init__(
        self,
        tails: TailKeeper,
        view: ClusterView,
        store: ClusterStore,
        epoch: Callable[[], int | None],
        clock: Clock,
    ) -> None:
        self._tails = tails
        self._view = view
        self._store = store
        self._epoch = epoch
        self._clock = clock

    def _in_view(self) -> TailState:
        points = points_of(self._view.state)
        return TailState(
            points.tail_interval_ms, points.tail_at_ms, points.tail_problem, points.are_tails_too_large
        )

    def _has_work(self) -> bool:
        """Whether this broker is the writer, and tails are on or still announced."""
        if not self._tails.interval_ms and self._in_view() == TailState():
            return False
        return self._epoch() is not None and self._view.state is not None and bool(self._view.leases)

    async def run(self) -> None:
        """Announce until cancelled."""
        while True:
            await self._view.wait_until(lambda _: self._has_work())
            epoch = self._epoch()
            assert epoch is not None, "this broker is the writer"
            await self._announce_in(epoch)

    async def _announce_in(self, epoch: int) -> None:
        # The view may lag behind this broker's own writes, so it is read only at first. A new writer renews at once.
        announced, renew_at = self._in_view(), 0.0
        while epoch == self._epoch() and self._has_work():
            wanted, now = self._tails.state(), self._clock.monotonic()
            is_renewal_due = now >= renew_at and wanted != self._in_view()
            if wanted is not None and (is_renewal_due or is_urgent(announced, wanted)):
                try:
                    await annotate(self._store, self._view.cluster_name, epoch, **wanted._asdict())
                except (StoreError, AttemptError) as error:
                    logger.info("the tails cannot be announced: %s", error)
                    await asyncio.sleep(RETRY_S)
                else:
                    announced, renew_at = wanted, now + RENEWAL_S
            await asyncio.sleep(POLL_INTERVAL_S)
