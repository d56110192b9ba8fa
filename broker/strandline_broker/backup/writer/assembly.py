"""Turns a finished attempt into a restore point, with the ends and pieces of its lagging partitions.

See docs/design/backup.md#the-next-point.
"""

from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.cuts.lags import carry_forward, find_splits
from strandline_broker.backup.writer.carrying import ChainCopier, Copied, OldChain
from strandline_broker.backup.writer.collection import KEEP_MS
from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.lags import Lag
from strandline_tiered.formats.point_pieces import Replaced

if TYPE_CHECKING:
    from strandline_broker.backup.points.attempt import PointAttempt
    from strandline_broker.tiering.bucket import Tiering
    from strandline_tiered.formats.restore_point import PartitionId, Point


class Assembled(NamedTuple):
    """A point. `has_copied_chain` means that it has all that it needs from the old chain."""

    point: Point
    has_copied_chain: bool = False


async def with_lags(
    tiering: Tiering, point: Point, attempt: PointAttempt, chain: OldChain | None, *, trusts_pieces: bool
) -> Assembled:
    """Add what the old chain has of the partitions that lag, or were replaced. Raises ObjectStoreError."""
    start, reasons = chain.start if chain else None, attempt.lag_reasons()
    copies: dict[PartitionId, Copied] = {}
    if chain is not None:
        keys = {
            (topic_id, index): PartitionKeys(tiering.cluster_id, attempt.names[topic_id], topic_id, index)
            for topic_id, index in (*reasons, *attempt.replaced)
        }
        copies = await ChainCopier(tiering, chain, point.name, trusts_pieces=trusts_pieces).copy(keys)
    lagging, ends = carry_forward(start, reasons)
    pieces, replaced, has_copied_chain = (
        dict(point.pieces),
        list(point.replaced),
        bool(chain and chain.is_intact),
    )
    for key, (refs, is_complete) in copies.items():
        if key in reasons and not is_complete:
            lagging[key], has_copied_chain = Lag(reasons[key]), False
            del ends[key]
        if key in reasons and is_complete and refs:
            pieces[key] = refs
        elif refs:
            replaced.append(Replaced(refs, point.taken_at_ms + KEEP_MS))
    completed = replace(
        point,
        ends={**attempt.ends, **ends},
        lagging=lagging,
        splits=find_splits(start, lagging, attempt.written),
        pieces=pieces,
        replaced=tuple(replaced),
    )
    return Assembled(completed, has_copied_chain)


def still_kept(previous: Point, attempt: PointAttempt, earliest_ms: int) -> tuple[Replaced, ...]:
    """Return the records that the previous point keeps aside, unless they have expired or their topic is purged.

    They do not expire while their partition lags, because it may never return.
    """
    lagging, kept = attempt.lag_reasons(), []
    for refs, until_ms in previous.replaced:
        is_needed = until_ms > earliest_ms or any(ref.partition in lagging for ref in refs)
        if is_needed and all(topic_id in attempt.names for (topic_id, _), *_ in refs):
            kept.append(Replaced(refs, until_ms))
    return tuple(kept)
