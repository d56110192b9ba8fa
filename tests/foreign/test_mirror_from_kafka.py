"""A mirror moves a busy Apache Kafka cluster to Strandline, while the copier and leaders on both sides are killed.

It takes minutes, so CI leaves it out. MIRROR_KAFKA_BROKERS=1 is a quicker run. `-rP` shows the cut-over time.
"""

import json
import os
import random
import signal
import subprocess
import threading
import time
from collections import Counter, defaultdict
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from tests.foreign.cluster import show
from tests.foreign.integrations import SecuredCluster, wait_while_running
from tests.foreign.reading import read
from tests.foreign.secured_kafka import SecuredKafkaCluster
from tests.harness.cli.commands import PROGRAM, invoke, strandline
from tests.harness.manual import pages
from tests.real.kafka.java_programs import JavaProgram
from tests.real.kafka.kafka_jars import KafkaUnavailableError
from tests.real.waiting import HANG_TIMEOUT_S, wait_for

pytestmark = pytest.mark.foreign
PAGE = "docs/guides/migration.md"
ORDERS, STOCK, JOBS, LINES, COUNTS = (
    f"shop.{name}" for name in ("orders", "stock", "jobs", "lines", "counts")
)
DRAINED, CHANGELOG = "shop.drained", "shop.words-counts-changelog"
TOPICS = {
    ORDERS: (3, {}),
    STOCK: (2, {"cleanup.policy": "compact", "segment.ms": "2000", "min.cleanable.dirty.ratio": "0.01"}),
    JOBS: (1, {"message.timestamp.type": "LogAppendTime"}),
    DRAINED: (1, {}),
    LINES: (2, {}),
    COUNTS: (2, {}),
}
GROUPS = {"shop.billing": "classic", "shop.audit": "consumer"}
SHARE_GROUP = "shop.workers"
WORDS = [f"word-{number}" for number in range(20)]
ACLS = (
    "User:mirror --operation Read --operation DescribeConfigs --topic shop. --resource-pattern-type prefixed",
    "User:mirror --operation Describe --group shop. --resource-pattern-type prefixed",
    "User:mirror --operation Describe --cluster",
    "User:billing --operation Read --topic * --group *",
)
BILLING = """
apiVersion: strandline.io/v1alpha1
kind: User
metadata: {name: billing}
spec: {clusterRef: {name: demo}, authentication: {type: scram-sha-512}}
"""


