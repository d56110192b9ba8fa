"""Detects a disk that has stalled, so that the broker hands over its leaderships as with a full disk (ADR 0010).

Threads do the waiting for the disk, so the event loop would otherwise keep renewing the Lease of a broker that can
acknowledge nothing. Once a second, this module looks at what the threads are waiting for:

| observation | conclusion |
|---|---|
| one sync, step or cold read, or a whole queue of them, has not advanced for the deadline | the disk has stalled |
| a job of another disk thread has run for a second, or the event loop was blocked for that long | a trial write starts |
| the trial write has not finished within the deadline | the disk has stalled |

Other jobs, such as the recovery of a log or a sync that no producer waits for, may rightly take long, which is why a
trial decides. An event loop that stays blocked in an append stops renewing the Lease instead.

If most brokers have stalled, the storage that they share is slow and a handover does not help. They then raise their
deadline above the time that a write takes, and return. The deadline falls again with the time of the trial writes.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable, Iterable

    from strandline_cluster.cache import ClusterCache

CHECK_INTERVAL_S: Final = 1.0
DEADLINE_S: Final = 5.0
"""With the check interval and an election, writes resume well within the clients' request timeout of 30 s."""
DEADLINE_PER_TRIAL: Final = 4.0
"""A disk is fast enough if this many trial writes fit into the deadline. A sync of a log can take several disk calls."""


def most_brokers_unwritable(view: ClusterCache, own_id: int) -> bool:
    """Return whether more than half of the running brokers cannot write, counting this one."""
    others = [lease.writable for lease in view.leases.values() if lease.held and lease.broker_id != own_id]
    return 2 * (others.count(False) + 1) > len(others) + 1


class DiskDeadline:
    """Times the calls to one disk.

    `awaited` yields a token for each sync, step or queue in progress, and `other_jobs` one for each other job. A token
    changes when its work advances. `write_trial` makes a small durable write in a thread of its own.
    """

    def __init__(
        self,
        *,
        awaited: Callable[[], Iterable[Hashable]],
        other_jobs: Callable[[], Iterable[Hashable]],
        write_trial: Callable[[], Awaitable[object]],
        is_slowness_shared: Callable[[], bool],
    ) -> None:
        self._awaited = awaited
        self._other_jobs = other_jobs
        self._write_trial = write_trial
        self._is_slowness_shared = is_slowness_shared
        self.deadline_s = DEADLINE_S
        self.is_stalled = False
        self._was_shared = self._was_blocked = False
        # When each token was first seen.
        self._since: dict[Hashable, float] = {}
        self._jobs: set[Hashable] = set()
        self._trial: asyncio.Task[None] | None = None
        # The duration of a trial that has finished since the last check.
        self._trial_s: float | None = None

    async def run(self, on_check: Callable[[], None]) -> None:
        """Update `is_stalled` until cancelled, and call `on_check` each time."""
        loop = asyncio.get_running_loop()
        try:
            while True:
                before = loop.time()
                await asyncio.sleep(CHECK_INTERVAL_S)
                self._check(loop.time(), blocked_s=loop.time() - before - CHECK_INTERVAL_S)
                on_check()
        finally:
            if self._trial is not None:
                self._trial.cancel()

    def _check(self, now: float, blocked_s: float) -> None:
        was_blocked = blocked_s > CHECK_INTERVAL_S
        # Results wait while the event loop is blocked or the process is paused, so one such delay does not count.
        excused_s = blocked_s if was_blocked and not self._was_blocked else 0.0
        self._was_blocked = was_blocked
        tokens = [*self._awaited(), *([self._trial] if self._trial is not None else ())]
        self._since = {token: self._since.get(token, now - excused_s) + excused_s for token in tokens}
        longest_s = now - min(self._since.values(), default=now)
        earlier_jobs, self._jobs = self._jobs, set(self._other_jobs())
        trial_s, self._trial_s = self._trial_s, None
        if longest_s >= self.deadline_s:
            self.is_stalled = True
        elif trial_s is not None and max(longest_s, trial_s) * DEADLINE_PER_TRIAL <= self.deadline_s:
            self.is_stalled = self._was_shared = False
        if self.is_stalled:
            self._was_shared = self._was_shared or self._is_slowness_shared()
        is_doubtful = was_blocked or not self._jobs.isdisjoint(earlier_jobs)
        if self._trial is None and (self.is_stalled or is_doubtful or self.deadline_s > DEADLINE_S):
            self._trial = asyncio.get_running_loop().create_task(self._time_trial())

    async def _time_trial(self) -> None:
        loop = asyncio.get_running_loop()
        started = loop.time()
        with contextlib.suppress(
            OSError
        ):  # a disk that fails is not stalled, and `DiskHealthWatch` handles it
            await self._write_trial()
        self._trial, self._trial_s = None, loop.time() - started
        fitting_s = max(DEADLINE_S, 2 * DEADLINE_PER_TRIAL * self._trial_s)
        self.deadline_s = fitting_s if self._was_shared else min(self.deadline_s, fitting_s)
