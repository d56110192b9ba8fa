"""Stores the shortest counterexample of each mutant as a text file that people can read and tests can replay."""

import re
from dataclasses import replace
from pathlib import Path

from tests.model.checker import Result, System, explore, walk
from tests.model.mutant import Mutant

_STEP = re.compile(r" *\d+  (.+)")


def trace_file(mutant: Mutant) -> Path:
    """Return where a mutant's trace is kept."""
    return mutant.folder / f"{mutant.name}.txt"


def as_text(mutant: Mutant, result: Result) -> str:
    """Return the content of a mutant's trace file."""
    lines = [f"Without the rule: {mutant.rule}.", "", *result.trace, "", f"Then {result.violation}.", ""]
    return "\n".join(lines)


def recorded_steps(mutant: Mutant) -> list[str]:
    """Return the labels of the steps in a mutant's trace file."""
    matches = map(_STEP.fullmatch, trace_file(mutant).read_text(encoding="utf-8").splitlines())
    return [match[1] for match in matches if match is not None]


def search(mutant: Mutant) -> Result:
    """Search for a shortest counterexample of a mutant. A strict mutant is searched in two stages."""
    result = explore(lambda: mutant.world(strict=mutant.strict), keep_parents=True)
    if not (mutant.strict and result.violation):
        return result
    later = explore(lambda: mutant.world(strict=False, recorded=True), keep_parents=True, after=result.steps)
    return replace(later, states=result.states + later.states)


def follow(world: System, labels: list[str]) -> str:
    """Replay these steps and return the resulting violation, or nothing if there is none.

    Raises LookupError if a step is not possible.
    """
    taken = walk(world, labels)
    violation = world.violation(taken[-1][1])
    return violation if len(taken) == len(labels) else f"after {len(taken)} steps already: {violation}"
