"""Decides which User configures each group, and when a stored group config may be removed. The module does no I/O.

A User *declares* the configs of groups in `spec.groups`. The operator computes a `Plan` for each User, and stores the
result in that User's AccessRules object, which brokers read. Plans and stored rules are indexed by a *key* that
identifies the User.

A group belongs to the User whose AccessRules already hold it, or else to the oldest User that declares it. Another User
that declares the group gets a `Plan.group_problem`, and keeps its credential, its ACLs and its other groups.

Moving a group from one User to another takes two writes. Between them, a group without configs would have no dead-letter
topic and would drop failed records. The old declaration therefore stays stored until the new one is stored.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from strandline_broker.security.authorizer import Authorizer
from strandline_cluster.access.acl import WILDCARD, AclRule, Operation, ResourceType
from strandline_cluster.model import AccessRules, Authorization, GroupDeclaration, User
from strandline_cluster.reports.reasons import Effect, Listing, Reason
from strandline_cluster.settings.group_config import DEAD_LETTER_TOPIC
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users import group_declarations
from strandline_operator.controller.users.user_plans import (
    Declared,
    Plan,
    Stored,
    StoredRules,
    key_of,
    owner_namespace,
)

MAX_GROUPS_PER_TENANT: Final = 100
MAX_GROUPS_OUTSIDE_TENANTS: Final = 500
"""Each limit has its own count. Neither counts the groups that Kafka clients have configured."""


class _Holder(NamedTuple):
    """The User that has a group."""

    key: str
    owner: str
    """The User's name for messages, as in `Plan.owner`."""


class _Assignment:
    """The groups that have been given to Users so far."""

    def __init__(self, tenants: Collection[str]) -> None:
        self._tenants = tenants
        self._holders: dict[str, _Holder] = {}  # By group id.
        # The number of groups by tenant. The empty string stands for all Users outside tenants.
        self._counts: Counter[str] = Counter()

    def _tenant_of(self, key: str) -> str:
        namespace = owner_namespace(key)
        return namespace if namespace in self._tenants else ""

    def give(self, group_id: str, key: str, owner: str) -> None:
        """Give a group to a User, unless another User has it."""
        if group_id not in self._holders:
            self._holders[group_id] = _Holder(key, owner)
            self._counts[self._tenant_of(key)] += 1

    def is_held_by(self, group_id: str, key: str) -> bool:
        """Return whether a User has been given a group."""
        return group_id in self._holders and self._holders[group_id].key == key

    def obstacle(self, group_id: str, key: str) -> Problem | None:
        """Return why a User cannot have a group."""
        if self.is_held_by(group_id, key):
            return None
        if group_id in self._holders:
            owner = self._holders[group_id].owner
            message = (
                f"User {owner} already declares the group {group_id}, and its configs stay in effect; "
                "remove the group from one of the two Users"
            )
            return Problem(Reason.RESOURCE_CONFLICT, message)
        tenant = self._tenant_of(key)
        if tenant and self._counts[tenant] >= MAX_GROUPS_PER_TENANT:
            message = f"tenant {tenant} may declare {MAX_GROUPS_PER_TENANT} groups; remove one to configure {group_id}"
            return Problem(Reason.TENANT_LIMIT_EXCEEDED, message)
        if not tenant and self._counts[tenant] >= MAX_GROUPS_OUTSIDE_TENANTS:
            message = (
                f"Users outside tenants may declare {MAX_GROUPS_OUTSIDE_TENANTS} groups; remove one to configure "
                f"{group_id}"
            )
            return Problem(Reason.INVALID_CONFIG, message)
        return None


def assign_groups(plans: dict[str, Plan], stored: Stored, tenants: Collection[str]) -> None:
    """Remove each group from the plans of the Users that cannot have it. `tenants` holds the tenants' namespaces.

    This changes `plans` in place. Users first keep the groups that are stored for them, and then the remaining groups go
    to the oldest Users. A User that is denied a group gets the reason as its `Plan.group_problem`.
    """
    assignment = _Assignment(tenants)
    # The Users whose spec is applied. The others are invalid, unreadable or deleted.
    applied = {key: plan.user for key, plan in plans.items() if plan.user and plan.problem is None}
    # Brokers choose by the name of the object, so the same order decides here.
    stored_rules = stored.rules or {}
    for key in sorted(stored_rules, key=lambda key: stored_rules[key].enforced.name):
        rules = stored_rules[key]
        for group_id in _retained_groups(rules, plans.get(key)):
            assignment.give(group_id, key, rules.enforced.owner)
    # The remaining groups go to the oldest Users.
    for key in sorted(applied, key=lambda key: _age(applied[key])):
        plan = plans[key]
        problems = []
        for group in plan.groups:
            problem = assignment.obstacle(group.name, key)
            if problem is not None:
                problems.append(problem)
            else:
                assignment.give(group.name, key, plan.owner)
        if problems:
            granted = tuple(group for group in plan.groups if assignment.is_held_by(group.name, key))
            plans[key] = replace(plan, groups=granted, group_problem=problems[0])


