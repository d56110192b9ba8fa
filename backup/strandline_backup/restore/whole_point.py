"""Finds a restore point that a stalled restore could return to instead. This module only reads.

A replica of a bucket receives objects in any order. If the original is lost, the replica may have the newest point but lack
some of its segments. It often still has an older point that is *whole*, which means that all objects which its restore
needs exist. That point loses more records, so a restore never chooses it. The stall only names its time, and the user
selects it with `spec.bootstrap.pointTime` or `--point-time`. See docs/design/backup.md#restore-points.
"""

import contextlib
import logging
from collections.abc import AsyncIterator
from dataclasses import replace

from strandline_backup.restore.planning import RestoreRequest, check_objects, plan_restore
from strandline_backup.restore.source import SourceChangedError, StalledError
from strandline_backup.restore.tails.whole_cut import TRANSACTIONS_SPLIT
from strandline_backup.restore.target import POINT_UNUSABLE
from strandline_cluster.bucket.restore_status import RecoveryTarget
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.restore_point import Point, load_points
from strandline_tiered.stores.object_store import ObjectStoreError

logger = logging.getLogger(__name__)

MAX_CANDIDATES = 12
"""The number of points that are tried. Each costs as many requests as a dry run of the restore."""


@contextlib.asynccontextmanager
async def naming_whole_point(request: RestoreRequest, failed: Point | None = None) -> AsyncIterator[None]:
    """If the block stalls at damage or split transactions, add the newest whole point but `failed` to its error."""
    try:
        yield
    except StalledError as error:
        if error.reason not in ("Damaged", POINT_UNUSABLE, TRANSACTIONS_SPLIT) or error.whole_point_time:
            raise
        time = await _find_whole_point(request, failed)
        if not time:
            raise
        if error.reason == TRANSACTIONS_SPLIT:
            problem = (
                f"{error.problem}. The time {time} keeps all transactions whole, but loses all later records"
            )
            raise StalledError(error.reason, problem, error.advice, whole_point_time=time) from error
        problem = f"{error.problem}. The newest restore point whose objects all exist is from {time}"
        advice = (
            f'To return to it and leave out all later records, set spec.bootstrap.pointTime to "{time}" and '
            f"recoveryTarget to Point. Otherwise: {error.advice}"
        )
        raise type(error)(error.reason, problem, advice, whole_point_time=time) from error


async def _find_whole_point(request: RestoreRequest, failed: Point | None) -> str:
    """Return the time of the newest whole point other than `failed`, or an empty string."""
    source = request.source
    tried_times = {format_time(failed.taken_at_ms)} if failed is not None else set()
    try:
        async for point in load_points(source.bucket, source.cluster_id):
            time = format_time(point.taken_at_ms)
            if point.withdrawn or not point.is_whole or time in tried_times:
                continue
            if await _is_whole(request, time):
                return time
            tried_times.add(time)
            if len(tried_times) >= MAX_CANDIDATES:
                break
    except ObjectStoreError as error:
        # The cause of the stall matters more than this error, and the next attempt searches again.
        logger.warning("cannot search for an older restore point: %s", error)
    return ""


async def _is_whole(stalled: RestoreRequest, point_time: str) -> bool:
    """Return whether a dry run at a point splits no transaction and finds every object. Raises ObjectStoreError."""
    source = replace(stalled.source, point_time=point_time)
    trial = replace(stalled, source=source, target=RecoveryTarget.POINT, strict=False, allows_gaps=False)
    try:
        with contextlib.closing(await plan_restore(trial)) as plan:
            basis = plan.state.at_point
            if basis is not None and not basis.verdict.is_whole:
                return False
            await check_objects(plan)
    except StalledError, SourceChangedError:
        return False
    return True
