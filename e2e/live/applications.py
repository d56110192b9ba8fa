"""Runs `workload.py` and `Workload.java` in a tenant's pod, and evaluates their outcomes.

The clients append to a file in the pod, because a stream from `kubectl exec` would end when the API server restarts.
Times are Unix times. The lab's pods share the clock of this machine.
"""

import bisect
import json
import shlex
import shutil
from collections import Counter, defaultdict
from collections.abc import KeysView
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from e2e.environment import ROOT
from e2e.installation import CLIENT_POD, in_client
from e2e.java import JAVA, build_program
from e2e.kube import Kube, is_ready, wait_for
from e2e.production import APPLICATION, CLUSTER, HOME, TENANT, WORKING_S, start_application

TOPIC, TRANSACTIONAL_TOPIC = "shop.orders", "shop.payments"
LIBRARIES = ("java", "librdkafka")
ROLES = ("producer", "transactions", "consumer")
_OUTCOMES = "/data/outcomes"
# Small objects are merged when this period ends. With the default, the first merge would need 16 restore points.
_MERGE_WINDOW_MS = 120_000


@dataclass(frozen=True, slots=True)
class Workload:
    """The topics and the load. `workload.py` explains the rounds and the roles."""

    partition_count: int = 6  # of each topic
    round_size: int = 6
    transaction_pause_ms: int = 200
    roles: tuple[str, ...] = ROLES
    topic_config: dict[str, str] = field(default_factory=lambda: {"segment.ms": str(_MERGE_WINDOW_MS)})

    def arguments(self, rack: str) -> tuple[str, ...]:
        """Return the arguments of the programs."""
        numbers = (self.partition_count, self.round_size, self.transaction_pause_ms)
        return (TOPIC, TRANSACTIONAL_TOPIC, *map(str, numbers), rack, *self.roles)


class Pause(NamedTuple):
    """The time between two successes of a client in one partition. It includes the wait between two writes."""

    duration_s: float
    began: float


class Value(NamedTuple):
    """The fields of a record's value, or of a reported commit."""

    library: str
    partition: int
    number: int  # of the round; for a commit, the sum of the group's offsets

    @classmethod
    def parse(cls, text: str) -> Value:
        library, partition, number, _unix_ms = text.split("-")
        return cls(library, int(partition), int(number))


class ClientError(NamedTuple):
    """An error that reached an application."""

    at: float
    text: str


@dataclass(slots=True)
class Client:
    """The records that one client has written or read."""

    partition_count: int
    times_by_value: dict[str, float] = field(default_factory=dict)
    times_by_partition: dict[int, list[float]] = field(default_factory=lambda: defaultdict(list))

    @property
    def values(self) -> KeysView[str]:
        return self.times_by_value.keys()

    def has_succeeded(self, since: float) -> bool:
        """Return whether the client has had a success in every partition."""
        return sum(times[-1] > since for times in self.times_by_partition.values()) == self.partition_count

    def longest_pause(self, since: float, until: float) -> Pause:
        """Return the longest pause of any partition, including a pause that still lasts."""
        pauses = []
        for times in self.times_by_partition.values():
            edges = [since, *times[bisect.bisect(times, since) : bisect.bisect(times, until)], until]
            pauses += [Pause(after - before, before) for before, after in pairwise(edges)]
        return max(pauses)


class Applications:
    """The clients, by names such as `java-producer`, with their outcomes up to the last `refresh`."""

    def __init__(self, kube: Kube, workload: Workload) -> None:
        self.clients = {
            f"{library}-{role}": Client(1 if role == "commits" else workload.partition_count)
            for library in LIBRARIES
            for role in workload.roles
        }
        self.errors: list[ClientError] = []
        self._kube = kube
        self._workload = workload
        self._read_bytes = 0

    def start(self, folder: Path, *, node: str, racks: dict[str, str]) -> None:
        """Create the topics and the pod, and start the clients. They stop when the namespace is deleted.

        `racks` has the `client.rack` of each library's consumer.
        """
        self._create_topics()
        programs = build_program(ROOT / "e2e/client/Workload.java", folder)
        shutil.copy(ROOT / "e2e/client/workload.py", programs)
        start_application(self._kube, programs, node)
        commands = {"java": (*JAVA, "Workload"), "librdkafka": ("python3", "/data/workload.py")}
        for library, program in commands.items():
            command = shlex.join((*program, *self._workload.arguments(racks[library])))
            in_client(self._kube, TENANT, "sh", "-c", f"{command} >>{_OUTCOMES} 2>/data/{library}.log &")
        self.wait_for_progress(since=0.0)

    def _create_topics(self) -> None:
        spec = {
            "clusterRef": {"name": CLUSTER, "namespace": HOME},
            "partitions": self._workload.partition_count,
            "config": self._workload.topic_config,
        }
        topics = [
            {
                "apiVersion": "strandline.io/v1alpha1",
                "kind": "Topic",
                "metadata": {"name": name},
                "spec": spec,
            }
            for name in (TOPIC, TRANSACTIONAL_TOPIC)
        ]
        self._kube.with_objects(topics, "create", "--namespace", TENANT)
        wait_for(lambda: all(map(is_ready, self._kube.customs(TENANT, "topics"))), WORKING_S, "the Topics")

    def stop(self) -> None:
        """Read the last outcomes, and delete the pod."""
        self.refresh()
        self._kube.kubectl("delete", "pod", CLIENT_POD, "--namespace", TENANT)

    def refresh(self) -> None:
        """Read the new outcomes."""
        text = in_client(self._kube, TENANT, "tail", f"--bytes=+{self._read_bytes + 1}", _OUTCOMES)
        *lines, _incomplete = text.split("\n")
        for line in lines:
            self._read_bytes += len(line.encode()) + 1
            unix_ms, name, outcome, detail = line.split(maxsplit=3)
            at = int(unix_ms) / 1000
            if outcome == "ok":
                partition, value = detail.split()
                self.clients[name].times_by_partition[int(partition)].append(at)
                self.clients[name].times_by_value[value] = at
            else:
                self.errors.append(ClientError(at, f"{name} failed {detail}"))

    def wait_for_progress(self, since: float) -> None:
        """Wait until every client succeeds in every partition, and the consumers have read the earlier records."""
        self.refresh()
        acknowledged = self._values("producer")

        def has_progressed() -> bool:
            self.refresh()
            has_read = all(acknowledged <= self.clients[f"{name}-consumer"].values for name in LIBRARIES)
            return has_read and all(client.has_succeeded(since) for client in self.clients.values())

        wait_for(has_progressed, WORKING_S, "every client to make progress", interval_s=2.0)

    def assert_stored(self) -> None:
        """Check that a new consumer finds every acknowledged record, and each record of an idempotent producer once."""
        self.refresh()
        stored = json.loads(in_client(self._kube, TENANT, *APPLICATION, "values", TOPIC, TRANSACTIONAL_TOPIC))
        for role, topic in (("producer", TOPIC), ("transactions", TRANSACTIONAL_TOPIC)):
            acknowledged, counts = self._values(role), Counter(stored[topic])
            lost = acknowledged - counts.keys()
            duplicated = {value for value, count in counts.items() if count > 1}
            print(
                f"{topic}: {len(acknowledged)} acknowledged, {len(lost)} lost, {len(duplicated)} duplicated"
            )
            assert not lost
            if role == "producer":  # By default, librdkafka's producer is not idempotent.
                duplicated = {value for value in duplicated if not value.startswith("librdkafka")}
            assert not duplicated

    def _values(self, role: str) -> set[str]:
        return {value for library in LIBRARIES for value in self.clients[f"{library}-{role}"].values}
