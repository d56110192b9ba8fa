"""Connects the handlers of the group APIs to the group coordinator, which often cannot respond at once.

A commit of offsets is acknowledged only when it is replicated, and JoinGroup waits for the other members. A handler
therefore gives the coordinator a ticket, an object through which the coordinator sends the response when it has one:

1. The handler checks the permissions, and creates a `PendingGroupRequest` as the ticket.
2. The handler passes the ticket to the coordinator, and also returns it to the connection. The connection is then *muted*,
   which means that it handles no further request until this one has its response.
3. The coordinator calls `respond` or `reject` on the ticket. If the connection has closed by then, the call does nothing.

The coordinator has a shard for each partition of `__consumer_offsets` that this broker leads. A request that names several
groups can involve several shards, and a `ResponseCollector` joins their results into one response.

The rest of the module has the checks and the response rows that several handlers share. A handler rejects unknown and
unauthorized partitions itself, and `merge_topics` adds those to the coordinator's response.

Source: Apache Kafka 4.2, `KafkaApis.handleOffsetCommitRequest`, `fetchOffsetsForGroup`, `handleOffsetDeleteRequest`.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any
from uuid import UUID

from strandline_broker.api.authorization import ALTER_TOPIC_CONFIGS, READ_TOPIC
from strandline_broker.group.records import MAX_STRING_BYTES
from strandline_broker.group.requests import MAX_MESSAGE_LENGTH
from strandline_broker.net.connection import Pending
from strandline_broker.net.metrics import CloseReason
from strandline_cluster.settings.mirroring import MIRROR_SOURCE, PROMOTIONS_GROUP, checkpoint_group
from strandline_protocol.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from strandline_broker.api.context import BrokerApi, Request
    from strandline_cluster.views.cache import ClusterCache

logger = logging.getLogger(__name__)

ZERO_UUID = UUID(int=0)
"""The id by which Kafka's protocol says that a topic has no known id."""
Row = dict[str, Any]
"""One entry of an array in a response, such as the result for a partition, by field name."""
Body = Mapping[str, Any]
"""The fields of a response, before they are encoded."""


class PendingGroupRequest(Pending):
    """A request that waits for the coordinator. Implements `machine.Ticket`, through which the coordinator responds."""

    __slots__ = ("_error_response", "_finish", "_request")

    def __init__(
        self,
        request: Request,
        error_response: Callable[[ErrorCode], Body],
        finish: Callable[[Body], Body] | None = None,
    ) -> None:
        """Create the ticket for `request`.

        `error_response` builds the whole response from an error code. `reject` needs it, because each API has its own
        layout. `finish`, if given, may amend every response before it is encoded, for example with the partitions that the
        handler has rejected.
        """
        super().__init__(mute=True)
        self._request: Request | None = request
        self._error_response: Callable[[ErrorCode], Body] | None = error_response
        self._finish = finish

    def respond(self, body: Body) -> None:
        """Send `body`, unless a response was already sent or the connection has closed."""
        request, finish = self._request, self._finish
        if request is None:
            return
        self._release_request()
        try:
            final_body = body if finish is None else finish(body)
            request.end(final_body)
            response = request.encode_response(final_body)
        except Exception:
            # Close only this connection, so that its client retries and the coordinator can serve the others.
            logger.exception("%s v%d: cannot encode the response", request.api_key.name, request.version)
            request.end({})
            request.connection.close(f"{request.api_key.name} failed", CloseReason.HANDLER_ERROR)
            return
        self.complete(response)

    def reject(self, code: ErrorCode) -> None:
        """Send the error response for `code`, unless a response was already sent or the connection has closed."""
        if self._error_response is not None:
            self.respond(self._error_response(code))

    def detach(self) -> None:
        """End the request without a response, because its connection has closed."""
        super().detach()
        if self._request is not None:
            self._request.end({})
        self._release_request()

    def _release_request(self) -> None:
        """Drop the references to the request, which makes all later calls of `respond` and `reject` do nothing.

        The coordinator may keep the ticket much longer, and must not keep the request in memory with it.
        """
        self._request = self._error_response = self._finish = None


class SharedTicket:
    """The ticket for one part of a response. The response is sent when its last part arrives."""

    __slots__ = ("_collector", "_error_response", "_index")

    def __init__(
        self, collector: ResponseCollector, index: int, error_response: Callable[[ErrorCode], Body]
    ) -> None:
        self._collector = collector
        self._index = index
        self._error_response = error_response

    def respond(self, body: Body) -> None:
        """Record this part of the response. Later calls are ignored."""
        self._collector.add_part(self._index, body)

    def reject(self, code: ErrorCode) -> None:
        """Record the error `code` as this part of the response. Later calls are ignored."""
        self.respond(self._error_response(code))


