"""The connections on which the writer sends the steps of a cut to the other brokers."""

import asyncio
from collections.abc import Awaitable, Callable

from strandline_broker.backup.cuts.messages import Failed, Request, Response
from strandline_broker.net.peers import PeerConnection, PeerError
from strandline_protocol.apis import CUT_KEY
from strandline_protocol.errors import DecodeError

REQUEST_TIMEOUT_S = 5.0

type Serve = Callable[[Request], Awaitable[Response]]
type Connect = "Callable[[int], Awaitable[PeerConnection]]"


class Links:
    """The connections to the other brokers for one attempt, or for consecutive tails.

    Each connection is opened on first use, and stays open until `close`. The caller sends one request at a time to each
    broker. Nothing is resent after a failure, so no step runs twice.
    """

    def __init__(self, own_id: int, serve: Serve, connect: Connect) -> None:
        """`serve` handles the requests to this broker itself, which bypass the network. `connect` takes a broker id."""
        self._own_id = own_id
        self._serve = serve
        self._connect = connect
        self._connections: dict[int, PeerConnection] = {}

    async def send(self, broker_id: int, request: Request) -> Response:
        """Return a broker's response. A failure to reach the broker becomes the outcome `Failed`."""
        if broker_id == self._own_id:
            return await self._serve(request)
        encoded = request.encode()
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                if broker_id not in self._connections:
                    self._connections[broker_id] = await self._connect(broker_id)
                body = await self._connections[broker_id].request(CUT_KEY, 0, encoded)
            return Response.decode(request.step, body)
        except PeerError, TimeoutError, DecodeError:
            return Response(Failed("it does not respond"))

    def close(self) -> None:
        """Close the connections. The next request opens a new one."""
        for connection in self._connections.values():
            connection.close()
        self._connections.clear()
