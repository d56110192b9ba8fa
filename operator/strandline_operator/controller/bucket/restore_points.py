"""Describes the newest restore point for the Cluster's status. Brokers take the points.

Partitions upload their records independently, so the bucket may hold only a part of a transaction. The brokers record the
newest restore point on the ClusterState, and once a minute the newest tail that continues it. This module tells the user
to which time a restore would return, or why there is no such point. See docs/design/backup.md#restore-points and
docs/design/backup.md#tails.
"""

import math
from typing import Any, Final

from strandline_cluster.bucket.restore_points import PointState, age_limit_ms, points_of
from strandline_cluster.bucket.restore_status import BootstrapSpec, RecoveryTarget
from strandline_cluster.reports.reasons import Reason
from strandline_cluster.reports.wording import plural
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.status.cluster_entries import cluster_entries
from strandline_operator.controller.status.topic_sizes import LOST
from strandline_operator.controller.world import World

NOT_ANNOUNCED: Final = (
    "the brokers have announced no newer tail, so check that they run and reach the API server"
)
UNPROTECTED_REASONS: Final = (
    Reason.BUCKET_IS_NEWER,
    Reason.UPLOADS_FAILING,
    Reason.OBJECT_DAMAGED,
    Reason.SUPERSEDED,
)
"""If a broker reports a problem with one of these reasons, the bucket may not have what a restore needs."""
_RESTORE_CHOICES: Final = ("allowGaps", "asOf", "clusterId", "pointTime", "skipTopics", "source")
"""The fields of `spec.bootstrap` with which the next restore may return less than the status promises."""


def point_status(world: World) -> dict[str, Any] | None:
    """Return `Cluster.status.restorePoint`, or None if points are off."""
    points = points_of(world.state)
    if not points.interval_ms:
        return None
    status: dict[str, Any] = {"intervalSeconds": math.ceil(points.interval_ms / 1000)}
    if has_tails(world):
        status["tailIntervalSeconds"] = math.ceil(points.tail_interval_ms / 1000)
    obstacle = _why_point_is_unusable(world)
    if obstacle:
        message = f"{obstacle}, so a restore may split transactions"
    else:
        status["time"] = format_time(points.restorable_at_ms if has_tails(world) else points.taken_at_ms)
        message = _describe_restore(world, status["time"])
        if points.uncovered:
            status["uncovered"] = list(points.uncovered)
        if points.uncovered_count:
            status["uncoveredCount"] = points.uncovered_count
            message += f"; the point does not cover {plural(points.uncovered_count, 'partition')}"
        if has_tails(world):
            message += _describe_lags(points)
        message += _describe_bucket_problems(world) + _describe_leftovers(world)
    if points.problem:
        message += f"; no new point can be taken: {points.problem}"
    if has_tails(world) and (tails := _describe_tails(world, points)):
        message += f"; {tails}"
    return status | {"message": message}


def has_tails(world: World) -> bool:
    """Whether tails are on."""
    return points_of(world.state).tail_interval_ms > 0


def _describe_restore(world: World, time: str) -> str:
    promise = f"if everything is lost now, a restore returns to {time}"
    # A restore also uses the tails that were stored after the announcement.
    if has_tails(world):
        promise += " or later"
    bootstrap = BootstrapSpec.of(world.cluster.spec if world.cluster else {})
    if bootstrap.recovery_target is RecoveryTarget.POINT:
        return promise
    if has_tails(world):
        return (
            f"{promise}, but keeps transactions whole only if you set spec.bootstrap.recoveryTarget to Point"
        )
    return f"{promise}, but only if you set spec.bootstrap.recoveryTarget to Point"


