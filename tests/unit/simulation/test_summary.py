"""Aggregation of simulator results, including those recorded in files."""

from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
from tests.simulation import summary
from tests.simulation.batch import Result
from tests.simulation.excuses import Excuse
from tests.simulation.journal import MAX_EXAMPLES, Journal
from tests.simulation.summary import Summary, from_line, to_line


def result(seed: int, *, violations: tuple[str, ...] = (), fetches: int = 1_000, kills: int = 5) -> Result:
    counts = Counter({"fetch requests": fetches, "commits": 7, "fault kill": kills, "fault reassign": 2})
    return Result(seed, "", list(violations), ["lost"] if violations else [], counts, "digest", 61.5, 0.5)


def test_a_result_comes_back_from_its_line() -> None:
    before = result(17, violations=("12.000 lost: producer-0/3",))
    assert from_line(to_line(before)) == before
    assert from_line(to_line(before)).counts["nothing of the kind"] == 0


def test_the_summary_lists_administration_separately_from_faults() -> None:
    added = Summary()
    added.add(result(1))
    added.add(result(2, fetches=1_500, kills=7))
    text = "\n".join(added.lines())
    assert "2 schedules, 0 failed; 0.50 s of CPU each" in text
    assert "form: 2 uncompiled" in text
    assert "client operations: 2,514 (1,257.0 per schedule, at least 1,007)" in text
    assert "faults: 12 (6.0 per schedule, at least 5)" in text
    assert "faults: kill 12\nadministration: reassign 4" in text
    assert "seeds that fail" not in text


def test_files_are_added_up_and_the_last_run_of_a_seed_counts(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    first, second = tmp_path / "first", tmp_path / "second"
    first.write_text(f"{to_line(result(1))}\n{to_line(result(2, violations=('lost',)))}\n")
    assert summary.main([str(first)]) == 1
    assert "seeds that fail on safety: 2" in capsys.readouterr().out
    second.write_text(f"{to_line(result(2))}\n{to_line(result(3))}\n")
    assert summary.main([str(first), str(second)]) == 0
    assert "3 schedules, 0 failed" in capsys.readouterr().out


def test_an_empty_summary_reports_no_schedules() -> None:
    assert list(Summary().lines()) == ["no schedules"]


def test_failures_of_safety_are_listed_apart_and_include_unknown_rules() -> None:
    added = Summary()
    for seed, rules in enumerate(
        (["stuck"], ["lost", "stuck"], ["a new rule"], ["green while clients fail"])
    ):
        added.add(replace(result(seed), violations=rules, rules=rules))
    lines = list(added.lines())
    assert lines[0].startswith("4 schedules, 4 failed")
    assert lines[-2:] == ["seeds that fail on safety: 1 2", "seeds that fail on timing and statuses: 0 3"]


def test_many_failures_of_timing_do_not_hide_one_of_safety() -> None:
    journal = Journal(lambda: 0.0)
    for rule in ["stuck"] * (MAX_EXAMPLES + 1) + ["lost"]:
        journal.violation(rule, "")
    assert [violation.rule for violation in journal.violations] == ["stuck"] * MAX_EXAMPLES + ["lost"]


def test_the_uses_of_excuses_are_added_up_and_change_no_digest() -> None:
    journal, added = Journal(lambda: 0.0), Summary()
    digest = journal.digest()
    for excuse in (Excuse.UNKNOWN_OUTCOME, Excuse.RETRIABLE_ERROR, Excuse.RETRIABLE_ERROR):
        journal.excuse(excuse)
    assert journal.digest() == digest
    for seed in (1, 2):
        added.add(from_line(to_line(replace(result(seed), counts=journal.counts))))
    *_, risky, others, unused = added.lines()
    assert risky == "excuses that can hide a loss: UNKNOWN_OUTCOME 2"
    assert others == "other excuses: RETRIABLE_ERROR 4"
    assert set(unused.split()[2:]) == Excuse.__members__.keys() - {"UNKNOWN_OUTCOME", "RETRIABLE_ERROR"}
