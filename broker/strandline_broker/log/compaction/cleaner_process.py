"""Starts and stops the log cleaner's child process, and keeps it between small cleanings.

A coordinator's log is cleaned as often as every 15 s (`early_seals.py`). The start of Python costs several times as much
as such a cleaning, and has the broker's own priority. `cleaner_worker.py` has the child's program and its protocol.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

_MODULE: Final = "strandline_broker.log.compaction.cleaner_worker"
_EXIT_TIMEOUT_S: Final = 10.0
_MAX_IDLE_S: Final = 60.0


def start_process(root: str) -> subprocess.Popen[str]:
    """Start a child for the data directory `root`. Raises OSError."""
    return subprocess.Popen(  # noqa: S603 # our own interpreter and module
        [sys.executable, "-P", "-m", _MODULE, root, str(os.getpid())],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def stop_process(process: subprocess.Popen[str]) -> None:
    """Close a child's input and wait for its exit. Kill it after a timeout."""
    assert process.stdin is not None
    assert process.stdout is not None
    with suppress(BrokenPipeError):  # the child has already exited
        process.stdin.close()
    try:
        process.wait(_EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
    process.stdout.close()


class SpareProcess:
    """Holds at most one idle child. Any thread may read the properties, but only the cleaner's may call the methods."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._process: subprocess.Popen[str] | None = None
        self._kept_at_s = 0.0

    @property
    def exists(self) -> bool:
        """Whether a child is held."""
        return self._process is not None

    @property
    def has_expired(self) -> bool:
        """Whether the child has been idle for so long that it is not worth its memory."""
        return self.exists and self._monotonic() - self._kept_at_s >= _MAX_IDLE_S

    def keep(self, process: subprocess.Popen[str]) -> None:
        """Hold a child that has finished its cleaning."""
        assert self._process is None
        self._kept_at_s = self._monotonic()
        self._process = process

    def take(self) -> subprocess.Popen[str] | None:
        """Hand the child over, or return None if there is no running one."""
        if self._process is not None and self._process.poll() is not None:
            self.stop()
        process, self._process = self._process, None
        return process

    def stop(self) -> None:
        """Stop the child, if there is one. Blocks."""
        process, self._process = self._process, None
        if process is not None:
            stop_process(process)
