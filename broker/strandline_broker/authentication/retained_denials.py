"""Keeps a deleted User's Deny rules in effect for as long as this broker may accept its password.

The operator revokes the password first. But a broker watches the rules, whereas it must request the passwords, so it can
learn of the two changes in the opposite order. A removed Deny rule is therefore *retained* until the broker has finished
a read of the passwords that began after the removal. The module does no I/O.
"""

from typing import TYPE_CHECKING

from strandline_cluster.access.acl import AclRule, Permission
from strandline_cluster.model import MAX_RULES, USER, AccessRules

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Sequence

    from strandline_cluster.views.cache import Change


class RetainedDenials:
    """The retained rules of one broker. `enforce` is called with all of them whenever they change."""

    def __init__(self, enforce: Callable[[Sequence[AclRule]], None]) -> None:
        self._enforce = enforce
        self.removal_count = 0
        """The number of rules that were ever retained. It orders the removals and the reads."""
        # By principal, its last `MAX_RULES` removed rules, each with the `removal_count` after its removal.
        self._rules: dict[str, dict[AclRule, int]] = {}

    def retain(self, change: Change, usernames: Container[str]) -> None:
        """Retain the Deny rules that a change takes from a User, if `usernames` shows that it has a password."""
        old, new = change.old, change.new
        if not isinstance(old, AccessRules) or not old.managed_by.startswith(f"{USER}/"):
            return
        remaining = set(new.rules) if isinstance(new, AccessRules) else set()
        for rule in old.rules:
            has_password = rule.principal.removeprefix("User:") in usernames
            if rule.permission is Permission.DENY and has_password and rule not in remaining:
                self._add(rule)
        if self._rules:
            self._publish()

    def release(self, removal_count: int) -> None:
        """Drop the rules that were removed before a read of the passwords, which began at `removal_count`."""
        if not self._rules:
            return
        for principal in list(self._rules):
            later = {
                rule: count for rule, count in self._rules.pop(principal).items() if count > removal_count
            }
            if later:
                self._rules[principal] = later
        self._publish()

    def _add(self, rule: AclRule) -> None:
        self.removal_count += 1
        counts = self._rules.setdefault(rule.principal, {})
        counts[rule] = self.removal_count
        if len(counts) > MAX_RULES:
            del counts[min(counts, key=counts.__getitem__)]

    def _publish(self) -> None:
        self._enforce([rule for rules in self._rules.values() for rule in rules])
