"""Keeps reads on the event loop from waiting for the disk.

The event loop reads segment files directly, which is fast as long as the data is in the kernel's caches. A read is *cold*
if its bytes, or the directory entry of its file, are not cached. It would block the event loop, and so delay every
client. A cold read is therefore handled in these steps:

1. The caller does its lookup inside `with cold_reads:`. Before each read, the log asks the kernel whether it is cached.
2. If not, `ColdReads` starts a *load* and raises `ColdRead`. A load reads the range in a thread and discards the bytes,
   which leaves them in the page cache.
3. When the load has finished, the caller repeats its whole lookup. `ColdReads.run` implements this loop.

A load hands over no data, so a truncation, compaction or deletion during the load cannot make a result stale.

The *outcome* of loading each block of a file is remembered for a short time. A block that was loaded a moment ago counts
as cached, whatever the kernel reports. Without this rule, a reader would retry forever if the kernel cannot report its
cache, or evicts the pages again at once. In the second case, the event loop does wait for the disk.

Time is counted in *ticks* of about a second, so that appends and reads need not read a clock. See
docs/design/log.md#the-event-loop-never-waits-for-the-disk.

During a load, a consumer's fetch is parked if the cold records would be the first of its response, even beyond
`fetch.max.wait.ms`. Otherwise the response omits them. Followers and share consumers get their other partitions, and
background tasks wait.

A failed load gives its readers `KAFKA_STORAGE_ERROR`, and an I/O error during a fetch starts a verification of the
segment. Consumers get the same error after they have waited for 5 s. A step that hangs counts as a stalled disk, so other
brokers take over.
"""

import asyncio
import errno
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING, Final, NamedTuple

from mypy_extensions import mypyc_attr

from strandline_broker.seams.disk import Disk, DiskError, is_out_of_descriptors
from strandline_protocol.file_range import FileRange, SendableFile

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable
    from concurrent.futures import Executor


READ_THREADS: Final = 4
BLOCK_BYTES: Final = 64 << 10
"""The unit in which files are loaded and outcomes are remembered."""
STEP_BLOCKS: Final = 8
"""A load reads this many blocks in one *step*, and then lets the next load have the thread.

Small steps also protect producers, because a sync finds at most one step per thread ahead of it on the disk.
"""
MAX_LOADS: Final = 1024
"""The most unfinished loads. A further reader waits until one of them has finished, and then tries again."""
MAX_LOADS_PER_FETCH: Final = 8
"""The most loads that one Fetch request starts at a time, however many of its partitions are cold."""
OVERDUE_TICKS: Final = 5
"""Clients receive an error if their load has made no progress for this long."""
_MAX_OUTCOMES: Final = 1 << 16
"""The most outcomes that are remembered. It is twice the number of blocks in the largest segment."""
_MIN_VALID_TICKS: Final = 2
"""How long an outcome is relied on while no load is slow."""
_DIRECTORY_ENTRY: Final = range(-1, 0)
"""A range with the single block number -1, which stands for a file's directory entry and inode instead of its bytes."""


@dataclass(eq=False)
class Load:
    """Blocks of a file that threads are bringing into the page cache."""

    path: str
    blocks: range
    """The numbers of all blocks to load, or `_DIRECTORY_ENTRY`."""
    unread: range
    """The blocks that no step has read yet."""
    started_tick: int
    advanced_tick: int
    """When the last step finished, or else when the load started."""
    waiters: dict[object, Callable[[], object]] = field(default_factory=dict)
    """The functions to call when the load has finished or failed. Each waiter has its own key, so it can remove itself."""


