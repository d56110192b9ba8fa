"""How a restore point names its pieces, and the JSON form of that (docs/design/backup.md#tails). Pure.

A partition's manifest can end below its end in a point, for example because an open transaction delays an upload. The
point then has the remaining record batches as *pieces*, in objects with the format of a tail's `.batches` objects. Each
object has pieces of one partition, and later points name it again for as long as they need it.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Any, NamedTuple
from uuid import UUID

from strandline_tiered.formats import envelope
from strandline_tiered.formats.epochs import NO_EPOCH
from strandline_tiered.formats.keys import PointName


class Origin(StrEnum):
    """Where pieces were read. A leader and the writer can both store some for the same partition and point."""

    LOG = "log"
    CHAIN = "chain"


class PiecesRef(NamedTuple):
    """One object, with the retained batches of a partition from `start_offset` to below `end_offset`."""

    partition: tuple[UUID, int]
    point: PointName
    """The attempt that has stored the object."""
    origin: Origin
    number: int
    """The position among the objects with the same partition, point and origin, from 0."""
    start_offset: int
    end_offset: int
    last_epoch: int
    """The leader epoch of the last batch."""
    size: int

    def key(self, cluster_id: UUID) -> str:
        """Return the object's key."""
        return self.point.pieces_key(cluster_id, self.partition, self.origin, self.number)


type PointPieces = Mapping[tuple[UUID, int], tuple[PiecesRef, ...]]
"""By topic id and partition index, in the order of the offsets."""


class Replaced(NamedTuple):
    """Records that are kept aside, because they may have no other copy. No restore applies them.

    An unclean election has replaced them, or the bucket has lost other records of their lagging partition.
    """

    refs: tuple[PiecesRef, ...]
    until_ms: int
    """The Unix time until which points keep them. They stay longer while their partition lags."""


def refs_to_json(refs: Iterable[PiecesRef]) -> list[Any]:
    """Return a row for each object, with the fields of `PiecesRef`."""
    return [
        [str(topic_id), index, list(point), origin.value, *numbers]
        for (topic_id, index), point, origin, *numbers in refs
    ]


def refs_of(rows: Iterable[Sequence[Any]]) -> tuple[PiecesRef, ...]:
    """Return the inverse of `refs_to_json`. Raises FormatError, or one of `envelope.MALFORMED`."""
    return tuple(
        PiecesRef(
            (envelope.uuid(topic_id, "topic id"), envelope.number(index, "partition")),
            PointName(*envelope.numbers(*point)),
            Origin(origin),
            envelope.number(number, "number"),
            envelope.number(start_offset, "start offset"),
            envelope.number(end_offset, "end offset", least=start_offset + 1),
            envelope.number(last_epoch, "leader epoch", least=NO_EPOCH),
            envelope.number(size, "size"),
        )
        for topic_id, index, point, origin, number, start_offset, end_offset, last_epoch, size in rows
    )


def by_partition(refs: Iterable[PiecesRef]) -> dict[tuple[UUID, int], tuple[PiecesRef, ...]]:
    """Group objects by their partitions, and keep their order."""
    grouped: dict[tuple[UUID, int], list[PiecesRef]] = {}
    for ref in refs:
        grouped.setdefault(ref.partition, []).append(ref)
    return {partition: tuple(members) for partition, members in grouped.items()}
