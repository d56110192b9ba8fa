"""Raises one load until a broker is saturated, and prints each signal that could drive balancing and autoscaling.

Three brokers run, and one of them leads all partitions of the load. A librdkafka producer sends records of 16 KB with
`acks=all` and its default `linger.ms`. `--cpu-limit` confines the leader in a cgroup, which needs root. The last row shows
the idle leader on a core that it shares with four busy processes.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import KafkaError, Message, Producer
from tests.real import processes
from tests.real.clients import topics
from tests.real.clients.load import LoadError
from tests.real.clusters import BROKERS, Cluster, StrandlineCluster
from tests.real.systems import HOST
from tests.real.tiered_broker import HTTP_ABOVE

_TOPIC = "signals"
_VALUE = os.urandom(16_000)
_RATES = (0, 25, 100, 400, 800, 1600, 3200, 6400, 12_800)
_PERIOD_US = 100_000
_NEIGHBOURS = 4
_HEADER = "offered/s  acked/s  p50 ms  p99 ms  CPU cores  loop delay ms  loop busy  follower busy"


class _Counters(NamedTuple):
    time_s: float
    cpu_s: float
    delay_s: float
    delays: float
    busy_s: float


def _read_counters(cluster: Cluster, broker: int) -> _Counters:
    url = f"http://{HOST}:{cluster.port(broker) + HTTP_ABOVE}/metrics"
    with urllib.request.urlopen(url, timeout=30) as response:
        samples = dict(line.rpartition(" ")[::2] for line in response.read().decode().splitlines())
    names = (
        "event_loop_delay_seconds_sum",
        "event_loop_delay_seconds_count",
        "event_loop_busy_seconds_total",
    )
    values = (float(samples[f"strandline_{name}"]) for name in names)
    return _Counters(time.monotonic(), processes.precise_cpu_s(cluster.pids_of(broker)[0]), *values)


@contextmanager
def _cpu_limit(cores: float) -> Iterator[Path]:
    """Create a cgroup with a CPU limit, and yield the file that accepts process ids."""
    root, quota_us = Path("/sys/fs/cgroup"), round(cores * _PERIOD_US)
    is_v2 = (root / "cgroup.controllers").exists()
    group = (root if is_v2 else root / "cpu") / f"strandline-benchmark-{os.getpid()}"
    group.mkdir()
    try:
        (group / ("cpu.max" if is_v2 else "cpu.cfs_quota_us")).write_text(str(quota_us))
        yield group / "cgroup.procs"
    finally:
        for pid in (group / "cgroup.procs").read_text().split():
            with suppress(ProcessLookupError):
                (group.parent / "cgroup.procs").write_text(pid)
        group.rmdir()


@contextmanager
def _busy_neighbours(pid: int) -> Iterator[None]:
    """Pin a process's main thread to one core, and keep that core busy with other processes."""
    core = {min(os.sched_getaffinity(pid))}
    os.sched_setaffinity(pid, core)
    with ExitStack() as stack:
        for _ in range(_NEIGHBOURS):
            neighbour = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(neighbour.kill)
            os.sched_setaffinity(neighbour.pid, core)
        yield


def _produce(producer: Producer, partitions: Sequence[int], rate: int, seconds: float) -> list[float]:
    """Offer records at a rate, and return the latencies of those that were acknowledged in time."""
    latencies_s: list[float] = []

    def delivered(error: KafkaError | None, message: Message) -> None:
        if error is not None:
            raise LoadError(f"a record was rejected: {error}")
        latencies_s.append(message.latency() or 0.0)

    sent, started = 0, time.monotonic()
    while (elapsed_s := time.monotonic() - started) < seconds:
        with suppress(BufferError):  # The broker is saturated.
            for _ in range(min(1000, int(rate * elapsed_s) - sent)):
                producer.produce(
                    _TOPIC, _VALUE, partition=partitions[sent % len(partitions)], on_delivery=delivered
                )
                sent += 1
        producer.poll(0)
        time.sleep(0.001)
    return latencies_s.copy()


def _measure(
    cluster: Cluster, leader: int, producer: Producer, partitions: Sequence[int], rate: int, seconds: float
) -> str:
    brokers = leader, (leader + 1) % BROKERS
    before = [_read_counters(cluster, broker) for broker in brokers]
    latencies_s = _produce(producer, partitions, rate, seconds)
    led, followed = (
        _Counters(*(new - old for new, old in zip(_read_counters(cluster, broker), earlier, strict=True)))
        for broker, earlier in zip(brokers, before, strict=True)
    )
    producer.flush(60)
    latency = f"{'-':>7} {'-':>7}"
    if len(latencies_s) > 1:
        percentiles = statistics.quantiles(latencies_s, n=100)
        latency = f"{1000 * percentiles[49]:7.1f} {1000 * percentiles[98]:7.1f}"
    return (
        f"{rate:9} {len(latencies_s) / seconds:8.0f} {latency} {led.cpu_s / led.time_s:10.3f} "
        f"{1000 * led.delay_s / led.delays:14.1f} {led.busy_s / led.time_s:10.2f} "
        f"{followed.busy_s / followed.time_s:14.2f}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.load_signals", description=__doc__)
    parser.add_argument("--cpu-limit", type=float, metavar="CORES", help="the leader's CPU limit")
    parser.add_argument("--seconds", type=float, default=6, help="the duration of each step")
    parser.add_argument("--rates", type=int, nargs="+", default=_RATES, help="records per second")
    options = parser.parse_args()
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = StrandlineCluster(directory, "Strandline", "Replicated")
        stack.callback(cluster.discard)
        cluster.start()
        leader, partitions = topics.create_with_one_leader(cluster, _TOPIC, 4)
        pid = cluster.pids_of(leader)[0]
        if options.cpu_limit:
            stack.enter_context(_cpu_limit(options.cpu_limit)).write_text(str(pid))
        producer = Producer(
            {
                "bootstrap.servers": cluster.bootstrap,
                "acks": "all",
                "log_level": 0,
                "queue.buffering.max.kbytes": 32_000,
            }
        )
        _produce(producer, partitions, 100, 2)
        print(_HEADER)
        for rate in options.rates:
            print(_measure(cluster, leader, producer, partitions, rate, options.seconds), flush=True)
        with _busy_neighbours(pid):
            print(_measure(cluster, leader, producer, partitions, 0, options.seconds), " (busy node)")


if __name__ == "__main__":
    main()
