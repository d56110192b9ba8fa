"""Splits the CPU time of Strandline's brokers between the kernel, OpenSSL, Python and our compiled code.

It needs root and `perf`. Sampling costs CPU, so an experiment must not measure anything else in the same block.
"""

import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.real.systems import BrokerFailedError, run_to_end

from benchmarks.experiment import Values

_PART_BY_FILE_NAME = {
    "[kernel": "kernel",
    "libssl": "openssl",
    "libcrypto": "openssl",
    "_ssl.": "openssl",
    "__mypyc": "compiled",
    "_scanner_": "compiled",
    "python": "python",
}
"""The first match applies. The names of Python's extension modules contain "python" too."""


def split(pids: Sequence[int], load: Callable[[], object], duration_s: int, directory: Path) -> Values:
    """Sample the processes while `load` runs, and return each part's percentage. Return nothing if `perf` fails."""
    samples = str(directory / "perf.data")
    # fmt: off
    record = ["perf", "record", "--event", "cpu-clock:uk", "--freq", "999", "--no-buildid", "--output", samples,
              "--pid", ",".join(map(str, pids)), "--", "sleep", str(duration_s)]
    # fmt: on
    with ThreadPoolExecutor(1) as pool:
        recording = pool.submit(run_to_end, record)
        load()
    try:
        recording.result()
        lines = run_to_end(["perf", "script", "--input", samples, "--fields", "ip,dso"]).decode().splitlines()
    except (BrokerFailedError, OSError, subprocess.TimeoutExpired) as error:
        print(f"the profile is omitted, because it needs root and perf: {error}", file=sys.stderr)
        return {}
    counts = Counter(_part_of(line.rpartition("/")[2]) for line in lines)
    return {part: 100 * count / len(lines) for part, count in counts.items()}


def _part_of(file_name: str) -> str:
    return next((part for name, part in _PART_BY_FILE_NAME.items() if name in file_name), "other")
