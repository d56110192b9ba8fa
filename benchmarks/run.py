"""Runs the benchmarks and prints their tables. benchmarks/README.md lists the experiments.

The suite `page` is recorded in benchmarks/results.json, each column as soon as it is finished. After a failure, --only and
--system repeat a part of it.
"""

import argparse
import itertools
import shlex
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.real import earlier
from tests.real.kafka.kafka_jars import REPOSITORY, KafkaUnavailableError, ensure_jars

from benchmarks import environment, report, results
from benchmarks.experiment import (
    Experiment,
    IncompleteError,
    SharedClusters,
    System,
    Values,
    Workspace,
    medians,
)
from benchmarks.experiments import EXPERIMENTS

_SUITES = ("page", "main", "kafka", "disturbances")
_PAGE_BYTES, _OTHER_SUITES_BYTES = 15_000_000_000, 30_000_000_000

Plan = list[tuple[Experiment, System]]


class Outcome(NamedTuple):
    """The result of a measurement. A failed measurement may still have some values."""

    values: Values
    has_failed: bool


def main(arguments: Sequence[str]) -> int:
    """Return 0 if every measurement succeeded, 1 if one failed, and 2 if the run cannot start."""
    options = _parser().parse_args(arguments)
    signal.signal(
        signal.SIGTERM, lambda *_: sys.exit(143)
    )  # Unwinding stops the brokers and deletes their data.
    plan = plan_run(options.suite or ["page"], options.only, options.system)
    if not plan:
        print("these options select no measurement; --suite chooses another set", file=sys.stderr)
        return 2
    is_page = options.suite in (None, ["page"])
    needed_bytes = _PAGE_BYTES if is_page else _OTHER_SUITES_BYTES
    options.dir.mkdir(parents=True, exist_ok=True)
    try:
        environment.require_disk(options.dir)
        environment.require_space(options.dir, needed_bytes // (10 if options.quick else 1))
        if any(system.is_kafka for _, system in plan):
            ensure_jars()
    except (environment.NotADiskError, KafkaUnavailableError) as error:
        print(error, file=sys.stderr)
        return 2
    run = environment.this_run(shlex.join(["python", "-m", "benchmarks.run", *arguments]), options.dir)
    is_published = is_page and not (
        options.quick or options.commit or options.passes or options.no_record or options.output
    )
    if is_published:
        results.require_publishable(run)
    output = results.PATH if is_published else options.output
    measured: dict[str, dict[str, Values]] = {}
    failures = []
    for experiment, system, outcome in _measure_all(plan, options):
        if outcome.has_failed:
            failures.append(shlex.join(["--only", experiment.name, "--system", system.label]))
        if outcome.values:
            column = results.Column(run, outcome.values)
            measured.setdefault(experiment.name, {})[system.label] = outcome.values
            if output:
                results.record({experiment.name: {system.label: column}}, output)
    form = "uncompiled" if options.commit else run.form
    print(f"\n{options.commit or run.commit}, {form} form, on {run.machine}")
    for experiment in EXPERIMENTS:
        if experiment.name in measured:
            print(f"\n{report.section(experiment, measured[experiment.name])}")
    for selection in failures:
        print(f"FAILED; repeat it with {selection}", file=sys.stderr)
    return 1 if failures else 0


def plan_run(suites: Sequence[str], names: Sequence[str] | None, labels: Sequence[str] | None) -> Plan:
    """Return the selected measurements. A system that is in several suites is measured once."""
    return [
        (experiment, system)
        for experiment in EXPERIMENTS
        if not names or experiment.name in names
        for system in dict.fromkeys(system for suite in suites for system in experiment.suites.get(suite, ()))
        if not labels or system.label in labels
    ]


def alternate(plan: Plan, passes: int | None = None) -> Plan:
    """Repeat each experiment's measurements, with every second pass in reverse. `passes` overrides the experiments' own.

    Kafka is measured only in the first pass, because its warm-up takes longer than all the other systems together.
    """
    order: Plan = []
    for experiment, group in itertools.groupby(plan, key=lambda entry: entry[0]):
        systems = [system for _, system in group]
        for number in range(passes or experiment.passes):
            in_order = reversed(systems) if number % 2 else systems
            order += [(experiment, system) for system in in_order if number == 0 or not system.is_kafka]
    return order


def _measure_all(plan: Plan, options: argparse.Namespace) -> Iterator[tuple[Experiment, System, Outcome]]:
    """Yield the medians of each system after its last pass."""
    order = alternate(plan, 1 if options.quick else options.passes)
    passes: dict[tuple[str, System], list[Outcome]] = {}
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-", dir=options.dir)))
        if options.commit:
            stack.enter_context(earlier.running_from(stack.enter_context(earlier.checkout(options.commit))))
        shared = stack.enter_context(closing(SharedClusters(Workspace(root, options.quick))))
        for number, (experiment, system) in enumerate(order):
            outcomes = passes.setdefault((experiment.name, system), [])
            outcomes.append(
                measure_once(
                    experiment, system, Workspace(root / str(number), quick=options.quick, shared=shared)
                )
            )
            if len(outcomes) == order.count((experiment, system)):
                values = medians([outcome.values for outcome in outcomes])
                yield experiment, system, Outcome(values, any(outcome.has_failed for outcome in outcomes))


def measure_once(experiment: Experiment, system: System, workspace: Workspace) -> Outcome:
    """Measure one system, print its values or its failure, and delete the workspace."""
    assert experiment.measure is not None
    began = time.monotonic()
    try:
        if workspace.shared and not experiment.shares_kafka:
            workspace.shared.close()
        with _time_limit(experiment.limit_s):
            outcome = Outcome(experiment.measure(system, workspace), has_failed=False)
        status = "finished" if outcome.values else "SKIPPED, not configured,"
    except Exception as error:  # noqa: BLE001 - one failure must not cost the other measurements
        traceback.print_exc()
        outcome = Outcome(error.values if isinstance(error, IncompleteError) else {}, has_failed=True)
        status = "FAILED"
    finally:
        shutil.rmtree(workspace.directory, ignore_errors=True)
    print(f"{experiment.name}, {system.label}: {status} after {time.monotonic() - began:.0f} s")
    print(" ", *(f"{key}={value:.4g}" for key, value in outcome.values.items()), flush=True)
    return outcome


@contextmanager
def _time_limit(limit_s: int) -> Iterator[None]:
    """Raise RuntimeError in the block after this time. A TimeoutError would be retried as a network error."""

    def abandon(*_: object) -> None:
        raise RuntimeError(f"the measurement did not finish within {limit_s} s")

    if not limit_s:
        yield
        return
    signal.signal(signal.SIGALRM, abandon)
    signal.alarm(limit_s)
    try:
        yield
    finally:
        signal.alarm(0)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.run", description=__doc__)
    names = [experiment.name for experiment in EXPERIMENTS if experiment.measure is not None]
    parser.add_argument("--suite", action="append", choices=_SUITES, help="default: page; may be repeated")
    parser.add_argument("--only", action="append", choices=names, help="one experiment; may be repeated")
    parser.add_argument("--system", action="append", metavar="LABEL", help="one column; may be repeated")
    parser.add_argument("--commit", help="measure the source of this commit, and record nothing")
    parser.add_argument(
        "--quick", action="store_true", help="check with a tenth of the load, and record nothing"
    )
    parser.add_argument("--passes", type=int, help="how often each system is measured; records nothing")
    parser.add_argument("--no-record", action="store_true", help="only print the tables")
    parser.add_argument("--output", type=Path, metavar="FILE", help="record any run, in this file instead")
    parser.add_argument("--dir", type=Path, default=REPOSITORY / ".cache", help="the brokers' data goes here")
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
