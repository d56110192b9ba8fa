"""Decides whether a partition of a transaction was purged, so that it needs no marker.

The transaction coordinator retries a commit or abort marker until every partition of the transaction has it. If a topic
was purged, the retries would never end. `markers.MarkerSender` therefore tests `partition in purged_partitions` before it
gives up on a partition.

It is not enough that the partition is missing from the view (invariant 5). The view may lag, and a vanished PartitionSet
may be restored with records that wait for the marker. The usual evidence is the topic id in `ClusterState`. It is
unavailable for a partition that was recorded without a topic id, and for an id that has dropped out of that bounded list.
Such a partition counts as purged when consistent lists show that neither a PartitionSet nor a Topic has it. Reading these
lists is called an *audit*. See docs/design/coordinators.md#transactions.
"""

import asyncio
import logging
from typing import TYPE_CHECKING, Final, NamedTuple

from strandline_cluster.model import MALFORMED, MAX_PURGED_IDS, PARTITION_SET, TOPIC, Topic
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.stores.store import ClusterStore, StoreError

if TYPE_CHECKING:
    from collections.abc import Collection

    from strandline_broker.txn_partition import TxnPartition
    from strandline_cluster.views.view import ClusterView

logger = logging.getLogger(__name__)
AUDIT_INTERVAL_S: Final = 10.0
"""Minimum time between two audits. The result of an audit is valid until the interval ends."""


class _ExistingTopic(NamedTuple):
    """A topic that a PartitionSet or a Topic describes, with partitions below `partition_count`."""

    name: str
    topic_id: str | None
    partition_count: int


class PurgedPartitions:
    """The evidence of purges for one broker's coordinators. Its sets are bounded by the markers that wait."""

    def __init__(self, view: ClusterView, store: ClusterStore, loop: asyncio.AbstractEventLoop) -> None:
        self._view = view
        self._store = store
        self._loop = loop
        self._requested: set[TxnPartition] = set()
        """The partitions that the next audit searches for."""
        self._absent: Collection[TxnPartition] = ()
        """The partitions that the last audit did not find."""
        self._task: asyncio.Task[None] | None = None

    def __contains__(self, partition: TxnPartition) -> bool:
        return partition.topic_id in self._view.purged_ids or partition in self._absent

    def request_audit(self, partition: TxnPartition) -> None:
        """Search the cluster store for a partition that the view lacks, if its purge could have left no other evidence."""
        # `purged_ids` has every purged topic id until the list is full, so an audit cannot reveal more before then.
        # A partition without an id cannot be looked up in the list, so any purge may have been that of its topic.
        enough_purges = MAX_PURGED_IDS if partition.has_id else 1
        if len(self._view.purged_ids) < enough_purges or partition.topic in INTERNAL_TOPICS:
            return
        self._requested.add(partition)
        if self._task is None or self._task.done():
            self._task = self._loop.create_task(self._audit())

    async def close(self) -> None:
        """Cancel a running audit."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _audit(self) -> None:
        partitions, self._requested = self._requested, set()
        try:
            objects, _ = await self._store.list(TOPIC)
            topics = [
                topic for topic in map(Topic.from_object, objects) if topic.cluster == self._view.cluster_name
            ]
            is_view_fresh = await self._view.refresh(PARTITION_SET)
            if is_view_fresh:
                self._absent = {partition for partition in partitions if not self._exists(partition, topics)}
        except (StoreError, *MALFORMED) as error:
            logger.warning(
                "cannot check whether the partitions of waiting transactions were purged: %r", error
            )
        # While this task sleeps, `request_audit` starts no other audit. The result then expires, because a missing
        # partition may be restored.
        await asyncio.sleep(AUDIT_INTERVAL_S)
        self._absent = ()

    def _exists(self, partition: TxnPartition, topics: Collection[Topic]) -> bool:
        """Whether a PartitionSet has the partition, or the status of a Topic shows that one should."""
        stored = [
            _ExistingTopic(part.topic_name, str(part.topic_id), part.first_partition + len(part.partitions))
            for part in self._view.partition_sets()
            if part.topic_id not in self._view.purged_ids
        ]
        declared = [
            _ExistingTopic(topic.topic_name, topic.status.get("topicId"), topic.status.get("partitions", 0))
            for topic in topics
        ]
        existing = stored + declared
        if partition.has_id:
            return any(topic.topic_id == str(partition.topic_id) for topic in existing)
        return any(
            topic.name == partition.topic and partition.partition < topic.partition_count
            for topic in existing
        )
