"""Notices AccessRules and credentials that disappear although Strandline has not removed them (design section 11.9). Pure.

They are never written back, because their deletion may be a revocation. The evidence is only what this process has seen in
the store, so an operator that takes over finds nothing missing and revokes nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from strandline_cluster.model import CLIENT_QUOTAS_MANAGER, CLUSTER, CREATED_BY_KAFKA_ADMIN, AccessRules
from strandline_cluster.user_credentials import (
    CLIENT_KEY_PREFIX,
    SALT_SECRET,
    credentials_secret_name,
    entries_of,
)
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.conditions import first_names, plural
from strandline_operator.controller.user_plans import Plan, Stored

ACCESS_LOST: Final = "AccessLost"
"""The reason of the Events."""
_MAX_DELETED_RULES: Final = 1_000


class AccessMemory:
    """What the passes of one Users' controller have found in the store."""

    def __init__(self, cluster: str) -> None:
        self._cluster = cluster
        self.users_with_rules: frozenset[str] = frozenset()
        """The UIDs of the Users whose AccessRules were stored and should still exist."""
        # The deleted AccessRules of Kafka clients that no pass has checked yet, by name.
        self._deleted_rules: dict[str, AccessRules] = {}
        # The salt secret identifies a Secret, because only a new one gets another.
        self._salt_secret = ""
        self._client_users: list[str] = []

    def note_plans(self, plans: Mapping[str, Plan], stored: Stored) -> None:
        """Update `users_with_rules` after a pass. A pass without plans or without a list shows nothing."""
        if not plans or stored.rules is None:
            return
        uids = set()
        for key, plan in plans.items():
            if plan.user is None:
                continue
            if stored.rules_of(key, plan.user.uid) is not None:
                is_expected = plan.rules is None or bool(plan.rules or plan.quotas)
            else:
                is_expected = plan.problem is not None and plan.user.uid in self.users_with_rules
            if is_expected:
                uids.add(plan.user.uid)
        self.users_with_rules = frozenset(uids)

    def note_deleted_rules(self, rules: AccessRules) -> bool:
        """Record deleted AccessRules. Return whether they had ACLs or quotas of Kafka clients."""
        is_from_clients = rules.managed_by in (CREATED_BY_KAFKA_ADMIN, CLIENT_QUOTAS_MANAGER)
        if not is_from_clients or not (rules.rules or rules.quotas):
            return False
        if len(self._deleted_rules) < _MAX_DELETED_RULES:
            self._deleted_rules[rules.name] = rules
        return True

    def take_notices(
        self, rule_names: frozenset[str] | None, secret: Mapping[str, str] | None
    ) -> list[Notice]:
        """Return an Event for each new loss. The arguments are what a pass has read, or None if the read failed."""
        messages = [*self._take_lost_rules(rule_names), *self._take_lost_users(secret)]
        return [Notice(CLUSTER, self._cluster, ACCESS_LOST, message, warning=True) for message in messages]

    def _take_lost_rules(self, stored_names: frozenset[str] | None) -> Iterator[str]:
        if stored_names is None:
            return
        lost = [rules for name, rules in self._deleted_rules.items() if name not in stored_names]
        self._deleted_rules = {}
        if lost:
            acls, quotas = sum(len(rules.rules) for rules in lost), sum(len(rules.quotas) for rules in lost)
            yield (
                f"the AccessRules {first_names(sorted(rules.name for rules in lost))} were deleted, with "
                f"{plural(acls, 'ACL')} and {plural(quotas, 'quota')} of Kafka clients. Unless that was a revocation, "
                "restore the objects from a backup, or create the ACLs and quotas again"
            )

    def _take_lost_users(self, secret: Mapping[str, str] | None) -> Iterator[str]:
        if secret is None:
            return
        users = [entry.name for key, entry in entries_of(secret).items() if key.startswith(CLIENT_KEY_PREFIX)]
        is_replaced = secret.get(SALT_SECRET, "") != self._salt_secret
        lost = sorted(set(self._client_users).difference(users)) if is_replaced else []
        self._salt_secret, self._client_users = secret.get(SALT_SECRET, ""), users
        if lost:
            yield (
                f"the Secret {credentials_secret_name(self._cluster)} was deleted, so these users of Kafka clients cannot "
                f"log in: {first_names(lost)}. Unless that was a revocation, restore the Secret from a backup, or create "
                "the users again"
            )
