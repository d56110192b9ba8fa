"""Reports the problem `SlowAcknowledgements`, with its cause.

`api.outcomes` reports writes that fail or hang. This module covers writes that succeed late. It examines the writes of one
leader in *windows* of `WINDOW_S`. A window with writes is slow in two cases:

- A tenth of its writes, finished or still waiting, are slow (`replica.write_waits`).
- Long delays of the event loop fill a tenth of it. Requests then wait before their append, where no write is timed.

Four slow windows among the last six raise the problem, and six in a row that are not slow end it.
"""

from collections import Counter, deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from strandline_broker.problems import Kind, Problems
from strandline_broker.replica.write_waits import SLOW_WRITE_S, WriteWaits
from strandline_broker.server.slowness.vitals import SLOW_S, Vitals
from strandline_cluster.model.slow_peers import SlowCause

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from strandline_broker.replica.partition import Partition

WINDOW_S: Final = 10.0
_SLOW_SHARE: Final = 0.1
_SLOW_BLOCKED_S: Final = _SLOW_SHARE * WINDOW_S
_SLOW_WINDOWS: Final = 4
_KEPT_WINDOWS: Final = 6


@dataclass(slots=True)
class Writes:
    """A number of writes."""

    count: int = 0
    slow_by_replica: Counter[int] = field(default_factory=Counter)
    """The slow writes, by the broker that they awaited last. The leader's id stands for its own sync."""


class WriteCounter:
    """Counts the writes of each window."""

    def __init__(self, own_id: int, waits: WriteWaits) -> None:
        self._own_id = own_id
        self._waits = waits
        self._totals = Writes()

    def take(self, partitions: Iterable[Partition]) -> Writes:
        """Return the writes that have finished since the last call, and those that wait in `partitions`."""
        before, self._totals = self._totals, self._finished()
        writes = Writes(
            self._totals.count - before.count, self._totals.slow_by_replica - before.slow_by_replica
        )
        slow_before = self._waits.clock.monotonic() - SLOW_WRITE_S
        for partition in partitions:
            pending = partition.pending_appends
            for _, row, end_offset in (*pending.until_synced, *pending.until_committed):
                writes.count += 1
                if row.appended_at < slow_before:
                    writes.slow_by_replica[self._awaited_replica(partition, end_offset)] += 1
        return writes

    def _finished(self) -> Writes:
        slow_by_replica = Counter(self._waits.slow_by_follower)
        slow_by_replica[self._own_id] = self._waits.slow_count - slow_by_replica.total()
        return Writes(sum(self._waits.durations.counts), slow_by_replica)

    def _awaited_replica(self, partition: Partition, end_offset: int) -> int:
        leadership = partition.leadership
        if leadership is None or partition.replicated_end < end_offset:
            return self._own_id
        for broker_id in leadership.state.replicas:
            follower = leadership.followers.get(broker_id)
            if leadership.counts(broker_id) and (follower is None or follower.log_end < end_offset):
                return broker_id
        return self._own_id


def is_slow_window(writes: Writes, blocked_s: float) -> bool:
    """Return whether a window is slow. In it, long delays of the event loop have added up to `blocked_s`."""
    has_slow_writes = writes.slow_by_replica.total() >= _SLOW_SHARE * writes.count
    return writes.count > 0 and (has_slow_writes or blocked_s >= _SLOW_BLOCKED_S)


class AcknowledgementReport:
    """Raises and ends the problem of one broker."""

    def __init__(self, own_id: int, problems: Problems) -> None:
        self._own_id = own_id
        self._problems = problems
        # The cause of each recent window, or None for a window that was not slow.
        self._causes: deque[str | None] = deque(maxlen=_KEPT_WINDOWS)

    def add_window(
        self, writes: Writes, blocked_s: float, own: Vitals, peer_causes: Mapping[int, SlowCause | None]
    ) -> None:
        """Judge a window in which long delays of the event loop have added up to `blocked_s`."""
        if is_slow_window(writes, blocked_s):
            was_blocked = blocked_s >= _SLOW_BLOCKED_S
            self._causes.append(self._cause(writes, own, peer_causes, was_blocked=was_blocked))
        else:
            self._causes.append(None)

        causes = Counter(cause for cause in self._causes if cause is not None)
        if causes.total() >= _SLOW_WINDOWS:
            cause = max(sorted(causes), key=causes.__getitem__)
            message = f"many writes take over {SLOW_WRITE_S * 1000:.0f} ms, because {cause}"
            self._problems.report(Kind.SLOW_ACKNOWLEDGEMENTS, message)
        elif not causes:
            self._problems.clear(Kind.SLOW_ACKNOWLEDGEMENTS)

    def _cause(
        self, writes: Writes, own: Vitals, peer_causes: Mapping[int, SlowCause | None], *, was_blocked: bool
    ) -> str:
        if own.volume_s > SLOW_S:  # This comes first, because a slow volume can block the event loop too.
            return SlowCause.VOLUME.describe(self._own_id)
        if was_blocked or own.loop_delay_s > SLOW_S:
            return SlowCause.EVENT_LOOP.describe(self._own_id)
        awaited_id = max(writes.slow_by_replica, key=writes.slow_by_replica.__getitem__)
        if awaited_id == self._own_id:
            return SlowCause.VOLUME.describe(self._own_id)
        cause = peer_causes.get(awaited_id)
        if cause is None:
            return f"they wait for follower {awaited_id}"
        return f"they wait for follower {awaited_id}, and {cause.describe(awaited_id)}"
