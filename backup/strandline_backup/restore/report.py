"""The report of a restore, which tells the user what came back and what is missing. This module does no I/O.

The same `Report` has three forms. `Report.status_fields` returns `Cluster.status.restore`. `Report.to_object` and
`Report.lines` return the JSON and the text output of `tier restore`.

Its central statement is the *verdict*, which says how consistent the restored data is:

| the data comes from | verdict |
|---|---|
| a flush (an upload of everything) while the applications were stopped | exactly-once holds |
| a restore point (offsets at which transactions are whole), with its tails | the cluster returns to their last time |
| the last uploads of each partition | exactly-once does not hold, with the reason |

The word "gap" has two meanings here. `Report.gaps` has the ranges of offsets whose objects the bucket has lost. A
partition's `gap` is a number: the records that the old cluster (the *source*) is known to have committed and that do not
come back, whether they were lost or never uploaded.
"""

from collections.abc import Iterable, Iterator
from dataclasses import asdict
from typing import Any

from strandline_backup.restore.access import RestoredAccess, declared_groups
from strandline_backup.restore.as_of_report import as_of_warnings
from strandline_backup.restore.copy import Copied
from strandline_backup.restore.gap_report import GapReport
from strandline_backup.restore.lag_report import lag_warnings
from strandline_backup.restore.missing import missing_warnings
from strandline_backup.restore.plan import (
    DELETED,
    SNAPSHOT_TOPICS,
    TIERING,
    FoundTopic,
    GroupReport,
    PartitionPlan,
)
from strandline_backup.restore.planning import RestorePlan
from strandline_backup.restore.point_report import PointReport
from strandline_backup.restore.restorer import Progress
from strandline_backup.restore.tail_report import loss_after_tail, tail_time_ms, tail_warnings
from strandline_backup.restore.target import matches_flush
from strandline_client.text import format_table
from strandline_cluster.bucket.flush import is_opted_out
from strandline_cluster.reports.wording import first_names, plural
from strandline_cluster.validation.quantity import format_time, size
from strandline_tiered.formats.manifest import NO_TIMESTAMP, Manifest

MAX_LISTED = 50
"""Length of each list in the status. The messages give the full counts."""
_PARTITION_COLUMNS = ("TOPIC", "PARTITION", "START", "END", "HIGH-WATERMARK", "GAP", "BYTES")
_GROUP_COLUMNS = ("OFFSETS", "MOVED-BACK", "LEFT-OUT")


def progress_fields(progress: Progress) -> dict[str, int]:
    """Return `status.restore.progress`."""
    return {
        "segmentsCopied": progress.objects,
        "segmentsTotal": progress.objects_total,
        "bytesCopied": progress.bytes,
        "bytesTotal": progress.bytes_total,
    }


