"""Run transactions while brokers and clients are killed and paused: `python -m tests.crash.transactions --minutes 5`.

Writers write transactions to a topic with three replicas on three brokers. A group of copiers copies it to another topic,
with its offsets in the same transactions, and readers repeatedly start at random offsets. A pause can outlast a broker's
Lease or a client's transaction timeout, and a paused client may be replaced before it resumes. After the last fault, every
transaction must complete and every record must be copied. `transaction_check` checks the history. The exit status is 1 if
there are violations.

With `--tiered`, all but the newest records are read from the bucket. `--system kafka` runs against Apache Kafka, which
shows whether a violation comes from the product or from this program.
"""

import argparse
import heapq
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, TopicPartition
from tests.checks.history import Read
from tests.checks.transaction_check import (
    Life,
    Scan,
    Transaction,
    TransactionHistory,
    TransactionVerdict,
    check,
)
from tests.crash.kill_load import CLIENT, STUCK_S, Plan, create_topic_of, decode, end_offsets
from tests.crash.transaction_worker import COPIED, GROUP, TIMEOUT_MS, WRITTEN, ClientSpec
from tests.real.clusters import BROKERS, Cluster, KafkaCluster, StrandlineCluster
from tests.real.systems import HOST

ORDINARY_ENDS = frozenset(
    ("_FENCED", "_STATE", "PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH", "INVALID_TXN_STATE", "_TIMED_OUT")
)
"""The expected fatal errors of clients that were replaced, paused beyond the transaction timeout, or got no response.

A client that was fenced in the background gets _STATE from its next call. librdkafka also fails with INVALID_TXN_STATE if
it aborts before the coordinator knows of any partition, as it does with Kafka.
"""
STALE_S = 15.0
"""A broker that was paused may return stale committed offsets until it learns that it is no longer the coordinator."""
_SETTLE_S = TIMEOUT_MS / 1000 + 50


@dataclass(frozen=True, slots=True)
class TransactionPlan:
    """The parameters of a run."""

    minutes: float = 5.0
    seed: int = 0
    writers: int = 3
    copiers: int = 2
    readers: int = 1
    partitions: int = 4
    mean_gap_s: float = 3.0
    """The mean time between two client faults. Broker faults come one at a time, with the same time to recover."""
    tiered: bool = False
    min_commits: int = 0
    """The run continues after `minutes` until the writers have committed this many transactions."""


@dataclass(slots=True)
class TransactionOutcome:
    """The counts and the violations of a run."""

    plan: TransactionPlan
    verdict: TransactionVerdict = field(default_factory=TransactionVerdict)
    faults: Counter[str] = field(default_factory=Counter)
    ends: Counter[str] = field(default_factory=Counter)
    """The clients' fatal errors."""
    errors: Counter[str] = field(default_factory=Counter)
    findings: list[str] = field(default_factory=list)
    copied: int = 0
    duration_s: float = 0.0
    logs: str = ""

    @property
    def ok(self) -> bool:
        """Whether the run found no violation."""
        return self.verdict.ok and not self.findings

    def __str__(self) -> str:
        verdict = self.verdict
        lines = [
            f"seed {self.plan.seed}  duration {self.duration_s:.0f} s  faults: {_shown(self.faults)}",
            (
                f"transactions committed {verdict.confirmed}  aborted {verdict.aborted}  of unknown end {verdict.unknown}"
                f"  records copied {self.copied}  read on the way {verdict.scanned}"
            ),
            f"errors that a client survived: {_shown(self.errors)}; that ended one: {_shown(self.ends)}",
            *(f"FINDING {finding}" for finding in (*self.findings, *verdict.examples)),
        ]
        if not verdict.ok:
            lines.append(f"FINDING in all: {_shown(verdict.counts)}")
        return "\n".join([*lines, self.logs] if self.logs else lines)


def _shown(counts: Counter[str]) -> str:
    return ", ".join(f"{name} x{count}" for name, count in counts.most_common()) or "none"


