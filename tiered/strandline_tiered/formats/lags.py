"""The partitions that lag in a restore point or a tail, and the JSON form of that (docs/design/backup.md#tails). Pure.

A partition *lags* if a cut cannot have its newest records, for example because it is offline. The cut then keeps the
partition at its previous end. That *splits* a transaction which has since committed there and in another partition. A cut
is *whole* if no transaction can be split.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.keys import PointName


class Lag(NamedTuple):
    """Why a partition lags, and since when. The defaults mean that no earlier cut is known to have the partition."""

    reason: str
    cut: PointName = PointName(0, 0)
    """The last point or tail in which the partition did not lag."""
    since_ms: int = 0
    """When that point or tail was taken."""


type Lags = Mapping[tuple[UUID, int], Lag]
"""By topic id and partition index."""


def is_whole(splits: Iterable[tuple[UUID, int]], topics: Container[UUID]) -> bool:
    """Return whether none of the partitions that may split transactions is in `topics`, which lacks the deleted ones."""
    return not any(topic_id in topics for topic_id, _ in splits)


def partitions_to_json(partitions: Iterable[tuple[UUID, int]]) -> dict[str, list[int]]:
    """Return {topic id: [partition index, ...]}."""
    topics: dict[str, list[int]] = {}
    for topic_id, index in sorted(partitions):
        topics.setdefault(str(topic_id), []).append(index)
    return topics


def partitions_of(topics: Mapping[str, Sequence[int]]) -> frozenset[tuple[UUID, int]]:
    """Return the inverse of `partitions_to_json`. Raises FormatError, or one of `envelope.MALFORMED`."""
    return frozenset(
        (envelope.uuid(text, "topic id"), envelope.number(index, "partition"))
        for text, indexes in topics.items()
        for index in indexes
    )


def lags_to_json(lags: Lags) -> list[Any]:
    """Return [[reason, name of the cut, its time, partitions], ...]."""
    grouped: dict[Lag, list[tuple[UUID, int]]] = {}
    for partition, lag in lags.items():
        grouped.setdefault(lag, []).append(partition)
    return [
        [lag.reason, list(lag.cut), lag.since_ms, partitions_to_json(grouped[lag])] for lag in sorted(grouped)
    ]


def lags_of(rows: Iterable[Sequence[Any]]) -> dict[tuple[UUID, int], Lag]:
    """Return the inverse of `lags_to_json`. Raises FormatError, or one of `envelope.MALFORMED`."""
    lags: dict[tuple[UUID, int], Lag] = {}
    for reason, cut, since_ms, partitions in rows:
        lag = Lag(str(reason), PointName(*envelope.numbers(*cut)), envelope.number(since_ms, "time"))
        lags |= dict.fromkeys(partitions_of(partitions), lag)
    return lags
