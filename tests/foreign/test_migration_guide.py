"""The migration guide moves a topic and a consumer group from Apache Kafka to Strandline and back.

The configuration, the Users, the ACLs and the commands come from the page. A mirror keeps the offsets. On the way back,
MirrorMaker drops aborted records, so the group continues at the right record only with translated offsets.
"""

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from tests.foreign.cluster import run_tool, show
from tests.foreign.integrations import MANIFESTS, SecuredCluster, startup_settings, wait_while_running
from tests.harness.cli.commands import strandline
from tests.harness.manual import pages
from tests.real.kafka.java_programs import JavaProgram
from tests.real.kafka.kafka_jars import KafkaUnavailableError, java_command
from tests.real.kafka.kafka_tools import ACLS
from tests.real.ports import reserve_ports
from tests.real.systems import HOST, Kafka, new_cluster_id
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

from strandline_cluster.model.cluster import STANDARD_AUTHORIZER
from strandline_operator.controller.users.user_passwords import Connection, client_settings

pytestmark = pytest.mark.foreign
PAGE = "docs/guides/migration.md"
TOPIC, GROUP = "shop.orders", "shop.billing"
PARTITIONS = [TopicPartition(TOPIC, index) for index in range(3)]
PASSWORD = "mirror"
BATCH_RECORDS = 300


