"""The clients that one broker has served, by topic, within fixed limits. Pure.

A *row* stands for all connections that agree in their `Client` key. Client ids and addresses are not part of that key,
because many applications choose a new id or get a new address at each start. A row keeps only the last few.

Clients also choose their software name, so the number of rows needs a limit. Beyond it, the topic's least recently seen
row is merged into an *overflow row*, which keeps the role and the listener. A listener therefore never looks unused
because of a limit. The time of a topic's last use is kept apart from its rows, and outlives them.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from math import exp
from typing import Any, Final, NamedTuple

NO_TOPIC: Final = b""
"""Takes the place of a topic id for the connections that neither write nor read."""
RETENTION_MS: Final = 90 * 86_400_000
MAX_ROWS_PER_TOPIC: Final = 200
MAX_ROWS: Final = 20_000
"""Beyond this total, a new row replaces another row of its topic. A topic's first row is always added."""
MAX_NAME_LENGTH: Final = 200
"""Principals, client ids and software names are truncated to this length."""
RECENT_NAMES: Final = 3
_RATE_PERIOD_MS: Final = 60_000


class Role(StrEnum):
    """What a client does with a topic."""

    WRITE = "write"
    READ = "read"
    OTHER = "other"
    """The client is connected, for example to use groups or admin requests."""


class Client(NamedTuple):
    """The key of a row within its topic."""

    role: Role
    listener: str
    principal: str = ""
    """Empty in an overflow row."""
    software: str = ""
    """The name and the version from ApiVersions. Empty if the client has sent none."""
    tool: str = ""
    """The client id, if it is that of one of Strandline's tools."""

    @property
    def is_overflow(self) -> bool:
        """Whether the row stands for clients that exceeded a limit."""
        return not self.principal

    @property
    def is_use(self) -> bool:
        """Whether the client keeps its topic from being idle. Tools do so only by writing."""
        return self.role is Role.WRITE or (self.role is Role.READ and not self.tool)


@dataclass(slots=True)
class Row:
    """The recent activity of one `Client` in one topic."""

    seen_ms: int
    client_ids: tuple[str, ...] = ()
    """The most recent first, as in `addresses`."""
    addresses: tuple[str, ...] = ()
    rate: float = 0.0
    """Bytes per second as of `seen_ms`, as an exponential moving average over about a minute."""

    def rate_at(self, now_ms: int) -> float:
        """Return the bytes per second at a later time, if the client has transferred nothing since `seen_ms`."""
        return self.rate * exp(min(0, self.seen_ms - now_ms) / _RATE_PERIOD_MS)

    def merge(self, other: Row) -> None:
        """Add the activity of another row."""
        older, newer = (self, other) if self.seen_ms <= other.seen_ms else (other, self)
        self.rate = newer.rate + older.rate_at(newer.seen_ms)
        self.seen_ms = newer.seen_ms
        self.client_ids = _most_recent(newer.client_ids, older.client_ids)
        self.addresses = _most_recent(newer.addresses, older.addresses)


def _most_recent(newer: tuple[str, ...], older: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(newer + older))[:RECENT_NAMES]


def rate_of(byte_count: int) -> float:
    """Return what the bytes that were just transferred add to `Row.rate`."""
    return 1000 * byte_count / _RATE_PERIOD_MS


def encode_row(client: Client, row: Row) -> list[Any]:
    """Return a row as a JSON array, as the file and the report have it. The rate is not part of it."""
    return [*client, row.seen_ms, row.client_ids, row.addresses]


def decode_row(fields: Sequence[Any]) -> tuple[Client, Row]:
    """Reverse `encode_row`. Raises ValueError or TypeError."""
    role, listener, principal, software, tool, seen_ms, client_ids, addresses = fields
    client = Client(Role(role), str(listener), str(principal), str(software), str(tool))
    return client, Row(int(seen_ms), tuple(map(str, client_ids)), tuple(map(str, addresses)))


@dataclass(slots=True)
class TopicHistory:
    """The clients of one topic."""

    used_ms: int = 0
    """No client for which `Client.is_use` holds has used the topic after this time. 0 if none ever has."""
    rows: dict[Client, Row] = field(default_factory=dict)
    """From the least to the most recently recorded."""


class ClientHistory:
    """The histories of all topics."""

    def __init__(self, topics: Iterable[tuple[bytes, TopicHistory]] = ()) -> None:
        self.topics = dict(topics)
        """By topic id, so that a topic keeps its rows through an undelete, and a new topic of its name has none."""
        self.row_count = sum(len(topic.rows) for topic in self.topics.values())

    def has_seen(self, topic_id: bytes, client: Client, since_ms: int) -> bool:
        """Return whether a topic has a row for a client that was last seen at or after a time."""
        topic = self.topics.get(topic_id)
        row = None if topic is None else topic.rows.get(client)
        return row is not None and row.seen_ms >= since_ms

    def record(self, topic_id: bytes, client: Client, activity: Row) -> None:
        """Add a client's activity. The history keeps `activity`, so the caller must not use it again."""
        topic = self.topics.get(topic_id)
        if topic is None:
            topic = self.topics[topic_id] = TopicHistory()
        if client.is_use:
            topic.used_ms = max(topic.used_ms, activity.seen_ms)
        is_full = len(topic.rows) >= MAX_ROWS_PER_TOPIC or self.row_count >= MAX_ROWS
        if is_full and client not in topic.rows:
            self._evict_oldest(topic)
        self._merge(topic, client, activity)

    def _merge(self, topic: TopicHistory, client: Client, activity: Row) -> None:
        row = topic.rows.pop(client, None)
        if row is None:
            row = activity
            self.row_count += 1
        else:
            row.merge(activity)
        topic.rows[client] = row

    def _evict_oldest(self, topic: TopicHistory) -> None:
        oldest = next((client for client in topic.rows if not client.is_overflow), None)
        if oldest is not None:
            self.row_count -= 1
            self._merge(topic, Client(oldest.role, oldest.listener), topic.rows.pop(oldest))

    def expire(self, topic_id: bytes, before_ms: int) -> None:
        """Remove a topic's rows that were last seen before a time."""
        rows = self.topics[topic_id].rows
        for client in [client for client, row in rows.items() if row.seen_ms < before_ms]:
            del rows[client]
            self.row_count -= 1

    def forget(self, topic_id: bytes) -> None:
        """Remove all that is known about a topic."""
        self.row_count -= len(self.topics.pop(topic_id).rows)
