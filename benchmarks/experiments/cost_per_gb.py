"""The CPU per GB of a leader, a follower and a consumer's reads, with TLS, by client library and compression."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from tests.real import processes
from tests.real.clients import load, topics
from tests.real.clients.cluster_view import topic_of
from tests.real.clusters import BROKERS, Cluster

from benchmarks import controls, deployments, java_clients, segments
from benchmarks.deployments import Deployment
from benchmarks.experiment import (
    FSYNC,
    Experiment,
    Row,
    System,
    Values,
    Workspace,
    medians,
    prefixed,
)
from benchmarks.java_clients import Program

_PARTITIONS = 8
_RECORDS = 80_000
_ROUNDS = 3
_DEFAULT_BATCH_BYTES = 16_384


class _Client(NamedTuple):
    name: str
    is_java: bool
    compression: str = "none"
    batch_bytes: int = _DEFAULT_BATCH_BYTES


_CLIENTS = (
    _Client("java", is_java=True),
    _Client("java_lz4", is_java=True, compression="lz4"),
    _Client("java_large", is_java=True, compression="lz4", batch_bytes=256 << 10),
    _Client("librdkafka", is_java=False),
    _Client("librdkafka_lz4", is_java=False, compression="lz4"),
)


def measure(system: System, workspace: Workspace) -> Values:
    """Measure all clients in each round, so that a drift of the machine affects them alike."""
    rounds: list[Values] = []
    with (
        deployments.on_cloud_volumes(system, workspace) as deployment,
        java_clients.running("Bulk", [deployment.tls.bootstrap, str(deployment.tls.certificate)]) as java,
    ):
        for number in range(workspace.scaled(_ROUNDS)):
            values: Values = {}
            for client in _CLIENTS:
                topic = f"{client.name}-{number}"
                values |= prefixed(client.name, _measure_client(deployment, java, client, topic, workspace))
            rounds.append(values)
    return medians(rounds)


def _measure_client(
    deployment: Deployment, java: Program, client: _Client, topic: str, workspace: Workspace
) -> Values:
    cluster, tls, records = deployment.cluster, deployment.tls, workspace.scaled(_RECORDS)
    leader, partitions = topics.create_with_one_leader(cluster, topic, _PARTITIONS)
    produce: Callable[[], object]
    consume: Callable[[], object]
    if client.is_java:
        target = (topic, ",".join(map(str, partitions)), records)
        produce = partial(java.request, "produce", *target, client.compression, client.batch_bytes)
        consume = partial(java.request, "consume", *target)
    else:
        secured = {"security.protocol": "SSL", "ssl.ca.location": str(tls.certificate)}
        settings = secured | {"compression.type": client.compression}
        pool = [value[: len(value) // 2].ljust(len(value), b"\0") for value in load.values()]
        produce = partial(
            load.produce, tls.bootstrap, topic, partitions, records, client.batch_bytes, settings, pool
        )
        consume = partial(load.fetch, tls.bootstrap, topic, partitions, records, secured)

    size_bytes = records * load.RECORD_BYTES
    # Each replica is in the page cache, and in the memory of its simulated volume.
    controls.recycle_memory(workspace.directory, 2 * BROKERS * size_bytes)
    produce_s = _cpu_s_by_broker(cluster, produce)
    _check_replicas(cluster, topic, partitions, records)
    consume_s = _cpu_s_by_broker(cluster, consume)
    if any(state.leader != leader for state in topic_of(cluster, topic) if state.number in partitions):
        raise load.LoadError(f"a leader of {topic} changed during the measurement")
    topics.delete(cluster, topic)
    gigabytes = size_bytes / 1e9
    return {
        "leader": produce_s[leader] / gigabytes,
        "follower": (sum(produce_s) - produce_s[leader]) / (BROKERS - 1) / gigabytes,
        "consumer": consume_s[leader] / gigabytes,
    }


def _cpu_s_by_broker(cluster: Cluster, run_load: Callable[[], object]) -> list[float]:
    def read_cpu_s() -> list[float]:
        return [sum(map(processes.precise_cpu_s, cluster.pids_of(broker))) for broker in range(BROKERS)]

    before = read_cpu_s()
    run_load()
    return [after_s - before_s for before_s, after_s in zip(before, read_cpu_s(), strict=True)]


def _check_replicas(cluster: Cluster, topic: str, partitions: list[int], records: int) -> None:
    """Raise LoadError if a replica lacks records, because a follower that left the ISR would look cheap."""
    stored = [
        segments.scan([cluster.log_directory(broker, topic, partition) for partition in partitions]).records
        for broker in range(BROKERS)
    ]
    if stored != [records] * BROKERS:
        raise load.LoadError(f"{cluster.label} acknowledged {records} records, but the brokers have {stored}")


EXPERIMENT = Experiment(
    name="cost-per-gb",
    title="CPU per GB",
    method=(
        f"One producer writes {_RECORDS:,} records of 1 KiB in full batches, as fast as it can, to {_PARTITIONS} "
        "partitions with the same leader. One consumer then reads them from the page cache. Half of each value is "
        f"random, so LZ4 halves it. Each figure is the median of {_ROUNDS} rounds, in "
        "CPU seconds per GB before compression."
    ),
    rows=tuple(
        Row(f"{client.name}_{role}", f"{client.name}: {role}", "s/GB")
        for client in _CLIENTS
        for role in ("leader", "follower", "consumer")
    ),
    measure=measure,
    suites={"page": (FSYNC,)},
    limit_s=240,
)
