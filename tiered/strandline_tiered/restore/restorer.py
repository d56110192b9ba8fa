"""Reads a lost cluster's data from the bucket, and executes a restore plan (see `plan`) for a new cluster.

`read_cluster` is read-only. It holds all manifests and pages in memory, which takes a few hundred bytes per segment,
along with the committed offsets of all groups.

`BucketRestore` writes only under the new cluster's prefix. It writes segments, then pages, then the manifest, so a
manifest never references a missing object. It verifies the objects of an interrupted run and copies only corrupt ones
again. At most `at_once` partitions and `at_once` objects are in progress.

`SegmentCopier` copies and verifies one object. It uses a server-side copy if possible. Otherwise it streams the object
through a temporary file and verifies the checksum of every block.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import IO, TypeVar
from uuid import UUID

from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import (
    ManifestName,
    Name,
    OffsetsName,
    PageName,
    PartitionKeys,
    SegmentName,
    TopicKeys,
    cluster_prefix,
    parse_key,
)
from strandline_tiered.formats.manifest import Entry, Manifest, PageRef
from strandline_tiered.formats.manifest_format import encode_manifest
from strandline_tiered.formats.offsets_snapshot import encode_offsets
from strandline_tiered.formats.point_cut import Derivation
from strandline_tiered.formats.segment_object import Tail, build, parse_tail
from strandline_tiered.formats.topic_manifest import TopicManifest, encode_topic_manifest
from strandline_tiered.protocol.newest_objects import load_newest_offsets, load_newest_topic_manifest
from strandline_tiered.reading.inspection import newest_manifest, read_manifest, read_page, scan
from strandline_tiered.reading.listing import Listing, PartitionListing, TopicListing
from strandline_tiered.reading.segment_check import READ_BYTES, MakeLogCheck, check_deeply, check_segment
from strandline_tiered.restore.plan import (
    FoundPartition,
    FoundTopic,
    ObjectCopy,
    OffsetsPlan,
    PartitionPlan,
    TopicPlan,
)
from strandline_tiered.restore.point_objects import derive
from strandline_tiered.restore.spool import Spool
from strandline_tiered.stores.object_store import (
    NoSuchObject,
    ObjectInfo,
    ObjectStore,
    Rejected,
    put_verified,
    read_exactly,
)
from strandline_tiered.stores.workers import for_each

_CANNOT_COPY = ("NotImplemented", "MethodNotAllowed")
"""The error codes of a server that does not support server-side copies."""

COPIES_AT_ONCE = 8
T = TypeVar("T")

READS_AT_ONCE = 16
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
            partition = await _find_partition(store, listing)
            topic_keys = TopicKeys(listing.keys.cluster_id, listing.keys.topic, listing.keys.topic_id)
            partitions.setdefault(topic_keys, []).append(partition)
        else:
            topics[listing.keys] = await _find_topic(store, listing)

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
    """Read one partition again. Raises Rejected, Unavailable."""
    sizes: dict[Name, int] = {}
    async for info in store.list(keys.prefix):
        name = keys.parse(info.key)
        if name is not None:
            sizes[name] = info.size
    return await _find_partition(store, PartitionListing(keys, sizes))


async def has_changed(store: ObjectStore, cluster_id: UUID, found: Iterable[FoundTopic]) -> bool:
    """Whether the cluster has written manifests or offsets since `found` was read. Raises Rejected, Unavailable."""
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


async def _find_topic(store: ObjectStore, listing: TopicListing) -> FoundTopic:
    manifest: TopicManifest | None = None
    problem = ""
    if listing.manifest is not None:
        try:
            manifest = await load_newest_topic_manifest(store, listing.keys)
        except FormatError as error:
            problem = f"damaged topic manifest: {error}"
    return FoundTopic(listing.keys, listing.highest_epoch, manifest, problem=problem)


async def _find_partition(store: ObjectStore, listing: PartitionListing) -> FoundPartition:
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


@dataclass(slots=True)
class Progress:
    """The progress of a restore. `objects_kept` were intact from an earlier run, and `objects_repaired` were corrupt."""

    objects: int = 0
    objects_total: int = 0
    bytes: int = 0
    bytes_total: int = 0
    objects_kept: int = 0
    objects_repaired: int = 0
    manifests: int = 0


class BucketRestore:
    """One run of a restore. It calls `changed` with the progress after each step."""

    def __init__(
        self,
        store: ObjectStore,
        *,
        log_check: MakeLogCheck | None = None,
        at_once: int = COPIES_AT_ONCE,
        changed: Callable[[Progress], None] = lambda _: None,
        source: ObjectStore | None = None,
        is_same_bucket: bool = False,
    ) -> None:
        """`source` is the old cluster's bucket, if it is not `store`. See `SegmentCopier` for `is_same_bucket`."""
        self._store = store
        self._copier = SegmentCopier(store, log_check, source, is_same_bucket=is_same_bucket)
        self._at_once = at_once
        self._objects = asyncio.Semaphore(at_once)
        self._changed = changed
        self.progress = Progress()

    async def topics(self, topics: Iterable[TopicPlan]) -> None:
        """Write the objects and manifests of the topics. Raises FormatError, NoSuchObject, Rejected, Unavailable."""
        topics = list(topics)
        partitions = [partition for topic in topics for partition in topic.partitions]
        errors = await self.partitions(partitions)
        if errors:
            raise next(iter(errors.values()))
        await self.topic_manifests(topics)

    async def partitions(
        self, partitions: Sequence[PartitionPlan]
    ) -> dict[PartitionKeys, NoSuchObject | FormatError]:
        """Write the objects and manifests of partitions. Raises Rejected, Unavailable.

        Return the partitions whose manifests were not written because a source object was missing or damaged. These
        partitions are subtracted from `progress`.
        """
        progress = self.progress
        errors: dict[PartitionKeys, NoSuchObject | FormatError] = {}
        progress.objects_total += sum(len(partition.copies) for partition in partitions)
        progress.bytes_total += sum(partition.object_bytes for partition in partitions)

        async def write(plan: PartitionPlan) -> None:
            done: list[Entry] = []
            try:
                await self._partition(plan, done)
            except (NoSuchObject, FormatError) as error:
                errors[plan.keys] = error
                progress.objects -= len(done)
                progress.bytes -= sum(entry.object_bytes for entry in done)
                progress.objects_total -= len(plan.copies)
                progress.bytes_total -= plan.object_bytes

        await for_each(_as_async_iterator(partitions), write, at_once=self._at_once)
        return errors

    async def topic_manifests(self, topics: Iterable[TopicPlan]) -> None:
        """Write the manifests of the topics that keep their ids. Raises Rejected, Unavailable."""

        async def write(topic: TopicPlan) -> None:
            await self._store.put(
                topic.keys.key(topic.manifest.name), (encode_topic_manifest(topic.manifest),)
            )

        await for_each(
            _as_async_iterator(topic for topic in topics if topic.partitions), write, at_once=self._at_once
        )

    async def leftovers(
        self, cluster_id: UUID, topics: Iterable[TopicPlan], offsets: OffsetsPlan
    ) -> list[str]:
        """Return the keys that earlier attempts wrote and this plan does not contain. Raises Rejected, Unavailable."""
        wanted: set[str] = set()
        for topic in topics:
            wanted.add(topic.keys.key(topic.manifest.name))
            for partition in topic.partitions:
                wanted.add(partition.keys.key(partition.manifest.name))
                wanted.update(partition.pages)
                wanted.update(copy.target for copy in partition.copies)
        wanted.update(key for key, _ in offsets.objects())
        keys = [
            info.key async for info in self._store.list(cluster_prefix(cluster_id)) if info.key not in wanted
        ]
        return [key for key in keys if parse_key(key) is not None]

    async def offsets(self, plan: OffsetsPlan) -> None:
        """Write the snapshots of group offsets. Raises Rejected, Unavailable."""
        for key, snapshot in plan.objects():
            await self._store.put(key, (encode_offsets(snapshot),))

    async def _partition(self, plan: PartitionPlan, done: list[Entry]) -> None:
        """Write one partition. Each finished copy is appended to `done`, which the caller needs after a failure."""
        existing_keys: set[str] = set()
        if plan.copies:
            existing_keys = {info.key async for info in self._store.list(plan.keys.prefix)}

        async def copy(planned: ObjectCopy) -> None:
            async with self._objects:
                await self._copy(plan, planned, exists=planned.target in existing_keys)
                done.append(planned.entry)

        await for_each(_as_async_iterator(plan.copies), copy, at_once=self._at_once)
        for key, data in plan.pages.items():
            await self._store.put(key, (data,))
        await self._store.put(plan.keys.key(plan.manifest.name), (encode_manifest(plan.manifest),))
        self.progress.manifests += 1
        self._changed(self.progress)

    async def _copy(self, plan: PartitionPlan, planned: ObjectCopy, *, exists: bool) -> None:
        """Write one segment object, unless an earlier run has left an intact one. `exists` means that it left any."""
        entry, progress = planned.entry, self.progress
        is_reusable = False
        if exists:
            is_reusable = await self._copier.is_intact(plan.keys, entry, planned.target)
        if is_reusable:
            progress.objects_kept += 1
        elif planned.content is not None:
            await put_verified(self._store, planned.target, (planned.content,))
        else:
            await self._copier.copy(plan.keys, entry, planned.source, planned.target, planned.derivation)
        if exists and not is_reusable:
            progress.objects_repaired += 1
        progress.objects += 1
        progress.bytes += entry.object_bytes
        self._changed(progress)


