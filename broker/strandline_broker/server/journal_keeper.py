"""Decides when a broker has a journal, and does its periodic work (docs/design/log.md#the-journal).

    no ring ──many slow syncs──▶ in use ──blocked, or the broker stops──▶ retired ──no token──▶ deleted

A ring pays when small syncs wait: on a network volume for themselves, and on a fast disk for the other logs of their group.
So it is created after `SLOW_SYNCS_FOR_RING` small syncs during which three quarters of their groups took over 0.5 ms
(`log/disk/sync_latency.py`). It needs `Fsync`, and four times its size in free space. It is filled at about 12 MB/s.

Without a ring, every log is synced directly, which is slower but just as safe. Nothing therefore waits for this module.
"""

import asyncio
import errno
import logging
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from strandline_broker.log.journal.layout import MIN_RING_BYTES, ring_name
from strandline_broker.problems import Kind, Lasting, Problems

if TYPE_CHECKING:
    import random
    from collections.abc import Awaitable, Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.log.disk.flusher import Flusher
    from strandline_broker.log.journal.ring import Ring
    from strandline_broker.log.journal.tokens import Journal
    from strandline_broker.log.manager import LogManager
    from strandline_broker.seams.clock import Clock
    from strandline_broker.seams.disk import Disk
    from strandline_broker.server.disk_health import DiskHealthWatch

logger = logging.getLogger(__name__)

SLOW_SYNCS_FOR_RING: Final = 1000
"""So many small syncs in a row must have been part of slow groups."""
_CHEAP_RING_BYTES: Final = 1 << 20
"""With a `journal_bytes` up to this, the ring is created without waiting for slow syncs."""
_MAX_VOLUME_PERCENT: Final = 2
_FREE_SPACE_FACTOR: Final = 4
_MAX_RINGS: Final = 2
_FILL_PAUSE_S: Final = 0.02
"""The pause between two parts of a new ring, which leaves nine tenths of a common cloud volume to the producers."""
_BUSY_INTERVAL_S: Final = 0.1
_IDLE_INTERVAL_S: Final = 1.0
_REVIEW_INTERVAL_S: Final = 10.0
"""The interval between searches for idle tokens and problems, and between attempts after a failure."""


class JournalKeeper:
    """Gives the flusher its journal. `run_blocking` runs a job in the disk thread."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        disk: Disk,
        logs: LogManager,
        problems: Problems,
        flusher: Flusher,
        storage: DiskHealthWatch,
        clock: Clock,
        rng: random.Random,
        run_blocking: Callable[[Callable[[], object]], Awaitable[object]],
    ) -> None:
        self._max_bytes = config.journal_bytes if config.flush == "Fsync" else 0
        self._disk = disk
        self._rings = logs.rings
        self._problems = problems
        self._flusher = flusher
        self._storage = storage
        self._clock = clock
        self._rng = rng
        self._run_blocking = run_blocking
        self._reviewed_s = clock.monotonic()
        self._reviewed_overflows = 0
        # Why a ring could not be created or deleted since the last review. No further attempt precedes the next review.
        self._failure: str | None = None

    async def run(self) -> None:
        """Keep the journal until cancelled."""
        while True:
            self._advance_journal()
            error = self._rings.take_replay_error()
            if error is not None:
                self._storage.out_of_space(error)  # releases the space reserve for the next attempt
            if self._clock.monotonic() - self._reviewed_s >= _REVIEW_INTERVAL_S:
                self._review()
            if self._failure is None:
                await self._update_files()
            journal = self._flusher.journal
            is_busy = journal is not None and journal.has_unsettled_entries
            await asyncio.sleep(_BUSY_INTERVAL_S if is_busy else _IDLE_INTERVAL_S)

    async def stop(self) -> None:
        """Delete the rings after the logs were closed. A ring that a failed log needs stays for the next start."""
        self._flusher.retire_journal()
        try:
            await self._run_blocking(self._delete_at_stop)
        except OSError as error:
            logger.warning("cannot delete the journal until the next start: %s", error)

    def _delete_at_stop(self) -> None:
        # The cancellation of `run` may have left a ring that the flusher never got.
        self._rings.retire_all()
        self._rings.delete_unused()

    @property
    def _needs_ring(self) -> bool:
        if self._flusher.journal is not None or not self._storage.health.writable:
            return False
        are_syncs_slow = self._flusher.group_latency.high_streak >= SLOW_SYNCS_FOR_RING
        return (are_syncs_slow or self._max_bytes <= _CHEAP_RING_BYTES) and self._max_bytes > 0

    def _advance_journal(self) -> None:
        journal = self._flusher.journal
        if journal is None:
            return
        if journal.is_blocked:
            self._flusher.retire_journal()
        else:
            journal.advance(self._clock.monotonic())

    # -- files -------------------------------------------------------------------------------------------------

    async def _update_files(self) -> None:
        try:
            if self._rings.unused_ids:
                await self._run_blocking(self._rings.delete_unused)
            if self._needs_ring:
                await self._start_journal()
        except OSError as error:
            self._failure = f"the journal cannot be set up: {error.strerror or error}"
            if not self._problems.is_failing(Kind.JOURNAL_UNAVAILABLE):
                logger.warning("%s", self._failure)

    async def _start_journal(self) -> None:
        """Create a ring in many small jobs, so that neither producers nor the disk thread's other jobs wait for it."""
        ring = cast("Ring", await self._run_blocking(partial(self._create_ring, self._rng.getrandbits(64))))
        await self._run_blocking(ring.fill)
        while not ring.is_filled:
            await asyncio.sleep(_FILL_PAUSE_S)
            await self._run_blocking(ring.fill)
        activate = partial(self._rings.activate, ring, self._clock.monotonic())
        self._flusher.use_journal(cast("Journal", await self._run_blocking(activate)))
        self._reviewed_overflows = 0
        logger.info("small appends are now synced through %s", ring_name(ring.id))

    def _create_ring(self, ring_id: int) -> Ring:
        # Neither error is ENOSPC, which would make the disk count as full.
        if len(self._rings.ids) >= _MAX_RINGS:
            raise OSError(errno.EAGAIN, "offline logs still need its earlier files")
        volume_limit_bytes = self._disk.total_bytes() * _MAX_VOLUME_PERCENT // 100
        size_bytes = max(MIN_RING_BYTES, min(self._max_bytes, volume_limit_bytes))
        if self._disk.free_bytes() < _FREE_SPACE_FACTOR * size_bytes:
            raise OSError(
                errno.EAGAIN, f"it needs {_FREE_SPACE_FACTOR * size_bytes} free bytes on the volume"
            )
        return self._rings.create(ring_id, size_bytes)

    # -- reviews -----------------------------------------------------------------------------------------------

    def _review(self) -> None:
        self._reviewed_s = self._clock.monotonic()
        cause, self._failure = self._failure, None
        journal = self._flusher.journal
        if journal is not None:
            journal.revoke_idle()
            if journal.overflows > self._reviewed_overflows:
                cause = "the journal keeps filling up"
            self._reviewed_overflows = journal.overflows
        self._report(cause)

    def _report(self, cause: str | None) -> None:
        if cause is None:
            self._problems.clear(Kind.JOURNAL_UNAVAILABLE)
            return
        text = f"writes are slower, because {cause}"
        self._problems.failing(Kind.JOURNAL_UNAVAILABLE, text, after=Lasting(attempts=6), updates_cause=True)
