"""Derives the conditions that concern the bucket from the brokers' reports. Pure.

    condition           present                             meaning
    TieringReachable    whenever the Cluster has tiering    the brokers can use the bucket
    TieringProtected    whenever the Cluster has tiering    uploads and tails are in time, and no uploaded object is lost
    DiskPressure        only while it lasts                 brokers throttle or reject producers

*Tiering* is the upload of log segments from the brokers' volumes to the bucket. Each condition is returned as a `Finding`,
whose `holds` becomes the condition's status: True, False, or None for Unknown.

Each change between good and bad causes an Event. Records stay safe on the volumes during a bucket outage, so the Cluster
becomes unready only when requests fail.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from strandline_cluster.model import (
    BUCKET_READY,
    CLUSTER,
    PRODUCERS_REFUSED,
    PRODUCERS_THROTTLED,
)
from strandline_cluster.reports.reasons import POSITIVE, Effect, FindingReason, Reason
from strandline_cluster.reports.wording import first_names, name_brokers, plural
from strandline_operator.controller.actions import Notice
from strandline_operator.controller.bucket import restore_points
from strandline_operator.controller.status import health
from strandline_operator.controller.status.cluster_entries import cluster_entries
from strandline_operator.controller.status.conditions import Finding, Problem
from strandline_operator.controller.status.pressure_cause import explain_pressure
from strandline_operator.controller.status.topic_sizes import (
    HANGING,
    LOST,
    TierProblem,
    TopicBytes,
)
from strandline_operator.controller.world import World

REACHABLE: Final = "TieringReachable"
PROTECTED: Final = "TieringProtected"
DISK_PRESSURE: Final = "DiskPressure"
_UPLOADS_PENDING_MESSAGE: Final = (
    "nothing is in the bucket yet: a segment is uploaded when it is full, or reaches segment.ms or "
    "tiering_max_unuploaded_age_ms (ten minutes)"
)


class _EventReasons(NamedTuple):
    """The reasons of a condition's Events: when the condition turns bad, and when it turns good."""

    bad: str
    good: str


_EVENTS: Final = {
    REACHABLE: _EventReasons(bad="BucketUnreachable", good="BucketReachable"),
    PROTECTED: _EventReasons(bad="RecordsUnprotected", good="RecordsProtected"),
    DISK_PRESSURE: _EventReasons(bad="DiskPressure", good="DiskPressureOver"),
}
# The syntax of a Kubernetes reason. A bucket's error code comes from its server and may not match.
_REASON: Final = re.compile(r"[A-Za-z]([A-Za-z0-9_,:]{0,100}[A-Za-z0-9_])?", re.ASCII)


def has_tiering(world: World) -> bool:
    """Return whether the Cluster has a bucket."""
    return world.cluster is not None and bool(world.cluster.spec.get("tiering"))


def bucket_findings(world: World, tiered: TopicBytes) -> list[Finding]:
    """Return the bucket's conditions. `tiered` is the sum of all tiered topics."""
    if not has_tiering(world):
        return [*_disk_pressure(world)]
    if world.suspension.is_stopped:
        return [Finding(kind, Reason.SUSPENDED, "no broker is running", holds=None) for kind in POSITIVE]
    entries = cluster_entries(world)
    reachable = _unless_reported(_reachable(world), entries, (Reason.BUCKET_OPERATION_FAILING,))
    protected = _unless_reported(_protected(world, tiered), entries, restore_points.UNPROTECTED_REASONS)
    if protected.holds and any(report.bucket not in ("", BUCKET_READY) for report in world.storage.values()):
        message = f"uploads cannot be confirmed while the bucket is unusable; see {REACHABLE}"
        protected = Finding(PROTECTED, FindingReason.BUCKET_UNUSABLE, message, holds=None)
    return [reachable, _unless_tails_are_late(protected, world), *_disk_pressure(world)]


def _unless_tails_are_late(protected: Finding, world: World) -> Finding:
    """Return `TieringProtected`, corrected by the age of the backup. A finding that is already False keeps its reason."""
    if protected.holds is False:
        return protected
    if message := restore_points.describe_late_tails(world):
        return Finding(PROTECTED, FindingReason.TAILS_LATE, message, holds=False)
    if protected.holds and restore_points.is_announcement_overdue(world):
        return Finding(PROTECTED, FindingReason.TAILS_NOT_ANNOUNCED, restore_points.NOT_ANNOUNCED, holds=None)
    return protected


