"""Keeps this broker's inventory in the bucket, and notices when the bucket loses it (docs/design/backup.md#inventories).

Most metadata in the bucket forms *series* of numbered objects, such as the manifests of one partition, and only the
newest object of a series counts. If that object vanishes, a restore cannot tell from the series alone. Each broker
therefore writes an *inventory*, an object that lists the newest key of each series that the broker writes.

An update has three steps:

1. Read the broker's former inventory from the bucket.
2. Merge it with the *held* objects, which the broker has stored or loaded in its current roles. In each series the higher
   key wins.
3. Write the result under the next sequence number, and delete the older inventories.

A key stays when the broker loses a partition, because the partition may be offline or its PartitionSet may have vanished,
so that no other broker lists it. The keys of purged topics are dropped. Because step 1 always reads the bucket, an
administrator can delete the inventories to make the brokers forget the objects that they no longer hold.

A broker writes only if it has a newer object, so an idle cluster writes no inventory. A failed write does not block a
flush. The broker reads one byte of its inventory every 30 s, and starts a scrub if the inventory has vanished. The
inventory is not part of the cluster record, because the record's writer does not know what other leaders have stored.
"""

import asyncio
import logging
from typing import TYPE_CHECKING

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.inventory import (
    BucketInventory,
    highest_keys,
    list_inventories,
    read_inventory,
    write_inventory,
)
from strandline_tiered.formats.keys import POINT_SUFFIX, InventoryName, topic_id_of
from strandline_tiered.protocol.newest_objects import delete_all
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, ObjectStoreError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection
    from uuid import UUID

    from strandline_broker.seams.clock import Clock

logger = logging.getLogger(__name__)

INTERVAL_S = 30.0
"""The interval between two checks that the inventory exists and is current."""


class InventoryWriter:
    """One broker's inventory. It is written only after a change in the bucket, so an idle cluster causes no write."""

    def __init__(
        self,
        store: ObjectStore,
        cluster_id: UUID,
        *,
        broker_id: int,
        held: Callable[[], Awaitable[BucketInventory]],
        purged_ids: Callable[[], Collection[UUID]],
        clock: Clock,
    ) -> None:
        """`held` returns the stored objects for which this broker is responsible now."""
        self._store = store
        self._cluster_id = cluster_id
        self._broker_id = broker_id
        self._held = held
        self._purged_ids = purged_ids
        self._clock = clock
        self._lock = asyncio.Lock()
        # The newest inventory that this process has read or written. Its content is empty if it is unreadable.
        self._name: InventoryName | None = None
        self._stored = BucketInventory()
        self.vanished = asyncio.Event()
        """Set when the inventory has vanished. Only this broker deletes it, so the bucket has probably lost more."""

    async def run(self) -> None:
        """Keep the inventory current until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            await self.update()

    async def update(self, *, verify: bool = False) -> None:
        """Write the inventory if it is outdated or missing. With `verify`, also if it is damaged.

        A failure is only logged, because an outdated inventory stays true and the next update repeats the write.
        """
        async with self._lock:
            try:
                held = await self._held()
                if verify or _is_outdated(self._stored, held) or await self._is_gone():
                    await self._replace_if_outdated(held)
            except ObjectStoreError as error:
                logger.info("cannot update the inventory in the bucket, retrying: %s", error)

    async def _is_gone(self) -> bool:
        """Return whether the last known inventory has vanished from the bucket. The test reads only one byte."""
        if self._name is None:
            return False
        try:
            await self._store.get(self._name.key(self._cluster_id), 0, 1)
        except NoSuchObject:
            return True
        return False

    async def _replace_if_outdated(self, held: BucketInventory) -> None:
        names = await list_inventories(self._store, self._cluster_id, self._broker_id)
        is_intact = await self._load(names[-1] if names else None)
        if is_intact and not _is_outdated(self._stored, held):
            return
        inventory = _merge_inventories(self._stored, held, self._purged_ids(), self._clock.now_ms())
        # Never skip a number. `copied_history` relies on that, and takes a gap as evidence that the bucket is a copy.
        sequence = names[-1].sequence + 1 if names else 1
        self._name = await write_inventory(
            self._store, self._cluster_id, self._broker_id, sequence, inventory
        )
        self._stored = inventory
        await delete_all(self._store, [name.key(self._cluster_id) for name in names])

    async def _load(self, newest: InventoryName | None) -> bool:
        """Read the inventory `newest` into `_stored`, and return False if it is unreadable.

        `newest` is None if the bucket has no inventory of this broker. If this process knows of a later inventory than
        the bucket has, the call also sets `vanished`.
        """
        if self._name is not None and (newest is None or newest < self._name):
            logger.error(
                "%s has vanished from the bucket; checking all objects", self._name.key(self._cluster_id)
            )
            self.vanished.set()
        self._name, self._stored = newest, BucketInventory()
        if newest is None:
            return True
        try:
            self._stored = await read_inventory(self._store, self._cluster_id, newest)
        except FormatError as error:
            logger.error("%s is unreadable (%s); writing it again", newest.key(self._cluster_id), error)
            return False
        return True


def _is_outdated(stored: BucketInventory, held: BucketInventory) -> bool:
    """Return whether `held` has changes that justify writing a new inventory.

    That is so if a series has a newer object, or if only one of the two inventories lists a restore point. A newer
    restore point alone is no reason, because an idle cluster takes restore points too and would never stop writing
    inventories.
    """
    if _lists_restore_point(stored) != _lists_restore_point(held):
        return True
    new_keys = [key for key in held.keys - stored.keys if not key.endswith(POINT_SUFFIX)]
    if not new_keys:
        return False
    newest_of_each_series = highest_keys([*stored.keys, *new_keys]).values()
    return not set(new_keys).isdisjoint(newest_of_each_series)


def _lists_restore_point(inventory: BucketInventory) -> bool:
    return any(key.endswith(POINT_SUFFIX) for key in inventory.keys)


def _merge_inventories(
    stored: BucketInventory, held: BucketInventory, purged_ids: Collection[UUID], now_ms: int
) -> BucketInventory:
    """Return the next inventory, which has the highest key of each series in `stored` and `held`.

    The stored keys of purged topics are left out. So is the stored restore point, because turning restore points off may
    delete all of them.
    """
    kept = [
        key for key in stored.keys if not key.endswith(POINT_SUFFIX) and topic_id_of(key) not in purged_ids
    ]
    keys = frozenset(highest_keys([*kept, *held.keys]).values())
    return BucketInventory(keys, keys & (stored.tombstones | held.tombstones), held.location, now_ms)
