"""Runs one attempt to take a tail, on the writer (docs/design/tails.md#taking-a-tail).

The steps are those of a restore point. But a tail covers every partition that is not left out on purpose, or it fails.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING

from strandline_broker.tiering.points.attempt import FOLLOWING, JUST_CREATED, BaseAttempt
from strandline_broker.tiering.points.messages import (
    AttemptError,
    ChainEndedError,
    ChainTooLargeError,
    Request,
    Response,
    Step,
)
from strandline_broker.tiering.tails.leaders import may_skip_list
from strandline_broker.tiering.tails.live_chain import TOO_LARGE
from strandline_tiered.formats.restore_point import OPTED_OUT
from strandline_tiered.tails.tail import BatchesRef, StoredTail, TailHead

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from strandline_broker.tiering.points.messages import Links
    from strandline_broker.tiering.tails.leaders import LeaderDigests
    from strandline_broker.tiering.tails.live_chain import LiveChain
    from strandline_cluster.model import PartitionSet
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.keys import PointName
    from strandline_tiered.formats.restore_point import PartitionId

DELETED = "deleted"
"""The reason for leaving out a topic that is deleted, but not purged."""
DIGEST_TIMEOUT_S = 1.0


class TailAttempt(BaseAttempt):
    """One attempt to add a tail to `chain`. After `collect`, `result` returns the `.tail` object's content."""

    def __init__(
        self,
        name: PointName,
        links: Links,
        view: ClusterView,
        chain: LiveChain,
        *,
        digests: LeaderDigests,
        on_uploading: Callable[[], None],
    ) -> None:
        """`on_uploading` is called about once a second while brokers upload. It may raise AttemptError."""
        super().__init__(name, links, view, chain.start.topics)
        # The chain may move to a newer point during the attempt, so these are read once.
        self._start = chain.start
        self._left_out = {**chain.point.uncovered, **chain.start.uncovered}
        self._max_bytes = chain.room_bytes
        self._hidden_ids = frozenset(view.hidden_topics)
        self._purged_ids = view.purged_ids
        self._digests = digests
        self._on_uploading = on_uploading
        self._released_digests: dict[int, str] = {}
        self._object_sizes: dict[int, tuple[int, ...]] = {}
        self._delays_ms: Counter[int] = Counter()

    @property
    def delay_s(self) -> float:
        """The longest time for which any broker has delayed commits."""
        return max(self._delays_ms.values(), default=0) / 1000

    def _exclusion_of(self, part: PartitionSet) -> str:
        if part.topic_id in self._hidden_ids:
            return DELETED
        if part.topic_id not in self.topics:
            return JUST_CREATED  # Its first slice is still missing, so it has no records.
        return super()._exclusion_of(part)

    def _prepare_request(self, assigned: Mapping[PartitionId, int]) -> Request:
        self._check_no_partition_returns(assigned)
        previous_ends = self._start.ends
        ends = {key: previous_ends[key] for key in assigned if key in previous_ends}
        return Request(Step.PREPARE_TAIL, self.name, assigned, ends=ends, max_bytes=self._max_bytes)

    def _check_no_partition_returns(self, assigned: Mapping[PartitionId, int]) -> None:
        """Raise ChainEndedError if a partition must be covered again, because the chain lacks its earlier records."""
        for key, reason in self._left_out.items():
            if key in assigned:
                topic_id, _ = key
                raise ChainEndedError(
                    f"the topic {self.topics[topic_id].name} was left out of the restore point or a tail ({reason})"
                )

    def _check_uncovered(self, reasons: Mapping[PartitionId, str]) -> None:
        for (topic_id, index), reason in reasons.items():
            if topic_id in self.topics and reason not in (OPTED_OUT, FOLLOWING):
                raise AttemptError(f"{self.topics[topic_id].name}-{index}: {reason}")

    def _check_responses(self, responses: Mapping[int, Response]) -> None:
        for broker_id, response in responses.items():
            self._delays_ms[broker_id] += response.delay_ms
            if response.digest:
                self._released_digests[broker_id] = response.digest
        for response in responses.values():
            if response.is_too_large:
                raise ChainTooLargeError(TOO_LARGE)
            if response.ends_chain:
                raise ChainEndedError(response.error)

    async def _verify(self) -> None:
        """List the PartitionSets only if the brokers' digests cannot rule out a new leader."""
        slices = self._slices.values()
        states = [state for part in slices for state, _ in part.groups]
        replica_brokers = {broker_id for state in states for broker_id in state.replicas}
        # A broker that is in no ISR is probably unavailable, so a request to it would only cost time.
        if replica_brokers <= {broker_id for state in states for broker_id in state.isr_ids}:
            await self._request_digests(sorted(replica_brokers.difference(self.brokers)))
        expected = await self._digests.of_slices(slices)
        if not may_skip_list(expected, self._released_digests, replica_brokers):
            await super()._verify()

    async def _request_digests(self, brokers: Sequence[int]) -> None:
        """Add the digests of brokers that lead nothing. If one is missing, the list decides."""
        if not brokers:
            return
        try:
            async with asyncio.timeout(DIGEST_TIMEOUT_S):
                await self._send_step(Step.DIGEST, brokers)
        except (AttemptError, TimeoutError):
            self._links.close()  # A connection is broken, or still owes its response.

    def _on_collected(self, responses: Mapping[int, Response]) -> None:
        for broker_id, response in responses.items():
            self._object_sizes[broker_id] = response.object_sizes
        if any(response.is_pending for response in responses.values()):
            self._on_uploading()

    def result(self, taken_at_ms: int) -> StoredTail:
        """Return the tail."""
        objects = tuple(
            BatchesRef(broker_id, number, size)
            for broker_id in self.brokers
            for number, size in enumerate(self._object_sizes[broker_id])
        )
        last_purge = self.name if self._lacks_purged_topic() else self._start.last_purge
        head = TailHead(self.name, self._start.name, taken_at_ms, objects, last_purge)
        # The next tail treats a partition that this one does not mention as new.
        uncovered = {key: reason for key, reason in self.uncovered.items() if reason != JUST_CREATED}
        return StoredTail(head, self.topics, uncovered, self.ends)

    def _lacks_purged_topic(self) -> bool:
        """Return whether a topic that the previous tail knew has been purged."""
        known_ids = self._start.topics.keys() | {topic_id for topic_id, _ in self._start.uncovered}
        return not self._purged_ids.isdisjoint(known_ids)
