"""What a heavy load on one broker does to a small, steady client. `benchmarks.disturbance` has the parts.

That client is the *bystander*. Its end-to-end latency is measured before the disturbance, and then during it. Unless a
method says otherwise, there is one broker without TLS. The *slow volume* is a simulated cloud volume.

Kafka warms up only briefly, so a Kafka that has run for hours does better where CPU is the limit.
"""

import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from tests.real import processes
from tests.real.children import wait_until
from tests.real.clients import requests
from tests.real.clients.load import LoadError
from tests.real.tiered_broker import TIERED

from benchmarks import cpu
from benchmarks.disturbance import loads, slow_bucket, storm
from benchmarks.disturbance.loads import TOPIC, Flood
from benchmarks.disturbance.testbed import Testbed
from benchmarks.experiment import KAFKA, REPLICATED, Experiment, Row, System, Values, Workspace
from strandline_protocol.compression import Compression

_LIMIT_S, _LONG_LIMIT_S, _STORM_LIMIT_S = 15, 20, 45
_PARTITIONS = 24
_SMALL_SEGMENTS = {"segment.bytes": str(32 << 20)}
_REPLAY_CONSUMERS, _REPLAY_BYTES = 4, 1_200_000_000
_WIPED_BROKER, _WIPED_BYTES = 2, 1_000_000_000
_STORM_CLIENTS = 2000
_MAX_DIRTY_BYTES = 200 << 20
_MAX_TAIL_BYTES = 1 << 20

_OVERLOAD = Flood(connections=200)
_DEEP_OVERLOAD = Flood(connections=20, in_flight=1000)
_COMPACTED = Flood(
    connections=4,
    batches_per_request=24,
    records_per_batch=500,
    compression=Compression.ZSTD,
    offered_bytes_per_s=30e6,
)
_DIRTY = Flood(connections=8, records_per_batch=256, value_bytes=1000, offered_bytes_per_s=160e6)


class _Backfill(NamedTuple):
    partitions: int
    consumers: int
    size_bytes: int


_BACKFILLS = {
    System("1 partition"): _Backfill(1, 1, 1_000_000_000),
    System("100 partitions"): _Backfill(100, 1, 1_600_000_000),
    System("4 groups"): _Backfill(8, 4, 1_600_000_000),
}


def _flood(
    flood: Flood, cleanup_policy: str, stack: ExitStack, system: System, workspace: Workspace
) -> Values:
    return _measure_flood(
        Testbed(stack, system, workspace), flood, cleanup_policy, workspace.seconds(_LIMIT_S)
    )


def _dirty(stack: ExitStack, system: System, workspace: Workspace) -> Values:
    testbed = Testbed(stack, system, workspace)
    testbed.mount_slow_volume(_MAX_DIRTY_BYTES)
    return _measure_flood(testbed, _DIRTY, "delete", workspace.seconds(_LONG_LIMIT_S))


def _measure_flood(testbed: Testbed, flood: Flood, cleanup_policy: str, limit_s: int) -> Values:
    batch = flood.batch()
    testbed.start()
    testbed.create_topic(TOPIC, flood.partitions, config={"cleanup.policy": cleanup_policy})
    testbed.append_to_all(flood.partitions, batch)
    testbed.add_load(partial(loads.produce, flood, testbed.cluster.port(0)))
    testbed.start_bystander()
    if flood.offered_bytes_per_s == float("inf"):  # CPU is the limit
        testbed.warm_up_with_loads()
    values = testbed.measure(limit_s)
    return values | {"records_per_s": values["mb_per_s"] * 1e6 / len(batch) * flood.records_per_batch}


def _replay(stack: ExitStack, system: System, workspace: Workspace, *, secured: bool) -> Values:
    testbed = Testbed(stack, system, workspace)
    testbed.mount_slow_volume()
    testbed.start()
    testbed.create_topic(TOPIC, _PARTITIONS, config=_SMALL_SEGMENTS)
    backlog = testbed.fill(_PARTITIONS, _REPLAY_BYTES)
    testbed.evict()
    for consumer in range(_REPLAY_CONSUMERS):
        offsets = dict.fromkeys(range(consumer, _PARTITIONS, _REPLAY_CONSUMERS), 0)
        testbed.add_load(partial(loads.consume, testbed.client_config(secured=secured), offsets))
    testbed.start_bystander(secured=secured)
    return testbed.measure(_LIMIT_S, backlog.value_bytes)


