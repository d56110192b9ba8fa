"""Replaces sealed segments of an open log with rewritten ones, so that a crash leaves either the old or the new.

The cleaner (log compaction) and the repair of damaged segments both write a *replacement* for one or more *source*
segments. Exchanging them is a *swap*. A segment has several files, so no single rename can do that. Instead, the suffix
of the replacement's files tells recovery how far the swap had come: `.cleaned` may be incomplete, and `.swap` is
complete.

The work is a generator that `drive` runs on the event loop. The generator yields each blocking part as a function, and
receives its result from a worker thread. In this table of the steps, `changes` is the log's ordered queue of file
changes:

    | runs on | step | recovery after a crash |
    |---------|------|------------------------|
    | worker | write and sync `X.log.cleaned` and its indexes | removes the `.cleaned` files |
    | `changes` | rename them to `.swap`, the log file last | undoes or completes the swap |
    | worker | sync the directory | undoes or completes the swap |
    | loop | add the segment to the log | undoes or completes the swap |
    | `changes` | rename the old files to `.deleted` | completes the swap |
    | worker | sync the directory, remove the `.deleted` files | completes the swap |
    | `changes` | drop the `.swap` suffix | completes the swap |

    To complete a swap, recovery removes all segments that start within the offset range of the `.swap` segment.

A replacement ends at exactly the same offset as its last source, because the last batch is kept even if it is empty. The
files alone therefore show which segments it replaces, and recovery finds no gap between segments.

Several replacements can be swapped in atomically. The oldest one is renamed to `.swap` last, and recovery undoes every swap
that follows a `.cleaned` segment. That one rename therefore decides for all of them.

Source: Kafka `LocalLog.replaceSegments`, `LogLoader.removeTempFilesAndCollectSwapFiles`.
"""

import asyncio
import logging
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from strandline_broker.log.compaction.cleaner_worker import CleaningAborted
from strandline_broker.log.names import CLEANED_SUFFIX, SWAP_SUFFIX
from strandline_broker.log.segments.segment import Segment

if TYPE_CHECKING:
    from concurrent.futures import Executor

    from strandline_broker.log.log import Log

logger = logging.getLogger(__name__)

Work = Callable[[], Any]
"""A blocking part of a swap, which `drive` runs in a thread."""


async def drive[T](steps: Generator[Work, Any, T], executor: Executor) -> T:
    """Run the generator `steps` to its end, and return its return value.

    Each function that it yields is called in `executor`. The function's result becomes the value of the `yield`, and an
    exception is raised at the `yield`. The generator's own code runs on the event loop, so it may change the log.
    """
    try:
        work = next(steps)
        while True:
            try:
                result = await asyncio.get_running_loop().run_in_executor(executor, work)
            except Exception as error:  # noqa: BLE001 # rethrown inside the generator
                work = steps.throw(error)
            else:
                work = steps.send(result)
    except StopIteration as end:
        return cast("T", end.value)
    finally:
        steps.close()


