"""The password of one User, and the SCRAM credential that brokers get for it.

The operator generates a password once and stores it where the User's owner can read it (`Passwords`). A credential records
the version of the password that it was derived from, so the operator reads a password only after it changed. The owner may
replace the password, or delete it to get a new one.
"""

from __future__ import annotations

import asyncio
import dataclasses
import hashlib
import secrets
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, Protocol

from strandline_broker.security.users import (
    DEFAULT_ITERATIONS,
    SALT_BYTES,
    ScramMechanism,
    check_password,
    derive,
)
from strandline_cluster.model import User
from strandline_cluster.reasons import Reason
from strandline_cluster.store import StoreError
from strandline_cluster.user_credentials import UserEntry
from strandline_operator.controller.conditions import Problem
from strandline_operator.controller.user_plans import credential_source, password_version, store_problem

CA_KEY: Final = "ca.crt"
_MECHANISM: Final = ScramMechanism.SHA_512
# 190 bits, in letters that need no quotes anywhere.
_PASSWORD_CHARACTERS: Final = 32
_ALPHABET: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"


class Connection(NamedTuple):
    """How clients with a password reach the brokers; `bootstrap` is empty while there is no address.

    `tls_secret` names the listener's certificate. `ca_certificate` is the PEM text that verifies it, if that is known.
    `ca_error` is set if the Secret could not be read.
    """

    bootstrap: str
    security_protocol: str
    tls_secret: str = ""
    ca_certificate: str = ""
    ca_error: StoreError | None = None


class StoredPassword(NamedTuple):
    """A stored password. `version` changes with the password; `settings` identifies the client settings stored with it."""

    version: str
    settings: str


class ForeignSecretError(Exception):
    """The Secret for the password belongs to another owner. The message says what to do."""


class Passwords(Protocol):
    """Stores passwords where their owners can read them. All methods raise StoreError."""

    @property
    def advice(self) -> str:
        """Advice on adding a listener that authenticates with passwords."""
        ...

    def place(self, user: User) -> str:
        """Return the location of the password, for messages."""
        ...

    async def metadata_of(self, user: User) -> StoredPassword | None:
        """Return the metadata of a User's password, or None if it has none. Raises ForeignSecretError."""
        ...

    async def read(self, user: User) -> str:
        """Return the password, or an empty string if there is none."""
        ...

    async def write(
        self, user: User, values: Mapping[str, str], settings: str, old: StoredPassword | None
    ) -> StoredPassword:
        """Store `values` for a User in place of `old`. Raises ForeignSecretError, or Conflict if `old` is stale."""
        ...

    async def ca_certificate(self, namespace: str, tls_secret: str) -> str:
        """Return the PEM certificates that verify a listener, or an empty string if they are not known."""
        ...

    async def keep_only(self, users: Iterable[User]) -> None:
        """Remove the passwords of all other Users, unless the platform does that."""
        ...


def client_settings(user: str, password: str, connection: Connection) -> dict[str, str]:
    """Return the client's settings, separately and as a properties file for Kafka's tools."""
    quoted = [text.replace("\\", "\\\\").replace('"', '\\"') for text in (user, password)]
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    settings = {
        "bootstrap.servers": connection.bootstrap,
        "security.protocol": connection.security_protocol,
        "sasl.mechanism": str(_MECHANISM),
        "sasl.jaas.config": f'{module} required username="{quoted[0]}" password="{quoted[1]}";',
    }
    properties = dict(settings)
    if connection.ca_certificate:
        settings[CA_KEY] = connection.ca_certificate
        # Inline, because the path at which a client mounts the Secret is not known.
        properties |= {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": connection.ca_certificate}
    lines = (f"{key}={_as_property(value)}\n" for key, value in properties.items())
    return {"username": user, "password": password, **settings, "client.properties": "".join(lines)}


def _as_property(text: str) -> str:
    """Escape a value for a Java properties file. The result is ASCII."""
    escaped = text.replace("\\", "\\\\").replace("\n", "\\n")
    return "".join(char if " " <= char <= "~" else _utf16(char) for char in escaped)


def _utf16(char: str) -> str:
    units = char.encode("utf-16-be").hex()
    return "".join(f"\\u{units[at : at + 4]}" for at in range(0, len(units), 4))


class Login(NamedTuple):
    """The credential that a User should have (None: no credential), and the problem to report."""

    credential: UserEntry | None
    problem: Problem | None = None


async def sync_password(
    passwords: Passwords, user: User, connection: Connection, current: UserEntry | None
) -> Login:
    """Generate the User's password if it has none, and return the credential for it. Never raises because of a store.

    `current` stays valid while the password is unreadable or invalid. It is revoked once the password is known to be gone,
    even if no new password can be stored, because deleting a password is the way to replace a leaked one.
    """
    place = passwords.place(user)
    try:
        stored = await passwords.metadata_of(user)
        if stored is None:
            current = None
        if connection.ca_error is not None:  # a write now would remove the CA that clients use
            return Login(current, store_problem(f"Secret {connection.tls_secret}", connection.ca_error))
        return Login(await _credential(passwords, user, connection, stored, current))
    except ForeignSecretError as error:
        return Login(None, Problem(Reason.RESOURCE_CONFLICT, str(error)))
    except ValueError as error:
        message = f"{place}: {error}; change it, or delete it for a new one"
        return Login(current, Problem(Reason.INVALID_CONFIG, message))
    except StoreError as error:
        return Login(current, store_problem(place, error))


async def _credential(
    passwords: Passwords,
    user: User,
    connection: Connection,
    stored: StoredPassword | None,
    current: UserEntry | None,
) -> UserEntry:
    settings = f"{user.username} {connection.security_protocol} {connection.bootstrap}"
    if connection.ca_certificate:
        settings += f" {hashlib.sha256(connection.ca_certificate.encode()).hexdigest()[:16]}"
    if stored is not None and current is not None and stored == (password_version(current), settings):
        return dataclasses.replace(current, source=credential_source(user, stored.version))
    password = await passwords.read(user) if stored is not None else ""
    if password:
        check_password(password)
    if stored is None or not password or stored.settings != settings:
        password = password or "".join(secrets.choice(_ALPHABET) for _ in range(_PASSWORD_CHARACTERS))
        stored = await passwords.write(
            user, client_settings(user.username, password, connection), settings, stored
        )
    salt = secrets.token_bytes(SALT_BYTES)
    derived = await asyncio.to_thread(derive, _MECHANISM, password, salt, DEFAULT_ITERATIONS)
    return UserEntry(
        user.username, {str(_MECHANISM): derived.to_mapping()}, credential_source(user, stored.version)
    )
