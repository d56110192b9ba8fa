"""Alerts tell a failure from a similar healthy state, also if scrapes fail, pods move or settings differ."""

import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.alerts

RULES = Path(__file__).resolve().parents[2] / "charts" / "strandline" / "files" / "alerts.yaml"
LAG, OVERDUE = "strandline_group_lag_records", "strandline_group_overdue_records"
AGE, DEADLINE = (
    'strandline_tier_unprotected_age_seconds{topic="t"}',
    "strandline_tier_upload_deadline_seconds",
)
OLD_POD = 'strandline_broker_storage_writable{pod="demo-0", instance="old"}'
NEW_POD_UP = 'up{pod="demo-0", instance="new"}'

# Each case has an alert and its series, with a value for each minute. Only the time after 70 minutes counts.
FAILURES = {
    "a slow group": ("GroupFallsBehind", {LAG: "9000+90x150", OVERDUE: "4000+90x150"}),
    "a replaced pod that never starts": ("BrokerDown", {OLD_POD: "1x80 stale", NEW_POD_UP: "_x81 0x70"}),
    "late uploads with a long deadline": ("UploadsLate", {AGE: "0+60x150", DEADLINE: "3600x150"}),
    "late uploads of an older broker": ("UploadsLate", {AGE: "1300x150"}),
    "a loss between two scrapes": (
        "RecordsUnrecoverable",
        {"strandline_losses_total": "1x80 stale _x9 2x60"},
    ),
}
HEALTHY = {
    "a busy group while the traffic rises": ("GroupFallsBehind", {LAG: "9000+90x150", OVERDUE: "0x150"}),
    "a replaced pod that starts": ("BrokerDown", {OLD_POD: "1x80 stale", NEW_POD_UP: "_x81 0 0 1x70"}),
    "another port of a running pod": ("BrokerDown", {OLD_POD: "1x150", NEW_POD_UP: "0x150"}),
    "hourly uploads": ("UploadsLate", {AGE: "0+60x59 0+60x59 0+60x30", DEADLINE: "3600x150"}),
    "an old loss and failed scrapes": (
        "RecordsUnrecoverable",
        {"strandline_losses_total": "1x70 stale _x9 1x70"},
    ),
    "a share group's old loss and a failed scrape": (
        "GroupLostRecords",
        {
            'strandline_group_lost_records{instance="coordinator"}': "0x150",
            'strandline_group_lost_records{instance="leader"}': "5x79 stale 5x70",
        },
    ),
}


@pytest.fixture(scope="module")
def rules():
    (group,) = yaml.safe_load(RULES.read_text())["groups"]
    return {rule["alert"].removeprefix("Strandline"): rule for rule in group["rules"]}


@pytest.mark.parametrize("name", FAILURES | HEALTHY)
def test_only_a_failure_fires_the_alert(tmp_path, rules, name):
    alert, series = (FAILURES | HEALTHY)[name]
    query = f'count(max_over_time(ALERTS{{alertname="Strandline{alert}", alertstate="firing"}}[80m]))'
    samples = [{"labels": "{}", "value": 1}] if name in FAILURES else []
    case = {
        "interval": "1m",
        "input_series": [{"series": key, "values": values} for key, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "150m", "exp_samples": samples}],
    }
    path, rule_file = tmp_path / "test.yaml", tmp_path / "rule.yaml"
    rule_file.write_text(yaml.safe_dump({"groups": [{"name": alert, "rules": [rules[alert]]}]}))
    path.write_text(yaml.safe_dump({"rule_files": [str(rule_file)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)
