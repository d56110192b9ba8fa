"""Flink's default sink takes a transactional id for each checkpoint, and stays exactly-once at the limit on ids."""

import itertools
import subprocess
import time
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Producer
from tests.crash.transactions import read_all
from tests.foreign.cluster import Cluster, meanwhile, show
from tests.real.clusters import StrandlineCluster
from tests.real.kafka.java_programs import LIBRARIES
from tests.real.kafka.kafka_jars import KafkaUnavailableError, compile_program, java_command

pytestmark = pytest.mark.foreign
POM = Path(__file__).parent / "flink" / "pom.xml"
MAX_IDS = 250
TIMEOUT_S = 240
JVM_OPTIONS = (
    "-Xmx1G",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "--add-opens=java.base/java.util=ALL-UNNAMED",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
)


class Flink:
    """A JVM that runs the commands of `FlinkJobs.java`."""

    def __init__(self, bootstrap, source, directory):
        self._directory = directory
        self._log = directory / "flink.log"
        command = java_command("FlinkJobs", [bootstrap, source, directory.as_uri()], jvm=JVM_OPTIONS, pom=POM)
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, bufsize=1
            )

    def close(self):
        self._process.kill()
        self._process.communicate()

    def run(self, command):
        self._process.stdin.write(f"{command}\n")
        result = self._process.stdout.readline().strip()
        assert result, self._log.read_text()[-8000:]
        return result

    def last_checkpoint(self, job):
        """Return the number and the directory of a job's latest checkpoint, or (0, None)."""
        try:
            paths = [path.parent for path in self._directory.glob(f"{job}/*/chk-*/_metadata")]
        except FileNotFoundError:  # Flink has just replaced the checkpoint.
            paths = []
        return max(((int(path.name.removeprefix("chk-")), path) for path in paths), default=(0, None))

    def wait_until(self, job, is_done):
        deadline = time.monotonic() + TIMEOUT_S
        while not is_done():
            self.run(f"check {job}")
            assert time.monotonic() < deadline, self._log.read_text()[-8000:]
            time.sleep(0.1)

    def wait_for_checkpoint(self, job, number):
        self.wait_until(job, lambda: self.last_checkpoint(job)[0] >= number)
        show(f"{job} has passed checkpoint {number}")


@pytest.fixture
def brokers(tmp_path):
    try:
        compile_program(LIBRARIES.with_name("FlinkJobs.java"), POM)
    except KafkaUnavailableError as missing:
        pytest.skip(str(missing))
    config = {
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
        "transactional_ids_max": str(MAX_IDS),
        "transactional_id_early_expiration_ms": "2000",
    }
    (tmp_path / "brokers").mkdir()
    cluster = StrandlineCluster(tmp_path / "brokers", "Strandline", "Replicated", config)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.discard()


def numbers_in(cluster, topic):
    return [int(message.value()) for message in read_all(cluster.bootstrap, topic, 1)]


def commit_number(producer, topic, number):
    producer.begin_transaction()
    producer.produce(topic, str(number))
    producer.commit_transaction(60)


def test_flink_stays_exactly_once_while_its_old_ids_expire(brokers, tmp_path):
    cluster = Cluster(brokers.bootstrap, None, 3)
    source, copied, resumed, replayed, billed = (cluster.new_topic() for _ in range(5))
    idle = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "billing-0"})
    idle.init_transactions(60)
    commit_number(idle, billed, 0)
    feeder = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    counter = itertools.count()

    def feed():
        feeder.produce(source, str(next(counter)))
        time.sleep(0.02)

    def read_to_end(job, topic):
        flink.wait_until(job, lambda: expected[-1] in numbers_in(cluster, topic))
        flink.run(f"cancel {job}")
        return numbers_in(cluster, topic)

    with closing(Flink(cluster.bootstrap, source, tmp_path)) as flink:
        with meanwhile(feed):
            flink.run(f"start stopped {resumed} 1s")
            flink.wait_until("stopped", lambda: numbers_in(cluster, resumed))
            flink.run("cancel stopped")

            flink.run(f"start busy {copied} 50ms")
            flink.wait_for_checkpoint("busy", MAX_IDS + 20)
            (state_topic,) = feeder.list_topics("__transaction_state", 30).topics.values()
            brokers.crash(state_topic.partitions[0].leader)
            flink.wait_for_checkpoint("busy", MAX_IDS + 70)
            before_savepoint = numbers_in(cluster, copied)
            savepoint = flink.run("savepoint busy")
            flink.wait_for_checkpoint("busy", flink.last_checkpoint("busy")[0] + 10)
            flink.run("cancel busy")
            number, checkpoint = flink.last_checkpoint("busy")
            flink.run(f"start busy {copied} 200ms {checkpoint.as_uri()}")
            flink.wait_for_checkpoint("busy", number + 30)
        assert feeder.flush(60) == 0
        expected = list(range(next(counter)))
        assert read_to_end("busy", copied) == expected

        flink.run(f"start stopped {resumed} 1s {flink.last_checkpoint('stopped')[1].as_uri()}")
        assert read_to_end("stopped", resumed) == expected

        # A return to a savepoint repeats the later records by design, so they go to another topic.
        flink.run(f"start busy {replayed} 1s {savepoint}")
        repeated = read_to_end("busy", replayed)
        assert repeated == expected[repeated[0] :]
        assert repeated[0] > before_savepoint[-1]

    commit_number(idle, billed, 1)
    expired = {
        message.key()[4:].decode()
        for message in read_all(cluster.bootstrap, "__transaction_state", 1)
        if message.value() is None
    }
    assert numbers_in(cluster, billed) == [0, 1]
    assert "busy-0-1" in expired
    assert all(name.startswith("busy-") for name in expired)
    show(
        f"{len(expected)} records once in both jobs, {len(repeated)} after the savepoint; {len(expired)} ids expired"
    )
