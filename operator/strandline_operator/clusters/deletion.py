"""Applies a Cluster's `deletionPolicy` while a finalizer keeps the deleted Cluster from disappearing.

Kubernetes itself deletes the objects that the Cluster owns: pods, Services and configuration. The volumes and the
cluster's state, such as its PartitionSets, have no owner, so the policy decides about them. The brokers run until the
finalizer is released, and have a last job if the Cluster has a bucket for tiered storage (docs/design/backup.md#flush):

    policy    volumes and state                       the brokers' last job
    Retain    stay for a Cluster of the same name     flush: upload the records that the bucket still lacks
    Delete    are purged by this module               mark the cluster as deleted in the bucket

The mark keeps a new Cluster of the same name from restoring the deleted one. A suspended Cluster has flushed already, so
it is woken only for the mark. A foreground deletion stops the brokers early, so they are started again for either job
(see `foreground`).

A deletion must not hang, so every wait has a time limit. The finalizer is released whatever the outcome, and an Event
says what may be left.

If etcd was restored from a backup, the deletion or its policy may be outdated, and a deleted volume cannot be brought
back. So nothing is purged if a broker finds that the state in Kubernetes is older than the state that the broker has
seen.

Before it applies the policy Delete, the operator therefore waits up to 10 s for the brokers to renew their Leases. It
deletes nothing during a recovery or a hold.
"""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from strandline_cluster.access.user_credentials import credentials_secret_name, new_credentials_secret
from strandline_cluster.bucket.flush import ANNOTATION_DELETION_MARKED, describe_exceptions
from strandline_cluster.lifecycle.recovery import is_store_older, recovery_of
from strandline_cluster.lifecycle.suspension import suspension_of
from strandline_cluster.model import (
    ACCESS_RULES,
    API_VERSION,
    CLUSTER,
    CLUSTER_STATE,
    LABEL_CLUSTER,
    LEASE,
    MALFORMED,
    NAMESPACE,
    PARTITION_SET,
    ClusterState,
    Object,
    ObjectMeta,
    cluster_state_name,
)
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied
from strandline_cluster.stores.store import ClusterStore, NotFound, StoreError, Unavailable
from strandline_cluster.views.view import ClusterView
from strandline_operator.clusters.foreground import RESTART_TIMEOUT_S, needs_restart
from strandline_operator.clusters.volumes import list_own_claims
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.brokers.suspension import describe_flush, is_flushed
from strandline_operator.controller.bucket.flush import request_flush
from strandline_operator.controller.users.user_writes import in_background
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.restore_pod import LABEL_RESTORES
from strandline_operator.monitoring.events import EventPoster

logger = logging.getLogger(__name__)

# The time limit for all steps of the policy Delete, except for a restart of the brokers.
DEADLINE_S: Final = 35.0
# The time limit for the flush of the policy Retain.
FLUSH_TIMEOUT_S: Final = 20.0
# The wait for a flush ends earlier if the flush has problems and makes no progress for this long.
FLUSH_BLOCKED_TIMEOUT_S: Final = 10.0
MARK_TIMEOUT_S: Final = 5.0
"""The wait for the deletion mark, which counts towards `DEADLINE_S`."""
RENEWAL_TIMEOUT_S: Final = 10.0
"""The wait for the brokers to renew their Leases, which counts towards `DEADLINE_S` too."""
_POLL_INTERVAL_S: Final = 0.5
# The time limit for a read without which the deletion can continue.
_READ_TIMEOUT_S: Final = 2.0
_MAX_EVENT_LENGTH: Final = 1000
# The kinds that the policy Delete removes, in order. The StatefulSet comes first, because it would recreate the volume
# claims.
_PURGED_KINDS: Final = ("StatefulSet", PARTITION_SET, CLUSTER_STATE, "PersistentVolumeClaim", ACCESS_RULES)

