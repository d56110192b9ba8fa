"""Stores the password of each User in `strandline dev` in a properties file, for `--properties` and Kafka's tools.

On Kubernetes, the controller stores a User's password and client settings in a Secret. A local cluster has no Secrets,
so each User gets a file that only its owner can read.

The controller must also read back what it wrote. The file's first line is therefore a comment with a JSON object, the
*state*: the User's UID, a random version, the `settings` that were passed to `FolderPasswords.write`, and the password.
"""

import json
import os
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from strandline_cluster.stores.store import Unavailable
from strandline_operator.controller.users.user_passwords import Connection, StoredPassword

if TYPE_CHECKING:
    from strandline_cluster.model import User

_SUFFIX = ".properties"


class FolderPasswords:
    """Implements the controller's `Passwords` protocol with one file for each User."""

    advice = "start strandline dev with --listener SASL_PLAINTEXT://127.0.0.1:9192, for example"
    # Without Secrets, a User cannot supply its own password, so the controller generates every password.
    secret_reader = None

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def place(self, user: User) -> str:
        """Return the path of the User's file, for messages."""
        return str(self._file(user))

    def _file(self, user: User) -> Path:
        # No Kubernetes name has an underscore, so the names of different namespaces cannot collide.
        is_foreign = user.meta.namespace not in ("", user.cluster_namespace)
        prefix = f"{user.meta.namespace}_" if is_foreign else ""
        return self._folder / f"{prefix}{user.name}{_SUFFIX}"

    async def metadata_of(self, user: User) -> StoredPassword | None:
        """Return the version and settings of the User's password, or None if it has none."""
        state = self._read(user)
        return StoredPassword(state["version"], state["settings"]) if state else None

    async def read(self, user: User) -> str:
        """Return the User's password, or an empty string if it has none."""
        return str(self._read(user).get("password", ""))

    async def write(
        self, user: User, values: Mapping[str, str], settings: str, old: StoredPassword | None
    ) -> StoredPassword:
        """Replace the User's file with the password and the client properties in `values`, under a new version."""
        del old  # It serves to detect a concurrent write, but only one process writes these files.
        version = os.urandom(8).hex()
        state = {"user": user.uid, "version": version, "settings": settings, "password": values["password"]}
        self._replace(self._file(user), f"# {json.dumps(state)}\n{values['client.properties']}")
        return StoredPassword(version, settings)

    async def ca_certificate(self, namespace: str, tls_secret: str) -> str:
        """Return an empty string, which means "unknown", because a local listener has no TLS Secret."""
        del namespace, tls_secret
        return ""

    def _replace(self, file: Path, text: str) -> None:
        """Replace a file atomically, so that a reader never sees half of it. Raises Unavailable."""
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            descriptor, temporary = tempfile.mkstemp(dir=self._folder)  # mode 0600
            with os.fdopen(descriptor, "w", encoding="ascii") as out:
                out.write(text)
            Path(temporary).replace(file)
        except OSError as error:
            raise Unavailable(f"{file} cannot be written: {error.strerror}") from error

    async def keep_only(self, users: Iterable[User]) -> None:
        """Delete the files of all other Users."""
        names = {self._file(user).name for user in users}
        for file in self._folder.glob(f"*{_SUFFIX}"):
            if file.name not in names:
                file.unlink(missing_ok=True)

    def _read(self, user: User) -> dict[str, Any]:
        """Return the state in the first line of the User's file. Raises Unavailable.

        The result is empty if the file is missing or damaged, or if it belongs to an earlier User of the same name.
        """
        try:
            with self._file(user).open(encoding="ascii", errors="replace") as file:
                state = json.loads(file.readline().removeprefix("#"))
        except FileNotFoundError, ValueError:
            return {}
        except OSError as error:
            raise Unavailable(f"{self._file(user)} cannot be read: {error.strerror}") from error
        is_valid = isinstance(state, dict) and state.keys() == {"user", "version", "settings", "password"}
        return state if is_valid and state["user"] == user.uid else {}


def login_connection(
    listeners: Iterable[str], protocols: Mapping[str, str], brokers: int
) -> Connection | None:
    """Return where a client can authenticate with a password, or None if there is no SASL listener.

    `listeners` are the values of `--listener`, of which the first one with SASL is used. Each has the port of broker 0,
    and the other brokers use the following ports. `protocols` maps listener names to security protocols.
    """
    for listener in listeners:
        name, _, address = listener.partition("://")
        protocol = protocols.get(name.strip().upper(), "")
        host, _, port = address.rpartition(":")
        if protocol.startswith("SASL_") and port.isdigit():
            servers = ",".join(f"{host}:{int(port) + broker_id}" for broker_id in range(brokers))
            return Connection(servers, protocol)
    return None
