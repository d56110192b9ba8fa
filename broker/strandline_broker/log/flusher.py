"""Group commit: a thread syncs all logs with pending writes and reports the result to the event loop.

Requests accumulate while a group is being synced. Under load each sync therefore covers many writes and many logs, and on
an idle broker a log is synced immediately.

On a slow disk, a log does not wait for the rest of its group. Finished syncs are reported early, and several threads sync
in parallel, which costs the file system's journal little extra time. Two syncs of the same log never overlap, because the
later one does not cover the files of the earlier one.

After a restart or a failover, thousands of logs must record a new leader epoch. These logs are synced together, because
each would otherwise wait for the disk three times.

A failed sync is never retried, because the kernel has already dropped the dirty pages. The log goes offline and `on_failed`
is called.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from typing import TYPE_CHECKING, Final

from strandline_broker.log.shared_sync import SYNC_TOGETHER_FROM_LOGS, sync_together

if TYPE_CHECKING:
    from strandline_broker.log.log import Log, SyncWork
    from strandline_broker.seams.threads import Workers

logger = logging.getLogger(__name__)


MAX_PARALLEL_SYNCS: Final = 4
_SLOW_SYNC_S: Final = 0.01
"""A group, or part of a group, is slow if its sync takes longer than this."""


class Flusher:
    """Syncs logs in groups. All public methods and callbacks run on the event loop.

    `on_synced(logs)` is called once per group, or per part of a slow group, after `synced_end` has advanced in these logs.
    `on_failed(log)` is called for each failed sync. `executor` should have `MAX_PARALLEL_SYNCS` free threads.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        executor: Workers,
        *,
        on_synced: Callable[[Sequence[Log]], None],
        on_failed: Callable[[Log], None],
    ) -> None:
        self._loop = loop
        self._executor = executor
        self._on_synced = on_synced
        self._on_failed = on_failed
        # The logs that wait for a sync, as an ordered set.
        self._requested: dict[Log, None] = {}
        # The logs whose sync is queued or running.
        self._syncing: set[Log] = set()
        # Syncs that no thread has started. The threads share this deque, so it is never replaced.
        self._queue: deque[list[SyncWork]] = deque()
        self._running: set[SyncWork] = set()
        self.shared_syncs: set[SyncWork] = set()
        """The first work of each running sync of many logs, which may rightly take long."""
        self._threads = 0
        # How many threads may sync at once. It is above 1 only while the disk is slow.
        self._threads_wanted = 1
        self._idle: asyncio.Future[None] | None = None
        self.groups = 0
        """Groups synced so far, for metrics."""

    def request(self, log: Log) -> None:
        """Request a sync of everything that has been written to `log`."""
        self._requested[log] = None
        if self._threads < self._threads_wanted:
            self._start()

    def awaited(self) -> list[Hashable]:
        """Return a token for each running sync of one log and for the queue. A token changes when its work advances."""
        is_queue_due = self._threads > 0 and not self.shared_syncs
        tokens: list[Hashable] = [*self._running.copy()]
        if is_queue_due:
            tokens.append((self, self.groups))
        return tokens

    def _start(self) -> None:
        """Submit the requested syncs to a thread."""
        requested, self._requested = self._requested, {}
        with_new_epochs: list[SyncWork] = []
        for log in requested:
            if log in self._syncing:
                self._requested[log] = None  # two syncs of one log must not overlap
                continue
            work = log.begin_sync()
            if work is None:
                continue
            self._syncing.add(log)
            if work.small_files:
                with_new_epochs.append(work)
            else:
                self._queue.append([work])
        if len(with_new_epochs) >= SYNC_TOGETHER_FROM_LOGS:
            self._queue.append(with_new_epochs)
        elif with_new_epochs:
            self._queue.extend([work] for work in with_new_epochs)
        if self._queue:
            self._threads += 1
            self._executor.submit(self._run)

    def _run(self) -> None:
        """Run queued syncs until none is left. This runs in a worker thread."""
        done: list[SyncWork] = []
        started_s = self._loop.time()
        while self._queue:
            try:
                works = self._queue.popleft()
            except IndexError:
                break  # another thread took the last one
            running = self._running if len(works) == 1 else self.shared_syncs
            running.add(works[0])
            if len(works) == 1:
                works[0].run()
            else:
                sync_together(works[0].log.disk, works)
            running.discard(works[0])
            done += works
            if self._queue and self._loop.time() - started_s > _SLOW_SYNC_S:
                self._report(done, ended=False, slow=True)
                done, started_s = [], self._loop.time()
        self._report(done, ended=True, slow=self._loop.time() - started_s > _SLOW_SYNC_S)

    def _report(self, done: list[SyncWork], *, ended: bool, slow: bool) -> None:
        try:
            self._loop.call_soon_threadsafe(self._finish, done, ended, slow)
        except RuntimeError:
            logger.warning("the event loop is closed; discarding sync results: %d", len(done))

    def _finish(self, works: list[SyncWork], ended: bool, slow: bool) -> None:
        """Process a thread's results. `ended` is true if the thread has finished."""
        if ended:
            self._threads -= 1
        self._threads_wanted = MAX_PARALLEL_SYNCS if slow else 1
        if works:
            self.groups += 1
        synced: list[Log] = []
        failed: list[Log] = []
        for work in works:
            self._syncing.discard(work.log)
            has_succeeded = work.log.finish_sync(work)
            if has_succeeded:
                synced.append(work.log)
            else:
                failed.append(work.log)
        # Start the next group first, so that its sync overlaps with sending the responses of this group.
        self._start_if_needed()
        for log in failed:
            self._on_failed(log)
        if synced:
            self._on_synced(synced)
        self._start_if_needed()
        if not self._threads and self._idle is not None:
            self._idle.set_result(None)
            self._idle = None

    def _start_if_needed(self) -> None:
        if (self._requested or self._queue) and self._threads < self._threads_wanted:
            self._start()

    async def drain(self) -> None:
        """Wait until no sync is requested or running."""
        while self._threads:
            if self._idle is None:
                self._idle = self._loop.create_future()
            await asyncio.shield(self._idle)
