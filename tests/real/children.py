"""Runs functions in child processes, which share flags and counters with the parent in memory."""

import ctypes
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.real.clients.load import LoadError

_SPAWN = multiprocessing.get_context("spawn")
_PR_SET_PDEATHSIG = 1
_TIMEOUT_S = 60.0
_POLL_S = 0.01


class Shared(ctypes.Structure):
    """The memory of a child and its parent. Each field has one writer, so a killed child leaves no lock behind."""

    _fields_ = (
        ("is_ready", ctypes.c_bool),  # The child has finished its setup.
        (
            "is_started",
            ctypes.c_bool,
        ),  # The parent has started the load, or the delays of a simulated device.
    )

    def await_start(self) -> None:
        """Report that the child is ready, and wait for the parent."""
        self.is_ready = True
        while not self.is_started:
            time.sleep(_POLL_S)


class Child[SharedT: Shared]:
    """A process that calls one function with the shared memory. The function must not return."""

    def __init__(self, function: Callable[[SharedT], None], layout: type[SharedT]) -> None:
        self.shared: SharedT = _SPAWN.RawValue(layout)
        self._process = _SPAWN.Process(target=_run, args=(function, self.shared))

    @contextmanager
    def running(self) -> Iterator[SharedT]:
        """Start the process, wait until it is ready, and kill it after the block. Raises LoadError if it exits."""
        self._process.start()
        try:
            wait_until(lambda: self.shared.is_ready or not self._process.is_alive(), "a child process")
            self._check()
            yield self.shared
            self._check()
        finally:
            self._process.kill()
            self._process.join()

    def _check(self) -> None:
        if not self._process.is_alive():
            raise LoadError(
                f"a child process exited with {self._process.exitcode}; its error is printed above"
            )


def _run[SharedT: Shared](function: Callable[[SharedT], None], shared: SharedT) -> None:
    # The parent stops its children in order, because a simulated disk must outlive its file system.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    function(shared)


def run_in_real_time(pid: int) -> None:
    """Let a process that simulates hardware preempt all others, because hardware waits for no CPU. It needs root."""
    os.sched_setscheduler(pid, os.SCHED_FIFO, os.sched_param(1))


def wait_until(condition: Callable[[], object], awaited: str, poll_s: float = _POLL_S) -> None:
    """Poll until the condition is true. Raises LoadError after a minute."""
    deadline = time.monotonic() + _TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise LoadError(f"waited {_TIMEOUT_S:.0f} s for {awaited}")
        time.sleep(poll_s)
