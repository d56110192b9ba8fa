"""Every fuzz target accepts the valid inputs from which the searches start."""

import pytest
from tests.fuzz.targets import TARGETS


@pytest.mark.parametrize("target", TARGETS, ids=lambda target: target.name)
def test_seeds_are_accepted(target):
    assert target.seeds
    for seed in target.seeds:
        target.decode(seed)
