"""The arithmetic and the order of runs with which the benchmarks compare two versions."""

import itertools

import pytest
from benchmarks import cpu_profile, disturbances_regression, turns
from benchmarks.experiments import side_by_side
from benchmarks.turns import Turn


def test_alternating_turns_cancel_a_steady_drift():
    costs = itertools.count(10)
    taken = turns.alternate(dict.fromkeys("abc", lambda: Turn(next(costs), 0, 0)), rounds=4)
    ratio = turns.ratio(taken["a"], taken["c"])
    assert ratio.lowest < ratio.value == 1 < ratio.highest


def test_the_summary_divides_the_installed_products_cpu_by_kafkas():
    values = side_by_side.summarize(
        {"installed": [Turn(1, 0, 40), Turn(3, 0, 40)], "kafka": [Turn(4, 1, 50), Turn(4, 1, 70)]}
    )
    assert values["installed_ratio"] == 0.5
    assert values["installed_error"] == pytest.approx(0.25)
    assert values["kafka_machine_percent"] == 60
    assert values["jit_percent"] == 25


@pytest.mark.parametrize(
    ("installed_ms", "min_pairs", "verdict"),
    [
        ([9], 1, "lower"),
        ([9, 8], 2, "lower"),
        ([11, 13], 1, "ranges overlap"),
        ([13, 14, 13, 15], 1, "WORSE"),
    ],
)
def test_a_disturbance_is_repeated_while_it_looks_worse(installed_ms, min_pairs, verdict):
    latencies = disturbances_regression.compare(
        iter([10, 12, 10, 12]).__next__, iter(installed_ms).__next__, min_pairs
    )
    assert (latencies.installed_ms, latencies.verdict) == (installed_ms, verdict)


def test_the_profile_separates_compiled_code_from_pythons_runtime(monkeypatch, tmp_path):
    files = [
        "[kernel.kallsyms]",
        "/lib/libssl.so.3",
        "/bin/python3.13",
        "/lib/python3.13/hot__mypyc.cpython-313.so",
    ]
    samples = "".join(f"7f00 ({file})\n" for file in files).encode()
    monkeypatch.setattr(cpu_profile, "run_to_end", lambda _command: samples)
    parts = cpu_profile.split([1], lambda: None, 1, tmp_path)
    assert parts == {"kernel": 25, "openssl": 25, "python": 25, "compiled": 25}
