"""Compares the CPU per GB of `strandline mirror run` and MirrorMaker 2: `python -m benchmarks.mirror`.

Both copy the same backlog from one Kafka broker to one Strandline broker, without TLS. The records are uncompressed, in
batches of the Java producer's default size. The first fifth warms the copier up and is not measured, so MirrorMaker's
start and most of its JIT compilation do not count.
"""

from __future__ import annotations

import random
import subprocess
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]

from benchmarks import processes
from benchmarks.kafka_jars import KAFKA_VERSION, REPOSITORY, java_command
from benchmarks.systems import Broker, Kafka, Strandline, strandline_executable

TOPIC = "backlog"
PARTITIONS = 6
RECORDS = 1_250_000
RECORD_BYTES = 1000
_BATCH_BYTES = 16_384
_TIMEOUT_S = 1200.0
_LIBRARIES = REPOSITORY / "tests" / "foreign" / "programs" / "pom.xml"
_INTERNAL_TOPICS = (
    "checkpoints.topic",
    "heartbeats.topic",
    "offset-syncs.topic",
    "config.storage",
    "offset.storage",
    "status.storage",
)


def fill(bootstrap: str) -> None:
    """Create the topic and write the backlog."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(TOPIC, PARTITIONS)], request_timeout=_TIMEOUT_S)[TOPIC].result()
    producer = Producer(
        {"bootstrap.servers": bootstrap, "batch.size": _BATCH_BYTES, "enable.idempotence": True}
    )
    value = random.Random(0).randbytes(RECORD_BYTES)
    for number in range(RECORDS):
        producer.produce(TOPIC, value, partition=number % PARTITIONS)
        if number % 50_000 == 0:
            producer.flush(_TIMEOUT_S)
    if producer.flush(_TIMEOUT_S):
        raise SystemExit("the backlog was not written")


def copier_command(directory: Path, source: Broker, target: Broker) -> list[str]:
    """Return the command line of Strandline's copier."""
    manifest = directory / "mirror.yaml"
    manifest.write_text(f"kind: Mirror\nspec: {{topics: [{{name: {TOPIC}}}]}}\n")
    clusters = ("--source", source.bootstrap, "--server", target.bootstrap)
    return [strandline_executable(), "mirror", "run", "-f", str(manifest), *clusters]


def mirror_maker_command(directory: Path, source: Broker, target: Broker) -> list[str]:
    """Return the command line of MirrorMaker, with its default clients and the JVM options of its start script."""
    settings = {
        "clusters": "kafka, strandline",
        "kafka.bootstrap.servers": source.bootstrap,
        "strandline.bootstrap.servers": target.bootstrap,
        "kafka->strandline.enabled": "true",
        "topics": TOPIC,
        "emit.heartbeats.enabled": "false",
        "sync.topic.acls.enabled": "false",
        "replication.factor": "1",
        **{f"{name}.replication.factor": "1" for name in _INTERNAL_TOPICS},
    }
    file = directory / "mm2.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    jvm = ("-Xms256M", "-Xmx2G", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20")
    return java_command("org.apache.kafka.connect.mirror.MirrorMaker", [str(file)], jvm=jvm, pom=_LIBRARIES)


def copied_records(consumer: Consumer, topic: str) -> int:
    """Return the number of records in the target's topic, or 0 while it is being created."""
    try:
        return sum(
            consumer.get_watermark_offsets(TopicPartition(topic, index), 5)[1] for index in range(PARTITIONS)
        )
    except KafkaException:
        return 0


def measure(label: str, command: Sequence[str], topic: str, source: Broker, target: Broker) -> float:
    """Run a copier to the end of the backlog, print its row, and return its CPU seconds per GB."""
    settings = {"bootstrap.servers": target.bootstrap, "group.id": "benchmark", "log_level": 0}
    deadline = time.monotonic() + _TIMEOUT_S
    with (
        (target.directory / f"{topic}.log").open("wb") as log,
        subprocess.Popen(command, stdout=log, stderr=log) as copier,
        closing(Consumer(settings)) as consumer,
    ):
        samples = []
        try:
            for goal in (RECORDS // 5, RECORDS):
                while (count := copied_records(consumer, topic)) < goal:
                    if copier.poll() is not None or time.monotonic() > deadline:
                        raise SystemExit(f"{label} has not finished:\n{Path(log.name).read_text()[-3000:]}")
                    time.sleep(0.1)
                trees = [copier.pid], source.broker_pids(), target.broker_pids()
                samples.append((count * RECORD_BYTES / 1e9, *map(processes.cpu_s, trees)))
            memory_mb = processes.memory([copier.pid]).rss / 1e6
        finally:
            copier.kill()
    size_gb, *cpu_s = (after - before for before, after in zip(*samples, strict=True))
    own, theirs, ours = (seconds / size_gb for seconds in cpu_s)
    print(f"{label:<22}{size_gb:>6.2f}{own:>10.2f}{theirs:>10.2f}{ours:>10.2f}{memory_mb:>12.0f}")
    return own


def main() -> None:
    """Print the CPU seconds per GB of each copier and of the two brokers."""
    with tempfile.TemporaryDirectory(prefix="mirror-", dir=REPOSITORY / ".cache") as name:
        directory = Path(name)
        source = Kafka(directory / "kafka")
        target = Strandline(directory / "strandline", config={"auto.create.topics.enable": "false"})
        try:
            for broker in (source, target):
                broker.prepare()
                broker.start()
            fill(source.bootstrap)
            print(f"{'CPU s per GB':<22}{'GB':>6}{'copier':>10}{'source':>10}{'target':>10}{'copier MB':>12}")
            ours = measure(
                "strandline mirror", copier_command(directory, source, target), TOPIC, source, target
            )
            command = mirror_maker_command(directory, source, target)
            theirs = measure(f"MirrorMaker {KAFKA_VERSION}", command, f"kafka.{TOPIC}", source, target)
            print(f"the copier needs {ours / theirs:.2f} times MirrorMaker's CPU")
        finally:
            for broker in (source, target):
                broker.discard()


if __name__ == "__main__":
    main()
