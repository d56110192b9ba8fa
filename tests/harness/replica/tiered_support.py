"""A leader partition with sealed segments, and a bucket to which they are uploaded."""

import asyncio
import random
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from itertools import pairwise
from typing import Any, cast
from uuid import UUID

from tests.harness.replica.support import lead_alone
from tests.virtual.memory_store import MemoryStore
from tests.virtual.sim_disk import SimDisk

from strandline_broker.config.broker import BrokerConfig, spec_of
from strandline_broker.log.config import LogConfig
from strandline_broker.log.log import Log
from strandline_broker.replica.partition import FlushMode, Partition
from strandline_broker.seams.clock import SystemClock
from strandline_broker.tiering.bucket_log import BucketLog, BucketReader
from strandline_broker.tiering.uploader import SegmentUploader
from strandline_protocol.batch import Record, build_batch
from strandline_protocol.produce import ProduceResult, new_result
from strandline_tiered.formats.epochs import history_of
from strandline_tiered.formats.keys import ManifestName, PartitionKeys
from strandline_tiered.formats.manifest import Manifest, Stamped, Uploaded, apply, empty_manifest
from strandline_tiered.protocol.messages import SealedSegment, Upload
from strandline_tiered.stores.object_store import ObjectStore

NOW_MS = 1_700_000_000_000
MIN_MEMORY_BYTES = spec_of(BrokerConfig.__dataclass_fields__["tiering_cache_memory_bytes"].metadata).minimum
KEYS = PartitionKeys(UUID(int=1), "t", UUID(int=2), 0)
PER_BATCH = 3
MEMORY_BYTES = 32 << 20


class LoopClock:
    """The time of the running loop."""

    def monotonic(self) -> float:
        """Return the loop's time in seconds."""
        return asyncio.get_running_loop().time()

    def now_ms(self) -> int:
        """Return the milliseconds since the Unix epoch."""
        return NOW_MS + int(self.monotonic() * 1000)

    def earliest_ms(self) -> int:
        """See `Clock.earliest_ms`."""
        return self.now_ms()

    def latest_ms(self) -> int:
        """See `Clock.latest_ms`."""
        return self.now_ms()


class Inline(Executor):
    """An executor that runs each job immediately."""

    def submit[T](self, job: Callable[..., T], /, *arguments: Any, **keywords: Any) -> Future[T]:
        """See `Executor.submit`."""
        future: Future[T] = Future()
        try:
            future.set_result(job(*arguments, **keywords))
        except Exception as error:  # noqa: BLE001 - as executors do
            future.set_exception(error)
        return future


class InlineThreads:
    """See `seams.threads.Threads`."""

    def pause(self, seconds: float) -> None:
        """Do nothing; see `Threads.pause`."""

    def pool(self, name: str, threads: int = 1) -> Executor:
        """Return an executor that runs each job immediately."""
        return Inline()

    workers = pool


class Waiter:
    """A produce waiter that ignores the result."""

    acks = 1
    waits_below_min_isr = False

    def partition_done(self, row: ProduceResult) -> None:
        """Accept the result of an append."""


def append(partition: Partition, first: int, batches: int, *, value_bytes: int = 60) -> None:
    """Append batches of three records. The record at offset n has the timestamp n seconds, and n in its value."""
    for number in range(first, first + batches):
        base = number * PER_BATCH
        records = [
            Record(value=b"%08d" % offset + bytes(value_bytes), timestamp=NOW_MS + 1000 * offset)
            for offset in range(base, base + PER_BATCH)
        ]
        batch = build_batch(records, producer_id=7, producer_epoch=0, base_sequence=base)
        partition.stage(cast("Any", Waiter()), new_result(0), memoryview(bytearray(batch)), NOW_MS)
        partition.write_staged()


def led(batches: int = 40, *, segment_bytes: int = 1000, epoch: int = 1) -> Partition:
    """Return a leader partition with small segments."""
    log = Log.open(
        SimDisk(),
        "t-0",
        LogConfig(segment_bytes=segment_bytes, index_interval_bytes=300),
        now_ms=NOW_MS,
        clean=False,
    )
    partition = Partition("t", KEYS.topic_id.bytes, 0, log, FlushMode.REPLICATED, 0)
    lead_alone(partition, epoch)
    append(partition, 0, batches)
    return partition


def sealed(partition: Partition) -> list[SealedSegment]:
    """Return the sealed segments."""
    segments = partition.log.segments
    return [SealedSegment(one.base_offset, after.base_offset) for one, after in pairwise(segments)]


def uploader(store: ObjectStore) -> SegmentUploader:
    """Return an uploader that generates deterministic ids."""
    rng = random.Random(1)
    return SegmentUploader(
        store,
        executor=ThreadPoolExecutor(1),
        clock=SystemClock(),
        new_id=lambda: UUID(int=rng.getrandbits(128), version=4),
        max_uploads=2,
        bytes_per_second=0,
    )


async def archived(
    partition: Partition, store: ObjectStore, *, start: int = 0, log_start: int = 0
) -> Manifest:
    """Upload all sealed segments from `start` on, and return the manifest that has them."""
    up = uploader(store)
    manifest = empty_manifest(KEYS.topic_id, 0, start)
    for segment in sealed(partition):
        if segment.end_offset > start:
            entry = await up.upload(partition, KEYS, Upload(max(start, segment.base_offset), segment))
            manifest = apply(manifest, Uploaded(entry, history_of(partition.log.epochs.entries)))
    manifest = apply(manifest, Stamped(ManifestName(1, 1), partition.high_watermark, NOW_MS))
    assert manifest.log_start >= log_start
    return manifest


async def in_bucket(partition: Partition, store: MemoryStore, **how: int) -> BucketLog:
    """Upload all sealed segments, and return a reader for them."""
    return BucketReader(store, MEMORY_BYTES).log_of(KEYS, await archived(partition, store, **how))