class Report:
    """The result of a restore, or what a restore would do if `copied` is None.

    `warnings` are the facts that the user must know. They go into the Cluster's status, so each one summarizes all
    topics that it affects. `notes` has a line for each topic that the restore changed. Callers may append to both
    lists.
    """

    def __init__(
        self,
        plan: RestorePlan,
        access: RestoredAccess,
        brokers: int,
        copied: Copied | None,
        *,
        is_temporary: bool = False,
    ) -> None:
        self.plan, self.access, self.brokers, self.is_done = plan, access, brokers, copied is not None
        self._progress = copied.progress if copied else Progress()
        self._is_source_writing = copied is not None and copied.source_is_writing
        self._source, self._topics = plan.source, plan.topics.topics
        self._record = plan.source.stored.record
        self._flush = self._record.flush if self._record else None
        self._partitions = [partition for topic in self._topics for partition in topic.partitions]
        restored = {topic.keys.topic_id for topic in self._topics}
        # `_topics` has the plans of the restored topics, and `_source_topics` has the same topics as the source left them.
        self._source_topics = [topic for topic in plan.found if topic.keys.topic_id in restored]
        # A leader that uploads a partition writes an object even if it has no records. A topic without any partition in
        # the bucket was therefore never uploaded, and comes back empty. Older releases did not upload compacted topics.
        uploaded = {topic.keys.topic_id for topic in self._source_topics if topic.partitions}
        self._empty_names = [
            topic.keys.topic
            for topic in self._topics
            if not topic.partitions or topic.keys.topic_id not in uploaded
        ]
        # A label is `<topic name>-<topic id>`. Purged topics are gone on purpose, so they do not count as skipped.
        purged = {topic.label for topic in plan.found if topic.is_purged}
        self._skipped_labels = [label for label, _ in plan.topics.skipped if label not in purged]
        self._deleted_labels = [f"{topic.keys.topic}-{topic.keys.topic_id}" for topic in plan.topics.deleted]
        self._with_fewer_replicas = [topic for topic in self._topics if topic.manifest.replicas > brokers]
        with_deleted = restored | {topic.keys.topic_id for topic in plan.topics.deleted}
        self.gaps = GapReport(
            [topic for topic in plan.found if topic.keys.topic_id in with_deleted], plan.undescribed
        )
        at_point = plan.state.at_point
        self._point = PointReport(at_point, plan, restored) if at_point else None
        self._loss_after_tail = loss_after_tail(plan.state, restored)
        self._why_not_exactly_once = self._exactly_once_obstacle()
        self.exactly_once = not self._why_not_exactly_once
        self.warnings = [
            *self._record_warnings(),
            *self._topic_warnings(),
            *self._access_warnings(),
            *as_of_warnings(plan, is_temporary=is_temporary),
        ]
        self.notes = list(self._describe_changes())

    def _describe_changes(self) -> Iterator[str]:
        """Yield the initial `notes`."""
        yield from self.plan.topics.notes
        # After a restore to a point or to a flush, the verdict already has the time of the records.
        verdict_has_time = self._point is not None or self.exactly_once
        if self._source.as_of and not verdict_has_time:
            uploaded_at_ms = self._uploaded_at_ms
            if uploaded_at_ms:
                yield f"the last upload that comes back is from {format_time(uploaded_at_ms)}"
        for topic in self._with_fewer_replicas:
            yield f"{topic.keys.topic}: had {topic.manifest.replicas} replicas and gets {self.brokers}, one for each broker"

    def _exactly_once_obstacle(self) -> str:
        """Return why exactly-once may not hold after this restore, or an empty string if it holds.

        It holds only if the restore brings back all records and offsets of a flush during which the applications were
        stopped.
        """
        plan = self.plan
        if self.gaps.ranges or self.gaps.stale_partitions or any(item.parsed for item in plan.missing):
            return "objects were missing or damaged"
        # Part of a transaction may be in any topic, so every topic must be complete.
        opted_out = [
            topic.keys.topic
            for topic in self._source_topics
            if topic.manifest and is_opted_out(topic.manifest.config)
        ]
        if opted_out:
            return f"transactions may include topics that opted out of uploads ({first_names(opted_out)})"
        live = [topic for topic in plan.found if not topic.is_deleted]
        skipped = dict(plan.topics.skipped)
        omits_topics = any(topic.label in skipped for topic in live)
        omits_offsets = any(
            topic.keys.topic in SNAPSHOT_TOPICS
            and {topic.keys.topic, topic.label} & plan.request.choice.left_out
            for topic in live
        )
        if omits_topics or omits_offsets or any(topic.is_deleted for topic in self._source_topics):
            return "topics were left out or undeleted"
        if not matches_flush(self._source, live):
            return "records and committed offsets are from different moments"
        return ""

    def _record_warnings(self) -> Iterator[str]:
        """Yield the warnings about records that are or may be missing."""
        yield from missing_warnings(self.plan.missing, self.plan.state.inventory)
        yield from self.gaps.warnings()
        if self._point is not None:
            yield from self._point.warnings()
        yield from lag_warnings(self.plan)
        yield from tail_warnings(self.plan.state)
        if self.plan.state.warning:
            yield self.plan.state.warning
        if self._flush is not None and self._flush.written_after:
            yield "clients wrote to the source after its last flush; what was not uploaded since then is missing"
        if not self.exactly_once and self._point is None:
            yield "an unknown number of records may be missing after the last upload; the known gap does not count them"
        blocked = self._record.blocked_flush if self._record is not None else None
        if blocked is not None:
            time = format_time(blocked.requested_at_ms)
            yield from (f"the flush at {time} did not complete; {problem}" for problem in blocked.problems)
        if self._is_source_writing:
            yield f"cluster {self._source.cluster_id} is still writing; its newer records are not in this cluster"

    def _topic_warnings(self) -> Iterator[str]:
        """Yield the warnings about topics that came back changed, empty or not at all."""
        had_tiering_setting = {
            topic.keys.topic_id
            for topic in self._source_topics
            if topic.manifest and TIERING in topic.manifest.config
        }
        lost_tiering_setting = [
            topic.keys.topic
            for topic in self._topics
            if topic.keys.topic_id in had_tiering_setting and TIERING not in topic.manifest.config
        ]
        deleted = set(self._deleted_labels)
        shrunk = [topic.keys.topic for topic in self._with_fewer_replicas]
        absent = [label for label in self._skipped_labels if label not in deleted]
        yield from _about_topics(self._empty_names, "had no uploads and came back empty")
        yield from _about_topics(
            lost_tiering_setting,
            f"lost {TIERING}=false to keep the uploaded records readable, so new records are uploaded too",
        )
        yield from _about_topics(shrunk, "came back with fewer replicas, one for each broker")
        yield from _about_topics(self._deleted_labels, "came back deleted, and can be undeleted for 24 hours")
        yield from _about_topics(absent, "did not come back")
        yield from lost_manifest_warnings(self._source_topics)

    def _access_warnings(self) -> Iterator[str]:
        """Yield the warnings about ACLs, quotas and passwords that are missing or may be outdated."""
        if self._source.access_record is None:
            yield (
                "an older release wrote the source, or its cluster record is lost, so the bucket has no ACLs, quotas or "
                "users and does not show whether authorization was on"
            )
        elif self._source.stored.is_inherited:
            yield "no broker of the source recorded its ACLs, so they are those of its own restore; repeat later changes"
        names = self.access.users_without_password
        if names:
            yield f"set a new password for {plural(len(names), 'user')}: {first_names(names, MAX_LISTED)}"

    @property
    def _verdict(self) -> str:
        if self._flush is not None and self.exactly_once:
            return f"as of the flush at {format_time(self._flush.requested_at_ms)}; exactly-once holds"
        if self._point is not None:
            return self._point.verdict(len({missing.keys for missing in self.gaps.ranges}))
        return f"Exactly-once does not hold, because {self._why_not_exactly_once}"

    @property
    def _loss(self) -> str:
        """A sentence with the time after which records are missing, or an empty string if there is no such time.

        The report begins with it, because the counts of missing records include only those that the bucket knows.
        """
        if self._flush is not None and self.exactly_once:
            if not self._flush.written_after:
                return ""
            return f"Records written after {format_time(self._flush.requested_at_ms)} are missing."
        point = self.plan.state.point
        if point is not None:
            time = format_time(point.taken_at_ms)
            if self.plan.lagging:
                return f"Records written after {time} are missing, and so are earlier ones of the partitions that lagged."
            return f"Records written after {time} are missing, and their number is unknown."
        if self._loss_after_tail:
            return self._loss_after_tail
        uploaded_at_ms = self._uploaded_at_ms
        if uploaded_at_ms is None:
            return ""
        time = format_time(uploaded_at_ms)
        return f"Records written after {time} are missing, and so are earlier ones that were not uploaded."

    @property
    def _manifests(self) -> list[Manifest]:
        """The source's manifests of the restored partitions."""
        return [part.manifest for topic in self._source_topics for part in topic.partitions if part.manifest]

    @property
    def _uploaded_at_ms(self) -> int | None:
        """The time of the last upload that comes back, or None if no record does."""
        return max(
            (manifest.written_at_ms for manifest in self._manifests if manifest.end_offset), default=None
        )

    @property
    def _newest_record_ms(self) -> int:
        """The timestamp of the newest record that comes back, or NO_TIMESTAMP.

        `_uploaded_at_ms` can be much later, because every new leader rewrites the manifest.
        """
        times_ms = [
            min(part.max_timestamp, manifest.written_at_ms)  # Producers may set future timestamps.
            for manifest in self._manifests
            for part in manifest.parts
        ]
        return max(times_ms, default=NO_TIMESTAMP)

    def status_fields(self) -> dict[str, Any]:
        """Return the fields of a completed restore in `Cluster.status.restore`."""
        partitions_with_gap = sorted(
            (partition for partition in self._partitions if partition.gap), key=lambda part: -part.gap
        )
        uploaded_at_ms = self._uploaded_at_ms
        newest_record_ms = self._newest_record_ms
        groups = (*self.plan.offsets.groups, *self.plan.offsets.share_groups)
        access_record = self._source.access_record
        fields = self._access_object() | {
            "usersWithoutPassword": list(self.access.users_without_password[:MAX_LISTED]),
            "progress": progress_fields(self._progress),
            "topics": len(self._topics),
            "partitions": sum(topic.manifest.partitions for topic in self._topics),
            "groups": sum(bool(group.restored) for group in groups),
            "exactlyOnce": self.exactly_once,
            "point": self._point.to_object() if self._point else None,
            **self._tail_fields(),
            "flushTime": format_time(self._flush.requested_at_ms) if self._flush else None,
            "lastUploadTime": None if uploaded_at_ms is None else format_time(uploaded_at_ms),
            "newestRecordTime": None if newest_record_ms < 0 else format_time(newest_record_ms),
            "accessStateTime": format_time(access_record.written_at_ms) if access_record else None,
            "knownGap": sum(partition.gap for partition in partitions_with_gap),
            "gaps": [
                {"topic": partition.keys.topic, **_end_fields(partition)}
                for partition in partitions_with_gap[:MAX_LISTED]
            ],
            "missingRanges": [missing.to_object() for missing in self.gaps.ranges[:MAX_LISTED]] or None,
            "offsetsMovedBack": sum(group.clamped for group in groups),
            "emptyTopics": self._empty_names[:MAX_LISTED],
            "skippedTopics": self._skipped_labels[:MAX_LISTED],
            "sourceStillWriting": self._is_source_writing,
            "warnings": self.warnings,
        }
        return fields | {"message": self._summary(fields)}

    def _tail_fields(self) -> dict[str, str]:
        time_ms = tail_time_ms(self.plan.state)
        return {} if time_ms is None else {"tailTime": format_time(time_ms)}

    def _summary(self, fields: dict[str, Any]) -> str:
        """Return `status.restore.message`, given the other fields."""
        topics = plural(fields["topics"], "topic")
        groups = plural(fields["groups"], "group")
        acls = plural(fields["acls"], "ACL")
        loss = self._loss
        opening = f"{loss} Restored" if loss else "restored"
        restored = f"{opening} {topics}, {groups} and {acls} from cluster {self._source.cluster_id}"
        if self._source.as_of is not None:
            restored += f" as of {self._source.as_of.time}"
        see_warnings = "; see status.restore.warnings" if self.warnings else ""
        if self.exactly_once:
            return f"{restored}, {self._verdict}{see_warnings}"
        if self._point is not None:
            return f"{restored}. {self._verdict}{see_warnings}"
        upload = "Nothing was uploaded"
        if fields["lastUploadTime"]:
            upload += f" after {fields['lastUploadTime']}"
        if fields["newestRecordTime"]:
            upload = f"The newest record is from {fields['newestRecordTime']}. {upload}"
        at_least = f", and at least {fields['knownGap']}" if fields["knownGap"] else ""
        return f"{restored}. {upload}. The number of missing records is unknown{at_least}. {self._verdict}{see_warnings}"

    def _access_object(self) -> dict[str, Any]:
        acls, quotas, users, without_password = self.access
        return {
            "acls": acls,
            "quotas": quotas,
            "users": users,
            "usersWithoutPassword": list(without_password),
        }

    def to_object(self) -> dict[str, Any]:
        """Return the JSON output of `tier restore`."""
        return {
            "from": str(self._source.cluster_id),
            "clusterId": str(self.plan.request.target_id) if self.is_done else None,
            **({"asOf": self._source.as_of.time} if self._source.as_of else {}),
            "dryRun": not self.is_done,
            "topics": [
                {
                    "topic": topic.keys.topic,
                    "topicId": str(topic.keys.topic_id) if topic.partitions else None,
                    "partitions": list(map(_partition_object, topic.partitions)),
                }
                for topic in self._topics
            ],
            "groups": _group_objects(self.plan.offsets.groups),
            "shareGroups": _group_objects(self.plan.offsets.share_groups),
            "skipped": [{"topic": label, "why": why} for label, why in self.plan.topics.skipped],
            "access": self._access_object() if self.is_done and self._source.access_record else None,
            "exactlyOnce": self.exactly_once,
            "point": self._point.to_object() if self._point else None,
            **self._tail_fields(),
            "missingRanges": [missing.to_object() for missing in self.gaps.ranges],
            "notes": self.notes,
            "warnings": self.warnings,
            "progress": asdict(self._progress) if self.is_done else None,
        }

    def lines(self) -> Iterator[str]:
        """Yield the text output of `tier restore`, after its first line."""
        offsets, progress, access = self.plan.offsets, self._progress, self.access
        if loss := self._loss:
            yield loss
        yield from _table(_PARTITION_COLUMNS, map(_partition_row, self._partitions))
        for title, reports in (("GROUP", offsets.groups), ("SHARE-GROUP", offsets.share_groups)):
            yield from _table((title, *_GROUP_COLUMNS), [group.values() for group in _group_objects(reports)])
        yield from ("", self._verdict, *map(str, self.gaps.ranges), *self.notes)
        if offsets.keys is None:
            yield "the bucket has no group offsets"
        skipped, deleted = dict(self.plan.topics.skipped), set(self._deleted_labels)
        for label in self._skipped_labels:
            if label in deleted:
                yield f"{label}: stays deleted"
            else:
                yield f"{label}: not restored, {skipped[label]}"
        if any(skipped[label] == DELETED for label in self._skipped_labels):
            yield "--topic NAME-ID undeletes a topic that is not purged yet; --include-deleted, all whose names are free"
        yield from (f"warning: {warning}" for warning in self.warnings)
        if any(access):
            counts = f"{plural(access.acls, 'ACL')}, {plural(access.quotas, 'quota')} and {plural(access.users, 'user')}"
            yield f"{counts} that Kafka clients had created"
        groups = declared_groups(self.plan.source.contents)
        if groups:
            yield f"the declared configs of {plural(len(groups), 'group')}, which apply until their Users are applied again"
        if self.is_done:
            yield (
                f"{plural(progress.objects, 'segment')}, {size(progress.bytes)}; {progress.objects_kept} of them were "
                f"there already, {progress.objects_repaired} were damaged and copied again"
            )


