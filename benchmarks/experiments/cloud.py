"""Latency, CPU and device requests of three brokers with TLS, each on a simulated cloud volume."""

import os
import statistics
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path

from tests.real import processes
from tests.real.clusters import BROKERS, Cluster
from tests.real.demotions import stored_demotion

from benchmarks import cpu, deployments, java_loads, turns, warm_kafka
from benchmarks.deployments import Deployment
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
from benchmarks.java_clients import Services
from benchmarks.java_loads import HEAVY, PEAK, QUIET, STEADY, WIDE, WIDER, Load

PAGE_LOADS = (QUIET, STEADY, HEAVY, PEAK)
LOADS = (*PAGE_LOADS, WIDE, WIDER)
MEASURED_S = 30
"""One period of Linux's writeback."""

_LOAD_WARM_UP_S, _JVM_LOAD_WARM_UP_S = 10, 15
_MAX_ATTEMPTS = 20
_PEAK_WARM_UP_RECORDS = 100_000
_PEAK_S = 20
_MAX_PEAK_RECORDS = 1_000_000
"""The volumes must fit in memory."""
_KEPT_UP_MS = 1000
_MAX_BYTES_IN_MEMORY = 6 << 30
"""If all replicas together get more bytes, the volumes are stored in files."""
_POINTS = "*/points/*.point"


def measure(
    system: System,
    workspace: Workspace,
    *,
    loads: Sequence[Load] = PAGE_LOADS,
    measured_s: int = MEASURED_S,
    point_interval_s: int | None = None,
    after_warm_up: Callable[[], None] | None = None,
) -> Values:
    """Measure the loads in turn on one cluster. With `point_interval_s`, Strandline uses a bucket."""
    measured_s = workspace.seconds(measured_s)
    warm_up_s = workspace.seconds(_JVM_LOAD_WARM_UP_S if system.is_kafka else _LOAD_WARM_UP_S)
    bytes_per_s = sum(load.records_per_s * load.shape.value_bytes for load in loads if load != PEAK)
    in_files = BROKERS * measured_s * bytes_per_s > _MAX_BYTES_IN_MEMORY
    loads = [
        load if load == PEAK else load._replace(records_per_s=workspace.scaled(load.records_per_s))
        for load in loads
    ]
    values: Values = {}
    try:
        with _deploy(system, workspace, point_interval_s, in_files=in_files) as deployment:
            if after_warm_up is not None:
                after_warm_up()
            for load in loads:
                with deployments.clients([deployment], load) as clients:
                    os.sync()
                    if load == PEAK:
                        measured = measure_peak(deployment, clients, workspace)
                    else:
                        _run_load(clients, load, warm_up_s)
                        with _new_restore_points(workspace.directory / deployments.BUCKET) as points:
                            measured = _measure_warm(deployment, clients, load, measured_s, workspace)
                        if point_interval_s:
                            measured["points"] = len(points)
                    measured["rss_mb"] = deployment.rss_mb()
                    values |= prefixed(load.name, measured)
            if not system.is_kafka:
                values["demotions"] = _count_demotions(deployment.cluster)
    except Exception as error:
        raise IncompleteError(values) from error
    return values


def _deploy(
    system: System, workspace: Workspace, point_interval_s: int | None, *, in_files: bool
) -> AbstractContextManager[Deployment]:
    if system.is_kafka:
        if in_files:
            return warm_kafka.running(workspace, in_files=True)
        return workspace.share(warm_kafka.running)
    config = {}
    if point_interval_s:
        config = {
            "remote.storage.enable": "true",
            "tiering_max_unuploaded_age_ms": str(1000 * point_interval_s),
            "tiering_restore_point_interval_ms": str(1000 * point_interval_s),
            "tiering_tail_interval_ms": "0",
        }
    return deployments.on_cloud_volumes(system, workspace, config, in_files=in_files)


def _count_demotions(cluster: Cluster) -> int:
    demotion = stored_demotion(cluster.data_directory(0).parents[1])
    return demotion.number if demotion is not None else 0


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


def measure_peak(deployment: Deployment, clients: Services, workspace: Workspace) -> Values:
    """Send records that are all due at once, so that the longest latency is the duration of the load."""
    warm_up = partial(clients.deliver, workspace.scaled(_PEAK_WARM_UP_RECORDS), PEAK.records_per_s)
    warm_up()
    trial_ms = warm_up()
    trial_per_s = 1000 * len(trial_ms) / max(trial_ms)
    records = min(_MAX_PEAK_RECORDS, round(trial_per_s * workspace.seconds(_PEAK_S)))
    latencies_ms: list[float] = []
    total = turns.measure(
        deployment.pids(), lambda: latencies_ms.extend(clients.deliver(records, PEAK.records_per_s)), 1
    )
    elapsed_s = max(latencies_ms) / 1000
    return {
        "per_s": records / elapsed_s,
        "mb_per_s": records * PEAK.shape.value_bytes / 1e6 / elapsed_s,
        "cores": total.cores / elapsed_s,
        "jit_percent": total.jit_percent,
        "machine_percent": total.machine_percent,
    }


