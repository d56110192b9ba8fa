"""Reads a bucket without a running cluster, for the `strandline tier` commands. Nothing here writes or deletes.

- `scan` lists each cluster's topics once, and yields the objects grouped by partition and topic.
- `read_overview` also loads the newest manifests, and summarizes offsets, sizes and timestamps.
- `report_leftovers` finds *leftovers*, which are objects that the newest manifest does not need.

Leaders delete leftovers in a periodic scrub, and the report applies their rule, `machine.uncollected`. A tool must
not delete them itself, because it cannot distinguish a leftover from an upload that a leader is about to add to its
manifest (docs/design/tiering.md#claim-then-read-write-then-look).
"""

import contextlib
from collections.abc import AsyncGenerator, Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    MANIFESTS,
    ClaimName,
    ManifestName,
    Name,
    OffsetsName,
    PageName,
    PartitionKeys,
    SegmentName,
    TopicKeys,
    TopicManifestName,
    cluster_prefix,
)
from strandline_tiered.formats.manifest import NO_TIMESTAMP, Entry, Manifest, PageRef
from strandline_tiered.formats.manifest_format import decode_manifest, load_page
from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot
from strandline_tiered.formats.topic_manifest import FINAL, TopicManifest
from strandline_tiered.protocol.machine import ArchiverPhase, ArchiverState, uncollected
from strandline_tiered.protocol.newest_objects import offsets_of, topic_manifest_of
from strandline_tiered.reading.cluster_catalog import cluster_ids
from strandline_tiered.reading.listing import Grouping, Listing, PartitionListing, TopicListing
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore
from strandline_tiered.stores.workers import for_each

AT_ONCE = 16
"""The number of partitions and topics whose manifests are read concurrently."""


async def scan(
    store: ObjectStore, *, cluster_id: UUID | None = None, topic: str | None = None
) -> AsyncGenerator[Listing]:
    """Yield the bucket's content partition by partition, optionally limited to one cluster or topic name.

    Only one partition is held in memory at a time. Raises Rejected, Unavailable.
    """
    # The prefix "orders-" also matches the topic "orders-eu", so the names are compared again below.
    topic_prefix = "" if topic is None else f"{topic}-"
    grouping = Grouping()
    for listed_id in await cluster_ids(store) if cluster_id is None else [cluster_id]:
        async for info in store.list(cluster_prefix(listed_id) + topic_prefix):
            for listing in grouping.add(info.key, info.size):
                if topic is None or listing.keys.topic == topic:
                    yield listing
    for listing in grouping.end():
        if topic is None or listing.keys.topic == topic:
            yield listing


async def read_manifest(store: ObjectStore, keys: PartitionKeys, name: ManifestName) -> Manifest:
    """Read a manifest. Raises ObjectStoreError, or FormatError if it is corrupt or does not match its key."""
    manifest = decode_manifest(await store.get(keys.key(name)))
    if manifest.name != name:
        raise FormatError(f"its content identifies it as {manifest.name}")
    if (manifest.topic_id, manifest.partition) != (keys.topic_id, keys.partition):
        raise FormatError(f"it belongs to topic id {manifest.topic_id}, partition {manifest.partition}")
    return manifest


async def newest_manifest(store: ObjectStore, keys: PartitionKeys) -> ManifestName | None:
    """Return the name of the newest manifest in the bucket. Raises ObjectStoreError."""
    names = [keys.parse(info.key) async for info in store.list(f"{keys.prefix}{MANIFESTS}")]
    return max((name for name in names if isinstance(name, ManifestName)), default=None)


async def read_page(store: ObjectStore, keys: PartitionKeys, page: PageRef) -> tuple[Entry, ...]:
    """Return the entries of a page. Raises FormatError, ObjectStoreError."""
    return load_page(page, await store.get(page.key(keys)))


async def read_topic_manifest(store: ObjectStore, keys: TopicKeys, name: TopicManifestName) -> TopicManifest:
    """Read a topic manifest. Raises ObjectStoreError, or FormatError if it is corrupt or does not match its key."""
    return topic_manifest_of(keys, name, await store.get(keys.key(name)))


