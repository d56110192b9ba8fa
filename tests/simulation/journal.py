"""The record of one schedule: events for the trace, observations for the checkers, and violations found during the run.

Entries are appended in order of virtual time, so the digest of the events shows whether two runs were identical.
"""

import hashlib
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.checks.history import Ack, History, Key, Read, Send
from tests.simulation.causes import Causes
from tests.simulation.excuses import Excuse
from tests.simulation.severity import Severity, severity_of

TopicPartition = tuple[str, int]

MAX_EXAMPLES = 20
"""How many violations of each severity a run keeps."""
OPERATIONS = ("produce requests", "acks=1 requests", "fetch requests", "commits", "group joins")
"""The requests that count as client operations. Metadata, heartbeats and similar requests do not."""


@dataclass(slots=True)
class Commit:
    """An offset commit, with its send time and its acknowledgement time (None if the outcome is unknown)."""

    offset: int
    started: float
    ended: float | None = None


@dataclass(slots=True)
class Committed:
    """An offset that a group fetched, with the times of the request and the response.

    `unaware` means that the coordinator had been deposed and could not know that.
    """

    offset: int
    started: float
    ended: float
    unaware: bool = False


@dataclass(slots=True)
class Lookup:
    """An offset lookup by the timestamp of a record.

    `seen` is the offset of a record with that timestamp. `offset` and `found_timestamp` are the leader's result, or -1.
    `stale` means that the leader had been deposed. The records below `log_start` may have been deleted by then.
    """

    partition: TopicPartition
    timestamp: int
    seen: int
    offset: int
    found_timestamp: int
    stale: bool
    log_start: int


@dataclass(slots=True)
class Violation:
    """A violated rule and the details."""

    at: float
    rule: str
    text: str

    @property
    def severity(self) -> Severity:
        """What the rule protects."""
        return severity_of([self.rule])

    def __str__(self) -> str:
        return f"{self.at:10.6f} {self.rule}: {self.text}"


