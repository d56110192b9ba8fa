"""A *mutant* is a model with one rule switched off. The checker must find the violation that the rule prevents."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.model.checker import System


class Variant(NamedTuple):
    """Selects one of a mutant's worlds. Only the models of replication and tiering have strict invariants."""

    has_rule: bool
    """Whether the rule is on, which must prevent the violation."""
    is_strict: bool
    """Whether the world also checks its strict invariants."""
    extra_epochs: int
    """The number of epochs to add to the mutant's bounds."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """One disabled rule, and the world in which to search for its violation."""

    name: str
    rule: str
    folder: Path
    """The directory of the recorded trace."""
    build_world: Callable[[Variant], System]
    strict: bool = False
    """For models that are too large to search as deep as the data loss.

    The search first finds a violation of a strict invariant, such as an ISR member that lacks an acknowledged record. It
    continues from there with one more epoch until a record is lost.
    """
    slow: bool = False
    """Whether the tests only replay the recorded trace, instead of searching for it."""
    needless: str = ""
    """Explains why no violation is found, if the rule has another purpose."""

    def world(self, *, strict: bool, recorded: bool = False, with_the_rule: bool = False) -> System:
        """Return the world to search, or with `recorded` the world in which the recorded trace can be replayed."""
        extra_epochs = 1 if recorded and self.strict else 0
        return self.build_world(Variant(has_rule=with_the_rule, is_strict=strict, extra_epochs=extra_epochs))
