"""What the commands make of the brokers' reports of their clients."""

import contextlib
import json
from types import SimpleNamespace

import click
import pytest
from tests.harness.cli.commands import invoke

from strandline_broker.clients import report
from strandline_broker.clients.history import Client, Role, Row
from strandline_cli.client.admin import protocol_admin
from strandline_cli.client.admin.clients import read_clients
from strandline_cli.client.results import NoResponseError
from strandline_cli.commands import loss_warnings
from strandline_cli.commands.client_table import print_topic_clients, warn_about_recent_clients
from strandline_cluster.settings.tool_clients import INSPECTOR
from strandline_protocol.errors import ErrorCode

DAY_MS = 86_400_000
NOW_MS = 100 * DAY_MS
WRITER = Client(Role.WRITE, "PLAIN", "User:shop", "librdkafka 2.15.0")
CONNECTED = WRITER._replace(role=Role.OTHER)


def entries(*rows, used_ms=0, gap_ms=0, is_restricted=False):
    """Return the response of a broker that has the topic `orders`, and a topic `new` of one day."""
    lines = [
        report.broker_line(
            report.BrokerFacts(NOW_MS, NOW_MS, DAY_MS, gap_ms, [0, 1], ["PLAIN", "TLS"], is_restricted)
        ),
        report.topic_line(report.TopicFacts("orders", "a", 0, used_ms, is_written_by_brokers=False)),
        report.topic_line(report.TopicFacts("new", "b", NOW_MS - DAY_MS, 0, is_written_by_brokers=False)),
        *(report.row_line(*row) for row in rows),
    ]
    return {f"{report.CLIENTS_KEY}.0": b"\n".join(lines).decode()}


def brokers(*responses):
    def read_broker_values(broker_id, *_):
        if responses[broker_id] is None:
            raise NoResponseError("timed out")
        if isinstance(responses[broker_id], ErrorCode):
            raise protocol_admin.error_of(responses[broker_id], "why")
        return responses[broker_id]

    return SimpleNamespace(
        broker_ids=lambda: list(range(len(responses))), read_broker_values=read_broker_values
    )


@pytest.fixture
def run(monkeypatch):
    def run(line, *responses):
        monkeypatch.setattr(protocol_admin, "connect", lambda _: contextlib.nullcontext(brokers(*responses)))
        return invoke(*line.split(), "--server", "127.0.0.1:1")

    return run


def test_rows_are_added_up_and_the_busiest_is_first(run):
    reader = (
        "orders",
        WRITER._replace(role=Role.READ),
        Row(NOW_MS - 3 * DAY_MS, ("a\x1b[2J",), ("10.0.0.3",), 9e9),
    )
    first = entries(reader, ("orders", WRITER, Row(NOW_MS, ("b",), ("10.0.0.1",), 1024)))
    second = entries(("orders", WRITER, Row(NOW_MS, ("c",), ("10.0.0.1",), 1024)))
    assert run("clients", first, second).stdout.splitlines() == [
        "TOPIC    ROLE    PRINCIPAL   LISTENER   SOFTWARE            RATE        LAST-SEEN   CLIENT-ID   ADDRESS",
        "orders   write   User:shop   PLAIN      librdkafka 2.15.0   2.0 KiB/s   0s          c,...       10.0.0.1",
        r"orders   read    User:shop   PLAIN      librdkafka 2.15.0   -           3d          a\x1b[2J    10.0.0.3",
    ]


@pytest.mark.parametrize(
    ("client_id", "wrote_ms", "is_listed"),
    [("b", NOW_MS, False), ("b", NOW_MS - DAY_MS, True), ("admin", NOW_MS, True)],
)
def test_a_connection_without_a_topic_is_listed_unless_its_client_is(client_id, wrote_ms, is_listed):
    rows = (None, CONNECTED, Row(NOW_MS, (client_id,))), ("orders", WRITER, Row(wrote_ms, ("b",)))
    assert (
        any(row.topic is None for row in read_clients(brokers(entries(*rows), entries())).rows()) == is_listed
    )


@pytest.mark.parametrize(
    ("others", "cause"),
    [
        ((), "broker 1 is not running"),
        ((None,), "broker 1 does not respond (timed out)"),
        (({},), "broker 1 does not record clients"),
        ((ErrorCode.CLUSTER_AUTHORIZATION_FAILED,), "broker 1 does not record clients"),
        ((ErrorCode.TOPIC_AUTHORIZATION_FAILED,), "they need the permission Delete"),
        ((ErrorCode.POLICY_VIOLATION,), "broker 1 rejects the request"),
        (({f"{report.CLIENTS_KEY}.0": '["broker"]'},), "broker 1 has sent a report that this version"),
    ],
)
def test_a_missing_report_is_unknown(run, others, cause):
    for line in ("clients", "clients --listener TLS", "topics list --idle 30d"):
        result = run(line, entries(), *others)
        assert (result.exit_code, result.stdout) == (1, "")
        assert cause in result.stderr


def test_kafka_has_unknown_clients(run, capsys):
    assert "the clients are unknown: broker 0 does not record" in run("clients", {}).stderr
    print_topic_clients("orders", read_clients(brokers({})).of_topic("orders"))
    assert capsys.readouterr().out.startswith("clients are unknown: broker 0")


def test_a_listener_without_clients_differs_from_a_mistyped_one(run):
    reports = entries(("orders", WRITER, Row(NOW_MS))), entries(gap_ms=99 * DAY_MS)
    assert run("clients --listener tls", *reports).output == "note: no clients since 1970-04-10T00:00:00Z\n"
    assert "no listener TSL; the brokers have PLAIN, TLS" in run("clients --listener TSL", *reports).stderr
    restricted = run("clients --listener TSL", entries(is_restricted=True), entries(is_restricted=True))
    assert "you see only" in restricted.stderr
    assert "listener TSL may not exist" in restricted.stderr


def test_idle_topics_are_listed_and_the_others_counted(run):
    reports = entries(used_ms=NOW_MS - 40 * DAY_MS), entries()
    result = run("topics list --idle 30d", *reports)
    assert result.stdout == "NAME     LAST-USED\norders   40d\n"
    assert "not listed: 1 topic" in result.stderr
    assert json.loads(run("topics --idle 41d -o json", *reports).stdout) == {
        "items": [],
        "unobserved": ["new"],
    }
    assert run("topics --idle 30", *reports).exit_code == 2


def test_the_preview_of_a_deletion_names_the_last_weeks_clients(capsys):
    glance = ("orders", Client(Role.READ, "PLAIN", "User:me", tool=INSPECTOR), Row(NOW_MS))
    for age_days, is_recent in ((8, False), (6, True)):
        write = ("orders", WRITER, Row(NOW_MS - age_days * DAY_MS, ("checkout",)))
        clients = read_clients(brokers(entries(glance, write), entries())).of_topic("orders")
        assert warn_about_recent_clients("orders", clients) == is_recent
    assert (
        capsys.readouterr().err
        == "warning: topic/orders had clients in the last 7 days: User:shop as checkout (write, 6d ago)\n"
    )


@pytest.mark.parametrize(
    ("has_clients", "yes", "prompts"), [(True, False, 1), (True, True, 0), (False, False, 0)]
)
def test_an_empty_topic_prompts_only_if_it_has_clients(monkeypatch, has_clients, yes, prompts):
    questions = []
    monkeypatch.setattr(loss_warnings, "is_interactive", lambda: True)
    monkeypatch.setattr(click, "confirm", lambda question, **_: questions.append(question))
    loss_warnings.DeletionPreview((), has_clients).confirm("Delete?", yes=yes)
    assert len(questions) == prompts
