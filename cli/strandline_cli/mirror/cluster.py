"""One cluster as the copier sees it: its metadata, and the routing of requests to leaders and coordinators."""

from __future__ import annotations

import base64
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, NamedTuple, TypeVar

from strandline_broker.errors import ErrorCode
from strandline_broker.wire import append_mirrored
from strandline_broker.wire.apis import ApiKey
from strandline_cli.client.protocol.connections import Connections
from strandline_cli.client.protocol.endpoint import Address
from strandline_cli.client.protocol.router import (
    TIMEOUT_S,
    Router,
    obey_throttle,
)
from strandline_cli.client.protocol.router import Key as Key
from strandline_cli.client.protocol.router import by_topic as by_topic
from strandline_cli.mirror.errors import RequestError, Side, check, error_of

T = TypeVar("T")
CLIENT_ID: Final = "strandline-mirror"
"""The copier's client id, unless its settings have `client.id`."""
_MAX_COORDINATORS: Final = 50_000
_METADATA_ATTEMPTS: Final = 3
_NO_ID: Final = bytes(16)
# The source gets only these requests, so the copier cannot change it. Kafka 2.3 supports all that a source needs.
_READS: Final = {
    ApiKey.METADATA: range(8, 13),
    ApiKey.FETCH: range(11, 14),
    ApiKey.LIST_OFFSETS: range(4, 7),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: range(3, 5),
    ApiKey.FIND_COORDINATOR: range(1, 4),
    ApiKey.LIST_GROUPS: range(1, 6),
    ApiKey.DESCRIBE_GROUPS: range(3, 6),
    ApiKey.OFFSET_FETCH: range(5, 8),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: range(2),
    ApiKey.DESCRIBE_CONFIGS: range(1, 5),
    ApiKey.DESCRIBE_ACLS: range(1, 4),
    ApiKey.DESCRIBE_LOG_DIRS: range(1, 5),
    ApiKey.DESCRIBE_CLUSTER: range(1),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: range(1),
}
_WRITES: Final = {
    ApiKey.CREATE_TOPICS: range(7, 8),
    ApiKey.CREATE_PARTITIONS: range(3, 4),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: range(1, 2),
    ApiKey.DELETE_RECORDS: range(2, 3),
    ApiKey.OFFSET_COMMIT: range(8, 9),
    ApiKey.OFFSET_DELETE: range(1),
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: range(1),
    ApiKey.CREATE_ACLS: range(3, 4),
    ApiKey.DELETE_ACLS: range(3, 4),
}


class Leader(NamedTuple):
    """A partition's leader. `broker` is -1 if there is none."""

    broker: int
    epoch: int


class TopicInfo(NamedTuple):
    """A topic's metadata. The id is zero if the cluster has no topic ids."""

    id: bytes
    leaders: Mapping[int, Leader]

    @property
    def id_text(self) -> str:
        """The id as Kafka's tools print it."""
        return base64.urlsafe_b64encode(self.id).decode().rstrip("=")


def _topic_info(topic: Any) -> TopicInfo:
    leaders = {row.partition_index: Leader(row.leader_id, row.leader_epoch) for row in topic.partitions}
    topic_id = getattr(topic, "topic_id", None)  # since Metadata version 10
    return TopicInfo(topic_id.bytes if topic_id else _NO_ID, leaders)


