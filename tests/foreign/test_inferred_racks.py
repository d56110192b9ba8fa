"""With `rack_subnets`, every client reads all records while its zone's broker restarts, loses replicas and is demoted.

Each client has a topic of its own name. The broker in the clients' zone leads none of them, so its metrics show which
clients read from a follower.
"""

import asyncio
import contextlib
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.conformance.scripts import GO_MODULE
from tests.conformance.sources import CACHE, node_environment
from tests.conformance.suites import KAFKAJS
from tests.foreign.cluster import meanwhile, run, show
from tests.harness.brokers.raw_client import Client
from tests.real.clients.metrics import samples
from tests.real.clusters import StrandlineCluster
from tests.real.demotions import stored_demotion
from tests.real.kafka.java_programs import program_command
from tests.real.kafka.kafka_jars import compile_program, java_command
from tests.real.kafka.kafka_tools import JVM_OPTIONS
from tests.real.servers.with_server import install
from tests.real.systems import HOST
from tests.real.waiting import wait_for

from strandline_broker.config.broker import RACK_AWARE_REPLICA_SELECTOR
from strandline_protocol.apis import ApiKey

pytestmark = pytest.mark.foreign

PROGRAMS = Path(__file__).parents[1] / "real" / "kafka" / "programs"
OLDEST_JAVA, OLDEST_LIBRDKAFKA = "3.4.0", "2.6.1"
OLDEST_WHEEL_PYTHON = "3.13"  # the last version for which that confluent-kafka has wheels
NEAR_ID = 2
REPLICAS = [[0, 1, NEAR_ID], [1, 0, NEAR_ID], [0, NEAR_ID, 1]]
SETTINGS = {
    "replica_selector_class": RACK_AWARE_REPLICA_SELECTOR,
    "rack_subnets": "c=127.0.0.0/8",
    "offsets.topic.num.partitions": "1",
}
# The installed kcat is in neither set, because its librdkafka may have any version.
REDIRECTED = {"java", "oldest-java", "confluent-kafka", "confluent-kafka-848", "oldest-librdkafka"}
NOT_REDIRECTED = {"kafka-python", "aiokafka", "kafkajs", "sarama", "kafka-go", "strandline"}


def oldest_confluent_kafka():
    """Return the folder of an old wheel, which only `OLDEST_WHEEL_PYTHON` can import."""
    folder = CACHE / f"confluent-kafka-{OLDEST_LIBRDKAFKA}-{OLDEST_WHEEL_PYTHON}"
    if not folder.exists():
        options = [
            f"--python-version={OLDEST_WHEEL_PYTHON}",
            "--only-binary=:all:",
            "--no-compile",
            f"--target={folder}",
        ]
        run([sys.executable, "-m", "pip", "install", *options, f"confluent-kafka=={OLDEST_LIBRDKAFKA}"])
    return folder


def oldest_kcat():
    """Return the command of kcat with the librdkafka of the old wheel."""
    (library,) = oldest_confluent_kafka().glob("confluent_kafka.libs/librdkafka*")
    command = ["env", f"LD_PRELOAD={library}", "kcat"]
    assert f"librdkafka {OLDEST_LIBRDKAFKA}".encode() in run([*command, "-V"])
    return command


def build_clients():
    """Return the command of each client, which takes the bootstrap servers and then a topic."""
    if sys.platform != "linux" or not all(map(shutil.which, ("go", "kcat", "npm"))):
        pytest.skip("needs Linux, go, kcat and npm")
    java = program_command("TailTopic")
    old_pom = Path(__file__).parent / "zookeeper" / "pom.xml"
    compile_program(PROGRAMS / "TailTopic.java", old_pom, OLDEST_JAVA)
    node = ["env", f"CONFORMANCE_NODE={node_environment(KAFKAJS)}", "node"]
    go_program = str(CACHE / "go-tail")
    run(["go", "build", "-C", str(GO_MODULE), "-o", go_program, "./tail"], timeout_s=600)
    kcat_options = ["-q", "-u", "-X", "auto.offset.reset=earliest", "-G"]
    python_libraries = ("confluent-kafka", "confluent-kafka-848", "kafka-python", "aiokafka")
    strandline = Path(sys.executable).with_name("strandline")
    return {
        "java": java,
        "oldest-java": java_command("TailTopic", [], jvm=JVM_OPTIONS, pom=old_pom, version=OLDEST_JAVA),
        "kcat": ["kcat", *kcat_options, "kcat", "-b"],
        "oldest-librdkafka": [*oldest_kcat(), *kcat_options, "oldest-librdkafka", "-b"],
        "kafkajs": [*node, GO_MODULE.with_name("kafkajs") / "tail.mjs"],
        "strandline": [strandline, "consume", "--follow", "--group", "strandline", "--server"],
        **{name: [go_program, name] for name in ("sarama", "kafka-go")},
        **{name: [sys.executable, PROGRAMS / "tail_topic.py", name] for name in python_libraries},
    }


