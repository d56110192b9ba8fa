"""The alerts on tails and on the restore points that they continue, evaluated by promtool on synthetic series."""

import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.alerts

RULES = Path(__file__).resolve().parents[2] / "charts" / "strandline" / "files" / "alerts.yaml"
WRITER = '{namespace="n",instance="0"}'


def assert_fired(tmp_path, series, expected_names):
    """Check which alerts fire within 20 minutes. The series have a sample every 30 s."""
    query = 'count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[20m]))'
    samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected_names]
    case = {
        "interval": "30s",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": samples}],
    }
    path = tmp_path / "test.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)


@pytest.mark.parametrize(
    ("ages", "interval_s", "is_too_large", "fires"),
    [
        pytest.param("10x40", 10, False, False, id="healthy"),
        pytest.param("10+30x40", 10, False, True, id="tails and points fail"),
        pytest.param(" ".join(["10+30x9"] * 4), 10, False, True, id="only a point every five minutes"),
        pytest.param("10+30x5 10x35", 10, False, False, id="a short outage"),
        pytest.param("10+30x40", 10, True, False, id="too large"),
        pytest.param(" ".join(["10+30x3"] * 10), 120, False, False, id="a long interval"),
        pytest.param("10+30x40", 120, False, True, id="three long intervals"),
    ],
)
def test_the_alert_fires_while_tails_keep_failing(tmp_path, ages, interval_s, is_too_large, fires):
    series = {
        f"strandline_tail_age_seconds{WRITER}": ages,
        f"strandline_tail_interval_seconds{WRITER}": f"{interval_s}x40",
        f"strandline_tails_too_large{WRITER}": f"{int(is_too_large)}x40",
    }
    assert_fired(tmp_path, series, ["StrandlineTailsLate"] if fires else [])


@pytest.mark.parametrize(("age_s", "names"), [(2400, []), (7200, ["StrandlineRestorePointOld"])])
def test_a_point_may_be_as_old_as_the_span_that_it_announces(tmp_path, age_s, names):
    series = {
        f"strandline_restore_point_age_seconds{WRITER}": f"{age_s}+30x40",
        f"strandline_restore_point_interval_seconds{WRITER}": "3600x40",
    }
    assert_fired(tmp_path, series, names)
