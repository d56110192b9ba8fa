"""Keeps a broker from changing a bucket that may belong to another copy of its cluster.

A clone or a restored backup has the same cluster id and bucket as its original, so the two could destroy each other's
objects. The broker's writers therefore use the bucket through a `BucketGate`, which consults an `Ownership` first. In a
running broker that is `stamps.BucketStamps`.

| request   | the gate |
|-----------|----------|
| read      | always passes it on |
| put, copy | raises `GateShut` unless the cluster owns the bucket |
| delete    | does the same, and *defers* the deletion while another copy may still need the objects (`removals`) |

To the writers, a shut gate looks like a bucket that denies writes, so they need no code of their own for it. A deferred
deletion is reported as successful, and is sent later by `delete_deferred`. Every writer tolerates that, because any
request to the bucket may take effect late.

Only stamps, contests, the probe at startup and a resumed leader's repeated claim bypass the gate. It defers up to 10,000
deletions in memory. Later collections, sweeps and scrubs find the objects that it has dropped.

See docs/design/tiering.md#a-newer-bucket.
"""

from itertools import islice
from typing import TYPE_CHECKING, Final

from strandline_tiered.formats.keys import PageName, SegmentName, parse_key
from strandline_tiered.protocol.newest_objects import MAX_DELETE
from strandline_tiered.stores.object_store import Content, ObjectInfo, ObjectStore, Rejected

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence
    from uuid import UUID

MAX_DEFERRED: Final = 10_000
"""The limit of deferred deletions. Further objects are left to the next collection, sweep or scrub that lists them."""


class GateShut(Rejected):
    """The broker did not send a write, because its state may be older than the bucket."""

    def __init__(self, message: str) -> None:
        super().__init__("GateShut", message)


class Ownership:
    """Tells the gate and the writers what this cluster may do with its bucket.

    The methods of this base class permit everything, which suits a bucket that no other cluster can reach.
    """

    async def admit_write(self, *, recheck: bool = False) -> None:
        """Return normally if the broker may write, and raise GateShut if it may not.

        The call may have to check the bucket, so it can also raise any other ObjectStoreError. It normally reuses the
        result of a recent check. With `recheck`, only a check that begins after this call counts.
        """

    def note_outranked(self, topic_id: UUID, partition: int, own_epoch: int, bucket_epoch: int) -> None:
        """Request a leader epoch above `bucket_epoch` for a partition that this broker leads in `own_epoch`.

        A writer calls this when it finds an object whose name sorts after the one that it has just written. A restore
        reads only the highest name, so it would ignore this leader's objects until the epoch is raised.
        """

    @property
    def is_shut(self) -> bool:
        """Whether writes are known to be barred, as opposed to permitted or not checked yet."""
        return False

    @property
    def may_delete_records(self) -> bool:
        """Whether records may be given up, by raising log start offsets or by deleting segment objects and pages.

        This is False while the cluster's retention settings may be outdated. The gate then rejects such deletions.
        """
        return True

    @property
    def may_remove_objects(self) -> bool:
        """Whether objects that this cluster no longer needs may really be removed from the bucket.

        This is False while another copy of the cluster may still need them. The gate then defers all deletions.
        """
        return True

    @property
    def was_displaced(self) -> bool:
        """Whether this cluster had lost the bucket while running, before its last takeover. See `BucketConflict`."""
        return False

    @property
    def takeover_epoch(self) -> int:
        """The leader epoch to which the last takeover of the bucket raised all partitions, or 0 if there was none."""
        return 0


UNDISPUTED = Ownership()
"""The ownership that permits everything. A gate uses it until `guard_with` is called."""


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
                return  # another copy of the cluster was noticed while `admit_write` was waiting
            keys = list(islice(self._deferred, MAX_DELETE))
            await self.unchecked.delete(keys)
            for key in keys:
                self._deferred.pop(key, None)

    def _can_delete_deferred(self) -> bool:
        ownership = self.ownership
        return bool(self._deferred) and ownership.may_remove_objects and ownership.may_delete_records

    def forget_deferred(self) -> None:
        """Drop the deferred deletions, because their objects may be needed again.

        That can happen when this cluster takes the bucket over, or when brokers write saved objects back to the cluster
        store.
        """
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

    async def folders(self) -> Sequence[str]:
        """See `ObjectStore.folders`."""
        return await self.unchecked.folders()

    async def close(self) -> None:
        """See `ObjectStore.close`."""
        await self.unchecked.close()


def _holds_records(key: str) -> bool:
    """Return whether a key names a segment object, or a manifest page, which lists such objects."""
    parsed = parse_key(key)
    return parsed is not None and isinstance(parsed.name, SegmentName | PageName)
