"""Kafka Streams through a rolling restart and a kill on an old cluster: `python -m tests.crash.old_cluster_run`.

The application has `exactly_once_v2`, four threads and otherwise default settings, so a transaction times out after 10 s.
It first restores its old changelogs. All brokers are then restarted, and its group's coordinator is killed. The run exits
with 1 if a transaction failed or was aborted, or if an account's total differs from its acknowledged payments.
"""

import argparse
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tests.crash import restarts
from tests.real.clients.cluster_view import topic_of
from tests.real.clusters import Cluster, StrandlineCluster
from tests.real.old_cluster import applications, builder, workload

from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS, partition_for

_RESTORE_TIMEOUT_S = 900
_AFTERMATH_S = 5


def _kill_coordinator(cluster: Cluster) -> None:
    partitions = topic_of(cluster, CONSUMER_OFFSETS)
    coordinator = partitions[partition_for(workload.STREAMS_GROUP, len(partitions))].leader
    restarts.restart(cluster, coordinator, signal.SIGKILL)
    restarts.await_preferred_leaders(cluster)


def run(cluster: Cluster, folder: Path) -> applications.Report:
    """Run the application through both events, and print its longest pause in each."""
    events: dict[str, Callable[[], None]] = {
        "rolling restart": lambda: restarts.restart_all(cluster, signal.SIGTERM),
        "kill": lambda: _kill_coordinator(cluster),
    }
    periods = {}
    with applications.java_program(folder, cluster.bootstrap, ["streams"]) as program:
        began = time.time()
        while not applications.read_report(folder).is_running:
            assert time.time() < began + _RESTORE_TIMEOUT_S, f"Streams does not commit: {program.said()}"
            program.run_for(0.5)
        print(f"all threads commit after {time.time() - began:.0f} s", flush=True)
        restarts.await_preferred_leaders(cluster)
        program.run_for(_AFTERMATH_S)
        for name, event in events.items():
            began = time.time()
            event()
            program.run_for(_AFTERMATH_S)
            periods[name] = (began, time.time())
        program.stop()
    report = applications.read_report(folder)
    for name, (began, ended) in periods.items():
        pauses_s = [length_s for start, length_s in report.pauses if began <= start < ended]
        longest = f"{max(pauses_s):.2f} s" if pauses_s else "under 0.25 s"
        print(
            f"{name}: {ended - began:.0f} s; the longest time between two commits of a thread was {longest}"
        )
    if report.counts.get("failures"):
        print(program.said())
    return report


def findings(counts: dict[str, int]) -> list[str]:
    """Return what the application's counts show to be wrong."""
    if not counts.get("payments"):
        return ["the application has reported no payments"]
    problems = {
        "requests or commits failed": counts["failures"],
        "transactions were aborted": counts["streams-aborts"],
        "producers were replaced": counts["streams-producers"] - workload.STREAMS_THREADS,
        "totals are wrong": counts["wrong-totals"],
    }
    return [f"{count} {problem}" for problem, count in problems.items() if count]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.crash.old_cluster_run", description=__doc__)
    parser.add_argument("--age-hours", type=int, default=workload.WEEK_MS // workload.HOUR_MS)
    age_ms = parser.parse_args().age_hours * workload.HOUR_MS
    with tempfile.TemporaryDirectory(prefix="old-cluster-") as directory:
        builder.build(Path(directory, "data"), age_ms)
        cluster = StrandlineCluster(Path(directory), "Strandline", "Fsync")
        try:
            cluster.start()
            counts = run(cluster, Path(directory, "streams")).counts
        finally:
            cluster.discard()
    print(", ".join(f"{name}: {count}" for name, count in counts.items()))
    found = findings(counts)
    print(
        "\n".join(f"FINDING {finding}" for finding in found)
        or "all totals are exact, and no transaction failed"
    )
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
