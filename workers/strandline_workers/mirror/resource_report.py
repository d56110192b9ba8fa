"""Builds the report that the copier's pod stores in the field `status.copier` of its Mirror resource.

The copier describes its progress in a `MirrorStatus`. That status lists every partition, so it can be too large for a
Kubernetes object. `build_report` therefore makes a report with three parts:

- Totals and a phase, which cover all topics.
- *Findings*, which also cover all topics. A finding is a reason, a message and a severity. The operator derives the
  conditions of the Mirror from the findings.
- The details of as many topics and partitions as fit, with preference for those that a user must look at.

`LagClock` supplies the lag in seconds, which decides whether the mirror is ready. This module does no I/O.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple

import orjson

from strandline_cluster.reports.wording import first_names, plural
from strandline_cluster.reports.workers import NOTE, PROMOTED, STALLED, WAITING, finding
from strandline_cluster.validation.quantity import format_time
from strandline_workers.mirror.spec import MirrorSpec, selects
from strandline_workers.mirror.status import (
    MirrorStatus,
    PartitionStatus,
    Reason,
    TopicState,
    TopicStatus,
)

# A mirror that is further behind is not ready.
MAX_LAG_S: Final = 60
# The bytes of JSON that topics, partitions and the names of promoted topics may take in a report. etcd stores at most 1.5
# MiB per object, and every report is a new version of the Mirror.
_TOPIC_BYTES: Final = 200_000
_PARTITION_BYTES: Final = 400_000
_PROMOTED_NAME_BYTES: Final = 300_000
# The number of listed partitions in topics that have no problem and were not promoted with `force`.
_ORDINARY_PARTITIONS: Final = 100
# The limit for other lists, such as the problems of a topic.
_MAX_LIST_ENTRIES: Final = 20
# The copier retries these, and they may end without a user. Other problems are reported as stalled.
_TRANSIENT_REASONS: Final = (
    Reason.SOURCE_UNAVAILABLE,
    Reason.TARGET_UNAVAILABLE,
    Reason.SOURCE_REJECTED,
    Reason.SOURCE_DAMAGED,
    Reason.LAGGING,
    Reason.TARGET_REJECTED,
    Reason.TOPIC_NOT_FOUND,
    Reason.GROUPS_NOT_COPIED,
)


class _Mark(NamedTuple):
    """An end offset of the source that the copier has yet to reach, and when the source reported it."""

    end: int
    observed_ms: int
    complete_ms: int | None
    """The target has every record that the source had at this time. None until the copier has reached a mark."""


class LagClock:
    """Measures how many seconds a mirror is behind its source.

    A lag in offsets does not show whether a mirror keeps up, because a busy source is always ahead. The clock therefore
    keeps a *mark* for each partition: an end offset of the source, and the time when the source reported it. If the
    source ended at offset 500 at 12:00:00 and the copier has passed 500, the partition is complete as of 12:00:00. The
    clock then sets a new mark at the source's current end.
    """

    def __init__(self) -> None:
        self._marks: dict[tuple[str, int], _Mark] = {}

    def measure(self, status: MirrorStatus) -> int | None:
        """Advance the marks, and return the lag in seconds of the partition that is furthest behind.

        A result of N means that the target has every record that the source had N seconds ago. Promoted topics are
        ignored. The result is None if a partition has not reached its first mark, or if there is nothing to measure.
        """
        marks: dict[tuple[str, int], _Mark] = {}
        complete_times_ms: list[int] = []
        is_known = True
        for topic in status.topics:
            if topic.state is TopicState.PROMOTED:
                continue
            if not topic.partitions:
                is_known = False
            for row in topic.partitions:
                mark = _next_mark(self._marks.get((topic.name, row.partition)), row)
                if mark is not None:
                    marks[topic.name, row.partition] = mark
                if mark is None or mark.complete_ms is None:
                    is_known = False
                else:
                    complete_times_ms.append(mark.complete_ms)
        self._marks = marks
        if not is_known or not complete_times_ms:
            return None
        return max(0, status.observed_ms - min(complete_times_ms)) // 1000


def _next_mark(mark: _Mark | None, row: PartitionStatus) -> _Mark | None:
    """Return a partition's mark. It moves to the source's current end only after the copier has reached the old mark."""
    if row.source_end is None or row.observed_ms is None:
        return mark
    if row.lag == 0:
        return _Mark(row.source_end, row.observed_ms, complete_ms=row.observed_ms)
    if mark is None:
        return _Mark(row.source_end, row.observed_ms, complete_ms=None)
    if row.copied is not None and row.copied >= mark.end:
        return _Mark(row.source_end, row.observed_ms, complete_ms=mark.observed_ms)
    return mark


def build_report(
    status: MirrorStatus,
    spec: MirrorSpec,
    generation: int,
    lag_s: int | None,
    promoted_names: Collection[str] = (),
) -> dict[str, Any]:
    """Return the value of `status.copier`.

    `generation` is the generation of the Mirror that `spec` comes from, and `lag_s` is the result of
    `LagClock.measure`. `promoted_names` are the topics that are known to be promoted. The report keeps them for the
    next copier, which gets them from `recorded_promotions`.
    """
    # A promotion is pending if it has begun, or if the spec requests it and it is not complete.
    pending = [
        topic
        for topic in status.topics
        if topic.state is TopicState.PROMOTING
        or (topic.state is not TopicState.PROMOTED and selects(spec.promote, topic.name))
    ]
    findings = list(_findings(status, pending, lag_s))
    topics = _listed_topics(status, {topic.name for topic in pending})
    report = _with_short_lists(status.to_json()) | {
        "observedGeneration": generation,
        "phase": _phase(status, findings, is_promoting=bool(pending), lag_s=lag_s),
        "topicCount": len(status.topics),
        "promotedTopics": sum(topic.state is TopicState.PROMOTED for topic in status.topics),
        "pendingPromotions": len(pending),
        "findings": findings,
        "topics": topics,
    }
    if status.promoted and any(topic.forced for topic in status.topics):
        del report["lag"]  # zero would suggest that nothing was lost
    if lag_s is not None:
        report["lagSeconds"] = lag_s
    if len(topics) < len(status.topics):
        report["omittedTopics"] = len(status.topics) - len(topics)
    if promoted_names:
        report["promotedNames"] = _names_that_fit(status, promoted_names)
    return report


def recorded_promotions(report: Mapping[str, Any]) -> set[str]:
    """Return the topics that a report records as promoted.

    If a user deletes a promoted topic, the target no longer shows that it was promoted. A new copier needs these names
    so that it does not copy such a topic again.
    """
    # An earlier copier or CRD has no `promotedNames`.
    listed = {entry["name"] for entry in report.get("topics", ()) if entry["state"] == TopicState.PROMOTED}
    return listed.union(report.get("promotedNames", ()))


def _names_that_fit(status: MirrorStatus, promoted_names: Collection[str]) -> list[str]:
    """Return as many names of promoted topics as fit into the report, in sorted order.

    Topics that still exist in the target are omitted first, because a new copier can see the promotion in their
    settings.
    """
    in_target = {topic.name for topic in status.topics if topic.partitions}
    names = []
    remaining_bytes = _PROMOTED_NAME_BYTES
    for name in sorted(promoted_names, key=lambda name: (name in in_target, name)):
        remaining_bytes -= len(f'"{name}",')
        if remaining_bytes < 0:
            break
        names.append(name)
    return sorted(names)


def _findings(
    status: MirrorStatus, pending: list[TopicStatus], lag_s: int | None
) -> Iterator[dict[str, str]]:
    """Yield the findings from which the operator derives the conditions of the Mirror."""
    forced = [topic for topic in status.topics if topic.forced]
    if forced:
        yield finding("ForcedPromotion", _forced_message(forced), NOTE)
    differing = [topic.name for topic in status.topics if topic.differences or topic.omitted_differences]
    if differing:
        message = (
            f"{first_names(differing)}: see the differences from the source with: strandline mirror status"
        )
        yield finding("TargetDiffers", message, NOTE)
    problems = status.all_problems()
    for reason, count in Counter(problem.reason for problem in problems).items():
        message = next(problem.message for problem in problems if problem.reason is reason)
        if count > 1:
            message += f" (and {count - 1} more)"
        yield finding(reason, message, _severity(reason, is_promoted=status.promoted))
    if pending:
        blocker = next((f": {topic.blockers[0].message}" for topic in pending if topic.blockers), "")
        yield finding(
            "Promoting", f"promoting {first_names([topic.name for topic in pending])}{blocker}", WAITING
        )
    if status.promoted:
        return
    offsets = "an unknown number of offsets" if status.lag is None else plural(status.lag, "offset")
    if not status.topics and not problems:
        yield finding(Reason.TOPIC_NOT_FOUND, "spec.topics selects no topic of the source", WAITING)
    elif status.topics and lag_s is None:
        yield finding("Copying", f"the copier has not caught up since its start; {offsets} to copy", WAITING)
    elif lag_s is not None and lag_s > MAX_LAG_S:
        message = (
            f"the source's records of the last {lag_s} s may be missing; the last known lag is {offsets}"
        )
        yield finding(Reason.LAGGING, message, WAITING)


def _severity(reason: Reason, *, is_promoted: bool) -> str:
    """Return whether a problem is only worth a note, may end by itself, or has stalled the mirror."""
    if reason is Reason.SETTINGS_DIFFER:
        return NOTE
    if reason is Reason.SOURCE_UNAVAILABLE and is_promoted:
        return NOTE  # A promoted mirror no longer needs its source.
    return WAITING if reason in _TRANSIENT_REASONS else STALLED


def _forced_message(forced: list[TopicStatus]) -> str:
    """Describe which records the target may lack because these topics were promoted with `force`."""
    rows = [row for topic in forced for row in topic.partitions]
    times = [row.observed_ms for row in rows if row.observed_ms is not None]
    text = f"{first_names([topic.name for topic in forced])}: promoted with force"
    if not rows or len(times) < len(rows) or any(row.lag is None for row in rows):
        return f"{text}; it is unknown which records are missing"
    lag = plural(sum(row.lag or 0 for row in rows), "offset")
    return (
        f"{text} at a last known lag of {lag}; records that the source received after {format_time(min(times))} "
        "are unknown"
    )


def _phase(
    status: MirrorStatus, findings: list[dict[str, str]], *, is_promoting: bool, lag_s: int | None
) -> str:
    """Summarize the mirror in one word. It is "Copying" until it has caught up once, and "Following" afterwards."""
    if status.promoted:
        return PROMOTED
    if any(entry["severity"] == STALLED for entry in findings):
        return TopicState.STALLED.value
    if is_promoting:
        return TopicState.PROMOTING.value
    if all(topic.state is TopicState.PENDING for topic in status.topics):
        return TopicState.PENDING.value
    return "Copying" if lag_s is None else TopicState.FOLLOWING.value


def _listed_topics(status: MirrorStatus, pending: set[str]) -> list[dict[str, Any]]:
    """Return the topics that fit into the report. Each has the partitions that fit, and the number of the others."""

    def needs_attention(topic: TopicStatus) -> bool:
        if topic.forced or topic.problems or topic.differences:
            return True
        if any(row.problem for row in topic.partitions):
            return True
        # A problem of the whole mirror affects every topic that is not promoted.
        return bool(status.problems) and topic.state is not TopicState.PROMOTED

    # Pending promotions come first, then the topics that need attention, and then those with the largest lag.
    ranked = sorted(
        status.topics,
        key=lambda topic: (topic.name not in pending, not needs_attention(topic), -(topic.lag or 0)),
    )
    listed = []
    free_topic_bytes = _TOPIC_BYTES
    free_partition_bytes = _PARTITION_BYTES
    free_ordinary_rows = _ORDINARY_PARTITIONS
    for topic in ranked:
        entry = _with_short_lists(topic.to_json() | {"partitions": []})
        free_topic_bytes -= len(orjson.dumps(entry))
        if free_topic_bytes < 0:
            break
        # Partitions with a problem come first, and then those with the largest lag.
        rows = sorted(topic.partitions, key=lambda row: (row.problem is None, -(row.lag or 0)))
        if not needs_attention(topic):
            rows = rows[:free_ordinary_rows]
            free_ordinary_rows -= len(rows)
        for row in rows:
            free_partition_bytes -= len(orjson.dumps(row.to_json()))
            if free_partition_bytes < 0:
                break
            entry["partitions"].append(row.to_json())
        entry["partitions"].sort(key=lambda row: row["partition"])
        omitted = len(topic.partitions) - len(entry["partitions"])
        if omitted:
            entry["omittedPartitions"] = omitted
        listed.append(entry)
    return sorted(listed, key=lambda entry: entry["name"])


def _with_short_lists(fields: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of a JSON object in which each list is cut to `_MAX_LIST_ENTRIES` entries.

    A list of strings that was cut gets a last entry such as "and 5 more".
    """
    shortened = dict(fields)
    for name, value in fields.items():
        if isinstance(value, list) and len(value) > _MAX_LIST_ENTRIES:
            omission_note = (
                [f"and {len(value) - _MAX_LIST_ENTRIES} more"] if isinstance(value[0], str) else []
            )
            shortened[name] = value[:_MAX_LIST_ENTRIES] + omission_note
    return shortened
