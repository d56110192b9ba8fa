"""The three kinds of state to which a restore can return a cluster. Each is a *basis* of a plan. Pure.

| basis | the restored cluster has | transactions |
|---|---|---|
| `Flushed` | what a flush uploaded while the applications were stopped | are whole |
| `AtPoint` | the records and offsets at a restore point, or at one of its tails | are whole |
| `Uploads` | everything that each partition has stored | may be split |
"""

from collections.abc import Mapping
from dataclasses import dataclass
from uuid import UUID

from strandline_backup.restore.tails.whole_cut import Verdict
from strandline_tiered.formats.restore_point import Point
from strandline_tiered.tails.chain import Chain
from strandline_tiered.tails.tail import StoredTail


@dataclass(frozen=True, slots=True)
class Flushed:
    """The bucket has exactly the records and offsets of a flush."""

    restored_at_ms: int
    """When the flush was requested."""


@dataclass(frozen=True, slots=True)
class Uploads:
    """Each partition ends where its uploads and tails end."""

    restored_at_ms: int | None
    """The time of the last upload that comes back, or None if no record does."""
    tail: StoredTail | None
    """The highest tail, if all its records come back and no point is higher."""


@dataclass(frozen=True, slots=True)
class AtPoint:
    """The partitions end at the cuts of a restore point, or of the last tail of `chain`."""

    point: Point
    """The restored state. After tails, it has the last one's time, topics, ends, and uncovered and lagging partitions."""
    base: Point
    """The stored restore point."""
    chain: Chain
    """The tails that are applied to `base`, and why no higher one is."""
    left_behind: Mapping[UUID, int]
    """For each topic id, how many uploaded offsets come after the cuts, and so are not restored."""
    verdict: Verdict
    """Whether partitions that lag may split transactions. Only the user can select a cut in which they do."""
    passed_over: Verdict | None
    """The newest usable cut, if the restore has returned to an earlier one to keep transactions whole."""

    @property
    def restored_at_ms(self) -> int:
        """The time of the cuts."""
        return self.point.taken_at_ms


type Basis = Flushed | Uploads | AtPoint
