"""Authenticated connections to the brokers of one cluster, on the broker's network seam.

This module maps all exceptions of the stream, TLS and SCRAM code to RequestError.
"""

from __future__ import annotations

import asyncio
import math
import os
import random
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Final, NamedTuple

from strandline_broker.errors import DecodeError, ErrorCode
from strandline_broker.net.peers import PeerError, SocketPeerConnection
from strandline_broker.net.tls import TlsScratch, TlsStream
from strandline_broker.seams.clock import Clock
from strandline_broker.seams.network import Network, Stream
from strandline_broker.security.scram import ScramClient, ScramRejected, derive_client_keys
from strandline_broker.security.users import ScramMechanism
from strandline_broker.wire import cold, sasl
from strandline_broker.wire.apis import ApiKey
from strandline_cli.client.protocol import security
from strandline_cli.client.protocol.endpoint import Address, Endpoint
from strandline_cli.client.protocol.errors import RequestError, check
from strandline_cli.client.protocol.security import PasswordLogin, Security, TokenLogin
from strandline_cli.errors import CommandError

_CONNECT_TIMEOUT_S: Final = 5.0
_LOGIN_TIMEOUT_S: Final = 20.0
"""Covers TLS and SASL, which are slow on a broker that has just started."""
_MAX_REQUEST_S: Final = 120.0
_MAX_RESPONSE_BYTES: Final = 272 << 20
"""Room for the largest batch that a broker can accept, 256 MiB, and for the rest of a Fetch response."""
_MAX_IDLE_PER_BROKER: Final = 8
_MAX_IDLE_S: Final = 120.0
_RECONNECT_BACKOFF_S: Final = 0.5
"""For this long after a failure, requests to the address fail with the same error, without a new connection."""
_AVOID_FAILED_S: Final = 15.0
"""For this long after a failure, requests that any broker can serve prefer another address."""
_RELOAD_S: Final = 30.0
"""New connections use settings, certificates and tokens that are at most this old."""
_SESSION_SHARE: Final = 0.8
"""A connection is replaced after this share of its SASL session's lifetime."""


@dataclass
class Connection:
    """A connection that serves one request at a time."""

    peer: SocketPeerConnection
    versions: dict[int, range]
    """The versions that the broker supports, by API key."""
    expires_at: float = math.inf
    """The monotonic time from which the connection is not reused, because its SASL session will end."""
    used_at: float = 0.0
    """The monotonic time at which the connection became idle."""


@dataclass(frozen=True)
class _Credentials:
    """What a new connection needs, as read from the endpoint at the monotonic time `loaded_at`."""

    bootstrap: list[Address]
    client_id: str
    security: Security
    loaded_at: float


class _Failure(NamedTuple):
    """The last failure of a connection to an address, with its monotonic time."""

    failed_at: float
    error: RequestError


