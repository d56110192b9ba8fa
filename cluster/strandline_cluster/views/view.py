"""Keeps an in-memory copy of the cluster's objects current, as a Kubernetes informer does.

Brokers and the controller read the cluster's state far too often to ask the store each time. Each has a view instead:
`ClusterCache` holds the objects and answers queries, and its subclass `ClusterView` fills it from the store.

**Following a kind.** One task for each kind of object repeats these steps (`_follow`):

1. *List* all objects of the kind, and replace the view's copies. The kind is now *fresh*.
2. *Watch* for changes after the list's version, and apply each event. If the server ends the watch, resume it.
3. Return to step 1 if a request fails, if the store no longer has the history from which to resume, or if a caller asks for
   it with `refresh`. Also return periodically, because a watch can stall without an error.

After a failed request, the kind is not fresh until its next list. The view keeps the last known objects meanwhile, so that
brokers continue to serve clients while the store is unavailable.

**Large clusters.** Listing the PartitionSets of a large cluster takes many seconds and loads the API server, so this kind
has three refinements. `WatchProbe` postpones the periodic list while it can show that the watch works. Brokers that all
need a list start it at different times (`wait_for_turn_to_list`). And a temporary watch keeps applying events during that
wait and the list (`_keep_slices_current`).

**Restored stores.** If an administrator restores the store from a backup, the store is older than the view, and following
it could lose acknowledged records. A broker's view therefore has a `ViewGuard`, which checks lists and events before they
are applied. If the store turns out to be older, the guard *freezes* the view. A frozen view keeps its objects and follows
only the Leases. When the store has been repaired, the broker calls `list_all` and then `thaw`.

**Failures.** An inactivity timeout also detects a stalled watch, and nothing relies on bookmarks. Responses with 401,
403, 429 and 5xx are retried, and are never fatal. A throttled request does not end a watch: an event that needs the
guard's check waits until that check succeeds. An event that is newer than a concurrent list takes precedence over it,
which relies on the `resourceVersion` of one kind being an increasing number.
"""

import asyncio
import contextlib
import dataclasses
import logging
import random
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple, Protocol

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
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.stores.store import ClusterStore, Event, EventType, Gone, PagedStore, Unavailable
from strandline_cluster.views.cache import Change, ClusterCache, ParsedObject, Typed
from strandline_cluster.views.watch_probe import WatchProbe

logger = logging.getLogger(__name__)

# The kinds that a broker's view follows, and those that the controller's view follows.
BROKER_KINDS: Final = (LEASE, CLUSTER, CLUSTER_STATE, PARTITION_SET, ACCESS_RULES)
CONTROLLER_KINDS: Final = (LEASE, CLUSTER, CLUSTER_STATE, PARTITION_SET, TOPIC, REBALANCE)
# A frozen view keeps these kinds as they are.
_FROZEN_KINDS: Final = (CLUSTER, *WRITTEN_BACK_KINDS)
# Elections do not need these kinds, so a missing CRD for one of them must not make the view stale.
_OPTIONAL_KINDS: Final = frozenset({REBALANCE, ACCESS_RULES})

# A watch that ends sooner than this, and without an event, counts as failing and is restarted with a backoff.
_SHORT_WATCH_S: Final = 10.0

# The probe postpones a list by at most this many relist intervals, which is six hours by default. If the store was restored
# from a backup and no request failed, only a list reveals the difference, so one must run eventually.
_MAX_POSTPONED_INTERVALS: Final = 72
# The time that a list may take for each slice. An API server under load needs this long if it reads from etcd.
_LIST_S_PER_SLICE: Final = 0.03
# When all brokers need a list at once, each waits for a random part of a period that grows with the total work: brokers *
# slices * this time, up to `_MAX_SPREAD_S`. For 100 brokers and 500 slices, the period is 15 s.
_SPREAD_S_PER_SLICE: Final = 0.0003
_MAX_SPREAD_S: Final = 30.0

ChangeCallback = Callable[[Change], None]