def _age(user: User) -> tuple[str, str]:
    return user.meta.creation_timestamp, user.uid


def _retained_groups(rules: StoredRules, plan: Plan | None) -> list[str]:
    """Return the stored groups that their User keeps. `plan` is None for an unreadable User."""
    names = [group.name for group in rules.enforced.groups]
    if plan is None or plan.rules is None:
        return names
    planned = {group.name for group in plan.groups}
    return [name for name in names if name in planned]


def report_missing_permissions(
    plans: dict[str, Plan], stored: Stored, other_rules: Iterable[AclRule], authorization: Authorization
) -> None:
    """Add a problem to each User that may not write its dead letters. `other_rules` are the ACLs of Kafka clients."""
    writers = [key for key, plan in plans.items() if any(_dead_letter_topic(group) for group in plan.groups)]
    if not writers:
        return
    authorizer = Authorizer(
        [*other_rules, *_rules_of_users(plans, stored)],
        authorization.super_users,
        allow_if_no_rule=authorization.allow_if_no_rule,
    )
    for key in writers:
        problem = plans[key].group_problem or _permission_problem(authorizer, plans[key].groups)
        plans[key] = replace(plans[key], group_problem=problem)


def _dead_letter_topic(group: GroupDeclaration) -> str:
    return group.config.get(DEAD_LETTER_TOPIC, "")


def _rules_of_users(plans: Mapping[str, Plan], stored: Stored) -> Iterator[AclRule]:
    """Yield the ACLs that Users have once the plans are stored."""
    for plan in plans.values():
        yield from plan.rules or ()
    for key, rules in (stored.rules or {}).items():
        if key not in plans or plans[key].rules is None:
            yield from rules.enforced.rules


def _permission_problem(authorizer: Authorizer, groups: Iterable[GroupDeclaration]) -> Problem | None:
    for group in groups:
        topic = _dead_letter_topic(group)
        if topic and not authorizer.allows(
            group.principal, WILDCARD, Operation.WRITE, ResourceType.TOPIC, topic
        ):
            message = (
                f"the group {group.name} will stop at its first failed record, because this User lacks Write on the "
                f"dead-letter topic {topic}; allow Write from all hosts, and remove any Deny rule for it"
            )
            return Problem(Reason.DEAD_LETTERS_BLOCKED, message, Effect.BLOCKED, Listing.OWN_CONDITION)
    return None


def next_groups(
    key: str, plans: Mapping[str, Plan], stored: Mapping[str, StoredRules]
) -> tuple[GroupDeclaration, ...]:
    """Return the declarations to store now for a User: the planned ones, and those whose successor is not stored yet."""
    plan = plans[key]
    if key not in stored or plan.narrows is not None:
        return plan.groups
    planned = {group.name for group in plan.groups}
    removed = [group for group in stored[key].enforced.groups if group.name not in planned]
    if not removed:
        return plan.groups
    # The groups that some User is to have, and that its AccessRules do not hold yet.
    groups_not_yet_stored: set[str] = set()
    for other_key, other_plan in plans.items():
        present = stored[other_key].enforced.groups if other_key in stored else ()
        groups_not_yet_stored |= {group.name for group in other_plan.groups} - {
            group.name for group in present
        }
    return (*plan.groups, *(group for group in removed if group.name in groups_not_yet_stored))


def remaining_restored_groups(
    restored: AccessRules, applied: Collection[str], stored: Mapping[str, StoredRules], declared: Declared
) -> tuple[GroupDeclaration, ...]:
    """Return the declarations from restored AccessRules that must stay in effect.

    After a restore, group configs can exist before their Users have been applied again. Such a declaration stays until
    its User is in effect, another User's stored rules configure the group, or its namespace may no longer have the
    group. `applied` holds the keys of the Users that are in effect.
    """
    if key_of(restored.owner) in applied:
        return ()
    replaced = {group.name for rules in stored.values() for group in rules.enforced.groups}
    namespace = owner_namespace(key_of(restored.owner))
    return tuple(
        group
        for group in restored.groups
        if group.name not in replaced and _may_keep(namespace, group, declared)
    )


def _may_keep(namespace: str, group: GroupDeclaration, declared: Declared) -> bool:
    """Return whether a namespace may keep a restored declaration."""
    confinement = declared.confinements.get(namespace)
    if confinement is not None:
        return not group_declarations.tenant_rejection(confinement.tenant, group)
    is_trusted = namespace in declared.listed | declared.unlisted
    if is_trusted or not declared.has_all_namespaces:
        return True
    # A removed tenant looks like a tenant whose namespace has not been applied since the restore. The latter still needs
    # its dead letters, so the declaration stays until its group belongs to another tenant.
    return not any(group.name.startswith(other.tenant.prefix) for other in declared.confinements.values())
