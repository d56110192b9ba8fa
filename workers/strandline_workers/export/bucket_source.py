"""Reads a topic from its bucket, without a broker.

Brokers upload each partition to the bucket as segment objects, together with a manifest. `BucketSource` reads these objects
with the brokers' own `BucketLog`, so a read from the bucket finds and verifies batches by the same rules as a read from a
broker. `bucket_tails` adds the records that are only in tails.

Brokers may be running meanwhile, and may delete an object after the reader has loaded the manifest that lists it. The
reader then loads the newest manifest and continues at the same offset.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Final, NamedTuple
from uuid import UUID

from strandline_backup.restore.current_cluster import choose_cluster
from strandline_backup.restore.source import SourceChangedError
from strandline_broker.replica.remote import RemoteError, RemoteUnavailable
from strandline_broker.tiering.bucket_log import BucketLog, BucketReader
from strandline_client.errors import CommandError
from strandline_client.kafka.model import Extent
from strandline_client.reading import gaps
from strandline_client.reading.gaps import Cause, MissingRecordsError
from strandline_client.reading.source import (
    NEXT_STEPS,
    Abort,
    Excerpt,
    PartitionState,
    Snapshot,
    choose_partitions,
    covered_offsets,
)
from strandline_protocol.errors import DecodeError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys, SegmentName, TopicKeys
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.reading.inspection import newest_manifest, read_manifest
from strandline_tiered.stores.object_store import NoSuchObject, ObjectStore, SourceFailed
from strandline_workers.export.bucket_tails import TopicTails, load_topic_tails
from strandline_workers.export.bucket_topics import choose_topic

OpenStore = Callable[[], AbstractAsyncContextManager[ObjectStore]]
"""Opens a bucket. The context manager turns the store's errors Rejected and Unavailable into errors for the user."""

_CACHE_BYTES: Final = 48 << 20
_EXCERPT_BYTES: Final = 2 << 20
_PARTITIONS_AT_ONCE: Final = 8
_TURN_BYTES: Final = 256 << 20
"""After this many bytes, a partition makes room for a waiting one."""
_MAX_MANIFESTS: Final = 10
"""How many manifests in a row may be outdated by the time that their objects are read."""
_VERIFY_HINT: Final = "check the bucket with: strandline tier verify --deep"


@contextlib.asynccontextmanager
async def open_bucket_source(open_store: OpenStore, cluster_id: UUID | None) -> AsyncIterator[BucketSource]:
    """Yield a source for a cluster in a bucket, or for the one that `choose_cluster` finds if `cluster_id` is None."""
    async with open_store() as store:
        reader = BucketReader(store, _CACHE_BYTES)
        source = BucketSource(store, reader, cluster_id)
        try:
            yield source
        except SourceChangedError as error:
            raise CommandError(f"{error}; try again") from error
        except (SourceFailed, FormatError) as error:
            raise CommandError(str(error)) from error
        finally:
            await source.close()
            await reader.close()


class _WithTails(NamedTuple):
    """A topic's tails, and a reader of the bucket that also has the segments built from them."""

    topic: TopicTails
    reader: BucketReader


