"""Connections to other brokers: authenticated by the token that all brokers share, with one request at a time.

A connection is a Kafka connection: SaslHandshake 1, then SCRAM-SHA-256 in SaslAuthenticate 2, for one user with the token
as its password. The token itself is never sent, a listener that does not know it is refused, and what was recorded on the
way is of no use to log in.

The token has 256 random bits where the operator or `strandline dev` makes it, so nobody guesses it, and stretching it
would protect nothing: the server asks for SCRAM's minimum of 4,096 iterations. Deriving keys takes 2 ms, in a thread, and
once per broker that is talked to: the salt is the server's until it starts anew.

Before that the connection is encrypted, where the other broker announces a certificate (`authentication.peer_tls`).

Once logged in, a request goes out, its answer comes in, and nothing else is under way:

    IDLE      nothing was asked; whatever arrives ends the connection
    WAITING   a request is being sent, or its answer is on its way; both together have `request_timeout_s`
    CLOSED    for good, with the reason of the first failure

The reader stays set from the first moment to the last, so that a request costs no change of the selector, and so that a
connection whose other end goes away is found out while it is idle.

Answers are received into one buffer per connection, used again for every answer, because the page faults of fresh
megabytes cost more than receiving them. It grows to what an answer needs, by powers of two up to the largest answer that
is accepted, and shrinks when a hundred answers in a row needed no more than a quarter of it.

`Peers` and `PeerConnection` are what replication asks of all this, so that a simulator can stand in for sockets.
Everything runs on the event loop's thread.
"""

from __future__ import annotations

import asyncio
import base64
import logging
import mmap
import os
import random
import ssl
import struct
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor
from typing import TYPE_CHECKING, Final, Protocol