def _wipe(stack: ExitStack, system: System, workspace: Workspace) -> Values:
    testbed = Testbed(stack, system, workspace, brokers=3)
    testbed.mount_slow_volume()
    testbed.start()
    testbed.create_topic(TOPIC, _PARTITIONS, (0, _WIPED_BROKER), _SMALL_SEGMENTS)
    backlog = testbed.fill(_PARTITIONS, _WIPED_BYTES)
    testbed.evict()
    testbed.start_bystander()
    testbed.cluster.replace_volume(_WIPED_BROKER)
    copied_bytes = partial(testbed.local_bytes, _WIPED_BROKER)
    wait_until(copied_bytes, "the copy to begin", poll_s=0.1)
    return testbed.measure(_LONG_LIMIT_S, backlog.value_bytes, copied_bytes)


def _storm(stack: ExitStack, system: System, workspace: Workspace) -> Values:
    clients = workspace.scaled(_STORM_CLIENTS)
    testbed = Testbed(stack, system, workspace)
    testbed.start()
    testbed.add_load(partial(storm.run, testbed.tls.port, testbed.login, clients))
    testbed.start_bystander(secured=True)
    values = testbed.measure(_STORM_LIMIT_S, clients)
    return values | {"logins": testbed.completed(), "failed_attempts": testbed.loads[0].failed}


