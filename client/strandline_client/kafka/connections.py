"""Opens, authenticates and reuses the connections of Strandline's own Kafka client to the brokers of one cluster.

Opening a connection is slow, because it takes up to four steps: TCP, the TLS handshake, an ApiVersions request that
tells which versions the broker supports, and SASL authentication. `Connections` therefore keeps idle connections in a
pool, and lends each to one request at a time. `Cluster` uses the pool like this:

    async with connections.use(address, timeout_s) as connection:
        response = await connection.peer.request(api, version, body)

The pool also remembers which addresses have failed recently, so that requests can avoid a broker that is down. It reads
its settings again from time to time, so that a long-running process picks up a replaced password or certificate.

The network and the clock are passed in, so that tests can simulate them. The exceptions of the network, TLS and SCRAM
code are converted to RequestError here, so callers handle only that type.
"""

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

from strandline_broker.net.peers import PeerError, SocketPeerConnection
from strandline_broker.net.tls import TlsScratch, TlsStream
from strandline_broker.seams.clock import Clock, SystemClock
from strandline_broker.seams.local_network import LocalNetwork
from strandline_broker.seams.network import Network, Stream
from strandline_broker.security.scram import ScramClient, ScramRejected, derive_client_keys
from strandline_broker.security.users import ScramMechanism
from strandline_client.errors import CommandError
from strandline_client.kafka import security
from strandline_client.kafka.endpoint import Address, Endpoint
from strandline_client.kafka.errors import RequestError, check
from strandline_client.kafka.security import PasswordLogin, Security, TokenLogin
from strandline_protocol import cold, sasl
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import DecodeError, ErrorCode

_CONNECT_TIMEOUT_S: Final = 5.0
_LOGIN_TIMEOUT_S: Final = 20.0
"""Covers TLS and SASL, which are slow on a broker that has just started."""
_MAX_REQUEST_S: Final = 120.0
"""An upper limit for any request. Callers normally pass `Connections.use` a shorter timeout."""
_MAX_RESPONSE_BYTES: Final = 272 << 20
"""Room for the largest batch that a broker can accept, 256 MiB, and for the rest of a Fetch response."""
_DEFAULT_CLIENT_ID: Final = "strandline"
_MAX_IDLE_PER_BROKER: Final = 8
_MAX_IDLE_S: Final = 120.0
"""`Connections.expire` closes a connection that has been idle for longer."""
_RECONNECT_BACKOFF_S: Final = 0.5
"""For this long after a failure, requests to the address fail with the same error, without a new connection."""
_AVOID_FAILED_S: Final = 15.0
"""For this long after a failure, requests that any broker can serve prefer another address."""
_RELOAD_S: Final = 30.0
"""New connections use settings, certificates and tokens that are at most this old."""
_USABLE_SESSION_FRACTION: Final = 0.8
"""A broker may limit how long an authentication is valid (KIP-368). This client does not authenticate again on the same
connection, so it stops reusing the connection after this fraction of that time.
"""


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
    throttled_until: float = 0.0
    """The monotonic time at which the throttle in the last response ends (KIP-219). The broker reads no request before."""


