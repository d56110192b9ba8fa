"""Fills the bucket of a stopped cluster with the objects of a busy topic, which has one for every five minutes.

The objects are tiny. Their topic has a tiny segment size too, so leaders do not merge them, as with real objects of over 1
MiB.
"""

import struct
import time
from pathlib import Path
from uuid import UUID, uuid4

from tests.real.old_cluster.commits import LogName
from tests.real.old_cluster.segments import Volumes
from tests.real.old_cluster.workload import ARCHIVE, MINUTE_MS, WEEK_MS

from strandline_broker.log import producers
from strandline_protocol.batch import Record, build_batch
from strandline_tiered.formats.epochs import History, history_of
from strandline_tiered.formats.keys import ManifestName, PartitionKeys, SegmentName, TopicKeys
from strandline_tiered.formats.manifest import (
    Entry,
    Spilled,
    Stamped,
    Uploaded,
    apply,
    empty_manifest,
    spillable,
)
from strandline_tiered.formats.manifest_format import encode_manifest, make_page
from strandline_tiered.formats.segment_object import Companions, SegmentInfo, build
from strandline_tiered.stores.object_store import as_source, pieces

TOPIC_CONFIG = {"internal.segment.bytes": "2048", "retention.ms": "-1", "remote.storage.enable": "true"}
_OBJECT_INTERVAL_MS = 5 * MINUTE_MS
_VALUE = bytes(1000)
_SEQUENCE = 1_000_000
"""Above that of any manifest which the new cluster has written."""


def count_objects(age_ms: int) -> int:
    """Return the objects of one partition. Each has one record, so this is also the partition's end offset."""
    return max(1, min(age_ms, WEEK_MS) // _OBJECT_INTERVAL_MS)


def write_archive(volumes: Volumes, bucket: Path, age_ms: int) -> None:
    """Store the objects, and let the local logs begin after them."""
    (cluster_folder,) = (path.parent for path in bucket.glob("*/topics"))
    topic = TopicKeys(UUID(cluster_folder.name), ARCHIVE.name, volumes.layout.topic_ids[ARCHIVE.name])
    for partition in range(ARCHIVE.partitions):
        with volumes.appending(LogName(ARCHIVE.name, partition)) as writer:
            _write_partition(bucket, topic.partition(partition), writer.epoch, count_objects(age_ms))
            writer.skip_offloaded(count_objects(age_ms))


def _write_partition(bucket: Path, keys: PartitionKeys, epoch: int, objects: int) -> None:
    now_ms = time.time_ns() // 1_000_000
    epochs = history_of([(epoch, 0)])
    manifest = empty_manifest(keys.topic_id, keys.partition, 0)
    for offset in range(objects):
        entry, content = _segment(keys, epochs, offset, now_ms - (objects - offset) * _OBJECT_INTERVAL_MS)
        _put(bucket / keys.key(entry.name), content)
        manifest = apply(manifest, Uploaded(entry, epochs))
        if entries := spillable(manifest):
            page, content = make_page(entries, epoch, uuid4())
            _put(bucket / keys.key(page.name), content)
            manifest = apply(manifest, Spilled(page))
    manifest = apply(manifest, Stamped(ManifestName(epoch, _SEQUENCE), objects, now_ms))
    _put(bucket / keys.key(manifest.name), encode_manifest(manifest))


def _segment(keys: PartitionKeys, epochs: History, offset: int, time_ms: int) -> tuple[Entry, bytes]:
    epoch = epochs[-1].epoch
    log = build_batch([Record(timestamp=time_ms, value=_VALUE)], base_offset=offset, leader_epoch=epoch)
    info = SegmentInfo(keys.topic_id, keys.partition, epoch, offset, offset + 1, time_ms, time_ms)
    companions = Companions(
        time_index=struct.pack(">qI", time_ms, 0), epochs=epochs, producers=producers.encode(())
    )
    content = b"".join(pieces(build(info, as_source((log,)), companions)))
    entry = Entry(
        start_offset=offset,
        end_offset=offset + 1,
        name=SegmentName(offset, epoch, uuid4()).with_newest_ms(time_ms),
        object_bytes=len(content),
        log_bytes=len(log),
        start_position=0,
        base_timestamp=time_ms,
        max_timestamp=time_ms,
    )
    return entry, content


def _put(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
