"""The cost and the latency of a record when many ordinary clients each send a little."""

from __future__ import annotations

import os
from dataclasses import replace
from unittest.mock import patch

from benchmarks import controls, counts, cpu, java_clients, processes, relay, thin_clients, topics
from benchmarks.clusters import BROKERS, Cluster
from benchmarks.experiment import (
    FSYNC,
    REPLICATED,
    Experiment,
    Row,
    System,
    Values,
    Workspace,
    prefixed,
)
from benchmarks.java_clients import Services, Shape

KAFKA_C1 = System("Kafka, C1 only", is_kafka=True)
PER_S = 300
_TOPIC = "events"
_THIN_TOPIC = "thin"
_SHAPE = Shape(partitions=24, producers=20, groups=3, members=3)
_EARLIER_COMMIT = "863d7dfb"
_MEASURED_S = 10
_COUNTED_S = 5
"""Both durations are multiples of the consumers' commit interval."""
_WARM_UP_S = 6
_JVM_WARM_UP_S = 40
_JVM_WARM_UP_PER_S = 600
_ONLY_C1 = "-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=240m"


def measure(system: System, workspace: Workspace) -> Values:
    """Measure CPU and latency first. Count afterwards, because counting slows the brokers."""
    records, warm_up = (workspace.scaled(PER_S * seconds) for seconds in (_MEASURED_S, _WARM_UP_S))
    with patch.dict(os.environ, JAVA_TOOL_OPTIONS=_ONLY_C1), workspace.three_brokers(system) as cluster:
        topics.create(cluster, _TOPIC, _SHAPE.partitions)
        with java_clients.services(cluster.bootstrap, _TOPIC, _SHAPE) as services:
            if system.is_kafka:
                services.send(workspace.scaled(_JVM_WARM_UP_S * _JVM_WARM_UP_PER_S), _JVM_WARM_UP_PER_S)
            services.send(warm_up, PER_S)
            values = _measure_cpu(cluster, services, records)
            if not system.syncs:
                services.send(warm_up, PER_S, linger_ms=0)
                values |= prefixed("no_linger", services.send(records, PER_S, linger_ms=0))
            values |= _count(cluster, services, workspace.scaled(PER_S * _COUNTED_S))
        if not system.syncs:
            topics.create(cluster, _THIN_TOPIC, _SHAPE.partitions)
            values |= prefixed("thin", thin_clients.latency(cluster, _THIN_TOPIC, _SHAPE, records, PER_S))
    if not system.is_kafka and system.commit is None:
        relayed = workspace.scaled(PER_S * _COUNTED_S)
        values["relay_cpu_ms"] = relay.cpu_ms_per_record(
            workspace.directory, relayed, PER_S, _SHAPE.groups, syncs=system.syncs
        )
        values["slowdown"] = controls.slowdown_after_sleep(1 / PER_S)
    return values


def _measure_cpu(cluster: Cluster, services: Services, records: int) -> Values:
    pids = _pids(cluster)
    wake_ups = -sum(map(processes.wake_ups, pids))
    compiler_s = -sum(map(processes.compiler_cpu_s, pids))
    with cpu.of_cluster(cluster) as use:
        machine_s = -processes.machine_cpu_s()
        latencies = services.send(records, PER_S)
        machine_s += processes.machine_cpu_s()
    compiler_s += sum(map(processes.compiler_cpu_s, pids))
    wake_ups += sum(map(processes.wake_ups, pids))
    return latencies | {
        "cpu_ms": 1000 * (use.total_s - compiler_s) / records,
        "compiler_ms": 1000 * compiler_s / records,
        "wake_ups": wake_ups / records,
        "machine_cores": machine_s / use.elapsed_s,
    }


def _count(cluster: Cluster, services: Services, records: int) -> Values:
    with counts.requests(cluster) as requests, counts.system_calls(_pids(cluster)) as calls:
        services.send(records, PER_S)
    return {key: count / records for key, count in (requests | calls).items()}


def _pids(cluster: Cluster) -> list[int]:
    return [pid for broker in range(BROKERS) for pid in cluster.pids_of(broker)]


def _earlier(system: System) -> System:
    return replace(system, label=f"{system.flush} at {_EARLIER_COMMIT}", commit=_EARLIER_COMMIT)


EXPERIMENT = Experiment(
    name="many-clients",
    title="Many small clients",
    method=(
        f"{_SHAPE.producers} Java producers with default settings together send {PER_S} keyed records of "
        f"{java_clients.VALUE_BYTES} bytes a second, at random times, to {_SHAPE.partitions} partitions with three "
        f"replicas. {_SHAPE.groups} groups of {_SHAPE.members} consumers read them. Nearly every record is a batch of its "
        "own. Latency runs from the time at which a record is due until a group has it, and includes the default "
        f"`linger.ms=5`. CPU, wake-ups (voluntary context switches) and latency are measured for {_MEASURED_S} s. The "
        f"other counts come from another {_COUNTED_S} s, because counting costs CPU. Counts are sums over the brokers "
        "and include the followers' requests. They depend little on the machine, but fall when a busy broker handles "
        "several records together."
        "\n\n"
        "Three controls help to read the results. *Thin clients* repeat the load with `linger.ms=0` on raw sockets, "
        "without sessions, idempotence or groups, so that no JVM competes with the brokers for the cores. The *relay* "
        "is three plain asyncio processes that pass the same number of messages and append the records, but parse and "
        "check nothing. It is not a lower limit, because it uses asyncio's own loop and executor. The *slowdown* "
        "compares the CPU time of a few calls to Python's library after a sleep with that in a tight loop. At this "
        "rate, a broker handles most requests just after it wakes."
        "\n\n"
        "Each Strandline column is the mean of two new clusters, and the second pass takes the columns in reverse order. "
        f"Kafka runs once, after {_JVM_WARM_UP_S} s at {_JVM_WARM_UP_PER_S:,} records a second. The JVM's optimizing "
        "compiler would fill two cores for minutes and dominate the latency, so Kafka uses only the quick compiler (C1). "
        "**Kafka's CPU and latency are therefore upper limits.** A broker that has run for hours has faster code."
    ),
    rows=(
        Row("cpu_ms", "CPU of all brokers", "ms/record"),
        Row("compiler_ms", "JIT compilation, not counted", "ms/record"),
        Row("requests", "requests", "per record"),
        Row("system_calls", "system calls", "per record"),
        Row("syncs", "syncs", "per record"),
        Row("wake_ups", "thread wake-ups", "per record"),
        Row("p50_ms", "end-to-end latency p50", "ms"),
        Row("p99_ms", "end-to-end latency p99", "ms"),
        Row("no_linger_p50_ms", "with `linger.ms=0`: end-to-end latency p50", "ms"),
        Row("no_linger_p99_ms", "with `linger.ms=0`: end-to-end latency p99", "ms"),
        Row("machine_cores", "load of the machine, with the clients", "cores"),
        Row("thin_p50_ms", "control, thin clients: end-to-end latency p50", "ms"),
        Row("thin_p99_ms", "control, thin clients: end-to-end latency p99", "ms"),
        Row("relay_cpu_ms", "control: CPU of the relay", "ms/record"),
        Row("slowdown", f"control: slowdown of Python after a sleep of {1000 / PER_S:.0f} ms", "times"),
    ),
    measure=measure,
    suites={
        "earlier": (_earlier(REPLICATED), REPLICATED, _earlier(FSYNC), FSYNC),
        "kafka": (REPLICATED, FSYNC, KAFKA_C1),
    },
    passes=2,
)
