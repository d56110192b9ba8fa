"""Reconciles Topics and Users whose Cluster does not exist or does not allow their namespace.

Each Topic and User names its Cluster in `spec.clusterRef`, and is normally reconciled by that Cluster's controller. If
there is no such Cluster, or the Cluster does not serve the object's namespace, no controller watches the object. Such an
*orphan* still needs attention:

- A deleted Topic must not keep its finalizer forever, or it would also block the deletion of its namespace.
- A deleted User must lose its credentials and ACLs.
- Every other orphan needs a condition that says why it has no effect. Such an object is called *rejected* here.

`Application` calls `Orphans.enqueue` whenever an object may be an orphan. That is only a suspicion, so each
reconciliation first reads the Cluster. An object in its Cluster's own namespace is *local*, and is an orphan only if the
Cluster is missing. Any other object is *foreign*, and also depends on the namespaces that the Cluster allows.
"""

import logging
import random
import time
from collections.abc import Callable

from strandline_cluster.access.tenancy import Labels, recorded_tenants, uses_selectors
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    MALFORMED,
    NAMESPACE,
    TOPIC,
    USER,
    Cluster,
    ClusterState,
    Object,
    ObjectMeta,
    Topic,
    cluster_state_name,
)
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.stores.kubernetes_api import ApiRejection, Denied
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_cluster.views.cache import ClusterCache
from strandline_operator.controller.actions import Patch
from strandline_operator.controller.decisions import decide
from strandline_operator.controller.runtime.work_queue import Key, Result, WorkQueue
from strandline_operator.controller.runtime.writer import write
from strandline_operator.controller.status.conditions import Problem, is_rejected_as_outsider
from strandline_operator.controller.users.controller import declared_users
from strandline_operator.controller.users.outsiders import reject_outsiders, report_to_users
from strandline_operator.controller.users.user_writes import Enforcement
from strandline_operator.controller.world import World
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.monitoring.events import EventPoster
from strandline_operator.monitoring.metrics import Observed, ObservedByCluster

logger = logging.getLogger(__name__)

# Namespace and name.
ClusterKey = tuple[str, str]
RECHECK_S = 60.0
"""Rejected objects are listed again at this interval, so that a deleted one leaves the metrics."""
# The reasons in a condition that mark an object as rejected.
_REJECTIONS = (Reason.CLUSTER_NOT_FOUND, Reason.NAMESPACE_NOT_ALLOWED, Reason.TENANCY_SUSPENDED)


def _cluster_of(key: Key) -> ClusterKey:
    """Return the namespace and name of the Cluster that a key refers to.

    A work queue's `Key` has only one field for a namespace, and that holds the namespace of the Topics and Users.
    `Orphans.enqueue` therefore puts the Cluster's namespace into the field `task`.
    """
    return key.task, key.name


def _refers_to_cluster(obj: Object, key: Key) -> bool:
    reference = (obj.get("spec") or {}).get("clusterRef") or {}
    cluster_namespace = reference.get("namespace") or key.namespace
    return (cluster_namespace, reference.get("name")) == _cluster_of(key)


def _is_rejected(status: Object) -> bool:
    if is_rejected_as_outsider(status):
        return True
    return any(condition.get("reason") in _REJECTIONS for condition in status.get("conditions") or ())


async def _read_topics(store: ClusterStore, cluster_name: str) -> list[Topic]:
    """Return the readable Topics that refer to a Cluster."""
    objects, _ = await store.list(TOPIC)
    topics = []
    for obj in objects:
        try:
            topic = Topic.from_object(obj)
        except MALFORMED as error:
            logger.error("Topic %s cannot be read: %r", obj["metadata"]["name"], error)
            continue
        if topic.cluster == cluster_name:
            topics.append(topic)
    return topics


