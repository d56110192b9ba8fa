"""Measures chosen systems and loads on simulated cloud volumes, and prints the table. It needs root.

`make bench-cloud` runs and records the whole experiment for docs/benchmarks.md.
"""

from __future__ import annotations

import argparse
import dataclasses
import shlex
import signal
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from benchmarks import earlier, environment, page, results
from benchmarks.experiment import FSYNC, KAFKA, REPLICATED, Experiment, Workspace
from benchmarks.experiments import cloud
from benchmarks.run import measure_once
from benchmarks.side_by_side import wait_for_file

_SYSTEMS = {"Fsync": FSYNC, "Replicated": REPLICATED, "Kafka": KAFKA}


def main(arguments: Sequence[str]) -> int:
    """Return 0 if every measurement succeeded, and 1 otherwise."""
    options = _parse(arguments)
    # Unwinding stops the brokers, unmounts their volumes and restores the machine's writeback.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    experiment = _chosen_experiment(options)
    columns: dict[str, results.Column] = {}
    has_failed = False
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        command = shlex.join(["python", "-m", "benchmarks.cloud", *arguments])
        run = environment.this_run(command, Path(directory))
        if options.record:
            results.require_compiled(run)
        for name in options.system or ("Fsync", "Replicated"):
            system, workspace = _SYSTEMS[name], Workspace(Path(directory, name), options.quick, options.build)
            outcome = measure_once(experiment, system, workspace)
            has_failed |= outcome.has_failed
            columns[system.label] = results.Column(run, outcome.values)
            if options.record and not outcome.has_failed:
                results.record({experiment.name: {system.label: columns[system.label]}})
    build = options.build or f"{run.commit}, {run.form} form"
    print(f"\n{build}, on {run.machine}\n\n{page.table(experiment, columns)}")
    return int(has_failed)


def _chosen_experiment(options: argparse.Namespace) -> Experiment:
    loads = [load for load in cloud.LOADS if not options.load or load.name in options.load]
    if options.rate:
        loads = [load._replace(records_per_s=options.rate) for load in loads]
    measure = partial(
        cloud.measure,
        loads=loads,
        measured_s=options.seconds,
        point_interval_s=options.restore_points,
        after_warm_up=partial(wait_for_file, options.wait_for) if options.wait_for else None,
    )
    return dataclasses.replace(cloud.EXPERIMENT, measure=measure)


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cloud", description=__doc__)
    loads = [load.name for load in cloud.LOADS]
    parser.add_argument("--system", action="extend", nargs="+", choices=_SYSTEMS, help="default: both modes")
    parser.add_argument("--load", action="extend", nargs="+", choices=loads, help="default: all")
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
    parser.add_argument("--record", action="store_true", help="update benchmarks/results.json")
    options = parser.parse_args(arguments)
    variations = ("load", "seconds", "rate", "build", "quick", "restore_points")
    if options.record and any(getattr(options, name) != parser.get_default(name) for name in variations):
        parser.error("--record needs the documented experiment, so it allows only --system and --wait-for")
    return options


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
