"""Measures chosen systems and loads on simulated cloud volumes, and prints the table. It needs root.

`make bench` records the default loads for docs/benchmarks.md. With --housekeeping, the command measures the whole
production configuration during the background work for its bucket.
"""

import argparse
import dataclasses
import itertools
import multiprocessing
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from tests.real import earlier
from tests.real.clusters import BROKERS

from benchmarks import deployments, environment, report
from benchmarks.experiment import FSYNC, KAFKA, REPLICATED, Experiment, System, Workspace
from benchmarks.experiments import cloud
from benchmarks.housekeeping.cases import CASES, Scale
from benchmarks.housekeeping.experiment import of_case
from benchmarks.java_loads import PEAK
from benchmarks.run import Outcome, measure_once

_SYSTEMS = {"Fsync": FSYNC, "Replicated": REPLICATED, "Kafka": KAFKA}
_MAX_WAIT_S = 7200


def main(arguments: Sequence[str]) -> int:
    """Return 0 if every measurement succeeded, and 1 otherwise."""
    options = _parse(arguments)
    signal.signal(signal.SIGTERM, _unwind)
    experiments = _housekeeping_cases(options) if options.housekeeping else [_chosen_experiment(options)]
    systems = options.system or (["Fsync"] if options.housekeeping else ["Fsync", "Replicated"])
    outcomes: dict[str, Outcome] = {}
    with tempfile.TemporaryDirectory(prefix="bench-") as directory, deployments.default_writeback():
        command = shlex.join(["python", "-m", "benchmarks.cloud", *arguments])
        run = environment.this_run(command, Path(directory))
        for experiment, name in itertools.product(experiments, systems):
            for label, outcome in _measure_builds(
                experiment, _SYSTEMS[name], Path(directory), options
            ).items():
                outcomes[f"{experiment.name}, {label}" if options.housekeeping else label] = outcome
    # The description of the machine includes this Python, which another build need not have.
    build = f"{options.build}, measured by clients" if options.build else f"{run.commit}, {run.form} form,"
    columns = {label: outcome.values for label, outcome in outcomes.items()}
    print(f"\n{build} on {run.machine}\n\n{report.section(experiments[0], columns)}")
    return int(any(outcome.has_failed for outcome in outcomes.values()))


def _unwind(*_: object) -> None:
    """Unwinding stops the brokers, unmounts their volumes and restores the machine's writeback."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # `timeout` sends the signal twice
    sys.exit(143)


def _measure_builds(
    experiment: Experiment, system: System, directory: Path, options: argparse.Namespace
) -> dict[str, Outcome]:
    """Measure the chosen build, and that of --before. Return the outcomes by the labels of their columns."""
    builds = {system.label: options.build}
    if options.before and not system.is_kafka:
        builds = {f"{system.flush} before": options.before, f"{system.flush} after": options.build}
    systems = [dataclasses.replace(system, label=label) for label in builds]
    workspaces = [
        Workspace(Path(tempfile.mkdtemp(dir=directory)), options.quick, build) for build in builds.values()
    ]
    measure = partial(measure_once, experiment)
    if not options.side_by_side:
        return dict(zip(builds, map(measure, systems, workspaces, strict=False), strict=True))
    with ProcessPoolExecutor(len(builds), multiprocessing.get_context("fork")) as pool:
        return dict(zip(builds, pool.map(measure, systems, workspaces), strict=True))


def _housekeeping_cases(options: argparse.Namespace) -> list[Experiment]:
    brokers, partitions = (1, 1000) if options.one_broker else (BROKERS, 120)
    scale = Scale(brokers, options.partitions or partitions, options.interval, options.cycles)
    return [of_case(name, scale) for name in options.housekeeping]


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
    parser.add_argument("--before", type=earlier.parse_build, help="a virtual environment to compare with")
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
    _add_housekeeping_options(parser)
    options = parser.parse_args(arguments)
    if options.housekeeping:
        if options.load or options.rate or options.restore_points or options.wait_for:
            parser.error(
                "--housekeeping has its own load; omit --load, --rate, --restore-points and --wait-for"
            )
        if "Kafka" in (options.system or ()):
            parser.error("--housekeeping cannot measure Kafka, which ships no plugin for S3")
        if options.one_broker and "tails" in options.housekeeping:
            parser.error("the case `tails` measures the clients of three brokers; omit --one-broker")
        if min(options.interval, options.cycles) < 1:
            parser.error("--interval and --cycles must be at least 1")
    elif options.one_broker or options.partitions:
        parser.error("--one-broker and --partitions need --housekeeping")
    if options.side_by_side and not (options.one_broker and options.before):
        parser.error("--side-by-side needs --one-broker and --before")
    return options


def _add_housekeeping_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("the production configuration")
    group.add_argument(
        "--housekeeping", action="extend", nargs="+", choices=CASES, help="the cases to measure"
    )
    group.add_argument("--one-broker", action="store_true", help="measure one broker's loop delay instead")
    group.add_argument("--partitions", type=int, help="default: 120, or 1000 with --one-broker")
    group.add_argument(
        "--interval", type=int, default=60, metavar="SECONDS", help="between points or deadlines; default: 60"
    )
    group.add_argument("--cycles", type=int, default=2, help="the number of measured intervals; default: 2")
    group.add_argument(
        "--side-by-side", action="store_true", help="run both builds at once, which can lengthen their delays"
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
