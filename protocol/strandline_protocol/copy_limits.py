"""The plain values that the log cleaner passes to the record scanner."""

from typing import NamedTuple


class CopyLimits(NamedTuple):
    """What a `CopyScanner` must know about a cleaning. Fields without a comment are those of the cleaner's `Job`."""

    mapped_end: int
    """The offset map covers the log up to this offset."""
    deleted_below: int
    removable_below: int
    delete_retention_ms: int
    special_offsets: frozenset[int]
    """The scanner leaves a batch to its caller if the batch begins or ends with one of these offsets."""
    special_epochs: dict[int, int]
    """By producer id, an epoch whose markers the scanner leaves to its caller once their batches are gone."""