class Orphans:
    """The controller of all orphans. `run` needs a task.

    Orphans are reconciled in groups. One key of the work queue stands for all Topics and Users in `key.namespace` that
    refer to the Cluster `_cluster_of(key)`.
    """

    def __init__(
        self,
        client: KubernetesClient,
        open_store: Callable[[str], ClusterStore],
        events: EventPoster,
        rng: random.Random,
    ) -> None:
        self._client = client
        self._open_store = open_store
        self._events = events
        self._queue = WorkQueue(time.monotonic, rng)
        # The rejected objects of each key that has any. They are kept only for the metrics.
        self._rejected: dict[Key, list[Observed]] = {}

    def rejected(self) -> ObservedByCluster:
        """Return the rejected objects for the metrics, which cannot get them from any Cluster's controller."""
        return [(_cluster_of(key), objects) for key, objects in self._rejected.items()]

    def enqueue(self, namespace: str, cluster_namespace: str, cluster_name: str) -> None:
        """Enqueue the objects in `namespace` that refer to a Cluster which may be missing or may not allow them."""
        self._queue.add(Key(CLUSTER, namespace, cluster_name, task=cluster_namespace))

    async def run(self) -> None:
        """Reconcile until cancelled. Never raises because of the API server."""
        await self._queue.run(self._reconcile)

    async def _reconcile(self, key: Key) -> Result:
        try:
            cluster_namespace, _ = _cluster_of(key)
            if key.namespace == cluster_namespace:
                is_done = await self._reconcile_local(key)
            else:
                is_done = await self._reconcile_foreign(key)
            return Result(retry=not is_done, requeue_after_s=RECHECK_S if key in self._rejected else None)
        except (ApiRejection, StoreError) as error:
            logger.warning(
                "cannot check namespace %s for objects without a Cluster; retrying: %s", key.namespace, error
            )
            return Result(retry=True)

    async def _record_rejected(self, key: Key) -> None:
        """List the objects of a key, and keep the rejected ones for the metrics."""
        rejected = []
        for kind in (TOPIC, USER):
            objects, _ = await self._open_store(key.namespace).list(kind)
            for obj in objects:
                status = obj.get("status") or {}
                if _refers_to_cluster(obj, key) and _is_rejected(status):
                    rejected.append(Observed(kind, ObjectMeta.from_object(obj), status))
        self._rejected.pop(key, None)
        if rejected:
            self._rejected[key] = rejected

    async def _reconcile_local(self, key: Key) -> bool:
        """Reconcile the objects in a missing Cluster's own namespace. Return whether all writes succeeded."""
        namespace, cluster_name = key.namespace, key.name
        if await self._client.get(CLUSTER, namespace, cluster_name) is not None:
            self._rejected.pop(key, None)
            return True  # The Cluster's controller reconciles them.
        store = self._open_store(namespace)
        topics = await _read_topics(store, cluster_name)
        # The controller's own decision logic handles a missing Cluster. Given only the Topics, it returns the patches
        # that release the finalizers of deleted Topics and set the conditions of the others.
        decision = decide(World(cluster_name, now_ms=time.time_ns() // 1_000_000, topics=tuple(topics)))
        message = f"there is no Cluster {cluster_name} in this namespace; create it, or recreate this User"
        problem = Problem(Reason.CLUSTER_NOT_FOUND, message)
        is_done = await self._revoke_deleted_users(namespace, (namespace, cluster_name))
        await report_to_users(
            store, namespace, (namespace, cluster_name), problem, time.time_ns() // 1_000_000
        )
        uids = {topic.name: topic.uid for topic in topics}
        for action in (*decision.actions, *(status.patch for status in decision.statuses)):
            assert isinstance(action, Patch), "without a Cluster nothing is made or deleted"
            is_done &= await self._write(store, namespace, action, uids.get(action.name, ""))
        await self._record_rejected(key)
        return is_done

    async def _reconcile_foreign(self, key: Key) -> bool:
        """Reconcile the objects that refer to a Cluster in another namespace. Return whether all writes succeeded."""
        namespace, reference = key.namespace, _cluster_of(key)
        cluster_namespace, cluster_name = reference
        cluster_object = await self._client.get(CLUSTER, cluster_namespace, cluster_name)
        cluster = None
        state = None
        tenant = None
        if cluster_object is None:
            are_revoked = await self._revoke_deleted_users(namespace, reference)
        else:
            # The Cluster's own controller revokes deleted Users.
            are_revoked = True
            state_object = await self._client.get(
                CLUSTER_STATE, cluster_namespace, cluster_state_name(cluster_name)
            )
            cluster = Cluster.from_object(cluster_object)
            state = ClusterState.from_object(state_object) if state_object is not None else None
            tenant = recorded_tenants(state).get(namespace)

        # A Cluster can select its tenants by the labels of their namespaces. The labels are needed only if this
        # namespace is not recorded as a tenant already.
        labels = None
        if tenant is None and uses_selectors(cluster):
            labels = await self._labels_of(namespace)
        now_ms = time.time_ns() // 1_000_000
        are_reported = await reject_outsiders(
            self._open_store(namespace), namespace, reference, cluster, state, now_ms, labels
        )
        # The Cluster's controller watches the namespace of a tenant that has its prefix, and reports those objects.
        if tenant is not None and tenant.prefix:
            self._rejected.pop(key, None)
        else:
            await self._record_rejected(key)
        return are_revoked and are_reported

    async def _labels_of(self, namespace: str) -> Labels | None:
        """Return a Namespace's labels, or None if they are unknown.

        The operator may list Namespaces but not get one, so this is a list that selects a single name.
        """
        try:
            matches, _ = await self._client.list(NAMESPACE, None, fields={"metadata.name": namespace})
        except ApiRejection, Denied:
            return None
        if not matches:
            return None
        return matches[0]["metadata"].get("labels") or {}

    async def _revoke_deleted_users(self, namespace: str, cluster: ClusterKey) -> bool:
        """Remove the credentials and ACLs of a namespace's deleted Users. Return False if a retry is needed.

        This matters although the Cluster is missing, because its brokers may still be running.
        """
        cluster_namespace, cluster_name = cluster
        cache = ClusterCache(cluster_name)
        users, _ = await self._open_store(namespace).list(USER)
        cache.replace(USER, users)
        # `declared_users` expects the Cluster's own namespace under the empty name.
        view_name = "" if namespace == cluster_namespace else namespace
        enforcement = Enforcement(self._open_store(cluster_namespace), cluster_name)
        # Only this namespace was listed, so the Users of other namespaces must not be taken for deleted.
        declared = declared_users({view_name: cache}, cluster_namespace, all_namespaces=False)
        await enforcement.run(declared, revoke_only=True)
        return not enforcement.needs_retry

    async def _write(self, store: ClusterStore, namespace: str, patch: Patch, uid: str) -> bool:
        """Write a patch and post its Events. Return whether the write succeeded."""
        try:
            await write(store, patch)
        except StoreError as error:
            logger.info(
                "%s %s/%s changed concurrently; retrying: %s", patch.kind, namespace, patch.name, error
            )
            return False
        for notice in patch.notices:
            self._events.post(namespace, notice, uid)
        return True