Operate = Callable[[Callable[[], Awaitable[object]]], Awaitable[None]]
"""Runs the deleted Cluster's daemon again, until the given function returns."""


@dataclass(frozen=True, slots=True)
class _ClusterEvents:
    """Posts Events about the deleted Cluster."""

    poster: EventPoster
    namespace: str
    name: str
    uid: str

    def post(self, notice: Notice) -> None:
        self.poster.post(self.namespace, notice, self.uid)

    def inform(self, reason: str, message: str) -> None:
        self.post(Notice(CLUSTER, self.name, reason, message))

    def warn(self, reason: str, message: str) -> None:
        self.post(Notice(CLUSTER, self.name, reason, message, warning=True))


async def delete_cluster(
    client: KubernetesClient,
    store: ClusterStore,
    cluster: Object,
    events: EventPoster,
    operate: Operate,
) -> None:
    """Apply the Cluster's deletionPolicy after its daemon has ended. Never raises because of the API server.

    The outcome is reported only through Events. `operate` is called if the brokers must be started again.
    """
    metadata = cluster["metadata"]
    namespace, name, uid = metadata["namespace"], metadata["name"], metadata["uid"]
    cluster_events = _ClusterEvents(events, namespace, name, uid)
    state = await _read_state(store, name)
    # A Cluster that waits for a restore has no brokers and no data of its own.
    awaits_restore = state is not None and state.restoring
    has_bucket = bool(cluster["spec"].get("tiering")) and not awaits_restore
    is_stopped = suspension_of(state).is_stopped

    if cluster["spec"].get("deletionPolicy", "Retain") == "Delete":
        if has_bucket and await _needs_restart_to_mark(client, cluster, state):
            await _restart_to_mark(store, cluster_events, operate)
        await _apply_delete_policy(client, store, cluster, cluster_events, has_bucket=has_bucket)
        return

    if has_bucket and is_stopped:
        cluster_events.post(_flush_of_suspension(state, name))
    elif has_bucket:
        await _flush(client, store, cluster, cluster_events, operate)
    await _report_retained(client, cluster_events, has_bucket=has_bucket)


async def _report_retained(client: KubernetesClient, events: _ClusterEvents, *, has_bucket: bool) -> None:
    """Post what deletionPolicy Retain has left."""
    if await _is_namespace_deleted(client, events.namespace):
        message = (
            "the namespace is being deleted, and with it the PersistentVolumeClaims and the cluster's state, "
            "regardless of deletionPolicy Retain"
        )
        if has_bucket:
            message += "; the bucket stays, and spec.bootstrap restores from it"
        events.warn("NamespaceDeleted", message)
        return
    message = (
        "volumes, partitions and their records stay while the namespace exists (deletionPolicy Retain); "
        f"{_advice_for_retained(events.name)}"
    )
    events.inform("Retained", message)


async def _needs_restart_to_mark(
    client: KubernetesClient, cluster: Object, state: ClusterState | None
) -> bool:
    """Return whether the brokers are stopped, and may be started for the deletion mark."""
    if state is None or state.recovery.is_frozen or state.recovery.is_held:
        return False  # The deletion may come from a backup, or an earlier operator has purged the state.
    # This includes an unfinished wake, which needs the daemon too.
    is_suspended = suspension_of(state).brokers > 0
    if not await needs_restart(client, cluster, is_suspended=is_suspended):
        return False
    return not await _is_namespace_deleted(client, cluster["metadata"]["namespace"])


async def _restart_to_mark(store: ClusterStore, events: _ClusterEvents, operate: Operate) -> None:
    """Run the brokers until the bucket has the deletion mark, unless they write it while they stop."""
    if await wait_for_deletion_mark(store, events.name, events.uid):
        return
    message = (
        "the brokers are stopped, so they start once more to mark the cluster as deleted in the bucket; "
        f"the deletion continues within {RESTART_TIMEOUT_S:.0f} s"
    )
    events.inform("RestartingToMark", message)
    await operate(lambda: wait_for_deletion_mark(store, events.name, events.uid, RESTART_TIMEOUT_S))


