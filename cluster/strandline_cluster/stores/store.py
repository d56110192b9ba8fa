"""The interface of the cluster store, the database that holds all cluster metadata.

Brokers and the operator coordinate through small objects, such as the brokers' Leases and the state of each topic's
partitions. On Kubernetes, the API server stores these objects (`KubernetesStore`). Without Kubernetes, one SQLite file does
(`SqliteStore`). All other code uses the `ClusterStore` protocol of this module, and
`tests/harness/cluster/store_contract.py` checks that both implementations behave alike.

An object is a JSON value in Kubernetes' shape (`model.Object`), and is identified by its kind and name. A store keeps its
own copies, so a caller may modify its arguments and the results afterwards.

The store has no locks. A writer uses compare-and-swap instead:

1. The writer reads the object and decides what to change.
2. It calls `ClusterStore.patch_if` with the change, and with a *test* for each field on which the decision relied. A test
   is the field's path and the value that the writer read.
3. If another writer has changed a tested field, the store writes nothing and raises `Conflict`. The writer then starts
   again at step 1, which `retry_on_conflict` automates.

These rules apply to every operation:

- **Linearizable.** A read returns the newest state. A completed write is visible to every later read and watch.
- **Unknown outcomes.** After `Unavailable` or cancellation, a write may or may not have happened. Read and decide again
  instead of repeating the write.
- **No garbage collection.** `ownerReferences` are stored but have no effect. A caller that deletes an owner must also
  delete its dependents.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Literal, NamedTuple, Protocol, runtime_checkable

from strandline_cluster.model import Object
from strandline_cluster.network.backoff import Backoff

Test = tuple[str, Any]
"""A condition of a write: a JSON pointer and the value that is expected there, such as `("/spec/replicas", 3)`.

An expected None matches null. It also matches a missing field, provided that the field's parent exists.
"""
Operation = dict[str, Any]
"""One JSON patch operation (RFC 6902), such as `{"op": "replace", "path": "/spec/replicas", "value": 5}`."""
Subresource = Literal["status"]
"""A part of an object that Kubernetes writes separately from the rest. Only the status is used here."""
Label = tuple[str, str]
"""The key and the value of a Kubernetes label."""


class StoreError(Exception):
    """Base class of all expected cluster store errors."""


class NotFound(StoreError):  # noqa: N818 - named like the API server's reasons
    """There is no object of that kind and name."""


class AlreadyExists(StoreError):  # noqa: N818 - named like the API server's reasons
    """`create` found an object of that kind and name.

    This includes an object that was deleted, but still exists because its finalizers have not been removed.
    """


class Difference(NamedTuple):
    """A failed test, with the expected and the actual value at the JSON pointer. None means that the value is missing."""

    pointer: str
    expected: Any
    actual: Any


class Conflict(StoreError):  # noqa: N818 - named like the API server's reasons
    """The object's UID or a tested field changed since the caller read it. Read it and decide again."""

    def __init__(self, kind: str, name: str, differences: Sequence[Difference]) -> None:
        super().__init__(kind, name, tuple(differences))
        self.kind = kind
        self.name = name
        self.differences = tuple(differences)

    def __str__(self) -> str:
        if not self.differences:
            return f"{self.kind} {self.name} changed"
        details = "; ".join(
            f"{difference.pointer} is {difference.actual!r}, not {difference.expected!r}"
            for difference in self.differences
        )
        return f"{self.kind} {self.name} changed: {details}"


class Invalid(StoreError):  # noqa: N818 - named like the API server's reasons
    """The object would violate its schema or a rule. The message is meant for the user, and retrying cannot help."""


class Gone(StoreError):  # noqa: N818 - named like the API server's reasons
    """The store no longer has the changes after the version from which a watch should start.

    The caller must list the objects again, and compare them with its own copies to find out what it has missed.
    """


class Unavailable(StoreError):  # noqa: N818 - named like the API server's reasons
    """The store is unreachable or overloaded, or it denied the request.

    The outcome of a write is unknown, unless `denied` is set. Retry later, with jitter. `retry_after_s` is the delay that
    the server asked for, or None if it named none.
    """

    denied = False
    """Set by a subclass if a permission is missing or a policy forbids the write.

    Nothing was written in that case, and retries fail until an administrator intervenes.
    """

    def __init__(self, message: str, *, retry_after_s: float | None = None) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class EventType(StrEnum):
    """What happened to a watched object."""

    ADDED = "ADDED"
    MODIFIED = "MODIFIED"
    DELETED = "DELETED"


@dataclass(frozen=True, slots=True)
class Event:
    """One change of one object, as a watch delivers it."""

    type: EventType
    object: Object
    """The object after the change. For DELETED, this is its last state, with the version of the deletion."""

    @property
    def version(self) -> str:
        """The version to resume a watch from."""
        version: str = self.object["metadata"]["resourceVersion"]
        return version


