"""The running `strandline dev`: controllers, the manifests directory, broker processes, signals and the live table.

`strandline dev` runs a cluster on one machine, without Kubernetes. `DevSession` takes over Kubernetes' duties: it keeps
the cluster's objects in SQLite, runs the operator's controllers, and restarts brokers that exit. Each broker announces
itself in a Lease object. The Lease's incarnation identifies the process that wrote it, so the session can tell a new
broker's Lease from one that the previous run has left.

`dev` starts the broker processes first and imports this module while they recover their logs.

The processes follow `Cluster.spec.replicas` like the pods of a StatefulSet. A new broker starts at once, and a leaving
broker runs until `may_remove` allows it to stop. Its directory stays. It holds no partition and may be deleted, and the
broker reuses it if it returns. While the Cluster is suspended, only the controllers run.
"""

import asyncio
import contextlib
import logging
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from strandline_broker.config.listeners import parse_protocol_map
from strandline_broker.seams.collector import raise_gc_threshold
from strandline_broker.tasks import Tasks
from strandline_cli.dev import last_tail
from strandline_cli.dev.bucket import is_empty_directory
from strandline_cli.dev.console import DevConsole
from strandline_cli.dev.processes import (
    STABLE_AFTER_S,
    BrokerProcess,
    DevOptions,
    Supervisor,
    make_next_process,
    normalize_key,
    topic_defaults,
)
from strandline_cli.output import printable
from strandline_cli.retention_text import retention_notes
from strandline_cli.store import summary
from strandline_cli.store.dev_defaults import record_dev_defaults
from strandline_cli.store.incidents import awaited_actions, incidents_of
from strandline_cli.store.layout import INTERNAL_LISTENER, LayoutError
from strandline_cli.store.namespaces import keep_rejecting_outsiders
from strandline_cli.store.passwords import FolderPasswords, login_connection
from strandline_cli.store.stored_cluster import read_world
from strandline_client.text import is_interactive
from strandline_cluster.lifecycle.recovery import is_store_older, recovery_of
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import (
    ACCESS_RULES,
    ANNOTATION_STATE,
    CLUSTER,
    CLUSTER_STATE,
    KINDS,
    LEASE,
    MIRROR,
    TABLE,
    BrokerPhase,
    Object,
    PartitionSet,
    http_endpoint,
    new_object,
)
from strandline_cluster.reports.reasons import Effect, Listing, Reason
from strandline_cluster.reports.risks import Risk, RiskReason
from strandline_cluster.stores.json_patch import pointer
from strandline_cluster.stores.sqlite_store import SqliteStore
from strandline_cluster.stores.store import AlreadyExists, Conflict, NotFound, Operation, StoreError
from strandline_cluster.views.cache import Change
from strandline_cluster.views.view import ClusterView
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.brokers.scaling import broker_count, may_remove
from strandline_operator.controller.losses import ambiguous_settings
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.runtime.manager import Environment, build_controllers
from strandline_operator.controller.runtime.objects import run_objects
from strandline_operator.controller.status import mirror_status, table_status
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users.user_writes import in_background

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table

# The live table.
REFRESH_S = 1.0
_MAX_TOPICS = 20
_TOPIC_COLUMNS = ("TOPIC", "READY", "PARTITIONS", "UNDER-REPLICATED", "OFFLINE", "REASON")

# The supervisor.
STOP_DEADLINE_S = 20.0
EXITED_POLL_S = 0.5
# A local store handles more writes than an API server, so sizes are polled more often.
TIERS_INTERVAL_S = 10.0
# The delay after a new broker could not be started, most likely because its port is in use.
START_RETRY_S = 5.0
# Before the cluster is first ready, this many quick exits in a row mean that a restart will not help.
MAX_FAILED_STARTS = 3
RESERVE_INTERVAL_S = 60.0
_USAGE_ERROR = 2


