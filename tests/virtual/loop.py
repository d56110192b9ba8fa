"""A deterministic event loop on virtual time, and the simulated processes that run on it.

The simulator uses it, and so do unit tests that need time to pass quickly. The loop never waits. If no callback is ready,
the clock jumps to the next timer. A seed orders timers with the same deadline, and all other callbacks run in FIFO order.

A `Process` is the unit that crashes. Every callback runs in the context in which it was scheduled, and each context belongs
to a process. The callbacks of a dead process are dropped, so none of its exception handlers or `finally` blocks run, as
after `kill -9`. Its objects are kept until the loop closes, because garbage collection would run its code.
"""

import asyncio
import contextlib
import contextvars
import functools
import gc
import heapq
import itertools
import logging
import random
import sys
import warnings
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor, wait
from typing import Any, Protocol

from strandline_broker.log.batches import inspection
from strandline_broker.monitoring import computing

_REAL_SUBMIT = ThreadPoolExecutor.submit
"""`run_with_virtual_threads` replaces this method to run jobs on the loop, which therefore must not wait for them."""

MAX_STEPS_PER_INSTANT = 100_000
# Time advances slightly between any two timers and while code runs, as it does in reality. Otherwise a wait that was
# rounded down could repeat forever.
_TICK_S = 1e-6
_TURN_S = 1e-7
_MAX_COLLECTIONS = 8


class Deadlock(Exception):  # noqa: N818 - it names what happened
    """Nothing is ready and nothing is scheduled, but the main task waits."""


class Halted(Exception):  # noqa: N818 - it names what happened
    """`halt` was called."""


class Livelock(Exception):  # noqa: N818 - it names what happened
    """Callbacks keep running while the clock does not advance."""


class OutOfTime(Exception):  # noqa: N818 - it names what happened
    """The virtual time of the whole run is used up."""


class Ending(Protocol):
    """A resource that is notified when a process dies, such as a network or a disk."""

    def process_ended(self, process: Process) -> None:
        """Release everything that `process` held."""
        ...


