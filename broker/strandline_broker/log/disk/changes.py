"""The ordered queue of one log's file changes, which keeps the event loop from waiting for the disk.

Creating, preallocating, renaming, truncating, syncing or deleting a file can block for a long time, and one blocked call
on the event loop would delay every client. The event loop therefore changes only the log's state in memory, and adds a
*step* for the disk calls to the log's `FileChanges`. Threads run the steps one at a time and in order, so a crash leaves
the files as they were during or after one of the steps. A step has three parts:

| part | runs on | purpose |
|---|---|---|
| `job` | a thread | the disk calls, with arguments that were captured when the step was added |
| `done` | the event loop | the change in memory that must follow the disk calls |
| `failed` | the event loop | handles an error; without it, the log goes offline and all later steps are skipped |

Every step passes through three stages:

1. It is *added* when the event loop calls `add`.
2. It has *run* when a thread has executed its job in `run`. That is usually a thread of `FileWorker`, but a thread that
   depends on a step, such as one that syncs the log, calls `run` too.
3. It is *finished* when the event loop has called its `done` or `failed` in `finish`.

Recovery and shutdown already run in threads, so they may block. They use the queue in *inline* mode, in which `add` runs
the whole step at once. A queue is inline while it has no `schedule`, and inside `inline()`. See
docs/design/log.md#the-event-loop-never-waits-for-the-disk.

An action that depends on a step waits for it:

- After a roll, acknowledgements wait for the rename of the spare file, also with `flush: Replicated`.
- The recovery point waits for the indexes and the producer snapshot of a sealed segment.
- After a truncation, appends, the follower's next fetch and becoming the leader wait.
- A new log start offset is reported, and its segments are deleted, only when it is durable.
- A follower appends compacted records only when its leader's compaction offsets are durable.
- Reopening, renaming or deleting a directory waits until its log is closed.

A full disk must survive the writes of log start offsets, compaction offsets, indexes, append times, and snapshots that a
replay can replace. If one of them fails, its change does not take effect, or is repeated. An incomplete index ends inside
an entry or is deleted, so the next start rebuilds it.

A sync first runs the steps that it depends on, and does not wait for later ones. At a shutdown, after a crash and after
many elections, syncs of the file system replace those of many logs' small files and directories. New records still get an
`fdatasync`, which reports write errors reliably.
"""

import asyncio
import logging
import threading
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.seams.disk import File, is_out_of_descriptors

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from strandline_broker.log.disk.files import ClosedFile

logger = logging.getLogger(__name__)

# A job that finds no free file descriptor is tried this many times, which takes about five seconds.
ATTEMPTS: Final = 50
_ATTEMPT_INTERVAL_S: Final = 0.1
# All queues share these two locks, because a broker has thousands of queues. `run` holds neither during a job.
# This one guards the claim of a queue's next step. It is notified after every step, to wake threads that wait in `run`.
_progress: Final = threading.Condition()
# This one keeps the event loop and a thread in `inline()` from applying results at the same time.
_finishing: Final = threading.RLock()


def attempt(job: Callable[[], object], attempts: int = ATTEMPTS) -> OSError | None:
    """Run a job, and return its error instead of raising it, or None if it succeeds. Blocks.

    A shortage of file descriptors says nothing about the disk and loses no data, so the job is then tried again, up to
    `attempts` times in all. Any exception other than an OSError is logged and returned as an OSError.
    """
    for retries_left in range(attempts - 1, -1, -1):
        try:
            job()
        except OSError as error:
            if retries_left == 0 or not is_out_of_descriptors(error):
                return error
            time.sleep(_ATTEMPT_INTERVAL_S)
        except Exception as unexpected_error:
            # The event loop must get a result, or it would wait forever.
            logger.exception("unexpected error in a disk job")
            return OSError(f"{unexpected_error!r}")
        else:
            break
    return None


class _Step(NamedTuple):
    """One queued change. The module's table explains the three parts."""

    job: Callable[[], object]
    done: Callable[[], object] | None
    failed: Callable[[OSError], object] | None


