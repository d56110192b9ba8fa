"""Opens connections to other brokers (*peers*) and sends requests over them, for example a follower's fetches.

    connection = await peers.connect(host, port, certificate)
    response_body = await connection.request(api_key, version, request_body)

Callers depend only on the `Peers` and `PeerConnection` protocols, so that a simulator can replace the sockets.
`SocketPeers` and `SocketPeerConnection` are the real implementations. All code here runs on the event loop's thread.

**Connecting** takes three steps:

1. Open a TCP connection. With TLS, the pod's address comes first, because DNS caches keep the address of the previous pod.
   The name is the fallback, and the only way without TLS, because the address may belong to another broker by now.
2. If the peer announces a certificate in its Kubernetes Lease, start TLS, and check that the peer presents exactly that
   certificate (see `authentication.peer_tls`).
3. Authenticate with the *token*, a secret that all brokers of the cluster share. This is Kafka's SASL exchange
   (SaslHandshake v1, SaslAuthenticate v2) with SCRAM-SHA-256 and the token as the password. With SCRAM, the token is
   never sent, a server that does not know it is rejected, and a recorded exchange cannot be replayed.

SCRAM derives its keys with many hash iterations, to protect weak passwords. The operator and `strandline dev` generate
tokens of 256 random bits, which need no such protection, so the server uses the minimum of 4,096 iterations. The
derivation takes 2 ms in a thread. It happens once per peer, because a server keeps its salt until it restarts.

**Requests.** A connection has at most one request in flight, and is in one of these states:

    IDLE      no request is in flight; any received data closes the connection
    WAITING   the request is being sent or the response is awaited, for at most `request_timeout_s` in total
    CLOSED    final; later requests fail with the reason of the first failure

The socket is watched for reading in both open states. A request thus needs no change of the selector, and a disconnect
is noticed even while the connection is idle.
"""

import asyncio
import base64
import logging
import mmap
import os
import random
import ssl
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor
from typing import TYPE_CHECKING, Final, Protocol

from librt.strings import BytesWriter, write_i16_be, write_i32_be

from strandline_broker.net.deadline import Deadline
from strandline_broker.net.tls import TlsScratch, TlsStream
from strandline_broker.seams.disk import Buffer
from strandline_broker.seams.network import Network, Stream
from strandline_protocol.apis import ApiKey, request_header_version, response_header_version
from strandline_protocol.errors import DecodeError, ErrorCode
from strandline_protocol.fetch_tags import COMPRESSION_TAG
from strandline_protocol.primitives import INT32, encode_string, read_tagged_fields
from strandline_protocol.sasl import (
    AUTHENTICATE_VERSION,
    HANDSHAKE_VERSION,
    AuthenticateResponse,
    decode_sasl_authenticate_response,
    decode_sasl_handshake_response,
    encode_sasl_authenticate_request,
    encode_sasl_handshake_request,
)

if TYPE_CHECKING:
    from strandline_broker.security.scram import ClientKeys
    from strandline_protocol.fetch_compression import ResponseDecompressor

logger = logging.getLogger(__name__)

SMALLEST_BYTES: Final = 64 * 1024
"""The initial size of a `ResponseBuffer`, below which it never shrinks."""
RESPONSES_TO_SHRINK: Final = 100
"""A `ResponseBuffer` checks after this many responses whether it is larger than they needed."""
# Every request and response starts with its length.
_PREFIX_BYTES: Final = 4
# The size of a request's API key, API version and correlation id.
_HEADER_BYTES: Final = 8
# The offset after the length and the correlation id of a response. The body follows, or first the header's tagged fields.
_RESPONSE_HEADER_END: Final = 8
_FETCH: Final = int(ApiKey.FETCH)
_unpack_int32: Final = INT32.unpack_from
# A large response gets several recv calls per loop iteration, but not so many that other connections starve.
_RECVS_PER_WAKEUP: Final = 8
# Correlation ids wrap around, so that they fit a signed 32-bit field.
_CORRELATION_ID_MASK: Final = 0x7FFFFFFF

