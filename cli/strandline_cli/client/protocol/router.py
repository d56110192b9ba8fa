"""Sends requests to the brokers of one cluster, each in the newest version that both ends support."""

from __future__ import annotations

import asyncio
import datetime
from collections.abc import Iterable, Mapping
from typing import Any, Final

from strandline_broker.errors import ErrorCode
from strandline_broker.wire import cold, schema
from strandline_broker.wire.apis import ApiKey
from strandline_cli.client.protocol.connections import Connections
from strandline_cli.client.protocol.endpoint import Address
from strandline_cli.client.protocol.errors import RequestError

Key = tuple[str, int]
"""A topic's name and a partition's index."""

TIMEOUT_S: Final = 10.0
_MAX_THROTTLE_S: Final = 30.0
_MAX_ELEMENTS: Final = 5_000_000
"""Most array elements in a response. The metadata of a partition has about seven."""


class Router:
    """Sends only the APIs in `versions`. All coroutines raise RequestError, and none retries."""

    def __init__(self, side: str, connections: Connections, versions: Mapping[ApiKey, range]) -> None:
        self.side = side
        self.connections = connections
        self.brokers: dict[int, Address] = {}
        """The address of each broker, as of the last metadata."""
        self.stale = asyncio.Event()
        """Set when a response suggests that the metadata is out of date."""
        self._versions = versions
        self._turn = 0
        """Selects one of the addresses for a request that any broker can serve."""

    def update_brokers(self, metadata: Any) -> None:
        """Replace the known brokers by those of a Metadata response."""
        self.brokers = {broker.node_id: (broker.host, broker.port) for broker in metadata.brokers}

    def prefer_next_broker(self) -> None:
        """Choose another broker for the requests that any broker can serve."""
        self._turn += 1

    async def supports(self, api: ApiKey, version: int) -> bool:
        """Return whether a broker of the cluster supports a version of an API."""
        async with self.connections.use(await self._any_address(), TIMEOUT_S) as connection:
            return version in connection.versions.get(api, ())

    async def send(
        self,
        api: ApiKey,
        body: Mapping[str, Any],
        broker: int | None = None,
        timeout_s: float = TIMEOUT_S,
        *,
        max_version: int | None = None,
    ) -> Any:
        """Send a request to a broker, or to any broker, and return the response."""
        address = await self._any_address() if broker is None else self._address(broker)
        return await self._send(address, api, body, timeout_s, max_version)

    async def _send(
        self,
        address: Address,
        api: ApiKey,
        body: Mapping[str, Any],
        timeout_s: float,
        max_version: int | None = None,
    ) -> Any:
        async with self.connections.use(address, timeout_s) as connection:
            offered = connection.versions.get(api, range(0))
            if max_version is not None:
                offered = range(offered.start, min(offered.stop, max_version + 1))
            version = max((version for version in self._versions[api] if version in offered), default=None)
            if version is None:
                message = f"the broker lacks {api.display_name} version {self._versions[api][0]}"
                raise RequestError(self.side, message, ErrorCode.UNSUPPORTED_VERSION)
            request_body = cold.encode_request_body(api, version, body)
            cursor = schema.Cursor(await connection.peer.request(api, version, request_body), 0)
            cursor.budget = _MAX_ELEMENTS
            response = schema.read_message(schema.struct_of(api, version, is_request=False), cursor)
        await obey_throttle(getattr(response, "throttle_time", datetime.timedelta()).total_seconds())
        return response

    def _address(self, broker: int) -> Address:
        if broker not in self.brokers:
            self.stale.set()
            raise RequestError(self.side, "the partition has no leader", ErrorCode.LEADER_NOT_AVAILABLE)
        return self.brokers[broker]

    async def _any_address(self) -> Address:
        """Return a broker that has not failed recently, or else a bootstrap address."""
        bootstrap = await self.connections.bootstrap()
        for addresses in (list(self.brokers.values()), bootstrap):
            working = [address for address in addresses if not self.connections.failed_recently(address)]
            if working:
                return working[self._turn % len(working)]
        # Every address has failed recently, so any of them may be tried again.
        everything = [*bootstrap, *self.brokers.values()]
        return everything[self._turn % len(everything)]


async def obey_throttle(throttle_s: float) -> None:
    """Wait for the time that a broker has requested because of a quota (KIP-219)."""
    if throttle_s > 0:
        await asyncio.sleep(min(throttle_s, _MAX_THROTTLE_S))


def by_topic(
    rows: Iterable[tuple[Key, dict[str, Any]]], name_field: str = "name", index_field: str = "partition_index"
) -> list[dict[str, Any]]:
    """Nest the rows of partitions under their topics, as requests do."""
    topics: dict[str, list[dict[str, Any]]] = {}
    for (name, index), row in rows:
        topics.setdefault(name, []).append({index_field: index, **row})
    return [{name_field: name, "partitions": partitions} for name, partitions in topics.items()]
