"""Authenticates the connections of SASL listeners, and keeps their requests from the handlers until they succeed.

`security.session` has the SASL state machine, which does no I/O. This module adds the timers, threads and responses. A
broker's `SaslAuthenticator` gives each new connection a *gate* (`SaslGate`), which is stored as the connection's `context`:

1. `api.dispatch` shows each frame to the gate. The gate lets ApiVersions, SaslHandshake and SaslAuthenticate through, and
   closes the connection after any other request.
2. The client chooses a mechanism with SaslHandshake.
3. Client and broker exchange *tokens*, the messages of that mechanism, in SaslAuthenticate requests. After SaslHandshake v0
   they exchange *raw tokens* instead, which have no Kafka header, so the gate handles those frames itself.
4. On success, the connection gets its principal and the gate is removed. If the session can expire, the gate stays and
   closes the connection at its first request after the expiry, unless that request starts a re-authentication.

Unauthenticated clients must not be able to exhaust the broker:

- They may send only small requests, and only for a limited time. As in Kafka, they may send ApiVersions once, or twice if
  the first request had an unsupported version.
- A *check* verifies a password of the mechanism PLAIN by deriving a key from it. That takes milliseconds, so it runs in a
  thread while the connection waits. If too many checks are queued, the connection is closed without a response, because
  clients retry after a disconnect but not after an authentication error.
- The response to a failed attempt is delayed, which slows down password guessing.
"""

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from strandline_broker.net.buffers import Response
from strandline_broker.net.connection import Connection, Pending
from strandline_broker.net.limits import LOGIN_FRAME_BYTES
from strandline_broker.net.metrics import CloseReason
from strandline_broker.security.exchange import OAUTHBEARER, Check, Failure, Success
from strandline_broker.security.session import SaslSession, SessionState, TokenResult, new_exchange
from strandline_broker.security.users import Users
from strandline_protocol.apis import KAFKA_RANGES, ApiKey, RequestHeader
from strandline_protocol.primitives import INT32
from strandline_protocol.sasl import encode_sasl_authenticate_response, encode_sasl_handshake_response

if TYPE_CHECKING:
    from strandline_broker.seams.clock import Clock
    from strandline_broker.security.oauth import Verifier

logger = logging.getLogger(__name__)

_HANDSHAKE: Final = int(ApiKey.SASL_HANDSHAKE)
_API_VERSIONS: Final = int(ApiKey.API_VERSIONS)
_SASL_API_KEYS: Final = frozenset((_HANDSHAKE, int(ApiKey.SASL_AUTHENTICATE)))
_MAX_API_VERSIONS_VERSION: Final = next(
    known.max_version for known in KAFKA_RANGES if known.key is ApiKey.API_VERSIONS
)
_ANONYMOUS: Final = "User:ANONYMOUS"
# Time that a client has to read the error response before its connection is closed.
_DRAIN_TIMEOUT_S: Final = 5.0

_Encode = Callable[[TokenResult], bytes | None]
"""Encodes the response to a token, or returns None if the client gets no response."""


@dataclass(frozen=True, kw_only=True)
class SaslSettings:
    """Limits of SASL authentication. Kafka's setting names are in parentheses."""

    max_receive_bytes: int = LOGIN_FRAME_BYTES
    """Largest request before authentication (sasl.server.max.receive.size)."""
    timeout_ms: int = 30_000
    """Time allowed between connecting and completing authentication."""
    failure_delay_ms: int = 100
    """Delay before the response to a failed attempt (connection.failed.authentication.delay.ms)."""
    max_reauth_ms: int = 0
    """Session lifetime, or 0 for unlimited (connections.max.reauth.ms)."""
    max_waiting_checks: int = 100
    """Most key derivations that may be queued, at a few milliseconds each. One address may use half of the queue."""


