"""Restores a lost cluster's objects into an empty bucket, and reads them there without a broker."""

from uuid import UUID

from tests.checks.committed_reads import read_committed
from tests.harness.points.cluster import Restored
from tests.virtual.memory_store import MemoryStore

from strandline_backup.restore.cluster_reader import read_cluster
from strandline_backup.restore.copy import copy_plan
from strandline_backup.restore.plan import Choice
from strandline_backup.restore.planning import RestoreRequest, plan_restore
from strandline_backup.restore.restorer import Progress
from strandline_backup.restore.source import Source
from strandline_broker.log.state.transactions import decode_aborted
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_tiered.formats.segment_object import parse_trailer
from strandline_tiered.reading.cluster_catalog import read_stored_cluster

_NEW_ID = UUID(int=1, version=4)


async def restore_objects(bucket, cluster_id, now_ms):
    """Return what a `read_committed` consumer and the group `g` would find after a restore to `Point`."""
    stored, new_bucket = await read_stored_cluster(bucket, cluster_id), MemoryStore()
    source = Source(bucket, stored, stored.record, is_elsewhere=True)
    plan = await plan_restore(RestoreRequest(source, _NEW_ID, Choice(), 1, now_ms, RecoveryTarget.POINT))
    await copy_plan(plan, new_bucket, Progress())
    restored = Restored({"phase": "Completed"})
    for topic in await read_cluster(new_bucket, _NEW_ID):
        for index in range(topic.manifest.partitions if topic.manifest else 0):
            restored.records[topic.keys.topic, index] = []
        for partition in topic.partitions:
            if partition.offsets is not None:
                committed = partition.offsets.groups.get("g", {})
                restored.offsets |= {tuple(where): value.offset for where, value in committed.items()}
            elif partition.manifest is not None:
                restored.records[topic.keys.topic, partition.keys.partition] = _records_of(
                    new_bucket, partition
                )
    return restored


def _records_of(bucket, partition):
    records = []
    for part in partition.manifest.parts:
        for entry in partition.entries_of(part):
            data = bucket.objects[entry.key(partition.keys)]
            companions = parse_trailer(data[entry.log_bytes :], entry.object_bytes).companions
            aborted = [
                (abort.producer_id, abort.first_offset)
                for abort in decode_aborted(companions.aborted_transactions)
            ]
            seen, _ = read_committed(
                data[entry.start_position : entry.log_bytes], aborted, entry.start_offset
            )
            records += seen
    return records
