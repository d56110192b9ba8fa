"""One transactional client: `python -m tests.crash.transaction_worker SPEC`, started by `transactions`.

SPEC is a `ClientSpec` as JSON. A writer writes transactions to random partitions. A copier is a group member that copies
those records to another topic, with its offsets in the same transactions. Both abort some transactions. On an error they
retry, abort or exit, as librdkafka's documentation prescribes, and the harness replaces a process that exits. They accept
`finish` on standard input, and exit immediately when it closes. They write a line to a journal (`storm_journal.Journal`)
before and after each request, so that the history is complete when the process is killed:

| event | further fields |
|---|---|
| ready | the time at which the initialization began |
| begin | transaction, [partition of each record, ...] |
| commit, committed, abort, aborted | transaction |
| fatal | error |
"""

import json
import os
import random
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from tests.checks.history import Key
from tests.crash.kill_load import CLIENT, encode
from tests.crash.storm_journal import Journal
from tests.crash.storm_worker import Control

WRITTEN, COPIED, GROUP = "written", "copied", "copiers"
TIMEOUT_MS = 10_000
"""The timeout after which the coordinator aborts a transaction."""
PATIENCE_S = 60.0
"""How long a request is retried."""
SEEK_ATTEMPTS = 10
_ABORTED_SHARE = 0.15


@dataclass(frozen=True, slots=True)
class ClientSpec:
    """The configuration of one process. Each process of a transactional id has a new `name`."""

    bootstrap: str
    transactional_id: str
    name: str
    copies: bool
    partitions: int
    seed: str
    journal: str

    def to_json(self) -> str:
        """Return the command line argument."""
        return json.dumps(asdict(self))


class AbortedError(Exception):
    """The transaction could not continue and was aborted."""


