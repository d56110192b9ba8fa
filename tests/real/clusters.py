"""Starts the clusters under test, and stops, kills and restarts single brokers.

Strandline runs as `strandline dev --brokers 3`, whose supervisor hosts the controller and restarts any broker that exits.
Apache Kafka runs as three brokers and a separate controller, so that the measurements compare brokers with brokers. A
killed Kafka broker is also restarted immediately.
"""

import os
import shutil
import signal
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.real import processes
from tests.real.ports import reserve_ports
from tests.real.systems import HOST, BrokerFailedError, Kafka, Strandline, new_cluster_id
from tests.real.tls_listener import TlsListener

BROKERS = 3
_CONTROLLER_ID = 100
_BACK_TIMEOUT_S = 90.0
_POLL_S = 0.005
# Kafka's own defaults, which the properties of its distribution lower for a single node.
_KAFKA_REPLICATED = {
    "offsets.topic.replication.factor": 3,
    "share.coordinator.state.topic.replication.factor": 3,
    "share.coordinator.state.topic.min.isr": 2,
    "transaction.state.log.replication.factor": 3,
    "transaction.state.log.min.isr": 2,
    "default.replication.factor": 3,
}


class Cluster(ABC):
    """Local brokers with ids from 0. Signals go only to processes that this object started."""

    label: str
    """The name in the results table."""
    size: int
    """The number of brokers."""

    @property
    def bootstrap(self) -> str:
        """`host:port,...` for clients."""
        return ",".join(f"{HOST}:{self.port(broker)}" for broker in range(self.size))

    @abstractmethod
    def port(self, broker: int) -> int:
        """Kafka port of a broker."""

    @abstractmethod
    def start(self) -> None:
        """Prepare and start the cluster, and wait until every broker responds. Raises BrokerFailedError."""

    @abstractmethod
    def discard(self) -> None:
        """Kill all processes without a clean shutdown, because their data is no longer needed."""

    @abstractmethod
    def pid_of(self, broker: int) -> int | None:
        """Return the process id of a broker, or None while it is down."""

    @abstractmethod
    def controller_pids(self) -> list[int]:
        """Return the processes that are not brokers: the controller and any supervisor."""

    @abstractmethod
    def revive(self, broker: int) -> None:
        """Restart a broker that has exited, unless a supervisor does that."""

    @abstractmethod
    def log_directory(self, broker: int, topic: str, partition: int) -> Path:
        """Return the directory with the segments of one replica, in Kafka's formats."""

    @abstractmethod
    def data_directory(self, broker: int) -> Path:
        """Return the directory that holds the directories of a broker's partitions."""

    @abstractmethod
    def replace_volume(self, broker: int) -> None:
        """Stop a broker cleanly, and start it without its data."""

    @abstractmethod
    def tail(self) -> str:
        """Return the last lines of the processes' output."""

    def pids_of(self, broker: int) -> list[int]:
        """Return a broker's process and its descendants. Raises BrokerFailedError if the broker is down."""
        pid = self.pid_of(broker)
        if pid is None:
            raise BrokerFailedError(f"broker {broker} of {self.label} is down: {self.tail()}")
        return processes.tree(pid)

    def signal(self, broker: int, number: signal.Signals) -> int:
        """Send a signal to a broker and return its process id. Raises BrokerFailedError if the broker is down."""
        pid = self.pids_of(broker)[0]
        os.kill(pid, number)
        return pid

    def await_another_process(self, broker: int, former: int) -> None:
        """Wait until the broker's process id differs from `former`. Raises BrokerFailedError."""
        deadline = time.monotonic() + _BACK_TIMEOUT_S
        while (pid := self.pid_of(broker)) is None or pid == former:
            if time.monotonic() > deadline:
                raise BrokerFailedError(f"broker {broker} of {self.label} did not come back: {self.tail()}")
            time.sleep(_POLL_S)

    def crash(self, broker: int) -> None:
        """Kill a broker with SIGKILL, and wait until it has been restarted. Raises BrokerFailedError."""
        former = self.signal(broker, signal.SIGKILL)
        self.revive(broker)
        self.await_another_process(broker, former)


class StrandlineCluster(Cluster):
    """`strandline dev` with several brokers."""

    def __init__(
        self,
        directory: Path,
        label: str,
        flush: str,
        config: Mapping[str, str] | None = None,
        options: Sequence[str] = (),
        size: int = BROKERS,
        build: Path | None = None,
    ) -> None:
        self.label, self.size = label, size
        self._dev = Strandline(directory, flush, config, brokers=size, options=options, build=build)

    def port(self, broker: int) -> int:
        """Kafka port of a broker."""
        return self._dev.port + broker

    def http_port(self, broker: int) -> int:
        """Return the port of a broker's metrics."""
        return self._dev.http_port + broker

    def start(self) -> None:
        """Start the supervisor, which starts the brokers, and wait for its ready line."""
        self._dev.prepare()
        self._dev.start()

    def restart(self) -> None:
        """Stop everything, start it again, and wait for the ready line. Raises BrokerFailedError."""
        self._dev.stop()
        self._dev.start()

    def discard(self) -> None:
        """Kill the supervisor and the brokers."""
        self._dev.discard()

    def pid_of(self, broker: int) -> int | None:
        """Return the process id in the broker's pid file."""
        self._dev.check()
        return self._dev.pid_of(broker)

    def controller_pids(self) -> list[int]:
        """Return the supervisor, which is also the controller."""
        return self._dev.supervisor_pids()

    def revive(self, broker: int) -> None:
        """Do nothing, because the supervisor restarts the broker."""

    def log_directory(self, broker: int, topic: str, partition: int) -> Path:
        """Return the directory with the segments of one replica."""
        return self._dev.log_directory(topic, partition, broker=broker)

    def data_directory(self, broker: int) -> Path:
        """See `Cluster.data_directory`."""
        return self._dev.broker_directory(broker) / "data"

    def replace_volume(self, broker: int) -> None:
        """Move the data away while the next process still imports its modules."""
        self.await_another_process(broker, self.signal(broker, signal.SIGTERM))
        data = self.data_directory(broker)
        shutil.rmtree(data.rename(data.with_name("replaced")))

    def tail(self) -> str:
        """Return the last lines of output from the supervisor and the brokers."""
        return self._dev.tail()


