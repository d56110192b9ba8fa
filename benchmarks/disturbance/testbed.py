"""Prepares a cluster for a disturbance, and measures the bystander before and during it."""

import os
import random
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import NamedTuple

from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.real import processes, slow_volume
from tests.real.children import Child, Shared, wait_until
from tests.real.clients import requests
from tests.real.clients.cluster_view import Observer
from tests.real.clients.load import LoadError
from tests.real.clients.login import Login
from tests.real.clients.raw_client import RawClient
from tests.real.systems import HOST
from tests.real.tls_listener import TlsListener

from benchmarks.disturbance import bystander
from benchmarks.disturbance.loads import TOPIC, ClientConfig, Progress
from benchmarks.experiment import System, Values, Workspace, prefixed

JVM_WARM_UP_S = 12
_JVM_LOAD_WARM_UP_S = 20
UNDISTURBED_S = 3
_SETTLE_S = 1
_SAMPLE_INTERVAL_S = 0.02
_FILL_RECORDS_PER_BATCH, _FILL_VALUE_BYTES, _FILL_IN_FLIGHT = 8, 8000, 64


class Backlog(NamedTuple):
    """The records that `Testbed.fill` wrote."""

    records_per_partition: int
    value_bytes: int


class Testbed:
    """A cluster whose broker 0 leads every partition. `stack` owns all processes and mounts.

    The steps are `mount_slow_volume` (optional), `start`, the scenario's topic and loads, `start_bystander` and `measure`.
    """

    def __init__(
        self,
        stack: ExitStack,
        system: System,
        workspace: Workspace,
        *,
        brokers: int = 1,
        options: Sequence[str] = (),
    ) -> None:
        self._stack, self._system, self._workspace = stack, system, workspace
        self.login = Login("load", secrets.token_hex(16))
        self.tls = TlsListener(workspace.directory, brokers, self.login)
        self.cluster = workspace.new_cluster(system, size=brokers, tls=self.tls, options=options)
        self.loads: list[Progress] = []
        self._running_loads = ExitStack()
        self._disk: Shared | None = None
        self._timings: bystander.Timings | None = None
        self._undisturbed: Values = {}

    def mount_slow_volume(self, max_dirty_bytes: int | None = None) -> None:
        """Put the data of broker 0 on a volume that becomes slow when the bystander starts."""
        image, directory = self._workspace.directory / "volume.img", self.cluster.data_directory(0)
        self._disk = self._stack.enter_context(slow_volume.mount(image, directory, max_dirty_bytes))

    def start(self) -> None:
        """Start the cluster, and create the bystander's topic."""
        self._stack.callback(self.cluster.discard)
        self.cluster.start()
        self._stack.callback(self._release_volume, self.cluster.pids_of(0)[0])
        self._stack.enter_context(self._running_loads)
        size = self.cluster.size
        with closing(Observer(self.cluster, 0)) as observer:
            observer.wait_until(lambda view: len(view.brokers) == size, "all brokers")
        self.create_topic(bystander.TOPIC, 1, range(size), {"min.insync.replicas": str(min(2, size))})

    def _release_volume(self, broker_pid: int) -> None:
        if self._disk is not None:
            self._disk.is_started = False
            self.cluster.discard()
            wait_until(lambda: not processes.exists(broker_pid), "the broker's exit")

    def client_config(self, *, secured: bool = False) -> ClientConfig:
        """Return the settings of librdkafka for the plaintext listener, or for the one with TLS and SCRAM."""
        config: ClientConfig = {
            "bootstrap.servers": self.cluster.bootstrap,
            "log_level": 0,
            "socket.nagle.disable": True,
        }
        if secured:
            config |= {"bootstrap.servers": self.tls.bootstrap, **self.login.properties}
        return config

    def create_topic(
        self,
        name: str,
        partitions: int,
        replicas: Sequence[int] = (0,),
        config: Mapping[str, str] | None = None,
    ) -> None:
        """Create a topic, and wait until its partitions have a leader."""
        admin = AdminClient(self.client_config())
        settings = {"min.insync.replicas": "1", **(config or {})}
        topic = NewTopic(name, partitions, replica_assignment=[list(replicas)] * partitions, config=settings)
        admin.create_topics([topic])[name].result()
        with closing(RawClient(HOST, self.cluster.port(0))) as client:
            client.await_leaders(name.encode(), partitions)

    def append_to_all(self, partitions: int, batch: bytes) -> None:
        """Write one batch to each partition of the loads' topic, as soon as the partition accepts writes."""
        with closing(RawClient(HOST, self.cluster.port(0))) as client:
            client.await_writable(TOPIC.encode(), range(partitions), batch)

    def fill(self, partitions: int, size_bytes: int) -> Backlog:
        """Write batches of 64 KB to one partition of the loads' topic after another. Raises LoadError."""
        values = [random.randbytes(_FILL_VALUE_BYTES) for _ in range(_FILL_RECORDS_PER_BATCH)]
        batch = requests.batch(values, int(1000 * time.time()))
        batches = self._workspace.scaled(size_bytes) // partitions // len(batch.data)
        self.append_to_all(partitions, batch.data)
        with closing(RawClient(HOST, self.cluster.port(0))) as client:
            for partition in range(partitions):
                request = requests.produce_to_many({TOPIC: [partition]}, batch.data, 0)
                for written in range(1, batches, _FILL_IN_FLIGHT):
                    _produce_pipelined(client, request, min(_FILL_IN_FLIGHT, batches - written))
        records = batches * batch.records
        return Backlog(records, partitions * records * _FILL_VALUE_BYTES)

    def evict(self) -> None:
        """Remove the segments and indexes of the loads' topic on broker 0 from the page cache."""
        for path in self.cluster.data_directory(0).glob(f"{TOPIC}-*/0*"):
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.fdatasync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def segment_sizes(self, broker: int) -> dict[str, int]:
        """Return the bytes in each segment of the loads' topic on a broker's volume, by its relative path."""
        sizes = {}
        for path in self.cluster.data_directory(broker).glob(f"{TOPIC}-*/*.log"):
            with suppress(FileNotFoundError):
                sizes[f"{path.parent.name}/{path.name}"] = path.stat().st_size
        return sizes

    def local_bytes(self, broker: int) -> int:
        """Return the size of the segments of the loads' topic on a broker's volume."""
        return sum(self.segment_sizes(broker).values())

    def add_load(self, load: Callable[[Progress], None]) -> None:
        """Prepare a load, which `measure` starts."""
        self.loads.append(self._running_loads.enter_context(Child(load, Progress).running()))

    def completed(self) -> int:
        """Return the work that all loads have done."""
        return sum(load.completed for load in self.loads)

    def start_bystander(self, *, secured: bool = False) -> None:
        """Start the bystander, warm the broker up, and measure the latency without a disturbance."""
        child = Child(partial(bystander.run, self.client_config(secured=secured)), bystander.Timings)
        self._timings = self._stack.enter_context(child.running())
        if self._disk is not None:
            self._disk.is_started = True
        if self._system.is_kafka:
            time.sleep(self._workspace.seconds(JVM_WARM_UP_S))
        self._timings.is_started = True
        began = time.monotonic() + _SETTLE_S
        time.sleep(_SETTLE_S + self._workspace.seconds(UNDISTURBED_S))
        self._undisturbed = prefixed("undisturbed", self._timings.latency(began, time.monotonic()))

    def warm_up_with_loads(self) -> None:
        """Start endless loads early on Kafka, so that its JIT compiler has seen them before `measure`."""
        if self._system.is_kafka:
            for load in self.loads:
                load.is_started = True
            time.sleep(self._workspace.seconds(_JVM_LOAD_WARM_UP_S))

    def measure(
        self, limit_s: int, goal: float = float("inf"), progress: Callable[[], int] | None = None
    ) -> Values:
        """Run the loads until `progress` reaches the goal or the time is over. By default, progress is the loads' work."""
        assert self._timings is not None, "the bystander is not started"
        progress = progress or self.completed
        pids = self.cluster.pids_of(0)

        def counters() -> Values:
            return {
                "mb_per_s": progress() / 1e6,
                "cores": processes.cpu_s_without_compiler(pids),
                "compiler_cores": processes.compiler_cpu_s(pids[0]),
            }

        began, before = time.monotonic(), counters()
        deadline = began + limit_s
        for load in self.loads:
            load.is_started = True
        states: list[str | None] = []
        while not states or (time.monotonic() < deadline and progress() < goal):
            time.sleep(_SAMPLE_INTERVAL_S)
            states.append(processes.state(pids[0]))
        ended, after = time.monotonic(), counters()
        self._running_loads.close()
        values = {key: (after[key] - before[key]) / (ended - began) for key in after}
        values["elapsed_s"] = ended - began
        if self._system.is_kafka:
            values["jit_percent"] = 100 * values["compiler_cores"] / values["cores"]
        else:  # The main thread runs the event loop.
            values["loop_in_disk_wait"] = states.count("D") / len(states)
        return values | self._undisturbed | self._timings.latency(began, ended)


def _produce_pipelined(client: RawClient, request: bytes, count: int) -> None:
    client.socket.sendall(request * count)
    for _ in range(count):
        for _topic, partition, code in requests.produced_to_many(client.receive()):
            if code:
                raise LoadError(f"partition {partition} rejected a batch with error {code}")
