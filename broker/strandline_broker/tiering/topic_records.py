"""Writes topic manifests to the bucket, and sweeps the objects of purged topics (design 7.1, 7.3).

`TopicRecorder` writes the manifests from which a restore recreates topics (invariant 6). The leader of partition 0
writes them for every topic, including untiered ones and internal ones, whose partition count a restore needs. Each
manifest reflects a version of slice 0 of the PartitionSet that assigns that epoch to that broker. The order of (epoch,
sequence) therefore matches the order of the slice's versions, and a late write is never the newest manifest.

The first manifest of an epoch is written even if nothing changed, because a write of an earlier leader may still land.
After that, a manifest is written when the configuration, partition count or replication factor changes, and when the
topic is deleted or undeleted. If partition 0 of a deleted topic has no leader until the purge, the sweep's final
tombstone is the topic's only tombstone (ADR 12).

`TopicSweeper` removes the topics whose ids `ClusterState` permanently lists as purged. The running broker with the
lowest id sweeps, but only to save requests, because concurrent sweeps are safe. It sweeps a topic immediately after
its purge, and then at growing intervals, because requests of former brokers may land late. The last sweep comes after a
whole scrub interval, so old tombstones cost no requests. The sweeper persists no state. A new sweeper does not know the
names of earlier topics, and runs the same schedule with listings of the whole cluster.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections import Counter
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.problems import Kind, Problems, Tier
from strandline_broker.tiering.gate import UNDISPUTED, Ownership
from strandline_cluster.backoff import Backoff
from strandline_cluster.model import CLUSTER_STATE, PARTITION_SET, BrokerPhase, PartitionSet
from strandline_cluster.transitions import target_of
from strandline_tiered.formats.keys import TopicKeys, TopicManifestName
from strandline_tiered.formats.topic_manifest import TopicManifest, same_definition
from strandline_tiered.protocol.newest_objects import (
    collect_topic_manifests,
    problem_of,
    sweep_if_needed,
    sweep_purged,
    write_topic_manifest,
)
from strandline_tiered.stores.object_store import ObjectStoreError
from strandline_tiered.stores.workers import run_workers

if TYPE_CHECKING:
    import random
    from collections.abc import Collection, Iterable, Mapping
    from uuid import UUID

    from strandline_broker.seams.clock import Clock
    from strandline_cluster.cache import Change
    from strandline_cluster.model import BrokerLease
    from strandline_cluster.view import ClusterView
    from strandline_tiered.stores.object_store import ObjectStore

logger = logging.getLogger(__name__)

SECOND_SWEEP_DELAY_S = 60.0
"""Delay between the first sweep after a purge and the second. It doubles after each sweep."""
FIRST_SWEEP_RETRY_S = 5.0
LONGEST_SWEEP_RETRY_S = 600.0
_MAX_SINGLE_SWEEPS = 100
"""If more topics are purged at once, one listing of the whole cluster needs fewer requests."""
_MAX_NAMES = 1000

READS_AT_ONCE = 16
WRITES_AT_ONCE = 4
_BATCH_PAUSE_S = 0.05
"""Pause between batches of writes. Hundreds are due after a broker failure, when clients also need this broker."""
SETTLE_S = 0.2
"""Delay before writing, because the slices of a topic change one after another."""
FIRST_RETRY_S = 1.0
LONGEST_RETRY_S = 60.0
REPORT_AFTER_FAILURES = 4
_PROBLEM_KEY = "topic manifest"


class TopicRecorder:
    """Writes topic manifests. It is level-triggered, so any topic that differs from its stored manifest is due."""

    def __init__(
        self,
        store: ObjectStore,
        cluster_id: UUID,
        *,
        view: ClusterView,
        broker_id: int,
        incarnation: str,
        clock: Clock,
        rng: random.Random,
        problems: Problems | None = None,
        ownership: Ownership = UNDISPUTED,
    ) -> None:
        self._problems = problems if problems is not None else Problems(clock.now_ms)
        self._ownership = ownership
        self._store = store
        self._cluster_id = cluster_id
        self._view = view
        self._broker_id = broker_id
        self._incarnation = incarnation
        self._clock = clock
        self._backoff = Backoff(rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
        self._changed = asyncio.Event()
        self._stored: dict[UUID, TopicManifest] = {}
        # The view's version at the last check, and the topics that were due then.
        self._version = -1
        self._due_names: set[str] = set()
        # Shared by all topics and epochs, so that this incarnation never reuses a name.
        self._sequence = itertools.count(1)
        self.written = 0
        self.failures = 0
        """Number of failed writes and collections."""
        self.pending = 0
        """Number of topics whose manifest in the bucket is out of date."""
        # The failed writes in a row of each due topic, and why the stored manifests of some topics are unusable.
        self._failures: Counter[UUID] = Counter()
        self._damage: dict[UUID, str] = {}

    def stored_manifests(self) -> list[TopicManifest]:
        """Return the last manifest that this broker has stored for each topic whose partition 0 it leads."""
        return list(self._stored.values())

    def is_failing(self, topic_id: UUID) -> bool:
        """Whether the last write of a topic's manifest failed."""
        return topic_id in self._failures

    async def verify(self) -> None:
        """Have the manifests written again that are missing or damaged. Raises ObjectStoreError."""
        unverified = iter(list(self._stored.items()))
        await run_workers(READS_AT_ONCE, partial(self._verify, unverified))

    async def _verify(self, manifests: Iterable[tuple[UUID, TopicManifest]]) -> None:
        for topic_id, manifest in manifests:
            key = TopicKeys(self._cluster_id, manifest.topic, topic_id).key(manifest.name)
            problem = await problem_of(self._store, key)
            if problem and self._stored.get(topic_id) is manifest and topic_id not in self._view.purged_ids:
                logger.error("%s; writing it again", problem)
                del self._stored[topic_id]
                self._damage[topic_id] = problem
                self._due_names.add(manifest.topic)
                self._changed.set()

    def is_current(self, head: PartitionSet) -> bool:
        """Whether this broker has stored a topic's manifest as the view shows it. `head` is the topic's first slice."""
        topic = self._view.visible_or_hidden(head.topic_id)
        slices = topic.slices if topic is not None else ()
        wanted = topics_to_record(slices, (), self._broker_id, self._incarnation).get(head.topic_id)
        return wanted is not None and is_recorded(wanted, self._stored.get(head.topic_id))

    async def run(self) -> None:
        """Write until cancelled."""
        stop_listening = self._view.on_change(self._on_change)
        try:
            while True:
                self._changed.clear()
                await self.record()
                if self.pending:
                    await asyncio.sleep(self._backoff.next_s())
                else:
                    self._backoff.reset()
                    await self._changed.wait()
                    await asyncio.sleep(SETTLE_S)
        finally:
            stop_listening()

    def _on_change(self, change: Change) -> None:
        # Ignore the frequent changes to ISRs and to the leaders of other partitions.
        if change.kind == PARTITION_SET and _recorded_facts(change.old) != _recorded_facts(change.new):
            self._changed.set()

    async def record(self) -> None:
        """Write the due manifests in small batches. Afterwards, `pending` counts those that are still due."""
        due = self._due()
        for first in range(0, len(due), WRITES_AT_ONCE):
            if first:
                await asyncio.sleep(_BATCH_PAUSE_S)
            await asyncio.gather(*map(self._write, due[first : first + WRITES_AT_ONCE]))
        self.pending = len(self._due())

    def _due(self) -> list[TopicManifest]:
        """Return the due manifests, considering only topics that changed since the last call or were due then."""
        names = self._changed_names() | self._due_names
        state = self._view.state
        purged = frozenset(state.purged_topic_ids) if state is not None else frozenset()
        sets = (part for part in self._view.partition_sets() if part.topic_name in names)
        wanted = topics_to_record(sets, purged, self._broker_id, self._incarnation)
        for gone in [
            key for key, manifest in self._stored.items() if manifest.topic in names and key not in wanted
        ]:
            del self._stored[gone]
        due = [
            manifest
            for topic_id, manifest in wanted.items()
            if not is_recorded(manifest, self._stored.get(topic_id))
        ]
        self._due_names = {manifest.topic for manifest in due}
        for topic_id in {*self._failures, *self._damage} - {manifest.topic_id for manifest in due}:
            del self._failures[topic_id]
            self._damage.pop(topic_id, None)
            self._problems.clear(Kind.UPLOADS_FAILING, (topic_id, 0), key=_PROBLEM_KEY)
        self.pending = len(due)
        return due

    def _changed_names(self) -> set[str]:
        changes = self._view.changed_since(self._version) if self._version >= 0 else None
        self._version = self._view.version
        if changes is not None and all(change.kind != CLUSTER_STATE for change in changes):
            return {name for change in changes for name in change.topics}
        # Any topic may have been purged.
        stored = {manifest.topic for manifest in self._stored.values()}
        return stored | {part.topic_name for part in self._view.partition_sets()}

    async def _write(self, wanted: TopicManifest) -> None:
        keys = TopicKeys(self._cluster_id, wanted.topic, wanted.topic_id)
        name = TopicManifestName(wanted.name.leader_epoch, next(self._sequence))
        manifest = replace(wanted, name=name, written_at_ms=self._clock.now_ms())
        # A write with an unknown outcome may land, so the topic stays due even if the change is undone.
        self._stored.pop(wanted.topic_id, None)
        try:
            await write_topic_manifest(self._store, keys, manifest)
        except ObjectStoreError as error:
            self.failures += 1
            self._failures[wanted.topic_id] += 1
            if self._failures[wanted.topic_id] == REPORT_AFTER_FAILURES:
                cause = f"the topic's manifest, which a restore needs, cannot be written: {error}"
                self._problems.report(Kind.UPLOADS_FAILING, cause, (wanted.topic_id, 0), key=_PROBLEM_KEY)
            logger.warning("cannot write the manifest of topic %s: %s", wanted.topic, error)
            return
        if problem := self._damage.pop(wanted.topic_id, ""):
            self._problems.record_repair((wanted.topic_id, 0), Tier.BUCKET, f"replaced because {problem}")
        self.written += 1
        self._stored[wanted.topic_id] = manifest
        outranked = partial(self._ownership.note_outranked, wanted.topic_id, 0, name.leader_epoch)
        try:
            await collect_topic_manifests(self._store, keys, name, outranked)
        except ObjectStoreError as error:
            # The next manifest collects them.
            self.failures += 1
            logger.info("cannot delete older manifests of topic %s: %s", wanted.topic, error)