def lost_manifest_warnings(topics: Iterable[FoundTopic]) -> Iterator[str]:
    """Warn about the partitions that come back empty, although the bucket has segments of them."""
    without_manifest = [
        f"{partition.keys.topic}-{partition.keys.partition}"
        for topic in topics
        for partition in topic.partitions
        if partition.lacks_manifest
    ]
    if without_manifest:
        yield (
            f"{plural(len(without_manifest), 'partition')} had segments but no partition manifest, and came back empty "
            f"({first_names(without_manifest)}). Unless the first upload was in progress, the bucket has lost the "
            "manifest; recover it and restore again"
        )


def _about_topics(names: list[str], predicate: str) -> Iterator[str]:
    """Yield one sentence about these topics, or nothing if there are none."""
    if names:
        yield f"{plural(len(names), 'topic')} {predicate}: {first_names(names)}"


def _table(columns: tuple[str, ...], rows: Iterable[Iterable[object]]) -> Iterator[str]:
    """Yield an empty line and a table, or nothing if there are no rows."""
    cells = [[str(value) for value in row] for row in rows]
    if cells:
        yield ""
        yield format_table(columns, cells)


def _end_fields(partition: PartitionPlan) -> dict[str, int]:
    return {
        "partition": partition.keys.partition,
        "endOffset": partition.manifest.end_offset,
        "highWatermark": partition.former_high_watermark,
    }


def _partition_object(partition: PartitionPlan) -> dict[str, int]:
    return _end_fields(partition) | {
        "startOffset": partition.manifest.log_start,
        "gap": partition.gap,
        "objectBytes": partition.object_bytes,
        "segments": len(partition.copies),
        "leaderEpoch": partition.leader_epoch,
    }


def _partition_row(partition: PartitionPlan) -> Iterable[object]:
    keys, manifest, high_watermark = partition.keys, partition.manifest, partition.former_high_watermark
    # A negative high watermark means that the bucket does not show how far the source's log reached.
    gap = (high_watermark, partition.gap) if high_watermark >= 0 else ("-", "unknown")
    return (
        keys.topic,
        keys.partition,
        manifest.log_start,
        manifest.end_offset,
        *gap,
        size(partition.object_bytes),
    )


def _group_objects(groups: Iterable[GroupReport]) -> list[dict[str, Any]]:
    return [
        {
            "group": group.group,
            "offsets": group.restored,
            "movedBack": group.clamped,
            "leftOut": group.left_out,
        }
        for group in groups
    ]
