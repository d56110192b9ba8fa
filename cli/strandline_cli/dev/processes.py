"""Configures, starts and supervises the broker processes of `strandline dev`.

The supervisor does for the brokers' processes what a kubelet does for pods. It uses this module in these steps:

1. `stop_orphans` stops *orphans*, the brokers that a killed supervisor has left running.
2. `read_stored` reads from the cluster store how many brokers to start.
3. `make_processes` turns the command's options (`DevOptions`) into a `BrokerProcess` for each broker.
4. `BrokerProcess.start` starts each one. It needs no asyncio, so the brokers can start before the supervisor's own slow
   imports. For the same reason, this module imports slow packages only inside functions.
5. `Supervisor` watches the processes from the event loop, and restarts those that exit.

The first restart is immediate. If the process keeps exiting, the delay doubles from 0.5 s up to 10 s. It is reset once a
process has run for 10 s.

An *assignment* is a `key=value` text, as given with --config. It is either a broker setting, which goes on each broker's
command line, or a setting for the whole cluster such as a topic default, which goes into the Cluster's `spec.config`.
"""

import contextlib
import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from strandline_broker.seams.system import command_line
from strandline_cli.dev import SUPERVISOR_VARIABLE
from strandline_cli.store.layout import (
    CLUSTER_NAME,
    INTERNAL_LISTENER,
    DataDir,
    LayoutError,
    choose_ports,
)
from strandline_tiered.stores.bucket_url import BucketUrl, is_bucket_url

if TYPE_CHECKING:
    import asyncio

logger = logging.getLogger(__name__)

DEFAULT_BROKERS = 3
# The descriptor under which a broker inherits its end of the pipe `BrokerProcess.exit_fd`. It is the first after stderr.
_EXIT_PIPE_FD = 3
_ORPHAN_POLL_S = 0.05
# Broker defaults for a single machine. A group's first rebalance is not delayed, as in Kafka's sample configuration.
# Inter-broker traffic uses only the loopback interface, so encryption would waste CPU time.
# The journals are small, because the brokers write little and share one disk.
DEV_DEFAULTS = {
    "STRANDLINE_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
    "STRANDLINE_INTER_BROKER_ENCRYPTION": "false",
    "STRANDLINE_JOURNAL_BYTES": str(16 << 20),
}
# A broker normally slows and then rejects producers when its disk fills up, so that uploads to the bucket can free
# space. Here the disk is shared with other programs and usually with the bucket, so uploads would not help.
NO_DISK_PRESSURE = ("tiering_disk_throttle_percent=100", "tiering_disk_refuse_percent=100")
# Settings that `--config` must not override, with the option that controls each.
RESERVED_SETTINGS = {
    "broker_id": "--brokers",
    "cluster_name": "the cluster store, which keeps the cluster's name",
    "cluster_id": "the controller, which assigns it once",
    "data_dir": "--data-dir",
    "store": "--data-dir",
    "listeners": "--host, --port and --listener",
    "advertised_listeners": "--advertise",
    "inter_broker_listener_name": "strandline dev, which always uses INTERNAL",
    "inter_broker_token_file": "--data-dir",
    "http_host": "--host",
    "http_port": "--port",
    "flush": "--flush",
    "tiering_bucket": "--bucket",
    "tiering_endpoint_url": "--endpoint-url",
    "tiering_force_bucket": "--force-bucket",
    "rack": "--racks",
    "broker_rack": "--racks",
}

