"""Applies the rules of `strandline_cluster.access.tenancy` to a snapshot of the cluster, and reports on tenants.

A *grant* gives a namespace its prefix, and the ClusterState records the grants so that brokers apply them too. A topic's
*owner* is recorded in its first PartitionSet and says which tenant the topic belongs to. A *foreign* Topic is one that is
outside the Cluster's namespace.

The module does no I/O. Its functions return writes, problems and status fields to the controller.
"""

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Any

from strandline_cluster.access import tenancy
from strandline_cluster.access.tenancy import Confinement, Tenant, Usage
from strandline_cluster.model import (
    ANNOTATION_TENANTS,
    CLUSTER_STATE,
    PARTITION_SET,
    TOPIC,
    Topic,
)
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_cluster.reports.wording import first_names
from strandline_cluster.settings import topic_config
from strandline_cluster.stores.json_patch import pointer
from strandline_operator.controller.actions import Action, Delete, Patch, permit_during_hold
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.topics.ownership import owner_or_heir
from strandline_operator.controller.world import World


def record_grants(world: World) -> list[Action]:
    """Return the write that records the grants on the ClusterState, where they take effect for brokers too."""
    state, text = world.state, tenancy.encode_tenants(world.tenancy.granted)
    if state is None or state.tenants == text:
        return []
    operation: dict[str, Any]
    test: tuple[str, Any]
    if state.has_annotations:
        path = pointer("metadata", "annotations", ANNOTATION_TENANTS)
        operation = {"op": "add", "path": path, "value": text} if text else {"op": "remove", "path": path}
        test = (path, state.tenants or None)
    else:
        path = pointer("metadata", "annotations")
        operation = {"op": "add", "path": path, "value": {ANNOTATION_TENANTS: text}}
        test = (path, None)
    return [Patch(CLUSTER_STATE, state.name, state.uid, (test,), (operation,))]


def record_owners(world: World, name: str) -> Iterator[Action]:
    """Yield the writes that record `tenancy.next_owner` in the visible and deleted topics of this name."""
    for sets in world.sets_named(name):
        if sets.head.owner is None and not world.tenancy.tenants:
            continue
        if sets.head.owner is not None and world.recovery.is_held:
            continue
        head = sets.head
        manager = None if sets.deleting else owner_or_heir(world, name)
        wanted = tenancy.next_owner(world.tenancy, name, head.owner, manager, world.listed_tenants)
        if wanted == head.owner:
            continue
        path = "/spec/owner"
        operation: dict[str, Any] = {"op": "remove", "path": path}
        if wanted is not None:
            operation = {"op": "add", "path": path, "value": wanted.to_object()}
        old = head.owner.to_object() if head.owner is not None else None
        yield Patch(PARTITION_SET, head.name, head.uid, ((path, old),), (operation,))


def admission_problem(world: World, topic: Topic) -> Problem | None:
    """Return why tenancy rejects a Topic."""
    if topic.is_foreign and world.tenancy.obstacle:
        return Problem(Reason.TENANCY_SUSPENDED, world.tenancy.obstacle)
    tenants = world.tenancy.tenants
    message = tenancy.topic_rejection(tenants, topic, world.recorded_owner(topic.topic_name))
    if not message:
        return None
    tenant = tenants.get(topic.meta.namespace)
    is_outside = tenant is not None and not topic.topic_name.startswith(tenant.prefix)
    return Problem(Reason.OUTSIDE_TENANT if is_outside else Reason.RESOURCE_CONFLICT, message, Effect.BLOCKED)


def remove_superseded(topic: Topic) -> Iterator[Action]:
    """Delete a generated Topic that a tenant's Topic has replaced. It would otherwise recreate the topic later."""
    if topic.is_replaceable and not topic.deleting and topic.deletion_policy != "Delete":
        unchanged = (("/metadata/generation", topic.meta.generation),)
        # With this deletionPolicy, the deletion affects no records.
        yield permit_during_hold(Delete(TOPIC, topic.name, topic.uid, unchanged))