class Cluster(Router):
    """Sends requests to one cluster. All coroutines raise RequestError, and none retries a rejected request."""

    side: Side

    def __init__(self, side: Side, connections: Connections, expected_id: str | None = None) -> None:
        super().__init__(side, connections, _READS | _WRITES if side is Side.TARGET else _READS)
        self._expected_id = expected_id
        self.id: str | None = None
        """The cluster id, or None until the first metadata has arrived."""
        self.topics: dict[str, TopicInfo] = {}
        """The selected topics, as of the last metadata."""
        self.topic_errors: dict[str, RequestError] = {}
        """Topics that may exist but were not described, because access is denied or they are unavailable."""
        self._coordinators: dict[str, Address] = {}

    async def refresh(
        self, names: Collection[str] | None, selected: Callable[[str], bool], expected: Collection[str] = ()
    ) -> None:
        """Read the metadata of these topics, or of all topics, and keep the selected ones.

        If the list of all topics lacks a known or an `expected` topic, that topic is requested by name.
        """
        self.connections.expire()
        response = await self._read_metadata(names)
        if names is None:
            # A list omits topics with errors, so only a request by name shows whether a missing topic was deleted.
            listed = {topic.name for topic in response.topics if selected(topic.name)}
            if missing := {*self.topics, *self.topic_errors, *expected} - listed:
                response = await self._read_metadata(listed | missing)
        self.topics, self.topic_errors = {}, {}
        for topic in response.topics:
            if topic.is_internal or not selected(topic.name):
                continue
            if topic.partitions:
                self.topics[topic.name] = _topic_info(topic)
            elif topic.error_code in (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.LEADER_NOT_AVAILABLE):
                self.topic_errors[topic.name] = error_of(self.side, topic)

    async def _read_metadata(self, names: Collection[str] | None) -> Any:
        """Return a Metadata response, and keep its cluster id and brokers."""
        topics = None if names is None else [{"name": name} for name in sorted(names)]
        for attempts_left in reversed(range(_METADATA_ATTEMPTS)):
            try:
                response = await self.send(
                    ApiKey.METADATA, {"topics": topics, "allow_auto_topic_creation": False}
                )
                break
            except RequestError:
                if not attempts_left:
                    raise
        if not response.brokers:
            raise RequestError(self.side, "no broker is ready")
        if self._expected_id not in (None, response.cluster_id):
            message = f"its settings lead to the cluster {response.cluster_id} instead of {self._expected_id}"
            raise RequestError(self.side, message)
        self.id = response.cluster_id or "unknown"
        self.update_brokers(response)
        return response

    async def describe(self, names: Collection[str]) -> dict[str, TopicInfo]:
        """Return the current metadata of those of the topics that exist, without keeping it."""
        body = {"topics": [{"name": name} for name in names], "allow_auto_topic_creation": False}
        response = await self.send(ApiKey.METADATA, body)
        for topic in response.topics:
            if topic.error_code == ErrorCode.LEADER_NOT_AVAILABLE:
                raise error_of(self.side, topic)
        return {topic.name: _topic_info(topic) for topic in response.topics if topic.partitions}

    def leader(self, key: Key) -> Leader:
        """Return a partition's leader, as of the last metadata."""
        topic = self.topics.get(key[0])
        return (topic and topic.leaders.get(key[1])) or Leader(-1, -1)

    async def send_to_coordinator(
        self, group: str, api: ApiKey, body: Mapping[str, Any], read: Callable[[Any], T]
    ) -> T:
        """Send a request to a group's coordinator, and return `read(response)`, which may raise RequestError."""
        try:
            if (address := self._coordinators.get(group)) is None:
                found = await self.send(ApiKey.FIND_COORDINATOR, {"key": group, "key_type": 0})
                check(self.side, found)
                if len(self._coordinators) >= _MAX_COORDINATORS:
                    self._coordinators.clear()
                address = self._coordinators[group] = found.host, found.port
            return read(await self._send(address, api, body, TIMEOUT_S))
        except RequestError:
            self._coordinators.pop(group, None)
            raise

    async def append(
        self, broker: int, request: append_mirrored.AppendMirroredRequest
    ) -> list[append_mirrored.MirroredResult]:
        """Send AppendMirrored, and return a result for each append."""
        assert self.side is Side.TARGET
        async with self.connections.use(
            self._address(broker), TIMEOUT_S + request.timeout_ms / 1000
        ) as connection:
            body = await connection.peer.request(
                append_mirrored.APPEND_MIRRORED_KEY,
                append_mirrored.VERSION,
                append_mirrored.encode_request_body(request),
            )
            response = append_mirrored.decode_response_body(body)
        if len(response.results) != len(request.appends):
            raise RequestError(self.side, "the response to AppendMirrored is incomplete")
        await obey_throttle(response.throttle_time_ms / 1000)
        return list(response.results)

    async def _any_address(self) -> Address:
        """Return the brokers in turn, so that one broker with stale metadata cannot mislead the copier for long."""
        self.prefer_next_broker()
        return await super()._any_address()
