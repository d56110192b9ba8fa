"""Runs the real applications of `workload.py`, and reads what they report."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.real.kafka.java_programs import JavaProgram
from tests.real.kafka.kafka_jars import PROTOCOL_VERSION
from tests.real.old_cluster import workload


class Report(NamedTuple):
    """The output of `EverydayApplications.java`."""

    is_running: bool
    """Whether every Streams thread has committed."""
    pauses: list[tuple[float, float]]
    """The long times between two commits of a Streams thread: the `time.time()` of the start, and the seconds."""
    counts: dict[str, int]
    """Empty until the program has stopped."""


def java_program(
    folder: Path, bootstrap: str, applications: Sequence[str], overrides: Mapping[str, object] | None = None
) -> JavaProgram:
    """Return a program that runs some of the applications, and keeps its files in `folder`."""
    settings = {
        "bootstrap.servers": bootstrap,
        "state.dir": folder / "streams-state",
        "commit.interval.ms": workload.COMMIT_INTERVAL_MS,
        "streams.threads": workload.STREAMS_THREADS,
        "sink.subtasks": workload.SINK_SUBTASKS,
        "sink.interval.ms": workload.SINK_INTERVAL_MS,
        "groups": len(workload.GROUPS),
        "share.groups": len(workload.SHARE_GROUPS),
        "share.partitions": workload.JOBS.partitions,
        "scripts.interval.ms": workload.SCRIPT_INTERVAL_MS,
        **(overrides or {}),
    }
    folder.mkdir(parents=True, exist_ok=True)
    texts = {name: str(value) for name, value in settings.items()}
    # The builder of old clusters calculates what the clients of this version write.
    return JavaProgram(folder, "EverydayApplications", texts, *applications, version=PROTOCOL_VERSION)


def read_report(folder: Path) -> Report:
    """Return what the program in `folder` has printed so far."""
    is_running, pauses, counts = False, [], {}
    for line in (folder / "output.txt").read_text(errors="replace").splitlines():
        match line.split():
            case ["running"]:
                is_running = True
            case ["pause", start_ms, length_ms]:
                pauses.append((int(start_ms) / 1000, int(length_ms) / 1000))
            case ["count", name, number]:
                counts[name] = int(number)
    return Report(is_running, pauses, counts)