# Restart backoff: the first delay, the maximum delay, and the uptime that resets the backoff.
FIRST_DELAY_S = 0.5
LONGEST_DELAY_S = 10.0
STABLE_AFTER_S = 10.0
# How long to wait for orphaned brokers to exit after each signal.
ORPHAN_STOP_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class DevOptions:
    """The options of `strandline dev`, after they were checked and the ports were chosen."""

    brokers: int | None
    """The requested number of brokers, or None if the cluster keeps its size."""
    host: str
    """The address that the brokers listen on."""
    advertise: str
    """The host name that the brokers tell clients to connect to."""
    data_dir: DataDir
    manifests: Path | None
    flush: str
    listeners: tuple[str, ...]
    """The further listeners from --listener. Each broker adds its id to their ports."""
    assignments: tuple[str, ...]
    """The `key=value` texts from --config."""
    plain: bool
    ports: list[tuple[int, int]]
    """The Kafka port and the HTTP port of each initial broker, indexed by broker id."""
    racks: tuple[str, ...] = ()
    """The rack names, which are assigned to the brokers in turn."""
    bucket: str = ""
    """The brokers' `tiering_bucket` setting: a URL or `dir:PATH`."""
    endpoint_url: str | None = None
    cluster: str = CLUSTER_NAME
    kafka_host: str | None = None
    """Host of the PLAINTEXT listener, if it differs from `host`."""
    port: int = 0
    """The base port, from which a broker that is added later derives its ports."""
    kafka_port: int | None = None
    """The base port of the PLAINTEXT listener, or None if that is `port`."""
    reserved_ports: dict[int, contextlib.ExitStack] = field(default_factory=dict)
    """The sockets that keep each broker's ports bound: see `choose_ports`."""

    @property
    def plaintext_host(self) -> str:
        """The host on which the PLAINTEXT listener accepts connections."""
        return self.host if self.kafka_host is None else self.kafka_host

    @property
    def tiering(self) -> dict[str, str]:
        """The Cluster's `spec.tiering`. A directory bucket has only a placeholder name."""
        if not is_bucket_url(self.bucket):
            return {"bucket": "directory"}
        endpoint = {"endpointUrl": self.endpoint_url} if self.endpoint_url else {}
        return BucketUrl.parse(self.bucket).to_spec() | endpoint


def make_processes(options: DevOptions) -> list[BrokerProcess]:
    """Return the initial broker processes, without starting them."""
    return [make_process(options, broker_id, ports) for broker_id, ports in enumerate(options.ports)]


def make_next_process(options: DevOptions, broker_id: int) -> BrokerProcess:
    """Return an additional broker process, without starting it. Raises LayoutError if its ports are in use."""
    if broker_id < len(options.ports):  # Its ports are still reserved, and its clients know them.
        return make_process(options, broker_id, options.ports[broker_id])
    kafka_port = options.port if options.kafka_port is None else options.kafka_port
    (ports,) = choose_ports(
        options.host,
        options.port,
        1,
        (options.plaintext_host, kafka_port),
        first=broker_id,
        reserved=options.reserved_ports,
    )
    return make_process(options, broker_id, ports)


def make_process(options: DevOptions, broker_id: int, ports: tuple[int, int]) -> BrokerProcess:
    """Return a broker process, without starting it. `ports` is (Kafka port, HTTP port)."""
    kafka_port, http_port = ports
    # The user's environment and --config override the defaults.
    environment = {**DEV_DEFAULTS, **os.environ, SUPERVISOR_VARIABLE: str(os.getpid())}
    directory = options.data_dir.broker_dir(broker_id)
    extra_listeners = "".join(f",{listener_of(listener, broker_id)}" for listener in options.listeners)
    bound_address = f"{_bracketed(options.plaintext_host)}:{kafka_port}"
    address = f"{_bracketed(options.advertise)}:{kafka_port}"
    assignments = [
        f"broker_id={broker_id}",
        f"cluster_name={options.cluster}",
        f"data_dir={directory / 'data'}",
        f"store=sqlite:{options.data_dir.store_file}",
        f"listeners=PLAINTEXT://{bound_address}{extra_listeners},{INTERNAL_LISTENER}://127.0.0.1:0",
        f"advertised_listeners=PLAINTEXT://{address}{extra_listeners}",
        f"inter_broker_listener_name={INTERNAL_LISTENER}",
        f"inter_broker_token_file={options.data_dir.token_file}",
        f"http_host={options.host or '0.0.0.0'}",  # noqa: S104 - the user's choice
        f"http_port={http_port}",
        f"flush={options.flush}",
        f"tiering_bucket={options.bucket}",
        # `choose_bucket` has checked the bucket. A broker would mistake a copied data directory for an outdated bucket.
        "tiering_force_bucket=true",
        *NO_DISK_PRESSURE,
    ]
    if options.endpoint_url:
        assignments.append(f"tiering_endpoint_url={options.endpoint_url}")
    if options.racks:
        rack = options.racks[broker_id % len(options.racks)]
        assignments.append(f"rack={rack}")
    assignments += broker_settings(options.assignments)
    command = broker_command(assignments)
    return BrokerProcess(broker_id, command, options.data_dir, environment, address)


