"""Tells why a reader gets no records for some offsets of a partition. This module does no I/O.

A *gap* is a run of offsets without records. A reader that meets a gap must decide whether to continue or to report
missing data. It collects the boundaries of the partition in an `Extent`, and `explain` derives the `Cause` from where
the gap lies, as the diagram below shows.

Offsets without records are normal in a compacted topic, so a gap alone proves nothing. A log start that has moved proves
nothing either: if a broker has lost its oldest records in the bucket, ListOffsets and OFFSET_OUT_OF_RANGE report the
offset after the loss, exactly as after a deletion. Only a *successful* fetch, or a manifest, has the true log start.

              log_start       readable_from                                     end
    ──────────────┼─────────────────┼────────────────────────────────────────────┼──────────────
       DELETED        UNAVAILABLE      COMPACTED, if a successful read passes        TRUNCATED
                                       the offsets; UNAVAILABLE, if the read fails

Exports, mirrors, `topics copy` and `consume` all use this rule. Only COMPACTED is harmless.
It includes the empty batches of a mirror, and of a restore that was allowed to leave gaps.
An export counts those batches, and warns about them unless the topic is compacted.
"""

from enum import Enum
from typing import NamedTuple

from strandline_client.errors import CommandError
from strandline_client.kafka.model import Extent


class Cause(Enum):
    """Why offsets have no records. The value completes the sentence "The offsets ..."."""

    DELETED = "were deleted by retention or DeleteRecords"
    COMPACTED = "were compacted"
    UNAVAILABLE = "are unavailable"
    """The records belong to the log, and a repair may bring them back."""
    TRUNCATED = "are no longer in the log, which was truncated by an unclean election or a restore"


class Gap(NamedTuple):
    """Consecutive offsets that lack records for the same reason."""

    offsets: range
    cause: Cause

    def describe(self, partition_name: str) -> str:
        """Return a sentence about the gap in a partition, such as `orders-0`."""
        return (
            f"offsets {self.offsets.start} to {self.offsets.stop - 1} of {partition_name} {self.cause.value}"
        )


class MissingRecordsError(CommandError):
    """A reader cannot get records that it was asked to read."""

    def __init__(self, topic: str, partition: int, gap: Gap, detail: str) -> None:
        """`detail` has the evidence, if there is any, and the next step."""
        super().__init__(f"{gap.describe(f'{topic}-{partition}')}; {detail}")
        self.partition = partition
        self.gap = gap


def first_gap(wanted: range, extent: Extent) -> Gap | None:
    """Return the first of the wanted offsets that the partition cannot serve, or None if it should serve them all."""
    zones = (
        (Cause.DELETED, wanted.start, extent.log_start),
        (Cause.UNAVAILABLE, extent.log_start, extent.readable_from),
        (Cause.TRUNCATED, extent.end, wanted.stop),
    )
    for cause, start, stop in zones:
        overlap = range(max(start, wanted.start), min(stop, wanted.stop))
        if overlap:
            return Gap(overlap, cause)
    return None


def unavailable_in(wanted: range, extent: Extent) -> Gap | None:
    """Return the wanted offsets that belong to the log but cannot be read, or None if there are none.

    This suits a reader that starts at the beginning of the log, wherever that is. Such a reader does not miss the
    deleted offsets before the log start, so they are ignored.
    """
    gap = first_gap(range(max(wanted.start, extent.log_start), wanted.stop), extent)
    return gap if gap is not None and gap.cause is Cause.UNAVAILABLE else None


def explain(offsets: range, extent: Extent, *, has_read_failed: bool) -> Gap:
    """Explain offsets for which a read returned no records, because it failed or because it passed over them.

    `extent` must be at least as recent as the read.
    """
    gap = first_gap(offsets, extent)
    if gap is not None:
        return gap
    return Gap(offsets, Cause.UNAVAILABLE if has_read_failed else Cause.COMPACTED)
