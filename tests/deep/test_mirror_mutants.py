"""Each check of the simulator's mode `mirrors` fails when the broker or the copier breaks its rule."""

from dataclasses import replace

import pytest
from tests.harness import search
from tests.harness.mutation.patching import patched
from tests.simulation.mirroring.mutants import MIRROR_MUTANTS
from tests.simulation.simulation import run_schedule

MAX_TIMINGS = 8


@pytest.mark.parametrize("name", MIRROR_MUTANTS if search.FULL else ["timestamps-changed"])
def test_a_schedule_fails_with_its_mutant(name: str) -> None:
    rule, patches, schedule = MIRROR_MUTANTS[name]
    found = set()
    for seed in range(MAX_TIMINGS):
        with patched(patches()):
            rules = {
                violation.rule
                for violation in run_schedule(replace(schedule, seed=seed), halt=True).violations
            }
        if rule in rules:
            if search.FULL:
                assert run_schedule(replace(schedule, seed=seed)).violations == [], "without the mutant"
            return
        found |= rules
    pytest.fail(f"no timing violates {rule!r}, only {sorted(found)}")
