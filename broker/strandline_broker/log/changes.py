"""The ordered queue of one log's file changes, which keeps the event loop from waiting for the disk (design section 6.5).

The event loop changes a log's state in memory and adds a *step* for each call that creates, preallocates, renames,
truncates, syncs or deletes. Threads run the steps one at a time and in order, so a crash leaves the files as they were
during or after one of the steps. A step has three parts:

| part | runs on | purpose |
|---|---|---|
| `job` | a thread | the disk calls, with arguments that were captured when the step was added |
| `done` | the event loop | the change in memory that must follow the disk calls |
| `failed` | the event loop | handles an error; without it, the log goes offline and all later steps are skipped |

A queue is *inline* while it has no `schedule`, and inside `inline()`. Steps then run at once and raise their errors.
Recovery and shutdown use this mode, because they already run in threads.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.seams.disk import is_out_of_descriptors

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

logger = logging.getLogger(__name__)

ATTEMPTS: Final = 50
_ATTEMPT_INTERVAL_S: Final = 0.1
# All queues share these two locks, because a broker has thousands of queues. `run` holds neither during a job.
_progress: Final = threading.Condition()
_finishing: Final = threading.RLock()


def attempt(job: Callable[[], object], attempts: int = ATTEMPTS) -> OSError | None:
    """Run a job and return its error. A shortage of file descriptors loses no data, so that error is retried."""
    for retries_left in reversed(range(attempts)):
        try:
            job()
        except OSError as error:
            if retries_left == 0 or not is_out_of_descriptors(error):
                return error
            time.sleep(_ATTEMPT_INTERVAL_S)
        except Exception as error:
            # The event loop must get a result, or it would wait forever.
            logger.exception("unexpected error in a disk job")
            return OSError(f"{error!r}")
        else:
            break
    return None


class _Step(NamedTuple):
    job: Callable[[], object]
    done: Callable[[], object] | None
    failed: Callable[[OSError], object] | None


class FileChanges:
    """The steps of one log. They are numbered from 1, and `added` is the number of the newest."""

    __slots__ = (
        "_blocked_through",
        "_finished",
        "_inline_thread",
        "_is_running",
        "_on_failed",
        "_ran",
        "_results",
        "_steps",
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
        """Schedules `run` on a thread, and `finish` on the event loop afterwards."""
        # A step is added on the event loop, then runs on a thread, and is finished when the loop has applied its result.
        # Each counter is the number of the newest step that has reached that stage.
        self.added = self._ran = self._finished = 0
        self.needed_for_sync = 0
        """The newest step that must have run before a sync of the log begins."""
        self.blocks_appends = False
        """Whether the log must reject appends, because step number `_blocked_through` has not finished."""
        self._blocked_through = 0
        self.error: OSError | None = None
        """Why steps are skipped, or None while they run."""
        self._on_failed = on_failed
        self._steps: list[_Step] = []
        # Each step that has run but is not finished, with its error. The step is None if it was skipped.
        self._results: list[tuple[_Step | None, OSError | None]] = []
        # The callbacks of `after`, each with the number of the step that it waits for.
        self._waiters: list[tuple[int, Callable[[], object]]] = []
        self._is_running = False
        self._inline_thread = 0

    @property
    def is_inline(self) -> bool:
        """Whether the calling thread runs the steps that it adds."""
        return self.schedule is None or self._inline_thread == threading.get_ident()

    @property
    def pending(self) -> int:
        """The number of unfinished steps."""
        return self.added - self._finished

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
        """Add a step. A sync of the log waits for the step unless it is a `background` step.

        An inline queue returns the error that it has passed to `failed`, and raises the error if there is no handler.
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
        """Return when step number `through` has run, on this thread or on another one. Blocks."""
        while self._ran < through:
            with _progress:
                while self._is_running and self._ran < through:
                    _progress.wait()
                if self._ran >= through:
                    return
                step = self._steps.pop(0)
                self._is_running = True
            result: tuple[_Step | None, OSError | None] = (None, None)
            try:
                if self.error is None:
                    error = attempt(step.job)
                    result = (step, error)
                    if step.failed is None:
                        # Keep an error that `cancel` has set during the job.
                        self.error = self.error or error
            finally:
                with _progress:
                    self._results.append(result)
                    self._ran += 1
                    self._is_running = False
                    _progress.notify_all()

    def run_next(self) -> None:
        """Run the steps that acknowledgements wait for or, if there are none, all steps. Blocks."""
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

    def cancel(self, error: OSError) -> None:
        """Skip all steps that have not started, and wait for the running one. Blocks."""
        self.error = error
        self.run(self.added)
