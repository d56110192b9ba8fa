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
with. `seams.scheduler` has the part that runs in every pass. Tests and the simulator run the same broker on other loops,
so no code may depend on these differences.
"""

import asyncio
import os
import selectors
import sys
import time
import weakref
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.seams import system
from strandline_broker.seams.poller import EPOLLIN, EPOLLOUT
from strandline_broker.seams.scheduler import Scheduler

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.seams.loop_time import TimedSelector

_FIRST_UNTESTED_PYTHON: Final = (3, 15)


def new_event_loop(selector: TimedSelector) -> asyncio.AbstractEventLoop:
    """Return the fastest loop that is known to work on this system and this version of Python."""
    if system.epoll and system.eventfd and sys.version_info < _FIRST_UNTESTED_PYTHON:
        return BrokerLoop(selector)
    return asyncio.SelectorEventLoop(selector)


class BrokerLoop(asyncio.SelectorEventLoop):
    """See the module docstring. Transports, signals and executors are inherited unchanged."""

    time = staticmethod(time.monotonic)

    def __init__(self, selector: TimedSelector) -> None:
        assert selector.poller is not None, "the caller has checked that the system has epoll"
        self._poller = selector.poller
        self._keys = selector.get_map()
        # By descriptor, the callbacks that are called directly. asyncio also has a handle for each of them.
        self._readers: dict[int, Callable[[], object]] = {}
        # The callbacks that `pause_reader` has taken out of `_readers`. Their descriptors stay registered with asyncio.
        self._paused_readers: dict[int, Callable[[], object]] = {}
        wakeup_fd = system.eventfd(0, os.O_NONBLOCK | os.O_CLOEXEC)  # equal to the EFD_ flags
        # A thread may still be about to write when the loop closes, so the descriptor lives as long as this object.
        finalizer = weakref.finalize(self, os.close, wakeup_fd)
        finalizer.atexit = False
        self._scheduler = scheduler = Scheduler(
            self._poller, wakeup_fd, self._readers, self._run_handles, self.call_exception_handler
        )
        # These attributes hide the inherited methods. A method that forwards each call would not be compiled.
        vars(self).update(
            call_soon=scheduler.call_soon,
            call_soon_threadsafe=scheduler.call_soon_threadsafe,
            call_at=scheduler.call_at,
            call_later=scheduler.call_later,
            create_future=partial(asyncio.Future, loop=self),
            get_debug=scheduler.get_debug,
            _run_once=scheduler.run_pass,
        )
        super().__init__(selector)
        self.add_reader(wakeup_fd, scheduler.reset_wakeup)

    def add_reader[*Args](self, fd: Any, callback: Callable[[*Args], object], *args: *Args) -> None:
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
        self._poller.set_paused(fd, is_paused=True)
        self._paused_readers[fd] = self._readers.pop(fd)

    def resume_reader(self, fd: int, callback: Callable[[], object]) -> None:
        """End a pause, and call `callback` whenever `fd` is readable."""
        self._poller.set_paused(fd, is_paused=False)
        paused_callback = self._paused_readers.pop(fd)
        if paused_callback == callback:
            # asyncio's handle already has this callback, so only the direct call must be restored.
            self._readers[fd] = callback
        else:
            self.add_reader(fd, callback)

    def stop(self) -> None:
        """Stop the loop after the current pass."""
        super().stop()
        self._scheduler.skip_wait()

    def close(self) -> None:
        """Close the loop and discard all callbacks."""
        super().close()
        self._scheduler.close()
        self._readers.clear()
        self._paused_readers.clear()

    def _add_callback(self, handle: asyncio.Handle) -> None:
        """Schedule one of asyncio's own handles. The inherited code calls this for a signal."""
        self.call_soon(_run_handle, handle)

    def _run_handles(self, fd: int, mask: int) -> None:
        """Run the reader and the writer that asyncio has registered for `fd`. An error or a hang-up wakes both."""
        key: selectors.SelectorKey | None = self._keys.get(fd)
        if key is None or fd in self._paused_readers:
            return
        reader, writer = key.data
        # Any event other than "writable" concerns the reader, and any event other than "readable" concerns the writer.
        wakes_reader = mask & ~EPOLLOUT
        wakes_writer = mask & ~EPOLLIN
        if wakes_reader:
            _run_handle(reader)
        if wakes_writer:
            _run_handle(writer)


def _run_handle(handle: asyncio.Handle | None) -> None:
    if handle is not None and not handle.cancelled():
        handle._run()


def _number_of(fd: Any) -> int:
    """Return the number of a descriptor that may be given as a file object."""
    return fd if isinstance(fd, int) else int(fd.fileno())
