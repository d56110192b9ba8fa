"""An exhaustive breadth-first search over the states of a model, so the first counterexample is a shortest one."""

import gc
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol


class System(Protocol):
    """A searchable transition system, whose states are numbers and whose steps have labels."""

    def initial(self) -> int:
        """Return the initial state."""
        ...

    def steps(self, state: int) -> list[tuple[str, int]]:
        """Return the label and the successor state of every step from a state."""
        ...

    def violation(self, state: int) -> str:
        """Return the violation in a state, or nothing if the state is valid."""
        ...

    def changes(self, before: int, after: int) -> list[str]:
        """Return human-readable lines that describe the effect of a step."""
        ...


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a search and its CPU time.

    `exhausted` means that every state within the bounds was visited. `trace` holds human-readable lines, and `steps` holds
    their labels.
    """

    states: int
    depth: int
    seconds: float
    exhausted: bool
    violation: str = ""
    trace: list[str] = field(default_factory=list)
    steps: list[str] = field(default_factory=list)


def explore(
    make: Callable[[], System],
    *,
    keep_parents: bool = False,
    max_states: int = 1 << 62,
    after: Sequence[str] = (),
) -> Result:
    """Search until a property is violated, all states are visited, or `max_states` is reached.

    `make` must return a new system, because a system has large caches. `after` lists the labels of steps to take before the
    search begins. `keep_parents` doubles the memory use. Without it, a second search finds the trace of a violation.
    """
    world = make()
    prefix = walk(world, after)
    started = time.process_time()
    collects = gc.isenabled()
    gc.disable()  # the search creates no reference cycles
    try:
        found = _search(world, prefix[-1][1] if prefix else world.initial(), keep_parents, max_states)
    finally:
        if collects:
            gc.enable()
    seconds = time.process_time() - started
    if found.bad_state is None:
        return Result(found.states, found.depth, seconds, found.exhausted)
    if not keep_parents:
        return explore(make, keep_parents=True, max_states=max_states, after=after)
    steps = prefix + _path(world, found.parents, found.bad_state)
    return Result(
        found.states,
        found.depth,
        seconds,
        exhausted=False,
        violation=world.violation(found.bad_state),
        trace=_readable(world, steps),
        steps=[label for label, _ in steps],
    )


def walk(world: System, labels: Sequence[str]) -> list[tuple[str, int]]:
    """Take these steps and return each with its successor state, up to the first violation.

    Raises LookupError if a step is not possible.
    """
    taken: list[tuple[str, int]] = []
    state = world.initial()
    for number, label in enumerate(labels, 1):
        after = next((after for found, after in world.steps(state) if found == label), None)
        if after is None:
            raise LookupError(f"step {number} cannot be taken: {label}")
        taken.append((label, after))
        if world.violation(after):
            break
        state = after
    return taken


@dataclass(slots=True)
class _Search:
    states: int
    depth: int
    exhausted: bool
    bad_state: int | None = None
    parents: dict[int, int] = field(default_factory=dict)


def _search(world: System, first: int, keep_parents: bool, max_states: int) -> _Search:
    parents: dict[int, int] = {first: first}
    seen = parents.keys() if keep_parents else {first}
    frontier = [first]
    depth = 0
    steps_of, violation = world.steps, world.violation
    assert not violation(first)
    while frontier and len(seen) < max_states:
        depth += 1
        following: list[int] = []
        for state in frontier:
            for _, after in steps_of(state):
                if after in seen:
                    continue
                if keep_parents:
                    parents[after] = state
                else:
                    seen.add(after)  # type: ignore[union-attr]
                if violation(after):
                    return _Search(len(seen), depth, False, after, parents)
                following.append(after)
        frontier = following
    return _Search(len(seen), depth - 1, not frontier, None, parents)


def _path(world: System, parents: dict[int, int], state: int) -> list[tuple[str, int]]:
    path: list[tuple[str, int]] = []
    while parents[state] != state:
        parent = parents[state]
        label = next(label for label, after in world.steps(parent) if after == state)
        path.append((label, state))
        state = parent
    return path[::-1]


def _readable(world: System, steps: list[tuple[str, int]]) -> list[str]:
    lines = []
    before = world.initial()
    for number, (label, state) in enumerate(steps, 1):
        lines.append(f"{number:3}  {label}")
        lines.extend(f"       {line}" for line in world.changes(before, state))
        before = state
    return lines
