"""What the controller's decisions produce: descriptions of writes to the cluster store, and notices for users.

The functions that decide what to do perform no I/O. They return *actions* (`Create`, `Patch` and `Delete`), and the
*writer* applies those afterwards.

The state may change between a decision and its write. A patch or a deletion therefore carries the object's UID and the
values that the decision relied on, and the store rejects it if they differ. That makes an action harmless if it is applied
late, twice, or by two controllers.

Some decisions rely on the absence of other objects, which no such test can express. The controller learns of objects
through watches, and a watch may lag. Such an action therefore asks the writer to confirm the absence first with a
*consistent list*, a read that reflects all completed writes.

All actions have these fields:

- `priority` orders the actions of a pass.
- `notices` are sent once the write has succeeded. Every pass repeats a decision until then, so sending them earlier would
  repeat them too.
- `owner` is a key in the controller's work queue, usually that of a Topic. The queue orders the writes of one owner and
  delays them after a failure, so one failing Topic does not delay the others. None means that the write belongs to the
  Cluster.
"""

from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Any, Literal, NamedTuple

from strandline_cluster.model import Object, Topic
from strandline_operator.controller.runtime.work_queue import Key


class Priority(IntEnum):
    """The order in which the actions of a pass are applied. Actions of one priority run concurrently."""

    ELECTION = 0  # first, because clients wait for elections
    CHANGE = 1
    # Recording in the ClusterState that a topic is purged must precede the removal of the topic's objects.
    RECORD_PURGE = 2
    REMOVE = 3
    STATUS = 4


@dataclass(frozen=True, slots=True)
class Notice:
    """A message for users: a Kubernetes Event, or a line of `strandline dev`."""

    # `kind` and `name` identify the object that the message is about.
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
    # Set if the decision relies on no other topic having this topic's name. The writer confirms that with a consistent
    # list.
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
    # The ids of brokers that the decision believes to have no replicas. The writer confirms that with a consistent list,
    # and skips the patch if a partition is assigned to one of them.
    unless_assigned: frozenset[int] = frozenset()
    owner: Key | None = None
    # The namespace of a tenant's Topic. Everything else is written in the Cluster's namespace, for which this is empty.
    namespace: str = ""
    # A deleted Topic that the decision believes to have no *heir*: another declared Topic that would take its topic over.
    # The writer confirms that with a consistent list, and skips the patch if there is one.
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
    """The write of a status that differs from the stored one.

    Status writes are rate-limited, because a status has numbers that change all the time. `flips` means that a condition
    changes its value, for example that `Ready` becomes False. Users must see that at once, so such a write is exempt.
    """

    patch: Patch
    flips: bool


Action = Create | Patch | Delete


def permit_during_hold(action: Patch | Delete) -> Patch | Delete:
    """Return a copy of a destructive action that the writer accepts even during a hold.

    During a hold, the Cluster, Topics and Users may still be outdated, and following them could delete data. As a safety
    net, the writer rejects every destructive action that does not have this permission (`rollback.hold_guard`).

    Permit an action only if an outdated Cluster, Topic or User cannot be its cause, and give the reason in a comment.
    """
    return replace(action, is_permitted_during_hold=True)


def target_of(action: Action) -> Key:
    """Return the object that an action writes. The namespace is empty for the Cluster's own."""
    namespace = action.namespace if isinstance(action, Patch) else ""
    return Key(action.kind, namespace, action.name)
