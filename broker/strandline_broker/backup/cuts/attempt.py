"""Runs the steps that take one cut, on the broker that coordinates the restore points and tails (the *writer*).

An attempt assigns each partition to its leader, and sends the steps that `participant` describes to all leaders. It
waits for every response before the next step. It also confirms that no leader was replaced meanwhile.

A partition is *uncovered* if the cut has no consistent state of it, for example because it is offline. If it belongs to
an internal topic, the attempt fails with `AttemptError`. For other partitions, the subclasses for points and tails decide.
"""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Mapping
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.cuts.messages import (
    AttemptError,
    Coverage,
    Failed,
    Outcome,
    PartStored,
    Released,
    Request,
    Response,
    Step,
    Uploading,
)
from strandline_broker.txn.written_topics import WrittenTopics, merged
from strandline_cluster.bucket.flush import describe, is_opted_out
from strandline_cluster.model import NO_LEADER, PARTITION_SET, SLICE_SIZE, PartitionSet
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.settings.mirroring import is_following
from strandline_cluster.views.lazy_partitions import in_steps
from strandline_tiered.formats.restore_point import PartitionId, PointTopic
from strandline_tiered.formats.uncovered import OFFLINE, Uncovered

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator
    from uuid import UUID

    from strandline_broker.backup.cuts.links import Links
    from strandline_cluster.views.view import ClusterView
    from strandline_tiered.formats.keys import PointName
    from strandline_tiered.formats.log_ends import LogEnd

    # By topic id and slice index.
    _Slices = dict[PartitionId, PartitionSet]

LIST_TIMEOUT_S = 10.0
ON_PURPOSE = frozenset((Uncovered.OPTED_OUT, Uncovered.FOLLOWING))
"""A partition that is uncovered for one of these reasons does not lag.

A topic that a mirror is filling is left out, because a restore aborts open transactions that its source may still commit.
"""
# Partitions that are encoded into requests before other tasks get a turn.
_ENCODED_PER_STEP = 1_000


class BlockedDeletionError(AttemptError):
    """The attempt was abandoned, so that a DeleteRecords request on a frozen partition does not time out."""


class _Role(NamedTuple):
    """The facts about a partition that must not change during an attempt."""

    leader: int
    leader_epoch: int
    excluded: str
    """Why the partition's topic is left out on purpose, or an empty string."""


class _Assigned(Mapping[PartitionId, int]):
    """The leader epoch of each partition that one broker must cover.

    A plain dict would keep a key tuple for every partition, which the garbage collector would have to scan. This mapping
    nests the epochs by topic instead.
    """

    def __init__(self) -> None:
        self._topics: dict[UUID, dict[int, int]] = {}

    def add(self, key: PartitionId, leader_epoch: int) -> None:
        topic_id, index = key
        self._topics.setdefault(topic_id, {})[index] = leader_epoch

    def __getitem__(self, key: PartitionId) -> int:
        topic_id, index = key
        return self._topics[topic_id][index]

    def __iter__(self) -> Iterator[PartitionId]:
        return ((topic_id, index) for topic_id, epochs in self._topics.items() for index in epochs)

    def __len__(self) -> int:
        return sum(map(len, self._topics.values()))


