"""The broker process: logging, memory settings, the open file limit, signals, real I/O and the exit code.

Everything that can be tested without a process is in `server.broker`.

Files and sockets share one limit (`ulimit -n`), which is often 1,024 in containers. Without a free descriptor the broker
can neither roll a log nor persist the cluster state, so part of the limit is reserved and clients share the rest.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import importlib
import logging
import resource
import signal
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from strandline_broker import audit
from strandline_broker.config.listeners import WILDCARD_HOSTS
from strandline_broker.errors import IdentityError
from strandline_broker.membership.lease_keeper import LeaseThread
from strandline_broker.seams.clock import SystemClock
from strandline_broker.seams.collector import raise_gc_threshold
from strandline_broker.seams.event_loop import new_event_loop
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.seams.local_network import LocalNetwork
from strandline_broker.seams.loop_time import TimedSelector
from strandline_broker.seams.randomness import system_random
from strandline_broker.seams.system import read_boot_id
from strandline_broker.seams.threads import SystemThreads, quick_switches
from strandline_broker.server import reclaimer
from strandline_broker.server.broker import Broker
from strandline_broker.server.volume import write_exit_reason
from strandline_broker.wire import cold
from strandline_cluster.sqlite_store import SqliteStore
from strandline_cluster.store import StoreError

if TYPE_CHECKING:
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.monitoring.http import HttpServer
    from strandline_cluster.store import ClusterStore

logger = logging.getLogger(__name__)

# The parameters of glibc's `mallopt`, from <malloc.h>.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8
_RETAINED_BYTES = 64 << 20


def run(config: BrokerConfig) -> int:
    """Run one broker until SIGTERM or SIGINT. Return the exit code: 0 after a clean stop, 1 after a reported failure."""
    _configure_logging(config.log_level)
    warn_of_open_listeners(config)
    warn_of_literal_data_dir(config.data_dir)
    configure_malloc()
    raise_gc_threshold()
    if not config.core_dumps:
        # A core dump would contain records, the inter-broker token and the bucket's credentials.
        _, hard_limit = resource.getrlimit(resource.RLIMIT_CORE)
        resource.setrlimit(resource.RLIMIT_CORE, (0, hard_limit))
    try:
        Path(config.data_dir).mkdir(parents=True, exist_ok=True)
        limit = raise_limit()
        selector = TimedSelector()
        # Threads prepare uploads and change files while producers wait, so they must hand the GIL back quickly.
        with (
            quick_switches(),
            asyncio.Runner(loop_factory=lambda: new_event_loop(selector)) as runner,
        ):
            return runner.run(_serve(fit_to_file_limit(config, limit), connection_limit(limit), selector))
    except (IdentityError, OSError, StoreError) as error:
        return _report_failures(config, [str(error)])
    except Exception as error:
        # Only the type is reported, because the text of an unexpected error could contain a secret.
        _report_failures(config, [f"unexpected {type(error).__name__}; the log has the traceback"])
        raise


def _configure_logging(level: str) -> None:
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(audit.LogFormatter())
    logging.basicConfig(level=level, handlers=[handler])
    audit.logger.setLevel(logging.INFO)  # `log_level` cannot turn the audit log off


def configure_malloc() -> None:
    """Make malloc retain large buffers, in one arena for all threads. Call this before any thread starts.

    Retained buffers avoid new page faults for every megabyte received. By default glibc spreads threads over eight arenas
    per core. Each arena would retain its own peak, so the process would grow whenever another thread first needs a large
    buffer. More arenas save little lock contention here, because most allocations already hold the GIL.
    """
    try:
        libc = ctypes.CDLL(None)
        libc.mallopt(_M_MMAP_THRESHOLD, _RETAINED_BYTES)
        libc.mallopt(_M_TRIM_THRESHOLD, _RETAINED_BYTES)
        libc.mallopt(_M_ARENA_MAX, 1)
    except (OSError, AttributeError):
        logger.debug("no mallopt in this C library")


async def _serve(config: BrokerConfig, max_clients: int, selector: TimedSelector) -> int:
    store = await _open_store(config)
    # Lease renewals skip fsync, because the disk may be the bottleneck and losing one in a power failure is harmless.
    lease_thread = LeaseThread(lambda: _open_store(config, durable=False))
    try:
        if isinstance(store, SqliteStore):
            config = await with_stored_name(config, store)
        return await _run_broker(config, store, max_clients, lease_thread, selector)
    finally:
        lease_thread.stop()
        await store.close()


async def with_stored_name(config: BrokerConfig, store: SqliteStore) -> BrokerConfig:
    """Return the configuration with the cluster name from the store, which contains exactly one cluster."""
    name = await store.cluster_name(config.cluster_name)
    if name == config.cluster_name:
        return config
    logger.info("the cluster in %s is %s, not %s", config.store, name, config.cluster_name)
    return replace(config, cluster_name=name)


def warn_of_literal_data_dir(data_dir: str) -> None:
    """Warn about a path that looks like a list of directories or like a home directory."""
    if "," in data_dir:
        cause = "a broker has one directory, so commas are part of its name"
    elif data_dir.startswith("~"):
        cause = "`~` is not expanded"
    else:
        return
    logger.warning(
        "data_dir (log.dirs): %s. All data is in %s. To use another directory, stop the broker and move the data there",
        cause,
        Path(data_dir).absolute(),
    )


def warn_of_open_listeners(config: BrokerConfig) -> None:
    """Warn about client listeners that accept unencrypted connections on all addresses."""
    for listener in config.resolve_listeners():
        open_to_all = not listener.host or listener.host in WILDCARD_HOSTS
        if open_to_all and not listener.tls and not listener.internal:
            further_risk = ""
            if not listener.sasl_mechanisms:
                further_risk = " or authentication, so any client can read and change all data"
            logger.warning(
                "listener %s listens on every address of this machine without encryption%s: name an address, as in "
                "%s://127.0.0.1:%d, or use SASL_SSL",
                listener.name,
                further_risk,
                listener.name,
                listener.port,
            )


async def _run_broker(
    config: BrokerConfig,
    store: ClusterStore,
    max_clients: int,
    lease_thread: LeaseThread,
    selector: TimedSelector,
) -> int:
    """Run a broker until a signal or a failure requests its stop, and return the exit code."""
    loop = asyncio.get_running_loop()
    stop_requested = asyncio.Event()
    failures: list[str] = []

    def fail(reason: str) -> None:
        failures.append(reason)
        stop_requested.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop_requested.set)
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
        connection_limit=max_clients,
        loop_time=selector.measure,
    )
    preparation = _Preparation(broker)
    starting = loop.create_task(broker.start(preparation.begin, lease_thread))
    waiting_for_stop = loop.create_task(stop_requested.wait())
    await asyncio.wait((starting, waiting_for_stop), return_when=asyncio.FIRST_COMPLETED)
    if not starting.done() and not preparation.begun:
        # The stop came early, while startup may wait indefinitely for the store. A later stop lets startup finish.
        starting.cancel()
        await asyncio.gather(starting, return_exceptions=True)
        return _report_failures(config, failures)
    await starting
    logger.info("broker %d is running", config.broker_id)
    await preparation.begin()
    broker.tasks.keep(broker.loop_delay.run)
    memory = reclaimer.Reclaimer(broker.view, lambda: broker.logs.copy_count)
    broker.tasks.every(reclaimer.CHECK_INTERVAL_S, memory.reclaim_memory)
    await waiting_for_stop
    if preparation.http is not None:
        await preparation.http.stop()
    await broker.stop()
    return _report_failures(config, failures)


def _report_failures(config: BrokerConfig, failures: list[str]) -> int:
    """Print why the broker had to stop, and return the exit code."""
    for reason in failures:
        print(f"strandline broker: {reason}", file=sys.stderr)  # noqa: T201 - command output
    if failures and config.termination_message_file is not None:
        write_exit_reason(config.termination_message_file, failures[0])
    return 1 if failures else 0


class _Preparation:
    """Deferred startup work that must not delay the first record: leader code, the HTTP port and rarely used codecs.

    The work takes about a second of CPU time in threads. The long-lived objects from startup are excluded from garbage
    collection.
    """

    def __init__(self, broker: Broker) -> None:
        self.http: HttpServer | None = None
        self._broker = broker
        self._task: asyncio.Task[None] | None = None

    @property
    def begun(self) -> bool:
        """Whether the preparation has started, which means that startup is nearly complete."""
        return self._task is not None

    def begin(self) -> asyncio.Task[None]:
        """Start the preparation if necessary and return its task, which raises OSError if the address is in use."""
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())
        return self._task

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        config = self._broker.config
        gc.freeze()
        await loop.run_in_executor(None, self._broker.warm_up)
        if config.http_port >= 0:
            module = await loop.run_in_executor(
                None, importlib.import_module, "strandline_broker.monitoring.http"
            )
            self.http = module.HttpServer(self._broker)
            host, port = await self.http.start(config.http_host, config.http_port)
            await self._broker.announce_http(host, port)
        await loop.run_in_executor(None, cold.warm_up, self._broker.registry.ranges)
        gc.freeze()


async def _open_store(config: BrokerConfig, *, durable: bool = True) -> ClusterStore:
    kind, _, path = config.store.partition(":")
    if kind == "sqlite":
        return SqliteStore(path, durable=durable)
    # Imported lazily, which saves brokers outside Kubernetes half a second at startup.
    from strandline_cluster.kubernetes_store import open_kubernetes_store

    return await open_kubernetes_store(config.namespace)


# -- open files and connections ------------------------------------------------------------------------------------------

MIN_FILE_LIMIT: Final = 256
"""The lowest open file limit with which a broker starts."""
RESERVED: Final = 128
"""Descriptors reserved for the store, the bucket, the HTTP port, other brokers and briefly opened files."""
_UNLIMITED: Final = 1 << 20
_OPEN_MAX: Final = 10_240
"""macOS reports no hard limit, but may reject a soft limit above this one."""


def raise_limit() -> int:
    """Raise the soft open file limit to the hard limit, and return the resulting limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    candidates: list[int]
    if soft == hard:
        candidates = []
    elif hard == resource.RLIM_INFINITY:
        candidates = [_UNLIMITED, max(soft, _OPEN_MAX)]
    else:
        candidates = [hard]
    for wanted in candidates:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except (OSError, ValueError) as error:
            logger.warning("cannot raise the open file limit above %d, to %d: %s", soft, wanted, error)
        else:
            return wanted
    return _UNLIMITED if soft == resource.RLIM_INFINITY else soft


