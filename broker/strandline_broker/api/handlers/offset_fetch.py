"""OffsetFetch (key 9), versions 1-10.

Differences from Kafka: with `require_stable`, partitions whose offsets are being written return UNSTABLE_OFFSET_COMMIT and
clients retry, as in Kafka before 4.0. Kafka 4.2 waits for the write. Such a request also waits up to 5 s for one replicated
write, so that a deposed coordinator returns a retriable error instead of an old offset. If the coordinator has moved,
librdkafka also gets UNSTABLE_OFFSET_COMMIT for each partition, because it would otherwise not repeat the request.

Version notes: v2 all topics (null) and a top-level error code, v5 leader epochs, v6 flexible, v7 require stable (KIP-447),
v8 several groups, v9 member id and epoch (KIP-848), v10 topic ids instead of names.

A consumer sends this request to learn where to resume, and admin tools send it to compute lag. The offsets are read from
the coordinator's memory. An offset is *unstable* while a commit that would replace it is unfinished, for example in an open
transaction. With `require_stable`, the client retries instead of resuming at such an offset.

`_group_row` builds the result of one group in the layout of the newest version. For a request before v8, which names only
one group, `_respond` converts that result to the older layout.
"""

from collections.abc import Awaitable, Collection, Iterable, Mapping
from typing import Any
from uuid import UUID

from strandline_broker.api.answer_rows import encode_limited_rows
from strandline_broker.api.authorization import DESCRIBE_GROUP, DESCRIBE_TOPIC
from strandline_broker.api.context import BrokerApi, Request
from strandline_broker.api.groups import ZERO_UUID, id_of, name_of, rejected_topic
from strandline_broker.api.rack_inference import is_librdkafka
from strandline_broker.group.requests import FetchOffsetsRequest, TopicPartitions
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode, KafkaError

KEY = ApiKey.OFFSET_FETCH

_FIRST_WITH_ERROR = 2
_FIRST_WITH_GROUPS = 8
_FIRST_WITH_TOPIC_IDS = 10
_COORDINATOR_HAS_MOVED = (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE)

Row = dict[str, Any]


def handle(broker: BrokerApi, request: Request) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Return the committed offsets of one or more groups."""
    if getattr(request.body, "require_stable", False):
        return _respond_after_proof(broker, request)
    return _respond(broker, request, (), require_stable=False)


async def _respond_after_proof(broker: BrokerApi, request: Request) -> Mapping[str, Any]:
    """Respond once this broker has proved that it still coordinates the groups. A denied group causes no write."""
    groups = request.body.groups if request.version >= _FIRST_WITH_GROUPS else [request.body]
    unconfirmed = await broker.groups.confirm_leadership(
        group.group_id
        for group in groups
        if broker.access.may(request.connection, DESCRIBE_GROUP, group.group_id)
    )
    response = _respond(broker, request, unconfirmed, require_stable=True)
    return response if isinstance(response, Mapping) else await response


def _respond(
    broker: BrokerApi, request: Request, unconfirmed: Collection[str], *, require_stable: bool
) -> Mapping[str, Any] | Awaitable[Mapping[str, Any]]:
    """Build the response. `unconfirmed` has the groups whose offsets may be outdated."""

    def describe(group: Any) -> Mapping[str, Any]:
        row = _group_row(broker, request, group, require_stable=require_stable)
        if group.group_id not in unconfirmed or row["error_code"]:
            return row
        # The shard was loaded while the request waited, so the client's retry must get the proof.
        return _group_error(group.group_id, KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS))

    body = request.body
    if request.version >= _FIRST_WITH_GROUPS:
        # If the request names a group twice, only its first entry is served.
        groups: dict[str, Any] = {}
        for group in body.groups:
            groups.setdefault(group.group_id, group)
        return encode_limited_rows(
            request,
            "groups",
            groups.values(),
            describe=describe,
            error_row=lambda group, error: _group_error(group.group_id, error),
            build_response=lambda rows: {"groups": rows},
        )
    group = describe(body)
    if request.version < _FIRST_WITH_ERROR and group["error_code"] is not ErrorCode.NONE:
        # Without a top-level error code, every partition gets the error.
        code = group["error_code"]
        return {"topics": [_without_id(_error_row(topic, topic.name, code)) for topic in body.topics]}
    return {"topics": [_without_id(topic) for topic in group["topics"]], "error_code": group["error_code"]}


def _without_id(topic: Row) -> Row:
    """Remove the topic id, which the top-level topics of versions before 8 do not have."""
    return {"name": topic["name"], "partitions": topic["partitions"]}


def _group_row(broker: BrokerApi, request: Request, group: Any, *, require_stable: bool) -> Mapping[str, Any]:
    """Return the offsets of one group. Before v8, the request's body takes the place of `group`."""
    rejection = broker.access.denial(request.connection, DESCRIBE_GROUP, group.group_id)
    if rejection is not None:
        return _group_error(group.group_id, rejection)
    requested, rejected = _split_topics(broker, request, group.topics or ())
    fetch = FetchOffsetsRequest(
        group_id=group.group_id,
        topics=None if group.topics is None else requested,
        member_id=getattr(group, "member_id", None),
        member_epoch=getattr(group, "member_epoch", -1),
        require_stable=require_stable,
    )
    try:
        fetched = broker.groups.shard(fetch.group_id).fetch_offsets(fetch)
    except KafkaError as error:
        if error.code in _COORDINATOR_HAS_MOVED and _needs_rows_to_retry(request):
            rows = [_unstable_row(topic) for topic in group.topics or ()]
            return {**_group_error(fetch.group_id, error), "topics": rows}
        return _group_error(fetch.group_id, error)
    topics = list(fetched["topics"])
    if group.topics is None:
        # The client requested all topics without naming any. Those that it may not describe are omitted silently, because
        # an error row would reveal their names.
        connection = request.connection
        topics = [topic for topic in topics if broker.access.may(connection, DESCRIBE_TOPIC, topic["name"])]
    if request.version >= _FIRST_WITH_TOPIC_IDS:
        topics = _with_ids(broker, topics)
    return {**fetched, "topics": topics + rejected}


