"""Warns on standard error when `consume` skips records because they were deleted or are unavailable.

A *gap* is a range of offsets that the consumer passes without receiving a record. Compaction and transaction markers
leave harmless gaps. Two offsets of the partition reveal the others: the *log start*, which each fetch reports, and the
*earliest offset*, which ListOffsets reports. Records below the log start were deleted. Records from the log start up to
the earliest offset are *unavailable*: they were not deleted, but the broker cannot read them.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from strandline_cli.client import gaps
from strandline_cli.client.gaps import Cause, Extent, Gap
from strandline_cli.client.positions import Kind, Partition, Position, known_offsets
from strandline_cli.output import plural, printable, warn

if TYPE_CHECKING:
    from confluent_kafka import Consumer
    from confluent_kafka.admin import AdminClient

    from strandline_cli.client.connection import Target

_CHECK_INTERVAL_S: Final = 1.0
_MAX_UNCHECKED_GAPS: Final = 50_000


class _UncheckedGap(NamedTuple):
    """Offsets without records, which are compacted unless ListOffsets shows that they are unavailable."""

    partition: Partition
    offsets: range
    log_start: int
    """As reported by the fetch that passed the offsets."""


class GapWatch:
    """Notices the offsets that a consumer passes over without an error, and warns unless compaction explains them.

    librdkafka keeps the log start of the last fetch, which reveals a deletion at once. Unavailable records also need the
    earliest offset of ListOffsets (`client.gaps`). Compacted topics have many gaps, so one request checks several.
    """

    def __init__(self, consumer: Consumer, admin: AdminClient, group: str | None) -> None:
        self._consumer = consumer
        self._admin = admin
        self._group = group
        self._positions: dict[Partition, int] = {}
        """The offset that is expected next in each partition from which something has arrived."""
        self._unread_starts: dict[Partition, int] = {}
        """The start offsets of the partitions from which nothing has arrived yet."""
        self._before_start: dict[Partition, range] = {}
        """The wanted offsets below the earliest offset, until the partition's first fetch shows why they are missing."""
        self._unchecked: list[_UncheckedGap] = []
        self._next_check_at = 0.0

    def reset(self, start_offsets: Mapping[Partition, int]) -> None:
        """Begin a new assignment. The start offsets of a group are unknown, because other members may have read on."""
        self._positions.clear()
        self._unread_starts = dict(start_offsets)

    def expect(self, wanted: Mapping[Partition, int], earliest: Mapping[Partition, int]) -> None:
        """Note the offsets from which the user wants to read, for the partitions that may start after them."""
        for partition, offset in wanted.items():
            missing = range(offset, earliest.get(partition, 0))
            if missing:
                self._before_start[partition] = missing

    def needs_fetch(self, partition: Partition) -> bool:
        """Return whether only a fetch can tell if wanted records of a partition are unavailable."""
        return partition in self._before_start

    def advance(self, partition: Partition, offset: int, next_offset: int) -> None:
        """Note a record, or the end of a partition, at `offset`."""
        start = self._unread_starts.pop(partition, offset)
        expected = self._positions.get(partition, offset)
        self._positions[partition] = next_offset
        if self._before_start and partition in self._before_start:
            self._check_before_start(partition, offset)
        if offset > start:
            self._note_gap(partition, range(start, offset))
        elif offset > expected + 1:  # A gap of one offset is usually a transaction marker.
            self._note_gap(partition, range(expected, offset))

    def check_when_due(self) -> None:
        """Call `check` unless that would send too many requests."""
        is_full = len(self._unchecked) >= _MAX_UNCHECKED_GAPS
        if is_full or (self._unchecked and time.monotonic() >= self._next_check_at):
            self.check()

    def check(self) -> None:
        """Warn about the gaps since the last check whose records are unavailable."""
        unchecked, self._unchecked = self._unchecked, []
        if not unchecked:
            return
        earliest = known_offsets(self._admin, {gap.partition for gap in unchecked}, "earliest")
        self._next_check_at = time.monotonic() + _CHECK_INTERVAL_S
        for partition, offsets, log_start in unchecked:
            # A consumer resumes at or after the earliest offset. A later one results from a deletion since the fetch.
            if partition in earliest and earliest[partition] <= offsets.stop:
                extent = Extent(log_start, earliest[partition], offsets.stop)
                self._warn_about(partition, gaps.unavailable_in(offsets, extent))

    def _check_before_start(self, partition: Partition, first_offset: int) -> None:
        """After a partition's first fetch, warn if wanted records before its earliest offset are unavailable."""
        missing = self._before_start.pop(partition)
        log_start = self._log_start(partition)
        if log_start >= 0:
            extent = Extent(log_start, missing.stop, first_offset)
            self._warn_about(partition, gaps.unavailable_in(missing, extent))

    def _note_gap(self, partition: Partition, offsets: range) -> None:
        """Warn at once about the deleted part of a gap, and leave the rest for `check`."""
        log_start = max(self._log_start(partition), 0)
        self._warn_about(partition, gaps.first_gap(offsets, Extent(log_start, log_start, offsets.stop)))
        if log_start < offsets.stop:
            self._unchecked.append(_UncheckedGap(partition, offsets, log_start))
            self.check_when_due()

    def _log_start(self, partition: Partition) -> int:
        """Return the log start of the last fetch. It is negative if the broker does not report one."""
        from confluent_kafka import TopicPartition

        log_start, _ = self._consumer.get_watermark_offsets(TopicPartition(*partition), cached=True)
        return log_start

    def _warn_about(self, partition: Partition, gap: Gap | None) -> None:
        if gap is None:
            return
        topic, number = partition
        skipped = f"skipped {plural(len(gap.offsets), 'offset')} of {topic}-{number} before offset {gap.offsets.stop}"
        if gap.cause is Cause.UNAVAILABLE:
            warn(
                f"{skipped}, because the records {gap.cause.value}; the output is incomplete, so find the cause with: "
                "strandline status"
            )
        elif self._group:
            _warn_about_group_loss(self._group, len(gap.offsets), topic)
        else:
            warn(
                f"{skipped}, because the records {gap.cause.value}; check the topic with: "
                f"strandline topics describe {topic}"
            )


