"""Spreads the bucket's background work of all partitions over time, so that clients do not notice it.

One event can give every partition something to do: a restore point ends, or a topic's retention is lowered. Each request
to the bucket takes the event loop a millisecond or more, so a thousand of them at once would stop the broker.

Work that can wait takes its *turn* in the `BucketPacer`. Each kind of work has a queue, whose jobs start one after
another with a *gap* between them. The caller derives the gap from the time that the work may take: 100 logs that must roll
within 30 s get 0.3 s each. The pacer never waits for a job to finish, so a slow request delays no other partition. See
docs/design/tiering.md#background-work-takes-turns.

Each kind of work has its own pace:

- A restore point's rolls: within 30 s, or 10 a second if that is slower, but always within a quarter of the interval.
- Those rolls after an abandoned attempt or a restart: 10 a second, but always within a quarter of the interval.
- Deletions that a point releases: within a quarter of the interval, and within two minutes.
- Seals for the upload deadline: 10 a second, or within a quarter of the deadline; at least 40 a second if the deadline
  was missed.
- Retention: within a minute.
- Weekly rewrites of compacted logs: 2 a second, and on average at most 10 MB/s or a quarter of the bandwidth limit.
- The inputs of merges: 5 a second, and up to 50 if the backlog would outlast eight upload intervals or a merge is long.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

MAX_GAP_S: Final = 0.5
"""Jobs that are this far apart do not overlap, so a longer gap would only delay them."""


def gap_within(period_s: float, job_count: int) -> float:
    """Return the gap with which `job_count` jobs all start within `period_s`."""
    return min(MAX_GAP_S, period_s / max(1, job_count))


class _Job(NamedTuple):
    start: Callable[[], None]
    gap_s: float
    """The time from this job's turn to that of the next job in its queue."""


class BucketPacer:
    """The queues of one broker. A queue has at most one job for each key, which is usually a partition."""

    def __init__(self) -> None:
        # A queue exists, and has a timer, until the gap after its last job has passed.
        self._queues: dict[Hashable, OrderedDict[Hashable, _Job]] = {}
        self._timers: dict[Hashable, asyncio.TimerHandle] = {}

    def add(self, queue: Hashable, key: Hashable, start: Callable[[], None], gap_s: float) -> None:
        """Call `start` when its turn comes. It replaces a waiting job with the same key, and takes that job's position.

        `start` must check whether its work is still needed, because the turn can be minutes away.
        """
        if queue not in self._queues:
            self._queues[queue] = OrderedDict()
            self._set_timer(queue, asyncio.get_running_loop().time())
        self._queues[queue][key] = _Job(start, gap_s)

    async def wait_for_turn(self, queue: Hashable, gap_s: float) -> None:
        """Return when the calling task's turn has come."""
        has_turn = asyncio.Event()
        self.add(queue, has_turn, has_turn.set, gap_s)
        await has_turn.wait()

    def clear(self, queue: Hashable) -> None:
        """Drop the waiting jobs of a queue."""
        if self._queues.pop(queue, None) is not None:
            self._timers.pop(queue).cancel()

    def close(self) -> None:
        """Drop all waiting jobs."""
        for queue in list(self._queues):
            self.clear(queue)

    def _set_timer(self, queue: Hashable, turn_at: float) -> None:
        self._timers[queue] = asyncio.get_running_loop().call_at(turn_at, self._start_next, queue, turn_at)

    def _start_next(self, queue: Hashable, turn_at: float) -> None:
        jobs = self._queues[queue]
        if not jobs:
            self.clear(queue)
            return
        _, job = jobs.popitem(last=False)
        # The gap counts from the planned time. A late loop thus keeps the deadlines, by starting one job in each pass.
        self._set_timer(queue, turn_at + job.gap_s)
        job.start()
