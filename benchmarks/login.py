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
    """The broker did not let the client in."""


class Login(NamedTuple):
    """A user. The broker's certificate is not checked: that costs nothing once a connection stands."""

    user: str
    password: str

    @property
    def properties(self) -> dict[str, str | bool]:
        """What librdkafka has to be told."""
        return {
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": MECHANISM,
            "sasl.username": self.user,
            "sasl.password": self.password,
            "enable.ssl.certificate.verification": False,
        }

    def secure(self, plain: socket.socket) -> socket.socket:
        """Return the connection with TLS and the login behind it. Raises OSError."""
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
    """Send a request and return its answer behind the correlation id, if it has no error."""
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
