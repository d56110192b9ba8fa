"""The queries of the chart's alerts and dashboard, against the metrics of a running broker."""

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import UUID

import aiohttp
import promql_parser
import yaml
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families
from tests.harness.brokers.in_process import cluster, leads, run_on_real_time, running, until
from tests.harness.brokers.raw_client import FETCH_V, PRODUCE_V, batch, fetch, produce
from tests.harness.group.group_requests import (
    FAST,
    ConsumerMember,
    ask,
    commit_body,
    configure,
    coordinates,
    rows,
)
from tests.virtual.memory_store import MemoryStore

from strandline_broker import limits
from strandline_broker.monitoring.http import HttpServer
from strandline_broker.replica.transaction_watch import HangingTransaction
from strandline_broker.share.failures import ExpiredLocks
from strandline_cluster.bucket.restore_points import points_of
from strandline_operator.controller.topics.pending_retention import Delay
from strandline_operator.monitoring.metrics import Observed, OperatorMetrics
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

ROOT = Path(__file__).resolve().parents[2]
FILES = ROOT / "charts" / "strandline" / "files"
SCRAPED = {"instance", "job", "namespace", "pod"}
"""Labels that Prometheus adds."""


def rules() -> list[dict[str, Any]]:
    (group,) = yaml.safe_load((FILES / "alerts.yaml").read_text(encoding="utf-8"))["groups"]
    return list(group["rules"])


def dashboard_queries() -> Iterator[str]:
    dashboard = json.loads((FILES / "dashboard.json").read_text(encoding="utf-8"))
    for panel in dashboard["panels"]:
        for target in panel.get("targets", ()):
            yield target["expr"].replace("$__rate_interval", "5m")
    for variable in dashboard["templating"]["list"]:
        if found := re.fullmatch(r"label_values\((\w+), (\w+)\)", variable["query"]):
            yield f"sum by ({found[2]}) ({found[1]})"


def uses(query: str) -> Iterator[tuple[str, set[str]]]:
    """Yield each metric of a query with the labels that are asked of it."""
    grouped: list[set[str]] = []
    found: list[tuple[str, set[str]]] = []

    def enter(node: Any) -> None:
        if isinstance(node, promql_parser.AggregateExpr):
            grouped.append(set(node.modifier.labels) if node.modifier is not None else set())
        if isinstance(node, promql_parser.MatrixSelector):
            node = node.vector_selector
        if isinstance(node, promql_parser.VectorSelector):
            matched = {matcher.name for matcher in node.matchers.matchers}
            found.append((node.name, matched.union(*grouped)))

    def leave(node: Any) -> None:
        if isinstance(node, promql_parser.AggregateExpr):
            grouped.pop()

    promql_parser.walk(promql_parser.parse(query), enter, leave)
    assert found, query
    return iter(found)


async def scrape(directory: Path) -> dict[str, set[str]]:
    """Return the labels of each metric that has a value, in an operator and a broker that does a bit of everything."""
    async with cluster(directory) as made:
        await configure(made)
        made.bucket = MemoryStore()
        intervals = {"tiering_restore_point_interval_ms": 60_000, "tiering_tail_interval_ms": 10_000}
        async with running(made, **FAST, **intervals) as broker:
            await made.create_topic("t")
            await leads(broker, "t")
            await coordinates(broker)
            client = await made.connect(broker)
            await client.ask(ApiKey.PRODUCE, PRODUCE_V, produce("t", {0: batch(b"x")}))
            await client.ask(ApiKey.FETCH, FETCH_V, fetch("t", {0: 0}))
            answer = await ask(client, ApiKey.OFFSET_COMMIT, commit_body({0: 0}))
            assert rows(answer) == [(0, ErrorCode.NONE)]
            await ConsumerMember("member").beat(client)
            await client.close()
            broker.expired_locks = lambda: {"workers": {("t", 0): ExpiredLocks(1, 1, 0, 30_000)}}
            await until(lambda: points_of(broker.view.state).tail_interval_ms)
            broker.transaction_watch.hanging = (HangingTransaction("t", UUID(int=1), 0, 7, 5, 9, 1000.0),)
            broker.slowness.peer_delays_s = lambda: {"1": 0.001}  # a single broker has no peer
            server = HttpServer(broker)
            host, port = await server.start("127.0.0.1", 0)
            try:
                async with (
                    aiohttp.ClientSession() as session,
                    session.get(f"http://{host}:{port}/metrics") as response,
                ):
                    text = await response.text()
            finally:
                await server.stop()
            made.controller.retention_delays = lambda: {"t": Delay("retention.ms changes", until_ms=1_000)}
            operator = OperatorMetrics()
            operator.add_cluster("shop", "demo")
            operator.track_brokers("shop", "demo", made.controller)
            errors = {"lastErrorTime": "2026-01-01T00:00:00Z", "lastErrorCause": "a new field"}
            table = Observed("Table", made.controller.view.cluster.meta, errors)
            operator.track_tables(lambda: [(("shop", "demo"), [table])])
            text += generate_latest(operator.registry).decode()
    labels: dict[str, set[str]] = defaultdict(set, up=set())
    for name in ("kube_cronjob_created", "kube_cronjob_status_last_successful_time"):  # of kube-state-metrics
        labels[name] = {"cronjob"}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            labels[sample.name] |= sample.labels.keys()
    return labels


def test_queries_name_metrics_and_labels_that_exist(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setitem(limits.reached, "groups", 1)
    alerts = [rule["expr"] for rule in rules()]
    queries = [*alerts, *dashboard_queries()]

    async def scenario() -> None:
        labels = await scrape(tmp_path)
        for query in queries:
            for metric, asked in uses(query):
                assert metric in labels, f"{metric} has no value: {query}"
                assert asked <= labels[metric] | SCRAPED, f"{metric} has {labels[metric]}: {query}"
        for rule in rules():
            # What a text shows of an alert must be left by its query.
            shown = set(re.findall(r"\$labels\.(\w+)", " ".join(rule["annotations"].values())))
            selection, _, _ = rule["expr"].partition(" unless ")  # An exception contributes no labels.
            for metric, asked in uses(selection):
                left = asked if " by " in rule["expr"] else labels[metric] | SCRAPED
                assert shown <= left, rule["alert"]

    run_on_real_time(scenario())
