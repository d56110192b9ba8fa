"""Keeps what the writer knows about the tails: the chain, the newest tail, and why tails fail or have stopped. No I/O.

A *term* is one epoch as the writer. In each term, `writer` first loads the chain from the bucket. It then adds tails until
the chain ends, and the next restore point starts a new chain (docs/design/tails.md):

    loading --> extending a chain <--> waiting for a point
       |                                      ^
       +--------------------------------------+

The schedule of the points, the announcer and the metrics read this state.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.seams.waiting import wait_for_event
from strandline_broker.tiering.tails.live_chain import LiveChain, Start
from strandline_cluster.bucket.flush import MAX_PROBLEM_LENGTH
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.formats import FORMAT_10

if TYPE_CHECKING:
    from collections.abc import Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.restore_point import Point

logger = logging.getLogger(__name__)

REPORT_AFTER_S = 20.0
"""Failures are announced once they have lasted this long. A restart or a failover is over sooner."""
STALE_INTERVALS = 3
"""A chain ends if it gets no tail for the interval between points, or for this many intervals between tails if longer."""
PAUSE_AFTER_LIMIT_S = 3600.0
"""No chain starts for this long after one has exceeded its limit of bytes."""
NO_USABLE_POINT = "they wait for a restore point that covers all partitions"


class TailState(NamedTuple):
    """What the writer announces. The fields are those of `PointState`, and the defaults mean that tails are off."""

    tail_interval_ms: int = 0
    tail_at_ms: int = 0
    tail_problem: str = ""
    are_tails_too_large: bool = False


class TailReport(NamedTuple):
    """The writer's metrics."""

    age_s: float
    """The age of the newest tail, or of the point if that is newer."""
    interval_s: float
    is_too_large: bool
    """Whether tails have stopped because of their size."""
    chain_bytes: int


@dataclass(slots=True)
class Term:
    """The state of one epoch as the writer. Times without a unit in their names are monotonic seconds."""

    epoch: int
    began_ms: int
    is_loaded: bool = False
    """Whether `chain` and `tail_at_ms` describe the bucket."""
    chain: LiveChain | None = None
    checked_at: float = 0.0
    """When the chain was last compared with a listing."""
    tail_at_ms: int = 0
    """When the newest tail that a restore would use was taken, or 0."""
    end_reason: str = ""
    """Why there is no chain."""
    is_too_large: bool = False
    failure: str = ""
    """Why the last turn has failed, or an empty string if no turn has failed since the last tail."""
    failing_since: float = 0.0
    postponement: str = ""
    """Why the next tail is postponed by more than `REPORT_AFTER_S`, or an empty string."""

    def note_tail(self, taken_at_ms: int) -> None:
        """Note a tail that was added to the chain."""
        self.tail_at_ms, self.failure = taken_at_ms, ""

    def note_failure(self, problem: str, began: float) -> None:
        """Note a failed turn."""
        if not self.failure:
            self.failing_since = began
        self.failure = problem

    def note_postponement(self, reason: str, extra_s: float) -> None:
        """Note by how much the next tail comes later than usual."""
        self.postponement = reason if extra_s > REPORT_AFTER_S else ""

    def note_listing(self, now: float) -> None:
        """Note that a comparison with a listing begins."""
        self.checked_at = now


