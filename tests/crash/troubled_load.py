"""Topics that are hard to back up: a backfill, a long transaction, eager compaction, and a topic that goes offline.

Their clients run as `python -m tests.crash.troubled_load BOOTSTRAP JOURNAL MEGABYTES_PER_S COMMIT_INTERVAL_S`. Each line of
the journal is a `Progress`.
"""

import contextlib
import itertools
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from confluent_kafka import KafkaError, Message, Producer
from confluent_kafka.admin import NewTopic
from tests.crash.kill_load import CLIENT
from tests.crash.point_load import PARTITIONS
from tests.real.waiting import wait_for

BACKFILL, CHECKPOINTS, TABLE, FORGOTTEN = "backfill", "checkpoints", "table", "forgotten"
OFFLINE_BROKER = 2
_ONE_REPLICA = {"min.insync.replicas": "1"}
_BACKFILL_CONFIG = {"segment.bytes": str(64 << 20), "retention.bytes": str(1 << 30), **_ONE_REPLICA}
_EAGER_COMPACTION = {
    "cleanup.policy": "compact",
    "segment.ms": "100",
    "min.cleanable.dirty.ratio": "0.01",
    "delete.retention.ms": "100",
}
_VALUE_BYTES = 250_000
"""Large records keep the producer's share of the CPU small."""
_TRANSACTION_TIMEOUT_MS = 900_000


@dataclass
class Progress:
    """What the brokers have acknowledged so far."""

    elapsed_s: float = 0.0
    backfill_bytes: int = 0
    table_records: int = 0
    committed_checkpoint_records: int = 0


def new_topics() -> list[NewTopic]:
    """Return the topics. `FORGOTTEN` is offline while `OFFLINE_BROKER` is unavailable."""
    return [
        NewTopic(BACKFILL, 1, replica_assignment=[[0]], config=_BACKFILL_CONFIG),
        NewTopic(FORGOTTEN, 1, replica_assignment=[[OFFLINE_BROKER]], config=_ONE_REPLICA),
        NewTopic(CHECKPOINTS, PARTITIONS, 3),
        NewTopic(TABLE, 1, 3, config=_EAGER_COMPACTION),
    ]


def _backfill(settings: dict, bytes_per_s: float, progress: Progress) -> None:
    def note_delivery(error: KafkaError | None, _: Message) -> None:
        progress.backfill_bytes += 0 if error else _VALUE_BYTES

    producer = Producer(settings | {"linger.ms": 50, "queue.buffering.max.kbytes": 256 << 10})
    value, began_at = os.urandom(_VALUE_BYTES), time.monotonic()
    for number in itertools.count():
        time.sleep(max(0, began_at + number * _VALUE_BYTES / bytes_per_s - time.monotonic()))
        producer.poll(0)
        with contextlib.suppress(BufferError):  # The run reports the lower rate.
            producer.produce(BACKFILL, value, on_delivery=note_delivery)


def _write_checkpoints(settings: dict, commit_interval_s: float, progress: Progress) -> None:
    """Write a record each second, and commit as rarely as a Flink job with long checkpoints."""
    producer = Producer(
        settings | {"transactional.id": CHECKPOINTS, "transaction.timeout.ms": _TRANSACTION_TIMEOUT_MS}
    )
    producer.init_transactions()
    count = 0
    while True:
        producer.begin_transaction()
        commit_at = time.monotonic() + commit_interval_s
        while time.monotonic() < commit_at:
            producer.produce(CHECKPOINTS, str(count), partition=count % PARTITIONS)
            count += 1
            time.sleep(1)
        producer.commit_transaction()
        progress.committed_checkpoint_records = count


def _write_table(settings: dict, progress: Progress) -> None:
    """Write each key, and then its tombstone."""
    producer = Producer(settings)
    for number in itertools.count():
        producer.produce(TABLE, None if number % 2 else b"value", key=str(number // 2))
        producer.flush()
        progress.table_records += 1
        time.sleep(0.3)


def run_clients(bootstrap: str, journal: Path, megabytes_per_s: float, commit_interval_s: float) -> None:
    """Write until killed, or until a client fails."""
    settings = CLIENT | {"bootstrap.servers": bootstrap, "enable.idempotence": True}
    progress, began_at = Progress(), time.monotonic()
    threads = [
        threading.Thread(target=_backfill, args=(settings, megabytes_per_s * 1e6, progress), daemon=True),
        threading.Thread(
            target=_write_checkpoints, args=(settings, commit_interval_s, progress), daemon=True
        ),
        threading.Thread(target=_write_table, args=(settings, progress), daemon=True),
    ]
    for thread in threads:
        thread.start()
    with journal.open("a", buffering=1) as lines:
        while all(thread.is_alive() for thread in threads):
            time.sleep(1)
            progress.elapsed_s = time.monotonic() - began_at
            lines.write(json.dumps(asdict(progress)) + "\n")


@contextlib.contextmanager
def clients(
    bootstrap: str, journal: Path, megabytes_per_s: float, commit_interval_s: float
) -> Iterator[subprocess.Popen]:
    """Run the clients during the block. They are then killed."""
    journal.touch()
    arguments = map(str, (bootstrap, journal, megabytes_per_s, commit_interval_s))
    with subprocess.Popen([sys.executable, "-m", __spec__.name, *arguments]) as process:
        try:
            wait_for(lambda: "\n" in journal.read_text())
            yield process
        finally:
            process.kill()


def read_journal(journal: Path) -> list[Progress]:
    # The kill may have cut the last line.
    return [Progress(**json.loads(line)) for line in journal.read_text().split("\n")[:-1]]


if __name__ == "__main__":
    run_clients(sys.argv[1], Path(sys.argv[2]), float(sys.argv[3]), float(sys.argv[4]))
