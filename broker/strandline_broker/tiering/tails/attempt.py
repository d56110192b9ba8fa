"""Runs one attempt to take a tail, on the writer (docs/design/tails.md#taking-a-tail).

The steps are those of a restore point. But a tail covers every partition that is not left out on purpose, or it fails.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from typing import TYPE_CHECKING

from strandline_broker.tiering.points.attempt import (
    FOLLOWING,
    JUST_CREATED,
    BaseAttempt,
    BlockedDeletionError,
)
from strandline_broker.tiering.points.messages import (
    AttemptError,
    ChainEndedError,
    ChainTooLargeError,
    Request,
    Response,
    Step,
)
from strandline_broker.tiering.tails.leaders import may_skip_list, registered_brokers
from strandline_broker.tiering.tails.live_chain import TOO_LARGE
from strandline_tiered.formats.restore_point import OPTED_OUT
from strandline_tiered.tails.tail import BatchesRef, StoredTail, TailHead

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from uuid import UUID

    from strandline_broker.tiering.points.messages import Links
    from strandline_broker.tiering.tails.leaders import LeaderDigests
    from strandline_broker.tiering.tails.live_chain import LiveChain
    from strandline_cluster.model import PartitionSet
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.keys import PointName
    from strandline_tiered.formats.restore_point import PartitionId

DELETED = "deleted"
"""The reason for leaving out a hidden topic. Tails cover one as long as they can, because it can be undeleted."""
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
        covers_hidden: bool,
        yields_to_deletion: bool,
        on_uploading: Callable[[], None],
    ) -> None:
        """Without `covers_hidden`, all hidden topics are left out, so that none can fail the attempt.

        With `yields_to_deletion`, `collect` raises BlockedDeletionError if a DeleteRecords request is blocked.
        `on_uploading` is called about once a second while brokers upload. It may raise AttemptError.
        """
        super().__init__(name, links, view, chain.start.topics)
        # The chain may move to a newer point during the attempt, so these are read once.
        self._start = chain.start
        self._left_out = {**chain.point.uncovered, **chain.start.uncovered}
        self._max_bytes = chain.room_bytes
        self._names = {part.topic_id: part.topic_name for part in self._slices.values()}
        self._names |= {topic_id: topic.name for topic_id, topic in self.topics.items()}
        self._hidden_ids = frozenset(view.hidden_topics)
        left_out_ids = {topic_id for topic_id, _ in self._left_out}
        self._omitted_hidden_ids = self._hidden_ids & left_out_ids if covers_hidden else self._hidden_ids
        self._purged_ids = view.purged_ids
        self._registered_brokers = registered_brokers(view)
        self._digests = digests
        self._yields_to_deletion = yields_to_deletion
        self._on_uploading = on_uploading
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
        if part.topic_id in self._omitted_hidden_ids:
            return DELETED
        if not self._is_known(part.topic_id):
            return JUST_CREATED  # Its first slice is still missing, so it has no records.
        return super()._exclusion_of(part)

    def _is_known(self, topic_id: UUID) -> bool:
        return topic_id in self.topics or topic_id in self._hidden_ids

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
                    f"the topic {self._names[topic_id]} was left out of the restore point or a tail ({reason})"
                )

    def _check_uncovered(self, reasons: Mapping[PartitionId, str]) -> None:
        for (topic_id, index), reason in reasons.items():
            if self._is_known(topic_id) and reason not in (OPTED_OUT, FOLLOWING, DELETED):
                raise AttemptError(f"{self._names.get(topic_id, 'a new topic')}, partition {index}: {reason}")

    def _check_responses(self, responses: Mapping[int, Response]) -> None:
        for broker_id, response in responses.items():
            self._delays_ms[broker_id] += response.delay_ms
            self._offsets_bytes[broker_id] += response.offsets_bytes
            if response.digest:
                self._released_digests[broker_id] = response.digest
            if response.object_sizes:
                self._object_sizes[broker_id] = response.object_sizes
        for response in responses.values():
            if response.is_too_large:
                raise ChainTooLargeError(TOO_LARGE)
            if response.ends_chain:
                raise ChainEndedError(response.error)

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
            topic_id not in self._names and topic_id not in self._purged_ids for topic_id, _ in self.uncovered
        )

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
            if response.blocks_deletion and self._yields_to_deletion:
                raise BlockedDeletionError(f"it blocks a DeleteRecords request on broker {broker_id}")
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
        start = self._start
        known_ids = (topic_id for topic_id, _ in itertools.chain(start.ends, start.uncovered))
        return bool(self._purged_ids) and not self._purged_ids.isdisjoint(known_ids)