class DevSession:
    """One run of the supervisor."""

    def __init__(
        self, options: DevOptions, processes: Sequence[BrokerProcess], former: Mapping[int, str]
    ) -> None:
        self._options = options
        # The incarnation that each broker had before this run. A Lease with that incarnation is outdated.
        self._former_incarnations = dict(former)
        self._loop = asyncio.get_running_loop()
        # Set by a signal or a fatal failure. `run` waits for this event and then shuts everything down.
        self._shutdown_requested = asyncio.Event()
        # The first fatal failure, which `run` prints before it returns the exit code 1.
        self._failure: str | None = None
        # Whether the first `ready` line has been printed.
        self._has_been_ready = False
        # The brokers that were running at the last `ready` line.
        self._announced_ids: list[int] = []
        # Why the last start of a new broker failed.
        self._start_error = ""
        # Set when the number of brokers may have to change. `_follow_replicas` waits for this event and clears it.
        self._scaling_due = asyncio.Event()
        # The number of quick exits in a row of each broker, until the cluster is first ready.
        self._failed_starts: dict[int, int] = {}
        self._background = Tasks(self._loop)
        self.store = SqliteStore(options.data_dir.store_file)
        protocols = _protocols_of(options.assignments)
        is_open = not protocols.get("PLAINTEXT", "").startswith("SASL_")
        self._risks = (
            (Risk(RiskReason.OPEN_LISTENER, "listener PLAINTEXT requires no password"),) if is_open else ()
        )
        environment = Environment(
            self.store,
            Hooks(notify=self._notify, open_store=self.store.in_namespace, has_volumes=self._has_volumes),
            FolderPasswords(options.data_dir.users_dir),
            lambda cluster: login_connection(options.listeners, protocols, cluster.replicas),
            lambda lease: http_endpoint(lease, INTERNAL_LISTENER),
            auto_create_topics=True,
            poll_interval_s=TIERS_INTERVAL_S,
            is_bucket_empty=is_empty_directory(options.bucket),
        )
        self.controller, self._controller_tasks = build_controllers(options.cluster, environment)
        for kind, reject in (
            (MIRROR, mirror_status.reject_without_kubernetes),
            (TABLE, table_status.reject_without_kubernetes),
        ):
            self._controller_tasks[KINDS[kind].plural] = partial(
                run_objects, self.store, options.cluster, kind, reject, lambda: time.time_ns() // 1_000_000
            )
        self.supervisor = Supervisor(processes, self._loop, self._broker_ended, self._broker_gone)
        # The live table replaces this function, so that lines appear above the table.
        self.note: Callable[[str], None] = _to_standard_error

    async def run(self) -> int:
        """Run until a signal or a failure; return the exit code."""
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            self._loop.add_signal_handler(number, self._on_signal)
        tasks: list[asyncio.Task[None]] = []
        try:
            await self._ensure_cluster()
            # The controller decides about a restore in its first pass, so it must see the Cluster's manifest.
            applied = await self._apply_manifests()
            self.controller.expect_restarts(self._former_incarnations)
            for run in self._controller_tasks.values():
                self._background.keep(run)
            self._background.keep(self._follow_replicas)
            self._background.keep(self._reject_outsiders)
            getting_ready = asyncio.create_task(self._get_ready(applied), name="get-ready")
            getting_ready.add_done_callback(self._task_ended)
            tasks.append(getting_ready)
            await self._shutdown_requested.wait()
            await self._store_last_tail()
        except LayoutError as error:
            self._failure = str(error)
        except StoreError as error:
            self._failure = f"the cluster store {self._options.data_dir.store_file} cannot be used: {error}"
        finally:
            # The controllers stop first, because no broker could take over leaderships during the shutdown.
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._background.cancel()
            await self._stop_brokers()
            await self.store.close()
        if self._failure is not None:
            click.echo(f"Error: {self._failure}", err=True)
            return 1
        return 0

    async def _has_volumes(self) -> bool:
        return self._options.data_dir.any_broker_volume() is not None

    async def _reject_outsiders(self) -> None:
        await keep_rejecting_outsiders(self.store, self.controller.view)

    async def _store_last_tail(self) -> None:
        options = self._options
        if not self._has_been_ready or not last_tail.can_take_tail(
            self.controller.view.state, options.assignments
        ):
            return
        if not await last_tail.store_last_tail(self.store, options.cluster, self._do_brokers_run):
            self.note(last_tail.NOT_STORED)

    def _do_brokers_run(self) -> bool:
        return any(process.pid is not None for process in self.supervisor.processes)

    async def _stop_brokers(self) -> None:
        draining = asyncio.create_task(self._drain_exited_brokers())
        try:
            killed = await self.supervisor.stop(STOP_DEADLINE_S)
        finally:
            draining.cancel()
        for broker_id in killed:
            self.note(f"broker {broker_id} did not stop within {STOP_DEADLINE_S:.0f} s and was killed")

    async def _drain_exited_brokers(self) -> None:
        """Mark the Leases of exited brokers as draining, until cancelled.

        A broker that died still holds its Lease, so the stopping brokers would wait to hand their leaderships to it.
        Releasing the Lease instead would claim that the broker has stopped cleanly.
        """
        state = pointer("metadata", "annotations", ANNOTATION_STATE)
        while True:
            await asyncio.sleep(EXITED_POLL_S)
            exited = {process.broker_id for process in self.supervisor.processes if process.pid is None}
            with contextlib.suppress(StoreError):  # The next round retries.
                lease_objects, _ = await self.store.list(LEASE)
                for lease in summary.read_leases(lease_objects):
                    if lease.broker_id in exited and lease.held and lease.state is BrokerPhase.RUNNING:
                        drain = {"op": "add", "path": state, "value": BrokerPhase.DRAINING.value}
                        await self.store.patch_if(
                            LEASE, lease.name, uid=lease.uid, tests=[], operations=[drain]
                        )

    def _on_signal(self) -> None:
        """Begin an orderly shutdown, or kill the brokers if a shutdown has already begun."""
        if self._shutdown_requested.is_set():
            self.note("stopping immediately")
            self.supervisor.kill()
        self._shutdown_requested.set()

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        if task.cancelled() or self._shutdown_requested.is_set():
            return
        error = task.exception()
        if error is not None:
            logging.getLogger(__name__).error("%s failed", task.get_name(), exc_info=error)
            self._fail(f"{task.get_name()} failed: {error}")

    def _fail(self, reason: str) -> None:
        if self._failure is None:
            self._failure = reason
        self._shutdown_requested.set()

    async def _ensure_cluster(self) -> None:
        """Create or update the Cluster object. Command-line options take precedence."""
        name = self._options.cluster
        given: dict[str, Any] = {"flush": self._options.flush}
        if self._options.brokers is not None:
            given["replicas"] = self._options.brokers
        defaults = topic_defaults(self._options.assignments)
        for warning in ambiguous_settings(defaults):
            self.note(f"warning: {warning}")
        for sentence in retention_notes(defaults):
            self.note(f"note: {sentence}")
        while True:
            # These errors mean that another command has changed the Cluster.
            with contextlib.suppress(AlreadyExists, Conflict, NotFound):
                try:
                    old = await self.store.get(CLUSTER, name)
                except NotFound:
                    await self._create_cluster(given, defaults)
                else:
                    await self._update_cluster(old, given, defaults)
                break
        with contextlib.suppress(OSError):  # The next deletion replaces the file.
            self._options.data_dir.deleted_cluster_file.unlink()

    async def _update_cluster(self, old: Object, given: Mapping[str, Any], defaults: dict[str, str]) -> None:
        spec = {**old["spec"], "tiering": self._options.tiering, **given}
        if defaults:
            spec["config"] = {**(old["spec"].get("config") or {}), **defaults}
        old_annotations = old["metadata"].get("annotations") or {}
        annotations = record_dev_defaults(old_annotations, spec, defaults)
        operations: list[Operation] = []
        if spec != old["spec"]:
            operations.append({"op": "replace", "path": "/spec", "value": spec})
        if annotations != old_annotations:
            operations.append({"op": "add", "path": "/metadata/annotations", "value": annotations})
        if operations:
            metadata = old["metadata"]
            tests = [("/metadata/resourceVersion", metadata["resourceVersion"])]
            await self.store.patch_if(
                CLUSTER, metadata["name"], uid=metadata["uid"], tests=tests, operations=operations
            )

    async def _create_cluster(self, given: Mapping[str, Any], defaults: dict[str, str]) -> None:
        """Create the Cluster. A deleted one keeps its settings, as far as they are known."""
        name = self._options.cluster
        spec: dict[str, Any] = {"kafkaAdmin": "All", "deletionPolicy": "Retain"}
        annotations: dict[str, str] = {}
        world = await read_world(self.store, name)
        access_rules, _ = await self.store.list(ACCESS_RULES)
        has_acls = bool(access_rules)
        if world.state is not None or has_acls or self._options.data_dir.deleted_cluster_file.exists():
            # Imported lazily, because the broker's modules are slow to import.
            from strandline_cli.dev.saved_cluster import former_cluster

            former = await former_cluster(
                self._options.data_dir,
                self.store,
                world,
                has_acls=has_acls,
                authenticates_clients=_authenticates_clients(self._options),
            )
            spec |= former.spec
            annotations = former.annotations
            self.note(former.message)
        spec |= {"replicas": len(self._options.ports), "tiering": self._options.tiering, **given}
        if defaults:
            spec["config"] = {**(spec.get("config") or {}), **defaults}
        annotations = record_dev_defaults(annotations, spec, defaults)
        await self.store.create(CLUSTER, new_object(CLUSTER, name, spec, annotations=annotations or None))

    async def _apply_manifests(self) -> list[str]:
        """Apply the manifests and keep following them. Return the names of their Topics."""
        if self._options.manifests is None:
            return []
        # Imported lazily, because validation is slow to import and only manifests need it.
        from strandline_cli.dev.first_start import require_no_authorization
        from strandline_cli.dev.folder_sync import FolderSync
        from strandline_cli.dev.loss_guard import LossGuard

        loss_guard = None
        if is_interactive():
            loss_guard = LossGuard(self._options.data_dir.path, self._options.manifests)
        folder = FolderSync(
            self._options.manifests,
            self.store,
            self._say,
            keep_replicas=self._options.brokers is not None,
            config=topic_defaults(self._options.assignments),
            loss_guard=loss_guard,
        )
        applied = await folder.sync()
        cluster = await self.store.get(CLUSTER, self._options.cluster)
        if not cluster["spec"].get("authorization"):
            require_no_authorization(self._options.manifests, folder.content)
        self._background.keep(folder.follow)
        return applied

    async def _get_ready(self, topics: Sequence[str]) -> None:
        """Wait for a restore, the brokers and the topics. Then print `ready` and show the table."""
        view = self.controller.view
        await view.wait_until(lambda view: view.state is not None and _has_topics(view, topics))
        if view.state is not None and view.state.restoring:
            from strandline_cli.dev.restore import restore

            try:
                await restore(self._options, self.store)
            except LayoutError as error:
                self._fail(str(error))
                return
        if view.cluster is not None and view.cluster.suspended:
            self.note("the cluster is suspended; apply its Cluster with suspended: false to wake it")
        await self._wait_until_serving_or_stalled(view)
        self._has_been_ready = True
        console = DevConsole(self._options.data_dir, self._options.port)
        self.note(console.listen())
        self._background.keep(console.run)
        self._announce_ready()
        self._background.keep(self._keep_reserves)
        if not self._options.plain:

            async def live_table() -> None:
                await show(self)

            self._background.keep(live_table)
        while True:
            await view.wait_until(
                lambda view: self._all_brokers_run(view) and self._broker_ids() != self._announced_ids
            )
            self._announce_ready()

    async def _wait_until_serving_or_stalled(self, view: ClusterView) -> None:
        """Wait until the cluster serves, or until a recovery needs an action. Print the action."""

        async def serve() -> None:
            await view.wait_until(self._all_brokers_run)
            await self.controller.quiet.wait()

        async with (
            in_background(serve()) as serving,
            in_background(view.wait_until(self._is_stalled)) as stalled,
        ):
            await asyncio.wait((serving, stalled), return_when=asyncio.FIRST_COMPLETED)
        status = view.cluster.status if view.cluster is not None else {}
        for line in awaited_actions(incidents_of(status)):
            self.note(f"warning: {printable(line)}")

    def _is_stalled(self, view: ClusterView) -> bool:
        """Return whether all brokers have started, and cannot serve before an administrator chooses a history."""
        recovery = recovery_of(view.state)
        if not recovery.is_frozen:
            return False
        status = view.cluster.status if view.cluster is not None else {}
        stalled = summary.condition(status, "Stalled")
        if stalled.get("status") != "True" or recovery.incident not in stalled.get("message", ""):
            return False
        started = {
            lease.broker_id
            for lease in view.leases.values()
            if lease.held and lease.incarnation != self._former_incarnations.get(lease.broker_id)
        }
        return started.issuperset(self._broker_ids())

    def _announce_ready(self) -> None:
        leases = self.controller.view.leases
        page = http_endpoint(leases[min(leases)], INTERNAL_LISTENER) if leases else None
        if page is not None:
            host = f"[{page.host}]" if ":" in page.host else page.host
            # This line goes to standard error, because programs expect `ready` first on standard output.
            click.echo(f"see the cluster at http://{host}:{page.port}/", err=True)
        click.echo(f"ready bootstrap={self.bootstrap}")
        sys.stdout.flush()
        self._announced_ids = self._broker_ids()

    async def _keep_reserves(self) -> None:
        """Keep disk space in reserve, because freeing a full disk requires writes to the store."""
        while True:
            try:
                await self.store.reserve_space()
                self._options.data_dir.reserve_space()
            except (StoreError, OSError) as error:
                logging.getLogger(__name__).info("no space is kept in reserve: %s", error)
            await asyncio.sleep(RESERVE_INTERVAL_S)

    def _all_brokers_run(self, view: ClusterView) -> bool:
        """Return whether all desired brokers serve and, after the first `ready`, all surplus brokers are gone."""
        if view.cluster is None:
            return False
        has_surplus_brokers = len(self.supervisor.processes) > view.cluster.replicas
        if self._has_been_ready and has_surplus_brokers:
            return False
        if view.cluster.suspended or suspension_of(view.state).is_stopped:
            return False
        return all(self._is_serving(view, broker_id) for broker_id in range(view.cluster.replicas))

    def _is_serving(self, view: ClusterView, broker_id: int) -> bool:
        """Return whether a process of this run holds the broker's Lease, serves clients and has opened its HTTP port."""
        lease = view.leases.get(broker_id)
        if lease is None or not lease.held:
            return False
        is_from_this_run = lease.incarnation != self._former_incarnations.get(broker_id)
        return is_from_this_run and lease.state is BrokerPhase.RUNNING and lease.http is not None

    @property
    def bootstrap(self) -> str:
        """The bootstrap addresses of the brokers that are not leaving."""
        return ",".join(process.address for process in self.supervisor.processes if self._is_staying(process))

    def _is_staying(self, process: BrokerProcess) -> bool:
        cluster = self.controller.view.cluster
        return cluster is None or process.broker_id < cluster.replicas

    def _broker_ids(self) -> list[int]:
        return [process.broker_id for process in self.supervisor.processes]

    async def _follow_replicas(self) -> None:
        """Start and stop brokers according to the Cluster and the ClusterState, until cancelled."""
        view = self.controller.view

        def changed(change: Change) -> None:
            if change.kind in (CLUSTER, CLUSTER_STATE) or is_store_older(view.state, view.leases):
                self._scaling_due.set()

        stop_listening = view.on_change(changed)
        try:
            while True:
                # Only the ClusterState shows which brokers are leaving.
                await view.wait_fresh()
                self._scaling_due.clear()
                wait_s = self._scale_processes(view)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(wait_s):
                        await self._scaling_due.wait()
        finally:
            stop_listening()

    def _scale_processes(self, view: ClusterView) -> float | None:
        """Start and stop brokers as needed. Return the seconds until a retry, or None if nothing failed."""
        if view.cluster is None or self._shutdown_requested.is_set():
            return None
        processes = self.supervisor.processes
        is_stopped = suspension_of(view.state).is_stopped and not is_store_older(view.state, view.leases)
        if is_stopped:
            self._announced_ids = []  # The wake prints another `ready` line.
        for process in reversed(processes[:]):
            if is_stopped or may_remove(view.state, process.broker_id):
                self.supervisor.end(process, STOP_DEADLINE_S)
        wanted_count = broker_count(view.state, view.cluster.replicas, len(processes), view.leases)
        problem = self._start_brokers(wanted_count)
        self._report_processes(problem)
        return START_RETRY_S if problem else None

    def _start_brokers(self, wanted_count: int) -> str:
        """Start brokers until there are `wanted_count`. Return why one cannot be started, or an empty string."""
        processes = self.supervisor.processes
        if any(process.ending for process in processes):
            # Brokers exit in any order, so the ids have gaps until the last one has exited.
            return ""
        for broker_id in range(len(processes), wanted_count):
            try:
                process = make_next_process(self._options, broker_id)
            except LayoutError as error:
                return f"broker {broker_id} cannot be started and will be retried: {error}"
            self._say(f"starting broker {broker_id} on {process.address}")
            self.supervisor.add(process)
        return ""

    def _report_processes(self, problem: str) -> None:
        """Tell the controller which brokers exist and whether one failed to start. Print a new problem once."""
        self.controller.reports.set_present(self._broker_ids())
        problems: tuple[Problem, ...] = ()
        if problem:
            problems = (Problem(Reason.WAITING_FOR_BROKERS, problem, Effect.BLOCKED, Listing.OWN_CONDITION),)
        self.controller.reports.set_platform(self.bootstrap, problems, risks=self._risks)
        if problem and problem != self._start_error:
            self._say(f"warning: {problem}")
        self._start_error = problem

    def _broker_gone(self, process: BrokerProcess) -> None:
        """Handle the exit of a broker that was told to stop. New brokers wait for such exits, so scaling is due again."""
        folder = self._options.data_dir.broker_dir(process.broker_id)
        if may_remove(self.controller.view.state, process.broker_id):
            self.note(
                f"broker {process.broker_id} has left the cluster; {folder} has no partitions and may be deleted"
            )
        self._scaling_due.set()

    def _broker_ended(self, process: BrokerProcess, code: int, ran_s: float) -> bool:
        """Handle the exit of a broker, and return whether to restart it."""
        how = f"exit code {code}" if code >= 0 else signal.Signals(-code).name
        if self._shutdown_requested.is_set():
            if code not in (0, -signal.SIGTERM, -signal.SIGKILL):
                log = self._options.data_dir.log_file(process.broker_id)
                self.note(f"broker {process.broker_id} did not stop cleanly ({how}); see {log}")
            return False
        self.controller.process_ended(process.broker_id)
        if process.ending:
            return False
        if not self._has_been_ready:
            failed_starts = 0
            if ran_s < STABLE_AFTER_S:
                failed_starts = self._failed_starts.get(process.broker_id, 0) + 1
            self._failed_starts[process.broker_id] = failed_starts
            is_hopeless = code == _USAGE_ERROR or failed_starts >= MAX_FAILED_STARTS
            if is_hopeless and self._is_staying(process):
                log = self._options.data_dir.log_file(process.broker_id)
                tail = self._options.data_dir.log_tail(process.broker_id)
                self._fail(f"broker {process.broker_id} does not start ({how}); the end of {log}:\n{tail}")
                return False
        self.note(f"broker {process.broker_id} ended ({how}); starting it again")
        return True

    def _notify(self, notice: Notice) -> None:
        self._say(f"{'warning: ' if notice.warning else ''}{notice.reason}: {notice.message}")

    def _say(self, text: str) -> None:
        """Print through the current `note`. Callbacks use this method, because the live table replaces `note`."""
        self.note(text)