class Traffic:
    """Writes the same numbers to every client's topic, and compares them with the clients' output."""

    def __init__(self, cluster, folder, names):
        self._cluster = cluster
        self._producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
        self._written_count = 0
        self.outputs = {name: folder / f"{name}.txt" for name in names}

    def write(self):
        for topic in self.outputs:
            self._producer.produce(
                topic, str(self._written_count), partition=self._written_count % len(REPLICAS)
            )
        self._written_count += 1
        self._producer.poll(0)
        time.sleep(0.3)

    def wait_for_all_records(self, event):
        """Wait for the records so far, and for one more in each partition."""
        began = time.monotonic()
        expected = {str(number) for number in range(self._written_count + len(REPLICAS))}

        def lagging():
            return [
                name for name, output in self.outputs.items() if expected - set(output.read_text().split())
            ]

        wait_for(lambda: not lagging(), lagging, interval_s=0.3)
        elapsed_s = time.monotonic() - began
        show(f"{event}: {len(self.outputs)} clients have all {len(expected)} records after {elapsed_s:.0f} s")

    def wait_for_follower_reads(self):
        before = self._bytes_from_follower()

        def at_leaders():
            return REDIRECTED - set(self._bytes_from_follower() - before)

        wait_for(lambda: not at_leaders(), at_leaders, interval_s=1)
        assert NOT_REDIRECTED.isdisjoint(self._bytes_from_follower())

    def _bytes_from_follower(self):
        sent = samples(self._cluster, NEAR_ID, "strandline_topic_sent_bytes_total")
        return Counter({sample.labels["topic"]: sample.value for sample in sent if sample.value})


def restart(cluster):
    def is_ready():
        with contextlib.suppress(OSError):
            return any(sample.value for sample in samples(cluster, NEAR_ID, "strandline_broker_ready"))
        return False

    cluster.await_another_process(NEAR_ID, cluster.signal(NEAR_ID, signal.SIGTERM))
    wait_for(is_ready, cluster.tail, interval_s=1)


async def move_first_partitions_away(cluster, names):
    client = Client(*await asyncio.open_connection(HOST, cluster.port(0)))
    topics = [{"name": name, "partitions": [{"partition_index": 0, "replicas": [0, 1]}]} for name in names]
    await client.ask(ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, {"topics": topics, "timeout": 30_000})
    await client.close()


def demote(cluster, data_dir):
    def freeze():
        cluster.signal(NEAR_ID, signal.SIGSTOP)
        time.sleep(1)
        cluster.signal(NEAR_ID, signal.SIGCONT)
        time.sleep(0.15)

    with meanwhile(freeze):
        assert wait_for(lambda: stored_demotion(data_dir), cluster.tail, interval_s=0.5).broker_id == NEAR_ID


def test_every_client_reads_everything(tmp_path):
    commands = build_clients()
    cluster = StrandlineCluster(tmp_path, "Strandline", "Replicated", SETTINGS, ["--racks=a,b,c"])
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.discard)
        cluster.start()
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        topics = [NewTopic(name, len(REPLICAS), replica_assignment=REPLICAS) for name in commands]
        for created in admin.create_topics(topics).values():
            created.result()

        def partitions(index):
            described = admin.list_topics(timeout=60).topics
            return [described[name].partitions[index] for name in commands]

        traffic = Traffic(cluster, tmp_path, commands)
        for name, command in commands.items():
            output = stack.enter_context(traffic.outputs[name].open("w"))
            process = stack.enter_context(
                subprocess.Popen([*command, cluster.bootstrap, name], stdout=output)
            )
            stack.callback(process.kill)
        stack.enter_context(meanwhile(traffic.write))
        traffic.wait_for_all_records("start")

        traffic.wait_for_follower_reads()
        restart(cluster)
        traffic.wait_for_all_records("restart")

        traffic.wait_for_follower_reads()
        asyncio.run(move_first_partitions_away(cluster, commands))
        wait_for(lambda: all(NEAR_ID not in partition.replicas for partition in partitions(0)))
        traffic.wait_for_all_records("reassignment")

        traffic.wait_for_follower_reads()
        demote(cluster, tmp_path / "data")
        wait_for(lambda: all(NEAR_ID not in partition.isrs for partition in partitions(1)))
        traffic.wait_for_all_records("demotion")


def test_the_oldest_librdkafka_moves_its_position_at_a_follower(tmp_path):
    folder, python = oldest_confluent_kafka(), install([f"python={OLDEST_WHEEL_PYTHON}"]) / "python"
    cluster = StrandlineCluster(tmp_path, "Strandline", "Replicated", SETTINGS, ["--racks=a,b,c"])
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.discard)
        cluster.start()
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("moves", 1, replica_assignment=REPLICAS[:1])])["moves"].result()
        program = ["env", f"PYTHONPATH={folder}", str(python), str(PROGRAMS / "move_position.py")]
        output = run([*program, cluster.bootstrap, "moves", str(NEAR_ID)], timeout_s=600)
    assert output.startswith(f"librdkafka {OLDEST_LIBRDKAFKA}".encode())
