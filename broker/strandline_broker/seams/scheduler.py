"""The part of `BrokerLoop` that runs for every request: its callbacks, its timers, and the pass that runs them.

`seams.event_loop` describes the loop. This part is a class of its own, because mypyc cannot give direct calls and fields
to a subclass of asyncio's loop.
"""

import asyncio
import os
import sys
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from heapq import heapify, heappop, heappush
from math import inf
from time import monotonic
from typing import Any, Final

from strandline_broker.seams.poller import EPOLLIN, Poller

_WAKEUP: Final = (1).to_bytes(8, sys.byteorder)
"""What a thread writes to the eventfd to wake the loop. An eventfd accepts only 8-byte integers."""
_MIN_CANCELLED_TO_PURGE: Final = 100
"""The heap of timers is rebuilt only once it has this many cancelled timers, because a rebuild visits every timer."""


class Handle:
    """A scheduled call, with the public methods of `asyncio.Handle`."""

    __slots__ = ("_arguments", "_callback", "_context")

    def __init__(
        self, callback: Callable[..., object], arguments: tuple[object, ...], context: Context | None
    ) -> None:
        self._callback: Callable[..., object] | None = callback  # None once the call is cancelled
        self._arguments = arguments
        self._context = copy_context() if context is None else context

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {getattr(self._callback, '__qualname__', type(self._callback).__name__)}>"

    def cancel(self) -> None:
        """Prevent the call, and release what it refers to."""
        self._callback = None
        self._arguments = ()

    def cancelled(self) -> bool:
        """Return whether `cancel` was called."""
        return self._callback is None

    def get_context(self) -> Context:
        """Return the context in which the call runs."""
        return self._context

    def run(self) -> None:
        """Make the call unless it is cancelled."""
        callback, arguments = self._callback, self._arguments
        if callback is None:
            return
        # Nearly all calls have at most one argument. Unpacking would build a list and a tuple for each of them.
        if not arguments:
            self._context.run(callback)
        elif len(arguments) == 1:
            self._context.run(callback, arguments[0])
        else:
            self._context.run(callback, *arguments)


class Timer(Handle):
    """A call at a loop time, with the public methods of `asyncio.TimerHandle`."""

    __slots__ = ("_heap", "_when")

    def __init__(
        self,
        heap: TimerHeap,
        when: float,
        callback: Callable[..., object],
        arguments: tuple[object, ...],
        context: Context | None,
    ) -> None:
        super().__init__(callback, arguments, context)
        self._heap: TimerHeap | None = heap  # None once the timer is due or cancelled
        self._when = when

    def when(self) -> float:
        """Return the loop time of the call."""
        return self._when

    def cancel(self) -> None:
        """See `Handle.cancel`."""
        super().cancel()
        heap, self._heap = self._heap, None
        if heap is not None:
            heap.count_cancelled()

    def mark_due(self) -> None:
        """Record that the timer has left its heap."""
        self._heap = None


