"""Runs a broker as an operating system process.

The `Broker` of `server.broker` receives its clock, disk, network and threads as arguments, so that tests can run it
without a process. This module supplies the real ones, and handles everything that belongs to the process. `run` does the
following:

1. It configures logging, memory allocation and core dumps.
2. It raises the open file limit, and fits the broker's own limits into it.
3. It opens the cluster store.
4. It starts the broker, and waits for SIGTERM, SIGINT or a fatal failure.
5. It stops the broker, prints any failures, and returns the exit code.

Step 2 is needed because files and sockets share one limit (`ulimit -n`), which is often 1,024 in containers. Without a
free descriptor, the broker can neither start a new log segment nor save the cluster state. Part of the limit is therefore
reserved, and client connections and log files share the rest.
"""

import asyncio
import ctypes
import gc
import importlib
import logging
import platform
import resource
import signal
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from strandline_broker import audit
from strandline_broker.compiled.form import FORM
from strandline_broker.config.listeners import WILDCARD_HOSTS
from strandline_broker.membership.lease_keeper import LeaseThread
from strandline_broker.seams.clock import SystemClock
from strandline_broker.seams.collector import raise_gc_threshold, shorten_gc_pauses
from strandline_broker.seams.event_loop import new_event_loop
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.seams.local_network import LocalNetwork
from strandline_broker.seams.loop_time import TimedSelector
from strandline_broker.seams.randomness import system_random
from strandline_broker.seams.system import read_boot_id
from strandline_broker.seams.threads import SystemThreads, quick_switches
from strandline_broker.seams.usage import process_usage
from strandline_broker.server import dns_watch, reclaimer
from strandline_broker.server.broker import Broker
from strandline_broker.server.outdated_brokers import OutdatedBrokersError
from strandline_broker.server.volume import write_exit_reason
from strandline_cluster.network.name_lookups import NameLookups
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_protocol import cold
from strandline_protocol.errors import IdentityError

if TYPE_CHECKING:
    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.monitoring.http import HttpServer

logger = logging.getLogger(__name__)

# The parameters of glibc's `mallopt`, from <malloc.h>.
_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
_M_ARENA_MAX = -8

_RETAINED_BYTES = 64 << 20
"""The size up to which malloc keeps freed memory for reuse, instead of returning it to the kernel."""


def run(config: BrokerConfig) -> int:
    """Run one broker until SIGTERM or SIGINT. Return the exit code: 0 after a clean stop, 1 after a reported failure."""
    _configure_logging(config.log_level)
    logger.info(
        "broker %d is starting in the %s form, on Python %s",
        config.broker_id,
        FORM,
        platform.python_version(),
    )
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
    except (IdentityError, OutdatedBrokersError, OSError, StoreError) as error:
        return _report_failures(config, [str(error)])
    except Exception as error:
        logger.exception("the broker stops because of an unexpected error")
        # Only the type is reported, because the text of an unexpected error could contain a secret.
        return _report_failures(config, [f"unexpected {type(error).__name__}; the log has the traceback"])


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
    except OSError, AttributeError:
        logger.debug("no mallopt in this C library")


async def _serve(config: BrokerConfig, max_clients: int, selector: TimedSelector) -> int:
    """Open the cluster store, run the broker until it stops, and return the exit code."""
    lookups = NameLookups()
    lookups.install()
    store = await _open_store(config)
    # The broker proves that it is alive by renewing its Lease in the store. A thread with its own connection does that, so
    # that a busy event loop cannot delay it. The renewals skip fsync, because the disk may be the bottleneck and losing a
    # renewal in a power failure is harmless.
    lease_thread = LeaseThread(lambda: _open_store(config, durable=False))
    try:
        if isinstance(store, SqliteStore):
            config = await with_stored_name(config, store)
        return await _run_broker(config, store, max_clients, lease_thread, selector, lookups)
    finally:
        lease_thread.stop()
        await store.close()


