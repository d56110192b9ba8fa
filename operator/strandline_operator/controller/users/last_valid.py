"""Keeps a copy of a User's last valid ACLs and quota, in case they are lost while its spec is invalid.

Brokers read a User's ACLs and quota from its AccessRules object. If that object is deleted while the spec is invalid,
the operator cannot rebuild it. A client with a certificate or a token could still log in, because the operator cannot
revoke those, and would then be free of its Deny rules and its quota.

The operator therefore keeps a copy in memory and in the User's status, and writes back the *restrictions*: the Deny
rules and the quota. Allow rules are never written back, because the deletion may have been meant to revoke them
(docs/design/cluster.md#lost-objects). The module does no I/O.

A tenant may be able to write the User's status, so that copy applies only within the tenant's prefixes and
`limits.users`.
"""

from typing import Any, Final, NamedTuple

from strandline_cluster.access import acl, tenancy
from strandline_cluster.access.acl import AclRule, Permission
from strandline_cluster.access.quotas import Quota
from strandline_cluster.model import MALFORMED, MAX_RULES, User

STATUS_FIELD: Final = "lastValid"


class LastValid(NamedTuple):
    """The content of a User's AccessRules, without the group configs."""

    username: str
    rules: tuple[AclRule, ...]
    quotas: tuple[Quota, ...]

    @classmethod
    def from_status(cls, user: User) -> LastValid | None:
        """Return the copy in a User's status, or None if it is missing or malformed."""
        try:
            copy = user.status[STATUS_FIELD]
            username = copy["username"]
            rules = tuple(AclRule.from_object(rule) for rule in copy["rules"][:MAX_RULES])
            quotas = tuple(Quota.from_object(quota) for quota in copy["quotas"])
        except MALFORMED:
            return None
        return cls(username, rules, quotas) if isinstance(username, str) and username else None

    def to_status(self) -> dict[str, Any]:
        """Return the value of the status field."""
        return {
            "username": self.username,
            "rules": [rule.to_object() for rule in self.rules],
            "quotas": [quota.to_object() for quota in self.quotas],
        }

    def within(self, confinement: tenancy.Confinement) -> LastValid | None:
        """Return the part that a tenant's User could have declared, or None if the username is not the tenant's."""
        if tenancy.identity_rejection(confinement, self.username):
            return None
        rules = tuple(rule for rule in self.rules if not tenancy.rule_rejection(confinement, rule))
        return self._replace(rules=rules)

    def restrictions(self) -> LastValid:
        """Return the part that is safe to write back, because it grants nothing and restricts no other user.

        With `allowEveryoneIfNoAclFound`, a resource without any rule is open to all clients. Every rule other than this
        user's Deny rules is therefore replaced by a placeholder, which grants nothing but keeps the resource closed.
        """
        principal = f"User:{self.username}"
        rules = []
        for rule in self.rules:
            denies_this_user = rule.permission is Permission.DENY and rule.principal == principal
            rules.append(rule if denies_this_user else acl.placeholder(rule))
        distinct_rules = tuple(dict.fromkeys(rules))
        quotas = [quota for quota in self.quotas if quota.entity.user == self.username]
        return LastValid(self.username, distinct_rules, tuple(quotas[:1]))
