"""Each scenario of the journal is interrupted at every disk call, and then each restart is too."""

import logging

import pytest
from tests.harness.log import journal_crashes as crashes
from tests.harness.search import seeds

SCENARIOS = crashes.SCENARIOS[: len(seeds(len(crashes.SCENARIOS), in_slice=1))]


@pytest.mark.parametrize("fault", crashes.FAULTS)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_two_interruptions_lose_nothing(scenario, fault, caplog):
    caplog.set_level(logging.CRITICAL, "strandline_broker")
    crashes.search(scenario, fault, also_in_replay=True)
