"""Warns on standard error when `strandline consume` skips records because they were deleted or are unavailable.

A consumer that cannot get some records silently continues with later ones, so its output would look complete. This
module watches for *gaps*, which are ranges of offsets that the consumer passes without receiving a record. Two offsets
of the partition tell what a gap means: the *log start*, which each fetch reports, and the *earliest offset*, which
ListOffsets reports. They are normally equal.

    below the log start                         The records were deleted, for example by retention.
    from the log start to the earliest offset   The records are *unavailable*. They were not deleted, but the broker
                                                cannot read them, for example because the bucket has lost them.
    from the earliest offset on                 The gap is harmless. Compaction or transactions have left it.

`GapWatch` follows the consumer while it reads. Records can also be missing before the first one that the consumer
receives, so the command first calls `watch_start`, or `watch_group_start` for a group.
"""

import contextlib
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.output import plural, printable, warn
from strandline_client.kafka.model import Extent
from strandline_client.reading import gaps
from strandline_client.reading.gaps import Cause, Gap
from strandline_client.reading.positions import Kind, Position

if TYPE_CHECKING:
    from concurrent.futures import Future

    from confluent_kafka import Consumer
    from confluent_kafka.admin import AdminClient

    from strandline_cli.client.connection import Target

_CHECK_INTERVAL_S: Final = 1.0
"""The pause between two ListOffsets requests that check gaps."""
_TOPIC_CHECK_INTERVAL_S: Final = 2.0
_MAX_UNCHECKED_GAPS: Final = 50_000
"""With this many gaps waiting, the check does not wait for the end of the pause. That limits the memory for the gaps."""


class _UncheckedGap(NamedTuple):
    """A gap that no deletion explains. It is harmless unless ListOffsets shows that its records are unavailable."""

    partition: Partition
    offsets: range
    log_start: int
    """As reported by the fetch that passed the offsets."""


class GapWatch:
    """Notices the gaps that a consumer passes, and warns about those whose records were deleted or are unavailable.

    The reader calls `reset` for each assignment, `advance` for each run of records and each end of a partition,
    `check_when_due` while it is idle, and `check` before it exits.

    A deletion is reported at once, because librdkafka already has the log start of the last fetch. Detecting
    unavailable records needs a ListOffsets request. A compacted topic has many gaps, so they are collected and checked
    together.
    """

    def __init__(self, consumer: Consumer, admin: AdminClient, group: str | None) -> None:
        self._consumer = consumer
        self._admin = admin
        self._group = group
        self._next_offsets: dict[Partition, int] = {}
        """The offset that is expected next in each partition from which something has arrived."""
        self._unread_starts: dict[Partition, int] = {}
        """The start offsets of the partitions from which nothing has arrived yet."""
        self._wanted_before_earliest: dict[Partition, range] = {}
        """The wanted offsets below the earliest offset, until the partition's first fetch shows why they are missing."""
        self._unchecked_gaps: list[_UncheckedGap] = []
        self._next_check_at = 0.0
        """The monotonic time from which `check_when_due` may send the next request."""

    def reset(self, start_offsets: Mapping[Partition, int]) -> None:
        """Forget the positions in the previous assignment, and note the offsets at which the consumer will start.

        A group passes no start offsets. Other members may have read a partition in the meantime, so a jump is not a
        gap.
        """
        self._next_offsets.clear()
        self._unread_starts = dict(start_offsets)

    def expect(self, wanted: Mapping[Partition, int], earliest: Mapping[Partition, int]) -> None:
        """Note the partitions in which the user wants records from before the earliest offset.

        The consumer will start after those records. The log start in its first fetch then shows whether they are
        unavailable.
        """
        for partition, offset in wanted.items():
            missing = range(offset, earliest.get(partition, 0))
            if missing:
                self._wanted_before_earliest[partition] = missing

    def needs_fetch(self, partition: Partition) -> bool:
        """Return whether only a fetch can tell if wanted records of a partition are unavailable."""
        return partition in self._wanted_before_earliest

    def advance(self, partition: Partition, offset: int, next_offset: int) -> None:
        """Note that the consumer has reached `offset`, and look for a gap before it.

        For a run, `next_offset` is the offset after it. For the end of a partition, `next_offset` equals `offset`.
        """
        # The first event of a partition is compared with `start`, and later ones with `expected`. The value that does
        # not apply defaults to `offset`, which shows no gap.
        start = self._unread_starts.pop(partition, offset)
        expected = self._next_offsets.get(partition, offset)
        self._next_offsets[partition] = next_offset
        if self._wanted_before_earliest and partition in self._wanted_before_earliest:
            self._check_wanted_before_earliest(partition, offset)
        if offset > start:
            self._note_gap(partition, range(start, offset))
        elif offset > expected + 1:  # A gap of one offset is usually a transaction marker.
            self._note_gap(partition, range(expected, offset))

    def check_when_due(self) -> None:
        """Call `check` if gaps are waiting and `_CHECK_INTERVAL_S` has passed, or if too many are waiting."""
        is_full = len(self._unchecked_gaps) >= _MAX_UNCHECKED_GAPS
        if is_full or (self._unchecked_gaps and time.monotonic() >= self._next_check_at):
            self.check()

    def check(self) -> None:
        """Warn about the gaps since the last check whose records are unavailable."""
        unchecked, self._unchecked_gaps = self._unchecked_gaps, []
        if not unchecked:
            return
        earliest = known_offsets(self._admin, {gap.partition for gap in unchecked}, "earliest")
        self._next_check_at = time.monotonic() + _CHECK_INTERVAL_S
        for partition, offsets, log_start in unchecked:
            # After unavailable records, a consumer resumes at or after the earliest offset. If the earliest offset is
            # after the gap, records were deleted since the fetch, and the offset says nothing about this gap.
            if partition in earliest and earliest[partition] <= offsets.stop:
                extent = Extent(log_start, earliest[partition], offsets.stop)
                self._warn_about(partition, gaps.unavailable_in(offsets, extent))

    def _check_wanted_before_earliest(self, partition: Partition, first_offset: int) -> None:
        """After a partition's first fetch, warn if wanted records before its earliest offset are unavailable."""
        missing = self._wanted_before_earliest.pop(partition)
        log_start = self._log_start(partition)
        if log_start >= 0:
            extent = Extent(log_start, missing.stop, first_offset)
            self._warn_about(partition, gaps.unavailable_in(missing, extent))

    def _note_gap(self, partition: Partition, offsets: range) -> None:
        """Warn at once about the deleted part of a gap, and leave the rest for `check`."""
        log_start = max(self._log_start(partition), 0)
        # The earliest offset is not known yet. With the log start in its place, only a deletion can be found.
        self._warn_about(partition, gaps.first_gap(offsets, Extent(log_start, log_start, offsets.stop)))
        if log_start < offsets.stop:
            self._unchecked_gaps.append(_UncheckedGap(partition, offsets, log_start))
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


