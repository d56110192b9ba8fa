"""Recognizes a renamed User, so that its clients keep their access during the rename. The module does no I/O.

Kubernetes cannot rename an object. A deployment tool therefore creates a second User with the same username, and then
deletes the first. If the operator revoked the old User before it applied the new one, brokers would reject requests in
between, and Java clients treat that as fatal.

The new User is the *heir* of the old one if both declare the same access in the same namespace, and the old one is ready.
There is then nothing to revoke, and `user_writes` passes the stored credential and ACLs to the heir. A User with a
generated password has no heir, because that password is deleted with the User.

Revocations wait at most half a second for that handover.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from strandline_cluster.access.user_credentials import UserEntry
from strandline_cluster.model import User
from strandline_cluster.model.declaration import is_tracked_by_argo_cd
from strandline_cluster.reports.reasons import Effect, Reason
from strandline_operator.controller.status.conditions import Problem
from strandline_operator.controller.users.user_plans import (
    Plan,
    Stored,
    credential_source,
    password_version,
)

_WAITING_HEIR: Final = "this User takes over when that one is deleted"


class Handover(NamedTuple):
    """A deleted User and its heir."""

    old_key: str
    heir_key: str
    heir: User
    credential: UserEntry | None
    """The deleted User's credential, or None if it has no password."""

    def credential_changes(self, entries: Mapping[str, UserEntry]) -> dict[str, UserEntry | None]:
        """Return the changes that move the credential to the heir, or none if the credential has changed in `entries`."""
        if self.credential is None or entries.get(self.old_key) != self.credential:
            return {}
        source = credential_source(self.heir, password_version(self.credential))
        return {self.old_key: None, self.heir_key: replace(self.credential, source=source)}


def find_handovers(
    plans: Mapping[str, Plan], previous: Mapping[str, Plan], stored: Stored
) -> Iterator[Handover]:
    """Yield the Users that were deleted since the `previous` plans and have an heir."""
    if stored.rules is None:
        return
    holders = _applied_users(plans)
    for old_key, old in _applied_users(previous).values():
        is_deleted = old_key in plans and plans[old_key].user is None and plans[old_key].narrows is None
        if not is_deleted or old.username not in holders:
            continue
        key, user = holders[old.username]
        old_rules = stored.rules_of(old_key, old.uid)
        # Equal specs can yield different ACLs if a tenant's shares have changed. New ACLs must wait for revocations.
        has_same_rules = plans[key].rules == (old_rules.enforced.rules if old_rules is not None else ())
        if has_same_rules and _is_heir(user, old) and not _has_stored_state(key, stored):
            yield Handover(old_key, key, user, stored.credential_of(old_key, old.uid))


def report_waiting_heirs(plans: dict[str, Plan], stored: Stored) -> None:
    """Reduce the conflict of an heir to a warning if Argo CD tracks both Users. This changes `plans` in place.

    With `PruneLast=true`, Argo CD deletes the old User only once the new one is healthy.
    """
    holders = _applied_users(plans)
    for key, plan in plans.items():
        user = plan.user
        has_conflict = plan.problem is not None and plan.problem.reason is Reason.RESOURCE_CONFLICT
        if user is None or not has_conflict or user.username not in holders:
            continue
        old = holders[user.username].user
        is_tracked_pair = is_tracked_by_argo_cd(user.meta) and is_tracked_by_argo_cd(old.meta)
        if is_tracked_pair and _is_heir(user, old) and not _has_stored_state(key, stored):
            message = f"the name {user.username} belongs to User {old.name}, which has the same settings; {_WAITING_HEIR}"
            plans[key] = replace(plan, problem=Problem(Reason.RESOURCE_CONFLICT, message, Effect.WARNING))


def is_reported_as_waiting(user: User) -> bool:
    """Return whether a User's status is that of a waiting heir, which is ready only because the old User has the access."""
    conditions = user.status.get("conditions") or ()
    return any(_WAITING_HEIR in entry.get("message", "") for entry in conditions)


class _AppliedUser(NamedTuple):
    key: str
    user: User


def _applied_users(plans: Mapping[str, Plan]) -> dict[str, _AppliedUser]:
    """Return the Users whose plans follow their specs, by username."""
    return {
        plan.user.username: _AppliedUser(key, plan.user)
        for key, plan in plans.items()
        if plan.user is not None and plan.problem is None
    }


def _is_heir(user: User, old: User) -> bool:
    if user.has_password and user.password_source is None:
        return False
    has_same_spec = replace(user, meta=old.meta, status=old.status) == old
    return has_same_spec and user.meta.namespace == old.meta.namespace and _is_ready(old)


def _is_ready(user: User) -> bool:
    """Return whether a User's current spec is in effect. Otherwise its credential may be that of an earlier password."""
    if user.status.get("observedGeneration") != user.meta.generation:
        return False
    conditions = user.status.get("conditions") or ()
    return any((entry.get("type"), entry.get("status")) == ("Ready", "True") for entry in conditions)


def _has_stored_state(key: str, stored: Stored) -> bool:
    return key in (stored.credentials or {}) or key in (stored.rules or {})