@mypyc_attr(native_class=False)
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
    """Starts and tracks the loads of one disk.

    Reads raise `ColdRead` only on the event loop, inside a `with` block, and after `start`. Any other read simply waits
    for the disk, which is what recovery and worker threads want.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._executor: Executor | None = None
        self._loop_thread = 0
        # The number of nested `with` blocks on the event loop.
        self._depth = 0
        # Unfinished loads by path and first block. Each is either queued or running.
        self._loads: dict[tuple[str, int], Load] = {}
        self._queued: deque[Load] = deque()
        # The loads of which a thread is reading a step, as an ordered set.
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
        # A lookup may need several loads, for example one for an index and one for the records. If the first outcome
        # expired while the second load runs, the lookup might never complete. Outcomes therefore stay valid for longer
        # while a load is slow, and the extension shrinks by one tick at a time afterwards.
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
        """Return a value that identifies each running step, so that `StallWatch` can detect a disk that hangs.

        A value that is still in the list at a later call belongs to a step that has not finished in the meantime.
        """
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
        """Whether the caller is on the event loop and inside a `with` block, so that it must check before it reads."""
        return self._depth > 0 and get_ident() == self._loop_thread

    def run_waiting[T](self, change: Callable[[], T]) -> T:
        """Call `change` and let its reads wait for the disk, even inside a `with` block.

        This is for a change that must not be abandoned halfway, such as the rebuilding of an index. To make a wait
        unlikely, the caller first calls `require_range` for the data that `change` will read.
        """
        if not self.must_not_wait:
            return change()
        depth, self._depth = self._depth, 0
        try:
            return change()
        finally:
            self._depth = depth

    async def run[T](self, read: Callable[[], T]) -> T:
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
            self._require_blocks(path, _DIRECTORY_ENTRY)

    def require_range(self, file: SendableFile, offset: int, length: int) -> None:
        """Raise ColdRead if reading a range would wait for the disk, or DiskError if its load has just failed."""
        if length > 0 and self._executor is not None and not file.is_cached(offset, length):
            last_block = (offset + length - 1) // BLOCK_BYTES
            self._require_blocks(file.path, range(offset // BLOCK_BYTES, last_block + 1))

    def reload(self, ranges: Iterable[FileRange], resume: Callable[[], None]) -> bool:
        """Check that the ranges of a response are still cached, because the kernel may evict them before they are sent.

        Return False if they all are, so that the caller can send them now. Otherwise start a load for the first cold
        range and return True. `resume` is called when that load has ended. Raises DiskError.
        """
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
                self._record_outcome(path, range(block, block + 1))  # a block in use stays valid

    # -- loading -----------------------------------------------------------------------------------------------

    def _get_or_start(self, path: str, blocks: range) -> Load:
        """Return the load for which a reader of these blocks should wait, and start it if necessary.

        At `MAX_LOADS`, the result is an unrelated load. Its end makes room, and the reader then tries again.
        """
        load = self._loads.get((path, blocks.start))
        if load is None:
            if len(self._loads) >= MAX_LOADS:
                return self._queued[0]
            load = self._loads[path, blocks.start] = Load(path, blocks, blocks, self.tick, self.tick)
            self._queued.append(load)
            self._submit_steps()
        return load

    def _submit_steps(self) -> None:
        """Give each idle thread one step of the next queued load."""
        while self._queued and len(self._running) < READ_THREADS and self._executor is not None:
            load = self._queued.popleft()
            self._running[load] = None
            step = asyncio.get_running_loop().run_in_executor(
                self._executor, self._read_blocks, load.path, load.unread[:STEP_BLOCKS]
            )
            step.add_done_callback(partial(self._finish_step, load))

    def _read_blocks(self, path: str, blocks: range) -> None:
        """Bring blocks into the page cache. Blocks. Raises OSError."""
        if blocks == _DIRECTORY_ENTRY:
            offset, length = 0, 0
        else:
            offset, length = blocks.start * BLOCK_BYTES, len(blocks) * BLOCK_BYTES
        try:
            self._disk.load(path, offset, length)
        except OSError as error:
            # A file that was deleted meanwhile, or a shortage of file descriptors, is no fault of the disk. Count the
            # load as done. If the problem persists, the reader gets the error from its own read.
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
            self._record_outcome(load.path, load.unread[:STEP_BLOCKS], failure)
        if load.unread and error is None:
            self._queued.append(load)  # at the end, so that the other loads get their turn
        else:
            self._record_outcome(load.path, range(load.blocks.start, load.unread.start))
            del self._loads[load.path, load.blocks.start]
            self.finished_loads += 1
            for wake in load.waiters.values():
                step.get_loop().call_soon(wake)
        self._submit_steps()

    def _record_outcome(self, path: str, blocks: range, error: OSError | None = None) -> None:
        """Remember that blocks were loaded just now, or that their load failed with `error`."""
        outcomes, outcome = self._outcomes, _Outcome(self.tick, error)
        for block in blocks:
            outcomes[path, block] = outcome
            outcomes.move_to_end((path, block))
        while len(outcomes) > _MAX_OUTCOMES:
            outcomes.popitem(last=False)