@dataclass
class Journal:
    """The record of one run. `time` is the loop's clock. With `show`, every event is printed as it happens."""

    time: Callable[[], float]
    show: Callable[[str], None] | None = None
    on_violation: Callable[[], None] | None = None
    events: list[str] = field(default_factory=list)
    violations: list[Violation] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    history: History = field(default_factory=History)
    commits: dict[TopicPartition, list[Commit]] = field(default_factory=lambda: defaultdict(list))
    committed: dict[TopicPartition, list[Committed]] = field(default_factory=lambda: defaultdict(list))
    seen: dict[tuple[int, int], bytes] = field(default_factory=dict)
    """The value that some consumer saw at (partition number, offset)."""
    causes: Causes = field(default_factory=Causes)
    rolled_back: set[str] = field(default_factory=set)
    """What has been restored from a backup so far: "directory", "volume" or "store"."""
    unclean: set[str] = field(default_factory=set)
    """Topics that may lose records by unclean elections."""
    times: dict[tuple[int, int], int] = field(default_factory=dict)
    """The timestamps (ms) of committed records at (partition number, offset), where a schedule tiers."""
    lookups: list[Lookup] = field(default_factory=list)
    delete_requests: dict[TopicPartition, int] = field(default_factory=lambda: defaultdict(int))
    """The offset below which DeleteRecords has requested deletion."""
    deleted: dict[TopicPartition, int] = field(default_factory=lambda: defaultdict(int))
    """The same, but only for requests that succeeded."""
    log_starts: dict[TopicPartition, int] = field(default_factory=lambda: defaultdict(int))
    """The highest log start offset that legitimate deletions allow so far."""
    deletable: set[str] = field(default_factory=set)
    """Names of the topics that the schedule may delete and recreate."""
    purged: set[str] = field(default_factory=set)
    """Labels of the topics whose purge is recorded in the cluster store."""
    _numbers: dict[TopicPartition, int] = field(default_factory=dict)
    _labels: dict[bytes, str] = field(default_factory=dict)

    def event(self, text: str) -> None:
        """Record an event for the trace."""
        line = f"{self.time():10.6f} {text}"
        self.events.append(line)
        if self.show is not None:
            self.show(line)

    def count(self, what: str, number: int = 1) -> None:
        """Increment a counter of the summary."""
        self.counts[what] += number

    def excuse(self, excuse: Excuse) -> None:
        """Count an outcome that a check accepts, and would report as a violation without the excuse."""
        self.counts[excuse.counter] += 1

    @property
    def operations(self) -> int:
        """The clients' operations so far."""
        return sum(self.counts[name] for name in OPERATIONS)

    def violation(self, rule: str, text: str) -> None:
        """Record a violation."""
        self.counts[f"violation: {rule}"] += 1
        found = Violation(self.time(), rule, text)
        if sum(other.severity is found.severity for other in self.violations) < MAX_EXAMPLES:
            self.violations.append(found)
            self.event(f"VIOLATION {rule}: {text}")
            if self.on_violation is not None:
                self.on_violation()

    def digest(self) -> str:
        """Return a fingerprint of all events."""
        return hashlib.sha256("\n".join(self.events).encode()).hexdigest()[:16]

    # -- labels --

    def label(self, topic: str, topic_id: bytes) -> str:
        """Return the name under which the checks know a topic: `d#2` for the second id of the deletable topic `d`."""
        if topic not in self.deletable:
            return topic
        return self._labels.setdefault(topic_id, f"{topic}#{len(self._labels) + 1}")

    def is_recreated(self, topic: str) -> bool:
        """Whether more than one topic has had this name."""
        return sum(label.partition("#")[0] == topic for label in self._labels.values()) > 1

    def topic_key(self, label: str) -> str | bytes:
        """Return the name or id by which a broker finds the topic with this label."""
        return next((topic_id for topic_id, known in self._labels.items() if known == label), label)

    # -- observations --

    def committed_end(self, partition: TopicPartition) -> int:
        """Return a group's highest known commit, from a response or from the offset at which a later member resumed.

        The second source is needed because the response to a commit may be lost, and a member that resumes at the log end
        has nothing more to commit.
        """
        answered = (commit.offset for commit in self.commits.get(partition, ()) if commit.ended is not None)
        read = (found.offset for found in self.committed.get(partition, ()))
        return max((*answered, *read), default=0)

    def number_of(self, partition: TopicPartition) -> int:
        """Return the number under which the history knows a partition."""
        return self._numbers.setdefault(partition, len(self._numbers))

    @property
    def partitions(self) -> dict[TopicPartition, int]:
        """All partitions that were written to or read, with their numbers."""
        return self._numbers

    def sent(self, partition: TopicPartition, key: Key) -> None:
        """Note that a record was handed to a producer."""
        self.history.sends.append(Send(key, self.number_of(partition), self.time()))

    def acked(self, partition: TopicPartition, key: Key, offset: int) -> None:
        """Record an `acks=all` acknowledgement. The offset is -1 if the client only inferred the acknowledgement."""
        self.history.acks.append(Ack(key, self.number_of(partition), offset, self.time()))

    def polled(self, reader: str, partition: TopicPartition, offset: int, value: bytes) -> None:
        """Record a consumed record, and compare it with what other consumers read at that offset."""
        number = self.number_of(partition)
        known = self.seen.setdefault((number, offset), value)
        if known != value:
            self.violation("one offset, two values", f"{partition} offset {offset}: {known!r} and {value!r}")
        self.history.polls.setdefault(reader, []).append(Read(number, offset, parse_value(value)))


def value_of(key: Key) -> bytes:
    """Return the value that a record carries."""
    return f"{key.producer}/{key.number}".encode()


def parse_value(value: bytes) -> Key | None:
    """Return the identity of the record with this value, or None if no producer sent it."""
    producer, slash, number = value.decode("utf-8", "replace").partition("/")
    return Key(producer, int(number)) if slash and number.isdigit() else None
