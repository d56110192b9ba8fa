"""Keeps the definition of every topic in the bucket, so that a restore can recreate the topics.

Every topic has a topic manifest, including untiered and internal topics, whose partition count a restore also needs.
Each broker runs a `TopicRecorder`, which writes the manifests of the topics whose partition 0 the broker leads.

The definition comes from the topic's PartitionSets in the broker's view of the cluster. The first slice, the *head*, has
the configuration and partition 0. A manifest is *due* if the view differs from what this broker last stored. That happens:

- when the configuration, partition count or replication factor changes;
- when the topic is deleted or undeleted;
- when partition 0 gets a new leader epoch, even if nothing else changed, because a delayed write of an earlier leader
  may still reach the bucket;
- when `TopicRecorder.verify` finds the stored manifest missing or damaged.

Manifests are never overwritten. Each is named by (leader epoch, sequence number), and the highest name is the valid one.
The epoch comes from the same version of the head as the content does, so a delayed write never hides a newer definition.

A topic can change while partition 0 is offline. The leader of partition 0 of `__consumer_offsets` then writes the manifest
as a *substitute*. An offline partition has a leader epoch of its own, so these manifests rank between those of the former
and the next leader. Successive substitutes share that epoch, so each uses a range of sequence numbers that rises with its
own leader epoch. See docs/design/tiering.md#objects and ADR 12.
"""

import asyncio
import itertools
import logging
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from strandline_broker.problems import Kind, Lasting, Problems, Tier
from strandline_broker.tiering.gate import UNDISPUTED, Ownership
from strandline_cluster.model import CLUSTER_STATE, NO_LEADER, PARTITION_SET, PartitionSet
from strandline_cluster.network.backoff import Backoff
from strandline_cluster.partitions.internal_topics import CONSUMER_OFFSETS
from strandline_cluster.partitions.transitions import target_of
from strandline_tiered.formats.keys import MAX_SEQUENCE, TopicKeys, TopicManifestName
from strandline_tiered.formats.topic_manifest import TopicManifest, same_definition
from strandline_tiered.protocol.newest_objects import (
    collect_topic_manifests,
    problem_of,
    write_topic_manifest,
)
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError
from strandline_tiered.stores.workers import run_workers

if TYPE_CHECKING:
    import random
    from collections.abc import Collection, Iterable
    from uuid import UUID

    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.cache import Change
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)


READS_AT_ONCE = 16
"""The number of manifests that `TopicRecorder.verify` reads concurrently."""
WRITES_AT_ONCE = 4
"""The number of manifests in one batch of concurrent writes."""
_BATCH_PAUSE_S = 0.05
"""Pause between batches of writes. Hundreds are due after a broker failure, when clients also need this broker."""
SETTLE_S = 0.2
"""The delay between a change and the write. A topic's slices change one after another, and one manifest should cover
all.
"""
FIRST_RETRY_S = 1.0
LONGEST_RETRY_S = 60.0
_PROBLEM_KEY = "topic manifest"
SUBSTITUTE_SEQUENCES = 1 << 14
"""The size of a substitute's range of sequence numbers. It lasts for more than a week of retries for each topic."""


