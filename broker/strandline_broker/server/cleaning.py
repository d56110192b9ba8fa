"""Runs the log cleaners, which compact topics, and tells them how far each log may be compacted.

The cleaner (`log.compaction.cleaner`) sees only logs, but what it may remove also depends on transactions, on the other
replicas and on the bucket. `CleaningService` looks that up in each log's partition, and gives the cleaner two limits:

- The *stable offset* is where compaction stops. It is normally the last stable offset, because the transactions after
  that offset are still undecided. Tiered storage can freeze it at a fixed offset instead.
- The *removal limit* is the offset below which expired tombstones and transaction markers may be removed. It keeps them
  for followers that have not copied them yet (see `replica.compaction`), and tiered storage can lower it further.

Users' topics and the coordinators' logs each have a cleaner with its own thread, so neither waits for the other.

On a real disk, a cleaner does its work in a child process. A simulated disk exists only in this process, so the work
then stays here.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from strandline_broker.log.compaction.cleaner import (
    CleanerConfig,
    CleanerMetrics,
    CleaningPolicy,
    LogCleaner,
    RemovalLimit,
    UserTopicPolicy,
)
from strandline_broker.log.compaction.cleaner_process import SpareProcess
from strandline_broker.log.compaction.cleaner_worker import ChildWorker, InlineWorker, Worker
from strandline_broker.log.compaction.coordinator_cleaner import CoordinatorPolicy, CoordinatorRounds
from strandline_broker.log.integrity.verify import verify_range
from strandline_broker.replica.compaction import removal_limit
from strandline_broker.seams.local_disk import LocalDisk

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Executor

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.log import Log
    from strandline_broker.log.manager import LogManager
    from strandline_broker.problems import Problems
    from strandline_broker.replica.table import PartitionTable
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_broker.seams.threads import Threads
    from strandline_cluster.views.view import ClusterView

TOMBSTONE_TAIL_INTERVALS: Final = 6
"""With tails, tombstones and markers stay for this many intervals, because a partition lags if no tail gets one."""
_COORDINATORS_BUFFER_DIVISOR: Final = 4
"""The coordinators' cleaner gets this fraction of `log.cleaner.dedupe.buffer.size`, in addition to the other one's."""


class _Resources:
    """The thread and the idle child process of one cleaner."""

    def __init__(self, executor: Executor) -> None:
        self.executor = executor
        self.spare = SpareProcess()

    def stop_expired_spare(self) -> None:
        if self.spare.has_expired:
            self.executor.submit(self.spare.stop)

    async def close(self) -> None:
        if self.spare.exists:
            await asyncio.get_running_loop().run_in_executor(self.executor, self.spare.stop)
        self.executor.shutdown()


class CleaningService:
    """The log cleaners of a broker, which run from their creation until `stop`."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        clock: Clock,
        disk: Disk,
        threads: Threads,
        logs: LogManager,
        problems: Problems,
        replicas: PartitionTable,
        view: ClusterView,
        retention_delay_ms: Callable[[Log], int],
    ) -> None:
        self._clock = clock
        self._view = view
        self._disk = disk
        self._replicas = replicas
        self.metrics = CleanerMetrics()

        def make_cleaner(
            resources: _Resources, policy: CleaningPolicy, dedupe_buffer_bytes: int
        ) -> LogCleaner:
            return LogCleaner(
                logs,
                clock,
                resources.executor,
                config=CleanerConfig(
                    dedupe_buffer_bytes=dedupe_buffer_bytes,
                    io_buffer_bytes=config.log_cleaner_io_buffer_size,
                    max_bytes_per_second=config.log_cleaner_io_max_bytes_per_second,
                    backoff_ms=config.log_cleaner_backoff_ms,
                ),
                problems=problems,
                retention_delay_ms=retention_delay_ms,
                make_worker=lambda: self._make_worker(resources.spare),
                stable_offset_of=self._stable_offset_of,
                high_watermark_of=replicas.high_watermark_of,
                removal_limit_of=self._removal_limit_of,
                verify=lambda log, end_offset: verify_range(log, 0, end_offset, resources.executor),
                on_idle=resources.stop_expired_spare,
                policy=policy,
                metrics=self.metrics,
            )

        buffer_bytes = config.log_cleaner_dedupe_buffer_size
        self._resources = _Resources(threads.pool("log-cleaner"))
        user_policy = UserTopicPolicy(logs, TOMBSTONE_TAIL_INTERVALS * config.tail_interval_ms)
        self.cleaner = make_cleaner(self._resources, user_policy, buffer_bytes)
        """The cleaner of users' topics."""
        self._coordinator_resources = _Resources(threads.pool("coordinator-cleaner"))
        policy = CoordinatorPolicy(clock, self._logs_of, self._removal_limit_of)
        self.coordinator_cleaner = make_cleaner(
            self._coordinator_resources, policy, buffer_bytes // _COORDINATORS_BUFFER_DIVISOR
        )
        rounds = CoordinatorRounds(self.coordinator_cleaner, policy, clock, self._stable_offset_of)
        loop = asyncio.get_running_loop()
        self._tasks = (
            loop.create_task(self.cleaner.run()),
            loop.create_task(self.coordinator_cleaner.run(rounds.run_round)),
        )

    @property
    def uncleanable(self) -> list[str]:
        """The directories of the logs that are excluded from cleaning after a failure."""
        return self.cleaner.uncleanable + self.coordinator_cleaner.uncleanable

    async def stop(self) -> None:
        """Stop the cleaners and wait for them. They do not touch any log afterwards."""
        self.cleaner.stop()
        self.coordinator_cleaner.stop()
        await asyncio.gather(*self._tasks)
        await self._resources.close()
        await self._coordinator_resources.close()

    def _logs_of(self, topic_name: str) -> list[Log]:
        topic = self._replicas.by_key.get(topic_name)
        if topic is None:
            return []
        return [partition.log for partition in topic.partitions.values()]

    def _make_worker(self, spare: SpareProcess) -> Worker:
        if isinstance(self._disk, LocalDisk):
            return ChildWorker(self._disk, spare)
        return InlineWorker(self._disk)

    def _removal_limit_of(self, log: Log) -> RemovalLimit:
        """Return the lower of the replicas' limit and the bucket's limit, or 0 for a log without a partition."""
        partition = self._replicas.partition_of(log)
        if partition is None:
            return RemovalLimit(0)
        limit = removal_limit(log, partition.leadership, self._clock.monotonic())
        leading = None if partition.tier is None else partition.tier.leading
        if leading is not None and leading.removal_limit is not None:
            return min(limit, RemovalLimit(leading.removal_limit()))
        return limit

    def _stable_offset_of(self, log: Log) -> int:
        partition = self._replicas.partition_of(log)
        if partition is None:
            return log.start_offset
        frozen_at = partition.tier.frozen_at if partition.tier is not None else None
        return partition.last_stable_offset if frozen_at is None else frozen_at
