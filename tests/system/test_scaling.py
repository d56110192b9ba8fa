"""No record is lost while brokers are added and removed. `make scaling` runs more steps with more faults."""

from pathlib import Path

import pytest
from tests.crash.nemesis_load import LoadPlan
from tests.crash.scaling_run import ScalingPlan, Step, run

pytestmark = pytest.mark.long_running


def test_scaling_loses_and_repeats_nothing(tmp_path: Path) -> None:
    load = LoadPlan(seed=1, partitions=3, replicas=2, min_isr=1, records_per_s=100, groups=False)
    outcome = run(ScalingPlan(2, (Step(3), Step(2, "kill leader")), load), tmp_path / "run")
    assert outcome.ok, str(outcome)
    durable = outcome.verdicts["acks=all"]
    assert durable.acked > 50
    assert durable.read >= durable.acked
    assert outcome.counts["batches compared"] > 0
