"""Archivers that share a bucket, on virtual time."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from typing import Any
from uuid import UUID

from tests.harness.replica.support import state_of
from tests.harness.replica.tiered_support import (
    KEYS,
    MEMORY_BYTES,
    Inline,
    LoopClock,
)
from tests.virtual.faulty_store import Fault, FaultyStore, Kind
from tests.virtual.memory_store import MemoryStore
from tests.virtual.virtual_time import virtually

from strandline_broker.replica.partition import Alignment, Partition
from strandline_broker.replica.tier import PartitionTier
from strandline_broker.tiering.archiver import Archiver
from strandline_broker.tiering.bucket_log import BucketReader
from strandline_broker.tiering.merging.transfers import MergeTransfers
from strandline_broker.tiering.pacing import BucketPacer
from strandline_broker.tiering.uploader import SegmentUploader
from strandline_cluster.model import ReplicaRef
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.protocol.effects import BucketEffects


class Always:
    """A fault plan that applies the same fault to every request of the given operations."""

    def __init__(self, *operations: str) -> None:
        self._operations = operations

    def draw(self, operation: str, key: str) -> Fault | None:
        return Fault(Kind.UNAVAILABLE) if operation in self._operations else None


class World:
    """A bucket and the archivers that share it."""

    def __init__(self) -> None:
        self.bucket = MemoryStore()
        self.store = FaultyStore(self.bucket)
        self.rng = random.Random(3)
        self.reader = BucketReader(self.store, MEMORY_BYTES)
        self.uploader = SegmentUploader(
            self.store,
            executor=Inline(),
            clock=LoopClock(),
            new_id=self.new_id,
            max_uploads=2,
            bytes_per_second=0,
        )
        self.may_merge = False
        """Merges start only while this is True, so that a test can first upload many small objects."""
        self.merges = MergeTransfers(
            self.uploader,
            executor=Inline(),
            pacer=BucketPacer(),
            upload_interval_s=lambda: 600,
        )

    def new_id(self) -> UUID:
        return UUID(int=self.rng.getrandbits(128), version=4)

    def archive(
        self,
        partition: Partition,
        *,
        may_write: bool = True,
        wants_epoch: bool = False,
        keys: PartitionKeys = KEYS,
    ) -> tuple[Archiver, PartitionTier]:
        tier = partition.start_tiering()
        archiver = Archiver(
            partition,
            keys,
            bucket=BucketEffects(self.store, keys, partition.leader_epoch, self.new_id),
            uploader=self.uploader,
            merges=self.merges,
            reader=self.reader,
            clock=LoopClock(),
            loop=asyncio.get_running_loop(),
            rng=self.rng,
            may_write=may_write,
            max_uploads=2,
            wants_epoch=wants_epoch,
        )
        may_start = archiver._merger._may_start
        archiver._merger._may_start = lambda: self.may_merge and may_start()
        archiver.begin()
        return archiver, tier

    def names(self, kind: type) -> list[Any]:
        return [name for key in sorted(self.bucket.objects) if isinstance(name := KEYS.parse(key), kind)]


def recovering(partition: Partition, epoch: int) -> Partition:
    """Make this broker the leader after an election that may have lost records that are in the bucket."""
    state = state_of((0, 1), epoch=epoch, recovering=True)
    partition.lead(ReplicaRef(0, 1), state, 1, 0.0, alignment=Alignment.LOG)
    return partition


def run_in_archiver_world(test: Callable[[World], Coroutine[Any, Any, None]]) -> None:
    virtually(lambda: test(World()))


async def settled(archiver: Archiver) -> None:
    """Wait until the archiver has nothing to do."""
    while archiver.tasks.running:
        await asyncio.wait(archiver.tasks.running)
        await asyncio.sleep(0)
