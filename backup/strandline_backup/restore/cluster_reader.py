"""Reads what a lost cluster has left in the bucket. This is the first step of a restore, and it writes nothing.

For each topic, it reads the newest topic manifest. For each partition, it reads the newest manifest and its pages. The
result is the input of `plan`. Damage is recorded in the result instead of being raised, so that the user can still restore
the other topics.

`read_cluster` holds all manifests and pages in memory, which takes a few hundred bytes per segment, along with the
committed offsets of all groups.
"""

import contextlib
from collections.abc import Iterable
from uuid import UUID

from strandline_backup.restore.plan import FoundPartition, FoundTopic
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    ManifestName,
    Name,
    OffsetsName,
    PageName,
    PartitionKeys,
    SegmentName,
    TopicKeys,
)
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef
from strandline_tiered.formats.topic_manifest import TopicManifest
from strandline_tiered.protocol.newest_objects import load_newest_offsets, load_newest_topic_manifest
from strandline_tiered.reading.inspection import newest_manifest, read_manifest, read_page, scan
from strandline_tiered.reading.listing import Listing, PartitionListing, TopicListing
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import for_each

READS_AT_ONCE = OBJECTS_AT_ONCE
_ATTEMPTS = 5
"""Number of manifests tried per partition if its old leader is unexpectedly still writing newer ones."""


async def read_cluster(
    store: ObjectStore, cluster_id: UUID, *, at_once: int = READS_AT_ONCE
) -> list[FoundTopic]:
    """Return a cluster's topics in key order. An unknown cluster has none. Raises Rejected, Unavailable.

    An unreadable object is reported in the `problem` of its partition or topic.
    """
    partitions: dict[TopicKeys, list[FoundPartition]] = {}
    topics: dict[TopicKeys, FoundTopic] = {}

    async def visit(listing: Listing) -> None:
        if isinstance(listing, PartitionListing):
            partition = await _read_listed_partition(store, listing)
            topic_keys = TopicKeys(listing.keys.cluster_id, listing.keys.topic, listing.keys.topic_id)
            partitions.setdefault(topic_keys, []).append(partition)
        else:
            topics[listing.keys] = await _read_listed_topic(store, listing)

    async with contextlib.aclosing(scan(store, cluster_id=cluster_id)) as listings:
        await for_each(listings, visit, at_once=at_once)
    return [
        FoundTopic(
            keys,
            topic.highest_epoch,
            topic.manifest,
            tuple(sorted(partitions.get(keys, ()), key=lambda partition: partition.keys.partition)),
            topic.problem,
        )
        for keys, topic in sorted(topics.items())
    ]


async def read_partition(store: ObjectStore, keys: PartitionKeys) -> FoundPartition:
    """Return the current state of one partition, without listing the whole cluster. Raises Rejected, Unavailable."""
    sizes: dict[Name, int] = {}
    async for info in store.list(keys.prefix):
        name = keys.parse(info.key)
        if name is not None:
            sizes[name] = info.size
    return await _read_listed_partition(store, PartitionListing(keys, sizes))


async def has_changed(store: ObjectStore, cluster_id: UUID, found: Iterable[FoundTopic]) -> bool:
    """Whether the cluster has written manifests or offsets since `found` was read. Raises Rejected, Unavailable.

    A change means that the old cluster is still running, so a plan that was made from `found` is out of date.
    """
    names_before: dict[PartitionKeys, tuple[ManifestName | None, OffsetsName | None]] = {}
    for topic in found:
        for partition in topic.partitions:
            manifest_name = None if partition.manifest is None else partition.manifest.name
            offsets_name = None if partition.offsets is None else partition.offsets.name
            names_before[partition.keys] = (manifest_name, offsets_name)
    async with contextlib.aclosing(scan(store, cluster_id=cluster_id)) as listings:
        async for listing in listings:
            if not isinstance(listing, PartitionListing):
                continue
            names_now = (listing.manifest, listing.offsets)
            if names_before.get(listing.keys) != names_now:
                return True
    return False


async def _read_listed_topic(store: ObjectStore, listing: TopicListing) -> FoundTopic:
    manifest: TopicManifest | None = None
    problem = ""
    if listing.manifest is not None:
        try:
            manifest = await load_newest_topic_manifest(store, listing.keys)
        except FormatError as error:
            problem = f"damaged topic manifest: {error}"
    return FoundTopic(listing.keys, listing.highest_epoch, manifest, problem=problem)


async def _read_listed_partition(store: ObjectStore, listing: PartitionListing) -> FoundPartition:
    """Read a partition's newest manifest and group offsets. If either is unreadable, the result has a `problem` instead."""
    keys = listing.keys
    location_being_read = keys.prefix
    try:
        manifest, pages = await _newest_with_pages(store, keys, listing.manifest)
        if listing.offsets is not None:
            location_being_read = keys.key(listing.offsets)
            offsets = await load_newest_offsets(store, keys)
        else:
            offsets = None
    except (FormatError, NoSuchObject) as error:
        return FoundPartition(keys, listing.highest_epoch, problem=f"{location_being_read}: {error}")
    lacks_manifest = manifest is None and any(isinstance(name, SegmentName) for name in listing.sizes)
    return FoundPartition(
        keys, listing.highest_epoch, manifest, pages, offsets, lacks_manifest=lacks_manifest
    )


async def _newest_with_pages(
    store: ObjectStore, keys: PartitionKeys, name: ManifestName | None
) -> tuple[Manifest | None, dict[PageName, tuple[Entry, ...]]]:
    """Return the newest manifest and the entries of its pages. Raises FormatError or NoSuchObject with the key."""
    for attempt in range(_ATTEMPTS):
        if name is None:
            return None, {}
        try:
            manifest = await read_manifest(store, keys, name)
            pages: dict[PageName, tuple[Entry, ...]] = {}
            for part in manifest.parts:
                if isinstance(part, PageRef):
                    pages[part.name] = await read_page(store, keys, part)
            return manifest, pages
        except FormatError as error:
            raise FormatError(f"{keys.key(name)}: {error}") from error
        except NoSuchObject:
            # The old leader may have replaced the manifest since it was listed.
            newer = await newest_manifest(store, keys)
            if newer is None or newer == name or attempt + 1 == _ATTEMPTS:
                raise
            name = newer
    raise AssertionError("the last attempt returned or raised")
