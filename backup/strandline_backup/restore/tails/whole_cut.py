"""Decides whether a restore to a point may return to a cut in which partitions lag. This module does no I/O.

A partition *lags* if a point or a tail keeps it at an earlier end, for example because it was offline. A transaction that
has committed since then is *split*, because its other partitions and its group offsets come back without that partition's
records. Brokers store with each cut which partitions may split transactions. A cut without any is *whole*.

| the newest usable cut | the restore |
|---|---|
| is whole | returns to it |
| is not whole, but a whole cut is at most a minute older | returns to the whole cut |
| is not whole, and no whole cut is that recent | stalls, until the user selects a cut by its time |
| is not whole, and the whole cut would undo the undelete of a topic with a split | stalls, or that topic would be purged |

The table applies after unusable tails are dropped, so damage never leads to a split transaction. In addition:

- Partitions of topics that the restore leaves out do not count. A verdict that names no partition counts as not whole.
- Partitions of topics that the cut shows as deleted do not count either. If they may split transactions, the topic comes
  back deleted, even if its topic manifest lacks the deletion or shows a later undelete.
- A partition that lags in the point has no pinned manifest. It is restored from its newest one, like an uncovered
  partition, and is reported as uncovered unless it ends exactly at the cut's end.
- If such a partition has returned, later tails can pass an earlier or selected cut. That cut is then whole only if the
  newest tail rules out a split there.
- Its uploads can pass any cut, and so can those of a partition without an end. The cut is then not whole if the producer
  snapshot of the last uploaded segment has an open transaction or a marker. A mirror's producers do not count.
- A group's offset moves back to the end of the partition. The report names these groups, because they repeat work.

See docs/design/backup.md#lagging-partitions.
"""

from collections.abc import Collection, Container, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from strandline_backup.restore.source import StalledError
from strandline_client.text import short_age
from strandline_cluster.reports.wording import first_names
from strandline_cluster.validation.quantity import format_time
from strandline_tiered.formats.epochs import NO_EPOCH, epoch_at
from strandline_tiered.formats.log_ends import LogEnd
from strandline_tiered.formats.manifest import Manifest
from strandline_tiered.formats.restore_point import PartitionId, Point
from strandline_tiered.tails.chain import Chain
from strandline_tiered.tails.tail import StoredTail

TRANSACTIONS_SPLIT: Final = "TransactionsSplit"
"""The reason in the restore status if the user must choose between a whole cut and a newer one."""
MAX_STEP_BACK_MS: Final = 60_000
"""A restore gives up this much by itself. Brokers that fail one after another usually do so within this time."""


class Verdict(NamedTuple):
    """Whether the cut of a point or a tail is whole."""

    taken_at_ms: int
    is_whole: bool
    splits: tuple[str, ...] = ()
    """The names of the partitions that may split transactions."""
    deleted_splits: frozenset[PartitionId] = frozenset()
    """Further such partitions, which do not count because the cut shows their topics as deleted."""

    @property
    def culprits(self) -> str:
        """`splits` for a message."""
        return first_names(self.splits) or "partitions that lag"


def find_overruns(point: Point, cut: StoredTail | Point, last: StoredTail | Point) -> set[PartitionId]:
    """Return the partitions to which later tails may add a part of a transaction from after `cut`.

    A partition that lags in the point is restored with all its uploads and tails, whichever cut is chosen. `last` is the
    newest known cut, whose verdict applies to the records up to its ends. `passes_end` judges the uploads.
    """
    if cut == last:
        return set()
    cut_ends, last_ends = cut.ends or {}, last.ends or {}
    # The tails of a later point no longer judge the partitions that lag in this one.
    is_judged = isinstance(last, Point) or last.head.offsets_since <= point.name
    overruns = set()
    for partition in point.lagging:
        end, last_end = cut_ends.get(partition), last_ends.get(partition)
        has_grown = end is None or (last_end is not None and last_end.offset > end.offset)
        if has_grown and (partition in last.splits or not is_judged):
            overruns.add(partition)
    return overruns


def passes_end(manifest: Manifest, end: LogEnd | None) -> bool:
    """Return whether a manifest may list records that a cut has not judged. `end` is the partition's end in that cut."""
    if not manifest.parts:
        return False
    if end is None or manifest.end_offset > end.offset:
        return True
    # An unclean election may have replaced records below the end.
    return end.epoch != NO_EPOCH and epoch_at(manifest.epochs, manifest.end_offset - 1) > end.epoch


def verdict_of(
    point: Point, tail: StoredTail | None, restored: Container[UUID], overruns: Collection[PartitionId]
) -> Verdict:
    """Judge the cut of a point, or of a tail in its chain, for a restore of the topics with the ids `restored`."""
    topics, splits = point.topics, {*point.splits, *overruns}
    taken_at_ms, is_whole = point.taken_at_ms, point.is_whole
    if tail is not None:
        topics = tail.topics  # A topic that was deleted since the point no longer counts.
        splits |= tail.splits
        taken_at_ms, is_whole = tail.head.taken_at_ms, is_whole and tail.head.is_whole
    deleted_splits = frozenset((topic_id, index) for topic_id, index in splits if topic_id not in topics)
    if is_whole and not overruns:
        return Verdict(taken_at_ms, is_whole=True, deleted_splits=deleted_splits)
    names = sorted(
        f"{topics[topic_id].name}-{index}"
        for topic_id, index in splits
        if topic_id in topics and topic_id in restored
    )
    # A topic that is left out lacks its part of every transaction, so its lag changes nothing.
    are_all_left_out = bool(splits) and not names
    return Verdict(taken_at_ms, are_all_left_out, tuple(names), deleted_splits)


def up_to_last_whole(chain: Chain) -> Chain:
    """Return the chain of a whole point without the tails after its last whole cut."""
    heads = list(chain.heads)
    while heads and not heads[-1].is_whole:
        heads.pop()
    return chain._replace(heads=tuple(heads))


def undeleted_since(earlier: Verdict, newest: StoredTail | Point, restored: Container[UUID]) -> list[str]:
    """Return the names of the topics that are live in the newest cut, but would come back deleted at an earlier one."""
    topic_ids = {topic_id for topic_id, _ in earlier.deleted_splits if topic_id in restored}
    return sorted(newest.topics[topic_id].name for topic_id in topic_ids if topic_id in newest.topics)


def check_step_back(newest: Verdict, earlier: Verdict, undeleted: Sequence[str]) -> None:
    """Raise StalledError unless a restore may return to `earlier` by itself, instead of a newest cut that is not whole.

    `earlier` is the last whole cut, or any cut if there is none. `undeleted` is the result of `undeleted_since`.
    """
    loss_ms = newest.taken_at_ms - earlier.taken_at_ms
    if earlier.is_whole and loss_ms <= MAX_STEP_BACK_MS and not undeleted:
        return
    problem = (
        f"the newest backup has no consistent end for {newest.culprits}. "
        f"The time {format_time(newest.taken_at_ms)} restores the most, but transactions that wrote there may be split"
    )
    whole_time = format_time(earlier.taken_at_ms) if earlier.is_whole else ""
    if whole_time:
        loss = f"{short_age(loss_ms)} more of every topic"
        if undeleted:
            loss += f", and the undelete of {first_names(undeleted)}"
        problem += f". The time {whole_time} keeps all transactions whole, but loses {loss}"
    advice = "Set spec.bootstrap.pointTime to the time that you choose"
    raise StalledError(TRANSACTIONS_SPLIT, problem, advice, whole_point_time=whole_time)