from strandline_broker.errors import DecodeError, ErrorCode
from strandline_broker.net.tls import TlsScratch, TlsStream
from strandline_broker.seams.disk import Buffer
from strandline_broker.seams.network import Network, Stream
from strandline_broker.wire.apis import ApiKey, request_header_version, response_header_version
from strandline_broker.wire.primitives import INT32, encode_string, skip_tagged_fields
from strandline_broker.wire.sasl import (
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

logger = logging.getLogger(__name__)

SMALLEST_BYTES: Final = 64 * 1024
ANSWERS_TO_SHRINK: Final = 100
_PREFIX_BYTES: Final = 4
_pack_header = struct.Struct(">ihhi").pack
_HEADER_BYTES = 8  # of the frame: key, version, correlation id
_BODY_WITHOUT_TAGS = 8  # where an answer's body begins: behind the length and the correlation id
_unpack_int32 = INT32.unpack_from
# A large answer is received in several pieces per turn of the loop, but not so many that nobody else gets a turn.
_RECVS_PER_WAKEUP = 8
_CORRELATION_IDS = 0x7FFFFFFF

# Of a server that has not proven anything yet.
_MAX_LOGIN_ANSWER_BYTES = 16 * 1024
# As Kafka's maximum, 7 ms of CPU: who asks for more is no broker of ours.
_MAX_ITERATIONS = 16_384
_MAX_CACHED_KEYS = 64
# When brokers log in again, as a share of the session.
_LOG_IN_AGAIN = (0.7, 0.9)
_MAX_MESSAGE_CHARACTERS = 200


class PeerError(Exception):
    """The connection broke, was refused, timed out, or the answer made no sense; connect again later."""


class TokenRefused(PeerError):  # noqa: N818 - what happened, not what is wrong with us
    """The other broker has another token."""


class PeerConnection(Protocol):
    """A connection to one broker, which has authenticated us and has proven itself."""

    async def request(self, api_key: ApiKey, version: int, body: bytes) -> memoryview:
        """Send one request and return the body of its answer; one request at a time.

        The body begins after the response header: the correlation id is checked, the header's tagged fields are skipped.
        It is valid until the next request on this connection, and writable. Raises PeerError, after which, as after a
        cancellation, the connection is of no use.
        """
        ...

    def close(self) -> None:
        """End the connection; idempotent. A request under way ends with PeerError."""
        ...


class Peers(Protocol):
    """Where connections to other brokers come from."""

    async def connect(self, host: str, port: int, certificate: str = "") -> PeerConnection:
        """Return a connection that is open and authenticated. Raises PeerError.

        `certificate` is what the broker there announces (DER in base64), empty if it does not encrypt.
        """
        ...


class PeerTls(Protocol):
    """How connections to other brokers are encrypted."""

    @property
    def client_context(self) -> ssl.SSLContext:
        """Shows our certificate, and accepts any: `SocketPeers` compares it."""
        ...

    def look_again(self) -> None:
        """Hear that a broker has another certificate than it announces, or does not know ours."""
        ...


class SocketPeers:
    """Connects over the network, and logs in."""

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
    ) -> None:
        """`tokens` returns those that count at the moment, newest first: two after a rotation. `executor` derives keys.

        `client_id` is for others' logs. `connect_timeout_s` covers connecting and authentication, `request_timeout_s` one
        request from its first byte out to the last byte in. An answer above `max_response_bytes` ends its connection.
        Without `tls` nothing is encrypted, whatever others announce.
        """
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
        self._keys: dict[tuple[str, bytes, int], ClientKeys] = {}

    async def connect(self, host: str, port: int, certificate: str = "") -> SocketPeerConnection:
        """See `Peers.connect`."""
        name = f"broker at {host}:{port}"
        try:
            async with asyncio.timeout(self._connect_timeout_s):
                return await self._connect(name, host, port, certificate)
        except TimeoutError:
            raise PeerError(f"{name}: not connected within {self._connect_timeout_s:g} s") from None
        except OSError as error:
            # asyncio's own text says "Connect call failed" whatever happened; those of name resolution are negative.
            number = error.errno or 0
            reason = os.strerror(number) if number > 0 else error.strerror or error
            raise PeerError(f"{name}: {reason}") from error

    async def _connect(self, name: str, host: str, port: int, certificate: str) -> SocketPeerConnection:
        newest, *former = self._tokens()
        try:
            return await self._connect_by(newest, name, host, port, certificate)
        except TokenRefused:
            if not former:
                raise
            # The new token has not reached that broker yet.
            return await self._connect_by(former[0], name, host, port, certificate)

    async def _connect_by(
        self, token: str, name: str, host: str, port: int, certificate: str
    ) -> SocketPeerConnection:
        stream: Stream = await self._network.connect(host, port)
        if certificate and self._tls is not None:
            stream = await self._encrypt(self._tls, name, host, stream, certificate)
        try:
            connection = SocketPeerConnection(
                stream,
                name,
                client_id=self._client_id,
                request_timeout_s=self._request_timeout_s,
                max_response_bytes=_MAX_LOGIN_ANSWER_BYTES,
                buffer_bytes=self._max_response_bytes,
            )
        except BaseException:
            stream.close()
            raise

        async def log_in_again() -> None:
            # With what that broker knows, as long as that counts.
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
        connection.log_in_again = log_in_again
        connection.max_response_bytes = self._max_response_bytes
        return connection

    async def _encrypt(self, tls: PeerTls, name: str, host: str, raw: Stream, certificate: str) -> TlsStream:
        """Return the stream with TLS on top, once the other side has shown that the key of `certificate` is its own."""
        loop = asyncio.get_running_loop()
        if self._scratch is None:
            self._scratch = TlsScratch()
        stream = TlsStream(raw, tls.client_context, self._scratch, loop, server_hostname=host)
        done: asyncio.Future[OSError | None] = loop.create_future()
        try:
            stream.handshake(done.set_result)
            error = await done
            if error is not None:
                raise PeerError(f"{name}: no TLS: {error}")
            if base64.b64encode(stream.peer_certificate_bytes).decode() != certificate:
                tls.look_again()
                raise PeerError(
                    f"{name}: it has another certificate than its Lease names, so it is not that broker, or the Lease has "
                    "just changed"
                )
        except BaseException:
            stream.close()
            raise
        return stream

    async def _authenticate(self, name: str, connection: SocketPeerConnection, token: str) -> None:
        # Here, because a broker that talks to no other pays for no cryptography.
        from strandline_broker.security.scram import ScramRefused

        try:
            await self._log_in(name, connection, token)
        except (DecodeError, ScramRefused) as error:
            raise PeerError(f"{name}: {error}") from error

    async def _log_in(self, name: str, connection: SocketPeerConnection, token: str) -> None:
        from strandline_broker.security.scram import ScramClient
        from strandline_broker.security.users import BROKER_MECHANISM, BROKER_USER

        login = ScramClient(BROKER_MECHANISM, BROKER_USER, self._rng, max_iterations=_MAX_ITERATIONS)
        error_code, _ = decode_sasl_handshake_response(
            await connection.request(
                ApiKey.SASL_HANDSHAKE, HANDSHAKE_VERSION, encode_sasl_handshake_request(BROKER_MECHANISM)
            )
        )
        if error_code:
            raise PeerError(f"{name}: not a listener between brokers ({_name_of(error_code)})")
        salt, iterations = login.challenged((await _exchange(name, connection, login.first())).token)
        keys = await self._keys_of(token, salt, iterations)
        answer = await _exchange(name, connection, login.final(keys))
        login.verify(answer.token)
        if answer.session_lifetime_ms > 0:
            # Not all connections at the same moment, and none too late.
            share = self._rng.uniform(*_LOG_IN_AGAIN)
            now = asyncio.get_running_loop().time()
            connection.session_ends = now + share * answer.session_lifetime_ms / 1000

    async def _keys_of(self, token: str, salt: bytes, iterations: int) -> ClientKeys:
        from strandline_broker.security.scram import derive_client_keys
        from strandline_broker.security.users import BROKER_MECHANISM

        keys = self._keys.get((token, salt, iterations))
        if keys is None:
            keys = await asyncio.get_running_loop().run_in_executor(
                self._executor, derive_client_keys, BROKER_MECHANISM, token, salt, iterations
            )
            if len(self._keys) >= _MAX_CACHED_KEYS:
                del self._keys[next(iter(self._keys))]
            self._keys[token, salt, iterations] = keys
        return keys