async def read_offsets(store: ObjectStore, keys: PartitionKeys, name: OffsetsName) -> OffsetsSnapshot:
    """Read an offsets snapshot. Raises ObjectStoreError, or FormatError if it is corrupt or does not match its key."""
    return offsets_of(keys, name, await store.get(keys.key(name)))


@dataclass(frozen=True, slots=True)
class PartitionOverview:
    """A summary of one partition. Without a readable manifest, the fields that come from it keep their defaults."""

    partition: int
    objects: int
    """The number of objects in the listing, whether or not the manifest references them."""
    listed_bytes: int
    """The total size of those objects."""
    claims: tuple[int, ...]
    """The leader epochs whose claims are in the bucket."""
    manifest: str = ""
    """The name of the newest manifest, or empty if there is none."""
    start_offset: int = -1
    end_offset: int = -1
    """The offsets [start_offset, end_offset) can be read from the bucket."""
    high_watermark: int = -1
    """The leader's high watermark when it wrote the manifest."""
    entries: int = 0
    """The number of segments that the manifest lists, including those in pages."""
    size: int = 0
    """The bytes of record batches in those segments."""
    object_bytes: int = 0
    """The size of all objects that the manifest references, including their indexes."""
    max_timestamp: int = NO_TIMESTAMP
    """The largest timestamp of any record, in Unix milliseconds."""
    written_at_ms: int = NO_TIMESTAMP
    offsets: str = ""
    """The name of the newest snapshot of group offsets, or empty if there is none."""
    problem: str = ""
    """Why the manifest cannot be read, or empty."""


@dataclass(slots=True)
class TopicOverview:
    """Summary of one topic. `manifest` is None if it is missing, or unreadable for the reason in `problem`."""

    keys: TopicKeys
    manifest: TopicManifest | None = None
    problem: str = ""
    partitions: list[PartitionOverview] = field(default_factory=list)

    @property
    def is_swept(self) -> bool:
        """Whether the topic is purged, and only its final tombstone remains."""
        return self.manifest is not None and self.manifest.name == FINAL and not self.partitions


async def read_overview(
    store: ObjectStore, *, cluster_id: UUID | None = None, topic: str | None = None, at_once: int = AT_ONCE
) -> list[TopicOverview]:
    """Return the topics of one cluster or of all, in the order of keys. Raises Rejected, Unavailable."""
    topics: dict[TopicKeys, TopicOverview] = {}

    async def visit(listing: Listing) -> None:
        keys = TopicKeys(listing.keys.cluster_id, listing.keys.topic, listing.keys.topic_id)
        overview = topics.setdefault(keys, TopicOverview(keys))
        if isinstance(listing, PartitionListing):
            overview.partitions.append(await _describe_partition(store, listing))
        else:
            await _describe_topic(store, listing, overview)

    async with contextlib.aclosing(scan(store, cluster_id=cluster_id, topic=topic)) as listings:
        await for_each(listings, visit, at_once=at_once)
    for overview in topics.values():
        overview.partitions.sort(key=lambda partition: partition.partition)
    return [topics[keys] for keys in sorted(topics)]


async def _describe_topic(store: ObjectStore, listing: TopicListing, overview: TopicOverview) -> None:
    if listing.manifest is None:
        return
    try:
        overview.manifest = await read_topic_manifest(store, listing.keys, listing.manifest)
    except (FormatError, NoSuchObject) as error:
        overview.problem = f"{listing.manifest}: {error}"


async def _describe_partition(store: ObjectStore, listing: PartitionListing) -> PartitionOverview:
    name = listing.manifest
    overview = PartitionOverview(
        partition=listing.keys.partition,
        objects=len(listing.sizes),
        listed_bytes=sum(listing.sizes.values()),
        claims=listing.claims,
        manifest="" if name is None else str(name),
        offsets="" if listing.offsets is None else str(listing.offsets),
    )
    if name is None:
        return overview
    try:
        manifest = await read_manifest(store, listing.keys, name)
    except (FormatError, NoSuchObject) as error:
        return replace(overview, problem=str(error))
    return replace(
        overview,
        start_offset=manifest.log_start,
        end_offset=manifest.end_offset,
        high_watermark=manifest.high_watermark,
        entries=manifest.entry_count,
        size=manifest.size,
        object_bytes=manifest.object_bytes,
        max_timestamp=max((part.max_timestamp for part in manifest.parts), default=NO_TIMESTAMP),
        written_at_ms=manifest.written_at_ms,
    )


