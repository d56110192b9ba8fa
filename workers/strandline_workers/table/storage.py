"""Prepares the clients of a table's storage for a writer that runs for months.

pyiceberg reaches the storage through pyarrow or through fsspec. It uses fsspec for Azure, and whenever a catalog selects
it, as Nessie and Lakekeeper do. Only the clients of fsspec need the care of this module.
"""

import functools
import os
import weakref
from typing import Any, Final

from pyiceberg.io.fsspec import SIGNERS, FsspecFileIO, S3V4RestSigner
from pyiceberg.table import Table
from pyiceberg.typedef import Properties

SIGNING_TIMEOUT_S: Final = 30.0
# Each variable turns off requests that gcsfs would send to other services than the storage.
_GCSFS_ENVIRONMENT: Final = {
    "GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT": "false",  # for the bucket's type
    "FETCH_RAW_TOKEN_EXPIRY": "false",  # for the expiry of a token, which every load of the table renews
    "GCSFS_NO_TELEMETRY": "true",  # for the kind of machine
}
_open_clients: Final[set[Any]] = set()
"""The clients that the writer has used. Like fsspec's cache of clients, this outlives a session."""


class _TrackingFileIO(FsspecFileIO):
    """Adds each client that it uses to `_open_clients`."""

    def get_fs(self, scheme: str, hostname: str | None = None) -> Any:
        client = super().get_fs(scheme, hostname)
        _open_clients.add(client)
        return client


class _RemoteSigner(S3V4RestSigner):
    """Lets the catalog sign each request to S3. Unlike pyiceberg's signer, it has a timeout and the TLS settings."""

    def __init__(self, properties: Properties) -> None:
        super().__init__(properties)
        session: Any = self._session
        session.request = functools.partial(session.request, timeout=SIGNING_TIMEOUT_S)
        tls = properties.get("ssl", {})
        session.verify = tls.get("cabundle", True)
        client = tls.get("client", {})
        if "cert" in client:
            session.cert = (client["cert"], client.get("key"))


def configure_clients() -> None:
    """Apply the settings that pyiceberg has no properties for. They affect the whole process."""
    SIGNERS[S3V4RestSigner.__name__] = _RemoteSigner
    for name, value in _GCSFS_ENVIRONMENT.items():
        os.environ.setdefault(name, value)


def switch_to(table: Table) -> None:
    """Track the clients of a newly loaded table, and close the earlier clients if the credentials have changed.

    fsspec keeps one client for each set of credentials forever, and a catalog may issue new credentials with every load.
    The caller must no longer use a table that it loaded before.
    """
    if len(_open_clients) > 1:
        while _open_clients:
            _close(_open_clients.pop())
    for client in _open_clients:
        client.invalidate_cache()  # Its cache of file listings has no limit either.
    if isinstance(table.io, FsspecFileIO):
        table.io = _TrackingFileIO(table.io.properties)


def _close(client: Any) -> None:
    """Run a client's finalizers. It has no method that closes it, and those of adlfs keep the client alive."""
    client.clear_instance_cache()
    for reference in weakref.getweakrefs(client):
        if isinstance(reference.__callback__, weakref.finalize):
            reference.__callback__()