class Client:
    """A transactional producer, with the operations that writers and copiers share."""

    def __init__(self, spec: ClientSpec, control: Control) -> None:
        self.spec = spec
        self.control = control
        self.rng = random.Random(spec.seed)
        self.journal = Journal(Path(spec.journal))
        self.producer = Producer(
            {
                **CLIENT,
                "bootstrap.servers": spec.bootstrap,
                "client.id": spec.name,
                "transactional.id": spec.transactional_id,
                "transaction.timeout.ms": TIMEOUT_MS,
                "error_cb": lambda _: None,  # without one, `poll` raises nothing
                "linger.ms": self.rng.choice((0, 5)),
                "batch.num.messages": self.rng.choice((2, 20, 10_000)),
            }
        )
        self._number = 0
        began_at = time.monotonic()
        self.retry(self.producer.init_transactions)
        self.note("ready", began_at)

    def note(self, event: str, *fields: object) -> None:
        """Write a line into the journal."""
        self.journal.write(event, self.spec.name, *fields)

    def retry(self, request: Callable[..., None], *arguments: object) -> None:
        """Retry a request until it succeeds. Raises KafkaException if the error is not retriable."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                return request(*arguments, 10.0)
            except KafkaException as error:
                if not error.args[0].retriable() or time.monotonic() > deadline:
                    raise

    def run(self, partitions: list[int], fill: Callable[[str], None]) -> None:
        """Run one transaction, whose records `fill` sends. Raises AbortedError, or KafkaException after a fatal error."""
        try:
            self._run(partitions, fill)
        except KafkaException as error:
            if error.args[0].code() in (KafkaError._FATAL, KafkaError._STATE):
                # These errors mean only that the producer failed in the background. `poll` raises the cause.
                self.producer.poll(1.0)
            raise

    def _run(self, partitions: list[int], fill: Callable[[str], None]) -> None:
        self._number += 1
        name = f"{self.spec.name}.{self._number}"
        self.note("begin", name, partitions)
        self.producer.begin_transaction()
        try:
            fill(name)
            if self.rng.random() < _ABORTED_SHARE:
                self._abort(name)
            self.note("commit", name)
            self.retry(self.producer.commit_transaction)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self.note("error", error.args[0].name())
            self._abort(name)
        self.note("committed", name)

    def _abort(self, name: str) -> None:
        self.note("abort", name)
        self.retry(self.producer.abort_transaction)
        self.note("aborted", name)
        raise AbortedError

    def send(self, topic: str, value: bytes | None, partition: int) -> None:
        """Hand a record to the producer, whose queue is longer than any transaction here."""
        self.producer.produce(topic, value, partition=partition)
        self.producer.poll(0)


def write(client: Client) -> None:
    """Write transactions until told to finish."""
    spec, rng = client.spec, client.rng
    while not client.control.finish.is_set():
        partitions = [rng.randrange(spec.partitions) for _ in range(rng.choice((1, 5, 40)))]

        def fill(name: str, partitions: list[int] = partitions) -> None:
            for number, partition in enumerate(partitions):
                client.send(WRITTEN, encode(Key(name, number)), partition)
                if rng.random() < 0.02:
                    time.sleep(rng.uniform(0, 0.2))  # faults hit open transactions, too

        try:
            client.run(partitions, fill)
        except AbortedError:
            continue
        time.sleep(rng.uniform(0, 0.1))


def copy(client: Client) -> None:
    """Copy records as a member of the group until told to finish."""
    consumer = Consumer(
        {
            **CLIENT,
            "bootstrap.servers": client.spec.bootstrap,
            "client.id": client.spec.name,
            "group.id": GROUP,
            "isolation.level": "read_committed",
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "session.timeout.ms": 6000,
            "fetch.wait.max.ms": 100,
            "partition.assignment.strategy": "cooperative-sticky",
        }
    )
    consumer.subscribe([WRITTEN])
    while not client.control.finish.is_set():
        messages = [m for m in consumer.consume(client.rng.choice((1, 20, 200)), 0.3) if m.error() is None]
        if messages:
            _copy(client, consumer, messages)
    consumer.close()


def _copy(client: Client, consumer: Consumer, messages: list[Message]) -> None:
    first: dict[int, TopicPartition] = {}
    after: dict[int, TopicPartition] = {}
    for message in messages:
        partition, offset = message.partition(), message.offset()
        assert partition is not None
        assert offset is not None
        first.setdefault(partition, TopicPartition(WRITTEN, partition, offset))
        after[partition] = TopicPartition(WRITTEN, partition, offset + 1)

    def fill(_name: str) -> None:
        for message in messages:
            client.send(COPIED, message.value(), message.partition() or 0)
        client.retry(
            client.producer.send_offsets_to_transaction,
            list(after.values()),
            consumer.consumer_group_metadata(),
        )

    try:
        client.run([message.partition() or 0 for message in messages], fill)
    except AbortedError:
        for position in first.values():
            seek_back(consumer, position)


def seek_back(consumer: Consumer, position: TopicPartition) -> None:
    """Return to the first record of an aborted batch. Raises KafkaException if the consumer would skip that batch."""
    for attempts_left in reversed(range(SEEK_ATTEMPTS)):
        try:
            consumer.seek(position)
        except KafkaException as error:
            if position.partition not in {assigned.partition for assigned in consumer.assignment()}:
                return  # The partition's next owner starts at the committed offset.
            # librdkafka drops a seek that the pause at the start of a rebalance has overtaken.
            if error.args[0].code() != KafkaError._OUTDATED or not attempts_left:
                raise
        else:
            return


def main() -> None:
    """Run the process."""
    spec = ClientSpec(**json.loads(sys.argv[1]))
    control = Control()
    threading.Thread(target=control.follow, daemon=True).start()
    journal = Journal(Path(spec.journal))
    try:
        client = Client(spec, control)
        (copy if spec.copies else write)(client)
    except KafkaException as error:
        cause = error.args[0]
        name = cause.name() if isinstance(cause, KafkaError) else repr(error)
        journal.write("fatal", spec.name, name, str(error))
        # Leaving this block would free the unclosed consumer, and librdkafka can hang while it destroys one.
        os._exit(3)
    # Exit without waiting for the clients' background threads.
    os._exit(0)


if __name__ == "__main__":
    main()
