"""SASL OAUTHBEARER, which authenticates a client by a token that a trusted issuer has signed.

    client first    n,[a=authzid],^A auth=Bearer <token> ^A[other=pairs ^A]^A
    server          empty response on success

An invalid token fails immediately, with the reason. RFC 7628 first sends a JSON status for the client to acknowledge, but
not every client does so, and Kafka's protocol has its own error code and message.

A token is a JWT. Its signature, issuer, audience and validity period are checked, and its algorithm must be in
`ALGORITHMS`. **Only the audience check rejects tokens that were issued for other services.** Every Kubernetes pod has a
token for the API server that the same keys signed, and any service that receives a token could replay it here. Each cluster
must therefore have its own audience.

The session expires with the token (KIP-368). `Verifier` is pure, except that its owner replaces the keys after fetching
them.

librdkafka cannot use a token file directly. It posts the file's content to a token endpoint and authenticates with the
response (RFC 7523). `handle_token_request` implements that endpoint. It returns the submitted token if that token is valid,
so a caller gains nothing that it did not already have.

Source: RFC 7628, RFC 7519, RFC 7523, KIP-255, KIP-768; Kafka's `OAuthBearerSaslServer`.
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs

import jwt

from strandline_broker.security.exchange import Failure, Outcome, Success

logger = logging.getLogger(__name__)
ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Asymmetric algorithms only, so that a party which can verify tokens cannot forge them."""
MAX_TOKEN_BYTES: Final = 16 << 10
MAX_KEYS: Final = 100
MAX_NAME_BYTES: Final = 512
CLOCK_SKEW_S: Final = 30
ENDPOINT_PATH: Final = "/token"
JWT_BEARER: Final = "urn:ietf:params:oauth:grant-type:jwt-bearer"
_SEPARATOR: Final = "\x01"
_OTHER_IDENTITY: Final = (
    "Authentication failed: Client requested an authorization id that is different from the token's principal"
)
_CLIENT_FIRST: Final = re.compile(
    "n,(?:a=(?P<identity>(?:[^\0=,]|=2C|=3D)*))?,\x01(?P<pairs>(?:[A-Za-z]+=[\t\r\n\x20-\x7e]*\x01)+)\x01"
)


class TokenRejected(Exception):  # noqa: N818 - an expected outcome, not a program error
    """The token was rejected. The message is sent to the client and logged, and never includes the token itself."""


class Identity(NamedTuple):
    """A token's principal name, and its expiry in seconds since the epoch."""

    name: str
    expires: float


def parse_keys(document: object) -> dict[str, jwt.PyJWK]:
    """Return the signing keys of a JWK set by key id, skipping unsupported keys. Raises ValueError."""
    entries = document.get("keys") if isinstance(document, Mapping) else None
    if not isinstance(entries, list):
        raise ValueError("not a JWK set: it has no list of keys")
    found = {}
    for entry in entries[:MAX_KEYS]:
        if not isinstance(entry, Mapping) or entry.get("use", "sig") != "sig" or entry.get("kty") == "oct":
            continue
        try:
            found[str(entry.get("kid", ""))] = jwt.PyJWK(dict(entry))
        except jwt.PyJWTError as error:
            logger.info("a key of the token issuer is not understood: %s", error)
    if not found:
        raise ValueError("the JWK set has no key for signatures")
    return found


class Verifier:
    """Verifies the tokens of one issuer for one audience. The claim `name_claim` holds the principal's name."""

    def __init__(
        self,
        issuer: str,
        audience: str,
        keys: Mapping[str, jwt.PyJWK],
        *,
        name_claim: str = "sub",
        on_unknown_key: Callable[[], None] = lambda: None,
        login_rejection: Callable[[str], str] = lambda _: "",
    ) -> None:
        """`on_unknown_key` is called for a token with an unknown key id, because the issuer may have rotated its keys.

        `login_rejection` returns the reason why a principal may not authenticate, or an empty string.
        """
        assert audience, "without an audience, tokens for other services would be accepted"
        self._issuer = issuer
        self._audience = audience
        self._name_claim = name_claim
        self._on_unknown_key = on_unknown_key
        self._login_rejection = login_rejection
        self.keys = keys
        """The issuer's keys by id. Replaced as a whole when they change."""

    def verify(self, token: str, now: float) -> Identity:
        """Return the token's identity. `now` is in seconds since the epoch. Raises TokenRejected."""
        if len(token) > MAX_TOKEN_BYTES:
            raise TokenRejected(f"the token has {len(token)} bytes, more than {MAX_TOKEN_BYTES}")
        claims = self._claims(token)
        expires, begins = _time(claims, "exp"), _time(claims, "nbf")
        if expires is None:
            raise TokenRejected("the token has no expiry (exp)")
        if now >= expires + CLOCK_SKEW_S:
            raise TokenRejected(f"the token expired {now - expires:.0f} s ago")
        if begins is not None and now < begins - CLOCK_SKEW_S:
            raise TokenRejected(f"the token is not valid for another {begins - now:.0f} s")
        name = claims.get(self._name_claim)
        if not isinstance(name, str) or not name or not name.isprintable():
            raise TokenRejected(f"the token's claim {self._name_claim!r} is not a valid name")
        if len(name.encode()) > MAX_NAME_BYTES:
            raise TokenRejected(f"the name in the token has more than {MAX_NAME_BYTES} bytes")
        login_rejection = self._login_rejection(name)
        if login_rejection:
            raise TokenRejected(login_rejection)
        return Identity(name, expires)

    def _claims(self, token: str) -> dict[str, Any]:
        try:
            header = jwt.get_unverified_header(token)
            algorithm, key_id = header.get("alg"), str(header.get("kid", ""))
            if algorithm not in ALGORITHMS:
                raise TokenRejected(
                    f"the token is signed by {algorithm!r:.20}, which is not an accepted algorithm"
                )
            key = self.keys.get(key_id)
            if key is None:
                self._on_unknown_key()
                raise TokenRejected(
                    "the token is signed by a key that its issuer does not publish, or not yet: is it from another cluster?"
                )
            # `verify` checks the time claims, because it must use the caller's clock.
            claims: dict[str, Any] = jwt.decode(
                token,
                key,
                algorithms=[key.algorithm_name],
                audience=self._audience,
                issuer=self._issuer,
                options={"verify_exp": False, "verify_nbf": False, "verify_iat": False},
            )
        except (jwt.InvalidAudienceError, jwt.MissingRequiredClaimError):
            raise TokenRejected(
                f"the token is not for this cluster, whose audience is {self._audience!r}"
            ) from None
        except jwt.InvalidIssuerError:
            raise TokenRejected(f"the token is not from {self._issuer!r}") from None
        except (jwt.PyJWTError, ValueError, TypeError) as error:
            raise TokenRejected(f"the token cannot be used: {error}") from None
        return claims


