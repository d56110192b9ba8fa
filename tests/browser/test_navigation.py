"""Addresses, the token, the focus, the scroll position and touch input."""

import re
import time
from datetime import datetime, timedelta, timezone

import pytest
from playwright.sync_api import Browser, Page, expect
from tests.browser.contents import ORDERS, START_MS
from tests.browser.views import keys, records, rows, visit
from tests.real.dev_cluster import DevCluster

pytestmark = pytest.mark.browser
BROWSER_ZONE = timezone(timedelta(hours=9))


def console_url(cluster: DevCluster) -> str:
    return (cluster.data_dir / "console.url").read_text().strip()


def start_from(page: Page, text: str) -> None:
    page.get_by_label("Start from").select_option("Time")
    page.get_by_role("textbox", name="Time").fill(text)
    page.keyboard.press("Enter")


def test_a_shared_address_has_the_same_records_in_another_zone(
    console: Page, browser: Browser, cluster: DevCluster
) -> None:
    visit(console, "topics/orders")
    start_from(console, f"{datetime.fromtimestamp(START_MS / 1000 + 123, BROWSER_ZONE):%Y-%m-%d %H:%M:%S}")
    expect(keys(console).first).to_have_text("order-123")
    with browser.new_context(timezone_id="Asia/Shanghai") as context:
        colleague = context.new_page()
        colleague.goto(console.url)
        expect(colleague.get_by_text("This page needs the console's token")).to_be_visible()
        colleague.goto(console_url(cluster))
        expect(keys(colleague).first).to_have_text("order-123")


def test_the_address_has_the_instant_of_an_age(console: Page) -> None:
    visit(console, "topics/orders")
    start_from(console, f"{int(time.time() - START_MS / 1000) + ORDERS}s")
    expect(keys(console).first).to_have_text("order-0")
    expect(console).to_have_url(re.compile(r"at=\d{4}-\d\d-\d\dT[^&]+Z"))


def test_a_short_number_is_no_time_and_an_hour_needs_no_zero(console: Page) -> None:
    visit(console, "topics/orders")
    start_from(console, "2020-01-05 9:50")
    expect(keys(console).first).to_have_text("order-0")
    expect(console.get_by_role("textbox", name="Time")).to_have_value("2020-01-05 09:50:00.000")
    for text in ("1100", "15"):
        start_from(console, text)
        expect(console.get_by_role("alert")).to_contain_text(f'"{text}" is not a time')


def test_spaces_in_a_key_are_visible(console: Page) -> None:
    def respond(route) -> None:
        page = route.fetch().json()
        for record, key in zip(page["records"], ("a  b", "a b", "a b ", "a\tb", "a\u00a0b"), strict=False):
            record["key"]["text"] = key
        route.fulfill(json=page)

    console.route("**/search", respond)
    visit(console, "topics/orders")
    expect(records(console)).to_have_count(50)
    assert keys(console).all_inner_texts()[:5] == ["a  b", "a b", "a b ", r"a\tb", r"a\u00a0b"]


def test_an_outdated_token_signs_no_tab_out(console: Page) -> None:
    other = console.context.new_page()
    with other.expect_response(lambda response: response.status == 401):
        other.goto(f"{console.url.partition('#')[0]}#token=outdated")
    console.reload()
    for tab in (console, other):
        expect(tab.get_by_role("link", name="orders")).to_be_visible()


def test_the_focus_stays_with_its_group_and_back_restores_the_scroll_position(console: Page) -> None:
    groups = [
        {"name": f"group-{number}", "type": "classic", "state": "empty", "lags": {"orders": 100 - number}}
        for number in range(50)
    ]
    console.route("**/v1/groups", lambda route: route.fulfill(json={"groups": groups, "errors": []}))
    visit(console, "groups")
    link = console.get_by_role("link", name="group-40")
    link.focus()
    groups[40]["lags"]["orders"] = 65
    expect(rows(console, "Groups").nth(36)).to_contain_text("group-40")
    expect(link).to_be_focused()
    position = console.evaluate("scrollY")
    assert position > 0
    console.keyboard.press("Enter")
    expect(console.get_by_role("heading", name="group-40")).to_be_visible()
    console.go_back()
    expect(link).to_be_in_viewport()
    assert console.evaluate("scrollY") == position


def test_a_phone_selects_a_partition_and_tells_members_apart(browser: Browser, cluster: DevCluster) -> None:
    members = [{"id": f"member-{number}", "client": "rdkafka", "host": "/10.0.0.1"} for number in range(2)]
    group = {"name": "g", "type": "classic", "state": "stable", "members": members, "partitions": []}
    group["diagnosis"] = {"findings": [], "unknown": []}
    with browser.new_context(
        viewport={"width": 360, "height": 740}, has_touch=True, is_mobile=True
    ) as context:
        phone = context.new_page()
        phone.route("**/v1/group?*", lambda route: route.fulfill(json=group))
        phone.goto(console_url(cluster))
        phone.get_by_role("link", name="orders").wait_for()
        visit(phone, "groups/g")
        expect(rows(phone, "Members")).to_contain_text(["member-0", "member-1"], use_inner_text=True)
        visit(phone, "brokers")
        first_cell = {"x": 8, "y": 28}
        phone.get_by_role("application").tap(position=first_cell)
        expect(phone.get_by_text(re.compile("partition 0: led by broker"))).to_be_visible()
        phone.get_by_role("application").tap(position=first_cell)
        expect(phone).to_have_url(re.compile("/partitions$"))
