"""Java programs that can be killed and started again."""

import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

import pytest
from tests.real.kafka.kafka_jars import (
    KAFKA_VERSION,
    TOOLS,
    KafkaUnavailableError,
    compile_program,
    java_command,
)
from tests.real.kafka.kafka_tools import JVM_OPTIONS

LIBRARIES = Path(__file__).parent / "programs" / "pom.xml"
"""Kafka Streams and Kafka Connect: 110 MB. Clients need less: `tests.real.kafka.kafka_jars.TOOLS`."""


def program_command(main_class: str, *arguments: str, version: str = KAFKA_VERSION) -> list[str]:
    """Return the command line of a program in `programs/` that needs only Kafka's broker and tool jars."""
    try:
        compile_program(LIBRARIES.with_name(f"{main_class}.java"), TOOLS, version)
        return java_command(main_class, arguments, jvm=JVM_OPTIONS, version=version)
    except KafkaUnavailableError as missing:
        pytest.skip(str(missing))


class JavaProgram:
    """A program with a file of settings as its first argument; a context manager that ends it."""

    def __init__(
        self,
        folder: Path,
        main_class: str,
        settings: Mapping[str, str],
        *arguments: str,
        pom: Path = LIBRARIES,
        version: str = KAFKA_VERSION,
    ) -> None:
        self._output = folder / "output.txt"
        file = folder / "program.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        source = LIBRARIES.with_name(f"{main_class}.java")
        try:
            if source.exists():
                compile_program(source, pom, version)
            self._command = java_command(
                main_class,
                [str(file), *arguments],
                jvm=("-Xmx512M", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"),
                pom=pom,
                version=version,
            )
        except KafkaUnavailableError as missing:
            pytest.skip(str(missing))
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> JavaProgram:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def start(self) -> None:
        """Start it, for the first time or after `kill`."""
        with self._output.open("ab") as output:
            self._process = subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )

    def kill(self) -> None:
        """End it with SIGKILL."""
        self.check()
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def stop(self) -> None:
        """Stop the program with SIGTERM, and wait until it has exited."""
        assert self._process is not None
        self._process.terminate()
        self._process.wait()

    def check(self) -> None:
        """Assert that it runs: none of these programs ends by itself."""
        assert self._process is not None
        status = self._process.poll()
        assert status is None, f"exit status {status}: {self.said()}"

    def said(self) -> str:
        """Return the end of what it printed."""
        return self._output.read_text(errors="replace")[-5000:]

    def run_for(self, seconds: float) -> None:
        """Let it run, and see to it that it does."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self.check()
            time.sleep(0.05)
