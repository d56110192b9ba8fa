"""Decides when the writer takes a tail, and keeps what it knows about the chain (docs/design/backup.md#tails). No I/O.

In each epoch as the writer, a broker first loads the chain from the bucket. It then adds tails until the chain ends, and
the next restore point starts a new chain:

    Loading <--> Extending <--> Ended
       |                          ^
       +--------------------------+

A failed attempt changes nothing, so the next one starts at the same ends and catches up.

A new writer continues from the chain's last whole tail. So does a writer whose periodic listing lacks one of the chain's
objects. A DeleteRecords request waits while its partition is frozen, so an attempt that has delayed one for 15 s is
abandoned. That happens once for each tail, because Kafka Streams deletes records every 30 s.
"""

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.cuts.attempt import BlockedDeletionError
from strandline_broker.backup.cuts.lags import UNTIL_NEXT_POINT, Start
from strandline_broker.backup.tails.attempt import BriefLagError
from strandline_broker.backup.tails.live_chain import LiveChain
from strandline_broker.backup.writer.facts import Facts, Wait
from strandline_broker.backup.writer.throttle import Throttle
from strandline_cluster.bucket.flush import MAX_PROBLEM_LENGTH, describe
from strandline_cluster.bucket.restore_points import MAX_LAGGING_TOPICS, MAX_UNCOVERED_TEXTS
from strandline_cluster.network.backoff import Backoff

if TYPE_CHECKING:
    import random

    from strandline_tiered.formats.restore_point import PartitionId, Point
    from strandline_tiered.tails.tail import StoredTail

REPORT_AFTER_S = 20.0
"""Failures and lags are announced once they have lasted this long. A restart or a failover is over sooner."""
STALE_INTERVALS = 3
"""A chain is stale without a tail for the interval between points, or for this many intervals between tails if longer."""
BRIEF_LAG_S = 2.0
"""For this long, the writer repeats an attempt instead of letting a partition lag for a change of leader.

Any lag can separate a group's offsets from the results that it wrote without a transaction.
"""
FIRST_RETRY_S = 1.0
LONGEST_RETRY_S = 4.0
WASTEFUL_RETRY_SHARE = 0.2
"""If a failed attempt has uploaded its records, the next one waits for this share of the time since the last tail.

Each attempt uploads the whole backlog again, so this keeps the wasted bytes proportional to the backlog.
"""
NO_USABLE_POINT = "they wait for a restore point"


@dataclass(frozen=True, slots=True)
class Loading:
    """The chain must be read from the bucket. This is also the step that does so."""


class Extending(NamedTuple):
    """Tails continue a point."""

    chain: LiveChain


class Ended(NamedTuple):
    """Tails wait for the next point. A restore may still be able to use the stored ones."""

    reason: str
    has_lost_point: bool = False
    """Whether no restore can rely on the stored tails any more."""
    needs_point_now: bool = False


class TakeTail(NamedTuple):
    """Add a tail to `chain`. `TailAttempt` explains the other fields."""

    chain: LiveChain
    accepts_brief_lags: bool
    yields_to_deletion: bool


class Failure(NamedTuple):
    """Why the last step has failed, and when the first failed step since the last tail began."""

    problem: str
    since: float


class TailState(NamedTuple):
    """What the writer announces. The fields are those of `PointState`, and the defaults mean that tails are off."""

    tail_interval_ms: int = 0
    tail_at_ms: int = 0
    tail_problem: str = ""
    lagging_count: int = 0
    lagging: tuple[str, ...] = ()
    lagging_topic_ids: tuple[str, ...] = ()
    split_count: int = 0


_LAG_FIELDS = ("lagging_count", "lagging", "lagging_topic_ids", "split_count")


class TailReport(NamedTuple):
    """The writer's metrics."""

    age_s: float
    """The age of the newest tail, or of the point if that is newer."""
    interval_s: float
    chain_bytes: int
    lagging_count: int


