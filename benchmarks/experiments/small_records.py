"""Throughput, CPU and latency with records of 100 bytes, with and without keys."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.real import processes
from tests.real.clients import topics
from tests.real.clients.cluster_view import topic_of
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
_STORED_RECORD_BYTES = 110
"""A value of 100 bytes and the other fields of its record."""
_PACED_PER_S = 500_000
_MIN_SHARE_OF_RATE = 0.9


class _Run(NamedTuple):
    """One load and its cost."""

    sent: batch_load.Sent
    per_s: float
    cpu_s: float
    """The CPU of all brokers, without JIT compilation."""
    jit_percent: float


def measure(system: System, workspace: Workspace) -> Values:
    """Measure both kinds of producer on one cluster."""
    values: Values = {}
    with workspace.cluster(system) as cluster:
        topics.create(cluster, batch_load.TOPIC.decode(), batch_load.PARTITIONS)
        for name, keyed in (("unkeyed", False), ("keyed", True)):
            run = partial(_round, cluster, workspace.directory, workspace.scaled(_RECORDS), keyed=keyed)
            values |= prefixed(name, workspace.medians(system, run))
    return values


def _round(cluster: Cluster, directory: Path, records: int, *, keyed: bool) -> Values:
    partitions = topic_of(cluster, batch_load.TOPIC.decode())
    paced_cycle = batch_load.bursts(partitions, _PACED_PER_S, keyed=keyed)
    rate = batch_load.WITH_KEYS_PER_S if keyed else batch_load.WITHOUT_KEYS_PER_S
    cycle = batch_load.bursts(partitions, rate, keyed=keyed)
    stored_bytes = BROKERS * records * _STORED_RECORD_BYTES
    controls.recycle_memory(directory, stored_bytes // 2)
    paced = _send(cluster, paced_cycle, records // 2, _PACED_PER_S)
    controls.recycle_memory(directory, stored_bytes)
    peak = _send(cluster, cycle, records, math.inf)
    values = {
        "per_s": peak.per_s,
        "cpu_s_per_million": 1e6 * peak.cpu_s / peak.sent.records,
        "jit_percent": peak.jit_percent,
    }
    # If the system falls behind, latency measures only the length of the run.
    if paced.per_s >= _MIN_SHARE_OF_RATE * _PACED_PER_S:
        latencies_s = paced.sent.latencies_s
        values |= {f"p{percent}_ms": 1000 * percentile(latencies_s, percent) for percent in (50, 99)}
    return values


def _send(cluster: Cluster, cycle: Sequence[batch_load.Burst], records: int, per_s: float) -> _Run:
    pids = [pid for broker in range(cluster.size) for pid in cluster.pids_of(broker)]
    compiler_before_s = sum(map(processes.compiler_cpu_s, pids))
    with cpu.of_cluster(cluster) as use:
        sent = batch_load.send(cluster, cycle, records, per_s)
    compiler_s = sum(map(processes.compiler_cpu_s, pids)) - compiler_before_s
    cpu_s = use.total_s - compiler_s
    return _Run(sent, sent.records / use.elapsed_s, cpu_s, 100 * compiler_s / cpu_s)


def _rows(name: str, title: str) -> tuple[Row, ...]:
    return (
        Row(f"{name}_per_s", f"{title}: highest rate", "records/s"),
        Row(f"{name}_cpu_s_per_million", f"{title}: CPU of all brokers", "s/million"),
        Row(f"{name}_jit_percent", f"{title}: JIT share", "%"),
        Row(f"{name}_p50_ms", f"{title}, {_PACED_PER_S:,} records/s: latency p50", "ms"),
        Row(f"{name}_p99_ms", f"{title}, {_PACED_PER_S:,} records/s: latency p99", "ms"),
    )


EXPERIMENT = Experiment(
    name="small-records",
    title="Small records",
    method=(
        "Records of 100 bytes go to 12 partitions with three replicas and `acks=all`. The batches are encoded in advance, "
        "with the sizes that `linger.ms=5` gives: at the highest rate, 9,000 records without keys and 625 with keys. "
        "Latency is omitted where a system does not sustain the rate."
    ),
    rows=(*_rows("unkeyed", "without keys"), *_rows("keyed", "with keys")),
    measure=measure,
    suites={"page": (FSYNC, REPLICATED, KAFKA), "main": (REPLICATED,), "kafka": (REPLICATED, KAFKA)},
    limit_s=900,
)
