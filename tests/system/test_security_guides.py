"""The security guides work from start to end on `strandline dev`, and so do the commands that they only mention.

The tests share the cluster that the guides leave behind: authorization is on, and `admin` is a super user.
"""

import contextlib
import json
import re
import shlex
import textwrap
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from confluent_kafka import KafkaException, Producer
from tests.harness.cli.commands import invoke
from tests.harness.manual.pages import ROOT, SECURITY_GUIDES, Command, commands
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

from strandline_cli.client.admin import transactions
from strandline_cli.client.connection import Target
from strandline_client.kafka import security

pytestmark = pytest.mark.long_running
# Brokers apply these commands' changes a moment after the commands return.
ASYNCHRONOUS = ("strandline apply", "strandline users add admin")


class Reader:
    """Follows the pages in a directory."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.port = folder, reserve_ports()

    def local(self, text: str) -> str:
        return text.replace("127.0.0.1:9192", f"127.0.0.1:{self.port}")

    def save_files(self, page: str) -> None:
        """Save each code block that starts with a file name as a comment."""
        text = (ROOT / page).read_text(encoding="utf-8")
        for block, name in re.findall(r"```\w+\n( *# (\S+\.\w+)\n.*?) *```", text, re.DOTALL):
            (self.folder / name).write_text(self.local(textwrap.dedent(block)))

    def run(self, line: str):
        words, stdin = shlex.split(self.local(line).replace("\\\n", ""), comments=True), ""
        if words[0] == "echo":
            stdin, words = f"{words[1]}\n", words[3:]
        assert words[0] == "strandline", f"the guides need no other tool: {line}"
        return invoke(*words[1:], stdin=stdin, folder=self.folder)

    def follow(self, command: Command, *, waits: bool = False) -> None:
        results = []

        def matches() -> bool:
            results.append(self.run(command.line))
            return command.matches(results[-1].output)

        assert wait_for(matches, lambda: (command, results[-1].output), 0.3) if waits else matches(), (
            f"{command.line}\n{results[-1].output}"
        )
        assert results[-1].exit_code == ("Error: " in command.output)

    def admin(self, line: str, stdin: str = "", *, status: int = 0) -> str:
        words = [*shlex.split(line), "--properties", "admin.properties"]
        result = invoke(*words, stdin=stdin, folder=self.folder)
        assert result.exit_code == status, result.output
        return result.output

    @contextlib.contextmanager
    def transaction(self, name: str, topic: str):
        """Open a transaction with one record."""
        lines = (self.folder / "admin.properties").read_text().splitlines()[1:]
        settings = dict(line.split("=", 1) for line in lines)
        producer = Producer({**settings, "transactional.id": name, "log_level": 0})
        producer.init_transactions(HANG_TIMEOUT_S)
        producer.begin_transaction()
        producer.produce(topic, b"pending")
        assert producer.flush(HANG_TIMEOUT_S) == 0
        yield producer


@pytest.fixture(scope="module")
def reader(tmp_path_factory: pytest.TempPathFactory):
    reader = Reader(tmp_path_factory.mktemp("guides"))
    start, *steps = (one for page in SECURITY_GUIDES[:-1] for one in commands(page))
    words = shlex.split(reader.local(start.line))
    assert words[:4] == ["strandline", "dev", "--brokers", "1"]
    for page in SECURITY_GUIDES:
        reader.save_files(page)
    options = (*words[4:], "--config", "group.initial.rebalance.delay.ms=0")
    with DevCluster(reader.folder / ".strandline", options=options, internal_partitions=None):
        for before, step in zip([start, *steps], steps, strict=False):
            reader.follow(step, waits=any(text in before.line for text in ASYNCHRONOUS))
        yield reader


def test_the_transactions_guide_aborts_a_transaction(reader: Reader) -> None:
    with reader.transaction("checkout-1", "orders") as producer:
        assert "partition 0 has an open transaction from offset 1" in reader.admin("describe orders")
        hanging = "transactions abort --topic orders --partition 0 --start-offset 1"
        assert "does not hang; abort it in all" in reader.admin(hanging, status=1)
        for step in commands(SECURITY_GUIDES[-1]):
            reader.follow(step._replace(line=f"{step.line} --properties admin.properties"))
        with pytest.raises(KafkaException, match=r"(?i)fenced"):
            producer.commit_transaction(HANG_TIMEOUT_S)
    assert "pending" not in reader.admin("consume orders")
    assert "no transaction that can be aborted" in reader.admin("transactions abort checkout-1", status=1)
    assert 'did you mean "checkout-1"' in reader.admin("transactions abort checkout-2", status=1)


def test_a_transaction_that_commits_first_is_not_reported_as_aborted(reader: Reader, monkeypatch) -> None:
    def commit_before(function):
        def wrapper(*args, **options):
            producer.commit_transaction(HANG_TIMEOUT_S)
            return function(*args, **options)

        return wrapper

    reader.admin("topics create raced")
    with reader.transaction("racing", "raced") as producer:
        monkeypatch.setattr(transactions, "init_producer_id", commit_before(transactions.init_producer_id))
        monkeypatch.setattr(Target, "transactional_producer", commit_before(Target.transactional_producer))
        assert "may have been committed" in reader.admin("transactions abort racing", status=1)


def test_a_transaction_without_a_coordinator_is_aborted_in_its_partition(reader: Reader, monkeypatch) -> None:
    reader.admin("topics create stuck")
    with reader.transaction("lost", "stuck"):
        assert reader.admin("transactions --hanging") == "no hanging transactions\n"
        monkeypatch.setattr(transactions, "list_ids", lambda *_: [])
        (found,) = json.loads(reader.admin("transactions --hanging -o json"))["items"]
        assert (found["topic"], found["startOffset"], found["transactionalId"]) == ("stuck", 0, None)
        assert reader.admin("transactions abort -t stuck -p 0 --start-offset 0").startswith(
            "warning: this discards"
        )
        assert reader.admin("transactions --topic stuck") == "no open transactions\n"


@pytest.mark.parametrize(
    ("line", "permission"),
    [
        ("echo x | strandline produce orders", "Write"),
        ("strandline consume orders --group other", "Read on the group"),
        ("strandline topics delete orders", "Delete on the"),
        ("strandline acls", "Describe on the cluster"),
        (
            "strandline acls create --allow-principal billing --operation all --cluster",
            "Alter on the Cluster",
        ),
        ("strandline quotas", "DescribeConfigs on the Cluster"),
        ("strandline users", "Describe on the Cluster"),
        ("strandline transactions describe any", "Describe on the TransactionalId"),
    ],
)
def test_a_denial_names_the_user_and_the_permission(reader: Reader, line: str, permission: str) -> None:
    result = reader.run(f"{line} --properties billing.properties")
    assert result.exit_code == 1
    assert re.search(f"User:billing.* permission {permission}", result.stderr), result.stderr


def test_a_denial_does_not_reveal_whether_a_topic_exists(reader: Reader) -> None:
    reader.admin("topics create secret")
    errors = {
        reader.run(f"strandline describe {name} --properties billing.properties").stderr.replace(name, "")
        for name in ("secret", "absent")
    }
    assert len(errors) == 1
    assert "User:billing needs" in errors.pop()


def test_an_acl_of_a_user_resource_is_not_reported_as_deleted(reader: Reader) -> None:
    output = reader.admin("acls delete --principal orders", status=1)
    assert "still applies" in output
    assert "RESULT" not in output


def test_a_new_password_replaces_all_mechanisms(reader: Reader) -> None:
    reader.admin("users add carol", "first\r\n")
    assert "stops working" in reader.admin("users add carol --mechanism scram-sha-512", "second")
    assert {"name": "carol", "mechanisms": ["SCRAM-SHA-512"]} in json.loads(reader.admin("users -o json"))[
        "items"
    ]
    assert reader.admin("delete user carol").startswith("warning: carol can no longer")
    assert "there is no user" in reader.admin("users remove carol", status=1)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_both_clients_read_a_properties_file_from_windows(reader: Reader, encoding: str) -> None:
    text = (reader.folder / "admin.properties").read_text().replace("\n", " \r\n")
    (reader.folder / "windows.properties").write_bytes(text.encode(encoding))
    assert reader.run("strandline quotas -o name --properties windows.properties").exit_code == 0


def test_describe_starts_with_the_contents(reader: Reader) -> None:
    reader.admin("produce levels", "a\nb\nc\n")
    reader.admin("consume levels --group watch -n 1")
    found = json.loads(reader.admin("describe levels -o json"))
    expected = {"first": 0, "end": 3, "records": 3, "volumeStart": 0, "bucketEnd": None}
    assert expected.items() <= found["partitions"][0].items()
    assert found["consumers"] == [
        {
            "group": "watch",
            "state": "empty",
            "members": 0,
            "lag": 2,
            "lost": 0,
            "skipped": 0,
            "type": "classic",
        }
    ]
    assert reader.admin("describe levels").startswith("topic levels: 1 partition, 3 records\nPARTITION")
    assert reader.run("strandline tier flush").exit_code == 0
    assert reader.admin("describe levels").splitlines()[2].split()[-2:] == ["0-2", "0-2"]
    # The anonymous owner of the data directory still sees the stored state.
    assert "Ready=True" in reader.run("strandline describe levels").stdout


def test_mistakes_are_explained(reader: Reader) -> None:
    reader.admin("topics create keyed -c cleanup.policy=compact -c retention.ms=7days")
    assert "retention.ms=604800000" in reader.admin("describe keyed")
    assert "needs a key in every record" in reader.admin("produce keyed", "x", status=1)
    assert 'created topic ordres (did you mean "orders"?)' in reader.admin("produce ordres", "x")
    assert "created" not in reader.admin("produce ordres", "y")
    assert "the highest end offset is 2" in reader.admin("consume ordres --from 99")
    assert "create" not in reader.admin("topics delete nope", status=1)
    assert "without http://" in reader.admin("topics --server http://127.0.0.1:9092", status=2)
    (broker,) = json.loads(reader.run("strandline status -o json").stdout)["brokers"]
    assert "is an HTTP port" in reader.run(f"strandline topics --server {broker['http']}").stderr
    headers = [text.split()[:6] for text in (reader.admin("topics"), reader.run("strandline topics").stdout)]
    assert (
        headers[0] == headers[1] == ["NAME", "READY", "PARTITIONS", "REPLICAS", "UNDER-REPLICATED", "OFFLINE"]
    )


def test_the_second_client_requests_a_token_with_client_credentials() -> None:
    seen = []

    class Issuer(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            seen.append((self.headers["Authorization"], self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'{"access_token": "abc"}')

    with HTTPServer(("127.0.0.1", 0), Issuer) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/token"
        oauth = {"token.endpoint.url": url, "client.id": "a", "client.secret": "b", "scope": "kafka"}
        settings = {f"sasl.oauthbearer.{name}": value for name, value in oauth.items()}
        config = security.load(
            {**settings, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER"}
        )
    assert config.login.token == "abc"
    assert seen == [("Basic YTpi", b"grant_type=client_credentials&scope=kafka")]
