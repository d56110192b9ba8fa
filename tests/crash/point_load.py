"""Two exactly-once applications, and the check of their results after a restore.

The *bank* reads transfers from `requests`. One transaction writes a batch of them to `debits` and `credits`, and commits
their offsets. It runs as `python -m tests.crash.point_load BOOTSTRAP JOURNAL`, and also writes the input of both
applications. The other application is Kafka Streams' WordCount, with a repartition topic and a state store.
"""

import contextlib
import json
import random
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

from confluent_kafka import KafkaException, Producer, TopicPartition
from tests.crash.kill_load import CLIENT
from tests.crash.transactions import await_ends, committed_reader, read_all
from tests.real.clients.offsets import committed_offsets
from tests.real.kafka.java_programs import JavaProgram

TOPICS = ("requests", "debits", "credits", "lines", "counts")
PARTITIONS = 3
GROUP = "bank"
WORDS = [f"word{number}" for number in range(20)]
TIMEOUT_S = 180.0
_ACCOUNTS = 50
_INPUTS_PER_TRANSACTION = 5
_PAUSE_S = 0.03


def run_bank(bootstrap: str, journal: Path) -> None:
    """Transfer until killed. Each line of the journal has the time of a confirmed commit, and its transfers."""
    settings = CLIENT | {"bootstrap.servers": bootstrap, "enable.idempotence": True}
    inputs, results = Producer(settings), Producer(settings | {"transactional.id": GROUP})
    results.init_transactions()
    consumer = committed_reader(bootstrap, GROUP)
    partitions = [TopicPartition("requests", index) for index in range(PARTITIONS)]
    consumer.assign(partitions)
    with journal.open("a", buffering=1) as lines:
        while True:
            for _ in range(_INPUTS_PER_TRANSACTION):
                accounts = random.sample(range(_ACCOUNTS), 2)
                transfer = {"id": time.time_ns(), "accounts": accounts, "amount": random.randint(1, 1000)}
                inputs.produce("requests", json.dumps(transfer), partition=random.randrange(PARTITIONS))
                inputs.produce(
                    "lines", " ".join(random.choices(WORDS, k=2)), partition=random.randrange(PARTITIONS)
                )
            inputs.poll(_PAUSE_S)
            requests = [message for message in consumer.consume(100, 0) if message.error() is None]
            if not requests:
                continue
            results.begin_transaction()
            transfers = [json.loads(message.value()) for message in requests]
            for message, transfer in zip(requests, transfers, strict=True):
                for topic, account in zip(("debits", "credits"), transfer["accounts"], strict=True):
                    results.produce(topic, message.value(), partition=account % PARTITIONS)
            offsets = {message.partition(): message.offset() + 1 for message in requests}
            results.send_offsets_to_transaction(
                [TopicPartition("requests", *entry) for entry in offsets.items()],
                consumer.consumer_group_metadata(),
            )
            results.commit_transaction()
            lines.write(json.dumps([time.time(), [transfer["id"] for transfer in transfers]]) + "\n")


@contextlib.contextmanager
def bank(bootstrap: str, journal: Path) -> Iterator[None]:
    """Run the bank during the block, which begins after its first commit. It is then killed."""
    journal.touch()
    with subprocess.Popen([sys.executable, "-m", __spec__.name, bootstrap, str(journal)]) as process:
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while not journal.stat().st_size:
                assert process.poll() is None, "the bank has exited"
                assert time.monotonic() < deadline, "the bank commits nothing"
                time.sleep(0.1)
            yield
        finally:
            process.kill()


def read_journal(journal: Path) -> list[tuple[float, list[int]]]:
    """Return the Unix time and the transfers of each confirmed commit."""
    # The kill may have cut the last line.
    return [tuple(json.loads(line)) for line in journal.read_text().split("\n")[:-1]]


def committed_before(journal: Path, moment: float) -> set[int]:
    """Return the transfers whose commit was confirmed before a Unix time."""
    return {transfer for at, transfers in read_journal(journal) if at < moment for transfer in transfers}


def word_count(bootstrap: str, directory: Path) -> JavaProgram:
    """Return the Streams application, with an empty state directory below `directory`."""
    directory.mkdir()
    settings = {
        "application.id": "word-count",
        "bootstrap.servers": bootstrap,
        "processing.guarantee": "exactly_once_v2",
        "state.dir": str(directory / "state"),
        "statestore.cache.max.bytes": "0",
        "commit.interval.ms": "300",
        "repartition.purge.interval.ms": "1000",
        "default.key.serde": "org.apache.kafka.common.serialization.Serdes$StringSerde",
        "default.value.serde": "org.apache.kafka.common.serialization.Serdes$StringSerde",
    }
    return JavaProgram(directory, "WordCount", settings, "lines", "counts")


def read_topic(bootstrap: str, topic: str) -> list:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            assert not (still_open := await_ends(bootstrap, topic, PARTITIONS)), still_open
            return read_all(bootstrap, topic, PARTITIONS)
        except KafkaException:  # A restored partition serves requests once its leader has recovered.
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def check_transfers(bootstrap: str, promised: set[int]) -> tuple[int, list[str]]:
    """Return the number of transfers in a cluster whose bank is not running, and what is wrong with them."""
    requests, debits, credits = (read_topic(bootstrap, topic) for topic in TOPICS[:3])  # noqa: A001 - the topic's name
    with contextlib.closing(committed_reader(bootstrap, GROUP)) as consumer:
        partitions = [TopicPartition("requests", index) for index in range(PARTITIONS)]
        offsets = committed_offsets(consumer, partitions, TIMEOUT_S)
    processed = [message for message in requests if message.offset() < offsets[message.partition()]]
    inputs, debited, credited = (
        [json.loads(message.value()) for message in messages] for messages in (processed, debits, credits)
    )
    findings = []
    sums = [sum(transfer["amount"] for transfer in transfers) for transfers in (debited, credited)]
    if sums[0] != sums[1]:
        findings.append(f"{len(debited)} debits sum to {sums[0]}, and {len(credited)} credits to {sums[1]}")
    ids = [sorted(transfer["id"] for transfer in transfers) for transfers in (inputs, debited, credited)]
    if not ids[0] == ids[1] == ids[2]:
        findings.append(
            f"the group has passed {len(inputs)} inputs, with {len(debited)} debits and {len(credited)} credits"
        )
    if missing := promised.difference(ids[1]):
        findings.append(f"{len(missing)} transfers are missing that were committed before the reported time")
    return len(debited), findings


def check_word_counts(bootstrap: str, program: JavaProgram) -> tuple[int, list[str]]:
    """Let the running application count all lines. Return the number of words, and what is wrong with their counts."""
    written = Counter(
        word for line in read_topic(bootstrap, "lines") for word in line.value().decode().split()
    )
    deadline = time.monotonic() + TIMEOUT_S
    while len(read_all(bootstrap, "counts", PARTITIONS)) < written.total() and time.monotonic() < deadline:
        program.run_for(1.0)
    program.run_for(1.0)
    counts = defaultdict(list)
    for message in read_all(bootstrap, "counts", PARTITIONS):
        counts[message.key().decode()].append(int(message.value()))
    wrong = [word for word in WORDS if counts[word] != list(range(1, written[word] + 1))]
    return written.total(), [f"{len(wrong)} words were not counted exactly once"] if wrong else []


if __name__ == "__main__":
    run_bank(sys.argv[1], Path(sys.argv[2]))
