"""Requests the high watermarks of partitions from their leaders on other brokers."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_broker.coordinator.broker_link import BrokerLink
from strandline_broker.errors import ErrorCode
from strandline_broker.net.peers import PeerError
from strandline_broker.wire.apis import ApiKey

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from strandline_broker.net.peers import PeerConnection

_VERSION: Final = 7
_LATEST: Final = -1
_TIMEOUT_S: Final = 5.0


class EndOffsets:
    """Sends ListOffsets requests, over one connection to each leader."""

    def __init__(self, connect: Callable[[int], Awaitable[PeerConnection]]) -> None:
        self._connect = connect
        self._links: dict[int, BrokerLink] = {}

    async def request(
        self, leader: int, partitions: Mapping[str, Sequence[int]]
    ) -> dict[tuple[str, int], tuple[ErrorCode, int]]:
        """Return an error code and the high watermark by topic name and partition. The partitions must be distinct."""
        topics = [
            {
                "name": name,
                "partitions": [
                    {"partition_index": index, "current_leader_epoch": -1, "timestamp": _LATEST}
                    for index in indexes
                ],
            }
            for name, indexes in partitions.items()
        ]
        body = {"replica_id": -1, "isolation_level": 0, "topics": topics}
        link = self._links.setdefault(leader, BrokerLink(leader, self._connect))
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                response = await link.request(ApiKey.LIST_OFFSETS, _VERSION, body)
        except (PeerError, TimeoutError):
            unavailable = ErrorCode.LEADER_NOT_AVAILABLE, -1
            return {(name, index): unavailable for name, indexes in partitions.items() for index in indexes}
        return {
            (topic.name, row.partition_index): (ErrorCode(row.error_code), row.offset)
            for topic in response.topics
            for row in topic.partitions
        }

    def close(self) -> None:
        """Close the connections."""
        for link in self._links.values():
            link.close()
