"""Pending requests to the group coordinator, and helpers for the topics and partitions that they name.

The coordinator may respond immediately, after a commit, or when all members have joined. A handler therefore creates a
`PendingGroupRequest`, passes it to the coordinator and returns it as the connection's `Pending`. The connection is muted
meanwhile, so it has at most one such request. If the connection closes, the request releases its references and ignores any
later response.

Offset requests name topics by name or by id. Handlers reject unknown partitions without consulting the coordinator.

Source: Apache Kafka 4.2, `KafkaApis.handleOffsetCommitRequest`, `fetchOffsetsForGroup`, `handleOffsetDeleteRequest`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any
from uuid import UUID

from strandline_broker.api.authorization import ALTER_TOPIC_CONFIGS, READ_TOPIC
from strandline_broker.api.brokers import group_version, share_version
from strandline_broker.errors import ErrorCode, KafkaError
from strandline_broker.group.records import MAX_STRING_BYTES
from strandline_broker.group.requests import MAX_MESSAGE_LENGTH
from strandline_broker.net.connection import Pending
from strandline_broker.net.metrics import CloseReason
from strandline_cluster.mirroring import MIRROR_SOURCE, PROMOTIONS_GROUP, checkpoint_group

if TYPE_CHECKING:
    from strandline_broker.api.context import BrokerApi, Request
    from strandline_cluster.cache import ClusterCache

logger = logging.getLogger(__name__)

ZERO_UUID = UUID(int=0)
Row = dict[str, Any]
Body = Mapping[str, Any]


class PendingGroupRequest(Pending):
    """A request that waits for the coordinator. Implements `machine.Ticket`, through which the coordinator responds."""

    __slots__ = ("_error_response", "_finish", "_request")

    def __init__(
        self,
        request: Request,
        error_response: Callable[[ErrorCode], Body],
        finish: Callable[[Body], Body] | None = None,
    ) -> None:
        """`error_response` builds the response for an error code. `finish` post-processes the coordinator's response."""
        super().__init__(mute=True)
        self._request: Request | None = request
        self._error_response: Callable[[ErrorCode], Body] | None = error_response
        self._finish = finish

    def respond(self, body: Body) -> None:
        """Send `body`, unless a response was already sent or the connection has closed."""
        request, finish = self._request, self._finish
        if request is None:
            return
        self._forget()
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
        """See `Pending.detach`."""
        super().detach()
        if self._request is not None:
            self._request.end({})
        self._forget()

    def _forget(self) -> None:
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
    """Combines the results of several shards into one response."""

    __slots__ = ("_assemble", "_missing", "_parts", "_ticket")

    def __init__(
        self, ticket: PendingGroupRequest, count: int, assemble: Callable[[list[Body]], Body]
    ) -> None:
        """`assemble` receives the `count` results in order. If `count` is 0, the response is sent immediately."""
        self._ticket = ticket
        self._parts: list[Body | None] = [None] * count
        self._missing = count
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
        self._missing -= 1
        if not self._missing:
            self._ticket.respond(self._assemble([part for part in self._parts if part is not None]))


def check_consumer_protocol(broker: BrokerApi, group_id: str) -> None:
    """Raise KafkaError unless the APIs of KIP-848 are available for a group.

    If an older broker joins the cluster, existing consumer groups keep working for as long as their coordinator stays.
    """
    if group_version(broker.view):
        return
    if not broker.groups.shard(group_id).is_consumer_group(group_id):
        raise KafkaError(
            ErrorCode.UNSUPPORTED_VERSION,
            "The consumer group protocol needs group.version 1. Finish the upgrade of all brokers, or set "
            "group.protocol=classic.",
        )


def check_share_groups(broker: BrokerApi) -> None:
    """Raise KafkaError unless the APIs of KIP-932 are available."""
    if not share_version(broker.view):
        raise KafkaError(
            ErrorCode.UNSUPPORTED_VERSION,
            "Share groups need share.version 1. Finish the upgrade of all brokers.",
        )


def check_group_id(group_id: str) -> None:
    """Raise KafkaError(INVALID_GROUP_ID) if the id is empty or too long for a record."""
    if not 0 < len(group_id.encode()) <= MAX_STRING_BYTES:
        raise KafkaError(ErrorCode.INVALID_GROUP_ID, f"A group id must have 1 to {MAX_STRING_BYTES} bytes.")


def error_fields(code: ErrorCode, message: str = "") -> Row:
    """Return the error code and the error message of a response or a row."""
    return {"error_code": code, "error_message": message[:MAX_MESSAGE_LENGTH] or None}


def share_offsets_error(code: ErrorCode, message: str = "") -> Body:
    """Return an error response of AlterShareGroupOffsets or DeleteShareGroupOffsets."""
    return {**error_fields(code, message), "responses": []}


def name_of(view: ClusterCache, topic: Any) -> str | None:
    """Return the name of a topic that a request gives by name or id, or None if the id is unknown."""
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
    """Return the error if the client may not commit the offsets of the request's group in a topic.

    A commit normally needs Read on the topic. The copier of a mirror has groups whose offsets can promote a mirrored topic.
    A commit to those groups also needs AlterConfigs, as a promotion does.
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
    """Return the response entry for partitions that were rejected before reaching the coordinator."""
    return {"name": name, "topic_id": id_of(topic), "partitions": list(rows)}


def error_row(index: int, code: ErrorCode) -> Row:
    """Return the row of one partition in the responses of OffsetCommit and OffsetDelete."""
    return {"partition_index": index, "error_code": code}


def merge_topics(rejected: list[Row]) -> Callable[[Mapping[str, Any]], Mapping[str, Any]] | None:
    """Return a function that appends the rejected partitions to the coordinator's response, or None if there are none."""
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
