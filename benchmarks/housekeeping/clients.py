"""The two loads: Java applications for the latency of a cluster, and a probe for the event loop of a single broker."""

import itertools
import json
import math
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from confluent_kafka import Producer
from tests.real import processes
from tests.real.clients import requests, topics
from tests.real.clients.load import LoadError
from tests.real.systems import HOST

from benchmarks import java_clients
from benchmarks.experiment import Values, prefixed
from benchmarks.housekeeping.cases import TOPIC, Rates
from benchmarks.housekeeping.production import Production
from benchmarks.housekeeping.samples import Sample, summarize
from benchmarks.java_clients import Program

PAUSE_LIMIT_MS = 20
PROBE_GAP_MS = 2
_PAYMENTS = "bench-payments"
_RECORD_GAP_S = 0.01
_TIMEOUT_S = 60


class Applications:
    """Records, transactions and offset commits. See Applications.java."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self.samples: dict[str, list[Sample]] = {}
        """The measured operations by their kind, after `end`."""

    def begin(self) -> None:
        """Begin the measured time."""
        self._program.request("begin")

    def end(self) -> Values:
        """Stop the load, and return the latencies of all operations that were due. Raises LoadError."""
        values: Values = {}
        for operation, rows in json.loads(self._program.request("end")).items():
            samples = self.samples[operation] = [Sample(*row) for row in rows]
            values |= prefixed(operation, summarize([sample.latency_ms for sample in samples]))
        return values


@contextmanager
def applications(production: Production, rates: Rates) -> Iterator[Applications]:
    """Run the Java clients for the duration of the block."""
    cluster, tls = production.deployment.cluster, production.deployment.tls
    topics.create(cluster, _PAYMENTS, cluster.size)
    arguments = [tls.bootstrap, str(tls.certificate), *production.login, TOPIC, _PAYMENTS, *map(str, rates)]
    with java_clients.running("Applications", arguments) as program:
        yield Applications(program)


class LoopProbe:
    """Writes to the partitions in turn, and times ApiVersions requests, which wait for nothing but the event loop.

    The broker's own histogram samples only every 50 ms, so it would miss most pauses of 20 ms.
    """

    def __init__(self, production: Production, partitions: int, pool: ThreadPoolExecutor) -> None:
        self._production = production
        self.samples: dict[str, list[Sample]] = {}
        """It stays empty, because the probe reports only a summary."""
        self._is_stopped = threading.Event()
        self._began_at = math.inf
        self._delays_ms: list[float] = []
        self._most_cpu_s = 0.0
        self._jobs = [pool.submit(self._write, partitions), pool.submit(self._probe)]

    def begin(self) -> None:
        """Begin the measured time."""
        self._began_at = time.monotonic()

    def stop(self) -> None:
        """Let the threads exit."""
        self._is_stopped.set()

    def end(self) -> Values:
        """Stop the load, and return the delays. Raises LoadError, OSError."""
        self.stop()
        for job in self._jobs:
            job.result()
        pauses = sum(delay_ms > PAUSE_LIMIT_MS for delay_ms in self._delays_ms)
        return prefixed(
            "loop", summarize(self._delays_ms) | {"pauses": pauses, "cpu_ms": 1000 * self._most_cpu_s}
        )

    def _write(self, partitions: int) -> None:
        errors = []
        producer = Producer(
            {
                "bootstrap.servers": self._production.deployment.tls.bootstrap,
                "enable.idempotence": True,
                **self._production.login.properties,
            }
        )

        def note_error(error: object, _message: object) -> None:
            if error is not None:
                errors.append(error)

        for partition in itertools.cycle(range(partitions)):
            if self._is_stopped.wait(_RECORD_GAP_S):
                break
            producer.produce(TOPIC, bytes(1000), partition=partition, on_delivery=note_error)
            producer.poll(0)
        if producer.flush(_TIMEOUT_S) or errors:
            raise LoadError(f"the broker did not accept all records: {errors[:1]}")

    def _probe(self) -> None:
        cluster = self._production.deployment.cluster
        pid, request = cluster.pids_of(0)[0], requests.api_versions()
        with (
            socket.create_connection((HOST, cluster.port(0)), _TIMEOUT_S) as connection,
            connection.makefile("rb") as responses,
        ):
            while not self._is_stopped.wait(PROBE_GAP_MS / 1000):
                cpu_before_s, sent_at = processes.precise_cpu_s(pid), time.monotonic()
                connection.sendall(request)
                if not responses.read(int.from_bytes(responses.read(4))):
                    raise LoadError(f"the broker closed the connection: {cluster.tail()}")
                if sent_at >= self._began_at:
                    self._delays_ms.append(1000 * (time.monotonic() - sent_at))
                    self._most_cpu_s = max(self._most_cpu_s, processes.precise_cpu_s(pid) - cpu_before_s)


@contextmanager
def loop_probe(production: Production, partitions: int) -> Iterator[LoopProbe]:
    """Run the probe for the duration of the block."""
    with ThreadPoolExecutor() as pool:
        probe = LoopProbe(production, partitions, pool)
        try:
            yield probe
        finally:
            probe.stop()
