"""Asks every broker for its client history, and adds the reports up (`strandline_broker.clients.report`).

Leaders alone would miss the consumers that read from followers, and the clients of partitions that have moved. If a broker
does not report, the result says so, because the rows of the others can then be incomplete.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

import click

from strandline_broker.clients.history import Client, Role, Row
from strandline_broker.clients.report import (
    CLIENTS_KEY,
    TOPIC_KEY_PREFIX,
    BrokerReport,
    RowKey,
    decode_report,
    missing_brokers,
)
from strandline_cli.client.admin.protocol_admin import BrokerError, ProtocolAdmin
from strandline_cluster.settings.tool_clients import INSPECTOR
from strandline_cluster.validation.quantity import format_time
from strandline_protocol.errors import ErrorCode

PERMISSION: Final = "the permission Delete on the topic, or Describe on the cluster"
_NO_REPORTS: Final = "does not record clients, as Apache Kafka does not"
_TIMEOUT_S: Final = 10.0
_SAME_VISIT_MS: Final = 60_000
"""A client's other connections, such as that to its group's coordinator, may outlast its last use of a topic by this."""


class ClientRow(NamedTuple):
    """One row of the whole cluster. `topic` is None for connections that neither write nor read."""

    topic: str | None
    client: Client
    activity: Row
    age_ms: int
    """The time since the client was last seen."""
    rate: float
    """Bytes per second now."""

    def to_json(self) -> dict[str, Any]:
        """Return the row for `-o json` and the console. An overflow row has no principal."""
        return {
            "topic": self.topic,
            "role": self.client.role.value,
            "principal": self.client.principal or None,
            "listener": self.client.listener,
            "software": self.client.software or None,
            "lastSeen": format_time(self.activity.seen_ms),
            "bytesPerSecond": round(self.rate),
            "clientIds": list(self.activity.client_ids),
            "addresses": list(self.activity.addresses),
        }


class TopicClients(NamedTuple):
    """The clients of one topic, the busiest first."""

    rows: list[ClientRow]
    problem: str | None
    """Why the topic may have further clients, apart from gaps in the history."""

    def to_json(self) -> dict[str, Any]:
        """Return the fields that a topic's document gets."""
        return {"clients": [row.to_json() for row in self.rows], "clientsUnknown": self.problem}


@dataclass(frozen=True, slots=True)
class ClusterClients:
    """The reports of the brokers, by broker id."""

    reports: Mapping[int, BrokerReport] = field(default_factory=dict)
    problem: str | None = None
    """Why some or all reports are missing."""

    @property
    def is_restricted(self) -> bool:
        """Whether the user sees only the topics that it may delete."""
        return any(report.facts.is_restricted for report in self.reports.values())

    def has_topic(self, name: str) -> bool:
        """Return whether a topic exists, and the user may see its clients."""
        return any(name in report.topics for report in self.reports.values())

    def rows(self) -> list[ClientRow]:
        """Return the rows of the whole cluster: the busiest first, and otherwise the most recent."""
        merged: dict[RowKey, Row] = {}
        for report in self.reports.values():
            for key, row in report.rows.items():
                if key in merged:
                    merged[key].merge(row)
                else:
                    merged[key] = replace(row)
        now_ms = max((report.facts.now_ms for report in self.reports.values()), default=0)
        rows = [
            ClientRow(key.topic, key.client, row, now_ms - row.seen_ms, row.rate_at(now_ms))
            for key, row in merged.items()
        ]
        return sorted(_without_side_connections(rows), key=lambda row: (-round(row.rate), row.age_ms))

    def of_topic(self, name: str) -> TopicClients:
        """Return a topic's clients, without the console and the commands that have only looked at it."""
        rows = [row for row in self.rows() if row.topic == name and row.client.tool != INSPECTOR]
        if self.problem is None and not self.has_topic(name):
            return TopicClients(
                rows, f"they need {PERMISSION}" if self.is_restricted else "the topic is too new"
            )
        return TopicClients(rows, self.problem)


def _without_side_connections(rows: Collection[ClientRow]) -> Iterable[ClientRow]:
    """Omit each row without a topic whose client ids all have a row with a topic that is about as recent.

    Every producer and consumer also has connections that only fetch metadata or talk to a coordinator.
    """
    used_ms: dict[tuple[Client, str], int] = {}
    for row in rows:
        if row.topic is not None:
            for client_id in row.activity.client_ids or ("",):
                key = row.client._replace(role=Role.OTHER), client_id
                used_ms[key] = max(used_ms.get(key, 0), row.activity.seen_ms)
    for row in rows:
        last_uses_ms = (used_ms.get((row.client, name), 0) for name in row.activity.client_ids or ("",))
        if row.topic is not None or min(last_uses_ms) < row.activity.seen_ms - _SAME_VISIT_MS:
            yield row


def read_clients(protocol: ProtocolAdmin, topics: Iterable[str] = ()) -> ClusterClients:
    """Return the clients of these topics, by default of all. Raises ClickException if the cluster cannot be reached."""
    keys = [CLIENTS_KEY, *(f"{TOPIC_KEY_PREFIX}{name}" for name in topics)]
    running = protocol.broker_ids()
    reports: dict[int, BrokerReport] = {}
    causes: dict[int, str] = {}
    for broker_id in running:
        try:
            report = decode_report(protocol.read_broker_values(broker_id, keys, _TIMEOUT_S))
        except BrokerError as error:
            if error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                return ClusterClients(problem=f"they need {PERMISSION}")
            # Only a broker without reports takes the request for one about its settings.
            has_no_reports = error.code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED
            causes[broker_id] = _NO_REPORTS if has_no_reports else f"rejects the request ({error.message})"
        except click.ClickException as error:
            causes[broker_id] = f"does not respond ({error.message})"
        except ValueError, TypeError:
            causes[broker_id] = "has sent a report that this version of the command cannot read"
        else:
            if report is None:
                causes[broker_id] = _NO_REPORTS
            else:
                reports[broker_id] = report
    missing_by_cause: dict[str, list[str]] = {}
    for broker_id in missing_brokers(reports, running):
        missing_by_cause.setdefault(causes.get(broker_id, "is not running"), []).append(str(broker_id))
    problems = [f"broker {', '.join(ids)} {cause}" for cause, ids in missing_by_cause.items()]
    return ClusterClients(reports, "; ".join(problems) or None)
