"""What a running copier knows about its topics and partitions. A new copier rebuilds it from the two clusters.

A `Mirror` has `Topic`s, which have `Partition`s. The copier's *steps* (records, groups, ACLs, promotions and others) run
side by side on one event loop, and share these objects. A field that ends with `_at` is a time on the monotonic clock, in
seconds. A field that ends with `_ms` is a time on the wall clock.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from strandline_broker.seams.clock import Clock
from strandline_broker.wire.append_mirrored import MirroredAppend
from strandline_broker.wire.primitives import Buffer
from strandline_cli.mirror import calls, checkpoint, rules
from strandline_cli.mirror.checkpoint import INCOMPLETE_MS, Checkpoint
from strandline_cli.mirror.cluster import Cluster, Key, TopicInfo
from strandline_cli.mirror.spec import MirrorSpec, Selector, selects
from strandline_cli.mirror.status import UNAVAILABLE, Problem, Reason
from strandline_cluster.mirroring import MIRROR_SOURCE, checkpoint_group

logger = logging.getLogger(__package__)

_GRACE_S: Final = 5.0
"""A problem that an ordinary failover causes is reported only after this time."""
_FIRST_RETRY_S: Final = 0.1
_MAX_RETRY_S: Final = 2.0
_STALLED_RETRY_S: Final = 10.0


@dataclass
class TrackedProblem:
    """The current problem of something that is retried."""

    problem: Problem | None = None
    since: float = 0.0

    def set(self, problem: Problem | None, now: float) -> None:
        """Replace the problem. `since` stays while one problem follows another."""
        if self.problem is None:
            self.since = now
        self.problem = problem

    def lasting(self, now: float) -> Problem | None:
        """Return the problem, unless it may be only a failover or stale metadata."""
        may_pass = self.problem is not None and self.problem.reason in (*UNAVAILABLE, Reason.SOURCE_DELETED)
        return None if may_pass and now < self.since + _GRACE_S else self.problem


class Goal(NamedTuple):
    """An end offset that the source had at a time."""

    end: int
    observed_ms: int


@dataclass(eq=False)
class Partition:
    """One partition. At most one task works on it, while `busy` is set.

    It is *verified* after `resume` has found that the source's log continues the target's. Any failure ends that.
    """

    topic: Topic = field(repr=False)
    index: int
    state: Checkpoint = Checkpoint()  # noqa: RUF009 - immutable
    """The next checkpoint."""
    saved: Checkpoint | None = None
    """The checkpoint that the target has."""
    record: Checkpoint | None = None
    """The partition's entry in `PROMOTIONS_GROUP`."""
    copied: int | None = None
    """The target's high watermark."""
    stable: int | None = None
    """The target's last stable offset."""
    target_start: int = 0
    """The target's log start offset."""
    source_start: int = 0
    """The source's first readable offset."""
    deleted_below: int = 0
    """The log start in the source's last fetch response. Unlike `source_start`, it does not pass records that are lost."""
    empty_until: int = 0
    """The source has only empty batches from `copied` to this offset. The next append covers them with one filler."""
    source_stable: int | None = None
    """The source's last stable offset."""
    latest_source_end: int | None = None
    """Unlike `state.source_end`, this continues to change after the promotion."""
    verified_epoch: int | None = None
    """The source's leader epoch during the verification. Fetches name it, so an election ends the verification."""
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
    failures: int = 0
    """The number of failures since the last success. Each one doubles the backoff."""
    tracked: TrackedProblem = field(default_factory=TrackedProblem)
    """The problem of the last attempt. Unlike `state.problem`, it may be an unavailable cluster, and is not stored."""
    changed_at: float = math.inf
    """When the source's current end offset first arrived."""
    confirmed_at: float = -math.inf
    """When the last request that returned this end offset was sent."""
    goal: Goal | None = None
    """A source end offset with its time. Reaching it moves `complete_ms`, even if the source is always ahead."""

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
        """Record an end offset from a request that was sent at `sent_at`."""
        if sent_at < self.confirmed_at:
            return  # The response to a later request has already arrived.
        now = clock.monotonic()
        if end != self.latest_source_end:
            self.changed_at = now
        self.latest_source_end, self.confirmed_at = end, sent_at
        if self.topic.promoted or self.topic.frozen:
            return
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
        """Record progress, or that there is nothing to copy."""
        self.failures = 0
        self.due_at = due_at
        self.tracked.problem = None
        if self.state.problem is not None:
            self.state = self.state._replace(problem=None)

    def fail(self, problem: Problem | None, now: float) -> None:
        """End the verification, and retry later."""
        self.verified_epoch = None
        self.tracked.set(problem, now)
        self.due_at = now + min(_FIRST_RETRY_S * 2 ** min(self.failures, 10), _MAX_RETRY_S)
        self.failures += 1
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
    """The `mirror.source` for the source's current topic of this name."""
    source_settings: Mapping[str, rules.Setting] | None = None
    target_settings: Mapping[str, rules.Setting] | None = None
    settings: Mapping[str, str] = field(default_factory=dict)
    """The settings that the target should have."""
    settings_changed_at: float = -math.inf
    """When this copier last saw `settings` change."""
    removed_settings: Mapping[str, str] = field(default_factory=dict)
    """The last values of settings that the source has removed while this copier ran, until the target has removed them."""
    differences: list[str] = field(default_factory=list)
    """The result of the last periodic comparison."""
    accepted: Mapping[str, str] = field(default_factory=dict)
    """The last change of the retention settings that the target has accepted, at `accepted_at`, until it takes effect."""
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

    @property
    def follows(self) -> str:
        """The `mirror.source` of the target topic, or an empty string."""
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

    def want_settings(self, settings: Mapping[str, str], now: float) -> None:
        """Replace the settings that the target should have."""
        if self.settings and settings != self.settings:
            self.settings_changed_at = now
        earlier = {**self.removed_settings, **self.settings}
        self.removed_settings = {name: value for name, value in earlier.items() if name not in settings}
        self.settings = settings

    def note(self, step: str, problem: Problem | None, now: float) -> None:
        """Record the outcome of a step."""
        self.step_problems.setdefault(step, TrackedProblem()).set(problem, now)

    def mark_incomplete(self, now_ms: int) -> None:
        """Mark the partitions that are further behind than the target's `delete.retention.ms`. Catching up ends that.

        The target has the settings that a copier last saw in the source. A later change brings no tombstone back.
        """
        settings = {name: setting.value for name, setting in (self.target_settings or {}).items()}
        for partition in self.partitions:
            complete_ms = partition.state.complete_ms
            if complete_ms is not None and rules.may_lack_tombstones(complete_ms, now_ms, settings):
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
    """Set when a partition may have become ready for its next step."""
    copied_bytes: int = 0
    only: Collection[str] | None = None
    """If set, the creation, records and checkpoints of other topics are left to another copier."""
    promoted_names: set[str] = field(default_factory=set)
    """The topics that are known to be promoted. Deleting one also deletes its offsets, so the target cannot show that."""

    def note(self, step: str, problem: Problem | None) -> None:
        """Record the outcome of a step."""
        self.step_problems.setdefault(step, TrackedProblem()).set(problem, self.clock.monotonic())
        self.attempted.add(step)

    def problem(self, step: str) -> Problem | None:
        """Return the current problem of a step."""
        return self.step_problems[step].problem if step in self.step_problems else None

    def selects(self, name: str) -> bool:
        """Return whether the spec selects a source topic. A prefix does not select names that begin with `__`."""
        if name.startswith("__"):
            return selects([selector for selector in self.spec.topics if not selector.is_prefix], name)
        return selects(self.spec.topics, name)

    def target_name(self, name: str) -> str:
        """Return the name of a source topic in the target."""
        return self.spec.copy.name if self.spec.copy else name

    def handled(self) -> list[Topic]:
        """Return the topics that this copier works on."""
        return [topic for topic in self.topics.values() if self.only is None or topic.name in self.only]

    def following(self) -> Iterator[Topic]:
        """Yield the topics that are mirrored and not promoted."""
        return (topic for topic in self.handled() if topic.is_following)

    def request(self, topic: Topic) -> Selector | None:
        """Return the request to promote a topic, from the spec or from `strandline mirror promote`."""
        if self.spec.copy is not None:
            return Selector(topic.source_name) if self.spec.promote else None
        stored = topic.partitions[0].record if topic.partitions else None
        requests = [selector for selector in self.spec.promote if selector.matches(topic.name)]
        if stored is not None and stored.request is not None:
            requests.append(stored.request)
        # A forced request takes precedence.
        return max(requests, key=lambda selector: selector.force, default=None)

    def may_append(self, topic: Topic) -> bool:
        """Return whether to copy records. Once `force` is requested, another copier may be storing the final ends."""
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
                offsets[partition.key] = calls.Committed(entry.offset, metadata)
        await calls.commit_offsets(self.target, group, offsets)

    async def save(self, topic: Topic) -> None:
        """Commit the checkpoints of all partitions of a topic. Raises RequestError."""
        async with topic.saving:
            now_ms = self.clock.now_ms()
            entries = {partition: partition.state._replace(saved_ms=now_ms) for partition in topic.existing}
            await self.store(checkpoint_group(topic.name), entries)
            for partition, entry in entries.items():
                partition.saved = entry


def read_checkpoint(offsets: Mapping[Key, calls.Committed], topic: Topic, index: int) -> Checkpoint | None:
    """Return a partition's checkpoint from the offsets of a group."""
    committed = offsets.get((topic.name, index))
    if committed is None or topic.target is None:
        return None
    return checkpoint.decode(committed.offset, committed.metadata, topic.target.id_text)
