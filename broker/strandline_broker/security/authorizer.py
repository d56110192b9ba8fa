"""Decides whether a client may perform an operation, from the ACLs that `strandline_cluster.access.acl` describes.

A rule allows or denies an operation to a principal, on the resources that match the rule's pattern. A pattern is a literal
name, the wildcard `*` or a prefix. A matching Deny rule takes precedence over all Allow rules, and super users bypass both.

For example, with an Allow rule for the topic prefix `orders-` and a Deny rule for the topic `orders-audit`, a principal may
use `orders-eu` but not `orders-audit`. A principal that comes from a certificate can be written in several ways, its
*spellings*, and a rule may use any of them (`security.principals`).

`Authorizer` indexes the rules, so that decisions stay fast with many rules. It is immutable. A change of the rules creates
a new instance, so callers that cache decisions can invalidate them by comparing the instance.

Source: Apache Kafka 4.2, `StandardAuthorizerData`, `Authorizer.authorizeByResourceType`.
"""

from bisect import insort
from collections.abc import Iterable

from strandline_broker.security.principals import deny_spellings, spellings
from strandline_cluster.access.acl import (
    IMPLIED_BY,
    WILDCARD,
    WILDCARD_PRINCIPAL,
    AclRule,
    Operation,
    PatternType,
    Permission,
    ResourceType,
    normal_host,
)

_RulesByPrincipal = dict[str, tuple[AclRule, ...]]


class _Patterns:
    """The rules of one type of resource, by pattern and then by principal."""

    __slots__ = ("literal", "prefix_lengths", "prefixed")

    def __init__(self) -> None:
        self.literal: dict[str, _RulesByPrincipal] = {}
        """The rules by resource name, which may be the wildcard."""
        self.prefixed: dict[str, _RulesByPrincipal] = {}
        """The rules by prefix."""
        self.prefix_lengths: list[int] = []
        """The distinct lengths of the prefixes, in ascending order. Matching a name takes one lookup per length."""

    def add(self, rule: AclRule) -> None:
        """Index a rule, with its host in normalized form."""
        if rule.host != WILDCARD:
            rule = rule._replace(host=normal_host(rule.host))
        if rule.pattern_type is PatternType.LITERAL:
            by_principal = self.literal.setdefault(rule.resource_name, {})
        else:
            by_principal = self.prefixed.setdefault(rule.resource_name, {})
            if len(rule.resource_name) not in self.prefix_lengths:
                insort(self.prefix_lengths, len(rule.resource_name))
        earlier_rules = by_principal.get(rule.principal, ())
        by_principal[rule.principal] = (*earlier_rules, rule)

    def matching(self, name: str) -> list[_RulesByPrincipal]:
        """Return the rules of every pattern that `name` matches."""
        matches = [self.literal[key] for key in {name, WILDCARD} if key in self.literal]
        for length in self.prefix_lengths:
            if length > len(name):
                break
            rules = self.prefixed.get(name[:length])
            if rules is not None:
                matches.append(rules)
        return matches

    def rules_of(self, principal: str) -> Iterable[AclRule]:
        """Yield the rules for exactly this principal, without those for `User:*`."""
        for patterns in (self.literal, self.prefixed):
            for by_principal in patterns.values():
                yield from by_principal.get(principal, ())