class Validator(Protocol):
    """Checks an object before it is stored, as the API server checks a custom resource against its CRD."""

    def __call__(self, kind: str, obj: Object, old: Object | None) -> None:
        """Raise Invalid if `obj` may not be stored in place of `old` (None: on create).

        May fill in defaults in `obj` itself. Runs inside the write's transaction: it must be quick and pure.
        """
        ...


class ClusterStore(Protocol):
    """Reads, watches and conditional writes of small versioned objects.

    `kind` is one of `model.KINDS`. The server sets these metadata fields regardless of the caller's values: `uid` (never
    reused, even for the same name), `resourceVersion` (a decimal number that increases with every change of the kind),
    `creationTimestamp`, `deletionTimestamp` and, if the kind has it, `generation`. The generation starts at 1 and increases
    with every change outside metadata and status.
    """

    async def get(self, kind: str, name: str) -> Object:
        """Return the object. Raises NotFound, Unavailable."""
        ...

    async def list(self, kind: str, label: Label | None = None) -> tuple[list[Object], str]:
        """Return all objects of a kind, or those with this label, ordered by name, and the version to watch from.

        Raises Unavailable.
        """
        ...

    def watch(self, kind: str, version: str) -> AsyncGenerator[Event]:
        """Yield every change of a kind after `version`, which comes from a list or an event, in order and without gaps.

        All watchers see the events of one kind in the same order. There is no order across kinds. The generator may end at
        any time, and the caller then resumes from the last event's version. Close it with `aclose` when done.

        Raises Unavailable, and Gone if the history does not include `version`. However, an API server whose etcd was
        restored from a backup lets a watch from a future version hang, so callers must also relist periodically.
        """
        ...

    async def create(self, kind: str, obj: Object) -> Object:
        """Store a new object and return it as stored.

        `status` is dropped where it is a subresource. Raises AlreadyExists, Invalid (bad name, another kind,
        a resourceVersion, a schema violation), Unavailable.
        """
        ...

    async def patch_if(
        self,
        kind: str,
        name: str,
        *,
        uid: str,
        tests: Sequence[Test],
        operations: Sequence[Operation],
        subresource: Subresource | None = None,
    ) -> Object:
        """Atomically apply a JSON patch if the UID matches and all tests pass, and return the stored object.

        `tests` are evaluated against the whole object, including its status. A `replace` of a missing member may be
        rejected or may add it, so use `add` for members that may be missing. With `subresource="status"` only `status`
        changes. Otherwise a status subresource stays unchanged. A patch that changes nothing causes no write and no event.
        Once an object is marked for deletion, finalizers cannot be added, and removing the last one deletes the object.

        Raises NotFound, Conflict (with the differences), Invalid (an operation cannot be applied, or the result violates a
        rule), Unavailable.
        """
        ...

    async def delete_if(self, kind: str, name: str, *, uid: str, tests: Sequence[Test] = ()) -> None:
        """Delete the object if the UID matches and all tests pass.

        An object with finalizers is only marked with `metadata.deletionTimestamp`, and deleting it again has no effect.
        Raises NotFound, Conflict, Unavailable.
        """
        ...

    async def close(self) -> None:
        """Release connections and threads, and end running watches. Later calls raise Unavailable."""
        ...


@runtime_checkable
class PagedStore(Protocol):
    """An optional capability of a `ClusterStore` that receives its lists in pages.

    The JSON of a large cluster needs much memory, and parsing it all at once would block the event loop. A caller that only
    needs the parsed objects checks for this protocol with `isinstance`, and prefers `list_converted` to `list`.
    """

    async def list_converted[Result](
        self, kind: str, convert: Callable[[Object], Result]
    ) -> tuple[list[Result], str]:
        """Like `ClusterStore.list`, but return the result of `convert` for each object.

        Objects are converted as they arrive, so their JSON is never all in memory, and other tasks can run in between. The
        list may have to start again and convert an object twice, so `convert` must have no side effects.
        """
        ...


async def retry_on_conflict[Result](
    attempt: Callable[[], Awaitable[Result]],
    *,
    changed: tuple[type[StoreError], ...] = (Conflict,),
    attempts: int = 10,
    backoff: Backoff | None = None,
) -> Result:
    """Call `attempt` until no other writer interferes with it, at most `attempts` times, and return its result.

    `attempt` must read, decide and write, so that each retry starts from the current state. `changed` lists the errors that
    mean that another writer was faster. For example, a caller that creates a missing object adds AlreadyExists. Any other
    error, and any error of the last attempt, propagates. Without `backoff`, retries follow immediately.
    """
    for _ in range(attempts - 1):
        try:
            return await attempt()
        except changed:
            if backoff is not None:
                await asyncio.sleep(backoff.next_s())
    return await attempt()
