"""Connects librdkafka and raw sockets to the secured listener, with TLS and SCRAM-SHA-512 (RFC 5802).

Like `tests.real.clients.requests`, this module shares no code with the product's client.
"""

import base64
import hashlib
import hmac
import secrets
import socket
import ssl
from functools import cache
from typing import NamedTuple

from tests.real.clients import requests

MECHANISM = "SCRAM-SHA-512"
_HASH = "sha512"
_salted_password = cache(hashlib.pbkdf2_hmac)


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
        encrypted, scram = unverified_context().wrap_socket(plain), Scram(self)
        response = _request(encrypted, scram.handshake())
        response = _request(encrypted, scram.first(response))
        scram.check(_request(encrypted, scram.final(response)))
        return encrypted


class Scram:
    """The three requests of one authentication. Each step takes the previous response without its length prefix."""

    def __init__(self, login: Login) -> None:
        self._password = login.password.encode()
        self._first_message = f"n={login.user},r={secrets.token_hex(16)}"

    def handshake(self) -> bytes:
        """Return the request that selects the mechanism."""
        return requests.sasl_handshake(MECHANISM.encode())

    def first(self, response: bytes) -> bytes:
        """Return the request with the user's name. Raises LoginRefusedError."""
        self.check(response)
        return requests.sasl_authenticate(f"n,,{self._first_message}".encode())

    def final(self, response: bytes) -> bytes:
        """Return the request with the proof. Raises LoginRefusedError."""
        self.check(response)
        # The challenge follows the correlation id, the error code, the error message and its own length.
        challenge = response[requests.after_string(response, 4 + 2) + 4 :].decode()
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        message = f"c=biws,r={fields['r']}"
        salted = _salted_password(_HASH, self._password, base64.b64decode(fields["s"]), int(fields["i"]))
        key = hmac.digest(salted, b"Client Key", _HASH)
        signed = f"{self._first_message},{challenge},{message}".encode()
        signature = hmac.digest(hashlib.new(_HASH, key).digest(), signed, _HASH)
        proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        return requests.sasl_authenticate(f"{message},p={base64.b64encode(proof).decode()}".encode())

    def check(self, response: bytes) -> None:
        """Raise LoginRefusedError if the response has an error code."""
        if response[4:6] != b"\0\0":
            raise LoginRefusedError(f"the broker rejected the credentials: {response[6:]!r}")


def unverified_context() -> ssl.SSLContext:
    """Return a client's TLS context that accepts every certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def _request(connection: socket.socket, request: bytes) -> bytes:
    connection.sendall(request)
    with connection.makefile("rb") as responses:
        return responses.read(int.from_bytes(responses.read(4)))