class Clients:
    """The client processes. Each transactional id has at most one process that is not paused."""

    def __init__(self, bootstrap: str, plan: TransactionPlan, folder: Path) -> None:
        self._bootstrap = bootstrap
        self._plan = plan
        self._folder = folder
        self._lives: Counter[str] = Counter()
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.replaced: list[tuple[str, subprocess.Popen[bytes]]] = []
        self.writers = [f"writer-{number}" for number in range(plan.writers)]
        self.copiers = [f"copier-{number}" for number in range(plan.copiers)]

    def tend(self, names: Iterable[str]) -> None:
        """Start the clients that are not running."""
        for name in names:
            if name not in self.running or self.running[name].poll() is not None:
                if name in self.running:
                    _ends(self.running[name], 0)
                self._lives[name] += 1
                life = f"{name}.{self._lives[name]}"
                # fmt: off
                spec = ClientSpec(self._bootstrap, name, life, name in self.copiers, self._plan.partitions,
                                  f"{self._plan.seed}/{life}", str(self._folder / f"{life}.jsonl"))
                # fmt: on
                with (self._folder / f"{life}.log").open("ab") as log:
                    self.running[name] = subprocess.Popen(
                        [sys.executable, "-m", "tests.crash.transaction_worker", spec.to_json()],
                        bufsize=0,
                        stdin=subprocess.PIPE,
                        stdout=log,
                        stderr=log,
                        cwd=Path(__file__).parents[2],
                    )

    def await_first_transactions(self) -> bool:
        """Wait until each client has begun a transaction. The first is slow if it has to create the internal topic."""
        deadline = time.monotonic() + STUCK_S
        while not all(map(self.has_begun, self.running)):
            if time.monotonic() > deadline:
                return False
            time.sleep(0.1)
        return True

    def has_begun(self, name: str) -> bool:
        """Return whether the process of a transactional id has begun its first transaction."""
        journal = self._folder / f"{name}.{self._lives[name]}.jsonl"
        return journal.exists() and b"begin" in journal.read_bytes()

    def count_commits(self) -> int:
        """Return the number of transactions that the writers have committed."""
        return sum(path.read_bytes().count(b'["committed"') for path in self._folder.glob("writer-*.jsonl"))

    def replace(self, name: str) -> subprocess.Popen[bytes]:
        """Start a successor of a paused process, and return the paused process."""
        former = self.running.pop(name)
        self.replaced.append((name, former))
        self.tend([name])
        return former

    def finish(self, names: Collection[str]) -> list[str]:
        """Let the clients finish their transactions and exit. Kill those that take too long, and return them.

        This includes replaced processes. If one was paused before it initialized, it fences its successor and continues.
        """
        processes = [(name, self.running.pop(name)) for name in names if name in self.running]
        processes += [(name, process) for name, process in self.replaced if name in names]
        for _, process in processes:
            assert process.stdin is not None
            try:
                process.stdin.write(b"finish\n")
            except BrokenPipeError:
                continue  # the process has already exited
        deadline = time.monotonic() + STUCK_S
        return [name for name, process in processes if not _ends(process, deadline)]

    def discard(self) -> None:
        """Kill all remaining processes."""
        for _, process in (*self.running.items(), *self.replaced):
            _ends(process, 0)
        self.running.clear()
        self.replaced.clear()


def _ends(process: subprocess.Popen[bytes], deadline: float) -> bool:
    """Wait for a process to exit, and kill it at the monotonic deadline."""
    try:
        process.wait(max(0, deadline - time.monotonic()))
        ended = True
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        ended = False
    if process.stdin is not None:
        process.stdin.close()
    return ended


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


