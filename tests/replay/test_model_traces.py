"""Replays the recorded counterexample of each mutant. The deep tier searches for the counterexamples."""

import pytest
from tests.model.catalog import FOUND, name_of
from tests.model.mutant import Mutant
from tests.model.traces import follow, recorded_steps, trace_file


@pytest.mark.parametrize("mutant", FOUND, ids=name_of)
def test_a_recorded_trace_breaks_a_promise_only_without_its_rule(mutant: Mutant) -> None:
    labels = recorded_steps(mutant)
    assert labels
    violation = follow(mutant.world(strict=False, recorded=True), labels)
    assert f"Then {violation}." in trace_file(mutant).read_text(encoding="utf-8").splitlines()
    try:
        assert follow(mutant.world(strict=True, recorded=True, with_the_rule=True), labels) == ""
    except LookupError:
        pass  # the rule refuses one of the steps


def test_every_trace_file_belongs_to_a_mutant() -> None:
    files = {path for mutant in FOUND for path in mutant.folder.iterdir()}
    assert files == {trace_file(mutant) for mutant in FOUND}
