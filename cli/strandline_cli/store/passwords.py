"""Stores the password of each User in `strandline dev` in a properties file, for `--properties` and Kafka's tools.

The first line is a comment with the state that the next reconciliation needs. Only the owner can read the files.
"""

from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from strandline_cluster.store import Unavailable
from strandline_operator.controller.users.user_passwords import Connection, StoredPassword

if TYPE_CHECKING:
    from strandline_cluster.model import User

_SUFFIX = ".properties"


class FolderPasswords:
    """See `controller.users.user_passwords.Passwords`."""

    advice = "start strandline dev with --listener SASL_PLAINTEXT://127.0.0.1:9192, for example"
    secret_reader = None

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def place(self, user: User) -> str:
        """See `Passwords.place`."""
        return str(self._file(user))

    def _file(self, user: User) -> Path:
        # No Kubernetes name has an underscore, so the names of different namespaces cannot collide.
        is_foreign = user.meta.namespace not in ("", user.cluster_namespace)
        prefix = f"{user.meta.namespace}_" if is_foreign else ""
        return self._folder / f"{prefix}{user.name}{_SUFFIX}"

    async def metadata_of(self, user: User) -> StoredPassword | None:
        """See `Passwords.metadata_of`."""
        state = self._read(user)
        return StoredPassword(state["version"], state["settings"]) if state else None

    async def read(self, user: User) -> str:
        """See `Passwords.read`."""
        return str(self._read(user).get("password", ""))

    async def write(
        self, user: User, values: Mapping[str, str], settings: str, old: StoredPassword | None
    ) -> StoredPassword:
        """See `Passwords.write`."""
        del old  # There is only one writer.
        version = os.urandom(8).hex()
        state = {"user": user.uid, "version": version, "settings": settings, "password": values["password"]}
        self._replace(self._file(user), f"# {json.dumps(state)}\n{values['client.properties']}")
        return StoredPassword(version, settings)

    async def ca_certificate(self, namespace: str, tls_secret: str) -> str:
        """See `Passwords.ca_certificate`. Local listeners have no Secret."""
        del namespace, tls_secret
        return ""

    def _replace(self, file: Path, text: str) -> None:
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            descriptor, temporary = tempfile.mkstemp(dir=self._folder)  # mode 0600
            with os.fdopen(descriptor, "w", encoding="ascii") as out:
                out.write(text)
            Path(temporary).replace(file)
        except OSError as error:
            raise Unavailable(f"{file} cannot be written: {error.strerror}") from error

    async def keep_only(self, users: Iterable[User]) -> None:
        """See `Passwords.keep_only`."""
        names = {self._file(user).name for user in users}
        for file in self._folder.glob(f"*{_SUFFIX}"):
            if file.name not in names:
                file.unlink(missing_ok=True)

    def _read(self, user: User) -> dict[str, Any]:
        """Return the state in the first line. It is empty if the file is missing or belongs to another User."""
        try:
            with self._file(user).open(encoding="ascii", errors="replace") as file:
                state = json.loads(file.readline().removeprefix("#"))
        except (FileNotFoundError, ValueError):
            return {}
        except OSError as error:
            raise Unavailable(f"{self._file(user)} cannot be read: {error.strerror}") from error
        is_valid = isinstance(state, dict) and state.keys() == {"user", "version", "settings", "password"}
        return state if is_valid and state["user"] == user.uid else {}


def login_connection(
    listeners: Iterable[str], protocols: Mapping[str, str], brokers: int
) -> Connection | None:
    """Return the first SASL listener among the values of `--listener`. `protocols` maps listener names to protocols."""
    for listener in listeners:
        name, _, address = listener.partition("://")
        protocol = protocols.get(name.strip().upper(), "")
        host, _, port = address.rpartition(":")
        if protocol.startswith("SASL_") and port.isdigit():
            servers = ",".join(f"{host}:{int(port) + broker_id}" for broker_id in range(brokers))
            return Connection(servers, protocol)
    return None
