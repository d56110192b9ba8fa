"""Describes records whose objects are missing or damaged, and of which no replica has a copy (design 7.9).

A loss triggers no automatic action, because a missing object never implies a deletion (design invariant 5). Readers get
an error, and an administrator can either restore the objects or delete the records.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class Loss(NamedTuple):
    """The lost records [start_offset, end_offset). They were in `objects` objects, the first of which is `key`.

    `problem` says how the object is damaged. It is empty if the objects are missing.
    """

    start_offset: int
    end_offset: int
    key: str
    objects: int
    problem: str = ""

    @property
    def cause(self) -> str:
        """A clause that names the objects and what happened to them."""
        if self.problem:
            return f"{self.key} is damaged ({self.problem})"
        if self.objects > 1:
            return f"{self.key} and {self.objects - 1} more are gone"
        return f"{self.key} is gone"


def merged(losses: Iterable[Loss]) -> tuple[Loss, ...]:
    """Return sorted losses with the adjacent ranges of missing objects merged."""
    result: list[Loss] = []
    for loss in losses:
        if result and _can_merge(result[-1], loss):
            previous = result.pop()
            result.append(
                previous._replace(end_offset=loss.end_offset, objects=previous.objects + loss.objects)
            )
        else:
            result.append(loss)
    return tuple(result)


def _can_merge(first: Loss, second: Loss) -> bool:
    are_both_missing = not first.problem and not second.problem
    return are_both_missing and first.end_offset == second.start_offset


def above(losses: Iterable[Loss], log_start: int) -> tuple[Loss, ...]:
    """Return the losses clipped to `log_start`."""
    return tuple(
        loss._replace(start_offset=max(loss.start_offset, log_start))
        for loss in losses
        if loss.end_offset > log_start
    )


def readable_from(losses: Iterable[Loss], log_start: int) -> int:
    """Return the first offset at or after `log_start` whose object is not missing. `losses` must be sorted."""
    for loss in losses:
        if loss.start_offset <= log_start < loss.end_offset and not loss.problem:
            log_start = loss.end_offset
    return log_start
