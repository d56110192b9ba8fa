"""Checks that misbehaving clients cannot block an ordinary producer and consumer.

    python -m tests.crash.neighbours --seconds 30

It starts `strandline dev` with three brokers on free ports, and runs the ordinary clients first alone and then next to all
clients of `bad_neighbours`. It prints both sets of latencies, the brokers' memory, the rejected requests, and any changes
of Leases and leaders. The exit status is 1 if a Lease or a record was lost or an ordinary client failed.
"""

import argparse
import contextlib
import json
import socket
import sqlite3
import struct
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer
from tests.checks.history import Ack, History, Key, Read, Send, Verdict, check
from tests.crash.cluster_state import Snapshot, read_leases, read_state
from tests.crash.kill_load import decode, encode
from tests.crash.storm_cluster import create_topics
from tests.real.dev_cluster import DevCluster

ORDINARY_TOPIC = "ordinary"
PARTITIONS = 3
PACKED_TOPIC = "packed"
"""A topic with a `compression.type`, whose batches the broker must decompress."""
BROKERS = 3
RECORDS_PER_S = 100
PATIENCE_S = 60.0
SOCKETS_SPARE = 10
"""An allowance for the connections that brokers open to each other during the run."""
COUNTERS = {
    "strandline_limits_reached_total": "refused at limit",
    "strandline_net_connections_closed_total": "connections closed",
    "strandline_net_pauses_total": "connections not read",
}


@dataclass(frozen=True, slots=True)
class Extent:
    """The intensity of the neighbours' load."""

    seconds: float = 30.0
    connections: int = 6_000
    """The number of silent connections to all brokers together."""
    topics: int = 1_000
    partitions: int = 1_000
    """The partitions of each of these topics."""
    members: int = 600
    """The number of group members, each with nearly 1 MiB of metadata."""


class OrdinaryClients:
    """A producer with `acks=all`, a consumer in a group, and a client that keeps reconnecting."""

    def __init__(self, bootstrap: str) -> None:
        self.history = History()
        self.errors: Counter[str] = Counter()
        """Errors from which the clients recovered by themselves."""
        self.failures: list[str] = []
        self.read_at: dict[Key, float] = {}
        self.arrivals: list[tuple[float, float]] = []
        """The start time of each new connection, and the latency of its first response."""
        self._bootstrap = bootstrap
        self._stop = threading.Event()
        self._produced = threading.Event()
        self._threads = [
            threading.Thread(target=self._guard, args=(work,), name=work.__name__)
            for work in (self._produce, self._consume, self._arrive)
        ]

    def __enter__(self) -> OrdinaryClients:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def wait_for_first_record(self) -> None:
        """Wait until a record has been produced and consumed. Raises RuntimeError."""
        deadline = time.monotonic() + PATIENCE_S
        while not self.read_at:
            if time.monotonic() > deadline or self.failures:
                raise RuntimeError(f"no record came through: {self.failures} {dict(self.errors)}")
            time.sleep(0.01)

    def _guard(self, work: Any) -> None:
        try:
            work()
        except Exception as error:  # noqa: BLE001 - a thread's end must not go unnoticed
            self.failures.append(f"{threading.current_thread().name} died: {error!r}")

    def _note(self, error: KafkaError) -> None:
        self.errors[str(error.name())] += 1

    def _delivered(self, error: KafkaError | None, message: Message) -> None:
        now = time.monotonic()
        key, partition, offset = decode(message.value()), message.partition(), message.offset()
        if error is not None or key is None or partition is None or offset is None:
            self.failures.append(f"{key} was not delivered: {error}")
            return
        self.history.acks.append(Ack(key, partition, offset, now))

    def _produce(self) -> None:
        settings = {"acks": "all", "enable.idempotence": True, "linger.ms": 0, "error_cb": self._note}
        producer = Producer({"bootstrap.servers": self._bootstrap, **settings})
        due, number = time.monotonic(), 0
        while not self._stop.is_set():
            key, partition = Key("ordinary", number), number % PARTITIONS
            self.history.sends.append(Send(key, partition, time.monotonic()))
            producer.produce(ORDINARY_TOPIC, encode(key), partition=partition, on_delivery=self._delivered)
            number, due = number + 1, due + 1 / RECORDS_PER_S
            while (left_s := due - time.monotonic()) > 0:
                producer.poll(left_s)
        if left := producer.flush(PATIENCE_S):
            self.failures.append(f"{left} records were not acknowledged within {PATIENCE_S:.0f} s")
        self._produced.set()

    def _consume(self) -> None:
        settings = {"group.id": "ordinary", "auto.offset.reset": "earliest", "error_cb": self._note}
        consumer = Consumer({"bootstrap.servers": self._bootstrap, **settings})
        consumer.subscribe([ORDINARY_TOPIC])
        reads = self.history.polls.setdefault("consumer", [])
        last_at = time.monotonic()
        while not (self._produced.is_set() and len(self.read_at) >= len(self.history.acks)):
            message = consumer.poll(0.1)
            now = time.monotonic()
            if message is not None and message.error() is None:
                key, partition, offset = decode(message.value()), message.partition(), message.offset()
                assert partition is not None
                assert offset is not None
                reads.append(Read(partition, offset, key))
                if key is not None:
                    self.read_at.setdefault(key, now)
                last_at = now
            elif message is not None:
                self._note(message.error())
            if now - last_at > PATIENCE_S:
                self.failures.append(f"the consumer got nothing for {PATIENCE_S:.0f} s")
                break
        consumer.close()
        self.history.final = reads

    def _arrive(self) -> None:
        """Connect and send ApiVersions, as every client does first."""
        host, _, port = self._bootstrap.partition(",")[0].rpartition(":")
        request = struct.pack(">ihhih", 10, 18, 0, 1, -1)
        while not self._stop.wait(0.2):
            began = time.monotonic()
            try:
                with socket.create_connection((host, int(port)), timeout=PATIENCE_S) as sock:
                    sock.sendall(request)
                    if not sock.recv(1):
                        raise ConnectionResetError("hung up")
            except OSError as error:
                self.failures.append(f"a new client was not served: {error!r}")
            self.arrivals.append((began, time.monotonic() - began))


