"""Measures the memory and the scratch space of `strandline tier restore` as a chain of tails grows to 10 GB.

The bucket is a directory. Each chain has an hour of tails of 1,000 partitions, so only the size of its records differs.
The measurement needs Linux and 25 GB of disk.
"""

import asyncio
import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import psutil
from tests.harness.tiered.bucket_support import OLD
from tests.real.clients.load import LoadError

from benchmarks.age import restore
from strandline_tiered.stores.directory_store import DirectoryStore

GIGABYTES = (1, 10)
_PARTITIONS, _OBJECTS, _MINUTES = 1000, 1, 60
_SAMPLE_INTERVAL_S = 0.2


class Usage(NamedTuple):
    """What a process occupies."""

    memory_bytes: int
    scratch_bytes: int


def measure(directory: Path) -> None:
    """Print the duration and the highest usage of a restore for each size. Raises LoadError."""
    for gigabytes in GIGABYTES:
        site = directory / str(gigabytes)
        record_bytes = gigabytes * 10**9 // (_PARTITIONS * _MINUTES)
        store = DirectoryStore(site / "bucket")
        asyncio.run(restore.put_source(store, _PARTITIONS, _OBJECTS, _MINUTES, record_bytes))
        began = time.monotonic()
        peak = _restore(site)
        print(
            f"{gigabytes} GB of tails: {time.monotonic() - began:.0f} s, {peak.memory_bytes >> 20} MiB of memory, "
            f"and {peak.scratch_bytes >> 20} MiB of scratch space"
        )
        shutil.rmtree(site)


def _restore(site: Path) -> Usage:
    """Restore the site's bucket to its last tail, and return the highest usage. Raises LoadError."""
    command = [sys.executable, "-m", "strandline_cli", "tier", "restore", "--from", str(OLD), "--json"]
    command += ["--bucket", str(site / "bucket"), "--data-dir", str(site / "data")]
    peak = Usage(0, 0)
    with tempfile.TemporaryFile() as report, subprocess.Popen(command, stdout=report) as process:
        while process.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess, FileNotFoundError):
                peak = Usage(*map(max, peak, _usage_of(process.pid), strict=True))
            time.sleep(_SAMPLE_INTERVAL_S)
        if process.returncode:
            raise LoadError(f"the restore has exited with {process.returncode}")
        report.seek(0)
        restore.check_ends(json.load(report), [_OBJECTS + _MINUTES] * _PARTITIONS)
    return peak


def _usage_of(pid: int) -> Usage:
    """Return a process's present usage. Its scratch files are the open files that have no name."""
    files = [descriptor.stat() for descriptor in Path(f"/proc/{pid}/fd").iterdir()]
    scratch_bytes = sum(file.st_size for file in files if not file.st_nlink)
    return Usage(psutil.Process(pid).memory_info().rss, scratch_bytes)
