"""What a restricted user sees, and what the pages show while the only replica of some partitions is unavailable.

The tests share the cluster, and those that need the outage come last.
"""

import contextlib
import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from playwright.sync_api import Page, expect
from tests.browser.contents import apply
from tests.browser.views import rows, visit
from tests.harness.cli.console import Console, running_console
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

pytestmark = pytest.mark.browser
DENIED = "payroll"
PATHS = ("session", "overview", "groups", "group?name=billing", "acls", "users", "tenants", "rebalances")


def user(*acls: tuple[str, str | None, str]) -> dict:
    rules = [
        {"resource": {"type": kind} | ({"name": name} if name else {}), "operations": [operation]}
        for kind, name, operation in acls
    ]
    return {
        "clusterRef": {"name": "demo"},
        "authentication": {"type": "scram-sha-512"},
        "authorization": {"type": "simple", "acls": rules},
    }


@pytest.fixture(scope="module")
def two_brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """Broker 1 has the only replica of orders-1 and of payroll-0. A member of `billing` reads both topics."""
    options = (
        *("--listener", f"SASL_PLAINTEXT://127.0.0.1:{reserve_ports(2)}"),
        *("--config", "group.initial.rebalance.delay.ms=0"),
    )
    data_dir = tmp_path_factory.mktemp("outage") / "data"
    with DevCluster(data_dir, brokers=2, options=options, internal_partitions=1) as cluster:
        clerk = user(
            ("topic", "orders", "Read"), ("group", "billing", "Describe"), ("cluster", None, "Describe")
        )
        objects = (
            ("Cluster", "demo", {"authorization": {"type": "simple", "superUsers": ["User:ANONYMOUS"]}}),
            ("User", "clerk", clerk),
            ("User", "boss", user(("topic", DENIED, "Read"))),
        )
        # The command needs its own event loop, and playwright's may run in this thread.
        with ThreadPoolExecutor(1) as thread:
            thread.submit(apply, cluster, *objects).result()
        settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        admin, producer = AdminClient(settings), Producer(settings)
        topics = [
            NewTopic("orders", 2, replica_assignment=[[0], [1]]),
            NewTopic(DENIED, 1, replica_assignment=[[1]]),
        ]
        for future in admin.create_topics(topics).values():
            future.result(60)
        for _ in range(100):
            producer.produce(DENIED, "x")
        assert producer.flush(60) == 0
        wait_for((data_dir / "users" / "clerk.properties").exists)
        yield cluster


@pytest.fixture(scope="module")
def clerk(two_brokers: DevCluster) -> Iterator[Console]:
    properties = two_brokers.data_dir / "users" / "clerk.properties"
    with running_console("--properties", properties, "--data-dir", two_brokers.data_dir) as console:
        yield console


def member_of_billing(cluster: DevCluster) -> contextlib.closing[Consumer]:
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "billing", "enable.auto.commit": False}
    return contextlib.closing(Consumer(settings))


@pytest.fixture(scope="module")
def committed(two_brokers: DevCluster) -> None:
    offsets = [TopicPartition("orders", 0, 0), TopicPartition("orders", 1, 0), TopicPartition(DENIED, 0, 10)]
    with member_of_billing(two_brokers) as member:
        member.commit(offsets=offsets, asynchronous=False)


@pytest.fixture(scope="module")
def outage(two_brokers: DevCluster, committed: None) -> Iterator[Console]:
    """Freeze broker 1 until the controller reports offline partitions. Return the console of a super user."""
    console = Console((two_brokers.data_dir / "console.url").read_text().strip())
    two_brokers.signal_broker(signal.SIGSTOP, 1)
    try:
        wait_for(lambda: b"PartitionsOffline" in console.request("/v1/overview")[1], interval_s=0.5)
        yield console
    finally:
        two_brokers.signal_broker(signal.SIGCONT, 1)


def open_status_page(cluster: DevCluster, page: Page, route: str) -> None:
    page.goto(
        f"{re.findall(r'see the cluster at (http[^ ]+?)/?$', cluster.tail(), re.MULTILINE)[0]}/#/{route}"
    )


def test_no_response_names_a_topic_in_an_assignment_or_an_acl(
    two_brokers: DevCluster, clerk: Console
) -> None:
    with member_of_billing(two_brokers) as member:
        member.subscribe(["orders", DENIED])
        wait_for(lambda: member.poll(0.05) is None and len(member.assignment()) == 3)
        assert [row["topic"] for row in clerk.get("group?name=billing")["partitions"]] == ["orders"] * 2
        assert [path for path in PATHS if DENIED.encode() in clerk.request(f"/v1/{path}")[1]] == []
    wait_for(lambda: clerk.get("acls").get("aclsLeftOut") == 1)


@pytest.mark.usefixtures("committed")
def test_a_restricted_user_learns_that_only_visible_topics_count(clerk: Console, page: Page) -> None:
    page.goto(clerk.url)
    page.get_by_role("link", name="Groups").click()
    expect(rows(page, "Groups")).to_contain_text("0none in visible topics")
    page.get_by_role("link", name="billing").click()
    expect(rows(page, "Partitions")).to_have_count(2)
    expect(page.get_by_text("Only the topics that you may describe count")).to_be_visible()


@pytest.mark.usefixtures("outage")
def test_a_group_of_an_offline_partition_has_an_unknown_lag(two_brokers: DevCluster, page: Page) -> None:
    open_status_page(two_brokers, page, f"topics/{DENIED}/consumers")
    expect(rows(page, "Consumers")).to_contain_text("billingclassic\N{EN DASH}", timeout=120_000)


@pytest.mark.usefixtures("outage")
def test_health_has_one_number_of_under_replicated_partitions(two_brokers: DevCluster, page: Page) -> None:
    open_status_page(two_brokers, page, "health")
    tile = page.locator(".tiles > div").filter(has_text="Under-replicated").locator("dd").first
    condition = page.locator(".notice").filter(has_text="PartitionsUnderReplicated").locator("p").first
    expect(condition).to_contain_text("have replicas that are not in sync")
    wait_for(lambda: condition.inner_text().startswith(f"{tile.inner_text()} of "), condition.inner_text)
    page.locator(".tiles > div").filter(has_text="Offline partitions").get_by_role("link").click()
    expect(rows(page, "Topics").get_by_role("link")).to_have_text(["orders", DENIED])


def test_a_restricted_user_sees_the_outage_but_no_denied_topic(
    outage: Console, clerk: Console, page: Page
) -> None:
    assert DENIED in str(outage.get("overview")["conditions"])
    page.goto(clerk.url)
    page.get_by_role("link", name="Health", exact=True).click(timeout=120_000)
    expect(page.get_by_text("the details are hidden").first).to_be_visible(timeout=120_000)
    assert DENIED not in page.content()
    visit(page, "topics/orders")
    expect(page.get_by_text("had no leader and were not searched: 1.")).to_be_visible(timeout=120_000)
    expect(page.get_by_text("No record found in the part that was searched")).to_be_visible()
