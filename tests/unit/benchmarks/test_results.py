"""The results file, and the pages that are generated from it."""

from contextlib import contextmanager
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from benchmarks import environment, page, report, results, run
from benchmarks.experiment import (
    FSYNC,
    KAFKA,
    REPLICATED,
    Experiment,
    IncompleteError,
    SharedClusters,
    Workspace,
    medians,
    percentile,
    prefixed,
)
from benchmarks.experiments import EXPERIMENTS
from benchmarks.results import Column, Run
from benchmarks.run import alternate, plan_run

HERE = Run("2026-01-01", "abc1234", "make bench", "this machine", "compiled", "3.13.1", "4.2.2", "1.2.3")
README = "before\n<!-- generated: benchmarks -->\nold figures\n<!-- end -->\nafter\n"


@pytest.fixture
def path(tmp_path):
    file = tmp_path / "results.json"
    file.write_text("{}")
    results.record({"one-broker": {"Kafka": Column(HERE, {"rss_mb": 1234.56})}}, file)
    return file


def test_a_run_keeps_the_other_columns(path):
    results.record({"one-broker": {"Strandline Replicated": Column(HERE, {"rss_mb": 70})}}, path)
    columns = results.load(path)["one-broker"]
    assert {label: column.values for label, column in columns.items()} == {
        "Kafka": {"rss_mb": 1235},
        "Strandline Replicated": {"rss_mb": 70},
    }


def generate(values_by_column):
    recorded = {}
    for (name, label), values in values_by_column.items():
        recorded.setdefault(name, {})[label] = Column(HERE, values)
    return page.files(recorded, README, README)


@pytest.mark.parametrize(
    ("difference", "message"),
    [
        ({"commit": "def5678"}, "def5678 on this machine: replay"),
        ({"machine": "another machine"}, "mixes commits or machines"),
        ({"form": "uncompiled"}, "only results of the compiled form"),
        ({"commit": "abc1234 (modified)"}, "only results of a commit"),
        ({"command": "python -m benchmarks.run --quick"}, "--quick are not published"),
    ],
)
def test_the_page_rejects_results_that_do_not_belong_together(difference, message):
    recorded = {
        "cloud": {"Kafka": Column(HERE, {})},
        "replay": {"Kafka": Column(replace(HERE, **difference), {})},
    }
    with pytest.raises(SystemExit, match=message):
        page.files(recorded, README, README)


def test_page_chart_and_readme_show_the_recorded_values_and_no_commit():
    kafka = {"quiet_p50_ms": 7.06, "quiet_jit_percent": 1, "quiet_machine_percent": 40}
    files = generate({("cloud", "Kafka"): kafka, ("cloud", FSYNC.label): {"quiet_p50_ms": 12.3}})
    assert "| quiet | median, ms | 12 | - | 7.1 |" in files["benchmarks.md"]
    assert "Strandline 1.2.3" in files["benchmarks.md"]
    assert "| 12 / - ms | - / - ms | 7.1 / - ms |" in files["../README.md"]
    assert "old figures" not in files["../README.md"]
    assert {"12", "7.1"} <= set(ElementTree.fromstring(files["images/benchmarks/latency.svg"]).itertext())
    assert not any(HERE.commit in text for text in files.values())


@pytest.mark.parametrize(
    ("shares", "statement"),
    [
        ({}, "was warm"),
        ({("side-by-side", "all"): {"steady_jit_percent": 6}}, "favors Strandline's CPU"),
        ({("small-records", "Kafka"): {"keyed_jit_percent": 6}}, "favors Strandline's rate of small records"),
        ({("side-by-side", "all"): {}}, "incomplete"),
    ],
)
def test_kafka_is_called_warm_only_if_each_jit_share_shows_it(shares, statement):
    warm = {
        ("small-records", "Kafka"): {"keyed_jit_percent": 1},
        ("cloud", "Kafka"): {"peak_jit_percent": 1, "steady_jit_percent": 1},
        ("side-by-side", "all"): {"steady_jit_percent": 4},
    }
    assert statement in generate(warm | shares)["../README.md"]


@pytest.mark.parametrize(
    ("kafka", "shown"),
    [
        ({"p50_ms": 34, "jit_percent": 4, "machine_percent": 60}, "34"),
        ({"p50_ms": 34, "jit_percent": 6, "machine_percent": 60}, "-"),
        ({"p50_ms": 34, "jit_percent": 4, "machine_percent": 95}, "-"),
        ({"p50_ms": 34}, "-"),
        ({"p50_ms": 3, "jit_percent": 50, "machine_percent": 95}, "3"),
    ],
)
def test_a_latency_of_kafka_is_left_out_if_its_conditions_favor_strandline(kafka, shown):
    files = generate(
        {("cloud", "Kafka"): prefixed("steady", kafka), ("cloud", REPLICATED.label): {"steady_p50_ms": 7}}
    )
    assert f"| steady | median, ms | - | 7 | {shown} |" in files["benchmarks.md"]


