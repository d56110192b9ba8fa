"""Encodes and decodes the facts that explain a group's lag, which brokers return as entries of DescribeConfigs.

| entry | value |
|---|---|
| `strandline.activity` | `2`, the version of these entries |
| `strandline.activity.coordinator` | empty; present if the broker coordinates the group |
| `strandline.activity.partition.TOPIC-PARTITION` | a `PartitionActivity` |
| `strandline.activity.rebalance.NUMBER` | a `Trigger`; these entries are ordered from the oldest to the newest |
| `strandline.activity.cycle.NUMBER` | the first `Trigger` of a cycle of rebalances, in the same order |
| `strandline.activity.commits.TOPIC-NUMBER` | up to 500 arrays, each with a partition and its `CommitAges` |
| `strandline.activity.commit-problem` | as text, the reason of the condition that keeps commits from being stored |
| `strandline.activity.awaited.NUMBER` | an `AwaitedMember` of a running rebalance, which `group.awaited` encodes |
| `strandline.activity.locks.TOPIC-PARTITION` | the `ExpiredLocks` that this broker has seen as the partition's leader |

Any broker also reports its *obstacles*, with which it holds up consumers. Only the coordinator knows a group's members, so
the request names their entries after the key `strandline.obstacles`. A broker never lists the clients that it throttles.

| entry | value |
|---|---|
| `strandline.obstacles` | as text, the reason of a problem of the whole broker, or empty |
| `strandline.obstacles.partition.TOPIC-PARTITION` | as text, the reason of a partition's problem |
| `strandline.obstacles.client.HOST/CLIENT_ID` | a `Throttle` |

Each typed value is a JSON array of the type's fields. Later versions may append fields and add entries.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from strandline_broker.group.commit_ages import CommitAges
from strandline_broker.group.progress import PartitionActivity
from strandline_broker.group.rebalances import Trigger
from strandline_broker.security.throttles import Throttle
from strandline_broker.share.failures import ExpiredLocks
from strandline_cluster.settings.group_config import ACTIVITY_KEY, OBSTACLES_KEY

MAX_CLIENTS: Final = 2_000
"""The most clients that one request for obstacles can name. Further ones are ignored."""
_VERSION: Final = "2"
_COMMITS_PER_ENTRY: Final = 500
"""Keeps a value below the 32 KB of a string."""
_CLIENT_PREFIX: Final = f"{OBSTACLES_KEY}.client."
_PARTITION_PREFIX: Final = f"{OBSTACLES_KEY}.partition."


@dataclass(slots=True)
class ActivityReport:
    """What one broker knows about a group. Brokers other than the coordinator have only `locks`."""

    is_coordinator: bool = False
    partitions: dict[tuple[str, int], PartitionActivity] = field(default_factory=dict)
    triggers: list[Trigger] = field(default_factory=list)
    locks: dict[tuple[str, int], ExpiredLocks] = field(default_factory=dict)
    cycles: list[Trigger] = field(default_factory=list)
    commits: dict[tuple[str, int], CommitAges] = field(default_factory=dict)
    commit_problem: str | None = None


class Client(NamedTuple):
    """The connections with one client id from one address, or from `ANY_HOST`."""

    client_id: str
    host: str

    @property
    def key(self) -> str:
        """The name of the client's entry."""
        return f"{_CLIENT_PREFIX}{self.host}/{self.client_id}"


@dataclass(slots=True)
class Obstacles:
    """How one broker holds up consumers. A problem is given as the reason of its condition."""

    broker_problem: str | None = None
    partition_problems: dict[tuple[str, int], str] = field(default_factory=dict)
    throttles: dict[Client, Throttle] = field(default_factory=dict)


