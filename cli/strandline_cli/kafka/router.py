"""Sends the requests of Strandline's own Kafka client to the right broker of a cluster.

A caller names an API, a request body and optionally a broker id. The router then:

1. finds the address of that broker, or chooses a working broker if the caller named none;
2. borrows a connection to that address from `Connections`;
3. encodes the body in the newest version that both the caller and the broker support, and decodes the response;
4. waits before it returns, if the response asks the client to slow down because of a quota.

The router does not read metadata by itself. Its owner sends Metadata requests, and passes the responses to
`Router.update_brokers`. `TopicRouter` is a subclass that does so, and also knows the leaders of partitions.
"""

from __future__ import annotations

import asyncio
import datetime
from collections.abc import Iterable, Mapping
from typing import Any, Final

from strandline_broker.errors import ErrorCode
from strandline_broker.wire import cold, schema
from strandline_broker.wire.apis import ApiKey
from strandline_cli.kafka.connections import Connections
from strandline_cli.kafka.endpoint import Address
from strandline_cli.kafka.errors import RequestError
from strandline_cli.kafka.model import Key

TIMEOUT_S: Final = 10.0
_MAX_THROTTLE_S: Final = 30.0
"""The longest wait after a response, even if the broker requests a longer one."""
_MAX_ELEMENTS: Final = 5_000_000
"""The most array elements that are decoded from one response, which limits the memory that a response can take.

The metadata of a partition has about seven elements, so this is enough for about 700,000 partitions.
"""


class Router:
    """Sends requests to the brokers of one cluster. All coroutines raise RequestError, and none retries.

    `versions` has the versions that the caller can handle of each API that it will send. `side` is the name under which
    errors refer to the cluster, such as `source`.
    """

    def __init__(self, side: str, connections: Connections, versions: Mapping[ApiKey, range]) -> None:
        self.side = side
        self.connections = connections
        self.brokers: dict[int, Address] = {}
        """The address of each broker, as of the last metadata."""
        self.stale = asyncio.Event()
        """Set when the metadata seems to be out of date.

        The router sets the event if a request names an unknown broker, and callers set it after errors that suggest a
        new leader. The router never waits for the event or clears it. The metadata task of a mirror does both, so that
        it reads the metadata before the next regular time. Other owners ignore the event.
        """
        self._versions = versions
        self._address_index = 0
        """Selects the address for a request that any broker can serve, modulo the number of candidates."""

    def update_brokers(self, metadata: Any) -> None:
        """Replace the known brokers by those of a Metadata response."""
        self.brokers = {broker.node_id: (broker.host, broker.port) for broker in metadata.brokers}

    def prefer_next_broker(self) -> None:
        """Choose another broker for the requests that any broker can serve."""
        self._address_index += 1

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
        """Send a request to the broker with this id, or to any broker if `broker` is None, and return the response.

        The caller checks the error codes in the response. `max_version` excludes later versions of the API for this
        request.
        """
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
        """Return the address of a broker. An unknown id marks the metadata as stale, and raises RequestError."""
        if broker not in self.brokers:
            # Callers usually pass the id of a partition's leader, which is -1 while the partition has none.
            self.stale.set()
            raise RequestError(self.side, "the partition has no leader", ErrorCode.LEADER_NOT_AVAILABLE)
        return self.brokers[broker]

    async def _any_address(self) -> Address:
        """Return an address that has not failed recently, preferring the known brokers to the bootstrap addresses."""
        bootstrap = await self.connections.bootstrap()
        for addresses in (list(self.brokers.values()), bootstrap):
            working = [address for address in addresses if not self.connections.failed_recently(address)]
            if working:
                return working[self._address_index % len(working)]
        # Every address has failed recently, so any of them may be tried again.
        everything = [*bootstrap, *self.brokers.values()]
        return everything[self._address_index % len(everything)]


async def obey_throttle(throttle_s: float) -> None:
    """Wait for the time that a broker has requested because of a quota (KIP-219)."""
    if throttle_s > 0:
        await asyncio.sleep(min(throttle_s, _MAX_THROTTLE_S))


def by_topic(
    rows: Iterable[tuple[Key, dict[str, Any]]], name_field: str = "name", index_field: str = "partition_index"
) -> list[dict[str, Any]]:
    """Nest the entries of partitions under their topics, which is the form that most requests have.

    For example, `[(("orders", 0), {"timestamp": -1})]` becomes:

        [{"name": "orders", "partitions": [{"partition_index": 0, "timestamp": -1}]}]

    Some APIs have other names for the two fields, which `name_field` and `index_field` give.
    """
    topics: dict[str, list[dict[str, Any]]] = {}
    for (name, index), row in rows:
        topics.setdefault(name, []).append({index_field: index, **row})
    return [{name_field: name, "partitions": partitions} for name, partitions in topics.items()]
