"""Carries out the steps of `tail_schedule` on the writer: loads the chain, and stores each tail.

A tail is due at once if ClusterState has a new *request*, as when `strandline dev` stops. The writer removes the request
after it has stored a tail that began later, and in which only offline partitions lag. If a partition lags until the next
point, the writer takes that point and another tail. See docs/design/backup.md#tails.
"""

import asyncio
import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.backup.cuts.messages import AttemptError, ChainEndedError
from strandline_broker.backup.tails.attempt import TailAttempt
from strandline_broker.backup.tails.live_chain import LiveChain
from strandline_broker.backup.writer.age import lag_age_s
from strandline_broker.backup.writer.annotation import remove_tail_request
from strandline_broker.backup.writer.facts import Wait
from strandline_broker.backup.writer.tail_schedule import NO_USABLE_POINT, Ended, Extending, TakeTail
from strandline_cluster.stores.store import ClusterStore, StoreError
from strandline_tiered.formats.envelope import FormatError
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.stores.object_store import ObjectStoreError, put_verified
from strandline_tiered.tails.chain import list_tails, load_chain, load_tail
from strandline_tiered.tails.tail import encode_tail

if TYPE_CHECKING:
    from strandline_broker.backup.cuts.links import Links
    from strandline_broker.backup.tails.leaders import LeaderDigests
    from strandline_broker.backup.writer.order import AttemptOrder
    from strandline_broker.backup.writer.terms import Term, Terms
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.keys import PointName

logger = logging.getLogger(__name__)

LISTING_INTERVAL_S = 60.0
"""The pause between two listings of the chain, for each request that a listing needs."""
_KEYS_PER_REQUEST = 1000


