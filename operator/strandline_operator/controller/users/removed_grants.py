"""Revokes the Allow rules that were removed from a User whose spec cannot be applied. Pure.

Such a User keeps its last valid state (see `user_plans`), but a mistake elsewhere in its spec must not delay a
revocation. It therefore keeps only the access that both the stored rules and the spec allow:

    stored           in the spec                     result
    Read on orders   nothing                         revoked
    Read on orders   All on the prefix ord           Read on orders
    All on orders    Read on orders                  Read on orders
    Read on orders   the same, with an invalid host  Read on orders

A placeholder replaces each revoked rule, because `allowEveryoneIfNoAclFound` would open a resource without any rule.

During a hold, only an edit of the User revokes a rule in this way, because its spec may come from a backup.
"""

from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address

from strandline_cluster.access import acl
from strandline_cluster.access.acl import AclRule, Operation, PatternType, Permission, ResourceType
from strandline_cluster.model import MALFORMED, MAX_RULES, User
from strandline_operator.controller.users.user_plans import Plan, StoredRules, expand_acl


def without_removed_grants(plan: Plan, stored: StoredRules | None) -> Plan:
    """Return the plan without the Allow rules that the spec lacks, if the plan keeps a last valid state."""
    keeps_stored_rules = plan.rules is None or plan.narrows is not None
    if plan.user is None or plan.problem is None or plan.last_valid is None or not keeps_stored_rules:
        return plan
    if stored is None or not stored.belongs_to(plan.user.uid) or stored.has_only_restrictions:
        return plan
    if plan.user.access:
        return plan  # `access: Tenant` still declares all that a tenant may have.
    kept = plan.last_valid
    rules = _intersect(kept.rules, _declared_grants(plan.user, kept.username))
    if any(rule.principal == acl.NO_PRINCIPAL for rule in rules):
        message = f"{plan.problem.message}, but Allow rules that were removed from the spec are revoked"
        plan = replace(plan, problem=replace(plan.problem, message=message))
    if rules == kept.rules:
        return plan
    groups = stored.enforced.groups if plan.rules is None else plan.groups
    return replace(
        plan,
        rules=rules,
        quotas=kept.quotas,
        groups=groups,
        narrows=stored,
        last_valid=kept._replace(rules=rules),
    )


def _declared_grants(user: User, username: str) -> list[AclRule]:
    """Return the Allow rules of a spec that may be invalid. An unreadable entry allows nothing."""
    rules: list[AclRule] = []
    for entry in user.acls:
        with suppress(*MALFORMED):
            rules += [_tolerate_mistakes(rule) for rule in expand_acl(entry, username)]
    return [rule for rule in rules if rule.permission is Permission.ALLOW]


def _tolerate_mistakes(rule: AclRule) -> AclRule:
    """Let an invalid host or cluster name match the stored one, because a mistake is not a removal. Raises ValueError."""
    if rule.resource_type is ResourceType.CLUSTER:
        rule = rule._replace(resource_name=acl.CLUSTER_NAME)
    try:
        ip_address(rule.host)
    except ValueError:
        rule = rule._replace(host=acl.WILDCARD)
    return acl.check_rule(rule)


def _intersect(stored: tuple[AclRule, ...], declared: list[AclRule]) -> tuple[AclRule, ...]:
    """Replace each stored Allow rule that is no longer declared with a placeholder and its declared parts."""
    unchanged = set(declared)
    rules, parts = [], []
    for rule in stored:
        if (
            rule.permission is Permission.DENY
            or rule in unchanged
            or any(_includes(grant, rule) for grant in declared)
        ):
            rules.append(rule)
        else:
            rules.append(acl.placeholder(rule))
            parts += [grant for grant in declared if _includes(rule, grant)]
    return tuple(dict.fromkeys(rules + parts))[:MAX_RULES]


def _includes(wide: AclRule, narrow: AclRule) -> bool:
    """Return whether `wide` allows everything that `narrow` allows."""
    return (
        wide.principal == narrow.principal
        and wide.resource_type is narrow.resource_type
        and wide.operation in (Operation.ALL, narrow.operation)
        and wide.host in (acl.WILDCARD, narrow.host)
        and _includes_resources(wide, narrow)
    )


def _includes_resources(wide: AclRule, narrow: AclRule) -> bool:
    if _is_wildcard(wide) or _is_wildcard(narrow):
        return _is_wildcard(wide)
    if wide.pattern_type is PatternType.PREFIXED:
        return narrow.resource_name.startswith(wide.resource_name)
    return narrow.pattern_type is PatternType.LITERAL and narrow.resource_name == wide.resource_name


def _is_wildcard(rule: AclRule) -> bool:
    return rule.pattern_type is PatternType.LITERAL and rule.resource_name == acl.WILDCARD
