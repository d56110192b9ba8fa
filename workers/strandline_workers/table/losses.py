"""Finds the records that a Table's writer can no longer read, and builds the error for them. This module does no I/O.

The writer never skips such a *loss* silently. It *stalls*: it stops and reports the offsets, until a user lists them in
`spec.acceptedLosses`. There are three kinds of loss:

- The offsets are below the first readable offset, for example because retention has deleted them.
- A restore or a mirror has left the records out, and has written an empty batch in their place.
- Compaction may have removed a tombstone before the writer read it, so a deleted key would stay in the table.

The last two appear as *holes*, which are offsets without a record within an excerpt (the batches that one fetch returned
for a partition). Most holes are no loss, because compaction also removes values that later records have replaced.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from strandline_client.reading.gaps import Cause
from strandline_client.reading.history import may_lack_tombstones
from strandline_client.reading.source import Excerpt
from strandline_cluster.model.table import AcceptedLoss, TableReason
from strandline_protocol.batch import NO_PRODUCER_ID, iter_batches
from strandline_workers.table.checkpoint import Position
from strandline_workers.table.errors import ProblemError

_MAX_LISTED: Final = 20
"""The most entries for `spec.acceptedLosses` that one message suggests."""


class Hole(NamedTuple):
    """Offsets of an excerpt of which some or all have no record."""

    offsets: range
    is_filler: bool
    """Whether they are a batch without records and producer, as a restore writes for the records that it leaves out."""


class Loss(NamedTuple):
    """Offsets that the writer does not pass unless the spec accepts them."""

    reason: TableReason
    partition: int
    offsets: range
    cause: str
    """Completes the sentence "The offsets ..."."""


def find_holes(excerpt: Excerpt) -> Iterator[Hole]:
    """Yield the holes of an excerpt in their order."""
    expected = excerpt.offsets.start
    for _, header in iter_batches(excerpt.data):
        if header.next_offset <= expected:
            continue
        if header.base_offset > expected:
            yield Hole(range(expected, header.base_offset), is_filler=False)
        offset_count = header.last_offset_delta + 1
        if header.record_count < offset_count:
            is_filler = not header.record_count and header.producer_id == NO_PRODUCER_ID
            yield Hole(range(max(expected, header.base_offset), header.next_offset), is_filler)
        expected = header.next_offset


def judge_hole(
    partition: int,
    hole: Hole,
    stable_end: int,
    position: Position,
    now_ms: int,
    settings: Mapping[str, str],
) -> Loss | None:
    """Return the loss that a hole may be, or None if the hole is harmless compaction.

    `position` is the partition's position before the hole, `stable_end` is its last stable offset, and `settings` are
    the topic's current settings.
    """
    # Raising the retention or turning compaction off does not bring back a tombstone that is already removed. So the
    # settings that the position has recorded are checked as well as the current ones.
    earlier_settings = {}
    if position.tombstone_retention_ms is not None:
        earlier_settings = {
            "cleanup.policy": "compact",
            "delete.retention.ms": str(position.tombstone_retention_ms),
        }
    versions = (settings, earlier_settings)
    if any(may_lack_tombstones(position.complete_ms, now_ms, version) for version in versions):
        cause = (
            "were compacted while the table was further behind than delete.retention.ms, so the table may lack "
            "tombstones, and deleted keys may stay in it"
        )
        # Any later hole may also hide a tombstone, so the loss extends to the end of the partition.
        offsets = range(hole.offsets.start, max(stable_end, hole.offsets.stop))
        return Loss(TableReason.TOMBSTONES_MAY_BE_MISSING, partition, offsets, cause)
    if hole.is_filler and "compact" not in settings.get("cleanup.policy", ""):
        return Loss(
            TableReason.RECORDS_LOST, partition, hole.offsets, "were left out by a restore or a mirror"
        )
    return None


def mark_complete(position: Position, now_ms: int, settings: Mapping[str, str]) -> Position:
    """Return the position with a record that the table lacked no tombstone at `now_ms`.

    `judge_hole` measures from this time whether a tombstone may have expired unread. `settings` are the topic's, and
    are empty if they are unknown.
    """
    is_compacted = "compact" in settings.get("cleanup.policy", "")
    retention_ms = int(settings.get("delete.retention.ms", 0)) if is_compacted else None
    return position._replace(complete_ms=now_ms, tombstone_retention_ms=retention_ms)


def before_log_start(partition: int, offsets: range, log_start: int) -> Loss:
    """Return the loss of offsets that are below the first readable offset.

    `log_start` is the true log start, from a Fetch response. If it is below the end of `offsets`, retention has not
    deleted all of them. They are unreadable because objects are missing from the bucket, and may come back.
    """
    cause = Cause.DELETED.value
    if log_start < offsets.stop:
        cause = "are unavailable, until their objects are restored in the cluster's bucket"
    return Loss(TableReason.RECORDS_LOST, partition, offsets, cause)


def is_accepted(partition: int, offsets: range, accepted: Iterable[AcceptedLoss]) -> bool:
    """Return whether the spec's ranges together cover the offsets."""
    uncovered = offsets.start
    for loss in sorted(accepted):
        if loss.partition == partition and loss.first_offset <= uncovered <= loss.last_offset:
            uncovered = loss.last_offset + 1
    return uncovered >= offsets.stop


def stall_for(topic: str, losses: Sequence[Loss]) -> ProblemError:
    """Return the error that stalls the writer for a non-empty list of losses.

    Its message includes the entries that a user can paste into `spec.acceptedLosses` to continue.
    """
    # A stall has one reason. Losses with another reason are found again later.
    same_reason = [loss for loss in losses if loss.reason is losses[0].reason]
    same_reason.sort(key=lambda loss: loss.partition)
    first, *others = same_reason
    entries = ", ".join(
        f"{{partition: {loss.partition}, firstOffset: {loss.offsets.start}, lastOffset: {loss.offsets.stop - 1}}}"
        for loss in same_reason[:_MAX_LISTED]
    )
    others_note = f" (and offsets of {len(others)} more partitions)" if others else ""
    return ProblemError(
        first.reason,
        f"offsets {first.offsets.start} to {first.offsets.stop - 1} of {topic}-{first.partition}{others_note} "
        f"{first.cause}; to continue without them, add to spec.acceptedLosses: [{entries}]",
    )
