"""Latency, CPU and device requests of three brokers with TLS, each on a simulated cloud volume."""

from __future__ import annotations

import os
import statistics
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks import cpu, processes
from benchmarks.clusters import BROKERS, Cluster
from benchmarks.demotions import stored_demotion
from benchmarks.disturbance import slow_volume
from benchmarks.disturbance.children import wait_until
from benchmarks.disturbance.slow_volume import Device
from benchmarks.experiment import (
    FSYNC,
    KAFKA,
    REPLICATED,
    Experiment,
    IncompleteError,
    Row,
    System,
    Values,
    Workspace,
    percentile,
    prefixed,
)
from benchmarks.experiments.production import Load, broker_pids, clients_of
from benchmarks.java_clients import Services, Shape
from benchmarks.load import LoadError
from benchmarks.systems import BrokerFailedError, run_to_end
from benchmarks.tls_listener import TlsListener

_ONE_PRODUCER = Shape(partitions=100, producers=1, groups=1, members=1, value_bytes=1000)
QUIET = Load("quiet", 100, Shape(partitions=12, producers=5, groups=2, members=2))
WIDE = Load("wide", 500, _ONE_PRODUCER)
HEAVY = Load("heavy", 10_000, _ONE_PRODUCER)
WIDER = Load("wider", 2000, _ONE_PRODUCER._replace(partitions=1000))
LOADS = (QUIET, WIDE, HEAVY, WIDER)
"""The loads share a cluster and leave their topics behind, so the one with the most partitions is last."""
MEASURED_S = 30
"""One period of Linux's writeback."""

_WARM_UP = Load("warm-up", 600, QUIET.shape)
_WARM_UP_S = 12
"""A broker creates its journal only after 1,000 slow syncs."""
_JVM_WARM_UP_S = 330
_LOAD_WARM_UP_S = 15
_KEPT_UP_MS = 1000
_VOLUME_BYTES = 10 << 30
"""Large enough for a journal of the default size."""
_MAX_BYTES_IN_MEMORY = 6 << 30
"""If all replicas together get more bytes, the volumes are stored in files."""
_WRITEBACK_AGE = Path("/proc/sys/vm/dirty_expire_centisecs")
_DEFAULT_WRITEBACK_AGE = "3000"
_POINTS = "*/points/*.point"
_PRINT_JOURNAL_BYTES = """
from dataclasses import fields
from strandline_broker.config.broker import BrokerConfig
print(*(field.default for field in fields(BrokerConfig) if field.name == "journal_bytes"))
"""


def measure(
    system: System,
    workspace: Workspace,
    *,
    loads: Sequence[Load] = LOADS,
    measured_s: int = MEASURED_S,
    point_interval_s: int | None = None,
    after_warm_up: Callable[[], None] | None = None,
) -> Values:
    """Warm a new cluster up, and measure the loads in turn. With `point_interval_s`, Strandline uses a bucket."""
    tls = TlsListener(workspace.directory, BROKERS)
    config = {} if system.is_kafka else production_settings(workspace.build)
    if point_interval_s and not system.is_kafka:
        config |= {
            "remote.storage.enable": "true",
            "tiering_max_unuploaded_age_ms": str(1000 * point_interval_s),
            "tiering_restore_point_interval_ms": str(1000 * point_interval_s),
        }
    bucket = workspace.directory / "bucket"
    cluster = workspace.new_cluster(system, config, tls=tls, options=["--bucket", str(bucket)])
    measured_s = workspace.seconds(measured_s)
    warm_up_s = workspace.seconds(_JVM_WARM_UP_S if system.is_kafka else _WARM_UP_S)
    values: Values = {}
    stored_bytes = BROKERS * measured_s * sum(load.records_per_s * load.shape.value_bytes for load in loads)
    in_files = stored_bytes > _MAX_BYTES_IN_MEMORY
    with (
        _default_writeback(),
        running_on_slow_volumes(cluster, workspace.directory, in_files=in_files) as devices,
    ):
        try:
            with clients_of(cluster, tls, _WARM_UP) as clients:
                _run_load(clients, _WARM_UP, warm_up_s)
            if after_warm_up is not None:
                after_warm_up()
            for load in loads:
                with clients_of(cluster, tls, load) as clients:
                    os.sync()
                    _run_load(clients, load, workspace.seconds(_LOAD_WARM_UP_S))
                    with _new_restore_points(bucket) as points:
                        values |= _measure_load(cluster, devices, clients, load, measured_s)
                if not system.is_kafka:
                    values[f"{load.name}_demotions"] = _count_demotions(cluster)
                if point_interval_s:
                    values[f"{load.name}_points"] = len(points)
        except (LoadError, BrokerFailedError, OSError) as error:
            raise IncompleteError(values) from error
    return values