def _protocols_of(assignments: Iterable[str]) -> dict[str, str]:
    """Return the listeners' security protocols from `--config`. The brokers report an invalid value."""
    protocol_map = ""
    for assignment in assignments:
        key, _, value = assignment.partition("=")
        if normalize_key(key) == "listener_security_protocol_map":
            protocol_map = value
    try:
        return parse_protocol_map(protocol_map)
    except ValueError:
        return {}


def _authenticates_clients(options: DevOptions) -> bool:
    """Return whether a listener uses SASL or TLS, and so can identify its clients."""
    protocols = _protocols_of(options.assignments)
    names = (listener.partition("://")[0].strip().upper() for listener in options.listeners)
    return any(protocols.get(name) != "PLAINTEXT" for name in names)


def _has_topics(view: ClusterView, names: Iterable[str]) -> bool:
    return {topic.name for topic in view.topic_objects()}.issuperset(names)


def _to_standard_error(text: str) -> None:
    click.echo(text, err=True)


def run_session(options: DevOptions, processes: Sequence[BrokerProcess], former: Mapping[int, str]) -> int:
    """Supervise started processes and return the exit code. `former` holds the brokers' previous incarnations."""
    logging.basicConfig(
        level=logging.WARNING, format="%(levelname)s %(name)s: %(message)s", stream=sys.stderr
    )
    raise_gc_threshold()

    async def session() -> int:
        return await DevSession(options, processes, former).run()

    return asyncio.run(session())


