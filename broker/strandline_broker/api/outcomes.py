"""Reports the partitions on which Produce or Fetch requests keep failing or hanging, whatever the cause (design 4.1).

Handlers record each failure that `api.error_causes` assigns to the cluster in a `Failures` table. `OutcomeWatch` empties
the tables every few seconds and joins their entries into *streaks*. A streak that lasts `REPORT_AFTER_S` is a problem.
Requests that succeed record nothing, so the end of a streak is inferred:

    request   a streak is per          it ends when
    Produce   partition                the high watermark advances, or nothing fails for `PRODUCE_QUIET_S`
    Fetch     partition and offset     the bucket serves that offset, or nothing fails for `FETCH_QUIET_S`

A coordinator's writes to its internal partition count as Produce requests. A consumer that cannot get past one offset is
reported even while other consumers read the end of the log.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from strandline_broker.api.error_causes import Blame, cause_of
from strandline_broker.errors import ErrorCode
from strandline_broker.problems import Kind, PartitionId
from strandline_broker.wire.apis import ApiKey

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.problems import Problems
    from strandline_broker.replica.partition import Partition
    from strandline_broker.seams.clock import Clock

CHECK_INTERVAL_S: Final = 2.0
REPORT_AFTER_S: Final = 20.0
"""Longer than a failover, so that the errors during one are not reported."""
MIN_FAILED_CHECKS: Final = 3
"""Two isolated failures are not a streak."""
PRODUCE_QUIET_S: Final = 45.0
"""Longer than the request timeout of Kafka's producers, which is the longest pause between two failures."""
FETCH_QUIET_S: Final = 15.0
MAX_TRACKED: Final = 20_000
"""The size limit of each table of failures, and of the streaks."""
PRODUCE: Final = -1
"""Takes the place of the offset in the key of a Produce failure."""

_LACK_OF_REPLICAS: Final = frozenset(
    (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
)


class _Failure(NamedTuple):
    cause: str
    next_step: str = ""
    """Empty for the usual advice of `RequestsFailing`."""


class _Target(NamedTuple):
    """What a streak is about."""

    partition: Partition
    offset: int
    """The fetch offset, or `PRODUCE`."""


class Failures:
    """The requests that have failed or hung since the last check, each with its first cause."""

    def __init__(self) -> None:
        # None means that the target was served after all.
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
        # PartitionsUnderMinIsr already names this cause.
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
        """Record that the records at an offset have arrived from the bucket."""
        if len(self._causes) < MAX_TRACKED:
            self._causes[_Target(partition, offset)] = None

    def _record(self, partition: Partition, offset: int, cause: str, next_step: str = "") -> None:
        if len(self._causes) < MAX_TRACKED:
            self._causes.setdefault(_Target(partition, offset), _Failure(cause, next_step))

    def take(self) -> dict[_Target, _Failure | None]:
        """Return the entries and empty the table."""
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
    last_at: float
    failed_checks: int = 0

    @property
    def is_reportable(self) -> bool:
        """Whether the streak is long enough to be a problem."""
        return self.last_at - self.first_at >= REPORT_AFTER_S and self.failed_checks >= MIN_FAILED_CHECKS


class OutcomeWatch:
    """Turns failures into problems. `is_led` returns whether the cluster state names this broker as the leader."""

    def __init__(self, problems: Problems, is_led: Callable[[PartitionId], bool], clock: Clock) -> None:
        self._problems = problems
        self._is_led = is_led
        self._clock = clock
        self._streaks: dict[_Target, _Streak] = {}
        self._reported: set[PartitionId] = set()

    def check(self, *tables: Failures) -> None:
        """Add the new failures to the streaks, and report or clear the problems."""
        now = self._clock.monotonic()
        self._streaks = {
            target: streak
            for target, streak in self._streaks.items()
            if self._is_ongoing(target, streak, now)
        }
        for table in tables:
            for target, failure in table.take().items():
                self._extend(target, failure, now)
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
        if not self._is_led(_id_of(target.partition)):
            return False
        if target.offset != PRODUCE:
            return now - streak.last_at < FETCH_QUIET_S
        has_progressed = target.partition.high_watermark != streak.high_watermark
        return not has_progressed and now - streak.last_at < PRODUCE_QUIET_S

    def _extend(self, target: _Target, failure: _Failure | None, now: float) -> None:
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