class TopicRecorder:
    """Writes the topic manifests for which this broker is responsible.

    The recorder does not queue changes. It compares the view with the manifests that it has stored, so a failed write
    needs no special retry: the manifest simply remains due.
    """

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
        """Wakes `run` when a manifest may have become due. `run` clears it before it looks at the view, so no change is
        lost.
        """
        self._stored: dict[UUID, TopicManifest] = {}
        """The last manifest that this broker is sure to have stored, by topic id. A topic without an entry is due."""
        # The view's version at the last call of `_update_due` (-1 before the first), and the topics that were due then.
        self._examined_version = -1
        self._due_names: set[str] = set()
        # The sequence numbers for manifest names. All topics and epochs share them, so this process never reuses a name.
        self._sequence = itertools.count(1)
        self._substitute_epoch: int | None = None
        """The leader epoch in which this broker is the substitute, as of the last call of `_update_due`."""
        self._substitute_names: dict[UUID, TopicManifestName] = {}
        """The last name that this broker has used for each topic as the substitute in that epoch."""
        self.written = 0
        """Number of manifests that were stored."""
        self.failures = 0
        """Number of failed writes, and of failed deletions of older manifests."""
        self.pending = 0
        """Number of topics whose manifest in the bucket is out of date."""
        self._failing_ids: set[UUID] = set()
        """The due topics for which a write has failed."""
        self._damage: dict[UUID, str] = {}
        """What `verify` found wrong with a topic's manifest. It is kept to report the repair after the next write."""

    def stored_manifests(self) -> list[TopicManifest]:
        """Return the last manifest that this broker has stored for each topic for which it is responsible."""
        return list(self._stored.values())

    def is_failing(self, topic_id: UUID) -> bool:
        """Whether the last write of a topic's manifest failed."""
        return topic_id in self._failing_ids

    async def verify(self) -> None:
        """Read the stored manifests back, and make the missing and damaged ones due. Raises ObjectStoreError."""
        unverified = iter(list(self._stored.items()))  # shared by the workers, so each manifest is read once
        await run_workers(READS_AT_ONCE, partial(self._verify, unverified))

    async def _verify(self, manifests: Iterable[tuple[UUID, TopicManifest]]) -> None:
        for topic_id, manifest in manifests:
            key = TopicKeys(self._cluster_id, manifest.topic, topic_id).key(manifest.name)
            problem = await problem_of(self._store, key)
            # A manifest that was replaced or purged during the read may have been deleted legitimately.
            is_needed = self._stored.get(topic_id) is manifest and topic_id not in self._view.purged_ids
            if problem and is_needed:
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
        due = self._update_due()
        for first in range(0, len(due), WRITES_AT_ONCE):
            if first:
                await asyncio.sleep(_BATCH_PAUSE_S)
            batch = due[first : first + WRITES_AT_ONCE]
            await asyncio.gather(*map(self._write, batch))
        self._update_due()

    def _update_due(self) -> list[TopicManifest]:
        """Compare the view with the stored manifests, and return the manifests that must be written.

        This also updates `pending`, forgets the topics for which this broker is no longer responsible, and clears the
        problems of topics that are no longer due. It examines only the topics that have changed since the last call, or
        were due then.
        """
        substitute_epoch = self._current_substitute_epoch()
        if substitute_epoch != self._substitute_epoch:
            self._substitute_epoch = substitute_epoch
            self._substitute_names.clear()
            self._examined_version = -1  # any topic may be affected
        names = self._take_changed_names() | self._due_names
        state = self._view.state
        purged = frozenset(state.purged_topic_ids) if state is not None else frozenset()
        sets = (part for part in self._view.partition_sets() if part.topic_name in names)
        wanted = topics_to_record(sets, purged, self._broker_id, self._incarnation, substitute_epoch)
        for topic_id, stored in list(self._stored.items()):
            if stored.topic in names and topic_id not in wanted:
                del self._stored[topic_id]  # the topic is gone, or another broker now writes its manifest
        due = [
            manifest
            for topic_id, manifest in wanted.items()
            if not is_recorded(manifest, self._stored.get(topic_id))
        ]
        self._due_names = {manifest.topic for manifest in due}
        no_longer_due = {*self._failing_ids, *self._damage} - {manifest.topic_id for manifest in due}
        for topic_id in no_longer_due:
            self._failing_ids.discard(topic_id)
            self._damage.pop(topic_id, None)
            self._problems.clear(Kind.UPLOADS_FAILING, (topic_id, 0), key=_PROBLEM_KEY)
            self._problems.clear(Kind.UPLOADS_FAILING, key=_substitute_key(topic_id))
        self.pending = len(due)
        return due

    def _current_substitute_epoch(self) -> int | None:
        """Return the leader epoch in which this broker leads partition 0 of `__consumer_offsets`, or None."""
        state = self._view.partition(CONSUMER_OFFSETS, 0)
        if state is None or (state.leader, state.leader_incarnation) != (self._broker_id, self._incarnation):
            return None
        return state.leader_epoch

    def _next_name(self, wanted: TopicManifest) -> TopicManifestName | None:
        """Use up a name for the manifest, and return it. Return None if a substitute's range has no name left."""
        if not _is_from_substitute(wanted):
            return TopicManifestName(wanted.name.leader_epoch, next(self._sequence))
        last = max(wanted.name, self._substitute_names.get(wanted.topic_id, wanted.name))
        sequence = last.sequence + 1
        if sequence >= min(wanted.name.sequence + SUBSTITUTE_SEQUENCES, MAX_SEQUENCE):
            return None
        self._substitute_names[wanted.topic_id] = name = TopicManifestName(wanted.name.leader_epoch, sequence)
        return name

    def _take_changed_names(self) -> set[str]:
        """Return the names of the topics that may have changed since the last call."""
        changes = self._view.changed_since(self._examined_version) if self._examined_version >= 0 else None
        self._examined_version = self._view.version
        if changes is not None and all(change.kind != CLUSTER_STATE for change in changes):
            return {name for change in changes for name in change.topics}
        # The changes are unknown, or ClusterState has changed. It lists the purged topics, so any topic may be affected.
        stored = {manifest.topic for manifest in self._stored.values()}
        return stored | {part.topic_name for part in self._view.partition_sets()}

    async def _write(self, wanted: TopicManifest) -> None:
        """Store a manifest under a new name, and delete the topic's older ones. After a failure, the topic stays due."""
        keys = TopicKeys(self._cluster_id, wanted.topic, wanted.topic_id)
        name = self._next_name(wanted)
        if name is None:
            self._note_failure(wanted, "its names are used up until partition 0 has a leader again")
            return
        manifest = replace(wanted, name=name, written_at_ms=self._clock.now_ms())
        # A write that reports an error may still reach the bucket. Forget the previous manifest first, so that the topic
        # stays due even if its definition changes back to what that manifest says.
        self._stored.pop(wanted.topic_id, None)
        try:
            await write_topic_manifest(self._store, keys, manifest)
        except ObjectStoreError as error:
            self._note_failure(wanted, str(error))
            return
        problem = self._damage.pop(wanted.topic_id, "")
        if problem:
            self._problems.record_repair((wanted.topic_id, 0), Tier.BUCKET, f"replaced because {problem}")
        self.written += 1
        self._stored[wanted.topic_id] = manifest
        # If the cleanup finds a manifest of a higher epoch, readers would ignore ours. The callback requests a higher
        # epoch. A substitute leaves that to the partition's next leader.
        outranked = None
        if not _is_from_substitute(wanted):
            outranked = partial(self._ownership.note_outranked, wanted.topic_id, 0, name.leader_epoch)
        try:
            await collect_topic_manifests(self._store, keys, name, outranked)
        except ObjectStoreError as error:
            # The older manifests do no harm, and the cleanup after the next write deletes them.
            self.failures += 1
            logger.info("cannot delete older topic manifests of %s: %s", wanted.topic, error)

    def _note_failure(self, wanted: TopicManifest, reason: str) -> None:
        """Count a manifest that was not stored, and report a problem if that keeps happening."""
        self.failures += 1
        self._failing_ids.add(wanted.topic_id)
        logger.warning("cannot write the topic manifest of %s: %s", wanted.topic, reason)
        if _is_from_substitute(wanted):
            # The registry drops the problems of a partition that this broker does not lead.
            cause = (
                f"the topic manifest of {wanted.topic}, which a restore needs, cannot be written: {reason}"
            )
            partition, key = None, _substitute_key(wanted.topic_id)
        else:
            cause = f"the topic manifest, which a restore needs, cannot be written: {reason}"
            partition, key = (wanted.topic_id, 0), _PROBLEM_KEY
        self._problems.failing(Kind.UPLOADS_FAILING, cause, partition, after=Lasting(attempts=4), key=key)


