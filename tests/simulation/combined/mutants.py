"""Mutants that break a rule where two features meet. `tests/simulation/mutants.py` joins the tables of all modes."""

from __future__ import annotations

from dataclasses import dataclass

from tests.simulation.combined.mode import fixed_schedule
from tests.simulation.mutant import Mutant
from tests.simulation.schedule import Schedule


@dataclass(frozen=True)
class CombinedMutant(Mutant):
    """A mutant that only a combined schedule finds. Its steps must break `rule`."""

    rule: str
    deadline_ms: int = 2_000

    @property
    def schedule(self) -> Schedule:
        """A short schedule with these steps alone."""
        return fixed_schedule(*self.steps, deadline_ms=self.deadline_ms)


COMBINED_MUTANTS: dict[str, CombinedMutant] = {}