class TimerHeap:
    """The timers that are not due yet. A cancelled timer stays until it is first, or until most timers are cancelled."""

    def __init__(self) -> None:
        # (time, sequence number, timer). The number breaks ties, so that the heap never compares timers.
        self._entries: list[tuple[float, int, Timer]] = []
        self._sequence = 0
        self.cancelled_count = 0

    def __len__(self) -> int:
        return len(self._entries)

    def add(self, timer: Timer) -> None:
        """Add a new timer."""
        self._sequence += 1
        heappush(self._entries, (timer.when(), self._sequence, timer))

    def count_cancelled(self) -> None:
        """Record that a timer in the heap was cancelled."""
        self.cancelled_count += 1
        if self.cancelled_count >= max(_MIN_CANCELLED_TO_PURGE, len(self._entries) // 2):
            self._entries = [
                (when, sequence, timer) for when, sequence, timer in self._entries if not timer.cancelled()
            ]
            heapify(self._entries)
            self.cancelled_count = 0

    def next_deadline(self) -> float:
        """Drop the cancelled timers that come first, and return the time of the next timer, or infinity."""
        while self._entries:
            when, _, timer = self._entries[0]
            if not timer.cancelled():
                return when
            heappop(self._entries)
            self.cancelled_count -= 1
        return inf

    def take_due(self, now: float) -> list[Timer]:
        """Remove and return the timers that are due, earliest first."""
        due = []
        while self.next_deadline() <= now:
            _, _, timer = heappop(self._entries)
            timer.mark_due()
            due.append(timer)
        return due

    def clear(self) -> None:
        """Discard all timers."""
        self._entries.clear()


class Scheduler:
    """Runs the passes of one event loop. The `call_*` methods are those of asyncio's loops.

    `readers` has the callbacks that are called directly, by descriptor. All other events go to `serve_event`, with their
    descriptor and mask. `wakeup_fd` is an eventfd, which the caller owns and registers with `reset_wakeup` as its reader.
    """

    def __init__(
        self,
        poller: Poller,
        wakeup_fd: int,
        readers: dict[int, Callable[[], object]],
        serve_event: Callable[[int, int], None],
        report_failure: Callable[[dict[str, Any]], None],
    ) -> None:
        self._poller = poller
        self._wakeup_fd = wakeup_fd
        self._readers = readers
        self._serve_event = serve_event
        self._report_failure = report_failure
        # The calls of the next pass. Other threads append to this deque, so it is never replaced.
        self._ready: deque[Handle] = deque()
        self.timers = TimerHeap()
        self._skips_wait = False
        self._is_closed = False

    def call_soon(
        self, callback: Callable[..., object], *arguments: object, context: Context | None = None
    ) -> Handle:
        """Schedule `callback` for the next pass. Raises RuntimeError if the loop is closed."""
        return self._add_ready(Handle(callback, arguments, context))

    def call_soon_threadsafe(
        self, callback: Callable[..., object], *arguments: object, context: Context | None = None
    ) -> Handle:
        """Like `call_soon`, from any thread."""
        handle = self._add_ready(Handle(callback, arguments, context))
        os.write(self._wakeup_fd, _WAKEUP)
        return handle

    def call_at(
        self, when: float, callback: Callable[..., object], *arguments: object, context: Context | None = None
    ) -> Timer:
        """Schedule `callback` for the loop time `when`. Raises RuntimeError if the loop is closed."""
        return self._add_timer(Timer(self.timers, when, callback, arguments, context))

    def call_later(
        self,
        delay: float,
        callback: Callable[..., object],
        *arguments: object,
        context: Context | None = None,
    ) -> Timer:
        """Like `call_at`, for `delay` seconds from now."""
        return self._add_timer(Timer(self.timers, monotonic() + delay, callback, arguments, context))

    def _add_ready(self, handle: Handle) -> Handle:
        self._check_open()
        self._ready.append(handle)
        return handle

    def _add_timer(self, timer: Timer) -> Timer:
        self._check_open()
        self.timers.add(timer)
        return timer

    def _check_open(self) -> None:
        if self._is_closed:
            raise RuntimeError("Event loop is closed")

    def get_debug(self) -> bool:
        """Return False, because these calls have no debug mode. Every new future queries this."""
        return False

    def reset_wakeup(self) -> None:
        """Consume the wakeups of `call_soon_threadsafe`."""
        os.read(self._wakeup_fd, len(_WAKEUP))

    def skip_wait(self) -> None:
        """Make the next poll return at once, because the loop is stopping."""
        self._skips_wait = True

    def close(self) -> None:
        """Discard all scheduled calls, and reject further ones."""
        self._is_closed = True
        self._ready.clear()
        self.timers.clear()

    def run_pass(self) -> None:
        """Run the scheduled calls, poll and serve the descriptors, and run the timers that are due.

        A call or timer that one of these steps schedules for its own step waits for the next pass.
        """
        for _ in range(len(self._ready)):
            self._run(self._ready.popleft())
        deadline = self.timers.next_deadline()
        events, now = self._poller.wait(0.0 if self._skips_wait or self._ready else deadline)
        self._skips_wait = False
        for fd, mask in events:
            reader = self._readers.get(fd)
            if reader is None or mask != EPOLLIN:
                self._serve_event(fd, mask)
                continue
            try:
                reader()
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 # asyncio's handles do the same
                self._report_failure({"message": f"the reader of {fd} failed", "exception": error})
        if deadline <= now:
            for timer in self.timers.take_due(now):
                self._run(timer)

    def _run(self, handle: Handle) -> None:
        try:
            handle.run()
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001 # asyncio's handles do the same
            self._report_failure({"message": f"{handle!r} failed", "exception": error})