class SaslAuthenticator:
    """Creates the gates of a broker's connections, and holds what they share: users, settings and the queue of checks."""

    def __init__(
        self,
        settings: SaslSettings,
        users: Callable[[], Users],
        *,
        clock: Clock,
        rng: random.Random,
        executor: Executor,
        verifier: Callable[[], Verifier | None] = lambda: None,
    ) -> None:
        """Create the authenticator on the running event loop.

        `users` and `verifier` are functions, because the users and the verifier of OAuth tokens can change while the broker
        runs. `verifier` returns None if there is none. `executor` runs the password checks.
        """
        self.settings = settings
        self.users = users
        self.clock = clock
        self.rng = rng
        self.executor = executor
        self.verifier = verifier
        self.loop = asyncio.get_running_loop()
        self.checks = 0
        """Number of queued or running key derivations."""
        self.checks_from: Counter[str] = Counter()
        """Number of queued or running key derivations per client address."""

    def guard(self, connection: Connection, mechanisms: Sequence[str]) -> None:
        """Restrict a new connection to authentication requests until it has authenticated."""
        connection.principal = _ANONYMOUS
        connection.context = SaslGate(self, connection, mechanisms)
        if OAUTHBEARER in mechanisms:
            connection.http = partial(self._handle_http, connection)

    def count_check(self, address: str) -> None:
        """Count a key derivation that is about to be queued for a client address."""
        self.checks += 1
        self.checks_from[address] += 1

    def release_check(self, address: str) -> None:
        """Stop counting a key derivation that has finished or was cancelled."""
        self.checks -= 1
        self.checks_from[address] -= 1
        if not self.checks_from[address]:
            del self.checks_from[address]

    def _handle_http(self, connection: Connection, request: bytes) -> bytes | None:
        """Respond to an HTTP request for an OAuth token, which a listener with OAUTHBEARER accepts on its Kafka port.

        `request` holds the bytes received so far. The result is None while the request is incomplete.
        """
        from strandline_broker.security.oauth import handle_token_request

        on_rejected = partial(connection.record_failed_authentication, "token request")
        return handle_token_request(request, self.verifier(), self.clock.now_ms() / 1000, on_rejected)