def _backfill(stack: ExitStack, system: System, workspace: Workspace) -> Values:
    partitions, consumers, size_bytes = _BACKFILLS[system]
    bucket, downloads = stack.enter_context(slow_bucket.serve())
    options = [*bucket.options(), "--config=log_retention_check_interval_ms=1000"]
    testbed = Testbed(stack, system, workspace, options=options)
    testbed.start()
    testbed.create_topic(TOPIC, partitions, config=TIERED | {"segment.bytes": str(128 << 20)})
    with cpu.of_cluster(testbed.cluster) as upload:
        backlog = testbed.fill(partitions, size_bytes)
        _move_to_bucket(testbed, partitions)
    for consumer in range(consumers):
        offsets = dict.fromkeys(range(partitions), backlog.records_per_partition * consumer // consumers)
        testbed.add_load(partial(loads.consume, testbed.client_config(), offsets))
    testbed.start_bystander()
    pid = testbed.cluster.pids_of(0)[0]
    written_before = processes.written_bytes(pid)
    downloads.is_started = True
    values = testbed.measure(_LIMIT_S, backlog.value_bytes)
    served_bytes = testbed.completed()
    return values | {
        "slowest_mb_per_s": min(load.completed for load in testbed.loads) / 1e6 / values["elapsed_s"],
        "upload_s_per_gb": upload.total_s / backlog.value_bytes * 1e9,
        "fetched_per_byte": downloads.size_bytes / served_bytes,
        "gets_per_gb": downloads.requests / served_bytes * 1e9,
        "written_per_byte": (processes.written_bytes(pid) - written_before) / served_bytes,
    }


def _move_to_bucket(testbed: Testbed, partitions: int) -> None:
    """Lower `segment.bytes`, so that one more record seals each active segment, and wait for the uploads."""
    admin = AdminClient(testbed.client_config())
    entry = ConfigEntry("segment.bytes", str(_MAX_TAIL_BYTES), incremental_operation=AlterConfigOpType.SET)
    topic = ConfigResource("topic", TOPIC, incremental_configs=[entry])
    admin.incremental_alter_configs([topic])[topic].result()

    def append_and_check() -> bool:
        testbed.append_to_all(partitions, requests.batch([b""], int(1000 * time.time())).data)
        # Local retention also seals segments, so each partition may keep an active segment that is too small to roll.
        sizes = testbed.segment_sizes(0)
        return len(sizes) == partitions and max(sizes.values()) <= _MAX_TAIL_BYTES

    try:
        wait_until(append_and_check, "the uploads", poll_s=0.5)
    except LoadError as error:
        error.add_note(f"local segments: {testbed.segment_sizes(0)}\n{testbed.cluster.tail()}")
        raise


_THROUGHPUT = Row("mb_per_s", "throughput of the disturbance", "MB/s")
_RATE = Row("records_per_s", "rate of the disturbance", "records/s")


def _experiment(
    name: str,
    title: str,
    method: str,
    scenario: Callable[[ExitStack, System, Workspace], Values],
    own_rows: tuple[Row, ...] = (_THROUGHPUT,),
    systems: tuple[System, ...] = (REPLICATED, KAFKA),
    *,
    on_page: tuple[System, ...] = (),
) -> Experiment:
    rows = (
        Row("undisturbed_p99_ms", "bystander before: latency p99", "ms"),
        Row("p50_ms", "bystander: latency p50", "ms"),
        Row("p99_ms", "bystander: latency p99", "ms"),
        *own_rows,
        Row("cores", "CPU of the broker", "cores"),
        Row("jit_percent", "JIT share", "%"),
        Row("loop_in_disk_wait", "the event loop waits for the disk", "share of time"),
    )

    def measure(system: System, workspace: Workspace) -> Values:
        with ExitStack() as stack:
            values = scenario(stack, system, workspace)
        return {row.key: values[row.key] for row in rows if row.key in values}

    return Experiment(
        name, title, method, rows, measure, {"disturbances": systems, "page": on_page}, limit_s=200
    )


EXPERIMENTS = (
    _experiment(
        "compacted",
        "Compressed batches for a compacted topic",
        f"{_COMPACTED.connections} producers offer {_COMPACTED.offered_bytes_per_s / 1e6:.0f} MB/s. Each request has "
        f"{_COMPACTED.batches_per_request} zstd batches of {_COMPACTED.records_per_batch} records.",
        partial(_flood, _COMPACTED, "compact"),
        (_THROUGHPUT, _RATE),
    ),
    _experiment(
        "overload",
        "Overload from many connections",
        f"{_OVERLOAD.connections} connections each keep {_OVERLOAD.in_flight} one-record requests in flight.",
        partial(_flood, _OVERLOAD, "delete"),
        (_RATE,),
        on_page=(REPLICATED, KAFKA),
    ),
    _experiment(
        "overload-deep",
        "Overload from deep pipelines",
        f"{_DEEP_OVERLOAD.connections} connections each keep {_DEEP_OVERLOAD.in_flight:,} one-record requests in flight.",
        partial(_flood, _DEEP_OVERLOAD, "delete"),
        (_RATE,),
        on_page=(REPLICATED, KAFKA),
    ),
    _experiment(
        "replay",
        "Replay from the volume",
        f"{_REPLAY_CONSUMERS} consumers read {_REPLAY_BYTES / 1e9:g} GB from the slow volume, with a cold page cache.",
        partial(_replay, secured=False),
        on_page=(REPLICATED, KAFKA),
    ),
    _experiment(
        "replay-tls",
        "Replay with TLS",
        "The consumers of the replay and the bystander use TLS, so the broker cannot use `sendfile`.",
        partial(_replay, secured=True),
    ),
    _experiment(
        "storm",
        "Login storm",
        f"{_STORM_CLIENTS:,} clients connect at once from {storm.ADDRESSES} addresses, with TLS (RSA 2048) and "
        f"SCRAM-SHA-512. They retry with the Java client's backoff for at most {_STORM_LIMIT_S} s. The bystander uses the "
        "same listener.",
        _storm,
        (
            Row("logins", "successful logins", "clients"),
            Row("elapsed_s", "duration", "s"),
            Row("failed_attempts", "failed attempts", "connections"),
        ),
    ),
    _experiment(
        "wipe",
        "A follower with a new volume",
        f"One of three brokers loses its volume, and copies {_WIPED_BYTES / 1e9:g} GB from the leader's slow volume for at "
        f"most {_LONG_LIMIT_S} s. None of it is in the page cache or a bucket. The table describes the leader.",
        _wipe,
    ),
    _experiment(
        "dirty",
        "More writes than the volume takes",
        f"{_DIRTY.connections} producers offer {_DIRTY.offered_bytes_per_s / 1e6:.0f} MB/s to the slow volume for "
        f"{_LONG_LIMIT_S} s. The kernel allows {_MAX_DIRTY_BYTES >> 20} MiB of dirty pages, about as much as for a pod of "
        "1 GiB, and then blocks the writers. Strandline appends on its event loop, so all clients wait.",
        _dirty,
        on_page=(REPLICATED, KAFKA),
    ),
    _experiment(
        "backfill",
        "Backfills from the bucket",
        f"Consumers read records that are only in a simulated S3, where a request takes {slow_bucket.MIN_LATENCY_MS} to "
        f"{slow_bucket.MAX_LATENCY_MS} ms. One consumer reads 1 GB from *1 partition*, or 1.6 GB from *100 partitions*. "
        "In *4 groups*, four consumers read the same eight partitions of 1.6 GB from different offsets. Apache Kafka "
        "ships no plugin for S3.",
        _backfill,
        (
            _THROUGHPUT,
            Row("slowest_mb_per_s", "throughput of the slowest consumer", "MB/s"),
            Row("fetched_per_byte", "fetched from the bucket", "bytes per byte served"),
            Row("upload_s_per_gb", "CPU to receive and upload the records", "s/GB"),
            Row("gets_per_gb", "GET requests", "per GB"),
            Row("written_per_byte", "written to the volume", "bytes per byte served"),
        ),
        tuple(_BACKFILLS),
        on_page=tuple(system for system, backfill in _BACKFILLS.items() if backfill.consumers == 1),
    ),
)
