"""Writes to the bucket what topics are, and sweeps out what is left of purged ones (design 7.1, 7.3).

`TopicRecorder` writes topic manifests, so that the bucket alone can bring topics back (invariant 6). The broker to
which the cluster store gave partition 0 writes them, for every topic: also for those that are not tiered, and for
internal ones, of which restore needs to know how many partitions there were. Each says what slice 0 of the
PartitionSet says while it gives that broker that epoch; so (epoch, sequence) and the versions of the slice have the
same order, and a manifest that lands late is not the greatest.

    epoch given to this start ──▶ manifest ──▶ (config, partitions, replicas, deleted or brought back) ──▶ manifest ...

The first manifest of an epoch is always written, not only if something changed: what an earlier leader sent may still
land, under that leader's epoch. The leader of a hidden topic's partition 0 writes the tombstone. If that partition
has no leader until the purge, the final tombstone of the sweep is the first one (ADR 12).

`TopicSweeper` removes purged topics, whose ids `ClusterState` names for good. So who sweeps is a question of economy,
not of safety: the running broker with the lowest id does, and two at once do no harm. It looks at once after each
purge, then ever more rarely up to the interval of scrubs: requests of brokers that are gone may land late. It begins
anew when it starts, and needs to remember nothing: the bucket tells what is left.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from dataclasses import replace
from datetime import datetime
from typing import TYPE_CHECKING

from strandline_broker.cluster.backoff import Backoff
from strandline_broker.cluster.model import CLUSTER_STATE, PARTITION_SET, BrokerPhase, PartitionSet
from strandline_broker.cluster.transitions import target_of
from strandline_tiered.keys import TopicKeys, TopicManifestName
from strandline_tiered.newest_objects import collect_topic_manifests, sweep_purged, write_topic_manifest
from strandline_tiered.object_store import ObjectStoreError
from strandline_tiered.topic_manifest import TopicManifest, says_the_same

if TYPE_CHECKING:
    import random
    from collections.abc import Collection, Iterable, Mapping
    from uuid import UUID

    from strandline_broker.cluster.model import BrokerLease
    from strandline_broker.cluster.view import Change, ClusterView
    from strandline_broker.seams.clock import Clock
    from strandline_tiered.object_store import ObjectStore

logger = logging.getLogger(__name__)

SECOND_LOOK_S = 60.0
"""Seconds from the sweep after a purge to the next one; the time doubles from there."""
FIRST_SWEEP_RETRY_S = 5.0
LONGEST_SWEEP_RETRY_S = 600.0

WRITES_AT_ONCE = 4
_REST_S = 0.05
"""Between so many writes and the next. Hundreds are due when another broker has died, and clients wait for this one."""
SETTLE_S = 0.2
"""Slices of one topic change one after the other: so long is waited for the others."""
FIRST_RETRY_S = 1.0
LONGEST_RETRY_S = 60.0


class TopicRecorder:
    """Writes topic manifests, level-triggered: whatever is not in the bucket as the cluster state has it now is due."""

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
    ) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._view = view
        self._broker_id = broker_id
        self._incarnation = incarnation
        self._clock = clock
        self._backoff = Backoff(rng, first_s=FIRST_RETRY_S, cap_s=LONGEST_RETRY_S)
        self._changed = asyncio.Event()
        self._stored: dict[UUID, TopicManifest] = {}
        # Of the view at the last look, and what was due then.
        self._version = -1
        self._due_names: set[str] = set()
        # Of all topics and epochs together: so that no name is ever used twice by this start.
        self._sequence = itertools.count(1)
        self.written = 0
        self.failures = 0
        """Manifests, and collections of older ones, that failed."""
        self.pending = 0
        """Topics that are not in the bucket as they are now."""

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
        # Not for ISRs and the other partitions' leaders, of which there is much news.
        if change.kind == PARTITION_SET and _recorded_facts(change.old) != _recorded_facts(change.new):
            self._changed.set()

    async def record(self) -> None:
        """Write what is due, a few at once; `pending` says what failed."""
        due = self._due()
        for first in range(0, len(due), WRITES_AT_ONCE):
            if first:
                await asyncio.sleep(_REST_S)
            await asyncio.gather(*map(self._write, due[first : first + WRITES_AT_ONCE]))
        self.pending = len(self._due())

    def _due(self) -> list[TopicManifest]:
        """Return what is due, of the topics that changed since the last call or were due then."""
        names = self._changed_names() | self._due_names
        state = self._view.state
        purged = frozenset(state.purged_topic_ids) if state is not None else frozenset()
        sets = (part for part in self._view.partition_sets() if part.topic_name in names)
        wanted = topics_to_record(sets, purged, self._broker_id, self._incarnation)
        for gone in [key for key, one in self._stored.items() if one.topic in names and key not in wanted]:
            del self._stored[gone]
        due = [one for topic_id, one in wanted.items() if not is_recorded(one, self._stored.get(topic_id))]
        self._due_names = {one.topic for one in due}
        self.pending = len(due)
        return due

    def _changed_names(self) -> set[str]:
        changes = self._view.changed_since(self._version) if self._version >= 0 else None
        self._version = self._view.version
        if changes is not None and all(change.kind != CLUSTER_STATE for change in changes):
            return {name for change in changes for name in change.topics}
        # Any topic may have been purged.
        stored = {one.topic for one in self._stored.values()}
        return stored | {part.topic_name for part in self._view.partition_sets()}

    async def _write(self, wanted: TopicManifest) -> None:
        keys = TopicKeys(self._cluster_id, wanted.topic, wanted.topic_id)
        name = TopicManifestName(wanted.name.leader_epoch, next(self._sequence))
        manifest = replace(wanted, name=name, written_at_ms=self._clock.now_ms())
        try:
            await write_topic_manifest(self._store, keys, manifest)
        except ObjectStoreError as error:
            self.failures += 1
            logger.warning("topic %s is not in the bucket as it is now: %s", wanted.topic, error)
            return
        self.written += 1
        self._stored[wanted.topic_id] = manifest
        try:
            await collect_topic_manifests(self._store, keys, name)
        except ObjectStoreError as error:
            # The next manifest collects them.
            self.failures += 1
            logger.info("older manifests of topic %s stay for now: %s", wanted.topic, error)


def topics_to_record(
    sets: Iterable[PartitionSet], purged: Collection[UUID], broker_id: int, incarnation: str
) -> dict[UUID, TopicManifest]:
    """Return what this start of a broker has to say of topics, under its epochs and without sequences. Pure."""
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
            found[topic_id] = TopicManifest(
                topic=head.topic_name,
                topic_id=topic_id,
                name=TopicManifestName(first.leader_epoch, 0),
                topic_epoch=head.topic_epoch,
                partitions=sum(len(part.partitions) for part in by_index.values()),
                replicas=max(len(target_of(first)), 1),
                config=dict(head.config),
                deleted_at_ms=_deleted_at_ms(head),
            )
    return found


def is_recorded(wanted: TopicManifest, stored: TopicManifest | None) -> bool:
    """Whether a manifest that was stored says it already, in the same epoch. Pure."""
    return (
        stored is not None
        and stored.name.leader_epoch == wanted.name.leader_epoch
        and says_the_same(stored, wanted)
    )


def _recorded_facts(part: object) -> object:
    """Return what of a slice may find its way into a topic manifest, or decides who writes it."""
    if not isinstance(part, PartitionSet):
        return None
    count = len(part.partitions)
    if part.slice_index or not count:
        return count
    first = part.partitions[0]
    leader = first.leader, first.leader_epoch, first.leader_incarnation
    return count, leader, target_of(first), part.config, part.deleting, part.deleting_since


def _deleted_at_ms(head: PartitionSet) -> int | None:
    if not head.deleting:
        return None
    try:
        since = datetime.fromisoformat((head.deleting_since or "").replace("Z", "+00:00"))
    except ValueError:
        return 0  # when is for people; that it is deleted is what counts
    return max(round(since.timestamp() * 1000), 0)


class TopicSweeper:
    """Sweeps purged topics out of the bucket. `look` is to be called about once a second; counters are for metrics."""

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
    ) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._view = view
        self._broker_id = broker_id
        self._interval_s = interval_s
        self._clock = clock
        self._backoff = Backoff(rng, first_s=FIRST_SWEEP_RETRY_S, cap_s=LONGEST_SWEEP_RETRY_S)
        self._purged: tuple[UUID, ...] = ()
        self._due_at = 0.0
        self._delay_s = SECOND_LOOK_S
        self.sweeps = 0
        self.deleted = 0
        self.failures = 0

    async def look(self) -> None:
        """Sweep if it is this broker's turn, and time."""
        state = self._view.state
        purged = state.purged_topic_ids if state is not None else ()
        if not purged or whose_turn(self._view.leases, self._view.stale_brokers()) != self._broker_id:
            # The next broker whose turn it is begins at once: it does not know what was swept.
            self._purged = ()
            return
        if purged is not self._purged and not self._purged_before(purged):
            self._due_at, self._delay_s = self._clock.monotonic(), SECOND_LOOK_S
            self._backoff.reset()
        self._purged = purged
        if self._clock.monotonic() >= self._due_at:
            await self._sweep(frozenset(purged))

    def _purged_before(self, purged: tuple[UUID, ...]) -> bool:
        return frozenset(purged) <= frozenset(self._purged)

    async def _sweep(self, purged: frozenset[UUID]) -> None:
        try:
            count = await sweep_purged(self._store, self._cluster_id, purged)
        except ObjectStoreError as error:
            self.failures += 1
            delay_s = self._backoff.next_s()
            logger.warning("deleted topics are not swept yet, tried again in %.0f s: %s", delay_s, error)
        else:
            self.sweeps += 1
            self.deleted += count
            self._backoff.reset()
            delay_s = min(self._delay_s, self._interval_s)
            self._delay_s = 2 * delay_s
            if count:
                logger.info("%d objects of deleted topics are swept out of the bucket", count)
        self._due_at = self._clock.monotonic() + delay_s


def whose_turn(leases: Mapping[int, BrokerLease], silent: Collection[int]) -> int | None:
    """Return the broker that sweeps: the lowest one that runs. Pure."""
    running = (
        broker_id
        for broker_id, lease in leases.items()
        if lease.held and lease.state is BrokerPhase.RUNNING and broker_id not in silent
    )
    return min(running, default=None)