class _Result(NamedTuple):
    """The outcome of a step that has run, on its way from the thread to the event loop."""

    step: _Step | None
    """None if the job was skipped, so that neither `done` nor `failed` is called."""
    error: OSError | None


_SKIPPED: Final = _Result(None, None)


class FileChanges:
    """The queue of one log.

    Steps are numbered from 1 in the order in which they are added. A caller that depends on all changes so far notes the
    value of `added`, and has a thread pass that number to `run`.
    """

    __slots__ = (
        "_blocked_through",
        "_finished",
        "_inline_thread",
        "_is_running",
        "_on_failed",
        "_ran",
        "_results",
        "_steps",
        "_sync_error",
        "_sync_lock",
        "_waiters",
        "added",
        "blocks_appends",
        "error",
        "needed_for_sync",
        "schedule",
    )

    def __init__(self, on_failed: Callable[[OSError], object] | None = None) -> None:
        """`on_failed` is called with the error of a step that has no handler."""
        self.schedule: Callable[[], object] | None = None
        """Arranges for `run` on a thread, and for `finish` on the event loop afterwards. None makes the queue inline."""
        # The number of the newest step that has reached each of the three stages, so `_finished <= _ran <= added`.
        self.added = self._ran = self._finished = 0
        self.needed_for_sync = 0
        """The newest step that must have run before a sync of the log begins."""
        self.blocks_appends = False
        """Whether the log must reject appends, because step number `_blocked_through` has not finished."""
        self._blocked_through = 0
        self.error: OSError | None = None
        """The error that has stopped the queue, or None. While it is set, `run` skips the jobs of all further steps."""
        self._on_failed = on_failed
        # The steps that no thread has started yet, oldest first.
        self._steps: list[_Step] = []
        # One entry for each step that has run but is not finished, oldest first.
        self._results: list[_Result] = []
        # The callbacks of `after`, each with the number of the step that it waits for.
        self._waiters: list[tuple[int, Callable[[], object]]] = []
        # Whether some thread is executing a job of this queue. Other threads must then wait, to keep the order.
        self._is_running = False
        # The id of the thread that is inside `inline()`, or 0.
        self._inline_thread = 0
        # See `sync_segment`.
        self._sync_lock = threading.Lock()
        self._sync_error: OSError | None = None

    @property
    def is_inline(self) -> bool:
        """Whether the calling thread runs the steps that it adds."""
        return self.schedule is None or self._inline_thread == threading.get_ident()

    @property
    def pending(self) -> int:
        """The number of unfinished steps."""
        return self.added - self._finished

    @property
    def delays_sync(self) -> bool:
        """Whether a sync would have to wait for a step, or would fail because of one."""
        return self.needed_for_sync > self._finished or self.error is not None

    @property
    def running(self) -> int:
        """The number of the step that a thread is running, or 0."""
        return self._ran + 1 if self._is_running else 0

    # -- the event loop ----------------------------------------------------------------------------------------

    def add(
        self,
        job: Callable[[], object],
        done: Callable[[], object] | None = None,
        failed: Callable[[OSError], object] | None = None,
        *,
        background: bool = False,
    ) -> OSError | None:
        """Add a step with the three parts that the module's table describes.

        By default, the next sync of the log waits for the step, and so do the acknowledgements that depend on that sync.
        Set `background` for a step on which the durability of records does not depend.

        The result is always None unless the queue is inline. An inline queue runs the step now. If the job fails, the
        error is passed to `failed` and also returned, or it is raised if there is no `failed`.
        """
        if self.schedule is None or self.is_inline:
            try:
                job()
            except OSError as error:
                if failed is None:
                    raise
                failed(error)
                return error
            if done is not None:
                done()
            return None
        self._steps.append(_Step(job, done, failed))
        self.added += 1
        if not background:
            self.needed_for_sync = self.added
        self.schedule()
        return None

    def block_appends(self) -> None:
        """Make the log reject appends until all steps that were added so far have finished."""
        self._blocked_through = self.added
        self.blocks_appends = self.pending > 0

    def after(self, callback: Callable[[], object]) -> None:
        """Call `callback` when all steps that were added so far have finished, whatever their outcome."""
        if self.pending:
            self._waiters.append((self.added, callback))
        else:
            callback()

    async def wait(self) -> None:
        """Wait until all steps that were added so far have finished, whatever their outcome."""
        if self.pending:
            finished = asyncio.Event()
            self.after(finished.set)
            await finished.wait()

    def finish(self) -> bool:
        """Apply the results of the steps that have run. Return False if one of them has taken the log offline."""
        is_online = self._apply_results()
        while self._waiters and self._waiters[0][0] <= self._finished:
            _, callback = self._waiters.pop(0)
            callback()
        return is_online

    def _apply_results(self) -> bool:
        """Call `done` or `failed` for each step that has run. Return False if a step has failed without a handler."""
        is_online = True
        with _finishing:
            while self._results:
                step, error = self._results.pop(0)
                self._finished += 1
                self.blocks_appends = self._finished < self._blocked_through
                if step is None:
                    continue  # the step was skipped
                if error is None:
                    if step.done is not None:
                        step.done()
                elif step.failed is not None:
                    step.failed(error)
                else:
                    is_online = False
                    if self._on_failed is not None:
                        self._on_failed(error)
        return is_online

    # -- threads -----------------------------------------------------------------------------------------------

    def run(self, through: int) -> None:
        """Run the steps up to number `through`, and return when they have run. Blocks.

        Several threads may call this at the same time. They take turns, so each step runs once and in order, on whichever
        thread claims it. A failure is not raised here. It is kept for `finish`, and may set `error`.
        """
        while self._ran < through:
            with _progress:
                while self._is_running and self._ran < through:
                    _progress.wait()
                if self._ran >= through:
                    return
                step = self._steps.pop(0)
                self._is_running = True
            result = _SKIPPED
            try:
                if self.error is None:
                    result = self._run_step(step)
            finally:
                with _progress:
                    self._results.append(result)
                    self._ran += 1
                    self._is_running = False
                    _progress.notify_all()

    def _run_step(self, step: _Step) -> _Result:
        error = attempt(step.job)
        # Without a handler, an error stops the queue. Keep an error that `cancel` has set during the job. This test cannot
        # be in `run`, because compiled code raises TypeError if a field that it has seen as None has changed.
        if error is not None and step.failed is None and self.error is None:
            self.error = error
        return _Result(step, error)

    def run_next(self) -> None:
        """Run the next portion of the queue for `FileWorker`. Blocks.

        If a sync needs some of the steps, only those run now, so that their results reach the event loop without waiting
        for later background steps. Otherwise all steps run.
        """
        self.run(self.needed_for_sync if self.needed_for_sync > self._ran else self.added)

    @contextmanager
    def inline(self) -> Iterator[None]:
        """Complete all queued steps. Inside the block, the steps that the calling thread adds run immediately. Blocks."""
        outer_thread, self._inline_thread = self._inline_thread, threading.get_ident()
        try:
            self.run(self.added)
            self._apply_results()
            yield
        finally:
            self._inline_thread = outer_thread

    def sync_segment(self, file: File | ClosedFile) -> None:
        """Sync a file of the log. After one failure, every call fails until `clear_errors`. Blocks. Raises DiskError.

        Linux reports a write error only once. Steps and the flusher sync the same segment, so one of them could otherwise
        succeed although the other has just learned that the records were not written.
        """
        with self._sync_lock:
            if self._sync_error is not None:
                raise self._sync_error
            try:
                file.datasync()
            except OSError as error:
                if not is_out_of_descriptors(error):
                    self._sync_error = error
                raise

    def clear_errors(self) -> None:
        """Let steps and syncs run again, because the log is being recovered. Waits for a running sync."""
        with self._sync_lock:
            self.error = None
            self._sync_error = None

    def cancel(self, error: OSError) -> None:
        """Skip all steps that have not started, and wait for the running one. Blocks."""
        self.error = error
        self.run(self.added)
