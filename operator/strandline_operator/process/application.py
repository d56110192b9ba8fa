"""Wires the parts of the operator process together, and starts and stops them.

Kopf is the framework that watches Cluster objects and calls the functions in `handlers`, which delegate to the one
`Application` of the process. The process goes through three stages:

1. It waits until the CRDs are installed.
2. It is a *standby* until it acquires the operator's Lease (see `lock` and `standby`).
3. It is the *active* operator. It runs the tasks that serve all Clusters, and Kopf starts a *daemon* for each Cluster. A
   daemon is a handler that runs for as long as its object exists. Here it runs a `ClusterOperation`.

Kopf's own handling of failed daemons is not good enough for a program that elects partition leaders. Kopf pauses a
daemon that raises, by default for a minute in which no broker failure would be detected, and never restarts a daemon
that returns. `ClusterOperation` therefore supervises its own tasks: if one task fails or ends, it cancels the others and
restarts them all after a short delay, until Kopf stops the daemon.
"""

import asyncio
import logging
import os
import random
import signal
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

from strandline_cluster.access.tenancy import MAX_TENANTS
from strandline_cluster.model import API_VERSION, CLUSTER, TOPIC, Object
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.stores.kubernetes_access import Access
from strandline_cluster.stores.kubernetes_api import ApiLimits, KubernetesApi
from strandline_cluster.stores.kubernetes_store import KubernetesStore
from strandline_cluster.stores.store import Unavailable
from strandline_operator.clusters.deletion import delete_cluster
from strandline_operator.clusters.resources import ResourceLoop
from strandline_operator.clusters.rolling import Turns
from strandline_operator.clusters.volumes import has_claims
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.runtime.checked_clock import CheckedClock
from strandline_operator.controller.runtime.hooks import Hooks
from strandline_operator.controller.runtime.lease_monitor import Observation
from strandline_operator.controller.runtime.loop import Controller
from strandline_operator.controller.runtime.manager import Environment, build_controllers, machine_time_ms
from strandline_operator.controller.runtime.writer import SLOW_ELECTION_CONCURRENCY
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.passwords import SecretPasswords, login_connection
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.monitoring.events import EventPoster
from strandline_operator.monitoring.metrics import CONTROLLER_LOOP, RESOURCE_LOOP, OperatorMetrics
from strandline_operator.process.crd_check import CrdCheck
from strandline_operator.process.lock import RENEW_INTERVAL_S, OperatorLock
from strandline_operator.process.orphans import ClusterKey, Orphans
from strandline_operator.process.standby import MAX_CLUSTERS, Standby
from strandline_operator.process.uninstall import DEPLOYMENT_VARIABLE, report_uninstall
from strandline_operator.workers.mirrors import Mirrors
from strandline_operator.workers.tables import Tables

logger = logging.getLogger(__name__)

# The first delay before a Cluster's failed tasks restart.
_FIRST_RETRY_S: Final = 0.5
# The longest delay. It must be shorter than a broker's Lease, or failures would be detected late.
_MAX_RETRY_S: Final = 5.0
# The limit leaves room for 32 watches of the Cluster's own objects, one for each of up to 100 `allowedNamespaces`, and
# two for each tenant.
_MAX_WATCHES_PER_CLUSTER: Final = 132 + 2 * MAX_TENANTS
_WATCHED_BY_KOPF: Final = frozenset({"clusters", "topics", "users"})


