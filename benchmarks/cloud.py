"""Measures chosen systems and loads on simulated cloud volumes, and prints the table. It needs root.

`make bench` records the default loads for docs/benchmarks.md.
"""

from __future__ import annotations

import argparse
import dataclasses
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from benchmarks import earlier, environment, report
from benchmarks.experiment import FSYNC, KAFKA, REPLICATED, Experiment, Values, Workspace
from benchmarks.experiments import cloud
from benchmarks.java_loads import PEAK
from benchmarks.run import measure_once

_SYSTEMS = {"Fsync": FSYNC, "Replicated": REPLICATED, "Kafka": KAFKA}
_MAX_WAIT_S = 7200


def main(arguments: Sequence[str]) -> int:
    """Return 0 if every measurement succeeded, and 1 otherwise."""
    options = _parse(arguments)
    # Unwinding stops the brokers, unmounts their volumes and restores the machine's writeback.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    experiment = _chosen_experiment(options)
    columns: dict[str, Values] = {}
    has_failed = False
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        command = shlex.join(["python", "-m", "benchmarks.cloud", *arguments])
        run = environment.this_run(command, Path(directory))
        for name in options.system or ("Fsync", "Replicated"):
            system, workspace = _SYSTEMS[name], Workspace(Path(directory, name), options.quick, options.build)
            outcome = measure_once(experiment, system, workspace)
            has_failed |= outcome.has_failed
            columns[system.label] = outcome.values
    build = options.build or f"{run.commit}, {run.form} form"
    print(f"\n{build}, on {run.machine}\n\n{report.section(experiment, columns)}")
    return int(has_failed)


def _chosen_experiment(options: argparse.Namespace) -> Experiment:
    loads = (
        [load for load in cloud.LOADS if load.name in options.load]
        if options.load
        else list(cloud.PAGE_LOADS)
    )
    if options.rate:
        loads = [load._replace(records_per_s=options.rate) for load in loads if load != PEAK]
    measure = partial(
        cloud.measure,
        loads=loads,
        measured_s=options.seconds,
        point_interval_s=options.restore_points,
        after_warm_up=partial(_wait_for_file, options.wait_for) if options.wait_for else None,
    )
    return dataclasses.replace(cloud.EXPERIMENT, measure=measure, limit_s=0)


def _wait_for_file(path: Path) -> None:
    """Wait until the user creates a file, to report that the machine is idle."""
    print(f"waiting for {path}", flush=True)
    for _ in range(_MAX_WAIT_S):
        if path.exists():
            return
        time.sleep(1)
    raise SystemExit(f"{path} was not created within {_MAX_WAIT_S} s")


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cloud", description=__doc__)
    loads = [load.name for load in cloud.LOADS]
    parser.add_argument("--system", action="extend", nargs="+", choices=_SYSTEMS, help="default: both modes")
    parser.add_argument(
        "--load", action="extend", nargs="+", choices=loads, help="default: those of the page"
    )
    parser.add_argument("--seconds", type=int, default=cloud.MEASURED_S, help="measured time of each load")
    parser.add_argument("--rate", type=int, help="records per second, instead of each load's own rate")
    parser.add_argument("--build", type=earlier.parse_build, help="another virtual environment to measure")
    parser.add_argument("--quick", action="store_true", help="check the setup with short loads")
    parser.add_argument(
        "--restore-points",
        type=int,
        metavar="SECONDS",
        help="upload to a bucket in a directory, and take restore points at this interval",
    )
    parser.add_argument(
        "--wait-for",
        type=Path,
        metavar="FILE",
        help="after the warm-up, which needs no idle machine, wait until this file exists",
    )
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