class Faults:
    """Draws faults from the seed and undoes each when it expires."""

    def __init__(
        self, cluster: Cluster, clients: Clients, plan: TransactionPlan, counts: Counter[str]
    ) -> None:
        self._cluster = cluster
        self._clients = clients
        self._gap_s = plan.mean_gap_s
        self._counts = counts
        self._rng = random.Random(plan.seed)
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._killed: int | None = None
        self._later(self._hit_client)
        self._later(self._hit_broker)

    def work(self) -> None:
        """Inject and undo the faults that are due."""
        while self._due and self._due[0][0] <= time.monotonic():
            heapq.heappop(self._due)[2]()

    def end(self) -> None:
        """Resume all paused processes, and start no new fault."""
        for _, _, action in sorted(self._due):
            if action not in (self._hit_client, self._hit_broker):
                action()
        self._due.clear()

    def _later(self, action: Callable[[], None], after_s: float | None = None) -> None:
        after_s = self._rng.expovariate(1 / self._gap_s) if after_s is None else after_s
        heapq.heappush(self._due, (time.monotonic() + after_s, self._rng.getrandbits(32), action))

    def _hit_client(self) -> None:
        rng, clients = self._rng, self._clients
        name = rng.choice([*clients.writers, *clients.copiers])
        kind = rng.choice(("kill a client", "pause a client", "replace a paused client"))
        self._later(self._hit_client)
        if name not in clients.running or clients.running[name].poll() is not None:
            return
        if not clients.has_begun(name) and rng.random() < 0.8:
            return  # processes start slowly on a busy machine, and most faults should hit transactions
        self._counts[kind] += 1
        process = clients.running[name]
        if kind == "kill a client":
            process.kill()
            return
        process.send_signal(signal.SIGSTOP)
        if kind == "replace a paused client":
            clients.replace(name)
        length_s = rng.choice((rng.uniform(0.1, 2), rng.uniform(2, 1.5 * TIMEOUT_MS / 1000)))
        self._later(lambda: process.send_signal(signal.SIGCONT), length_s)

    def _hit_broker(self) -> None:
        if self._killed is not None and not _listens(self._cluster.port(self._killed)):
            # On a busy machine, brokers can restart more slowly than faults arrive. Two would then always be down, and
            # nothing would be tested.
            self._later(self._hit_broker, 2 * self._gap_s)
            return
        self._killed = None
        cluster, broker = self._cluster, self._rng.randrange(BROKERS)
        kind = self._rng.choice(("kill a broker", "pause a broker"))
        self._counts[kind] += 1
        if kind == "kill a broker":
            cluster.crash(broker)
            self._killed = broker
            self._later(self._hit_broker, 2 * self._gap_s)
            return
        pid = cluster.signal(broker, signal.SIGSTOP)
        length_s = self._rng.choice((self._rng.uniform(0.1, 2), self._rng.uniform(8, 14)))
        self._later(lambda: os.kill(pid, signal.SIGCONT), length_s)
        self._later(self._hit_broker, length_s + 2 * self._gap_s)


class Readers:
    """Threads that read with `read_committed` from random offsets, and watch the group's committed offsets."""

    def __init__(self, bootstrap: str, plan: TransactionPlan) -> None:
        self.scans: list[Scan] = []
        self.findings: list[str] = []
        self._bootstrap = bootstrap
        self._plan = plan
        self._over = threading.Event()
        self._highest = [0] * plan.partitions
        self._threads = [
            threading.Thread(target=self._read, args=(random.Random(f"{plan.seed}/reader-{number}"),))
            for number in range(plan.readers)
        ]
        self._threads.append(threading.Thread(target=self._watch_offsets))
        for thread in self._threads:
            thread.start()

    def finish(self) -> None:
        """Stop the threads."""
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _read(self, rng: random.Random) -> None:
        while not self._over.is_set():
            starts = [rng.randint(0, highest) for highest in self._highest]
            reads: dict[int, list[Read]] = defaultdict(list)
            until = time.monotonic() + rng.uniform(1, 10)
            consumer = committed_reader(self._bootstrap)
            try:
                consumer.assign([TopicPartition(WRITTEN, p, start) for p, start in enumerate(starts)])
                while time.monotonic() < until and not self._over.is_set():
                    for message in consumer.consume(500, 0.2):
                        if message.error() is None:
                            read = read_of(message)
                            reads[read.partition].append(read)
            finally:
                consumer.close()
            for partition, found in reads.items():
                end = found[-1].offset + 1
                self._highest[partition] = max(self._highest[partition], end)
                self.scans.append(Scan(partition, starts[partition], end, found))

    def _watch_offsets(self) -> None:
        highest: dict[int, int] = {}
        lower_since: dict[int, float] = {}
        places = [TopicPartition(WRITTEN, p) for p in range(self._plan.partitions)]
        consumer = committed_reader(self._bootstrap, GROUP)
        try:
            while not self._over.wait(0.5):
                try:
                    found = consumer.committed(places, timeout=5)
                except KafkaException:
                    continue  # no coordinator at this moment
                for place in found:
                    # a negative offset means that none is committed
                    partition, offset = place.partition, max(0, place.offset)
                    if place.error is not None or offset >= highest.get(partition, 0):
                        highest[partition] = max(offset, highest.get(partition, 0))
                        lower_since.pop(partition, None)
                    elif time.monotonic() - lower_since.setdefault(partition, time.monotonic()) > STALE_S:
                        self.findings.append(
                            f"partition {partition}: {offset} is committed, {highest[partition]} was"
                        )
                        highest[partition] = offset
        finally:
            consumer.close()


