"""Decides whether a partition's log still continues the records that a table has.

After a restore or an unclean election, a log can have other records at offsets that were already read, and a fetch at the
next offset succeeds without a sign of it. The evidence and the verdict are those of a mirror. The table has only a digest
of its last batch, though, and not the batch itself.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from strandline_broker.wire import batch
from strandline_cli.client.protocol.router import Key
from strandline_cli.mirror import calls, rules
from strandline_cli.mirror.checkpoint import Checkpoint as MirrorCheckpoint
from strandline_cli.mirror.cluster import Cluster
from strandline_cli.mirror.rules import Comparison
from strandline_cli.table.checkpoint import BatchDigest, Position


def compare(digest: BatchDigest, header: batch.BatchHeader | None) -> Comparison:
    """Compare a digest with the log's first batch that reaches the digest's last offset."""
    if header is None or header.base_offset > digest.last_offset:
        return Comparison.UNKNOWN
    if not digest.record_count or not header.record_count:
        return Comparison.UNKNOWN  # The cleaner merges empty batches.
    if (digest.base_offset, digest.last_offset) != (header.base_offset, header.last_offset):
        return Comparison.DIFFERENT
    if digest.crc == header.crc:
        # A producer may have sent the same batch to a later leader, after other batches.
        return Comparison.SAME if digest.leader_epoch == header.leader_epoch else Comparison.UNKNOWN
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
        data = await calls.read_batch(cluster, cluster.topics[topic], key, digest.last_offset)
        header = None if data is None else batch.read_header(data)
    evidence = rules.Evidence(digest.last_offset + 1, readable.stop, compare(digest, header))
    if evidence.comparison is Comparison.UNKNOWN and digest.leader_epoch >= 0:
        # The batch proves nothing, so the end of its leader epoch in the current log must decide.
        epoch_end = await calls.read_epoch_end(cluster, key, digest.leader_epoch)
        evidence = evidence._replace(epoch_end=epoch_end)
    stored = MirrorCheckpoint(epoch=digest.leader_epoch, epoch_start=digest.base_offset)
    return rules.check_history(topic, stored, evidence) is None
