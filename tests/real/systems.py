"""Starts, finds, restarts and stops the single brokers under test, each in its own process.

Strandline is started only through its public command line (`strandline dev`), by `DevCluster`. Apache Kafka runs as one
KRaft node in combined mode with its default settings.
"""

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import uuid
from abc import ABC, abstractmethod
from base64 import urlsafe_b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.real import processes
from tests.real.clients.login import Login
from tests.real.dev_cluster import DevCluster
from tests.real.kafka.kafka_jars import KAFKA_VERSION, ensure_jars, java_command
from tests.real.ports import reserve_ports

HOST = "127.0.0.1"
_READY_TIMEOUT_S = 120.0
_STOP_TIMEOUT_S = 90.0

# The heap and collector of Kafka's own kafka-server-start.sh and kafka-run-class.sh.
_KAFKA_JVM = (
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
)
# The settings of the distribution's config/server.properties. All others have Kafka's defaults.
_KAFKA_PROPERTIES = {
    "process.roles": "broker,controller",
    "node.id": "1",
    "inter.broker.listener.name": "PLAINTEXT",
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "num.network.threads": "3",
    "num.io.threads": "8",
    "socket.send.buffer.bytes": "102400",
    "socket.receive.buffer.bytes": "102400",
    "socket.request.max.bytes": "104857600",
    "num.partitions": "1",
    "num.recovery.threads.per.data.dir": "1",
    "offsets.topic.replication.factor": "1",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "log.retention.hours": "168",
    "log.segment.bytes": "1073741824",
    "log.retention.check.interval.ms": "300000",
}


class BrokerFailedError(Exception):
    """A broker failed to start or stop, or exited unexpectedly. The message includes its last output."""


