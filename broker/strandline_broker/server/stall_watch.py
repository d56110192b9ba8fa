"""Applies the disk's deadline to a broker.

`disk_deadline` decides whether a disk has stalled. This module tells it which disk calls are in progress, and acts on the
result: a broker with a stalled disk reports a problem and counts as unwritable, so that other brokers take over.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from strandline_broker.problems import Kind
from strandline_broker.server.disk_deadline import DiskDeadline, most_brokers_unwritable
from strandline_broker.server.disk_health import TIMED_TRIAL_FILE, write_trial

if TYPE_CHECKING:
    from collections.abc import Hashable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.file_worker import FileWorker
    from strandline_broker.log.flusher import Flusher
    from strandline_broker.log.manager import LogManager
    from strandline_broker.replica.manager import ReplicaManager
    from strandline_broker.seams.disk import Disk
    from strandline_broker.server.disk_health import DiskHealthWatch
    from strandline_broker.tasks import DiskThreads
    from strandline_cluster.view import ClusterView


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
        replicas: ReplicaManager,
        view: ClusterView,
    ) -> None:
        self._config = config
        self._disk = disk
        self._threads = threads
        self._flusher = flusher
        self._file_worker = file_worker
        self._logs = logs
        self._storage = storage
        self._replicas = replicas
        self._view = view

    async def run(self) -> None:
        """Watch until cancelled."""
        deadline = DiskDeadline(
            awaited=self._awaited_calls,
            other_jobs=self._other_jobs,
            write_trial=self._write_trial,
            is_slowness_shared=lambda: most_brokers_unwritable(self._view, self._config.broker_id),
        )
        await deadline.run(lambda: self._after_check(is_stalled=deadline.is_stalled))

    def _awaited_calls(self) -> list[Hashable]:
        """Return a token for each disk call that must meet the deadline."""
        tokens: list[Hashable] = [*self._file_worker.awaited(), *self._logs.cold_reads.awaited()]
        # With `flush: Replicated`, no producer waits for a sync, and one sync may write a whole segment.
        if self._config.flush == "Fsync":
            tokens += self._flusher.awaited()
        return tokens

    def _other_jobs(self) -> list[Hashable]:
        """Return a token for each job that may take longer than the deadline on a healthy disk."""
        flusher = self._flusher
        return [*self._threads.unfinished_jobs(), *flusher.awaited(), *flusher.shared_syncs.copy()]

    def _write_trial(self) -> asyncio.Future[None]:
        loop = asyncio.get_running_loop()
        return loop.run_in_executor(self._threads.trials, write_trial, self._disk, TIMED_TRIAL_FILE)

    def _after_check(self, *, is_stalled: bool) -> None:
        problems = self._logs.problems
        self._logs.cold_reads.advance_tick()
        self._storage.set_stalled(is_stalled)
        if is_stalled:
            problems.report(Kind.DISK_STALLED, "a read or write of the volume has missed its deadline")
            # The cluster state that ends an epoch cannot be saved, and producers would wait for this broker meanwhile.
            self._replicas.resign_deposed()
        else:
            problems.clear(Kind.DISK_STALLED)