def connection_limit(limit: int) -> int:
    """Return the maximum number of client connections that the open file limit allows."""
    return (limit - RESERVED) * 2 // 5


def fit_to_file_limit(config: BrokerConfig, limit: int) -> BrokerConfig:
    """Return `config` with its connection and log file limits reduced to fit `limit`, and warn about reductions.

    Raises OSError with a message for the user if `limit` is too low for a broker.
    """
    if limit < MIN_FILE_LIMIT:
        raise OSError(
            f"this process may open only {limit} files and connections, but needs at least {MIN_FILE_LIMIT}; raise the "
            "limit (ulimit -n, LimitNOFILE= of systemd, --ulimit nofile= of containers)"
        )
    connections = min(config.max_connections, connection_limit(limit))
    before_login = min(config.max_connections_before_login, max(1, connections // 4))
    # Subtract `before_login` separately, because the inter-broker listener has its own allowance of that size.
    files = min(config.log_open_files_max, limit - RESERVED - connections - before_login)
    if connections < config.max_connections or files < config.log_open_files_max:
        logger.warning(
            "this process may open only %d files and connections, which allows %d clients (max_connections is %d) and %d "
            "log files (log_open_files_max is %d); to allow more, raise the limit (ulimit -n, LimitNOFILE= of systemd, "
            "--ulimit nofile= of containers)",
            limit,
            connections,
            config.max_connections,
            files,
            config.log_open_files_max,
        )
    return replace(
        config,
        max_connections=connections,
        max_connections_per_ip=min(config.max_connections_per_ip, max(1, connections // 2)),
        max_connections_before_login=before_login,
        log_open_files_max=files,
    )
