"""Reports how many records a group has never processed, in the form of DescribeConfigs entries.

Kafka has no API for these counts, so Strandline returns them as if they were settings of the group, which any admin client
can read. A consumer group counts its lost records, which were deleted before it read them, and its skipped records,
which an automatic offset reset passed over (`group.losses`). A share group can also give up on a record. It then
writes a *dead letter* about the record to another topic, or else the record is *dropped*.

A client requests one key, and receives a family of related keys:

| requested key | also returned | which broker has the counts |
|---|---|---|
| `strandline.lost` | `strandline.skipped`, `strandline.skipped-start`, `strandline.skipped-end` | the coordinator |
| `strandline.share.lost` | `strandline.share.dropped`, `strandline.share.dead-letters` | each has a part of the sum |

The plain key only confirms that this broker has that kind of count. The counts follow in entries of the form
`KEY.TOPIC-PARTITION`. If a group has lost 50 records in partition 3 of the topic "orders", for example, the entry
"strandline.lost.orders-3" has the value 50. A count of zero has no entry, and an unknown count has a null value.

The response for `strandline.lost` also has what a client needs to arrive at the lag of the metrics:
`strandline.join-offset`, `strandline.counted-from` and `strandline.empty-offsets`. Each is absent if it has no entries.

This module collects the counts, and the handler of DescribeConfigs turns them into entries.
"""

import contextlib
from collections.abc import Collection, Mapping

from strandline_broker.api.context import BrokerApi
from strandline_broker.coordinator.losses import EmptyOffsets
from strandline_cluster.settings.group_config import (
    COUNTED_FROM_KEY,
    EMPTY_OFFSETS_KEY,
    JOIN_OFFSET_KEY,
    LOST_KEY,
    SHARE_DEAD_LETTERS_KEY,
    SHARE_DROPPED_KEY,
    SHARE_LOST_KEY,
    SHARE_REJECTED_KEY,
    SKIPPED_END_KEY,
    SKIPPED_KEY,
    SKIPPED_START_KEY,
)
from strandline_protocol.errors import KafkaError

type GroupCounts = dict[str, Mapping[tuple[str, int], int | None]]
"""One group's counts by key, then by topic and partition. A count of None is unknown."""


async def consumer_group_counts(broker: BrokerApi, names: Collection[str]) -> dict[str, GroupCounts]:
    """Return the lost and skipped records of each named group. Groups that another broker coordinates are omitted."""
    report = await broker.groups.losses.report(names)
    by_group: dict[str, GroupCounts] = {}
    for name, lost in report.lost.items():
        counts = by_group[name] = {LOST_KEY: lost}
        skipped = report.skipped.get(name, {})
        # If the lost records of a partition are unknown, its skipped records are reported as unknown too.
        unknown = {partition: None for partition, count in lost.items() if count is None}
        counts[SKIPPED_KEY] = {partition: skip.records for partition, skip in skipped.items()} | unknown
        counts[SKIPPED_START_KEY] = {partition: skip.start for partition, skip in skipped.items()}
        counts[SKIPPED_END_KEY] = {partition: skip.end for partition, skip in skipped.items()}
        with contextlib.suppress(KafkaError):  # the group has just moved to another coordinator
            if join_offsets := broker.groups.shard(name).current_join_offsets(name):
                counts[JOIN_OFFSET_KEY] = join_offsets
    empty_by_group: dict[str, dict[tuple[str, int], EmptyOffsets]] = {}
    for key, empty in (await broker.groups.losses.count_empty_offsets(report)).items():
        empty_by_group.setdefault(key.group_id, {})[key.topic, key.partition] = empty
    for name, by_partition in empty_by_group.items():
        by_group[name][COUNTED_FROM_KEY] = {
            partition: empty.start for partition, empty in by_partition.items()
        }
        by_group[name][EMPTY_OFFSETS_KEY] = {
            partition: empty.number for partition, empty in by_partition.items()
        }
    return by_group


def share_group_counts(broker: BrokerApi, names: Collection[str]) -> dict[str, GroupCounts]:
    """Return the counts of each named share group, as far as this broker has seen them as a partition's leader.

    A key is left out if this broker does not know that kind of count.
    """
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
            counts[SHARE_REJECTED_KEY] = {
                partition: records.rejected for partition, records in failed if records.rejected
            }
    return by_group
