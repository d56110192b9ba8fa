"""`python -m tests.simulation.run`: runs seeds, traces or shrinks one seed, searches for mutants, and measures coverage.

--seeds A:B [--jobs N] [--mutant NAME]   run the schedules of these seeds; 1 if any fails
--seeds A:B --record FILE                the same, and append every result to FILE (summary.py adds such files up)
--seed N --trace [--mutant NAME]         run one and print every event
--shrink N [--mutant NAME]               leave out steps one by one while it still fails
--mutants [NAME...] [--seeds A:B]        search for each mutant the first seed that catches it
--tiering, --combined and so on          count all seeds from the first seed of that mode (modes.py)
--series N                               use the seeds of that series, such as a date (modes.py)
--seeds A:B --coverage                   which lines of the product ran, per package (in this process)
"""

import argparse
import contextlib
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.simulation.batch import Result, run_many, shrink
from tests.simulation.modes import MODES, SEEDS_PER_MODE, SEEDS_PER_SERIES, schedule_of
from tests.simulation.mutants import MUTANTS
from tests.simulation.schedule import Schedule
from tests.simulation.severity import Severity
from tests.simulation.simulation import Verdict, run_schedule
from tests.simulation.summary import Summary, to_line

from strandline_broker.compiled.form import FORM

EXAMPLES_SHOWN = 3


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status."""
    options = _parser().parse_args(arguments)
    if FORM == "compiled" and (options.mutant or options.mutants is not None or options.coverage):
        _parser().error("mutants and coverage need the uncompiled form")
    first = options.series * SEEDS_PER_SERIES + options.first_seed
    if options.seed is not None:
        options.seed += first
    if options.shrink is not None:
        options.shrink += first
    seeds = _range(options.seeds, first)
    if options.first_seed and seeds.stop > first + SEEDS_PER_MODE:
        _parser().error(f"a mode's seeds end at {SEEDS_PER_MODE}; use --series for more")
    if options.mutants is not None:
        return _search_mutants(options.mutants or list(MUTANTS), seeds, options.jobs)
    with MUTANTS[options.mutant].applied() if options.mutant else contextlib.nullcontext():
        if options.shrink is not None:
            return _shrink(options.shrink)
        if options.seed is not None:
            return _run_one(options.seed, trace=options.trace)
    if options.coverage:
        return _cover(seeds)
    return _run_seeds(seeds, options.mutant, options.jobs, options.record)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description="Simulate clusters.", prog="python -m tests.simulation.run")
    parser.add_argument("--seeds", default="0:100", help="first:end of the seeds to run")
    parser.add_argument("--series", type=int, default=0, help="another million seeds of each mode")
    parser.add_argument("--record", metavar="FILE", type=Path, help="append every result to this file")
    parser.add_argument("--jobs", type=int, default=2, help="processes")
    parser.add_argument("--seed", type=int, help="run this seed alone")
    parser.add_argument("--trace", action="store_true", help="with --seed: print every event and log line")
    parser.add_argument("--shrink", type=int, metavar="SEED", help="make a failing schedule small")
    parser.add_argument("--mutant", default="", choices=["", *MUTANTS], help="break the product like this")
    parser.add_argument(
        "--mutants",
        nargs="*",
        choices=list(MUTANTS),
        metavar="NAME",
        help="search seeds that catch these mutants, or all",
    )
    modes = parser.add_mutually_exclusive_group()
    for name, mode in MODES.items():
        modes.add_argument(
            f"--{name}", dest="first_seed", action="store_const", const=mode.first_seed, help=mode.help
        )
    parser.set_defaults(first_seed=0)
    parser.add_argument("--coverage", action="store_true", help="print which lines of the product ran")
    return parser


def _range(text: str, zero: int) -> range:
    first, colon, end = text.partition(":")
    start = zero + int(first)
    return range(start, zero + int(end)) if colon else range(start, start + 1)


# -- many ----------------------------------------------------------------------------------------------------------


def _run_seeds(seeds: range, mutant: str, jobs: int, record: Path | None) -> int:
    started = time.monotonic()
    summary = Summary()
    with record.open("a") if record is not None else contextlib.nullcontext() as file:
        for result in run_many(((seed, mutant) for seed in seeds), jobs=jobs):
            summary.add(result)
            if file is not None:
                print(to_line(result), file=file, flush=True)
            if not result.ok:
                _print_failure(result)
    for line in summary.lines():
        print(line)
    print(f"{time.monotonic() - started:,.0f} s in all")
    return 1 if summary.failed else 0


def _print_failure(result: Result) -> None:
    print(f"seed {result.seed} fails on {result.severity}; repeat it with `{result.command}`")
    for text in result.violations[:EXAMPLES_SHOWN]:
        print(f"  {text[:300]}")
    sys.stdout.flush()


# -- one -----------------------------------------------------------------------------------------------------------


def _run_one(seed: int, *, trace: bool) -> int:
    schedule = schedule_of(seed)
    _print_schedule(schedule)
    verdict = run_schedule(schedule, show=print if trace else None)
    _print_verdict(verdict)
    return 0 if verdict.ok else 1


def _print_schedule(schedule: Schedule) -> None:
    print(f"seed {schedule.seed}, flush {schedule.flush}, {FORM} form")
    for topic in schedule.topics:
        print(f"  topic {topic.name}: {topic.partitions} partitions, {topic.config}")
    for step in schedule.steps:
        print(f"  {step}")


def _print_verdict(verdict: Verdict) -> None:
    print(
        f"seed {verdict.seed}: {'ok' if verdict.ok else 'FAILED'} after {verdict.virtual_s:.1f} virtual seconds"
    )
    print(f"digest {verdict.digest}")
    for severity in Severity:
        if violations := [violation for violation in verdict.violations if violation.severity is severity]:
            print(f"failures of {severity}:")
            for violation in violations:
                print(f"  {violation}")
    print(", ".join(f"{name} {count}" for name, count in sorted(verdict.counts.items())))


def _shrink(seed: int) -> int:
    schedule, verdict = shrink(schedule_of(seed), lambda text: print(f"still fails {text}", flush=True))
    _print_schedule(schedule)
    _print_verdict(verdict)
    if verdict.ok:
        print("Nothing to shrink, because this seed passes. Use the mode and mutant of the run that failed.")
    return 0 if verdict.ok else 1


# -- mutants -------------------------------------------------------------------------------------------------------


def _search_mutants(names: list[str], seeds: range, jobs: int) -> int:
    """Run each mutant on successive seeds until one detects it."""
    open_ = dict.fromkeys(names)
    block = jobs
    for first in range(seeds.start, seeds.stop, block):
        tasks = [(seed, name) for name in open_ for seed in range(first, min(first + block, seeds.stop))]
        caught: dict[str, Result] = {}
        for (_, name), result in zip(tasks, _in_order(tasks, jobs), strict=True):
            if not result.ok:
                caught.setdefault(name, result)
        for name, result in caught.items():
            del open_[name]
            print(
                f"{name}: seed {result.seed}, {', '.join(result.rules)}: {result.violations[0][:200]}",
                flush=True,
            )
        if not open_:
            return 0
    for name in open_:
        print(f"{name}: not caught by seeds {seeds.start} to {seeds.stop - 1}")
    return 1


def _in_order(tasks: list[tuple[int, str]], jobs: int) -> list[Result]:
    found = {(result.seed, result.mutant): result for result in run_many(tasks, jobs=jobs)}
    return [found[task] for task in tasks]


# -- coverage ------------------------------------------------------------------------------------------------------


def _cover(seeds: range) -> int:
    """Measure in a new process, which has not imported the product yet."""
    return subprocess.run(
        [sys.executable, "-m", "tests.simulation.measure", str(seeds.start), str(seeds.stop)], check=False
    ).returncode


if __name__ == "__main__":
    sys.exit(main())
