"""Kafka Streams and Kafka Connect with exactly-once guarantees, killed again and again: minutes, so CI leaves them out."""

import json
import os
import random
import sys
import time
import urllib.error
import urllib.request
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import Producer
from tests.crash.kill_load import end_offsets
from tests.crash.transactions import committed_reader, read_all
from tests.foreign.cluster import Cluster, meanwhile
from tests.real.dev_cluster import DevCluster
from tests.real.kafka.java_programs import JavaProgram
from tests.real.ports import reserve_ports
from tests.real.systems import HOST

pytestmark = pytest.mark.foreign
PATIENCE_S = 300.0
PARTITIONS = 3
WORDS = [f"word-{number}" for number in range(40)]


@pytest.fixture
def rng() -> random.Random:
    """Random numbers whose seed `pytest -rP` shows; FOREIGN_SEED repeats them."""
    seed = int(os.environ.get("FOREIGN_SEED") or random.SystemRandom().randrange(1 << 32))
    sys.stdout.write(f"FOREIGN_SEED={seed}\n")
    return random.Random(seed)


@pytest.fixture(params=["three brokers", "defaults on 1", "defaults on 3"])
def target(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """The tuned cluster of this tier, or `strandline dev` with default settings, on which a program is killed only once."""
    if request.param == "three brokers":
        yield Cluster(request.getfixturevalue("three_brokers").bootstrap, None, 3)
        return
    size = int(request.param[-1])
    with DevCluster(tmp_path / "data", brokers=size) as brokers:
        yield Cluster(brokers.bootstrap, None, size)


@pytest.fixture
def max_kills(request: pytest.FixtureRequest) -> int:
    return 10 if request.node.callspec.params["target"] == "three brokers" else 1


def kill_again_and_again(
    program: JavaProgram, times: int, cluster: Cluster, topic: str, partitions: int, rng: random.Random
) -> None:
    """Kill a program that writes to a topic at random moments, most of them after it has written something."""
    reader = committed_reader(cluster.bootstrap)
    try:
        for _ in range(times):
            before = end_offsets(reader, partitions, topic)
            if rng.random() < 0.8:
                await_done(program, lambda before=before: end_offsets(reader, partitions, topic) != before)
            program.run_for(rng.uniform(0, 5))
            program.kill()
            program.start()
    finally:
        reader.close()


def await_done(program: JavaProgram, done: Callable[[], bool]) -> None:
    """Wait until something is done; the program must go on."""
    deadline = time.monotonic() + PATIENCE_S
    while not done():
        program.check()
        assert time.monotonic() < deadline, program.said()
        time.sleep(0.2)


def test_kafka_streams_counts_each_word_once(
    target: Cluster, max_kills: int, tmp_path: Path, rng: random.Random
) -> None:
    """With a state store, and killed up to ten times: each count of each word is there once, in order."""
    lines, counts = (target.new_topic(partitions=PARTITIONS) for _ in range(2))
    settings = {
        "application.id": f"word-count-{uuid.uuid4().hex[:8]}",
        "bootstrap.servers": target.bootstrap,
        "processing.guarantee": "exactly_once_v2",
        "state.dir": str(tmp_path / "state"),
        "num.stream.threads": "2",
        "statestore.cache.max.bytes": "0",  # every count is written, not only the last one of a transaction
        "consumer.session.timeout.ms": "6000",
        "default.key.serde": "org.apache.kafka.common.serialization.Serdes$StringSerde",
        "default.value.serde": "org.apache.kafka.common.serialization.Serdes$StringSerde",
    }
    producer = Producer({"bootstrap.servers": target.bootstrap, "enable.idempotence": True})
    written: Counter[str] = Counter()

    def write() -> None:
        words = rng.choices(WORDS, k=4)
        written.update(words)
        producer.produce(lines, " ".join(words), partition=rng.randrange(PARTITIONS))
        producer.poll(0.02)

    chance = random.Random(rng.random())  # the other one is in use in the thread
    with JavaProgram(tmp_path, "WordCount", settings, lines, counts) as program:
        with meanwhile(write):
            kill_again_and_again(program, max_kills, target, counts, PARTITIONS, chance)
        assert producer.flush(PATIENCE_S) == 0
        await_done(program, lambda: len(read_all(target.bootstrap, counts, PARTITIONS)) >= written.total())

    found: dict[str, list[int]] = defaultdict(list)
    for message in read_all(target.bootstrap, counts, PARTITIONS):
        found[(message.key() or b"").decode()].append(int(message.value() or b""))
    assert found == {word: list(range(1, count + 1)) for word, count in written.items()}


def test_kafka_connect_brings_each_line_once(
    target: Cluster, max_kills: int, tmp_path: Path, rng: random.Random
) -> None:
    """Connect with `exactly.once.source.support` reads a file that grows, and is killed up to three times."""
    topic = target.new_topic()
    port, name = reserve_ports(), f"connect-{uuid.uuid4().hex[:8]}"
    settings = {
        "bootstrap.servers": target.bootstrap,
        "group.id": name,
        "listeners": f"http://{HOST}:{port}",
        "exactly.once.source.support": "enabled",
        "scheduled.rebalance.max.delay.ms": "0",
        "session.timeout.ms": "6000",
        "heartbeat.interval.ms": "2000",
        "offset.flush.interval.ms": "1000",
        "offset.storage.partitions": "3",
        "status.storage.partitions": "1",
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
    }
    for kind in ("config", "offset", "status"):
        settings |= {f"{kind}.storage.topic": f"{name}-{kind}", f"{kind}.storage.replication.factor": "-1"}
    file = tmp_path / "lines.txt"
    connector = {
        "connector.class": "org.apache.kafka.connect.file.FileStreamSourceConnector",
        "exactly.once.support": "required",
        "file": str(file),
        "topic": topic,
        "batch.size": "100",
    }
    lines: list[bytes] = []
    with file.open("wb", buffering=0) as growing:

        def write() -> None:
            lines.append(b"line %d" % len(lines))
            growing.write(lines[-1] + b"\n")
            time.sleep(0.05)

        with JavaProgram(tmp_path, "org.apache.kafka.connect.cli.ConnectDistributed", settings) as program:
            await_done(program, lambda: configured(port, "lines", connector))
            with meanwhile(write):
                kill_again_and_again(program, min(3, max_kills), target, topic, 1, rng)
            await_done(program, lambda: len(read_all(target.bootstrap, topic, 1)) >= len(lines))
    assert [message.value() for message in read_all(target.bootstrap, topic, 1)] == lines


def configured(port: int, name: str, connector: dict[str, str]) -> bool:
    """Give Kafka Connect a connector; return False while it does not take it yet."""
    request = urllib.request.Request(
        f"http://{HOST}:{port}/connectors/{name}/config",
        json.dumps(connector).encode(),
        {"Content-Type": "application/json"},
        method="PUT",
    )
    try:
        urllib.request.urlopen(request, timeout=60).close()
    except urllib.error.HTTPError as refused:
        with refused:
            if refused.code == 400:
                pytest.fail(refused.read().decode())
        return False
    except OSError:
        return False
    return True