# The response limit until the server has authenticated itself, so that an unknown server cannot make us allocate much.
_MAX_AUTH_RESPONSE_BYTES: Final = 16 * 1024
# The most SCRAM iterations that a server may demand. This is Kafka's maximum, which costs 7 ms of CPU. A server that
# demands more is not a Strandline broker.
_MAX_ITERATIONS: Final = 16_384
# How many derived SCRAM keys are kept. Each restart of a peer brings a new salt, so the oldest keys are dropped.
_MAX_CACHED_KEYS: Final = 64
# A connection authenticates again after a random fraction of its session's lifetime, chosen from this range.
_REAUTHENTICATE_AFTER: Final = (0.7, 0.9)
# The time to connect and start TLS at a pod's address. An outdated address usually drops packets, and the name must get its
# turn before a caller gives up.
_ADDRESS_TIMEOUT_S: Final = 2.0
# A peer's error message is cut to this length before it is quoted in ours.
_MAX_MESSAGE_CHARACTERS: Final = 200


class PeerError(Exception):
    """The connection failed, was rejected or timed out, or a response was invalid. The caller should reconnect later."""


class PeerTokenRejected(PeerError):  # noqa: N818 - names the event
    """The other broker has a different token."""


class PeerCompressionError(PeerError):
    """A compressed response was invalid or not requested. Plain responses may still work on a new connection."""


class PeerConnection(Protocol):
    """A mutually authenticated connection to one broker."""

    async def request(self, api_key: int, version: int, body: bytes) -> memoryview:
        """Send a request and return the response body, without the header. Only one request may be in flight.

        The body is writable and stays valid until the next request on this connection. Raises PeerError. After an error
        or a cancellation, the connection is unusable.
        """
        ...

    def accept_compression(self, is_accepted: bool) -> None:
        """Set whether the next Fetch responses may be compressed. `request` always returns the original body."""
        ...

    def close(self) -> None:
        """Close the connection and fail any request in flight with PeerError. Idempotent."""
        ...


class Peers(Protocol):
    """A factory for connections to other brokers."""

    async def connect(self, host: str, port: int, certificate: str = "", address: str = "") -> PeerConnection:
        """Return a connection that is open and authenticated. Raises PeerError.

        `certificate` is the certificate that the broker announces (DER in base64), or empty if it does not use TLS.
        `address` is the IP address that it announces, if any.
        """
        ...


class PeerTls(Protocol):
    """How connections to other brokers are encrypted."""

    @property
    def client_context(self) -> ssl.SSLContext:
        """A context that presents our certificate and accepts any other. `SocketPeers` verifies the peer's."""
        ...

    def refresh_leases(self) -> None:
        """Request up-to-date Leases, because a peer's certificate did not match and the cached Lease may be stale."""
        ...


class _Target:
    """The arguments of `Peers.connect`, and the peer's `name` for error messages."""

    def __init__(self, host: str, port: int, certificate: str, address: str) -> None:
        self.host = host
        self.port = port
        self.certificate = certificate
        self.address = address
        self.name = f"broker at {host}:{port}"


