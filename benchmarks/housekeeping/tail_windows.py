"""Compares a cluster that takes tails with the same cluster between its tails.

Two clusters that run one after the other would differ by the drift of the machine's speed. Two that run at once would delay
each other. However, a cluster works on a tail only for a small part of each interval. The *quiet windows* alternate
with the tails, and meet the same machine and the same restore points:

    taken  stored                            taken  stored
      |======|    |<----- quiet window ---->|  |======|

The result with tails has all operations. The control has those that were due in a quiet window. This misses a cost that
outlasts a tail, such as a larger heap. Compare with the case `points` to find that.
"""

import bisect
import itertools
import time
from collections.abc import Callable
from typing import NamedTuple

from tests.real import processes
from tests.real.clients.load import LoadError

from benchmarks.experiment import Values, prefixed
from benchmarks.housekeeping.production import Production
from benchmarks.housekeeping.samples import Samples, summarize

_POLL_S = 0.1
_SETTLE_MS = 1000
"""After a tail is stored, the clients have this time to work off a backlog."""
_LEAD_MS = 500
"""An operation that is due this long before a tail may still be running when the tail begins."""


class _Period(NamedTuple):
    """Two Unix times."""

    start_ms: float
    end_ms: float

    @property
    def length_ms(self) -> float:
        return self.end_ms - self.start_ms

    def includes(self, at_ms: float) -> bool:
        return self.start_ms <= at_ms < self.end_ms


class _Reading(NamedTuple):
    """The brokers' total CPU time at a Unix time."""

    at_ms: float
    cpu_s: float


class TailWindows:
    """Records when tails are taken, and the brokers' CPU over time."""

    def __init__(self, interval_s: int) -> None:
        self._interval_ms = 1000 * interval_s
        self._tails: list[_Period] = []
        self._readings: list[_Reading] = []

    def watch(self, production: Production, *, until: Callable[[], bool], timeout_s: float) -> None:
        """Record until the condition is true. Raises LoadError after the timeout."""
        bucket, pids = production.bucket, production.deployment.pids()
        deadline, seen_tails = time.monotonic() + timeout_s, bucket.stored_tails
        while not until():
            if time.monotonic() > deadline:
                raise LoadError(f"the points or tails of the measured time were not stored in {timeout_s} s")
            time.sleep(_POLL_S)
            now_ms = 1000 * time.time()
            self._readings.append(_Reading(now_ms, sum(map(processes.precise_cpu_s, pids))))
            if bucket.stored_tails != seen_tails:
                seen_tails = bucket.stored_tails
                self._tails.append(_Period(bucket.tail_taken_at_ms, now_ms))

    def compare(self, samples: Samples) -> Values:
        """Return the latencies and the CPU in the quiet windows, and the durations of the tails. Raises LoadError."""
        windows = self._quiet_windows()
        if not windows:
            raise LoadError("the tails left no quiet time; use fewer partitions or an idle machine")
        values = {"cores": self._cores_in(windows)}
        for operation, measured in samples.items():
            quiet = [
                sample for sample in measured if any(window.includes(sample.due_at_ms) for window in windows)
            ]
            values |= prefixed(operation, summarize([sample.latency_ms for sample in quiet]))
        durations = summarize([tail.length_ms for tail in self._tails])
        return prefixed("between", values) | prefixed("tail", durations)

    def _quiet_windows(self) -> list[_Period]:
        windows = []
        for earlier, later in itertools.pairwise(self._tails):
            # An attempt that fails stores no tail, but its work is not quiet either.
            next_attempt_ms = min(later.start_ms, earlier.start_ms + self._interval_ms)
            window = _Period(earlier.end_ms + _SETTLE_MS, next_attempt_ms - _LEAD_MS)
            if window.length_ms > _SETTLE_MS:
                windows.append(window)
        return windows

    def _cores_in(self, windows: list[_Period]) -> float:
        cpu_s = elapsed_ms = 0.0
        for window in windows:
            first, last = (self._readings[bisect.bisect_left(self._readings, (at_ms,))] for at_ms in window)
            cpu_s += last.cpu_s - first.cpu_s
            elapsed_ms += last.at_ms - first.at_ms
        return 1000 * cpu_s / elapsed_ms