def test_a_latency_of_kafka_is_shown_if_it_beats_only_the_slower_sync_mode():
    files = generate(
        {
            ("cloud", FSYNC.label): {"steady_p50_ms": 240},
            ("cloud", REPLICATED.label): {"steady_p50_ms": 7},
            ("cloud", "Kafka"): prefixed("steady", {"p50_ms": 34, "jit_percent": 4, "machine_percent": 95}),
        }
    )
    assert "| steady | median, ms | 240 | 7 | 34 |" in files["benchmarks.md"]


def test_the_better_figure_is_bold_unless_both_look_the_same():
    ours, kafkas = {"cores": 0.4, "mb_per_s": 123}, {"cores": 0.2, "mb_per_s": 122}
    text = generate({("replay", REPLICATED.label): ours, ("replay", "Kafka"): kafkas})["benchmarks.md"]
    assert "| 0.4 | **0.2** |" in text
    assert "| 120 | 120 |" in text


def test_a_run_that_fell_behind_is_named_and_sizes_no_cluster():
    files = generate({("cloud", FSYNC.label): {"heavy_kept_up": 0, "heavy_cores": 0.77}})
    assert "behind their load: Fsync in *heavy*" in files["benchmarks.md"]
    assert "0.77" not in files["guides/sizing.md"]


@pytest.mark.parametrize(("leader_s_per_gb", "large_brokers", "clusters"), [(3, 10, 18), (34, 17, 30)])
def test_the_volumes_or_the_cores_decide_the_number_of_brokers(leader_s_per_gb, large_brokers, clusters):
    costs = {"java_lz4_leader": leader_s_per_gb, "java_lz4_follower": 2, "java_lz4_consumer": 1}
    guide = generate({("cost-per-gb", FSYNC.label): costs})["guides/sizing.md"]
    assert f"125 MB/s | - | - | {large_brokers}, **extrapolated** |" in guide
    assert f"or {clusters} clusters" in guide


def test_kafka_starts_once_and_stops_before_an_experiment_that_does_not_share_it(tmp_path):
    events = []

    @contextmanager
    def kafka(_workspace):
        events.append("start")
        yield
        events.append("stop")

    def use_kafka(_system, workspace):
        with workspace.share(kafka):
            events.append("shared")
        return {}

    def run_alone(_system, _workspace):
        events.append("alone")
        return {}

    sharing = Experiment("sharing", "", "", (), use_kafka, shares_kafka=True)
    workspace = Workspace(tmp_path / "run", shared=SharedClusters(Workspace(tmp_path)))
    for experiment in (sharing, sharing, Experiment("alone", "", "", (), run_alone)):
        run.measure_once(experiment, KAFKA, workspace)
    assert events == ["start", "shared", "shared", "stop", "alone"]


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
    experiment = Experiment("test", "Test", "", (), measure, {"page": (REPLICATED, FSYNC, KAFKA)})
    monkeypatch.setattr(run, "EXPERIMENTS", [experiment])
    monkeypatch.setattr(run, "ensure_jars", lambda: None)
    monkeypatch.setattr(run.signal, "signal", lambda *_: None)
    for name in ("require_disk", "require_space", "this_run"):
        monkeypatch.setattr(environment, name, lambda *_: HERE)
    monkeypatch.setattr(results, "record", lambda measured, _path: recorded.extend(measured["test"]))
    assert run.main(["--dir", str(tmp_path), *flags]) == 1
    assert recorded == expected


def test_every_recorded_value_has_a_row():
    keys = {experiment.name: {row.key for row in experiment.rows} for experiment in EXPERIMENTS}
    for name, columns in results.load().items():
        for column in columns.values():
            assert column.values.keys() <= keys[name]


def test_a_system_in_two_suites_is_measured_once():
    plan = plan_run(["main", "kafka"], ["small-records"], None)
    assert [system.label for _, system in plan] == ["Strandline Replicated", "Kafka"]


def test_the_second_pass_reverses_the_order_and_omits_kafka():
    plan = plan_run(["page"], ["one-broker", "dirty"], None)
    assert [
        (experiment.name, system.label.removeprefix("Strandline ")) for experiment, system in alternate(plan)
    ] == [
        *(("one-broker", label) for label in ("Replicated", "Kafka", "Replicated")),
        *(("dirty", label) for label in ("Replicated", "Kafka")),
    ]
    assert alternate(plan, passes=1) == plan


def test_a_value_that_one_round_lacks_is_omitted():
    assert medians([{"a": 1, "b": 1}, {"a": 9}, {"a": 2, "b": 1}]) == {"a": 2}


def test_percentiles():
    samples = list(range(1000, 0, -1))
    assert [percentile(samples, percent) for percent in (50, 99, 100)] == [501, 991, 1000]


@pytest.mark.parametrize(
    ("value", "text"), [(2350699, "2,400,000"), (99.96, "100"), (0.07561, "0.076"), (0, "0")]
)
def test_values_have_two_significant_digits(value, text):
    assert report.format_value(value) == text
