"""Server and client for SCRAM-SHA-256 and SCRAM-SHA-512, which prove knowledge of a password without sending it.

    client first    n,[a=authzid],n=name,r=<client nonce>[,extensions]
    server first    r=<client nonce><server nonce>,s=<salt>,i=<iterations>
    client final    c=<base64 of the first message's header>,r=<both nonces>[,extensions],p=<proof>
    server final    v=<server signature>

Each side signs the same text: the client's first message without its header `n,[a=authzid],` (the "bare" message), the
server's first message, and the client's final message without the proof. The proof is the client key XOR the client's
signature. The server stores only a hash of the client key, so it recovers the key from the proof and compares the hashes.

`ScramExchange` is the server. It rejects channel binding (Kafka has no -PLUS mechanisms) and mandatory extensions, and
ignores other extensions. `tokenauth` always fails, because delegation tokens are not supported. An unknown user gets a fake
salt and fails at the last step, exactly like a wrong password.

Brokers use `ScramClient` to authenticate to each other:

    first() -> challenged(server first) -> final(keys) -> verify(server final)

The caller derives the keys between `challenged` and `final`, because that takes milliseconds of CPU time and the keys can
be reused for the same salt.

Both classes are pure. No `repr` or error message includes a secret.

Source: RFC 5802, RFC 7677; Kafka's `ScramSaslServer`, `ScramMessages`.
"""

import base64
import binascii
import hashlib
import hmac
import random
import re
import string
from dataclasses import dataclass, field
from typing import Final

from strandline_broker.security.exchange import Challenge, Failure, Outcome, Success
from strandline_broker.security.users import (
    MAX_ITERATIONS,
    MAX_SALT_BYTES,
    MIN_ITERATIONS,
    FoundUser,
    ScramCredential,
    ScramMechanism,
    Users,
)

MAX_TOKEN_BYTES: Final = 4096
# Brokers generate longer salts than this.
_MIN_SALT_BYTES: Final = 8
NONCE_CHARACTERS: Final = 32
_NONCE_ALPHABET: Final = string.ascii_letters + string.digits
# The header of a client that uses no channel binding and names no authorization id.
_CLIENT_HEADER: Final = "n,,"
_SERVER_EXTENSIONS: Final = r"(?:,[A-Za-z]+=[^\x00,]+)*"
_SERVER_FIRST: Final = re.compile(
    rf"r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+),s=(?P<salt>[A-Za-z0-9+/=]+),i=(?P<iterations>[1-9][0-9]{{0,8}}){_SERVER_EXTENSIONS}"
)
_SERVER_FINAL: Final = re.compile(rf"v=(?P<signature>[A-Za-z0-9+/=]+){_SERVER_EXTENSIONS}")

_OTHER_IDENTITY: Final = (
    "Authentication failed: Client requested an authorization id that is different from username"
)
# RFC 5802, section 7. Values may hold any UTF-8 but NUL, "=" and ","; nonces are printable ASCII without ",".
_SASLNAME: Final = r"(?:[^\x00=,]|=2C|=3D)+"
_EXTENSIONS: Final = r"(?P<extensions>(?:,[A-Za-z]+=[^\x00,]+)*)"
_BASE64: Final = r"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{3}=|[A-Za-z0-9+/]{2}==)?"
_CLIENT_FIRST: Final = re.compile(
    rf"(?P<header>(?P<binding>[ny]|p=[A-Za-z0-9.-]+),(?:a=(?P<identity>{_SASLNAME}))?,)"
    rf"(?P<bare>(?P<mandatory>m=[^\x00,]+,)?n=(?P<name>{_SASLNAME}),r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+){_EXTENSIONS})"
)
_CLIENT_FINAL: Final = re.compile(
    rf"(?P<unsigned>c=(?P<header>{_BASE64}),r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+){_EXTENSIONS}),p=(?P<proof>{_BASE64})"
)