def _needs_rows_to_retry(request: Request) -> bool:
    """Return whether the client is librdkafka, which finds the new coordinator but repeats only unstable partitions.

    Without them, its consumer never gets a position (librdkafka's issue 5586). Other clients, such as Sarama, would take
    the partitions' error for the cause.
    """
    software = request.connection.client_software
    return software is not None and is_librdkafka(software[0])


def _unstable_row(topic: Any) -> Row:
    return _error_row(topic, getattr(topic, "name", ""), ErrorCode.UNSTABLE_OFFSET_COMMIT)


def _split_topics(
    broker: BrokerApi, request: Request, topics: Iterable[Any]
) -> tuple[tuple[TopicPartitions, ...], list[Row]]:
    """Return the partitions to fetch, without duplicates, and the error rows of unknown or unauthorized topics."""
    # An ordered set of partition indexes, by topic name and id.
    indexes_by_topic: dict[tuple[str, UUID], dict[int, None]] = {}
    rejected: list[Row] = []
    for topic in topics:
        name = name_of(broker.view, topic)
        if name is None:
            rejected.append(_error_row(topic, "", ErrorCode.UNKNOWN_TOPIC_ID))
            continue
        denial = broker.access.denial(request.connection, DESCRIBE_TOPIC, name)
        if denial is not None:
            rejected.append(_error_row(topic, getattr(topic, "name", ""), denial.code))
            continue
        indexes = indexes_by_topic.setdefault((name, id_of(topic)), {})
        indexes.update(dict.fromkeys(topic.partition_indexes))
    accepted = tuple(
        TopicPartitions(name, tuple(indexes), topic_id)
        for (name, topic_id), indexes in indexes_by_topic.items()
    )
    return accepted, rejected


def _group_error(group_id: str, error: KafkaError) -> Mapping[str, Any]:
    return {"group_id": group_id, "topics": [], "error_code": error.code}


def _with_ids(broker: BrokerApi, topics: list[Row]) -> list[Row]:
    """Give each topic of the coordinator's result an id, because v10 identifies topics by id only.

    A topic without an id gets that of the current topic with its name. If there is none, the topic is omitted.
    """
    rows_with_ids = []
    for topic in topics:
        topic_id = topic["topic_id"]
        if topic_id == ZERO_UUID:
            topic_view = broker.view.topic_by_name(topic["name"])
            if topic_view is None:
                continue
            topic_id = topic_view.topic_id
        rows_with_ids.append({**topic, "topic_id": topic_id})
    return rows_with_ids


def _error_row(topic: Any, name: str, code: ErrorCode) -> Row:
    """Return a topic's entry in which every requested partition has the error `code` and no offset."""
    return rejected_topic(topic, name, (_partition_error(index, code) for index in topic.partition_indexes))


def _partition_error(index: int, code: ErrorCode) -> Row:
    return {
        "partition_index": index,
        "committed_offset": -1,
        "committed_leader_epoch": -1,
        "metadata": "",
        "error_code": code,
    }
