"""The results file, and the pages that are generated from it."""

from __future__ import annotations

from dataclasses import replace
from xml.etree import ElementTree

import pytest
from benchmarks import environment, page, results, run
from benchmarks.experiment import FSYNC, KAFKA, REPLICATED, Experiment, IncompleteError, medians, percentile
from benchmarks.experiments import EXPERIMENTS
from benchmarks.results import Column, Run
from benchmarks.run import alternate, plan_run

HERE = Run("2026-01-01", "abc1234", "make bench", "this machine", "compiled", "3.13.1")
ELSEWHERE = Run("2026-01-02", "def5678", "make bench", "another machine", "compiled", "3.13.1")
UNCOMPILED = replace(HERE, form="uncompiled", python_version="3.11.2")
README = "before\n<!-- generated: benchmarks -->\nold figures\n<!-- end -->\nafter\n"


@pytest.fixture
def path(tmp_path):
    file = tmp_path / "results.json"
    file.write_text("{}")
    results.record({"one-broker": {"Kafka": Column(HERE, {"rss_mb": 1234.56})}}, file)
    return file


def test_a_run_keeps_the_other_columns_of_the_same_machine(path):
    results.record({"one-broker": {"Strandline Replicated": Column(HERE, {"rss_mb": 70})}}, path)
    columns = results.load(path)["one-broker"]
    assert {label: column.values for label, column in columns.items()} == {
        "Kafka": {"rss_mb": 1235},
        "Strandline Replicated": {"rss_mb": 70},
    }


def test_a_table_never_mixes_machines(path):
    results.record({"one-broker": {"Strandline Replicated": Column(ELSEWHERE, {"rss_mb": 70})}}, path)
    assert list(results.load(path)["one-broker"]) == ["Strandline Replicated"]


def test_a_table_never_mixes_forms(path):
    path.write_text(path.read_text().replace('"compiled"', '"uncompiled"'))
    results.record({"one-broker": {"Strandline Replicated": Column(HERE, {"rss_mb": 70})}}, path)
    assert list(results.load(path)["one-broker"]) == ["Strandline Replicated"]


def test_the_uncompiled_form_is_not_recorded(path):
    before = path.read_text()
    with pytest.raises(SystemExit, match="only results of the compiled form"):
        results.record({"one-broker": {"Strandline Replicated": Column(UNCOMPILED, {"rss_mb": 70})}}, path)
    assert path.read_text() == before


def test_each_section_names_its_own_form():
    recorded = {
        "replay": {REPLICATED.label: Column(UNCOMPILED, {"p99_ms": 1})},
        "storm": {REPLICATED.label: Column(HERE, {"p99_ms": 2})},
    }
    files = page.files(recorded, README, README)
    assert "| 1 |\n\nMeasured with the uncompiled form on Python 3.11.2." in files["benchmarks.md"]
    assert "| 2 |\n\nMeasured with the compiled form on Python 3.13.1." in files["benchmarks.md"]


def test_page_chart_and_readme_show_the_recorded_values():
    columns = {
        "Strandline Replicated": Column(HERE, {"large_cpu_s_per_gb": 0.8123, "rss_mb": 70}),
        "Kafka": Column(HERE, {"large_cpu_s_per_gb": 1.5}),
    }
    files = page.files(
        {
            "one-broker": columns,
            "side-by-side": {
                REPLICATED.label: Column(ELSEWHERE, {"small_to_kafka": 0.5, "small_per_s": 300.0})
            },
        },
        README,
        README,
    )
    assert "| produce, 1 MB batches: CPU | s/GB | 0.812 | 1.5 |" in files["benchmarks.md"]
    assert "| One broker | `make bench` | abc1234 | 2026-01-01 | this machine |" in files["benchmarks.md"]
    assert "300 records/s | compiled | ratio | - | 0.5 |\n<!-- end -->\nafter" in files["../README.md"]
    assert "old figures" not in files["../README.md"]
    assert {"0.812", "1.5"} <= set(
        ElementTree.fromstring(files["images/benchmarks/one-broker-1.svg"]).itertext()
    )


