"""Group commit: a thread syncs all logs with pending writes and reports the result to the event loop.

An append only reaches the page cache. To make it durable, the caller passes the log to `Flusher.request`:

1. On the event loop, `Log.begin_sync` captures the log's unsynced changes as a `SyncWork`.
2. A thread runs the queued syncs. The syncs whose results it reports together are a *group*.
3. Back on the event loop, `Log.finish_sync` advances each log's `synced_end`, and `on_synced` is called.

Requests accumulate while a group is being synced. Under load each sync therefore covers many writes and many logs, and on
an idle broker a log is synced immediately.

While the broker has a journal, the logs with small appends take a second path. Their bytes form one group of the journal,
which one write makes durable (`journal/tokens.py`). That write has its own thread, so it never waits for *direct* syncs,
which are those of the logs' own files.

On a fast disk, one thread runs the direct syncs in a row. It first starts the writes of all their files, so that the disk
works on them together and each sync finds most of its bytes written.

On a slow disk, a log does not wait for the rest of its group. Finished syncs are reported early, and several threads sync
in parallel, which costs the file system's journal little extra time. Two syncs of the same log never overlap, because the
later one does not cover the files of the earlier one.

After a restart or a failover, thousands of logs must record a new leader epoch. Each would wait for the disk three
times, so they get one *shared sync*, which syncs the whole file system instead (see `shared_sync.py`).

A failed direct sync is never retried, because the kernel has already dropped the dirty pages. The log goes offline and
`on_failed` is called.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from strandline_broker.log.disk.changes import attempt
from strandline_broker.log.disk.shared_sync import SYNC_TOGETHER_FROM_LOGS, sync_together
from strandline_broker.log.disk.sync_latency import SyncLatency
from strandline_broker.log.journal.layout import ring_name
from strandline_broker.seams.system import SYNC_FLUSHES_DRIVE

if TYPE_CHECKING:
    from strandline_broker.log.journal.tokens import Group, Journal
    from strandline_broker.log.log import Log, SyncWork
    from strandline_broker.seams.threads import Workers

logger = logging.getLogger(__name__)


_PARALLEL_SLOW_SYNCS: Final = 4
"""The number of direct syncs that run at once after a slow group. Normally one thread does all of them."""
MAX_PARALLEL_SYNCS: Final = _PARALLEL_SLOW_SYNCS if SYNC_FLUSHES_DRIVE else 32
"""The number of direct syncs that run at once while even small ones are slow (`sync_latency.py`)."""
SYNC_THREADS: Final = MAX_PARALLEL_SYNCS + 1
"""One more thread writes the journal."""
_MAX_EARLY_WRITES: Final = 32
"""The number of queued syncs whose writes start ahead of their turn. More would delay the first result."""
_SLOW_SYNC_S: Final = 0.01
"""A group, or part of a group, is slow if its sync takes longer than this."""


class Flusher:
    """Syncs logs in groups. All public methods and callbacks run on the event loop.

    `on_synced(logs)` is called once per group, or per part of a slow group, after `synced_end` has advanced in these logs.
    `on_failed(log)` is called for each failed sync. `executor` should have `SYNC_THREADS` free threads.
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
        # The logs that wait for a direct sync and for the journal's next group, as ordered sets.
        self._requested: dict[Log, None] = {}
        self._requested_for_journal: dict[Log, None] = {}
        # The logs of `_syncing` that need another sync afterwards.
        self._requested_again: set[Log] = set()
        # Whether a group of the journal is scheduled or being written.
        self._is_journal_busy = False
        # Counts the times that `_is_journal_busy` became true, also for groups that found the ring full.
        self._journal_rounds = 0
        # The logs whose sync is queued or running, each with the loop time at which it was queued, oldest first.
        self._syncing: dict[Log, float] = {}
        self._longest_sync_s = 0.0
        self.on_duration: Callable[[float], None] | None = None
        """Called for each group with the seconds that its first sync was queued or running."""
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
        # `drain` creates this future and waits for it. It is completed and cleared when no work is left.
        self._idle: asyncio.Future[None] | None = None
        self.latency = SyncLatency()
        """Whether a small sync is slow by itself, so that syncs gain from running in parallel."""
        self.group_latency = SyncLatency()
        """Whether a small sync is slow together with the rest of its group, so that it gains from the journal."""
        self.journal: Journal | None = None
        self._direct_groups = 0
        self.journal_groups = 0
        self.journaled_syncs = 0

    @property
    def groups(self) -> int:
        """Groups synced so far, for metrics."""
        return self._direct_groups + self.journal_groups

    def request(self, log: Log) -> None:
        """Request a sync of everything that has been written to `log`."""
        self._enqueue(log)
        self._start_if_needed()

    def _enqueue(self, log: Log) -> None:
        if log in self._syncing:
            self._requested_again.add(log)  # two syncs of one log must not overlap
        elif log.can_journal:
            self._requested_for_journal[log] = None
        else:
            self._requested[log] = None

    def _start_if_needed(self) -> None:
        if (self._requested or self._queue) and self._threads < self._threads_wanted:
            self._start()
        if self._requested_for_journal and not self._is_journal_busy:
            self._is_journal_busy = True
            self._journal_rounds += 1
            # The caller may be about to request more logs, which would otherwise wait for a second write.
            self._loop.call_soon(self._start_journal_group)

    def awaited(self) -> list[Hashable]:
        """Return a token for each piece of work that producers may be waiting for, to detect a stalled disk.

        `server/stall_watch.py` calls this repeatedly. A token is an opaque value, and one that keeps appearing means
        that its work makes no progress. Each running single-log sync is a token. One more token stands for the flusher
        as a whole and changes with every finished group. That token is omitted during a shared sync, which may be slow.
        The journal's current group has its own token.
        """
        should_make_progress = self._threads > 0 and not self.shared_syncs
        tokens: list[Hashable] = [*self._running.copy()]
        if should_make_progress:
            tokens.append((self, self._direct_groups))
        if self._is_journal_busy:
            tokens.append((self, "journal", self._journal_rounds))
        return tokens

    # -- direct syncs ------------------------------------------------------------------------------------------

    def _start(self) -> None:
        """Submit the requested direct syncs to threads."""
        requested, self._requested = self._requested, {}
        with_new_epochs: list[SyncWork] = []
        now = self._loop.time()
        for log in requested:
            if log in self._syncing:
                self._requested_again.add(log)
                continue
            work = log.begin_sync()
            if work is None:
                continue
            self._syncing[log] = now
            if work.is_small and self.journal is not None:
                log.request_token(self.journal)
            # The only small file that a sync writes is the one with the leader epochs.
            if work.small_files:
                with_new_epochs.append(work)
            else:
                self._queue.append([work])
        if len(with_new_epochs) >= SYNC_TOGETHER_FROM_LOGS:
            self._queue.append(with_new_epochs)
        elif with_new_epochs:
            self._queue.extend([work] for work in with_new_epochs)
        new_threads = max(len(requested), 1) if self.latency.is_high else 1
        for _ in range(min(new_threads, len(self._queue), self._threads_wanted - self._threads)):
            self._threads += 1
            self._executor.submit(self._run)

    def _run(self) -> None:
        """Run queued syncs until none is left. This runs in a worker thread."""
        done: list[SyncWork] = []
        started_s = self._loop.time()
        if len(self._queue) > 1 and not self.latency.is_high:
            for queued in islice(self._queue.copy(), _MAX_EARLY_WRITES):
                queued[0].start_writing()
        while self._queue:
            try:
                works = self._queue.popleft()
            except IndexError:
                break  # another thread took the last one
            running = self._running if len(works) == 1 else self.shared_syncs
            running.add(works[0])
            if len(works) == 1:
                sync_started_s = self._loop.time()
                works[0].run()
                works[0].duration_s = self._loop.time() - sync_started_s
            else:
                sync_together(works[0].log.disk, works)
            running.discard(works[0])
            done += works
            elapsed_s = self._loop.time() - started_s
            if self._queue and elapsed_s > _SLOW_SYNC_S:
                # The disk is slow and more syncs are queued, so do not make the finished logs wait for them.
                self._report(done, elapsed_s, ended=False)
                done, started_s = [], self._loop.time()
        self._report(done, self._loop.time() - started_s, ended=True)

    def _report(self, done: list[SyncWork], duration_s: float, *, ended: bool) -> None:
        """Pass finished syncs from a worker thread to `_finish` on the event loop."""
        try:
            self._loop.call_soon_threadsafe(self._finish, done, duration_s, ended)
        except RuntimeError:
            logger.warning("the event loop is closed; discarding sync results: %d", len(done))

    def _finish(self, works: list[SyncWork], duration_s: float, ended: bool) -> None:
        """Complete the direct syncs that a thread has reported, and adapt the number of threads.

        `duration_s` is the thread's time for all of them. Above `_SLOW_SYNC_S`, more threads may be used until a report is
        fast again. `ended` means that the thread runs no further syncs.
        """
        if ended:
            self._threads -= 1
        for work in works:
            if work.is_small:
                self.latency.record(work.duration_s)
                self.group_latency.record(duration_s)
        if self.latency.is_high:
            self._threads_wanted = MAX_PARALLEL_SYNCS
        else:
            self._threads_wanted = _PARALLEL_SLOW_SYNCS if duration_s > _SLOW_SYNC_S else 1
        if works:
            self._direct_groups += 1
        self._complete(works)

    # -- the journal -------------------------------------------------------------------------------------------

    def use_journal(self, journal: Journal) -> None:
        """Give tokens of `journal` to the logs with small syncs from now on."""
        assert self.journal is None
        self.journal = journal

    def retire_journal(self) -> None:
        """Sync all logs directly from now on."""
        journal, self.journal = self.journal, None
        if journal is not None:
            logger.info("retiring %s", ring_name(journal.ring.id))
            journal.retire()
            self.group_latency.restart_streak()  # a failing disk must not get one new ring after another

    def _start_journal_group(self) -> None:
        """Submit one group with the requested logs. A log that it cannot take gets a direct sync."""
        requested, self._requested_for_journal = self._requested_for_journal, {}
        group = self.journal.begin_group() if self.journal is not None else None
        works: list[SyncWork] = []
        now = self._loop.time()
        for log in requested:
            work = log.begin_journaled_sync(group) if group is not None else None
            if work is None:
                self._requested[log] = None
            else:
                self._syncing[log] = now
                works.append(work)
        if group is not None and group.is_useful:
            self._executor.submit(partial(self._write_journal_group, group, works))
        else:
            self._is_journal_busy = False
        self._start_if_needed()
        self._wake_drain()

    def _write_journal_group(self, group: Group, works: list[SyncWork]) -> None:
        """Make a group durable. This runs in a worker thread."""
        error = attempt(group.write)
        try:
            self._loop.call_soon_threadsafe(self._finish_journal_group, works, error)
        except RuntimeError:
            logger.warning("the event loop is closed; discarding sync results: %d", len(works))

    def _finish_journal_group(self, works: list[SyncWork], error: OSError | None) -> None:
        self._is_journal_busy = False
        self.journal_groups += 1
        if error is not None:
            logger.warning("cannot write the journal, so each log is synced separately: %s", error)
            self.retire_journal()
            self._queue.extend([work] for work in works)
            self._complete([])
            return
        self.journaled_syncs += len(works)
        self._complete(works)
        if self.journal is not None:
            self.journal.settle_due()

    # -- results -----------------------------------------------------------------------------------------------

    def _complete(self, works: list[SyncWork]) -> None:
        """Apply the results of finished syncs, call the callbacks and start the next syncs."""
        synced: list[Log] = []
        failed: list[Log] = []
        if works:
            self._record_duration(self._loop.time() - self._syncing[works[0].log])
        for work in works:
            del self._syncing[work.log]
            has_succeeded = work.log.finish_sync(work)
            if has_succeeded:
                synced.append(work.log)
            else:
                failed.append(work.log)
            if work.log in self._requested_again:
                self._requested_again.remove(work.log)
                self._enqueue(work.log)
        # Start the next group first, so that its sync overlaps with sending the responses of this group.
        self._start_if_needed()
        for log in failed:
            self._on_failed(log)
        if synced:
            self._on_synced(synced)
        self._start_if_needed()
        self._wake_drain()

    def _record_duration(self, duration_s: float) -> None:
        self._longest_sync_s = max(self._longest_sync_s, duration_s)
        if self.on_duration is not None:
            self.on_duration(duration_s)

    def take_longest_sync_s(self) -> float:
        """Return the longest duration of a sync since the last call, including the syncs that have not finished."""
        longest_s, self._longest_sync_s = self._longest_sync_s, 0.0
        if self._syncing:
            return max(longest_s, self._loop.time() - next(iter(self._syncing.values())))
        return longest_s

    @property
    def _is_busy(self) -> bool:
        return self._threads > 0 or self._is_journal_busy

    def _wake_drain(self) -> None:
        if self._idle is not None and not self._is_busy:
            self._idle.set_result(None)
            self._idle = None

    async def drain(self) -> None:
        """Wait until no sync is requested or running."""
        while self._is_busy:
            if self._idle is None:
                self._idle = self._loop.create_future()
            await asyncio.shield(self._idle)