class Application:
    """The operator process. Call `start`, then `operate` for each Cluster, and finally `stop`."""

    def __init__(self, access: Access, settings: OperatorSettings) -> None:
        self.settings = settings
        self._access = access
        self._rng = random.SystemRandom()
        self._api = KubernetesApi(access)
        self._client = KubernetesClient(self._api)
        # The renewals of the operator's Lease keep the API server's time current.
        self._clock = CheckedClock(machine_time_ms, time.monotonic, self._api.server_time_ms)
        self.events = EventPoster(self._client, lambda: datetime.now(tz=UTC))
        self.orphans = Orphans(
            self._client, lambda namespace: KubernetesStore(self._api, namespace), self.events, self._rng
        )
        self._lock = OperatorLock(self._client, settings.own_namespace, settings.identity, time.monotonic)
        # The standby needs two watches for each Cluster, so it has its own connections with a higher limit.
        self._standby_api = KubernetesApi(access, ApiLimits(watches=2 * MAX_CLUSTERS))
        self._standby = Standby(
            KubernetesClient(self._standby_api),
            partial(KubernetesStore, self._standby_api),
            settings.namespace,
            time.monotonic,
        )
        self.metrics = OperatorMetrics()
        self.metrics.track_orphans(self.orphans.rejected)
        self._mirrors = Mirrors(self._client, partial(KubernetesStore, self._api), settings, self._rng)
        self.metrics.track_mirrors(self._mirrors.observed)
        self._tables = Tables(self._client, partial(KubernetesStore, self._api), settings, self._rng)
        self.metrics.track_tables(self._tables.observed)
        self._crds = CrdCheck(self._client)
        # Set when this process has acquired the operator's Lease.
        self._active = asyncio.Event()
        # Set by `stop`, so that supervised tasks are not restarted any more.
        self._stopping = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        # For each Cluster with a daemon, an event that `operate` sets when the daemon has ended. `delete` waits for it,
        # so that the daemon cannot recreate what the deletion removes.
        self._daemon_ended: dict[ClusterKey, asyncio.Event] = {}
        # The UIDs of Clusters whose deletion policy was applied and that still exist.
        self._finalized_uids: set[str] = set()
        # Shared by all Clusters, so that a change of the operator restarts the brokers of only a few Clusters at once.
        self._turns = Turns(settings.clusters_at_once, settings.namespace)

    def is_ready(self) -> bool:
        """Return whether this process is the active operator or a working standby."""
        return self._lock.joined

    async def start(self) -> None:
        """Wait for the CRDs, then stand by until this process is the active operator."""
        try:
            await self._wait_for_crds()
            await self._crds.check()
            self._spawn(self._supervise(self._crds.run, "the check of the CRDs"))
            self._spawn(self._supervise(self._stand_by, "the standby"))
            await self._lock.acquire()
        except asyncio.CancelledError:
            # Kopf runs no cleanup handlers after a cancelled startup.
            await self.stop()
            raise
        self._active.set()
        self.metrics.leader.set(1)
        self._spawn(self._hold_lock())
        self._spawn(self._supervise(self.events.run, "the Event poster"))
        self._spawn(self._supervise(self.orphans.run, "the reconciler of objects without a Cluster"))
        self._spawn(self._supervise(self._mirrors.watch, "the watch of Mirrors"))
        self._spawn(self._supervise(self._mirrors.run, "the reconciler of Mirrors"))
        self._spawn(self._supervise(self._tables.watch, "the watch of Tables"))
        self._spawn(self._supervise(self._tables.run, "the reconciler of Tables"))

    async def stop(self) -> None:
        """Cancel the tasks, release the lock, and close the connections.

        If the process stops because the operator is being uninstalled, it first says so in the status of every Cluster.
        """
        self._stopping.set()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.metrics.leader.set(0)
        deployment_name = os.environ.get(DEPLOYMENT_VARIABLE)
        if deployment_name and self._active.is_set():
            open_store = partial(KubernetesStore, self._api)
            now_ms = self._clock.now_ms()
            await report_uninstall(self._client, open_store, self.settings, deployment_name, now_ms)
        await self._lock.release()
        await self._standby_api.close()
        await self._client.close()

    async def operate(
        self, namespace: str, name: str, stopped: Callable[[], Awaitable[object]], *, is_deleted: bool = False
    ) -> None:
        """Run one Cluster's daemon until `stopped()` returns.

        The daemon normally creates no objects for a Cluster that is being deleted. `is_deleted` overrides that, for a
        deletion that must start the brokers once more so that they can write to the bucket (see `foreground`).
        """
        ended = asyncio.Event()
        self._daemon_ended[namespace, name] = ended
        # Each Cluster has its own connections, so that its watches cannot exhaust those of other Clusters.
        api = KubernetesApi(
            self._access, ApiLimits(writes=SLOW_ELECTION_CONCURRENCY, watches=_MAX_WATCHES_PER_CLUSTER)
        )
        self.metrics.add_cluster(namespace, name)
        try:
            operation = ClusterOperation(
                api,
                namespace,
                name,
                self.settings,
                self.events,
                self._turns,
                self.orphans.enqueue,
                metrics=self.metrics,
                crds=self._crds,
                clock=self._clock,
                observed=self._standby.hand_over(namespace, name),
                is_deleted=is_deleted,
            )
            await operation.run(stopped)
        finally:
            ended.set()
            # A newer daemon for the same name may have replaced the entry. The entry and the series are then its own.
            if self._daemon_ended.get((namespace, name)) is ended:
                del self._daemon_ended[namespace, name]
                self.metrics.remove_cluster(namespace, name)

    async def delete(self, cluster: Object) -> None:
        """Apply a deleted Cluster's deletionPolicy once, after its daemon has ended.

        Kopf calls this again for every event of the object until shortly after the daemon has ended.
        """
        metadata = cluster["metadata"]
        namespace, name, uid = metadata["namespace"], metadata["name"], metadata["uid"]
        if uid in self._finalized_uids:
            return
        ended = self._daemon_ended.get((namespace, name))
        if ended is not None:
            await ended.wait()
        operate = partial(self.operate, namespace, name, is_deleted=True)
        store = KubernetesStore(self._api, namespace)
        await delete_cluster(self._client, store, cluster, self.events, operate)
        self._finalized_uids.add(uid)

    def gone(self, namespace: str, name: str, uid: str, other_namespaces: Iterable[str]) -> None:
        """Forget a Cluster that no longer exists, and hand its Topics and Users to `Orphans`.

        `other_namespaces` are the namespaces besides its own in which the Cluster may have had Topics and Users.
        """
        self._finalized_uids.discard(uid)
        for member_namespace in {namespace, *other_namespaces}:
            self.orphans.enqueue(member_namespace, namespace, name)

    def report_member(self, namespace: str, cluster_namespace: str, cluster_name: str) -> None:
        """Note that a Topic or User in `namespace` has changed, and refers to the given Cluster.

        A Cluster's daemon watches its own namespace, so nothing more is needed there. Otherwise the Cluster may be
        missing or may not allow the namespace, in which case no daemon handles the object. `Orphans` finds that out.
        """
        is_foreign = namespace != cluster_namespace
        has_daemon = (cluster_namespace, cluster_name) in self._daemon_ended
        if is_foreign or not has_daemon:
            self.orphans.enqueue(namespace, cluster_namespace, cluster_name)

    async def _wait_for_crds(self) -> None:
        """Return when the API server serves the resources that Kopf watches. Kopf looks for them only once."""
        backoff = Backoff(self._rng, first_s=_FIRST_RETRY_S, cap_s=_MAX_RETRY_S)
        while True:
            try:
                missing = _WATCHED_BY_KOPF - await self._client.served_resources(API_VERSION)
            except Unavailable as error:
                logger.warning("cannot check that the CRDs are installed; retrying: %s", error)
            else:
                if not missing:
                    return
                logger.warning(
                    "waiting for the CRDs of %s; install them with: kubectl apply --server-side -f crds/",
                    ", ".join(sorted(missing)),
                )
            await asyncio.sleep(backoff.next_s())

    async def _stand_by(self) -> None:
        await self._standby.run(self._active)
        # `_supervise` would restart work that returns.
        await asyncio.Event().wait()

    async def _hold_lock(self) -> None:
        """Renew the operator's Lease, and stop this process if another process takes it."""
        while True:
            try:
                await self._lock.hold()
                break
            except Exception:
                # If the lock is not renewed, a second process becomes active.
                logger.exception("renewing the operator's Lease failed; retrying")
                await asyncio.sleep(RENEW_INTERVAL_S)
        logger.error("another process has become the active operator; this one exits")
        os.kill(os.getpid(), signal.SIGTERM)  # Kopf shuts down cleanly.

    async def _supervise(self, work: Callable[[], Awaitable[None]], name: str) -> None:
        """Run `work` until the process stops, and restart it whenever it fails or returns. `name` is for the log."""
        await run_with_restarts(work, self._stopping.wait, name=name, backoff=Backoff(self._rng, first_s=0.5))

    def _spawn(self, work: Coroutine[object, object, None]) -> None:
        """Start a task that `stop` will cancel."""
        self._tasks.append(asyncio.get_running_loop().create_task(work))