class SocketPeers:
    """Opens and authenticates connections over the network."""

    def __init__(
        self,
        network: Network,
        *,
        tokens: Callable[[], Sequence[str]],
        client_id: str,
        rng: random.Random,
        executor: Executor,
        connect_timeout_s: float,
        request_timeout_s: float,
        max_response_bytes: int,
        tls: PeerTls | None = None,
        on_rejected: Callable[[], None] = lambda: None,
    ) -> None:
        """Configure the connections that `connect` opens.

        - `tokens` returns the valid tokens, newest first. There are two after the token has been rotated.
        - `client_id` names this broker in the peers' logs.
        - `executor` runs the derivation of SCRAM keys, which would block the event loop.
        - `connect_timeout_s` covers connecting and authentication, and `request_timeout_s` one request with its
          response.
        - A response above `max_response_bytes` closes its connection.
        - Without `tls`, connections are never encrypted, even if the peer announces a certificate.
        - `on_rejected` is called when a peer accepts none of the tokens.
        """
        self._on_rejected = on_rejected
        self._network = network
        self._tokens = tokens
        self._client_id = client_id
        self._rng = rng
        self._executor = executor
        self._connect_timeout_s = connect_timeout_s
        self._request_timeout_s = request_timeout_s
        self._max_response_bytes = max_response_bytes
        self._tls = tls
        self._scratch: TlsScratch | None = None
        # By token, salt and iterations.
        self._cached_keys: dict[tuple[str, bytes, int], ClientKeys] = {}

    async def connect(
        self, host: str, port: int, certificate: str = "", address: str = ""
    ) -> SocketPeerConnection:
        """See `Peers.connect`."""
        target = _Target(host, port, certificate, address)
        name = target.name
        try:
            async with asyncio.timeout(self._connect_timeout_s):
                return await self._connect(target)
        except PeerTokenRejected:
            self._on_rejected()
            raise
        except TimeoutError:
            raise PeerError(f"{name}: not connected within {self._connect_timeout_s:g} s") from None
        except OSError as error:
            raise PeerError(f"{name}: {_connect_failure(error)}") from error

    async def _connect(self, target: _Target) -> SocketPeerConnection:
        """Connect with the newest token. If the peer rejects it, retry with the previous one."""
        newest, *former = self._tokens()
        try:
            return await self._connect_with_token(newest, target)
        except PeerTokenRejected:
            if not former:
                raise
            # The new token has not reached that broker yet.
            return await self._connect_with_token(former[0], target)

    async def _connect_with_token(self, token: str, target: _Target) -> SocketPeerConnection:
        """Open a connection and authenticate it with one token. On any failure or cancellation, the socket is closed."""
        name = target.name
        stream = await self._open(target)
        try:
            connection = SocketPeerConnection(
                stream,
                name,
                client_id=self._client_id,
                request_timeout_s=self._request_timeout_s,
                max_response_bytes=_MAX_AUTH_RESPONSE_BYTES,
                buffer_bytes=self._max_response_bytes,
            )
        except BaseException:
            stream.close()
            raise

        async def reauthenticate() -> None:
            # Reuse the token that this peer accepted, as long as it is valid.
            tokens = self._tokens()
            try:
                await self._authenticate(name, connection, token if token in tokens else tokens[0])
            except BaseException:
                connection.close()
                raise

        try:
            await self._authenticate(name, connection, token)
        except BaseException:
            connection.close()
            raise
        # The peer has proved that it knows the token, so it may now send responses of full size.
        connection.reauthenticate = reauthenticate
        connection.max_response_bytes = self._max_response_bytes
        return connection

    async def _open(self, target: _Target) -> Stream:
        """Return a stream to the peer, which is encrypted if both brokers use TLS."""
        tls = self._tls
        if tls is None or not target.certificate:
            return await self._network.connect(target.host, target.port)
        if target.address:
            try:
                async with asyncio.timeout(_ADDRESS_TIMEOUT_S):
                    return await self._open_encrypted(tls, target, target.address)
            except (OSError, PeerError) as error:  # This includes TimeoutError.
                logger.debug("%s is not at %s, trying its name: %r", target.name, target.address, error)
        return await self._open_encrypted(tls, target, target.host)

    async def _open_encrypted(self, tls: PeerTls, target: _Target, host: str) -> TlsStream:
        """Connect to `host` with TLS, and verify that it has the private key of the target's certificate."""
        name = target.name
        raw = await self._network.connect(host, target.port)
        loop = asyncio.get_running_loop()
        if self._scratch is None:
            self._scratch = TlsScratch()
        stream = TlsStream(raw, tls.client_context, self._scratch, loop, server_hostname=target.host)
        done: asyncio.Future[OSError | None] = loop.create_future()

        def on_handshake_done(error: OSError | None) -> None:
            if not done.cancelled():
                done.set_result(error)

        try:
            stream.handshake(on_handshake_done)
            error = await done
            if error is not None:
                raise PeerError(f"{name}: no TLS: {error}")
            presented_certificate = base64.b64encode(stream.peer_certificate_bytes).decode()
            if presented_certificate != target.certificate:
                tls.refresh_leases()
                raise PeerError(
                    f"{name}: its certificate does not match its Lease; either it is another process, or the Lease has "
                    "just changed"
                )
        except BaseException:
            stream.close()
            raise
        return stream

    async def _authenticate(self, name: str, connection: SocketPeerConnection, token: str) -> None:
        """Call `_log_in`, and turn a malformed response or a failed SCRAM check into PeerError."""
        # Imported lazily, so that a broker without peers does not load the cryptography modules.
        from strandline_broker.security.scram import ScramRejected

        try:
            await self._log_in(name, connection, token)
        except (DecodeError, ScramRejected) as error:
            raise PeerError(f"{name}: {error}") from error

    async def _log_in(self, name: str, connection: SocketPeerConnection, token: str) -> None:
        """Run the SASL handshake and both SCRAM round trips, and schedule the next reauthentication."""
        from strandline_broker.security.scram import ScramClient
        from strandline_broker.security.users import BROKER_MECHANISM, BROKER_USER

        login = ScramClient(BROKER_MECHANISM, BROKER_USER, self._rng, max_iterations=_MAX_ITERATIONS)
        handshake_body = await connection.request(
            ApiKey.SASL_HANDSHAKE, HANDSHAKE_VERSION, encode_sasl_handshake_request(BROKER_MECHANISM)
        )
        error_code, _ = decode_sasl_handshake_response(handshake_body)
        if error_code:
            raise PeerError(f"{name}: not a listener between brokers ({_error_name(error_code)})")
        challenge = await _exchange_sasl_message(name, connection, login.first())
        salt, iterations = login.challenged(challenge.token)
        keys = await self._get_or_derive_keys(token, salt, iterations)
        response = await _exchange_sasl_message(name, connection, login.final(keys))
        login.verify(response.token)
        if response.session_lifetime_ms > 0:
            # Jitter spreads the reauthentications, and all of them happen before the session expires.
            fraction = self._rng.uniform(*_REAUTHENTICATE_AFTER)
            now = asyncio.get_running_loop().time()
            connection.reauthenticate_at = now + fraction * response.session_lifetime_ms / 1000

    async def _get_or_derive_keys(self, token: str, salt: bytes, iterations: int) -> ClientKeys:
        from strandline_broker.security.scram import derive_client_keys
        from strandline_broker.security.users import BROKER_MECHANISM

        cache_key = (token, salt, iterations)
        if cache_key in self._cached_keys:
            return self._cached_keys[cache_key]
        keys = await asyncio.get_running_loop().run_in_executor(
            self._executor, derive_client_keys, BROKER_MECHANISM, token, salt, iterations
        )
        if len(self._cached_keys) >= _MAX_CACHED_KEYS:
            oldest = next(iter(self._cached_keys))
            del self._cached_keys[oldest]
        self._cached_keys[cache_key] = keys
        return keys