class SaslGate:
    """Decides which requests one connection may send, and takes the connection through its authentication.

    A method that handles a frame returns the response, a `Pending` if the response follows later, or None if there is no
    response. Creating a gate lowers the connection's request size limit and starts the authentication timeout.
    """

    __slots__ = (
        "_api_versions_left",
        "_authenticator",
        "_check",
        "_connection",
        "_max_frame_bytes",
        "_session",
        "_timer",
    )

    def __init__(
        self, authenticator: SaslAuthenticator, connection: Connection, mechanisms: Sequence[str]
    ) -> None:
        settings = authenticator.settings
        self._authenticator = authenticator
        self._connection = connection
        self._check: asyncio.Future[Success | Failure] | None = None
        """The key derivation that is queued or running."""
        self._api_versions_left = 2
        """How many more ApiVersions requests the connection may send before it authenticates."""
        # The listener's normal limit, which applies again after authentication.
        self._max_frame_bytes = connection.max_frame_bytes
        connection.require_authentication()
        connection.max_frame_bytes = min(connection.max_frame_bytes, settings.max_receive_bytes)
        self._session = SaslSession(
            mechanisms,
            lambda mechanism: new_exchange(
                mechanism,
                authenticator.users(),
                authenticator.rng,
                authenticator.verifier(),
                lambda: authenticator.clock.now_ms() / 1000,
            ),
            settings.max_reauth_ms,
        )
        self._timer = authenticator.loop.call_later(settings.timeout_ms / 1000, self._on_timeout)
        """The authentication timeout or, after a failure, the delay of the response."""

    # --- called by api.dispatch --------------------------------------------------------------------------------------

    def intercepts(self, frame: memoryview) -> bool:
        """Return whether a frame must go to `handle_intercepted` instead of a handler.

        Call this once per frame, because it also counts the ApiVersions requests before authentication.
        """
        state = self._session.state
        if state is SessionState.AUTHENTICATED:
            # An expired session may only start a re-authentication.
            return self._session.expired(self._now()) and _api_key(frame) != _HANDSHAKE
        if state is SessionState.NEW and _api_key(frame) == _API_VERSIONS and self._api_versions_left:
            if _api_version(frame) <= _MAX_API_VERSIONS_VERSION:
                self._api_versions_left = 0  # this request succeeds, so the client needs no second one
            else:
                self._api_versions_left -= 1  # the client may retry with a supported version
            return False
        return state is SessionState.RAW_TOKENS or _api_key(frame) not in _SASL_API_KEYS

    def handle_intercepted(self, frame: memoryview) -> Response | Pending | None:
        """Handle an intercepted frame, which is either a raw token or a request that is not allowed in this state."""
        session = self._session
        if session.state is SessionState.AUTHENTICATED:
            text = f"the session of {self._connection.principal} expired without re-authentication"
            self._connection.record_failed_authentication("SASL reauthentication", text, session.name)
            self._connection.close(text, CloseReason.SESSION_EXPIRED)
            return None
        if session.state is SessionState.RAW_TOKENS:
            return self._handle_token(bytes(frame), _encode_raw)
        pending = Pending(mute=True)
        if _api_key(frame) == _API_VERSIONS:
            text = "a second API_VERSIONS request before authentication"
        else:
            text = f"{_describe_request(_api_key(frame))} before authentication: check security.protocol of the client"
        self._fail(pending, None, CloseReason.UNAUTHENTICATED, text)
        return pending

    def closed(self) -> None:
        """Cancel the timer and any key derivation of a closed connection."""
        self._timer.cancel()
        if self._check is not None:
            self._check.cancel()

    # --- called by the SASL handlers ---------------------------------------------------------------------------------

    def handshake(self, header: RequestHeader, mechanism: str) -> Response | Pending:
        """Handle a SaslHandshake request."""
        result = self._session.handshake(mechanism, version=header.api_version, now=self._now())
        response = encode_sasl_handshake_response(header.correlation_id, result.error, result.mechanisms)
        if result.closing is None:
            return response
        pending = Pending(mute=True)
        self._fail(pending, response, CloseReason.AUTHENTICATION_FAILED, result.closing)
        return pending

    def authenticate(self, header: RequestHeader, token: bytes) -> Response | Pending | None:
        """Handle a SaslAuthenticate request."""

        def encode(result: TokenResult) -> bytes:
            return encode_sasl_authenticate_response(
                header.api_version,
                header.correlation_id,
                result.error,
                result.message,
                result.token,
                result.session_lifetime_ms,
            )

        return self._handle_token(token, encode)

    # --- token exchange ----------------------------------------------------------------------------------------------

    def _now(self) -> float:
        return self._authenticator.clock.monotonic()

    def _handle_token(self, token: bytes, encode: _Encode) -> Response | Pending | None:
        """Pass a client's token to the state machine, and then accept it, reject it or start a password check.

        `encode` builds the response, which differs between SaslAuthenticate and raw tokens.
        """
        result = self._session.token(token, now=self._now())
        if isinstance(result, Check):
            return self._start_check(result, encode)
        if result.closing is None:  # otherwise it is the reason for closing the connection
            return self._accept(result, encode)
        pending = Pending(mute=True)
        self._fail(pending, encode(result), CloseReason.AUTHENTICATION_FAILED, result.closing)
        return pending

    def _start_check(self, check: Check, encode: _Encode) -> Pending | None:
        """Verify a password in a thread, or close the connection if the queue is full."""
        authenticator = self._authenticator
        address = self._connection.peer[0]
        limit = authenticator.settings.max_waiting_checks
        from_address = authenticator.checks_from[address]
        # One address gets only half of the queue, so that a single client cannot lock out all others.
        if authenticator.checks >= limit or from_address >= limit // 2:
            text = f"{authenticator.checks} authentications are already queued, {from_address} of them from this address"
            self._connection.close(text, CloseReason.LOGIN_LIMIT)
            return None
        pending = Pending(mute=True)
        authenticator.count_check(address)

        def on_done(future: asyncio.Future[Success | Failure]) -> None:
            authenticator.release_check(address)
            self._check = None
            if not future.cancelled():
                self._finish_check(future, pending, encode)

        self._check = authenticator.loop.run_in_executor(authenticator.executor, check.run)
        self._check.add_done_callback(on_done)
        return pending

    def _finish_check(
        self, future: asyncio.Future[Success | Failure], pending: Pending, encode: _Encode
    ) -> None:
        """Pass the result of a password check to the state machine, and respond to the request that waits as `pending`."""
        error = future.exception()
        if error is not None:
            logger.error("cannot verify a password", exc_info=error)
            self._connection.close("the password could not be verified", CloseReason.HANDLER_ERROR)
            return
        result = self._session.checked(future.result(), now=self._now())
        if result.closing is None:
            pending.complete(self._accept(result, encode))
        else:
            self._fail(pending, encode(result), CloseReason.AUTHENTICATION_FAILED, result.closing)

    def _accept(self, result: TokenResult, encode: _Encode) -> bytes | None:
        """Encode the response to an accepted token, and admit the connection if the exchange is complete."""
        session = self._session
        connection = self._connection
        if session.state is SessionState.AUTHENTICATED:
            # The exchange has used the users as they were at its start, and this user may have been removed since. OAuth is
            # exempt, because the subject of a token does not have to be a known user.
            if session.mechanism != OAUTHBEARER and session.name not in self._authenticator.users():
                text = f"user {session.name!r} was removed"
                connection.record_failed_authentication("SASL", text, session.name)
                connection.close(text, CloseReason.USER_REMOVED)
                return None
            self._timer.cancel()
            connection.mark_authenticated()
            connection.max_frame_bytes = self._max_frame_bytes
            connection.principal = f"User:{session.name}"
            if session.never_expires:
                connection.context = None
            logger.debug("%r is %s by %s", connection, connection.principal, session.mechanism)
        return encode(result)

    def _fail(self, pending: Pending, response: bytes | None, kind: CloseReason, reason: str) -> None:
        """Record a failed authentication, and respond and close the connection after a delay.

        The delay slows down password guessing. It uses a timer, so other connections are not affected, and `pending` keeps
        this connection from sending further requests meanwhile. If `response` is None, the connection is closed without
        one.
        """
        # Record the failure now, because the client may disconnect during the delay.
        operation = "SASL" if self._session.name is None else "SASL reauthentication"
        self._connection.record_failed_authentication(operation, reason, self._session.rejected_name)
        # The detail is shown in the listener's status. `reason` is unsuitable there, because it may quote arbitrary text
        # from the client. The mechanism is safe, because it is always one that the listener offers.
        detail = self._session.mechanism
        if kind is CloseReason.AUTHENTICATION_FAILED and not detail:
            detail = "no enabled mechanism was requested"
        self._connection.note_failure(kind, detail)

        def respond_and_close() -> None:
            pending.complete(response)
            if response is None:
                self._connection.close(reason, kind)
            else:
                self._connection.drain(_DRAIN_TIMEOUT_S, kind, reason)

        self._timer.cancel()
        delay_s = self._authenticator.settings.failure_delay_ms / 1000
        self._timer = self._authenticator.loop.call_later(delay_s, respond_and_close)

    def _on_timeout(self) -> None:
        text = f"not authenticated after {self._authenticator.settings.timeout_ms} ms"
        self._connection.close(text, CloseReason.AUTHENTICATION_TIMEOUT)


def _encode_raw(result: TokenResult) -> bytes | None:
    """Encode a raw token for SaslHandshake v0. That version reports a failure only by closing the connection."""
    if result.closing is not None:
        return None
    return INT32.pack(len(result.token)) + result.token


def _api_key(frame: memoryview) -> int:
    """Return the API key of a frame without decoding it. Every request starts with its key and version, as two int16."""
    return int.from_bytes(frame[:2], signed=True)


def _api_version(frame: memoryview) -> int:
    return int.from_bytes(frame[2:4], signed=True)


def _describe_request(api_key: int) -> str:
    try:
        return f"a {ApiKey(api_key).name} request"
    except ValueError:
        return "data that is not a Kafka request"