class ViewGuard(Protocol):
    """Protects a view from a store that was restored from a backup.

    The view calls both methods before it applies what it has received. They return no verdict. If the guard finds that the
    store is older than the view, it calls `ClusterView.freeze`, and the view then discards the list or the event.
    """

    async def check(self) -> None:
        """Check the store after a list, or the first event of a watch, has arrived. Raises Unavailable."""

    def examine(self, kind: str, name: str, stored: Typed | None) -> None:
        """Check a version of an object before it is applied. None means that the object is about to be removed."""


class _FrozenError(Exception):
    """Ends the list or the watch whose result a frozen view must not apply."""


class Listing(NamedTuple):
    """The result of `ClusterView.list_all`: the store's current objects, which a frozen view has not applied."""

    objects: dict[str, list[ParsedObject]]
    """The objects of each kind that a frozen view does not follow."""
    versions: dict[str, str]
    """The resource version of each kind's list."""

    def partition_sets(self) -> Iterator[PartitionSet]:
        """Yield the well-formed PartitionSets."""
        values = (parsed.value for parsed in self.objects[PARTITION_SET])
        return (value for value in values if isinstance(value, PartitionSet))


@dataclasses.dataclass(slots=True)
class _ListSchedule:
    """The timing of the periodic list of one kind. Times are those of the event loop."""

    listed_at: float
    """When the last list ended."""
    due_at: float
    """When the next list starts. The probe may move this time in either direction."""
    interval_s: float
    """The view's relist interval, with this schedule's jitter."""