async def _exchange_sasl_message(
    name: str, connection: SocketPeerConnection, sasl_message: bytes
) -> AuthenticateResponse:
    """Send a SASL message and return the response."""
    body = await connection.request(
        ApiKey.SASL_AUTHENTICATE, AUTHENTICATE_VERSION, encode_sasl_authenticate_request(sasl_message)
    )
    response = decode_sasl_authenticate_response(body)
    if response.error_code:
        message = (response.error_message or _error_name(response.error_code))[:_MAX_MESSAGE_CHARACTERS]
        raise PeerTokenRejected(f"{name}: it does not accept our token: {message!r}")
    return response


def _connect_failure(error: OSError) -> str:
    # asyncio reports "Connect call failed" for every cause. Name resolution errors have negative numbers.
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return error.strerror or str(error)


def _error_name(error_code: int) -> str:
    try:
        return ErrorCode(error_code).name
    except ValueError:
        return f"error {error_code}"


class SocketPeerConnection(PeerConnection):
    """A `PeerConnection` over a stream. `max_response_bytes` may be raised once the peer is authenticated."""

    __slots__ = (
        "_accepts_compression",
        "_api",
        "_client_id",
        "_correlation_id",
        "_deadline",
        "_decompressor",
        "_failure",
        "_header_tail",
        "_loop",
        "_name",
        "_request_timeout_s",
        "_response",
        "_response_header_version",
        "_stream",
        "_unsent",
        "_waiter",
        "_writing",
        "max_response_bytes",
        "reauthenticate",
        "reauthenticate_at",
    )

    def __init__(
        self,
        stream: Stream,
        name: str,
        *,
        client_id: str,
        request_timeout_s: float,
        max_response_bytes: int,
        buffer_bytes: int,
    ) -> None:
        """Take over a connected stream. `name` identifies the peer in error messages.

        `max_response_bytes` is the response limit for now, which the caller raises after authentication. `buffer_bytes`
        is a second, fixed limit, above which the response buffer never accepts a response.
        """
        self.max_response_bytes = max_response_bytes
        self._stream = stream
        self._name = name
        self._client_id = encode_string(client_id)
        self._request_timeout_s = request_timeout_s
        self._loop = asyncio.get_running_loop()
        self._deadline = Deadline(self._loop, self._on_timeout)
        self._response = ResponseBuffer(buffer_bytes)
        self._correlation_id = 0
        self._accepts_compression = False
        # Created for the first compressed response. Its window lasts as long as the connection, like the leader's.
        self._decompressor: ResponseDecompressor | None = None
        # A connection mostly repeats one kind of request, so `_select_api` caches what depends only on the API key and
        # version in `_api`: the bytes of the request header after the correlation id, and the response's header version.
        self._api = (-1, -1)
        self._header_tail = b""
        self._response_header_version = 0
        # The response to the request in flight, or None while the connection is idle.
        self._waiter: asyncio.Future[memoryview] | None = None
        # The rest of the request, and whether the writer callback is registered to send it.
        self._unsent: Buffer = b""
        self._writing = False
        # Why the connection closed, or None while it is open.
        self._failure: PeerError | None = None
        self.reauthenticate_at = float("inf")
        """The loop time from which the next request must call `reauthenticate` first."""
        self.reauthenticate: Callable[[], Awaitable[None]] | None = None
        stream.set_reader(self._on_readable)

    @property
    def closed(self) -> bool:
        """Whether the connection has closed or failed."""
        return self._failure is not None

    async def request(self, api_key: int, version: int, body: bytes) -> memoryview:
        """See `PeerConnection.request`."""
        if self.reauthenticate is not None and self._loop.time() >= self.reauthenticate_at:
            # Reauthentication sends its own requests through this method, and those must not trigger it again.
            self.reauthenticate_at = float("inf")
            await self.reauthenticate()
        if self._failure is not None:
            raise PeerError(str(self._failure))
        if self._waiter is not None:
            raise RuntimeError(f"{self._name}: a request is already in flight")
        self._response.begin()
        self._correlation_id = (self._correlation_id + 1) & _CORRELATION_ID_MASK
        if (api_key, version) != self._api:
            self._select_api(api_key, version)
        waiter: asyncio.Future[memoryview] = self._loop.create_future()
        self._waiter = waiter
        self._deadline.set(self._loop.time() + self._request_timeout_s)
        try:
            self._unsent = self._frame(body)
            self._send()
            return await waiter
        except asyncio.CancelledError:
            # The request may be half sent, or its response may still arrive, so the stream cannot be used again.
            self._fail("a request was cancelled")
            raise
        finally:
            self._deadline.clear()
            self._waiter = None

    def _frame(self, body: bytes) -> bytes:
        """Return the current request with its length and header."""
        api_key, version = self._api
        frame = BytesWriter()
        write_i32_be(frame, _HEADER_BYTES + len(self._header_tail) + len(body))
        write_i16_be(frame, api_key)
        write_i16_be(frame, version)
        write_i32_be(frame, self._correlation_id)
        frame.write(self._header_tail)
        frame.write(body)
        return frame.getvalue()

    def _select_api(self, api_key: int, version: int) -> None:
        """Prepare the parts of the headers that stay the same while the API and version do."""
        self._api = (api_key, version)
        self._response_header_version = response_header_version(api_key, version)
        self._header_tail = self._client_id
        if request_header_version(api_key, version) >= 2:
            self._header_tail += b"\0"  # no tagged fields

    def accept_compression(self, is_accepted: bool) -> None:
        """See `PeerConnection.accept_compression`."""
        self._accepts_compression = is_accepted

    def close(self) -> None:
        """See `PeerConnection.close`."""
        self._fail("closed by us")

    # --- sending ------------------------------------------------------------------------------------------------------

    def _on_writable(self) -> None:
        try:
            self._send()
        except Exception as error:  # noqa: BLE001 - only this connection fails
            self._fail_unexpectedly(error)

    def _send(self) -> None:
        """Send as much as the stream accepts, and register the writer callback for the rest."""
        try:
            while unsent := self._unsent:
                sent = self._stream.send((unsent,))
                self._unsent = memoryview(unsent)[sent:] if sent < len(unsent) else b""
        except BlockingIOError, InterruptedError:
            pass  # the writer callback sends the rest
        except OSError as error:
            self._fail(f"sending failed: {error}")
            return
        has_unsent = bool(self._unsent)
        if has_unsent != self._writing:
            self._writing = has_unsent
            self._stream.set_writer(self._on_writable if has_unsent else None)

    # --- receiving ----------------------------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        try:
            self._receive()
        except PeerCompressionError as compression_error:
            self._fail(str(compression_error), in_decompression=True)
        except DecodeError as decode_error:
            self._fail(str(decode_error))
        except OSError as receive_error:
            self._fail(_receive_failure(receive_error))
        except Exception as error:  # noqa: BLE001 - only this connection fails
            self._fail_unexpectedly(error)

    def _receive(self) -> None:
        """Read what has arrived, and pass the response to the waiting `request` once it is complete."""
        response = self._response
        waiter = self._waiter
        if waiter is None or waiter.done():
            # No response is expected, so the peer has either closed the connection or violated the protocol.
            # Use a separate buffer, because a view of the last response may still be in use.
            try:
                count = self._stream.recv_into(memoryview(bytearray(1)))
            except BlockingIOError, InterruptedError:
                return
            self._fail("received data without a request" if count else "closed by the other side")
            return
        for _ in range(_RECVS_PER_WAKEUP):
            room = response.room() if response.end else response.view
            try:
                count = self._stream.recv_into(room)
            except BlockingIOError, InterruptedError:
                return
            if count == 0:
                self._fail("closed by the other side")
                return
            response.received(count, self.max_response_bytes)
            if response.complete:
                waiter.set_result(self._body(response.view[: response.need]))
                return
            if count < len(room):
                return  # the socket is drained

    def _body(self, frame: memoryview) -> memoryview:
        """Validate the header of a response and return its body. Raises DecodeError or PeerCompressionError."""
        if self._unsent:
            raise DecodeError("received a response before the request was fully sent")
        correlation_id: int = _unpack_int32(frame, _PREFIX_BYTES)[0]
        if correlation_id != self._correlation_id:
            raise DecodeError(
                f"received a response to request {correlation_id}, expected {self._correlation_id}"
            )
        if not self._response_header_version:
            return frame[_RESPONSE_HEADER_END:]
        if len(frame) == _RESPONSE_HEADER_END:
            raise DecodeError("received a response with a truncated header")
        if frame[_RESPONSE_HEADER_END] == 0:  # no tagged fields
            return frame[_RESPONSE_HEADER_END + 1 :]
        try:
            tags, body_start = read_tagged_fields(frame, _RESPONSE_HEADER_END)
        except IndexError as error:
            raise DecodeError(f"malformed response header: {error}") from error
        if COMPRESSION_TAG in tags:
            return self._decompress(bytes(tags[COMPRESSION_TAG]), frame[body_start:])
        return frame[body_start:]

    def _decompress(self, field: bytes, compressed: memoryview) -> memoryview:
        """Return the original body of a compressed response. Raises PeerCompressionError."""
        api_key, _ = self._api
        if not self._accepts_compression or api_key != _FETCH:
            raise PeerCompressionError("received a compressed response that was not requested")
        decompressor = self._decompressor
        if decompressor is None:
            from strandline_protocol.fetch_compression import ResponseDecompressor

            decompressor = ResponseDecompressor()
            self._decompressor = decompressor
        try:
            return decompressor.decompress(field, compressed)
        except DecodeError as error:
            raise PeerCompressionError(f"received an invalid compressed response: {error}") from error

    # --- failures -----------------------------------------------------------------------------------------------------

    def _on_timeout(self) -> None:
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            self._fail(f"no response within {self._request_timeout_s:g} s")

    def _fail_unexpectedly(self, error: Exception) -> None:
        logger.error("talking to %s failed", self._name, exc_info=error)
        self._fail(f"{type(error).__name__}: {error}")

    def _fail(self, reason: str, *, in_decompression: bool = False) -> None:
        """Close the connection and fail the request in flight, if any. Only the first reason is kept."""
        if self._failure is not None:
            return
        self._failure = PeerError(f"{self._name}: {reason}")
        self._stream.close()
        # Without these cycles, the buffer and the stream are freed as soon as the caller drops the connection.
        self._deadline.discard()
        self.reauthenticate = None
        self._decompressor = None
        self._unsent = b""
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            message = str(self._failure)
            waiter.set_exception(PeerCompressionError(message) if in_decompression else PeerError(message))