def given_setting(assignments: tuple[str, ...], name: str) -> str | None:
    """Return the value that brokers get from `--config` or the environment, or None if it is missing or empty."""
    value = os.environ.get(f"STRANDLINE_{name.upper()}")
    for assignment in assignments:
        key, _, text = assignment.partition("=")
        if normalize_key(key) == name:
            value = text.strip()  # Even an empty value overrides the environment, as it does in a broker.
    return value or None


def bucket_access(assignments: tuple[str, ...]) -> dict[str, Any]:
    """Return the arguments of `open_bucket` with which brokers reach the bucket."""
    path_style = given_setting(assignments, "tiering_path_style") or ""
    return {
        "region": given_setting(assignments, "tiering_region"),
        "ca_file": given_setting(assignments, "tiering_ca_file"),
        "credentials_directory": given_setting(assignments, "tiering_credentials_directory"),
        "path_style": {"true": True, "false": False}.get(path_style.lower()),
    }


def racks_of(text: str) -> tuple[str, ...]:
    """Parse `--racks`. Raises UsageError for an empty rack name."""
    if not text.strip():
        return ()
    racks = tuple(rack.strip() for rack in text.split(","))
    if "" in racks:
        raise click.UsageError(f"--racks {text}: a rack name is empty")
    return racks


def listener_of(listener: str, broker_id: int) -> str:
    """Return a `--listener` value for one broker, with the broker id added to the port."""
    address, _, port = listener.rpartition(":")
    return f"{address}:{int(port) + broker_id}"


def broker_settings(assignments: tuple[str, ...]) -> list[str]:
    """Return the `key=value` assignments that are broker settings rather than topic defaults."""
    if not assignments:
        return []
    topic_keys = {normalize_key(key) for key in topic_defaults(assignments)}
    settings = []
    for assignment in assignments:
        key, _, _ = assignment.partition("=")
        if normalize_key(key) not in topic_keys:
            settings.append(assignment)
    return settings


def topic_defaults(assignments: tuple[str, ...]) -> dict[str, str]:
    """Return the assignments that belong in the Cluster's spec.config, such as topic defaults."""
    if not assignments:
        return {}
    from strandline_cluster.settings.cluster_settings import CLUSTER_SETTINGS
    from strandline_cluster.settings.topic_config import TOPIC_CONFIGS

    official_names = {normalize_key(name): name for name in (*TOPIC_CONFIGS, *CLUSTER_SETTINGS)}
    defaults = {}
    for assignment in assignments:
        key, _, value = assignment.partition("=")
        name = official_names.get(normalize_key(key))
        if name is not None:
            defaults[name] = value
    return defaults


class Stored(NamedTuple):
    """What the supervisor must know about an existing cluster before it starts any broker.

    A broker writes its incarnation to its Lease, the object in the store with which it shows that it is alive.
    """

    cluster: str
    """The Cluster's name."""
    brokers: int
    """The number of brokers to start."""
    incarnations: dict[int, str]
    """The incarnation in each broker's Lease, by broker id. No broker runs yet, so all of these have exited. The Leases
    must be read before the first broker starts, because a running incarnation that was listed here would be treated as
    dead and could never become a leader."""
    cluster_id: str = ""
    """Empty until the cluster has partitions."""
    tiering: Mapping[str, str] = MappingProxyType({})
    """The Cluster's `spec.tiering`."""
    scale_down_problem: str = ""
    """Why the requested number of brokers is too low, if it is. The cluster then keeps its size."""
    scale_down_warning: str = ""
    """A warning about a lower number of brokers that is allowed, or an empty string."""
    suspended: bool = False
    """Whether the cluster is suspended. No broker starts then."""