class TailSchedule:
    """The tails of one epoch as the writer. Call `next_step`, and pass the step's outcome to a `note_` method."""

    def __init__(self, interval_ms: int, facts: Facts, rng: random.Random) -> None:
        """`interval_ms` is the interval between tails, or 0 if they are off."""
        self.interval_ms = interval_ms
        self.state: Loading | Extending | Ended = Loading() if interval_ms else Ended("tails are off")
        self.throttle = Throttle()
        self._began_ms = facts.now_ms
        self._backoff = Backoff(rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
        self._wait = Wait(facts.now, "the first step is due")
        # When the newest tail was taken in which only the lasting lags are missing, or 0 if a restore could use none.
        self._tail_at_ms = facts.announced.tail_at_ms
        self._failure: Failure | None = None
        # Why the next tail is postponed by more than `REPORT_AFTER_S`, or an empty string.
        self._postponement = ""
        # Whether an attempt since the last tail was abandoned for a DeleteRecords request.
        self._has_yielded_to_deletion = False
        # Until then, a new lag is retried like a failure, because a change of leader is usually over in seconds.
        self._retries_lags_until = -math.inf
        self._accepts_brief_lags_at = math.inf

    # -- steps --

    def next_step(self, facts: Facts) -> Loading | TakeTail | Wait:
        """Return what to do now."""
        if isinstance(self.state, Ended):
            return Wait(math.inf, self.state.reason)
        if facts.now < self._wait.until:
            return self._wait
        if isinstance(self.state, Loading):
            return self.state
        return TakeTail(
            self.state.chain,
            accepts_brief_lags=facts.now >= self._accepts_brief_lags_at,
            yields_to_deletion=not self._has_yielded_to_deletion,
        )

    def request(self) -> None:
        """Make the next step due."""
        self._wait = Wait(-math.inf, "a step was requested")

    # -- outcomes --

    def note_loaded(self, loaded: Extending | Ended) -> None:
        """Finish the loading, unless a point has begun or ended a chain meanwhile."""
        if not isinstance(self.state, Loading):
            return
        if isinstance(loaded, Extending):
            self._begin_chain(loaded.chain)
        else:
            self.state, self._tail_at_ms = loaded, 0

    def note_tail(self, chain: LiveChain, tail: StoredTail, began: float, now: float) -> None:
        """Note a stored tail, whose attempt began at `began`."""
        self._has_yielded_to_deletion = False
        self._accepts_brief_lags_at = math.inf
        if self.chain is not chain:
            return
        retried = {key for key, lag in tail.lagging.items() if lag.reason not in UNTIL_NEXT_POINT}
        if not retried <= chain.start.lagging.keys():
            self._retries_lags_until = now + REPORT_AFTER_S
        chain.add(tail, began)
        self._failure = None
        self._advance_time(chain)
        due_at = began + self.interval_ms / 1000
        if retried and now < self._retries_lags_until:
            due_at = min(due_at, now + self._backoff.next_s())
        else:
            self._backoff.reset()
        self._pause(Wait(due_at, "the next tail is not due"), now)

    def _advance_time(self, chain: LiveChain) -> None:
        """Move to the newest tail that has all partitions except those whose lags are announced."""
        start, lasting = chain.start, _lasting_lags(chain.start)
        brief = [
            lag
            for (topic_id, index), lag in start.lagging.items()
            if topic_id in start.topics and (topic_id, index) not in lasting
        ]
        if chain.heads and all(lag.cut > chain.point.name for lag in brief):
            self._tail_at_ms = min([start.taken_at_ms, *(lag.since_ms for lag in brief)])

    def note_failure(self, error: Exception, began: float, now: float, *, has_uploaded: bool = False) -> None:
        """Note a failed step. `has_uploaded` means that it has stored objects in vain."""
        problem = str(error)
        self._failure = Failure(problem, self._failure.since if self._failure else began)
        self._has_yielded_to_deletion |= isinstance(error, BlockedDeletionError)
        if isinstance(error, BriefLagError):
            self._accepts_brief_lags_at = min(self._accepts_brief_lags_at, began + BRIEF_LAG_S)
        pause_s = self._backoff.next_s()
        if has_uploaded and self.chain is not None:
            pause_s = max(pause_s, WASTEFUL_RETRY_SHARE * (began - self.chain.advanced_at))
        self._pause(Wait(now + pause_s, problem), now)

    def _pause(self, usual: Wait, now: float) -> None:
        throttled = self.throttle.wait()
        is_much_later = throttled.until > max(usual.until, now) + REPORT_AFTER_S
        self._postponement = throttled.reason if is_much_later else ""
        self._wait = max(usual, throttled)

    def note_point(self, point: Point, facts: Facts) -> None:
        """Continue on a point that was just stored. While tails are on, every new point has ends."""
        if not self.interval_ms:
            return
        chain = self.chain
        if chain is not None and not self.is_stale(chain, facts):
            chain.move_to(point)
        else:
            self._begin_chain(LiveChain(point, (), None, facts.now))

    def note_lost_object(self, chain: LiveChain) -> None:
        """Load the chain again, because the bucket has lost one of its objects."""
        if self.chain is chain:
            self.state, self._tail_at_ms = Loading(), 0
            self.request()

    def end_chain(self, ended: Ended) -> None:
        """Stop the tails until the next point."""
        self.state = ended
        if ended.has_lost_point:
            self._tail_at_ms = 0

    def _begin_chain(self, chain: LiveChain) -> None:
        self.state, self._tail_at_ms = Extending(chain), 0
        self._advance_time(chain)
        self.request()

    # -- queries --

    @property
    def are_on(self) -> bool:
        """Whether the configuration turns tails on."""
        return self.interval_ms > 0

    @property
    def chain(self) -> LiveChain | None:
        """The chain that tails are extending, if there is one."""
        return self.state.chain if isinstance(self.state, Extending) else None

    def is_stale(self, chain: LiveChain, facts: Facts) -> bool:
        """Return whether a chain has had no tail for so long that a point catches up at a lower cost."""
        limit_ms = max(facts.point_interval_ms, STALE_INTERVALS * self.interval_ms)
        return facts.now > chain.advanced_at + limit_ms / 1000

    def is_flowing(self, facts: Facts) -> bool:
        """Return whether a chain lives and has had a tail."""
        chain = self.chain
        return chain is not None and chain.has_had_tail and not self.is_stale(chain, facts)

    def may_replace_point(self, facts: Facts) -> bool:
        """Return whether the next point can wait. A new writer assumes that until it has loaded the chain or failed to."""
        if isinstance(self.state, Loading):
            return not self.lasting_failure(facts)
        return self.chain is not None and self.is_flowing(facts) and not self.chain.is_long

    def needs_point(self) -> bool:
        """Return whether a point should come before its time."""
        if self.chain is not None:
            return self.chain.needs_point()
        return bool(self.interval_ms) and isinstance(self.state, Ended)

    def lasting_failure(self, facts: Facts) -> str:
        """Return why the steps have failed for `REPORT_AFTER_S`, or an empty string."""
        failure = self._failure
        return failure.problem if failure and facts.now >= failure.since + REPORT_AFTER_S else ""

    def announcement(self, facts: Facts) -> TailState | None:
        """Return what the writer should announce, or None if that is not known yet."""
        if not self.interval_ms:
            return TailState()
        state, problem = self.state, self.lasting_failure(facts)
        if isinstance(state, Loading) and not problem:
            return None
        problem = state.reason if isinstance(state, Ended) else problem or self._postponement
        announced = TailState(self.interval_ms, self._tail_at_ms, problem[:MAX_PROBLEM_LENGTH])
        if self.chain is not None:
            return _with_lags(announced, self.chain)
        # A restore can still use the stored tails, with their lags.
        former = facts.announced
        return announced._replace(**{name: getattr(former, name) for name in _LAG_FIELDS if self._tail_at_ms})

    def report(self, facts: Facts) -> TailReport | None:
        """Return the metrics, or None if tails are off."""
        if not self.interval_ms:
            return None
        newest_ms = max(self._tail_at_ms, facts.announced.taken_at_ms) or self._began_ms
        age_s, chain = max(0, facts.now_ms - newest_ms) / 1000, self.chain
        if chain is None:
            return TailReport(age_s, self.interval_ms / 1000, 0, 0)
        return TailReport(age_s, self.interval_ms / 1000, chain.size, len(_lasting_lags(chain.start)))


def _lasting_lags(start: Start) -> dict[PartitionId, str]:
    """Return the reasons of the partitions that have lagged for `REPORT_AFTER_S`, except those of deleted topics."""
    return {
        (topic_id, index): lag.reason
        for (topic_id, index), lag in start.lagging.items()
        if topic_id in start.topics and start.taken_at_ms - lag.since_ms >= REPORT_AFTER_S * 1000
    }


def _with_lags(announced: TailState, chain: LiveChain) -> TailState:
    start, reasons = chain.start, _lasting_lags(chain.start)
    names: dict[str, list[tuple[str, int]]] = {}
    for (topic_id, index), reason in sorted(reasons.items()):
        names.setdefault(reason, []).append((start.topics[topic_id].name, index))
    topic_ids = sorted({str(topic_id) for topic_id, _ in reasons})
    splits = chain.point.splits | (start.splits & {*reasons, *chain.point.lagging})
    return announced._replace(
        lagging_count=len(reasons),
        lagging=tuple(describe(reason, partitions) for reason, partitions in names.items())[
            :MAX_UNCOVERED_TEXTS
        ],
        lagging_topic_ids=tuple(topic_ids) if len(topic_ids) <= MAX_LAGGING_TOPICS else (),
        split_count=sum(topic_id in start.topics for topic_id, _ in splits),
    )