def _unless_reported(finding: Finding, entries: Sequence[health.Entry], reasons: Sequence[Reason]) -> Finding:
    """Return a finding, corrected by the problems (`entries`) that the brokers have reported over HTTP.

    A finding that is already False keeps its own reason. Any other becomes False if an entry has one of the `reasons`.
    Otherwise it becomes Unknown if a broker does not respond, because that broker may have such a problem.
    """
    if finding.holds is False:
        return finding
    for entry in entries:
        if entry["reason"] in reasons:
            return Finding(finding.kind, entry["reason"], health.describe(entry), holds=False)
    for entry in entries:
        if entry["reason"] == Reason.BROKERS_NOT_REPORTING:
            return Finding(finding.kind, entry["reason"], health.describe(entry), holds=None)
    return finding


def bucket_problems(world: World) -> list[Problem]:
    """Return the bucket's problems that make the Cluster unready."""
    return [
        Problem(Reason.PRODUCERS_REFUSED, finding.message)
        for finding in _disk_pressure(world)
        if finding.reason == Reason.PRODUCERS_REFUSED
    ]


def topic_problems(topic_name: str, reported: Iterable[TierProblem]) -> list[Problem]:
    """Return a Topic's problems for records that are unavailable until a user acts."""
    problems = []
    for problem in reported:
        records = (
            f"records {problem.start_offset} to {problem.end_offset - 1} of partition {problem.partition}"
        )
        discard = (
            f"give them up, and all earlier records, with `strandline topics delete-records {topic_name} "
            f"--partition {problem.partition} --before {problem.end_offset}`"
        )
        if problem.kind == LOST:
            reason = Reason.RECORDS_LOST
            message = (
                f"{records} are lost: {problem.message} from the bucket. Bring the objects back, or {discard}"
            )
        elif problem.kind == HANGING:
            reason, message = Reason.TRANSACTION_HANGS, problem.message
        elif problem.end_offset > problem.start_offset:
            reason = Reason.TIERING_STUCK
            message = (
                f"{records} cannot be read, and newer ones are not tiered: {problem.message}. Restore the lost "
                f"objects and restart the partition's leader, or {discard}"
            )
        else:
            reason = Reason.TIERING_STUCK
            message = (
                f"partition {problem.partition} is no longer tiered: {problem.message}; "
                "see docs/operations.md#tieringstuck"
            )
        problems.append(Problem(reason, message, Effect.WARNING))
    return problems


def _reachable(world: World) -> Finding:
    """Return `TieringReachable` according to the Leases of the brokers that have tried the bucket."""
    reports = {broker_id: report for broker_id, report in sorted(world.storage.items()) if report.bucket}
    if not reports:
        return _unknown(REACHABLE)
    failing = [broker_id for broker_id, report in reports.items() if report.bucket != BUCKET_READY]
    if not failing:
        message = f"the bucket responds to {name_brokers(reports)}; "
        if all(report.conditional_writes for report in reports.values()):
            message += "it honours conditional writes"
        else:
            message += "it ignores conditional writes (which safety does not need)"
        return Finding(REACHABLE, FindingReason.BUCKET_ANSWERS, message, holds=True)
    first = reports[failing[0]]
    failure_times = [reports[broker_id].unreachable_since for broker_id in failing]
    known_times = [time for time in failure_times if time]
    since = f" since {min(known_times)}" if known_times else ""
    message = (
        f"{name_brokers(failing)} cannot use the bucket{since} ({first.message}). "
        "Records stay on the volumes until it responds: check the bucket, spec.tiering, its credentials and the network"
    )
    reason = first.bucket if _REASON.fullmatch(first.bucket) else FindingReason.REFUSED
    return Finding(REACHABLE, reason, message, holds=False)


