"""The alerts for groups fire for lasting problems, but not for a deployment or a shrinking backlog."""

import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.alerts
RULES = Path(__file__).resolve().parents[2] / "charts" / "strandline" / "files" / "alerts.yaml"
SERIES = {
    'strandline_group_lag_records{group="stuck"}': "5000x60",
    'strandline_group_lag_records{group="working"}': "90000-100x60",
    'strandline_group_rebalances_total{group="looping", reason="left"}': "0+0.2x60",
    'strandline_group_rebalances_total{group="deployed", reason="left"}': "0x40 0+5x4 20x15",
    'strandline_group_expired_locks_total{group="overloaded"}': "0+500x60",
    'strandline_group_expired_locks_total{group="paused"}': "0x52 10x7",
}
FIRING = {"stuck": "GroupFallsBehind", "looping": "GroupKeepsRebalancing", "overloaded": "ShareLocksExpire"}


def test_only_the_groups_with_a_lasting_problem_have_an_alert(tmp_path):
    samples = [
        {"labels": f'{{alertname="Strandline{alert}", group="{group}"}}', "value": 1}
        for group, alert in FIRING.items()
    ]
    query = 'count by (alertname, group) (ALERTS{alertstate="firing", group!=""})'
    case = {
        "interval": "1m",
        "input_series": [{"series": series, "values": values} for series, values in SERIES.items()],
        "promql_expr_test": [{"expr": query, "eval_time": "58m", "exp_samples": samples}],
    }
    path = tmp_path / "test.yaml"
    path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [case]}))
    subprocess.run(["promtool", "test", "rules", path], check=True)
