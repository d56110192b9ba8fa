"""The data directory of `strandline dev`: its layout and lock, and the allocation of ports.

The supervisor locks the directory, so that only one cluster runs from it. Other commands open the store in the same
directory without taking that lock.

    DIR/lock                  locked while a supervisor runs; contains its pid
    DIR/cluster.db            the cluster store
    DIR/inter-broker.token    the secret with which brokers authenticate each other
    DIR/space-reserve         reserved space, freed when a start or a command finds the disk full
    DIR/bucket.json           which bucket the cluster uses
    DIR/settings.json         which protective broker settings the last start had
    DIR/deleted-cluster.json  the Cluster between its deletion and the next start
    DIR/console.url           the console's URL with its token, while a supervisor runs; readable only by its owner
    DIR/users/                each User's password and client settings
    DIR/bucket/               the default bucket for sealed segments
    DIR/broker-<i>/           data/, pid (while the process runs), broker.log; kept after the broker is removed
"""

import contextlib
import fcntl
import os
import secrets
import shutil
import socket
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from strandline_cluster.stores.sqlite_store import SqliteStore

# The name that the documentation's manifests use. An existing store keeps its own name (`SqliteStore.cluster_name`).
CLUSTER_NAME = "demo"
# The inter-broker listener. It binds a free port, which the broker publishes in its Lease.
INTERNAL_LISTENER = "INTERNAL"
DEFAULT_DATA_DIR = ".strandline"
# A broker's HTTP port is this much higher than its Kafka port.
HTTP_PORT_OFFSET = 1000
# A larger broker.log is rotated when it is next opened.
_MAX_LOG_BYTES = 16 << 20
_TOKEN_BYTES = 32
# The size of the file whose deletion makes room for opening the store on a full disk.
_RESERVE_BYTES = 8 << 20
# Together, these let a supervisor wait five seconds for commands that are only testing the lock.
_LOCK_ATTEMPTS = 100
_LOCK_RETRY_S = 0.05


class LayoutError(Exception):
    """The data directory or a port cannot be used. The message includes the next step."""


def _lock_exclusively(fd: int) -> None:
    """Lock a file for a supervisor. Raises BlockingIOError if another supervisor holds the lock.

    `DataDir.in_use` tests the lock by taking it in shared mode for a moment, which also makes an exclusive lock fail.
    This function waits for such a test to end, but does not wait for a supervisor.
    """
    for _ in range(_LOCK_ATTEMPTS):
        # The shared lock fails only if a supervisor holds the file.
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        with contextlib.suppress(BlockingIOError):
            return fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        fcntl.flock(fd, fcntl.LOCK_UN)
        time.sleep(_LOCK_RETRY_S)
    return fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)