def topics_to_record(
    sets: Iterable[PartitionSet], purged: Collection[UUID], broker_id: int, incarnation: str
) -> dict[UUID, TopicManifest]:
    """Return the manifests that this broker incarnation is responsible for, with their epochs but no sequences."""
    slices: dict[UUID, dict[int, PartitionSet]] = {}
    for part in sets:
        slices.setdefault(part.topic_id, {})[part.slice_index] = part
    found: dict[UUID, TopicManifest] = {}
    for topic_id, by_index in slices.items():
        head = by_index.get(0)
        if head is None or not head.partitions or topic_id in purged:
            continue
        first = head.partitions[0]
        if first.leader == broker_id and first.leader_incarnation == incarnation:
            # A restored topic never grows, so it gets the replicas that the topic lacks only for now.
            target = head.default_factor.replicas if head.default_factor is not None else 1
            found[topic_id] = TopicManifest(
                topic=head.topic_name,
                topic_id=topic_id,
                name=TopicManifestName(first.leader_epoch, 0),
                topic_epoch=head.topic_epoch,
                partitions=sum(len(part.partitions) for part in by_index.values()),
                replicas=max(len(target_of(first)), target),
                config=dict(head.config),
                deleted_at_ms=_deleted_at_ms(head),
                owner=head.owner.namespace if head.owner is not None else "",
            )
    return found


