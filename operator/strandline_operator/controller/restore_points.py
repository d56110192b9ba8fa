"""Describes the newest restore point for the Cluster's status (design 7.8). Brokers take the points."""

from __future__ import annotations

from typing import Any

from strandline_broker.cluster.model import ClusterState
from strandline_broker.cluster.restore_points import points_of
from strandline_operator.controller.conditions import plural
from strandline_operator.validation.quantity import format_time


def point_status(state: ClusterState | None) -> dict[str, Any] | None:
    """Return `Cluster.status.restorePoint`, or None if points are off."""
    points = points_of(state)
    if not points.interval_ms:
        return None
    status: dict[str, Any] = {"intervalSeconds": -(-points.interval_ms // 1000)}
    message = "there is no restore point, so a restore may split transactions"
    if points.taken_at_ms:
        status["time"] = format_time(points.taken_at_ms)
        message = f"if everything is lost now, a restore returns to {status['time']}"
    if points.uncovered_count:
        status |= {"uncoveredCount": points.uncovered_count, "uncovered": list(points.uncovered)}
        message += f"; the point does not cover {plural(points.uncovered_count, 'partition')}"
    if points.problem:
        message += f"; no new point can be taken: {points.problem}"
    return status | {"message": message}
