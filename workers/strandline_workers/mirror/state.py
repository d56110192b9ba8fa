"""The state that a running copier keeps in memory about its topics and partitions.

The copier's work is divided into *steps*, which copy records, copy group offsets, promote topics and so on. The steps
run concurrently on one event loop, and share one `Mirror`, which has `Topic`s, which have `Partition`s.

The copier has no disk, so a new copier rebuilds this state from the two clusters. What the clusters do not show is in
each partition's *checkpoint*, which the copier commits as a group offset in the target.

A target topic *follows* its source until it is *promoted*, which ends the copying and opens the topic to producers. A
*topic copy* (`strandline topics copy`) is a mirror of one topic that stops at fixed offsets and may have another name.

A field that ends with `_at` is a time on the monotonic clock, in seconds. A field that ends with `_ms` is a time on the
wall clock.
"""

import asyncio
import logging
import math
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from strandline_broker.seams.clock import Clock
from strandline_client.kafka.cluster import Cluster, TopicInfo
from strandline_client.kafka.model import Key, Setting
from strandline_client.kafka.requests.groups import Committed, commit_offsets
from strandline_client.reading.history import INCOMPLETE_MS, may_lack_tombstones
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.settings.mirroring import MIRROR_SOURCE, checkpoint_group
from strandline_protocol.append_mirrored import MirroredAppend
from strandline_protocol.primitives import Buffer
from strandline_workers.mirror import checkpoint, rules
from strandline_workers.mirror.checkpoint import Checkpoint
from strandline_workers.mirror.spec import MirrorSpec, Selector, selects
from strandline_workers.mirror.status import UNAVAILABLE, Problem, Reason

logger = logging.getLogger(__package__)

_GRACE_S: Final = 5.0
"""A problem that an ordinary failover causes is reported only after this time."""
# After a failure, the delay doubles from the first value up to the second. A problem that is unlikely to end soon waits
# for the third.
_FIRST_RETRY_S: Final = 0.1
_MAX_RETRY_S: Final = 2.0
_STALLED_RETRY_S: Final = 10.0


@dataclass
class TrackedProblem:
    """The current problem of an operation that is retried, and how long the operation has been failing."""

    problem: Problem | None = None
    since: float = 0.0
    """When the current series of failures began, on the monotonic clock. Meaningless while there is no problem."""

    def set(self, problem: Problem | None, now: float) -> None:
        """Replace the problem. `since` stays while one problem follows another."""
        if self.problem is None:
            self.since = now
        self.problem = problem

    def lasting(self, now: float) -> Problem | None:
        """Return the problem if it should be reported to the user, or None.

        A failover makes a cluster unavailable for a moment, and stale metadata can make a topic look deleted. These
        problems are reported only after `_GRACE_S`. All others are reported at once.
        """
        may_pass = self.problem is not None and self.problem.reason in (*UNAVAILABLE, Reason.SOURCE_DELETED)
        return None if may_pass and now < self.since + _GRACE_S else self.problem


class Goal(NamedTuple):
    """An end offset of the source, and when the source reported it.

    Once the target has reached `end`, it has every record that the source had at `observed_ms`.
    """

    end: int
    observed_ms: int


