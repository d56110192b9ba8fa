"""The SASL state machine of one connection, including re-authentication.

A client first names its mechanism in a SaslHandshake request. It then sends *tokens*, the opaque messages of that
mechanism, which an `Exchange` evaluates. `SaslSession` enforces this order and tells the caller what to respond. A
session can have a limited lifetime, and the client must then authenticate again on the same connection before it
expires.

    NEW ----------handshake v1----------> TOKENS ------success------> AUTHENTICATED
     |                                      ^                          |
     |                                      +---handshake (KIP-368)----+   only if the session expires
     +------------handshake v0----------> RAW_TOKENS (tokens without Kafka's headers; then the same)

    any state, on a failure -> FAILED: the caller waits for
    `connection.failed.authentication.delay.ms`, responds and closes

An expired session is not closed by a timer. The caller checks `expired` and closes the connection at the next request that
is not a handshake. During re-authentication, only tokens are accepted.

The state machine is pure. The caller supplies the time (monotonic seconds) and acts on the results.

Source: KIP-43, KIP-152, KIP-368; Kafka's `SaslServerAuthenticator`, `KafkaChannel.maybeBeginServerReauthentication`.
"""

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from strandline_broker.security.exchange import (
    OAUTHBEARER,
    PLAIN,
    Challenge,
    Check,
    Exchange,
    Failure,
    Success,
)
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    import random

    from strandline_broker.security.oauth import Verifier
    from strandline_broker.security.users import Users

_REAUTHENTICATION_INTERVAL_S: Final = 1.0
"""The minimum time between two re-authentications of a connection."""
_MAX_REPORTED_LIFETIME_S: Final = 1 << 30
"""About 34 years, which fits into 64 bits even if a client converts it to nanoseconds."""


class SessionState(Enum):
    """The states in the module's diagram."""

    NEW = auto()
    TOKENS = auto()
    RAW_TOKENS = auto()
    AUTHENTICATED = auto()
    FAILED = auto()


@dataclass(frozen=True)
class HandshakeResult:
    """The response to a SaslHandshake."""

    error: ErrorCode
    mechanisms: Sequence[str] = ()
    closing: str | None = None
    """The reason to close the connection, or None to keep it open."""


@dataclass(frozen=True)
class TokenResult:
    """The response to a token."""

    error: ErrorCode = ErrorCode.NONE
    message: str | None = None
    token: bytes = field(default=b"", repr=False)
    session_lifetime_ms: int = 0
    """The time until the session expires, or 0 if it never does."""
    closing: str | None = None
    """The reason to close the connection, or None to keep it open."""