class ClusterOperation:
    """Runs everything that one Cluster needs, and restarts all of it if any part fails.

    The *controller* manages Kafka's state, such as partition leaders and topics. The *resource loop* manages the
    Kubernetes objects, such as the StatefulSet and the Services. Both are built again for each restart.
    """

    def __init__(
        self,
        api: KubernetesApi,
        namespace: str,
        name: str,
        settings: OperatorSettings,
        events: EventPoster,
        turns: Turns,
        enqueue: Callable[[str, str, str], None],
        *,
        metrics: OperatorMetrics,
        crds: CrdCheck,
        clock: CheckedClock,
        observed: Observation | None,
        is_deleted: bool = False,
    ) -> None:
        """Prepare the daemon. It takes ownership of `api`, and closes it when `run` ends.

        `enqueue` is `Orphans.enqueue`, which takes over a namespace that the Cluster no longer serves.

        `observed` is what this process saw of the brokers' Leases while it was a standby. Only the first controller
        resumes from it. A controller that is restarted after a failure starts without it.
        """
        self._metrics = metrics
        self._crds = crds
        self._clock = clock
        self._observed = observed
        self._is_deleted = is_deleted
        self._enqueue_orphans = enqueue
        self._turns = turns
        self._api = api
        self._namespace = namespace
        self._name = name
        self._settings = settings
        self._events = events
        self._rng = random.SystemRandom()

    async def run(self, stopped: Callable[[], Awaitable[object]]) -> None:
        """Run until `stopped()` returns. Raises nothing but CancelledError."""
        backoff = Backoff(self._rng, first_s=_FIRST_RETRY_S, cap_s=_MAX_RETRY_S)
        name = f"Cluster {self._namespace}/{self._name}"
        try:
            await run_with_restarts(self._work, stopped, name=name, backoff=backoff)
        finally:
            await self._api.close()

    async def _work(self) -> None:
        """Build the Cluster's controllers and its resource loop, and run them until one of them ends."""
        # The callbacks below use these two objects, but are also needed to build them. That works because no callback is
        # called before both are assigned.
        controller: Controller
        resources: ResourceLoop
        observed, self._observed = self._observed, None
        record_pass = partial(self._metrics.record_pass, self._namespace, self._name)

        def notify(notice: Notice) -> None:
            uid = _uid_of_subject(controller, notice)
            self._events.post(notice.namespace or self._namespace, notice, uid)

        environment = Environment(
            KubernetesStore(self._api, self._namespace),
            Hooks(
                notify=notify,
                open_store=partial(KubernetesStore, self._api),
                dismiss=lambda namespace: self._enqueue_orphans(namespace, self._namespace, self._name),
                on_pass=partial(record_pass, CONTROLLER_LOOP),
                has_volumes=partial(has_claims, KubernetesClient(self._api), self._namespace, self._name),
            ),
            SecretPasswords(KubernetesClient(self._api)),
            login_connection,
            lambda lease: resources.pods.http_endpoint(lease),  # noqa: PLW0108 - `resources` needs the controller first
            # With automatic creation, a client's misspelled topic name would create a Topic that is not in Git, in an
            # etcd that all teams share.
            auto_create_topics=False,
            monotonic=time.monotonic,
            observed=observed,
            address_wait_s=self._settings.address_wait_s,
            clock=self._clock,
            on_users=partial(self._metrics.track_users, self._namespace, self._name),
        )
        controller, tasks = build_controllers(self._name, environment)
        self._metrics.track_brokers(self._namespace, self._name, controller)
        resources = ResourceLoop(
            KubernetesClient(self._api),
            controller,
            self._namespace,
            self._name,
            self._settings,
            notify=notify,
            rng=self._rng,
            turns=self._turns,
            serves_deleted=self._is_deleted,
            now_ms=controller.now_ms,
            on_pass=partial(record_pass, RESOURCE_LOOP),
        )
        tasks |= {"resources": resources.run, "pods": resources.pods.run}
        tasks["crds"] = partial(self._crds.follow, controller.reports.set_crd_gaps)
        await run_together({name: run() for name, run in tasks.items()})


