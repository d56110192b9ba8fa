"""Common troubleshooting tasks in the console."""

import re
import subprocess
import sys
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from playwright.sync_api import Page, expect
from tests.browser.contents import HTML, HUGE_BYTES, LONG_HEADER, ODD, ORDERS, START_MS
from tests.browser.views import keys, records, rows, visit
from tests.harness.cli.commands import PROGRAM, strandline
from tests.harness.share.share_workers import holding_first_record
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = pytest.mark.browser
BROWSER_ZONE = timezone(timedelta(hours=9))
NO_FINDINGS = {"findings": [], "unknown": [], "secondsLeft": None}


def run_groups(*words):
    """Run `strandline groups` as a process, because it needs an event loop and Playwright runs one in this thread."""
    return subprocess.check_output([PROGRAM, "groups", *words], text=True)


def search_by_time(page: Page, seconds: int) -> None:
    page.get_by_label("Start from").select_option("Time")
    moment = datetime.fromtimestamp(START_MS / 1000 + seconds, BROWSER_ZONE)
    page.get_by_role("textbox", name="Time").fill(f"{moment:%Y-%m-%d %H:%M:%S}")
    page.keyboard.press("Enter")


def test_a_record_is_found_by_key_by_text_and_by_time(console: Page, cluster: DevCluster) -> None:
    assert "token" not in console.url
    expect(rows(console, "Topics").filter(has_text="orders").get_by_role("cell").nth(2)).to_have_text(
        str(ORDERS)
    )
    console.get_by_role("link", name="orders").click()
    expect(keys(console)).to_have_text([f"order-{ORDERS - 1 - n}" for n in range(50)])
    console.get_by_role("button", name="Load older records").click()
    expect(keys(console)).to_have_text([f"order-{ORDERS - 1 - n}" for n in range(100)])
    console.get_by_role("textbox", name="Key").fill("order-7")
    console.keyboard.press("Enter")
    expect(keys(console)).to_have_text(["order-7"])
    console.reload()
    keys(console).click()
    expect(records(console).locator("pre")).to_contain_text('{\n  "id": 7,\n  "status": "shipped",')
    expect(records(console)).to_contain_text("sourcecheckout")
    console.get_by_role("textbox", name="Key").clear()
    console.get_by_role("searchbox", name="Contains").fill(f"TRACE-ID={77 * 2654435761:012x}")
    console.keyboard.press("Enter")
    expect(keys(console)).to_have_text(["order-77"])
    console.get_by_role("searchbox", name="Contains").clear()
    search_by_time(console, 123)
    expect(keys(console)).to_have_text([f"order-{123 + n}" for n in range(50)])
    groups = run_groups("-o", "name", "--server", cluster.bootstrap)
    assert "strandline" not in groups, "the console joins no group and commits no offsets"


def test_the_topic_list_shows_how_records_are_kept(console: Page) -> None:
    policies = {"orders": "3 replicas · delete after 3 days", "odd": "3 replicas · compact · no expiry"}
    for name, text in policies.items():
        expect(rows(console, "Topics").filter(has_text=name).locator(".policy")).to_have_text(text)


def test_a_tombstone_is_labelled_and_a_header_s_name_wraps_between_words(console: Page) -> None:
    visit(console, "topics/odd")
    record = records(console).filter(has=console.locator(".key", has_text="tombstone"))
    expect(record.locator(".value .tag")).to_have_text("tombstone")
    record.get_by_role("button").click()
    lines_per_word = record.locator("dt", has_text=LONG_HEADER).evaluate(
        """(term) => [...term.childNodes].filter((node) => node.nodeType === Node.TEXT_NODE).map((node) => {
            const range = document.createRange();
            range.selectNode(node);
            return range.getClientRects().length;
        })"""
    )
    assert set(lines_per_word) == {1}


