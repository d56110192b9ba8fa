"""CPU, latency and memory under ordinary Java clients, with three replicas and TLS on every connection that has records."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from benchmarks import cpu, cpu_profile, java_clients, processes, topics
from benchmarks.clusters import BROKERS, Cluster
from benchmarks.experiment import (
    FSYNC,
    KAFKA,
    REPLICATED,
    Chart,
    Experiment,
    IncompleteError,
    Row,
    System,
    Values,
    Workspace,
    prefixed,
)
from benchmarks.java_clients import Services, Shape
from benchmarks.load import LoadError
from benchmarks.systems import BrokerFailedError
from benchmarks.tls_listener import TlsListener


class Load(NamedTuple):
    """The clients of one topic, and the rate of all producers together."""

    name: str
    records_per_s: int
    shape: Shape


_MANY_CLIENTS = Shape(partitions=24, producers=20, groups=3, members=3)
SMALL = Load("small", 300, _MANY_CLIENTS)
SERVICES = Load("services", 1000, _MANY_CLIENTS)
BULK = Load("bulk", 5000, Shape(partitions=3, producers=1, groups=1, members=1, value_bytes=1000))
LOADS = (SMALL, SERVICES, BULK)
_JVM_WARM_UP_S = 420
_JVM_WARM_UP_PER_S = 600
_WARM_UP_S = 10
_JVM_LOAD_WARM_UP_S = 20
"""A JVM compiles again when the load changes."""
_MEASURED_S = 20
"""A multiple of the consumers' commit interval."""
_PROFILED_S = 5


def measure(system: System, workspace: Workspace) -> Values:
    """Measure all loads on one cluster. The warm-up, `small` and `services` also share their clients."""
    tls = TlsListener(workspace.directory, BROKERS)
    warm_up_s = workspace.seconds(_JVM_LOAD_WARM_UP_S if system.is_kafka else _WARM_UP_S)
    values: Values = {}
    with workspace.cluster(system, tls=tls) as cluster:
        measure_load = partial(_measure_load, cluster, warm_up_s, workspace.seconds(_MEASURED_S))
        try:
            with clients_of(cluster, tls, SMALL) as clients:
                if system.is_kafka:
                    clients.send(_JVM_WARM_UP_PER_S * workspace.seconds(_JVM_WARM_UP_S), _JVM_WARM_UP_PER_S)
                values |= measure_load(clients, SMALL)
                values |= measure_load(clients, SERVICES)
                if not system.is_kafka:
                    values |= _profile(cluster, clients, workspace)
            with clients_of(cluster, tls, BULK) as clients:
                values |= measure_load(clients, BULK)
        except (LoadError, BrokerFailedError, OSError) as error:
            raise IncompleteError(values) from error
    return values


@contextmanager
def clients_of(cluster: Cluster, tls: TlsListener, load: Load) -> Iterator[Services]:
    """Create the topic of a load, and run its clients for the duration of the block."""
    topics.create(cluster, load.name, load.shape.partitions)
    with java_clients.services(tls.bootstrap, load.name, load.shape, tls.certificate) as clients:
        yield clients


def _measure_load(cluster: Cluster, warm_up_s: int, measured_s: int, clients: Services, load: Load) -> Values:
    os.sync()
    clients.send(load.records_per_s * warm_up_s, load.records_per_s)
    brokers, controllers = broker_pids(cluster), cluster.controller_pids()

    def cpu_s() -> Values:
        return {
            "cores": processes.cpu_s_without_compiler(brokers),
            "controller_cores": processes.cpu_s_without_compiler(controllers),
            "compiler_cores": sum(map(processes.compiler_cpu_s, brokers + controllers)),
            "client_cores": processes.cpu_s([clients.pid]),
        }

    with cpu.of_cluster(cluster) as use:
        before = cpu_s()
        values = clients.send(load.records_per_s * measured_s, load.records_per_s)
        after = cpu_s()
    values |= {key: (after[key] - before[key]) / use.elapsed_s for key in after}
    values["rss_mb"] = processes.memory(brokers).rss / BROKERS / 1e6
    return prefixed(load.name, values)


