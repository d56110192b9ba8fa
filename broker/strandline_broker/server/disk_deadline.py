"""Detects a disk that has stalled, so that the broker hands over its leaderships as with a full disk (ADR 0010).

A stalled disk returns no errors; its calls just do not finish. Those calls run in threads, so the event loop would keep
renewing the broker's Lease, and the broker would remain a leader that can acknowledge nothing. To prevent that,
`server.stall_watch` runs a `DiskDeadline`, which checks once a second what the threads are waiting for.

Some disk work should always advance quickly, such as a sync that a producer waits for. Other jobs, such as the recovery
of a log, can take long on a healthy disk, so their duration proves nothing. A slow job of that kind only starts a
*trial write*: a small synced write whose duration measures the disk itself.

| observation | conclusion |
|---|---|
| work that should be quick, or a whole queue of it, has not advanced for the deadline | the disk has stalled |
| another job has run for a second, or the event loop was blocked for that long | a trial write starts |
| the trial write has not finished within the deadline | the disk has stalled |
| a trial write takes at most a quarter of the deadline, and no work has waited longer than that | the stall is over |

An event loop that stays blocked in an append needs no detection, because the broker then stops renewing its Lease.

If most brokers have stalled, the storage that they share is slow and a handover does not help. Each of them then raises
its deadline to eight times the duration of a trial write, which ends its stall. The deadline falls again as the trial
writes become faster.
"""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable, Iterable

    from strandline_cluster.views.cache import ClusterCache

CHECK_INTERVAL_S: Final = 1.0
DEADLINE_S: Final = 5.0
"""With the check interval and an election, writes resume well within the clients' request timeout of 30 s."""
DEADLINE_PER_TRIAL: Final = 4.0
"""A disk is fast enough if this many trial writes fit into the deadline. A sync of a log can take several disk calls."""


def most_brokers_unwritable(view: ClusterCache, own_id: int) -> bool:
    """Return whether more than half of the running brokers cannot write, counting this one."""
    others = [lease for lease in view.leases.values() if lease.held and lease.broker_id != own_id]
    running_count = len(others) + 1
    unwritable_count = sum(not lease.writable for lease in others) + 1
    return 2 * unwritable_count > running_count


class DiskDeadline:
    """Times the calls to one disk, and sets `is_stalled` while they miss the deadline.

    This class does not know what the work is. The caller describes each piece of work in progress by a *token*, which
    is any hashable value that changes when the work advances. If two checks see the same token, that work made no
    progress between them.

    - `awaited` yields the tokens of the work that must meet the deadline.
    - `other_jobs` yields the tokens of the jobs that may take long on a healthy disk.
    - `write_trial` makes a small durable write in a thread of its own.
    - `is_slowness_shared` returns whether most brokers cannot write.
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
        # The current deadline. It exceeds `DEADLINE_S` only after most brokers have been slow at once.
        self.deadline_s = DEADLINE_S
        self.is_stalled = False
        # Whether most brokers have been unwritable at some time during the current stall.
        self._was_shared = False
        # Whether the event loop was blocked before the last check.
        self._was_blocked = False
        # When each token was first seen.
        self._since: dict[Hashable, float] = {}
        # The tokens of `other_jobs` at the last check.
        self._jobs: set[Hashable] = set()
        # The trial write in progress. At most one runs at a time.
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
        """Update `is_stalled`, and start a trial write if the speed of the disk is in doubt.

        `blocked_s` is how much later than planned this check runs.
        """
        was_blocked = blocked_s > CHECK_INTERVAL_S
        # While the event loop is blocked or the process is paused, finished disk calls cannot report their results and
        # look stuck. That time is therefore not charged to the disk, unless the previous check was late too.
        excused_s = blocked_s if was_blocked and not self._was_blocked else 0.0
        self._was_blocked = was_blocked
        longest_wait_s = self._update_waits(now, excused_s)

        earlier_jobs = self._jobs
        self._jobs = set(self._other_jobs())
        has_slow_job = not self._jobs.isdisjoint(earlier_jobs)

        self._update_stalled(longest_wait_s)

        is_deadline_raised = self.deadline_s > DEADLINE_S
        needs_trial = self.is_stalled or was_blocked or has_slow_job or is_deadline_raised
        if needs_trial and self._trial is None:
            self._trial = asyncio.get_running_loop().create_task(self._time_trial())

    def _update_waits(self, now: float, excused_s: float) -> float:
        """Record the calls that are in progress. Return the longest time for which one of them has not advanced."""
        tokens = list(self._awaited())
        if self._trial is not None:
            tokens.append(self._trial)
        since = {}
        for token in tokens:
            # A new token starts at `now`. The start of a known token moves forward, so that its wait excludes the
            # excused time.
            since[token] = self._since.get(token, now - excused_s) + excused_s
        self._since = since
        return now - min(since.values(), default=now)

    def _update_stalled(self, longest_wait_s: float) -> None:
        """Begin a stall if a call has missed the deadline. Only a fast trial ends a stall."""
        trial_s = self._trial_s
        self._trial_s = None
        if longest_wait_s >= self.deadline_s:
            self.is_stalled = True
        elif trial_s is not None and max(longest_wait_s, trial_s) * DEADLINE_PER_TRIAL <= self.deadline_s:
            self.is_stalled = False
            self._was_shared = False
        if self.is_stalled and not self._was_shared:
            self._was_shared = self._is_slowness_shared()

    async def _time_trial(self) -> None:
        """Time one trial write, and adapt the deadline to the result."""
        loop = asyncio.get_running_loop()
        started = loop.time()
        # A disk that fails is not stalled, and `DiskHealthWatch` handles it.
        with contextlib.suppress(OSError):
            await self._write_trial()
        self._trial = None
        self._trial_s = loop.time() - started

        # A disk of this speed meets this deadline with a factor of two to spare.
        fitting_deadline_s = max(DEADLINE_S, 2 * DEADLINE_PER_TRIAL * self._trial_s)
        if self._was_shared:
            self.deadline_s = fitting_deadline_s
        else:
            # The deadline of a broker that is slow on its own may only fall.
            self.deadline_s = min(self.deadline_s, fitting_deadline_s)
