"""The page on a broker's HTTP port. The last test kills brokers, so this module runs after the console's."""

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest
from playwright.sync_api import Page, expect
from tests.browser.contents import HTML, ORDERS, TOPICS
from tests.browser.views import rows, visit
from tests.harness.cli.commands import strandline
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = pytest.mark.browser


def change_overview(page: Page, **fields: Any) -> None:
    overview = page.request.get(f"{page.url.partition('#')[0]}v1/overview").json()
    page.route("**/v1/overview", lambda route: route.fulfill(json={**overview, **fields}))


def test_a_topic_shows_offsets_and_consumers_but_no_records_or_acls(status_page: Page) -> None:
    page = status_page
    expect(page.get_by_role("link", name="ACLs")).to_have_count(0)
    page.get_by_role("link", name="orders").click()
    expect(rows(page, "Partitions").locator("td:nth-child(5)")).to_have_text([str(ORDERS // 3)] * 3)
    page.get_by_role("link", name="Consumers").click()
    expect(rows(page, "Consumers").filter(has_text=HTML)).to_have_text(f"{HTML}classic{ORDERS // 3 - 8}")
    assert page.locator("main img").count() == 0
    page.get_by_role("link", name="Records").click()
    expect(page.get_by_text("Records are not available on a broker's port")).to_be_visible()
    for path in ("acls", "topics/orders/records/0/0"):
        assert page.request.get(f"{page.url.partition('#')[0]}v1/{path}").status == 404


def test_the_page_counts_as_the_status_command_does(status_page: Page, cluster: DevCluster) -> None:
    topics, partitions = len(TOPICS), sum(TOPICS.values())
    expect(status_page.locator(".tiles dd:not(.caption)").nth(0)).to_have_text(str(topics))
    expect(status_page.locator(".tiles dd:not(.caption)").nth(1)).to_have_text(str(partitions))
    status = partial(strandline, "status", "--data-dir", cluster.data_dir)
    # The command needs its own event loop, and playwright's runs in this thread.
    with ThreadPoolExecutor(1) as thread:
        # The Topic that another test deleted may still have its finalizer.
        thread.submit(
            wait_for, lambda: f" {topics} topics, {partitions} partitions," in status(), status
        ).result()


def test_brokers_show_their_headroom_and_unknown_is_not_zero(status_page: Page) -> None:
    page = status_page
    visit(page, "brokers")
    expect(rows(page, "Brokers").first).to_contain_text(re.compile(r"\d%"))
    broker = {"state": "running", "addresses": [], "leads": 1, "replicas": 1, "answers": True}
    known, unknown = (
        {"id": 0, "busyShare": 0.62, "syncMs": 3.14},
        {"id": 1, "busyShare": None, "syncMs": None},
    )
    change_overview(page, brokers=[broker | known, broker | unknown])
    expect(rows(page, "Brokers").locator("td:nth-child(6)")).to_have_text(["62%", "\N{EN DASH}"])
    expect(rows(page, "Brokers").locator("td:nth-child(7)")).to_have_text(["3.1 ms", "\N{EN DASH}"])


def test_five_thousand_topics_are_paged_sorted_and_filtered(status_page: Page) -> None:
    page = status_page
    topics = [{"name": f"topic-{n}", "leaders": [n % 3] * (1 + n % 4), "short": []} for n in range(5000)]
    topics[4321]["leaders"] = [0] * 9
    change_overview(page, topics=topics)
    expect(page.get_by_text(re.compile("1.50 of 5,000"))).to_be_visible()
    expect(rows(page, "Topics")).to_have_count(50)
    page.get_by_role("button", name="Next").click()
    expect(rows(page, "Topics").first.get_by_role("link")).to_have_text("topic-50")
    page.get_by_role("button", name="Partitions").click()
    expect(rows(page, "Topics").first.get_by_role("link")).to_have_text("topic-4321")
    page.get_by_role("searchbox").fill("C-4999")
    expect(rows(page, "Topics").get_by_role("link")).to_have_text(["topic-4999"])
    visit(page, "brokers")
    assert page.get_by_role("application").bounding_box()["height"] < 500


def test_moves_show_their_progress_and_what_they_wait_for(status_page: Page) -> None:
    running = {
        "name": "demo-1",
        "leaving": [3, 4],
        "planned": True,
        "phase": "Running",
        "moves": 8,
        "moved": 2,
        "toCopy": "5 MiB",
        "estimatedSeconds": 40,
        "message": "1 of 8 partitions moved; waiting for broker 0 on orders-2",
    }
    rejected = {
        **running,
        "leaving": [2],
        "planned": False,
        "phase": "Refused",
        "message": "orders has 3 replicas",
    }
    change_overview(status_page, rebalances=[running, rejected])
    visit(status_page, "moves")
    first, second = (
        status_page.locator("section").filter(has_text=f"Emptying broker{ids}") for ids in ("s 3, 4", " 2")
    )
    expect(first).to_contain_text("2 of 8 partitions moved, 5 MiB to copy")
    expect(first).to_contain_text("about 40 seconds · waiting for broker 0 on orders-2")
    expect(first.get_by_role("progressbar")).to_have_attribute("aria-valuenow", "2")
    expect(second).to_contain_text("Not possible: orders has 3 replicas")


def test_the_page_claims_nothing_while_its_broker_is_down_and_then_shows_the_failover(
    status_page: Page, cluster: DevCluster
) -> None:
    page = status_page
    visit(page, "brokers")
    expect(page.get_by_role("link", name="Healthy")).to_be_visible()
    cluster.signal_broker(signal.SIGSTOP, 0)
    try:
        expect(page.get_by_role("alert")).to_contain_text("Broker 0 is not responding")
        expect(page.get_by_role("link", name="State unknown")).to_be_visible()
        assert not re.search("Healthy|Running", page.inner_text("body"))
    finally:
        cluster.signal_broker(signal.SIGKILL, 0)
    expect(page.get_by_role("log")).to_contain_text(re.compile(r"broker 0 → broker [12]: \d+ partition"))
    expect(page.get_by_role("alert")).to_have_count(0)
