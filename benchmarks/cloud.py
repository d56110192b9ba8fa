"""Measures chosen systems and loads on simulated cloud volumes, and prints the table. It needs root.

It records nothing. `make bench-cloud` records the whole experiment for docs/benchmarks.md.
"""

from __future__ import annotations

import argparse
import dataclasses
import signal
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from benchmarks import environment, page, results
from benchmarks.experiment import FSYNC, KAFKA, REPLICATED, Workspace
from benchmarks.experiments import cloud
from benchmarks.run import measure_once

_SYSTEMS = {"Fsync": FSYNC, "Replicated": REPLICATED, "Kafka": KAFKA}


def main(arguments: Sequence[str]) -> int:
    """Return 0 if every measurement succeeded, and 1 otherwise."""
    options = _parser().parse_args(arguments)
    # Unwinding stops the brokers, unmounts their volumes and restores the machine's writeback.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    loads = [load for load in cloud.LOADS if not options.load or load.name in options.load]
    if options.rate:
        loads = [load._replace(records_per_s=options.rate) for load in loads]
    measure = partial(cloud.measure, loads=loads, measured_s=options.seconds)
    experiment = dataclasses.replace(cloud.EXPERIMENT, measure=measure)
    outcomes = {}
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        run = environment.this_run("python -m benchmarks.cloud", Path(directory))
        for name in options.system or ("Fsync", "Replicated"):
            workspace = Workspace(Path(directory, name), options.quick, options.build)
            outcomes[name] = measure_once(experiment, _SYSTEMS[name], workspace)
    columns = {name: results.Column(run, outcome.values) for name, outcome in outcomes.items()}
    build = options.build or f"{run.commit}, {run.form} form"
    print(f"\n{build}, on {run.machine}\n\n{page.table(experiment, columns)}")
    return int(any(outcome.has_failed for outcome in outcomes.values()))


def _virtual_environment(text: str) -> Path:
    directory = Path(text).absolute()
    if not (directory / "bin" / "strandline").exists():
        raise argparse.ArgumentTypeError(f"{text} has no bin/strandline; name a clone's .cache/compiled")
    return directory


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cloud", description=__doc__)
    loads = [load.name for load in cloud.LOADS]
    parser.add_argument("--system", action="extend", nargs="+", choices=_SYSTEMS, help="default: both modes")
    parser.add_argument("--load", action="extend", nargs="+", choices=loads, help="default: all")
    parser.add_argument("--seconds", type=int, default=cloud.MEASURED_S, help="measured time of each load")
    parser.add_argument("--rate", type=int, help="records per second, instead of each load's own rate")
    parser.add_argument("--build", type=_virtual_environment, help="another virtual environment to measure")
    parser.add_argument("--quick", action="store_true", help="check the setup with short loads")
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
