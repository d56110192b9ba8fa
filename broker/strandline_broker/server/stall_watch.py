"""Makes a broker hand over its partitions when its disk stops responding.

Threads do the waiting for the disk, so a broker with a hanging disk still looks healthy to the cluster, although it can
acknowledge nothing. `DiskDeadline` detects such a *stall*. `StallWatch` connects that detector to the rest of the broker:
it lists the disk work in progress, and acts on the verdict of each check.

Each piece of work is represented by a *token*, a hashable value that changes whenever the work advances. A token that is
still there at a later check therefore stands for work that has not moved. There are two kinds of work:

- Calls that a healthy disk finishes quickly, such as a sync that a producer waits for. If one of them misses the
  deadline, the disk has stalled.
- Jobs that can take long on a healthy disk, such as the recovery of a log. A slow job only starts a *trial*, a small
  write whose duration decides.

A broker with a stalled disk reports a problem and counts as unwritable, so that other brokers take over.
"""

import asyncio
from typing import TYPE_CHECKING

from strandline_broker.problems import Kind
from strandline_broker.server.disk_deadline import DiskDeadline, most_brokers_unwritable
from strandline_broker.server.disk_health import TIMED_TRIAL_FILE, DiskHealthWatch, write_trial

if TYPE_CHECKING:
    from collections.abc import Hashable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.disk.file_worker import FileWorker
    from strandline_broker.log.disk.flusher import Flusher
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.disk import Disk
    from strandline_broker.tasks import DiskThreads
    from strandline_cluster.views.view import ClusterView


class StallWatch:
    """The task that watches one broker's disk for stalls."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        disk: Disk,
        threads: DiskThreads,
        flusher: Flusher,
        file_worker: FileWorker,
        logs: LogManager,
        storage: DiskHealthWatch,
        manager: ReplicaManager,
        view: ClusterView,
    ) -> None:
        self._config = config
        self._disk = disk
        self._threads = threads
        self._flusher = flusher
        self._file_worker = file_worker
        self._logs = logs
        self._storage = storage
        self._manager = manager
        self._view = view

    async def run(self) -> None:
        """Watch until cancelled."""
        deadline = DiskDeadline(
            awaited=self._calls_with_deadline,
            other_jobs=self._jobs_without_deadline,
            write_trial=self._write_trial,
            is_slowness_shared=lambda: most_brokers_unwritable(self._view, self._config.broker_id),
        )
        await deadline.run(lambda: self._after_check(is_stalled=deadline.is_stalled))

    def _calls_with_deadline(self) -> list[Hashable]:
        """Return a token for each disk call that must meet the deadline."""
        tokens: list[Hashable] = [*self._file_worker.awaited(), *self._logs.cold_reads.awaited()]
        # Syncs have a deadline only if producers wait for them. With `flush: Replicated` they do not, and one sync may
        # have to write a whole segment, which is slow even on a healthy disk.
        if self._config.flush == "Fsync":
            tokens += self._flusher.awaited()
        return tokens

    def _jobs_without_deadline(self) -> list[Hashable]:
        """Return a token for each job that may take longer than the deadline on a healthy disk."""
        flusher = self._flusher
        return [*self._threads.unfinished_jobs(), *flusher.awaited(), *flusher.shared_syncs.copy()]

    def _write_trial(self) -> asyncio.Future[None]:
        """Start a trial write. It has its own thread, so that it measures the disk and not a queue of other jobs."""
        loop = asyncio.get_running_loop()
        return loop.run_in_executor(self._threads.trial_write_pool, write_trial, self._disk, TIMED_TRIAL_FILE)

    def _after_check(self, *, is_stalled: bool) -> None:
        """Pass the verdict of one check on to the disk's health, the broker's status and the partitions that it leads."""
        problems = self._manager.problems
        # Reads that miss the page cache measure their age in ticks. The check runs once a second, so it supplies them.
        self._logs.cold_reads.advance_tick()
        self._storage.set_stalled(is_stalled)
        if is_stalled:
            problems.report(Kind.DISK_STALLED, "a read or write of the volume has missed its deadline")
            # A broker normally saves a new cluster state before it acts on it, but a stalled disk saves nothing. If other
            # leaders were elected, step down now, or producers would keep waiting for this broker.
            self._manager.resign_deposed()
        else:
            problems.clear(Kind.DISK_STALLED)
