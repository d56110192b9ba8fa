"""Runs many schedules in parallel processes, and shrinks a failing schedule."""

import dataclasses
import gc
import multiprocessing
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from tests.simulation.journal import OPERATIONS
from tests.simulation.modes import schedule_of
from tests.simulation.mutants import MUTANTS
from tests.simulation.schedule import Schedule
from tests.simulation.severity import Severity, severity_of
from tests.simulation.simulation import Verdict, run_schedule
from tests.simulation.tiering_schedule import ALL_FAULTS
from tests.simulation.transaction_schedule import TRANSACTION_FAULTS

from strandline_broker.api.dispatch import build_registry
from strandline_broker.compiled.form import FORM
from strandline_protocol import cold

# Garbage collection does not free everything that a schedule leaves behind, so worker processes are replaced regularly.
_SCHEDULES_PER_PROCESS = 250
COUNTED_FAULTS = ALL_FAULTS | frozenset(TRANSACTION_FAULTS)
"""The faults of clusters and clients, without administration."""


@dataclass(frozen=True)
class Result:
    """A worker process's report of one schedule."""

    seed: int
    mutant: str
    violations: list[str]
    rules: list[str]
    counts: Counter[str]
    digest: str
    virtual_s: float
    cpu_s: float
    form: str = "uncompiled"

    @property
    def ok(self) -> bool:
        """Whether no rule was violated."""
        return not self.violations

    @property
    def severity(self) -> Severity:
        """The worst severity of a failed run's violations."""
        return severity_of(self.rules)

    @property
    def command(self) -> str:
        """The command that repeats this run with a trace."""
        mutant = f" --mutant {self.mutant}" if self.mutant else ""
        return f"python -m tests.simulation.run --seed {self.seed}{mutant} --trace"

    @property
    def operations(self) -> int:
        """The clients' operations."""
        return sum(self.counts[name] for name in OPERATIONS)

    @property
    def faults(self) -> int:
        """The injected faults, without administration."""
        return sum(self.counts[f"fault {name}"] for name in sorted(COUNTED_FAULTS))


def run_seed(task: tuple[int, str]) -> Result:
    """Run the schedule of a seed, with a mutant unless its name is empty."""
    seed, mutant = task
    if mutant:
        with MUTANTS[mutant].applied():
            return _result(schedule_of(seed), mutant, halt=True)
    return _result(schedule_of(seed), "", halt=False)


def _result(schedule: Schedule, mutant: str, *, halt: bool) -> Result:
    started = time.process_time()
    verdict = run_schedule(schedule, halt=halt)
    safety_first = sorted(verdict.violations, key=lambda violation: violation.severity is not Severity.SAFETY)
    return Result(
        schedule.seed,
        mutant,
        [str(violation) for violation in safety_first],
        sorted({violation.rule for violation in verdict.violations}),
        verdict.counts,
        verdict.digest,
        verdict.virtual_s,
        time.process_time() - started,
        FORM,
    )


def run_mutant(name: str, schedule: Schedule) -> Result:
    """Run a schedule with a mutant, until the first violation."""
    with MUTANTS[name].applied():
        return _result(schedule, name, halt=True)


def run_many(tasks: Iterable[tuple[int, str]], *, jobs: int) -> Iterator[Result]:
    """Run many seeds, optionally with mutants, and yield the results as they complete."""
    if jobs == 1:
        _prepare()
        yield from map(run_seed, tasks)
        return
    context = multiprocessing.get_context("spawn")
    with context.Pool(jobs, _prepare, maxtasksperchild=_SCHEDULES_PER_PROCESS) as pool:
        yield from pool.imap_unordered(run_seed, tasks)


def _prepare() -> None:
    """Exclude the imported modules from garbage collection."""
    cold.warm_up(build_registry().ranges)
    gc.collect()
    gc.freeze()


def shrink(schedule: Schedule, note: Callable[[str], None]) -> tuple[Schedule, Verdict]:
    """Remove single steps while one of the same rules is still violated, and return the smallest failing schedule.

    A schedule that passes is returned unchanged.
    """
    verdict = run_schedule(schedule)
    if verdict.ok:
        return schedule, verdict
    rules = {violation.rule for violation in verdict.violations}
    again = True
    while again:
        again = False
        for step in schedule.steps:
            fewer = dataclasses.replace(schedule, steps=tuple(s for s in schedule.steps if s is not step))
            found = run_schedule(fewer, halt=True)
            if rules & {violation.rule for violation in found.violations}:
                note(f"without {step}")
                schedule, verdict, again = fewer, found, True
                break
    return schedule, verdict
