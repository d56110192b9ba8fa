"""Writes the objects of a restore plan (see `plan`) into the bucket of a new cluster.

For each partition, `BucketRestore` writes the segments, then the pages, and then the manifest, so a manifest never
references a missing object. It writes only under the new cluster's prefix, and leaves the old cluster's objects unchanged.

An interrupted restore resumes by running the same plan again. A segment that already exists is verified, and is copied
again only if it is corrupt. At most `at_once` partitions and `at_once` segments are in progress at a time.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass
from uuid import UUID

from strandline_backup.restore.plan import ObjectCopy, OffsetsPlan, PartitionPlan, TopicPlan
from strandline_backup.restore.segment_copier import SegmentCopier
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys, cluster_prefix, parse_key
from strandline_tiered.formats.manifest import Entry
from strandline_tiered.formats.manifest_format import encode_manifest
from strandline_tiered.formats.offsets_snapshot import encode_offsets
from strandline_tiered.formats.topic_manifest import encode_topic_manifest
from strandline_tiered.reading.segment_check import MakeLogCheck
from strandline_tiered.stores.object_slots import OBJECTS_AT_ONCE, ObjectSlots
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, put_verified
from strandline_tiered.stores.workers import for_each

LARGE_COPIES_AT_ONCE = 8


@dataclass(slots=True)
class Progress:
    """The progress of a restore. `objects` and `bytes` count the finished segments, out of the planned totals."""

    objects: int = 0
    objects_total: int = 0
    bytes: int = 0
    bytes_total: int = 0
    objects_kept: int = 0
    """The segments that an earlier run had already copied intact."""
    objects_repaired: int = 0
    """The segments that an earlier run had left corrupt, and that this run has written again."""
    manifests: int = 0
    """The number of finished partitions, each of which ends with its manifest."""


class BucketRestore:
    """One run of a restore. It calls `changed` with the progress after each step."""

    def __init__(
        self,
        store: ObjectStore,
        *,
        log_check: MakeLogCheck | None = None,
        at_once: int = OBJECTS_AT_ONCE,
        changed: Callable[[Progress], None] = lambda _: None,
        source: ObjectStore | None = None,
        is_same_bucket: bool = False,
        progress: Progress | None = None,
    ) -> None:
        """`source` is the old cluster's bucket, if it is not `store`. See `SegmentCopier` for `is_same_bucket`."""
        self._store = store
        self._copier = SegmentCopier(store, log_check, source, is_same_bucket=is_same_bucket)
        self._at_once = at_once
        self._copy_slots = ObjectSlots(at_once, LARGE_COPIES_AT_ONCE)
        self._report_progress = changed
        self.progress = progress or Progress()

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
            source = planned.entry if planned.derivation is None else planned.derivation.source
            async with self._copy_slots.slot(source.object_bytes):
                await self._copy(plan, planned, exists=planned.target in existing_keys)
                done.append(planned.entry)

        await for_each(_as_async_iterator(plan.copies), copy, at_once=min(self._at_once, len(plan.copies)))
        for key, data in plan.pages.items():
            await self._store.put(key, (data,))
        await self._store.put(plan.keys.key(plan.manifest.name), (encode_manifest(plan.manifest),))
        self.progress.manifests += 1
        self._report_progress(self.progress)

    async def _copy(self, plan: PartitionPlan, planned: ObjectCopy, *, exists: bool) -> None:
        """Write one segment object, unless an earlier run has left an intact copy, and report the progress.

        `exists` tells whether the bucket already has an object under the target key.
        """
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
        self._report_progress(progress)


async def _as_async_iterator[T](items: Iterable[T]) -> AsyncIterator[T]:
    for item in items:
        yield item
