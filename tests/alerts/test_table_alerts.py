"""The alerts on a Table's rows and history, evaluated by promtool on synthetic series."""

import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.alerts

RULES = Path(__file__).resolve().parents[2] / "charts" / "strandline" / "files" / "alerts.yaml"
LAST_ERROR = 'strandline_operator_table_last_error_timestamp_seconds{name="orders",cause="a new field"}'
GAP = 'strandline_operator_condition{kind="Table",name="orders",type="SnapshotGap",status="True"}'


@pytest.mark.parametrize(
    ("series", "time", "alert"),
    [
        (LAST_ERROR, "1m", '{alertname="StrandlineTableRowErrors",cause="a new field"}'),
        (LAST_ERROR, "121m", None),
        (GAP, "5m", None),
        (GAP, "20m", '{alertname="StrandlineTableSnapshotGap"}'),
    ],
)
def test_when_the_alerts_fire(tmp_path, series, time, alert):
    query = 'count by (alertname, cause) (ALERTS{name="orders",alertstate="firing"})'
    samples = [{"labels": alert, "value": 1}] if alert else []
    case = {
        "interval": "1m",
        "input_series": [{"series": series, "values": "1x130"}],
        "promql_expr_test": [{"expr": query, "eval_time": time, "exp_samples": samples}],
    }
    path = tmp_path / "test.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)
