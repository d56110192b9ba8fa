"""The timers of a coordinator's shards, which all share one `loop.call_at`.

Shards need many timers, such as one for the session of each group member. A timer is identified by its *owner* and by a
*key* that the owner chooses, so all timers of a shard can be dropped together. Its *payload* is an integer that is passed
back when it fires. A heap orders the timers by deadline, and the event loop is only told about the earliest one.

Every heartbeat extends a session, so postponing a timer must be cheap. It only overwrites the timer's deadline, and the
heap entry is moved when it reaches the top. Cancelling a timer also leaves its entry in the heap. Such obsolete entries are
skipped, and are removed when they outnumber the timers.

Timers run for at most a few milliseconds per loop iteration.
"""

import heapq
import itertools
import logging
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Hashable

logger = logging.getLogger(__name__)
# How long due timers may run before the remaining ones wait for the next iteration of the event loop.
_MAX_FIRING_S = 0.004
_MIN_HEAP = 64
"""A heap with at most this many entries is never compacted."""


class _Timer:
    """A timer's deadline and payload, and the number of its current heap entry."""

    __slots__ = ("at", "entry", "payload")

    def __init__(self, at: float, payload: int, entry: int) -> None:
        self.at = at
        self.payload = payload
        self.entry = entry


class _Entry(NamedTuple):
    """An entry of the heap. It is obsolete unless the timer of `owner` and `key` still has its `number`."""

    at: float
    number: int
    owner: Hashable
    key: Hashable


class Timers:
    """Calls `fire(owner, key, payload)` when the loop's time passes a deadline; a timer fires once."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, fire: Callable[[Hashable, Hashable, int], None]
    ) -> None:
        self._loop = loop
        self._fire = fire
        self._timers_by_owner: dict[Hashable, dict[Hashable, _Timer]] = {}
        self._heap: list[_Entry] = []
        self._count = 0
        # Gives each heap entry a unique number. It also breaks ties, so the heap never compares owners or keys.
        self._numbers = itertools.count()
        self._handle: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        """Return the number of timers that are set."""
        return self._count

    def set(self, owner: Hashable, key: Hashable, at: float, payload: int) -> None:
        """Set or move a timer: `at` is the loop's time in seconds."""
        timers = self._timers_by_owner.setdefault(owner, {})
        timer = timers.get(key)
        if timer is None:
            timers[key] = self._push(owner, key, at, payload)
            self._count += 1
        elif at >= timer.at:
            # The heap entry keeps its earlier time, and `_fire_due` moves it.
            timer.at = at
            timer.payload = payload
        else:
            # The existing heap entry would come up too late. Push a new one, which makes the old one obsolete.
            timers[key] = self._push(owner, key, at, payload)

    def cancel(self, owner: Hashable, key: Hashable) -> None:
        """Cancel a timer if it is set."""
        timers = self._timers_by_owner.get(owner)
        if timers is not None and timers.pop(key, None) is not None:
            self._count -= 1
            if not timers:
                del self._timers_by_owner[owner]

    def drop(self, owner: Hashable) -> None:
        """Cancel all timers of an owner."""
        self._count -= len(self._timers_by_owner.pop(owner, ()))

    def close(self) -> None:
        """Cancel everything."""
        self._timers_by_owner.clear()
        self._heap.clear()
        self._count = 0
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _push(self, owner: Hashable, key: Hashable, at: float, payload: int) -> _Timer:
        if len(self._heap) > _MIN_HEAP + 2 * self._count:
            self._compact()
        timer = _Timer(at, payload, next(self._numbers))
        heapq.heappush(self._heap, _Entry(at, timer.entry, owner, key))
        if self._heap[0].number == timer.entry:
            self._schedule_wakeup(at)
        return timer

    def _compact(self) -> None:
        """Drop the heap entries of timers that were cancelled or moved to an earlier time."""
        self._heap = [entry for entry in self._heap if self._timer_of(entry) is not None]
        heapq.heapify(self._heap)

    def _timer_of(self, entry: _Entry) -> _Timer | None:
        timer = self._timers_by_owner.get(entry.owner, {}).get(entry.key)
        return timer if timer is not None and timer.entry == entry.number else None

    def _schedule_wakeup(self, at: float) -> None:
        if self._handle is not None:
            self._handle.cancel()
        self._handle = self._loop.call_at(at, self._fire_due)

    def _fire_due(self) -> None:
        """Fire the timers that are due, for at most `_MAX_FIRING_S`, and schedule the next call."""
        self._handle = None
        end = self._loop.time() + _MAX_FIRING_S
        heap = self._heap
        while heap:
            now = self._loop.time()
            if heap[0].at > now or now >= end:
                break
            entry = heapq.heappop(heap)
            timer = self._timer_of(entry)
            if timer is None:
                continue  # cancelled, or replaced by an earlier entry
            if timer.at > now:
                # The timer was postponed after this entry was pushed.
                timer.entry = next(self._numbers)
                heapq.heappush(heap, _Entry(timer.at, timer.entry, entry.owner, entry.key))
                continue
            self.cancel(entry.owner, entry.key)
            try:
                self._fire(entry.owner, entry.key, timer.payload)
            except Exception:
                # A bug in one timer's callback must not stop the others.
                logger.exception("timer %r failed", entry.key)
            heap = self._heap  # the callback may have set a timer, and `_compact` replaces the list
        if heap and self._handle is None:
            self._schedule_wakeup(heap[0].at)
