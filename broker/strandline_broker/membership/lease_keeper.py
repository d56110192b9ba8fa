"""Maintains a broker's own Lease: acquires it at startup, renews it periodically and releases it at shutdown.

Each broker has a Kubernetes Lease object in the cluster store. If the broker stops renewing it, the controller considers
the broker dead and elects other leaders. The Lease names the broker's current incarnation as its holder.

The Lease announces that the broker is alive and describes it, but grants no authority. Safety comes from epochs and
generations, so a broker keeps serving when renewals fail because the store is unavailable (invariant 3). The broker must
exit only if it finds another incarnation in the Lease, which means that a successor started with the same broker id.

Every change to a stored Lease is a conditional patch, which the store rejects unless its *tests* hold. A renewal by the
event loop tests the holder and the *stamp*, an annotation that `LeaseGuard` supplies so that an older copy of the Lease
can be recognised. If a test fails, the keeper reads the Lease to find out whether it has a successor or must write the
Lease again.

`LeaseKeeper` runs on the broker's event loop and decides the content of the Lease. If that loop is too busy to renew in
time, `LeaseThread` renews the stored Lease unchanged, so that a busy broker is not declared dead.
"""

import asyncio
import contextlib
import dataclasses
import logging
import random
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from strandline_cluster.model import ANNOTATION_STAMP, LEASE, MALFORMED, BrokerLease, BrokerPhase, Object
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.network.name_lookups import NameLookups
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.store import (
    AlreadyExists,
    ClusterStore,
    Conflict,
    NotFound,
    Operation,
    Test,
    Unavailable,
)
from strandline_cluster.validation.quantity import format_time

logger = logging.getLogger(__name__)

_MAX_ATTEMPTS: Final = 16
"""How often `LeaseKeeper._converge` reads and writes a Lease that others keep changing, before it raises Unavailable."""
# The thread takes over when a renewal is late by this fraction of the renewal interval.
_LATE_FRACTION: Final = 0.5
# How often the thread checks the event loop per renewal interval.
_CHECKS_PER_INTERVAL: Final = 3
# Including the final Lease duration, a busy loop is considered alive for three durations. That is 30 s by default, the
# request timeout of Kafka's clients, so a client that gives up finds a new leader.
_MAX_BUSY_LEASE_DURATIONS: Final = 2
_STOP_TIMEOUT_S: Final = 1.0


class LeaseLost(Exception):  # noqa: N818 - it names what happened
    """Another incarnation holds the Lease."""