def _uid_of_subject(controller: Controller, notice: Notice) -> str:
    """Return the UID of a notice's object. Without the UID, `kubectl describe` does not show the Event."""
    cluster = controller.view.cluster
    if notice.kind == CLUSTER and cluster is not None and cluster.name == notice.name:
        return cluster.uid
    if notice.kind == TOPIC:
        for topic in controller.topic_objects():
            if (topic.foreign_namespace, topic.name) == (notice.namespace, notice.name):
                return topic.uid
    return ""


async def run_with_restarts(
    work: Callable[[], Awaitable[None]],
    stopped: Callable[[], Awaitable[object]],
    *,
    name: str,
    backoff: Backoff,
) -> None:
    """Restart `work` whenever it fails or ends, until `stopped()` returns. Then cancel it and wait for it."""
    stopping = asyncio.ensure_future(stopped())
    try:
        while not stopping.done():
            running = asyncio.ensure_future(work())
            try:
                await asyncio.wait((running, stopping), return_when=asyncio.FIRST_COMPLETED)
            finally:
                running.cancel()
                (outcome,) = await asyncio.gather(running, return_exceptions=True)
            if stopping.done():
                return
            if isinstance(outcome, BaseException):
                logger.error("%s failed and is restarted", name, exc_info=outcome)
            else:
                logger.error("%s ended unexpectedly and is restarted", name)
            await asyncio.wait((stopping,), timeout=backoff.next_s())
    finally:
        stopping.cancel()


async def run_together(works: Mapping[str, Coroutine[Any, Any, None]]) -> None:
    """Run endless tasks until cancelled. If one task ends, cancel the others.

    Raises that task's exception, or RuntimeError if it returned or was cancelled. A TaskGroup would ignore those two cases
    and let the other tasks continue.
    """
    tasks = [asyncio.create_task(work, name=name) for name, work in works.items()]
    try:
        ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for task in ended:
        if not task.cancelled():
            task.result()
    raise RuntimeError(f"{', '.join(sorted(task.get_name() for task in ended))} ended unexpectedly")
