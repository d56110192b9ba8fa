"""Throughput, CPU and latency with records of 100 bytes, with and without keys."""

import math
import os
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.real import processes
from tests.real.clients import topics
from tests.real.clients.cluster_view import topic_of
from tests.real.clients.raw_client import IN_FLIGHT
from tests.real.clusters import BROKERS, Cluster

from benchmarks import batch_load, controls, cpu
from benchmarks.experiment import (
    FSYNC,
    KAFKA,
    REPLICATED,
    Experiment,
    Row,
    System,
    Values,
    Workspace,
    percentile,
    prefixed,
)

_RECORDS = 2_000_000
STORED_RECORD_BYTES = 110
"""A value of 100 bytes and the other fields of its record."""
PACED_PER_S = 500_000
_MIN_SHARE_OF_RATE = 0.9
WARM_UP_S = 120
_WARM_UP_PER_S = 24_000
"""The rate that determines the warm-up's batch size, which is ten records."""
_WARM_UP_STEP_RECORDS = 100_000


class Run(NamedTuple):
    """One load and its cost."""

    sent: batch_load.Sent
    per_s: float
    cpu_s: float
    """The CPU of all brokers, without JIT compilation."""
    jit_percent: float
    machine_percent: float


def measure(system: System, workspace: Workspace) -> Values:
    """Measure both kinds of producer on one cluster."""
    values: Values = {}
    with workspace.cluster(system) as cluster:
        topics.create(cluster, batch_load.TOPIC.decode(), batch_load.PARTITIONS)
        if system.is_kafka:
            warm_up(cluster, workspace.seconds(WARM_UP_S))
        for name, keyed in (("unkeyed", False), ("keyed", True)):
            run = partial(_round, cluster, workspace.directory, workspace.scaled(_RECORDS), keyed=keyed)
            values |= prefixed(name, workspace.medians(system, run))
    return values


def warm_up(cluster: Cluster, duration_s: int) -> None:
    """Send tiny batches, because the JIT compiler needs far more requests than the measured loads have."""
    cycle = batch_load.bursts(topic_of(cluster, batch_load.TOPIC.decode()), _WARM_UP_PER_S, keyed=True)
    ends_at = time.monotonic() + duration_s
    while time.monotonic() < ends_at:
        batch_load.send(cluster, cycle, _WARM_UP_STEP_RECORDS)


def _round(cluster: Cluster, directory: Path, records: int, *, keyed: bool) -> Values:
    partitions = topic_of(cluster, batch_load.TOPIC.decode())
    paced_cycle = batch_load.bursts(partitions, PACED_PER_S, keyed=keyed)
    rate = batch_load.WITH_KEYS_PER_S if keyed else batch_load.WITHOUT_KEYS_PER_S
    cycle = batch_load.bursts(partitions, rate, keyed=keyed)
    stored_bytes = BROKERS * records * STORED_RECORD_BYTES
    controls.recycle_memory(directory, stored_bytes // 2)
    paced = send(cluster, paced_cycle, records // 2, PACED_PER_S)
    controls.recycle_memory(directory, stored_bytes)
    peak = send(cluster, cycle, records, math.inf)
    values = {
        "per_s": peak.per_s,
        "cpu_s_per_million": 1e6 * peak.cpu_s / peak.sent.records,
        "jit_percent": peak.jit_percent,
        "machine_percent": peak.machine_percent,
        "paced_jit_percent": paced.jit_percent,
        "paced_machine_percent": paced.machine_percent,
    }
    # If the system falls behind, latency measures only the length of the run.
    if paced.per_s >= _MIN_SHARE_OF_RATE * PACED_PER_S:
        latencies_s = paced.sent.latencies_s
        values |= {f"paced_p{percent}_ms": 1000 * percentile(latencies_s, percent) for percent in (50, 99)}
    return values


def send(
    cluster: Cluster,
    cycle: Sequence[batch_load.Burst],
    records: int,
    per_s: float,
    in_flight: int = IN_FLIGHT,
) -> Run:
    """Send one load, and measure its cost."""
    pids = [pid for broker in range(cluster.size) for pid in cluster.pids_of(broker)]
    compiler_before_s = sum(map(processes.compiler_cpu_s, pids))
    machine_before_s = processes.machine_cpu_s()
    with cpu.of_cluster(cluster) as use:
        sent = batch_load.send(cluster, cycle, records, per_s, in_flight)
    machine_s = (processes.machine_cpu_s() - machine_before_s) / (os.cpu_count() or 1)
    compiler_s = sum(map(processes.compiler_cpu_s, pids)) - compiler_before_s
    cpu_s = use.total_s - compiler_s
    return Run(
        sent, sent.records / use.elapsed_s, cpu_s, 100 * compiler_s / cpu_s, 100 * machine_s / use.elapsed_s
    )


def _rows(name: str, title: str) -> tuple[Row, ...]:
    paced = f"{title}, {PACED_PER_S:,} records/s"
    return (
        Row(f"{name}_per_s", f"{title}: highest rate", "records/s"),
        Row(f"{name}_cpu_s_per_million", f"{title}: CPU of all brokers", "s/million"),
        Row(f"{name}_jit_percent", f"{title}: JIT share", "%"),
        Row(f"{name}_machine_percent", f"{title}: load of the machine", "%"),
        Row(f"{name}_paced_p50_ms", f"{paced}: latency p50", "ms"),
        Row(f"{name}_paced_p99_ms", f"{paced}: latency p99", "ms"),
        Row(f"{name}_paced_jit_percent", f"{paced}: JIT share", "%"),
        Row(f"{name}_paced_machine_percent", f"{paced}: load of the machine", "%"),
    )


EXPERIMENT = Experiment(
    name="small-records",
    title="Small records",
    method=(
        "Records of 100 bytes go to 12 partitions with three replicas and `acks=all`. The batches are encoded in advance, "
        "with the sizes that `linger.ms=5` gives: at the highest rate, 9,000 records without keys and 625 with keys. "
        f"Each figure is the median of three rounds. A round sends {_RECORDS // 2:,} records at {PACED_PER_S:,} a second, "
        f"and then {_RECORDS:,} as fast as possible. Latency ends with the acknowledgement, and is omitted where a "
        f"system does not sustain the rate. Kafka first receives tiny batches for {WARM_UP_S} s."
    ),
    rows=(*_rows("unkeyed", "without keys"), *_rows("keyed", "with keys")),
    measure=measure,
    suites={"page": (FSYNC, REPLICATED, KAFKA), "main": (REPLICATED,), "kafka": (REPLICATED, KAFKA)},
    limit_s=900,
)