def micro_time(now_ms: int | None = None) -> str:
    """Format wall-clock milliseconds, by default the current time, as a Kubernetes MicroTime."""
    return format_time(time.time_ns() // 1_000_000 if now_ms is None else now_ms, "microseconds")


def _parse(current: Object) -> BrokerLease | None:
    """Return a stored Lease, or None if it is malformed."""
    try:
        return BrokerLease.from_object(current)
    except MALFORMED:
        return None


def _stamp_test(stored: Object) -> Test:
    """Return a patch condition that holds only while the Lease has the same stamp as `stored`.

    The condition fails if the Lease was restored from a backup since, or if the patch arrives after a newer write. If
    `stored` has no annotations, the condition is that the Lease still has none.
    """
    annotations = stored["metadata"].get("annotations")
    if not annotations:
        return pointer("metadata", "annotations"), annotations
    return pointer("metadata", "annotations", ANNOTATION_STAMP), annotations.get(ANNOTATION_STAMP)


class LeaseGuard(Protocol):
    """Hooks around each write of the Lease, which detect that the store or the broker's volume has gone back in time.

    Either one can be restored from a backup. The guard adds fields to the Lease that show which of the two is older, and
    compares them with the volume before the keeper overwrites a Lease
    (docs/design/cluster.md#stamps-show-which-copy-is-old).
    """

    def is_restored(self, stored: BrokerLease, own: BrokerLease) -> bool:
        """Return whether a Lease with another holder comes from a backup, and not from a successor."""

    def before_overwrite(self, stored: BrokerLease) -> None:
        """Examine a Lease that is not as this keeper left it. Raises Unavailable if it must not be overwritten."""

    def complete(self, lease: BrokerLease) -> BrokerLease:
        """Return the Lease to write."""

    def after_write(self, lease: BrokerLease) -> None:
        """Record that the store has accepted this Lease."""


class LeaseKeeper:
    """Keeps `lease` up to date in the store.

    `lease` holds this broker's details and a new incarnation. `on_lost` is called once, on the event loop, with the
    successor's Lease, or with None if that is malformed. `now` returns an RFC 3339 time with microseconds.

    Call `acquire` first, then start `run` as a task. `set_state` and `update` may be called while it runs. At shutdown,
    cancel the task and call `release`.
    """

    def __init__(
        self,
        store: ClusterStore,
        lease: BrokerLease,
        *,
        renew_interval_ms: int = 3_000,
        on_lost: Callable[[BrokerLease | None], None],
        rng: random.Random | None = None,
        now: Callable[[], str] = micro_time,
        guard: LeaseGuard | None = None,
    ) -> None:
        assert lease.incarnation, "a lease without an incarnation is a free one"
        self._store = store
        self._lease = lease
        self._renew_interval_s = renew_interval_ms / 1000
        self._on_lost = on_lost
        self._rng = rng if rng is not None else random.SystemRandom()
        self._now = now
        self._guard = guard
        # Makes a renewal fail unless the stored stamp is that of the last write. Empty before the first write.
        self._stamp_tests: list[Test] = []
        self._lock = asyncio.Lock()
        self._lost = False
        self.renewed_at = float("-inf")
        """Event-loop time of the last successful renewal."""

    @property
    def renew_interval_s(self) -> float:
        """Seconds between two renewals."""
        return self._renew_interval_s

    @property
    def lease(self) -> BrokerLease:
        """This broker's Lease. It has a UID once it is stored."""
        return self._lease

    @property
    def lost(self) -> bool:
        """Whether a successor was found in the Lease."""
        return self._lost

    async def acquire(self) -> BrokerLease:
        """Create the Lease or take it over from its previous holder, and return it.

        The previous incarnation's `retired` is preserved, even if this one started with an empty volume, because a broker
        that has retired in order to leave the cluster must not take a role again. Retries with backoff
        while the store is unavailable. Raises Invalid.
        """
        await self._retry_while_unavailable(lambda: self._converge(take_over=True))
        return self._lease

    async def run(self) -> None:
        """Renew until cancelled; returns only after the Lease was lost. Call `acquire` first."""
        try:
            while True:
                await asyncio.sleep(self._renew_interval_s * self._rng.uniform(0.9, 1.0))
                await self._retry_while_unavailable(self._renew)
        except LeaseLost:
            return

    async def set_state(self, state: BrokerPhase) -> None:
        """Store a new state immediately, retrying while the store is unavailable. Raises LeaseLost."""
        await self.update(state=state)

    async def update(self, **changes: Any) -> None:
        """Store changed fields of `BrokerLease` immediately. The fields that identify the holder cannot change.

        Retries while the store is unavailable. If the call is cancelled, the next renewal stores the change. Raises
        LeaseLost.
        """
        self.amend(**changes)
        await self._retry_while_unavailable(self._renew)

    def amend(self, **changes: Any) -> None:
        """Change fields of `BrokerLease`, which the next renewal stores."""
        assert not changes.keys() & {"broker_id", "incarnation", "generation", "uid", "cluster"}
        self._lease = dataclasses.replace(self._lease, **changes)

    async def renew_once(self) -> None:
        """Renew immediately, without a retry. Raises Unavailable and LeaseLost."""
        async with self._lock:
            if self._lost:
                raise LeaseLost(self._lease.name)
            await self._renew()

    async def release(self) -> None:
        """Release the Lease, so that the controller need not wait for it to expire. Tries once, and raises Unavailable."""
        async with self._lock:
            if self._lost or not self._lease.uid:
                return
            operations: list[Operation] = [
                {"op": "add", "path": "/spec/holderIdentity", "value": ""},
                self._renewal(),
            ]
            try:
                await self._store.patch_if(
                    LEASE,
                    self._lease.name,
                    uid=self._lease.uid,
                    tests=self._holder_tests(),
                    operations=operations,
                )
            except (Conflict, NotFound) as error:
                logger.info("the lease %s was no longer held by this broker: %s", self._lease.name, error)

    async def repeat(self, store: ClusterStore) -> None:
        """Try once to renew the stored Lease through another connection. Any thread may call this.

        Only the renewal time changes, so this cannot undo a concurrent write by the event loop. Raises Conflict or NotFound
        if this incarnation no longer holds the Lease, and Unavailable.
        """
        lease = self._lease
        await store.patch_if(
            LEASE, lease.name, uid=lease.uid, tests=self._holder_tests(), operations=[self._renewal()]
        )

    # -- writing --

    def _renewal(self) -> Operation:
        return {"op": "add", "path": "/spec/renewTime", "value": self._now()}

    async def _retry_while_unavailable(self, attempt: Callable[[], Awaitable[None]]) -> None:
        backoff = Backoff(self._rng, cap_s=self._renew_interval_s)
        while True:
            try:
                async with self._lock:
                    if self._lost:
                        raise LeaseLost(self._lease.name)
                    await attempt()
            except Unavailable as error:
                logger.warning("the lease %s is not renewed: %s", self._lease.name, error)
                await asyncio.sleep(max(backoff.next_s(), error.retry_after_s or 0.0))
            else:
                return

    async def _renew(self) -> None:
        """Write the renewal time and the annotations once. The caller holds `_lock`. Raises Unavailable and LeaseLost."""
        self._add_guard_fields()
        # Write all annotations every time, so that a renewal also completes an interrupted `update`.
        operations: list[Operation] = [
            {"op": "add", "path": pointer("metadata", "annotations", key), "value": value}
            for key, value in self._lease.annotations_object().items()
        ]
        operations.append(self._renewal())
        try:
            stored = await self._store.patch_if(
                LEASE,
                self._lease.name,
                uid=self._lease.uid,
                tests=[*self._holder_tests(), *self._stamp_tests],
                operations=operations,
            )
        except Conflict, NotFound:
            # The Lease is not as this keeper left it. Read it, and write it again unless a successor holds it.
            await self._converge(take_over=False)
        else:
            self._record_write(stored)

    async def _converge(self, *, take_over: bool) -> None:
        """Create or overwrite the stored Lease so that it matches this broker's.

        Raises LeaseLost if another incarnation holds it, unless `take_over` is set. An empty holder is not a successor: the
        Lease was released, or deleted and recreated.
        """
        for _ in range(_MAX_ATTEMPTS):
            try:
                current = await self._store.get(LEASE, self._lease.name)
            except NotFound:
                is_stored = await self._try_create()
            else:
                is_stored = await self._try_overwrite(current, take_over=take_over)
            if is_stored:
                return
        raise Unavailable(f"the lease {self._lease.name} could not be acquired because it keeps changing")

    async def _try_create(self) -> bool:
        """Create the Lease. Return False if another process has created it first."""
        self._start_holding(transitions=0)
        self._add_guard_fields()
        try:
            created = await self._store.create(LEASE, dataclasses.replace(self._lease, uid="").to_object())
        except AlreadyExists:
            return False
        self._record_write(created)
        return True

    async def _try_overwrite(self, current: Object, *, take_over: bool) -> bool:
        """Overwrite the stored Lease. Return False if it has changed since `current` was read. Raises LeaseLost."""
        spec = current.get("spec") or {}
        holder = spec.get("holderIdentity")
        stored = _parse(current)
        has_other_holder = bool(holder) and holder != self._lease.incarnation
        if has_other_holder and not take_over and not self._is_restored(stored):
            self._report_lost(current)
            raise LeaseLost(self._lease.name)

        if self._guard is not None and stored is not None:
            self._guard.before_overwrite(stored)
        self._add_guard_fields()
        if take_over:
            self._lease = dataclasses.replace(self._lease, retired=stored.retired if stored else 0)
        if holder != self._lease.incarnation:
            self._start_holding(transitions=spec.get("leaseTransitions", 0) + 1)
        try:
            written = await self._overwrite(current, holder)
        except Conflict, NotFound:
            return False
        self._record_write(written)
        return True

    def _is_restored(self, stored: BrokerLease | None) -> bool:
        return self._guard is not None and stored is not None and self._guard.is_restored(stored, self._lease)

    def _add_guard_fields(self) -> None:
        """Add the guard's fields to the Lease, before each write."""
        if self._guard is not None:
            self._lease = self._guard.complete(self._lease)

    async def _overwrite(self, current: Object, holder: str | None) -> Object:
        """Replace the spec, and keep the labels and annotations that others have added."""
        metadata = current["metadata"]
        own_metadata = self._lease.to_object()["metadata"]
        operations: list[Operation] = []
        for field in ("labels", "annotations"):
            merged = {**(metadata.get(field) or {}), **own_metadata.get(field, {})}
            operations.append({"op": "add", "path": f"/metadata/{field}", "value": merged})
        operations.append({"op": "add", "path": "/spec", "value": self._lease.spec_object()})
        return await self._store.patch_if(
            LEASE,
            self._lease.name,
            uid=metadata["uid"],
            tests=[("/spec/holderIdentity", holder), _stamp_test(current)],
            operations=operations,
        )

    def _start_holding(self, *, transitions: int) -> None:
        now = self._now()
        self._lease = dataclasses.replace(
            self._lease, acquire_time=now, renew_time=now, transitions=transitions
        )

    def _record_write(self, stored: Object) -> None:
        """Record a successful write. `stored` is the store's response."""
        metadata = stored["metadata"]
        self._lease = dataclasses.replace(
            self._lease,
            uid=metadata["uid"],
            resource_version=metadata["resourceVersion"],
            renew_time=stored["spec"]["renewTime"],
        )
        self.renewed_at = asyncio.get_running_loop().time()
        self._stamp_tests = [_stamp_test(stored)]
        if self._guard is not None:
            self._guard.after_write(self._lease)

    def _holder_tests(self) -> list[Test]:
        return [("/spec/holderIdentity", self._lease.incarnation)]

    def _report_lost(self, current: Object) -> None:
        self._lost = True
        try:
            successor = BrokerLease.from_object(current)
        except MALFORMED as error:
            logger.error(
                "the lease %s was taken over by a process that is not a broker: %r", self._lease.name, error
            )
            successor = None
        self._on_lost(successor)


class Pulse:
    """Lets another thread distinguish a busy event loop from a hung one.

    The other thread calls `probe` regularly. A *probe* is a callback that is scheduled on the loop and only notes that
    it has run. Together with the CPU time of the loop's thread, it shows one of three states:

    - *Healthy*: the loop runs its probes.
    - *Busy*: the probe waits, but the loop uses CPU time for a long computation. That is tolerated for `max_busy_s`.
    - *Hung*: the loop uses no CPU time. It is blocked, for example on a hung disk, and cannot serve clients.

    All times are seconds on one monotonic clock.
    """

    def __init__(
        self,
        schedule: Callable[[Callable[[], None]], object],
        used_s: Callable[[], float],
        *,
        max_busy_s: float,
    ) -> None:
        """`schedule` schedules a callback on the loop. `used_s` returns the CPU time of the loop's thread."""
        self._schedule = schedule
        self._used_s = used_s
        self._max_busy_s = max_busy_s
        self._probe_sent_at: float | None = None
        # The last sample of the CPU time, and when that time last grew. The first sample always counts as growth.
        self._last_used_s = -1.0
        self._worked_at = 0.0

    def probe(self, now: float) -> None:
        """Send a probe unless one is outstanding, and sample the loop's CPU time. Call this about once per second."""
        if self._probe_sent_at is None:
            self._probe_sent_at = now
            self._schedule(self._acknowledge_probe)
        used_s = self._used_s()
        if used_s > self._last_used_s:
            self._last_used_s = used_s
            self._worked_at = now

    def unresponsive_s(self, now: float) -> float:
        """Return how long the current probe has been outstanding."""
        sent_at = self._probe_sent_at
        return now - sent_at if sent_at is not None else 0.0

    def is_alive(self, now: float, *, idle_s: float) -> bool:
        """Return whether the loop is healthy or busy. It is neither once its thread has used no CPU time for `idle_s`."""
        return self.unresponsive_s(now) <= self._max_busy_s and now - self._worked_at <= idle_s

    def _acknowledge_probe(self) -> None:
        self._probe_sent_at = None


class LeaseThread:
    """Renews a broker's Lease while the broker's event loop is busy, but not while it is hung (see `Pulse`).

    The thread has its own event loop and store connection, and writes nothing while the keeper renews in time. For example,
    with a renewal interval of 3 s and a Lease of 10 s, the thread renews when the keeper is 1.5 s late and every 3 s after
    that. It gives up when the broker's loop has been unresponsive for 20 s, so the broker is declared dead after 30 s.
    """

    def __init__(self, open_store: Callable[[], Awaitable[ClusterStore]]) -> None:
        """`open_store` is called in the thread, when the keeper is late for the first time."""
        self._open_store = open_store
        self._loop: asyncio.AbstractEventLoop | None = None
        self._running: asyncio.Task[None] | None = None
        self._thread: threading.Thread | None = None

    def start(self, keeper: LeaseKeeper) -> None:
        """Start the thread. Call this once, on the broker's event loop. The Lease need not be acquired yet."""
        pulse = Pulse(
            asyncio.get_running_loop().call_soon_threadsafe,
            thread_cpu_clock(),
            max_busy_s=_MAX_BUSY_LEASE_DURATIONS * keeper.lease.lease_duration_ms / 1000,
        )
        self._thread = threading.Thread(target=self._work, args=(keeper, pulse), name="lease", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread, waiting only briefly if the store is unresponsive."""
        if self._thread is None:
            return
        with contextlib.suppress(RuntimeError):  # the thread has already exited
            if self._loop is not None and self._running is not None:
                self._loop.call_soon_threadsafe(self._running.cancel)
        self._thread.join(_STOP_TIMEOUT_S)

    def _work(self, keeper: LeaseKeeper, pulse: Pulse) -> None:
        try:
            asyncio.run(self._run(keeper, pulse))
        except asyncio.CancelledError:
            pass  # stopped
        except Exception:
            logger.exception("the lease thread failed; a busy event loop may now let the lease expire")

    async def _run(self, keeper: LeaseKeeper, pulse: Pulse) -> None:
        """Watch the keeper and renew in its place when it is late, until the thread is stopped or the Lease is lost."""
        self._loop = asyncio.get_running_loop()
        self._running = asyncio.current_task()
        NameLookups().install()
        interval_s = keeper.renew_interval_s
        thread_renewed_at = float("-inf")
        is_hung = False
        store: ClusterStore | None = None
        try:
            while not keeper.lost:
                await asyncio.sleep(interval_s / _CHECKS_PER_INTERVAL)
                now = self._loop.time()
                pulse.probe(now)
                keeper_late_at = keeper.renewed_at + (1 + _LATE_FRACTION) * interval_s
                due_at = max(keeper_late_at, thread_renewed_at + interval_s)
                if not keeper.lease.uid or now < due_at:
                    continue  # the Lease is not acquired yet, or needs no renewal
                was_hung = is_hung
                is_hung = not pulse.is_alive(now, idle_s=interval_s)
                if is_hung:
                    if not was_hung:
                        logger.warning(
                            "not renewing lease %s, because the event loop is hung", keeper.lease.name
                        )
                    continue
                if store is None:
                    store = await self._open_store()
                needs_no_retry = await _try_renewal(keeper, store)
                if needs_no_retry:
                    thread_renewed_at = now
                    await _yield_to_keeper(pulse, self._loop.time() - now, interval_s)
        finally:
            if store is not None:
                await store.close()


async def _yield_to_keeper(pulse: Pulse, write_s: float, interval_s: float) -> None:
    """Pause after a renewal that took `write_s`, if the keeper is late only because the store is slow.

    The API server restarts a write whose object has changed meanwhile. Slow renewals without a pause could thus keep the
    keeper's writes from ever completing, and only those announce changes such as `draining`.
    """
    if write_s > interval_s and not pulse.unresponsive_s(asyncio.get_running_loop().time()):
        await asyncio.sleep(write_s)


async def _try_renewal(keeper: LeaseKeeper, store: ClusterStore) -> bool:
    """Try one renewal. Return False if it should be retried before the next one is due."""
    try:
        await keeper.repeat(store)
    except (Conflict, NotFound) as error:
        logger.info("the lease %s changed; leaving it to the event loop: %s", keeper.lease.name, error)
    except Unavailable as error:
        logger.warning("the lease %s is not renewed: %s", keeper.lease.name, error)
        return False
    return True


def thread_cpu_clock() -> Callable[[], float]:
    """Return a function that reads the calling thread's CPU time in seconds. Any thread may call that function."""
    if not hasattr(time, "pthread_getcpuclockid"):  # on macOS, an unresponsive loop always appears busy
        return time.monotonic
    clock = time.pthread_getcpuclockid(threading.get_ident())
    return lambda: time.clock_gettime(clock)
