"""Runs the background tasks that keep a cluster's metadata in the bucket.

The archivers upload records, but a restore also needs to know the topics, the consumers' positions and the permissions.
Each broker with a bucket has one `BucketKeeper`, which owns these components:

| attribute   | what it does |
|-------------|--------------|
| `record`    | writes the cluster record, with the cluster's name, ACLs, quotas and users |
| `topics`    | writes a topic manifest, with the topic's definition, for each topic |
| `snapshots` | writes snapshots of the committed offsets of groups |
| `inventory` | lists the newest of this broker's objects, so that a restore can notice a missing one |
| `sweeper`   | deletes the objects of purged topics |

The keeper also scrubs the metadata: it periodically reads the newest objects back, and has missing or damaged ones
written again. If the inventory itself vanishes, the bucket has probably lost more, so the keeper then checks the objects
of all led partitions at once. No client request waits for any of this.
"""

import asyncio
import logging
from typing import TYPE_CHECKING

from strandline_broker.backup.cluster_recorder import ClusterRecorder
from strandline_broker.backup.inventory_writer import InventoryWriter
from strandline_broker.backup.offset_snapshots import OffsetSnapshots, OffsetsSlot
from strandline_broker.tasks import Tasks, in_groups
from strandline_broker.tiering.scrub import BucketScrub
from strandline_broker.tiering.topic_records import TopicRecorder
from strandline_broker.tiering.topic_sweeper import TopicSweeper
from strandline_cluster.bucket.restore_points import points_of
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_tiered.formats.inventory import BucketInventory
from strandline_tiered.formats.keys import PointName, TopicKeys
from strandline_tiered.stores.bucket_url import BucketUrl, is_bucket_url
from strandline_tiered.stores.object_store import ObjectStoreError
from strandline_tiered.stores.workers import run_workers

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Iterable

    from strandline_broker.config.broker import BrokerConfig
    from strandline_broker.seams.clock import Clock
    from strandline_broker.tiering.archiver import Archiver
    from strandline_broker.tiering.bucket import Tiering
    from strandline_cluster.stores.store import ClusterStore
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)

KEEPER_INTERVAL_S = 1.0
"""The interval at which the snapshot writer and the sweeper look for due work."""
LAST_SNAPSHOTS_S = 3.0
"""How long shutdown waits for the final offset snapshots."""
LISTINGS_AT_ONCE = 16
"""The number of partitions that are checked concurrently after the inventory has vanished."""
LOSS_SCRUB_ATTEMPTS = 10
"""How often that check is attempted. Objects that remain unchecked are left to the periodic scrubs."""
LOSS_SCRUB_RETRY_S = 30.0
"""The pause before an incomplete scrub after a vanished inventory is repeated."""


