"""The client commands with Java's TLS settings, with minimal ACLs, and on topics with transactions."""

import json
import re
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12
from tests.harness.cli.commands import invoke, strandline
from tests.harness.net.certificates import Authority
from tests.real.dev_cluster import DevCluster
from tests.real.ports import reserve_ports
from tests.real.waiting import wait_for

from strandline import ReadError, read

QUIET = {"log_level": 0}
# The permissions of each user, as (type, name, operation).
USERS = {
    "reader": [("topic", "plain", "Read")],
    "writer": [("topic", "plain", "Write")],
    "loader": [("topic", "keyed", "Write")],
    "member": [("topic", "plain", "Read"), ("group", "own", "Read")],
    "watcher": [("topic", "plain", "Describe"), ("group", "own", "Describe")],
    "tuner": [("topic", "plain", "AlterConfigs"), ("group", "own", "AlterConfigs")],
    "owner": [("topic", "new", "Create"), ("topic", "new", "Delete"), ("group", "own", "Delete")],
    "auditor": [("topic", "expired", "Describe"), ("group", "late", "Describe")],
    "neighbour": [("group", "late", "Describe")],
}


def manifest(kind: str, name: str, **spec) -> str:
    return json.dumps(
        {"apiVersion": "strandline.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    )


class Setup:
    """A cluster whose TLS listener has certificates from an intermediate CA. Its plain listener is for a super user."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        root = Authority(folder, "root")
        self.team, self.sibling = (Authority(folder, name, parent=root) for name in ("team", "sibling"))
        broker, self.port = self.team.issue("broker", "broker"), reserve_ports()
        config = {
            "ssl_certificate_file": broker.cert_path,
            "ssl_key_file": broker.key_path,
            "ssl_client_auth": "required",
            "ssl_client_ca_file": self.team.ca_path,
            "offsets.topic.num.partitions": 1,
            "transaction.state.log.num.partitions": 1,
        }
        options = [word for item in config.items() for word in ("--config", "{}={}".format(*item))]
        self.cluster = DevCluster(
            folder / "data", options=("--listener", f"SSL://127.0.0.1:{self.port}", *options)
        )

    def properties(self, user: str, *more: str) -> Path:
        """Write a Java client's file with a PKCS12 keystore. The `=` in the subject is escaped in Java's spelling only."""
        issued = self.team.issue(user, user, "a=b")
        key = serialization.load_pem_private_key(Path(issued.key_path).read_bytes(), None)
        own, *issuers = x509.load_pem_x509_certificates(Path(issued.cert_path).read_bytes())
        store = self.folder / f"{user}.p12"
        store.write_bytes(
            pkcs12.serialize_key_and_certificates(
                b"", key, own, issuers, serialization.BestAvailableEncryption(b"pw")
            )
        )
        lines = [
            f"bootstrap.servers 127.0.0.1:{self.port}",
            "security.protocol: SSL",
            "value.deserializer=org.apache.kafka.common.serialization.StringDeserializer",
            "enable.idempotence=true",
            "ssl.enabled.protocols=TLSv1.3",
            f"ssl.keystore.location={store}",
            "ssl.keystore.password=pw",
            "ssl.truststore.certificates=" + self.team.ca_path.read_text().strip().replace("\n", " \\\r\n  "),
        ]
        file = self.folder / f"{user}.properties"
        file.write_text("\r\n".join([*lines, *more]))
        return file

    def run(self, line: str, stdin: str = ""):
        result = invoke(*line.split(), "--server", self.cluster.bootstrap, stdin=stdin)
        assert result.exit_code == 0, result.output
        return result

    def denials(self) -> list[str]:
        return re.findall(r".* lacks .*|.*[Dd]enied .*", self.cluster.broker_logs())

    def producer(self, name: str) -> Producer:
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "transactional.id": name, **QUIET})
        producer.init_transactions(120)
        return producer

    def commit(self, group: str, topic: str, offset: int) -> None:
        consumer = Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": group, **QUIET})
        consumer.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
        consumer.close()


@pytest.fixture(scope="module")
def setup(tmp_path_factory: pytest.TempPathFactory):
    made = Setup(tmp_path_factory.mktemp("access"))
    with made.cluster:
        authorization = {"type": "simple", "superUsers": ["ANONYMOUS"]}
        config = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
        documents = [manifest("Cluster", "dev", replicas=1, authorization=authorization, config=config)]
        for number, (user, permissions) in enumerate(USERS.items()):
            acls = [
                {"resource": {"type": kind, "name": name}, "operations": [what]}
                for kind, name, what in permissions
            ]
            organization = "a\\=b" if number % 2 else "a=b"
            spec = {"authentication": {"type": "tls"}, "authorization": {"type": "simple", "acls": acls}}
            documents.append(
                manifest(
                    "User", user, clusterRef={"name": "dev"}, username=f"CN={user},O={organization}", **spec
                )
            )
        strandline("apply", "--data-dir", made.cluster.data_dir, "-f", "-", stdin="\n---\n".join(documents))
        made.run("topics create plain txn open")
        made.run("topics create keyed -p 2")
        for user, permissions in USERS.items():
            if user not in ("tuner", "owner", "auditor", "neighbour"):
                wanted = ["topics", "-o", "name", "--properties", made.properties(user)]
                wait_for(
                    lambda wanted=wanted, name=permissions[0][1]: invoke(*wanted).stdout == f"topic/{name}\n"
                )
        yield made


def test_a_user_with_a_password_needs_a_sasl_listener(setup: Setup) -> None:
    password = {"valueFrom": {"secretKeyRef": {"name": "login", "key": "password"}}}
    user = manifest(
        "User",
        "early",
        clusterRef={"name": "dev"},
        authentication={"type": "scram-sha-512", "password": password},
    )
    result = invoke("apply", "-f", "-", "--data-dir", setup.cluster.data_dir, stdin=user)
    assert "user/early cannot authenticate without a SASL listener; start" in result.stderr
    assert "ignores authentication.password and generates a password" in result.stderr


def test_each_command_works_with_its_own_permissions_and_causes_no_denial(setup: Setup) -> None:
    def run(user: str, line: str, stdin: str = "") -> str:
        return strandline(*line.split(), "--properties", setup.properties(user), stdin=stdin)

    run("writer", "produce plain", "a\nb\nc\n")
    assert run("reader", "consume plain") == "a\nb\nc\n"
    assert run("reader", "consume plain --from -1") == "c\n"
    assert run("member", "consume plain --group own -n 1") == "a\n"
    for user in ("member", "watcher"):
        assert json.loads(run(user, "groups list own -o json"))["lag"] == 2
    described = json.loads(run("watcher", "groups describe own -o json"))
    assert (described["partitions"][0]["lag"], described["config"]) == (2, None)
    assert json.loads(run("watcher", "topics describe plain -o json"))["partitions"][0]["end"] == 3
    run("member", "groups reset own --to -1")
    run("tuner", "topics alter plain --config retention.ms=30d")
    run("tuner", "groups alter own --unset share.isolation.level")
    assert invoke(
        *["topics", "delete-records", "plain", "--before", "end"], "--properties", setup.properties("reader")
    ).stderr.endswith("needs the permission Delete on the topic\n")
    run("owner", "topics create new")
    setup.run("produce new", "a\n")
    assert "before offset 1 deleted" in run("owner", "topics delete-records new --before end")
    for line in ("topics delete new", "groups delete own"):
        run("owner", line)
    run("member", "groups reset own --type share --topic plain --to 1")
    assert json.loads(run("watcher", "groups list own -o json"))["lag"] == 2
    run("owner", "groups delete own")
    assert (
        run("watcher", "topics describe plain").splitlines()[2].split()[-1] == "0-2"
    )  # kafka-python with mutual TLS
    assert setup.denials() == []

    denied = invoke("consume", "plain", "--group", "own", "--properties", setup.properties("reader"))
    assert (denied.exit_code, "Read on the group" in denied.stderr) == (1, True)
    wait_for(setup.denials, setup.cluster.tail)


def test_the_broker_is_not_trusted_through_a_sibling_ca(setup: Setup) -> None:
    file = setup.properties("reader", f"ssl.ca.location={setup.sibling.ca_path}")
    assert "certificate verify failed" in invoke("topics", "--properties", file).stderr


def test_a_user_who_cannot_read_the_keys_must_name_their_hash(setup: Setup) -> None:
    command = ("produce", "keyed", "-k", "a", "--properties", setup.properties("loader"))
    strandline(*command, stdin="the topic is empty\n")
    rejected = invoke(*command, stdin="x\n")
    assert rejected.exit_code == 1
    assert "(the permission Read is missing); add -X partitioner=" in rejected.stderr
    strandline(*command, "-X", "partitioner=murmur2_random", stdin="x\n")


def write(producer: Producer, topic: str, *values: str) -> None:
    producer.begin_transaction()
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(120) == 0


def test_markers_and_aborted_records_do_not_count(setup: Setup) -> None:
    producer = setup.producer("txn")
    for values in (["a"], ["x"] * 40, ["b", "c"], ["x"] * 40):
        write(producer, "txn", *values)
        (producer.abort_transaction if values[0] == "x" else producer.commit_transaction)(120)
    wait_for(lambda: '"end": 87' in setup.run("topics describe txn -o json").stdout)
    for words, expected in {
        "--from -1": "c",
        "--from -3": "abc",
        "--from -9": "abc",
        "--to -1": "ab",
    }.items():
        assert "".join(setup.run(f"consume txn {words}").stdout.split()) == expected
    expected = {"at0": 3, "at1": 2, "at44": 1, "at45": 0, "at87": 0}
    for group in expected:
        setup.commit(group, "txn", int(group[2:]))
    listed = json.loads(setup.run(f"groups list {' '.join(expected)} -o json").stdout)["items"]
    assert {one["group"]: one["lag"] for one in listed} == expected
    assert setup.run("consume txn --group at44").stdout == "c\n"
    assert json.loads(setup.run("groups describe at44 -o json").stdout)["partitions"][0]["committed"] == 87


def test_consume_stops_before_an_open_transaction_and_says_so(setup: Setup) -> None:
    setup.run("produce open", "a\nb\n")
    producer = setup.producer("open")
    write(producer, "open", "pending")
    setup.run("produce open", "y\nz\n")
    setup.commit("ahead", "open", 4)
    for words, expected in {"": "a\nb\n", "--from -1": "b\n", "--from 4": "", "--group ahead": ""}.items():
        result = setup.run(f"consume open {words}")
        assert result.stdout == expected
        assert "open transaction in open-0 at offset 2" in result.stderr
    result = setup.run("consume open --from -3 -X isolation.level=read_uncommitted")
    assert (result.stdout, result.stderr) == ("pending\ny\nz\n", "")
    producer.abort_transaction(120)


def test_lost_records_need_only_describe_on_the_group_and_the_topic(setup: Setup) -> None:
    admin = AdminClient({"bootstrap.servers": setup.cluster.bootstrap, **QUIET})
    setup.run("topics create expired --partitions 1")
    setup.run("produce expired", stdin="x\n" * 50)
    setup.commit("late", "expired", 2)
    assert "LOST" not in setup.run("groups describe late").stdout
    (deletion,) = admin.delete_records([TopicPartition("expired", 0, 50)]).values()
    deletion.result()
    assert "group late lost 48 records of expired" in setup.run("consume expired --group late").stderr
    assert setup.run("groups list late").stdout.split()[4:] == ["LOST", "late", "empty", "0", "expired", "48"]

    def describe_as(user):
        result = invoke("groups", "describe", "late", "-o", "json", "--properties", setup.properties(user))
        return [(row["committed"], row["lost"]) for row in json.loads(result.stdout)["partitions"]]

    assert describe_as("auditor") == [(50, 48)]
    assert describe_as("neighbour") == []
    assert setup.run("groups delete late").stderr.split()[-4:] == ["late", "expired", "0", "50"]
    setup.run("topics delete expired")


def test_a_missing_dead_letter_topic_gets_a_warning(setup: Setup) -> None:
    alter = "groups alter careless --config errors.deadletterqueue.topic.name=dlq.careless"
    warning, _, command = setup.run(alter).stderr.partition("; create it: strandline ")
    assert "dlq.careless does not exist" in warning
    setup.run(command)
    assert setup.run(alter).stderr == ""
    setup.run("topics delete dlq.careless")


def test_the_printed_reset_recovers_what_a_consumer_has_jumped_over(setup: Setup) -> None:
    admin = AdminClient({"bootstrap.servers": setup.cluster.bootstrap, **QUIET})
    setup.run("topics create jumped --partitions 1")
    setup.run("produce jumped", stdin="x\n" * 50)
    setup.commit("hasty", "jumped", 2)
    (deletion,) = admin.delete_records([TopicPartition("jumped", 0, 20)]).values()
    deletion.result()
    assert setup.run("consume jumped --group hasty -X auto.offset.reset=latest").stdout == ""

    described = setup.run("groups describe hasty")
    assert described.stdout.splitlines()[2].split()[-2:] == ["18", "30"]
    reset = described.stderr.splitlines()[-1].strip().removeprefix("strandline ")
    assert reset == "groups reset hasty --topic jumped --partition 0 --to 20"
    setup.run(reset)
    assert setup.run("consume jumped --group hasty").stdout == "x\n" * 30
    (row,) = json.loads(setup.run("groups describe hasty -o json").stdout)["partitions"]
    assert (row["lost"], row["skipped"], row["recoverFrom"]) == (18, 0, None)
    setup.run("groups delete hasty")
    setup.run("topics delete jumped")


def test_an_export_needs_read_and_names_that_permission(setup: Setup, tmp_path: Path) -> None:
    assert read("plain", properties=setup.properties("reader")).ranges
    # The first user may describe the topic, and the second may not.
    for user in ("watcher", "neighbour"):
        message = f"certificate .*CN={user}.* needs the permission Read on the topic"
        with pytest.raises(ReadError, match=message):
            read("plain", properties=setup.properties(user))
        result = invoke("export", "plain", tmp_path / "out.parquet", "--properties", setup.properties(user))
        assert (result.exit_code, list(tmp_path.iterdir())) == (1, [])
        assert re.search(message, result.stderr)


def test_a_table_needs_read_on_its_topic_and_only_warns_about_its_group(setup: Setup, tmp_path: Path):
    (tmp_path / "table.yaml").write_text(manifest("Table", "plain", topic="plain", table="shop.plain"))
    (tmp_path / "lake.properties").write_text("uri=sqlite:///catalog.db\nwarehouse=warehouse\n")

    def write_as(user: str):
        words = ("table", "run", "table.yaml", "--catalog-properties", "lake.properties", "--once")
        return invoke(*words, "--properties", setup.properties(user), folder=tmp_path)

    denied, allowed = write_as("writer"), write_as("reader")
    assert (denied.exit_code, "AccessDenied: cannot read plain" in denied.stderr) == (1, True)
    assert (allowed.exit_code, "needs the permission Read on that group" in allowed.stderr) == (0, True)


def test_requeue_works_with_its_own_permissions_and_reports_an_incomplete_result(setup: Setup) -> None:
    def requeue(*options: str, user: str = "fixer"):
        return invoke(
            "groups",
            "requeue",
            "workers",
            "--topic",
            "jobs",
            *options,
            "--properties",
            setup.properties(user),
        )

    def write_letter(offset: int, group: str = "workers") -> None:
        fields = {"topic": "jobs", "partition": "0", "offset": str(offset), "group": group}
        headers = {f"__dlq.errors.{name}": value for name, value in fields.items()}
        setup.run("produce dlq.jobs --json", json.dumps({"value": None, "headers": headers}))

    setup.run("topics create jobs dlq.jobs --config errors.deadletterqueue.group.enable=true")
    setup.run("groups alter workers --config errors.deadletterqueue.topic.name=dlq.jobs")
    acls = [
        {"resource": {"type": "topic", "name": "jobs"}, "operations": ["Read", "Write"]},
        {"resource": {"type": "topic", "name": "dlq.jobs"}, "operations": ["Read"]},
        {"resource": {"type": "group", "name": "workers"}, "operations": ["DescribeConfigs"]},
        {"resource": {"type": "group", "name": "workers.requeue.jobs"}, "operations": ["Read"]},
    ]
    spec = {"authentication": {"type": "tls"}, "authorization": {"type": "simple", "acls": acls}}
    user = manifest("User", "fixer", clusterRef={"name": "dev"}, username="CN=fixer,O=a=b", **spec)
    strandline("apply", "--data-dir", setup.cluster.data_dir, "-f", "-", stdin=user)
    setup.run("produce jobs --json", '{"key": "k", "value": "v", "headers": {"type": "mail"}}')
    setup.commit("archive", "jobs", 1)
    write_letter(0)
    write_letter(0, "others")
    wait_for(lambda: requeue("--dry-run").exit_code == 0)

    preview = setup.run("groups requeue workers --topic jobs --dry-run")
    assert preview.stdout == "1 job written to jobs, 1 letter skipped (dry run)\n"
    assert "jobs has 1 other group, which will get the jobs again too: archive" in preview.stderr
    assert "letter 1 of dlq.jobs-0: skipped: it names the group others" in preview.stderr

    write_letter(50)
    denials = setup.denials()
    result = requeue("-o", "json")
    report = json.loads(result.stdout)
    assert (result.exit_code, report["complete"], report["requeued"], report["gone"]) == (1, False, 1, 1)
    assert [(row["outcome"], row["offset"]) for row in report["letters"]] == [("skipped", 1), ("gone", 2)]
    assert "groups that you cannot describe" in result.stderr
    original, again = map(json.loads, setup.run("consume jobs --json").stdout.splitlines())
    assert all(again[part] == original[part] for part in ("key", "value", "headers"))
    result = requeue()
    assert (result.exit_code, result.stdout) == (0, "0 jobs written to jobs\n")
    assert set(setup.denials()) <= set(denials)
