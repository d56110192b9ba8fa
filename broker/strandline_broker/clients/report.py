"""The client history as one broker reports it, and what follows from the reports of all brokers. Pure.

A client requests the report with DescribeConfigs for a broker. It names the key `strandline.clients`, and may add keys
`strandline.clients.topic.NAME` to select topics. The response has the entries `strandline.clients.NUMBER`, whose values
are lines of JSON arrays. The first element of a line says what follows:

| line | further elements |
|---|---|
| `broker` | the fields of `BrokerFacts` |
| `topic` | the fields of `TopicFacts` |
| `row` | the topic's name or null, the rate, and the row as `history.encode_row` returns it |

Other brokers, such as Apache Kafka's, return no such entries. Their silence never means that there are no clients.
"""

import json
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from strandline_broker.clients.history import Client, Row, decode_row, encode_row

CLIENTS_KEY: Final = "strandline.clients"
TOPIC_KEY_PREFIX: Final = f"{CLIENTS_KEY}.topic."
_ENCODER: Final = json.JSONEncoder(separators=(",", ":"))
"""Commands import this module, and orjson would slow down their start."""


class BrokerFacts(NamedTuple):
    """What a report says apart from its topics."""

    now_ms: int
    earliest_ms: int
    """See `Clock.earliest_ms`."""
    started_ms: int
    """See `Observation`, also for `gap_ms`."""
    gap_ms: int
    broker_ids: list[int]
    """All brokers of the cluster, including those that are down. A restricted client needs them to miss a report."""
    listeners: list[str]
    """Empty if `is_restricted` is set."""
    is_restricted: bool
    """Whether the report has only the topics that the client may delete, and no rows without a topic."""


class TopicFacts(NamedTuple):
    """What a report says about a topic apart from its rows."""

    name: str
    topic_id: str
    created_ms: int
    used_ms: int
    """See `TopicHistory.used_ms`."""
    is_written_by_brokers: bool
    """Whether the topic is internal or accepts dead letters, so that it needs no client to be in use."""


class RowKey(NamedTuple):
    """Identifies a row among those of all topics."""

    topic: str | None
    client: Client


@dataclass(slots=True)
class BrokerReport:
    """The report of one broker."""

    facts: BrokerFacts
    topics: dict[str, TopicFacts] = field(default_factory=dict)
    rows: dict[RowKey, Row] = field(default_factory=dict)


def _line(elements: list[Any]) -> bytes:
    return _ENCODER.encode(elements).encode()


def broker_line(facts: BrokerFacts) -> bytes:
    """Encode the first line of a report."""
    return _line(["broker", *facts])


def topic_line(facts: TopicFacts) -> bytes:
    """Encode the line of a topic."""
    return _line(["topic", *facts])


def row_line(topic: str | None, client: Client, row: Row) -> bytes:
    """Encode the line of a row."""
    return _line(["row", topic, row.rate, *encode_row(client, row)])


def decode_report(entries: Mapping[str, str | None]) -> BrokerReport | None:
    """Return the report in the entries of a response, or None if there is none. Raises ValueError or TypeError."""
    report = None
    for key, value in entries.items():
        if value is None or not key.startswith(CLIENTS_KEY):
            continue
        for line in value.split("\n"):
            kind, *fields = json.loads(line)
            if kind == "broker":
                report = BrokerReport(BrokerFacts(*fields))
            elif kind == "topic" and report is not None:
                topic = TopicFacts(*fields)
                report.topics[topic.name] = topic
            elif kind == "row" and report is not None:
                name, rate, *row_fields = fields
                client, row = decode_row(row_fields)
                row.rate = rate
                report.rows[RowKey(name, client)] = row
    return report


def missing_brokers(reports: Mapping[int, BrokerReport], running: Iterable[int] = ()) -> list[int]:
    """Return the brokers without a report, among those that are `running` or that any report names."""
    expected = {broker_id for report in reports.values() for broker_id in report.facts.broker_ids}
    return sorted(expected.union(running) - reports.keys())


def observed_since_ms(reports: Collection[BrokerReport]) -> int:
    """Return the time since which the reports, if they are from all brokers, have every use of a topic."""
    # The broker that has watched for longest has seen every later broker come and go.
    started_ms = min(report.facts.started_ms for report in reports)
    return max(started_ms, *(report.facts.gap_ms for report in reports))


class Idleness(NamedTuple):
    """The topics that no client is known to have used in a period."""

    idle: dict[str, int]
    """The topics that were observed for the whole period, each with the time of its last use, or 0."""
    unobserved: list[str]
    """The topics that are newer than the period, or that may have been used before a gap."""


def find_idle(reports: Mapping[int, BrokerReport], period_ms: int) -> Idleness:
    """Return the topics without a use in the last `period_ms`. There must be at least one report."""
    start_ms = min(report.facts.earliest_ms for report in reports.values()) - period_ms
    is_complete = not missing_brokers(reports) and observed_since_ms(reports.values()) <= start_ms
    idleness = Idleness({}, [])
    for name in sorted({name for report in reports.values() for name in report.topics}):
        topics = [report.topics[name] for report in reports.values() if name in report.topics]
        used_ms = max(topic.used_ms for topic in topics)
        if used_ms > max(start_ms, 0) or any(topic.is_written_by_brokers for topic in topics):
            continue
        # Brokers disagree for a moment after a topic was created, or created again.
        is_agreed = len(topics) == len(reports) and len({topic.topic_id for topic in topics}) == 1
        if is_complete and is_agreed and max(topic.created_ms for topic in topics) <= start_ms:
            idleness.idle[name] = used_ms
        else:
            idleness.unobserved.append(name)
    return idleness