# -- the live table ---------------------------------------------------------------------------------------------------


async def show(session: DevSession) -> None:
    """Show the table until cancelled. Lines that the session prints appear above it."""
    # `strandline dev --plain` does not need this import.
    from rich.console import Console
    from rich.live import Live

    console = Console()
    before = session.note
    with Live(render(session.controller), console=console, auto_refresh=False, transient=True) as live:
        session.note = lambda text: console.print(text, markup=False, highlight=False)
        try:
            while True:
                live.update(render(session.controller), refresh=True)
                await asyncio.sleep(REFRESH_S)
        finally:
            session.note = before


def render(controller: Controller) -> RenderableType:
    """Return the tables for the controller's current view."""
    from rich.console import Group
    from rich.text import Text

    view = controller.view
    partition_sets = list(view.partition_sets())
    leads = summary.leads(partition_sets)
    marks = summary.broker_marks(view.cluster, view.state)
    brokers = [
        summary.broker_row(
            view.leases[broker_id],
            leads.get(broker_id, 0),
            supervised=True,
            process=controller.holds(broker_id),
            mark=marks.get(broker_id, ""),
        )
        for broker_id in sorted(view.leases)
    ]
    rows = sorted(_topic_rows(view, partition_sets), key=_unready_first)
    parts: list[RenderableType] = [
        _table(summary.BROKER_COLUMNS, brokers),
        _table(_TOPIC_COLUMNS, rows[:_MAX_TOPICS]),
    ]
    hidden = rows[_MAX_TOPICS:]
    if hidden:
        waiting = sum(not _is_ready(row) for row in hidden)
        state = f"{waiting} of them not ready" if waiting else "all ready"
        parts.append(Text(f"and {len(hidden)} more topics, {state} (strandline topics shows them)"))
    parts += [
        Text(summary.rebalance_line(rebalance, partition_sets))
        for rebalance in view.rebalances()
        if summary.is_active(rebalance)
    ]
    status = view.cluster.status if view.cluster is not None else {}
    bucket = summary.bucket_line(status)
    if bucket:
        parts.append(Text(bucket))
        parts += [Text(line, style="red") for line in summary.bucket_problems(status)]
    return Group(*parts)