class BucketKeeper:
    """Maintains the cluster record, topic manifests, offset snapshots and the inventory, and sweeps purged topics."""

    def __init__(
        self,
        config: BrokerConfig,
        tiering: Tiering,
        *,
        view: ClusterView,
        store: ClusterStore,
        slots: Callable[[], Iterable[OffsetsSlot]],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self.snapshots = OffsetSnapshots(
            tiering.store,
            tiering.cluster_id,
            incarnation=tiering.incarnation,
            slots=slots,
            interval_s=config.tiering_offsets_snapshot_interval_ms / 1000,
            clock=clock,
            rng=rng,
            problems=tiering.problems,
            ownership=tiering.store.ownership,
        )
        self.topics = TopicRecorder(
            tiering.store,
            tiering.cluster_id,
            view=view,
            broker_id=config.broker_id,
            incarnation=tiering.incarnation,
            clock=clock,
            rng=rng,
            problems=tiering.problems,
            ownership=tiering.store.ownership,
        )
        self.record = ClusterRecorder(
            config,
            tiering.store,
            tiering.cluster_id,
            view=view,
            store=store,
            incarnation=tiering.incarnation,
            clock=clock,
            rng=rng,
            problems=tiering.problems,
            ownership=tiering.store.ownership,
        )
        self._scrub_interval_s = config.tiering_scrub_interval_ms / 1000
        self.sweeper = TopicSweeper(
            tiering.store,
            tiering.cluster_id,
            view=view,
            broker_id=config.broker_id,
            interval_s=config.tiering_scrub_interval_ms / 1000,
            clock=clock,
            rng=rng,
            ownership=tiering.store.ownership,
        )
        self._tiering = tiering
        self._view = view
        bucket = config.tiering_bucket or ""
        self._location = BucketUrl.parse(bucket).location if is_bucket_url(bucket) else ""
        self.inventory = InventoryWriter(
            tiering.store,
            tiering.cluster_id,
            broker_id=config.broker_id,
            held=self._held_objects,
            purged_ids=lambda: view.purged_ids,
            clock=clock,
        )

    def start(self, tasks: Tasks) -> None:
        """Start the background work, which runs until `tasks` are cancelled."""
        tasks.keep(self.topics.run)
        tasks.keep(self.record.run)
        tasks.keep(self.inventory.run)
        tasks.keep(self._scrub_forever)
        tasks.keep(self._scrub_when_inventory_vanishes)
        tasks.every(KEEPER_INTERVAL_S, self.snapshots.poll)
        tasks.every(KEEPER_INTERVAL_S, self.sweeper.poll)

    async def _scrub_forever(self) -> None:
        """Verify the newest objects that this broker has written, because a restore never falls back to older ones."""
        while True:
            await asyncio.sleep(self._scrub_interval_s)
            await self._verify_newest_objects()
            await self.inventory.update(verify=True)

    async def _verify_newest_objects(self) -> bool:
        """Have missing and damaged objects written again. Return whether all of them could be checked."""
        is_complete = True
        for writer in (self.record, self.snapshots, self.topics):
            try:
                await writer.verify()
            except ObjectStoreError as error:
                logger.warning("the scrub cannot read the bucket: %s", error)
                is_complete = False
        return is_complete

    async def _scrub_when_inventory_vanishes(self) -> None:
        """Check all objects of this broker whenever its inventory has vanished, as from a bucket that was emptied."""
        while True:
            await self.inventory.vanished.wait()
            self.inventory.vanished.clear()
            unchecked = self._tiering.all_archivers()
            for _ in range(LOSS_SCRUB_ATTEMPTS):
                is_complete = await self._verify_newest_objects()
                unchecked = await _check_listings(unchecked)
                if is_complete and not unchecked:
                    break
                await asyncio.sleep(LOSS_SCRUB_RETRY_S)

    async def _held_objects(self) -> BucketInventory:
        """Return the keys of the newest objects that this broker has stored or loaded in its current roles.

        They go into the broker's inventory, where the manifests of deleted topics are also marked as tombstones.
        """
        cluster_id = self._tiering.cluster_id
        keys = set(self.snapshots.stored_keys())
        tombstones: set[str] = set()
        async for archivers in in_groups(self._tiering):
            for archiver in archivers:
                manifest = archiver.state.published
                # A partition without a manifest in the bucket has a placeholder with sequence 0, which names no object.
                if manifest is not None and manifest.name.sequence:
                    keys.add(archiver.keys.key(manifest.name))
        async for topics in in_groups(self.topics.stored_manifests()):
            for topic in topics:
                if topic.topic in INTERNAL_TOPICS:
                    continue  # a restore can do without the definitions of the internal topics
                key = TopicKeys(cluster_id, topic.topic, topic.topic_id).key(topic.name)
                keys.add(key)
                if topic.deleted_at_ms is not None:
                    tombstones.add(key)
        record_name = self.record.last_change
        if record_name is not None:
            keys.add(record_name.key(cluster_id))
            # The writer of the cluster record also writes the restore points.
            point_name = points_of(self._view.state).name
            if point_name:
                keys.add(PointName(*point_name).key(cluster_id))
        return BucketInventory(frozenset(keys), frozenset(tombstones), self._location)

    async def before_stop(self) -> None:
        """Save the offsets of the groups that this broker coordinates, or log a warning if that fails or takes too long.

        A stopping broker calls this both before and after it hands its leaderships to other brokers.
        """
        try:
            async with asyncio.timeout(LAST_SNAPSHOTS_S):
                await self.snapshots.write_all()
        except (ObjectStoreError, TimeoutError) as error:
            logger.warning("the last committed offsets are on this broker's volume only: %r", error)


async def _check_listings(archivers: Iterable[Archiver]) -> list[Archiver]:
    """Search the partitions that have uploads for missing objects, and return the archivers that need another search."""
    waiting = iter(archivers)  # shared by the workers, so each archiver is checked once
    incomplete: list[Archiver] = []

    async def work() -> None:
        for archiver in waiting:
            manifest = archiver.state.published
            if archiver.has_ended or manifest is None or not manifest.name.sequence:
                continue
            is_complete = await BucketScrub(archiver, archiver.repair).check_listing()
            if not is_complete:
                incomplete.append(archiver)

    await run_workers(LISTINGS_AT_ONCE, work)
    return incomplete