class Load(threading.Thread):
    """Writes to all topics in transactions, and aborts every third one."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(daemon=True)
        settings = {
            "transactional.id": "shop.load",
            "compression.type": "lz4",
            "transaction.timeout.ms": 120_000,
        }
        self._producer = Producer({"bootstrap.servers": bootstrap, "log_level": 2, **settings})
        self._rng = random.Random(0)
        self.stopping = threading.Event()
        self.transactions = 0
        self.last_write = 0.0

    def run(self) -> None:
        producer = self._producer
        producer.init_transactions(HANG_TIMEOUT_S)
        while not self.stopping.wait(0.1):
            producer.begin_transaction()
            try:
                self._write()
                self._end(commit=self.transactions % 3 != 1)
            except KafkaException as error:
                show(f"the load aborts a transaction: {error}")
                self._end(commit=False)
            self.transactions += 1
            self.last_write = time.monotonic()

    def _write(self) -> None:
        producer, rng, number = self._producer, self._rng, self.transactions
        for index in range(30):
            headers = [("till", str(index)), ("empty", None)]
            timestamp = int(time.time() * 1000) - rng.randrange(60_000)
            producer.produce(
                ORDERS, rng.randbytes(200), f"{number}.{index}", headers=headers, timestamp=timestamp
            )
        for _ in range(5):
            producer.produce(STOCK, None if rng.random() < 0.2 else str(number), f"item-{rng.randrange(40)}")
        producer.produce(JOBS, f"job {number}")
        producer.produce(LINES, " ".join(rng.choices(WORDS, k=4)), str(number))
        producer.flush(HANG_TIMEOUT_S)

    def _end(self, *, commit: bool) -> None:
        while True:
            try:
                (self._producer.commit_transaction if commit else self._producer.abort_transaction)(
                    HANG_TIMEOUT_S
                )
            except KafkaException as error:
                if not error.args[0].retriable():
                    raise
            else:
                return

    def continue_for(self, transactions: int) -> None:
        goal = self.transactions + transactions
        wait_for(lambda: self.transactions >= goal or not self.is_alive())
        assert self.is_alive()


class Copier:
    """`strandline mirror run`, and the other commands with the same arguments."""

    def __init__(self, directory, kafka: SecuredKafkaCluster, target: SecuredCluster) -> None:
        target.apply(pages.listing(PAGE, "mirror-user.yaml") + "---" + BILLING)
        files = {
            "-f": pages.listing(PAGE, "mirror.yaml"),
            "--source": kafka.client_properties(),
            "--properties": target.secret("mirror")["client.properties"],
        }
        self.arguments = []
        for option, text in files.items():
            (directory / option.strip("-")).write_text(text)
            self.arguments += [option, str(directory / option.strip("-"))]
        self.log = directory / "copier.log"
        self._process = None

    def restart(self) -> None:
        self.kill()
        with self.log.open("ab") as output:
            command = [PROGRAM, "mirror", "run", *self.arguments]
            self._process = subprocess.Popen(command, stdout=output, stderr=output, env=pages.environment())

    def kill(self) -> None:
        if self._process is not None:
            assert self._process.poll() is None, self.log.read_text()
            self._process.kill()
            self._process.wait()

    def call(self, *words: str) -> str:
        result = invoke("mirror", *words, *self.arguments)
        show(f"$ strandline mirror {' '.join(words)}\n{result.output}")
        assert result.exit_code == 0
        return result.stdout

    def topics(self) -> dict[str, dict]:
        time.sleep(0.5)  # callers poll, and each call logs in to every broker
        result = invoke("mirror", "status", "-o", "json", *self.arguments)
        return (
            {topic["name"]: topic for topic in json.loads(result.stdout)["topics"]}
            if result.exit_code == 0
            else {}
        )

    def advances(self) -> None:
        """Wait until all partitions of the busiest topic have copied what the source has now."""

        def partitions():
            found = self.topics().get(ORDERS, {}).get("partitions", [])
            return found if all("lag" in entry for entry in found) else []

        goals = [entry["sourceEndOffset"] for entry in wait_for(partitions, self.log.read_text)]
        wait_for(
            lambda: (
                (found := partitions())
                and all(entry["copiedOffset"] >= goals[entry["partition"]] for entry in found)
            ),
            self.log.read_text,
        )


def last_per_key(records: list[tuple]) -> dict:
    return {record[2]: record for record in records}


def consume(settings: dict, group: str, count: int) -> list[tuple[int, int]]:
    """Read `count` orders as a member of a group, commit, and return their partitions and offsets."""
    own = {"group.id": group, "group.protocol": GROUPS[group], "enable.auto.commit": False, "log_level": 2}
    found = []
    with closing(Consumer(settings | own | {"auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe([ORDERS])
        while len(found) < count:
            record = consumer.poll(HANG_TIMEOUT_S)
            assert not record.error(), record.error()
            found.append((record.partition(), record.offset()))
        consumer.commit(asynchronous=False)
    return found


def work(bootstrap: str, until: int, topic: str = JOBS) -> list[int]:
    """Accept jobs in the share group up to an offset at least, and return their offsets."""
    found = []
    deadline = time.monotonic() + HANG_TIMEOUT_S
    with ShareConsumer({"bootstrap.servers": bootstrap, "group.id": SHARE_GROUP, "log_level": 2}) as consumer:
        consumer.subscribe([topic])
        while max(found, default=-1) < until:
            assert time.monotonic() < deadline
            found += [record.offset() for record in consumer.poll(0.5)]
        consumer.commit_sync(HANG_TIMEOUT_S)
    return found


def word_count(directory, bootstrap: str) -> JavaProgram:
    directory.mkdir()
    serde = "org.apache.kafka.common.serialization.Serdes$StringSerde"
    settings = {
        "application.id": "shop.words",
        "bootstrap.servers": bootstrap,
        "processing.guarantee": "exactly_once_v2",
        "state.dir": str(directory / "state"),
        "default.key.serde": serde,
        "default.value.serde": serde,
        "statestore.cache.max.bytes": "0",
        "commit.interval.ms": "500",
        "repartition.purge.interval.ms": "1000",
        "transaction.timeout.ms": "20000",
    }
    return JavaProgram(directory, "WordCount", settings, LINES, COUNTS)


def counts(bootstrap: str) -> dict[str, list[int]]:
    found = defaultdict(list)
    for _, _, word, count, *_ in read(bootstrap, COUNTS):
        found[word.decode()].append(int(count))
    return found


def prepare(kafka: SecuredKafkaCluster) -> None:
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap, "log_level": 2})
    wait_for(lambda: len(admin.list_topics(timeout=HANG_TIMEOUT_S).brokers) == len(kafka.brokers))
    topics = [NewTopic(name, partitions, config=config) for name, (partitions, config) in TOPICS.items()]
    reset = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    group = ConfigResource("group", SHARE_GROUP, incremental_configs=[reset])
    for future in (*admin.create_topics(topics).values(), *admin.incremental_alter_configs([group]).values()):
        future.result()
    for rule in ACLS:
        strandline("acls", "create", "--server", kafka.bootstrap, "--allow-principal", *rule.split())


def leader(bootstrap: str) -> int:
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 2})
    return (
        wait_for(lambda: admin.list_topics(ORDERS, HANG_TIMEOUT_S).topics[ORDERS].partitions[0].leader + 1)
        - 1
    )


def cut_over(copier: Copier, load: Load, target: SecuredCluster) -> None:
    """Stop the load, promote, and report the time until a producer that keeps trying can write."""
    producer = Producer({"bootstrap.servers": target.bootstrap, "log_level": 2})
    written, errors = [], set()

    def report(error, _):
        errors.add(error.name()) if error else written.append(time.monotonic())

    def write():
        while not written:
            producer.produce(JOBS, "the first job", on_delivery=report)
            producer.flush(HANG_TIMEOUT_S)
            time.sleep(0.1)

    load.stopping.set()
    load.join()
    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    copier.call("promote", "shop.", "--wait", "--timeout", "200")
    writer.join()
    assert errors == {"POLICY_VIOLATION"}
    show(f"cut-over: {written[0] - load.last_write:.1f} s from the source's last write to the target's first")


def compare(kafka: str, target: str) -> None:
    for isolation in ("read_committed", "read_uncommitted"):
        for topic in (ORDERS, JOBS, LINES, COUNTS, STOCK, CHANGELOG):
            theirs = read(kafka, topic, isolation)
            ours = [record for record in read(target, topic, isolation) if record[3] != b"the first job"]
            assert theirs
            if topic not in (STOCK, CHANGELOG):
                assert ours == theirs, topic
            elif isolation == "read_committed":
                # The clusters compact at different times, and a cleaner removes aborted records.
                assert last_per_key(ours) == last_per_key(theirs), topic
            show(f"{topic}, {isolation}: {len(theirs)} records in Kafka, {len(ours)} in Strandline")
    assert len(read(kafka, ORDERS, "read_uncommitted")) > len(read(kafka, ORDERS)), (
        "transactions were aborted"
    )
    assert len(read(kafka, STOCK)) < len(read(kafka, JOBS)) * 5, "Kafka has compacted the topic"


@pytest.fixture
def clusters(tmp_path):
    kafka = SecuredKafkaCluster(tmp_path / "kafka", int(os.environ.get("MIRROR_KAFKA_BROKERS", "3")))
    try:
        kafka.exec()
        with SecuredCluster(tmp_path / "strandline", brokers=3) as target:
            kafka.await_answers()
            prepare(kafka)
            yield kafka, target
    except KafkaUnavailableError as missing:
        pytest.skip(str(missing))
    finally:
        kafka.discard()


def test_everything_moves_with_its_offsets(clusters, tmp_path):
    kafka, target = clusters
    load, copier = Load(kafka.bootstrap), Copier(tmp_path, kafka, target)
    load.start()
    try:
        with word_count(tmp_path / "before", kafka.bootstrap) as streams:
            load.continue_for(20)
            wait_for(copier.topics)
            assert "need a password" not in copier.call("plan"), "the User billing has one"
            copier.restart()
            wait_while_running(streams, lambda: counts(kafka.bootstrap))
            for fault in (
                copier.restart,
                lambda: kafka.crash(leader(kafka.bootstrap)),
                lambda: target.signal_broker(signal.SIGKILL, leader(target.bootstrap)),
                lambda: (target.signal_broker(signal.SIGKILL, leader(target.bootstrap)), copier.restart()),
            ):
                copier.advances()
                fault()
                load.continue_for(15)
            kafka.await_answers()
            streams.kill()
        before = {group: consume({"bootstrap.servers": kafka.bootstrap}, group, 500) for group in GROUPS}
        # Kafka stores the start offset that a share group had before its last acknowledgement.
        jobs = [work(kafka.bootstrap, 10)]
        jobs.append(work(kafka.bootstrap, max(jobs[0]) + 10))
        strandline("produce", DRAINED, "--server", kafka.bootstrap, stdin="a\nb\n")
        assert work(kafka.bootstrap, 1, DRAINED) == [0, 1]
        load.continue_for(15)
        # Kafka aborts the transaction of the killed application after its timeout.
        wait_for(
            lambda: (
                not any("openTransactionOffset" in entry for entry in copier.topics()[COUNTS]["partitions"])
            )
        )
        copier.advances()
        copier.call("status")
        cut_over(copier, load, target)
        copier.call("status", "-o", "wide")
    finally:
        load.stopping.set()
        show(copier.log.read_text() if copier.log.exists() else "")
        copier.kill()
    compare(kafka.bootstrap, target.bootstrap)
    check_applications(kafka.bootstrap, target, before, jobs, tmp_path)


def check_applications(kafka: str, target: SecuredCluster, before: dict, jobs: list, directory) -> None:
    """The groups and the Streams application continue in Strandline. Only the share group may repeat records."""
    assert "retention: 30 days" in strandline("describe", ORDERS, "--server", target.bootstrap)
    copied = strandline("acls", "--server", target.bootstrap, "-o", "json")
    names = {
        (rule["resourceName"], rule["patternType"])
        for rule in json.loads(copied)["items"]
        if "billing" in rule["principal"]
    }
    assert names == {("shop.", "Prefixed")}
    orders = [record[:2] for record in read(kafka, ORDERS)]
    for group, earlier in before.items():
        assert (
            sorted(earlier + consume(target.client("billing"), group, len(orders) - len(earlier))) == orders
        )
    # By default, Kafka also delivers aborted jobs, and Strandline does not.
    committed_jobs = {record[1] for record in read(target.bootstrap, JOBS, "read_committed")}
    later = work(target.bootstrap, max(committed_jobs))
    assert (committed_jobs & {*jobs[0], *jobs[1]}) | set(later) == committed_jobs
    assert min(later) > max(jobs[0])
    strandline("produce", DRAINED, "--server", target.bootstrap, stdin="c\n")
    assert work(target.bootstrap, 2, DRAINED) == [2]

    words = Counter(word for record in read(kafka, LINES) for word in record[3].decode().split())
    counted = sum(map(len, counts(target.bootstrap).values()))
    assert 0 < counted < words.total()
    with word_count(directory / "after", target.bootstrap) as streams:
        wait_while_running(streams, lambda: sum(map(len, counts(target.bootstrap).values())) >= words.total())
    assert counts(target.bootstrap) == {word: list(range(1, total + 1)) for word, total in words.items()}
    show(
        f"Kafka Streams counted {counted} words in Kafka and {words.total() - counted} in Strandline, each once"
    )
