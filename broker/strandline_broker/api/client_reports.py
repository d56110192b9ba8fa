"""Builds the response to a request for a broker's client history. `clients.report` describes its entries.

A client sees everything with Describe on the cluster, and otherwise the topics on which it has Delete. DescribeConfigs on
a topic is not enough, because a topic that is shared with another tenant grants it. A client with neither permission gets
no report, and causes no work.

A report that would exceed `MAX_ANSWER_BYTES` fails as a whole, because a part of it would make used topics look unused.
"""

from collections.abc import AsyncIterator, Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, Final

from strandline_broker.api import answer_rows
from strandline_broker.api.authorization import DELETE_TOPIC, DESCRIBE_CLUSTER
from strandline_broker.clients import report
from strandline_broker.clients.history import NO_TOPIC, TopicHistory
from strandline_broker.clients.recorder import in_steps
from strandline_broker.limits import LimitReached
from strandline_broker.share.dead_letters import accepts_letters
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.validation.quantity import parse_time_ms
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.api.context import BrokerApi, Request
    from strandline_broker.net.connection import Connection
    from strandline_cluster.views.cache import TopicView
    from strandline_protocol.primitives import EncodedRow

_MAX_VALUE_BYTES: Final = 30_000
"""A string in Kafka's protocol has at most 32,767 bytes."""
_ROWS_PER_TOPIC: Final = 3
"""A topic's permission and facts take about as long as this many rows."""
_UNUSED: Final = TopicHistory()


def authorize(broker: BrokerApi, connection: Connection) -> None:
    """Raise KafkaError if the client may see the clients of no topic.

    This is not counted as a denial, because `topics describe` and the console request a report for every user. The error
    code differs from that of brokers without reports, which deny the request with CLUSTER_AUTHORIZATION_FAILED.
    """
    access = broker.access
    if not access.may(connection, DESCRIBE_CLUSTER) and not access.may_any(connection, DELETE_TOPIC):
        raise KafkaError(
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
            "A report of clients needs Delete on a topic, or Describe on the cluster.",
        )


async def encode_entries(
    broker: BrokerApi,
    request: Request,
    keys: Collection[str],
    entry_row: Callable[[str, str], Mapping[str, Any]],
) -> list[EncodedRow]:
    """Return the encoded entries for the requested `keys`. Raises LimitReached.

    `entry_row` builds an entry from its name and its value.
    """
    await broker.clients.fold()
    prefix = report.TOPIC_KEY_PREFIX
    names = {key.removeprefix(prefix) for key in keys if key.startswith(prefix)}
    entries: list[EncodedRow] = []
    response_bytes = 0

    def add_entry(value: bytearray) -> None:
        nonlocal response_bytes
        row = entry_row(f"{report.CLIENTS_KEY}.{len(entries)}", value.decode().removesuffix("\n"))
        entries.append(request.encode_row("results.configs", row))
        response_bytes += len(entries[-1])
        if response_bytes > answer_rows.MAX_ANSWER_BYTES:
            raise LimitReached(
                "answer_bytes",
                ErrorCode.POLICY_VIOLATION,
                f"The report of clients would exceed {answer_rows.MAX_ANSWER_BYTES} bytes; select fewer topics.",
            )

    value = bytearray()
    async for line in _lines(broker, request.connection, names):
        if len(value) + len(line) > _MAX_VALUE_BYTES:
            add_entry(value)
            value.clear()
        value += line + b"\n"
    add_entry(value)
    return entries


async def _lines(broker: BrokerApi, connection: Connection, names: Collection[str]) -> AsyncIterator[bytes]:
    """Yield the lines about the named topics, or about everything if `names` is empty."""
    observation, histories = broker.clients.observation, broker.clients.history.topics
    is_restricted = not broker.access.may(connection, DESCRIBE_CLUSTER)
    lease = broker.view.leases.get(broker.config.broker_id)
    yield report.broker_line(
        report.BrokerFacts(
            now_ms=broker.clock.now_ms(),
            earliest_ms=broker.clock.earliest_ms(),
            started_ms=observation.started_ms,
            gap_ms=observation.gap_ms,
            broker_ids=sorted(observation.generations),
            listeners=sorted(lease.listeners) if lease is not None and not is_restricted else [],
            is_restricted=is_restricted,
        )
    )
    if not names and not is_restricted:
        for client, row in list(histories.get(NO_TOPIC, _UNUSED).rows.items()):
            yield report.row_line(None, client, row)

    def history_of(topic: TopicView) -> TopicHistory:
        return histories.get(topic.topic_id.bytes, _UNUSED)

    selected = (topic for name, topic in broker.view.topics.items() if not names or name in names)
    async for topic in in_steps(selected, lambda topic: _ROWS_PER_TOPIC + len(history_of(topic).rows)):
        if is_restricted and not broker.access.may(connection, DELETE_TOPIC, topic.topic_name):
            continue
        history = history_of(topic)
        yield report.topic_line(_facts_of(topic, history))
        for client, row in list(history.rows.items()):
            yield report.row_line(topic.topic_name, client, row)


def _facts_of(topic: TopicView, history: TopicHistory) -> report.TopicFacts:
    created = topic.slices[0].creation_timestamp
    return report.TopicFacts(
        name=topic.topic_name,
        topic_id=topic.topic_id.hex,
        created_ms=parse_time_ms(created) if created else 0,
        used_ms=history.used_ms,
        is_written_by_brokers=accepts_letters(topic.config) or topic.topic_name in INTERNAL_TOPICS,
    )
