"""Decides when the writer takes or withdraws a restore point (docs/design/backup.md#restore-points). No I/O.

A point is due once in each interval. Tails continue the newest point, and can postpone the next one
(docs/design/backup.md#the-next-point).

While there is a point, brokers delay deletions until the next one. So if points are turned off, or the point has expired
and no new one can be taken, the writer *withdraws* the point.

An attempt that would miss a partition that the previous point covers is a *setback*. The cause may be brief, such as a
change of leader, so the writer keeps the previous point and retries. After `MAX_SETBACKS`, it accepts the smaller point.
While tails flow, it still postpones a point that would split transactions, until another partition needs that point or the
previous one nears its expiry.

A flush needs a point of its own. While a flush waits, the writer abandons an attempt that spreads its rolls over time, and
retries sooner after a setback.

A DeleteRecords request waits for an attempt, which in turn may wait for an upload. The writer then abandons the attempt,
but only once for each point, because applications such as Kafka Streams delete records periodically. That is not a
setback, so a deletion never costs the point a partition.

An attempt begins every 0.95 intervals, so that its uploads replace those of the upload deadline. A point is also due at
once after a repair, after a change of the interval, and when the writer's scrub finds the point unusable.
"""

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.writer.facts import Facts, Wait
from strandline_broker.backup.writer.tail_schedule import Ended, TailSchedule
from strandline_cluster.bucket.restore_points import LIFETIME_INTERVALS, lifetime_ms
from strandline_cluster.network.backoff import Backoff
from strandline_tiered.formats.restore_point import POINTS_FAILED

if TYPE_CHECKING:
    import random

PERIOD_SHARE = 0.95
"""The time between attempts, as a share of the interval.

An attempt uploads every partition. By coming slightly early, it precedes an upload deadline of the same length, which
would otherwise seal an additional segment.
"""
MAX_SETBACKS = 2
"""The number of attempts that are abandoned before a point may lose a partition."""
RETRY_SHARE = 0.1
"""The longest pause before a failed attempt is repeated, as a share of the interval."""
LONGEST_RETRY_S = 30.0
FLUSH_RETRY_S = 3.0
"""The pause after a setback while a flush waits. `MAX_SETBACKS` such pauses end before the flush counts as blocked."""
FIRST_POINT_RETRY_S = 2.0
"""The pause after a setback while tails wait for a cluster's first point. After a restore, leaders start one by one."""
EARLY_POINT_GAP_S = 60.0
"""An attempt that the tails need before its time begins this long after the previous one.

The gap doubles with each point that fails to cover the partition for which it was taken.
"""
_MAX_DOUBLINGS = 10
REPORT_AFTER_FAILURES = 3
"""After this many failed attempts since the last point, the problem is published in the annotation."""
_PAUSE_AFTER_WITHDRAWAL_S = 1.0
_POLL_INTERVAL_S = 1.0
"""How often a point that tails postpone is considered again."""


class TakePoint(NamedTuple):
    """Run an attempt, and store its point."""

    interval_ms: int
    flush_id: str = ""
    """The flush that waits for this point, if any. Without one, the brokers spread their rolls over time."""
    keeps_coverage: bool = True
    """Whether the point must cover every partition that the previous one covers."""
    stays_whole: bool = False
    """Whether the point must split no transactions that the previous one keeps whole."""
    yields_to_deletion: bool = True
    """Whether the attempt is abandoned if it blocks a DeleteRecords request."""


class TurnOff(NamedTuple):
    """Withdraw the point, because points are off."""

    last_point: TakePoint | None
    """What to do instead if tails continue the point. It uploads their records."""


class Withdraw(NamedTuple):
    """Withdraw an expired point, so that deletions resume."""

    reason: str


class ReportProblem(NamedTuple):
    """Publish in the annotation why the attempts fail."""

    problem: str
    may_withdraw: bool = False


class PointSettings(NamedTuple):
    """The settings that a schedule needs besides the interval."""

    span_ms: int
    default_interval_ms: int


@dataclass(slots=True)
class _Retries:
    """The attempts since the last point."""

    failures: int = 0
    setbacks: int = 0
    quick_until: float = 0.0
    """Until then, the attempts for a first point follow each other quickly, and must be complete."""
    held_back_until: float = 0.0
    """Until then, tails postpone the retry after a lasting setback, which would upload all other partitions again."""
    has_yielded_to_deletion: bool = False
    problem: str = ""
    """Why they have produced no point. It is empty once a later attempt is uploading."""