class Authorizer:
    """Makes authorization decisions for a fixed set of rules, without any I/O.

    `allow_if_no_rule` corresponds to Kafka's allow.everyone.if.no.acl.found. If it is set, every principal may use a
    resource that no rule's pattern matches. One matching rule, even for another principal, ends that for the resource.
    """

    __slots__ = ("_allow_if_no_rule", "_allowed_principals", "_by_type", "_super_users", "rule_count")

    def __init__(
        self, rules: Iterable[AclRule], super_users: Iterable[str] = (), *, allow_if_no_rule: bool = False
    ) -> None:
        self._super_users = frozenset(super_users)
        self._allow_if_no_rule = allow_if_no_rule
        self._by_type = {resource_type: _Patterns() for resource_type in ResourceType}
        self.rule_count = 0
        """The number of distinct rules."""
        # The principals that have some permission. With `allow_if_no_rule`, that may be any principal.
        self._allowed_principals = {WILDCARD_PRINCIPAL} if allow_if_no_rule else set()
        for rule in dict.fromkeys(rules):
            self.rule_count += 1
            if rule.permission is Permission.ALLOW:
                self._allowed_principals.add(rule.principal)
            self._by_type[rule.resource_type].add(rule)

    def is_super_user(self, principal: str) -> bool:
        """Return whether `principal` is a super user."""
        return not self._super_users.isdisjoint(spellings(principal))

    def allows_anything(self, principal: str) -> bool:
        """Return whether `principal` could have any permission at all."""
        has_allow_rule = not self._allowed_principals.isdisjoint(_names_in_allow_rules(principal))
        return has_allow_rule or self.is_super_user(principal)

    def allows(
        self, principal: str, host: str, operation: Operation, resource_type: ResourceType, name: str
    ) -> bool:
        """Return whether `principal` may perform the operation. `host` must be normalized with `normal_host`.

        The host `*` asks whether the operation is allowed from every address, so the Deny rules of all hosts apply.
        """
        if self.is_super_user(principal):
            return True
        patterns = self._by_type[resource_type].matching(name)
        if not patterns:
            return self._allow_if_no_rule
        allow_names = _names_in_allow_rules(principal)
        deny_names = _names_in_deny_rules(principal)
        is_allowed = False
        for by_principal in patterns:
            # A Deny rule can name a principal in every way that an Allow rule can, and possibly in more. One pass over
            # `deny_names` therefore finds both kinds. A match of an Allow rule does not end the search, because a later
            # Deny rule would take precedence.
            for principal_name in deny_names:
                for rule in by_principal.get(principal_name, ()):
                    if rule.permission is Permission.DENY:
                        if _denies(rule, host, operation):
                            return False
                    elif principal_name in allow_names and _grants(rule, host, operation):
                        is_allowed = True
        return is_allowed

    def allows_any_resource(
        self, principal: str, host: str, operation: Operation, resource_type: ResourceType
    ) -> bool:
        """Return whether `principal` could perform the operation on at least one resource of this type (KIP-679).

        This requires an Allow pattern that no Deny pattern covers completely. With `allow_if_no_rule`, it is enough that no
        rule names the resource `*`, because some name is then assumed to match no rule.
        """
        if self.is_super_user(principal):
            return True
        patterns = self._by_type[resource_type]
        rules = _rules_for_operation(patterns, principal, host, operation)
        deny_rules = [rule for rule in rules if rule.permission is Permission.DENY]
        denied_names = {rule.resource_name for rule in deny_rules if rule.pattern_type is PatternType.LITERAL}
        denied_prefixes = tuple(
            rule.resource_name for rule in deny_rules if rule.pattern_type is PatternType.PREFIXED
        )
        if WILDCARD in denied_names:
            return False
        if self._allow_if_no_rule and WILDCARD not in patterns.literal:
            return True
        allow_names = _names_in_allow_rules(principal)
        for rule in rules:
            is_grant = rule.permission is Permission.ALLOW and rule.principal in allow_names
            if is_grant and not _is_covered(rule, denied_names, denied_prefixes):
                return True
        return False


def _names_in_allow_rules(principal: str) -> tuple[str, ...]:
    """Return the names by which an Allow rule can refer to `principal`."""
    return (*spellings(principal), WILDCARD_PRINCIPAL)


def _names_in_deny_rules(principal: str) -> tuple[str, ...]:
    """Return the names by which a Deny rule can refer to `principal`. `principals` explains why there can be more."""
    return (*deny_spellings(principal), WILDCARD_PRINCIPAL)


def _denies(rule: AclRule, host: str, operation: Operation) -> bool:
    """Return whether a Deny rule applies to the host and the operation."""
    matches_host = host == WILDCARD or rule.host in (WILDCARD, host)
    return matches_host and rule.operation in (operation, Operation.ALL)


def _grants(rule: AclRule, host: str, operation: Operation) -> bool:
    """Return whether an Allow rule applies to the host, and grants the operation or another one that implies it."""
    if rule.host not in (WILDCARD, host):
        return False
    return rule.operation is Operation.ALL or rule.operation in IMPLIED_BY.get(operation, (operation,))


def _rules_for_operation(
    patterns: _Patterns, principal: str, host: str, operation: Operation
) -> list[AclRule]:
    """Return the principal's rules for the host and the operation, on any resource. Implied operations do not count."""
    rules: list[AclRule] = []
    for principal_name in set(_names_in_deny_rules(principal)):
        rules.extend(patterns.rules_of(principal_name))
    return [
        rule
        for rule in rules
        if rule.host in (WILDCARD, host) and rule.operation in (operation, Operation.ALL)
    ]


def _is_covered(rule: AclRule, denied_names: set[str], denied_prefixes: tuple[str, ...]) -> bool:
    """Return whether Deny rules cover every resource that an Allow rule matches, so that the rule grants nothing.

    For example, a denied prefix `orders` covers the allowed prefix `orders-eu`, but not the reverse. The caller handles
    a denied wildcard, so `denied_names` must not contain it.
    """
    if rule.pattern_type is PatternType.LITERAL:
        if rule.resource_name == WILDCARD:
            return False
        if rule.resource_name in denied_names:
            return True
    return rule.resource_name.startswith(denied_prefixes)
