"""The worlds and mutants of tails."""

from dataclasses import replace
from pathlib import Path

from tests.model.rollback.catalog import worlds_of
from tests.model.tails import collection, leaders

_MODELS = {"digest": leaders, "collection": collection}

WORLDS = worlds_of(_MODELS)
MUTANTS = tuple(
    replace(mutant, folder=Path(__file__).parent / "traces")
    for model in _MODELS.values()
    for mutant in model.MUTANTS
)
