"""Keeps a broker from deleting objects in the bucket that the newest restore point still needs.

When retention or compaction drops an object from a partition's manifest, the object is *condemned*. The newest restore
point may name an older manifest that still has the object, so the deletion must wait for a newer point. Each archiver
tracks this in its `Pins`:

    condemned --an attempt to take a point begins--> marked --that attempt's point is stored--> deletable

`PinKeeper` tells all archivers of a broker about these events. If points are off, every condemned object is deletable. A
new archiver does not know whether they are, and deletes nothing until it is told. A cluster without points therefore
pays one read of ClusterState after each change of leadership.

A point releases objects in all partitions at once. The pins change immediately, but each archiver acts on them only in its
turn. It consults the pins of that moment, so a delayed deletion cannot overtake a new pin, and a new mark loses no
release. See docs/design/backup.md#restore-points.
"""

import asyncio
import logging
import math
from typing import TYPE_CHECKING

from strandline_broker.tiering.pacing import gap_within
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import CLUSTER_STATE, ClusterState, cluster_state_name
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_tiered.formats.keys import PointName
from strandline_tiered.protocol.point_pins import Pins

if TYPE_CHECKING:
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

MIN_UPDATE_INTERVAL_S = 0.5
"""The pause after each update, so that a burst of new archivers shares few reads of ClusterState."""
DELETING_SHARE = 0.25
"""The share of the interval between points within which the archivers take their turns to delete."""
MAX_DELETING_PERIOD_S = 120.0
"""The upper limit of that time, which also applies without points."""


class PinKeeper:
    """Applies the transitions of `Pins` to every archiver. Create it before the first archiver starts."""

    def __init__(self, tiering: Tiering, view: ClusterView, store: ClusterStore) -> None:
        self._tiering = tiering
        self._view = view
        self._store = store
        self._changed = asyncio.Event()
        """Wakes `run`. It is set when an archiver starts, an attempt begins, ClusterState changes or an update must be
        retried.
        """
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

        `stored` is the previous point, which releases the objects that were marked for it. Normally the view reports
        that point. But if attempts follow each other without a pause, the new marks would replace the old ones before it
        does.
        """
        self._set_pins(
            {
                archiver: archiver.pins.with_point(stored).with_attempt(attempt, archiver.state.condemned)
                for archiver in self._tiering.all_archivers()
            }
        )
        self._changed.set()

    def _set_pins(self, new_pins: dict[Archiver, Pins]) -> None:
        """Replace the pins, and give a turn to each archiver that may now delete more objects."""
        released = []
        for archiver, pins in new_pins.items():
            if archiver.state.condemned and pins.releases_more_than(archiver.pins):
                released.append(archiver)
            archiver.set_pins(pins)
        interval_s = points_of(self._view.state).interval_ms / 1000 or math.inf
        gap_s = gap_within(min(DELETING_SHARE * interval_s, MAX_DELETING_PERIOD_S), len(released))
        for archiver in released:
            self._tiering.in_turn("deletions", archiver, archiver.delete_unpinned, gap_s)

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
            stored, archivers = PointName(*points.name), self._tiering.all_archivers()
            self._set_pins({archiver: archiver.pins.with_point(stored) for archiver in archivers})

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
        # The view is not proof enough. Watches of different kinds are not ordered, so the view may show this broker as a
        # partition's new leader, and yet have a ClusterState from before points were turned on.
        obj = await self._store.get(CLUSTER_STATE, cluster_state_name(self._view.cluster_name))
        if not points_of(ClusterState.from_object(obj)).protects:
            self._set_pins(
                {archiver: archiver.pins.with_points_off(before_read) for archiver, before_read in waiting}
            )
