"""The alerts on a Table's rows and history, evaluated by promtool on synthetic series."""

import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.alerts

RULES = Path(__file__).resolve().parents[2] / "charts" / "strandline" / "files" / "alerts.yaml"
LAST_ERROR = (
    "strandline_operator_table_last_error_timestamp_seconds"
    '{cluster_namespace="shop",name="orders",cause="a new field"}'
)
GAP = 'strandline_operator_condition{kind="Table",name="orders",type="SnapshotGap",status="True"}'


@pytest.mark.parametrize(
    ("series", "time", "alert"),
    [
        (LAST_ERROR, "1m", '{alertname="StrandlineTableRowErrors"}'),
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
    check(tmp_path, case)


def test_the_description_has_the_cause(tmp_path):
    annotations = {
        "summary": "Table shop/orders gets partial or failed rows",
        "description": "Queries miss values that only the column raw has. The commonest cause: a new field",
        "runbook_url": "https://github.com/strandline/strandline/blob/main/docs/guides/iceberg.md#partial-and-failed-rows",
    }
    labels = {"severity": "warning", "cluster_namespace": "shop", "name": "orders"}
    alerts = [{"exp_labels": labels, "exp_annotations": annotations}]
    case = {
        "interval": "1m",
        "input_series": [{"series": LAST_ERROR, "values": "1x5"}],
        "alert_rule_test": [
            {"alertname": "StrandlineTableRowErrors", "eval_time": "2m", "exp_alerts": alerts}
        ],
    }
    check(tmp_path, case)


def check(tmp_path, case):
    path = tmp_path / "test.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)
