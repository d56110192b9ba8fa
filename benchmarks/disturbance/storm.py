"""Many clients that connect at once, authenticate with TLS and SCRAM, and request metadata.

One process stands for all clients, so it prepares each ClientHello in advance and does not verify the certificate.
"""

import asyncio
import itertools
import random
import resource
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

from tests.real.clients import requests
from tests.real.clients.login import Login, Scram, unverified_context
from tests.real.systems import HOST

from benchmarks.disturbance import bystander
from benchmarks.disturbance.loads import Progress

ADDRESSES = 200
_ATTEMPT_TIMEOUT_S = 30
_TLS_RECORD_BYTES = 16384


class _Session:
    """The TLS state of one client. It can be used on a new connection until the broker has responded."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self.has_response = False
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing)
        with suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
        self._hello = self._outgoing.read()

    async def log_in(self, connection: socket.socket, login: Login, handshake_turn: asyncio.Lock) -> None:
        """Send the requests of a new client. Raises OSError."""
        await self._exchange(connection, self._hello)
        async with (
            handshake_turn
        ):  # Without one handshake per pass of this loop, all clients would advance in step.
            await asyncio.sleep(0)
        await self._complete(connection, self._tls.do_handshake)
        await self._request(connection, requests.api_versions())
        scram = Scram(login)
        response = await self._request(connection, scram.handshake())
        response = await self._request(connection, scram.first(response))
        scram.check(await self._request(connection, scram.final(response)))
        await self._request(connection, requests.metadata(bystander.TOPIC.encode(), 0))

    async def _request(self, connection: socket.socket, request: bytes) -> bytes:
        self._tls.write(request)
        response = b""
        while len(response) < 4 + int.from_bytes(response[:4]):
            if not (data := await self._complete(connection, lambda: self._tls.read(_TLS_RECORD_BYTES))):
                raise ConnectionResetError
            response += data
        return response[4:]

    async def _complete[Result](self, connection: socket.socket, step: Callable[[], Result]) -> Result:
        while True:
            with suppress(ssl.SSLWantReadError):
                return step()
            await self._exchange(connection, self._outgoing.read())

    async def _exchange(self, connection: socket.socket, data: bytes) -> None:
        loop = asyncio.get_running_loop()
        await loop.sock_sendall(connection, data)
        if not (received := await loop.sock_recv(connection, _TLS_RECORD_BYTES)):
            raise ConnectionResetError
        self.has_response = True
        self._incoming.write(received)


def run(port: int, login: Login, clients: int, progress: Progress) -> None:
    """Connect all clients and keep them connected. A client retries with the backoff of Kafka's Java client."""
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    context, handshake_turn = unverified_context(), asyncio.Lock()
    context.set_ecdh_curve("X25519")

    async def connect(number: int, session: _Session) -> None:
        loop, backoff_s = asyncio.get_running_loop(), 0.05
        while True:
            with socket.socket() as connection:
                connection.settimeout(0)
                connection.bind((f"127.0.1.{1 + number % ADDRESSES}", 0))
                try:
                    async with asyncio.timeout(_ATTEMPT_TIMEOUT_S):
                        await loop.sock_connect(connection, (HOST, port))
                        await session.log_in(connection, login, handshake_turn)
                except OSError:
                    progress.failed += 1
                else:
                    progress.completed += 1
                    await loop.create_future()  # The parent kills this process.
            await asyncio.sleep(backoff_s * random.uniform(0.8, 1.2))
            backoff_s = min(1.0, 2 * backoff_s)
            if session.has_response:
                session = _Session(context)

    async def connect_all() -> None:
        await asyncio.gather(*itertools.starmap(connect, enumerate(sessions)))

    sessions = [_Session(context) for _ in range(clients)]
    progress.await_start()
    asyncio.run(connect_all())
