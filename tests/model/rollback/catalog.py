"""The worlds and mutants of rollbacks."""

from collections.abc import Callable, Mapping
from functools import partial
from types import ModuleType
from typing import NamedTuple

from tests.model.checker import System
from tests.model.rollback import clones, contests, producer_ids, volume_stamp, write_back

HEADER = "| model | bounds | states | depth | seconds |\n|---|---|---|---|---|"
_MODELS = {
    "producer ids": producer_ids,
    "volume stamp": volume_stamp,
    "write-back": write_back,
    "clones": clones,
    "contests": contests,
}


def _describe(bounds: NamedTuple) -> str:
    limits = (
        name if limit is True else f"{name} {limit}" for name, limit in bounds._asdict().items() if limit
    )
    return ", ".join(limits).replace("_", " ")


def worlds_of(models: Mapping[str, ModuleType]) -> list[tuple[str, Callable[[], System]]]:
    """Return the table cells and the constructor of each world of these models."""
    return [
        (f"| {name} | {_describe(bounds)} |", partial(model.World, bounds))
        for name, model in models.items()
        for bounds in model.WORLDS
    ]


WORLDS = worlds_of(_MODELS)
MUTANTS = tuple(mutant for model in _MODELS.values() for mutant in model.MUTANTS)