@dataclass(slots=True)
class Watch:
    """Watches the Lease holders in the cluster store continuously, and checks the partition leaders at the end."""

    store_file: Path
    findings: list[str] = field(default_factory=list)
    longest_renewal_s: dict[int, float] = field(default_factory=dict)
    _stop: threading.Event = field(default_factory=threading.Event)

    def run(self) -> None:
        """Compare with the state at the beginning, until told to stop."""
        first = read_state(self.store_file)
        renewals = {broker: (lease.renew_time, time.monotonic()) for broker, lease in first.leases.items()}
        found: dict[str, None] = {}
        while not self._stop.wait(0.25):
            with contextlib.suppress(sqlite3.Error):
                self._look_at_leases(first, renewals, found)
        # Epochs only increase, so one read at the end detects every change.
        last = read_state(self.store_file)
        for place, partition in first.partitions.items():
            after = last.partitions.get(place)
            if after is None or after.leader_epoch != partition.leader_epoch:
                found[f"{place.topic}-{place.partition} changed its leader"] = None
        self.findings = list(found)

    def stop(self) -> None:
        """End `run`."""
        self._stop.set()

    def _look_at_leases(
        self, first: Snapshot, renewals: dict[int, tuple[str, float]], found: dict[str, None]
    ) -> None:
        leases = read_leases(self.store_file)
        now = time.monotonic()
        for broker, before in first.leases.items():
            lease = leases.get(broker)
            if lease is None or lease.incarnation != before.incarnation:
                found[f"broker {broker} lost its Lease"] = None
                continue
            renewed, at = renewals[broker]
            if (now - at) * 1000 > lease.lease_duration_ms:
                found[f"the Lease of broker {broker} ran out"] = None
            if lease.renew_time != renewed:
                renewals[broker] = (lease.renew_time, now)
            self.longest_renewal_s[broker] = max(now - at, self.longest_renewal_s.get(broker, 0.0))


