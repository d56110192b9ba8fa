"""One cluster as the copier sees it: the requests that it may get, and their routing to coordinators.

The *copier* of a mirror has two `Cluster` objects, one for the source that it reads and one for the target that it
writes. `TopicRouter` provides the metadata and finds partition leaders. This module adds group coordinators, and
AppendMirrored, which is Strandline's request for appending batches at their original offsets. `_READS` and `_WRITES`
list the versions of each Kafka request that the copier may send.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from strandline_broker.wire import append_mirrored
from strandline_broker.wire.apis import ApiKey
from strandline_cli.kafka.connections import Connections
from strandline_cli.kafka.endpoint import Address
from strandline_cli.kafka.model import Key as Key
from strandline_cli.kafka.router import TIMEOUT_S, obey_throttle
from strandline_cli.kafka.router import by_topic as by_topic
from strandline_cli.kafka.topic_router import TopicInfo as TopicInfo
from strandline_cli.kafka.topic_router import TopicRouter
from strandline_cli.mirror.errors import RequestError, Side, check

T = TypeVar("T")
CLIENT_ID: Final = "strandline-mirror"
"""The copier's client id, unless its settings have `client.id`."""
_MAX_COORDINATORS: Final = 50_000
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


class Cluster(TopicRouter):
    """Sends requests to one cluster. All coroutines raise RequestError, and none retries a rejected request."""

    side: Side

    def __init__(self, side: Side, connections: Connections, expected_id: str | None = None) -> None:
        super().__init__(side, connections, _READS | _WRITES if side is Side.TARGET else _READS, expected_id)
        self._coordinators: dict[str, Address] = {}

    async def send_to_coordinator(
        self, group: str, api: ApiKey, body: Mapping[str, Any], read: Callable[[Any], T]
    ) -> T:
        """Send a request to a group's coordinator, and return `read(response)`.

        `read` should raise RequestError for an error code in the response. It runs inside this method so that an error
        such as NOT_COORDINATOR also removes the cached address.
        """
        try:
            address = self._coordinators.get(group)
            if address is None:
                address = await self._find_coordinator(group)
            response = await self._send(address, api, body, TIMEOUT_S)
            return read(response)
        except RequestError:
            # The coordinator may have moved, so the next request looks it up again.
            self._coordinators.pop(group, None)
            raise

    async def _find_coordinator(self, group: str) -> Address:
        """Request the address of a group's coordinator, and cache it."""
        response = await self.send(ApiKey.FIND_COORDINATOR, {"key": group, "key_type": 0})
        check(self.side, response)
        if len(self._coordinators) >= _MAX_COORDINATORS:
            self._coordinators.clear()
        self._coordinators[group] = (response.host, response.port)
        return self._coordinators[group]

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
