"""A server with an inter-broker listener whose responses a test scripts, and the peers that connect to it."""

import contextlib
import random
import struct
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.virtual.manual_clock import ManualClock

from strandline_broker.api.handlers.sasl_authenticate import SaslAuthenticateHandler
from strandline_broker.api.handlers.sasl_handshake import SaslHandshakeHandler
from strandline_broker.authentication.inter_broker import InterBroker, TokenFile
from strandline_broker.config.broker import load
from strandline_broker.net.buffers import Response
from strandline_broker.net.connection import Connection, Pending
from strandline_broker.net.peers import SocketPeers
from strandline_broker.net.server import ListenerConfig, Server
from strandline_broker.seams.local_network import LocalNetwork
from strandline_protocol.apis import ApiKey, RequestHeader, decode_request_header

EXECUTOR = ThreadPoolExecutor(1, "peers-tests")
TOKEN = "0123456789abcdef" * 4
OTHER_TOKEN = "fedcba9876543210" * 4

Answer = Callable[[RequestHeader, memoryview], Response | Pending | None]


def answer(header: RequestHeader, body: bytes, *, flexible: bool = True) -> bytes:
    """A response frame."""
    head = struct.pack(">i", header.correlation_id) + (b"\0" if flexible else b"")
    return struct.pack(">i", len(head) + len(body)) + head + body


def echo(header: RequestHeader, frame: memoryview) -> bytes:
    return answer(header, bytes(frame[header.body_offset :]))


class Handler:
    """Handles SASL as `api.dispatch` does, and lets the test respond to all other requests."""

    def __init__(self) -> None:
        self.answer: Answer = echo
        self.headers: list[RequestHeader] = []
        self.principals: list[str] = []
        self._shake = SaslHandshakeHandler()
        self._token = SaslAuthenticateHandler()

    def handle(self, connection: Connection, frame: memoryview, /) -> Response | Pending | None:
        gate = connection.context
        if gate is not None and gate.intercepts(frame):
            answered: Response | Pending | None = gate.handle_intercepted(frame)
            return answered
        header = decode_request_header(frame)
        if header.api_key == ApiKey.SASL_HANDSHAKE:
            return self._shake.handle(connection, header, frame)
        if header.api_key == ApiKey.SASL_AUTHENTICATE:
            return self._token.handle(connection, header, frame)
        self.headers.append(header)
        self.principals.append(connection.principal)
        return self.answer(header, frame)

    def end_of_burst(self) -> None:
        pass

    def connection_lost(self, connection: Connection, /) -> None:
        if connection.context is not None:
            connection.context.closed()


class Here:
    """A server that brokers connect to."""

    def __init__(
        self,
        server: Server,
        handler: Handler,
        port: int,
        token_file: Path,
        inter: InterBroker,
        clock: ManualClock,
    ) -> None:
        self.clock = clock
        self.server = server
        self.handler = handler
        self.port = port
        self.token_file = token_file
        self.inter_broker = inter

    def peers(self, token: str = TOKEN, **options: Any) -> SocketPeers:
        return peers_with(token, **options)


def peers_with(*tokens: str, **options: Any) -> SocketPeers:
    options = {"connect_timeout_s": 10, "request_timeout_s": 30, "max_response_bytes": 1 << 24} | options
    return SocketPeers(
        LocalNetwork(),
        tokens=lambda: tokens or (TOKEN,),
        client_id="broker-7",
        rng=random.Random(7),
        executor=EXECUTOR,
        **options,
    )


@contextlib.asynccontextmanager
async def between_brokers(directory: Path, token: str = TOKEN) -> AsyncIterator[Here]:
    token_file = directory / "token"
    token_file.write_text(token)
    clock = ManualClock()
    keys = ["broker_id=1", "data_dir=/d", "store=sqlite:/d/c", "connection_failed_authentication_delay_ms=1"]
    inter = InterBroker(
        load(None, keys, {}),
        TokenFile(str(token_file)),
        clock=clock,
        rng=random.Random(5),
        executor=EXECUTOR,
    )
    handler = Handler()
    server = Server(LocalNetwork(), handler)
    _, port = await server.open(
        ListenerConfig("INTERNAL", "127.0.0.1", 0, internal=True, connected=inter.guard)
    )
    try:
        yield Here(server, handler, port, token_file, inter, clock)
    finally:
        await server.close(grace_ms=100)
