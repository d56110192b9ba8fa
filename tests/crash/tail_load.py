"""A plain producer that keeps many partitions active, and a consumer that commits its offsets.

They run as `python -m tests.crash.tail_load BOOTSTRAP JOURNAL PARTITIONS`, and write each acknowledgement to the journal.
After a restore, `Contents.has` shows whether the record or commit of an acknowledgement has survived.
"""

import contextlib
import itertools
import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import KafkaError, Message, Producer, TopicPartition
from tests.crash.kill_load import CLIENT
from tests.crash.point_load import TIMEOUT_S
from tests.crash.transactions import committed_reader, read_all
from tests.real.clients.offsets import committed_offsets
from tests.real.waiting import wait_for

TOPIC, GROUP = "orders", "shipping"
RECORD, COMMIT = "record", "offset commit"
_RECORDS_PER_S = 100
_VALUE_BYTES = 200
_COMMIT_INTERVAL_S = 0.5


class Ack(NamedTuple):
    """One line of the journal."""

    at: float
    """The Unix time at which the client received the acknowledgement."""
    kind: str
    partition: int
    offset: int
    value: str = ""
    """A commit has none."""


class Contents(NamedTuple):
    """What a cluster has of this load."""

    values: Mapping[tuple[int, int], str]
    """By partition and offset."""
    committed: Mapping[int, int]
    """The group's offsets by partition."""

    def has(self, ack: Ack) -> bool:
        if ack.kind == COMMIT:
            return self.committed[ack.partition] >= ack.offset
        return self.values.get((ack.partition, ack.offset)) == ack.value


def _produce(settings: dict, partitions: int, note: Callable[[Ack], None]) -> None:
    def note_delivery(error: KafkaError | None, message: Message) -> None:
        if error is None:
            note(Ack(time.time(), RECORD, message.partition(), message.offset(), message.value().decode()))

    producer, began_at = Producer(settings | {"enable.idempotence": True}), time.monotonic()
    for number in itertools.count():
        while (early_s := began_at + number / _RECORDS_PER_S - time.monotonic()) > 0:
            producer.poll(max(early_s, 0.001))
        value = f"{time.time_ns():0{_VALUE_BYTES}}"
        producer.produce(TOPIC, value, partition=number % partitions, on_delivery=note_delivery)
        producer.poll(0)


def _consume(bootstrap: str, partitions: int, note: Callable[[Ack], None]) -> None:
    consumer = committed_reader(bootstrap, GROUP)
    consumer.assign([TopicPartition(TOPIC, index) for index in range(partitions)])
    while True:
        messages = consumer.consume(10_000, _COMMIT_INTERVAL_S)
        offsets = {message.partition(): message.offset() + 1 for message in messages if not message.error()}
        if not offsets:
            continue
        positions = [TopicPartition(TOPIC, *entry) for entry in offsets.items()]
        for result in consumer.commit(offsets=positions, asynchronous=False):
            if result.error is None:
                note(Ack(time.time(), COMMIT, result.partition, result.offset))


def run_clients(bootstrap: str, journal: Path, partitions: int) -> None:
    """Produce and consume until killed."""
    lock = threading.Lock()
    with journal.open("a", buffering=1) as lines:

        def note(ack: Ack) -> None:
            with lock:
                lines.write(json.dumps(ack) + "\n")

        settings = CLIENT | {"bootstrap.servers": bootstrap}
        threading.Thread(target=_produce, args=(settings, partitions, note), daemon=True).start()
        _consume(bootstrap, partitions, note)


@contextlib.contextmanager
def clients(bootstrap: str, journal: Path, partitions: int) -> Iterator[None]:
    """Run the clients during the block, which begins after their first commit. They are then killed."""
    journal.touch()
    command = [sys.executable, "-m", __spec__.name, bootstrap, str(journal), str(partitions)]
    with subprocess.Popen(command) as process:
        try:
            wait_for(lambda: COMMIT in journal.read_text() or process.poll() is not None)
            assert process.poll() is None, "the clients have exited"
            yield
        finally:
            process.kill()


def read_journal(journal: Path) -> list[Ack]:
    # The kill may have cut the last line.
    return [Ack(*json.loads(line)) for line in journal.read_text().split("\n")[:-1]]


def read_contents(bootstrap: str, partitions: int) -> Contents:
    """Read the topic and the group's offsets, while the clients are not running."""
    messages = read_all(bootstrap, TOPIC, partitions)
    with contextlib.closing(committed_reader(bootstrap, GROUP)) as consumer:
        requested = [TopicPartition(TOPIC, index) for index in range(partitions)]
        offsets = committed_offsets(consumer, requested, TIMEOUT_S)
    values = {(message.partition(), message.offset()): message.value().decode() for message in messages}
    return Contents(values, offsets)


if __name__ == "__main__":
    run_clients(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]))
