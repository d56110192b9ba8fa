"""Warns on standard error when `consume` skips records because they were deleted or lost."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import TYPE_CHECKING

import click

from strandline_cli.client.positions import Partition, known_offsets
from strandline_cli.output import plural, printable, warn

if TYPE_CHECKING:
    from confluent_kafka import Consumer
    from confluent_kafka.admin import AdminClient

    from strandline_cli.client.connection import Target


def warn_if_overtaken(target: Target, admin: AdminClient, name: str, topic: str) -> None:
    """Warn if a group is about to resume from deleted offsets. A failure does not prevent consuming."""
    from strandline_cli.client.admin.all_groups import AllGroups
    from strandline_cli.client.admin.groups import committed_offsets
    from strandline_cli.client.admin.protocol_admin import ProtocolAdmin

    # If the offsets cannot be read, the consumer reports the reason.
    committed = committed_offsets(admin, [name], skip_failed=True).get(name, {})
    starts = known_offsets(admin, [partition for partition in committed if partition[0] == topic], "earliest")
    gaps = {
        partition: start - committed[partition]
        for partition, start in starts.items()
        if start > committed[partition]
    }
    if not gaps:
        return
    # The coordinator knows whether a gap had records. If it does not respond, the gap is the best estimate.
    with contextlib.suppress(click.ClickException), contextlib.closing(ProtocolAdmin(target)) as protocol:
        groups = AllGroups(target, admin, protocol)
        for row in groups.partition_lags(groups.find(name)):
            if (partition := (row.topic, row.partition)) in gaps and row.lost is not None:
                gaps[partition] = min(gaps[partition], row.lost)
    if lost := sum(gaps.values()):
        _warn(name, lost, topic)


class GapWatch:
    """Notices when the log start overtakes a running consumer, which then resets its position without an error."""

    def __init__(self, consumer: Consumer, admin: AdminClient, group: str | None) -> None:
        self._consumer = consumer
        self._admin = admin
        self._group = group
        self._positions: dict[Partition, int] = {}
        self._unread_starts: dict[Partition, int] = {}
        """The start offsets of the partitions from which nothing has arrived yet."""

    def reset(self, start_offsets: Mapping[Partition, int]) -> None:
        """Begin a new assignment. The start offsets of a group are unknown, because other members may have read on."""
        self._positions.clear()
        self._unread_starts = dict(start_offsets)

    def advance(self, partition: Partition, offset: int, next_offset: int) -> None:
        """Note a record, or the end of a partition, at `offset`."""
        start = self._unread_starts.pop(partition, offset)
        expected = self._positions.get(partition, offset)
        self._positions[partition] = next_offset
        if offset > start:
            # The fetch may have revealed that the bucket lost the oldest records. Only ListOffsets reports their end.
            earliest = known_offsets(self._admin, [partition], "earliest").get(partition)
            if earliest is not None:
                self._warn_about_gap(partition, range(start, min(earliest, offset)))
        elif offset > expected + 1:  # A gap of one offset is usually a transaction marker.
            from confluent_kafka import TopicPartition

            log_start, _ = self._consumer.get_watermark_offsets(TopicPartition(*partition), cached=True)
            self._warn_about_gap(partition, range(expected, min(log_start, offset)))

    def _warn_about_gap(self, partition: Partition, gap: range) -> None:
        topic, number = partition
        if gap and self._group:
            _warn(self._group, len(gap), topic)
        elif gap:
            warn(
                f"skipped {plural(len(gap), 'offset')} of {topic}-{number} before offset {gap.stop}, because the records "
                f"were deleted or lost; check the topic with: strandline topics describe {topic}"
            )


def _warn(group: str, lost: int, topic: str) -> None:
    warn(
        printable(
            f"group {group} lost {plural(lost, 'record')} of {topic}, deleted before it read them; "
            f"check the retention with: strandline topics describe {topic}"
        )
    )