def read_stored(layout: DataDir, wanted: int | None) -> Stored:
    """Read the store, if it exists. `wanted` is the requested number of brokers, or None to keep the current number.

    Brokers that are being removed are started too, because they must be drained first. Raises LayoutError.
    """
    if not layout.store_file.exists():
        return Stored(CLUSTER_NAME, wanted or DEFAULT_BROKERS, {})
    import asyncio

    from strandline_cli.store.scale_check import (
        brokers_with_replicas,
        scale_down_problem,
        scale_down_warning,
    )
    from strandline_cli.store.stored_cluster import read_world
    from strandline_cli.store.summary import read_leases
    from strandline_cluster.lifecycle.suspension import suspension_of
    from strandline_cluster.model import LEASE
    from strandline_cluster.stores.sqlite_store import SqliteStore
    from strandline_cluster.stores.store import StoreError
    from strandline_operator.controller.brokers.scaling import member_count

    async def read() -> Stored:
        store = SqliteStore(layout.store_file)
        try:
            world = await read_world(store, await store.cluster_name(CLUSTER_NAME))
            lease_objects, _ = await store.list(LEASE)
            leases = read_leases(lease_objects)
        finally:
            await store.close()

        replicas = DEFAULT_BROKERS
        tiering: Mapping[str, str] = {}
        problem = warning = ""
        if world.cluster is not None:
            replicas = world.cluster.replicas
            tiering = world.cluster.spec.get("tiering") or {}
            if wanted:
                resized = replace(world.cluster, replicas=wanted)
                problem = scale_down_problem(world, resized)
                warning = scale_down_warning(world, resized)
        if wanted and not problem:
            replicas = wanted

        known_ids = [lease.broker_id for lease in leases]
        # A restore places replicas on brokers that have no Lease yet.
        known_ids.extend(brokers_with_replicas(world.sets))
        known_count = max(known_ids, default=-1) + 1
        return Stored(
            cluster=world.cluster_name,
            brokers=member_count(world.state, replicas, known_count),
            incarnations={lease.broker_id: lease.incarnation for lease in leases},
            cluster_id=world.state.cluster_id if world.state is not None and world.sets else "",
            tiering=tiering,
            scale_down_problem=problem,
            scale_down_warning=warning,
            suspended=suspension_of(world.state).is_stopped,
        )

    try:
        return asyncio.run(read())
    except StoreError as error:
        raise LayoutError(f"{layout.store_file} cannot be read: {error}") from error


def normalize_key(key: str) -> str:
    """Normalize a setting's name. Users may write it with dots, dashes or capitals."""
    return key.strip().lower().replace(".", "_").replace("-", "_")


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


class Restarts:
    """Computes the delay before each restart of one process.

    `failures` counts the exits since the process last ran for `STABLE_AFTER_S`, including the exit that ended that run.
    """

    __slots__ = ("failures",)

    def __init__(self) -> None:
        self.failures = 0

    def delay_s(self, ran_s: float) -> float:
        """Count the exit of a process that ran for `ran_s`, and return the delay before its restart."""
        self.failures = 1 if ran_s >= STABLE_AFTER_S else self.failures + 1
        if self.failures == 1:
            return 0.0
        doublings = min(self.failures - 2, 16)  # The limit prevents an overflow.
        return min(LONGEST_DELAY_S, FIRST_DELAY_S * 2.0**doublings)


class BrokerProcess:
    """One broker: its command line, and the process that runs it now, if any.

    The same object is used for each restart. `start` sets `pid` and `exit_fd`. When `exit_fd` becomes readable, the
    process has exited, and the caller must call `reap` before it starts the next one.
    """

    def __init__(
        self,
        broker_id: int,
        command: Sequence[str],
        data_dir: DataDir,
        environment: dict[str, str],
        address: str,
    ) -> None:
        """`address` is what Kafka clients connect to."""
        self.broker_id = broker_id
        self.address = address
        self.command = list(command)
        self.data_dir = data_dir
        self.environment = environment
        self.restarts = Restarts()
        self.pid: int | None = None
        self.exit_fd = -1
        """The read end of a pipe whose write end only the broker holds, or -1 without a process. The kernel closes the
        write end when the broker exits, so the event loop can wait for the exit by watching this descriptor."""
        self.started_at = 0.0
        # True once the broker is being removed. It is then not restarted.
        self.ending = False

    def start(self) -> None:
        """Start the process outside this process group, so that Ctrl-C reaches only the supervisor."""
        assert self.pid is None, "one process at a time"
        self.data_dir.broker_dir(self.broker_id).mkdir(exist_ok=True)
        with contextlib.ExitStack() as inherited:
            log_fd = self.data_dir.open_log(self.broker_id)
            inherited.callback(os.close, log_fd)
            exit_fd, held_fd = os.pipe()
            inherited.callback(os.close, held_fd)
            try:
                self.pid = _spawn(self.command, self.environment, log_fd, held_fd)
            except OSError:
                os.close(exit_fd)
                raise
        self.exit_fd = exit_fd
        self.started_at = time.monotonic()
        try:
            _write_atomically(self.data_dir.pid_file(self.broker_id), f"{self.pid}\n")
        except OSError as error:
            # The process is already running, so raising here would leave it unsupervised.
            logger.warning("cannot write the pid file of broker %d: %s", self.broker_id, error)

    def signal(self, number: int) -> None:
        """Send a signal to the process, if it still runs."""
        if self.pid is not None:
            with contextlib.suppress(ProcessLookupError):
                # The pid cannot belong to another process, because the kernel keeps it reserved until `reap`.
                os.kill(self.pid, number)

    def reap(self) -> int:
        """Reap the exited process and return its exit code, or the negated number of the signal that killed it."""
        assert self.pid is not None
        _, status = os.waitpid(self.pid, 0)
        os.close(self.exit_fd)
        self.pid, self.exit_fd = None, -1
        self.data_dir.pid_file(self.broker_id).unlink(missing_ok=True)
        return os.waitstatus_to_exitcode(status)


