"""Decides whether a restore to a point may leave out the tails that it cannot use.

A tail that is missing, damaged or denied also makes every later tail useless. The loss is often avoidable, for example by
correcting a permission, but only until applications write to the new cluster. A small loss is normal, because a replica of
a bucket receives the objects of its last tails in any order.

| the tails that are left out | the restore |
|---|---|
| cover at most a minute | continues, with a warning |
| cover more, or an unknown time | stalls, until the user repairs them or accepts the loss |
"""

import contextlib
from typing import Final

from strandline_backup.restore.basis import AtPoint
from strandline_backup.restore.source import Source, StalledError
from strandline_backup.restore.tails.download import UNREADABLE
from strandline_backup.restore.tails.listing import TailListing
from strandline_backup.restore.tails.whole_cut import MAX_STEP_BACK_MS
from strandline_client.text import short_age
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.tails.chain import Chain, load_tail_head

TAILS_UNUSABLE: Final = "TailsUnusable"
"""The reason in the restore status if the user must repair the tails, or accept an earlier time."""


async def check_lost_tails(source: Source, listing: TailListing, wanted: Chain, restored: AtPoint) -> None:
    """Raise StalledError if unusable tails end the restore long before the `wanted` chain. Raises Unavailable."""
    if not restored.chain.problem:
        return
    newest_ms = (
        wanted.heads[-1].taken_at_ms if source.point_time else await _newest_time(source, listing, restored)
    )
    if newest_ms is not None and newest_ms - restored.restored_at_ms <= MAX_STEP_BACK_MS:
        return
    time = format_time(restored.restored_at_ms)
    loss = "all later records"
    if newest_ms is not None:
        loss = f"the last {short_age(newest_ms - restored.restored_at_ms)}"
    raise StalledError(
        TAILS_UNUSABLE,
        f"a tail cannot be used: {restored.chain.problem}. Without it, the restore ends at {time} and loses {loss}",
        f'Recover the object or allow access to it. To accept the loss, set spec.bootstrap.pointTime to "{time}"',
        whole_point_time=time,
    )


async def _newest_time(source: Source, listing: TailListing, restored: AtPoint) -> int | None:
    """Return the time of the highest tail, or of the cut before it if that tail is unreadable. None means unknown."""
    if listing.denial:
        return None
    heads = restored.chain.heads
    last_restored = heads[-1].name if heads else restored.point.name
    left_out = sorted(name for name in (*listing.whole, *listing.unusable) if name > last_restored)
    for name in reversed(left_out[-2:]):
        with contextlib.suppress(*UNREADABLE):
            return (await load_tail_head(source.bucket, source.cluster_id, name)).taken_at_ms
    return restored.restored_at_ms if len(left_out) < 2 else None
