"""Problems become conditions, and a changed condition is written at once."""

from typing import Any

from strandline_cluster.reports.reasons import Reason
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.status.conditions import Problem, conditions, flipped


def make(problems: list[Problem], previous: list[dict[str, Any]], now_ms: int) -> dict[str, dict[str, Any]]:
    found = conditions(problems, ready_message="fine", generation=3, previous=previous, now_ms=now_ms)
    return {condition["type"]: condition for condition in found}


def test_the_transition_time_moves_only_when_the_status_does() -> None:
    first = make([Problem(Reason.CREATING, "a")], [], 1_000_000)
    same = make([Problem(Reason.PARTITIONS_OFFLINE, "b")], list(first.values()), 2_000_000)
    other = make([], list(same.values()), 3_000_000)
    assert (
        first["Ready"]["lastTransitionTime"] == same["Ready"]["lastTransitionTime"] == format_time(1_000_000)
    )
    assert other["Ready"]["lastTransitionTime"] == format_time(3_000_000)
    assert (other["Ready"]["status"], other["Reconciling"]["status"], other["Stalled"]["status"]) == (
        "True",
        "False",
        "False",
    )
    assert "PartitionsOffline" in same
    assert "PartitionsOffline" not in other


def test_stalled_wins_over_reconciling() -> None:
    both = make([Problem(Reason.CREATING, "a"), Problem(Reason.INVALID_CONFIG, "b")], [], 0)
    assert (both["Stalled"]["status"], both["Reconciling"]["status"]) == ("True", "False")
    assert both["Ready"]["reason"] == "InvalidConfig"


def test_which_status_changes_count_as_a_flip() -> None:
    ready = {
        "observedGeneration": 1,
        "offline": 0,
        "conditions": [{"type": "Ready", "status": "True", "reason": "Ready"}],
    }
    assert not flipped(ready, {**ready, "offline": 3})
    assert flipped(ready, {**ready, "observedGeneration": 2})
    assert flipped(ready, {**ready, "conditions": [{"type": "Ready", "status": "False", "reason": "X"}]})