class SaslSession:
    """The SASL state of one connection.

    `new_exchange` creates the exchange for an enabled mechanism. If `max_reauth_ms` is 0, a session expires only when its
    credential does, as an OAuth token can.
    """

    __slots__ = (
        "_exchange",
        "_expires_at",
        "_max_reauth_ms",
        "_mechanism",
        "_mechanisms",
        "_new_exchange",
        "_reauthentication_began",
        "name",
        "rejected_name",
        "state",
    )

    def __init__(
        self, mechanisms: Sequence[str], new_exchange: Callable[[str], Exchange], max_reauth_ms: int = 0
    ) -> None:
        self._mechanisms = mechanisms
        self._new_exchange = new_exchange
        self._max_reauth_ms = max_reauth_ms
        self._mechanism = ""
        # The authentication in progress. None before the handshake and after the final outcome.
        self._exchange: Exchange | None = None
        # Infinite before the first authentication, and for a session that never expires.
        self._expires_at = math.inf
        self._reauthentication_began = float("-inf")
        self.state = SessionState.NEW
        self.name: str | None = None
        """The authenticated user's name. Re-authentication cannot change it."""
        self.rejected_name: str | None = None
        """The existing user as whom the client failed to authenticate."""

    @property
    def never_expires(self) -> bool:
        """Whether the client is authenticated for as long as the connection lasts."""
        return self.state is SessionState.AUTHENTICATED and self._expires_at == math.inf

    @property
    def mechanism(self) -> str:
        """The mechanism of the last handshake."""
        return self._mechanism

    def expired(self, now: float) -> bool:
        """Return whether the session has expired, so that only a handshake may follow."""
        return now > self._expires_at

    def handshake(self, mechanism: str, *, version: int, now: float) -> HandshakeResult:
        """Process a SaslHandshake. After version 0, the client sends raw tokens."""
        if self.state is SessionState.AUTHENTICATED:
            if not self._may_authenticate_again(now):
                return HandshakeResult(ErrorCode.ILLEGAL_SASL_STATE)
            self._reauthentication_began = now
        elif self.state is not SessionState.NEW:
            self.state = SessionState.FAILED
            return HandshakeResult(
                ErrorCode.ILLEGAL_SASL_STATE, closing="a SASL handshake where a token was expected"
            )
        if mechanism not in self._mechanisms:
            self.state = SessionState.FAILED
            closing = f"the SASL mechanism {mechanism[:100]!r} is not one of {', '.join(self._mechanisms)}"
            return HandshakeResult(ErrorCode.UNSUPPORTED_SASL_MECHANISM, self._mechanisms, closing)
        is_reauthentication = self.name is not None
        if is_reauthentication and mechanism != self._mechanism:
            text = (
                f"SASL mechanism '{mechanism}' requested by client is not supported for re-authentication of "
                f"mechanism '{self._mechanism}'"
            )
            # As in Kafka, the handshake succeeds and the first token fails.
            self._exchange = _FailingExchange(text)
        else:
            self._mechanism = mechanism
            self._exchange = self._new_exchange(mechanism)
        self.state = SessionState.TOKENS if version > 0 else SessionState.RAW_TOKENS
        return HandshakeResult(ErrorCode.NONE, self._mechanisms)

    def _may_authenticate_again(self, now: float) -> bool:
        session_expires = self._expires_at < math.inf
        return session_expires and now - self._reauthentication_began >= _REAUTHENTICATION_INTERVAL_S

    def token(self, token: bytes, *, now: float) -> TokenResult | Check:
        """Process a token. If the result is a `Check`, run it and pass its outcome to `checked`."""
        if self.state is SessionState.AUTHENTICATED:
            message = "SaslAuthenticate request received after successful authentication"
            return TokenResult(ErrorCode.ILLEGAL_SASL_STATE, message)
        if self._exchange is None:
            self.state = SessionState.FAILED
            message = "SaslAuthenticate request received without a SASL handshake"
            return TokenResult(
                ErrorCode.ILLEGAL_SASL_STATE, message, closing="a token without a SASL handshake"
            )
        outcome = self._exchange.step(token)
        match outcome:
            case Challenge():
                return TokenResult(token=outcome.token)
            case Check():
                return outcome
            case _:
                return self.checked(outcome, now=now)

    def checked(self, outcome: Success | Failure, *, now: float) -> TokenResult:
        """Complete the authentication with the final outcome of its exchange, and return the response to the client.

        A re-authentication fails if it names another user than the one that the connection already has.
        """
        self._exchange = None
        if isinstance(outcome, Failure):
            return self._fail(outcome)
        if self.name is not None and self.name != outcome.name:
            reason = f"{outcome.name!r} authenticates on a connection of {self.name!r}"
            message = f"Cannot change principals during re-authentication from User.{self.name}: User.{outcome.name}"
            return self._fail(Failure(reason, message, outcome.name))
        return self._succeed(outcome, now)

    def _fail(self, failure: Failure) -> TokenResult:
        self.state = SessionState.FAILED
        self.rejected_name = failure.name
        attempt = "authentication" if self.name is None else "re-authentication"
        message = failure.message or (
            f"Authentication failed during {attempt} due to invalid credentials with SASL mechanism {self._mechanism}"
        )
        closing = f"{attempt} failed with SASL mechanism {self._mechanism}: {failure.reason}"
        return TokenResult(ErrorCode.SASL_AUTHENTICATION_FAILED, message, closing=closing)

    def _succeed(self, success: Success, now: float) -> TokenResult:
        self.state = SessionState.AUTHENTICATED
        self.name = success.name
        lifetime_s = success.lifetime_s
        if self._max_reauth_ms:
            lifetime_s = min(lifetime_s, self._max_reauth_ms / 1000)
        self._expires_at = now + lifetime_s
        return TokenResult(token=success.token, session_lifetime_ms=_reported_lifetime_ms(lifetime_s))


def _reported_lifetime_ms(lifetime_s: float) -> int:
    """Return a lifetime for the response. A finite one is at least 1 ms, because 0 means that it never ends."""
    if lifetime_s == math.inf:
        return 0
    lifetime_ms = int(min(lifetime_s, _MAX_REPORTED_LIFETIME_S) * 1000)
    return max(lifetime_ms, 1)


class _FailingExchange:
    """An exchange that fails at its first token, with a given message.

    A handshake response has no field for a message, so this class postpones a failure until the client can be told why.
    """

    __slots__ = ("_message",)

    def __init__(self, message: str) -> None:
        self._message = message

    def step(self, token: bytes, /) -> Failure:
        del token
        return Failure(self._message, self._message)


def new_exchange(
    mechanism: str,
    users: Users,
    rng: random.Random,
    verifier: Verifier | None = None,
    now: Callable[[], float] = time.time,
) -> Exchange:
    """Start an authentication with one of `MECHANISMS`.

    `verifier` checks OAuth tokens; without it, all tokens are rejected. `now` returns seconds since the epoch.
    """
    # Each mechanism is imported on first use, so that a broker does not load those that it does not need.
    if mechanism == OAUTHBEARER:
        if verifier is None:
            return _FailingExchange(
                "Authentication failed: the keys of the token issuer are not known yet, try again"
            )
        from strandline_broker.security.oauth import OAuthExchange

        return OAuthExchange(verifier, now)
    from strandline_broker.security.plain import PlainExchange
    from strandline_broker.security.scram import ScramExchange
    from strandline_broker.security.users import ScramMechanism

    if mechanism == PLAIN:
        return PlainExchange(users)
    return ScramExchange(ScramMechanism(mechanism), users, rng)