async def with_stored_name(config: BrokerConfig, store: SqliteStore) -> BrokerConfig:
    """Return the configuration with the cluster name that an SQLite store has recorded.

    Such a store contains exactly one cluster, so its name takes precedence over the configured one.
    """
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
    lookups: NameLookups,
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
        usage=process_usage,
    )
    deferred_startup = _DeferredStartup(broker)
    starting = loop.create_task(broker.start(deferred_startup.begin, lease_thread))
    waiting_for_stop = loop.create_task(stop_requested.wait())
    await asyncio.wait((starting, waiting_for_stop), return_when=asyncio.FIRST_COMPLETED)
    if not starting.done() and not deferred_startup.begun:
        # The stop came early, while startup may be waiting indefinitely for the store, so cancel startup. Once the
        # deferred work has begun, startup is nearly complete, and the code below lets it finish and stops cleanly.
        starting.cancel()
        await asyncio.gather(starting, return_exceptions=True)
        return _report_failures(config, failures)
    await starting
    logger.info("broker %d is running", config.broker_id)
    # `Broker.start` skips this work, or stops waiting for it, if a partition urgently needs the broker. Make sure that the
    # work runs, and raise its error if it fails.
    await deferred_startup.begin()
    broker.tasks.keep(broker.loop_delay.run)
    memory = reclaimer.Reclaimer(broker.view, lambda: broker.logs.catalog.identified_count)
    broker.tasks.every(reclaimer.CHECK_INTERVAL_S, memory.reclaim_memory)
    dns = dns_watch.DnsWatch(lookups, broker.problems, _inter_broker_host(config))
    broker.tasks.every(dns_watch.CHECK_INTERVAL_S, dns.check)
    await waiting_for_stop
    if deferred_startup.http is not None:
        await deferred_startup.http.stop()
    await broker.stop()
    return _report_failures(config, failures)


def _inter_broker_host(config: BrokerConfig) -> str:
    """Return the host that the broker advertises to other brokers, or an empty string."""
    hosts = (listener.advertised_host for listener in config.resolve_listeners() if listener.internal)
    return next(hosts, "")


def _report_failures(config: BrokerConfig, failures: list[str]) -> int:
    """Print why the broker had to stop, and return the exit code."""
    for reason in failures:
        print(f"strandline broker: {reason}", file=sys.stderr)  # noqa: T201 - command output
    if failures and config.termination_message_file is not None:
        write_exit_reason(config.termination_message_file, failures[0])
    return 1 if failures else 0


class _DeferredStartup:
    """The part of startup that a broker does not need in order to replicate its first record.

    The work loads the code that only a leader needs, opens the HTTP port for monitoring, and compiles the codecs of rarely
    used APIs. It takes about a second of CPU time, so it runs in threads while the broker already replicates.
    """

    def __init__(self, broker: Broker) -> None:
        self.http: HttpServer | None = None
        """The monitoring server. It is None until the work has created it, and if a negative `http_port` disables it."""
        self._broker = broker
        self._task: asyncio.Task[None] | None = None

    @property
    def begun(self) -> bool:
        """Whether the work has started, which means that startup is nearly complete."""
        return self._task is not None

    def begin(self) -> asyncio.Task[None]:
        """Start the work unless it has started, and return its task. The task raises OSError if the HTTP port is in use."""
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())
        return self._task

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        config = self._broker.config
        # The objects from startup live as long as the process, so the garbage collector need not scan them again. The
        # second call below does the same for the modules that this method loads.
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
        shorten_gc_pauses()


async def _open_store(config: BrokerConfig, *, durable: bool = True) -> ClusterStore:
    """Open the configured cluster store. Without `durable`, an SQLite store does not sync its writes to disk."""
    kind, _, path = config.store.partition(":")
    if kind == "sqlite":
        return SqliteStore(path, durable=durable)
    # Imported lazily, which saves brokers outside Kubernetes half a second at startup.
    from strandline_cluster.stores.kubernetes_store import open_kubernetes_store

    return await open_kubernetes_store(config.namespace)


# -- open files and connections ------------------------------------------------------------------------------------------

MIN_FILE_LIMIT: Final = 256
"""The lowest open file limit with which a broker starts."""
RESERVED: Final = 128
"""Descriptors reserved for the store, the bucket, the HTTP port, other brokers and briefly opened files."""
_UNLIMITED: Final = 1 << 20
"""The number that stands in for the limit if the operating system reports none."""
_OPEN_MAX: Final = 10_240
"""macOS reports no hard limit, but may reject a soft limit above this one."""


def raise_limit() -> int:
    """Raise the soft open file limit as far as the system allows, and return the resulting limit.

    A failure is only logged, because `fit_to_file_limit` adapts the broker to whichever limit results.
    """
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
    """Return the maximum number of client connections that the open file limit allows.

    Clients get two fifths of the descriptors that are not reserved, which leaves the larger part for log files. A limit of
    1,024, for example, allows 358 connections.
    """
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
    # Log files get the descriptors that remain. `before_login` limits the connections that have not authenticated yet. It
    # is subtracted separately, because the inter-broker listener has its own allowance of that size.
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
