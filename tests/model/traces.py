"""Stores the shortest counterexample of each mutant as a text file that people can read and tests can replay."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path
from typing import Protocol

from tests.model.checker import Result, System, explore, walk

_STEP = re.compile(r" *\d+  (.+)")


class AnyMutant(Protocol):
    """A rule switched off. See `mutants` and `tiering_mutants`."""

    @property
    def name(self) -> str: ...
    @property
    def rule(self) -> str: ...
    @property
    def strict(self) -> bool: ...
    @property
    def slow(self) -> bool: ...
    @property
    def needless(self) -> str: ...
    @property
    def folder(self) -> Path: ...

    def world(self, *, strict: bool, recorded: bool = False, with_the_rule: bool = False) -> System: ...


def trace_file(mutant: AnyMutant) -> Path:
    """Return where a mutant's trace is kept."""
    return mutant.folder / f"{mutant.name}.txt"


def as_text(mutant: AnyMutant, result: Result) -> str:
    """Return the content of a mutant's trace file."""
    lines = [f"Without the rule: {mutant.rule}.", "", *result.trace, "", f"Then {result.violation}.", ""]
    return "\n".join(lines)


def recorded_steps(mutant: AnyMutant) -> list[str]:
    """Return the labels of the steps in a mutant's trace file."""
    matches = map(_STEP.fullmatch, trace_file(mutant).read_text(encoding="utf-8").splitlines())
    return [match[1] for match in matches if match is not None]


def search(mutant: AnyMutant) -> Result:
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
