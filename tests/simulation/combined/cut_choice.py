"""Predicts the cut to which a restore returns, from the point and the tails in the bucket.

This repeats the rules of docs/design/backup.md#lagging-partitions, and trusts what the brokers have stored about each cut.
It cannot notice a wrong rule or a wrong cut, so `restored_records.check_whole` also judges each result by the history.
"""

from uuid import UUID

from strandline_tiered.formats.keys import PartitionKeys
from strandline_tiered.formats.lags import Lags
from strandline_tiered.formats.restore_point import PartitionId, Point, load_parts
from strandline_tiered.reading.inspection import newest_manifest, read_manifest
from strandline_tiered.stores.object_store import ObjectStore
from strandline_tiered.tails.chain import Chain, load_tail
from strandline_tiered.tails.tail import StoredTail, TailHead, on_point

MAX_STEP_BACK_MS = 60_000


async def whole_chain(bucket: ObjectStore, cluster_id: UUID, point: Point, chain: Chain) -> Chain | None:
    """Return the chain up to the cut to which a restore must return, or None if the restore must stall."""
    newest_ms = (chain.heads[-1] if chain.heads else point).taken_at_ms
    heads = list(chain.heads)
    while heads and not await _is_whole_tail(bucket, cluster_id, point, heads[-1]):
        heads.pop()
    is_recent = newest_ms - (heads[-1] if heads else point).taken_at_ms <= MAX_STEP_BACK_MS
    is_whole = bool(heads) or point.is_whole
    if is_whole and len(heads) < len(chain.heads):
        cut = await load_tail(bucket, cluster_id, heads[-1].name) if heads else point
        last = await load_tail(bucket, cluster_id, chain.heads[-1].name)
        is_whole = not _is_overrun(point, cut, last) and not _undoes_undelete(point, cut, last)
    return chain._replace(heads=tuple(heads)) if is_whole and is_recent else None


async def _is_whole_tail(bucket: ObjectStore, cluster_id: UUID, point: Point, head: TailHead) -> bool:
    """Return whether neither a tail nor its point splits a transaction in a topic that is live in the tail."""
    if not head.is_whole:
        return False
    if point.is_whole:
        return True  # A tail that was taken during the point's uploads may cover a topic that the point shows as deleted.
    topics = (await load_tail(bucket, cluster_id, head.name)).topics
    return not any(topic_id in topics for topic_id, _ in point.splits)


def _undoes_undelete(point: Point, cut: StoredTail | Point, last: StoredTail) -> bool:
    """Return whether a topic that is live in the last tail would come back deleted at `cut`."""
    splits = {*point.splits, *cut.splits, *(key for key in point.lagging if key in last.splits)}
    return any(topic_id in last.topics and topic_id not in cut.topics for topic_id, _ in splits)


def _is_overrun(point: Point, cut: StoredTail | Point, last: StoredTail) -> bool:
    """Return whether tails may add a transaction from after `cut` to a partition that lags in the point."""
    for key in point.lagging:
        if key[0] not in cut.topics or key[0] not in last.topics:
            continue  # The topic is deleted in one of the cuts.
        end, last_end = (cut.ends or {}).get(key), last.ends.get(key)
        if key in last.splits and (end is None or (last_end is not None and last_end.offset > end.offset)):
            return True
    return False


async def has_unjudged_transactions(
    bucket: ObjectStore, cluster_id: UUID, point: Point, chain: Chain
) -> bool:
    """Return whether a partition that comes back with all uploads may have a transaction from after the last cut."""
    cut: StoredTail | Point = point
    if chain.heads:
        cut = on_point(await load_tail(bucket, cluster_id, chain.heads[-1].name), point)
    ends = cut.ends or {}
    for key in point.lagging.keys() | (cut.lagging.keys() - ends.keys()):
        if key[0] not in cut.topics:
            continue
        keys = PartitionKeys(cluster_id, cut.topics[key[0]].name, *key)
        if (name := await newest_manifest(bucket, keys)) is None:
            continue
        manifest, end = await read_manifest(bucket, keys, name), ends.get(key)
        if end is None or manifest.end_offset > end.offset or name.leader_epoch > end.epoch:
            return True
    return False


async def covered_ends(
    bucket: ObjectStore, cluster_id: UUID, point: Point, chain: Chain
) -> tuple[dict[PartitionId, int], Lags]:
    """Return the last cut of each partition that must have all promised records, and the partitions that lag."""
    if chain.heads:
        tail = on_point(await load_tail(bucket, cluster_id, chain.heads[-1].name), point)
        left_out = {*point.uncovered, *tail.lagging}
        ends = {key: end.offset for key, end in tail.ends.items() if key not in left_out}
        return ends, {**point.lagging, **tail.lagging}
    cuts = (await load_parts(bucket, cluster_id, point)).cuts
    return {key: cut.end_offset for key, cut in cuts.items()}, point.lagging
