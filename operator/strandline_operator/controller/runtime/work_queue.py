"""The work queue on which every controller runs, modelled on controller-runtime's.

The queue holds keys, not events, so a reconciler always acts on the newest state and the queue's size is limited by the
number of objects. A ready key is stored once, however often it is added. A lower priority number goes first. Within one
priority the namespaces take turns, so many objects in one namespace do not delay another namespace.

    a key is    after                                     until
    ready       `add`, or the end of its delay            the consumer takes it with `pop` or `drain`
    delayed     `add_after`, or `finish` with a delay     the delay ends, or `add` cancels it
    failing     `finish` with a retry, which delays it    `finish` without a retry

A simple controller passes its reconcile function to `run`. The Cluster's controller handles many keys in one pass, so it
calls `wait`, `drain` and `finish` itself. Only `wait` makes the keys ready whose delays have ended.
"""

import asyncio
import heapq
import logging
import random
from collections import OrderedDict, defaultdict
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from strandline_cluster.network.backoff import Backoff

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


class _Timer(NamedTuple):
    due_at: float
    key: Key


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
        # By priority, then by namespace in the order of their turns. The innermost dict serves as an ordered set.
        self._ready: dict[int, OrderedDict[str, OrderedDict[Key, None]]] = defaultdict(OrderedDict)
        # The monotonic time at which each delayed key becomes ready.
        self._due_at: dict[Key, float] = {}
        # The same times in order. When a delay is replaced or cancelled, its entry stays here and is *outdated*.
        self._heap: list[_Timer] = []
        # Only the keys whose last result was a retry have an entry.
        self._backoffs: dict[Key, Backoff] = defaultdict(
            lambda: Backoff(rng, first_s=first_retry_s, cap_s=max_retry_s)
        )
        # `add` and `add_after` set this event, so that `wait` looks at the keys and timers again. The consumer clears it
        # just before it sleeps.
        self._changed = asyncio.Event()

    def add(self, key: Key) -> None:
        """Make a key ready now, and cancel its delay."""
        self._due_at.pop(key, None)
        namespaces = self._ready[self._priority_of(key)]
        ready_keys = namespaces.setdefault(key.namespace, OrderedDict())
        ready_keys[key] = None
        self._changed.set()

    def add_after(self, key: Key, delay_s: float) -> None:
        """Make a key ready after a delay, which replaces any previous delay."""
        self._due_at[key] = self._monotonic() + delay_s
        heapq.heappush(self._heap, _Timer(self._due_at[key], key))
        if len(self._heap) > 2 * len(self._due_at):
            # Most entries are outdated, so rebuild the heap. A sorted list is a valid heap.
            self._heap = sorted(_Timer(due_at, delayed_key) for delayed_key, due_at in self._due_at.items())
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
            namespaces[namespace] = keys  # The namespace goes to the back of the line.
        return key

    def drain(self, priority: int) -> list[Key]:
        """Remove and return all ready keys of a priority, in order."""
        keys: list[Key] = []
        while True:
            key = self.pop(priority)
            if key is None:
                return keys
            keys.append(key)

    async def wait(self) -> int:
        """Wait until a key is ready, and return the most urgent priority that has one."""
        now = self._monotonic()
        while True:
            self._release_due_keys(now)
            ready_priorities = [priority for priority, namespaces in self._ready.items() if namespaces]
            if ready_priorities:
                return min(ready_priorities)
            now = await self._wait_for_change_or_timer(now)

    def _release_due_keys(self, now: float) -> None:
        """Make the keys ready whose delays have ended. Afterwards, the heap is empty or starts with a running timer."""
        while self._heap:
            timer = self._heap[0]
            is_outdated = self._due_at.get(timer.key) != timer.due_at
            if timer.due_at > now and not is_outdated:
                return
            heapq.heappop(self._heap)
            if not is_outdated:
                self.add(timer.key)

    async def _wait_for_change_or_timer(self, now: float) -> float:
        """Wait until a key is added or the first timer fires, and return the monotonic time afterwards."""
        self._changed.clear()
        if not self._heap:
            await self._changed.wait()
            return self._monotonic()
        due_at = self._heap[0].due_at
        try:
            async with asyncio.timeout(due_at - now):
                await self._changed.wait()
        except TimeoutError:
            # A timer may fire slightly early by `monotonic`. Its key is due nevertheless.
            return max(self._monotonic(), due_at)
        return self._monotonic()

    async def run(self, reconcile: Callable[[Key], Awaitable[Result]]) -> None:
        """Reconcile keys one at a time until cancelled. An exception is logged and delays only its own key."""
        while True:
            key = self.pop(await self.wait())
            assert key is not None, "there is only one consumer"
            try:
                result = await reconcile(key)
            except Exception:
                logger.exception(
                    "reconciling %s %s/%s failed and will be retried", key.kind, key.namespace, key.name
                )
                result = Result(retry=True)
            self.finish(key, result)
            await asyncio.sleep(0)  # A reconciler that never blocks must not starve the other controllers.