class Connections:
    """A pool of connections. All methods raise RequestError."""

    def __init__(
        self,
        side: str,
        endpoint: Callable[[], Endpoint],
        network: Network,
        clock: Clock,
        rng: random.Random,
        default_client_id: str = "strandline",
    ) -> None:
        self._default_client_id = default_client_id
        self._side = side
        self._endpoint = endpoint
        self._network = network
        self._clock = clock
        self._rng = rng
        self._scratch: TlsScratch | None = None
        self._credentials: _Credentials | None = None
        self._idle: dict[Address, list[Connection]] = {}
        """The idle connections of each address, from the least to the most recently used."""
        self._failures: dict[Address, _Failure] = {}
        self.user: str | None = None
        """The SASL user name, if the mechanism has one."""

    async def bootstrap(self) -> list[Address]:
        """Return the bootstrap addresses."""
        return (await self._load()).bootstrap

    def failed_recently(self, address: Address) -> bool:
        """Return whether a request for any broker should prefer another address."""
        return address in self._failures

    @asynccontextmanager
    async def use(self, address: Address, timeout_s: float) -> AsyncIterator[Connection]:
        """Yield a connection for exclusive use. The block must end within `timeout_s`."""
        previous = self._failures.get(address)
        if previous is not None and self._clock.monotonic() < previous.failed_at + _RECONNECT_BACKOFF_S:
            raise RequestError(self._side, str(previous.error), previous.error.code)
        connection = self._take_idle(address)
        try:
            if connection is None:
                credentials = await self._load()
                async with asyncio.timeout(_LOGIN_TIMEOUT_S):
                    connection = await self._connect(address, credentials)
            async with asyncio.timeout(timeout_s):
                yield connection
        except (OSError, PeerError, DecodeError, ScramRejected, UnicodeError) as error:
            if connection is not None:
                connection.peer.close()
            failure = RequestError(self._side, _explain(address, error, is_connected=connection is not None))
            self._failures[address] = _Failure(self._clock.monotonic(), failure)
            raise failure from None
        finally:
            if connection is not None:
                self._release(address, connection)

    def expire(self) -> None:
        """Close idle connections that are no longer used, and forget old failures."""
        now = self._clock.monotonic()
        self._failures = {
            address: failure
            for address, failure in self._failures.items()
            if now < failure.failed_at + _AVOID_FAILED_S
        }
        for address, idle in list(self._idle.items()):
            while idle and now > idle[0].used_at + _MAX_IDLE_S:
                idle.pop(0).peer.close()
            if not idle:
                del self._idle[address]

    def close(self) -> None:
        """Close the idle connections. Cancelling a request closes its connection."""
        for idle in self._idle.values():
            for connection in idle:
                connection.peer.close()
        self._idle.clear()

    def _take_idle(self, address: Address) -> Connection | None:
        """Remove a usable connection from the pool and return it. Unusable ones that come first are closed."""
        idle = self._idle.get(address)
        while idle:
            connection = idle.pop()
            if not connection.peer.closed and self._clock.monotonic() < connection.expires_at:
                return connection
            connection.peer.close()
        return None

    def _release(self, address: Address, connection: Connection) -> None:
        idle = self._idle.setdefault(address, [])
        if connection.peer.closed or len(idle) >= _MAX_IDLE_PER_BROKER:
            connection.peer.close()
        else:
            connection.used_at = self._clock.monotonic()
            idle.append(connection)

    async def _load(self) -> _Credentials:
        """Return the cached credentials, or read them again if they are too old."""
        now = self._clock.monotonic()
        if self._credentials is not None and now < self._credentials.loaded_at + _RELOAD_S:
            return self._credentials
        try:
            endpoint = self._endpoint()
            if security.uses_token(endpoint.settings):
                layers = await asyncio.to_thread(security.load, endpoint.settings)
            else:
                layers = security.load(endpoint.settings)
            client_id = endpoint.settings.get("client.id", self._default_client_id)
            self._credentials = _Credentials(endpoint.addresses(), client_id, layers, now)
        except CommandError as error:
            raise RequestError(self._side, error.message) from None
        self.user = layers.login.user if isinstance(layers.login, PasswordLogin) else None
        return self._credentials

    async def _connect(self, address: Address, credentials: _Credentials) -> Connection:
        async with asyncio.timeout(_CONNECT_TIMEOUT_S):
            stream = await self._network.connect(*address)
        peer = None
        try:
            if credentials.security.tls is not None:
                stream = await self._encrypt(stream, address[0], credentials.security.tls)
            peer = SocketPeerConnection(
                stream,
                f"{address[0]}:{address[1]}",
                client_id=credentials.client_id,
                request_timeout_s=_MAX_REQUEST_S,
                max_response_bytes=_MAX_RESPONSE_BYTES,
                buffer_bytes=_MAX_RESPONSE_BYTES,
            )
            body = await peer.request(ApiKey.API_VERSIONS, 0, b"")
            response = cold.decode_response_body(ApiKey.API_VERSIONS, 0, body)
            check(self._side, response)
            versions = {api.api_key: range(api.min_version, api.max_version + 1) for api in response.api_keys}
            connection = Connection(peer, versions)
            if credentials.security.login is not None:
                started = self._clock.monotonic()
                lifetime_ms = await self._authenticate(connection, credentials.security.login)
                if lifetime_ms:
                    connection.expires_at = started + _SESSION_SHARE * lifetime_ms / 1000
        except BaseException as error:
            (peer or stream).close()
            # The password, the token or the CA may have been replaced.
            self._credentials = None
            if isinstance(error, RequestError):
                self._failures[address] = _Failure(self._clock.monotonic(), error)
            raise
        return connection

    async def _encrypt(self, raw: Stream, host: str, context: ssl.SSLContext) -> Stream:
        loop = asyncio.get_running_loop()
        self._scratch = self._scratch or TlsScratch()
        # A fully qualified name may end with a dot, which certificates omit.
        stream = TlsStream(raw, context, self._scratch, loop, server_hostname=host.rstrip("."))
        done: asyncio.Future[OSError | None] = loop.create_future()

        def finish(result: OSError | None) -> None:
            if not done.done():
                done.set_result(result)

        stream.handshake(finish)
        error = await done
        if error is not None:
            raise error
        return stream

    async def _authenticate(self, connection: Connection, login: PasswordLogin | TokenLogin) -> int:
        """Log in, and return the session's lifetime in milliseconds, or 0 if it has no limit."""
        mechanism = login.mechanism
        body = sasl.encode_sasl_handshake_request(mechanism)
        code, offered = sasl.decode_sasl_handshake_response(
            await connection.peer.request(ApiKey.SASL_HANDSHAKE, sasl.HANDSHAKE_VERSION, body)
        )
        if code:
            message = (
                f"sasl.mechanism is {mechanism}, but the listener offers {', '.join(offered) or 'no SASL'}"
            )
            raise RequestError(self._side, message, ErrorCode.UNSUPPORTED_SASL_MECHANISM)
        if isinstance(login, TokenLogin):
            return await self._log_in_with_token(connection, login)
        return await self._log_in_with_password(connection, login)

    async def _log_in_with_token(self, connection: Connection, login: TokenLogin) -> int:
        fields = {"auth": f"Bearer {login.token}", **login.extensions}
        text = "".join(f"{name}={value}\x01" for name, value in fields.items())
        response = await self._exchange(connection, f"n,,\x01{text}\x01".encode())
        if response.token:
            # The server describes a failure in a challenge, and fails the login after this reply (RFC 7628).
            response = await self._exchange(connection, b"\x01")
        return response.session_lifetime_ms

    async def _log_in_with_password(self, connection: Connection, login: PasswordLogin) -> int:
        mechanism = login.mechanism
        user, password = login.user, login.password
        if not user or not password or mechanism not in ("PLAIN", *ScramMechanism):
            message = "set sasl.mechanism to PLAIN or SCRAM-SHA-256 or -512, with a user name and a password"
            raise RequestError(self._side, message, ErrorCode.SASL_AUTHENTICATION_FAILED)
        if mechanism == "PLAIN":
            response = await self._exchange(connection, f"\0{user}\0{password}".encode())
            return response.session_lifetime_ms
        scram = ScramMechanism(mechanism)
        client = ScramClient(scram, user, self._rng)
        challenge = await self._exchange(connection, client.first())
        salt, iterations = client.challenged(challenge.token, any_salt=True)
        keys = derive_client_keys(scram, password, salt, iterations)
        response = await self._exchange(connection, client.final(keys))
        client.verify(response.token)
        return response.session_lifetime_ms

    async def _exchange(self, connection: Connection, token: bytes) -> sasl.AuthenticateResponse:
        api = ApiKey.SASL_AUTHENTICATE
        newest_offered = max(connection.versions.get(api, ()), default=0)
        version = min(newest_offered, sasl.AUTHENTICATE_VERSION)
        body = cold.encode_request_body(api, version, {"auth_bytes": token})
        response = cold.decode_response_body(api, version, await connection.peer.request(api, version, body))
        if response.error_code:
            message = response.error_message or "authentication failed"
            raise RequestError(self._side, message, ErrorCode.SASL_AUTHENTICATION_FAILED)
        lifetime = getattr(response, "session_lifetime", timedelta())
        return sasl.AuthenticateResponse(0, None, response.auth_bytes, lifetime // timedelta(milliseconds=1))


def _explain(address: Address, error: Exception, *, is_connected: bool) -> str:
    name = f"{address[0]}:{address[1]}"
    if isinstance(error, PeerError):
        return str(error) if is_connected else f"{error}; check security.protocol"
    if isinstance(error, TimeoutError):
        return f"{name}: no response in time"
    if isinstance(error, ssl.SSLError):
        return f"{name}: TLS failed: {error}; check security.protocol and ssl.*"
    if isinstance(error, OSError) and (error.errno or 0) > 0:
        return f"{name}: {os.strerror(error.errno or 0)}"
    return f"{name}: {error}"