def _protected(world: World, tiered: TopicBytes) -> Finding:
    """Return `TieringProtected`, which is False if uploads have stopped or are late, or if uploaded objects are lost."""
    reports = dict(sorted(world.storage.items()))
    if not any(report.bucket for report in reports.values()):
        return _unknown(PROTECTED)
    stuck = [broker_id for broker_id, report in reports.items() if report.stuck]
    late = [broker_id for broker_id, report in reports.items() if report.unprotected_since]
    sentences = []
    if stuck:
        stuck_count = sum(reports[broker_id].stuck for broker_id in stuck)
        sentences.append(
            f"tiering has stopped for {plural(stuck_count, 'partition')} led by {name_brokers(stuck)}, because log and "
            "bucket contradict each other: the conditions of their Topics say how, and what to do"
        )
    lost = restore_points.topics_with_lost_objects(world)
    if lost:
        sentences.append(
            f"objects of {first_names(sorted(lost))} are missing from the bucket, and no broker deleted them: the "
            "conditions of these Topics name them; look for a lifecycle rule"
        )
    if late:
        since = min(reports[broker_id].unprotected_since for broker_id in late)
        sentences.append(
            f"{name_brokers(late)} should have put records of {since} into the bucket by now: if it is reachable, raise "
            "tiering_uploads_max or tiering_upload_max_bytes_per_second (spec.brokerConfig), and look at the problems in "
            "/v1/partitions"
        )
    message = "; ".join(sentences)
    if stuck:
        return Finding(PROTECTED, FindingReason.PARTITIONS_STUCK, message, holds=False)
    if lost:
        return Finding(PROTECTED, Reason.RECORDS_LOST, message, holds=False)
    if late:
        return Finding(PROTECTED, FindingReason.UPLOADS_LATE, message, holds=False)
    # Records exist and none is in the bucket yet, but no upload is late. That is normal for a new cluster.
    if tiered.unprotected and not tiered.stored:
        return Finding(PROTECTED, FindingReason.UPLOADS_PENDING, _UPLOADS_PENDING_MESSAGE, holds=True)
    return Finding(
        PROTECTED, FindingReason.UPLOADS_IN_TIME, "uploads of sealed segments are up to date", holds=True
    )


def _unknown(kind: str) -> Finding:
    return Finding(kind, Reason.WAITING_FOR_BROKERS, "no broker has tried the bucket yet", holds=None)


def _disk_pressure(world: World) -> Iterator[Finding]:
    """Yield `DiskPressure` if a broker rejects or throttles producers."""
    reports = sorted(world.storage.items())
    rejecting = [broker_id for broker_id, report in reports if report.producers == PRODUCERS_REFUSED]
    throttling = [broker_id for broker_id, report in reports if report.producers == PRODUCERS_THROTTLED]
    sentences = []
    if rejecting:
        sentences.append(f"producers are rejected by {name_brokers(rejecting)}")
    if throttling:
        sentences.append(f"producers are throttled by {name_brokers(throttling)}")
    if not sentences:
        return
    reasons = {entry["reason"] for entry in cluster_entries(world)}
    are_uploads_failing = Reason.UPLOADS_FAILING in reasons or Reason.BUCKET_IS_NEWER in reasons
    cause = explain_pressure(world.storage, are_uploads_failing=are_uploads_failing)
    message = f"{' and '.join(sentences)}, because {cause}"
    reason = Reason.PRODUCERS_REFUSED if rejecting else FindingReason.PRODUCERS_THROTTLED
    yield Finding(DISK_PRESSURE, reason, message, holds=True)


def bucket_notices(
    cluster_name: str, previous: Iterable[Mapping[str, Any]], findings: Sequence[Finding]
) -> tuple[Notice, ...]:
    """Return the notices for conditions that differ from the `previous` ones."""
    previous_by_type = {condition.get("type"): condition for condition in previous}
    notices = []
    for finding in findings:
        former = previous_by_type.get(finding.kind) or {}
        reasons = _EVENTS[finding.kind]
        if _has_turned_bad(finding, former):
            notices.append(Notice(CLUSTER, cluster_name, reasons.bad, finding.message, warning=True))
        elif _has_turned_good(finding, former):
            notices.append(Notice(CLUSTER, cluster_name, reasons.good, finding.message))
    if DISK_PRESSURE in previous_by_type and all(finding.kind != DISK_PRESSURE for finding in findings):
        message = "the volumes have free space again, and producers are no longer limited"
        notices.append(Notice(CLUSTER, cluster_name, _EVENTS[DISK_PRESSURE].good, message))
    return tuple(notices)


def _has_turned_bad(finding: Finding, former: Mapping[str, Any]) -> bool:
    if finding.kind not in POSITIVE:
        # Such a condition is present only while something is wrong, so each new reason is bad news.
        return former.get("reason") != finding.reason
    return finding.holds is False and former.get("status") != "False"


def _has_turned_good(finding: Finding, former: Mapping[str, Any]) -> bool:
    if finding.kind not in POSITIVE or not finding.holds:
        return False
    # A user may be waiting for the first upload, so that is an Event too.
    is_first_upload = (
        former.get("reason") == FindingReason.UPLOADS_PENDING
        and finding.reason != FindingReason.UPLOADS_PENDING
    )
    return former.get("status") == "False" or is_first_upload
