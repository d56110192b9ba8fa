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


def compare(ours: BatchDigest, theirs: batch.BatchHeader | None) -> Comparison:
    """Compare a digest with the log's first batch that reaches the digest's last offset."""
    if theirs is None or theirs.base_offset > ours.last_offset:
        return Comparison.UNKNOWN
    if not ours.record_count or not theirs.record_count:
        return Comparison.UNKNOWN  # The cleaner merges empty batches.
    if (ours.base_offset, ours.last_offset) != (theirs.base_offset, theirs.last_offset):
        return Comparison.DIFFERENT
    if ours.crc == theirs.crc:
        # A producer may have sent the same batch to a later leader, after other batches.
        return Comparison.SAME if ours.leader_epoch == theirs.leader_epoch else Comparison.UNKNOWN
    is_cleaned = ours.record_count != theirs.record_count or theirs.has_delete_horizon
    return Comparison.UNKNOWN if is_cleaned else Comparison.DIFFERENT


def missing_partitions(positions: Mapping[int, Position], present: Collection[int]) -> list[int]:
    """Return the partitions from which a batch was read, but which the topic no longer has."""
    return [number for number, position in positions.items() if position.last_batch and number not in present]


async def continues(cluster: Cluster, key: Key, position: Position, readable: range) -> bool:
    """Return whether the log, which has the `readable` offsets, continues a position. Raises RequestError."""
    if readable.stop < position.next_offset:
        return False
    ours = position.last_batch
    if ours is None:
        return True
    theirs = None
    if ours.last_offset in readable:
        data = await calls.read_batch(cluster, cluster.topics[key[0]], key, ours.last_offset)
        theirs = None if data is None else batch.read_header(data)
    evidence = rules.Evidence(ours.last_offset + 1, readable.stop, compare(ours, theirs))
    if evidence.comparison is Comparison.UNKNOWN and ours.leader_epoch >= 0:
        evidence = evidence._replace(epoch_end=await calls.read_epoch_end(cluster, key, ours.leader_epoch))
    stored = MirrorCheckpoint(epoch=ours.leader_epoch, epoch_start=ours.base_offset)
    return rules.check_history(key[0], stored, evidence) is None