class ScramExchange:
    """The broker's side of one SCRAM authentication (`exchange.Exchange`). `rng` generates the server's nonce.

    The client's first message yields a challenge, and its final message yields success or failure.
    """

    __slots__ = ("_claimed_user", "_first_messages", "_header", "_mechanism", "_nonce", "_rng", "_users")

    def __init__(self, mechanism: ScramMechanism, users: Users, rng: random.Random) -> None:
        self._mechanism = mechanism
        self._users = users
        self._rng = rng
        # The user that the client's first message names. None until that message arrives, which also sets the rest.
        self._claimed_user: FoundUser | None = None
        # The header of the client's first message. The final message must repeat it.
        self._header = ""
        # The client's nonce, followed by the server's.
        self._nonce = ""
        # The first messages of both sides, which are the beginning of the signed text.
        self._first_messages = ""

    def step(self, token: bytes, /) -> Outcome:
        """Process the client's first or final message."""
        if len(token) > MAX_TOKEN_BYTES:
            return Failure(f"a token of {len(token)} bytes")
        try:
            message = str(token, "utf-8")
        except UnicodeDecodeError:
            return Failure("a token that is not UTF-8")
        if self._claimed_user is None:
            return self._process_first(message)
        return self._process_final(message, self._claimed_user)

    def _process_first(self, message: str) -> Outcome:
        match = _CLIENT_FIRST.fullmatch(message)
        if match is None:
            return Failure("a first message that is not SCRAM")
        if match["binding"].startswith("p"):
            return Failure("the client demands channel binding, which is not supported")
        if match["mandatory"] is not None:
            return Failure("the client demands an extension that is not supported")
        name = _unescape(match["name"])
        authorization_id = match["identity"]
        if authorization_id is not None and _unescape(authorization_id) != name:
            return Failure("the authorization id differs from the user name", _OTHER_IDENTITY)
        user = self._users.find(name, self._mechanism)
        if ",tokenauth=true" in match["extensions"]:
            # The name is the id of a delegation token, which is not supported. Treat it like an unknown user, even if a
            # user has the same name.
            user = user._replace(known=False)
        self._claimed_user = user
        self._header = match["header"]
        self._nonce = match["nonce"] + "".join(self._rng.choices(_NONCE_ALPHABET, k=NONCE_CHARACTERS))
        salt = base64.b64encode(user.credential.salt).decode()
        challenge = f"r={self._nonce},s={salt},i={user.credential.iterations}"
        self._first_messages = f"{match['bare']},{challenge}"
        return Challenge(challenge.encode())

    def _process_final(self, message: str, user: FoundUser) -> Outcome:
        match = _CLIENT_FINAL.fullmatch(message)
        if match is None:
            return Failure("a final message that is not SCRAM")
        # librdkafka before 2.6.1 prepends its own nonce a second time, and Kafka accepts that. Comparing only the suffix is
        # safe, because the whole message is signed and the suffix has never been used before.
        if not match["nonce"].endswith(self._nonce):
            return Failure("the final message has the wrong nonce")
        if match["header"] != base64.b64encode(self._header.encode()).decode():
            return Failure("the final message changes the channel binding")
        signed = f"{self._first_messages},{match['unsigned']}".encode()
        credential = user.credential
        is_correct = _proves(self._mechanism, credential, signed, match["proof"])
        if not is_correct and user.former is not None:
            # During a rotation, the client may still have the previous password.
            credential = user.former
            is_correct = _proves(self._mechanism, credential, signed, match["proof"])
        signature = self._mechanism.hmac(credential.server_key, signed)
        # `known` is tested only now, so that an unknown user takes the same steps as a wrong password.
        if not (is_correct and user.known):
            return Failure(user.failure_reason(), name=user.name if user.known else None)
        return Success(user.name, b"v=" + base64.b64encode(signature))


def _proves(mechanism: ScramMechanism, credential: ScramCredential, signed: bytes, proof: str) -> bool:
    """Return whether the client's proof shows knowledge of the password (RFC 5802, section 3)."""
    stored_key = credential.stored_key
    signature = mechanism.hmac(stored_key, signed)
    try:
        proof_bytes = base64.b64decode(proof, validate=True)
    except binascii.Error:
        return False
    if len(proof_bytes) != len(signature):
        return False
    client_key = _xor(proof_bytes, signature)
    return hmac.compare_digest(mechanism.hash(client_key), stored_key)


def _xor(left: bytes, right: bytes) -> bytes:
    return bytes(a ^ b for a, b in zip(left, right, strict=True))


def _escape(name: str) -> str:
    return name.replace("=", "=3D").replace(",", "=2C")


def _unescape(name: str) -> str:
    return name.replace("=2C", ",").replace("=3D", "=")


class ScramRejected(Exception):  # noqa: N818 - an expected outcome, not a program error
    """The server's message is malformed, or the server does not know the password. Never quotes the server's message."""


@dataclass(frozen=True, slots=True)
class ClientKeys:
    """The keys that a client derives from its password."""

    client_key: bytes = field(repr=False)
    stored_key: bytes = field(repr=False)
    server_key: bytes = field(repr=False)


