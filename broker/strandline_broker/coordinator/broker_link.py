"""Sends a coordinator's requests to another broker, one at a time over a dedicated connection.

A coordinator often needs a partition that another broker leads, for example to write a transaction marker or to look up
an offset. It keeps a `BrokerLink` for each such broker and does not manage connections itself. If a request times out or
the caller cancels it, the link closes the connection, so a late response cannot be mistaken for the response to the next
request.
"""

import asyncio
from typing import TYPE_CHECKING, Any

from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_protocol import cold
from strandline_protocol.errors import DecodeError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from strandline_protocol.apis import ApiKey


class BrokerLink:
    """A connection to one broker, which is opened on demand and reopened after a failure."""

    def __init__(self, broker_id: int, connect: Callable[[int], Awaitable[PeerConnection]]) -> None:
        self._broker_id = broker_id
        self._connect = connect
        # The idle connection. It is None during a request, and is put back only if that request succeeds.
        self._connection: PeerConnection | None = None
        self._lock = asyncio.Lock()

    async def request(
        self, key: ApiKey, version: int, body: Mapping[str, Any], response_timeout_s: float | None = None
    ) -> Any:
        """Send a request and return the response as a kio entity. Raises PeerError, after which the outcome is unknown.

        If a reused connection fails, the request is resent on a new one, so it may arrive twice. Raises TimeoutError
        after `response_timeout_s`, which excludes the time to connect.
        """
        data = cold.encode_request_body(key, version, body)
        async with self._lock:
            reused, self._connection = self._connection, None
            if reused is not None:
                try:
                    async with asyncio.timeout(response_timeout_s):
                        return await self._exchange(reused, key, version, data)
                except PeerError:
                    pass  # the broker may have closed the connection while it was idle
            connection = await self._connect(self._broker_id)
            async with asyncio.timeout(response_timeout_s):
                return await self._exchange(connection, key, version, data)

    async def _exchange(self, connection: PeerConnection, key: ApiKey, version: int, data: bytes) -> Any:
        """Send one request. Keep the connection for the next request if this one succeeds, and close it otherwise."""
        try:
            response = cold.decode_response_body(key, version, await connection.request(key, version, data))
        except DecodeError as error:
            connection.close()
            raise PeerError(f"broker {self._broker_id}: {error}") from error
        except BaseException:
            connection.close()
            raise
        self._connection = connection
        return response

    def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
