"""Decides when to take a tail, and stores it (docs/design/tails.md).

The writer of the restore points also takes the tails. In each of its epochs, it first loads the chain from the bucket. It
then adds a tail at each interval, until the chain ends. The next point starts a new chain:

    loading --> extending a chain <--> waiting for a point
       |                                      ^
       +--------------------------------------+

A failed attempt changes nothing, so the next one starts at the same ends and catches up.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.seams.waiting import wait_for_event
from strandline_broker.tiering.points.attempt import BlockedDeletionError
from strandline_broker.tiering.points.messages import AttemptError, ChainEndedError, ChainTooLargeError
from strandline_broker.tiering.tails.attempt import TailAttempt
from strandline_broker.tiering.tails.live_chain import LiveChain, Start
from strandline_cluster.bucket.flush import MAX_PROBLEM_LENGTH
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.formats import FORMAT_10
from strandline_cluster.network.backoff import Backoff
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.stores.object_store import ObjectStoreError, put_verified
from strandline_tiered.tails.chain import list_tails, load_chain, load_tail
from strandline_tiered.tails.tail import encode_tail

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering
    from strandline_broker.tiering.points.messages import Links
    from strandline_broker.tiering.points.order import AttemptOrder
    from strandline_broker.tiering.tails.leaders import LeaderDigests
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.restore_point import Point

logger = logging.getLogger(__name__)

FIRST_RETRY_S = 1.0
LONGEST_RETRY_S = 4.0
WASTEFUL_RETRY_SHARE = 0.2
"""If a failed attempt has uploaded its records, the next one waits for this share of the time since the last tail.

