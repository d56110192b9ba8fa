"""A librdkafka producer and a Java producer on this machine, with the default settings that most applications have.

The clients of `e2e.load` refresh their metadata every two seconds. That would hide a broker which fails to redirect them.
"""

import contextlib
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from tests.real.kafka.kafka_jars import TOOLS, compile_program, java_command
from tests.real.kafka.kafka_tools import JVM_OPTIONS

from e2e.environment import ROOT
from e2e.kube import wait_for

_PROGRAMS = ROOT / "e2e" / "client"
_PROGRESS_S = 45.0


class Writer:
    """One producer's process, and its outcomes. Times are seconds on the monotonic clock."""

    def __init__(self, command: Sequence[str], partitions: Sequence[int]) -> None:
        self.ack_times: dict[int, list[float]] = {partition: [] for partition in partitions}
        self.values: list[str] = []
        self.failures: list[str] = []
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self._reader = threading.Thread(target=self._read_outcomes)
        self._reader.start()

    def _read_outcomes(self) -> None:
        for line in self._process.stdout or ():
            match line.split():
                case ["acknowledged", partition, value]:
                    self.ack_times[int(partition)].append(time.monotonic())
                    self.values.append(value)
                case ["failed", *_]:
                    self.failures.append(line)

    def has_written(self, since: float) -> bool:
        """Return whether every partition has acknowledged a record after `since`."""
        return all(times and times[-1] > since for times in self.ack_times.values())

    def longest_gap_s(self, since: float) -> float:
        """Return the longest time without an acknowledgement in any partition, including a gap that still lasts."""
        gaps_s = []
        for times in self.ack_times.values():
            edges = [since, *(at for at in times if at > since), time.monotonic()]
            gaps_s += [after - before for before, after in pairwise(edges)]
        return max(gaps_s)

    def close(self) -> None:
        """Kill the producer."""
        with self._process:
            self._process.kill()
            self._reader.join()


@dataclass(frozen=True, slots=True)
class Writers:
    """Both producers, by the name of their client library."""

    by_client: dict[str, Writer]

    def wait_for_progress(self) -> None:
        """Wait until both producers get an acknowledgement from every partition."""
        since = time.monotonic()
        writers = self.by_client.values()
        wait_for(
            lambda: all(writer.has_written(since) for writer in writers), _PROGRESS_S, "clients to write"
        )

    def assert_no_gap(self, since: float, limit_s: float) -> None:
        """Check that no partition has kept a producer waiting for `limit_s`."""
        gaps_s = {client: round(writer.longest_gap_s(since), 1) for client, writer in self.by_client.items()}
        print(f"longest time without a write, in seconds: {gaps_s}")
        assert max(gaps_s.values()) < limit_s, f"writes stopped for these seconds: {gaps_s}"


@contextlib.contextmanager
def writing(
    bootstrap: str, topic: str, partitions: Sequence[int], *, request_timeout_ms: int | None = None
) -> Iterator[Writers]:
    """Write during the block. Afterwards, check that no write has failed and that no acknowledged record is lost."""
    arguments = [topic, ",".join(map(str, partitions)), f"bootstrap.servers={bootstrap}"]
    compile_program(_PROGRAMS / "SteadyWriter.java", TOOLS)
    commands = {
        "librdkafka": [sys.executable, str(_PROGRAMS / "steady_writer.py"), *arguments, "log_level=2"],
        "Java": java_command("SteadyWriter", arguments, jvm=JVM_OPTIONS),
    }
    if request_timeout_ms is not None:
        commands["librdkafka"].append(f"socket.timeout.ms={request_timeout_ms}")
        commands["Java"].append(f"request.timeout.ms={request_timeout_ms}")
    with contextlib.ExitStack() as stack:
        by_client = {
            client: stack.enter_context(contextlib.closing(Writer(command, partitions)))
            for client, command in commands.items()
        }
        writers = Writers(by_client)
        writers.wait_for_progress()
        yield writers
        writers.wait_for_progress()
    for client, writer in by_client.items():
        assert not writer.failures, f"{len(writer.failures)} writes of {client} failed: {writer.failures[0]}"
    values = {value for writer in by_client.values() for value in writer.values}
    _assert_stored(bootstrap, topic, partitions, values)


def _assert_stored(bootstrap: str, topic: str, partitions: Sequence[int], values: set[str]) -> None:
    missing = {value.encode() for value in values}
    settings = {"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": "false"}
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])

        def has_read_all() -> bool:
            missing.difference_update(message.value() for message in consumer.consume(10_000, timeout=0.2))
            return not missing

        wait_for(has_read_all, _PROGRESS_S, "a consumer to read every acknowledged record")
    print(f"no write failed, and all {len(values)} acknowledged records are stored")
