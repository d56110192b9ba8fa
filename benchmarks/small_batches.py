"""Measures the CPU per batch of a coordinator's replay, a cleaning and its verification, beside Apache Kafka.

    python -m benchmarks.small_batches [--batches N] [--logs NAME...] [--systems NAME...]

Each row is one partition of `__consumer_offsets`, and both systems get the same segment file. The whole log is dirty.

Strandline's code runs in this process, so the start of the cleaner's child does not count. Kafka runs as one broker.
Only its threads that load and clean count, without the JVM's compiler and collector. Kafka has no separate verification.
"""

import argparse
import asyncio
import random
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

import psutil
from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from tests.harness.log.cleaner_support import run_inline
from tests.real import earlier
from tests.real.systems import Kafka

from strandline_broker.coordinator.loading import replay_log
from strandline_broker.group.config import GroupConfig
from strandline_broker.group.records import OffsetValue, encode_offset_key, encode_offset_value
from strandline_broker.group.shard import GroupShard
from strandline_broker.log.compaction.cleaner import Cleaning, sources_of
from strandline_broker.log.compaction.cleaner_worker import InlineWorker, Job
from strandline_broker.log.compaction.marker_retention import MARKER_RETENTION_MS
from strandline_broker.log.config import LogConfig
from strandline_broker.log.integrity.verify import verify_range
from strandline_broker.log.log import Log
from strandline_broker.seams.collector import gc_disabled
from strandline_broker.seams.local_disk import LocalDisk
from strandline_protocol.batch import Record, build_batch, read_header

TOPIC = "__consumer_offsets"
SYSTEMS = ("strandline", "kafka")
DAY_MS = 86_200_000
WRITTEN_MS = int(time.time() * 1000) - 60_000
PRODUCERS = 4
DISTINCT_BATCHES = 4_000
"""A log repeats this many batches of each type, because building a batch takes longer than reading it."""
KAFKA_TIMEOUT_S = 600


class Costs(NamedTuple):
    """CPU seconds."""

    replay: float
    verification: float
    cleaning: float


def commit(group: str, partitions: range, offset: int, producer_id: int = -1) -> bytes:
    """Return the batch of an offset commit. With a producer, it has the metadata that Kafka Streams adds."""
    is_transactional = producer_id >= 0
    metadata = "AQAAAYzJ4Xw1" if is_transactional else ""
    value = encode_offset_value(OffsetValue(offset, 0, metadata, WRITTEN_MS, topic_id=UUID(int=1 << 100)))
    return build_batch(
        [
            Record(timestamp=WRITTEN_MS, key=encode_offset_key(group, "orders", index), value=value)
            for index in partitions
        ],
        leader_epoch=0,
        producer_id=producer_id,
        producer_epoch=0 if is_transactional else -1,
        base_sequence=0 if is_transactional else -1,
        transactional=is_transactional,
    )


def commit_marker(producer_id: int, delete_horizon_ms: int | None = None) -> bytes:
    return build_batch(
        [Record(timestamp=WRITTEN_MS, key=b"\0\0\0\1", value=bytes(6))],
        leader_epoch=0,
        producer_id=producer_id,
        producer_epoch=0,
        transactional=True,
        control=True,
        delete_horizon_ms=delete_horizon_ms,
    )


def exactly_once(count: int) -> Iterator[bytes]:
    """Yield 70% markers that earlier cleanings have left, and then transactions that commit three offsets each."""
    old_markers = [commit_marker(producer_id, WRITTEN_MS + DAY_MS) for producer_id in range(PRODUCERS)]
    transactions = []
    for number in range(DISTINCT_BATCHES):
        producer_id = number % PRODUCERS
        partitions = range(3 * producer_id, 3 * producer_id + 3)
        transactions += (commit("streams", partitions, number, producer_id), commit_marker(producer_id))
    transaction_batches = count * 15 // 100 * 2
    yield from islice(cycle(old_markers), count - transaction_batches)
    yield from islice(cycle(transactions), transaction_batches)


def commits(count: int) -> Iterator[bytes]:
    """Return commits of one offset each by 300 groups, whose keys are so long that the cleaner hashes them."""
    batches = [
        commit(f"billing-service-group-{number % 300}", range(1), number)
        for number in range(DISTINCT_BATCHES)
    ]
    return islice(cycle(batches), count)


def markers(count: int) -> Iterator[bytes]:
    """Return markers whose records are gone, so that the cleaning gives each one a delete horizon."""
    return islice(cycle([commit_marker(producer_id) for producer_id in range(PRODUCERS)]), count)


LOGS = {"exactly-once": exactly_once, "commits": commits, "markers": markers}


def write_segments(directory: Path, batches: Iterator[bytes]) -> None:
    """Write the batches as one segment, followed by an empty active segment."""
    directory.mkdir()
    offset = 0
    with (directory / f"{offset:020d}.log").open("wb") as file:
        for batch in map(bytearray, batches):
            batch[:8] = offset.to_bytes(8, "big")  # the base offset, which the checksum does not cover
            offset = read_header(batch).next_offset
            file.write(batch)
    (directory / f"{offset:020d}.log").touch()


async def measure_strandline(segments: Path, root: Path) -> Costs:
    shutil.copytree(segments, root / f"{TOPIC}-0")
    disk = LocalDisk(str(root))
    config = LogConfig(cleanup_policy=frozenset({"compact"}))
    log = Log.open(disk, f"{TOPIC}-0", config, now_ms=WRITTEN_MS, clean=False)
    log.sync()
    shard = GroupShard(GroupConfig(), random.Random(1))
    with ThreadPoolExecutor(1) as executor:
        started = time.process_time()
        with gc_disabled():
            await replay_log(log, shard, run_blocking=asyncio.to_thread, is_current=lambda: True)
        replayed = time.process_time()
        is_intact = await verify_range(log, 0, log.active.base_offset, executor)
        verified = time.process_time()
    assert is_intact
    cleaning_s = await asyncio.to_thread(clean, log, disk)
    return Costs(replayed - started, verified - replayed, cleaning_s)