def test_a_record_that_is_only_in_the_bucket_is_found(console: Page) -> None:
    visit(console, "topics/history/partitions")
    expect(rows(console, "Partitions")).to_contain_text(re.compile("bucket 0.39volume empty"))
    console.get_by_role("link", name="Records").click()
    search_by_time(console, 17)
    expect(keys(console).first).to_have_text("old-17")
    visit(console, "topics/history/records?key=old-3")
    expect(keys(console)).to_have_text(["old-3"])
    keys(console).click()
    expect(records(console)).to_contain_text("Only in the bucket")


def test_html_control_characters_and_binary_or_huge_records_are_safe(console: Page) -> None:
    visit(console, "topics/odd")
    expect(records(console)).to_have_count(len(ODD))
    shown = {
        "html": f"<script>alert(2)</script>{HTML}",
        "control": r"bell\u0007 escape\u001b[31m \u202eesrever",
        "binary": "0000f0 f0 f1 f2",
        "big-number": '"id": 12345678901234567890, "tags": []',
        "tombstone": "null",
    }
    for key, text in shown.items():
        record = records(console).filter(has=console.get_by_text(key, exact=True))
        record.get_by_role("button").click()
        expect(record.locator("pre")).to_contain_text(text)
        expect(record.locator(".record-facts")).to_contain_text(HTML + HTML)
    assert console.locator("main img, main script").count() == 0
    huge = records(console).filter(has_text="huge")
    huge.get_by_role("button").click()
    expect(huge).to_contain_text("First 1 MiB of 3 MiB")
    with console.expect_download() as download:
        huge.get_by_role("button", name="Download").click()
    assert Path(download.value.path()).stat().st_size == HUGE_BYTES


def test_the_live_tail_shows_committed_records_and_the_partitions_show_an_open_transaction(
    console: Page, cluster: DevCluster
) -> None:
    visit(console, "topics/payments")
    console.get_by_role("button", name="Live tail").click()
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "payments"})
    producer.init_transactions(60)
    for key, end in (
        ("aborted", producer.abort_transaction),
        ("paid", producer.commit_transaction),
        ("open", None),
    ):
        producer.begin_transaction()
        producer.produce("payments", b"{}", key, partition=0)
        assert producer.flush(60) == 0
        if end:
            end(60)
    expect(keys(console)).to_have_text(["paid"])
    console.get_by_role("link", name="Partitions").click()
    expect(rows(console, "Partitions").first).to_contain_text("from offset 4")
    visit(console, "topics/payments/records?key=open")
    expect(console.get_by_text("A transaction is open in partition 0 from offset 4.")).to_be_visible()
    producer.abort_transaction(60)