def watch_start(
    watch: GapWatch, admin: AdminClient, starts: Mapping[Partition, int], position: Position
) -> None:
    """Prepare the warning about unavailable records before the offsets in `starts`, which `position` has selected."""
    if position.kind is Kind.END:
        return
    earliest = starts if position.kind is Kind.BEGINNING else known_offsets(admin, starts, "earliest")
    is_absolute = position.kind is Kind.OFFSET and position.number >= 0
    # For any other position, unavailable records may be wanted if it has selected the first readable offset.
    wanted_offset = position.number if is_absolute else 0
    wanted = {
        partition: wanted_offset for partition, offset in starts.items() if offset == earliest.get(partition)
    }
    watch.expect(wanted, earliest)


def watch_group_start(
    watch: GapWatch, target: Target, admin: AdminClient, name: str, partitions: Sequence[Partition]
) -> None:
    """Warn if a group is about to resume from deleted offsets. A failure does not prevent consuming."""
    from strandline_cli.client.admin.all_groups import AllGroups
    from strandline_cli.client.admin.groups import committed_offsets
    from strandline_cli.client.admin.protocol_admin import ProtocolAdmin

    # If the offsets cannot be read, the consumer reports the reason.
    committed = committed_offsets(admin, [name], skip_failed=True).get(name, {})
    earliest = known_offsets(admin, partitions, "earliest")
    watch.expect({partition: committed.get(partition, 0) for partition in partitions}, earliest)
    lost_by_partition = {}
    for partition, earliest_offset in earliest.items():
        if partition in committed and committed[partition] < earliest_offset:
            lost_by_partition[partition] = earliest_offset - committed[partition]
    if not lost_by_partition:
        return
    # The coordinator knows whether a gap had records. If it does not respond, the gap is the best estimate.
    with contextlib.suppress(click.ClickException), contextlib.closing(ProtocolAdmin(target)) as protocol:
        groups = AllGroups(target, admin, protocol)
        for row in groups.partition_lags(groups.find(name)):
            partition = (row.topic, row.partition)
            if partition in lost_by_partition and row.lost is not None:
                lost_by_partition[partition] = min(lost_by_partition[partition], row.lost)
    if lost := sum(lost_by_partition.values()):
        topic, _ = partitions[0]
        _warn_about_group_loss(name, lost, topic)


def _warn_about_group_loss(group: str, lost: int, topic: str) -> None:
    warn(
        printable(
            f"group {group} lost {plural(lost, 'record')} of {topic}, deleted before it read them; "
            f"check the retention with: strandline topics describe {topic}"
        )
    )
