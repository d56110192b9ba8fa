"""The contract of the cluster store, which holds all cluster metadata.

`SqliteStore` (embedded) and `KubernetesStore` implement it, and `tests/harness/cluster/store_contract.py` tests both.
Objects are Kubernetes-shaped JSON values (`model.Object`). A store keeps copies, so callers own both their arguments and
the results.

These rules apply to every operation:

- **Linearizable.** A read returns the newest state. A completed write is visible to every later read and watch.
- **Unknown outcomes.** After `Unavailable` or cancellation, a write may or may not have happened. Read and decide again
  instead of repeating the write.
- **No garbage collection.** `ownerReferences` are stored but have no effect. A caller that deletes an owner must also
  delete its dependents.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Literal, NamedTuple, Protocol, TypeVar, runtime_checkable

from strandline_cluster.backoff import Backoff
from strandline_cluster.model import Object

_Result = TypeVar("_Result")

# (JSON pointer, expected value). None matches null and also a last reference token that does not exist.
Test = tuple[str, Any]
# One JSON patch operation (RFC 6902): {"op": "add" | "replace" | "remove" | "test", "path": ..., "value": ...}
Operation = dict[str, Any]
Subresource = Literal["status"]
# (key, value)
Label = tuple[str, str]


class StoreError(Exception):
    """Base class of all expected cluster store errors."""


class NotFound(StoreError):  # noqa: N818 - named like the API server's reasons
    """There is no object of that kind and name."""


class AlreadyExists(StoreError):  # noqa: N818 - named like the API server's reasons
    """`create`: an object of that kind and name exists, perhaps one whose deletion waits for finalizers."""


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
    """`watch`: the history after that version is no longer kept. List again and compare."""


class Unavailable(StoreError):  # noqa: N818 - named like the API server's reasons
    """The store is unreachable or overloaded.

    The outcome of a write is unknown. Retry later, with jitter. If `denied` is set, nothing was written, because a
    permission is missing or a policy forbids the write, and an administrator must intervene.
    """

    denied = False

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
    """One change.

    `object` is the state after it; for DELETED the last state, with the version of the deletion.
    """

    type: EventType
    object: Object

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

    def watch(self, kind: str, version: str) -> AsyncGenerator[Event, None]:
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
    """A `ClusterStore` that receives its lists in pages."""

    async def list_converted(
        self, kind: str, convert: Callable[[Object], _Result]
    ) -> tuple[list[_Result], str]:
        """Like `ClusterStore.list`, but convert each object on arrival, and let other tasks run in between.

        The objects are never all in memory. A list may restart, so `convert` must have no effects.
        """
        ...


async def retry_on_conflict(
    attempt: Callable[[], Awaitable[_Result]],
    *,
    changed: tuple[type[StoreError], ...] = (Conflict,),
    attempts: int = 10,
    backoff: Backoff | None = None,
) -> _Result:
    """Run a read-modify-write `attempt`, retrying while other writers win the race, and return its result.

    `changed` lists the errors that indicate a concurrent change. The error of the last attempt propagates to the caller.
    """
    for _ in range(attempts - 1):
        try:
            return await attempt()
        except changed:
            if backoff is not None:
                await asyncio.sleep(backoff.next_s())
    return await attempt()
