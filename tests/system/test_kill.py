"""Nothing acknowledged is lost when the broker is killed. `make crash` runs the same program for longer."""

from pathlib import Path

from tests.crash.kill_harness import run
from tests.crash.kill_load import Plan

KILLS = 4


def test_kill_9_loses_and_repeats_nothing(tmp_path: Path) -> None:
    plan = Plan(kills=KILLS, seed=4, max_gap_s=1.0)
    outcome = run(plan, tmp_path)
    assert outcome.ok, str(outcome)
    assert outcome.kills == KILLS
    assert outcome.verdict.acked > 100
    assert outcome.verdict.read >= outcome.verdict.acked
