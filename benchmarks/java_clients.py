"""Drives the Java programs in `benchmarks/kafka`, which respond to each input line with one output line."""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, NamedTuple

from tests.real.clients.load import LoadError
from tests.real.clients.login import Login
from tests.real.kafka.kafka_jars import compile_program, java_command

from benchmarks.experiment import Values, percentile

_PROGRAMS = Path(__file__).resolve().with_name("kafka")
# The optimizing compiler would compete with the brokers for minutes, so it compiles only ciphers and checksums. Without
# it, they do not use the processor's instructions, and TLS costs the clients over 30 s/GB.
_COMPILER = (
    "-XX:+UnlockDiagnosticVMOptions",
    f"-XX:CompilerDirectivesFile={_PROGRAMS / 'compiler.json'}",
    "-XX:-DisplayVMOutput",  # the JVM would report the directives among the results
)
# A large young generation makes collections rare.
# With the default metaspace, loading classes causes a full collection, which pauses all clients for 100 ms.
_JVM = (
    *("-Xms1G", "-Xmx1G", "-Xmn768M", "-XX:MetaspaceSize=256M"),
    *("-XX:+UseSerialGC", "-XX:+AlwaysPreTouch"),
    *_COMPILER,
)


class Shape(NamedTuple):
    """The clients of one topic. `members` is the size of each group, and must divide `partitions`."""

    partitions: int
    producers: int
    groups: int
    members: int
    value_bytes: int = 500


class Program:
    """A running Java program."""

    def __init__(self, process: subprocess.Popen[str], errors: IO[str]) -> None:
        """Wait until the clients are ready. Raises LoadError."""
        self.pid = process.pid
        self._process = process
        self._errors = errors
        self._read_line()

    def request(self, *words: object) -> str:
        """Send one line, and return the response. Raises LoadError."""
        if self._process.poll() is None:
            print(*words, file=self._process.stdin, flush=True)
        return self._read_line()

    def _read_line(self) -> str:
        assert self._process.stdout is not None
        if line := self._process.stdout.readline():
            return str(line)
        self._errors.seek(0)
        raise LoadError(f"the Java clients exited with {self._process.wait()}: {self._errors.read()[-3000:]}")


class Services:
    """Running producers and stable consumer groups. See Services.java."""

    def __init__(self, program: Program) -> None:
        self.pid = program.pid
        self.sent_records = 0
        self._program = program

    def send(self, records: int, per_s: int, cluster_index: int = 0) -> Values:
        """Send records, wait until every group has them, and return the end-to-end latency. Raises LoadError."""
        latencies_ms = self.deliver(records, per_s, cluster_index)
        return {f"p{percent}_ms": percentile(latencies_ms, percent) for percent in (50, 99)}

    def deliver(self, records: int, per_s: int, cluster_index: int = 0) -> list[float]:
        """Like `send`, but return the latency of each delivery in milliseconds, in the order of arrival."""
        self.sent_records += records
        return [int(word) / 1000 for word in self._program.request(cluster_index, records, per_s).split()]


@contextmanager
def services(
    bootstrap: str, topic: str, shape: Shape, certificate: Path | None = None, login: Login | None = None
) -> Iterator[Services]:
    """Run the clients of an empty topic for the duration of the block, with TLS if there is a certificate to trust.

    `bootstrap` may name several clusters, separated by semicolons. Their clients share one JVM. `login` needs TLS.
    """
    arguments = [bootstrap, topic, *map(str, shape)]
    if certificate:
        arguments += [str(certificate), *(login or ())]
    with running("Services", arguments) as program:
        yield Services(program)


@contextmanager
def running(main_class: str, arguments: list[str]) -> Iterator[Program]:
    """Compile a program, and run it for the duration of the block."""
    compile_program(_PROGRAMS / f"{main_class}.java")
    command, pipe = java_command(main_class, arguments, jvm=_JVM), subprocess.PIPE
    with (
        tempfile.TemporaryFile("w+") as errors,
        subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors, text=True) as process,
    ):
        try:
            yield Program(process, errors)
        finally:
            process.kill()
