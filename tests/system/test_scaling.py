"""Nothing is lost while brokers come and go. `scaling_run` as a program does more of it."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.crash.nemesis_load import LoadPlan
from tests.crash.scaling_run import STEPS, ScalingPlan, Step, run

SHORT = ScalingPlan(2, (Step(3), Step(2, "kill leader")))


@pytest.mark.parametrize(
    "plan", [SHORT, pytest.param(ScalingPlan(3, STEPS), marks=pytest.mark.crash)], ids=("short", "long")
)
def test_scaling_loses_and_repeats_nothing(plan: ScalingPlan, tmp_path: Path) -> None:
    load = LoadPlan(seed=1, partitions=3, replicas=2, min_isr=1, records_per_s=100, groups=plan is not SHORT)
    outcome = run(ScalingPlan(plan.first, plan.steps, load), tmp_path / "run")
    assert outcome.ok, str(outcome)
    durable = outcome.verdicts["acks=all"]
    assert durable.acked > 50
    assert durable.read >= durable.acked
    assert outcome.counts["batches compared"] > 0
