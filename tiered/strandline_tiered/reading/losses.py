"""Describes lost records, so that the broker can report them to administrators and readers.

Records are *lost in the bucket* if their segment object is missing from the bucket or damaged, and no replica has a copy
from which to repair it. The broker never deletes such records on its own, because the object may still be recovered.
Readers get an error, and an administrator can either restore the objects or delete the records. See
docs/design/tiering.md#damage-and-repair.
"""

from collections.abc import Iterable
from typing import NamedTuple


class Loss(NamedTuple):
    """The lost records [start_offset, end_offset)."""

    start_offset: int
    end_offset: int
    key: str
    """The key of the first affected object."""
    objects: int
    """The number of affected objects. `merged` adds up these numbers."""
    problem: str = ""
    """How the object is damaged. It is empty if the objects are missing altogether."""

    @property
    def cause(self) -> str:
        """A clause that names the objects and what happened to them."""
        if self.problem:
            return f"{self.key} is damaged ({self.problem})"
        if self.objects > 1:
            return f"{self.key} and {self.objects - 1} more are gone"
        return f"{self.key} is gone"


def merged(losses: Iterable[Loss]) -> tuple[Loss, ...]:
    """Combine adjacent losses of missing objects, so that a long gap is reported once. `losses` must be sorted.

    Each damaged object remains a separate loss, because it has its own description.
    """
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
    """Return the losses without the records below `log_start`, which are deleted and no longer count as lost."""
    return tuple(
        loss._replace(start_offset=max(loss.start_offset, log_start))
        for loss in losses
        if loss.end_offset > log_start
    )


def readable_from(losses: Iterable[Loss], log_start: int) -> int:
    """Return the first offset at or after `log_start` whose object is not missing. `losses` must be sorted.

    For example, if the log starts at 0 and the objects of [0, 200) are gone, the result is 200. An object that exists
    but is damaged is not skipped.
    """
    for loss in losses:
        if loss.start_offset <= log_start < loss.end_offset and not loss.problem:
            log_start = loss.end_offset
    return log_start
