"""The DescribeConfigs entries that count the records which groups have not processed.

Each kind of count has a key. The key itself is returned if this broker has the counts. A key `KEY.TOPIC-PARTITION`
follows for each count that is not zero, with a null value if the count is unknown.

| requested key | returned keys | source |
|---|---|---|
| `strandline.lost` | the same, `strandline.skipped`, `strandline.skipped-start`, `strandline.skipped-end` | coordinator |
| `strandline.share.lost` | the same, `strandline.share.dropped`, `strandline.share.dead-letters` | the sum of all brokers |
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TypeAlias

from strandline_broker.api.context import BrokerApi
from strandline_cluster.group_config import (
    LOST_KEY,
    SHARE_DEAD_LETTERS_KEY,
    SHARE_DROPPED_KEY,
    SHARE_LOST_KEY,
    SKIPPED_END_KEY,
    SKIPPED_KEY,
    SKIPPED_START_KEY,
)

GroupCounts: TypeAlias = dict[str, Mapping[tuple[str, int], int | None]]
"""One group's counts by key, then by topic and partition."""


async def consumer_group_counts(broker: BrokerApi, names: Collection[str]) -> dict[str, GroupCounts]:
    """Return the counts of those groups that this broker coordinates."""
    report = await broker.groups.losses.report(names)
    by_group: dict[str, GroupCounts] = {}
    for name, lost in report.lost.items():
        counts = by_group[name] = {LOST_KEY: lost}
        if report.skipped is not None:
            skipped = report.skipped.get(name, {})
            # If the lost records of a partition are unknown, its skipped records are reported as unknown too.
            unknown = {partition: None for partition, count in lost.items() if count is None}
            counts[SKIPPED_KEY] = {partition: skip.records for partition, skip in skipped.items()} | unknown
            counts[SKIPPED_START_KEY] = {partition: skip.start for partition, skip in skipped.items()}
            counts[SKIPPED_END_KEY] = {partition: skip.end for partition, skip in skipped.items()}
    return by_group


def share_group_counts(broker: BrokerApi, names: Collection[str]) -> dict[str, GroupCounts]:
    """Return what this broker has counted for share groups while it led their partitions."""
    losses, failures = broker.share_losses(), broker.share_failures()
    by_group: dict[str, GroupCounts] = {}
    for name in names:
        counts = by_group[name] = {}
        if losses is not None:
            counts[SHARE_LOST_KEY] = losses.get(name, {})
        if failures is not None:
            failed = failures.get(name, {}).items()
            counts[SHARE_DROPPED_KEY] = {
                partition: records.dropped for partition, records in failed if records.dropped
            }
            counts[SHARE_DEAD_LETTERS_KEY] = {
                partition: records.dead_letters for partition, records in failed if records.dead_letters
            }
    return by_group