def encode_report(report: ActivityReport, may_describe: Callable[[str], bool]) -> dict[str, str]:
    """Return the entries of a report, without those of the topics for which `may_describe` is false."""
    entries = {ACTIVITY_KEY: _VERSION}
    if report.is_coordinator:
        entries[f"{ACTIVITY_KEY}.coordinator"] = ""
    if report.commit_problem:
        entries[f"{ACTIVITY_KEY}.commit-problem"] = report.commit_problem
    for kind, triggers in (("rebalance", report.triggers), ("cycle", report.cycles)):
        for number, trigger in enumerate(triggers):
            entries[f"{ACTIVITY_KEY}.{kind}.{number}"] = json.dumps(trigger)
    commit_rows: dict[tuple[str, int], list[list[int]]] = {}
    for (topic, index), ages in report.commits.items():
        commit_rows.setdefault((topic, index // _COMMITS_PER_ENTRY), []).append([index, *ages])
    for kind, by_partition in (
        ("partition", report.partitions),
        ("locks", report.locks),
        ("commits", commit_rows),
    ):
        for (topic, index), value in by_partition.items():
            if may_describe(topic):
                entries[f"{ACTIVITY_KEY}.{kind}.{topic}-{index}"] = json.dumps(value)
    return entries


def decode_report(entries: Mapping[str, str]) -> ActivityReport | None:
    """Return the report in a response's entries, or None if the broker does not report activity."""
    if ACTIVITY_KEY not in entries:
        return None
    report = ActivityReport()
    for name, value in entries.items():
        kind, _, subject = name.removeprefix(f"{ACTIVITY_KEY}.").partition(".")
        topic, _, index = subject.rpartition("-")
        if kind == "coordinator":
            report.is_coordinator = True
        elif kind == "rebalance":
            report.triggers.append(Trigger(*_known_fields(value, Trigger._fields)))
        elif kind == "cycle":
            report.cycles.append(Trigger(*_known_fields(value, Trigger._fields)))
        elif kind == "commit-problem":
            report.commit_problem = value
        elif kind == "commits":
            for partition, commit_ms, progress_ms, *_newer in json.loads(value):
                report.commits[topic, partition] = CommitAges(commit_ms, progress_ms)
        elif kind == "partition":
            report.partitions[topic, int(index)] = PartitionActivity(
                *_known_fields(value, PartitionActivity._fields)
            )
        elif kind == "locks":
            report.locks[topic, int(index)] = ExpiredLocks(*_known_fields(value, ExpiredLocks._fields))
    return report


def clients_in(keys: Iterable[str]) -> list[Client]:
    """Return the clients that the keys of a request or a response name."""
    clients = []
    for key in keys:
        if key.startswith(_CLIENT_PREFIX):
            host, _, client_id = key.removeprefix(_CLIENT_PREFIX).partition("/")
            clients.append(Client(client_id, host))
    return clients


def encode_obstacles(obstacles: Obstacles, may_describe: Callable[[str], bool]) -> dict[str, str]:
    """Like `encode_report`, for a broker's obstacles."""
    entries = {OBSTACLES_KEY: obstacles.broker_problem or ""}
    for (topic, index), reason in obstacles.partition_problems.items():
        if may_describe(topic):
            entries[f"{_PARTITION_PREFIX}{topic}-{index}"] = reason
    return entries | {client.key: json.dumps(throttle) for client, throttle in obstacles.throttles.items()}


def decode_obstacles(entries: Mapping[str, str]) -> Obstacles | None:
    """Return the obstacles in a response's entries, or None if the broker does not report them."""
    if OBSTACLES_KEY not in entries:
        return None
    obstacles = Obstacles(entries[OBSTACLES_KEY] or None)
    for name, reason in entries.items():
        if name.startswith(_PARTITION_PREFIX):
            topic, _, index = name.removeprefix(_PARTITION_PREFIX).rpartition("-")
            obstacles.partition_problems[topic, int(index)] = reason
    for client in clients_in(entries):
        obstacles.throttles[client] = Throttle(*_known_fields(entries[client.key], Throttle._fields))
    return obstacles


def _known_fields(text: str, names: tuple[str, ...]) -> list[Any]:
    return list(json.loads(text)[: len(names)])
