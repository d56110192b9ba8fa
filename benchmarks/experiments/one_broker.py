"""CPU, throughput, latency and memory of a single broker."""

import itertools
import time
from pathlib import Path

from tests.real import processes
from tests.real.clients import load, raw_client, requests
from tests.real.systems import HOST, Broker, Kafka, Strandline

from benchmarks import controls, cpu, segments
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
from benchmarks.secured import SecuredStrandline

SECURED = System("Strandline TLS")
_PARTITIONS = range(8)
_RECORDS = 300_000
_SEQUENTIAL_REQUESTS = 5_000
_PIPELINED_REQUESTS = 40_000
_TRANSACTIONS = 200
_RECORDS_PER_TRANSACTION = 100


def measure(system: System, workspace: Workspace) -> Values:
    """Run every load in rounds on one broker, with new topics for each round."""
    broker = _new_broker(system, workspace.directory)
    rounds = itertools.count()
    try:
        broker.prepare()
        broker.start()
        values = workspace.medians(
            system, lambda: _round(broker, workspace, f"bench-{next(rounds)}"), brief=True
        )
        return values | {"rss_mb": processes.memory(broker.broker_pids()).rss / 1e6}
    finally:
        broker.discard()


def _new_broker(system: System, directory: Path) -> Broker:
    if system.is_kafka:
        return Kafka(directory)
    if system == SECURED:
        return SecuredStrandline(directory, system.label)
    return Strandline(directory, system.flush)


