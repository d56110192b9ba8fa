"""Keeps restored Users from changing the recovered ACLs, quotas and group configs during a hold (see `hold`).

    the User is                 its ACLs
    as restored, or missing     stay, because the backup may lack newer permissions
    edited during the hold      lose the Allow rules that the spec lacks, and gain its Deny rules
    deleted during the hold     are removed

A restarted operator takes all Users as restored. A revocation that it missed is then reported as a difference.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from strandline_cluster.acl import AclRule, PatternType, Permission
from strandline_cluster.model import MAX_RULES
from strandline_operator.controller.rollback.hold import describe_change, held_problem
from strandline_operator.controller.status.conditions import first_names
from strandline_operator.controller.users.user_plans import Plan, StoredRules, owner_namespace


class UserHold:
    """The hold of one era. Create it after the Users were listed in that era."""

    def __init__(self, era: int) -> None:
        self.era = era
        # The UID and generation with which each User was first seen, by key.
        self._restored: dict[str, tuple[str, int]] = {}
        # The Users in the first list of each namespace. Any other User may have been created during the hold.
        self._initial_uids: set[str] = set()
        self._compared_namespaces: frozenset[str] = frozenset()

    def restrict(
        self, plans: dict[str, Plan], stored: Mapping[str, StoredRules], listed: frozenset[str]
    ) -> list[str]:
        """Replace the plans that the hold affects, and return the differences.

        `listed` holds the namespaces whose Users were known when the plans were made.
        """
        self._restored = {
            key: version for key, version in self._restored.items() if key in plans or key in stored
        }
        for key, plan in plans.items():
            if plan.user is not None and owner_namespace(key) not in self._compared_namespaces:
                self._initial_uids.add(plan.user.uid)
        self._compared_namespaces |= listed
        differences = []
        for key, plan in sorted(plans.items()):
            if plan.user is None and key in self._restored:
                continue
            is_edited = False
            if plan.user is not None:
                version = plan.user.uid, plan.user.meta.generation
                is_edited = self._restored.setdefault(key, version) != version
            if plan.rules is None or plan.narrows is not None:
                continue  # These plans keep the stored rules, within the limits of the recovered tenants.
            # Deny rules and quotas must precede a password, and a new User may be meant to block a client at once.
            needs_limits = plan.user is not None and (
                is_edited or plan.user.has_password or plan.user.uid not in self._initial_uids
            )
            held = _held_plan(plan, stored.get(key), is_edited=is_edited, needs_limits=needs_limits)
            if changes := list(_changes(held, plan)):
                plans[key] = replace(held, problem=plan.problem or held_problem(changes))
                label = plan.owner if plan.user is not None else f"{plan.owner} is missing"
                differences += [f"User {label}: {change}" for change in changes]
        return differences


def _held_plan(plan: Plan, stored: StoredRules | None, *, is_edited: bool, needs_limits: bool) -> Plan:
    """Return the plan for the hold. With `needs_limits`, a User without stored rules gets its Deny rules and quotas."""
    declared = plan.rules or ()
    rules = stored.enforced.rules if stored is not None else ()
    if is_edited or (needs_limits and not rules):
        denying = (rule for rule in (*rules, *declared) if rule.permission is Permission.DENY)
        kept = (rule for rule in rules if rule in declared)
        rules = tuple(dict.fromkeys([*denying, *kept]))[:MAX_RULES]
    first_quotas = plan.quotas if needs_limits else ()
    quotas = stored.enforced.quotas if stored is not None else first_quotas
    groups = stored.enforced.groups if stored is not None else ()
    return replace(plan, rules=rules, quotas=quotas, groups=groups, narrows=stored)


def _changes(held: Plan, declared: Plan) -> Iterator[str]:
    before, after = set(held.rules or ()), set(declared.rules or ())
    for verb, rules in (("gains", after - before), ("loses", before - after)):
        if rules:
            yield f"it {verb} {first_names(sorted(map(_describe, rules)))}"
    if held.quotas != declared.quotas:
        old, new = (plan.quotas[0].to_object() if plan.quotas else None for plan in (held, declared))
        yield describe_change("its quota", old, new)
    held_configs, declared_configs = (
        {group.name: dict(group.config) for group in plan.groups} for plan in (held, declared)
    )
    for name in sorted(held_configs.keys() | declared_configs.keys()):
        if held_configs.get(name) != declared_configs.get(name):
            yield describe_change(f"its group {name}", held_configs.get(name), declared_configs.get(name))


def _describe(rule: AclRule) -> str:
    name = f"{rule.resource_name}*" if rule.pattern_type is PatternType.PREFIXED else rule.resource_name
    host = f" from {rule.host}" if rule.host != "*" else ""
    return f"{rule.permission.text} {rule.operation.text} on {rule.resource_type.text} {name}{host}"