class ResponseCollector:
    """Combines the results of several shards into one response.

    DeleteGroups, for example, creates a collector with one *part* for each group, and gives each group's shard the ticket
    for that part. The parts may arrive in any order, and the response is sent when the last one has arrived.
    """

    __slots__ = ("_assemble", "_missing_count", "_parts", "_ticket")

    def __init__(
        self, ticket: PendingGroupRequest, count: int, assemble: Callable[[list[Body]], Body]
    ) -> None:
        """`assemble` receives the `count` results in order. If `count` is 0, the response is sent immediately."""
        self._ticket = ticket
        self._parts: list[Body | None] = [None] * count
        self._missing_count = count
        self._assemble = assemble
        if not count:
            ticket.respond(assemble([]))

    def ticket(self, index: int, error_response: Callable[[ErrorCode], Body]) -> SharedTicket:
        """Return the ticket for the part at `index`."""
        return SharedTicket(self, index, error_response)

    def add_part(self, index: int, body: Body) -> None:
        """Record a part unless it has arrived before, and send the response after the last one."""
        if self._parts[index] is not None:
            return
        self._parts[index] = body
        self._missing_count -= 1
        if not self._missing_count:
            self._ticket.respond(self._assemble([part for part in self._parts if part is not None]))


def check_group_id(group_id: str) -> None:
    """Raise KafkaError(INVALID_GROUP_ID) if the id is empty, or too long to be stored in `__consumer_offsets`."""
    if not 0 < len(group_id.encode()) <= MAX_STRING_BYTES:
        raise KafkaError(ErrorCode.INVALID_GROUP_ID, f"A group id must have 1 to {MAX_STRING_BYTES} bytes.")


def error_fields(code: ErrorCode, message: str = "") -> Row:
    """Return the error fields of a response or a row. A long message is truncated, and an empty one becomes null."""
    return {"error_code": code, "error_message": message[:MAX_MESSAGE_LENGTH] or None}


def share_offsets_error(code: ErrorCode, message: str = "") -> Body:
    """Return an error response of AlterShareGroupOffsets or DeleteShareGroupOffsets."""
    return {**error_fields(code, message), "responses": []}


def name_of(view: ClusterCache, topic: Any) -> str | None:
    """Return the name of a topic in an offset request, or None if the request gives an id that this broker does not know.

    Older versions of these requests identify a topic by name, and newer ones by id. `topic` has only the field of its
    version.
    """
    if not hasattr(topic, "topic_id"):
        name: str = topic.name
        return name
    if topic.topic_id is None:
        return None
    served = view.topic_by_id(topic.topic_id)
    return served.topic_name if served is not None else None


def id_of(topic: Any) -> UUID:
    """Return the topic id in a request, or the zero UUID if its version has none."""
    return getattr(topic, "topic_id", None) or ZERO_UUID


def has_partition(view: ClusterCache, topic: str, index: int) -> bool:
    """Return whether the partition exists and is visible to clients."""
    served = view.topic_by_name(topic)
    return served is not None and served.partition(index) is not None


def commit_denial(broker: BrokerApi, request: Request, topic: str) -> KafkaError | None:
    """Return the error if the client may not commit offsets of a topic for the request's group, or None if it may.

    A commit normally needs only Read on the topic. Two groups are special if the topic is a mirror of a topic in another
    cluster. The process that copies the records keeps its state in their offsets, and that state can *promote* the topic,
    which ends the mirroring. A promotion needs AlterConfigs on the topic, so a commit to these groups needs it too.
    """
    denial = broker.access.denial(request.connection, READ_TOPIC, topic)
    if denial is not None:
        return denial
    if request.body.group_id not in (PROMOTIONS_GROUP, checkpoint_group(topic)):
        return None
    served = broker.view.topic_by_name(topic)
    if served is None or not served.config.get(MIRROR_SOURCE):
        return None
    return broker.access.denial(request.connection, ALTER_TOPIC_CONFIGS, topic)


def rejected_topic(topic: Any, name: str, rows: Iterable[Row]) -> Row:
    """Return a topic's entry for `merge_topics`. `rows` are the partitions that the handler has rejected itself."""
    return {"name": name, "topic_id": id_of(topic), "partitions": list(rows)}


def error_row(index: int, code: ErrorCode) -> Row:
    """Return the row of one partition in the responses of OffsetCommit and OffsetDelete."""
    return {"partition_index": index, "error_code": code}


def merge_topics(rejected: list[Row]) -> Callable[[Mapping[str, Any]], Mapping[str, Any]] | None:
    """Return the `finish` callback of a `PendingGroupRequest` that adds rejected partitions to the response.

    The coordinator never sees the partitions that the handler has rejected, but the client expects a result for each.
    `rejected` has entries from `rejected_topic`. If it is empty, the result is None, because the response is complete as it
    is.
    """
    if not rejected:
        return None

    def merge(body: Mapping[str, Any]) -> Mapping[str, Any]:
        topics = [{**topic, "partitions": list(topic["partitions"])} for topic in body["topics"]]
        by_topic = {(topic["name"], topic.get("topic_id", ZERO_UUID)): topic for topic in topics}
        for entry in rejected:
            existing = by_topic.get((entry["name"], entry["topic_id"]))
            if existing is not None:
                existing["partitions"] += entry["partitions"]
            else:
                topics.append(entry)
        return {**body, "topics": topics}

    return merge
