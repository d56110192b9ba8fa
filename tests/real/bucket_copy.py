"""Copies the bucket directory of a running cluster.

Even idle brokers add tails and delete replaced objects, so a plain copy can fail at a file that has just vanished.
"""

import os
import shutil
import signal
from collections.abc import Iterable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import psutil
from tests.real.waiting import wait_for


def copy_live_bucket(broker_pids: Iterable[int], bucket: Path, target: Path) -> None:
    """Copy the bucket while the brokers are paused, so that the copy shows one moment."""
    pids = list(broker_pids)
    with ExitStack() as paused:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            paused.callback(os.kill, pid, signal.SIGCONT)
        for pid in pids:
            wait_for(partial(_have_threads_stopped, pid), interval_s=0.005)
        shutil.copytree(bucket, target)


def _have_threads_stopped(pid: int) -> bool:
    """Return whether SIGSTOP has taken effect. Each thread first finishes its system call, which may change the bucket."""
    try:
        threads = [psutil.Process(thread.id) for thread in psutil.Process(pid).threads()]
        return all(thread.status() == psutil.STATUS_STOPPED for thread in threads)
    except psutil.NoSuchProcess:  # A thread has just exited.
        return False
