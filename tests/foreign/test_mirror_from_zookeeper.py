"""A migration from Kafka 2.8 and 3.9 with ZooKeeper, whose topics have no ids below inter-broker protocol 2.8.

Each case takes about a minute, so `.ci/run` leaves this module out. `-rP` shows the commands and their output.
"""

import json
import subprocess
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from tests.foreign.cluster import show
from tests.foreign.integrations import SecuredCluster, wait_while_running
from tests.foreign.reading import read
from tests.harness.cli.commands import PROGRAM, invoke, strandline
from tests.harness.manual import pages
from tests.real.kafka.java_programs import JavaProgram
from tests.real.ports import reserve_ports
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

pytestmark = pytest.mark.foreign
POM = Path(__file__).parent / "zookeeper" / "pom.xml"
ORDERS, STOCK, ANCIENT = "shop.orders", "shop.stock", "shop.ancient"
HOUR_MS = 3_600_000


def finish(futures):
    return [future.result(HANG_TIMEOUT_S) for future in futures.values()]


class ZooKeeperKafka:
    """One broker with its ZooKeeper. `programs` ends both."""

    def __init__(self, directory: Path, version: str, programs: ExitStack) -> None:
        self._directory, self._version, self._programs = directory, version, programs
        self._zookeeper_port, self.bootstrap = reserve_ports(), f"127.0.0.1:{reserve_ports()}"
        self.client = {"bootstrap.servers": self.bootstrap, "log_level": 0}
        self._broker = None
        settings = {
            "dataDir": directory / "zookeeper",
            "clientPort": self._zookeeper_port,
            "clientPortAddress": "127.0.0.1",
            "admin.enableServer": "false",
        }
        self._run("zookeeper", "org.apache.zookeeper.server.ZooKeeperServerMain", settings)

    def _run(self, name, main_class, settings):
        (folder := self._directory / name).mkdir()
        return self._programs.enter_context(
            JavaProgram(folder, main_class, settings, pom=POM, version=self._version)
        )

    def start(self, protocol: str) -> None:
        """Start or restart the broker with an inter-broker protocol."""
        if self._broker is not None:
            self._broker.stop()
        settings = {
            "zookeeper.connect": f"127.0.0.1:{self._zookeeper_port}",
            "zookeeper.connection.timeout.ms": 120_000,
            "listeners": f"PLAINTEXT://{self.bootstrap}",
            "log.dirs": self._directory / "logs",
            "inter.broker.protocol.version": protocol,
            "log.message.format.version": protocol,
            "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
            "super.users": "User:ANONYMOUS",
            "auto.create.topics.enable": "false",
            "log.cleaner.dedupe.buffer.size": 8_000_000,
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": 1,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
        }
        self._broker = self._run(f"broker-{protocol}", "kafka.Kafka", settings)
        output = self._directory / f"broker-{protocol}" / "output.txt"
        wait_while_running(self._broker, lambda: "] started" in output.read_text())
        self.admin = AdminClient(self.client)

    def has_topic_ids(self) -> bool:
        (topic,) = finish(self.admin.describe_topics(TopicCollection([ORDERS])))
        return bool(topic.topic_id.get_least_significant_bits())

    def write_transactions(self) -> None:
        """Write three transactions to both topics, and abort the second."""
        producer = Producer(self.client | {"transactional.id": "shop.load", "compression.type": "lz4"})
        producer.init_transactions(HANG_TIMEOUT_S)
        for end in (producer.commit_transaction, producer.abort_transaction, producer.commit_transaction):
            producer.begin_transaction()
            for number in range(20):
                producer.produce(ORDERS, f"order {number}", partition=number % 2, headers={"till": "1"})
                producer.produce(STOCK, "in stock" if number % 5 else None, f"item {number}")
            producer.flush(HANG_TIMEOUT_S)
            end(HANG_TIMEOUT_S)

    def commit(self, group: str, offset: int) -> None:
        committed(self.bootstrap, group)  # waits for the coordinator
        with closing(Consumer(self.client | {"group.id": group})) as consumer:
            consumer.commit(offsets=[TopicPartition(ORDERS, 0, offset)], asynchronous=False)

    def purge(self, offset: int) -> None:
        """Delete records of the compacted topic, which needs another policy for a moment."""

        def set_policy(policy):
            entry = ConfigEntry("cleanup.policy", policy, incremental_operation=AlterConfigOpType.SET)
            finish(
                self.admin.incremental_alter_configs(
                    [ConfigResource("topic", STOCK, incremental_configs=[entry])]
                )
            )

        def is_deleted():
            (future,) = self.admin.delete_records([TopicPartition(STOCK, 0, offset)]).values()
            return future.exception() is None

        set_policy("delete")
        wait_for(is_deleted)
        set_policy("compact")


