"""Decides when to take a tail, and stores it (docs/design/tails.md).

The writer of the restore points also takes the tails, in *turns*. Its first turn loads the chain from the bucket, and each
further one adds a tail. `keeper` has the state between the turns.

A failed attempt changes nothing, so the next one starts at the same ends and catches up.
"""

from __future__ import annotations

import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.tiering.points.attempt import BlockedDeletionError
from strandline_broker.tiering.points.messages import AttemptError, ChainEndedError, ChainTooLargeError
from strandline_broker.tiering.tails.attempt import TailAttempt
from strandline_broker.tiering.tails.keeper import NO_USABLE_POINT
from strandline_broker.tiering.tails.live_chain import LiveChain, Start
from strandline_broker.tiering.tails.throttle import Throttle
from strandline_cluster.bucket.restore_points import points_of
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
    from strandline_broker.tiering.tails.keeper import TailKeeper, Term
    from strandline_broker.tiering.tails.leaders import LeaderDigests
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.restore_point import Point

logger = logging.getLogger(__name__)

FIRST_RETRY_S = 1.0
LONGEST_RETRY_S = 4.0
WASTEFUL_RETRY_SHARE = 0.2
"""If a failed attempt has uploaded its records, the next one waits for this share of the time since the last tail.

Each attempt uploads the whole backlog again, so this keeps the wasted bytes proportional to the backlog.
"""


class TailWriter:
    """Takes the tails while this broker is the writer of the points."""

    def __init__(
        self,
        config: BrokerConfig,
        tiering: Tiering,
        keeper: TailKeeper,
        *,
        view: ClusterView,
        digests: LeaderDigests,
        order: AttemptOrder,
        links: Links,
        point_interval_ms: Callable[[], int],
        request_point: Callable[[], None],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._config = config
        self._tiering = tiering
        self._keeper = keeper
        self._view = view
        self._digests = digests
        self._order = order
        self._links = links
        self._point_interval_ms = point_interval_ms
        self._request_point = request_point
        self._clock = clock
        self._backoff = Backoff(rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
        self._throttle = Throttle(clock)
        # Whether the last attempt stored objects that belong to no tail.
        self._has_wasted_upload = False
        # Whether an attempt since the last tail was abandoned for a DeleteRecords request.
        self._has_yielded_to_deletion = False

    async def run(self) -> None:
        """Take tails until cancelled. Returns at once if they are off."""
        if not self._config.tiering_tail_interval_ms:
            return
        stop_listening = self._view.on_change(lambda _: self._keeper.drop_ended_term())
        try:
            while True:
                await self._view.wait_until(lambda _: self._keeper.may_begin_term())
                await self._run_term()
        finally:
            stop_listening()

    async def _run_term(self) -> None:
        term = self._keeper.begin_term()
        self._has_yielded_to_deletion = False
        self._backoff.reset()
        with contextlib.closing(self._links):
            while term is self._keeper.current_term():
                pause_s = await self._take_turn(term)
                await self._keeper.pause(pause_s)

    async def _take_turn(self, term: Term) -> float:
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
            pause_s = began + self._keeper.interval_ms / 1000 - self._clock.monotonic()
        except ChainEndedError as error:
            self._note_chain_end(term, point, error)
            pause_s = FIRST_RETRY_S
        except (AttemptError, ObjectStoreError) as error:
            self._links.close()  # A connection may still owe a response.
            self._note_failure(term, str(error), began)
            self._has_yielded_to_deletion |= isinstance(error, BlockedDeletionError)
            pause_s = self._backoff.next_s()
            if chain is not None and self._has_wasted_upload:
                pause_s = max(pause_s, WASTEFUL_RETRY_SHARE * (began - chain.advanced_at))
        wait = self._throttle.wait()
        term.note_postponement(wait.reason, wait.seconds - max(pause_s, 0.0))
        return max(pause_s, wait.seconds)

    def _note_chain_end(self, term: Term, point: Point | None, error: ChainEndedError) -> None:
        """End the chain of `point`. If a newer point has arrived meanwhile, the next turn decides again."""
        self._links.close()
        if term.chain is None or term.chain.point is not point:
            return
        is_before_takeover = term.chain.is_before_takeover(self._tiering.store.ownership.takeover_epoch)
        self._keeper.end_chain(term, str(error))
        if isinstance(error, ChainTooLargeError):
            self._keeper.note_too_large(term)
        if is_before_takeover:
            self._request_point()  # Until that point, a restore returns the other cluster's state.

    def _note_failure(self, term: Term, problem: str, began: float) -> None:
        term.note_failure(problem, began)
        is_news = self._keeper.has_lasting_failure(term) and not points_of(self._view.state).tail_problem
        logger.log(logging.WARNING if is_news else logging.INFO, "no tail was taken: %s", problem)

    async def _load(self, term: Term) -> None:
        """Continue the newest point's chain, from its last whole tail. Raises ObjectStoreError."""
        announced = points_of(self._view.state)
        try:
            chain = await self._read_chain(announced.name)
        except FormatError as error:
            chain, reason = None, str(error)
        else:
            reason = announced.tail_problem or NO_USABLE_POINT
        if term.is_loaded:
            return  # A point has begun or ended a chain meanwhile.
        if chain is not None:
            self._keeper.begin_chain(term, chain)
            return
        self._keeper.note_no_chain(term, reason, is_too_large=announced.are_tails_too_large)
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

    async def _extend(self, term: Term, chain: LiveChain) -> None:
        """Add a tail to the chain. Raises AttemptError, ObjectStoreError."""
        self._has_wasted_upload = False
        if self._keeper.is_stale(chain):
            raise ChainEndedError(term.failure or term.postponement or "the last tail is too old")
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
                covers_hidden=not self._keeper.has_lasting_failure(term),
                yields_to_deletion=not self._has_yielded_to_deletion,
                on_uploading=check,
            )
            try:
                await attempt.cut()
            finally:
                self._throttle.note_delay(attempt.delay_s)
        try:
            await attempt.collect()
        finally:
            self._has_wasted_upload = attempt.has_stored_objects  # until the `.tail` object is stored
            self._throttle.note_offsets(attempt.offsets_bytes, taken_at)
        tail = attempt.result(taken_at_ms)
        self._check_chain(term, chain, tail.head.size)
        await put_verified(self._tiering.store, name.tail_key(self._tiering.cluster_id), (encode_tail(tail),))
        self._has_wasted_upload = self._has_yielded_to_deletion = False
        if term.chain is chain:
            chain.add(tail, taken_at)
            term.note_tail(taken_at_ms)
            await self._compare_with_listing(term, chain)

    def _check_chain(self, term: Term, chain: LiveChain, tail_bytes: int = 0) -> None:
        """Raise AttemptError unless this broker may still add a tail of this size to the chain."""
        if term is not self._keeper.current_term() or term.chain is not chain:
            raise AttemptError("the writer or the chain has changed")
        chain.check_point(self._clock.now_ms(), self._tiering.store.ownership.takeover_epoch)
        chain.check_room(tail_bytes)

    async def _compare_with_listing(self, term: Term, chain: LiveChain) -> None:
        """Once in each interval between points, load the chain again if it has lost an object. Raises ObjectStoreError."""
        if self._clock.monotonic() < term.checked_at + self._point_interval_ms() / 1000:
            return
        term.note_listing(self._clock.monotonic())
        sizes = await list_tails(self._tiering.store, self._tiering.cluster_id)
        if term.chain is chain and not chain.is_listed_in(sizes, self._tiering.cluster_id):
            logger.error("the bucket has lost objects of the tails")
            self._keeper.forget_chain(term)
