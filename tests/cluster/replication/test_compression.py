"""Replicas stay identical with `replica_compression`, and only followers in other racks get compressed responses."""

import pytest
from tests.harness.replica.compressed import SCENARIOS, run_compressed


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_replicas_are_identical(scenario, tmp_path):
    run_compressed(scenario, tmp_path)