class BucketSource:
    """A `Source` that also raises Rejected and Unavailable."""

    def __init__(self, store: ObjectStore, reader: BucketReader, cluster_id: UUID | None) -> None:
        self._store = store
        self._reader = reader
        self._cluster_id = cluster_id
        self._tails: dict[UUID, _WithTails | None] = {}
        """By topic id, the tails that were loaded for the topic's last snapshot, or None if there were none."""

    async def close(self) -> None:
        """Free the scratch space and the caches of the tails."""
        for topic_id in list(self._tails):
            await self._close_tails(topic_id)

    async def _close_tails(self, topic_id: UUID) -> None:
        if with_tails := self._tails.pop(topic_id, None):
            await with_tails.reader.close()
            with_tails.topic.tails.close()

    async def take_snapshot(self, topic: str, partitions: Collection[int] | None) -> Snapshot:
        """See `Source`. `topic` may be `NAME-ID`."""
        cluster_id = self._cluster_id or await choose_cluster(self._store)
        stored = await choose_topic(self._store, cluster_id, topic)
        chosen = choose_partitions(topic, stored.manifest.partitions, partitions)
        keys = stored.keys
        tails = await self._load_tails(keys, chosen)
        warnings = stored.warnings if tails is None else [*stored.warnings, *tails.warnings()]
        states = await _map_partitions(chosen, lambda index: self._read_state(keys.partition(index), tails))
        return Snapshot(str(cluster_id), keys.topic, keys.topic_id, states, warnings)

    async def _load_tails(self, keys: TopicKeys, partitions: Collection[int]) -> TopicTails | None:
        async def load_manifests() -> dict[int, Manifest | None]:
            return await _map_partitions(
                partitions, lambda index: _load_manifest(self._store, keys.partition(index))
            )

        await self._close_tails(keys.topic_id)
        tails = await load_topic_tails(self._store, keys, partitions, load_manifests)
        if tails is None:
            self._tails[keys.topic_id] = None
        else:
            self._tails[keys.topic_id] = _WithTails(tails, BucketReader(tails.tails.bucket, _CACHE_BYTES))
        return tails

    async def _resume(self, snapshot: Snapshot) -> None:
        """Load the tails for a snapshot that another source has taken. Raises CommandError if they now end earlier."""
        if snapshot.topic_id in self._tails:
            return
        keys = TopicKeys(UUID(snapshot.cluster_id), snapshot.topic, snapshot.topic_id)
        tails = await self._load_tails(keys, snapshot.partitions)
        if tails is None:
            return
        for index, state in snapshot.partitions.items():
            # Otherwise a transaction that the snapshot has as committed could now count as aborted.
            if (await self._read_state(keys.partition(index), tails)).stable_end < state.stable_end:
                raise CommandError(
                    f"the tails of {snapshot.topic}-{index} have changed since the read began; try again"
                )

    async def _read_state(self, keys: PartitionKeys, tails: TopicTails | None) -> PartitionState:
        manifest = await _load_manifest(self._store, keys) if tails is None else tails.manifests[keys]
        if manifest is None:
            await self._require_nothing_uploaded(keys)
            return PartitionState(Extent(0, 0, 0), 0)
        extent = _extent_of(manifest)
        stable_end = (
            extent.end if tails is None else max(extent.log_start, tails.stable_end(keys, extent.end))
        )
        return PartitionState(
            extent, stable_end, uploaded_at_ms=manifest.written_at_ms, known_end=manifest.high_watermark
        )

    async def _require_nothing_uploaded(self, keys: PartitionKeys) -> None:
        """Raise CommandError unless a partition without a manifest can safely be treated as empty.

        A leader writes a claim object before it uploads records. A partition with a claim and no segment has therefore
        uploaded nothing yet. Segments without a manifest, or no objects at all, may mean that objects were lost.
        """
        has_objects = False
        async for info in self._store.list(keys.prefix):
            has_objects = True
            if isinstance(keys.parse(info.key), SegmentName):
                raise CommandError(
                    f"{keys.prefix} has segments but no partition manifest; try again if its first upload is running, "
                    f"or {_VERIFY_HINT}"
                )
        if not has_objects:
            raise CommandError(
                f"{keys.prefix} has no objects; try again if the partition is new, or {_VERIFY_HINT}"
            )

    async def offsets_at(self, snapshot: Snapshot, time_ms: int) -> dict[int, int]:
        """See `Source`."""
        await self._resume(snapshot)

        async def search(partition: int) -> int:
            extent = snapshot.partitions[partition].extent
            if extent.log_start == extent.end:
                return extent.end
            try:
                record = await self._partition(snapshot, partition).query(
                    lambda log: log.offset_for_timestamp(time_ms, extent.end)
                )
            except RemoteError as error:
                raise CommandError(
                    f"cannot search {snapshot.topic}-{partition} by time: {error}; {_VERIFY_HINT}"
                ) from None
            return extent.end if record is None else record.offset

        return await _map_partitions(snapshot.partitions, search)

    async def is_compacted(self, snapshot: Snapshot) -> bool:
        """See `Source`."""
        await self._resume(snapshot)
        for partition in snapshot.partitions:
            manifest = await self._partition(snapshot, partition).first_manifest()
            if manifest is not None:
                return manifest.compacted
        return False

    async def read(self, snapshot: Snapshot, ranges: Mapping[int, range]) -> AsyncGenerator[Excerpt]:
        """Yield excerpts that cover the ranges, as `Source.read` describes.

        Each partition that is being read keeps its manifest in memory, so only `_PARTITIONS_AT_ONCE` are active at a
        time. After `_TURN_BYTES`, an active partition goes to the end of the queue, so that the others get a turn.
        """
        await self._resume(snapshot)
        unread = {partition: offsets for partition, offsets in ranges.items() if offsets}
        waiting = deque(unread)
        active: dict[int, _StoredPartition] = {}
        while unread:
            while waiting and len(active) < _PARTITIONS_AT_ONCE:
                partition = waiting.popleft()
                active[partition] = self._partition(snapshot, partition)
            excerpts = await _map_partitions(
                active, lambda partition: active[partition].read(unread[partition])
            )
            for partition, excerpt in excerpts.items():
                unread[partition] = range(excerpt.offsets.stop, unread[partition].stop)
                if not unread[partition]:
                    del unread[partition], active[partition]
                elif active[partition].bytes_read >= _TURN_BYTES:
                    del active[partition]
                    waiting.append(partition)
                yield excerpt

    def _partition(self, snapshot: Snapshot, partition: int) -> _StoredPartition:
        tails, reader = self._tails[snapshot.topic_id] or (None, self._reader)
        return _StoredPartition(self._store, reader, _keys_of(snapshot, partition), tails)


