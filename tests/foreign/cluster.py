"""Helpers for the tests with third-party clients: real records, topics, and running a program with its output shown."""

import subprocess
import sys
import threading
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from itertools import islice
from pathlib import Path

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]
from examples.real_data import Confluent, Record, find_source, record_of
from tests.foreign.tool_runner import NEED_OWN_JVM, run_in_shared_jvm
from tests.real.kafka.kafka_tools import tool_command
from tests.real.systems import Broker, Strandline

RECORDS = 500
_SHOWN_BYTES = 2_000
_TIMEOUT_S = 120.0


@cache
def real_records() -> tuple[Record, ...]:
    """The first packages of a package index, as `examples/real_data.py` makes records of them."""
    source = find_source(None)
    if source is None:
        pytest.skip("no package index on this machine (apt-get update)")
    return tuple(map(record_of, islice(source.stanzas(), RECORDS)))


def one_line(record: Record) -> Record:
    """Return the record with its line ends replaced, for tools that read and write lines."""
    return record._replace(value=record.value.replace(b"\n", b" | ").replace(b"\t", b" "))


class Cluster:
    """A cluster under test; `broker` is None when somebody else started it. It has `factor` brokers."""

    def __init__(self, bootstrap: str, broker: Broker | None, factor: int = 1) -> None:
        self.bootstrap = bootstrap
        self.broker = broker
        self.factor = factor
        self._admin = AdminClient({"bootstrap.servers": bootstrap})

    def new_topic(self, *, partitions: int = 1, config: dict[str, str] | None = None) -> str:
        """Create a topic with a name of its own, replicated to all brokers.

        Retention is off: the data's timestamps lie in the past.
        """
        name = f"foreign-{uuid.uuid4().hex[:12]}"
        settings = {"retention.ms": "-1"} | (config or {})
        wanted = NewTopic(name, num_partitions=partitions, replication_factor=self.factor, config=settings)
        for future in self._admin.create_topics([wanted], operation_timeout=30).values():
            future.result(60)
        return name

    def fill(self, topic: str, records: Sequence[Record]) -> None:
        """Produce records into partition 0 with confluent-kafka."""
        Confluent(self.bootstrap).produce(topic, 1, iter(records))

    def read(self, topic: str) -> list[Record]:
        """Read partition 0 with confluent-kafka; offsets must be 0, 1, 2, ..."""
        found = list(Confluent(self.bootstrap).consume(topic, 0))
        assert [offset for offset, _record in found] == list(range(len(found)))
        return [record for _offset, record in found]

    def end_offset(self, topic: str) -> int:
        """End offset of partition 0."""
        consumer = confluent_kafka.Consumer({"bootstrap.servers": self.bootstrap, "group.id": "foreign"})
        try:
            _low, high = consumer.get_watermark_offsets(confluent_kafka.TopicPartition(topic, 0), timeout=30)
            return high
        finally:
            consumer.close()

    def java(self, main_class: str, *arguments: str, stdin: bytes = b"", ok: bool = True) -> bytes:
        """Run a class of Apache Kafka's tools with --bootstrap-server; return its standard output."""
        return self.java_alone(
            main_class, "--bootstrap-server", self.bootstrap, *arguments, stdin=stdin, ok=ok
        )

    def java_alone(self, main_class: str, *arguments: str, stdin: bytes = b"", ok: bool = True) -> bytes:
        """Run a class of Apache Kafka's tools; return its standard output."""
        # One Strandline broker responds to a change after applying it. In other clusters, the next tool may reach a broker
        # that lags, and the start of a new JVM gives that broker time.
        own_jvm = self.factor > 1 or not isinstance(self.broker, Strandline)
        return run_tool(main_class, arguments, stdin=stdin, ok=ok, own_jvm=own_jvm).stdout


def run_tool(
    main_class: str, arguments: Sequence[str], *, stdin: bytes = b"", ok: bool = True, own_jvm: bool = False
) -> subprocess.CompletedProcess[bytes]:
    """Run one of Apache Kafka's tools, print its output, and check that it succeeded or, without `ok`, failed."""
    show(" ".join(["$", main_class, *arguments]))
    if own_jvm or main_class in NEED_OWN_JVM:
        with tool_command(main_class, arguments) as command:
            done = subprocess.run(command, input=stdin, capture_output=True, timeout=_TIMEOUT_S, check=False)
    else:
        done = run_in_shared_jvm(main_class, arguments)
    _check_result(done, ok=ok)
    return done


def run(
    command: Sequence[str],
    *,
    stdin: bytes = b"",
    ok: bool = True,
    timeout_s: float = _TIMEOUT_S,
) -> bytes:
    """Run a program, print it and what it said (`pytest -rP` shows that), and return its standard output."""
    show("$ " + " ".join(command))
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=timeout_s, check=False)
    _check_result(done, ok=ok)
    return done.stdout


def _check_result(done: subprocess.CompletedProcess[bytes], *, ok: bool) -> None:
    said = done.stdout.decode(errors="replace")
    show(said[:_SHOWN_BYTES] + (f"... ({len(said)} characters)" if len(said) > _SHOWN_BYTES else ""))
    complaint = done.stderr.decode(errors="replace")
    show(complaint[:_SHOWN_BYTES])
    if ok:
        assert done.returncode == 0, f"exit status {done.returncode}: {complaint[-2000:]} {said[-2000:]}"
    else:
        assert done.returncode != 0 or b"rror" in done.stdout + done.stderr, "expected a rejection"


@contextmanager
def meanwhile(work: Callable[[], None]) -> Iterator[None]:
    """Do something again and again, until the block ends."""
    over = threading.Event()

    def run() -> None:
        while not over.is_set():
            work()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def show(text: str) -> None:
    """Write text to the test's output, which `pytest -rP` displays."""
    sys.stdout.write(text.rstrip("\n") + "\n" if text.strip() else "")


def folder(cluster: Cluster, topic: str) -> Path:
    """Folder of partition 0's segments on the first broker; skips when the broker is not ours."""
    if cluster.broker is None:
        pytest.skip("needs the broker's files")
    return cluster.broker.log_directory(topic, 0)