def test_the_sizing_guide_has_a_column_for_each_flush_mode():
    columns = {
        "Strandline Replicated": Column(HERE, {"idle_installed_cores": 1}),
        "Strandline Fsync": Column(HERE, {"idle_installed_cores": 2}),
    }
    guide = page.files({"side-by-side": columns}, README, README)["guides/sizing.md"]
    assert "| `Fsync` | `Replicated` |" in guide
    assert "| cores | 2 | 1 |\n<!-- end -->\nafter" in guide


def test_only_measured_experiments_have_a_section():
    columns = {"Kafka": Column(HERE, {"p99_ms": 1})}
    text = page.files({"replay": columns, "storm": columns}, README, README)["benchmarks.md"]
    headings = [line for line in text.splitlines() if line.startswith("##")]
    assert headings == [
        "## Disturbances",
        "### Replay from the volume",
        "### Login storm",
        "## Run the benchmarks",
    ]


@pytest.mark.parametrize(("flags", "expected"), [([], [FSYNC.label, KAFKA.label]), (["--quick"], [])])
def test_a_failure_loses_no_other_result_and_a_quick_run_records_nothing(
    monkeypatch, tmp_path, flags, expected
):
    def measure(system, _workspace):
        if system == REPLICATED:
            raise ZeroDivisionError
        if system == FSYNC:
            raise IncompleteError({"cores": 1})
        return {"cores": 2}

    recorded = []
    experiment = Experiment("test", "Test", "", (), measure, {"main": (REPLICATED, FSYNC, KAFKA)})
    monkeypatch.setattr(run, "EXPERIMENTS", [experiment])
    monkeypatch.setattr(run, "ensure_jars", lambda: None)
    monkeypatch.setattr(run.signal, "signal", lambda *_: None)
    for name in ("require_disk", "require_space", "this_run"):
        monkeypatch.setattr(environment, name, lambda *_: HERE)
    monkeypatch.setattr(results, "record", lambda measured: recorded.extend(measured["test"]))
    assert run.main(["--dir", str(tmp_path), *flags]) == 1
    assert recorded == expected


def test_every_recorded_value_has_a_row():
    keys = {experiment.name: {row.key for row in experiment.rows} for experiment in EXPERIMENTS}
    for name, columns in results.load().items():
        for column in columns.values():
            assert column.values.keys() <= keys[name]


def test_a_system_in_two_suites_is_measured_once():
    plan = plan_run(["main", "kafka"], ["failover"], None)
    assert [system.label for _, system in plan] == ["Strandline Replicated", "Kafka"]


def test_the_second_pass_reverses_the_order_and_omits_kafka():
    plan = plan_run(["kafka"], ["one-broker", "failover"], None)
    assert [
        (experiment.name, system.label.removeprefix("Strandline ")) for experiment, system in alternate(plan)
    ] == [
        *(("one-broker", label) for label in ("Replicated", "Kafka", "Replicated")),
        *(("failover", label) for label in ("Replicated", "Kafka")),
    ]
    assert alternate(plan, passes=1) == plan


def test_a_value_that_one_round_lacks_is_omitted():
    assert medians([{"a": 1, "b": 1}, {"a": 9}, {"a": 2, "b": 1}]) == {"a": 2}


def test_percentiles():
    samples = list(range(1000, 0, -1))
    assert [percentile(samples, percent) for percent in (50, 99, 100)] == [501, 991, 1000]


@pytest.mark.parametrize(
    ("value", "text"), [(2350699, "2,350,000"), (99.96, "100"), (0.07561, "0.0756"), (0, "0")]
)
def test_values_have_three_significant_digits(value, text):
    assert page.format_value(value) == text
