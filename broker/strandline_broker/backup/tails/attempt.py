"""Runs one attempt to take a tail, on the writer (docs/design/backup.md#taking-a-tail).

The steps are those of a restore point. A partition that the tail cannot cover lags (`cuts.lags`).
"""

import asyncio
import itertools
from collections import Counter
from typing import TYPE_CHECKING

from strandline_broker.backup.cuts.attempt import ON_PURPOSE, CutAttempt
from strandline_broker.backup.cuts.lags import LEFT_OUT, UNTIL_NEXT_POINT, carry_forward, find_splits
from strandline_broker.backup.cuts.messages import (
    AttemptError,
    Digested,
    Released,
    Request,
    Response,
    Step,
    TailPartStored,
)
from strandline_broker.backup.tails.leaders import LeaderDigests, may_skip_list, registered_brokers
from strandline_tiered.formats.keys import PointName
from strandline_tiered.formats.lags import is_whole
from strandline_tiered.formats.uncovered import Uncovered
from strandline_tiered.tails.tail import VERSION, BatchesRef, StoredTail, TailHead

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from strandline_broker.backup.cuts.links import Links
    from strandline_broker.backup.tails.live_chain import LiveChain
    from strandline_cluster.model import PartitionSet
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.restore_point import PartitionId

DIGEST_TIMEOUT_S = 1.0
_BRIEF_REASONS = frozenset((Uncovered.JUST_CREATED, Uncovered.LEADER_CHANGED, Uncovered.NOT_SERVING))


class BriefLagError(AttemptError):
    """A partition would begin to lag for a reason that usually passes within a second, such as a change of leader."""