@dataclass(frozen=True)
class _LoadedSettings:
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
    """A pool of connections to the brokers of one cluster. Its coroutines raise RequestError.

    `side` is the name under which errors refer to the cluster, such as `source` or `target` in a mirror. `endpoint` is
    a function, because the pool calls it again whenever it reloads the addresses and settings.

    The pool has no background task. Its owner calls `expire` regularly, and `close` at the end.
    """

    def __init__(
        self,
        side: str,
        endpoint: Callable[[], Endpoint],
        network: Network,
        clock: Clock,
        rng: random.Random,
        default_client_id: str = _DEFAULT_CLIENT_ID,
    ) -> None:
        self._default_client_id = default_client_id
        self.side = side
        self._read_endpoint = endpoint
        self._network = network
        self._clock = clock
        self.rng = rng
        self._tls_scratch: TlsScratch | None = None
        """The buffers that all TLS connections of the pool share. They are allocated for the first such connection."""
        self._settings: _LoadedSettings | None = None
        """The cached settings, or None if the next connection must load them."""
        self._idle: dict[Address, list[Connection]] = {}
        """The idle connections of each address, from the least to the most recently used."""
        self._failures: dict[Address, _Failure] = {}
        """The last failure of each address. An entry stays until `expire` finds it older than `_AVOID_FAILED_S`."""
        self.user: str | None = None
        """The SASL user name. None before the settings are loaded, and for a mechanism without a user name."""

    async def bootstrap(self) -> list[Address]:
        """Return the bootstrap addresses. This loads the settings if necessary, so it raises if they are invalid."""
        return (await self._load_settings()).bootstrap

    def failed_recently(self, address: Address) -> bool:
        """Return whether the address has failed recently, so that the caller should prefer another broker."""
        return address in self._failures

    @asynccontextmanager
    async def use(self, address: Address, timeout_s: float) -> AsyncIterator[Connection]:
        """Lend the caller a connection to an address, and return it to the pool when the block ends.

        An idle connection is reused if there is one. The block must end within `timeout_s`, which does not include the
        time to connect. A timeout, a network error or an undecodable response in the block closes the connection, marks
        the address as failed, and is raised as RequestError.
        """
        # Directly after a failure, repeat its error, so that callers that retry do not flood the broker with
        # connections.
        previous = self._failures.get(address)
        if previous is not None and self._clock.monotonic() < previous.failed_at + _RECONNECT_BACKOFF_S:
            raise RequestError(self.side, str(previous.error), previous.error.code)
        connection = self._take_idle(address)
        try:
            if connection is None:
                settings = await self._load_settings()
                async with asyncio.timeout(_LOGIN_TIMEOUT_S):
                    connection = await self._connect(address, settings)
            async with asyncio.timeout(timeout_s):
                yield connection
        except (OSError, PeerError, DecodeError, ScramRejected, UnicodeError) as error:
            if connection is not None:
                connection.peer.close()
            failure = RequestError(
                self.side, _describe_failure(address, error, is_connected=connection is not None)
            )
            self._failures[address] = _Failure(self._clock.monotonic(), failure)
            raise failure from None
        finally:
            if connection is not None:
                self._release(address, connection)

    def note_throttle(self, connection: Connection, throttle_s: float) -> None:
        """Lend a connection to no request while the broker throttles it. Call this before the block of `use` ends.

        A request would wait in the socket. It could time out there, or take effect long after this process has exited.
        """
        connection.throttled_until = self._clock.monotonic() + throttle_s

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
        """Close the idle connections. A connection that is in use closes when the caller cancels its request."""
        for idle in self._idle.values():
            for connection in idle:
                connection.peer.close()
        self._idle.clear()

    def _take_idle(self, address: Address) -> Connection | None:
        """Remove the most recently used connection to an address from the pool, and return it.

        A throttled connection stays in the pool. A connection that is broken, or whose SASL session ends soon, is closed.
        The next one is then tried, and the result is None if none is left.
        """
        idle, now = self._idle.get(address, []), self._clock.monotonic()
        for index in reversed(range(len(idle))):
            if now < idle[index].throttled_until:
                continue
            connection = idle.pop(index)
            if not connection.peer.closed and now < connection.expires_at:
                return connection
            connection.peer.close()
        return None

    def _release(self, address: Address, connection: Connection) -> None:
        """Return a connection to the pool, or close it if it is broken. A full pool closes its least recently used one."""
        if connection.peer.closed:
            connection.peer.close()
            return
        connection.used_at = self._clock.monotonic()
        idle = self._idle.setdefault(address, [])
        idle.append(connection)
        if len(idle) > _MAX_IDLE_PER_BROKER:
            idle.pop(0).peer.close()

    async def _load_settings(self) -> _LoadedSettings:
        """Return the cached settings, or read them again if they are older than `_RELOAD_S`."""
        now = self._clock.monotonic()
        if self._settings is not None and now < self._settings.loaded_at + _RELOAD_S:
            return self._settings
        try:
            endpoint = self._read_endpoint()
            # Getting an OAuth token may need a blocking HTTP request, which must not stall the event loop.
            if security.uses_token(endpoint.settings):
                loaded_security = await asyncio.to_thread(security.load, endpoint.settings)
            else:
                loaded_security = security.load(endpoint.settings)
            client_id = endpoint.settings.get("client.id", self._default_client_id)
            self._settings = _LoadedSettings(endpoint.addresses(), client_id, loaded_security, now)
        except CommandError as error:
            raise RequestError(self.side, error.message) from None
        self.user = loaded_security.login.user if isinstance(loaded_security.login, PasswordLogin) else None
        return self._settings

    async def _connect(self, address: Address, settings: _LoadedSettings) -> Connection:
        """Open a connection, and take it through TLS, ApiVersions and SASL, as far as the settings require."""
        async with asyncio.timeout(_CONNECT_TIMEOUT_S):
            stream = await self._network.connect(*address)
        peer = None
        try:
            if settings.security.tls is not None:
                stream = await self._start_tls(stream, address[0], settings.security.tls)
            peer = SocketPeerConnection(
                stream,
                f"{address[0]}:{address[1]}",
                client_id=settings.client_id,
                request_timeout_s=_MAX_REQUEST_S,
                max_response_bytes=_MAX_RESPONSE_BYTES,
                buffer_bytes=_MAX_RESPONSE_BYTES,
            )
            body = await peer.request(ApiKey.API_VERSIONS, 0, b"")
            response = cold.decode_response_body(ApiKey.API_VERSIONS, 0, body)
            check(self.side, response)
            versions = {api.api_key: range(api.min_version, api.max_version + 1) for api in response.api_keys}
            connection = Connection(peer, versions)
            if settings.security.login is not None:
                started = self._clock.monotonic()
                lifetime_ms = await self._authenticate(connection, settings.security.login)
                if lifetime_ms:
                    connection.expires_at = started + _USABLE_SESSION_FRACTION * lifetime_ms / 1000
        except BaseException as error:
            (peer or stream).close()
            # The cause may be a password, a token or a CA that has been replaced, so the next attempt reloads them.
            self._settings = None
            # `use` records the failures that it converts. A RequestError passes through `use`, so it is recorded here.
            if isinstance(error, RequestError):
                self._failures[address] = _Failure(self._clock.monotonic(), error)
            raise
        return connection

    async def _start_tls(self, raw: Stream, host: str, context: ssl.SSLContext) -> Stream:
        """Perform the TLS handshake on a TCP stream, and return the encrypted stream. Raises OSError."""
        loop = asyncio.get_running_loop()
        self._tls_scratch = self._tls_scratch or TlsScratch()
        # A fully qualified name may end with a dot, which certificates omit.
        stream = TlsStream(raw, context, self._tls_scratch, loop, server_hostname=host.rstrip("."))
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
            raise RequestError(self.side, message, ErrorCode.UNSUPPORTED_SASL_MECHANISM)
        if isinstance(login, TokenLogin):
            return await self._log_in_with_token(connection, login)
        return await self._log_in_with_password(connection, login)

    async def _log_in_with_token(self, connection: Connection, login: TokenLogin) -> int:
        """Authenticate with OAUTHBEARER, and return the session's lifetime in milliseconds."""
        # The message of RFC 7628 is the header `n,,` and then `name=value` pairs, all separated by the byte 0x01.
        fields = {"auth": f"Bearer {login.token}", **login.extensions}
        text = "".join(f"{name}={value}\x01" for name, value in fields.items())
        response = await self._send_sasl_token(connection, f"n,,\x01{text}\x01".encode())
        if response.token:
            # The server describes a failure in a challenge, and fails the login after this reply (RFC 7628).
            response = await self._send_sasl_token(connection, b"\x01")
        return response.session_lifetime_ms

    async def _log_in_with_password(self, connection: Connection, login: PasswordLogin) -> int:
        """Authenticate with PLAIN or SCRAM, and return the session's lifetime in milliseconds."""
        mechanism = login.mechanism
        user, password = login.user, login.password
        if not user or not password or mechanism not in ("PLAIN", *ScramMechanism):
            message = "set sasl.mechanism to PLAIN or SCRAM-SHA-256 or -512, with a user name and a password"
            raise RequestError(self.side, message, ErrorCode.SASL_AUTHENTICATION_FAILED)
        if mechanism == "PLAIN":
            response = await self._send_sasl_token(connection, f"\0{user}\0{password}".encode())
            return response.session_lifetime_ms
        # SCRAM takes two round trips. The broker first sends the salt, and the client then proves that it knows the
        # password. The broker's last message proves in return that the broker has the user's credential.
        scram = ScramMechanism(mechanism)
        client = ScramClient(scram, user, self.rng)
        challenge = await self._send_sasl_token(connection, client.first())
        salt, iterations = client.challenged(challenge.token, any_salt=True)
        keys = derive_client_keys(scram, password, salt, iterations)
        response = await self._send_sasl_token(connection, client.final(keys))
        client.verify(response.token)
        return response.session_lifetime_ms

    async def _send_sasl_token(self, connection: Connection, token: bytes) -> sasl.AuthenticateResponse:
        """Send one SASL message in a SaslAuthenticate request, and return the reply. Raises RequestError on a rejection."""
        api = ApiKey.SASL_AUTHENTICATE
        newest_offered = max(connection.versions.get(api, ()), default=0)
        version = min(newest_offered, sasl.AUTHENTICATE_VERSION)
        body = cold.encode_request_body(api, version, {"auth_bytes": token})
        response = cold.decode_response_body(api, version, await connection.peer.request(api, version, body))
        if response.error_code:
            message = response.error_message or "authentication failed"
            raise RequestError(self.side, message, ErrorCode.SASL_AUTHENTICATION_FAILED)
        lifetime = getattr(response, "session_lifetime", timedelta())
        return sasl.AuthenticateResponse(0, None, response.auth_bytes, lifetime // timedelta(milliseconds=1))


def _describe_failure(address: Address, error: Exception, *, is_connected: bool) -> str:
    """Return the user's message for a failed connection. `is_connected` is False if it failed while it was being opened."""
    name = f"{address[0]}:{address[1]}"
    if isinstance(error, PeerError):
        # A broker that breaks off the first exchange often expects TLS or SASL that the client does not use.
        return str(error) if is_connected else f"{error}; check security.protocol"
    if isinstance(error, TimeoutError):
        return f"{name}: no response in time"
    if isinstance(error, ssl.SSLError):
        return f"{name}: TLS failed: {error}; check security.protocol and ssl.*"
    if isinstance(error, OSError) and (error.errno or 0) > 0:
        return f"{name}: {os.strerror(error.errno or 0)}"
    return f"{name}: {error}"


def open_connections(
    endpoint: Callable[[], Endpoint], default_client_id: str = _DEFAULT_CLIENT_ID
) -> Connections:
    """Return a pool on the real network and clock, for a caller that uses only one cluster."""
    return Connections(
        "cluster", endpoint, LocalNetwork(), SystemClock(), random.SystemRandom(), default_client_id
    )
