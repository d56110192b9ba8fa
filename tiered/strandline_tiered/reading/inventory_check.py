"""Detects objects that the bucket has lost, for restores and `tier verify`. This module only reads.

A listing alone cannot reveal such a loss. If the newest manifest of a partition disappears, a restore would silently
use an older one, or find no records.

Each broker regularly stores an *inventory*, which names the newest object of each *series* that it writes. A series is a
set of objects in which a higher key replaces the lower ones, such as the manifests of one partition. If the bucket has
neither the named object nor a higher one, it has lost data.

The inventories are read before the listing, so a running cluster can only have replaced an object with a higher one, or
purged its topic. A listing is not atomic and may miss both an object and its replacement. An object therefore counts as
missing only if two listings lack it. See docs/design/backup.md#inventories.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.inventory import (
    BucketInventory,
    highest_keys,
    list_inventories,
    read_inventory,
)
from strandline_tiered.formats.keys import (
    ManifestName,
    ParsedKey,
    TopicKeys,
    TopicManifestName,
    cluster_prefix,
    parse_key,
    parse_record_key,
    points_prefix,
    records_prefix,
    series_of,
)
from strandline_tiered.formats.topic_manifest import FINAL
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, Unavailable

_LISTINGS = 2
"""The number of listings that must lack an object before it counts as missing."""
_MAX_ATTEMPTS = 5
"""How often the read of a broker's inventory is tried if the broker keeps replacing it."""


class MissingObject(NamedTuple):
    """An object that an inventory names, and that neither exists nor was replaced."""

    key: str
    has_older: bool
    """Whether the bucket has a lower object of the series, which a reader would use instead."""
    is_tombstone: bool = False
    """Whether the object is the topic manifest of a deleted topic."""

    @property
    def parsed(self) -> ParsedKey | None:
        """The topic and partition of the object, or None for a cluster record or a point."""
        return parse_key(self.key)

    @property
    def topic(self) -> TopicKeys | None:
        """The topic of the object, or None for a cluster record or a point."""
        parsed = self.parsed
        return None if parsed is None else parsed.topic

    @property
    def is_record(self) -> bool:
        """Whether the object is a cluster record."""
        return parse_record_key(self.key) is not None

    @property
    def is_point(self) -> bool:
        """Whether the object is a restore point."""
        return self.parsed is None and not self.is_record

    @property
    def meaning(self) -> str:
        """What is missing, as a clause for the user."""
        return f"{self._subject} is missing" + (", and only an older one remains" if self.has_older else "")

    @property
    def _subject(self) -> str:
        parsed = self.parsed
        if parsed is None:
            return "the cluster record with the ACLs" if self.is_record else "the restore point"
        if isinstance(parsed.name, TopicManifestName):
            return f"the topic manifest of {parsed.topic.topic}"
        partition = f"{parsed.topic.topic}-{parsed.partition}"
        if isinstance(parsed.name, ManifestName):
            return f"the partition manifest that lists the records of {partition}"
        return f"the snapshot of the group offsets in {partition}"


class InventoryCheck(NamedTuple):
    """The result of `check_inventories`."""

    missing: Sequence[MissingObject] = ()
    unreadable: Sequence[tuple[str, str]] = ()
    """The key and the error of each inventory that could not be used."""
    has_inventory: bool = False
    """Whether any inventory could be read. If not, nothing was compared, and an empty `missing` proves nothing."""


async def check_inventories(store: ObjectStore, cluster_id: UUID, topic: str | None = None) -> InventoryCheck:
    """Find the missing objects of a cluster, or of its topics with one name. Raises Rejected, Unavailable."""
    inventories, unreadable = await _read_newest_inventories(store, cluster_id)
    expected_keys = highest_keys(key for inventory in inventories for key in inventory.keys).values()
    tombstones = {key for inventory in inventories for key in inventory.tombstones}
    # A listing of the whole cluster would pass the delete markers of its tails.
    prefixes = [records_prefix(cluster_id), points_prefix(cluster_id), cluster_prefix(cluster_id)]
    # Every expected object is a suspect until a listing clears it.
    missing = [
        MissingObject(key, has_older=False, is_tombstone=key in tombstones) for key in sorted(expected_keys)
    ]
    if topic is not None:
        prefixes = [f"{cluster_prefix(cluster_id)}{topic}-"]
        missing = [item for item in missing if item.topic is not None and item.topic.topic == topic]
    lost = []
    for prefix in prefixes:
        suspects = [item for item in missing if item.key.startswith(prefix)]
        for _ in range(_LISTINGS):
            if suspects:
                suspects = await _still_missing(store, prefix, suspects)
        lost += suspects
    return InventoryCheck(lost, list(unreadable.items()), has_inventory=bool(inventories))


async def _read_newest_inventories(
    store: ObjectStore, cluster_id: UUID
) -> tuple[list[BucketInventory], dict[str, str]]:
    """Return the newest inventory of each broker, and the errors of the unreadable ones by key."""
    newest = {name.broker_id: name for name in await list_inventories(store, cluster_id)}
    inventories, unreadable = [], {}
    for broker_id, listed in newest.items():
        name = listed
        for _ in range(_MAX_ATTEMPTS):
            try:
                inventories.append(await read_inventory(store, cluster_id, name))
            except FormatError as error:
                unreadable[name.key(cluster_id)] = str(error)
            except NoSuchObject:
                # The broker has replaced its inventory since the listing.
                name = max(await list_inventories(store, cluster_id, broker_id), default=name)
                continue
            break
        else:
            raise Unavailable(
                f"{name.key(cluster_id)} is listed, but was deleted before each attempt to read it"
            )
    return inventories, unreadable


async def _still_missing(
    store: ObjectStore, prefix: str, suspects: Collection[MissingObject]
) -> list[MissingObject]:
    """List `prefix` once, and return the suspects that still appear to be lost.

    A suspect is cleared if the listing has it or a higher object of its series, or if its topic was purged.
    """
    highest_by_series: dict[str | None, str] = {}
    listed_topics: set[TopicKeys] = set()
    purged: set[TopicKeys] = set()
    async for info in store.list(prefix):
        series = series_of(info.key)
        if series is None:
            continue
        highest_by_series[series] = max(info.key, highest_by_series.get(series, ""))
        parsed = parse_key(info.key)
        if parsed is not None:
            listed_topics.add(parsed.topic)
            if isinstance(parsed.name, TopicManifestName) and parsed.name == FINAL:
                purged.add(parsed.topic)
    # If an inventory reports a topic as deleted and the listing has no trace of it, a restore cannot bring it back by
    # mistake. The topic is therefore treated as purged.
    deleted = {item.topic for item in suspects if item.is_tombstone and item.topic is not None}
    purged |= deleted - listed_topics
    missing = []
    for item in suspects:
        highest_key = highest_by_series.get(series_of(item.key), "")
        if highest_key >= item.key:
            continue  # The object exists, or was replaced.
        if item.topic in purged:
            continue
        missing.append(item._replace(has_older=bool(highest_key)))
    return missing
