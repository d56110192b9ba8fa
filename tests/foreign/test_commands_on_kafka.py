"""The client commands and the console promise to work with any cluster, so they run against Apache Kafka here."""

import json
import sys

import pytest
from confluent_kafka import Producer
from tests.harness.cli.commands import invoke
from tests.harness.cli.console import running_console
from tests.harness.share.share_workers import holding_first_record
from tests.real.systems import Kafka
from tests.real.waiting import wait_for

pytestmark = pytest.mark.foreign
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "share.coordinator.state.topic.num.partitions": "3",
}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    kafka = Kafka(tmp_path_factory.mktemp("kafka"), config=SETTINGS)
    try:
        kafka.prepare()
        kafka.start()
        yield kafka.bootstrap
    finally:
        kafka.discard()


@pytest.fixture
def run(server):
    def run(line, stdin="", status=0):
        result = invoke(*line.split(), stdin=stdin, STRANDLINE_SERVER=server)
        sys.stdout.write(f"$ strandline {line}\n{result.output}")
        assert result.exit_code == status, result.output
        return json.loads(result.stdout) if line.endswith("-o json") else result.output

    return run


def cells(text):
    return [line.split() for line in text.splitlines()]


def test_topics_are_created_described_changed_and_deleted(run):
    run("topics create tide --partitions 2 --config retention.ms=1d")
    run("produce tide --partition 0", "low\nhigh\n")
    assert ["tide", "True", "2", "1", "0", "0", "2"] in cells(run("topics"))
    described = run("describe tide")
    assert described.startswith("topic tide: 2 partitions, 2 records\n")
    assert "retention: 1 day" in described
    run("topics alter tide --partitions 3 --config retention.ms=2d")
    assert run("consume tide --from -1") == "high\n"
    assert "1 broker" in run("status")
    run("get brokers")
    run("delete topic tide")


def test_consumer_groups_are_created_described_reset_and_deleted(run):
    run("produce orders", "1\n2\n3\n")
    assert "the reset creates it" in run("groups reset billing --topic orders --to 1")
    assert run("consume orders --group billing -n 1") == "2\n"
    assert ["billing", "empty", "1", "orders"] in [row[:4] for row in cells(run("groups"))]
    assert run("groups describe billing -o json")["partitions"][0]["committed"] == 2
    assert "does not report the activity" in run("groups describe billing -o json")["diagnosis"]["unknown"][0]
    assert ["billing", "empty", "0", "1"] in cells(run("describe orders"))
    assert "there is no group biling" in run("groups describe biling", status=1)
    run("groups delete billing --topic orders")
    run("groups reset billing --topic orders --to end")
    run("groups delete billing")


def test_share_groups_are_created_described_reset_and_deleted(run, server):
    run("produce jobs", "1\n2\n3\n4\n")
    run("groups reset workers --type share --topic jobs --to 1")
    with holding_first_record(server, "workers", "jobs", 3):
        assert ["workers", "stable", "1", "jobs", "share"] in cells(run("groups"))
        assert ["jobs", "0", "1", "4", "1", "1"] in cells(run("groups describe workers"))
        assert "the cause of the lag is unknown" in run("groups describe workers")
        assert ["workers", "stable", "1", "1", "share"] in cells(run("describe jobs"))
        assert "has 1 member" in run("groups reset workers --to beginning", status=1)
    assert ["jobs", "0", "1", "0"] in cells(run("groups reset workers --to beginning"))
    assert run("groups list workers -o json")["lag"] == 4
    run("groups delete workers --topic jobs")
    assert run("groups describe workers -o json")["partitions"] == []
    run("groups delete workers")
    assert "there is no group workers" in run("groups describe workers", status=1)


def test_group_configs_are_set_described_and_removed(run, server):
    run(
        "groups alter tuned --config share.auto.offset.reset=earliest --config share.record.lock.duration.ms=45s"
    )
    wait_for(lambda: "=45000" in invoke("groups", "describe", "tuned", STRANDLINE_SERVER=server).stderr)
    run("groups alter tuned --config share.isolation.level=committed", status=1)
    run("produce tuning", "1\n")
    run("groups reset tuned --type share --topic tuning --to end")
    run("groups alter tuned --unset share.record.lock.duration.ms")
    wait_for(
        lambda: run("groups describe tuned -o json")["config"] == {"share.auto.offset.reset": "earliest"}
    )


