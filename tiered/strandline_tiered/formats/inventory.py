"""Inventories, in which brokers name the objects that the bucket must contain (design 7.10, docs/formats.md).

Cluster records, points, topic manifests, manifests and snapshots each form a *series*: a folder of which readers use only
the highest object. Nothing references that object, so a listing alone cannot show that it has vanished. An inventory has
one key for each series, and claims that the bucket has this object or a higher one.

A broker names only objects that are already stored, and an object is deleted only after a higher one or the topic's final
tombstone is stored. A claim therefore stays true, however old its inventory is. Each broker writes its own inventory
without coordination, and a reader combines the newest inventories of all brokers.
"""

from __future__ import annotations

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
_DIGEST_BYTES = 8


@dataclass(frozen=True, slots=True)
class Inventory:
    """One version of a broker's inventory."""

    keys: frozenset[str] = frozenset()
    """The highest key of each series that the broker has stored or loaded."""
    tombstones: frozenset[str] = frozenset()
    """Those of `keys` that are the topic manifests of deleted topics."""
    location: str = ""
    """The URL of the bucket to which the broker wrote. It differs in a copy of that bucket, and is empty if unknown."""
    written_at_ms: int = 0


def highest_keys(keys: Iterable[str]) -> dict[str, str]:
    """Return the highest of these keys in each series. Keys that belong to no series are left out."""
    highest: dict[str, str] = {}
    for key in keys:
        series = series_of(key)
        if series is not None and key > highest.get(series, ""):
            highest[series] = key
    return highest


def encode_inventory(cluster_id: UUID, inventory: Inventory) -> bytes:
    """Return the object's bytes."""
    root = root_prefix(cluster_id)
    body = {
        "keys": sorted(key.removeprefix(root) for key in inventory.keys),
        "tombstones": sorted(key.removeprefix(root) for key in inventory.tombstones),
        "location": inventory.location,
        "writtenAtMs": inventory.written_at_ms,
    }
    return envelope.encode(MAGIC, VERSION, body)


def decode_inventory(cluster_id: UUID, data: bytes) -> Inventory:
    """Decode an inventory. Raises FormatError or its subclass UnsupportedVersion."""
    root = root_prefix(cluster_id)
    fields = envelope.decode(MAGIC, VERSION, data)
    inventory = Inventory(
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
    """Return the inventories of one broker or all, in ascending order. Raises Rejected, Unavailable."""
    prefix = inventories_prefix(cluster_id, broker_id)
    names = [parse_inventory_key(info.key) async for info in store.list(prefix)]
    return sorted(name for name in names if name is not None)


async def read_inventory(store: ObjectStore, cluster_id: UUID, name: InventoryName) -> Inventory:
    """Read an inventory. Raises FormatError, NoSuchObject, Rejected, Unavailable."""
    return decode_inventory(cluster_id, await store.get(name.key(cluster_id)))


async def write_inventory(
    store: ObjectStore, cluster_id: UUID, broker_id: int, sequence: int, inventory: Inventory
) -> InventoryName:
    """Store an inventory. Raises Rejected, Unavailable.

    The name includes a digest of the content, so a delayed write with the same sequence replaces nothing (invariant 4).
    """
    data = encode_inventory(cluster_id, inventory)
    name = InventoryName(broker_id, sequence, hashlib.blake2b(data, digest_size=_DIGEST_BYTES).hexdigest())
    await put_verified(store, name.key(cluster_id), (data,))
    return name
