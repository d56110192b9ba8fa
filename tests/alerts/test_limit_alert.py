"""The alert on shared limits, evaluated by promtool on synthetic series."""

import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.alerts

RULES = Path(__file__).resolve().parents[2] / "charts" / "strandline" / "files" / "alerts.yaml"


@pytest.mark.parametrize(
    ("ratios", "problems", "alerts"),
    [
        pytest.param("0.79x20", "0x20", [], id="below the threshold"),
        pytest.param("0.8x20", "1x20", ['{limit="groups"}'], id="at the threshold"),
        pytest.param(" ".join(["0.81 0.79"] * 10), "1x20", ['{limit="groups"}'], id="around the threshold"),
        pytest.param("0.7x20", "1x20", ["{}"], id="no room for a failover"),
        pytest.param("0.9x3 0.6x17", "1x3 0x17", [], id="during a restart"),
    ],
)
def test_one_alert_fires_for_a_lasting_warning(tmp_path, ratios, problems, alerts):
    series = {
        'strandline_limit_usage_ratio{namespace="n",limit="groups"}': ratios,
        'strandline_limit_usage_ratio{namespace="n",limit="partitions"}': "0.1x20",
        'strandline_problems{namespace="n",reason="LimitNearlyReached"}': problems,
    }
    query = 'count by (limit) (max_over_time(ALERTS{alertname="StrandlineLimitNearlyReached",alertstate="firing"}[20m]))'
    samples = [{"labels": labels, "value": 1} for labels in alerts]
    case = {
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": samples}],
    }
    path = tmp_path / "test.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)