async def _as_async_iterator(items: Iterable[T]) -> AsyncIterator[T]:
    for item in items:
        yield item


class SegmentCopier:
    """Copies segments within `store`, or into it from `source`. With `log_check`, it verifies each copy in full."""

    def __init__(
        self,
        store: ObjectStore,
        log_check: MakeLogCheck | None = None,
        source: ObjectStore | None = None,
        *,
        is_same_bucket: bool = False,
    ) -> None:
        """`is_same_bucket` means that `source` is a view of `store`, so that its server can copy between them."""
        self._store = store
        self._source = store if source is None else source
        self._log_check = log_check
        self._server_copies = source is None or is_same_bucket
        self._spool = Spool()

    async def copy(
        self,
        keys: PartitionKeys,
        entry: Entry,
        source: str,
        target: str,
        derivation: Derivation | None = None,
    ) -> None:
        """Copy or derive the object of an entry of `keys`, and check the result.

        Raises FormatError if the source or the copy is corrupt. Also raises NoSuchObject, Rejected, Unavailable.
        """
        if derivation is not None:
            await self._derive(derivation, source, target)
        else:
            await self._copy_unchanged(entry, source, target)
        if not await self.is_intact(keys, entry, target):
            # No manifest references the copy yet. Delete it, or a later run with a shallower check might accept it.
            await self._store.delete([target])
            raise FormatError(f"{target}: the copy of {source} does not match the manifest")

    async def is_intact(self, keys: PartitionKeys, entry: Entry, key: str) -> bool:
        """Whether the object at `key` matches the entry. Raises NoSuchObject, Rejected, Unavailable."""
        try:
            if self._log_check is None:
                await check_segment(self._store, keys, entry, key=key)
            else:
                await check_deeply(self._store, keys, entry, self._log_check, key=key)
        except FormatError:
            return False
        return True

    async def _copy_unchanged(self, entry: Entry, source: str, target: str) -> None:
        if self._server_copies:
            try:
                await self._source.copy(ObjectInfo(source, entry.object_bytes), target)
            except Rejected as rejected:
                if rejected.reason not in _CANNOT_COPY:
                    raise
                # This copy and all later ones go through a temporary file.
                self._server_copies = False
        if not self._server_copies:
            async with self._spool.file(entry.object_bytes) as file:
                await self._fetch(entry, source, file)
                await self._store.put(target, _FileSource(file, entry.object_bytes))

    async def _derive(self, derivation: Derivation, source: str, target: str) -> None:
        derived = await derive(self._source, source, derivation)
        async with self._spool.file(derivation.source.log_bytes) as file:
            await self._fetch_log(source, derived.source_tail, derived.entry.log_bytes, file)
            await asyncio.to_thread(file.flush)
            log = _CheckedLog(file, derived.entry.log_bytes, derived.source_tail)
            await self._store.put(
                target, await asyncio.to_thread(build, derived.info, log, derived.companions)
            )

    async def _fetch_log(self, source: str, tail: Tail, at_least_bytes: int, file: IO[bytes]) -> None:
        """Download whole blocks from the start of an object's log, and verify their checksums. Raises FormatError."""
        step = max(1, READ_BYTES // tail.footer.block_bytes) * tail.footer.block_bytes
        for start in range(0, at_least_bytes, step):
            piece = await self._source.get(source, start, min(start + step, tail.footer.log_bytes))
            tail.check(start, piece)
            await asyncio.to_thread(file.write, piece)

    async def _fetch(self, entry: Entry, source: str, file: IO[bytes]) -> None:
        """Download an object to a file and verify its checksums. Raises FormatError."""
        tail_bytes = await self._source.get(source, entry.log_bytes, entry.object_bytes)
        await self._fetch_log(source, parse_tail(tail_bytes, entry.object_bytes), entry.log_bytes, file)
        await asyncio.to_thread(file.write, tail_bytes)
        await asyncio.to_thread(file.flush)


class _FileSource:
    """See `Source`: a temporary file."""

    def __init__(self, file: IO[bytes], size: int) -> None:
        self._descriptor = file.fileno()
        self.size = size

    def read(self, start: int, length: int) -> bytes:
        """See `Source.read`."""
        return os.pread(self._descriptor, length, start)


class _CheckedLog:
    """See `Source`: the first `size` bytes of a log, from a temporary file that has its whole blocks.

    A derived object gets new checksums, which would hide damage to the temporary file. Each read is therefore verified
    against the checksums of the source.
    """

    def __init__(self, file: IO[bytes], size: int, tail: Tail) -> None:
        self._file = _FileSource(file, tail.footer.log_bytes)
        self._tail = tail
        self.size = size

    def read(self, start: int, length: int) -> bytes | memoryview:
        """See `Source.read`."""
        block_bytes = self._tail.footer.block_bytes
        end = start + length
        # Checksums cover whole blocks, so the range is widened to block boundaries.
        blocks_start = start - start % block_bytes
        padding_bytes = -end % block_bytes
        blocks_end = min(end + padding_bytes, self._file.size)
        blocks = read_exactly(self._file, blocks_start, blocks_end - blocks_start)
        try:
            self._tail.check(blocks_start, blocks)
        except FormatError as error:
            raise OSError(errno.EIO, f"a temporary file is damaged: {error}") from error
        return blocks[start - blocks_start : end - blocks_start]
