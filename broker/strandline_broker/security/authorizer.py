"""Authorization decisions, by the rules that `strandline_cluster.acl` describes. Pure.

`Authorizer` indexes the rules, so that decisions stay fast with many rules. It is immutable. A change of the rules creates
a new instance, so callers that cache decisions can invalidate them by comparing the instance.

Source: Apache Kafka 4.2, `StandardAuthorizerData`, `Authorizer.authorizeByResourceType`.
"""

from __future__ import annotations

from collections.abc import Iterable

from strandline_broker.security.principals import deny_spellings, spellings
from strandline_cluster.acl import (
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

_Rules = tuple[AclRule, ...]


class _Patterns:
    """The rules of one type of resource, by pattern and then by principal."""

    __slots__ = ("literal", "prefix_lengths", "prefixed")

    def __init__(self) -> None:
        self.literal: dict[str, dict[str, _Rules]] = {}
        self.prefixed: dict[str, dict[str, _Rules]] = {}
        self.prefix_lengths: tuple[int, ...] = ()

    def matching(self, name: str) -> list[dict[str, _Rules]]:
        """Return the rules of every pattern that `name` matches."""
        found = [self.literal[key] for key in {name, WILDCARD} if key in self.literal]
        for length in self.prefix_lengths:
            if length > len(name):
                break
            rules = self.prefixed.get(name[:length])
            if rules is not None:
                found.append(rules)
        return found

    def of(self, principal: str) -> Iterable[AclRule]:
        """Yield the rules for exactly this principal, without those for `User:*`."""
        for patterns in (self.literal, self.prefixed):
            for by_principal in patterns.values():
                yield from by_principal.get(principal, ())


class Authorizer:
    """Authorizes against a fixed set of rules. `allow_if_no_rule` opens resources that no rule's pattern matches."""

    __slots__ = ("_allow_if_no_rule", "_allowed", "_by_type", "_super_users", "rule_count")

    def __init__(
        self, rules: Iterable[AclRule], super_users: Iterable[str] = (), *, allow_if_no_rule: bool = False
    ) -> None:
        self._super_users = frozenset(super_users)
        self._allow_if_no_rule = allow_if_no_rule
        self._by_type = {kind: _Patterns() for kind in ResourceType}
        self.rule_count = 0
        self._allowed = {WILDCARD_PRINCIPAL} if allow_if_no_rule else set()
        for rule in dict.fromkeys(rules):
            self.rule_count += 1
            if rule.permission is Permission.ALLOW:
                self._allowed.add(rule.principal)
            kind = self._by_type[rule.resource_type]
            patterns = kind.literal if rule.pattern_type is PatternType.LITERAL else kind.prefixed
            by_principal = patterns.setdefault(rule.resource_name, {})
            normal = rule if rule.host == WILDCARD else rule._replace(host=normal_host(rule.host))
            by_principal[rule.principal] = (*by_principal.get(rule.principal, ()), normal)
        for kind in self._by_type.values():
            kind.prefix_lengths = tuple(sorted({len(prefix) for prefix in kind.prefixed}))

    def is_super_user(self, principal: str) -> bool:
        """Return whether `principal` is a super user."""
        return not self._super_users.isdisjoint(spellings(principal))

    def allows_anything(self, principal: str) -> bool:
        """Return whether `principal` could have any permission at all."""
        return not self._allowed.isdisjoint(
            (*spellings(principal), WILDCARD_PRINCIPAL)
        ) or self.is_super_user(principal)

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
        allowing = IMPLIED_BY.get(operation, (operation,))
        grantees = (*spellings(principal), WILDCARD_PRINCIPAL)
        allowed = False
        for by_principal in patterns:
            for grantee in (*deny_spellings(principal), WILDCARD_PRINCIPAL):
                for rule in by_principal.get(grantee, ()):
                    if rule.host not in (WILDCARD, host) and (
                        host != WILDCARD or rule.permission is Permission.ALLOW
                    ):
                        continue
                    if rule.permission is Permission.DENY:
                        if rule.operation in (operation, Operation.ALL):
                            return False
                    elif grantee in grantees and (
                        rule.operation in allowing or rule.operation is Operation.ALL
                    ):
                        allowed = True
        return allowed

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
        found = [
            rule
            for grantee in {*deny_spellings(principal), WILDCARD_PRINCIPAL}
            for rule in patterns.of(grantee)
            if rule.host in (WILDCARD, host) and rule.operation in (operation, Operation.ALL)
        ]
        denied = [rule for rule in found if rule.permission is Permission.DENY]
        names = {rule.resource_name for rule in denied if rule.pattern_type is PatternType.LITERAL}
        prefixes = tuple(rule.resource_name for rule in denied if rule.pattern_type is PatternType.PREFIXED)
        if WILDCARD in names:
            return False
        if self._allow_if_no_rule and WILDCARD not in patterns.literal:
            return True
        for rule in found:
            if rule.permission is Permission.DENY or rule.principal not in (
                *spellings(principal),
                WILDCARD_PRINCIPAL,
            ):
                continue
            if rule.pattern_type is PatternType.LITERAL:
                if rule.resource_name == WILDCARD:
                    return True
                if rule.resource_name in names:
                    continue
            if not rule.resource_name.startswith(prefixes):
                return True
        return False