def _substitute_key(topic_id: UUID) -> str:
    return f"{_PROBLEM_KEY} {topic_id}"


def topics_to_record(
    sets: Iterable[PartitionSet],
    purged: Collection[UUID],
    broker_id: int,
    incarnation: str,
    substitute_epoch: int | None = None,
) -> dict[UUID, TopicManifest]:
    """Return the wanted manifest of each topic whose partition 0 this broker leads, by topic id.

    `incarnation` identifies this run of the broker process, so leadership that was given to an earlier run does not
    count. The sequence number in each name is 0 until the manifest is written.

    With `substitute_epoch`, the result also has the topics whose partition 0 is offline. Their sequence number is the start
    of the substitute's range.
    """
    slices: dict[UUID, dict[int, PartitionSet]] = {}
    for part in sets:
        slices.setdefault(part.topic_id, {})[part.slice_index] = part
    manifests: dict[UUID, TopicManifest] = {}
    for topic_id, by_index in slices.items():
        head = by_index.get(0)
        if head is None or not head.partitions or topic_id in purged:
            continue
        first = head.partitions[0]
        if first.leader == broker_id and first.leader_incarnation == incarnation:
            sequence = 0
        elif first.leader == NO_LEADER and substitute_epoch is not None:
            sequence = (substitute_epoch + 1) * SUBSTITUTE_SEQUENCES
        else:
            continue
        # A topic may have fewer replicas than its default factor for the time being. A restored topic never gains
        # replicas, so the manifest records the larger number.
        default_replicas = head.default_factor.replicas if head.default_factor is not None else 1
        manifests[topic_id] = TopicManifest(
            topic=head.topic_name,
            topic_id=topic_id,
            name=TopicManifestName(first.leader_epoch, sequence),
            topic_epoch=head.topic_epoch,
            partitions=sum(len(part.partitions) for part in by_index.values()),
            replicas=max(len(target_of(first)), default_replicas),
            config=dict(head.config),
            deleted_at_ms=_deleted_at_ms(head),
            owner=head.owner.namespace if head.owner is not None else "",
        )
    return manifests


