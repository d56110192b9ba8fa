"""The results of decisions: writes to the cluster store, and notices for users.

Every write carries the UID and the fields that it was decided from, so it is harmless if it is applied late, twice, or by
two controllers. Notices are sent only after their write succeeds, because decisions repeat.

The *owner* of a write is a key in the work queue, usually that of a Topic. The queue orders the owner's writes, and delays
them after a failure. A write without an owner belongs to the Cluster.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Any, Literal, NamedTuple

from strandline_cluster.model import Object, Topic
from strandline_operator.controller.runtime.work_queue import Key


class Priority(IntEnum):
    """The order in which the actions of a pass are applied. Actions of one priority run concurrently."""

    ELECTION = 0  # first, because clients wait for elections
    CHANGE = 1
    RECORD_PURGE = 2  # before anything is deleted
    REMOVE = 3
    STATUS = 4


@dataclass(frozen=True, slots=True)
class Notice:
    """A message for users: a Kubernetes Event, or a line of `strandline dev`."""

    kind: str
    name: str
    reason: str
    message: str
    warning: bool = False
    # The namespace of a tenant's Topic. Empty for the objects in the Cluster's namespace.
    namespace: str = ""


@dataclass(frozen=True, slots=True)
class Create:
    """Create an object. If it already exists, another controller made the same decision."""

    kind: str
    object: Object
    priority: Priority = Priority.CHANGE
    # The decision relies on the topic name being free, so the writer confirms that with a consistent list.
    needs_fresh_list: bool = False
    notices: tuple[Notice, ...] = ()
    owner: Key | None = None

    @property
    def name(self) -> str:
        """The name of the object."""
        return str(self.object["metadata"]["name"])


@dataclass(frozen=True, slots=True)
class Patch:
    """Change an object if its UID and the tested fields are unchanged."""

    kind: str
    name: str
    uid: str
    # Each test is a JSON pointer, and the value that the field must still have.
    tests: tuple[tuple[str, Any], ...]
    # The operations of a JSON Patch (RFC 6902).
    operations: tuple[dict[str, Any], ...]
    subresource: Literal["status"] | None = None
    priority: Priority = Priority.CHANGE
    notices: tuple[Notice, ...] = ()
    # The decision relies on these brokers having no replicas, so the writer confirms that with a consistent list.
    unless_assigned: frozenset[int] = frozenset()
    owner: Key | None = None
    # The namespace of a tenant's Topic. Everything else is written in the Cluster's namespace, for which this is empty.
    namespace: str = ""
    # The decision relies on this deleted Topic having no heir, so the writer confirms that with a consistent list.
    unless_heir_of: Topic | None = None
    # The patch may be written during a hold even if it is destructive. See `permit_during_hold`.
    is_permitted_during_hold: bool = False


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete an object if its UID and the tested fields are unchanged."""

    kind: str
    name: str
    uid: str
    tests: tuple[tuple[str, Any], ...] = ()
    priority: Priority = Priority.REMOVE
    notices: tuple[Notice, ...] = ()
    owner: Key | None = None
    # The object may be deleted during a hold. See `permit_during_hold`.
    is_permitted_during_hold: bool = False


class StatusWrite(NamedTuple):
    """A status that differs from the stored one. If a condition `flips`, the write is not rate-limited."""

    patch: Patch
    flips: bool


Action = Create | Patch | Delete


def permit_during_hold(action: Patch | Delete) -> Patch | Delete:
    """Return a copy of a destructive action that the writer accepts during a hold (`rollback.hold_guard`).

    Permit an action only if an outdated Cluster, Topic or User cannot be its cause, and give the reason in a comment.
    """
    return replace(action, is_permitted_during_hold=True)


def target_of(action: Action) -> Key:
    """Return the object that an action writes. The namespace is empty for the Cluster's own."""
    namespace = action.namespace if isinstance(action, Patch) else ""
    return Key(action.kind, namespace, action.name)