class _KafkaNode(Kafka):
    """A broker or the controller of a Kafka cluster, in its own JVM."""

    def __init__(self, directory: Path, label: str, config: Mapping[str, str], node_id: int) -> None:
        super().__init__(directory, f"{label} node {node_id}", config)
        self.port = reserve_ports()
        self._node_id = node_id

    def prepare_as(self, role: str, controller_port: int, cluster_id: str, tls: TlsListener | None) -> None:
        """Write the properties and format the storage. `role` is "broker" or "controller"."""
        listener = "CONTROLLER" if role == "controller" else "PLAINTEXT"
        own = {
            "process.roles": role,
            "node.id": str(self._node_id),
            "listeners": f"{listener}://{HOST}:{self.port}",
            "advertised.listeners": f"{listener}://{HOST}:{self.port}",
            "controller.quorum.bootstrap.servers": f"{HOST}:{controller_port}",
        }
        if role == "controller":
            self.format(own, cluster_id, "--standalone", *(tls.kafka_format_flags() if tls else []))
            return
        # Strandline's metadata is not on a broker's volume either.
        own["metadata.log.dir"] = str(self.directory / "metadata")
        if tls:
            own |= tls.kafka_properties(self._node_id, own["listeners"])
        self.format(own, cluster_id)

    def pid(self) -> int | None:
        """Return the process id, or None if the process has exited."""
        if self._process is None or self._process.poll() is not None:
            return None
        return self._process.pid


class KafkaCluster(Cluster):
    """Apache Kafka in KRaft mode: the brokers and one controller."""

    def __init__(
        self,
        directory: Path,
        label: str,
        config: Mapping[str, str] | None = None,
        size: int = BROKERS,
        tls: TlsListener | None = None,
    ) -> None:
        self.label, self.size = label, size
        self._tls = tls
        self._cluster_id = new_cluster_id()
        settings = {name: str(min(count, size)) for name, count in _KAFKA_REPLICATED.items()} | dict(
            config or {}
        )
        self._controller = _KafkaNode(directory / "controller", label, settings, _CONTROLLER_ID)
        self._brokers = [
            _KafkaNode(directory / f"broker-{broker}", label, settings, broker) for broker in range(size)
        ]

    def port(self, broker: int) -> int:
        """Kafka port of a broker."""
        return self._brokers[broker].port

    def start(self) -> None:
        """Format and start the controller, then the brokers."""
        nodes = [(self._controller, "controller"), *((node, "broker") for node in self._brokers)]
        with ThreadPoolExecutor() as pool:
            for prepared in [
                pool.submit(node.prepare_as, role, self._controller.port, self._cluster_id, self._tls)
                for node, role in nodes
            ]:
                prepared.result()
        self._controller.start()
        for node in self._brokers:
            node.exec()
        for node in self._brokers:
            node.await_answers()

    def discard(self) -> None:
        """Kill all nodes."""
        for node in (*self._brokers, self._controller):
            node.discard()

    def pid_of(self, broker: int) -> int | None:
        """Return the id of the JVM."""
        self._controller.check()
        return self._brokers[broker].pid()

    def controller_pids(self) -> list[int]:
        """Return the controller's JVM."""
        return processes.tree(self._controller.main_pid)

    def revive(self, broker: int) -> None:
        """Wait for the process to exit, and start a new one."""
        self._brokers[broker].wait_for_end()
        self._brokers[broker].exec()

    def log_directory(self, broker: int, topic: str, partition: int) -> Path:
        """Return the directory with the segments of one replica."""
        return self._brokers[broker].log_directory(topic, partition)

    def data_directory(self, broker: int) -> Path:
        """See `Cluster.data_directory`."""
        return self._brokers[broker].directory / "data"

    def replace_volume(self, broker: int) -> None:
        """See `Cluster.replace_volume`."""
        node = self._brokers[broker]
        node.stop()
        shutil.rmtree(node.directory)
        node.directory.mkdir()
        node.prepare_as("broker", self._controller.port, self._cluster_id, self._tls)
        node.exec()

    def tail(self) -> str:
        """Return the last lines of the nodes' output."""
        return "\n".join(f"--- {node.label}\n{node.tail()}" for node in (self._controller, *self._brokers))
