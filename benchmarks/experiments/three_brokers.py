"""The cost of replication: the CPU time of a leader and of its followers, and the latency of `acks=all`."""

from __future__ import annotations

import itertools
import os
import time

from benchmarks import controls, cpu, load, raw_client, segments, topics
from benchmarks.clusters import BROKERS, Cluster
from benchmarks.experiment import FSYNC, REPLICATED, Experiment, Row, System, Values, Workspace, prefixed
from benchmarks.systems import HOST

ENCRYPTED = System("Strandline encrypted")
_PARTITIONS = 8
_RECORDS = 300_000
_SEQUENTIAL_REQUESTS = 2_000


def measure(system: System, workspace: Workspace) -> Values:
    """Run every load in rounds on one cluster, with a new topic for each round."""
    config = {"inter_broker_encryption": "true"} if system == ENCRYPTED else {}
    rounds = itertools.count()
    with workspace.cluster(system, config) as cluster:
        return workspace.medians(system, lambda: _round(cluster, workspace, f"load-{next(rounds)}"))


def _round(cluster: Cluster, workspace: Workspace, topic: str) -> Values:
    leader, partitions = topics.create_with_one_leader(cluster, topic, _PARTITIONS)
    values: Values = {}
    total = 0
    for name, records, batch_bytes in (("large", _RECORDS, 1_000_000), ("small", _RECORDS // 2, 16_384)):
        controls.recycle_memory(workspace.directory, BROKERS * workspace.scaled(records) * load.RECORD_BYTES)
        with cpu.of_cluster(cluster) as use:
            moved = load.produce(cluster.bootstrap, topic, partitions, workspace.scaled(records), batch_bytes)
        total += moved.records
        _check_replicas(cluster, topic, partitions, total)
        gigabytes = moved.value_bytes / 1e9
        measured = {
            "leader_s_per_gb": use.brokers_s[leader] / gigabytes,
            "follower_s_per_gb": (use.total_s - use.brokers_s[leader]) / (BROKERS - 1) / gigabytes,
            "mb_per_s": moved.value_bytes / 1e6 / moved.elapsed_s,
        }
        values |= prefixed(name, measured)
    time.sleep(1)  # Latency must not include the write-back of the previous load.
    os.sync()
    count = workspace.scaled(_SEQUENTIAL_REQUESTS)
    seen = raw_client.alone(HOST, cluster.port(leader), topic.encode(), partitions, load.values()[0], count)
    return values | {"sequential_p50_us": seen.p50_us, "sequential_p99_us": seen.p99_us}


def _check_replicas(cluster: Cluster, topic: str, partitions: list[int], records: int) -> None:
    """Raise LoadError if a replica lacks records, because a follower that left the ISR would look cheap."""
    stored = [
        segments.scan([cluster.log_directory(broker, topic, partition) for partition in partitions]).records
        for broker in range(BROKERS)
    ]
    if stored != [records] * BROKERS:
        raise load.LoadError(f"{cluster.label} acknowledged {records} records, but the brokers have {stored}")


EXPERIMENT = Experiment(
    name="three-brokers",
    title="Three brokers",
    method=(
        "Eight partitions with three replicas and the same leader, records of 1 KiB and `acks=all`. *Strandline encrypted* "
        "is *Replicated* with TLS between brokers, which is the default on Kubernetes. Memory is recycled before each "
        "load, as for one broker."
    ),
    rows=(
        Row("large_leader_s_per_gb", "produce, 1 MB batches: CPU of the leader", "s/GB"),
        Row("large_follower_s_per_gb", "produce, 1 MB batches: CPU of a follower", "s/GB"),
        Row("large_mb_per_s", "produce, 1 MB batches: throughput", "MB/s"),
        Row("small_leader_s_per_gb", "produce, 16 KB batches: CPU of the leader", "s/GB"),
        Row("small_follower_s_per_gb", "produce, 16 KB batches: CPU of a follower", "s/GB"),
        Row("small_mb_per_s", "produce, 16 KB batches: throughput", "MB/s"),
        Row("sequential_p50_us", "one request at a time: latency p50", "µs"),
        Row("sequential_p99_us", "one request at a time: latency p99", "µs"),
    ),
    measure=measure,
    suites={"main": (REPLICATED, FSYNC, ENCRYPTED)},
)
