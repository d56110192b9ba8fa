"""Describes the newest restore point for the Cluster's status. Brokers take the points.

Partitions upload their records independently, so the bucket may hold only a part of a transaction. The brokers record the
newest restore point on the ClusterState, and once a minute the newest tail that continues it. This module tells the user
to which time a restore would return, or why there is no such point. See docs/design/restore.md#restore-points and
docs/design/tails.md.
"""

from __future__ import annotations

import math
from typing import Any, Final

from strandline_cluster.bucket.restore_points import PointState, points_of
from strandline_cluster.bucket.restore_status import NEVER, BootstrapSpec, RecoveryTarget
from strandline_cluster.formats import FORMAT_6, FORMAT_10
from strandline_cluster.reports.wording import plural
from strandline_cluster.validation.quantity import format_time
from strandline_operator.controller.world import World

_MAX_ANNOUNCEMENT_DELAY_MS: Final = 120_000
"""The brokers announce a tail once a minute. This allows for one missed announcement."""
_LATE_AFTER_INTERVALS: Final = 3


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
    if points.problem:
        message += f"; no new point can be taken: {points.problem}"
    if has_tails(world) and (tails := _describe_tails(world, points)):
        message += f"; {tails}"
    return status | {"message": message}


def has_tails(world: World) -> bool:
    """Whether tails are on. After a downgrade, the annotation may still describe tails that no broker continues."""
    return points_of(world.state).tail_interval_ms > 0 and not _has_brokers_before(world, FORMAT_10)


def _has_brokers_before(world: World, format_version: int) -> bool:
    return bool(world.leases) and world.format_version < format_version


def _describe_restore(world: World, time: str) -> str:
    promise = f"if everything is lost now, a restore returns to {time}"
    # A restore also uses the tails that were stored after the announcement.
    if has_tails(world):
        promise += " or later"
    bootstrap = BootstrapSpec.of(world.cluster.spec if world.cluster else {})
    if bootstrap.from_bucket == NEVER or bootstrap.recovery_target is RecoveryTarget.POINT:
        return promise
    if has_tails(world):
        return (
            f"{promise}, but keeps transactions whole only if you set spec.bootstrap.recoveryTarget to Point"
        )
    return f"{promise}, but only if you set spec.bootstrap.recoveryTarget to Point"


def _describe_tails(world: World, points: PointState) -> str:
    """Return whether the brokers are storing tails, as a clause. It is empty while no tail is expected."""
    if world.suspension.is_stopped:
        return ""
    if points.tail_problem:
        return f"tails have stopped: {points.tail_problem}"
    if _why_point_is_unusable(world):
        return "tails wait for a restore point"
    # No broker can report a problem if all are down, or if the writer cannot reach the API server.
    allowed_age_ms = _MAX_ANNOUNCEMENT_DELAY_MS + _LATE_AFTER_INTERVALS * points.tail_interval_ms
    if world.now_ms - points.restorable_at_ms > allowed_age_ms:
        return "the brokers have announced no newer tail, so check that they run and reach the API server"
    return f"a tail is stored every {points.tail_interval_ms / 1000:g} s"


def _why_point_is_unusable(world: World) -> str:
    """Return why the stored point cannot be promised, or an empty string.

    The controller checks this itself, because there may be no running broker that could withdraw the point.
    """
    points = points_of(world.state)
    if not points.taken_at_ms:
        return "there is no restore point"
    if _has_brokers_before(world, FORMAT_6):
        return "brokers of an earlier version do not keep the restore point"
    # Only writes after its time limit invalidate a point, and stopped brokers do not write.
    last_write_ms = world.suspension.stopped_at_ms if world.suspension.is_stopped else world.now_ms
    if points.is_expired(last_write_ms):
        return f"the restore point of {format_time(points.taken_at_ms)} has expired"
    return ""