def _describe_bucket_problems(world: World) -> str:
    """Return a clause with its separator if a restore may need an object that the bucket lacks.

    Points and tails continue without such objects, for example without the topic manifest of a new topic.
    """
    reasons = [entry["reason"] for entry in cluster_entries(world) if entry["reason"] in UNPROTECTED_REASONS]
    if topics_with_lost_objects(world):
        reasons.append(Reason.RECORDS_LOST)
    if not reasons:
        return ""
    return f"; a restore may stall or lack topics because of {' and '.join(reasons)} (see TieringProtected)"


def topics_with_lost_objects(world: World) -> list[str]:
    """Return the names of the topics whose objects have vanished from the bucket."""
    names = []
    for topic_id, problems in world.tier_problems.items():
        sets = world.inventory.by_id.get(topic_id)
        if sets is not None and any(problem.kind == LOST for problem in problems):
            names.append(sets.topic_name)
    return names


def _describe_leftovers(world: World) -> str:
    """Return a clause with its separator if the spec still has the choices of an earlier restore."""
    bootstrap = (world.cluster.spec.get("bootstrap") if world.cluster else None) or {}
    fields = [name for name in _RESTORE_CHOICES if bootstrap.get(name)]
    if not fields:
        return ""
    return f"; a restore may stall or return less until you remove {' and '.join(fields)} from spec.bootstrap"


def _describe_lags(points: PointState) -> str:
    """Return the clauses about lagging partitions, each with its separator."""
    text = ""
    if points.lagging_count:
        lags = "; ".join(points.lagging)
        text += f"; the tails lack the newest records of {plural(points.lagging_count, 'partition')} ({lags})"
    if points.split_count:
        text += (
            f"; transactions in {plural(points.split_count, 'partition')} may be split, so a restore to a point "
            "returns to an earlier time or stalls until you choose one"
        )
    return text


def _describe_tails(world: World, points: PointState) -> str:
    """Return whether the brokers are storing tails, as a clause. It is empty while no tail is expected."""
    if world.suspension.is_stopped:
        return ""
    if points.tail_problem:
        return f"tails have stopped: {points.tail_problem}"
    if _why_point_is_unusable(world):
        return "tails wait for a restore point"
    if is_announcement_overdue(world):
        return NOT_ANNOUNCED
    if points.are_tails_late:
        return _describe_age(points)
    return f"a tail is stored every {points.tail_interval_ms / 1000:g} s"


def _describe_age(points: PointState) -> str:
    return f"tails are late: the backup has become more than {age_limit_ms(points.tail_interval_ms) / 1000:g} s old"


def describe_late_tails(world: World) -> str:
    """Return what is late and why, or an empty string unless the brokers have announced that tails are late."""
    points = points_of(world.state)
    if not has_tails(world) or not points.are_tails_late:
        return ""
    causes = [cause for cause in (points.tail_problem, *points.lagging) if cause]
    return "; ".join([_describe_age(points), *causes, "see docs/operations.md#tails-are-late"])


def announcement_deadline_ms(world: World) -> int | None:
    """Return when the brokers should have announced a newer tail, or None if no tail is expected."""
    if not has_tails(world) or world.suspension.is_stopped:
        return None
    return points_of(world.state).overdue_at_ms(world.suspension.woke_at_ms)


def is_announcement_overdue(world: World) -> bool:
    """Whether the age of the backup is unknown, because no broker is the writer or it cannot reach the API server."""
    deadline_ms = announcement_deadline_ms(world)
    return deadline_ms is not None and world.now_ms >= deadline_ms


def _why_point_is_unusable(world: World) -> str:
    """Return why the stored point cannot be promised, or an empty string.

    The controller checks this itself, because there may be no running broker that could withdraw the point.
    """
    points = points_of(world.state)
    if not points.taken_at_ms:
        return "there is no restore point"
    # Only writes after its time limit invalidate a point, and stopped brokers do not write.
    last_write_ms = world.suspension.stopped_at_ms if world.suspension.is_stopped else world.now_ms
    if points.is_expired(last_write_ms):
        return f"the restore point of {format_time(points.taken_at_ms)} has expired"
    return ""