class SecuredKafka(Kafka):
    """Kafka with ACLs and two users. Clients of the plain listener at `bootstrap` are super users."""

    def prepare(self) -> None:
        self.port, self.client_port, controller = (reserve_ports() for _ in range(3))
        ports = {"PLAINTEXT": self.port, "SASL_PLAINTEXT": self.client_port, "CONTROLLER": controller}
        settings = {
            "listeners": ",".join(f"{name}://{HOST}:{port}" for name, port in ports.items()),
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
            "controller.quorum.bootstrap.servers": f"{HOST}:{controller}",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config": (
                "org.apache.kafka.common.security.scram.ScramLoginModule required;"
            ),
            "authorizer.class.name": STANDARD_AUTHORIZER,
            "super.users": "User:ANONYMOUS",
            "auto.create.topics.enable": "false",
            "group.initial.rebalance.delay.ms": "0",
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
        }
        users = [
            f"--add-scram=SCRAM-SHA-512=[name={name},password={PASSWORD}]"
            for name in ("mirror", "mirrormaker")
        ]
        self.format(settings, new_cluster_id(), "--standalone", *users)

    def _command(self) -> list[str]:
        jvm = ("-Xmx512M", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
        return java_command("kafka.Kafka", [str(self._properties)], jvm=jvm)


class Migration:
    """The two clusters, the applications, and the shell of the reader."""

    def __init__(self, directory: Path, kafka: SecuredKafka, target: SecuredCluster) -> None:
        self.directory, self.kafka, self.target = directory, kafka, target
        self.written: list[str] = []
        self.processed: set[str] = set()
        (directory / "kafka-admin.properties").write_text("security.protocol=PLAINTEXT\n")

    def run_tools(self, main_class: str, text: str) -> None:
        """Run the page's commands that contain `text` with one of Kafka's tools."""
        lines = [one.line for one in pages.commands(PAGE) if text in one.line]
        assert lines
        for line in lines:
            line = line.replace("$KAFKA", self.kafka.bootstrap)
            line = line.replace("--command-config ", f"--command-config {self.directory}/")
            run_tool(main_class, shlex.split(line.replace("\\\n", ""))[1:], own_jvm=True)

    def succeeds(self, start: str) -> bool:
        """Run the page's command that begins with `start`, and return whether it prints what the page shows."""
        (command,) = (one for one in pages.commands(PAGE) if one.line.startswith(start))
        done = pages.run_shell(self.directory, command.line)
        show(f"$ {command.line}\n{done.stdout}{done.stderr}")
        varying = re.compile(r"[\d.]+ KiB|\S+Z +(SourceActive|-)")
        return done.returncode == 0 and varying.sub("", done.stdout) == varying.sub("", command.output)

    def mirror_maker(self, name: str, properties: str) -> JavaProgram:
        """Return MirrorMaker as the Deployment would start it, but with one replica for each topic."""
        kafka = Connection(f"{HOST}:{self.kafka.client_port}", "SASL_PLAINTEXT")
        files = {
            "configMap/mirrormaker": {"mm2.properties": properties.replace("factor = 3", "factor = 1")},
            "secret/mirrormaker": self.target.secret("mirrormaker"),
            "secret/mirrormaker-kafka": client_settings("mirrormaker", PASSWORD, kafka),
        }
        directory = self.directory / name
        settings = startup_settings(MANIFESTS / "mirrormaker" / "deployment.yaml", directory, files)
        return JavaProgram(directory, "org.apache.kafka.connect.mirror.MirrorMaker", settings)

    def produce(self, bootstrap: str) -> None:
        """Abort one transaction, and commit another with BATCH_RECORDS new records."""
        producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "shop"})
        producer.init_transactions(HANG_TIMEOUT_S)
        producer.begin_transaction()
        for partition in PARTITIONS:
            producer.produce(TOPIC, "aborted", "aborted", partition.partition)
        assert producer.flush(HANG_TIMEOUT_S) == 0
        producer.abort_transaction(HANG_TIMEOUT_S)
        producer.begin_transaction()
        for number in range(len(self.written), len(self.written) + BATCH_RECORDS):
            self.written.append(f"order {number}")
            producer.produce(TOPIC, f"order {number}", str(number), number % 3, headers={"till": "7"})
        producer.commit_transaction(HANG_TIMEOUT_S)

    def consume(self, settings: dict[str, str]) -> int:
        """Run the group to the end of the topic, and fail if it skipped a record. Return the number of repeats."""
        group = {"group.id": GROUP, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        repeats, last = 0, set(self.written[-len(PARTITIONS) :])
        with closing(Consumer(settings | group)) as consumer:
            consumer.subscribe([TOPIC])
            while last:
                record = consumer.poll(HANG_TIMEOUT_S)
                assert record is not None, f"{last} did not arrive"
                if record.error():
                    raise KafkaException(record.error())
                value = record.value().decode()
                repeats += value in self.processed
                self.processed.add(value)
                last.discard(value)
            consumer.commit(asynchronous=False)
        assert self.processed == set(self.written)
        return repeats


def committed(bootstrap: str) -> list[int]:
    """Return the group's offset for each partition, which is negative if there is none."""
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": GROUP})) as consumer:
        return [one.offset for one in consumer.committed(PARTITIONS, HANG_TIMEOUT_S)]


def has_no_lag(bootstrap: str) -> bool:
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": GROUP})) as consumer:
        ends = [consumer.get_watermark_offsets(one, HANG_TIMEOUT_S)[1] for one in PARTITIONS]
    return committed(bootstrap) == ends


def records(bootstrap: str, *options: str) -> list[str]:
    """Return all fields of the topic's records except for the offset, in the order of each partition."""
    fields = ("--show", "partition,time,key,headers")
    lines = strandline("consume", TOPIC, "--server", bootstrap, *fields, *options).splitlines()
    return sorted(lines, key=lambda line: line.split()[0])


def has_records(bootstrap: str, count: int) -> bool:
    exists = f"topic/{TOPIC}" in strandline("topics", "--server", bootstrap, "-o", "name").split()
    return exists and len(records(bootstrap)) >= count


def create_source_topic(bootstrap: str) -> None:
    """Create the topic with a log that starts at offset 1,000."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    topic = NewTopic(
        TOPIC, len(PARTITIONS), config={"retention.ms": "2592000000", "min.insync.replicas": "1"}
    )
    admin.create_topics([topic], request_timeout=HANG_TIMEOUT_S)[TOPIC].result()
    producer = Producer({"bootstrap.servers": bootstrap})
    for number in range(3_000):
        producer.produce(TOPIC, "expired", partition=number % 3)
    assert producer.flush(HANG_TIMEOUT_S) == 0
    for deleted in admin.delete_records([TopicPartition(TOPIC, index, 1_000) for index in range(3)]).values():
        deleted.result()


@pytest.fixture
def migration(tmp_path: Path) -> Iterator[Migration]:
    kafka = SecuredKafka(tmp_path / "kafka")
    try:
        kafka.prepare()
    except KafkaUnavailableError as missing:
        pytest.skip(str(missing))
    try:
        kafka.exec()
        with SecuredCluster(tmp_path / "strandline") as target:
            kafka.await_answers()
            yield Migration(tmp_path, kafka, target)
    finally:
        kafka.discard()


def move_to_strandline(migration: Migration) -> None:
    kafka, target, directory = migration.kafka.bootstrap, migration.target.bootstrap, migration.directory
    migration.target.apply(pages.listing(PAGE, "mirror-user.yaml"))
    source = client_settings(
        "mirror", PASSWORD, Connection(f"{HOST}:{migration.kafka.client_port}", "SASL_PLAINTEXT")
    )
    (directory / "kafka.properties").write_text(source["client.properties"])
    (directory / "strandline.properties").write_text(migration.target.secret("mirror")["client.properties"])
    (directory / "mirror.yaml").write_text(pages.listing(PAGE, "mirror.yaml"))
    assert not migration.succeeds("strandline mirror plan"), "the user has no permissions yet"
    migration.run_tools(ACLS, "User:mirror ")
    assert migration.succeeds("strandline mirror plan")
    (line,) = (one.line for one in pages.commands(PAGE) if one.line.startswith("strandline mirror run"))
    with subprocess.Popen(shlex.split(line), cwd=directory, env=pages.environment()) as copier:
        try:
            migration.produce(kafka)
            wait_for(lambda: migration.succeeds("strandline mirror status"))
            assert migration.succeeds("strandline mirror promote shop. --wait")
        finally:
            copier.terminate()
    assert copier.returncode == 0
    assert committed(target) == committed(kafka)
    assert records(target) == records(kafka)


def move_back_to_kafka(migration: Migration) -> None:
    kafka, target = migration.kafka.bootstrap, migration.target.bootstrap
    migration.run_tools(ACLS, "User:mirrormaker ")
    migration.target.apply(pages.listing(PAGE, "mirrormaker.yaml"))
    with migration.mirror_maker("reverse", pages.listing(PAGE, "mm2.properties")) as mirror_maker:
        wait_while_running(mirror_maker, lambda: has_records(kafka, len(migration.written)))
        wait_while_running(mirror_maker, lambda: has_no_lag(kafka))
        migration.produce(target)
        assert migration.consume({"bootstrap.servers": kafka}) == 0
        wait_for(lambda: migration.succeeds("last()"))


def test_a_group_moves_to_strandline_and_back_without_skipping_a_record(migration: Migration) -> None:
    kafka, target = migration.kafka.bootstrap, migration.target.bootstrap
    create_source_topic(kafka)
    migration.produce(kafka)
    migration.consume({"bootstrap.servers": kafka})

    move_to_strandline(migration)
    admin = AdminClient({"bootstrap.servers": target})
    (settings,) = admin.describe_configs([ConfigResource("topic", TOPIC)]).values()
    assert settings.result()["retention.ms"].value == "2592000000"
    migration.produce(target)
    assert not migration.succeeds("last()")
    assert migration.consume({"bootstrap.servers": target}) == 0

    move_back_to_kafka(migration)
    assert records(kafka) == records(target)
    assert len(records(kafka)) == len(migration.written)
    assert migration.target.denials() == []
    show(f"the group processed each of {len(migration.written)} records once")
