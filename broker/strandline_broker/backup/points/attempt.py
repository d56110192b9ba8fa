"""Adds the rules of a restore point to the steps of `cuts.attempt`.

A partition is *uncovered* if the point has no consistent state of it, for example because it is offline. The consequence
depends on the partition:

| uncovered partition | result |
|---|---|
| of an internal topic | the attempt fails with `AttemptError` |
| of a deleted topic | the point lists it, but the status does not |
| one that the writer insists on, or whose transactions it will not split | the attempt fails with `CoverageError` |
| any other | the point lists it with the reason, and a restore uses its newest uploaded state |
"""

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, NamedTuple

from strandline_broker.backup.cuts.attempt import ON_PURPOSE, CutAttempt
from strandline_broker.backup.cuts.lags import Start, find_splits
from strandline_broker.backup.cuts.messages import AttemptError, PointPartStored, Request, Response
from strandline_tiered.formats.point_pieces import PiecesRef, by_partition
from strandline_tiered.formats.restore_point import PartitionId, PointTopic

if TYPE_CHECKING:
    from uuid import UUID

    from strandline_broker.backup.cuts.links import Links
    from strandline_cluster.views.view import ClusterView


class CoverageError(AttemptError):
    """The point would not cover a partition that the previous point covers."""


class Demands(NamedTuple):
    """What a point must not lose. An attempt that would lose it raises CoverageError."""

    may_omit: Collection[PartitionId] | None = None
    """The partitions that may be uncovered, or None if any may."""
    may_split: Collection[PartitionId] | None = None
    """The partitions whose transactions may be split, or None if any may."""
    start: Start | None = None
    """The last cut before the attempt, if one is known."""


class PointAttempt(CutAttempt):
    """One attempt to take a restore point."""

    def __init__(
        self,
        prepare: Request,
        links: Links,
        view: ClusterView,
        *,
        known_topics: Mapping[UUID, PointTopic],
        demands: Demands,
        yields_to_deletion: bool,
        on_uploading: Callable[[], None] = lambda: None,
    ) -> None:
        """`prepare` is the first step, with the ends and pieces of all partitions, but without assigned ones."""
        super().__init__(
            prepare.name,
            links,
            view,
            known_topics,
            yields_to_deletion=yields_to_deletion,
            on_uploading=on_uploading,
        )
        self._prepare_template = prepare
        self._demands = demands
        self._pieces: list[PiecesRef] = []
        self._replaced: set[PartitionId] = set()

    def _prepare_request(self, assigned: Mapping[PartitionId, int]) -> Request:
        template = self._prepare_template
        ends = {key: template.ends[key] for key in assigned if key in template.ends} if template.ends else {}
        pieces = tuple(ref for ref in template.pieces if ref.partition in assigned)
        return template._replace(assigned=assigned, ends=ends, pieces=pieces)

    def _check_uncovered(self, reasons: Mapping[PartitionId, str]) -> None:
        may_omit, may_split, start = self._demands
        lagging = {key for key, reason in reasons.items() if reason not in ON_PURPOSE}
        needed: set[PartitionId] = set()
        if may_omit is not None:
            needed |= lagging.difference(may_omit)
        if may_split is not None:
            needed |= find_splits(start, lagging, self.written).difference(may_split)
        descriptions = self.describe({key: reason for key, reason in reasons.items() if key in needed})
        if descriptions:
            raise CoverageError(descriptions[0])

    def _note_response(self, broker_id: int, response: Response) -> None:
        if isinstance(response.outcome, PointPartStored):
            self._pieces += response.outcome.pieces
            self._replaced |= response.outcome.replaced

    @property
    def pieces(self) -> dict[PartitionId, tuple[PiecesRef, ...]]:
        """The pieces of the covered partitions."""
        return by_partition(ref for ref in self._pieces if ref.partition not in self.uncovered)

    @property
    def replaced(self) -> list[PartitionId]:
        """The covered partitions in which an election has replaced records of the last tail."""
        return sorted(key for key in self._replaced if key not in self.uncovered and key[0] in self.names)

    def count_uncovered(self) -> int:
        """Return the number of uncovered partitions that need attention.

        The user has chosen to opt out or to mirror, and both last, so those partitions must not fire an alert.
        """
        return sum(
            reason not in ON_PURPOSE and self.needs_topic(topic_id)
            for (topic_id, _), reason in self.uncovered.items()
        )
