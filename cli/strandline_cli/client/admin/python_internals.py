"""All use of kafka-python's private members, which may change in any release. Valid for kafka-python 3.0.13.

Only `python_client` and `share_groups` may import this module. `make lint` rejects such use in other modules.

`KioRequest` lets kafka-python send the requests for which it has no schema, such as those of share groups. kafka-python
provides the connections, the authentication and the version check. The broker's codec provides the bytes. The classes have
the attributes that kafka-python uses of its own requests, headers and response classes.
"""

from __future__ import annotations

import io
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from strandline_broker.errors import DecodeError
from strandline_broker.wire import cold
from strandline_broker.wire.apis import ApiKey


def send(client: Any, request: object, broker_id: int | None) -> Any:
    """Send a request through a KafkaAdminClient to a broker, or to any broker, and return the response."""

    async def exchange() -> Any:
        return await client._manager.send(request, node_id=broker_id)

    return client._manager.run(exchange)


def send_with_timeout(client: Any, request: object, broker_id: int, timeout_s: float) -> Any:
    """Like `send`, with a timeout for the connection and for the response."""

    async def exchange() -> Any:
        connection = client._manager.get_connection(broker_id, timeout_ms=timeout_s * 1000)
        return await connection.send_request(request, request_timeout_ms=timeout_s * 1000)

    return client._manager.run(exchange)


def find_coordinator(client: Any, group: str) -> int:
    """Return the id of a group's coordinator, which the client caches."""

    async def find() -> Any:
        return await client._find_coordinator_id(group)

    return int(client._manager.run(find))


def forget_coordinators(client: Any) -> None:
    """Clear the cache of coordinators, because the client never notices that one has moved."""
    client._manager.cluster._coordinators.clear()


def max_version(client: Any, api_key: int) -> int:
    """Return the highest version of an API that the brokers support, or -1."""
    # The client's own `api_versions` fails if a broker has an API that the client does not know.
    return int(client._manager.broker_version_data.api_versions.get(api_key, (0, -1))[1])


class KioRequest:
    """A request in the highest of `versions` that the broker supports. The response is a kio entity."""

    _min_version = _max_version = None

    def __init__(self, key: ApiKey, versions: range, body: Mapping[str, Any]) -> None:
        self.API_KEY = key
        self.API_VERSION: int | None = None
        self.name = key.display_name
        self.min_version, self.max_version = versions[0], versions[-1]
        self._body = body

    def expect_response(self) -> bool:
        """Return True, because only Produce may have no response."""
        return True

    def with_header(self, correlation_id: int, client_id: str) -> None:
        """Set the header. kafka-python has chosen the version by now."""
        assert self.API_VERSION is not None
        self.header = _Header(self.API_KEY, self.API_VERSION, correlation_id, client_id)

    def encode(self, **_: bool) -> bytes:
        """Return the whole frame."""
        header = self.header
        return cold.encode_request(
            header.key, header.version, header.correlation_id, header.client_id, self._body
        )


@dataclass(frozen=True, slots=True)
class _ResponseHeader:
    correlation_id: int


@dataclass(frozen=True, slots=True)
class _Header:
    """The header of a request, which also decodes the response."""

    key: ApiKey
    version: int
    correlation_id: int
    client_id: str

    def get_response_class(self) -> _Header:
        return self

    def parse_header(self, frame: io.BytesIO) -> _ResponseHeader:
        return _ResponseHeader(int.from_bytes(frame.read(4)))

    def decode(self, frame: io.BytesIO) -> Any:
        frame.seek(0)
        try:
            return cold.decode_response(self.key, self.version, bytes(frame.read()))[1]
        except DecodeError as error:
            raise ValueError(str(error)) from error
