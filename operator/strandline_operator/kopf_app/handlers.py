"""Connects the operator to Kopf, the framework that watches Kubernetes objects and calls a handler for each change.

The handlers only translate Kopf's arguments and call the `Application`. They find it in the *memo*, a dictionary that
Kopf passes to every handler and copies for each object. Importing this module registers the handlers, so only the
operator process imports it. `run_operator` is the entry point, and docs/design/control-loop.md has the context.

    handler            Kopf calls it                         it
    start, stop        when the process starts and stops     acquires and releases the operator's Lease
    operate            once for each Cluster, as a daemon    runs the Cluster for as long as it exists
    delete             when a Cluster is being deleted       applies the deletionPolicy
    cluster_event      for every change of a Cluster         notices that the Cluster is gone
    member_event       for every change of a Topic or User   notices that its Cluster may be missing

Some of Kopf's features are avoided on purpose:

- Kopf's update handlers store their progress in annotations of the object. Topics and Users therefore use `on.event`,
  which stores nothing. For the same reason, the deletion handler is filtered to Clusters that are being deleted.
- Kopf's `worker_limit` is not set, because it makes a thousand new Topics arrive very slowly.
- Kopf would run a plain function in another thread, so the handlers that use the application are coroutines.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Iterator
from typing import Any, cast

import kopf

from strandline_cluster.model import GROUP
from strandline_cluster.network.name_lookups import NameLookups
from strandline_cluster.stores.kubernetes_access import Access
from strandline_operator.clusters.deletion import DEADLINE_S
from strandline_operator.controller.users.user_writes import in_background, is_done_before
from strandline_operator.kopf_app.connection import Connection, restarting_failed_watches
from strandline_operator.kubernetes.settings import OperatorSettings
from strandline_operator.monitoring import http
from strandline_operator.process.application import Application

VERSION = "v1alpha1"
FINALIZER = "strandline.io/cluster"
# Kopf gives a daemon this long to stop by itself, and then cancels it.
_GRACEFUL_S = 10.0
# Kopf waits this long for a cancelled daemon.
_FORCED_S = 5.0
# The delay after a handler's error. Kopf's default is a minute.
_RETRY_S = 1.0


class Backoffs:
    """An endless sequence of retry delays in seconds.

    Kopf exits when its delays run out, so a long API server outage would crash the operator repeatedly. The API server also
    responds with 429 just after the CRDs are installed.
    """

    def __iter__(self) -> Iterator[float]:
        yield from (0.2, 0.5, 1.0, 1.0, 2.0)
        while True:
            yield random.uniform(2.0, 4.0)  # noqa: S311 - no secret


def configure(settings: kopf.OperatorSettings) -> None:
    """Override Kopf's defaults."""
    # Kopf's peering only pauses operators and elects none, so `lock` does the election instead.
    settings.peering.standalone = True
    settings.persistence.finalizer = FINALIZER
    settings.persistence.progress_storage = kopf.AnnotationsProgressStorage(prefix=GROUP)
    settings.persistence.diffbase_storage = kopf.AnnotationsDiffBaseStorage(prefix=GROUP, key="last-handled")
    settings.background.cancellation_polling = 1.0
    # Scanning would load every CRD of the Kubernetes cluster, which can exceed the operator's memory limit.
    settings.scanning.disabled = True
    # Kopf would post its log lines as Events. The module `events` posts the operator's Events instead.
    settings.posting.enabled = False
    # Watches that end during an API server restart reconnect quickly.
    settings.watching.reconnect_backoff = 0.5
    settings.watching.connect_timeout = 5.0
    settings.watching.server_timeout = 300
    settings.networking.connect_timeout = 5.0
    settings.networking.request_timeout = 30.0
    settings.networking.error_backoffs = Backoffs()
    settings.queueing.error_delays = [0.5, 1, 1, 2, 2, 5]


@kopf.on.login()
def login(**kwargs: Any) -> kopf.ConnectionInfo | None:
    """Authenticate with the pod's ServiceAccount or a kubeconfig, without Kopf's optional client libraries."""
    info = kopf.login_with_service_account(**kwargs) or kopf.login_with_kubeconfig(**kwargs)
    return Connection.of(info) if info is not None else None


@kopf.on.startup()
async def start(settings: kopf.OperatorSettings, memo: kopf.Memo, **_: Any) -> None:
    """Become the active operator before anything is watched."""
    application: Application = memo.application
    configure(settings)
    await application.start()


@kopf.on.cleanup()
async def stop(memo: kopf.Memo, **_: Any) -> None:
    """Stop the application and release the lock."""
    application: Application = memo.application
    await application.stop()