@dataclass(eq=False)
class Partition:
    """The progress of one partition.

    A partition alternates between two states:

        unverified --(`resume` finds that the source's log continues the target's)--> verified
        verified   --(any failure, or an election in the source)--> unverified

    Records are fetched and appended only while the partition is verified, which means that `verified_epoch` is set. At
    most one task works on a partition at a time, and `busy` is set meanwhile.
    """

    topic: Topic = field(repr=False)
    index: int
    backoff: Backoff = field(repr=False)
    state: Checkpoint = Checkpoint()  # noqa: RUF009 - immutable
    """The current checkpoint, which the next `Mirror.save` commits."""
    saved: Checkpoint | None = None
    """The checkpoint that this copier last committed or loaded, or None if there is none."""
    record: Checkpoint | None = None
    """The partition's entry in `PROMOTIONS_GROUP`, or None. It holds a request to promote the topic, or the final
    checkpoint that a promotion has written.
    """
    copied: int | None = None
    """The target's high watermark."""
    stable: int | None = None
    """The target's last stable offset."""
    target_start: int = 0
    """The target's log start offset."""
    source_start: int = 0
    """The source's first readable offset."""
    deleted_below: int = 0
    """The log start offset in the source's last fetch response. The source has deliberately deleted the records below
    it. `source_start` can be higher, because it also skips records that the source has lost.
    """
    empty_until: int = 0
    """The source has only batches without records from `copied` to this offset. They are not copied individually,
    because the next append covers their offsets with a single empty batch.
    """
    source_stable: int | None = None
    """The source's last stable offset."""
    latest_source_end: int | None = None
    """The source's last known end offset. Unlike `state.source_end`, it is still updated after the promotion, which
    reveals producers that continue to write to the source.
    """
    verified_epoch: int | None = None
    """The source's leader epoch during the verification, or None while the partition is unverified. Fetch requests
    carry this epoch, so they fail after an election, and the partition is verified again.
    """
    continued_at: float = -math.inf
    """When the partition was last verified or fetched."""
    busy: bool = False
    """Whether a task is verifying, fetching or appending."""
    appending: bool = False
    """Whether fetched batches are on their way to the target. A promotion waits for them."""
    due_at: float = 0.0
    """The earliest time for the next verification or fetch."""
    served_at: float = 0.0
    """When a fetch last returned records. The partition that has waited longest comes first in the next fetch."""
    tracked: TrackedProblem = field(default_factory=TrackedProblem)
    """The problem of the last attempt. Unlike `state.problem`, it may be an unavailable cluster, and is not stored."""
    changed_at: float = math.inf
    """When a response first reported `latest_source_end`. The source has been idle from then until `confirmed_at`."""
    confirmed_at: float = -math.inf
    """When the last request that returned this end offset was sent."""
    goal: Goal | None = None
    """The next end offset to reach, or None between two goals. A busy source is always ahead, so progress in time is
    measured against this fixed offset. Reaching it advances `state.complete_ms`.
    """

    @property
    def source_key(self) -> Key:
        """The partition in the source."""
        return self.topic.source_name, self.index

    @property
    def key(self) -> Key:
        """The partition in the target."""
        return self.topic.name, self.index

    @property
    def name(self) -> str:
        """The name in messages."""
        return f"{self.topic.name}-{self.index}"

    @property
    def is_complete(self) -> bool:
        """Whether a topic copy has reached its end."""
        return self.state.cut is not None and self.copied is not None and self.copied >= self.state.cut

    def to_append(self, expected_end: int, log_start: int = 0, records: Buffer = b"") -> MirroredAppend:
        """Return this partition's part of an AppendMirrored request."""
        assert self.topic.target is not None
        return MirroredAppend(
            self.topic.target.id, self.index, self.topic.follows, expected_end, log_start, records
        )

    def observe_source(self, end: int, sent_at: float, clock: Clock) -> None:
        """Record the source's end offset, as returned by a request that was sent at `sent_at`.

        Until a promotion begins its last steps, this also updates the checkpoint, and sets a new goal if there is none.
        """
        if sent_at < self.confirmed_at:
            return  # The response to a later request has already arrived.
        now = clock.monotonic()
        if end != self.latest_source_end:
            self.changed_at = now
        self.latest_source_end, self.confirmed_at = end, sent_at
        if self.topic.promoted or self.topic.frozen:
            return
        # Convert `sent_at` to the wall clock. The offset is certain to include only records from before the request.
        sent_ms = clock.now_ms() - round((now - sent_at) * 1000)
        changed_ms = self.state.changed_ms if end == self.state.source_end else sent_ms
        self.state = self.state._replace(source_end=end, observed_ms=sent_ms, changed_ms=changed_ms)
        if self.goal is None:
            self.goal = Goal(end, sent_ms)
        self._note_catch_up()

    def observe_target(self, copied: int, stable: int, start: int) -> None:
        """Record the target's offsets."""
        self.copied, self.stable, self.target_start = copied, stable, start
        if not self.topic.promoted:
            self.state = self.state._replace(offset=copied)
            self._note_catch_up()

    def _note_catch_up(self) -> None:
        """If the copy has reached its goal, record that the target has everything that the source had at that time."""
        if self.verified_epoch is None or self.goal is None:
            return
        if self.copied is None or self.copied < self.goal.end:
            return
        first_offset = self.copied if self.state.first_offset is None else self.state.first_offset
        self.state = self.state._replace(complete_ms=self.goal.observed_ms, first_offset=first_offset)
        self.goal = None

    def succeed(self, due_at: float) -> None:
        """Clear the problem and the backoff after progress or an empty fetch. The next attempt is due at `due_at`."""
        self.backoff.reset()
        self.due_at = due_at
        self.tracked.problem = None
        if self.state.problem is not None:
            self.state = self.state._replace(problem=None)

    def fail(self, problem: Problem | None, now: float) -> None:
        """Mark the partition as unverified, and schedule the next verification with a backoff.

        `problem` is None if there is nothing to report. Otherwise it also goes into the checkpoint, so that it survives
        a restart, unless it is only an unavailable cluster.
        """
        self.verified_epoch = None
        self.tracked.set(problem, now)
        self.due_at = now + self.backoff.next_s()
        if problem is None:
            return
        stored = self.state.problem
        if stored is not None and stored.reason is Reason.ACCESS_DENIED:
            # The permission may have been granted. Otherwise, the denial returns when both clusters respond.
            self.state = self.state._replace(problem=None)
        if problem.reason in UNAVAILABLE:
            return
        # Another problem must not replace the evidence that the source's history has changed.
        if stored is None or stored.reason not in rules.CHANGED_HISTORY:
            self.state = self.state._replace(problem=problem)
        # A permission may be granted and damage may be repaired at any moment, so these two keep the short backoff.
        if problem.reason not in (Reason.ACCESS_DENIED, Reason.SOURCE_DAMAGED):
            self.due_at = now + _STALLED_RETRY_S


