"""Connects librdkafka and raw sockets to the secured listener, with TLS and SCRAM-SHA-512 (RFC 5802).

Like `benchmarks.requests`, this module shares no code with the product's client.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import socket
import ssl
import struct
from typing import NamedTuple

from benchmarks import requests

MECHANISM = "SCRAM-SHA-512"
_HASH = "sha512"


class LoginRefusedError(OSError):
    """The broker rejected the client's credentials."""


class Login(NamedTuple):
    """A user's credentials. The broker's certificate is not verified, because that has no cost after the handshake."""

    user: str
    password: str

    @property
    def properties(self) -> dict[str, str | bool]:
        """The librdkafka settings for this user."""
        return {
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": MECHANISM,
            "sasl.username": self.user,
            "sasl.password": self.password,
            "enable.ssl.certificate.verification": False,
        }

    def secure(self, plain: socket.socket) -> socket.socket:
        """Perform the TLS handshake, authenticate, and return the connection. Raises OSError."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        encrypted = context.wrap_socket(plain)
        _ask(encrypted, requests.sasl_handshake(MECHANISM.encode()))
        nonce = secrets.token_hex(16)
        first = f"n={self.user},r={nonce}"
        challenge = _token(_ask(encrypted, requests.sasl_authenticate(f"n,,{first}".encode()))).decode()
        said = dict(part.split("=", 1) for part in challenge.split(","))
        last = f"c=biws,r={said['r']}"
        salted = hashlib.pbkdf2_hmac(
            _HASH, self.password.encode(), base64.b64decode(said["s"]), int(said["i"])
        )
        key = hmac.digest(salted, b"Client Key", _HASH)
        signature = hmac.digest(
            hashlib.new(_HASH, key).digest(), f"{first},{challenge},{last}".encode(), _HASH
        )
        proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        final = f"{last},p={base64.b64encode(proof).decode()}"
        _token(_ask(encrypted, requests.sasl_authenticate(final.encode())))
        return encrypted


def _ask(connection: socket.socket, request: bytes) -> bytes:
    """Send a request, check its error code, and return the response after the correlation id."""
    connection.sendall(request)
    with connection.makefile("rb") as answers:
        (length,) = struct.unpack(">i", answers.read(4) or b"\0\0\0\0")
        answer = answers.read(length)[4:]
    if answer[:2] != b"\0\0":
        raise LoginRefusedError(f"the broker refused the login: {answer[2:]!r}")
    return answer


def _token(answer: bytes) -> bytes:
    at = requests.after_string(answer, 2)
    return answer[at + 4 :]
