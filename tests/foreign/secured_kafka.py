"""Apache Kafka brokers with TLS, SCRAM and ACLs, and a separate controller."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.harness.net.certificates import Authority
from tests.real.kafka.kafka_jars import java_command
from tests.real.ports import reserve_ports
from tests.real.systems import HOST, Kafka, new_cluster_id

from strandline_cluster.model.cluster import STANDARD_AUTHORIZER

PASSWORD = "mirror secret"
_CONTROLLER_ID = 100
_JVM = ("-Xmx384M", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")


class SmallKafka(Kafka):
    """A node that starts quickly and needs little memory."""

    def _command(self) -> list[str]:
        return java_command("kafka.Kafka", [str(self._properties)], jvm=_JVM, version=self.version)


class SecuredKafkaCluster:
    """Clients of the plain listeners at `bootstrap` are super users. The user `mirror` logs in at `secure`."""

    def __init__(self, directory: Path, count: int) -> None:
        self._controller = SmallKafka(directory / "controller")
        self.brokers = [SmallKafka(directory / f"broker-{index}") for index in range(count)]
        for node in (self._controller, *self.brokers):
            node.port, node.client_port = reserve_ports(), reserve_ports()
        self.bootstrap = ",".join(node.bootstrap for node in self.brokers)
        self.secure = ",".join(f"localhost:{node.client_port}" for node in self.brokers)
        self._authority = Authority(directory)
        server = self._authority.issue("server", "localhost")
        self._keystore = directory / "keystore.pem"
        self._keystore.write_text(Path(server.key_path).read_text() + Path(server.cert_path).read_text())

    def client_properties(self) -> str:
        """Return the settings of the user `mirror`, as a Java client has them."""
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        return (
            f"bootstrap.servers={self.secure}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\n"
            f'sasl.jaas.config={module} required username="mirror" password="{PASSWORD}";\n'
            f"ssl.truststore.type=PEM\nssl.truststore.location={self._authority.ca_path}\n"
        )

    def exec(self) -> None:
        """Format and start all nodes, without waiting for them."""
        cluster_id, controller = new_cluster_id(), self._controller
        own = {
            "process.roles": "controller",
            "node.id": str(_CONTROLLER_ID),
            "listeners": f"CONTROLLER://{controller.bootstrap}",
        }
        user = f"--add-scram=SCRAM-SHA-512=[name=mirror,password={PASSWORD}]"
        with ThreadPoolExecutor() as pool:
            jobs = [pool.submit(controller.format, self._shared() | own, cluster_id, "--standalone", user)]
            jobs += [
                pool.submit(node.format, self._shared() | self._broker_settings(index), cluster_id)
                for index, node in enumerate(self.brokers)
            ]
            for job in jobs:
                job.result()
        for node in (controller, *self.brokers):
            node.exec()

    def _shared(self) -> dict[str, str]:
        count = len(self.brokers)
        factors = ("default", "offsets.topic", "transaction.state.log", "share.coordinator.state.topic")
        return {
            **{f"{name}.replication.factor": str(count) for name in factors},
            **{f"{name}.num.partitions": "2" for name in factors[1:]},
            "min.insync.replicas": str(max(count - 1, 1)),
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
            "controller.quorum.bootstrap.servers": self._controller.bootstrap,
            "authorizer.class.name": STANDARD_AUTHORIZER,
            "super.users": "User:ANONYMOUS",
        }

    def _broker_settings(self, index: int) -> dict[str, str]:
        node = self.brokers[index]
        return {
            "process.roles": "broker",
            "node.id": str(index),
            "listeners": f"PLAINTEXT://{HOST}:{node.port},SASL_SSL://localhost:{node.client_port}",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": (
                "org.apache.kafka.common.security.scram.ScramLoginModule required;"
            ),
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(self._keystore),
            "connections.max.reauth.ms": "20000",
            "auto.create.topics.enable": "false",
            "group.initial.rebalance.delay.ms": "0",
            "log.retention.hours": "720",
            "log.cleaner.backoff.ms": "1000",
            "log.cleaner.dedupe.buffer.size": str(4 << 20),
            "transaction.abort.timed.out.transaction.cleanup.interval.ms": "1000",
        }

    def await_answers(self) -> None:
        for node in self.brokers:
            node.await_answers()

    def crash(self, index: int) -> None:
        """Kill a broker with SIGKILL, and start it again."""
        self.brokers[index].discard()
        self.brokers[index].exec()

    def discard(self) -> None:
        for node in (*self.brokers, self._controller):
            node.discard()
