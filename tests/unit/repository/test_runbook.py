"""Alerts link to sections of docs/operations.md, including the alerts of charts that are already installed."""

from pathlib import Path

import yaml
from tests.lint.page_rules import anchors

ROOT = Path(__file__).resolve().parents[3]
CHART = ROOT / "charts" / "strandline"
RUNBOOK = ROOT / "docs" / "operations.md"

# Earlier charts link to these anchors on the main branch, so an entry is never removed.
PUBLISHED_ANCHORS = {
    "a-consumer-group-falls-behind",
    "a-disk-is-full",
    "alerts",
    "brokers-are-down",
    "diskpressure",
    "fsync-fails-or-a-log-cannot-be-opened",
    "limits",
    "partitionsoffline",
    "partitionsunderminisr",
    "partitionsunderreplicated",
    "recordslost",
    "the-cluster-store-or-the-api-server-is-away",
    "the-operator-is-down-or-fails",
    "tieringprotected-is-false",
    "tieringstuck",
    "transactionhangs",
    "transactionsstuck",
}


def test_the_runbook_keeps_the_anchors_of_earlier_charts():
    assert PUBLISHED_ANCHORS - anchors(RUNBOOK) == set()


def test_every_alert_links_to_a_section_of_the_manual():
    home = yaml.safe_load((CHART / "Chart.yaml").read_text(encoding="utf-8"))["home"]
    groups = yaml.safe_load((CHART / "files" / "alerts.yaml").read_text(encoding="utf-8"))["groups"]
    for rule in (rule for group in groups for rule in group["rules"]):
        page, _, anchor = rule["annotations"]["runbook_url"].partition("#")
        assert page.startswith(f"{home}/blob/main/docs/")
        assert anchor in anchors(ROOT / page.removeprefix(f"{home}/blob/main/")), rule["alert"]