def _time(claims: Mapping[str, Any], name: str) -> float | None:
    value = claims.get(name)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < 1 << 53:
        raise TokenRejected(f"the token's {name} is not a valid timestamp")
    return float(value)


class OAuthExchange:
    """See `exchange.Exchange`. `now` returns seconds since the epoch."""

    __slots__ = ("_now", "_verifier")

    def __init__(self, verifier: Verifier, now: Callable[[], float]) -> None:
        self._verifier = verifier
        self._now = now

    def step(self, token: bytes, /) -> Outcome:
        """Process the client's only message."""
        match = _CLIENT_FIRST.fullmatch(token.decode("latin-1"))
        if match is None:
            return Failure("a first message that is not OAUTHBEARER")
        pairs = dict(pair.split("=", 1) for pair in match["pairs"].split(_SEPARATOR)[:-1])
        scheme, _, value = pairs.get("auth", "").strip().partition(" ")
        if scheme.lower() != "bearer":
            return Failure("a first message without a bearer token")
        now = self._now()
        try:
            identity = self._verifier.verify(value.strip(), now)
        except TokenRejected as error:
            return Failure(str(error), f"Authentication failed: {error}")
        wanted = (match["identity"] or "").replace("=2C", ",").replace("=3D", "=")
        if wanted not in ("", identity.name):
            return Failure("the authorization id differs from the token's principal", _OTHER_IDENTITY)
        return Success(identity.name, lifetime_s=max(identity.expires - now, 0.0))


def handle_token_request(
    request: bytes, verifier: Verifier | None, now: float, on_rejected: Callable[[str], None] = lambda _: None
) -> bytes | None:
    """Return the HTTP response to a token request, or None if the request is incomplete.

    `request` holds all bytes received so far, and the caller limits its size. `now` is in seconds since the epoch.
    `on_rejected` receives the reason if the token is invalid.
    """
    head, end_of_head, body = request.partition(b"\r\n\r\n")
    if not end_of_head:
        return None
    first, *lines = head.decode("latin-1").split("\r\n")
    fields = {
        name.strip().lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)
    }
    method, _, target = first.partition(" ")
    length = fields.get("content-length", "0")
    if "transfer-encoding" in fields or not (length.isascii() and length.isdigit()):
        return _error_response(
            HTTPStatus.LENGTH_REQUIRED, "invalid_request", "the request has no Content-Length"
        )
    if len(body) < int(length[:9]):
        return None
    if target.partition(" ")[0] != ENDPOINT_PATH:
        return _error_response(
            HTTPStatus.NOT_FOUND, "invalid_request", f"the token endpoint is {ENDPOINT_PATH}"
        )
    if method != "POST":
        return _error_response(
            HTTPStatus.METHOD_NOT_ALLOWED, "invalid_request", "token requests must use POST"
        )
    form = parse_qs(body[: int(length[:9])].decode("latin-1"))
    if form.get("grant_type") != [JWT_BEARER]:
        text = f"the only supported grant_type is {JWT_BEARER}"
        return _error_response(HTTPStatus.BAD_REQUEST, "unsupported_grant_type", text)
    if verifier is None:
        text = "the keys of the token issuer are not known yet, try again"
        return _error_response(HTTPStatus.SERVICE_UNAVAILABLE, "temporarily_unavailable", text)
    token = "".join(form.get("assertion", ())).strip()
    try:
        identity = verifier.verify(token, now)
    except TokenRejected as error:
        on_rejected(str(error))
        return _error_response(HTTPStatus.BAD_REQUEST, "invalid_grant", str(error))
    seconds = max(0, int(identity.expires - now))
    return _http(HTTPStatus.OK, {"access_token": token, "token_type": "Bearer", "expires_in": seconds})


def _error_response(status: HTTPStatus, error: str, description: str) -> bytes:
    return _http(status, {"error": error, "error_description": description})


def _http(status: HTTPStatus, content: Mapping[str, Any]) -> bytes:
    body = json.dumps(content).encode()
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\nConnection: close\r\n\r\n"
    )
    return head.encode() + body