def clean(log: Log, disk: LocalDisk) -> float:
    """Clean a log as a broker cleans this topic, and return the CPU seconds. No marker has expired, as for Kafka."""
    config = log.config
    job = Job(
        directory=log.directory,
        sources=tuple(sources_of(log, log.active.base_offset)),
        first_dirty_offset=0,
        now_ms=WRITTEN_MS,
        segment_bytes=config.segment_bytes,
        segment_index_bytes=config.segment_index_bytes,
        index_interval_bytes=config.index_interval_bytes,
        delete_retention_ms=config.delete_retention_ms,
        last_batches={entry.producer_id: (entry.last_offset, entry.epoch) for entry in log.producers},
        marker_retention_ms=MARKER_RETENTION_MS,
    )
    started = time.process_time()
    run_inline(Cleaning(log, job, InlineWorker(disk)))
    return time.process_time() - started


def measure_kafka(segments: Path, root: Path) -> Costs:
    """Start Kafka on the log with its cleaner held back, and release the cleaner once the coordinator serves."""
    settings = {
        "offsets.topic.num.partitions": "1",
        "log.cleaner.backoff.ms": "500",
        "log.cleaner.min.compaction.lag.ms": str(DAY_MS),
    }
    kafka = Kafka(root, config=settings)
    kafka.prepare()
    try:
        kafka.start()
        await_coordinator(kafka)  # which creates the topic
        kafka.stop()
        directory = kafka.log_directory(TOPIC, 0)
        for path in directory.glob("0*"):
            path.unlink()
        shutil.copytree(segments, directory, dirs_exist_ok=True)
        kafka.start()
        await_coordinator(kafka)
        # The loader has a scheduler of its own. The other schedulers' threads have the same name, and are nearly idle.
        replay_s = max(threads_cpu_s(kafka, "kafka-scheduler"))
        idle_s = sum(threads_cpu_s(kafka, "kafka-log-clean"))
        release_cleaner(kafka)
        checkpoint = directory.parent / "cleaner-offset-checkpoint"
        end_offset = int(max(segments.glob("*.log")).stem)
        wait_for(lambda: f"{TOPIC} 0 {end_offset}" in checkpoint.read_text())
        return Costs(replay_s, 0.0, sum(threads_cpu_s(kafka, "kafka-log-clean")) - idle_s)
    finally:
        kafka.discard()


def await_coordinator(kafka: Kafka) -> None:
    consumer = Consumer({"bootstrap.servers": kafka.bootstrap, "group.id": "streams", "log_level": 0})

    def is_serving() -> bool:
        try:
            consumer.committed([TopicPartition("orders", 0)], timeout=10)
        except KafkaException:
            return False
        return True

    try:
        wait_for(is_serving)
    finally:
        consumer.close()


def release_cleaner(kafka: Kafka) -> None:
    entry = ConfigEntry("min.compaction.lag.ms", "0", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.TOPIC, TOPIC, incremental_configs=[entry])
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap, "log_level": 0})
    admin.incremental_alter_configs([resource])[resource].result(KAFKA_TIMEOUT_S)


def wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + KAFKA_TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"Kafka has not loaded or cleaned the log within {KAFKA_TIMEOUT_S} s")
        time.sleep(0.2)


def threads_cpu_s(kafka: Kafka, name: str) -> list[float]:
    """Return the CPU time of each thread with a name, which Linux cuts to 15 characters."""
    seconds = []
    for thread in psutil.Process(kafka.main_pid).threads():
        try:
            thread_name = Path(f"/proc/{kafka.main_pid}/task/{thread.id}/comm").read_text().strip()
        except FileNotFoundError, ProcessLookupError:
            continue  # the thread has exited
        if thread_name == name:
            seconds.append(thread.user_time + thread.system_time)
    assert seconds, f"Kafka has no thread {name}"
    return seconds


def print_row(log_name: str, system: str, costs: Costs, batches: int) -> None:
    replay, verification, cleaning = (seconds / batches * 1e6 for seconds in costs)
    shown_verification = f"{verification:.2f}" if verification else "none"
    cells = (
        log_name,
        system,
        f"{replay:.2f}",
        shown_verification,
        f"{cleaning:.2f}",
        f"{verification + cleaning:.2f}",
    )
    print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--batches", type=int, default=200_000, help="batches in each log")
    parser.add_argument("--logs", nargs="+", choices=LOGS, default=list(LOGS))
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    arguments = parser.parse_args()
    print(
        f"Microseconds of CPU per batch, for {arguments.batches:,} batches, with the {earlier.SCANNER_FORM} scanner\n"
    )
    print(
        "| log | system | replay | verification | cleaning | verification and cleaning |\n|---|---|---|---|---|---|"
    )
    for name in arguments.logs:
        with tempfile.TemporaryDirectory() as directory:
            root = Path(directory)
            segments = root / "segments"
            write_segments(segments, LOGS[name](arguments.batches))
            if "strandline" in arguments.systems:
                costs = asyncio.run(measure_strandline(segments, root / "strandline"))
                print_row(name, "Strandline", costs, arguments.batches)
            if "kafka" in arguments.systems:
                print_row(name, "Kafka", measure_kafka(segments, root / "kafka"), arguments.batches)


if __name__ == "__main__":
    main()
