"""`python -m benchmarks.standstill`: how long this machine stands still while its cores and its disk are busy.

The host of a virtual machine may stop it when it has used up a quota. No latency that is measured under such a load can
be shorter than these pauses, whatever the broker does. A process spins on each core and watches the clock; a pause counts
when all of them saw it.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial, reduce

_SECONDS = 15.0
_PAUSE_S = 0.005
_WRITTEN_BYTES_PER_S = 300_000_000
"""About what three copies of a million small records a second are."""
_WRITE_BYTES = 8 << 20

Pause = tuple[float, float]
"""From when until when, by `time.monotonic`."""


def _watch(until: float, core: int) -> list[Pause]:
    os.sched_setaffinity(0, {core})
    pauses = []
    before = time.monotonic()
    while (now := time.monotonic()) < until:
        if now - before > _PAUSE_S:
            pauses.append((before, now))
        before = now
    return pauses


def _write(directory: str | None, until: float) -> None:
    data = os.urandom(_WRITE_BYTES)
    began = time.monotonic()
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        while (now := time.monotonic()) < until:
            time.sleep(max(0.0, began + file.tell() / _WRITTEN_BYTES_PER_S - now))
            file.write(data)
            os.fdatasync(file.fileno())


def in_common(some: Sequence[Pause], others: Sequence[Pause]) -> list[Pause]:
    """Return the times in which both stood still, where these are long enough to count."""
    shared = ((max(one[0], other[0]), min(one[1], other[1])) for one in some for other in others)
    return [(begin, end) for begin, end in shared if end - begin > _PAUSE_S]


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the pauses."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--dir", help="a folder on the disk of the brokers")
    options = parser.parse_args(arguments)
    cores = os.sched_getaffinity(0)
    until = time.monotonic() + _SECONDS
    with ProcessPoolExecutor(len(cores)) as pool:
        seen = pool.map(partial(_watch, until), cores)
        _write(options.dir, until)
        lengths_s = [end - begin for begin, end in reduce(in_common, seen)]
    print(
        f"all cores stood still {len(lengths_s)} times in {_SECONDS:g} s: {100 * sum(lengths_s) / _SECONDS:.1f} % of the "
        f"time, {1000 * max(lengths_s, default=0):.0f} ms at the longest"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
