"""Drives the Java programs in `benchmarks/kafka`, which respond to each input line with one output line."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from benchmarks.experiment import Values, percentile
from benchmarks.kafka_jars import TOOLS, compile_program, java_command
from benchmarks.load import LoadError

VALUE_BYTES = 500
# The optimizing compiler would compete with the brokers for minutes. A large young generation makes collections rare.
# With the default metaspace, loading classes causes a full collection, which pauses all clients for 100 ms.
_JVM = (
    *("-Xms1G", "-Xmx1G", "-Xmn768M", "-XX:MetaspaceSize=256M"),
    *("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:+AlwaysPreTouch"),
)


class Shape(NamedTuple):
    """The clients of one topic. `members` is the size of each group, and must divide `partitions`."""

    partitions: int
    producers: int
    groups: int
    members: int


class Services:
    """Running producers and stable consumer groups. See Services.java."""

    def __init__(self, request: Callable[[str], str]) -> None:
        self._request = request

    def send(self, records: int, per_s: int, linger_ms: int | None = None) -> Values:
        """Send records, wait until every group has them, and return the end-to-end latency. Raises LoadError.

        The first call with a value of `linger_ms` creates its producers.
        """
        response = self._request(f"{records} {per_s} {'default' if linger_ms is None else linger_ms}")
        latencies_ms = [int(word) / 1000 for word in response.split()]
        return {f"p{percent}_ms": percentile(latencies_ms, percent) for percent in (50, 99)}


@contextmanager
def services(bootstrap: str, topic: str, shape: Shape) -> Iterator[Services]:
    """Run the clients of an empty topic for the duration of the block. Raises LoadError."""
    with program("Services", bootstrap, topic, *map(str, shape), str(VALUE_BYTES)) as request:
        yield Services(request)


@contextmanager
def program(name: str, *arguments: str) -> Iterator[Callable[[str], str]]:
    """Start a program, wait for its first line, and provide a function that exchanges one line. Raises LoadError."""
    compile_program(TOOLS.with_name(f"{name}.java"))
    command = java_command(name, arguments, jvm=_JVM)
    with (
        tempfile.TemporaryFile("w+") as errors,
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True
        ) as process,
    ):

        def read() -> str:
            assert process.stdout is not None
            if line := process.stdout.readline():
                return str(line)
            errors.seek(0)
            raise LoadError(f"{name}.java exited with {process.wait()}: {errors.read()[-3000:]}")

        def request(line: str) -> str:
            if process.poll() is None:
                print(line, file=process.stdin, flush=True)
            return read()

        try:
            read()
            yield request
        finally:
            process.kill()
