"""SASL OAUTHBEARER, which authenticates a client by a token that a trusted issuer has signed.

    client first    n,[a=authzid],^A auth=Bearer <token> ^A[other=pairs ^A]^A
    server          empty response on success

^A stands for the byte 0x01. The authorization id (authzid) is optional, and must equal the name in the token.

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

import json
import logging
import re
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs

import jwt

from strandline_broker.security.exchange import Failure, Outcome, Success
from strandline_cluster.model.cluster import ADMIN_USERNAME

logger = logging.getLogger(__name__)
ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Asymmetric algorithms only, so that a party which can verify tokens cannot forge them."""
MAX_TOKEN_BYTES: Final = 16 << 10
# Only this many entries of the issuer's key set are read.
MAX_KEYS: Final = 100
MAX_NAME_BYTES: Final = 512
CLOCK_SKEW_S: Final = 30
"""How far the clocks of the issuer and the broker may differ."""
ENDPOINT_PATH: Final = "/token"
# The grant type with which a client posts a token to the token endpoint (RFC 7523).
JWT_BEARER: Final = "urn:ietf:params:oauth:grant-type:jwt-bearer"
_TIMESTAMP_LIMIT: Final = 1 << 53
"""A float represents every integer below this limit exactly."""
_MAX_LENGTH_DIGITS: Final = 9
"""Only this many digits of a Content-Length are converted to a number."""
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
    """Return the keys that can verify signatures, by key id. `document` is the issuer's JWK set, parsed from JSON.

    Symmetric keys, keys for other uses and keys that cannot be parsed are skipped. Raises ValueError if the document is
    not a JWK set, or if no key remains.
    """
    entries = document.get("keys") if isinstance(document, Mapping) else None
    if not isinstance(entries, list):
        raise ValueError("not a JWK set: it has no list of keys")
    keys_by_id = {}
    for entry in entries[:MAX_KEYS]:
        if not isinstance(entry, Mapping):
            continue
        is_for_signatures = entry.get("use", "sig") == "sig"
        is_symmetric = entry.get("kty") == "oct"
        if not is_for_signatures or is_symmetric:
            continue
        try:
            keys_by_id[str(entry.get("kid", ""))] = jwt.PyJWK(dict(entry))
        except jwt.PyJWTError as error:
            logger.info("a key of the token issuer is not understood: %s", error)
    if not keys_by_id:
        raise ValueError("the JWK set has no key for signatures")
    return keys_by_id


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
        claims = self._verify_claims(token)
        expires = _timestamp(claims, "exp")
        not_before = _timestamp(claims, "nbf")
        if expires is None:
            raise TokenRejected("the token has no expiry (exp)")
        if now >= expires + CLOCK_SKEW_S:
            raise TokenRejected(f"the token expired {now - expires:.0f} s ago")
        if not_before is not None and now < not_before - CLOCK_SKEW_S:
            raise TokenRejected(f"the token is not valid for another {not_before - now:.0f} s")
        name = claims.get(self._name_claim)
        if not isinstance(name, str) or not name or not name.isprintable():
            raise TokenRejected(f"the token's claim {self._name_claim!r} is not a valid name")
        if len(name.encode()) > MAX_NAME_BYTES:
            raise TokenRejected(f"the name in the token has more than {MAX_NAME_BYTES} bytes")
        if name == ADMIN_USERNAME:
            raise TokenRejected(f"the name {name} is reserved for the Cluster's generated administrator")
        login_rejection = self._login_rejection(name)
        if login_rejection:
            raise TokenRejected(login_rejection)
        return Identity(name, expires)

    def _verify_claims(self, token: str) -> dict[str, Any]:
        """Check the token's signature, issuer and audience, and return its claims. Raises TokenRejected."""
        try:
            key = self._select_key(jwt.get_unverified_header(token))
            # `verify` checks the time claims, because it must use the caller's clock.
            claims: dict[str, Any] = jwt.decode(
                token,
                key,
                algorithms=[key.algorithm_name],
                audience=self._audience,
                issuer=self._issuer,
                options={"verify_exp": False, "verify_nbf": False, "verify_iat": False},
            )
        except jwt.InvalidAudienceError, jwt.MissingRequiredClaimError:
            raise TokenRejected(
                f"the token is not for this cluster, whose audience is {self._audience!r}"
            ) from None
        except jwt.InvalidIssuerError:
            raise TokenRejected(f"the token is not from {self._issuer!r}") from None
        except (jwt.PyJWTError, ValueError, TypeError) as error:
            raise TokenRejected(f"the token cannot be used: {error}") from None
        return claims

    def _select_key(self, header: Mapping[str, Any]) -> jwt.PyJWK:
        """Return the key that a token's header names. Report an unknown key to the owner. Raises TokenRejected."""
        algorithm = header.get("alg")
        key_id = str(header.get("kid", ""))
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
        return key


