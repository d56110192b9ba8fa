"""The alert on the event loop's delay, evaluated by promtool on synthetic series."""

import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.alerts

RULES = Path(__file__).resolve().parents[2] / "charts" / "strandline" / "files" / "alerts.yaml"
METRIC = "strandline_event_loop_delay_seconds"


@pytest.mark.parametrize(
    ("delays_per_minute", "minutes", "fires"),
    [
        pytest.param([0.001] * 1170, 20, False, id="idle"),
        pytest.param([0.008] * 1030, 20, False, id="saturated with fair turns"),
        pytest.param([0.001] * 1050 + [0.15] * 30, 20, True, id="frequent delays"),
        pytest.param([0.001] * 780 + [20.0], 20, True, id="rare long stalls"),
        pytest.param([0.15] * 300, 3, False, id="a short episode"),
    ],
)
def test_only_lasting_delays_fire(tmp_path, delays_per_minute, minutes, fires):
    increases = {f'{METRIC}_sum{{instance="b"}}': sum(delays_per_minute)}
    for bound in ("0.001", "0.01", "0.1", "0.15", "10.0", "+Inf"):
        count = sum(delay <= float(bound) for delay in delays_per_minute)
        increases[f'{METRIC}_bucket{{instance="b",le="{bound}"}}'] = count
    query = 'count(max_over_time(ALERTS{alertname="StrandlineEventLoopDelayed",alertstate="firing"}[20m]))'
    case = {
        "interval": "1m",
        "input_series": [
            {"series": name, "values": f"0+{step}x{minutes}"} for name, step in increases.items()
        ],
        "promql_expr_test": [
            {
                "expr": query,
                "eval_time": "20m",
                "exp_samples": [{"labels": "{}", "value": 1}] if fires else [],
            }
        ],
    }
    path = tmp_path / "test.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)
