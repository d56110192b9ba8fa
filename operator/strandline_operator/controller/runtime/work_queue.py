"""The work queue on which every controller runs, modelled on controller-runtime's.

The queue holds keys, not events, so a reconciler always acts on the newest state and the queue's size is limited by the
number of objects. A ready key is stored once, however often it is added. A lower priority number goes first. Within one
priority the namespaces take turns, so many objects in one namespace do not delay another namespace.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import logging
import random
from collections import OrderedDict, defaultdict
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from strandline_cluster.backoff import Backoff

logger = logging.getLogger(__name__)


class Key(NamedTuple):
    """Identifies an object. `task` distinguishes several kinds of work on the same object."""

    kind: str
    namespace: str
    name: str
    task: str = ""


class Result(NamedTuple):
    """The outcome of a reconciliation: retry with backoff, run again after a delay, or wait for the next change."""

    retry: bool = False
    requeue_after_s: float | None = None


class WorkQueue:
    """Ready and delayed keys for one consumer. A key that is added while it is reconciled is reconciled again."""

    def __init__(
        self,
        monotonic: Callable[[], float],
        rng: random.Random,
        *,
        priority_of: Callable[[Key], int] = lambda _: 0,
        first_retry_s: float = 0.05,
        max_retry_s: float = 5.0,
    ) -> None:
        self._monotonic = monotonic
        self._priority_of = priority_of
        # By priority, then by namespace in the order of their turns.
        self._ready: dict[int, OrderedDict[str, OrderedDict[Key, None]]] = defaultdict(OrderedDict)
        # The heap may contain outdated entries; `_due_at` is authoritative.
        self._due_at: dict[Key, float] = {}
        self._heap: list[tuple[float, Key]] = []
        self._backoffs: dict[Key, Backoff] = defaultdict(
            lambda: Backoff(rng, first_s=first_retry_s, cap_s=max_retry_s)
        )
        self._changed = asyncio.Event()

    def add(self, key: Key) -> None:
        """Make a key ready now, and cancel its delay."""
        self._due_at.pop(key, None)
        self._ready[self._priority_of(key)].setdefault(key.namespace, OrderedDict())[key] = None
        self._changed.set()

    def add_after(self, key: Key, delay_s: float) -> None:
        """Make a key ready after a delay, which replaces any previous delay."""
        self._due_at[key] = self._monotonic() + delay_s
        heapq.heappush(self._heap, (self._due_at[key], key))
        if len(self._heap) > 2 * len(self._due_at):
            self._heap = sorted((due_at, one) for one, due_at in self._due_at.items())
        self._changed.set()

    def finish(self, key: Key, result: Result) -> None:
        """Requeue a key as its result requests. The key's backoff grows with each retry and is reset otherwise."""
        if result.retry:
            self.add_after(key, self._backoffs[key].next_s())
            return
        self._backoffs.pop(key, None)
        if result.requeue_after_s is not None:
            self.add_after(key, result.requeue_after_s)

    def is_ready(self, key: Key) -> bool:
        """Return whether a key waits for the consumer."""
        return key in self._ready[self._priority_of(key)].get(key.namespace, ())

    def is_delayed(self, key: Key) -> bool:
        """Return whether a key's delay or backoff is still running."""
        return key in self._due_at and self._due_at[key] > self._monotonic()

    def is_failing(self, key: Key) -> bool:
        """Return whether a key's last result was a retry."""
        return key in self._backoffs

    def pop(self, priority: int) -> Key | None:
        """Remove and return the next ready key of a priority."""
        namespaces = self._ready[priority]
        if not namespaces:
            return None
        namespace, keys = namespaces.popitem(last=False)
        key, _ = keys.popitem(last=False)
        if keys:
            namespaces[namespace] = keys
        return key

    def drain(self, priority: int) -> list[Key]:
        """Remove and return all ready keys of a priority, in order."""
        return list(iter(lambda: self.pop(priority), None))

    async def wait(self) -> int:
        """Wait until a key is ready, and return the most urgent priority that has one."""
        now = self._monotonic()
        while True:
            while self._heap and (
                self._heap[0][0] <= now or self._due_at.get(self._heap[0][1]) != self._heap[0][0]
            ):
                due_at, key = heapq.heappop(self._heap)
                if self._due_at.get(key) == due_at:
                    self.add(key)
            if priorities := [priority for priority, namespaces in self._ready.items() if namespaces]:
                return min(priorities)
            self._changed.clear()
            next_at = self._heap[0][0] if self._heap else None
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None if next_at is None else next_at - now):
                    await self._changed.wait()
                next_at = None
            # A timer may fire slightly early by `monotonic`. Its key is due nevertheless.
            now = self._monotonic() if next_at is None else max(self._monotonic(), next_at)

    async def run(self, reconcile: Callable[[Key], Awaitable[Result]]) -> None:
        """Reconcile keys one at a time until cancelled. An exception is logged and delays only its own key."""
        while True:
            key = self.pop(await self.wait())
            assert key is not None, "there is only one consumer"
            try:
                result = await reconcile(key)
            except Exception:
                logger.exception("reconciling %s %s/%s failed and will be retried", *key[:3])
                result = Result(retry=True)
            self.finish(key, result)
            await asyncio.sleep(0)  # A reconciler that never blocks must not starve the other controllers.
