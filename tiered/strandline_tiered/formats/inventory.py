"""Inventories, in which brokers list the objects that the bucket must contain, so that a lost object can be detected.

Objects in the bucket are never overwritten. To update a partition's manifest, for example, a broker stores a new object
with a higher key in the same folder, and readers use only the highest one. Such a folder is called a *series*. Cluster
records, restore points, topic manifests, partition manifests and offset snapshots are all stored this way.

No other object refers to the highest object of a series. If that object vanished, a reader would use an older one, or
conclude that the partition is empty, and would not notice the loss. An inventory closes this gap. It has one key for
each series, and claims that the bucket has this object or a higher one.

That claim stays true however old the inventory is, for two reasons. A broker lists only objects that are already
stored. And an object is deleted only after a higher one is stored, or after the final tombstone that marks its topic as
deleted. Brokers therefore need no coordination. Each writes its own inventory, and a reader combines the newest
inventories of all brokers.

See docs/design/backup.md#inventories, and docs/formats.md for the stored fields.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    InventoryName,
    inventories_prefix,
    is_series_key,
    parse_inventory_key,
    root_prefix,
    series_of,
)
from strandline_tiered.stores.object_store import ObjectStore, put_verified

MAGIC = b"SLIN"
VERSION = 1
# The size of the content digest in an inventory's key (see `write_inventory`).
_DIGEST_BYTES = 8


@dataclass(frozen=True, slots=True)
class BucketInventory:
    """One version of a broker's inventory."""

    keys: frozenset[str] = frozenset()
    """The highest key of each series that the broker has stored or loaded."""
    tombstones: frozenset[str] = frozenset()
    """Those of `keys` that are the topic manifests of deleted topics. Such a topic may be missing as a whole."""
    location: str = ""
    """The URL of the bucket to which the broker wrote, or empty if it is unknown.

    If it differs from the URL of the bucket in which a reader finds the inventory, that bucket is a copy.
    """
    written_at_ms: int = 0


def highest_keys(keys: Iterable[str]) -> dict[str, str]:
    """Return the highest of these keys in each series. Keys that belong to no series are left out."""
    highest: dict[str, str] = {}
    for key in keys:
        series = series_of(key)
        if series is not None and key > highest.get(series, ""):
            highest[series] = key
    return highest


def encode_inventory(cluster_id: UUID, inventory: BucketInventory) -> bytes:
    """Return the bytes to store. The keys are stored without the cluster's prefix, which `decode_inventory` adds again."""
    root = root_prefix(cluster_id)
    body = {
        "keys": sorted(key.removeprefix(root) for key in inventory.keys),
        "tombstones": sorted(key.removeprefix(root) for key in inventory.tombstones),
        "location": inventory.location,
        "writtenAtMs": inventory.written_at_ms,
    }
    return envelope.encode(MAGIC, VERSION, body)


def decode_inventory(cluster_id: UUID, data: bytes) -> BucketInventory:
    """Decode an inventory. Raises FormatError or its subclass UnsupportedVersion."""
    root = root_prefix(cluster_id)
    fields = envelope.decode(MAGIC, VERSION, data)
    inventory = BucketInventory(
        keys=frozenset(root + key for key in fields.texts("keys")),
        tombstones=frozenset(root + key for key in fields.texts("tombstones")),
        location=fields.text("location"),
        written_at_ms=fields.number("writtenAtMs"),
    )
    fields.end()
    for key in inventory.keys:
        if not is_series_key(key):
            raise FormatError(f"SLIN.keys: {key!r} is not the key of an object")
    return inventory


async def list_inventories(
    store: ObjectStore, cluster_id: UUID, broker_id: int | None = None
) -> list[InventoryName]:
    """Return the names of the stored inventories of one broker, or of all brokers if `broker_id` is None.

    The names are sorted by broker and then by sequence, so each broker's newest comes last. Raises Rejected,
    Unavailable.
    """
    prefix = inventories_prefix(cluster_id, broker_id)
    names = [parse_inventory_key(info.key) async for info in store.list(prefix)]
    return sorted(name for name in names if name is not None)


async def read_inventory(store: ObjectStore, cluster_id: UUID, name: InventoryName) -> BucketInventory:
    """Read an inventory. Raises FormatError, NoSuchObject, Rejected, Unavailable."""
    return decode_inventory(cluster_id, await store.get(name.key(cluster_id)))


async def write_inventory(
    store: ObjectStore, cluster_id: UUID, broker_id: int, sequence: int, inventory: BucketInventory
) -> InventoryName:
    """Store a broker's inventory under this sequence number, and return its name. Raises Rejected, Unavailable.

    An earlier request with the same sequence number may still be on its way to the bucket. The name therefore includes
    a digest of the content, so that neither write can replace the other with different content.
    """
    data = encode_inventory(cluster_id, inventory)
    name = InventoryName(broker_id, sequence, hashlib.blake2b(data, digest_size=_DIGEST_BYTES).hexdigest())
    await put_verified(store, name.key(cluster_id), (data,))
    return name