def committed_reader(
    bootstrap: str, group: str = "unused: partitions are assigned by hand", **more: Any
) -> Consumer:
    """Return a consumer that sees committed transactions only."""
    return Consumer(
        {
            **CLIENT,
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
            "fetch.wait.max.ms": 100,
            **more,
        }
    )


def read_of(message: Message) -> Read:
    """Convert a message to a read of the history."""
    partition, offset = message.partition(), message.offset()
    assert partition is not None
    assert offset is not None
    return Read(partition, offset, decode(message.value()))


def await_ends(bootstrap: str, topic: str, partitions: int) -> str:
    """Wait until no transaction is open in a topic. On a timeout, return those that are still open."""
    readers = [
        committed_reader(bootstrap),
        committed_reader(bootstrap, **{"isolation.level": "read_uncommitted"}),
    ]
    deadline = time.monotonic() + _SETTLE_S
    try:
        while True:
            stable, ends = (end_offsets(reader, partitions, topic) for reader in readers)
            if stable == ends:
                return ""
            if time.monotonic() > deadline:
                return f"{topic}: a transaction does not end: last stable offsets {stable}, high watermarks {ends}"
            time.sleep(0.5)
    finally:
        for reader in readers:
            reader.close()


def read_all(bootstrap: str, topic: str, partitions: int) -> list[Message]:
    """Read all committed records up to the first open transaction of each partition. Raises TimeoutError."""
    found = []
    left = set(range(partitions))
    # librdkafka reports the end only after an empty fetch, so a fetch must be shorter than the pause between two commits.
    consumer = committed_reader(bootstrap, **{"enable.partition.eof": True, "fetch.wait.max.ms": 10})
    try:
        consumer.assign([TopicPartition(topic, p, 0) for p in left])
        deadline = time.monotonic() + STUCK_S
        while left:
            for message in consumer.consume(1000, 0.5):
                error = message.error()
                if error is None:
                    found.append(message)
                elif error.code() == KafkaError._PARTITION_EOF:
                    left.discard(message.partition() or 0)
            if time.monotonic() > deadline:
                raise TimeoutError(f"the ends of {topic} were not reached in partitions {left}")
    finally:
        consumer.close()
    return found


class JournalReader:
    """Builds a history from the journals of exited clients."""

    def __init__(self, history: TransactionHistory, outcome: TransactionOutcome) -> None:
        self._history = history
        self._outcome = outcome

    def read(self, path: Path) -> None:
        """Read one journal, and ignore a last line that a kill truncated."""
        open_: dict[str, Transaction] = {}
        commits: list[tuple[float, float]] = []
        begun = 0.0
        for line in path.read_bytes().split(b"\n")[:-1]:
            event, at, life, *fields = json.loads(line)
            if event == "ready":
                self._history.lives.append(Life(life.rpartition(".")[0], life, at, commits, *fields))
            elif event == "begin":
                open_[fields[0]] = Transaction(*fields)
            elif event == "commit":
                open_[fields[0]].commit_asked = True
                begun = at
            elif event == "committed":
                open_[fields[0]].confirmed = True
                commits.append((begun, at))
            elif event == "aborted":
                open_[fields[0]].aborted = True
            elif event == "error":
                self._outcome.errors[fields[0]] += 1
            elif event == "fatal":
                self._outcome.ends[fields[0]] += 1
                if fields[0] not in ORDINARY_ENDS:
                    self._outcome.findings.append(f"{life} ended: {fields[1]}")
        if not path.name.startswith("copier"):
            self._history.transactions += open_.values()


