"""Every hazard of restore points is detected when its rule is switched off."""

import pytest
from tests.harness.in_process import run
from tests.harness.points.hazards import HAZARDS
from tests.harness.search import sample
from tests.simulation.mutant import patched


@pytest.mark.parametrize("name", sample(HAZARDS, in_slice=4))
def test_without_its_rule_the_hazard_occurs(name, tmp_path):
    hazard = HAZARDS[name]
    # A scenario that waits in vain times out on virtual time.
    with patched(hazard.mutant()), pytest.raises((AssertionError, TimeoutError)):
        run(hazard.scenario(tmp_path))
