"""Latency under sustained load, while segments roll, upload and are deleted, and while they do not."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from benchmarks import buckets, paced, topics
from benchmarks.clusters import Cluster, StrandlineCluster
from benchmarks.experiment import (
    FSYNC,
    KAFKA_SYNCED,
    Chart,
    Experiment,
    Row,
    System,
    Values,
    Workspace,
    percentile,
)
from benchmarks.load import LoadError
from benchmarks.loop_delay import LoopDelay
from benchmarks.steady_load import SteadyLoad
from benchmarks.tiered_broker import TIERED

_PARTITIONS = 12
_BYTES_PER_S = 16_000_000
_PROBE_INTERVAL_S = 0.05
_SEGMENT_BYTES = 8 << 20
_TURNS = 3
_TURN_S = 15
_LEAD_IN_S = 2
"""The start of each turn is not counted, because the writer process starts then."""
_PERCENTILES = (50, 90, 99, 99.9)
_FLAT, _ROLLING = "flat", "rolling"


def measure(system: System, workspace: Workspace) -> Values:
    """Alternate between the two loads on one cluster, so that drift of the machine affects both alike."""
    latencies_s: dict[str, list[float]] = {_FLAT: [], _ROLLING: []}
    syncs_s: dict[str, list[float]] = {_FLAT: [], _ROLLING: []}
    turn_s = workspace.scaled(_TURN_S)
    with _cluster(system, workspace) as cluster:
        delays = {} if system.is_kafka else {topic: LoopDelay(cluster) for topic in latencies_s}
        topics.create(cluster, _FLAT, _PARTITIONS)
        topics.create(cluster, _ROLLING, _PARTITIONS, _rolling_config(system))
        for _ in range(2 if system.is_kafka else 1):
            _turn(cluster, _ROLLING, turn_s, workspace.directory, None)
        for topic in [_FLAT, _ROLLING] * _TURNS:
            os.sync()
            latencies, syncs = _turn(cluster, topic, turn_s, workspace.directory, delays.get(topic))
            latencies_s[topic] += latencies
            syncs_s[topic] += syncs
        if not workspace.quick:
            _check_deletion(cluster)
    values: Values = {}
    for topic, samples in latencies_s.items():
        values |= {f"{topic}_p{percent}_ms": 1000 * percentile(samples, percent) for percent in _PERCENTILES}
        values[f"{topic}_sync_p99_ms"] = 1000 * percentile(syncs_s[topic], 99)
    for topic, delay in delays.items():
        if (p99_s := delay.percentile_s(99)) is not None:
            values[f"{topic}_loop_delay_ms"] = 1000 * p99_s
    return values


@contextmanager
def _cluster(system: System, workspace: Workspace) -> Iterator[Cluster]:
    if system.is_kafka:
        config = {"log.retention.check.interval.ms": "1000", "log.initial.task.delay.ms": "1000"}
        with workspace.three_brokers(system, config) as cluster:
            yield cluster
        return
    with buckets.in_memory() as bucket:
        config = {"log_retention_check_interval_ms": "1000"}
        tiered = StrandlineCluster(workspace.directory, system.label, system.flush, config, bucket.options())
        try:
            tiered.start()
            yield tiered
        finally:
            tiered.discard()


def _rolling_config(system: System) -> Mapping[str, str]:
    deletion = {"retention.bytes": "1", "file.delete.delay.ms": "0"} if system.is_kafka else TIERED
    return {"segment.bytes": str(_SEGMENT_BYTES), **deletion}


def _turn(
    cluster: Cluster, topic: str, seconds: int, directory: Path, delay: LoopDelay | None
) -> tuple[list[float], list[float]]:
    """Load one topic. Return the latencies of the small records, and of the control's syncs."""
    with (
        paced.writer(cluster.bootstrap, topic, _PARTITIONS, _BYTES_PER_S),
        SteadyLoad(cluster.bootstrap, topic, _PARTITIONS, interval_s=_PROBE_INTERVAL_S) as probe,
        ThreadPoolExecutor(1) as control,
    ):
        time.sleep(_LEAD_IN_S)
        if delay is not None:
            delay.resume()
        began = time.monotonic()
        syncs_s = control.submit(_time_syncs, directory / "control", began + seconds).result()
        ended = time.monotonic()
        if delay is not None:
            delay.pause()
    if probe.failures:
        raise LoadError(f"{cluster.label} rejected records: {probe.failures}")
    return probe.latencies_s(began, ended), syncs_s


def _time_syncs(path: Path, until: float) -> list[float]:
    """Time small synced appends without any broker. An acknowledgement cannot be faster than these."""
    took_s = []
    with path.open("ab", buffering=0) as file:
        while (began := time.monotonic()) < until:
            file.write(bytes(128))
            os.fdatasync(file.fileno())
            took_s.append(time.monotonic() - began)
            time.sleep(_PROBE_INTERVAL_S)
    return took_s


def _check_deletion(cluster: Cluster) -> None:
    """Raise LoadError if segments piled up, because a system must not gain by postponing its background work."""
    for partition in range(_PARTITIONS):
        logs = list(cluster.log_directory(0, _ROLLING, partition).glob("*.log"))
        if len(logs) > 3 or any(int(log.stem) == 0 for log in logs):
            raise LoadError(
                f"{cluster.label} did not delete the old segments of partition {partition}: {logs}"
            )


def _rows(topic: str, title: str) -> tuple[Row, ...]:
    return (
        *(Row(f"{topic}_p{percent}_ms", f"{title}: latency p{percent}", "ms") for percent in _PERCENTILES),
        Row(f"{topic}_loop_delay_ms", f"{title}: event loop delay p99, at most", "ms"),
        Row(f"{topic}_sync_p99_ms", f"{title}: control, p99 of one `fdatasync`", "ms"),
    )


EXPERIMENT = Experiment(
    name="steady-state",
    title="Latency under sustained load",
    method=(
        "One producer writes 16 MB/s to 12 partitions with three replicas. A second producer sends a small record to each "
        "partition every 50 ms and measures the time to its acknowledgement with `acks=all`. Two loads alternate "
        f"{_TURNS} times for {_TURN_S} s each. *Without rolls*, segments have 1 GiB. *With rolls*, they have 8 MiB, and "
        "each sealed segment is uploaded to a bucket in memory and deleted. Kafka rolls and deletes but uploads nothing. "
        "The control is a plain file on the same disk that is synced during the load."
    ),
    rows=(*_rows(_FLAT, "without rolls"), *_rows(_ROLLING, "with rolls")),
    measure=measure,
    suites={"main": (FSYNC,), "kafka": (FSYNC, KAFKA_SYNCED)},
    charts=(
        Chart(
            "Produce latency at 16 MB/s",
            tuple(f"{topic}_p{percent}_ms" for percent in (50, 99, 99.9) for topic in (_FLAT, _ROLLING)),
        ),
    ),
)
