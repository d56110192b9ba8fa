"""Reading records with schemas in the console, and getting a consumer past a record that blocks it."""

import json
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from playwright.sync_api import Page, expect
from tests.browser.views import keys, records, rows, visit
from tests.harness.cli.commands import PROGRAM, strandline
from tests.harness.schemas.schema_records import FIRST_ID, FORMATS, ORDERS, Orders
from tests.harness.schemas.schema_registry import FakeRegistry, framed
from tests.real.dev_cluster import DevCluster
from tests.real.waiting import wait_for

pytestmark = pytest.mark.browser
START_MS = (time.time_ns() // 10**9 - 3600) * 1000
"""Earlier than the transaction markers, whose timestamps must not end a search by time."""


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """The address of a broker, and the URL of a console that decodes. Other modules do not see these topics."""
    with DevCluster(tmp_path_factory.mktemp("schemas") / "data") as cluster, FakeRegistry() as registry:
        Orders(registry).write(cluster.bootstrap)
        command = [
            PROGRAM,
            "console",
            "--port",
            "0",
            "--server",
            cluster.bootstrap,
            "--schema-registry",
            registry.url,
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield cluster.bootstrap, process.stdout.readline().strip()
            finally:
                process.terminate()


def search(page: Page, label: str, text: str) -> None:
    page.get_by_label(label, exact=True).fill(text)
    page.keyboard.press("Enter")


def export(page: Page, name: str) -> list[dict]:
    with page.expect_download(timeout=120_000) as download:
        page.get_by_role("button", name="Export").click()
    assert download.value.suggested_filename == name
    return [json.loads(line) for line in Path(download.value.path()).read_text().splitlines()]


def test_records_of_all_formats_and_both_versions_are_shown_and_found_by_a_field(shop, page: Page) -> None:
    bootstrap, url = shop
    page.goto(url)
    for kind, title in zip(FORMATS, ("Avro", "Protobuf", "JSON Schema"), strict=True):
        visit(page, f"topics/{kind}-orders/records?start=oldest&keyType=long")
        expect(records(page).locator(".value .tag")).to_have_text([title] * 4)
        search(page, "Fields", "customer.name = Ada and total > 12")
        expect(keys(page)).to_have_text(["long0", "long3"])
        search(page, "Fields", f"id = {FIRST_ID + 2}")
        expect(keys(page)).to_have_text(["long2"])
        keys(page).click()
        expect(records(page).locator("pre")).to_contain_text(str(FIRST_ID + 2))
        expect(records(page).locator("pre")).to_contain_text(ORDERS[2]["note"])
    assert [(line["key"], line["value"]) for line in export(page, "json-orders.jsonl")] == [(2, ORDERS[2])]
    page.get_by_label("Fields").clear()
    search(page, "Key", "1")
    expect(keys(page)).to_have_text(["long1"])
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce("avro-orders", framed(999, b"\xff"), partition=0)
    assert producer.flush(60) == 0
    visit(page, "topics/avro-orders/records?keyType=long&text=zoë")
    expect(keys(page)).to_have_text(["long2"])
    expect(page.get_by_text("Some records are not decoded")).to_be_visible()
    search(page, "Contains", "")
    records(page).filter(has_text="not decoded").get_by_role("button").click()
    expect(records(page).first).to_contain_text("The registry has no schema 999")
    expect(records(page).first.locator("pre")).to_contain_text("00 00 00 03 e7 ff")
    assert page.locator("main img").count() == 0


def test_an_export_has_every_page_and_its_name_shows_that_it_reached_the_limit(shop, page: Page) -> None:
    bootstrap, url = shop
    strandline("topics", "create", "numbers", "--partitions", 2, "--server", bootstrap)
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    for number in range(10_001):
        timestamp = START_MS if number == 10_000 else START_MS + 2000
        producer.produce("numbers", b"%d" % number, partition=int(number % 8 == 0), timestamp=timestamp)
    assert producer.flush(60) == 0
    page.goto(url)
    visit(page, "topics/numbers/records?partition=1")
    assert [int(line["value"]) for line in export(page, "numbers.jsonl")] == list(range(10_000, -1, -8))
    visit(page, "topics/numbers/records?start=oldest")
    expect(page.get_by_role("status").filter(has_text="oldest first")).to_be_visible()
    values = [line["value"] for line in export(page, "numbers-incomplete.jsonl")]
    assert len(values) == len(set(values)) == 10_000
    expect(page.get_by_text("The export is incomplete, with 10,000 records")).to_be_visible()
    # The last record is late, and only a search of all offsets finds it.
    visit(page, f"topics/numbers/records?partition=1&until={START_MS + 1000}")
    expect(page.get_by_text("The search leaves out 251 offsets")).to_be_visible()
    page.get_by_role("button", name="Search them too").click()
    expect(records(page).locator(".value")).to_have_text(["10000"])


def write_transactions(bootstrap: str) -> None:
    """Each partition gets: 0 first, 1 marker, 2 second, 3 third, 4 marker, 5 aborted, 6 marker, 7 last, 8 marker."""
    strandline("topics", "create", "ledger", "--partitions", 3, "--server", bootstrap)
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "ledger"})
    producer.init_transactions(60)
    for step, names in enumerate((["first"], ["second", "third"], ["aborted"], ["last"])):
        producer.begin_transaction()
        for name in names:
            for number in range(3):
                value = b"x" * 10_000 if name == "last" else b"{}"
                producer.produce(
                    "ledger", value, f"{name}-{number}", number, timestamp=START_MS + 1000 * step
                )
        assert producer.flush(60) == 0
        (producer.abort_transaction if names == ["aborted"] else producer.commit_transaction)(60)