def test_acls_quotas_and_users_are_created_listed_and_deleted(run):
    run("acls create --allow-principal alice --operation read --topic shop. --resource-pattern-type prefixed")
    wait_for(lambda: "User:alice" in run("acls --topic shop.orders"))
    run("acls delete --principal alice")
    wait_for(lambda: not run("acls -o json")["items"])
    run("quotas set --user alice producer_byte_rate=1MiB")
    wait_for(lambda: "alice" in run("quotas"))
    run("quotas delete --user alice")
    wait_for(lambda: not run("quotas -o json")["items"])
    run("users add alice --password-stdin", "a long password")
    wait_for(lambda: "alice" in run("users list"))
    run("users delete alice")


def test_an_open_transaction_is_found_and_aborted(run, server):
    assert run("transactions -o json")["items"] == []
    run("topics create payments")
    producer = Producer({"bootstrap.servers": server, "transactional.id": "pay"})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("payments", b"open")
    producer.flush(60)
    assert "pay" in run("transactions")
    assert "payments" in run("transactions describe pay")
    assert "pay" in run("transactions --topic payments")
    assert "pay" not in run("transactions --hanging")
    assert "has an open transaction" in run("describe payments")
    run("transactions abort pay")
    wait_for(lambda: "1 partition, 0 records" in run("describe payments"))


def test_the_console_shows_topics_records_groups_and_acls(run, server):
    run("topics create shown --partitions 1")
    run("produce shown", "first\nsecond\n")
    # The first request about a group makes Kafka create its offsets topic, and fails until that has a leader.
    reset = ("groups", "reset", "readers", "--topic", "shown", "--to", 1)
    wait_for(lambda: invoke(*reset, STRANDLINE_SERVER=server).exit_code == 0, interval_s=1)
    run("groups reset queue --type share --topic shown --to 0")
    with running_console("--server", server) as console:
        assert "shown" in [topic["name"] for topic in console.get("overview")["topics"]]
        assert console.get("counts?topic=shown") == {"shown": {"records": 2, "isExact": True}}
        assert console.get("topics/shown")["partitions"][0]["records"] == 2
        records = console.get("topics/shown/search", {"backward": True})["records"]
        assert [record["value"]["text"] for record in records] == ["second", "first"]
        listed = console.get("groups")
        groups = {group["name"]: (group["type"], group["lags"]) for group in listed["groups"]}
        assert (groups["readers"], groups["queue"]) == (("classic", {"shown": 1}), ("share", {"shown": 2}))
        assert listed["errors"] == []
        assert console.get("group?name=queue")["partitions"][0]["committed"] == 0
        assert "problem" not in console.get("acls")


def test_a_search_of_the_console_says_what_it_has_not_covered(run, server):
    run("topics create ledger --partitions 1")
    run("produce ledger", "deleted\nfirst\n")
    producer = Producer({"bootstrap.servers": server, "transactional.id": "ledger", "log_level": 0})
    producer.init_transactions(60)
    with running_console("--server", server) as console:
        scope = console.get("topics/ledger/search", {})["scope"]
        run("topics delete-records ledger --before 1")
        page = console.get("topics/ledger/search", {"ranges": {"0": [0, 2]}, "topicId": scope["topicId"]})
        assert (len(page["records"]), [row["reason"] for row in page["omissions"]]) == (1, ["deleted"])
        producer.begin_transaction()
        producer.produce("ledger", b"open")
        assert producer.flush(60) == 0
        run("produce ledger", "plain\n")
        records, reasons = console.search("ledger")
        assert (len(records), reasons) == (1, {"openTransaction"})
        records, reasons = console.search("ledger", uncommitted=True)
        assert ([record.get("transaction") for record in records], reasons) == ([None, "open", None], set())
        (partition,) = console.get("topics/ledger")["partitions"]
        assert (partition["logStart"], partition["start"], partition["transaction"]["id"]) == (1, 1, "ledger")
        producer.abort_transaction(60)
        run("delete topic ledger")
        wait_for(lambda: console.request("/v1/topics/ledger/search", {"topicId": scope["topicId"]})[0] == 410)


def test_records_are_loaded_and_deleted(run, server):
    run("produce loaded --format csv", "id;item\n0;cap\n1;boots\n2;hat\n")
    run("consume loaded --group unread -n 1")
    assert "no records to delete" in run("topics delete-records loaded --before 1h")
    assert "group unread loses up to 1 record " in run("topics delete-records loaded --before 2")
    assert run("consume loaded") == '{"id":"2","item":"hat"}\n'
    producer = Producer({"bootstrap.servers": server, "transactional.id": "loading", "log_level": 0})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("loaded", b"open")
    assert producer.flush(60) == 0
    assert "open transaction" in run("topics delete-records loaded --before end", status=1)
    producer.abort_transaction(60)
    assert "is internal" in run("topics delete-records __consumer_offsets --before end", status=1)