def _timestamp(claims: Mapping[str, Any], name: str) -> float | None:
    """Return a claim in seconds since the epoch, or None if the token lacks it. Raises TokenRejected."""
    value = claims.get(name)
    if value is None:
        return None
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if not is_number or not 0 <= value < _TIMESTAMP_LIMIT:
        raise TokenRejected(f"the token's {name} is not a valid timestamp")
    return float(value)


class OAuthExchange:
    """The broker's side of one OAUTHBEARER authentication (`exchange.Exchange`).

    `now` returns seconds since the epoch, with which the token's validity period is compared.
    """

    __slots__ = ("_now", "_verifier")

    def __init__(self, verifier: Verifier, now: Callable[[], float]) -> None:
        self._verifier = verifier
        self._now = now

    def step(self, token: bytes, /) -> Outcome:
        """Process the client's only message."""
        match = _CLIENT_FIRST.fullmatch(token.decode("latin-1"))
        if match is None:
            return Failure("a first message that is not OAUTHBEARER")
        pairs = match["pairs"].removesuffix(_SEPARATOR).split(_SEPARATOR)
        values_by_key = dict(pair.split("=", 1) for pair in pairs)
        scheme, _, bearer_token = values_by_key.get("auth", "").strip().partition(" ")
        if scheme.lower() != "bearer":
            return Failure("a first message without a bearer token")
        now = self._now()
        try:
            identity = self._verifier.verify(bearer_token.strip(), now)
        except TokenRejected as error:
            return Failure(str(error), f"Authentication failed: {error}")
        authorization_id = (match["identity"] or "").replace("=2C", ",").replace("=3D", "=")
        if authorization_id not in ("", identity.name):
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
    request_line, *header_lines = head.decode("latin-1").split("\r\n")
    body_bytes = _content_length(header_lines)
    if body_bytes is None:
        return _error_response(
            HTTPStatus.LENGTH_REQUIRED, "invalid_request", "the request has no Content-Length"
        )
    if len(body) < body_bytes:
        return None
    method, _, path_and_version = request_line.partition(" ")
    path, _, _ = path_and_version.partition(" ")
    if path != ENDPOINT_PATH:
        return _error_response(
            HTTPStatus.NOT_FOUND, "invalid_request", f"the token endpoint is {ENDPOINT_PATH}"
        )
    if method != "POST":
        return _error_response(
            HTTPStatus.METHOD_NOT_ALLOWED, "invalid_request", "token requests must use POST"
        )
    form = parse_qs(body[:body_bytes].decode("latin-1"))
    return _respond_to_form(form, verifier, now, on_rejected)


def _content_length(header_lines: list[str]) -> int | None:
    """Return the length of a request's body, or None if the length is invalid or the body has a transfer encoding."""
    headers = {}
    for line in header_lines:
        name, _, value = line.partition(":")
        headers[name.strip().lower()] = value.strip()
    length = headers.get("content-length", "0")
    is_number = length.isascii() and length.isdigit()
    if "transfer-encoding" in headers or not is_number:
        return None
    return int(length[:_MAX_LENGTH_DIGITS])


def _respond_to_form(
    form: Mapping[str, list[str]], verifier: Verifier | None, now: float, on_rejected: Callable[[str], None]
) -> bytes:
    """Verify the token that a client has posted as `assertion`, and return the HTTP response."""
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
    lifetime_s = max(0, int(identity.expires - now))
    return _json_response(
        HTTPStatus.OK, {"access_token": token, "token_type": "Bearer", "expires_in": lifetime_s}
    )


def _error_response(status: HTTPStatus, error: str, description: str) -> bytes:
    return _json_response(status, {"error": error, "error_description": description})


def _json_response(status: HTTPStatus, content: Mapping[str, Any]) -> bytes:
    body = json.dumps(content).encode()
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\nConnection: close\r\n\r\n"
    )
    return head.encode() + body
