"""The page at `/` of a broker, in Chromium: `make test-browser`, which is `pytest tests/browser -m browser`.

Needs Chromium, as Debian's package `chromium` installs it, and the Python package playwright, whose own browsers are not
needed. Without `-m browser` nothing here is even imported.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from tests.browser.contents import GROUP, RECORDS, TOPICS

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page
    from tests.harness.dev_cluster import DevCluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "browser: needs Chromium and playwright")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return None if "browser" in (config.getoption("-m") or "") else True


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """Three brokers with some topics, and a group with an odd name that has read a part."""
    from confluent_kafka import Consumer, Producer, TopicPartition
    from confluent_kafka.admin import AdminClient, NewTopic
    from tests.harness.dev_cluster import DevCluster

    with DevCluster(
        tmp_path_factory.mktemp("browser") / "data", brokers=3, internal_partitions=None
    ) as running:
        client = {"bootstrap.servers": running.bootstrap, "client.id": GROUP}
        admin = AdminClient(client)
        wanted = [NewTopic(name, count) for name, count in TOPICS.items()]
        for future in admin.create_topics(wanted).values():
            future.result(60)
        producer = Producer(client)
        for _ in range(RECORDS):
            producer.produce("orders", b"secret content", partition=0)
        assert producer.flush(60) == 0
        consumer = Consumer({**client, "group.id": GROUP})
        consumer.commit(offsets=[TopicPartition("orders", 0, 8)], asynchronous=False)
        consumer.close()
        yield running


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    from playwright.sync_api import expect, sync_playwright

    expect.set_options(timeout=30_000)
    path = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
    if path is None:
        pytest.skip("Chromium is not installed (Debian: apt-get install chromium)")
    # No name but this machine's means anything: whatever the browser itself would like to reach.
    alone = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    with sync_playwright() as driver:
        running = driver.chromium.launch(executable_path=path, args=["--no-sandbox", alone])
        yield running
        running.close()


@pytest.fixture
def page(cluster: DevCluster, browser: Browser) -> Iterator[Page]:
    """The live page. In the end, nothing may have come from elsewhere, and the console must be clean."""
    found = re.search(r"see the cluster at (http\S+)/$", cluster.tail(), re.MULTILINE)
    assert found is not None
    context = browser.new_context(viewport={"width": 1280, "height": 900})
    opened = context.new_page()
    requests: list[str] = []
    complaints: list[str] = []
    opened.on("request", lambda request: requests.append(request.url))
    opened.on("console", lambda message: complaints.append(message.text))
    opened.on("pageerror", lambda error: complaints.append(str(error)))
    opened.on("dialog", lambda dialog: complaints.append(f"dialog: {dialog.message}"))
    opened.goto(f"{found[1]}/")
    opened.get_by_role("cell", name=GROUP, exact=True).wait_for(timeout=60_000)
    yield opened
    context.close()
    assert not complaints
    assert requests
    assert [url for url in requests if not url.startswith((f"{found[1]}/", "data:"))] == []
