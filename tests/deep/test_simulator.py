"""Searches with the simulator: drawn schedules of every mode, and the mutants. `make simulate` runs more seeds."""

import dataclasses
import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.harness import search
from tests.simulation.batch import Result, run_mutant, run_seed
from tests.simulation.calm.mutants import CALM_MUTANTS
from tests.simulation.combined.bucket_mutants import BUCKET_MUTANTS
from tests.simulation.combined.examples import EXAMPLES
from tests.simulation.combined.excuse_mutants import EXCUSE_MUTANTS
from tests.simulation.combined.mode import FEATURES, fixed_schedule
from tests.simulation.combined.mutants import COMBINED_MUTANTS
from tests.simulation.combined.restore_excuse_mutants import RESTORE_EXCUSE_MUTANTS
from tests.simulation.combined.rollback_mutants import ROLLBACK_MUTANTS
from tests.simulation.combined.share_mutants import SHARE_MUTANTS, start_workers
from tests.simulation.combined.store_mutants import STORE_MUTANTS
from tests.simulation.combined.tail_mutants import TAIL_MUTANTS
from tests.simulation.combined.tiering import QUIET_TOPIC
from tests.simulation.combined.volume_mutants import VOLUME_MUTANTS
from tests.simulation.modes import MODES, SEEDS_PER_MODE, SEEDS_PER_SERIES
from tests.simulation.mutant import step
from tests.simulation.mutants import MUTANTS
from tests.simulation.schedule import DURATION_S, FAULTS_LEAST, OPERATIONS_LEAST, Schedule
from tests.simulation.simulation import run_schedule

from strandline_broker import audit

ROOT = Path(__file__).resolve().parents[2]
SEEDS = {
    "replication": search.seeds(12, in_slice=2),
    "tiering": search.seeds(4, in_slice=1),
    "scaling": search.seeds(6, in_slice=1),
    "transactions": search.seeds(2, in_slice=1),
    "mirrors": search.seeds(24, in_slice=1),
    "rollbacks": search.seeds(12, in_slice=1),
    "combined": search.seeds(24, in_slice=1),
    "tails": search.seeds(8, in_slice=1),
    "calm": search.seeds(4, in_slice=1),
}
# For each mode without `EXAMPLES`, a number of seeds and the counts that these first seeds must exceed together.
EXERCISED = {
    "replication": (2, {"records acked": 200}),
    "tiering": (
        4,
        {"bucket put segment": 20, "bucket put manifest": 20}
        | dict.fromkeys(
            ("local deletions", "bucket get", "objects deleted", "late puts", "offset lookups"), 0
        ),
    ),
    "scaling": (6, {"brokers added": 0, "brokers removed": 0}),
    "transactions": (2, {"transactions confirmed": 60, "copies committed": 20}),
}
MUTANTS_WITH_A_RULE = (
    BUCKET_MUTANTS
    | CALM_MUTANTS
    | COMBINED_MUTANTS
    | EXCUSE_MUTANTS
    | RESTORE_EXCUSE_MUTANTS
    | ROLLBACK_MUTANTS
    | SHARE_MUTANTS
    | STORE_MUTANTS
    | TAIL_MUTANTS
    | VOLUME_MUTANTS
)
ALWAYS_RUN = ("hung-disk-keeps-leading", "damaged-segment-uploaded", "lost-object-not-repaired")
MUTANT_NAMES = sorted(
    {
        *ALWAYS_RUN,
        *search.sample((name for name in MUTANTS if name not in MUTANTS_WITH_A_RULE), in_slice=4),
        *search.sample(
            BUCKET_MUTANTS | CALM_MUTANTS | ROLLBACK_MUTANTS | STORE_MUTANTS | VOLUME_MUTANTS, in_slice=1
        ),
        *search.sample(COMBINED_MUTANTS, in_slice=2),
        *search.sample(EXCUSE_MUTANTS, in_slice=2),
        *search.sample(RESTORE_EXCUSE_MUTANTS, in_slice=1),
        *search.sample(SHARE_MUTANTS, in_slice=2),
        *search.sample(TAIL_MUTANTS, in_slice=1),
    }
)
MAX_TIMINGS = 8
# A mutant that no longer fits the function that it replaces only raises exceptions.
HARNESS_ERRORS = {"broken off", "broken client", "broken simulator", "logged error", "unhandled error"}

PRINT_DIGEST = """
import json, sys
from tests.simulation.batch import run_seed
result = run_seed((int(sys.argv[1]), ""))
print(json.dumps([result.violations, result.digest, result.virtual_s, sorted(result.counts.items())]))
"""