async def _apply_delete_policy(
    client: KubernetesClient,
    store: ClusterStore,
    cluster: Object,
    events: _ClusterEvents,
    *,
    has_bucket: bool,
) -> None:
    """Remove the Cluster's volumes and state within `DEADLINE_S`, and post the result."""
    metadata = cluster["metadata"]
    namespace, name, uid = metadata["namespace"], metadata["name"], metadata["uid"]
    try:
        async with asyncio.timeout(DEADLINE_S):
            if await _may_be_outdated(store, name):
                message = (
                    "nothing is deleted despite deletionPolicy Delete, because the Cluster may come from an old backup; "
                    f"{_advice_for_retained(name)}"
                )
                events.warn("Retained", message)
                return
            if has_bucket and not await wait_for_deletion_mark(store, name, uid):
                _warn_of_missing_mark(events)
            await _purge(client, namespace, name, uid)
    except TimeoutError:
        message = (
            f"not everything was removed within {DEADLINE_S:.0f} s; look for PersistentVolumeClaims, PartitionSets and "
            f"Leases labelled {LABEL_CLUSTER}={name}"
        )
        events.warn("ErasedInPart", message)
    else:
        events.inform("Erased", _describe_erasure(has_bucket=has_bucket))


def _describe_erasure(*, has_bucket: bool) -> str:
    if not has_bucket:
        return "volumes, partitions and their records are deleted (deletionPolicy Delete)"
    return (
        "volumes and partitions are deleted (deletionPolicy Delete). Uploaded records stay in the bucket until you "
        "run `strandline tier purge` with the cluster's id, which `strandline tier ls` shows"
    )


def _warn_of_missing_mark(events: _ClusterEvents) -> None:
    message = (
        "no broker marked the cluster as deleted in the bucket in time, so a new "
        "Cluster of this name may restore it"
    )
    events.warn("DeletionNotMarked", message)


async def _flush(
    client: KubernetesClient, store: ClusterStore, cluster: Object, events: _ClusterEvents, operate: Operate
) -> None:
    """Flush the Cluster and post the result. Start its brokers again if the deletion has already stopped them."""
    namespace, name = cluster["metadata"]["namespace"], cluster["metadata"]["name"]
    result = await flush_before_deletion(store, name)
    is_incomplete = result.warning
    is_interrupted = is_incomplete and await needs_restart(client, cluster)
    # Kubernetes creates no pods in a namespace that is being deleted.
    if is_interrupted and not await _is_namespace_deleted(client, namespace):
        message = (
            "a foreground deletion has stopped the brokers, so they start once more to flush to the bucket; "
            f"the deletion finishes within {RESTART_TIMEOUT_S:.0f} s"
        )
        events.inform("RestartingToFlush", message)

        async def flush_again() -> None:
            nonlocal result
            result = await flush_before_deletion(store, name, RESTART_TIMEOUT_S, RESTART_TIMEOUT_S)

        await operate(flush_again)
    events.post(result)


def _advice_for_retained(name: str) -> str:
    return (
        "apply a Cluster of this name again to adopt the volumes, or delete the PersistentVolumeClaims, PartitionSets, "
        f"ClusterState, AccessRules and Secret labelled {LABEL_CLUSTER}={name} to purge them"
    )


