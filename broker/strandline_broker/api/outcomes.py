"""Reports the partitions on which Produce or Fetch requests keep failing or hanging, whatever the cause.

A check for one particular fault misses the faults that it was not written for. This module watches what happens to the
requests of clients instead (docs/design/control-loop.md#status-from-outcomes):

1. A handler records each failed or hanging request in a `Failures` table. An error counts only if `api.error_causes` blames
   the cluster for it, and not the client.
2. Every `CHECK_INTERVAL_S`, `OutcomeWatch` empties the tables. It joins repeated failures of the same *target* into a
   *streak*. The target of a Produce request is a partition. The target of a Fetch request is an offset in a partition, so a
   consumer that is stuck at one offset is reported even while other consumers read the end of the log.
3. A streak that lasts `REPORT_AFTER_S` is reported as a problem of the partition, until the streak ends.

Ordinary successful requests record nothing, so the end of a streak must be inferred:

    request   the streak ends when
    Produce   the high watermark advances, or nothing fails for `PRODUCE_QUIET_S`
    Fetch     the records at that offset arrive from the bucket, or nothing fails for `FETCH_QUIET_S`

A streak also ends when this broker stops leading the partition. A coordinator's writes to its partition of an internal
topic count as Produce requests.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.api.error_causes import Blame, cause_of
from strandline_broker.problems import Kind, PartitionId, Problems
from strandline_protocol.apis import ApiKey
from strandline_protocol.errors import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock

CHECK_INTERVAL_S: Final = 2.0
"""The time between two calls of `OutcomeWatch.check`."""
REPORT_AFTER_S: Final = 20.0
"""How long a streak must last to be reported. This is longer than a failover, whose errors are expected."""
MIN_FAILED_CHECKS: Final = 3
"""How many checks must have found a failure. Two isolated failures that are far apart must not be reported."""
PRODUCE_QUIET_S: Final = 45.0
"""The time without a failure that ends a streak of Produce requests.

It is longer than the request timeout of Kafka's producers, which is the longest pause between two failures.
"""
FETCH_QUIET_S: Final = 15.0
"""The time without a failure that ends a streak of Fetch requests."""
MAX_TRACKED: Final = 20_000
"""The most targets in each table of failures, and the most streaks. Further ones are ignored, which limits the memory."""
PRODUCE: Final = -1
"""Takes the place of the offset in the key of a Produce failure."""

_LACK_OF_REPLICAS: Final = frozenset(
    (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
)


class _Failure(NamedTuple):
    """The text of the problem that is reported if a failure persists."""

    cause: str
    """What clients experience, such as "Produce requests fail with KAFKA_STORAGE_ERROR"."""
    next_step: str = ""
    """What the administrator should do. An empty string selects the usual advice of `RequestsFailing`."""


class _Target(NamedTuple):
    """What a request has tried to do: append to a partition, or read from one of its offsets."""

    partition: Partition
    offset: int
    """The fetch offset, or `PRODUCE`."""


class Failures:
    """The requests that have failed or hung since the last check, each with its first cause."""

    def __init__(self) -> None:
        # The first failure of each target. The value None is not a failure: `fetch_served` stores it to end a streak.
        self._causes: dict[_Target, _Failure | None] = {}

    def produce_failed(self, partition: Partition, code: ErrorCode, message: str = "") -> None:
        """Record a batch that was not acknowledged, if the cluster is at fault."""
        self._append_failed(partition, "Produce requests fail", code, message)

    def coordinator_failed(self, partition: Partition, code: ErrorCode, message: str) -> None:
        """Record that an internal partition has rejected its coordinator's records, if the cluster is at fault."""
        self._append_failed(
            partition, "requests to its coordinator fail, because its writes fail", code, message
        )

    def _append_failed(self, partition: Partition, effect: str, code: ErrorCode, message: str) -> None:
        cause = cause_of(ApiKey.PRODUCE, code)
        # If the ISR is too small, the problem PartitionsUnderMinIsr is already reported. It names the cause, so a second
        # problem for the same partition would add nothing.
        is_under_min_isr = code in _LACK_OF_REPLICAS and partition.isr_size < partition.min_isr
        if cause.at_leader is Blame.CLUSTER and not is_under_min_isr:
            self._record(partition, PRODUCE, f"{effect} with {_describe(code, message)}", cause.next_step)

    def produce_waits(self, partition: Partition) -> None:
        """Record a batch that waits for its acknowledgement."""
        self._record(partition, PRODUCE, "Produce requests hang, because no record is synced and replicated")

    def coordinator_waits(self, partition: Partition) -> None:
        """Record an internal partition whose coordinator waits for a commit, to respond or to finish loading."""
        if partition.isr_size >= partition.min_isr:  # otherwise PartitionsUnderMinIsr names the cause
            cause = "requests to its coordinator fail, because no record is synced and replicated"
            self._record(partition, PRODUCE, cause)

    def fetch_failed(self, partition: Partition, offset: int, code: ErrorCode, message: str) -> None:
        """Record a fetch that returned an error, if the cluster is at fault."""
        cause = cause_of(ApiKey.FETCH, code)
        if offset >= 0 and cause.at_leader is Blame.CLUSTER:
            self._record(
                partition, offset, f"Fetch requests fail with {_describe(code, message)}", cause.next_step
            )

    def fetch_waits(self, partition: Partition, offset: int) -> None:
        """Record a fetch whose records have not arrived from the bucket."""
        self._record(partition, offset, "Fetch requests hang, because the bucket does not return the records")

    def fetch_served(self, partition: Partition, offset: int) -> None:
        """Record that the records at an offset have arrived from the bucket, which ends the streak of that offset."""
        if len(self._causes) < MAX_TRACKED:
            self._causes[_Target(partition, offset)] = None

    def _record(self, partition: Partition, offset: int, cause: str, next_step: str = "") -> None:
        if len(self._causes) < MAX_TRACKED:
            self._causes.setdefault(_Target(partition, offset), _Failure(cause, next_step))

    def take(self) -> dict[_Target, _Failure | None]:
        """Return the failure of each target, or None for a target that was served after all, and empty the table."""
        causes, self._causes = self._causes, {}
        return causes