class Process:
    """A simulated process, which can be killed or paused as a whole. `name` is unique among live processes."""

    __slots__ = ("_endings", "alive", "backlog", "context", "kept", "loop", "name", "paused")

    def __init__(self, loop: VirtualLoop, name: str) -> None:
        self.loop = loop
        self.name = name
        self.alive = True
        self.paused = False
        self.backlog: list[Turn] = []
        self.kept: list[object] = []
        self.context = contextvars.Context()
        self.context.run(_process.set, self)
        self._endings: list[Ending] = []

    def __repr__(self) -> str:
        state = "alive" if self.alive else "dead"
        return f"<Process {self.name} {state}>"

    @property
    def ready(self) -> bool:
        """Whether the process may run now."""
        return self.alive and not self.paused

    def spawn[T](self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        """Run a coroutine as a task of this process."""
        task = self.loop.create_task(work, name=name, context=self.context)
        self.kept.append(task)
        return task

    def on_end(self, ending: Ending) -> None:
        """Notify `ending` when this process is killed."""
        self._endings.append(ending)

    def kill(self) -> None:
        """Kill the process immediately. None of its callbacks runs afterwards."""
        if not self.alive:
            return
        self.alive = False
        self.loop.graveyard.append((self, self.backlog))
        self.backlog = []
        for ending in self._endings:
            ending.process_ended(self)

    def pause(self) -> None:
        """Pause the process as SIGSTOP does. Callbacks that become due are held back."""
        self.paused = True

    def resume(self) -> None:
        """Run the held callbacks in their original order."""
        if self.paused:
            self.paused = False
            backlog, self.backlog = self.backlog, []
            if self.alive:
                self.loop.run_again(backlog)


_process: contextvars.ContextVar[Process | None] = contextvars.ContextVar("process", default=None)


def current_process() -> Process | None:
    """Return the process whose code is running, or None outside all processes."""
    return _process.get()


_jobs_running = 0


def run_as_thread[T](job: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    """Run a job that would run in a thread, where it may wait for the disk."""
    global _jobs_running  # a context variable would be inherited by the callbacks that the job schedules
    _jobs_running += 1
    try:
        return job(*args, **kwargs)
    finally:
        _jobs_running -= 1


def process_on_event_loop() -> Process | None:
    """Return the process whose event loop runs now, or None in a thread's job and outside of all processes."""
    return None if _jobs_running else _process.get()


class Turn(asyncio.TimerHandle):
    """A scheduled callback or timer. It replaces `asyncio.Handle` and takes a third of the time to create."""

    __slots__ = ()
    _callback: Callable[..., object]
    _args: tuple[Any, ...]
    _context: contextvars.Context
    _cancelled: bool
    _when: float

    def __init__(
        self,
        callback: Callable[..., object],
        args: tuple[Any, ...],
        context: contextvars.Context,
        when: float,
    ) -> None:
        # The rest of the base class's initialization only serves asyncio's debug mode.
        self._callback = callback
        self._args = args
        self._context = context
        self._when = when
        self._cancelled = False

    def __repr__(self) -> str:
        return f"<Turn of {self._callback!r} at {self._when:.6f}>"

    def cancel(self) -> None:
        """Cancel the callback. A timer stays queued and is dropped when it is due."""
        self._cancelled = True
        self._args = ()


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop on virtual time. At the virtual time `limit_s`, it raises `OutOfTime`.

    With an `rng`, timers with the same deadline run in random order, otherwise in order of creation.
    """

    def __init__(self, *, rng: random.Random | None = None, limit_s: float = 3600.0) -> None:
        super().__init__()
        self._ready: deque[Turn]
        self._now = 0.0
        self._rng = rng
        self._limit_s = limit_s
        self._made = 0
        self._heap: list[tuple[float, float, int, Turn]] = []
        self.graveyard: list[object] = []
        self.failures: list[dict[str, Any]] = []
        """The unhandled errors that reached the loop's exception handler."""
        self.steps = 0
        self._halted = False
        self._instant_ends = MAX_STEPS_PER_INSTANT
        self.set_exception_handler(lambda loop, context: self.failures.append(context))
        # Every future calls these two, so they are replaced by callables that need no Python frame.
        self.get_debug = itertools.repeat(False).__next__  # type: ignore[method-assign]
        self.create_future = functools.partial(asyncio.Future, loop=self)  # type: ignore[method-assign]

    def time(self) -> float:
        """Return the virtual seconds since the loop was created."""
        return self._now

    def call_at(  # type: ignore[override]  # typeshed's way to say the same
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedule a callback for a virtual time. A time in the past means as soon as possible."""
        return self._add_timer(when, callback, args, context)

    def _add_timer(
        self,
        when: float,
        callback: Callable[..., object],
        args: tuple[Any, ...],
        context: contextvars.Context | None,
    ) -> Turn:
        turn = Turn(callback, args, context if context is not None else contextvars.copy_context(), when)
        self._made += 1
        tie = self._rng.random() if self._rng is not None else 0.0
        earliest = self._now + _TICK_S
        heapq.heappush(self._heap, (when if when > earliest else earliest, tie, self._made, turn))
        return turn

    def call_later(  # type: ignore[override]  # typeshed's way to say the same
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedule for `delay` virtual seconds from now."""
        return self._add_timer(self._now + delay, callback, args, context)

    def call_soon(  # type: ignore[override]  # typeshed's way to say the same
        self, callback: Callable[..., object], *args: Any, context: contextvars.Context | None = None
    ) -> asyncio.Handle:
        """Schedule a callback after all those that are ready."""
        turn = Turn(callback, args, context if context is not None else contextvars.copy_context(), self._now)
        self._ready.append(turn)
        return turn

    call_soon_threadsafe = call_soon  # type: ignore[assignment]  # there is one thread

    def run_in_executor[T](  # type: ignore[override]  # typeshed's way to say the same
        self, executor: Executor | None, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run the job of `asyncio.to_thread` immediately. Only simulated pools (`seams.SimThreads`) take virtual time."""
        if executor is inspection._executor and ThreadPoolExecutor.submit is _REAL_SUBMIT:
            # This is a real thread. Virtual time must not pass while it runs, or the machine's speed would decide a run.
            job = executor.submit(func, *args)
            wait([job])
            return asyncio.wrap_future(job, loop=self)
        if executor not in (None, computing._executor):
            return super().run_in_executor(executor, func, *args)
        future: asyncio.Future[T] = self.create_future()
        try:
            result = run_as_thread(func, *args)
        except Exception as error:  # noqa: BLE001  # as a thread does
            future.set_exception(error)
        else:
            future.set_result(result)
        return future

    def halt(self) -> None:
        """End the run after the current callback. `simulate` then raises Halted."""
        self._halted = True

    def run_again(self, handles: list[Turn]) -> None:
        """Queue handles that were held back."""
        self._ready.extend(handles)

    def _run_once(self) -> None:
        """Run callbacks until the loop is stopped, because returning to `BaseEventLoop` after every instant is too slow."""
        ready = self._ready
        while True:
            if self._halted:
                raise Halted
            if ready:
                self._now += _TURN_S
            else:
                self._pass_time()
            if self.steps > self._instant_ends:
                raise Livelock(f"at {self._now:.6f} s {ready[0]!r} and others run for ever")
            for _ in range(len(ready)):
                turn = ready.popleft()
                if turn._cancelled:
                    continue
                context = turn._context
                process = context.get(_process)
                if process is not None:
                    if not process.alive:
                        self.graveyard.append(turn)
                        continue
                    if process.paused:
                        process.backlog.append(turn)
                        continue
                self.steps += 1
                try:
                    context.run(turn._callback, *turn._args)
                except SystemExit, KeyboardInterrupt:
                    raise
                except BaseException as error:  # noqa: BLE001  # as `asyncio.Handle` does
                    self.call_exception_handler({"message": f"{turn!r} failed", "exception": error})
            if self._stopping:  # type: ignore[attr-defined] # the base class has it
                return

    def _pass_time(self) -> None:
        """Advance the clock to the next timer. Raises Deadlock or OutOfTime."""
        heap = self._heap
        while heap and heap[0][3]._cancelled:
            heapq.heappop(heap)
        if not heap:
            raise Deadlock(f"at {self._now:.3f} s nothing is ready and nothing is scheduled")
        when, _, _, timer = heapq.heappop(heap)
        if when > self._now:  # `max` costs a call
            self._now = when
        self._instant_ends = self.steps + MAX_STEPS_PER_INSTANT
        if self._now > self._limit_s:
            raise OutOfTime(f"{self._limit_s} s are over")
        self._ready.append(timer)

    def _process_events(self, event_list: object) -> None:
        raise AssertionError("there is no selector")

    def _write_to_self(self) -> None:
        """Do nothing, because the loop never sleeps."""

    def close(self) -> None:
        """Drop all scheduled callbacks."""
        self._heap.clear()
        super().close()


def simulate[T](main: Callable[[VirtualLoop], Coroutine[Any, Any, T]], loop: VirtualLoop) -> T:
    """Run `main(loop)` to its end and close the loop. Raises Deadlock, OutOfTime, and what `main` raises."""
    try:
        return loop.run_until_complete(main(loop))
    finally:
        loop.set_exception_handler(lambda loop, context: None)
        for task in asyncio.all_tasks(loop):
            task._log_destroy_pending = False  # type: ignore[attr-defined]
        loop.close()
        loop.graveyard.clear()


@contextlib.contextmanager
def no_collections() -> Iterator[None]:
    """Disable the garbage collector during the block, then collect the unfinished coroutines.

    During a run, the timing of finalizers would depend on more than the seed. After the block, nothing may refer to the
    simulation's objects. Errors from finalizing its coroutines are irrelevant.
    """
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        hook, sys.unraisablehook = sys.unraisablehook, lambda unraisable: None
        disabled_level = logging.root.manager.disable
        logging.disable()  # a coroutine may log the error that its finalization raises
        try:
            # A coroutine that was never started causes a warning. One that ignores GeneratorExit survives a collection.
            with warnings.catch_warnings(action="ignore", category=RuntimeWarning):
                for _ in range(_MAX_COLLECTIONS):
                    if not gc.collect():
                        break
        finally:
            logging.disable(disabled_level)
            sys.unraisablehook = hook
            if enabled:
                gc.enable()
