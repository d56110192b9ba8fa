"""A leader with many small objects, whose merges a test starts and observes."""

import asyncio
from dataclasses import replace

from tests.harness.replica.archiver_world import World, settled
from tests.harness.replica.support import lead_alone
from tests.harness.replica.tiered_support import KEYS, MEMORY_BYTES, NOW_MS, led
from tests.harness.replica.transactional import read_committed_remote, write

from strandline_broker.log.config import LONG_MAX
from strandline_broker.tiering.bucket_log import BucketReader


class Quiet:
    """One partition with the default segment size. Merges are off until `merge` or `begin_merge`."""

    def __init__(self, world: World, **config):
        self.world = world
        self.partition = led(0, segment_bytes=1 << 30)
        self.log = self.partition.log
        self.configure(message_timestamp_after_max_ms=LONG_MAX, **config)
        self.archiver, self.tier = world.archive(self.partition)

    def configure(self, **config):
        self.log.config = replace(self.log.config, **config)

    @property
    def manifest(self):
        return self.archiver.state.published

    @property
    def ranges(self):
        return [(part.start_offset, part.end_offset) for part in self.manifest.parts]

    def roll(self):
        self.log.roll(NOW_MS)

    async def settle(self):
        """Poll the archiver until it starts no more work."""
        self.archiver.poll_log()
        while self.archiver.tasks.running:
            await settled(self.archiver)
            self.archiver.poll_log()

    async def upload(self, count, step_ms=0):
        """Upload `count` objects of one record each."""
        for _ in range(count):
            offset = self.log.end_offset
            write(self.partition, [b"%d" % offset], timestamp=NOW_MS + offset * step_ms)
            self.roll()
        await self.settle()

    async def merge(self):
        self.world.may_merge = True
        await self.settle()

    async def begin_merge(self):
        """Return when a merge has read its first few inputs."""
        self.world.may_merge = True
        self.archiver.poll_log()
        await asyncio.sleep(0.2)
        assert self.archiver.state.repairing

    async def reelect(self):
        await self.archiver.close()
        lead_alone(self.partition, self.partition.leader_epoch + 1)
        self.archiver, self.tier = self.world.archive(self.partition)
        await self.settle()

    def cold_log(self, manifest=None):
        """Return a reader with empty caches."""
        return BucketReader(self.world.store, MEMORY_BYTES).log_of(KEYS, manifest or self.manifest)

    async def offsets(self):
        """Return the offsets that a `read_committed` consumer gets from the bucket."""
        records = await read_committed_remote(self.cold_log(), self.manifest.log_start, 1 << 20)
        return [offset for offset, _ in records]
