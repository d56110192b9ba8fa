"""Model-checks small configurations, with all rules and with each rule disabled. `make model` runs the large ones."""

from collections.abc import Callable

import pytest
from tests.harness.search import sample
from tests.model import (
    configurations,
    leaving,
    moves,
    points,
    replacing,
    tiering_configurations,
    transactions,
)
from tests.model.catalog import FOUND, name_of
from tests.model.checker import System, explore
from tests.model.mutant import Mutant
from tests.model.settings import Switches
from tests.model.tails import catalog as tails
from tests.model.tiering_settings import Switches as TieringSwitches
from tests.model.tiering_world import World as TieringWorld
from tests.model.traces import as_text, search, trace_file
from tests.model.world import World


def small_replication(number: int) -> System:
    return World(configurations.SMALL[number], Switches(), strict=True)


def small_tiering(number: int) -> System:
    return TieringWorld(tiering_configurations.SMALL[number], TieringSwitches(), strict=True)


def small_replacing(number: int) -> System:
    return replacing.World(replacing.WORLDS[number])


def small_points(number: int) -> System:
    return points.World(points.WORLDS[number], points.Switches())


def small_tails(number: int) -> System:
    _, make = tails.WORLDS[number]
    return make()


def small_leaving(_: int) -> System:
    return leaving.World(leaving.Switches())


def small_moves(_: int) -> System:
    return moves.World(moves.Switches())


def small_transactions(number: int) -> System:
    return transactions.World(transactions.WORLDS[number], transactions.Switches())


SMALL = [
    (small_leaving, 0),
    (small_moves, 0),
    (small_replacing, 0),
    (small_points, 0),
    *((small_tails, number) for number in range(len(tails.WORLDS))),
    *((small_transactions, number) for number in range(4)),
    *((small_replication, number) for number in range(len(configurations.SMALL))),
    *((small_tiering, number) for number in range(len(tiering_configurations.SMALL))),
]


@pytest.mark.parametrize(("make", "number"), sample(SMALL, in_slice=6))
def test_with_all_rules_on_nothing_is_lost(make: Callable[[int], System], number: int) -> None:
    result = explore(lambda: make(number))
    assert not result.violation, "\n".join(result.trace)
    assert result.exhausted
    assert result.states > 1_000, "a world in which nothing happens proves nothing"


@pytest.mark.parametrize(
    "mutant", sample((mutant for mutant in FOUND if not mutant.slow), in_slice=20), ids=name_of
)
def test_without_a_rule_its_shortest_trace_is_found(mutant: Mutant) -> None:
    assert as_text(mutant, search(mutant)) == trace_file(mutant).read_text(encoding="utf-8"), (
        "run `python -m tests.model.run --only mutants --write` and read what changed"
    )


def test_a_search_that_is_cut_off_does_not_claim_to_be_complete() -> None:
    result = explore(lambda: small_replication(0), max_states=500)
    assert not result.exhausted
    assert not result.violation


def test_a_violation_is_found_again_with_its_trace_when_parents_were_not_kept() -> None:
    assert explore(lambda: FOUND[0].world(strict=True)).trace
