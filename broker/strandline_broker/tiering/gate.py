"""The gate through which a broker uses its bucket. Reads always pass, and writes only if the cluster owns the bucket.

`stamps.BucketStamps` decides that (design 11.7). To the writers, a shut gate looks like a bucket that denies writes, so
they need no code of their own for it.

An owner may still have to wait before it removes objects (`removals`). The gate then defers each deletion. Every writer
tolerates that, because any request to the bucket may land late.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

from strandline_tiered.formats.keys import PageName, SegmentName, parse_key
from strandline_tiered.protocol.newest_objects import MAX_DELETE
from strandline_tiered.stores.object_store import Rejected

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence
    from uuid import UUID

    from strandline_tiered.stores.object_store import Content, ObjectInfo, ObjectStore

MAX_DEFERRED: Final = 10_000
"""The limit of deferred deletions. Further objects are left to the next collection, sweep or scrub that lists them."""


class GateShut(Rejected):
    """The broker did not send a write, because its state may be older than the bucket."""

    def __init__(self, message: str) -> None:
        super().__init__("GateShut", message)


class Ownership:
    """Whether the cluster owns its bucket. This base class describes a bucket that no other cluster can reach."""

    async def admit_write(self, *, recheck: bool = False) -> None:
        """Return if the broker may write. `recheck` distrusts earlier checks. Raises ObjectStoreError."""

    def note_outranked(self, topic_id: UUID, partition: int, own_epoch: int, bucket_epoch: int) -> None:
        """Request a higher leader epoch, because the bucket has an object that sorts after the one just written."""

    @property
    def is_shut(self) -> bool:
        """Whether writes are known to be barred, as opposed to permitted or not checked yet."""
        return False

    @property
    def may_delete_records(self) -> bool:
        """Whether retention may raise log start offsets, and the objects of records may be given up."""
        return True

    @property
    def may_remove_objects(self) -> bool:
        """Whether no other copy of the cluster is known or suspected to need the objects that this one has given up."""
        return True

    @property
    def was_displaced(self) -> bool:
        """See `BucketConflict.was_displaced`."""
        return False

    @property
    def takeover_epoch(self) -> int:
        """See `BucketConflict.takeover_epoch`."""
        return 0


UNDISPUTED = Ownership()


class BucketGate:
    """An `ObjectStore` whose writes need the consent of `ownership`. `unchecked` is the store behind the gate."""

    def __init__(self, bucket: ObjectStore) -> None:
        self.unchecked = bucket
        self.ownership = UNDISPUTED
        # The keys of the deferred deletions, oldest first.
        self._deferred: dict[str, None] = {}

    def guard_with(self, ownership: Ownership) -> None:
        """Let `ownership` decide on all later writes."""
        self.ownership = ownership

    async def put(self, key: str, content: Content, *, if_absent: bool = False) -> bool:
        """See `ObjectStore.put`."""
        await self.ownership.admit_write()
        return await self.unchecked.put(key, content, if_absent=if_absent)

    async def copy(self, source: ObjectInfo, key: str) -> None:
        """See `ObjectStore.copy`."""
        await self.ownership.admit_write()
        await self.unchecked.copy(source, key)

    async def delete(self, keys: Sequence[str]) -> None:
        """See `ObjectStore.delete`. While no object may be removed, the deletion is only deferred."""
        await self.ownership.admit_write()
        if not self.ownership.may_delete_records and any(map(_holds_records, keys)):
            raise GateShut("no records are deleted until the recovery of the cluster's objects has ended")
        if self.ownership.may_remove_objects:
            await self.unchecked.delete(keys)
        else:
            room = MAX_DEFERRED - len(self._deferred)
            self._deferred.update(dict.fromkeys(keys[:room]))

    async def delete_deferred(self) -> None:
        """Send the deferred deletions, if objects may be removed by now. Raises ObjectStoreError."""
        while self._can_delete_deferred():
            await self.ownership.admit_write()
            if not self._can_delete_deferred():
                return  # a contest or an incident has appeared during the check
            keys = list(islice(self._deferred, MAX_DELETE))
            await self.unchecked.delete(keys)
            for key in keys:
                self._deferred.pop(key, None)

    def _can_delete_deferred(self) -> bool:
        ownership = self.ownership
        return bool(self._deferred) and ownership.may_remove_objects and ownership.may_delete_records

    def forget_deferred(self) -> None:
        """Drop the deferred deletions, because a takeover or a write-back may bring their objects back into use."""
        self._deferred.clear()

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """See `ObjectStore.get`."""
        return await self.unchecked.get(key, start, end)

    async def head(self, key: str) -> ObjectInfo:
        """See `ObjectStore.head`."""
        return await self.unchecked.head(key)

    def list(self, prefix: str, *, after: str = "") -> AsyncIterator[ObjectInfo]:
        """See `ObjectStore.list`."""
        return self.unchecked.list(prefix, after=after)

    async def close(self) -> None:
        """See `ObjectStore.close`."""
        await self.unchecked.close()


def _holds_records(key: str) -> bool:
    parsed = parse_key(key)
    return parsed is not None and isinstance(parsed.name, SegmentName | PageName)