class PointSchedule:
    """The points of one epoch as the writer. Call `next_step`, and pass the step's outcome to a `note_` method."""

    def __init__(
        self, settings: PointSettings, tails: TailSchedule, facts: Facts, rng: random.Random
    ) -> None:
        self._settings = settings
        self._tails = tails
        self._backoff = Backoff(rng, first_s=0.5, cap_s=LONGEST_RETRY_S)
        self._is_requested = False
        # None until an attempt begins, and again once a point is stored.
        self._retries: _Retries | None = None
        # What must follow a failure before the next attempt.
        self._follow_up: ReportProblem | Withdraw | None = None
        # The last flush that requested a point, and the last one that got it.
        self._requesting_flush = self._served_flush = ""
        self._began = facts.now - facts.announced.age_ms(facts.now_ms) / 1000
        self._due_at = self._first_due_at(facts)

    def _first_due_at(self, facts: Facts) -> float:
        announced = facts.announced
        # A point expires by the interval with which it was taken, so a changed setting needs a new point at once.
        has_same_interval = announced.interval_ms in (facts.point_interval_ms, self._long_interval_ms(facts))
        if not announced.taken_at_ms or not has_same_interval:
            return facts.now
        return self._began + facts.point_interval_ms * PERIOD_SHARE / 1000

    # -- steps --

    def next_step(self, facts: Facts) -> TakePoint | TurnOff | Withdraw | ReportProblem | Wait:
        """Return what to do now. Call `note_begun` before a TakePoint or TurnOff."""
        if not has_work(facts):
            return Wait(math.inf, "points are off")
        if self._follow_up is not None:
            return self._follow_up
        wait = None if self._is_requested else self._wait(facts)
        if wait is not None:
            return wait
        retries = self._retries or _Retries()
        point = TakePoint(
            facts.point_interval_ms or self._settings.default_interval_ms,
            self._requesting_flush if self.is_flush_waiting else "",
            self._must_keep_coverage(retries, facts),
            self._must_stay_whole(facts),
            not retries.has_yielded_to_deletion,
        )
        if facts.point_interval_ms:
            return point
        return TurnOff(point if retries.failures < REPORT_AFTER_FAILURES else None)

    def _wait(self, facts: Facts) -> Wait | None:
        tails = self._tails.state
        if self._retries is None and isinstance(tails, Ended) and tails.needs_point_now:
            return None
        early_at = self._began + self._early_gap_s(facts)
        due_at = self._due_at if self._retries else min(self._due_at, early_at)
        if facts.now < due_at:
            return Wait(due_at, "the next attempt is not due")
        if facts.now >= early_at:
            return None
        # The limit applies even if the wall clock goes back.
        if self._is_postponed(facts) and facts.now < self._due_at + self._long_interval_ms(facts) / 1000:
            return Wait(facts.now + _POLL_INTERVAL_S, "tails replace the point")
        return None

    def _early_gap_s(self, facts: Facts) -> float:
        """Return the time from the last attempt to one that the tails need, or infinity if they need none."""
        chain = self._tails.chain
        if self._tails.needs_point():
            gap_s = EARLY_POINT_GAP_S
        elif chain is not None and chain.futile_points:
            gap_s = EARLY_POINT_GAP_S * (1 << min(chain.futile_points, _MAX_DOUBLINGS))
        else:
            return math.inf
        return min(gap_s, facts.point_interval_ms * PERIOD_SHARE / 1000)

    def _is_postponed(self, facts: Facts) -> bool:
        if not self._tails.may_replace_point(facts):
            return False
        if self._retries is not None:
            return facts.now < self._retries.held_back_until
        if self._tails.chain is not None and self._tails.chain.has_purged_topic:
            return False
        announced, long_interval_ms = facts.announced, self._long_interval_ms(facts)
        is_span_announced = facts.point_interval_ms < long_interval_ms == announced.interval_ms
        is_within_span = announced.age_ms(facts.now_ms) < long_interval_ms * PERIOD_SHARE
        return is_span_announced and bool(announced.taken_at_ms) and is_within_span

    def _must_keep_coverage(self, retries: _Retries, facts: Facts) -> bool:
        # The last good point must survive the deletion of the Cluster.
        return (
            retries.setbacks < MAX_SETBACKS or self._retries_quickly(retries, facts) or facts.is_terminating
        )

    def _must_stay_whole(self, facts: Facts) -> bool:
        """Whether the point can wait. A point that splits transactions deletes the last cut that does not."""
        if self._tails.chain is not None and self._tails.chain.has_waiting_partition:
            return False
        lifetime = lifetime_ms(facts.announced.interval_ms)
        expires_soon = lifetime - facts.announced.age_ms(facts.now_ms) < lifetime / LIFETIME_INTERVALS
        return self._tails.may_replace_point(facts) and not expires_soon and not self.is_flush_waiting

    def _retries_quickly(self, retries: _Retries, facts: Facts) -> bool:
        """Whether tails wait for a first point, and its setbacks have begun only recently."""
        do_tails_wait = bool(self._tails.interval_ms) and not facts.announced.name
        return do_tails_wait and not self.is_flush_waiting and facts.now < retries.quick_until

    def _long_interval_ms(self, facts: Facts) -> int:
        if not facts.point_interval_ms or not self._tails.interval_ms:
            return facts.point_interval_ms
        return max(facts.point_interval_ms, self._settings.span_ms)

    def interval_to_announce_ms(self, step: TakePoint, facts: Facts) -> int:
        """Return the interval of a new point, which is longer while tails flow."""
        return self._long_interval_ms(facts) if self._tails.is_flowing(facts) else step.interval_ms

    # -- requests --

    def request(self) -> None:
        """Begin an attempt as soon as possible."""
        self._is_requested = True

    def request_for_flush(self, flush_id: str) -> None:
        """Request a point, unless this flush has done so. Only an attempt that begins afterwards serves the flush."""
        if flush_id != self._requesting_flush:
            self._requesting_flush = flush_id
            self.note_progress()
            self.request()

    @property
    def is_flush_waiting(self) -> bool:
        """Whether the last flush lacks its point."""
        return self._served_flush != self._requesting_flush

    @property
    def problem(self) -> str:
        """Why the last attempts have produced no point, or an empty string."""
        return self._retries.problem if self._retries else ""

    # -- outcomes --

    def note_begun(self, facts: Facts) -> None:
        """Note that a TakePoint or TurnOff begins. Unless another outcome follows, the next one is due at once."""
        self._is_requested = False
        self._began = self._due_at = facts.now
        self._retries = self._retries or _Retries()
        self._retries.held_back_until = 0.0

    def note_progress(self) -> None:
        """Note that the attempt is uploading, so that earlier problems no longer apply."""
        if self._retries is not None:
            self._retries.problem = ""

    def note_point(self, step: TakePoint, facts: Facts) -> None:
        """Note a point that is stored and announced."""
        self._served_flush = step.flush_id or self._served_flush
        self.note_done(facts)

    def note_done(self, facts: Facts) -> None:
        """Note the success of a step that has begun."""
        self._retries = None
        self._backoff.reset()
        period_s = facts.point_interval_ms * PERIOD_SHARE / 1000 or _PAUSE_AFTER_WITHDRAWAL_S
        self._due_at = self._began + period_s

    def note_blocked_deletion(self, facts: Facts) -> None:
        """Note an attempt that was abandoned for a DeleteRecords request."""
        assert self._retries is not None, "an attempt has begun"
        self._retries.has_yielded_to_deletion = True
        self._due_at = facts.now + _longest_retry_s(facts)

    def note_setback(self, problem: str, facts: Facts) -> None:
        """Note an attempt that was abandoned, because its point would have lost a partition."""
        retries, pause_s = self._retries, _longest_retry_s(facts)
        assert retries is not None, "an attempt has begun"
        if not retries.setbacks:
            # The quick retries take as long as the usual ones, so a partition that stays offline delays the point no more.
            retries.quick_until = facts.now + MAX_SETBACKS * pause_s
        retries.setbacks += 1
        retries.problem = problem
        if self.is_flush_waiting:
            pause_s = min(pause_s, FLUSH_RETRY_S)
        elif self._retries_quickly(retries, facts):
            pause_s = min(pause_s, FIRST_POINT_RETRY_S)
        elif retries.setbacks > MAX_SETBACKS and self._tails.is_flowing(facts):
            retries.held_back_until = self._began + facts.point_interval_ms * PERIOD_SHARE / 1000
            self._follow_up = ReportProblem(problem)
        self._due_at = facts.now + pause_s

    def note_failure(self, problem: str, facts: Facts) -> None:
        """Note a step that has failed for any other reason."""
        assert self._retries is not None, "an attempt has begun"
        self._retries.failures += 1
        if self._retries.failures >= REPORT_AFTER_FAILURES:
            self._retries.problem = problem
            self._follow_up = ReportProblem(problem, may_withdraw=True)
        self._due_at = facts.now + min(self._backoff.next_s(), _longest_retry_s(facts))

    def note_followed_up(self, current: Facts | None = None) -> None:
        """Note the end of a ReportProblem or Withdraw. If it has failed, the next failure repeats it.

        `current` has the annotation as a successful ReportProblem has read it, because the view may lag.
        """
        step, self._follow_up = self._follow_up, None
        if current is None or not isinstance(step, ReportProblem) or not step.may_withdraw:
            return
        is_expired = current.announced.protects and current.announced.is_expired(current.earliest_ms)
        if is_expired and not current.is_terminating:
            self._follow_up = Withdraw(f"{POINTS_FAILED}: {step.problem}")


def has_work(facts: Facts) -> bool:
    """Return whether the writer must take points, or withdraw the last one. A Cluster that is being deleted keeps it."""
    if facts.point_interval_ms:
        return True
    is_announced = bool(facts.announced.protects or facts.announced.interval_ms)
    return is_announced and not facts.is_terminating


def _longest_retry_s(facts: Facts) -> float:
    return min(facts.point_interval_ms * RETRY_SHARE / 1000 or math.inf, LONGEST_RETRY_S)