@dataclass(slots=True)
class Phase:
    """A time interval, and the latencies in milliseconds of the operations that began in it."""

    name: str
    begin: float = 0.0
    end: float = float("inf")
    latencies: dict[str, list[float]] = field(default_factory=dict)
    memory_mib: list[int] = field(default_factory=list)

    def measure(self, clients: OrdinaryClients) -> None:
        """Collect the samples that belong to this phase."""
        sent = {send.key: send.at for send in clients.history.sends if self.begin <= send.at < self.end}
        acked = ((sent[ack.key], ack.at) for ack in clients.history.acks if ack.key in sent)
        read = ((at, clients.read_at[key]) for key, at in sent.items() if key in clients.read_at)
        self.latencies = {
            "produce": sorted((end - begin) * 1000 for begin, end in acked),
            "end to end": sorted((end - begin) * 1000 for begin, end in read),
            "new connection": sorted(
                took * 1000 for at, took in clients.arrivals if self.begin <= at < self.end
            ),
        }


@dataclass(slots=True)
class Outcome:
    """The results of a run."""

    phases: tuple[Phase, Phase]
    verdict: Verdict
    failures: list[str]
    changes: list[str]
    """The changes of Leases and leaders."""
    longest_renewal_s: dict[int, float]
    client_errors: Counter[str]
    refusals: dict[str, Counter[str]]
    neighbours: dict[str, dict[str, Any]]
    logs: str = ""

    @property
    def ok(self) -> bool:
        """Whether the brokers and the ordinary clients were unharmed."""
        return self.verdict.ok and not self.failures and not any("Lease" in change for change in self.changes)

    def __str__(self) -> str:
        alone, beside = self.phases
        lines = [
            f"{'latency in ms':<22}{'alone':>18}{'beside neighbours':>22}",
            " " * 22 + "     p50      p99" + "         p50      p99",
        ]
        for name, before in alone.latencies.items():
            after = beside.latencies[name]
            figures = [quantile(values, share) for values in (before, after) for share in (0.5, 0.99)]
            lines.append(
                f"  {name:<20}{figures[0]:8.1f} {figures[1]:8.1f}    {figures[2]:8.1f} {figures[3]:8.1f}"
            )
        lines.append("largest memory (RSS) in MiB")
        for broker, (before_mib, after_mib) in enumerate(
            zip(alone.memory_mib, beside.memory_mib, strict=True)
        ):
            lines.append(f"  broker {broker:<13}{before_mib:8}             {after_mib:8}")
        lines.append("refusals by the brokers' metrics")
        for name, counts in self.refusals.items():
            lines.append(f"  {name}: {_counts(counts)}")
        lines.append("neighbours: rounds, and what they were answered")
        for name, did in self.neighbours.items():
            lines.append(f"  {name}: {did['rounds']}, {_counts(Counter(did['answers']))}")
        renewals = ", ".join(f"{longest:.1f} s" for _, longest in sorted(self.longest_renewal_s.items()))
        lines.append(
            f"Leases and leaders: {'; '.join(self.changes[:20]) or 'no change'}; longest between renewals {renewals}"
        )
        lines.append(f"errors that the ordinary clients got over: {_counts(self.client_errors)}")
        lines.append(f"ordinary records: {self.verdict}")
        lines += [f"FAILED {failure}" for failure in self.failures[:20]]
        return "\n".join([*lines, self.logs, "ok" if self.ok else "FAILED"])


def quantile(values: list[float], share: float) -> float:
    """Return a quantile of sorted values."""
    return values[min(len(values) - 1, int(len(values) * share))] if values else float("nan")


