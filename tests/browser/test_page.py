"""What a person does on the page: look, sort, filter, open a topic, all of it without a mouse, and see a failover."""

from __future__ import annotations

import re
import signal

import pytest
from playwright.sync_api import Page, Route, expect
from tests.browser.contents import GROUP, RECORDS, TOPICS
from tests.harness.dev_cluster import DevCluster

pytestmark = pytest.mark.browser


def topics(page: Page) -> list[str]:
    return page.locator("#topics tbody tr td:first-child").all_inner_texts()


def test_names_are_text_and_contents_are_not_shown(page: Page) -> None:
    row = page.locator("#groups tbody tr").filter(has_text=GROUP)
    expect(row.locator("td").nth(2)).to_have_text(str(RECORDS - 8))
    assert page.locator("img").count() == 0
    assert "secret content" not in page.content()


def test_topics_can_be_sorted_and_found(page: Page) -> None:
    heading = page.get_by_role("columnheader", name="Partitions")
    heading.get_by_role("button").click()
    expect(heading).to_have_attribute("aria-sort", "descending")
    assert topics(page) == ["__consumer_offsets", "clicks", "orders", "payments"]
    heading.get_by_role("button").click()
    assert topics(page) == ["payments", "orders", "clicks", "__consumer_offsets"]
    page.get_by_role("searchbox", name="Find a topic", exact=True).fill("PAY")
    expect(page.locator("#topics tbody tr")).to_have_count(1)
    assert topics(page) == ["payments"]
    page.get_by_role("searchbox", name="Find a group or topic").fill("nobody")
    expect(page.get_by_role("cell", name=GROUP)).to_have_count(0)


def test_a_topic_shows_its_partitions_readers_and_settings(page: Page) -> None:
    page.get_by_role("button", name="orders", exact=True).click()
    dialog = page.get_by_role("dialog", name="orders")
    expect(dialog.locator("#partitions tbody tr")).to_have_count(TOPICS["orders"])
    expect(dialog.get_by_role("listitem")).to_have_text(f"{GROUP}: {RECORDS - 8} records behind")
    expect(dialog.locator("#topic-about")).to_contain_text("6 partitions · all replicas in sync")
    dialog.get_by_role("button", name="Close").click()
    expect(dialog).to_be_hidden()


def test_everything_is_reached_by_keyboard(page: Page) -> None:
    page.keyboard.press("Tab")
    expect(page.get_by_role("link", name=re.compile("^Conditions"))).to_be_focused()
    board = page.get_by_role("application")
    for _ in range(20):
        if board.evaluate("node => node === document.activeElement"):
            break
        page.keyboard.press("Tab")
    expect(board).to_be_focused()
    page.keyboard.press("Home")
    expect(page.locator("#pointed")).to_have_text(
        re.compile("^__consumer_offsets, partition 0: led by broker")
    )
    page.keyboard.press("ArrowDown")
    page.keyboard.press("ArrowRight")
    expect(page.locator("#pointed")).to_have_text(re.compile("^clicks, partition 1: led by broker"))
    page.keyboard.press("Enter")
    dialog = page.get_by_role("dialog", name="clicks")
    expect(dialog.locator("#partitions tbody tr")).to_have_count(TOPICS["clicks"])
    page.keyboard.press("Escape")
    expect(dialog).to_be_hidden()
    expect(board).to_be_focused()


def test_moves_say_how_far_they_are_and_what_they_wait_for(page: Page) -> None:
    running = {
        "name": "demo-1",
        "leaving": [3, 4],
        "planned": True,
        "phase": "Running",
        "moves": 8,
        "moved": 2,
        "toCopy": "5 MiB",
        "estimatedSeconds": 40,
        "message": "1 of 8 partitions are in place; waiting for broker 0 on orders-2",
    }
    refused = {
        **running,
        "leaving": [2],
        "planned": False,
        "phase": "Refused",
        "message": "orders has 3 replicas",
    }

    def add_moves(route: Route) -> None:
        answer = route.fetch(headers={**route.request.headers, "if-none-match": ""})
        route.fulfill(json={**answer.json(), "rebalances": [running, refused]})

    page.route("**/v1/overview", add_moves)
    plans = page.locator("#plans li")
    expect(plans).to_have_count(2)
    expect(plans.first).to_contain_text("Emptying brokers 3, 4")
    expect(plans.first).to_contain_text("2 of 8 partitions moved, 5 MiB to copy")
    expect(plans.first).to_contain_text("about 40 s · waiting for broker 0 on orders-2")
    expect(plans.first.get_by_role("progressbar")).to_have_attribute("aria-valuenow", "2")
    expect(plans.last).to_contain_text("Not possible: orders has 3 replicas")
    page.unroute_all(behavior="wait")


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [320, 820, 1440])
def test_nothing_sticks_out(page: Page, width: int, scheme: str) -> None:
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})
    page.get_by_role("button", name="orders", exact=True).click()
    expect(page.get_by_role("dialog")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    background = page.evaluate("getComputedStyle(document.body).backgroundColor")
    assert (sum(map(int, re.findall(r"\d+", background))) < 200) == (scheme == "dark")


def test_a_failover_is_seen_as_it_happens(page: Page, cluster: DevCluster) -> None:
    changes = page.get_by_role("log", name="What changed")
    cluster.signal_broker(signal.SIGKILL, 2)
    expect(changes).to_contain_text(
        re.compile(r"broker 2 → (broker [01]|no leader): \d+ partition"), timeout=60_000
    )
