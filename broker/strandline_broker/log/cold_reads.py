"""Keeps reads on the event loop from waiting for the disk (design section 6.5).

A read is *cold* if its bytes, or the name of its file, are not in the kernel's caches. Inside `with cold_reads:`, such a
read starts a *load* and raises `ColdRead`. A load reads the range in a thread and discards the bytes. The caller then
repeats its whole lookup against the current log, so a truncation, compaction or deletion cannot make a result stale.

A range that was loaded a moment ago counts as cached, whatever the kernel reports. Readers therefore make progress if the
kernel cannot report its cache, or if it evicts the pages again. In the second case, the event loop does wait.

Time is counted in *ticks* of about a second, so that appends and reads need no clock.
"""

from __future__ import annotations

import asyncio
import errno
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from strandline_broker.seams.disk import DiskError, is_out_of_descriptors

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable
    from concurrent.futures import Executor

    from strandline_broker.seams.disk import Disk, File, FileSlice

T = TypeVar("T")

READ_THREADS: Final = 4
BLOCK_BYTES: Final = 64 << 10
STEP_BLOCKS: Final = 8
"""Loads take turns in steps of this size. One step per thread is all that a sync can find ahead of it on the disk."""
MAX_LOADS: Final = 1024
MAX_LOADS_PER_FETCH: Final = 8
OVERDUE_TICKS: Final = 5
_MAX_OUTCOMES: Final = 1 << 16
"""Twice the blocks of the largest segment."""
_MIN_VALID_TICKS: Final = 2
_NAME: Final = range(-1, 0)
"""The block number that stands for a file's directory entry and inode."""


@dataclass(slots=True, eq=False)
class Load:
    """Blocks of a file that threads are bringing into the page cache."""

    path: str
    blocks: range
    """The numbers of all blocks to load, or `_NAME`."""
    unread: range
    """The blocks that no step has read yet."""
    started_tick: int
    advanced_tick: int
    """When the last step finished, or else when the load started."""
    waiters: dict[object, Callable[[], object]] = field(default_factory=dict)
    """What to call for each waiter when the load has finished or failed."""


class ColdRead(Exception):  # noqa: N818 # a request to retry, not an error
    """A read would wait for the disk. The caller repeats it after `load`."""

    def __init__(self, load: Load) -> None:
        super().__init__(f"the disk has not returned the contents of {load.path} yet")
        self.load = load


class _Outcome(NamedTuple):
    """The result of loading one block. `tick` is the time of the load, or of the block's last use."""

    tick: int
    error: OSError | None = None


