"""Applies the rules of `cluster.tenancy` in a decision: it records grants and owners, and reports on tenants. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Any, Final

from strandline_cluster import tenancy, topic_config
from strandline_cluster.json_patch import pointer
from strandline_cluster.model import (
    ANNOTATION_TENANTS,
    CLUSTER_STATE,
    PARTITION_SET,
    TOPIC,
    Topic,
)
from strandline_cluster.reasons import Effect, Reason
from strandline_cluster.tenancy import Confinement, Usage
from strandline_operator.controller.actions import Action, Delete, Patch, permit_during_hold
from strandline_operator.controller.status.conditions import Problem, first_names
from strandline_operator.controller.world import World

_NAMED_NAMESPACES: Final = 5


def record_grants(world: World) -> list[Action]:
    """Return the write that records the grants on the ClusterState, where they take effect for brokers too."""
    state, text = world.state, tenancy.encode_tenants(world.tenancy.granted)
    if state is None or state.tenants == text:
        return []
    path = pointer("metadata", "annotations")
    operation: dict[str, Any] = {"op": "add", "path": path, "value": {ANNOTATION_TENANTS: text}}
    test: tuple[str, Any] = (path, None)
    if state.has_annotations:
        path = pointer("metadata", "annotations", ANNOTATION_TENANTS)
        operation = {"op": "add", "path": path, "value": text} if text else {"op": "remove", "path": path}
        test = (path, state.tenants or None)
    return [Patch(CLUSTER_STATE, state.name, state.uid, (test,), (operation,))]


def record_owners(world: World, name: str) -> Iterator[Action]:
    """Yield the writes that record `tenancy.next_owner` in the visible and deleted topics of this name."""
    for sets in world.sets_named(name):
        if sets.head.owner is None and not world.tenancy.tenants:
            continue
        if sets.head.owner is not None and world.recovery.is_held:
            continue
        head, manager = sets.head, None if sets.deleting else world.owner(name)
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
    """Address the writes and notices that concern a tenant's Topic to its namespace."""
    if not topic.is_foreign:
        return action
    namespace = topic.foreign_namespace
    notices = tuple(replace(one, namespace=namespace) if one.kind == TOPIC else one for one in action.notices)
    if isinstance(action, Patch) and action.kind == TOPIC:
        return replace(action, namespace=namespace, notices=notices)
    return replace(action, notices=notices)


def confinements(world: World) -> dict[str, Confinement]:
    """Return the restrictions on each tenant's Users. A tenant with an empty prefix has no Users."""
    tenants, authorization = world.tenancy.tenants, world.cluster and world.cluster.authorization
    super_users = authorization.super_users if authorization else frozenset()
    owned = ((sets.topic_name, sets.head.owner) for sets in world.inventory.shared.values())
    shared = tenancy.shared_topics(tenants, ((name, owner) for name, owner in owned if owner is not None))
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
    """Describe the objects outside the Cluster's namespace that the operator needs and has not listed."""
    lacks_namespaces = world.namespaces is None and tenancy.uses_selectors(world.cluster)
    names = sorted(world.tenancy.tenants.keys() - world.listed_tenants)
    return [*(["Namespaces"] if lacks_namespaces else []), *(f"the Topics of {name}" for name in names)]


def exceeds_retention(world: World, name: str) -> bool:
    """Return whether a topic is served with a configuration that its tenant's retention limits would reject."""
    if not world.tenancy.tenants or (sets := world.live_sets(name)) is None:
        return False
    tenant = tenancy.tenant_of_topic(world.tenancy.tenants, name, sets.head.owner)
    if tenant is None or tenant.namespace not in world.listed_tenants:
        return False
    return bool(tenancy.retention_rejection(tenant, topic_config.effective(sets.head.config)))


def cluster_problems(world: World, over_retention: Collection[str]) -> Iterator[Problem]:
    """Yield the Cluster's problems with tenants. The Cluster stays ready."""
    found = world.tenancy
    rejected = [f"{name}: {reason}" for name, reason in sorted(found.rejected.items())]
    unreadable = unlisted(world)
    advice = "; if this lasts, grant it the permissions of its chart (with watchNamespace, set watchTenants)"
    # Before any broker has registered, the version of the brokers is unknown. WaitingForBrokers covers that.
    awaits_brokers = not world.leases and found.obstacle == tenancy.AWAITS_BROKERS
    for reason, message in (
        (Reason.TENANCY_SUSPENDED, "" if awaits_brokers else found.obstacle),
        (Reason.TENANTS_REJECTED, rejected and f"these namespaces are not tenants. {_some(rejected, '. ')}"),
        (
            Reason.TENANTS_UNREADABLE,
            unreadable and f"the operator has not listed {_some(unreadable, ', ')}{advice}",
        ),
        (
            Reason.TENANT_LIMIT_EXCEEDED,
            over_retention
            and f"these topics keep records beyond their tenant's retention limit: {first_names(sorted(over_retention))}; "
            "the limit applies once each has a Topic that is neither paused nor rejected",
        ),
    ):
        if message:
            yield Problem(reason, str(message), Effect.WARNING)


def _some(items: list[str], separator: str) -> str:
    more = len(items) - _NAMED_NAMESPACES
    return separator.join([*items[:_NAMED_NAMESPACES], *([f"{more} more"] if more > 0 else [])])
