"""Keeps the pins of a broker's archivers current, so that they delete no object that a restore point needs (design 7.8).

An object is *condemned* once the partition's manifest no longer references it. The newest restore point may still need it,
so each archiver has `Pins` that say which condemned objects it may delete. A new archiver may delete none.

A cluster without points pays one read of ClusterState after each change of leadership.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING

from strandline_cluster.model import CLUSTER_STATE, ClusterState, cluster_state_name
from strandline_cluster.restore_points import points_of
from strandline_cluster.store import StoreError
from strandline_tiered.formats.keys import PointName
from strandline_tiered.protocol.point_pins import Pins

if TYPE_CHECKING:
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.cache import Change
    from strandline_cluster.store import ClusterStore
    from strandline_cluster.view import ClusterView

logger = logging.getLogger(__name__)

MIN_UPDATE_INTERVAL_S = 0.5


class PinKeeper:
    """Applies the transitions of `Pins` to every archiver. Create it before the first archiver starts."""

    def __init__(self, tiering: Tiering, view: ClusterView, store: ClusterStore) -> None:
        self._tiering = tiering
        self._view = view
        self._store = store
        self._changed = asyncio.Event()
        tiering.on_archiver = self._pin_all_objects
        view.on_change(self._on_change)

    def _pin_all_objects(self, archiver: Archiver) -> None:
        archiver.set_pins(Pins())
        self._changed.set()

    def _on_change(self, change: Change) -> None:
        if change.kind == CLUSTER_STATE:
            self._changed.set()

    def mark(self, attempt: PointName, stored: PointName) -> None:
        """Mark the objects that are condemned now. They become deletable when the point of `attempt` is stored.

        The previous point is `stored`. If attempts follow each other without a pause, the view learns that too late.
        """
        for archiver in self._tiering.all_archivers():
            pins = archiver.pins.with_point(stored)
            archiver.set_pins(pins.with_attempt(attempt, archiver.state.condemned))
        self._changed.set()

    async def run(self) -> None:
        """Update the pins until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            try:
                await self._update()
            except StoreError as error:
                logger.debug("deletions in the bucket wait, because ClusterState cannot be read: %s", error)
                self._changed.set()
            await asyncio.sleep(MIN_UPDATE_INTERVAL_S)

    async def _update(self) -> None:
        points = points_of(self._view.state)
        if not points.protects:
            await self._unpin_if_points_are_off()
        elif points.name:
            for archiver in self._tiering.all_archivers():
                archiver.set_pins(archiver.pins.with_point(PointName(*points.name)))

    async def _unpin_if_points_are_off(self) -> None:
        """Let the archivers delete freely if the store confirms that no point protects objects. Raises StoreError."""
        # The archivers that still pin objects, each with its pins from before the read.
        waiting = [
            (archiver, archiver.pins)
            for archiver in self._tiering.all_archivers()
            if archiver.pins.deletable is not None
        ]
        if not waiting:
            return
        # The view may be older than the election, because watches of different kinds are not ordered.
        obj = await self._store.get(CLUSTER_STATE, cluster_state_name(self._view.cluster_name))
        if not points_of(ClusterState.from_object(obj)).protects:
            for archiver, before_read in waiting:
                archiver.set_pins(archiver.pins.with_points_off(before_read))
