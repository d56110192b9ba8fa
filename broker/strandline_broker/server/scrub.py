"""Reads the broker's whole volume in the background, to find damage while other copies of the data are still good.

A disk can damage a file that no client reads for months. By the time a consumer notices, the other replicas may be gone.
Each broker therefore runs one `VolumeScrub`, which repeats a *pass* over the volume:

1. It verifies the files that belong to the broker as a whole, such as `meta.json` and the offset checkpoints.
2. For each partition, it verifies the small files in the log's directory, and then every segment with its indexes.

A pass reads no more than `BYTES_PER_S`, so it can take many hours. It begins at a random partition, so that a broker
which restarts often still reaches all partitions in the end. The scrub only finds damaged record batches.
`replica.repair` replaces them.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final
from uuid import UUID

from strandline_broker.log.directory.checkpoint_files import CHECKPOINT_FILES
from strandline_broker.log.integrity.small_file_scrub import check_small_files
from strandline_broker.log.integrity.verify import SeenTransactions, check_segment
from strandline_broker.log.state.checksums import (
    ChecksumError,
    has_checksum,
    is_intact,
    verified,
    with_checksum,
)
from strandline_broker.problems import Kind, Problems, Tier
from strandline_broker.replica.former_copies import GIVEN_UP_FILE
from strandline_broker.replica.isr_keeper import ATTEMPTS_FILE
from strandline_broker.server.volume import META_FILE, Volume
from strandline_protocol.errors import KafkaError

if TYPE_CHECKING:
    import random

    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.partition import Partition
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.disk import Disk
    from strandline_broker.tasks import DiskThreads

logger = logging.getLogger(__name__)

BYTES_PER_S: Final = 16 << 20
"""An eighth of the throughput of a small cloud volume. A pass over 1 TB takes 17 hours."""
FIRST_PASS_S: Final = 300.0
"""The delay of the first pass after a start, unless the interval is shorter. The broker catches up first."""
_PAUSE_PER_LOG_S: Final = 0.02
"""The pause after each partition. It limits the pace among many small logs, where `BYTES_PER_S` has little effect."""
_MIN_READ_BYTES: Final = 128 << 10
"""A smaller read counts as this many bytes, so that thousands of small segments do not use up the volume's IOPS."""
_UNREADABLE: Final = "unreadable"
"""The key of the problem that the scrub reports for an unreadable file, so that it clears no other report of damage."""


class VolumeScrub:
    """The task that verifies one broker's volume, with `interval_s` seconds between two passes."""

    def __init__(
        self,
        interval_s: float,
        *,
        disk: Disk,
        volume: Volume,
        logs: LogManager,
        problems: Problems,
        replicas: PartitionTable,
        threads: DiskThreads,
        rng: random.Random,
    ) -> None:
        self._interval_s = interval_s
        self._disk = disk
        self._volume = volume
        self._logs = logs
        self._problems = problems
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
        """Verify all files of one replica.

        A file that cannot be read becomes a problem in the broker's status. If everything is intact, the status records
        that the replica was verified.
        """
        log = partition.log
        problems = self._problems
        executor = self._threads.verification
        topic_id = UUID(bytes=partition.topic_id)
        partition_id = (topic_id, partition.index)
        # A transaction can span segments, so the check of each segment passes the open transactions on to the next.
        seen_transactions = SeenTransactions(is_complete=True)
        has_damage = False
        try:
            await check_small_files(log, topic_id, executor)
            for segment in list(log.segments):
                is_verified = await check_segment(log, segment, executor, seen_transactions, _pace)
                if not is_verified:
                    # The check also fails if the segment has left the log meanwhile, which is no damage: retention has
                    # deleted the segment, or the cleaner has replaced it with one that the cleaner verified.
                    if segment in log.segments:
                        has_damage = True
                    # The transactions of this segment are unknown, so no later transaction index can be rebuilt.
                    seen_transactions = SeenTransactions()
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
        """Verify and repair the files at the top of the data directory, which belong to no partition.

        This runs on the disk thread that also writes these files, so a repair cannot overwrite a newer version.
        """
        with self._logs.checkpoints.lock:
            for name in (META_FILE, GIVEN_UP_FILE, ATTEMPTS_FILE, *CHECKPOINT_FILES):
                try:
                    data = self._disk.read_bytes(name)
                except FileNotFoundError:
                    continue
                if has_checksum(data) and not is_intact(data):
                    self._repair_broker_file(name, data)

    def _repair_broker_file(self, name: str, data: bytes) -> None:
        """Rewrite a file whose checksum is wrong. If only one bit has flipped, `verified` recovers the content."""
        logger.warning("%s is damaged", name)
        try:
            self._disk.write_atomic(name, with_checksum(verified(data)))
        except ChecksumError:
            # The content cannot be recovered from the file. The broker cannot start without its identity, so that is
            # written from memory now. The other files can wait for their next regular write, because a start ignores them
            # while they are damaged.
            if name == META_FILE:
                self._volume.save_again()
            else:
                self._logs.checkpoints.forget_written(name)


async def _pace(byte_count: int) -> None:
    """Sleep after reading `byte_count` bytes, for long enough to keep the pass below `BYTES_PER_S`."""
    await asyncio.sleep(max(byte_count, _MIN_READ_BYTES) / BYTES_PER_S)
