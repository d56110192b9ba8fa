"""Latency with many active partitions on a volume that limits its operations per second."""

from __future__ import annotations

import os
from contextlib import ExitStack, closing
from typing import NamedTuple

from tests.crash import volumes

from benchmarks import cpu, java_clients, limited_volume, raw_client
from benchmarks.experiment import Experiment, Row, System, Values, Workspace, prefixed
from benchmarks.java_clients import Services, Shape
from benchmarks.systems import HOST, Strandline

_TOPIC = "events"
_PRODUCERS = 4
_LIMIT_PER_S = 3000
_RATES_PER_S = (300, 2000)
_MEASURED_S = 8


class _Setup(NamedTuple):
    partitions: int
    writes_per_s: int | None


FSYNC_LIMITED = System("Fsync, 1,000 partitions", syncs=True)
REPLICATED_LIMITED = System("Replicated, 1,000 partitions")
_SETUPS = {
    FSYNC_LIMITED: _Setup(1000, _LIMIT_PER_S),
    System("Fsync, 1,000, no limit", syncs=True): _Setup(1000, None),
    System("Fsync, 24 partitions", syncs=True): _Setup(24, _LIMIT_PER_S),
    REPLICATED_LIMITED: _Setup(1000, _LIMIT_PER_S),
}


def measure(system: System, workspace: Workspace) -> Values:
    """Write to every partition without the limit, and then measure each rate. Return nothing without loop devices."""
    if not volumes.available():
        return {}
    setup = _SETUPS[system]
    shape = Shape(workspace.scaled(setup.partitions), _PRODUCERS, groups=1, members=1)
    broker = Strandline(workspace.directory, system.flush)
    values: Values = {}
    with ExitStack() as stack:
        image = workspace.directory / "volume.img"
        volume = stack.enter_context(limited_volume.mount(image, broker.broker_directory(0)))
        stack.callback(broker.discard)
        broker.prepare()
        broker.start()
        with closing(raw_client.RawClient(HOST, broker.port)) as client:
            client.create_topic(_TOPIC.encode(), shape.partitions)
        services = stack.enter_context(java_clients.services(broker.bootstrap, _TOPIC, shape))
        services.send(workspace.scaled(8000), max(_RATES_PER_S))
        os.sync()
        if setup.writes_per_s is not None:
            stack.enter_context(volume.limit(broker.broker_pids(), setup.writes_per_s))
        for per_s in _RATES_PER_S:
            records = workspace.scaled(per_s * _MEASURED_S)
            values |= prefixed(f"at_{per_s}", _measure_rate(broker, volume, services, records, per_s))
    return values


def _measure_rate(
    broker: Strandline, volume: limited_volume.LimitedVolume, services: Services, records: int, per_s: int
) -> Values:
    before = volume.writes()
    with cpu.of_broker(broker) as use:
        latencies = services.send(records, per_s)
    writes = volume.writes() - before
    return latencies | {
        "writes_per_s": writes / use.elapsed_s,
        "writes": writes / records,
        "cores": use.total_s / use.elapsed_s,
    }


def _rows(per_s: int) -> tuple[Row, ...]:
    title = f"{per_s:,} records/s"
    return (
        Row(f"at_{per_s}_p50_ms", f"{title}: end-to-end latency p50", "ms"),
        Row(f"at_{per_s}_p99_ms", f"{title}: end-to-end latency p99", "ms"),
        Row(f"at_{per_s}_writes_per_s", f"{title}: writes that the device served", "per s"),
        Row(f"at_{per_s}_writes", f"{title}: writes that the device served", "per record"),
        Row(f"at_{per_s}_cores", f"{title}: CPU of the broker", "cores"),
    )


EXPERIMENT = Experiment(
    name="cloud-volume",
    title="A volume with limited IOPS",
    method=(
        f"One broker stores partitions with one replica on ext4 on a loop device. A cgroup limits the broker and the file "
        f"system's journal to {_LIMIT_PER_S:,} writes a second. {_PRODUCERS} Java producers with default settings spread "
        f"keyed records over all partitions for {_MEASURED_S} s at each rate, and one consumer reads them. "
        "With three replicas, each volume has this load, and a record waits for the leader's sync and the followers' syncs."
        "\n\n"
        "The limit counts writes after the kernel has merged adjacent ones. The device needs no cache flush and responds "
        "faster than a network volume, so expect higher latency in a cloud. With `Replicated`, the kernel writes the "
        "records back later, mostly after the measurement, so that column does not test the limit. Without the limit, "
        "this load needs only slightly more writes. Each column is one run, and p99 varies by a factor of two, so the "
        "table shows only roughly how much latency the limit adds."
    ),
    rows=tuple(row for per_s in _RATES_PER_S for row in _rows(per_s)),
    measure=measure,
    suites={"volume": tuple(_SETUPS)},
)