def qualify(action: Action, topic: Topic) -> Action:
    """Return the action with the Topic's namespace filled in, if the Topic belongs to a tenant.

    Actions and their notices go to the Cluster's namespace by default. Only those that concern the Topic object itself
    are redirected, because PartitionSets always stay in the Cluster's namespace.
    """
    if not topic.is_foreign:
        return action
    namespace = topic.foreign_namespace
    notices = tuple(
        replace(notice, namespace=namespace) if notice.kind == TOPIC else notice for notice in action.notices
    )
    if isinstance(action, Patch) and action.kind == TOPIC:
        return replace(action, namespace=namespace, notices=notices)
    return replace(action, notices=notices)


def confinements(world: World) -> dict[str, Confinement]:
    """Return the restrictions on each tenant's Users. A tenant with an empty prefix has no Users."""
    tenants = world.tenancy.tenants
    authorization = world.cluster.enforced_authorization if world.cluster is not None else None
    super_users = authorization.super_users if authorization else frozenset()
    owned_topics = (
        (sets.topic_name, sets.head.owner)
        for sets in world.inventory.shared.values()
        if sets.head.owner is not None
    )
    shared = tenancy.shared_topics(tenants, owned_topics)
    return {
        name: Confinement(tenant, frozenset(shared.get(name, ())), super_users, world.tenancy.obstacle)
        for name, tenant in tenants.items()
        if tenant.prefix
    }


def tenant_statuses(world: World) -> list[dict[str, Any]]:
    """Return `Cluster.status.tenants`."""
    return [
        {
            "namespace": name,
            "prefix": tenant.prefix,
            "usage": world.inventory.usage.get(name, Usage())._asdict(),
            "limits": dict(tenant.limits),
        }
        for name, tenant in sorted(world.tenancy.tenants.items())
    ]


def unlisted(world: World) -> list[str]:
    """Describe the objects outside the Cluster's namespace that the operator needs and has not listed.

    Until this list is empty, the snapshot may lack some Topics, so a caller must not conclude that a Topic does not
    exist.
    """
    descriptions = []
    if world.namespaces is None and tenancy.uses_selectors(world.cluster):
        descriptions.append("Namespaces")
    unlisted_tenants = sorted(world.tenancy.tenants.keys() - world.listed_tenants)
    descriptions += [f"the Topics of {name}" for name in unlisted_tenants]
    return descriptions


def exceeds_retention(world: World, name: str) -> bool:
    """Return whether a topic is served with a configuration that its tenant's retention limits would reject."""
    if not world.tenancy.tenants:
        return False
    sets = world.live_sets(name)
    if sets is None:
        return False
    tenant = tenancy.tenant_of_topic(world.tenancy.tenants, name, sets.head.owner)
    if tenant is None or tenant.namespace not in world.listed_tenants:
        return False
    return bool(tenancy.retention_rejection(tenant, topic_config.effective(sets.head.config)))


def cluster_problems(world: World, over_retention: Collection[str]) -> Iterator[Problem]:
    """Yield the Cluster's problems with tenants. The Cluster stays ready."""
    obstacle = world.tenancy.obstacle
    if obstacle:
        yield Problem(Reason.TENANCY_SUSPENDED, obstacle, Effect.WARNING)

    rejected = [f"{name}: {reason}" for name, reason in sorted(world.tenancy.rejected.items())]
    if rejected:
        message = f"these namespaces are not tenants. {first_names(rejected, separator='. ')}"
        yield Problem(Reason.TENANTS_REJECTED, message, Effect.WARNING)

    unreadable = unlisted(world)
    if unreadable:
        advice = (
            "; if this lasts, grant it the permissions of its chart (with watchNamespace, set watchTenants)"
        )
        message = f"the operator has not listed {first_names(unreadable)}{advice}"
        yield Problem(Reason.TENANTS_UNREADABLE, message, Effect.WARNING)

    if over_retention:
        message = (
            f"these topics keep records beyond their tenant's retention limit: {first_names(sorted(over_retention))}; "
            "the limit applies once each has a Topic that is neither paused nor rejected"
        )
        yield Problem(Reason.TENANT_LIMIT_EXCEEDED, message, Effect.WARNING)


def limiting_tenant(world: World, topic: Topic) -> Tenant | None:
    """Return the tenant whose limits apply to an admitted Topic."""
    tenants, name = world.tenancy.tenants, topic.topic_name
    if topic.is_foreign:
        return tenants[topic.meta.namespace]
    return tenancy.tenant_of_topic(tenants, name, world.recorded_owner(name))
