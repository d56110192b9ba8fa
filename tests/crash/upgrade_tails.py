"""The tails in the bucket of `upgrade_run`, and the check of what each version restores from such a bucket."""

import asyncio
from collections.abc import Iterator, Mapping
from datetime import datetime
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

from strandline_tiered.formats.restore_point import Point, load_newest_point
from strandline_tiered.stores.directory_store import DirectoryStore
from strandline_tiered.tails.chain import load_chain, load_tail
from strandline_tiered.tails.tail import StoredTail

INTERVAL_S = 1
Ends = Mapping[tuple[str, int], int]
"""End offsets by topic name and partition."""


class Backup(NamedTuple):
    """A bucket's newest point, and the last tail of its chain."""

    cluster_id: UUID
    point: Point
    tail: StoredTail


def objects(bucket: Path, suffix: str = "") -> set[str]:
    """Return the names of the objects below `tails/`."""
    return {path.name for path in bucket.glob(f"*/tails/[0-9]*{suffix}")}


def load_backup(bucket: Path) -> Backup | None:
    """Return None unless the newest point has a chain."""

    async def load(store: DirectoryStore, cluster_id: UUID) -> Backup | None:
        point = await load_newest_point(store, cluster_id)
        heads = (await load_chain(store, cluster_id, point.name)).heads
        if not heads:
            return None
        return Backup(cluster_id, point, await load_tail(store, cluster_id, heads[-1].name))

    (points,) = bucket.glob("*/points")
    return asyncio.run(load(DirectoryStore(bucket), UUID(points.parent.name)))


def expected_ends(cut: Point | StoredTail, topic: str) -> Ends:
    """Return where the partitions of a topic without transactions end after a restore to this point or tail."""
    return {
        (topic, index): end.offset
        for (topic_id, index), end in cut.ends.items()
        if cut.topics[topic_id].name == topic
    }


def compare_restore(report: Mapping, ends: Ends, tail: StoredTail, topic: str) -> Iterator[str]:
    """Yield the differences between a restore and the tail to which it must return."""
    taken_at_ms = tail.head.taken_at_ms
    expected = expected_ends(tail, topic)
    reported = report["point"]["time"]
    if int(datetime.fromisoformat(reported).timestamp()) != taken_at_ms // 1000:
        yield f"it reports {reported} instead of Unix time {taken_at_ms // 1000}"
    if not expected or not expected.items() <= ends.items():
        yield f"the partitions end at {ends} instead of {expected}"
