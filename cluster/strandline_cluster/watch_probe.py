"""Confirms that a watch of many PartitionSets is current, without listing them (design section 3.5).

The operator changes one slice every minute. The probe reads that slice from the store, and waits for the watch to deliver
the same version. A watch delivers events in order, so the view then has every earlier change of every slice. The read
alone does not tell when that version was written, so the probe compares it with its previous read. No clocks are compared.

A slice that does not change, as under an older operator, confirms nothing, and the view lists as it does without a probe.

`catch_up` uses the same slice when a broker cannot wait for the operator: any version that follows the one just read was
written after the read.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, Protocol

from strandline_cluster.model import PARTITION_SET, PartitionSet
from strandline_cluster.patches import swap_annotation
from strandline_cluster.store import ClusterStore, Conflict, StoreError

ANNOTATION_WATCH_PROBE: Final = "strandline.io/watch-probe"
PROBE_INTERVAL_S: Final = 60.0
CATCH_UP_TIMEOUT_S: Final = 10.0
# A broker waits for up to this time for another broker's change of the slice before it writes its own.
_WRITE_DELAY_S: Final = 1.0


class ProbedView(Protocol):
    """The part of `ClusterView` that the probe uses."""

    @property
    def probed_slice(self) -> PartitionSet | None:
        """The slice that the operator changes, or None if no probe is needed or possible."""

    def report_current(self, kind: str, as_of: float) -> None:
        """Postpone the periodic list."""

    def report_stalled(self, kind: str, as_of: float) -> None:
        """List now."""


class _Recording(NamedTuple):
    """The versions of one slice that the view has had since a check began, in order."""

    slice_name: str
    versions: list[str]


class _SliceRead(NamedTuple):
    """The version that a probe read from the store, and the event-loop time before that read."""

    version: str
    started_at: float


class WatchProbe:
    """Postpones the periodic list of PartitionSets while the watch is current, and advances it if the watch stalls."""

    def __init__(self, view: ProbedView, store: ClusterStore, rng: random.Random) -> None:
        self._view = view
        self._store = store
        self._rng = rng
        self._slice_changed = asyncio.Event()
        # One entry for each running `probe` or `catch_up`.
        self._recordings: dict[object, _Recording] = {}
        self._previous_read: _SliceRead | None = None

    def note(self, part: PartitionSet) -> None:
        """Record that the view has a new version of a slice."""
        for recording in self._recordings.values():
            if recording.slice_name == part.name:
                recording.versions.append(part.resource_version)
        self._slice_changed.set()

    async def run(self) -> None:
        """Probe until cancelled."""
        while True:
            await self._wait_until(lambda: self._view.probed_slice is not None)
            await asyncio.sleep(PROBE_INTERVAL_S * self._rng.uniform(0.5, 1.0))
            await self.probe()

    async def probe(self) -> None:
        """Probe once."""
        part = self._view.probed_slice
        if part is None:
            return
        started_at = asyncio.get_running_loop().time()
        try:
            with self._recording(part) as delivered:
                stored = await self._store.get(PARTITION_SET, part.name)
                version = stored["metadata"]["resourceVersion"]
                # The wait is long, because lists by all brokers would make a watch that lags under load lag more.
                async with asyncio.timeout(PROBE_INTERVAL_S):
                    await self._wait_until(lambda: version in delivered)
        except StoreError:
            return  # the periodic list stays due
        except TimeoutError:
            self._view.report_stalled(PARTITION_SET, started_at)
            return
        previous = self._previous_read
        if previous is not None and previous.version != version:
            # The delivered version was written after the previous read, so the view has every change from before that read.
            self._view.report_current(PARTITION_SET, previous.started_at)
        self._previous_read = _SliceRead(version, started_at)

    async def catch_up(self) -> bool:
        """Wait until the view has all earlier changes of all slices. Return False if the caller must list instead."""
        part = self._view.probed_slice
        if part is None:
            return False
        try:
            with self._recording(part) as delivered:
                async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                    await self._pass_current_version(part.name, delivered)
        except (StoreError, TimeoutError):
            return False
        return True

    async def _pass_current_version(self, name: str, delivered: list[str]) -> None:
        """Wait until the view has a later version of the slice than the store has now. Write one if necessary."""
        obj = await self._store.get(PARTITION_SET, name)

        def has_passed() -> bool:
            # Any version but the last one in `delivered` has been followed by a later one.
            return obj["metadata"]["resourceVersion"] in delivered[:-1]

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._rng.uniform(0.0, _WRITE_DELAY_S)):
                await self._wait_until(has_passed)
        if not has_passed():
            value = f"{self._rng.getrandbits(64):016x}"
            with contextlib.suppress(Conflict):  # another writer's change serves as well
                await swap_annotation(self._store, PARTITION_SET, obj, ANNOTATION_WATCH_PROBE, value)
            await self._wait_until(has_passed)

    @contextlib.contextmanager
    def _recording(self, part: PartitionSet) -> Iterator[list[str]]:
        """Yield a list to which `note` appends the versions of the slice."""
        key = object()
        delivered = [part.resource_version]
        self._recordings[key] = _Recording(part.name, delivered)
        try:
            yield delivered
        finally:
            del self._recordings[key]

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._slice_changed.clear()
            await self._slice_changed.wait()