class _StoredPartition:
    """Reads one partition, and replaces its manifest when that is outdated."""

    def __init__(
        self, store: ObjectStore, reader: BucketReader, keys: PartitionKeys, tails: TopicTails | None
    ) -> None:
        self._store = store
        self._reader = reader
        self._keys = keys
        self._tails = tails
        self._log: BucketLog | None = None
        self.bytes_read = 0

    async def first_manifest(self) -> Manifest | None:
        """Return the manifest with which a read begins, or None if the partition has none."""
        if self._tails is not None:
            return self._tails.manifests[self._keys]
        return await _load_manifest(self._store, self._keys)

    async def read(self, unread: range) -> Excerpt:
        """Return the excerpt at the start of `unread`. Raises CommandError."""
        try:
            excerpt = await self.query(lambda log: self._read_excerpt(log, unread))
        except (RemoteError, DecodeError) as error:
            raise await self._missing_records_error(unread, error) from None
        self.bytes_read += len(excerpt.data)
        return excerpt

    async def _read_excerpt(self, log: BucketLog, unread: range) -> Excerpt:
        data = await log.read(unread.start, _EXCERPT_BYTES)
        # The object may also hold later records, which another entry has replaced.
        in_entry = await _offsets_in_first_object(log, unread)
        transactions = await log.aborted_transactions(unread.start)
        aborts = [
            Abort(aborted.first_offset, aborted.producer_id, aborted.last_offset) for aborted in transactions
        ]
        return Excerpt(self._keys.partition, data, covered_offsets(data, in_entry), aborts)

    async def query[T](self, request: Callable[[BucketLog], Awaitable[T]]) -> T:
        """Run a request, and repeat it while a newer manifest exists. Raises RemoteError, CommandError."""
        log = self._log or self._use(await self.first_manifest())
        for _ in range(_MAX_MANIFESTS):
            try:
                return await request(log)
            except RemoteUnavailable as error:
                # The store has retried already. Its own error says whether it is unreachable or denies access.
                raise error.__cause__ or error from None
            except RemoteError:
                failed_manifest = log.manifest.name
                log = await self._reload()
                if log.manifest.name == failed_manifest:
                    raise  # The manifest is current, so the object is really missing or damaged.
        raise CommandError(
            f"the objects of {self._keys.prefix} are replaced faster than they are read; try again"
        )

    async def _reload(self) -> BucketLog:
        manifest = await _load_manifest(self._store, self._keys)
        if manifest is not None and self._tails is not None:
            manifest = await self._tails.extend(self._keys, manifest)
        return self._use(manifest)

    def _use(self, manifest: Manifest | None) -> BucketLog:
        if manifest is None:
            raise CommandError(
                f"{self._keys.prefix} no longer has a partition manifest; "
                f"unless the topic was deleted and purged, {_VERIFY_HINT}"
            )
        self._log = self._reader.log_of(self._keys, manifest)
        return self._log

    async def _missing_records_error(self, unread: range, error: Exception) -> MissingRecordsError:
        """Return the error for a failed read, with the offsets that it affects."""
        assert self._log is not None, "a request has failed, so there was a manifest"
        extent = _extent_of(self._log.manifest)
        affected = unread
        if self._log.manifest.find(unread.start) is not None:
            with contextlib.suppress(RemoteError):
                affected = await _offsets_in_first_object(self._log, unread)
        gap = gaps.explain(affected, extent, has_read_failed=True)
        detail = f"{error}; {_VERIFY_HINT}" if gap.cause is Cause.UNAVAILABLE else NEXT_STEPS[gap.cause]
        return MissingRecordsError(self._keys.topic, self._keys.partition, gap, detail)