async def _exchange(name: str, connection: SocketPeerConnection, token: bytes) -> AuthenticateResponse:
    """Send a token and return what comes back."""
    answer = decode_sasl_authenticate_response(
        await connection.request(
            ApiKey.SASL_AUTHENTICATE, AUTHENTICATE_VERSION, encode_sasl_authenticate_request(token)
        )
    )
    if answer.error_code:
        message = (answer.error_message or _name_of(answer.error_code))[:_MAX_MESSAGE_CHARACTERS]
        raise TokenRefused(f"{name}: it does not accept our token: {message!r}")
    return answer


def _name_of(error_code: int) -> str:
    try:
        return ErrorCode(error_code).name
    except ValueError:
        return f"error {error_code}"


class SocketPeerConnection:
    """A connection over a stream. `max_response_bytes` may be raised once the other side has proven who it is."""

    __slots__ = (
        "_answer",
        "_client_id",
        "_correlation_id",
        "_failure",
        "_header_version",
        "_loop",
        "_name",
        "_request_timeout_s",
        "_stream",
        "_unsent",
        "_waiter",
        "_writing",
        "log_in_again",
        "max_response_bytes",
        "session_ends",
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
        """`name` is for errors; `buffer_bytes` bounds answers for good, `max_response_bytes` for now."""
        self.max_response_bytes = max_response_bytes
        self._stream = stream
        self._name = name
        self._client_id = encode_string(client_id)
        self._request_timeout_s = request_timeout_s
        self._loop = asyncio.get_running_loop()
        self._answer = AnswerBuffer(buffer_bytes)
        self._correlation_id = 0
        self._header_version = 0
        self._waiter: asyncio.Future[memoryview] | None = None
        self._unsent: list[Buffer] = []
        self._writing = False
        self._failure: PeerError | None = None
        self.session_ends = float("inf")
        """When, in the loop's time, `log_in_again` has to be called before the next request."""
        self.log_in_again: Callable[[], Awaitable[None]] | None = None
        stream.set_reader(self._on_readable)

    @property
    def closed(self) -> bool:
        """Whether the connection is of no use any more."""
        return self._failure is not None

    async def request(self, api_key: ApiKey, version: int, body: bytes) -> memoryview:
        """See `PeerConnection.request`."""
        if self.log_in_again is not None and self._loop.time() >= self.session_ends:
            self.session_ends = float("inf")  # what it sends comes through here, too
            await self.log_in_again()
        if self._failure is not None:
            raise PeerError(str(self._failure))
        if self._waiter is not None:
            raise RuntimeError(f"{self._name}: a request is under way already")
        self._answer.begin()
        self._correlation_id = correlation_id = (self._correlation_id + 1) & _CORRELATION_IDS
        self._header_version = response_header_version(api_key, version)
        tail = self._client_id
        if request_header_version(api_key, version) >= 2:
            tail += b"\0"
        size = _HEADER_BYTES + len(tail) + len(body)
        waiter: asyncio.Future[memoryview] = self._loop.create_future()
        self._waiter = waiter
        timer = self._loop.call_later(self._request_timeout_s, self._too_late)
        try:
            self._unsent = [_pack_header(size, api_key, version, correlation_id) + tail, body]
            self._send()
            return await waiter
        except asyncio.CancelledError:
            self._fail("a request was given up")
            raise
        finally:
            timer.cancel()
            self._waiter = None

    def close(self) -> None:
        """See `PeerConnection.close`."""
        self._fail("closed by us")

    # --- sending ------------------------------------------------------------------------------------------------------

    def _on_writable(self) -> None:
        try:
            self._send()
        except Exception as error:  # noqa: BLE001 - it ends with the connection that it concerns
            self._fail_unforeseen(error)

    def _send(self) -> None:
        """Send what the stream takes; the rest when it takes more."""
        parts = self._unsent
        try:
            while parts:
                sent = self._stream.send(parts)
                while parts and sent >= len(parts[0]):
                    sent -= len(parts[0])
                    del parts[0]
                if sent:
                    parts[0] = memoryview(parts[0])[sent:]
        except (BlockingIOError, InterruptedError):
            pass  # the writer callback goes on
        except OSError as error:
            self._fail(f"sending failed: {error}")
            return
        waiting = bool(parts)
        if waiting != self._writing:
            self._writing = waiting
            self._stream.set_writer(self._on_writable if waiting else None)

    # --- receiving ----------------------------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        try:
            self._receive()
        except DecodeError as error:
            self._fail(str(error))
        except OSError as error:
            self._fail(_why_not_received(error))
        except Exception as error:  # noqa: BLE001 - it ends with the connection that it concerns
            self._fail_unforeseen(error)

    def _receive(self) -> None:
        answer = self._answer
        waiter = self._waiter
        if waiter is None or waiter.done():
            # Into memory of its own: a view of the last answer may still be in use.
            try:
                count = self._stream.recv_into(memoryview(bytearray(1)))
            except (BlockingIOError, InterruptedError):
                return
            self._fail("it sent something unasked" if count else "closed by the other side")
            return
        for _ in range(_RECVS_PER_WAKEUP):
            room = answer.room()
            try:
                count = self._stream.recv_into(room)
            except (BlockingIOError, InterruptedError):
                return
            if count == 0:
                self._fail("closed by the other side")
                return
            answer.received(count, self.max_response_bytes)
            if answer.complete:
                waiter.set_result(self._body(answer.view[: answer.need]))
                return
            if count < len(room):
                return  # that was all for now

    def _body(self, frame: memoryview) -> memoryview:
        """Check the header of an answer and return what follows it. Raises DecodeError."""
        if self._unsent:
            raise DecodeError("an answer to a request that was not sent yet")
        (correlation_id,) = _unpack_int32(frame, 4)
        if correlation_id != self._correlation_id:
            raise DecodeError(
                f"the answer to request {correlation_id}, where {self._correlation_id} was asked"
            )
        if not self._header_version:
            return frame[_BODY_WITHOUT_TAGS:]
        if len(frame) == _BODY_WITHOUT_TAGS:
            raise DecodeError("an answer without a header")
        if frame[_BODY_WITHOUT_TAGS] == 0:
            return frame[_BODY_WITHOUT_TAGS + 1 :]
        try:
            return frame[skip_tagged_fields(frame, _BODY_WITHOUT_TAGS) :]
        except IndexError as error:
            raise DecodeError(f"malformed response header: {error}") from error

    # --- the end ------------------------------------------------------------------------------------------------------

    def _too_late(self) -> None:
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            self._fail(f"no answer within {self._request_timeout_s:g} s")

    def _fail_unforeseen(self, error: Exception) -> None:
        logger.error("talking to %s failed", self._name, exc_info=error)
        self._fail(f"{type(error).__name__}: {error}")

    def _fail(self, reason: str) -> None:
        if self._failure is not None:
            return
        self._failure = PeerError(f"{self._name}: {reason}")
        self._stream.close()
        self._unsent = []
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_exception(PeerError(str(self._failure)))


def _why_not_received(error: OSError) -> str:
    # With TLS 1.3, whoever connects hears only after the handshake that its certificate is refused.
    if isinstance(error, ssl.SSLError) and error.reason == "TLSV1_ALERT_UNKNOWN_CA":
        return "it does not know our certificate: it has not seen our newest Lease yet, or it belongs to another cluster"
    return f"receiving failed: {error}"


class AnswerBuffer:
    """Bytes [0, `end`) of `view` were received; `need` is the size of the answer with its length prefix, or 0."""

    __slots__ = ("_answers", "_largest", "_limit", "end", "need", "view")

    def __init__(self, max_answer_bytes: int) -> None:
        self._limit = max_answer_bytes
        self._answers = 0
        self._largest = 0
        self.view = _allocate(SMALLEST_BYTES)
        self.end = 0
        self.need = 0

    @property
    def capacity(self) -> int:
        """Bytes that it takes now."""
        return len(self.view)

    @property
    def complete(self) -> bool:
        """Whether a whole answer is here."""
        return 0 < self.need <= self.end

    def begin(self) -> None:
        """Forget the last answer, whose views die now, and expect the next one."""
        if self.need:
            self._largest = max(self._largest, self.need)
            self._answers += 1
            if self._answers >= ANSWERS_TO_SHRINK:
                if len(self.view) > SMALLEST_BYTES and self._largest * 4 <= len(self.view):
                    self.view = _allocate(_capacity_for(self._largest))
                self._answers = self._largest = 0
        self.end = self.need = 0

    def room(self) -> memoryview:
        """Return where the next bytes go; never empty while the answer is not complete."""
        return self.view[self.end : self.need] if self.need else self.view[self.end :]

    def received(self, count: int, limit: int) -> None:
        """Take note of `count` more bytes; `limit` bounds the answer, without its prefix.

        Raises DecodeError for a length that nobody should send, and for bytes behind the answer.
        """
        self.end += count
        if not self.need:
            if self.end < _PREFIX_BYTES:
                return
            (size,) = _unpack_int32(self.view, 0)
            if not _PREFIX_BYTES <= size <= min(limit, self._limit):
                raise DecodeError(
                    f"an answer of {size} bytes, where at most {min(limit, self._limit)} are taken"
                )
            self.need = size + _PREFIX_BYTES
            if self.need > len(self.view):
                self._grow()
        if self.end > self.need:
            raise DecodeError(f"{self.end - self.need} bytes behind an answer that nothing was asked after")

    def _grow(self) -> None:
        grown = _allocate(_capacity_for(self.need))
        grown[: self.end] = self.view[: self.end]
        self.view = grown


def _capacity_for(size: int) -> int:
    """Return the smallest power of two that holds `size` bytes, and not less than the smallest buffer."""
    return max(SMALLEST_BYTES, 1 << (size - 1).bit_length())


def _allocate(capacity: int) -> memoryview:
    # An anonymous mapping: page-aligned, pages appear as they are touched and go back to the system at the end.
    return memoryview(mmap.mmap(-1, capacity))
