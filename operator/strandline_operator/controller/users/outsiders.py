"""Rejects *outsiders*: the Topics and Users that refer to a Cluster which does not accept their namespace.

A Cluster accepts Topics from the namespaces of its tenants. It accepts Users from tenants that have a name prefix, and
from the namespaces in `spec.allowedNamespaces`. The Cluster's controllers watch no other namespace, so without this
module an outsider would never get a status that says what is wrong.

A rejected Topic loses its finalizer at once, without any change to its records, so that it never blocks the deletion of
its namespace.
"""

import contextlib

from strandline_cluster.access.tenancy import Labels, is_requested, obstacle_of, recorded_tenants
from strandline_cluster.model import MALFORMED, TOPIC, USER, Cluster, ClusterState, Topic, User
from strandline_cluster.reports.reasons import Effect, Listing, Reason
from strandline_cluster.stores.store import ClusterStore, Conflict, NotFound
from strandline_operator.controller.runtime.writer import write
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.status.first_sync import allow_late_cluster
from strandline_operator.controller.status.summaries import recorded_partitions, status_patch, topic_status
from strandline_operator.controller.topics.lifecycle import release_only
from strandline_operator.controller.users.controller import write_status
from strandline_operator.controller.world import World

_USER_FIELDS = "spec.tenants (spec.allowedNamespaces would let this namespace grant itself every permission)"
"""The end of the advice to a rejected User: the field of the Cluster that should list its namespace."""


async def reject_outsiders(
    store: ClusterStore,
    namespace: str,
    reference: tuple[str, str],
    cluster: Cluster | None,
    state: ClusterState | None,
    now_ms: int,
    labels: Labels | None = None,
) -> bool:
    """Reject the objects in `store` that the Cluster `reference` (namespace and name) does not accept.

    `labels` are those of the namespace, if known. Return False if an object changed concurrently. Raises StoreError.
    """
    address = "/".join(reference)
    is_running = cluster is not None and cluster.meta.deletion_timestamp is None
    running_cluster = cluster if is_running else None
    tenant = recorded_tenants(state).get(namespace) if is_running else None

    def problem(kind: str, fields: str) -> Problem:
        if (
            running_cluster is not None
            and tenant is None
            and is_requested(running_cluster, namespace, labels)
        ):
            return _awaited_grant(running_cluster, state, address, namespace)
        return _not_accepted(address, namespace, kind, fields)

    # A tenant with an empty prefix has Topics, but no Users.
    is_tenant_with_users = tenant is not None and bool(tenant.prefix)
    accepts_users = is_tenant_with_users or (cluster is not None and namespace in cluster.allowed_namespaces)
    if not accepts_users:
        await report_to_users(store, namespace, reference, problem(USER, _USER_FIELDS), now_ms)
    if tenant is not None:
        return True
    has_brokers = running_cluster is not None and bool(
        running_cluster.status.get("replicas") or running_cluster.suspended
    )
    return await _reject_topics(
        store, address, problem(TOPIC, "spec.tenants"), now_ms, has_brokers=has_brokers
    )


def _awaited_grant(cluster: Cluster, state: ClusterState | None, address: str, namespace: str) -> Problem:
    """Return why a namespace that the Cluster's spec asks for is not a tenant yet."""
    obstacle = obstacle_of(cluster)
    # Until the status of a new Cluster has its addresses, it does not tell whether ACLs are on by default either.
    is_undecided = cluster.authorization is None and not cluster.status.get("bootstrap")
    if obstacle and not is_undecided:
        return Problem(Reason.TENANCY_SUSPENDED, obstacle)
    if state is None or state.spread_over is None:
        message = f"Cluster {address} accepts its tenants when its brokers have started"
        return Problem(Reason.WAITING_FOR_BROKERS, message, listing=Listing.OWN_CONDITION)
    message = f"the Cluster has not granted {namespace} its prefix; if this lasts, its conditions say why"
    return Problem(Reason.NAMESPACE_NOT_ALLOWED, message, Effect.WAITING)


def _not_accepted(address: str, namespace: str, kind: str, fields: str) -> Problem:
    """Return the rejection of an outsider. The message does not reveal whether the Cluster exists."""
    message = (
        f"no Cluster {address} accepts {kind}s from this namespace; check spec.clusterRef. If the Cluster "
        f"or its namespace was deleted, keep this {kind} until the Cluster is applied again. If the Cluster exists, "
        f"add {namespace} to the Cluster's {fields}"
    )
    return Problem(Reason.NAMESPACE_NOT_ALLOWED, message)


async def _reject_topics(
    store: ClusterStore, address: str, problem: Problem, now_ms: int, *, has_brokers: bool
) -> bool:
    """Write the problem to the Topics that refer to the Cluster `address`. Return False after a conflict."""
    is_free_of_conflicts = True
    objects, _ = await store.list(TOPIC)
    for obj in objects:
        with contextlib.suppress(NotFound, *MALFORMED):
            topic = Topic.from_object(obj)
            if topic.cluster != address:
                continue
            status = topic_status(
                World(address, now_ms), topic, None, [allow_late_cluster(problem, topic)], None
            )
            if has_brokers:
                status |= recorded_partitions(topic)
            try:
                if status != topic.status and not topic.deleting:
                    await write(store, status_patch(TOPIC, topic.meta, status))
                for action in release_only(topic):
                    await write(store, action)
            except Conflict:
                is_free_of_conflicts = False
    return is_free_of_conflicts


async def report_to_users(
    store: ClusterStore, namespace: str, cluster: tuple[str, str], problem: Problem, now_ms: int
) -> None:
    """Write a problem into the status of the Users in `namespace` that refer to a Cluster. Raises StoreError."""
    objects, _ = await store.list(USER)
    for obj in objects:
        with contextlib.suppress(*MALFORMED):
            user = User.from_object(obj)
            belongs = (user.cluster_namespace or namespace, user.cluster) == cluster
            if belongs and user.meta.deletion_timestamp is None:
                await write_status(store, user, allow_late_cluster(problem, user), now_ms=now_ms)