def test_the_member_with_the_largest_lag_comes_first(console: Page, cluster: DevCluster) -> None:
    settings = {
        "bootstrap.servers": cluster.bootstrap,
        "group.id": "billing",
        "enable.auto.commit": False,
        "heartbeat.interval.ms": 200,
    }
    healthy, stuck = members = [Consumer({**settings, "client.id": name}) for name in ("healthy", "stuck")]
    try:
        for member in members:
            member.subscribe(["orders"])
        wait_for(lambda: all([member.poll(0.05) or member.assignment() for member in members]))  # noqa: C419 - polls both
        for member, offset in ((healthy, ORDERS // 3), (stuck, 57)):
            offsets = [TopicPartition("orders", one.partition, offset) for one in member.assignment()]
            member.commit(offsets=offsets, asynchronous=False)
        (partition,) = [one.partition for one in stuck.assignment()]
        console.get_by_role("link", name="Groups").click()
        expect(rows(console, "Groups").filter(has_text="billing")).to_contain_text("Stableclassicorders2143")
        console.get_by_role("link", name="billing").click()
        expect(rows(console, "Members").first).to_contain_text(re.compile("^stuck.*143$"))
        console.get_by_role("link", name="Next record").click()
        expect(keys(console).first).to_have_text(f"order-{57 * 3 + partition}")
    finally:
        for member in members:
            member.close()


def test_a_group_of_the_new_protocol_shows_its_type_and_members(console: Page, cluster: DevCluster) -> None:
    settings = {"group.id": "modern", "group.protocol": "consumer", "client.id": "reader"}
    member = Consumer({"bootstrap.servers": cluster.bootstrap, **settings})
    try:
        member.subscribe(["payments"])
        wait_for(lambda: member.poll(0.05) is None and member.assignment())
        visit(console, "groups")
        expect(rows(console, "Groups").filter(has_text="modern")).to_contain_text("Stableconsumerpayments1")
        console.get_by_role("link", name="modern").click()
        expect(rows(console, "Partitions")).to_contain_text(["reader", "reader"])
    finally:
        member.close()


def test_a_share_group_shows_its_members_start_offset_and_lag(console: Page, cluster: DevCluster) -> None:
    server = ("--server", cluster.bootstrap)
    strandline("produce", "jobs", "--key-separator", ":", *server, stdin="a:0\nb:1\nc:2\nd:3\n")
    try:
        run_groups("reset", "queue", "--type", "share", "--topic", "jobs", "--to", "1", *server)
        run_groups("alter", "queue", "--config", "errors.deadletterqueue.topic.name=dlq.failed", *server)
        with holding_first_record(cluster.bootstrap, "queue", "jobs", 3):
            visit(console, "topics/jobs/consumers")
            expect(rows(console, "Consumers")).to_have_text(["queueStableshare11"])
            visit(console, "topics/jobs/clients")
            expect(rows(console, "Clients").filter(has_text="write")).to_contain_text(
                "User:ANONYMOUSwritestrandline"
            )
            visit(console, "groups")
            expect(rows(console, "Groups").filter(has_text="queue")).to_contain_text("Stablesharejobs11")
            console.get_by_role("link", name="queue").click()
            expect(rows(console, "Members")).to_contain_text(["worker"])
            cells = rows(console, "Partitions").get_by_role("cell")
            expect(cells).to_have_text(
                ["jobs 0", "1", "1", "4", "1", re.compile("^[01]$"), "0", "Oldest record"],
                use_inner_text=True,
            )
            expect(rows(console, "Settings").filter(has_text="delivery.count.limit")).to_contain_text("5")
            expect(console.get_by_role("link", name="dlq.failed")).to_be_visible()
            console.get_by_role("link", name="Oldest record").click()
            assert "group=" not in console.url, "a share group gets no command"
            expect(keys(console).first).to_have_text("b")
    finally:
        strandline("topics", "delete", "jobs", *server)


def test_settings_acls_users_and_tenants_have_views(console: Page) -> None:
    visit(console, "topics/payments/settings")
    expect(rows(console, "Settings").filter(has_text="remote.storage.enable")).to_contain_text("true")
    visit(console, "topics/orders/settings")
    expect(rows(console, "Settings").first).to_contain_text("retention.msnot default3 days")
    console.get_by_role("navigation", name="Parts of this topic").get_by_role("link", name="ACLs").click()
    expect(rows(console, "ACLs")).to_have_text(["User:viewerTopic ordersAllowDescribeany"])
    console.get_by_role("link", name="Users").click()
    expect(rows(console, "Users")).to_contain_text("viewerReadyscram-sha-512")
    tenant = {
        "namespace": "shop",
        "prefix": "shop.",
        "usage": {"topics": 2, "partitions": 12},
        "limits": {"topics": 10, "retentionMs": 86_400_000},
    }
    console.route("**/v1/tenants", lambda route: route.fulfill(json=[tenant]))
    console.get_by_role("link", name="Tenants").click()
    expect(rows(console, "Tenants")).to_contain_text("shopshop.2 of 1012retentionMs 1 day")


def test_a_user_without_read_sees_no_records(cluster: DevCluster, page: Page) -> None:
    properties = cluster.data_dir / "users" / "viewer.properties"
    command = [
        Path(sys.executable).with_name("strandline"),
        "console",
        "--port",
        "0",
        "--properties",
        properties,
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            url = process.stdout.readline().strip()
            page.goto(url.partition("#")[0])
            expect(page.get_by_text("This page needs the console's token")).to_be_visible()
            page.evaluate("fragment => { location.hash = fragment }", url.partition("#")[2])
            expect(rows(page, "Topics")).to_have_text([f"orders3 replicas3at most {ORDERS}"])
            expect(page.get_by_role("link", name="Users")).to_have_count(0)
            page.get_by_role("link", name="orders").click()
            expect(page.get_by_text("does not have the permission Read on topic orders")).to_be_visible()
            assert "order-" not in page.content()
            authorization = {"Authorization": f"Bearer {url.partition('=')[2]}"}
            for path in ("records/0/0", "records/0/0/value"):
                response = page.request.get(
                    f"{url.partition('#')[0]}v1/topics/orders/{path}", headers=authorization
                )
                assert response.status == 403
            visit(page, "acls")
            expect(page.get_by_text("The ACLs cannot be listed")).to_be_visible()
        finally:
            process.terminate()
    assert process.returncode == 0
    expect(page.get_by_text("The console is not responding")).to_be_visible()


def test_a_record_is_reached_by_keyboard(console: Page) -> None:
    press = console.keyboard.press
    press("/")
    console.keyboard.type("ORD")
    expect(rows(console, "Topics")).to_have_count(1)

    def tab_to(selector: str) -> None:
        for _ in range(20):
            press("Tab")
            if console.evaluate("selector => document.activeElement.matches(selector)", selector):
                return
        pytest.fail(f"Tab does not reach {selector}")

    tab_to("tbody a")
    press("Enter")
    expect(records(console)).to_have_count(50)
    tab_to(".record-row")
    press("ArrowDown")
    press("Enter")
    expect(records(console).nth(1).locator("pre")).to_contain_text(f'"id": {ORDERS - 2}')
    visit(console, "brokers")
    console.get_by_role("application").wait_for()
    tab_to("canvas")
    press("End")
    expect(console.get_by_text(re.compile(r"^payments, partition 1: led by broker"))).to_be_visible()
    press("Enter")
    expect(console.get_by_role("heading", name="payments")).to_be_visible()


def test_every_view_fits_a_small_dark_screen(console: Page) -> None:
    width = 320
    console.emulate_media(color_scheme="dark")
    console.set_viewport_size({"width": width, "height": 800})
    for route in (
        "topics",
        "topics/orders/partitions",
        "groups",
        "brokers",
        "acls",
        "users",
        "topics/orders",
    ):
        visit(console, route)
        console.locator("tbody tr, .records li").first.wait_for()
        assert console.evaluate("document.documentElement.scrollWidth") <= width, route
    background = console.evaluate("getComputedStyle(document.body).backgroundColor")
    assert sum(map(int, re.findall(r"\d+", background))) < 200


def test_a_time_without_a_date_is_today_in_the_browser(console: Page) -> None:
    console.clock.set_fixed_time(datetime.fromtimestamp(START_MS / 1000 + 123, BROWSER_ZONE))
    visit(console, "topics/orders")
    console.get_by_label("Start from").select_option("Time")
    moment = datetime.fromtimestamp(START_MS / 1000 + 123, BROWSER_ZONE)
    console.get_by_role("textbox", name="Time").fill(f"{moment:%H:%M:%S}")
    console.keyboard.press("Enter")
    expect(keys(console).first).to_have_text("order-123")


def test_epoch_seconds_are_a_time_and_never_an_offset(console: Page) -> None:
    seconds = str(START_MS // 1000 + 123)
    visit(console, "topics/orders")
    console.get_by_label("Start from").select_option("Time")
    console.get_by_role("textbox", name="Time").fill(seconds)
    console.keyboard.press("Enter")
    expect(keys(console).first).to_have_text("order-123")
    console.get_by_label("Start from").select_option("Offset")
    for offset, message in ((seconds, "looks like the time"), ("9999999", "is after the end offset, which")):
        console.get_by_role("textbox", name="Offset").fill(offset)
        console.keyboard.press("Enter")
        expect(console.get_by_text(message)).to_be_visible()


def test_a_lag_with_an_unknown_part_is_unknown(console: Page) -> None:
    group = {"name": "partly", "type": "classic", "state": "empty", "diagnosis": NO_FINDINGS}
    partitions = [
        {
            "topic": "orders",
            "partition": number,
            "committed": 1,
            "end": end,
            "lag": lag,
            "member": None,
            "members": [],
        }
        for number, (end, lag) in enumerate([(778, 777), (None, None)])
    ]
    listed = {"groups": [{**group, "members": 0, "lags": {"orders": None, "payments": 777}}], "errors": []}
    console.route("**/v1/groups", lambda route: route.fulfill(json=listed))
    console.route(
        "**/v1/group?*", lambda route: route.fulfill(json={**group, "members": [], "partitions": partitions})
    )
    visit(console, "groups")
    expect(rows(console, "Groups")).to_contain_text(["partly"])
    expect(rows(console, "Groups")).not_to_contain_text("777")
    console.get_by_role("link", name="partly").click()
    expect(rows(console, "Partitions").first).to_contain_text("777")
    expect(console.locator("dl.tiles")).not_to_contain_text("777")


def test_a_loss_and_a_slowly_growing_lag_are_not_called_healthy(console: Page) -> None:
    growing = iter(range(78, 10_000))

    def respond(route) -> None:
        group = {"type": "classic", "state": "stable", "members": 1}
        groups = [
            {**group, "name": "slow", "lags": {"orders": next(growing)}, "losses": {"orders": None}},
            {**group, "name": "late", "lags": {"orders": 0}, "losses": {"orders": 48}},
            {**group, "name": "jobs", "type": "share", "lags": {"orders": 0}, "dropped": 1, "deadLetters": 2},
        ]
        route.fulfill(json={"groups": groups, "errors": []})

    console.route("**/v1/groups", respond)
    visit(console, "groups")
    expect(rows(console, "Groups")).to_contain_text(["/min", "48after a loss"])
    expect(rows(console, "Groups").filter(has_text="jobs")).to_contain_text("1 dropped, 2 dead letters")


def test_skipped_records_come_with_their_reset(console: Page) -> None:
    partition = {"topic": "orders", "partition": 0, "committed": 510, "end": 510, "lag": 0, "members": []}
    partitions = [{**partition, "lost": 10, "skipped": 490, "recoverFrom": 20}]
    group = {"name": "it's", "type": "classic", "state": "empty", "members": [], "partitions": partitions}
    console.route("**/v1/group?*", lambda route: route.fulfill(json={**group, "diagnosis": NO_FINDINGS}))
    visit(console, "groups/late")
    expect(console.get_by_role("columnheader", name="Skipped")).to_be_visible()
    reset = "strandline groups reset 'it'\\''s' --topic orders --partition 0 --to 20"
    expect(console.get_by_text(reset)).to_be_visible()


def test_an_unknown_loss_does_not_look_like_none(console: Page) -> None:
    group = {"name": "late", "type": "classic", "state": "stable", "members": 1}
    groups = [{**group, "lags": {"orders": 0}, "losses": {"orders": None}}]
    console.route("**/v1/groups", lambda route: route.fulfill(json={"groups": groups, "errors": []}))
    visit(console, "groups")
    expect(console.get_by_role("columnheader", name="Lost")).to_be_visible()


def test_a_user_without_permissions_is_not_told_to_create_a_topic(console: Page) -> None:
    overview = {"cluster": "c", "timeMs": 0, "brokers": [], "topics": [], "offline": 0, "status": "none"}
    console.route("**/v1/overview", lambda route: route.fulfill(json={**overview, "restricted": True}))
    visit(console, "topics")
    expect(console.get_by_text("No topics that your user may describe")).to_be_visible()