def _profile(cluster: Cluster, clients: Services, workspace: Workspace) -> Values:
    duration_s = workspace.seconds(_PROFILED_S)
    send = partial(clients.send, SERVICES.records_per_s * duration_s, SERVICES.records_per_s)
    return prefixed("profile", cpu_profile.split(broker_pids(cluster), send, duration_s, workspace.directory))


def broker_pids(cluster: Cluster) -> list[int]:
    """Return the processes of all brokers."""
    return [pid for broker in range(cluster.size) for pid in cluster.pids_of(broker)]


def _rows(name: str) -> tuple[Row, ...]:
    return (
        Row(f"{name}_cores", f"{name}: CPU of three brokers", "cores"),
        Row(f"{name}_controller_cores", f"{name}: CPU of the controller", "cores"),
        Row(f"{name}_compiler_cores", f"{name}: JIT compilation, not counted", "cores"),
        Row(f"{name}_client_cores", f"{name}: CPU of the clients", "cores"),
        Row(f"{name}_p50_ms", f"{name}: end-to-end latency p50", "ms"),
        Row(f"{name}_p99_ms", f"{name}: end-to-end latency p99", "ms"),
        Row(f"{name}_rss_mb", f"{name}: resident memory of a broker", "MB"),
    )


EXPERIMENT = Experiment(
    name="production",
    title="Java clients with TLS",
    method=(
        "Three brokers hold three replicas of each partition. Clients and replication use TLS. Java producers with "
        "default settings send keyed records at random times. Latency runs from the time at which a record is due until "
        "a consumer group has it, and includes the default `linger.ms=5`."
        "\n\n"
        f"In *small*, {_MANY_CLIENTS.producers} producers together send {SMALL.records_per_s} records of "
        f"{_MANY_CLIENTS.value_bytes} bytes a second to {_MANY_CLIENTS.partitions} partitions, and "
        f"{_MANY_CLIENTS.groups} groups of {_MANY_CLIENTS.members} consumers read them. In *services*, the same clients "
        f"send {SERVICES.records_per_s:,} records a second. In both, nearly every record is a batch of its own. In "
        f"*bulk*, one producer sends {BULK.records_per_s:,} records of {BULK.shape.value_bytes:,} bytes a second to "
        f"{BULK.shape.partitions} partitions, and one consumer reads them."
        "\n\n"
        f"Each column is one run on one cluster. Kafka has its full JIT compiler, and first warms up for "
        f"{_JVM_WARM_UP_S // 60} minutes at {_JVM_WARM_UP_PER_S} records a second. Each load runs for {_WARM_UP_S} s "
        f"({_JVM_LOAD_WARM_UP_S} s on Kafka) before it is measured for {_MEASURED_S} s. If the four CPU rows of a load "
        "add up to nearly all cores, its latency describes the machine more than the brokers. Kafka's memory is mostly "
        f"its fixed heap. The *control* samples the brokers with `perf` for another {_PROFILED_S} s of *services*."
    ),
    rows=(
        *(row for load in LOADS for row in _rows(load.name)),
        Row("profile_kernel", "control: the kernel", "% of CPU"),
        Row("profile_openssl", "control: OpenSSL", "% of CPU"),
        Row("profile_python", "control: Python and its extension modules", "% of CPU"),
        Row("profile_compiled", "control: Strandline's compiled code", "% of CPU"),
        Row("profile_other", "control: other libraries", "% of CPU"),
    ),
    measure=measure,
    suites={"kafka": (REPLICATED, FSYNC, KAFKA)},
    charts=(Chart("CPU with TLS", tuple(f"{load.name}_cores" for load in LOADS)),),
)
