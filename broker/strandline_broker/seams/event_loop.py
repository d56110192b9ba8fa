"""A faster event loop for the broker process, derived from asyncio's selector loop.

A *pass* is one iteration of the loop, with one poll of the sockets. Under many small clients, most passes serve a
single request, so the cost of a pass adds to every request. This loop runs callbacks in asyncio's order: those that are
scheduled, then those of ready sockets, then the timers that are due. It differs in five ways:

- The callbacks of `add_reader` are called directly, without a handle and without a context of their own.
- Scheduled callbacks run before the poll instead of after it, so a response that a request triggers costs no extra poll.
- Timers are ordered by tuples, which Python compares without calling a method.
- Other threads wake the loop through an eventfd, which takes one system call to reset.
- A reader can be paused, which costs far less than removing and adding it. An overloaded broker serves its
  connections in turns (`net.turns`), and pauses a connection after each turn.

The class overrides private members of asyncio, so `new_event_loop` uses it only on the Python versions that it was tested
with. Tests and the simulator run the same broker on other loops, so no code may depend on these differences.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import selectors
import sys
import time
import weakref
from heapq import heapify, heappop, heappush
from math import inf
from select import POLLIN, POLLOUT  # epoll has the same values
from typing import TYPE_CHECKING, Any, Final, TypeVarTuple

from strandline_broker.seams import system

if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Callable
    from contextvars import Context

    from strandline_broker.seams.loop_time import TimedSelector

_Args = TypeVarTuple("_Args")
_FIRST_UNTESTED_PYTHON: Final = (3, 14)
_WAKEUP: Final = (1).to_bytes(8, sys.byteorder)
"""What a thread writes to the eventfd to wake the loop. An eventfd accepts only 8-byte integers."""
_MIN_CANCELLED_TO_PURGE: Final = 100
"""The heap of timers is rebuilt only once it has this many cancelled timers, because a rebuild visits every timer."""


def new_event_loop(selector: TimedSelector) -> asyncio.AbstractEventLoop:
    """Return the fastest loop that is known to work on this system and this version of Python."""
    if system.epoll and system.eventfd and sys.version_info < _FIRST_UNTESTED_PYTHON:
        return BrokerLoop(selector)
    return asyncio.SelectorEventLoop(selector)


class BrokerLoop(asyncio.SelectorEventLoop):
    """See the module docstring. Transports, signals and executors are inherited unchanged."""

    # Private members of asyncio's loop: the scheduled handles, and the flags that `stop` and `close` set.
    _ready: deque[Any]
    _stopping: bool
    _closed: bool

    time = staticmethod(time.monotonic)

    def __init__(self, selector: TimedSelector) -> None:
        self._wait = selector.wait
        self._keys = selector.get_map()
        # By descriptor, the callbacks that are called directly. asyncio also has a handle for each of them.
        self._readers: dict[Any, Callable[[], object]] = {}
        self._set_paused = selector.set_paused
        # The callbacks that `pause_reader` has taken out of `_readers`. Their descriptors stay registered with asyncio.
        self._paused_readers: dict[int, Callable[[], object]] = {}
        # A heap of (time, sequence number, handle). A cancelled timer stays until it is first or is purged.
        self._timers: list[tuple[float, int, Any]] = []
        # The sequence number breaks ties, so that the heap never compares handles.
        self._sequence = itertools.count()
        # The number of cancelled timers that are still in the heap.
        self._cancelled_timers = 0
        super().__init__(selector)
        self._wakeup_fd = system.eventfd(0, os.O_NONBLOCK | os.O_CLOEXEC)  # equal to the EFD_ flags
        # A thread may still be about to write when the loop closes, so the descriptor lives as long as this object.
        finalizer = weakref.finalize(self, os.close, self._wakeup_fd)
        finalizer.atexit = False
        self.add_reader(self._wakeup_fd, self._reset_wakeup)

    def add_reader(self, fd: Any, callback: Callable[[*_Args], object], *args: *_Args) -> None:
        """Call `callback` whenever `fd` is readable."""
        super().add_reader(fd, callback, *args)
        number = _number_of(fd)
        if args:
            # A direct call passes no arguments, so this reader runs through asyncio's handle.
            self._readers.pop(number, None)
        else:
            self._readers[number] = callback

    def remove_reader(self, fd: Any) -> bool:
        """Stop calling the reader of `fd`, even if `fd` is ready in the current pass."""
        self._readers.pop(_number_of(fd), None)
        self._paused_readers.pop(_number_of(fd), None)
        return super().remove_reader(fd)

    def pause_reader(self, fd: int) -> None:
        """Stop calling the reader of `fd`, but keep it registered so that `resume_reader` is cheap.

        `fd` must have no writer, because the pause turns off all of its events. The next call for this descriptor must
        be `resume_reader` or `remove_reader`.
        """
        self._set_paused(fd, is_paused=True)
        self._paused_readers[fd] = self._readers.pop(fd)

    def resume_reader(self, fd: int, callback: Callable[[], object]) -> None:
        """End a pause, and call `callback` whenever `fd` is readable."""
        self._set_paused(fd, is_paused=False)
        paused_callback = self._paused_readers.pop(fd)
        if paused_callback == callback:
            # asyncio's handle already has this callback, so only the direct call must be restored.
            self._readers[fd] = callback
        else:
            self.add_reader(fd, callback)

    def call_soon(
        self, callback: Callable[[*_Args], object], *args: *_Args, context: Context | None = None
    ) -> Any:
        """Schedule `callback` for the next pass. Raises RuntimeError if the loop is closed."""
        if self._closed:
            raise RuntimeError("Event loop is closed")
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_soon_threadsafe(
        self, callback: Callable[[*_Args], object], *args: *_Args, context: Context | None = None
    ) -> Any:
        """Like `call_soon`, from any thread."""
        handle = self.call_soon(callback, *args, context=context)
        os.write(self._wakeup_fd, _WAKEUP)
        return handle

    def _reset_wakeup(self) -> None:
        os.read(self._wakeup_fd, len(_WAKEUP))

    def call_at(
        self, when: float, callback: Callable[[*_Args], object], *args: *_Args, context: Context | None = None
    ) -> Any:
        """Schedule `callback` for the loop time `when`. Raises RuntimeError if the loop is closed."""
        if self._closed:
            raise RuntimeError("Event loop is closed")
        handle: Any = asyncio.TimerHandle(when, callback, args, self, context)
        heappush(self._timers, (float(when), next(self._sequence), handle))
        handle._scheduled = True
        return handle

    def _timer_handle_cancelled(self, handle: Any) -> None:
        """Count a timer that is about to be cancelled, and purge the heap when most of its timers are cancelled."""
        timers = self._timers
        if self._cancelled_timers >= max(_MIN_CANCELLED_TO_PURGE, len(timers) // 2):
            timers[:] = [timer for timer in timers if not timer[2]._cancelled]
            heapify(timers)
            self._cancelled_timers = 0
        if handle._scheduled:  # the timer is still in the heap
            self._cancelled_timers += 1

    def close(self) -> None:
        """Close the loop and discard all callbacks."""
        super().close()
        self._readers.clear()
        self._paused_readers.clear()
        self._timers.clear()

    def _run_once(self) -> None:
        """Run one pass. Its steps are inline, because a call for each would add to the cost of every request."""
        ready, timers = self._ready, self._timers
        # 1. Run the scheduled callbacks. Those that they schedule wait for the next pass.
        if ready:
            for _ in range(len(ready)):
                handle = ready.popleft()
                if not handle._cancelled:
                    handle._run()
            del handle  # its arguments must not stay alive during the wait
        # 2. Poll until the first timer that is not cancelled, or without waiting if there is other work.
        while timers and timers[0][2]._cancelled:
            heappop(timers)
            self._cancelled_timers -= 1
        deadline = timers[0][0] if timers else inf
        events, now = self._wait(0.0 if ready or self._stopping else deadline)
        # 3. Serve the ready descriptors. The common case, a plain read, bypasses asyncio's handles.
        for fd, mask in events:
            if mask == POLLIN and fd in self._readers:
                try:
                    self._readers[fd]()
                except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 # asyncio's handles do the same
                    self.call_exception_handler({"message": f"the reader of {fd} failed", "exception": error})
            else:
                self._run_handles(fd, mask)
        # 4. Run the timers that are due.
        if deadline <= now:
            self._run_timers(now)

    def _run_handles(self, fd: int, mask: int) -> None:
        """Run the reader and the writer that asyncio has registered for `fd`. An error or a hang-up wakes both."""
        key: selectors.SelectorKey | None = self._keys.get(fd)
        if key is None or fd in self._paused_readers:
            return
        reader, writer = key.data
        # Any event other than "writable" concerns the reader, and any event other than "readable" concerns the writer.
        wakes_reader = mask & ~POLLOUT
        wakes_writer = mask & ~POLLIN
        if wakes_reader and reader is not None and not reader._cancelled:
            reader._run()
        if wakes_writer and writer is not None and not writer._cancelled:
            writer._run()

    def _run_timers(self, now: float) -> None:
        """Run the timers that are due. A timer that one of them sets waits for the next pass."""
        timers = self._timers
        due = []
        while timers and timers[0][0] <= now:
            _, _, handle = heappop(timers)
            handle._scheduled = False
            if handle._cancelled:
                self._cancelled_timers -= 1
            due.append(handle)
        for handle in due:
            if not handle._cancelled:
                handle._run()


def _number_of(fd: Any) -> int:
    """Return the number of a descriptor that may be given as a file object."""
    return fd if isinstance(fd, int) else int(fd.fileno())
