"""One attempt of the writer to take a restore point: runs the steps on all leaders, and decides what is covered."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from itertools import accumulate, islice
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.tiering.points.cuts import LEADER_CHANGED
from strandline_broker.tiering.points.messages import AttemptError, Request, Response, Step
from strandline_cluster.flush import describe, is_opted_out
from strandline_cluster.internal_topics import INTERNAL_TOPICS
from strandline_cluster.lazy_partitions import in_steps
from strandline_cluster.mirroring import is_following
from strandline_cluster.model import NO_LEADER, PARTITION_SET, SLICE_SIZE, PartitionSet
from strandline_tiered.formats.restore_point import OPTED_OUT, PartitionId, PointTopic

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from uuid import UUID

    from strandline_broker.tiering.points.messages import Links
    from strandline_cluster.view import ClusterView
    from strandline_tiered.formats.keys import PointName

    # By topic id and slice index.
    _Slices = dict[tuple[UUID, int], PartitionSet]

LIST_TIMEOUT_S = 10.0
FOLLOWING = "copied by a mirror"
"""A point would abort open transactions, which the mirror's source may still commit."""
# Partitions that are encoded into requests before other tasks get a turn.
_ENCODED_PER_STEP = 1_000


class CoverageError(AttemptError):
    """The point would not cover a partition that the previous point covers."""


class _Role(NamedTuple):
    """A partition's leader and epoch. `excluded` is why no point covers its topic, or an empty string."""

    leader: int
    leader_epoch: int
    excluded: str


def _roles(part: PartitionSet | None) -> dict[PartitionId, _Role]:
    if part is None:
        return {}
    excluded = FOLLOWING if is_following(part.config) else ""
    if part.topic_name not in INTERNAL_TOPICS and is_opted_out(part.config):
        excluded = OPTED_OUT
    return {
        (part.topic_id, index): _Role(state.leader, state.leader_epoch, excluded)
        for index, state in enumerate(part.partitions, part.first_partition)
    }


class _Assigned(Mapping[PartitionId, int]):
    """The leader epochs of one broker's partitions. It stores no keys, which the garbage collector would have to scan."""

    def __init__(self) -> None:
        self._topics: dict[UUID, dict[int, int]] = {}

    def add(self, key: PartitionId, leader_epoch: int) -> None:
        self._topics.setdefault(key[0], {})[key[1]] = leader_epoch

    def __getitem__(self, key: PartitionId) -> int:
        return self._topics[key[0]][key[1]]

    def __iter__(self) -> Iterator[PartitionId]:
        return ((topic_id, index) for topic_id, epochs in self._topics.items() for index in epochs)

    def __len__(self) -> int:
        return sum(map(len, self._topics.values()))


