"""Runs tiered storage within a broker: opens the bucket, and keeps the led partitions uploading to it.

Tiered storage copies the sealed segments of a log to the bucket, so that brokers can delete their local copies and a lost
cluster can be restored.

A broker with a bucket has one `Tiering`. The broker calls `roles_changed` when it gains or loses leaderships, which
starts and stops archivers. The task `run` *polls* every archiver twice a second. A poll seals the active segment if its
records have waited too long, uploads sealed segments, and applies retention or starts a scrub when those are due. Seals
for the deadline and retention can be due for all partitions at once, so they wait for their turns in the `BucketPacer`.

The key of a manifest consists of the leader epoch and a sequence number, and no key may ever get two different contents.
A broker that leads again in the same epoch, after a restart or a log failure, does not know which keys it has used, and
its earlier requests may still reach the bucket. Only the first archiver of an epoch may therefore write
(docs/design/cluster.md#epochs and docs/design/tiering.md#claim-then-read-write-then-look). A later archiver serves reads
until there is a new epoch. After a restart the controller assigns that epoch on its own. After a log failure the broker
requests it.

`retention.TieredRetention` decides which records have expired.
`keeper.BucketKeeper` writes the other objects that a restore needs.
"""

import asyncio
import logging
from collections import defaultdict
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import UUID

from strandline_broker.config.broker import DIRECTORY_PREFIX, BrokerConfig
from strandline_broker.log.housekeeping.sealing import exceeds_local_retention
from strandline_broker.problems import PartitionId, Problems
from strandline_broker.replica.partition import Alignment, Partition
from strandline_broker.replica.remote import RemoteCorrupt, RemoteUnavailable
from strandline_broker.seams.local_disk import LocalDisk
from strandline_broker.tasks import in_groups
from strandline_broker.tiering.archiver import Archiver
from strandline_broker.tiering.bucket_log import BucketReader
from strandline_broker.tiering.compacted import bytes_from, refresh_gap_s
from strandline_broker.tiering.deadlines import due_seals, max_lead_s
from strandline_broker.tiering.earlier_uploads import Listings, UploadSearch
from strandline_broker.tiering.form_check import check_request_forms
from strandline_broker.tiering.gate import BucketGate
from strandline_broker.tiering.merging.transfers import MergeTransfers
from strandline_broker.tiering.pacing import BucketPacer, gap_within
from strandline_broker.tiering.retention import NO_PAUSES, RetentionPauses, TieredRetention
from strandline_broker.tiering.tail_age_limit import AgeLimit
from strandline_broker.tiering.uploader import SegmentUploader
from strandline_broker.tiering.yielding_store import YieldingStore
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.model import ANNOTATION_ACCEPT
from strandline_protocol.errors import IdentityError, KafkaError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.protocol.effects import BucketEffects
from strandline_tiered.protocol.machine import ArchiverPhase
from strandline_tiered.protocol.newest_objects import load_newest_offsets
from strandline_tiered.reading.disk_cache import DiskCache
from strandline_tiered.stores.bucket_url import is_bucket_url
from strandline_tiered.stores.counting_store import CountingStore, RequestCounts
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError
from strandline_tiered.stores.open_store import open_bucket
from strandline_tiered.stores.probe import Capabilities, probe

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Collection, Hashable, Iterator

    from strandline_broker.log.log import Log
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_broker.seams.threads import Threads
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.offsets_snapshot import OffsetsSnapshot

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.5
PROBE_INTERVAL_S = 30.0
"""The pause before an unusable bucket is probed again."""
RESTART_AFTER_S = 30.0
"""Minimum interval between restarts of a partition's archiver after unexpected errors."""
RETENTION_EVERY = 10
"""Retention is applied once in this many polls."""
RETENTION_PERIOD_S = 60.0
"""If records expire in all partitions at once, the partitions take their turns within this time."""
UPLOADS_PER_PARTITION = 2
"""The number of segments that one archiver uploads at a time. The broker's total has its own setting."""
MAX_PROBLEMS = 5
"""Maximum number of problems reported per partition."""
CACHE_DIRECTORY = "tier-cache"
"""Subdirectory of the data directory. It is emptied at startup."""
_LOADING_PHASES = (ArchiverPhase.CLAIMING, ArchiverPhase.LISTING, ArchiverPhase.LOADING)
"""The phases in which an archiver has not loaded its manifest yet."""