class DataDir:
    """Paths below one data directory, and its lock."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self._lock_fd: int | None = None

    @property
    def store_file(self) -> Path:
        """The SQLite file of the cluster store."""
        return self.path / "cluster.db"

    @property
    def bucket_dir(self) -> Path:
        """The default bucket directory."""
        return self.path / "bucket"

    @property
    def bucket_file(self) -> Path:
        """The record of the cluster's bucket; see `store.bucket`."""
        return self.path / "bucket.json"

    @property
    def settings_file(self) -> Path:
        """The record of the last start's settings; see `dev.settings`."""
        return self.path / "settings.json"

    @property
    def deleted_cluster_file(self) -> Path:
        """The Cluster between its deletion and the next start; see `store.deleted_cluster`."""
        return self.path / "deleted-cluster.json"

    @property
    def console_file(self) -> Path:
        """The URL of the console; see `dev.console`."""
        return self.path / "console.url"

    @property
    def users_dir(self) -> Path:
        """The directory with each User's password and client settings."""
        return self.path / "users"

    @property
    def token_file(self) -> Path:
        """The secret with which brokers authenticate each other. `ensure_token` creates it."""
        return self.path / "inter-broker.token"

    def broker_dir(self, broker_id: int) -> Path:
        """Return the directory with a broker's data, log and pid file."""
        return self.path / f"broker-{broker_id}"

    def pid_file(self, broker_id: int) -> Path:
        """Return the broker's pid file, which exists while its process runs."""
        return self.broker_dir(broker_id) / "pid"

    def log_file(self, broker_id: int) -> Path:
        """Return the file that receives the broker's output."""
        return self.broker_dir(broker_id) / "broker.log"

    def any_broker_volume(self) -> Path | None:
        """Return the directory of any broker that has run, or None."""
        for broker_id in self.broker_ids():
            directory = self.broker_dir(broker_id)
            if (directory / "data" / "meta.json").exists():
                return directory
        return None

    def broker_ids(self) -> list[int]:
        """Return the sorted ids of the brokers that have a directory."""
        names = (path.name.removeprefix("broker-") for path in self.path.glob("broker-*"))
        return sorted(int(name) for name in names if name.isascii() and name.isdigit())

    @property
    def reserve_file(self) -> Path:
        """The file that occupies the reserved disk space."""
        return self.path / "space-reserve"

    def reserve_space(self) -> None:
        """Reserve disk space for the next start, if enough is free. Raises OSError."""
        if self.reserve_file.exists() or shutil.disk_usage(self.path).free < 4 * _RESERVE_BYTES:
            return
        from strandline_broker.seams.system import occupy_space

        occupy_space(self.reserve_file, _RESERVE_BYTES)

    def release_reserve(self) -> None:
        """Free the reserved space if the disk is full.

        A user frees space by deleting topics, but the store cannot be opened on a disk that is completely full.
        """
        with contextlib.suppress(OSError):
            if shutil.disk_usage(self.path).free < _RESERVE_BYTES:
                self.reserve_file.unlink()

    def acquire(self) -> None:
        """Create the directory and lock it. Raises LayoutError if another supervisor holds the lock."""
        try:
            self.path.mkdir(parents=True, exist_ok=True)
            self.release_reserve()
            fd = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise LayoutError(
                f"{self.path} cannot be used: {error.strerror}; choose another --data-dir"
            ) from error
        try:
            _lock_exclusively(fd)
        except BlockingIOError:
            holder = os.pread(fd, 32, 0).decode(errors="replace").strip() or "unknown"
            os.close(fd)
            raise LayoutError(
                f"{self.path} is in use by another `strandline dev` (pid {holder}); stop that one, or choose another "
                "--data-dir"
            ) from None
        try:
            os.ftruncate(fd, 0)
            os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            os.close(fd)
            raise LayoutError(
                f"{self.path} cannot be written to: {error.strerror}; free some space"
            ) from error
        self._lock_fd = fd

    def release(self) -> None:
        """Release the lock."""
        if self._lock_fd is not None:
            os.ftruncate(self._lock_fd, 0)
            os.close(self._lock_fd)
            self._lock_fd = None

    def in_use(self) -> bool:
        """Return whether a supervisor holds the lock."""
        try:
            fd = os.open(self.path / "lock", os.O_RDWR | os.O_CLOEXEC)
        except OSError:
            return False
        try:
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        finally:
            os.close(fd)
        return False

    def ensure_token(self) -> None:
        """Create the token file, readable only by its owner, unless it exists. Raises LayoutError.

        The directory must be locked. A file that a crash left empty is replaced, because no broker has used it.
        """
        try:
            if self.token_file.exists() and self.token_file.stat().st_size > 0:
                return
            fd = os.open(self.token_file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
            try:
                os.write(fd, f"{secrets.token_hex(_TOKEN_BYTES)}\n".encode())
            finally:
                os.close(fd)
        except OSError as error:
            raise LayoutError(f"{self.token_file} cannot be created: {error.strerror}") from error

    def open_log(self, broker_id: int) -> int:
        """Open a broker's log for appending and return the descriptor. A large log is rotated first."""
        path = self.log_file(broker_id)
        with contextlib.suppress(FileNotFoundError):
            if path.stat().st_size > _MAX_LOG_BYTES:
                path.replace(path.with_suffix(".log.1"))
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)

    def log_tail(self, broker_id: int, lines: int = 12) -> str:
        """Return the last lines of a broker's log."""
        try:
            with self.log_file(broker_id).open("rb") as file:
                file.seek(0, os.SEEK_END)
                file.seek(max(0, file.tell() - 8192))
                text = file.read().decode(errors="replace")
        except OSError:
            return ""
        return "\n".join(text.splitlines()[-lines:])


