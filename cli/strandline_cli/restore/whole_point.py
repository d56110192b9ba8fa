"""Finds a restore point that a stalled restore could return to instead. This module only reads.

A replica of a bucket receives objects in any order. If the original is lost, the replica may have the newest point but lack
some of its segments. It often still has an older point that is *whole*, which means that all objects which its restore
needs exist. That point loses more records, so a restore never chooses it. The stall only names its time, and the user
selects it with `spec.bootstrap.pointTime` or `--point-time`. See docs/design/restore.md#restore-points.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator
from dataclasses import replace

from strandline_cli.restore.copy import Copy
from strandline_cli.restore.source import StalledError
from strandline_cli.restore.target import POINT_UNUSABLE, SourceChangedError
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.restore_point import load_points
from strandline_tiered.stores.object_store import ObjectStoreError

logger = logging.getLogger(__name__)

MAX_CANDIDATES = 12
"""The number of points that are tried. Each costs as many requests as a dry run of the restore."""


@contextlib.asynccontextmanager
async def naming_whole_point(copy: Copy) -> AsyncIterator[None]:
    """If a step of `copy` stalls at unusable objects, add the newest whole point to its error."""
    try:
        yield
    except StalledError as error:
        if error.reason not in ("Damaged", POINT_UNUSABLE):
            raise
        time = await _find_whole_point(copy)
        if not time:
            raise
        problem = f"{error.problem}. The newest restore point whose objects all exist is from {time}"
        advice = (
            f'To return to it and leave out all later records, set spec.bootstrap.pointTime to "{time}" and '
            f"recoveryTarget to Point. Otherwise: {error.advice}"
        )
        raise type(error)(error.reason, problem, advice, whole_point_time=time) from error


async def _find_whole_point(stalled: Copy) -> str:
    """Return the time of the newest whole point other than the one that has just failed, or an empty string."""
    source, failed = stalled.source, stalled.state.point
    tried_times = {format_time(failed.taken_at_ms)} if failed is not None else set()
    try:
        async for point in load_points(source.bucket, source.cluster_id):
            time = format_time(point.taken_at_ms)
            if point.withdrawn or time in tried_times:
                continue
            if await _is_whole(stalled, time):
                return time
            tried_times.add(time)
            if len(tried_times) >= MAX_CANDIDATES:
                break
    except ObjectStoreError as error:
        # The cause of the stall matters more than this error, and the next attempt searches again.
        logger.warning("cannot search for an older restore point: %s", error)
    return ""


async def _is_whole(stalled: Copy, point_time: str) -> bool:
    """Return whether a dry run finds every object that the same topics need at a point. Raises ObjectStoreError."""
    trial = Copy(
        replace(stalled.source, point_time=point_time),
        stalled.bucket,
        stalled.target_id,
        choice=stalled.choice,
        attempt=stalled.attempt,
        started_at_ms=stalled.started_at_ms,
        target=RecoveryTarget.POINT,
    )
    try:
        await trial.prepare()
        await trial.check_objects()
    except (StalledError, SourceChangedError):
        return False
    finally:
        trial.close()
    return True
