"""Checks the latencies of `strandline perf` against Java clients: `python -m benchmarks.perf_command`.

Both send the same rate to the same broker at the same time, each to a topic of its own. Needs Java and Maven.

A proxy delays the broker's responses. In the first case, the broker is also paused with SIGSTOP.
"""

import argparse
import json
import os
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.real.clients.load import LoadError
from tests.real.systems import Broker, Strandline, run_to_end, strandline_executable

from benchmarks.delay_proxy import PROXY_HOST, delayed
from benchmarks.experiment import Values
from benchmarks.java_clients import Services, Shape, services

_RECORD_BYTES = 500


class Case(NamedTuple):
    """The topic of both clients, the network's delay, and the broker's pause in the middle of the load."""

    partitions: int
    delay_ms: int
    pause_s: float = 0


CASES = (Case(6, 1, pause_s=2), *(Case(count, delay_ms) for count in (6, 200, 1000) for delay_ms in (1, 20)))


def compare(broker: Broker, java: Services, case: Case, rate: int, seconds: int) -> tuple[Values, Values]:
    """Run both loads at once, and return the latencies of `perf` and those of Java. Raises LoadError."""
    command = [
        *(strandline_executable(), "perf", f"--server={broker.bootstrap}", "--output=json", "--p99=30s"),
        *(f"--rate={rate}", f"--duration={seconds}"),
        *(f"--partitions={case.partitions}", f"--record-size={_RECORD_BYTES}"),
    ]
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process,
        ThreadPoolExecutor(1) as thread,
    ):
        _await_progress(process)
        # Java ends a second early, so that it does not measure the deletion of the other topic.
        java_latencies = thread.submit(java.send, rate * (seconds - 1), rate)
        if case.pause_s:
            time.sleep((seconds - case.pause_s) / 2)
            _pause(broker.broker_pids()[0], case.pause_s)
        output, errors = process.communicate()
    if process.returncode:
        raise LoadError(f"strandline perf failed: {errors}")
    (trial,) = json.loads(output)["trials"]
    return {f"{name}_ms": value for name, value in trial["latencyMs"].items()}, java_latencies.result()


def _await_progress(process: subprocess.Popen[str]) -> None:
    assert process.stderr is not None
    line = ""
    for line in process.stderr:
        if "records/s:" in line:
            return
    raise LoadError(f"strandline perf did not start: {line}")


def _pause(pid: int, seconds: float) -> None:
    os.kill(pid, signal.SIGSTOP)
    try:
        time.sleep(seconds)
    finally:
        os.kill(pid, signal.SIGCONT)


def run_case(broker: Broker, case: Case, rate: int, seconds: int) -> str:
    """Return the row of a case."""
    options = (f"--partitions={case.partitions}", f"--server={broker.bootstrap}")
    run_to_end([strandline_executable(), "topics", "create", "java", *options])
    shape = Shape(case.partitions, producers=1, groups=1, members=1, value_bytes=_RECORD_BYTES)
    with services(broker.bootstrap, "java", shape) as java:
        java.send(rate * seconds, 2 * rate)  # lets the JVM compile its hot code
        own, reference = compare(broker, java, case, rate, seconds)
    cells = [f"{case.partitions:,}", f"{case.delay_ms} ms", f"{case.pause_s:g} s"]
    cells += [
        f"{own[name]:.1f} / {reference[name]:.1f} ({own[name] / reference[name] - 1:+.0%})"
        for name in ("p50_ms", "p99_ms")
    ]
    return f"| {' | '.join(cells)} | {os.getloadavg()[0]:.1f} |"


def main() -> None:
    """Print the comparison as a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=500, help="records per second of each client")
    parser.add_argument("--seconds", type=int, default=15, help="duration of each case")
    arguments = parser.parse_args()
    print(
        "| partitions | delay | pause | p50 in ms, `perf` / Java | p99 in ms, `perf` / Java | load average |"
    )
    print("|---|---|---|---|---|---|")
    config = {"group.initial.rebalance.delay.ms": "0", "offsets.topic.num.partitions": "1"}
    for case in CASES:
        with tempfile.TemporaryDirectory() as directory:
            broker = Strandline(Path(directory), config=config, options=("--advertise", PROXY_HOST))
            try:
                broker.prepare()
                broker.start()
                with delayed(broker.port, case.delay_ms):
                    print(run_case(broker, case, arguments.rate, arguments.seconds), flush=True)
            finally:
                broker.discard()


if __name__ == "__main__":
    main()