class Attempt:
    """After `run`, `brokers` have stored their parts, and `topics` and `uncovered` are those of the point."""

    def __init__(
        self,
        name: PointName,
        links: Links,
        view: ClusterView,
        *,
        previous: PointName,
        known_topics: Mapping[UUID, PointTopic],
        may_omit: Collection[PartitionId] | None,
    ) -> None:
        """`previous` is the highest stored point.

        `known_topics` must be in the point even if their PartitionSets have vanished (invariant 5).
        `may_omit` are the partitions that may be uncovered, or None if any may.
        """
        self._name = name
        self._previous = previous
        self._links = links
        self._view = view
        self._may_omit = may_omit
        self.topics = dict(known_topics)
        self.uncovered: dict[PartitionId, str] = {}
        self._slices = self._read_view()
        self.brokers: tuple[int, ...] = ()

    async def run(self, interval_ms: int) -> None:
        """Run all steps. Raises AttemptError, after it has told the brokers to abandon the attempt."""
        try:
            await self._prepare(interval_ms)
            for step in (Step.HOLD, Step.OFFSETS, Step.CUT, Step.RELEASE):
                await self._send(step, self.brokers)
            await self._verify()
            pending: Collection[int] = self.brokers
            while pending:
                responses = await self._send(Step.COLLECT, pending)
                pending = [broker_id for broker_id, response in responses.items() if response.is_pending]
        except AttemptError:
            request = Request(Step.ABANDON, self._name)
            await asyncio.gather(*(self._links.send(broker_id, request) for broker_id in self.brokers))
            raise

    def _read_view(self) -> _Slices:
        """Return the slices, and note the topics. Slices are immutable, so they can be read in steps afterwards."""
        view = self._view
        for topic in view.topics.values():
            known = self.topics.get(topic.topic_id, PointTopic("", 0))
            self.topics[topic.topic_id] = PointTopic(
                topic.topic_name, max(topic.partition_count, known.partitions)
            )
        for topic_id in self.topics.keys() & (view.hidden_topics.keys() | view.purged_ids):
            del self.topics[topic_id]
        return {
            (part.topic_id, part.slice_index): part
            for part in view.partition_sets()
            if part.topic_id not in view.purged_ids
        }

    def _missing(self) -> Iterator[PartitionId]:
        """Yield the partitions of the point's topics that no slice has."""
        for topic_id, topic in self.topics.items():
            for first in range(0, topic.partitions, SLICE_SIZE):
                part = self._slices.get((topic_id, first // SLICE_SIZE))
                present = len(part.partitions) if part is not None else 0
                for index in range(first + present, min(first + SLICE_SIZE, topic.partitions)):
                    yield topic_id, index

    async def _prepare(self, interval_ms: int) -> None:
        assigned: dict[int, _Assigned] = defaultdict(_Assigned)
        omitted = dict.fromkeys(self._missing(), "its PartitionSet is missing")
        async for part in in_steps(self._slices.values()):
            for key, role in _roles(part).items():
                # A topic that opted out may have older objects, whose deletion also waits for its leader's Prepare.
                own = assigned[role.leader]
                if not role.excluded and role.leader != NO_LEADER:
                    own.add(key, role.leader_epoch)
                else:
                    omitted[key] = role.excluded or "offline"
        assigned.pop(NO_LEADER, None)
        self.brokers = tuple(sorted(assigned))
        self._omit(omitted)
        await self._exchange(
            {
                broker_id: Request(Step.PREPARE, self._name, assigned[broker_id], interval_ms, self._previous)
                for broker_id in self.brokers
            }
        )

    async def _verify(self) -> None:
        """Compare the assigned leader epochs with a consistent list, which shows whether a broker was deposed."""
        try:
            async with asyncio.timeout(LIST_TIMEOUT_S + self._view.list_allowance_s):
                is_fresh = await self._view.refresh(PARTITION_SET)
        except TimeoutError:
            is_fresh = False
        if not is_fresh:
            raise AttemptError("the PartitionSets cannot be listed")
        slices = self._read_view()
        changed: dict[PartitionId, str] = {}
        new: dict[PartitionId, str] = {}
        async for part in in_steps(part for key, part in self._slices.items() if slices.get(key) is not part):
            roles = _roles(slices.get((part.topic_id, part.slice_index)))
            changed |= {key: LEADER_CHANGED for key, role in _roles(part).items() if roles.get(key) != role}
        async for part in in_steps(part for key, part in slices.items() if self._slices.get(key) is not part):
            former = self._slices.get((part.topic_id, part.slice_index))
            added = islice(_roles(part).items(), len(former.partitions) if former is not None else 0, None)
            new |= {key: role.excluded or "just created" for key, role in added}
        self._omit(changed | new)

    async def _send(self, step: Step, brokers: Iterable[int]) -> dict[int, Response]:
        return await self._exchange(dict.fromkeys(brokers, Request(step, self._name)))

    async def _exchange(self, requests: Mapping[int, Request]) -> dict[int, Response]:
        """Send the requests at the same time, and wait for all responses. Raises AttemptError."""

        async def send(broker_id: int, earlier_partitions: int) -> Response:
            # Encoding the partitions of all brokers in one step would block the event loop.
            for _ in range(earlier_partitions // _ENCODED_PER_STEP):
                await asyncio.sleep(0)
            return await self._links.send(broker_id, requests[broker_id])

        sent = map(
            send, requests, accumulate((len(request.assigned) for request in requests.values()), initial=0)
        )
        responses = dict(zip(requests, await asyncio.gather(*sent), strict=True))
        for broker_id, response in responses.items():
            if response.error:
                raise AttemptError(f"broker {broker_id} failed, because {response.error}")
        for response in responses.values():
            self._omit(response.uncovered)
        return responses

    def _omit(self, reasons: Mapping[PartitionId, str]) -> None:
        """Leave partitions uncovered. Raises AttemptError if the point needs one of them."""
        self.uncovered = {**reasons, **self.uncovered} if reasons else self.uncovered
        internal = {key: reason for key, reason in reasons.items() if self._is_internal(key[0])}
        if internal:
            raise AttemptError(self.describe(internal)[0])
        if self._may_omit is not None:
            may_omit = self._may_omit
            lost = self.describe(
                {
                    key: reason
                    for key, reason in reasons.items()
                    if key not in may_omit and reason != FOLLOWING
                }
            )
            if lost:
                raise CoverageError(lost[0])

    def _is_internal(self, topic_id: UUID) -> bool:
        return topic_id in self.topics and self.topics[topic_id].name in INTERNAL_TOPICS

    def describe(self, reasons: Mapping[PartitionId, str]) -> list[str]:
        """Return one text for each reason, with its partitions. Deleted topics and those that opted out are left out."""
        names: dict[str, list[tuple[str, int]]] = {}
        for (topic_id, index), reason in reasons.items():
            if topic_id in self.topics and reason != OPTED_OUT:
                names.setdefault(reason, []).append((self.topics[topic_id].name, index))
        return [describe(reason, partitions) for reason, partitions in names.items()]
