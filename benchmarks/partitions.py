"""What a cluster's size costs: 100, 1,000 and 10,000 partitions with three replicas on three brokers.

    python -m benchmarks.partitions [--partitions N ...]

For each size, one after the other:

- idle: CPU of the busiest broker and of the controller while nobody asks for anything, in per cent of a core;
- new partition: CPU of all brokers and of the controller for each of some topics with one partition that are made one after
  the other, less what the processes need when idle;
- kill -9: seconds from the end of a broker until a client has written to every partition, and the machine's CPU until then;
- restart: the same from the end of all processes until `strandline dev` is ready and every partition is written.

Brokers run with `flush: Replicated`, so that no disk is measured.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks import processes, raw_client, requests
from benchmarks.cluster_view import Observer
from benchmarks.clusters import BROKERS, StrandlineCluster
from benchmarks.load import LoadError
from benchmarks.systems import HOST

SIZES = (100, 1_000, 10_000)
PER_TOPIC = 10
NEW_TOPICS = 30
IDLE_S = 60.0
"""The rarest round of an idle cluster comes once in this time: the controller asks for the sizes of topics."""
_TOPICS_AT_ONCE = 100
_AGAIN_S = 0.02
_CALM_S = 3.0
_CALM_PERCENT = 20.0
_TIMEOUT_S = 600.0

# What is asked of 10,000 partitions.
_GROWTH_TARGET = 1.5
_WRITTEN_TARGET_S = 5.0
_IDLE_TARGET_PERCENT = 5.0


class Row(NamedTuple):
    """The figures of one size."""

    partitions: int
    create_cpu_ms: float
    idle_broker: float
    idle_controller: float
    new_ms: float
    new_controller_ms: float
    killed_s: float
    killed_cpu_s: float
    restarted_s: float


class _Cpu(NamedTuple):
    """Seconds of CPU so far: of each broker, and of the controller, which supervises them."""

    brokers: tuple[float, ...]
    controller: float
    at: float

    @property
    def total(self) -> float:
        return sum(self.brokers) + self.controller


def _cpu(system: StrandlineCluster) -> _Cpu:
    # The controller's own time only: that of its children would have that of a broker that it has buried.
    return _Cpu(
        tuple(processes.cpu_s(system.pids_of(broker)) for broker in range(BROKERS)),
        sum(map(processes.own_cpu_s, system.controller_pids())),
        time.monotonic(),
    )


def measure(directory: Path, partitions: int) -> Row:
    """Fill a cluster, and return what it costs. Raises LoadError, BrokerFailedError."""
    system = StrandlineCluster(directory, "Strandline", "Replicated")
    system.start()
    try:
        names = [f"events-{number}" for number in range(partitions // PER_TOPIC)]
        before = _cpu(system)
        for first in range(0, len(names), _TOPICS_AT_ONCE):
            _create(system, names[first : first + _TOPICS_AT_ONCE], PER_TOPIC)
        _settle(system)
        created = _cpu(system)
        writer = Writer(system, names)
        writer.write()
        _settle(system)
        idle = _idle(system)
        new = _new_topics(system)
        killed_s, killed_cpu_s = _kill(system, writer)
        _settle(system)
        writer.write()
        began = time.monotonic()
        system.restart()
        writer.write()
        restarted_s = time.monotonic() - began
        return Row(
            partitions,
            1000 * (created.total - before.total) / partitions,
            100 * max(idle.brokers),
            100 * idle.controller,
            1000 * (new.total - idle.total * new.at) / NEW_TOPICS,
            1000 * (new.controller - idle.controller * new.at) / NEW_TOPICS,
            killed_s,
            killed_cpu_s,
            restarted_s,
        )
    finally:
        system.discard()


class Writer:
    """Writes one record to every partition of some topics, with few requests: a client's own work must not count."""

    def __init__(self, cluster: StrandlineCluster, topics: Sequence[str]) -> None:
        self._cluster = cluster
        self._all = {(topic, partition) for topic in topics for partition in range(PER_TOPIC)}
        self._data = requests.batch([b"record"], int(1000 * time.time())).data
        self._clients: dict[int, raw_client.RawClient] = {}

    def write(self) -> None:
        """Write to every partition; returns when every in-sync replica has all of it. Raises LoadError."""
        deadline = time.monotonic() + _TIMEOUT_S
        left = set(self._all)
        observer = Observer(self._cluster, 0)
        try:
            while left:
                view = observer.look()
                by_leader: dict[int, dict[str, list[int]]] = {}
                for one in view.partitions if view is not None else ():
                    if (one.topic, one.number) in left and one.leader >= 0:
                        by_leader.setdefault(one.leader, {}).setdefault(one.topic, []).append(one.number)
                with ThreadPoolExecutor(BROKERS) as pool:
                    for written in pool.map(self._write_to, by_leader, by_leader.values()):
                        left -= written
                if left and time.monotonic() > deadline:
                    raise LoadError(f"{len(left)} partitions cannot be written: {self._cluster.tail()}")
                time.sleep(_AGAIN_S if left else 0)
        finally:
            observer.close()

    def _write_to(self, leader: int, topics: Mapping[str, Sequence[int]]) -> set[tuple[str, int]]:
        """Return the partitions that this broker has taken."""
        names = list(topics)
        written = set()
        try:
            if leader not in self._clients:
                self._clients[leader] = raw_client.RawClient(HOST, self._cluster.port(leader))
            for first in range(0, len(names), _TOPICS_AT_ONCE):
                some = {name: topics[name] for name in names[first : first + _TOPICS_AT_ONCE]}
                answer = self._clients[leader].ask(requests.produce_to_many(some, self._data, 1))
                written |= {
                    (topic, number) for topic, number, code in requests.produced_to_many(answer) if not code
                }
        except (OSError, raw_client.RequestFailedError):
            if (client := self._clients.pop(leader, None)) is not None:
                client.close()
        return written


