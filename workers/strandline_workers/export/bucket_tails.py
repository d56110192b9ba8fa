"""Adds a cluster's tails to the uploads of one topic, by the rules of a restore of the newest uploads.

The tails become segment objects in a view of the bucket, as for a restore. Unlike a restore's plan, this module lists no
other topic, so a reader whose credentials cover only its topic's prefix still works. That reader gets no tails.
"""

import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping

from strandline_backup.restore.plan import Choice, FoundPartition, FoundTopic
from strandline_backup.restore.source import Source
from strandline_backup.restore.tails.download import UNREADABLE
from strandline_backup.restore.tails.listing import find_source_tails
from strandline_backup.restore.tails.restored import RestoredTails
from strandline_tiered.formats.keys import PartitionKeys, TopicKeys
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.formats.restore_point import load_newest_point
from strandline_tiered.protocol.newest_objects import load_newest_topic_manifest
from strandline_tiered.reading.lineage import StoredCluster
from strandline_tiered.stores.object_store import ObjectStore


class TopicTails:
    """Some partitions of a topic with their tails. The owner must close `tails`."""

    def __init__(self, tails: RestoredTails, uploaded: FoundTopic, extended: FoundTopic) -> None:
        self.tails = tails
        self._uploaded_ends = {
            partition.keys: partition.manifest.upload_from
            for partition in uploaded.partitions
            if partition.manifest
        }
        self.manifests = {partition.keys: partition.manifest for partition in extended.partitions}
        """The manifests with the segments that were built from the tails, which `tails.bucket` has."""

    def stable_end(self, keys: PartitionKeys, end_offset: int) -> int:
        """Return the offset below which the outcome of every transaction is known.

        The built segments list an open transaction as aborted, although it may still commit.
        """
        uploaded_end, open_transactions = self._uploaded_ends.get(keys, 0), self.tails.open_at_end(keys)
        if open_transactions is None:
            return min(uploaded_end, end_offset)
        first_open = min((transaction.first_offset for transaction in open_transactions), default=end_offset)
        return min(max(uploaded_end, first_open), end_offset)

    async def extend(self, keys: PartitionKeys, manifest: Manifest) -> Manifest:
        """Add the tails to a newer manifest. Raises ObjectStoreError, SourceChangedError."""
        extended = await self.tails.extend_again(FoundPartition(keys, 0, manifest))
        return extended.manifest or manifest

    def warnings(self) -> Iterator[str]:
        """Yield a warning if the tails have later records that cannot be used."""
        if self.tails.problem or self.tails.incomplete:
            cause = self.tails.problem or "they do not continue the uploads"
            yield f"the newest rows may be missing, because the tails cannot be used: {cause}"


async def load_topic_tails(
    store: ObjectStore,
    keys: TopicKeys,
    partitions: Collection[int],
    load_manifests: Callable[[], Awaitable[Mapping[int, Manifest | None]]],
) -> TopicTails | None:
    """Return None if the cluster has no tails that may be read. Also raises FormatError, SourceChangedError.

    `load_manifests` returns the newest manifests of `partitions`. It is called after the tails are listed, because a
    running cluster deletes tails once its manifests have their records.
    """
    source, point = Source(store, StoredCluster(keys.cluster_id), None), None
    with contextlib.suppress(*UNREADABLE):
        point = await load_newest_point(store, source.cluster_id)
    if point is not None and point.withdrawn:
        point = None
    listing = await find_source_tails(source, point)
    if listing.highest_name is None and not (point and point.pieces):
        return None
    topic_manifest, manifests = await load_newest_topic_manifest(store, keys), await load_manifests()
    stored = (FoundPartition(keys.partition(index), 0, manifest) for index, manifest in manifests.items())
    uploaded = FoundTopic(keys, 0, topic_manifest, tuple(stored))
    wanted = {(keys.topic_id, index) for index in partitions}
    tails = RestoredTails(source, point, listing, [uploaded], Choice())
    with tails.closing_on_error():
        (extended,) = (
            found for found in await tails.extend_newest(wanted.__contains__) if found.keys == keys
        )
    return TopicTails(tails, uploaded, extended)
