"""The pages of metrics and alerts, generated from the metric tables and the chart's alert rules."""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, Final

import yaml
from docs.generators.markdown import ROOT, code, page, table

from strandline_broker.monitoring import metrics
from strandline_operator.monitoring.metrics import OperatorMetrics

_HEADER: Final = ("metric", "type", "labels", "description")
# The suffixes that prometheus_client appends to the names in the tables.
_SUFFIXES: Final = {"counter": "_total", "info": "_info"}
# A metric is in the first section that has a prefix of its name.
_SECTIONS: Final = {
    "Topics": ("strandline_topic_",),
    "Replication": ("strandline_replication_",),
    "Tiered storage": ("strandline_tier_", "strandline_bucket_"),
    "Broker": ("strandline_",),
}


def _broker_rows() -> Iterator[tuple[str, str, str, str]]:
    """Yield the rows of every metric table of the broker, so that a new table needs no change here."""
    for rows in vars(metrics).values():
        if not (isinstance(rows, tuple) and rows and isinstance(rows[0], metrics._Row)):
            continue
        for row in rows:
            kind = row.kind(row.name, row.help).type
            labels = (row.label,) if isinstance(row.label, str) else row.label
            yield (
                row.name + _SUFFIXES.get(kind, ""),
                kind,
                ", ".join(map(code, filter(None, labels))),
                row.help,
            )


def _operator_rows() -> Iterator[tuple[str, ...]]:
    operator = OperatorMetrics()
    operator.add_cluster("namespace", "name")  # Labels are visible only on existing series.
    tenant = {"namespace": "tenant", "usage": {"topics": 0}, "limits": {"topics": 0}}
    cluster = SimpleNamespace(
        replicas=0, meta=SimpleNamespace(namespace="", name=""), status={"conditions": [{}]}
    )
    view = SimpleNamespace(cluster=cluster, rebalances=tuple, state=None)
    controller: Any = SimpleNamespace(view=view, live=dict, topic_objects=tuple, tenant_statuses=[tenant])
    controller.retention_delays = lambda: {"topic": SimpleNamespace(description="", until_ms=0)}
    operator.track_brokers("namespace", "name", controller)
    mirror: Any = ("Mirror", cluster.meta, {"lag": 0, "lagSeconds": 0})
    operator.track_mirrors(lambda: [(("namespace", "name"), [mirror])])
    counts = dict.fromkeys(("lag", "rows", "errorRows", "partialRows", "failedRows"), 0)
    progress = counts | dict.fromkeys(("lastCommitTime", "lastErrorTime"), "1970-01-01T00:00:00Z")
    iceberg_table: Any = ("Table", cluster.meta, progress)
    operator.track_tables(lambda: [(("namespace", "name"), [iceberg_table])])
    for family in operator.registry.collect():
        if family.name.startswith("strandline_"):
            labels = ", ".join(code(label) for label in family.samples[0].labels if label != "le")
            yield (
                code(family.name + _SUFFIXES.get(family.type, "")),
                family.type,
                labels,
                family.documentation,
            )


def metrics_page() -> str:
    """Return the page of broker and operator metrics."""
    sections: dict[str, list[tuple[str, ...]]] = {title: [] for title in _SECTIONS}
    for name, *cells in sorted(_broker_rows()):
        title = next(title for title, prefixes in _SECTIONS.items() if name.startswith(prefixes))
        sections[title].append((code(name), *cells))
    sections["Operator"] = list(_operator_rows())
    return page(
        "Metrics",
        "monitoring/metrics.py of the broker and of the operator",
        "Brokers and operators serve these metrics at `/metrics`, together with the standard process metrics. See\n"
        "[Monitor a cluster](../guides/monitoring.md) for scraping and example queries.",
        *(f"## {title}\n\n{table(_HEADER, rows)}" for title, rows in sections.items()),
    )


def alerts_page() -> str:
    """Return the page of alert rules."""
    source = "charts/strandline/files/alerts.yaml"
    groups = yaml.load((ROOT / source).read_text(encoding="utf-8"), Loader=yaml.CSafeLoader)["groups"]
    rows = [
        (
            f"[{rule['alert']}](../{rule['annotations']['runbook_url'].partition('/docs/')[2]})",
            rule["labels"]["severity"],
            rule.get("for", ""),
            code(rule["expr"].strip()),
        )
        for group in groups
        for rule in group["rules"]
    ]
    introduction = (
        "The chart [installs](../guides/monitoring.md) these alerts. Each name links to the runbook."
    )
    return page("Alerts", source, introduction, table(("alert", "severity", "for", "query"), rows))


def pages() -> dict[str, str]:
    """Return the pages by their paths below docs/reference."""
    return {"metrics.md": metrics_page(), "alerts.md": alerts_page()}
