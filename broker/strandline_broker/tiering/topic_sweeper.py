"""Deletes the objects of purged topics from the bucket.

`ClusterState` permanently lists the id of each purged topic. A *sweep* lists the objects of a purged topic and deletes
them, leaving only a final tombstone that marks the topic as gone. Every broker has a `TopicSweeper`, but only the running
broker with the lowest id acts. That choice only saves requests, because concurrent sweeps are safe.

One sweep is not enough, because a delayed upload of a former leader may reach the bucket afterwards. A topic is
therefore swept right after its purge, and again after 1, 2, 4, ... minutes, until the delay reaches the scrub interval
(`interval_s`). If a sweep after a whole interval finds nothing, it is the last, so old topics cost no requests.

The keys of a topic's objects contain its name, but `ClusterState` has only the id. The sweeper therefore remembers the
names of the topics that it sees being deleted. It persists nothing. If it lacks a name, for example after a restart, it
follows the same schedule with listings of the whole cluster. See docs/design/tiering.md#claim-then-read-write-then-look.
"""

import logging
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.tiering.gate import UNDISPUTED, Ownership
from strandline_cluster.model import BrokerLease, BrokerPhase, PartitionSet
from strandline_cluster.network.backoff import Backoff
from strandline_tiered.formats.keys import TopicKeys
from strandline_tiered.protocol.newest_objects import sweep_if_needed, sweep_purged
from strandline_tiered.stores.object_store import ObjectStore, ObjectStoreError

if TYPE_CHECKING:
    import random
    from collections.abc import Collection, Mapping
    from uuid import UUID

    from strandline_broker.seams.clock import Clock
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

SECOND_SWEEP_DELAY_S = 60.0
"""Delay between the first sweep after a purge and the second. It doubles after each sweep."""
FIRST_SWEEP_RETRY_S = 5.0
LONGEST_SWEEP_RETRY_S = 600.0
_MAX_SINGLE_SWEEPS = 100
"""If more topics are purged at once, one listing of the whole cluster needs fewer requests."""
_MAX_REMEMBERED_NAMES = 1000
"""The limit of remembered topic names. Forgetting the oldest name only costs a listing of the whole cluster."""


class _NextSweep(NamedTuple):
    """The schedule of one topic, or of the listing of the whole cluster."""

    due_at: float
    """When the sweep is due, on the monotonic clock."""
    delay_s: float | None
    """The delay between this sweep and the next one. If it is None, this sweep is the last unless it finds objects."""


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
        self._deleted_topic_names: dict[UUID, str] = {}
        """The names of deleted topics, which the cluster store no longer has after the purge."""
        self._schedule: dict[TopicKeys | None, _NextSweep] = {}
        """The next sweep of each recently purged topic. None stands for a listing of the whole cluster."""
        self._retry_at = 0.0
        """After a failure, no sweep runs before this time on the monotonic clock."""
        self.sweeps = 0
        self.deleted = 0
        self.failures = 0
        for part in view.partition_sets():
            self._remember_name_if_deleted(part)
        view.on_change(lambda change: self._remember_name_if_deleted(change.new))

    def _remember_name_if_deleted(self, part: object) -> None:
        if isinstance(part, PartitionSet) and part.deleting:
            self._deleted_topic_names[part.topic_id] = part.topic_name
            if len(self._deleted_topic_names) > _MAX_REMEMBERED_NAMES:
                del self._deleted_topic_names[next(iter(self._deleted_topic_names))]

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
        if now < self._retry_at:
            return
        due = [topic for topic, sweep in self._schedule.items() if now >= sweep.due_at]
        for topic in due:
            has_succeeded = await self._sweep(topic)
            if not has_succeeded:
                break

    def _schedule_new(self, purged: tuple[UUID, ...]) -> None:
        """Schedule a sweep of each newly purged topic, or of the whole cluster if that is necessary or cheaper."""
        known = frozenset(self._purged)
        # The name of each newly purged topic, or an empty string if this broker never saw the topic being deleted.
        names: dict[UUID, str] = {}
        for topic_id in purged:
            if topic_id not in known:
                names[topic_id] = self._deleted_topic_names.pop(topic_id, "")
        first_sweep = _NextSweep(self._clock.monotonic(), SECOND_SWEEP_DELAY_S)
        if len(names) > _MAX_SINGLE_SWEEPS or not all(names.values()):
            self._schedule[None] = first_sweep
        else:
            for topic_id, name in names.items():
                self._schedule[TopicKeys(self._cluster_id, name, topic_id)] = first_sweep
        self._purged = purged

    async def _sweep(self, topic: TopicKeys | None) -> bool:
        """Sweep one topic, or all purged topics if `topic` is None, and schedule the next sweep.

        Returns False if a request to the bucket failed. The sweep then stays due, and all sweeps pause for a backoff.
        """
        # Move the topic to the end, so that a sweep that keeps failing does not block the others.
        sweep = self._schedule.pop(topic)
        self._schedule[topic] = sweep
        try:
            if topic is None:
                found_objects = await sweep_purged(self._store, self._cluster_id, frozenset(self._purged))
            else:
                found_objects = await sweep_if_needed(self._store, topic)
        except ObjectStoreError as error:
            self.failures += 1
            delay_s = self._backoff.next_s()
            self._retry_at = self._clock.monotonic() + delay_s
            logger.warning("cannot sweep purged topics, retrying in %.0f s: %s", delay_s, error)
            return False
        self.sweeps += 1
        self._backoff.reset()
        # While another copy of the cluster may need the objects, deletions are deferred although they appear to succeed
        # (see `gate`). They are not counted then, and the next sweep finds the objects that are left.
        if found_objects and self._ownership.may_remove_objects:
            self.deleted += found_objects
            logger.info("swept purged topics from the bucket (objects deleted: %d)", found_objects)
        if sweep.delay_s is None and not found_objects:
            del self._schedule[topic]  # nothing has arrived for a whole interval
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