@dataclass(eq=False)
class Topic:
    """One topic. A new object replaces it if the target topic is created again."""

    source_name: str
    name: str
    """The name in the target. It differs from `source_name` only for a topic copy."""
    target: TopicInfo | None
    """The target topic, or None if it does not exist."""
    source: TopicInfo | None = None
    """The source topic, if it is the one that the target follows or will follow."""
    origin: str = ""
    """The identity of the source's current topic of this name, as `<cluster id>/<topic id>`, or an empty string if
    there is none. It differs from `follows` if the source topic was created again.
    """
    source_settings: Mapping[str, Setting] | None = None
    """The source topic's effective settings, or None until they are read."""
    target_settings: Mapping[str, Setting] | None = None
    """The target topic's effective settings, or None until they are read."""
    settings: Mapping[str, str] = field(default_factory=dict)
    """The settings that the target should have."""
    settings_changed_at: float = -math.inf
    """When this copier last saw `settings` change."""
    removed_settings: Mapping[str, str] = field(default_factory=dict)
    """Settings that the source has removed while this copier ran, and that the target must still remove. Each has its
    last copied value, so that the copier can recognize and keep a value that a user has set in the target.
    """
    differences: list[str] = field(default_factory=list)
    """How the target differs from the source, in sentences, as of the last periodic comparison."""
    accepted: Mapping[str, str] = field(default_factory=dict)
    """The last change of the retention settings that the target has accepted, at `accepted_at`. A tenant's limit can
    silently override such a change, which the copier detects when the same change is still needed later.
    """
    accepted_at: float = 0.0
    partitions: list[Partition] = field(default_factory=list)
    """Empty until the checkpoints are loaded. It includes partitions that only the source has."""
    has_acls: bool = False
    """Whether the ACLs were copied after the source topic was found. The target topic is not created earlier."""
    promoted: bool = False
    frozen: bool = False
    """Set during the last steps of a promotion. Nothing is appended meanwhile."""
    mismatch: TrackedProblem = field(default_factory=TrackedProblem)
    """Why the two topics do not belong together. Nothing is copied while there is such a problem."""
    step_problems: dict[str, TrackedProblem] = field(default_factory=dict)
    """Failures of requests, by the step that sends them."""
    saving: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while the checkpoints are committed, so that an older commit cannot overwrite a newer one."""

    @property
    def follows(self) -> str:
        """The identity of the source topic that the target topic copies, from its setting `mirror.source`.

        It is an empty string if the target topic is missing, is not a mirror, or has not been described yet.
        """
        setting = (self.target_settings or {}).get(MIRROR_SOURCE)
        return setting.value if setting else ""

    @property
    def existing(self) -> list[Partition]:
        """The partitions that the target has."""
        return self.partitions[: len(self.target.leaders)] if self.target else []

    @property
    def is_following(self) -> bool:
        """Whether the target topic is a mirror that is not promoted, and its checkpoints are loaded."""
        return bool(self.partitions) and not self.promoted

    @property
    def is_deleted_after_promotion(self) -> bool:
        """Whether a user has deleted the promoted target topic. The copier does not create it again."""
        return self.promoted and self.target is None

    def want_settings(self, settings: Mapping[str, str], now: float) -> None:
        """Replace the settings that the target should have, and remember those that the source has removed."""
        if self.settings and settings != self.settings:
            self.settings_changed_at = now
        earlier = {**self.removed_settings, **self.settings}
        self.removed_settings = {name: value for name, value in earlier.items() if name not in settings}
        self.settings = settings

    def note(self, step: str, problem: Problem | None, now: float) -> None:
        """Record the problem that a step had with this topic, or clear it if `problem` is None."""
        self.step_problems.setdefault(step, TrackedProblem()).set(problem, now)

    def mark_incomplete(self, now_ms: int) -> None:
        """Flag the partitions that are so far behind that they may have missed a tombstone.

        The flag is `INCOMPLETE_MS` in the checkpoint, and it stays until the partition catches up. The check uses the
        target's `delete.retention.ms`, which is the value that a copier last saw in the source. The source may have a
        higher value by now, but raising it brings no tombstone back.
        """
        settings = {name: setting.value for name, setting in (self.target_settings or {}).items()}
        for partition in self.partitions:
            complete_ms = partition.state.complete_ms
            if complete_ms is not None and may_lack_tombstones(complete_ms, now_ms, settings):
                partition.state = partition.state._replace(complete_ms=INCOMPLETE_MS)


@dataclass(eq=False)
class Mirror:
    """The state that the parts of a copier share."""

    spec: MirrorSpec
    source: Cluster
    target: Cluster
    clock: Clock
    topics: dict[str, Topic] = field(default_factory=dict)
    """By the name in the source."""
    step_problems: dict[str, TrackedProblem] = field(default_factory=dict)
    """Problems of no single topic, by the step that found them."""
    attempted: set[str] = field(default_factory=set)
    """The steps that have run at least once, with or without success."""
    work: asyncio.Event = field(default_factory=asyncio.Event)
    """Wakes the loop that copies records. That loop clears the event, starts all work that is due, and waits for the
    event with a timeout. Other code sets the event when a partition may have become ready, as when a task finishes or a
    topic is found.
    """
    copied_bytes: int = 0
    throttled_until: dict[int, float] = field(default_factory=dict)
    """By target broker, the monotonic time before which it must get no records, because of a quota or a filling disk. An
    entry stays until an append after that time is not throttled.
    """
    only: Collection[str] | None = None
    """The names of the topics that this copier handles, or None for all selected topics. The creation, records and
    checkpoints of other topics are left to another copier.
    """
    promoted_names: set[str] = field(default_factory=set)
    """The topics that are known to be promoted. If a user deletes one, the target loses all evidence of the promotion,
    and only this set prevents a new copy.
    """
    promoted_by_target: dict[str, set[str]] = field(default_factory=dict)
    """Earlier promotions by cluster id. The target's entry moves to `promoted_names` as soon as its id is known."""

    def note(self, step: str, problem: Problem | None) -> None:
        """Record that a step has run, with the problem that it had, or with None if it succeeded."""
        self.step_problems.setdefault(step, TrackedProblem()).set(problem, self.clock.monotonic())
        self.attempted.add(step)

    def note_throttle(self, broker: int, throttle_s: float) -> None:
        """Record the throttle in a target broker's response to an append. It never shortens an earlier one."""
        now = self.clock.monotonic()
        ends_at = max(now + throttle_s, self.throttled_until.pop(broker, now))
        if ends_at > now:
            self.throttled_until[broker] = ends_at

    def problem(self, step: str) -> Problem | None:
        """Return the current problem of a step."""
        return self.step_problems[step].problem if step in self.step_problems else None

    def selects(self, name: str) -> bool:
        """Return whether the spec selects a source topic. A prefix does not select names that begin with `__`."""
        if name.startswith("__"):
            return selects([selector for selector in self.spec.topics if not selector.is_prefix], name)
        return selects(self.spec.topics, name)

    @property
    def source_id(self) -> str | None:
        """The id by which `mirror.source` names the source cluster, or None until that cluster has responded."""
        if self.source.id is not None and self.spec.copy is not None and self.spec.copy.restored_id:
            return self.spec.copy.restored_id
        return self.source.id

    def target_name(self, name: str) -> str:
        """Return the name of a source topic in the target."""
        return self.spec.copy.name if self.spec.copy else name

    def handled(self) -> list[Topic]:
        """Return the topics that this copier works on."""
        return [topic for topic in self.topics.values() if self.only is None or topic.name in self.only]

    def new_partition(self, topic: Topic, index: int) -> Partition:
        """Return the initial state of a partition."""
        backoff = Backoff(self.source.connections.rng, first_s=_FIRST_RETRY_S, cap_s=_MAX_RETRY_S)
        return Partition(topic, index, backoff)

    def following(self) -> Iterator[Topic]:
        """Yield the topics that are mirrored and not promoted."""
        return (topic for topic in self.handled() if topic.is_following)

    def request(self, topic: Topic) -> Selector | None:
        """Return the selector that requests the promotion of a topic, or None if no promotion is requested.

        A request comes from the spec, or from `strandline mirror promote`, which stores it in the target.
        """
        if self.spec.copy is not None:
            return Selector(topic.source_name) if self.spec.promote else None
        stored = topic.partitions[0].record if topic.partitions else None
        requests = [selector for selector in self.spec.promote if selector.matches(topic.name)]
        if stored is not None and stored.request is not None:
            requests.append(stored.request)
        # A forced request takes precedence.
        return max(requests, key=lambda selector: selector.force, default=None)

    def may_append(self, topic: Topic) -> bool:
        """Return whether the copier may append records to a topic.

        Appending stops during the last steps of a promotion. It also stops as soon as a forced promotion is requested,
        because another copier may already be storing the final end offsets. A chunk can also outlive its topic's selection.
        """
        if self.topics.get(topic.source_name) is not topic:
            return False
        request = self.request(topic)
        is_forced = request is not None and request.force
        return not (topic.frozen or topic.promoted or is_forced)

    async def store(self, group: str, entries: Mapping[Partition, Checkpoint]) -> None:
        """Commit checkpoints to a group of the target. Raises RequestError."""
        now_ms = self.clock.now_ms()
        offsets = {}
        for partition, entry in entries.items():
            if partition.topic.target is not None:
                metadata = checkpoint.encode(entry._replace(saved_ms=now_ms), partition.topic.target.id_text)
                offsets[partition.key] = Committed(entry.offset, metadata)
        await commit_offsets(self.target, group, offsets)

    async def save(self, topic: Topic) -> None:
        """Commit the checkpoints of all partitions of a topic. Raises RequestError."""
        async with topic.saving:
            now_ms = self.clock.now_ms()
            entries = {partition: partition.state._replace(saved_ms=now_ms) for partition in topic.existing}
            await self.store(checkpoint_group(topic.name), entries)
            for partition, entry in entries.items():
                partition.saved = entry


def read_checkpoint(offsets: Mapping[Key, Committed], topic: Topic, index: int) -> Checkpoint | None:
    """Return a partition's checkpoint from the offsets of a group."""
    committed = offsets.get((topic.name, index))
    if committed is None or topic.target is None:
        return None
    return checkpoint.decode(committed.offset, committed.metadata, topic.target.id_text)
