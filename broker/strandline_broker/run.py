"""The broker's process: logging, memory, open files, signals, the real seams, and the exit code.

Everything that can be tested without a process is in `server.broker`.

The system counts files and connections together (`ulimit -n`), and containers often start with 1,024. Without a descriptor
a log cannot roll and a cluster state cannot be kept, so clients and readers get only what logs and the store can spare.
"""

from __future__ import annotations

import asyncio
import ctypes
import dataclasses
import gc
import importlib
import logging
import resource
import signal
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from strandline_broker.cluster.lease_keeper import LeaseThread
from strandline_broker.cluster.sqlite_store import SqliteStore
from strandline_broker.cluster.store import StoreError
from strandline_broker.config.listeners import WILDCARD_HOSTS
from strandline_broker.errors import IdentityError
from strandline_broker.seams.clock import SystemClock
from strandline_broker.seams.collector import collect_rarely
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.seams.local_network import LocalNetwork
from strandline_broker.seams.randomness import system_random
from strandline_broker.seams.threads import SystemThreads, quick_switches
from strandline_broker.server.broker import Broker
from strandline_broker.server.volume import read_boot_id
from strandline_broker.wire import cold

if TYPE_CHECKING:
    from strandline_broker.cluster.store import ClusterStore
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.monitoring.http import HttpServer

logger = logging.getLogger(__name__)
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_KEPT_BYTES = 64 << 20


def run(config: BrokerConfig) -> int:
    """Run one broker until SIGTERM or SIGINT; return the exit code (0 stopped clean, 1 failed with a message)."""
    logging.basicConfig(
        level=config.log_level, format="%(asctime)s %(levelname)s %(name)s: %(message)s", stream=sys.stderr
    )
    warn_of_open_listeners(config)
    _keep_memory_mapped()
    collect_rarely()
    if not config.core_dumps:
        # It would hold records, the token between brokers, and the bucket's keys.
        resource.setrlimit(resource.RLIMIT_CORE, (0, resource.getrlimit(resource.RLIMIT_CORE)[1]))
    try:
        Path(config.data_dir).mkdir(parents=True, exist_ok=True)
        limit = raise_limit()
        return asyncio.run(_serve(share_out(config, limit), most_connections(limit)))
    except (IdentityError, OSError, StoreError) as error:
        print(f"strandline broker: {error}", file=sys.stderr)  # noqa: T201 - the user's answer
        return 1


def _keep_memory_mapped() -> None:
    """Let malloc keep big buffers: without this every megabyte received pays its page faults again."""
    try:
        libc = ctypes.CDLL(None)
        libc.mallopt(_M_MMAP_THRESHOLD, _KEPT_BYTES)
        libc.mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
    except (OSError, AttributeError):
        logger.debug("no mallopt in this C library")


async def _serve(config: BrokerConfig, most_clients: int) -> int:
    store = await _open_store(config)
    # The disk may be what everybody waits for, and a renewal that a power cut takes back harms nobody.
    lease_thread = LeaseThread(lambda: _open_store(config, durable=False))
    try:
        if isinstance(store, SqliteStore):
            config = await with_stored_name(config, store)
        return await _run_broker(config, store, most_clients, lease_thread)
    finally:
        lease_thread.stop()
        await store.close()


async def with_stored_name(config: BrokerConfig, store: SqliteStore) -> BrokerConfig:
    """Return the configuration with the name of the cluster in the store: there is only that one to belong to."""
    name = await store.cluster_name(config.cluster_name)
    if name == config.cluster_name:
        return config
    logger.info("the cluster in %s is %s, not %s", config.store, name, config.cluster_name)
    return replace(config, cluster_name=name)


def warn_of_open_listeners(config: BrokerConfig) -> None:
    """Log which listeners let in everybody who reaches this machine, or show them what is sent."""
    for listener in config.resolve_listeners():
        open_to_all = not listener.host or listener.host in WILDCARD_HOSTS
        if open_to_all and not listener.tls and not listener.internal:
            logger.warning(
                "listener %s listens on every address of this machine without encryption%s: name an address, as in "
                "%s://127.0.0.1:%d, or use SASL_SSL",
                listener.name,
                ""
                if listener.sasl_mechanisms
                else " or a login, so whoever reaches it can read and change everything",
                listener.name,
                listener.port,
            )


