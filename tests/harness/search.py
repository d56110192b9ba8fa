"""How far the randomized tests search, and from which seed.

    command                  STRANDLINE_DEPTH   STRANDLINE_SEED
    make test, plain pytest  fast               0
    make test-deep SLICE=1   slice              1, or SEED
    make test-deep           full               random, or SEED or NIGHT

A test states the size of its full search with `examples`, `seeds` or `sample`. The same depth and seed give the same
inputs, whichever tests run beside it.
"""

import os
import random
from collections.abc import Iterable
from enum import StrEnum
from typing import Any

from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants


class Depth(StrEnum):
    FAST = "fast"
    SLICE = "slice"
    FULL = "full"


DEPTH = Depth(os.environ.get("STRANDLINE_DEPTH", "fast"))
SEED = int(os.environ.get("STRANDLINE_SEED", "0"))
FULL = DEPTH is Depth.FULL
DEFAULT_EXAMPLES = 100


def examples(count: int, *, in_slice: int | None = None, **options: Any) -> settings:
    """Decorate a property test that runs `count` examples at full depth. `options` are Hypothesis settings.

    The slice runs a fifth of them, unless `in_slice` is given.
    """
    is_given = DEPTH is Depth.SLICE and in_slice is not None
    return settings(max_examples=in_slice if is_given else _example_count(count), **options)


def seeds(count: int, *, in_slice: int) -> range:
    """Return `count` seeds at full depth, otherwise the first `in_slice` of them.

    The ranges of different values of `SEED` do not overlap, and `SEED` 0 starts at 0.
    """
    first = SEED * count
    return range(first, first + (count if FULL else in_slice))


def sample[T](cases: Iterable[T], *, in_slice: int) -> list[T]:
    """Return all cases at full depth, otherwise `in_slice` of them, chosen by `SEED` and in their original order."""
    cases = list(cases)
    if FULL or in_slice >= len(cases):
        return cases
    return [cases[index] for index in sorted(random.Random(SEED).sample(range(len(cases)), in_slice))]


def configure_hypothesis() -> None:
    """Load the profile for `DEPTH`. This must run before any property test is defined."""
    settings.register_profile(
        "strandline",
        max_examples=_example_count(DEFAULT_EXAMPLES),
        derandomize=DEPTH is Depth.FAST,
        database=None,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
        print_blob=True,
    )
    settings.load_profile("strandline")
    # Hypothesis mixes literals from every imported source module into its examples, and has no setting to stop that.
    # The examples of a test would then depend on which other tests were collected or ran first.
    assert hasattr(providers, "_get_local_constants"), "Hypothesis has changed how it collects constants"
    providers._get_local_constants = Constants


def _example_count(full_count: int) -> int:
    if FULL:
        return full_count
    # Hypothesis starts with the simplest input, so two examples are the least that try anything else.
    reduced = full_count // 5 if DEPTH is Depth.SLICE else min(full_count // 5, 10)
    return min(full_count, max(reduced, 2))
