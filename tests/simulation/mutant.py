"""A mutant breaks one rule of the product for the duration of a schedule, and lists the faults that expose it."""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tests.harness.mutation.patching import Patch, patched
from tests.simulation.schedule import Schedule, Step, topics


@dataclass(frozen=True)
class Mutant:
    """A broken rule, the patches that break it, and the faults that expose it."""

    text: str
    patches: Callable[[], list[Patch]]
    steps: tuple[Step, ...]

    @property
    def schedule(self) -> Schedule:
        """A short schedule with these faults alone."""
        return Schedule(0, topics(minimum_b="1"), self.steps, duration_s=self.steps[-1].at + 8)

    def applied(self) -> contextlib.AbstractContextManager[None]:
        """Apply the mutant to the product for the duration of the block."""
        return patched(self.patches())


def step(time: float, kind: str, /, **details: Any) -> Step:
    """Return a step."""
    return Step(time, kind, details)