async def _run_broker(
    config: BrokerConfig, store: ClusterStore, most_clients: int, lease_thread: LeaseThread
) -> int:
    loop = asyncio.get_running_loop()
    end = asyncio.Event()
    failures: list[str] = []

    def fail(reason: str) -> None:
        failures.append(reason)
        end.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, end.set)
    broker = Broker(
        config,
        clock=SystemClock(),
        rng=system_random(),
        disk=LocalDisk(config.data_dir),
        network=LocalNetwork(),
        store=store,
        threads=SystemThreads(),
        boot_id=read_boot_id(),
        on_lost=fail,
        most_connections=most_clients,
    )
    preparation = _Preparation(broker)
    starting = loop.create_task(broker.start(preparation.begin, lease_thread))
    ending = loop.create_task(end.wait())
    await asyncio.wait((starting, ending), return_when=asyncio.FIRST_COMPLETED)
    if not starting.done() and not preparation.begun:
        starting.cancel()
        await asyncio.gather(starting, return_exceptions=True)
        return 0
    await starting
    logger.info("broker %d is running", config.broker_id)
    await preparation.begin()
    await ending
    if preparation.http is not None:
        await preparation.http.stop()
    await broker.stop()
    for reason in failures:
        print(f"strandline broker: {reason}", file=sys.stderr)  # noqa: T201 - the user's answer
    return 1 if failures else 0


class _Preparation:
    """What leaders need, the HTTP port, and the codec of rare requests: what the first record should not wait for.

    It takes a second of processor time, in threads. What a follower copies goes through several threads, too, and each of
    them would wait meanwhile for as long as Python lets a busy one go on: so that is made short. The garbage collector is
    told to leave alone what the start made and what stays.
    """

    def __init__(self, broker: Broker) -> None:
        self.http: HttpServer | None = None
        self._broker = broker
        self._task: asyncio.Task[None] | None = None

    @property
    def begun(self) -> bool:
        """Whether it has begun, so that little is left to wait for."""
        return self._task is not None

    def begin(self) -> asyncio.Task[None]:
        """Begin, if that has not happened, and return what ends when all is done. It raises OSError (address in use)."""
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())
        return self._task

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        config = self._broker.config
        gc.freeze()
        with quick_switches():
            await loop.run_in_executor(None, self._broker.warm_up)
            if config.http_port >= 0:
                module = await loop.run_in_executor(
                    None, importlib.import_module, "strandline_broker.monitoring.http"
                )
                self.http = module.HttpServer(self._broker)
                await self._broker.announce_http(*await self.http.start(config.http_host, config.http_port))
            await loop.run_in_executor(None, cold.warm_up, self._broker.registry.ranges)
        gc.freeze()


async def _open_store(config: BrokerConfig, *, durable: bool = True) -> ClusterStore:
    kind, _, path = config.store.partition(":")
    if kind == "sqlite":
        return SqliteStore(path, durable=durable)
    # Imported here: half a second that brokers without Kubernetes need not spend before their first record.
    from strandline_broker.cluster.kubernetes_store import open_kubernetes_store

    return await open_kubernetes_store(config.namespace)


# -- open files and connections ------------------------------------------------------------------------------------------

LEAST_LIMIT: Final = 256
"""With fewer a broker does not start."""
RESERVED: Final = 128
"""Kept for the store, the bucket, the HTTP port, other brokers, and files that are open only for a moment."""
_UNLIMITED: Final = 1 << 20


def raise_limit() -> int:
    """Raise the soft limit of open files to the hard one, and return what it is then."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        wanted = _UNLIMITED if hard == resource.RLIM_INFINITY else hard
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            soft = wanted
        except (OSError, ValueError) as error:
            logger.warning("the limit of open files stays at %d: %s", soft, error)
    return _UNLIMITED if soft == resource.RLIM_INFINITY else soft


def most_connections(limit: int) -> int:
    """Return how many clients may be connected at once, whatever is configured."""
    return (limit - RESERVED) * 2 // 5


def share_out(config: BrokerConfig, limit: int) -> BrokerConfig:
    """Return `config` with as many connections and open files of logs as `limit` allows; a warning says what is lowered.

    Raises OSError, with a text for the user, where a broker cannot work.
    """
    if limit < LEAST_LIMIT:
        raise OSError(
            f"this process may open only {limit} files and connections, and needs {LEAST_LIMIT} at the least: raise the "
            "limit (ulimit -n, LimitNOFILE= of systemd, --ulimit nofile= of containers)"
        )
    connections = min(config.max_connections, most_connections(limit))
    before_login = min(config.max_connections_before_login, max(1, connections // 4))
    # Strangers count twice: the listener between brokers has as many for itself.
    files = min(config.log_open_files_max, limit - RESERVED - connections - before_login)
    if connections < config.max_connections or files < config.log_open_files_max:
        logger.warning(
            "this process may open only %d files and connections: at most %d clients (max_connections is %d) and %d files "
            "of logs (log_open_files_max is %d) at once; raise the limit (ulimit -n, LimitNOFILE= of systemd, --ulimit "
            "nofile= of containers) for more",
            limit,
            connections,
            config.max_connections,
            files,
            config.log_open_files_max,
        )
    return dataclasses.replace(
        config,
        max_connections=connections,
        max_connections_per_ip=min(config.max_connections_per_ip, max(1, connections // 2)),
        max_connections_before_login=before_login,
        log_open_files_max=files,
    )