def _counts(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {count}" for name, count in counts.most_common() if count) or "none"


def _memory_mib(pids: Iterable[int]) -> list[int]:
    """Return the peak memory of the processes."""
    texts = [Path(f"/proc/{pid}/status").read_text() for pid in pids]
    return [int(text.partition("VmHWM:")[2].split()[0]) >> 10 for text in texts]


def _open_sockets(pid: int) -> int:
    count = 0
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            count += str(link.readlink()).startswith("socket:")
    return count


def _connections_left(pids: list[int], before: list[int]) -> list[str]:
    """Wait until the brokers have closed the neighbours' connections; return those that have not."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        left = [_open_sockets(pid) - count for pid, count in zip(pids, before, strict=True)]
        if max(left) <= SOCKETS_SPARE:
            return []
        if time.monotonic() > deadline:
            return [f"connections that the neighbours left are open after {PATIENCE_S:.0f} s: {left}"]
        time.sleep(0.1)


def _refusals(state: Snapshot) -> dict[str, Counter[str]]:
    """Add up the counters of all brokers' HTTP ports."""
    found: dict[str, Counter[str]] = {title: Counter() for title in COUNTERS.values()}
    for lease in state.leases.values():
        assert lease.http is not None
        with urllib.request.urlopen(
            f"http://{lease.http.host}:{lease.http.port}/metrics", timeout=PATIENCE_S
        ) as answer:
            for line in answer.read().decode().splitlines():
                name, _, rest = line.partition("{")
                if name in COUNTERS:
                    label, _, value = rest.partition("} ")
                    found[COUNTERS[name]][label.partition("=")[2].strip('"')] += int(float(value))
    return found


def disturb(bootstrap: str, extent: Extent, seed: int, only: Sequence[str]) -> dict[str, Any]:
    """Run the neighbours to completion and return their reports."""
    options = [f"--{name}={getattr(extent, name)}" for name in Extent.__slots__]
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "tests.crash.bad_neighbours",
            bootstrap,
            f"--seed={seed}",
            *options,
            *(f"--only={name}" for name in only),
        ],
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
        timeout=extent.seconds + 5 * PATIENCE_S,  # only detects a hang
        check=True,
    )
    found: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    return found


def run(extent: Extent, data_dir: Path, *, seed: int = 0, only: Sequence[str] = ()) -> Outcome:
    """Run both phases in an empty directory."""
    with DevCluster(data_dir, brokers=BROKERS) as cluster:
        create_topics(cluster.bootstrap, [ORDINARY_TOPIC], PARTITIONS, BROKERS)
        create_topics(cluster.bootstrap, [PACKED_TOPIC], PARTITIONS, BROKERS, {"compression.type": "zstd"})
        pids = [cluster.wait_for_broker(broker) for broker in range(BROKERS)]
        watch = Watch(data_dir / "cluster.db")
        watching = threading.Thread(target=watch.run, name="watch")
        with OrdinaryClients(cluster.bootstrap) as clients:
            clients.wait_for_first_record()
            watching.start()
            try:
                alone, beside = Phase("alone", time.monotonic()), Phase("beside neighbours")
                time.sleep(extent.seconds)
                alone.memory_mib, sockets = _memory_mib(pids), [_open_sockets(pid) for pid in pids]
                before = _refusals(read_state(watch.store_file))
                alone.end = time.monotonic()
                did = disturb(cluster.bootstrap, extent, seed, only)
                beside.begin, beside.end = did["began"], did["ended"]
            finally:
                watch.stop()
                watching.join()
        beside.memory_mib = _memory_mib(pids)
        clients.failures += _connections_left(pids, sockets)
        after = _refusals(read_state(watch.store_file))
        for phase in (alone, beside):
            phase.measure(clients)
        outcome = Outcome(
            (alone, beside),
            check(clients.history),
            clients.failures,
            watch.findings,
            watch.longest_renewal_s,
            clients.errors,
            {title: counts - before[title] for title, counts in after.items()},
            did["neighbours"],
        )
        if not outcome.ok:
            outcome.logs = cluster.tail()
    return outcome


def main() -> int:
    """Run and print the results. Return 1 if a broker or an ordinary client was harmed."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=30.0, help="of each of the two phases")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument(
        "--only",
        action="append",
        default=[],
        metavar="NEIGHBOUR",
        help="a function of bad_neighbours.py; may be given again; default: all",
    )
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="neighbours-") as directory:
        outcome = run(
            Extent(seconds=arguments.seconds), Path(directory), seed=arguments.seed, only=arguments.only
        )
    print(outcome)  # noqa: T201 - what this program is for
    return 0 if outcome.ok else 1


if __name__ == "__main__":
    sys.exit(main())