Each attempt uploads the whole backlog again, so this keeps the wasted bytes proportional to the backlog.
"""
REPORT_AFTER_S = 20.0
"""Failures are announced once they have lasted this long. A restart or a failover is over sooner."""
STALE_INTERVALS = 3
"""A chain ends if it gets no tail for the interval between points, or for this many intervals between tails if longer."""
PAUSE_AFTER_LIMIT_S = 3600.0
"""No chain starts for this long after one has exceeded its limit of bytes."""
DELAY_SHARE = 0.01
"""The share of the time that pauses may take in which a commit waits."""
DELAY_ALLOWANCE_S = 2.0
"""Such pauses may exceed their share by this much, so that a few slow ones postpone no tail."""
_NO_USABLE_POINT = "they wait for a restore point that covers all partitions"
_THROTTLED = "each one delays commits for long, so the next one waits; look for a slow broker"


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
class _Term:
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
    is_throttled: bool = False
    """Whether the delays of commits postpone the next tail by more than `REPORT_AFTER_S`."""
    has_wasted_upload: bool = False
    """Whether the last attempt stored objects that belong to no tail."""
    has_yielded_to_deletion: bool = False
    """Whether an attempt since the last tail was abandoned for a DeleteRecords request."""


class TailWriter:
    """Takes the tails while `epoch` returns this broker's epoch as the writer of the points."""

    def __init__(
        self,
        config: BrokerConfig,
        tiering: Tiering,
        *,
        view: ClusterView,
        digests: LeaderDigests,
        order: AttemptOrder,
        epoch: Callable[[], int | None],
        links: Links,
        point_interval_ms: Callable[[], int],
        request_point: Callable[[], None],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._config = config
        self._tiering = tiering
        self._view = view
        self._digests = digests
        self._order = order
        self._epoch = epoch
        self._links = links
        self._point_interval_ms = point_interval_ms
        self._request_point = request_point
        self._clock = clock
        self._backoff = Backoff(rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
        self._term: _Term | None = None
        self._woken = asyncio.Event()
        """Ends the pause before the next turn, because a chain has begun or the term has ended."""
        # Monotonic times: when a chain may start again, and when the delays of commits so far will be within their share.
        self._paused_until = 0.0
        self._delays_within_share_at = 0.0

    # -- state for the points' writer, the announcer and the metrics --

    @property
    def interval_ms(self) -> int:
        """The interval between tails, or 0 if they should be off."""
        interval_ms = self._config.tiering_tail_interval_ms
        return interval_ms if interval_ms and self._view.format_version >= FORMAT_10 else 0

    def _current_term(self) -> _Term | None:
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
        term = self._current_term()
        chain = term.chain if term is not None else None
        return chain is not None and chain.has_had_tail and not self._is_stale(chain)

    @property
    def may_replace_point(self) -> bool:
        """Whether the next point can wait. A new writer assumes that until it has loaded the chain or failed to."""
        if self._epoch() is None or not self.interval_ms:
            return False
        term = self._current_term()
        if term is None or not term.is_loaded:
            return term is None or not self._has_lasting_failure(term)
        return term.chain is not None and self.is_flowing and not term.chain.needs_point

    def state(self) -> TailState | None:
        """Return what this broker should announce as the writer, or None if that is not known yet."""
        if not self.interval_ms:
            return TailState()
        term = self._current_term()
        if term is None:
            return None
        failure = term.failure if self._has_lasting_failure(term) else ""
        if not term.is_loaded and not failure:
            return None
        problem = term.end_reason or failure or (_THROTTLED if term.is_throttled else "")
        return TailState(self.interval_ms, term.tail_at_ms, problem[:MAX_PROBLEM_LENGTH], term.is_too_large)

    def report(self) -> TailReport | None:
        """Return the metrics, or None unless this broker is the writer and tails are on."""
        term = self._current_term()
        if term is None:
            return None
        newest_ms = max(term.tail_at_ms, points_of(self._view.state).taken_at_ms) or term.began_ms
        age_s = max(0, self._clock.now_ms() - newest_ms) / 1000
        chain_bytes = term.chain.size if term.chain is not None else 0
        return TailReport(age_s, self.interval_ms / 1000, term.is_too_large, chain_bytes)

    def _has_lasting_failure(self, term: _Term) -> bool:
        return bool(term.failure) and self._clock.monotonic() >= term.failing_since + REPORT_AFTER_S

    def _is_stale(self, chain: LiveChain) -> bool:
        limit_ms = max(self._point_interval_ms(), STALE_INTERVALS * self.interval_ms)
        return self._clock.monotonic() > chain.advanced_at + limit_ms / 1000

    # -- news from the points' writer --

    def note_point(self, point: Point) -> None:
        """Continue on a point that was just stored, or end the chain if the point has no ends."""
        term = self._current_term()
        if term is None:
            return
        if point.ends is None:
            self.note_point_lost(term.end_reason if term.is_too_large else _NO_USABLE_POINT)
        elif term.chain is not None and not self._is_stale(term.chain):
            term.chain.move_to(point)
        else:
            self._begin_chain(term, LiveChain(point, Start.at_point(point), (), self._clock.monotonic()))

    def note_point_lost(self, reason: str) -> None:
        """End the chain, because no restore can rely on its tails any more."""
        term = self._current_term()
        if term is not None:
            term.tail_at_ms = 0
            self._end_chain(term, reason)

    def _begin_chain(self, term: _Term, chain: LiveChain) -> None:
        term.is_loaded, term.chain = True, chain
        term.end_reason, term.is_too_large = "", False
        term.tail_at_ms = chain.heads[-1].taken_at_ms if chain.heads else 0
        term.checked_at = self._clock.monotonic()
        self._woken.set()

    def _end_chain(self, term: _Term, reason: str) -> None:
        if term.chain is not None:
            logger.warning("tails stop until the next restore point, because %s", reason)
        term.is_loaded, term.chain, term.end_reason = True, None, reason

    # -- turns --

    async def run(self) -> None:
        """Take tails until cancelled. Returns at once if they are off."""
        if not self._config.tiering_tail_interval_ms:
            return
        stop_listening = self._view.on_change(self._on_change)
        try:
            while True:
                await self._view.wait_until(lambda _: self._may_begin_term())
                await self._run_term()
        finally:
            stop_listening()

    def _may_begin_term(self) -> bool:
        is_view_loaded = self._view.state is not None and bool(self._view.leases)
        return is_view_loaded and self._epoch() is not None and bool(self.interval_ms)

    def _on_change(self, _: Change) -> None:
        if self._term is not None and self._current_term() is None:
            self._term = None
            self._woken.set()

    async def _run_term(self) -> None:
        epoch = self._epoch()
        assert epoch is not None, "this broker is the writer"
        points = points_of(self._view.state)
        term = self._term = _Term(epoch, self._clock.now_ms(), tail_at_ms=points.tail_at_ms)
        self._backoff.reset()
        with contextlib.closing(self._links):
            while term is self._current_term():
                pause_s = await self._take_turn(term)
                await wait_for_event(self._woken, pause_s)
                self._woken.clear()

    async def _take_turn(self, term: _Term) -> float:
        """Load the chain or add a tail to it, and return the time until the next turn."""
        began, chain = self._clock.monotonic(), term.chain
        point = chain.point if chain is not None else None
        try:
            if not term.is_loaded:
                await self._load(term)
                return 0.0
            if chain is not None:
                await self._extend(term, chain)
                self._backoff.reset()
            pause_s = began + self.interval_ms / 1000 - self._clock.monotonic()
        except ChainEndedError as error:
            self._note_chain_end(term, point, error)
            pause_s = FIRST_RETRY_S
        except (AttemptError, ObjectStoreError) as error:
            self._links.close()  # A connection may still owe a response.
            self._note_failure(term, str(error), began)
            term.has_yielded_to_deletion |= isinstance(error, BlockedDeletionError)
            pause_s = self._backoff.next_s()
            if chain is not None and term.has_wasted_upload:
                pause_s = max(pause_s, WASTEFUL_RETRY_SHARE * (began - chain.advanced_at))
        wait_for_delays_s = (
            self._delays_within_share_at - DELAY_ALLOWANCE_S / DELAY_SHARE - self._clock.monotonic()
        )
        term.is_throttled = wait_for_delays_s > max(pause_s, 0.0) + REPORT_AFTER_S
        return max(pause_s, wait_for_delays_s)

    def _note_chain_end(self, term: _Term, point: Point | None, error: ChainEndedError) -> None:
        """End the chain of `point`. If a newer point has arrived meanwhile, the next turn decides again."""
        self._links.close()
        if term.chain is None or term.chain.point is not point:
            return
        self._end_chain(term, str(error))
        if isinstance(error, ChainTooLargeError):
            term.is_too_large = True
            self._paused_until = self._clock.monotonic() + PAUSE_AFTER_LIMIT_S

    def _note_failure(self, term: _Term, problem: str, began: float) -> None:
        if not term.failure:
            term.failing_since = began
        is_news = self._has_lasting_failure(term) and not points_of(self._view.state).tail_problem
        logger.log(logging.WARNING if is_news else logging.INFO, "no tail was taken: %s", problem)
        term.failure = problem

    async def _load(self, term: _Term) -> None:
        """Continue the newest point's chain, from its last whole tail. Raises ObjectStoreError."""
        announced = points_of(self._view.state)
        try:
            chain = await self._read_chain(announced.name)
        except FormatError as error:
            chain, reason = None, str(error)
        else:
            reason = announced.tail_problem or _NO_USABLE_POINT
        if term.is_loaded:
            return  # A point has begun or ended a chain meanwhile.
        if chain is not None:
            self._begin_chain(term, chain)
            return
        term.tail_at_ms, term.is_too_large = 0, announced.are_tails_too_large
        self._end_chain(term, reason)
        if announced.name and not announced.tail_interval_ms:
            self._request_point()  # Tails were just turned on.

    async def _read_chain(self, announced_point: tuple[int, ...]) -> LiveChain | None:
        """Return the chain in the bucket, or None if none can start there. Raises FormatError, ObjectStoreError."""
        store, cluster_id = self._tiering.store, self._tiering.cluster_id
        point = await load_newest_point(store, cluster_id)
        if point is None or point.ends is None or not announced_point or point.name < announced_point:
            return None
        heads, problem = await load_chain(store, cluster_id, point.name)
        if problem:
            logger.warning("the last tails are taken again, because %s", problem)
        start, taken_at_ms = Start.at_point(point), point.taken_at_ms
        if heads:
            start, taken_at_ms = (
                Start.at_tail(await load_tail(store, cluster_id, heads[-1].name)),
                heads[-1].taken_at_ms,
            )
        age_s = max(0, self._clock.now_ms() - taken_at_ms) / 1000
        return LiveChain(point, start, heads, self._clock.monotonic() - age_s)

    async def _extend(self, term: _Term, chain: LiveChain) -> None:
        """Add a tail to the chain. Raises AttemptError, ObjectStoreError."""
        term.has_wasted_upload = False
        if self._is_stale(chain):
            raise ChainEndedError(term.failure or "the last tail is too old")
        async with self._order.turn_to_cut(term.epoch) as name:
            self._check_chain(term, chain)
            taken_at, taken_at_ms = self._clock.monotonic(), self._clock.now_ms()
            check = partial(self._check_chain, term, chain)
            attempt = TailAttempt(
                name,
                self._links,
                self._view,
                chain,
                digests=self._digests,
                covers_hidden=not self._has_lasting_failure(term),
                yields_to_deletion=not term.has_yielded_to_deletion,
                on_uploading=check,
            )
            try:
                await attempt.cut()
            finally:
                self._note_delay(attempt.delay_s)
        try:
            await attempt.collect()
        finally:
            term.has_wasted_upload = attempt.has_stored_objects  # until the `.tail` object is stored
        tail = attempt.result(taken_at_ms)
        self._check_chain(term, chain, tail.head.size)
        await put_verified(self._tiering.store, name.tail_key(self._tiering.cluster_id), (encode_tail(tail),))
        term.has_wasted_upload = term.has_yielded_to_deletion = False
        if term.chain is chain:
            chain.add(tail, taken_at)
            term.tail_at_ms, term.failure = taken_at_ms, ""
            await self._compare_with_listing(term, chain)

    def _check_chain(self, term: _Term, chain: LiveChain, tail_bytes: int = 0) -> None:
        """Raise AttemptError unless this broker may still add a tail of this size to the chain."""
        if term is not self._current_term() or term.chain is not chain:
            raise AttemptError("the writer or the chain has changed")
        chain.check_point(self._clock.now_ms(), self._tiering.store.ownership.takeover_epoch)
        chain.check_room(tail_bytes)

    def _note_delay(self, delay_s: float) -> None:
        self._delays_within_share_at = (
            max(self._delays_within_share_at, self._clock.monotonic()) + delay_s / DELAY_SHARE
        )

    async def _compare_with_listing(self, term: _Term, chain: LiveChain) -> None:
        """Once in each interval between points, load the chain again if it has lost an object. Raises ObjectStoreError."""
        if self._clock.monotonic() < term.checked_at + self._point_interval_ms() / 1000:
            return
        term.checked_at = self._clock.monotonic()
        sizes = await list_tails(self._tiering.store, self._tiering.cluster_id)
        if term.chain is chain and not chain.is_listed_in(sizes, self._tiering.cluster_id):
            logger.error("the bucket has lost objects of the tails")
            term.is_loaded, term.chain, term.tail_at_ms = False, None, 0
            self._woken.set()