class ColdReads:
    """The loads of one disk. Until `start`, and in threads, every read waits for the disk itself."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._executor: Executor | None = None
        self._loop_thread = 0
        # The number of nested `with` blocks on the event loop.
        self._depth = 0
        # Unfinished loads by path and first block. Each is either queued or running.
        self._loads: dict[tuple[str, int], Load] = {}
        self._queued: deque[Load] = deque()
        self._running: dict[Load, None] = {}
        # By path and block, oldest first.
        self._outcomes: OrderedDict[tuple[str, int], _Outcome] = OrderedDict()
        # How long an outcome is relied on.
        self._valid_ticks = _MIN_VALID_TICKS
        self.tick = 0
        self.finished_loads = 0

    def start(self, executor: Executor) -> None:
        """Run loads in `executor`, which has `READ_THREADS` threads. Call this on the event loop."""
        self._executor, self._loop_thread = executor, get_ident()

    def stop(self) -> None:
        """Submit no further step to the executor."""
        self._executor, self._loop_thread = None, 0

    def advance_tick(self) -> None:
        """Count a second, and forget the outcomes that are too old to rely on."""
        self.tick += 1
        # A lookup may need several loads, so its earlier outcomes must outlast the slowest load.
        oldest_load = next(iter(self._loads.values()), None)
        waited_ticks = self.tick - oldest_load.started_tick if oldest_load is not None else 0
        self._valid_ticks = max(_MIN_VALID_TICKS + waited_ticks, self._valid_ticks - 1)
        outcomes = self._outcomes
        while outcomes:
            oldest_outcome = next(iter(outcomes.values()))
            if oldest_outcome.tick + self._valid_ticks > self.tick:
                break
            outcomes.popitem(last=False)

    @property
    def pending(self) -> int:
        """The number of unfinished loads."""
        return len(self._loads)

    def awaited(self) -> list[Hashable]:
        """Return a token for each running step, for the detection of a stalled disk."""
        return [(load, load.unread.start) for load in self._running]

    def is_overdue(self, load: Load) -> bool:
        """Return whether a load has made no progress for so long that clients should receive an error."""
        return self.tick - load.advanced_tick >= OVERDUE_TICKS

    # -- reading -----------------------------------------------------------------------------------------------

    def __enter__(self) -> None:
        """Make cold reads raise `ColdRead`. Only the event loop may enter, and the block must not await."""
        self._depth += 1

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self._depth -= 1

    @property
    def must_not_wait(self) -> bool:
        """Whether the caller is inside a `with` block."""
        return self._depth > 0 and get_ident() == self._loop_thread

    def run_waiting(self, change: Callable[[], T]) -> T:
        """Run a change that `ColdRead` must not interrupt. The caller first requires the ranges that it reads."""
        if not self.must_not_wait:
            return change()
        depth, self._depth = self._depth, 0
        try:
            return change()
        finally:
            self._depth = depth

    async def run(self, read: Callable[[], T]) -> T:
        """Repeat `read` until none of its reads is cold, and return its result. The log may change between attempts."""
        while True:
            try:
                with self:
                    return read()
            except ColdRead as cold:
                load = cold.load
            finished = asyncio.Event()
            load.waiters[finished] = finished.set
            try:
                await finished.wait()
            finally:
                del load.waiters[finished]

    def require_name(self, path: str) -> None:
        """Raise ColdRead if opening a file would wait for the disk, or DiskError if its load has just failed."""
        if not self._disk.is_cached(path):
            self._require_blocks(path, _NAME)

    def require_range(self, file: File, offset: int, length: int) -> None:
        """Like `require_name`, for reading a range."""
        if length > 0 and self._executor is not None and not file.is_cached(offset, length):
            last_block = (offset + length - 1) // BLOCK_BYTES
            self._require_blocks(file.path, range(offset // BLOCK_BYTES, last_block + 1))

    def reload(self, ranges: Iterable[FileSlice], resume: Callable[[], None]) -> bool:
        """Load the first of some ranges that was evicted and then call `resume`, or return False. Raises DiskError."""
        try:
            for part in ranges:
                self.require_range(part.file, part.offset, part.length)
        except ColdRead as cold:
            cold.load.waiters[resume] = resume
            return True
        return False

    def _require_blocks(self, path: str, blocks: range) -> None:
        """Raise ColdRead at the first block that was not loaded recently, or DiskError if its load has failed."""
        for block in blocks:
            outcome = self._outcomes.get((path, block))
            if outcome is None:
                raise ColdRead(self._get_or_start(path, range(block, blocks.stop)))
            if outcome.error is not None:
                raise DiskError(outcome.error.errno, outcome.error.strerror, path)
            if outcome.tick != self.tick:
                self._record(path, range(block, block + 1))  # a block in use stays valid

    # -- loading -----------------------------------------------------------------------------------------------

    def _get_or_start(self, path: str, blocks: range) -> Load:
        """Return the load of these blocks. If there are too many loads, return one whose end makes room."""
        load = self._loads.get((path, blocks.start))
        if load is None:
            if len(self._loads) >= MAX_LOADS:
                return self._queued[0]
            load = self._loads[path, blocks.start] = Load(path, blocks, blocks, self.tick, self.tick)
            self._queued.append(load)
            self._submit_steps()
        return load

    def _submit_steps(self) -> None:
        while self._queued and len(self._running) < READ_THREADS and self._executor is not None:
            load = self._queued.popleft()
            self._running[load] = None
            step = asyncio.get_running_loop().run_in_executor(
                self._executor, self._read_blocks, load.path, load.unread[:STEP_BLOCKS]
            )
            step.add_done_callback(partial(self._finish_step, load))

    def _read_blocks(self, path: str, blocks: range) -> None:
        """Bring blocks into the page cache. Blocks. Raises OSError."""
        if blocks == _NAME:
            offset, length = 0, 0
        else:
            offset, length = blocks.start * BLOCK_BYTES, len(blocks) * BLOCK_BYTES
        try:
            self._disk.load(path, offset, length)
        except OSError as error:
            # These two errors say nothing about the disk. The reader finds out whether they also affect it.
            if not isinstance(error, FileNotFoundError) and not is_out_of_descriptors(error):
                raise

    def _finish_step(self, load: Load, step: asyncio.Future[None]) -> None:
        """Queue the next step of a load, or wake its waiters if the load is complete or has failed."""
        del self._running[load]
        error = step.exception()
        if error is None:
            load.unread, load.advanced_tick = load.unread[STEP_BLOCKS:], self.tick
        else:
            failure = error if isinstance(error, OSError) else OSError(errno.EIO, repr(error))
            self._record(load.path, load.unread[:STEP_BLOCKS], failure)
        if load.unread and error is None:
            self._queued.append(load)
        else:
            self._record(load.path, range(load.blocks.start, load.unread.start))
            del self._loads[load.path, load.blocks.start]
            self.finished_loads += 1
            for wake in load.waiters.values():
                step.get_loop().call_soon(wake)
        self._submit_steps()

    def _record(self, path: str, blocks: range, error: OSError | None = None) -> None:
        outcomes, outcome = self._outcomes, _Outcome(self.tick, error)
        for block in blocks:
            outcomes[path, block] = outcome
            outcomes.move_to_end((path, block))
        while len(outcomes) > _MAX_OUTCOMES:
            outcomes.popitem(last=False)