def modes(*, in_slice: str) -> list[str]:
    return list(MODES) if search.FULL else [in_slice]


def timings(schedule: Schedule) -> Iterator[Schedule]:
    """Yield the same steps with several seeds, because every change of the product shifts the races within a run."""
    return (dataclasses.replace(schedule, seed=schedule.seed + number) for number in range(MAX_TIMINGS))


def is_detected(name: str, result: Result) -> bool:
    if name in MUTANTS_WITH_A_RULE:
        return MUTANTS_WITH_A_RULE[name].rule in result.rules
    return bool(set(result.rules) - HARNESS_ERRORS)


def run_passing(mode: str, number: int) -> Result:
    series, in_mode = divmod(number, SEEDS_PER_MODE)
    result = run_seed((series * SEEDS_PER_SERIES + MODES[mode].first_seed + in_mode, ""))
    assert result.ok, "\n".join([f"To repeat this schedule: {result.command}", *result.violations])
    return result


@pytest.mark.parametrize(("mode", "number"), [(mode, number) for mode in MODES for number in SEEDS[mode]])
def test_a_drawn_schedule_breaks_no_rule(mode: str, number: int) -> None:
    result = run_passing(mode, number)
    if mode in ("replication", "tiering", "scaling"):
        assert result.operations >= OPERATIONS_LEAST
        assert result.faults >= FAULTS_LEAST
        assert result.virtual_s >= DURATION_S


@pytest.mark.parametrize("mode", EXERCISED if search.FULL else ["replication"])
def test_a_few_seeds_exercise_every_feature_of_their_mode(mode: str) -> None:
    seed_count, minimums = EXERCISED[mode]
    counts = sum((run_passing(mode, number).counts for number in range(seed_count)), Counter())
    assert {name: counts[name] for name, minimum in minimums.items() if counts[name] <= minimum} == {}


def test_every_combined_feature_has_an_example() -> None:
    assert {feature for example in EXAMPLES.values() for feature in example.features} == set(FEATURES)


@pytest.mark.parametrize("name", EXAMPLES if search.FULL else ["logs", "groups", "damage"])
def test_an_example_exercises_its_features(name: str) -> None:
    features, schedule = EXAMPLES[name]
    unseen = {count for feature in features for count in feature.counts}
    for timing in timings(schedule):
        verdict = run_schedule(timing)
        assert verdict.ok, (timing.seed, verdict.violations)
        unseen = {count for count in unseen if not verdict.counts[count]}
        if not unseen:
            return
    pytest.fail(f"these counts stay zero: {sorted(unseen)}")


@pytest.mark.parametrize("name", MUTANT_NAMES)
def test_a_schedule_fails_with_its_mutant_and_passes_without_it(name: str) -> None:
    for schedule in timings(MUTANTS[name].schedule):
        result = run_mutant(name, schedule)
        if is_detected(name, result):
            verdict = run_schedule(schedule)
            assert verdict.ok, (schedule.seed, verdict.violations)
            return
    pytest.fail(f"the expected check did not notice that {MUTANTS[name].text}: {result.violations}")


def test_a_trace_does_not_change_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """The audit log starts a timer when it drops a line, and every timer draws from the loop's random generator."""
    monkeypatch.setattr(audit, "BURST_LINES", 0)
    monkeypatch.setattr(audit, "DROP_REPORT_DELAY_S", 0.5)
    schedule = fixed_schedule(
        step(1.1, "enable-authorization"),
        start_workers(),
        step(3.0, "deny-workers", type="Group", name="queue", lasts=3.0),
        # Only timers with equal deadlines show a shift of the generator.
        *(step(6.0, "kill", node=node, down=0.5) for node in range(3)),
        topics=(QUIET_TOPIC,),
    )
    lines: list[str] = []
    traced = run_schedule(schedule, show=lines.append)
    assert any('"audit": "dropped"' in line for line in lines)
    assert traced.digest == run_schedule(schedule).digest


@pytest.mark.parametrize("mode", modes(in_slice="combined"))
def test_a_seed_gives_the_same_run_in_every_process(mode: str) -> None:
    """String hashes and object addresses differ between processes, and must not influence a run."""
    command = [sys.executable, "-c", PRINT_DIGEST, str(MODES[mode].first_seed + 2)]
    runs = []
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        output = subprocess.run(command, capture_output=True, check=True, cwd=ROOT, env=environment).stdout
        runs.append(json.loads(output))
    assert runs[0] == runs[1]
    assert runs[0][0] == []
