"""LeaseKeeper: a broker's own Lease, taken at start, renewed while it runs, let go when it stops.

The Lease says that the broker lives and what it is; it grants nothing. Safety comes from epochs and generations, and
a broker whose renewals fail because the store is away goes on (invariant 3). Only another *incarnation* in the Lease
means something: a successor was started under the same broker id, and this process must end.

The keeper lives on the broker's event loop, which decides everything that the Lease says. While that loop is too busy to
renew in time, a `LeaseThread` repeats what was stored last, so that a busy broker does not look like a dead one.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import random
import threading
import time
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any, Final

from strandline_broker.cluster.backoff import Backoff
from strandline_broker.cluster.json_patch import pointer
from strandline_broker.cluster.model import LEASE, MALFORMED, BrokerLease, BrokerPhase, Object
from strandline_broker.cluster.store import (
    AlreadyExists,
    ClusterStore,
    Conflict,
    NotFound,
    Operation,
    Test,
    Unavailable,
)

logger = logging.getLogger(__name__)

_MAX_ATTEMPTS: Final = 16
# Of the time between two renewals: so late is the event loop when the thread renews in its place.
_LATE_FRACTION: Final = 0.5
# Looks of the thread within the time between two renewals.
_CHECKS_PER_INTERVAL: Final = 3
# With the last Lease duration, a loop that stands still is held for alive three of them: 30 s, as long as Kafka's clients
# wait for an answer. Whoever gives up then finds another leader.
_MAX_BUSY_LEASE_DURATIONS: Final = 2
_STOP_TIMEOUT_S: Final = 1.0


class LeaseLost(Exception):  # noqa: N818 - it names what happened
    """Another incarnation holds the Lease."""


def micro_time(now_ms: int | None = None) -> str:
    """Return wall-clock milliseconds, by default the machine's, as Kubernetes' MicroTime."""
    now = datetime.now(tz=UTC) if now_ms is None else datetime.fromtimestamp(now_ms / 1000, tz=UTC)
    return now.strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _retired(current: Object) -> int:
    """Return the round in which a broker retired, by its stored Lease; 0 for a Lease that says nothing of it."""
    try:
        return BrokerLease.from_object(current).retired
    except MALFORMED:
        return 0


class LeaseKeeper:
    """Keeps `lease` in the store.

    `lease` holds this broker's details and a new incarnation. `on_lost` is called once, on the event loop,
    with the Lease that a successor wrote (None where it cannot be read). `now` returns an RFC 3339 time with
    microseconds.

    Life: `acquire`, then `run` in a task beside `set_state` and `update`, then (task cancelled) `release`.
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
    ) -> None:
        assert lease.incarnation, "a lease without an incarnation is a free one"
        self._store = store
        self._lease = lease
        self._renew_interval_s = renew_interval_ms / 1000
        self._on_lost = on_lost
        self._rng = rng if rng is not None else random.SystemRandom()
        self._now = now
        self._lock = asyncio.Lock()
        self._lost = False
        self.renewed_at = float("-inf")
        """Event-loop time at which the store last took a renewal."""

    @property
    def renew_interval_s(self) -> float:
        """Seconds between two renewals."""
        return self._renew_interval_s

    @property
    def lease(self) -> BrokerLease:
        """What this broker says about itself; with a UID once it was stored."""
        return self._lease

    @property
    def lost(self) -> bool:
        """Whether a successor was found in the Lease."""
        return self._lost

    async def acquire(self) -> BrokerLease:
        """Create the Lease or take it over from whoever held it, and return it.

        `retired` stays as the last incarnation wrote it, even if this one began with an empty volume. Waits, with back-off,
        while the store is away. Raises Invalid.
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
        """Store another state at once; waits while the store is away. Raises LeaseLost."""
        await self.update(state=state)

    async def update(self, **changes: Any) -> None:
        """Store other details at once. `changes` are fields of `BrokerLease`, but for those that say whose Lease it is.

        Raises LeaseLost.

        Waits while the store is away; when cancelled meanwhile, the next renewal carries the change.
        """
        assert not changes.keys() & {"broker_id", "incarnation", "generation", "uid", "cluster"}
        self._lease = dataclasses.replace(self._lease, **changes)
        await self._retry_while_unavailable(self._renew)

    async def release(self) -> None:
        """Let go, so that the controller need not wait for the Lease to expire.

        One attempt; raises Unavailable.
        """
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
                    tests=self._held_test(),
                    operations=operations,
                )
            except (Conflict, NotFound) as error:
                logger.info("the lease %s was not ours to release any more: %s", self._lease.name, error)

    async def repeat(self, store: ClusterStore) -> None:
        """Renew the Lease as it is stored, by another connection; from any thread.

        One attempt. It changes nothing else, so it cannot undo what the event loop writes meanwhile. Raises Conflict and
        NotFound when the Lease is not this incarnation's any more, Unavailable.
        """
        lease = self._lease
        await store.patch_if(
            LEASE, lease.name, uid=lease.uid, tests=self._held_test(), operations=[self._renewal()]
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
        # All annotations each time: what an interrupted `update` left behind goes out with the next renewal.
        operations: list[Operation] = [
            {"op": "add", "path": pointer("metadata", "annotations", key), "value": value}
            for key, value in self._lease.annotations_object().items()
        ]
        operations.append(self._renewal())
        try:
            stored = await self._store.patch_if(
                LEASE, self._lease.name, uid=self._lease.uid, tests=self._held_test(), operations=operations
            )
        except (Conflict, NotFound):
            await self._converge(take_over=False)
        else:
            self._adopt(stored)

    async def _converge(self, *, take_over: bool) -> None:
        """Bring the Lease from whatever it is to ours.

        Raises LeaseLost if somebody else holds it, unless `take_over`.

        An empty holder is nobody: somebody released it, or deleted and re-created the object.
        """
        for _ in range(_MAX_ATTEMPTS):
            try:
                current = await self._store.get(LEASE, self._lease.name)
            except NotFound:
                self._start_holding(transitions=0)
                try:
                    self._adopt(
                        await self._store.create(LEASE, dataclasses.replace(self._lease, uid="").to_object())
                    )
                except AlreadyExists:
                    continue
                return
            spec = current.get("spec") or {}
            holder = spec.get("holderIdentity")
            if holder and holder != self._lease.incarnation and not take_over:
                self._report_lost(current)
                raise LeaseLost(self._lease.name)
            if take_over:
                self._lease = dataclasses.replace(self._lease, retired=_retired(current))
            if holder != self._lease.incarnation:
                self._start_holding(transitions=spec.get("leaseTransitions", 0) + 1)
            try:
                self._adopt(await self._overwrite(current, holder))
            except (Conflict, NotFound):
                continue
            return
        raise Unavailable(f"the lease {self._lease.name} changes faster than it can be taken")

    async def _overwrite(self, current: Object, holder: str | None) -> Object:
        metadata, ours = current["metadata"], self._lease.to_object()["metadata"]
        operations: list[Operation] = [
            {
                "op": "add",
                "path": f"/metadata/{field}",
                "value": {**(metadata.get(field) or {}), **ours.get(field, {})},
            }
            for field in ("labels", "annotations")
        ]
        operations.append({"op": "add", "path": "/spec", "value": self._lease.spec_object()})
        return await self._store.patch_if(
            LEASE,
            self._lease.name,
            uid=metadata["uid"],
            tests=[("/spec/holderIdentity", holder)],
            operations=operations,
        )

    def _start_holding(self, *, transitions: int) -> None:
        now = self._now()
        self._lease = dataclasses.replace(
            self._lease, acquire_time=now, renew_time=now, transitions=transitions
        )

    def _adopt(self, stored: Object) -> None:
        metadata = stored["metadata"]
        self._lease = dataclasses.replace(
            self._lease,
            uid=metadata["uid"],
            resource_version=metadata["resourceVersion"],
            renew_time=stored["spec"]["renewTime"],
        )
        self.renewed_at = asyncio.get_running_loop().time()

    def _held_test(self) -> list[Test]:
        return [("/spec/holderIdentity", self._lease.incarnation)]

    def _report_lost(self, current: Object) -> None:
        self._lost = True
        try:
            successor = BrokerLease.from_object(current)
        except MALFORMED as error:
            logger.error("the lease %s was taken by something that is no broker: %r", self._lease.name, error)
            successor = None
        self._on_lost(successor)


class Pulse:
    """Tells a busy event loop from a hung one.

    A loop that handles what it is asked is well. One that does not, but uses processor time, is busy with something long;
    `patience_s` bounds how long that is believed. One that uses none waits for something that does not come, such as a disk
    that hangs, and cannot serve anybody. Times are seconds of one monotonic clock.
    """

    def __init__(
        self, ask: Callable[[Callable[[], None]], object], used_s: Callable[[], float], *, patience_s: float
    ) -> None:
        """`ask` has the loop call a function; `used_s` returns the processor time that its thread has used."""
        self._schedule = ask
        self._used_s = used_s
        self._patience_s = patience_s
        self._probe_sent_at: float | None = None
        self._last_used_s = -1.0
        self._worked_at = 0.0

    def look(self, now: float) -> None:
        """Ask the loop, unless it owes an answer, and see whether it works; call this every second or so."""
        if self._probe_sent_at is None:
            self._probe_sent_at = now
            self._schedule(self._acknowledge_probe)
        used_s = self._used_s()
        if used_s > self._last_used_s:
            self._last_used_s, self._worked_at = used_s, now

    def silent_s(self, now: float) -> float:
        """Return for how long the loop has owed an answer."""
        sent_at = self._probe_sent_at
        return now - sent_at if sent_at is not None else 0.0

    def lives(self, now: float, *, idle_s: float) -> bool:
        """Say whether the loop is well or busy; it is neither once its thread has done nothing for `idle_s`."""
        return self.silent_s(now) <= self._patience_s and now - self._worked_at <= idle_s

    def _acknowledge_probe(self) -> None:
        self._probe_sent_at = None


class LeaseThread:
    """Renews a broker's Lease while its event loop is too busy to do so, but not for one that hangs (`Pulse`).

    It has a thread, an event loop and a connection to the store of its own. While the keeper renews in time, it only
    looks. Example, with 3 s between renewals and a Lease of 10 s: when the keeper is 1.5 s late, the thread renews, and
    again every 3 s. It stops when the broker's loop has not turned for 20 s, so that the broker counts as dead after 30
    s.
    """

    def __init__(self, open_store: Callable[[], Awaitable[ClusterStore]]) -> None:
        """`open_store` is called in the thread, when the keeper is late for the first time."""
        self._open_store = open_store
        self._loop: asyncio.AbstractEventLoop | None = None
        self._running: asyncio.Task[None] | None = None
        self._thread: threading.Thread | None = None

    def start(self, keeper: LeaseKeeper) -> None:
        """Begin; call it on the broker's event loop, once, also before the Lease is acquired."""
        pulse = Pulse(
            asyncio.get_running_loop().call_soon_threadsafe,
            thread_cpu_clock(),
            patience_s=_MAX_BUSY_LEASE_DURATIONS * keeper.lease.lease_duration_ms / 1000,
        )
        self._thread = threading.Thread(target=self._work, args=(keeper, pulse), name="lease", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """End the thread, without waiting long for a store that does not answer."""
        if self._thread is None:
            return
        with contextlib.suppress(RuntimeError):  # it has ended by itself
            if self._loop is not None and self._running is not None:
                self._loop.call_soon_threadsafe(self._running.cancel)
        self._thread.join(_STOP_TIMEOUT_S)

    def _work(self, keeper: LeaseKeeper, pulse: Pulse) -> None:
        try:
            asyncio.run(self._run(keeper, pulse))
        except asyncio.CancelledError:
            pass  # stopped
        except Exception:
            logger.exception("from now on the lease is renewed only while the event loop has time for it")

    async def _run(self, keeper: LeaseKeeper, pulse: Pulse) -> None:
        self._loop, self._running = asyncio.get_running_loop(), asyncio.current_task()
        interval_s = keeper.renew_interval_s
        repeated_at = float("-inf")
        is_hung = False
        store: ClusterStore | None = None
        try:
            while not keeper.lost:
                await asyncio.sleep(interval_s / _CHECKS_PER_INTERVAL)
                now = self._loop.time()
                pulse.look(now)
                due = max(keeper.renewed_at + (1 + _LATE_FRACTION) * interval_s, repeated_at + interval_s)
                if not keeper.lease.uid or now < due:
                    continue
                was_hung, is_hung = is_hung, not pulse.lives(now, idle_s=interval_s)
                if is_hung:
                    if not was_hung:
                        logger.warning("the event loop hangs: its lease %s is not renewed", keeper.lease.name)
                    continue
                store = store if store is not None else await self._open_store()
                if await _try_renewal(keeper, store):
                    repeated_at = now
        finally:
            if store is not None:
                await store.close()


async def _try_renewal(keeper: LeaseKeeper, store: ClusterStore) -> bool:
    """Make one attempt, and return whether the next may wait until it is due."""
    try:
        await keeper.repeat(store)
    except (Conflict, NotFound) as error:
        logger.info("the event loop has to see what became of the lease %s: %s", keeper.lease.name, error)
    except Unavailable as error:
        logger.warning("the lease %s is not renewed: %s", keeper.lease.name, error)
        return False
    return True


def thread_cpu_clock() -> Callable[[], float]:
    """Return what tells the processor time, in seconds, of the thread that calls this now; any thread may ask it."""
    if not hasattr(time, "pthread_getcpuclockid"):  # macOS: every loop that does not answer counts as busy
        return time.monotonic
    clock = time.pthread_getcpuclockid(threading.get_ident())
    return lambda: time.clock_gettime(clock)