def run(plan: TransactionPlan, cluster: Cluster, folder: Path) -> TransactionOutcome:
    """Run one plan against a running cluster."""
    outcome = TransactionOutcome(plan)
    began = time.monotonic()
    folder.mkdir(parents=True)
    topic = Plan(
        partitions=plan.partitions,
        replicas=BROKERS,
        min_isr=2,
        segment_bytes=1 << 20,
        tiered=plan.tiered,
    )
    for name in (WRITTEN, COPIED):
        create_topic_of(cluster.bootstrap, replace(topic, topic=name))
    history = TransactionHistory()
    clients = Clients(cluster.bootstrap, plan, folder)
    everybody = [*clients.writers, *clients.copiers]
    clients.tend(everybody)
    if not clients.await_first_transactions():
        outcome.findings.append("not every client came to its first transaction")
    readers = Readers(cluster.bootstrap, plan)
    faults = Faults(cluster, clients, plan, outcome.faults)
    until = time.monotonic() + 60 * plan.minutes
    try:
        while (now := time.monotonic()) < until or (
            clients.count_commits() < plan.min_commits and now < until + 2 * STUCK_S
        ):
            faults.work()
            clients.tend(everybody)
            time.sleep(0.05)
        faults.end()
        _settle(plan, cluster, clients, history, outcome)
    finally:
        faults.end()
        clients.discard()
        readers.finish()
    outcome.findings += readers.findings
    history.scans = readers.scans
    journals = JournalReader(history, outcome)
    for path in sorted(folder.glob("*.jsonl")):
        journals.read(path)
    outcome.verdict = check(history)
    outcome.copied = len(history.copied)
    outcome.duration_s = time.monotonic() - began
    if not outcome.ok:
        outcome.logs = cluster.tail()
    return outcome


def _settle(
    plan: TransactionPlan,
    cluster: Cluster,
    clients: Clients,
    history: TransactionHistory,
    outcome: TransactionOutcome,
) -> None:
    """Wait until all work is complete, and read both topics."""
    clients.tend([*clients.writers, *clients.copiers])
    outcome.findings += [f"{name} is stuck" for name in clients.finish(clients.writers)]
    if open_ := await_ends(cluster.bootstrap, WRITTEN, plan.partitions):
        outcome.findings.append(open_)
    history.written = [*map(read_of, read_all(cluster.bootstrap, WRITTEN, plan.partitions))]
    deadline = time.monotonic() + 2 * STUCK_S
    while len(read_all(cluster.bootstrap, COPIED, plan.partitions)) < len(history.written):
        clients.tend(clients.copiers)
        if time.monotonic() > deadline:
            outcome.findings.append("the copiers are stuck")
            break
        time.sleep(1)
    outcome.findings += [f"{name} is stuck" for name in clients.finish(clients.copiers)]
    if open_ := await_ends(cluster.bootstrap, COPIED, plan.partitions):
        outcome.findings.append(open_)
    history.copied = [*map(read_of, read_all(cluster.bootstrap, COPIED, plan.partitions))]


def main() -> int:
    """Run from the command line."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--minutes", type=float, default=5.0)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument("--system", choices=("strandline", "kafka"), default="strandline")
    parser.add_argument("--tiered", action="store_true", help="keep next to nothing on volumes")
    parser.add_argument("--data-dir", type=Path, help="kept when given")
    arguments = parser.parse_args()
    plan = TransactionPlan(minutes=arguments.minutes, seed=arguments.seed, tiered=arguments.tiered)
    config = {}
    if plan.tiered:
        config = {"remote.storage.enable": "true", "log_retention_check_interval_ms": "1000"}
    print(f"seed {plan.seed}", flush=True)  # noqa: T201 - also when it is interrupted
    with tempfile.TemporaryDirectory(prefix="strandline-transactions-") as scratch:
        folder = arguments.data_dir or Path(scratch)
        cluster: Cluster = (
            KafkaCluster(folder / "kafka", "Kafka")
            if arguments.system == "kafka"
            else StrandlineCluster(folder / "strandline", "Strandline", "Fsync", config)
        )
        try:
            cluster.start()
            outcome = run(plan, cluster, folder / "clients")
        finally:
            cluster.discard()
    print(outcome)  # noqa: T201 - the summary is what this program is for
    return 0 if outcome.ok else 1


if __name__ == "__main__":
    sys.exit(main())