class CutAttempt(ABC):
    """One attempt. It reads the view when it is created. Call `cut` and then `collect`, each once.

    Both raise AttemptError, after they have told the brokers to abandon the attempt. After `collect`, each broker in
    `brokers` has stored its part in the bucket. The caller then stores the point or tail itself, with `topics`, `ends`
    and `uncovered`, which maps each uncovered partition to the reason.
    """

    def __init__(
        self,
        name: PointName,
        links: Links,
        view: ClusterView,
        known_topics: Mapping[UUID, PointTopic],
        *,
        yields_to_deletion: bool,
        on_uploading: Callable[[], None],
    ) -> None:
        """`known_topics` must be in the result even if their PartitionSets have vanished (invariant 5).

        With `yields_to_deletion`, `collect` raises BlockedDeletionError if a DeleteRecords request is blocked.
        `on_uploading` is called about once a second while brokers upload. It may raise AttemptError to end the attempt.
        """
        self.name = name
        self._links = links
        self._view = view
        self._yields_to_deletion = yields_to_deletion
        self._on_uploading = on_uploading
        self.topics = dict(known_topics)
        self.uncovered: dict[PartitionId, str] = {}
        self._reported_ends: dict[PartitionId, LogEnd] = {}
        self.names = {topic_id: topic.name for topic_id, topic in known_topics.items()}
        """The names of all topics that the attempt has seen and that are not purged, including the deleted ones."""
        self._slices = self._capture_view()
        self.written = WrittenTopics()
        """After `cut`, the topics that transactions have written."""
        self.brokers: tuple[int, ...] = ()

    @abstractmethod
    def _prepare_request(self, assigned: Mapping[PartitionId, int]) -> Request:
        """Return the first step for a broker with these partitions. Raises AttemptError."""

    @abstractmethod
    def _check_uncovered(self, reasons: Mapping[PartitionId, str]) -> None:
        """Raise AttemptError if one of these partitions must be covered."""

    @abstractmethod
    def _note_response(self, broker_id: int, response: Response) -> None:
        """Keep what a response adds to the point or tail. This is also called if the step has failed on any broker."""

    def _reason_to_skip(self, key: PartitionId) -> str:
        """Return why a partition that has a leader cannot be covered, or an empty string."""
        return ""

    def lag_reasons(self) -> dict[PartitionId, str]:
        """Return the uncovered partitions that are not left out on purpose."""
        return {
            (topic_id, index): reason
            for (topic_id, index), reason in self.uncovered.items()
            if reason not in ON_PURPOSE and topic_id in self.names
        }

    @property
    def ends(self) -> dict[PartitionId, LogEnd]:
        """The ends of the covered partitions, if the brokers were asked for them."""
        if not self.uncovered:
            return self._reported_ends
        return {key: end for key, end in self._reported_ends.items() if key not in self.uncovered}

    async def cut(self) -> None:
        """Run the steps from Prepare to Release."""
        async with self._abandoning():
            await self._prepare()
            for step in (Step.HOLD, Step.OFFSETS, Step.CUT):
                await self._send_step(step, self.brokers)
            outcomes = await self._send_step(Step.RELEASE, self.brokers)
            self.written = merged(map(_written_topics, outcomes.values()))
            self._check_uncovered(self.uncovered)

    async def collect(self) -> None:
        """Confirm the leaders, and have the brokers store their parts."""
        async with self._abandoning():
            await self._verify()
            await self._collect()

    @contextlib.asynccontextmanager
    async def _abandoning(self) -> AsyncIterator[None]:
        """Tell the brokers to abandon the attempt if the block raises AttemptError."""
        try:
            yield
        except AttemptError:
            request = Request(Step.ABANDON, self.name)
            responses = await asyncio.gather(
                *(self._links.send(broker_id, request) for broker_id in self.brokers)
            )
            for broker_id, response in zip(self.brokers, responses, strict=True):
                self._note_response(broker_id, response)
            raise

    def _exclusion_of(self, part: PartitionSet) -> str:
        """Return why a slice's topic is left out on purpose, or an empty string if it is not."""
        if part.topic_name not in INTERNAL_TOPICS and is_opted_out(part.config):
            return Uncovered.OPTED_OUT
        return Uncovered.FOLLOWING if is_following(part.config) else ""

    def _roles(self, part: PartitionSet | None) -> dict[PartitionId, _Role]:
        """Return the role of each partition in a slice. A missing slice has no partitions."""
        if part is None:
            return {}
        excluded = self._exclusion_of(part)
        return {
            (part.topic_id, index): _Role(state.leader, state.leader_epoch, excluded)
            for index, state in enumerate(part.partitions, part.first_partition)
        }

    def _capture_view(self) -> _Slices:
        """Bring `topics` up to date with the view, and return the view's current slices.

        Deleted topics are removed from `topics`. Slices are immutable, so the caller can iterate over the result across
        awaits while the view changes.
        """
        view = self._view
        for topic in view.topics.values():
            known = self.topics.get(topic.topic_id, PointTopic("", 0))
            self.topics[topic.topic_id] = PointTopic(
                topic.topic_name, max(topic.partition_count, known.partitions)
            )
        for topic in (*view.topics.values(), *view.hidden_topics.values()):
            self.names[topic.topic_id] = topic.topic_name
        for topic_id in self.names.keys() & view.purged_ids:
            del self.names[topic_id]
        for topic_id in self.topics.keys() & (view.hidden_topics.keys() | view.purged_ids):
            del self.topics[topic_id]
        return {
            (part.topic_id, part.slice_index): part
            for part in view.partition_sets()
            if part.topic_id not in view.purged_ids
        }

    def _partitions_without_slice(self) -> Iterator[PartitionId]:
        """Yield the partitions of the cut's topics that no slice has."""
        for topic_id, topic in self.topics.items():
            for first in range(0, topic.partitions, SLICE_SIZE):
                part = self._slices.get((topic_id, first // SLICE_SIZE))
                present = len(part.partitions) if part is not None else 0
                for index in range(first + present, min(first + SLICE_SIZE, topic.partitions)):
                    yield topic_id, index

    async def _prepare(self) -> None:
        """Assign each partition to its leader, set `brokers` to those leaders, and send them Prepare."""
        assigned: dict[int, _Assigned] = defaultdict(_Assigned)
        omitted = dict.fromkeys(self._partitions_without_slice(), "its PartitionSet is missing")
        async for part in in_steps(self._slices.values()):
            for key, role in self._roles(part).items():
                # This lookup creates the leader's entry even if no partition gets assigned to it, and that is intended. A
                # topic that opted out may still have older objects, which its leader can delete only after it has received
                # a Prepare.
                leaders_partitions = assigned[role.leader]
                if role.excluded:
                    omitted[key] = role.excluded
                elif role.leader == NO_LEADER:
                    omitted[key] = OFFLINE
                elif reason := self._reason_to_skip(key):
                    omitted[key] = reason
                else:
                    leaders_partitions.add(key, role.leader_epoch)
        assigned.pop(NO_LEADER, None)
        self.brokers = tuple(sorted(assigned))
        self._leave_uncovered(omitted)
        await self._exchange(
            {broker_id: self._prepare_request(assigned[broker_id]) for broker_id in self.brokers}
        )

    async def _verify(self) -> None:
        """Leave uncovered the partitions that changed their leader or were created during the attempt.

        A deposed leader may not know of its successor, and would have cut a log that lacks the newest records. The view
        may lag as well, so it is first refreshed with a consistent list from the cluster store. Raises AttemptError.
        """
        try:
            async with asyncio.timeout(LIST_TIMEOUT_S + self._view.list_allowance_s):
                is_fresh = await self._view.refresh(PARTITION_SET)
        except TimeoutError:
            is_fresh = False
        if not is_fresh:
            raise AttemptError("the PartitionSets cannot be listed")
        current = self._capture_view()
        changed = await self._changed_partitions(current)
        new = await self._new_partitions(current)
        self._leave_uncovered(changed | new)

    async def _changed_partitions(self, current: _Slices) -> dict[PartitionId, str]:
        """Return the partitions whose role differs from the one at the start of the attempt, with the reason."""
        changed: dict[PartitionId, str] = {}
        replaced_slices = (part for key, part in self._slices.items() if current.get(key) is not part)
        async for part in in_steps(replaced_slices):
            current_roles = self._roles(current.get((part.topic_id, part.slice_index)))
            for key, role in self._roles(part).items():
                if current_roles.get(key) != role:
                    changed[key] = Uncovered.LEADER_CHANGED
        return changed

    async def _new_partitions(self, current: _Slices) -> dict[PartitionId, str]:
        """Return the partitions that were created during the attempt, with the reason."""
        new: dict[PartitionId, str] = {}
        new_slices = (part for key, part in current.items() if self._slices.get(key) is not part)
        async for part in in_steps(new_slices):
            former = self._slices.get((part.topic_id, part.slice_index))
            former_count = len(former.partitions) if former is not None else 0
            for key, role in islice(self._roles(part).items(), former_count, None):
                new[key] = role.excluded or Uncovered.JUST_CREATED
        return new

    async def _collect(self) -> None:
        """Repeat Collect until every broker has stored its part. Raises AttemptError."""
        pending: Collection[int] = self.brokers
        while pending:
            outcomes = await self._send_step(Step.COLLECT, pending)
            pending = []
            for broker_id, outcome in outcomes.items():
                if isinstance(outcome, PartStored):
                    self._reported_ends.update(outcome.ends)
                    continue
                assert isinstance(outcome, Uploading), "Collect has no other outcome"
                if outcome.blocks_deletion and self._yields_to_deletion:
                    raise BlockedDeletionError(f"it blocks a DeleteRecords request on broker {broker_id}")
                pending.append(broker_id)
            if pending:
                self._on_uploading()

    async def _send_step(self, step: Step, brokers: Iterable[int]) -> dict[int, Outcome]:
        return await self._exchange(dict.fromkeys(brokers, Request(step, self.name)))

    async def _exchange(self, requests: Mapping[int, Request]) -> dict[int, Outcome]:
        """Send each broker its request concurrently, and return the outcomes by broker id.

        The partitions that an outcome reports as uncovered are added to `uncovered`. Raises AttemptError if a broker
        fails, or if the cut needs one of those partitions.
        """

        async def send(broker_id: int, earlier_partitions: int) -> Response:
            # Encoding the requests of all brokers in one iteration would block the event loop. Each request therefore
            # yields to the loop in proportion to the partitions in the requests before it.
            for _ in range(earlier_partitions // _ENCODED_PER_STEP):
                await asyncio.sleep(0)
            return await self._links.send(broker_id, requests[broker_id])

        sends = []
        earlier_partitions = 0
        for broker_id, request in requests.items():
            sends.append(send(broker_id, earlier_partitions))
            earlier_partitions += len(request.assigned)
        responses = dict(zip(requests, await asyncio.gather(*sends), strict=True))
        for broker_id, response in responses.items():
            self._note_response(broker_id, response)
        outcomes = {broker_id: response.outcome for broker_id, response in responses.items()}
        self._check_outcomes(outcomes)
        return outcomes

    def _check_outcomes(self, outcomes: Mapping[int, Outcome]) -> None:
        for broker_id, outcome in outcomes.items():
            if isinstance(outcome, Failed):
                raise AttemptError(f"broker {broker_id} failed, because {outcome.reason}")
        for outcome in outcomes.values():
            if isinstance(outcome, Coverage):
                # Each outcome of Collect repeats the partitions of the earlier ones.
                self._leave_uncovered(
                    {key: reason for key, reason in outcome.uncovered.items() if key not in self.uncovered}
                )

    def _leave_uncovered(self, reasons: Mapping[PartitionId, str]) -> None:
        """Leave partitions uncovered. Raises AttemptError if the cut needs one of them."""
        if not reasons:
            return
        self.uncovered = {**reasons, **self.uncovered}  # a partition keeps its first reason
        internal = {key: reason for key, reason in reasons.items() if self._is_internal(key)}
        if internal:
            raise AttemptError(self.describe(internal)[0])
        self._check_uncovered(reasons)

    def _is_internal(self, key: PartitionId) -> bool:
        topic_id, _ = key
        return topic_id in self.topics and self.topics[topic_id].name in INTERNAL_TOPICS

    def needs_topic(self, topic_id: UUID) -> bool:
        """Return whether a topic belongs to the cut and still exists.

        A topic that is deleted during the uploads stays in `topics`, so that a restore reports the deletion. Its brokers
        report a change of leader, which must not postpone the cut.
        """
        is_deleted = topic_id in self._view.hidden_topics or topic_id in self._view.purged_ids
        return topic_id in self.topics and not is_deleted

    def describe(self, reasons: Mapping[PartitionId, str]) -> list[str]:
        """Return one text for each reason, with its partitions. Deleted topics and those that opted out are left out."""
        names: dict[str, list[tuple[str, int]]] = {}
        for (topic_id, index), reason in reasons.items():
            if reason != Uncovered.OPTED_OUT and self.needs_topic(topic_id):
                names.setdefault(reason, []).append((self.topics[topic_id].name, index))
        return [describe(reason, partitions) for reason, partitions in names.items()]


def _written_topics(outcome: Outcome) -> WrittenTopics:
    assert isinstance(outcome, Released), "Release has no other outcome"
    return outcome.written
