"""Reconciles Topics and Users whose Cluster does not exist or does not allow their namespace.

A deleted Topic must not keep its finalizer forever, so the controller's decision runs over a world without a Cluster and
releases it with an Event. Deleted Users lose their credentials and ACLs. All other objects get a condition.
"""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Callable

from strandline_cluster.cache import ClusterCache
from strandline_cluster.kubernetes_api import ApiRejection, Denied
from strandline_cluster.model import (
    CLUSTER,
    CLUSTER_STATE,
    MALFORMED,
    NAMESPACE,
    TOPIC,
    USER,
    Cluster,
    ClusterState,
    ObjectMeta,
    Topic,
    cluster_state_name,
)
from strandline_cluster.reasons import Reason
from strandline_cluster.store import ClusterStore, StoreError
from strandline_cluster.tenancy import Labels, recorded_tenants, uses_selectors
from strandline_operator.controller.actions import Patch
from strandline_operator.controller.decisions import decide
from strandline_operator.controller.runtime.work_queue import Key, Result, WorkQueue
from strandline_operator.controller.runtime.writer import write
from strandline_operator.controller.status.conditions import Problem, is_rejected_as_outsider
from strandline_operator.controller.users.controller import declared_users
from strandline_operator.controller.users.outsiders import reject_outsiders, report_to_users
from strandline_operator.controller.users.user_writes import Enforcement
from strandline_operator.controller.world import World
from strandline_operator.kopf_app.events import EventPoster
from strandline_operator.kopf_app.metrics import Observed, ObservedByCluster
from strandline_operator.kubernetes.client import KubernetesClient

logger = logging.getLogger(__name__)

# Namespace and name.
ClusterKey = tuple[str, str]
RECHECK_S = 60.0
"""Rejected objects are listed again at this interval, so that a deleted one leaves the metrics."""
_REJECTIONS = (Reason.CLUSTER_NOT_FOUND, Reason.NAMESPACE_NOT_ALLOWED, Reason.TENANCY_SUSPENDED)


class Orphans:
    """A controller with one key per namespace and referenced Cluster. The key's task is the Cluster's namespace."""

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
        self._rejected: dict[Key, list[Observed]] = {}

    def rejected(self) -> ObservedByCluster:
        """Return the objects that no Cluster's controller watches."""
        return [((key.task, key.name), objects) for key, objects in self._rejected.items()]

    def enqueue(self, namespace: str, cluster_namespace: str, cluster_name: str) -> None:
        """Enqueue the objects in `namespace` that refer to a Cluster which may be missing or may not allow them."""
        self._queue.add(Key(CLUSTER, namespace, cluster_name, task=cluster_namespace))

    async def run(self) -> None:
        """Reconcile until cancelled. Never raises because of the API server."""
        await self._queue.run(self._reconcile)

    async def _reconcile(self, key: Key) -> Result:
        try:
            is_local = key.namespace == key.task
            is_done = await (self._reconcile_local(key) if is_local else self._reconcile_foreign(key))
            return Result(not is_done, RECHECK_S if key in self._rejected else None)
        except (ApiRejection, StoreError) as error:
            logger.warning(
                "cannot check namespace %s for objects without a Cluster; retrying: %s", key.namespace, error
            )
            return Result(retry=True)

    async def _list_rejected(self, key: Key) -> None:
        """Remember the objects of a key that have been rejected."""
        found = []
        for kind in (TOPIC, USER):
            for obj in (await self._open_store(key.namespace).list(kind))[0]:
                reference, status = (obj.get("spec") or {}).get("clusterRef") or {}, obj.get("status") or {}
                belongs = (reference.get("namespace") or key.namespace, reference.get("name")) == (
                    key.task,
                    key.name,
                )
                is_rejected = is_rejected_as_outsider(status) or any(
                    entry.get("reason") in _REJECTIONS for entry in status.get("conditions") or ()
                )
                if belongs and is_rejected:
                    found.append(Observed(kind, ObjectMeta.from_object(obj), status))
        self._rejected.pop(key, None)
        if found:
            self._rejected[key] = found

    async def _reconcile_local(self, key: Key) -> bool:
        """Reconcile the objects in a missing Cluster's own namespace. Return whether all writes succeeded."""
        namespace, cluster_name = key.namespace, key.name
        if await self._client.get(CLUSTER, namespace, cluster_name) is not None:
            self._rejected.pop(key, None)
            return True  # The Cluster's controller reconciles them.
        store = self._open_store(namespace)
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
        decision = decide(World(cluster_name, now_ms=time.time_ns() // 1_000_000, topics=tuple(topics)))
        message = f"there is no Cluster {cluster_name} in this namespace; create it, or recreate this User"
        problem = Problem(Reason.CLUSTER_NOT_FOUND, message)
        clean = await self._revoke_deleted_users(namespace, (namespace, cluster_name))
        await report_to_users(
            store, namespace, (namespace, cluster_name), problem, time.time_ns() // 1_000_000
        )
        uids = {topic.name: topic.uid for topic in topics}
        for action in (*decision.actions, *(status.patch for status in decision.statuses)):
            assert isinstance(action, Patch), "without a Cluster nothing is made or deleted"
            clean &= await self._write(store, namespace, action, uids.get(action.name, ""))
        await self._list_rejected(key)
        return clean

    async def _reconcile_foreign(self, key: Key) -> bool:
        """Reconcile the objects that refer to a Cluster in another namespace. Return whether all writes succeeded."""
        namespace, reference = key.namespace, (key.task, key.name)
        found = await self._client.get(CLUSTER, *reference)
        clean = found is not None or await self._revoke_deleted_users(namespace, reference)
        stored = (
            await self._client.get(CLUSTER_STATE, key.task, cluster_state_name(key.name)) if found else None
        )
        cluster = Cluster.from_object(found) if found is not None else None
        state = ClusterState.from_object(stored) if stored is not None else None
        tenant = recorded_tenants(state).get(namespace) if cluster is not None else None
        labels = await self._labels_of(namespace) if tenant is None and uses_selectors(cluster) else None
        now_ms = time.time_ns() // 1_000_000
        is_done = await reject_outsiders(
            self._open_store(namespace), namespace, reference, cluster, state, now_ms, labels
        )
        if tenant is not None and tenant.prefix:
            self._rejected.pop(key, None)
        else:
            await self._list_rejected(key)
        return clean and is_done

    async def _labels_of(self, namespace: str) -> Labels | None:
        """Return a Namespace's labels, or None if they are unknown. The operator may list Namespaces, but not get one."""
        try:
            found, _ = await self._client.list(NAMESPACE, None, fields={"metadata.name": namespace})
        except (ApiRejection, Denied):
            return None
        return found[0]["metadata"].get("labels") or {} if found else None

    async def _revoke_deleted_users(self, namespace: str, cluster: ClusterKey) -> bool:
        """Revoke the deleted Users of a namespace, because brokers may outlive their Cluster. Return whether it is done."""
        users = ClusterCache(cluster[1])
        users.replace(USER, (await self._open_store(namespace).list(USER))[0])
        views = {"" if namespace == cluster[0] else namespace: users}
        enforcement = Enforcement(self._open_store(cluster[0]), cluster[1])
        await enforcement.run(declared_users(views, cluster[0], all_namespaces=False), revoke_only=True)
        return not enforcement.needs_retry

    async def _write(self, store: ClusterStore, namespace: str, patch: Patch, uid: str) -> bool:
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