class Leftover(NamedTuple):
    """An object that the newest manifest does not need.

    If something delays its deletion, `waits_for` describes that to the user. Otherwise it is empty.
    """

    name: Name
    size: int
    waits_for: str = ""


def leftovers(listing: PartitionListing, manifest: Manifest, referenced: Iterable[Name]) -> list[Leftover]:
    """Return the objects that the newest manifest does not need, in key order.

    `referenced` holds the manifest's pages and the objects of all its entries, including the entries in pages.
    """
    epoch = manifest.name.leader_epoch
    # The state of a leader that has just published this manifest, to which the leaders' rule can be applied.
    leader = ArchiverState(
        listing.keys.topic_id,
        listing.keys.partition,
        epoch,
        may_write=True,
        recovering=False,
        phase=ArchiverPhase.READY,
        draft=manifest,
        published=manifest,
    )
    needed = set(referenced)
    # A leader first deletes the manifests and claims of lower epochs, and the other objects only once those are gone.
    # The second call shows what it would delete then.
    collectable = set(uncollected(leader, tuple(listing.sizes), needed))
    other_names = tuple(name for name in listing.sizes if not isinstance(name, ManifestName | ClaimName))
    collectable.update(uncollected(leader, other_names, needed))
    unneeded: list[Leftover] = []
    for name, size in listing.sizes.items():
        if name in collectable and name not in needed:
            unneeded.append(Leftover(name, size))
        elif isinstance(name, SegmentName | PageName) and name not in needed:
            blocker = f"the leader of epoch {name.leader_epoch} to finish its uploads, because it may still publish it"
            unneeded.append(Leftover(name, size, blocker))
        elif isinstance(name, ManifestName) and name < manifest.name:
            unneeded.append(
                Leftover(
                    name,
                    size,
                    f"the leader of epoch {epoch}, which deletes its own older partition manifests",
                )
            )
    return unneeded


async def report_leftovers(
    store: ObjectStore,
    report: Callable[[dict[str, Any]], None],
    *,
    cluster_id: UUID | None,
    topic: str | None,
) -> tuple[int, int]:
    """Call `report` with a JSON object for each leftover, and return the number of leftovers and their total bytes.

    A partition without a manifest is skipped. If the manifest or one of its pages is unreadable, the leftovers are
    unknown, so the manifest itself is reported with the problem and is not counted. Raises Rejected, Unavailable.
    """
    count = total_bytes = 0

    async def visit(listing: Listing) -> None:
        nonlocal count, total_bytes
        if not isinstance(listing, PartitionListing) or listing.manifest is None:
            return
        try:
            manifest = await read_manifest(store, listing.keys, listing.manifest)
            referenced = await _read_referenced_names(store, listing.keys, manifest)
        except (FormatError, NoSuchObject) as error:
            problem = f"a readable partition manifest and its pages: {error}"
            report({"key": listing.keys.key(listing.manifest), "size": 0, "waitsFor": problem})
            return
        for name, size, waits_for in leftovers(listing, manifest, referenced):
            count += 1
            total_bytes += size
            report({"key": listing.keys.key(name), "size": size, "waitsFor": waits_for})

    async with contextlib.aclosing(scan(store, cluster_id=cluster_id, topic=topic)) as listings:
        await for_each(listings, visit, at_once=AT_ONCE)
    return count, total_bytes


async def _read_referenced_names(store: ObjectStore, keys: PartitionKeys, manifest: Manifest) -> set[Name]:
    """Return the names of all pages and segments that a manifest references. This reads every page."""
    names: set[Name] = set()
    for part in manifest.parts:
        names.add(part.name)
        if isinstance(part, PageRef):
            names.update(entry.name for entry in await read_page(store, keys, part))
    return names