class TailWriter:
    """Takes the tails while this broker is the writer."""

    def __init__(
        self,
        terms: Terms,
        tiering: Tiering,
        *,
        view: ClusterView,
        store: ClusterStore,
        digests: LeaderDigests,
        order: AttemptOrder,
        links: Links,
        clock: Clock,
    ) -> None:
        self._terms = terms
        self._tiering = tiering
        self._view = view
        self._store = store
        self._digests = digests
        self._order = order
        self._links = links
        self._clock = clock
        # Whether the last attempt stored objects that belong to no tail.
        self._has_wasted_upload = False
        # The request that the view had when the present step began.
        self._request = ""
        self._point_at_request: PointName | None = None

    async def run(self) -> None:
        """Take tails until cancelled."""
        while True:
            term = await self._terms.next_term()
            with contextlib.closing(self._links):
                while term is self._terms.current():
                    await self._take_step(term)

    async def _take_step(self, term: Term) -> None:
        self._notice_request(term)
        facts = self._terms.facts()
        step = term.tails.next_step(facts)
        self._has_wasted_upload = False
        try:
            if isinstance(step, Wait):
                await self._terms.wait(step)
            elif isinstance(step, TakeTail):
                await self._extend_or_end(term, step)
            else:
                term.tails.note_loaded(await self._load())
                self._terms.wake()
        except (AttemptError, ObjectStoreError) as error:
            self._links.close()  # A connection may still owe a response.
            term.tails.note_failure(
                error,
                facts.now,
                self._clock.monotonic(),
                has_uploaded=self._has_wasted_upload,
            )
            is_news = term.tails.lasting_failure(self._terms.facts()) and not facts.announced.tail_problem
            logger.log(logging.WARNING if is_news else logging.INFO, "no tail was taken: %s", error)

    def _notice_request(self, term: Term) -> None:
        """Make the next step due if a request is new, or has got a new point. Failed attempts keep their usual pauses."""
        request = self._view.state.tail_request if self._view.state is not None else ""
        point = term.tails.chain.point.name if term.tails.chain is not None else None
        if request and (request, point) != (self._request, self._point_at_request):
            term.tails.request()
        self._request, self._point_at_request = request, point

    async def _follow_up_request(self, chain: LiveChain) -> None:
        """Remove the request after a tail, unless the chain still lacks records."""
        if chain.has_waiting_partition:
            self._terms.request_point()
        if lag_age_s(chain, self._view, self._clock.now_ms()):
            return
        try:
            await remove_tail_request(self._store, self._view.cluster_name, self._request)
        except StoreError as error:
            logger.info("the requested tail cannot be confirmed: %s", error)

    async def _load(self) -> Extending | Ended:
        """Continue the newest point's chain, from its last whole tail. Raises ObjectStoreError."""
        announced = self._terms.facts().announced
        try:
            chain = await self._read_chain(announced.name)
        except FormatError as error:
            chain, reason = None, str(error)
        else:
            reason = announced.tail_problem or NO_USABLE_POINT
        if chain is not None:
            return Extending(chain)
        were_tails_off = bool(announced.name) and not announced.tail_interval_ms
        return Ended(reason, needs_point_now=were_tails_off)

    async def _read_chain(self, announced_point: tuple[int, ...]) -> LiveChain | None:
        """Return the chain in the bucket, or None if none can start there. Raises FormatError, ObjectStoreError."""
        store, cluster_id = self._tiering.store, self._tiering.cluster_id
        point = await load_newest_point(store, cluster_id)
        if point is None or point.ends is None or not announced_point or point.name < announced_point:
            return None
        heads, problem = await load_chain(store, cluster_id, point.name)
        if problem:
            logger.warning("the last tails are taken again, because %s", problem)
        last = await load_tail(store, cluster_id, heads[-1].name) if heads else None
        age_s = max(0, self._clock.now_ms() - (last.head if last else point).taken_at_ms) / 1000
        return LiveChain(point, heads, last, self._clock.monotonic() - age_s)

    async def _extend_or_end(self, term: Term, step: TakeTail) -> None:
        chain, point = step.chain, step.chain.point
        try:
            async with self._order.tail_in_progress:
                await self._extend(term, step)
        except ChainEndedError as error:
            self._links.close()
            # If a newer point has arrived meanwhile, the next step decides again.
            if term.tails.chain is chain and chain.point is point:
                # After a takeover, a restore returns the other cluster's state until the next point.
                is_urgent = chain.is_before_takeover(self._tiering.store.ownership.takeover_epoch)
                self._terms.end_chain(term, Ended(str(error), needs_point_now=is_urgent))
            return
        if self._request:
            await self._follow_up_request(chain)

    async def _extend(self, term: Term, step: TakeTail) -> None:
        """Add a tail to the chain. Raises AttemptError, ObjectStoreError."""
        chain, throttle = step.chain, term.tails.throttle
        async with self._order.turn_to_cut(term.epoch) as name:
            self._check_chain(term, chain)
            taken_at, taken_at_ms = self._clock.monotonic(), self._clock.now_ms()
            attempt = TailAttempt(
                name,
                self._links,
                self._view,
                chain,
                digests=self._digests,
                accepts_brief_lags=step.accepts_brief_lags,
                interval_ms=term.tails.interval_ms,
                yields_to_deletion=step.yields_to_deletion,
                on_uploading=partial(self._check_chain, term, chain),
            )
            try:
                await attempt.cut()
            finally:
                throttle.note_delay(attempt.delay_s, self._clock.monotonic())
        try:
            await attempt.collect()
        finally:
            self._has_wasted_upload = attempt.has_stored_objects  # until the `.tail` object is stored
            throttle.note_offsets(attempt.offsets_bytes, taken_at)
        tail = attempt.result(taken_at_ms)
        self._check_chain(term, chain)
        await put_verified(self._tiering.store, name.tail_key(self._tiering.cluster_id), (encode_tail(tail),))
        new_lags = {key: lag.reason for key, lag in tail.lagging.items() if key not in chain.start.lagging}
        if descriptions := attempt.describe(new_lags):
            logger.info("these partitions begin to lag in the tails: %s", "; ".join(descriptions))
        term.tails.note_tail(chain, tail, taken_at, self._clock.monotonic())
        self._terms.wake()

    def _check_chain(self, term: Term, chain: LiveChain) -> None:
        """Raise AttemptError unless this broker may still add a tail to the chain."""
        if term is not self._terms.current() or term.tails.chain is not chain:
            raise AttemptError("the writer or the chain has changed")
        chain.check_usable(self._clock.now_ms(), self._tiering.store.ownership.takeover_epoch)

    async def watch_chain(self) -> None:
        """Have the chain loaded again if it has lost an object, which makes all later tails useless. Runs until cancelled.

        The listing has its own task and starts at the point, because a versioned bucket lists deleted objects slowly.
        """
        store, cluster_id = self._tiering.store, self._tiering.cluster_id
        pause_s = LISTING_INTERVAL_S
        while True:
            term = await self._terms.next_term()
            await asyncio.sleep(min(pause_s, self._terms.facts().point_interval_ms / 1000))
            chain = term.tails.chain
            if chain is None or term is not self._terms.current():
                continue
            newest = chain.start.name
            try:
                sizes = await list_tails(store, cluster_id, chain.point.name)
            except ObjectStoreError as error:
                logger.info("the tails cannot be listed: %s", error)
                continue
            pause_s = LISTING_INTERVAL_S * (1 + len(sizes) // _KEYS_PER_REQUEST)
            if not chain.is_listed_in(sizes, cluster_id, through=newest):
                logger.error("the bucket has lost objects of the tails")
                term.tails.note_lost_object(chain)
                self._terms.wake()