class TopicWatch:
    """Warns if the topic is deleted and created again, because librdkafka then continues at the old topic's offsets."""

    def __init__(self, admin: AdminClient, name: str, topic_id: str) -> None:
        self._admin = admin
        self._name = name
        self._topic_id = topic_id
        self._request: Future[Any] | None = None
        self._next_check_at = time.monotonic() + _TOPIC_CHECK_INTERVAL_S

    def check_when_due(self) -> None:
        """Examine the last description of the topic, and request the next one. This never waits for a broker."""
        from confluent_kafka import TopicCollection

        if self._request is None:
            if time.monotonic() >= self._next_check_at:
                self._request = self._admin.describe_topics(TopicCollection([self._name]))[self._name]
            return
        if not self._request.done():
            return
        request, self._request = self._request, None
        self._next_check_at = time.monotonic() + _TOPIC_CHECK_INTERVAL_S
        if request.exception() is not None:
            return  # The consumer reports a missing topic or cluster.
        topic_id = str(request.result().topic_id)
        if topic_id != self._topic_id:
            self._topic_id = topic_id
            warn(
                f"topic {self._name} was deleted and created again, so the output may lack its first records; "
                f"read them with: strandline consume {self._name}"
            )


def watch_start(
    watch: GapWatch, admin: AdminClient, starts: Mapping[Partition, int], position: Position
) -> None:
    """Prepare the warning about unavailable records before the offsets in `starts`, which `position` has selected."""
    if position.kind is Kind.END:
        return
    earliest = starts if position.kind is Kind.BEGINNING else known_offsets(admin, starts, "earliest")
    is_absolute = position.kind is Kind.OFFSET and position.number >= 0
    # An absolute offset says where the wanted records begin. A time or `-10` does not. If such a position has selected
    # the earliest offset, any record before that offset may have been wanted, so the wanted records begin at 0.
    wanted_offset = position.number if is_absolute else 0
    wanted = {
        partition: wanted_offset for partition, offset in starts.items() if offset == earliest.get(partition)
    }
    watch.expect(wanted, earliest)


def watch_group_start(
    watch: GapWatch, target: Target, admin: AdminClient, name: str, partitions: Sequence[Partition]
) -> None:
    """Warn if a group's committed offsets point at deleted records, and prepare the warning about unavailable ones.

    If the offsets cannot be read, there is no warning, and the command still consumes.
    """
    from strandline_cli.client.admin.all_groups import AllGroups
    from strandline_cli.client.admin.committed import committed_offsets
    from strandline_cli.client.admin.protocol_admin import ProtocolAdmin

    # If the offsets cannot be read, the consumer reports the reason.
    with contextlib.closing(ProtocolAdmin(target)) as protocol:
        committed = committed_offsets(admin, protocol, [name], skip_failed=True).get(name, {})
    earliest = known_offsets(admin, partitions, "earliest")
    watch.expect({partition: committed.get(partition, 0) for partition in partitions}, earliest)
    lost_by_partition = {}
    for partition, earliest_offset in earliest.items():
        if partition in committed and committed[partition] < earliest_offset:
            lost_by_partition[partition] = earliest_offset - committed[partition]
    if not lost_by_partition:
        return
    # Offsets overstate the loss if some of them had no record. The coordinator has the true number, so use that if it
    # is lower. If the coordinator does not respond, the number of offsets is the best estimate.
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
