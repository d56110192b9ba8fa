"""Records the stalls that any program on this machine would see: late timers and slow syncs.

`python -m e2e.soak.stalls FOLDER` runs until its input is closed. As a process, it does not wait for the test's GIL.
The syncs represent the brokers' volumes only if the folder is on the lab's disk.
"""

import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from e2e.soak.recording import Recorder, Sample

WINDOW_S = 2
_TIMER_S = 0.02
_SYNC_PAUSE_S = 0.25


def _measure_timer_s() -> float:
    began = time.monotonic()
    time.sleep(_TIMER_S)
    return time.monotonic() - began - _TIMER_S


def _measure_sync_s(descriptor: int) -> float:
    time.sleep(_SYNC_PAUSE_S)
    began = time.monotonic()
    os.pwrite(descriptor, b"x", 0)
    os.fdatasync(descriptor)
    return time.monotonic() - began


def _record_maxima(recorder: Recorder, name: str, measure_s: Callable[[], float]) -> None:
    while True:
        window_end, longest_s = time.monotonic() + WINDOW_S, measure_s()
        while time.monotonic() < window_end:
            longest_s = max(longest_s, measure_s())
        recorder.add([Sample(time.time(), name, {}, longest_s)])


def main(folder: Path) -> None:
    descriptor = os.open(folder / "sync-probe", os.O_WRONLY | os.O_CREAT, 0o644)
    probes = {
        "machine_timer_seconds": _measure_timer_s,
        "machine_sync_seconds": partial(_measure_sync_s, descriptor),
    }
    for name, measure_s in probes.items():
        threading.Thread(target=_record_maxima, args=(Recorder(folder), name, measure_s), daemon=True).start()
    sys.stdin.read()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