class TailKeeper:
    """The state of the tails, while `epoch` returns this broker's epoch as the writer of the points."""

    def __init__(
        self,
        config: BrokerConfig,
        *,
        view: ClusterView,
        epoch: Callable[[], int | None],
        point_interval_ms: Callable[[], int],
        clock: Clock,
    ) -> None:
        self._config = config
        self._view = view
        self._epoch = epoch
        self._point_interval_ms = point_interval_ms
        self._clock = clock
        self._term: Term | None = None
        self._woken = asyncio.Event()
        """Ends the pause before the next turn, because a chain has begun or must be loaded, or the term has ended."""
        # The monotonic time from which a chain may start again.
        self._paused_until = 0.0

    # -- queries --

    @property
    def interval_ms(self) -> int:
        """The interval between tails, or 0 if they should be off."""
        interval_ms = self._config.tiering_tail_interval_ms
        return interval_ms if interval_ms and self._view.format_version >= FORMAT_10 else 0

    def current_term(self) -> Term | None:
        """Return the term, unless it has ended or not begun."""
        term = self._term
        return term if term is not None and term.epoch == self._epoch() and self.interval_ms else None

    @property
    def may_start_chain(self) -> bool:
        """Whether the next point should have the ends at which tails start."""
        return bool(self.interval_ms) and self._clock.monotonic() >= self._paused_until

    @property
    def is_flowing(self) -> bool:
        """Whether a chain lives and has had a tail."""
        term = self.current_term()
        chain = term.chain if term is not None else None
        return chain is not None and chain.has_had_tail and not self.is_stale(chain)

    @property
    def may_replace_point(self) -> bool:
        """Whether the next point can wait. A new writer assumes that until it has loaded the chain or failed to."""
        if self._epoch() is None or not self.interval_ms:
            return False
        term = self.current_term()
        if term is None or not term.is_loaded:
            return term is None or not self.has_lasting_failure(term)
        return term.chain is not None and self.is_flowing and not term.chain.needs_point

    def state(self) -> TailState | None:
        """Return what this broker should announce as the writer, or None if that is not known yet."""
        if not self.interval_ms:
            return TailState()
        term = self.current_term()
        if term is None:
            return None
        failure = term.failure if self.has_lasting_failure(term) else ""
        if not term.is_loaded and not failure:
            return None
        problem = term.end_reason or failure or term.postponement
        return TailState(self.interval_ms, term.tail_at_ms, problem[:MAX_PROBLEM_LENGTH], term.is_too_large)

    def report(self) -> TailReport | None:
        """Return the metrics, or None unless this broker is the writer and tails are on."""
        term = self.current_term()
        if term is None:
            return None
        newest_ms = max(term.tail_at_ms, points_of(self._view.state).taken_at_ms) or term.began_ms
        age_s = max(0, self._clock.now_ms() - newest_ms) / 1000
        chain_bytes = term.chain.size if term.chain is not None else 0
        return TailReport(age_s, self.interval_ms / 1000, term.is_too_large, chain_bytes)

    def has_lasting_failure(self, term: Term) -> bool:
        """Return whether the turns have failed for `REPORT_AFTER_S`."""
        return bool(term.failure) and self._clock.monotonic() >= term.failing_since + REPORT_AFTER_S

    def is_stale(self, chain: LiveChain) -> bool:
        """Return whether a chain has had no tail for so long that it must end."""
        limit_ms = max(self._point_interval_ms(), STALE_INTERVALS * self.interval_ms)
        return self._clock.monotonic() > chain.advanced_at + limit_ms / 1000

    # -- terms --

    def may_begin_term(self) -> bool:
        """Return whether this broker is the writer, and tails are on."""
        is_view_loaded = self._view.state is not None and bool(self._view.leases)
        return is_view_loaded and self._epoch() is not None and bool(self.interval_ms)

    def begin_term(self) -> Term:
        """Begin the term of the present epoch. Its chain remains to be loaded."""
        epoch = self._epoch()
        assert epoch is not None, "this broker is the writer"
        self._term = Term(epoch, self._clock.now_ms(), tail_at_ms=points_of(self._view.state).tail_at_ms)
        return self._term

    def drop_ended_term(self) -> None:
        """Forget the term if it has ended. Call this after each change of the view."""
        if self._term is not None and self.current_term() is None:
            self._term = None
            self._woken.set()

    async def pause(self, seconds: float) -> None:
        """Wait for this time, or until a change of the chain or the term needs a turn."""
        await wait_for_event(self._woken, seconds)
        self._woken.clear()

    # -- chains --

    def note_point(self, point: Point) -> None:
        """Continue on a point that was just stored, or end the chain if the point has no ends."""
        term = self.current_term()
        if term is None:
            return
        if point.ends is None:
            self.note_point_lost(term.end_reason if term.is_too_large else NO_USABLE_POINT)
        elif term.chain is not None and not self.is_stale(term.chain):
            term.chain.move_to(point)
        else:
            self.begin_chain(term, LiveChain(point, Start.at_point(point), (), self._clock.monotonic()))

    def note_point_lost(self, reason: str) -> None:
        """End the chain, because no restore can rely on its tails any more."""
        term = self.current_term()
        if term is not None:
            term.tail_at_ms = 0
            self.end_chain(term, reason)

    def note_no_chain(self, term: Term, reason: str, *, is_too_large: bool) -> None:
        """Finish the loading of a term whose newest point starts no chain."""
        term.tail_at_ms, term.is_too_large = 0, is_too_large
        self.end_chain(term, reason)

    def begin_chain(self, term: Term, chain: LiveChain) -> None:
        """Make the next turns extend this chain."""
        term.is_loaded, term.chain = True, chain
        term.end_reason, term.is_too_large = "", False
        term.tail_at_ms = chain.heads[-1].taken_at_ms if chain.heads else 0
        term.checked_at = self._clock.monotonic()
        self._woken.set()

    def end_chain(self, term: Term, reason: str) -> None:
        """Stop the tails until the next point. A restore can still use the stored ones."""
        if term.chain is not None:
            logger.warning("tails stop until the next restore point, because %s", reason)
        term.is_loaded, term.chain, term.end_reason = True, None, reason

    def note_too_large(self, term: Term) -> None:
        """Start no chain for a while, because the last one has ended at its limit of bytes."""
        term.is_too_large = True
        self._paused_until = self._clock.monotonic() + PAUSE_AFTER_LIMIT_S

    def forget_chain(self, term: Term) -> None:
        """Make the next turn load the chain again."""
        term.is_loaded, term.chain, term.tail_at_ms = False, None, 0
        self._woken.set()
