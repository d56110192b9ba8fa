"""Keeps restored Users from changing the recovered ACLs, quotas and group configs during a hold (see `hold`).

After the store was restored from a backup, the brokers have written their newer ACLs back, but the Users may still be
old. Applying an old User could grant a revoked permission or remove a new one. An administrator must still be able to
revoke access during the hold, so the rule depends on what has happened to the User since the restore:

    the User is                 its ACLs
    as restored, or missing     stay, because the backup may lack newer permissions
    edited during the hold      lose the Allow rules that the spec lacks, and gain its Deny rules
    deleted during the hold     are removed

A restarted operator treats all Users as restored. A revocation that it missed is then reported as a difference.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from strandline_cluster.access.acl import AclRule, PatternType, Permission
from strandline_cluster.model import MAX_RULES
from strandline_cluster.reports.wording import first_names
from strandline_operator.controller.rollback.hold import describe_change, held_problem
from strandline_operator.controller.users.removed_grants import without_removed_grants
from strandline_operator.controller.users.user_plans import Plan, StoredRules, owner_namespace


class _Version(NamedTuple):
    """Identifies one spec of a User. An edit changes the generation, and a recreation changes the UID."""

    uid: str
    generation: int


class UserHold:
    """Remembers the Users as they were restored, in order to recognize edits and deletions during one hold.

    `era` is the counter that identifies the recovery. Create the object only after the Users were listed in that era,
    because it takes the first version that it sees of each User for the restored one.
    """

    def __init__(self, era: int) -> None:
        self.era = era
        # The version with which each User was first seen, by key.
        self._restored: dict[str, _Version] = {}
        # The Users in the first list of each namespace. Any other User may have been created during the hold.
        self._initial_uids: set[str] = set()
        # The namespaces whose first list has been added to `_initial_uids`.
        self._compared_namespaces: frozenset[str] = frozenset()

    def restrict(
        self, plans: dict[str, Plan], stored: Mapping[str, StoredRules], listed: frozenset[str]
    ) -> list[str]:
        """Replace the entries of `plans` that the hold affects, and return a sentence for each change that is held back.

        A plan holds the ACLs, quotas and group configs that a User should get, and `stored` holds those that it has now.
        `listed` holds the namespaces whose Users were known when the plans were made.
        """
        self._forget_removed_users(plans, stored)
        self._record_initial_users(plans, listed)
        differences = []
        for key, plan in sorted(plans.items()):
            if plan.user is None and key in self._restored:
                continue  # The User was deleted during the hold, so its ACLs are removed as planned.
            is_edited = False
            if plan.user is not None:
                version = _Version(plan.user.uid, plan.user.meta.generation)
                restored_version = self._restored.setdefault(key, version)
                is_edited = version != restored_version
            if plan.rules is None or plan.narrows is not None:
                # These plans keep the stored rules, within the limits of the recovered tenants.
                narrowed = without_removed_grants(plan, stored.get(key))
                if is_edited:
                    plans[key] = narrowed
                elif narrowed.rules != plan.rules:
                    differences.append(f"User {plan.owner}: it loses the Allow rules that its spec lacks")
                continue
            # Deny rules and quotas must precede a password, and a new User may be meant to block a client at once.
            needs_limits = plan.user is not None and (
                is_edited or plan.user.has_password or plan.user.uid not in self._initial_uids
            )
            held = _held_plan(plan, stored.get(key), is_edited=is_edited, needs_limits=needs_limits)
            changes = list(_changes(held, plan))
            if changes:
                plans[key] = replace(held, problem=plan.problem or held_problem(changes))
                label = plan.owner if plan.user is not None else f"{plan.owner} is missing"
                differences += [f"User {label}: {change}" for change in changes]
        return differences

    def _forget_removed_users(self, plans: Mapping[str, Plan], stored: Mapping[str, StoredRules]) -> None:
        self._restored = {
            key: version for key, version in self._restored.items() if key in plans or key in stored
        }

    def _record_initial_users(self, plans: Mapping[str, Plan], listed: frozenset[str]) -> None:
        for key, plan in plans.items():
            if plan.user is not None and owner_namespace(key) not in self._compared_namespaces:
                self._initial_uids.add(plan.user.uid)
        self._compared_namespaces |= listed


def _held_plan(plan: Plan, stored: StoredRules | None, *, is_edited: bool, needs_limits: bool) -> Plan:
    """Return the plan for the hold. With `needs_limits`, a User without stored rules gets its Deny rules and quotas."""
    declared = plan.rules or ()
    rules = stored.enforced.rules if stored is not None else ()
    if is_edited or (needs_limits and not rules):
        # Only restrictions take effect: all Deny rules apply, and a stored Allow rule stays only if it is still declared.
        deny_rules = [rule for rule in (*rules, *declared) if rule.permission is Permission.DENY]
        still_declared = [rule for rule in rules if rule in declared]
        rules = tuple(dict.fromkeys(deny_rules + still_declared))[:MAX_RULES]
    if stored is None:
        quotas = plan.quotas if needs_limits else ()
        return replace(plan, rules=rules, quotas=quotas, groups=(), narrows=None)
    return replace(
        plan, rules=rules, quotas=stored.enforced.quotas, groups=stored.enforced.groups, narrows=stored
    )


def _changes(held: Plan, declared: Plan) -> Iterator[str]:
    """Yield what the end of the hold would change in a User's ACLs, quota and group configs."""
    held_rules = set(held.rules or ())
    declared_rules = set(declared.rules or ())
    for verb, rules in (("gains", declared_rules - held_rules), ("loses", held_rules - declared_rules)):
        if rules:
            yield f"it {verb} {first_names(sorted(map(_describe, rules)))}"

    if held.quotas != declared.quotas:
        held_quota = held.quotas[0].to_object() if held.quotas else None
        declared_quota = declared.quotas[0].to_object() if declared.quotas else None
        yield describe_change("its quota", held_quota, declared_quota)

    held_configs = {group.name: dict(group.config) for group in held.groups}
    declared_configs = {group.name: dict(group.config) for group in declared.groups}
    for name in sorted(held_configs.keys() | declared_configs.keys()):
        if held_configs.get(name) != declared_configs.get(name):
            yield describe_change(f"its group {name}", held_configs.get(name), declared_configs.get(name))


def _describe(rule: AclRule) -> str:
    name = f"{rule.resource_name}*" if rule.pattern_type is PatternType.PREFIXED else rule.resource_name
    host = f" from {rule.host}" if rule.host != "*" else ""
    return f"{rule.permission.text} {rule.operation.text} on {rule.resource_type.text} {name}{host}"
