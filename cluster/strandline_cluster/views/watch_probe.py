"""Confirms that a view's watch of the PartitionSets works, at the cost of one read instead of a list.

A watch can stall without an error, so `ClusterView` lists all objects periodically. In a large cluster, the list of the
slices is expensive, and every broker needs it. The probe replaces most of these lists
(docs/design/cluster.md#kubernetes-as-the-store).

It relies on order: a watch delivers the changes of all slices in the order in which they were written. If the watch has
delivered one change, it has therefore delivered every earlier one. The operator changes one agreed slice, the *probed
slice*, every minute, so that there is always a recent change to look for:

    time 0    the probe reads the slice from the store, and gets version 100
    time 20   the operator changes the slice, which gets version 150
    time 45   the probe reads version 150, and waits until the watch has delivered that version

Version 150 was written after the read at time 0. The view thus has every change from before time 0, just as if it had
listed then, and its next list is postponed. Only this process's clock is involved. If the watch does not deliver the
version in time, it has stalled, and the view lists at once. If the slice never changes, as while no operator runs, the
probe confirms nothing, and the view lists on its usual schedule.

`WatchProbe.catch_up` is for a broker that needs this confirmation now. It changes the slice itself if necessary.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, Protocol

from strandline_cluster.model import PARTITION_SET, PartitionSet
from strandline_cluster.stores.patches import swap_annotation
from strandline_cluster.stores.store import ClusterStore, Conflict, StoreError

ANNOTATION_WATCH_PROBE: Final = "strandline.io/watch-probe"
"""The annotation that is rewritten to give the probed slice a new version. Its value has no meaning."""
PROBE_INTERVAL_S: Final = 60.0
"""The longest pause between two probes, and also how long a probe waits for the watch."""
CATCH_UP_TIMEOUT_S: Final = 10.0
"""How long `WatchProbe.catch_up` tries before it leaves the caller to list."""
# Many brokers may call `catch_up` at once, and one change of the slice serves them all. Each therefore waits for a random
# time up to this limit, and writes only if no other broker has.
_WRITE_DELAY_S: Final = 1.0


class ProbedView(Protocol):
    """The part of `ClusterView` that the probe uses."""

    @property
    def probed_slice(self) -> PartitionSet | None:
        """The slice that the operator changes, or None if no probe is needed or possible."""

    def report_current(self, kind: str, as_of: float) -> None:
        """Postpone the periodic list, because the view has every change from before the event-loop time `as_of`."""

    def report_stalled(self, kind: str, as_of: float) -> None:
        """List now, because the watch has not delivered a change that the store had at the event-loop time `as_of`."""


class _Recording(NamedTuple):
    """The versions of one slice that the view has had since a `probe` or `catch_up` began, in order.

    The view's current version would not be enough, because the watch may pass the awaited version before the check looks.
    """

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
        # `note` sets this event for a change of any slice. `_wait_until` clears it, waits, and then tests its condition
        # again.
        self._slice_changed = asyncio.Event()
        # One entry for each running `probe` or `catch_up`.
        self._recordings: dict[object, _Recording] = {}
        # The read of the last successful probe.
        self._previous_read: _SliceRead | None = None

    def note(self, changed: PartitionSet) -> None:
        """Record that the view has a new version of a slice. The view calls this for every slice that changes."""
        for recording in self._recordings.values():
            if recording.slice_name == changed.name:
                recording.versions.append(changed.resource_version)
        self._slice_changed.set()

    async def run(self) -> None:
        """Probe until cancelled."""
        while True:
            await self._wait_until(lambda: self._view.probed_slice is not None)
            await asyncio.sleep(PROBE_INTERVAL_S * self._rng.uniform(0.5, 1.0))
            await self.probe()

    async def probe(self) -> None:
        """Check the watch once, and report to the view if it is current or has stalled.

        Nothing is reported if the store cannot be read, or if there is no earlier read with another version to compare
        with.
        """
        probed = self._view.probed_slice
        if probed is None:
            return
        started_at = asyncio.get_running_loop().time()
        try:
            with self._record_versions(probed) as delivered:
                stored = await self._store.get(PARTITION_SET, probed.name)
                version = stored["metadata"]["resourceVersion"]
                # The timeout is long, because watches may lag when the API server is overloaded. A list from every broker
                # would then make them lag even more.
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
        """Wait until the view has every change of every slice that was written before this call.

        This may write to the probed slice. Returns False if the caller must list instead, because there is no probed slice,
        a request failed, or the watch did not deliver in time.
        """
        probed = self._view.probed_slice
        if probed is None:
            return False
        try:
            with self._record_versions(probed) as delivered:
                async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                    await self._wait_for_later_version(probed.name, delivered)
        except StoreError, TimeoutError:
            return False
        return True

    async def _wait_for_later_version(self, name: str, delivered: list[str]) -> None:
        """Read the slice, and wait until the watch delivers a later version of it. Write such a version if none arrives.

        The version that was read proves nothing, because it may be old, and other slices may have changed since. Its
        successor was written after the read, so the watch delivers it after all changes from before the read.
        """
        obj = await self._store.get(PARTITION_SET, name)

        def has_later_version() -> bool:
            # Any version but the last one in `delivered` has been followed by a later one.
            return obj["metadata"]["resourceVersion"] in delivered[:-1]

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._rng.uniform(0.0, _WRITE_DELAY_S)):
                await self._wait_until(has_later_version)
        if not has_later_version():
            value = f"{self._rng.getrandbits(64):016x}"
            with contextlib.suppress(Conflict):  # another writer's change serves as well
                await swap_annotation(self._store, PARTITION_SET, obj, ANNOTATION_WATCH_PROBE, value)
            await self._wait_until(has_later_version)

    @contextlib.contextmanager
    def _record_versions(self, probed: PartitionSet) -> Iterator[list[str]]:
        """Yield a list that starts with the view's version of the slice. During the block, `note` appends each new one."""
        key = object()
        delivered = [probed.resource_version]
        self._recordings[key] = _Recording(probed.name, delivered)
        try:
            yield delivered
        finally:
            del self._recordings[key]

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self._slice_changed.clear()
            await self._slice_changed.wait()
