"""Notices AccessRules that disappear although Strandline has not removed them. It does no I/O.

An AccessRules object stores the ACLs and quotas that the brokers enforce. If such an object is deleted by mistake,
clients lose their permissions or their limits. The controller of Users keeps an `AccessMemory` for two purposes:

    - It remembers the AccessRules of each User, so that a later pass can tell lost rules from rules that never existed.
    - It warns with an Event when AccessRules that Kafka clients created are deleted, because no manifest restores those.

This memory ends with the process. `last_valid` and `client_users` keep evidence that outlasts a restart, for invalid
Users and for the users that Kafka clients created. See docs/design/cluster.md#lost-objects.
"""

from collections.abc import Mapping
from typing import Final

from strandline_cluster.model import CLIENT_QUOTAS_MANAGER, CLUSTER, CREATED_BY_KAFKA_ADMIN, AccessRules
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import first_names, plural
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.users.last_valid import LastValid
from strandline_operator.controller.users.user_plans import Plan, Stored

# Limits the memory that a mass deletion takes between two passes. The Event omits further deletions.
_MAX_DELETED_RULES: Final = 1_000


class AccessMemory:
    """What the passes of one Users' controller have found in the store."""

    def __init__(self, cluster: str) -> None:
        self._cluster = cluster
        self.seen_rules: dict[str, LastValid | None] = {}
        """The AccessRules that were stored and should still exist, by the UID of their User. None if it has none."""
        # The deleted AccessRules of Kafka clients that no pass has checked yet, by name.
        self._deleted_rules: dict[str, AccessRules] = {}

    def note_plans(self, plans: Mapping[str, Plan], stored: Stored) -> None:
        """Update `seen_rules` after a pass. A pass without plans or without a list of AccessRules changes nothing."""
        if not plans or stored.rules is None:
            return
        rules_by_uid: dict[str, LastValid | None] = {}
        for key, plan in plans.items():
            if plan.user is None:
                continue  # The User is gone, so its AccessRules are expected to disappear.
            uid = plan.user.uid
            rules = stored.rules_of(key, uid)
            # A plan whose `rules` is None keeps the stored rules, so those must continue to exist.
            needs_rules = plan.rules is None or bool(plan.rules or plan.quotas)
            if not needs_rules:
                rules_by_uid[uid] = plan.last_valid
            elif rules is not None:
                rules_by_uid[uid] = rules.last_valid()
            else:  # The AccessRules should exist, but their write has failed.
                rules_by_uid[uid] = plan.last_valid or self.seen_rules.get(uid)
        self.seen_rules = rules_by_uid

    def note_deleted_rules(self, rules: AccessRules) -> bool:
        """Record deleted AccessRules. Return whether they had ACLs or quotas of Kafka clients."""
        is_from_clients = rules.managed_by in (CREATED_BY_KAFKA_ADMIN, CLIENT_QUOTAS_MANAGER)
        if not is_from_clients or not (rules.rules or rules.quotas):
            return False
        if len(self._deleted_rules) < _MAX_DELETED_RULES:
            self._deleted_rules[rules.name] = rules
        return True

    def take_notices(self, stored_names: frozenset[str]) -> list[Notice]:
        """Forget the recorded deletions. Return an Event for those AccessRules that are still not in `stored_names`."""
        lost = [rules for name, rules in self._deleted_rules.items() if name not in stored_names]
        self._deleted_rules = {}
        if not lost:
            return []
        acl_count = sum(len(rules.rules) for rules in lost)
        quota_count = sum(len(rules.quotas) for rules in lost)
        message = (
            f"the AccessRules {first_names(sorted(rules.name for rules in lost))} were deleted, with "
            f"{plural(acl_count, 'ACL')} and {plural(quota_count, 'quota')} of Kafka clients. Unless that was a "
            "revocation, restore the objects from a backup, or create the ACLs and quotas again"
        )
        return [Notice(CLUSTER, self._cluster, Reason.ACCESS_LOST.value, message, warning=True)]