class Supervisor:
    """Restarts broker processes until it is stopped. All methods must run on one event loop.

    `on_exit(process, exit code, uptime in seconds)` returns whether to restart the process. `on_gone(process)` is
    called when a process that was passed to `end` has exited and has been removed from `processes`.
    """

    def __init__(
        self,
        processes: Sequence[BrokerProcess],
        loop: asyncio.AbstractEventLoop,
        on_exit: Callable[[BrokerProcess, int, float], bool],
        on_gone: Callable[[BrokerProcess], None],
    ) -> None:
        self.processes = list(processes)
        self._loop = loop
        self._on_exit = on_exit
        self._on_gone = on_gone
        self._stopping = False
        self._restart_timers: dict[int, asyncio.TimerHandle] = {}
        self._all_exited = loop.create_future()
        """Completes when `begin_stop` has been called and no process is left. `stop` waits for it."""
        for process in self.processes:
            if process.pid is not None:
                loop.add_reader(process.exit_fd, self._handle_exit, process)

    def _handle_exit(self, process: BrokerProcess) -> None:
        """Reap and report a process that has exited. Then remove it, schedule its restart, or leave it stopped."""
        self._loop.remove_reader(process.exit_fd)
        ran_s = time.monotonic() - process.started_at
        code = process.reap()
        restart = self._on_exit(process, code, ran_s) and not self._stopping
        if process.ending:
            self._forget(process)
        elif restart:
            delay_s = process.restarts.delay_s(ran_s)
            self._restart_timers[process.broker_id] = self._loop.call_later(delay_s, self._restart, process)
        self._check_all_exited()

    def add(self, process: BrokerProcess) -> None:
        """Start one more broker and keep it running."""
        self.processes.append(process)
        self._restart(process)

    def end(self, process: BrokerProcess, deadline_s: float) -> None:
        """Stop a broker permanently, and kill it if it is still running at the deadline. Repeated calls have no effect."""
        if process.ending:
            return
        process.ending = True
        if process.pid is None:
            timer = self._restart_timers.pop(process.broker_id, None)
            if timer is not None:
                timer.cancel()
            self._forget(process)
            return
        process.signal(signal.SIGTERM)
        self._loop.call_later(deadline_s, process.signal, signal.SIGKILL)

    def _forget(self, process: BrokerProcess) -> None:
        self.processes.remove(process)
        self._on_gone(process)

    def _restart(self, process: BrokerProcess) -> None:
        """Start a process and watch for its exit. If it cannot be started, schedule another attempt."""
        self._restart_timers.pop(process.broker_id, None)
        if self._stopping:
            return
        try:
            process.start()
        except OSError as error:
            # The cause, usually a full disk, may be temporary.
            delay_s = process.restarts.delay_s(0.0)
            logger.error(
                "broker %d cannot be started, retrying in %.1f s: %s", process.broker_id, delay_s, error
            )
            self._restart_timers[process.broker_id] = self._loop.call_later(delay_s, self._restart, process)
            return
        self._loop.add_reader(process.exit_fd, self._handle_exit, process)

    def _check_all_exited(self) -> None:
        have_all_exited = all(process.pid is None for process in self.processes)
        if self._stopping and have_all_exited and not self._all_exited.done():
            self._all_exited.set_result(None)

    async def stop(self, deadline_s: float) -> list[int]:
        """Stop all processes, and kill those still running at the deadline. Returns the ids of the killed brokers."""
        import asyncio

        self.begin_stop()
        killed: list[int] = []
        try:
            async with asyncio.timeout(deadline_s):
                await asyncio.shield(self._all_exited)
        except TimeoutError:
            killed = [process.broker_id for process in self.processes if process.pid is not None]
            self.kill()
            await self._all_exited
        return killed

    def begin_stop(self) -> None:
        """Send SIGTERM to all processes and restart none from now on."""
        self._stopping = True
        for timer in self._restart_timers.values():
            timer.cancel()
        self._restart_timers.clear()
        for process in self.processes:
            process.signal(signal.SIGTERM)
        self._check_all_exited()

    def kill(self) -> None:
        """Send SIGKILL to all processes."""
        for process in self.processes:
            process.signal(signal.SIGKILL)