def is_recorded(wanted: TopicManifest, stored: TopicManifest | None) -> bool:
    """Whether the stored manifest has the wanted content and epoch, and is not from an earlier substitute's range."""
    return (
        stored is not None
        and stored.name.leader_epoch == wanted.name.leader_epoch
        and stored.name.sequence >= wanted.name.sequence
        and same_definition(stored, wanted)
    )


def _is_from_substitute(wanted: TopicManifest) -> bool:
    """Whether a result of `topics_to_record` is for a topic whose partition 0 is offline."""
    return wanted.name.sequence > 0


def _recorded_facts(part: object) -> object:
    """Return the facts of a slice that affect a manifest or decide its writer, for comparing two versions of the slice."""
    if not isinstance(part, PartitionSet):
        return None
    count = len(part.partitions)
    if part.slice_index or not count:
        return count  # without partition 0, a slice contributes only to the partition count
    first = part.partitions[0]
    leader = first.leader, first.leader_epoch, first.leader_incarnation
    replicas = target_of(first), part.default_factor
    return count, leader, replicas, part.config, part.deleting, part.deleting_since, part.owner


def _deleted_at_ms(head: PartitionSet) -> int | None:
    """Return when the topic was deleted, in Unix milliseconds, or None if it is not deleted."""
    if not head.deleting:
        return None
    try:
        since = datetime.fromisoformat((head.deleting_since or "").replace("Z", "+00:00"))
    except ValueError:
        return 0  # the time is informational, and any value marks the topic as deleted
    return max(round(since.timestamp() * 1000), 0)