class ClusterView(ClusterCache):
    """A `ClusterCache` that stays current with the store for as long as `run` is running.

    Callers read the cache's properties, and learn of changes through `on_change` or `wait_until`. `relist_interval_s` is
    how long a watch is trusted before a list confirms it. `broker_id` is the broker that owns the view, or None in any
    other process.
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
        # One future for each sleeping `wait_until` call. Whatever changes the objects or their freshness calls
        # `_wake_waiters`, and each call then tests its predicate again. The dict serves as an ordered set.
        self._waiters: dict[asyncio.Future[None], None] = {}
        # The kinds that have been listed, and for which no request has failed since.
        self._fresh_kinds: set[str] = set()
        # The kinds for which a request has failed at least once.
        self._ever_failed_kinds: set[str] = set()
        # Event-loop time since which all required kinds have been current, or None while the store is unavailable. The
        # controller declares no broker dead until one Lease duration after this time.
        self.fresh_since: float | None = None
        # Consecutive failures since the last successful list.
        self.failures = 0
        # `refresh` needs a list that starts after its call, so the lists of each kind are numbered from 1. It stores the
        # next number in `_list_awaited_by_refresh`. `_follow` starts a list while `_lists_started` is below that number,
        # and `refresh` returns when `_last_list_applied` has reached it.
        self._lists_started = dict.fromkeys(self._kinds, 0)
        self._last_list_applied = dict.fromkeys(self._kinds, 0)
        self._list_awaited_by_refresh = dict.fromkeys(self._kinds, 0)
        # The timeout around the running watch of each kind. Its expiry ends the watch and starts a list, so other tasks
        # reschedule it to bring that list forward or to postpone it.
        self._watch_timeouts: dict[str, asyncio.Timeout] = {}
        # A kind has no schedule from the start of a list until its next watch starts.
        self._schedules: dict[str, _ListSchedule] = {}
        # The store's version up to which the PartitionSets are applied, or None if no watch can resume from it.
        self._slices_version: str | None = None
        self.probe = WatchProbe(self, store, self._rng)
        # Event-loop time at which each broker's Lease was seen to change, by broker id.
        self._lease_changed_at: dict[int, float] = {}
        # Only brokers have a guard (`guard_with`).
        self._guard: ViewGuard | None = None
        # The timeout around `_follow` for each of `_FROZEN_KINDS`. It has no deadline, and only serves to interrupt the
        # task: `freeze` makes it expire.
        self._follow_timeouts: dict[str, asyncio.Timeout] = {}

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
            self._fresh_kinds.clear()
            self.fresh_since = None

    def on_change(self, callback: ChangeCallback) -> Callable[[], None]:
        """Register `callback` for all future changes, and return a function that unregisters it.

        Callbacks run in order on the event loop, after the whole list or event has been applied. They must be quick, such
        as setting a flag or waking a task.
        """
        self._callbacks.append(callback)
        return lambda: self._callbacks.remove(callback)

    def relay(self, change: Change) -> None:
        """Pass a change to this view's callbacks and waiters, without storing it.

        The controller watches the Topics in its tenants' namespaces separately, and uses this to report their changes too.
        """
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
        """Return once every required kind was listed from the store. Raises TimeoutError after `timeout_s` seconds."""
        await self.wait_until(lambda view: view.fresh_since is not None, timeout_s)

    async def refresh(self, kind: str) -> bool:
        """List a kind now, for a caller that must be sure that the view has every change made before this call.

        A quiet watch cannot give that assurance, because it may be lagging. Returns True once a list that started after
        this call has been applied. Returns False if no such list can be expected, because the store is unavailable or the
        view is frozen for this kind.
        """
        list_number = self._lists_started[kind] + 1
        self._list_awaited_by_refresh[kind] = list_number
        watch = self._watch_timeouts.get(kind)
        if watch is not None and not watch.expired():
            # End the running watch, so that `_follow` starts the list.
            watch.reschedule(asyncio.get_running_loop().time())
        # `_follow` may instead be waiting for a backoff or for its turn to list. Both waits end for a pending refresh.
        self._wake_waiters()
        await self.wait_until(
            lambda view: not view._can_list(kind) or view._last_list_applied[kind] >= list_number
        )
        return self._last_list_applied[kind] >= list_number

    def _can_list(self, kind: str) -> bool:
        """Whether a list of the kind can be expected to arrive, so that `refresh` should keep waiting for it."""
        if self.is_frozen:
            # A frozen view is never fresh as a whole, but it still lists the Leases.
            return self.follows(kind)
        return self.fresh_since is not None

    def report_current(self, kind: str, as_of: float) -> None:
        """Postpone the periodic list of a kind, because its watch has delivered every change from before `as_of`.

        That is as good as a list at the event-loop time `as_of`, so the next list is due one interval after that time.
        """
        schedule = self._schedules.get(kind)
        if schedule is None:
            return
        latest_allowed = schedule.listed_at + _MAX_POSTPONED_INTERVALS * schedule.interval_s
        postponed_to = min(as_of + schedule.interval_s, latest_allowed)
        self._schedule_list(kind, max(schedule.due_at, postponed_to))

    def report_stalled(self, kind: str, as_of: float) -> None:
        """List a kind now, because its watch has not delivered a change that the store had at the event-loop time `as_of`.

        Nothing happens if a list is running or has ended since then, because that list has replaced the stalled watch.
        """
        schedule = self._schedules.get(kind)
        if schedule is not None and schedule.listed_at < as_of:
            logger.warning("the watch of %s objects has stalled; listing them", kind)
            self._schedule_list(kind, asyncio.get_running_loop().time())

    def _schedule_list(self, kind: str, due_at: float) -> None:
        """Move the next list of a kind to `due_at`, unless `refresh` has asked for one at once."""
        self._schedules[kind].due_at = due_at
        watch = self._watch_timeouts.get(kind)
        if watch is not None and not watch.expired() and not self._is_refresh_pending(kind):
            watch.reschedule(due_at)

    @property
    def list_allowance_s(self) -> float:
        """The time to add to a timeout around `refresh` of the PartitionSets, because a large list takes longer."""
        return len(self._objects[PARTITION_SET]) * _LIST_S_PER_SLICE if self.is_large else 0.0

    @property
    def store_responds(self) -> bool:
        """Whether the store is reachable, as far as the view can tell, so that waiting for the store makes sense.

        A fresh view shows that. A large cluster's view can take long to become fresh, because of its list of PartitionSets.
        There it is enough that the Leases are being followed.
        """
        if self.fresh_since is not None:
            return True
        return self.is_large and self.follows(LEASE) and not self.is_frozen

    async def wait_for_turn_to_list(self) -> None:
        """Wait for a random time before a list of PartitionSets that all brokers of a large cluster may start at once.

        For example, a restart of the API server ends every broker's watch. If all brokers listed together, they would delay
        the Lease renewals in the API server. Only brokers wait, and not before their first list.

        The wait ends early if a caller of `refresh` needs the list, or if the view is likely to be missing an election.
        """
        if self._broker_id is None or not self.is_large or not self._last_list_applied[PARTITION_SET]:
            return
        spread_s = len(self._leases) * len(self._objects[PARTITION_SET]) * _SPREAD_S_PER_SLICE
        delay_s = self._rng.uniform(0.0, min(spread_s, _MAX_SPREAD_S))
        # The brokers that share a partition with this one. Only their failures cause elections that concern this broker.
        peers = {
            replica
            for topic in self._by_id.values()
            for _, state in topic.partitions_on(self._broker_id)
            for replica in state.replicas
        }
        phases_at_start = self._live_phases(peers)

        def is_urgent(_: ClusterView) -> bool:
            if self._is_refresh_pending(PARTITION_SET):
                return True
            # A peer that stops, restarts or drains causes elections, which the view misses without a watch.
            has_no_watch = self._slices_version is None
            return has_no_watch and self._live_phases(peers) != phases_at_start

        with contextlib.suppress(TimeoutError):
            await self.wait_until(is_urgent, delay_s)

    def _live_phases(self, broker_ids: Collection[int]) -> dict[int, tuple[str, str]]:
        """Return the incarnation and phase of each of these brokers that renews its Lease, as far as the view can tell."""
        now = asyncio.get_running_loop().time()
        schedule = self._schedules.get(LEASE) if self.follows(LEASE) else None
        # While the Leases are not followed, their renewals are invisible. Observing "since now" makes none of them stale.
        observed_since = schedule.listed_at if schedule is not None else now
        phases: dict[int, tuple[str, str]] = {}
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
        """Whether a Lease has gone without a change for longer than its duration.

        Only the time after `observed_since` counts, because the view could not see renewals before that.
        """
        changed_at = max(self._lease_changed_at.get(lease.broker_id, now), observed_since)
        return now - changed_at > lease.lease_duration_ms / 1000

    # -- freezing --

    def guard_with(self, guard: ViewGuard) -> None:
        """Submit all future lists and events to `guard`, except those of Leases."""
        self._guard = guard

    def freeze(self, frozen: FrozenView) -> None:
        """Stop following all kinds except Leases, because the store may be older than the view.

        The view keeps its objects, and behaves as if the store were unavailable. `frozen` is the description of the view
        that the broker announces in its Lease. A later call replaces that description.
        """
        self.provenance.frozen = frozen
        self._fresh_kinds.difference_update(_FROZEN_KINDS)
        self.fresh_since = None
        self._slices_version = None
        # Interrupt the tasks of the frozen kinds. They wait in `_follow_unless_frozen` until the view is thawed.
        for timeout in self._follow_timeouts.values():
            if not timeout.expired():
                timeout.reschedule(asyncio.get_running_loop().time())
        self._wake_waiters()

    async def list_all(self) -> Listing:
        """List the frozen kinds without applying them. Raises Unavailable."""
        listing = Listing({}, {})
        for kind in _FROZEN_KINDS:
            listing.objects[kind], listing.versions[kind] = await self._read_list(kind)
        return listing

    def thaw(self, listing: Listing, *, is_history_chosen: bool = False) -> None:
        """Replace the frozen objects with `listing`, a result of `list_all`, and follow the store again.

        All kinds change in one step, so that the broker never saves a view that is partly from before the recovery and
        partly from after it.

        A topic that the view has and `listing` lacks is normally recorded as lost (`Provenance`). Set `is_history_chosen`
        if the brokers' views had diverged and an administrator has chosen one of them. The missing topics were then given
        up on purpose.
        """
        self._expects_missing_slices = is_history_chosen
        changes: list[Change] = []
        for kind, objects in listing.objects.items():
            changes += self._replace(kind, objects)
        for kind, version in listing.versions.items():
            self._record_applied_version(kind, version)
        self.provenance.frozen = None
        # Have the whole view saved again, because the saved Leases may still have their counters from before the restore.
        self._mark_all_changed()
        self._deliver(changes)
        self._wake_waiters()

    async def _check_store_is_current(self, kind: str) -> None:
        """Let the guard check that the store was not restored. The guard may freeze the view, or raise Unavailable."""
        if self._guard is not None and kind in _FROZEN_KINDS:
            await self._guard.check()

    def _examine_or_abort(self, kind: str, objects: Iterable[ParsedObject], removed: Iterable[str]) -> None:
        """Show the guard the objects that are about to be stored, and the names that are about to be removed.

        Raises `_FrozenError` if the view is frozen afterwards, so that the caller applies none of these changes.
        """
        if self._guard is None or kind not in _FROZEN_KINDS:
            return
        for parsed in objects:
            # The value of a malformed object is the error from parsing it, which the guard cannot compare with anything.
            if not isinstance(parsed.value, Exception):
                self._guard.examine(kind, parsed.name, parsed.value)
        for name in removed:
            self._guard.examine(kind, name, None)
        if self.is_frozen:
            raise _FrozenError

    def _record_applied_version(self, kind: str, version: str) -> None:
        """Record how far a broker's view has followed a kind, so that a recovery can find the newest view."""
        if self._guard is not None and kind in WRITTEN_BACK_KINDS:
            self.provenance.versions[kind] = int(version)

    # -- following --

    async def _follow_unless_frozen(self, kind: str) -> None:
        """Run `_follow` while the view is not frozen. After each thaw, it starts again with a list."""
        while True:
            await self.wait_until(lambda view: not view.is_frozen)
            try:
                async with asyncio.timeout(None) as self._follow_timeouts[kind]:
                    await self._follow(kind)
            except TimeoutError, _FrozenError:
                # Both mean that the view was frozen. Only `freeze` makes the timeout expire.
                self._schedules.pop(kind, None)
            finally:
                del self._follow_timeouts[kind]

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
                # The store works, but has dropped the history after `version`. The kind stays fresh until the list.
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
                    # The other brokers have probably seen the same failure, and are about to list too.
                    async with self._keep_slices_current():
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
            await self._check_store_is_current(kind)
            self._apply_list(kind, parsed, version)
            return version
        async with self._keep_slices_current() as event_versions:
            parsed, version = await self._read_list(kind)
            await self._check_store_is_current(kind)
        # The list is a snapshot from when it began, and the temporary watch may have applied later events since. Those
        # slices must not go back to their listed state. The list and the later events together are the store's state at the
        # last event's version, so the next watch starts there.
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
        """Return the parsed objects of a kind and the list's version, without changing the view."""
        if kind == PARTITION_SET and isinstance(self._store, PagedStore):
            return await self._store.list_converted(kind, partial(self._parse, kind))
        objects, version = await self._store.list(kind)
        return [self._parse(kind, obj) for obj in objects], version

    def _apply_list(
        self, kind: str, objects: list[ParsedObject], version: str, newer: Collection[str] = ()
    ) -> None:
        """Apply a list, except to the objects named in `newer`, for which the watch has delivered a later event."""
        removed = self._objects[kind].keys() - {parsed.name for parsed in objects} - set(newer)
        self._examine_or_abort(kind, (parsed for parsed in objects if parsed.name not in newer), removed)
        self._record_applied_version(kind, version)
        self._deliver(self._replace(kind, objects, newer))

    @contextlib.asynccontextmanager
    async def _keep_slices_current(self) -> AsyncIterator[Mapping[str, str]]:
        """Run a temporary watch of the PartitionSets during the block, so that the view misses no election meanwhile.

        Yields a mapping that the watch fills with the version of each slice's last event, by name. No watch runs if the
        cluster is small, because its list is quick, or if there is no version from which to resume.
        """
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
            except Gone, _FrozenError:
                self._slices_version = None
            except Unavailable as error:
                await asyncio.sleep(error.retry_after_s or 0.0)
            await asyncio.sleep(backoff.next_s())

    async def _events(self, kind: str, version: str) -> AsyncGenerator[Event]:
        """Yield the events of a kind after `version`.

        A restore of the store ends all watches, so only a new watch can reach a restored store. The guard therefore checks
        the store once, before the first event is yielded.
        """
        is_checked = False
        async with contextlib.aclosing(self._store.watch(kind, version)) as events:
            async for event in events:
                if not is_checked:
                    await self._check_despite_throttling(kind)
                    is_checked = True
                yield event

    async def _check_despite_throttling(self, kind: str) -> None:
        """Run the guard's check for a watch, and retry it while the server throttles requests. Raises Unavailable.

        The watch works, and replacing it would need a list, another check and another watch from the same server. A
        `refresh` or the periodic list ends the wait.
        """
        backoff = Backoff(self._rng)
        while True:
            try:
                await self._check_store_is_current(kind)
            except Unavailable as error:
                if error.retry_after_s is None:
                    raise
                logger.warning("changes of %s objects wait for a throttled request: %s", kind, error)
                await asyncio.sleep(max(backoff.next_s(), error.retry_after_s))
            else:
                return

    def _apply_event(self, kind: str, event: Event) -> None:
        """Apply one event of a watch and notify the listeners. Raises `_FrozenError` if the guard rejects the event."""
        name = event.object["metadata"]["name"]
        if event.type is EventType.DELETED:
            self._examine_or_abort(kind, (), [name])
            change = self._remove(kind, name)
        else:
            parsed = self._parse(kind, event.object)
            self._examine_or_abort(kind, [parsed], ())
            change = self._put(kind, parsed)
        self._record_applied_version(kind, event.version)
        if kind == PARTITION_SET:
            self._slices_version = event.version
        if change is not None:
            self._deliver([change])

    async def _watch(self, kind: str, version: str) -> str | None:
        """Apply the events after `version`. Return the version to resume from, or None if it is time to relist."""
        # Jitter, so that a fleet that started together does not list together.
        interval_s = self._relist_interval_s * self._rng.uniform(0.8, 1.2)
        # Only the first watch after a list creates a schedule. Servers may end a quiet watch before the interval is over,
        # so if each resumed watch started a new interval, the periodic list might never be due.
        now = asyncio.get_running_loop().time()
        schedule = self._schedules.setdefault(kind, _ListSchedule(now, now + interval_s, interval_s))
        try:
            async with (
                asyncio.timeout_at(schedule.due_at) as self._watch_timeouts[kind],
                contextlib.aclosing(self._events(kind, version)) as events,
            ):
                async for event in events:
                    version = event.version
                    self._apply_event(kind, event)
                return version
        except TimeoutError:
            return None
        finally:
            del self._watch_timeouts[kind]

    def _is_refresh_pending(self, kind: str) -> bool:
        """Whether `refresh` waits for a list that has not started yet."""
        return self._list_awaited_by_refresh[kind] > self._lists_started[kind]

    def _mark_fresh(self, kind: str) -> None:
        """Record a successful list. The view as a whole becomes fresh when this was the last required kind that was not."""
        self._fresh_kinds.add(kind)
        self.failures = 0
        if self.fresh_since is None and self._fresh_kinds.issuperset(set(self._kinds) - _OPTIONAL_KINDS):
            self.fresh_since = asyncio.get_running_loop().time()
        self._wake_waiters()

    def follows(self, kind: str) -> bool:
        """Whether the kind has been listed and its watch has not failed since."""
        return kind in self._fresh_kinds

    def was_attempted(self, kind: str) -> bool:
        """Whether the first list of the kind has arrived or failed."""
        return self.knows(kind) or kind in self._ever_failed_kinds

    def _mark_stale(self, kind: str, error: Unavailable) -> None:
        """Record a failed request. Unless the kind is optional, the view as a whole is no longer fresh."""
        self._ever_failed_kinds.add(kind)
        if kind in _OPTIONAL_KINDS:
            if kind in self._fresh_kinds or not self.failures:
                logger.warning("%s objects cannot be watched; other kinds are unaffected: %s", kind, error)
            self._fresh_kinds.discard(kind)
            self._wake_waiters()
            return
        if kind in self._fresh_kinds:
            logger.warning(
                "the cluster store is unavailable; continuing with the last known %s: %s", kind, error
            )
        self._fresh_kinds.discard(kind)
        self.failures += 1
        self.fresh_since = None
        self._wake_waiters()

    def _deliver(self, changes: list[Change]) -> None:
        """Tell everything that depends on the view about changes that have been applied.

        This records when each Lease changed (`stale_brokers`), shows new slices to the probe, calls the callbacks, and
        wakes the callers of `wait_until`.
        """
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
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
