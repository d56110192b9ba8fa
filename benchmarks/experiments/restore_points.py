"""What restore points cost with 1,000 active partitions: the delay of commits, and requests to the bucket."""

import statistics
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from confluent_kafka import Producer
from tests.real.clients.load import LoadError
from tests.real.clusters import BROKERS
from tests.real.servers.buckets import DirectoryBucket
from tests.real.tiered_broker import TieredBroker

from benchmarks.experiment import Experiment, Row, System, Values, Workspace, percentile

_PARTITIONS = 1000
_INTERVAL_S = 30
_CYCLES = 4
_WRITE_PAUSE_S = 0.5
_COMMIT_PAUSE_S = 0.01
_POLL_S = 0.5


class _Cycle(NamedTuple):
    """The counters in the middle of one upload of all partitions. `hold_s` is the longest of the brokers' last holds."""

    at: float
    requests: float
    hold_s: float


def measure(_: System, workspace: Workspace) -> Values:
    """Run the same load without and with points, and compare the requests per second."""
    off, on = (_run(workspace, interval_s) for interval_s in (0, _INTERVAL_S))
    values = {
        f"{name}_{key}": value for name, run in (("off", off), ("on", on)) for key, value in run.items()
    }
    return values | {"added": 100 * (on["requests"] / off["requests"] - 1)}


def _run(workspace: Workspace, interval_s: int) -> Values:
    directory, partitions = workspace.directory / str(interval_s), workspace.scaled(_PARTITIONS)
    config = {
        "remote.storage.enable": "true",
        "tiering_max_unuploaded_age_ms": str(_INTERVAL_S * 1000),
        "tiering_restore_point_interval_ms": str(interval_s * 1000),
        "tiering_tail_interval_ms": "0",
    }
    cluster = TieredBroker(directory, DirectoryBucket(directory / "bucket"), brokers=BROKERS, config=config)
    done = threading.Event()
    try:
        cluster.prepare()
        cluster.start()
        cluster.create("active", partitions, {}, replicas=BROKERS)
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(_write, cluster.all_bootstrap, partitions, done.is_set)
            committing = pool.submit(_commit, cluster.all_bootstrap, done.is_set)
            try:
                cycles = _watch(cluster, partitions, 1 if workspace.quick else _CYCLES)
            finally:
                done.set()
            writing.result()
            took_ms = [ms for at, ms in committing.result() if at >= cycles[0].at]
    finally:
        cluster.discard()
    return {
        "requests": (cycles[-1].requests - cycles[0].requests) / (cycles[-1].at - cycles[0].at),
        "hold": 1000 * statistics.median(cycle.hold_s for cycle in cycles),
        "longest_hold": 1000 * max(cycle.hold_s for cycle in cycles),
        "p99": percentile(took_ms, 99),
        "slowest": max(took_ms),
    }


def _watch(cluster: TieredBroker, partitions: int, count: int) -> list[_Cycle]:
    """Return the counters at the same phase of successive cycles, after the first. Raises LoadError."""

    def read(name: str) -> list[float]:
        return [cluster.counter(name, broker=broker) for broker in range(BROKERS)]

    cycles: list[_Cycle] = []
    deadline = time.monotonic() + 4 * (count + 2) * _INTERVAL_S
    while len(cycles) <= count:
        if time.monotonic() > deadline:
            raise LoadError(f"only {len(cycles)} cycles of uploads have completed")
        time.sleep(_POLL_S)
        if sum(read("strandline_tier_uploads_total")) >= (len(cycles) + 1.5) * partitions:
            requests, holds = (
                read("strandline_tier_requests_total"),
                read("strandline_restore_point_hold_seconds"),
            )
            cycles.append(_Cycle(time.monotonic(), sum(requests), max(holds)))
    return cycles


def _write(bootstrap: str, partitions: int, is_done: Callable[[], bool]) -> None:
    """Write one record to every partition, again and again."""
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    while not is_done():
        for partition in range(partitions):
            producer.produce("active", b"record", partition=partition)
        producer.flush(60)
        time.sleep(_WRITE_PAUSE_S)


def _commit(bootstrap: str, is_done: Callable[[], bool]) -> list[tuple[float, float]]:
    """Commit transactions over three partitions. Return when each commit began, and its milliseconds."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "benchmark"})
    producer.init_transactions()
    commits = []
    while not is_done():
        producer.begin_transaction()
        for partition in range(BROKERS):
            producer.produce("active", b"transactional", partition=partition)
        producer.flush(60)
        began = time.monotonic()
        producer.commit_transaction()
        commits.append((began, 1000 * (time.monotonic() - began)))
        time.sleep(_COMMIT_PAUSE_S)
    return commits


EXPERIMENT = Experiment(
    name="restore-points",
    title="Restore points",
    method=(
        "Three brokers lead 1,000 partitions with three replicas, and every partition gets a record about twice a second. "
        "One producer commits transactions without a break. The upload deadline and the interval are both 30 s, and four "
        "cycles of uploads are counted. The hold is the time for which a broker parks commits, so it limits their delay."
    ),
    rows=(
        Row("on_hold", "hold, median", "ms"),
        Row("on_longest_hold", "hold, longest", "ms"),
        Row("off_p99", "commit without points, p99", "ms"),
        Row("on_p99", "commit with points, p99", "ms"),
        Row("off_slowest", "commit without points, slowest", "ms"),
        Row("on_slowest", "commit with points, slowest", "ms"),
        Row("off_requests", "bucket requests without points", "per s"),
        Row("on_requests", "bucket requests with points", "per s"),
        Row("added", "added requests", "%"),
    ),
    measure=measure,
    suites={"main": (System("directory"),)},
)