def _keys_of(snapshot: Snapshot, partition: int) -> PartitionKeys:
    return PartitionKeys(UUID(snapshot.cluster_id), snapshot.topic, snapshot.topic_id, partition)


def _extent_of(manifest: Manifest) -> Extent:
    return Extent(manifest.log_start, manifest.log_start, max(manifest.log_start, manifest.end_offset))


async def _offsets_in_first_object(log: BucketLog, offsets: range) -> range:
    """Return the leading offsets that are in the same object as the first one. Raises RemoteError."""
    object_end = await log.end_of_object(offsets.start)
    return range(offsets.start, min(offsets.stop, object_end))


async def _load_manifest(store: ObjectStore, keys: PartitionKeys) -> Manifest | None:
    """Return a partition's newest manifest, or None if it has none. Raises CommandError."""
    for _ in range(_MAX_MANIFESTS):
        name = await newest_manifest(store, keys)
        if name is None:
            return None
        try:
            return await read_manifest(store, keys, name)
        except NoSuchObject:
            continue  # Its leader has deleted it after the listing, so a newer one exists.
        except FormatError as error:
            raise CommandError(f"{keys.key(name)} is unreadable: {error}; {_VERIFY_HINT}") from None
    raise CommandError(
        f"the partition manifests of {keys.prefix} are replaced faster than they are read; try again"
    )


async def _map_partitions[T](
    partitions: Iterable[int], request: Callable[[int], Awaitable[T]]
) -> dict[int, T]:
    """Run a request for each partition, a few at a time. The results have the order of `partitions`."""
    results: dict[int, T] = {}
    ordered = list(partitions)
    for start in range(0, len(ordered), _PARTITIONS_AT_ONCE):
        group = ordered[start : start + _PARTITIONS_AT_ONCE]
        # No request may outlive the store, so all of them end before an error is raised.
        outcomes = await asyncio.gather(*map(request, group), return_exceptions=True)
        for partition, outcome in zip(group, outcomes, strict=True):
            if isinstance(outcome, BaseException):
                raise outcome
            results[partition] = outcome
    return results