def _describe(code: ErrorCode, message: str) -> str:
    return f"{code.name} ({message})" if message else code.name


@dataclass(slots=True)
class _Streak:
    """Consecutive failures of one target."""

    failure: _Failure
    """The first failure, which is the one that is reported."""
    high_watermark: int
    """The partition's high watermark at the first failure."""
    first_at: float
    """The monotonic time of the check that found the first failure."""
    last_at: float
    """The monotonic time of the check that found the latest failure."""
    failed_checks: int = 0
    """How many times a check has found a failure. The failed requests in one table count as one."""

    @property
    def is_reportable(self) -> bool:
        """Whether the streak is long enough to be a problem."""
        return self.last_at - self.first_at >= REPORT_AFTER_S and self.failed_checks >= MIN_FAILED_CHECKS


class OutcomeWatch:
    """Tracks the streaks of one broker, and reports the long ones to `problems`.

    `is_led` returns whether the cluster state names this broker as a partition's leader. Other partitions have no streaks.
    """

    def __init__(self, problems: Problems, is_led: Callable[[PartitionId], bool], clock: Clock) -> None:
        self._problems = problems
        self._is_led = is_led
        self._clock = clock
        self._streaks: dict[_Target, _Streak] = {}
        self._reported: set[PartitionId] = set()

    def check(self, *tables: Failures) -> None:
        """Drop the streaks that have ended, move the new failures from `tables` into streaks, and update the problems."""
        now = self._clock.monotonic()
        self._streaks = {
            target: streak
            for target, streak in self._streaks.items()
            if self._is_ongoing(target, streak, now)
        }
        for table in tables:
            for target, failure in table.take().items():
                self._update_streak(target, failure, now)
        self._update_problems()

    def _update_problems(self) -> None:
        """Report each partition that has a long streak, and clear the problems of the others."""
        failing: dict[PartitionId, _Failure] = {}
        for target, streak in self._streaks.items():
            if streak.is_reportable:
                failing.setdefault(_id_of(target.partition), streak.failure)
        for partition in self._reported - failing.keys():
            self._problems.clear(Kind.REQUESTS_FAILING, partition)
        for partition, failure in failing.items():
            self._problems.report(
                Kind.REQUESTS_FAILING, failure.cause, partition, next_step=failure.next_step
            )
        self._reported = set(failing)

    def _is_ongoing(self, target: _Target, streak: _Streak, now: float) -> bool:
        """Return whether a streak continues, by the rules in the module docstring."""
        if not self._is_led(_id_of(target.partition)):
            return False
        if target.offset != PRODUCE:
            return now - streak.last_at < FETCH_QUIET_S
        has_progressed = target.partition.high_watermark != streak.high_watermark
        return not has_progressed and now - streak.last_at < PRODUCE_QUIET_S

    def _update_streak(self, target: _Target, failure: _Failure | None, now: float) -> None:
        """Add a failure to the target's streak, or end the streak if `failure` is None."""
        if failure is None:
            self._streaks.pop(target, None)
            return
        streak = self._streaks.get(target)
        if streak is None:
            if len(self._streaks) >= MAX_TRACKED or not self._is_led(_id_of(target.partition)):
                return
            streak = self._streaks[target] = _Streak(failure, target.partition.high_watermark, now, now)
        streak.last_at = now
        streak.failed_checks += 1


def _id_of(partition: Partition) -> PartitionId:
    return UUID(bytes=partition.topic_id), partition.index