def process_ledger(bootstrap: str, group: str) -> list[str]:
    """Process and commit each partition up to its end, or up to the record `second-1`, which always fails."""
    settings = {"enable.auto.commit": False, "enable.partition.eof": True, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group, **settings})
    processed, finished = [], set()

    def step() -> bool:
        message = consumer.poll(0.1)
        if message is None or message.partition() in finished:
            pass
        elif message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF
            if message.offset() == 9:
                finished.add(message.partition())
        elif message.key() == b"second-1":
            finished.add(1)
        else:
            processed.append(message.key().decode())
            consumer.commit(message, asynchronous=False)
        return len(finished) == 3

    try:
        consumer.assign([TopicPartition("ledger", number) for number in range(3)])
        wait_for(step)
    finally:
        consumer.close()
    return processed


def test_the_command_skips_only_the_record_after_a_marker_also_when_it_runs_twice(shop, page: Page) -> None:
    (bootstrap, url), group = shop, "bill's <b>ledger</b>"
    write_transactions(bootstrap)
    processed = process_ledger(bootstrap, group)
    assert process_ledger(bootstrap, group) == [], "the consumer is stuck"
    page.set_viewport_size({"width": 360, "height": 800})
    page.goto(url)
    page.get_by_role("link", name="Groups").click()
    page.get_by_role("link", name=group).click()
    stuck = rows(page, "Partitions").first
    expect(stuck.get_by_role("cell").nth(1)).to_have_text("1")  # the offset of the marker
    stuck.get_by_role("link", name="Next record").click()
    expect(keys(page)).to_have_text(["second-1", "third-1", "last-1"])
    panel = page.get_by_role("region", name="Skip this record")
    keys(page).last.click()
    expect(panel).to_contain_text("The command skips 3 records, at offsets 1 to 7")
    expect(panel).to_contain_text("also skip 1 record of aborted")
    keys(page).first.click()
    expect(panel).to_contain_text("The command skips 1 record, this one")
    expect(panel).to_contain_text("Stop the group's consumers first")
    assert page.evaluate("document.documentElement.scrollWidth") <= 360
    program, *words = shlex.split(panel.locator("pre").inner_text())
    assert (program, words[-6:]) == ("strandline", ["--partition", "1", "--to", "3", "--server", bootstrap])
    for _ in range(2):
        # The command needs its own event loop, and Playwright already runs one in this thread.
        subprocess.run([sys.executable, "-m", "strandline_cli", *words], check=True, timeout=120)
    processed += process_ledger(bootstrap, group)
    expected = {f"{name}-{number}" for name in ("first", "second", "third", "last") for number in range(3)}
    assert sorted(processed) == sorted(expected - {"second-1"})

    visit(page, "topics/ledger/records?partition=0")
    expect(keys(page)).to_have_text(["last-0", "third-0", "second-0", "first-0"])
    page.get_by_label("Aborted records").check()
    expect(records(page).filter(has=page.locator(".tag.bad")).locator(".key")).to_have_text(["aborted-0"])
    lines = export(page, "ledger.jsonl")
    exported = [(line["offset"], len(line["value"]), line.get("transaction")) for line in lines]
    assert exported == [(7, 10_000, None), (5, 2, "aborted"), (3, 2, None), (2, 2, None), (0, 2, None)]
    search(page, "Until", str(START_MS + 2000))
    expect(keys(page)).to_have_text(["third-0", "second-0", "first-0"])