@dataclass(eq=False)
class SegmentSwap:
    """The base class of work that replaces segments. `Log.cleaning` refers to it while it runs."""

    log: Log
    aborted: bool = field(default=False, init=False)
    _pending: list[Segment] = field(default_factory=list, init=False)
    """The segments whose `.swap` names may be durable although the log does not use them yet, oldest first."""

    def abort(self) -> None:
        """Stop this work from changing the log. Call it on the event loop or on the thread that owns the log."""
        self.aborted = True

    def abort_for_change(self) -> None:
        """Abort because the caller is about to change existing records, for example by a truncation.

        The replacements were made from the old records. If their `.swap` files stayed, recovery after a crash would
        complete the swap and bring those records back, so the files are removed too. The caller syncs the directory as
        part of its change. Raises DiskError.
        """
        self.abort()
        if self._pending:
            self._withdraw()

    def _withdraw(self) -> None:
        """Remove the pending replacements, so that a crash at any step leaves all of them or none."""
        log = self.log
        oldest, *later = self._pending
        self._pending = []
        log.dirty_directories.add(log.directory)
        if later:
            # Recovery undoes every swap that follows a `.cleaned` segment, so this rename withdraws all of them.
            oldest.change_suffix(CLEANED_SUFFIX)
            self._sync_names()
            for segment in later:
                self._remove(segment)
            self._sync_names()
        self._remove(oldest)

    def _remove(self, segment: Segment) -> None:
        """Remove a replacement. The log file goes first, because recovery ignores indexes without it."""
        segment.forget_files()
        for path in reversed(segment.paths()):
            self.log.changes.add(partial(self.log.disk.remove, path))

    def _sync_names(self) -> None:
        """Make the renames and removals so far durable before any later one."""
        self.log.changes.add(partial(self.log.disk.sync_dir, self.log.directory))

    def _after_changes(self, *jobs: Callable[[], object]) -> Work:
        """Return work that waits for the log's current steps, runs `jobs` and returns the result of the last one."""
        changes, through = self.log.changes, self.log.changes.added

        def work() -> object:
            changes.run(through)
            if changes.error is not None:
                raise CleaningAborted from changes.error
            result: object = None
            for job in jobs:
                result = job()
            return result

        return work

    def _is_aborted(self) -> bool:
        return self.aborted or bool(self.log.failed)

    def _raise_if_aborted(self) -> None:
        if self._is_aborted():
            raise CleaningAborted

    def _replacement(self, base_offset: int) -> Segment:
        log = self.log
        return Segment(
            log.files,
            log.directory,
            base_offset,
            log.config,
            log.now_ms,
            suffix=CLEANED_SUFFIX,
            changes=log.changes,
        )

    @contextmanager
    def _running(self) -> Iterator[None]:
        """Keep retention and other swaps away from the log. Any error after an abort becomes CleaningAborted."""
        log = self.log
        assert log.cleaning is None, "one cleaning at a time"
        log.cleaning = self
        try:
            yield
        except Exception as error:
            if self.aborted:
                # The error is probably a side effect of the change that aborted the cleaning.
                raise CleaningAborted from error
            raise
        finally:
            log.cleaning = None
            if self._pending and not log.failed:
                # The log stays in service, and later changes will no longer call `abort_for_change`.
                try:
                    self._withdraw()
                except OSError as error:
                    log.fail(f"cannot remove an aborted compaction's segment: {error}")

    def _swap(
        self, old: list[Segment], new: list[Segment], admit: Callable[[], None]
    ) -> Generator[Work, Any]:
        """Put the synced replacements `new` in place of the segments `old`, all or none.

        `new` has either a single segment that replaces all of `old`, or one segment for each of `old`. `admit` is the
        caller's last chance to cancel: it is called just before the log starts to use the replacements, and may raise
        CleaningAborted. A disk error takes the log offline.
        """
        log = self.log
        # A single replacement of several segments takes the creation time of the newest one.
        for replacement, source in zip(new, old[-len(new) :], strict=True):
            replacement.created_ms = source.created_ms
            replacement.load_transactions()
        oldest, *later = new
        self._pending = new
        try:
            log.revoke_token()
            if later:
                # The rename of the oldest segment decides for all, so the others must be durable before it.
                self._sync_names()
                for segment in later:
                    segment.change_suffix(SWAP_SUFFIX)
                self._sync_names()
            oldest.change_suffix(SWAP_SUFFIX)
            yield self._after_changes(partial(log.disk.sync_dir, log.directory))
            # If the log was closed, the next recovery completes the swap. After any other abort it is withdrawn.
            self._raise_if_aborted()
            admit()
            self._pending = []
            index = log.segments.index(old[0])
            log.set_segments([*log.segments[:index], *new, *log.segments[index + len(old) :]])
            retired_paths: list[str] = []
            for segment in old:
                log.changes.add(partial(_collect, segment.retire(), retired_paths))
            yield self._after_changes(partial(_sync_and_remove, log, retired_paths))
            for segment in new:
                # Truncation or deletion may have removed the new segment in the meantime.
                if segment in log.segments and not log.failed:
                    segment.change_suffix("")
                    log.dirty_directories.add(log.directory)
            log.record_abort_counts()
        except OSError as error:
            # It is unknown which renames reached the disk. Recovery will complete or undo the swap.
            if not log.failed:
                log.fail(f"replacing segments failed: {error}")
            raise


def _collect(retire: Callable[[], list[str]], retired_paths: list[str]) -> None:
    retired_paths.extend(retire())


def _sync_and_remove(log: Log, retired_paths: list[str]) -> None:
    log.disk.sync_dir(log.directory)
    remove_files(log, retired_paths)


def remove_files(log: Log, paths: list[str]) -> None:
    """Remove files that the next start would remove otherwise. Blocks."""
    for path in paths:
        try:
            log.disk.remove(path)
        except OSError as error:
            logger.warning("cannot remove %s until the next start: %s", path, error)
