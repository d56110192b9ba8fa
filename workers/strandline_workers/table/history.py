"""Decides whether a partition's log still has the records that were copied to an Iceberg table.

After a restore or an unclean election, a log can have other records at offsets that were already read. A fetch at the
next offset then succeeds without any sign of that. So the table's checkpoint keeps a *digest* of the last batch that
was read: its offsets, leader epoch, record count and CRC. The log *continues* the table if it still has that batch.

Retention or compaction may have removed or changed the batch, so the comparison can be inconclusive. The leader is then
asked where the batch's leader epoch ends in the current log.

Every error and every new leader epoch repeats the comparison. The writer reads the metadata after each fetch, so that a
restore cannot slip in between the comparison and the records.
"""

from collections.abc import Collection, Mapping

from strandline_client.kafka.cluster import Cluster
from strandline_client.kafka.model import Key
from strandline_client.kafka.requests.offsets import read_epoch_end
from strandline_client.reading.history import Comparison, find_common_end
from strandline_client.reading.probes import read_batch
from strandline_protocol import batch
from strandline_workers.table.checkpoint import BatchDigest, Position


def compare(digest: BatchDigest, header: batch.BatchHeader | None) -> Comparison:
    """Return whether the log still has the batch that a digest describes. UNKNOWN means that the batch proves nothing.

    `header` is the log's first batch that reaches the digest's last offset, or None if that offset cannot be read.
    """
    # Retention or compaction has removed the batch at that offset.
    if header is None or header.base_offset > digest.last_offset:
        return Comparison.UNKNOWN
    if not digest.record_count or not header.record_count:
        return Comparison.UNKNOWN  # The cleaner merges empty batches.
    if (digest.base_offset, digest.last_offset) != (header.base_offset, header.last_offset):
        return Comparison.DIFFERENT
    if digest.crc == header.crc:
        # Equal content in another epoch is no proof. A producer may have sent the batch again to a later leader, whose
        # log has other batches before it.
        return Comparison.SAME if digest.leader_epoch == header.leader_epoch else Comparison.UNKNOWN
    # The CRCs differ. Compaction explains that if it has removed records or has set the batch's delete horizon.
    is_cleaned = digest.record_count != header.record_count or header.has_delete_horizon
    return Comparison.UNKNOWN if is_cleaned else Comparison.DIFFERENT


def missing_partitions(positions: Mapping[int, Position], present: Collection[int]) -> list[int]:
    """Return the partitions from which a batch was read, but which the topic no longer has."""
    return [number for number, position in positions.items() if position.last_batch and number not in present]


async def continues(cluster: Cluster, key: Key, position: Position, readable: range) -> bool:
    """Return whether the log, which has the `readable` offsets, continues a position. Raises RequestError."""
    topic, _ = key
    if readable.stop < position.next_offset:
        return False
    digest = position.last_batch
    if digest is None:
        return True
    header = None
    if digest.last_offset in readable:
        data = await read_batch(cluster, cluster.topics[topic], key, digest.last_offset)
        header = None if data is None else batch.read_header(data)
    comparison = compare(digest, header)
    if comparison is not Comparison.UNKNOWN:
        return comparison is Comparison.SAME
    common_end = readable.stop
    if digest.leader_epoch >= 0:
        # The batch proves nothing, so the end of its leader epoch in the current log must decide.
        epoch_end = await read_epoch_end(cluster, key, digest.leader_epoch)
        common_end = find_common_end(common_end, digest.leader_epoch, digest.base_offset, epoch_end)
    return common_end > digest.last_offset