def _measure_warm(
    deployment: Deployment, clients: Services, load: Load, duration_s: int, workspace: Workspace
) -> Values:
    """Repeat the measurement for as long as only a busy JIT compiler makes its latency incomparable."""
    for _ in range(workspace.scaled(_MAX_ATTEMPTS)):
        values = _measure_load(deployment, clients, load, duration_s)
        is_warm = values["jit_percent"] < warm_kafka.WARM_JIT_PERCENT
        if is_warm or values["machine_percent"] > warm_kafka.MAX_BUSY_PERCENT:
            break
    return values


def _measure_load(deployment: Deployment, clients: Services, load: Load, duration_s: int) -> Values:
    cluster, devices, brokers = deployment.cluster, deployment.devices, deployment.pids()

    def read_counters() -> Values:
        return {
            "cores": processes.cpu_s_without_compiler(brokers),
            "compiler_s": sum(map(processes.compiler_cpu_s, brokers)),
            "machine_percent": 100 * processes.machine_cpu_s() / (os.cpu_count() or 1),
            "iops": statistics.fmean(device.reads + device.writes for device in devices),
            "writes": statistics.fmean(device.writes for device in devices),
        }

    with cpu.of_cluster(cluster) as use:
        before = read_counters()
        latencies_ms = _run_load(clients, load, duration_s)
        growth = {key: count - before[key] for key, count in read_counters().items()}
    writes, compiler_s = growth.pop("writes"), growth.pop("compiler_s")
    last_tenth_ms = latencies_ms[-len(latencies_ms) // 10 :]
    return {
        "jit_percent": 100 * compiler_s / growth["cores"],
        "p50_ms": percentile(latencies_ms, 50),
        "p99_ms": percentile(latencies_ms, 99),
        "p999_ms": percentile(latencies_ms, 99.9),
        "kept_up": float(percentile(last_tenth_ms, 50) < _KEPT_UP_MS),
        **{key: amount / use.elapsed_s for key, amount in growth.items()},
        "writes": writes / (load.records_per_s * duration_s),
        "journals": deployments.count_journals(cluster),
    }


def _rows(name: str) -> tuple[Row, ...]:
    return (
        Row(f"{name}_p50_ms", f"{name}: end-to-end latency p50", "ms"),
        Row(f"{name}_p99_ms", f"{name}: end-to-end latency p99", "ms"),
        Row(f"{name}_p999_ms", f"{name}: end-to-end latency p99.9", "ms"),
        Row(f"{name}_kept_up", f"{name}: kept up", "1 is yes"),
        Row(f"{name}_cores", f"{name}: CPU of three brokers", "cores"),
        Row(f"{name}_jit_percent", f"{name}: JIT share", "%"),
        Row(f"{name}_machine_percent", f"{name}: load of the machine", "%"),
        Row(f"{name}_rss_mb", f"{name}: resident memory of a broker", "MB"),
        Row(f"{name}_iops", f"{name}: requests to each volume", "IOPS"),
        Row(f"{name}_writes", f"{name}: writes to each volume", "per record"),
        Row(f"{name}_journals", f"{name}: volumes with a journal", "of 3"),
        Row(f"{name}_points", f"{name}: completed restore points", "count"),
    )


EXPERIMENT = Experiment(
    name="cloud",
    title="Cloud volumes",
    method=(
        "Java producers with default settings send keyed records at random times. Latency runs from the time at which a "
        "record is due until a consumer group has it, and includes the default `linger.ms=5`. Each load runs for "
        f"{_LOAD_WARM_UP_S} s ({_JVM_LOAD_WARM_UP_S} s on Kafka), and is then measured for {MEASURED_S} s. "
        f"If the machine has idle time, Kafka is measured again until it is warm, at most {_MAX_ATTEMPTS} times."
        f"\n\n{java_loads.describe(QUIET, STEADY, HEAVY)}"
    ),
    rows=(
        *(row for load in LOADS for row in _rows(load.name)),
        Row("peak_per_s", "peak: rate", "records/s"),
        Row("peak_mb_per_s", "peak: throughput", "MB/s"),
        Row("demotions", "demotions of slow brokers", "count"),
    ),
    measure=measure,
    suites={"page": (FSYNC, REPLICATED, KAFKA)},
    shares_kafka=True,
    limit_s=2700,
)
