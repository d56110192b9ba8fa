"""Verifies the whole volume in the background, so that damage is repaired while other copies are still good.

A pass reads every segment, index and small file, at no more than `BYTES_PER_S`. It begins at a random partition, so that a
broker which restarts often still reaches all of them. `replica.repair` repairs the damaged batches that a pass finds.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_broker.errors import KafkaError
from strandline_broker.log.checkpoints import CLEANER_OFFSETS, HIGH_WATERMARKS, LOG_STARTS, RECOVERY_POINTS
from strandline_broker.log.checksums import ChecksumError, has_checksum, is_intact, verified, with_checksum
from strandline_broker.log.small_file_scrub import check_small_files
from strandline_broker.log.verify import SeenTransactions, check_segment
from strandline_broker.problems import Kind, Tier
from strandline_broker.replica.former_copies import GIVEN_UP_FILE
from strandline_broker.replica.isr_keeper import ATTEMPTS_FILE
from strandline_broker.server.volume import META_FILE

if TYPE_CHECKING:
    import random

    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.disk import Disk
    from strandline_broker.server.volume import Volume
    from strandline_broker.tasks import DiskThreads

logger = logging.getLogger(__name__)

BYTES_PER_S: Final = 16 << 20
"""An eighth of the throughput of a small cloud volume. A pass over 1 TB takes 17 hours."""
FIRST_PASS_S: Final = 300.0
"""The delay of the first pass after a start, unless the interval is shorter. The broker catches up first."""
_PAUSE_PER_LOG_S: Final = 0.02
_UNREADABLE: Final = "unreadable"
_CHECKPOINTS: Final = (RECOVERY_POINTS, LOG_STARTS, HIGH_WATERMARKS, CLEANER_OFFSETS)


class VolumeScrub:
    """The task that verifies one broker's volume, with `interval_s` seconds between two passes."""

    def __init__(
        self,
        interval_s: float,
        *,
        disk: Disk,
        volume: Volume,
        logs: LogManager,
        replicas: ReplicaManager,
        threads: DiskThreads,
        rng: random.Random,
    ) -> None:
        self._interval_s = interval_s
        self._disk = disk
        self._volume = volume
        self._logs = logs
        self._replicas = replicas
        self._threads = threads
        self._rng = rng

    async def run(self) -> None:
        """Scrub until cancelled."""
        await asyncio.sleep(min(self._interval_s, FIRST_PASS_S))
        while True:
            await self.scrub()
            await asyncio.sleep(self._interval_s)

    async def scrub(self) -> None:
        """Make one pass over the volume."""
        try:
            await self._threads.run(self._check_broker_files)
        except OSError as error:
            logger.warning("cannot verify the files of the data directory: %s", error)
        logs = list(self._logs)
        first = self._rng.randrange(len(logs)) if logs else 0
        for log in logs[first:] + logs[:first]:
            partition = self._replicas.partition_of(log)
            if partition is not None and not log.failed:
                await self._scrub_partition(partition)
                await asyncio.sleep(_PAUSE_PER_LOG_S)

    async def _scrub_partition(self, partition: Partition) -> None:
        """Verify one replica, and record the verification if it found no damage."""
        log = partition.log
        problems = self._logs.problems
        executor = self._threads.verification
        topic_id = UUID(bytes=partition.topic_id)
        partition_id = (topic_id, partition.index)
        seen = SeenTransactions(is_complete=True)
        has_damage = False
        try:
            await check_small_files(log, topic_id, executor)
            for segment in list(log.segments):
                is_verified = await check_segment(log, segment, executor, seen, _pace)
                if not is_verified:
                    # Retention may have deleted the segment, or the cleaner replaced it with one that it has verified.
                    if segment in log.segments:
                        has_damage = True
                    # The transactions of this segment are unknown, so no later transaction index can be rebuilt.
                    seen = SeenTransactions()
        except KafkaError:
            return  # the log has failed or was closed
        except OSError as error:
            logger.error("%r cannot be verified: %s", partition, error)
            problems.report(
                Kind.REPLICA_DAMAGED, f"a file cannot be read: {error}", partition_id, key=_UNREADABLE
            )
            return
        problems.clear(Kind.REPLICA_DAMAGED, partition_id, key=_UNREADABLE)
        if not has_damage and not log.failed:
            problems.record_verification(partition_id, Tier.VOLUME)

    def _check_broker_files(self) -> None:
        """Verify and repair the files in the data directory itself. It runs on the disk thread, which writes them."""
        with self._logs.checkpoint_lock:
            for name in (META_FILE, GIVEN_UP_FILE, ATTEMPTS_FILE, *_CHECKPOINTS):
                try:
                    data = self._disk.read_bytes(name)
                except FileNotFoundError:
                    continue
                if has_checksum(data) and not is_intact(data):
                    self._repair_broker_file(name, data)

    def _repair_broker_file(self, name: str, data: bytes) -> None:
        logger.warning("%s is damaged", name)
        try:
            self._disk.write_atomic(name, with_checksum(verified(data)))
        except ChecksumError:
            # The next change replaces the other files, and a start ignores them while they are damaged.
            if name == META_FILE:
                self._volume.save_again()
            else:
                self._logs.forget_written(name)


async def _pace(byte_count: int) -> None:
    await asyncio.sleep(byte_count / BYTES_PER_S)