class TierProblem(NamedTuple):
    """Unreadable records [start_offset, end_offset) of a partition, which need an administrator's attention.

    `kind` is `Lost` if objects are missing or damaged, or `Stuck` if the archiver has stopped and the bucket is not
    read. Deleting the records below `end_offset` resolves both. `message` gives the details.
    """

    partition: int
    kind: str
    start_offset: int
    end_offset: int
    message: str

    def row(self) -> dict[str, Any]:
        """Return the JSON representation."""
        return {
            "partition": self.partition,
            "kind": self.kind,
            "startOffset": self.start_offset,
            "endOffset": self.end_offset,
            "message": self.message,
        }


class TierStats(NamedTuple):
    """The tiering status of one partition on its leader. The defaults of -1 mean that a value is unknown."""

    phase: str
    """The value of the `ArchiverPhase`."""
    remote_bytes: int = -1
    """The size of the records that the manifest references."""
    object_bytes: int = -1
    """The size of the objects that hold those records."""
    remote_log_start: int = -1
    """The manifest's log start offset."""
    remote_end: int = -1
    """The offset after the manifest's last record, from which the uploads continue."""
    unprotected_bytes: int = -1
    """The size of the local data that is not in the bucket yet."""
    unprotected_age_ms: int = -1
    """The age of the oldest record that is not in the bucket yet."""
    problem: str = ""
    """Why the archiver is stuck or the leader cannot serve yet."""
    problems: tuple[TierProblem, ...] = ()
    """The ranges of records that consumers cannot read."""
    compacted_bytes: int | None = None
    """The size of a compacted log that is complete on the volume, and None for any other log."""
    should_copy: bool = True
    """False if the topic has switched its uploads off."""


class _ActiveSegment(NamedTuple):
    """The segment that was active when its partition was polled."""

    archiver: Archiver
    base_offset: int


def unprotected_bytes(log: Log, end_offset: int) -> int:
    """Return the size of the segments that are not completely in the bucket, whose data ends at `end_offset`."""
    if log.config.compact:
        # The cleaner merges uploaded segments with newer ones, so whole segments would overstate the size.
        with suppress(KafkaError):
            return bytes_from(log, end_offset)
    first = log.segment_of(end_offset) if end_offset > log.start_offset else 0
    return sum(segment.size for segment in log.segments[first:])


def _first_offset_to_upload(archiver: Archiver) -> int:
    """Return the first offset that is not in the bucket. Until the manifest is loaded, the last known offset applies."""
    log, manifest = archiver.partition.log, archiver.state.published
    uploaded_end = manifest.end_offset if manifest is not None else log.append_times.uploaded_end
    return max(uploaded_end, log.start_offset)


def _stuck_stats(archiver: Archiver, partition: Partition, problem: str) -> TierStats:
    """Return the status of a stuck archiver, with the range of the records that consumers cannot read."""
    log_start = partition.log_start_offset
    serves_offloaded = archiver.tier.remote is not None
    readable_from = log_start if serves_offloaded else max(partition.log.start_offset, log_start)
    if archiver.divergence:
        problem += (
            f". To upload all diverging logs in place of the bucket's records, annotate the Cluster with "
            f"{ANNOTATION_ACCEPT}={archiver.divergence}"
        )
    stuck = TierProblem(partition.index, "Stuck", log_start, readable_from, problem)
    return TierStats(archiver.state.phase.value, problem=problem, problems=(stuck,))


def _allows_unclean_elections(view: ClusterView, topic_id: UUID) -> bool:
    """Return whether the user has accepted a loss of the topic's records, by enabling unclean leader elections."""
    topic = view.visible_or_hidden(topic_id)
    return topic is not None and any(part.unclean_leader_election for part in topic.slices)


def _isolate_errors(archiver: Archiver, work: Callable[[], None]) -> None:
    """Run one partition's work, so that an error affects no other partition."""
    try:
        work()
    except KafkaError as error:
        logger.error("%r: %s", archiver.partition, error)
    except Exception as error:  # noqa: BLE001 - the error is logged, and the archiver is replaced
        archiver.tasks.note_fatal_error(error)