def _create(system: StrandlineCluster, names: Sequence[str], partitions: int) -> None:
    admin = AdminClient({"bootstrap.servers": system.bootstrap, "log_level": 0, "socket.timeout.ms": 300_000})
    wanted = [NewTopic(name, partitions, BROKERS) for name in names]
    for made in admin.create_topics(
        wanted, operation_timeout=_TIMEOUT_S, request_timeout=_TIMEOUT_S
    ).values():
        made.result()


def _settle(system: StrandlineCluster) -> None:
    """Wait until what was asked for last is done: no process is busy any more."""
    deadline = time.monotonic() + _TIMEOUT_S
    before = _cpu(system)
    while time.monotonic() < deadline:
        time.sleep(_CALM_S)
        now = _cpu(system)
        busiest = max(
            now.controller - before.controller,
            *(new - old for new, old in zip(now.brokers, before.brokers, strict=True)),
        )
        if 100 * busiest < _CALM_PERCENT * (now.at - before.at):
            return
        before = now
    raise LoadError(f"processes are still busy after {_TIMEOUT_S} s")


def _idle(system: StrandlineCluster) -> _Cpu:
    """Return the CPU seconds of each second in which nobody asks for anything."""
    before = _cpu(system)
    time.sleep(IDLE_S)
    used = _since(before, _cpu(system))
    return _Cpu(tuple(one / used.at for one in used.brokers), used.controller / used.at, 1.0)


def _new_topics(system: StrandlineCluster) -> _Cpu:
    before = _cpu(system)
    for number in range(NEW_TOPICS):
        _create(system, [f"new-{number}"], 1)
    time.sleep(_CALM_S)  # what follows belongs to them, too: statuses, first fetches
    return _since(before, _cpu(system))


def _since(before: _Cpu, now: _Cpu) -> _Cpu:
    return _Cpu(
        tuple(new - old for new, old in zip(now.brokers, before.brokers, strict=True)),
        now.controller - before.controller,
        now.at - before.at,
    )


def _kill(system: StrandlineCluster, writer: Writer) -> tuple[float, float]:
    """Kill a broker; return the seconds until every partition is written, and the machine's CPU seconds until then."""
    pid = system.pids_of(BROKERS - 1)[0]
    worked, began = processes.machine_cpu_s(), time.monotonic()
    os.kill(pid, signal.SIGKILL)
    writer.write()
    return time.monotonic() - began, processes.machine_cpu_s() - worked


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure every size and print a table; 0 when nothing failed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--partitions", type=int, nargs="+", default=SIZES, help="sizes of the cluster")
    parser.add_argument("--dir", help="where the brokers keep their data")
    options = parser.parse_args(arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that brokers are ended and data removed
    print(
        "| partitions | CPU ms for each, made together | idle broker, % of a core | idle controller | CPU ms for a new one "
        "| of it the controller | `kill -9`, s until all are written | CPU s of the machine | restart of all, s |"
    )
    print("|---|---|---|---|---|---|---|---|---|", flush=True)
    rows: list[Row] = []
    for partitions in options.partitions:
        folder = Path(tempfile.mkdtemp(prefix="partitions-", dir=options.dir))
        try:
            row = measure(folder, partitions)
        finally:
            shutil.rmtree(folder, ignore_errors=True)
        rows.append(row)
        print(f"| {partitions:,} | " + " | ".join(f"{figure:.3g}" for figure in row[1:]) + " |", flush=True)
    print(_judge(rows))
    return 0


def _judge(rows: Sequence[Row]) -> str:
    small, large = min(rows), max(rows)
    wanted = (
        (
            "a new partition costs times as much as in the smallest cluster",
            large.new_ms / small.new_ms,
            _GROWTH_TARGET,
        ),
        ("s after `kill -9` until all are written", large.killed_s, _WRITTEN_TARGET_S),
        ("% of a core for an idle broker", large.idle_broker, _IDLE_TARGET_PERCENT),
    )
    return "\n" + "\n".join(
        f"{figure:.3g} {what}: {'met' if figure <= target else 'missed'} (target {target:g})"
        for what, figure, target in wanted
    )


if __name__ == "__main__":
    sys.exit(main())
