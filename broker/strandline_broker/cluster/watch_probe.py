"""Confirms that a watch of many PartitionSets is current, without listing them (design section 3.5).

The operator changes one slice every minute. The probe reads that slice from the store, and waits for the watch to deliver
the same version. A watch delivers events in order, so the view then has every earlier change of every slice. The read
alone does not tell when that version was written, so the probe compares it with its previous read. No clocks are compared.

A slice that does not change, as under an older operator, confirms nothing, and the view lists as it does without a probe.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Final, Protocol

from strandline_broker.cluster.model import PARTITION_SET, PartitionSet
from strandline_broker.cluster.store import ClusterStore, StoreError

ANNOTATION_WATCH_PROBE: Final = "strandline.io/watch-probe"
PROBE_INTERVAL_S: Final = 60.0


class ProbedView(Protocol):
    """The part of `ClusterView` that the probe uses."""

    @property
    def probed_slice(self) -> PartitionSet | None:
        """The slice that the operator changes, or None if no probe is needed or possible."""

    def report_current(self, kind: str, as_of: float) -> None:
        """Postpone the periodic list."""

    def report_stalled(self, kind: str, as_of: float) -> None:
        """List now."""


class WatchProbe:
    """Postpones the periodic list of PartitionSets while the watch is current, and advances it if the watch stalls."""

    def __init__(self, view: ProbedView, store: ClusterStore, rng: random.Random) -> None:
        self._view = view
        self._store = store
        self._rng = rng
        self._slice_changed = asyncio.Event()
        # During a probe: the slice's name, and its versions that the view has had since before the read.
        self._name: str | None = None
        self._delivered: set[str] = set()
        # The version that the last probe read, and the event-loop time before that read.
        self._previous: tuple[str, float] | None = None

    def note(self, part: PartitionSet) -> None:
        """Record that the view has a new version of a slice."""
        if part.name == self._name:
            self._delivered.add(part.resource_version)
        self._slice_changed.set()

    async def run(self) -> None:
        """Probe until cancelled."""
        while True:
            await self._wait_until(lambda: self._view.probed_slice is not None)
            await asyncio.sleep(PROBE_INTERVAL_S * self._rng.uniform(0.5, 1.0))
            await self.probe()

    async def probe(self) -> None:
        """Probe once."""
        if (part := self._view.probed_slice) is None:
            return
        began = asyncio.get_running_loop().time()
        self._name, self._delivered = part.name, {part.resource_version}
        try:
            version = (await self._store.get(PARTITION_SET, part.name))["metadata"]["resourceVersion"]
            # The wait is long, because lists by all brokers would make a watch that lags under load lag more.
            async with asyncio.timeout(PROBE_INTERVAL_S):
                await self._wait_until(lambda: version in self._delivered)
        except StoreError:
            return  # the periodic list stays due
        except TimeoutError:
            self._view.report_stalled(PARTITION_SET, began)
            return
        finally:
            self._name = None
        if self._previous is not None and self._previous[0] != version:
            self._view.report_current(PARTITION_SET, self._previous[1])
        self._previous = version, began

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._slice_changed.clear()
            await self._slice_changed.wait()