def bucket_of(config: BrokerConfig) -> tuple[ObjectStore, RequestCounts] | None:
    """Open the configured bucket and return it with its request counts, or None if none is configured."""
    if config.tiering_bucket is None:
        return None
    opened = open_bucket(
        config.tiering_bucket.removeprefix(DIRECTORY_PREFIX),
        endpoint_url=config.tiering_endpoint_url,
        region=config.tiering_region,
        path_style=config.path_style,
        ca_file=config.tiering_ca_file,
        credentials_directory=config.tiering_credentials_directory,
        encryption=config.parse_encryption(),
    )
    return opened.store, opened.counts


class Tiering:
    """The bucket, and an archiver for each tiered partition that this broker leads."""

    _polls = 0
    """The number of polls so far."""

    def __init__(
        self,
        config: BrokerConfig,
        store: ObjectStore,
        *,
        counts: RequestCounts,
        cluster_id: str,
        incarnation: str,
        clock: Clock,
        rng: random.Random,
        threads: Threads,
        cache_directory: str | None = None,
        retention_pauses: RetentionPauses = NO_PAUSES,
        purged_ids: Callable[[], frozenset[UUID]] = frozenset,
        may_lose_records: Callable[[UUID], bool] = lambda _: False,
        point_interval_ms: Callable[[], int] = lambda: 0,
        age_limit: AgeLimit | None = None,
        problems: Problems | None = None,
    ) -> None:
        """Create the caches and the uploader. Raises IdentityError if the cluster id is not a UUID.

        Without `cache_directory`, remote reads have no disk cache. The callbacks read facts about the cluster that can
        change while the broker runs:

        - `purged_ids` returns the ids of the topics that are permanently deleted.
        - `may_lose_records` returns whether a topic prefers the loss of unreadable records to being unavailable.
        - `point_interval_ms` returns the interval between restore points, or 0 if the cluster takes none.

        With `age_limit`, records that are in tails do not count as waiting for their upload.
        """
        try:
            self.cluster_id = UUID(cluster_id)
        except ValueError as error:
            raise IdentityError(f"tiered storage needs a UUID as cluster id, not {cluster_id!r}") from error
        self._config = config
        self.pacer = BucketPacer()
        self._point_interval_ms = point_interval_ms
        self._age_limit = age_limit
        # The logs that the current poll found near their upload deadlines, by deadline, with the seconds that remain.
        self._near_deadline: dict[int, dict[_ActiveSegment, float]] = defaultdict(dict)
        self.store = BucketGate(YieldingStore(store))
        """The bucket, behind the gate that rejects writes while another copy of the cluster may own the bucket."""
        self.problems = problems if problems is not None else Problems(clock.now_ms)
        self.counts = counts
        """Requests sent to the bucket so far."""
        self.prices = config.prices
        self._started_at = clock.monotonic()
        self.capabilities: Capabilities | None = None
        """The result of the last probe, or None before the first one."""
        self.usable = asyncio.Event()
        """Set once the probe has succeeded."""
        self.incarnation = incarnation
        """Identifies this run of the broker. It never writes under an epoch that was assigned to another incarnation."""
        self._clock, self._rng = clock, rng
        self._loop = asyncio.get_running_loop()
        self._executor = threads.pool("tiering")
        self._archivers: dict[PartitionId, Archiver] = {}
        # The running searches for the earlier uploads of untiered partitions. See `earlier_uploads`.
        self._searches: dict[PartitionId, UploadSearch] = {}
        self._listings = Listings(clock, rng)
        # The last epoch of each partition in which this process may have written to the bucket. A forgotten epoch could
        # get a second writer, so an entry is removed only when its topic is purged and can never be written again.
        self._last_written_epoch: dict[PartitionId, int] = {}
        self._purged_ids = purged_ids
        self._may_lose_records = may_lose_records
        # The purged topics whose epochs and cached objects were already dropped.
        self._forgotten_ids = frozenset[UUID]()
        # When each partition's next scrub is due, and the earliest time at which its archiver may be restarted again.
        self._scrub_at: dict[PartitionId, float] = {}
        self._restart_at: dict[PartitionId, float] = {}
        # The tasks that close former archivers, as an ordered set.
        self._closing: dict[asyncio.Task[None], None] = {}
        self.retention = TieredRetention(
            self.store, retention_pauses, clock, check_interval_ms=config.log_retention_check_interval_ms
        )
        self._cache_executor = threads.pool("tier-cache")
        disk_cache = self._disk_cache(cache_directory)
        self.reader = BucketReader(store, config.tiering_cache_memory_bytes, disk_cache)
        self.uploader = self._create_uploader(threads)
        self.merges = MergeTransfers(
            self.uploader,
            executor=threads.pool("tier-merge"),
            pacer=self.pacer,
            upload_interval_s=self._upload_interval_s,
        )
        self.on_archiver: Callable[[Archiver], None] = lambda _: None
        """Called with each archiver that has just started."""
        self.failures = 0
        """Failures counted by archivers that have since been closed."""

    def _create_uploader(self, threads: Threads) -> SegmentUploader:
        return SegmentUploader(
            self.store,
            executor=self._executor,
            clock=self._clock,
            new_id=self._new_id,
            max_uploads=self._config.tiering_uploads_max,
            bytes_per_second=self._config.tiering_upload_max_bytes_per_second,
            pause=threads.pause,
        )

    def _upload_interval_s(self) -> float:
        """Return how often a quiet partition uploads an object."""
        deadline_ms = self._config.tiering_max_unuploaded_age_ms
        return min(deadline_ms, self._point_interval_ms() or deadline_ms) / 1000

    def _disk_cache(self, directory: str | None) -> DiskCache | None:
        limit = self._config.tiering_cache_disk_bytes
        if directory is None or limit == 0:
            return None
        executor = self._cache_executor
        cache = DiskCache(
            directory,
            limit,
            in_thread=lambda work, *arguments: self._loop.run_in_executor(executor, work, *arguments),
        )
        # This runs before all other work on that thread. If it fails, later writes fail too and are counted.
        executor.submit(cache.open)
        return cache

    @classmethod
    def open(
        cls,
        config: BrokerConfig,
        bucket: ObjectStore | None,
        cluster_id: str,
        incarnation: str,
        clock: Clock,
        rng: random.Random,
        threads: Threads,
        disk: Disk,
        view: ClusterView,
        problems: Problems,
    ) -> Tiering | None:
        """Create the broker's `Tiering`, or return None if no bucket is passed in or configured."""
        store: ObjectStore
        if bucket is not None:
            counting = CountingStore(bucket)
            store, counts = counting, counting.counts
        else:
            opened = bucket_of(config)
            if opened is None:
                return None
            store, counts = opened
        return cls(
            config,
            store,
            counts=counts,
            cluster_id=cluster_id,
            incarnation=incarnation,
            clock=clock,
            rng=rng,
            threads=threads,
            cache_directory=f"{config.data_dir}/{CACHE_DIRECTORY}" if isinstance(disk, LocalDisk) else None,
            retention_pauses=RetentionPauses.of(view, clock),
            purged_ids=lambda: view.purged_ids,
            may_lose_records=partial(_allows_unclean_elections, view),
            point_interval_ms=lambda: points_of(view.state).interval_ms,
            age_limit=AgeLimit(view, clock) if config.tiering_tail_span_ms else None,
            problems=problems,
        )

    def _new_id(self) -> UUID:
        return UUID(int=self._rng.getrandbits(128), version=4)

    def __iter__(self) -> Iterator[Archiver]:
        """Yield the archivers of visible partitions, which metrics and conditions report on."""
        return (archiver for archiver in self._archivers.values() if not archiver.partition.hidden)

    def all_archivers(self) -> list[Archiver]:
        """Return the archivers, including those of hidden partitions."""
        return list(self._archivers.values())

    def archiver(self, key: PartitionId) -> Archiver | None:
        """Return a partition's archiver, or None if the partition is not tiered or this broker does not lead it."""
        return self._archivers.get(key)

    @property
    def is_loading(self) -> bool:
        """Whether some leader has yet to compare its log with the bucket."""
        return any(archiver.state.phase in _LOADING_PHASES for archiver in self._archivers.values())

    def divergences(self) -> list[str]:
        """Return an incident id for each log that contradicts its manifest.

        An administrator who annotates the Cluster with such an id lets the logs replace the bucket's records.
        """
        return [archiver.divergence for archiver in self._archivers.values() if archiver.divergence]

    # -- roles ---------------------------------------------------------------------------------------------------------

    def roles_changed(self, replicas: PartitionTable, keys: Collection[PartitionId] | None = None) -> None:
        """Start and stop archivers to match the leadership of these partitions, or of all if `keys` is None."""
        led: dict[PartitionId, Partition] = {
            key: partition
            for key, partition in replicas.led(keys)
            if partition.tier is not None and partition.is_leader
        }
        # The partitions whose last archiver found another writer's objects in the bucket.
        contested: set[PartitionId] = set()
        affected = list(self._archivers) if keys is None else keys
        for key in affected:
            archiver, partition = self._archivers.get(key), led.get(key)
            if archiver is None:
                continue
            if partition is not None and archiver.belongs_to(partition):
                continue  # the leadership is unchanged
            self._scrub_at.pop(key, None)
            self._restart_at.pop(key, None)
            self._remove_archiver(key, archiver)
            if archiver.state.phase is ArchiverPhase.SUPERSEDED or archiver.state.mismatch is not None:
                contested.add(key)
        for key, partition in led.items():
            if key not in self._archivers:
                self._start_archiver(key, partition, distrusts_epochs=key in contested)
        self._update_searches(replicas, keys)

    def _update_searches(self, replicas: PartitionTable, keys: Collection[PartitionId] | None) -> None:
        """Start and cancel the searches for earlier uploads, to match the leadership of these partitions.

        A leader that was elected with a possible loss of records must *align* its log, which means comparing the log with
        the bucket before it serves. If its partition is not tiered, a search finds out whether the bucket has anything to
        compare.
        """
        led = {key: partition for key, partition in replicas.led(keys) if partition.is_leader}
        affected = list(self._searches) if keys is None else keys
        for key in affected:
            search, partition = self._searches.get(key), led.get(key)
            if search is None:
                continue
            if partition is None or not search.belongs_to(partition):
                del self._searches[key]
                search.task.cancel()
        for key, partition in led.items():
            if partition.alignment is Alignment.LOG and partition.tier is None and key not in self._searches:
                bucket_keys = PartitionKeys(self.cluster_id, partition.topic, *key)
                bucket = BucketEffects(self.store, bucket_keys, partition.leader_epoch, self._new_id)
                on_found = partial(self._start_archiver, key, partition)
                self._searches[key] = UploadSearch(partition, bucket, self._listings, on_found)

    def _start_archiver(
        self, key: PartitionId, partition: Partition, *, distrusts_epochs: bool = False
    ) -> None:
        """Start an archiver. It may write only if the epoch was assigned to this run of the broker and is still unused.

        `distrusts_epochs` means that the previous archiver found another writer's objects. The new archiver then compares
        batches, because equal leader epochs no longer prove that the log and the bucket have the same records.
        """
        leadership = partition.leadership
        assert leadership is not None, "this broker leads the partition"
        topic_id, index = key
        epoch = partition.leader_epoch
        last_written_epoch = self._last_written_epoch.get(key, -1)
        # The last epoch of a purged topic may be forgotten already, so its archiver must not write.
        is_purged = topic_id in self._purged_ids()
        is_own_epoch = leadership.state.leader_incarnation == self.incarnation and not is_purged
        is_first_writer = is_own_epoch and last_written_epoch < epoch
        if not is_purged:
            self._last_written_epoch[key] = max(epoch, last_written_epoch)
        keys = PartitionKeys(self.cluster_id, partition.topic, topic_id, index)
        # An archiver that may not write sends only one PUT, which repeats its *claim*, the empty object that announces
        # its epoch. The gate's check uses the cluster store, and such a leader must be able to serve while that store is
        # unavailable. It therefore bypasses the gate, unless the gate is known to be shut.
        store = self.store if is_first_writer or self.store.ownership.is_shut else self.store.unchecked
        archiver = self._archivers[key] = Archiver(
            partition,
            keys,
            bucket=BucketEffects(store, keys, epoch, self._new_id),
            uploader=self.uploader,
            merges=self.merges,
            reader=self.reader,
            clock=self._clock,
            loop=self._loop,
            rng=self._rng,
            may_write=is_first_writer,
            max_uploads=UPLOADS_PER_PARTITION,
            # The controller replaces an earlier incarnation's epoch without a request.
            wants_epoch=is_own_epoch and not is_first_writer,
            distrusts_epochs=distrusts_epochs,
            ownership=self.store.ownership,
            problems=self.problems,
            may_lose_records=lambda: self._may_lose_records(topic_id),
        )
        interval_s = self._config.tiering_scrub_interval_ms / 1000
        # The first scrub comes at a random time, so that the partitions of a broker are not all scrubbed together.
        self._scrub_at[key] = self._clock.monotonic() + interval_s * self._rng.uniform(0.1, 1.0)
        archiver.begin()
        self.on_archiver(archiver)

    def _remove_archiver(self, key: PartitionId, archiver: Archiver) -> None:
        del self._archivers[key]
        self.failures += archiver.failures
        self._close_in_background(archiver)

    def _close_in_background(self, archiver: Archiver) -> None:
        task = self._loop.create_task(archiver.close())
        self._closing[task] = None
        task.add_done_callback(self._closing.pop)

    async def close(self) -> None:
        """Stop all archivers and close the bucket. Requests that were already sent may still land."""
        for archiver in self._archivers.values():
            self._close_in_background(archiver)
        self._archivers.clear()
        self.pacer.close()
        searches = [search.task for search in self._searches.values()]
        for task in searches:
            task.cancel()
        await asyncio.gather(*self._closing, *searches, return_exceptions=True)
        await self.reader.close()
        await self.store.close()
        self._executor.shutdown()
        self.merges.executor.shutdown()
        self._cache_executor.shutdown()

    # -- upkeep --------------------------------------------------------------------------------------------------------

    async def probe(self) -> None:
        """Probe the bucket until it is usable, and log each change of the result. Then try the rarer requests."""
        while self.capabilities is None or not self.capabilities.usable:
            if self.capabilities is not None:
                await asyncio.sleep(PROBE_INTERVAL_S)
            former = self.capabilities
            self.capabilities = await probe(self.store.unchecked, rng=self._rng)
            if self.capabilities != former:
                level = logging.INFO if self.capabilities.usable else logging.ERROR
                logger.log(
                    level, "the bucket %s: %s", self._config.tiering_bucket, self.capabilities.describe()
                )
        self.usable.set()
        if is_bucket_url(self._config.tiering_bucket or ""):  # A directory has no server that could differ.
            await check_request_forms(self.store.unchecked, self.problems, self._rng)

    async def run(self) -> None:
        """Poll the archivers until cancelled."""
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            self._polls += 1
            self._forget_purged_topics()
            if self._polls % RETENTION_EVERY == 0:
                self.retention.begin_round()
            async for keys in in_groups(self._archivers):
                for key in keys:
                    # The archiver may have been closed while another group was polled.
                    archiver = self._archivers.get(key)
                    if archiver is not None:
                        _isolate_errors(archiver, partial(self._poll_or_restart, key, archiver))
            self._queue_deadline_seals()

    def in_turn(self, queue: Hashable, archiver: Archiver, work: Callable[[], None], gap_s: float) -> None:
        """Run a partition's work when it has its turn in the pacer, unless its archiver has stopped by then."""

        def start() -> None:
            if not (archiver.has_ended or archiver.tasks.has_died or archiver.partition.log.failed):
                _isolate_errors(archiver, work)

        self.pacer.add(queue, (archiver.keys.topic_id, archiver.keys.partition), start, gap_s)

    def _poll_or_restart(self, key: PartitionId, archiver: Archiver) -> None:
        """Poll an archiver, or replace it if an unexpected error has stopped it. Raises KafkaError."""
        if not archiver.tasks.has_died:
            self._poll(key, archiver)
        elif self._clock.monotonic() >= self._restart_at.get(key, 0.0):
            self._restart(key, archiver)

    def _forget_purged_topics(self) -> None:
        """Drop the cached objects and the remembered epochs of the topics that were purged since the last call."""
        purged = self._purged_ids()
        if purged != self._forgotten_ids:
            self.reader.segments.forget_topics(purged - self._forgotten_ids)
            self._forgotten_ids = purged
            self._last_written_epoch = {
                (topic_id, index): epoch
                for (topic_id, index), epoch in self._last_written_epoch.items()
                if topic_id not in purged
            }

    def _restart(self, key: PartitionId, archiver: Archiver) -> None:
        """Replace a failed archiver. As after a broker restart, writing resumes only in a new epoch."""
        self._restart_at[key] = self._clock.monotonic() + RESTART_AFTER_S
        self._remove_archiver(key, archiver)
        if archiver.partition.leadership is not None:
            self._start_archiver(key, archiver.partition)

    def _poll(self, key: PartitionId, archiver: Archiver) -> None:
        """Start the seal, uploads, retention and scrub that are due for one partition. Raises KafkaError."""
        partition = archiver.partition
        log = partition.log
        if log.failed or not partition.is_leader:
            return
        now_ms = self._clock.now_ms()
        if exceeds_local_retention(log, now_ms):
            archiver.tier.request_seal(log.active.base_offset)
        self._seal_if_due(archiver)
        if self._polls % RETENTION_EVERY == 0:
            self._queue_retention(archiver)
            archiver.check_rewrite()
            if archiver.awaits_refresh:
                gap_s = refresh_gap_s(log.size_bytes, self._config.tiering_upload_max_bytes_per_second)
                self.in_turn("refreshes", archiver, archiver.refresh, gap_s)
        now = self._clock.monotonic()
        if now >= self._scrub_at[key]:
            self._scrub_at[key] = now + self._config.tiering_scrub_interval_ms / 1000
            archiver.scrub()

    def _seal_if_due(self, archiver: Archiver) -> None:
        """Seal the active segment if the bucket needs it now, and upload the sealed segments. Raises KafkaError."""
        log = archiver.partition.log
        # The size is checked first, because the active segments of idle partitions are empty and are polled constantly.
        if log.active.size > 0 and archiver.copies:
            if archiver.tier.is_seal_requested or archiver.waits_for_active_segment:
                log.seal(self._clock.now_ms())
            else:
                self._note_near_deadline(archiver)
        archiver.poll_log()

    def _note_near_deadline(self, archiver: Archiver) -> None:
        """Make the log a candidate of `_queue_deadline_seals` if its active segment is old enough."""
        log = archiver.partition.log
        offset = _first_offset_to_upload(archiver)
        # After a leader change, the uploaded data may end within the active segment.
        if not log.active.base_offset < offset < log.end_offset:
            offset = log.active.base_offset
        deadline_ms = self._upload_deadline_ms(log)
        age_ms = self._age_ms(log, offset)
        remaining_s = (deadline_ms - age_ms) / 1000
        lead_s = max_lead_s(deadline_ms / 1000, self._point_interval_ms() / 1000)
        if remaining_s < lead_s:
            remaining_s = self._ms_until_deadline(archiver.partition, age_ms) / 1000
        if remaining_s < lead_s and not self.has_blocked_backlog(archiver):
            self._near_deadline[deadline_ms][_ActiveSegment(archiver, log.active.base_offset)] = remaining_s

    def _queue_deadline_seals(self) -> None:
        # Each deadline has its own queue, so that a topic with a short `segment.ms` waits for no other.
        for deadline_ms, remaining_s in self._near_deadline.items():
            for segment, gap_s in due_seals(remaining_s, deadline_ms / 1000, len(self._archivers)).items():
                seal = partial(self._seal_for_deadline, segment.archiver, segment.base_offset)
                self.in_turn(("deadline", deadline_ms), segment.archiver, seal, gap_s)
        self._near_deadline.clear()

    def _seal_for_deadline(self, archiver: Archiver, base_offset: int) -> None:
        """Seal the segment at `base_offset` if it is still the active one. Raises KafkaError."""
        log = archiver.partition.log
        if log.active.base_offset == base_offset and log.active.size > 0 and archiver.copies:
            log.seal(self._clock.now_ms())
            archiver.poll_log()

    def has_blocked_backlog(self, archiver: Archiver) -> bool:
        """Return whether a sealed segment waits while uploads fail. Another seal would then only add files."""
        is_blocked = archiver.is_failing or archiver.state.phase is ArchiverPhase.STUCK
        return is_blocked and _first_offset_to_upload(archiver) < archiver.partition.log.active.base_offset

    def _upload_deadline_ms(self, log: Log) -> int:
        """Return the age at which a record must be sealed, so that its upload can begin."""
        return min(self._config.tiering_max_unuploaded_age_ms, log.config.roll_ms)

    def _age_ms(self, log: Log, offset: int) -> int:
        """Return the age of a record. A record of unknown age has already reached the deadline."""
        return log.age_ms(offset, self._clock.now_ms(), unknown_ms=self._upload_deadline_ms(log))

    def _unprotected_age_ms(self, partition: Partition, age_ms: int) -> int:
        """Return for how long a disaster would have lost a record of this age that no manifest lists."""
        return age_ms if self._age_limit is None else self._age_limit.apply(partition, age_ms)

    def _ms_until_deadline(self, partition: Partition, age_ms: int) -> int:
        """Return the time until a record must be sealed. Tails extend the upload deadline, but not `segment.ms`."""
        return min(
            self._config.tiering_max_unuploaded_age_ms - self._unprotected_age_ms(partition, age_ms),
            partition.log.config.roll_ms - age_ms,
        )

    def _queue_retention(self, archiver: Archiver) -> None:
        """Apply retention in the partition's turn if records have expired, or at once on a full volume."""
        with_unuploaded = self.retention.expires_unuploaded
        if self.retention.is_volume_full:
            self._apply_retention(archiver, with_unuploaded=with_unuploaded)
        elif self.retention.find_expiry(archiver, with_unuploaded=with_unuploaded) is not None:
            # The turn decides again, because the user may have raised the retention meanwhile.
            apply = partial(self._apply_retention, archiver, with_unuploaded=with_unuploaded)
            gap_s = gap_within(RETENTION_PERIOD_S, len(self._archivers))
            self.in_turn(("retention", with_unuploaded), archiver, apply, gap_s)

    def _apply_retention(self, archiver: Archiver, *, with_unuploaded: bool) -> None:
        needs_seal = self.retention.apply(archiver, with_unuploaded=with_unuploaded)
        if needs_seal:
            self._seal_if_due(archiver)

    # -- group offsets -------------------------------------------------------------------------------------------------

    async def newest_offsets(self, topic: str, topic_id: UUID, partition: int) -> OffsetsSnapshot | None:
        """See `coordinator.loading.SnapshotSource`."""
        keys = PartitionKeys(self.cluster_id, topic, topic_id, partition)
        try:
            return await load_newest_offsets(self.store, keys)
        except FormatError as error:
            raise RemoteCorrupt(str(error)) from error
        except ObjectStoreError as error:
            raise RemoteUnavailable(f"{keys.prefix}: {error}") from error

    # -- statistics ----------------------------------------------------------------------------------------------------

    @property
    def running_s(self) -> float:
        """The number of seconds that `counts` covers."""
        return self._clock.monotonic() - self._started_at

    def stats(self, partition: Partition) -> TierStats | None:
        """Return a partition's tiering status, or None if it is not tiered or this broker does not lead it."""
        archiver = self._archivers.get((UUID(bytes=partition.topic_id), partition.index))
        if archiver is None:
            return None
        state, log = archiver.state, partition.log
        manifest = state.published
        problem = state.problem or archiver.aligner.problem
        if state.phase is ArchiverPhase.STUCK:
            return _stuck_stats(archiver, partition, problem)
        age_ms = self._unprotected_age_ms(partition, self._age_ms(log, _first_offset_to_upload(archiver)))
        if manifest is None:
            return TierStats(
                state.phase.value,
                unprotected_age_ms=age_ms,
                problem=problem,
                should_copy=archiver.should_copy,
            )
        losses = tuple(
            TierProblem(partition.index, "Lost", loss.start_offset, loss.end_offset, loss.cause)
            for loss in archiver.losses[:MAX_PROBLEMS]
        )
        is_complete_on_volume = log.start_offset <= partition.log_start_offset
        return TierStats(
            phase=state.phase.value,
            remote_bytes=manifest.size,
            object_bytes=manifest.object_bytes,
            remote_log_start=manifest.log_start,
            remote_end=manifest.end_offset,
            unprotected_bytes=unprotected_bytes(log, manifest.end_offset),
            unprotected_age_ms=age_ms,
            problem=problem,
            problems=losses,
            compacted_bytes=log.size_bytes if log.config.compact and is_complete_on_volume else None,
            should_copy=archiver.should_copy,
        )