def _is_ready(topic_row: summary.Row) -> bool:
    return topic_row[_TOPIC_COLUMNS.index("READY")] == "True"


def _unready_first(topic_row: summary.Row) -> tuple[bool, str]:
    """Return a sort key that keeps the topics with problems visible when the table is cut off."""
    return _is_ready(topic_row), topic_row[_TOPIC_COLUMNS.index("TOPIC")]


def _topic_rows(view: ClusterView, partition_sets: Sequence[PartitionSet]) -> Iterator[summary.Row]:
    statuses = {topic.topic_name: topic.status or summary.UNSEEN for topic in view.topic_objects()}
    retained = {
        obj["metadata"]["name"]: obj["status"] for obj in summary.retained_topics(partition_sets, statuses)
    }
    for name, status in {**statuses, **retained}.items():
        yield (
            name,
            summary.condition(status, "Ready").get("status", "Unknown"),
            *(str(status.get(key, "")) for key in ("partitions", "underReplicated", "offline")),
            summary.reason(status),
        )


def _table(columns: summary.Row, rows: Iterable[summary.Row]) -> Table:
    from rich.table import Table
    from rich.text import Text

    table = Table(box=None, pad_edge=False, padding=(0, 3, 0, 0))
    for column in columns:
        table.add_column(column)
    for row in rows:
        # Text prevents the brackets in `spec.config[retention.ms]` from being read as markup.
        table.add_row(*(Text(printable(cell)) for cell in row))
    return table
