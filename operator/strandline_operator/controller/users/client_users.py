"""Detects and reports the loss of the users that Kafka clients have created. The module does no I/O.

A SCRAM user that was created through Kafka's admin API has no User object, and exists only in the cluster's credentials
Secret. If that Secret is deleted, the operator does not recreate the user, because the deletion may be a deliberate
revocation.

To notice a loss even after a restart, the operator lists these users in an annotation of the ClusterState, and compares
the list with the Secret. The Cluster reports `AccessLost` until the users exist again, or until an administrator accepts
the loss. See docs/design/cluster.md#lost-objects.
"""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from strandline_cluster.access.user_credentials import (
    CLIENT_KEY_PREFIX,
    SALT_SECRET,
    credentials_secret_name,
    entries_of,
)
from strandline_cluster.lifecycle.recovery import is_accepted
from strandline_cluster.model import ANNOTATION_ACCEPT, MALFORMED, Cluster, ClusterState
from strandline_cluster.reports.reasons import Reason
from strandline_operator.controller.status.conditions import Problem

MAX_NAMES: Final = 50
"""The number of users that a list names. Every broker watches the ClusterState, so the annotation must stay small."""
_NAMES_IN_MESSAGE: Final = 10


@dataclass(frozen=True, slots=True)
class UserList:
    """Users that one Secret has or had."""

    secret: str = ""
    """A digest of the salt secret, which identifies a Secret and the backups of that Secret."""
    names: tuple[str, ...] = ()
    unnamed: int = 0
    """The number of users beyond `MAX_NAMES`."""
    incident: str = ""
    """For lost users, the name under which an administrator accepts the loss."""

    @classmethod
    def of(cls, secret: str, names: set[str], unnamed: int = 0) -> UserList:
        """Return a list with the first `MAX_NAMES` of these names."""
        listed = tuple(sorted(names)[:MAX_NAMES])
        return cls(secret, listed, unnamed + len(names) - len(listed))

    @classmethod
    def from_object(cls, obj: Mapping[str, Any]) -> UserList:
        """Read one list of the annotation. Raises `MALFORMED`."""
        return cls(
            secret=str(obj["secret"]),
            names=tuple(map(str, obj["names"])),
            unnamed=int(obj["unnamed"]),
            incident=str(obj["incident"]),
        )

    @property
    def count(self) -> int:
        """The number of users."""
        return len(self.names) + self.unnamed


@dataclass(frozen=True, slots=True)
class ClientUsers:
    """The value of the annotation."""

    seen: UserList = UserList()
    """The users in the Secret at the last pass."""
    lost: UserList = UserList()
    """The users that disappeared with an earlier Secret, and that are still missing."""

    @classmethod
    def parse(cls, text: str) -> ClientUsers:
        """Read the annotation. An empty or malformed one lists no users."""
        try:
            parts = json.loads(text)
            seen = UserList.from_object(parts["seen"])
            lost = UserList.from_object(parts["lost"])
        except MALFORMED:
            return cls()
        return cls(seen, lost)

    def to_annotation(self) -> str:
        """Return the annotation, which is empty for a cluster without such users."""
        if not self.seen.count and not self.lost.count:
            return ""
        return json.dumps(asdict(self), separators=(",", ":"))


def next_client_users(state: ClusterState, cluster: Cluster, secret_data: Mapping[str, str]) -> ClientUsers:
    """Compare the recorded users with the Secret's `data`, which is empty if the Secret is missing."""
    recorded = ClientUsers.parse(state.client_users)
    entries = entries_of(secret_data)
    secret = _digest(secret_data.get(SALT_SECRET, ""))
    existing_names = {entry.name for entry in entries.values()}
    client_names = {entry.name for key, entry in entries.items() if key.startswith(CLIENT_KEY_PREFIX)}
    seen = UserList.of(secret, client_names)
    lost = UserList() if is_accepted(cluster, recorded.lost.incident) else recorded.lost
    # Within one Secret, a user disappears only because a client has removed it.
    is_secret_replaced = recorded.seen.secret != secret
    missing = set(recorded.seen.names) - existing_names
    if is_secret_replaced and (missing or recorded.seen.unnamed):
        old_and_new = UserList.of(
            recorded.seen.secret, missing.union(lost.names), recorded.seen.unnamed + lost.unnamed
        )
        # The version makes the name unique, so that an earlier acceptance cannot hide this loss.
        lost = replace(old_and_new, incident=f"lost-users-{_digest(state.uid + state.resource_version)}")
    # A named user is back when it has a credential again. The unnamed ones are back only if their Secret is restored.
    lost = replace(
        lost,
        names=tuple(name for name in lost.names if name not in existing_names),
        unnamed=0 if lost.secret == secret else lost.unnamed,
    )
    return ClientUsers(seen, lost if lost.count else UserList())


def describe_loss(cluster_name: str, lost: UserList) -> str:
    """Return the message of the Event and of the condition."""
    shown = lost.names[:_NAMES_IN_MESSAGE]
    names = ", ".join(shown)
    other_count = lost.count - len(shown)
    if not shown and other_count:
        names = f"up to {other_count} users"
    elif other_count:
        names += f" and up to {other_count} more"
    return (
        f"the Secret {credentials_secret_name(cluster_name)} was deleted, so these users of Kafka clients cannot log in: "
        f"{names}. Restore the Secret from a backup, or create the users again. If that was a revocation, annotate the "
        f"Cluster with {ANNOTATION_ACCEPT}={lost.incident}"
    )


def lost_user_problems(state: ClusterState | None) -> list[Problem]:
    """Return the Cluster's problem with lost users, if it has one."""
    if state is None or not state.client_users:
        return []
    lost = ClientUsers.parse(state.client_users).lost
    return [Problem(Reason.ACCESS_LOST, describe_loss(state.cluster, lost))] if lost.count else []


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:12]
