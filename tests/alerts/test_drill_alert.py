"""The alert on the drill's CronJob, evaluated by promtool on series like those of kube-state-metrics."""

import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.alerts

ROOT = Path(__file__).resolve().parents[2]
NAME = yaml.safe_load((ROOT / "manifests/examples/restore-drill.yaml").read_text())["metadata"]["name"]


@pytest.mark.parametrize(
    ("name", "created_hours_ago", "passed_hours_ago", "fires"),
    [
        pytest.param(NAME, 1000, 30, False, id="a slow drill is running"),
        pytest.param(NAME, 1000, 37, True, id="last night's drill has failed"),
        pytest.param(NAME, 20, None, False, id="before the first drill"),
        pytest.param(f"{NAME}-replica", 37, None, True, id="no drill has ever passed"),
        pytest.param("reports", 1000, 100, False, id="another CronJob"),
    ],
)
def test_the_alert_fires_if_the_last_success_is_old(
    tmp_path, name, created_hours_ago, passed_hours_ago, fires
):
    ages = {
        "kube_cronjob_created": created_hours_ago,
        "kube_cronjob_status_last_successful_time": passed_hours_ago,
    }
    series = [
        {"series": f'{metric}{{namespace="n",cronjob="{name}"}}', "values": f"{-hours * 3600}x20"}
        for metric, hours in ages.items()
        if hours is not None
    ]
    query = 'count(ALERTS{alertname="StrandlineDrillOverdue",alertstate="firing"})'
    samples = [{"labels": "{}", "value": 1}] if fires else []
    case = {
        "interval": "1m",
        "input_series": series,
        "promql_expr_test": [{"expr": query, "eval_time": "20m", "exp_samples": samples}],
    }
    rules, path = ROOT / "charts/strandline/files/alerts.yaml", tmp_path / "test.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(rules)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)