def is_recorded(wanted: TopicManifest, stored: TopicManifest | None) -> bool:
    """Whether the stored manifest has the wanted content and epoch."""
    return (
        stored is not None
        and stored.name.leader_epoch == wanted.name.leader_epoch
        and same_definition(stored, wanted)
    )


def _recorded_facts(part: object) -> object:
    """Return the fields of a slice that affect a topic manifest or determine its writer."""
    if not isinstance(part, PartitionSet):
        return None
    count = len(part.partitions)
    if part.slice_index or not count:
        return count
    first = part.partitions[0]
    leader = first.leader, first.leader_epoch, first.leader_incarnation
    replicas = target_of(first), part.default_factor
    return count, leader, replicas, part.config, part.deleting, part.deleting_since, part.owner


def _deleted_at_ms(head: PartitionSet) -> int | None:
    if not head.deleting:
        return None
    try:
        since = datetime.fromisoformat((head.deleting_since or "").replace("Z", "+00:00"))
    except ValueError:
        return 0  # the time is informational, and any value marks the topic as deleted
    return max(round(since.timestamp() * 1000), 0)


class _NextSweep(NamedTuple):
    """When a sweep is due, and the delay after it. Without a delay, it is the last sweep unless it finds objects."""

    due_at: float
    delay_s: float | None