async def _may_be_outdated(store: ClusterStore, name: str) -> bool:
    """Return whether etcd may have been restored from a backup, so that the deletion cannot be trusted.

    A broker that finds the store older than its own view reports that in its Lease, which starts a recovery. This
    function therefore first waits until every running broker has renewed its Lease, and only then looks for such a
    report or an unfinished recovery.
    """
    view = ClusterView(store, name, kinds=(CLUSTER_STATE, LEASE))
    async with in_background(view.run()):
        await view.wait_fresh()
        first_renew_times = {
            lease.broker_id: lease.renew_time for lease in view.leases.values() if lease.held
        }

        def have_renewed(_: ClusterView) -> bool:
            return all(
                lease.renew_time != first_renew_times.get(lease.broker_id) for lease in view.leases.values()
            )

        with contextlib.suppress(TimeoutError):  # Brokers that are down must not prevent a deletion.
            await view.wait_until(have_renewed, RENEWAL_TIMEOUT_S)
        return is_store_older(view.state, view.leases) or recovery_of(view.state).is_held


async def _is_namespace_deleted(client: KubernetesClient, namespace: str) -> bool:
    """Return whether the namespace is known to be terminating.

    The result is False if the read fails. An operator for a single namespace may lack the permission for it.
    """
    with contextlib.suppress(ApiRejection, StoreError, TimeoutError):
        async with asyncio.timeout(_READ_TIMEOUT_S):
            namespaces, _ = await client.list(NAMESPACE, None, fields={"metadata.name": namespace})
            return any(obj["metadata"].get("deletionTimestamp") for obj in namespaces)
    return False


async def _read_state(store: ClusterStore, name: str) -> ClusterState | None:
    """Return the ClusterState, or None if it cannot be read."""
    with contextlib.suppress(StoreError, TimeoutError, *MALFORMED):
        async with asyncio.timeout(_READ_TIMEOUT_S):
            return ClusterState.from_object(await store.get(CLUSTER_STATE, cluster_state_name(name)))
    return None


def _flush_of_suspension(state: ClusterState | None, name: str) -> Notice:
    """Return the Event that reports the last flush of a suspended Cluster."""
    suspension = suspension_of(state)
    is_complete = is_flushed(state, suspension)
    reason = "Flushed" if is_complete else "FlushIncomplete"
    return Notice(CLUSTER, name, reason, describe_flush(state, suspension), warning=not is_complete)


async def flush_before_deletion(
    store: ClusterStore,
    name: str,
    timeout_s: float = FLUSH_TIMEOUT_S,
    blocked_timeout_s: float = FLUSH_BLOCKED_TIMEOUT_S,
) -> Notice:
    """Flush a Cluster, and return the Event that reports the result. The limits are those of `request_flush`."""
    try:
        status = await request_flush(
            store,
            name,
            f"deletion-{secrets.token_hex(4)}",
            timeout_s=timeout_s,
            blocked_timeout_s=blocked_timeout_s,
        )
    except StoreError as error:
        reasons: tuple[str, ...] = (str(error),)
    else:
        if status.is_complete:
            message = "everything that was committed before the deletion is in the bucket"
            return Notice(CLUSTER, name, "Flushed", message + describe_exceptions(status.flush))
        reasons = status.reasons
    message = f"the newest records may be only on the volumes: {'; '.join(reasons)}"
    return Notice(CLUSTER, name, "FlushIncomplete", message[:_MAX_EVENT_LENGTH], warning=True)


async def wait_for_deletion_mark(
    store: ClusterStore, name: str, uid: str, timeout_s: float = MARK_TIMEOUT_S
) -> bool:
    """Return whether a broker confirms within `timeout_s` that the bucket has this Cluster's deletion mark."""
    with contextlib.suppress(TimeoutError, NotFound):
        async with asyncio.timeout(timeout_s):
            while True:
                with contextlib.suppress(Unavailable):
                    state = ObjectMeta.from_object(await store.get(CLUSTER_STATE, cluster_state_name(name)))
                    if state.annotations.get(ANNOTATION_DELETION_MARKED) == uid:
                        return True
                await asyncio.sleep(_POLL_INTERVAL_S)
    return False


