"""An informer, which keeps a `ClusterCache` current with the store.

For each kind of object, `ClusterView` lists the objects and then watches for changes. It lists again when the store's
history has expired, after every failure, and periodically. A kind is *fresh* from a successful list until the next failed
request. While the store is unavailable, the view keeps the last known state (invariant 3).

A list of the PartitionSets (slices) of a large cluster takes many seconds. `WatchProbe` therefore postpones the periodic
list while it can show that the watch works. The view also keeps applying events while it lists or waits for its turn.

A store that was restored from a backup is older than the view. A broker's view therefore has a `ViewGuard`, which checks
the lists and events before they are applied, and *freezes* the view if the store turns out to be an older copy. A frozen
view keeps its objects and follows only the Leases, until `thaw` is called.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import random
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple, Protocol

from strandline_cluster.backoff import Backoff
from strandline_cluster.cache import Change, ClusterCache, ParsedObject, Typed
from strandline_cluster.model import (
    ACCESS_RULES,
    CLUSTER,
    CLUSTER_STATE,
    KINDS,
    LEASE,
    PARTITION_SET,
    REBALANCE,
    TOPIC,
    WRITTEN_BACK_KINDS,
    BrokerLease,
    FrozenView,
    PartitionSet,
)
from strandline_cluster.store import ClusterStore, Event, EventType, Gone, PagedStore, Unavailable
from strandline_cluster.watch_probe import WatchProbe

logger = logging.getLogger(__name__)

BROKER_KINDS: Final = (LEASE, CLUSTER, CLUSTER_STATE, PARTITION_SET, ACCESS_RULES)
CONTROLLER_KINDS: Final = (LEASE, CLUSTER, CLUSTER_STATE, PARTITION_SET, TOPIC, REBALANCE)
# A frozen view keeps these kinds as they are.
_FROZEN_KINDS: Final = (CLUSTER, *WRITTEN_BACK_KINDS)
# Elections do not need these kinds, so a missing CRD for one of them must not make the view stale.
_OPTIONAL_KINDS: Final = frozenset({REBALANCE, ACCESS_RULES})

# A watch that lasted at least this long is considered to have started successfully.
_SHORT_WATCH_S: Final = 10.0

# The probe postpones a list by at most this many intervals (six hours). A store that was restored from a backup without
# any failed request could otherwise differ from the view permanently.
_MAX_POSTPONED_INTERVALS: Final = 72
# Time for each slice of a list, which an API server that reads from etcd needs under load.
_LIST_S_PER_SLICE: Final = 0.03
# Lists that all brokers start for one reason are spread over this time for each broker and slice, up to a limit.
_SPREAD_S_PER_SLICE: Final = 0.0003
_MAX_SPREAD_S: Final = 30.0

ChangeCallback = Callable[[Change], None]


class ViewGuard(Protocol):
    """Calls `ClusterView.freeze` before the view would apply an object of an older store."""

    async def check(self) -> None:
        """Check the store after a list, or the first event of a watch, has arrived. Raises Unavailable."""

    def examine(self, kind: str, name: str, stored: Typed | None) -> None:
        """Check a version of an object before it is applied. None means that the object is about to be removed."""


class _FrozenError(Exception):
    """Ends the list or the watch whose result a frozen view must not apply."""


class Listing(NamedTuple):
    """Lists of all kinds that a frozen view does not follow, and the version of each list."""

    objects: dict[str, list[ParsedObject]]
    versions: dict[str, str]

    def partition_sets(self) -> Iterator[PartitionSet]:
        """Yield the well-formed PartitionSets."""
        values = (parsed.value for parsed in self.objects[PARTITION_SET])
        return (value for value in values if isinstance(value, PartitionSet))


@dataclasses.dataclass(slots=True)
class _ListSchedule:
    """When a kind was listed and when its next list is due, in event-loop time, and its jittered interval."""

    listed_at: float
    due_at: float
    interval_s: float


class ClusterView(ClusterCache):
    """A `ClusterCache` that `run` keeps current.

    `relist_interval_s` is how long a watch is trusted before a list confirms it. Callbacks run in order on the event loop,
    after the whole list or event has been applied. They must be quick, such as setting a flag or waking a task.
    """

    def __init__(
        self,
        store: ClusterStore,
        cluster: str,
        *,
        kinds: Iterable[str] = BROKER_KINDS,
        rng: random.Random | None = None,
        relist_interval_s: float = 300.0,
        broker_id: int | None = None,
    ) -> None:
        super().__init__(cluster, broker_id)
        self._store = store
        self._kinds = tuple(kinds)
        assert all(kind in KINDS for kind in self._kinds)
        self._rng = rng if rng is not None else random.SystemRandom()
        self._relist_interval_s = relist_interval_s
        self._callbacks: list[ChangeCallback] = []
        # The futures of the running `wait_until` calls. The dict serves as an ordered set.
        self._waiters: dict[asyncio.Future[None], None] = {}
        # The kinds that have been listed, and for which no request has failed since.
        self._fresh: set[str] = set()
        # The kinds for which a request has failed at least once.
        self._failed: set[str] = set()
        # Event-loop time since which all required kinds have been current, or None while the store is unavailable. The
        # controller declares no broker dead until one Lease duration after this time.
        self.fresh_since: float | None = None
        # Consecutive failures since the last successful list.
        self.failures = 0
        # The lists of each kind are numbered from 1. These are the numbers of the last list that was started, of the last
        # one that was applied, and of the one that `refresh` waits for.
        self._lists_started = dict.fromkeys(self._kinds, 0)
        self._last_list_applied = dict.fromkeys(self._kinds, 0)
        self._list_required = dict.fromkeys(self._kinds, 0)
        # The timeout around the running watch of each kind. Its expiry ends the watch and starts a list.
        self._watch_scopes: dict[str, asyncio.Timeout] = {}
        self._schedules: dict[str, _ListSchedule] = {}
        # The store's version up to which the PartitionSets are applied, or None if no watch can resume from it.
        self._slices_version: str | None = None
        self.probe = WatchProbe(self, store, self._rng)
        # Event-loop time at which each broker's Lease was seen to change, by broker id.
        self._lease_changed_at: dict[int, float] = {}
        self._guard: ViewGuard | None = None
        # The timeout around `_follow` for each of `_FROZEN_KINDS`. It has no deadline until `freeze` makes it expire.
        self._follow_scopes: dict[str, asyncio.Timeout] = {}

    async def run(self) -> None:
        """Track the store until cancelled. Store failures are retried, not raised."""
        try:
            async with asyncio.TaskGroup() as group:
                for kind in self._kinds:
                    follow = self._follow_unless_frozen if kind in _FROZEN_KINDS else self._follow
                    group.create_task(follow(kind), name=f"cluster-view-{kind}")
                if PARTITION_SET in self._kinds:
                    group.create_task(self.probe.run(), name="cluster-view-probe")
        finally:
            self._fresh.clear()
            self.fresh_since = None

    def on_change(self, callback: ChangeCallback) -> Callable[[], None]:
        """Register `callback` for all future changes, and return a function that unregisters it."""
        self._callbacks.append(callback)
        return lambda: self._callbacks.remove(callback)

    def relay(self, change: Change) -> None:
        """Pass a change from another namespace to this view's callbacks and waiters, without storing it."""
        self._deliver([change])

    async def wait_until(
        self, predicate: Callable[[ClusterView], bool], timeout_s: float | None = None
    ) -> None:
        """Return as soon as `predicate(view)` is true. Raises TimeoutError after `timeout_s` seconds."""
        async with asyncio.timeout(timeout_s):
            while not predicate(self):
                waiter = asyncio.get_running_loop().create_future()
                self._waiters[waiter] = None
                try:
                    await waiter
                finally:
                    del self._waiters[waiter]

    async def wait_fresh(self, timeout_s: float | None = None) -> None:
        """Return once every kind was listed from the store. Raises TimeoutError after `timeout_s` seconds."""
        await self.wait_until(lambda view: view.fresh_since is not None, timeout_s)

    async def refresh(self, kind: str) -> bool:
        """Relist a kind and restart its watch, so that a lagging watch is not mistaken for an absence of changes.

        Returns True once a list that started after this call has been applied, or False if the store is unavailable.
        """
        list_number = self._lists_started[kind] + 1
        self._list_required[kind] = list_number
        watch = self._watch_scopes.get(kind)
        if watch is not None and not watch.expired():
            watch.reschedule(asyncio.get_running_loop().time())
        self._wake()
        await self.wait_until(
            lambda view: not view._can_list(kind) or view._last_list_applied[kind] >= list_number
        )
        return self._last_list_applied[kind] >= list_number

    def _can_list(self, kind: str) -> bool:
        return self.follows(kind) if self.is_frozen else self.fresh_since is not None

    def report_current(self, kind: str, as_of: float) -> None:
        """Postpone the periodic list of a kind, whose watch has delivered all changes before the loop time `as_of`."""
        schedule = self._schedules.get(kind)
        if schedule is None:
            return
        latest_allowed = schedule.listed_at + _MAX_POSTPONED_INTERVALS * schedule.interval_s
        postponed_to = min(as_of + schedule.interval_s, latest_allowed)
        self._schedule_list(kind, max(schedule.due_at, postponed_to))

    def report_stalled(self, kind: str, as_of: float) -> None:
        """List a kind whose watch lacked a change at the event-loop time `as_of`, unless a list has ended since."""
        schedule = self._schedules.get(kind)
        if schedule is not None and schedule.listed_at < as_of:
            logger.warning("the watch of %s objects has stalled; listing them", kind)
            self._schedule_list(kind, asyncio.get_running_loop().time())

    def _schedule_list(self, kind: str, due_at: float) -> None:
        self._schedules[kind].due_at = due_at
        watch = self._watch_scopes.get(kind)
        if watch is not None and not watch.expired() and not self._is_refresh_pending(kind):
            watch.reschedule(due_at)

    @property
    def list_allowance_s(self) -> float:
        """The time to add to a timeout around `refresh` of the PartitionSets, because a large list takes longer."""
        return len(self._objects[PARTITION_SET]) * _LIST_S_PER_SLICE if self.is_large else 0.0

    @property
    def store_responds(self) -> bool:
        """Whether the view is fresh, or the store is available and only the long list of a large cluster is missing."""
        if self.fresh_since is not None:
            return True
        return self.is_large and self.follows(LEASE) and not self.is_frozen

    async def wait_for_turn_to_list(self) -> None:
        """Wait for a random time before a list of PartitionSets that all brokers of a large cluster may start at once.

        The lists would otherwise delay Lease renewals in the API server. A starting broker does not wait. A call of
        `refresh` ends the wait, and so does a sign of an election that the view would miss because it has no watch.
        """
        if self._broker_id is None or not self.is_large or not self._last_list_applied[PARTITION_SET]:
            return
        spread_s = len(self._leases) * len(self._objects[PARTITION_SET]) * _SPREAD_S_PER_SLICE
        delay_s = self._rng.uniform(0.0, min(spread_s, _MAX_SPREAD_S))
        peers = {
            replica
            for topic in self._by_id.values()
            for _, state in topic.partitions_on(self._broker_id)
            for replica in state.replicas
        }
        phases = self._live_phases(peers)

        def is_urgent(_: ClusterView) -> bool:
            if self._is_refresh_pending(PARTITION_SET):
                return True
            # A peer that stops, restarts or drains causes elections, which the view misses without a watch.
            has_no_watch = self._slices_version is None
            return has_no_watch and self._live_phases(peers) != phases

        with contextlib.suppress(TimeoutError):
            await self.wait_until(is_urgent, delay_s)

    def _live_phases(self, broker_ids: Collection[int]) -> dict[int, tuple[str, str]]:
        """Return the incarnation and phase of each of these brokers that renews its Lease, as far as the view can tell."""
        now = asyncio.get_running_loop().time()
        schedule = self._schedules.get(LEASE) if self.follows(LEASE) else None
        observed_since = schedule.listed_at if schedule is not None else now
        phases = {}
        for broker_id in broker_ids:
            lease = self._leases.get(broker_id)
            if lease is not None and not self._is_stale(lease, observed_since, now):
                phases[broker_id] = (lease.incarnation, lease.state)
        return phases

    def stale_brokers(self) -> frozenset[int]:
        """Return the brokers whose Leases have not changed for a Lease duration, by this process's clock.

        This is only informational, because the controller decides whether a broker is alive. The result is empty while the
        store is unavailable, and for one Lease duration after it returns.
        """
        if self.fresh_since is None:
            return frozenset()
        now = asyncio.get_running_loop().time()
        return frozenset(
            broker_id
            for broker_id, lease in self.leases.items()
            if lease.held and self._is_stale(lease, self.fresh_since, now)
        )

    def fenced_brokers(self) -> frozenset[int]:
        """Return the stale brokers that lead no partition. Clients need none of them, so responses omit them."""
        return frozenset(broker_id for broker_id in self.stale_brokers() if not self._led_slices[broker_id])

    def _is_stale(self, lease: BrokerLease, observed_since: float, now: float) -> bool:
        changed_at = max(self._lease_changed_at.get(lease.broker_id, now), observed_since)
        return now - changed_at > lease.lease_duration_ms / 1000

    # -- freezing --

    def guard_with(self, guard: ViewGuard) -> None:
        """Submit all future lists and events to `guard`, except those of Leases."""
        self._guard = guard

    def freeze(self, frozen: FrozenView) -> None:
        """Follow only Leases, as if the store were unavailable for the other kinds.

        `frozen` is what the broker announces about its view. A later call replaces it.
        """
        self.provenance.frozen = frozen
        self._fresh.difference_update(_FROZEN_KINDS)
        self.fresh_since = None
        self._slices_version = None
        for scope in self._follow_scopes.values():
            if not scope.expired():
                scope.reschedule(asyncio.get_running_loop().time())
        self._wake()

    async def list_all(self) -> Listing:
        """List the frozen kinds without applying them. Raises Unavailable."""
        listing = Listing({}, {})
        for kind in _FROZEN_KINDS:
            listing.objects[kind], listing.versions[kind] = await self._read_list(kind)
        return listing

    def thaw(self, listing: Listing, *, is_history_chosen: bool = False) -> None:
        """Follow the store again. All kinds change in one step, so that no saved view mixes two eras.

        If an administrator has chosen the history, the topics that it lacks were given up, and are not lost.
        """
        self._expects_missing_slices = is_history_chosen
        changes: list[Change] = []
        for kind, objects in listing.objects.items():
            changes += self._replace(kind, objects)
        for kind, version in listing.versions.items():
            self._note_version(kind, version)
        self.provenance.frozen = None
        self._mark_all_changed()  # the saved Leases may still have stamps from before the restore
        self._deliver(changes)
        self._wake()

    async def _check_store(self, kind: str) -> None:
        if self._guard is not None and kind in _FROZEN_KINDS:
            await self._guard.check()

    def _admit(self, kind: str, objects: Iterable[ParsedObject], removed: Iterable[str]) -> None:
        """Raise `_FrozenError` unless the view may apply these changes."""
        if self._guard is None or kind not in _FROZEN_KINDS:
            return
        for parsed in objects:
            if not isinstance(parsed.value, Exception):
                self._guard.examine(kind, parsed.name, parsed.value)
        for name in removed:
            self._guard.examine(kind, name, None)
        if self.is_frozen:
            raise _FrozenError

    def _note_version(self, kind: str, version: str) -> None:
        if self._guard is not None and kind in WRITTEN_BACK_KINDS:
            self.provenance.versions[kind] = int(version)

    # -- following --

    async def _follow_unless_frozen(self, kind: str) -> None:
        while True:
            await self.wait_until(lambda view: not view.is_frozen)
            try:
                async with asyncio.timeout(None) as self._follow_scopes[kind]:
                    await self._follow(kind)
            except (TimeoutError, _FrozenError):
                # Both mean that the view was frozen. Only `freeze` makes the timeout expire.
                self._schedules.pop(kind, None)
            finally:
                del self._follow_scopes[kind]

    async def _follow(self, kind: str) -> None:
        """List and watch one kind until cancelled."""
        # The version from which the next watch starts, or None if a list must come first.
        version: str | None = None
        backoff = Backoff(self._rng)
        while True:
            try:
                if version is None or self._is_refresh_pending(kind):
                    version = await self._list_and_mark_fresh(kind)
                    if self._is_refresh_pending(kind):
                        continue  # `refresh` was called during the list, and needs a list that starts after the call
                started_at = asyncio.get_running_loop().time()
                resume_version = await self._watch(kind, version)
                # Servers end quiet watches after a few minutes. That is normal and needs no backoff.
                had_no_event = resume_version == version
                needs_backoff = (
                    had_no_event and asyncio.get_running_loop().time() - started_at < _SHORT_WATCH_S
                )
                version = resume_version
            except Gone:
                version = None
                needs_backoff = True
                if kind == PARTITION_SET:
                    self._slices_version = None
                    await self.wait_for_turn_to_list()
            except Unavailable as error:
                version = None
                self._mark_stale(kind, error)
                await asyncio.sleep(max(backoff.next_s(), error.retry_after_s or 0.0))
                if kind == PARTITION_SET:
                    async with self._watching_slices():
                        await self.wait_for_turn_to_list()
                continue
            if needs_backoff:
                # Back off, so that a watch that keeps ending immediately does not cause a busy loop.
                with contextlib.suppress(TimeoutError):
                    await self.wait_until(lambda view: view._is_refresh_pending(kind), backoff.next_s())
            else:
                backoff.reset()

    async def _list_and_mark_fresh(self, kind: str) -> str:
        """List a kind, record the list's number for `refresh`, and return the version to watch from."""
        self._lists_started[kind] += 1
        list_number = self._lists_started[kind]
        self._schedules.pop(kind, None)
        version = await self._list(kind)
        self._last_list_applied[kind] = list_number
        self._mark_fresh(kind)
        return version

    async def _list(self, kind: str) -> str:
        """Apply a list in one step, so that no reader sees a part of it. Return the version to watch from."""
        if kind != PARTITION_SET:
            parsed, version = await self._read_list(kind)
            await self._check_store(kind)
            self._apply_list(kind, parsed, version)
            return version
        async with self._watching_slices() as event_versions:
            parsed, version = await self._read_list(kind)
            await self._check_store(kind)
        # If the watch has overtaken the list, the two together are the state at the watch's version.
        newer = {
            name: event_version
            for name, event_version in event_versions.items()
            if int(event_version) > int(version)
        }
        version = max(newer.values(), key=int, default=version)
        self._apply_list(kind, parsed, version, newer)
        self._slices_version = version
        return version

    async def _read_list(self, kind: str) -> tuple[list[ParsedObject], str]:
        if kind == PARTITION_SET and isinstance(self._store, PagedStore):
            return await self._store.list_converted(kind, partial(self._parse, kind))
        objects, version = await self._store.list(kind)
        return [self._parse(kind, obj) for obj in objects], version

    def _apply_list(
        self, kind: str, objects: list[ParsedObject], version: str, newer: Collection[str] = ()
    ) -> None:
        """Apply a list, except to the objects named in `newer`, for which the watch has delivered a later event."""
        removed = self._objects[kind].keys() - {parsed.name for parsed in objects} - set(newer)
        self._admit(kind, (parsed for parsed in objects if parsed.name not in newer), removed)
        self._note_version(kind, version)
        self._deliver(self._replace(kind, objects, newer))

    @contextlib.asynccontextmanager
    async def _watching_slices(self) -> AsyncIterator[Mapping[str, str]]:
        """In a large cluster, keep applying the events of PartitionSets. Yield the version of each slice's last event."""
        event_versions: dict[str, str] = {}
        if not self.is_large or self._slices_version is None:
            yield event_versions
            return
        task = asyncio.create_task(self._resume_slices(event_versions), name="cluster-view-resumed")
        try:
            yield event_versions
        finally:
            task.cancel()
            await asyncio.wait([task])
        if not task.cancelled():
            task.result()  # raises the error of a task that failed

    async def _resume_slices(self, event_versions: dict[str, str]) -> None:
        """Watch the PartitionSets for as long as a watch can resume, and record the version of each slice's last event."""
        backoff = Backoff(self._rng)
        while self._slices_version is not None:
            version = self._slices_version
            try:
                async with contextlib.aclosing(self._events(PARTITION_SET, version)) as events:
                    async for event in events:
                        event_versions[event.object["metadata"]["name"]] = event.version
                        self._apply_event(PARTITION_SET, event)
            except (Gone, _FrozenError):
                self._slices_version = None
            except Unavailable as error:
                await asyncio.sleep(error.retry_after_s or 0.0)
            await asyncio.sleep(backoff.next_s())

    async def _events(self, kind: str, version: str) -> AsyncGenerator[Event, None]:
        """Watch a kind. A new watch may reach a restored store, so its first event waits for the guard."""
        is_checked = False
        async with contextlib.aclosing(self._store.watch(kind, version)) as events:
            async for event in events:
                if not is_checked:
                    await self._check_store(kind)
                    is_checked = True
                yield event

    def _apply_event(self, kind: str, event: Event) -> None:
        name = event.object["metadata"]["name"]
        if event.type is EventType.DELETED:
            self._admit(kind, (), [name])
            change = self._remove(kind, name)
        else:
            parsed = self._parse(kind, event.object)
            self._admit(kind, [parsed], ())
            change = self._put(kind, parsed)
        self._note_version(kind, event.version)
        if kind == PARTITION_SET:
            self._slices_version = event.version
        if change is not None:
            self._deliver([change])

    async def _watch(self, kind: str, version: str) -> str | None:
        """Apply the events after `version`. Return the version to resume from, or None if it is time to relist."""
        # Jitter, so that a fleet that started together does not list together.
        interval_s = self._relist_interval_s * self._rng.uniform(0.8, 1.2)
        # A resumed watch keeps the schedule, because a watch that receives nothing may end before any list is due.
        now = asyncio.get_running_loop().time()
        schedule = self._schedules.setdefault(kind, _ListSchedule(now, now + interval_s, interval_s))
        try:
            async with (
                asyncio.timeout_at(schedule.due_at) as self._watch_scopes[kind],
                contextlib.aclosing(self._events(kind, version)) as events,
            ):
                async for event in events:
                    version = event.version
                    self._apply_event(kind, event)
                return version
        except TimeoutError:
            return None
        finally:
            del self._watch_scopes[kind]

    def _is_refresh_pending(self, kind: str) -> bool:
        """Whether `refresh` waits for a list that has not started yet."""
        return self._list_required[kind] > self._lists_started[kind]

    def _mark_fresh(self, kind: str) -> None:
        self._fresh.add(kind)
        self.failures = 0
        if self.fresh_since is None and self._fresh.issuperset(set(self._kinds) - _OPTIONAL_KINDS):
            self.fresh_since = asyncio.get_running_loop().time()
        self._wake()

    def follows(self, kind: str) -> bool:
        """Whether the kind has been listed and its watch has not failed since."""
        return kind in self._fresh

    def was_attempted(self, kind: str) -> bool:
        """Whether the first list of the kind has arrived or failed."""
        return self.knows(kind) or kind in self._failed

    def _mark_stale(self, kind: str, error: Unavailable) -> None:
        self._failed.add(kind)
        if kind in _OPTIONAL_KINDS:
            if kind in self._fresh or not self.failures:
                logger.warning("%s objects cannot be watched; other kinds are unaffected: %s", kind, error)
            self._fresh.discard(kind)
            self._wake()
            return
        if kind in self._fresh:
            logger.warning(
                "the cluster store is unavailable; continuing with the last known %s: %s", kind, error
            )
        self._fresh.discard(kind)
        self.failures += 1
        self.fresh_since = None
        self._wake()

    def _deliver(self, changes: list[Change]) -> None:
        """Record the changes of Leases and slices, call the callbacks, and wake the waiters."""
        if not changes:
            return
        for change in changes:
            if isinstance(change.new, BrokerLease):
                self._lease_changed_at[change.new.broker_id] = asyncio.get_running_loop().time()
            elif isinstance(change.old, BrokerLease):
                self._lease_changed_at.pop(change.old.broker_id, None)
            elif isinstance(change.new, PartitionSet):
                self.probe.note(change.new)
            for callback in tuple(self._callbacks):
                try:
                    callback(change)
                except Exception:
                    # A bug in one listener must not keep the others from being notified.
                    logger.exception("a listener failed on a change of %s %s", change.kind, change.name)
        self._wake()

    def _wake(self) -> None:
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