class TopicSweeper:
    """Sweeps purged topics from the bucket. Call `poll` about once a second. The counters are for metrics."""

    def __init__(
        self,
        store: ObjectStore,
        cluster_id: UUID,
        *,
        view: ClusterView,
        broker_id: int,
        interval_s: float,
        clock: Clock,
        rng: random.Random,
        ownership: Ownership = UNDISPUTED,
    ) -> None:
        self._ownership = ownership
        self._store = store
        self._cluster_id = cluster_id
        self._view = view
        self._broker_id = broker_id
        self._interval_s = interval_s
        self._clock = clock
        self._backoff = Backoff(rng, first_s=FIRST_SWEEP_RETRY_S, cap_s=LONGEST_SWEEP_RETRY_S)
        self._purged: tuple[UUID, ...] = ()
        """The purged ids for which sweeps were scheduled."""
        self._names: dict[UUID, str] = {}
        """The names of deleted topics, which the cluster store no longer has after the purge."""
        self._schedule: dict[TopicKeys | None, _NextSweep] = {}
        """The next sweep of each recently purged topic. None stands for a listing of the whole cluster."""
        self._retry_at = 0.0
        self.sweeps = 0
        self.deleted = 0
        self.failures = 0
        for part in view.partition_sets():
            self._note_name(part)
        view.on_change(lambda change: self._note_name(change.new))

    def _note_name(self, part: object) -> None:
        if isinstance(part, PartitionSet) and part.deleting:
            self._names[part.topic_id] = part.topic_name
            if len(self._names) > _MAX_NAMES:
                del self._names[next(iter(self._names))]

    async def poll(self) -> None:
        """Run the sweeps that are due, if this broker is the sweeper."""
        state = self._view.state
        purged = state.purged_topic_ids if state is not None else ()
        if sweeper_id(self._view.leases, self._view.stale_brokers()) != self._broker_id:
            # Reset, so that this broker sweeps immediately if it becomes the sweeper later.
            self._purged, self._retry_at = (), 0.0
            self._schedule.clear()
            return
        if purged is not self._purged:
            self._schedule_new(purged)
        now = self._clock.monotonic()
        due = [topic for topic, sweep in self._schedule.items() if now >= max(sweep.due_at, self._retry_at)]
        for topic in due:
            if not await self._sweep(topic):
                break

    def _schedule_new(self, purged: tuple[UUID, ...]) -> None:
        """Schedule a sweep of each newly purged topic, or of the whole cluster if that is necessary or cheaper."""
        known = frozenset(self._purged)
        names = {topic_id: self._names.pop(topic_id, "") for topic_id in purged if topic_id not in known}
        first = _NextSweep(self._clock.monotonic(), SECOND_SWEEP_DELAY_S)
        if len(names) > _MAX_SINGLE_SWEEPS or not all(names.values()):
            self._schedule[None] = first
        else:
            self._schedule |= {TopicKeys(self._cluster_id, name, key): first for key, name in names.items()}
        self._purged = purged

    async def _sweep(self, topic: TopicKeys | None) -> bool:
        """Run a sweep, schedule the next one, and return whether it succeeded."""
        sweep = self._schedule.pop(topic)
        self._schedule[topic] = (
            sweep  # it now comes last, so a sweep that keeps failing does not block the others
        )
        try:
            if topic is None:
                count = await sweep_purged(self._store, self._cluster_id, frozenset(self._purged))
            else:
                count = await sweep_if_needed(self._store, topic)
        except ObjectStoreError as error:
            self.failures += 1
            delay_s = self._backoff.next_s()
            self._retry_at = self._clock.monotonic() + delay_s
            logger.warning("cannot sweep purged topics, retrying in %.0f s: %s", delay_s, error)
            return False
        self.sweeps += 1
        self._backoff.reset()
        # The gate may only have deferred the deletions. The next sweep then finds the objects that are left.
        if count and self._ownership.may_remove_objects:
            self.deleted += count
            logger.info("swept purged topics from the bucket (objects deleted: %d)", count)
        if sweep.delay_s is None and not count:
            del self._schedule[topic]
        elif sweep.delay_s is None or sweep.delay_s >= self._interval_s:
            self._schedule[topic] = _NextSweep(self._clock.monotonic() + self._interval_s, None)
        else:
            self._schedule[topic] = _NextSweep(self._clock.monotonic() + sweep.delay_s, 2 * sweep.delay_s)
        return True


def sweeper_id(leases: Mapping[int, BrokerLease], stale_brokers: Collection[int]) -> int | None:
    """Return the id of the sweeper, which is the running broker with the lowest id."""
    running = (
        broker_id
        for broker_id, lease in leases.items()
        if lease.held and lease.state is BrokerPhase.RUNNING and broker_id not in stale_brokers
    )
    return min(running, default=None)
