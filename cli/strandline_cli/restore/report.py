"""Builds the fields of `Cluster.status.restore` that tell what came back and what is missing. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from strandline_broker.cluster.flush import is_opted_out
from strandline_cli.restore.access import RestoredAccess
from strandline_cli.restore.copy import Copy
from strandline_operator.controller.conditions import plural
from strandline_operator.validation.quantity import format_time
from strandline_tiered.cluster_record import ClusterRecord
from strandline_tiered.flush_digest import contents_digest
from strandline_tiered.lineage import StoredCluster
from strandline_tiered.manifest import NO_TIMESTAMP
from strandline_tiered.restore import Progress

MAX_LISTED = 50
"""Length of each list in the status. The messages give the full counts."""


def progress_fields(progress: Progress) -> dict[str, int]:
    """Return `status.restore.progress`."""
    return {
        "segmentsCopied": progress.objects,
        "segmentsTotal": progress.objects_total,
        "bytesCopied": progress.bytes,
        "bytesTotal": progress.bytes_total,
    }


def report(
    source: StoredCluster, copy: Copy, access: RestoredAccess, warnings: Sequence[str]
) -> dict[str, Any]:
    """Return the fields of a completed restore."""
    record, topics = source.record, copy.topics.topics
    gaps = sorted((one for topic in topics for one in topic.partitions if one.gap), key=lambda one: -one.gap)
    manifests = [one.manifest for topic in copy.found for one in topic.partitions if one.manifest is not None]
    uploaded_at_ms = max((one.written_at_ms for one in manifests if one.end_offset), default=None)
    # Every new leader rewrites the manifest, so `uploaded_at_ms` is only an upper limit. Producers may set future times.
    record_times_ms = (min(part.max_timestamp, one.written_at_ms) for one in manifests for part in one.parts)
    newest_record_ms = max(record_times_ms, default=NO_TIMESTAMP)
    # A leader that uploads a partition writes a claim even if it has no records. Older releases skipped compacted topics.
    uploaded = {topic.keys.topic_id for topic in copy.found if topic.partitions}
    empty = [
        topic.keys.topic for topic in topics if not topic.partitions or topic.keys.topic_id not in uploaded
    ]
    skipped = [name for name, _ in copy.topics.skipped] + [
        one.label for one in copy.deleted if not one.is_purged
    ]
    groups = (*copy.offsets.groups, *copy.offsets.share_groups)
    fields: dict[str, Any] = {
        "progress": progress_fields(copy.progress),
        "topics": len(topics),
        "partitions": sum(topic.manifest.partitions for topic in topics),
        "groups": sum(bool(group.restored) for group in groups),
        "acls": access.acls,
        "quotas": access.quotas,
        "users": access.users,
        "exactlyOnce": is_exactly_once(record, copy),
        "flushTime": format_time(record.flush.requested_at_ms) if record and record.flush else None,
        "lastUploadTime": None if uploaded_at_ms is None else format_time(uploaded_at_ms),
        "newestRecordTime": None if newest_record_ms < 0 else format_time(newest_record_ms),
        "accessStateTime": format_time(record.written_at_ms) if record and record.contents else None,
        "knownGap": sum(one.gap for one in gaps),
        "gaps": [
            {
                "topic": one.keys.topic,
                "partition": one.keys.partition,
                "endOffset": one.manifest.end_offset,
                "highWatermark": one.former_high_watermark,
            }
            for one in gaps[:MAX_LISTED]
        ],
        "offsetsMovedBack": sum(group.clamped for group in groups),
        "emptyTopics": empty[:MAX_LISTED],
        "skippedTopics": skipped[:MAX_LISTED],
        "usersWithoutPassword": list(access.users_without_password[:MAX_LISTED]),
        "sourceStillWriting": copy.source_is_writing,
        "warnings": [*warnings, *_warnings(source, copy, len(empty), len(skipped), access)],
    }
    return fields | {"message": _summary(source, fields)}


def is_exactly_once(record: ClusterRecord | None, copy: Copy) -> bool:
    """Whether the restored records and offsets are those of a flush with stopped applications."""
    flush = record.flush if record is not None else None
    if flush is None or not flush.quiescent or copy.topics.skipped:
        return False
    # A topic that opted out may still have older objects, which a flush does not count.
    topics = [one for one in copy.found if one.manifest is None or not is_opted_out(one.manifest.config)]
    partitions = [one for topic in topics for one in topic.partitions]
    ends = [
        (one.keys.topic_id, one.keys.partition, one.manifest.upload_from)
        for one in partitions
        if one.manifest
    ]
    return flush.contents == contents_digest(
        ends, [one.offsets for one in partitions if one.offsets is not None]
    )


def _summary(source: StoredCluster, fields: dict[str, Any]) -> str:
    topics, groups, acls = (plural(fields[f"{noun.lower()}s"], noun) for noun in ("topic", "group", "ACL"))
    restored = f"restored {topics}, {groups} and {acls} from cluster {source.cluster_id}"
    more = "; see status.restore.warnings" if fields["warnings"] else ""
    if fields["exactlyOnce"]:
        return f"{restored}, as of the flush at {fields['flushTime']}; exactly-once holds{more}"
    upload = "Nothing was uploaded"
    if fields["lastUploadTime"]:
        upload += f" after {fields['lastUploadTime']}"
    if fields["newestRecordTime"]:
        upload = f"The newest record is from {fields['newestRecordTime']}. {upload}"
    return (
        f"{restored}. {upload}. The known gap is {plural(fields['knownGap'], 'offset')}, and records that were "
        "not uploaded yet are missing too. Exactly-once does not hold, because records and committed offsets are from "
        f"different moments{more}"
    )


def _warnings(
    source: StoredCluster, copy: Copy, empty: int, skipped: int, access: RestoredAccess
) -> Iterator[str]:
    if source.record is None or source.record.contents is None:
        yield (
            "an older release wrote the source, so the bucket has no ACLs, quotas or users and does not show whether "
            "authorization was on"
        )
    if source.record is not None and source.record.flush is not None and source.record.flush.written_after:
        yield "clients wrote to the source after its last flush; what was not uploaded since then is missing"
    if copy.source_is_writing:
        yield f"cluster {source.cluster_id} is still writing to its bucket; its newer records are not in this cluster"
    if empty:
        yield f"{plural(empty, 'topic')} had no uploads and came back empty; see status.restore.emptyTopics"
    if skipped:
        yield f"{plural(skipped, 'deleted or skipped topic')} did not come back; see status.restore.skippedTopics"
    if count := len(access.users_without_password):
        yield f"set a new password for {plural(count, 'user')}; see status.restore.usersWithoutPassword"
