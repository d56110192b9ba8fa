"""The part of a restore's report that describes its restore point. This module does no I/O.

Partitions upload their records independently, so the newest uploads may contain only a part of a transaction. A running
cluster therefore regularly stores a restore point.

A restore to the point is consistent, but the user must learn of its limits. Records that were uploaded after the point
are *left behind* in the old cluster's part of the bucket. A partition for which the point has no end offset is
*uncovered*. It comes back with all its uploads, so its transactions may be incomplete.

If tails continue the point, the last of them takes the point's place in the report.
"""

from collections.abc import Collection, Iterator
from typing import Any
from uuid import UUID

from strandline_backup.restore.basis import AtPoint
from strandline_backup.restore.planning import RestorePlan
from strandline_backup.restore.tails.extender import id_of
from strandline_cluster.bucket.flush import describe
from strandline_cluster.partitions.internal_topics import INTERNAL_TOPICS
from strandline_cluster.reports.wording import first_names, plural
from strandline_cluster.validation.quantity import format_time

_MAX_LISTED = 50
"""The length of each list in `status.restore.point`, which must fit into a Kubernetes object."""


class PointReport:
    """The point to which a plan returns. `restored` has the ids of the restored topics."""

    def __init__(self, basis: AtPoint, plan: RestorePlan, restored: Collection[UUID]) -> None:
        point, chain, state, source = basis.point, basis.chain, plan.state, plan.source
        kind = "tail" if chain.heads else "restore point"
        self._origin = f"the selected {kind}" if source.point_time else f"its last {kind}"
        if chain.heads and chain.problem:
            self._origin = "its last usable tail"
        self._tail_fields: dict[str, Any] = {}
        if chain.heads:
            self._tail_fields = {"baseTime": format_time(basis.base.taken_at_ms), "tails": len(chain.heads)}
        self._unrestored_topic_count = sum(
            topic_id not in restored and topic.name not in INTERNAL_TOPICS
            for topic_id, topic in point.topics.items()
        )
        self._verdict = basis.verdict
        self._time = format_time(point.taken_at_ms)
        self._source_id = source.cluster_id
        self._offsets_left_behind = sum(basis.left_behind.get(topic_id, 0) for topic_id in restored)
        self._deleted_after_point = [
            topic.label for topic in state.newest if topic.is_deleted and topic.keys.topic_id in point.topics
        ]
        uncovered = _uncovered_by_reason(basis, plan, restored)
        self._uncovered_count = sum(len(partitions) for partitions in uncovered.values())
        descriptions = [describe(reason, partitions) for reason, partitions in uncovered.items()]
        self._uncovered_descriptions = descriptions[:_MAX_LISTED]

    def verdict(self, partitions_with_gaps: int) -> str:
        """Return a text, without its last period, that says which state came back and where it is not consistent.

        `partitions_with_gaps` is the number of partitions that lack records because objects were lost.
        """
        exceptions = []
        if self._uncovered_count:
            exceptions.append(f"{plural(self._uncovered_count, 'partition')} that the point does not cover")
        if not self._verdict.is_whole:
            exceptions.append(self._verdict.culprits)
        if partitions_with_gaps:
            exceptions.append(f"{plural(partitions_with_gaps, 'partition')} that lost objects")
        if self._unrestored_topic_count:
            exceptions.append(f"{plural(self._unrestored_topic_count, 'topic')} that did not come back")
        except_clause = f", except in {' and '.join(exceptions)}" if exceptions else ""
        return (
            f"The cluster returns to {self._time}, the time of {self._origin}. Transactions are whole and "
            f"match the committed offsets{except_clause}"
        )

    def warnings(self) -> Iterator[str]:
        """Yield what the user must know or do."""
        if self._uncovered_descriptions:
            yield (
                f"the point does not cover {plural(self._uncovered_count, 'partition')}, which came back with all "
                f"uploads, so transactions may be split there ({'; '.join(self._uncovered_descriptions[:3])})"
            )
        if self._offsets_left_behind:
            yield (
                f"{plural(self._offsets_left_behind, 'uploaded record')} from after the point, counting transaction "
                f"markers, stayed behind. Keep the prefix {self._source_id}/, because only a second restore with the "
                "recovery target Newest can read them. Records that were never uploaded are not counted"
            )
        if self._deleted_after_point:
            labels = self._deleted_after_point
            yield f"the source deleted {plural(len(labels), 'topic')} after the point: {first_names(labels)}"

    def to_object(self) -> dict[str, Any]:
        """Return `status.restore.point`, which is also `point` in the JSON output of `tier restore`."""
        return {
            "time": self._time,
            **self._tail_fields,
            "offsetsLeftBehind": self._offsets_left_behind,
            "uncoveredCount": self._uncovered_count,
            "uncovered": self._uncovered_descriptions,
            "deletedTopics": self._deleted_after_point[:_MAX_LISTED],
        }


def _uncovered_by_reason(
    basis: AtPoint, plan: RestorePlan, restored: Collection[UUID]
) -> dict[str, list[tuple[str, int]]]:
    """Return the topic name and index of each uncovered partition, grouped by why the point does not cover it."""
    point, state = basis.point, plan.state
    # A restored topic that was created after the point is known only from the newest uploads.
    names = {
        topic.keys.topic_id: topic.keys.topic for topic in state.newest if topic.keys.topic_id in restored
    }
    names |= {topic_id: topic.name for topic_id, topic in point.topics.items()}
    by_reason: dict[str, list[tuple[str, int]]] = {}
    restored_ends = {
        id_of(partition.keys): partition.manifest.end_offset for partition in plan.copied_partitions
    }
    # A partition that has lagged since before the point has no cut there, but it can still come back with its known end.
    known_ends = {
        partition: end.offset
        for partition, end in (point.ends or {}).items()
        if partition in basis.base.lagging
    }
    exact = {partition for partition, offset in known_ends.items() if restored_ends.get(partition) == offset}
    for (topic_id, index), reason in point.uncovered.items():
        if topic_id in names and (topic_id, index) not in exact:
            by_reason.setdefault(reason, []).append((names[topic_id], index))
    return by_reason