def _round(broker: Broker, workspace: Workspace, prefix: str) -> Values:
    records = workspace.scaled(_RECORDS)
    pids = broker.broker_pids()
    cpu_before_s, compiler_before_s = (
        processes.cpu_s_without_compiler(pids),
        processes.compiler_cpu_s(pids[0]),
    )
    values = _write_controls(workspace.directory, records * load.RECORD_BYTES)
    values |= prefixed("large", _produce(broker, f"{prefix}-large", records, 1_000_000))
    values |= prefixed("fetch", _fetch(broker, f"{prefix}-large", records))
    if broker.login is None:
        values |= _sendfile_control(broker, f"{prefix}-large")
    values |= prefixed("small", _produce(broker, f"{prefix}-small", records // 2, 16_384))
    topic = _create(broker, f"{prefix}-requests")
    values |= prefixed("sequential", _sequential(broker, topic, workspace.scaled(_SEQUENTIAL_REQUESTS)))
    if broker.login is None:  # These two clients cannot authenticate.
        values |= prefixed("pipelined", _pipelined(broker, topic, workspace.scaled(_PIPELINED_REQUESTS)))
        values |= prefixed("commit", _transactions(broker, topic, workspace.scaled(_TRANSACTIONS)))
    compiler_s = processes.compiler_cpu_s(pids[0]) - compiler_before_s
    values["jit_percent"] = 100 * compiler_s / (processes.cpu_s_without_compiler(pids) - cpu_before_s)
    return values


def _create(broker: Broker, topic: str) -> str:
    client = raw_client.RawClient(HOST, broker.port)
    try:
        client.create_topic(topic.encode(), len(_PARTITIONS))
    finally:
        client.close()
    return topic


def _settings(broker: Broker) -> load.Settings:
    return broker.login.properties if broker.login else {}


def _produce(broker: Broker, topic: str, records: int, batch_bytes: int) -> Values:
    _create(broker, topic)
    controls.recycle_memory(broker.directory, records * load.RECORD_BYTES)
    with cpu.of_broker(broker) as use:
        moved = load.produce(
            f"{HOST}:{broker.load_port}", topic, _PARTITIONS, records, batch_bytes, _settings(broker)
        )
    stored = segments.scan([broker.log_directory(topic, partition) for partition in _PARTITIONS]).records
    if stored != records:
        raise load.LoadError(f"{broker.label} acknowledged {records} records but stored {stored}")
    return _per_gigabyte(use, moved)


def _fetch(broker: Broker, topic: str, records: int) -> Values:
    with cpu.of_broker(broker) as use:
        moved = load.fetch(f"{HOST}:{broker.load_port}", topic, _PARTITIONS, records, _settings(broker))
    return _per_gigabyte(use, moved)


def _write_controls(directory: Path, size_bytes: int) -> Values:
    """Store the bytes twice with only the system calls that produce needs. The second write reuses the memory."""
    return {
        key: controls.recv_and_write_s_per_gb(directory / "control", size_bytes)
        for key in ("cold_write_cpu_s_per_gb", "write_cpu_s_per_gb")
    }


def _sendfile_control(broker: Broker, topic: str) -> Values:
    files = [
        path for partition in _PARTITIONS for path in broker.log_directory(topic, partition).glob("*.log")
    ]
    return {"sendfile_cpu_s_per_gb": controls.sendfile_s_per_gb(files)}


def _per_gigabyte(use: cpu.CpuUse, moved: load.Moved) -> Values:
    return {
        "cpu_s_per_gb": use.total_s / (moved.value_bytes / 1e9),
        "mb_per_s": moved.value_bytes / 1e6 / moved.elapsed_s,
    }


def _sequential(broker: Broker, topic: str, count: int) -> Values:
    value = load.values()[0]
    client = raw_client.RawClient(HOST, broker.port)
    try:
        client.await_writable(
            topic.encode(), _PARTITIONS, requests.batch([value], int(1000 * time.time())).data
        )
    finally:
        client.close()
    with cpu.of_broker(broker) as use:
        seen = raw_client.alone(
            HOST, broker.load_port, topic.encode(), _PARTITIONS, value, count, broker.login
        )
    return {"cpu_us": 1e6 * use.total_s / count, "p50_us": seen.p50_us, "p99_us": seen.p99_us}


def _pipelined(broker: Broker, topic: str, count: int) -> Values:
    with cpu.of_broker(broker) as use:
        seen = raw_client.saturated(HOST, broker.port, topic.encode(), _PARTITIONS, load.values()[0], count)
    return {"cpu_us": 1e6 * use.total_s / seen.requests, "per_s": seen.requests / seen.elapsed_s}


def _transactions(broker: Broker, topic: str, count: int) -> Values:
    took_s = load.commit(broker.bootstrap, topic, _PARTITIONS, count, _RECORDS_PER_TRANSACTION)
    return {"p50_ms": 1000 * percentile(took_s, 50)}


EXPERIMENT = Experiment(
    name="one-broker",
    title="One broker",
    method=(
        "Eight partitions with one replica, records of 1 KiB and `acks=all`. librdkafka produces and fetches the batches. "
        "One-record requests come from a raw socket, either one at a time or with five in flight on each of eight "
        "connections. *Strandline TLS* is *Replicated* behind a listener with TLS, SCRAM-SHA-512 and 100 ACLs. "
        "A *control* moves the same number of bytes over a bare socket without a broker, which shows the kernel's share. "
        "Each Strandline column is the mean of two new brokers with two rounds each and no warm-up. The second "
        "pass takes the columns in reverse order."
        "\n\n"
        "The test machine is a virtual machine that returns free memory to its host, so writing to idle memory can cost "
        "several times more. The two `writev` controls show this effect, which can exceed the difference between the "
        "systems. Before each produce load, the benchmark therefore fills and frees as much page cache as the load needs."
    ),
    rows=(
        Row("large_cpu_s_per_gb", "produce, 1 MB batches: CPU", "s/GB"),
        Row("write_cpu_s_per_gb", "control, only `recv` and `writev`: CPU", "s/GB"),
        Row("cold_write_cpu_s_per_gb", "the same control on idle memory: CPU", "s/GB"),
        Row("large_mb_per_s", "produce, 1 MB batches: throughput", "MB/s"),
        Row("small_cpu_s_per_gb", "produce, 16 KB batches: CPU", "s/GB"),
        Row("small_mb_per_s", "produce, 16 KB batches: throughput", "MB/s"),
        Row("fetch_cpu_s_per_gb", "fetch from the page cache: CPU", "s/GB"),
        Row("sendfile_cpu_s_per_gb", "control, only `sendfile`: CPU", "s/GB"),
        Row("fetch_mb_per_s", "fetch from the page cache: throughput", "MB/s"),
        Row("sequential_cpu_us", "one request at a time: CPU", "µs/request"),
        Row("sequential_p50_us", "one request at a time: latency p50", "µs"),
        Row("sequential_p99_us", "one request at a time: latency p99", "µs"),
        Row("pipelined_cpu_us", "pipelined requests: CPU", "µs/request"),
        Row("pipelined_per_s", "pipelined requests: rate", "requests/s"),
        Row("commit_p50_ms", "commit of a transaction of 100 records: latency p50", "ms"),
        Row("jit_percent", "JIT share of all loads, included in their CPU", "%"),
        Row("rss_mb", "resident memory after these loads", "MB"),
    ),
    measure=measure,
    suites={"main": (REPLICATED, FSYNC, SECURED), "page": (REPLICATED, KAFKA)},
    limit_s=200,
    passes=2,
)