@kopf.daemon(
    GROUP,
    VERSION,
    "clusters",
    cancellation_backoff=_GRACEFUL_S,
    cancellation_timeout=_FORCED_S,
    backoff=_RETRY_S,
)
async def operate(
    namespace: str | None, name: str, memo: kopf.Memo, stopped: kopf.DaemonStopped, **_: Any
) -> None:
    """Run one Cluster for as long as it exists."""
    assert namespace is not None, "Clusters are namespaced"
    application: Application = memo.application

    async def until_stopped() -> None:
        await stopped.wait()

    async with in_background(until_stopped()) as stopping:
        # The daemon ends when Kopf stops it or when the Cluster is gone, whichever comes first.
        await application.operate(
            namespace, name, lambda: is_done_before(stopping, _cluster_gone_event(memo))
        )


def _cluster_gone_event(memo: kopf.Memo) -> asyncio.Event:
    """Return the event that `cluster_event` sets when a Cluster no longer exists, and that ends the Cluster's daemon.

    Kopf normally stops the daemon itself, but not if the Cluster's finalizer was removed before the deletion. Each
    object has its own memo, so both handlers get the same event for the same Cluster.
    """
    gone: asyncio.Event = memo.setdefault("gone", asyncio.Event())
    return gone


def _is_deleted(meta: kopf.Meta, **_: Any) -> bool:
    return bool(meta.get("deletionTimestamp"))


@kopf.on.delete(
    GROUP, VERSION, "clusters", when=_is_deleted, timeout=DEADLINE_S + _GRACEFUL_S, backoff=_RETRY_S
)
async def delete(body: kopf.Body, memo: kopf.Memo, **_: Any) -> None:
    """Apply the deletionPolicy. Kopf releases the finalizer afterwards, whatever the outcome."""
    application: Application = memo.application
    await application.delete({"metadata": dict(body.metadata), "spec": dict(body.spec)})


@kopf.on.event(GROUP, VERSION, "clusters")
async def cluster_event(
    event: kopf.RawEvent,
    namespace: str | None,
    name: str,
    uid: str | None,
    body: kopf.Body,
    memo: kopf.Memo,
    **_: Any,
) -> None:
    """When a Cluster has disappeared, end its daemon and report the namespaces that may still have its Topics and Users."""
    if event["type"] == "DELETED":
        _cluster_gone_event(memo).set()
        application: Application = memo.application
        tenant_namespaces = [tenant["namespace"] for tenant in body.status.get("tenants") or ()]
        allowed_namespaces = body.spec.get("allowedNamespaces") or ()
        application.gone(str(namespace), name, str(uid), [*allowed_namespaces, *tenant_namespaces])


@kopf.on.event(GROUP, VERSION, "users")
@kopf.on.event(GROUP, VERSION, "topics")
async def member_event(
    event: kopf.RawEvent, namespace: str | None, body: kopf.Body, memo: kopf.Memo, **_: Any
) -> None:
    """Report Topics and Users to the application, because their Cluster may be missing."""
    reference = body.spec.get("clusterRef") or {}
    if event["type"] == "DELETED" or not reference.get("name"):
        return
    application: Application = memo.application
    cluster_namespace = reference.get("namespace") or namespace
    application.report_member(str(namespace), str(cluster_namespace), str(reference["name"]))


def demote_retries(record: logging.LogRecord) -> bool:
    """Filter log records so that a request which Kopf retries is not logged as an error.

    A 429 (Too Many Requests) becomes INFO, because every first install causes some while the API server initializes the
    storage of the new CRDs. Other retries become WARNING. The filter changes the record's level in place, and returns
    whether the record should still be logged at that level.
    """
    if record.levelno != logging.ERROR or not record.name.startswith("kopf."):
        return True
    message = record.getMessage()
    if "; will retry: " in message:
        record.levelno = logging.INFO if "APITooManyRequestsError" in message else logging.WARNING
        record.levelname = logging.getLevelName(record.levelno)
    return logging.getLogger(record.name).isEnabledFor(record.levelno)


def run_operator(access: Access, settings: OperatorSettings, liveness_url: str | None) -> None:
    """Run the operator until SIGTERM. `strandline operator` calls this. Without `liveness_url`, no HTTP port is opened."""
    # Kopf would log a line for every event of every Topic.
    logging.getLogger("kopf.objects").setLevel(logging.WARNING)
    # A filter on the logger "kopf" would not see the records of its children.
    for handler in logging.getLogger().handlers:
        handler.addFilter(demote_retries)
    asyncio.run(_run(Application(access, settings), liveness_url))


async def _run(application: Application, liveness_url: str | None) -> None:
    settings = application.settings
    NameLookups().install()
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(restarting_failed_watches())
        if liveness_url:
            server = http.serve(liveness_url, application.metrics.registry, application.is_ready)
            await stack.enter_async_context(server)
        await kopf.operator(
            standalone=True,
            clusterwide=not settings.namespace,
            namespaces=[settings.namespace] if settings.namespace else [],
            memo=kopf.Memo(application=application),
            # Kopf's default identity needs a user name, which a pod's UID may not have.
            identity=cast(Any, settings.identity),
        )
