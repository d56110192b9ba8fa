"""Group commit: a thread syncs all logs with pending writes and reports the result to the event loop.

An append only reaches the page cache. To make it durable, the caller passes the log to `Flusher.request`:

1. On the event loop, `Log.begin_sync` captures the log's unsynced changes as a `SyncWork`.
2. A thread runs the queued syncs. The syncs whose results it reports together are a *group*.
3. Back on the event loop, `Log.finish_sync` advances each log's `synced_end`, and `on_synced` is called.

Requests accumulate while a group is being synced. Under load each sync therefore covers many writes and many logs, and on
an idle broker a log is synced immediately.

On a slow disk, a log does not wait for the rest of its group. Finished syncs are reported early, and several threads sync
in parallel, which costs the file system's journal little extra time. Two syncs of the same log never overlap, because the
later one does not cover the files of the earlier one.

After a restart or a failover, thousands of logs must record a new leader epoch. Each would wait for the disk three
times, so they get one *shared sync*, which syncs the whole file system instead (see `shared_sync.py`).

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
"""The number of threads that sync at once while the disk is slow. Otherwise one thread does all syncs."""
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
        # Syncs that no thread has started. An item is one log's sync, or the syncs of all logs in a shared sync. The
        # threads share this deque, so it is never replaced.
        self._queue: deque[list[SyncWork]] = deque()
        # The single-log syncs that threads are running now.
        self._running: set[SyncWork] = set()
        self.shared_syncs: set[SyncWork] = set()
        """The shared syncs that are running now, each represented by the `SyncWork` of its first log.

        They are kept apart from `_running`, because they can be slow on a healthy disk and so must not count as a stall.
        """
        # The number of `_run` jobs that were submitted and whose end the event loop has not processed yet.
        self._threads = 0
        # How many threads may sync at once. It is above 1 only while the disk is slow.
        self._threads_wanted = 1
        # `drain` creates this future and waits for it. `_finish` completes and clears it when no thread is left.
        self._idle: asyncio.Future[None] | None = None
        self.groups = 0
        """Groups synced so far, for metrics."""

    def request(self, log: Log) -> None:
        """Request a sync of everything that has been written to `log`."""
        self._requested[log] = None
        if self._threads < self._threads_wanted:
            self._start()

    def awaited(self) -> list[Hashable]:
        """Return a token for each piece of work that producers may be waiting for, to detect a stalled disk.

        `server/stall_watch.py` calls this repeatedly. A token is an opaque value, and one that keeps appearing means
        that its work makes no progress. Each running single-log sync is a token. One more token stands for the flusher
        as a whole and changes with every finished group. That token is omitted during a shared sync, which may be slow.
        """
        should_make_progress = self._threads > 0 and not self.shared_syncs
        tokens: list[Hashable] = [*self._running.copy()]
        if should_make_progress:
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
            # The only small file that a sync writes is the one with the leader epochs.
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
                # The disk is slow and more syncs are queued, so do not make the finished logs wait for them.
                self._report(done, ended=False, slow=True)
                done, started_s = [], self._loop.time()
        self._report(done, ended=True, slow=self._loop.time() - started_s > _SLOW_SYNC_S)

    def _report(self, done: list[SyncWork], *, ended: bool, slow: bool) -> None:
        """Pass finished syncs from a worker thread to `_finish` on the event loop."""
        try:
            self._loop.call_soon_threadsafe(self._finish, done, ended, slow)
        except RuntimeError:
            logger.warning("the event loop is closed; discarding sync results: %d", len(done))

    def _finish(self, works: list[SyncWork], ended: bool, slow: bool) -> None:
        """Apply the results that a thread has reported, call the callbacks and start the next syncs.

        `ended` means that the thread runs no further syncs. `slow` means that these syncs took longer than
        `_SLOW_SYNC_S`, in which case more threads may be used until a report is fast again.
        """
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