class Broker(ABC):
    """A single-node cluster. `start` may be called again after `stop`, and keeps the data."""

    label: str
    """The name in the results table."""
    login: Login | None = None
    """The load's credentials, if the broker requires authentication."""
    client_port = 0
    """The port for the load, if it differs from `port`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port = 0
        self._process: subprocess.Popen[Any] | None = None
        directory.mkdir(parents=True, exist_ok=True)

    @property
    def bootstrap(self) -> str:
        """`host:port` for clients."""
        return f"{HOST}:{self.port}"

    @property
    def load_port(self) -> int:
        """Port that the load goes to."""
        return self.client_port or self.port

    @property
    def main_pid(self) -> int:
        """The id of the started process, which is the broker or its supervisor."""
        assert self._process is not None, "not started"
        return self._process.pid

    @abstractmethod
    def prepare(self) -> None:
        """Do the one-time setup of a new directory, which does not count as startup time."""

    @abstractmethod
    def _launch(self) -> subprocess.Popen[Any]:
        """Start the process in a new session, without waiting."""

    @abstractmethod
    def broker_pids(self) -> list[int]:
        """Return the broker process and its descendants, without the supervisor."""

    @abstractmethod
    def log_directory(self, topic: str, partition: int) -> Path:
        """Return the directory with the segments of a partition, in Kafka's formats."""

    def supervisor_pids(self) -> list[int]:
        """Return every process of the system that is not the broker."""
        brokers = set(self.broker_pids())
        return [pid for pid in processes.tree(self.main_pid) if pid not in brokers]

    def exec(self) -> float:
        """Start the process without waiting, and return the time.perf_counter() from just before the start."""
        assert self._process is None, "already started"
        before = time.perf_counter()
        self._process = self._launch()
        return before

    def start(self) -> None:
        """Start the broker and wait until it responds. Raises BrokerFailedError if it exits or takes over two minutes."""
        self.exec()
        self.await_answers()

    def await_answers(self) -> None:
        """Wait until the broker responds after `exec`. Raises the same errors as `start`."""
        deadline = time.monotonic() + _READY_TIMEOUT_S
        while not self._answers():
            self.check()
            if time.monotonic() > deadline:
                self.stop()
                raise BrokerFailedError(f"{self.label} not ready after {_READY_TIMEOUT_S} s: {self.tail()}")
            time.sleep(0.05)

    def _answers(self) -> bool:
        try:
            socket.create_connection((HOST, self.port), timeout=1).close()
        except OSError:
            return False
        return True

    def check(self) -> None:
        """Raise BrokerFailedError if the process has exited."""
        assert self._process is not None, "not started"
        if (status := self._process.poll()) is not None:
            raise BrokerFailedError(f"{self.label} exited with {status}: {self.tail()}")

    def wait_for_end(self) -> None:
        """Wait until a signalled process has exited, so that it can be restarted. Raises BrokerFailedError after 90 s."""
        assert self._process is not None, "not started"
        try:
            self._process.wait(_STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired as stuck:
            raise BrokerFailedError(f"{self.label} did not end: {self.tail()}") from stuck
        self._process = None

    def discard(self) -> None:
        """Kill all processes, including paused ones, because the data is no longer needed."""
        process, self._process = self._process, None
        if process is None:
            return
        # Kill parents first, so that the supervisor cannot restart a broker.
        members = processes.tree(process.pid) if process.poll() is None else []
        for pid in members:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.wait()

    def stop(self) -> int:
        """Stop the process with SIGTERM and return its exit status. Kill it if that takes too long."""
        process, self._process = self._process, None
        if process is None:
            return 0
        members = processes.tree(process.pid) if process.poll() is None else []
        process.send_signal(signal.SIGTERM)
        try:
            return process.wait(_STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired as stuck:
            for pid in members:
                if processes.exists(pid):
                    os.kill(pid, signal.SIGKILL)
            process.wait()
            raise BrokerFailedError(
                f"{self.label} did not stop in {_STOP_TIMEOUT_S} s: {self.tail()}"
            ) from stuck

    @abstractmethod
    def tail(self) -> str:
        """Return the last lines of the process's output, for error messages."""


class Strandline(Broker):
    """`strandline dev` with one or more brokers. Broker i listens on `port` + i."""

    def __init__(
        self,
        directory: Path,
        flush: str = "Fsync",
        config: Mapping[str, str] | None = None,
        *,
        brokers: int = 1,
        options: Sequence[str] = (),
        build: Path | None = None,
    ) -> None:
        """`options` are additional arguments for `strandline dev`. `build` is another virtual environment to run."""
        super().__init__(directory)
        self.label = f"Strandline {flush}"
        self.brokers = brokers
        self._executable = str(build / "bin" / "strandline") if build else strandline_executable()
        self._flush = flush
        self._options = list(options)
        # Kafka has no bucket in these benchmarks, so tiering is off by default and both systems do the same work.
        self._config = {"remote.storage.enable": "false", **(config or {})}
        self._data = directory / "data"
        self.store_file = self._data / "cluster.db"
        self._dev = DevCluster(self._data)  # Each start replaces it, because the port is not known yet.

    @property
    def http_port(self) -> int:
        """The port of the metrics of broker 0."""
        return self.port + 1000

    def prepare(self) -> None:
        """Choose the ports."""
        self.port = reserve_ports(self.brokers, http=True)

    def _launch(self) -> subprocess.Popen[str]:
        options = ["--brokers", str(self.brokers), "--host", HOST, "--flush", self._flush, *self._options]
        for key, value in self._config.items():
            options += ["--config", f"{key}={value}"]
        self._dev = DevCluster(
            self._data,
            brokers=None,
            port=self.port,
            options=tuple(options),
            internal_partitions=None,
            program=[self._executable],
        )
        return self._dev.launch(new_session=True)

    def _answers(self) -> bool:
        return bool(self._dev.bootstrap) and super()._answers()

    def broker_pids(self) -> list[int]:
        """Return the brokers that `strandline dev` started, and their descendants."""
        return [pid for broker in range(self.brokers) for pid in self.pids_of(broker)]

    def pids_of(self, broker: int) -> list[int]:
        """Return one broker and its descendants."""
        pid = self.pid_of(broker)
        if pid is None:
            raise BrokerFailedError(f"broker {broker} does not run: {self.tail()}")
        return processes.tree(pid)

    def pid_of(self, broker: int) -> int | None:
        """Return the process id of one broker, or None while it is down."""
        return self._dev.recorded_pid(broker)

    def log_directory(self, topic: str, partition: int, *, broker: int = 0) -> Path:
        """Return the directory with the segments of a partition."""
        return _find_one(self.broker_directory(broker), f"{topic}-{partition}")

    def broker_directory(self, broker: int) -> Path:
        """Return the data directory of one broker, which is its volume on Kubernetes."""
        return self._data / f"broker-{broker}"

    def tail(self) -> str:
        """Return the last lines of output from the supervisor and the brokers."""
        return self._dev.tail()


class Kafka(Broker):
    """Apache Kafka: one KRaft node in combined mode."""

    version = KAFKA_VERSION

    def __init__(self, directory: Path, name: str = "Kafka", config: Mapping[str, str] | None = None) -> None:
        super().__init__(directory)
        self.label = name
        self._config = dict(config or {})
        self._logs = directory / "data"
        self._output = directory / "output.txt"
        self._properties = directory / "server.properties"

    def prepare(self) -> None:
        """Write the properties and format the storage, as Kafka requires before the first start."""
        self.port = reserve_ports()
        controller = reserve_ports()
        self.format(
            {
                "listeners": f"PLAINTEXT://{HOST}:{self.port},CONTROLLER://{HOST}:{controller}",
                "advertised.listeners": f"PLAINTEXT://{HOST}:{self.port},CONTROLLER://{HOST}:{controller}",
                "controller.quorum.bootstrap.servers": f"{HOST}:{controller}",
            },
            new_cluster_id(),
            "--standalone",
        )

    def format(self, own: Mapping[str, str], cluster_id: str, *flags: str) -> None:
        """Write this node's properties with the given overrides, and format its storage for a cluster."""
        ensure_jars(version=self.version)
        properties = _KAFKA_PROPERTIES | {"log.dirs": str(self._logs)} | dict(own) | self._config
        self._properties.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
        # fmt: off
        run_to_end(java_command("kafka.tools.StorageTool",
                                ["format", f"--cluster-id={cluster_id}", "-c", str(self._properties), *flags],
                                jvm=("-Xmx256M", "-XX:TieredStopAtLevel=1"), version=self.version))
        # fmt: on

    def _command(self) -> list[str]:
        return java_command("kafka.Kafka", [str(self._properties)], jvm=_KAFKA_JVM, version=self.version)

    def _launch(self) -> subprocess.Popen[bytes]:
        with self._output.open("ab") as output:
            return subprocess.Popen(
                self._command(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def tail(self) -> str:
        """Return the last lines of the JVM's output."""
        return self._output.read_text(errors="replace")[-3000:] if self._output.exists() else ""

    def broker_pids(self) -> list[int]:
        """Return the JVM: broker and controller in one process."""
        return processes.tree(self.main_pid)

    def log_directory(self, topic: str, partition: int) -> Path:
        """Return the directory with the segments of a partition."""
        return self._logs / f"{topic}-{partition}"


def new_cluster_id() -> str:
    """Return a new cluster id in Kafka's form."""
    return urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")


def strandline_executable() -> str:
    """Return the `strandline` command of this environment or from the PATH. Raises BrokerFailedError if it is missing."""
    beside = Path(sys.executable).with_name("strandline")
    found = str(beside) if beside.exists() else shutil.which("strandline")
    if found is None:
        raise BrokerFailedError("there is no `strandline` command: install the repository (pip install -e .)")
    return found


def run_to_end(command: Sequence[str], *, timeout_s: float = 120.0, stdin: bytes = b"") -> bytes:
    """Run a program and return its standard output. Raises BrokerFailedError with the output if it fails."""
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=timeout_s, check=False)
    if done.returncode != 0:
        shown = (done.stdout + done.stderr).decode(errors="replace")[-4000:]
        raise BrokerFailedError(f"{' '.join(command[-6:])} exited with {done.returncode}: {shown}")
    return done.stdout


def _find_one(directory: Path, name: str) -> Path:
    found = [path for path in directory.rglob(name) if path.is_dir()]
    if len(found) != 1:
        raise BrokerFailedError(f"expected one folder {name} below {directory}, found {found}")
    return found[0]
