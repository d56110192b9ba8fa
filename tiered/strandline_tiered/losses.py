"""Finds records whose objects a manifest references but a lifecycle rule or a user has deleted.

A loss triggers no automatic action, because a missing object never implies a deletion (design invariant 5). Readers get
an error, and an administrator can either restore the objects or delete the records.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from strandline_tiered.keys import Name, PartitionKeys
from strandline_tiered.manifest import Part


class Loss(NamedTuple):
    """The lost records [start_offset, end_offset). They were in `objects` objects, the first of which is `key`."""

    start_offset: int
    end_offset: int
    key: str
    objects: int


def losses_of(parts: Iterable[Part], names: Collection[Name], keys: PartitionKeys) -> tuple[Loss, ...]:
    """Return the ranges of `parts` that are missing from the partition's listing, with adjacent ranges merged.

    Parts with an `origin` are skipped, because they are stored under another prefix.
    """
    found: list[Loss] = []
    for part in parts:
        if part.origin or part.name in names:
            continue
        if found and found[-1].end_offset == part.start_offset:
            last = found.pop()
            found.append(last._replace(end_offset=part.end_offset, objects=last.objects + 1))
        else:
            found.append(Loss(part.start_offset, part.end_offset, part.key(keys), 1))
    return tuple(found)


def above(losses: Iterable[Loss], log_start: int) -> tuple[Loss, ...]:
    """Return the losses clipped to `log_start`."""
    return tuple(
        loss._replace(start_offset=max(loss.start_offset, log_start))
        for loss in losses
        if loss.end_offset > log_start
    )


def readable_from(losses: Iterable[Loss], log_start: int) -> int:
    """Return the first offset at or after `log_start` that is not lost. `losses` must be sorted."""
    for loss in losses:
        if loss.start_offset <= log_start < loss.end_offset:
            log_start = loss.end_offset
    return log_start