def choose_ports(
    host: str,
    port: int,
    brokers: int,
    kafka: tuple[str, int] | None = None,
    *,
    first: int = 0,
    reserved: dict[int, contextlib.ExitStack] | None = None,
) -> list[tuple[int, int]]:
    """Return (Kafka port, HTTP port) for brokers from `first` on; `port` 0 picks free ones. Raises LayoutError.

    `kafka` is the address of the Kafka port of broker 0, where that is not `host` and `port`.

    `reserved` receives, by broker id, the sockets that keep the ports bound; the caller closes them. Without them, Linux
    may assign a port to another process before the broker listens on it, or while the broker restarts. The broker can
    listen on a reserved port because both sockets have SO_REUSEADDR and the reserving socket never listens. On a system
    that does not allow this, no port is reserved.
    """
    from strandline_broker.seams.system import can_reserve_ports

    kafka_host, kafka_port = kafka or (host, port)
    ports = []
    with contextlib.ExitStack() as stack:
        # Keep every socket bound until all ports are chosen, so that no port is chosen twice.
        sockets_by_broker = {
            broker_id: stack.enter_context(contextlib.ExitStack())
            for broker_id in range(first, first + brokers)
        }
        for broker_id, sockets in sockets_by_broker.items():
            wanted_kafka_port = kafka_port + broker_id if kafka_port else 0
            wanted_http_port = port + HTTP_PORT_OFFSET + broker_id if port else 0
            bound_kafka_port = _bind(sockets, kafka_host, wanted_kafka_port)
            bound_http_port = _bind(sockets, host, wanted_http_port)
            ports.append((bound_kafka_port, bound_http_port))
        if reserved is not None and can_reserve_ports():
            for broker_id, sockets in sockets_by_broker.items():
                if broker_id in reserved:
                    reserved[broker_id].close()
                reserved[broker_id] = sockets.pop_all()
    return ports


def _bind(stack: contextlib.ExitStack, host: str, port: int) -> int:
    """Bind a socket that `stack` will close, and return its port. Raises LayoutError."""
    if port > 65535:
        raise LayoutError(f"port {port} does not exist; choose a lower --port")
    try:
        candidates = socket.getaddrinfo(host or None, port, type=socket.SOCK_STREAM)
        family, kind, protocol, _, address = candidates[0]
        listener = stack.enter_context(socket.socket(family, kind, protocol))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(address)
    except OSError as error:
        reason = error.strerror or str(error)
        raise LayoutError(
            f"port {port} of {host} cannot be used ({reason}); choose others with --port, or --port 0 for free ones"
        ) from error
    bound: int = listener.getsockname()[1]
    return bound


@contextlib.asynccontextmanager
async def open_store(data_dir: Path) -> AsyncIterator[SqliteStore]:
    """Yield the store. Raises ClickException when there is none, or it cannot be read."""
    # Imported lazily, because `strandline dev` starts its brokers before the slow imports.
    from strandline_cluster.stores.sqlite_store import SqliteStore
    from strandline_cluster.stores.store import Unavailable

    layout = DataDir(data_dir)
    if not layout.store_file.exists():
        server = os.environ.get("STRANDLINE_SERVER")
        if server:
            raise click.ClickException(
                f"there is no cluster in {data_dir}. This command needs the data directory of strandline dev and "
                f"cannot use STRANDLINE_SERVER ({server}); on Kubernetes, use kubectl"
            )
        raise click.ClickException(
            f"there is no cluster in {data_dir}; start one with: strandline dev --data-dir {data_dir}"
        )
    if not layout.in_use():
        layout.release_reserve()
    store = SqliteStore(layout.store_file)
    try:
        yield store
    except Unavailable as error:
        raise click.ClickException(f"{layout.store_file} cannot be read: {error}") from error
    finally:
        await store.close()
