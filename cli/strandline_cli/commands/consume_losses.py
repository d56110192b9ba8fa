"""Warns on standard error when `consume --group` skips records because they were deleted."""

from __future__ import annotations

import contextlib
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

    def __init__(self, consumer: Consumer, group: str) -> None:
        self._consumer = consumer
        self._group = group
        self._positions: dict[Partition, int] = {}

    def clear(self) -> None:
        """Forget the positions after a rebalance, because other members may have read on."""
        self._positions.clear()

    def advance(self, partition: Partition, offset: int, next_offset: int) -> None:
        """Note a record, or the end of a partition, at `offset`."""
        expected = self._positions.get(partition, offset)
        self._positions[partition] = next_offset
        # A gap of one offset is usually a transaction marker.
        if offset > expected + 1:
            from confluent_kafka import TopicPartition

            log_start, _ = self._consumer.get_watermark_offsets(TopicPartition(*partition), cached=True)
            if log_start > expected:
                _warn(self._group, min(log_start, offset) - expected, partition[0])


def _warn(group: str, lost: int, topic: str) -> None:
    warn(
        printable(
            f"group {group} lost {plural(lost, 'record')} of {topic}, deleted before it read them; "
            f"check the retention with: strandline topics describe {topic}"
        )
    )