class TailAttempt(CutAttempt):
    """One attempt to add a tail to `chain`. After `collect`, `result` returns the `.tail` object's content."""

    def __init__(
        self,
        name: PointName,
        links: Links,
        view: ClusterView,
        chain: LiveChain,
        *,
        digests: LeaderDigests,
        interval_ms: int,
        accepts_brief_lags: bool,
        yields_to_deletion: bool,
        on_uploading: Callable[[], None],
    ) -> None:
        """`interval_ms` is the interval between tails, into which a backlog must fit.

        Without `accepts_brief_lags`, the attempt raises BriefLagError instead of beginning such a lag.
        """
        super().__init__(
            name,
            links,
            view,
            chain.start.topics,
            yields_to_deletion=yields_to_deletion,
            on_uploading=on_uploading,
        )
        # The chain may move to a newer point during the attempt, so these are read once.
        self._start = chain.start
        self._point = chain.point
        self._accepts_brief_lags = accepts_brief_lags
        self._interval_ms = interval_ms
        self._first_topic_ids = {*self.names, *(part.topic_id for part in self._slices.values())}
        self._purged_ids = view.purged_ids
        self._registered_brokers = registered_brokers(view)
        self._digests = digests
        self._released_digests: dict[int, str] = {}
        self._object_sizes: dict[int, tuple[int, ...]] = {}
        self._delays_ms: Counter[int] = Counter()
        self._offsets_bytes: Counter[int] = Counter()

    @property
    def delay_s(self) -> float:
        """The longest time for which any broker has delayed commits."""
        return max(self._delays_ms.values(), default=0) / 1000

    @property
    def offsets_bytes(self) -> int:
        """The largest size that the snapshots of offsets have had on any broker."""
        return max(self._offsets_bytes.values(), default=0)

    @property
    def has_stored_objects(self) -> bool:
        """Whether a broker has stored its whole part, which is wasted if the attempt fails."""
        return bool(self._object_sizes)

    def _exclusion_of(self, part: PartitionSet) -> str:
        if part.topic_id not in self.names:
            return Uncovered.JUST_CREATED  # Its first slice is still missing, so it has no records.
        return super()._exclusion_of(part)

    def _reason_to_skip(self, key: PartitionId) -> str:
        start, point = self._start, self._point
        if key in start.lagging and start.lagging[key].reason in UNTIL_NEXT_POINT:
            return start.lagging[key].reason
        is_missing_in_point = key in point.uncovered and key not in (point.ends or ())
        return LEFT_OUT if is_missing_in_point or start.end_of(key) is None else ""

    def _prepare_request(self, assigned: Mapping[PartitionId, int]) -> Request:
        previous_ends = self._start.ends
        return Request(
            Step.PREPARE_TAIL,
            self.name,
            assigned,
            interval_ms=self._interval_ms,
            stored=self._point.name,
            previous=self._start.name,
            ends={key: previous_ends[key] for key in assigned if key in previous_ends},
        )

    def _check_uncovered(self, reasons: Mapping[PartitionId, str]) -> None:
        for (topic_id, index), reason in reasons.items():
            if reason in ON_PURPOSE or not self.needs_topic(topic_id):
                continue
            is_new = (topic_id, index) not in self._start.lagging
            if is_new and reason in _BRIEF_REASONS and not self._accepts_brief_lags:
                raise BriefLagError(f"{self.names[topic_id]}, partition {index}: {reason}")

    def _note_response(self, broker_id: int, response: Response) -> None:
        outcome, cost = response
        self._delays_ms[broker_id] += cost.delay_ms
        self._offsets_bytes[broker_id] += cost.offsets_bytes
        if isinstance(outcome, Released | Digested) and outcome.digest:
            self._released_digests[broker_id] = outcome.digest
        elif isinstance(outcome, TailPartStored):
            self._object_sizes[broker_id] = outcome.object_sizes

    async def _verify(self) -> None:
        """List the PartitionSets only if the brokers' digests cannot rule out a new leader or a new topic."""
        slices = self._slices.values()
        states = [state for part in slices for state, _ in part.groups]
        replica_brokers = {broker_id for state in states for broker_id in state.replicas}
        # A broker without replicas may have got a new topic that no other view shows yet.
        needed_brokers = replica_brokers | self._registered_brokers
        # A broker whose replicas are in no ISR is probably unavailable, so a request to it would only cost time.
        if replica_brokers <= {broker_id for state in states for broker_id in state.isr_ids}:
            await self._request_digests(sorted(needed_brokers.difference(self.brokers)))
        expected = await self._digests.of(slices, self._registered_brokers)
        if self._has_unknown_topic() or not may_skip_list(expected, self._released_digests, needed_brokers):
            await super()._verify()

    def _has_unknown_topic(self) -> bool:
        """Return whether a commit lacks its marker in a topic that the writer's view did not have.

        A partition's leader can add it to a transaction before the coordinator's view has the topic.
        """
        return any(
            topic_id not in self._first_topic_ids and topic_id not in self._purged_ids
            for topic_id, _ in self.uncovered
        )

    async def _request_digests(self, brokers: Sequence[int]) -> None:
        """Add the digests of brokers that lead nothing. If one is missing, the list decides."""
        if not brokers:
            return
        try:
            async with asyncio.timeout(DIGEST_TIMEOUT_S):
                await self._send_step(Step.DIGEST, brokers)
        except AttemptError, TimeoutError:
            self._links.close()  # A connection is broken, or still owes its response.

    def result(self, taken_at_ms: int) -> StoredTail:
        """Return the tail."""
        objects = tuple(
            BatchesRef(broker_id, number, size)
            for broker_id in self.brokers
            for number, size in enumerate(self._object_sizes[broker_id])
        )
        last_purge = self.name if self._lacks_purged_topic() else self._start.last_purge
        # The next tail treats a partition that this one does not mention as new.
        uncovered = {
            key: reason for key, reason in self.uncovered.items() if reason != Uncovered.JUST_CREATED
        }
        lagging, carried_ends = carry_forward(self._start, self.lag_reasons())
        # A restore takes a partition that lags in the point from its newest uploads, and so not at this cut.
        splits = find_splits(self._start, {*lagging, *self._point.lagging}, self.written)
        head = TailHead(
            self.name,
            self._start.name,
            taken_at_ms,
            objects,
            last_purge,
            VERSION,
            is_whole=is_whole(splits, self.topics),
            offsets_since=self._point.name,
        )
        return StoredTail(
            head,
            self.topics,
            {key: reason for key, reason in uncovered.items() if key not in carried_ends},
            {**self.ends, **carried_ends},
            lagging,
            splits,
        )

    def _lacks_purged_topic(self) -> bool:
        """Return whether a topic that the previous tail knew has been purged."""
        start = self._start
        known_ids = (topic_id for topic_id, _ in itertools.chain(start.ends, start.uncovered))
        return bool(self._purged_ids) and not self._purged_ids.isdisjoint(known_ids)