async def _purge(client: KubernetesClient, namespace: str, name: str, uid: str) -> None:
    """Delete the Cluster's volumes and state, and repeat until its pods are gone. The caller limits the time."""
    while True:
        try:
            if not await _is_being_deleted(client, namespace, name, uid):
                logger.warning(
                    "Cluster %s/%s is not the one that was deleted; nothing is purged", namespace, name
                )
                return
            # A restore pod creates objects until it ends, so the last round must begin after that.
            restore_pods, _ = await client.list("Pod", namespace, {LABEL_RESTORES: name})
            for kind in _PURGED_KINDS:
                await _delete_all_of_kind(client, kind, namespace, name)
            await _discard_credentials(client, namespace, name, uid)
            # The Leases are removed only after the last pod has ended, because a running broker would recreate its
            # Lease.
            pods, _ = await client.list("Pod", namespace, {LABEL_CLUSTER: name})
            if not pods and not restore_pods:
                await _delete_all_of_kind(client, LEASE, namespace, name)
                return
        except (ApiRejection, Unavailable) as error:
            logger.warning("purging Cluster %s/%s failed; retrying: %s", namespace, name, error)
        await asyncio.sleep(_POLL_INTERVAL_S)


async def _discard_credentials(client: KubernetesClient, namespace: str, name: str, uid: str) -> None:
    """Arrange for the Secret with the users' credentials to disappear with the Cluster.

    The operator has no permission to delete Secrets. It makes the Cluster the Secret's owner instead, so that
    Kubernetes' garbage collector deletes the Secret. OpenShift denies a change of owner to an account that may not
    delete the object. In that case the Secret stays, but its credentials are removed.
    """
    owner = {"apiVersion": API_VERSION, "kind": CLUSTER, "name": name, "uid": uid}
    secret = credentials_secret_name(name)
    try:
        try:
            await client.merge("Secret", namespace, secret, {"metadata": {"ownerReferences": [owner]}})
        except Denied:
            await _empty_credentials(client, namespace, name)
    except (ApiRejection, Denied) as error:
        is_absent = isinstance(error, ApiRejection) and error.code == 404
        if not is_absent:
            logger.warning("the credentials of users of Cluster %s/%s stay: %s", namespace, name, error)


async def _empty_credentials(client: KubernetesClient, namespace: str, name: str) -> None:
    """Reset the credentials Secret to the content of a new one."""
    secret = credentials_secret_name(name)
    stored = await client.get("Secret", namespace, secret) or {}
    # In a merge patch, the value None removes a key.
    removed_keys = dict.fromkeys(stored.get("data") or ())
    data = removed_keys | new_credentials_secret(name)["data"]
    await client.merge("Secret", namespace, secret, {"data": data})


async def _is_being_deleted(client: KubernetesClient, namespace: str, name: str, uid: str) -> bool:
    """Return whether this very Cluster is still being deleted with the policy Delete.

    The watch event that began the deletion may be old, and a new Cluster may have taken the name since. The purge finds
    objects by the Cluster's name, so it would destroy that Cluster's data without this fresh read.
    """
    current = await client.get(CLUSTER, namespace, name)
    return (
        current is not None
        and current["metadata"]["uid"] == uid
        and bool(current["metadata"].get("deletionTimestamp"))
        and current["spec"].get("deletionPolicy") == "Delete"
    )


async def _delete_all_of_kind(client: KubernetesClient, kind: str, namespace: str, cluster_name: str) -> None:
    """Delete the Cluster's objects of one kind, except those whose deletion has already begun."""
    if kind == "PersistentVolumeClaim":
        objects = await list_own_claims(client, namespace, cluster_name)
    else:
        objects, _ = await client.list(kind, namespace, {LABEL_CLUSTER: cluster_name})
    for obj in objects:
        metadata = obj["metadata"]
        if not metadata.get("deletionTimestamp"):
            logger.info("deleting %s %s/%s", kind, namespace, metadata["name"])
            await client.delete(kind, namespace, metadata["name"], metadata["uid"])