def committed(bootstrap: str, group: str) -> int:
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": group, "log_level": 0})) as consumer:
        return consumer.committed([TopicPartition(ORDERS, 0)], HANG_TIMEOUT_S)[0].offset


def prepare(kafka: ZooKeeperKafka) -> None:
    topics = [
        NewTopic(ORDERS, 2),
        NewTopic(
            STOCK, 1, config={"cleanup.policy": "compact", "message.timestamp.difference.max.ms": 3 * HOUR_MS}
        ),
        NewTopic(ANCIENT, 1, config={"message.format.version": "0.10.2"}),
    ]
    finish(kafka.admin.create_topics(topics))
    for user, host in (("billing", "*"), ("legacy", "app.example.org")):
        finish(
            kafka.admin.create_acls(
                [AclBinding("topic", ORDERS, "literal", f"User:{user}", host, "read", "allow")]
            )
        )
    kafka.write_transactions()
    for group in ("shop.billing", "shop.deleted"):
        kafka.commit(group, 5)


def check_target(kafka: str, target: str) -> None:
    for topic in (ORDERS, STOCK):
        for isolation in ("read_committed", "read_uncommitted"):
            assert read(target, topic, isolation) == read(kafka, topic, isolation)
    assert (len(read(target, ORDERS)), read(target, STOCK)[0][1]) == (80, 7)
    assert committed(target, "shop.billing") == 40
    assert "User:billing" in strandline("acls", "--server", target)
    for topic, hours, is_accepted in ((ORDERS, 48, True), (STOCK, 2, True), (STOCK, 4, False)):
        record = json.dumps(
            {"key": "k", "value": "v", "timestamp": int(time.time() * 1000) + hours * HOUR_MS}
        )
        for server in (kafka, target):
            result = invoke("produce", topic, "--json", "--server", server, stdin=record + "\n")
            assert (result.exit_code == 0) == is_accepted, result.output


@pytest.mark.parametrize(
    ("version", "protocol", "last_protocol"),
    [("2.8.2", "2.8", "2.8"), ("2.8.2", "2.7", "2.8"), ("3.9.1", "3.9", "3.9"), ("3.9.1", "2.7", "2.7")],
)
def test_a_migration_keeps_what_the_source_has_and_names_the_rest(tmp_path, version, protocol, last_protocol):
    with ExitStack() as programs:
        kafka = ZooKeeperKafka(tmp_path, version, programs)
        kafka.start(protocol)
        prepare(kafka)
        assert kafka.has_topic_ids() == (protocol != "2.7")
        target = programs.enter_context(SecuredCluster(tmp_path / "strandline")).bootstrap
        (tmp_path / "mirror.yaml").write_text(pages.listing("docs/guides/migration.md", "mirror.yaml"))
        options = ["-f", str(tmp_path / "mirror.yaml"), "--source", kafka.bootstrap, "--server", target]

        def mirror(*words, status=0):
            result = invoke("mirror", *words, *options)
            show(f"$ strandline mirror {' '.join(words)}\n{result.output}")
            assert result.exit_code == status
            return result

        # From protocol 3.0 on, Kafka ignores the setting.
        if protocol != "3.9":
            assert f"OldMessageFormat: {ANCIENT}" in mirror("plan", status=1).stderr
        finish(kafka.admin.delete_topics([ANCIENT]))
        wait_for(lambda: ANCIENT not in kafka.admin.list_topics(timeout=HANG_TIMEOUT_S).topics)
        assert "app.example.org" in mirror("plan").stderr

        copier = subprocess.Popen([PROGRAM, "mirror", "run", *options], env=pages.environment())
        programs.enter_context(copier)
        programs.callback(copier.kill)
        wait_for(lambda: committed(target, "shop.deleted") == 5, interval_s=1)
        if last_protocol != protocol:
            kafka.start(last_protocol)
            wait_for(lambda: ORDERS in kafka.admin.list_topics(timeout=HANG_TIMEOUT_S).topics)
            wait_for(kafka.has_topic_ids)
        kafka.write_transactions()
        kafka.commit("shop.billing", 40)
        kafka.purge(7)
        finish(kafka.admin.delete_consumer_groups(["shop.deleted"]))

        output = mirror("promote", "shop.", "--wait", "--timeout", "120").stderr
        acl, group = (line for line in output.splitlines() if line.startswith("warning"))
        assert "app.example.org is not copied" in acl
        assert "group shop.deleted has offsets only in the target" in group
        assert "shop.deleted" in mirror("status").stdout
        check_target(kafka.bootstrap, target)