def _count_demotions(cluster: Cluster) -> int:
    demotion = stored_demotion(cluster.data_directory(0).parents[1])
    return demotion.number if demotion is not None else 0


def production_settings(build: Path | None) -> dict[str, str]:
    """Return the broker's default journal size, which `strandline dev` lowers. An older build has no such setting."""
    python = str(build / "bin" / "python") if build else sys.executable
    journal_bytes = run_to_end([python, "-P", "-c", _PRINT_JOURNAL_BYTES]).decode().strip()
    return {"journal_bytes": journal_bytes} if journal_bytes else {}


@contextmanager
def _default_writeback() -> Iterator[None]:
    """Let Linux write dirty pages after its default time during the block. The setting applies to the whole machine."""
    former = _WRITEBACK_AGE.read_text()
    _WRITEBACK_AGE.write_text(_DEFAULT_WRITEBACK_AGE)
    try:
        yield
    finally:
        _WRITEBACK_AGE.write_text(former)


@contextmanager
def running_on_slow_volumes(
    cluster: Cluster, directory: Path, *, in_files: bool = False
) -> Iterator[list[Device]]:
    """Run a cluster with a slow volume for each broker, for the duration of the block."""
    with ExitStack() as stack:
        devices = []
        for broker in range(cluster.size):
            image = directory / f"volume-{broker}.img"
            volume = slow_volume.mount(
                image,
                cluster.data_directory(broker),
                size_bytes=_VOLUME_BYTES,
                stored_in=image.with_suffix(".content") if in_files else None,
            )
            device = stack.enter_context(volume)
            device.is_started = True
            devices.append(device)
        stack.callback(cluster.discard)
        cluster.start()
        stack.callback(_release_volumes, cluster, devices, broker_pids(cluster))
        yield devices


def _release_volumes(cluster: Cluster, devices: Sequence[Device], pids: Sequence[int]) -> None:
    """Kill the brokers and wait for their exit, because a device must outlive the files that are open on it."""
    for device in devices:
        device.is_started = False
    cluster.discard()
    wait_until(lambda: all(map(processes.has_exited, pids)), "the brokers' exit")


@contextmanager
def _new_restore_points(bucket: Path) -> Iterator[set[Path]]:
    """Collect the points that are completed during the block. It polls, because brokers delete the older points."""
    existing = set(bucket.glob(_POINTS))
    points: set[Path] = set()
    is_done = threading.Event()

    def poll() -> None:
        while not is_done.wait(1):
            points.update(set(bucket.glob(_POINTS)) - existing)

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield points
    finally:
        is_done.set()
        thread.join()


def _run_load(clients: Services, load: Load, duration_s: int) -> list[float]:
    return clients.deliver(load.records_per_s * duration_s, load.records_per_s)