def _receive_failure(error: OSError) -> str:
    # With TLS 1.3, a client learns only after the handshake that its certificate was rejected.
    if isinstance(error, ssl.SSLError) and error.reason == "TLSV1_ALERT_UNKNOWN_CA":
        return "it does not know our certificate: it has not seen our newest Lease yet, or it belongs to another cluster"
    return f"receiving failed: {error}"


class ResponseBuffer:
    """The buffer into which one connection receives its responses, one at a time.

    For each response, call `begin`, and then receive into `room` and call `received` until it is `complete`. The bytes
    received so far are `view[:end]`. `need` is the size of the response with its length prefix, or 0 until the prefix
    has arrived.

    The memory is reused, because the page faults of fresh megabytes cost more than receiving the data. It grows in
    powers of two, and shrinks after `RESPONSES_TO_SHRINK` responses that all needed at most a quarter of it.
    """

    __slots__ = ("_largest_response_bytes", "_limit", "_response_count", "end", "need", "view")

    def __init__(self, max_response_bytes: int) -> None:
        self._limit = max_response_bytes
        # The number of responses since the buffer last had a chance to shrink, and the size of the largest of them.
        self._response_count = 0
        self._largest_response_bytes = 0
        self.view = _allocate(SMALLEST_BYTES)
        self.end = 0
        self.need = 0

    @property
    def capacity(self) -> int:
        """Current size of the buffer in bytes."""
        return len(self.view)

    @property
    def complete(self) -> bool:
        """Whether the whole response has arrived."""
        return 0 < self.need <= self.end

    def begin(self) -> None:
        """Prepare for the next response. Views of the previous response become invalid."""
        if self.need:
            if self.need > self._largest_response_bytes:
                self._largest_response_bytes = self.need
            self._response_count += 1
            if self._response_count >= RESPONSES_TO_SHRINK:
                self._shrink_if_oversized()
        self.end = self.need = 0

    def _shrink_if_oversized(self) -> None:
        """Shrink the buffer if the recent responses needed at most a quarter of it, and start counting again."""
        if len(self.view) > SMALLEST_BYTES and self._largest_response_bytes * 4 <= len(self.view):
            self.view = _allocate(_capacity_for(self._largest_response_bytes))
        self._response_count = self._largest_response_bytes = 0

    def room(self) -> memoryview:
        """Return the view to receive into. It is never empty while the response is incomplete."""
        return self.view[self.end : self.need] if self.need else self.view[self.end :]

    def received(self, count: int, limit: int) -> None:
        """Record `count` received bytes. `limit` is the maximum response size, without the length prefix.

        Raises DecodeError for an invalid length, or for extra bytes after the response.
        """
        self.end += count
        if not self.need:
            if self.end < _PREFIX_BYTES:
                return
            size: int = _unpack_int32(self.view)[0]
            # The shortest response consists of a correlation id, which has the same size as the prefix.
            if not _PREFIX_BYTES <= size <= limit or size > self._limit:
                raise DecodeError(
                    f"invalid response size of {size} bytes; the limit is {min(limit, self._limit)}"
                )
            self.need = size + _PREFIX_BYTES
            if self.need > len(self.view):
                self._grow()
        if self.end > self.need:
            raise DecodeError(f"{self.end - self.need} unexpected bytes after the response")

    def _grow(self) -> None:
        grown = _allocate(_capacity_for(self.need))
        grown[: self.end] = self.view[: self.end]
        self.view = grown


def _capacity_for(size: int) -> int:
    """Return the smallest power of two that holds `size` bytes, and not less than the smallest buffer."""
    return max(SMALLEST_BYTES, 1 << (size - 1).bit_length())


def _allocate(capacity: int) -> memoryview:
    # An anonymous mapping is page-aligned, allocated on first access, and returned to the system when freed.
    return memoryview(mmap.mmap(-1, capacity))
