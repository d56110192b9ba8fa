"""Measures a broker's *vitals*: how slow its volume and its event loop are, and how much work it does.

The duration of a log's sync depends on its size, so it cannot be compared between brokers. `VolumeTimer` therefore times a
*trial write*, which is the same on every broker. A broker whose syncs are fast makes no trials, unless a peer's volume is
slow. Its own time then shows whether all volumes are as slow.
"""

import asyncio
import logging
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_broker.server.disk_health import write_trial

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Executor

    from strandline_broker.net.metrics import NetMetrics
    from strandline_broker.seams.disk import Disk
    from strandline_broker.seams.usage import Usage

logger = logging.getLogger(__name__)

SLOW_S: Final = 0.2
"""A trial write, a delay of the event loop or a round trip is slow only above this."""
RECENT_TICKS: Final = 5
"""The number of seconds that a recent value covers."""
_TRIAL_FILE: Final = "latency-trial.tmp"
_TRIALS_AFTER_REQUEST: Final = 30


class Work(NamedTuple):
    """A broker's recent use of each resource."""

    cores: float = 0.0
    volume_bytes_per_s: float = 0.0
    network_bytes_per_s: float = 0.0


class Vitals(NamedTuple):
    """What a broker reports about itself in response to a probe."""

    volume_s: float = 0.0
    """See `VolumeTimer.volume_s`."""
    loop_delay_s: float = 0.0
    """The longest recent delay of the event loop."""
    work: Work = Work()


class _Totals(NamedTuple):
    at: float
    usage: Usage
    network_bytes: int


class WorkMeter:
    """Turns the totals of the process and of its server into recent rates. `now` is in monotonic seconds."""

    def __init__(self, usage: Callable[[], Usage], network: NetMetrics, now: float) -> None:
        self._usage = usage
        self._network = network
        self._samples = deque([self._totals(now)], maxlen=RECENT_TICKS)

    def tick(self, now: float) -> None:
        """Take a sample. Call this once a second."""
        self._samples.append(self._totals(now))

    def work(self, now: float) -> Work:
        """Return the rates since the oldest sample. They include a computation that has delayed the next tick."""
        first, last = self._samples[0], self._totals(now)
        elapsed_s = max(now - first.at, 1.0)
        return Work(
            (last.usage.cpu_s - first.usage.cpu_s) / elapsed_s,
            (last.usage.disk_bytes - first.usage.disk_bytes) / elapsed_s,
            (last.network_bytes - first.network_bytes) / elapsed_s,
        )

    def _totals(self, now: float) -> _Totals:
        return _Totals(now, self._usage(), self._network.bytes_in + self._network.bytes_out)


class VolumeTimer:
    """Times one trial write a second while the volume's speed is in doubt. `pool` must have no other work."""

    def __init__(self, disk: Disk, pool: Executor) -> None:
        self._disk = disk
        self._pool = pool
        self._loop = asyncio.get_running_loop()
        self._remaining_trials = 0
        # When the running trial began, or None. The thread sets both fields, so that a delayed event loop does not make
        # the volume look slow.
        self._began_at: float | None = None
        self._last_s = 0.0

    @property
    def volume_s(self) -> float:
        """The duration of the last trial, or the age of a running one if that is longer. It is 0 without trials."""
        began_at = self._began_at
        if began_at is None:
            return self._last_s
        return max(self._last_s, self._loop.time() - began_at)

    def tick(self, *, is_in_doubt: bool) -> None:
        """Start a trial if one is due. Trials continue for a while after the last doubt and the last slow trial."""
        if is_in_doubt or self.volume_s > SLOW_S:
            self._remaining_trials = _TRIALS_AFTER_REQUEST
        if self._began_at is not None:
            return
        if not self._remaining_trials:
            self._last_s = 0.0
            return
        self._remaining_trials -= 1
        self._began_at = self._loop.time()
        self._pool.submit(self._write_trial, self._began_at)

    def _write_trial(self, began_at: float) -> None:
        try:
            write_trial(self._disk, _TRIAL_FILE)
        except OSError as error:
            # `disk_health` handles a failing disk, when a write that matters has failed.
            logger.info("cannot measure the latency of the volume: %s", error)
        finally:
            self._last_s = self._loop.time() - began_at
            self._began_at = None
