"""Takes the measurements of a run on schedule, and records the failure of a measurement as a gap."""

import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from e2e.environment import ROOT
from e2e.soak.recording import Kind, Recorder, Sample


class Source(NamedTuple):
    """A measurement, which `record` takes and stores."""

    name: str
    interval_s: float
    record: Callable[[], None]


def observe(sources: Sequence[Source], recorder: Recorder, duration_s: float) -> None:
    """Record the sources and the machine's stalls for this long."""
    command = (sys.executable, "-m", "e2e.soak.stalls", str(recorder.folder))
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE):
        recorder.note(Kind.START, f"recording {duration_s / 60:.0f} minutes in {recorder.folder}")
        try:
            _follow_schedule(sources, recorder, time.monotonic() + duration_s)
        finally:
            for source in sources:
                _record(source, recorder, is_last=True)
        recorder.note(Kind.END, f"evaluate the run with `python -m e2e.soak {recorder.folder}`")


def _follow_schedule(sources: Sequence[Source], recorder: Recorder, deadline: float) -> None:
    due_times = dict.fromkeys(sources, time.monotonic())
    while True:
        source = min(sources, key=due_times.__getitem__)
        time.sleep(max(0.0, min(due_times[source], deadline) - time.monotonic()))
        if time.monotonic() >= deadline:
            return
        due_times[source] = time.monotonic() + source.interval_s
        _record(source, recorder)


def _record(source: Source, recorder: Recorder, *, is_last: bool = False) -> None:
    began = time.time()
    try:
        source.record()
    except Exception as error:  # noqa: BLE001 - no measurement may end a run of hours
        # Logs, errors and alerts are caught up after a gap. After the last attempt, they would stay unchecked.
        recorder.note(Kind.GAP, f"{source.name}: {error!r}", is_problem=is_last)
    recorder.add([Sample(began, "observer_seconds", {"source": source.name}, time.time() - began)])
