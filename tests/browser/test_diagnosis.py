"""Real consumers with each cause of lag get the same diagnosis from `groups describe` and from the console.

A diagnosis needs up to 70 seconds of observation, so all consumers run at the same time.
"""

import contextlib
import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, ShareConsumer
from playwright.sync_api import expect
from tests.browser.views import keys, rows, visit
from tests.harness.cli.commands import PROGRAM
from tests.real.dev_cluster import DevCluster

pytestmark = pytest.mark.browser
BROKER_SETTINGS = (
    "group.initial.rebalance.delay.ms=0",
    "group.min.session.timeout.ms=1000",
    "group.consumer.heartbeat.interval.ms=500",
    "group.share.min.record.lock.duration.ms=5000",
    "group.share.record.lock.duration.ms=5000",
)
POISON_OFFSET = 57


def run(cluster, line, stdin=None):
    return subprocess.check_output(
        [PROGRAM, *line.split(), "--server", cluster.bootstrap], input=stdin, text=True
    )


def consume(settings, stop, pause_s, poison_offset=None):
    settings = {
        **settings,
        "auto.offset.reset": "earliest",
        "enable.auto.offset.store": poison_offset is None,
    }
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.subscribe(["orders"])
        while not stop.is_set():
            record = consumer.poll(0.2)
            if record is None or record.error():
                continue
            if record.offset() == poison_offset:
                stop.wait()
            elif poison_offset is not None:
                consumer.store_offsets(record)
            stop.wait(pause_s)


def hold_jobs(settings, stop):
    with ShareConsumer({**settings, "share.acknowledgement.mode": "explicit"}) as worker:
        worker.subscribe(["orders"])
        while not stop.is_set():
            if list(worker.poll(0.2)):
                stop.wait()


@pytest.fixture(scope="module")
def troubled(tmp_path_factory):
    options = tuple(word for setting in BROKER_SETTINGS for word in ("--config", setting))
    data_dir, stop = tmp_path_factory.mktemp("diagnosis") / "data", threading.Event()
    with (
        DevCluster(data_dir, options=options, internal_partitions=1) as cluster,
        ThreadPoolExecutor(7) as pool,
    ):
        run(cluster, "topics create orders --partitions 2")
        for index in range(2):
            lines = "".join(f"order-{number}:x\n" for number in range(10_000 + 1000 * index))
            run(cluster, f"produce orders --key-separator : --partition {index}", lines)
        run(cluster, "quotas alter --client-id metered consumer_byte_rate=100")
        run(cluster, "groups alter mailers --config share.auto.offset.reset=earliest")

        def member(group, client):
            return {
                "bootstrap.servers": cluster.bootstrap,
                "group.id": group,
                "client.id": client,
                "log_level": 0,
            }

        modern = {"group.protocol": "consumer"}
        impatient = {"max.poll.interval.ms": 3000, "session.timeout.ms": 3000, "heartbeat.interval.ms": 300}
        futures = [
            pool.submit(consume, member("billing", "biller"), stop, 0, POISON_OFFSET),
            pool.submit(consume, member("search", "hare") | modern, stop, 0.02),
            pool.submit(consume, member("search", "snail") | modern, stop, 1),
            pool.submit(consume, member("reports", "reporter") | impatient, stop, 4.5),
            pool.submit(consume, member("audit", "auditor"), stop, 0.05),
            pool.submit(consume, member("exports", "metered"), stop, 1),
            pool.submit(hold_jobs, member("mailers", "mailer"), stop),
        ]
        try:
            yield cluster
        finally:
            stop.set()
        for future in futures:
            future.result()


def open_group(page, cluster, group):
    page.goto((cluster.data_dir / "console.url").read_text().strip())
    page.get_by_role("link", name="orders").wait_for()
    visit(page, f"groups/{group}")


@pytest.mark.parametrize(
    ("group", "text"),
    [
        ("mailers", "Expired locks: The locks of"),
        ("exports", "Throttled: Broker 0 has paused metered on 127.0.0.1"),
        ("reports", "Repeated rebalances: reporter on 127.0.0.1 left"),
        ("search", "Slow member: snail on 127.0.0.1 commits"),
        ("billing", "Stuck partition: biller on 127.0.0.1 has not advanced in orders-"),
    ],
)
def test_the_cause_is_named(troubled, page, tmp_path, group, text):
    open_group(page, troubled, group)
    expect(page.locator(".notice.warn")).to_contain_text(text, timeout=130_000)
    page.screenshot(path=tmp_path / f"{group}.png")
    assert text.lower() in run(troubled, f"groups describe {group}").lower()


def test_the_record_of_a_stuck_member_is_one_click_away(troubled, page):
    open_group(page, troubled, "billing")
    expect(rows(page, "Members")).to_contain_text("stuck", timeout=130_000)
    page.get_by_role("link", name="See the next record").click()
    expect(keys(page).first).to_have_text(f"order-{POISON_OFFSET}")


def test_the_lists_show_groups_with_findings_first(troubled, page, tmp_path):
    open_group(page, troubled, "billing")
    expect(rows(page, "Recent rebalances").last).to_contain_text("joined")
    visit(page, "groups")
    expect(rows(page, "Groups").filter(has_text="billing")).to_contain_text(
        "Stuck partition", timeout=130_000
    )
    expect(rows(page, "Groups").filter(has_text="billing").locator(".good")).to_have_count(0)
    page.screenshot(path=tmp_path / "groups.png")
    first = run(troubled, "groups").splitlines()[1].split()
    assert (first[0], first[-1]) == ("billing", "StuckPartition")


def test_the_trend_has_the_true_rate_between_rare_commits(troubled, page):
    open_group(page, troubled, "audit")
    samples = [[1000 * now, 9000 - 200 * (now // 60)] for now in range(0, 240, 2)]
    rates = page.evaluate(
        """async (samples) => {
            const base = document.querySelector("script[type=module]").src;
            const { changePerSecond } = await import(new URL("lib/trends.js", base));
            return samples.map((_, index) => changePerSecond(samples.slice(0, index + 1)));
        }""",
        samples,
    )
    assert {round(rate, 1) for rate in rates if rate} == {-3.3}


def test_a_healthy_consumer_with_a_backlog_has_no_finding(troubled, page, tmp_path):
    open_group(page, troubled, "audit")
    expect(rows(page, "Members")).to_contain_text("auditor")
    expect(page.get_by_text("is unknown")).to_have_count(0, timeout=90_000)
    expect(page.locator(".notice.warn")).to_have_count(0)
    page.screenshot(path=tmp_path / "audit.png")
    diagnosis = json.loads(run(troubled, "groups describe audit -o json"))["diagnosis"]
    assert (diagnosis["findings"], diagnosis["unknown"]) == ([], [])
    assert diagnosis["secondsLeft"] > 0
