"""The base of the worlds of rollbacks and tails. A state is a named tuple, and a mutant is the name of a disabled rule."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.model.mutant import Mutant, Variant
from tests.model.tiering_state import Numbers


class TupleWorld(ABC):
    """See `checker.System`."""

    def __init__(self, bounds: Any, mutant: str = "") -> None:
        self.bounds = bounds
        self.mutant = mutant
        self._states: Numbers[Any] = Numbers()

    @abstractmethod
    def first(self) -> Any:
        """Return the initial state."""

    @abstractmethod
    def moves(self, now: Any) -> Iterator[tuple[str, Any]]:
        """Yield the label and the result of each step."""

    @abstractmethod
    def problem(self, now: Any) -> str:
        """Return the violation in a state, or an empty string."""

    def initial(self) -> int:
        return self._states.intern(self.first())

    def steps(self, state: int) -> list[tuple[str, int]]:
        return [(label, self._states.intern(after)) for label, after in self.moves(self._states[state])]

    def violation(self, state: int) -> str:
        return self.problem(self._states[state])

    def changes(self, before: int, after: int) -> list[str]:
        return []  # the labels say what changes


def named_mutant(
    name: str, rule: str, world_type: Callable[[Any, str], TupleWorld], bounds: Any, **options: Any
) -> Mutant:
    """Return the mutant that a world recognizes by its name. `options` are further fields of `Mutant`."""

    def build_world(variant: Variant) -> TupleWorld:
        return world_type(bounds, "" if variant.has_rule else name)

    return Mutant(name, rule, Path(__file__).parent / "traces", build_world, **options)


def with_item(items: tuple[Any, ...], index: int, item: Any) -> tuple[Any, ...]:
    """Return the tuple with one item replaced."""
    return (*items[:index], item, *items[index + 1 :])