def _measure_load(
    cluster: Cluster, devices: Sequence[Device], clients: Services, load: Load, duration_s: int
) -> Values:
    brokers = broker_pids(cluster)

    def read_counters() -> Values:
        return {
            "cores": processes.cpu_s_without_compiler(brokers),
            "compiler_cores": sum(map(processes.compiler_cpu_s, brokers)),
            "machine_cores": processes.machine_cpu_s(),
            "iops": statistics.fmean(device.reads + device.writes for device in devices),
            "writes": statistics.fmean(device.writes for device in devices),
        }

    with cpu.of_cluster(cluster) as use:
        before = read_counters()
        latencies_ms = _run_load(clients, load, duration_s)
        growth = {key: count - before[key] for key, count in read_counters().items()}
    writes = growth.pop("writes")
    last_tenth_ms = latencies_ms[-len(latencies_ms) // 10 :]
    values = {
        "p50_ms": percentile(latencies_ms, 50),
        "p99_ms": percentile(latencies_ms, 99),
        "kept_up": float(percentile(last_tenth_ms, 50) < _KEPT_UP_MS),
        **{key: amount / use.elapsed_s for key, amount in growth.items()},
        "writes": writes / (load.records_per_s * duration_s),
        "journals": sum(any(cluster.data_directory(broker).glob("journal-*")) for broker in range(BROKERS)),
    }
    return prefixed(load.name, values)


def _rows(name: str) -> tuple[Row, ...]:
    return (
        Row(f"{name}_p50_ms", f"{name}: end-to-end latency p50", "ms"),
        Row(f"{name}_p99_ms", f"{name}: end-to-end latency p99", "ms"),
        Row(f"{name}_kept_up", f"{name}: kept up", "1 is yes"),
        Row(f"{name}_cores", f"{name}: CPU of three brokers", "cores"),
        Row(f"{name}_compiler_cores", f"{name}: JIT compilation, not counted", "cores"),
        Row(f"{name}_machine_cores", f"{name}: CPU of the whole machine", "cores"),
        Row(f"{name}_iops", f"{name}: requests to each volume", "IOPS"),
        Row(f"{name}_writes", f"{name}: writes to each volume", "per record"),
        Row(f"{name}_journals", f"{name}: volumes with a journal", "of 3"),
        Row(f"{name}_demotions", f"{name}: demotions since the start", "count"),
        Row(f"{name}_points", f"{name}: completed restore points", "count"),
    )


EXPERIMENT = Experiment(
    name="cloud",
    title="Cloud volumes",
    method=(
        "Three brokers hold three replicas of each partition. Each broker has ext4 on a simulated volume with "
        f"{1000 * slow_volume.LATENCY_S:.0f} ms per request, {slow_volume.IOPS:,} IOPS and "
        f"{slow_volume.BYTES_PER_S / 1e6:.0f} MB/s. Clients and replication use TLS, and tiering is off. Java producers "
        "with default settings send keyed records at random times. Latency runs from the time at which a record is due "
        "until a consumer group has it, and includes the default `linger.ms=5`."
        "\n\n"
        f"In *quiet*, {QUIET.shape.producers} producers together send {QUIET.records_per_s} records of "
        f"{QUIET.shape.value_bytes} bytes a second to {QUIET.shape.partitions} partitions, and {QUIET.shape.groups} "
        f"groups read them. The other loads have one producer, one consumer and records of {_ONE_PRODUCER.value_bytes:,} "
        f"bytes. *wide* sends {WIDE.records_per_s} records a second to {WIDE.shape.partitions} partitions, *heavy* "
        f"{HEAVY.records_per_s:,} to {HEAVY.shape.partitions}, and *wider* {WIDER.records_per_s:,} to "
        f"{WIDER.shape.partitions:,}. A system has *kept up* if the median latency of the last tenth of the records is "
        f"below {_KEPT_UP_MS:,} ms."
        "\n\n"
        f"Each column is one run on one cluster, which first warms up for {_WARM_UP_S} s ({_JVM_WARM_UP_S} s on Kafka). "
        f"Each load runs for {_LOAD_WARM_UP_S} s before it is measured for {MEASURED_S} s. The benchmark sets "
        "`vm.dirty_expire_centisecs` to Linux's default of 30 s, and restores it afterwards. The whole machine's CPU "
        "includes the clients and the simulated volumes. If it is near the number of cores, the latency describes the "
        "machine more than the brokers."
    ),
    rows=tuple(row for load in LOADS for row in _rows(load.name)),
    measure=measure,
    suites={"cloud": (FSYNC, REPLICATED, KAFKA)},
)