def broker_command(assignments: Sequence[str]) -> list[str]:
    """Return the command line of a broker with these `key=value` settings."""
    command = [sys.executable, "-m", "strandline_cli", "broker"]
    for assignment in assignments:
        command += ["--set", assignment]
    return command


def stop_orphans(data_dir: DataDir, note: Callable[[str], None]) -> None:
    """Stop brokers that outlived their supervisor. The caller must hold the data directory's lock."""
    directories_by_pid = {}
    for broker_id in data_dir.broker_ids():
        try:
            pid = int(data_dir.pid_file(broker_id).read_text())
        except OSError, ValueError:
            continue
        if _is_broker_of(pid, data_dir.broker_dir(broker_id)):
            note(f"broker {broker_id} (pid {pid}) outlived its supervisor; stopping it")
            directories_by_pid[pid] = data_dir.broker_dir(broker_id)
    # Without a controller, a broker cannot hand over its partitions and may use the whole timeout. So all stop together.
    for number in (signal.SIGTERM, signal.SIGKILL):
        _signal_and_wait(directories_by_pid, number)
    for broker_id in data_dir.broker_ids():
        data_dir.pid_file(broker_id).unlink(missing_ok=True)


def _is_broker_of(pid: int, directory: Path) -> bool:
    """Return whether the process's command line contains `directory`. The pid alone may have been reused."""
    return os.fsencode(f"{directory}{os.sep}") in command_line(pid)


def _signal_and_wait(directories_by_pid: dict[int, Path], number: signal.Signals) -> None:
    """Send a signal to the orphans that still run, and wait a limited time for their exit.

    An orphan is not a child of this process, so its exit can only be detected by polling.
    """

    def running_pids() -> list[int]:
        return [pid for pid, directory in directories_by_pid.items() if _is_broker_of(pid, directory)]

    for pid in running_pids():
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
    deadline = time.monotonic() + ORPHAN_STOP_TIMEOUT_S
    while running_pids() and time.monotonic() < deadline:
        time.sleep(_ORPHAN_POLL_S)


def _spawn(command: Sequence[str], environment: dict[str, str], log_fd: int, held_fd: int) -> int:
    """Start a process and return its pid. Raises OSError.

    The process gets a session of its own, or at least a process group, so that Ctrl-C in the terminal does not reach it.
    Its output goes to `log_fd`. It inherits `held_fd`, the write end of the pipe that signals its exit.
    """
    spawn = partial(
        os.posix_spawn,
        command[0],
        list(command),
        environment,
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_DUP2, log_fd, 1),
            (os.POSIX_SPAWN_DUP2, log_fd, 2),
            (os.POSIX_SPAWN_DUP2, held_fd, _EXIT_PIPE_FD),
        ],
        setsigdef=[signal.SIGINT, signal.SIGTERM, signal.SIGPIPE],
    )
    try:
        return spawn(setsid=True)
    except NotImplementedError:  # in portable builds of Python, such as conda's
        return spawn(setpgroup=0)


def _write_atomically(path: Path, text: str) -> None:
    """Replace a file atomically."""
    temporary = path.with_suffix(".tmp")
    temporary.write_text(text)
    temporary.replace(path)