def derive_client_keys(mechanism: ScramMechanism, password: str, salt: bytes, iterations: int) -> ClientKeys:
    """Derive the client's keys from a password (RFC 5802, section 3, without SASLprep).

    Each iteration takes 0.4 (SHA-256) to 0.8 (SHA-512) microseconds of CPU time, with the GIL released.
    """
    salted = hashlib.pbkdf2_hmac(mechanism.hash_name, password.encode(), salt, iterations)
    client_key = mechanism.hmac(salted, b"Client Key")
    return ClientKeys(client_key, mechanism.hash(client_key), mechanism.hmac(salted, b"Server Key"))


class ScramClient:
    """The client side of one authentication. Call each method once, in the order given in the module docstring."""

    __slots__ = (
        "_bare_first",
        "_max_iterations",
        "_mechanism",
        "_nonce",
        "_server_first",
        "_server_signature",
    )

    def __init__(
        self,
        mechanism: ScramMechanism,
        name: str,
        rng: random.Random,
        *,
        max_iterations: int = MAX_ITERATIONS,
    ) -> None:
        """`rng` generates the nonce. A server that demands more than `max_iterations` is rejected."""
        self._mechanism = mechanism
        self._max_iterations = max_iterations
        # 190 random bits, in characters that every server accepts.
        self._nonce = "".join(rng.choices(_NONCE_ALPHABET, k=NONCE_CHARACTERS))
        self._bare_first = f"n={_escape(name)},r={self._nonce}"
        self._server_first = ""
        # The signature that the server must send. It is empty until `final` computes it.
        self._server_signature = b""

    def first(self) -> bytes:
        """Return the first message."""
        return (_CLIENT_HEADER + self._bare_first).encode()

    def challenged(self, token: bytes, *, any_salt: bool = False) -> tuple[bytes, int]:
        """Process the server's first message, and return the salt and iteration count. Raises ScramRejected.

        `any_salt` accepts a salt of any length, for a credential that another program has created.
        """
        match = _SERVER_FIRST.fullmatch(_checked_text(token))
        if match is None:
            raise ScramRejected("the challenge is not SCRAM")
        nonce = match["nonce"]
        extends_own_nonce = nonce.startswith(self._nonce) and len(nonce) > len(self._nonce)
        if not extends_own_nonce:
            raise ScramRejected("the challenge has the wrong nonce")
        salt = _from_base64(match["salt"])
        has_usual_length = _MIN_SALT_BYTES <= len(salt) <= MAX_SALT_BYTES
        if not (has_usual_length or any_salt):
            raise ScramRejected(f"a salt of {len(salt)} bytes")
        iterations = int(match["iterations"])
        if not MIN_ITERATIONS <= iterations <= self._max_iterations:
            raise ScramRejected(
                f"{iterations} iterations, not between {MIN_ITERATIONS} and {self._max_iterations}"
            )
        self._nonce = nonce
        self._server_first = match[0]
        return salt, iterations

    def final(self, keys: ClientKeys) -> bytes:
        """Return the final message."""
        unsigned = f"c={base64.b64encode(_CLIENT_HEADER.encode()).decode()},r={self._nonce}"
        signed = f"{self._bare_first},{self._server_first},{unsigned}".encode()
        client_signature = self._mechanism.hmac(keys.stored_key, signed)
        proof = _xor(keys.client_key, client_signature)
        self._server_signature = self._mechanism.hmac(keys.server_key, signed)
        return f"{unsigned},p={base64.b64encode(proof).decode()}".encode()

    def verify(self, token: bytes) -> None:
        """Verify the server's final message. Raises ScramRejected if the server does not know the password."""
        match = _SERVER_FINAL.fullmatch(_checked_text(token))
        if match is None:
            raise ScramRejected("the final message is not SCRAM")
        expected = self._server_signature
        if not expected or not hmac.compare_digest(_from_base64(match["signature"]), expected):
            raise ScramRejected("the server does not know the secret")


def _checked_text(token: bytes) -> str:
    """Decode a message from the server. Raises ScramRejected if it is too long or not ASCII."""
    if len(token) > MAX_TOKEN_BYTES:
        raise ScramRejected(f"a message of {len(token)} bytes")
    try:
        return str(token, "ascii")
    except UnicodeDecodeError:
        raise ScramRejected("a message that is not ASCII") from None


def _from_base64(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error:
        raise ScramRejected("a value that is not base64") from None
